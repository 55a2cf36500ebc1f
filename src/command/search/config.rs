//! FT.CONFIG: the `search-` directives under the names that they had before Redis 8.

use super::{command, docs};
use crate::base::glob;
use crate::command::client::{Context, Step, ok_or_failed};
use crate::command::spec::{Argument, Arity, Command, Docs, Flags, Run};
use crate::mesh::control_message::ControlAsk;
use crate::mesh::message::Ask;
use crate::resp::request::Args;
use crate::resp::{ErrorReply, Reply};

const OPTION: Argument = Argument::string("option");
const FLAGS: Flags = Flags::ADMIN.and(Flags::NOSCRIPT);

pub(super) const CONFIG: Command = Command {
    name: "FT.CONFIG",
    arity: Arity::AtLeast(2),
    docs: Docs {
        deprecated: Some(("8.0.0", "`CONFIG`")),
        ..docs(
            "1.0.0",
            "Depends on the subcommand",
            "Reads and changes the options of search.",
            &[],
        )
    },
    subcommands: &[
        command(
            "GET",
            Arity::Exactly(3),
            FLAGS,
            Run::Client(get),
            docs(
                "1.0.0",
                "O(1)",
                "Returns the options that match a pattern.",
                &[OPTION],
            ),
        ),
        command(
            "HELP",
            Arity::AtLeast(2),
            Flags::NONE,
            Run::Client(help),
            docs(
                "1.0.0",
                "O(1)",
                "Lists the subcommands.",
                &[OPTION.optional()],
            ),
        ),
        command(
            "SET",
            Arity::Exactly(4),
            FLAGS,
            Run::Client(set),
            docs(
                "1.0.0",
                "O(1)",
                "Changes an option.",
                &[OPTION, Argument::string("value")],
            ),
        ),
    ],
    ..Command::PLAIN
};

const OPTIONS: &[(&str, &str)] = &[
    ("BM25STD_TANH_FACTOR", "search-bm25std-tanh-factor"),
    ("CURSOR_MAX_IDLE", "search-cursor-max-idle"),
    ("CURSOR_READ_SIZE", "search-cursor-read-size"),
    ("DEFAULT_DIALECT", "search-default-dialect"),
    ("DEFAULT_SCORER", "search-default-scorer"),
    (
        "ENABLE_UNSTABLE_FEATURES",
        "search-enable-unstable-features",
    ),
    ("FORK_GC_CLEAN_THRESHOLD", "search-fork-gc-clean-threshold"),
    ("FORK_GC_RETRY_INTERVAL", "search-fork-gc-retry-interval"),
    ("FORK_GC_RUN_INTERVAL", "search-fork-gc-run-interval"),
    ("GCSCANSIZE", "search-gc-scan-size"),
    ("INDEX_CURSOR_LIMIT", "search-index-cursor-limit"),
    ("MAXAGGREGATERESULTS", "search-max-aggregate-results"),
    ("MAXDOCTABLESIZE", "search-max-doctablesize"),
    ("MAXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXPREFIXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("MINPREFIX", "search-min-prefix"),
    ("MINSTEMLEN", "search-min-stem-len"),
    ("MIN_PHONETIC_TERM_LEN", "search-min-phonetic-term-len"),
    ("MULTI_TEXT_SLOP", "search-multi-text-slop"),
    ("ON_OOM", "search-on-oom"),
    ("ON_TIMEOUT", "search-on-timeout"),
    ("TIMEOUT", "search-timeout"),
    ("UNION_ITERATOR_HEAP", "search-union-iterator-heap"),
    ("VSS_MAX_RESIZE", "search-vss-max-resize"),
    ("WORKERS", "search-workers"),
];

fn get(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let found: Vec<_> = OPTIONS
        .iter()
        .filter(|(option, _)| glob::matches(args.get(2), option.as_bytes(), true))
        .collect();
    match reply.is_resp3() {
        true => reply.map(found.len()),
        false => reply.array(found.len()),
    }
    for (option, directive) in found {
        if !reply.is_resp3() {
            reply.array(2);
        }
        reply.simple(option);
        reply.bulk(&context.core.config.get(&[directive.as_bytes()])[0].1);
    }
    Ok(Step::Done)
}

fn set(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    let (option, directive) = OPTIONS
        .iter()
        .find(|(option, _)| args.is(2, option))
        .ok_or(ErrorReply::SEARCH_OPTION)?;
    let value = match args.get(3) {
        b"-1" if option.ends_with("RESULTS") => i64::MAX.to_string().into_bytes(),
        value => value.to_vec(),
    };
    let (pairs, local) = (
        vec![(directive.as_bytes().to_vec(), value)],
        context.client.is_local(),
    );
    Ok(Step::Ask {
        ask: Ask::Control(ControlAsk::ConfigSet { pairs, local }),
        then: ok_or_failed,
    })
}

fn help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    reply.help(
        "FT.CONFIG",
        &[
            (
                "GET <pattern>",
                &["Returns the options that match a pattern, with their values."],
            ),
            (
                "SET <option> <value>",
                &["Changes an option. CONFIG SET takes it as a search-* directive."],
            ),
        ],
    );
    Ok(Step::Done)
}
