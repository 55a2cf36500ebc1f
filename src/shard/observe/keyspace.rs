//! The INFO sections `keyspace` and `keysizes`, and the per-database counters that each shard publishes for them.

use std::array::from_fn;
use std::sync::OnceLock;

use slotwise_foundation::base::bits::ones;
use slotwise_store::keyspace::sizes::{BUCKETS, GROUPS, Group};
use slotwise_store::keyspace::{Db, Keyspace, SCANNED_DATABASES};

use super::counters::{CoreCounters, Counter};
use super::info::{Facts, Lines};
use super::lines::FieldValue;

/// The published size histograms of one database of a shard. Only valid while that database has keys.
pub(super) type Histograms = OnceLock<Box<Buckets>>;

/// Keys by group and bucket.
#[derive(Debug)]
pub(super) struct Buckets {
    /// For each group, one bit per bucket that has ever had keys. Readers skip the others.
    used: [Counter; GROUPS],
    keys: [[Counter; BUCKETS]; GROUPS],
}

impl Default for Buckets {
    fn default() -> Self {
        Buckets {
            used: Default::default(),
            keys: from_fn(|_| from_fn(|_| Counter::default())),
        }
    }
}

/// The lines of `keysizes`, and the groups that each adds up.
const DISTRIBUTIONS: [(&str, &[Group]); 5] = [
    ("strings_sizes", &[Group::Strings]),
    ("lists_items", &[Group::Lists]),
    ("sets_items", &[Group::Sets]),
    ("zsets_items", &[Group::Zsets]),
    ("hashes_items", &[Group::Hashes, Group::ExpiringHashes]),
];

impl super::Observatory {
    /// Keys with a TTL in all databases, as the cores last said.
    pub fn expiring_keys(&self) -> u64 {
        self.sum(|core| {
            let used = &core.expires[..core.databases_used.get() as usize];
            used.iter().map(|counter| counter.get()).sum()
        })
    }
}

impl CoreCounters {
    /// Publishes the counts of a shard's databases. Only the core that holds the shard may call this.
    #[inline]
    pub fn publish_keyspace(&self, keyspace: &Keyspace) {
        let mut databases_used = 0;
        let published = self.databases_used.get() as usize;
        let scanned = keyspace
            .databases_used()
            .max(published)
            .min(SCANNED_DATABASES);
        for index in 0..scanned {
            let db = keyspace.db(index);
            self.publish_database(index, db);
            if db.keys() > 0 {
                databases_used = index + 1;
            }
        }
        while let Some(index) = keyspace.take_changed_database() {
            self.publish_database(index, keyspace.db(index));
            self.publish_mean_expiry_of(index, keyspace.db(index));
        }
        if keyspace.databases_used() > SCANNED_DATABASES {
            databases_used = keyspace.databases_used(); // readers skip the empty ones below this bound
        }
        self.databases_used.set(databases_used as u64);
    }

    #[inline]
    fn publish_database(&self, index: usize, db: &Db) {
        if db.keys() > 0 {
            db.report_sizes(|group, buckets| {
                let published = self.sizes[index].get_or_init(Box::default);
                let used = &published.used[group];
                for (bucket, (counter, keys)) in
                    published.keys[group].iter().zip(buckets).enumerate()
                {
                    if counter.get() != keys.get() {
                        counter.set(keys.get());
                        used.set(used.get() | 1 << bucket);
                    }
                }
            });
        }
        self.keys[index].set(db.keys() as u64);
        self.expires[index].set(db.expires() as u64);
    }

    /// Publishes the mean deadlines of the scanned databases, which take a division each. The others are published with their counts.
    pub fn publish_mean_expiry(&self, keyspace: &Keyspace) {
        for index in 0..SCANNED_DATABASES.min(self.databases_used.get() as usize) {
            self.publish_mean_expiry_of(index, keyspace.db(index));
        }
    }

    fn publish_mean_expiry_of(&self, index: usize, db: &Db) {
        self.mean_expiry_ms[index].set(db.mean_expiry().unwrap_or(0).max(0) as u64);
    }
}

pub(super) fn keyspace(lines: &mut Lines, facts: &Facts<'_>) {
    let server = facts.server;
    for (db, keys) in databases_in_use(facts) {
        let expires = server.observatory.sum(|core| core.expires[db].get());
        // Each core's estimate is weighted by its keys with a TTL.
        let weighted = |core: &CoreCounters| {
            let ttl_ms = core.mean_expiry_ms[db]
                .get()
                .saturating_sub(facts.now_us as u64 / 1000);
            u128::from(ttl_ms) * u128::from(core.expires[db].get())
        };
        let total_ttl: u128 = server.observatory.cores().iter().map(weighted).sum();
        let avg_ttl = total_ttl.checked_div(u128::from(expires)).unwrap_or(0);
        let subexpiry: u64 = histograms(facts, db, [&[Group::ExpiringHashes]])[0]
            .iter()
            .sum();
        lines.put(
            &format!("db{db}"),
            format_args!("keys={keys},expires={expires},avg_ttl={avg_ttl},subexpiry={subexpiry}"),
        );
    }
}

pub(super) fn keysizes(lines: &mut Lines, facts: &Facts<'_>) {
    for (db, _) in databases_in_use(facts) {
        let stem = format!("db{db}_distrib_");
        let histograms = histograms(facts, db, DISTRIBUTIONS.map(|(_, groups)| groups));
        for ((name, _), histogram) in DISTRIBUTIONS.iter().zip(&histograms) {
            let mut buckets = String::with_capacity(256);
            for (bucket, keys) in histogram.iter().enumerate().filter(|(_, keys)| **keys > 0) {
                ((",", label(bucket)), ("=", keys)).append_to(&mut buckets);
            }
            if let Some(buckets) = buckets.strip_prefix(',') {
                lines.put_joined(&stem, name, buckets);
            }
        }
    }
}

/// The index and number of keys of each database that is not empty.
fn databases_in_use(facts: &Facts<'_>) -> impl Iterator<Item = (usize, u64)> {
    let server = facts.server;
    (0..server.observatory.max(|core| core.databases_used.get()) as usize)
        .map(move |db| (db, server.observatory.sum(|core| core.keys[db].get())))
        .filter(|(_, keys)| *keys > 0)
}

/// For each list of groups, their sum over all shards.
fn histograms<const N: usize>(
    facts: &Facts<'_>,
    db: usize,
    lists: [&[Group]; N],
) -> [[u64; BUCKETS]; N] {
    let mut totals = [[0; BUCKETS]; N];
    let cores = facts.server.observatory.cores().iter();
    let cores = cores.filter(|core| core.keys[db].get() > 0);
    for published in cores.filter_map(|core| core.sizes[db].get()) {
        for (total, groups) in totals.iter_mut().zip(lists) {
            for &group in groups {
                for bucket in ones(published.used[group as usize].get()) {
                    total[bucket] += published.keys[group as usize][bucket].get();
                }
            }
        }
    }
    totals
}

/// The lower bound of a bucket: `0`, `1`, `2`, ... `512`, `1K`, `2K`, ...
fn label(bucket: usize) -> (u32, &'static str) {
    match bucket.checked_sub(1) {
        None => (0, ""),
        Some(power) => (1 << (power % 10), ["", "K", "M", "G"][power / 10]),
    }
}
