//! Storing a whole string: SET with all its options, and the older commands that are SET with one of them.

use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::{Args, Caller, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::job::{Handled, long};
use slotwise_shard::{Class, Shard};

use slotwise_foundation::structures::entry::NewValue;
use slotwise_store::keyspace::Value;

use super::compare::{CONDITIONS, Comparison};
use super::{reply_entry, string_argument};
use crate::data::deadline::Unit;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, ArgumentKind, Arity, Behavior, Command, Docs, Flags, Group, KeySpec,
    Needs, Run,
};

pub(super) const SET: Command = Command {
    name: "SET",
    behavior: Behavior::ReadsByOption,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK),
    needs: Needs::AccessBySetOptions,
    acl: Acl::STRING,
    keys: &[KeySpec {
        notes: "RW and ACCESS due to the optional `GET` argument",
        ..KeySpec::one(
            1,
            Access::RW
                .and(Access::ACCESS)
                .and(Access::UPDATE)
                .and(Access::VARIABLE_FLAGS),
        )
    }],
    docs: Docs {
        group: Group::String,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Stores a string, replacing any existing value.",
        arguments: &[
            Argument::key("key"),
            Argument::string("value"),
            Argument::one_of(
                "condition",
                &[
                    Argument::word("nx", "NX"),
                    Argument::word("xx", "XX"),
                    CONDITIONS[0].since("8.4.0"),
                    CONDITIONS[1].since("8.4.0"),
                    CONDITIONS[2].since("8.4.0"),
                    CONDITIONS[3].since("8.4.0"),
                ],
            )
            .optional()
            .since("2.6.12"),
            Argument::word("get", "GET").optional().since("6.2.0"),
            Argument::one_of(
                "expiration",
                &[
                    Argument::integer("seconds").token("EX").since("2.6.12"),
                    Argument::integer("milliseconds")
                        .token("PX")
                        .since("2.6.12"),
                    Argument::new("unix-time-seconds", ArgumentKind::UnixTime)
                        .token("EXAT")
                        .since("6.2.0"),
                    Argument::new("unix-time-milliseconds", ArgumentKind::UnixTime)
                        .token("PXAT")
                        .since("6.2.0"),
                    Argument::word("keepttl", "KEEPTTL").since("6.0.0"),
                ],
            )
            .optional(),
        ],
        history: &[
            ("2.6.12", "Added the `EX`, `PX`, `NX` and `XX` options."),
            ("6.0.0", "Added the `KEEPTTL` option."),
            ("6.2.0", "Added the `GET`, `EXAT` and `PXAT` option."),
            (
                "7.0.0",
                "Allowed the `NX` and `GET` options to be used together.",
            ),
            (
                "8.4.0",
                "Added the `IFEQ`, `IFNE`, `IFDEQ` and `IFDNE` options.",
            ),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(set)),
    ..Command::PLAIN
};

pub(super) const GETSET: Command = Command {
    name: "GETSET",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK),
    acl: Acl::STRING,
    keys: &[KeySpec::one(
        1,
        Access::RW.and(Access::ACCESS).and(Access::UPDATE),
    )],
    docs: Docs {
        group: Group::String,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Stores a string and returns the previous value.",
        arguments: &[Argument::key("key"), Argument::string("value")],
        deprecated: Some(("6.2.0", "`SET` with the `GET` argument")),
        ..Docs::PLAIN
    },
    run: Run::Shard(getset),
    ..Command::PLAIN
};

pub(super) const SETNX: Command = Command {
    name: "SETNX",
    behavior: Behavior::IgnoresValues,
    arity: Arity::Exactly(3),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK),
    acl: Acl::STRING,
    keys: &[KeySpec::one(1, Access::OW.and(Access::INSERT))],
    docs: Docs {
        group: Group::String,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Stores a string unless the key exists.",
        arguments: &[Argument::key("key"), Argument::string("value")],
        deprecated: Some(("2.6.12", "`SET` with the `NX` argument")),
        ..Docs::PLAIN
    },
    run: Run::Shard(setnx),
    ..Command::PLAIN
};

pub(super) const SETEX: Command = Command {
    name: "SETEX",
    behavior: Behavior::IgnoresValues,
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK),
    acl: Acl::STRING,
    keys: &[KeySpec::one(1, Access::OW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::String,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Stores a string with a TTL in seconds.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("seconds"),
            Argument::string("value"),
        ],
        deprecated: Some(("2.6.12", "`SET` with the `EX` argument")),
        ..Docs::PLAIN
    },
    run: Run::Shard(setex),
    ..Command::PLAIN
};

pub(super) const PSETEX: Command = Command {
    name: "PSETEX",
    docs: Docs {
        since: "2.6.0",
        summary: "Stores a string with a TTL in milliseconds.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("milliseconds"),
            Argument::string("value"),
        ],
        deprecated: Some(("2.6.12", "`SET` with the `PX` argument")),
        ..SETEX.docs
    },
    run: Run::Shard(psetex),
    ..SETEX
};

/// What an option says of the expiry.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Expiry<'a> {
    /// Nothing: SET drops it, GETEX leaves it.
    #[default]
    Unsaid,
    /// KEEPTTL.
    Keep,
    /// PERSIST.
    Persist,
    /// EX, PX, EXAT or PXAT with its number, which is read later.
    At(Unit, &'a [u8]),
}

/// What the options of SET, and in part of GETEX, ask for.
#[derive(Default)]
pub(super) struct Options<'a> {
    if_absent: bool,
    if_present: bool,
    comparison: Option<Comparison>,
    get: bool,
    pub(super) expiry: Expiry<'a>,
}

impl Options<'_> {
    /// NX and XX, if nothing else is asked for than these and an expiry.
    pub(super) fn plain_conditions(&self) -> Option<(bool, bool)> {
        let is_plain = !self.get && self.comparison.is_none();
        is_plain.then_some((self.if_absent, self.if_present))
    }
}

/// Reads the options of SET, or of GETEX when `reading`, from argument `from` on.
pub(super) fn options<'a>(
    args: &Args<'a>,
    from: usize,
    reading: bool,
) -> Result<Options<'a>, ErrorReply> {
    let mut options = Options::default();
    let mut at = from;
    while at < args.len() {
        let unsaid = options.expiry == Expiry::Unsaid;
        // As in Redis 8.8, NX and XX may follow a comparison but not precede it.
        if args.is(at, "NX") && !options.if_present && !reading {
            options.if_absent = true;
        } else if args.is(at, "XX") && !options.if_absent && !reading {
            options.if_present = true;
        } else if !(reading || options.if_absent || options.if_present)
            && let Some(comparison) = Comparison::at(args, at)
        {
            options.comparison = Some(comparison);
            at += 1;
        } else if args.is(at, "GET") && !reading {
            options.get = true;
        } else if args.is(at, "KEEPTTL") && !reading && (unsaid || options.expiry == Expiry::Keep) {
            options.expiry = Expiry::Keep;
        } else if args.is(at, "PERSIST") && reading && (unsaid || options.expiry == Expiry::Persist)
        {
            options.expiry = Expiry::Persist;
        } else if let Some(unit) = Unit::at(args, at)
            && let Some(number) = args.opt(at + 1)
            // The same unit may be named twice, and the last number counts, as in Redis.
            // A primary rewrites only one of them to PXAT (MSETEX).
            && (unsaid || args.caller.primary || matches!(options.expiry, Expiry::At(known, _) if known == unit))
        {
            options.expiry = Expiry::At(unit, number);
            at += 1;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
        at += 1;
    }
    Ok(options)
}

fn set(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let key = args.key(1);
    if args.len() == 3 {
        shard.put(&args.caller, &key, string_argument(args, 2), false);
        shard.changed(args.db(), &key, Class::String, "set");
        reply.ok();
        return Ok(None);
    }
    let parsed = options(args, 3, false)?;
    let Some(comparison) = parsed.comparison else {
        return set_with(shard, args, &parsed, true, reply).map(|()| None);
    };
    if let Expiry::At(unit, number) = parsed.expiry {
        unit.deadline(number, 1, shard.now, "set")?; // this error comes first
    }
    shard.write(&args.caller, &key);
    comparison.check(shard, args, reply, |shard, args, reply, holds| {
        set_with(shard, args, &options(args, 3, false)?, holds, reply)
    })
}

/// SET with options. It `is_wanted` unless a comparison has failed.
fn set_with(
    shard: &mut Shard,
    args: &Args<'_>,
    options: &Options<'_>,
    is_wanted: bool,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let key = &args.key(1);
    let expire_at = match options.expiry {
        Expiry::At(unit, number) => Some(unit.deadline(number, 1, shard.now, "set")?),
        _ => None,
    };
    let mut caller = args.caller;
    if options.get {
        let found = reply_entry(shard, args, key, reply)?;
        // GET reads the key, then SET looks for it: two uses, also when it stays as it is.
        shard.write(&caller, key);
        caller = caller.again();
        if (options.if_absent && found) || (options.if_present && !found) || !is_wanted {
            return Ok(());
        }
    } else if options.if_absent || options.if_present {
        let found = shard.write(&caller, key).is_some();
        caller = caller.again();
        if found == options.if_absent || !is_wanted {
            reply.null();
            return Ok(());
        }
    } else if !is_wanted {
        reply.null();
        return Ok(());
    }
    let value = args.get(2);
    match expire_at {
        Some(at)
            if shard.is_past(at)
                && shard
                    .config
                    .compat_version
                    .is_at_least(CompatVersion::Redis8_8) =>
        {
            shard.stats.expired += 1;
            if shard.delete(args.db(), key) {
                shard.changed(args.db(), key, Class::Generic, "del");
                shard.record_removal(args.db(), key);
            }
        }
        Some(at) => {
            put_until(shard, &caller, key, string_argument(args, 2), at);
            // A request that names the moment itself is its own effect, as in Redis, down to its small letters.
            let says_more = options.get || options.comparison.is_some();
            if says_more || !matches!(options.expiry, Expiry::At(Unit::PxAt, _)) {
                tell_until(shard, caller.db as usize, key, value, at);
            }
        }
        None => {
            let keep = options.expiry == Expiry::Keep;
            shard.put(&caller, key, string_argument(args, 2), keep);
            shard.changed(args.db(), key, Class::String, "set");
            if options.get || options.comparison.is_some() {
                // The reply is no part of the effect, and an older reader of the stream may refuse GET with NX.
                let parts: [&[u8]; 4] = [b"SET", key.bytes, value, b"KEEPTTL"];
                let said = if keep { &parts[..] } else { &parts[..3] };
                shard.effects.record(args.db(), said);
            }
        }
    }
    if !options.get {
        reply.ok();
    }
    Ok(())
}

/// Stores a string that expires at `at`, in Unix milliseconds.
fn put_until(
    shard: &mut Shard,
    caller: &Caller,
    key: &Key<'_>,
    value: NewValue<'_, Value>,
    at: i64,
) {
    let db = caller.db as usize;
    shard.put_until(caller, key, value, at);
    shard.changed(db, key, Class::String, "set");
    shard.notify(db, key, Class::Generic, "expire");
}

/// Records it with that moment: a relative time would mean another one to whoever replays it later.
fn tell_until(shard: &mut Shard, db: usize, key: &Key<'_>, value: &[u8], at: i64) {
    if shard.effects.wanted() {
        let at = format_i64(at);
        shard
            .effects
            .record(db, &[b"SET", key.bytes, value, b"PXAT", &at]);
    }
}

fn getset(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (db, key, value) = (args.db(), args.key(1), args.get(2));
    reply_entry(shard, args, &key, reply)?;
    shard.put(&args.caller, &key, string_argument(args, 2), false);
    shard.changed(db, &key, Class::String, "set");
    shard.effects.record(db, &[b"SET", key.bytes, value]);
    Ok(())
}

fn setnx(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let key = args.key(1);
    let absent = shard.write(&args.caller, &key).is_none();
    if absent {
        shard.put(&args.caller, &key, string_argument(args, 2), false);
        shard.changed(args.db(), &key, Class::String, "set");
    }
    reply.integer(absent.into());
    Ok(())
}

fn set_for(shard: &mut Shard, args: &Args<'_>, unit: Unit, name: &str) -> Result<(), ErrorReply> {
    let at = unit.deadline(args.get(2), 1, shard.now, name)?;
    let (key, value) = (args.key(1), args.get(3));
    put_until(shard, &args.caller, &key, string_argument(args, 3), at);
    tell_until(shard, args.db(), &key, value, at);
    Ok(())
}

fn setex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    set_for(shard, args, Unit::Ex, "setex")?;
    reply.ok();
    Ok(())
}

fn psetex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    set_for(shard, args, Unit::Px, "psetex")?;
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::data::string::tests::set_list;
    use slotwise_dispatch::harness::Harness;

    #[test]
    fn set_with_get_replies_the_old_value_even_when_its_condition_fails() {
        let mut h = Harness::new(1);
        assert_eq!(h.line("SET k a"), "+OK\r\n");
        assert_eq!(h.line("SET k b NX GET"), "$1\r\na\r\n");
        assert_eq!(h.line("GET k"), "$1\r\na\r\n");
        assert_eq!(h.line("SET k 10 PX 1000"), "+OK\r\n");
        assert_eq!(h.effects(), ["SET k a", "SET k 10 PXAT 1700000001000"]);
        h.set_now(1_700_000_001_000);
        assert_eq!(h.line("GET k"), "$-1\r\n");
        assert_eq!(h.effects(), ["DEL k"]);
    }
    #[test]
    fn the_conditions_of_set() {
        let mut h = Harness::new(4);
        assert_eq!(h.line("SET k v XX"), "$-1\r\n");
        assert_eq!(h.line("SET k v NX"), "+OK\r\n");
        assert_eq!(h.line("SET k w NX"), "$-1\r\n");
        assert_eq!(h.line("SET k w XX"), "+OK\r\n");
        assert_eq!(h.line("SETNX k x"), ":0\r\n");
        assert_eq!(h.line("SETNX j x"), ":1\r\n");
        assert_eq!(h.line("GETSET k 7"), "$1\r\nw\r\n");
        assert_eq!(h.line("GETSET none 7"), "$-1\r\n");
        assert_eq!(h.line("GET k"), "$1\r\n7\r\n");
        set_list(&mut h, "l");
        assert!(h.line("SET l v GET").starts_with("-WRONGTYPE"));
        assert!(h.line("GETSET l v").starts_with("-WRONGTYPE"));
        assert!(h.line("GET l").starts_with("-WRONGTYPE"));
        assert_eq!(h.line("SETNX l v"), ":0\r\n");
        assert_eq!(h.line("SET l v"), "+OK\r\n");
        assert_eq!(h.line("GET l"), "$1\r\nv\r\n");
    }

    #[test]
    fn the_expiry_options_of_set_and_its_older_kin() {
        let mut h = Harness::new(1);
        h.line("SET k v EX 10 EX 20");
        assert_eq!(h.line("TTL k"), ":20\r\n");
        h.line("SET k w KEEPTTL");
        assert_eq!(h.line("TTL k"), ":20\r\n");
        h.line("SET k w");
        assert_eq!(h.line("TTL k"), ":-1\r\n");
        assert_eq!(h.line("SETEX k 5 v"), "+OK\r\n");
        assert_eq!(h.line("PSETEX j 1500 v"), "+OK\r\n");
        assert_eq!(h.line("PTTL j"), ":1500\r\n");
        h.effects();
        assert_eq!(h.line("SETEX j 5 v"), "+OK\r\n");
        assert_eq!(h.effects(), ["SET j v PXAT 1700000005000"]);
        // What names the moment itself stays as it was said; GET is no part of an effect.
        h.line("SET soon v pxat 1800000000000 nx");
        assert_eq!(h.effects(), ["SET soon v pxat 1800000000000 nx"]);
        h.line("SET soon w pxat 1800000000000 get");
        assert_eq!(h.effects(), ["SET soon w PXAT 1800000000000"]);
        for (line, error) in [
            ("SET k v XX NX", "syntax error"),
            ("SET k v PX 10 EX 10", "syntax error"),
            ("SET k v KEEPTTL EX 10", "syntax error"),
            ("SET k v EX", "syntax error"),
            ("SET k v PERSIST", "syntax error"),
            ("SET k v EX 0", "invalid expire time in 'set' command"),
            (
                "SET k v EX 9223372036854775807",
                "invalid expire time in 'set' command",
            ),
            (
                "SET k v PX 9223372036854775807",
                "invalid expire time in 'set' command",
            ),
            (
                "SET k v GET EX x",
                "value is not an integer or out of range",
            ),
            ("SETEX k 0 v", "invalid expire time in 'setex' command"),
            ("PSETEX k -1 v", "invalid expire time in 'psetex' command"),
            ("SETEX k a v", "value is not an integer or out of range"),
        ] {
            assert_eq!(h.line(line), format!("-ERR {error}\r\n"), "{line}");
        }
    }
}
