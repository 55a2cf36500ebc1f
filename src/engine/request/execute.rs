//! Runs handlers: passes on the reply, records the effects, and counts the time.

use std::sync::Arc;

use crate::base::clock::ticks;
use crate::command::client::{PlanFn, ShardFn};
use crate::command::keys::key_places;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::keyspace::blocked::Wait;
use crate::observe::CommandCounters;
use crate::resp::request::Args;
use crate::resp::{ErrorReply, Reply};
use crate::shard::{Shard, Shards};

use crate::engine::core::Core;

impl Core {
    /// Runs a handler on a shard at hand.
    #[inline]
    pub(in crate::engine) fn execute(
        &mut self,
        shard: &mut Shard,
        command: &'static Registered,
        handler: ShardFn,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let start = out.len();
        self.apply(shard, command, handler, args, out);
        if shard.unfinished.is_none() {
            let lent: usize = shard.lent.iter().map(|lent| lent.text.len()).sum();
            self.ran(command, args, out.len() - start + lent);
        }
    }

    /// The same without counting a run: for a part of a command that its home core counts.
    #[inline]
    pub(in crate::engine) fn apply(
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
        if let Err(error) = handler(shard, args, &mut reply) {
            shard.lent.clear();
            self.failed(command, &error, out, start);
            if args.caller.primary {
                self.feed_failed(&command.name, &error);
            }
        }
        shard.effects.end(args);
        if shard.news.has_some()
            | args.caller.remembers
            | shard.is_charging()
            | shard.walk().is_some()
            | (shard.uncommitted != 0)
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
        self.durable.depend_on_commit(shard.uncommitted);
        if shard.is_charging() {
            self.charge([&mut *shard], command, args, bytes);
        }
        if shard.count_kept() && !self.gates.snapshot_memory_full {
            self.set_snapshot_memory_full(true);
        }
        if shard.news.has_some() | args.caller.remembers {
            remember_reads(&mut Shards::new(&mut [shard], self.shards), command, args);
            self.take_news(shard, args.caller.client);
        }
    }

    /// Runs a plan over shards at hand. If it has to block, and may, it returns the wait and writes no reply.
    pub(in crate::engine) fn execute_plan<'a>(
        &mut self,
        held: &'a mut [&'a mut Shard],
        command: &'static Registered,
        plan: PlanFn,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Wait> {
        let start = out.len();
        let wait = self.apply_plan(held, command, plan, args, out);
        if wait.is_none() {
            self.ran(command, args, out.len() - start);
        }
        wait
    }

    /// The same without counting a run: for a part of a command that its home core counts.
    pub(in crate::engine) fn apply_plan<'a>(
        &mut self,
        held: &'a mut [&'a mut Shard],
        command: &'static Registered,
        plan: PlanFn,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Wait> {
        // Expired keys that SCAN and the like find on several shards are no transaction.
        let flags = command.spec.flags;
        let looks_about = flags.has(Flags::READONLY) && flags.has(Flags::TOUCHES_ARBITRARY_KEYS);
        let is_step = held.len() > 1 && !looks_about && Self::begin_unit_on(held);
        let mut shards = Shards::new(held, self.shards);
        shards.iter_mut().for_each(|shard| shard.effects.begin());
        let news = &shards.any().news;
        let audible = !news.audience.is_empty() | news.is_attentive();
        if audible && shards.held() > 1 {
            let numbers = Arc::default();
            for shard in shards.iter_mut() {
                shard.news.number_by(Some(Arc::clone(&numbers)));
            }
        }
        let start = out.len();
        let mut reply = Reply::new(out, args.caller.resp3);
        if let Err(error) = plan(&mut shards, args, &mut reply) {
            self.failed(command, &error, out, start);
            if args.caller.primary {
                self.feed_failed(&command.name, &error);
            }
        }
        for shard in shards.iter_mut() {
            shard.effects.end(args);
            self.durable.depend_on_commit(shard.uncommitted);
        }
        if is_step {
            self.end_unit_on(shards.all());
        }
        for shard in shards.iter_mut() {
            if shard.count_kept() && !self.gates.snapshot_memory_full {
                self.set_snapshot_memory_full(true);
            }
        }
        if audible {
            remember_reads(&mut shards, command, args);
            self.take_news_of(&mut shards, args.caller.client);
        }
        if let Some(wait) = shards.take_wait()
            && !args.caller.deny_blocking
        {
            out.truncate(start);
            self.clock.restart(ticks());
            return Some(wait);
        }
        if shards.any().is_charging() {
            self.charge(shards.iter_mut(), command, args, out.len() - start);
        }
        None
    }

    /// Runs any command whose keys are all on one shard. Like `execute_plan` it may have to wait.
    pub(in crate::engine) fn run_on(
        &mut self,
        shard: &mut Shard,
        command: &'static Registered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Wait> {
        match command.spec.run {
            Run::Shard(handler)
            | Run::Cursor { part: handler, .. }
            | Run::Any(handler)
            | Run::Publish(handler)
            | Run::Every { part: handler, .. } => {
                self.execute(shard, command, handler, args, out);
                None
            }
            Run::Keys { plan, .. }
            | Run::Plan(plan)
            | Run::Reach { plan, .. }
            | Run::Whole(plan) => self.execute_plan(&mut [shard], command, plan, args, out),
            Run::Client(_) | Run::Script { .. } | Run::Container => {
                unreachable!("{} does not run on a shard", command.name)
            }
        }
    }

    /// The handler has failed: replaces its output by the error.
    #[cold]
    pub(in crate::engine) fn failed(
        &mut self,
        command: &'static Registered,
        error: &ErrorReply,
        out: &mut Vec<u8>,
        start: usize,
    ) {
        out.truncate(start);
        Reply::new(out, false).error(error);
        self.count_error(error);
        self.counters_of(command).failed.add(1);
    }

    /// This core's counters of a command.
    pub(in crate::engine) fn counters_of(&self, command: &Registered) -> &CommandCounters {
        &self.counters().commands[usize::from(command.id)]
    }

    /// Counts an error reply.
    #[cold]
    pub(in crate::engine) fn count_error(&self, error: &ErrorReply) {
        self.counters().errors.add(1);
        self.counters().error_kinds.count(error.code());
    }

    /// Counts a run and its time, which began when the last run ended. Its reply has `bytes` bytes.
    #[inline]
    pub(in crate::engine) fn ran(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        bytes: usize,
    ) {
        self.ran_since(command, args, self.clock.last(), bytes);
    }

    /// The same with a given `start`: for EXEC, and for commands that other cores had to answer.
    #[inline]
    pub(in crate::engine) fn ran_since(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        start: u64,
        bytes: usize,
    ) {
        let now = ticks();
        let spent = now.wrapping_sub(start);
        self.clock.restart(now);
        self.count_run(command, args, spent, bytes);
    }

    /// Counts a run that took `spent` clock ticks.
    #[inline]
    pub(in crate::engine) fn count_run(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        spent: u64,
        bytes: usize,
    ) {
        let scale = self.observatory.scale;
        let counters = self.observatory.core(self.index);
        counters.processed.add(1);
        counters.commands[usize::from(command.id)].ran(spent, scale, self.config.latency_tracking);
        if self.monitoring.may_be_logged(args, spent, bytes) {
            self.log_run(command, args, scale.ns(spent), bytes);
        }
    }
}

/// Remembers the keys that a tracking client has read.
#[cold]
pub(in crate::engine) fn remember_reads(
    shards: &mut Shards<'_>,
    command: &'static Registered,
    args: &Args<'_>,
) {
    let flags = command.spec.flags;
    if !args.caller.remembers || !flags.has(Flags::READONLY) || flags.has(Flags::PUBSUB) {
        return;
    }
    for (place, _) in key_places(command.spec, args).unwrap_or_default() {
        let key = args.key(place as usize);
        shards.of(&key).remember_read(args.caller.client, key.bytes);
    }
}
