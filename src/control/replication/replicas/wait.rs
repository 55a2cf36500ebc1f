//! WAIT and WAITAOF: clients that wait until replicas have what they have written.
//!
//! A client's core sends all that the client has written to the stream before it sends the question here. Once that is
//! merged, the offset of the stream is what replicas must acknowledge. This can take a moment, since the parts of a
//! transaction over several shards may arrive one by one. If the client had all its replies before it asked, the offset
//! of that time is known, and what others have written since is not waited for.

use crate::control::Control;
use crate::mesh::Place;
use crate::mesh::control_message::AwaitReplicas;
use crate::mesh::flow::Position;
use crate::mesh::message::{CoreMessage, Have};

/// A client that waits.
struct Wait {
    asked: AwaitReplicas,
    /// What must be merged before the offset is known, if anything.
    position: Option<Position>,
    /// The offset.
    offset: Option<u64>,
}

/// All clients that wait.
#[derive(Default)]
pub(in crate::control) struct Waits(Vec<Wait>);

impl Control {
    /// A client begins to wait.
    pub(in crate::control) fn await_replicas(&mut self, asked: AwaitReplicas) {
        self.merge_stream();
        let known = |stamp| self.replication.milestones.behind(stamp);
        let offset = asked.offset.or_else(|| known(asked.stamp?));
        self.waits.0.push(Wait {
            position: offset.map_or_else(|| self.replication.position(), |_| None),
            offset,
            asked,
        });
        let before = self.waits.0.len();
        self.on_acknowledged();
        // Ask the replicas for acknowledgements, once a turn.
        self.replicas.ack_wanted |= self.waits.0.len() == before;
    }

    /// Asks the replicas to acknowledge everything executed so far, and returns its offset.
    pub(in crate::control) fn ask_replicas_for_offset(&mut self) -> u64 {
        self.drain_stream();
        self.replicas.ack_wanted = true;
        self.offset_of_changes()
    }

    /// Whether every replica that follows the stream has acknowledged this offset.
    pub(in crate::control) fn have_replicas_reached(&self, offset: u64) -> bool {
        self.replicas.count_with(offset, false) == self.replicas.count_with(0, false)
    }

    /// Ends a client's wait and answers how many replicas have its writes so far.
    pub(in crate::control) fn stop_awaiting(&mut self, core: u16, place: Place, number: u64) {
        self.merge_stream();
        self.answer_waiting();
        let same = |wait: &Wait| wait.asked.core == core && wait.asked.number == number;
        let Some(at) = self.waits.0.iter().position(same) else {
            return; // it has been answered
        };
        let wait = self.waits.0.swap_remove(at);
        // Without an offset the writes are not in the stream yet, so no replica has them.
        let (offset, on_disk) = (wait.offset, wait.asked.on_disk);
        let replicas = offset.map_or(0, |offset| self.replicas.count_with(offset, on_disk));
        self.tell_waiting(core, place, number, Have { replicas, offset });
    }

    /// Replicas have acknowledged something: continues the clients, the failover and the stop that may have waited for it.
    pub(in crate::control) fn on_acknowledged(&mut self) {
        self.answer_waiting();
        self.continue_slot_changes();
        if self.failover.is_some() || self.stop_waits() {
            let now = crate::base::clock::steady_ms();
            self.continue_failover(now);
            self.continue_shutdown(now);
        }
    }

    /// Answers the clients whose writes enough replicas have acknowledged.
    pub(in crate::control::replication) fn answer_waiting(&mut self) {
        if self.waits.0.is_empty() {
            return;
        }
        let offset = self.offset_of_changes();
        let mut answers = Vec::new();
        let (replication, replicas) = (&self.replication, &mut self.replicas);
        self.waits.0.retain_mut(|wait| {
            let is_new = wait.offset.is_none() && replication.has_passed(wait.position.as_ref());
            if is_new {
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
            replicas.ack_wanted |= is_new && !is_enough;
            !is_enough
        });
        for (core, place, number, have) in answers {
            self.tell_waiting(core, place, number, have);
        }
    }

    fn tell_waiting(&self, core: u16, place: Place, number: u64, have: Have) {
        let core = self.links.core(usize::from(core));
        core.mail(CoreMessage::ReplicasHave {
            place,
            number,
            have,
        });
        core.wake_by_event();
    }

    /// How many replicas have acknowledged all changes that have been merged.
    pub(in crate::control) fn count_replicas(&self, on_disk: bool) -> usize {
        self.replicas.count_with(self.offset_of_changes(), on_disk)
    }
}
