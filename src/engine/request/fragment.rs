//! Executes a fragment with the shards that this core holds. All paths but the local one end here.

mod replies;
mod waits;

use slotwise_dispatch::client::{Client, Context as Invocation};
use slotwise_dispatch::prefetch::{Reads, prefetch_elements};
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_dispatch::trace;
use slotwise_foundation::base::clock::{Moment, ticks, unix_us};
use slotwise_foundation::base::in_flight::Buffered;
use slotwise_foundation::base::slot::shard_of;
use slotwise_foundation::resp::request::{Args, KeyHash};
use slotwise_foundation::resp::{ErrorReply, Insertion, Reply};
use slotwise_foundation::structures::table::prefetch_spare;
use slotwise_shard::mesh::Fragment;
use slotwise_shard::mesh::fragment::{ExecUnit, FragmentRequest, SEVERAL_SHARDS};
use slotwise_shard::mesh::message::Push;
use slotwise_shard::mesh::section::Section;
use slotwise_shard::transaction::Split;
use slotwise_shard::transaction::plan::merge;

use crate::clients::blocked::register;
use crate::clients::monitor::send_to_monitors;
use crate::cluster::slots::redirection_on_held;
use crate::context::{Held, begin_unit_on, shard_for, shard_refs};
use crate::core::Core;
use crate::persistence::log::{end_unit_on, replicate};
use crate::request::long_command::{READS_MAX, take_store};
use crate::request::parse::LOOKAHEAD;
use crate::request::query::run_job;
use crate::transaction::multi::end_watch_on;
use crate::transaction::script::show_script;

/// Once an EXEC has replies of this size, further strings are copied instead of inserted. The EXEC may overwrite each string that it has
/// read, and only copies count toward the limit that keeps its replies from exhausting the memory.
const EXEC_INSERTED_BYTES_MAX: usize = 16 << 20;

/// How far a fragment has got.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    /// It returns home: all its requests have run, or it waits for a long command.
    Done,
    /// It continues on the same shard, after a blocked client has been served with another one.
    Suspended,
    /// It is sequential, and continues with other shards or after other transactions.
    Elsewhere,
}

/// A fragment while it runs. Its results are separate from its requests, which the arguments borrow.
struct Execution<'a> {
    /// One shard, or all that a sequential fragment needs.
    held: &'a mut Held,
    /// The index in `held` of the current request's shard.
    at: usize,
    fragment: &'a Fragment,
    /// Its split transaction, within which it cannot be suspended.
    split: Option<&'a Split>,
    /// It is not sequential, and has no EXEC, refusal or monitor.
    is_plain: bool,
    /// In addition, the current section need not wait for the allowance.
    is_section_plain: bool,
    out: Vec<u8>,
    ends: Vec<usize>,
    /// The capacity of `out` at its last measurement, and its growth during this execution.
    capacity: usize,
    growth: Buffered,
    /// The section of the current request, and the index of the first request behind that.
    section: &'a mut Section,
    section_end: usize,
    /// While keys are locked: the end of the last range of related requests that has been found in that section.
    range_end: usize,
    /// When that section began, in clock ticks.
    begun: u64,
    replies: replies::Replies,
    /// The index of the first request for another shard.
    end: usize,
    /// The index of the first key that has not been prefetched.
    prefetched: usize,
    /// The EXECs that have not run.
    execs: &'a [ExecUnit],
    /// The transaction on whose commit the replies to blocked clients depend.
    commit: u64,
    /// In an exclusive batch: the command whose requests share the current transaction in the logs, and whether that is open.
    unit: (Option<u16>, bool),
    follows_slow_script: bool,
    /// A script has been rolled back, because it needs all shards.
    needs_all: bool,
    /// Lines for monitors.
    shown: Vec<u8>,
}

impl Core {
    /// Runs the next requests of a fragment, as far as `held` has their shards.
    pub(crate) fn run_fragment(
        &mut self,
        held: &mut Held,
        fragment: &mut Box<Fragment>,
        split: Option<&Split>,
    ) -> Progress {
        if fragment.job.is_some() {
            run_job(&mut self.cx, &mut held[0], fragment);
            return Progress::Done;
        }
        if fragment.is_waiting() {
            return Progress::Done; // its request has begun on the home shard
        }
        self.memory.forget_freed(&self.cx);
        let slow_before = self.command_log.slow_runs();
        for shard in held.iter_mut() {
            shard.replaying = fragment.is_replayed();
        }
        let (first, mut sections) = (fragment.ends.len(), std::mem::take(&mut fragment.sections));
        let is_shared = split.is_some() || sections.len() > 1;
        let current = sections.partition_point(|it| it.first as usize <= first) - 1;
        let (section, later) = sections[current..].split_first_mut().expect("it was found");
        let outer = self.cx.dependency.take();
        self.cx.clock.restart(ticks());
        let mut run = Execution {
            end: match &held[..] {
                [shard] => fragment.end_of_run_from(first, shard.index),
                _ => fragment.requests.len(),
            },
            held,
            at: 0,
            split,
            is_plain: !fragment.is_sequential
                && fragment.execs.is_empty()
                && fragment.refusals.is_empty()
                && fragment.shown.is_none(),
            is_section_plain: false,
            capacity: fragment.out.capacity(),
            growth: Buffered::default(),
            out: std::mem::take(&mut fragment.out),
            ends: std::mem::take(&mut fragment.ends),
            fragment,
            section,
            section_end: 0,
            range_end: 0,
            begun: 0,
            replies: Default::default(),
            prefetched: fragment.keys_before(first),
            execs: &fragment.execs,
            // The replies wait for a commit at their home core, so the other replies of this core need not.
            commit: self.cx.round.take_commit(),
            unit: (None, false),
            follows_slow_script: false,
            needs_all: false,
            shown: Vec::new(),
        };
        run.run(self, later, is_shared);
        let Execution {
            out,
            ends,
            needs_all,
            commit,
            growth,
            ..
        } = run;
        (fragment.out, fragment.ends, fragment.sections) = (out, ends, sections);
        drop(growth);
        let ran = (fragment.ends.len() - first) as u64;
        match &held[..] {
            [shard] if shard.index != self.cx.index => self.cx.counters().borrowed.add(ran),
            [_] if usize::from(fragment.home) != self.cx.index => {
                self.cx.counters().remote.add(ran)
            }
            _ => {}
        }
        if fragment.remaining().is_empty() {
            fragment.free_orphans(|text| held[0].discard_string(text));
        }
        for extras in fragment.sections.iter_mut().flat_map(|it| &mut it.extras) {
            extras.measure();
        }
        fragment.measure();
        fragment.ended = self.cx.clock.last();
        self.cx.dependency.set(outer);
        self.cx.round.take_commit();
        self.cx.round.depend_on_commit(commit);
        if fragment.sections[0].has(|extras| extras.blocked.is_some() || extras.has_ended_early) {
            fragment.requests.truncate(fragment.ends.len());
        }
        if needs_all {
            let restarted = fragment.ends.len();
            fragment.requests[restarted].shard = SEVERAL_SHARDS;
            fragment.needs_several = true;
            merge(&mut fragment.shards, &self.cx.everyone());
        }
        for shard in held.iter_mut() {
            shard.replaying = false;
            debug_assert!(
                shard.shared_strings.is_empty(),
                "each reply has taken its strings"
            );
            // A split transaction that writes cannot have committed yet, which saves reading global state.
            let commit = match fragment.is_atomic {
                true => shard.uncommitted,
                false => self.cx.uncommitted(shard),
            };
            fragment.commit = fragment.commit.max(commit);
        }
        if self.command_log.slow_runs() > slow_before {
            let slow = self.command_log.take_slow_runs(slow_before);
            fragment.slow.extend(slow);
        }
        let shard = &*held[0];
        if !fragment.remaining().is_empty() {
            if fragment.is_waiting() {
                return Progress::Done;
            }
            let stays =
                shard.blocked.has_ready() && fragment.next_shard() == Some(shard.index as u16);
            return match stays || !fragment.is_sequential {
                true => Progress::Suspended,
                false => Progress::Elsewhere,
            };
        }
        Progress::Done
    }
}

impl<'a> Execution<'a> {
    /// Runs the current section and the `later` ones. If the fragment `is_shared`, other batches may depend on its end.
    fn run(&mut self, core: &mut Core, later: &'a mut [Section], is_shared: bool) {
        let (fragment, mut later) = (self.fragment, later.iter_mut());
        let keys_end = fragment.keys_before(self.end);
        if keys_end - self.prefetched == 1 {
            self.prefetched = keys_end; // one lookup has nothing to overlap with
        }
        let limit = core.cx.clock.limit.filter(|_| self.split.is_some());
        let limited = limit.map_or(usize::MAX, |_| fragment.shared_time_requests());
        core.cx.scripting.was_slow(); // discards the result of another client's script
        loop {
            self.begin_section(core, later.as_slice().first());
            let (mut continues, pushed_bytes) = (true, core.cx.allowance.pushed_bytes);
            while continues && self.ends.len() < self.section_end {
                if self.ends.len() >= limited {
                    core.cx.clock.limit = None;
                }
                continues = self.run_next(core) || is_shared && self.skip_section(core);
            }
            self.end_section(core, core.cx.allowance.pushed_bytes - pushed_bytes);
            match later.next().filter(|_| continues) {
                Some(next) => self.section = next,
                None => break,
            }
        }
        if self.held.len() > 1 {
            self.end_unit(core);
        }
    }

    #[inline(always)]
    fn begin_section(&mut self, core: &mut Core, next: Option<&Section>) {
        self.section_end = next.map_or(self.end, |it| it.first as usize);
        self.range_end = self.ends.len();
        let previous = (self.section.first as usize).checked_sub(1);
        self.count_replies(previous.map_or(0, |it| self.ends[it]));
        self.begun = core.cx.clock.last();
        self.is_section_plain = self.is_plain && !(self.may_stop() && core.cx.has_backpressure());
        if self.section.has_moved {
            return self.ends.resize(self.section_end, self.out.len());
        }
        if self.section.is_subscribed
            && let Some(next) = self.fragment.requests.get(self.ends.len())
        {
            let (outbox, mark) = (
                &mut core.clients.outbox,
                Push::ReplyMark(self.section.place),
            );
            outbox.position = next.position;
            outbox.push_to(&core.cx, self.fragment.home.into(), mark);
            self.section.extras().marks += 1;
        }
        if self.section.is_tracked {
            core.clients.outbox.begin_fragment();
        }
    }

    #[inline(always)]
    fn end_section(&mut self, core: &mut Core, pushed_bytes: usize) {
        if pushed_bytes > core.cx.allowance.step / 4 {
            self.section.extras().pushed_bytes += pushed_bytes;
        }
        self.section.spent += core.cx.clock.last().saturating_sub(self.begun);
        self.section.dependency.merge(core.cx.dependency.take());
        if core.clients.outbox.acks.is_noted()
            && let Some(request) = self.fragment.requests.get(self.section.first as usize)
        {
            let cores = &mut self.section.extras().ack_cores;
            cores.extend(
                core.clients
                    .outbox
                    .acks
                    .take(self.fragment.caller_of(request).client),
            );
            cores.sort_unstable();
            cores.dedup();
        }
    }

    /// Leaves the rest of a section that has stopped to its home core. False if the whole fragment has to stop.
    #[cold]
    fn skip_section(&mut self, core: &Core) -> bool {
        if core.cx.stopping || self.needs_all {
            return false;
        }
        if self.ends.len() < self.section_end && (self.split.is_some() || self.section.is_waiting())
        {
            assert!(
                self.section.is_whole,
                "a batch that spans shards runs atomically"
            );
            self.section.extras().skipped_from = Some(self.ends.len());
            self.ends.resize(self.section_end, self.out.len());
        }
        self.split.is_some() || !self.held[0].blocked.has_ready()
    }

    /// Runs the next request or EXEC. False if the section has to stop.
    #[inline(always)]
    fn run_next(&mut self, core: &mut Core) -> bool {
        self.prefetch(core);
        let (fragment, start) = (self.fragment, self.out.len());
        let request = &fragment.requests[self.ends.len()];
        self.set_position(core, request.position);
        let command = core.cx.table.by_id(request.command);
        let now = core.cx.clock.refresh(core.cx.server.observatory.scale);
        // Most requests have one key at most, and nothing that could refuse or delay them.
        if let Run::Shard(handler) | Run::Any(handler) = command.spec.run
            && let may_wait = self.may_stop() | command.spec.flags.has(Flags::READONLY)
            && let [shard] = &mut self.held[..]
            && self.is_section_plain
            && self.section.extras.is_none()
            && start - self.replies.from < Insertion::DETACHED_MIN
            && !core.memory.is_short()
            && core.cx.can_run(shard, || Some(fragment.key(request)?.slot))
        {
            core.cx.advance_clock(shard);
            let mut args = fragment.args(request);
            args.caller.waits = may_wait & (args.caller.borrows | args.caller.primary);
            core.execute(shard, command, handler, &args, &mut self.out);
            self.end_reply(core, request, start);
            self.measure();
        } else if !self.run_checked(core, now) {
            return false;
        }
        self.follow_up(core, request)
    }

    /// Gives the next effects and pushes their place among those of the other fragments.
    #[inline(always)]
    fn set_position(&mut self, core: &mut Core, position: u32) {
        self.held[0].effects.set_position(position);
        core.clients.outbox.position = position;
    }

    /// Runs any request or EXEC, unless it has to wait. False if the section has to stop.
    #[inline(never)]
    fn run_checked(&mut self, core: &mut Core, now: Moment) -> bool {
        let (fragment, index, is_exclusive) = (self.fragment, self.ends.len(), self.held.len() > 1);
        let request = &fragment.requests[index];
        if is_exclusive {
            core.cx.advance_clocks(self.held, now);
            let found = self
                .held
                .binary_search_by_key(&request.shard, |it| it.index as u16);
            self.at = found.unwrap_or(0);
        } else {
            core.cx.advance_clock(&mut self.held[0]);
        }
        // A transaction that arrived during the script has stopped the clock. It runs first, and so does serving blocked clients.
        if self.follows_slow_script && self.held[0].time() < now
            || self.split.is_some() && self.section.is_whole && self.held[0].blocked.has_ready()
        {
            return false;
        }
        while let [first, later @ ..] = self.execs
            && first.requests.start < index
        {
            self.execs = later;
        }
        let exec = self
            .execs
            .first()
            .filter(|unit| unit.requests.start == index);
        if self.ends_early(core) || self.awaits_workers(core) {
            return false;
        }
        let command = exec.map_or(request.command, |_| core.cx.table.exec().id);
        if self.may_stop()
            && index == self.section.first as usize
            && core.cx.has_backpressure()
            && self.awaits_allowance(core, command)
        {
            return false;
        }
        if is_exclusive && fragment.requests.len() > 1 {
            // Requests with the same command share a transaction in the logs, which ties them together once.
            let continues = exec.is_none() && self.unit.0 == Some(request.command);
            // A script that becomes busy sends earlier pushes, so their writes must be logged without it.
            if !continues || fragment.scripts > 0 && core.clients.outbox.is_due() {
                self.end_unit(core);
                self.unit = (Some(request.command), begin_unit_on(self.held));
            }
        }
        match exec {
            Some(unit) => self.run_exec(core, unit),
            None => self.run_alone(core, request),
        }
        self.measure();
        if !self.shown.is_empty() {
            send_to_monitors(&mut core.cx, std::mem::take(&mut self.shown));
        }
        if self.ends.len() == index || core.cx.stopping || self.needs_all {
            return false;
        }
        self.follows_slow_script =
            fragment.is_sequential && fragment.scripts > 0 && core.cx.scripting.was_slow();
        true
    }

    /// Completes the reply to a request, and serves the clients that it has unblocked. False if the section has to stop.
    #[inline(always)]
    fn follow_up(&mut self, core: &mut Core, request: &FragmentRequest) -> bool {
        if self.section.is_tracked {
            self.append_invalidations(core, request);
        }
        self.drop_excess_replies();
        if self.held.iter().any(|shard| shard.blocked.has_ready()) {
            let is_served = core.unblock_held(self.held);
            self.commit = self.commit.max(self.held[0].uncommitted);
            if !is_served && self.split.is_none() {
                return false;
            }
        }
        !self.section.has(|it| it.blocked.is_some())
    }

    /// Prefetches what the next requests need, unless that was done for earlier ones.
    #[inline(always)]
    fn prefetch(&mut self, core: &mut Core) {
        prefetch_spare(&self.out, 256);
        prefetch_spare(&self.ends, 128);
        if self.fragment.keys_before(self.ends.len() + 1) > self.prefetched {
            self.prefetch_keys(core);
        }
    }

    fn prefetch_keys(&mut self, core: &mut Core) {
        let (fragment, index) = (self.fragment, self.ends.len());
        let first = self.prefetched.max(fragment.keys_before(index));
        self.prefetched = fragment.keys_before(self.end).min(first + LOOKAHEAD);
        let db = fragment.caller_of(&fragment.requests[index]).db;
        core.reading
            .prefetch_held(self.held, db, &fragment.keys()[first..self.prefetched]);
        if self.held.len() == 1 {
            self.prefetch_elements(
                core,
                fragment.requests_before_key(index..self.end, self.prefetched),
            );
        }
    }

    /// Prefetches what requests will read within collections, after their keys have been prefetched.
    fn prefetch_elements(
        &self,
        core: &Core,
        requests: impl Iterator<Item = &'a FragmentRequest> + Clone,
    ) {
        let (fragment, shard) = (self.fragment, &*self.held[0]);
        let reads = |request: &FragmentRequest| core.cx.table.by_id(request.command).reads;
        let is_wanted = |request: &&FragmentRequest| {
            let is_here = |key: KeyHash| shard_of(key.slot, core.cx.shards) == shard.index;
            reads(request) != Reads::Nothing && fragment.key(request).is_some_and(is_here)
        };
        if requests.clone().any(|it| reads(it) != Reads::Nothing) {
            let wanted = requests
                .filter(is_wanted)
                .map(|request| (reads(request), fragment.args(request)));
            prefetch_elements(&shard.keyspace, wanted);
        }
    }

    /// Ends the unit on the held shards if it is open, and forwards their writes to replicas ahead of later ones.
    fn end_unit(&mut self, core: &mut Core) {
        if self.unit.1 {
            end_unit_on(&core.cx, self.held);
        }
        self.held
            .iter_mut()
            .for_each(|shard| replicate(&mut core.cx, shard));
    }

    /// Puts the invalidations that a request has caused for its own client behind its reply.
    #[cold]
    fn append_invalidations(&mut self, core: &mut Core, request: &FragmentRequest) {
        let (fragment, last) = (self.fragment, self.ends.len() - 1);
        let is_part = |unit: &ExecUnit| !unit.is_whole && unit.requests.contains(&last);
        if !request.is_share() && !fragment.execs.iter().any(is_part) {
            let outbox = &mut core.clients.outbox;
            outbox.move_invalidations((fragment.home.into(), self.section.place), &mut self.out);
            self.ends[last] = self.out.len();
        }
    }

    /// Runs a request that is not part of an EXEC.
    #[inline(always)]
    fn run_alone(&mut self, core: &mut Core, request: &FragmentRequest) {
        let (fragment, start) = (self.fragment, self.out.len());
        let command = core.cx.table.by_id(request.command);
        let flags = command.spec.flags;
        let mut args = fragment.args(request);
        let may_wait = match flags.has(Flags::READONLY) {
            true => self.long_commands() < READS_MAX,
            false => self.may_stop() && fragment.shown.is_none(),
        };
        let extras = self.section.extras.as_mut();
        let mut resumed = extras.and_then(|it| it.long.pop_if(|it| it.inputs.is_some()));
        let is_resumed = resumed.is_some();
        args.caller.waits = may_wait & !is_resumed & (args.caller.borrows | args.caller.primary);
        let refused = fragment.refusals.get(&self.ends.len()).cloned();
        let refused = refused.or_else(|| self.check_limits(core, command, &args));
        // A resumed write had room when it began, and must not fail because of its own result.
        let is_full = core.memory.is_short()
            && flags.has(Flags::DENYOOM)
            && !is_resumed
            && core.is_out_of_memory(self.held, &args.caller);
        let shard = &*self.held[self.at];
        let is_served = shard.slot_map.is_none()
            || command.has_one_key()
                && fragment
                    .key(request)
                    .is_some_and(|key| shard.serves(key.slot));
        let refusal = match () {
            () if refused.is_some() => refused,
            // The other shards run their shares too.
            () if request.is_share() || args.caller.primary => None,
            () if is_full => Some(ErrorReply::OUT_OF_MEMORY),
            () if !is_served => {
                let commands = std::iter::once((command, args));
                redirection_on_held(&core.cx, self.held, &args.caller, commands)
            }
            () => None,
        };
        if let Some(error) = refusal {
            core.cx.counters_of(command).rejected.add(1);
            self.refuse(core, &error);
        } else if let Some(long) = &mut resumed
            && let Some(store) = take_store(&mut core.cx, self.held, long, &args)
        {
            core.execute_plan(
                &mut shard_refs(self.held),
                command,
                store,
                &args,
                &mut self.out,
            );
        } else {
            self.execute(core, command, request, args);
        }
        if request.shard == SEVERAL_SHARDS && !self.needs_all && !is_resumed {
            core.cx.counters_of(command).cross_shard.add(1);
        }
        if let Some(long) = resumed {
            core.end_long_write(self.held, long);
            self.shown.clear(); // monitors have seen its first run
        }
        self.end_reply(core, request, start);
    }

    /// Notes the end of the last reply, or reserves its place if a worker will write it.
    #[inline(always)]
    fn end_reply(&mut self, core: &mut Core, request: &FragmentRequest, start: usize) {
        if core.long.started.is_some() {
            self.run_job_unless_allowed(core, request);
        }
        self.separate_reply(request, start);
        if core.long.started.is_some() {
            core.long
                .pass_to_worker(&mut core.cx, self.section, &mut self.out, &mut self.ends);
        } else if !self.needs_all {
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
        let (fragment, start, table) = (self.fragment, self.out.len(), core.cx.table);
        let requests = &fragment.requests[unit.requests.clone()];
        let has = |flag| {
            requests
                .iter()
                .any(|it| table.by_id(it.command).spec.flags.has(flag))
        };
        let is_full = core.memory.is_short()
            && has(Flags::DENYOOM)
            && core.is_out_of_memory(self.held, &fragment.caller_of(&requests[0]));
        if unit.is_whole {
            let (watch, caller) = (unit.watch.as_deref(), fragment.caller_of(&requests[0]));
            let is_broken =
                watch.is_some_and(|it| end_watch_on(&core.cx, self.held, &it.token, &it.keys));
            let refused = fragment.refusals.get(&unit.requests.start);
            let refusal = match () {
                () if refused.is_some() => refused.cloned(),
                () if caller.primary || is_broken => None,
                () if is_full => Some(ErrorReply::exec_abort(&ErrorReply::OUT_OF_MEMORY)),
                () => {
                    let commands = requests
                        .iter()
                        .map(|it| (table.by_id(it.command), fragment.args(it)));
                    redirection_on_held(&core.cx, self.held, &caller, commands)
                }
            };
            let mut reply = Reply::new(&mut self.out, caller.resp3);
            match &refusal {
                Some(error) => self.refuse(core, error),
                None if is_broken => reply.null_array(),
                None => reply.array(requests.len()),
            }
            if refusal.is_some() || is_broken {
                return self.ends.resize(unit.requests.end, self.out.len());
            }
        }
        let may_retry = unit.may_retry && self.held.len() < core.cx.shards;
        // The undo log would have to copy what a snapshot is scanning.
        self.needs_all = may_retry
            && self
                .held
                .iter()
                .any(|shard| shard.snapshot_scan().is_some());
        let has_begun = begin_unit_on(self.held);
        core.clients.outbox.begin_exec();
        if may_retry {
            core.clients.outbox.begin_attempt(self.held, true);
        }
        for request in requests {
            if self.needs_all {
                break;
            }
            self.prefetch(core);
            self.set_position(core, request.position);
            let mut args = fragment.args(request);
            let (command, start) = (table.by_id(request.command), self.out.len());
            args.caller.deny_blocking = true;
            args.caller.borrows &=
                request.is_share() || self.reply_bytes() < EXEC_INSERTED_BYTES_MAX;
            match self.check_limits(core, command, &args) {
                Some(error) => self.refuse(core, &error),
                None => self.execute(core, command, request, args),
            }
            self.separate_reply(request, start);
            self.ends.push(self.out.len());
            self.drop_excess_replies();
            self.measure();
        }
        if !unit.is_whole {
            self.set_position(core, unit.number); // for the clients that it unblocks
        }
        if self.needs_all {
            assert!(
                may_retry,
                "an EXEC that cannot be rolled back has all shards that it needs"
            );
            core.clients.outbox.roll_back_attempt(self.held);
            self.ends.truncate(unit.requests.start);
            self.truncate_replies(start);
            self.shown.clear();
        } else if may_retry {
            core.clients
                .outbox
                .commit_attempt(&core.cx, self.held, true);
        }
        if requests[0].shard == SEVERAL_SHARDS && !self.needs_all {
            core.cx.counters_of(table.exec()).cross_shard.add(1);
        }
        match &mut self.held[..] {
            _ if !has_begun => {}
            [shard] => shard.effects.end_unit(None),
            held => end_unit_on(&core.cx, held),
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
        let (fragment, run) = (self.fragment, command.spec.run);
        if self.section.has(|it| it.is_over_budget) && command.spec.flags.has(Flags::READONLY) {
            return;
        }
        if let Some(source) = &fragment.shown
            && trace::is_monitored(command)
            // A request that may block is shown when it arrives.
            && (args.caller.deny_blocking || !command.spec.flags.has(Flags::BLOCKING))
            && !matches!(run, Run::Script { .. })
        {
            self.shown
                .extend(trace::monitor_line(command, &args, source, unix_us()));
        }
        let is_on_one = self.held.len() == 1
            || self.held[self.at].index == usize::from(request.shard) && !command.follows_links;
        let (shard, out) = (&mut *self.held[self.at], &mut self.out);
        let wait = match run {
            Run::Shard(handler) if is_on_one => {
                return core.execute(shard, command, handler, &args, out);
            }
            run if request.is_share() => {
                match run {
                    Run::Keys { plan, .. } => {
                        core.apply_plan(&mut [shard], command, plan, &args, out);
                    }
                    Run::Every { part, .. } => core.apply(shard, command, part, &args, out),
                    _ => unreachable!("{} has no shares", command.name),
                }
                let now = ticks();
                self.section.share_ticks += now.wrapping_sub(core.cx.clock.last());
                return core.cx.clock.restart(now);
            }
            Run::Script { .. } => {
                args.caller.borrows = false;
                let client = client_of(fragment, request);
                self.needs_all = !core.run_script(
                    client,
                    self.held,
                    command,
                    &args,
                    out,
                    fragment.is_sequential,
                );
                return match args.caller.deny_blocking {
                    true => self.shown.append(core.cx.scripting.lines()),
                    false => show_script(&mut core.cx),
                };
            }
            Run::Client(handler) if !command.is(Behavior::Watch) => {
                let client = &mut client_of(fragment, request)
                    .stand_in(core.cx.clock.steady_ms(), &core.cx.users);
                let (start, view) = (out.len(), &core.cx.view(core.cx.clock.unix_ms()));
                let mut context = Invocation { client, core: view };
                if let Err(error) =
                    handler(&mut context, &args, &mut Reply::new(out, args.caller.resp3))
                {
                    core.cx.failed(command, &error, out, start);
                }
                return core.command_log.ran(&mut core.cx, command, &args, 0);
            }
            Run::Client(_) => {
                let at = fragment
                    .watches
                    .partition_point(|(at, _)| *at < self.ends.len());
                for key in args.iter_from(1) {
                    let shard =
                        shard_for(self.held, key).expect("WATCH has the shards of its keys");
                    shard.begin_watch(&fragment.watches[at].1, args.db(), key);
                }
                return Reply::new(&mut self.out, false).ok();
            }
            _ if is_on_one => core.run_held(&mut self.held[self.at..=self.at], command, &args, out),
            _ => core.run_held(self.held, command, &args, &mut self.out),
        };
        if let Some(wait) = wait {
            let home = (fragment.home.into(), self.section.place);
            self.section.extras().blocked = Some(register(self.held, home, command, &args, wait));
        }
    }
}

/// The client of a script or a client command.
fn client_of<'a>(fragment: &'a Fragment, request: &FragmentRequest) -> &'a Client {
    let client = fragment.stand_in(request).and_then(|it| it.downcast_ref());
    client.expect("the request comes with its client")
}
