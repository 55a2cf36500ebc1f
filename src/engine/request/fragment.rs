//! Executes a fragment on its shard. The forward path and split transactions both end here.

use crate::base::clock::ticks;
use crate::command::client::Client;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::keyspace::Keyspace;
use crate::mesh::Fragment;
use crate::mesh::fragment::{ExecUnit, FragmentRequest};
use crate::resp::request::{Args, KeyHash};
use crate::resp::{ErrorReply, Lent, Reply};
use crate::shard::Shard;

use crate::engine::core::{Core, Held};
use crate::engine::request::input::LOOKAHEAD;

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
    blocked: Option<std::sync::Arc<crate::keyspace::blocked::Waiter>>,
    /// An EXEC did not run because its watch was broken.
    is_aborted: bool,
    script_client: Option<Client>,
}

impl Core {
    /// Runs a fragment of core `home` on the only shard in `held`. False if a forwarded fragment has to be suspended: a blocked
    /// client must be served first and needs another shard, or a long reply is left to the shard's own core. The next call
    /// continues it.
    pub(in crate::engine) fn run_fragment(
        &mut self,
        held: &mut Held,
        home: usize,
        fragment: &mut Box<Fragment>,
        is_split: bool,
    ) -> bool {
        let slow_before = self.monitoring.slow_runs();
        held[0].replaying = fragment.caller.primary;
        let (out, ends, lent) = (
            std::mem::take(&mut fragment.out),
            std::mem::take(&mut fragment.ends),
            std::mem::take(&mut fragment.lent),
        );
        let mut execution = Execution {
            held,
            home,
            fragment,
            is_split,
            out,
            ends,
            lent,
            lent_bytes: 0,
            is_over_budget: fragment.is_over_budget,
            share_ticks: fragment.share_ticks,
            starts_again: false,
            blocked: None,
            is_aborted: false,
            script_client: None,
        };
        execution.run(self);
        let Execution {
            out,
            ends,
            lent,
            is_over_budget,
            share_ticks,
            starts_again,
            blocked,
            is_aborted,
            ..
        } = execution;
        (fragment.out, fragment.ends, fragment.lent) = (out, ends, lent);
        (fragment.is_over_budget, fragment.share_ticks) = (is_over_budget, share_ticks);
        (fragment.starts_again, fragment.blocked) = (starts_again, blocked);

        let shard = &mut *held[0];
        shard.replaying = false;
        fragment.commit = self.uncommitted(shard);
        if self.telling.is_noted() {
            let told = self.telling.take(fragment.caller.client);
            fragment.told.extend(told);
        }
        if self.monitoring.slow_runs() > slow_before {
            let slow = self.monitoring.take_slow_runs(slow_before);
            fragment.slow.extend(slow);
        }
        if shard.unfinished.is_some() && shard.index != self.index {
            // Only the shard's own core writes a reply incrementally: the request starts again there.
            shard.unfinished = None;
            fragment.out.clear();
            return false;
        }
        if let Some(source) = fragment.shown.take() {
            self.show_fragment(fragment, &source, !is_aborted);
        }
        if shard.unfinished.is_some() {
            self.keep_fragment(shard, home, fragment);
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
        self.counters().replies_left.add(fragment.counted);
        true
    }

    /// Prefetches what looking up these keys will read.
    #[inline]
    pub(super) fn prefetch_keys(
        &mut self,
        shard: &Shard,
        keys: impl Iterator<Item = (u32, KeyHash)>,
    ) {
        let hints = &mut self.reading.hints;
        hints.clear();
        hints.extend(keys.map(|(db, key)| shard.keyspace.hint(db, key.slot, key.hash)));
        Keyspace::prefetch(hints.iter().map(|hint| (&shard.keyspace, *hint)));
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
        let mut commit = core.durable.take_commit();
        core.clock.restart(ticks());
        while let Some(request) = requests.get(self.ends.len()) {
            let index = self.ends.len();
            if fragment.keys_before(index + 1) > prefetched {
                prefetched = prefetched.max(fragment.keys_before(index));
                let ahead = keys[prefetched..].iter().take(LOOKAHEAD);
                prefetched += ahead.len();
                fragment.prefetch_window(index, LOOKAHEAD);
                core.prefetch_keys(&self.held[0], ahead.map(|key| (fragment.caller.db, *key)));
            }
            match next_exec.filter(|unit| unit.requests.start == index) {
                Some(unit) => {
                    self.run_exec(core, unit);
                    next_exec = execs.next();
                }
                None => self.run_alone(core, request),
            }
            let shard = &mut *self.held[0];
            if shard.unfinished.is_some() || core.stopping {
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
                core.serve(&mut [&mut *shard]);
                commit = commit.max(shard.uncommitted);
                if shard.blocked.has_ready() && !self.is_split {
                    break;
                }
            }
        }
        core.durable.take_commit();
        core.durable.depend_on_commit(commit);
    }

    /// Runs a request that is not part of an EXEC.
    #[inline(always)]
    fn run_alone(&mut self, core: &mut Core, request: &FragmentRequest) {
        let fragment = self.fragment;
        let command = core.table.by_id(request.command);
        let flags = command.spec.flags;
        let mut args = fragment.args(request);
        let is_only = fragment.requests.len() == 1 && !self.is_split;
        args.caller.waits = is_only && args.caller.borrows && !args.caller.primary;
        let shard = &mut *self.held[0];
        let is_full = core.is_short() && flags.has(Flags::DENYOOM) && !core.make_room_on(shard);
        let is_served = shard.slot_map.is_none()
            || command.has_one_key()
                && fragment
                    .key(request)
                    .is_some_and(|key| shard.serves(key.slot));
        // A share cannot be refused, because the other shards run theirs.
        let refusal = match () {
            () if request.is_share() || args.caller.primary => None,
            () if is_full => Some(ErrorReply::OUT_OF_MEMORY),
            () if !is_served => core.refused_there(shard, command, &args),
            () => None,
        };
        if let Some(error) = refusal {
            core.counters_of(command).rejected.add(1);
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
        core.count_error(error);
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
        let is_full = core.is_short() && requests.iter().any(grows) && !core.make_room_on(shard);
        if unit.is_whole {
            let mut watch = unit.watch.iter();
            let is_broken = watch.any(|watch| shard.end_watch(&watch.token, &watch.keys));
            let refusal = match () {
                () if fragment.caller.primary || is_broken => None,
                () if is_full => Some(ErrorReply::exec_abort(&ErrorReply::OUT_OF_MEMORY)),
                () if shard.slot_map.is_some() => core.exec_refused(shard, fragment, requests),
                () => None,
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
            self.execute(core, core.table.by_id(request.command), request, args);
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
            Run::Keys { plan, .. } if request.is_share() => {
                args.caller.borrows = false;
                core.apply_plan(&mut [shard], command, plan, &args, out);
                let now = ticks();
                self.share_ticks += now.wrapping_sub(core.clock.last());
                core.clock.restart(now);
            }
            Run::Script { .. } => {
                args.caller.borrows = false;
                let client = self.script_client.get_or_insert_with(|| {
                    let sent = self.fragment.script_client.as_deref();
                    let sent = sent.expect("a script comes with its client").clone();
                    Client::of_script(sent, core.clock.unix_ms(), &core.users)
                });
                self.starts_again = !core.run_script(client, self.held, command, &args, out);
                core.show_script();
            }
            _ => {
                if let Some(wait) = core.run_on(shard, command, &args, out) {
                    let place = self.fragment.place;
                    let waiter =
                        core.register(&mut [shard], self.home, place, command, &args, wait);
                    self.blocked = Some(waiter);
                }
            }
        }
    }
}
