//! Names the keys whose values cannot be read, so that an operator can delete or overwrite them.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::lock;

/// A disk that has failed altogether must not fill the log.
const NAMED_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 512;

static NAMED: Mutex<BTreeSet<Vec<u8>>> = Mutex::new(BTreeSet::new());
static HIDES_NAMES: AtomicBool = AtomicBool::new(false);

/// Applies `hide-user-data-from-log`.
pub fn hide_names(hides: bool) {
    HIDES_NAMES.store(hides, Relaxed);
}

/// Logs the name of a key, once.
#[cold]
pub fn report(key: &[u8]) {
    let (name, mut named) = (&key[..key.len().min(NAME_BYTES_MAX)], lock(&NAMED));
    if !HIDES_NAMES.load(Relaxed) && named.len() < NAMED_MAX && named.insert(name.to_vec()) {
        log::warn!(
            "The value of the key \"{}\" can't be read from the disk tier. Delete or overwrite it, or fail over to a replica.",
            name.escape_ascii()
        );
    }
}
