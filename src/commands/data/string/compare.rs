//! Changes that ask first what a string is: the conditions of SET, DELEX and DELIFEQ, and the digest that some of them compare.
//!
//! They are for clients that have read a value and want to replace or remove it only if it is still the same, without WATCH or a
//! script: locks above all.

use xxhash_rust::xxh3::xxh3_64;

use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Class, Shard, Shards};

use super::with_bytes;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Needs, Run,
};

/// Digits of a digest.
const DIGITS: usize = 16;

pub(super) const CONDITIONS: [Argument; 4] = [
    Argument::string("ifeq-value").token("IFEQ"),
    Argument::string("ifne-value").token("IFNE"),
    Argument::integer("ifdeq-digest").token("IFDEQ"),
    Argument::integer("ifdne-digest").token("IFDNE"),
];

pub(super) const DELEX: Command = Command {
    name: "DELEX",
    arity: Arity::AtLeast(2),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::QUICK),
    needs: Needs::AccessByCondition,
    acl: Acl::STRING,
    keys: &[KeySpec::one(
        1,
        Access::RW.and(Access::DELETE).and(Access::VARIABLE_FLAGS),
    )],
    docs: Docs {
        group: Group::String,
        since: "8.4.0",
        complexity: "O(1) for IFEQ and IFNE, O(N) in the string's length for IFDEQ and IFDNE",
        summary: "Deletes a key, optionally depending on a comparison of its value or digest.",
        arguments: &[
            Argument::key("key"),
            Argument::one_of("condition", &CONDITIONS).optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(delex)),
    ..Command::PLAIN
};

pub(super) const DELIFEQ: Command = Command {
    name: "DELIFEQ",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::STRING,
    keys: &[KeySpec::one(1, Access::RM.and(Access::DELETE))],
    docs: Docs {
        group: Group::String,
        since: "9.0.0",
        complexity: "O(1)",
        summary: "Deletes a key if it holds this string.",
        arguments: &[Argument::key("key"), Argument::string("value")],
        ..Docs::PLAIN
    },
    run: Run::Shard(delifeq),
    ..Command::PLAIN
};

pub(super) const DIGEST: Command = Command {
    name: "DIGEST",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::String,
        since: "8.4.0",
        complexity: "O(N) in the length of the string",
        summary: "Computes the XXH3 digest of a string, for use with IFDEQ and IFDNE.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(digest)),
    ..Command::PLAIN
};

/// What a string must be, or must not be.
#[derive(Clone, Copy)]
pub(super) struct Comparison {
    /// The index of the argument with the value or its digest.
    operand: usize,
    by_digest: bool,
    equal: bool,
}

impl Comparison {
    /// The condition that stands at `index`, with its value behind it.
    pub(super) fn at(args: &Args<'_>, index: usize) -> Option<Comparison> {
        let words = [
            ("IFEQ", false, true),
            ("IFNE", false, false),
            ("IFDEQ", true, true),
            ("IFDNE", true, false),
        ];
        let (_, by_digest, equal) = words.iter().find(|word| args.is(index, word.0))?;
        Some(Comparison {
            operand: args.opt(index + 1).map(|_| index + 1)?,
            by_digest: *by_digest,
            equal: *equal,
        })
    }

    /// Tells `finish` whether the condition holds for the request's key, which has been looked up. A missing key differs from any value.
    pub(super) fn check(
        self,
        shard: &mut Shard,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
        finish: fn(&mut Shard, &Args<'_>, &mut Reply<'_>, bool) -> Result<(), ErrorReply>,
    ) -> Handled {
        let total = shard.keyspace.shards();
        job::write(
            &mut Shards::new(&mut [shard], total),
            args,
            reply,
            move |values, args, limit| {
                let (entry, operand) = (values.entry(&args.key(1)), args.get(self.operand));
                let compare = |bytes: &[u8]| match self.by_digest {
                    _ if entry.is_none() => Some(Ok(false)),
                    false => Some(Ok(bytes == operand)),
                    true if operand.len() != DIGITS => Some(Err(ErrorReply::DIGEST_DIGITS)),
                    true => limit
                        .allows(bytes.len() / job::BYTES_PER_ELEMENT)
                        .then(|| Ok(digest_of(bytes).as_bytes().eq_ignore_ascii_case(operand))),
                };
                with_bytes(entry, compare).unwrap_or_else(|error| Some(Err(error)))
            },
            move |shards, args, reply, is_equal| {
                finish(
                    shards.of(&args.key(1)),
                    args,
                    reply,
                    is_equal? == self.equal,
                )
            },
        )
    }
}

fn digest_of(bytes: &[u8]) -> String {
    format!("{:0DIGITS$x}", xxh3_64(bytes))
}

fn delex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let key = args.key(1);
    if args.len() > 2 {
        if args.len() != 4 {
            return Err(ErrorReply::wrong_arity("delex"));
        }
        let entry = shard.write(&args.caller, &key);
        if entry.as_ref().is_some_and(|entry| !entry.is_string()) {
            return Err(ErrorReply::DELEX_TYPE);
        }
        let comparison = Comparison::at(args, 2).ok_or(ErrorReply::DELEX_CONDITION)?;
        return comparison.check(shard, args, reply, |shard, args, reply, holds| {
            match holds {
                true => delete(shard, args, reply),
                false => reply.integer(0),
            }
            Ok(())
        });
    }
    delete(shard, args, reply);
    Ok(None)
}

fn delifeq(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let entry = shard.write(&args.caller, &args.key(1));
    let is_equal = with_bytes(entry.as_deref(), |bytes| bytes == args.get(2))?;
    if entry.is_some() && is_equal {
        delete(shard, args, reply);
    } else {
        reply.integer(0);
    }
    Ok(())
}

fn delete(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) {
    let (db, key) = (args.db(), args.key(1));
    let deleted = shard.delete(db, &key);
    if deleted {
        shard.changed(db, &key, Class::Generic, "del");
        shard.effects.record(db, &[b"DEL", key.bytes]);
    }
    reply.integer(deleted.into());
}

fn digest(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let Some(entry) = shard.read(&args.caller, &args.key(1)) else {
        reply.null();
        return Ok(None);
    };
    let elements = with_bytes(Some(entry), <[u8]>::len)? / job::BYTES_PER_ELEMENT;
    job::read(entry, args, reply, elements, |entry, _, reply| {
        with_bytes(Some(entry), |bytes| reply.bulk(digest_of(bytes).as_bytes()))
    })
}

#[cfg(test)]
mod tests {
    use slotwise_dispatch::harness::Harness;

    #[test]
    fn strings_are_replaced_and_deleted_only_if_they_are_what_the_client_says() {
        let mut h = Harness::new(1);
        let digits = "must be exactly 16 hexadecimal characters";
        h.dialogue(&format!(
            "SET k v => +OK
            DIGEST k => $16 f7042be43fb80714
            DIGEST none => $-1
            SET k 123 IFDEQ F7042BE43FB80714 => +OK
            DIGEST k => $16 404a763b3f4c8c9a
            SET k w IFEQ v => $-1
            SET k w IFEQ 123 => +OK
            SET k x IFEQ q GET => $1 w
            SET k x IFEQ w GET => $1 w
            SET k y IFNE x => $-1
            SET k y IFNE q EX 10 => +OK
            TTL k => :10
            SET k z IFEQ y KEEPTTL => +OK
            TTL k => :10
            SET k z IFDEQ 00 => -ERR {digits}
            SET k z IFEQ => -ERR syntax error
            SET k z NX IFEQ z => -ERR syntax error
            SET none y IFEQ x => $-1
            SET none y IFNE x => +OK
            DELEX none IFEQ x => :0
            DELEX none IFNE x => :1
            DELEX none IFNE x => :0
            DELEX none => :0
            DELIFEQ k x => :0
            DELIFEQ k z => :1
            DELIFEQ k z => :0
            DELIFEQ k => -ERR wrong number of arguments for 'delifeq' command
            SET k v => +OK
            DELEX k IFDNE f7042be43fb80714 => :0
            DELEX k IFDEQ f7042be43fb80714 => :1
            RPUSH l 1 => :1
            DELEX l IFEQ 1 => -ERR Key should be of string type if conditions are specified
            DELEX k XX v => -ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE
            DELEX k IFEQ => -ERR wrong number of arguments for 'delex' command
            DELEX l => :1"
        ));
    }

    #[test]
    fn replicas_read_what_was_done_and_no_condition() {
        let mut h = Harness::new(1);
        for line in [
            "SET k v",
            "SET k w IFEQ v",
            "SET k x IFNE v KEEPTTL",
            "SET k y IFEQ q",
            "DELEX k IFEQ x",
        ] {
            h.line(line);
        }
        assert_eq!(
            h.effects(),
            ["SET k v", "SET k w", "SET k x KEEPTTL", "DEL k"]
        );
    }
}
