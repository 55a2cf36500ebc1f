//! The commands that return values: JSON.GET, JSON.MGET and JSON.RESP.

use hashbrown::HashSet;
use smallvec::SmallVec;

use super::access::{self, BY_PATH_AND_VALUE, KEY, Outcome, PATH, READS, text};
use super::long::{self, is_large};
use super::output::{self, Format, Output};
use super::query::{Found, Query};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, ReplySize, Run,
};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_json::{Budget, Content, Document, Json, Path, Style, error_texts};
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Shard, Shards};

pub(super) const GET: Command = Command {
    name: "JSON.GET",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::QUICK_IF_SMALL),
    reply_size: ReplySize::WholeAtRoot,
    acl: Acl::JSON,
    keys: READS,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Returns the values at one or more paths as JSON text.",
        arguments: &[
            KEY,
            Argument::string("indent").token("INDENT").optional(),
            Argument::string("newline").token("NEWLINE").optional(),
            Argument::string("space").token("SPACE").optional(),
            Argument::one_of(
                "format",
                &[
                    Argument::word("string", "STRING"),
                    Argument::word("expand1", "EXPAND1"),
                    Argument::word("expand", "EXPAND"),
                ],
            )
            .token("FORMAT")
            .optional(),
            PATH.optional().multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(get)),
    ..Command::PLAIN
};

pub(super) const MGET: Command = Command {
    name: "JSON.MGET",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::JSON,
    keys: &[KeySpec::range(1, -2, 1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: "That of JSON.GET for each key",
        summary: "Reads one path in each of several documents.",
        arguments: &[KEY.multiple(), PATH],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(mget)),
    ..Command::PLAIN
};

pub(super) const RESP: Command = Command {
    name: "JSON.RESP",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: READS,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Returns the values at a path as nested RESP arrays.",
        arguments: &[KEY, PATH.optional()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(resp)),
    ..Command::PLAIN
};

/// The arguments of JSON.GET.
struct GetOptions<'a> {
    paths: SmallVec<&'a str, 2>,
    style: Style<'a>,
    format: Format,
}

impl<'a> GetOptions<'a> {
    #[inline]
    fn parse(args: &Args<'a>, is_resp3: bool) -> Result<Self, ErrorReply> {
        let (mut paths, mut style, mut format) = (SmallVec::new(), Style::default(), Format::Text);
        let mut at = 2;
        // Redis ignores an argument that is not UTF-8, and all that follow it.
        while let Some(argument) = args.opt(at).and_then(|bytes| str::from_utf8(bytes).ok()) {
            let is = |name: &str| argument.eq_ignore_ascii_case(name);
            let value = || text(args, at + 1).map(str::as_bytes);
            let mut len = 2;
            if is("INDENT") {
                style.indent = value()?;
            } else if is("NEWLINE") {
                style.newline = value()?;
            } else if is("SPACE") {
                style.space = value()?;
            } else if is("FORMAT") {
                if !is_resp3 && paths.is_empty() {
                    return Err(error_texts::JSON_FORMAT_RESP2);
                }
                let wanted = Format::parse(args, at + 1, "STRING")?;
                format = if is_resp3 { wanted } else { Format::Text };
            } else {
                if !is("NOESCAPE") {
                    paths.push(argument);
                }
                len = 1;
            }
            at += len;
        }
        if paths.is_empty() {
            paths.push(".");
        }
        Ok(GetOptions {
            paths,
            style,
            format,
        })
    }
}

fn get(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    if args.len() > 3
        || args
            .opt(2)
            .is_some_and(|it| !matches!(it, [b'$' | b'.', ..]))
    {
        GetOptions::parse(args, reply.is_resp3())?; // an invalid option is an error even without a document
    }
    let Some(root) = access::read_for_reply(shard, args, reply)? else {
        reply.null();
        return Ok(None);
    };
    long::read(root, args, reply, move |root, args, reply, budget| {
        let GetOptions {
            paths,
            style,
            format,
        } = GetOptions::parse(args, reply.is_resp3())?;
        Output::write(reply, root, style, |out| match (format, &paths[..]) {
            (Format::Text, [path @ ("." | "$")]) => {
                budget.charge_copying(&[root])?;
                match *path {
                    "." => out.text(root),
                    _ => out.array_text(&[root]),
                }
            }
            (Format::Text, [path]) => {
                let found = Query::new(path).run(root, budget)?;
                found.with_values(|values| budget.charge_copying(values))?;
                get_one(out, &found)
            }
            (Format::Text, _) => get_several(out, root, &paths, budget),
            _ => get_expanded(out, root, &paths, format, budget),
        })
    })
}

fn get_one(out: &mut Output<'_, '_, '_>, found: &Found<'_>) -> Outcome {
    match found {
        Found::Legacy(matches) => out.text(*matches.first().ok_or(error_texts::JSON_NO_PATH)?),
        _ => found.with_values(|values| out.array_text(values)),
    }
}

/// An object with a member for each valid path. Unless all paths are legacy paths, each value is an array of matches.
fn get_several(
    out: &mut Output<'_, '_, '_>,
    root: Json<'_>,
    paths: &[&str],
    budget: &mut Budget,
) -> Outcome {
    let is_legacy = paths.iter().all(|path| Path::is_legacy_text(path));
    let (mut seen, mut members) = (HashSet::new(), Vec::new());
    for path in paths.iter().filter(|path| seen.insert(**path)) {
        match Query::new(path).run_or_none(root, budget)? {
            Some(found) if is_legacy && found.is_missing() => {
                return Err(error_texts::JSON_NO_PATH);
            }
            Some(found) => {
                found.with_values(|values| budget.charge_copying(values))?;
                members.push((path.as_bytes(), found));
            }
            None => {}
        }
    }
    out.formatted(|formatter| {
        formatter.object(&members, |formatter, found| match found {
            Found::Legacy(matches) if is_legacy => formatter.value(matches[0]),
            _ => found.with_values(|values| formatter.array(values)),
        })
    })
}

/// An array of matches for each path.
fn get_expanded(
    out: &mut Output<'_, '_, '_>,
    root: Json<'_>,
    paths: &[&str],
    format: Format,
    budget: &mut Budget,
) -> Outcome {
    out.reply.array(paths.len());
    for path in paths {
        let Some(found) = Query::new(path).run_or_none(root, budget)? else {
            out.reply.array(0);
            continue;
        };
        found.with_values(|values| {
            budget.charge_reading(values)?;
            out.reply.array(values.len());
            values
                .iter()
                .try_for_each(|value| out.value(*value, format))
        })?;
    }
    Ok(())
}

/// A missing key, another type, an invalid path and a legacy path without a match all give null.
fn mget(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let path = Query::new(text(args, args.len() - 1)?);
    if args.len() == 3 && matches!(args.get(2), b"$" | b".") {
        reply.lift_budget();
    }
    for key in (1..args.len() - 1).map(|at| args.key(at)) {
        shards.of(&key).read(&args.caller, &key);
    }
    reply.array(args.len() - 2);
    job::scan_keys(shards, args, reply, move |values, args, reply, limit| {
        let (mut budget, mut attempt) = (Budget::for_several(), Budget::short());
        for at in 1..args.len() - 1 {
            let Some(root) = values.get(&args.key(at)).map(Document::root) else {
                reply.null();
                continue;
            };
            budget.add(root);
            let is_attempt = limit.elements() < usize::MAX && is_large(root);
            let outcome = mget_one(
                reply,
                &path,
                root,
                if is_attempt {
                    &mut attempt
                } else {
                    &mut budget
                },
            );
            if attempt.is_spent() && !limit.allows(job::LONG_ELEMENTS) {
                break;
            }
            outcome?;
        }
        Ok(())
    })
}

fn mget_one(reply: &mut Reply<'_>, path: &Query, root: Json<'_>, budget: &mut Budget) -> Outcome {
    let Some(found) = path
        .run_or_none(root, budget)?
        .filter(|it| !it.is_missing())
    else {
        reply.null();
        return Ok(());
    };
    found.with_values(|values| budget.charge_copying(values))?;
    Output::write(reply, root, Style::default(), |out| get_one(out, &found))
}

fn resp(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let path = Query::new(if args.len() > 2 { text(args, 2)? } else { "." });
    let Some(root) = access::read_for_reply(shard, args, reply)? else {
        reply.null();
        return Ok(None);
    };
    long::read(root, args, reply, move |root, _, reply, budget| {
        let found = path.run(root, budget)?;
        if let Found::Legacy(matches) = &found {
            budget.charge_copying(matches)?;
            resp_value(reply, *matches.first().ok_or(error_texts::JSON_NO_PATH)?);
            return Ok(());
        }
        found.with_values(|values| {
            budget.charge_reading(values)?;
            reply.array(values.len());
            values.iter().for_each(|value| resp_value(reply, *value));
            Ok(())
        })
    })
}

/// A container is an array that starts with its opening bracket.
fn resp_value(reply: &mut Reply<'_>, value: Json<'_>) {
    match value.content() {
        Content::Null => reply.null(),
        Content::Bool(value) => reply.simple(if value { "true" } else { "false" }),
        Content::Number(number) => output::number(reply, number),
        Content::String(string) => reply.bulk(&string.decode()),
        Content::Array => {
            reply.array(1 + value.len());
            reply.simple("[");
            value
                .children()
                .for_each(|(_, element)| resp_value(reply, element));
        }
        Content::Object => {
            reply.array(1 + 2 * value.len());
            reply.simple("{");
            for (name, member) in value.children() {
                reply.bulk(&name.decode());
                resp_value(reply, member);
            }
        }
    }
}
