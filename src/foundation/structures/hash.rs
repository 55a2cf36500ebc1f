//! The hash as a value: fields with their values in a packed row, or in a table.
//!
//! The forms and the moment at which one becomes the other are those of Redis 7.2, because OBJECT ENCODING shows them: a
//! hash begins as a *listpack* (field, value, field, value, in order of arrival) and becomes a *table* with one field
//! too many or with a field or value too long. Nothing ever goes back.
//!
//! Fields may expire (Redis 7.4). A listpack with such a field is a [`Timed`] one, which reports `listpackex`; in a table the
//! time stands beside the value. A field whose time has come is there until somebody removes it ([`Hash::take_due`]);
//! who reads says what time it is and does not see it.
//!
//! In a table a field is a [`Blob`] with its value behind it: one allocation, and none when a value is replaced by one
//! of about the same length.
//!
//! **Walks** are those of `set.rs`: a small form is one step, and [`Hash::walked`] tells which fields of a table a walk
//! has passed.

mod memory;
mod timed;

use std::fmt;

pub use timed::Timed;

use super::blob::{Blob, TIME_MAX};
use super::draw::{below, choose, distinct};
use super::listpack::{self, Item, Listpack, Needle, Pos, TextBuffer};
use super::members::Members;
use super::set::table_allocated;
use super::table;
use super::times::{NEVER, Times};
use super::unaligned::UnalignedBox;
use crate::base::hash::hash;

/// Bytes that a time takes in a listpack, at most.
const TIME_ROOM: usize = 10;
/// After this many draws from a table have found only expired fields, the table is searched in order.
const LIVING_TRIES: usize = 64;

/// Where a small hash stops being one: `hash-max-listpack-entries` and `hash-max-listpack-value`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HashLimits {
    /// Most fields of a listpack.
    pub listpack_entries: usize,
    /// Bytes of the longest field or value of a listpack.
    pub listpack_value: usize,
}

impl Default for HashLimits {
    /// The defaults of Redis 7.2.
    fn default() -> Self {
        HashLimits {
            listpack_entries: 512,
            listpack_value: 64,
        }
    }
}

/// A hash; see the head of the file. The variants are open for reading (DUMP, snapshots, statistics); whoever makes one
/// by hand must see to it that no field occurs twice.
pub enum Hash {
    /// Few short fields.
    Small(Small),
    /// Anything.
    Table(UnalignedBox<Members>),
}

/// The forms of a small hash. They are a type of their own so that no value takes more memory for there being two.
#[derive(Clone)]
pub enum Small {
    /// Fields, each followed by its value, in the order of their arrival.
    Listpack(Listpack),
    /// The same with the time at which each expires.
    Timed(Timed),
}

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl Hash {
    /// An empty hash, which is a listpack.
    pub fn new() -> Self {
        Hash::Small(Small::Listpack(Listpack::new()))
    }

    /// The hash that a listpack from a snapshot is under these limits, or nothing if a field occurs twice or the last one
    /// has no value.
    pub fn from_listpack(pack: Listpack, limits: HashLimits) -> Option<Self> {
        let mut fields = Members::new();
        let mut items = pack.iter();
        while let Some(field) = items.next() {
            let (mut buffer, mut value_buffer) = (TextBuffer::new(), TextBuffer::new());
            let field = field.text(&mut buffer);
            let value = items.next()?;
            if !fields.add(field, value.text(&mut value_buffer)) {
                return None;
            }
        }
        Some(if fields.len() > limits.listpack_entries {
            Hash::Table(fields.into())
        } else {
            Hash::Small(Small::Listpack(pack))
        })
    }

    /// The same of a row with times, in whatever order.
    pub fn from_timed_row(row: &Listpack, limits: HashLimits) -> Option<Self> {
        let mut hash = Hash::Small(Small::Timed(Timed::new()));
        let mut items = row.iter();
        while let Some(field) = items.next() {
            let (value, time) = (items.next()?, items.next()?);
            let (mut buffer, mut value_buffer) = (TextBuffer::new(), TextBuffer::new());
            let time = match time {
                Item::Int(0) => None,
                Item::Int(time @ 1..=TIME_MAX) => Some(time),
                _ => return None,
            };
            let (field, value) = (field.text(&mut buffer), value.text(&mut value_buffer));
            if !hash.set_until(field, value, time, limits) {
                return None;
            }
        }
        Some(hash)
    }

    /// Makes a listpack a table when a command brings more fields than that may hold, whether or not they are new (HSET).
    pub fn expect(&mut self, hint: usize, limits: HashLimits) {
        if hint > limits.listpack_entries {
            self.convert_to_table();
        }
    }

    /// The word that OBJECT ENCODING replies.
    pub fn encoding_name(&self) -> &'static str {
        match self {
            Hash::Small(Small::Listpack(_)) => "listpack",
            Hash::Small(Small::Timed(_)) => "listpackex",
            Hash::Table(_) => "hashtable",
        }
    }

    /// Number of fields, those included whose time has come.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Hash::Small(Small::Listpack(pack)) => pack.len() / 2,
            Hash::Small(Small::Timed(timed)) => timed.len(),
            Hash::Table(table) => table.len(),
        }
    }

    /// Whether there are no fields.
    #[inline]
    pub fn is_empty(&self) -> bool {
        match self {
            Hash::Small(Small::Listpack(pack)) => pack.is_empty(),
            Hash::Small(Small::Timed(timed)) => timed.is_empty(),
            Hash::Table(table) => table.is_empty(),
        }
    }

    /// The value of a field that is there at `now`, in Unix milliseconds. That of a table is `Item::Bytes` even where its
    /// text is an integer.
    #[inline]
    pub fn get(&self, field: &[u8], now: i64) -> Option<Item<'_>> {
        match self {
            Hash::Small(Small::Listpack(pack)) => {
                find(pack, field).map(|pos| pack.at(pack.after(pos)))
            }
            Hash::Small(Small::Timed(timed)) => {
                let (value, time) = timed.get(field)?;
                is_there(time, now).then_some(value)
            }
            Hash::Table(table) => {
                let blob = table.find(hash(field), field)?;
                is_there(blob.time(), now).then(|| Item::Bytes(blob.value()))
            }
        }
    }

    /// Whether there is such a field at `now`.
    #[inline]
    pub fn contains(&self, field: &[u8], now: i64) -> bool {
        self.get(field, now).is_some()
    }

    /// Bytes of a field's value, 0 without such a field (HSTRLEN).
    pub fn value_len(&self, field: &[u8], now: i64) -> usize {
        self.get(field, now).map_or(0, |value| value.text_len())
    }

    /// Gives a field a value; true if the field is new. It does not expire any more.
    pub fn set(&mut self, field: &[u8], value: &[u8], limits: HashLimits) -> bool {
        if let Hash::Small(Small::Listpack(pack)) = self {
            if fits(pack, field, value, limits) {
                let needle = Needle::new(field);
                if let Some(pos) = pack.find(&needle, pack.first(), 1) {
                    pack.replace(pack.after(pos), value);
                    return false;
                }
                if pack.len() / 2 < limits.listpack_entries {
                    pack.extend_back(&[needle, Needle::new(value)]);
                    return true;
                }
            }
            self.convert_to_table();
        }
        match self {
            Hash::Table(table) => table.set(field, value),
            _ => self.set_until(field, value, None, limits),
        }
    }

    /// Gives a field a value, and a time at which it expires or none; true if the field is new.
    pub fn set_until(
        &mut self,
        field: &[u8],
        value: &[u8],
        time: Option<i64>,
        limits: HashLimits,
    ) -> bool {
        if time.is_some() {
            self.expect_times();
        }
        match self {
            Hash::Small(Small::Listpack(_)) => return self.set(field, value, limits),
            Hash::Small(Small::Timed(timed)) => {
                let long = field.len().max(value.len()) > limits.listpack_value;
                let fits = !long && timed.has_room(field.len() + value.len() + TIME_ROOM);
                if fits && (timed.len() < limits.listpack_entries || timed.get(field).is_some()) {
                    return timed.set(field, value, time.map(bounded));
                }
                self.convert_to_table();
            }
            Hash::Table(_) => {}
        }
        let Hash::Table(table) = self else {
            unreachable!("what is no table has taken the field or become one")
        };
        table.set_until(field, value, time.map(bounded))
    }

    /// Gives a field a value unless it has one; true if it had none (HSETNX).
    pub fn set_if_absent(&mut self, field: &[u8], value: &[u8], limits: HashLimits) -> bool {
        match self {
            Hash::Table(table) => table.add(field, value),
            _ => !self.contains(field, i64::MIN) && self.set(field, value, limits),
        }
    }

    // Fields that expire.

    /// Gives the row of a listpack room for times.
    fn expect_times(&mut self) {
        if let Hash::Small(Small::Listpack(pack)) = self {
            *self = if pack.has_room(pack.len() / 2 * TIME_ROOM) {
                Hash::Small(Small::Timed(Timed::from_pairs(pack)))
            } else {
                self.convert_to_table();
                return;
            };
        }
    }

    /// When a field expires, if it does: nothing at all without such a field.
    pub fn time(&self, field: &[u8]) -> Option<Option<i64>> {
        match self {
            Hash::Small(Small::Listpack(pack)) => find(pack, field).map(|_| None),
            Hash::Small(Small::Timed(timed)) => timed.get(field).map(|(_, time)| time),
            Hash::Table(table) => table.find(hash(field), field).map(Blob::time),
        }
    }

    /// Has a field expire at this time, in Unix milliseconds, or not at all; false without such a field.
    pub fn set_time(&mut self, field: &[u8], time: Option<i64>) -> bool {
        if time.is_some() {
            self.expect_times();
        }
        match self {
            Hash::Small(Small::Listpack(pack)) => find(pack, field).is_some(),
            Hash::Small(Small::Timed(timed)) => timed.set_time(field, time.map(bounded)),
            Hash::Table(table) => table.set_time(field, time.map(bounded)),
        }
    }

    /// Whether any field expires.
    #[inline]
    pub fn has_times(&self) -> bool {
        match self {
            Hash::Small(Small::Listpack(_)) => false,
            Hash::Small(Small::Timed(timed)) => timed.earliest() != NEVER,
            Hash::Table(table) => table.times().is_some(),
        }
    }

    /// A moment before which no field expires; [`NEVER`] when none does. In a table it may be earlier than the first.
    pub fn earliest(&self) -> i64 {
        match self {
            Hash::Small(Small::Listpack(_)) => NEVER,
            Hash::Small(Small::Timed(timed)) => timed.earliest(),
            Hash::Table(table) => table.times().map_or(NEVER, Times::earliest),
        }
    }

    /// Removes fields whose time has come, and adds their names to `names`. Ends when some `budget` fields have been looked at;
    /// true when there were no more.
    pub fn take_due(&mut self, now: i64, budget: usize, names: &mut Vec<Box<[u8]>>) -> bool {
        match self {
            Hash::Small(Small::Listpack(_)) => true,
            Hash::Small(Small::Timed(timed)) => {
                timed.take_due(now, budget, names);
                timed.earliest() > now
            }
            Hash::Table(table) => {
                let from = names.len();
                let is_through = table.look_for_due(now, budget, |name| names.push(name.into()));
                let mut at = 0;
                names.retain(|name| {
                    at += 1;
                    at <= from || table.remove(name) // one may have been found twice
                });
                is_through
            }
        }
    }

    /// Removes a field with its value; false if there was none.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self {
            Hash::Small(Small::Listpack(pack)) => match find(pack, field) {
                Some(pos) => {
                    pack.remove_at(pos, 2);
                    true
                }
                None => false,
            },
            Hash::Small(Small::Timed(timed)) => timed.remove(field),
            Hash::Table(table) => table.remove(field),
        }
    }

    /// All fields with their values: a listpack's as the fields came, a table's in no order. Items of a table are
    /// `Item::Bytes` even where the text is an integer.
    pub fn iter(&self) -> Iter<'_> {
        Iter(self.fields())
    }

    /// The same with the times at which they expire.
    pub fn fields(&self) -> Fields<'_> {
        match self {
            Hash::Small(Small::Listpack(pack)) => Fields::Listpack(pack.iter()),
            Hash::Small(Small::Timed(timed)) => Fields::Timed(timed.row().iter()),
            Hash::Table(table) => Fields::Table(table.iter()),
        }
    }

    /// The fields that are there at `now`, with their values.
    pub fn living(&self, now: i64) -> impl Iterator<Item = (Item<'_>, Item<'_>)> {
        let living = self.fields().filter(move |field| is_there(field.2, now));
        living.map(|(field, value, _)| (field, value))
    }

    /// How many fields are there at `now`.
    pub fn living_len(&self, now: i64) -> usize {
        match self {
            _ if self.earliest() > now => self.len(),
            Hash::Table(table) => table.len() - table.count_due(now),
            Hash::Small(_) => self.living(now).count(),
        }
    }

    /// The same, if it is less than `enough`; otherwise at least `enough`. Does not look through all of a table where many are.
    pub fn living_len_up_to(&self, now: i64, enough: usize) -> usize {
        match self {
            Hash::Table(table) if self.earliest() <= now => {
                let living = table.iter().filter(|blob| is_there(blob.time(), now));
                living.take(enough).count()
            }
            _ => self.living_len(now),
        }
    }

    /// A field that has not expired at `now`, with its value, as [`Hash::random`] draws them. If nearly all fields have expired,
    /// it is usually the first one that has not. `None` means that all have expired.
    pub fn random_living(
        &self,
        now: i64,
        supply: &mut impl FnMut() -> u64,
    ) -> Option<(Item<'_>, Item<'_>)> {
        match self {
            _ if self.earliest() > now => self.random(supply),
            Hash::Table(table) => (0..LIVING_TRIES)
                .filter_map(|_| table.random(supply))
                .find(|blob| is_there(blob.time(), now))
                .or_else(|| table.iter().find(|blob| is_there(blob.time(), now)))
                .map(pair),
            _ => {
                let living: Vec<_> = self.living(now).collect();
                (!living.is_empty()).then(|| living[below(supply(), living.len())])
            }
        }
    }

    /// A field with its value, drawn with numbers from `supply`: uniformly from a listpack, nearly so from a table
    /// ([`Table::random`]).
    pub fn random(&self, supply: &mut impl FnMut() -> u64) -> Option<(Item<'_>, Item<'_>)> {
        match self {
            Hash::Small(Small::Listpack(pack)) if pack.is_empty() => None,
            Hash::Small(Small::Listpack(pack)) => {
                let pos = pack.seek(2 * below(supply(), pack.len() / 2) as i64)?;
                Some((pack.at(pos), pack.at(pack.after(pos))))
            }
            Hash::Small(Small::Timed(timed)) if timed.is_empty() => None,
            Hash::Small(Small::Timed(timed)) => {
                let (field, value, _) = timed.nth(below(supply(), timed.len()))?;
                Some((field, value))
            }
            Hash::Table(table) => table.random(supply).map(pair),
        }
    }

    /// `count` fields with their values, drawn one by one, so that they may repeat (HRANDFIELD with a negative count).
    /// Empty hashes have none.
    pub fn draw(
        &self,
        count: usize,
        supply: &mut impl FnMut() -> u64,
        mut emit: impl FnMut(Item<'_>, Item<'_>),
    ) {
        if !matches!(self, Hash::Table(_)) && !self.is_empty() {
            // One walk instead of one per draw.
            let pairs: Vec<_> = self.iter().collect();
            for _ in 0..count {
                let (field, value) = pairs[below(supply(), pairs.len())];
                emit(field, value);
            }
            return;
        }
        for _ in 0..count {
            match self.random(supply) {
                Some((field, value)) => emit(field, value),
                None => return,
            }
        }
    }

    /// `count` different fields with their values, or all if there are not so many, in random order (HRANDFIELD).
    pub fn draw_distinct(
        &self,
        count: usize,
        supply: &mut impl FnMut() -> u64,
    ) -> Vec<(Item<'_>, Item<'_>)> {
        match self {
            Hash::Table(table) => distinct(table, count, supply)
                .into_iter()
                .map(pair)
                .collect(),
            _ => choose(self.iter().collect(), count, supply),
        }
    }

    /// Visits the part of the hash at `cursor` and answers the next cursor; 0 begins and 0 ends (HSCAN).
    ///
    /// A part is one bucket of a table, perhaps an empty one, so a command calls this until it has seen enough. A
    /// listpack is one part, whatever the cursor. The guarantee is that of [`Table::scan`].
    pub fn scan(&self, cursor: u64, mut emit: impl FnMut(Item<'_>, Item<'_>, Option<i64>)) -> u64 {
        match self {
            Hash::Table(table) => table.scan(cursor, |blob| {
                let (field, value) = pair(blob);
                emit(field, value, blob.time());
            }),
            _ => {
                let fields = self.fields();
                fields.for_each(|(field, value, time)| emit(field, value, time));
                0
            }
        }
    }

    /// Whether a walk by [`Hash::scan`] that stands at `cursor`, begun and not ended, has passed the place where `field`
    /// is or would be.
    pub fn walked(&self, cursor: u64, field: &[u8]) -> bool {
        match self {
            Hash::Table(_) => table::walked(cursor, hash(field)),
            _ => true,
        }
    }

    /// Whether a walk against a cut is under way (`members.rs`). A small form has none: it is given at once.
    #[inline]
    pub fn is_walking(&self) -> bool {
        matches!(self, Hash::Table(table) if table.is_walking())
    }

    /// Frees up to `budget` fields; true when nothing is left that would take long to drop. The fields of a listpack are
    /// one allocation and stay.
    pub fn drain_some(&mut self, budget: usize) -> bool {
        match self {
            Hash::Table(table) => !table.drain_some(budget),
            _ => true,
        }
    }

    /// Bytes of heap (MEMORY USAGE). For a table `samples` fields stand for all; 0 looks at all of them.
    pub fn allocated(&self, samples: usize) -> usize {
        match self {
            Hash::Small(Small::Listpack(pack)) => pack.allocated(),
            Hash::Small(Small::Timed(timed)) => timed.allocated(),
            Hash::Table(table) => {
                table_allocated(table, samples) + table.times().map_or(0, Times::allocated)
            }
        }
    }

    /// Makes the hash a table.
    pub fn convert_to_table(&mut self) {
        if matches!(self, Hash::Table(_)) {
            return;
        }
        let mut table = Members::new();
        for (field, value, time) in self.fields() {
            let (mut buffer, mut value_buffer) = (TextBuffer::new(), TextBuffer::new());
            let field = field.text(&mut buffer);
            table.set_until(field, value.text(&mut value_buffer), time);
        }
        *self = Hash::Table(table.into());
    }

    /// Verifies the form and that no field occurs twice. Whether the limits are kept cannot be told: they may have been
    /// others when the fields came.
    ///
    /// # Panics
    /// If something is not so.
    pub fn check(&self) {
        match self {
            Hash::Small(Small::Listpack(pack)) => {
                pack.check();
                assert!(pack.len().is_multiple_of(2), "a field has a value");
            }
            Hash::Small(Small::Timed(timed)) => timed.check(),
            Hash::Table(table) => table.check(),
        }
        let mut seen = std::collections::HashSet::new();
        for (field, _) in self.iter() {
            assert!(seen.insert(field.to_vec()), "a field occurs once");
        }
        assert_eq!(seen.len(), self.len(), "the length is the number of fields");
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hash({}, {} fields)", self.encoding_name(), self.len())
    }
}

impl<'a> IntoIterator for &'a Hash {
    type Item = (Item<'a>, Item<'a>);
    type IntoIter = Iter<'a>;

    fn into_iter(self) -> Iter<'a> {
        self.iter()
    }
}

/// The fields of a hash with their values: the answer of [`Hash::iter`].
pub struct Iter<'a>(Fields<'a>);

impl<'a> Iterator for Iter<'a> {
    type Item = (Item<'a>, Item<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (field, value, _) = self.0.next()?;
        Some((field, value))
    }
}

/// The fields of a hash with their values and times: the answer of [`Hash::fields`].
pub enum Fields<'a> {
    /// Those of a listpack.
    Listpack(listpack::Iter<'a>),
    /// Those of a row with times.
    Timed(listpack::Iter<'a>),
    /// Those of a table.
    Table(table::Iter<'a, Blob>),
}

impl<'a> Iterator for Fields<'a> {
    type Item = (Item<'a>, Item<'a>, Option<i64>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Fields::Listpack(iter) => Some((iter.next()?, iter.next()?, None)),
            Fields::Timed(iter) => Some((iter.next()?, iter.next()?, timed::time_of(iter.next()?))),
            Fields::Table(iter) => iter.next().map(|blob| {
                let (field, value) = pair(blob);
                (field, value, blob.time())
            }),
        }
    }
}

/// Whether a field that expires at `time` is there at `now`.
#[inline]
pub fn is_there(time: Option<i64>, now: i64) -> bool {
    time.is_none_or(|time| time > now)
}

/// A time as a field can have it.
fn bounded(time: i64) -> i64 {
    time.clamp(1, TIME_MAX)
}

fn pair(blob: &Blob) -> (Item<'_>, Item<'_>) {
    (Item::Bytes(blob.key()), Item::Bytes(blob.value()))
}

fn find(pack: &Listpack, field: &[u8]) -> Option<Pos> {
    pack.find(&Needle::new(field), pack.first(), 1)
}

/// Whether a listpack may hold such a field and value.
fn fits(pack: &Listpack, field: &[u8], value: &[u8], limits: HashLimits) -> bool {
    field.len() <= limits.listpack_value
        && value.len() <= limits.listpack_value
        && pack.has_room(field.len() + value.len())
}

#[cfg(test)]
mod tests;
