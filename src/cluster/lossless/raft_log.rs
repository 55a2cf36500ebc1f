//! The storage that the Raft library reads, and the conversion between its messages and ours.
//!
//! Nothing from the network reaches the library's Protocol Buffers parser, whose recursion is unbounded (RUSTSEC-2024-0437).

use std::collections::VecDeque;
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use raft::eraftpb::{self, ConfState, EntryType, HardState, MessageType, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use super::record::{COUNTER_MAX, Record, encode};

/// The number of applied entries that stay in memory for followers. One that is further behind gets the whole record.
const RETAINED: u64 = 32;

/// The message types that travel between keepers.
const TYPES: [MessageType; 9] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// A log entry. Its index follows from its position.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Entry {
    term: u64,
    changes_keepers: bool,
    /// An encoded `Command`, or nothing in a leader's first entry.
    command: Vec<u8>,
}

impl Entry {
    fn from_raft(entry: &eraftpb::Entry) -> Self {
        Entry {
            term: entry.term,
            changes_keepers: entry.entry_type != EntryType::EntryNormal,
            command: entry.context.to_vec(),
        }
    }

    fn to_raft(&self, index: u64) -> eraftpb::Entry {
        eraftpb::Entry {
            entry_type: match self.changes_keepers {
                true => EntryType::EntryConfChange,
                false => EntryType::EntryNormal,
            },
            term: self.term,
            index,
            context: self.command.clone().into(),
            ..Default::default()
        }
    }
}

/// A keeper's Raft state.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RaftLog {
    /// The keeper's Raft ID.
    pub id: u64,
    term: u64,
    vote: u64,
    commit: u64,
    /// The result of all applied entries.
    pub record: Arc<Record>,
    /// The index and term of the entry that precedes `entries`.
    base: (u64, u64),
    entries: VecDeque<Entry>,
}

impl RaftLog {
    /// The state of a new keeper.
    pub fn new(id: u64, record: Arc<Record>) -> Self {
        let (index, term) = (record.version.index, record.term);
        RaftLog {
            id,
            term,
            vote: 0,
            commit: index,
            record,
            base: (index, term),
            entries: VecDeque::new(),
        }
    }

    pub fn set_hard_state(&mut self, state: &HardState) {
        (self.term, self.vote, self.commit) = (state.term, state.vote, state.commit);
    }

    /// Replaces the log with a snapshot of [`RaftMessage::into_raft`].
    pub fn install(&mut self, snapshot: &Snapshot) {
        self.record =
            borsh::from_slice(&snapshot.data).expect("the snapshot was validated on arrival");
        self.base = (self.record.version.index, self.record.term);
        self.entries.clear();
    }

    /// Appends entries, replacing those from the index of the first.
    pub fn append(&mut self, entries: &[eraftpb::Entry]) {
        if let Some(first) = entries.first() {
            self.entries
                .truncate((first.index - self.base.0 - 1) as usize);
            self.entries.extend(entries.iter().map(Entry::from_raft));
        }
    }

    /// Discards old entries that have been applied.
    pub fn compact(&mut self) {
        self.discard_through(self.record.version.index.saturating_sub(RETAINED));
    }

    /// The part that a restart needs.
    pub fn durable(&self) -> Self {
        let mut log = self.clone();
        log.discard_through(self.record.version.index);
        log
    }

    fn discard_through(&mut self, index: u64) {
        while self.base.0 < index {
            let entry = self
                .entries
                .pop_front()
                .expect("applied entries are in the log");
            self.base = (self.base.0 + 1, entry.term);
        }
    }

    fn last(&self) -> u64 {
        self.base.0 + self.entries.len() as u64
    }

    /// Whether this is a result of [`RaftLog::durable`].
    pub fn is_valid(&self) -> bool {
        self.id > 0
            && self.record.is_valid()
            && self.base == (self.record.version.index, self.record.term)
            && (self.base.0..=self.last()).contains(&self.commit)
    }
}

fn voters(record: &Record) -> ConfState {
    ConfState::from((record.keepers.iter().map(|keeper| keeper.id), []))
}

fn snapshot_of(record: &Record) -> Snapshot {
    let mut snapshot = Snapshot {
        data: encode(record).into(),
        ..Default::default()
    };
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (record.version.index, record.term);
    metadata.set_conf_state(voters(record));
    snapshot
}

impl Storage for RaftLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let state = HardState {
            term: self.term,
            vote: self.vote,
            commit: self.commit,
            ..Default::default()
        };
        Ok(RaftState::new(state, voters(&self.record)))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        let skipped = low
            .checked_sub(self.base.0 + 1)
            .ok_or(StorageError::Compacted)?;
        let entries = self.entries.iter().skip(skipped as usize).zip(low..high);
        let mut entries = entries.map(|(entry, index)| entry.to_raft(index)).collect();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match index
            .checked_sub(self.base.0)
            .ok_or(StorageError::Compacted)?
        {
            0 => Ok(self.base.1),
            n => Ok(self
                .entries
                .get(n as usize - 1)
                .ok_or(StorageError::Unavailable)?
                .term),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Ok(snapshot_of(&self.record))
    }
}

/// A message between keepers. The fields are those of the library's.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RaftMessage {
    kind: u8,
    pub from: u64,
    pub to: u64,
    term: u64,
    log_term: u64,
    index: u64,
    commit: u64,
    commit_term: u64,
    reject: bool,
    reject_hint: u64,
    entries: Vec<Entry>,
    snapshot: Vec<u8>,
}

impl RaftMessage {
    pub fn from_raft(message: &eraftpb::Message) -> Self {
        RaftMessage {
            kind: message.msg_type as u8,
            from: message.from,
            to: message.to,
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            commit: message.commit,
            commit_term: message.commit_term,
            reject: message.reject,
            reject_hint: message.reject_hint,
            entries: message.entries.iter().map(Entry::from_raft).collect(),
            snapshot: message.get_snapshot().data.to_vec(),
        }
    }

    /// `None` if the message is malformed.
    pub fn into_raft(self) -> Option<eraftpb::Message> {
        if self.term == 0 || self.term.max(self.index).max(self.reject_hint) >= COUNTER_MAX {
            return None;
        }
        let entries = self.entries.iter().zip(self.index + 1..);
        let mut message = eraftpb::Message {
            msg_type: TYPES.into_iter().find(|kind| *kind as u8 == self.kind)?,
            from: self.from,
            to: self.to,
            term: self.term,
            log_term: self.log_term,
            index: self.index,
            commit: self.commit,
            commit_term: self.commit_term,
            reject: self.reject,
            reject_hint: self.reject_hint,
            entries: entries.map(|(entry, index)| entry.to_raft(index)).collect(),
            ..Default::default()
        };
        if message.msg_type == MessageType::MsgSnapshot {
            let record = borsh::from_slice(&self.snapshot)
                .ok()
                .filter(Record::is_valid)?;
            message.set_snapshot(snapshot_of(&record));
        }
        Some(message)
    }
}
