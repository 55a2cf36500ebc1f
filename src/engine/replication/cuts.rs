//! Cuts through all shards for the replication stream: where it begins and ends, and at which offset a full copy is taken.
//!
//! The first core makes a cut when the control core asks for it, with all shards held. It forwards what the shards have
//! recorded so far, puts a barrier into each shard's flow, and begins the walk of the copy: so the copy is the data set at
//! exactly the offset that the barrier has in the merged stream.

use std::collections::VecDeque;

use crate::mesh::control_message::ControlMessage;
use crate::mesh::flow::flow;
use crate::persistence::background::Layout;
use crate::persistence::status::Purpose;
use crate::replication::{Copy, Cut, Streaming};
use crate::shard::saving;
use crate::shard::{Shard, Shards};

use crate::engine::core::{Core, Held};

/// Cuts that wait for a running snapshot to end, before their full copy can begin.
#[derive(Default)]
pub(in crate::engine) struct StreamCuts(VecDeque<Box<Cut>>);

impl Core {
    /// Cuts all shards for the stream. A cut that begins a copy waits until no snapshot is running.
    pub(in crate::engine) fn cut_stream(&mut self, cut: Box<Cut>) {
        if cut.copy.is_some() && self.observatory.snapshots.saves.under_way().is_some() {
            self.stream_cuts.0.push_back(cut);
            return;
        }
        self.begin_task_between_commands(move |core, held| core.cut_stream_held(held, cut));
    }

    /// Regular work: tries again the cuts that had to wait for a snapshot.
    pub(in crate::engine) fn stream_tick(&mut self) {
        for cut in std::mem::take(&mut self.stream_cuts.0) {
            self.cut_stream(cut);
        }
    }

    fn cut_stream_held(&mut self, held: &mut Held, mut cut: Box<Cut>) {
        if cut.copy.is_some() && self.observatory.snapshots.saves.under_way().is_some() {
            self.stream_cuts.0.push_back(cut); // a snapshot began while the shards were gathered
            return;
        }
        self.settle_all(held);
        match cut.streaming {
            Streaming::On(limit) if held.iter().any(|shard| shard.flow.is_none()) => {
                self.begin_flows(held, limit);
            }
            Streaming::Anew(limit) => self.begin_flows(held, limit),
            _ => {}
        }
        let mut has_flows = false;
        for shard in held.iter_mut() {
            let Shard { flow, effects, .. } = &mut **shard;
            if let Some(flow) = flow {
                flow.barrier(effects, cut.number);
                has_flows = true;
            }
            if cut.streaming == Streaming::Off {
                *flow = None;
                effects.set_streamed(false);
            }
        }
        if !has_flows {
            let (number, db) = (cut.number, self.feed_db());
            let message = ControlMessage::CutWithoutStream { number, db };
            self.links.control().mail(message);
        }
        if let Some(copy) = cut.copy.take() {
            self.begin_copy(held, cut.number, copy);
        }
        self.links.control().wake_by_event();
    }

    /// Makes the shards forward their changes from now on.
    fn begin_flows(&mut self, held: &mut Held, limit: usize) {
        let mut ends = Vec::with_capacity(held.len());
        held.sort_unstable_by_key(|shard| shard.index);
        for shard in held.iter_mut() {
            let (producer, end) = flow(limit, self.links.stamps.clone());
            shard.effects.set_streamed(true);
            shard.flow = Some(Box::new(producer));
            ends.push(end);
        }
        self.links.control().mail(ControlMessage::Flows(ends));
    }

    fn begin_copy(&mut self, held: &mut Held, number: u64, copy: Copy) {
        let Copy {
            consumer,
            disk,
            spill,
            dialect,
            on_end,
        } = copy;
        let what = saving::Cut {
            purpose: Purpose::Sync,
            layout: Layout::Joined,
            disk,
            spill,
            dialect,
        };
        let mut shards: Vec<&mut Shard> = held.iter_mut().map(|shard| &mut **shard).collect();
        let mut shards = Shards::new(&mut shards, self.shards);
        if let Err(error) = saving::cut(&mut shards, what, consumer, on_end) {
            log::warn!("Can't start a full sync for replicas: {error}");
            let control = self.links.control();
            control.mail(ControlMessage::CopyRefused(number));
        }
    }
}
