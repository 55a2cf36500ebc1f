//! The queue of actions and replies that wait until nodes.conf is saved.
//!
//! No node, client or data core may learn of a change that a crash could undo. So everything that the state machine decides
//! after a durable save waits for that save, and then happens in its original order.

use std::sync::Arc;

use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::{Action, Save, SlotMap};
use slotwise_shard::mesh::message::CoreAsk;

use super::Bus;
use super::health::Stall;
use super::writer::{FileWriter, SaveQueue};

type Call = Box<dyn FnOnce(&mut Bus, &mut Context)>;

enum Held {
    Action(Action),
    /// A reply, or a message to the cores that must follow the slot maps before it.
    Call(Call),
}

/// The saves of nodes.conf, and what waits for them.
pub(super) struct Saves {
    writer: FileWriter,
    held: SaveQueue<Held>,
    /// Replies that have passed `held` and wait for a save that is not durable, which holds nothing else.
    replies: SaveQueue<Call>,
    /// The sequence number of the last durable save.
    last_durable: u64,
    /// The number of held actions that change the role.
    role_changes: usize,
    stall: Stall,
    /// The last map that the state machine has sent to the cores, and whether a stall has replaced it.
    map: Option<(Arc<SlotMap>, bool)>,
}

impl Saves {
    pub fn new(writer: FileWriter) -> Self {
        Saves {
            writer,
            held: SaveQueue::new(),
            replies: SaveQueue::new(),
            last_durable: 0,
            role_changes: 0,
            stall: Stall::default(),
            map: None,
        }
    }

    pub fn submit(&mut self, save: Save) {
        let sequence = self.writer.submit(save.text.into_bytes(), save.is_durable);
        if save.is_durable {
            self.last_durable = sequence;
        }
    }

    /// Whether a new action would have to wait.
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty() || self.writer.completed() < self.last_durable
    }

    /// Whether the state machine has a role that replication has not been told of.
    pub fn holds_role_change(&self) -> bool {
        self.role_changes > 0
    }

    /// Notes the state machine's new map, and returns the previous one.
    pub fn on_published(&mut self, map: &Arc<SlotMap>) -> Option<Arc<SlotMap>> {
        self.map.replace((map.clone(), false)).map(|old| old.0)
    }

    /// The state machine's last map, or its replacement during a stall.
    pub fn current_map(&self) -> Option<Arc<SlotMap>> {
        self.map.as_ref().map(|(map, is_down)| match is_down {
            true => Arc::new(map.to_down()),
            false => map.clone(),
        })
    }

    /// Returns how long actions have been held with no save completing. Called once per tick.
    ///
    /// Pongs are among them, so after the node timeout this node may have been replaced. It then answers CLUSTERDOWN until it
    /// has caught up, as in a partition.
    pub fn check_stall(&mut self, cx: &mut Context, has_peers: bool) -> i64 {
        let completed = Some(self.writer.completed()).filter(|done| *done < self.last_durable);
        let (stalled_ms, is_holding) = (self.stall.tick(completed), self.is_holding());
        match &mut self.map {
            Some((map, is_down @ false))
                if has_peers && stalled_ms > cx.config.cluster_node_timeout_ms =>
            {
                *is_down = true;
                cx.ask_all(CoreAsk::TakeSlotMap(Arc::new(map.to_down())), None);
            }
            Some((map, is_down @ true)) if !is_holding => {
                *is_down = false;
                cx.ask_all(CoreAsk::TakeSlotMap(map.clone()), None);
            }
            _ => {}
        }
        stalled_ms
    }

    /// The number of completed saves, if another is running.
    pub fn progress(&self) -> Option<u64> {
        Some(self.writer.completed()).filter(|done| *done < self.writer.submitted())
    }

    /// Whether the last check has found a stall.
    pub fn is_stalled(&self) -> bool {
        self.stall.ms > 0
    }
}

fn changes_role(action: &Action) -> bool {
    matches!(action, Action::Replicate { .. } | Action::StopReplicating)
}

impl Bus {
    /// Queues an action of the state machine behind the last durable save.
    pub(super) fn queue_action(&mut self, action: Action) {
        if let (Action::DropKeys(slots), Some(lost)) = (&action, &mut self.lost_at_startup) {
            *lost = lost.iter().chain(slots.iter()).collect();
        }
        if let Action::PublishMap(_) = action {
            self.cache.clear();
        }
        let saves = &mut self.saves;
        saves.role_changes += usize::from(changes_role(&action));
        saves.held.push(saves.last_durable, Held::Action(action));
    }

    /// Calls `then` after the durable saves and the actions so far: at once if there are none.
    pub(super) fn defer(
        &mut self,
        cx: &mut Context,
        then: impl FnOnce(&mut Bus, &mut Context) + 'static,
    ) {
        let saves = &mut self.saves;
        match saves.is_holding() {
            true => saves
                .held
                .push(saves.last_durable, Held::Call(Box::new(then))),
            false => then(self, cx),
        }
    }

    /// Ends the turn in which a command has run. Calls `reply` when the turn's changes are saved and its actions performed,
    /// with the broadcast of the new slot map if there is one.
    pub fn commit(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        reply: impl FnOnce(&mut Bus, &mut Context, Option<u64>) + 'static,
    ) {
        self.defer(cx, |bus, _| bus.map_round = None);
        let before = self.saves.writer.submitted();
        self.end_turn(cx, replication);
        let save = self.saves.writer.submitted();
        self.defer(cx, move |bus, cx| {
            let round = bus.map_round.take();
            if save == before || save <= bus.saves.writer.completed() {
                return reply(bus, cx, round);
            }
            bus.saves
                .replies
                .push(save, Box::new(move |bus, cx| reply(bus, cx, round)));
        });
    }

    /// Performs everything whose save is complete. Returns whether there was anything.
    pub(super) fn release_saved(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
    ) -> bool {
        let (completed, mut has_released) = (self.saves.writer.completed(), false);
        while let Some(held) = self.saves.held.pop(completed) {
            has_released = true;
            match held {
                Held::Action(action) => {
                    self.saves.role_changes -= usize::from(changes_role(&action));
                    self.perform(cx, replication, action);
                }
                Held::Call(then) => then(self, cx),
            }
        }
        while let Some(reply) = self.saves.replies.pop(completed) {
            reply(self, cx);
        }
        has_released
    }

    /// Blocks until nodes.conf is up to date, or the disk is full. For startup and shutdown only.
    pub fn flush(&self) {
        self.saves.writer.flush();
    }
}
