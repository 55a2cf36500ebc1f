//! FT.CONFIG: the `search-` directives under the names that they had before Redis 8.

use super::{command, docs};
use slotwise_dispatch::client::{Context, Step, ok_or_failed};
use slotwise_dispatch::spec::{Argument, Arity, Command, Docs, Flags, Run};
use slotwise_foundation::base::glob;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::{self, Kind};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::error_texts;
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::Ask;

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

/// The options whose names do not follow from those of their directives.
const RENAMED: &[(&str, &str)] = &[
    ("EXTLOAD", "search-ext-load"),
    (
        "FORKGC_SLEEP_BEFORE_EXIT",
        "search-fork-gc-sleep-before-exit",
    ),
    ("FRISOINI", "search-friso-ini"),
    ("GCSCANSIZE", "search-gc-scan-size"),
    ("MAXAGGREGATERESULTS", "search-max-aggregate-results"),
    ("MAXDOCTABLESIZE", "search-max-doctablesize"),
    ("MAXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXPREFIXEXPANSIONS", "search-max-prefix-expansions"),
    ("MAXSEARCHRESULTS", "search-max-search-results"),
    ("MINPREFIX", "search-min-prefix"),
    ("MINSTEMLEN", "search-min-stem-len"),
    ("NOGC", "search-no-gc"),
    ("SEARCH_IO_THREADS", "search-io-threads"),
    ("SEARCH_THREADS", "search-threads"),
];
/// From this value on, a limit of results is shown as `unlimited`.
const UNLIMITED_RESULTS: i64 = 1 << 31;

/// Each option with its directive.
fn options() -> impl Iterator<Item = (String, &'static str)> {
    let regular = config::all().iter().filter_map(|it| {
        let option = it
            .name
            .strip_prefix("search-")?
            .replace('-', "_")
            .to_ascii_uppercase();
        RENAMED
            .iter()
            .all(|(_, name)| *name != it.name)
            .then_some((option, it.name))
    });
    regular.chain(
        RENAMED
            .iter()
            .map(|&(option, name)| (option.to_owned(), name)),
    )
}

fn get(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let found: Vec<_> = options()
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
        reply.simple(&option);
        let values = context.core.config.get(&[directive.as_bytes()]);
        match values.first().map_or(&[][..], |it| &it.1[..]) {
            b"" => reply.null(),
            b"yes" => reply.bulk(b"true"),
            b"no" => reply.bulk(b"false"),
            value if option.ends_with("RESULTS") && parse_i64(value) >= Some(UNLIMITED_RESULTS) => {
                reply.bulk(b"unlimited")
            }
            value => reply.bulk(value),
        }
    }
    Ok(Step::Done)
}

fn set(context: &mut Context<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    let (option, directive) = options()
        .find(|(option, _)| args.is(2, option))
        .ok_or(error_texts::SEARCH_OPTION)?;
    let value = match args.get(3) {
        _ if args.is(3, "true") => b"yes".to_vec(),
        _ if args.is(3, "false") => b"no".to_vec(),
        b"-1" | b"unlimited" if option.ends_with("RESULTS") => i64::MAX.to_string().into_bytes(),
        value => value.to_vec(),
    };
    validate(&option, directive, &value)?;
    let (pairs, local) = (
        vec![(directive.as_bytes().to_vec(), value)],
        context.client.is_local(),
    );
    Ok(Step::Ask {
        ask: Ask::Control(ControlAsk::ConfigSet { pairs, local }),
        then: ok_or_failed,
    })
}

/// Checks a value, so that the error names the option instead of its directive.
fn validate(option: &str, directive: &str, value: &[u8]) -> Result<(), ErrorReply> {
    let kind = config::all()
        .iter()
        .find(|it| it.name == directive)
        .map(|it| &it.kind);
    let problem = match (kind, parse_i64(value)) {
        (Some(Kind::Number(..)), None) => "Could not convert argument to expected type".to_owned(),
        (Some(&Kind::Number(min, max)), Some(number)) if !(min..=max).contains(&number) => {
            format!(
                "Value is outside acceptable bounds: {option} must be between {min} and {max} inclusive"
            )
        }
        (Some(Kind::Choice(names)), _)
            if !names
                .iter()
                .any(|it| value.eq_ignore_ascii_case(it.0.as_bytes())) =>
        {
            let names: Vec<_> = names.iter().map(|it| it.0).collect();
            format!("Invalid {option} value. Use one of: {}", names.join(", "))
        }
        _ => return Ok(()),
    };
    Err(error_texts::search_argument(problem))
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
