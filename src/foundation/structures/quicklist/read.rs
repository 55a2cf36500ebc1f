//! Reading a quicklist. Elements are passed to closures, because those of a compressed node exist only while it is read.

use std::ops::ControlFlow;

use super::{At, End, Item, Listpack, Needle, Quicklist, Walked};

impl Quicklist {
    /// The places of the nodes with elements, from `first` towards an end.
    pub(super) fn places_from(&self, first: Option<At>, towards: End) -> impl Iterator<Item = At> {
        std::iter::successors(first, move |at| self.live_neighbour(*at, towards))
    }

    /// Shows the element with this index to `read`.
    pub fn read<R>(&self, index: usize, read: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        let (at, offset) = self.locate(index)?;
        Some(
            self.node(at)
                .body
                .read(|content| read(content.item(offset))),
        )
    }

    /// Shows the elements from `index` (included) towards an end, until `visit` breaks off. Out of range: none.
    #[inline]
    pub fn visit(
        &self,
        index: usize,
        towards: End,
        mut visit: impl FnMut(Item<'_>) -> ControlFlow<()>,
    ) {
        let Some((first, offset)) = self.locate(index) else {
            return;
        };
        let (mut next, mut offset) = (Some(first), Some(offset));
        while let Some(at) = next {
            let flow = self.node(at).body.read(|content| match content {
                Walked::Packed(pack) => visit_listpack(pack, offset, towards, &mut visit),
                Walked::Plain(element) => visit(Item::Bytes(element)),
            });
            if flow.is_break() {
                return;
            }
            (next, offset) = (self.live_neighbour(at, towards), None);
        }
    }

    /// Shows the nodes from the one with the element at `index` towards the tail, until `visit` breaks off. Returns the number
    /// of their elements.
    pub fn visit_nodes(
        &self,
        index: usize,
        mut visit: impl FnMut(Walked<'_>) -> ControlFlow<()>,
    ) -> usize {
        let mut elements = 0;
        for at in self.places_from(self.locate(index).map(|(at, _)| at), End::Tail) {
            elements += self.node(at).count as usize;
            if self.node(at).body.read(&mut visit).is_break() {
                break;
            }
        }
        elements
    }

    /// The index of the first element equal to `element`.
    pub(super) fn find(&self, element: &[u8]) -> Option<usize> {
        let (needle, mut before) = (Needle::new(element), 0);
        for node in self.live_nodes() {
            let offset = node.body.read(|content| match content {
                Walked::Packed(pack) => {
                    let found = pack.find(&needle, pack.first(), 0);
                    found.map(|pos| pack.iter_to(pos).count())
                }
                Walked::Plain(own) => (own == element).then_some(0),
            });
            if let Some(offset) = offset {
                return Some(before + offset);
            }
            before += node.count as usize;
        }
        None
    }
}

/// Shows the entries from `offset` (included), or all of them, towards an end.
#[inline]
pub fn visit_listpack(
    pack: &Listpack,
    offset: Option<usize>,
    towards: End,
    visit: impl FnMut(Item<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let seek = |offset| pack.seek(offset as i64).expect("an offset below the count");
    match (towards, offset.map(seek)) {
        (End::Tail, pos) => pack
            .iter_from(pos.unwrap_or(pack.first()))
            .try_for_each(visit),
        (End::Head, pos) => {
            let end = pos.map_or(pack.end(), |pos| pack.after(pos));
            pack.iter_to(end).rev().try_for_each(visit)
        }
    }
}
