//! FT.SUGADD, FT.SUGGET, FT.SUGDEL and FT.SUGLEN. As in Redis, they have no keyspace events of their own.

use super::{GROWS, command, docs};
use slotwise_dispatch::spec::{Access, Argument, Arity, Command, Flags, KeySpec, Run};
use slotwise_foundation::base::number::parse_f64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::arguments::Arguments;
use slotwise_search::error_texts;
use slotwise_search::suggestions::{Completion, Suggestion, Suggestions, TEXT_BYTES_MAX};
use slotwise_shard::Shard;
use slotwise_shard::job::{Handled, Job, long};

const KEY: Argument = Argument::key("key");
const TEXT: Argument = Argument::string("string");
const RESULTS_DEFAULT: usize = 5;
/// The steps of a search after which a worker continues it.
const INLINE_STEPS: usize = 1000;

pub(super) const ADD: Command = Command {
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    ..command(
        "FT.SUGADD",
        Arity::AtLeast(4),
        GROWS,
        Run::Shard(add),
        docs(
            "1.0.0",
            "O(log N)",
            "Adds a string to a suggestion dictionary.",
            &[
                KEY,
                TEXT,
                Argument::double("score"),
                Argument::word("incr", "INCR").optional(),
                Argument::string("payload").token("PAYLOAD").optional(),
            ],
        ),
    )
};

pub(super) const GET: Command = Command {
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    ..command(
        "FT.SUGGET",
        Arity::AtLeast(3),
        Flags::READONLY,
        Run::Shard(long!(get)),
        docs(
            "1.0.0",
            "Usually O(M log N) for M results",
            "Returns the best completions of a prefix.",
            &[
                KEY,
                Argument::string("prefix"),
                Argument::word("fuzzy", "FUZZY").optional(),
                Argument::word("withscores", "WITHSCORES").optional(),
                Argument::word("withpayloads", "WITHPAYLOADS").optional(),
                Argument::integer("max").token("MAX").optional(),
            ],
        ),
    )
};

pub(super) const DEL: Command = Command {
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    ..command(
        "FT.SUGDEL",
        Arity::Exactly(3),
        Flags::WRITE,
        Run::Shard(del),
        docs(
            "1.0.0",
            "O(log N)",
            "Removes a string from a suggestion dictionary.",
            &[KEY, TEXT],
        ),
    )
};

pub(super) const LEN: Command = Command {
    keys: &[KeySpec::one(1, Access::RO)],
    ..command(
        "FT.SUGLEN",
        Arity::Exactly(2),
        Flags::READONLY.and(Flags::QUICK),
        Run::Shard(len),
        docs(
            "1.0.0",
            "O(1)",
            "Counts the strings of a suggestion dictionary.",
            &[KEY],
        ),
    )
};

pub(super) fn limited(text: &[u8]) -> Result<&[u8], ErrorReply> {
    (text.len() <= TEXT_BYTES_MAX)
        .then_some(text)
        .ok_or_else(|| error_texts::aggregate_limit("bytes in a term", TEXT_BYTES_MAX))
}

fn add(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, text) = (args.key(1), limited(args.get(2))?);
    let score = parse_f64(args.get(3)).ok_or(error_texts::SUGGESTION_SCORE)? as f32;
    let (mut words, mut increments, mut payload) = (Arguments::new(args, 4), false, &[][..]);
    while let Some(keyword) = words.keyword() {
        match &keyword[..] {
            b"INCR" => increments = true,
            b"PAYLOAD" => payload = words.value()?,
            _ => return Err(words.unknown()),
        }
    }
    // Redis ignores a score of 0. Slotwise 0.3 did not, and may have written the AOF.
    if text.is_empty() || score == 0.0 && (args.caller.primary || !shard.replaying) {
        return len(shard, args, reply);
    }
    let dictionary = shard.create_as(&args.caller, &key, Suggestions::default)?;
    let mut suggestion = Suggestion::new(text, score, payload);
    if let Some(old) = dictionary.get(text) {
        suggestion.payload = suggestion.payload.or_else(|| old.payload.clone());
        suggestion.score += if increments { old.score } else { 0.0 };
        if suggestion.score.is_nan() {
            return Err(error_texts::SUGGESTION_SCORE);
        }
    }
    dictionary.insert(suggestion);
    reply.count(dictionary.len());
    shard.changed_without_event(args.db(), &key);
    Ok(())
}

fn del(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, text) = (args.key(1), limited(args.get(2))?);
    let dictionary = shard.write_as::<Suggestions>(&args.caller, &key)?;
    let left = dictionary.and_then(|it| it.remove(text).then(|| it.len()));
    if left.is_some() {
        shard.changed_without_event(args.db(), &key);
    }
    if left == Some(0) {
        shard.delete_emptied(args.db(), &key);
    }
    reply.integer(left.is_some().into());
    Ok(())
}

fn len(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    reply.count(
        shard
            .read_as(&args.caller, &args.key(1))?
            .map_or(0, Suggestions::len),
    );
    Ok(())
}

fn get(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (prefix, mut words) = (limited(args.get(2))?, Arguments::new(args, 3));
    let (mut is_fuzzy, mut with_scores, mut with_payloads, mut left) =
        (false, false, false, RESULTS_DEFAULT);
    while let Some(keyword) = words.keyword() {
        match &keyword[..] {
            b"FUZZY" => is_fuzzy = true,
            b"WITHSCORES" => with_scores = true,
            b"WITHPAYLOADS" => with_payloads = true,
            b"MAX" => left = words.positive()?,
            _ => return Err(words.unknown()),
        }
    }
    let Some(dictionary) = shard.read_as(&args.caller, &args.key(1))? else {
        reply.array(0);
        return Ok(None);
    };
    let search = Completion::new(dictionary, prefix, is_fuzzy);
    let mut rest = Completions {
        search,
        with_scores,
        with_payloads,
        left,
        is_counted: false,
    };
    let steps = if args.caller.waits {
        INLINE_STEPS
    } else {
        usize::MAX
    };
    Ok((!rest.advance(reply, steps)).then(|| {
        Job::detached(move |reply| {
            rest.advance(reply, usize::MAX);
            Ok(())
        })
    }))
}

/// The unwritten part of the reply of FT.SUGGET.
struct Completions {
    search: Completion,
    with_scores: bool,
    with_payloads: bool,
    left: usize,
    is_counted: bool,
}

impl Completions {
    /// Takes up to this many steps; true if the reply is complete.
    fn advance(&mut self, reply: &mut Reply<'_>, steps: usize) -> bool {
        (0..steps).any(|_| {
            self.step(reply);
            self.left == 0
        })
    }

    fn step(&mut self, reply: &mut Reply<'_>) -> Option<()> {
        if !self.is_counted {
            (self.left, self.is_counted) = (self.left.min(self.search.count_step()?), true);
            reply.array(
                self.left * (1 + usize::from(self.with_scores) + usize::from(self.with_payloads)),
            );
            return Some(());
        }
        let (suggestion, score) = self.search.next_step()?;
        self.left -= 1;
        reply.bulk(suggestion.text());
        if self.with_scores {
            reply.double(score.into());
        }
        self.with_payloads.then(|| match &suggestion.payload {
            Some(payload) => reply.bulk(payload),
            None => reply.null(),
        })
    }
}
