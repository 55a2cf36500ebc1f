//! Transactions while a script is over its time limit (`busy-reply-threshold`): those that only watch keys run, those that only
//! gather shards are given up, and others are refused. `request/busy.rs` has the rest.

use std::sync::Arc;

use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection};
use crate::resp::ErrorReply;
use crate::transaction::{Outcome, Transaction, Work};

use crate::engine::core::{Core, Held};
use crate::engine::transaction::pending::{Pending, ShardsTask};

impl Core {
    /// Runs the WATCHes that arrive while a script over its time limit holds the shards, which are `held`: a busy server allows
    /// them, and later changes by the script break them.
    #[cold]
    pub(in crate::engine) fn watch_while_busy(&mut self, held: &mut Held) {
        let pending = &self.transactions.pending;
        let has = |one: &u16| held.iter().any(|shard| shard.index == usize::from(*one));
        let watches = |transaction: &mut Arc<Transaction>| {
            let pending = pending.get(&transaction.place.index);
            let is_watch = matches!(pending, Some(Pending::Lent(ShardsTask::Watch(_))));
            is_watch && transaction.participants.iter().all(has)
        };
        let watching: Vec<_> = self
            .transactions
            .to_schedule
            .extract_if(.., watches)
            .collect();
        for transaction in watching {
            let place = transaction.place;
            let pending = self.transactions.pending.remove(&place.index);
            let connection = self.take_connection(place);
            if let (Some(Pending::Lent(ShardsTask::Watch(keys))), Some(mut connection)) =
                (pending, connection)
            {
                connection.state.end_wait(Awaited::Task);
                self.watch_held(&mut connection, &keys, held);
                self.resume(&mut connection);
                self.put_back(connection);
            }
        }
    }

    /// Answers the requests that wait for a shard of a script over its time limit, as if they arrived now: most are refused.
    /// Requests that wait for other cores before they run, for shards to run together or to publish
    /// (`clients/hear.rs`), continue without that.
    #[cold]
    pub(in crate::engine) fn wait_no_longer(&mut self) {
        self.hear_no_longer();
        let running = self.scripting.scripts().scripts.busy_ones();
        let is_busy = |shard: &u16| running.iter().any(|one| one.shards.contains(shard));
        let runs_here = self.scripting.runs(); // so that nothing else runs here until it ends
        let transactions = &self.transactions;
        let waits = |transaction: &&Arc<Transaction>| {
            let pending = transactions.pending.get(&transaction.place.index);
            let is_stuck = runs_here || transaction.participants.iter().any(is_busy);
            match pending {
                _ if matches!(transaction.work, Work::Split(_)) => is_stuck,
                Some(Pending::Lent(ShardsTask::Input(_))) => true,
                Some(Pending::Lent(
                    ShardsTask::Plan(..) | ShardsTask::Exec(_) | ShardsTask::Script(..),
                )) => is_stuck,
                _ => false,
            }
        };
        let waiting: Vec<_> = transactions.all().filter(waits).cloned().collect();
        for transaction in waiting {
            self.answer_without(&transaction);
        }
    }

    /// Answers the requests that wait for this core's shard while it is away, because the server refuses them now.
    #[cold]
    pub(in crate::engine) fn look_at_input_again(&mut self) {
        let transactions = &self.transactions;
        let is_input = |transaction: &&Arc<Transaction>| {
            let pending = transactions.pending.get(&transaction.place.index);
            matches!(pending, Some(Pending::Lent(ShardsTask::Input(_))))
        };
        let waiting: Vec<_> = transactions.all().filter(is_input).cloned().collect();
        for transaction in waiting {
            self.answer_without(&transaction);
        }
    }

    /// Refuses all requests of a split transaction that was given up.
    fn refuse_split(&mut self, transaction: &Transaction) {
        let error = ErrorReply::exec_abort(&self.busy_error());
        let connection = self.connections.get_mut(transaction.place.index as usize);
        if let Some(batch) = connection.and_then(|it| it.batch.as_mut()) {
            batch.refuse_execs(error);
        }
        for &shard in &transaction.participants {
            let mut fragment = transaction.take_fragment(shard.into());
            self.refuse_fragment(&mut fragment);
            self.on_fragment(shard.into(), fragment);
        }
    }

    /// Gives up a transaction, unless it has all its shards and can run, and answers its client.
    fn answer_without(&mut self, transaction: &Arc<Transaction>) {
        let place = transaction.place;
        let connection = self.connections.get(place.index as usize);
        let may_refuse =
            |connection: &Connection| connection.place == place && !connection.client.primary;
        if !connection.is_some_and(may_refuse) {
            return;
        }
        if !transaction.give_up() {
            if !self.scripting.runs() || matches!(transaction.work, Work::Split(_)) {
                return; // it runs in this turn, or has begun and ends after the script
            }
            let outcomes = transaction.take_outcomes().into_iter();
            let shards = outcomes.filter_map(|outcome| match outcome {
                Outcome::Lent(shard) | Outcome::Fetched(shard) => Some(shard),
                Outcome::Reply(..) | Outcome::Fragment(_) => None,
            });
            self.give_back(shards.collect());
        }
        if transaction.is_given_up() {
            self.return_fetched_shards(transaction);
        }
        let is_other = |one: &Arc<Transaction>| !Arc::ptr_eq(one, transaction);
        self.transactions.under_way.retain(is_other);
        self.transactions.to_schedule.retain(is_other);
        for &participant in &transaction.participants {
            if usize::from(participant) != self.index {
                self.links
                    .core(participant.into())
                    .mail(CoreMessage::Complete); // so that it takes back its shard
                self.wake(participant.into());
            }
        }
        self.take_back_lent_shard();
        if let Work::Split(_) = transaction.work {
            return self.refuse_split(transaction);
        }
        let pending = self.transactions.pending.remove(&place.index);
        let Some(mut connection) = self.take_connection(place) else {
            return;
        };
        connection.state.end_wait(Awaited::Task);
        match pending {
            Some(Pending::Lent(ShardsTask::Exec(exec))) => {
                connection.client.watching = exec.watching;
                self.refuse_busy(&mut connection, exec.command);
            }
            Some(Pending::Lent(ShardsTask::Plan(command, ..) | ShardsTask::Script(command, _))) => {
                self.refuse_busy(&mut connection, command);
            }
            _ => {}
        }
        self.resume(&mut connection);
        self.put_back(connection);
    }
}
