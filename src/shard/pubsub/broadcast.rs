//! Broadcast tracking (CLIENT TRACKING BCAST): which changed keys each client that tracks a prefix is told of.
//!
//! A key's name can be a secret, such as the ID of a session. So a client is told only of keys that its user may read. With REDIRECT
//! that is the user of the tracking client, which fills the cache, and not the user of the connection that gets the messages.
//!
//! The permissions are looked up when the keys are sent. An ACL change is therefore in force as soon as all cores have the new users.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use super::tracking::{Invalidation, PrefixTrackers, Tracker};
use crate::acl::{User, Users};

/// The keys with one prefix that have changed since the last broadcast.
#[derive(Debug, Default)]
pub struct ChangedKeys(BTreeMap<Box<[u8]>, KeyChange>);

#[derive(Debug, Default)]
struct KeyChange {
    /// The client that has changed the key last; zero if it has expired or was evicted.
    writer: u64,
    /// The databases in which a key with this name has changed. An invalidation names no database.
    databases: SmallVec<u32, 2>,
}

impl ChangedKeys {
    /// Notes that `writer` has changed a key.
    pub fn insert(&mut self, db: u32, key: Box<[u8]>, writer: u64) {
        let change = self.0.entry(key).or_default();
        change.writer = writer;
        if !change.databases.contains(&db) {
            change.databases.push(db);
        }
    }

    /// The last writer of each key.
    pub fn writers(&self) -> impl Iterator<Item = u64> {
        self.0.values().map(|change| change.writer)
    }

    /// Calls `send` for each client of `group` that has to be told of any key. Clients that are told the same share one invalidation.
    pub fn address(
        &self,
        group: &PrefixTrackers,
        users: &Users,
        mut send: impl FnMut(&Tracker, Arc<Invalidation>),
    ) {
        let all = LazyCell::new(|| self.invalidation(None, None));
        for trackers in group
            .trackers
            .chunk_by(|one, other| has_same_user(one, other))
        {
            let Some(user) = current_user(&trackers[0], users) else {
                continue; // the user was deleted, and its clients are being closed
            };
            let restricted_user = (!user.may_read_all_keys()).then_some(user);
            let readable = LazyCell::new(|| match restricted_user {
                Some(_) => self.invalidation(restricted_user, None),
                None => Option::clone(&all),
            });
            for tracker in trackers {
                let invalidation = match tracker.noloop {
                    true => self.invalidation(restricted_user, Some(tracker.client)),
                    false => Option::clone(&readable),
                };
                if let Some(invalidation) = invalidation {
                    send(tracker, invalidation);
                }
            }
        }
    }

    /// Names the keys that `reader` may read, except those of `ignored_writer`. Returns `None` if no key is left.
    fn invalidation(
        &self,
        reader: Option<&User>,
        ignored_writer: Option<u64>,
    ) -> Option<Arc<Invalidation>> {
        let mut keys = Vec::new();
        for (key, change) in &self.0 {
            let may_read = |user: &User| {
                change
                    .databases
                    .iter()
                    .any(|db| user.may_read_key(*db, key))
            };
            if Some(change.writer) != ignored_writer && reader.is_none_or(may_read) {
                keys.push(key.clone());
            }
        }
        (!keys.is_empty()).then(|| Arc::new(Invalidation::new(Some(keys))))
    }
}

fn has_same_user(one: &Tracker, other: &Tracker) -> bool {
    match (&one.user, &other.user) {
        (Some(one), Some(other)) => one.is_same(other),
        _ => false,
    }
}

/// The user of a tracking client with its present permissions, unless it was deleted.
fn current_user<'a>(tracker: &Tracker, users: &'a Users) -> Option<&'a User> {
    Some(tracker.user.as_ref()?.current_in(users)?)
}
