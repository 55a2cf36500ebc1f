//! Holds back the reply to a write until clients that cache its key have been notified.
//!
//! A program may write over one connection and read from the cache of another: in Redis, the invalidation has been written when
//! the reply comes. Here the caching client may belong to another core, which may sleep. So the core of the writing connection
//! sends each such core a question behind the invalidation. Until all have answered, the connection's replies are held back and it
//! runs no more commands; requests that were read together wait once, not each for itself. A write that concerns no client of
//! another core waits for nothing.
//!
//! When the answers are there, the replies are passed to the ring before the next requests run. These may change such keys again,
//! and a client that goes on writing would otherwise never get a reply.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::mesh::Place;
use crate::mesh::message::{CoreMessage, Push};
use crate::net::{Connection, Held};
use crate::pubsub::{Group, Tracker};

use crate::engine::clients::Clients;
use crate::engine::clients::outbox::Outbox;
use crate::engine::context::Context;

/// Cores by their numbers, each once.
type Cores = SmallVec<[u16; 4]>;

/// Invalidations for which this core awaits, or owes, an acknowledgement.
#[derive(Default)]
pub(crate) struct InvalidationAcks {
    /// The client whose command has caused the last invalidations.
    client: u64,
    /// Cores with clients that these concern.
    cores: Cores,
    /// Groups whose cores are among them: each group counts its clients once, not for each key.
    groups: Vec<Arc<Group>>,
    /// Questions of connections of other cores. The invalidations before them leave with this turn's output.
    asked: Vec<(u16, Place)>,
    /// The same of the turn before, whose output has left.
    due: Vec<(u16, Place)>,
    /// Answers to connections of this core.
    answers: Vec<Place>,
    /// Connections whose replies are sent at the end of this turn. Then they go on.
    released: Vec<Place>,
}

impl InvalidationAcks {
    /// A command of `client` concerns this tracker.
    pub fn note(&mut self, client: u64, tracker: &Tracker) {
        if client == 0 {
            return; // the key has expired or was evicted
        }
        if self.client != client {
            self.forget();
            self.client = client;
        }
        let (core, _) = tracker.redirect.unwrap_or(tracker.at);
        if !self.cores.contains(&core) {
            self.cores.push(core);
        }
    }

    /// The same for all clients that track a prefix.
    pub fn note_group(&mut self, client: u64, group: &Arc<Group>) {
        let is_known = |known: &Arc<Group>| Arc::ptr_eq(known, group);
        if self.client == client && self.groups.iter().any(is_known) {
            return;
        }
        for tracker in &group.trackers {
            self.note(client, tracker);
        }
        if self.client == client {
            self.groups.push(group.clone());
        }
    }

    fn forget(&mut self) {
        self.cores.clear();
        self.groups.clear();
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
        self.groups.clear();
        std::mem::take(&mut self.cores)
    }

    /// A connection of core `home` wants to know when the invalidations before its question have been passed on.
    pub fn ask(&mut self, home: u16, place: Place) {
        self.asked.push((home, place));
    }

    /// Other cores have passed on the invalidations of these connections' writes.
    pub fn receive(&mut self, places: Vec<Place>) {
        self.answers.extend(places);
    }

    /// Whether there is something to do at the end of this turn.
    #[inline]
    pub fn is_busy(&self) -> bool {
        let InvalidationAcks {
            asked,
            due,
            answers,
            ..
        } = self;
        self.is_noted() || !(asked.is_empty() && due.is_empty() && answers.is_empty())
    }

    /// Whether connections go on when this turn's replies have been sent.
    #[inline]
    pub fn has_released(&self) -> bool {
        !self.released.is_empty()
    }
}

impl Outbox {
    /// Holds back a connection until these cores have passed on the invalidations that they have been sent.
    #[cold]
    pub fn await_acks(&mut self, cx: &Context, connection: &mut Connection, cores: &[u16]) {
        if connection.client.primary {
            return; // a replica's clients wait for nobody who has written to the primary
        }
        let place = connection.place;
        for core in cores.iter().map(|core| usize::from(*core)) {
            if core != cx.index {
                let asker = (cx.index as u16, place);
                self.push_to(core, Push::AckRequest { asker });
            } else if cx.link().has_mail() {
                // Another core's invalidations for clients of this one may lie in the inbox. This comes after them.
                cx.link().mail(CoreMessage::InvalidationAck(vec![place]));
            } else {
                continue; // they are written before the reply
            }
            connection.missing_acks += 1;
            connection.held.add(Held::CACHES);
            connection.output.hold(true);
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
        for (home, place) in std::mem::take(&mut self.outbox.acks.due) {
            let home = usize::from(home);
            cx.send(home, CoreMessage::InvalidationAck(vec![place]));
        }
        self.outbox.acks.due = std::mem::take(&mut self.outbox.acks.asked);
        cx.poll_again(!self.outbox.acks.due.is_empty());
        for place in std::mem::take(&mut self.outbox.acks.answers) {
            if self.connections.is_being_served(place) {
                self.outbox.acks.answers.push(place); // its script is running
            } else if let Some(mut connection) = self.connections.take(place) {
                connection.missing_acks -= 1;
                if connection.missing_acks == 0 {
                    connection.output.hold(connection.announced.0 > 0);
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
                    connection.held.remove(Held::CACHES);
                    self.resume(cx, &mut connection);
                }
                self.put_back(cx, connection);
            }
        }
    }
}
