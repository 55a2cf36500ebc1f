//! What a member sends to the others, when it is up to date, and when a change is committed.
//!
//! Every member sends all changes that it knows to every other, one batch at a time. The membership record supplies the rest. A change
//! is committed once the primary and all replicas that it waits for have it in force. A replica is added to those only when it has all
//! acknowledged changes. A restart loses the changes, so a restarted member must catch up before it counts as in sync again.

use std::collections::{BTreeMap, BTreeSet};

use super::change::{Name, Stamp};
use super::file::SavedChanges;
use super::ledger::Ledger;
use super::message::{Batch, Lead, Message, Progress, Report};
use crate::NodeId;

/// The longest interval between two messages to a member.
const HEARTBEAT_MS: i64 = 100;
/// A batch that has not been confirmed for this long is sent again.
const RETRANSMIT_MS: i64 = 500;
/// A member that has been heard this recently counts as running.
const RECENT_MS: i64 = 1000;
/// The limits of a batch. The control core decodes and merges it in one iteration.
pub(super) const BATCH_CHANGES_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 256 << 10;
/// For this many leases, a restarted member that hears most members waits for the rest.
const STRAGGLER_LEASES: i64 = 2;

/// What the cluster state machine knows about this member and its group.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    /// The group has, or has had, a primary.
    pub is_founded: bool,
    /// The epoch of the primary.
    pub epoch: u64,
    /// The primary according to the record.
    pub primary: Option<NodeId>,
    /// This process has been promoted.
    pub is_leading: bool,
    /// It also has a lease.
    pub is_serving: bool,
    /// The in-sync set. On the primary, it includes the replicas that are joining.
    pub in_sync: Vec<NodeId>,
    /// The other members that are known.
    pub others: Vec<NodeId>,
    /// The length of `group-members`.
    pub listed: usize,
    /// `cluster-lossless-timeout`.
    pub lease_ms: i64,
}

/// Stands for a batch that has been merged. [`Exchange::confirm`] takes it once the batch is in force.
#[derive(Clone, Copy, Debug)]
pub struct Receipt {
    node: NodeId,
    run: u64,
    through: u64,
    is_complete: bool,
}

/// How far the other members have come with an ACL SAVE.
#[derive(Debug, PartialEq, Eq)]
pub enum SaveProgress {
    /// A running member has not saved yet.
    Waiting(NodeId),
    /// A member has failed for this reason.
    Failed(NodeId, String),
    /// All running members have saved.
    Done,
}

/// The exchange with one run of another member.
#[derive(Default)]
struct Peer {
    run: u64,
    /// When its last message arrived that named this run.
    heard_ms: Option<i64>,
    report: Report,
    /// What it has of this member's changes.
    theirs: Progress,
    /// The end of the last batch that it was sent, and when that is due again.
    sent: u64,
    retransmit_ms: i64,
    /// What this member has of its changes.
    ours: Progress,
    /// The end of the last batch that it has sent.
    received: u64,
    /// That batch, until it is merged.
    inbox: Option<(Batch, Receipt)>,
    /// Its report when this member began to catch up with it.
    goal: Option<Report>,
    /// A save that it has reported, and the sequence number of the changes that precede the save.
    save: Option<(Stamp, u64)>,
    /// The `run` of a message that may not have come from it.
    claimed_run: Option<u64>,
    /// The report and the progress in the last message to it, and when the next one is due.
    told: Option<(Report, Progress)>,
    heartbeat_ms: i64,
}

impl Peer {
    fn is_running(&self, now_ms: i64) -> bool {
        self.heard_ms
            .is_some_and(|heard_ms| now_ms - heard_ms <= RECENT_MS)
    }

    fn reached_goal(&self) -> Option<&Report> {
        (self.goal.as_ref()).filter(|goal| self.ours.complete >= goal.head)
    }
}

/// See the module documentation.
pub struct Exchange {
    /// The changes.
    pub ledger: Ledger,
    run: u64,
    peers: BTreeMap<NodeId, Peer>,
    /// The members that run a release without shared users. Nothing waits for them.
    unsupported: BTreeSet<NodeId>,
    /// Since when this member, which is catching up, has the changes of most members.
    majority_since_ms: Option<i64>,
    /// The sequence number that covers all changes that any member may have acknowledged.
    acknowledged: u64,
    save_ordered: Stamp,
    save_begun: Stamp,
    save_done: Stamp,
    save_error: Option<String>,
}

impl Exchange {
    /// `run` is a random number.
    pub fn new(ledger: Ledger, run: u64) -> Self {
        Exchange {
            ledger,
            run: run.max(1),
            peers: BTreeMap::new(),
            unsupported: BTreeSet::new(),
            majority_since_ms: None,
            acknowledged: 0,
            save_ordered: Stamp::default(),
            save_begun: Stamp::default(),
            save_done: Stamp::default(),
            save_error: None,
        }
    }

    /// At startup: takes over the changes that this member has saved.
    pub fn restore(
        &mut self,
        saved: SavedChanges,
        rules_in_files: impl Fn(&Name) -> Option<Vec<u8>>,
    ) {
        self.save_ordered = saved.restore(&mut self.ledger, rules_in_files);
    }

    /// The changes that this member's files have.
    pub fn saved_changes(&self) -> SavedChanges {
        SavedChanges::of(&self.ledger, self.save_ordered)
    }

    /// Takes note of whether the release of a member shares its users.
    pub fn note_support(&mut self, node: NodeId, shares_users: bool) {
        if shares_users {
            self.unsupported.remove(&node);
        } else {
            self.unsupported.insert(node);
            self.peers.remove(&node);
        }
    }

    /// Handles the message of a known member. Unless the link `is_trusted` to lead to that member, the message counts only if it shows
    /// that its sender has received one from this run.
    pub fn on_message(&mut self, message: Message, is_trusted: bool, now_ms: i64) {
        let peer = self.peers.entry(message.sender).or_default();
        let names_this_run = message.echo == self.run;
        if !is_trusted && !names_this_run {
            peer.claimed_run = Some(message.run).filter(|run| *run != peer.run);
            return;
        }
        if peer.run != message.run {
            *peer = Peer {
                run: message.run,
                ..Peer::default()
            };
        }
        if !names_this_run {
            return;
        }
        peer.heard_ms = Some(now_ms);
        peer.theirs = message.progress;
        let report = message.report;
        let is_better_goal = |goal: &Report| report.has_all_changes && !goal.has_all_changes;
        if peer.goal.as_ref().is_none_or(is_better_goal) {
            peer.goal = Some(report.clone());
        }
        if report.save_ordered > peer.report.save_ordered {
            peer.save = Some((report.save_ordered, report.head));
        }
        if let Some(batch) = message.batch
            && peer.inbox.is_none()
            && (batch.after..batch.through).contains(&peer.received)
        {
            let receipt = Receipt {
                node: message.sender,
                run: message.run,
                through: batch.through,
                is_complete: batch.through == report.head,
            };
            peer.received = batch.through;
            peer.inbox = Some((batch, receipt));
        }
        peer.report = report;
    }

    /// Whether [`Exchange::merge`] has work.
    pub fn has_batches(&self) -> bool {
        self.peers.values().any(|peer| peer.inbox.is_some())
    }

    /// Merges the batches that have arrived. Returns the names that have new changes.
    pub fn merge(&mut self, standing: &Standing) -> (BTreeSet<Name>, Vec<Receipt>) {
        let members = self.all_members(standing);
        let mut names = BTreeSet::new();
        let mut receipts = Vec::new();
        for (batch, receipt) in self.peers.values_mut().filter_map(|peer| peer.inbox.take()) {
            for change in batch.changes {
                let name = change.name.clone();
                if self.ledger.merge(change, members.as_deref()) {
                    names.insert(name);
                }
            }
            receipts.push(receipt);
        }
        if !names.is_empty() {
            self.acknowledged = self.ledger.head();
        }
        (names, receipts)
    }

    /// The changes of a batch are in force on all cores.
    pub fn confirm(&mut self, receipt: Receipt) {
        let peer = self.peers.get_mut(&receipt.node);
        if let Some(peer) = peer.filter(|peer| peer.run == receipt.run) {
            peer.ours.applied = receipt.through;
            if receipt.is_complete {
                peer.ours.complete = receipt.through;
            }
        }
    }

    /// All members including this one, unless a listed one is unknown.
    fn all_members(&self, standing: &Standing) -> Option<Vec<NodeId>> {
        let members = [&standing.others[..], &[self.ledger.node()]].concat();
        (members.len() >= standing.listed).then_some(members)
    }

    /// Draws the conclusions from what has happened since the last call.
    pub fn advance(&mut self, standing: &Standing, now_ms: i64) {
        self.peers.retain(|node, _| standing.others.contains(node));
        (self.unsupported).retain(|node| standing.others.contains(node));
        for peer in self.peers.values_mut() {
            let complete = peer.ours.complete;
            if let Some((stamp, _)) = peer.save.take_if(|(_, head)| *head <= complete) {
                self.save_ordered = self.save_ordered.max(stamp);
                self.ledger.observe_stamp(stamp);
            }
        }
        if !self.ledger.has_caught_up() && self.may_end_catching_up(standing, now_ms) {
            self.ledger.end_catching_up(standing.epoch);
        }
        if !standing.is_leading {
            self.acknowledged = self.ledger.head();
        }
        if let Some(members) = self.all_members(standing) {
            let spread = standing.others.iter().map(|node| self.progress_of(node));
            (self.ledger).prune_deletions(&members, spread.min().unwrap_or(u64::MAX));
        }
    }

    /// Whether this member has all acknowledged changes that any running member can still supply.
    fn may_end_catching_up(&mut self, standing: &Standing, now_ms: i64) -> bool {
        let goals = || self.peers.values().filter_map(Peer::reached_goal);
        let heard = 1 + goals().count() + self.unsupported.len();
        // Only a takeover or the founding of the group promotes a member that is still catching up.
        if standing.is_leading
            || goals().any(|goal| goal.has_all_changes)
            || heard >= standing.listed.max(standing.others.len() + 1)
        {
            return true;
        }
        if 2 * heard <= standing.listed {
            return false;
        }
        let mut running = self.peers.values().filter(|peer| peer.is_running(now_ms));
        let is_receiving = running.any(|peer| peer.reached_goal().is_none());
        let since_ms = *self.majority_since_ms.get_or_insert(now_ms);
        !is_receiving && now_ms - since_ms >= STRAGGLER_LEASES * standing.lease_ms
    }

    /// The sequence number up to which another member has this member's changes in force. One that cannot have any lacks none.
    fn progress_of(&self, node: &NodeId) -> u64 {
        if *node == self.ledger.node() || self.unsupported.contains(node) {
            return u64::MAX;
        }
        self.peers.get(node).map_or(0, |peer| peer.theirs.complete)
    }

    /// The members that lack an acknowledged change, and must therefore not join the in-sync set.
    pub fn outdated_members(&self, standing: &Standing) -> Vec<NodeId> {
        let others = standing.others.iter().copied();
        (others.filter(|node| self.progress_of(node) < self.acknowledged)).collect()
    }

    /// The members that must have a change before it is acknowledged. `None` unless this member is the serving primary, or has
    /// recently heard from it and has all changes that it has acknowledged.
    fn required_members(&self, standing: &Standing, now_ms: i64) -> Option<Vec<NodeId>> {
        if !standing.is_founded {
            return Some(Vec::new());
        }
        let primary = standing.primary.filter(|_| self.ledger.has_caught_up())?;
        if standing.is_serving || self.unsupported.contains(&primary) {
            return Some(standing.in_sync.clone());
        }
        let peer = self.peers.get(&primary)?;
        let lead = peer.report.lead.as_ref()?;
        let is_current = peer.is_running(now_ms)
            && lead.epoch == standing.epoch
            && peer.ours.complete >= lead.acknowledged;
        is_current.then(|| [&lead.waits_for[..], &[primary]].concat())
    }

    /// Whether a command may change the users now. It would otherwise build on outdated definitions.
    pub fn may_change(&self, standing: &Standing, now_ms: i64) -> bool {
        self.required_members(standing, now_ms).is_some()
    }

    /// Whether the changes up to `sequence`, which were made at `made_ms`, may be acknowledged. Running members outside the in-sync set
    /// serve reads too, so they are awaited for a short time.
    pub fn commit(
        &mut self,
        standing: &Standing,
        sequence: u64,
        made_ms: i64,
        now_ms: i64,
    ) -> bool {
        let Some(mut awaited) = self.required_members(standing, now_ms) else {
            return false;
        };
        if now_ms - made_ms < RECENT_MS {
            let running = self
                .peers
                .iter()
                .filter(|(_, peer)| peer.is_running(now_ms));
            awaited.extend(running.map(|(node, _)| *node));
        }
        let is_committed = (awaited.iter()).all(|node| self.progress_of(node) >= sequence);
        if is_committed {
            self.acknowledged = self.acknowledged.max(sequence);
        }
        is_committed
    }

    /// Asks all other members to save their users, as this one has done.
    pub fn order_save(&mut self, standing: &Standing) -> Stamp {
        self.save_ordered = self.ledger.next_stamp(standing);
        self.save_begun = self.save_ordered;
        self.end_save(self.save_ordered, None);
        self.save_ordered
    }

    /// The save that this member has to carry out now, if any. [`Exchange::end_save`] takes its outcome.
    pub fn begin_save(&mut self) -> Option<Stamp> {
        let order = self.save_ordered;
        if order <= self.save_begun || !self.ledger.has_caught_up() {
            return None;
        }
        self.save_begun = order;
        // A member that was away makes up for the save, unless it would also save later changes.
        if self.ledger.has_witnessed(order)
            || self.ledger.latest() == order && self.ledger.has_unsaved_changes()
        {
            return Some(order);
        }
        self.end_save(order, None);
        None
    }

    /// This member has saved its users, or has failed with this error.
    pub fn end_save(&mut self, order: Stamp, error: Option<String>) {
        if order >= self.save_done {
            self.save_done = order;
            self.save_error = error;
        }
    }

    /// How far the running members have come with a save.
    pub fn save_progress(&self, order: Stamp, now_ms: i64) -> SaveProgress {
        let running = || (self.peers.iter()).filter(|(_, peer)| peer.is_running(now_ms));
        if let Some((node, _)) = running().find(|(_, peer)| peer.report.save_done < order) {
            return SaveProgress::Waiting(*node);
        }
        let failure = running().find_map(|(node, peer)| {
            Some(SaveProgress::Failed(*node, peer.report.save_error.clone()?))
        });
        failure.unwrap_or(SaveProgress::Done)
    }

    fn report(&self, standing: &Standing) -> Report {
        let node = self.ledger.node();
        Report {
            head: self.ledger.head(),
            has_all_changes: self.ledger.has_caught_up() && standing.in_sync.contains(&node),
            lead: standing.is_serving.then(|| Lead {
                epoch: standing.epoch,
                waits_for: standing.in_sync.clone(),
                acknowledged: self.acknowledged,
            }),
            save_ordered: self.save_ordered,
            save_done: self.save_done,
            save_error: self.save_error.clone(),
        }
    }

    /// The message that is due for another member, if any.
    pub fn message_to(
        &mut self,
        node: NodeId,
        standing: &Standing,
        now_ms: i64,
    ) -> Option<Message> {
        let report = self.report(standing);
        let peer = self.peers.entry(node).or_default();
        let mut message = Message {
            sender: self.ledger.node(),
            run: self.run,
            echo: peer.run,
            report,
            progress: peer.ours,
            batch: None,
        };
        // If the claim is true, the member can recognize this message, and its answer proves who it is.
        if let Some(run) = peer.claimed_run.take() {
            message.echo = run;
            message.progress = Progress::default();
            return Some(message);
        }
        let applied = peer.theirs.applied;
        if peer.is_running(now_ms)
            && applied < self.ledger.head()
            && (applied >= peer.sent || now_ms >= peer.retransmit_ms)
        {
            let batch = next_batch(&self.ledger, applied);
            peer.sent = batch.through;
            peer.retransmit_ms = now_ms + RETRANSMIT_MS;
            message.batch = Some(batch);
        }
        let state = Some((message.report.clone(), message.progress));
        if message.batch.is_none() && peer.told == state && now_ms < peer.heartbeat_ms {
            return None;
        }
        peer.told = state;
        peer.heartbeat_ms = now_ms + HEARTBEAT_MS;
        Some(message)
    }
}

fn next_batch(ledger: &Ledger, after: u64) -> Batch {
    let mut batch = Batch {
        after,
        through: ledger.head(),
        changes: Vec::new(),
    };
    let mut bytes = 0;
    for (sequence, change) in ledger.after(after) {
        if batch.changes.len() == BATCH_CHANGES_MAX || bytes >= BATCH_BYTES_MAX {
            batch.through = sequence - 1;
            break;
        }
        bytes += change.bytes();
        batch.changes.push(change.clone());
    }
    batch
}
