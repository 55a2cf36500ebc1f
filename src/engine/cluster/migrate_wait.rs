//! Lossless mode: how MIGRATE waits until the values that it sends are committed.
//!
//! Nothing may await a commit while it holds a shard, because the commit can depend on a transaction that needs the shard. So the keys
//! can change meanwhile, and then MIGRATE tries again. If that keeps happening, it makes their writers wait.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::net::Connection;
use slotwise_commands::data::generic::key_copy::TRIES_UNLOCKED;
use slotwise_dispatch::client::Queued;
use slotwise_dispatch::spec::{Behavior, Flags};
use slotwise_foundation::base::clock::boot_ms;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::resp::request::Caller;
use slotwise_shard::mesh::locks::{Guard, Lock};
use slotwise_shard::replication::commit::{Condition, Dependency, Verdict};
use slotwise_store::keyspace::watch::WatchToken;

use crate::context::{Context, Held, shard_for};
use crate::core::Core;
use crate::output::commit_gates::CommitGated;
use crate::persistence::log::replicate;
use crate::request::suspend::Continuation;
use crate::transaction::multi::{Exec, forget_watch};
use crate::transaction::pending::ShardsTask;

/// Tries for which only the slot is locked. Writes that were admitted before the lock can still spoil the first ones.
const TRIES_SLOT_LOCKED: u32 = 3;

/// The locks for the try with this number. They cover the keys' whole slots, since scripts and compaction rules write keys that they do
/// not declare. Those may even be in another slot, so the last resort stops all such writers.
pub(super) fn lock_writers<'a>(
    cx: &Context,
    keys: impl Iterator<Item = &'a [u8]>,
    tries: u32,
) -> Option<Guard> {
    (tries > TRIES_UNLOCKED).then(|| {
        let slots: BTreeSet<_> = keys.map(key_slot).collect();
        let mut names: Vec<_> = slots.into_iter().map(Lock::against_slot_writes).collect();
        if tries > TRIES_UNLOCKED + TRIES_SLOT_LOCKED {
            names.push(Lock::against_undeclared_writes());
        }
        cx.links.locks.acquire(names)
    })
}

/// Keeps a transaction's MIGRATE from sending writes that a failover could undo. Earlier ones are committed before the transaction
/// begins. Its own cannot be committed before it ends, so a MIGRATE after one is refused.
#[derive(Clone, Copy)]
pub(crate) struct MigrateCheck {
    earlier_writes: Condition,
    /// The number of commands after the first one, other than MIGRATE, that may write.
    commands_after_write: usize,
}

impl MigrateCheck {
    /// Whether a command that may write has run, when this many are left.
    pub(super) fn follows_write(self, commands_left: usize) -> bool {
        commands_left < self.commands_after_write
    }

    /// Whether keys may be sent now. It is false once the lease has ended.
    pub(super) fn may_send(self, cx: &Context) -> bool {
        cx.links.lossless.verdict(self.earlier_writes, boot_ms()) == Verdict::Release
    }
}

/// The state of an EXEC that has released its shards to await the commit of the keys that it migrates.
pub(crate) struct CommitWait {
    condition: Condition,
    /// Tells whether the keys have changed since, so that the condition no longer covers them.
    token: Arc<WatchToken>,
    keys: Vec<(u32, Box<[u8]>)>,
    tries: u32,
    _locks: Option<Guard>,
}

impl CommitWait {
    /// Ends the wait of an EXEC that will not run.
    pub(crate) fn cancel(self, cx: &mut Context) {
        forget_watch(cx, self.token, self.keys);
    }
}

fn is_migrate(queued: &Queued) -> bool {
    queued.command.spec.flags.has(Flags::MOVES_KEYS)
}

fn commands_after_write(queue: &[Queued]) -> usize {
    let may_write = |it: &Queued| {
        it.command.spec.flags.any(Flags::CHANGES) && !is_migrate(it) && !it.command.publishes()
    };
    let first = queue.iter().position(may_write);
    first.map_or(0, |at| queue.len() - at - 1)
}

/// The keys of a transaction's MIGRATEs, in each database that can be selected by then. A SELECT may be refused when it runs.
fn migrated_keys(cx: &Context, queue: &[Queued], caller: Caller) -> Vec<(u32, Box<[u8]>)> {
    let (mut keys, mut databases) = (Vec::new(), Vec::new());
    if queue.iter().any(is_migrate) {
        databases.push(caller.db);
        for queued in queue {
            let args = queued.args(caller);
            if is_migrate(queued) {
                for key in queued.command.distinct_keys(&args) {
                    keys.extend(databases.iter().map(|&db| (db, key.bytes.into())));
                }
            } else if queued.command.is(Behavior::Select)
                && let Some(db) = parse_i64(args.get(1)).and_then(|it| u32::try_from(it).ok())
                && db < cx.config.databases
                && !databases.contains(&db)
            {
                databases.push(db);
            }
        }
    }
    keys
}

/// The condition for sending the present values of these keys; `None` if there is none.
fn condition_of(cx: &mut Context, held: &mut Held, keys: &[(u32, Box<[u8]>)]) -> Option<Condition> {
    let mut dependency = Dependency::default();
    for (_, key) in keys {
        let shard = shard_for(held, key).expect("EXEC holds the shards of its keys");
        replicate(cx, shard);
        dependency.merge(cx.read_dependency(shard, Some(key_slot(key))));
    }
    dependency
        .is_some()
        .then(|| dependency.at(cx.covering_stamp()))
}

impl Core {
    /// Runs an EXEC that has just got its shards, unless it migrates uncommitted keys. Then it returns the shards, and begins again
    /// after the commit. A pause waits for it meanwhile, as for any request that has passed admission.
    pub(crate) fn run_exec_when_committed(
        &mut self,
        connection: &mut Connection,
        mut exec: Box<Exec>,
    ) -> Option<Held> {
        let (cx, caller) = (&mut self.cx, connection.client.caller());
        let last = exec.commit_wait.take();
        if let Some(last) = &last {
            for (db, key) in &last.keys {
                let shard = shard_for(&mut exec.held, key).expect("it has the same shards again");
                shard.watched.remove(*db as usize, key, &last.token);
            }
        }
        let keys = match cx.links.lossless.tracked_term() {
            Some(_) => migrated_keys(cx, exec.queue.as_slice(), caller),
            None => Vec::new(),
        };
        let condition = match &last {
            Some(last) if !last.token.is_broken() && !keys.is_empty() => Some(last.condition),
            _ => condition_of(cx, &mut exec.held, &keys),
        };
        let is_pending =
            |it: &Condition| cx.links.lossless.verdict(*it, boot_ms()) == Verdict::Hold;
        let Some(condition) = condition.filter(is_pending) else {
            exec.migrate_check = condition.map(|earlier_writes| MigrateCheck {
                earlier_writes,
                commands_after_write: commands_after_write(exec.queue.as_slice()),
            });
            return self.run_exec(connection, exec);
        };
        let mut held = std::mem::take(&mut exec.held);
        let tries = last.as_ref().map_or(1, |it| it.tries + 1);
        let token = Arc::new(WatchToken::strict().postponing_expiry(tries > TRIES_UNLOCKED));
        for (db, key) in &keys {
            let shard = shard_for(&mut held, key).expect("EXEC holds the shards of its keys");
            shard.watched.add(*db as usize, key, &token);
        }
        exec.commit_wait = Some(CommitWait {
            _locks: lock_writers(cx, keys.iter().map(|it| &*it.1), tries),
            condition,
            token,
            keys,
            tries,
        });
        cx.await_commit(condition, CommitGated::Exec(connection.place), &exec.held);
        let task = Continuation::Insertion(ShardsTask::Exec(exec));
        self.clients.suspended.suspend(connection, task);
        Some(held)
    }
}
