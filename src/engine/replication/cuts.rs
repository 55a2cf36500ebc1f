//! Cuts through all shards for the replication stream: where it begins and ends, and at which offset a full sync is taken.
//!
//! The first core makes a cut when the control core asks for it, with all shards held. It forwards what the shards have
//! recorded so far, puts a barrier into each shard's flow, and begins the scan of the copy: so the copy is the data set at
//! exactly the offset that the barrier has in the merged stream.

use std::collections::VecDeque;

use slotwise_shard::mesh::control_message::ControlMessage;
use slotwise_shard::mesh::flow::flows;
use slotwise_shard::replication::{Copy, Cut, Streaming};
use slotwise_shard::{Shard, Shards, saving};
use slotwise_store::persistence::background::Layout;

use crate::clients::Clients;
use crate::context::{Context, Held, shard_refs};
use crate::persistence::log::Aof;
use crate::replication::apply::Following;

/// Cuts that wait for a running snapshot to end, before their full sync can begin.
#[derive(Default)]
pub(crate) struct StreamCuts(VecDeque<Box<Cut>>);

impl StreamCuts {
    /// Cuts all shards for the stream. A cut that begins a copy waits until no snapshot or load is running.
    pub fn cut_stream(&mut self, cx: &mut Context, following: &mut Following, cut: Box<Cut>) {
        if must_wait(cx, &cut) {
            self.0.push_back(cut);
            return;
        }
        following.begin_task_between_commands(cx, move |core, held| {
            core.stream_cuts.cut_stream_held(
                &mut core.cx,
                &mut core.clients,
                &mut core.aof,
                &mut core.following,
                held,
                cut,
            )
        });
    }

    /// Regular work: tries again the cuts that had to wait for a snapshot.
    pub fn stream_tick(&mut self, cx: &mut Context, following: &mut Following) {
        for cut in std::mem::take(&mut self.0) {
            self.cut_stream(cx, following, cut);
        }
    }

    fn cut_stream_held(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        aof: &mut Aof,
        following: &mut Following,
        held: &mut Held,
        mut cut: Box<Cut>,
    ) {
        if must_wait(cx, &cut) {
            self.0.push_back(cut); // a snapshot or a load began while the shards were gathered
            return;
        }
        aof.flush_all(cx, held);
        match cut.streaming {
            Streaming::On if held.iter().any(|shard| shard.flow.is_none()) => begin_flows(cx, held),
            Streaming::Anew => begin_flows(cx, held),
            _ => {}
        }
        if let (Some(result), Some(map)) =
            (&cut.key_count, cx.slots.map().or(cx.member.map.as_ref()))
        {
            let slots = map.own_slots();
            result.get_or_init(|| {
                (
                    slots.clone(),
                    held.iter().map(|shard| shard.keys_in(slots)).sum(),
                )
            });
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
            let (number, db) = (cut.number, following.feed_db(&clients.connections));
            let message = ControlMessage::CutWithoutStream { number, db };
            cx.links.control().mail(message);
        }
        if let Some(copy) = cut.copy.take() {
            begin_sync_snapshot(cx, held, cut.number, copy);
        }
        cx.links.control().wake_by_event();
    }
}

/// Whether a cut begins a full sync, and cannot do so now.
fn must_wait(cx: &Context, cut: &Cut) -> bool {
    let status = &cx.server.persistence;
    cut.copy.is_some() && (status.saves.under_way().is_some() || status.loading.blocks_data())
}

/// Makes the shards forward their changes from now on.
fn begin_flows(cx: &Context, held: &mut Held) {
    let (producers, mut end) = flows(held.len(), cx.links.stamps.clone());
    end.received = cx.server.persistence.position.counted();
    held.sort_unstable_by_key(|shard| shard.index);
    for (shard, producer) in held.iter_mut().zip(producers) {
        shard.effects.set_streamed(true);
        shard.flow = Some(Box::new(producer));
    }
    cx.links
        .control()
        .mail(ControlMessage::Flows(Box::new(end)));
}

fn begin_sync_snapshot(cx: &Context, held: &mut Held, number: u64, copy: Copy) {
    let Copy {
        purpose,
        consumer,
        disk,
        spill,
        dialect,
        on_end,
    } = copy;
    let what = saving::SnapshotOptions {
        purpose,
        layout: Layout::Joined,
        disk,
        spill,
        dialect,
    };
    let mut refs = shard_refs(held);
    let mut shards = Shards::new(&mut refs, cx.shards);
    if let Err(error) = saving::start_snapshot_scans(&mut shards, what, consumer, on_end) {
        log::warn!("Can't start a full sync for replicas: {error}");
        let control = cx.links.control();
        control.mail(ControlMessage::CopyRefused(number));
    }
}
