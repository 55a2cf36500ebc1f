//! Push gates hold the reply to a write until the clients that cache its key have been sent the invalidation. They also hold the reply to
//! PUBLISH until the subscribers have been sent the message.
//!
//! An application may write over one connection, and then read from a cache that another connection keeps up to date. In Redis, the
//! invalidation has been written by the time the writer gets its reply. Here the caching client may belong to another core, so that order
//! takes an exchange of messages:
//!
//! 1. The writer's core sends an *acknowledgement request* to each receiving core, behind the pushes. It holds the writer's replies and
//!    runs no more of its requests. Requests that were read together wait only once. This wait is also the backpressure on publishers.
//! 2. Each receiving core sends the pushes to its clients, and acknowledges in its next iteration. If the pushes wait at a journal or
//!    commit gate, so does the acknowledgement. If a receiver is still waiting for its own reply to a batch or a blocking command, its
//!    invalidation has to follow that reply, and the acknowledgement waits too.
//! 3. When all cores have acknowledged, the writer's replies are passed to the ring, and only then do its next requests run. If they ran
//!    first, the next write could hold the replies again, and a client that keeps writing would never get one.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::net::{AwaitedGates, Connection, Hold};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::{CoreMessage, Push, Writer};
use slotwise_shard::pubsub::{PrefixTrackers, Tracker};

use crate::clients::Clients;
use crate::clients::outbox::Outbox;
use crate::context::Context;
use crate::output::commit_gates::CommitGated;
use crate::output::journal_gates::JournalGated;

/// A set of cores, given by their indexes.
type Cores = SmallVec<u16, 4>;

/// Used instead of a client ID for an invalidation that several clients have caused.
pub const SEVERAL_WRITERS: u64 = u64::MAX;

/// An invalidation that has to follow a reply which is still being computed for its receiver.
#[derive(PartialEq, Eq)]
struct DelayedInvalidation {
    /// The ID of the client that caused the invalidation, or [`SEVERAL_WRITERS`].
    writer: u64,
    /// The connection that receives it.
    receiver: Place,
}

/// The acknowledgements that this core waits for, and those that it owes.
#[derive(Default)]
pub(crate) struct PushAcks {
    /// The ID of the client whose command has caused the most recent pushes.
    client: u64,
    /// The cores of the clients that receive those pushes.
    cores: Cores,
    /// The tracked prefixes whose clients are already included in `cores`. This avoids visiting those clients again for each key.
    prefixes: Vec<Arc<PrefixTrackers>>,
    /// Writers whose pushes will be sent at the end of this iteration.
    asked: Vec<Writer>,
    /// Writers whose pushes were sent in the previous iteration, and who are acknowledged next.
    due: Vec<Writer>,
    /// Writers whose pushes have just passed their journal gates.
    synced: Vec<Writer>,
    /// Writers whose pushes have just passed their commit gates.
    committed: Vec<Writer>,
    /// The invalidations that wait for a reply to their receiver.
    late: Vec<DelayedInvalidation>,
    /// Writers whose acknowledgement waits for invalidations in `late`, each with the receivers that have not got theirs yet.
    delayed: Vec<(Writer, Vec<Place>)>,
    /// One entry for each acknowledgement that has arrived for a connection of this core.
    answers: Vec<Place>,
    /// Connections that have all their acknowledgements. They resume after their replies have been sent at the end of this iteration.
    released: Vec<Place>,
}

impl PushAcks {
    /// Records that a command of `client` has caused a push to a client of the core with the index `core`.
    pub fn note(&mut self, client: u64, core: u16) {
        if client == 0 {
            // No client has caused this push, because the key has expired or was evicted. So nobody has to wait.
            return;
        }
        if self.client != client {
            self.forget();
            self.client = client;
        }
        if !self.cores.contains(&core) {
            self.cores.push(core);
        }
    }

    /// Records that a command of `client` has caused an invalidation for `tracker`. An invalidation for the writer's own connection needs
    /// no acknowledgement, because it is written between that connection's replies.
    pub fn note_tracker(&mut self, client: u64, tracker: &Tracker) {
        if tracker.client != client || tracker.redirect.is_some() || tracker.bcast {
            self.note(client, tracker.redirect.unwrap_or(tracker.at).0);
        }
    }

    /// Records that a command of `client` has caused an invalidation for all clients that track a prefix.
    pub fn note_prefix_trackers(&mut self, client: u64, prefix: &Arc<PrefixTrackers>) {
        let is_known = |known: &Arc<PrefixTrackers>| Arc::ptr_eq(known, prefix);
        if self.client == client && self.prefixes.iter().any(is_known) {
            return;
        }
        for tracker in &prefix.trackers {
            self.note_tracker(client, tracker);
        }
        if self.client == client {
            self.prefixes.push(prefix.clone());
        }
    }

    /// Discards the recorded cores.
    fn forget(&mut self) {
        self.cores.clear();
        self.prefixes.clear();
    }

    /// Whether pushes have been recorded for which the writer has not requested acknowledgements yet.
    #[inline]
    pub fn is_noted(&self) -> bool {
        !self.cores.is_empty()
    }

    /// Takes the recorded cores that receive pushes caused by `client`.
    pub fn take(&mut self, client: u64) -> Cores {
        if self.client != client {
            return Cores::new();
        }
        self.prefixes.clear();
        std::mem::take(&mut self.cores)
    }

    /// Handles an acknowledgement request. All pushes that the writer caused before it have already been delivered to this core.
    pub fn ask(&mut self, cx: &Context, writer: Writer) {
        let is_of_writer = |delayed: &&DelayedInvalidation| {
            delayed.writer == writer.client || delayed.writer == SEVERAL_WRITERS
        };
        let delayed = self.late.iter().filter(is_of_writer);
        let receivers: Vec<Place> = delayed.map(|delayed| delayed.receiver).collect();
        if receivers.is_empty() {
            self.answer(cx, writer);
        } else {
            self.delayed.push((writer, receivers));
        }
    }

    /// Schedules the acknowledgement for a writer whose pushes are all in the output buffers of their receivers.
    fn answer(&mut self, cx: &Context, writer: Writer) {
        if usize::from(writer.home) == cx.index && !cx.journal_gates.is_on {
            // The writer is on this core, so its reply can be sent in the same iteration as the pushes.
            self.answers.push(writer.place);
        } else {
            self.asked.push(writer);
        }
    }

    /// Records that an invalidation caused by the client `writer` has to wait for a reply to the connection at `place`.
    pub fn delay(&mut self, writer: u64, place: Place) {
        let delayed = DelayedInvalidation {
            writer,
            receiver: place,
        };
        if !self.late.contains(&delayed) {
            self.late.push(delayed);
        }
    }

    /// Called when the delayed invalidations for the connection at `place` have been written, or that connection has been closed.
    /// Schedules the acknowledgements that waited only for them.
    pub fn end_delay(&mut self, cx: &mut Context, place: Place) {
        self.late.retain(|delayed| delayed.receiver != place);
        for (writer, mut receivers) in std::mem::take(&mut self.delayed) {
            receivers.retain(|receiver| *receiver != place);
            cx.poll_again(receivers.is_empty());
            if receivers.is_empty() {
                self.answer(cx, writer);
            } else {
                self.delayed.push((writer, receivers));
            }
        }
    }

    /// Called after this iteration's output has been sent or gated. A journal or commit gate may hold the pushes, so the acknowledgements
    /// that are due are queued behind the newest gate of each kind.
    #[inline]
    pub fn follow_gates(&mut self, cx: &mut Context) {
        if !self.due.is_empty()
            && let Some(wait) = cx.journal_gates.last()
        {
            cx.journal_gates
                .push(wait, JournalGated::PushAcks(std::mem::take(&mut self.due)));
        }
        if !self.synced.is_empty() {
            self.due.append(&mut self.synced);
            cx.poll_again(true);
        }
        if let Some(&(condition, _)) = cx.commit_gates.back()
            && !self.due.is_empty()
        {
            cx.commit_gates.push_back((
                condition,
                CommitGated::PushAcks(std::mem::take(&mut self.due)),
            ));
        }
        if !self.committed.is_empty() {
            self.due.append(&mut self.committed);
            cx.poll_again(true);
        }
    }

    /// Called when the journal gate that held the acknowledgements for these writers has opened.
    pub fn on_synced(&mut self, writers: Vec<Writer>) {
        self.synced.extend(writers);
    }

    /// Called when the commit gate that held the acknowledgements for these writers has opened.
    pub fn on_committed(&mut self, writers: Vec<Writer>) {
        self.committed.extend(writers);
    }

    /// Handles acknowledgements from another core for the connections at these places.
    pub fn receive(&mut self, places: Vec<Place>) {
        self.answers.extend(places);
    }

    /// Whether `exchange_acks` has anything to do.
    #[inline]
    pub fn is_busy(&self) -> bool {
        let requests = self.asked.len() + self.synced.len() + self.due.len();
        self.is_noted() || requests > 0 || !self.answers.is_empty()
    }

    /// Whether any connections are to resume after this iteration's replies have been sent.
    #[inline]
    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }
}

impl Outbox {
    /// Requests an acknowledgement from each of these cores, and holds the connection's output until all have arrived.
    #[cold]
    pub fn await_acks(&mut self, cx: &Context, connection: &mut Connection, cores: &[u16]) {
        if connection.client.primary {
            // The writer is a client of the primary and gets its reply from there, so holding the replication stream would not help.
            return;
        }
        if cx.shards == 1 {
            // With one shard, the pushes are always written before the reply.
            return;
        }
        let writer = Writer {
            home: cx.index as u16,
            place: connection.place,
            client: connection.client.id,
        };
        for core in cores {
            self.push_to(cx, usize::from(*core), Push::AckRequest(writer));
            connection.missing_acks += 1;
            connection.awaited_gates.add(AwaitedGates::PUSHES);
            connection.output.hold(Hold::Pushes);
        }
    }
}

impl Clients {
    /// Called just before the replies are sent. Sends the acknowledgements that are due, and opens the gates of the connections that have
    /// received all of theirs.
    #[cold]
    pub fn exchange_acks(&mut self, cx: &mut Context) {
        if !cx.scripting.runs() {
            // For a writer on this core, `put_back` has already emptied `acks.cores`. Any entries that are left belong to a writer on
            // another core, which requests its own acknowledgements, so discard the entries.
            self.outbox.acks.forget();
        }
        for writer in std::mem::take(&mut self.outbox.acks.due) {
            cx.send(writer.home.into(), CoreMessage::PushAck(vec![writer.place]));
        }
        let acks = &mut self.outbox.acks;
        acks.due = std::mem::take(&mut acks.asked);
        cx.poll_again(!self.outbox.acks.due.is_empty());
        for place in std::mem::take(&mut self.outbox.acks.answers) {
            if self.connections.is_being_served(place) {
                // The connection is running a slow script, so the acknowledgement is kept until that script has ended.
                self.outbox.acks.answers.push(place);
            } else if let Some(mut connection) = self.connections.take(place) {
                connection.missing_acks -= 1;
                if connection.missing_acks == 0 {
                    connection.output.end_hold(Hold::Pushes);
                    self.outbox.acks.released.push(place);
                }
                self.put_back(cx, connection);
            }
        }
    }

    /// Resumes the connections whose push gates have opened, now that their replies have been passed to the ring.
    #[cold]
    pub fn resume_acknowledged(&mut self, cx: &mut Context) {
        for place in std::mem::take(&mut self.outbox.acks.released) {
            if let Some(mut connection) = self.connections.take(place) {
                if connection.missing_acks == 0 {
                    connection.awaited_gates.remove(AwaitedGates::PUSHES);
                    self.resume(cx, &mut connection);
                }
                self.put_back(cx, connection);
            }
        }
    }
}
