//! The replication stream: the changes of all shards are merged here and go into the backlog, from which replicas are
//! sent.
//!
//! While this server is a replica the stream is its primary's, byte for byte.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::context::Context;
use crate::replication::Replication;
use crate::replication::replicas::verification::PendingCount;

use slotwise_shard::mesh::flow::{FlowEnd, Item, Position};
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::replication::{
    Backlog, ChunkQueue, Copy, Cut, History, Merge, Milestones, Status, Streaming,
};
use slotwise_store::persistence::position::PositionTracker;

/// The work of the merge in one turn of this core, in bytes, so that replicas, the bus and other threads on its processor get their turn.
const MERGED_AT_ONCE: usize = 256 * 1024;
/// Bytes merged and sent before this core yields the processor: some hundred microseconds of work.
const MOVED_AT_ONCE: usize = 256 * 1024;
/// This core does not yield while this many bytes wait for it.
const HURRY_FROM: usize = 8 << 20;

/// The replication stream: its history, its backlog, and the merge that produces it.
pub(crate) struct ReplicationStream {
    /// Which history the data belongs to, and how far it is.
    pub history: History,
    /// The end of the stream, once there has been a replica.
    pub backlog: Option<Backlog>,
    /// The merge of the shards' streams, while this server is a primary whose stream is wanted.
    merge: Merge,
    /// Offsets of the merged stream at past moments.
    pub milestones: Milestones,
    /// Offsets before and after what this core itself has put at the end of the stream (PING, GETACK).
    pub(super) own: Option<(u64, u64)>,
    flows: Option<Box<FlowEnd>>,
    /// Barriers that have been merged and not handled: their numbers, offsets and databases.
    barriers: Vec<(u64, u64, u32)>,
    /// The work that the merge may still do in this turn.
    budget: usize,

    /// The cuts asked for so far leave the flows on. They may not have arrived here yet.
    wants_flows: bool,
    /// The number of the last cut asked for.
    last_cut: u64,
    pub(super) count: Option<PendingCount>,
    /// Bytes merged and sent since this core last yielded the processor.
    moved: usize,
    /// The backlog has more to free than was done at once.
    pub(in crate::replication) is_trimming: bool,
    /// In a cluster: the position for the files. The control core updates it in every turn (`control/cluster/position.rs`).
    pub(in crate::replication) tracker: Option<Arc<PositionTracker>>,
    /// Since that update, the data has ceased to match any offset.
    pub is_unknown: bool,
}

impl ReplicationStream {
    /// A primary without replicas.
    pub fn new(history: History) -> Self {
        ReplicationStream {
            history,
            backlog: None,
            merge: Merge::default(),
            milestones: Milestones::default(),
            own: None,
            flows: None,
            barriers: Vec::new(),
            budget: MERGED_AT_ONCE,

            wants_flows: false,
            last_cut: 0,
            count: None,
            moved: 0,
            is_trimming: false,
            tracker: None,
            is_unknown: false,
        }
    }

    /// Whether there is more to do, above all changes of the shards to merge. Asked before this core sleeps.
    pub fn has_work(&self) -> bool {
        self.is_trimming || self.flows.as_deref().is_some_and(FlowEnd::has_work)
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

    /// How many of the bytes that the shards have counted are merged; `None` unless they send their changes here.
    pub fn merged_count(&self) -> Option<i64> {
        self.flows.as_ref().map(|flows| flows.received)
    }

    /// The receiving end of the shards' changes, if they send them here.
    pub(super) fn flows(&self) -> Option<&FlowEnd> {
        self.flows.as_deref()
    }

    /// See `flows`.
    pub(in crate::replication) fn flows_mut(&mut self) -> Option<&mut FlowEnd> {
        self.flows.as_deref_mut()
    }

    /// Whether the shards send their changes here.
    pub fn has_flows(&self) -> bool {
        self.flows.is_some()
    }

    /// Whether the shards send their changes here, or will when the cuts asked for have been made.
    pub fn is_streaming(&self) -> bool {
        self.wants_flows || self.has_flows()
    }

    pub(super) fn count_sent(&mut self, status: &Status, bytes: usize) {
        self.moved += bytes;
        status.bytes_out.fetch_add(bytes as u64, Relaxed);
    }

    /// Whether only the control core may continue the merge.
    pub(in crate::replication) fn needs_control(&self) -> bool {
        self.is_trimming
            || self.count.is_some()
            || !self.barriers.is_empty()
            || self.flows.as_ref().is_none_or(|it| it.is_lost())
    }

    /// Merges on a data core. False if something is left.
    pub(in crate::replication) fn merge_parked(&mut self) -> bool {
        let Some(flows) = &mut self.flows else {
            return true;
        };
        let mut budget = MERGED_AT_ONCE;
        let is_merged = flows.receive(&mut budget, |item| match item {
            Item::Segment(segment) => {
                self.history.offset += self.merge.append(segment, self.backlog.as_mut())
            }
            Item::Barrier(number) => {
                self.barriers
                    .push((number, self.history.offset, self.merge.barrier()))
            }
        });
        if !flows.is_lost() {
            let stamp = flows.progress().received_below();
            self.milestones.note(stamp, self.offset_of_changes());
        }
        self.moved = 0;
        is_merged
    }

    /// Appends bytes that change no data.
    pub(in crate::replication) fn append_own(&mut self, bytes: &[u8]) {
        let from = self.offset_of_changes();
        self.append(bytes);
        self.own = Some((from, self.history.offset));
        // A data core may do this while the control core sleeps.
        if let Some(tracker) = &self.tracker {
            tracker.add(bytes.len() as u64);
        }
    }

    /// Appends the part of its primary's stream that this replica has applied.
    pub(in crate::replication) fn append_applied(&mut self, applied: ChunkQueue) {
        self.history.offset += applied.len() as u64;
        if let Some(backlog) = &mut self.backlog {
            backlog.append_applied(applied);
        }
    }

    /// Appends to the stream.
    pub(in crate::replication) fn append(&mut self, bytes: &[u8]) {
        self.history.offset += bytes.len() as u64;
        if let Some(backlog) = &mut self.backlog {
            backlog.append(bytes);
        }
    }
}

impl ReplicationStream {
    /// The offset of the last change: what follows it in the stream changes no data.
    pub fn offset_of_changes(&self) -> u64 {
        let offset = self.history.offset;
        match self.own {
            Some((from, to)) if to == offset => from,
            _ => offset,
        }
    }

    /// Asks for a cut through all shards and returns its number. `on_barrier` or `on_cut_without_stream` is called when
    /// it is made.
    pub fn cut_stream(&mut self, cx: &Context, streaming: Streaming, copy: Option<Copy>) -> u64 {
        if streaming != Streaming::Same {
            self.wants_flows = streaming != Streaming::Off;
        }
        self.request_cut(cx, |number| Cut {
            number,
            streaming,
            copy,
            key_count: None,
        })
    }

    /// Sends the cut with the next number to the first core.
    pub(super) fn request_cut(&mut self, cx: &Context, cut: impl FnOnce(u64) -> Cut) -> u64 {
        self.last_cut += 1;
        let number = self.last_cut;
        let first = cx.links.core(0);
        first.mail(CoreMessage::CutStream(Box::new(cut(number))));
        first.wake_by_event();
        number
    }

    /// Takes a new replication ID and keeps the data. Replicas need a full sync, but lose nothing by it.
    pub fn change_id(&mut self, cx: &mut Context) {
        cx.server.replication.supersede(self.history.id);
        self.history.break_off(cx.new_replid());
    }

    /// Prepares the stream to begin with the next cut: creates the backlog if there is none. Returns the setting for the flows.
    pub fn begin_stream(&mut self, cx: &mut Context) -> Streaming {
        if self.backlog.is_none() {
            self.change_id(cx);
            let next = self.history.offset + 1;
            self.backlog = Some(Backlog::new(next));
        }
        Streaming::On
    }

    /// The shards have begun to send their changes over these flows.
    pub fn on_flows(&mut self, flows: Box<FlowEnd>) {
        self.merge = Merge::default();
        self.milestones.clear();
        self.flows = Some(flows);
        self.count = None;
    }

    /// The shards have stopped sending their changes.
    pub fn on_stream_ended(&mut self) {
        self.merge = Merge::default();
        self.milestones.clear();
        self.flows = None;
        self.count = None;
    }
}

impl Replication {
    /// Whether the control core must not sleep yet.
    pub fn has_work(&self) -> bool {
        !self.waiting.is_empty() || self.stream.has_work()
    }

    /// Called once in each turn: merges with a new budget, and continues the requests that have waited for the merge.
    pub fn stream_turn(&mut self, cx: &mut Context) {
        self.stream.budget = MERGED_AT_ONCE;
        let is_merged = self.merge_stream(cx);
        while let Some((position, _)) = self.waiting.front()
            && (is_merged || self.stream.has_passed(position.as_ref()))
            && let Some((_, then)) = self.waiting.pop_front()
        {
            then(self, cx);
        }
    }

    /// Calls `then` when the changes that the shards have sent so far are in the stream: at once, unless the merge is behind.
    pub fn when_merged(
        &mut self,
        cx: &mut Context,
        then: impl FnOnce(&mut Replication, &mut Context) + 'static,
    ) {
        if self.merge_stream(cx) {
            return then(self, cx);
        }
        let position = self.stream.position();
        self.waiting.push_back((position, Box::new(then)));
    }

    /// Merges all changes that the shards have sent so far, whatever the budget. The work is bounded only by the limit of the
    /// flows, so this is for rare administrative commands that need an exact place in the stream.
    pub fn drain_stream(&mut self, cx: &mut Context) {
        self.merge_up_to(cx, usize::MAX);
    }

    /// Merges as much as the budget of this turn allows. True if all changes that the shards have sent so far are in the stream.
    /// The core does not sleep while something is left.
    pub fn merge_stream(&mut self, cx: &mut Context) -> bool {
        self.merge_up_to(cx, self.stream.budget)
    }

    /// Merges about `most` bytes, and sends them to the replicas. True if nothing is left.
    fn merge_up_to(&mut self, cx: &mut Context, most: usize) -> bool {
        let sends_count = self.stream.count.is_some() && self.may_send_count(cx);
        let ReplicationStream {
            history,
            backlog,
            merge,
            flows,
            barriers,
            budget,
            count,
            ..
        } = &mut self.stream;
        let Some(flows) = flows else {
            return true;
        };
        let (before, mut left) = (history.offset, most);
        let mut counted = None;
        let is_merged = flows.receive(&mut left, |item| match item {
            Item::Segment(segment) => history.offset += merge.append(segment, backlog.as_mut()),
            Item::Barrier(number) => match count.take_if(|count| count.cut == number) {
                None => barriers.push((number, history.offset, merge.barrier())),
                Some(count) => {
                    if sends_count
                        && let Some(request) = count.request()
                        && let Some(backlog) = backlog.as_mut()
                    {
                        backlog.append(&request);
                        history.offset += request.len() as u64;
                        counted = Some((count.replica, history.offset));
                    }
                }
            },
        });
        *budget = budget.saturating_sub(most - left);
        if flows.is_lost() {
            barriers.clear();
            self.replicas
                .on_stream_lost(cx, &mut self.stream, &mut self.upstream);
            return true;
        }
        let (stamp, offset) = (
            flows.progress().received_below(),
            self.stream.offset_of_changes(),
        );
        self.stream.milestones.note(stamp, offset);
        if let Some((node, offset)) = counted {
            self.replicas
                .set_key_count_offset(|id| id.node == node, Some(offset));
        }
        for (number, offset, db) in std::mem::take(&mut self.stream.barriers) {
            self.on_barrier(cx, number, offset, db);
        }
        if self.stream.history.offset > before {
            self.stream.moved += (self.stream.history.offset - before) as usize;
            self.replicas.stream_grew(cx, &mut self.stream);
        }
        is_merged
    }

    /// Appends bytes to the stream that no shard of this server has produced: PING and GETACK.
    pub fn append_to_stream(&mut self, cx: &mut Context, bytes: &[u8]) {
        self.stream.append(bytes);
        self.replicas.stream_grew(cx, &mut self.stream);
    }

    /// DEBUG REPLICATE and, without a command, DEBUG CHANGE-REPL-ID.
    pub fn debug_stream(&mut self, cx: &mut Context, command: Option<Vec<u8>>) {
        self.drain_stream(cx);
        match command {
            Some(bytes) if !self.upstream.is_replica() && self.stream.backlog.is_some() => {
                self.append_to_stream(cx, &bytes);
            }
            Some(_) => {}
            None => {
                log::info!("Changing replication IDs after receiving change-repl-id");
                self.stream.change_id(cx);
            }
        }
    }
}
