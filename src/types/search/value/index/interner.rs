//! Assigns dense IDs to keys or terms, and stores a value with each. The lowest free ID is reused first.

use roaring::RoaringBitmap;
use smallvec::SmallVec;

use super::column::{SparseColumn, spilled_bytes};
use slotwise_foundation::base::bytes::equal;
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::structures::table::{Element, Table, prefetch_all};

pub type Name = SmallVec<u8, 16>;

/// A name's 32-bit hash in the high half, and its ID in the low half.
struct Handle(u64);

impl Handle {
    fn new(name: &[u8], id: u32) -> Handle {
        Handle(hash(name) << 32 | u64::from(id))
    }

    fn id(&self) -> u32 {
        self.0 as u32
    }
}

impl Element for Handle {
    /// Unused: the names are outside the table, so all lookups use `find_by`.
    fn key(&self) -> &[u8] {
        &[]
    }

    fn hash(&self) -> u64 {
        (self.0 >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    fn address(&self) -> *const u8 {
        std::ptr::from_ref(self).cast()
    }
}

#[derive(Default)]
pub struct Interner<T> {
    table: Table<Handle>,
    entries: SparseColumn<(Name, T)>,
    free: RoaringBitmap,
    id_limit: u32,
    name_bytes: usize,
}

impl<T: Clone + Default> Interner<T> {
    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn id_limit(&self) -> u32 {
        self.id_limit
    }

    pub fn find(&self, name: &[u8]) -> Option<u32> {
        let found = self.table.find_by(Handle::new(name, 0).hash(), |handle| {
            equal(self.name(handle.id()), name)
        });
        found.map(Handle::id)
    }

    /// Prefetches the entries of several names, so that their cache misses overlap.
    pub fn prefetch_names(&self, names: &[Name]) {
        let handles: SmallVec<Handle, 32> = names.iter().map(|name| Handle::new(name, 0)).collect();
        handles
            .iter()
            .for_each(|wanted| self.table.prefetch_bucket(wanted.hash()));
        for wanted in &handles {
            if let Some(found) = self
                .table
                .find_by(wanted.hash(), |handle| handle.hash() == wanted.hash())
            {
                self.prefetch(found.id());
            }
        }
    }

    #[inline]
    pub fn prefetch(&self, id: u32) {
        prefetch_all(std::slice::from_ref(self.entries.get(id)));
    }

    #[inline]
    pub fn name(&self, id: u32) -> &[u8] {
        &self.entries.get(id).0
    }

    #[inline]
    pub fn value(&self, id: u32) -> &T {
        &self.entries.get(id).1
    }

    pub fn value_mut(&mut self, id: u32) -> &mut T {
        &mut self.entries.get_mut(id).1
    }

    /// Adds a name that is not present, with the default value.
    pub fn insert(&mut self, name: &[u8]) -> u32 {
        let id = self.free.min().unwrap_or(self.id_limit);
        if !self.free.remove(id) {
            self.id_limit += 1;
        }
        let handle = Handle::new(name, id);
        self.table.insert(handle.hash(), handle);
        let name = Name::from(name);
        self.name_bytes += spilled_bytes(&name);
        self.entries.insert(id, (name, T::default()));
        id
    }

    pub fn remove(&mut self, id: u32) {
        let (name, _) = self.entries.remove(id);
        self.name_bytes -= spilled_bytes(&name);
        let removed = self
            .table
            .remove_by(Handle::new(&name, id).hash(), |handle| handle.id() == id);
        assert!(removed.is_some(), "the ID is in use");
        self.free.insert(id);
    }

    pub fn heap_bytes(&self) -> usize {
        // A constant for the table keeps this cheap, and independent of the hash seed.
        self.len() * 12 + self.entries.heap_bytes() + self.name_bytes
    }

    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        let before = self.table.len();
        let remains = self.table.drain_some(budget.saturating_mul(8));
        *budget = budget.saturating_sub((before - self.table.len()) / 8);
        !remains && self.entries.free_some(budget)
    }
}
