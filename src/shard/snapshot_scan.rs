//! The snapshot scan of one shard. It serializes the data set as of the snapshot point, while commands keep changing it.
//!
//! **The snapshot point** takes constant time. Each entry has a stamp, and each scan a number. An entry whose stamp differs from
//! the scan's number existed at the snapshot point and has not been written yet. New entries are stamped on insertion (`Keyspace`),
//! the others when the scan or a write has handled them. So at the end every entry has the scan's stamp, and the next scan takes
//! the next number. An aborted scan leaves mixed stamps, which is harmless as long as none of those numbers is reused: after
//! [`ABORTED_MAX`] consecutive aborted scans, the next one first stamps all entries.
//!
//! **Copy on write.** Every change or removal of an entry goes through `Shard`, which calls the scan first (`before_change`,
//! `release`). A small value is written immediately. A large one begins a walk (`Value::begin_walk`), during which it preserves its
//! own old content, and is on the list of *open* values until all its pieces are written. A removed value moves to that list. Of a
//! long string, the blocks about to change are copied. A flushed database is passed to the scan as a whole.
//!
//! **Names.** Databases keep the numbers that they had at the snapshot point (`numbers`), regardless of SWAPDB. Open values are
//! found by database and name, and by `Value::address` if RENAME or MOVE moves them (`moves.rs`).
//!
//! Only the shard's own core advances the scan, but any holder of the shard may trigger a copy. All output goes to the `Feed`,
//! which also accounts for retained memory: blocks, the old content of open values, and a part of the removed values (but not
//! flushed databases, which commands cannot enlarge). [`SnapshotScan::would_retain`] is called before a command that would add to it.

mod moves;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::{Key, KeyHash};
use slotwise_foundation::structures::entry::{Payload, STAMPS};
use slotwise_store::keyspace::{Db, KeyEntry, Keyspace, Value};
use slotwise_store::persistence::background::{Chunk, Feed, Part};
use slotwise_store::persistence::cold_keys::ColdKeys;
use slotwise_store::persistence::rdb::{Limits, WriteValue, Writer};

use super::access::usage;

pub use moves::Unwritten;

/// Values with more elements are written in pieces.
const ELEMENTS_AT_ONCE: usize = 512;
/// Longer values are written in pieces.
const BYTES_AT_ONCE: usize = 64 * 1024;
/// Strings from this length on are compressed by the writer's thread.
const DEFER_COMPRESSION_FROM: usize = 16 * 1024;
/// Strings from this length on are written in pieces: copying one of them at once would be a pause.
const LONG_STRING: usize = 1 << 20;
/// The most bytes gathered before they are sent.
const CHUNK: usize = 128 * 1024;
/// Size of the blocks in which a long string is kept when some of its bytes change.
const BLOCK: usize = 64 * 1024;
// A piece of a long string consists of whole blocks.
const _: () = assert!(CHUNK.is_multiple_of(BLOCK));
/// Elements of an open value that are written between two reads of the clock.
const PIECE_ELEMENTS: usize = 64;
/// With this many open values the scan pauses until some are written, because writes to each may retain memory.
const OPEN_MAX: usize = 64;
/// Entries of a flushed database that are written between two reads of the clock.
const FLUSHED_BATCH: usize = 16;
/// Elements that are sampled to estimate the size of a value that is kept whole.
const SIZE_SAMPLES: usize = 5;
/// Consecutive aborted scans after which all stamps are made equal.
const ABORTED_MAX: u8 = STAMPS - 2;

/// The result of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// There is more to do.
    Going,
    /// There is more to do, but the writer has to catch up first.
    Waiting,
    /// The scan has ended, or was aborted.
    Over,
}

/// Where an open value is.
enum Source {
    /// In the keyspace, in this database under this name.
    Live(usize, Box<[u8]>),
    /// Removed from the keyspace, and kept here.
    Kept(Box<Value>),
    /// A long string in the keyspace. Its entry keeps its old stamp, so that changes are noticed.
    LiveString(usize, Box<[u8]>),
    /// A long string that was removed.
    KeptString(KeyEntry),
    /// A long string whose unwritten bytes are all kept.
    KeptBlocks,
}

/// A large value that is written in pieces.
struct Open {
    /// Its record up to the first element, or byte.
    head: Vec<u8>,
    head_sent: bool,
    /// The shard that had it at the snapshot point.
    origin: usize,
    /// The output of that shard is claimed for it.
    has_claim: bool,
    source: Source,
    /// `Value::address`, or zero for a string.
    address: usize,
    /// Number of bytes of a string that have been written.
    at: usize,
    /// Its length at the snapshot point.
    length: usize,
    /// The blocks that changed since the snapshot point, as they were at the snapshot point, by number.
    blocks: BTreeMap<usize, Box<[u8]>>,
    /// Bytes retained because of writes, as last reported to the feed.
    kept: usize,
}

/// The position of the scan in the keyspace. Databases have their numbers at the snapshot point.
#[derive(Default)]
struct Position {
    number: usize,
    table: usize,
    cursor: u64,
    /// The keys that the scan has passed because a worker used their values. They are written last in their database.
    skipped: Vec<Box<[u8]>>,
}

impl Open {
    /// Whether it is the long string under this key.
    fn is_string(&self, db: usize, key: &[u8]) -> bool {
        matches!(&self.source, Source::LiveString(of, name) if *of == db && **name == *key)
    }

    /// Reports how many bytes are now retained for it because of writes.
    fn keeps(&mut self, feed: &Feed, bytes: usize) {
        if bytes != self.kept {
            feed.keeps(std::mem::replace(&mut self.kept, bytes), bytes);
        }
    }
}

/// The scan of one shard; see the module documentation.
pub struct SnapshotScan {
    feed: Arc<Feed>,
    /// Whole records are sent in chunks of this size.
    chunk_bytes: usize,
    shard: usize,
    stamp: u8,
    writer: Writer,
    /// Keys in the writer's buffer.
    keys: u64,
    /// The cold keys among them, which the writer's thread loads.
    cold: ColdKeys,
    /// The database of the records in the buffer.
    selected: Option<usize>,
    /// For each database its number at the snapshot point; `None` if it has been emptied since.
    numbers: Vec<Option<usize>>,
    /// Databases that were flushed before the scan reached them, with their numbers.
    flushed: Vec<(usize, Db)>,
    position: Position,
    open: VecDeque<Open>,
    /// The value that is being sent; the output is claimed for it.
    current: Option<Open>,
    /// Values that are no longer needed and take time to free.
    trash: Vec<Box<Value>>,
    /// A long string that is being moved to another key: its database, name and stamp.
    moving: Option<(usize, Box<[u8]>, u8)>,
    /// Addresses of the open values that have changed since their retained memory was last counted.
    touched: Vec<usize>,
    /// The key of a value that a worker uses, if the last step could not continue without it.
    pub awaited: Option<KeyHash>,
}

fn address_of(value: &Value) -> usize {
    value
        .address()
        .expect("a value that is walked has an address")
}

/// Whether a string is written in pieces.
fn is_long_string(entry: &KeyEntry) -> bool {
    !entry.is_cold()
        && matches!(entry.payload(), Payload::Bytes(bytes) if bytes.len() >= LONG_STRING)
}

/// Whether a value of another type is.
fn is_large(entry: &KeyEntry) -> bool {
    !entry.is_cold()
        && entry
            .boxed()
            .is_some_and(|value| !value.is_small(ELEMENTS_AT_ONCE, BYTES_AT_ONCE))
}

fn length_of(entry: &KeyEntry) -> usize {
    match entry.payload() {
        Payload::Bytes(bytes) => bytes.len(),
        _ => unreachable!("a long string is bytes"),
    }
}

impl SnapshotScan {
    /// Begins a scan, with the current state as the snapshot point. `aborted` is the number of consecutive aborted scans.
    pub(super) fn begin(
        feed: Arc<Feed>,
        shard: usize,
        keyspace: &mut Keyspace,
        aborted: &mut u8,
        config: &Config,
    ) -> Self {
        if *aborted >= ABORTED_MAX {
            keyspace.stamp_all();
            *aborted = 0;
        }
        keyspace.set_stamp((keyspace.stamp() + 1) % STAMPS);
        Self::new(feed, shard, keyspace, config)
    }

    fn new(feed: Arc<Feed>, shard: usize, keyspace: &Keyspace, config: &Config) -> Self {
        SnapshotScan {
            writer: new_writer(&feed, config).putting_off(DEFER_COMPRESSION_FROM),
            chunk_bytes: feed.chunk_bytes().min(CHUNK),
            feed,
            shard,
            stamp: keyspace.stamp(),
            keys: 0,
            cold: ColdKeys::default(),
            selected: None,
            numbers: (0..keyspace.databases()).map(Some).collect(),
            flushed: Vec::new(),
            position: Position::default(),
            open: VecDeque::new(),
            current: None,
            trash: Vec::new(),
            moving: None,
            touched: Vec::new(),
            awaited: None,
        }
    }

    /// The queue for its chunks.
    pub fn feed(&self) -> &Arc<Feed> {
        &self.feed
    }

    /// Whether the scan can advance. If not, the core is woken when it can.
    pub fn is_ready(&self) -> bool {
        if self.feed.is_over() {
            return true;
        }
        if !self.feed.has_room(self.shard) {
            return false;
        }
        let scanning = self.position.number < self.numbers.len() && self.open.len() < OPEN_MAX;
        let may_send = |it: &Open| it.has_claim || self.feed.is_claimable(self.shard, it.origin);
        self.current.is_some() || scanning || self.open.front().is_none_or(may_send)
    }

    // Hooks for writes.

    /// Called before an entry changes in place. `db` is its current database.
    #[cold]
    pub(super) fn before_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        config: &Config,
        now: i64,
    ) {
        if entry.stamp() == self.stamp || self.feed.is_over() {
            self.mark_touched(entry);
            return;
        }
        if is_long_string(entry) {
            self.before_bytes_change(db, entry, 0..usize::MAX, config, now);
            self.open_string(db, entry, config, now).source = Source::KeptBlocks;
            entry.set_stamp(self.stamp);
            return;
        }
        self.serialize_before_write(db, entry, config, now);
        self.mark_touched(entry);
    }

    /// Writes an entry, or opens it, because of a write.
    fn serialize_before_write(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        config: &Config,
        now: i64,
    ) {
        let before = self.buffered();
        self.serialize(db, entry, config, now);
        let more = self.buffered().saturating_sub(before);
        self.feed.on_copied(more);
        // These bytes count as in flight, and long strings can make them many.
        if more >= BYTES_AT_ONCE {
            self.flush_if(0);
        }
    }

    /// Bytes in the writer's buffer.
    fn buffered(&self) -> usize {
        let strings = self.writer.put_off.iter();
        self.writer.out.len() + strings.map(|(_, string)| string.len()).sum::<usize>()
    }

    /// Records that a command is about to change an open value, which may retain memory.
    fn mark_touched(&mut self, entry: &KeyEntry) {
        if let Some(value) = entry.boxed_in_memory()
            && value.is_walking()
        {
            let address = address_of(value);
            if self.touched.last() != Some(&address) {
                self.touched.push(address);
            }
        }
    }

    /// Reports the memory that the changed values now retain to the feed. Called after commands.
    pub(super) fn count_retained(&mut self, keyspace: &Keyspace) {
        for address in std::mem::take(&mut self.touched) {
            let feed = self.feed.clone();
            let open = self.find_open(|open| open.address == address);
            if let Some(open) = open
                && let Source::Live(db, key) = &open.source
                && let Some(value) = keyspace.find(*db, &Key::new(key)).and_then(KeyEntry::boxed)
            {
                open.keeps(&feed, value.walk_kept_bytes());
            }
        }
    }

    /// Whether changing or removing this entry may make the scan send or retain more.
    pub(super) fn would_retain(&self, entry: &KeyEntry) -> bool {
        entry.stamp() != self.stamp || entry.boxed_in_memory().is_some_and(Value::is_walking)
    }

    /// Called before bytes of an entry change in place: at most these, and others may be appended.
    #[cold]
    pub(super) fn before_bytes_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        bytes: Range<usize>,
        config: &Config,
        now: i64,
    ) {
        if entry.stamp() == self.stamp || self.feed.is_over() {
            return;
        }
        if !is_long_string(entry) {
            return self.before_change(db, entry, config, now);
        }
        let open = self.open_string(db, entry, config, now);
        let Payload::Bytes(string) = entry.payload() else {
            unreachable!("a long string is bytes")
        };
        // Bytes that were written, or were appended after the snapshot point, may change.
        let from = bytes.start.max(open.at) / BLOCK;
        let to = bytes.end.min(open.length).div_ceil(BLOCK);
        let mut copied = 0;
        for number in from..to {
            let block = &string[number * BLOCK..open.length.min((number + 1) * BLOCK)];
            open.blocks.entry(number).or_insert_with(|| {
                copied += block.len();
                block.into()
            });
        }
        let kept = open.kept + copied;
        let feed = self.feed.clone();
        if let Some(open) = self.live_string(db, entry.key()) {
            open.keeps(&feed, kept);
        }
        feed.on_copied(copied);
    }

    /// Called before the expiry of an entry changes. The bytes of a long string do not change.
    #[cold]
    pub(super) fn before_expiry_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        config: &Config,
        now: i64,
    ) {
        self.before_bytes_change(db, entry, 0..0, config, now);
    }

    /// Whether it is better to remove an entry whole than to change it in place.
    pub(super) fn wants_whole(&self, entry: &KeyEntry) -> bool {
        entry.stamp() != self.stamp && is_long_string(entry)
    }

    /// Takes a deleted entry, or returns it if the scan does not need it.
    #[cold]
    pub(super) fn release(
        &mut self,
        db: usize,
        mut entry: KeyEntry,
        config: &Config,
        now: i64,
    ) -> Option<KeyEntry> {
        if self.feed.is_over() {
            return Some(entry);
        }
        if entry.stamp() != self.stamp && is_long_string(&entry) {
            let feed = self.feed.clone();
            let open = self.open_string(db, &entry, config, now);
            let left = open.length - open.at;
            open.source = Source::KeptString(entry);
            open.keeps(&feed, feed.whole(left));
            return None;
        }
        if entry.stamp() != self.stamp {
            self.serialize_before_write(db, &mut entry, config, now);
        }
        let value = entry.boxed_in_memory()?;
        if !value.is_walking() {
            return Some(entry);
        }
        let address = address_of(value);
        let value = entry.take_boxed().expect("a boxed value was seen here");
        let (feed, bytes) = (self.feed.clone(), value.allocated(SIZE_SAMPLES));
        let open = self
            .find_open(|open| open.address == address)
            .expect("a value that is walked is on the list");
        open.source = Source::Kept(value);
        open.keeps(&feed, feed.whole(bytes));
        None
    }

    /// Called when two databases are swapped.
    pub(super) fn swapped(&mut self, a: usize, b: usize) {
        self.numbers.swap(a, b);
        let opens = self.open.iter_mut().chain(&mut self.current);
        for open in opens {
            if let Source::Live(db, _) | Source::LiveString(db, _) = &mut open.source {
                *db = match *db {
                    db if db == a => b,
                    db if db == b => a,
                    db => db,
                };
            }
        }
    }

    /// Called before a database is flushed: removes its open values from it.
    pub(super) fn before_flush(&mut self, keyspace: &mut Keyspace, db: usize) {
        if self.feed.is_over() {
            return; // open values may have been freed without notice after an abort
        }
        for open in self.open.iter_mut().chain(&mut self.current) {
            let (is_string, key) = match &open.source {
                Source::Live(of, key) if *of == db => (false, key),
                Source::LiveString(of, key) if *of == db => (true, key),
                _ => continue,
            };
            let mut entry = keyspace
                .remove(db, &Key::new(key))
                .expect("an open value is under its recorded name");
            open.source = if is_string {
                Source::KeptString(entry)
            } else {
                Source::Kept(entry.take_boxed().expect("an open value is in a box"))
            };
        }
    }

    /// Takes a flushed database; returns it if the scan has written it already.
    pub(super) fn flushed(&mut self, db: usize, content: Db) -> Option<Db> {
        match self.numbers[db].take() {
            Some(number)
                if number >= self.position.number && content.keys() > 0 && !self.feed.is_over() =>
            {
                self.flushed.push((number, content));
                None
            }
            _ => Some(content),
        }
    }

    // Serialization.

    /// Writes a small entry, or opens a large one. Not for long strings.
    fn serialize(&mut self, db: usize, entry: &mut KeyEntry, config: &Config, now: i64) {
        let stamp = self.stamp;
        debug_assert_ne!(entry.stamp(), stamp, "an entry is serialized once");
        if is_large(entry) {
            let head = self.head(db, entry, config, now);
            let key: Box<[u8]> = entry.key().into();
            if let Some(value) = entry.boxed_to_maintain() {
                value.begin_walk();
                let address = address_of(value);
                self.push_open(head, Source::Live(db, key), address);
            }
        } else {
            let number = self.numbers[db].expect("an unstamped entry is in a numbered database");
            self.write_whole(number, entry, config, now);
        }
        entry.set_stamp(stamp);
    }

    /// Writes a record of the database with this number.
    fn write_whole(&mut self, number: usize, entry: &KeyEntry, config: &Config, now: i64) {
        if entry.is_cold() {
            self.cold.push(number, entry, usage(entry, config, now));
        } else {
            self.select(number);
            let payload = begin_entry(&mut self.writer, entry, config, now);
            self.writer.value(&payload, |_| {});
        }
        self.keys += 1;
        self.flush_if(if self.cold.is_full() {
            0
        } else {
            self.chunk_bytes
        });
    }

    /// Writes the database of the next record.
    fn select(&mut self, number: usize) {
        if self.selected.replace(number) != Some(number) {
            self.writer.database(number);
        }
    }

    fn push_open(&mut self, head: Vec<u8>, source: Source, address: usize) {
        self.open.push_back(Open {
            head,
            head_sent: false,
            origin: self.shard,
            has_claim: false,
            source,
            address,
            at: 0,
            length: 0,
            blocks: BTreeMap::new(),
            kept: 0,
        });
    }

    /// Adds the long string of an unstamped entry to the open values.
    fn open_string(&mut self, db: usize, entry: &KeyEntry, config: &Config, now: i64) -> &mut Open {
        if self.live_string(db, entry.key()).is_none() {
            let head = self.head(db, entry, config, now);
            self.push_open(head, Source::LiveString(db, entry.key().into()), 0);
            let open = self.open.back_mut().expect("it was just pushed");
            open.length = length_of(entry);
        }
        self.live_string(db, entry.key())
            .expect("the string is open")
    }

    fn find_open(&mut self, is_it: impl Fn(&Open) -> bool) -> Option<&mut Open> {
        let mut opens = self.open.iter_mut().chain(&mut self.current);
        opens.find(|open| is_it(open))
    }

    fn live_string(&mut self, db: usize, key: &[u8]) -> Option<&mut Open> {
        self.find_open(|open| open.is_string(db, key))
    }

    /// Claims the output for the next open value.
    fn claim_next(&mut self) -> bool {
        self.open.front_mut().is_some_and(|open| {
            open.has_claim = open.has_claim || self.feed.claim(self.shard, open.origin);
            open.has_claim
        })
    }

    /// A record up to the first element, with its database.
    fn head(&mut self, db: usize, entry: &KeyEntry, config: &Config, now: i64) -> Vec<u8> {
        let number = self.numbers[db].expect("an unstamped entry is in a numbered database");
        let mut writer = new_writer(&self.feed, config);
        writer.database(number);
        begin_record(&mut writer, entry, config, now);
        writer.out
    }

    /// Sends the records in the buffer if some of them are cold.
    pub(super) fn flush_cold(&mut self) {
        if self.cold.memory() > 0 {
            self.flush_if(0);
        }
    }

    /// Sends the records in the buffer if they have at least `at_least` bytes.
    fn flush_if(&mut self, at_least: usize) {
        let strings: usize = self
            .writer
            .put_off
            .iter()
            .map(|(_, string)| string.len())
            .sum();
        if self.writer.out.len() + strings + self.cold.memory() >= at_least.max(1) {
            self.flush_to(self.shard);
        }
    }

    /// Sends the records in the buffer to the output of a shard.
    fn flush_to(&mut self, shard: usize) {
        self.selected = None;
        if self.cold.memory() > 0 {
            self.writer.out.shrink_to_fit(); // the queue is limited by length
        }
        self.feed.send(Chunk {
            shard,
            part: Part::Whole,
            long: None,
            bytes: std::mem::replace(
                &mut self.writer.out,
                Vec::with_capacity(self.chunk_bytes + 1024),
            ),
            strings: std::mem::take(&mut self.writer.put_off),
            cold: std::mem::take(&mut self.cold),
            keys: std::mem::take(&mut self.keys),
        });
    }

    // The scan.

    /// Continues while `more` returns true.
    pub(super) fn step(
        &mut self,
        keyspace: &mut Keyspace,
        config: &Config,
        now: i64,
        more: &mut dyn FnMut() -> bool,
    ) -> Progress {
        self.awaited = None;
        loop {
            if self.feed.is_over() {
                return Progress::Over;
            }
            if !self.feed.has_room(self.shard) || self.awaited.is_some() {
                return Progress::Waiting;
            }
            if let Some(open) = self.current.take() {
                self.current = self.continue_value(keyspace, open, config);
            } else if self.claim_next() {
                self.current = self.open.pop_front();
            } else if let Some((number, db)) = self.flushed.pop() {
                self.scan_flushed(number, db, config, now);
            } else if self.position.number == self.numbers.len() {
                if !self.open.is_empty() {
                    return Progress::Waiting;
                }
                self.flush_if(0);
                self.feed.end();
                return Progress::Over;
            } else if self.open.len() >= OPEN_MAX {
                return Progress::Waiting;
            } else {
                self.scan_bucket(keyspace, config, now);
            }
            if !more() {
                return Progress::Going;
            }
        }
    }

    /// Scans the next bucket of the keyspace.
    fn scan_bucket(&mut self, keyspace: &mut Keyspace, config: &Config, now: i64) {
        let number = self.position.number;
        let Some(db) = self.numbers.iter().position(|one| *one == Some(number)) else {
            return self.next_database(); // it was flushed
        };
        if self.position.cursor == 0 {
            match keyspace.next_used(db, self.position.table) {
                Some(table) => self.position.table = table,
                None => return self.scan_skipped(keyspace, db, config, now),
            }
        }
        let (table, cursor, stamp) = (self.position.table, self.position.cursor, self.stamp);
        let next = keyspace.scan_mut(db, table, cursor, |entry| {
            if entry.stamp() == stamp {
                return;
            }
            if entry.is_in_use() && is_large(entry) {
                self.position.skipped.push(entry.key().into());
            } else if !is_long_string(entry) {
                self.serialize(db, entry, config, now);
            } else {
                self.open_string(db, entry, config, now);
            }
        });
        self.position.cursor = next;
        if next == 0 {
            self.position.table += 1;
        }
    }

    /// Opens the next value that was skipped, or ends the database.
    fn scan_skipped(&mut self, keyspace: &mut Keyspace, db: usize, config: &Config, now: i64) {
        let Some(name) = self.position.skipped.pop() else {
            return self.next_database();
        };
        let key = Key::new(&name);
        match keyspace.find_to_move(db, &key) {
            Some(entry) if entry.stamp() == self.stamp || is_long_string(entry) => {} // a write has handled it
            Some(entry) if entry.is_in_use() => {
                self.awaited = Some(key.hashed());
                self.position.skipped.push(name);
            }
            Some(entry) => self.serialize(db, entry, config, now),
            None => {}
        }
    }

    fn next_database(&mut self) {
        self.position = Position {
            number: self.position.number + 1,
            ..Position::default()
        };
    }

    /// Writes some entries of a flushed database.
    fn scan_flushed(&mut self, number: usize, mut db: Db, config: &Config, now: i64) {
        let stamp = self.stamp;
        let done = db.drain_with(FLUSHED_BATCH, |mut entry| {
            if entry.stamp() != stamp {
                if is_large(&entry) || is_long_string(&entry) {
                    let mut writer = new_writer(&self.feed, config);
                    writer.database(number);
                    begin_record(&mut writer, &entry, config, now);
                    match entry.take_boxed() {
                        Some(mut value) => {
                            value.begin_walk();
                            let address = address_of(&value);
                            self.push_open(writer.out, Source::Kept(value), address);
                        }
                        None => {
                            let length = length_of(&entry);
                            self.push_open(writer.out, Source::KeptString(entry), 0);
                            let open = self.open.back_mut().expect("it was just pushed");
                            open.length = length;
                        }
                    }
                    return 1;
                }
                self.write_whole(number, &entry, config, now);
            }
            self.trash.extend(entry.take_unused());
            1
        });
        if !done {
            self.flushed.push((number, db));
        }
    }

    /// Sends the next piece of the open value for which the output is claimed; returns the value if it is not complete.
    fn continue_value(
        &mut self,
        keyspace: &mut Keyspace,
        mut open: Open,
        config: &Config,
    ) -> Option<Open> {
        if let Source::Live(db, name) = &open.source
            && let key = Key::new(name)
            && keyspace.find(*db, &key).is_some_and(KeyEntry::is_in_use)
        {
            self.awaited = Some(key.hashed());
            return Some(open);
        }
        let mut source = std::mem::replace(&mut open.source, Source::KeptBlocks);
        let over = match &mut source {
            Source::Live(db, key) => {
                let value = keyspace
                    .find_mut(*db, &Key::new(key))
                    .and_then(KeyEntry::boxed_to_maintain)
                    .expect("an open value is under its recorded name");
                assert!(value.is_walking(), "an open value is not replaced in place");
                let over = self.piece(value, &mut open, config, PIECE_ELEMENTS);
                if over {
                    self.trash.extend(value.end_walk(&Limits::of(config)));
                }
                over
            }
            Source::Kept(value) => self.piece(value, &mut open, config, PIECE_ELEMENTS),
            Source::LiveString(db, key) => {
                let entry = keyspace
                    .find_mut(*db, &Key::new(key))
                    .expect("an open value is under its recorded name");
                let over = self.string_piece(entry, &mut open);
                if over {
                    entry.set_stamp(self.stamp);
                }
                over
            }
            Source::KeptString(entry) => self.string_piece(entry, &mut open),
            Source::KeptBlocks => self.bytes_piece(&[], &mut open),
        };
        let kept = match &source {
            _ if over => 0,
            Source::Live(db, key) => {
                let value = keyspace.find(*db, &Key::new(key));
                let value = value.and_then(KeyEntry::boxed);
                value.map_or(0, Value::walk_kept_bytes)
            }
            Source::Kept(_) => open.kept,
            Source::LiveString(..) | Source::KeptBlocks => {
                open.blocks.values().map(|block| block.len()).sum()
            }
            Source::KeptString(_) => open.kept.min(open.length - open.at), // nothing if it was flushed
        };
        open.keeps(&self.feed, kept);
        if !over {
            open.source = source;
            return Some(open);
        }
        if let Source::Kept(mut value) = source {
            self.trash.extend(value.end_walk(&Limits::of(config)));
            self.trash.push(value);
        }
        None
    }

    /// Writes a piece of a value; true if it was the last.
    fn piece(
        &mut self,
        value: &mut Value,
        open: &mut Open,
        config: &Config,
        elements: usize,
    ) -> bool {
        let records = std::mem::take(&mut self.writer.out);
        let strings = std::mem::take(&mut self.writer.put_off);
        if !std::mem::replace(&mut open.head_sent, true) {
            self.writer.out = std::mem::take(&mut open.head);
        }
        let over = self.writer.walked(value, elements, &Limits::of(config));
        let bytes = std::mem::replace(&mut self.writer.out, records);
        let strings = std::mem::replace(&mut self.writer.put_off, strings);
        self.send_piece(open.origin, bytes, strings, None, over);
        over
    }

    fn string_piece(&mut self, entry: &KeyEntry, open: &mut Open) -> bool {
        match entry.payload() {
            Payload::Bytes(bytes) => self.bytes_piece(bytes, open),
            _ => unreachable!("a long string is bytes"),
        }
    }

    /// Sends a piece of a long string. Blocks that are not kept are taken from `string`.
    fn bytes_piece(&mut self, string: &[u8], open: &mut Open) -> bool {
        let mut bytes = Vec::with_capacity(CHUNK + 64);
        if !std::mem::replace(&mut open.head_sent, true) {
            bytes.append(&mut open.head);
        }
        let long = (bytes.len(), open.length);
        let end = (open.at + CHUNK).min(open.length);
        while open.at < end {
            let until = (open.at + BLOCK).min(end);
            match open.blocks.remove(&(open.at / BLOCK)) {
                Some(block) => bytes.extend_from_slice(&block),
                None => bytes.extend_from_slice(&string[open.at..until]),
            }
            open.at = until;
        }
        let over = end == open.length;
        self.send_piece(open.origin, bytes, Vec::new(), Some(long), over);
        over
    }

    fn send_piece(
        &mut self,
        shard: usize,
        bytes: Vec<u8>,
        strings: Vec<(usize, Box<[u8]>)>,
        long: Option<(usize, usize)>,
        over: bool,
    ) {
        self.feed.send(Chunk {
            shard,
            part: if over { Part::Last } else { Part::Piece },
            long,
            bytes,
            strings,
            cold: ColdKeys::default(),
            keys: over.into(),
        });
    }

    // Termination.

    /// Aborts a scan, or ends a complete one; returns what takes time to free.
    pub(super) fn end(
        mut self: Box<Self>,
        keyspace: &mut Keyspace,
        config: &Config,
    ) -> (Vec<Box<Value>>, Vec<Db>) {
        for open in self.open.drain(..).chain(self.current.take()) {
            match open.source {
                Source::Live(db, key) => {
                    let value = keyspace
                        .find_mut(db, &Key::new(&key))
                        .and_then(KeyEntry::boxed_to_maintain);
                    if let Some(value) = value {
                        self.trash.extend(value.end_walk(&Limits::of(config)));
                    }
                }
                Source::Kept(mut value) => {
                    self.trash.extend(value.end_walk(&Limits::of(config)));
                    self.trash.push(value);
                }
                Source::LiveString(..) | Source::KeptString(_) | Source::KeptBlocks => {}
            }
        }
        let dbs = self.flushed.drain(..).map(|(_, db)| db).collect();
        (std::mem::take(&mut self.trash), dbs)
    }

    /// Takes the values that are no longer needed and take time to free.
    pub(super) fn take_trash(&mut self) -> Vec<Box<Value>> {
        std::mem::take(&mut self.trash)
    }
}

/// A writer of records for a feed.
fn new_writer(feed: &Feed, config: &Config) -> Writer {
    Writer::new(config.rdbcompression)
        .speaking(feed.dialect)
        .for_snapshot()
}

/// Begins a record, and returns its value.
fn begin_entry<'a>(
    writer: &mut Writer,
    entry: &'a KeyEntry,
    config: &Config,
    now: i64,
) -> Payload<'a, Value> {
    let payload = entry.payload();
    let kind = writer.own_type_of(&payload);
    writer.entry(
        entry.key(),
        kind,
        entry.expire_at(),
        usage(entry, config, now),
    );
    payload
}

/// Writes a record up to its value's first element, or a string's length.
fn begin_record(writer: &mut Writer, entry: &KeyEntry, config: &Config, now: i64) {
    let payload = begin_entry(writer, entry, config, now);
    if let Payload::Boxed(value) = payload {
        writer.begin_walked(value);
    }
}
