//! One shard's databases: each has a table for every slot of the shard that is in use.
//!
//! Slot `s` is on shard `s % shards`, as table `s / shards`. With a table for each slot it is simple to count, list, move and
//! flush a slot; a bitmap of used slots lets walks skip the empty ones.

use std::cell::Cell;

use crate::base::random::Random;
use crate::base::slot::{SLOTS, Slot};
use crate::resp::request::Key;
use crate::structures::entry::{Entry, NewValue};
use crate::structures::stream::Extras;
use crate::structures::table::{self, Found, Table};
use crate::structures::times::NEVER;

use super::hidden::{HIDDEN_RETRY_MS, has_bit};
use super::per_slot::{PerSlot, Vacant};
use super::sizes::{SizeClass, Sizes};
use super::value::{Remains, Value};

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

/// A time of expiry.
impl Vacant for i64 {
    fn vacant() -> Self {
        NEVER
    }

    fn is_vacant(&self) -> bool {
        *self == NEVER
    }
}

/// A key that will be looked up soon; from [`Keyspace::hint`].
#[derive(Clone, Copy)]
pub struct Hint {
    hash: u64,
    db: u32,
    slot: Slot,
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

/// What a database knows about its tables without reading them.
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
    /// When fields of hashes expire.
    pub(super) fields: FieldTimes,
    /// Parts of streams, present or past, that not every format of snapshots holds.
    pub(super) streams: Extras,
    pub(super) sizes: Sizes,
}

/// When fields of hashes expire: for each slot a time before which none does, as `times.rs` keeps it for the ranges of one
/// hash. So a hash needs no memory to be found again when its fields expire.
#[derive(Default)]
pub(super) struct FieldTimes {
    /// By place; empty until the first such field.
    earliest: PerSlot<i64>,
    /// The earliest of all, or a time before it.
    next: i64,
    /// The place that is being searched, the cursor there, and the earliest time found there so far.
    looking: Option<(usize, u64, i64)>,
    /// The place from which the next search goes on, round and round, so that each has its turn.
    after: usize,
}

impl FieldTimes {
    /// Notes that a field of a hash at `place`, out of `slots` places, may expire at `time`.
    fn expect(&mut self, place: usize, slots: usize, time: i64) {
        if time == NEVER {
            return;
        }
        if self.earliest.is_empty() {
            self.next = NEVER;
        }
        let earliest = self.earliest.entry(place, slots);
        *earliest = time.min(*earliest);
        self.next = self.next.min(time);
    }

    /// Called when a table is removed: returns when its fields expire.
    pub(super) fn take(&mut self, place: usize) -> i64 {
        let earliest = self.earliest.get_mut(place);
        let earliest = earliest.map_or(NEVER, |time| std::mem::replace(time, NEVER));
        match self.looking.take_if(|looking| looking.0 == place) {
            Some((_, _, passed)) => earliest.min(passed).min(0), // the rest has not been searched
            None => earliest,
        }
    }
}

impl Counts {
    /// Notes what a value from elsewhere contains that has to be found again.
    fn take_note(&mut self, place: usize, slots: usize, entry: &KeyEntry) {
        if let Some(value) = entry.boxed() {
            self.streams = self.streams.and(value.extras());
            self.fields.expect(place, slots, value.earliest_expiry());
        }
    }

    /// Notes that a key of the table at `place` has an expiry now, out of `slots` tables.
    fn add_volatile(&mut self, place: usize, slots: usize) {
        *self.volatile.entry(place, slots) += 1;
        self.expires += 1;
    }

    /// Notes that a table with `keys` keys was removed; returns how many of them have an expiry.
    pub(super) fn take_slot(&mut self, place: usize, keys: usize) -> (u32, i64) {
        let volatile = self.volatile.get_mut(place).map_or(0, std::mem::take);
        self.keys -= keys;
        self.expires -= volatile as usize;
        self.used[place / 64] &= !(1 << (place % 64));
        (volatile, self.fields.take(place))
    }

    /// Notes that a table with `keys` keys was inserted at an empty place, out of `slots`.
    pub(super) fn put_slot(
        &mut self,
        place: usize,
        slots: usize,
        keys: usize,
        (volatile, fields): (u32, i64),
    ) {
        self.fields.expect(place, slots, fields);
        if volatile > 0 {
            *self.volatile.entry(place, slots) = volatile;
        }
        self.keys += keys;
        self.fullest = self.fullest.max(keys);
        self.expires += volatile as usize;
        self.used[place / 64] |= 1 << (place % 64);
    }

    /// The places of the tables that are not empty, ascending.
    fn used_places(&self) -> impl Iterator<Item = usize> {
        let words = self.used.iter().enumerate();
        words.flat_map(|(word, &bits)| {
            let rest = std::iter::successors(Some(bits), |bits| Some(bits & bits.wrapping_sub(1)));
            rest.take_while(|&bits| bits != 0)
                .map(move |bits| word * 64 + bits.trailing_zeros() as usize)
        })
    }

    /// The place of the used table with index `rank` among the used ones.
    fn used_place(&self, mut rank: u64) -> Option<usize> {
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

    /// Notes that a key of the table at `place` has no expiry any more.
    fn drop_volatile(&mut self, place: usize) {
        self.volatile[place] -= 1;
        self.expires -= 1;
    }
}

/// A key that was found, with its place: it can be read, changed, replaced and removed without another search.
pub struct FoundKey<'a> {
    found: Found<'a, KeyEntry>,
    counts: &'a mut Counts,
    place: usize,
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
        self.counts.sizes.begin_edit(self.place, self.hash, entry);
        entry
    }

    /// Edits the value. Cheaper than `into_mut`, after which the entry has to be looked up again (`sizes.rs`).
    #[inline]
    pub fn update<T>(&mut self, edit: impl FnOnce(&mut KeyEntry) -> T) -> T {
        let entry = self.found.get_mut();
        let before = SizeClass::of(entry);
        let result = edit(entry);
        self.counts.sizes.reclassify(before, entry);
        result
    }

    /// Sets or removes the expiry.
    #[inline]
    pub fn set_expire_at(&mut self, expire_at: Option<i64>) {
        let entry = self.found.get_mut();
        match (entry.expire_at().is_some(), expire_at.is_some()) {
            (false, false) => return,
            (false, true) => self.counts.add_volatile(self.place, self.slots),
            (true, false) => self.counts.drop_volatile(self.place),
            (true, true) => {}
        }
        entry.set_expire_at(expire_at);
    }

    /// Replaces the entry by `entry`, which must have the same key, and returns the old one.
    pub fn replace(&mut self, mut entry: KeyEntry) -> KeyEntry {
        entry.set_stamp(self.stamp);
        self.counts.take_note(self.place, self.slots, &entry);
        match (
            self.get().expire_at().is_some(),
            entry.expire_at().is_some(),
        ) {
            (false, true) => self.counts.add_volatile(self.place, self.slots),
            (true, false) => self.counts.drop_volatile(self.place),
            _ => {}
        }
        self.update(|old| std::mem::replace(old, entry))
    }

    /// Removes the key.
    pub fn remove(self) -> KeyEntry {
        self.counts.keys -= 1;
        self.counts.sizes.add(SizeClass::of(self.get()), -1);
        if self.found.get().expire_at().is_some() {
            self.counts.drop_volatile(self.place);
        }
        if self.found.is_only() {
            self.counts.used[self.place / 64] &= !(1 << (self.place % 64));
        }
        self.found.remove()
    }
}

impl Db {
    /// Prepares database `number` for its first key. Database 0, which most servers use alone, gets the fastest lookup at once.
    #[inline]
    pub(super) fn prepare(&mut self, number: usize, slots: usize) {
        if self.counts.used.is_empty() {
            if number == 0 {
                self.tables.make_dense(slots);
            }
            self.counts.used.resize(slots.div_ceil(64), 0);
            self.counts.sizes = Sizes::new();
        }
    }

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
    fn draw_place(&mut self, random: &mut Random) -> Option<usize> {
        let Db { tables, counts } = self;
        if counts.keys == 0 {
            return None;
        }
        let places = counts.used.len() * 64;
        if places * counts.fullest <= counts.keys * BLIND_TRIES_MEAN_MAX {
            for _ in 0..4 * BLIND_TRIES_MEAN_MAX {
                let place = random.below(places as u64) as usize;
                let keys = tables.get(place).map_or(0, Table::len);
                if random.below(counts.fullest as u64) < keys as u64 {
                    return Some(place);
                }
            }
        }
        let used: u64 = counts.used.iter().map(|b| u64::from(b.count_ones())).sum();
        if used as usize * counts.fullest <= counts.keys * TRIES_MEAN_MAX {
            for _ in 0..4 * TRIES_MEAN_MAX {
                let place = counts.used_place(random.below(used))?;
                if random.below(counts.fullest as u64) < tables[place].len() as u64 {
                    return Some(place);
                }
            }
        }
        let (mut rank, mut drawn, mut fullest) = (random.below(counts.keys as u64), None, 0);
        for place in counts.used_places() {
            let keys = tables[place].len();
            fullest = fullest.max(keys);
            if drawn.is_none() {
                match rank.checked_sub(keys as u64) {
                    Some(rest) => rank = rest,
                    None => drawn = Some(place),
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

    /// Whether a field of a hash may expire.
    #[inline]
    pub fn has_field_times(&self) -> bool {
        !self.counts.fields.earliest.is_empty()
    }
}

/// A missing key, with the place where it would be.
pub struct VacantKey<'a> {
    table: &'a mut Table<KeyEntry>,
    counts: &'a mut Counts,
    place: usize,
    slots: usize,
    hash: u64,
    stamp: u8,
}

impl<'a> VacantKey<'a> {
    /// Adds `entry` with a value from elsewhere, which may be a hash with fields that expire.
    pub fn take_in(self, entry: KeyEntry) -> &'a mut KeyEntry {
        self.counts.take_note(self.place, self.slots, &entry);
        self.insert(entry)
    }

    /// Adds `entry`, and returns it to edit its value.
    pub fn insert_to_edit(self, entry: KeyEntry) -> &'a mut KeyEntry {
        self.counts.sizes.begin_edit(self.place, self.hash, &entry);
        self.insert(entry)
    }

    /// Adds `entry`, which must have the key that was searched. The caller may only change its metadata.
    pub fn insert(self, mut entry: KeyEntry) -> &'a mut KeyEntry {
        entry.set_stamp(self.stamp);
        if entry.expire_at().is_some() {
            self.counts.add_volatile(self.place, self.slots);
        }
        self.counts.keys += 1;
        self.counts.sizes.add(SizeClass::of(&entry), 1);
        self.counts.fullest = self.counts.fullest.max(self.table.len() + 1);
        self.counts.used[self.place / 64] |= 1 << (self.place % 64);
        self.table.insert(self.hash, entry)
    }
}

/// A time before which no field of a hash expires, and nothing is forgotten that producers have added to a stream.
pub(super) fn earliest_field(entry: &KeyEntry) -> i64 {
    entry.boxed().map_or(NEVER, Value::earliest_expiry)
}

/// The parts of a stream that not every format of snapshots holds. Other values have none.
fn stream_extras(entry: &KeyEntry) -> Extras {
    entry.boxed().map(Value::extras).unwrap_or_default()
}

/// The result of [`Keyspace::entry`].
pub enum KeyPlace<'a> {
    /// The key exists.
    Found(FoundKey<'a>),
    /// The key does not exist.
    Vacant(VacantKey<'a>),
}

/// All databases of one shard.
pub struct Keyspace {
    pub(super) dbs: Vec<Db>,
    index: usize,
    shards: usize,
    /// `floor(2^32 / shards) + 1`: turns the division by `shards` on every request into a multiplication.
    reciprocal: u64,
    /// The stamp for new entries: the number of the last walk over this keyspace, modulo the number of stamps. An entry with
    /// another stamp existed when that walk began, and has not been dealt with.
    stamp: u8,
    /// Bit per table: it is hidden (`hidden.rs`). Nearly always empty.
    pub(super) hidden: Vec<u64>,
}

impl Keyspace {
    /// The part of shard `index` of `shards`, for `databases` databases.
    pub fn new(index: usize, shards: usize, databases: usize) -> Self {
        assert!(
            index < shards && shards <= SLOTS,
            "a shard owns a slot at least"
        );
        Keyspace {
            dbs: (0..databases).map(|_| Db::default()).collect(),
            index,
            shards,
            reciprocal: (1u64 << 32) / shards as u64 + 1,
            stamp: 0,
            hidden: Vec::new(),
        }
    }

    /// How many databases there are.
    pub fn databases(&self) -> usize {
        self.dbs.len()
    }

    /// Whether any key has an expiry, or any field of a hash.
    pub fn has_volatile(&self) -> bool {
        self.dbs
            .iter()
            .any(|db| db.expires() > 0 || db.has_field_times())
    }

    /// Checks whether there is still something in the values that older servers do not know, until it is found or some
    /// `budget` keys have been visited: it stays noted when it goes.
    pub fn forget_newer(&mut self, budget: usize) {
        self.forget_stream_extras(budget);
        self.forget_field_times(budget);
    }

    fn forget_stream_extras(&mut self, mut budget: usize) {
        for Db { tables, counts } in &mut self.dbs {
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

    /// Parts that streams may have and that not every format of snapshots holds.
    pub fn stream_extras(&self) -> Extras {
        let databases = self.dbs.iter().map(|db| db.counts.streams);
        databases.fold(Extras::default(), Extras::and)
    }

    /// Notes that a stream of this database contains `extras` now.
    pub fn expect_stream_extras(&mut self, db: usize, extras: Extras) {
        let known = &mut self.dbs[db].counts.streams;
        *known = known.and(extras);
    }

    /// Until one is found that expires: when such a field is deleted, the time at which it would have been searched stays noted.
    fn forget_field_times(&mut self, mut budget: usize) {
        for Db { tables, counts } in &mut self.dbs {
            let fields = &mut counts.fields;
            for (place, time) in fields.earliest.indexed_mut() {
                if *time == NEVER || fields.looking.is_some() {
                    continue;
                }
                let seen = tables.get(place).map_or(0, Table::len);
                if seen > budget
                    || seen > 0
                        && tables[place]
                            .iter()
                            .any(|entry| earliest_field(entry) < NEVER)
                {
                    return;
                }
                budget -= seen;
                *time = NEVER;
            }
            if fields.looking.is_none() && fields.earliest.iter().all(|time| *time == NEVER) {
                (fields.earliest, fields.after) = (PerSlot::default(), 0);
            }
        }
    }

    /// Whether any field of a hash may expire.
    pub fn has_field_times(&self) -> bool {
        self.dbs.iter().any(Db::has_field_times)
    }

    /// Notes when the first field of a hash expires, or the first thing is forgotten that producers have added to a stream.
    pub fn expect_fields_of(&mut self, db: usize, key: &Key<'_>) {
        let earliest = self.find(db, key).map_or(NEVER, earliest_field);
        let (place, slots) = (self.place(key.slot), self.slots());
        self.dbs[db].counts.fields.expect(place, slots, earliest);
    }

    /// Continues to search one database for hashes with expired fields, and returns the names of some: at most those in one
    /// bucket. False if there are no more. The caller then notes when the other fields of these hashes expire
    /// ([`Keyspace::expect_fields_of`]).
    pub fn look_for_due_fields(
        &mut self,
        db: usize,
        now: i64,
        mut give: impl FnMut(&[u8]),
    ) -> bool {
        let slots = self.slots();
        let Db { tables, counts } = &mut self.dbs[db];
        let fields = &mut counts.fields;
        if fields.looking.is_none() {
            if fields.earliest.is_empty() || fields.next > now {
                return false;
            }
            let due_from = |from| {
                let mut times = fields.earliest.indexed_from(from);
                times.find_map(|(place, time)| (*time <= now).then_some(place))
            };
            let Some(place) = due_from(fields.after).or_else(|| due_from(0)) else {
                fields.next = fields.earliest.iter().copied().min().unwrap_or(NEVER);
                if fields.next == NEVER {
                    (fields.earliest, fields.after) = (PerSlot::default(), 0);
                }
                return false;
            };
            fields.after = place + 1;
            if has_bit(&self.hidden, place) {
                fields.earliest[place] = now + HIDDEN_RETRY_MS;
                return true;
            }
            fields.earliest[place] = NEVER;
            fields.looking = Some((place, 0, NEVER));
        }
        let Some((place, cursor, passed)) = &mut fields.looking else {
            return false;
        };
        *cursor = tables.get(*place).map_or(0, |table| {
            table.scan(*cursor, |entry| match earliest_field(entry) {
                time if time <= now => give(entry.key()),
                time => *passed = time.min(*passed),
            })
        });
        if *cursor == 0 {
            let (place, passed) = (*place, *passed);
            fields.looking = None;
            fields.expect(place, slots, passed);
        }
        true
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
    pub fn slots(&self) -> usize {
        (SLOTS - self.index).div_ceil(self.shards)
    }

    /// The slot of table `place`.
    pub fn slot_at(&self, place: usize) -> Slot {
        (place * self.shards + self.index) as Slot
    }

    /// The table of a slot that this shard owns.
    #[inline]
    pub fn place(&self, slot: Slot) -> usize {
        let place = ((u64::from(slot) * self.reciprocal) >> 32) as usize;
        debug_assert_eq!(place, usize::from(slot) / self.shards);
        debug_assert_eq!(
            usize::from(slot) % self.shards,
            self.index,
            "slot {slot} is not ours"
        );
        place
    }

    #[inline]
    fn table(&self, db: usize, slot: Slot) -> Option<&Table<KeyEntry>> {
        self.dbs[db].tables.get(self.place(slot))
    }

    /// Prepares the look-up of a key of this shard: prefetches its table's header. For the rest see [`Keyspace::prefetch`].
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
    pub fn prefetch<'a>(keys: impl Iterator<Item = (&'a Keyspace, Hint)> + Clone) {
        let tables = || {
            keys.clone().filter_map(|(keyspace, key)| {
                Some((keyspace.table(key.db as usize, key.slot)?, key.hash))
            })
        };
        tables().for_each(|(table, hash)| table.prefetch_bucket(hash));
        tables().for_each(|(table, hash)| table.prefetch_element(hash));
        tables().for_each(|(table, hash)| table.prefetch_rest(hash));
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
        self.vacant(db, key).take_in(entry)
    }

    /// The entry of a key, or the place to add it, for commands that create missing keys: one search for both.
    #[inline]
    pub fn entry(&mut self, db: usize, key: &Key<'_>) -> KeyPlace<'_> {
        let VacantKey {
            table,
            counts,
            place,
            slots,
            hash,
            stamp,
        } = self.vacant(db, key);
        match table.entry(hash, key.bytes) {
            table::Entry::Found(found) => KeyPlace::Found(FoundKey {
                found,
                counts,
                place,
                slots,
                hash,
                stamp,
            }),
            table::Entry::Vacant(vacant) => KeyPlace::Vacant(VacantKey {
                table: vacant.into_table(),
                counts,
                place,
                slots,
                hash,
                stamp,
            }),
        }
    }

    /// The place to add a key, with its table, which is created if the database has none yet. The caller makes sure that the
    /// key does not exist.
    #[inline]
    fn vacant(&mut self, db: usize, key: &Key<'_>) -> VacantKey<'_> {
        let (place, slots, stamp) = (self.place(key.slot), self.slots(), self.stamp);
        self.dbs[db].prepare(db, slots);
        let Db { tables, counts } = &mut self.dbs[db];
        counts.sizes.settle_before(tables, key.hash);
        VacantKey {
            table: tables.entry(place, slots),
            counts,
            place,
            slots,
            hash: key.hash,
            stamp,
        }
    }

    /// The entry of a key with its place, so that it can be changed and removed without another search.
    #[inline]
    pub fn found(&mut self, db: usize, key: &Key<'_>) -> Option<FoundKey<'_>> {
        let (place, slots, stamp) = (self.place(key.slot), self.slots(), self.stamp);
        let Db { tables, counts } = &mut self.dbs[db];
        counts.sizes.settle_before(tables, key.hash);
        let found = tables.get_mut(place)?.found(key.hash, key.bytes)?;
        Some(FoundKey {
            found,
            counts,
            place,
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

    /// The first place at or after `from` whose table is not empty.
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

    /// The first place at or after `from` that holds a key with an expiry, and is not hidden.
    pub fn next_volatile(&self, db: usize, from: usize) -> Option<usize> {
        let mut volatile = self.dbs[db].counts.volatile.indexed_from(from);
        volatile.find_map(|(place, keys)| (*keys > 0 && !self.is_hidden(place)).then_some(place))
    }

    /// Visits one bucket of the table at `place`; returns the next cursor, which is zero at the end.
    pub fn scan(&self, db: usize, place: usize, cursor: u64, visit: impl FnMut(&KeyEntry)) -> u64 {
        match self.dbs[db].tables.get(place) {
            Some(table) => table.scan(cursor, visit),
            None => 0,
        }
    }

    /// The same, with entries that can be changed: their stamps, and anything in values that does not affect the keys.
    pub fn scan_mut(
        &mut self,
        db: usize,
        place: usize,
        cursor: u64,
        visit: impl FnMut(&mut KeyEntry),
    ) -> u64 {
        match self.dbs[db].tables.get_mut(place) {
            Some(table) => table.scan_mut(cursor, visit),
            None => 0,
        }
    }

    /// The present stamp, see the field.
    pub fn stamp(&self) -> u8 {
        self.stamp
    }

    /// Begins a walk: existing entries have another stamp than this one, and new ones get it.
    pub fn set_stamp(&mut self, stamp: u8) {
        self.stamp = stamp;
    }

    /// Gives all existing entries the present stamp. This takes time in proportion to the number of keys.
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
        let place = of.draw_place(random)?;
        of.tables[place].random(&mut || random.next_u64())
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
        let fresh = &mut self.dbs[0];
        fresh.prepare(0, slots);
        if taken.counts.volatile.is_dense() {
            fresh.counts.volatile.make_dense(slots);
        }
        taken
    }

    /// Swaps two databases.
    pub fn swap(&mut self, a: usize, b: usize) {
        self.dbs.swap(a, b);
        for db in [a, b] {
            self.dbs[db].counts.sizes.invalidate_report();
        }
    }

    /// Compares everything with the counters. For tests.
    pub fn check(&self) {
        for db in &self.dbs {
            let (mut keys, mut expires) = (0, 0);
            // Tests call this after every command, and nearly all tables are empty: those cost one comparison each.
            let allocated = db.tables.iter().filter(|table| table.is_allocated());
            assert_eq!(allocated.count(), db.counts.used_places().count());
            for place in db.counts.used_places() {
                let table = &db.tables[place];
                table.check();
                let volatile = table.iter().filter(|e| e.expire_at().is_some()).count();
                keys += table.len();
                expires += volatile;
                assert_eq!(
                    db.counts.volatile.get(place).copied().unwrap_or(0) as usize,
                    volatile
                );
                assert!((1..=db.counts.fullest).contains(&table.len()));
            }
            assert_eq!((db.counts.keys, db.counts.expires), (keys, expires));
            let volatile = db.counts.volatile.iter().map(|count| *count as usize);
            assert_eq!(volatile.fold(0, usize::wrapping_add), expires);
            db.check_field_times();
            db.counts.sizes.check(&db.tables, db.counts.used_places());
        }
    }
}

impl Db {
    /// Checks that every field that expires will be found in time.
    fn check_field_times(&self) {
        let times = &self.counts.fields;
        for place in self.counts.used_places() {
            if times.looking.is_none_or(|looking| looking.0 != place) {
                let known = times.earliest.get(place).copied().unwrap_or(NEVER);
                let mut entries = self.tables[place].iter();
                assert!(entries.all(|entry| earliest_field(entry) >= known));
            }
        }
    }
}

/// Visiting an empty table takes some time too: this many of them count as one element.
const TABLES_PER_ELEMENT: usize = 16;

impl Db {
    /// Frees entries with up to `budget` elements in all; true if nothing is left. A value with more than `at_once_max`
    /// elements is passed to `keep` instead, whose owner frees it in steps: a database with a single set of five million
    /// members takes as long as that set.
    pub fn drain_some(
        &mut self,
        budget: usize,
        at_once_max: usize,
        mut keep: impl FnMut(Remains),
    ) -> bool {
        self.drain_with(budget, |mut entry| {
            if let Some(remains) = Remains::of(&mut entry, at_once_max) {
                keep(remains);
                return 1;
            }
            let elements = entry.boxed().map_or(0, Value::elements);
            elements.max(1)
        })
    }

    /// Passes entries to `take` until the costs that it returns add up to `budget`; true if nothing is left.
    pub fn drain_with(&mut self, budget: usize, mut take: impl FnMut(KeyEntry) -> usize) -> bool {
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
