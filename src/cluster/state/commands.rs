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
use crate::base::slot::Slot;
use crate::resp::ErrorReply;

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
    Stable,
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
            self.now_ms = now_ms;
            return self.record_added_slots(self.checked_slots(ranges, |_, _| None)?);
        }
        let is_busy = |cluster: &Self, slot| {
            let owner = cluster.owner(slot);
            owner.is_some().then(|| ErrorReply::slot_is_busy(slot))
        };
        for slot in self.checked_slots(ranges, is_busy)?.iter() {
            self.importing.remove(&slot);
            self.bind(slot, self.myself);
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
        self.now_ms = now_ms;
        if self.is_lossless() {
            self.record_deleted_slots(slots);
            return Ok(());
        }
        for slot in slots.iter() {
            self.importing.remove(&slot);
            self.unbind(slot);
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

    /// Whether SETSLOT NODE depends on the slot's keys here: this node owns the slot, or is moving it away.
    pub fn may_hold_keys(&self, slot: Slot) -> bool {
        self.owner(slot) == Some(self.myself) || self.migrating.contains_key(&slot)
    }

    /// Whether clients can write new keys of the slot here: this node owns it, and is not moving it away.
    pub fn may_gain_keys(&self, slot: Slot) -> bool {
        self.owner(slot) == Some(self.myself) && !self.migrating.contains_key(&slot)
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
        self.now_ms = now_ms;
        self.check_set_slot(slot, action)?;
        if self.is_lossless() {
            return self.record_set_slot(slot, action, self.set_slot_peer(slot, action)?);
        }
        self.apply_set_slot(slot, action)?;
        self.changed(now_ms)
    }

    /// CLUSTER SETSLOT from this replica's primary. It is ignored if it does not fit this node's view, which the bus corrects.
    pub fn set_slot_of_primary(&mut self, now_ms: i64, slot: Slot, action: SetSlot<'_>) {
        self.now_ms = now_ms;
        if !self.is_lossless()
            && self.me().primary.is_some()
            && self.apply_set_slot(slot, action).is_ok()
        {
            self.save_by_tick();
            self.check_health_soon();
        }
    }

    /// Validates a CLUSTER SETSLOT for this node's replica group, and returns the node that it names.
    fn set_slot_peer(&self, slot: Slot, action: SetSlot<'_>) -> Result<NodeKey, ErrorReply> {
        let primary = self.primary_of(self.myself);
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
                self.only_primary(key.ok_or_else(|| ErrorReply::setslot_unknown_node(id))?)
            }
            SetSlot::Stable => Ok(primary),
            SetSlot::Node { id, keys } => {
                let key = self.find(id).ok_or_else(|| ErrorReply::unknown_node(id))?;
                match self.only_primary(key)? != primary && is_ours && keys > 0 {
                    true => Err(ErrorReply::slot_has_keys(slot)),
                    false => Ok(key),
                }
            }
        }
    }

    fn apply_set_slot(&mut self, slot: Slot, action: SetSlot<'_>) -> Result<(), ErrorReply> {
        let peer = self.set_slot_peer(slot, action)?;
        match action {
            SetSlot::Migrating(_) => drop(self.migrating.insert(slot, peer)),
            SetSlot::Importing(_) => {
                self.importing.insert(slot, peer);
                self.with_jobs(self.now_ms, |jobs, cx| jobs.forget_copies_in(cx, slot));
            }
            SetSlot::Stable => self.close_slot(slot),
            SetSlot::Node { .. } if self.me().is_replica() => self.assign_on_replica(slot, peer),
            SetSlot::Node { keys, .. } => self.assign(slot, peer, keys),
        }
        Ok(())
    }

    fn assign_on_replica(&mut self, slot: Slot, key: NodeKey) {
        let primary = self.primary_of(self.myself);
        self.migrating.remove(&slot);
        if key == primary {
            self.importing.remove(&slot);
        }
        // The loss of the last slot is left to the new owner's claim, on which this replica follows that node.
        if self.owner(slot) != Some(primary) || self.nodes[primary].slot_count > 1 {
            self.unbind(slot);
            self.bind(slot, key);
        }
    }

    fn assign(&mut self, slot: Slot, key: NodeKey, keys: usize) {
        let (was_mine, is_mine) = (self.owner(slot) == Some(self.myself), key == self.myself);
        if keys == 0 {
            self.migrating.remove(&slot);
        }
        self.unbind(slot);
        self.bind(slot, key);
        if was_mine
            && !is_mine
            && self.me().slot_count == 0
            && self.settings.allow_replica_migration
        {
            let name = self.nodes[key].name_for_log();
            self.note(
                log::Level::Info,
                format!(
                    "Configuration change detected. Reconfiguring myself as a replica of {name}"
                ),
            );
            self.replicate_from(key);
            self.save_durably();
        }
        if is_mine && self.importing.remove(&slot).is_some() {
            if self.bump_epoch() {
                self.note(
                    log::Level::Info,
                    format!("configEpoch updated after importing slot {slot}"),
                );
            }
            self.todo.pong = true; // one for all slots of this turn
        }
    }

    /// CLUSTER BUMPEPOCH: whether the epoch has changed, and the epoch that this node has now.
    pub fn bump(&mut self, now_ms: i64) -> (bool, u64) {
        self.now_ms = now_ms;
        (
            !self.is_lossless() && self.bump_epoch(),
            self.me().config_epoch,
        )
    }

    /// CLUSTER SET-CONFIG-EPOCH.
    pub fn set_config_epoch(&mut self, now_ms: i64, epoch: i64) -> Result<(), ErrorReply> {
        self.now_ms = now_ms;
        let Ok(wanted) = u64::try_from(epoch) else {
            return Err(ErrorReply::invalid_config_epoch(epoch));
        };
        if self.nodes.len() > 1 {
            return Err(ErrorReply::CONFIG_EPOCH_NOT_ALONE);
        }
        if self.me().config_epoch != 0 {
            return Err(ErrorReply::CONFIG_EPOCH_IS_SET);
        }
        self.me_mut().config_epoch = wanted;
        self.current_epoch = self.current_epoch.max(wanted);
        self.note(
            log::Level::Info,
            format!("configEpoch set to {epoch} via CLUSTER SET-CONFIG-EPOCH"),
        );
        self.changed(now_ms)
    }

    /// CLUSTER SAVECONFIG: the turn saves, and the answer waits for that.
    pub fn save_config(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        self.save_durably();
        self.save_lossless_again();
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
        self.now_ms = now_ms;
        let port_of = |port: i64| u16::try_from(port).ok().filter(|port| *port != 0);
        let (Some(ip_text), Some(port), Some(bus_port)) =
            (literal(ip), port_of(port), port_of(bus_port))
        else {
            return Err(ErrorReply::meet_address(ip, port_text));
        };
        let address = Address::of_wire(ip_text, port, 0, bus_port, self.settings.tls);
        self.start_handshake(address, NodeFlags::MEET);
        Ok(())
    }

    /// CLUSTER FORGET.
    pub fn forget_node(&mut self, now_ms: i64, id: &[u8]) -> Result<(), ErrorReply> {
        self.now_ms = now_ms;
        let Some(key) = self.find(id) else {
            // Another node may have passed the FORGET on already.
            return match NodeId::parse(id) {
                Some(id) if self.is_forgotten(&id) => Ok(()),
                _ => Err(ErrorReply::unknown_node(id)),
            };
        };
        if key == self.myself {
            return Err(ErrorReply::FORGET_MYSELF);
        }
        if self.me().is_replica() && self.me().primary == Some(key) {
            return Err(ErrorReply::FORGET_PRIMARY);
        }
        match self.is_lossless() {
            true => self.record_forget(self.nodes[key].id),
            false => self.forget(key, FORGET_MS),
        }
        Ok(())
    }

    /// CLUSTER REPLICATE.
    pub fn replicate(&mut self, now_ms: i64, id: &[u8], has_keys: bool) -> Result<(), ErrorReply> {
        self.now_ms = now_ms;
        let key = self.find(id).ok_or_else(|| ErrorReply::unknown_node(id))?;
        if key == self.myself {
            return Err(ErrorReply::REPLICATE_MYSELF);
        }
        if self.nodes[key].is_replica() {
            return Err(ErrorReply::REPLICATE_REPLICA);
        }
        let me = self.me();
        if me.is_primary()
            && (me.slot_count > 0 || has_keys || self.is_recorded_primary(self.myself))
        {
            return Err(ErrorReply::REPLICATE_NOT_EMPTY);
        }
        if me.primary != Some(key) {
            self.leave_group();
        }
        self.replicate_from(key);
        self.changed(now_ms)
    }

    /// CLUSTER FAILOVER.
    pub fn failover(&mut self, now_ms: i64, how: Failover) -> Result<(), ErrorReply> {
        self.now_ms = now_ms;
        if how == Failover::Takeover && self.record_takeover() {
            return Ok(());
        }
        if !self.me().is_replica() {
            return Err(ErrorReply::CLUSTER_FAILOVER_OF_PRIMARY);
        }
        if how == Failover::Force {
            self.check_in_sync()?;
        }
        let primary = self.me().primary;
        let primary = primary.ok_or(ErrorReply::FAILOVER_UNKNOWN_PRIMARY)?;
        let node = &self.nodes[primary];
        if how == Failover::Plain && (node.has_failed() || node.outbound.is_none()) {
            return Err(ErrorReply::FAILOVER_PRIMARY_DOWN);
        }
        let text = match how {
            Failover::Plain => "Manual failover user request accepted.",
            Failover::Force => "Forced failover user request accepted.",
            Failover::Takeover => "Taking over the master (user request).",
        };
        self.note(log::Level::Info, text.to_owned());
        if how == Failover::Takeover {
            self.end_manual_failover();
            self.bump_epoch();
            self.take_over();
        } else {
            self.start_manual_failover(primary, how == Failover::Force);
        }
        Ok(())
    }

    /// CLUSTER RESET.
    pub fn reset(&mut self, now_ms: i64, is_hard: bool, has_keys: bool) -> Result<(), ErrorReply> {
        self.now_ms = now_ms;
        if !self.me().is_replica() && has_keys {
            return Err(ErrorReply::RESET_NOT_EMPTY);
        }
        if self.me().is_replica() {
            self.with_jobs(self.now_ms, |jobs, cx| jobs.forget_tracked(cx));
            self.set_as_primary(self.myself);
            self.act(Action::StopReplicating);
            self.act(Action::DropAllKeys);
        } else {
            self.act(Action::DropSharedCatalog);
        }
        self.close_slots();
        self.end_manual_failover();
        self.drop_election();
        for key in self.nodes.keys() {
            self.unbind_all(key);
        }
        for key in self.nodes.keys() {
            if key != self.myself {
                self.remove_node(key);
            }
        }
        self.clear_forgotten();
        self.reset_lossless();
        self.rebalance = Default::default();
        if is_hard {
            (self.current_epoch, self.last_vote_epoch) = (0, 0);
            let id = NodeId::random(&mut self.random);
            let shard_id = NodeId::random(&mut self.random);
            self.nodes.rename(self.myself, id);
            let me = self.me_mut();
            (me.config_epoch, me.shard_id) = (0, shard_id);
            self.note(
                log::Level::Info,
                "configEpoch set to 0 via CLUSTER RESET HARD".to_owned(),
            );
            self.note(log::Level::Info, format!("Node hard reset, now I'm {id}"));
        }
        self.save_durably();
        self.check_health_soon();
        Ok(())
    }

    /// CLUSTER COUNT-FAILURE-REPORTS.
    pub fn failure_reports(&mut self, now_ms: i64, id: &[u8]) -> Result<usize, ErrorReply> {
        self.now_ms = now_ms;
        let key = self.find(id).ok_or_else(|| ErrorReply::unknown_node(id))?;
        Ok(self.report_count(key))
    }

    /// The node of that name as a client has written it.
    pub fn find(&self, id: &[u8]) -> Option<NodeKey> {
        self.nodes.find(&NodeId(id.try_into().ok()?))
    }

    fn only_primary(&self, key: NodeKey) -> Result<NodeKey, ErrorReply> {
        match self.nodes[key].is_replica() {
            true => Err(ErrorReply::SETSLOT_TARGET_REPLICA),
            false => Ok(key),
        }
    }

    fn changed(&mut self, now_ms: i64) -> Result<(), ErrorReply> {
        self.now_ms = now_ms;
        self.save_soon();
        self.check_health_soon();
        Ok(())
    }
}
