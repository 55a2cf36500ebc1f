//! Active expiry: deletes expired keys and hash fields before a command looks for them.
//!
//! At each tick, the keyspace's index (`keyspace/deadlines.rs`) says where keys have become due. They are deleted in short slices
//! between requests. The databases, and the keys and fields of each, take turns, so that none waits for another.
//!
//! Expiry may use the time that requests leave. On a busy core it still gets a quarter of the time, as in Redis, but only a
//! fifth of that for a database in which few of the scanned keys are due: there, waiting costs little memory and makes the next
//! scan more productive.

use std::collections::VecDeque;

use crate::observe::{CoreCounters, Observatory};
use crate::{ServerState, Shard};
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::resp::request::Key;

use super::fields;

/// How long expiry runs before requests are served again, in nanoseconds. A request may wait for two of these: the one that it
/// meets, and the one of its own turn, which precedes the reply.
const SLICE_NS: u64 = 200_000;
/// The guaranteed percentage of the core's time: at the lowest effort, and for each step more.
const TIME_PERCENT: u64 = 25;
const TIME_PERCENT_PER_EFFORT: u64 = 2;
/// A scan has a low yield if at most this percentage of the keys with a TTL is due: at the lowest effort; one less for each step
/// more.
const STALE_PERCENT: u64 = 10;
/// Scans with a low yield are guaranteed the share of time divided by this.
const LOW_YIELD_DIVISOR: u64 = 5;

/// The state of one core's active expiry.
#[derive(Debug, Default)]
pub struct Expiry {
    /// The sweeps that have work in this cycle, in the order of their next turns.
    sweeps: VecDeque<Sweep>,
    /// The sweep that had the last turn. The next cycle begins after it.
    last: Sweep,
    /// Expiry continues in the next iteration.
    pressing: bool,
    /// The length of a tick of the core.
    tick_ms: u64,
    /// What this tick does; `None` before its first slice.
    cycle: Option<Cycle>,
    /// The core's `busy_ns` counter at the start of the last cycle.
    busy_ns: u64,
    /// Nanoseconds spent since then.
    spent_ns: u64,
    /// A sweep has been left to the next cycle, because its yield is low.
    has_deferred: bool,
    /// The last time at which the shard was a replica's, in Unix milliseconds. The index is not maintained until then.
    replica_until: i64,
    due: Names,
}

/// The keys or the fields of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Sweep {
    db: usize,
    is_fields: bool,
}

/// The work of one tick.
#[derive(Clone, Copy, Debug)]
struct Cycle {
    /// Deadlines up to this time are looked for. If it followed the clock, a sweep would never end.
    cutoff: i64,
    budget_ns: u64,
    low_yield_budget_ns: u64,
    stale_percent: u64,
}

impl Cycle {
    /// `other_ns` is the time that other work took in the last tick. Half of a tick of it leaves only the guaranteed share.
    fn new(now: i64, tick_ms: u64, effort: u8, other_ns: u64) -> Self {
        let (tick_ns, effort) = (tick_ms * 1_000_000, u64::from(effort.clamp(1, 10)) - 1);
        let guaranteed = tick_ns * (TIME_PERCENT + TIME_PERCENT_PER_EFFORT * effort) / 100;
        let spare = tick_ns.saturating_sub(other_ns.saturating_mul(2));
        Cycle {
            cutoff: now,
            budget_ns: spare.max(guaranteed),
            low_yield_budget_ns: spare.max(guaranteed / LOW_YIELD_DIVISOR),
            stale_percent: STALE_PERCENT - effort,
        }
    }
}

/// Key names, in one buffer.
#[derive(Debug, Default)]
struct Names {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

/// The result of one turn of a database's keys.
#[derive(Debug, Default)]
struct Scanned {
    /// Visited keys with a TTL, and those of them that were deleted.
    volatile: u64,
    due: u64,
    /// The time ran out.
    has_more: bool,
}

impl Expiry {
    /// Whether expiry continues in the next iteration.
    pub fn is_pressing(&self) -> bool {
        self.pressing
    }

    /// Begins a tick of `length_ms`, in which expiry may use its share of the time again.
    pub fn begin_tick(&mut self, length_ms: u64) {
        (self.cycle, self.tick_ms) = (None, length_ms);
    }

    /// Runs a slice, or postpones it if the shard is lent. Keys of the dataset are deleted only if it `may_delete`.
    pub fn expire_some(
        &mut self,
        shard: Option<&mut Shard>,
        server: &ServerState,
        may_delete: bool,
    ) {
        self.pressing = shard.is_none();
        let Some(shard) = shard else {
            return;
        };
        if !shard.expiry_paused && !shard.local_expiries.is_empty() {
            shard.expire_local();
        }
        let is_first = self.cycle.is_none();
        if shard.is_replica {
            self.replica_until = shard.now;
        } else if may_delete && !shard.expiry_paused && shard.expires_actively {
            self.expire_slice(shard, &server.observatory);
        }
        if is_first || !self.pressing {
            self.publish(shard, server.observatory.core(shard.index));
        }
    }

    fn begin_cycle(&mut self, shard: &Shard, counters: &CoreCounters) -> Cycle {
        let busy_ns = counters.busy_ns.get();
        let other_ns = busy_ns.saturating_sub(self.busy_ns + self.spent_ns);
        (self.busy_ns, self.spent_ns) = (busy_ns, 0);
        self.has_deferred = false;
        self.sweeps.clear();
        for db in 0..shard.keyspace.databases() {
            let of = shard.keyspace.db(db);
            for (is_fields, earliest) in [
                (false, of.earliest_expiry()),
                (true, of.earliest_field_expiry()),
            ] {
                self.sweeps
                    .extend((earliest <= shard.now).then_some(Sweep { db, is_fields }));
            }
        }
        let served = self.sweeps.partition_point(|sweep| *sweep <= self.last);
        self.sweeps.rotate_left(served);
        let effort = shard.config.active_expire_effort;
        *self
            .cycle
            .insert(Cycle::new(shard.now, self.tick_ms, effort, other_ns))
    }

    fn expire_slice(&mut self, shard: &mut Shard, observatory: &Observatory) {
        let (scale, counters) = (observatory.scale, observatory.core(shard.index));
        let cycle = match self.cycle {
            Some(cycle) => cycle,
            None => self.begin_cycle(shard, counters),
        };
        let (start, slice) = (ticks(), scale.ticks(SLICE_NS));
        let mut has_time = || ticks().wrapping_sub(start) < slice;
        let before = shard.stats;
        while let Some(sweep) = self.sweeps.pop_front() {
            self.last = sweep;
            let mut is_deferred = false;
            let has_more = if sweep.is_fields {
                fields::drop_due(shard, sweep.db, cycle.cutoff, &mut has_time)
            } else {
                let scanned = self.delete_due(shard, sweep.db, cycle.cutoff, &mut has_time);
                if scanned.has_more {
                    let stale = scanned.due * 10_000 / scanned.volatile.max(1);
                    counters.expired_stale.set(stale);
                    is_deferred = stale <= cycle.stale_percent * 100
                        && self.spent_ns >= cycle.low_yield_budget_ns;
                }
                scanned.has_more
            };
            self.has_deferred |= is_deferred;
            if has_more {
                self.sweeps.extend((!is_deferred).then_some(sweep));
                break;
            }
        }
        let spent_ns = scale.ns(ticks().wrapping_sub(start));
        self.spent_ns += spent_ns;
        counters
            .expired_active
            .add(shard.stats.expired - before.expired);
        counters
            .expired_fields_active
            .add(shard.stats.expired_fields - before.expired_fields);
        counters.expire_us.add(spent_ns / 1000);
        self.pressing = !self.sweeps.is_empty() && self.spent_ns < cycle.budget_ns;
        if self.sweeps.is_empty() && !self.has_deferred {
            counters.expired_stale.set(0);
        } else if !self.pressing {
            counters.expire_capped.add(1);
        }
    }

    /// Deletes the keys of one database that were due at `cutoff`, and other due keys that it meets, while `has_time`.
    fn delete_due(
        &mut self,
        shard: &mut Shard,
        db: usize,
        cutoff: i64,
        has_time: &mut dyn FnMut() -> bool,
    ) -> Scanned {
        let (mut scanned, now, due) = (Scanned::default(), shard.now, &mut self.due);
        while !scanned.has_more
            && shard
                .keyspace
                .scan_due_keys(db, cutoff.min(now), |name, deadline| {
                    scanned.volatile += 1;
                    if deadline <= now {
                        due.bytes.extend_from_slice(name);
                        due.ends.push(due.bytes.len());
                    }
                    deadline <= now
                })
        {
            scanned.due += due.ends.len() as u64;
            let mut start = 0;
            for end in due.ends.drain(..) {
                shard.expire(db, &Key::new(&due.bytes[start..end]));
                start = end;
            }
            due.bytes.clear();
            scanned.has_more = !has_time();
        }
        due.bytes = Vec::new(); // names can be very long
        scanned
    }

    /// Publishes the expiry lag, and the mean deadline of each database.
    fn publish(&self, shard: &Shard, counters: &CoreCounters) {
        counters.publish_mean_expiry(&shard.keyspace);
        let oldest = shard.now.min(shard.keyspace.earliest_deadline());
        let lag = shard.now.saturating_sub(oldest.max(self.replica_until));
        counters.expire_lag_ms.set(lag.max(0) as u64);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use slotwise_foundation::base::random::Random;
    use slotwise_foundation::base::slot::key_slot;
    use slotwise_foundation::config::Config;
    use slotwise_foundation::resp::request::Caller;
    use slotwise_foundation::structures::entry::NewValue;

    const START: i64 = 1_000_000;

    fn set(shard: &mut Shard, name: &str, deadline: Option<i64>) {
        let (key, value) = (Key::new(name.as_bytes()), NewValue::Bytes(b"v"));
        match deadline {
            Some(deadline) => shard.put_until(&Caller::default(), &key, value, deadline),
            None => shard.put(&Caller::default(), &key, value, false),
        }
    }

    fn filled(prefix: &str, keys: usize, ttl_ms: impl Fn(usize) -> Option<i64>) -> Shard {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 1);
        shard.set_now(START);
        for n in 0..keys {
            set(
                &mut shard,
                &format!("{prefix}{n}"),
                ttl_ms(n).map(|ttl| START + ttl),
            );
        }
        shard
    }

    /// Deletes all keys that are due at `now`, one range per slice. Returns the most keys with a TTL that a slice has visited, and
    /// the number of slices.
    fn sweep(shard: &mut Shard, now: i64) -> (u64, usize) {
        shard.set_now(now);
        let (mut expiry, mut most) = (Expiry::default(), 0);
        for slices in 0..1_000_000 {
            let scanned = expiry.delete_due(shard, 0, now, &mut || false);
            if !scanned.has_more {
                return (most, slices);
            }
            most = most.max(scanned.volatile);
        }
        panic!("the sweep does not end");
    }

    #[test]
    fn only_a_deadline_before_its_next_tick_wakes_an_idle_core() {
        let mut shard = filled("later", 10, |_| Some(9000));
        shard.wake_for_deadline_before = Some(START + 8000);
        assert!(!shard.has_background_work());
        set(&mut shard, "soon", Some(START + 200));
        assert!(shard.has_background_work());
        assert_eq!(shard.next_deadline(), START + 200);
        shard.is_replica = true;
        assert!(!shard.has_background_work());
    }

    #[test]
    fn a_few_due_keys_are_found_without_scanning_the_others() {
        for prefix in ["key:", "{tag}"] {
            for others in [None, Some(1_000_000)] {
                let mut shard = filled(prefix, 50_000, |_| others);
                (0..10)
                    .for_each(|n| set(&mut shard, &format!("{prefix}due:{n}"), Some(START + 10)));
                assert_eq!(sweep(&mut shard, START + 9), (0, 0));
                let (most, slices) = sweep(&mut shard, START + 10);
                assert!(
                    most < 200 && slices <= 11,
                    "{slices} slices of up to {most} keys"
                );
                assert_eq!(
                    (shard.stats.expired, shard.keyspace.db(0).keys()),
                    (10, 50_000)
                );
            }
        }
    }

    #[test]
    fn exactly_the_due_keys_are_deleted_while_tables_grow_and_shrink() {
        let (mut shard, mut random) = (filled("", 0, |_| None), Random::new(42));
        let (mut expiry, mut now) = (Expiry::default(), START);
        for round in 0..120 {
            let is_growing = round / 20 % 2 == 0;
            for _ in 0..1500 {
                let name = format!("{{{}}}{}", random.below(3), random.below(3000));
                let (key, deadline) = (
                    Key::new(name.as_bytes()),
                    now + 1 + random.below(3000) as i64,
                );
                match random.below(if is_growing { 4 } else { 60 }) {
                    0 => set(&mut shard, &name, None),
                    1 => set(&mut shard, &name, Some(deadline)),
                    2 => drop(shard.keyspace.set_expire_at(0, &key, Some(deadline))),
                    _ => drop(shard.keyspace.remove(0, &key)),
                }
            }
            now += 100;
            shard.set_now(now);
            let is_due = |deadline: Option<i64>| deadline.is_some_and(|deadline| deadline <= now);
            let live = shard
                .keyspace
                .entries(0)
                .filter(|entry| !is_due(entry.expire_at()));
            let live = live.count();
            if round % 3 == 0 {
                sweep(&mut shard, now);
                assert_eq!(shard.keyspace.db(0).keys(), live);
                assert!(shard.keyspace.db(0).earliest_expiry() > now);
            } else {
                expiry.delete_due(&mut shard, 0, now, &mut || random.below(8) > 0);
            }
            shard.keyspace.check();
        }
        assert!(shard.stats.expired > 1000);
    }

    #[test]
    fn keys_of_a_hidden_slot_expire_when_it_is_visible_again() {
        let mut shard = filled("{tag}", 500, |_| Some(10));
        shard.keyspace.hide([key_slot(b"tag")].into_iter());
        assert_eq!(sweep(&mut shard, START + 10), (0, 0));
        shard.keyspace.hide([].into_iter());
        sweep(&mut shard, START + 10);
        assert_eq!(shard.stats.expired, 500);
    }

    #[test]
    fn an_idle_core_may_use_all_its_time_and_a_busy_one_a_share() {
        let budgets = |other_ms: u64| {
            let cycle = Cycle::new(0, 100, 1, other_ms * 1_000_000);
            [cycle.budget_ns, cycle.low_yield_budget_ns].map(|ns| ns / 1_000_000)
        };
        assert_eq!([0, 20, 100].map(budgets), [[100, 100], [60, 60], [25, 5]]);
    }

    #[test]
    fn the_mean_of_the_longest_times_to_live_is_right() {
        let shard = filled("key:", 5000, |_| Some(i64::MAX - START));
        assert_eq!(shard.keyspace.db(0).mean_expiry(), Some(i64::MAX));
    }
}
