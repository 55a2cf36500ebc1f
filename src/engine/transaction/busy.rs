//! Transactions while a script is over its time limit (`busy-reply-threshold`): those that only watch keys run, those that only
//! gather shards are given up, and others are refused. `request/busy.rs` has the rest.

use std::sync::Arc;

use crate::net::{Awaited, Connection};
use slotwise_dispatch::spec::Flags;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::Shard;
use slotwise_shard::mesh::message::{CoreMessage, LateWatch};
use slotwise_shard::mesh::sync::lock;
use slotwise_shard::mesh::{Fragment, Place};
use slotwise_shard::transaction::{Outcome, Transaction, Work};

use crate::clients::Clients;
use crate::context::{Context, Held};
use crate::core::Core;
use crate::request::busy::{busy_error, refuse_fragment};
use crate::request::suspend::Continuation;
use crate::transaction::multi::note_watched;
use crate::transaction::pending::ShardsTask;
use crate::transaction::split::note_logged;

/// A [`LateWatch`] counts as broken after this time. Its shard is then lent to a task that waits for the script too.
const LATE_WATCH_MS: i64 = 1000;

/// Registers the [`LateWatch`] keys of a shard that this core holds.
#[cold]
pub fn register_late_watches(cx: &mut Context, shard: &mut Shard) {
    let watches = std::mem::take(&mut *lock(&cx.links.core(shard.index).late_watches));
    for watch in watches {
        shard.begin_watch(&watch.token, watch.key.0, &watch.key.1);
        end_late_watch(cx, watch);
    }
}

fn end_late_watch(cx: &mut Context, watch: LateWatch) {
    if let Some((home, place)) = Arc::into_inner(watch.requester) {
        cx.send(home, CoreMessage::Watched(place));
    }
}

/// Leaves the keys of a WATCH to the holders of their shards. The connection waits for the last of them.
fn add_late_watches(cx: &mut Context, connection: &mut Connection, args: &Args<'_>) {
    connection.state.wait_for(Awaited::Task);
    let token = note_watched(cx, &mut connection.client, args);
    let requesters = std::iter::repeat_n(Arc::new((cx.index, connection.place)), args.len() - 1);
    for (key, requester) in args.iter_from(1).zip(requesters) {
        let owner = cx.owner_of(key);
        lock(&cx.links.core(owner).late_watches).push(LateWatch {
            requester,
            token: token.clone(),
            deadline_ms: cx.clock.steady_ms() + LATE_WATCH_MS,
            key: (connection.client.db as usize, key.into()),
        });
        cx.send(owner, CoreMessage::LateWatch);
    }
}

impl Core {
    /// Gives up the transactions that wait for a busy script or a loading server, and handles their requests as if they arrived now.
    /// Most are refused.
    #[cold]
    pub(crate) fn abandon_stalled(&mut self) {
        self.exchange.launch_open(&self.cx, &mut self.transactions);
        let running = self.cx.scripting.scripts().scripts.busy_ones();
        let is_busy = |shard: &u16| running.iter().any(|one| one.shards.contains(shard));
        let runs_here = self.cx.scripting.runs(); // so that nothing else runs here until it ends
        let transactions = &self.transactions;
        let waits = |transaction: &&Arc<Transaction>| {
            let is_stuck = runs_here || transaction.participants.iter().any(is_busy);
            match self.clients.suspended.begun.get(&transaction.place.index) {
                _ if matches!(transaction.work, Work::Batch { .. }) => true,
                _ if transaction.is_split() => is_stuck,
                Some(Continuation::Insertion(
                    ShardsTask::Plan(..)
                    | ShardsTask::ForClient(..)
                    | ShardsTask::Exec(_)
                    | ShardsTask::Watch(..),
                )) => is_stuck,
                _ => false,
            }
        };
        let waiting: Vec<_> = transactions.all().filter(waits).cloned().collect();
        for transaction in waiting {
            self.abandon(&transaction);
            if matches!(&transaction.work, Work::Split(split) if split.batches > 1 && split.has_begun())
            {
                self.withdraw_batches(&transaction);
            }
        }
        if self.transactions.postponed.is_empty()
            && let Some(probe) = self.transactions.probe.take_if(|it| it.give_up())
        {
            self.dismiss(&probe);
        }
        let refused: Vec<_> = self
            .cx
            .gathered
            .extract_if(.., |it| it.is_taken())
            .collect();
        for transaction in refused {
            self.return_shards(transaction.take_shards());
        }
    }

    /// Takes the batches that need one shard, and have not run, out of a split transaction that can no longer be given up.
    fn withdraw_batches(&mut self, transaction: &Transaction) {
        let mut places = Vec::new();
        for &shard in &transaction.participants {
            if let Some(Outcome::Fragment(fragment)) = &mut *transaction.outcome(shard.into())
                && fragment.ends.is_empty()
            {
                let (first, sections) = (places.len(), fragment.sections.iter());
                places.extend(
                    sections
                        .filter(|it| it.is_whole && !it.has_moved)
                        .map(|it| it.place),
                );
                for place in &places[first..] {
                    let connection = self.clients.connections.get_mut(place.index as usize);
                    let batch = connection.and_then(|it| it.batch.as_mut());
                    batch
                        .expect("a connection waits for its batch")
                        .withdraw(fragment, &mut self.exchange.pool);
                }
            }
        }
        places.into_iter().for_each(|it| self.continue_batch(it));
    }

    /// Refuses the fragments that wait for the shards of this core's busy script, although others of their transactions have run.
    /// Returns the last of these transactions that the script's reply depends on.
    ///
    /// The script then follows them in the global order. So they are refused in that order, each on all these shards or on none.
    #[cold]
    pub(crate) fn refuse_queued_fragments(&mut self, held: &mut Held) -> u64 {
        if self.transactions.is_in_split {
            return 0; // other fragments have fixed the script's place in the order
        }
        let (links, mut home, mut commit) = (self.cx.links.clone(), self.cx.shard.take(), 0);
        let mut shards: Vec<_> = held.iter_mut().chain(&mut home).collect();
        loop {
            let queues = shards.iter().map(|shard| links.core(shard.index));
            let first = queues.min_by_key(|queue| queue.first_sequence());
            let Some(next) = first.and_then(|queue| queue.first_scheduled()) else {
                break;
            };
            let indexes = shards.iter().map(|shard| shard.index);
            let is_first = indexes
                .clone()
                .all(|it| links.core(it).first_sequence() >= next.sequence());
            let is_queued = |shard: usize| links.core(shard).first_sequence() == next.sequence();
            let may_refuse = |shard: usize| matches!(&*next.outcome(shard), Some(Outcome::Fragment(it)) if may_fail_alone(&self.cx, it));
            let split = match &next.work {
                _ if !is_first => break,
                _ if next.is_given_up() => None,
                Work::Announce(_) => None,
                Work::Split(split)
                    if split.has_begun() && indexes.filter(|it| is_queued(*it)).all(may_refuse) =>
                {
                    Some(split)
                }
                _ => break,
            };
            for shard in shards.iter_mut().filter(|shard| is_queued(shard.index)) {
                if let Work::Announce(announcement) = &next.work {
                    self.clients.outbox.set_split(Some(next.sequence()));
                    self.clients
                        .outbox
                        .announce_on(&self.cx, shard, next.home, announcement);
                    self.clients.outbox.set_split(None);
                    self.post_pushes(&mut []);
                }
                links.core(shard.index).unschedule();
                let Some(split) = split else {
                    note_logged(&mut self.cx, &next, shard.index);
                    continue;
                };
                let mut fragment = next.take_fragment(shard.index);
                refuse_fragment(&mut self.cx, &mut fragment);
                if split
                    .step_on(shard.index)
                    .is_some_and(|step| shard.effects.insert_empty_part(step))
                {
                    (shard.uncommitted, commit) = (split.commit(), split.commit());
                    self.aof.flush(&mut self.cx, shard);
                }
                let outcome = Outcome::Fragment(fragment);
                self.aof
                    .submit_outcome(&mut self.cx, next.clone(), shard.index, outcome);
            }
        }
        self.cx.shard = home;
        // The script's events were collected before it had this dependency.
        let unsynced = &mut self.clients.outbox.unsynced;
        unsynced.commit = unsynced.commit.max(commit);
        commit
    }

    /// Handles the [`LateWatch`] keys that would wait for this core's script, which has the shards `held`.
    #[cold]
    pub(crate) fn serve_late_watches(&mut self, held: &mut Held) {
        let (links, cx) = (self.cx.links.clone(), &mut self.cx);
        let (mut home, now_ms) = (cx.shard.take(), cx.clock.steady_ms());
        for shard in held.iter_mut().chain(&mut home) {
            register_late_watches(cx, shard);
        }
        cx.shard = home;
        for core in 0..cx.shards {
            for watch in
                lock(&links.core(core).late_watches).extract_if(.., |it| it.deadline_ms <= now_ms)
            {
                watch.token.set_broken();
                end_late_watch(cx, watch);
            }
        }
    }

    /// Refuses all requests of a split transaction that was given up.
    fn refuse_split(&mut self, transaction: &Transaction) {
        let error = ErrorReply::exec_abort(&busy_error(&self.cx));
        for &shard in &transaction.participants {
            let mut fragment = transaction.take_fragment(shard.into());
            self.exchange.pool.get(fragment.group).exec_refusal = Some(error.clone());
            refuse_fragment(&mut self.cx, &mut fragment);
            self.on_fragments([fragment]);
        }
    }

    /// Forgets a transaction that will not run, and has its shards returned.
    pub(super) fn dismiss(&mut self, transaction: &Arc<Transaction>) {
        if transaction.is_given_up() {
            self.return_shards(transaction.take_shards());
        }
        let is_other = |one: &Arc<Transaction>| !Arc::ptr_eq(one, transaction);
        self.transactions.under_way.retain(is_other);
        self.transactions.to_schedule.retain(is_other);
        self.transactions.postponed.retain(is_other);
    }

    /// Gives up a transaction, unless it has all its shards and can run, and answers its client.
    fn abandon(&mut self, transaction: &Arc<Transaction>) {
        let place = transaction.place;
        let connection = self.clients.connections.get(place.index as usize);
        let may_refuse =
            |connection: &Connection| connection.place == place && !connection.client.primary;
        if !connection.is_some_and(may_refuse) {
            return;
        }
        let batch = transaction.take_batch();
        if batch.is_none() && matches!(transaction.work, Work::Batch { .. }) {
            return; // it is running
        }
        if !transaction.give_up() && !transaction.runs_anywhere() {
            if !self.cx.scripting.runs() && batch.is_none() || transaction.is_split() {
                return; // it runs in this turn, or has begun and ends after the script
            }
            self.return_shards(transaction.take_shards());
        }
        self.dismiss(transaction);
        if transaction.is_split() {
            return self.refuse_split(transaction);
        }
        if let Some(mut fragment) = batch {
            refuse_fragment(&mut self.cx, &mut fragment);
            return self.on_fragments([fragment]);
        }
        let pending = self.clients.suspended.begun.remove(&place.index);
        let Some(mut connection) = self.clients.connections.take(place) else {
            return;
        };
        connection.state.end_wait(Awaited::Task);
        match pending {
            Some(Continuation::Insertion(ShardsTask::Exec(exec))) => {
                connection.client.watching = exec.watching;
                if let Some(wait) = exec.commit_wait {
                    wait.cancel(&mut self.cx);
                }
                self.clients
                    .refuse_busy(&mut self.cx, &mut connection, exec.command);
            }
            Some(Continuation::Insertion(
                ShardsTask::Plan(command, ..) | ShardsTask::ForClient(command, _),
            )) => {
                self.clients
                    .refuse_busy(&mut self.cx, &mut connection, command);
            }
            Some(Continuation::Insertion(ShardsTask::Watch(_, args))) => {
                add_late_watches(
                    &mut self.cx,
                    &mut connection,
                    &args.args(Default::default()),
                );
                return self.clients.put_back(&mut self.cx, connection);
            }
            _ => {}
        }
        self.clients.resume(&mut self.cx, &mut connection);
        self.clients.put_back(&mut self.cx, connection);
    }
}

/// Whether refusing this fragment alone keeps every request atomic: it has no part of a write or EXEC that spans shards.
fn may_fail_alone(cx: &Context, fragment: &Fragment) -> bool {
    let mut shares = fragment.requests.iter().filter(|it| it.is_share());
    !fragment.is_replayed()
        && fragment.execs.iter().all(|exec| exec.is_whole)
        && !shares.any(|it| cx.table.by_id(it.command).spec.flags.any(Flags::CHANGES))
}

impl Clients {
    /// Answers a WATCH whose [`LateWatch`] keys are all registered.
    pub(crate) fn on_watched(&mut self, cx: &mut Context, place: Place) {
        if let Some(mut connection) = self.connections.take(place) {
            connection.state.end_wait(Awaited::Task);
            self.write_reply(&mut connection, |reply| reply.ok());
            self.resume(cx, &mut connection);
            self.put_back(cx, connection);
        }
    }
}
