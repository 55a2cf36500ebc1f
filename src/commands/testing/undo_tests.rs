//! The undo log of shards against commands of all kinds: what they have done can be taken back, also while a snapshot is
//! under way.

use std::time::Duration;

use super::walk_tests::{World, assert_same, state};
use slotwise_shard::{Progress, Shard, rollback};
use slotwise_store::keyspace::Value;
use slotwise_store::persistence::background::Layout;

fn begin(world: &mut World) {
    for shard in &mut world.h.shards {
        assert!(shard.effects.begin_unit() || !shard.effects.wanted());
        shard.begin_undo();
    }
}

fn end(world: &mut World, stays: bool) {
    let mut held: Vec<&mut Shard> = world.h.shards.iter_mut().collect();
    match stays {
        true => held.iter_mut().for_each(|shard| shard.end_undo()),
        false => rollback(&mut held),
    }
    for shard in held {
        shard.effects.end_unit(None);
        shard.keyspace.check();
    }
}

/// The counters and records of a shard, beside its data.
fn beside(world: &mut World) -> Vec<(u64, usize, u64, u64)> {
    let of = |shard: &mut Shard| {
        let recorded = shard.effects.recorded().len();
        let stats = shard.stats;
        (shard.effects.changes(), recorded, stats.expired, stats.hits)
    };
    world.h.shards.iter_mut().map(of).collect()
}

#[test]
fn whatever_commands_have_done_can_be_taken_back() {
    for seed in 0..4 {
        let mut world = World::new(1 + seed as usize % 3, seed, &[]);
        for shard in &mut world.h.shards {
            shard.effects.set_logged(seed % 2 == 0);
        }
        for _ in 0..12 {
            for _ in 0..world.below(40) {
                world.write(true);
            }
            let (expected, counted) = (state(&world.h.shards), beside(&mut world));
            begin(&mut world);
            for _ in 0..world.below(60) {
                world.write(false);
            }
            let stays = world.below(3) == 0;
            end(&mut world, stays);
            if !stays {
                assert_same(&state(&world.h.shards), &expected);
                assert_eq!(beside(&mut world), counted);
            }
            for shard in &world.h.shards {
                for db in 0..16 {
                    let mut values = shard.keyspace.entries(db).filter_map(|entry| entry.boxed());
                    assert!(!values.any(Value::is_walking), "nothing is kept any more");
                }
            }
        }
    }
}

#[test]
fn a_snapshot_holds_its_cut_though_changes_are_taken_back_meanwhile() {
    for seed in 20..23 {
        let shards = 1 + seed as usize % 2;
        let mut world = World::new(shards, seed, &[]);
        for _ in 0..300 {
            world.write(true);
        }
        let cut = state(&world.h.shards);
        let (_, ended) = world.begin(Layout::Joined);
        let mut over = vec![false; shards];
        while over.contains(&false) {
            let expected = state(&world.h.shards);
            begin(&mut world);
            for _ in 0..world.below(12) {
                world.write(false);
            }
            let stays = world.below(2) == 0;
            end(&mut world, stays);
            if !stays {
                assert_same(&state(&world.h.shards), &expected);
            }
            for (shard, over) in over.iter_mut().enumerate() {
                let steps = 1 + world.below(20);
                let progress = world.step(shard, steps);
                *over = progress == Progress::Over;
                if progress == Progress::Waiting {
                    std::thread::sleep(Duration::from_micros(200));
                }
            }
        }
        assert!(ended.recv().unwrap(), "seed {seed}");
        assert_same(&world.read(Layout::Joined), &cut);
    }
}

#[test]
fn a_watch_is_broken_only_by_what_stays() {
    use slotwise_store::keyspace::watch::WatchToken;
    use std::sync::Arc;

    let mut world = World::new(1, 1, &[]);
    let token = Arc::new(WatchToken::default());
    world.h.shards[0].watched.add(0, b"key", &token);
    for stays in [false, true] {
        begin(&mut world);
        world.h.run(&["SET", "key", "value"]);
        assert!(!token.is_broken());
        end(&mut world, stays);
        assert_eq!(token.is_broken(), stays);
    }
}

#[test]
fn a_log_that_keeps_too_much_says_so() {
    let mut world = World::new(1, 1, &[]);
    let members: Vec<String> = (0..60_000).map(|n| format!("member:{n:0>60}")).collect();
    for members in members.chunks(1000) {
        let mut words = vec!["SADD", "set"];
        words.extend(members.iter().map(String::as_str));
        world.h.run(&words);
    }
    let (long, text) = ("x".repeat(1 << 20), "y".repeat(50_000));
    world.h.run(&["SET", "long", &long]);
    for n in 0..200 {
        world.h.run(&["SET", &n.to_string(), &text]);
    }
    begin(&mut world);
    world.h.run(&["APPEND", "long", "tail"]);
    world.h.run(&["SADD", "set", "another"]);
    world.h.run(&["SPOP", "set", "40000"]);
    assert!(
        !world.h.shards[0].is_undo_log_full(),
        "what is big is not copied"
    );
    world.h.run(&["DEL", "set"]);
    for n in 0..200 {
        world.h.run(&["SET", &n.to_string(), "new"]);
    }
    assert!(world.h.shards[0].is_undo_log_full());
    end(&mut world, false);
    assert_eq!(world.h.run(&["SCARD", "set"]), ":60000\r\n");
    assert_eq!(
        world.h.run(&["STRLEN", "long"]),
        format!(":{}\r\n", 1 << 20)
    );
    assert_eq!(world.h.run(&["STRLEN", "7"]), ":50000\r\n");
    assert_eq!(world.h.run(&["DBSIZE"]), ":202\r\n");
}
