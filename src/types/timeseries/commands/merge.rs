//! Turns the shards' results of a query by labels into its reply, in small steps.
//!
//! Series are listed, and reduced, in the order of their names, so neither the order nor the rounding depends on the number of shards.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::iter::Flatten;
use std::sync::Arc;

use super::output::{
    begin_entries, begin_entry, write_label, write_labels, write_rows, write_sample,
};
use super::request::{Request, Shown};
use super::select::{Found, Selection, Wanted};
use slotwise_dispatch::query::{Outcome, Phase, Slice};
use slotwise_foundation::resp::Reply;
use slotwise_timeseries::{Aggregator, Labels, RangeQuery, Rows, Sample, Summary};

/// Rows that one step writes or reduces.
const STEP_ROWS: usize = 256;

type Name = Box<[u8]>;

/// A k-way merge of the series of one group.
#[derive(Default)]
struct Reduction {
    /// The group's value of the label.
    value: Name,
    names: Vec<Name>,
    members: Vec<Rows>,
    /// For each member with rows left: the next time (negated in reverse order), its index, and that of the row.
    heads: BinaryHeap<Reverse<(i64, usize, usize)>>,
    summary: Summary,
    rows: Rows,
}

impl Reduction {
    fn enqueue(&mut self, member: usize, row: usize, range: &RangeQuery) {
        match self.members[member].times.get(row) {
            Some(&time) => self.heads.push(Reverse((
                if range.is_reverse { -time } else { time },
                member,
                row,
            ))),
            None => self.members[member] = Rows::default(),
        }
    }

    /// Takes one sample; false at the end.
    fn reduce_one(&mut self, reducer: Aggregator, range: &RangeQuery) -> bool {
        let Some(Reverse((order, member, row))) = self.heads.pop() else {
            return false;
        };
        let time = order.abs();
        self.summary.add(Sample {
            time,
            value: self.members[member].values[row],
        });
        self.enqueue(member, row + 1, range);
        if self.heads.peek().is_none_or(|next| next.0.0 != order) {
            let summary = std::mem::take(&mut self.summary);
            let is_undefined = reducer == Aggregator::Sum && summary.count == 0.0;
            self.rows.times.push(time);
            self.rows.values.push(if is_undefined {
                f64::NAN
            } else {
                summary.value(reducer)
            });
        }
        range.count != Some(self.rows.times.len())
    }

    /// Writes what precedes the group's rows.
    fn write_head(&self, reply: &mut Reply<'_>, shown: &Shown, label: &[u8], reducer: Aggregator) {
        let (is_resp3, reducer) = (reply.is_resp3(), reducer.name().as_bytes());
        begin_entry(
            reply,
            &[label, b"=", &self.value].concat(),
            if is_resp3 { 4 } else { 2 },
        );
        let sources = self.names.join(&b',');
        let labels: [(&[u8], &[u8]); 3] = [
            (label, &self.value),
            (b"__reducer__", reducer),
            (b"__source__", &sources),
        ];
        write_shown(
            reply,
            shown,
            &labels
                .into_iter()
                .take(if is_resp3 { 1 } else { 3 })
                .collect(),
        );
        if is_resp3 {
            write_metadata(reply, b"reducers", [reducer].into_iter());
            write_metadata(reply, b"sources", self.names.iter().map(|it| &**it));
        }
    }
}

fn write_shown(reply: &mut Reply<'_>, shown: &Shown, labels: &Labels) {
    match shown {
        Shown::None => begin_entries(reply, 0),
        Shown::All => write_labels(reply, labels),
        Shown::Selected(names) => {
            begin_entries(reply, names.len());
            names
                .iter()
                .for_each(|name| write_label(reply, name, labels.get(name)));
        }
    }
}

fn write_metadata<'a>(
    reply: &mut Reply<'_>,
    name: &[u8],
    items: impl ExactSizeIterator<Item = &'a [u8]>,
) {
    reply.map(1);
    reply.bulk(name);
    reply.array(items.len());
    items.for_each(|item| reply.bulk(item));
}

enum Stage {
    Sorting(Flatten<std::vec::IntoIter<Vec<Found>>>),
    /// The next series or group is due.
    Listing,
    Reducing(Box<Reduction>),
    /// These rows are being written, from this index on.
    Writing(Rows, usize),
    Done,
}

impl Stage {
    fn writing(rows: Rows, reply: &mut Reply<'_>) -> Stage {
        reply.array(rows.times.len());
        Stage::Writing(rows, 0)
    }
}

/// See the module documentation.
pub(super) struct Merger {
    selection: Arc<Selection>,
    stage: Stage,
    /// The series by group, if any, and name. One that was found twice is kept once. TS.QUERYLABELS keeps its results as names.
    sorted: BTreeMap<(Name, Name), Found>,
    groups: BTreeSet<Name>,
}

impl Merger {
    pub fn new(selection: Arc<Selection>, parts: Vec<Vec<Found>>) -> Self {
        Merger {
            selection,
            stage: Stage::Sorting(parts.into_iter().flatten()),
            sorted: BTreeMap::new(),
            groups: BTreeSet::new(),
        }
    }

    /// Writes the reply, and yields whenever its slice is over.
    pub fn run(mut self, slice: &Slice, reply: &mut Reply<'_>) -> Outcome {
        let selection = self.selection.clone();
        let request = &selection.request;
        loop {
            self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
                Stage::Sorting(mut rest) => match rest.next() {
                    Some(found) => {
                        // Other cluster nodes do not know the user.
                        if selection.admits(&found.name)? {
                            self.insert(request, found);
                        }
                        Stage::Sorting(rest)
                    }
                    None => self.begin_reply(request, reply),
                },
                Stage::Listing => self.list(request, reply),
                Stage::Reducing(reduction) => self.reduce(request, reduction, reply),
                Stage::Writing(rows, from) => {
                    let end = rows.times.len().min(from + STEP_ROWS);
                    write_rows(reply, &rows, from..end);
                    if end < rows.times.len() {
                        Stage::Writing(rows, end)
                    } else {
                        Stage::Listing
                    }
                }
                Stage::Done => return Ok(Phase::DONE),
            };
            if slice.is_over() {
                return Ok(Phase::resume(|slice, reply| self.run(slice, reply)));
            }
        }
    }

    fn insert(&mut self, request: &Request, mut found: Found) {
        if self.selection.wanted == Wanted::Labels {
            let items = found
                .labels
                .iter()
                .filter_map(|(name, value)| match &request.shown {
                    Shown::Selected(labels) => (*labels[0] == *name).then_some(value),
                    _ => Some(name),
                });
            return self
                .sorted
                .extend(items.map(|it| ((Name::default(), Name::from(it)), Found::default())));
        }
        if request.excludes_empty && found.rows.times.is_empty() {
            return;
        }
        let mut group = Name::default();
        if let Some((label, _)) = &request.group_by {
            let Some(value) = found.labels.get(label) else {
                return;
            };
            group = value.into();
            self.groups.insert(group.clone());
        }
        self.sorted
            .insert((group, std::mem::take(&mut found.name)), found);
    }

    fn begin_reply(&self, request: &Request, reply: &mut Reply<'_>) -> Stage {
        match self.selection.wanted {
            Wanted::Name | Wanted::Labels => reply.set(self.sorted.len()),
            _ if request.group_by.is_some() => begin_entries(reply, self.groups.len()),
            _ => begin_entries(reply, self.sorted.len()),
        }
        Stage::Listing
    }

    fn list(&mut self, request: &Request, reply: &mut Reply<'_>) -> Stage {
        if let Some(value) = self.groups.pop_first() {
            return Stage::Reducing(Box::new(Reduction {
                value,
                ..Reduction::default()
            }));
        }
        let Some(((_, name), found)) = self.sorted.pop_first() else {
            return Stage::Done;
        };
        let wanted = self.selection.wanted;
        if let Wanted::Name | Wanted::Labels = wanted {
            reply.bulk(&name);
            return Stage::Listing;
        }
        let has_metadata = wanted == Wanted::Range && reply.is_resp3();
        begin_entry(reply, &name, 2 + usize::from(has_metadata));
        write_shown(reply, &request.shown, &found.labels);
        if wanted == Wanted::Newest {
            write_sample(reply, found.newest);
            return Stage::Listing;
        }
        if has_metadata {
            write_metadata(
                reply,
                b"aggregators",
                request
                    .range
                    .aggregators()
                    .iter()
                    .map(|it| it.name().as_bytes()),
            );
        }
        Stage::writing(found.rows, reply)
    }

    /// Adds a member to a group or, once it has all, reduces some rows.
    fn reduce(
        &mut self,
        request: &Request,
        mut group: Box<Reduction>,
        reply: &mut Reply<'_>,
    ) -> Stage {
        let (label, reducer) = request
            .group_by
            .as_ref()
            .expect("only GROUPBY makes groups");
        if let Some(member) = self
            .sorted
            .first_entry()
            .filter(|it| it.key().0 == group.value)
        {
            let ((_, name), found) = member.remove_entry();
            group.names.push(name);
            group.members.push(found.rows);
            group.enqueue(group.members.len() - 1, 0, &request.range);
        } else if !(0..STEP_ROWS).all(|_| group.reduce_one(*reducer, &request.range)) {
            group.write_head(reply, &request.shown, label, *reducer);
            return Stage::writing(group.rows, reply);
        }
        Stage::Reducing(group)
    }
}
