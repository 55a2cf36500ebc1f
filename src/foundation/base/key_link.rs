//! A link: the name of the other end of a compaction rule. The source and the destination each hold one.
//!
//! The planner must know a key's links without having its shard. So while a link between two hash slots exists, it is counted in a
//! process-wide table, whether its series was created, loaded, copied for an undo log or staged by a full sync. The table ignores
//! databases and may thus list too much, which only costs time. A filter keeps nearly all other keys away from its locks.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::base::hash::hash;
use crate::base::slot::{Slot, key_slot};

const STRIPES: usize = 64;
const FILTER_LEN: usize = 1 << 18;

/// The number of links by the hash of their owner's name and the slot of their target.
type Stripe = BTreeMap<(u64, Slot), u32>;

static TOTAL: AtomicUsize = AtomicUsize::new(0);
static FILTER: [AtomicU32; FILTER_LEN] = [const { AtomicU32::new(0) }; FILTER_LEN];
static TABLE: [Mutex<Stripe>; STRIPES] = [const { Mutex::new(BTreeMap::new()) }; STRIPES];

fn stripe(owner: u64) -> MutexGuard<'static, Stripe> {
    TABLE[owner as usize % STRIPES]
        .lock()
        .expect("a panic ends the process")
}

/// Whether any key has a link to another slot.
#[inline]
pub fn has_links() -> bool {
    TOTAL.load(Relaxed) > 0
}

/// Visits the other slots that the key with this hash has links to.
#[inline]
pub fn linked_slots(owner: u64, visit: impl FnMut(Slot)) {
    if FILTER[owner as usize % FILTER_LEN].load(Relaxed) > 0 {
        let stripe = stripe(owner);
        stripe
            .range((owner, 0)..=(owner, Slot::MAX))
            .map(|(key, _)| key.1)
            .for_each(visit);
    }
}

/// See the module documentation.
#[derive(Clone, Debug)]
pub struct Link(Arc<Registration>);

#[derive(Debug)]
struct Registration {
    target: Box<[u8]>,
    entry: Option<(u64, Slot)>,
}

impl Link {
    /// A link from the key `owner` to the key `target`.
    pub fn new(owner: &[u8], target: &[u8]) -> Link {
        let slot = key_slot(target);
        let entry = (slot != key_slot(owner)).then(|| (hash(owner), slot));
        if let Some(entry) = entry {
            *stripe(entry.0).entry(entry).or_default() += 1;
            FILTER[entry.0 as usize % FILTER_LEN].fetch_add(1, Relaxed);
            TOTAL.fetch_add(1, Relaxed);
        }
        Link(Arc::new(Registration {
            target: target.into(),
            entry,
        }))
    }

    /// The other key.
    pub fn target(&self) -> &[u8] {
        &self.0.target
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let Some(entry) = self.entry else {
            return;
        };
        let mut stripe = stripe(entry.0);
        if let Some(count @ 2..) = stripe.remove(&entry) {
            stripe.insert(entry, count - 1);
        }
        FILTER[entry.0 as usize % FILTER_LEN].fetch_sub(1, Relaxed);
        TOTAL.fetch_sub(1, Relaxed);
    }
}
