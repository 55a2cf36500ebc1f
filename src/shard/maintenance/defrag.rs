//! Active defragmentation: when a core works on its shard's memory, and for how long.
//!
//! A *cycle* begins when the fragmentation of the process exceeds `active-defrag-ignore-bytes` and
//! `active-defrag-threshold-lower`. It consists of passes over the shard (`keyspace/defrag.rs`), in slices of
//! `active-defrag-cycle-us` with pauses between them. Deletions during a pass leave new holes behind it, so passes
//! repeat until next to nothing is left, or one moves almost nothing. In that case the next cycle waits until fragmentation has
//! grown: the holes are in another shard, or in memory that cannot be moved.
//!
//! Outside a cycle, an event-loop iteration pays one comparison. The control core measures (`observe/allocator.rs`).

use std::time::Duration;

use crate::observe::{CoreCounters, Observatory};
use crate::{ServerState, Shard};
use slotwise_foundation::base::allocator::{self, Fragmentation};
use slotwise_foundation::base::budget::process_bytes_max;
use slotwise_foundation::base::clock::{TickScale, ticks};
use slotwise_foundation::base::relocate::{Cursor, Relocator};
use slotwise_foundation::config::Config;
use slotwise_store::keyspace::DefragPass;

/// How often a core looks at the fragmentation. An idle core does so only when it ticks.
const CHECK_MS: i64 = 900;
/// A running cycle continues down to `active-defrag-ignore-bytes` divided by this.
const HYSTERESIS: u64 = 128;
/// A pass is futile unless it moves more than one in this many allocations.
const FUTILE: u64 = 100;
/// After a futile pass, the next cycle waits this long, unless fragmentation grows by an eighth.
const BACKOFF_MS: i64 = 60_000;
/// The pause when the shard is lent at the time of a slice.
const RETRY_NS: u64 = 1_000_000;
/// The longest delay for which a slice makes up.
const LATE_MAX_NS: u64 = 50_000_000;

/// Active defragmentation of one core's shard.
#[derive(Default)]
pub struct Defrag {
    policy: Policy,
    /// The next check, on the steady clock.
    check_ms: i64,
    pass: Option<Box<Pass>>,
    /// The time up to which the running cycle has been counted, on the steady clock.
    counted_ms: i64,
}

struct Pass {
    /// The search index that is being moved, and the position in it.
    indexes: (u64, Cursor),
    keys: DefragPass,
    relocator: Relocator,
    /// Clock ticks at which the next slice is due.
    due: u64,
}

impl Defrag {
    /// Whether `run` has something to do at this time on the steady clock.
    #[inline]
    pub fn is_due(&self, now_ms: i64) -> bool {
        self.pass.is_some() || now_ms >= self.check_ms
    }

    /// How long the core may sleep before the next slice.
    #[inline]
    pub fn sleep_limit(&self, scale: TickScale) -> Duration {
        let pause = |pass: &Pass| Duration::from_nanos(scale.ns(pass.due.saturating_sub(ticks())));
        self.pass.as_deref().map_or(Duration::MAX, pause)
    }

    /// Checks the fragmentation and runs a slice, each if it is due. There is no shard while it is lent.
    pub fn run(
        &mut self,
        core: usize,
        shard: Option<&mut Shard>,
        config: &Config,
        server: &ServerState,
        now_ms: i64,
    ) {
        let counters = server.observatory.core(core);
        if self.policy.effort > 0 {
            let elapsed = (now_ms - self.counted_ms) as u64;
            counters.defrag_ms.add(elapsed);
            counters.defrag_cycle_ms.add(elapsed);
        }
        self.counted_ms = now_ms;
        if !config.activedefrag {
            (self.policy, self.pass) = (Policy::default(), None);
            self.check_ms = now_ms + CHECK_MS;
        } else if now_ms >= self.check_ms {
            self.check_ms = now_ms + CHECK_MS;
            self.check(config, &server.observatory, now_ms);
        }
        if let Some(pass) = &mut self.pass
            && pass.run_slice(
                shard,
                self.policy.effort,
                config,
                server.observatory.scale,
                counters,
            )
        {
            self.policy
                .end_pass(pass.relocator.hits, pass.relocator.misses, now_ms);
            self.pass = None;
        }
        counters.defrag_effort.set(self.policy.effort);
        if self.policy.effort == 0 {
            counters.defrag_cycle_ms.set(0);
        }
    }

    fn check(&mut self, config: &Config, observatory: &Observatory, now_ms: i64) {
        let fragmentation = observatory
            .allocator
            .fragmentation(observatory.cores().len() - 1);
        if self.pass.is_some() {
            self.policy.raise_effort(fragmentation, config);
        } else if self.policy.begin_pass(fragmentation, config, now_ms) {
            allocator::flush_thread_caches();
            self.pass = Relocator::new().map(|relocator| {
                let (keys, due) = (DefragPass::default(), 0);
                Box::new(Pass {
                    indexes: Default::default(),
                    keys,
                    relocator,
                    due,
                })
            });
        }
    }
}

impl Pass {
    /// Runs a slice if one is due, and pauses so that slices take `effort` percent of the time. True at the end of the pass.
    /// There is no shard while it is lent.
    fn run_slice(
        &mut self,
        shard: Option<&mut Shard>,
        effort: u64,
        config: &Config,
        scale: TickScale,
        counters: &CoreCounters,
    ) -> bool {
        let start = ticks();
        if start < self.due {
            return false;
        }
        let Some(shard) = shard else {
            self.due = start + scale.ticks(RETRY_NS);
            return false;
        };
        let (keys, relocator) = (&mut self.keys, &mut self.relocator);
        let (hits, misses) = (relocator.hits, relocator.misses);
        // A slice that long requests have delayed makes up for its share of the delay.
        let late = if self.due == 0 {
            0
        } else {
            (start - self.due).min(scale.ticks(LATE_MAX_NS))
        };
        let owed = late * effort / 100;
        let slice = scale.ticks(config.active_defrag_cycle_us * 1000) + owed;
        let (is_done, spent) = loop {
            relocator.set_budget(config.active_defrag_max_scan_fields);
            let is_done = shard.relocate_indexes(&mut self.indexes, relocator)
                && keys.step(&mut shard.keyspace, relocator);
            let spent = ticks().saturating_sub(start);
            if is_done || spent >= slice {
                break (is_done, spent);
            }
        };
        // The thread may have been preempted, which must not stretch the pause without limit.
        let charged = spent
            .min(slice + scale.ticks(RETRY_NS))
            .saturating_sub(owed);
        self.due = start + spent + charged * (100 - effort) / effort;
        counters.defrag_hits.add(relocator.hits - hits);
        counters.defrag_misses.add(relocator.misses - misses);
        counters
            .defrag_key_hits
            .add(std::mem::take(&mut keys.key_hits));
        counters
            .defrag_key_misses
            .add(std::mem::take(&mut keys.key_misses));
        is_done
    }
}

fn exceeds_thresholds(fragmentation: Fragmentation, config: &Config, is_running: bool) -> bool {
    /// Holes of this fraction of the available memory are never ignored, because they could take a small container beyond its limit.
    const AVAILABLE_DIVISOR: u64 = 16;
    let ignored = config
        .active_defrag_ignore_bytes
        .min(process_bytes_max() / AVAILABLE_DIVISOR);
    match is_running {
        true => fragmentation.bytes > ignored / HYSTERESIS,
        false => {
            fragmentation.bytes >= ignored
                && fragmentation.percent >= config.active_defrag_threshold_lower
        }
    }
}

/// Decides when passes run, and with what share of the core's time.
#[derive(Default)]
struct Policy {
    /// Percent of the time; 0 outside a cycle.
    effort: u64,
    /// Fragmented bytes at the beginning of the last pass, or the fewest since.
    bytes: u64,
    /// The end of the wait after a futile pass, on the steady clock.
    backoff_ms: Option<i64>,
}

impl Policy {
    /// Whether a pass begins. If not, a running cycle ends.
    fn begin_pass(&mut self, fragmentation: Fragmentation, config: &Config, now_ms: i64) -> bool {
        let is_running = std::mem::take(&mut self.effort) > 0;
        self.bytes = self.bytes.min(fragmentation.bytes);
        let has_grown = fragmentation.bytes > self.bytes + self.bytes / 8;
        let waits = self.backoff_ms.is_some_and(|until| now_ms < until) && !has_grown;
        if waits || !exceeds_thresholds(fragmentation, config, is_running) {
            return false;
        }
        (self.bytes, self.backoff_ms) = (fragmentation.bytes, None);
        self.raise_effort(fragmentation, config);
        true
    }

    /// Interpolates the effort between the thresholds. It never falls during a pass, whose progress lowers the fragmentation.
    fn raise_effort(&mut self, fragmentation: Fragmentation, config: &Config) {
        let (min, max) = (
            config.active_defrag_cycle_min,
            config.active_defrag_cycle_max,
        );
        let lower = config.active_defrag_threshold_lower;
        let span = config
            .active_defrag_threshold_upper
            .saturating_sub(lower)
            .max(1);
        let excess = fragmentation.percent.saturating_sub(lower).min(span);
        let wanted = min + max.saturating_sub(min) * excess / span;
        self.effort = self.effort.max(wanted).min(max.max(min));
    }

    fn end_pass(&mut self, hits: u64, misses: u64, now_ms: i64) {
        if hits * FUTILE <= hits + misses {
            (self.effort, self.backoff_ms) = (0, Some(now_ms + BACKOFF_MS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragmented(megabytes: u64, percent: u64) -> Fragmentation {
        let bytes = megabytes << 20;
        Fragmentation { bytes, percent }
    }

    #[test]
    fn a_cycle_needs_both_thresholds_and_continues_below_them() {
        let (mut policy, config) = (Policy::default(), Config::default());
        assert!(!policy.begin_pass(fragmented(99, 500), &config, 0));
        assert!(!policy.begin_pass(fragmented(5000, 9), &config, 0));
        assert!(policy.begin_pass(fragmented(100, 10), &config, 0));
        policy.end_pass(500, 500, 0);
        assert!(policy.begin_pass(fragmented(3, 4), &config, 0));
        policy.end_pass(500, 500, 0);
        assert!(!policy.begin_pass(fragmented(0, 0), &config, 0));
        assert!(!policy.begin_pass(fragmented(30, 40), &config, 0));
    }

    #[test]
    fn effort_follows_fragmentation_upwards_within_the_configured_limits() {
        let (mut policy, mut config) = (Policy::default(), Config::default());
        for (percent, effort) in [(10, 1), (55, 13), (20, 13), (900, 25)] {
            policy.raise_effort(fragmented(200, percent), &config);
            assert_eq!(policy.effort, effort);
        }
        config.active_defrag_cycle_max = 5;
        config.active_defrag_threshold_upper = 0;
        policy.raise_effort(fragmented(200, 50), &config);
        assert_eq!(policy.effort, 5);
    }

    #[test]
    fn after_a_futile_pass_the_next_waits_for_growth_or_for_time() {
        let (mut policy, config) = (Policy::default(), Config::default());
        assert!(policy.begin_pass(fragmented(800, 50), &config, 0));
        policy.end_pass(3, 1000, 0);
        assert!(!policy.begin_pass(fragmented(890, 50), &config, 1000));
        assert!(!policy.begin_pass(fragmented(400, 50), &config, 2000));
        assert!(policy.begin_pass(fragmented(460, 50), &config, 3000));
        policy.end_pass(0, 0, 3000);
        assert!(!policy.begin_pass(fragmented(460, 50), &config, 4000));
        assert!(policy.begin_pass(fragmented(460, 50), &config, 3000 + BACKOFF_MS));
    }
}
