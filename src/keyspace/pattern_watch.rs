//! Detects changes to the keys that match patterns, for a command that reads such keys in several steps.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

/// One command's patterns. The holders of the shards access it, so passing a shard on orders the accesses.
pub struct PatternWatch {
    /// The prefix and the suffix of each.
    patterns: Vec<(Box<[u8]>, Box<[u8]>)>,
    has_changed: AtomicBool,
}

impl PatternWatch {
    /// Watches the keys with one of these pairs of a prefix and a suffix, once it is passed to `Keyspace::watch_patterns`.
    pub fn new<'a>(patterns: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        PatternWatch {
            patterns: patterns.map(|it| (it.0.into(), it.1.into())).collect(),
            has_changed: AtomicBool::new(false),
        }
    }

    /// Whether a key matches one of the patterns.
    pub fn matches(&self, key: &[u8]) -> bool {
        self.patterns.iter().any(|(prefix, suffix)| {
            key.strip_prefix(&**prefix)
                .is_some_and(|rest| rest.ends_with(suffix))
        })
    }

    /// Whether a matching key has changed since the last call.
    pub fn take_change(&self) -> bool {
        self.has_changed.swap(false, Relaxed)
    }

    /// Adds it to a list, and removes the watches that have ended. False if it was in the list.
    pub fn add_to(self: &Arc<Self>, list: &mut Vec<Weak<Self>>) -> bool {
        list.retain(|it| it.strong_count() > 0);
        let is_new = list.iter().all(|it| it.as_ptr() != Arc::as_ptr(self));
        list.extend(is_new.then(|| Arc::downgrade(self)));
        is_new
    }

    pub(super) fn record(&self, key: &[u8]) {
        if self.matches(key) {
            self.has_changed.store(true, Relaxed);
        }
    }
}
