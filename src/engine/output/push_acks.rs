//! Holds back the reply to a write until clients that cache its key have been notified, and the reply to PUBLISH until the
//! subscribers have been sent the message.
//!
//! A program may write over one connection and read from the cache of another: in Redis, the invalidation has been written when
//! the reply comes. Here the caching client may belong to another core, which may sleep. So the core of the writing connection
//! sends each such core a question behind the pushes. Until all have answered, the connection's replies are held back and it
//! runs no more commands; requests that were read together wait once, not each for itself. That is also the backpressure on publishers.
//!
//! An invalidation for a client whose batch is running, or whose blocking command has been served, has to follow those replies, so
//! the answer waits for them.
//!
//! When the answers are there, the replies are passed to the ring before the next requests run. These may change such keys again,
//! and a client that goes on writing would otherwise never get a reply.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::net::{AwaitedGates, Connection, Hold};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::{CoreMessage, Push, Writer};
use slotwise_shard::pubsub::{Group, Tracker};

use crate::clients::Clients;
use crate::clients::outbox::Outbox;
use crate::context::Context;
use crate::output::commit_gates::Gated;
use crate::output::journal_gates::Waiting;

/// Cores by their numbers, each once.
type Cores = SmallVec<[u16; 4]>;

/// Stands for the writers of an invalidation that several clients have caused.
pub const SEVERAL_WRITERS: u64 = u64::MAX;

/// Pushes for which this core awaits, or owes, an acknowledgement.
#[derive(Default)]
pub(crate) struct PushAcks {
    /// The client whose command has caused the last pushes.
    client: u64,
    /// Cores with clients that these concern.
    cores: Cores,
    /// Groups whose cores are among them: each prefix counts its clients once, not for each key.
    prefixes: Vec<Arc<Group>>,
    /// Questions of connections of other cores. The pushes before them leave with this turn's output.
    asked: Vec<Writer>,
    /// The same of the turn before, whose output has left.
    due: Vec<Writer>,
    /// Questions whose pushes have passed the gate of an fsync.
    synced: Vec<Writer>,
    /// Questions whose pushes have passed their commit gates in this turn.
    committed: Vec<Writer>,
    /// Invalidations that wait for the end of a batch: the writer, and the connection with that batch.
    late: Vec<(u64, Place)>,
    /// Questions that wait for some of them, each with the connections that still have a batch.
    delayed: Vec<(Writer, Vec<Place>)>,
    /// Answers to connections of this core.
    answers: Vec<Place>,
    /// Connections whose replies are sent at the end of this turn. Then they go on.
    released: Vec<Place>,
}

impl PushAcks {
    /// A command of `client` has caused a push to a client of this core.
    pub fn note(&mut self, client: u64, core: u16) {
        if client == 0 {
            return; // the key has expired or was evicted
        }
        if self.client != client {
            self.forget();
            self.client = client;
        }
        if !self.cores.contains(&core) {
            self.cores.push(core);
        }
    }

    /// The same for a tracking client. A client's own invalidations are written between its replies.
    pub fn note_tracker(&mut self, client: u64, tracker: &Tracker) {
        if tracker.client != client || tracker.redirect.is_some() || tracker.bcast {
            self.note(client, tracker.redirect.unwrap_or(tracker.at).0);
        }
    }

    /// The same for all clients that track a prefix.
    pub fn note_prefix_trackers(&mut self, client: u64, prefix: &Arc<Group>) {
        let is_known = |known: &Arc<Group>| Arc::ptr_eq(known, prefix);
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

    fn forget(&mut self) {
        self.cores.clear();
        self.prefixes.clear();
    }

    /// Whether a client has changed keys that others cache, and its connection does not wait for them yet.
    #[inline]
    pub fn is_noted(&self) -> bool {
        !self.cores.is_empty()
    }

    /// Takes the cores with trackers that commands of `client` concern.
    pub fn take(&mut self, client: u64) -> Cores {
        if self.client != client {
            return Cores::new();
        }
        self.prefixes.clear();
        std::mem::take(&mut self.cores)
    }

    /// A connection wants to know when the pushes before its question have been passed on.
    pub fn ask(&mut self, cx: &Context, writer: Writer) {
        let is_own = |(by, _): &&(u64, Place)| *by == writer.client || *by == SEVERAL_WRITERS;
        let late: Vec<Place> = self.late.iter().filter(is_own).map(|it| it.1).collect();
        match late.is_empty() {
            true => self.answer(cx, writer),
            false => self.delayed.push((writer, late)),
        }
    }

    fn answer(&mut self, cx: &Context, writer: Writer) {
        match usize::from(writer.home) == cx.index && !cx.journal_gates.is_on {
            true => self.answers.push(writer.place), // the pushes are sent together with its reply
            false => self.asked.push(writer),
        }
    }

    /// An invalidation that `writer` has caused waits for a reply to this connection.
    pub fn delay(&mut self, writer: u64, place: Place) {
        if !self.late.contains(&(writer, place)) {
            self.late.push((writer, place));
        }
    }

    /// That reply is written, or the connection has ended.
    pub fn end_delay(&mut self, cx: &mut Context, place: Place) {
        self.late.retain(|(_, late)| *late != place);
        for (writer, mut late) in std::mem::take(&mut self.delayed) {
            late.retain(|late| *late != place);
            cx.poll_again(late.is_empty());
            match late.is_empty() {
                true => self.answer(cx, writer),
                false => self.delayed.push((writer, late)),
            }
        }
    }

    /// Called after this turn's output was sent or gated. Answers wait for the gates, which may hold their pushes.
    #[inline]
    pub fn follow_gates(&mut self, cx: &mut Context) {
        if !self.due.is_empty()
            && let Some(wait) = cx.journal_gates.last()
        {
            cx.journal_gates
                .push(wait, Waiting::PushAcks(std::mem::take(&mut self.due)));
        }
        if !self.synced.is_empty() {
            self.due.append(&mut self.synced);
            cx.poll_again(true);
        }
        if let Some(&(condition, _)) = cx.commit_gates.back()
            && !self.due.is_empty()
        {
            cx.commit_gates
                .push_back((condition, Gated::PushAcks(std::mem::take(&mut self.due))));
        }
        if !self.committed.is_empty() {
            self.due.append(&mut self.committed);
            cx.poll_again(true);
        }
    }

    /// The pushes before these questions no longer wait for an fsync.
    pub fn on_synced(&mut self, writers: Vec<Writer>) {
        self.synced.extend(writers);
    }

    /// The commit gates of these questions have opened.
    pub fn on_committed(&mut self, writers: Vec<Writer>) {
        self.committed.extend(writers);
    }

    /// Other cores have passed on the pushes that these connections have caused.
    pub fn receive(&mut self, places: Vec<Place>) {
        self.answers.extend(places);
    }

    /// Whether there is something to do at the end of this turn.
    #[inline]
    pub fn is_busy(&self) -> bool {
        let questions = self.asked.len() + self.synced.len() + self.due.len();
        self.is_noted() || questions > 0 || !self.answers.is_empty()
    }

    /// Whether connections go on when this turn's replies have been sent.
    #[inline]
    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }
}

impl Outbox {
    /// Holds back a connection until these cores have passed on the pushes that they have been sent.
    #[cold]
    pub fn await_acks(&mut self, cx: &Context, connection: &mut Connection, cores: &[u16]) {
        if connection.client.primary {
            return; // a replica's clients wait for nobody who has written to the primary
        }
        if cx.shards == 1 {
            return; // they are written before the reply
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
    /// Near the end of a turn: answers the questions of the turn before, and releases the replies of connections that have all
    /// answers.
    #[cold]
    pub fn exchange_acks(&mut self, cx: &mut Context) {
        if !cx.scripting.runs() {
            self.outbox.acks.forget(); // the client is served by another core, which asks all
        }
        for writer in std::mem::take(&mut self.outbox.acks.due) {
            cx.send(writer.home.into(), CoreMessage::PushAck(vec![writer.place]));
        }
        let acks = &mut self.outbox.acks;
        acks.due = std::mem::take(&mut acks.asked);
        cx.poll_again(!self.outbox.acks.due.is_empty());
        for place in std::mem::take(&mut self.outbox.acks.answers) {
            if self.connections.is_being_served(place) {
                self.outbox.acks.answers.push(place); // its script is running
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

    /// Lets connections go on whose replies have just been passed to the ring.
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
