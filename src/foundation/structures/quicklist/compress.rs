//! Which nodes are compressed: all but `list-compress-depth` at each end.
//!
//! Every operation works on any node, compressed or not: a read decompresses a temporary copy, and a write the node itself. So
//! the functions here only restore the rule near a write, and a change of the directive takes effect as nodes are written.

use super::{At, End, Fill, Quicklist};

/// Nodes on each side of an inserted element that a split or a merge may have decompressed.
const NEIGHBOURS: usize = 2;

impl Quicklist {
    /// Compresses the nodes that have become inner ones, now that an end has grown from `nodes_before` nodes in all.
    #[inline]
    pub fn compress_after_push(&mut self, end: End, nodes_before: usize, fill: Fill) {
        self.depth = fill.depth;
        if self.depth > 0 && self.nodes > nodes_before {
            self.compress_behind(end, self.nodes - nodes_before);
        }
    }

    /// Compresses up to `count` inner nodes nearest to an end.
    fn compress_behind(&mut self, end: End, count: usize) {
        let depth = usize::from(self.depth);
        let count = count.min(self.nodes.saturating_sub(2 * depth));
        if count == 0 {
            return;
        }
        let mut next = self
            .places_from(self.end_place(end), end.opposite())
            .nth(depth);
        for _ in 0..count {
            let at = next.expect("the inner nodes were counted");
            self.compress_node(at);
            next = self.live_neighbour(at, end.opposite());
        }
    }

    /// Restores the rule after the element at `index` was inserted or replaced.
    pub(super) fn compress_around(&mut self, index: usize, fill: Fill) {
        self.depth = fill.depth;
        if self.depth == 0 {
            return;
        }
        let written = self.locate(index).map(|(at, _)| at);
        for end in [End::Head, End::Tail] {
            let places: Vec<At> = self
                .places_from(written, end)
                .take(1 + NEIGHBOURS)
                .collect();
            places.into_iter().for_each(|at| self.compress_if_inner(at));
            self.compress_behind(end, NEIGHBOURS);
        }
        self.decompress_ends();
    }

    pub(super) fn compress_if_inner(&mut self, at: At) {
        let depth = usize::from(self.depth);
        let is_beyond_depth = |end| self.places_from(Some(at), end).nth(depth).is_some();
        if depth > 0 && is_beyond_depth(End::Head) && is_beyond_depth(End::Tail) {
            self.compress_node(at);
        }
    }

    fn compress_node(&mut self, at: At) {
        let node = self.node_mut(at);
        node.is_incompressible = node.is_incompressible || !node.body.compress();
    }

    /// Decompresses the nodes that have come within the depth of an end, after others were removed.
    pub(super) fn decompress_ends(&mut self) {
        for end in [End::Head, End::Tail] {
            let mut next = self.end_place(end);
            for _ in 0..self.depth.max(1) {
                let Some(at) = next else { break };
                self.node_mut(at).body.decompress();
                next = self.live_neighbour(at, end.opposite());
            }
        }
    }
}
