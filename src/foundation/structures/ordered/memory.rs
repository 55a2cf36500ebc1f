//! Defragmentation of the tree, leaf by leaf.

use super::{Member, Node, Ordered};
use crate::base::relocate::Relocator;

impl Ordered {
    /// Offers the leaf with the highest rank below `below` to `relocator`, with the inner nodes that begin with it, and passes
    /// its members to `visit`. Returns the leaf's first rank.
    pub fn relocate_leaf(
        &mut self,
        below: usize,
        relocator: &mut Relocator,
        visit: &mut impl FnMut(&mut Member, &mut Relocator),
    ) -> usize {
        let rank = below.min(self.len).saturating_sub(1);
        self.root.relocate_leaf(rank, relocator, visit)
    }
}

impl Node {
    /// The same for the leaf with `rank`. Ranks count from this node's first member.
    fn relocate_leaf(
        &mut self,
        rank: usize,
        relocator: &mut Relocator,
        visit: &mut impl FnMut(&mut Member, &mut Relocator),
    ) -> usize {
        let inner = match self {
            Node::Inner(inner) => inner,
            Node::Leaf(leaf) => {
                relocator.boxed(leaf);
                (0..leaf.len).for_each(|at| leaf.prefetch(at));
                let members = leaf.members.iter_mut().flatten();
                members.for_each(|member| visit(member, relocator));
                return 0;
            }
        };
        let mut within = rank;
        let child = inner.child_of_rank(&mut within);
        let first = rank - within + inner.children[child].relocate_leaf(within, relocator, visit);
        if first == 0 {
            relocator.boxed(inner);
            relocator.vec(&mut inner.separators);
            relocator.vec(&mut inner.counts);
            relocator.vec(&mut inner.children);
            relocator.vec(&mut inner.texts);
            inner
                .texts
                .iter_mut()
                .for_each(|text| relocator.slice(text));
        }
        first
    }
}
