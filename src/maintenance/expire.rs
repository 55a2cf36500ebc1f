//! Active expiry: deletes expired keys before a command looks for them.
//!
//! A scan goes round all slots that hold keys with an expiry, a few buckets each tick. While many of the keys that it meets
//! have expired it continues, in short slices between requests, up to a share of the core's time; as soon as few have, it stops
//! until the next tick. So a server without expired keys spends next to nothing on it, and one with millions of them deletes
//! them in a quarter of its time (Redis: `activeExpireCycle`, whose percentages these are).

use crate::base::clock::ticks;
use crate::observe::Observatory;
use crate::resp::request::Key;
use crate::shard::Shard;

use super::fields;

/// Keys with an expiry that are visited before the scan decides whether to continue: at the lowest effort, and for each step
/// more.
const BATCH_KEYS: usize = 64;
const BATCH_KEYS_PER_EFFORT: usize = 16;
/// Most buckets visited for each of these keys: where keys with an expiry are rare, looking for them pays less.
const BUCKETS_PER_KEY: usize = 4;
/// How long the scan runs before requests are served again, in nanoseconds. A request may wait for two of these: the one that it
/// meets, and the one of its own turn, which precedes the reply.
const SLICE_NS: u64 = 200_000;
/// Most percent of the core's time: at the lowest effort, and for each step more.
const TIME_PERCENT: u64 = 25;
const TIME_PERCENT_PER_EFFORT: u64 = 2;
/// The scan stops when at most this percentage of the visited keys has expired: at the lowest effort; one less for each step
/// more.
const STALE_PERCENT: u64 = 10;
/// Ticks for which expired fields may stay while long replies are written: one second.
const FIELDS_LATE_TICKS_MAX: u32 = 10;

/// Position and state of the scan.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    db: usize,
    place: usize,
    cursor: u64,
    /// The scan continues in the next turn.
    pressing: bool,
    /// The length of a tick of the core.
    tick_ms: u64,
    /// Ticks of the clock spent since the last tick of the core.
    spent: u64,
    /// Share of expired keys among those visited, running mean in hundredths of a percent.
    stale: f64,
    /// Expired keys of one bucket.
    due: Vec<Box<[u8]>>,
    /// Ticks in a row at which a long reply was being written.
    fields_late: u32,
}

/// What some steps of the scan have visited.
#[derive(Default)]
struct Met {
    volatile: usize,
    due: usize,
    buckets: usize,
    /// The scan has gone round once.
    round: bool,
}

impl Expiry {
    /// Notes at each tick whether a long reply is being written.
    fn note_long_reply(&mut self, is_written: bool) {
        self.fields_late = if is_written { self.fields_late + 1 } else { 0 };
    }

    /// Whether expired fields stay for now. A long reply starts again when its hash changes, and a hash whose fields keep
    /// expiring would change in each of its steps. Reads do not see these fields anyway.
    fn leaves_fields(&self, is_written: bool) -> bool {
        is_written && self.fields_late <= FIELDS_LATE_TICKS_MAX
    }

    /// Whether the scan continues in the next turn.
    pub fn is_pressing(&self) -> bool {
        self.pressing
    }

    /// Begins a tick of `length_ms`, in which the scan may use its share of the time again.
    pub fn begin_tick(&mut self, length_ms: u64, has_long_reply: bool) {
        (self.spent, self.tick_ms) = (0, length_ms);
        self.note_long_reply(has_long_reply);
    }

    /// Runs a slice of the scan, if the shard is there. Keys of the dataset are deleted only if it `may_delete`.
    pub fn expire_some(
        &mut self,
        shard: Option<&mut Shard>,
        observatory: &Observatory,
        may_delete: bool,
        has_long_reply: bool,
    ) {
        self.pressing = false;
        let Some(shard) = shard.filter(|shard| !shard.expiry_paused) else {
            return;
        };
        if !shard.own_expiries.is_empty() {
            shard.expire_own();
        }
        if may_delete && !shard.follows && shard.expires_actively && shard.keyspace.has_volatile() {
            self.expire_slice(shard, observatory, has_long_reply);
        }
    }

    fn expire_slice(&mut self, shard: &mut Shard, observatory: &Observatory, has_long_reply: bool) {
        let effort = u64::from(shard.config.active_expire_effort.clamp(1, 10)) - 1;
        let batch = BATCH_KEYS + BATCH_KEYS_PER_EFFORT * effort as usize;
        let scale = observatory.scale;
        let percent = TIME_PERCENT + TIME_PERCENT_PER_EFFORT * effort;
        let budget = scale.ticks(self.tick_ms * 1_000_000 * percent / 100);
        let slice = scale.ticks(SLICE_NS);
        let start = ticks();
        let counters = observatory.core(shard.index);
        let more_fields = !self.leaves_fields(has_long_reply)
            && fields::drop_due(shard, &mut || ticks().wrapping_sub(start) < slice);
        let pressing = loop {
            let met = self.walk(shard, batch, |db, ttl| {
                // A running mean, as slow as in Redis.
                let mean = &counters.avg_ttl_ms[db];
                let old = mean.get() as i64;
                mean.set(
                    if old == 0 {
                        ttl
                    } else {
                        old + (ttl - old) / 50
                    }
                    .max(0) as u64,
                );
            });
            if met.volatile > 0 {
                let stale = met.due as f64 * 10_000.0 / met.volatile as f64;
                self.stale += (stale - self.stale) * 0.05;
            }
            let few =
                met.due as u64 * 100 <= met.volatile as u64 * STALE_PERCENT.saturating_sub(effort);
            let spent = ticks().wrapping_sub(start);
            if few || met.round && met.due == 0 {
                break false;
            }
            if self.spent + spent >= budget {
                counters.expire_capped.add(1);
                break false;
            }
            if spent >= slice {
                break true;
            }
        };
        let spent = ticks().wrapping_sub(start);
        self.spent += spent;
        self.pressing = pressing || more_fields && self.spent < budget;
        counters.expire_us.add(scale.ns(spent) / 1000);
        counters.expired_stale.set(self.stale as u64);
    }
}

impl Expiry {
    /// Visits buckets until `keys` keys with an expiry were met, or as many buckets as that is worth; deletes the expired keys.
    fn walk(&mut self, shard: &mut Shard, keys: usize, mut on_ttl: impl FnMut(usize, i64)) -> Met {
        let mut met = Met::default();
        let databases = shard.keyspace.databases();
        let mut ended = 0;
        while met.volatile < keys && met.buckets < keys * BUCKETS_PER_KEY {
            let next = if shard.keyspace.db(self.db).expires() == 0 {
                None
            } else {
                shard.keyspace.next_volatile(self.db, self.place)
            };
            let Some(next) = next else {
                self.db = (self.db + 1) % databases;
                (self.place, self.cursor) = (0, 0);
                met.round |= self.db == 0;
                ended += 1;
                if ended > databases {
                    break;
                }
                continue;
            };
            if next != self.place {
                (self.place, self.cursor) = (next, 0);
            }
            let (now, db, due) = (shard.now, self.db, &mut self.due);
            // A sum in 128 bits: two keys that expire at the end of time do not fit into 64.
            let (mut volatile, mut ttl) = (0, 0_i128);
            self.cursor = shard.keyspace.scan(db, next, self.cursor, |entry| {
                if let Some(at) = entry.expire_at() {
                    volatile += 1;
                    if at <= now {
                        due.push(entry.key().into());
                    } else {
                        ttl += i128::from(at - now);
                    }
                }
            });
            met.buckets += 1;
            met.volatile += volatile;
            met.due += due.len();
            if volatile > due.len() {
                on_ttl(db, (ttl / (volatile - due.len()) as i128) as i64);
            }
            for name in due.drain(..) {
                shard.expire(db, &Key::new(&name));
            }
            if self.cursor == 0 {
                self.place += 1;
            }
        }
        met
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::config::Config;
    use crate::resp::request::Caller;
    use crate::structures::entry::NewValue;

    fn filled(keys: usize, ttl_ms: impl Fn(usize) -> Option<i64>) -> Shard {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 1);
        shard.set_now(1_000_000);
        for n in 0..keys {
            let (name, value) = (format!("key:{n}"), NewValue::Bytes(b"v"));
            let key = Key::new(name.as_bytes());
            match ttl_ms(n) {
                Some(ttl) => shard.put_until(&Caller::default(), &key, value, 1_000_000 + ttl),
                None => shard.put(&Caller::default(), &key, value, false),
            }
        }
        shard
    }

    #[test]
    fn the_walk_comes_round_and_deletes_exactly_what_is_due() {
        let mut shard = filled(5000, |n| match n % 3 {
            0 => None,
            1 => Some(10),
            _ => Some(1_000_000),
        });
        shard.set_now(1_000_010);
        let (mut expiry, mut rounds, mut steps) = (Expiry::default(), 0, 0);
        while rounds < 2 {
            let met = expiry.walk(&mut shard, 64, |_, _| {});
            assert!(met.volatile < 64 + 64 && met.buckets <= 256);
            rounds += usize::from(met.round);
            steps += 1;
        }
        assert!(steps > 50, "in small steps");
        assert_eq!(
            (shard.stats.expired, shard.keyspace.db(0).keys()),
            (1667, 3333)
        );
    }

    #[test]
    fn expired_fields_wait_for_long_replies_but_not_for_ever() {
        let mut expiry = Expiry::default();
        assert!(!expiry.leaves_fields(false));
        for _ in 0..FIELDS_LATE_TICKS_MAX {
            expiry.note_long_reply(true);
            assert!(expiry.leaves_fields(true) && !expiry.leaves_fields(false));
        }
        expiry.note_long_reply(true);
        assert!(!expiry.leaves_fields(true), "one reply follows the other");
        expiry.note_long_reply(false);
        assert!(expiry.leaves_fields(true));
    }

    #[test]
    fn the_mean_of_the_longest_times_to_live_is_right() {
        let longest = i64::MAX - 1_000_000;
        let mut shard = filled(5000, |_| Some(longest));
        let mut buckets = 0;
        Expiry::default().walk(&mut shard, 5000, |_, ttl| {
            assert_eq!(ttl, longest);
            buckets += 1;
        });
        assert!(buckets > 0 && buckets < 5000, "some hold several keys");
    }

    #[test]
    fn a_walk_over_databases_without_volatile_keys_ends_at_once() {
        let mut shard = filled(1000, |_| None);
        let met = Expiry::default().walk(&mut shard, 64, |_, _| {});
        assert_eq!((met.buckets, met.volatile, met.round), (0, 0, true));
    }
}
