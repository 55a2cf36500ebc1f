//! The replication stream: the changes of all shards are merged here and go into the backlog, from which replicas are
//! sent.
//!
//! While this server is a replica the stream is its primary's, byte for byte.

use std::collections::VecDeque;

use crate::control::Control;
use crate::control::replication::divergence::Marker;
use crate::control::replication::role::Following;
use crate::mesh::flow::{FlowEnd, Item, Position};
use crate::mesh::message::CoreMessage;
use crate::replication::{Backlog, Copy, Cut, History, Merge, Milestones, Replid, Streaming};

/// Bytes of one shard's effects that may wait for this core, at least. Otherwise a replica that is fed through a short
/// backlog would need a full copy whenever this core did not run for a moment.
const FLOW_LIMIT_MIN: usize = 64 << 20;
/// The work of the merge in one turn of this core, in bytes, so that replicas, the bus and other threads on its processor get their turn.
const MERGED_AT_ONCE: usize = 256 * 1024;
/// Bytes merged and sent before this core yields the processor: some hundred microseconds of work.
const MOVED_AT_ONCE: usize = 256 * 1024;
/// This core does not yield while this many bytes wait for it.
const HURRY_FROM: usize = FLOW_LIMIT_MIN / 8;

/// Work that waits for the merge.
type Continuation = Box<dyn FnOnce(&mut Control)>;

/// What the control core knows of replication.
pub(in crate::control) struct Replication {
    /// Which history the data belongs to, and how far it is.
    pub history: History,
    /// The end of the stream, once there has been a replica.
    pub backlog: Option<Backlog>,
    /// The merge of the shards' streams, while this server is a primary whose stream is wanted.
    merge: Merge,
    /// Offsets of the merged stream at past moments.
    pub milestones: Milestones,
    /// The link to a primary, if this server is a replica.
    pub following: Following,
    /// The file that records that this replica has diverged.
    pub(in crate::control::replication) marker: Marker,
    flows: Option<Box<FlowEnd>>,
    /// The work that the merge may still do in this turn.
    budget: usize,
    /// Requests that wait until the merge has passed a position, oldest first.
    waiting: VecDeque<(Option<Position>, Continuation)>,
    /// The cuts asked for so far leave the flows on. They may not have arrived here yet.
    wants_flows: bool,
    /// The number of the last cut asked for.
    last_cut: u64,
    /// Bytes merged and sent since this core last yielded the processor.
    pub(in crate::control::replication) moved: usize,
    /// The backlog has more to free than was done at once.
    pub(in crate::control::replication) is_trimming: bool,
}

impl Replication {
    /// A primary without replicas.
    pub fn new(history: History) -> Self {
        Replication {
            history,
            backlog: None,
            merge: Merge::default(),
            milestones: Milestones::default(),
            following: Following::default(),
            marker: Marker::default(),
            flows: None,
            budget: MERGED_AT_ONCE,
            waiting: VecDeque::new(),
            wants_flows: false,
            last_cut: 0,
            moved: 0,
            is_trimming: false,
        }
    }

    /// Whether there is more to do, above all changes of the shards to merge. Asked before this core sleeps.
    pub fn has_work(&self) -> bool {
        self.is_trimming
            || !self.waiting.is_empty()
            || self.flows.as_deref().is_some_and(FlowEnd::has_work)
    }

    /// The position after all changes that the shards have sent so far; `None` without a stream.
    pub fn position(&self) -> Option<Position> {
        Some(self.flows.as_ref()?.progress().position())
    }

    /// Whether everything up to a position has been merged, or its stream has ended.
    pub fn has_passed(&self, position: Option<&Position>) -> bool {
        let both = self.flows.as_ref().zip(position);
        both.is_none_or(|(flows, position)| flows.progress().has_passed(position))
    }

    /// Yields the processor if much has been merged and sent since the last time, unless a shard produces more than this
    /// core can take. Otherwise the kernel would run other threads with its next tick only, which may be 4 ms away.
    pub fn yield_processor(&mut self) {
        if self.moved < MOVED_AT_ONCE {
            return;
        }
        self.moved = 0;
        if self.unmerged_bytes() < HURRY_FROM {
            std::thread::yield_now();
        }
    }

    /// The approximate bytes that the shards have sent and the backlog does not have yet.
    pub fn unmerged_bytes(&self) -> usize {
        self.flows
            .as_ref()
            .map_or(0, |flows| flows.unmerged_bytes())
    }

    /// Whether the shards send their changes here.
    pub fn has_flows(&self) -> bool {
        self.flows.is_some()
    }

    /// Whether the shards send their changes here, or will when the cuts asked for have been made.
    pub fn is_streaming(&self) -> bool {
        self.wants_flows || self.has_flows()
    }

    /// Appends to the stream.
    pub(in crate::control::replication) fn append(&mut self, bytes: &[u8]) {
        self.history.offset += bytes.len() as u64;
        let db = self.has_flows().then(|| self.merge.db());
        if let Some(backlog) = &mut self.backlog {
            backlog.begin_run(None, db);
            backlog.append(bytes);
        }
    }
}

impl Control {
    /// Called once in each turn: merges with a new budget, and continues the requests that have waited for the merge.
    pub(in crate::control) fn stream_turn(&mut self) {
        self.replication.budget = MERGED_AT_ONCE;
        let is_merged = self.merge_stream();
        while let Some((position, _)) = self.replication.waiting.front()
            && (is_merged || self.replication.has_passed(position.as_ref()))
            && let Some((_, then)) = self.replication.waiting.pop_front()
        {
            then(self);
        }
    }

    /// Calls `then` when the changes that the shards have sent so far are in the stream: at once, unless the merge is behind.
    pub(in crate::control) fn when_merged(&mut self, then: impl FnOnce(&mut Control) + 'static) {
        if self.merge_stream() {
            return then(self);
        }
        let position = self.replication.position();
        self.replication
            .waiting
            .push_back((position, Box::new(then)));
    }

    /// Merges all changes that the shards have sent so far, whatever the budget. The work is bounded only by the limit of the
    /// flows, so this is for rare administrative commands that need an exact place in the stream.
    pub(in crate::control) fn drain_stream(&mut self) {
        self.merge_up_to(usize::MAX);
    }

    /// Merges as much as the budget of this turn allows. True if all changes that the shards have sent so far are in the stream.
    /// The core does not sleep while something is left.
    pub(in crate::control) fn merge_stream(&mut self) -> bool {
        self.merge_up_to(self.replication.budget)
    }

    /// Merges about `most` bytes, and sends them to the replicas. True if nothing is left.
    fn merge_up_to(&mut self, most: usize) -> bool {
        let Replication {
            history,
            backlog,
            merge,
            flows,
            budget,
            ..
        } = &mut self.replication;
        let Some(flows) = flows else {
            return true;
        };
        let (before, mut left, mut barriers) = (history.offset, most, Vec::new());
        let is_merged = flows.receive(&mut left, |item| match item {
            Item::Segment(segment) => history.offset += merge.append(segment, backlog.as_mut()),
            Item::Barrier(number) => barriers.push((number, history.offset, merge.barrier())),
        });
        *budget = budget.saturating_sub(most - left);
        if flows.is_lost() {
            self.on_stream_lost();
            return true;
        }
        let (stamp, offset) = (flows.progress().received_below(), self.offset_of_changes());
        self.replication.milestones.note(stamp, offset);
        for (number, offset, db) in barriers {
            self.on_barrier(number, offset, db);
        }
        if self.replication.history.offset > before {
            self.replication.moved += (self.replication.history.offset - before) as usize;
            self.stream_grew();
        }
        is_merged
    }

    /// Appends bytes to the stream that no shard of this server has produced: PING and GETACK.
    pub(in crate::control) fn append_to_stream(&mut self, bytes: &[u8]) {
        self.replication.append(bytes);
        self.stream_grew();
    }

    /// DEBUG REPLICATE and, without a command, DEBUG CHANGE-REPL-ID.
    pub(in crate::control) fn debug_stream(&mut self, command: Option<Vec<u8>>) {
        self.drain_stream();
        match command {
            Some(bytes) if !self.is_replica() && self.replication.backlog.is_some() => {
                self.append_to_stream(&bytes);
            }
            Some(_) => {}
            None => {
                log::info!("Changing replication IDs after receiving change-repl-id");
                let id = self.new_replid();
                self.replication.history.break_off(id);
            }
        }
    }

    /// Asks for a cut through all shards and returns its number. `on_barrier` or `on_cut_without_stream` is called when
    /// it is made.
    pub(in crate::control) fn cut_stream(
        &mut self,
        streaming: Streaming,
        copy: Option<Copy>,
    ) -> u64 {
        if streaming != Streaming::Same {
            self.replication.wants_flows = streaming != Streaming::Off;
        }
        self.replication.last_cut += 1;
        let number = self.replication.last_cut;
        let first = self.links.core(0);
        first.mail(CoreMessage::CutStream(Box::new(Cut {
            number,
            streaming,
            copy,
        })));
        first.wake_by_event();
        number
    }

    /// Prepares the stream to begin with the next cut: creates the backlog if there is none. Returns the setting for the flows.
    pub(in crate::control) fn begin_stream(&mut self) -> Streaming {
        if self.replication.backlog.is_none() {
            let id = self.new_replid();
            self.replication.history.break_off(id);
            let next = self.replication.history.offset + 1;
            self.replication.backlog = Some(Backlog::new(next));
        }
        Streaming::On(self.flow_limit())
    }

    pub(in crate::control) fn flow_limit(&self) -> usize {
        (self.config.repl_backlog_size as usize).max(FLOW_LIMIT_MIN)
    }

    /// A name for a new history.
    pub(in crate::control) fn new_replid(&mut self) -> Replid {
        Replid::new(&mut self.random)
    }

    /// The shards have begun to send their changes over these flows.
    pub(in crate::control) fn on_flows(&mut self, flows: Box<FlowEnd>) {
        self.replication.merge = Merge::default();
        self.replication.milestones.clear();
        self.replication.flows = Some(flows);
    }

    /// The shards have stopped sending their changes.
    pub(in crate::control) fn on_stream_ended(&mut self) {
        self.replication.merge = Merge::default();
        self.replication.milestones.clear();
        self.replication.flows = None;
    }
}
