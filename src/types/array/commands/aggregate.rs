//! AROP: one result for a range of an array.

use std::cmp::Ordering;

use super::syntax::{ARRAY, READS, parse_span};
use slotwise_array::{Array, Element, Number, Span, error_texts};
use slotwise_dispatch::spec::{Argument, Arity, Command, Docs, Flags, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};

pub(super) const AROP: Command = Command {
    name: "AROP",
    arity: Arity::AtLeast(5),
    flags: Flags::READONLY.and(Flags::QUICK_IF_SMALL),
    keys: READS,
    docs: Docs {
        complexity: "O(N) for N elements in the range",
        summary: "Aggregates the elements in a range of an array.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("start"),
            Argument::integer("end"),
            Argument::one_of(
                "operation",
                &[
                    Argument::word("sum", "SUM"),
                    Argument::word("min", "MIN"),
                    Argument::word("max", "MAX"),
                    Argument::word("and", "AND"),
                    Argument::word("or", "OR"),
                    Argument::word("xor", "XOR"),
                    Argument::block(
                        "match",
                        &[Argument::word("match", "MATCH"), Argument::string("value")],
                    ),
                    Argument::word("used", "USED"),
                ],
            ),
        ],
        ..ARRAY.docs
    },
    run: Run::Shard(long!(arop)),
    ..ARRAY
};

fn arop(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (span, mut state) = (parse_span(args)?, State::parse(args)?);
    let Some(array) = shard.read_as::<Array>(&args.caller, &args.key(1))? else {
        state.write(reply);
        return Ok(None);
    };
    job::read(
        array,
        args,
        reply,
        array.count().min(span.width() as usize),
        move |array, _, reply| {
            state.add(array, span);
            state.write(reply);
            Ok(())
        },
    )
}

/// An operation with its result so far.
enum State {
    Sum(Option<Number>),
    Min(Option<Number>),
    Max(Option<Number>),
    Bits(fn(i64, i64) -> i64, Option<i64>),
    Match(Element, usize),
    Used(usize),
}

impl State {
    fn parse(args: &Args<'_>) -> Result<State, ErrorReply> {
        let state = match () {
            () if args.is(4, "SUM") => State::Sum(None),
            () if args.is(4, "MIN") => State::Min(None),
            () if args.is(4, "MAX") => State::Max(None),
            () if args.is(4, "AND") => State::Bits(|a, b| a & b, None),
            () if args.is(4, "OR") => State::Bits(|a, b| a | b, None),
            () if args.is(4, "XOR") => State::Bits(|a, b| a ^ b, None),
            () if args.is(4, "USED") => State::Used(0),
            () if !args.is(4, "MATCH") => return Err(error_texts::ARRAY_OPERATION),
            () if args.len() != 6 => return Err(error_texts::ARRAY_MATCH_VALUE),
            () => return Ok(State::Match(Element::new(args.get(5)), 0)),
        };
        match args.len() {
            5 => Ok(state),
            _ => Err(ErrorReply::wrong_arity("arop")),
        }
    }

    fn add(&mut self, array: &Array, span: Span) {
        match self {
            State::Sum(sum) => fold(array, span, sum, Number::accumulate),
            State::Min(best) => fold(array, span, best, |best, element| {
                Number::keep_extreme(best, element, Ordering::Less)
            }),
            State::Max(best) => fold(array, span, best, |best, element| {
                Number::keep_extreme(best, element, Ordering::Greater)
            }),
            State::Bits(combine, bits) => fold(array, span, bits, |bits, element| {
                if let Some(number) = Number::truncated(element) {
                    *bits = Some(bits.map_or(number, |bits| combine(bits, number)));
                }
            }),
            State::Match(wanted, count) => fold(array, span, count, |count, element| {
                *count += usize::from(element == wanted)
            }),
            State::Used(count) => fold(array, span, count, |count, _| *count += 1),
        }
    }

    fn write(&self, reply: &mut Reply<'_>) {
        match self {
            State::Sum(Some(number)) | State::Min(Some(number)) | State::Max(Some(number)) => {
                reply.bulk(&number.to_text())
            }
            State::Bits(_, Some(bits)) => reply.integer(*bits),
            State::Match(_, count) | State::Used(count) => reply.count(*count),
            _ => reply.null(),
        }
    }
}

/// Works on a copy of `result`, which can stay in registers.
#[inline(never)]
fn fold<T: Copy>(array: &Array, span: Span, result: &mut T, add: impl Fn(&mut T, &Element)) {
    let mut copy = *result;
    array.visit(span, |_, element| {
        add(&mut copy, element);
        true
    });
    *result = copy;
}
