//! Finds a shard's idle values and demotes them: drops their cached copies, compresses them, or moves them to disk.
//!
//! This is the CLOCK algorithm. A *sweep* visits all entries in table order, marks those that were used as idle, and demotes those that
//! were idle already. It also moves the records out of sparse segments. No content changes, so snapshots, watches and replicas need
//! no notice. `engine/tiering.rs` decides when a sweep runs.

use std::sync::Arc;

use super::cold_reads::ReadBatch;
use super::copy_queue::{CopyQueue, Trimmed};
use super::key_size::uncached_bytes;
use super::residents::{LARGE_BYTES, Residents};
use super::search::{self, Indexes};
use super::snapshot_scan::SnapshotScan;
use super::state::Shard;
use slotwise_foundation::base::allocator;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::{Key, KeyHash};
use slotwise_foundation::structures::entry::Age;
use slotwise_foundation::structures::table::Element;
use slotwise_store::keyspace::cold::{ColdEntry, Format, format_of};
use slotwise_store::keyspace::{Hint, KeyEntry, Keyspace};
use slotwise_store::tier::{
    Appender, COMPRESSED_MAX, Compressor, Disk, Header, Record, Stat, Stats, Tier, Tiers,
};

/// Values are demoted from this percentage of `maxmemory` on. The rest absorbs bursts, and the fragmentation that demotion causes.
const WATERMARK_PERCENT: u64 = 80;
/// The percentage of new copies that displace other copies, after a sweep that has found few resident values to demote or many. The
/// others displace whatever the sweep finds, so that idle resident values give way to the cache.
const DISPLACING_PERCENT: (usize, usize) = (95, 60);
/// Compression must shrink a value to this percentage.
const COMPRESSED_PERCENT_MAX: usize = 80;
/// A shorter compressed value would free too little by moving to disk.
const SPILLED_STUB_MIN: usize = 48;
/// The clock is read after work on this many bytes, where visiting an entry counts as the second number.
const UNTIMED_BYTES: u64 = 8192;
const VISIT_BYTES: u64 = 64;
/// Loading stops searching after this many buckets without work.
const FRUITLESS_BUCKETS: usize = 16;
/// The most that is demoted for one loaded key.
const LOADING_STEP_BYTES: u64 = 2 << 20;
/// The reader of a file waits for the disk first. A core does so only at this many times that backlog, and one more for each shard.
const LOADING_BACKLOGS: usize = 4;
/// Once a script or transaction has loaded this much, its commands no longer keep what they load.
const UNSWEPT_BYTES_MAX: usize = 4 << 20;

/// The memory use above which values are demoted.
pub fn watermark(config: &Config) -> u64 {
    match config.maxmemory {
        0 => u64::MAX,
        limit => limit / 100 * WATERMARK_PERCENT,
    }
}

/// What a sweep does.
#[derive(Clone, Copy, Default)]
pub struct Goals {
    /// It compresses resident values.
    pub compresses: bool,
    /// It drops cached copies. Those of values on disk only if it also `spills`.
    pub trims_cache: bool,
    /// It moves values to disk.
    pub spills: bool,
    /// That includes indexed documents, for which queries then wait.
    pub spills_indexed: bool,
    /// It demotes recently used values too.
    pub ignores_age: bool,
    /// It tries rejected values again.
    pub retries: bool,
    /// It stops protecting preloaded values, whose requests may never run.
    pub expires_awaited: bool,
}

/// What a sweep has found so far.
#[derive(Clone, Copy, Default)]
pub struct Findings {
    /// Entries.
    pub visited: u64,
    /// With a disk tier: the memory of those whose values are small or on disk.
    pub small_bytes: u64,
    /// Bytes of memory that it has freed, and of records that it has compacted.
    pub freed: u64,
    /// The part of that which were cached copies.
    pub dropped: u64,
    /// Bytes that a later sweep may demote.
    pub remaining: u64,
}

/// The result of a step.
pub enum Sweep {
    /// The step has only dropped copies.
    Trimmed,
    /// It continues.
    Running,
    /// It waits for the disk, a snapshot or a dictionary.
    Waiting,
    /// It is complete, and the next step begins another.
    Complete(Findings),
}

#[derive(Default, PartialEq)]
struct Position {
    db: usize,
    table: usize,
    cursor: u64,
}

/// A shard's state of demotion.
pub(super) struct Demoter {
    tiers: Arc<Tiers>,
    stats: Arc<Stats>,
    compressor: Compressor,
    appender: Option<Appender>,
    /// In the live keyspace, and in the one that is being loaded.
    positions: [Position; 2],
    findings: Findings,
    /// The large values that cannot move to disk, as the last sweep and the running one have found them.
    pub residents: Residents,
    next_residents: Residents,
    /// The last sweep has mostly dropped copies.
    finds_only_copies: bool,
    /// By tier.
    copies: [CopyQueue; 2],
    /// The records that compaction moves next.
    moving: ReadBatch,
    /// While loading: the memory use from which compressing is worth another try.
    compresses_from: u64,
    /// The values that commands have needed since the last [`Shard::publish_accesses`], and the bytes that they have loaded.
    pub accesses: i64,
    pub loaded_bytes: usize,
}

/// What stays the same during a step.
struct Rules<'a> {
    goals: Goals,
    config: &'a Config,
    /// The shard's time, in Unix milliseconds.
    now: i64,
    indexes: Option<&'a Indexes>,
    /// Whether a long command uses the key with this hash; `None` if there are no such keys.
    is_locked: Option<&'a dyn Fn(KeyHash) -> bool>,
    compaction_threshold: u64,
}

impl Rules<'_> {
    fn is_locked(&self, entry: &KeyEntry) -> bool {
        self.is_locked
            .is_some_and(|is_locked| is_locked(Key::new(entry.key()).hashed()))
    }
}

enum Action {
    DropCopy,
    Compress,
    Spill,
}

impl Demoter {
    fn disk(&self) -> Option<&Arc<Disk>> {
        self.appender.as_ref().map(Appender::disk)
    }

    fn compaction_threshold(&self) -> u64 {
        self.disk().map_or(0, |disk| {
            disk.compaction_threshold(self.tiers.stats.sum(Tier::Disk, Stat::StoredBytes))
        })
    }

    /// Registers a new cached copy.
    pub fn add_copy(&mut self, tier: Tier, key: Hint) {
        self.copies[tier as usize].push(key, self.stats.get(tier, Stat::Copies));
    }

    /// Drops a few copies from a queue. False if it is the sweep's turn instead.
    fn trim(&mut self, keyspace: &mut Keyspace, rules: &Rules<'_>) -> bool {
        let percent = if self.finds_only_copies {
            DISPLACING_PERCENT.0
        } else {
            DISPLACING_PERCENT.1
        };
        let is_due = |tier: &Tier| {
            let queue = &self.copies[*tier as usize];
            queue.has_candidates()
                && if rules.goals.spills {
                    queue.is_behind(percent)
                } else {
                    *tier == Tier::Compressed
                }
        };
        let Some(tier) = [Tier::Compressed, Tier::Disk].into_iter().find(is_due) else {
            return false;
        };
        let mut queue = std::mem::take(&mut self.copies[tier as usize]);
        queue.trim(keyspace, |db, entry| {
            let stays = entry.age() == Age::Awaited
                || rules.is_locked(entry)
                || self.choose(db, entry, rules).is_none()
                || tier == Tier::Disk && self.remove_hint(db, entry);
            if stays {
                return Trimmed::Kept;
            }
            entry.take_cached();
            Trimmed::Dropped
        });
        self.copies[tier as usize] = queue;
        true
    }

    /// True if the key had a hint. Requests may then be on their way, so its value has to stay in memory a little longer.
    fn remove_hint(&self, db: usize, entry: &KeyEntry) -> bool {
        self.disk()
            .is_some_and(|it| it.hints.remove(db, entry.hash()))
    }

    /// Visits the next bucket. False if there is none.
    fn sweep_bucket(
        &mut self,
        keyspace: &mut Keyspace,
        is_loading: bool,
        rules: &Rules<'_>,
    ) -> bool {
        let Position {
            mut db,
            mut table,
            cursor,
        } = self.positions[usize::from(is_loading)];
        while cursor == 0 && db < keyspace.databases_used() {
            match keyspace.next_used(db, table) {
                Some(used) => {
                    table = used;
                    break;
                }
                None => (db, table) = (db + 1, 0),
            }
        }
        if db >= keyspace.databases_used() {
            return false;
        }
        let cursor = keyspace.scan_mut(db, table, cursor, |entry| {
            if self.appender.is_some()
                && entry
                    .cold()
                    .is_some_and(|it| it.0.should_compact(rules.compaction_threshold))
            {
                self.moving.add(db, entry);
            }
            if !entry.needs_load() || rules.goals.spills && !entry.needs_read() {
                self.visit(db, entry, rules);
            }
            if !is_loading {
                self.findings.visited += 1;
                if self.appender.is_some() {
                    match uncached_bytes(entry) {
                        bytes @ ..LARGE_BYTES => self.findings.small_bytes += bytes as u64,
                        _ if !rules.goals.spills || entry.is_cold() => {}
                        _ if rules.is_locked(entry) || self.choose(db, entry, rules).is_none() => {
                            self.next_residents
                                .offer(rules.config, rules.now, db, entry)
                        }
                        _ => {}
                    }
                }
            }
        });
        self.positions[usize::from(is_loading)] = Position {
            db,
            table: table + usize::from(cursor == 0),
            cursor,
        };
        true
    }

    /// The next step down for a value, with its format and about the memory that this frees.
    fn choose(
        &self,
        db: usize,
        entry: &mut KeyEntry,
        rules: &Rules<'_>,
    ) -> Option<(Action, Format, usize)> {
        let (config, goals) = (rules.config, rules.goals);
        let is_indexed = |format: Format| {
            !goals.spills_indexed
                && db == search::DB
                && format.is_document()
                && rules.indexes.is_some_and(|it| it.cover(entry.key()))
        };
        let may_spill = |format| {
            goals.spills && self.disk().is_some_and(|it| !it.is_failing()) && !is_indexed(format)
        };
        let Some((store, stub)) = entry.cold() else {
            let (format, bytes) = Format::of(&entry.payload())?;
            let is_rejected = entry.age() == Age::Rejected && !goals.retries;
            return match () {
                () if (bytes as u64) < config.tier_min_value_size && !config.tier_stress => None,
                () if config.value_compression && bytes <= COMPRESSED_MAX && !is_rejected => {
                    Some((Action::Compress, format, bytes))
                }
                () => may_spill(format).then_some((Action::Spill, format, bytes)),
            };
        };
        let (format, is_on_disk) = (format_of(stub), store.tier() == Tier::Disk);
        if entry.needs_load() {
            let is_worthwhile =
                !is_on_disk && (stub.len() >= SPILLED_STUB_MIN || config.tier_stress);
            return (is_worthwhile && may_spill(format)).then_some((
                Action::Spill,
                format,
                stub.len(),
            ));
        }
        if !is_on_disk && !config.value_compression && !goals.spills {
            entry.make_resident();
            return None;
        }
        let drops = goals.trims_cache && (!is_on_disk || goals.spills && !is_indexed(format));
        drops.then_some((Action::DropCopy, format, Header::of(stub).length as usize))
    }

    fn visit(&mut self, db: usize, entry: &mut KeyEntry, rules: &Rules<'_>) {
        if rules.is_locked(entry) {
            return;
        }
        let Some((action, format, bytes)) = self.choose(db, entry, rules) else {
            return;
        };
        let goals = rules.goals;
        let is_idle = match entry.age() {
            Age::Awaited if !goals.expires_awaited => false,
            Age::Awaited | Age::Recent if !goals.ignores_age => {
                entry.set_age(Age::Idle);
                false
            }
            _ => true,
        };
        let was_hinted = is_idle && goals.spills && self.remove_hint(db, entry);
        let waits = !is_idle || was_hinted && !goals.ignores_age;
        let freed = match action {
            _ if waits => None,
            Action::DropCopy => {
                self.findings.dropped += bytes as u64;
                entry.take_cached().map(|_| bytes)
            }
            Action::Compress if !goals.compresses => None,
            Action::Compress => {
                let stub_max = if rules.config.tier_stress {
                    usize::MAX
                } else {
                    bytes * COMPRESSED_PERCENT_MAX / 100
                };
                let record = entry
                    .encode(format)
                    .and_then(|(header, value)| self.compressor.compress(header, &value, stub_max));
                entry.set_age(if record.is_some() {
                    Age::Idle
                } else {
                    Age::Rejected
                });
                record.map(|record| bytes.saturating_sub(install(entry, record)))
            }
            Action::Spill => self
                .spill(entry, format)
                .map(|record| bytes.saturating_sub(install(entry, record))),
        };
        match freed {
            Some(freed) => self.findings.freed += freed as u64,
            None => self.findings.remaining += bytes as u64,
        }
    }

    fn spill(&mut self, entry: &KeyEntry, format: Format) -> Option<Record> {
        let appender = self.appender.as_mut().filter(|it| !it.disk().is_full())?;
        let (header, value) = entry.encode(format)?;
        appender.append(header, &value, false)
    }

    /// Reads the records that compaction has collected, if they are enough or the last ones, and then moves them. False while it waits.
    fn compact(&mut self, keyspace: &mut Keyspace, is_last: bool) -> bool {
        let Some(appender) = self.appender.as_mut().filter(|_| !self.moving.is_empty()) else {
            return true;
        };
        if !self.moving.is_running() && self.moving.results().is_none() {
            if !is_last && !self.moving.is_full() {
                return true;
            }
            self.moving.begin(appender.disk(), || ());
        }
        let Some(results) = self.moving.results() else {
            return false;
        };
        for ((db, name, old), bytes) in self.moving.records.iter().zip(results) {
            if let Some(entry) = keyspace.find_to_move(*db, &Key::new(name))
                && old.upgrade().is_some_and(|it| entry.has_record(&it))
                && let Ok(bytes) = bytes
                && let Some(new) = appender.append(Header::of(&old.stub), bytes, true)
            {
                let copy = entry.take_cached();
                install(entry, new);
                copy.into_iter().for_each(|copy| entry.cache(copy));
                self.findings.freed += bytes.len() as u64;
            }
        }
        self.moving = ReadBatch::default();
        true
    }
}

/// Returns the length of the new stub.
fn install(entry: &mut KeyEntry, record: Record) -> usize {
    entry.make_cold(record.store, &record.stub);
    record.stub.len()
}

const EVERYTHING: Goals = Goals {
    compresses: true,
    trims_cache: true,
    spills: true,
    spills_indexed: true,
    ignores_age: true,
    retries: false,
    expires_awaited: false,
};

impl Shard {
    /// Lets values become cold, if a tier is configured. That cannot be undone.
    pub fn enable_tiers(&mut self, tiers: &Arc<Tiers>) {
        if self.demoter.is_none() && (self.config.value_compression || tiers.disk.get().is_some()) {
            if tiers.disk.get().is_some() {
                // The thread that replaces a demoted value is often not the one that had allocated it.
                allocator::use_shared_arena();
            }
            let stats = tiers.stats.of(self.index);
            self.demoter = Some(Box::new(Demoter {
                tiers: tiers.clone(),
                compressor: Compressor::new(tiers, stats.clone()),
                appender: tiers
                    .disk
                    .get()
                    .map(|disk| Appender::new(disk.clone(), stats.clone())),
                stats,
                positions: Default::default(),
                findings: Findings::default(),
                residents: Residents::default(),
                next_residents: Residents::default(),
                finds_only_copies: false,
                copies: Default::default(),
                moving: ReadBatch::default(),
                compresses_from: 0,
                accesses: 0,
                loaded_bytes: 0,
            }));
        }
    }

    /// Adds the recent accesses to the counters. Called between requests.
    pub fn publish_accesses(&mut self) {
        if let Some(demoter) = self.demoter.as_mut().filter(|it| it.accesses > 0) {
            demoter
                .stats
                .add_accesses(std::mem::take(&mut demoter.accesses));
            demoter.loaded_bytes = 0;
        }
    }

    /// Memory is no longer short, so the copies so far have been paid for.
    pub fn end_pressure(&mut self) {
        self.demoter
            .iter_mut()
            .flat_map(|it| &mut it.copies)
            .for_each(CopyQueue::reset_balance);
    }

    /// Continues the sweep until the time `is_over`.
    pub fn sweep(
        &mut self,
        goals: Goals,
        is_locked: Option<&dyn Fn(KeyHash) -> bool>,
        is_over: &dyn Fn() -> bool,
    ) -> Sweep {
        let Some(demoter) = &mut self.demoter else {
            return Sweep::Complete(Findings::default());
        };

        let compaction_threshold = demoter.compaction_threshold();
        let rules = Rules {
            now: self.now,
            goals,
            config: &self.config,
            indexes: self.indexes.as_deref(),
            is_locked,
            compaction_threshold,
        };
        while goals.trims_cache && demoter.trim(&mut self.keyspace, &rules) {
            if is_over() {
                return Sweep::Trimmed;
            }
        }
        if demoter.tiers.awaits_dictionary() || demoter.disk().is_some_and(|disk| disk.is_behind())
        {
            return Sweep::Waiting;
        }
        if let Some(disk) = demoter.disk().filter(|disk| disk.is_pinned()) {
            if let Some((_, feed)) = self.snapshots.saves.under_way() {
                feed.release_segments(disk);
            }
            self.snapshot_scan_mut()
                .into_iter()
                .for_each(SnapshotScan::flush_cold);
            return Sweep::Waiting;
        }
        let mut checked = demoter.findings;
        while demoter.compact(&mut self.keyspace, false) {
            if !demoter.sweep_bucket(&mut self.keyspace, false, &rules) {
                if !demoter.compact(&mut self.keyspace, true) {
                    break;
                }
                demoter.positions[0] = Position::default();
                demoter.residents = std::mem::take(&mut demoter.next_residents);
                demoter.finds_only_copies =
                    4 * demoter.findings.dropped >= 3 * demoter.findings.freed;
                return Sweep::Complete(std::mem::take(&mut demoter.findings));
            }
            let now = demoter.findings;
            let bytes = now.freed + now.remaining - checked.freed - checked.remaining;
            if bytes + (now.visited - checked.visited) * VISIT_BYTES >= UNTIMED_BYTES {
                if is_over() {
                    return Sweep::Running;
                }
                checked = now;
            }
        }
        Sweep::Waiting
    }

    /// Makes room after a key or a command has been loaded from a file. It blocks if the disk is far behind.
    #[inline]
    pub fn demote_while_loading(&mut self) {
        if self.has_tiers() {
            self.demote_excess();
        }
    }

    fn demote_excess(&mut self) {
        let Some(demoter) = &mut self.demoter else {
            return;
        };
        let backlog = demoter
            .disk()
            .inspect(|it| {
                it.await_writes(
                    LOADING_BACKLOGS + self.keyspace.shards(),
                    &self.snapshots.stopping,
                )
            })
            .map_or(0, |it| it.backlog() as u64);
        let used = demoter
            .tiers
            .used_memory
            .get()
            .map_or(0, |used| used())
            .saturating_sub(backlog);
        // Without `maxmemory` too, a restart must not need the memory for all values uncompressed.
        let compresses_from = if self.config.value_compression {
            demoter.compresses_from
        } else {
            u64::MAX
        };
        let (watermark, before) = (watermark(&self.config), demoter.findings.freed);
        let excess = used
            .saturating_sub(watermark.min(compresses_from))
            .min(LOADING_STEP_BYTES);
        if excess == 0 || used <= watermark && demoter.tiers.awaits_dictionary() {
            return;
        }
        let rules = Rules {
            now: self.now,
            goals: Goals {
                spills: used > watermark,
                ..EVERYTHING
            },
            config: &self.config,
            indexes: None,
            is_locked: None,
            compaction_threshold: demoter.compaction_threshold(),
        };
        let (keyspace, mut fruitless) =
            (self.staged.as_deref_mut().unwrap_or(&mut self.keyspace), 0);
        while demoter.findings.freed - before < excess && fruitless < FRUITLESS_BUCKETS {
            let (freed, is_last) = (
                demoter.findings.freed,
                demoter.positions[1] == Position::default(),
            );
            while !demoter.compact(keyspace, is_last) {
                demoter.moving.wait();
            }
            if !demoter.sweep_bucket(keyspace, true, &rules) {
                demoter.positions[1] = Position::default();
            }
            fruitless = if demoter.findings.freed == freed {
                fruitless + 1
            } else {
                0
            };
        }
        if fruitless == FRUITLESS_BUCKETS {
            demoter.compresses_from = used + used / 10;
        }
    }

    /// Whether the keys of each command are passed to [`Shard::demote_key`] after it.
    #[inline]
    pub fn demotes_at_once(&self) -> bool {
        self.demoter
            .as_ref()
            .is_some_and(|it| it.loaded_bytes > UNSWEPT_BYTES_MAX || self.config.tier_stress)
    }

    /// Drops the cached copy of a value. If memory is short, or with `tier-stress`, it demotes the value as far as possible.
    pub fn demote_key(&mut self, db: usize, key: &Key<'_>, is_memory_short: bool) {
        let (Some(demoter), Some(entry)) = (&mut self.demoter, self.keyspace.find_to_move(db, key))
        else {
            return;
        };
        let (config, indexes) = (&*self.config, self.indexes.as_deref());
        let rules = Rules {
            now: self.now,
            goals: EVERYTHING,
            config,
            indexes,
            is_locked: None,
            compaction_threshold: 0,
        };
        let steps = match is_memory_short || config.tier_stress {
            true => 2,
            false => usize::from(entry.is_cold() && !entry.needs_load()),
        };
        (0..steps).for_each(|_| demoter.visit(db, entry, &rules));
        if let Some(appender) = &mut demoter.appender
            && config.tier_stress
            && appender.disk().backlog() == 0
        {
            appender.flush();
        }
    }
}
