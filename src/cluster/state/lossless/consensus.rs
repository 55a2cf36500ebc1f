//! Running this node's keeper, proposing changes, and learning new records.

use std::sync::Arc;

use super::Lossless;
use super::context::Context;
use crate::lossless::change::{Command, Proposal};
use crate::lossless::keeper::{Keeper, RaftMessage};
use crate::lossless::message::Message;
use crate::lossless::placement::{self, Candidate, Location};
use crate::lossless::record::{Generation, Phase, Record, Voter};
use crate::lossless::report::NodeHealth;
use crate::state::env::Env;
use crate::state::membership::Membership;
use crate::state::{Node, NodeKey};
use crate::{NodeFlags, NodeId};

/// An unreachable keeper is replaced after this long, which leaves time for a restart.
const REPLACE_MS: i64 = 10_000;
/// The leader reviews the keepers once in this many ticks, and in every tick while their number is even.
const REVIEW_TICKS: u64 = 4;
/// Changes of slots reach uninvolved nodes after this delay per known node. It bounds the leader's traffic during resharding.
const BROADCAST_MS_PER_NODE: i64 = 2;

impl Lossless {
    pub(super) fn is_raft_leader(&self) -> bool {
        self.keeper.as_deref().is_some_and(Keeper::is_leader)
    }

    /// The generation that follows the latest one.
    pub(super) fn next_generation(&mut self, env: &mut Env) -> Generation {
        let last = self
            .latest
            .as_ref()
            .map_or(0, |record| record.version.generation.number);
        Generation {
            number: last + 1,
            nonce: env.random.next_u64(),
        }
    }

    /// Publishes the first record of a generation, and stands for election as its leader.
    pub(super) fn begin_generation(&mut self, cx: &mut Context<'_>, record: Record) {
        let record = Arc::new(record);
        self.learn(cx, record.clone());
        self.tell_all(cx, Message::Record(record));
        if let Some(keeper) = &mut self.keeper {
            keeper.campaign();
        }
    }

    /// Takes note of a committed record, from this node's keeper or from any other node.
    pub(super) fn learn(&mut self, cx: &mut Context<'_>, record: Arc<Record>) {
        if let Some(known) = self
            .latest
            .as_ref()
            .filter(|known| !record.supersedes(known))
        {
            if record.cluster != known.cluster && record.phase == Phase::On {
                cx.env.note_stranger("A known node belongs to another lossless cluster. Use CLUSTER RESET on a node before adding it.");
            }
            return;
        }
        self.latest = Some(record.clone());
        self.is_dirty = true;
        self.update_keeper(&record);
        self.adopt_when_durable(cx);
    }

    /// Starts or stops this node's keeper, as `record` demands.
    pub(super) fn update_keeper(&mut self, record: &Arc<Record>) {
        let node = self.node;
        Keeper::update(&mut self.keeper, record, node, self.storage.disk);
    }

    /// Returns false if the sender and this node disagree about the keepers.
    pub(super) fn on_raft_message(&mut self, env: &mut Env, message: RaftMessage) -> bool {
        let Some(keeper) = self
            .keeper
            .as_mut()
            .filter(|keeper| keeper.id() == message.to)
        else {
            return false;
        };
        let is_known = keeper.record().keeper(message.from).is_some();
        if keeper.receive(message).is_err() {
            let text = "The Raft file of this node is older than what it has acknowledged. It rejoins as a new keeper.";
            env.note(log::Level::Warn, text.to_owned());
            self.renew_disk(env);
        }
        is_known
    }

    /// Sends the keeper's messages, and spreads what it has committed.
    pub(super) fn advance_keeper(&mut self, cx: &mut Context<'_>) {
        let (Some(keeper), Some(known)) = (&mut self.keeper, self.latest.clone()) else {
            return;
        };
        let messages = keeper.advance();
        let (record, is_leader) = (keeper.record().clone(), keeper.is_leader());
        for message in messages {
            if let Some(voter) = record.keeper(message.to).or(known.keeper(message.to)) {
                self.tell(cx, voter.node, Message::Raft(message));
            }
        }
        if record.version <= known.version {
            return;
        }
        self.learn(cx, record.clone());
        if is_leader {
            self.spread(cx, &known, &record);
        }
    }

    /// On the leader: sends a new record to the nodes that wait for it, and schedules it for the others.
    fn spread(&mut self, cx: &mut Context<'_>, old: &Record, new: &Arc<Record>) {
        let is_same = |a: &Record, b: &Record| {
            (a.last_epoch, a.phase, &a.keepers, &a.handoffs)
                == (b.last_epoch, b.phase, &b.keepers, &b.handoffs)
                && a.groups
                    .iter()
                    .map(|group| &group.replicas)
                    .eq(b.groups.iter().map(|group| &group.replicas))
        };
        if !is_same(old, new) {
            self.broadcast_ms = None;
            return self.tell_all(cx, Message::Record(new.clone()));
        }
        let changed = new
            .groups
            .iter()
            .zip(&old.groups)
            .filter(|(new, old)| new != old);
        let mut waiting: Vec<NodeId> = changed.map(|(group, _)| group.primary_node()).collect();
        waiting.extend(
            new.receipts
                .keys()
                .filter(|node| old.last_proposal(**node) != new.last_proposal(**node)),
        );
        waiting.dedup();
        for node in waiting {
            self.tell(cx, node, Message::Record(new.clone()));
        }
        let delay_ms = cx.members.nodes.len() as i64 * BROADCAST_MS_PER_NODE;
        self.broadcast_ms.get_or_insert(cx.env.now_ms + delay_ms);
    }

    pub(super) fn send_proposal(&mut self, cx: &mut Context<'_>) {
        let timing = self.timing;
        // A newer record may contain the receipt of the proposal in flight.
        let is_latest = |record: &Arc<Record>| {
            self.latest
                .as_ref()
                .is_some_and(|latest| latest.version == record.version)
        };
        let Some(record) = self.adopted.clone().filter(is_latest) else {
            return;
        };
        if let Some((proposal, relay)) =
            self.proposals
                .next(&record, self.clock.now_ms, timing, &mut cx.env.random)
        {
            for voter in &record.keepers {
                self.tell(
                    cx,
                    voter.node,
                    Message::Propose {
                        proposal: proposal.clone(),
                        relay,
                    },
                );
            }
        }
    }

    pub(super) fn on_proposal(&mut self, cx: &mut Context<'_>, proposal: Proposal, relay: bool) {
        match &mut self.keeper {
            Some(keeper) if keeper.is_leader() => keeper.propose(proposal),
            Some(keeper) if relay => {
                if let Some(leader) = keeper.record().keeper(keeper.leader()).copied() {
                    self.tell(
                        cx,
                        leader.node,
                        Message::Propose {
                            proposal,
                            relay: false,
                        },
                    );
                }
            }
            _ => {}
        }
    }

    pub(super) fn tick_keeper(&mut self, cx: &mut Context<'_>) {
        let Some(record) = self.latest.clone() else {
            return;
        };
        if self
            .broadcast_ms
            .take_if(|due_ms| *due_ms <= cx.env.now_ms)
            .is_some()
        {
            self.tell_all(cx, Message::Record(record.clone()));
        }
        // The Raft library requires that earlier input has been processed before a lone keeper elects itself.
        self.advance_keeper(cx);
        if let Some(keeper) = &mut self.keeper {
            keeper.observe(&record);
            keeper.tick(&mut cx.env.random);
        }
        if self.is_raft_leader()
            && (self.clock.ticks.is_multiple_of(REVIEW_TICKS)
                || record.keepers.len().is_multiple_of(2))
            && let Some(command) = self.next_keeper_change(cx, &record)
            && let Some(keeper) = &mut self.keeper
        {
            keeper.reconfigure(&command);
        }
    }

    /// The best keepers, given the current ones and the `disk` numbers that are excluded.
    pub(super) fn choose_keepers(
        &self,
        members: &Membership,
        current: &[Voter],
        retired: &[u64],
    ) -> Vec<(NodeId, u64)> {
        let candidates = members.nodes.iter().filter_map(|(key, node)| {
            let voter = current.iter().rfind(|voter| voter.node == node.id);
            let disk = self
                .status_of(node.id)
                .map(|status| status.disk)
                .or(voter.map(|voter| voter.disk))?;
            let is_keeper = voter.is_some_and(|voter| voter.disk == disk);
            let is_unreachable = node
                .flags
                .has(NodeFlags::PFAIL | NodeFlags::FAIL | NodeFlags::NO_ADDRESS)
                || self.has_left(members, key);
            let health = self.reports.of(node.id).health;
            let is_eligible = is_keeper || !is_unreachable && health.can_take_role();
            (!retired.contains(&disk) && is_eligible).then_some(Candidate {
                node: node.id,
                disk,
                location: self.location(node),
                is_primary: node.is_voter(),
                is_keeper,
                has_failed: health == NodeHealth::DiskStalled
                    || is_unreachable && !self.was_heard(node.id, REPLACE_MS),
            })
        });
        placement::choose(candidates.collect())
    }

    /// Whether a node answers pings but no longer knows this one, as after CLUSTER RESET.
    pub(super) fn has_left(&self, members: &Membership, key: NodeKey) -> bool {
        let node = &members.nodes[key];
        members.has_answered(key)
            && node.inbound.is_none()
            && !self.was_heard(node.id, self.timing.removal_ms())
    }

    pub(super) fn location(&self, node: &Node) -> Location {
        Location::new(self.reports.of(node.id).zone, node.address.ip)
    }

    /// Whether a keeper still has its file and can save it, as far as this node knows.
    pub(super) fn can_vote(&self, voter: &Voter) -> bool {
        self.reports.of(voter.node).health != NodeHealth::DiskStalled
            && self
                .status_of(voter.node)
                .is_none_or(|status| status.disk == voter.disk)
    }

    /// Whether a node cannot become a keeper yet, because it has been forgotten.
    pub(in crate::state) fn is_retired(&self, node: NodeId) -> bool {
        (self.record().zip(self.status_of(node)))
            .is_some_and(|(record, status)| record.retired.contains(&status.disk))
    }

    /// Whether a keeper can vote, and has been heard in the last `ms` milliseconds.
    pub(super) fn is_running(&self, voter: &Voter, ms: i64) -> bool {
        self.was_heard(voter.node, ms) && self.can_vote(voter)
    }

    /// The next step toward the best keepers. No step leaves the running keepers without a majority.
    fn next_keeper_change(&mut self, cx: &mut Context<'_>, record: &Record) -> Option<Command> {
        let wanted = self.choose_keepers(cx.members, &record.keepers, &record.retired);
        let lease_ms = self.timing.lease_ms;
        let is_missing =
            |(_, disk): &&(NodeId, u64)| record.keepers.iter().all(|voter| voter.disk != *disk);
        if let Some(&(node, disk)) = wanted.iter().find(is_missing) {
            self.tell(cx, node, Message::Ping);
            return self
                .was_heard(node, lease_ms)
                .then_some(Command::AddKeeper { node, disk });
        }
        let is_running = |voter: &Voter| self.is_running(voter, lease_ms);
        let surplus = record
            .keepers
            .iter()
            .filter(|voter| !wanted.contains(&(voter.node, voter.disk)));
        // A forgotten keeper goes before other running ones, because it may have just been stopped.
        let surplus = surplus.min_by_key(|voter| {
            (
                is_running(voter),
                !record.retired.contains(&voter.disk),
                voter.node == self.node,
            )
        })?;
        let running = record
            .keepers
            .iter()
            .filter(|voter| *voter != surplus && is_running(voter));
        (2 * running.count() >= record.keepers.len()).then_some(Command::RemoveKeeper(surplus.id))
    }
}
