//! Runs everything that is not for a single key: client commands, plans, transactions, questions to other cores.
//!
//! If all keys are on the home shard, the command runs now. If all are on one other shard, it is forwarded. If they
//! are on several, it is a transaction, which runs at once if the other cores sleep and their shards can be borrowed, and
//! otherwise takes its turn in the queues.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::clock::ticks;
use crate::command::client::{PlanFn, Step};
use crate::command::cursor_begins;
use crate::command::keys::key_places;
use crate::command::merge::merge;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::keyspace::blocked::Wait;
use crate::mesh::Place;
use crate::net::{Awaited, Connection};
use crate::resp::Reply;
use crate::resp::request::{Args, OwnedArgs};
use crate::shard::Shard;
use crate::transaction::{Outcome, Transaction, Work};

use crate::base::slot::{key_slot, shard_of};
use crate::engine::core::{Core, Held};
use crate::engine::request::forward::BORROW_MAX;
use crate::engine::transaction::pending::{AllShardsTask, Pending, ShardsTask};
use crate::transaction::{Owners, plan};

impl Core {
    /// Runs a command that is not for a single key. No other command of this connection is running, and the shard is at hand.
    pub(in crate::engine) fn run_wide(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        match command.spec.run {
            Run::Client(handler) => {
                if !command.spec.flags.has(Flags::BATCHABLE) {
                    self.publish(); // it may report counts
                }
                let mut out = std::mem::take(connection.output.buffer());
                let start = out.len();
                let step = self.call_client(connection, command, args, &mut out, handler);
                *connection.output.buffer() = out;
                // EXEC is shown after its commands.
                if self.monitoring.is_on()
                    && !matches!(step, Step::Exec)
                    && !command.spec.flags.has(Flags::BLOCKING)
                {
                    self.feed_monitors(&connection.client, command, args);
                }
                self.take_step(connection, command, args, step, start);
            }
            Run::Reach { plan, everything } if self.shards > 1 && everything(args) => {
                let step = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                self.begin(connection, self.everyone(), Pending::Lent(step), Work::Lend);
            }
            Run::Keys { plan, .. } | Run::Plan(plan) | Run::Reach { plan, .. } => {
                let owners = self.owners_of(command, args);
                match owners[..] {
                    [] => self.run_plan_here(connection, command, plan, args),
                    [one] if usize::from(one) == self.index => {
                        self.run_plan_here(connection, command, plan, args);
                    }
                    [one] if self.has_at_hand(&[one]) => {
                        let step = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                        self.begin(connection, vec![one], Pending::Lent(step), Work::Lend);
                    }
                    [one] => self.add_request(connection, one.into(), command, args),
                    _ => {
                        let step = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                        self.begin(connection, owners.to_vec(), Pending::Lent(step), Work::Lend);
                    }
                }
            }
            Run::Whole(plan) => {
                if self.shards == 1 {
                    self.run_plan_here(connection, command, plan, args);
                } else {
                    let step = ShardsTask::Plan(command, plan, OwnedArgs::copy_of(args));
                    self.begin(connection, self.everyone(), Pending::Lent(step), Work::Lend);
                }
            }
            Run::Every { part, merge } => {
                if self.shards == 1 {
                    self.run_here(connection, command, part, args);
                } else {
                    if self.monitoring.is_on() {
                        self.feed_monitors(&connection.client, command, args);
                    }
                    let work = Work::Part {
                        command: command.id,
                        args: OwnedArgs::copy_of(args),
                        caller: connection.client.caller(),
                    };
                    self.begin(connection, self.everyone(), Pending::Parts(merge), work);
                }
            }
            Run::Any(handler) => self.run_here(connection, command, handler, args),
            Run::Publish(handler) => {
                self.publish_for(connection, |core, connection| {
                    core.run_here(connection, command, handler, args);
                });
            }
            Run::Cursor { begin, .. }
                if self.shards > 1 && cursor_begins(args.opt(1).unwrap_or_default()) =>
            {
                let step = ShardsTask::Plan(command, begin, OwnedArgs::copy_of(args));
                self.begin(connection, self.everyone(), Pending::Lent(step), Work::Lend);
            }
            Run::Cursor { part: handler, .. } => {
                let owner = self.cursor_owner(args);
                if owner == self.index {
                    self.run_here(connection, command, handler, args);
                } else {
                    self.add_request(connection, owner, command, args);
                }
            }
            Run::Script { .. } => self.run_script_wide(connection, command, args),
            Run::Shard(_) | Run::Container => {
                unreachable!("{} is dispatched elsewhere", command.name)
            }
        }
    }

    pub(in crate::engine) fn everyone(&self) -> Vec<u16> {
        (0..self.shards as u16).collect()
    }

    fn run_here(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        handler: crate::command::client::ShardFn,
        args: &Args<'_>,
    ) {
        if let Some(mut shard) = self.shard.take() {
            if self.monitoring.is_on() {
                self.feed_monitors(&connection.client, command, args);
            }
            let start = connection.output.buffer().len();
            self.execute(
                &mut shard,
                command,
                handler,
                args,
                connection.output.buffer(),
            );
            self.end_unit(shard);
            if self.publication_is_under_way() {
                connection.output.buffer().truncate(start);
                connection.state.wait_for(Awaited::Receivers);
                return;
            }
            self.after_reply(connection, start);
        }
    }

    pub(in crate::engine) fn run_plan_here(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        plan: crate::command::client::PlanFn,
        args: &Args<'_>,
    ) {
        if let Some(mut shard) = self.shard.take() {
            if self.is_shown_when_run(command) {
                self.feed_monitors(&connection.client, command, args);
            }
            let start = connection.output.buffer().len();
            let wait = self.execute_plan(
                &mut [&mut shard],
                command,
                plan,
                args,
                connection.output.buffer(),
            );
            match wait {
                None => self.after_reply(connection, start),
                Some(wait) => {
                    let (home, place) = (self.index, connection.place);
                    let held = &mut [&mut *shard];
                    let waiter = self.register(held, home, place, command, args, wait);
                    self.begin_to_wait(connection, waiter);
                }
            }
            self.end_unit(shard);
        }
    }

    /// The shards that own a command's keys, ascending. Empty if there are no keys or they cannot be determined: then the
    /// handler refuses the arguments before it touches a key.
    pub(in crate::engine) fn owners_of(
        &self,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Owners {
        let mut owners = Owners::new();
        if self.shards == 1 {
            owners.push(0);
            return owners;
        }
        if let Some(places) = key_places(command.spec, args) {
            for (place, _) in places {
                self.add_owner(&mut owners, args.get(place as usize));
            }
        }
        owners
    }

    pub(in crate::engine) fn add_owner(&self, owners: &mut Owners, key: &[u8]) {
        plan::merge(owners, &[shard_of(key_slot(key), self.shards) as u16]);
    }

    /// Whether there are monitors, and the command is shown when its plan runs.
    pub(in crate::engine) fn is_shown_when_run(&self, command: &Registered) -> bool {
        self.monitoring.is_on()
            && !matches!(command.spec.run, Run::Client(_))
            && !command.spec.flags.has(Flags::BLOCKING)
    }

    // Transactions.

    /// Begins a transaction; the connection waits for it unless it can run at once.
    pub(in crate::engine) fn begin(
        &mut self,
        connection: &mut Connection,
        participants: Vec<u16>,
        pending: Pending,
        work: Work,
    ) {
        connection.state.wait_for(Awaited::Task);
        if participants != [self.index as u16] && !self.transactions.keeps_shards() {
            self.settle_earlier_writes(connection);
        }
        match pending {
            // A script over its time limit admits only WATCH.
            Pending::Lent(step)
                if !self.scripting.runs() || matches!(step, ShardsTask::Watch(_)) =>
            {
                match self.run_at_once(connection, &participants, step) {
                    Some(step) => self.enqueue(connection, participants, Pending::Lent(step), work),
                    None => self.counters().transactions.add(1),
                }
            }
            _ => self.enqueue(connection, participants, pending, work),
        }
    }

    /// Makes a connection wait for a transaction, which is scheduled at the end of the turn.
    pub(in crate::engine) fn enqueue(
        &mut self,
        connection: &mut Connection,
        participants: Vec<u16>,
        pending: Pending,
        work: Work,
    ) {
        connection.state.wait_for(Awaited::Task);
        self.counters().transactions.add(1);
        if matches!(pending, Pending::Lent(_)) {
            self.counters().waits.add(1);
        }
        self.transactions
            .pending
            .insert(connection.place.index, pending);
        let transaction = Transaction::new(
            self.index,
            connection.place,
            participants,
            work,
            self.moment(),
        );
        self.transactions.to_schedule.push(Arc::new(transaction));
    }

    /// Runs a step if the shards are at hand or can be borrowed; otherwise returns it.
    fn run_at_once(
        &mut self,
        connection: &mut Connection,
        participants: &[u16],
        step: ShardsTask,
    ) -> Option<ShardsTask> {
        let step = self.run_with_kept_shards(connection, participants, step)?;
        let Some(held) = self.borrow_all(participants) else {
            return Some(step);
        };
        let keeps = Self::may_keep_shards(connection, &step);
        match self.run_step(connection, step, held) {
            Some(mut held) if keeps => {
                self.end_step(&mut held);
                let until = self.keep_until();
                self.keep_shards(held, until, false);
            }
            Some(held) => self.give_back(held),
            None => {}
        }
        None
    }

    /// Runs a task with all shards held, between two requests: at once if the shards can be borrowed, otherwise as a
    /// transaction.
    pub(in crate::engine) fn begin_all_shards_task(
        &mut self,
        task: impl FnOnce(&mut Core, &mut Held) + 'static,
    ) {
        self.transactions.tasks_due.push(Box::new(task));
    }

    /// Begins the tasks that are due. With a single shard they wait until it is back.
    #[cold]
    pub(in crate::engine) fn start_all_shards_tasks(&mut self) {
        if self.shards == 1 && self.shard.is_none() {
            return;
        }
        for task in std::mem::take(&mut self.transactions.tasks_due) {
            let participants = self.everyone();
            if let Some(mut held) = self.borrow_all(&participants) {
                self.run_all_shards_task(task, &mut held);
                self.give_back(held);
                continue;
            }
            let (home, now) = (self.index, self.moment());
            let transaction = Transaction::new(home, Place::NOWHERE, participants, Work::Lend, now);
            let transaction = Arc::new(transaction);
            self.transactions.tasks.push((transaction.clone(), task));
            self.transactions.to_schedule.push(transaction);
        }
    }

    /// Runs a task, unless the server is ending: a script that was aborted may have left half of its changes in these shards,
    /// which must not be saved.
    fn run_all_shards_task(&mut self, task: AllShardsTask, held: &mut Held) {
        if !self.observatory.snapshots.stopping.load(Relaxed) {
            task(self, held);
        }
    }

    /// Takes the task for which a transaction was begun, if any.
    fn task_of(&mut self, transaction: &Arc<Transaction>) -> Option<AllShardsTask> {
        let of = |(one, _): &(Arc<Transaction>, AllShardsTask)| Arc::ptr_eq(one, transaction);
        let place = self.transactions.tasks.iter().position(of)?;
        Some(self.transactions.tasks.swap_remove(place).1)
    }

    /// Takes all participants' shards without waiting, or none. Requests that were sent to them from here, or are queued for
    /// them, must run first.
    pub(in crate::engine) fn borrow_all(&mut self, participants: &[u16]) -> Option<Held> {
        let only_home = participants
            .iter()
            .all(|&one| usize::from(one) == self.index);
        if only_home && self.shards > 1 && self.link().has_passed(self.links.barrier()) {
            return self.shard.take().map(|shard| vec![shard]); // like any local command
        }
        let is_scheduling = !self.transactions.to_schedule.is_empty() || self.links.is_scheduling();
        if (!self.config.borrow && !only_home) || is_scheduling {
            return None; // an earlier transaction of this core must not be passed
        }
        let mut held: Held = Vec::with_capacity(participants.len());
        for &participant in participants {
            let index = usize::from(participant);
            let shard = if index == self.index {
                self.shard.take()
            } else if self.exchange.outstanding(index) == 0 {
                self.links.core(index).berth.borrow()
            } else {
                None
            };
            match shard {
                Some(mut shard) => {
                    shard.set_clock(self.moment());
                    held.push(shard);
                }
                None => {
                    self.give_back(held);
                    return None;
                }
            }
        }
        // The queues are checked once all shards are held: a transaction that was scheduled before must run first, and so must
        // serving blocked clients.
        if participants
            .iter()
            .any(|&one| self.links.core(usize::from(one)).has_scheduled())
            || held.iter().any(|shard| shard.blocked.has_ready())
            || !held
                .iter()
                .all(|it| self.links.commits.includes(it.uncommitted))
        {
            self.give_back(held);
            return None;
        }
        Some(held)
    }

    /// Puts this core's new transactions into their participants' queues, all under one latch.
    pub(in crate::engine) fn schedule(&mut self) {
        if self.transactions.to_schedule.is_empty() {
            return;
        }
        self.settle_own(); // the connections' earlier writes
        let new = std::mem::take(&mut self.transactions.to_schedule);
        self.transactions.under_way.extend(new.iter().cloned());
        let scheduled = self.links.schedule(new.iter().cloned());
        for transaction in &new {
            self.fetch_shards(transaction);
        }
        for participant in scheduled {
            let core = usize::from(participant);
            let link = self.links.core(core);
            // If another core has the shard, it looks at the queue when it returns the shard.
            let is_at_home = !self.config.borrow || link.berth.is_filled();
            if core != self.index && link.has_scheduled() && is_at_home {
                self.wake(core);
            }
        }
        let is_large = |it: &Arc<Transaction>| matches!(&it.work, Work::Split(split) if !split.is_quick(BORROW_MAX));
        if new.iter().any(is_large) {
            self.ring.submit(); // the wake-ups, before this core runs its own fragments
        }
        self.take_scheduled();
        // This core may have been the last participant, and no other core will wake it.
        self.take_complete();
    }

    /// The same for a server with a single shard. The shard was lent when these transactions began, to a thread that reads
    /// files or a script over its time limit; now that it is back they run in order.
    #[cold]
    pub(in crate::engine) fn run_put_off(&mut self) {
        if self.shard.is_some() {
            self.schedule();
        }
        while self.shard.is_some() && self.link().has_scheduled() {
            self.take_scheduled();
            self.take_complete();
        }
    }

    /// Takes part in the transactions at the head of this core's queue.
    pub(in crate::engine) fn take_scheduled(&mut self) {
        self.serve_queue(true);
    }

    /// Hands in the outcomes of fragments that have run, once what they have recorded is written.
    fn hand_in_fragments(&mut self, ran: &mut Vec<(Arc<Transaction>, Outcome)>) {
        if !ran.is_empty() {
            self.settle_own();
            for (transaction, outcome) in ran.drain(..) {
                self.hand_in(transaction, self.index, outcome);
            }
        }
    }

    /// Serves this core's queue. Unless it `may_lend`, it stops at the first exclusive transaction.
    pub(in crate::engine) fn serve_queue(&mut self, may_lend: bool) {
        if !self.link().has_scheduled() {
            return;
        }
        let (barrier, mut ran) = (self.links.barrier(), Vec::new());
        // Only who holds the shard changes its queue: another core may serve it.
        while (self.shard.is_some() || self.blocked.holds_shard())
            && self.link().has_scheduled()
            && !self.stopping
        {
            let Some(transaction) = self.link().first_scheduled() else {
                break;
            };
            let is_due = match transaction.work {
                Work::Lend => may_lend,
                Work::Part { .. } | Work::Split(_) => transaction.sequence() <= barrier,
            };
            if !is_due {
                break;
            }
            let is_split = matches!(transaction.work, Work::Split(_));
            // Its home core would get no reply before a long script has ended.
            if !matches!(&transaction.work, Work::Split(split) if split.is_quick(BORROW_MAX))
                && !ran.is_empty()
            {
                self.hand_in_fragments(&mut ran);
                self.ring.submit();
            }
            self.link().unschedule();
            if !is_split && (transaction.is_taken() || transaction.is_given_up()) {
                continue;
            }
            let shard = self.shard.take().or_else(|| self.blocked.take_held_shard());
            let mut shard = shard.expect("the queue is served with the shard in hand");
            shard.set_clock(transaction.now);
            let outcome = match &transaction.work {
                Work::Split(split) => {
                    let (shard, outcome) = self.run_split(shard, &transaction, split);
                    self.end_unit(shard);
                    ran.extend(outcome.map(|outcome| (transaction, outcome)));
                    continue;
                }
                Work::Lend => {
                    self.counters().lends.add(1);
                    self.transactions.lends(transaction.clone());
                    self.settle(&mut shard);
                    Outcome::Lent(shard)
                }
                Work::Part {
                    command,
                    args,
                    caller,
                } => {
                    let mut out = Vec::new();
                    let command = self.table.by_id(*command);
                    let args = args.args(*caller);
                    let begun = self.clock.last();
                    shard.replaying = caller.primary;
                    match command.spec.run {
                        Run::Every { part, .. } => {
                            self.apply(&mut shard, command, part, &args, &mut out);
                        }
                        _ => {
                            // A part never blocks: that needs keys, and these are known to be here.
                            self.run_on(&mut shard, command, &args, &mut out);
                        }
                    }
                    shard.replaying = false;
                    self.clock.restart(ticks());
                    let spent = self.clock.last().wrapping_sub(begun);
                    self.end_unit(shard);
                    self.settle_own();
                    if self.pushing.is_due() {
                        self.flush_pushes(); // the home core asks whether they have arrived
                    }
                    Outcome::Reply(out, spent)
                }
            };
            self.hand_in(transaction, self.index, outcome);
            self.take_back_lent_shard();
        }
        self.hand_in_fragments(&mut ran);
    }

    /// Takes back this core's shard if the transaction to which it was lent was given up.
    #[inline]
    pub(in crate::engine) fn take_back_lent_shard(&mut self) {
        if let Some(transaction) = &self.transactions.lent_to
            && transaction.is_given_up()
            && let Some(Outcome::Lent(shard)) = transaction.take_back(self.index)
        {
            self.transactions.lent_to = None;
            self.on_shard_returned(shard);
        }
    }

    /// Continues transactions of this core that have all their participants, and then those that have waited for its own shard.
    pub(in crate::engine) fn take_complete(&mut self) {
        // Those that begin meanwhile wait for the next turn: first come the requests that wait for the shard.
        for _ in 0..=self.transactions.under_way.len() {
            self.run_complete();
            if self.shard.is_none() || !self.link().has_scheduled() {
                return;
            }
            self.take_scheduled();
            if !self.transactions.has_complete(&self.links.commits) {
                return;
            }
        }
    }

    /// Finishes the split transactions of this core whose fragments have all run.
    pub(in crate::engine) fn finish_splits(&mut self) {
        let is_done =
            |it: &mut Arc<Transaction>| matches!(it.work, Work::Split(_)) && it.is_complete();
        let done: Vec<_> = self
            .transactions
            .under_way
            .extract_if(.., is_done)
            .collect();
        for transaction in done {
            self.finish_split(&transaction);
        }
    }

    fn run_complete(&mut self) {
        self.finish_splits();
        let mut index = 0;
        while let Some(transaction) = self.transactions.under_way.get(index) {
            if matches!(transaction.work, Work::Split(_))
                || !transaction.may_run(&self.links.commits)
            {
                index += 1;
                continue;
            }
            let transaction = self.transactions.under_way.swap_remove(index);
            let (mut held, mut replies) = (Held::new(), Vec::new());
            let mut longest = 0;
            for outcome in transaction.take_outcomes() {
                match outcome {
                    Outcome::Lent(shard) | Outcome::Fetched(shard) => held.push(shard),
                    Outcome::Reply(reply, spent) => {
                        replies.push(reply);
                        longest = spent.max(longest);
                    }
                    Outcome::Fragment(_) => unreachable!("split transactions are finished above"),
                }
            }
            if let Some(task) = self.task_of(&transaction) {
                self.serve_held(&mut held);
                self.run_all_shards_task(task, &mut held);
                self.give_back(held);
                continue;
            }
            if transaction.place == Place::NOWHERE {
                self.fetched(held);
                continue;
            }
            if !self.serve_held(&mut held) {
                self.come_back(&transaction, held);
                continue;
            }
            let pending = self.transactions.pending.remove(&transaction.place.index);
            let connection = self.take_connection(transaction.place);
            let (Some(pending), Some(mut connection)) = (pending, connection) else {
                self.give_back(held);
                continue;
            };
            match pending {
                Pending::Lent(step) => {
                    let keeps = Self::may_keep_shards(&connection, &step);
                    match self.run_step(&mut connection, step, held) {
                        Some(mut held) if keeps => {
                            self.end_step(&mut held);
                            self.leave_if_due(&mut connection);
                            self.put_back(connection);
                            self.run_followers(&transaction.participants, held);
                            index = 0;
                            continue;
                        }
                        Some(held) => self.give_back(held),
                        None => {}
                    }
                }
                Pending::Parts(how) => {
                    connection.state.end_wait(Awaited::Task);
                    let mut bytes = 0;
                    self.write_reply(&mut connection, |reply| {
                        let start = reply.buffer().len();
                        merge(how, &replies, reply);
                        bytes = reply.buffer().len() - start;
                    });
                    if let Work::Part {
                        command,
                        args,
                        caller,
                    } = &transaction.work
                    {
                        // The parts ran at the same time: the command took as long as the longest.
                        let (command, args) = (self.table.by_id(*command), args.args(*caller));
                        let begun = ticks().wrapping_sub(longest);
                        self.ran_since(command, &args, begun, bytes);
                        if command.spec.flags.has(Flags::WRITE) {
                            self.hold_for_everyone(&mut connection);
                        }
                    }
                    self.resume(&mut connection);
                }
                Pending::Answers { .. }
                | Pending::Each(..)
                | Pending::Barrier(_)
                | Pending::Reloading(_) => {
                    unreachable!("a connection waits for one thing at a time")
                }
            }
            self.put_back(connection);
        }
    }

    /// Runs a step with all its shards. Returns the shards, unless the step continues later with them.
    pub(in crate::engine) fn run_step(
        &mut self,
        connection: &mut Connection,
        step: ShardsTask,
        mut held: Held,
    ) -> Option<Held> {
        if connection.client.primary {
            Self::replay_held(&mut held, true);
        }
        for shard in &held {
            self.durable.depend_on_commit(shard.uncommitted);
        }
        if !matches!(step, ShardsTask::Input(_) | ShardsTask::Watch(_)) {
            self.durable.note_writes(connection);
            connection.unlogged.exclusive_round = self.durable.round();
        }
        match step {
            ShardsTask::Plan(command, plan, args) => {
                connection.state.end_wait(Awaited::Task);
                let start = connection.output.buffer().len();
                let args = args.args(connection.client.caller());
                if self.is_shown_when_run(command) {
                    self.feed_monitors(&connection.client, command, &args);
                }
                if self.gates.notes_reads {
                    self.note_read_of(connection, command, &args, &held);
                }
                let wait =
                    self.plan_held(&mut held, command, plan, &args, connection.output.buffer());
                if let Some(wait) = wait {
                    let (home, place) = (self.index, connection.place);
                    let mut at_hand: Vec<&mut Shard> =
                        held.iter_mut().map(|shard| &mut **shard).collect();
                    let waiter = self.register(&mut at_hand, home, place, command, &args, wait);
                    self.begin_to_wait(connection, waiter);
                } else {
                    self.after_reply(connection, start);
                    self.resume(connection);
                }
                self.serve_held(&mut held);
                Some(held)
            }
            ShardsTask::Reload(what, command, args) => {
                self.begin_reload(connection, held, what, command, args)
            }
            ShardsTask::Script(command, args) => {
                connection.state.end_wait(Awaited::Task);
                let start = connection.output.buffer().len();
                let request = args.args(connection.client.caller());
                let mut out = std::mem::take(connection.output.buffer());
                let stays =
                    self.run_script(&connection.client, &mut held, command, &request, &mut out);
                *connection.output.buffer() = out;
                if !stays {
                    self.begin_again(connection, held, command, args);
                    return None;
                }
                self.show_script();
                self.after_reply(connection, start);
                self.resume(connection);
                self.serve_held(&mut held);
                Some(held)
            }
            ShardsTask::Input(known) => self.run_input_held(connection, held, known),
            ShardsTask::Watch(keys) => {
                connection.state.end_wait(Awaited::Task);
                self.watch_held(connection, &keys, &mut held);
                self.resume(connection);
                Some(held)
            }
            ShardsTask::Migrate(migrating) => self.migrate_held(connection, migrating, held),
            ShardsTask::Restore(command, args, decoded) => {
                connection.state.end_wait(Awaited::Task);
                let args = args.args(connection.client.caller());
                self.restore_held(connection, &mut held, command, &args, decoded);
                self.resume(connection);
                self.serve_held(&mut held);
                Some(held)
            }
            ShardsTask::Exec(mut exec) => {
                exec.held = held;
                self.run_exec(connection, exec)
            }
        }
    }

    /// Runs a command over shards at hand.
    pub(in crate::engine) fn run_held(
        &mut self,
        held: &mut Held,
        command: &'static Registered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        match command.spec.run {
            Run::Shard(_) => {
                let index = usize::from(command.first_key);
                let key = args.key(index);
                let owner = key.shard(self.shards);
                if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
                    self.run_on(
                        shard,
                        command,
                        &args.with_key(index, key.hash, key.slot),
                        out,
                    );
                }
            }
            Run::Cursor { begin, .. } if cursor_begins(args.opt(1).unwrap_or_default()) => {
                self.plan_held(held, command, begin, args, out);
            }
            Run::Cursor { .. } => {
                let owner = self.cursor_owner(args);
                if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
                    self.run_on(shard, command, args, out);
                }
            }
            Run::Every { merge: how, .. } => {
                let mut replies = Vec::with_capacity(held.len());
                for shard in held.iter_mut() {
                    let mut part = Vec::new();
                    self.run_on(shard, command, args, &mut part);
                    replies.push(part);
                }
                merge(how, &replies, &mut Reply::new(out, args.caller.resp3));
            }
            Run::Keys { plan, .. }
            | Run::Plan(plan)
            | Run::Reach { plan, .. }
            | Run::Whole(plan) => {
                self.plan_held(held, command, plan, args, out);
            }
            Run::Any(_) | Run::Publish(_) => {
                // The home shard knows the subscriptions made by this transaction.
                let home = held.iter().position(|shard| shard.index == self.index);
                if let Some(shard) = held.get_mut(home.unwrap_or(0)) {
                    self.run_on(shard, command, args, out);
                }
            }
            Run::Client(_) | Run::Script { .. } | Run::Container => {
                unreachable!("{} is run by whoever holds the shards", command.name)
            }
        }
    }

    pub(in crate::engine) fn plan_held(
        &mut self,
        held: &mut Held,
        command: &'static Registered,
        plan: PlanFn,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<Wait> {
        let mut shards: Vec<&mut Shard> = held.iter_mut().map(|shard| &mut **shard).collect();
        self.execute_plan(&mut shards, command, plan, args, out)
    }
}
