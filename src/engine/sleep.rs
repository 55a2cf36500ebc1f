//! When a core sleeps, for how long, and how it begins its next turn.
//!
//! A core sleeps in its ring, until a socket, a disk or another core wakes it, or a deadline is reached: a blocked client times
//! out, or the next tick is due. Meanwhile its shard lies in the berth, where other cores may use it; so they wake this core
//! when they leave work on the shard that cannot wait for its next turn.

use std::time::Duration;

use crate::base::clock::Moment;
use crate::mesh::Waiting;
use crate::shard::Shard;

use crate::engine::core::{Core, TICK_MS};

/// How long a core sleeps while its clients wait for another core to free memory or read its messages.
const NAP: Duration = Duration::from_millis(1);
/// Longest sleep of a core with nothing to do.
const SLEEP_MAX: Duration = Duration::from_millis(1000);

impl Core {
    /// Submits operations to the kernel, and waits for an event if there is nothing to do.
    pub(super) fn submit_and_collect(&mut self) {
        // Requests that wait for a lent shard do not keep the core awake: the shard's return wakes it.
        let busy = self.connections.take_follow_up()
            || (self.exchange.has_inbound() && self.shard.is_some() && !self.pushing.is_choked())
            || self.blocked.holds_shard()
            || self.transactions.keeps_shards()
            || (self.connections.ready() > 0
                && (self.shard.is_some() || self.gates.busy)
                && !self.pushing.is_choked())
            || self.has_background_work()
            || self.pushing.is_due()
            // The only shard may be lent for long, to a thread that reads files; its return wakes this core.
            || (self.transactions.has_new() && (self.shards > 1 || self.shard.is_some()))
            // This core may have been the last to arrive, after it looked for complete ones.
            || self.transactions.has_complete(&self.links.commits)
            || self.exchange.has_outgoing()
            || self.completions.has_queued()
            || self.mail.has_postponed()
            || self.ring.has_completions()
            || self.awaited_commit().is_some_and(|it| self.links.commits.includes_or_watch(it, self.index));
        if busy {
            self.ring.turn(None);
            self.begin_turn();
            return;
        }
        if self.migrations.spins(self.clock.last()) {
            self.ring.turn(None);
            self.begin_turn();
            return;
        }
        let limit = self.sleep_limit();
        if self.shards > 1 {
            if !self.park() {
                self.ring.turn(None);
                self.begin_turn();
                return;
            }
            self.counters().sleeps.add(1);
            self.ring.turn(Some(limit));
            self.link().sleep.awake();
            self.reclaim_shard();
        } else {
            self.link().sleep.going_to_sleep();
            if self.link().has_mail() {
                self.link().sleep.awake();
                self.ring.turn(None);
            } else {
                self.counters().sleeps.add(1);
                self.ring.turn(Some(limit));
                self.link().sleep.awake();
            }
        }
        self.begin_turn();
    }

    /// The oldest transaction for whose commit a reply waits.
    fn awaited_commit(&self) -> Option<u64> {
        let awaited = [
            self.exchange.awaited_commit(),
            self.durable.awaited_commit(),
            self.transactions.awaited_commit(),
        ];
        awaited.into_iter().flatten().min()
    }

    /// How long the core may sleep if no event comes: until the first blocked client times out, or until the next tick.
    fn sleep_limit(&mut self) -> Duration {
        if self.cron.next_ms() - self.clock.steady_ms() > TICK_MS && !self.is_idle() {
            self.cron.set_next(self.clock.steady_ms() + TICK_MS); // it was delayed while there was no activity
        }
        let mut until = self.cron.next_ms().max(self.clock.steady_ms() + 1);
        if let Some(deadline) = self.blocked.first_deadline() {
            until = until.min(deadline);
        }
        let limit =
            Duration::from_millis((until - self.clock.steady_ms()).max(0) as u64).min(SLEEP_MAX);
        // commands that need no data run, and the others are refused
        let refuses = self.gates.loading && self.connections.ready() > 0;
        let naps = refuses || self.memory.has_waiting() || self.pushing.is_choked();
        let limit = match naps {
            true => limit.min(NAP),
            false => limit,
        };
        // The clocks were read at the beginning of the turn, which may have been long.
        limit.saturating_sub(Duration::from_nanos(self.clock.spent_ns()))
    }

    /// Puts the shard into its berth, announces that the core sleeps, and checks for work once more. False if there is some:
    /// then the core has its shard again, or has asked for it.
    fn park(&mut self) -> bool {
        let link = self.links.core(self.index);
        let mut shard = self.shard.take();
        if let Some(shard) = &mut shard {
            shard.core_rests = self.cron.next_ms() - self.clock.steady_ms() > TICK_MS;
        }
        let stalled =
            self.exchange.has_inbound() || self.connections.ready() > 0 || self.mail.has_deferred();
        let keeps_shard = !self.config.borrow && shard.is_some();
        let exchange = &mut self.exchange;
        let quiet =
            link.sleep.park(
                &link.berth,
                &mut shard,
                self.config.borrow,
                |waiting| match waiting {
                    Waiting::ForCore => link.has_mail() || exchange.has_incoming(),
                    // Another core that has the shard looks at the queue when it returns the shard.
                    Waiting::ForShard => {
                        stalled || link.has_scheduled() && (keeps_shard || link.berth.is_filled())
                    }
                },
            );
        if let Some(shard) = shard {
            self.on_shard_returned(shard);
        }
        quiet
    }

    /// Takes the shard out of its berth. If it is lent, the borrower will wake this core.
    pub(super) fn reclaim_shard(&mut self) {
        if self.shard.is_none()
            && !self.blocked.holds_shard()
            && let Some(shard) = self.link().berth.take_or_want()
        {
            self.on_shard_returned(shard);
        }
    }

    /// The core has its shard again: applies what has changed while it was lent.
    pub(super) fn on_shard_returned(&mut self, mut shard: Box<Shard>) {
        self.connections.follow_up(self.mail.has_deferred());
        if let Some(away) = self.transactions.end_lending() {
            let away_ns = self.observatory.scale.ns(away);
            self.counters().lent_ns.add(away_ns);
        }
        shard.configure(&self.config);
        shard.expiry_paused = self.pauses.is_on() || self.gates.loading;
        shard.follows = self.role.is_replica;
        if self.slots.take_reset() {
            shard.reset_stats();
        }
        if self.slots.has_news() {
            self.tell_slot_map(&mut shard);
        }
        self.end_unit(shard);
    }

    /// Reads the clocks: once a turn.
    #[inline]
    pub(super) fn read_clock(&mut self) {
        self.clock.read();
    }

    /// The time of this turn.
    #[inline]
    pub(super) fn moment(&self) -> Moment {
        self.clock.moment()
    }

    pub(super) fn begin_turn(&mut self) {
        self.clock.begin_turn();
        self.gates.busy = self.scripting.is_busy();
        if self.gates.busy {
            self.wait_no_longer();
        }
        let config = &self.config;
        self.gates.trouble = self
            .observatory
            .snapshots
            .trouble(|| config.stop_writes_on_bgsave_error && !config.save.is_empty());
        self.look_at_writers();
        if self.shard.is_none() {
            self.take_back_lent_shard();
            self.reclaim_shard();
        }
        let now = self.moment();
        if let Some(shard) = &mut self.shard {
            shard.set_clock(now);
        }
        if self.shard.is_some() && self.mail.has_deferred() {
            for message in self.mail.take_deferred() {
                self.on_message(message);
            }
        }
    }
}
