//! What an operator can ask for: the subcommands of CLUSTER that change something (specification, section 8).
//!
//! Each takes effect at once or returns Redis's error. If it depends on keys, the caller has counted them. Subcommands
//! that only show something are in `render/`.

use super::super::action::Action;
use super::super::address::{Address, literal};
use super::super::flags::NodeFlags;
use super::super::node_id::NodeId;
use super::super::slots::SlotSet;
use super::Cluster;
use super::table::NodeKey;
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::ErrorReply;

/// How long CLUSTER FORGET keeps gossip from bringing a node back, milliseconds.
pub(super) const FORGET_MS: i64 = 60_000;

/// CLUSTER SETSLOT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetSlot<'a> {
    /// Keys go to that node.
    Migrating(&'a [u8]),
    /// Keys come from that node.
    Importing(&'a [u8]),
    /// The slot is no longer being moved.
    Stable {
        /// Keys of the slot that are here. They matter in lossless mode.
        keys: usize,
    },
    /// The slot belongs to that node.
    Node {
        /// The name of the new owner.
        id: &'a [u8],
        /// Keys of the slot that are here; they matter if [`Cluster::may_hold_keys`] says so.
        keys: usize,
    },
}

/// CLUSTER FAILOVER.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    /// Take over when everything is replicated.
    Plain,
    /// Take over without asking the primary.
    Force,
    /// Take over without an election.
    Takeover,
}

impl Cluster {
    /// CLUSTER ADDSLOTS and ADDSLOTSRANGE, with ranges of first and last slot.
    pub fn add_slots(&mut self, now_ms: i64, ranges: &[(Slot, Slot)]) -> Result<(), ErrorReply> {
        if self.is_lossless() {
            self.env.now_ms = now_ms;
            let slots = self.checked_slots(ranges, |_, _| None)?;
            return self.with_lossless(|it, cx| it.record_added_slots(cx, slots));
        }
        let is_busy = |cluster: &Self, slot| {
            let owner = cluster.owner(slot);
            owner.is_some().then(|| ErrorReply::slot_is_busy(slot))
        };
        for slot in self.checked_slots(ranges, is_busy)?.iter() {
            self.members.importing.remove(&slot);
            self.members.bind(&mut self.env, slot, self.members.myself);
        }
        self.changed(now_ms)
    }

    /// CLUSTER DELSLOTS and DELSLOTSRANGE: for this node the slots have no owner any more, whoever it was.
    pub fn del_slots(&mut self, now_ms: i64, ranges: &[(Slot, Slot)]) -> Result<(), ErrorReply> {
        let is_nobodys = |cluster: &Self, slot| {
            let owner = cluster.owner(slot);
            owner
                .is_none()
                .then(|| ErrorReply::slot_is_unassigned(slot))
        };
        self.delete_slots(now_ms, self.checked_slots(ranges, is_nobodys)?)
    }

    fn delete_slots(&mut self, now_ms: i64, slots: SlotSet) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        if self.is_lossless() {
            self.with_lossless(|it, cx| it.record_deleted_slots(cx, slots));
            return Ok(());
        }
        if let Some(slot) = slots.iter().find(|slot| self.jobs.is_granted(*slot)) {
            return Err(ErrorReply::slot_is_granted(slot));
        }
        for slot in slots.iter() {
            self.members.importing.remove(&slot);
            self.members.unbind(&mut self.env, slot);
        }
        self.changed(now_ms)
    }

    /// The slots of all ranges, if none is refused, given twice or in a range that runs backwards.
    fn checked_slots(
        &self,
        ranges: &[(Slot, Slot)],
        refusal: impl Fn(&Self, Slot) -> Option<ErrorReply>,
    ) -> Result<SlotSet, ErrorReply> {
        let mut slots = SlotSet::default();
        for (first, last) in ranges {
            if first > last {
                return Err(ErrorReply::slot_range(*first, *last));
            }
            for slot in *first..=*last {
                if let Some(error) = refusal(self, slot) {
                    return Err(error);
                }
                if !slots.insert(slot) {
                    return Err(ErrorReply::slot_is_repeated(slot));
                }
            }
        }
        Ok(slots)
    }

    /// CLUSTER FLUSHSLOTS.
    pub fn flush_slots(&mut self, now_ms: i64, has_keys: bool) -> Result<(), ErrorReply> {
        if has_keys {
            return Err(ErrorReply::FLUSHSLOTS_NOT_EMPTY);
        }
        self.delete_slots(now_ms, self.me().slots.clone())
    }

    /// Whether this node, a primary, would accept a CLUSTER SETSLOT now.
    pub fn check_set_slot(&self, slot: Slot, action: SetSlot<'_>) -> Result<(), ErrorReply> {
        match self.me().is_replica() {
            true => Err(ErrorReply::SETSLOT_ON_REPLICA),
            false if self.jobs.includes(slot) => Err(ErrorReply::slot_is_in_migration(slot)),
            false => self.set_slot_peer(slot, action).map(drop),
        }
    }

    /// CLUSTER SETSLOT.
    pub fn set_slot(
        &mut self,
        now_ms: i64,
        slot: Slot,
        action: SetSlot<'_>,
    ) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        self.check_set_slot(slot, action)?;
        if self.is_lossless() {
            let peer = self.set_slot_peer(slot, action)?;
            return self.with_lossless(|it, cx| it.record_set_slot(cx, slot, action, peer));
        }
        self.apply_set_slot(slot, action)?;
        self.changed(now_ms)
    }

    /// CLUSTER SETSLOT from this replica's primary. It is ignored if it does not fit this node's view, which the bus corrects.
    pub fn set_slot_of_primary(&mut self, now_ms: i64, slot: Slot, action: SetSlot<'_>) {
        self.env.now_ms = now_ms;
        if !self.is_lossless()
            && self.me().primary.is_some()
            && self.apply_set_slot(slot, action).is_ok()
        {
            self.env.save_by_tick();
            self.env.check_health_soon();
        }
    }

    /// Validates a CLUSTER SETSLOT for this node's replica group, and returns the node that it names.
    fn set_slot_peer(&self, slot: Slot, action: SetSlot<'_>) -> Result<NodeKey, ErrorReply> {
        let primary = self.members.primary_of(self.members.myself);
        let is_ours = self.owner(slot) == Some(primary);
        // The membership record checks the owner itself, since this node's copy may be behind.
        let checks_owner = !self.is_lossless();
        match action {
            SetSlot::Migrating(_) if checks_owner && !is_ours => {
                Err(ErrorReply::not_the_owner(slot))
            }
            SetSlot::Importing(_) if checks_owner && is_ours => {
                Err(ErrorReply::already_the_owner(slot))
            }
            SetSlot::Migrating(id) | SetSlot::Importing(id) => {
                let key = self.find(id);
                self.members
                    .only_primary(key.ok_or_else(|| ErrorReply::setslot_unknown_node(id))?)
            }
            SetSlot::Stable { .. } => Ok(primary),
            SetSlot::Node { id, keys } => {
                let key = self.find(id).ok_or_else(|| ErrorReply::unknown_node(id))?;
                match self.members.only_primary(key)? != primary && is_ours && keys > 0 {
                    true => Err(ErrorReply::slot_has_keys(slot)),
                    false => Ok(key),
                }
            }
        }
    }

    fn apply_set_slot(&mut self, slot: Slot, action: SetSlot<'_>) -> Result<(), ErrorReply> {
        let peer = self.set_slot_peer(slot, action)?;
        match action {
            SetSlot::Migrating(_) => drop(self.members.migrating.insert(slot, peer)),
            SetSlot::Importing(_) => {
                self.members.importing.insert(slot, peer);
                self.with_jobs(self.env.now_ms, |jobs, cx| jobs.forget_copies_in(cx, slot));
            }
            SetSlot::Stable { .. } => self.members.close_slot(slot),
            SetSlot::Node { .. } if self.me().is_replica() => {
                self.members.assign_on_replica(&mut self.env, slot, peer)
            }
            SetSlot::Node { keys, .. } => self.assign(slot, peer, keys),
        }
        Ok(())
    }

    fn assign(&mut self, slot: Slot, key: NodeKey, keys: usize) {
        let (was_mine, is_mine) = (
            self.owner(slot) == Some(self.members.myself),
            key == self.members.myself,
        );
        if keys == 0 {
            self.members.migrating.remove(&slot);
        }
        self.members.unbind(&mut self.env, slot);
        self.members.bind(&mut self.env, slot, key);
        if was_mine
            && !is_mine
            && self.me().slot_count == 0
            && self.env.settings.allow_replica_migration
        {
            let name = self.members.nodes[key].name_for_log();
            self.env.note(
                log::Level::Info,
                format!(
                    "Configuration change detected. Reconfiguring myself as a replica of {name}"
                ),
            );
            self.replicate_from(key);
            self.env.save_durably();
        }
        if is_mine && self.members.importing.remove(&slot).is_some() {
            if self.members.bump_epoch(&mut self.env) {
                self.env.note(
                    log::Level::Info,
                    format!("configEpoch updated after importing slot {slot}"),
                );
            }
            self.env.todo.pong = true; // one for all slots of this turn
        }
    }

    /// CLUSTER BUMPEPOCH: whether the epoch has changed, and the epoch that this node has now.
    pub fn bump(&mut self, now_ms: i64) -> (bool, u64) {
        self.env.now_ms = now_ms;
        (
            !self.is_lossless() && self.members.bump_epoch(&mut self.env),
            self.me().config_epoch,
        )
    }

    /// CLUSTER SET-CONFIG-EPOCH.
    pub fn set_config_epoch(&mut self, now_ms: i64, epoch: i64) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        let Ok(wanted) = u64::try_from(epoch) else {
            return Err(ErrorReply::invalid_config_epoch(epoch));
        };
        if self.members.nodes.len() > 1 {
            return Err(ErrorReply::CONFIG_EPOCH_NOT_ALONE);
        }
        if self.me().config_epoch != 0 {
            return Err(ErrorReply::CONFIG_EPOCH_IS_SET);
        }
        self.members.me_mut().config_epoch = wanted;
        self.members.current_epoch = self.members.current_epoch.max(wanted);
        self.env.note(
            log::Level::Info,
            format!("configEpoch set to {epoch} via CLUSTER SET-CONFIG-EPOCH"),
        );
        self.changed(now_ms)
    }

    /// CLUSTER SAVECONFIG: the turn saves, and the answer waits for that.
    pub fn save_config(&mut self, now_ms: i64) {
        self.env.now_ms = now_ms;
        self.env.save_durably();
        self.lossless.save_again(&self.env);
    }

    /// CLUSTER MEET. `port_text` is the port as the client wrote it.
    pub fn meet(
        &mut self,
        now_ms: i64,
        ip: &[u8],
        port_text: &[u8],
        port: i64,
        bus_port: i64,
    ) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        let port_of = |port: i64| u16::try_from(port).ok().filter(|port| *port != 0);
        let (Some(ip_text), Some(port), Some(bus_port)) =
            (literal(ip), port_of(port), port_of(bus_port))
        else {
            return Err(ErrorReply::meet_address(ip, port_text));
        };
        let address = Address::of_wire(ip_text, port, 0, bus_port, self.env.settings.tls);
        self.members
            .start_handshake(&mut self.env, address, NodeFlags::MEET);
        Ok(())
    }

    /// CLUSTER FORGET.
    pub fn forget_node(&mut self, now_ms: i64, id: &[u8]) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        let Some(key) = self.find(id) else {
            // Another node may have passed the FORGET on already.
            return match NodeId::parse(id) {
                Some(id) if self.members.is_forgotten(&self.env, &id) => Ok(()),
                _ => Err(ErrorReply::unknown_node(id)),
            };
        };
        if key == self.members.myself {
            return Err(ErrorReply::FORGET_MYSELF);
        }
        if self.me().is_replica() && self.me().primary == Some(key) {
            return Err(ErrorReply::FORGET_PRIMARY);
        }
        if self.is_new_owner(key, now_ms) {
            return Err(ErrorReply::FORGET_NEW_OWNER);
        }
        match self.is_lossless() {
            true => self.lossless.record_forget(self.members.nodes[key].id),
            false => self.forget(key, FORGET_MS),
        }
        Ok(())
    }

    /// CLUSTER REPLICATE.
    pub fn replicate(&mut self, now_ms: i64, id: &[u8], has_keys: bool) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        let key = self.find(id).ok_or_else(|| ErrorReply::unknown_node(id))?;
        if key == self.members.myself {
            return Err(ErrorReply::REPLICATE_MYSELF);
        }
        if self.members.nodes[key].is_replica() {
            return Err(ErrorReply::REPLICATE_REPLICA);
        }
        let me = self.me();
        if me.is_primary()
            && (me.slot_count > 0
                || has_keys
                || self.lossless.may_gain_slots()
                || self
                    .lossless
                    .is_recorded_primary(&self.members, self.members.myself))
        {
            return Err(ErrorReply::REPLICATE_NOT_EMPTY);
        }
        if me.primary != Some(key) {
            self.lossless.leave_group(&mut self.env);
        }
        self.replicate_from(key);
        self.changed(now_ms)
    }

    /// CLUSTER FAILOVER.
    pub fn failover(&mut self, now_ms: i64, how: Failover) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        if how == Failover::Takeover && self.with_lossless(|it, cx| it.record_takeover(cx)) {
            return Ok(());
        }
        if !self.me().is_replica() {
            return Err(ErrorReply::CLUSTER_FAILOVER_OF_PRIMARY);
        }
        if how == Failover::Force {
            self.lossless.check_in_sync(&self.env)?;
        }
        let primary = self.me().primary;
        let primary = primary.ok_or(ErrorReply::FAILOVER_UNKNOWN_PRIMARY)?;
        let node = &self.members.nodes[primary];
        if how == Failover::Plain && (node.has_failed() || node.outbound.is_none()) {
            return Err(ErrorReply::FAILOVER_PRIMARY_DOWN);
        }
        let text = match how {
            Failover::Plain => "Manual failover user request accepted.",
            Failover::Force => "Forced failover user request accepted.",
            Failover::Takeover => "Taking over the master (user request).",
        };
        self.env.note(log::Level::Info, text.to_owned());
        if how == Failover::Takeover {
            self.end_manual_failover();
            self.members.bump_epoch(&mut self.env);
            self.take_over();
        } else {
            self.start_manual_failover(primary, how == Failover::Force);
        }
        Ok(())
    }

    /// CLUSTER RESET.
    pub fn reset(&mut self, now_ms: i64, is_hard: bool, has_keys: bool) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        if !self.me().is_replica() && has_keys {
            return Err(ErrorReply::RESET_NOT_EMPTY);
        }
        if self.me().is_replica() {
            self.with_jobs(self.env.now_ms, |jobs, cx| jobs.forget_tracked(cx));
            self.members
                .set_as_primary(&mut self.env, self.members.myself);
            self.env.act(Action::StopReplicating);
            self.env.act(Action::DropAllKeys);
        } else {
            self.env.act(Action::DropSharedCatalog);
        }
        self.members.close_slots(&mut self.env);
        self.end_manual_failover();
        self.drop_election();
        for key in self.members.nodes.keys() {
            self.members.unbind_all(&mut self.env, key);
        }
        for key in self.members.nodes.keys() {
            if key != self.members.myself {
                self.members.remove_node(&mut self.env, key);
            }
        }
        self.members.clear_forgotten();
        self.rebalance = Default::default();
        if is_hard {
            (self.members.current_epoch, self.last_vote_epoch) = (0, 0);
            let id = NodeId::random(&mut self.env.random);
            let shard_id = NodeId::random(&mut self.env.random);
            self.members.nodes.rename(self.members.myself, id);
            let me = self.members.me_mut();
            (me.config_epoch, me.shard_id) = (0, shard_id);
            self.env.note(
                log::Level::Info,
                "configEpoch set to 0 via CLUSTER RESET HARD".to_owned(),
            );
            self.env
                .note(log::Level::Info, format!("Node hard reset, now I'm {id}"));
        }
        self.with_lossless(|it, cx| it.reset(cx));
        self.env.save_durably();
        self.env.check_health_soon();
        Ok(())
    }

    /// CLUSTER COUNT-FAILURE-REPORTS.
    pub fn failure_reports(&mut self, now_ms: i64, id: &[u8]) -> Result<usize, ErrorReply> {
        self.env.now_ms = now_ms;
        let key = self.find(id).ok_or_else(|| ErrorReply::unknown_node(id))?;
        Ok(self.members.report_count(&self.env, key))
    }

    /// The node of that name as a client has written it.
    pub fn find(&self, id: &[u8]) -> Option<NodeKey> {
        self.members.nodes.find(&NodeId(id.try_into().ok()?))
    }

    fn changed(&mut self, now_ms: i64) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        self.env.save_soon();
        self.env.check_health_soon();
        Ok(())
    }
}
