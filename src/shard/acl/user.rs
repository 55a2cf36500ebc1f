//! A user: how clients prove to be it, and what it may do.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use slotwise_foundation::base::password::{PasswordHash, hash};
use slotwise_foundation::resp::request::Args;

use super::catalog::Catalog;
use super::databases::DatabaseNeed;
use super::error::RuleError;
use super::permissions::Permissions;
use super::role::{self, Role, Roles};
use super::selector::{Need, Selector};
use super::users::Users;

/// The start of the rule that lists a user's roles.
pub(super) const ROLE_RULE: &[u8] = b"role=";

/// A user as of one moment: changes make another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Box<[u8]>,
    /// Tells this user from another one that had its name before.
    id: u64,
    enabled: bool,
    needs_no_password: bool,
    sanitizes_payload: bool,
    passwords: Vec<PasswordHash>,
    permissions: Permissions,
    /// The current versions of the roles that the user holds, sorted by name.
    roles: Vec<Arc<Role>>,
}

thread_local! {
    /// See [`User::local_copy`]. The key is the user's ID.
    static COPIES: RefCell<BTreeMap<u64, Arc<User>>> = const { RefCell::new(BTreeMap::new()) };
}

/// What a client asks permission for: a command with its arguments, and what the command's declaration says of them.
#[derive(Clone, Copy)]
pub struct Asked<'a> {
    /// Place of the command in the catalogue.
    pub command: u16,
    /// Everybody may run it: AUTH, HELLO.
    pub is_open: bool,
    /// Position of the argument that `+command|word` looks at.
    pub word: usize,
    /// All arguments.
    pub args: &'a Args<'a>,
    /// The databases that it accesses, each with the position of the argument that names it, or zero.
    pub databases: &'a [(u32, DatabaseNeed)],
    /// Positions of keys, and what is done with each.
    pub keys: &'a [(u32, Need)],
    /// Positions of channels that are published or subscribed to.
    pub channels: &'a [(u32, ChannelNeed)],
}

/// How a channel is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelNeed {
    /// By its name.
    Literal,
    /// By a pattern.
    Pattern,
}

/// Why a request is not let in, the weightier reasons last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// The command.
    Command,
    /// A database.
    Database,
    /// A key.
    Key,
    /// A password, or a user that there is not.
    Auth,
    /// A channel.
    Channel,
    /// The name in a client's certificate, which is no user that may log in.
    Certificate,
}

/// A request that is not let in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Denial {
    /// Why.
    pub reason: Reason,
    /// Which argument is to blame; zero for the command itself.
    pub at: usize,
}

impl User {
    /// An equal user whose reference count belongs to the calling thread. The cached copy is compared in full, so it is never stale.
    pub fn local_copy(&self) -> Arc<User> {
        COPIES.with_borrow_mut(|copies| match copies.get(&self.id) {
            Some(copy) if **copy == *self => copy.clone(),
            _ => {
                let copy = Arc::new(self.clone());
                copies.insert(self.id, copy.clone());
                copy
            }
        })
    }

    /// Frees the calling thread's copies, so that those of deleted users do not accumulate.
    pub fn drop_local_copies() {
        COPIES.take();
    }

    /// A user that may do nothing; `all_channels` as `acl-pubsub-default` says.
    pub fn new(name: &[u8], id: u64, all_channels: bool) -> Self {
        User {
            name: name.into(),
            id,
            enabled: false,
            needs_no_password: false,
            sanitizes_payload: true,
            passwords: Vec::new(),
            permissions: Permissions::new(all_channels),
            roles: Vec::new(),
        }
    }

    /// A user that the server itself defines with valid `rules`. It holds no roles.
    pub fn built_in(name: &[u8], id: u64, rules: &[&str], catalog: &Catalog) -> Self {
        let mut user = User::new(name, id, false);
        for rule in rules {
            user.apply(rule.as_bytes(), false, catalog, &Roles::new_sync())
                .expect("the rules of a built-in user are valid");
        }
        user
    }

    /// What takes the place of this user on its connections once it has been deleted: it has the same name, and may do nothing.
    #[must_use]
    pub fn without_permissions(&self) -> Self {
        User::new(&self.name, self.id, false)
    }

    /// This user with the permissions that it has in `users`. Returns `None` if it has been deleted.
    pub fn current_in<'a>(&self, users: &'a Users) -> Option<&'a Arc<User>> {
        users.get(&self.name).filter(|user| user.is_same(self))
    }

    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// Whether this is the same user, only changed: a user deleted and made anew under its name is another one.
    pub fn is_same(&self, other: &User) -> bool {
        self.id == other.id && self.name == other.name
    }

    /// Whether clients may become this user.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether any password will do.
    pub fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Whether clients may be this user without having said anything: the default user, on and without a password.
    pub fn is_open(&self) -> bool {
        self.enabled && self.needs_no_password
    }

    /// Whether nothing is kept from it, so that there is nothing to check.
    pub fn is_unrestricted(&self) -> bool {
        self.effective_selectors().any(|one| {
            one.all_commands
                && one.all_keys
                && one.all_channels
                && one.databases.allow(DatabaseNeed::All)
        })
    }

    /// Whether it may write some keys that it may not read.
    pub fn has_write_only_keys(&self) -> bool {
        self.effective_selectors()
            .any(Selector::has_write_only_keys)
    }

    /// Whether any of its selectors is limited to certain databases.
    pub fn has_database_limits(&self) -> bool {
        let mut selectors = self.effective_selectors();
        selectors.any(|one| !one.databases.allow(DatabaseNeed::All))
    }

    /// The selectors that the user's own rules define. The first is the root selector.
    pub fn selectors(&self) -> &[Selector] {
        self.permissions.selectors()
    }

    /// The user's own selectors and those of its roles. Every permission check looks at all of them.
    fn effective_selectors(&self) -> impl Iterator<Item = &Selector> {
        let inherited = self.roles.iter().flat_map(|role| role.selectors());
        self.selectors().iter().chain(inherited)
    }

    /// The names of the roles that the user holds, in sorted order.
    pub fn role_names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.roles.iter().map(|role| role.name())
    }

    /// Whether the user holds the role with this name.
    pub(super) fn holds_role(&self, name: &[u8]) -> bool {
        self.role_position(name).is_some()
    }

    /// Replaces a role that the user holds with its new version.
    pub(super) fn update_role(&mut self, role: &Arc<Role>) {
        let position = self.role_position(role.name());
        self.roles[position.expect("the user holds the role")] = role.clone();
    }

    fn role_position(&self, name: &[u8]) -> Option<usize> {
        let position = self.roles.binary_search_by(|role| role.name().cmp(name));
        position.ok()
    }

    /// Hashes of its passwords, in hexadecimal digits.
    pub fn passwords(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.passwords.iter().map(|hash| &hash[..])
    }

    /// The words that are not about permissions.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let words = [
            (self.enabled, "on"),
            (!self.enabled, "off"),
            (self.needs_no_password, "nopass"),
            (!self.sanitizes_payload, "skip-sanitize-payload"),
            (self.sanitizes_payload, "sanitize-payload"),
        ];
        words
            .into_iter()
            .filter(|(on, _)| *on)
            .map(|(_, word)| word)
    }

    /// Applies one rule of ACL SETUSER. A selector comes as one rule, see [`super::merge_selectors`].
    pub(super) fn apply(
        &mut self,
        rule: &[u8],
        all_channels: bool,
        catalog: &Catalog,
        roles: &Roles,
    ) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        match rule {
            _ if is("on") => self.enabled = true,
            _ if is("off") => self.enabled = false,
            _ if is("skip-sanitize-payload") => self.sanitizes_payload = false,
            _ if is("sanitize-payload") => self.sanitizes_payload = true,
            _ if is("nopass") => {
                self.needs_no_password = true;
                self.passwords.clear();
            }
            _ if is("resetpass") => {
                self.needs_no_password = false;
                self.passwords.clear();
            }
            [b'>', password @ ..] => self.add_password(hash(password)),
            [b'#', digits @ ..] => self.add_password(checked_hash(digits)?),
            [b'<', password @ ..] => self.remove_password(&hash(password))?,
            [b'!', digits @ ..] => self.remove_password(&checked_hash(digits)?)?,
            _ if is("resetroles") => self.roles.clear(),
            _ if is("reset") => *self = User::new(&self.name, self.id, all_channels),
            _ => match rule.split_at_checked(ROLE_RULE.len()) {
                Some((start, list)) if start.eq_ignore_ascii_case(ROLE_RULE) => {
                    self.roles = role::find_listed(list, roles)?;
                }
                _ => self.permissions.apply(rule, all_channels, catalog)?,
            },
        }
        Ok(())
    }

    fn add_password(&mut self, hash: PasswordHash) {
        self.passwords.push(hash);
        self.needs_no_password = false;
    }

    fn remove_password(&mut self, hash: &PasswordHash) -> Result<(), RuleError> {
        if !self.passwords.contains(hash) {
            return Err(RuleError::NoSuchPassword);
        }
        self.passwords.retain(|known| known != hash);
        Ok(())
    }

    /// Merges the passwords and patterns that rules have added more than once. It runs once after all rules, because a search for
    /// each rule would take time in proportion to the square of their number.
    pub(super) fn merge_duplicates(&mut self) {
        let mut seen = HashSet::new();
        self.passwords.retain(|hash| seen.insert(*hash));
        self.permissions.merge_duplicates();
    }

    /// Whether a client that gives this password becomes this user.
    pub fn accepts(&self, password: &[u8]) -> bool {
        if !self.enabled || self.needs_no_password {
            return self.enabled;
        }
        self.has_password(password)
    }

    /// Whether this is one of its passwords, even if the user is disabled.
    pub(super) fn has_password(&self, password: &[u8]) -> bool {
        let given = hash(password);
        self.passwords
            .iter()
            .fold(false, |any, known| is_same_hash(known, &given) | any)
    }

    /// Whether it may run this. When no selector lets all of it in, the denial is that of the selector that came
    /// furthest: it is about a key or channel rather than the command, and about a later argument rather than an
    /// earlier one.
    pub fn check(&self, asked: &Asked<'_>) -> Result<(), Denial> {
        let mut worst = Denial {
            reason: Reason::Command,
            at: 0,
        };
        for selector in self.effective_selectors() {
            match check_selector(selector, asked) {
                Ok(()) => return Ok(()),
                Err(denial) => worst = worst.max(denial),
            }
        }
        Err(worst)
    }

    /// Whether it may run this and use every key for `need` besides: SORT with BY or GET, whose patterns name keys that
    /// are not known before it runs.
    pub fn check_with_all_keys(&self, asked: &Asked<'_>, need: Need) -> bool {
        self.effective_selectors().any(|selector| {
            selector.allows_all_keys(need) && check_selector(selector, asked).is_ok()
        })
    }

    /// Whether it may use a key for this in every database, by any of its selectors.
    pub fn may_use_key(&self, key: &[u8], need: Need) -> bool {
        self.effective_selectors()
            .any(|one| one.allows_key(key, need) && one.databases.allow(DatabaseNeed::All))
    }

    /// Whether any of its selectors lets it read this key in this database, whatever the command.
    pub fn may_read_key(&self, db: u32, key: &[u8]) -> bool {
        self.allows_key(db, key, Need::READ)
    }

    /// Whether it may learn the name of this key: any of its selectors lets it read or write the key in this database.
    pub fn may_see_key(&self, db: u32, key: &[u8]) -> bool {
        self.allows_key(db, key, Need::NAME)
    }

    fn allows_key(&self, db: u32, key: &[u8], need: Need) -> bool {
        self.effective_selectors().any(|selector| {
            selector.databases.allow(DatabaseNeed::One(db)) && selector.allows_key(key, need)
        })
    }

    /// Whether one of its selectors lets it read every key in every database.
    pub fn may_read_all_keys(&self) -> bool {
        self.allows_all_keys(Need::READ)
    }

    /// Whether one of its selectors lets it read or write every key in every database.
    pub fn may_see_all_keys(&self) -> bool {
        self.allows_all_keys(Need::NAME)
    }

    fn allows_all_keys(&self, need: Need) -> bool {
        self.effective_selectors().any(|selector| {
            selector.databases.allow(DatabaseNeed::All) && selector.allows_all_keys(need)
        })
    }

    /// Whether a command that names no keys may use this key, or all keys with this prefix.
    pub fn may_find(
        &self,
        (command, word): (u16, &[u8]),
        db: u32,
        name: &[u8],
        is_prefix: bool,
        need: Need,
    ) -> bool {
        self.effective_selectors().any(|one| {
            let has_keys = match is_prefix {
                true => one.allows_prefix(name, need),
                false => one.allows_key(name, need),
            };
            has_keys
                && one.allows_command(command, Some(word))
                && one.databases.allow(DatabaseNeed::One(db))
        })
    }

    /// As ACL LIST shows it, without `user` and its name.
    pub fn describe(&self) -> Vec<u8> {
        self.describe_with(|text| self.permissions.describe(text))
    }

    /// Describes the user, and lets `describe_selectors` append the rules of its selectors.
    pub(super) fn describe_with(&self, describe_selectors: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut text = Vec::new();
        for word in self.flags() {
            text.extend_from_slice(word.as_bytes());
            text.push(b' ');
        }
        for hash in &self.passwords {
            text.push(b'#');
            text.extend_from_slice(hash);
            text.push(b' ');
        }
        describe_selectors(&mut text);
        if !self.roles.is_empty() {
            let names: Vec<&[u8]> = self.role_names().collect();
            text.push(b' ');
            text.extend_from_slice(ROLE_RULE);
            text.extend_from_slice(&names.join(&b','));
        }
        text
    }

    /// The line of ACL LIST.
    pub fn line(&self) -> Vec<u8> {
        [b"user ", self.name(), b" ", &self.describe()].concat()
    }
}

fn check_selector(selector: &Selector, asked: &Asked<'_>) -> Result<(), Denial> {
    let word = asked.args.opt(asked.word);
    if !asked.is_open && !selector.allows_command(asked.command, word) {
        return Err(Denial {
            reason: Reason::Command,
            at: 0,
        });
    }
    for &(at, need) in asked.databases {
        if !selector.databases.allow(need) {
            return Err(Denial {
                reason: Reason::Database,
                at: at as usize,
            });
        }
    }
    for &(place, need) in asked.keys {
        let at = place as usize;
        if !selector.allows_key(asked.args.get(at), need) {
            return Err(Denial {
                reason: Reason::Key,
                at,
            });
        }
    }
    for &(place, need) in asked.channels {
        let at = place as usize;
        if !selector.allows_channel(asked.args.get(at), need == ChannelNeed::Pattern) {
            return Err(Denial {
                reason: Reason::Channel,
                at,
            });
        }
    }
    Ok(())
}

/// The hexadecimal SHA-256 of a password.
fn checked_hash(digits: &[u8]) -> Result<PasswordHash, RuleError> {
    let hash: PasswordHash = digits.try_into().map_err(|_| RuleError::BadHash)?;
    match hash
        .iter()
        .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
    {
        true => Ok(hash),
        false => Err(RuleError::BadHash),
    }
}

/// Compares to the end whatever comes, so that time says nothing about where the first difference is.
fn is_same_hash(a: &PasswordHash, b: &PasswordHash) -> bool {
    let difference = a
        .iter()
        .zip(b)
        .fold(0, |difference, (a, b)| difference | (a ^ b));
    std::hint::black_box(difference) == 0
}
