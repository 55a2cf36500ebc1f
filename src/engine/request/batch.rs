//! Fills a connection's batch (`net/batch.rs`), launches it, and writes its replies when all fragments are back.

use crate::base::clock::ticks;
use crate::command::client::{Queued, ReplyMode, Step, Watching};
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::command::trace;
use crate::mesh::Fragment;
use crate::mesh::fragment::Watch;
use crate::net::{Awaited, Batch, Connection, Origin};
use crate::resp::request::Args;
use crate::transaction::{Owners, Transaction};

use crate::engine::clients::monitor::CommandLog;
use crate::engine::clients::outbox::write_late;
use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::persistence::slow_disk::is_unaffected;
use crate::engine::request::exchange::Exchange;
use crate::engine::request::plan::Path;
use crate::engine::transaction::pending::Transactions;
use crate::engine::transaction::script::first_shards;

impl CommandLog {
    fn write_replies(&mut self, cx: &mut Context, connection: &mut Connection, batch: &mut Batch) {
        if batch.has_inline() {
            // These replies reach the disk's gate only now, and so do the writes behind them.
            connection.unlogged.round = cx.round.number();
        } else if cx.gates.notes_reads {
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

impl Exchange {
    /// Sends the fragments of the connection's batch. The connection waits until they are back.
    pub fn launch_batch(
        &mut self,
        cx: &Context,
        transactions: &mut Transactions,
        connection: &mut Connection,
    ) {
        let Some(batch) = connection.batch.as_mut().filter(|it| !it.is_launched()) else {
            return;
        };
        connection.state.wait_for(Awaited::Batch);
        if batch.is_split() {
            let number = || cx.observatory.snapshots.log.number();
            let fragments = batch.launch().collect();
            let split = Transaction::split(cx.index, fragments, number);
            cx.counters().transactions.add(1);
            return transactions.add(split);
        }
        let barrier = cx.links.barrier();
        for (shard, mut fragment) in batch.launch() {
            fragment.barrier = barrier;
            self.request(shard.into(), fragment);
        }
    }
}

impl Core {
    /// Takes the connection's batch, which is created if there is none. The caller puts it back.
    #[inline]
    fn take_batch(&mut self, connection: &mut Connection) -> Box<Batch> {
        let mut batch = match connection.batch.take() {
            Some(batch) => batch,
            None => self.new_batch(connection),
        };
        if self.reading.path == (Path::Batch { is_ordered: true }) {
            batch.set_ordered();
        }
        batch
    }

    fn new_batch(&mut self, connection: &Connection) -> Box<Batch> {
        let mut caller = connection.client.caller();
        caller.borrows = connection.client.reply_mode == ReplyMode::On;
        let origin = Origin {
            place: connection.place,
            caller,
            reply_budget: match connection.client.reply_mode {
                ReplyMode::Off | ReplyMode::Skip => usize::MAX, // its replies are dropped
                _ => self.clients.memory.reply_budget(&self.cx, connection),
            },
        };
        self.exchange.pool.batch(origin, self.cx.shards)
    }

    /// Gives the connection a batch with a fragment for a shard, ahead of the first request for it.
    pub(crate) fn open_batch(&mut self, connection: &mut Connection, shard: usize) {
        let mut batch = self.take_batch(connection);
        batch.index_of(shard, &mut self.exchange.pool);
        connection.batch = Some(batch);
    }

    /// Adds a request whose keys are all on shard `owner` to the connection's batch.
    #[inline]
    pub(crate) fn add_request(
        &mut self,
        connection: &mut Connection,
        owner: usize,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        let mut batch = self.take_batch(connection);
        let fragment = batch.push(owner, command, args, &mut self.exchange.pool);
        if let Run::Script { .. } = command.spec.run {
            fragment.is_slow = true;
            let client = &mut fragment.script_client;
            client.get_or_insert_with(|| Box::new(connection.client.for_script()));
        } else if self.cx.has_monitors() && !command.spec.flags.has(Flags::BLOCKING) {
            fragment.shown = Some(trace::monitor_source(&connection.client));
        }
        connection.batch = Some(batch);
    }

    /// Adds any request that the planner has admitted to a batch.
    pub(crate) fn add_to_batch(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        // In cluster mode the keys of a client's request share a slot.
        let is_one_slot = self.cx.slots.map().is_some() && !args.caller.primary;
        let spans_shards = |step: u8| args.len() > 1 + usize::from(step) && !is_one_slot;
        match command.spec.run {
            Run::Client(handler) => {
                let mut out = std::mem::take(&mut self.reading.reply);
                match self.call_client(connection, command, args, &mut out, handler) {
                    Step::Done => self
                        .clients
                        .write_reply(connection, |reply| reply.buffer().extend_from_slice(&out)),
                    step => self.take_step(connection, command, args, step, 0),
                }
                out.clear();
                out.shrink_to(1024);
                self.reading.reply = out;
            }
            Run::Keys { step, merge, .. } if spans_shards(step) => {
                let mut batch = self.take_batch(connection);
                batch.push_shares(command, args, (step, merge), &mut self.exchange.pool);
                connection.batch = Some(batch);
            }
            Run::Every { merge, .. } => {
                let mut batch = self.take_batch(connection);
                batch.push_to_all(command, args, merge, &mut self.exchange.pool);
                connection.batch = Some(batch);
            }
            _ => {
                let owner = match args.hashed_key() {
                    Some((index, _)) => args.key(index).shard(self.cx.shards),
                    None => self
                        .cx
                        .owners_of(command, args)
                        .first()
                        .map_or(self.cx.index, |it| usize::from(*it)),
                };
                self.add_request(connection, owner, command, args);
            }
        }
    }

    /// Adds the commands of an EXEC. `only` is its shard if it has no other, which is so whenever it has a watch. `shown` is what
    /// monitors see of EXEC itself.
    pub(crate) fn add_exec(
        &mut self,
        connection: &mut Connection,
        queue: &[Queued],
        only: Option<usize>,
        watching: Option<Box<Watching>>,
        shown: Vec<u8>,
    ) {
        let mut batch = self.take_batch(connection);
        batch.begin_exec(only.is_none().then_some(queue.len()));
        connection.batch = Some(batch);
        for queued in queue {
            let args = queued.args(connection.client.caller());
            match only {
                Some(owner) => self.add_request(connection, owner, queued.command, &args),
                None => self.add_to_batch(connection, queued.command, &args),
            }
        }
        let batch = connection.batch.as_mut().expect("the EXEC is in a batch");
        batch.end_exec(only.is_none());
        if let Some(owner) = only {
            let unit = batch.last_exec(owner);
            (unit.is_whole, unit.shown) = (true, shown);
            unit.watch = watching.map(|watching| {
                let Watching { token, keys, .. } = *watching;
                Box::new(Watch { token, keys })
            });
        }
    }

    /// Handles a fragment that is back from `shard` with its replies.
    pub(crate) fn on_fragment(&mut self, shard: usize, mut fragment: Box<Fragment>) {
        let counted = std::mem::take(&mut fragment.counted);
        self.command_log.add_slow_runs(&mut fragment.slow);
        if let Some(mut connection) = self.clients.connections.take(fragment.place) {
            if !fragment.ack_cores.is_empty() {
                self.clients
                    .outbox
                    .await_acks(&self.cx, &mut connection, &fragment.ack_cores);
            }
            let batch = connection
                .batch
                .as_mut()
                .expect("a connection waits for its batch");
            if batch.take_back(shard, fragment) {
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
            if let Some(mut connection) = self.clients.connections.take(place) {
                self.finish_batch(&mut connection);
                self.clients.put_back(&mut self.cx, connection);
            }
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
        connection.state.end_wait(Awaited::Batch);
        connection
            .output
            .lend(self.clients.connections.spare_buffers());
        if batch.returned().any(|it| it.is_over_budget) {
            self.clients.close_over_budget(&mut self.cx, connection);
        }
        let blocked = batch.returned().find_map(|it| it.blocked.clone());
        if let Some(fragment) = batch.returned().find(|it| it.starts_again) {
            write_late(connection);
            self.start_script_again(connection, fragment);
        } else if let Some(waiter) = blocked {
            write_late(connection);
            self.clients
                .on_blocked_remotely(&mut self.cx, connection, waiter);
        } else if !connection.state.is_closed() {
            self.command_log
                .write_replies(&mut self.cx, connection, &mut batch);
            write_late(connection);
            self.clients.resume(&mut self.cx, connection);
            self.clients.moving.leave_if_due(&mut self.cx, connection);
        }
        self.exchange.pool.recycle(batch);
    }
}

/// The shard of a batchable EXEC, if it has only one.
pub fn only_shard(cx: &Context, queue: &[Queued]) -> Option<usize> {
    let mut all = Owners::new();
    for queued in queue {
        let args = queued.args(Default::default());
        let owners = match queued.key {
            Some(_) if queued.command.has_one_key() => {
                let key = args.key(queued.command.first_key.into());
                Owners::from_slice(&[key.shard(cx.shards) as u16])
            }
            _ => first_shards(cx, queued.command, &args, false),
        };
        crate::transaction::plan::merge(&mut all, &owners);
        if all.len() > 1 {
            return None;
        }
    }
    all.first().map(|only| usize::from(*only))
}
