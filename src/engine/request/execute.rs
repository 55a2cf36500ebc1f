//! Runs handlers: passes on the reply, records the effects, and counts the time.

use std::sync::Arc;

use slotwise_dispatch::client::ShardFn;
use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::merge::merge;
use slotwise_dispatch::spec::{Flags, Merge, Run};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Shard, ShardGuard, Shards};
use slotwise_store::keyspace::blocked::Wait;

use crate::context::{Context, begin_unit_on, find_shard, shard_refs};
use crate::core::Core;
use crate::eviction::Memory;
use crate::persistence::log::end_unit_on;
use crate::tiering::demote_keys;
use slotwise_dispatch::charge::charge;

impl Core {
    /// Runs a handler on a held shard.
    #[inline]
    pub(crate) fn execute(
        &mut self,
        shard: &mut Shard,
        command: &'static Registered,
        handler: ShardFn,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let start = out.len();
        self.apply(shard, command, handler, args, out);
        if self.long.started.is_none() {
            let inserted: usize = shard
                .shared_strings
                .iter()
                .map(|inserted| inserted.text.len())
                .sum();
            self.command_log
                .ran(&mut self.cx, command, args, out.len() - start + inserted);
        }
    }

    /// The same without counting a run: for a part of a command that its home core counts.
    #[inline]
    pub(crate) fn apply(
        &mut self,
        shard: &mut Shard,
        command: &'static Registered,
        handler: ShardFn,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        shard.effects.begin();
        let start = out.len();
        let mut reply = Reply::new(out, args.caller.resp3);
        if let Err(error) = command.within_budget(handler, shard, args, &mut reply) {
            shard.shared_strings.clear();
            if matches!(command.spec.run, Run::Every { .. }) && shard.index > 0 {
                out.truncate(start);
                Reply::new(out, false).error(&error); // the first shard counts it
            } else {
                self.cx
                    .failed_for(&args.caller, command, &error, out, start);
            }
        } else if shard.job.is_some()
            && let Some(job) = shard.job.take()
        {
            let total = self.cx.shards;
            self.long.start(
                &mut self.cx,
                &mut Shards::new(&mut [shard], total),
                (command, args),
                *job,
                out.split_off(start),
            );
        }
        shard.effects.end(args);
        if shard.pushes.has_some()
            | args.caller.remembers
            | shard.is_charging()
            | shard.has_indexes()
            | shard.has_tiers()
            | shard.snapshot_scan().is_some()
            | (shard.uncommitted != 0)
            | shard.effects.write_stamps.is_some()
        {
            self.follow_up_on(shard, command, args, out.len() - start);
        }
    }

    /// Does what only some servers and clients need after a command, which has written `bytes` bytes.
    #[inline(never)]
    fn follow_up_on(
        &mut self,
        shard: &mut Shard,
        command: &'static Registered,
        args: &Args<'_>,
        bytes: usize,
    ) {
        self.cx.round.depend_on_commit(shard.uncommitted);
        if shard.effects.write_stamps.is_some() {
            self.cx.note_command(shard, command, args);
        }
        limit_index_backlog(&self.cx, &self.memory, shard, command, args);
        if shard.demotes_at_once() {
            demote_keys(
                &self.cx,
                &mut Shards::new(&mut [shard], self.cx.shards),
                command,
                args,
            );
        }
        if shard.is_charging() {
            charge([&mut *shard], command, args, (self.cx.command_ns(), bytes));
        }
        if shard.count_retained() {
            self.cx.set_snapshot_memory_full(true);
        }
        if shard.pushes.has_some() | args.caller.remembers {
            self.cx.allowance.pushed_bytes += shard.pushes.delivery_bytes();
            remember_reads(
                &mut Shards::new(&mut [shard], self.cx.shards),
                command,
                args,
            );
            let outbox = &mut self.clients.outbox;
            outbox.is_publishing = command.publishes();
            outbox.collect_pushes(&self.cx, shard, writer(command, args));
            outbox.is_publishing = false;
        }
    }

    /// Runs a plan over held shards. If it has to block, and may, it returns the wait and writes no reply.
    pub(crate) fn execute_plan<'a>(
        &mut self,
        held: &'a mut [&'a mut Shard],
        command: &'static Registered,
        plan: impl FnOnce(&mut Shards<'_>, &Args<'_>, &mut Reply<'_>) -> Result<(), ErrorReply>,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Wait> {
        let (wait, bytes) = self.apply_plan(held, command, plan, args, out);
        if wait.is_none() && self.long.started.is_none() {
            self.command_log.ran(&mut self.cx, command, args, bytes);
        }
        wait
    }

    /// The same without counting a run: for a part of a command that its home core counts. Also returns the length of the reply.
    pub(crate) fn apply_plan<'a>(
        &mut self,
        held: &'a mut [&'a mut Shard],
        command: &'static Registered,
        plan: impl FnOnce(&mut Shards<'_>, &Args<'_>, &mut Reply<'_>) -> Result<(), ErrorReply>,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> (Option<Wait>, usize) {
        // Expired keys that SCAN and the like find on several shards are no transaction.
        let flags = command.spec.flags;
        let looks_about = flags.has(Flags::READONLY) && flags.has(Flags::TOUCHES_ARBITRARY_KEYS);
        let is_step = held.len() > 1 && !looks_about && begin_unit_on(held);
        debug_assert!(
            held.windows(2).all(|it| it[0].time() == it[1].time()),
            "a command has one time on all its shards"
        );
        let mut shards = Shards::new(held, self.cx.shards);
        shards.iter_mut().for_each(|shard| shard.effects.begin());
        let pushes = &shards.any().pushes;
        let audible = !pushes.audience.is_empty() | pushes.is_attentive();
        if audible && shards.held() > 1 {
            let numbers = Arc::default();
            for shard in shards.iter_mut() {
                shard.pushes.number_by(Some(Arc::clone(&numbers)));
            }
        }
        let start = out.len();
        let mut reply = Reply::new(out, args.caller.resp3);
        if let Err(error) = command.plan_within_budget(plan, &mut shards, args, &mut reply) {
            shards.any().shared_strings = Vec::new();
            self.cx
                .failed_for(&args.caller, command, &error, out, start);
        } else if let Some(job) = shards.any().job.take() {
            self.long.start(
                &mut self.cx,
                &mut shards,
                (command, args),
                *job,
                out.split_off(start),
            );
        }
        for shard in shards.iter_mut() {
            shard.effects.end(args);
            self.cx.round.depend_on_commit(shard.uncommitted);
            limit_index_backlog(&self.cx, &self.memory, shard, command, args);
            if shard.effects.write_stamps.is_some() {
                self.cx.note_command(shard, command, args);
            }
        }
        if shards.any().demotes_at_once() {
            demote_keys(&self.cx, &mut shards, command, args);
        }
        if is_step {
            end_unit_on(&self.cx, shards.all());
        }
        for shard in shards.iter_mut() {
            if shard.count_retained() {
                self.cx.set_snapshot_memory_full(true);
            }
        }
        if audible {
            remember_reads(&mut shards, command, args);
            self.clients
                .outbox
                .collect_pushes_of(&self.cx, &mut shards, writer(command, args));
        }
        if let Some(wait) = shards.take_wait()
            && !args.caller.deny_blocking
        {
            out.truncate(start);
            self.cx.clock.restart(ticks());
            return (Some(wait), 0);
        }
        let inserted = shards.any().shared_strings.iter().map(|it| it.text.len());
        let bytes = out.len() - start + inserted.sum::<usize>();
        if shards.any().is_charging() {
            let cost = (self.cx.command_ns(), bytes);
            charge(shards.iter_mut(), command, args, cost);
        }
        (None, bytes)
    }

    /// Runs a command over held shards. Like `execute_plan` it may have to wait.
    pub(crate) fn run_held(
        &mut self,
        held: &mut [ShardGuard],
        command: &'static Registered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Wait> {
        match command.spec.run {
            Run::Shard(handler) => {
                let index = usize::from(command.first_key);
                let key = args.key(index);
                let mut args = args.with_key(index, key.hash, key.slot);
                if let Some(plan) = command.across_shards.filter(|_| held.len() > 1) {
                    args.caller.waits = false;
                    return self.execute_plan(&mut shard_refs(held), command, plan, &args, out);
                }
                if let Some(shard) = find_shard(held, key.shard(self.cx.shards)) {
                    self.execute(shard, command, handler, &args, out);
                }
            }
            Run::Every { part, merge: how }
                if held.len() == 1 && !matches!(how, Merge::With(_)) =>
            {
                self.execute(&mut held[0], command, part, args, out)
            }
            Run::Every { part, merge: how } => {
                let (start, mut replies) = (out.len(), Vec::with_capacity(held.len()));
                for shard in held.iter_mut() {
                    let mut reply = Vec::new();
                    self.apply(shard, command, part, args, &mut reply);
                    let has_failed = reply.starts_with(b"-");
                    replies.push(reply);
                    if has_failed {
                        break;
                    }
                }
                merge(how, args, &replies, &mut Reply::new(out, args.caller.resp3));
                self.command_log
                    .ran(&mut self.cx, command, args, out.len() - start);
            }
            Run::Keys { plan, .. } | Run::Plan(plan, _) => {
                return match held {
                    [shard] => self.execute_plan(&mut [shard], command, plan, args, out),
                    held => self.execute_plan(&mut shard_refs(held), command, plan, args, out),
                };
            }
            Run::Any(handler) => self.execute(&mut held[0], command, handler, args, out),
            Run::Client(_) | Run::Script { .. } | Run::Query(_) => {
                unreachable!("{} is run by the core that holds the shards", command.name)
            }
        }
        None
    }
}

/// Remembers the keys that a tracking client has read.
#[cold]
fn remember_reads(shards: &mut Shards<'_>, command: &'static Registered, args: &Args<'_>) {
    let flags = command.spec.flags;
    if !args.caller.remembers || !flags.has(Flags::READONLY) || flags.has(Flags::PUBSUB) {
        return;
    }
    for (place, _) in key_places(command.spec, args).unwrap_or_default() {
        let key = args.key(place as usize);
        shards.of(&key).remember_read(args.caller.client, key.bytes);
    }
}

/// The client that has caused a command's pushes. A read only finds expired keys, so its reply does not wait for their invalidations.
fn writer(command: &Registered, args: &Args<'_>) -> u64 {
    if command.spec.flags.has(Flags::READONLY) {
        0
    } else {
        args.caller.client
    }
}

#[inline]
fn limit_index_backlog(
    cx: &Context,
    memory: &Memory,
    shard: &mut Shard,
    command: &Registered,
    args: &Args<'_>,
) {
    if shard.has_indexes() && command.spec.flags.has(Flags::WRITE) {
        let keys = if command.has_one_key() { 1 } else { args.len() };
        shard.limit_index_backlog(keys, memory.is_short());
        cx.note_index_backlog(shard);
    }
}
