//! MIGRATE as a core performs it. Values are copied while the core holds the shards, sent while other requests run, and deleted
//! in another step, unless they have changed since they were copied.
//!
//! `commands/data/generic/key_copy.rs` copies and deletes the keys; `target_links.rs` has the connections to the other servers; `migrate_wait.rs`
//! explains the waits of lossless mode.

use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use crate::net::{Awaited, Connection};
use slotwise_commands::data::generic::key_copy::{Answer, KeyCopy, Progress, TRIES_UNLOCKED};
use slotwise_dispatch::client::Migration;
use slotwise_dispatch::distributed::KeyMove;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::locks::Guard;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::replication::commit::Dependency;
use slotwise_shard::transaction::Owners;
use slotwise_store::persistence::aof::journal::ShardMask;

use crate::cluster::migrate_wait::lock_writers;
use crate::context::{Context, Held, begin_unit_on};
use crate::core::{Core, TICK_MS};
use crate::output::commit_gates::CommitGated;
use crate::output::journal_gates::{JournalGated, JournalWait};
use crate::persistence::log::end_unit_on;
use crate::request::suspend::Continuation;
use crate::transaction::multi::Exec;
use crate::transaction::pending::ShardsTask;

/// How soon the next MIGRATE follows where a tool moves a slot, nanoseconds: on this machine or one beside it.
const SPIN_NS: u64 = 200_000;

/// How long a pause waits for running MIGRATEs. Their targets may be down, or paused themselves.
const DRAIN_MS: i64 = 2000;

/// Keeps the core awake after a MIGRATE. A tool that moves a slot sends the next MIGRATE as soon as it has the reply, thousands
/// of times, and most of that time is spent on falling asleep and waking up. So once one MIGRATE has followed another this
/// quickly, the core polls for the next one instead of sleeping, for no longer than that.
#[derive(Default)]
pub(crate) struct SpinAfterMigrate {
    /// Ticks until which the next MIGRATE would count as following quickly.
    soon: u64,
    /// Ticks until which the core stays awake.
    until: u64,
}

impl SpinAfterMigrate {
    /// A MIGRATE that began at `begun` has been answered.
    fn begin(&mut self, begun: u64, now: u64, length: u64) {
        let was_soon = begun < self.soon;
        self.soon = now + length;
        self.until = if was_soon { self.soon } else { 0 };
    }

    /// Stops, since the core has something else to wait for.
    fn end(&mut self) {
        self.until = 0;
    }

    /// Whether the core stays awake.
    #[inline]
    pub fn is_on(&self, now: u64) -> bool {
        now < self.until
    }
}

/// Keys on their way to other servers.
#[derive(Default)]
pub(crate) struct Migrations {
    /// Running MIGRATEs, by the index of the connection's place.
    under_way: HashMap<u32, Box<Migrating>>,
    /// Keeps the core awake for the next MIGRATE.
    spin: SpinAfterMigrate,
    /// Connections whose MIGRATE continues copying in the next turn.
    copying: Vec<Place>,
    /// Connections whose MIGRATE waits for another MIGRATE, or for the end of a pause.
    waiting: Vec<Place>,
    /// The hash slot of each MIGRATE, until it ends. Those that wait for their shards are not in `under_way`.
    slots: Vec<Weak<Slot>>,
    /// During a pause, no key is deleted from this time on.
    drain_until_ms: i64,
}

impl Migrations {
    /// The arguments of a connection's running MIGRATE.
    pub fn request_of(&self, place: Place) -> &Migration {
        self.under_way[&place.index].copy.request()
    }

    /// Continues a MIGRATE that has waited for distributed queries, or an EXEC that has waited for a commit.
    pub fn resume(&mut self, place: Place) {
        self.copying.push(place);
    }

    /// A pause begins. Running MIGRATEs may finish, so that a manual failover leaves no key on two nodes.
    pub fn begin_drain(&mut self, now_ms: i64) {
        self.drain_until_ms = now_ms + DRAIN_MS;
    }

    /// Whether no MIGRATE can delete a key before the end of the pause.
    pub fn is_drained(&self, now_ms: i64) -> bool {
        self.slots.iter().all(|it| it.strong_count() == 0)
            || now_ms >= self.drain_until_ms && !self.under_way.values().any(|it| it.keeps_shards)
    }

    /// Whether a MIGRATE may still delete keys of a slot that is being handed off. The new owner would keep them.
    pub fn delays_handoff(&self, cx: &Context) -> bool {
        let mut slots = self.slots.iter().filter_map(Weak::upgrade);
        let map = cx.slots.map().map(|map| map.facts());
        map.is_some_and(|map| map.is_handing_off && slots.any(|it| map.held.contains(*it)))
    }

    /// Retries the MIGRATEs that wait.
    pub fn tick(&mut self) {
        self.copying.append(&mut self.waiting);
    }

    /// Whether no MIGRATE is running.
    pub fn is_idle(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Whether a MIGRATE continues copying in the next turn.
    pub fn copies(&self) -> bool {
        !self.copying.is_empty()
    }

    /// Whether the core stays awake for the next MIGRATE. `now` is in ticks.
    #[inline]
    pub fn spins(&self, now: u64) -> bool {
        self.spin.is_on(now)
    }
}

/// A running MIGRATE.
pub(crate) struct Migrating {
    copy: KeyCopy,
    turn: KeyMove,
    slot: Arc<Slot>,
    command: &'static Registered,
    args: OwnedArgs,
    /// Clock ticks when it began.
    begun: u64,
    /// What the other server has replied to the keys sent.
    answer: Option<Answer>,
    /// Shards that the core keeps until the other server has answered.
    held: Held,
    /// Whether it does so: within EXEC, or outside lossless mode for a key that keeps changing.
    keeps_shards: bool,
    /// What stops the writers of such a key in lossless mode.
    locks: Option<Guard>,
    exec: Option<Box<Exec>>,
}

impl Core {
    /// MIGRATE: gathers the shards of its keys and copies the values.
    pub(crate) fn migrate(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        what: Migration,
        exec: Option<Box<Exec>>,
    ) {
        self.migrations.spin.end();
        // A request that arrives after a failover must not overwrite what was written since.
        let is_fenced = !what.copy && self.cx.links.lossless.tracked_term().is_some();
        let source = (self.cx.slots.map().zip(what.keys.front()))
            .filter(|(map, key)| {
                is_fenced && (map.is_migrating(key_slot(key)) || map.is_split(key_slot(key)))
            })
            .map(|(map, _)| map.my_id());
        let is_primary = !self.cx.server.replication.is_replica.load(Relaxed);
        let slot = Arc::new(what.keys.front().map_or(0, |key| key_slot(key)));
        self.migrations.slots.retain(|it| it.strong_count() > 0);
        self.migrations.slots.push(Arc::downgrade(&slot));
        let mut migrating = Box::new(Migrating {
            copy: KeyCopy::new(what, exec.is_some(), is_primary, source),
            turn: KeyMove::enqueue(),
            slot,
            command,
            args: OwnedArgs::copy_of(args),
            begun: self.cx.clock.last(),
            answer: None,
            held: Held::new(),
            keeps_shards: exec.is_some(),
            locks: None,
            exec,
        });
        match &mut migrating.exec {
            Some(exec) => {
                let held = std::mem::take(&mut exec.held);
                connection.state.wait_for(Awaited::Task);
                self.migrate_held(connection, migrating, held);
            }
            None => self.gather_for(connection, migrating),
        }
    }

    /// Gathers the shards of its keys.
    fn gather_for(&mut self, connection: &mut Connection, migrating: Box<Migrating>) {
        let mut owners = Owners::new();
        for key in migrating.copy.keys() {
            self.cx.add_owner(&mut owners, key);
        }
        self.run_exclusive(connection, owners.to_vec(), ShardsTask::Migrate(migrating));
    }

    /// With the shards held: deletes the keys that have arrived, and copies those still to be sent. Returns `None` if the
    /// shards are kept.
    pub(crate) fn migrate_held(
        &mut self,
        connection: &mut Connection,
        mut migrating: Box<Migrating>,
        mut held: Held,
    ) -> Option<Held> {
        let (copy, place) = (&mut migrating.copy, connection.place);
        let is_paused = !migrating.keeps_shards
            && self.cx.pause.is_on()
            && self.cx.clock.steady_ms() >= self.migrations.drain_until_ms;
        if let Some(answer) = migrating.answer.take_if(|_| !is_paused) {
            let is_unit = begin_unit_on(&mut held);
            copy.take_answer(answer, &mut held);
            if is_unit {
                end_unit_on(&self.cx, &mut held);
            }
        }
        if !migrating.turn.may_proceed(migrating.exec.is_none()) {
            migrating
                .turn
                .subscribe(self.cx.callback(CoreMessage::Resume(place)));
            self.clients
                .suspended
                .suspend(connection, Continuation::Migrate);
            self.migrations.under_way.insert(place.index, migrating);
            return Some(held);
        }
        let follows_write = migrating.exec.as_ref().is_some_and(|exec| {
            exec.migrate_check
                .is_some_and(|check| check.follows_write(exec.queue.len()))
        });
        // A shard can lack the new slot map if that arrived during the EXEC, or has also brought new slots.
        let is_early = self.cx.slots.is_migration_unknown(*migrating.slot, &held)
            && !migrating.exec.as_ref().is_some_and(|it| it.changes_slots);
        let progress = match is_paused {
            _ if follows_write => Progress::Done(Err(ErrorReply::MIGRATE_AFTER_WRITE)),
            _ if is_early && migrating.exec.is_some() => Progress::Done(Err(ErrorReply::TRY_AGAIN)),
            true => Progress::Waiting,
            false if is_early => Progress::Copying,
            false => copy.advance(&connection.client.caller(), &mut held),
        };
        let mut dependency = Dependency::default();
        for shard in &held {
            dependency.merge(self.cx.read_dependency(shard, None));
        }
        connection.dependency.merge(dependency);
        match progress {
            Progress::Done(outcome) => {
                return self.end_migration(connection, migrating, held, outcome);
            }
            Progress::Waiting => {
                migrating.locks = None;
                self.migrations.waiting.push(place);
                self.cx
                    .cron
                    .bring_forward(self.cx.clock.steady_ms() + TICK_MS);
            }
            Progress::Copying => self.migrations.copying.push(place),
            Progress::Send(pieces, lines) => {
                let (cx, connections) = (&mut self.cx, &mut self.clients.connections);
                self.aof.flush_all(cx, &mut held); // the intents precede the keys
                let is_in_exec = migrating.exec.is_some();
                let awaits_commit = !is_in_exec && dependency.is_some();
                migrating.keeps_shards =
                    is_in_exec || !awaits_commit && copy.tries() > TRIES_UNLOCKED;
                if migrating.keeps_shards {
                    migrating.held = std::mem::take(&mut held);
                }
                let check = migrating.exec.as_ref().and_then(|exec| exec.migrate_check);
                // The journal needs no shard to commit the intents.
                let intents = JournalWait::Position(cx.journal().position_for(ShardMask::MAX));
                let is_durable = intents.is_over_at(cx.journal().watermark());
                if awaits_commit {
                    migrating.locks = lock_writers(cx, copy.keys(), copy.tries());
                    let condition = dependency.at(cx.covering_stamp());
                    let gated = CommitGated::Migration(place, pieces, lines);
                    match is_durable {
                        true => cx.await_commit(condition, gated, &migrating.held),
                        false => cx
                            .journal_gates
                            .push(intents, JournalGated::Outgoing(Some(condition), gated)),
                    }
                } else if check.is_some_and(|check| !check.may_send(cx)) {
                    self.target_links.fail_unsent(place);
                } else if !is_durable {
                    cx.journal_gates.push(
                        intents,
                        JournalGated::Outgoing(None, CommitGated::Migration(place, pieces, lines)),
                    );
                } else {
                    self.target_links.send_keys(
                        cx,
                        connections,
                        place,
                        copy.request(),
                        pieces,
                        lines,
                    );
                }
            }
        }
        connection.state.wait_for(Awaited::Task);
        let keeps = !migrating.held.is_empty();
        self.migrations.under_way.insert(place.index, migrating);
        (!keeps).then_some(held)
    }

    /// Replies, and resumes the connection.
    fn end_migration(
        &mut self,
        connection: &mut Connection,
        migrating: Box<Migrating>,
        held: Held,
        outcome: Result<&'static str, ErrorReply>,
    ) -> Option<Held> {
        let (command, begun, mut out) = (migrating.command, migrating.begun, Vec::new());
        match outcome {
            Ok(status) => Reply::new(&mut out, false).simple(status),
            Err(error) => self.cx.failed(command, &error, &mut out, 0),
        }
        let args = migrating.args.args(connection.client.caller());
        self.command_log
            .ran_since(&mut self.cx, command, &args, begun, 0);
        let length = self.cx.server.observatory.scale.ticks(SPIN_NS);
        self.migrations
            .spin
            .begin(begun, self.cx.clock.last(), length);
        match migrating.exec {
            Some(mut exec) => {
                exec.held = held;
                self.resume_exec(connection, exec, &out);
                None
            }
            None => {
                connection.state.end_wait(Awaited::Task);
                self.clients.finish_with(&mut self.cx, connection, &out);
                Some(held)
            }
        }
    }

    /// Continues the MIGRATEs that have their answer, and those that copy a large value.
    #[cold]
    pub(crate) fn continue_migrations(&mut self) {
        let answered = self
            .target_links
            .take_answers()
            .into_iter()
            .map(|(place, answer)| (place, Some(answer)));
        let copying = std::mem::take(&mut self.migrations.copying)
            .into_iter()
            .map(|place| (place, None));
        for (place, answer) in answered.chain(copying) {
            let Some(mut connection) = self.clients.connections.take(place) else {
                unreachable!("a connection keeps its place until its MIGRATE has ended");
            };
            let Some(mut migrating) = self.migrations.under_way.remove(&place.index) else {
                let Some(Continuation::Insertion(exec)) =
                    self.clients.suspended.begun.remove(&place.index)
                else {
                    unreachable!("it is an EXEC that has waited for a commit");
                };
                self.run_exclusive(&mut connection, self.cx.everyone(), exec);
                self.clients.put_back(&mut self.cx, connection);
                continue;
            };
            migrating.answer = answer.or(migrating.answer.take());
            let held = std::mem::take(&mut migrating.held);
            if held.is_empty() {
                self.gather_for(&mut connection, migrating);
            } else if let Some(held) = self.migrate_held(&mut connection, migrating, held) {
                self.release_shards(held);
            }
            self.clients.put_back(&mut self.cx, connection);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_stays_awake_only_once_migrates_follow_each_other_and_not_for_long() {
        let mut spin = SpinAfterMigrate::default();
        spin.begin(1000, 1100, 200);
        assert!(!spin.is_on(1100), "the first one says nothing");
        spin.begin(1200, 1250, 200);
        assert!(spin.is_on(1449) && !spin.is_on(1450));
        spin.end();
        assert!(!spin.is_on(1300));
        spin.begin(1700, 1800, 200);
        assert!(!spin.is_on(1800), "it came late");
    }
}
