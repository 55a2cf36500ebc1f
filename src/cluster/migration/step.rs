//! The interface between the migration state machine and its driver. The state machine never sees a key: the driver moves the
//! data, and reports how far it has come.

use super::wire::Message;
use crate::address::IpText;
use crate::{NodeId, SlotSet};

/// Unsent writes, in bytes, above which writers of the migrating slots wait.
pub const BACKLOG_HIGH: u64 = 4 << 20;

/// A connection between the source and the target. Numbers are not reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelId(pub u64);

/// Identifies one attempt of a job, or one trim. Numbers are not reused, so a late event cannot affect a retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The password of the user `internal connection`, which Redis 8 nodes announce on the bus.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret(pub [u8; 40]);

impl Secret {
    /// The user that it belongs to.
    pub const USER: &[u8] = b"internal connection";

    /// Compares in constant time.
    pub fn matches(&self, password: &[u8]) -> bool {
        let pairs = self.0.iter().zip(password);
        password.len() == self.0.len() && pairs.fold(0, |bits, (a, b)| bits | (a ^ b)) == 0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.write_str("Secret")
    }
}

/// A target that is Redis or Valkey, and how to ask it which types it can store.
#[derive(Clone, Debug)]
pub struct ForeignTarget {
    /// It reads only Valkey's value formats.
    pub is_valkey: bool,
    /// Its address.
    pub ip: IpText,
    /// Its port for clients.
    pub port: u16,
    /// Its internal secret. Without one, the replication credentials are used.
    pub secret: Option<Secret>,
}

/// Work for the driver. Steps run in order, after the turn's slot map has been published.
#[derive(Clone, Debug)]
pub enum Step {
    /// Connect and authenticate. Messages that are sent meanwhile wait.
    Connect {
        /// The new channel.
        channel: ChannelId,
        /// The peer's address.
        ip: IpText,
        /// Its port for clients.
        port: u16,
        /// Its internal secret. Without one, the replication credentials are used.
        secret: Option<Secret>,
    },
    /// Send a message, after all data that is queued for the channel.
    Send(ChannelId, Message),
    /// Close a channel. This is not reported back.
    Close(ChannelId),
    /// Copy the slots to a channel, and forward writes to them. Reports [`Event::Copied`].
    Export {
        /// The attempt.
        ticket: Ticket,
        /// Its slots.
        slots: SlotSet,
        /// Where the data goes.
        channel: ChannelId,
        /// The target, unless it is Slotwise.
        foreign: Option<ForeignTarget>,
        /// Function libraries are sent first.
        with_functions: bool,
        /// For an automatic job, which is also paced: the most memory that the keys may take on the target.
        budget_bytes: Option<u64>,
        /// For an automatic job: the target, which must have this node's functions and search definitions before the handoff.
        definitions_to: Option<NodeId>,
    },
    /// Send an export's further writes to this channel.
    Redirect(Ticket, ChannelId),
    /// Prepare the shards for commands on these slots.
    Import {
        /// The attempt.
        ticket: Ticket,
        /// Its slots.
        slots: SlotSet,
        /// The source's function libraries do not replace those of the same name.
        keeps_functions: bool,
    },
    /// Apply the commands that arrive on this channel. Its messages are reported only after the commands before them have run.
    Receive(Ticket, ChannelId),
    /// Report [`Event::Secured`] when the data imported so far is on disk and on the replicas. Only the wait for electable replicas
    /// has no time limit.
    Secure(Ticket),
    /// In a lossless cluster: report [`Event::Committed`] when the in-sync set has all writes that have been executed.
    Commit(Ticket),
    /// End the transfer once no admitted write is running. Reports [`Event::Sealed`].
    Seal(Ticket),
    /// Abandon the transfer.
    Stop(Ticket),
    /// Delete the keys of these slots. Reports [`Event::Trimmed`]; trims finish in order.
    Trim(Ticket, SlotSet),
    /// Append a message to the replication stream.
    Notify(Message),
}

/// What the driver reports about a ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Every key has been queued for the target.
    Copied,
    /// See [`Step::Secure`].
    Secured,
    /// See [`Step::Commit`].
    Committed,
    /// Every write has been queued or applied, and no data was flushed.
    Sealed,
    /// The slots are empty.
    Trimmed,
    /// The transfer cannot continue, for this reason.
    Failed(String),
}

/// The counters of a transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes of data sent or received.
    pub bytes: u64,
    /// Bytes queued for the current channel, or applied from it, in total.
    pub offset: u64,
    /// Bytes of writes that have not been sent.
    pub backlog: u64,
    /// A large value keeps changing while it is copied.
    pub needs_quiet: bool,
}
