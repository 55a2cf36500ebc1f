//! All users as of one moment.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use super::catalog::Catalog;
use super::error::{SetUserError, UserLineError};
use super::file::merge_selectors;
use super::user::User;

/// The user that every client is before it says otherwise.
const DEFAULT: &[u8] = b"default";

/// All users by name, in the order of ACL LIST. The map is persistent, so a changed copy shares all but a few nodes with the original.
#[derive(Clone, Debug)]
pub struct Users {
    by_name: RedBlackTreeMapSync<Box<[u8]>, Arc<User>>,
    /// The next user's id.
    next_id: u64,
    /// Counts the changes that have led to this set.
    revision: u64,
    /// The clients that the last of them concerns.
    last_affected: Affected,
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
        .any(|byte| crate::base::words::is_blank(*byte) || *byte == 0)
}

impl Users {
    /// The default user alone, which may do everything; `password` empty means none.
    pub fn new(password: &[u8], catalog: &Catalog) -> Self {
        let users = Users {
            by_name: RedBlackTreeMapSync::new_sync(),
            next_id: 1,
            revision: 0,
            last_affected: Affected::All,
        };
        users
            .with(Self::open_default(catalog))
            .with_default_password(password, catalog)
    }

    fn open_default(catalog: &Catalog) -> User {
        let mut user = User::new(DEFAULT, 0, false);
        for rule in ["+@all", "~*", "&*", "on", "nopass"] {
            user.apply(rule.as_bytes(), false, catalog)
                .expect("these rules fit any user");
        }
        user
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
            user.apply(rule, false, catalog)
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
            if let Err(error) = user.apply(&rule, all_channels, catalog) {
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

    /// Replaces all users with those of an ACL file. A default user that the file does not name may do everything.
    pub(super) fn replaced(&self, loaded: Vec<User>, catalog: &Catalog) -> Self {
        let mut users = Users {
            by_name: RedBlackTreeMapSync::new_sync(),
            next_id: self.next_id + loaded.len() as u64,
            revision: self.revision,
            last_affected: Affected::All,
        };
        users = users.with(Self::open_default(catalog));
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

    /// What ACL SAVE writes: a line for each user.
    pub fn text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        for user in self.iter() {
            text.extend_from_slice(&user.line());
            text.push(b'\n');
        }
        text
    }

    /// The lines that CONFIG REWRITE writes. The default user has one only when it is not what `password`
    /// (`requirepass`) alone makes of it.
    pub fn config_lines(&self, password: &[u8], catalog: &Catalog) -> Vec<Vec<u8>> {
        let plain = Users::new(password, catalog);
        self.iter()
            .filter(|user| user != &plain.default_user())
            .map(|user| user.line())
            .collect()
    }
}
