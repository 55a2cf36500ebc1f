//! All indexes of a shard, with their pending work: backfills, and the maintenance of vector graphs.
//!
//! The cost of a changed key depends on the indexes that cover it, not on how many exist.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use smallvec::SmallVec;

use super::DB;
use super::document::Documents;
use super::local::LocalIndex;
use slotwise_foundation::resp::request::Key;
use slotwise_store::keyspace::{KeyEntry, Keyspace};

/// The estimated nanoseconds of one unit of work on a vector graph.
const GRAPH_STEP_NS: usize = 100_000;

/// A scan of the keyspace that adds the existing keys to one or more indexes.
#[derive(Default)]
struct Backfill {
    /// The IDs of the indexes that wait for it.
    ids: BTreeSet<u64>,
    table: usize,
    cursor: u64,
    /// The keys of the last bucket that have yet to be indexed.
    found: Vec<Box<[u8]>>,
    scanned: usize,
}

/// The IDs of the indexes by their prefixes.
#[derive(Default)]
struct Prefixes {
    ids: BTreeMap<Box<[u8]>, BTreeSet<u64>>,
    /// Includes the lengths of all of them.
    lengths: BTreeSet<usize>,
}

impl Prefixes {
    fn covering(&self, key: &[u8]) -> SmallVec<u64, 4> {
        let prefixes = self.lengths.iter().map_while(|length| key.get(..*length));
        let mut ids: SmallVec<_, _> = prefixes
            .filter_map(|prefix| self.ids.get(prefix))
            .flatten()
            .copied()
            .collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Whether one of them is a proper prefix of `stem`.
    fn has_shorter(&self, stem: &[u8]) -> bool {
        let mut lengths = self.lengths.range(..stem.len());
        lengths.any(|length| self.ids.contains_key(&stem[..*length]))
    }

    /// Enough of those that start with `stem` to cover the same keys as all of them.
    fn under(&self, stem: &[u8]) -> Vec<Box<[u8]>> {
        if self.ids.contains_key(stem) {
            return vec![stem.into()];
        }
        let later = self
            .ids
            .range::<[u8], _>((Bound::Included(stem), Bound::Unbounded));
        let later = later.map(|(prefix, _)| prefix);
        later
            .take_while(|prefix| prefix.starts_with(stem))
            .cloned()
            .collect()
    }
}

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Indexes {
    /// By the IDs of their definitions.
    pub(super) by_id: BTreeMap<u64, LocalIndex>,
    prefixes: Prefixes,
    /// The running backfills by their numbers.
    backfills: BTreeMap<u64, Backfill>,
    last_backfill: u64,
    /// Backfills take turns in the order of their numbers. The next turn goes to the first from this number on.
    next_turn: u64,
    /// The indexes whose vector graphs may have work, and the one whose turn is next.
    unmaintained: BTreeSet<u64>,
    next_maintained: u64,
    /// Memory is used up, so backfills wait.
    pub(super) is_paused: bool,
    /// A key has been refreshed, and the last one was no invalid document.
    pub(super) was_valid: bool,
    /// Until this time on the steady clock writes are indexed at once, because a query has had to wait for them.
    pub(super) eager_until_ms: i64,
    /// Counts the background steps, so that the kinds of work can alternate.
    pub(super) steps: u64,
}

impl Indexes {
    pub(super) fn insert(&mut self, local: LocalIndex) {
        let id = local.definition.id;
        for prefix in &local.definition.schema.prefixes {
            self.prefixes
                .ids
                .entry(prefix[..].into())
                .or_default()
                .insert(id);
            self.prefixes.lengths.insert(prefix.len());
        }
        self.by_id.insert(id, local);
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<LocalIndex> {
        let local = self.by_id.remove(&id)?;
        for prefix in &local.definition.schema.prefixes {
            // A schema may list a prefix twice.
            if let Some(ids) = self.prefixes.ids.get_mut(&prefix[..]) {
                ids.remove(&id);
                if ids.is_empty() {
                    self.prefixes.ids.remove(&prefix[..]);
                }
            }
        }
        self.unmaintained.remove(&id);
        self.leave_backfill(id, local.backfill);
        Some(local)
    }

    /// Whether a key has the prefix of an index.
    pub fn cover(&self, key: &[u8]) -> bool {
        !self.prefixes.covering(key).is_empty()
    }

    pub(super) fn prefixes(&self) -> Vec<Box<[u8]>> {
        self.prefixes.ids.keys().cloned().collect()
    }

    /// Makes the keyspace record the changes of all covered keys, after an index with these prefixes was inserted or removed.
    pub(super) fn update_tracking(&self, keyspace: &mut Keyspace, changed: &[Vec<u8>]) {
        // Shorter prefixes come first, because a removed one must not be tracked any more when a longer one is updated.
        let stems: BTreeSet<&Vec<u8>> = changed.iter().collect();
        for stem in stems {
            if !self.prefixes.has_shorter(stem) {
                keyspace.track_changes_under(DB, stem, self.prefixes.under(stem));
            }
        }
    }

    /// Brings all indexes that cover a key up to date with it.
    pub(super) fn refresh(&mut self, keyspace: &Keyspace, key: &[u8], now: i64) {
        self.refresh_for(None, keyspace, key, now);
    }

    fn refresh_for(&mut self, backfill: Option<u64>, keyspace: &Keyspace, key: &[u8], now: i64) {
        let entry = keyspace.find(DB, &Key::new(key));
        let mut is_valid = true;
        for id in self.prefixes.covering(key) {
            let local = self
                .by_id
                .get_mut(&id)
                .expect("prefixes are removed with their index");
            if backfill.is_none() || local.backfill == backfill {
                is_valid &= local.refresh(key, entry, now);
                self.schedule_maintenance(id);
            }
        }
        self.was_valid = is_valid;
    }

    /// Starts one scan for these indexes. It replaces any that they wait for.
    pub(super) fn begin_backfill(&mut self, ids: &[u64]) {
        self.last_backfill += 1;
        let number = self.last_backfill;
        let backfill = Backfill {
            ids: ids.iter().copied().collect(),
            ..Backfill::default()
        };
        self.backfills.insert(number, backfill);
        for id in ids {
            let earlier = self
                .by_id
                .get_mut(id)
                .and_then(|local| local.backfill.replace(number));
            self.leave_backfill(*id, earlier);
        }
    }

    /// Takes an index out of its backfill, if it has one. A backfill ends when no index waits for it.
    fn leave_backfill(&mut self, id: u64, number: Option<u64>) {
        if let Some(number) = number
            && let Some(backfill) = self.backfills.get_mut(&number)
        {
            backfill.ids.remove(&id);
            if backfill.ids.is_empty() {
                self.backfills.remove(&number);
            }
        }
    }

    /// The keys that a backfill has visited.
    pub(super) fn scanned(&self, number: u64) -> usize {
        let backfill = self.backfills.get(&number);
        backfill.map_or(0, |backfill| backfill.scanned)
    }

    /// The backfill whose turn it is.
    pub(super) fn next_backfill(&mut self) -> Option<u64> {
        if self.is_paused {
            return None;
        }
        let later = self.backfills.range(self.next_turn..).next();
        let (&number, _) = later.or(self.backfills.first_key_value())?;
        self.next_turn = number + 1;
        Some(number)
    }

    /// Continues a backfill until the time `is_over`. True if it is complete.
    pub(super) fn backfill(
        &mut self,
        number: u64,
        keyspace: &Keyspace,
        now: i64,
        is_over: &dyn Fn() -> bool,
    ) -> bool {
        let mut backfill = self
            .backfills
            .remove(&number)
            .expect("the backfill is running");
        loop {
            if let Some(key) = backfill.found.pop() {
                self.refresh_for(Some(number), keyspace, &key, now);
            } else if !backfill.scan_bucket(keyspace, &self.prefixes) {
                break;
            }
            if is_over() {
                self.backfills.insert(number, backfill);
                return false;
            }
        }
        for id in backfill.ids {
            let local = self
                .by_id
                .get_mut(&id)
                .expect("a dropped index has left its backfill");
            local.backfill = None;
            local.is_rebuilding = false;
        }
        true
    }

    /// Notes whether a write or a query has left work for the vector graphs of an index.
    pub(super) fn schedule_maintenance(&mut self, id: u64) {
        if self
            .by_id
            .get(&id)
            .is_some_and(|local| local.index.needs_maintenance())
        {
            self.unmaintained.insert(id);
        }
    }

    /// Does a unit of work on the vector graphs of the next index. False if none has any.
    pub(super) fn maintain(&mut self, keyspace: &Keyspace, now: i64) -> bool {
        let Some(&id) = self
            .unmaintained
            .range(self.next_maintained..)
            .next()
            .or(self.unmaintained.first())
        else {
            return false;
        };
        self.next_maintained = id + 1;
        let LocalIndex {
            definition, index, ..
        } = self
            .by_id
            .get_mut(&id)
            .expect("a dropped index has no work");
        index.link_vectors(
            &Documents {
                slot_totals: None,
                keyspace,
                definition,
                now,
            },
            GRAPH_STEP_NS,
        );
        if !index.needs_maintenance() {
            self.unmaintained.remove(&id);
        }
        true
    }

    pub(super) fn backfills_are_idle(&self) -> bool {
        self.backfills.is_empty() || self.is_paused
    }

    /// Whether a backfill or a vector graph has work.
    pub(super) fn has_work(&self) -> bool {
        !self.backfills_are_idle() || !self.unmaintained.is_empty()
    }
}

impl Backfill {
    /// Collects the covered keys of the next bucket. False at the end of the keyspace.
    fn scan_bucket(&mut self, keyspace: &Keyspace, prefixes: &Prefixes) -> bool {
        if self.cursor == 0 {
            let Some(table) = keyspace.next_used(DB, self.table) else {
                return false;
            };
            self.table = table;
        }
        self.cursor = keyspace.scan(DB, self.table, self.cursor, |entry: &KeyEntry| {
            self.scanned += 1;
            if !entry.is_string() && !prefixes.covering(entry.key()).is_empty() {
                self.found.push(entry.key().into());
            }
        });
        self.table += usize::from(self.cursor == 0);
        true
    }
}
