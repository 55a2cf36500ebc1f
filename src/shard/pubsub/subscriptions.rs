//! What one client has subscribed to.

use std::sync::Arc;

use hashbrown::HashMap;

use crate::acl::User;
use slotwise_foundation::base::maps::is_sparse;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Topic {
    /// A channel: SUBSCRIBE, PUBLISH.
    Channel,
    /// Every channel whose name fits a pattern: PSUBSCRIBE.
    Pattern,
    /// A channel of the slot of its name: SSUBSCRIBE, SPUBLISH.
    Shard,
}

impl Topic {
    /// All kinds.
    pub const ALL: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::Shard];
}

/// What one client has subscribed to.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// For each topic, the names with the user that subscribed to each. The client may have logged in as another user since.
    names: [HashMap<Box<[u8]>, Arc<User>>; 3],
    bytes: usize,
}

/// Memory of a subscription beside its name, with the client and with its core.
const EACH: usize = 64;

impl Subscriptions {
    /// Adds a subscription that relies on the permissions of `user`. Returns false if it exists, and then only changes its user.
    pub fn add(&mut self, topic: Topic, name: &[u8], user: &Arc<User>) -> bool {
        let names = &mut self.names[topic as usize];
        let is_new = names.insert(name.into(), user.clone()).is_none();
        if is_new {
            self.bytes += name.len() + EACH;
        }
        is_new
    }

    /// Removes one; false when there is none.
    pub fn remove(&mut self, topic: Topic, name: &[u8]) -> bool {
        let names = &mut self.names[topic as usize];
        let was_there = names.remove(name).is_some();
        if is_sparse(names.len(), names.capacity()) {
            names.shrink_to_fit();
        }
        if was_there {
            self.bytes -= name.len() + EACH;
        }
        was_there
    }

    /// Removes all of a topic and returns them.
    pub fn take(&mut self, topic: Topic) -> Vec<Box<[u8]>> {
        let names = Vec::from_iter(std::mem::take(&mut self.names[topic as usize]).into_keys());
        self.bytes -= names.iter().map(|name| name.len() + EACH).sum::<usize>();
        names
    }

    /// Those of a topic.
    pub fn of(&self, topic: Topic) -> impl Iterator<Item = &[u8]> {
        self.names[topic as usize].keys().map(|name| &**name)
    }

    /// Those of a topic, each with the user that subscribed to it.
    pub fn with_users(&self, topic: Topic) -> impl Iterator<Item = (&[u8], &Arc<User>)> {
        let names = self.names[topic as usize].iter();
        names.map(|(name, user)| (&**name, user))
    }

    /// How many there are of a topic (CLIENT LIST `sub`, `psub`, `ssub`).
    pub fn count(&self, topic: Topic) -> usize {
        self.names[topic as usize].len()
    }

    /// The number in the confirmation of a change: channels and patterns together, shard channels by themselves.
    pub fn count_beside(&self, topic: Topic) -> usize {
        match topic {
            Topic::Shard => self.count(Topic::Shard),
            Topic::Channel | Topic::Pattern => {
                self.count(Topic::Channel) + self.count(Topic::Pattern)
            }
        }
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.names.iter().all(HashMap::is_empty)
    }

    /// Bytes of memory that they take, about.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
