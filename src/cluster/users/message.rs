//! The message by which members exchange their changes. It travels in a MODULE packet with a light header, and only on links whose other
//! end has announced `MessageFlags::SHARES_USERS`. Any message may be lost, so each one repeats the whole state of the exchange.

use borsh::{BorshDeserialize, BorshSerialize};

use super::change::{Stamp, UserChange};
use crate::NodeId;
use crate::lossless::record::encode;
use crate::packet::{self, ModuleMessage};

/// The module ID in the packet.
const MODULE: [u8; 8] = *b"sw-users";
/// The version of the encoding, in the packet's type byte.
const PROTOCOL: u8 = 1;

/// The largest size of one definition with its name. A message has to fit into a packet.
pub const RULES_BYTES_MAX: usize = 8 << 20;

/// What a serving primary tells the others.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Lead {
    pub epoch: u64,
    /// The replicas that must have a change before it is acknowledged.
    pub waits_for: Vec<NodeId>,
    /// The sequence number that covers all acknowledged changes.
    pub acknowledged: u64,
}

/// What a member says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Report {
    /// Its highest sequence number.
    pub head: u64,
    /// It has caught up since its startup and is in the in-sync set, so it has all acknowledged changes.
    pub has_all_changes: bool,
    pub lead: Option<Lead>,
    /// The last ACL SAVE of a primary that it knows.
    pub save_ordered: Stamp,
    /// The last such save that it has dealt with, and why that failed.
    pub save_done: Stamp,
    pub save_error: Option<String>,
}

/// How much one member has of the changes of another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Progress {
    /// The end of the last batch that is in force.
    pub applied: u64,
    /// The end of the last such batch that reached the sender's head. Only that proves that all earlier changes have arrived, since an
    /// amended change moves to the end of the sequence.
    pub complete: u64,
}

/// The sender's changes with sequence numbers above `after`, up to and including `through`.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Batch {
    pub after: u64,
    pub through: u64,
    pub changes: Vec<UserChange>,
}

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Message {
    /// The member that it claims to be from.
    pub sender: NodeId,
    /// A random number that each startup renews. It is sent only to members, so it also serves as a secret.
    pub(super) run: u64,
    /// The receiver's `run`, to which `progress` and `batch` refer; 0 if it is not known.
    pub(super) echo: u64,
    pub(super) report: Report,
    pub(super) progress: Progress,
    pub(super) batch: Option<Batch>,
}

impl Message {
    /// The whole packet.
    pub fn to_packet(&self) -> Vec<u8> {
        packet::light_module(MODULE, PROTOCOL, &encode(self))
    }

    /// `None` if the packet is not ours, or is malformed.
    pub fn from_packet(packet: &ModuleMessage<'_>) -> Option<Self> {
        let is_ours = (packet.module, packet.kind) == (MODULE, PROTOCOL);
        is_ours.then(|| borsh::from_slice(packet.payload).ok())?
    }
}
