//! Shortening a stream from its low end: XTRIM and the same options of XADD.

use super::{Node, Stream, StreamEntry, StreamId};

/// How far to trim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TrimTo {
    /// Until so many entries are left (MAXLEN).
    Length(u64),
    /// Until no entry is below this id (MINID).
    Id(StreamId),
}

impl Stream {
    /// Trims and returns how many entries went. `whole_nodes` takes nodes that can go as a whole and no part of one
    /// (`~`); a node that would bring the number beyond `limit` stays with all behind it (0: no limit).
    ///
    /// The nodes that went are moved into `gone`, a stream that is nothing but something to be freed.
    pub fn trim(&mut self, to: TrimTo, whole_nodes: bool, limit: u64, gone: &mut Stream) -> u64 {
        let mut trimmed = 0;
        while let Some((own, node)) = self.nodes.first() {
            if matches!(to, TrimTo::Length(length) if self.length <= length) {
                break;
            }
            let live = node.live();
            if limit > 0 && trimmed + live > limit {
                break;
            }
            if !self.goes_whole(own, node, to) {
                if !whole_nodes {
                    trimmed += self.trim_node(own, to);
                }
                break;
            }
            if let Some(node) = self.nodes.remove(own) {
                gone.nodes.insert(own, node);
            }
            self.length -= live;
            trimmed += live;
        }
        if trimmed > 0 || self.length == 0 {
            self.settle_first_id();
        }
        trimmed
    }

    /// Trims entry by entry, as [`Stream::trim`] does without `whole_nodes`, but leaves each entry that `takes` wants to
    /// stay. It is asked with the entry still there, and may change what groups know of it. It must want all after `last` to stay.
    pub fn trim_some(
        &mut self,
        to: TrimTo,
        limit: u64,
        last: StreamId,
        mut takes: impl FnMut(&mut Stream, StreamId) -> bool,
    ) -> u64 {
        let (mut trimmed, mut from) = (0, StreamId::MIN);
        while let Some((own, node)) = self.nodes.ceiling(from) {
            if own > last || matches!(to, TrimTo::Length(length) if self.length <= length) {
                break;
            }
            let live = node.live();
            let goes = self.goes_whole(own, node, to);
            if limit > 0 && trimmed + live > limit {
                break;
            }
            let there = |entry: &StreamEntry<'_>| !entry.is_deleted();
            let ids: Vec<StreamId> = node
                .entries(own)
                .filter(there)
                .map(|entry| entry.id)
                .collect();
            let mut leaving = Vec::with_capacity(ids.len());
            for id in ids {
                let is_reached = match to {
                    TrimTo::Length(length) => self.length - leaving.len() as u64 <= length,
                    TrimTo::Id(first) => id >= first,
                };
                if is_reached {
                    break;
                }
                if takes(self, id) {
                    leaving.push(id);
                }
            }
            trimmed += leaving.len() as u64;
            let is_first = self.nodes.first().is_some_and(|(first, _)| first == own);
            if leaving.len() as u64 == live && (goes || !is_first) {
                self.nodes.remove(own);
                self.length -= live;
            } else if leaving.len() as u64 == live {
                // A deleted entry beyond the end keeps the node, as without a choice.
                self.trim_node(own, to);
            } else {
                leaving.into_iter().for_each(|id| {
                    self.delete_one(id);
                });
            }
            match own.next() {
                Some(next) if goes => from = next,
                _ => break,
            }
        }
        if trimmed > 0 {
            self.settle_first_id();
        }
        trimmed
    }

    /// Whether all of a node is beyond where a trim leads to.
    fn goes_whole(&self, own: StreamId, node: &Node, to: TrimTo) -> bool {
        match to {
            TrimTo::Length(length) => self.length - node.live() >= length,
            TrimTo::Id(id) => node
                .entries_back(own)
                .next()
                .is_none_or(|last| last.id < id),
        }
    }

    /// Trims within the first node.
    fn trim_node(&mut self, own: StreamId, to: TrimTo) -> u64 {
        let mut length = self.length;
        let node = self.nodes.get_mut(own).expect("the first node is there");
        let trimmed = node.delete_while(own, |entry| {
            let goes = match to {
                TrimTo::Length(wanted) => length > wanted,
                TrimTo::Id(id) => entry.id < id,
            };
            if goes && !entry.is_deleted() {
                length -= 1;
            }
            goes
        });
        self.length -= trimmed;
        trimmed
    }
}
