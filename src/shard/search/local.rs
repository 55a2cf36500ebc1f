//! One index on one shard.
//!
//! It keeps its own deadlines, because an expired key or field may stay in the keyspace for long, above all on a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::DB;
use super::document::Document;
use super::purge::Purge;
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::times::NEVER;
use slotwise_search::catalog::Definition;
use slotwise_search::{DocId, Index, MinLengths};
use slotwise_store::keyspace::cold::{ColdEntry, format_of};
use slotwise_store::keyspace::{KeyEntry, Keyspace};

/// The estimated memory of a deadline in its two trees.
const DEADLINE_BYTES: usize = 52;

/// [`Index::totals`] for each slot that has documents.
pub(super) type SlotTotals = hashbrown::HashMap<Slot, (u64, u64)>;

/// Documents that could not be indexed.
#[derive(Clone, Default)]
pub struct Failures {
    /// How many attempts have failed.
    pub count: u64,
    /// The Unix time in milliseconds, the reason and the key of the last one.
    pub last: Option<(i64, String, Vec<u8>)>,
}

wire_struct!(Failures { count, last });

impl Failures {
    /// Adds those of another field or shard.
    pub fn add(&mut self, other: &Failures) {
        self.count += other.count;
        if other.last > self.last {
            self.last.clone_from(&other.last);
        }
    }
}

/// See the module documentation.
pub struct LocalIndex {
    /// Its current definition.
    pub definition: Arc<Definition>,
    /// The indexed documents of this shard.
    pub index: Index,
    /// The failures by field.
    pub failures: BTreeMap<usize, Failures>,
    /// The number of the backfill that it waits for.
    pub(super) backfill: Option<u64>,
    /// It existed before that backfill, so clients rely on it being complete.
    pub(super) is_rebuilding: bool,
    /// Its documents are being deleted.
    pub(super) purge: Option<Purge>,
    /// Only kept in cluster mode, where statistics must leave out hidden slots.
    pub(super) slot_totals: Option<SlotTotals>,
    deadlines: BTreeMap<DocId, i64>,
    by_deadline: BTreeSet<(i64, DocId)>,
}

impl LocalIndex {
    pub(super) fn new(definition: Arc<Definition>, config: &Config) -> Self {
        let min_lengths = MinLengths {
            stem: config.search_min_stem_len,
            phonetic: config.search_min_phonetic_len,
        };
        LocalIndex {
            index: Index::with_min_lengths(definition.schema.clone(), min_lengths),
            definition,
            failures: BTreeMap::new(),
            backfill: None,
            is_rebuilding: false,
            purge: None,
            slot_totals: config.cluster_enabled.then(SlotTotals::new),
            deadlines: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
        }
    }

    /// Indexes a key as a reader would see it at `now`, or removes it. This is idempotent. False if the document is invalid.
    pub(super) fn refresh(&mut self, key: &[u8], entry: Option<&KeyEntry>, now: i64) -> bool {
        let before = self.index.totals();
        let is_valid = self.update(key, entry, now);
        let after = self.index.totals();
        if let Some(all) = self.slot_totals.as_mut().filter(|_| after != before) {
            let slot = key_slot(key);
            let totals = all.entry(slot).or_default();
            *totals = (totals.0 + after.0 - before.0, totals.1 + after.1 - before.1);
            if totals.0 == 0 {
                all.remove(&slot);
            }
        }
        is_valid
    }

    fn update(&mut self, key: &[u8], entry: Option<&KeyEntry>, now: i64) -> bool {
        if !self.deadlines.is_empty()
            && let Some(id) = self.index.id(key)
            && let Some(deadline) = self.deadlines.remove(&id)
        {
            self.by_deadline.remove(&(deadline, id));
        }
        let entry = entry.filter(|it| it.stub().is_none_or(|stub| format_of(stub).is_document()));
        if let Some(Err(error)) = entry.map(ColdEntry::loaded) {
            let failures = self.failures.entry(0).or_default();
            failures.count += 1;
            failures.last = Some((
                now,
                String::from_utf8_lossy(error.as_bytes()).into_owned(),
                key.to_vec(),
            ));
            self.index.remove(key);
            return false;
        }
        let document = entry.and_then(|entry| Document::of(entry, &self.definition, now));
        let Some(document) = document.filter(Document::is_accepted) else {
            self.index.remove(key);
            return true;
        };
        self.definition.touch(now);
        let outcome = self.index.update(key, &document);
        let is_valid = outcome.is_ok();
        if let Err(error) = outcome {
            let failures = self.failures.entry(error.field).or_default();
            failures.count += 1;
            failures.last = Some((now, error.message, key.to_vec()));
        }
        let deadline = document.deadline();
        if deadline != NEVER
            && let Some(id) = self.index.id(key)
        {
            self.deadlines.insert(id, deadline);
            self.by_deadline.insert((deadline, id));
        }
        is_valid
    }

    /// Refreshes a document of which something has expired. False if there is none.
    pub(super) fn expire_one(&mut self, keyspace: &Keyspace, now: i64) -> bool {
        let Some((_, id)) = self
            .by_deadline
            .first()
            .filter(|(deadline, _)| *deadline <= now)
        else {
            return false;
        };
        let key = self
            .index
            .key(*id)
            .expect("only indexed documents have deadlines")
            .to_vec();
        self.refresh(&key, keyspace.find(DB, &Key::new(&key)), now);
        true
    }

    /// Its memory in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.index.heap_bytes()
            + self.deadlines.len() * DEADLINE_BYTES
            + self
                .slot_totals
                .as_ref()
                .map_or(0, SlotTotals::allocation_size)
    }

    /// Frees about `budget` allocations. True if it can be dropped quickly.
    pub fn free_some(&mut self, budget: usize) -> bool {
        for _ in 0..budget.min(self.deadlines.len()) {
            self.deadlines.pop_last();
            self.by_deadline.pop_last();
        }
        self.deadlines.is_empty() && self.index.free_some(budget)
    }
}
