//! Several strings in one request: MGET, MSET, MSETNX and MSETEX.

use smallvec::SmallVec;

use slotwise_foundation::base::number::{format_i64, parse_i64};
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, INSERTED_MIN, Insertion, Reply};
use slotwise_foundation::structures::entry::Payload;
use slotwise_shard::{Class, Shards};
use slotwise_store::keyspace::{Hint, Keyspace};

use super::set::{Expiry, options};
use super::{reply_string, string_argument};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Begin, Behavior, Command, Docs, Find, Flags, Group, KeySpec,
    Merge, Run,
};

pub(super) const MGET: Command = Command {
    name: "MGET",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::FAST),
    acl: Acl::STRING,
    keys: &[KeySpec::range(1, -1, 1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::String,
        since: "1.0.0",
        complexity: "O(N) where N is the number of keys to retrieve.",
        summary: "Reads several strings.",
        arguments: &[Argument::key("key").multiple()],
        tips: &["request_policy:multi_shard"],
        ..Docs::PLAIN
    },
    run: Run::Keys {
        plan: mget,
        step: 1,
        merge: Merge::Interleave,
    },
    ..Command::PLAIN
};

pub(super) const MSET: Command = Command {
    name: "MSET",
    behavior: Behavior::IgnoresValues,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec::range(1, -1, 2, Access::OW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::String,
        since: "1.0.1",
        complexity: "O(N) where N is the number of keys to set.",
        summary: "Sets several keys atomically.",
        arguments: &[
            Argument::block("data", &[Argument::key("key"), Argument::string("value")]).multiple(),
        ],
        tips: &[
            "request_policy:multi_shard",
            "response_policy:all_succeeded",
        ],
        ..Docs::PLAIN
    },
    run: Run::Keys {
        plan: mset,
        step: 2,
        merge: Merge::Ok,
    },
    ..Command::PLAIN
};

pub(super) const MSETNX: Command = Command {
    name: "MSETNX",
    behavior: Behavior::IgnoresValues,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::STRING,
    keys: &[KeySpec::range(1, -1, 2, Access::OW.and(Access::INSERT))],
    docs: Docs {
        group: Group::String,
        since: "1.0.1",
        complexity: "O(N) where N is the number of keys to set.",
        summary: "Sets several keys atomically if none of them exists.",
        arguments: &[
            Argument::block("data", &[Argument::key("key"), Argument::string("value")]).multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(msetnx),
    ..Command::PLAIN
};

/// Keys looked at ahead of the one in work, so that their cache misses overlap.
const AHEAD: usize = 16;

/// Calls `each` with the place of every key and the key, having fetched what it needs with some keys before.
fn for_each_key<'a>(
    shards: &mut Shards<'_>,
    args: &Args<'a>,
    step: usize,
    mut each: impl FnMut(&mut Shards<'_>, usize, &Key<'a>),
) {
    if args.are_keys_prefetched() {
        let places = (1..args.len()).step_by(step);
        return places.for_each(|at| each(shards, at, &args.key(at)));
    }
    let mut at = 1;
    while at < args.len() {
        let end = args.len().min(at + AHEAD * step);
        let keys: SmallVec<(Key<'a>, Hint), AHEAD> = (at..end)
            .step_by(step)
            .map(|at| {
                let key = args.key(at);
                let keyspace = &shards.at(&key).keyspace;
                let hint = keyspace.hint(args.caller.db, key.slot, key.hash);
                (key, hint)
            })
            .collect();
        Keyspace::prefetch(
            keys.iter()
                .map(|(key, hint)| (&shards.at(key).keyspace, *hint)),
        );
        for (key, _) in &keys {
            each(shards, at, key);
            at += step;
        }
    }
}

fn mget(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len() == 2 {
        reply.lift_budget();
    }
    reply.array(args.len() - 1);
    // The bytes so far, if all shards have as many.
    let (mut total, weight) = (0, shards.total() / shards.held());
    for_each_key(shards, args, 1, |shards, _, key| {
        let Some(entry) = shards
            .of(key)
            .read(&args.caller, key)
            .filter(|it| it.is_string())
        else {
            return reply.null();
        };
        let payload = entry.payload();
        if let Payload::Bytes(bytes) = payload {
            total += weight * bytes.len();
            if (bytes.len() >= INSERTED_MIN || Insertion::is_worthwhile(bytes.len(), total))
                && args.caller.borrows
                && let Some(text) = entry.text_reader()
            {
                reply.charge(text.len());
                let insertion = reply.check().ok().map(|()| reply.bulk_inserted(text));
                return shards.any().shared_strings.extend(insertion);
            }
        }
        let _ = reply_string(&payload, reply); // a string is no error
    });
    Ok(())
}

pub(super) const MSETEX: Command = Command {
    name: "MSETEX",
    behavior: Behavior::IgnoresValues,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
    acl: Acl::STRING,
    keys: &[KeySpec {
        begin: Begin::Index(1),
        find: Find::KeyNum {
            at: 0,
            first: 1,
            step: 2,
        },
        access: Access::OW.and(Access::UPDATE),
        notes: "",
    }],
    docs: Docs {
        group: Group::String,
        since: "8.4.0",
        complexity: "O(N) in the number of keys to set",
        summary: "Sets several keys atomically, with a common TTL.",
        arguments: &[
            Argument::integer("numkeys"),
            Argument::block("data", &[Argument::key("key"), Argument::string("value")]).multiple(),
            Argument::one_of(
                "condition",
                &[Argument::word("nx", "NX"), Argument::word("xx", "XX")],
            )
            .optional(),
            Argument::EXPIRY_OR_KEEPTTL,
        ],
        tips: &[
            "request_policy:multi_shard",
            "response_policy:all_succeeded",
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(msetex),
    ..Command::PLAIN
};

fn msetex(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let pairs = parse_i64(args.get(1)).filter(|pairs| (1..=i32::MAX.into()).contains(pairs));
    let end = 2 + 2 * pairs.ok_or(ErrorReply::MSETEX_NUMBER)? as usize;
    if end > args.len() {
        return Err(ErrorReply::MSETEX_PAIRS);
    }
    let options = options(args, end, false)?;
    let Some((if_absent, if_present)) = options.plain_conditions() else {
        return Err(ErrorReply::SYNTAX);
    };
    let (db, now) = (args.db(), shards.any().now);
    let expire_at = match options.expiry {
        Expiry::At(unit, number) => Some(unit.deadline(number, 1, now, "msetex")?),
        _ => None,
    };
    let keys = || (2..end).step_by(2).map(|at| (args.key(at), at + 1));
    if if_absent || if_present {
        let mut found = keys().map(|(key, _)| shards.of(&key).write(&args.caller, &key).is_some());
        if found.any(|found| found == if_absent) {
            reply.integer(0);
            return Ok(());
        }
    }
    let (keeps, at_text) = (options.expiry == Expiry::Keep, expire_at.map(format_i64));
    for (key, value_at) in keys() {
        let (shard, value) = (shards.of(&key), string_argument(args, value_at));
        match expire_at {
            Some(at) => shard.put_until(&args.caller, &key, value, at),
            None => shard.put(&args.caller, &key, value, keeps),
        }
        let mut effect: SmallVec<&[u8], 5> = SmallVec::new();
        effect.extend_from_slice_copy(&[b"SET", key.bytes, args.get(value_at)]);
        if let Some(at) = &at_text {
            shard.notify(db, &key, Class::Generic, "expire");
            effect.extend_from_slice_copy(&[b"PXAT", at]);
        } else if keeps {
            effect.push(b"KEEPTTL");
        }
        // Unlike SET, MSETEX publishes `expire` before `set` (Redis 8.8).
        shard.changed(db, &key, Class::String, "set");
        shard.effects.record(db, &effect);
    }
    reply.integer(1);
    Ok(())
}

fn mset(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity("mset"));
    }
    put_all(shards, args);
    reply.ok();
    Ok(())
}

fn msetnx(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity("msetnx"));
    }
    for at in (1..args.len()).step_by(2) {
        let key = args.key(at);
        if shards.of(&key).write(&args.caller, &key).is_some() {
            reply.integer(0);
            return Ok(());
        }
    }
    put_all(shards, args);
    reply.integer(1);
    Ok(())
}

fn put_all(shards: &mut Shards<'_>, args: &Args<'_>) {
    for_each_key(shards, args, 2, |shards, at, key| {
        let shard = shards.of(key);
        shard.put(&args.caller, key, string_argument(args, at + 1), false);
        shard.changed(args.db(), key, Class::String, "set");
    });
    // Of MSETNX too: whoever replays it must not ask again.
    shards.record_parts(args, b"MSET", 2);
}

#[cfg(test)]
mod tests {
    use crate::data::string::tests::set_list;
    use slotwise_dispatch::harness::Harness;

    #[test]
    fn several_strings_at_once_on_one_shard_and_on_four() {
        for shards in [1, 4] {
            let mut h = Harness::new(shards);
            assert_eq!(h.line("MSET a 1 b two c 3 a 4"), "+OK\r\n");
            set_list(&mut h, "l");
            assert_eq!(
                h.line("MGET a b none l c"),
                "*5\r\n$1\r\n4\r\n$3\r\ntwo\r\n$-1\r\n$-1\r\n$1\r\n3\r\n"
            );
            assert_eq!(h.line("MSETNX d 1 b 2"), ":0\r\n");
            assert_eq!(h.line("EXISTS d"), ":0\r\n");
            assert_eq!(h.line("MSETNX d 1 e 2"), ":1\r\n");
            for name in ["mset", "msetnx"] {
                assert_eq!(
                    h.line(&format!("{name} a 1 b")),
                    format!("-ERR wrong number of arguments for '{name}' command\r\n")
                );
            }
        }
    }

    #[test]
    fn msetex_sets_all_keys_with_one_expiry_or_none_of_them() {
        for shards in [1, 4] {
            let mut h = Harness::new(shards);
            h.dialogue(
                "MSETEX 2 a 1 b 2 EX 10 => :1
                TTL a => :10
                TTL b => :10
                MSETEX 2 a 1 c 3 NX => :0
                MSETEX 2 a 1 c 3 XX => :0
                EXISTS c => :0
                MSETEX 2 a 4 b 5 XX KEEPTTL => :1
                TTL b => :10
                MSETEX 1 b 6 => :1
                TTL b => :-1
                MGET a b => *2 $1 4 $1 6
                MSETEX 1 a 1 b 2 => -ERR syntax error
                MSETEX 2 a 1 => -ERR wrong number of key-value pairs
                MSETEX 0 a 1 => -ERR invalid numkeys value
                MSETEX 1 a 1 NX XX => -ERR syntax error
                MSETEX 1 a 1 GET => -ERR syntax error
                MSETEX 1 a 1 IFEQ 4 => -ERR syntax error
                MSETEX 1 a 1 EX 0 => -ERR invalid expire time in 'msetex' command",
            );
        }
        let mut h = Harness::new(1);
        h.line("MSETEX 2 a 1 b 2 PX 5 NX");
        let effects = h.effects();
        assert!(
            effects.contains(&"SET b 2 PXAT 1700000000005".to_owned()),
            "{effects:?}"
        );
    }

    #[test]
    fn each_shard_records_its_own_keys() {
        let mut h = Harness::new(1);
        h.line("MSET a 1 b 2");
        assert_eq!(h.effects(), ["MSET a 1 b 2"]);
        let mut h = Harness::new(2);
        // The slots of a (15495) and c (7365) are odd, that of b (3300) is even.
        h.line("MSET a 1 b 2 c 3");
        assert_eq!(h.effects(), ["MSET b 2", "MSET a 1 c 3"]);
        h.line("MSETNX a 1 d 2");
        assert!(h.effects().is_empty());
    }

    #[test]
    fn more_keys_than_are_looked_ahead() {
        let mut h = Harness::new(3);
        let names: Vec<String> = (0..100).map(|n| format!("key:{n}")).collect();
        let mut request = vec!["MSET"];
        for name in &names {
            request.extend([name.as_str(), name.as_str()]);
        }
        assert_eq!(h.run(&request), "+OK\r\n");
        let mut request = vec!["MGET"];
        request.extend(names.iter().map(String::as_str));
        let expected: String = names
            .iter()
            .map(|name| format!("${}\r\n{name}\r\n", name.len()))
            .collect();
        assert_eq!(h.run(&request), format!("*100\r\n{expected}"));
    }
}
