//! Sends a group of batches (`net/group.rs`) along the forward, split or exclusive path.

use crate::net::{Awaited, Connection, Group};
use slotwise_shard::mesh::Fragment;
use slotwise_shard::observe::{ExclusiveCause, Path};
use slotwise_shard::transaction::{Transaction, plan};

use crate::context::Context;
use crate::core::Core;
use crate::request::exchange::Exchange;
use crate::transaction::pending::Transactions;

impl Exchange {
    /// Launches the open group, if there is one.
    #[inline]
    pub fn launch_open(&mut self, cx: &Context, transactions: &mut Transactions) {
        if let Some(group) = self.pool.open.take() {
            self.launch(cx, transactions, group);
        }
    }

    /// Launches a group that does not take the exclusive path. Unless a batch spans shards, it needs no place in the global order.
    fn launch(&mut self, cx: &Context, transactions: &mut Transactions, mut group: Box<Group>) {
        if group.is_split {
            transactions.add_split(
                cx,
                group.batches(),
                group.fewest_parts(),
                group.launch().collect(),
            );
        } else {
            let barrier = cx.links.barrier();
            for (mut shard, mut fragment) in group.launch() {
                if fragment.is_sequential && fragment.is_waiting() {
                    shard = fragment.home; // its first request has begun there
                } else if fragment.is_sequential {
                    shard = fragment.next_shard().expect("it needs one shard at a time");
                }
                fragment.barrier = barrier;
                self.request(shard.into(), fragment);
            }
        }
        self.pool.put(group);
    }
}

impl Core {
    /// Ends the connection's batch, for which it then waits. In the open group, the batch leaves with the next exchange.
    #[inline]
    pub(crate) fn launch_batch(&mut self, connection: &mut Connection) {
        let Some(batch) = connection.batch.as_mut().filter(|it| !it.is_launched()) else {
            return;
        };
        connection.state.wait_for(Awaited::Batch);
        self.clients.outbox.stamp(&self.cx, &[]);
        let (cx, requests, revisits) = (&self.cx, batch.requests, batch.revisits);
        self.transactions.follows_writes |= connection.unlogged.round == cx.round.number();
        let cause = match batch.order {
            plan::Order::Split => None,
            _ => batch
                .own_fragments()
                .find_map(|it| self.exclusive_cause(it, revisits)),
        };
        let (mut group, counters) = (batch.launch(), cx.counters());
        if let Some(cause) = cause {
            counters.paths.count_exclusive(cause, requests);
            counters.transactions.add(1);
            for (_, fragment) in group.launch() {
                self.transactions.add(Transaction::batch(fragment));
            }
            return self.exchange.pool.put(group);
        }
        let path = if batch.is_split() {
            Path::Split
        } else {
            Path::Forward
        };
        counters.paths.count(path, requests);
        if group.is_open && !group.is_full() && self.exchange.pool.open.is_none() {
            self.exchange.pool.open = Some(group);
        } else {
            self.exchange.launch(cx, &mut self.transactions, group);
        }
    }

    /// Why a sequential fragment takes the exclusive path, if it does not go from shard to shard.
    fn exclusive_cause(&self, fragment: &Fragment, revisits: bool) -> Option<ExclusiveCause> {
        let cx = &self.cx;
        let cpus = fragment.shards.len().min(self.cpus);
        match () {
            () if fragment.needs_several => Some(ExclusiveCause::CrossShard),
            () if fragment.shards.len() < 2 => None,
            () if revisits => Some(ExclusiveCause::RepeatedSlot),
            () if cx.restrictions.notes_reads => Some(ExclusiveCause::Disk),
            () if plan::hops_cost_more(fragment.hops(), fragment.weight(), cpus) => {
                Some(ExclusiveCause::Hops)
            }
            () => None,
        }
    }
}
