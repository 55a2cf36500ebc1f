//! What groups know of an entry: whether one has yet to read or to acknowledge it, and how all forget it.
//!
//! A stream with few groups asks each of them. One with many builds an index at the first such question, which tells the groups
//! that need not be asked. For each group it remembers a gap: a range of IDs without a pending entry, around the last ID that the
//! group was asked about. So a trim asks a group again only when it reaches that group's next pending entry.
//!
//! Rejected: an index of all pending entries. Building it blocks the core in proportion to their number, and it takes memory for each.

use std::ops::ControlFlow;

use super::{Group, Stream, StreamId};

/// Asking up to this many groups about an entry costs about as much as maintaining the index.
const SCANNED_GROUPS_MAX: usize = 16;

/// A range of IDs, with both ends included, of which none is pending.
#[derive(Clone, Copy)]
struct Gap {
    first: StreamId,
    last: StreamId,
}

impl Gap {
    /// It contains no ID, and so stands for a group about which nothing is known.
    const EMPTY: Gap = Gap {
        first: StreamId::MAX,
        last: StreamId::MIN,
    };

    /// The widest gap of a group around an ID that is not pending for it.
    fn around(id: StreamId, group: &Group) -> Gap {
        let below = group.pending_until(id);
        let above = group.pending_from(id).next().map(|(above, _)| above);
        debug_assert_ne!(above, Some(id), "the ID is not pending");
        Gap {
            first: below.and_then(StreamId::next).unwrap_or(StreamId::MIN),
            last: above.and_then(StreamId::previous).unwrap_or(StreamId::MAX),
        }
    }

    fn contains(self, id: StreamId) -> bool {
        self.first <= id && id <= self.last
    }
}

/// What holds for all groups of a subtree.
#[derive(Clone, Copy)]
struct Summary {
    lowest_last_id: StreamId,
    common_gap: Gap,
}

impl Summary {
    /// The summary of one group that is new to the index, or has changed.
    fn of(group: &Group) -> Summary {
        Summary {
            lowest_last_id: group.last_id,
            common_gap: Gap::EMPTY,
        }
    }

    fn joined(self, other: Summary) -> Summary {
        Summary {
            lowest_last_id: self.lowest_last_id.min(other.lowest_last_id),
            common_gap: Gap {
                first: self.common_gap.first.max(other.common_gap.first),
                last: self.common_gap.last.min(other.common_gap.last),
            },
        }
    }
}

/// A segment tree over the positions of a stream's groups. It is dropped when a group is added or removed.
pub(super) struct ReferenceIndex {
    /// Node 1 is the root, and node `n` has the children `2n` and `2n + 1`. The second half has a leaf for each group.
    nodes: Vec<Summary>,
    /// The position of the group that was last handed out for a change. Its leaf is out of date.
    changed_group: Option<usize>,
}

const ROOT: usize = 1;

impl ReferenceIndex {
    fn of(groups: &[Box<Group>]) -> ReferenceIndex {
        let leaves: Vec<Summary> = groups.iter().map(|group| Summary::of(group)).collect();
        let mut index = ReferenceIndex {
            nodes: leaves.repeat(2),
            changed_group: None,
        };
        for node in (ROOT..groups.len()).rev() {
            index.join_children(node);
        }
        index
    }

    fn join_children(&mut self, node: usize) {
        self.nodes[node] = self.nodes[2 * node].joined(self.nodes[2 * node + 1]);
    }

    fn apply_change(&mut self, groups: &[Box<Group>]) {
        debug_assert_eq!(self.nodes.len(), 2 * groups.len());
        let Some(position) = self.changed_group.take() else {
            return;
        };
        let mut node = groups.len() + position;
        self.nodes[node] = Summary::of(&groups[position]);
        while node > ROOT {
            node /= 2;
            self.join_children(node);
        }
    }

    /// Calls `visit` with each group below `node` for which `id` is pending. It may acknowledge entries, and change nothing else.
    fn visit_groups_with_pending(
        &mut self,
        node: usize,
        id: StreamId,
        groups: &mut [Box<Group>],
        visit: &mut impl FnMut(&mut Group) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if self.nodes[node].common_gap.contains(id) {
            return ControlFlow::Continue(());
        }
        if let Some(position) = node.checked_sub(groups.len()) {
            let group = &mut groups[position];
            if group.pending(id).is_some() {
                return visit(group);
            }
            self.nodes[node].common_gap = Gap::around(id, group);
            return ControlFlow::Continue(());
        }
        let flow = [2 * node, 2 * node + 1]
            .into_iter()
            .try_for_each(|child| self.visit_groups_with_pending(child, id, groups, visit));
        self.join_children(node);
        flow
    }

    /// Its bytes on the heap.
    pub(super) fn allocated(&self) -> usize {
        size_of::<Self>() + self.nodes.capacity() * size_of::<Summary>()
    }
}

impl Stream {
    /// The last ID that all groups have read. Without groups, it is the highest possible ID.
    pub fn last_id_read_by_all(&mut self) -> StreamId {
        if let Some((index, _)) = self.index_and_groups() {
            return index.nodes[ROOT].lowest_last_id;
        }
        let last_ids = self.groups().map(|group| group.last_id);
        last_ids.min().unwrap_or(StreamId::MAX)
    }

    /// Whether a group has yet to read an entry with this id, or to acknowledge it.
    pub fn is_awaited(&mut self, id: StreamId) -> bool {
        if let Some((index, groups)) = self.index_and_groups() {
            let mut stop = |_: &mut Group| ControlFlow::Break(());
            return index.nodes[ROOT].lowest_last_id < id
                || index
                    .visit_groups_with_pending(ROOT, id, groups, &mut stop)
                    .is_break();
        }
        self.groups()
            .any(|group| group.last_id < id || group.pending(id).is_some())
    }

    /// Makes an entry pending for no group. `had` is called with the name of each for which it was.
    pub fn forget(&mut self, id: StreamId, mut had: impl FnMut(&[u8])) {
        let mut acknowledge = |group: &mut Group| {
            if group.acknowledge(id) {
                had(group.name());
            }
            ControlFlow::Continue(())
        };
        let _ = match self.index_and_groups() {
            Some((index, groups)) => {
                index.visit_groups_with_pending(ROOT, id, groups, &mut acknowledge)
            }
            None => (self.groups.iter_mut()).try_for_each(|group| acknowledge(group)),
        };
    }

    /// The up-to-date index with the groups, if the stream has many. The index is built if there is none.
    fn index_and_groups(&mut self) -> Option<(&mut ReferenceIndex, &mut [Box<Group>])> {
        if self.groups.len() <= SCANNED_GROUPS_MAX {
            return None;
        }
        let aside = self.aside.get_or_insert_default();
        let build = || Box::new(ReferenceIndex::of(&self.groups));
        let index = aside.references.get_or_insert_with(build);
        index.apply_change(&self.groups);
        Some((index, &mut self.groups))
    }

    /// Must be called before the group at this position is changed.
    #[inline]
    pub(super) fn begin_group_change(&mut self, position: usize) {
        let aside = self.aside.as_mut();
        if let Some(index) = aside.and_then(|aside| aside.references.as_mut()) {
            index.apply_change(&self.groups);
            index.changed_group = Some(position);
        }
    }

    /// Must be called when groups are added, removed or replaced.
    pub(super) fn drop_reference_index(&mut self) {
        if let Some(aside) = &mut self.aside {
            aside.references = None;
            self.drop_empty_aside();
        }
    }

    /// The index, for measuring its size.
    pub(super) fn reference_index(&self) -> Option<&ReferenceIndex> {
        self.aside.as_ref()?.references.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::base::random::Random;

    /// The last ID and the pending entries of each group, by name.
    type Model = BTreeMap<Vec<u8>, (StreamId, BTreeSet<StreamId>)>;

    fn change_a_group(stream: &mut Stream, model: &mut Model, random: &mut Random, names: u64) {
        let name = random.below(names).to_string().into_bytes();
        let id = StreamId::new(random.below(200), 0);
        let Some((last_id, pending)) = model.get_mut(&name) else {
            let last_id = StreamId::new(200, 0);
            let group = Box::new(Group::new(&name, last_id, 0));
            stream.put_group(group).unwrap();
            model.insert(name, (last_id, BTreeSet::new()));
            return;
        };
        match random.below(20) {
            // This drops the index, so it must be rare.
            0 if random.below(10) == 0 => {
                stream.take_group(&name).unwrap();
                model.remove(&name);
            }
            1 => {
                let group = stream.group_mut(&name).unwrap();
                let consumer = group.create_consumer(b"c", 0).unwrap_or_else(|known| known);
                let owned: Vec<_> = group
                    .consumer(consumer)
                    .pending_from(StreamId::MIN)
                    .collect();
                group.delete_consumer(b"c");
                pending.retain(|id| !owned.contains(id));
            }
            2..5 => {
                *last_id = StreamId::new(150 + id.ms, 0);
                stream.group_mut(&name).unwrap().last_id = *last_id;
            }
            5..7 => {
                stream.with_group(&name, |_, group| group.give_back(id, 1));
                pending.insert(id);
            }
            7..11 => {
                let id = pending.pop_first().unwrap_or(id);
                stream.group_mut(&name).unwrap().acknowledge(id);
            }
            _ => {
                stream.with_group(&name, |_, group| {
                    let consumer = group.create_consumer(b"c", 0).unwrap_or_else(|known| known);
                    group.assign(id, consumer, 0, 1);
                });
                pending.insert(id);
            }
        }
    }

    fn compare(stream: &mut Stream, model: &mut Model, id: StreamId) {
        let lowest = model.values().map(|(last_id, _)| *last_id).min();
        let lowest = lowest.unwrap_or(StreamId::MAX);
        assert_eq!(stream.last_id_read_by_all(), lowest);
        let other = StreamId::new(id.ms * 7 % 200, 0);
        let is_pending = model.values().any(|(_, pending)| pending.contains(&other));
        assert_eq!(stream.is_awaited(other), lowest < other || is_pending);
        let mut expected = Vec::new();
        for (name, (_, pending)) in model {
            if pending.remove(&id) {
                expected.push(name.clone());
            }
        }
        assert_eq!(stream.is_awaited(id), lowest < id || !expected.is_empty());
        let mut names = Vec::new();
        stream.forget(id, |name| names.push(name.to_vec()));
        names.sort();
        assert_eq!(names, expected);
    }

    #[test]
    fn references_equal_a_model_with_and_without_the_index() {
        for names in [SCANNED_GROUPS_MAX, 32, 51, 300] {
            let mut random = Random::new(1);
            let mut stream = Stream::new();
            let mut model = Model::new();
            for round in 0..200 {
                let before = model.clone();
                let is_rolled_back = round % 10 == 5;
                if is_rolled_back {
                    stream.begin_walk();
                }
                for _ in 0..30 {
                    for _ in 0..random.below(4) {
                        change_a_group(&mut stream, &mut model, &mut random, names as u64);
                    }
                    compare(&mut stream, &mut model, StreamId::new(random.below(200), 0));
                }
                if is_rolled_back {
                    stream.rollback();
                    model = before;
                } else if round % 50 == 7 {
                    stream = stream.clone();
                }
                stream.check();
            }
            let is_indexed = stream.reference_index().is_some();
            assert_eq!(is_indexed, names > SCANNED_GROUPS_MAX);
            while !stream.drain_some(4) {}
            assert_eq!(stream.weight(), 0);
        }
    }

    #[test]
    fn the_index_does_not_grow_with_pending_entries_and_rules_out_the_ids_between_them() {
        let index_bytes = [1, 1000].map(|pending_per_group| {
            let mut stream = Stream::new();
            for name in 0..100_u8 {
                let mut group = Box::new(Group::new(&[name], StreamId::MAX, 0));
                group.give_back(StreamId::new(1, 0), 1);
                for seq in 0..pending_per_group {
                    group.give_back(StreamId::new(9, seq), 1);
                }
                stream.put_group(group).unwrap();
            }
            assert!(!stream.is_awaited(StreamId::new(5, 0)));
            let index = stream.reference_index().unwrap();
            let gap = index.nodes[ROOT].common_gap;
            assert_eq!(gap.first, StreamId::new(1, 1));
            assert_eq!(gap.last, StreamId::new(8, u64::MAX));
            index.allocated()
        });
        assert_eq!(index_bytes[0], index_bytes[1]);
    }
}
