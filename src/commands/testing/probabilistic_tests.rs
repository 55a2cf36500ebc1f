//! Properties of all probabilistic types under seeded random commands. `tests/blackbox/commands/test_probabilistic.py` has their replies.

use crate::digest_of;
use slotwise_dispatch::harness::Harness;
use slotwise_foundation::base::allocator::{Allocation, is_jemalloc};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::base::seeds::{Seed, seeds};
use slotwise_foundation::codec::Limits;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::parser::{self, Parsed, Parser};
use slotwise_foundation::resp::request::{Args, Caller};
use slotwise_foundation::structures::entry::Payload;
use slotwise_store::keyspace::Value;
use slotwise_store::persistence::rdb::{self, Content, Restoring};

/// Runs a random command on one of a few keys of each type. Some values are large enough to be written incrementally.
pub(crate) fn run_random(harness: &mut Harness, random: &mut Random) {
    let mut pick = |choices: &[&'static str]| choices[random.below(choices.len() as u64) as usize];
    let kind = pick(&["bf", "cf", "cms", "topk", "td"]);
    let [key, other] = [(); 2].map(|()| format!("{kind}:{}", pick(&["0", "1", "2", "3"])));
    let template = match (pick(&["generic", "", "", "", "", "", "", "", "", ""]), kind) {
        ("generic", _) => pick(&[
            "DEL K",
            "RENAME K O",
            "COPY K O REPLACE",
            "PEXPIREAT K 9000000000000",
        ]),
        (_, "bf") => pick(&[
            "BF.RESERVE K 0.01 100000",
            "BF.RESERVE K 0.01 20 NONSCALING",
            "BF.INSERT K CAPACITY 5 EXPANSION 3 ITEMS *",
            "BF.ADD K #",
            "BF.MADD K *",
        ]),
        (_, "cf") => pick(&[
            "CF.RESERVE K 100000",
            "CF.RESERVE K 16 EXPANSION 2",
            "CF.INSERTNX K CAPACITY 8 ITEMS *",
            "CF.ADD K #",
            "CF.DEL K #",
            "CF.COMPACT K",
        ]),
        (_, "cms") => pick(&[
            "CMS.INITBYDIM K 9000 3",
            "CMS.INCRBY K # # # #",
            "CMS.INCRBY K # #",
            "CMS.MERGE K 2 K O WEIGHTS 1 2",
        ]),
        (_, "topk") => pick(&[
            "TOPK.RESERVE K 5",
            "TOPK.RESERVE K 600 3000 3 0.95",
            "TOPK.ADD K *",
            "TOPK.INCRBY K # # # #",
        ]),
        _ => pick(&[
            "TDIGEST.CREATE K COMPRESSION 10",
            "TDIGEST.CREATE K COMPRESSION 200",
            "TDIGEST.ADD K *",
            "TDIGEST.ADD K *",
            "TDIGEST.ADD K #",
            "TDIGEST.QUANTILE K 0.5",
            "TDIGEST.MERGE K 1 O",
        ]),
    };
    let mut words = Vec::new();
    for word in template.split(' ') {
        match word {
            "K" => words.push(key.clone()),
            "O" => words.push(other.clone()),
            "#" => words.push(random.below(300).to_string()),
            "*" => words.extend((0..=random.below(60)).map(|_| random.below(300).to_string())),
            _ => words.push(word.to_owned()),
        }
    }
    harness.line(&words.join(" "));
}

fn filled(shards: usize, random: &mut Random) -> Harness {
    let mut harness = Harness::new(shards);
    (0..400).for_each(|_| run_random(&mut harness, random));
    harness
}

fn values(harness: &Harness) -> impl Iterator<Item = &Value> {
    let entries = harness.shards.iter().flat_map(|it| it.keyspace.entries(0));
    entries.filter_map(|entry| entry.boxed())
}

fn dump(value: &Value) -> Vec<u8> {
    rdb::dump(&Payload::Boxed(value), false)
}

/// Applies the effects of each shard of `primary`, one shard after the other as recovery does.
fn replicate(primary: &mut Harness, replica: &mut Harness) {
    let limits = parser::Limits {
        bulk_max: u64::MAX,
        authenticated: true,
    };
    for shard in &mut primary.shards {
        let (bytes, mut at) = (shard.effects.recorded().to_vec(), 0);
        shard.effects.clear();
        while at < bytes.len() {
            let mut spans = Vec::new();
            let Parsed::Request(length) = Parser::default().next(&bytes, at, limits, &mut spans)
            else {
                panic!("the stream holds whole commands");
            };
            at += length;
            let args = Args::new(&bytes, &spans, Caller::default());
            if !["MULTI", "EXEC", "SELECT"].iter().any(|it| args.is(0, it)) {
                replica.shards.iter_mut().for_each(|it| it.replaying = true);
                let reply = replica.run_bytes(&args.iter_from(0).collect::<Vec<_>>());
                assert_ne!(reply[0], b'-', "{}", reply.escape_ascii());
                replica
                    .shards
                    .iter_mut()
                    .for_each(|it| it.replaying = false);
            }
        }
    }
}

#[test]
fn a_replica_stays_identical_whatever_its_configuration_and_whoever_reads() {
    for seed in seeds(3) {
        let (_shown, random) = (Seed(seed), &mut Random::new(seed));
        let mut primary = filled(1 + seed as usize % 3, random);
        let mut replica = Harness::new(1);
        replica.configure(|config| {
            (config.bf_error_rate, config.bf_expansion_factor) = (0.2, 0);
            (config.cf_bucket_size, config.cf_max_expansions) = (16, 1);
        });
        // A full sync.
        for shard in &mut primary.shards {
            shard.effects.clear();
            for entry in shard.keyspace.entries(0) {
                let at = entry.expire_at().unwrap_or(0).to_string();
                let payload = rdb::dump(&entry.payload(), true);
                let restore = [b"RESTORE", entry.key(), at.as_bytes(), &payload, b"ABSTTL"];
                assert_eq!(replica.run_bytes(&restore), b"+OK\r\n");
            }
        }
        for _ in 0..60 {
            (0..10).for_each(|_| run_random(&mut primary, random));
            replicate(&mut primary, &mut replica);
            replica.line(&format!("TDIGEST.CDF td:{} 5", random.below(4)));
        }
        assert_eq!(
            digest_of(&primary.keyspaces()).unwrap(),
            digest_of(&replica.keyspaces()).unwrap()
        );
        for entry in primary.shards.iter().flat_map(|it| it.keyspace.entries(0)) {
            let payload = rdb::dump(&entry.payload(), true);
            let copy = replica.run_bytes(&[b"DUMP", entry.key()]);
            let restore = |it: &[u8]| rdb::restore(it, &Limits::of(&Config::default()), true);
            let start = copy.iter().position(|it| *it == b'\n').unwrap() + 1;
            let [ours, theirs] = [&payload[..], &copy[start..copy.len() - 2]].map(|it| {
                restore(it)
                    .unwrap()
                    .with_new(|new| rdb::dump(&new.payload(), false))
            });
            assert!(ours == theirs, "{}", entry.key().escape_ascii());
        }
    }
}

#[test]
fn commands_that_change_nothing_are_not_propagated() {
    let mut harness = Harness::new(1);
    for line in [
        "BF.ADD b x",
        "CF.ADD c x",
        "TOPK.RESERVE k 1",
        "TDIGEST.CREATE t",
    ] {
        harness.line(line);
    }
    assert_eq!(harness.effects().len(), 6);
    for line in [
        "BF.ADD b x",
        "BF.MADD b x x",
        "BF.INSERT missing NOCREATE ITEMS x",
        "CF.ADDNX c x",
        "CF.DEL c y",
        "TOPK.INCRBY k x -1",
        "TDIGEST.ADD t 1 nan",
    ] {
        harness.line(line);
        assert_eq!(harness.effects(), [""; 0], "{line}");
    }
}

#[test]
fn a_compression_that_a_read_has_caused_is_propagated_with_the_next_write() {
    let mut harness = Harness::new(1);
    for line in [
        "TDIGEST.CREATE t",
        "PEXPIREAT t 9000000000000",
        "TDIGEST.ADD t 1 2",
    ] {
        harness.line(line);
    }
    harness.effects();
    for line in ["TDIGEST.CDF t 1", "TDIGEST.ADD t 3", "TDIGEST.ADD t 4"] {
        harness.line(line);
    }
    let compression = [
        "TDIGEST.MERGE t 1 t OVERRIDE INPLACE",
        "PEXPIREAT t 9000000000000",
    ];
    assert_eq!(
        harness.effects(),
        [compression, ["TDIGEST.ADD t 3", "TDIGEST.ADD t 4"]].concat()
    );
}

#[test]
fn payloads_decode_incrementally_and_truncated_ones_are_refused() {
    let (random, limits) = (&mut Random::new(1), Limits::of(&Config::default()));
    let mut steps_max = 0;
    for value in values(&filled(1, random)) {
        let payload = rdb::dump(&Payload::Boxed(value), random.below(2) == 0);
        let mut restoring = Restoring::of(&payload);
        let steps = (1..).find(|_| restoring.go_on(&payload, &limits, false));
        steps_max = steps_max.max(steps.unwrap());
        let Some(Ok(Content::Value(restored))) = restoring.into_found() else {
            panic!("{value:?} is not restored");
        };
        assert!(dump(&restored) == dump(value), "{value:?}");

        let body = &payload[..payload.len() - 10];
        for _ in 0..20 {
            let truncated = body[..random.below(body.len() as u64) as usize].to_vec();
            assert!(rdb::restore(&rdb::seal(truncated), &limits, true).is_err());
        }
    }
    assert!(steps_max > 1);
}

#[test]
fn defragmentation_moves_every_allocation_and_changes_nothing() {
    let (harness, counter) = (filled(1, &mut Random::new(2)), Allocation::of_this_thread());
    let limits = Limits::of(&Config::default());
    for original in values(&harness) {
        // Not a copy, which would share the names of a Top-K sketch.
        let Ok(Content::Value(mut value)) = rdb::restore(&dump(original), &limits, true) else {
            panic!("{original:?} is not restored");
        };
        let mut moved = Vec::new();
        for budget in [0, 7, usize::MAX] {
            let (mut relocator, mut cursor) = (Relocator::moving_everything(), Cursor::default());
            relocator.set_budget(budget);
            while !value.relocate(&mut cursor, &mut relocator) {
                relocator.set_budget(budget);
            }
            assert!(dump(&value) == dump(original), "{original:?}");
            moved.push(relocator.moved_bytes);
        }
        let (value, reported) = (*value, original.allocated(0));
        let held = counter.balance();
        drop(value);
        let owned = held.wrapping_sub(counter.balance()) as usize;
        assert!(
            !is_jemalloc() || moved == [owned; 3],
            "{moved:?} of {owned}"
        );
        assert!(
            !is_jemalloc() || reported > owned / 2,
            "{reported} of {owned}"
        );
    }
}
