//! The small form of a hash with fields that expire: one row of field, value, time, field, value, time, and so on.
//!
//! The row is that of Redis 7.4, byte for byte, so that it goes into snapshots as it is, and in its order, which HGETALL shows:
//! fields by their times, then those without one (their time is 0) as they came.

use super::is_there;
use crate::structures::blob::TIME_MAX;
use crate::structures::listpack::{Item, Listpack, Needle, Pos, TextBuffer};
use crate::structures::times::NEVER;

/// What stands in the row for a field that does not expire.
const NONE: i64 = 0;

/// See the head of the file.
#[derive(Clone)]
pub struct Timed(pub(super) Listpack);

/// A field with its value and its time.
type Entry<'a> = (Item<'a>, Item<'a>, Option<i64>);

pub(super) fn time_of(item: Item<'_>) -> Option<i64> {
    match item {
        Item::Int(time) if time != NONE => Some(time),
        _ => None,
    }
}

impl Timed {
    /// Nothing yet.
    pub fn new() -> Self {
        Timed(Listpack::new())
    }

    /// The fields of a row of pairs, none of which expires.
    pub fn from_pairs(pairs: &Listpack) -> Self {
        let mut row = Listpack::new();
        let mut items = pairs.iter();
        while let (Some(field), Some(value)) = (items.next(), items.next()) {
            row.push_item(field);
            row.push_item(value);
            row.push_item(Item::Int(NONE));
        }
        Timed(row)
    }

    /// The row, as it goes into a snapshot.
    pub fn row(&self) -> &Listpack {
        &self.0
    }

    /// Number of fields.
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len() / 3
    }

    /// Whether there are no fields.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The time of the field that expires first, or [`NEVER`].
    #[inline]
    pub fn earliest(&self) -> i64 {
        let pos = self.0.first();
        if pos == self.0.end() {
            return NEVER;
        }
        time_of(self.0.at(self.time_at(pos))).unwrap_or(NEVER)
    }

    /// Where the time of the field at `pos` stands.
    fn time_at(&self, pos: Pos) -> Pos {
        self.0.after(self.0.after(pos))
    }

    fn find(&self, field: &[u8]) -> Option<Pos> {
        self.0.find(&Needle::new(field), self.0.first(), 2)
    }

    /// The entry at `pos`, which is a field's.
    fn at(&self, pos: Pos) -> Entry<'_> {
        let value = self.0.after(pos);
        let time = self.0.after(value);
        (self.0.at(pos), self.0.at(value), time_of(self.0.at(time)))
    }

    /// A field's value, and its time.
    pub fn get(&self, field: &[u8]) -> Option<(Item<'_>, Option<i64>)> {
        let (_, value, time) = self.at(self.find(field)?);
        Some((value, time))
    }

    /// The entry of this number.
    pub fn nth(&self, number: usize) -> Option<Entry<'_>> {
        Some(self.at(self.0.seek(3 * number as i64)?))
    }

    /// All fields, in the order of the row.
    pub fn iter(&self) -> impl Iterator<Item = Entry<'_>> + Clone {
        let mut items = self.0.iter();
        std::iter::from_fn(move || Some((items.next()?, items.next()?, time_of(items.next()?))))
    }

    /// Whether a field and value of so many bytes together still go in.
    pub fn has_room(&self, added: usize) -> bool {
        self.0.has_room(added)
    }

    /// Gives a field a value and a time, or none; true if the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], time: Option<i64>) -> bool {
        let found = self.find(field);
        if let Some(pos) = found {
            let value_at = self.0.after(pos);
            if time_of(self.0.at(self.0.after(value_at))) == time {
                self.0.replace(value_at, value);
                return false;
            }
            self.0.remove_at(pos, 3);
        }
        self.put(field, value, time);
        found.is_none()
    }

    /// Sets or removes the time of a field; false if there is none.
    pub fn set_time(&mut self, field: &[u8], time: Option<i64>) -> bool {
        let Some(pos) = self.find(field) else {
            return false;
        };
        let (_, value, old) = self.at(pos);
        if old != time {
            let mut buffer = TextBuffer::new();
            let value = value.text(&mut buffer).to_vec();
            self.0.remove_at(pos, 3);
            self.put(field, &value, time);
        }
        true
    }

    /// Adds a field that is not there.
    fn put(&mut self, field: &[u8], value: &[u8], time: Option<i64>) {
        let pos = match time {
            Some(time) => self.place_of(time),
            None => self.0.end(),
        };
        let needles = [
            Needle::new(field),
            Needle::new(value),
            Needle::from_item(Item::Int(time.unwrap_or(NONE))),
        ];
        self.0.insert_all(pos, &needles);
    }

    /// Where a field with this time belongs: behind those with the same.
    fn place_of(&self, time: i64) -> Pos {
        assert!(
            (1..=TIME_MAX).contains(&time),
            "a time that the row can hold"
        );
        // With a constant TTL, each field expires after all earlier ones.
        let latest = self.0.last().and_then(|pos| time_of(self.0.at(pos)));
        if latest.is_some_and(|it| it <= time) {
            return self.0.end();
        }
        let mut pos = self.0.first();
        while pos != self.0.end() {
            let time_at = self.time_at(pos);
            if time_of(self.0.at(time_at)).is_none_or(|other| other > time) {
                break;
            }
            pos = self.0.after(time_at);
        }
        pos
    }

    /// Removes a field; false if there was none.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self.find(field) {
            Some(pos) => {
                self.0.remove_at(pos, 3);
                true
            }
            None => false,
        }
    }

    /// Removes the first fields whose time has come, at most `most` of them, and adds their names to `names`.
    pub fn take_due(&mut self, now: i64, most: usize, names: &mut Vec<Box<[u8]>>) {
        let before = names.len();
        let due = self.iter().take_while(|entry| !is_there(entry.2, now));
        names.extend(due.take(most).map(|entry| entry.0.to_vec().into()));
        self.0.remove_at(self.0.first(), 3 * (names.len() - before));
    }

    /// Bytes allocated.
    pub fn allocated(&self) -> usize {
        self.0.allocated()
    }

    /// Verifies the row and its order.
    ///
    /// # Panics
    /// If something is not so.
    pub fn check(&self) {
        self.0.check();
        assert!(
            self.0.len().is_multiple_of(3),
            "a field has a value and a time"
        );
        let times: Vec<i64> = self.iter().map(|entry| entry.2.unwrap_or(NEVER)).collect();
        assert!(
            times.is_sorted(),
            "fields stand in the order of their times"
        );
    }
}

impl Default for Timed {
    fn default() -> Self {
        Self::new()
    }
}
