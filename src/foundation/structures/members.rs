//! The members of a big set, or the fields of a big hash: a table, and its walk against a cut while one is under way.
//!
//! `Members::begin_walk` fixes a cut; `Members::walk_step` then gives every element *as it was at the cut*, once, in no
//! order, while writes go on in between. The walk is a scan (`table.rs`), whose cursor tells of any key whether it has
//! been passed. An element that was there at the cut and is not passed yet is kept when it is removed or gets another
//! value, and given with the next step. What has come since stands in `newer` by name, for as long as it lies ahead of the
//! scan, which passes over it. So the memory a walk takes is that of the writes during it, never of the whole.
//!
//! Fields of a hash may have a time at which they expire; `times.rs` knows where to look for those. Like a walk, that lies beside
//! the table, so that a table without either has one word for both.
//!
//! Everything that reads goes to the table straight; whatever changes it goes through here. Rejected: a mark in each
//! element, which takes time to make alike before the next walk.

mod memory;

use std::collections::HashSet;
use std::ops::Deref;

use super::blob::Blob;
use super::table::{self, Element, Entry, Table, position_of};
use super::times::{NEVER, Times};
use crate::base::hash::hash;

/// What the name of a newer element costs beside its bytes.
const NAME_BYTES: usize = 48;

/// A table of blobs that can be walked against a cut; see the head of the file.
#[derive(Default)]
pub struct Members {
    table: Table<Blob>,
    beside: Option<Box<Beside>>,
}

/// What few tables have.
#[derive(Default)]
struct Beside {
    walk: Option<Walk>,
    times: Times,
}

#[derive(Default)]
struct Walk {
    cursor: u64,
    /// The scan has come round.
    is_round: bool,
    /// Elements of the cut still to be given.
    left: usize,
    /// Elements of the cut that are in the table no more, or with another value.
    kept: Vec<Blob>,
    /// What stands ahead of the scan and has come since the cut.
    newer: HashSet<Box<[u8]>>,
    /// Bytes of both.
    kept_bytes: usize,
    /// At the cut fields had times, none of them before this one.
    earliest: Option<i64>,
}

impl Walk {
    fn is_ahead(&self, hash: u64) -> bool {
        !self.is_round && !table::walked(self.cursor, hash)
    }

    /// An element that was not there is about to come.
    fn before_insert(&mut self, hash: u64, key: &[u8]) {
        if self.is_ahead(hash) && self.newer.insert(key.into()) {
            self.kept_bytes += NAME_BYTES + key.len();
        }
    }

    fn keep(&mut self, blob: Blob) {
        self.kept_bytes += blob.allocated() + size_of::<Blob>();
        self.kept.push(blob);
    }

    /// Whether an element belongs to the cut and has not been given. It has been taken out or is about to change.
    fn is_owed(&mut self, key: &[u8], hash: u64) -> bool {
        if !self.is_ahead(hash) {
            return false;
        }
        let is_newer = self.newer.remove(key);
        if is_newer {
            self.kept_bytes -= NAME_BYTES + key.len();
        }
        !is_newer
    }

    fn after_removal(&mut self, blob: Blob, hash: u64) {
        if self.is_owed(blob.key(), hash) {
            self.keep(blob);
        }
    }

    fn before_change(&mut self, blob: &Blob, hash: u64) {
        if self.is_owed(blob.key(), hash) {
            self.keep(blob.copy());
        }
        self.before_insert(hash, blob.key());
    }
}

impl Deref for Members {
    type Target = Table<Blob>;

    #[inline]
    fn deref(&self) -> &Table<Blob> {
        &self.table
    }
}

impl From<Table<Blob>> for Members {
    fn from(table: Table<Blob>) -> Self {
        Members {
            table,
            beside: None,
        }
    }
}

impl Members {
    /// None at all.
    pub fn new() -> Self {
        Self::default()
    }

    /// See [`Table::grow_to`].
    pub fn grow_to(&mut self, buckets: u32) {
        self.table.grow_to(buckets);
    }

    /// Adds an element unless its key is there; true if it was not.
    #[inline]
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> bool {
        let hash = hash(key);
        match self.table.entry(hash, key) {
            Entry::Found(_) => false,
            Entry::Vacant(vacant) => {
                if let Some(beside) = &mut self.beside {
                    beside.before_insert(hash, key);
                }
                vacant.insert(Blob::new(key, value));
                true
            }
        }
    }

    /// Gives a key a value; true if the key is new. A time goes.
    #[inline]
    pub fn set(&mut self, key: &[u8], value: &[u8]) -> bool {
        let hash = hash(key);
        match self.table.entry(hash, key) {
            Entry::Found(mut found) => {
                if let Some(beside) = &mut self.beside {
                    beside.before_change(found.get(), hash, None, 0);
                }
                found.get_mut().set_value(value);
                false
            }
            Entry::Vacant(vacant) => {
                if let Some(beside) = &mut self.beside {
                    beside.before_insert(hash, key);
                }
                vacant.insert(Blob::new(key, value));
                true
            }
        }
    }

    /// Gives a key a value and a time, or none; true if the key is new.
    pub fn set_until(&mut self, key: &[u8], value: &[u8], time: Option<i64>) -> bool {
        let is_new = self.set(key, value);
        if time.is_some() {
            self.set_time(key, time);
        }
        is_new
    }

    /// Sets or removes the time of an element; false if there is none.
    pub fn set_time(&mut self, key: &[u8], time: Option<i64>) -> bool {
        let (hash, elements) = (hash(key), self.table.len());
        let Some(mut found) = self.table.found(hash, key) else {
            return false;
        };
        if time.is_some() || found.get().time().is_some() {
            let beside = self.beside.get_or_insert_default();
            beside.before_change(found.get(), hash, time, elements);
            found.get_mut().set_time(time);
        }
        true
    }

    /// Removes an element; false if there is none.
    #[inline]
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let hash = hash(key);
        match self.table.remove(hash, key) {
            None => false,
            Some(blob) => {
                if let Some(beside) = &mut self.beside {
                    beside.after_removal(blob, hash);
                }
                true
            }
        }
    }

    /// When elements expire, if any does.
    #[inline]
    pub fn times(&self) -> Option<&Times> {
        let times = &self.beside.as_ref()?.times;
        (!times.is_empty()).then_some(times)
    }

    /// How many elements are here whose time has come.
    pub fn count_due(&self, now: i64) -> usize {
        let mut count = 0;
        let ranges = self
            .times()
            .into_iter()
            .flat_map(|times| times.all_due(now));
        for (start, end) in ranges {
            let mut cursor = start;
            loop {
                cursor = self.table.scan(cursor, |blob| {
                    let is_due = blob.time().is_some_and(|time| time <= now);
                    count += usize::from(is_due && position_of(blob.hash()) < end);
                });
                if cursor == 0 || cursor >= end {
                    break;
                }
            }
        }
        count
    }

    /// Looks for elements whose time has come, and gives their keys. Ends when `budget` elements have been looked at, which the
    /// last range of them may overdraw; true when there was no more to look for.
    pub fn look_for_due(&mut self, now: i64, budget: usize, mut give: impl FnMut(&[u8])) -> bool {
        let times = self.beside.as_mut().map(|beside| &mut beside.times);
        let Some(times) = times.filter(|times| !times.is_empty()) else {
            return true;
        };
        times.fit(self.table.len()); // elements without a time may have come since
        let mut seen = 0;
        while let Some((range, start, end)) = times.due(now) {
            if seen >= budget {
                return false;
            }
            let (mut cursor, mut earliest) = (start, NEVER);
            loop {
                cursor = self.table.scan(cursor, |blob| {
                    seen += 1;
                    match blob.time() {
                        Some(time) if time <= now => give(blob.key()),
                        Some(time) => earliest = earliest.min(time),
                        None => {}
                    }
                });
                if cursor == 0 || cursor >= end {
                    break;
                }
            }
            times.settle(range, earliest);
        }
        true
    }

    /// Removes an element drawn with numbers from `supply`; its key.
    pub fn pop_random(&mut self, supply: &mut impl FnMut() -> u64) -> Option<Vec<u8>> {
        let key = self.table.random(supply)?.key().to_vec();
        self.remove(&key);
        Some(key)
    }

    /// Drops up to `budget` elements; whether any are left. For what nobody can reach any more: a walk goes with it.
    pub fn drain_some(&mut self, budget: usize) -> bool {
        self.beside = None;
        self.table.drain_some(budget)
    }

    /// Fixes a cut: the walk will give the elements that are here now.
    ///
    /// # Panics
    /// If a walk is under way.
    pub fn begin_walk(&mut self) {
        let earliest = self.times().map(Times::earliest);
        let walk = &mut self.beside.get_or_insert_default().walk;
        assert!(walk.is_none(), "one walk at a time");
        *walk = Some(Walk {
            left: self.table.len(),
            earliest,
            ..Walk::default()
        });
    }

    /// Whether a walk is under way.
    #[inline]
    pub fn is_walking(&self) -> bool {
        self.walk().is_some()
    }

    #[inline]
    fn walk(&self) -> Option<&Walk> {
        self.beside.as_ref()?.walk.as_ref()
    }

    /// Whether elements had times at the cut of the walk that is under way: a moment before which none of them was.
    pub fn walk_earliest(&self) -> Option<i64> {
        self.walk()?.earliest
    }

    /// Bytes that are kept only because of a walk.
    pub fn walk_kept_bytes(&self) -> usize {
        self.walk().map_or(0, |walk| walk.kept_bytes)
    }

    /// Gives a walk up.
    pub fn end_walk(&mut self) {
        if let Some(beside) = &mut self.beside {
            beside.walk = None;
            if beside.times.is_empty() {
                self.beside = None;
            }
        }
    }

    /// Restores the elements to those of the cut, of which the walk must not have given any yet.
    pub fn rollback(&mut self) {
        let Some(walk) = self.beside.as_mut().and_then(|beside| beside.walk.take()) else {
            return;
        };
        assert!(
            walk.cursor == 0 && !walk.is_round,
            "a walk that has begun has freed what it gave"
        );
        for name in walk.newer {
            self.remove(&name);
        }
        for blob in walk.kept {
            let (hash, elements) = (blob.hash(), self.table.len() + 1);
            if let (Some(beside), time @ Some(_)) = (&mut self.beside, blob.time()) {
                beside.times.change(position_of(hash), None, time, elements);
            }
            self.table.insert(hash, blob);
        }
        self.end_walk();
    }

    /// Gives some `budget` elements of the cut. True when all have been given (or no walk was under way).
    pub fn walk_step(&mut self, budget: usize, mut give: impl FnMut(&Blob)) -> bool {
        let Some(mut walk) = self.beside.as_mut().and_then(|beside| beside.walk.take()) else {
            return true;
        };
        let mut given = 0;
        while given < budget {
            if let Some(blob) = walk.kept.pop() {
                walk.kept_bytes -= blob.allocated() + size_of::<Blob>();
                give(&blob);
                given += 1;
                walk.left -= 1;
                continue;
            }
            if walk.is_round {
                assert_eq!(walk.left, 0, "a walk gives what was there at the cut");
                self.end_walk();
                return true;
            }
            let Walk {
                cursor,
                left,
                newer,
                kept_bytes,
                ..
            } = &mut walk;
            let passed = &mut given;
            *cursor = self.table.scan(*cursor, |blob| {
                if !newer.is_empty() && newer.remove(blob.key()) {
                    *kept_bytes -= NAME_BYTES + blob.key().len();
                } else {
                    give(blob);
                    *left -= 1;
                }
                *passed += 1;
            });
            given += 1; // an empty bucket costs something too
            if walk.cursor == 0 {
                walk.is_round = true;
                assert!(walk.newer.is_empty(), "nothing lies ahead any more");
            }
        }
        self.beside.get_or_insert_default().walk = Some(walk);
        false
    }

    /// A second, independent instance; a walk stays with the original.
    #[must_use]
    pub fn copy(&self) -> Self {
        let mut copy = Members::from(Table::of_distinct(self.table.iter().map(Blob::copy)));
        if let Some(times) = self.times() {
            copy.beside.get_or_insert_default().times = times.clone();
        }
        copy
    }

    /// Verifies the table, and that what is known of times is so.
    ///
    /// # Panics
    /// If something is not so.
    pub fn check(&self) {
        self.table.check();
        let timed = self.iter().filter_map(|blob| Some((blob, blob.time()?)));
        let (times, mut count) = (self.times().cloned().unwrap_or_default(), 0);
        for (blob, time) in timed {
            assert!(times.earliest_at(position_of(blob.hash())) <= time);
            assert!(times.earliest() <= time);
            count += 1;
        }
        assert_eq!(count, times.len());
    }
}

impl Beside {
    /// An element that was not there is about to come, without a time.
    #[cold]
    fn before_insert(&mut self, hash: u64, key: &[u8]) {
        if let Some(walk) = &mut self.walk {
            walk.before_insert(hash, key);
        }
    }

    /// An element, one of so many, is about to get another value and another time.
    #[cold]
    fn before_change(&mut self, blob: &Blob, hash: u64, time: Option<i64>, elements: usize) {
        if let Some(walk) = &mut self.walk {
            walk.before_change(blob, hash);
        }
        let old = blob.time();
        if old.is_some() || time.is_some() {
            self.times.change(position_of(hash), old, time, elements);
        }
    }

    #[cold]
    fn after_removal(&mut self, blob: Blob, hash: u64) {
        if let Some(time) = blob.time() {
            self.times.change(position_of(hash), Some(time), None, 0);
        }
        if let Some(walk) = &mut self.walk {
            walk.after_removal(blob, hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;
    use std::collections::BTreeMap;

    #[test]
    fn a_walk_with_writes_between_gives_each_element_of_the_cut_once() {
        let mut random = Random::new(4711);
        for round in 0..200 {
            let mut members = Members::new();
            let name = |n: u64| format!("member:{n}").into_bytes();
            for _ in 0..random.below(800) {
                members.set(&name(random.below(1000)), &name(random.below(50)));
            }
            if round % 2 == 0 {
                for _ in 0..random.below(300) {
                    members.set_time(&name(random.below(1000)), Some(random.below(99) as i64));
                }
            }
            let expected: BTreeMap<Vec<u8>, (Vec<u8>, Option<i64>)> = members
                .iter()
                .map(|blob| (blob.key().to_vec(), (blob.value().to_vec(), blob.time())))
                .collect();
            let mut seen = BTreeMap::new();
            members.begin_walk();
            // Some rounds have far more writes than steps, so that the table grows and shrinks a lot.
            let writes = [3, 30, 400][round % 3];
            loop {
                for _ in 0..random.below(writes) {
                    let key = name(random.below(1000));
                    match random.below(7) {
                        0 => drop(members.remove(&key)),
                        1 => drop(members.add(&key, b"added")),
                        2 => drop(members.pop_random(&mut || random.next_u64())),
                        3 => drop(members.set_time(&key, Some(random.below(99) as i64))),
                        4 => drop(members.set_time(&key, None)),
                        _ => drop(members.set(&key, &name(random.below(50)))),
                    }
                }
                let over = members.walk_step(1 + random.below(40) as usize, |blob| {
                    let old =
                        seen.insert(blob.key().to_vec(), (blob.value().to_vec(), blob.time()));
                    assert_eq!(old, None, "given twice");
                });
                if over {
                    break;
                }
            }
            assert_eq!(seen, expected);
            assert!(!members.is_walking());
            members.check();
        }
    }

    #[test]
    fn elements_whose_time_has_come_are_found_and_no_others() {
        let mut random = Random::new(815);
        for elements in [1, 10, 700, 30_000] {
            let (mut members, mut times) = (Members::new(), BTreeMap::new());
            let name = |n: u64| format!("field:{n}").into_bytes();
            for n in 0..elements {
                members.set(&name(n), b"v");
            }
            for _ in 0..2 * elements {
                let n = random.below(elements);
                let time = (random.below(4) != 0).then(|| random.below(1000) as i64);
                assert!(members.set_time(&name(n), time));
                match time {
                    Some(time) => drop(times.insert(name(n), time)),
                    None => drop(times.remove(&name(n))),
                }
            }
            members.check();
            assert_eq!(members.times().map_or(0, Times::len), times.len());
            for now in [0, 10, 11, 500, 2000] {
                let mut due = Vec::new();
                let mut steps = 1;
                let counted = members.count_due(now);
                while !members.look_for_due(now, 100, |key| due.push(key.to_vec())) {
                    steps += 1;
                }
                assert!(
                    now < 500 || steps as u64 >= elements / 2000,
                    "in small steps"
                );
                let expected: Vec<_> = times.extract_if(.., |_, time| *time <= now).collect();
                due.sort();
                due.dedup();
                assert_eq!(due.len(), counted);
                assert!(due.iter().eq(expected.iter().map(|(key, _)| key)));
                due.iter().for_each(|key| assert!(members.remove(key)));
                assert!(members.look_for_due(now, 100, |_| panic!("all are gone")));
                members.check();
            }
            assert!(members.times().is_none());
        }
    }

    #[test]
    fn a_search_is_short_however_many_elements_without_a_time_have_come() {
        let mut members = Members::new();
        let name = |n: u64| format!("field:{n}").into_bytes();
        for n in 0..100 {
            members.set_until(&name(n), b"v", Some(5));
        }
        for n in 100..50_000 {
            members.set(&name(n), b"v");
        }
        let (mut due, mut steps) = (HashSet::new(), 1);
        while !members.look_for_due(5, 100, |key| due.extend([key.to_vec()])) {
            steps += 1;
        }
        assert_eq!(due.len(), 100);
        assert!(steps > 30, "{steps} steps");
    }

    #[test]
    fn searches_go_round_when_there_is_always_more_to_find() {
        let mut members = Members::new();
        for n in 0..30_000 {
            members.set_until(format!("field:{n}").as_bytes(), b"v", Some(5));
        }
        let mut seen = HashSet::new();
        for _ in 0..300 {
            let mut due = Vec::new();
            members.look_for_due(5, 100, |key| due.push(key.to_vec()));
            for key in due {
                members.set_time(&key, Some(4)); // it is due again at once
                seen.insert(key);
            }
        }
        assert_eq!(seen.len(), 30_000);
    }

    #[test]
    fn what_has_changed_since_a_cut_can_be_taken_back() {
        let mut random = Random::new(8);
        let name = |n: u64| format!("member:{n}").into_bytes();
        let all = |members: &Members| -> BTreeMap<Vec<u8>, (Vec<u8>, Option<i64>)> {
            let pair = |blob: &Blob| (blob.key().to_vec(), (blob.value().to_vec(), blob.time()));
            members.iter().map(pair).collect()
        };
        let mut members = Members::new();
        for _ in 0..300 {
            for _ in 0..random.below(60) {
                let time = (random.below(3) == 0).then(|| random.below(1000) as i64);
                members.set_until(&name(random.below(400)), b"kept", time);
            }
            let expected = all(&members);
            members.begin_walk();
            for _ in 0..random.below(300) {
                let key = name(random.below(500));
                match random.below(5) {
                    0 => drop(members.remove(&key)),
                    1 => drop(members.add(&key, b"added")),
                    4 => drop(members.set_time(&key, Some(random.below(1000) as i64))),
                    2 => drop(members.pop_random(&mut || random.next_u64())),
                    _ => drop(members.set(&key, &name(random.below(50)))),
                }
            }
            members.rollback();
            members.check();
            assert_eq!(all(&members), expected);
            assert!(!members.is_walking());
        }
    }

    #[test]
    fn what_a_walk_keeps_is_counted_down_to_nothing() {
        let mut members = Members::new();
        for n in 0..1000 {
            members.add(format!("{n}:with some length").as_bytes(), b"v");
        }
        members.begin_walk();
        for n in 0..500 {
            members.remove(format!("{n}:with some length").as_bytes());
            members.set(format!("{}:with some length", n + 500).as_bytes(), b"w");
        }
        assert!(members.walk_kept_bytes() > 1000 * 20);
        while !members.walk_step(64, |_| {}) {
            let walk = members.walk().unwrap();
            let names: usize = walk.newer.iter().map(|name| NAME_BYTES + name.len()).sum();
            let kept: usize = walk.kept.iter().map(|blob| blob.allocated() + 8).sum();
            assert_eq!(walk.kept_bytes, names + kept);
        }
        assert_eq!(members.walk_kept_bytes(), 0);
    }
}
