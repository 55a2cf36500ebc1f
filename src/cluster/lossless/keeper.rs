//! A voter of the Raft group that replicates the record. The `raft` crate implements consensus; this file supplies its timer and
//! storage, and applies the entries that it commits.

use std::sync::Arc;

use raft::eraftpb::{self, ConfChange, ConfChangeType, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};

use super::change::{Command, Proposal};
pub use super::raft_log::{RaftLog, RaftMessage};
use super::record::{Phase, Record, encode};
use crate::NodeId;
use slotwise_foundation::base::random::Random;

const HEARTBEAT_TICKS: usize = 2;
/// A follower refuses votes for this long after it has heard its leader.
const LEADER_TICKS: usize = 8;
/// The election timeout is drawn from this range. It must end with a lease, since the leader may fail together with a primary.
const ELECTION_TICKS: std::ops::Range<usize> = 9..17;
/// Repeated failed elections double the timeout up to this many times, so that keepers with slow disks can still elect a leader.
const BACKOFF_MAX: u64 = 4;
/// A leader steps down if its save takes this much longer than those of a majority. It applies only entries that it has saved.
const OUTPACED_TICKS: usize = 32;
/// The most bytes of entries in one message.
const APPEND_BYTES_MAX: u64 = 1 << 20;

/// State that is not on disk yet, and the messages that must wait for it.
#[derive(Default)]
struct Unsaved {
    ready: u64,
    messages: Vec<RaftMessage>,
    /// Votes for this candidate. They must not make it the leader before its own vote is durable.
    votes: Vec<eraftpb::Message>,
}

/// This keeper has acknowledged entries that it does not have: its file was replaced by an older one.
pub struct StateLost;

/// One keeper.
pub struct Keeper {
    node: RawNode<RaftLog>,
    /// What the running save contains.
    saving: Option<Unsaved>,
    /// What the next save will contain.
    unsaved: Option<Unsaved>,
    outbox: Vec<RaftMessage>,
    election_ticks: usize,
    /// The ticks since this keeper last voted or campaigned, and the most that saving a vote has taken since it last knew a leader.
    term_ticks: usize,
    vote_ticks: usize,
    /// For how long the other keepers have committed entries that the running save of this leader has yet to store.
    outpaced_ticks: usize,
    /// The last term in which a leader was known.
    led_term: u64,
    /// The term, index and ID of each proposal that this leader has appended but not applied.
    appended: Vec<(u64, u64, u64)>,
}

impl Keeper {
    pub fn new(log: RaftLog) -> Self {
        let config = raft::Config {
            id: log.id,
            applied: log.record.version.index,
            heartbeat_tick: HEARTBEAT_TICKS,
            election_tick: LEADER_TICKS,
            min_election_tick: ELECTION_TICKS.start,
            max_election_tick: ELECTION_TICKS.end << BACKOFF_MAX,
            max_size_per_msg: APPEND_BYTES_MAX,
            check_quorum: true,
            pre_vote: true,
            ..Default::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let node = RawNode::new(&config, log, &logger).expect("the log has been validated");
        Keeper {
            led_term: node.raft.term,
            node,
            saving: None,
            unsaved: None,
            outbox: Vec::new(),
            election_ticks: ELECTION_TICKS.start,
            term_ticks: 0,
            vote_ticks: 0,
            outpaced_ticks: 0,
            appended: Vec::new(),
        }
    }

    /// Starts, informs or stops the keeper of a node, as the node's latest record demands.
    pub fn update(keeper: &mut Option<Box<Keeper>>, record: &Arc<Record>, node: NodeId, disk: u64) {
        let voter = record
            .keepers
            .iter()
            .find(|voter| (voter.node, voter.disk) == (node, disk));
        let id = voter
            .filter(|_| record.phase != Phase::Off)
            .map(|voter| voter.id);
        match keeper {
            Some(running)
                if Some(running.id()) == id
                    && running.record().version.generation == record.version.generation =>
            {
                running.observe(record)
            }
            _ => *keeper = id.map(|id| Box::new(Keeper::new(RaftLog::new(id, record.clone())))),
        }
    }

    pub fn id(&self) -> u64 {
        self.node.raft.id
    }

    /// The result of all applied entries.
    pub fn record(&self) -> &Arc<Record> {
        &self.node.store().record
    }

    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// The Raft ID of the leader, or 0.
    pub fn leader(&self) -> u64 {
        self.node.raft.leader_id
    }

    /// Starts an election without waiting for the timeout.
    pub fn campaign(&mut self) {
        let _ = self.node.campaign(); // the timeout starts another
    }

    pub fn tick(&mut self, random: &mut Random) {
        if self.is_leader() && self.node.raft.raft_log.committed > self.node.raft.raft_log.persisted
        {
            self.outpaced_ticks += 1;
            if self.outpaced_ticks >= OUTPACED_TICKS {
                let term = self.node.raft.term;
                self.node.raft.become_follower(term, raft::INVALID_ID);
            }
        }
        self.term_ticks += 1;
        // Votes count only after their save, so the timeout must not run meanwhile.
        if !self.is_leader() && (self.saving.is_some() || self.unsaved.is_some()) {
            return;
        }
        let raft = &mut self.node.raft;
        if raft.leader_id != 0 {
            (self.led_term, self.vote_ticks) = (raft.term, 0);
        }
        if raft.election_elapsed == 0 {
            let backoff = (raft.term - self.led_term)
                .saturating_sub(2)
                .min(BACKOFF_MAX);
            let ticks = ELECTION_TICKS.start + random.below(ELECTION_TICKS.len() as u64) as usize;
            self.election_ticks = ticks << backoff;
        }
        // Another keeper may have to finish a save before that of its vote.
        let ticks = self.election_ticks + self.vote_ticks * 3 / 2;
        // This replaces the library's own draw, which is not seeded.
        raft.set_randomized_election_timeout(ticks.min((ELECTION_TICKS.end << BACKOFF_MAX) - 1));
        self.node.tick();
    }

    pub fn receive(&mut self, message: RaftMessage) -> Result<(), StateLost> {
        let Some(message) = message.into_raft() else {
            return Ok(());
        };
        let raft = &self.node.raft;
        let is_heartbeat =
            message.msg_type == MessageType::MsgHeartbeat && message.term >= raft.term;
        if is_heartbeat && message.commit > raft.raft_log.last_index() {
            return Err(StateLost);
        }
        if message.msg_type == MessageType::MsgRequestVoteResponse {
            self.measure_vote();
            if let Some(waiting) = self.unsaved.as_mut().or(self.saving.as_mut()) {
                waiting.votes.push(message);
                return Ok(());
            }
        }
        let _ = self.node.step(message); // responses of removed keepers are refused
        Ok(())
    }

    /// Called when a keeper has saved its vote.
    fn measure_vote(&mut self) {
        if self.node.raft.term > self.led_term && self.leader() == 0 {
            self.vote_ticks = self.vote_ticks.max(self.term_ticks);
        }
    }

    /// Commits the entries that `record`, which came from another node, shows to be committed. A leader that has removed itself
    /// may have stopped before it could tell this keeper.
    pub fn observe(&mut self, record: &Record) {
        if self.node.raft.state != StateRole::Candidate && !self.is_leader() {
            self.node
                .raft
                .raft_log
                .maybe_commit(record.version.index, record.term);
        }
    }

    /// On the leader: appends a proposal, unless it is a duplicate.
    pub fn propose(&mut self, proposal: Proposal) {
        let (term, applied) = (self.node.raft.term, self.record().version.index);
        self.appended
            .retain(|entry| entry.0 == term && entry.1 > applied);
        let id = proposal.id;
        let is_new = self.record().last_proposal(proposal.by.member.node) == proposal.previous
            && self.appended.iter().all(|entry| entry.2 != id);
        if is_new
            && self
                .node
                .propose(encode(&Command::Propose(proposal)), Vec::new())
                .is_ok()
        {
            self.appended
                .push((term, self.node.raft.raft_log.last_index(), id));
        }
    }

    /// On the leader: adds or removes a keeper, unless another such change is in progress.
    pub fn reconfigure(&mut self, command: &Command) {
        let raft = &self.node.raft;
        if !raft.has_pending_conf()
            && raft.apply_to_current_term()
            && let Some(change) = conf_change(command, raft.raft_log.last_index() + 1)
        {
            let _ = self.node.propose_conf_change(encode(command), change); // the next tick tries again
        }
    }

    /// Applies what has been committed, and returns the messages that can be sent now.
    pub fn advance(&mut self) -> Vec<RaftMessage> {
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            let log = self.node.mut_store();
            if !ready.snapshot().is_empty() {
                log.install(ready.snapshot());
            }
            log.append(ready.entries());
            if let Some(state) = ready.hs() {
                log.set_hard_state(state);
                self.term_ticks = 0;
            }
            if ready.must_sync() {
                self.unsaved.get_or_insert_default();
            }
            // These promise nothing. A slow disk must neither make this keeper look dead, nor hide its candidacy until the others
            // have voted for themselves.
            let is_immediate = |message: &eraftpb::Message| {
                matches!(
                    message.msg_type,
                    MessageType::MsgHeartbeatResponse | MessageType::MsgRequestVote
                )
            };
            let (mut now, later): (Vec<_>, Vec<_>) = ready
                .take_persisted_messages()
                .into_iter()
                .partition(is_immediate);
            now.extend(ready.take_messages());
            let (number, committed) = (ready.number(), ready.take_committed_entries());
            self.node.advance_append_async(ready);
            match self.unsaved.as_mut().or(self.saving.as_mut()) {
                Some(waiting) => {
                    waiting.ready = number;
                    waiting
                        .messages
                        .extend(later.iter().map(RaftMessage::from_raft));
                }
                None => {
                    now.extend(later);
                    self.node.on_persist_ready(number);
                }
            }
            for message in now {
                if message.msg_type == MessageType::MsgSnapshot {
                    // The leader then probes the follower, and sends the snapshot again if it was lost.
                    self.node
                        .report_snapshot(message.to, SnapshotStatus::Finish);
                }
                self.outbox.push(RaftMessage::from_raft(&message));
            }
            committed.iter().for_each(|entry| self.apply(entry));
        }
        let (applied, log) = (self.record().version.index, &self.node.raft.raft_log);
        if applied > log.applied && applied <= log.persisted {
            self.node.advance_apply_to(applied);
            self.node.mut_store().compact();
        }
        std::mem::take(&mut self.outbox)
    }

    fn apply(&mut self, entry: &eraftpb::Entry) {
        let record = Arc::make_mut(&mut self.node.mut_store().record);
        assert_eq!(
            entry.index,
            record.version.index + 1,
            "entries are applied in order"
        );
        (record.version.index, record.term) = (entry.index, entry.term);
        if let Ok(command) = borsh::from_slice(&entry.context)
            && record.execute(&command)
            && let Some(change) = conf_change(&command, entry.index)
        {
            self.node
                .apply_conf_change(&change)
                .expect("the record has accepted the change");
        }
    }

    pub fn needs_save(&self) -> bool {
        self.unsaved.is_some()
    }

    /// The state that must survive a restart.
    pub fn durable_state(&self) -> RaftLog {
        self.node.store().durable()
    }

    /// A save of [`Keeper::durable_state`] begins.
    pub fn begin_save(&mut self) {
        assert!(self.saving.is_none(), "one save runs at a time");
        self.saving = self.unsaved.take();
    }

    /// That save is on disk.
    pub fn end_save(&mut self) {
        self.outpaced_ticks = 0;
        if let Some(saved) = self.saving.take() {
            self.node.on_persist_ready(saved.ready);
            self.outbox.extend(saved.messages);
            self.measure_vote();
            for vote in saved.votes {
                let _ = self.node.step(vote); // as in `receive`
            }
        }
    }
}

/// The library's form of a command at `index` that changes the keepers.
fn conf_change(command: &Command, index: u64) -> Option<ConfChange> {
    let (change_type, node_id) = match *command {
        Command::AddKeeper { .. } => (ConfChangeType::AddNode, index),
        Command::RemoveKeeper(id) => (ConfChangeType::RemoveNode, id),
        Command::Propose(_) => return None,
    };
    Some(ConfChange {
        change_type,
        node_id,
        ..Default::default()
    })
}
