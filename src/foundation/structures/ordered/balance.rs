//! Keeps the leaves of the tree well filled, by moving members between the leaves of one parent.
//!
//! A leaf has the same size however few members it holds. A B+ tree that splits every full leaf and merges only nearly empty
//! ones fills them to between a half and two thirds. Two rules raise that to about six sevenths:
//!
//! - A full leaf passes members towards a nearby leaf that has room. It splits only if there is none.
//! - When the leaves around a removal fit into one leaf less, they are compacted.
//!
//! Both rules decide by the parent's counts, so they read only the leaves that they change. Leaves of several sizes were
//! rejected: they would be reallocated as they grow, and leave partly used slabs behind in each size class.

use std::ops::Range;

use super::leaf::Leaf;
use super::{Inner, LEAF_MAX, Node};
use crate::structures::table::prefetch_all;

/// How many leaves on each side of a leaf count as nearby. With 2, a member takes up to a byte more after many updates.
/// With 4, it takes 0.3 bytes less, and insertions are 2 % slower.
const REACH: usize = 3;
/// A leaf takes members from a full one only if it has this many free places. Fewer would not repay the move.
const ROOM_MIN: usize = 6;
/// Compaction fills leaves up to this length. The places left free keep the next insertions from undoing it.
const COMPACTED_LEN: usize = 60;

// A leaf without room has more members than are ever passed through it.
const _: () = assert!(LEAF_MAX - ROOM_MIN > LEAF_MAX / 2);

impl Inner {
    /// Frees places in the full leaf at `full`, by passing members towards the nearest leaf that has room. The leaves between
    /// the two keep their lengths. Returns false, and changes nothing, if no nearby leaf has room.
    #[inline(never)]
    pub(super) fn make_room(&mut self, full: usize) -> bool {
        let room = |at: usize| LEAF_MAX - self.counts[at];
        let with_room = self.nearby(full).filter(|&at| room(at) >= ROOM_MIN);
        let Some(target) = with_room.min_by_key(|&at| (at.abs_diff(full), self.counts[at])) else {
            return false;
        };
        let count = room(target) / 2;
        self.prefetch_leaves(full.min(target)..full.max(target) + 1);
        if target < full {
            (target..full).for_each(|left| self.move_left(left, count));
        } else {
            let boundaries = (full..target).rev();
            boundaries.for_each(|left| self.move_right(left, count));
        }
        true
    }

    /// Frees one of the leaves near the leaf at `at`, if the others can hold its members.
    #[inline]
    pub(super) fn compact_if_sparse(&mut self, at: usize) {
        let leaves = self.nearby(at);
        let members: usize = self.counts[leaves.clone()].iter().sum();
        if members <= (leaves.len() - 1) * COMPACTED_LEN {
            self.compact(leaves);
        }
    }

    /// Fills each of the leaves from its right neighbour, until a neighbour is used up.
    #[inline(never)]
    fn compact(&mut self, leaves: Range<usize>) {
        self.prefetch_leaves(leaves.clone());
        for left in leaves.start..leaves.end - 1 {
            let room = COMPACTED_LEN.saturating_sub(self.counts[left]);
            let right_len = self.counts[left + 1];
            if right_len <= room {
                let (left_leaf, right_leaf) = self.leaf_pair(left);
                left_leaf.move_head(right_leaf, right_len);
                self.counts[left] += right_len;
                self.remove_child_after(left);
                return;
            }
            if room > 0 {
                self.move_left(left, room);
            }
        }
        unreachable!("the members fit into one leaf less");
    }

    /// The child at `at` and those within [`REACH`] of it.
    #[inline]
    fn nearby(&self, at: usize) -> Range<usize> {
        at.saturating_sub(REACH)..(at + REACH + 1).min(self.counts.len())
    }

    /// Moves `count` members to the leaf at `left` from its right neighbour, which must have more.
    fn move_left(&mut self, left: usize, count: usize) {
        let (left_leaf, right_leaf) = self.leaf_pair(left);
        left_leaf.move_head(right_leaf, count);
        self.update_boundary(left);
    }

    /// Moves `count` members from the leaf at `left`, which must have more, to its right neighbour.
    fn move_right(&mut self, left: usize, count: usize) {
        let (left_leaf, right_leaf) = self.leaf_pair(left);
        left_leaf.move_tail(left_leaf.len - count, right_leaf);
        self.update_boundary(left);
    }

    /// Updates the counts and the separator after a move between the leaf at `left` and its right neighbour.
    fn update_boundary(&mut self, left: usize) {
        let (left_leaf, right_leaf) = self.leaf_pair(left);
        let lengths = [left_leaf.len, right_leaf.len];
        (self.separators[left], self.texts[left]) = left_leaf.separator(right_leaf);
        self.counts[left..=left + 1].copy_from_slice(&lengths);
    }

    /// The leaf at `left` and its right neighbour.
    fn leaf_pair(&mut self, left: usize) -> (&mut Leaf, &mut Leaf) {
        match &mut self.children[left..=left + 1] {
            [Node::Leaf(left), Node::Leaf(right)] => (left, right),
            _ => unreachable!("the neighbours of a leaf are leaves"),
        }
    }

    fn prefetch_leaves(&self, leaves: Range<usize>) {
        for child in &self.children[leaves] {
            if let Node::Leaf(leaf) = child {
                prefetch_all(std::slice::from_ref::<Leaf>(leaf));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::structures::member::Member;
    use crate::structures::ordered::build::parent_of;
    use crate::structures::ordered::{Ordered, compare};

    /// An order of one parent with its leaves, and the same members in a sorted vector.
    struct Case {
        order: Ordered,
        model: Vec<Member>,
    }

    impl Case {
        /// Each `ties` consecutive members share a score.
        fn new(lengths: &[usize], ties: usize) -> Case {
            let total: usize = lengths.iter().sum();
            let member = |at: usize| Member::new((at / ties) as f64, format!("{at:04}").as_bytes());
            let model: Vec<Member> = (0..total).map(member).collect();
            let mut handles = model.iter().map(Member::share);
            let leaves = lengths
                .iter()
                .map(|&len| Ordered::of_ascending(len, handles.by_ref()).root);
            let order = Ordered {
                root: parent_of(leaves),
                len: total,
                member_bytes: model.iter().map(Member::memory_bytes).sum(),
            };
            Case { order, model }
        }

        fn insert_after(&mut self, rank: usize) {
            let previous = &self.model[rank];
            let member = Member::new(previous.score(), &[previous.bytes(), b"+"].concat());
            self.order.insert(&member);
            self.model.insert(rank + 1, member);
        }

        /// Compares the order with the model, and returns the lengths of the leaves.
        fn checked_lengths(&self) -> Vec<usize> {
            self.order.check();
            assert_eq!(self.order.len(), self.model.len());
            for (rank, member) in self.model.iter().enumerate() {
                let found = self.order.get(rank).unwrap();
                assert!(compare(found, member.score(), member.bytes()).is_eq());
                assert_eq!(self.order.rank(member), rank);
            }
            match &self.order.root {
                Node::Leaf(leaf) => vec![leaf.len],
                Node::Inner(inner) => inner.counts.clone(),
            }
        }
    }

    #[test]
    fn a_full_leaf_splits_only_if_no_nearby_leaf_has_room() {
        const LEAVES: usize = 2 * REACH + 3;
        for ties in [1, 7, usize::MAX] {
            for full in 0..LEAVES {
                for roomy in (0..LEAVES).filter(|&roomy| roomy != full) {
                    for room in [ROOM_MIN - 1, ROOM_MIN, LEAF_MAX - 1] {
                        let mut lengths = [LEAF_MAX; LEAVES];
                        lengths[roomy] -= room;
                        let mut case = Case::new(&lengths, ties);
                        case.insert_after(lengths[..full].iter().sum::<usize>() + LEAF_MAX / 2);
                        let has_room = room >= ROOM_MIN && roomy.abs_diff(full) <= REACH;
                        let expected = LEAVES + usize::from(!has_room);
                        assert_eq!(case.checked_lengths().len(), expected, "{lengths:?}");
                    }
                }
            }
        }
    }

    /// The new member may belong among the members that move, and then follows them into a leaf that may be full.
    #[test]
    fn a_member_finds_its_place_wherever_it_falls_in_a_full_leaf() {
        let full = LEAF_MAX;
        for lengths in [[1, full, full], [full, 1, full], [full, full, 1]] {
            for ties in [1, usize::MAX] {
                for rank in 0..lengths.iter().sum() {
                    let mut case = Case::new(&lengths, ties);
                    case.insert_after(rank);
                    case.checked_lengths();
                }
            }
        }
    }

    #[test]
    fn leaves_are_compacted_as_soon_as_they_fit_into_one_less() {
        let cases: [&[usize]; 6] = [
            &[32, 32],
            &[42, 42, 42],
            &[53; 2 * REACH + 1],
            &[63, 63, 63, 50, 63, 63, 1],
            &[1, 63, 63, 50, 63, 63, 63],
            &[61, 60, 30, 30, 63],
        ];
        for lengths in cases {
            for ties in [1, 7, usize::MAX] {
                let mut case = Case::new(lengths, ties);
                let middle_rank = lengths[..lengths.len() / 2].iter().sum();
                while case.model.len() > (lengths.len() - 1) * COMPACTED_LEN {
                    assert_eq!(case.checked_lengths().len(), lengths.len());
                    case.order.remove(&case.model.remove(middle_rank));
                }
                assert_eq!(case.checked_lengths().len(), lengths.len() - 1);
            }
        }
    }
}
