//! Fills a connection's batch (`net/batch.rs`), launches it, and writes its replies when all fragments are back.

use crate::base::clock::ticks;
use crate::base::slot::shard_of;
use crate::command::client::{Queued, ReplyMode, Step, Watching};
use crate::command::keys::key_places;
use crate::command::spec::Run;
use crate::command::table::Registered;
use crate::command::trace;
use crate::mesh::fragment::{ANY_SHARD, SEVERAL_SHARDS, Watch};
use crate::mesh::{Fragment, Place};
use crate::net::{Awaited, Batch, Connection, Origin, Pool};
use crate::observe::{ExclusiveCause, Path};
use crate::resp::request::Args;
use crate::script::Length;
use crate::transaction::plan::{self, Order};
use crate::transaction::{Owners, Transaction};

use crate::engine::clients::monitor::CommandLog;
use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::persistence::slow_disk::is_unaffected;
use crate::engine::request::gate::Paused;
use crate::engine::request::long_command::end_before_blocking;
use crate::engine::request::parse::Item;
use crate::engine::request::plan::Plan;
use crate::engine::request::window::{declared_need, runs_in_fragment};
use crate::engine::transaction::multi::{forget_watch, forget_watches, note_watched};

/// Most keys of a request that are prefetched after its first.
const PREFETCHED_MAX: usize = 3;

impl CommandLog {
    fn write_replies(&mut self, cx: &mut Context, connection: &mut Connection, batch: &mut Batch) {
        if cx.gates.notes_reads {
            is_unaffected(cx, connection); // the replies have passed the gates of other cores
        }
        let start = connection.output.buffer().len();
        let mut lent = batch.assemble(connection.output.buffer(), |command, args, spent, bytes| {
            self.count_run(cx, cx.table.by_id(command), args, spent, bytes);
        });
        cx.clock.restart(ticks());
        if !lent.is_empty() {
            connection.output.insert(&mut lent);
        }
        connection.end_reply(start);
    }
}

impl Core {
    /// Sends the fragments of the connection's batch. The connection waits until they are back.
    pub(crate) fn launch_batch(&mut self, connection: &mut Connection) {
        let Some(batch) = connection.batch.as_mut().filter(|it| !it.is_launched()) else {
            return;
        };
        connection.state.wait_for(Awaited::Batch);
        let (cx, requests) = (&self.cx, std::mem::take(&mut batch.requests));
        let paths = &cx.counters().paths;
        if batch.is_split() {
            let number = || cx.observatory.snapshots.log.number();
            let fragments = batch.launch().collect();
            let split = Transaction::split(cx.index, fragments, number);
            cx.counters().transactions.add(1);
            paths.count(Path::Split, requests);
            return self.transactions.add(split);
        }
        let (barrier, revisits) = (cx.links.barrier(), batch.revisits);
        for (mut shard, mut fragment) in batch.launch() {
            if fragment.is_sequential {
                if let Some(cause) = self.exclusive_cause(&fragment, revisits) {
                    paths.count_exclusive(cause, requests);
                    cx.counters().transactions.add(1);
                    return self.transactions.add(Transaction::batch(fragment));
                }
                shard = fragment.next_shard().expect("it needs one shard at a time");
            }
            fragment.barrier = barrier;
            self.exchange.request(shard.into(), fragment);
        }
        paths.count(Path::Forward, requests);
    }

    /// Why a sequential fragment takes the exclusive path, if it does not go from shard to shard.
    fn exclusive_cause(&self, fragment: &Fragment, revisits: bool) -> Option<ExclusiveCause> {
        let cx = &self.cx;
        let cpus = fragment.shards.len().min(self.cpus);
        match () {
            () if fragment.needs_several => Some(ExclusiveCause::CrossShard),
            () if fragment.shards.len() < 2 => None,
            () if revisits => Some(ExclusiveCause::RepeatedSlot),
            () if self.aof.is_always() || cx.gates.notes_reads => Some(ExclusiveCause::Disk),
            () if plan::hops_cost_more(fragment.hops(), fragment.weight(), cpus) => {
                Some(ExclusiveCause::Hops)
            }
            () => None,
        }
    }

    /// The connection's batch, ready for a request of this plan. It is created if there is none.
    #[inline]
    pub(super) fn open_batch<'a>(
        &mut self,
        connection: &'a mut Connection,
        plan: &Plan,
    ) -> (&'a mut Batch, &mut Pool) {
        if connection.batch.is_none() {
            connection.batch = Some(self.new_batch(connection));
        }
        let batch = connection.batch.as_deref_mut().expect("it was created");
        batch.follow(connection.client.caller());
        (batch.order, batch.revisits) = (plan.order, batch.revisits | plan.revisits);
        (batch, &mut self.exchange.pool)
    }

    pub(super) fn new_batch(&mut self, connection: &Connection) -> Box<Batch> {
        let client = &connection.client;
        let mut caller = client.caller();
        caller.borrows = client.reply_mode == ReplyMode::On;
        let origin = Origin {
            home: self.cx.index as u16,
            place: connection.place,
            is_tracked: connection.tracks && client.resp3 && caller.borrows,
            caller,
            reply_budget: match client.reply_mode {
                ReplyMode::Off | ReplyMode::Skip => usize::MAX, // its replies are dropped
                _ => self.clients.memory.reply_budget(&self.cx, connection),
            },
        };
        let mut batch = self.exchange.pool.batch(origin, self.cx.shards);
        batch.admission_version = self.cx.admission_version;
        batch
    }

    /// Adds a request whose keys are all on shard `owner` to the connection's batch.
    #[inline]
    pub(crate) fn add_request(
        &mut self,
        connection: &mut Connection,
        plan: &Plan,
        owner: usize,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        if plan.order >= Order::Sequential {
            let mut owners = Owners::from_slice(&[owner as u16]);
            self.cx.add_linked(&mut owners, command, args);
            return self.add_sequential(connection, (plan, &owners), command, args);
        }
        let (batch, pool) = self.open_batch(connection, plan);
        batch.push(owner, command, args, pool);
        if !command.has_one_key() {
            prepare_request(&self.cx, connection, (plan, owner), command, args);
        }
    }

    /// Adds the requests of a plan that `is_admitted`.
    #[inline(never)]
    pub(super) fn add_admitted(
        &mut self,
        connection: &mut Connection,
        plan: &Plan,
        all: &Args<'_>,
        items: &[Item],
    ) {
        let shards = self.cx.shards;
        let (batch, pool) = self.open_batch(connection, plan);
        let mut writes = false;
        for item in items {
            let command = item.command.expect("it was admitted");
            writes |= batch
                .push(
                    shard_of(item.slot, shards),
                    command,
                    &item.hashed_args(all),
                    pool,
                )
                .writes;
        }
        batch.requests += items.len() as u64;
        connection.commands += items.len() as u64;
        connection.has_written |= writes;
        connection.client.last_command = items.last().and_then(|item| item.command);
    }

    /// Adds a request that needs the shards `owners` to the connection's sequential batch.
    pub(crate) fn add_sequential(
        &mut self,
        connection: &mut Connection,
        (plan, owners): (&Plan, &[u16]),
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        let (batch, pool) = self.open_batch(connection, plan);
        let fragment = batch.push(0, command, args, pool);
        let request = fragment.requests.last_mut().expect("it was added");
        request.shard = match owners {
            [] => ANY_SHARD,
            [one] => *one,
            _ => SEVERAL_SHARDS,
        };
        fragment.needs_several |= owners.len() > 1;
        plan::merge(&mut fragment.shards, owners);
        prepare_request(&self.cx, connection, (plan, 0), command, args);
    }

    /// Adds any request that the planner has admitted to a batch. In a sequential one it needs the shards `owners`.
    pub(crate) fn add_to_batch(
        &mut self,
        connection: &mut Connection,
        (plan, owners): (&Plan, &[u16]),
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        if let Run::Client(handler) = command.spec.run
            && !runs_in_fragment(&self.cx, command)
        {
            let mut out = std::mem::take(&mut self.reading.reply);
            let step = self.call_client(connection, command, args, &mut out, handler);
            let is_watch = matches!(step, Step::Watch);
            match step {
                Step::Done | Step::Unwatch => {
                    if matches!(step, Step::Unwatch) {
                        forget_watches(&mut self.cx, connection);
                    }
                    self.clients
                        .write_reply(connection, |reply| reply.buffer().extend_from_slice(&out));
                }
                Step::Watch => {}
                Step::Exec => self.exec(connection, Some((plan, owners)), command, args),
                step => self.take_step(connection, command, args, step, 0),
            }
            out.clear();
            out.shrink_to(1024);
            self.reading.reply = out;
            if !is_watch {
                return;
            }
        }
        if plan.order >= Order::Sequential {
            return self.add_sequential(connection, (plan, owners), command, args);
        }
        // In cluster mode the keys of a client's request share a slot.
        let is_one_slot = self.cx.slots.map().is_some() && !args.caller.primary;
        let spans_shards = |step: u8| args.len() > 1 + usize::from(step) && !is_one_slot;
        match command.spec.run {
            Run::Keys { step, merge, .. } if spans_shards(step) => {
                let (batch, pool) = self.open_batch(connection, plan);
                batch.push_shares(command, args, (step, merge), pool);
            }
            Run::Every { merge, .. } => {
                let (batch, pool) = self.open_batch(connection, plan);
                batch.push_to_all(command, args, merge, pool);
            }
            _ => {
                let owner = match args.hashed_key() {
                    Some((index, _)) => Some(args.key(index).shard(self.cx.shards)),
                    None if command.spec.keys.is_empty() => None,
                    None => declared_need(&self.cx, command, args, false)
                        .owners
                        .first()
                        .map(|it| usize::from(*it)),
                };
                // One fragment has all requests without keys, which keeps them in order.
                let first = || connection.batch.as_ref()?.first_shard();
                let owner = owner.or_else(first).unwrap_or(self.cx.index);
                self.add_request(connection, plan, owner, command, args);
            }
        }
    }

    /// Adds the commands of an EXEC. In a sequential batch it needs the shards `owners`. `shown` is what monitors see of EXEC itself.
    pub(crate) fn add_exec(
        &mut self,
        connection: &mut Connection,
        (plan, owners): (&Plan, &[u16]),
        queue: &[Queued],
        watching: Option<Box<Watching>>,
        shown: Vec<u8>,
    ) {
        let (batch, _) = self.open_batch(connection, plan);
        let is_sequential = plan.order >= Order::Sequential;
        let only = match is_sequential {
            true => Some(0),
            false => only_shard(&self.cx, queue, batch.first_shard()),
        };
        batch.begin_exec(only.is_none().then_some(queue.len()));
        let mut may_retry = false;
        for queued in queue {
            let (command, args) = (queued.command, queued.args(connection.client.caller()));
            match only {
                _ if is_sequential => {
                    self.add_sequential(connection, (plan, owners), command, &args)
                }
                Some(owner) => self.add_request(connection, plan, owner, command, &args),
                None => self.add_to_batch(connection, (plan, owners), command, &args),
            }
            may_retry |= is_sequential
                && watching.is_none()
                && matches!(command.spec.run, Run::Script { .. });
        }
        let batch = connection.batch.as_mut().expect("the EXEC is in a batch");
        batch.end_exec(only.is_none());
        if let Some(owner) = only {
            let execs = &mut batch.fragment_for(owner).execs;
            let unit = execs.last_mut().expect("an EXEC was added");
            (unit.is_whole, unit.may_retry, unit.shown) = (true, may_retry, shown);
            unit.watch = watching.map(|watching| {
                let Watching { token, keys, .. } = *watching;
                Box::new(Watch { token, keys })
            });
        }
    }

    /// Handles a fragment that is back with its replies.
    pub(crate) fn on_fragment(&mut self, mut fragment: Box<Fragment>) {
        self.exchange.count_returned(&mut fragment);
        let counted = std::mem::take(&mut fragment.counted);
        self.command_log.add_slow_runs(&mut fragment.slow);
        if let Some(mut connection) = self.clients.connections.take(fragment.place) {
            connection.dependency.merge(fragment.dependency);
            if !fragment.ack_cores.is_empty() {
                let cores = std::mem::take(&mut fragment.ack_cores);
                self.clients
                    .outbox
                    .await_acks(&self.cx, &mut connection, &cores);
            }
            let batch = connection
                .batch
                .as_mut()
                .expect("a connection waits for its batch");
            if batch.take_back(fragment) {
                self.finish_batch(&mut connection);
            }
            self.clients.put_back(&mut self.cx, connection);
        }
        if counted > 0 {
            self.cx.account_replies(counted);
        }
    }

    /// Finishes the batches whose replies have waited for a commit.
    pub(crate) fn finish_committed(&mut self) {
        while let Some(place) = self.exchange.take_committed(&self.cx.links.commits) {
            self.continue_batch(place);
        }
    }

    /// Continues a batch that has waited after its fragments were back.
    pub(super) fn continue_batch(&mut self, place: Place) {
        if let Some(mut connection) = self.clients.connections.take(place) {
            self.finish_batch(&mut connection);
            self.clients.put_back(&mut self.cx, connection);
        }
    }

    /// Writes the replies of a batch whose fragments are all back, and resumes the connection.
    fn finish_batch(&mut self, connection: &mut Connection) {
        let mut batch = connection
            .batch
            .take()
            .expect("a connection waits for its batch");
        let commit = batch.commit();
        if !self.cx.links.commits.includes(commit) {
            self.exchange.await_commit(commit, connection.place);
            connection.batch = Some(batch);
            return;
        }
        if let Some(query) = batch.query.take() {
            return self.end_round(connection, batch, query);
        }
        if batch.returned().any(|it| !it.awaited.is_empty())
            && self.awaits_workers(connection, &mut batch)
        {
            connection.batch = Some(batch);
            return;
        }
        if connection.state.is_closed() {
            batch
                .returned_mut()
                .for_each(|it| end_before_blocking(&self.cx, it));
        }
        if batch.is_unfinished() {
            match self.readmit(connection, &mut batch) {
                Ok(()) => batch.reopen(),
                Err(Paused) => self
                    .clients
                    .suspended
                    .pause_batch(&self.cx, connection.place),
            }
            connection.batch = Some(batch);
            return self.launch_batch(connection);
        }
        connection.state.end_wait(Awaited::Batch);
        let (spent, ended) = batch
            .returned()
            .map(|it| it.spent)
            .max()
            .unwrap_or_default();
        connection.timing.execution += spent;
        if ended > 0 && (self.aof.is_always() || self.cx.gates.notes_reads) {
            connection.timing.disk += ticks().saturating_sub(ended); // behind the gates of other cores
        }
        for watching in batch.unwatched.drain(..) {
            forget_watch(&mut self.cx, watching.token, watching.keys);
        }
        let client = connection.client.caller().client;
        for message in batch.take_published() {
            self.clients
                .outbox
                .publish(&self.cx, message, client, connection.dependency);
        }
        connection
            .output
            .lend(self.clients.connections.spare_buffers());
        if batch.returned().any(|it| it.is_over_budget) {
            self.clients.close_over_budget(&mut self.cx, connection);
        }
        let blocked = batch.returned().find_map(|it| it.blocked.clone());
        if let Some(waiter) = blocked
            .as_ref()
            .filter(|_| batch.rewind.is_possible() && !connection.state.is_closed())
        {
            let ran = batch.truncate();
            batch.rewind.restore(connection, ran);
            connection.client.last_command = Some(self.cx.table.by_id(waiter.command));
        }
        // A blocked request has no reply yet, and CLIENT REPLY SKIP is for that reply.
        let has_replies = blocked.is_none() || connection.client.reply_mode != ReplyMode::Skip;
        if has_replies && !connection.state.is_closed() {
            self.command_log
                .write_replies(&mut self.cx, connection, &mut batch);
        }
        if batch.order >= Order::Last && batch.returned().any(|it| it.writes) {
            self.clients.await_own_pushes(&self.cx, connection);
        }
        let has_blocked = blocked.is_some();
        if let Some(waiter) = blocked {
            self.clients
                .on_blocked_remotely(&mut self.cx, connection, waiter);
        }
        let in_flight = batch.in_flight.take();
        self.exchange.pool.recycle(batch);
        if let Some(replies) = in_flight {
            // The replies of workers now count for their client, or have been freed.
            self.clients.memory.count_client(&self.cx, connection);
            self.cx.publish_memory();
            drop(replies);
            self.memory.check_before_next_write();
        }
        self.clients.write_late(&mut self.cx, connection);
        if !has_blocked && !connection.state.is_closed() {
            self.run_final_wait(connection);
            self.clients.resume(&mut self.cx, connection);
            if !self.clients.outbox.acks.is_noted() {
                self.clients.moving.leave_if_due(&mut self.cx, connection);
            }
        }
    }
}

/// Gives the batch's fragment for `shard` what its last request needs besides its arguments.
fn prepare_request(
    cx: &Context,
    connection: &mut Connection,
    (plan, shard): (&Plan, usize),
    command: &Registered,
    args: &Args<'_>,
) {
    let batch = connection
        .batch
        .as_mut()
        .expect("the request is in a batch");
    let (fragment, client) = (batch.fragment_for(shard), &mut connection.client);
    if fragment.is_sequential && cx.has_monitors() {
        fragment
            .shown
            .get_or_insert_with(|| trace::monitor_source(client));
    }
    let has_more_keys = match command.spec.run {
        Run::Script { .. } => !matches!(args.get(2), b"0" | b"1"),
        run => matches!(run, Run::Plan(..)),
    };
    if has_more_keys {
        let places = key_places(command.spec, args).unwrap_or_default();
        let others = places
            .iter()
            .skip(args.hashed_key().is_some().into())
            .take(PREFETCHED_MAX);
        others.for_each(|(place, _)| fragment.add_prefetch(args.key(*place as usize).hashed()));
    }
    match command.spec.run {
        Run::Script { .. } => {
            let length = plan.scripts.longest;
            fragment.is_slow |= length == Length::Long;
            fragment.scripts += if length == Length::Short { 1 } else { 6 };
            fragment.stays_home |= plan.scripts.has_stateful;
        }
        Run::Client(_) if command.spec.name == "WATCH" => {
            let token = note_watched(cx, client, args);
            return fragment.watches.push((fragment.requests.len() - 1, token));
        }
        Run::Client(_) => {}
        _ => return,
    }
    let stand_in = || client.stand_in(cx.clock.steady_ms(), &cx.users) as _;
    fragment.client.get_or_insert_with(stand_in);
}

/// The shard of an EXEC that is not sequential, if it has only one. `first` is the shard for commands without keys, if that is settled.
fn only_shard(cx: &Context, queue: &[Queued], first: Option<usize>) -> Option<usize> {
    let mut all = Owners::new();
    for queued in queue {
        if let Some((_, key)) = queued.key.filter(|_| queued.command.has_one_key()) {
            plan::merge(&mut all, &[shard_of(key.slot, cx.shards) as u16]);
            continue;
        }
        let args = queued.args(Default::default());
        let mut owners = declared_need(cx, queued.command, &args, false).owners;
        if queued.command.publishes() {
            owners.extend(first.map(|it| it as u16));
        }
        plan::merge(&mut all, &owners);
    }
    match all[..] {
        [] => Some(first.unwrap_or(cx.index)),
        [only] => Some(only.into()),
        _ => None,
    }
}
