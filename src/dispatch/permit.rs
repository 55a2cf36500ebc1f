//! Whether a user may run a command: the keys and channels that the command declares are checked against the user's
//! permissions.
//!
//! Admission checks this (`admit.rs`), EXEC checks again, and so does a script for each of its calls. For an
//! unrestricted user nothing is checked: the connection remembers that.

use smallvec::SmallVec;

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Args, Caller, OwnedArgs};
use slotwise_shard::acl::{Asked, Category, ChannelNeed, DatabaseNeed, Denial, Need, Reason, User};
use slotwise_timeseries::error_texts;

use super::client::Multi;
use super::keys::key_places;
use super::spec::{Access, Flags};
use super::table::Registered;
use crate::keys::{access_of, policy_destinations};

/// The permissions that a command needs beyond those for the command itself and for its key specifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// No further permission.
    Nothing,
    /// The databases that its arguments name, instead of the current one: SELECT and SWAPDB.
    NamedDatabases,
    /// The database at argument 2 as well: MOVE.
    TargetDatabase,
    /// The database of the option DB as well: COPY.
    DatabaseOption,
    /// All databases: FLUSHALL.
    AllDatabases,
    /// The channel at argument 1: PUBLISH.
    FirstChannel,
    /// The channels that its arguments name: SUBSCRIBE.
    Channels,
    /// The channel patterns that its arguments name: PSUBSCRIBE.
    Patterns,
    /// Read access to all keys, if its options BY and GET form the names of keys: SORT.
    KeysByPattern,
    /// Read access to its key only with the option GET or a condition: SET.
    AccessBySetOptions,
    /// Read access to its key only with a condition: DELEX.
    AccessByCondition,
    /// Write access to its key unless all its operations are GET: BITFIELD.
    AccessByOperations,
}

/// Why a user may not run a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The user lacks a permission: this belongs into the log of denials.
    Denied(Denial),
    /// Anything else.
    Error(ErrorReply),
}

impl Refusal {
    /// The error for the client.
    pub fn into_reply(self, user: &User, command: &Registered) -> ErrorReply {
        match self {
            Refusal::Denied(denial) => match denial.reason {
                Reason::Command => ErrorReply::no_command_permission(user.name(), &command.name),
                Reason::Database => ErrorReply::NO_DATABASE_PERMISSION,
                Reason::Key => ErrorReply::NO_KEY_PERMISSION,
                Reason::Channel => ErrorReply::NO_CHANNEL_PERMISSION,
                Reason::Auth | Reason::Certificate => ErrorReply::WRONG_PASS,
            },
            Refusal::Error(error) => error,
        }
    }

    /// The error for a queued command that may no longer run at EXEC.
    pub fn into_exec_reply(self) -> ErrorReply {
        match self {
            Refusal::Denied(denial) => match denial.reason {
                Reason::Database => ErrorReply::NO_DATABASE_PERMISSION,
                Reason::Key => ErrorReply::EXEC_NO_KEY_PERMISSION,
                Reason::Channel => ErrorReply::EXEC_NO_CHANNEL_PERMISSION,
                Reason::Command | Reason::Auth | Reason::Certificate => {
                    ErrorReply::EXEC_NO_COMMAND_PERMISSION
                }
            },
            Refusal::Error(error) => error,
        }
    }
}

/// Whether `user` may run `command` with these arguments, whose number fits the command.
pub fn check(user: &User, command: &Registered, args: &Args<'_>) -> Result<(), Refusal> {
    if let Some(denial) = denial(user, command, args) {
        return Err(Refusal::Denied(denial));
    }
    match reads_unnamed_keys(command, args) {
        Some(error) if !may_read_all(user, command, args) => Err(Refusal::Error(error)),
        _ => Ok(()),
    }
}

/// Whether `user` may run the command with these words, under its original name. It stands for a right outside the client port.
pub fn may_run(user: &User, words: &[&[u8]]) -> bool {
    declared_command(words[0]).is_some_and(|command| allows(user, command, words))
}

/// The command that is declared with this name, even if it has been renamed.
pub(crate) fn declared_command(name: &[u8]) -> Option<&'static Registered> {
    let mut commands = super::table::commands().all().iter().copied();
    commands.find(|command| command.parent.is_none() && command.spec.name.as_bytes() == name)
}

/// Whether `user` may run `command` with these arguments, of which the first is its name.
pub(crate) fn allows(user: &User, command: &Registered, arguments: &[&[u8]]) -> bool {
    let request: OwnedArgs = arguments.iter().copied().collect();
    denial(user, command, &request.args(Caller::default())).is_none()
}

/// Like [`check`], for a command that is about to run. The configuration may make it write keys that it does not name.
pub fn check_with_config(
    config: &Config,
    user: &User,
    command: &Registered,
    args: &Args<'_>,
) -> Result<(), Refusal> {
    check(user, command, args)?;
    let need = need_of(Access::INSERT);
    let may_write =
        |key: Vec<u8>| user.may_find((command.id, args.get(1)), args.caller.db, &key, false, need);
    match policy_destinations(config, command, args).all(may_write) {
        true => Ok(()),
        false => Err(Refusal::Error(error_texts::TS_POLICY_DENIED)),
    }
}

/// The same for a command that is being queued after MULTI: it will run in the database of the last queued SELECT. That
/// SELECT may still fail, but EXEC checks every command again.
pub fn check_queued(
    config: &Config,
    user: &User,
    multi: &Multi,
    command: &Registered,
    args: &Args<'_>,
) -> Result<(), Refusal> {
    let mut args = *args;
    if user.has_database_limits() {
        args.caller.db = multi.selected_db().unwrap_or(args.caller.db);
    }
    check_with_config(config, user, command, &args)
}

/// Which permission `user` lacks to run `command` with these arguments, if any.
pub fn denial(user: &User, command: &Registered, args: &Args<'_>) -> Option<Denial> {
    asked(user, command, args, |asked| user.check(asked).err())
}

fn may_read_all(user: &User, command: &Registered, args: &Args<'_>) -> bool {
    asked(user, command, args, |asked| {
        user.check_with_all_keys(asked, Need::READ)
    })
}

fn asked<T>(
    user: &User,
    command: &Registered,
    args: &Args<'_>,
    ask: impl FnOnce(&Asked<'_>) -> T,
) -> T {
    let flags = command.spec.flags;
    // Arguments that do not fit the specifications name no key: the command itself will refuse them.
    let places = key_places(command.spec, args).unwrap_or_default();
    let keys: SmallVec<(u32, Need), 8> = places
        .iter()
        .map(
            |&(place, access)| match access.has(Access::VARIABLE_FLAGS) {
                true => (place, need_of(access_of(command, args))),
                false => (place, need_of(access)),
            },
        )
        .collect();
    let channels = match flags.has(Flags::PUBSUB) {
        true => channels(command, args),
        false => Channels::new(),
    };
    let databases = match user.has_database_limits() {
        true => databases(command, args),
        false => Databases::new(),
    };
    ask(&Asked {
        command: command.id,
        is_open: flags.has(Flags::NO_AUTH),
        word: if command.parent.is_some() { 2 } else { 1 },
        args,
        databases: &databases,
        keys: &keys,
        channels: &channels,
    })
}

/// A command that only asks whether a key is there or how long it is has neither flag, so any permission will do.
fn need_of(access: Access) -> Need {
    Need {
        read: access.has(Access::ACCESS),
        write: access.any(Access::INSERT.and(Access::DELETE).and(Access::UPDATE)),
    }
}

type Databases = SmallVec<(u32, DatabaseNeed), 2>;

/// The databases that a command accesses. MOVE and COPY need both source and destination; Valkey 9.1.0 checks only one.
fn databases(command: &Registered, args: &Args<'_>) -> Databases {
    // The command itself refuses an argument that is not an index.
    let named = |at: usize| {
        let index = u32::try_from(parse_i64(args.opt(at)?)?).ok()?;
        Some((at as u32, DatabaseNeed::One(index)))
    };
    let spec = command.spec;
    let data = Category::KEYSPACE.and(Category::READ).and(Category::WRITE);
    let has_keys = !spec.keys.is_empty() && !spec.flags.has(Flags::PUBSUB);
    let mut needs = Databases::new();
    if has_keys || spec.categories().any(data) {
        needs.push((0, DatabaseNeed::One(args.caller.db)));
    }
    match command.spec.needs {
        Needs::NamedDatabases => needs = (1..args.len()).filter_map(named).collect(),
        Needs::TargetDatabase => needs.extend(named(2)),
        Needs::DatabaseOption => {
            let options = (3..args.len()).filter(|at| args.is(*at, "DB"));
            needs.extend(options.filter_map(|at| named(at + 1)));
        }
        Needs::AllDatabases => needs.push((0, DatabaseNeed::All)),
        _ => {}
    }
    needs
}

type Channels = SmallVec<(u32, ChannelNeed), 8>;

/// The channels that a command publishes or subscribes to. Giving up a subscription needs no permission.
fn channels(command: &Registered, args: &Args<'_>) -> Channels {
    let (last, need) = match command.spec.needs {
        Needs::FirstChannel => (1, ChannelNeed::Literal),
        Needs::Channels => (args.len() - 1, ChannelNeed::Literal),
        Needs::Patterns => (args.len() - 1, ChannelNeed::Pattern),
        _ => return Channels::new(),
    };
    (1..=last.min(args.len() - 1))
        .map(|place| (place as u32, need))
        .collect()
}

/// SORT's patterns name keys that are known only when it runs: the error for a user who may not read every key.
fn reads_unnamed_keys(command: &Registered, args: &Args<'_>) -> Option<ErrorReply> {
    if command.spec.needs != Needs::KeysByPattern {
        return None;
    }
    let mut at = 2;
    while at < args.len() {
        let more = args.len() - 1 - at;
        if args.is(at, "LIMIT") && more >= 2 {
            at += 2;
        } else if args.is(at, "STORE") && more >= 1 {
            at += 1;
        } else if args.is(at, "BY") && more >= 1 {
            // Without a star it only says not to sort.
            if args.get(at + 1).contains(&b'*') {
                return Some(ErrorReply::SORT_BY_DENIED);
            }
            at += 1;
        } else if args.is(at, "GET") && more >= 1 {
            return Some(ErrorReply::SORT_GET_DENIED);
        }
        at += 1;
    }
    None
}
