//! Long strings, messages and replies that are sent without a copy for each client.

use std::sync::Arc;

use slotwise_foundation::structures::entry::TextReader;
use slotwise_shard::mesh::message::SharedReply;
use slotwise_shard::pubsub::Publication;

/// See the module documentation.
#[derive(Debug)]
pub enum Shared {
    /// The string of a key. The key may have changed since.
    Value(TextReader),
    /// A string that only one output holds.
    Owned(Vec<u8>),
    /// The payload of a message.
    Message(Arc<Publication>),
    /// A reply without its last line end.
    Reply(Arc<SharedReply>),
}

impl std::ops::Deref for Shared {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Shared::Value(text) => text,
            Shared::Owned(bytes) => bytes,
            Shared::Message(publication) => publication.payload(),
            Shared::Reply(reply) => &reply.bytes[..reply.bytes.len() - 2],
        }
    }
}

impl Shared {
    /// Whether nothing else refers to its bytes.
    pub(super) fn is_unique(&self) -> bool {
        match self {
            Shared::Value(text) => text.is_unique(),
            Shared::Owned(_) => true,
            Shared::Message(publication) => Arc::strong_count(publication) == 1,
            Shared::Reply(reply) => Arc::strong_count(reply) == 1,
        }
    }

    /// The string, if this was its last user.
    pub(super) fn into_orphan(self) -> Option<Vec<u8>> {
        match self {
            Shared::Value(text) => text.into_inner(),
            Shared::Owned(bytes) => Some(bytes),
            Shared::Message(_) | Shared::Reply(_) => None,
        }
    }
}
