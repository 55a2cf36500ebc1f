//! Messages from handlers to clients: they are collected with the shard that a handler runs on, and the engine delivers
//! them when the command, transaction or script is over.
//!
//! A handler knows no sockets. It can check here whether there are receivers, so that no message is built without need.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::audience::{Audience, Cores, Subscription};
use super::message::Publication;
use super::notifications::{ON_EVENT_CHANNEL, ON_KEY_CHANNEL, ON_SUBKEY_CHANNELS};
use super::subscriptions::Topic;
use super::tracking::{PrefixTrackers, Readers, Tracker, Tracking};
use slotwise_foundation::base::in_flight::{Buffered, allocated, size_class};

/// An outbox with room for more messages is in flight, and is freed when they are taken.
const OUTBOX_KEPT_MAX: usize = 128;

/// Something to be delivered.
#[derive(Debug)]
pub enum Outgoing {
    /// A message to all subscribers on these cores.
    Publication(Cores, Arc<Publication>),
    /// Tells a client that has read this key, or all keys, that what it has is no longer valid.
    Invalid(Tracker, Option<Box<[u8]>>),
    /// A message for the other nodes of the cluster: topic, channel, message.
    ToNodes(Topic, Box<[u8]>, Box<[u8]>),
    /// A key with the prefix of a group has changed.
    Changed {
        /// The clients that are told, at the end of the turn.
        group: Arc<PrefixTrackers>,
        /// The key's database, which decides who may learn its name.
        db: u32,
        /// The key.
        key: Box<[u8]>,
        /// The key expired or was evicted: no client has changed it.
        aside: bool,
    },
}

/// A change that every shard must know.
#[derive(Clone, Debug)]
pub enum Change {
    /// A subscription begins or ends.
    Subscription(Subscription),
    /// A client begins to track keys in this way, or ends.
    Tracker(u64, Option<Arc<Tracker>>),
}

/// Set in `PendingPushes::attention` while some client tracks keys. The bits for Redis's letters are far lower.
const TRACKED: u32 = 1 << 31;

/// The messages of one shard, and what is known of their receivers.
#[derive(Debug, Default)]
pub struct PendingPushes {
    /// How many subscribers each core has.
    pub audience: Audience,
    /// Which clients must be told that a key has changed.
    pub tracking: Tracking,
    /// Bits of `notify-keyspace-events`, none if no event would appear on any channel; and `TRACKED`.
    attention: u32,
    /// Messages, each with its number among those of all shards in one step.
    outbox: Vec<(u64, Outgoing)>,
    /// The memory of the keys in `outbox`, and its own if it is large.
    memory: Buffered,
    /// Numbers the messages of several shards in one step.
    numbers: Option<Arc<AtomicU64>>,
    /// A reused buffer for names of channels.
    pub(super) name: Vec<u8>,
}

impl PendingPushes {
    /// Takes over the bits of `notify-keyspace-events`.
    pub fn set_events(&mut self, bits: u32) {
        let channels = ON_KEY_CHANNEL | ON_EVENT_CHANNEL | ON_SUBKEY_CHANNELS;
        let events = if bits & channels == 0 { 0 } else { bits };
        self.attention = self.attention & TRACKED | events;
    }

    /// Applies a change on `core`.
    pub fn apply(&mut self, core: u16, change: &Change) {
        match change {
            Change::Subscription(subscription) => self.audience.apply(core, subscription),
            Change::Tracker(client, tracker) => {
                self.tracking.set(*client, tracker.clone());
                let tracked = if self.tracking.is_active() {
                    TRACKED
                } else {
                    0
                };
                self.attention = self.attention & !TRACKED | tracked;
            }
        }
    }

    /// Whether some client may want to know of changes: the branch that every change pays.
    #[inline]
    pub fn is_attentive(&self) -> bool {
        self.attention != 0
    }

    /// Whether some client tracks keys.
    pub fn has_trackers(&self) -> bool {
        self.attention & TRACKED != 0
    }

    /// Whether events of this class are wanted.
    #[inline]
    pub fn wants(&self, class: u32) -> bool {
        self.attention & class != 0
    }

    /// Leaves a message for all subscribers. Returns the number of receivers: all whose subscription has been
    /// confirmed, and possibly some whose subscription is about to be.
    pub fn publish(&mut self, topic: Topic, channel: &[u8], payload: &[u8]) -> usize {
        let Some((message, receivers)) = self.audience.address(topic, channel, payload) else {
            return 0;
        };
        self.say(message);
        receivers
    }

    /// Leaves a message for the other nodes of the cluster.
    pub fn tell_nodes(&mut self, topic: Topic, channel: &[u8], payload: &[u8]) {
        self.say(Outgoing::ToNodes(topic, channel.into(), payload.into()));
    }

    /// A key has changed: clients that have read it, or track its prefix, are told. `aside` when it expired or was evicted.
    pub fn changed(&mut self, db: usize, key: &[u8], aside: bool) {
        if self.attention & TRACKED == 0 {
            return;
        }
        let groups: Vec<Arc<PrefixTrackers>> = self.tracking.groups_of(key).cloned().collect();
        for group in groups {
            let key = key.into();
            self.say(Outgoing::Changed {
                group,
                db: db as u32,
                key,
                aside,
            });
        }
        let readers = self.tracking.forget(key);
        self.invalidate(key, readers);
    }

    /// Queues an invalidation of `key` for each of its readers.
    pub fn invalidate(&mut self, key: &[u8], readers: Readers) {
        for tracker in readers {
            self.say(Outgoing::Invalid(tracker, Some(key.into())));
        }
    }

    /// Any key may have changed. The shard with `tell` tells every tracking client; the others only forget.
    pub fn flushed(&mut self, tell: bool) {
        self.tracking.clear();
        if tell {
            let trackers: Readers = self
                .tracking
                .trackers()
                .map(|it| it.without_prefixes())
                .collect();
            for tracker in trackers {
                self.say(Outgoing::Invalid(tracker, None));
            }
        }
    }

    fn say(&mut self, outgoing: Outgoing) {
        let numbers = self.numbers.as_ref();
        let number = numbers.map_or(0, |numbers| numbers.fetch_add(1, Ordering::Relaxed));
        if let Outgoing::Invalid(_, Some(key)) | Outgoing::Changed { key, .. } = &outgoing {
            self.memory.add(size_class(key.len()));
        }
        if self.outbox.len() == self.outbox.capacity() && self.outbox.len() >= OUTBOX_KEPT_MAX {
            let before = allocated(&self.outbox);
            self.outbox.reserve(1);
            self.memory.add(allocated(&self.outbox) - before);
        }
        self.outbox.push((number, outgoing));
    }

    /// Numbers the messages of a step over several shards from here on; `None` when the step is over.
    pub fn number_by(&mut self, numbers: Option<Arc<AtomicU64>>) {
        self.numbers = numbers;
    }

    /// The memory that the delivery of the waiting publications will take.
    pub fn delivery_bytes(&self) -> usize {
        let bytes = |(_, outgoing): &(_, Outgoing)| match outgoing {
            Outgoing::Publication(_, publication) => publication.delivery_bytes(),
            _ => 0,
        };
        self.outbox.iter().map(bytes).sum()
    }

    /// Whether something waits to be delivered.
    #[inline]
    pub fn has_some(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// Takes the messages that wait to be delivered, in order, with their numbers.
    pub fn take(&mut self) -> impl Iterator<Item = (u64, Outgoing)> {
        self.memory.set(0);
        let large = match self.outbox.capacity() > OUTBOX_KEPT_MAX {
            true => std::mem::take(&mut self.outbox),
            false => Vec::new(),
        };
        large.into_iter().chain(self.outbox.drain(..))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pubsub::Subscription;

    fn heard(pushes: &mut PendingPushes) -> Vec<String> {
        pushes
            .take()
            .filter_map(|(_, outgoing)| match outgoing {
                Outgoing::Publication(_, publication) => {
                    let bytes = publication.message().bytes(false);
                    Some(String::from_utf8_lossy(bytes).replace("\r\n", " "))
                }
                _ => None,
            })
            .collect()
    }

    fn listening() -> PendingPushes {
        let mut pushes = PendingPushes::default();
        let all = Subscription::new(Topic::Pattern, true, Box::from(&b"*"[..]));
        pushes.audience.apply(0, &all);
        pushes
    }

    #[test]
    fn an_event_appears_on_the_channels_that_are_switched_on() {
        let mut pushes = listening();
        pushes.set_events(0b1000);
        assert!(!pushes.is_attentive(), "no channel");
        pushes.set_events(0b1011);
        assert!(pushes.wants(0b1000) && !pushes.wants(0b100));
        pushes.event(9, "set", b"k");
        assert_eq!(
            heard(&mut pushes),
            [
                "*3 $7 message $16 __keyspace@9__:k $3 set ",
                "*3 $7 message $18 __keyevent@9__:set $1 k "
            ]
        );
        assert!(!pushes.has_some());
    }

    #[test]
    fn nothing_is_kept_for_nobody() {
        let mut pushes = PendingPushes::default();
        pushes.set_events(0b1011);
        pushes.event(0, "set", b"k");
        assert_eq!(pushes.publish(Topic::Channel, b"c", b"m"), 0);
        assert!(!pushes.has_some());
        let mut pushes = listening();
        assert_eq!(pushes.publish(Topic::Channel, b"c", b"m"), 1);
        assert_eq!(pushes.publish(Topic::Shard, b"c", b"m"), 0);
        assert!(pushes.has_some());
    }
}
