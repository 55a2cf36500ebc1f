//! The transactions that this core has begun.

use std::sync::Arc;

use slotwise_dispatch::client::{PlanFn, Reload};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::OwnedArgs;
use slotwise_shard::UnheldShard;
use slotwise_shard::mesh::{Fragment, Place};
use slotwise_shard::transaction::{Transaction, Work};
use slotwise_store::persistence::rdb::Restoring;

use crate::cluster::migrate::Migrating;
use crate::context::{Context, Held};
use crate::core::Core;
use crate::transaction::multi::Exec;

/// What to do with lent shards for a connection.
pub(crate) enum ShardsTask {
    /// Run a command.
    Plan(&'static Registered, PlanFn, OwnedArgs),
    /// Run a command with its client's permissions: a query, or one that lists key names for a client that may not see all keys.
    ForClient(&'static Registered, OwnedArgs),
    /// Run a queue of commands.
    Exec(Box<Exec>),
    /// Begin to watch.
    Watch(&'static Registered, OwnedArgs),
    /// Read files again, which replace all data.
    Reload(Reload, &'static Registered, OwnedArgs),
    /// Continue to move keys to another server.
    Migrate(Box<Migrating>),
    /// RESTORE with a decoded value.
    Restore(&'static Registered, OwnedArgs, Box<Restoring>),
}

/// A task for the server itself, not for a connection, that needs all shards: such as a cut through all of them.
pub(crate) type AllShardsTask = Box<dyn FnOnce(&mut Core, &mut Held)>;

/// Everything that this core has begun that needs more than its own shard.
#[derive(Default)]
pub(crate) struct Transactions {
    /// Begun, but not in the participants' queues yet.
    pub(super) to_schedule: Vec<Arc<Transaction>>,
    /// A connection of those has written to the home shard in this round, which has to be logged first.
    pub follows_writes: bool,
    /// The split transactions in which a batch can end before others, each with the number of fragments that were last taken.
    shared: Vec<(Arc<Transaction>, usize)>,
    /// In the queues, or gathering their shards.
    pub(super) under_way: Vec<Arc<Transaction>>,
    /// Out of the queues until the probe has the shard of a slow script (`postpone.rs`).
    pub(super) postponed: Vec<Arc<Transaction>>,
    pub(super) probe: Option<Arc<Transaction>>,
    /// Clock ticks when this core's shard was lent, until it is back.
    pub lent_since: Option<u64>,
    /// A transaction is fetching the shards that blocked clients of the reserved home shard need.
    pub(super) is_fetching: bool,
    /// This core is running a fragment of a split transaction.
    pub is_in_split: bool,
    /// Tasks whose transaction has been scheduled.
    pub(super) tasks: Vec<(Arc<Transaction>, AllShardsTask)>,
}

impl Transactions {
    /// Adds a transaction, which is scheduled at the end of the turn.
    pub fn add(&mut self, transaction: Transaction) {
        self.to_schedule.push(Arc::new(transaction));
    }

    /// Adds a split transaction with the fragments of this many batches, the narrowest of which has `fewest_parts`.
    pub fn add_split(
        &mut self,
        cx: &Context,
        batches: usize,
        fewest_parts: usize,
        fragments: Vec<(u16, Box<Fragment>)>,
    ) {
        let number = || cx.server.persistence.log.number();
        let split = Arc::new(Transaction::split(
            cx.index,
            batches,
            fewest_parts,
            fragments,
            number,
        ));
        cx.counters().transactions.add(1);
        self.shared
            .extend((fewest_parts < split.participants.len()).then(|| (split.clone(), 0)));
        self.to_schedule.push(split);
    }

    /// Takes the fragments of complete split transactions, and the finished ones of those that are shared.
    pub(super) fn take_fragments(&mut self, into: &mut impl Extend<Box<Fragment>>) {
        self.under_way.retain(|it| !it.is_taken());
        for split in self
            .under_way
            .extract_if(.., |it| it.is_split() && it.is_complete())
        {
            into.extend(split.take_finished());
        }
        self.shared
            .retain(|(it, _)| !it.is_complete() && !it.is_given_up());
        for (split, taken) in &mut self.shared {
            let arrived = split.useful_arrivals();
            if arrived > std::mem::replace(taken, arrived) {
                into.extend(split.take_finished());
            }
        }
    }

    /// Replaces a transaction that was given up by one that begins when a script has released `shard`.
    pub(super) fn postpone(&mut self, old: &Arc<Transaction>, new: Arc<Transaction>, shard: u16) {
        if let Some(task) = self.take_task(old) {
            self.tasks.push((new.clone(), task));
        }
        self.postponed.push(new);
        if self.probe.is_none() {
            self.add(Transaction::new(
                old.home,
                Place::NOWHERE,
                vec![shard],
                Work::Lend,
            ));
            self.probe = self.to_schedule.last().cloned();
        }
    }

    /// Whether a fragment has finished since `take_fragments`, and may end a batch.
    pub fn has_fragments(&self) -> bool {
        self.shared
            .iter()
            .any(|(split, taken)| split.useful_arrivals() > *taken)
    }

    /// All transactions that have not ended.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Transaction>> {
        self.under_way
            .iter()
            .chain(&self.to_schedule)
            .chain(&self.postponed)
    }

    /// Whether there are transactions that are not in the queues yet.
    pub fn has_new(&self) -> bool {
        !self.to_schedule.is_empty()
    }

    /// The transactions that have all their participants, and that this core continues.
    fn complete<'a>(&'a self, cx: &'a Context) -> impl Iterator<Item = &'a Arc<Transaction>> {
        let own = self
            .under_way
            .iter()
            .filter(|it| !it.runs_anywhere() && !it.is_taken());
        own.filter(|it| it.is_complete()).chain(&cx.gathered)
    }

    /// Whether one of them can run.
    pub fn has_complete(&self, cx: &Context) -> bool {
        self.complete(cx).any(|one| one.may_run(&cx.links.commits))
    }

    /// The oldest split transaction for whose commit an exclusive one waits with all its shards.
    pub fn awaited_commit(&self, cx: &Context) -> Option<u64> {
        self.complete(cx).map(|one| one.uncommitted()).min()
    }

    /// When the core stops: gives up the exclusive transactions that it would have run, and takes the shards that they have gathered.
    pub fn take_lent_shards(&self, cx: &Context) -> Vec<Box<UnheldShard>> {
        let exclusive = self.under_way.iter().filter(|it| !it.is_split());
        // A complete transaction that runs anywhere belongs to the core that has completed it.
        let own = exclusive.filter(|it| it.give_up() || !it.runs_anywhere());
        own.chain(&cx.gathered)
            .flat_map(|transaction| transaction.take_shards())
            .collect()
    }

    /// Takes the task for which a transaction was started, if any.
    pub(super) fn take_task(&mut self, transaction: &Arc<Transaction>) -> Option<AllShardsTask> {
        let at = self
            .tasks
            .iter()
            .position(|(it, _)| Arc::ptr_eq(it, transaction))?;
        Some(self.tasks.swap_remove(at).1)
    }
}
