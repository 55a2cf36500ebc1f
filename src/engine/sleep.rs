//! When a core sleeps, for how long, and how it begins its next turn.
//!
//! A core sleeps in its ring, until a socket, a disk or another core wakes it, or a deadline is reached: a blocked client times
//! out, or the next tick is due. Meanwhile its shard lies in the parking slot, where other cores may use it; so they wake this core
//! when they leave work on the shard that cannot wait for its next turn.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::net::Awaited;
use slotwise_foundation::base::clock::ticks;
use slotwise_shard::Holder;
use slotwise_shard::mesh::Waiting;

use crate::core::{Core, TICK_MS};
use crate::idle::ticks_slowly;
use crate::persistence::snapshot::can_scan;
use crate::request::backpressure::can_run_deferred;

/// How long a core sleeps while its clients wait for another core to free memory or read its messages, or have corked output.
const NAP: Duration = Duration::from_millis(1);
/// The same under backpressure, to notice that slow clients keep the memory. Otherwise the core that frees it resumes the requests.
const ALLOWANCE_NAP: Duration = Duration::from_millis(if cfg!(test) { 1 } else { 20 });
/// After this long a core that is awake asks for its lent shard, even without work for it.
const LENT_MAX_NS: u64 = 30_000_000;
/// The kernel delivers the input of about 20 connections per call. If more has arrived, a core with several peers asks this many
/// more times, which costs less than another group of batches.
const EXTRA_POLLS: usize = 2;

impl Core {
    /// Submits operations to the kernel, waits for an event if there is nothing to do, and starts the next turn.
    pub(crate) fn submit_and_collect(&mut self) {
        let had_shard = self.cx.shard.is_some();
        // Read first: a scan that can continue by now limits the sleep.
        let resumes_scan = can_scan(&self.cx);
        let limit = (!self.has_work()).then(|| self.sleep_limit());
        let limit = limit.filter(|_| self.park(resumes_scan));
        self.cx.counters().sleeps.add(limit.is_some().into());
        if let Some(limit) = limit {
            self.sleep(limit);
            self.cx.link().sleep.awake();
            if had_shard {
                self.cx.cron.maintained = ticks(); // no background work has waited meanwhile
            }
            self.reclaim_shard();
        } else {
            self.cx.ring.turn(None);
        }
        for _ in 0..EXTRA_POLLS {
            if self.cx.shards > 2 && self.cx.ring.is_behind() {
                self.cx.ring.turn(None);
            }
        }
        self.begin_turn();
    }

    /// Waits in the ring. If all its input has run, the core lets publishers on other cores check that no more has arrived.
    fn sleep(&mut self, limit: Duration) {
        let (link, now_ms) = (self.cx.link(), self.cx.clock.steady_ms());
        if self.cx.shards == 1
            || self.clients.connections.ready() > 0
            || !self.clients.subscribers.is_settled()
            || link.departures.load(Relaxed) > 0
        {
            return self.cx.ring.turn(Some(limit));
        }
        let (index, probes) = (self.cx.index, &self.cx.links.probes);
        // Joining the idle cores takes system calls, which a core that is woken often should not repeat.
        let joins = probes.has_idle_set()
            && ticks_slowly(&self.cx)
            && now_ms - self.idle.joined_ms >= TICK_MS;
        let is_wanted =
            joins || probes.is_wanted(index, now_ms) && link.connections.load(Relaxed) > 0;
        let sockets = self
            .clients
            .connections
            .iter()
            .filter(|it| it.receiving && it.fd >= 0)
            .map(|it| it.fd);
        let Some(probe) = is_wanted
            .then(|| self.cx.ring.start_probe(sockets))
            .flatten()
        else {
            return self.cx.ring.turn(Some(limit));
        };
        self.idle.probed_ms = now_ms;
        self.cx.ring.sleep_with_probe(limit, |is_asleep| {
            probes.publish(index, is_asleep.then_some(probe));
            if joins {
                self.idle.joined_ms = now_ms;
                probes.set_idle(index, probe, is_asleep);
            }
        });
    }

    /// Whether the core must not sleep. Requests that wait for a lent shard do not count: its return wakes the core.
    fn has_work(&mut self) -> bool {
        let (has_shard, may_run) = (self.cx.shard.is_some(), !self.clients.outbox.is_choked());
        let awaited = [
            self.exchange.awaited_commit(),
            self.aof.awaited_commit(),
            self.cx.journal_gates.awaited_commit.take(),
            self.transactions.awaited_commit(&self.cx),
        ];
        let awaited = awaited.into_iter().flatten().min();
        std::mem::take(&mut self.cx.polls_again)
            || may_run && has_shard && self.exchange.has_inbound()
            || may_run && (has_shard || self.cx.restrictions.busy) && self.clients.connections.ready() > 0
            || self.cx.reserved_shard.is_some()
            || self.has_background_work()
            || can_run_deferred(&self.cx)
            || self.clients.outbox.is_due() || self.cx.links.has_due_pushes() || self.clients.subscribers.is_due()
|| !self.cx.mail.deregistrations.is_empty()
|| self.transactions.has_new()
|| self.cx.shards == 1 && has_shard && self.cx.link().has_scheduled()
// This core may have been the last to arrive, after it looked for complete transactions.
            || self.transactions.has_complete(&self.cx)
            || self.exchange.has_outgoing()
            || self.exchange.pool.open.is_some()
            || !self.completions.is_empty()
            || self.cx.mail.has_postponed()
            || self.cx.ring.has_completions()
            || awaited.is_some_and(|it| self.cx.links.commits.includes_or_watch(it, self.cx.index))
            || self.cx.is_commit_gate_due()
|| self.migrations.spins(self.cx.clock.last())
    }

    /// How long the core may sleep if no event comes: until the first blocked client times out, or until the next tick.
    fn sleep_limit(&mut self) -> Duration {
        self.limit_idle_interval();
        let mut until = self.cx.cron.next_ms().max(self.cx.clock.steady_ms() + 1);
        if let Some(deadline) = self.clients.blocked.first_deadline() {
            until = until.min(deadline);
        }
        until = until.min(self.following.report_deadline().unwrap_or(until));
        let limit = Duration::from_millis((until - self.cx.clock.steady_ms()).max(0) as u64);
        // commands that need no data run, and the others are refused
        let refuses = self.cx.restrictions.loading && self.clients.connections.ready() > 0;
        let has_corked_output = self.clients.connections.dirty() > 0;
        let naps = refuses
            || has_corked_output
            || self.cx.awaits_demotion
            // The snapshot's wakeup is lost if it comes while the core is awake.
            || self.cx.restrictions.snapshot_memory_full
            || self.clients.suspended.has(Awaited::Memory)
            || self.clients.outbox.is_choked();
        let limit = match naps {
            true => limit.min(NAP),
            false if self.cx.has_backpressure() => limit.min(ALLOWANCE_NAP),
            false => limit,
        };
        // The clocks were read at the beginning of the turn, which may have been long.
        let limit = limit.saturating_sub(Duration::from_nanos(self.cx.clock.spent_ns()));
        let limit = limit.min(self.saving.next_step_in(&self.cx).unwrap_or(limit));
        let limit = limit.min(self.tiering.sleep_limit(&self.cx));
        limit.min(self.defrag.sleep_limit(self.cx.server.observatory.scale))
    }

    /// Puts the shard into its parking slot, announces that the core sleeps, and checks for work once more. False if there is some:
    /// then the core has its shard again, unless it is lent.
    fn park(&mut self, resumes_scan: bool) -> bool {
        if self.cx.shards == 1 {
            let link = self.cx.link();
            link.sleep.going_to_sleep();
            let has_mail = link.has_mail() || self.has_journal_news();
            if has_mail {
                link.sleep.awake();
            }
            return !has_mail;
        }
        let mut shard = self.cx.shard.take();
        if let Some(shard) = &mut shard {
            let left_ms = self.cx.cron.next_ms() - self.cx.clock.steady_ms();
            let last_in_time = self.cx.clock.unix_ms() + left_ms - TICK_MS;
            shard.wake_for_deadline_before = ticks_slowly(&self.cx).then_some(last_in_time);
            shard.scan_is_paused = resumes_scan;
        }
        let mut shard = shard.map(|it| self.release_one(it));
        let stalled = self.needs_shard() || shard.is_none() && self.saving.paused_at.is_some();
        let link = self.cx.link();
        let keeps_shard = !self.cx.config.borrow && shard.is_some();
        // The core that sequences a transaction wakes its participants.
        let has_transaction = || link.first_scheduled().is_some();
        let quiet = link.sleep.park(
            &link.parking,
            &mut shard,
            self.cx.config.borrow,
            |waiting| match waiting {
                Waiting::ForCore => {
                    link.has_mail()
                        || !link.envelopes().is_empty()
                        || self.transactions.has_fragments()
                        || self.has_journal_news()
                }
                // Another core that has the shard looks at the queue when it returns the shard.
                Waiting::ForShard => {
                    stalled || has_transaction() && (keeps_shard || link.parking.is_filled())
                }
            },
        );
        if let Some(shard) = shard {
            self.acquire_home(shard);
        }
        quiet
    }

    /// Whether the journal's thread has done something that this core awaits.
    #[inline]
    fn has_journal_news(&self) -> bool {
        self.cx.is_journal_gate_due() || self.aof.has_closed_journal()
    }

    /// Whether requests or background work wait for the home shard.
    fn needs_shard(&self) -> bool {
        self.exchange.has_inbound()
            || self.clients.connections.ready() > 0
            || self.cx.mail.has_deferred()
            || self.cx.slots.is_map_due()
            || self.awaits_shard()
    }

    /// Takes the shard out of its parking slot. If it is lent, this core asks for it only when it needs it or has not had it for
    /// long: a core that runs one exclusive batch after another then keeps the shards, and their data stays in its cache.
    pub(crate) fn reclaim_shard(&mut self) {
        if self.cx.shard.is_some() || self.cx.reserved_shard.is_some() {
            return;
        }
        let parking = &self.cx.link().parking;
        let asks = self.needs_shard()
            || parking.is_wanted()
            || self.cx.clock.steady_ms() >= self.cx.cron.next_ms()
            || self.cx.ns_since(self.cx.cron.maintained) > LENT_MAX_NS;
        let shard = match asks {
            true => parking.take_or_want(),
            false => parking.take(),
        };
        if let Some(shard) = shard {
            self.acquire_home(shard);
        }
    }

    pub(crate) fn begin_turn(&mut self) {
        self.cx.clock.begin_turn();
        self.exchange.begin_turn();
        self.clients.update_restrictions(&mut self.cx);
        self.aof.follow_journal_trouble(&mut self.cx);
        self.cx.update_unsynced();
        if self.cx.restrictions.busy {
            self.clients.abandon_publish_barriers(&mut self.cx);
            self.abandon_stalled();
        }
        self.reclaim_shard();
        if self.cx.is_home_stale {
            self.cx.refresh_home(); // a busy script has had it
        }
        self.cx.refresh_clock();
        if self.cx.shard.is_some() && self.cx.mail.has_deferred() {
            for message in self.cx.mail.take_deferred() {
                self.on_message(message);
            }
        }
    }
}
