//! All users and roles as of one moment.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use super::catalog::Catalog;
use super::error::{RoleInUse, RoleLineError, SetRoleError, SetUserError, UserLineError};
use super::file::merge_selectors;
use super::role::{Role, Roles};
use super::user::User;

/// The user that every client is before it says otherwise.
pub(super) const DEFAULT: &[u8] = b"default";

/// All users by name, in the order of ACL LIST. The map is persistent, so a changed copy shares all but a few nodes with the original.
#[derive(Clone, Debug)]
pub struct Users {
    pub(super) by_name: RedBlackTreeMapSync<Box<[u8]>, Arc<User>>,
    /// Every user that holds a role holds the version that is stored here.
    pub(super) roles: Roles,
    /// The next user's id.
    pub(super) next_id: u64,
    /// Counts the changes that have led to this set.
    pub(super) revision: u64,
    /// The clients that the last of them concerns.
    pub(super) last_affected: Affected,
}

/// The clients that a change of the users concerns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Affected {
    /// Those of the users with these IDs. There are none if a user was only added.
    Users(BTreeSet<u64>),
    /// All of them. The default user also decides whether the others have to authenticate.
    All,
}

impl Affected {
    /// Whether no client is concerned.
    pub fn is_nobody(&self) -> bool {
        matches!(self, Affected::Users(ids) if ids.is_empty())
    }

    /// Whether the clients of this user are concerned.
    pub fn includes(&self, user: &User) -> bool {
        match self {
            Affected::Users(ids) => ids.contains(&user.id()),
            Affected::All => true,
        }
    }
}

/// Whether a name or pattern holds what may not be in it: blanks, or zero bytes.
pub fn has_blanks(text: &[u8]) -> bool {
    text.iter()
        .any(|byte| slotwise_foundation::base::words::is_blank(*byte) || *byte == 0)
}

impl Users {
    /// The default user alone, which may do everything; `password` empty means none.
    pub fn new(password: &[u8], catalog: &Catalog) -> Self {
        let users = Users {
            by_name: RedBlackTreeMapSync::new_sync(),
            roles: Roles::new_sync(),
            next_id: 1,
            revision: 0,
            last_affected: Affected::All,
        };
        users
            .with(Self::open_default(0, catalog))
            .with_default_password(password, catalog)
    }

    fn open_default(id: u64, catalog: &Catalog) -> User {
        User::built_in(DEFAULT, id, &["+@all", "~*", "&*", "on", "nopass"], catalog)
    }

    fn with(mut self, mut user: User) -> Self {
        user.merge_duplicates();
        self.revision += 1;
        self.last_affected = match user.name() {
            DEFAULT => Affected::All,
            name => Affected::Users(self.get(name).map(|known| known.id()).into_iter().collect()),
        };
        self.by_name.insert_mut(user.name().into(), Arc::new(user));
        self
    }

    /// The clients that may be concerned when this set replaces `older`, from which it was derived.
    pub fn affected_since(&self, older: &Users) -> Affected {
        if self.revision == older.revision + 1 {
            self.last_affected.clone()
        } else {
            Affected::All
        }
    }

    /// A user by its name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// The user that every client is before it says otherwise.
    pub fn default_user(&self) -> &Arc<User> {
        self.by_name
            .get(DEFAULT)
            .expect("the default user cannot be removed")
    }

    /// All of them, by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.by_name.values()
    }

    /// `requirepass`: the default user's only password; an empty one lets everybody in.
    #[must_use]
    pub fn with_default_password(self, password: &[u8], catalog: &Catalog) -> Self {
        let mut user = User::clone(self.default_user());
        let rule = match password {
            b"" => b"nopass".to_vec(),
            password => [b">", password].concat(),
        };
        for rule in [&b"resetpass"[..], &rule] {
            user.apply(rule, false, catalog, &self.roles)
                .expect("these rules fit any user");
        }
        self.with(user)
    }

    /// ACL SETUSER: makes a user or changes one, all rules or none.
    pub fn with_rules<T: AsRef<[u8]>>(
        &self,
        name: &[u8],
        rules: &[T],
        all_channels: bool,
        catalog: &Catalog,
    ) -> Result<Self, SetUserError> {
        if has_blanks(name) {
            return Err(SetUserError::Name);
        }
        let rules = merge_selectors(rules).map_err(SetUserError::Unmatched)?;
        let mut users = self.clone();
        let mut user = match self.get(name) {
            Some(known) => User::clone(known),
            None => {
                users.next_id += 1;
                User::new(name, self.next_id, all_channels)
            }
        };
        for rule in rules {
            if let Err(error) = user.apply(&rule, all_channels, catalog, &self.roles) {
                return Err(SetUserError::Rule(rule, error));
            }
        }
        Ok(users.with(user))
    }

    /// ACL DELUSER: how many of `names` there were. The default user must not be among them.
    #[must_use]
    pub fn without<T: AsRef<[u8]>>(&self, names: &[T]) -> (Self, usize) {
        let mut users = self.clone();
        let mut ids = BTreeSet::new();
        for name in names.iter().map(T::as_ref).filter(|name| *name != DEFAULT) {
            ids.extend(users.get(name).map(|user| user.id()));
            users.by_name.remove_mut(name);
        }
        let removed = ids.len();
        users.revision += 1;
        users.last_affected = Affected::Users(ids);
        (users, removed)
    }

    /// A role by its name.
    pub fn role(&self, name: &[u8]) -> Option<&Arc<Role>> {
        self.roles.get(name)
    }

    /// All roles, sorted by name.
    pub fn roles(&self) -> impl ExactSizeIterator<Item = &Arc<Role>> {
        self.roles.values()
    }

    /// The users that hold the role with this name.
    pub fn holders_of(&self, role_name: &[u8]) -> impl Iterator<Item = &Arc<User>> {
        self.iter().filter(|user| user.holds_role(role_name))
    }

    /// ACL SETROLE: creates or changes a role, with all rules or none. The users that hold the role get its new version, so the
    /// time that this takes is proportional to the number of users.
    pub fn with_role_rules<T: AsRef<[u8]>>(
        &self,
        name: &[u8],
        rules: &[T],
        all_channels: bool,
        catalog: &Catalog,
    ) -> Result<Self, SetRoleError> {
        let mut role = match self.role(name) {
            Some(known) => Role::clone(known),
            None => Role::new(name, all_channels).map_err(SetRoleError::Name)?,
        };
        for rule in merge_selectors(rules).map_err(SetRoleError::Unmatched)? {
            if let Err(error) = role.apply(&rule, all_channels, catalog) {
                return Err(SetRoleError::Rule(rule, error));
            }
        }
        let role = role.finish();
        let mut users = self.clone();
        let mut holder_ids = BTreeSet::new();
        for holder in self.holders_of(name) {
            let mut holder = User::clone(holder);
            holder.update_role(&role);
            holder_ids.insert(holder.id());
            let holder_name = holder.name().into();
            users.by_name.insert_mut(holder_name, Arc::new(holder));
        }
        users.roles.insert_mut(name.into(), role);
        users.revision += 1;
        users.last_affected = Affected::Users(holder_ids);
        Ok(users)
    }

    /// ACL DELROLE: removes the roles and counts those that existed. Nothing is removed if a user holds one of them.
    pub fn without_roles<T: AsRef<[u8]>>(&self, names: &[T]) -> Result<(Self, usize), RoleInUse> {
        let held: HashSet<&[u8]> = self.iter().flat_map(|user| user.role_names()).collect();
        let mut users = self.clone();
        let mut removed = 0;
        for name in names.iter().map(T::as_ref) {
            if held.contains(name) {
                return Err(RoleInUse(name.to_vec()));
            }
            removed += usize::from(users.roles.remove_mut(name));
        }
        users.revision += 1;
        users.last_affected = Affected::Users(BTreeSet::new());
        Ok((users, removed))
    }

    /// Adds the roles that the `role` lines of a configuration file define. They come before all `user` lines, wherever they stand.
    pub fn with_role_lines(
        &self,
        lines: &[Vec<Vec<u8>>],
        all_channels: bool,
        catalog: &Catalog,
    ) -> Result<Self, RoleLineError> {
        let mut users = self.clone();
        for (name, rules) in lines.iter().filter_map(|line| line.split_first()) {
            if users.role(name).is_some() {
                return Err(RoleLineError::Duplicate(name.clone()));
            }
            users = users
                .with_role_rules(name, rules, all_channels, catalog)
                .map_err(|error| RoleLineError::Set(name.clone(), error))?;
        }
        Ok(users)
    }

    /// The `user` lines of a configuration file, on top of this set. A user may have one line; a line about the default
    /// user replaces all that it may do.
    pub fn with_lines(
        &self,
        lines: &[Vec<Vec<u8>>],
        all_channels: bool,
        catalog: &Catalog,
    ) -> Result<Self, UserLineError> {
        let mut users = self.clone();
        let mut names = HashSet::new();
        for line in lines {
            let Some((name, rules)) = line.split_first() else {
                continue;
            };
            if !names.insert(name) {
                return Err(UserLineError::Duplicate(name.clone()));
            }
            let invalid = |error| UserLineError::Set(name.clone(), error);
            if name == DEFAULT {
                users = users
                    .with_rules(name, &["reset"], all_channels, catalog)
                    .map_err(invalid)?;
            }
            users = users
                .with_rules(name, rules, all_channels, catalog)
                .map_err(invalid)?;
        }
        Ok(users)
    }

    /// Replaces all users and roles with those of an ACL file. A default user that the file does not name may do everything, and
    /// has `password`.
    pub(super) fn replaced(
        &self,
        loaded: Vec<User>,
        roles: Roles,
        password: &[u8],
        catalog: &Catalog,
    ) -> Self {
        let mut users = Users {
            by_name: RedBlackTreeMapSync::new_sync(),
            roles,
            next_id: self.next_id + loaded.len() as u64,
            revision: self.revision,
            last_affected: Affected::All,
        };
        users = users
            .with(Self::open_default(self.default_user().id(), catalog))
            .with_default_password(password, catalog);
        for user in loaded {
            users = users.with(user);
        }
        users
    }

    /// The id of the `nth` user of an ACL file. An existing user keeps its id, and therefore its connections.
    pub(super) fn id_after_load(&self, name: &[u8], nth: usize) -> u64 {
        self.get(name)
            .map_or(self.next_id + nth as u64, |known| known.id())
    }

    /// The lines of ACL LIST: one for each role, then one for each user.
    pub fn lines(&self) -> impl Iterator<Item = Vec<u8>> {
        let role_lines = self.roles().map(|role| role.line());
        role_lines.chain(self.iter().map(|user| user.line()))
    }
}
