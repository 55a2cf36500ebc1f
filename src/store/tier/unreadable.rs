//! Remembers and logs the keys whose values cannot be read, so that an operator can delete or overwrite them.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use super::lock;

/// A disk that has failed altogether must not fill the log.
const NAMED_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 512;

/// The keys that were found unreadable since the last complete snapshot.
static NAMED: Mutex<BTreeSet<Vec<u8>>> = Mutex::new(BTreeSet::new());
static HIDES_NAMES: AtomicBool = AtomicBool::new(false);
static LEFT_OUT: AtomicU64 = AtomicU64::new(0);

/// Applies `hide-user-data-from-log`.
pub fn hide_names(hides: bool) {
    HIDES_NAMES.store(hides, Relaxed);
}

fn name_of(key: &[u8]) -> &[u8] {
    &key[..key.len().min(NAME_BYTES_MAX)]
}

/// Remembers a key, and logs its name once.
#[cold]
pub fn report(key: &[u8]) {
    let name = name_of(key);
    let mut named = lock(&NAMED);
    let is_new = named.len() < NAMED_MAX && named.insert(name.to_vec());
    drop(named);
    if is_new && !HIDES_NAMES.load(Relaxed) {
        log::warn!(
            "The value of the key \"{}\" can't be read from the disk tier. Delete or overwrite it, or fail over to a replica.",
            name.escape_ascii()
        );
    }
}

/// Whether any key was reported since the last complete snapshot.
pub fn has_reports() -> bool {
    !lock(&NAMED).is_empty()
}

/// Whether this key was reported. If there were too many to remember, every key counts.
pub fn is_reported(key: &[u8]) -> bool {
    let named = lock(&NAMED);
    named.len() == NAMED_MAX || named.contains(name_of(key))
}

/// Forgets the reports, because a snapshot has read all values.
pub fn forget_reports() {
    lock(&NAMED).clear();
}

/// Records that the final snapshot lacks this many keys.
pub fn set_left_out(keys: u64) {
    LEFT_OUT.store(keys, Relaxed);
}

/// The number of keys that the final snapshot lacks.
pub fn left_out() -> u64 {
    LEFT_OUT.load(Relaxed)
}
