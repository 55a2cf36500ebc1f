//! A leaf of the order of a sorted set: scores and member handles in two parallel arrays.

use super::{Edge, LEAF_MAX, Node, Rim, Separator, count_scores, split_place};
use crate::structures::member::Member;
use crate::structures::table::prefetch_all;

/// Members with equal scores that a search prefetches before it compares their names.
const TIES_PREFETCHED: usize = 16;

#[derive(Debug)]
pub(super) struct Leaf {
    pub len: usize,
    pub scores: [f64; LEAF_MAX],
    pub members: [Option<Member>; LEAF_MAX],
}

const _: () = assert!(size_of::<Leaf>() <= 1024);

impl Leaf {
    pub fn new() -> Box<Leaf> {
        Box::new(Leaf {
            len: 0,
            scores: [0.0; LEAF_MAX],
            members: [const { None }; LEAF_MAX],
        })
    }

    #[inline]
    pub fn member(&self, at: usize) -> &Member {
        self.members[at]
            .as_ref()
            .expect("places below the length are taken")
    }

    /// Asks for the memory of the member at `at`, if there is one.
    #[inline]
    pub fn prefetch(&self, at: usize) {
        if let Some(Some(member)) = self.members.get(at) {
            member.prefetch();
        }
    }

    /// How many members have a lower score.
    #[inline]
    fn count_below(&self, score: f64) -> usize {
        prefetch_all(std::slice::from_ref(self));
        count_scores(&self.scores[..self.len], |other| other < score)
    }

    /// Where a member of this leaf is. Among equal scores it is told by its handle, so no other member is read.
    pub fn index_of(&self, member: &Member) -> usize {
        (self.count_below(member.score())..self.len)
            .find(|&at| self.member(at).is_same(member))
            .expect("the member is in the order")
    }

    /// Moves the member at `from` to the place of a new score. False if that is at either end, where it may be beyond a separator.
    pub fn move_to(&mut self, from: usize, score: f64) -> bool {
        let before = self.position(score, Edge::Before(self.member(from).bytes()));
        if before == 0 || before == self.len {
            return false;
        }
        if before > from {
            self.scores.copy_within(from + 1..before, from);
            self.scores[before - 1] = score;
            self.members[from..before].rotate_left(1);
        } else {
            self.scores.copy_within(before..from, before + 1);
            self.scores[before] = score;
            self.members[before..=from].rotate_right(1);
        }
        true
    }

    /// How many members of the leaf lie before this place.
    pub fn position(&self, score: f64, edge: Edge<'_>) -> usize {
        let low = self.count_below(score);
        let scores = &self.scores[..self.len];
        if matches!(edge, Edge::Lowest) || scores.get(low).is_none_or(|&other| other != score) {
            return low;
        }
        let high = count_scores(scores, |other| other <= score);
        if matches!(edge, Edge::Highest) {
            return high;
        }
        if high - low <= TIES_PREFETCHED {
            (low..high).for_each(|at| self.prefetch(at));
        }
        let (mut low, mut high) = (low, high);
        while low < high {
            let middle = (low + high) / 2;
            if edge.is_above(self.member(middle).bytes()) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    pub fn insert(&mut self, member: Member, rim: Rim) -> Option<(Separator, Node)> {
        let at = self.position(member.score(), Edge::Before(member.bytes()));
        if self.len < LEAF_MAX {
            self.insert_at(at, member);
            return None;
        }
        let mut right = Leaf::new();
        let cut = split_place(self.len, at, rim);
        self.move_tail(cut, &mut right);
        if at < cut || (at == cut && right.len >= self.len) {
            self.insert_at(at, member);
        } else {
            right.insert_at(at - cut, member);
        }
        Some((self.separator(&right), Node::Leaf(right)))
    }

    fn insert_at(&mut self, at: usize, member: Member) {
        self.scores.copy_within(at..self.len, at + 1);
        self.scores[at] = member.score();
        // The place at the old length is free, so the rotation brings it to `at`.
        self.members[at..=self.len].rotate_right(1);
        let replaced = self.members[at].replace(member);
        debug_assert!(replaced.is_none());
        self.len += 1;
    }

    /// Takes out the member at `at`.
    pub fn remove_at(&mut self, at: usize) -> Member {
        let mut removed = None;
        self.take(at, 1, &mut |member| removed = Some(member));
        removed.expect("places below the length are taken")
    }

    pub fn take(&mut self, at: usize, count: usize, take: &mut impl FnMut(Member)) -> usize {
        let count = count.min(self.len - at);
        for place in &mut self.members[at..at + count] {
            take(place.take().expect("places below the length are taken"));
        }
        self.scores.copy_within(at + count..self.len, at);
        self.members[at..self.len].rotate_left(count);
        self.len -= count;
        count
    }

    /// Moves what stands at `cut` and after to the front of `right`.
    pub fn move_tail(&mut self, cut: usize, right: &mut Leaf) {
        let count = self.len - cut;
        right.scores.copy_within(0..right.len, count);
        right.members[..right.len + count].rotate_right(count);
        right.scores[..count].copy_from_slice(&self.scores[cut..self.len]);
        right.members[..count].swap_with_slice(&mut self.members[cut..self.len]);
        right.len += count;
        self.len = cut;
    }

    /// Moves the first `count` pairs of `right` to the end.
    pub fn move_head(&mut self, right: &mut Leaf, count: usize) {
        self.scores[self.len..self.len + count].copy_from_slice(&right.scores[..count]);
        self.members[self.len..self.len + count].swap_with_slice(&mut right.members[..count]);
        self.len += count;
        right.scores.copy_within(count..right.len, 0);
        right.members[..right.len].rotate_left(count);
        right.len -= count;
    }

    /// The shortest key that is above this leaf's members and not above those of `right`. Neither leaf may be empty.
    pub fn separator(&self, right: &Leaf) -> Separator {
        let score = right.scores[0];
        if self.scores[self.len - 1] < score {
            return (score, Box::default());
        }
        let below = self.member(self.len - 1).bytes();
        let above = right.member(0).bytes();
        let common = below
            .iter()
            .zip(above)
            .take_while(|(one, other)| one == other)
            .count();
        (score, above[..common + 1].into())
    }
}
