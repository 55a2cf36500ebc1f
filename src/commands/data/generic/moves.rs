//! Taking a value to another key or another database: RENAME, RENAMENX, COPY, MOVE.

use slotwise_dispatch::handlers::derived::{self, Replayable};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::{Entry, NewValue, Payload};
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Class, Shard, Shards};
use slotwise_store::keyspace::cold::ColdEntry;
use slotwise_store::keyspace::{KeyEntry, Value, series_in_mut};
use slotwise_timeseries_commands::{Renaming, check_rule_access};

use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, KeySpec, Needs, Run,
};

pub(super) const COPY: Command = Command {
    name: "COPY",
    behavior: Behavior::LongWrite,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    needs: Needs::DatabaseOption,
    acl: Acl::KEYSPACE,
    keys: &[
        KeySpec::one(1, Access::RO.and(Access::ACCESS)),
        KeySpec::one(2, Access::OW.and(Access::UPDATE)),
    ],
    docs: Docs {
        group: Group::Generic,
        since: "6.2.0",
        complexity: "O(N) worst case for collections, where N is the number of nested items. O(1) for string values.",
        summary: "Duplicates a value under another key.",
        arguments: &[
            Argument::key("source"),
            Argument::key_of("destination", 1),
            Argument::integer("destination-db").token("DB").optional(),
            Argument::word("replace", "REPLACE").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(copy)),
    ..Command::PLAIN
};

pub(super) const MOVE: Command = Command {
    name: "MOVE",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::QUICK),
    needs: Needs::TargetDatabase,
    acl: Acl::KEYSPACE,
    keys: &[KeySpec::one(
        1,
        Access::RW.and(Access::ACCESS).and(Access::UPDATE),
    )],
    docs: Docs {
        group: Group::Generic,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Transfers a key to another database.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("db"),
            Argument::word("replace", "REPLACE").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(move_key),
    ..Command::PLAIN
};

pub(super) const RENAME: Command = Command {
    name: "RENAME",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE
        .and(Flags::QUICK)
        .and(Flags::MOVES_VALUE)
        .and(Flags::LINKED),
    acl: Acl::KEYSPACE,
    keys: &[
        KeySpec::one(1, Access::RW.and(Access::ACCESS).and(Access::DELETE)),
        KeySpec::one(2, Access::OW.and(Access::UPDATE)),
    ],
    docs: Docs {
        group: Group::Generic,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Renames a key, replacing any key that has the new name.",
        arguments: &[Argument::key("key"), Argument::key_of("newkey", 1)],
        ..Docs::PLAIN
    },
    run: Run::plan(rename),
    ..Command::PLAIN
};

pub(super) const RENAMENX: Command = Command {
    name: "RENAMENX",
    flags: Flags::WRITE
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::MOVES_VALUE)
        .and(Flags::LINKED),
    keys: &[
        KeySpec::one(1, Access::RW.and(Access::ACCESS).and(Access::DELETE)),
        KeySpec::one(2, Access::OW.and(Access::INSERT)),
    ],
    docs: Docs {
        summary: "Renames a key unless the new name exists.",
        history: &[(
            "3.2.0",
            "Identical source and destination names are no longer an error.",
        )],
        ..RENAME.docs
    },
    run: Run::plan(renamenx),
    ..RENAME
};

/// A database number. One that is no 32-bit integer is another mistake than one that names no database.
fn database(shard: &Shard, text: &[u8]) -> Result<usize, ErrorReply> {
    let number = parse_i64(text).ok_or(ErrorReply::NOT_INTEGER)?;
    if i32::try_from(number).is_err() {
        return Err(ErrorReply::out_of_range(i32::MIN.into(), i32::MAX.into()));
    }
    usize::try_from(number)
        .ok()
        .filter(|db| *db < shard.keyspace.databases())
        .ok_or(ErrorReply::DB_OUT_OF_RANGE)
}

/// Puts `entry` where `key` is free, or was until it was deleted just now.
fn settle(shard: &mut Shard, db: usize, key: &Key<'_>, entry: KeyEntry) {
    shard.put_entry(db, key, entry);
    shard.notify(db, key, Class::New, "new");
}

fn rename(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    shards.replicate_as_move(args, args.iter_from(0), |shards| {
        rename_key(shards, args, false)
    })?;
    reply.ok();
    Ok(())
}

fn renamenx(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let renamed = shards.replicate_as_move(args, args.iter_from(0), |shards| {
        rename_key(shards, args, true)
    })?;
    reply.integer(renamed.into());
    Ok(())
}

/// Whether the key was renamed; a key that keeps its name was not.
fn rename_key(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    only_if_free: bool,
) -> Result<bool, ErrorReply> {
    let (db, from, to) = (args.db(), args.key(1), args.key(2));
    // No byte of a string changes, so a snapshot under way has nothing to keep.
    let found = shards.of(&from).write_bytes(&args.caller, &from, 0..0);
    if let Some(value) = found.ok_or(ErrorReply::NO_SUCH_KEY)?.boxed() {
        check_rule_access(&args.caller, value)?;
    }
    if from.bytes == to.bytes {
        return Ok(false);
    }
    let there = shards.of(&to).write_bytes(&args.caller, &to, 0..0);
    let taken = there.is_some();
    if taken && only_if_free {
        return Ok(false);
    }
    let together = shards.together(&from, &to);
    let (mut entry, unwritten) = shards
        .of(&from)
        .remove_to_move(db, &from, together)
        .ok_or(ErrorReply::NO_SUCH_KEY)?;
    let linked = Renaming::begin(&mut entry, &from, &to);
    let target = shards.of(&to);
    let replaced = taken.then(|| target.delete_replaced(db, &to)).flatten();
    settle(target, db, &to, entry.renamed(to.bytes));
    if let Some(value) = unwritten {
        target.take_over(db, &to, value);
    }
    let source = shards.of(&from);
    source.changed(db, &from, Class::Generic, "rename_from");
    let target = shards.of(&to);
    // The move is one change, counted where the key was.
    target.changed_by(db, &to, Class::Generic, "rename_to", u64::from(!together));
    target.notify_replaced(db, &to, replaced);
    if !together {
        derived::log_move(shards, args, &to);
    }
    if let Some(linked) = linked {
        linked.finish(shards, &args.caller, &from, &to);
    }
    Ok(true)
}

fn move_key(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let replace = match args.len() {
        3 => false,
        4 if args.is(3, "REPLACE") => true,
        // This is the error of Redis, which has no option here.
        _ => return Err(ErrorReply::wrong_arity("move")),
    };
    if shard.config.cluster_enabled {
        return Err(ErrorReply::CLUSTER_MOVE);
    }
    let (from, key) = (args.db(), args.key(1));
    let to = database(shard, args.get(2))?;
    if from == to {
        return Err(ErrorReply::SAME_OBJECT);
    }
    let there = slotwise_foundation::resp::request::Caller {
        db: to as u32,
        ..args.caller
    };
    if shard.write_bytes(&args.caller, &key, 0..0).is_none() {
        reply.integer(0);
        return Ok(());
    }
    if replace {
        shard.peek(to, &key); // an expired destination is deleted first, also on replicas
    } else if shard.write_bytes(&there, &key, 0..0).is_some() {
        reply.integer(0);
        return Ok(());
    }
    let (entry, _) = shard
        .remove_to_move(from, &key, true)
        .expect("the source has just been found");
    let replaced = replace.then(|| shard.delete_replaced(to, &key)).flatten();
    settle(shard, to, &key, entry);
    shard.changed(from, &key, Class::Generic, "move_from");
    shard.changed_by(to, &key, Class::Generic, "move_to", 0);
    shard.notify_replaced(to, &key, replaced);
    if replace {
        // Only Valkey 9.2 knows the option, so replicas get two commands that every server can apply.
        if replaced.is_some() {
            shard.effects.record(to, &[b"DEL", key.bytes]);
        }
        let effect = [b"MOVE", key.bytes, args.get(2)];
        shard.effects.record(from, &effect);
    }
    reply.integer(1);
    Ok(())
}

fn copy(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (from_db, from, to) = (args.db(), args.key(1), args.key(2));
    let (mut to_db, mut replace) = (from_db, false);
    let mut at = 3;
    while at < args.len() {
        if args.is(at, "REPLACE") {
            replace = true;
        } else if args.is(at, "DB")
            && let Some(number) = args.opt(at + 1)
        {
            to_db = database(shards.any(), number)?;
            at += 1;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
        at += 1;
    }
    if to_db != 0 && shards.any().config.cluster_enabled {
        return Err(ErrorReply::CLUSTER_COPY);
    }
    if from_db == to_db && from.bytes == to.bytes {
        return Err(ErrorReply::SAME_OBJECT);
    }
    let there = slotwise_foundation::resp::request::Caller {
        db: to_db as u32,
        ..args.caller
    };
    let has_source = shards.of(&from).read(&args.caller, &from).is_some();
    if has_source && replace {
        shards.of(&to).peek(to_db, &to); // an expired destination is deleted first, also on replicas
    } else if !has_source || shards.of(&to).write(&there, &to).is_some() {
        reply.integer(0);
        return Ok(None);
    }
    let source = shards.of(&from);
    let found = source.keyspace.find(from_db, &from);
    let found = found.expect("the source has just been read");
    let elements = match found.payload() {
        Payload::Bytes(bytes) => bytes.len() / job::BYTES_PER_ELEMENT,
        Payload::Boxed(value) if value.module().is_none() => value.elements(),
        Payload::Boxed(Value::Json(_) | Value::Series(_) | Value::VectorSet(_)) => 0, // a copy shares its parts
        Payload::Boxed(value) => value
            .elements()
            .max(value.allocated(1) / job::BYTES_PER_ELEMENT),
        Payload::Int(_) => 0,
    };
    // A Redis replica refuses to copy the types of the other modules.
    let is_portable = matches!(
        found.module(),
        None | Some(Module::Json | Module::TimeSeries)
    );
    let clock = source.fresh_clock();
    let hashes = [from.hashed(), to.hashed()];
    job::write(
        shards,
        args,
        reply,
        move |values, args, limit| {
            let found = values
                .entry(&args.key(1))
                .expect("the source has been read");
            limit
                .allows(elements)
                .then(|| copied(found, args.get(2), clock))
        },
        move |shards, args, reply, entry| {
            let args = &args.with_keys(&hashes, 1);
            // A destination in another database is not among the values that a job has seen.
            let to = args.key(2);
            let is_free = replace || shards.of(&to).peek(to_db, &to).is_none();
            if is_free {
                store_copy(shards, args, to_db, entry);
                let replayable = Replayable::portable_if(is_portable);
                derived::record_result(shards, args, (to_db, &to), replayable);
            }
            reply.integer(is_free.into());
            Ok(())
        },
    )
}

/// Stores the entry of COPY.
fn store_copy(shards: &mut Shards<'_>, args: &Args<'_>, db: usize, mut entry: KeyEntry) {
    let (from, to) = (args.key(1), args.key(2));
    // The expiry may have changed while a worker made the copy.
    entry.set_expire_at(
        shards
            .at(&from)
            .keyspace
            .find(args.db(), &from)
            .and_then(KeyEntry::expire_at),
    );
    let target = shards.of(&to);
    let replaced = target.delete_replaced(db, &to);
    target.free_for_built(entry.boxed().map_or(0, Value::elements));
    settle(target, db, &to, entry);
    target.changed(db, &to, Class::Generic, "copy_to");
    target.notify_replaced(db, &to, replaced);
}

/// The same value and expiry under another key.
fn copied(entry: &KeyEntry, key: &[u8], clock: u32) -> KeyEntry {
    let value: NewValue<'_, Value> = match entry.payload() {
        Payload::Int(number) => NewValue::Int(number),
        Payload::Bytes(bytes) => NewValue::Bytes(bytes),
        Payload::Boxed(value) => NewValue::Boxed(Box::new(value.copy())),
    };
    let mut copied = Entry::new(key, value, clock, entry.expire_at());
    copied.set_raw(entry.is_raw());
    if let Some(series) = series_in_mut(&mut copied) {
        series.set_links(None, Vec::new());
    }
    copied
}

#[cfg(test)]
mod tests {
    use crate::data::string::tests::set_list;
    use slotwise_dispatch::harness::Harness;
    use slotwise_foundation::resp::request::{Caller, Key};
    use slotwise_foundation::structures::entry::NewValue;
    use slotwise_foundation::structures::hash::{Hash, HashLimits};
    use slotwise_foundation::structures::set::{Set, SetLimits};
    use slotwise_store::keyspace::Value;

    #[test]
    fn a_renamed_key_keeps_value_expiry_and_encoding() {
        for shards in [1, 4] {
            let mut h = Harness::new(shards);
            h.line("SET a 1 EX 100");
            h.line("APPEND a x");
            h.line("SET d old");
            assert_eq!(h.line("RENAME a d"), "+OK\r\n");
            assert_eq!(h.line("GET d"), "$2\r\n1x\r\n");
            assert_eq!(h.line("TTL d"), ":100\r\n");
            assert_eq!(h.line("OBJECT ENCODING d"), "$3\r\nraw\r\n");
            assert_eq!(h.line("EXISTS a"), ":0\r\n");
            set_list(&mut h, "l");
            assert_eq!(h.line("RENAMENX l d"), ":0\r\n");
            assert_eq!(h.line("RENAMENX l m"), ":1\r\n");
            assert_eq!(h.line("TYPE m"), "+list\r\n");
            assert_eq!(h.line("RENAME d d"), "+OK\r\n");
            assert_eq!(h.line("RENAMENX d d"), ":0\r\n");
            for line in ["RENAME none x", "RENAME none none", "RENAMENX none x"] {
                assert_eq!(h.line(line), "-ERR no such key\r\n");
            }
            assert_eq!(h.line("DBSIZE"), ":2\r\n");
        }
    }

    #[test]
    fn a_rename_between_shards_is_recorded_on_both() {
        let mut h = Harness::new(1);
        h.line("SET a 1");
        h.effects();
        h.line("RENAME a b");
        assert_eq!(h.effects(), ["RENAME a b"]);
        let mut h = Harness::new(2);
        h.line("SET a 1 PX 5000");
        h.effects();
        h.line("RENAME a b");
        assert_eq!(h.effects(), ["SET b 1 PXAT 1700000005000", "DEL a"]);
        h.line("COPY b a");
        assert_eq!(h.effects(), ["SET a 1 PXAT 1700000005000"]);
    }

    #[test]
    fn a_moved_key_leaves_its_database() {
        let mut h = Harness::new(4);
        h.line("MSET a 1 b 2");
        h.line("EXPIRE a 100");
        assert_eq!(h.line("MOVE a 1"), ":1\r\n");
        assert_eq!(h.line("MOVE a 1"), ":0\r\n");
        assert_eq!(h.line("MOVE none 1"), ":0\r\n");
        h.line("SET a again");
        assert_eq!(h.line("MOVE a 1"), ":0\r\n");
        h.caller.db = 1;
        assert_eq!(h.line("GET a"), "$1\r\n1\r\n");
        assert_eq!(h.line("TTL a"), ":100\r\n");
        h.caller.db = 0;
        for (line, error) in [
            ("MOVE a 0", "source and destination objects are the same"),
            ("MOVE a 16", "DB index is out of range"),
            ("MOVE a -1", "DB index is out of range"),
            ("MOVE a x", "value is not an integer or out of range"),
            (
                "MOVE a 99999999999",
                "value is out of range, value must between -2147483648 and 2147483647",
            ),
        ] {
            assert_eq!(h.line(line), format!("-ERR {error}\r\n"), "{line}");
        }
    }

    #[test]
    fn a_copy_is_independent_of_its_source() {
        for shards in [1, 4] {
            let mut h = Harness::new(shards);
            h.line("SET a 1 EX 100");
            assert_eq!(h.line("COPY a b"), ":1\r\n");
            h.line("APPEND a x");
            assert_eq!(h.line("GET b"), "$1\r\n1\r\n");
            assert_eq!(h.line("TTL b"), ":100\r\n");
            assert_eq!(h.line("OBJECT ENCODING b"), "$3\r\nint\r\n");
            assert_eq!(h.line("COPY a b"), ":0\r\n");
            assert_eq!(h.line("COPY a b REPLACE"), ":1\r\n");
            assert_eq!(h.line("OBJECT ENCODING b"), "$3\r\nraw\r\n");
            assert_eq!(h.line("COPY a a DB 1"), ":1\r\n");
            assert_eq!(h.line("COPY none x"), ":0\r\n");
            for (line, error) in [
                ("COPY a a", "source and destination objects are the same"),
                (
                    "COPY none none",
                    "source and destination objects are the same",
                ),
                ("COPY none none foo", "syntax error"),
                ("COPY a z DB", "syntax error"),
                ("COPY a a DB 99", "DB index is out of range"),
                ("COPY a z DB x", "value is not an integer or out of range"),
            ] {
                assert_eq!(h.line(line), format!("-ERR {error}\r\n"), "{line}");
            }
        }
    }

    #[test]
    fn every_kind_of_value_is_copied_in_its_encoding() {
        let mut h = Harness::new(4);
        let (mut set, mut hash) = (Set::new(), Hash::new());
        for n in 0..1000 {
            let name = format!("m{n}");
            set.add(name.as_bytes(), SetLimits::default());
            hash.set(name.as_bytes(), b"v", HashLimits::default());
        }
        let mut small = Set::new();
        small.add(b"1", SetLimits::default());
        for (key, value, encoding, length) in [
            ("set", Value::Set(set), "hashtable", 1000),
            ("hash", Value::Hash(hash), "hashtable", 1000),
            ("small", Value::Set(small), "intset", 1),
        ] {
            let name = Key::new(key.as_bytes());
            let shard = &mut h.shards[usize::from(name.slot) % 4];
            let value = NewValue::Boxed(Box::new(value));
            shard.put(&Caller::default(), &name, value, false);
            assert_eq!(h.line(&format!("COPY {key} copy")), ":1\r\n");
            h.line(&format!("DEL {key}"));
            let copy = Key::new(b"copy");
            let shard = &h.shards[usize::from(copy.slot) % 4];
            let value = shard
                .keyspace
                .find(0, &copy)
                .and_then(|entry| entry.boxed())
                .unwrap();
            assert_eq!(
                (value.encoding_name(), value.elements()),
                (encoding, length)
            );
            h.line("DEL copy");
        }
    }
}
