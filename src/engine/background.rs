//! What a core does between requests: expiry, freeing, timeouts, limits. All of it is incremental.
//!
//! It takes one step in each turn. When turns are long or the shard is lent, it takes as many as fit into a share of the time since
//! it last had the shard.

use crate::net::Awaited;
use slotwise_dispatch::query::Slice;
use slotwise_foundation::base::clock::ticks;
use slotwise_shard::TRACKING_EVICTION_BATCH;

use crate::cluster::transfer;
use crate::context::Context;
use crate::core::{Core, TICK_MS};

/// How long a tick waits for the shard.
const TICK_DELAY_MS: i64 = 20;

/// Background work is caught up when it has not had the shard for this long.
const CATCH_UP_NS: u64 = 1_000_000;
/// It may then run for this fraction of that time, which makes a quarter of all time, and at most for `BURST_MAX_NS`.
const SHARE_DIVISOR: u64 = 3;
const BURST_MAX_NS: u64 = 20_000_000;

/// A kind of incremental work on the home shard.
struct Job {
    /// Whether it has work. Work that the shard keeps track of is unknown while the shard is lent.
    is_pending: fn(&Core) -> bool,
    /// Works for at most about one slice.
    step: fn(&mut Core, &Slice),
}

/// All jobs, in the order in which they take their steps.
const JOBS: [Job; 11] = [
    Job {
        is_pending: |core| core.preloads.has_work(),
        step: |core, _| {
            core.preloads
                .continue_preloads(&mut core.cx, &mut core.clients)
        },
    },
    Job {
        is_pending: |core| core.tiering.is_due(&core.cx),
        step: |core, slice| {
            core.tiering
                .demote_some(&mut core.cx, &mut core.clients, slice)
        },
    },
    Job {
        is_pending: |core| core.cx.shard.as_ref().is_some_and(|it| it.has_garbage()),
        step: |core, _| {
            core.cx
                .shard
                .iter_mut()
                .for_each(|it| it.free_between_requests())
        },
    },
    Job {
        is_pending: |core| transfer::has_work(&core.cx),
        step: |core, _| transfer::step(core),
    },
    Job {
        is_pending: |core| !core.cx.simulated_jobs.is_empty(),
        step: |core, _| {
            core.cx
                .simulated_jobs
                .pop_front()
                .into_iter()
                .for_each(|job| job())
        },
    },
    Job {
        is_pending: |core| core.cx.shard.as_ref().is_some_and(|it| it.has_upkeep()),
        step: |core, slice| {
            if let Some(shard) = &mut core.cx.shard {
                shard.run_upkeep(&|| slice.is_over());
            }
        },
    },
    Job {
        is_pending: |core| !core.queries.waiting.is_empty(),
        step: |core, _| core.continue_queries(),
    },
    Job {
        is_pending: |core| core.expiry.is_pressing(),
        step: |core, _| core.expire_some(),
    },
    Job {
        is_pending: |core| core.migrations.copies() || core.target_links.has_answers(),
        step: |core, _| core.continue_migrations(),
    },
    Job {
        is_pending: |core| core.memory.is_pressing(),
        step: |core, _| core.memory.memory_tick(&mut core.cx, &mut core.clients),
    },
    Job {
        is_pending: |core| core.memory.has_sleeping(),
        step: |core, _| core.evict_borrowed(),
    },
];

/// When the core does its regular work.
#[derive(Default)]
pub(super) struct Cron {
    /// The next tick, in milliseconds on the steady clock.
    next_ms: i64,
    /// The connection that was checked last.
    pub from: usize,
    /// When connections were last checked. The input that had arrived by then has been read since.
    pub checked_ms: i64,
    /// That check found a client that is about to count as idle or stalled, so the next one must follow soon.
    pub has_idle_client: bool,
    /// Clock ticks when background work last had the shard.
    pub maintained: u64,
    /// When the next tick for search is due; `None` if the last one found no index.
    pub search_ms: Option<i64>,
}

impl Cron {
    /// The next tick, in milliseconds on the steady clock.
    pub(super) fn next_ms(&self) -> i64 {
        self.next_ms
    }

    /// Sets the time of the next tick.
    pub(super) fn set_next(&mut self, at_ms: i64) {
        self.next_ms = at_ms;
    }

    /// Makes the next tick come at `at_ms` at the latest.
    pub(super) fn bring_forward(&mut self, at_ms: i64) {
        self.next_ms = self.next_ms.min(at_ms);
    }
}

impl Core {
    #[inline]
    fn has_pending_job(&self) -> bool {
        JOBS.iter().any(|job| (job.is_pending)(self))
    }

    /// Whether there is work to do before the core may sleep.
    pub(crate) fn has_background_work(&self) -> bool {
        self.cx.shard.is_some() && (self.has_pending_job() || !self.cx.due_tasks.is_empty())
            || self
                .saving
                .next_step_in(&self.cx)
                .is_some_and(|it| it.is_zero())
            || self.target_links.has_answers()
    }

    /// Whether background work waits for the shard.
    pub(crate) fn awaits_shard(&self) -> bool {
        self.cx.shard.is_none()
            && (self.has_pending_job() || self.clients.suspended.has(Awaited::Memory))
    }

    /// Gives background work its share, if it has not run for a while. Called between inputs, and before the shard is lent.
    #[inline]
    pub(crate) fn catch_up(&mut self) {
        let waited = self.cx.clock.last().saturating_sub(self.cx.cron.maintained);
        if self.cx.server.observatory.scale.ns(waited) >= CATCH_UP_NS
            && self.cx.shard.is_some()
            && !self.cx.scripting.runs()
        {
            self.cx.refresh_clock();
            self.between_requests();
        }
    }

    /// Gives each pending job one step, and more until the clock reaches `until`.
    fn run_jobs(&mut self, until: u64) {
        if !self.memory.is_pressing() {
            self.memory.memory_tick(&mut self.cx, &mut self.clients); // detects a new excess, and the end of one
        }
        while self.has_pending_job() {
            for job in &JOBS {
                if (job.is_pending)(self) {
                    (job.step)(
                        self,
                        &Slice::unlimited(self.cx.server.observatory.scale).renewed(),
                    );
                }
            }
            if self.cx.shard.is_none() || ticks() >= until {
                break;
            }
        }
    }

    /// Does the background work that is due.
    pub(crate) fn between_requests(&mut self) {
        let (start, scale) = (ticks(), self.cx.server.observatory.scale);
        let waited = start.saturating_sub(self.cx.cron.maintained);
        if self
            .cx
            .shard
            .as_ref()
            .is_some_and(|shard| shard.snapshot_scan().is_some())
        {
            self.saving
                .continue_scan(&mut self.cx, &mut self.clients.connections, waited);
        } else if self.cx.shard.is_some() {
            self.saving.paused_at = None;
        }
        let (now, cx) = (self.cx.clock.steady_ms(), &mut self.cx);
        if self.defrag.is_due(now) {
            let shard = cx.shard.as_deref_mut();
            self.defrag
                .run(cx.index, shard, &cx.config, &cx.server, now);
        }
        limit_tracking(&mut self.cx);
        if self.clients.memory.are_limited() {
            self.clients.limit_clients(&mut self.cx);
        }
        let rewrites = &self.cx.server.persistence.log.rewrites;
        let saves = &self.cx.server.persistence.saves;
        if self.cx.index == 0 && rewrites.is_due() && !saves.is_saving() {
            self.cx.cron.next_ms = self.cx.clock.steady_ms(); // a rewrite was requested, and its client may be watching INFO
        }
        self.limit_idle_interval();
        // Much of a tick needs the shard, so it waits a while for one that is lent.
        let delay_ms = if self.cx.shard.is_some() {
            0
        } else {
            TICK_DELAY_MS
        };
        if self.cx.clock.steady_ms() >= self.cx.cron.next_ms + delay_ms {
            let begun = ticks();
            self.tick();
            let ns = self.cx.ns_since(begun);
            self.cx.counters().cron_ns.add(ns);
            self.schedule_tick();
            tick_at_end_of_pause(&mut self.cx);
            super::claims::tick(&mut self.cx);
        }
        self.clients.update_backpressure(&mut self.cx);
        if self.tiering.is_on {
            self.tiering.watch_tiers(&mut self.cx, &mut self.clients);
        }
        let until = start + (waited / SHARE_DIVISOR).min(scale.ticks(BURST_MAX_NS));
        self.run_jobs(until);
        if self.cx.index == 0 {
            self.poll_policy();
            self.poll_epoch();
        }
        if !self.cx.due_tasks.is_empty() {
            self.start_all_shards_tasks();
        }
        if let Some(mut shard) = self.cx.shard.take() {
            shard.sample_load();
            (shard.maintained_ms, self.cx.cron.maintained) = (self.cx.clock.steady_ms(), ticks());
            self.cx.clock.restart(self.cx.cron.maintained);
            self.restore_home(shard); // a deletion may be what a blocked client waits for
        }
    }

    fn expire_some(&mut self) {
        let cx = &mut self.cx;
        let (shard, may_delete) = (
            cx.shard.as_deref_mut(),
            !cx.restrictions.snapshot_memory_full,
        );
        self.expiry.expire_some(shard, &cx.server, may_delete);
    }

    fn tick(&mut self) {
        if self.cx.pause.is_on() && self.cx.pause.until_ms() <= self.cx.clock.steady_ms() {
            self.clients.end_pause(&mut self.cx);
        }
        let holds_writes = self.cx.holds_writes();
        if let Some(shard) = &mut self.cx.shard {
            // A blocked XREADGROUP with CLAIM writes when an entry has become idle, without any request that could be paused.
            if !holds_writes {
                shard.blocked.signal_due(self.cx.clock.unix_ms());
            }
            let bytes = shard.sample_key_size();
            shard.pushes.tracking.publish();
            self.cx.counters().key_bytes.set(bytes);
            limit_tracking(&mut self.cx);
        }
        if self.cx.index == 0 {
            self.saving.saves_tick(&mut self.cx, &mut self.following);
            self.rewriting.rewrites_tick(&mut self.cx);
            self.stream_cuts
                .stream_tick(&mut self.cx, &mut self.following);
        }
        self.clients.retry(&mut self.cx, Awaited::Writers);
        self.cx.allowance.probing = None; // it may wait for a busy shard
        self.following
            .feed_tick(&mut self.cx, &mut self.clients, &mut self.aof);
        self.search_tick();
        self.cx.scripting.scripts().follow_flush(); // an idle core frees evicted scripts too
        self.expiry.begin_tick(TICK_MS as u64);
        self.expire_some();
        self.aof.logs_tick(&mut self.cx, &mut self.clients);
        self.target_links
            .links_tick(&self.cx, &mut self.clients.connections);
        self.migrations.tick();
        self.clients.check_connections(&mut self.cx);
        self.exchange.pool.set_allowance(self.cx.allowance.limit);
        self.exchange.trim();
        self.clients.connections.spare_buffers().trim();
        if let Some(keys) = self.popular.publish(self.cx.clock.steady_ms()) {
            self.cx
                .server
                .observatory
                .hottest
                .publish(self.cx.index, keys);
            self.cx
                .server
                .observatory
                .hot_tags
                .publish(self.cx.index, self.popular.tags());
        }
    }
}

/// Invalidates the tracked keys of departed slots, and enforces `tracking-table-max-keys`. If this shard cannot enforce it, wakes the
/// core whose shard tracks the most keys.
fn limit_tracking(cx: &mut Context) {
    let Some(shard) = &mut cx.shard else {
        return;
    };
    if !shard.pushes.has_trackers() {
        return;
    }
    if shard.pushes.tracking.is_sweeping() {
        shard.invalidate_departed_keys();
        cx.cron.bring_forward(cx.clock.steady_ms());
    }
    shard.limit_tracking(TRACKING_EVICTION_BATCH);
    if shard
        .pushes
        .tracking
        .exceeds(shard.config.tracking_table_max_keys)
    {
        let tracked = |core: &usize| cx.server.observatory.core(*core).tracking_keys.get();
        match (0..cx.shards).max_by_key(tracked) {
            Some(core) if core != cx.index => cx.wake(core),
            _ => cx.cron.bring_forward(cx.clock.steady_ms() + TICK_MS),
        }
    }
}

/// Makes a tick due when the pause is over, since a tick ends it.
pub fn tick_at_end_of_pause(cx: &mut Context) {
    if cx.pause.is_on() {
        cx.cron.bring_forward(cx.pause.until_ms());
    }
}
