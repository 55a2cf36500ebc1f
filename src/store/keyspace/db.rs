//! One shard's databases: each has a table for every slot of the shard that is in use.
//!
//! Slot `s` is on shard `s % shards`, as table `s / shards`. With a table for each slot it is simple to count, list, move and flush
//! a slot; a bitmap of used slots lets scans skip the empty ones.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Key, OwnedArgs};
use slotwise_foundation::structures::entry::{Entry, NewValue};
use slotwise_foundation::structures::stream::Extras;
use slotwise_foundation::structures::table::{self, Found, Table};
use slotwise_foundation::structures::times::NEVER;
use slotwise_search::catalog::Catalog;

use super::changes::Changes;
use super::databases::Databases;
use super::deadlines::{DeadlineIndex, KeyPosition};
use super::expiry::earliest_field;
use super::labels::{LabelIndex, series_in};
use super::listing::{Change, Listings};
use super::per_slot::{PerSlot, Vacant};
use super::sizes::{SizeClass, Sizes};
use super::types::Value;
use super::value::LazyFree;

/// A key with its value.
pub type KeyEntry = Entry<Value>;

/// A database's tables by slot.
pub(super) type Tables = PerSlot<Table<KeyEntry>>;

impl Vacant for Table<KeyEntry> {
    fn vacant() -> Self {
        Table::new()
    }

    fn is_vacant(&self) -> bool {
        self.is_empty()
    }
}

/// A key that will be looked up soon; from [`Keyspace::hint`].
#[derive(Clone, Copy)]
pub struct Hint {
    pub(super) hash: u64,
    pub(super) db: u32,
    pub(super) slot: Slot,
}

/// If drawing a table takes more tries than this on average, it is quicker to count through all of them.
const TRIES_MEAN_MAX: usize = 16;
/// The same for drawing among all tables, used or not, where a try is much cheaper.
const BLIND_TRIES_MEAN_MAX: usize = 64;

/// One shard's part of a database.
#[derive(Default)]
pub struct Db {
    pub(super) tables: Tables,
    pub(super) counts: Counts,
}

/// A database's counters and indexes over its tables.
#[derive(Default)]
pub(super) struct Counts {
    /// Keys with an expiry, per slot.
    pub(super) volatile: PerSlot<u32>,
    /// Bit per slot: its table is not empty.
    pub(super) used: Vec<u64>,
    keys: usize,
    expires: usize,
    /// An upper bound for the keys in any table.
    fullest: usize,
    /// The sum of the deadlines of all keys, for their mean TTL.
    deadline_sum: i128,
    pub(super) key_deadlines: DeadlineIndex,
    /// Deadlines of hash fields and of stream idempotency records.
    pub(super) field_deadlines: DeadlineIndex,
    /// Stream features that some RDB versions lack. A flag may outlive the stream that set it.
    pub(super) streams: Extras,
    pub(super) sizes: Sizes,
    pub(super) labels: LabelIndex,
    pub(super) changes: Changes,
    pub(super) listings: Listings,
}

/// The lower bounds of a table's deadlines: those of its keys, and those within its values.
pub(super) type TableDeadlines = (i64, i64);

impl Counts {
    /// Indexes the field deadlines and stream features of a value that was loaded, restored or moved here.
    fn index_value(&mut self, key: KeyPosition, entry: &KeyEntry) {
        if let Some(value) = entry.boxed_in_memory() {
            self.streams = self.streams.and(value.extras());
            self.field_deadlines.add(key, value.earliest_expiry());
        }
    }

    /// Records that a key's deadline changes from `old` to `new`. Every change of a TTL passes here.
    #[inline]
    fn change_expiry(&mut self, key: KeyPosition, old: Option<i64>, new: Option<i64>) {
        match (old, new) {
            (None, None) => return,
            (None, Some(_)) => {
                *self.volatile.entry(key.table, key.tables) += 1;
                self.expires += 1;
            }
            (Some(_), None) => {
                self.volatile[key.table] -= 1;
                self.expires -= 1;
            }
            (Some(_), Some(_)) => {}
        }
        self.deadline_sum += i128::from(new.unwrap_or(0)) - i128::from(old.unwrap_or(0));
        if let Some(new) = new.filter(|new| *new < old.unwrap_or(NEVER)) {
            self.key_deadlines.add(key, new);
        }
    }

    /// Updates the counters after `table` was removed.
    pub(super) fn take_slot(
        &mut self,
        table_index: usize,
        table: &Table<KeyEntry>,
    ) -> TableDeadlines {
        self.listings = Listings::default();
        self.keys -= table.len();
        let volatile = self.volatile.get_mut(table_index).map_or(0, std::mem::take);
        if volatile > 0 {
            self.expires -= volatile as usize;
            self.deadline_sum -= deadlines(table).sum::<i128>();
        }
        self.used[table_index / 64] &= !(1 << (table_index % 64));
        (
            self.key_deadlines.take_table(table_index),
            self.field_deadlines.take_table(table_index),
        )
    }

    /// Updates the counters after `table` was inserted at an unused index, out of `slots`.
    pub(super) fn put_slot(
        &mut self,
        table_index: usize,
        slots: usize,
        table: &Table<KeyEntry>,
        (keys, fields): TableDeadlines,
    ) {
        self.key_deadlines.put_table(table_index, slots, keys);
        self.field_deadlines.put_table(table_index, slots, fields);
        for entry in table.iter() {
            self.sizes.add(SizeClass::of(entry), 1);
            if let Some(series) = series_in(entry) {
                self.labels.add(entry.key(), &series.labels);
            }
            if let Some(deadline) = entry.expire_at() {
                *self.volatile.entry(table_index, slots) += 1;
                self.expires += 1;
                self.deadline_sum += i128::from(deadline);
            }
        }
        self.listings = Listings::default();
        self.keys += table.len();
        self.fullest = self.fullest.max(table.len());
        self.used[table_index / 64] |= 1 << (table_index % 64);
    }

    /// The indexes of the non-empty tables, ascending.
    fn used_tables(&self) -> impl Iterator<Item = usize> {
        let words = self.used.iter().enumerate();
        words.flat_map(|(word, &bits)| {
            let rest = std::iter::successors(Some(bits), |bits| Some(bits & bits.wrapping_sub(1)));
            rest.take_while(|&bits| bits != 0)
                .map(move |bits| word * 64 + bits.trailing_zeros() as usize)
        })
    }

    /// The index of the `rank`th non-empty table.
    fn nth_used_table(&self, mut rank: u64) -> Option<usize> {
        let mut words = self.used.iter().enumerate();
        let (word, mut bits) = words.find_map(|(word, &bits)| {
            let count = u64::from(bits.count_ones());
            if rank < count {
                return Some((word, bits));
            }
            rank -= count;
            None
        })?;
        for _ in 0..rank {
            bits &= bits - 1;
        }
        Some(word * 64 + bits.trailing_zeros() as usize)
    }
}

/// The deadlines of a table's keys.
fn deadlines(table: &Table<KeyEntry>) -> impl Iterator<Item = i128> {
    table.iter().filter_map(Entry::expire_at).map(i128::from)
}

/// A key that was found. It can be read, changed, replaced and removed without another lookup.
pub struct FoundKey<'a> {
    found: Found<'a, KeyEntry>,
    counts: &'a mut Counts,
    table_index: usize,
    slots: usize,
    hash: u64,
    stamp: u8,
}

impl<'a> FoundKey<'a> {
    /// The entry.
    #[inline]
    pub fn get(&self) -> &KeyEntry {
        self.found.get()
    }

    /// The entry, to change its metadata. Change its value with `update` or `into_mut`, and its expiry with `set_expire_at`.
    #[inline]
    pub fn get_mut(&mut self) -> &mut KeyEntry {
        self.found.get_mut()
    }

    /// The entry, for the lifetime of the keyspace's borrow.
    #[inline]
    pub fn into_ref(self) -> &'a KeyEntry {
        self.found.into_mut()
    }

    /// The same, to edit its value.
    #[inline]
    pub fn into_mut(self) -> &'a mut KeyEntry {
        let entry = self.found.into_mut();
        self.counts.changes.record(|| entry.key());
        self.counts
            .sizes
            .begin_edit(self.table_index, self.hash, entry);
        entry
    }

    /// Edits the value. Cheaper than `into_mut`, after which the entry has to be looked up again (`sizes.rs`).
    #[inline]
    pub fn update<T>(&mut self, edit: impl FnOnce(&mut KeyEntry) -> T) -> T {
        let entry = self.found.get_mut();
        self.counts.changes.record(|| entry.key());
        self.counts
            .listings
            .record(self.table_index, entry, Change::Edit);
        let before = SizeClass::of(entry);
        let result = edit(entry);
        self.counts.sizes.reclassify(before, entry);
        result
    }

    /// Sets or removes the expiry.
    #[inline]
    pub fn set_expire_at(&mut self, expire_at: Option<i64>) {
        let old = self.get().expire_at();
        if old.or(expire_at).is_some() {
            self.counts.changes.record(|| self.found.get().key());
            self.counts.change_expiry(self.position(), old, expire_at);
            self.found.get_mut().set_expire_at(expire_at);
        }
    }

    #[inline]
    fn position(&self) -> KeyPosition {
        KeyPosition {
            table: self.table_index,
            tables: self.slots,
            table_len: self.found.table_len(),
            hash: self.hash,
        }
    }

    /// Replaces the entry by `entry`, which must have the same key, and returns the old one.
    pub fn replace(&mut self, mut entry: KeyEntry) -> KeyEntry {
        entry.set_stamp(self.stamp);
        let (position, old) = (self.position(), self.get().expire_at());
        self.counts
            .listings
            .record(self.table_index, self.found.get(), Change::Remove);
        self.counts.index_value(position, &entry);
        self.counts.change_expiry(position, old, entry.expire_at());
        self.counts.labels.on_remove(self.found.get());
        self.counts.labels.on_insert(&mut entry);
        self.update(|old| std::mem::replace(old, entry))
    }

    /// Removes the key.
    pub fn remove(self) -> KeyEntry {
        self.counts.changes.record(|| self.found.get().key());
        self.counts
            .listings
            .record(self.table_index, self.found.get(), Change::Remove);
        self.counts.keys -= 1;
        self.counts.labels.on_remove(self.found.get());
        self.counts.sizes.add(SizeClass::of(self.get()), -1);
        let (position, old) = (self.position(), self.get().expire_at());
        self.counts.change_expiry(position, old, None);
        if position.table_len == 1 {
            self.counts.key_deadlines.free_ranges(self.table_index);
            self.counts.field_deadlines.free_ranges(self.table_index);
            self.counts.used[self.table_index / 64] &= !(1 << (self.table_index % 64));
        }
        self.found.remove()
    }
}

impl Db {
    /// Passes the group index and buckets of each size histogram that has changed since the last call.
    #[inline]
    pub fn report_sizes(&self, report: impl FnMut(usize, &[Cell<u64>])) {
        self.counts.sizes.settle(&self.tables);
        self.counts.sizes.report(report);
    }

    /// Draws a table with a probability in proportion to its keys.
    ///
    /// A table is drawn, and accepted with a probability in proportion to its keys, or else another one is tried. If nearly all
    /// tables are empty, the draw is among the used ones. If a few tables hold most of the keys (hash tags), that too would take
    /// many tries, so all tables are counted through instead.
    fn draw_table(&mut self, random: &mut Random) -> Option<usize> {
        let Db { tables, counts } = self;
        if counts.keys == 0 {
            return None;
        }
        let table_indexes = counts.used.len() * 64;
        if table_indexes * counts.fullest <= counts.keys * BLIND_TRIES_MEAN_MAX {
            for _ in 0..4 * BLIND_TRIES_MEAN_MAX {
                let table_index = random.below(table_indexes as u64) as usize;
                let keys = tables.get(table_index).map_or(0, Table::len);
                if random.below(counts.fullest as u64) < keys as u64 {
                    return Some(table_index);
                }
            }
        }
        let used: u64 = counts.used.iter().map(|b| u64::from(b.count_ones())).sum();
        if used as usize * counts.fullest <= counts.keys * TRIES_MEAN_MAX {
            for _ in 0..4 * TRIES_MEAN_MAX {
                let table_index = counts.nth_used_table(random.below(used))?;
                if random.below(counts.fullest as u64) < tables[table_index].len() as u64 {
                    return Some(table_index);
                }
            }
        }
        let (mut rank, mut drawn, mut fullest) = (random.below(counts.keys as u64), None, 0);
        for table_index in counts.used_tables() {
            let keys = tables[table_index].len();
            fullest = fullest.max(keys);
            if drawn.is_none() {
                match rank.checked_sub(keys as u64) {
                    Some(rest) => rank = rest,
                    None => drawn = Some(table_index),
                }
            }
        }
        counts.fullest = fullest;
        drawn
    }

    /// Number of keys, including expired ones that have not been deleted yet.
    #[inline]
    pub fn keys(&self) -> usize {
        self.counts.keys
    }

    /// Keys with an expiry.
    #[inline]
    pub fn expires(&self) -> usize {
        self.counts.expires
    }

    /// The mean deadline of the keys with an expiry, in Unix milliseconds.
    pub fn mean_expiry(&self) -> Option<i64> {
        let mean = self.counts.deadline_sum.checked_div(self.expires() as i128);
        mean.map(|mean| mean as i64)
    }
}

/// A missing key, with the table that it belongs in.
pub struct VacantKey<'a> {
    table: &'a mut Table<KeyEntry>,
    counts: &'a mut Counts,
    table_index: usize,
    slots: usize,
    hash: u64,
    stamp: u8,
}

impl<'a> VacantKey<'a> {
    /// Adds a loaded, restored or moved entry, whose value may contain deadlines.
    pub fn insert_external(self, entry: KeyEntry) -> &'a mut KeyEntry {
        self.counts.index_value(self.position(), &entry);
        self.insert(entry)
    }

    #[inline]
    fn position(&self) -> KeyPosition {
        KeyPosition {
            table: self.table_index,
            tables: self.slots,
            table_len: self.table.len() + 1,
            hash: self.hash,
        }
    }

    /// Adds `entry`, and returns it to edit its value.
    pub fn insert_to_edit(self, entry: KeyEntry) -> &'a mut KeyEntry {
        self.counts
            .sizes
            .begin_edit(self.table_index, self.hash, &entry);
        self.insert(entry)
    }

    /// Adds `entry`, which must have the key that was searched. The caller may only change its metadata.
    pub fn insert(self, mut entry: KeyEntry) -> &'a mut KeyEntry {
        entry.set_stamp(self.stamp);
        self.counts
            .change_expiry(self.position(), None, entry.expire_at());
        self.counts.changes.record(|| entry.key());
        self.counts
            .listings
            .record(self.table_index, &entry, Change::Insert);
        self.counts.keys += 1;
        self.counts.labels.on_insert(&mut entry);
        self.counts.sizes.add(SizeClass::of(&entry), 1);
        self.counts.fullest = self.counts.fullest.max(self.table.len() + 1);
        self.counts.used[self.table_index / 64] |= 1 << (self.table_index % 64);
        self.table.insert(self.hash, entry)
    }
}

/// The features of a stream that some RDB versions lack. Other values have none.
fn stream_extras(entry: &KeyEntry) -> Extras {
    entry
        .boxed_in_memory()
        .map(Value::extras)
        .unwrap_or_default()
}

/// The result of [`Keyspace::entry`].
pub enum KeyLookup<'a> {
    /// The key exists.
    Found(FoundKey<'a>),
    /// The key does not exist.
    Vacant(VacantKey<'a>),
}

/// All databases of one shard.
pub struct Keyspace {
    pub(super) dbs: Databases,
    /// No database from this number on has had a key.
    databases_used: usize,
    index: usize,
    shards: usize,
    /// `floor(2^32 / shards) + 1`: turns the division by `shards` on every request into a multiplication.
    reciprocal: u64,
    /// The number of slots that this shard owns.
    slots: usize,
    /// The stamp for new entries: the number of the last snapshot scan, modulo the number of stamps. An entry with another stamp
    /// existed when that scan began, and has not been written.
    stamp: u8,
    /// Bit per table: it is hidden (`hidden.rs`). Nearly always empty.
    pub(super) hidden: Vec<u64>,
    /// The definitions of search. They are stored and replaced together with the keys.
    pub catalog: Arc<Catalog>,
    /// During recovery: the unfinished writes to linked keys, each with the slot and the database of the key that caused it.
    pub deferred: Vec<(Slot, u32, OwnedArgs)>,
    /// The names of keys that may have a copy on the target of a migration (`shard/migrating.rs`). Deleting keys does not change it.
    pub intents: BTreeSet<Box<[u8]>>,
    /// Set when the running query could not read a document from the disk tier.
    pub read_error: Cell<Option<ErrorReply>>,
}

impl Keyspace {
    /// The part of shard `index` of `shards`, for `databases` databases.
    pub fn new(index: usize, shards: usize, databases: usize) -> Self {
        assert!(
            index < shards && shards <= SLOTS,
            "a shard owns a slot at least"
        );
        Keyspace {
            dbs: Databases::new(databases),
            databases_used: 0,
            index,
            shards,
            reciprocal: (1u64 << 32) / shards as u64 + 1,
            slots: (SLOTS - index).div_ceil(shards),
            stamp: 0,
            hidden: Vec::new(),
            catalog: Arc::default(),
            deferred: Vec::new(),
            intents: BTreeSet::new(),
            read_error: Cell::new(None),
        }
    }

    /// How many databases there are.
    pub fn databases(&self) -> usize {
        self.dbs.len()
    }

    /// The databases from this number on are empty.
    pub fn databases_used(&self) -> usize {
        self.databases_used
    }

    /// The number of a database from [`super::SCANNED_DATABASES`] on that may have changed since it was last returned.
    #[inline]
    pub fn take_changed_database(&self) -> Option<usize> {
        self.dbs.take_changed()
    }

    /// Prepares a database for its first key. Database 0, which most servers use alone, gets the fastest lookup at once.
    #[inline]
    pub(super) fn prepare(&mut self, number: usize) {
        if self.dbs[number].counts.used.is_empty() {
            self.create_tables(number);
        }
    }

    #[cold]
    fn create_tables(&mut self, number: usize) {
        let (slots, db) = (self.slots(), &mut self.dbs[number]);
        if number == 0 {
            db.tables.make_dense(slots);
        }
        db.counts.used.resize(slots.div_ceil(64), 0);
        db.counts.sizes = Sizes::new();
        self.databases_used = self.databases_used.max(number + 1);
    }

    /// Clears the flags for features of newer RDB versions that no value uses any more, visiting about `budget` keys. Deleting a
    /// value does not clear them.
    pub fn refresh_format_flags(&mut self, budget: usize) {
        self.forget_stream_extras(budget);
        self.forget_field_times(budget);
    }

    fn forget_stream_extras(&mut self, mut budget: usize) {
        for Db { tables, counts } in self.dbs.iter_mut() {
            if counts.streams == Extras::default() {
                continue;
            }
            if counts.keys > budget {
                return;
            }
            budget -= counts.keys;
            let entries = tables.iter().flat_map(Table::iter);
            counts.streams = entries
                .map(stream_extras)
                .fold(Extras::default(), Extras::and);
        }
    }

    /// Features that streams may use and that some RDB versions lack.
    pub fn stream_extras(&self) -> Extras {
        let databases = self.dbs.iter().map(|db| db.counts.streams);
        databases.fold(Extras::default(), Extras::and)
    }

    /// Records that a stream of this database now uses `extras`.
    pub fn record_stream_extras(&mut self, db: usize, extras: Extras) {
        let known = &mut self.dbs[db].counts.streams;
        *known = known.and(extras);
    }

    /// A database.
    #[inline]
    pub fn db(&self, db: usize) -> &Db {
        &self.dbs[db]
    }

    /// How many shards there are.
    pub fn shards(&self) -> usize {
        self.shards
    }

    /// The shard that it belongs to.
    pub fn index(&self) -> usize {
        self.index
    }

    /// How many slots this shard owns.
    #[inline]
    pub fn slots(&self) -> usize {
        self.slots
    }

    /// The slot of a table.
    pub fn slot_at(&self, table_index: usize) -> Slot {
        (table_index * self.shards + self.index) as Slot
    }

    /// The index of the table for a slot that this shard owns.
    #[inline]
    pub fn table_index(&self, slot: Slot) -> usize {
        let table_index = ((u64::from(slot) * self.reciprocal) >> 32) as usize;
        debug_assert_eq!(table_index, usize::from(slot) / self.shards);
        debug_assert_eq!(
            usize::from(slot) % self.shards,
            self.index,
            "slot {slot} is not ours"
        );
        table_index
    }

    #[inline]
    pub(super) fn table(&self, db: usize, slot: Slot) -> Option<&Table<KeyEntry>> {
        self.dbs[db].tables.get(self.table_index(slot))
    }

    /// Prepares the lookup of a key of this shard: prefetches its table's header. For the rest see [`Keyspace::prefetch`].
    #[inline]
    pub fn hint(&self, db: u32, slot: Slot, hash: u64) -> Hint {
        if let Some(table) = self.table(db as usize, slot) {
            table::prefetch(std::ptr::from_ref(table).cast());
        }
        Hint { hash, db, slot }
    }

    /// Prefetches what looking up these keys will read, each in its keyspace, stage by stage, so that the cache misses of all
    /// of them overlap. Use it for a few dozen at a time: more would evict each other from the cache.
    #[inline]
    pub fn prefetch<'a>(keys: impl Iterator<Item = (&'a Keyspace, Hint)>) {
        let mut lookups = smallvec::SmallVec::<_, 48>::new();
        for (keyspace, key) in keys {
            if let Some(table) = keyspace.table(key.db as usize, key.slot) {
                table.prefetch_bucket(key.hash);
                lookups.push((table, key.hash));
            }
        }
        for (table, hash) in &lookups {
            table.prefetch_element(*hash);
        }
        for (table, hash) in &lookups {
            table.prefetch_rest(*hash);
        }
    }

    /// The entry of a key, expired or not.
    #[inline]
    pub fn find(&self, db: usize, key: &Key<'_>) -> Option<&KeyEntry> {
        self.table(db, key.slot)?.find(key.hash, key.bytes)
    }

    /// The entry of a key, to change it. Change its expiry only with `set_expire_at`.
    #[inline]
    pub fn find_mut(&mut self, db: usize, key: &Key<'_>) -> Option<&mut KeyEntry> {
        self.found(db, key).map(FoundKey::into_mut)
    }

    /// Adds a key that does not exist.
    pub fn insert(
        &mut self,
        db: usize,
        key: &Key<'_>,
        value: NewValue<'_, Value>,
        clock: u32,
        expire_at: Option<i64>,
    ) -> &mut KeyEntry {
        let entry = Entry::new(key.bytes, value, clock, expire_at);
        self.vacant(db, key).insert(entry)
    }

    /// Adds an entry whose key does not exist.
    pub fn insert_entry(&mut self, db: usize, key: &Key<'_>, entry: KeyEntry) -> &mut KeyEntry {
        self.vacant(db, key).insert_external(entry)
    }

    /// The entry of a key, or a handle to insert it, for commands that create missing keys. One lookup serves both.
    #[inline]
    pub fn entry(&mut self, db: usize, key: &Key<'_>) -> KeyLookup<'_> {
        let VacantKey {
            table,
            counts,
            table_index,
            slots,
            hash,
            stamp,
        } = self.vacant(db, key);
        match table.entry(hash, key.bytes) {
            table::Entry::Found(found) => KeyLookup::Found(FoundKey {
                found,
                counts,
                table_index,
                slots,
                hash,
                stamp,
            }),
            table::Entry::Vacant(vacant) => KeyLookup::Vacant(VacantKey {
                table: vacant.into_table(),
                counts,
                table_index,
                slots,
                hash,
                stamp,
            }),
        }
    }

    /// A handle to insert a key. Its table is created if needed. The caller ensures that the key does not exist.
    #[inline]
    fn vacant(&mut self, db: usize, key: &Key<'_>) -> VacantKey<'_> {
        let (table_index, slots, stamp) = (self.table_index(key.slot), self.slots(), self.stamp);
        self.prepare(db);
        let Db { tables, counts } = &mut self.dbs[db];
        counts.sizes.settle_before(tables, key.hash);
        VacantKey {
            table: tables.entry(table_index, slots),
            counts,
            table_index,
            slots,
            hash: key.hash,
            stamp,
        }
    }

    /// The entry of a key, as a handle that can change or remove it without another lookup.
    #[inline]
    pub fn found(&mut self, db: usize, key: &Key<'_>) -> Option<FoundKey<'_>> {
        let (table_index, slots, stamp) = (self.table_index(key.slot), self.slots(), self.stamp);
        let Db { tables, counts } = &mut self.dbs[db];
        counts.sizes.settle_before(tables, key.hash);
        let found = tables.get_mut(table_index)?.found(key.hash, key.bytes)?;
        Some(FoundKey {
            found,
            counts,
            table_index,
            slots,
            hash: key.hash,
            stamp,
        })
    }

    /// Removes a key.
    pub fn remove(&mut self, db: usize, key: &Key<'_>) -> Option<KeyEntry> {
        Some(self.found(db, key)?.remove())
    }

    /// Sets or removes a key's expiry; false if there is no such key.
    pub fn set_expire_at(&mut self, db: usize, key: &Key<'_>, expire_at: Option<i64>) -> bool {
        match self.found(db, key) {
            Some(mut found) => {
                found.set_expire_at(expire_at);
                true
            }
            None => false,
        }
    }

    /// The first non-empty table at or after `from`.
    pub fn next_used(&self, db: usize, from: usize) -> Option<usize> {
        let used = &self.dbs[db].counts.used;
        let mut word = from / 64;
        let mut bits = used.get(word)? & (!0u64 << (from % 64));
        loop {
            if bits != 0 {
                return Some(word * 64 + bits.trailing_zeros() as usize);
            }
            word += 1;
            bits = *used.get(word)?;
        }
    }

    /// The first table at or after `from` that has a key with a TTL and is not hidden.
    pub fn next_volatile(&self, db: usize, from: usize) -> Option<usize> {
        let mut volatile = self.dbs[db].counts.volatile.indexed_from(from);
        volatile.find_map(|(table_index, keys)| {
            (*keys > 0 && !self.is_hidden(table_index)).then_some(table_index)
        })
    }

    /// Visits one bucket of a table; returns the next cursor, which is zero at the end.
    pub fn scan(
        &self,
        db: usize,
        table_index: usize,
        cursor: u64,
        visit: impl FnMut(&KeyEntry),
    ) -> u64 {
        match self.dbs[db].tables.get(table_index) {
            Some(table) => table.scan(cursor, visit),
            None => 0,
        }
    }

    /// The same, with entries that can be changed: their stamps, and anything in values that does not affect the keys.
    pub fn scan_mut(
        &mut self,
        db: usize,
        table_index: usize,
        cursor: u64,
        visit: impl FnMut(&mut KeyEntry),
    ) -> u64 {
        match self.dbs[db].tables.get_mut(table_index) {
            Some(table) => table.scan_mut(cursor, visit),
            None => 0,
        }
    }

    /// The current stamp, see the field.
    pub fn stamp(&self) -> u8 {
        self.stamp
    }

    /// Begins a snapshot scan: new entries get this stamp, which no existing entry has.
    pub fn set_stamp(&mut self, stamp: u8) {
        self.stamp = stamp;
    }

    /// Gives all existing entries the current stamp. This takes time in proportion to the number of keys.
    pub fn stamp_all(&mut self) {
        let stamp = self.stamp;
        for (_, table) in self.dbs.iter_mut().flat_map(|db| db.tables.indexed_mut()) {
            table.iter_mut().for_each(|entry| entry.set_stamp(stamp));
        }
    }

    /// All entries of a database, slot by slot, to write them while nothing changes.
    pub fn entries(&self, db: usize) -> impl Iterator<Item = &KeyEntry> {
        self.dbs[db].tables.iter().flat_map(Table::iter)
    }

    /// A random key; each has the same probability.
    pub fn random(&mut self, db: usize, random: &mut Random) -> Option<&KeyEntry> {
        let of = &mut self.dbs[db];
        let table_index = of.draw_table(random)?;
        of.tables[table_index].random(&mut || random.next_u64())
    }

    /// Number of keys in one slot.
    pub fn slot_len(&self, db: usize, slot: Slot) -> usize {
        self.table(db, slot).map_or(0, Table::len)
    }

    /// Empties a database and returns its content, to be freed incrementally. Database 0's arrays are replaced at once, so that
    /// under `maxmemory` the next key needs no more memory than a key. The others keep no memory.
    pub fn take_db(&mut self, db: usize) -> Db {
        if db != 0 {
            return std::mem::take(&mut self.dbs[db]);
        }
        if self.dbs[0].keys() == 0 {
            return Db::default();
        }
        let taken = std::mem::take(&mut self.dbs[0]);
        let slots = self.slots();
        self.prepare(0);
        if taken.counts.volatile.is_dense() {
            self.dbs[0].counts.volatile.make_dense(slots);
        }
        taken
    }

    /// Swaps two databases.
    pub fn swap(&mut self, a: usize, b: usize) {
        self.dbs.swap(a, b);
        self.databases_used = self.databases_used.max(a.max(b) + 1);
        for db in [a, b] {
            self.dbs[db].counts.sizes.invalidate_report();
            self.dbs[db].counts.changes = Changes::default();
            self.dbs[db].counts.listings = Listings::default();
        }
    }

    /// Compares everything with the counters. For tests.
    pub fn check(&self) {
        for db in self.dbs.iter() {
            let (mut keys, mut expires, mut deadline_sum) = (0, 0, 0);
            // Tests call this after every command, and nearly all tables are empty: those cost one comparison each.
            let allocated = db.tables.iter().filter(|table| table.is_allocated());
            assert_eq!(allocated.count(), db.counts.used_tables().count());
            for table_index in db.counts.used_tables() {
                let table = &db.tables[table_index];
                table.check();
                let (counts, is_hidden) = (&db.counts, self.is_hidden(table_index));
                for entry in table.iter() {
                    let (key, field) = (entry.expire_at().unwrap_or(NEVER), earliest_field(entry));
                    counts
                        .key_deadlines
                        .check(table_index, is_hidden, entry, key);
                    counts
                        .field_deadlines
                        .check(table_index, is_hidden, entry, field);
                }
                deadline_sum += deadlines(table).sum::<i128>();
                let volatile = deadlines(table).count();
                keys += table.len();
                expires += volatile;
                assert_eq!(
                    db.counts.volatile.get(table_index).copied().unwrap_or(0) as usize,
                    volatile
                );
                assert!((1..=db.counts.fullest).contains(&table.len()));
            }
            assert_eq!((db.counts.keys, db.counts.expires), (keys, expires));
            let volatile = db.counts.volatile.iter().map(|count| *count as usize);
            assert_eq!(volatile.fold(0, usize::wrapping_add), expires);
            assert_eq!(db.counts.deadline_sum, deadline_sum);
            db.counts.sizes.check(&db.tables, db.counts.used_tables());
        }
    }
}

/// Visiting an empty table takes some time too: this many of them count as one element.
const TABLES_PER_ELEMENT: usize = 16;

impl Db {
    /// Frees entries with up to `budget` elements in total; true if nothing is left. A value with more than `at_once_max` elements
    /// is passed to `keep` instead, to be freed incrementally, because a database may consist of one huge set.
    pub fn drain_some(
        &mut self,
        budget: usize,
        at_once_max: usize,
        mut keep: impl FnMut(LazyFree),
    ) -> bool {
        self.drain_with(budget, |mut entry| {
            if let Some(job) = LazyFree::of(&mut entry, at_once_max) {
                keep(job);
                return 1;
            }
            let elements = entry.boxed_in_memory().map_or(0, Value::elements);
            elements.max(1)
        })
    }

    /// Passes entries to `take` until the costs that it returns add up to `budget`; true if nothing is left.
    pub fn drain_with(&mut self, budget: usize, mut take: impl FnMut(KeyEntry) -> usize) -> bool {
        if !self.counts.labels.free_some(budget) {
            return false;
        }
        let budget = budget.saturating_mul(TABLES_PER_ELEMENT);
        let mut spent = 0;
        let keys = &mut self.counts.keys;
        while let Some(table) = self.tables.last_mut() {
            if spent >= budget {
                return false;
            }
            let mut cost = 0;
            let left = table.drain_with((budget - spent).div_ceil(TABLES_PER_ELEMENT), |entry| {
                *keys = keys.saturating_sub(1);
                let price = take(entry);
                cost += price;
                price
            });
            spent += 1 + cost * TABLES_PER_ELEMENT;
            if left {
                return false;
            }
            self.tables.pop();
        }
        true
    }
}

#[cfg(test)]
mod tests;
