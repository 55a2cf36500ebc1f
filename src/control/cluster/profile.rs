//! Builds the [profile](Profile) of a group's member from its configuration and its users.
//!
//! The digest of the users takes time in proportion to their number, so a worker computes it, and only when they have changed.

use std::sync::{Arc, Weak};

use super::Bus;
use crate::context::Context;
use slotwise_cluster::standalone::{ClientPorts, Profile, USERS};
use slotwise_foundation::base::password::hash;
use slotwise_foundation::base::pool::{Pending, Pool};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::config::Config;
use slotwise_shard::acl::{Selector, Users};

/// The digest of the users in force.
pub(super) struct UsersDigest {
    worker: Pool,
    /// The users of the last computation that has begun.
    users: Weak<Users>,
    running: Option<Pending<String>>,
    latest: Option<String>,
}

impl Default for UsersDigest {
    fn default() -> Self {
        UsersDigest {
            worker: Pool::serial("users-digest"),
            users: Weak::new(),
            running: None,
            latest: None,
        }
    }
}

impl UsersDigest {
    /// The latest result. Begins the next computation if the users have changed since.
    fn update(&mut self, users: &Arc<Users>) -> Option<String> {
        if let Some(digest) = self.running.as_ref().and_then(Pending::take) {
            self.latest = Some(digest);
            self.running = None;
        }
        if self.running.is_none() && self.users.as_ptr() != Arc::as_ptr(users) {
            self.users = Arc::downgrade(users);
            let users = users.clone();
            self.running = Some(self.worker.compute(move || digest_of(&users)));
        }
        self.latest.clone()
    }
}

/// A digest that is equal for users and roles that were made in another order, or got their passwords and patterns in another order.
/// The order of the rules about commands can change their meaning, so it counts.
fn digest_of(users: &Users) -> String {
    let mut hashes = Vec::new();
    for role in users.roles() {
        let mut lines = vec![b"role".to_vec(), role.name().to_vec()];
        lines.extend(role.selectors().iter().map(describe));
        hashes.extend(hash(&lines.join(&b'\n')));
    }
    for user in users.iter() {
        let mut lines = vec![
            b"user".to_vec(),
            user.name().to_vec(),
            sorted(user.flags().map(str::as_bytes)),
            sorted(user.passwords()),
            sorted(user.role_names()),
        ];
        lines.extend(user.selectors().iter().map(describe));
        hashes.extend(hash(&lines.join(&b'\n')));
    }
    String::from_utf8_lossy(&hash(&hashes)).into_owned()
}

fn describe(selector: &Selector) -> Vec<u8> {
    let patterns = |text: Vec<u8>| sorted(text.split(|byte| *byte == b' '));
    let parts = [
        selector.commands_text(),
        patterns(selector.keys_text()),
        patterns(selector.channels_text()),
        selector.databases_text().unwrap_or_default().into_bytes(),
    ];
    parts.join(&b'\t')
}

fn sorted<'a>(words: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut words: Vec<&[u8]> = words.collect();
    words.cold_sort();
    words.join(&b' ')
}

fn profile_of(config: &Config, users_digest: Option<String>) -> Profile {
    let yes_or_no = |is_on: bool| if is_on { "yes" } else { "no" }.to_owned();
    let mut settings = vec![
        ("maxmemory", config.maxmemory.to_string()),
        (
            "maxmemory-policy",
            config.maxmemory_policy.name().to_owned(),
        ),
        ("appendonly", yes_or_no(config.appendonly)),
        match config.appendonly {
            true => ("appendfsync", config.appendfsync.name().to_owned()),
            false => ("save", yes_or_no(!config.save.is_empty())),
        },
    ];
    settings.extend(users_digest.map(|digest| (USERS, digest)));
    Profile {
        ports: ClientPorts {
            plain: config.port,
            tls: config.tls_port,
        },
        uses_tls: config.tls_replication,
        settings: (settings.into_iter())
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
    }
}

impl Bus {
    /// Gives the state machine this member's profile. Called ten times a second, and after CONFIG SET.
    pub(super) fn observe_profile(&mut self, cx: &Context) {
        if cx.config.is_group() {
            let users_digest = self.users_digest.update(&cx.users);
            self.cluster
                .observe_profile(profile_of(&cx.config, users_digest));
        }
    }
}
