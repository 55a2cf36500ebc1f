//! Executes a fragment on its shard. The forward path and split transactions both end here.

use std::sync::Arc;

use crate::base::clock::ticks;
use crate::command::client::Client;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::keyspace::blocked::Waiter;
use crate::mesh::Fragment;
use crate::mesh::fragment::{ExecUnit, FragmentRequest};
use crate::resp::request::Args;
use crate::resp::{ErrorReply, Lent, Reply};
use crate::structures::table::prefetch_spare;

use crate::engine::clients::blocked::register;
use crate::engine::clients::monitor::show_fragment;
use crate::engine::cluster::slots::{redirection_on_held, redirection_on_shard};
use crate::engine::context::Held;
use crate::engine::core::Core;
use crate::engine::request::parse::LOOKAHEAD;
use crate::engine::transaction::script::show_script;

/// A fragment while it runs. Its results are separate from its requests, which the arguments borrow.
struct Execution<'a> {
    /// The only shard.
    held: &'a mut Held,
    /// The core of its connection.
    home: usize,
    fragment: &'a Fragment,
    /// It belongs to a split transaction, so it cannot be suspended.
    is_split: bool,
    out: Vec<u8>,
    ends: Vec<usize>,
    lent: Vec<Lent>,
    lent_bytes: usize,
    is_over_budget: bool,
    share_ticks: u64,
    starts_again: bool,
    blocked: Option<Arc<Waiter>>,
    /// An EXEC did not run because its watch was broken.
    is_aborted: bool,
    script_client: Option<Client>,
}

impl Core {
    /// Runs a fragment of core `home` on the only shard in `held`. False if a forwarded fragment has to be suspended: a blocked
    /// client must be served first and needs another shard, or a long reply is left to the shard's own core. The next call
    /// continues it.
    pub(crate) fn run_fragment(
        &mut self,
        held: &mut Held,
        home: usize,
        fragment: &mut Box<Fragment>,
        is_split: bool,
    ) -> bool {
        let slow_before = self.command_log.slow_runs();
        held[0].replaying = fragment.caller.primary;
        let mut run = Execution {
            held,
            home,
            is_split,
            out: std::mem::take(&mut fragment.out),
            ends: std::mem::take(&mut fragment.ends),
            lent: std::mem::take(&mut fragment.lent),
            fragment,
            lent_bytes: 0,
            is_over_budget: fragment.is_over_budget,
            share_ticks: fragment.share_ticks,
            starts_again: false,
            blocked: None,
            is_aborted: false,
            script_client: None,
        };
        run.run(self);
        let (is_aborted, totals) = (run.is_aborted, (run.is_over_budget, run.share_ticks));
        let (replies, ending) = (
            (run.out, run.ends, run.lent),
            (run.starts_again, run.blocked),
        );
        (fragment.out, fragment.ends, fragment.lent) = replies;
        (fragment.is_over_budget, fragment.share_ticks) = totals;
        (fragment.starts_again, fragment.blocked) = ending;

        let shard = &mut *held[0];
        shard.replaying = false;
        fragment.commit = self.cx.uncommitted(shard);
        if self.clients.outbox.acks.is_noted() {
            let told = self.clients.outbox.acks.take(fragment.caller.client);
            fragment.ack_cores.extend(told);
        }
        if self.command_log.slow_runs() > slow_before {
            let slow = self.command_log.take_slow_runs(slow_before);
            fragment.slow.extend(slow);
        }
        if shard.unfinished.is_some() && shard.index != self.cx.index {
            // Only the shard's own core writes a reply incrementally: the request starts again there.
            shard.unfinished = None;
            fragment.out.clear();
            return false;
        }
        if let Some(source) = fragment.shown.take() {
            show_fragment(&mut self.cx, fragment, &source, !is_aborted);
        }
        if shard.unfinished.is_some() {
            self.long_replies
                .keep_fragment(&mut self.cx, shard, home, fragment);
            return true;
        }
        if fragment.ends.len() < fragment.requests.len() {
            return false;
        }
        if !fragment.starts_again {
            let orphans = fragment.take_orphans();
            orphans.for_each(|text| shard.discard_text(text));
        }
        // Until they arrive, large replies are counted for no client.
        fragment.counted = fragment.large_reply();
        self.cx.counters().replies_left.add(fragment.counted);
        true
    }
}

impl Execution<'_> {
    fn run(&mut self, core: &mut Core) {
        let fragment = self.fragment;
        let (requests, keys) = (&fragment.requests, fragment.keys());
        let mut execs = fragment.execs.iter();
        let mut next_exec = execs.find(|unit| unit.requests.start >= self.ends.len());
        // Single keys are prefetched together with those of other fragments.
        let mut prefetched = if keys.len() > 1 {
            fragment.keys_before(self.ends.len())
        } else {
            1
        };
        // The replies wait for a commit at their home core, so the other replies of this core need not.
        let mut commit = core.cx.round.take_commit();
        let limit = core.cx.clock.limit.filter(|_| self.is_split);
        let limited = limit.map_or(usize::MAX, |_| fragment.shared_time_requests());
        core.cx.clock.restart(ticks());
        while let Some(request) = requests.get(self.ends.len()) {
            let index = self.ends.len();
            prefetch_spare(&self.out, 256);
            prefetch_spare(&self.ends, 128);
            if fragment.keys_before(index + 1) > prefetched {
                prefetched = prefetched.max(fragment.keys_before(index));
                let ahead = keys[prefetched..].iter().take(LOOKAHEAD);
                prefetched += ahead.len();
                fragment.prefetch_window(index, LOOKAHEAD);
                core.reading
                    .prefetch_keys(&self.held[0], ahead.map(|key| (fragment.caller.db, *key)));
            }
            if index == limited {
                core.cx.clock.limit = None;
            }
            core.cx.clock.refresh(core.cx.observatory.scale);
            core.cx.advance_clock(&mut self.held[0]);
            match next_exec.filter(|unit| unit.requests.start == index) {
                Some(unit) => {
                    self.run_exec(core, unit);
                    next_exec = execs.next();
                }
                None => self.run_alone(core, request),
            }
            let shard = &mut *self.held[0];
            if shard.unfinished.is_some() || core.cx.stopping {
                break;
            }
            if !shard.lent.is_empty() {
                self.lent_bytes += shard.lent.iter().map(|it| it.text.len()).sum::<usize>();
                self.lent.append(&mut shard.lent);
            }
            if self.is_over_budget || self.out.len() + self.lent_bytes > fragment.reply_budget {
                // The client will be closed. Its writes still run, because those on other shards may have.
                (self.is_over_budget, self.out, self.lent) = (true, Vec::new(), Vec::new());
            }
            if shard.blocked.has_ready() {
                core.unblock_ready(&mut [&mut *shard]);
                commit = commit.max(shard.uncommitted);
                if shard.blocked.has_ready() && !self.is_split {
                    break;
                }
            }
        }
        core.cx.round.take_commit();
        core.cx.round.depend_on_commit(commit);
    }

    /// Runs a request that is not part of an EXEC.
    #[inline(always)]
    fn run_alone(&mut self, core: &mut Core, request: &FragmentRequest) {
        let fragment = self.fragment;
        let command = core.cx.table.by_id(request.command);
        let flags = command.spec.flags;
        let mut args = fragment.args(request);
        let is_only = fragment.requests.len() == 1 && !self.is_split;
        args.caller.waits = is_only && args.caller.borrows && !args.caller.primary;
        let shard = &mut *self.held[0];
        let is_full = core.memory.is_short()
            && flags.has(Flags::DENYOOM)
            && !core
                .memory
                .make_room_on(&mut core.cx, &mut core.clients, shard);
        let is_served = shard.slot_map.is_none()
            || command.has_one_key()
                && fragment
                    .key(request)
                    .is_some_and(|key| shard.serves(key.slot));
        // A share cannot be refused, because the other shards run theirs.
        let refusal = match () {
            () if request.is_share() || args.caller.primary => None,
            () if is_full => Some(ErrorReply::OUT_OF_MEMORY),
            () if !is_served => redirection_on_shard(&core.cx, shard, command, &args),
            () => None,
        };
        if let Some(error) = refusal {
            core.cx.counters_of(command).rejected.add(1);
            self.refuse(core, &error);
        } else if !(self.is_over_budget && flags.has(Flags::READONLY)) {
            match command.spec.run {
                Run::Shard(handler) => core.execute(shard, command, handler, &args, &mut self.out),
                _ => self.execute(core, command, request, args),
            }
        }
        if self.held[0].unfinished.is_none() {
            self.ends.push(self.out.len());
        }
    }

    #[cold]
    fn refuse(&mut self, core: &Core, error: &ErrorReply) {
        core.cx.count_error(error);
        Reply::new(&mut self.out, false).error(error);
    }

    /// Runs the commands of an EXEC. If it is refused, the first one gets the reply and the others get none.
    fn run_exec(&mut self, core: &mut Core, unit: &ExecUnit) {
        let fragment = self.fragment;
        let requests = &fragment.requests[unit.requests.clone()];
        let grows = |request: &FragmentRequest| {
            let command = crate::command::table::commands().by_id(request.command);
            command.spec.flags.has(Flags::DENYOOM)
        };
        let shard = &mut *self.held[0];
        let is_full = core.memory.is_short()
            && requests.iter().any(grows)
            && !core
                .memory
                .make_room_on(&mut core.cx, &mut core.clients, shard);
        if unit.is_whole {
            let mut watch = unit.watch.iter();
            let is_broken = watch.any(|watch| shard.end_watch(&watch.token, &watch.keys));
            let refusal = match () {
                () if fragment.caller.primary || is_broken => None,
                () if is_full => Some(ErrorReply::exec_abort(&ErrorReply::OUT_OF_MEMORY)),
                () => {
                    let table = core.cx.table;
                    let commands = requests
                        .iter()
                        .map(|it| (table.by_id(it.command), fragment.args(it)));
                    redirection_on_held(&core.cx, self.held, &fragment.caller, commands)
                }
            };
            let mut reply = Reply::new(&mut self.out, fragment.caller.resp3);
            match &refusal {
                Some(error) => self.refuse(core, error),
                None if is_broken => reply.null_array(),
                None => reply.array(requests.len()),
            }
            if refusal.is_some() || is_broken {
                self.is_aborted = true;
                return self.ends.resize(unit.requests.end, self.out.len());
            }
        }
        let has_begun = self.held[0].effects.begin_unit();
        for request in requests {
            let mut args = fragment.args(request);
            (args.caller.deny_blocking, args.caller.borrows) = (true, false);
            self.execute(core, core.cx.table.by_id(request.command), request, args);
            self.ends.push(self.out.len());
        }
        if has_begun {
            self.held[0].effects.end_unit(None);
        }
    }

    #[inline]
    fn execute(
        &mut self,
        core: &mut Core,
        command: &'static Registered,
        request: &FragmentRequest,
        mut args: Args<'_>,
    ) {
        let (shard, out) = (&mut *self.held[0], &mut self.out);
        match command.spec.run {
            Run::Shard(handler) => core.execute(shard, command, handler, &args, out),
            run if request.is_share() => {
                args.caller.borrows = false;
                match run {
                    Run::Keys { plan, .. } => {
                        core.apply_plan(&mut [shard], command, plan, &args, out);
                    }
                    Run::Every { part, .. } => core.apply(shard, command, part, &args, out),
                    _ => unreachable!("{} has no shares", command.name),
                }
                let now = ticks();
                self.share_ticks += now.wrapping_sub(core.cx.clock.last());
                core.cx.clock.restart(now);
            }
            Run::Script { .. } => {
                args.caller.borrows = false;
                let client = self.script_client.get_or_insert_with(|| {
                    let sent = self.fragment.script_client.as_deref();
                    let sent = sent.expect("a script comes with its client").clone();
                    Client::of_script(sent, core.cx.clock.unix_ms(), &core.cx.users)
                });
                self.starts_again = !core.run_script(client, self.held, command, &args, out);
                show_script(&mut core.cx);
            }
            _ => {
                if let Some(wait) = core.run_on(shard, command, &args, out) {
                    let home = (self.home, self.fragment.place);
                    self.blocked = Some(register(&mut [shard], home, command, &args, wait));
                }
            }
        }
    }
}
