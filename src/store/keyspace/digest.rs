//! The digest of DEBUG DIGEST, the same as Redis's, so that tests can compare servers.

use super::db::KeyEntry;
use super::types::with_type;
use super::value_type::ValueType;
use slotwise_foundation::base::sha1::sha1;
use slotwise_foundation::structures::entry::Payload;
use slotwise_foundation::structures::listpack::{Item, TextBuffer};

/// Redis's number for the string type.
const STRING_TYPE: u32 = 0;

/// Twenty bytes that summarize data.
#[derive(Clone, Copy, Default)]
pub struct Digest([u8; 20]);

impl Digest {
    /// Adds data whose order does not matter: the exclusive or with its SHA-1.
    pub fn add(&mut self, data: &[u8]) {
        for (byte, other) in self.0.iter_mut().zip(sha1(data)) {
            *byte ^= other;
        }
    }

    /// Adds another digest, likewise.
    pub fn add_digest(&mut self, other: &Digest) {
        self.add(&other.0);
    }

    /// Adds data whose order matters: as `add`, followed by the SHA-1 of the result.
    pub fn mix(&mut self, data: &[u8]) {
        self.add(data);
        let mixed = sha1(&self.0);
        self.0.copy_from_slice(&mixed);
    }

    /// Mixes in the text of an element.
    pub fn mix_item(&mut self, item: Item<'_>) {
        self.mix(item.text(&mut TextBuffer::new()));
    }

    /// Mixes in a value with its type and the fact that it expires.
    pub fn value(&mut self, entry: &KeyEntry) {
        match entry.payload() {
            Payload::Int(value) => self.string(Item::Int(value)),
            Payload::Bytes(bytes) => self.string(Item::Bytes(bytes)),
            Payload::Boxed(value) => with_type!(value, T, it => {
                self.mix(&T::DIGEST_TYPE.to_be_bytes());
                T::digest(it, self);
            }),
        }
        if entry.expire_at().is_some() {
            self.add(b"!!expire!!");
        }
    }

    fn string(&mut self, string: Item<'_>) {
        self.mix(&STRING_TYPE.to_be_bytes());
        self.mix_item(string);
    }

    /// Forty hexadecimal digits.
    pub fn text(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }
}
