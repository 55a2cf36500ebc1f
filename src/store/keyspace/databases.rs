//! The array of a shard's databases, and what is known about all of them together.
//!
//! Each iteration of the event loop publishes the key counts and asks for the earliest deadline. For the first databases, it reads
//! each of them. A server may have thousands more, so those are summarized: any mutable access marks the database, and only marked
//! ones are read again. With the default number of databases there is no summary, and an access costs one comparison.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;
use std::ops::{Deref, Index, IndexMut};

use super::db::Db;
use super::evict::EvictionScope;
use slotwise_foundation::structures::times::NEVER;

/// The databases below this number are read each time. It is the default of `databases`.
pub const SCANNED_DATABASES: usize = 16;

/// See the module documentation.
pub(super) struct Databases {
    all: Vec<Db>,
    summary: Option<Box<RefCell<Summary>>>,
}

/// The totals of the databases from [`SCANNED_DATABASES`] on.
#[derive(Default)]
struct Summary {
    /// What each database has contributed, by its number.
    parts: Vec<Part>,
    keys: usize,
    expires: usize,
    /// The earliest deadline of each database that has one, with its number.
    deadlines: BTreeSet<(i64, usize)>,
    /// The databases whose parts may be out of date.
    stale: Vec<usize>,
    /// The databases that may have changed since the last [`Databases::take_changed`].
    changed: Vec<usize>,
}

#[derive(Clone, Default)]
struct Part {
    keys: usize,
    expires: usize,
    deadline: Option<i64>,
    is_stale: bool,
    is_changed: bool,
}

impl Summary {
    fn mark(&mut self, number: usize) {
        let part = &mut self.parts[number];
        if !std::mem::replace(&mut part.is_stale, true) {
            self.stale.push(number);
        }
        if !std::mem::replace(&mut part.is_changed, true) {
            self.changed.push(number);
        }
    }

    fn refresh(&mut self, databases: &[Db]) {
        while let Some(number) = self.stale.pop() {
            let db = &databases[number];
            let part = &mut self.parts[number];
            self.keys = self.keys - part.keys + db.keys();
            self.expires = self.expires - part.expires + db.expires();
            let deadline = Some(earliest_deadline(db)).filter(|deadline| *deadline != NEVER);
            if deadline != part.deadline {
                if let Some(old) = part.deadline {
                    self.deadlines.remove(&(old, number));
                }
                self.deadlines.extend(deadline.map(|new| (new, number)));
            }
            part.keys = db.keys();
            part.expires = db.expires();
            part.deadline = deadline;
            part.is_stale = false;
        }
    }
}

fn earliest_deadline(db: &Db) -> i64 {
    match db.keys() {
        0 => NEVER,
        _ => db.earliest_expiry().min(db.earliest_field_expiry()),
    }
}

impl Databases {
    /// Empty databases. They count as changed, because they may replace others whose counts have been published.
    pub fn new(count: usize) -> Self {
        let summary = (count > SCANNED_DATABASES).then(|| Summary {
            parts: vec![Part::default(); count],
            ..Summary::default()
        });
        let mut databases = Databases {
            all: (0..count).map(|_| Db::default()).collect(),
            summary: summary.map(|summary| Box::new(RefCell::new(summary))),
        };
        databases.mark_all();
        databases
    }

    /// All databases, to change them.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Db> {
        self.mark_all();
        self.all.iter_mut()
    }

    /// A database to change, if there is one with this number.
    #[inline]
    pub fn get_mut(&mut self, number: usize) -> Option<&mut Db> {
        (number < self.all.len()).then(|| &mut self[number])
    }

    /// Exchanges two databases.
    pub fn swap(&mut self, first: usize, second: usize) {
        self.mark(first);
        self.mark(second);
        self.all.swap(first, second);
    }

    /// The number of keys that are in an eviction scope, hidden ones included.
    pub fn population(&self, scope: EvictionScope) -> usize {
        let scanned: usize = self.scanned().map(|db| db.population(scope)).sum();
        let summarized = self.summary().map_or(0, |summary| match scope {
            EvictionScope::All => summary.keys,
            EvictionScope::Volatile => summary.expires,
        });
        scanned + summarized
    }

    /// A time before which no key or hash field expires, apart from those in hidden slots.
    pub fn earliest_deadline(&self) -> i64 {
        let summarized = self
            .summary()
            .and_then(|summary| Some(summary.deadlines.first()?.0));
        let deadlines = self.scanned().map(earliest_deadline).chain(summarized);
        deadlines.min().unwrap_or(NEVER)
    }

    /// The number of a database from [`SCANNED_DATABASES`] on that may have changed since it was last returned.
    #[inline]
    pub fn take_changed(&self) -> Option<usize> {
        let mut summary = self.summary.as_ref()?.borrow_mut();
        let number = summary.changed.pop()?;
        summary.parts[number].is_changed = false;
        Some(number)
    }

    fn scanned(&self) -> impl Iterator<Item = &Db> {
        self.all.iter().take(SCANNED_DATABASES)
    }

    /// The up-to-date summary, if there is one.
    fn summary(&self) -> Option<RefMut<'_, Summary>> {
        let mut summary = self.summary.as_ref()?.borrow_mut();
        summary.refresh(&self.all);
        Some(summary)
    }

    #[inline]
    fn mark(&mut self, number: usize) {
        if number >= SCANNED_DATABASES {
            self.mark_summarized(number);
        }
    }

    #[cold]
    #[inline(never)]
    fn mark_summarized(&mut self, number: usize) {
        let summary = self.summary.as_mut().expect("the database exists");
        summary.get_mut().mark(number);
    }

    fn mark_all(&mut self) {
        (SCANNED_DATABASES..self.all.len()).for_each(|number| self.mark_summarized(number));
    }
}

impl Deref for Databases {
    type Target = [Db];

    #[inline]
    fn deref(&self) -> &[Db] {
        &self.all
    }
}

impl Index<usize> for Databases {
    type Output = Db;

    #[inline]
    fn index(&self, number: usize) -> &Db {
        &self.all[number]
    }
}

impl IndexMut<usize> for Databases {
    #[inline]
    fn index_mut(&mut self, number: usize) -> &mut Db {
        self.mark(number);
        &mut self.all[number]
    }
}
