//! Keyspace notifications, and subkey notifications, which name the affected hash fields. docs/reference/notifications.md has their formats.

use super::pushes::PendingPushes;
use super::subscriptions::Topic;
use slotwise_foundation::base::number::append_i64;

/// Bits of `notify-keyspace-events` that say on which channels events appear: `K` and `E`.
pub(super) const ON_KEY_CHANNEL: u32 = 1;
pub(super) const ON_EVENT_CHANNEL: u32 = 1 << 1;

// The bits of `S`, `T`, `I` and `V` in `notify-keyspace-events`.
const BY_KEY: u32 = 1 << 18;
const BY_EVENT: u32 = 1 << 19;
const BY_FIELD: u32 = 1 << 20;
const BY_EVENT_AND_KEY: u32 = 1 << 21;
pub(super) const ON_SUBKEY_CHANNELS: u32 = BY_KEY | BY_EVENT | BY_FIELD | BY_EVENT_AND_KEY;

/// Sets `name` to the channel of a keyspace notification.
pub(super) fn event_channel(name: &mut Vec<u8>, kind: &str, db: usize, about: &[u8]) {
    let db = slotwise_foundation::base::number::format_i64(db as i64);
    name.clear();
    for part in [b"__", kind.as_bytes(), b"@", &db, b"__:", about] {
        name.extend_from_slice(part);
    }
}

impl PendingPushes {
    /// Publishes an event of a key, unless there are no subscribers.
    #[cold]
    pub fn event(&mut self, db: usize, event: &str, key: &[u8]) {
        if self.audience.is_empty() {
            return;
        }
        let mut name = std::mem::take(&mut self.name);
        for (bit, kind, about, payload) in [
            (ON_KEY_CHANNEL, "keyspace", key, event.as_bytes()),
            (ON_EVENT_CHANNEL, "keyevent", event.as_bytes(), key),
        ] {
            if self.wants(bit) {
                event_channel(&mut name, kind, db, about);
                self.publish(Topic::Channel, &name, payload);
            }
        }
        self.name = name;
    }

    /// Whether subkey notifications of this class are enabled and may have a subscriber.
    #[inline]
    pub fn wants_subkeys(&self, class: u32) -> bool {
        self.wants(ON_SUBKEY_CHANNELS) && self.wants(class) && !self.audience.is_empty()
    }

    /// Publishes an event on the enabled subkey channels.
    #[cold]
    pub fn subkey_event(&mut self, db: usize, event: &str, key: &[u8], fields: &[&[u8]]) {
        let (event, list) = (event.as_bytes(), length_prefixed(fields));
        let (mut channel, mut message) = (Vec::new(), Vec::new());
        let mut send = |bit, kind, subject: &[&[u8]], parts: &[&[u8]]| {
            if self.wants(bit) {
                event_channel(&mut channel, kind, db, b"");
                subject
                    .iter()
                    .for_each(|part| channel.extend_from_slice(part));
                message.clear();
                parts
                    .iter()
                    .for_each(|part| message.extend_from_slice(part));
                self.publish(Topic::Channel, &channel, &message);
            }
        };
        send(BY_KEY, "subkeyspace", &[key], &[event, b"|", &list]);
        send(
            BY_EVENT,
            "subkeyevent",
            &[event],
            &[&length_prefixed(&[key]), b"|", &list],
        );
        // A newline in the key would make the channel ambiguous.
        if !key.contains(&b'\n') {
            for field in fields {
                send(BY_FIELD, "subkeyspaceitem", &[key, b"\n", field], &[event]);
            }
        }
        send(
            BY_EVENT_AND_KEY,
            "subkeyspaceevent",
            &[event, b"|", key],
            &[&list],
        );
    }
}

/// `length:name` for each name, separated by commas.
fn length_prefixed(names: &[&[u8]]) -> Vec<u8> {
    let mut list = Vec::new();
    for name in names {
        append_i64(&mut list, name.len() as i64);
        list.push(b':');
        list.extend_from_slice(name);
        list.push(b',');
    }
    list.pop();
    list
}
