//! Roles, as in Valkey 9.2: named permissions that several users can share.
//!
//! A role has selectors like a user, but no passwords and no roles of its own. A user may do whatever one of its own selectors or
//! one selector of its roles allows. A user's own rules therefore cannot take away what a role grants.

use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use super::catalog::Catalog;
use super::error::{RoleNameError, RuleError};
use super::permissions::Permissions;
use super::selector::Selector;

/// All roles by name, in the order of ACL LIST.
pub(super) type Roles = RedBlackTreeMapSync<Box<[u8]>, Arc<Role>>;

/// One version of a role. A change creates a new version and gives it to every user that holds the role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Role {
    name: Box<[u8]>,
    permissions: Permissions,
}

impl Role {
    /// A role that allows no command. `all_channels` is the setting of `acl-pubsub-default`.
    pub(super) fn new(name: &[u8], all_channels: bool) -> Result<Self, RoleNameError> {
        check_name(name)?;
        Ok(Role {
            name: name.into(),
            permissions: Permissions::new(all_channels),
        })
    }

    /// The role's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The selectors, of which the first is the root selector.
    pub fn selectors(&self) -> &[Selector] {
        self.permissions.selectors()
    }

    /// Applies one rule of ACL SETROLE. Rules that only make sense for a user, such as passwords, are syntax errors.
    pub(super) fn apply(
        &mut self,
        rule: &[u8],
        all_channels: bool,
        catalog: &Catalog,
    ) -> Result<(), RuleError> {
        self.permissions.apply(rule, all_channels, catalog)
    }

    /// Ends a series of rules, and returns the version that users can hold.
    pub(super) fn finish(mut self) -> Arc<Role> {
        self.permissions.merge_duplicates();
        Arc::new(self)
    }

    /// The line of ACL LIST.
    pub(super) fn line(&self) -> Vec<u8> {
        let mut line = [b"role ", self.name(), b" "].concat();
        self.permissions.describe(&mut line);
        line
    }
}

/// Refuses the names that could not be read back from a `role=` rule or from a configuration file.
fn check_name(name: &[u8]) -> Result<(), RoleNameError> {
    if name.is_empty() {
        Err(RoleNameError::Empty)
    } else if !name.iter().all(u8::is_ascii_graphic) {
        Err(RoleNameError::NotPrintable)
    } else if name.contains(&b',') {
        Err(RoleNameError::Comma)
    } else if name.iter().any(|byte| b"\"'\\".contains(byte)) {
        Err(RoleNameError::Quote)
    } else {
        Ok(())
    }
}

/// The roles that the comma-separated `list` of a `role=` rule names. They are sorted by name, and each appears once.
pub(super) fn find_listed(list: &[u8], roles: &Roles) -> Result<Vec<Arc<Role>>, RuleError> {
    let mut names: Vec<&[u8]> = list.split(|byte| *byte == b',').collect();
    if names.iter().any(|name| name.is_empty()) {
        return Err(RuleError::Syntax);
    }
    names.sort_unstable();
    names.dedup();
    names
        .into_iter()
        .map(|name| roles.get(name).cloned().ok_or(RuleError::NoSuchRole))
        .collect()
}
