//! The CLUSTER subcommands that change the record. Each leaves a ticket, and the driver holds its reply until that has an outcome.

use std::collections::BTreeMap;

use crate::base::slot::Slot;
use crate::cluster::lossless::Ticket;
use crate::cluster::lossless::change::{Change, Outcome, SlotChange};
use crate::cluster::lossless::message::Message;
use crate::cluster::lossless::record::{Group, Phase, Record};
use crate::cluster::state::commands::FORGET_MS;
use crate::cluster::state::{Cluster, NodeKey, SetSlot};
use crate::cluster::{NodeId, SlotSet};
use crate::resp::ErrorReply;

/// How long a command waits for the keepers.
const TIMEOUT_MS: i64 = 5000;
/// How long TAKEOVER tries to reach a majority of the keepers before it starts a new generation.
const TAKEOVER_MS: i64 = 2000;
/// For this long, a TAKEOVER is repeated if its generation loses against that of a concurrent TAKEOVER in another group.
const CONCURRENT_MS: i64 = 30_000;
/// A new generation skips this many epochs, which the unreachable keepers may have used.
const EPOCHS_SKIPPED: u64 = 1000;
/// How long DELSLOTS of another node's slot allows ADDSLOTS to take it.
const RELEASE_MS: i64 = 60_000;

/// What a command waits for.
#[derive(Clone, Copy)]
enum Goal {
    /// The outcome of its change.
    Commit,
    /// FORGET: that the node is no keeper. Its vote may be needed for that, so it is removed from the node table afterwards.
    Retirement(NodeId),
    /// TAKEOVER: that this node leads the group.
    Leadership(u64),
}

/// The commands in progress.
#[derive(Default)]
pub(super) struct Commands {
    last_ticket: u64,
    /// The ticket of the last command, until the driver takes it.
    issued: Option<Ticket>,
    /// Each command's goal, and when it began.
    waiting: BTreeMap<Ticket, (Goal, i64)>,
    outcomes: Vec<(Ticket, Result<(), ErrorReply>)>,
    /// Slots of other nodes that DELSLOTS has released here, and when.
    released: (SlotSet, i64),
    /// The group that this node has taken over in a generation of its own, the number of that generation, and when.
    takeover: Option<(u64, u64, i64)>,
}

impl Commands {
    fn finish(&mut self, ticket: Ticket, outcome: Result<(), ErrorReply>) {
        if self.waiting.remove(&ticket).is_some() {
            self.outcomes.push((ticket, outcome));
        }
    }

    fn finish_all(&mut self, outcomes: Vec<(Ticket, Outcome)>) {
        for (ticket, outcome) in outcomes {
            self.finish(ticket, outcome.map_err(ErrorReply::from));
        }
    }
}

impl Cluster {
    /// The ticket of the command that has just succeeded, if its reply has to wait.
    pub fn take_ticket(&mut self) -> Option<Ticket> {
        self.lossless.commands.issued.take()
    }

    /// The commands that have ended since the last call.
    pub fn take_outcomes(&mut self) -> Vec<(Ticket, Result<(), ErrorReply>)> {
        std::mem::take(&mut self.lossless.commands.outcomes)
    }

    fn begin_command(&mut self, goal: Goal, change: Change) {
        let (by, state) = (self.identity(), &mut self.lossless);
        state.commands.last_ticket += 1;
        let ticket = Ticket(state.commands.last_ticket);
        state.commands.issued = Some(ticket);
        state
            .commands
            .waiting
            .insert(ticket, (goal, state.clock.now_ms));
        state.proposals.push(
            by,
            change,
            matches!(goal, Goal::Commit).then_some(ticket),
            state.clock.now_ms,
        );
        state.is_dirty = true;
    }

    /// Precedes a change that gives this node a slot. That change cannot create the group itself: it may be applied after a failover
    /// has deposed this node, and would then make it a primary again.
    fn create_group_if_none(&mut self) {
        if self.led_group().is_none() && self.own_group().is_none_or(Group::is_empty) {
            self.propose(Change::CreateGroup);
        }
    }

    /// The slots that this node has proposed to give away. They are not served until the outcome is known.
    pub(in crate::cluster::state) fn departing_slots(&self) -> impl Iterator<Item = Slot> {
        let departing = self.lossless.proposals.pending().flat_map(|change| {
            let (one, many) = match change {
                Change::SetSlot(
                    slot,
                    SlotChange::Owner {
                        to,
                        has_keys: false,
                    },
                ) if to.member.node != self.my_id() => (Some(*slot), None),
                Change::DeleteSlots(slots) => (None, Some(slots)),
                _ => (None, None),
            };
            many.into_iter().flat_map(SlotSet::iter).chain(one)
        });
        departing.filter(|slot| self.may_gain_keys(*slot))
    }

    /// CLUSTER ADDSLOTS.
    pub(in crate::cluster::state) fn record_added_slots(
        &mut self,
        slots: SlotSet,
    ) -> Result<(), ErrorReply> {
        if self.me().is_replica() {
            return Err(ErrorReply::LOSSLESS_SLOTS_ON_REPLICA);
        }
        let (released, released_ms) = &self.lossless.commands.released;
        let has_forgotten_owner = |slot| {
            self.owner(slot).is_none()
                && self
                    .record()
                    .is_some_and(|record| record.owner(slot).is_some())
        };
        let is_released = |slot: &Slot| {
            has_forgotten_owner(*slot)
                || released.contains(*slot) && self.now_ms - released_ms < RELEASE_MS
        };
        let released: SlotSet = slots.iter().filter(is_released).collect();
        for slot in released.iter() {
            self.lossless.commands.released.0.remove(slot);
        }
        self.create_group_if_none();
        self.begin_command(Goal::Commit, Change::AddSlots { slots, released });
        Ok(())
    }

    /// CLUSTER DELSLOTS and FLUSHSLOTS. As in Redis, deleting another node's slot only prepares this node to take it.
    pub(in crate::cluster::state) fn record_deleted_slots(&mut self, slots: SlotSet) {
        let is_here =
            |slot| self.owner(slot) == Some(self.myself) || self.importing.contains_key(&slot);
        let changes_record = self.me().is_primary() && slots.iter().any(is_here);
        let (earlier, earlier_ms) = std::mem::take(&mut self.lossless.commands.released);
        let earlier = earlier
            .iter()
            .filter(|_| self.now_ms - earlier_ms < RELEASE_MS);
        let foreign = slots
            .iter()
            .filter(|slot| self.owner(*slot) != Some(self.myself));
        self.lossless.commands.released = (earlier.chain(foreign).collect(), self.now_ms);
        if changes_record {
            self.begin_command(Goal::Commit, Change::DeleteSlots(slots));
            self.todo.map = true;
        }
    }

    /// CLUSTER SETSLOT. `peer` is the node that it names. The record checks who owns the slot.
    pub(in crate::cluster::state) fn record_set_slot(
        &mut self,
        slot: Slot,
        action: SetSlot<'_>,
        peer: NodeKey,
    ) -> Result<(), ErrorReply> {
        let node = self.nodes[peer].id;
        let is_open = self.migrating.contains_key(&slot) || self.importing.contains_key(&slot);
        let change = match action {
            SetSlot::Migrating(_) => SlotChange::Migrating(node),
            SetSlot::Importing(_) => SlotChange::Importing(node),
            SetSlot::Stable => SlotChange::Stable,
            SetSlot::Node { .. }
                if self.owner(slot) == Some(peer) && !is_open && !self.is_pending(|_| true) =>
            {
                return Ok(());
            }
            SetSlot::Node { keys, .. } => {
                let recorded = self
                    .record()
                    .and_then(|record| record.led_by(node))
                    .map(|group| group.primary);
                let to = recorded.or(self.status_of(node).map(|status| status.identity));
                self.todo.map |= self.may_gain_keys(slot);
                SlotChange::Owner {
                    to: to.ok_or(ErrorReply::LOSSLESS_OUTDATED)?,
                    has_keys: keys > 0,
                }
            }
        };
        if matches!(change, SlotChange::Importing(_))
            || matches!(change, SlotChange::Owner { .. }) && peer == self.myself
        {
            self.create_group_if_none();
        }
        self.begin_command(Goal::Commit, Change::SetSlot(slot, change));
        Ok(())
    }

    /// CLUSTER FORGET.
    pub(in crate::cluster::state) fn record_forget(&mut self, node: NodeId) {
        self.begin_command(Goal::Retirement(node), Change::Forget(node));
    }

    /// CLUSTER FAILOVER FORCE needs a replica that is in sync.
    pub(in crate::cluster::state) fn check_in_sync(&self) -> Result<(), ErrorReply> {
        match self.is_lossless() && self.promotable_group().is_none() {
            true => Err(ErrorReply::LOSSLESS_NOT_IN_SYNC),
            false => Ok(()),
        }
    }

    /// CLUSTER FAILOVER TAKEOVER. Returns false if this node has no group that it could take over.
    pub(in crate::cluster::state) fn record_takeover(&mut self) -> bool {
        let has_keepers = self
            .record()
            .is_some_and(|record| record.has_majority(|voter| self.is_reachable(voter.node)));
        let is_healthy_primary = self.me().is_primary() && self.outage().is_none() && has_keepers;
        let Some(group) = self
            .own_group()
            .map(|group| group.id)
            .filter(|_| !is_healthy_primary)
        else {
            return false;
        };
        self.note(
            log::Level::Warn,
            "Taking over the group (user request). Writes that this node lacks are lost."
                .to_owned(),
        );
        self.begin_command(Goal::Leadership(group), Change::TakeOver { group });
        true
    }

    /// Starts a generation in which this node is the only keeper, and the primary of `group`.
    fn take_over_alone(&mut self, old: &Record, group: u64) {
        let generation = self.next_generation();
        let mut record = Record {
            phase: Phase::On,
            last_epoch: self
                .highest_epoch()
                .max(old.last_epoch)
                .saturating_add(EPOCHS_SKIPPED),
            groups: old.groups.clone(),
            ..Record::new(
                old.cluster,
                generation,
                &[(self.my_id(), self.lossless.storage.disk)],
            )
        };
        if record.is_valid()
            && record
                .apply(&self.identity(), &Change::TakeOver { group })
                .is_ok()
        {
            let text = "Most keepers are unreachable: starting a new membership record. Changes that they make meanwhile will be overridden.";
            self.note(log::Level::Warn, text.to_owned());
            self.lossless.commands.takeover = Some((group, generation.number, self.now_ms));
            self.begin_generation(record);
        }
    }

    /// Ends the commands that a new record has decided.
    pub(super) fn settle_commands(&mut self, record: &Record, is_new_generation: bool) {
        let state = &mut self.lossless;
        state.commands.finish_all(state.proposals.settle(record));
        if record.phase == Phase::Off {
            self.abort_commands();
        } else if is_new_generation {
            state.commands.finish_all(state.proposals.abort());
            let is_concurrent = |&(_, number, at_ms): &(u64, u64, i64)| {
                number == record.version.generation.number && self.now_ms - at_ms < CONCURRENT_MS
            };
            let mut goals = state.commands.waiting.values();
            let waiting = goals.find_map(|(goal, _)| {
                if let Goal::Leadership(group) = goal {
                    Some(*group)
                } else {
                    None
                }
            });
            let group = waiting.or(state
                .commands
                .takeover
                .filter(is_concurrent)
                .map(|(group, ..)| group));
            if let Some(group) = group.filter(|_| self.led_group().is_none()) {
                self.propose(Change::TakeOver { group });
            }
        }
    }

    pub(super) fn abort_commands(&mut self) {
        let commands = &mut self.lossless.commands;
        self.lossless.proposals.abort();
        let tickets = std::mem::take(&mut commands.waiting).into_keys();
        commands
            .outcomes
            .extend(tickets.map(|ticket| (ticket, Err(ErrorReply::LOSSLESS_OUTDATED))));
    }

    pub(super) fn tick_commands(&mut self) {
        let Some(record) = self.lossless.latest.clone() else {
            return;
        };
        for (ticket, (goal, since_ms)) in self.lossless.commands.waiting.clone() {
            let waited_ms = self.lossless.clock.now_ms - since_ms;
            let is_late = waited_ms >= TIMEOUT_MS;
            let outcome = match goal {
                Goal::Retirement(node) if is_late || !record.is_keeper(node) => {
                    if let Some(key) = self
                        .nodes
                        .find(&node)
                        .filter(|key| self.me().primary != Some(*key))
                    {
                        self.forget(key, FORGET_MS);
                    }
                    Ok(())
                }
                Goal::Leadership(group)
                    if self.led_group().is_some()
                        && !self.is_pending(|change| *change == Change::TakeOver { group }) =>
                {
                    Ok(())
                }
                _ if is_late => {
                    self.lossless.proposals.withdraw(ticket);
                    self.todo.map = true;
                    Err(ErrorReply::LOSSLESS_NO_MAJORITY)
                }
                Goal::Leadership(group) => {
                    for voter in &record.keepers {
                        self.tell(voter.node, Message::Ping);
                    }
                    if waited_ms >= TAKEOVER_MS
                        && !record.has_majority(|voter| self.is_running(voter, TAKEOVER_MS / 2))
                    {
                        self.take_over_alone(&record, group);
                        return;
                    }
                    continue;
                }
                _ => continue,
            };
            self.lossless.commands.finish(ticket, outcome);
        }
    }

    /// A node has left the node table.
    pub(in crate::cluster::state) fn remove_lossless_peer(&mut self, node: NodeId) {
        self.lossless.peers.remove(&node);
        self.lossless.reports.remove(node);
        self.lossless.has_unknown_nodes = true;
    }
}
