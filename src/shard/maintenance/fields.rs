//! Active expiry of hash fields: removes expired fields before a command looks for them.
//!
//! Every hash knows when its first field expires, and the keyspace knows it for each range of keys (`keyspace/deadlines.rs`), so nothing is
//! searched before something in it has expired. A field is removed some 100 ms after its time, one tick of the core, unless
//! there are more expired fields than active expiry can remove in its share of the time (`expire.rs`): some million fields a
//! second for one core.

use crate::Shard;
use slotwise_foundation::resp::request::Key;

/// Fields visited between two reads of the clock.
const STEP_FIELDS: usize = 256;

/// Removes the fields of one database that were due at `cutoff`, while `more` returns true; true if there may be more of them.
pub(super) fn drop_due(
    shard: &mut Shard,
    db: usize,
    cutoff: i64,

    more: &mut dyn FnMut() -> bool,
) -> bool {
    let cutoff = cutoff.min(shard.fields_now());
    let (mut due, mut goes_on): (Vec<Box<[u8]>>, _) = (Vec::new(), true);
    // A skipped key stays due, so the sweep is complete when it meets that key again.
    let (mut first_skipped, mut is_complete) = (None, false);
    while !is_complete
        && shard
            .keyspace
            .scan_due_fields(db, cutoff, |key| due.push(key.into()))
    {
        for name in due.drain(..) {
            let key = Key::new(&name);
            let is_in_use = shard.is_in_use(db, &key) || shard.watched.postpones_expiry(db, &name);
            if is_in_use {
                shard.skipped = Some(key.hashed());
                is_complete |= first_skipped.as_ref() == Some(&name);
                first_skipped.get_or_insert_with(|| name.clone());
            }
            while goes_on && !is_in_use {
                let is_through = shard.expire_some_fields(db, &key, STEP_FIELDS);
                goes_on = more();
                if is_through {
                    break;
                }
            }
            // The scan has removed this key from the index. The next sweep finds the fields that are left.
            shard.schedule_field_expiry(db, &key);
        }
        if !goes_on || !is_complete && !more() {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use slotwise_foundation::config::Config;
    use slotwise_foundation::resp::request::Caller;
    use slotwise_foundation::structures::hash::{Hash, HashLimits};

    fn fill(shard: &mut Shard, name: &str, fields: usize, time: impl Fn(usize) -> Option<i64>) {
        let key = Key::new(name.as_bytes());
        let hash = shard
            .create_as(&Caller::default(), &key, Hash::new)
            .unwrap();
        for n in 0..fields {
            let field = format!("field:{n}");
            hash.set_until(field.as_bytes(), b"v", time(n), HashLimits::default());
        }
        shard.schedule_field_expiry(0, &key);
    }

    #[test]
    fn due_fields_go_in_small_steps_and_keys_without_fields_with_them() {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 1);
        for n in 0..300 {
            fill(&mut shard, &format!("small:{n}"), 3, |field| match field {
                0 => None,
                1 => Some(100 + n),
                _ => Some(1000),
            });
        }
        fill(&mut shard, "big", 50_000, |n| Some(1 + n as i64 / 500));
        fill(&mut shard, "never", 5, |_| None);
        let mut steps = 0;
        for (now, expired) in [
            (0, 0),
            (50, 25_000),
            (100, 50_001),
            (150, 50_051),
            (999, 50_300),
        ] {
            shard.set_now(now);
            while drop_due(&mut shard, 0, now, &mut || false) {
                steps += 1;
                assert!(steps < 10_000, "it comes to an end");
            }
            shard.keyspace.check();
            assert_eq!(shard.stats.expired_fields, expired, "at {now}");
        }
        assert!(steps > 100, "{steps} steps");
        assert_eq!(shard.keyspace.db(0).keys(), 301, "the big one has gone");
        shard.set_now(1000);
        while drop_due(&mut shard, 0, 1000, &mut || false) {}
        assert_eq!(shard.stats.expired_fields, 50_600);
        assert_eq!(shard.keyspace.db(0).keys(), 301);
        assert!(!shard.keyspace.has_field_times());
    }
}
