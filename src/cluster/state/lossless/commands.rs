//! The CLUSTER subcommands that change the record. Each leaves a ticket, and the driver holds its reply until that has an outcome.

use std::collections::BTreeMap;

use super::Lossless;
use super::context::{Context, Request};
use crate::lossless::Ticket;
use crate::lossless::change::{Change, Outcome, SlotChange};
use crate::lossless::message::Message;
use crate::lossless::record::{Group, Phase, Record};
use crate::state::env::Env;
use crate::state::membership::Membership;
use crate::state::{NodeKey, SetSlot};
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::ErrorReply;

/// How long a command waits for the keepers.
const TIMEOUT_MS: i64 = 5000;
/// How long TAKEOVER tries to reach a majority of the keepers before it starts a new generation.
const TAKEOVER_MS: i64 = 2000;
/// How long TAKEOVER waits for the other nodes of its group to describe their copies.
const COMPARISON_MS: i64 = 1500;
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
    /// TAKEOVER on a node that is not in sync: that no node of this group has a better copy.
    Comparison(u64),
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

impl Lossless {
    /// The ticket of the command that has just succeeded, if its reply has to wait.
    pub fn take_ticket(&mut self) -> Option<Ticket> {
        self.commands.issued.take()
    }

    /// The commands that have ended since the last call.
    pub fn take_outcomes(&mut self) -> Vec<(Ticket, Result<(), ErrorReply>)> {
        std::mem::take(&mut self.commands.outcomes)
    }

    fn issue_ticket(&mut self, goal: Goal) -> Ticket {
        self.commands.last_ticket += 1;
        let ticket = Ticket(self.commands.last_ticket);
        self.commands.issued = Some(ticket);
        self.commands
            .waiting
            .insert(ticket, (goal, self.clock.now_ms));
        ticket
    }

    fn begin_command(&mut self, goal: Goal, change: Change) {
        let (by, ticket) = (self.identity(), self.issue_ticket(goal));
        self.proposals.push(
            by,
            change,
            matches!(goal, Goal::Commit).then_some(ticket),
            self.clock.now_ms,
        );
        self.is_dirty = true;
    }

    /// Precedes a change that gives this node a slot. That change cannot create the group itself: it may be applied after a failover
    /// has deposed this node, and would then make it a primary again.
    fn create_group_if_none(&mut self, members: &Membership) {
        if self.led_group().is_none() && self.own_group(members).is_none_or(Group::is_empty) {
            self.propose(Change::CreateGroup);
        }
    }

    /// Whether a change that this node has proposed could give it a slot, or open one.
    pub(in crate::state) fn may_gain_slots(&self) -> bool {
        self.is_pending(|change| matches!(change, Change::AddSlots { .. } | Change::SetSlot(..)))
    }

    /// The slots that this node has proposed to give away. They are not served until the outcome is known.
    pub(in crate::state) fn departing_slots(
        &self,
        members: &Membership,
    ) -> impl Iterator<Item = Slot> {
        let departing = self.proposals.pending().flat_map(|change| {
            let (one, many) = match change {
                Change::SetSlot(
                    slot,
                    SlotChange::Owner {
                        to,
                        has_keys: false,
                    },
                ) if to.member.node != self.node => (Some(*slot), None),
                Change::DeleteSlots(slots) => (None, Some(slots)),
                _ => (None, None),
            };
            many.into_iter().flat_map(SlotSet::iter).chain(one)
        });
        departing.filter(|slot| members.may_gain_keys(*slot))
    }

    /// CLUSTER ADDSLOTS.
    pub(in crate::state) fn record_added_slots(
        &mut self,
        cx: &Context<'_>,
        slots: SlotSet,
    ) -> Result<(), ErrorReply> {
        if cx.members.me().is_replica() {
            return Err(ErrorReply::LOSSLESS_SLOTS_ON_REPLICA);
        }
        let (released, released_ms) = &self.commands.released;
        let has_forgotten_owner = |slot| {
            cx.members.owner(slot).is_none()
                && self
                    .record()
                    .is_some_and(|record| record.owner(slot).is_some())
        };
        let is_released = |slot: &Slot| {
            has_forgotten_owner(*slot)
                || released.contains(*slot) && cx.env.now_ms - released_ms < RELEASE_MS
        };
        let released: SlotSet = slots.iter().filter(is_released).collect();
        for slot in released.iter() {
            self.commands.released.0.remove(slot);
        }
        let in_transit = released
            .iter()
            .find(|slot| self.is_in_transit(cx.members, *slot));
        let change = match in_transit {
            None => Change::AddSlots { slots, released },
            Some(slot) if slots.len() > 1 => return Err(ErrorReply::slot_is_busy(slot)),
            Some(slot) => {
                self.check_can_split(cx.members)?;
                Change::SetSlot(slot, SlotChange::TakeSplit)
            }
        };
        self.create_group_if_none(cx.members);
        self.begin_command(Goal::Commit, change);
        Ok(())
    }

    /// CLUSTER DELSLOTS and FLUSHSLOTS. As in Redis, deleting another node's slot only prepares this node to take it. So does deleting one
    /// in transit. The change is then empty, but waiting for it brings this node's record up to date.
    pub(in crate::state) fn record_deleted_slots(&mut self, cx: &mut Context<'_>, slots: SlotSet) {
        let is_here = |slot| {
            cx.members.owner(slot) == Some(cx.members.myself)
                || cx.members.importing.contains_key(&slot)
        };
        let changes_record = cx.members.me().is_primary() && slots.iter().any(is_here);
        let (earlier, earlier_ms) = std::mem::take(&mut self.commands.released);
        let earlier = earlier
            .iter()
            .filter(|_| cx.env.now_ms - earlier_ms < RELEASE_MS);
        let deleted: SlotSet = slots
            .iter()
            .filter(|slot| !self.is_in_transit(cx.members, *slot))
            .collect();
        let foreign = slots.iter().filter(|slot| {
            cx.members.owner(*slot) != Some(cx.members.myself) || !deleted.contains(*slot)
        });
        self.commands.released = (earlier.chain(foreign).collect(), cx.env.now_ms);
        if changes_record {
            self.begin_command(Goal::Commit, Change::DeleteSlots(deleted));
            cx.env.todo.map = true;
        }
    }

    /// CLUSTER SETSLOT. `peer` is the node that it names. The record checks who owns the slot.
    pub(in crate::state) fn record_set_slot(
        &mut self,
        cx: &mut Context<'_>,
        slot: Slot,
        action: SetSlot<'_>,
        peer: NodeKey,
    ) -> Result<(), ErrorReply> {
        let names_owner = cx.members.owner(slot) == Some(peer);
        if let Some(reply) = self.reply_if_split(cx.members, slot, action, names_owner) {
            return reply;
        }
        let node = cx.members.nodes[peer].id;
        let is_open =
            cx.members.migrating.contains_key(&slot) || cx.members.importing.contains_key(&slot);
        let change = match action {
            SetSlot::Migrating(_) => SlotChange::Migrating(node),
            SetSlot::Importing(_) => SlotChange::Importing(node),
            SetSlot::Stable { keys } => self.closing_change(cx.members, slot, keys)?,
            SetSlot::Node { .. } if names_owner && !is_open && !self.is_pending(|_| true) => {
                return Ok(());
            }
            SetSlot::Node { keys, .. } => {
                let recorded = self
                    .record()
                    .and_then(|record| record.led_by(node))
                    .map(|group| group.primary);
                let to = recorded.or(self.status_of(node).map(|status| status.identity));
                cx.env.todo.map |= cx.members.may_gain_keys(slot);
                SlotChange::Owner {
                    to: to.ok_or(ErrorReply::LOSSLESS_OUTDATED)?,
                    has_keys: keys > 0,
                }
            }
        };
        if matches!(change, SlotChange::Importing(_))
            || matches!(change, SlotChange::Owner { .. }) && peer == cx.members.myself
        {
            self.create_group_if_none(cx.members);
        }
        self.begin_command(Goal::Commit, Change::SetSlot(slot, change));
        Ok(())
    }

    /// CLUSTER FORGET.
    pub(in crate::state) fn record_forget(&mut self, node: NodeId) {
        self.begin_command(Goal::Retirement(node), Change::Forget(node));
    }

    /// CLUSTER FAILOVER FORCE needs a replica that is in sync.
    pub(in crate::state) fn check_in_sync(&self, env: &Env) -> Result<(), ErrorReply> {
        match self.is_on() && self.promotable_group(env).is_none() {
            true => Err(ErrorReply::LOSSLESS_NOT_IN_SYNC),
            false => Ok(()),
        }
    }

    /// CLUSTER FAILOVER TAKEOVER. Returns false if this node has no group that it could take over.
    pub(in crate::state) fn record_takeover(&mut self, cx: &mut Context<'_>) -> bool {
        let has_keepers = self
            .record()
            .is_some_and(|record| record.has_majority(|voter| cx.members.is_reachable(voter.node)));
        let is_healthy_primary =
            cx.members.me().is_primary() && self.outage().is_none() && has_keepers;
        let Some(group) = self
            .own_group(cx.members)
            .map(|group| group.id)
            .filter(|_| !is_healthy_primary)
        else {
            return false;
        };
        let ticket = self.issue_ticket(Goal::Comparison(group));
        let is_compared = !self.comparison.must_wait() && !self.comparison.is_loading();
        if self.own_copy(cx.env).is_in_sync && is_compared {
            self.begin_takeover(cx, ticket, group);
        }
        true
    }

    fn begin_takeover(&mut self, cx: &mut Context<'_>, ticket: Ticket, group: u64) {
        cx.env.note(
            log::Level::Warn,
            "Taking over the group (user request). Writes that this node lacks are lost."
                .to_owned(),
        );
        self.commands
            .waiting
            .insert(ticket, (Goal::Leadership(group), self.clock.now_ms));
        self.propose(Change::TakeOver { group });
    }

    /// Starts a generation in which this node is the only keeper, and the primary of `group`.
    fn take_over_alone(&mut self, cx: &mut Context<'_>, old: &Record, group: u64) {
        let generation = self.next_generation(cx.env);
        let mut record = Record {
            phase: Phase::On,
            last_epoch: cx
                .members
                .highest_epoch()
                .max(old.last_epoch)
                .saturating_add(EPOCHS_SKIPPED),
            groups: old.groups.clone(),
            ..Record::new(old.cluster, generation, &[(self.node, self.storage.disk)])
        };
        if record.is_valid()
            && record
                .apply(&self.identity(), &Change::TakeOver { group })
                .is_ok()
        {
            let text = "Most keepers are unreachable: starting a new membership record. Changes that they make meanwhile will be overridden.";
            cx.env.note(log::Level::Warn, text.to_owned());
            self.commands.takeover = Some((group, generation.number, cx.env.now_ms));
            self.begin_generation(cx, record);
        }
    }

    /// Ends the commands that a new record has decided.
    pub(super) fn settle_commands(&mut self, env: &Env, record: &Record, is_new_generation: bool) {
        self.commands.finish_all(self.proposals.settle(record));
        if record.phase == Phase::Off {
            self.abort_commands();
        } else if is_new_generation {
            self.commands.finish_all(self.proposals.abort());
            let is_concurrent = |&(_, number, at_ms): &(u64, u64, i64)| {
                number == record.version.generation.number && env.now_ms - at_ms < CONCURRENT_MS
            };
            let mut goals = self.commands.waiting.values();
            let waiting = goals.find_map(|(goal, _)| {
                if let Goal::Leadership(group) = goal {
                    Some(*group)
                } else {
                    None
                }
            });
            let group = waiting.or(self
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
        let commands = &mut self.commands;
        self.proposals.abort();
        let tickets = std::mem::take(&mut commands.waiting).into_keys();
        commands
            .outcomes
            .extend(tickets.map(|ticket| (ticket, Err(ErrorReply::LOSSLESS_OUTDATED))));
    }

    pub(super) fn tick_commands(&mut self, cx: &mut Context<'_>) {
        let Some(record) = self.latest.clone() else {
            return;
        };
        for (ticket, (goal, since_ms)) in self.commands.waiting.clone() {
            let waited_ms = self.clock.now_ms - since_ms;
            let is_late = waited_ms >= TIMEOUT_MS;
            let outcome = match goal {
                Goal::Comparison(_)
                    if waited_ms < COMPARISON_MS && !self.copies.is_complete(cx.members) =>
                {
                    for node in self.unreported_members(cx.members) {
                        self.tell(cx, node, Message::Ping);
                    }
                    continue;
                }
                Goal::Comparison(group) => match self.check_takeover(cx.members, cx.env) {
                    Err(refusal) => Err(refusal),
                    Ok(()) => {
                        self.begin_takeover(cx, ticket, group);
                        continue;
                    }
                },
                Goal::Retirement(node) if is_late || !record.is_keeper(node) => {
                    cx.request(Request::Forget(node));
                    Ok(())
                }
                Goal::Leadership(group)
                    if self.led_group().is_some()
                        && !self.is_pending(|change| *change == Change::TakeOver { group }) =>
                {
                    Ok(())
                }
                _ if is_late => {
                    self.proposals.withdraw(ticket);
                    cx.env.todo.map = true;
                    Err(ErrorReply::LOSSLESS_NO_MAJORITY)
                }
                Goal::Leadership(group) => {
                    for voter in &record.keepers {
                        self.tell(cx, voter.node, Message::Ping);
                    }
                    if waited_ms >= TAKEOVER_MS
                        && !record.has_majority(|voter| self.is_running(voter, TAKEOVER_MS / 2))
                    {
                        self.take_over_alone(cx, &record, group);
                        return;
                    }
                    continue;
                }
                _ => continue,
            };
            self.commands.finish(ticket, outcome);
        }
    }

    /// A node has left the node table.
    pub(in crate::state) fn remove_peer(&mut self, node: NodeId) {
        self.peers.remove(&node);
        self.reports.remove(node);
        self.has_unknown_nodes = true;
    }
}
