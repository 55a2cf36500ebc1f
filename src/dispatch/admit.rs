//! Whether a command may run: the checks in their fixed order. They read flags and state, never a command's name.

use slotwise_foundation::codec::code::PATH_HASH_NAME;
use slotwise_foundation::codec::problem::ForeignKey;
use slotwise_foundation::config::{CompatVersion, Config};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::acl::is_path_hash_command;
use slotwise_store::persistence::Trouble;

use super::client::Client;
use super::permit::{self, Refusal};
use super::spec::{Flags, Run};
use super::table::{CommandTable, Registered};
use crate::table::is_exec;

/// The state of the server that restricts which commands may run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Restrictions {
    /// Memory is used up and nothing can be evicted.
    pub out_of_memory: bool,
    /// The dataset is being loaded.
    pub loading: bool,
    /// Another data set is being loaded beside the present one.
    pub loading_beside: bool,
    /// A script or function runs too long.
    pub busy: bool,
    /// Changes cannot be saved.
    pub trouble: Option<Trouble>,
    /// A replica that takes writes from its primary only.
    pub read_only: bool,
    /// A replica without its primary, which must not show its data.
    pub stale: bool,
    /// An empty replica that has not synced. It must not claim that keys do not exist.
    pub unsynced: bool,
    /// A command with one of these flags may be refused: only for such a command are the restrictions checked one by one.
    pub refused: Flags,
    /// Some log is slow, or the journal fails: reads note which unsaved changes their replies depend on.
    pub notes_reads: bool,
    /// There are fewer good replicas than `min-replicas-to-write`.
    pub lacks_replicas: bool,
    /// The running snapshot has used up `snapshot-memory-limit`. Writes that would need more of it wait for the disk.
    pub snapshot_memory_full: bool,
    /// The control core is behind with the replication stream, so writes wait.
    pub stream_backpressure: bool,
}

/// The key of a request whose command belongs to a type that only another server has.
pub fn foreign_key(args: &Args<'_>) -> Option<Box<ForeignKey>> {
    let key = args.opt(1)?;
    is_path_hash_command(args.get(0)).then(|| ForeignKey::new(PATH_HASH_NAME, key))
}

#[cold]
fn unknown_command(table: &CommandTable, args: &Args<'_>) -> ErrorReply {
    if let Some(key) = foreign_key(args) {
        ErrorReply::command_for_foreign_key(args.get(0), &key)
    } else if args.len() == 1 && table.version.is_at_least(CompatVersion::Redis8_8) {
        ErrorReply::unknown_bare_command(args.get(0))
    } else {
        ErrorReply::unknown_command(args.get(0), args.iter_from(1))
    }
}

/// The command that `args` name, checked for existence and arity: what is wrong with the request itself.
#[inline]
pub fn find(table: &CommandTable, args: &Args<'_>) -> Result<&'static Registered, ErrorReply> {
    let Some(command) = table.for_caller(&args.caller).find(args.get(0)) else {
        return Err(unknown_command(table, args));
    };
    if command.subcommands.is_empty() {
        if command.spec.arity.accepts(args.len()) {
            return Ok(command);
        }
        return Err(ErrorReply::wrong_arity(&command.name));
    }
    find_subcommand(command, args)
}

#[cold]
fn find_subcommand(
    container: &'static Registered,
    args: &Args<'_>,
) -> Result<&'static Registered, ErrorReply> {
    let Some(word) = args.opt(1) else {
        // COMMAND alone is a command of its own that happens to have subcommands.
        return match container.bare() {
            Some(bare) => Ok(bare),
            None => Err(ErrorReply::wrong_arity(&container.name)),
        };
    };
    let Some(command) = container.subcommand(word) else {
        return Err(ErrorReply::unknown_subcommand(word, container.spec.name));
    };
    if !command.spec.arity.accepts(args.len()) {
        return Err(ErrorReply::wrong_arity(&command.name));
    }
    Ok(command)
}

/// Whether a command may be refused while memory is used up: one that may use more, or a script that a transaction would queue.
pub fn needs_memory(command: &Registered, client: &Client) -> bool {
    command.spec.flags.has(Flags::DENYOOM)
        || client.multi.is_some() && matches!(command.spec.run, Run::Script { .. })
}

/// The MISCONF error for write commands while changes cannot be saved.
#[cold]
pub fn misconfigured(trouble: Trouble) -> ErrorReply {
    match trouble {
        Trouble::Snapshot => ErrorReply::MISCONF_SNAPSHOT,
        Trouble::Log(errno) | Trouble::Room(errno) => {
            let error = slotwise_foundation::base::sys::error_text(errno);
            ErrorReply::text(format!("MISCONF Errors writing to the AOF file: {error}"))
        }
        Trouble::Behind => ErrorReply::MISCONF_SLOW_DISK,
    }
}

/// Runs the checks in order: authentication, permissions, memory, subscriptions, loading.
pub fn admit(
    config: &Config,
    command: &Registered,
    client: &Client,
    args: &Args<'_>,
    restrictions: Restrictions,
) -> Result<(), Refusal> {
    admit_client(config, command, client, args)?;
    admit_now(command, client, restrictions)
}

/// The first half: the client's permissions. Between the halves a cluster redirects requests for other nodes.
pub fn admit_client(
    config: &Config,
    command: &Registered,
    client: &Client,
    args: &Args<'_>,
) -> Result<(), Refusal> {
    let flags = command.spec.flags;
    if !client.authenticated && !flags.has(Flags::NO_AUTH) {
        return Err(Refusal::Error(ErrorReply::NO_AUTH));
    }
    if client.multi.is_some() && flags.has(Flags::NO_MULTI) {
        return Err(Refusal::Error(ErrorReply::NOT_IN_MULTI));
    }
    if !client.is_trusted() {
        match &client.multi {
            Some(multi) => permit::check_queued(config, &client.user, multi, command, args)?,
            None => permit::check_with_config(config, &client.user, command, args)?,
        }
    }
    Ok(())
}

/// The second half: the state of the server.
pub fn admit_now(
    command: &Registered,
    client: &Client,
    restrictions: Restrictions,
) -> Result<(), Refusal> {
    let flags = command.spec.flags;
    if restrictions.out_of_memory && flags.has(Flags::DENYOOM) {
        return Err(Refusal::Error(ErrorReply::OUT_OF_MEMORY));
    }
    // EXEC is refused like the commands that it would run.
    let queued = |flag: Flags, with: bool| {
        let multi = client.multi.as_ref().filter(|_| is_exec(command));
        multi.is_some_and(|multi| {
            let mut queue = multi.queue.iter();
            let is_declared = with && flag.has(Flags::WRITE) && multi.has_writing_script;
            is_declared || queue.any(|queued| queued.command.spec.flags.has(flag) == with)
        })
    };
    let refused = match restrictions.trouble {
        // No acknowledged write is in danger, so PING is still answered: a probe without a PONG would restart the server.
        Some(Trouble::Room(_)) => Flags::WRITE,
        _ => Flags::WRITE.and(Flags::TELLS_TROUBLE),
    };
    if let Some(trouble) = restrictions.trouble
        && (flags.any(refused) || queued(Flags::WRITE, true))
    {
        return Err(Refusal::Error(misconfigured(trouble)));
    }
    if restrictions.lacks_replicas && (flags.has(Flags::WRITE) || queued(Flags::WRITE, true)) {
        return Err(Refusal::Error(ErrorReply::NO_REPLICAS));
    }
    if restrictions.read_only && (flags.has(Flags::WRITE) || queued(Flags::WRITE, true)) {
        return Err(Refusal::Error(ErrorReply::READONLY));
    }
    if client.subscribed && !client.resp3 && !flags.has(Flags::WHILE_SUBSCRIBED) {
        return Err(Refusal::Error(ErrorReply::subscribed(&command.name)));
    }
    if restrictions.stale && (!flags.has(Flags::STALE) || queued(Flags::STALE, false)) {
        return Err(Refusal::Error(ErrorReply::MASTERDOWN));
    }
    let needs_data = !flags.has(Flags::BESIDE_DATA);
    let disturbs = || flags.has(Flags::NO_ASYNC_LOADING) || queued(Flags::NO_ASYNC_LOADING, true);
    if restrictions.loading_beside && needs_data && disturbs() {
        return Err(Refusal::Error(ErrorReply::LOADING));
    }
    let asks = || !flags.has(Flags::LOADING) || queued(Flags::LOADING, false);
    if restrictions.loading && needs_data && asks() {
        return Err(Refusal::Error(ErrorReply::LOADING));
    }
    if restrictions.unsynced && (flags.has(Flags::READONLY) || queued(Flags::READONLY, true)) {
        return Err(Refusal::Error(ErrorReply::NOT_SYNCED));
    }
    Ok(())
}
