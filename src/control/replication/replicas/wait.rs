//! WAIT and WAITAOF: clients that wait until replicas have what they have written.
//!
//! A client's core sends all that the client has written to the stream before it sends the question here. Once that is
//! merged, the offset of the stream is what replicas must acknowledge. This can take a moment, since the parts of a
//! transaction over several shards may arrive one by one. If the client had all its replies before it asked, the offset
//! of that time is known, and what others have written since is not waited for.

use crate::context::Context;
use crate::replication::replicas::stream::ReplicationStream;
use crate::replication::{Replicas, Replication};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::control_message::AwaitReplicas;
use slotwise_shard::mesh::flow::Position;
use slotwise_shard::mesh::message::{CoreMessage, Have};
use slotwise_shard::transaction::SharedLinks;

/// A client that waits.
struct Wait {
    asked: AwaitReplicas,
    /// What must be merged before the offset is known, if anything.
    position: Option<Position>,
    /// The offset.
    offset: Option<u64>,
    /// The replicas have not been asked for that offset.
    is_new: bool,
}

/// All clients that wait.
#[derive(Default)]
pub(crate) struct Waits(Vec<Wait>);

impl Replicas {
    /// Whether every replica that follows the stream has acknowledged this offset.
    pub fn have_replicas_reached(&self, offset: u64) -> bool {
        self.iter()
            .all(|it| !it.is_online() || it.diverged || it.acked >= offset)
    }
}

impl Waits {
    /// Adds a client, after the merge of what it has written.
    pub(in crate::replication) fn add(&mut self, stream: &ReplicationStream, asked: AwaitReplicas) {
        let offset = asked
            .offset
            .or_else(|| stream.milestones.behind(asked.stamp?));
        self.0.push(Wait {
            position: offset.map_or_else(|| stream.position(), |_| None),
            offset,
            asked,
            is_new: true,
        });
    }

    pub(in crate::replication) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Answers the clients whose writes enough replicas have acknowledged.
    pub(in crate::replication) fn answer_waiting(
        &mut self,
        links: &SharedLinks,
        stream: &ReplicationStream,
        replicas: &mut Replicas,
    ) {
        if self.0.is_empty() {
            return;
        }
        let offset = stream.offset_of_changes();
        let mut answers = Vec::new();
        self.0.retain_mut(|wait| {
            if wait.offset.is_none() && stream.has_passed(wait.position.as_ref()) {
                wait.offset = Some(offset);
            }
            let Some(offset) = wait.offset else {
                return true;
            };
            let count = replicas.count_with(offset, wait.asked.on_disk);
            let is_enough = count as i64 >= wait.asked.replicas;
            if is_enough {
                let have = Have {
                    replicas: count,
                    offset: Some(offset),
                };
                answers.push((wait.asked.core, wait.asked.place, wait.asked.number, have));
            }
            // An earlier GETACK may precede the writes in the stream.
            replicas.ack_wanted |= std::mem::take(&mut wait.is_new) && !is_enough;
            !is_enough
        });
        tell_waiting(links, &answers);
    }
}

impl Replication {
    /// A client begins to wait. It is answered, or the replicas are asked, at the end of the iteration.
    pub fn await_replicas(&mut self, cx: &mut Context, asked: AwaitReplicas) {
        self.replicas.is_corked = true;
        self.merge_stream(cx);
        self.waits.add(&self.stream, asked);
    }

    /// Asks the replicas to acknowledge everything executed so far, and returns its offset.
    pub fn ask_replicas_for_offset(&mut self, cx: &mut Context) -> u64 {
        self.drain_stream(cx);
        self.replicas.ack_wanted = true;
        self.awaited_offset = self.stream.offset_of_changes();
        self.awaited_offset
    }

    /// Ends a client's wait and answers how many replicas have its writes so far.
    pub fn stop_awaiting(&mut self, cx: &mut Context, core: u16, place: Place, number: u64) {
        self.merge_stream(cx);
        self.waits
            .answer_waiting(&cx.links, &self.stream, &mut self.replicas);
        let same = |wait: &Wait| wait.asked.core == core && wait.asked.number == number;
        let Some(at) = self.waits.0.iter().position(same) else {
            return; // it has been answered
        };
        let wait = self.waits.0.swap_remove(at);
        // Without an offset the writes are not in the stream yet, so no replica has them.
        let (offset, on_disk) = (wait.offset, wait.asked.on_disk);
        let replicas = offset.map_or(0, |offset| self.replicas.count_with(offset, on_disk));
        tell_waiting(
            &cx.links,
            &[(core, place, number, Have { replicas, offset })],
        );
    }

    /// Replicas have acknowledged something: continues the clients and the failover that may have waited for it.
    pub fn on_acknowledged(&mut self, cx: &mut Context) {
        self.waits
            .answer_waiting(&cx.links, &self.stream, &mut self.replicas);
        if self.failover.is_some() {
            let now = slotwise_foundation::base::clock::steady_ms();
            self.continue_failover(cx, now);
        }
    }

    /// The bytes that the online replica with this port has not acknowledged. The address decides among several; behind NAT it differs.
    pub fn unacknowledged_by(&self, ip: &str, port: u16) -> Option<u64> {
        let mut found: Vec<_> = self
            .replicas
            .iter()
            .filter(|it| it.is_online() && it.facts.port == port)
            .collect();
        if found.len() > 1 {
            found.retain(|it| it.ip() == ip);
        }
        Some(
            self.stream
                .offset_of_changes()
                .saturating_sub(found.first()?.acked),
        )
    }

    /// How many replicas have acknowledged all changes that have been merged.
    pub fn count_replicas(&self, on_disk: bool) -> usize {
        self.replicas
            .count_with(self.stream.offset_of_changes(), on_disk)
    }
}

/// Sends all answers before it wakes a core, which may preempt this one.
fn tell_waiting(links: &SharedLinks, answers: &[(u16, Place, u64, Have)]) {
    for &(core, place, number, have) in answers {
        links.core(core.into()).mail(CoreMessage::ReplicasHave {
            place,
            number,
            have,
        });
    }
    for &(core, ..) in answers {
        links.core(core.into()).wake_by_event();
    }
}
