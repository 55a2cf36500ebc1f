//! The key count by which a replica confirms its copy before it joins the in-sync set. Unlike an offset, it derives from the data.
//!
//! ```text
//! REPLCONF GETACK keys:<replica's node ID>:<keys>:<bitmap of slots>
//! ```
//!
//! The request is in the stream at the offset at which the primary has counted. Every other reader takes it for a plain GETACK.

use slotwise_cluster::{NodeId, SlotSet};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::encode_command;

/// See the module documentation.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyCount {
    /// The node that has to check it.
    pub replica: NodeId,
    /// The number of keys in `slots`, including expired ones that have not been deleted.
    pub keys: usize,
    /// The primary's slots. Each node deletes the keys of other slots at its own pace.
    pub slots: SlotSet,
}

impl KeyCount {
    /// The bytes for the stream.
    pub fn to_request(&self) -> Vec<u8> {
        let mut argument = format!("keys:{}:{}:", self.replica, self.keys).into_bytes();
        argument.extend_from_slice(self.slots.to_wire());
        encode_command(&[b"REPLCONF", b"GETACK", &argument])
    }

    /// Parses the argument of GETACK.
    pub fn parse(argument: &[u8]) -> Option<Self> {
        let mut fields = argument
            .strip_prefix(b"keys:")?
            .splitn(3, |byte| *byte == b':');
        Some(KeyCount {
            replica: NodeId::parse(fields.next()?)?,
            keys: parse_i64(fields.next()?)?.try_into().ok()?,
            slots: SlotSet::from_wire(fields.next()?.try_into().ok()?),
        })
    }
}
