//! Queries by labels: TS.QUERYINDEX, TS.QUERYLABELS, TS.MGET, TS.MRANGE and TS.MREVRANGE.
//!
//! A query is atomic on one server, because each shard reads all its matching series in its first slice, and the first slices of all
//! shards are one transaction. Only long ranges are decoded in later slices, from clones of their series.
//!
//! If a source of a compaction rule can be on another shard than its destination, LATEST adds two phases before that: one finds the
//! sources of the matching series, and one reads their open buckets. Such a query holds all shards until it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::merge::Merger;
use super::read::{newest, open_bucket};
use super::request::{Request, Shown, parse_matchers};
use slotwise_dispatch::query::{Origin, Outcome, Phase, Reader, Slice, Task};
use slotwise_foundation::base::key_link::has_links;
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_store::keyspace::series_in;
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
    has_read_keys: bool,
    found: Vec<Found>,
    /// The long ranges that have yet to be decoded, each with its index into `found`.
    scans: Vec<(usize, Scan)>,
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
            has_read_keys: false,
            found: Vec::new(),
            scans: Vec::new(),
            empty_budget: EMPTY_BUCKETS_MAX,
            row_bytes: 0,
        }
    }

    /// Reads all matching series without yielding.
    fn read_keys(&mut self, shard: &Shard) -> Result<(), ErrorReply> {
        let selection = self.selection.clone();
        let matchers = &selection.request.matchers;
        let mut seen = BTreeSet::new();
        for name in shard.keyspace.candidate_series(selection.db, matchers) {
            // A query without a filter meets a series once for each of its labels.
            if matchers.is_empty() && !seen.insert(name) {
                continue;
            }
            let entry = shard.visible(selection.db, &Key::new(name));
            if let Some(series) = entry.and_then(series_in) {
                self.visit(shard, series)?;
            }
        }
        Ok(())
    }

    /// What LATEST adds to a series.
    fn latest(&self, shard: &Shard, series: &Series) -> Result<Option<Sample>, ErrorReply> {
        let wants_latest = self.selection.request.wants_latest;
        let Some(link) = series.source().filter(|_| wants_latest) else {
            return Ok(None);
        };
        let source = Key::new(link.target());
        if shard.has_slot(source.slot) {
            return open_bucket(shard, self.selection.db, &source, series.name());
        }
        let mut of_shards = self.open.iter();
        Ok(of_shards.find_map(|open| open.get(series.name()).copied()))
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
        let latest = self.latest(shard, series)?;
        match self.wanted {
            Wanted::Name | Wanted::Labels => {}
            Wanted::Source if series.source().is_none() => return Ok(()),
            Wanted::Source => found.source = series.source().map(|it| it.target().into()),
            Wanted::Newest => found.newest = newest(series, latest),
            Wanted::Range => {
                let mut scan = Scan::new(series, latest, &request.range);
                if scan.is_long() {
                    self.scans.push((self.found.len(), scan));
                } else {
                    // A clone has a copy of the newest chunk, which can be far larger than the rows of a short range.
                    while !scan.is_done() {
                        self.decode(shard, &mut scan, &mut found.rows)?;
                    }
                }
            }
        }
        self.found.push(found);
        Ok(())
    }

    /// Appends the rows of at most one chunk.
    fn decode(
        &mut self,
        shard: &Shard,
        scan: &mut Scan,
        rows: &mut Rows,
    ) -> Result<(), ErrorReply> {
        let bytes_of = |rows: &Rows| size_of_val(&rows.times[..]) + size_of_val(&rows.values[..]);
        self.row_bytes -= bytes_of(rows);
        scan.empty_budget = self.empty_budget;
        scan.step(&self.selection.request.range, rows)
            .map_err(|_| error_texts::TS_TOO_MANY_BUCKETS)?;
        self.empty_budget = scan.empty_budget;
        self.row_bytes += bytes_of(rows);
        Ok(shard.budget().check(self.row_bytes)?)
    }
}

impl Task for Select {
    type Output = Vec<Found>;

    fn run(&mut self, shard: &mut Shard, slice: &Slice) -> Result<Option<Vec<Found>>, ErrorReply> {
        if !self.has_read_keys {
            self.has_read_keys = true;
            self.read_keys(shard)?;
        }
        while let Some((at, mut scan)) = self.scans.pop() {
            let mut rows = std::mem::take(&mut self.found[at].rows);
            self.decode(shard, &mut scan, &mut rows)?;
            self.found[at].rows = rows;
            if !scan.is_done() {
                self.scans.push((at, scan));
            }
            if slice.is_over() {
                return Ok(None);
            }
        }
        Ok(Some(std::mem::take(&mut self.found)))
    }
}

/// Reads the open buckets for those of `destinations` whose source is on this shard.
fn read_open_buckets(
    shard: &Shard,
    db: usize,
    destinations: &[Vec<Found>],
) -> Result<OpenBuckets, ErrorReply> {
    let mut open = OpenBuckets::new();
    for found in destinations.iter().flatten() {
        if let Some(source) = found.source.as_deref().map(Key::new)
            && shard.has_slot(source.slot)
            && let Some(bucket) = open_bucket(shard, db, &source, &found.name)?
        {
            open.insert(found.name.clone(), bucket);
        }
    }
    Ok(open)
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
    // In a cluster, a source is in the slot of its destination.
    let rules_may_span_shards =
        origin.shard.slot_map.is_none() && origin.shard.keyspace.shards() > 1 && has_links();
    if !selection.request.wants_latest || !rules_may_span_shards {
        return Ok(read_series(selection, Vec::new()));
    }
    origin.needs_all_shards = true;
    let find_sources = Select::maker(selection.clone(), Wanted::Source, Vec::new());
    Ok(Phase::scatter_locally(
        find_sources,
        move |destinations, _, _| {
            let destinations = Arc::new(destinations);
            let make = move || {
                let destinations = destinations.clone();
                move |shard: &mut Shard, _: &Slice| {
                    read_open_buckets(shard, db, &destinations).map(Some)
                }
            };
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
