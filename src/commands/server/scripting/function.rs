//! FUNCTION: libraries of functions.
//!
//! The libraries are one snapshot that all cores share: every core sees a change as soon as it is made, so the reply
//! can be sent at once. A change is made while all shards are held: it is data, and part of one shard's effects.

use std::sync::Arc;

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::glob;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_script::{CoreScripts, Libraries, Library, Metadata};
use slotwise_shard::Shards;
use slotwise_store::persistence::rdb::{
    PayloadError, What, dump_functions, portable, restore_functions,
};

use super::script::kill;

type Outcome = Result<Step, ErrorReply>;
type Done = Result<(), ErrorReply>;

pub(super) const FUNCTION: Command = Command {
    name: "FUNCTION",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    behavior: Behavior::ManagesFunctions,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Scripting,
        since: "7.0.0",
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands that manage function libraries.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::CONTAINER,
    subcommands: &[
        Command {
            name: "DELETE",
            arity: Arity::Exactly(3),
            flags: Flags::WRITE.and(Flags::NOSCRIPT),
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "7.0.0",
                complexity: "O(1)",
                summary: "Deletes a library with its functions.",
                arguments: &[Argument::string("library-name")],
                tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
                ..Docs::PLAIN
            },
            run: Run::whole(function_delete),
            ..Command::PLAIN
        },
        Command {
            name: "DUMP",
            arity: Arity::Exactly(2),
            flags: Flags::NOSCRIPT,
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "7.0.0",
                complexity: "O(N) where N is the number of functions",
                summary: "Serializes all libraries into a payload for FUNCTION RESTORE.",
                arguments: &[],
                ..Docs::PLAIN
            },
            run: Run::whole(function_dump),
            ..Command::PLAIN
        },
        Command {
            name: "FLUSH",
            arity: Arity::AtLeast(2),
            flags: Flags::WRITE.and(Flags::NOSCRIPT),
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "7.0.0",
                complexity: "O(N) where N is the number of functions deleted",
                summary: "Deletes all libraries with their functions.",
                arguments: &[Argument::one_of(
                    "flush-type",
                    &[
                        Argument::word("async", "ASYNC"),
                        Argument::word("sync", "SYNC"),
                    ],
                )
                .optional()],
                tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
                ..Docs::PLAIN
            },
            run: Run::whole(function_flush),
            ..Command::PLAIN
        },
        Command::help(
            Group::Scripting,
            "7.0.0",
            Acl::SCRIPTING,
            Run::Client(function_help),
        ),
        Command {
            name: "KILL",
            arity: Arity::Exactly(2),
            flags: Flags::NOSCRIPT.and(Flags::ALLOW_BUSY),
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "7.0.0",
                complexity: "O(1)",
                summary: "Kills the running function if it has not written yet.",
                arguments: &[],
                tips: &["request_policy:all_shards", "response_policy:one_succeeded"],
                ..Docs::PLAIN
            },
            run: Run::Client(function_kill),
            ..Command::PLAIN
        },
        Command {
            name: "LIST",
            arity: Arity::AtLeast(2),
            flags: Flags::NOSCRIPT,
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "7.0.0",
                complexity: "O(N) where N is the number of functions",
                summary: "Lists the libraries and their functions.",
                arguments: &[
                    Argument::string("library-name-pattern")
                        .token("LIBRARYNAME")
                        .optional(),
                    Argument::word("withcode", "WITHCODE").optional(),
                ],
                tips: &["nondeterministic_output_order"],
                ..Docs::PLAIN
            },
            run: Run::whole(function_list),
            ..Command::PLAIN
        },
        Command {
            name: "LOAD",
            arity: Arity::AtLeast(3),
            flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::NOSCRIPT),
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "7.0.0",
                complexity: "O(1) (considering compilation time is redundant)",
                summary: "Adds a library of functions.",
                arguments: &[
                    Argument::word("replace", "REPLACE").optional(),
                    Argument::string("function-code"),
                ],
                tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
                ..Docs::PLAIN
            },
            run: Run::whole(function_load),
            ..Command::PLAIN
        },
        Command {
            name: "RESTORE",
            behavior: Behavior::RestoresFunctions,
            arity: Arity::AtLeast(3),
            flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::NOSCRIPT),
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "7.0.0",
                complexity: "O(N) where N is the number of functions on the payload",
                summary: "Loads the libraries in a FUNCTION DUMP payload.",
                arguments: &[
                    Argument::string("serialized-value"),
                    Argument::one_of(
                        "policy",
                        &[
                            Argument::word("flush", "FLUSH"),
                            Argument::word("append", "APPEND"),
                            Argument::word("replace", "REPLACE"),
                        ],
                    )
                    .optional(),
                ],
                tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
                ..Docs::PLAIN
            },
            run: Run::whole(function_restore),
            ..Command::PLAIN
        },
        Command {
            name: "STATS",
            arity: Arity::Exactly(2),
            flags: Flags::NOSCRIPT.and(Flags::ALLOW_BUSY),
            acl: Acl::SCRIPTING,
            keys: &[],
            docs: Docs {
                group: Group::Scripting,
                since: "7.0.0",
                complexity: "O(1)",
                summary: "Shows the running function and the numbers of libraries and functions.",
                arguments: &[],
                tips: &[
                    "nondeterministic_output",
                    "request_policy:all_shards",
                    "response_policy:special",
                ],
                ..Docs::PLAIN
            },
            run: Run::Client(function_stats),
            ..Command::PLAIN
        },
    ],
    ..Command::PLAIN
};

fn error(text: impl AsRef<[u8]>) -> ErrorReply {
    ErrorReply::text([b"ERR ", text.as_ref()].concat())
}

/// FUNCTION LOAD, DELETE, FLUSH and RESTORE without a client: what a log holds of them. Gives the name of a library that
/// was loaded.
pub fn change_functions(
    scripting: &CoreScripts,
    args: &Args<'_>,
) -> Result<Option<String>, ErrorReply> {
    if args.is(1, "load") {
        return load(scripting, args).map(Some);
    }
    if args.is(1, "delete") {
        delete(scripting, args)?;
    } else if args.is(1, "flush") {
        flush(scripting, args)?;
    } else if args.is(1, "restore") {
        restore(scripting, args)?;
    }
    Ok(None)
}

/// Changes the libraries and records that in one shard's effects, always the same one's, so that changes stay in order.
/// A library's code runs in an interpreter of its own: nothing of one that is refused stays.
fn change<T>(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    change: fn(&CoreScripts, &Args<'_>) -> Result<T, ErrorReply>,
) -> Result<T, ErrorReply> {
    let scripting = CoreScripts::new(shards.any().scripts.clone());
    let done = change(&scripting, args)?;
    let first = shards.iter_mut().min_by_key(|shard| shard.index);
    let first = first.expect("a step concerns a shard at least");
    first.effects.count(1);
    Ok(done)
}

fn function_load(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Done {
    let name = change(shards, args, load)?;
    reply.bulk(name.as_bytes());
    Ok(())
}

fn load(scripting: &CoreScripts, args: &Args<'_>) -> Result<String, ErrorReply> {
    let code = args.len() - 1;
    for at in 2..code {
        if !args.is(at, "replace") {
            return Err(error([b"Unknown option given: ", args.get(at)].concat()));
        }
    }
    let replace = code > 2;
    if let Ok(Metadata { name, .. }) = Metadata::of_library(args.get(code)) {
        // Before its code runs, which may fail for another reason.
        let known = scripting.scripts.libraries();
        known.check_name(&name, replace).map_err(error)?;
    }
    let library = Arc::new(scripting.read_library(args.get(code))?);
    let name = library.name.clone();
    scripting
        .scripts
        .add_library(library, replace)
        .map_err(error)?;
    Ok(name)
}

fn function_delete(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Done {
    change(shards, args, delete)?;
    reply.ok();
    Ok(())
}

fn delete(scripting: &CoreScripts, args: &Args<'_>) -> Result<(), ErrorReply> {
    let name = String::from_utf8_lossy(args.get(2));
    scripting.scripts.change_libraries(|all| {
        if all.remove(&name) {
            Ok(())
        } else {
            Err(error("Library not found"))
        }
    })
}

fn function_flush(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Done {
    change(shards, args, flush)?;
    reply.ok();
    Ok(())
}

fn flush(scripting: &CoreScripts, args: &Args<'_>) -> Result<(), ErrorReply> {
    match args.len() {
        2 => {}
        3 if args.is(2, "sync") || args.is(2, "async") => {}
        3 => return Err(error("FUNCTION FLUSH only supports SYNC|ASYNC option")),
        _ => return Err(ErrorReply::subcommand_syntax(args.get(1), "FUNCTION")),
    }
    scripting.scripts.flush_libraries();
    Ok(())
}

fn function_kill(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    kill(context, reply, false)
}

fn function_list(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Done {
    let (mut with_code, mut pattern) = (false, None);
    let mut at = 2;
    while at < args.len() {
        if !with_code && args.is(at, "withcode") {
            with_code = true;
        } else if pattern.is_none() && args.is(at, "libraryname") {
            at += 1;
            let Some(given) = args.opt(at) else {
                return Err(error("library name argument was not given"));
            };
            pattern = Some(given);
        } else {
            return Err(error([b"Unknown argument ", args.get(at)].concat()));
        }
        at += 1;
    }
    let libraries = shards.any().scripts.libraries();
    let fits = |library: &&Arc<Library>| {
        pattern.is_none_or(|pattern| glob::matches(pattern, library.name.as_bytes(), true))
    };
    let shown: Vec<_> = libraries.iter().filter(fits).collect();
    reply.array(shown.len());
    for library in shown {
        list_library(library, with_code, reply);
    }
    Ok(())
}

fn list_library(library: &Library, with_code: bool, reply: &mut Reply<'_>) {
    reply.map(3 + usize::from(with_code));
    reply.bulk(b"library_name");
    reply.bulk(library.name.as_bytes());
    reply.bulk(b"engine");
    reply.bulk(b"LUA");
    reply.bulk(b"functions");
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(function.name.as_bytes());
        reply.bulk(b"description");
        match &function.description {
            Some(text) => reply.bulk(text),
            None => reply.null(),
        }
        reply.bulk(b"flags");
        reply.set(function.flags.words().count());
        for word in function.flags.words() {
            reply.simple(word);
        }
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.code);
    }
}

fn function_stats(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let scripts = &context.core.scripting.scripts;
    let running = scripts.busy_ones();
    if running.first().is_some_and(|running| running.is_eval) {
        return Err(ErrorReply::BUSY_SCRIPT);
    }
    reply.map(2);
    reply.bulk(b"running_script");
    match running.first() {
        None => reply.null(),
        Some(running) => {
            reply.map(3);
            reply.bulk(b"name");
            reply.bulk(running.name.as_bytes());
            reply.bulk(b"command");
            reply.array(running.command.len());
            running.command.iter().for_each(|word| reply.bulk(word));
            reply.bulk(b"duration_ms");
            reply.integer((context.core.now - running.since_ms).max(0));
        }
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    let libraries = scripts.libraries();
    reply.bulk(b"libraries_count");
    reply.count(libraries.len());
    reply.bulk(b"functions_count");
    reply.count(libraries.functions());
    Ok(Step::Done)
}

fn function_dump(shards: &mut Shards<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Done {
    let libraries = shards.any().scripts.libraries();
    let compress = shards.any().config.rdbcompression;
    reply.bulk(&dump_functions(libraries.codes(), compress));
    Ok(())
}

/// What FUNCTION RESTORE does with libraries that exist already.
enum Policy {
    Append,
    Replace,
    Flush,
}

fn function_restore(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Done {
    change(shards, args, restore)?;
    // Replicas may not accept the RDB version of the server that made the payload.
    if let Some(payload) = portable(args.get(2))
        && let Some(shard) = shards.iter_mut().find(|shard| shard.effects.has_changed())
    {
        let mut parts: Vec<&[u8]> = args.iter_from(0).collect();
        parts[2] = &payload;
        shard.effects.record(args.db(), &parts);
    }
    reply.ok();
    Ok(())
}

fn restore(scripting: &CoreScripts, args: &Args<'_>) -> Result<(), ErrorReply> {
    let policy = match args.len() {
        3 => Policy::Append,
        4 if args.is(3, "append") => Policy::Append,
        4 if args.is(3, "replace") => Policy::Replace,
        4 if args.is(3, "flush") => Policy::Flush,
        4 => {
            return Err(error(
                "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        _ => return Err(ErrorReply::subcommand_syntax(args.get(1), "FUNCTION")),
    };
    let codes = restore_functions(args.get(2)).map_err(|fault| match fault {
        PayloadError::Footer => error("DUMP payload version or checksum are wrong"),
        PayloadError::Content(problem) => match problem.what {
            What::Type(246) => error("Pre-GA function format not supported"),
            What::Type(_) => error("given type is not a function"),
            _ => error("failed loading the given functions payload"),
        },
    })?;
    // All of them or none: they are read before the first one is added.
    let mut restored = Libraries::default();
    for code in codes {
        let library = Arc::new(scripting.read_library(&code)?);
        restored.add(library, false).map_err(error)?;
    }
    scripting.scripts.change_libraries(|all| {
        if matches!(policy, Policy::Flush) {
            *all = restored;
            return Ok(());
        }
        for library in restored.iter() {
            if all.find(&library.name).is_none() {
                continue;
            }
            if matches!(policy, Policy::Append) {
                return Err(error(format!("Library {} already exists", library.name)));
            }
            all.remove(&library.name);
        }
        restored
            .iter()
            .try_for_each(|library| all.add(library.clone(), false).map_err(error))
    })
}

fn function_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "FUNCTION",
        &[
            (
                "LOAD [REPLACE] <FUNCTION CODE>",
                &["Add a library; its first line gives its name."],
            ),
            ("DELETE <LIBRARY NAME>", &["Delete a library."]),
            (
                "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
                &[
                    "List libraries and their functions, optionally filtered by a name pattern.",
                    "WITHCODE shows their code as well.",
                ],
            ),
            (
                "STATS",
                &["Show the function that is over its time limit, if any, and the function count."],
            ),
            (
                "KILL",
                &["Kill a function that is over its time limit and has not written."],
            ),
            (
                "FLUSH [ASYNC|SYNC]",
                &["Delete all libraries. Many are freed in the background."],
            ),
            (
                "DUMP",
                &["Serialize all libraries into a payload for FUNCTION RESTORE."],
            ),
            (
                "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
                &[
                    "Add the libraries of a payload.",
                    "FLUSH first deletes all libraries, REPLACE overwrites those with the same name;",
                    "APPEND (the default) fails if a library already exists.",
                ],
            ),
        ],
    );
    Ok(Step::Done)
}

#[cfg(test)]
mod tests {
    use slotwise_dispatch::harness::Harness;

    #[test]
    fn a_change_of_libraries_is_the_first_shards_effect_and_a_refused_one_is_none() {
        let mut h = Harness::new(3);
        let scripts = h.shards[0].scripts.clone();
        for shard in &mut h.shards {
            shard.scripts = scripts.clone();
        }
        let code = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
        assert_eq!(h.run(&["FUNCTION", "LOAD", code]), "$3\r\nlib\r\n");
        assert_eq!(h.shards[0].effects.changes(), 1);
        assert_eq!(h.effects(), [format!("FUNCTION LOAD {code}")]);
        assert!(h.run(&["FUNCTION", "LOAD", code]).starts_with("-ERR"));
        assert!(h.run(&["FUNCTION", "DELETE", "none"]).starts_with("-ERR"));
        assert_eq!(h.effects(), [""; 0]);
        assert!(scripts.libraries().find("lib").is_some());
        assert_eq!(h.line("FUNCTION DELETE lib"), "+OK\r\n");
        assert_eq!(h.line("FUNCTION FLUSH"), "+OK\r\n");
        assert_eq!(h.effects(), ["FUNCTION DELETE lib", "FUNCTION FLUSH"]);
        assert_eq!(scripts.libraries().len(), 0);
    }
}
