//! The writes to numbers, booleans and strings: JSON.NUMINCRBY, JSON.NUMMULTBY, JSON.NUMPOWBY, JSON.TOGGLE and JSON.STRAPPEND.

use smallvec::SmallVec;

use super::access::{
    self, BY_PATH, BY_PATH_AND_VALUE, KEY, PATH, PathArgument, READS_AND_UPDATES, UPDATES, text,
};
use super::output;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::Args;
use slotwise_json::{Arithmetic, Content, Number, Parsed, error_texts};
use slotwise_shard::Shard;
use slotwise_shard::job::{Handled, long};

pub(super) const NUMINCRBY: Command = Command {
    name: "JSON.NUMINCRBY",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: READS_AND_UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH,
        summary: "Adds to the numbers at a path.",
        arguments: &[KEY, PATH, Argument::double("number")],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(numincrby)),
    ..Command::PLAIN
};

pub(super) const NUMMULTBY: Command = Command {
    name: "JSON.NUMMULTBY",
    docs: Docs {
        summary: "Multiplies the numbers at a path.",
        ..NUMINCRBY.docs
    },
    run: Run::Shard(long!(nummultby)),
    ..NUMINCRBY
};

pub(super) const NUMPOWBY: Command = Command {
    name: "JSON.NUMPOWBY",
    docs: Docs {
        summary: "Raises the numbers at a path to a power.",
        ..NUMINCRBY.docs
    },
    run: Run::Shard(long!(numpowby)),
    ..NUMINCRBY
};

pub(super) const TOGGLE: Command = Command {
    name: "JSON.TOGGLE",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: READS_AND_UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "2.0.0",
        complexity: BY_PATH,
        summary: "Inverts the booleans at a path.",
        arguments: &[KEY, PATH],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(toggle)),
    ..Command::PLAIN
};

pub(super) const STRAPPEND: Command = Command {
    name: "JSON.STRAPPEND",
    behavior: Behavior::LongWriteByPath,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK_IF_SMALL),
    acl: Acl::JSON,
    keys: UPDATES,
    docs: Docs {
        group: Group::Json,
        since: "1.0.0",
        complexity: BY_PATH_AND_VALUE,
        summary: "Appends to the strings at a path.",
        arguments: &[KEY, PATH.optional(), Argument::string("json-string")],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(strappend)),
    ..Command::PLAIN
};

fn numincrby(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    calculate(shard, args, reply, Arithmetic::Add, "json.numincrby")
}

fn nummultby(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    calculate(shard, args, reply, Arithmetic::Multiply, "json.nummultby")
}

fn numpowby(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    calculate(shard, args, reply, Arithmetic::Power, "json.numpowby")
}

/// RESP2 replies with JSON text. RESP3 replies with an array of numbers, also for a legacy path.
fn calculate(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    operation: Arithmetic,
    event: &'static str,
) -> Handled {
    let path = PathArgument::at(args, 2)?;
    let operand = Parsed::new(text(args, 3)?).map_err(error_texts::json_operand);
    let operand = operand.and_then(|operand| match operand.value().content() {
        Content::Number(number) => Ok(number),
        _ => Err(error_texts::JSON_BAD_OPERAND),
    });
    access::update(shard, args, reply, event, move |editor, reply| {
        let outcomes = match operand.clone() {
            Ok(operand) => editor.calculate(path.get()?, operation, operand)?,
            Err(error) => editor
                .unless_any(path.get()?, |value| value.is_number())?
                .ok_or(error)?,
        };
        if reply.is_resp3() {
            output::each(reply, &outcomes, |reply, number| {
                output::number(reply, *number)
            });
        } else if path.is_legacy {
            let number = outcomes.last().ok_or(error_texts::JSON_NO_NUMBER)?;
            number.with_text(|text| reply.bulk(text));
        } else {
            reply.bulk(&array_text(&outcomes.results));
        }
        Ok(())
    })
}

fn array_text(numbers: &[Option<Number>]) -> SmallVec<u8, 32> {
    let mut text = SmallVec::from(b"[");
    for (index, number) in numbers.iter().enumerate() {
        if index > 0 {
            text.push(b',');
        }
        match number {
            Some(number) => number.with_text(|number| text.extend_from_slice_copy(number)),
            None => text.extend_from_slice_copy(b"null"),
        }
    }
    text.push(b']');
    text
}

fn toggle(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let path = PathArgument::at(args, 2)?;
    access::update(shard, args, reply, "json.toggle", move |editor, reply| {
        let outcomes = editor.toggle(path.get()?)?;
        if path.is_legacy {
            let value = outcomes.last().ok_or(error_texts::JSON_NO_BOOL)?;
            reply.bulk(if *value { b"true" } else { b"false" });
        } else {
            output::each(reply, &outcomes, |reply, value| {
                reply.integer((*value).into())
            });
        }
        Ok(())
    })
}

fn strappend(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (path, source) = match args.len() {
        3 => (PathArgument::new("."), text(args, 2)?),
        _ => (PathArgument::at(args, 2)?, text(args, 3)?),
    };
    let suffix = Parsed::new(source).map_err(error_texts::json_operand);
    access::update(
        shard,
        args,
        reply,
        "json.strappend",
        move |editor, reply| {
            let suffix = match suffix.as_ref().map(|suffix| suffix.value().content()) {
                Ok(Content::String(suffix)) => Ok(suffix),
                Ok(_) => Err(error_texts::JSON_EXPECTED_STRING),
                Err(error) => Err(error.clone()),
            };
            let outcomes = match suffix {
                Ok(suffix) => editor.append_string(path.get()?, suffix)?,
                Err(error) => editor
                    .unless_any(path.get()?, |value| value.is_string())?
                    .ok_or(error)?,
            };
            output::lengths(
                reply,
                &outcomes,
                path.is_legacy,
                error_texts::JSON_NO_STRING,
            )
        },
    )
}
