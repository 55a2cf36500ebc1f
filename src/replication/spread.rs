//! Parallel flows, the primary's side: how the bytes of the stream are distributed over the connections of one replica.
//!
//! The main connection carries frames in the order of the stream. A frame says where the next bytes are: on a flow, or
//! right after the frame. A flow carries what one shard alone has produced; several shards may share a flow. Changes of
//! several shards go over the main connection, and so do short runs between two such changes, where waiting for all
//! flows would cost more than the flows gain. What has begun on one connection ends there.

use std::collections::BTreeMap;
use std::ops::Range;

use super::backlog::Stretch;
use super::{Backlog, ChunkQueue};

/// Bytes of a frame: way, database, length.
pub(super) const FRAME: usize = 9;
/// Flag in the byte for the way: the commands that begin here do not end with this frame.
pub(super) const GOES_ON: u8 = 0x80;
/// The frame names no database: the selected one stays.
pub(super) const NO_DB: u32 = u32::MAX;
/// The number of flows at most.
pub(super) const FLOWS_MAX: u16 = 127;
/// Bytes between two changes of several shards from which on flows are worth using.
const SPREAD_MIN: u64 = 2048;

/// See the head of the file. Ways are numbered: 0 is the main connection, flows follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spread {
    flows: u16,
    /// The way that carries a run which has not ended.
    going: Option<u16>,
    /// The number of the byte up to which it is decided whether flows are used (`by_flows`).
    decided_to: u64,
    by_flows: bool,
    /// Bytes that flows have carried.
    #[cfg(test)]
    carried: u64,
}

impl Spread {
    /// For a primary with `shards` shards and a replica that can use `wanted` flows; `None` if flows are of no use.
    pub fn between(shards: usize, wanted: u16) -> Option<Spread> {
        let flows = wanted
            .min(FLOWS_MAX)
            .min(u16::try_from(shards).unwrap_or(FLOWS_MAX));
        (flows > 1).then_some(Spread {
            flows,
            going: None,
            decided_to: 0,
            by_flows: false,
            #[cfg(test)]
            carried: 0,
        })
    }

    /// How many flows there are.
    pub fn flows(&self) -> u16 {
        self.flows
    }

    /// Bytes that flows have carried.
    #[cfg(test)]
    pub fn carried(&self) -> u64 {
        self.carried
    }

    /// Distributes up to `max` bytes from number `next` on, and advances `next`. Returns the output of each way that has any. Flows
    /// are used only if they are `ready`.
    pub fn distribute(
        &mut self,
        backlog: &mut Backlog,
        next: &mut u64,
        max: usize,
        ready: bool,
    ) -> BTreeMap<usize, ChunkQueue> {
        let limit = backlog.next().min(*next + max as u64);
        let (mut at, mut out) = (*next, BTreeMap::<usize, ChunkQueue>::new());
        while at < limit {
            let stretch = backlog.stretch(at);
            let way = match self.going {
                Some(way) => way,
                None => self.way_of(backlog, &stretch, at..limit, ready),
            };
            // Consecutive runs on the main connection share a frame.
            let mut end = stretch.end;
            while way == 0 && end < limit {
                let following = backlog.stretch(end);
                if self.way_of(backlog, &following, end..limit, ready) != 0 {
                    break;
                }
                end = following.end;
            }
            self.going = (end > limit).then_some(way);
            let length = (end.min(limit) - at) as u32;
            let main = out.entry(0).or_default();
            main.extend_from_slice(&[way as u8 | if end > limit { GOES_ON } else { 0 }]);
            main.extend_from_slice(&stretch.db.unwrap_or(NO_DB).to_le_bytes());
            main.extend_from_slice(&length.to_le_bytes());
            at += backlog.read(at, length as usize, out.entry(way.into()).or_default()) as u64;
            #[cfg(test)]
            if way > 0 {
                self.carried += u64::from(length);
            }
        }
        if at == backlog.next() {
            backlog.seal();
        }
        *next = at;
        out
    }

    /// The way for the stretch at the start of the bytes that remain to be distributed.
    fn way_of(
        &mut self,
        backlog: &Backlog,
        stretch: &Stretch,
        rest: Range<u64>,
        ready: bool,
    ) -> u16 {
        match stretch.source {
            Some(source)
                if ready && stretch.is_start && self.is_spread(backlog, rest.start, rest.end) =>
            {
                1 + source % self.flows
            }
            _ => 0,
        }
    }

    /// Whether the byte at `at` is within a range of single-shard runs that is long enough for flows.
    fn is_spread(&mut self, backlog: &Backlog, at: u64, limit: u64) -> bool {
        if at >= self.decided_to {
            let mut end = at;
            while end < limit {
                let stretch = backlog.stretch(end);
                if stretch.source.is_none() {
                    break;
                }
                end = stretch.end;
            }
            self.decided_to = end.min(limit);
            self.by_flows = self.decided_to - at >= SPREAD_MIN;
        }
        self.by_flows
    }
}
