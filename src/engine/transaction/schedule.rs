//! The shards' transaction queues, and the exclusive path, which gathers shards on one core.
//!
//! An exclusive transaction runs at once if its shards can be borrowed. Otherwise it waits for its turn in their queues.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::net::{Awaited, Connection};
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_search_commands::guarded;
use slotwise_shard::Holder;
use slotwise_shard::mesh::Place;
use slotwise_shard::transaction::{Transaction, Work};

use crate::clients::monitor::feed_monitors;
use crate::context::{Context, Held, shard_refs};
use crate::core::Core;
use crate::output::unaffected::note_read_of;
use crate::replication::apply::replay_held;
use crate::request::forward::BORROW_MAX;
use crate::request::suspend::Continuation;
use crate::transaction::pending::{AllShardsTask, ShardsTask};

impl Core {
    /// Runs a task with these shards: at once if they are parked, otherwise as a transaction that the connection waits for.
    pub(crate) fn run_exclusive(
        &mut self,
        connection: &mut Connection,
        participants: Vec<u16>,
        task: ShardsTask,
    ) {
        connection.state.wait_for(Awaited::Task);
        self.reading.gathered += u64::from(participants.len() > 1);
        let is_local = participants == [self.cx.index as u16];
        if !is_local {
            self.aof.flush_earlier_writes(&mut self.cx, connection);
        }
        self.cx.counters().transactions.add(1);
        // A script over its time limit admits only WATCH.
        let may_run = !self.cx.scripting.runs() || matches!(task, ShardsTask::Watch(..));
        // A local EXEC does not wait for transactions that began after its arrival, or other clients would run within its pipeline.
        let barrier = match task {
            ShardsTask::Exec(_) if !connection.client.primary => connection.barrier,
            _ => self.cx.links.barrier(),
        };
        let Some(held) = may_run
            .then(|| self.borrow_after(&participants, barrier))
            .flatten()
        else {
            self.cx.counters().waits.add(1);
            self.clients
                .suspended
                .suspend(connection, Continuation::Insertion(task));
            return self.transactions.add(Transaction::new(
                self.cx.index,
                connection.place,
                participants,
                Work::Lend,
            ));
        };
        let is_command = matches!(
            task,
            ShardsTask::Plan(..)
                | ShardsTask::ForClient(..)
                | ShardsTask::Exec(_)
                | ShardsTask::Watch(..)
        );
        match self.run_task(connection, task, held) {
            // Like any local command, it is logged at the end of the round.
            Some(mut held) if is_local && is_command && !connection.client.primary => {
                self.collect_pushes(&mut held);
                held.into_iter().for_each(|home| self.restore_home(home));
            }
            Some(held) => {
                self.release_shards(held);
                connection.barrier = self.cx.links.barrier(); // it may have seen newer transactions there
            }
            None => {}
        }
    }

    /// Begins the tasks that are due. With a single shard they wait until it is back.
    #[cold]
    pub(crate) fn start_all_shards_tasks(&mut self) {
        if self.cx.shards == 1 && self.cx.shard.is_none() {
            return;
        }
        for task in std::mem::take(&mut self.cx.due_tasks) {
            self.start_shards_task(self.cx.everyone(), task);
        }
    }

    /// Runs a background task with these shards: at once if they can be borrowed, otherwise as a transaction.
    pub(crate) fn start_shards_task(&mut self, participants: Vec<u16>, task: AllShardsTask) {
        let follows_postponed = self
            .transactions
            .postponed
            .iter()
            .any(|it| it.place == Place::NOWHERE);
        if !follows_postponed && let Some(mut held) = self.borrow_all(&participants) {
            task(self, &mut held);
            self.release_shards(held);
            return;
        }
        let home = self.cx.index;
        let transaction = Transaction::new(home, Place::NOWHERE, participants, Work::Lend);
        let transaction = Arc::new(transaction);
        self.transactions.tasks.push((transaction.clone(), task));
        match follows_postponed {
            true => self.transactions.postponed.push(transaction),
            false => self.transactions.to_schedule.push(transaction),
        }
    }

    /// Takes all participants' shards without waiting, or none. Requests that were sent to them from here, or are queued for
    /// them, must run first.
    pub(crate) fn borrow_all(&mut self, participants: &[u16]) -> Option<Held> {
        self.borrow_after(participants, self.cx.links.barrier())
    }

    /// The same, but the home shard alone need only have run the transactions up to `barrier`.
    fn borrow_after(&mut self, participants: &[u16], barrier: u64) -> Option<Held> {
        self.aof.flush_fragments(&mut self.cx); // the caller may keep the home shard for long
        let only_home = participants
            .iter()
            .all(|&one| usize::from(one) == self.cx.index);
        if only_home
            && (self.cx.shards > 1 || self.transactions.all().next().is_none())
            && self.cx.link().has_passed(barrier)
        {
            return self.cx.shard.take().map(|shard| vec![shard]); // like any local command
        }
        self.exchange.launch_open(&self.cx, &mut self.transactions);
        // An earlier transaction of this core must not be passed.
        (!self.transactions.has_new()).then(|| self.try_acquire(participants))?
    }

    /// Launches the open group, schedules this core's new transactions, and runs its own part of them.
    pub(crate) fn schedule(&mut self) {
        self.exchange.launch_open(&self.cx, &mut self.transactions);
        if self.clients.subscribers.is_due() {
            self.transactions.add(self.clients.announce(&mut self.cx));
        }
        if self.transactions.has_new() {
            self.run_new_batches();
        }
        if self.transactions.has_new() {
            self.enqueue_new(true);
            self.run_queued(true);
            // This core may have been the last participant, and no other core will wake it.
            self.take_complete();
        }
    }

    /// Puts this core's new transactions into their participants' queues. Unless it `may_borrow`, nothing runs on this core.
    pub(crate) fn enqueue_new(&mut self, may_borrow: bool) {
        // The connections' earlier writes, and the pushes that they have caused.
        if std::mem::take(&mut self.transactions.follows_writes)
            || !self.transactions.to_schedule.iter().all(|it| it.is_split())
        {
            self.aof.flush_home(&mut self.cx);
        }
        self.flush_pushes();
        let new = std::mem::take(&mut self.transactions.to_schedule);
        let awaited = new
            .iter()
            .filter(|it| !matches!(it.work, Work::Announce(_)));
        self.transactions.under_way.extend(awaited.cloned());
        let mut scheduled = self.cx.links.schedule(new.clone());
        // The participant that is woken last usually completes the transaction, which is extra work. So each core has its own order.
        let lower = scheduled.partition_point(|it| usize::from(*it) <= self.cx.index);
        scheduled.rotate_left(lower);
        for transaction in new.iter().filter(|_| may_borrow) {
            self.fetch_shards(transaction);
        }
        for participant in scheduled {
            let core = usize::from(participant);
            let link = self.cx.links.core(core);
            // If another core has the shard, it looks at the queue when it returns the shard.
            let is_at_home = !self.cx.config.borrow || link.parking.is_filled();
            if core != self.cx.index && link.has_scheduled() && is_at_home {
                self.cx.wake(core);
            }
        }
        if new.iter().any(|it| it.is_long(BORROW_MAX)) {
            self.cx.ring.submit(); // the wake-ups, before this core runs its own fragments
        }
    }

    /// Serves the queues of the sleeping participants of a new transaction. If they were woken instead, the next transaction would find
    /// them awake and could not borrow either, for as long as the load lasts.
    fn fetch_shards(&mut self, transaction: &Transaction) {
        let most = match &transaction.work {
            // The replication stream is always one batch. Sharing its work would take a wake-up for each other participant.
            Work::Split(_) if self.following.is_on() => {
                BORROW_MAX.min((transaction.participants.len().max(2) - 1) * BORROW_MAX / 8)
            }
            Work::Split(split) => BORROW_MAX.min(split.batches * BORROW_MAX / 8),
            // All replies of this round would wait for the logs of all shards.
            Work::Announce(_) if self.cx.round.is_gating() => return,
            _ => BORROW_MAX,
        };
        for owner in transaction.participants.iter().map(|it| usize::from(*it)) {
            if owner != self.cx.index
                && !transaction.is_long(most)
                && self.cx.links.core(owner).has_scheduled()
                && self.exchange.outstanding(owner) == 0
            {
                self.run_borrowed(owner);
            }
        }
    }

    /// Continues transactions of this core that have all their participants, and then those that have waited for its own shard.
    pub(crate) fn take_complete(&mut self) {
        // Those that begin meanwhile wait for the next turn: first come the requests that wait for the shard.
        for _ in 0..=self.transactions.under_way.len() {
            if self.run_complete() || self.cx.shard.is_none() || !self.cx.link().has_scheduled() {
                return;
            }
            self.run_queued(true);
            if !self.transactions.has_complete(&self.cx) {
                return;
            }
        }
    }

    /// Takes back the fragments of this core's split transactions that have run.
    pub(crate) fn finish_splits(&mut self) {
        let mut fragments = SmallVec::<_, 32>::new();
        self.transactions.take_fragments(&mut fragments);
        fragments.iter().for_each(|it| it.prefetch());
        fragments.iter().for_each(|it| it.prefetch_replies());
        self.on_fragments(fragments.drain(..));
    }

    /// Runs the transactions that have all their shards. Returns whether there were batches among them.
    fn run_complete(&mut self) -> bool {
        self.finish_splits();
        let commits = &self.cx.links.commits;
        let gathered: Vec<_> = self
            .cx
            .gathered
            .extract_if(.., |it| it.may_run(commits))
            .collect();
        let mut has_batches = !gathered.is_empty();
        gathered.into_iter().for_each(|it| self.run_batches(it));
        let mut index = 0;
        while let Some(transaction) = self.transactions.under_way.get(index) {
            if transaction.is_split()
                || transaction.runs_anywhere()
                || !transaction.may_run(&self.cx.links.commits)
            {
                index += 1;
                continue;
            }
            let transaction = self.transactions.under_way.remove(index);
            if matches!(transaction.work, Work::Batch { .. }) {
                self.run_batches(transaction);
                has_batches = true;
                continue;
            }
            let mut held = self.acquire(transaction.take_shards());
            let is_served = self.unblock_held(&mut held);
            if self
                .transactions
                .probe
                .take_if(|it| Arc::ptr_eq(it, &transaction))
                .is_some()
            {
                self.end_probe(held);
                continue;
            }
            if transaction.place == Place::NOWHERE {
                match self.transactions.take_task(&transaction) {
                    Some(task) => task(self, &mut held),
                    None => self.transactions.is_fetching = false,
                }
                self.release_shards(held);
                continue;
            }
            if !is_served {
                self.transactions.add_with_needed(
                    &self.cx,
                    transaction.place,
                    transaction.participants.clone(),
                    &held,
                );
                self.release_shards(held);
                continue;
            }
            let pending = self
                .clients
                .suspended
                .begun
                .remove(&transaction.place.index);
            let connection = self.clients.connections.take(transaction.place);
            let (Some(Continuation::Insertion(task)), Some(mut connection)) = (pending, connection)
            else {
                self.release_shards(held);
                continue;
            };
            if let Some(held) = self.run_task(&mut connection, task, held) {
                self.release_shards(held);
            }
            self.clients.put_back(&mut self.cx, connection);
        }
        has_batches
    }

    /// Runs a transaction with all its shards. Returns the shards, unless the transaction continues later with them.
    pub(crate) fn run_task(
        &mut self,
        connection: &mut Connection,
        task: ShardsTask,
        held: Held,
    ) -> Option<Held> {
        let outer = self.cx.dependency.take();
        let held = self.execute_task(connection, task, held);
        connection
            .dependency
            .merge(self.cx.dependency.replace(outer));
        held
    }

    fn execute_task(
        &mut self,
        connection: &mut Connection,
        step: ShardsTask,
        mut held: Held,
    ) -> Option<Held> {
        use ShardsTask::{Plan, Restore, Watch};
        if connection.client.primary {
            replay_held(&mut held, true);
        }
        self.cx.refresh_clock();
        self.cx.advance_clocks(&mut held, self.cx.clock.moment());
        for shard in &held {
            self.cx.round.depend_on_commit(shard.uncommitted);
        }
        if !matches!(step, ShardsTask::Watch(..)) {
            self.cx.round.note_writes(connection);
            connection.unlogged.exclusive_round = self.cx.round.number();
        }
        // EXEC makes this check itself.
        if let Plan(command, _, args)
        | ShardsTask::ForClient(command, args)
        | Watch(command, args)
        | Restore(command, args, _) = &step
        {
            connection.state.end_wait(Awaited::Task);
            let args = args.args(connection.client.caller());
            if self
                .clients
                .redirect_on_held(&mut self.cx, connection, &held, command, &args)
            {
                return Some(held);
            }
        }
        match step {
            ShardsTask::Plan(command, _, ref args) | ShardsTask::ForClient(command, ref args) => {
                let start = connection.output.buffer().len();
                let args = args.args(connection.client.caller());
                if is_shown_when_run(&self.cx, command) {
                    feed_monitors(&mut self.cx, &connection.client, command, &args);
                }
                if self.cx.restrictions.notes_reads {
                    note_read_of(&self.cx, connection, command, &args, &held);
                }
                let client = &connection.client;
                let out = connection.output.buffer();
                match step {
                    // The client's permissions may have changed while it waited for the shards.
                    Plan(_, plan, _) if command.filtered_for(client).is_none() => {
                        let plan = guarded(plan, &held[0], client, command, &args);
                        self.execute_plan(&mut shard_refs(&mut held), command, plan, &args, out);
                    }
                    _ => self.run_held_for(client, &mut held, command, &args, out),
                }
                self.cx
                    .counters_of(command)
                    .cross_shard
                    .add((held.len() > 1).into());
                connection.end_reply(start);
                self.clients.await_own_pushes(&self.cx, connection);
                self.clients.resume(&mut self.cx, connection);
                self.unblock_held(&mut held);
                Some(held)
            }
            ShardsTask::Reload(what, command, args) => {
                self.begin_reload(connection, held, what, command, args)
            }
            ShardsTask::Watch(_, args) => {
                self.clients
                    .watch_held(&self.cx, connection, &args, &mut held);
                self.clients.resume(&mut self.cx, connection);
                Some(held)
            }
            ShardsTask::Migrate(migrating) => self.migrate_held(connection, migrating, held),
            ShardsTask::Restore(command, args, decoded) => {
                let args = args.args(connection.client.caller());
                self.restore_held(connection, &mut held, command, &args, decoded);
                self.clients.resume(&mut self.cx, connection);
                self.unblock_held(&mut held);
                Some(held)
            }
            ShardsTask::Exec(mut exec) => {
                exec.held = held;
                self.run_exec_when_committed(connection, exec)
            }
        }
    }
}

/// Whether there are monitors, and the command is shown when its plan runs.
pub fn is_shown_when_run(cx: &Context, command: &Registered) -> bool {
    cx.has_monitors()
        && !matches!(command.spec.run, Run::Client(_))
        && !command.spec.flags.has(Flags::BLOCKING)
}
