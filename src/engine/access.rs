//! Acquires and releases shards, as their owner, as a borrower or for an exclusive transaction (`shard/guard.rs`).

use slotwise_foundation::base::slot::Slot;
use slotwise_shard::transaction::Outcome;
use slotwise_shard::{Holder, Shard, ShardGuard, UnheldShard};

use crate::context::{Context, Held};
use crate::core::Core;

impl Holder for Core {
    fn on_acquire(&mut self, held: &mut [ShardGuard]) {
        self.clients.outbox.stamp(&self.cx, &[]);
        held.iter_mut().for_each(|shard| self.cx.refresh(shard));
        self.cx.advance_clocks(held, self.cx.clock.moment());
    }

    fn on_release(&mut self, held: &mut [ShardGuard]) {
        self.aof.flush_all(&mut self.cx, held);
        self.collect_pushes(held);
        if self.cx.shards > 1 {
            self.post_pushes(held);
        }
    }
}

impl Context {
    /// Gives a shard this core's configuration, role, pause and slot map, unless another holder has given it newer ones.
    #[inline]
    fn refresh(&mut self, shard: &mut Shard) {
        if self.config.has_bus() {
            self.adopt_term(shard);
        }
        let is_home = shard.index == self.index;
        // Pauses and loads end without a new version, and only the owner applies that.
        if self.settings_version + u64::from(is_home && self.is_home_stale) > shard.settings_version
        {
            self.is_home_stale &= !is_home;
            shard.settings_version = self.settings_version;
            shard.configure(&self.config);
            shard.expiry_paused = self.pause.is_on() || self.restrictions.loading;
            shard.is_replica = self.role.is_replica;
            self.slots.update(shard, is_home);
        }
    }

    /// Refreshes the home shard now, or when it is back.
    pub fn refresh_home(&mut self) {
        self.is_home_stale = true;
        self.with_home(Context::refresh);
    }

    /// Calls `work` with the home shard if this core holds it, even if it is reserved for a blocked client.
    #[inline]
    pub fn with_home(&mut self, work: impl FnOnce(&mut Context, &mut Shard)) {
        let is_reserved = self.shard.is_none();
        if let Some(mut shard) = self.take_home() {
            work(self, &mut shard);
            match is_reserved {
                true => self.reserved_shard = Some(shard),
                false => self.shard = Some(shard),
            }
        }
    }

    /// Takes the guard of the home shard, even if that is reserved.
    #[inline]
    pub fn take_home(&mut self) -> Option<ShardGuard> {
        self.shard.take().or_else(|| self.reserved_shard.take())
    }

    /// Whether an admitted request for this slot can run on a held shard without a redirection or a wait.
    #[inline(always)]
    pub fn can_run(&self, shard: &Shard, slot: impl FnOnce() -> Option<Slot>) -> bool {
        !(self.links.locks.has_any() | shard.blocked.has_ready())
            && (shard.slot_map.is_none() || slot().is_some_and(|slot| shard.serves(slot)))
    }

    /// Takes the shard of a sleeping core out of its parking slot.
    pub fn borrow(&self, owner: usize) -> Option<Box<UnheldShard>> {
        let parking = &self.links.core(owner).parking;
        self.config.borrow.then(|| parking.borrow()).flatten()
    }

    /// Lends a shard to the next transaction in its queue, if that is exclusive. Otherwise returns the shard.
    pub fn lend(&mut self, mut shard: Box<UnheldShard>) -> Option<Box<UnheldShard>> {
        let (owner, link) = (shard.index(), self.links.core(shard.index()));
        while let Some(next) = link.first_scheduled()
            && !next.is_split()
            && (next.home != self.index && !next.runs_anywhere() || !self.scripting.runs())
        {
            link.unschedule();
            if next.arrive(owner, Outcome::Insertion(shard)) {
                self.on_complete(next);
                return None;
            }
            // Its home core may have given up, and returned its shards before this one arrived.
            shard = next.is_given_up().then(|| next.take_shard(owner))??;
        }
        Some(shard)
    }
}

impl Core {
    /// Acquires all these shards without waiting, or none. Nothing may be queued for them, or on its way to them from this core.
    pub(crate) fn try_acquire(&mut self, owners: &[u16]) -> Option<Held> {
        self.clients.outbox.stamp(&self.cx, &[]);
        let (cx, owners) = (&self.cx, owners.iter().map(|it| usize::from(*it)));
        let home_at = owners.clone().position(|it| it == cx.index);
        let is_committed = |commit| cx.links.commits.includes(commit);
        if home_at.is_some() && !is_committed(cx.shard.as_ref()?.uncommitted) {
            return None;
        }
        let borrow = |it| (self.exchange.outstanding(it) == 0).then(|| cx.borrow(it))?;
        let others = owners.clone().filter(|it| *it != cx.index);
        let shards: Vec<_> = others.clone().map_while(borrow).collect();
        // The queues are checked last, when no other core can serve them.
        if shards.len() < others.count()
            || shards
                .iter()
                .any(|it| it.has_ready_keys() || !is_committed(it.uncommitted()))
            || owners.clone().any(|it| cx.links.core(it).has_scheduled())
        {
            self.return_shards(shards);
            return None;
        }
        let mut held = self.acquire(shards);
        if let Some(at) = home_at {
            held.splice(at..at, self.cx.shard.take());
            self.cx.advance_clocks(&mut held, self.cx.clock.moment());
        }
        Some(held)
    }

    /// Acquires the home shard, which was parked or lent.
    pub(crate) fn acquire_home(&mut self, shard: Box<UnheldShard>) {
        assert!(
            shard.index() == self.cx.index && self.cx.shard.is_none(),
            "a shard has one holder, and returns to its own core"
        );
        self.cx.poll_again(self.cx.mail.has_deferred());
        if let Some(since) = self.transactions.lent_since.take() {
            self.cx.counters().lent_ns.add(self.cx.ns_since(since));
        }
        let mut shard = self.acquire_one(shard);
        (shard.wake_for_deadline_before, shard.scan_is_paused) = (None, false);
        if self.tiering.is_on {
            shard.enable_tiers(&self.cx.tiers);
        }
        self.restore_home(shard);
    }

    /// Releases shards, and returns them to their owners.
    pub(crate) fn release_shards(&mut self, held: Held) {
        held.iter().for_each(|shard| self.cx.publish_shard(shard));
        let shards = self.release(held);
        self.return_shards(shards);
    }

    /// Returns shards to their owners, or lends them to the next transactions while those cores sleep.
    pub(crate) fn return_shards(&mut self, shards: Vec<Box<UnheldShard>>) {
        for shard in shards {
            let (cx, owner) = (&mut self.cx, shard.index());
            if owner == cx.index {
                self.acquire_home(shard);
                continue;
            }
            let needs_owner = !cx.config.borrow
                || cx.links.core(owner).parking.is_wanted()
                || shard.has_ready_keys()
                || shard.is_background_work_overdue(cx.clock.steady_ms());
            let unused = if needs_owner {
                Some(shard)
            } else {
                cx.lend(shard)
            };
            if let Some(shard) = unused {
                let (link, has_work) = (cx.links.core(owner), shard.has_background_work());
                // The owner was not woken for transactions that were scheduled while its shard was away.
                if link.parking.put(shard) || has_work || link.has_scheduled() {
                    cx.wake(owner);
                }
            }
        }
    }
}
