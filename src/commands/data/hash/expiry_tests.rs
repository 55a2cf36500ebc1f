//! Fields that expire, as a client, a replica and a snapshot see them.

use slotwise_dispatch::harness::Harness;
use slotwise_foundation::resp::request::Key;

/// The harness's time.
const NOW: i64 = 1_700_000_000_000;

#[test]
fn fields_get_a_time_are_asked_for_it_and_lose_it() {
    for (shards, entries) in [(1, 512), (4, 0)] {
        let mut h = Harness::new(shards);
        h.configure(|config| config.hash_max_listpack_entries = entries);
        h.set_now(NOW);
        h.dialogue(
            "HSET h a 1 b 2 c 3 => :3
            HEXPIRE h 10 FIELDS 2 a none => *2 :1 :-2
            HTTL h FIELDS 3 a b none => *3 :10 :-1 :-2
            HPTTL h FIELDS 1 a => *1 :10000
            HEXPIRETIME h FIELDS 1 a => *1 :1700000010
            HPEXPIRETIME h FIELDS 1 a => *1 :1700000010000
            HEXPIRE h 20 NX FIELDS 2 a b => *2 :0 :1
            HEXPIRE h 15 GT FIELDS 3 a b c => *3 :1 :0 :0
            HEXPIRE h 12 LT FIELDS 3 a b c => *3 :1 :1 :1
            HEXPIRE h 30 XX FIELDS 2 a none => *2 :1 :-2
            HPEXPIREAT h 1700000000500 FIELDS 1 b => *1 :1
            HPERSIST h FIELDS 3 c c none => *3 :1 :-1 :-2
            HPEXPIREAT h 5 FIELDS 1 c => *1 :2
            HLEN h => :2
            HEXPIRE none 10 FIELDS 2 a b => *2 :-2 :-2
            HTTL none FIELDS 1 a => *1 :-2
            HPERSIST none FIELDS 1 a => *1 :-2",
        );
        h.set_now(NOW + 500);
        h.dialogue(
            "HGETALL h => *2 $1 a $1 1
            HKEYS h => *1 $1 a
            HVALS h => *1 $1 1
            HSCAN h 0 => *2 $1 0 *2 $1 a $1 1
            HRANDFIELD h => $1 a
            HRANDFIELD h 5 => *1 $1 a
            HRANDFIELD h -2 => *2 $1 a $1 a
            HTTL h FIELDS 1 b => *1 :-2
            HLEN h => :2",
        );
        // Reading the field by name deletes it, except on a replica.
        for (is_replica, len) in [(true, 2), (false, 1)] {
            for shard in &mut h.shards {
                shard.is_replica = is_replica;
            }
            h.dialogue(&format!(
                "HGET h b => $-1
                HEXISTS h b => :0
                HMGET h a b => *2 $1 1 $-1
                HSTRLEN h b => :0
                HLEN h => :{len}"
            ));
        }
    }
}

#[test]
fn a_field_that_is_due_is_gone_for_who_writes() {
    for entries in [512, 0] {
        let mut h = Harness::new(1);
        h.configure(|config| config.hash_max_listpack_entries = entries);
        let mut now = NOW;
        for (write, reply, left) in [
            ("HSET h a 7", ":1", "7"),
            ("HSETNX h a 7", ":1", "7"),
            ("HINCRBY h a 7", ":7", "7"),
            ("HINCRBYFLOAT h a 7", "$1 7", "7"),
            ("HDEL h a", ":0", ""),
            ("HEXPIRE h 100 FIELDS 1 a", "*1 :-2", ""),
            ("HPERSIST h FIELDS 1 a", "*1 :-2", ""),
            ("HGETEX h EX 100 FIELDS 1 a", "*1 $-1", ""),
            ("HGETDEL h FIELDS 1 a", "*1 $-1", ""),
            ("HSETEX h FXX FIELDS 1 a 7", ":0", ""),
            ("HSETEX h FNX FIELDS 1 a 7", ":1", "7"),
            ("HSETEX h KEEPTTL FIELDS 1 a 7", ":1", "7"),
        ] {
            h.set_now(now);
            h.line("DEL h");
            h.line("HSET h a 1 b 2");
            h.line("HPEXPIRE h 5 FIELDS 1 a");
            h.effects();
            now += 5;
            h.set_now(now);
            h.dialogue(&format!("{write} => {reply}"));
            let value = if left.is_empty() {
                "$-1".into()
            } else {
                format!("$1 {left}")
            };
            h.dialogue(&format!("HGET h a => {value}"));
            h.dialogue(&format!("HLEN h => :{}", 1 + left.len()));
            let effects = h.effects();
            assert!(
                effects.contains(&"HDEL h a".to_owned()),
                "{write}: {effects:?}"
            );
        }
    }
}

#[test]
fn the_last_field_takes_the_key_along() {
    let mut h = Harness::new(1);
    for last in [
        "HPEXPIREAT h 1 FIELDS 1 a",
        "HGETDEL h FIELDS 1 a",
        "HGETEX h PXAT 1 FIELDS 1 a",
        "HSETEX h PXAT 1 FIELDS 1 a 5",
    ] {
        h.line("HSET h a 1");
        h.line(last);
        h.dialogue("EXISTS h => :0");
    }
    h.dialogue("HSETEX new PXAT 1 FIELDS 1 a 5 => :1");
    h.dialogue("HSETEX new FXX FIELDS 1 a 5 => :0");
    h.dialogue("EXISTS new => :0");
    h.dialogue("HSET h a 1 => :1");
    h.dialogue("HPEXPIRE h 5 FIELDS 1 a => *1 :1");
    h.dialogue("EXPIRE h 1000 => :1");
    h.set_now(NOW + 1_000_000_000);
    h.dialogue("EXISTS h => :0");
}

#[test]
fn replicas_and_logs_read_times_that_mean_the_same_to_them() {
    let mut h = Harness::new(1);
    h.set_now(NOW);
    for line in [
        "HSET h a 1 b 2 c 3",
        "HEXPIRE h 10 FIELDS 2 a none",
        "HPEXPIREAT h 1 FIELDS 2 b none",
        "HINCRBY h a 1",
        "HINCRBYFLOAT h a 0.5",
        "HEXPIRE h 10 GT FIELDS 2 a c",
        "HPERSIST h FIELDS 2 a c",
        "HSETEX h FNX EX 5 FIELDS 1 d 4",
        "HSETEX h KEEPTTL FIELDS 1 d 5",
        "HSETEX h FIELDS 1 d 6",
        "HGETEX h PX 7 FIELDS 2 d none",
        "HGETEX h PERSIST FIELDS 2 c d",
        "HGETEX h FIELDS 1 d",
        "HGETDEL h FIELDS 2 d none",
    ] {
        h.line(line);
    }
    assert_eq!(
        h.effects(),
        [
            "HSET h a 1 b 2 c 3",
            "HPEXPIREAT h 1700000010000 FIELDS 1 a",
            "HDEL h b",
            "HINCRBY h a 1",
            "HSETEX h KEEPTTL FIELDS 1 a 2.5",
            "HPERSIST h FIELDS 1 a",
            "HSETEX h PXAT 1700000005000 FIELDS 1 d 4",
            "HSETEX h KEEPTTL FIELDS 1 d 5",
            "HSET h d 6",
            "HPEXPIREAT h 1700000000007 FIELDS 1 d",
            "HPERSIST h FIELDS 1 d",
            "HDEL h d",
        ]
    );
}

#[test]
fn while_a_log_is_replayed_no_field_is_due() {
    let mut h = Harness::new(1);
    h.set_now(NOW);
    h.shards[0].replaying = true;
    h.dialogue(
        "HSET h a 1 b 2 => :2
        HPEXPIREAT h 5 FIELDS 1 a => *1 :1
        HINCRBY h a 1 => :2
        HGET h a => $1 2
        HLEN h => :2",
    );
    h.shards[0].replaying = false;
    h.dialogue("HGETALL h => *2 $1 b $1 2");
}

#[test]
fn times_go_where_their_hash_goes() {
    for (shards, entries) in [(1, 512), (4, 0)] {
        let mut h = Harness::new(shards);
        h.configure(|config| config.hash_max_listpack_entries = entries);
        h.set_now(NOW);
        h.line("HSET h a 1 b 2");
        h.line("HEXPIRE h 10 FIELDS 1 a");
        h.dialogue(
            "COPY h copied => :1
            RENAME h renamed => +OK
            HTTL renamed FIELDS 2 a b => *2 :10 :-1
            HTTL copied FIELDS 2 a b => *2 :10 :-1",
        );
        let payload = h.run_bytes(&[b"DUMP", b"copied"]);
        let body = payload.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        let payload = &payload[body..payload.len() - 2];
        h.run_bytes(&[b"RESTORE", b"restored", b"0", payload]);
        h.dialogue("HTTL restored FIELDS 2 a b => *2 :10 :-1");
        for shard in &h.shards {
            shard.keyspace.check();
        }
        h.set_now(NOW + 10_000);
        let mut removed = 0;
        for shard in &mut h.shards {
            for name in [&b"renamed"[..], b"copied", b"restored"] {
                let key = Key::new(name);
                if usize::from(key.slot) % shards == shard.index {
                    shard.expire_some_fields(0, &key, 100);
                }
            }
            removed += shard.stats.expired_fields;
        }
        assert_eq!(removed, 3);
    }
}

#[test]
fn what_is_wrong_with_arguments_is_said_as_redis_says_it() {
    let mut h = Harness::new(1);
    h.line("HSET h a 1");
    h.line("SET s 1");
    let missing = "Mandatory argument FIELDS is missing or not at the right position";
    let number = "The `numfields` parameter must match the number of arguments";
    let positive = "Number of fields must be a positive integer";
    let conditions = "Only one of FXX or FNX arguments can be specified";
    let expiries = "Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified";
    let arity = "wrong number of arguments";
    for (line, error) in [
        ("HEXPIRE h 10 FIELDS 1 a b", "unknown argument: b"),
        (
            "HEXPIRE h 10 FIELDS 0 a",
            "Parameter `numFields` should be greater than 0",
        ),
        (
            "HEXPIRE h x FIELDS 1 a",
            "value is not an integer or out of range",
        ),
        (
            "HEXPIRE h -1 FIELDS 1 a",
            "invalid expire time, must be >= 0",
        ),
        (
            "HEXPIRE h 99999999999999 FIELDS 1 a",
            "invalid expire time in 'hexpire' command",
        ),
        (
            "HPEXPIREAT h 70368744177664 FIELDS 1 a",
            "invalid expire time in 'hpexpireat' command",
        ),
        (
            "HEXPIRE h 10 NX XX FIELDS 1 a",
            "Multiple condition flags specified",
        ),
        ("HTTL h FIELDS 0 a", positive),
        ("HTTL h FIELDS 2 a", number),
        ("HTTL h X 1 a", missing),
        ("HPERSIST h FIELDS 3 b", number),
        (
            "HGETEX h EX 10 PX 5 FIELDS 1 a",
            "Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
        ),
        ("HGETEX h FIELDS 1 a EX", "missing expire time"),
        (
            "HGETEX h EX FIELDS 1 a",
            "value is not an integer or out of range",
        ),
        ("HSETEX h FNX FXX FIELDS 1 a 9", conditions),
        ("HSETEX h EX 10 KEEPTTL FIELDS 1 a 9", expiries),
        ("HSETEX h FIELDS 2 a 1", arity),
        ("HSETEX h FIELDS 0 a 1", "invalid number of fields"),
        ("HSETEX h ZZ FIELDS 1 a 1", "unknown argument: ZZ"),
        ("HGETDEL h FIELDS 3 a", number),
    ] {
        assert_eq!(h.line(line), format!("-ERR {error}\r\n"), "{line}");
    }
    for line in [
        "HEXPIRE s x FIELDS 1 a",
        "HTTL s FIELDS 1 a",
        "HPERSIST s FIELDS 1 a",
        "HGETEX s FIELDS 1 a",
        "HSETEX s FIELDS 1 a 1",
        "HGETDEL s FIELDS 1 a",
    ] {
        assert!(h.line(line).starts_with("-WRONGTYPE"), "{line}");
    }
}
