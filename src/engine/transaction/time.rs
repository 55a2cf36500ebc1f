//! Advances the clocks of shards, so that a command or EXEC has one time on all its shards.
//!
//! The fragments of a split transaction run at different moments, but all use its [`SharedTime`](slotwise_shard::mesh::SharedTime). That
//! is only consistent if no shard's clock has passed that time before: the shard could have deleted an expired key whose
//! siblings the other fragments still see. So a shard's clock stops at the time of the first transaction in its queue that
//! shares one. The requests that run meanwhile had all arrived by then, so each still gets a time between request and reply.
//!
//! Exclusive transactions stop the clock in the same way, because they pass the latest time of their shards on to the others.

use std::ops::DerefMut;

use slotwise_foundation::base::clock::Moment;
use slotwise_shard::Shard;

use crate::context::Context;

impl Context {
    /// Brings the time of the core and of its shard up to date. Within EXEC or a script, time stands still.
    #[inline(always)]
    pub fn refresh_clock(&mut self) {
        let now = self.clock.refresh(self.server.observatory.scale);
        if self.shard.as_ref().is_some_and(|shard| shard.time() < now) {
            self.advance_home_clock(now);
        }
    }

    #[inline(never)]
    fn advance_home_clock(&mut self, now: Moment) {
        let now = self.limit_time(self.index, now);
        self.shard.iter_mut().for_each(|shard| shard.set_clock(now));
    }

    /// Advances the clock of a held shard towards the core's.
    #[inline]
    pub fn advance_clock(&self, shard: &mut Shard) {
        let now = self.clock.moment();
        if shard.time() < now {
            shard.set_clock(self.limit_time(shard.index, now));
        }
    }

    /// Advances the clocks of held shards towards `now`, all to the same time.
    pub fn advance_clocks(&self, held: &mut [impl DerefMut<Target = Shard>], now: Moment) {
        let time = self.common_time(held.iter().map(|shard| &**shard), now);
        held.iter_mut().for_each(|shard| shard.set_clock(time));
    }

    /// The time closest to `now` that all these shards may have.
    pub fn common_time<'a>(
        &self,
        shards: impl Iterator<Item = &'a Shard> + Clone,
        now: Moment,
    ) -> Moment {
        let latest = shards.clone().map(Shard::time).max().unwrap_or_default();
        if latest >= now {
            return latest;
        }
        let limited = shards.fold(now, |now, shard| self.limit_time(shard.index, now));
        limited.max(latest)
    }

    /// `now`, or the earlier time at which a shard's clock has to stop. `now` must have been read before this call.
    #[cold]
    fn limit_time(&self, shard: usize, now: Moment) -> Moment {
        let link = self.links.core(shard);
        let limit = match self.clock.limit {
            None if link.has_scheduled() => {
                let first = link.find_scheduled(|transaction| transaction.time().cloned());
                first.and_then(|time| time.get())
            }
            limit => limit,
        };
        limit.map_or(now, |limit| limit.min(now))
    }
}
