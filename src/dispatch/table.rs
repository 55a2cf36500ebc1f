//! All commands, and the look-up of a name: the only place where a name becomes a command.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::client::Client;
use crate::query::BeginFn;
use crate::spec::{Behavior, Extent, Filtered, Reveals, Scope};
use slotwise_foundation::base::bytes::first_word;
use slotwise_foundation::config::{CompatVersion, Config};
use slotwise_foundation::resp::request::{Args, Caller};
use slotwise_shard::acl::{Catalog, Entry, is_foreign_command};

use super::client::PlanFn;
use super::prefetch::Reads;
use super::spec::{Access, Command, Flags, Run};

/// A command in the table.
#[derive(Debug)]
pub struct Registered {
    /// Its declaration.
    pub spec: &'static Command,
    /// Its place: what messages between cores and counters use.
    pub id: u16,
    /// Lower-case name, `container|sub` for a subcommand.
    pub name: String,
    /// Place of the first key, zero for none at a fixed place.
    pub first_key: u16,
    /// Subcommands.
    pub subcommands: Vec<&'static Registered>,
    /// The container, for a subcommand.
    pub parent: Option<&'static str>,
    /// It has [`Flags::QUICK`] or [`Flags::QUICK_IF_SMALL`].
    pub quick: bool,
    /// How many requests it counts as, of those that a connection may run in one event-loop iteration.
    pub weight: u16,
    /// It has [`Flags::LINKED`], or is a script, which may call such a command.
    pub follows_links: bool,
    /// For such a command with one key: its handler when several shards are held.
    pub across_shards: Option<PlanFn>,
    /// It deletes keys or elements.
    pub removes: bool,
    /// What is prefetched for it besides its key.
    pub reads: Reads,
    /// That of its declaration, or else its container's.
    pub behavior: Behavior,
    /// That of its declaration, or else its container's.
    pub reveals: Reveals,
}

/// The `Registered::weight` that lets four requests run together.
const CPU_INTENSIVE_WEIGHT: u16 = 256;

/// All commands by id and by name.
pub struct CommandTable {
    /// The ID of EXEC.
    exec: u16,
    /// The version of Redis that it follows.
    pub version: CompatVersion,
    by_id: Vec<&'static Registered>,
    /// Open addressing over names; a power of two, at most half full.
    places: Vec<Option<Name>>,
    top: Vec<&'static Registered>,
    /// See [`CommandTable::for_effects`]. `None` if no command is renamed.
    effects: Option<Box<CommandTable>>,
}

/// A name under which a command is served.
struct Name {
    /// The first eight bytes in lower case: all of most names.
    head: u64,
    text: Box<[u8]>,
    command: &'static Registered,
}

/// The first eight bytes of a name as a word, with ASCII letters in lower case.
#[inline]
fn head_of(name: &[u8]) -> u64 {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let word = first_word(name);
    // Each sum carries into the high bit of the bytes that reach a bound.
    let at_least = |bound: u8| (word & (0x7f * ONES)) + u64::from(0x80 - bound) * ONES;
    let upper_case = at_least(b'A') & !at_least(b'Z' + 1) & !word & (0x80 * ONES);
    word | upper_case >> 2
}

static TABLE: OnceLock<CommandTable> = OnceLock::new();

/// The declarations of one crate: a list for each group of commands.
pub type Declarations = &'static [&'static [Command]];

/// The declarations of all crates, in the order of COMMAND.
static DECLARED: OnceLock<&[Declarations]> = OnceLock::new();

/// Supplies the commands that exist. Their handlers are in crates above this one, so a program calls this function first, before
/// it uses anything else in this module. Later calls have no effect.
pub fn declare(declarations: &'static [Declarations]) {
    DECLARED.get_or_init(|| declarations);
}

/// This process is a Sentinel, which serves other commands than a server.
static IS_SENTINEL: AtomicBool = AtomicBool::new(false);

/// From now on this process is a Sentinel. Comes before everything else that asks for commands.
pub fn be_sentinel() {
    IS_SENTINEL.store(true, Ordering::Relaxed);
}

/// The declarations of all commands that this process serves, in the order of COMMAND.
fn declared() -> impl Iterator<Item = &'static Command> {
    let is_sentinel = IS_SENTINEL.load(Ordering::Relaxed);
    let crates = DECLARED
        .get()
        .expect("a program declares its commands before it asks for them");
    let all = crates.iter().copied().flatten().copied().flatten();
    all.filter(move |command| {
        if is_sentinel {
            command.flags.any(Flags::SENTINEL.and(Flags::ONLY_SENTINEL))
        } else {
            !command.flags.has(Flags::ONLY_SENTINEL)
        }
    })
}

/// The table, with the names that `rename-command` gives once `CommandTable::start` has said so.
#[inline]
pub fn commands() -> &'static CommandTable {
    TABLE.get_or_init(|| CommandTable::build(&[], CompatVersion::default()))
}

/// What rules about users need to know of all commands.
pub fn catalog() -> &'static Catalog {
    static CATALOG: OnceLock<Catalog> = OnceLock::new();
    CATALOG.get_or_init(|| {
        // A table of its own: a configuration's `user` lines are read before its `rename-command` lines are in force.
        let table = CommandTable::build(&[], CompatVersion::default());
        let entries = table.all().iter().map(|command| Entry {
            name: command.name.clone(),
            categories: command.spec.categories(),
            parent: command
                .parent
                .and_then(|parent| table.find(parent.as_bytes()))
                .map(|parent| parent.id),
            children: command.subcommands.iter().map(|sub| sub.id).collect(),
        });
        Catalog::new(entries.collect())
    })
}

/// Whether there is a command of that name (lower case) here or in Redis or Valkey, for `rename-command`.
pub fn is_known(name: &str) -> bool {
    declared().any(|command| command.name.eq_ignore_ascii_case(name)) || is_foreign_command(name)
}

/// Builds the table with renamed commands; must come before the first `commands()`. Names of unknown commands are
/// given back as an error.
pub fn start(config: &Config) -> Result<(), String> {
    let mut renamed = Vec::new();
    for rename in &config.renamed_commands {
        if !is_known(&rename.command) {
            return Err(format!(
                "No such command in rename-command: {}",
                rename.command
            ));
        }
        let new_name = rename.new_name.clone().unwrap_or_default();
        renamed.push((rename.command.clone().into_bytes(), new_name.into_bytes()));
    }
    let _ = TABLE.set(CommandTable::build(&renamed, config.compat_version));
    Ok(())
}

impl CommandTable {
    fn build(renamed: &[(Vec<u8>, Vec<u8>)], version: CompatVersion) -> Self {
        let no_names = || (0..2048).map(|_| None).collect();
        let mut table = CommandTable {
            version,
            exec: 0,
            by_id: Vec::new(),
            places: no_names(),
            top: Vec::new(),
            effects: None,
        };
        let mut names = Vec::new();
        for spec in declared() {
            let registered = table.register(super::versions::in_version(spec, version), None);
            table.top.push(registered);
            if is_exec(registered) {
                table.exec = registered.id;
            }
            let new_name = renamed
                .iter()
                .find(|(from, _)| from.eq_ignore_ascii_case(spec.name.as_bytes()))
                .map_or(spec.name.as_bytes(), |(_, to)| to);
            table.add_names(new_name, registered);
            names.push((new_name, registered));
        }
        if !renamed.is_empty() {
            let mut effects = CommandTable {
                by_id: table.by_id.clone(),
                places: no_names(),
                top: table.top.clone(),
                effects: None,
                ..table
            };
            let propagated = names.iter().copied().filter(|it| it.1.is_propagated());
            let original = propagated
                .clone()
                .map(|(_, it)| (it.spec.name.as_bytes(), it));
            for (name, command) in propagated.chain(original).chain(names.iter().copied()) {
                effects.add_names(name, command);
            }
            table.effects = Some(Box::new(effects));
        }
        table
    }

    /// The table for reading an AOF, a replication stream or a slot migration. As in Redis, these have a client's command under the name
    /// that it used, and a command that the server generates under its original name, even if that is disabled. So a name is, in this
    /// order: the new name of a command that is propagated, the original name of one, or the new name of any other.
    #[inline]
    pub fn for_effects(&self) -> &CommandTable {
        self.effects.as_deref().unwrap_or(self)
    }

    /// The table for the requests of this caller.
    #[inline]
    pub fn for_caller(&self, caller: &Caller) -> &CommandTable {
        if caller.primary {
            self.for_effects()
        } else {
            self
        }
    }

    /// A warning for each name that can mean two commands in an AOF or a replication stream.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.top.iter().filter(|it| it.is_propagated()).filter_map(|command| {
            let name = command.spec.name;
            let other = self.for_effects().find(name.as_bytes())?.spec.name;
            (other != name).then(|| {
                format!(
                    "rename-command gives {other} the name {name}. If the server propagates a write as {name}, replicas and AOF loading \
                     run {other} instead. Choose an unused name."
                )
            })
        })
    }

    /// EXEC, whatever name `rename-command` has given it.
    pub fn exec(&self) -> &'static Registered {
        self.by_id(self.exec)
    }

    /// Commands live as long as the process; leaking them gives plain references.
    fn register(
        &mut self,
        spec: &'static Command,
        parent: Option<&'static Command>,
    ) -> &'static Registered {
        let name = match parent {
            Some(parent) => format!("{}|{}", parent.name, spec.name).to_ascii_lowercase(),
            None => spec.name.to_ascii_lowercase(),
        };
        let is_sentinel = IS_SENTINEL.load(Ordering::Relaxed);
        let subcommands: Vec<&'static Registered> = spec
            .subcommands
            .iter()
            .filter(|sub| !(is_sentinel && sub.flags.has(Flags::NOT_ON_SENTINEL)))
            .map(|sub| self.register(sub, Some(spec)))
            .collect();
        let id = self.by_id.len();
        let first_key = spec.first_key().unwrap_or(0);
        let registered: &'static Registered = Box::leak(Box::new(Registered {
            spec,
            id: u16::try_from(id).expect("far fewer commands than 65536"),
            behavior: parent
                .filter(|_| spec.behavior == Behavior::Ordinary)
                .unwrap_or(spec)
                .behavior,
            reveals: parent
                .filter(|_| spec.reveals == Reveals::Data && matches!(spec.run, Run::Client(_)))
                .unwrap_or(spec)
                .reveals,
            name,
            first_key: first_key as u16,
            subcommands,
            parent: parent.map(|it| it.name),
            quick: spec.flags.any(Flags::QUICK.and(Flags::QUICK_IF_SMALL)),
            weight: match spec.flags.has(Flags::CPU_INTENSIVE) {
                true => CPU_INTENSIVE_WEIGHT,
                false => 1,
            },
            follows_links: spec.flags.has(Flags::LINKED) || matches!(spec.run, Run::Script { .. }),
            across_shards: spec.across_shards,
            removes: spec.keys.iter().any(|it| it.access.has(Access::DELETE)),
            reads: Reads::of(spec.flags),
        }));
        self.by_id.push(registered);
        registered
    }

    /// Serves a command under a name, unless that is empty or taken.
    fn add_names(&mut self, name: &[u8], registered: &'static Registered) {
        if name.is_empty() || self.find(name).is_some() {
            return;
        }
        self.add_name(name, registered);
        // Redis 8 propagates these commands with a leading underscore.
        if registered.changes_search_catalog() {
            self.add_name(&[b"_", name].concat(), registered);
        }
    }

    fn add_name(&mut self, name: &[u8], registered: &'static Registered) {
        let mut place = Self::place(head_of(name), name.len()) & (self.places.len() - 1);
        while self.places[place].is_some() {
            place = (place + 1) & (self.places.len() - 1);
        }
        self.places[place] = Some(Name {
            head: head_of(name),
            text: name.into(),
            command: registered,
        });
    }

    #[inline]
    fn place(head: u64, len: usize) -> usize {
        ((head ^ len as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 48) as usize
    }

    /// The command of that name, in any case.
    #[inline]
    pub fn find(&self, name: &[u8]) -> Option<&'static Registered> {
        let mask = self.places.len() - 1;
        let head = head_of(name);
        let mut place = Self::place(head, name.len()) & mask;
        while let Some(known) = &self.places[place] {
            if known.head == head
                && known.text.len() == name.len()
                && (name.len() <= 8 || known.text[8..].eq_ignore_ascii_case(&name[8..]))
            {
                return Some(known.command);
            }
            place = (place + 1) & mask;
        }
        None
    }

    /// The command at a place.
    #[inline]
    pub fn by_id(&self, id: u16) -> &'static Registered {
        self.by_id[usize::from(id)]
    }

    /// All commands and subcommands.
    pub fn all(&self) -> &[&'static Registered] {
        &self.by_id
    }

    /// All commands, without subcommands.
    pub fn top(&self) -> &[&'static Registered] {
        &self.top
    }

    /// The command or subcommand that `args` name; for a container without a known subcommand the container itself.
    pub fn resolve(&self, args: &Args<'_>) -> Option<&'static Registered> {
        let command = self.for_caller(&args.caller).find(args.get(0))?;
        if command.subcommands.is_empty() {
            return Some(command);
        }
        let sub = args.opt(1).and_then(|word| command.subcommand(word));
        Some(sub.unwrap_or(command))
    }
}

impl Registered {
    /// Whether it has exactly one key, at `first_key`.
    #[inline]
    pub fn has_one_key(&self) -> bool {
        matches!(self.spec.run, Run::Shard(_))
    }

    /// Which shards a well-formed request needs. A script may need more while it runs.
    #[inline]
    pub fn scope(&self, args: &Args<'_>) -> Scope {
        match self.spec.run {
            Run::Client(_) if !self.is(Behavior::Watch) => Scope::Any,
            Run::Any(_) => Scope::Any,
            Run::Every { .. } | Run::Query(_) | Run::Plan(_, Extent::All) => Scope::All,
            Run::Plan(_, Extent::ByArguments(scope) | Extent::OrQuery(scope, _)) => scope(args),
            _ => Scope::Keys,
        }
    }

    /// The query for a request that runs as one, unless it is within EXEC or a script.
    #[inline]
    pub fn query(&self, args: &Args<'_>) -> Option<BeginFn> {
        match self.spec.run {
            Run::Query(begin) => Some(begin),
            Run::Plan(_, Extent::OrQuery(_, query)) => query(args),
            _ => None,
        }
    }

    /// The same for a request of `client`, whose permissions can make it a query too.
    #[inline]
    pub fn query_for(&self, client: &Client, args: &Args<'_>) -> Option<BeginFn> {
        match self.filtered_for(client) {
            Some(Filtered::Query(begin)) => Some(begin),
            _ => self.query(args),
        }
    }

    /// What runs instead of the usual handler, if the command lists key names and `client` may not see all keys.
    #[inline]
    pub fn filtered_for(&self, client: &Client) -> Option<Filtered> {
        self.spec.filtered.filter(|_| client.has_hidden_keys())
    }

    /// Whether it always holds all shards.
    pub fn is_global(&self) -> bool {
        matches!(self.spec.run, Run::Plan(_, Extent::All))
    }

    /// Whether it can be in a replication stream. Scripts and MIGRATE are replaced by their effects.
    fn is_propagated(&self) -> bool {
        let spec = self.spec;
        let is_replaced =
            matches!(spec.run, Run::Script { .. }) || spec.flags.has(Flags::MOVES_KEYS);
        spec.flags.any(Flags::CHANGES) && !is_replaced
            || self.changes_search_catalog()
            || spec.flags.has(Flags::IN_STREAM)
            || self.subcommands.iter().any(|it| it.is_propagated())
    }

    /// Whether it is PUBLISH or SPUBLISH.
    #[inline]
    pub fn publishes(&self) -> bool {
        matches!(self.spec.run, Run::Any(_)) && self.spec.flags.has(Flags::MAY_REPLICATE)
    }

    /// Whether it may subscribe or unsubscribe its client.
    pub fn changes_subscriptions(&self) -> bool {
        self.spec.flags.has(Flags::PUBSUB) && matches!(self.spec.run, Run::Client(_))
    }

    /// Whether it changes index definitions, aliases or spelling dictionaries.
    pub fn changes_search_catalog(&self) -> bool {
        self.is_global() && self.spec.flags.has(Flags::SEARCH)
    }

    /// The container itself, where it does something without a subcommand (COMMAND).
    pub fn bare(&'static self) -> Option<&'static Registered> {
        self.spec.arity.accepts(1).then_some(self)
    }

    /// A subcommand by its word, in any case.
    pub fn subcommand(&self, word: &[u8]) -> Option<&'static Registered> {
        self.subcommands
            .iter()
            .find(|sub| sub.spec.name.as_bytes().eq_ignore_ascii_case(word))
            .copied()
    }
}

/// Whether a command is EXEC, whose refusal ends a transaction.
#[inline]
pub fn is_exec(command: &Registered) -> bool {
    command.is(Behavior::Exec)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ascii_letters_are_folded() {
        for byte in 0..=u8::MAX {
            let name = [byte, b'Z', byte, 0xff, b'@', b'a', b'A', byte];
            assert_eq!(head_of(&name).to_le_bytes(), *name.to_ascii_lowercase());
        }
    }
}
