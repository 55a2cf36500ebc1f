//! The lists of fields that clients have named with HIMPORT PREPARE.
//!
//! HIMPORT SET runs on its key's shard, without its client. So fieldsets are in a process-wide table by client ID.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use hashbrown::HashMap;

use slotwise_foundation::base::budget::{Budget, OverBudget};

const STRIPES: usize = 64;
/// The estimated memory of a name beside its bytes.
const NAME_OVERHEAD: usize = 48;

/// The field names of one fieldset.
pub type Fields = Arc<[Box<[u8]>]>;
/// The fieldsets by client ID and name.
type Stripe = BTreeMap<u64, HashMap<Box<[u8]>, Fields>>;

fn stripe(client: u64) -> MutexGuard<'static, Stripe> {
    static TABLE: [Mutex<Stripe>; STRIPES] = [const { Mutex::new(BTreeMap::new()) }; STRIPES];
    TABLE[client as usize % STRIPES]
        .lock()
        .expect("a panic ends the process")
}

/// Owns a client's entry in the table.
#[derive(Debug)]
pub struct Fieldsets {
    client: u64,
    bytes: usize,
}

impl Fieldsets {
    /// The fieldsets of a client that has none yet.
    pub fn new(client: u64) -> Self {
        Fieldsets { client, bytes: 0 }
    }

    /// The fields that a client has defined under this name.
    pub fn find(client: u64, name: &[u8]) -> Option<Fields> {
        stripe(client).get(&client)?.get(name).cloned()
    }

    /// Defines or replaces a fieldset, if the old and the new ones together fit into the budget.
    pub fn insert(
        &mut self,
        name: &[u8],
        fields: Fields,
        budget: Budget,
    ) -> Result<(), OverBudget> {
        let bytes = size(name, &fields);
        budget.check(self.bytes + bytes)?;
        self.remove(name);
        self.bytes += bytes;
        stripe(self.client)
            .entry(self.client)
            .or_default()
            .insert(name.into(), fields);
        Ok(())
    }

    /// Their estimated memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the client had a fieldset with this name.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let removed = stripe(self.client)
            .get_mut(&self.client)
            .and_then(|all| all.remove(name));
        self.bytes -= removed.as_ref().map_or(0, |fields| size(name, fields));
        removed.is_some()
    }

    /// Returns how many there were.
    pub fn clear(&self) -> usize {
        let removed = stripe(self.client).remove(&self.client);
        removed.map_or(0, |all| all.len())
    }
}

impl Drop for Fieldsets {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The estimated memory of a fieldset.
pub fn size(name: &[u8], fields: &Fields) -> usize {
    fields
        .iter()
        .map(|it| it.len())
        .chain([name.len()])
        .map(|bytes| bytes + NAME_OVERHEAD)
        .sum()
}
