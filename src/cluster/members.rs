//! The nodes of a cluster as distributed queries see them.

use super::NodeId;
use super::address::Address;
use super::migration::Secret;

/// Begins the secret of this version. Each revision of the query protocol extends the prefix of the previous one.
pub const REVISION: &[u8] = b"query-2:rev-3:rev-4:";
/// Begins the secret of a node from version 0.4 on.
pub const REVISION_3: &[u8] = b"query-2:rev-3:";

/// Whether a node takes part in distributed queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// It has not said yet. This node has asked it that many times.
    Unknown(u8),
    /// It is Redis, Valkey or an older Slotwise.
    Unsupported,
    /// It accepts connections with this password.
    Granted(Secret),
}

/// A node that has completed its handshake, or this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its ID.
    pub id: NodeId,
    /// Its address.
    pub address: Address,
    /// Whether it is a primary.
    pub is_primary: bool,
    /// Whether it owns slots.
    pub has_slots: bool,
    /// It has not answered on the bus for the node timeout.
    pub is_failing: bool,
    /// How to authenticate with it.
    pub access: Access,
}

impl Member {
    /// Whether a query may reach it, although it has not announced this version's revision.
    pub fn may_lack_revision_4(&self) -> bool {
        let may_be_asked = self.has_slots || !self.is_failing;
        may_be_asked
            && match self.access {
                Access::Unknown(_) => true,
                Access::Unsupported => false,
                Access::Granted(secret) => !secret.0.starts_with(REVISION),
            }
    }

    /// Whether it runs, and takes part in queries with a revision before this one.
    pub fn predates(&self, revision: &[u8]) -> bool {
        !self.is_failing
            && matches!(self.access, Access::Granted(secret) if !secret.0.starts_with(revision))
    }
}
