//! The subscriptions that can receive keyspace notifications. Each core has a copy, so that it can tell without a shard whether a
//! subscriber could see the order of writes to a key.

use super::audience::{Audience, Subscription};
use super::notifications::{ON_EVENT_CHANNEL, ON_KEY_CHANNEL, ON_SUBKEY_CHANNELS, event_channel};
use super::subscriptions::Topic;

/// The bits of `notify-keyspace-events` for events that no request orders: expired and evicted keys.
const UNORDERED: u32 = 1 << 8 | 1 << 9;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct EventListeners {
    /// Subscriptions that may match a `__keyspace@` channel.
    by_key: Audience,
    /// The number of those that may match the `__keyevent@` channel of a write.
    by_event: i64,
    /// The number of those that may match a subkey channel.
    by_subkey: i64,
}

impl EventListeners {
    /// Whether a change may concern keyspace notifications.
    pub fn concerns(change: &Subscription) -> bool {
        may_match(change, b"__keyspace@")
            || may_match(change, b"__keyevent@")
            || may_match(change, b"__subkey")
    }

    /// Applies a change on any core.
    pub fn apply(&mut self, change: &Subscription) {
        if may_match(change, b"__keyspace@") {
            self.by_key.apply(0, change);
        }
        if may_match(change, b"__subkey") {
            self.by_subkey += if change.begins { 1 } else { -1 };
        }
        let name = &change.name[..];
        let is_unordered = name.ends_with(b":expired") || name.ends_with(b":evicted");
        if may_match(change, b"__keyevent@") && !is_unordered {
            self.by_event += if change.begins { 1 } else { -1 };
        }
    }

    /// Whether any write may be reported to a subscriber, with these bits of `notify-keyspace-events`.
    #[inline]
    pub fn may_hear(&self, events: u32) -> bool {
        events & !(UNORDERED | ON_KEY_CHANNEL | ON_EVENT_CHANNEL | ON_SUBKEY_CHANNELS) != 0
            && (self.hears_all(events) || events & ON_KEY_CHANNEL != 0 && !self.by_key.is_empty())
    }

    /// Whether a write to this key may be, given that [`EventListeners::may_hear`] is true. `name` is a reused buffer.
    pub fn hears(&self, events: u32, db: u32, key: &[u8], name: &mut Vec<u8>) -> bool {
        self.hears_all(events) || {
            event_channel(name, "keyspace", db as usize, key);
            self.by_key.receivers(Topic::Channel, name) > 0
        }
    }

    fn hears_all(&self, events: u32) -> bool {
        events & ON_EVENT_CHANNEL != 0 && self.by_event > 0
            || events & ON_SUBKEY_CHANNELS != 0 && self.by_subkey > 0
    }
}

/// Whether a subscription may match a channel with this prefix.
fn may_match(subscription: &Subscription, prefix: &[u8]) -> bool {
    let name = &subscription.name[..];
    match subscription.topic {
        Topic::Channel => name.starts_with(prefix),
        Topic::Pattern => {
            let literal = name.iter().take_while(|byte| !b"*?[\\".contains(byte));
            literal.zip(prefix).all(|(one, other)| one == other)
        }
        Topic::Shard => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: u32 = 0x7ff;

    fn hears(topic: Topic, name: &str, events: u32) -> bool {
        let change = |begins| Subscription::new(topic, begins, name.as_bytes().into());
        let mut listeners = EventListeners::default();
        listeners.apply(&change(true));
        let hears =
            listeners.may_hear(events) && listeners.hears(events, 0, b"user:1", &mut Vec::new());
        listeners.apply(&change(false));
        assert!(!listeners.may_hear(events));
        hears
    }

    #[test]
    fn only_subscriptions_that_match_a_write_hear_it() {
        for pattern in [
            "*",
            "__key*__:*",
            "__keyspace@0__:user:*",
            "__keyevent@*:set",
        ] {
            assert!(hears(Topic::Pattern, pattern, ALL), "{pattern}");
        }
        for pattern in ["news*", "__keyspace@0__:other*", "__keyevent@*__:expired"] {
            assert!(!hears(Topic::Pattern, pattern, ALL), "{pattern}");
        }
        assert!(hears(Topic::Channel, "__keyspace@0__:user:1", ALL));
        assert!(!hears(Topic::Channel, "__keyspace@1__:user:1", ALL));
        assert!(!hears(Topic::Pattern, "*", UNORDERED | ON_EVENT_CHANNEL));
    }
}
