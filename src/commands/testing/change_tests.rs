//! Data that follows `Keyspace::take_changes` equals a rebuild, whatever has changed the keys.

use std::collections::BTreeMap;

use slotwise_dispatch::harness::Harness;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::config::MaxmemoryPolicy;
use slotwise_foundation::resp::request::Key;
use slotwise_shard::{Eviction, Shard, rollback};
use slotwise_store::keyspace::{KeyEntry, Keyspace};
use slotwise_store::persistence::rdb::{self, Content, Loaded};

/// The serialized value and the expiry of each key of database 0 whose name starts with `k`.
type Index = BTreeMap<Box<[u8]>, (Vec<u8>, Option<i64>)>;

fn indexed(entry: &KeyEntry) -> (Vec<u8>, Option<i64>) {
    (rdb::dump(&entry.payload(), false), entry.expire_at())
}

fn rebuild(keyspace: &Keyspace) -> Index {
    let entries = keyspace.entries(0).filter(|it| it.key().starts_with(b"k"));
    entries.map(|it| (it.key().into(), indexed(it))).collect()
}

struct Follower {
    harness: Harness,
    index: Index,
    rebuilds: usize,
}

impl Follower {
    fn new(setup: &[&str]) -> Self {
        let mut follower = Follower {
            harness: Harness::new(1),
            index: Index::new(),
            rebuilds: 0,
        };
        follower
            .shard()
            .keyspace
            .track_changes(0, vec![b"k"[..].into()]);
        follower.run(setup);
        follower
    }

    fn shard(&mut self) -> &mut Shard {
        &mut self.harness.shards[0]
    }

    fn run(&mut self, lines: &[&str]) {
        for line in lines {
            let reply = self.harness.line(line);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
            self.follow(line);
        }
    }

    /// Brings the index up to date after `cause`, which must have changed it.
    fn follow(&mut self, cause: &str) {
        let keyspace = &mut self.harness.shards[0].keyspace;
        let expected = rebuild(keyspace);
        assert_ne!(self.index, expected, "{cause} has changed nothing");
        let Some(names) = keyspace.take_changes(0) else {
            keyspace.track_changes(0, vec![b"k"[..].into()]);
            (self.index, self.rebuilds) = (expected, self.rebuilds + 1);
            return;
        };
        for name in names {
            match keyspace.find(0, &Key::new(&name)) {
                Some(entry) => self.index.insert(name, indexed(entry)),
                None => self.index.remove(&name),
            };
        }
        assert_eq!(self.index, expected, "{cause}");
    }
}

const WRITES: &[&str] = &[
    "SET k1 a",
    "SET k1 b",
    "APPEND k1 c",
    "SETBIT k1 40 1",
    "INCR k2",
    "INCR k2",
    "EXPIRE k2 100",
    "PERSIST k2",
    "HSET k3 a 1 b 2",
    "HDEL k3 a",
    "RPUSH k4 a",
    "LMOVE k4 k5 LEFT LEFT",
    "ZADD k6 1 a",
    "XADD k7 1-1 a b",
    "XGROUP CREATE k7 g 0",
    "RENAME k3 k1",
    "RENAME k1 other",
    "COPY other k8",
    "MOVE k8 1",
    "MSET k1 a k9 b",
    "DEL k9",
];

#[test]
fn commands_report_their_keys() {
    let mut follower = Follower::new(WRITES);
    let payload = follower.index[&b"k6"[..]].0.clone();
    let restore: [&[u8]; 5] = [b"RESTORE", b"k1", b"0", &payload, b"REPLACE"];
    follower.harness.run_bytes(&restore);
    follower.follow("RESTORE");
    assert_eq!(follower.rebuilds, 0);
}

#[test]
fn reads_and_other_prefixes_are_not_reported() {
    let mut follower = Follower::new(&["SET k1 a", "HSET k2 a 1"]);
    for line in ["GET k1", "HGETALL k2", "TTL k1", "SET other a"] {
        follower.harness.line(line);
    }
    let keyspace = &mut follower.shard().keyspace;
    assert!(keyspace.take_changes(0).unwrap().is_empty());
    keyspace.track_changes(0, Vec::new());
    assert!(keyspace.take_changes(0).is_none());
}

#[test]
fn a_rollback_reports_what_it_restores() {
    let big: String = (0..1000).map(|number| format!(" m{number}")).collect();
    let mut follower = Follower::new(&[&format!("SADD kbig{big}"), "SET k1 old", "SET kttl a"]);
    follower.shard().begin_undo();
    follower.run(WRITES);
    follower.run(&["SADD kbig new", "EXPIRE kttl 5"]);
    rollback(&mut [follower.shard()]);
    follower.follow("the rollback");
    assert_eq!((follower.index.len(), follower.rebuilds), (3, 0));
}

#[test]
fn expiry_and_loading_report_their_keys() {
    let mut follower = Follower::new(&[
        "SET k1 a PX 5",
        "HSET k2 a 1 b 2",
        "HPEXPIRE k2 5 FIELDS 1 a",
    ]);
    let later = follower.shard().now + 10;
    follower.harness.set_now(later);
    follower.run(&["GET k1"]);
    follower.shard().expire_some_fields(0, &Key::new(b"k2"), 10);
    follower.follow("field expiry");
    for value in [1, 2] {
        let loaded = Loaded {
            db: 0,
            key: b"k3".to_vec(),
            content: Content::Int(value),
            expire_at: None,
            idle_seconds: None,
            freq: None,
        };
        assert!(follower.shard().load(loaded, true).is_ok());
        follower.follow("loading");
    }
    assert_eq!(follower.rebuilds, 0);
}

#[test]
fn eviction_and_slot_deletion_report_their_keys() {
    let mut follower = Follower::new(&["SET k1 a", "SET k2 a EX 100"]);
    let evict = |config: &mut slotwise_foundation::config::Config| {
        config.maxmemory_policy = MaxmemoryPolicy::VolatileRandom
    };
    follower.harness.configure(evict);
    assert_eq!(follower.shard().evict_one(0), Eviction::Evicted);
    follower.follow("eviction");
    let slots = [key_slot(b"k1")].into_iter().collect();
    follower.shard().flush_slots(0, &slots, false);
    follower.follow("slot deletion");
    assert_eq!((follower.index.len(), follower.rebuilds), (0, 0));
}

#[test]
fn changes_to_a_whole_database_end_the_tracking() {
    let mut follower =
        Follower::new(&["SET k1 a", "SWAPDB 0 1", "SET k2 a", "FLUSHDB", "SET k3 a"]);
    assert_eq!(follower.rebuilds, 2);
    let keyspace = std::mem::replace(&mut follower.shard().keyspace, Keyspace::new(0, 1, 1));
    for mut share in Keyspace::redistribute(vec![keyspace], 2) {
        assert!(share.take_changes(0).is_none());
    }
}
