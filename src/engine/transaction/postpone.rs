//! Keeps a slow script from stopping other shards through an exclusive transaction, such as the AOF's epoch or RANDOMKEY.
//!
//! Such a transaction would hold the other shards while it waits for the script's. So its home core takes it out of the queues, and
//! leaves a *probe* in the queue of the script's shard alone. When the probe has that shard, the transaction begins again.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use slotwise_shard::Holder;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::{Transaction, Work};

use crate::context::{Context, Held};
use crate::core::Core;

/// A script counts as slow after this time.
pub(super) const SLOW_SCRIPT_MS: u64 = 5;

/// After this many postponements a transaction keeps its place, so that consecutive scripts cannot starve it.
const POSTPONEMENTS_MAX: u8 = 2;

/// Sets whether a slow script holds these shards, and wakes the cores whose transactions wait for them.
pub(super) fn set_slow_script(cx: &mut Context, held: &Held, is_slow: bool) {
    let mut homes = Vec::new();
    for shard in held {
        let link = cx.links.core(shard.index);
        link.has_slow_script.store(is_slow, SeqCst);
        link.find_scheduled(|it| {
            homes.extend((is_slow && !it.is_split() && it.home != cx.index).then_some(it.home));
            None::<()>
        });
    }
    if !homes.is_empty() {
        homes
            .into_iter()
            .for_each(|home| cx.send(home, CoreMessage::Complete));
        cx.ring.submit();
    }
}

impl Core {
    /// Postpones the transactions of this core that gather shards while one of these has a slow script.
    pub(crate) fn postpone_behind_scripts(&mut self) {
        let (cx, transactions) = (&self.cx, &self.transactions);
        let is_slow = |shard: &u16| {
            cx.links
                .core(usize::from(*shard))
                .has_slow_script
                .load(SeqCst)
        };
        // The server's own tasks keep their order, among each other and with a primary's stream.
        let may_move = |it: &Transaction| match it.place == Place::NOWHERE {
            true => {
                !cx.role.is_replica
                    && matches!(&transactions.tasks[..], [(only, _)] if std::ptr::eq(&**only, it))
            }
            false => self
                .clients
                .connections
                .get(it.place.index as usize)
                .is_some_and(|it| !it.client.primary),
        };
        let stalled: Vec<_> = transactions
            .under_way
            .iter()
            .filter(|it| !it.is_split() && it.postponements < POSTPONEMENTS_MAX)
            .filter_map(|it| Some((it, it.participants.iter().copied().find(is_slow)?)))
            .filter(|(it, _)| !it.participants.iter().all(is_slow) && may_move(it))
            .map(|(it, shard)| (it.clone(), shard))
            .collect();
        for (old, shard) in stalled {
            let mut new = match old.take_batch() {
                Some(fragment) => {
                    if !old.give_up() && !old.runs_anywhere() {
                        self.return_shards(old.take_shards());
                    }
                    Transaction::batch(fragment)
                }
                None if matches!(old.work, Work::Lend) && old.give_up() => {
                    Transaction::new(old.home, old.place, old.participants.clone(), Work::Lend)
                }
                None => continue, // it is running
            };
            new.postponements = old.postponements + 1;
            self.dismiss(&old);
            self.transactions.postpone(&old, Arc::new(new), shard);
            self.cx.poll_again(true);
        }
    }

    /// Begins the postponed transactions again. The first of them gets the shard of the probe before another script can.
    pub(super) fn end_probe(&mut self, held: Held) {
        self.transactions
            .to_schedule
            .splice(..0, self.transactions.postponed.drain(..));
        self.enqueue_new(true);
        for shard in self.release(held) {
            let unused = match shard.index() == self.cx.index || shard.has_ready_keys() {
                true => Some(shard),
                false => self.cx.lend(shard),
            };
            self.return_shards(Vec::from_iter(unused));
        }
        self.cx.poll_again(true);
    }
}
