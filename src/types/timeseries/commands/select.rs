//! Queries by labels: TS.QUERYINDEX, TS.QUERYLABELS, TS.MGET, TS.MRANGE and TS.MREVRANGE. Each shard reads its matching series, each as of one instant.
//!
//! LATEST adds two phases before that: one finds the sources of the matching series, and one reads their open buckets.
//! A cluster needs neither, since a source is in the slot of its destination.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::merge::Merger;
use super::read::{newest, open_bucket};
use super::request::{Request, Shown, parse_matchers};
use slotwise_dispatch::query::{Origin, Outcome, Phase, Reader, Slice, Task};
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_store::keyspace::{Candidates, series_in};
use slotwise_timeseries::{EMPTY_BUCKETS_MAX, Labels, Rows, Sample, Scan, Series, error_texts};

/// What is wanted of each series.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    Name,
    /// The names of its labels, or the value of the one that is shown.
    Labels,
    Source,
    Newest,
    Range,
}

/// A parsed query with its context.
pub(super) struct Selection {
    pub request: Request,
    pub wanted: Wanted,
    db: usize,
    reader: Reader,
}

impl Selection {
    /// Whether the user gets this series. Only TS.QUERYINDEX and TS.QUERYLABELS leave one out instead of failing.
    pub fn admits(&self, name: &[u8]) -> Result<bool, ErrorReply> {
        match self.reader.may_read(name) {
            false if !matches!(self.wanted, Wanted::Name | Wanted::Labels) => {
                Err(error_texts::TS_NO_PERMISSION)
            }
            is_allowed => Ok(is_allowed),
        }
    }
}

/// The result for one series.
#[derive(Default)]
pub(super) struct Found {
    pub name: Box<[u8]>,
    /// Empty unless the reply needs them.
    pub labels: Labels,
    pub source: Option<Box<[u8]>>,
    pub newest: Option<Sample>,
    pub rows: Rows,
}

wire_struct!(Found {
    name,
    labels,
    source,
    newest,
    rows
});

/// One shard's open buckets, by destination.
type OpenBuckets = BTreeMap<Box<[u8]>, Sample>;

/// One shard's part of a query.
struct Select {
    selection: Arc<Selection>,
    wanted: Wanted,
    open: Arc<Vec<OpenBuckets>>,
    candidates: Option<Candidates>,
    /// The candidates so far of a query without a filter, which meets a series once for each of its labels.
    seen: BTreeSet<Arc<[u8]>>,
    found: Vec<Found>,
    /// The rest of the last series in `found`.
    scan: Option<Scan>,
    empty_budget: usize,
    /// The memory of the rows in `found`.
    row_bytes: usize,
}

impl Select {
    fn maker(
        selection: Arc<Selection>,
        wanted: Wanted,
        open: Vec<OpenBuckets>,
    ) -> impl FnMut() -> Select {
        let open = Arc::new(open);
        move || Select {
            selection: selection.clone(),
            wanted,
            open: open.clone(),
            candidates: None,
            seen: BTreeSet::new(),
            found: Vec::new(),
            scan: None,
            empty_budget: EMPTY_BUCKETS_MAX,
            row_bytes: 0,
        }
    }

    fn visit(&mut self, shard: &Shard, series: &Series) -> Result<(), ErrorReply> {
        let (request, name) = (&self.selection.request, series.name());
        if !request.matchers.iter().all(|it| it.matches(&series.labels)) {
            return Ok(());
        }
        if !self.selection.admits(name)? {
            return Ok(());
        }
        let mut found = Found {
            name: name.into(),
            ..Found::default()
        };
        if request.group_by.is_some() || !matches!(request.shown, Shown::None) {
            found.labels = series.labels.clone();
        }
        let latest =
            series
                .source()
                .filter(|_| request.wants_latest)
                .and_then(|source| match shard.slot_map {
                    None => self.open.iter().find_map(|it| it.get(name)).copied(),
                    Some(_) => {
                        let source =
                            Some(Key::new(source.target())).filter(|it| shard.has_slot(it.slot))?;
                        open_bucket(shard, self.selection.db, &source, name)
                    }
                });
        match self.wanted {
            Wanted::Name | Wanted::Labels => {}
            Wanted::Source if series.source().is_none() => return Ok(()),
            Wanted::Source => found.source = series.source().map(|it| it.target().into()),
            Wanted::Newest => found.newest = newest(series, latest),
            Wanted::Range => {
                self.scan
                    .insert(Scan::new(series, latest, &request.range))
                    .empty_budget = self.empty_budget
            }
        }
        self.found.push(found);
        Ok(())
    }

    /// Reads one chunk or finds one series; false at the end.
    fn step(&mut self, shard: &Shard) -> Result<bool, ErrorReply> {
        let (request, db) = (&self.selection.request, self.selection.db);
        if let (Some(scan), Some(found)) = (&mut self.scan, self.found.last_mut()) {
            let bytes_of =
                |rows: &Rows| size_of_val(&rows.times[..]) + size_of_val(&rows.values[..]);
            self.row_bytes -= bytes_of(&found.rows);
            scan.step(&request.range, &mut found.rows)
                .map_err(|_| error_texts::TS_TOO_MANY_BUCKETS)?;
            self.row_bytes += bytes_of(&found.rows);
            shard.budget().check(self.row_bytes)?;
            self.empty_budget = scan.empty_budget;
            self.scan.take_if(|scan| scan.is_done());
            return Ok(true);
        }
        let candidates = self
            .candidates
            .get_or_insert_with(|| Candidates::new(&shard.keyspace, db, &request.matchers));
        let Some(name) = candidates.next(&shard.keyspace, db) else {
            return Ok(false);
        };
        if request.matchers.is_empty() && !self.seen.insert(name.clone()) {
            return Ok(true);
        }
        if let Some(series) = shard.visible(db, &Key::new(&name)).and_then(series_in) {
            self.visit(shard, series)?;
        }
        Ok(true)
    }
}

impl Task for Select {
    type Output = Vec<Found>;

    fn run(&mut self, shard: &mut Shard, slice: &Slice) -> Result<Option<Vec<Found>>, ErrorReply> {
        while self.step(shard)? {
            if slice.is_over() {
                return Ok(None);
            }
        }
        Ok(Some(std::mem::take(&mut self.found)))
    }
}

/// A task that reads the open buckets for those of `destinations` whose source is on its shard.
fn read_open_buckets(
    db: usize,
    destinations: Arc<Vec<Vec<Found>>>,
) -> impl Task<Output = OpenBuckets> {
    let (mut open, mut done) = (OpenBuckets::new(), 0);
    move |shard: &mut Shard, slice: &Slice| {
        for found in destinations.iter().flatten().skip(done) {
            let source = found
                .source
                .as_deref()
                .map(Key::new)
                .filter(|it| shard.has_slot(it.slot));
            let bucket = source.and_then(|source| open_bucket(shard, db, &source, &found.name));
            open.extend(bucket.map(|bucket| (found.name.clone(), bucket)));
            done += 1;
            if slice.is_over() {
                return Ok(None);
            }
        }
        Ok(Some(std::mem::take(&mut open)))
    }
}

fn read_series(selection: Arc<Selection>, open: Vec<OpenBuckets>) -> Phase {
    let make = Select::maker(selection.clone(), selection.wanted, open);
    Phase::scatter(make, |found, slice, reply| {
        Merger::new(selection, found).run(slice, reply)
    })
}

fn begin(origin: &mut Origin<'_>, args: &Args<'_>, request: Request, wanted: Wanted) -> Outcome {
    if request.matchers.is_empty() && wanted != Wanted::Labels {
        return Err(error_texts::TS_FILTER_MISSING);
    }
    origin.require_slots(None)?;
    let db = args.db();
    let selection = Arc::new(Selection {
        request,
        wanted,
        db,
        reader: origin.reader.clone(),
    });
    if !selection.request.wants_latest || origin.shard.slot_map.is_some() {
        return Ok(read_series(selection, Vec::new()));
    }
    let find_sources = Select::maker(selection.clone(), Wanted::Source, Vec::new());
    Ok(Phase::scatter_locally(
        find_sources,
        move |destinations, _, _| {
            let destinations = Arc::new(destinations);
            let make = move || read_open_buckets(db, destinations.clone());
            Ok(Phase::scatter_locally(make, |open, _, _| {
                Ok(read_series(selection, open))
            }))
        },
    ))
}

pub(super) fn queryindex(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let matchers = parse_matchers(&args.iter_from(1).collect::<Vec<_>>())?;
    begin(
        origin,
        args,
        Request {
            matchers,
            ..Request::default()
        },
        Wanted::Name,
    )
}

pub(super) fn querylabels(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let (shown, at) = match (&args.get(1).to_ascii_uppercase()[..], args.opt(2)) {
        (b"LABELS", _) => (Shown::All, 2),
        (b"VALUES", Some(label)) => (Shown::Selected(vec![label.into()]), 3),
        (b"VALUES", None) => return Err(ErrorReply::wrong_arity("ts.querylabels")),
        _ => return Err(error_texts::TS_LABELS_SUBTYPE),
    };
    let matchers = match args.opt(at) {
        None => Vec::new(),
        Some(_) if args.is(at, "FILTER") => {
            parse_matchers(&args.iter_from(at + 1).collect::<Vec<_>>())?
        }
        Some(_) => return Err(error_texts::TS_FILTER_EXPECTED),
    };
    begin(
        origin,
        args,
        Request {
            shown,
            matchers,
            ..Request::default()
        },
        Wanted::Labels,
    )
}

pub(super) fn mget(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    begin(origin, args, Request::without_range(args)?, Wanted::Newest)
}

pub(super) fn mrange(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    begin(
        origin,
        args,
        Request::with_range(args, 1, false)?,
        Wanted::Range,
    )
}

pub(super) fn mrevrange(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    begin(
        origin,
        args,
        Request::with_range(args, 1, true)?,
        Wanted::Range,
    )
}
