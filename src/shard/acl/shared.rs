//! Single definitions, as the members of a standalone group exchange them. Their text is that of an ACL file (`saved.rs`).

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use slotwise_cluster::users::{Configured, Digest, Kind, Name};

use super::catalog::Catalog;
use super::error::RuleError;
use super::file::merge_selectors;
use super::role::{Role, Roles};
use super::saved::{rules_of, rules_of_user};
use super::user::{ROLE_RULE, User};
use super::users::{Affected, DEFAULT, Users};

/// The result of [`Users::with_definitions`].
pub struct Redefined {
    /// The new users.
    pub users: Users,
    /// Roles that should not exist, but that a user holds. They allow nothing. That happens while changes arrive in several batches, or if
    /// the files of the members differ.
    pub leftover_roles: Vec<Name>,
    /// The users and roles whose rules this release does not understand. They allow nothing either.
    pub rejected: Vec<Name>,
}

impl Users {
    /// The rules of a user or role, if it exists.
    pub fn rules(&self, name: &Name) -> Option<Vec<u8>> {
        match name.kind {
            Kind::Role => self.role(&name.text).map(|role| rules_of(role.selectors())),
            Kind::User => self.get(&name.text).map(|user| rules_of_user(user)),
        }
    }

    /// The names of all roles, and then of all users.
    pub fn names(&self) -> impl Iterator<Item = Name> {
        let roles = self.roles().map(|role| named(Kind::Role, role.name()));
        roles.chain(self.iter().map(|user| named(Kind::User, user.name())))
    }

    /// The digests of all definitions, as read from files. `all_channels` is the default for channels with which they were read.
    pub fn definition_digests(&self, all_channels: bool) -> BTreeMap<Name, Configured> {
        let with_digest = |name: Name| {
            let rules = self.rules(&name).unwrap_or_default();
            let configured = Configured {
                digest: Digest::of(Some(&rules)),
                with_other_default: Digest::of(Some(&with_other_channels(&rules, all_channels))),
            };
            (name, configured)
        };
        self.names().map(with_digest).collect()
    }

    /// Whether another server would arrive at the same definition if it read these `rules`.
    pub fn can_share(&self, name: &Name, rules: &[u8], catalog: &Catalog) -> bool {
        let reread = match name.kind {
            Kind::Role => {
                parse_role(&name.text, rules, catalog).map(|role| rules_of(role.selectors()))
            }
            Kind::User => parse_user(&name.text, 0, rules, &self.roles, catalog)
                .map(|user| rules_of_user(&user)),
        };
        reread.is_some_and(|reread| reread == rules)
    }

    /// Replaces or deletes users and roles. If roles are among them, the time that this takes is proportional to the number of users.
    ///
    /// With `ends_logins`, a user whose passwords change counts as another user, so that its connections are closed.
    pub fn with_definitions(
        &self,
        definitions: &BTreeMap<Name, Option<Vec<u8>>>,
        ends_logins: bool,
        catalog: &Catalog,
    ) -> Redefined {
        let mut result = Redefined {
            users: self.clone(),
            leftover_roles: Vec::new(),
            rejected: Vec::new(),
        };
        let differing: Vec<(&Name, Option<&[u8]>)> = (definitions.iter())
            .filter(|(name, rules)| self.rules(name) != **rules)
            .map(|(name, rules)| (name, rules.as_deref()))
            .collect();
        let first_user = differing.partition_point(|(name, _)| name.kind == Kind::Role);
        let (roles, users) = differing.split_at(first_user);
        let mut affected = result.redefine_roles(roles, catalog);
        for (name, rules) in users {
            affected.extend(self.get(&name.text).map(|user| user.id()));
            result.redefine_user(name, *rules, ends_logins, catalog);
        }
        result.remove_unheld_roles();
        result.users.revision = self.revision + 1;
        result.users.last_affected = match affected.contains(&self.default_user().id()) {
            true => Affected::All,
            false => Affected::Users(affected),
        };
        result
    }
}

impl Redefined {
    /// Stores new versions of roles, and gives them to their holders. Returns the IDs of those.
    fn redefine_roles(
        &mut self,
        roles: &[(&Name, Option<&[u8]>)],
        catalog: &Catalog,
    ) -> BTreeSet<u64> {
        let mut changed = Roles::new_sync();
        for &(name, rules) in roles {
            let parsed = rules.and_then(|rules| parse_role(&name.text, rules, catalog));
            match rules {
                None => self.leftover_roles.push(name.clone()),
                Some(_) if parsed.is_none() => self.rejected.push(name.clone()),
                Some(_) => {}
            }
            if let Some(role) = parsed.or_else(|| empty_role(&name.text)) {
                changed.insert_mut(role.name().into(), role.clone());
                self.users.roles.insert_mut(role.name().into(), role);
            }
        }
        let mut holder_ids = BTreeSet::new();
        if changed.is_empty() {
            return holder_ids;
        }
        for holder in self.users.clone().iter() {
            let held = holder.role_names().filter_map(|name| changed.get(name));
            let mut updated: Option<User> = None;
            for role in held {
                (updated.get_or_insert_with(|| User::clone(holder))).update_role(role);
            }
            if let Some(updated) = updated {
                holder_ids.insert(updated.id());
                (self.users.by_name).insert_mut(updated.name().into(), Arc::new(updated));
            }
        }
        holder_ids
    }

    fn redefine_user(
        &mut self,
        name: &Name,
        rules: Option<&[u8]>,
        ends_logins: bool,
        catalog: &Catalog,
    ) {
        let Some(rules) = rules else {
            if name.text != DEFAULT {
                self.users.by_name.remove_mut(&name.text[..]);
            }
            return;
        };
        self.add_missing_roles(rules);
        let users = &mut self.users;
        let parse = |id| parse_user(&name.text, id, rules, &users.roles, catalog);
        let known = users.get(&name.text);
        let kept = known.and_then(|known| {
            parse(known.id()).filter(|user| !ends_logins || has_logins_of(user, known))
        });
        let user = kept.or_else(|| parse(users.next_id)).unwrap_or_else(|| {
            self.rejected.push(name.clone());
            User::new(&name.text, users.next_id, false)
        });
        users.next_id += 1;
        users.by_name.insert_mut(user.name().into(), Arc::new(user));
    }

    /// Creates the roles that the rules of a user name and that do not exist here.
    fn add_missing_roles(&mut self, rules: &[u8]) {
        let last_rule = rules.rsplit(|byte| *byte == b' ').next();
        let list = last_rule.and_then(|rule| rule.strip_prefix(ROLE_RULE));
        for name in list
            .into_iter()
            .flat_map(|list| list.split(|byte| *byte == b','))
        {
            if self.users.role(name).is_none()
                && let Some(role) = empty_role(name)
            {
                self.users.roles.insert_mut(name.into(), role);
                self.leftover_roles.push(named(Kind::Role, name));
            }
        }
    }

    fn remove_unheld_roles(&mut self) {
        if self.leftover_roles.is_empty() {
            return;
        }
        let users = self.users.clone();
        let held: HashSet<&[u8]> = users.iter().flat_map(|user| user.role_names()).collect();
        let is_unheld = |name: &mut Name| !held.contains(&name.text[..]);
        for name in self.leftover_roles.extract_if(.., is_unheld) {
            self.users.roles.remove_mut(&name.text[..]);
        }
    }
}

/// The rules that a definition would have with the other default for channels, if it says nothing about channels.
fn with_other_channels(rules: &[u8], all_channels: bool) -> Vec<u8> {
    let (default, other): (&[u8], &[u8]) = match all_channels {
        true => (b"&*", b"resetchannels"),
        false => (b"resetchannels", b"&*"),
    };
    let replace = |rule: &[u8]| match rule.strip_suffix(default) {
        Some(opening @ (b"" | b"(")) => [opening, other].concat(),
        _ => rule.to_vec(),
    };
    let replaced: Vec<Vec<u8>> = rules.split(|byte| *byte == b' ').map(replace).collect();
    replaced.join(&b' ')
}

fn named(kind: Kind, text: &[u8]) -> Name {
    Name {
        kind,
        text: text.to_vec(),
    }
}

/// Whether every login that `earlier` has accepted is still valid for `user`.
fn has_logins_of(user: &User, earlier: &User) -> bool {
    let is_kept = |hash: &[u8]| user.passwords().any(|kept| kept == hash);
    let keeps_passwords = !earlier.needs_no_password() && earlier.passwords().all(is_kept);
    !earlier.is_enabled() || user.is_enabled() && (user.needs_no_password() || keeps_passwords)
}

fn empty_role(name: &[u8]) -> Option<Arc<Role>> {
    Role::new(name, false).ok().map(Role::finish)
}

fn parse_role(name: &[u8], rules: &[u8], catalog: &Catalog) -> Option<Arc<Role>> {
    let mut role = Role::new(name, false).ok()?;
    apply_all(rules, |rule| role.apply(rule, false, catalog))?;
    Some(role.finish())
}

fn parse_user(
    name: &[u8],
    id: u64,
    rules: &[u8],
    roles: &Roles,
    catalog: &Catalog,
) -> Option<User> {
    let mut user = User::new(name, id, false);
    apply_all(rules, |rule| user.apply(rule, false, catalog, roles))?;
    user.merge_duplicates();
    Some(user)
}

/// Passes each rule of a definition to `apply`. Returns `None` if one is invalid.
fn apply_all(rules: &[u8], mut apply: impl FnMut(&[u8]) -> Result<(), RuleError>) -> Option<()> {
    let arguments: Vec<&[u8]> = rules.split(|byte| *byte == b' ').collect();
    let rules = merge_selectors(&arguments).ok()?;
    rules.iter().try_for_each(|rule| apply(rule)).ok()
}
