//! LMOVEM and BLMOVEM, which move several elements between lists.
//!
//! A move is propagated as pushes and pops, which replicas without these commands can apply too.

use std::ops::Range;

use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{Argument, Arity, Command, Docs, Flags, Run};
use slotwise_foundation::base::number::format_u64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::list::List;
use slotwise_foundation::structures::listpack::TextBuffer;
use slotwise_foundation::structures::quicklist::End;
use slotwise_shard::{Class, Shards};

use super::blocking::{ENDS, wait_to_move};
use super::ends::{LMOVE, end_word, pop_command, popped, push_command, push_event};
use super::fill;

const AMOUNT: Argument = Argument::block(
    "how-many",
    &[
        Argument::one_of(
            "selector",
            &[
                Argument::integer("count").token("COUNT"),
                Argument::integer("exactly").token("EXACTLY"),
            ],
        ),
        Argument::one_of(
            "ordering",
            &[Argument::word("obo", "OBO"), Argument::word("bulk", "BULK")],
        ),
    ],
)
.optional();

pub(super) const LMOVEM: Command = Command {
    name: "LMOVEM",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    docs: Docs {
        since: "8.10.0",
        complexity: "O(N) in the number of moved elements",
        summary: "Moves several elements from one list to another.",
        arguments: &[
            Argument::key("source"),
            Argument::key_of("destination", 1),
            Argument::one_of("wherefrom", ENDS),
            Argument::one_of("whereto", ENDS),
            AMOUNT,
        ],
        ..LMOVE.docs
    },
    run: Run::plan(lmovem),
    ..LMOVE
};

pub(super) const BLMOVEM: Command = Command {
    name: "BLMOVEM",
    arity: Arity::AtLeast(6),
    flags: LMOVEM.flags.and(Flags::BLOCKING),
    docs: Docs {
        summary: "Moves several elements from one list to another, blocking while the source has too few.",
        arguments: &[
            Argument::key("source"),
            Argument::key_of("destination", 1),
            Argument::one_of("wherefrom", ENDS),
            Argument::one_of("whereto", ENDS),
            Argument::double("timeout"),
            AMOUNT,
        ],
        ..LMOVEM.docs
    },
    run: Run::plan(blmovem),
    ..LMOVE
};

fn lmovem(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    Move::parse(args, 5)?.run(shards, args, reply).map(drop)
}

fn blmovem(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let request = Move::parse(args, 6)?;
    let until = parse::timeout_seconds(args, 5, shards.any().steady_ms)?;
    if !request.run(shards, args, reply)? {
        wait_to_move(shards, until);
    }
    Ok(())
}

/// The elements of a move, in the order in which they are pushed.
#[derive(Default)]
struct Elements {
    bytes: Vec<u8>,
    spans: Vec<Range<usize>>,
}

impl Elements {
    fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator + Clone {
        self.spans.iter().map(|span| &self.bytes[span.clone()])
    }
}

struct Move {
    from: End,
    to: End,
    count: usize,
    /// EXACTLY: fewer elements are not moved.
    is_exact: bool,
    /// BULK: the elements keep their order. Otherwise they are pushed in the order in which they are popped.
    keeps_order: bool,
}

impl Move {
    /// `at` is the index of COUNT or EXACTLY.
    fn parse(args: &Args<'_>, at: usize) -> Result<Move, ErrorReply> {
        let (from, to) = (end_word(args, 3)?, end_word(args, 4)?);
        let choose = |at, yes, no| match args.is(at, yes) {
            false if !args.is(at, no) => Err(ErrorReply::SYNTAX),
            is_chosen => Ok(is_chosen),
        };
        let (is_exact, count, keeps_order) = match args.len() - at {
            0 => (false, 1, false),
            3 => (
                choose(at, "EXACTLY", "COUNT")?,
                parse::at_least(args, at + 1, 1, ErrorReply::COUNT_NOT_POSITIVE)? as usize,
                choose(at + 2, "BULK", "OBO")?,
            ),
            _ => return Err(ErrorReply::SYNTAX),
        };
        Ok(Move {
            from,
            to,
            count,
            is_exact,
            keeps_order,
        })
    }

    /// False if the source has too few elements.
    fn run(
        &self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<bool, ErrorReply> {
        let (source, destination) = (args.key(1), args.key(2));
        let list = shards.of(&source).write_as::<List>(&args.caller, &source)?;
        let len = list.map_or(0, |list| list.len());
        if len == 0 || self.is_exact && len < self.count {
            reply.null_array();
            return Ok(false);
        }
        shards
            .of(&destination)
            .write_as::<List>(&args.caller, &destination)?;
        if !shards.claim() {
            return Ok(true);
        }
        let list = shards
            .of(&source)
            .write_as::<List>(&args.caller.again(), &source)?;
        let elements = self.read(list.ok_or(ErrorReply::NO_SUCH_KEY)?, reply);
        self.transfer(shards, args, &elements)?;
        Ok(true)
    }

    /// Copies the elements that move, and writes the reply.
    fn read(&self, source: &List, reply: &mut Reply<'_>) -> Elements {
        let (count, mut elements) = (self.count.min(source.len()), Elements::default());
        let first = if self.from == End::Head {
            0
        } else {
            source.len() - 1
        };
        source.for_each(first, self.from.opposite(), count, |item| {
            let start = elements.bytes.len();
            elements
                .bytes
                .extend_from_slice(item.text(&mut TextBuffer::new()));
            elements.spans.push(start..elements.bytes.len());
        });
        if self.keeps_order && self.from == self.to {
            elements.spans.reverse();
        }
        reply.array(count);
        match self.to {
            End::Head => elements.iter().rev().for_each(|it| reply.bulk(it)),
            End::Tail => elements.iter().for_each(|it| reply.bulk(it)),
        }
        elements
    }

    /// Moves the elements.
    fn transfer(
        &self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        elements: &Elements,
    ) -> Result<(), ErrorReply> {
        let (source, destination, count) = (args.key(1), args.key(2), elements.spans.len());
        let (caller, db, fill) = (args.caller.again(), args.db(), fill(shards.any()));
        let list = shards.of(&source).write_as::<List>(&caller, &source)?;
        let list = list.ok_or(ErrorReply::NO_SUCH_KEY)?;
        let first = if self.from == End::Head {
            0
        } else {
            list.len() - count
        };
        let removed = list.remove_range(first, count, fill);
        let (is_drained, is_same) = (list.is_empty(), source.bytes == destination.bytes);
        shards.of(&source).discard_nodes(removed);
        let shard = shards.of(&destination);
        shard
            .create_as(&caller, &destination, List::new)?
            .push_all(self.to, elements.iter(), fill);
        shard.changed_by(
            db,
            &destination,
            Class::List,
            push_event(self.to),
            count as u64,
        );
        popped(
            shards.of(&source),
            args,
            &source,
            self.from,
            count,
            is_drained && !is_same,
        );
        if !shards.iter_mut().any(|shard| shard.effects.wanted()) {
            return Ok(());
        }
        let count = format_u64(count as u64);
        let push: Vec<&[u8]> = [push_command(self.to), destination.bytes]
            .into_iter()
            .chain(elements.iter())
            .collect();
        if is_same && is_drained {
            // Popping first would delete the key with its TTL.
            let old_end = if self.to == End::Head {
                End::Tail
            } else {
                End::Head
            };
            let effects = &mut shards.of(&source).effects;
            effects.record(db, &push);
            effects.record(db, &[pop_command(old_end), source.bytes, &count]);
        } else {
            shards
                .of(&source)
                .effects
                .record(db, &[pop_command(self.from), source.bytes, &count]);
            shards.of(&destination).effects.record(db, &push);
        }
        Ok(())
    }
}
