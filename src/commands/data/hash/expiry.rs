//! Fields that expire (Redis 7.4), and the commands that read, set or remove fields and their expiry in one step (8.0).
//!
//! Replicas and logs read when a field expires, in Unix milliseconds, and HDEL for one that goes at once.

use hashbrown::HashSet;
use smallvec::SmallVec;

use slotwise_foundation::base::number::{format_i64, format_u64, parse_i64};
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::hash::Hash;
use slotwise_shard::{Class, FieldAccess, Shard};

use super::super::deadline::{CONDITION, Unit};
use super::limits;
use super::options::{Expiry, Options, Syntax, time};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, ArgumentKind, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

/// What the replies say of each field.
const NO_FIELD: i64 = -2;
const NO_TIME: i64 = -1;
const NOT_MET: i64 = 0;
const DONE: i64 = 1;
const REMOVED: i64 = 2;

/// `FIELDS numfields field ...`
const FIELDS: Argument = Argument::block(
    "fields",
    &[
        Argument::integer("numfields"),
        Argument::string("field").multiple(),
    ],
)
.token("FIELDS");

const UPDATED: &[KeySpec] = &[KeySpec::one(1, Access::RW.and(Access::UPDATE))];
const READ: &[KeySpec] = &[KeySpec::one(1, Access::RO.and(Access::ACCESS))];
const KEY_AND_FIELDS: &[Argument] = &[Argument::key("key"), FIELDS];
const PER_FIELD: &str = "O(N) in the number of fields given";

/// A command that gives fields a time.
const fn setter(
    name: &'static str,
    summary: &'static str,
    arguments: &'static [Argument],
    run: Run,
) -> Command {
    Command {
        name,
        arity: Arity::AtLeast(6),
        flags: Flags::WRITE.and(Flags::FAST).and(Flags::PREFETCH_LAST),
        acl: Acl::HASH,
        keys: UPDATED,
        docs: Docs {
            group: Group::Hash,
            since: "7.4.0",
            complexity: PER_FIELD,
            summary,
            arguments,
            ..Docs::PLAIN
        },
        run,
        ..Command::PLAIN
    }
}

/// A command that tells the times of fields.
const fn teller(
    name: &'static str,
    summary: &'static str,
    tips: &'static [&'static str],
    run: Run,
) -> Command {
    Command {
        name,
        arity: Arity::AtLeast(5),
        flags: Flags::READONLY.and(Flags::FAST).and(Flags::PREFETCH_LAST),
        acl: Acl::HASH,
        keys: READ,
        docs: Docs {
            group: Group::Hash,
            since: "7.4.0",
            complexity: PER_FIELD,
            summary,
            arguments: KEY_AND_FIELDS,
            tips,
            ..Docs::PLAIN
        },
        run,
        ..Command::PLAIN
    }
}

pub(super) const HEXPIRE: Command = setter(
    "HEXPIRE",
    "Sets the TTL of hash fields in seconds.",
    &[
        Argument::key("key"),
        Argument::integer("seconds"),
        CONDITION,
        FIELDS,
    ],
    Run::Shard(hexpire),
);

pub(super) const HPEXPIRE: Command = setter(
    "HPEXPIRE",
    "Sets the TTL of hash fields in milliseconds.",
    &[
        Argument::key("key"),
        Argument::integer("milliseconds"),
        CONDITION,
        FIELDS,
    ],
    Run::Shard(hpexpire),
);

pub(super) const HEXPIREAT: Command = setter(
    "HEXPIREAT",
    "Makes hash fields expire at a Unix time in seconds.",
    &[
        Argument::key("key"),
        Argument::new("unix-time-seconds", ArgumentKind::UnixTime),
        CONDITION,
        FIELDS,
    ],
    Run::Shard(hexpireat),
);

pub(super) const HPEXPIREAT: Command = setter(
    "HPEXPIREAT",
    "Makes hash fields expire at a Unix time in milliseconds.",
    &[
        Argument::key("key"),
        Argument::new("unix-time-milliseconds", ArgumentKind::UnixTime),
        CONDITION,
        FIELDS,
    ],
    Run::Shard(hpexpireat),
);

pub(super) const HTTL: Command = teller(
    "HTTL",
    "Reads the remaining TTL of hash fields in seconds.",
    &["nondeterministic_output"],
    Run::Shard(httl),
);

pub(super) const HPTTL: Command = teller(
    "HPTTL",
    "Reads the remaining TTL of hash fields in milliseconds.",
    &["nondeterministic_output"],
    Run::Shard(hpttl),
);

pub(super) const HEXPIRETIME: Command = teller(
    "HEXPIRETIME",
    "Reads the expiry of hash fields as a Unix time in seconds.",
    &[],
    Run::Shard(hexpiretime),
);

pub(super) const HPEXPIRETIME: Command = teller(
    "HPEXPIRETIME",
    "Reads the expiry of hash fields as a Unix time in milliseconds.",
    &[],
    Run::Shard(hpexpiretime),
);

pub(super) const HPERSIST: Command = Command {
    name: "HPERSIST",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::PREFETCH_LAST),
    acl: Acl::HASH,
    keys: UPDATED,
    docs: Docs {
        group: Group::Hash,
        since: "7.4.0",
        complexity: PER_FIELD,
        summary: "Removes the TTL of hash fields.",
        arguments: KEY_AND_FIELDS,
        ..Docs::PLAIN
    },
    run: Run::Shard(hpersist),
    ..Command::PLAIN
};

pub(super) const HGETEX: Command = Command {
    name: "HGETEX",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::PREFETCH_LAST),
    acl: Acl::HASH,
    keys: &[KeySpec {
        notes: "RW and UPDATE because it changes the TTL",
        ..KeySpec::one(1, Access::RW.and(Access::ACCESS).and(Access::UPDATE))
    }],
    docs: Docs {
        group: Group::Hash,
        since: "8.0.0",
        complexity: PER_FIELD,
        summary: "Reads hash fields and optionally sets or removes their TTL.",
        arguments: &[Argument::key("key"), Argument::EXPIRY_OR_PERSIST, FIELDS],
        ..Docs::PLAIN
    },
    run: Run::Shard(hgetex),
    ..Command::PLAIN
};

pub(super) const HSETEX: Command = Command {
    name: "HSETEX",
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::HASH,
    keys: UPDATED,
    docs: Docs {
        group: Group::Hash,
        since: "8.0.0",
        complexity: PER_FIELD,
        summary: "Sets hash fields, optionally with a TTL.",
        arguments: &[
            Argument::key("key"),
            Argument::one_of(
                "key-condition",
                &[Argument::word("nx", "NX"), Argument::word("xx", "XX")],
            )
            .optional(),
            Argument::one_of(
                "condition",
                &[Argument::word("fnx", "FNX"), Argument::word("fxx", "FXX")],
            )
            .optional(),
            Argument::EXPIRY_OR_KEEPTTL,
            Argument::block(
                "fields",
                &[Argument::integer("numfields"), Argument::FIELD_VALUES],
            )
            .token("FIELDS"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(hsetex),
    ..Command::PLAIN
};

pub(super) const HGETDEL: Command = Command {
    name: "HGETDEL",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::PREFETCH_LAST),
    acl: Acl::HASH,
    keys: &[KeySpec::one(
        1,
        Access::RW.and(Access::ACCESS).and(Access::DELETE),
    )],
    docs: Docs {
        group: Group::Hash,
        since: "8.0.0",
        complexity: PER_FIELD,
        summary: "Reads fields of a hash, then removes them.",
        arguments: KEY_AND_FIELDS,
        ..Docs::PLAIN
    },
    run: Run::Shard(hgetdel),
    ..Command::PLAIN
};

/// Names of fields that a command has done something to.
type Names<'a> = SmallVec<&'a [u8], 8>;

/// The fields of a command without options: `key FIELDS numfields field ...`.
fn fields<'a>(
    args: &Args<'a>,
) -> Result<impl ExactSizeIterator<Item = &'a [u8]> + Clone, ErrorReply> {
    if !args.is(2, "FIELDS") {
        return Err(ErrorReply::FIELDS_MISSING);
    }
    let number = parse_i64(args.get(3)).filter(|number| *number > 0);
    let number = number.ok_or(ErrorReply::FIELDS_NUMBER_POSITIVE)?;
    if usize::try_from(number) != Ok(args.len() - 4) {
        return Err(ErrorReply::FIELDS_NUMBER);
    }
    Ok(args.iter_from(4))
}

/// Removes those of the fields that are due, as what comes before the running command; whether the key is there.
fn settle<'a>(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    fields: impl Iterator<Item = &'a [u8]>,
    access: FieldAccess,
) -> Result<bool, ErrorReply> {
    let now = shard.fields_now();
    match shard.write_as::<Hash>(&args.caller, key)? {
        None => return Ok(false),
        Some(hash) if hash.earliest() > now => return Ok(true),
        Some(_) => {}
    }
    shard.expire_fields(args.db(), key, fields, access);
    Ok(shard.write_as::<Hash>(&args.caller.again(), key)?.is_some())
}

/// What giving fields a time has done.
#[derive(Default)]
struct Timed<'a> {
    set: Names<'a>,
    removed: Names<'a>,
}

impl<'a> Timed<'a> {
    /// Gives a field that is there a time, or removes it if that is past.
    fn apply(&mut self, hash: &mut Hash, field: &'a [u8], time: i64, is_past: bool) -> i64 {
        if is_past {
            hash.remove(field);
            self.removed.push(field);
            return REMOVED;
        }
        hash.set_time(field, Some(time));
        self.set.push(field);
        DONE
    }

    /// Says so to all who want to know.
    fn tell(&self, shard: &mut Shard, db: usize, key: &Key<'_>, time: i64) {
        let (event, fields) = match self.removed.is_empty() {
            true => ("hexpire", &self.set),
            false => ("hdel", &self.removed),
        };
        if fields.is_empty() {
            return;
        }
        shard.changed_fields(db, key, event, fields);
        shard.effects.suppress();
        record(
            shard,
            db,
            &[b"HPEXPIREAT", key.bytes, &format_i64(time)],
            &self.set,
        );
        record_removal(shard, db, key, &self.removed);
        settle_down(shard, db, key);
    }
}

/// Records a command with these fields behind FIELDS and their number, if there are any.
fn record(shard: &mut Shard, db: usize, head: &[&[u8]], fields: &[&[u8]]) {
    if !fields.is_empty() && shard.effects.wanted() {
        let number = format_u64(fields.len() as u64);
        let parts = [head, &[b"FIELDS", &number], fields].concat();
        shard.effects.record(db, &parts);
    }
}

fn record_removal(shard: &mut Shard, db: usize, key: &Key<'_>, fields: &[&[u8]]) {
    if !fields.is_empty() && shard.effects.wanted() {
        let parts = [&[b"HDEL", key.bytes], fields].concat();
        shard.effects.record(db, &parts);
    }
}

/// After changes: a hash without fields goes, and of another one it is known when its fields expire.
fn settle_down(shard: &mut Shard, db: usize, key: &Key<'_>) {
    let hash = shard.keyspace.find(db, key).and_then(|entry| entry.boxed());
    let is_empty = hash.is_some_and(|value| value.elements() == 0);
    if is_empty {
        shard.delete_emptied(db, key);
    } else {
        shard.schedule_field_expiry(db, key);
    }
}

fn hexpire(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    set_times(shard, args, Unit::Ex, "hexpire", reply)
}

fn hpexpire(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    set_times(shard, args, Unit::Px, "hpexpire", reply)
}

fn hexpireat(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    set_times(shard, args, Unit::ExAt, "hexpireat", reply)
}

fn hpexpireat(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    set_times(shard, args, Unit::PxAt, "hpexpireat", reply)
}

fn set_times(
    shard: &mut Shard,
    args: &Args<'_>,
    unit: Unit,
    name: &str,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (db, key) = (args.db(), args.key(1));
    shard.write_as::<Hash>(&args.caller, &key)?; // the type is looked at before the arguments
    let time = time(shard, args.get(2), unit, name)?;
    let options = Options::parse(shard, args, Syntax::Expire)?;
    let (condition, fields) = (options.condition, options.fields(args));
    let is_there = settle(shard, args, &key, fields.clone(), FieldAccess::Other)?;
    let is_past = shard.is_past(time);
    let (mut done, mut answers) = (Timed::default(), SmallVec::<i64, 8>::new());
    let hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
    if let Some(hash) = hash.filter(|_| is_there) {
        for field in fields {
            answers.push(match hash.time(field) {
                None => NO_FIELD,
                Some(old) if !condition.holds(old, time) => NOT_MET,
                Some(_) => done.apply(hash, field, time, is_past),
            });
        }
    } else {
        answers.resize(fields.len(), NO_FIELD);
    }
    done.tell(shard, db, &key, time);
    integers(reply, &answers);
    Ok(())
}

fn integers(reply: &mut Reply<'_>, answers: &[i64]) {
    reply.array(answers.len());
    answers.iter().for_each(|answer| reply.integer(*answer));
}

fn httl(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let now = shard.now;
    tell_times(shard, args, reply, |time| (time - now + 999) / 1000)
}

fn hpttl(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let now = shard.now;
    tell_times(shard, args, reply, |time| time - now)
}

fn hexpiretime(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    tell_times(shard, args, reply, |time| (time + 999) / 1000)
}

fn hpexpiretime(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    tell_times(shard, args, reply, |time| time)
}

fn tell_times(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    show: impl Fn(i64) -> i64,
) -> Result<(), ErrorReply> {
    let now = shard.fields_now();
    let hash = shard.read_as::<Hash>(&args.caller, &args.key(1))?;
    let fields = fields(args)?;
    reply.array(fields.len());
    for field in fields {
        reply.integer(match hash.and_then(|hash| hash.time(field)) {
            None => NO_FIELD,
            Some(None) => NO_TIME,
            Some(Some(time)) if time <= now => NO_FIELD,
            Some(Some(time)) => show(time),
        });
    }
    Ok(())
}

fn hpersist(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (db, key) = (args.db(), args.key(1));
    shard.write_as::<Hash>(&args.caller, &key)?;
    let fields = fields(args)?;
    settle(shard, args, &key, fields.clone(), FieldAccess::Other)?;
    let (mut done, mut answers) = (Names::new(), SmallVec::<i64, 8>::new());
    let mut hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
    for field in fields {
        let time = hash.as_ref().and_then(|hash| hash.time(field));
        answers.push(match (time, &mut hash) {
            (Some(Some(_)), Some(hash)) => {
                hash.set_time(field, None);
                done.push(field);
                DONE
            }
            (Some(None), _) => NO_TIME,
            _ => NO_FIELD,
        });
    }
    tell_persisted(shard, db, &key, &done);
    integers(reply, &answers);
    Ok(())
}

fn tell_persisted(shard: &mut Shard, db: usize, key: &Key<'_>, fields: &[&[u8]]) {
    if !fields.is_empty() {
        shard.changed_fields(db, key, "hpersist", fields);
        record(shard, db, &[b"HPERSIST", key.bytes], fields);
    }
}

fn hgetex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (db, key) = (args.db(), args.key(1));
    shard.write_as::<Hash>(&args.caller, &key)?;
    let options = Options::parse(shard, args, Syntax::GetEx)?;
    let (expiry, fields) = (options.expiry, options.fields(args));
    settle(shard, args, &key, fields.clone(), FieldAccess::Other)?;
    let now = shard.fields_now();
    let is_past = matches!(expiry, Expiry::At(time) if shard.is_past(time));
    reply.set_budget(shard.reply_budget());
    let hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
    reply.array(fields.len());
    let Some(hash) = hash else {
        fields.for_each(|_| reply.null());
        return Ok(());
    };
    // Redis removes each field as it reads it, so a repeated one is missing. Here nothing changes before the reply has fit its budget.
    let mut removed = HashSet::new();
    for field in fields.clone() {
        match hash.get(field, now) {
            Some(value) if !is_past || removed.insert(field) => reply.bulk_item(value),
            _ => reply.null(),
        }
    }
    reply.check()?;
    match expiry {
        Expiry::At(time) => {
            let mut done = Timed::default();
            if let Some(hash) = shard.write_as::<Hash>(&args.caller.again(), &key)? {
                for field in fields {
                    if hash.time(field).is_some() {
                        done.apply(hash, field, time, is_past);
                    }
                }
            }
            done.tell(shard, db, &key, time);
        }
        Expiry::Persist => {
            let mut timed = Names::new();
            for field in fields {
                if hash.time(field).flatten().is_some() {
                    hash.set_time(field, None);
                    timed.push(field);
                }
            }
            tell_persisted(shard, db, &key, &timed);
        }
        Expiry::Unsaid | Expiry::Keep => {}
    }
    Ok(())
}

fn hsetex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (db, key, limits) = (args.db(), args.key(1), limits(shard));
    let options = Options::parse(shard, args, Syntax::SetEx)?;
    let names = options.fields(args).step_by(2);
    let access = match (options.wanted, options.key_must_exist) {
        (Some(true), _) | (_, Some(_)) => FieldAccess::Other,
        _ => FieldAccess::Overwrite,
    };
    let key_exists = settle(shard, args, &key, names.clone(), access)?;
    if options.key_must_exist == Some(!key_exists) {
        reply.integer(NOT_MET);
        return Ok(());
    }
    if let Some(wanted) = options.wanted {
        let hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
        let is_there = |field: &[u8]| hash.as_ref().is_some_and(|hash| hash.time(field).is_some());
        if names.clone().any(|field| is_there(field) != wanted) {
            reply.integer(NOT_MET);
            return Ok(());
        }
    }
    let pairs = names.clone().zip(options.fields(args).skip(1).step_by(2));
    let hash = shard.create_as(&args.caller.again(), &key, Hash::new)?;
    hash.expect(names.len(), limits);
    for (field, value) in pairs {
        let time = match options.expiry {
            Expiry::At(time) => Some(time),
            Expiry::Keep => hash.time(field).flatten(),
            Expiry::Unsaid | Expiry::Persist => None,
        };
        hash.set_until(field, value, time, limits);
    }
    shard.changed_by(db, &key, Class::Hash, "hset", names.len() as u64);
    shard.notify_subkeys(db, &key, "hset", || names.clone().collect());
    let parts = options.fields(args);
    let parts: SmallVec<&[u8], 8> = parts.collect();
    let number = format_u64(names.len() as u64);
    match options.expiry {
        Expiry::At(time) if shard.is_past(time) => {
            let fields: Names<'_> = names.collect();
            let hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
            if let Some(hash) = hash {
                for field in &fields {
                    hash.remove(field);
                }
            }
            shard.notify(db, &key, Class::Hash, "hdel");
            shard.notify_subkeys(db, &key, "hdel", || fields.to_vec());
            record_removal(shard, db, &key, &fields);
        }
        Expiry::At(time) => {
            shard.notify(db, &key, Class::Hash, "hexpire");
            shard.notify_subkeys(db, &key, "hexpire", || names.collect());
            let time = format_i64(time);
            let head = [b"HSETEX", key.bytes, b"PXAT", &time, b"FIELDS", &number];
            shard.effects.record(db, &[&head, &parts[..]].concat());
        }
        Expiry::Keep => {
            let head = [b"HSETEX", key.bytes, b"KEEPTTL", b"FIELDS", &number];
            shard.effects.record(db, &[&head, &parts[..]].concat());
        }
        Expiry::Unsaid | Expiry::Persist => {
            shard
                .effects
                .record(db, &[&[b"HSET", key.bytes], &parts[..]].concat());
        }
    }
    settle_down(shard, db, &key);
    reply.integer(DONE);
    Ok(())
}

fn hgetdel(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (db, key) = (args.db(), args.key(1));
    shard.write_as::<Hash>(&args.caller, &key)?;
    let fields = fields(args)?;
    settle(shard, args, &key, fields.clone(), FieldAccess::Other)?;
    let now = shard.fields_now();
    let mut hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
    let mut removed = Names::new();
    reply.array(fields.len());
    for field in fields {
        match hash.as_ref().and_then(|hash| hash.get(field, now)) {
            Some(value) => reply.bulk_item(value),
            None => reply.null(),
        }
        if hash.as_mut().is_some_and(|hash| hash.remove(field)) {
            removed.push(field);
        }
    }
    if !removed.is_empty() {
        shard.changed_fields(db, &key, "hdel", &removed);
        record_removal(shard, db, &key, &removed);
        settle_down(shard, db, &key);
    }
    Ok(())
}
