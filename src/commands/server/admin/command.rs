//! COMMAND: what the table says of every command, as clients and tools read it.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::keys::{KeyPlaces, access_of, key_places};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, ArgumentFlags, ArgumentKind, Arity, Begin, Command, Docs, Find, Flags,
    Group, KeySpec, Run,
};
use slotwise_dispatch::table::{Registered, commands};
use slotwise_foundation::base::glob;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

use super::{Outcome, named, named_integer};

pub(super) const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "COUNT",
        arity: Arity::Exactly(2),
        flags: Flags::LOADING.and(Flags::STALE),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Counts the commands.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Client(command_count),
        ..Command::PLAIN
    },
    Command {
        name: "DOCS",
        arity: Arity::AtLeast(2),
        flags: Flags::LOADING.and(Flags::STALE),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "7.0.0",
            complexity: "O(N) in the number of commands requested",
            summary: "Shows the documentation of commands.",
            arguments: &[Argument::string("command-name").optional().multiple()],
            tips: &["nondeterministic_output_order"],
            ..Docs::PLAIN
        },
        run: Run::Client(command_docs),
        ..Command::PLAIN
    },
    Command {
        name: "GETKEYS",
        arity: Arity::AtLeast(3),
        flags: Flags::LOADING.and(Flags::STALE),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(N) in the number of arguments of the command",
            summary: "Finds the keys in a full command line.",
            arguments: &[
                Argument::string("command"),
                Argument::string("arg").optional().multiple(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(command_getkeys),
        ..Command::PLAIN
    },
    Command {
        name: "GETKEYSANDFLAGS",
        arity: Arity::AtLeast(3),
        flags: Flags::LOADING.and(Flags::STALE),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "7.0.0",
            complexity: "O(N) in the number of arguments of the command",
            summary: "Finds the keys in a full command line, with their access flags.",
            arguments: &[
                Argument::string("command"),
                Argument::string("arg").optional().multiple(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(command_getkeysandflags),
        ..Command::PLAIN
    },
    Command::help(
        Group::Server,
        "5.0.0",
        Acl::CONNECTION,
        Run::Client(command_help),
    ),
    Command {
        name: "INFO",
        arity: Arity::AtLeast(2),
        flags: Flags::LOADING.and(Flags::STALE),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(N) in the number of commands requested",
            summary: "Describes some commands, or all.",
            arguments: &[Argument::string("command-name").optional().multiple()],
            history: &[("7.0.0", "Without names it describes all commands.")],
            tips: &["nondeterministic_output_order"],
            ..Docs::PLAIN
        },
        run: Run::Client(command_info),
        ..Command::PLAIN
    },
    Command {
        name: "LIST",
        arity: Arity::AtLeast(2),
        flags: Flags::LOADING.and(Flags::STALE),
        acl: Acl::CONNECTION,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "7.0.0",
            complexity: "O(N) in the total number of commands",
            summary: "Lists the names of commands.",
            arguments: &[Argument::one_of(
                "filterby",
                &[
                    Argument::string("module-name").token("MODULE"),
                    Argument::string("category").token("ACLCAT"),
                    Argument::new("pattern", ArgumentKind::Pattern).token("PATTERN"),
                ],
            )
            .token("FILTERBY")
            .optional()],
            tips: &["nondeterministic_output_order"],
            ..Docs::PLAIN
        },
        run: Run::Client(command_list),
        ..Command::PLAIN
    },
];

pub(super) fn command(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    info_of_all(reply, context.core.config.cluster_enabled);
    Ok(Step::Done)
}

fn command_count(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(commands().top().len());
    Ok(Step::Done)
}

/// The command called `name`, or `container|sub`.
pub(super) fn look_up(name: &[u8]) -> Option<&'static Registered> {
    let mut words = name.splitn(2, |byte| *byte == b'|');
    let command = commands().find(words.next()?)?;
    match words.next() {
        None => Some(command),
        Some(sub) => command.subcommand(sub),
    }
}

fn command_info(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() == 2 {
        info_of_all(reply, context.core.config.cluster_enabled);
        return Ok(Step::Done);
    }
    reply.set_budget(context.core.config.reply_budget());
    reply.array(args.len() - 2);
    for name in args.iter_from(2) {
        match look_up(name) {
            Some(command) => info_of(reply, command, context.core.config.cluster_enabled),
            None => reply.null(),
        }
        reply.check()?;
    }
    Ok(Step::Done)
}

fn info_of_all(reply: &mut Reply<'_>, is_cluster: bool) {
    let all = commands().top();
    reply.array(all.len());
    for command in all {
        info_of(reply, command, is_cluster);
    }
}

fn info_of(reply: &mut Reply<'_>, command: &Registered, is_cluster: bool) {
    let spec = command.spec;
    reply.array(10);
    reply.bulk(command.name.as_bytes());
    reply.integer(spec.arity.shown());
    let derived = spec
        .docs
        .group
        .module()
        .map_or(Flags::NONE, |_| Flags::MODULE);
    words(reply, spec.flags.and(derived).names(), "");
    for place in routing_range(command, is_cluster) {
        reply.integer(place);
    }
    words(reply, spec.categories().names(), "@");
    reply.set(spec.docs.tips.len());
    for tip in spec.docs.tips {
        reply.bulk(tip.as_bytes());
    }
    reply.set(spec.keys.len());
    for keys in spec.keys {
        key_spec(reply, keys);
    }
    reply.set(command.subcommands.len());
    for sub in &command.subcommands {
        info_of(reply, sub, is_cluster);
    }
}

/// A set of status words.
fn words(reply: &mut Reply<'_>, words: impl Iterator<Item = &'static str>, before: &str) {
    let words: Vec<&str> = words.collect();
    reply.set(words.len());
    for word in words {
        reply.simple(&format!("{before}{word}"));
    }
}

/// The keys by which clients choose a node. Any node answers a command with [`Flags::ANY_NODE`], so any argument will do.
fn routing_range(command: &Registered, is_cluster: bool) -> [i64; 3] {
    if is_cluster && command.spec.flags.has(Flags::ANY_NODE) {
        [1; 3]
    } else {
        key_range(command.spec.keys)
    }
}

/// First key, last key and step, the way clients before 7.0 know keys. Of several specifications those count that are
/// ranges and follow on each other without a gap.
fn key_range(specs: &[KeySpec]) -> [i64; 3] {
    let ranges = specs
        .iter()
        .filter_map(|spec| match (spec.begin, spec.find) {
            (Begin::Index(first), Find::Range { last, step, .. }) => {
                let first = i64::from(first);
                let last = i64::from(last);
                Some((
                    first,
                    if last < 0 { last } else { first + last },
                    i64::from(step),
                ))
            }
            _ => None,
        });
    if let [_] = specs {
        return ranges
            .map(|(first, last, step)| [first, last, step])
            .next()
            .unwrap_or([0; 3]);
    }
    let mut whole: Option<(i64, i64)> = None;
    for (first, last, step) in ranges {
        match whole {
            _ if step != 1 => {}
            None => whole = Some((first, last)),
            Some((from, to)) if to == first - 1 => whole = Some((from.min(first), last)),
            Some(_) => {}
        }
    }
    whole.map_or([0; 3], |(first, last)| [first, last, 1])
}

fn key_spec(reply: &mut Reply<'_>, spec: &KeySpec) {
    reply.map(3 + usize::from(!spec.notes.is_empty()));
    if !spec.notes.is_empty() {
        named(reply, "notes", spec.notes);
    }
    reply.bulk(b"flags");
    words(reply, spec.access.names(), "");
    let mut find = spec.find;
    reply.bulk(b"begin_search");
    reply.map(2);
    match spec.begin {
        Begin::Index(index) => {
            typed(reply, "index", 1);
            named_integer(reply, "index", index.into());
        }
        Begin::Keyword { word, from, .. } => {
            typed(reply, "keyword", 2);
            named(reply, "keyword", word);
            named_integer(reply, "startfrom", from.into());
        }
        Begin::Computed { word: "", .. } | Begin::Unknown => {
            typed(reply, "unknown", 0);
            find = Find::Unknown;
        }
        Begin::Computed { word, from, .. } => {
            typed(reply, "keyword", 2);
            named(reply, "keyword", word);
            named_integer(reply, "startfrom", from.into());
        }
    }
    reply.bulk(b"find_keys");
    reply.map(2);
    match find {
        Find::Range { last, step, limit } => {
            typed(reply, "range", 3);
            named_integer(reply, "lastkey", last.into());
            named_integer(reply, "keystep", step.into());
            named_integer(reply, "limit", limit.into());
        }
        Find::KeyNum { at, first, step } => {
            typed(reply, "keynum", 3);
            named_integer(reply, "keynumidx", at.into());
            named_integer(reply, "firstkey", first.into());
            named_integer(reply, "keystep", step.into());
        }
        Find::Unknown => typed(reply, "unknown", 0),
    }
}

/// The type of a search, and its specification opened with so many pairs.
fn typed(reply: &mut Reply<'_>, kind: &str, pairs: usize) {
    named(reply, "type", kind);
    reply.bulk(b"spec");
    reply.map(pairs);
}

fn command_docs(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let found: Vec<&Registered> = if args.len() == 2 {
        commands().top().to_vec()
    } else {
        args.iter_from(2).filter_map(look_up).collect()
    };
    reply.set_budget(context.core.config.reply_budget());
    docs_of_all(reply, &found);
    reply.check()?;
    Ok(Step::Done)
}

fn docs_of_all(reply: &mut Reply<'_>, commands: &[&Registered]) {
    reply.map(commands.len());
    for command in commands {
        reply.bulk(command.name.as_bytes());
        docs_of(reply, command);
        if reply.check().is_err() {
            return;
        }
    }
}

fn docs_of(reply: &mut Reply<'_>, command: &Registered) {
    let docs = &command.spec.docs;
    let mut flags = Vec::new();
    flags.extend(docs.deprecated.is_some().then_some("deprecated"));
    flags.extend(command.spec.flags.has(Flags::SYSTEM).then_some("syscmd"));
    let replaced_by = docs.deprecated.map_or("", |(_, by)| by);
    let pairs = 3
        + usize::from(!docs.complexity.is_empty())
        + usize::from(docs.group.module().is_some())
        + usize::from(!flags.is_empty())
        + usize::from(docs.deprecated.is_some())
        + usize::from(!replaced_by.is_empty())
        + usize::from(!docs.history.is_empty())
        + usize::from(!docs.arguments.is_empty())
        + usize::from(!command.subcommands.is_empty());
    reply.map(pairs);
    named(reply, "summary", docs.summary);
    named(reply, "since", docs.since);
    named(reply, "group", docs.group.name());
    if !docs.complexity.is_empty() {
        named(reply, "complexity", docs.complexity);
    }
    if let Some(module) = docs.group.module() {
        named(reply, "module", module.name());
    }
    if !flags.is_empty() {
        reply.bulk(b"doc_flags");
        words(reply, flags.iter().copied(), "");
    }
    if let Some((since, _)) = docs.deprecated {
        named(reply, "deprecated_since", since);
    }
    if !replaced_by.is_empty() {
        named(reply, "replaced_by", replaced_by);
    }
    if !docs.history.is_empty() {
        reply.bulk(b"history");
        reply.set(docs.history.len());
        for (version, change) in docs.history {
            reply.array(2);
            reply.bulk(version.as_bytes());
            reply.bulk(change.as_bytes());
        }
    }
    if !docs.arguments.is_empty() {
        arguments(reply, docs.arguments);
    }
    if !command.subcommands.is_empty() {
        reply.bulk(b"subcommands");
        docs_of_all(reply, &command.subcommands);
    }
}

/// `display_text` came with 7.2: what a tool shows for the argument, the name where nothing else is said.
fn arguments(reply: &mut Reply<'_>, arguments_of: &[Argument]) {
    reply.bulk(b"arguments");
    reply.array(arguments_of.len());
    for argument in arguments_of {
        let holds_others = matches!(argument.kind, ArgumentKind::OneOf | ArgumentKind::Block);
        // The word of a pure token may be the empty one (MIGRATE).
        let has_token = argument.kind == ArgumentKind::PureToken || !argument.token.is_empty();
        let has_flags = argument.flags != ArgumentFlags::NONE;
        let pairs = 2
            + usize::from(!holds_others)
            + usize::from(argument.key_spec.is_some())
            + usize::from(has_token)
            + usize::from(!argument.since.is_empty())
            + usize::from(!argument.deprecated_since.is_empty())
            + usize::from(has_flags)
            + usize::from(!argument.parts.is_empty());
        reply.map(pairs);
        named(reply, "name", argument.name);
        named(reply, "type", argument.kind.name());
        if !holds_others {
            let shown = match argument.display {
                "" => argument.name,
                other => other,
            };
            named(reply, "display_text", shown);
        }
        if let Some(spec) = argument.key_spec {
            named_integer(reply, "key_spec_index", spec.into());
        }
        if has_token {
            named(reply, "token", argument.token);
        }
        if !argument.since.is_empty() {
            named(reply, "since", argument.since);
        }
        if !argument.deprecated_since.is_empty() {
            named(reply, "deprecated_since", argument.deprecated_since);
        }
        if has_flags {
            reply.bulk(b"flags");
            words(reply, argument.flags.names(), "");
        }
        if !argument.parts.is_empty() {
            arguments(reply, argument.parts);
        }
    }
}

fn command_list(_: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    enum Filter<'a> {
        None,
        Module(&'a [u8]),
        Category(Option<Acl>),
        Pattern(&'a [u8]),
    }
    let filter = match args.len() {
        2 => Filter::None,
        5 if args.is(2, "FILTERBY") && args.is(3, "MODULE") => Filter::Module(args.get(4)),
        5 if args.is(2, "FILTERBY") && args.is(3, "ACLCAT") => {
            let named = Acl::NAMES.iter().find(|(_, name)| args.is(4, name));
            Filter::Category(named.map(|(category, _)| *category))
        }
        5 if args.is(2, "FILTERBY") && args.is(3, "PATTERN") => Filter::Pattern(args.get(4)),
        _ => return Err(ErrorReply::SYNTAX),
    };
    let fits = |command: &&&Registered| match filter {
        Filter::None => true,
        Filter::Module(name) => {
            let module = command.spec.docs.group.module();
            module.is_some_and(|module| module.name().as_bytes() == name)
        }
        Filter::Category(category) => {
            category.is_some_and(|category| command.spec.categories().has(category))
        }
        Filter::Pattern(pattern) => glob::matches(pattern, command.name.as_bytes(), true),
    };
    let found: Vec<&&Registered> = commands().all().iter().filter(fits).collect();
    reply.array(found.len());
    for command in found {
        reply.bulk(command.name.as_bytes());
    }
    Ok(Step::Done)
}

fn command_getkeys(_: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let inner = args.from(2);
    let places = keys_of(&inner)?;
    reply.array(places.len());
    for (place, _) in places {
        reply.bulk(inner.get(place as usize));
    }
    Ok(Step::Done)
}

fn command_getkeysandflags(_: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let inner = args.from(2);
    let places = keys_of(&inner)?;
    reply.array(places.len());
    for (place, access) in places {
        reply.array(2);
        reply.bulk(inner.get(place as usize));
        words(reply, access.names(), "");
    }
    Ok(Step::Done)
}

/// The keys of a command given as arguments, with what this very command does to each.
fn keys_of(args: &Args<'_>) -> Result<KeyPlaces, ErrorReply> {
    let command = commands()
        .resolve(args)
        .ok_or(ErrorReply::INVALID_COMMAND)?;
    let spec = command.spec;
    // A container was found because it has no such subcommand.
    if !spec.subcommands.is_empty() && !spec.arity.accepts(1) && args.len() > 1 {
        return Err(ErrorReply::INVALID_COMMAND);
    }
    if spec
        .keys
        .iter()
        .all(|keys| keys.access.has(Access::NOT_KEY))
    {
        return Err(ErrorReply::NO_KEY_ARGUMENTS);
    }
    if !spec.arity.accepts(args.len()) {
        return Err(ErrorReply::INVALID_ARITY_FOR_COMMAND);
    }
    let mut places = key_places(spec, args).unwrap_or_default();
    if places.is_empty() && !spec.flags.has(Flags::NO_MANDATORY_KEYS) {
        return Err(ErrorReply::INVALID_ARGUMENTS);
    }
    for (_, access) in &mut places {
        if access.has(Access::VARIABLE_FLAGS) {
            *access = access_of(command, args);
        }
    }
    Ok(places)
}

fn command_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "COMMAND",
        &[
            ("(no subcommand)", &["Shows the metadata of all commands."]),
            ("COUNT", &["How many commands there are."]),
            (
                "DOCS [<command-name> ...]",
                &["Shows the documentation of the given commands, or of all."],
            ),
            (
                "GETKEYS <full-command>",
                &["Lists the keys in a full command line."],
            ),
            (
                "GETKEYSANDFLAGS <full-command>",
                &["Lists the keys in a full command line, with their access flags."],
            ),
            (
                "INFO [<command-name> ...]",
                &["Shows the metadata of the given commands, or of all."],
            ),
            (
                "LIST [FILTERBY (MODULE <module-name>|ACLCAT <category>|PATTERN <pattern>)]",
                &["Lists the names of all commands, or of those that match the filter."],
            ),
        ],
    );
    Ok(Step::Done)
}
