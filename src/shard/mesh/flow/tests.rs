//! The path from the shards' effects to the backlog.

use super::*;
use crate::replication::{Backlog, Merge};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::resp::request::{Caller, OwnedArgs};
use slotwise_store::effect::Step;

const LIMIT: usize = 1 << 20;

/// The commands of a stream, each as its arguments joined by spaces.
fn words(bytes: &[u8]) -> Vec<String> {
    let text = String::from_utf8(bytes.to_vec()).unwrap();
    let commands = text.split('*').filter(|command| !command.is_empty());
    let words = commands.map(|command| {
        let lines = command.split("\r\n").skip(1);
        let words: Vec<&str> = lines.filter(|line| !line.starts_with('$')).collect();
        words.join(" ").trim().to_owned()
    });
    words.collect()
}

/// Shards that a test changes.
struct Model {
    shards: Vec<Effects>,
    flows: Vec<Flow>,
    end: FlowEnd,
    merge: Merge,
    backlog: Backlog,
    /// The number of each barrier, and of the commands before it.
    barriers: Vec<(u64, usize)>,
    steps: u64,
}

impl Model {
    fn new(shards: usize) -> Self {
        let streaming = |_| {
            let mut effects = Effects::default();
            effects.set_streamed(true);
            effects
        };
        let (flows, end) = flows(shards, Stamps::default());
        end.set_limit(LIMIT);
        Model {
            shards: (0..shards).map(streaming).collect(),
            flows,
            end,
            merge: Merge::default(),
            backlog: Backlog::new(1),
            barriers: Vec::new(),
            steps: 0,
        }
    }

    fn set(&mut self, shard: usize, db: u32, key: &str) {
        let request: OwnedArgs = [&b"SET"[..], key.as_bytes()].into_iter().collect();
        let caller = Caller {
            db,
            ..Caller::default()
        };
        let effects = &mut self.shards[shard];
        effects.begin();
        effects.count(1);
        effects.end(&request.args(caller));
    }

    fn flush(&mut self, shard: usize, db: u32, name: &str) {
        let request: OwnedArgs = [&b"FLUSHALL"[..]].into_iter().collect();
        let effects = &mut self.shards[shard];
        effects.begin();
        let parts = [b"FLUSHALL", name.as_bytes()];
        match shard {
            0 => effects.record(db as usize, &parts),
            _ => effects.record_duplicate(db as usize, &parts),
        }
        effects.end(&request.args(Caller::default()));
    }

    /// An exclusive transaction.
    fn step(&mut self, work: impl FnOnce(&mut Self)) {
        self.split(|model| {
            let counter = Arc::default();
            model.shards.iter_mut().for_each(|it| it.order_by(&counter));
            work(model);
        });
    }

    /// A transaction in which `work` sets the positions.
    fn split(&mut self, work: impl FnOnce(&mut Self)) {
        for effects in &mut self.shards {
            assert!(effects.begin_unit());
        }
        work(self);
        let parts = |has_part: fn(&Effects) -> bool| -> Vec<u16> {
            let has_part = |shard: &u16| has_part(&self.shards[usize::from(*shard)]);
            (0..self.shards.len() as u16).filter(has_part).collect()
        };
        let (logged, streamed) = (parts(Effects::has_part), parts(Effects::has_streamed_part));
        self.steps += 1;
        let step = (streamed.len() > 1).then_some(Step {
            number: self.steps,
            logged: &logged,
            streamed: &streamed,
        });
        for effects in &mut self.shards {
            effects.end_unit(step);
        }
    }

    fn hand_on(&mut self, shard: usize) -> bool {
        let is_new = self.flows[shard].hand_on(&mut self.shards[shard]);
        self.shards[shard].clear();
        is_new
    }

    fn receive(&mut self, mut budget: usize) -> bool {
        self.end.receive(&mut budget, |item| match item {
            Item::Segment(segment) => {
                self.merge.append(segment, Some(&mut self.backlog));
            }
            Item::Barrier(number) => {
                self.merge.barrier();
                self.barriers
                    .push((number, words(&self.backlog.copy_from(1)).len()));
            }
        })
    }
}

/// Forwards and merges everything, and returns the commands of the stream.
fn merged(model: &mut Model) -> Vec<String> {
    for shard in 0..model.shards.len() {
        model.hand_on(shard);
    }
    assert!(model.receive(usize::MAX));
    assert!(!model.end.has_work() && model.end.unmerged_bytes() == 0);
    words(&model.backlog.copy_from(1))
}

#[test]
fn what_is_a_shards_own_goes_out_with_its_database() {
    let mut model = Model::new(2);
    model.set(0, 0, "a");
    model.set(0, 3, "b");
    model.set(1, 3, "c");
    model.set(1, 0, "d");
    model.shards[1].tell_replicas(0, 1, [&b"PUBLISH"[..]].into_iter());
    let expected = "SELECT 0,SET a,SELECT 3,SET b,SET c,SELECT 0,SET d,PUBLISH";
    assert_eq!(merged(&mut model).join(","), expected);
}

#[test]
fn a_step_goes_out_once_as_one_block_when_all_its_parts_are_there() {
    let mut model = Model::new(3);
    model.set(1, 1, "before");
    model.step(|model| {
        model.set(0, 1, "a");
        model.set(2, 1, "b");
        model.set(2, 2, "c");
    });
    model.set(2, 2, "after");
    assert!(!model.hand_on(2), "an incomplete transaction wakes nobody");
    let position = model.end.progress().position();
    assert!(model.receive(usize::MAX));
    assert!(model.backlog.len() == 0 && !model.end.progress().has_passed(&position));
    assert!(
        Model::new(3).end.progress().has_passed(&position),
        "a new stream ends the wait"
    );
    assert!(model.hand_on(1) && model.hand_on(0));
    assert!(!model.receive(1) && !model.receive(1) && !model.end.progress().has_passed(&position));
    let expected = "SELECT 1,SET before,MULTI,SET a,SET b,SELECT 2,SET c,EXEC,SET after";
    assert_eq!(merged(&mut model).join(","), expected);
    assert!(model.end.progress().has_passed(&position));
}

#[test]
fn every_transaction_reaches_replicas_whole_and_alone() {
    let mut random = Random::new(7200);
    for _ in 0..2000 {
        let mut model = Model::new(3);
        let mut expected = Vec::new();
        for unit in 0..5 {
            let mut commands = Vec::new();
            model.step(|model| {
                for number in 0..=random.below(3) {
                    let name = format!("{unit}.{number}");
                    let (shard, db) = (random.below(3) as usize, random.below(2) as u32);
                    let command = match random.below(5) {
                        0 => {
                            (0..3).for_each(|shard| model.flush(shard, db, &name));
                            "FLUSHALL"
                        }
                        1 | 2 => {
                            let parts = [b"PUBLISH", name.as_bytes()].into_iter();
                            model.shards[shard].tell_replicas(db as usize, 2, parts);
                            "PUBLISH"
                        }
                        _ => {
                            model.set(shard, db, &name);
                            "SET"
                        }
                    };
                    commands.push(format!("SELECT {db} {command} {name}"));
                }
            });
            expected.push(commands);
        }
        let stream = merged(&mut model);
        let (mut found, mut open, mut select) = (Vec::new(), None, "");
        for command in &stream {
            match (command.as_str(), &mut open) {
                ("MULTI", _) => assert!(open.replace(Vec::new()).is_none(), "{stream:?}"),
                ("EXEC", _) => found.push(open.take().expect("EXEC follows MULTI")),
                (command, _) if command.starts_with("SELECT") => select = command,
                (command, Some(open)) => open.push(format!("{select} {command}")),
                (command, None) => found.push(vec![format!("{select} {command}")]),
            }
        }
        found.sort();
        expected.sort();
        assert_eq!(found, expected, "{stream:?}");
    }
}

#[test]
fn what_replicas_alone_are_told_is_a_part_of_its_transaction() {
    let publish = |model: &mut Model, shard: usize| {
        let parts = [&b"PUBLISH"[..]].into_iter();
        model.shards[shard].tell_replicas(0, 1, parts);
    };
    // Alone, beside a command of its shard, beside one of another, and with a step of two others.
    let mut model = Model::new(3);
    model.step(|model| publish(model, 0));
    model.step(|model| {
        publish(model, 0);
        model.set(0, 0, "a");
    });
    model.step(|model| {
        model.set(1, 0, "b");
        publish(model, 0);
    });
    model.step(|model| {
        model.set(1, 0, "c");
        model.set(2, 0, "d");
        publish(model, 0);
    });
    model.set(0, 0, "e");
    let commands = merged(&mut model).join(",");
    let expected = "SELECT 0,PUBLISH,MULTI,PUBLISH,SET a,EXEC,MULTI,SET b,PUBLISH,EXEC,\
                    MULTI,SET c,SET d,PUBLISH,EXEC,SET e";
    assert_eq!(commands, expected);
    let log = |shard: usize| {
        let mut model = Model::new(3);
        model.step(|model| {
            model.set(1, 0, "b");
            publish(model, 0);
        });
        String::from_utf8(model.shards[shard].recorded().to_vec()).unwrap()
    };
    assert!(log(0).is_empty() && !log(1).contains('#'), "{}", log(1));
}

#[test]
fn what_all_shards_record_alike_is_one_command_between_what_came_before_and_after() {
    let mut model = Model::new(3);
    model.step(|model| (0..3).for_each(|shard| model.flush(shard, 0, "x")));
    model.step(|model| {
        model.set(1, 0, "before");
        (0..3).for_each(|shard| model.flush(shard, 0, "y"));
        model.set(0, 0, "after");
        (0..3).for_each(|shard| model.flush(shard, 0, "z"));
        model.set(2, 0, "last");
    });
    let expected =
        "SELECT 0,FLUSHALL x,MULTI,SET before,FLUSHALL y,SET after,FLUSHALL z,SET last,EXEC";
    assert_eq!(merged(&mut model).join(","), expected);
    // With one shard there are no parts.
    let mut model = Model::new(1);
    model.flush(0, 0, "x");
    assert_eq!(merged(&mut model).join(","), "SELECT 0,FLUSHALL x");
}

#[test]
fn writes_keep_the_order_in_which_they_were_forwarded() {
    let (mut model, mut random) = (Model::new(3), Random::new(1));
    for number in 0..1000 {
        let shard = random.below(3) as usize;
        model.set(shard, 0, &number.to_string());
        model.hand_on(shard);
    }
    let expected: Vec<_> = (0..1000).map(|number| format!("SET {number}")).collect();
    assert_eq!(merged(&mut model)[1..], expected);
}

#[test]
fn a_transaction_is_one_lookup_at_any_width_and_each_pass_is_bounded() {
    const BUDGET: usize = 4096;
    for (shards, width) in [(2, 2), (128, 2), (128, 128)] {
        let mut model = Model::new(shards);
        for step in 0..200 {
            let parts = (0..width).map(|part| (step + part) % shards);
            model.step(|model| parts.for_each(|shard| model.set(shard, 0, "key")));
        }
        for shard in 0..shards {
            model.hand_on(shard);
        }
        while model.end.has_work() {
            let before = model.backlog.len();
            model.receive(BUDGET);
            assert!(model.backlog.len() - before < 2 * BUDGET as u64);
        }
        assert_eq!(model.end.progress().lookups, 200);
        assert_eq!(merged(&mut model).len(), 1 + 200 * (width + 2));
    }
}

#[test]
fn large_writes_reach_the_backlog_without_a_copy_by_the_control_core() {
    let (mut model, large) = (Model::new(2), "x".repeat(50_000));
    model.step(|model| (0..2).for_each(|shard| model.set(shard, shard as u32, &large)));
    model.set(1, 1, &large);
    let stream = merged(&mut model).join(",").replace(&large, "x");
    assert_eq!(stream, "MULTI,SELECT 0,SET x,SELECT 1,SET x,EXEC,SET x");
    assert!(model.backlog.copied < 100, "{}", model.backlog.copied);
}

#[test]
fn everything_that_is_not_merged_counts_against_the_limit() {
    let text = "x".repeat(2000);
    let records: [fn(&mut Model, &str); 3] = [
        |model, text| model.set(0, 0, text),
        |model, text| model.shards[0].tell_replicas(0, 1, [text.as_bytes()].into_iter()),
        |model, text| model.step(|model| (0..2).for_each(|shard| model.set(shard, 0, text))),
    ];
    for record in records {
        let (mut model, mut bytes) = (Model::new(2), 0);
        for _ in 0..2 * LIMIT / text.len() {
            record(&mut model, &text);
            assert!(model.hand_on(0) | model.hand_on(1));
            assert!(model.receive(usize::MAX) && !model.end.is_lost());
        }
        while !model.end.is_lost() && bytes <= LIMIT {
            record(&mut model, &text);
            model.hand_on(0);
            bytes += text.len();
        }
        assert!((LIMIT * 9 / 10..=LIMIT).contains(&bytes), "{bytes}");
    }
}

#[test]
fn random_histories_keep_order_databases_whole_steps_and_whole_cuts() {
    for seed in 0..300 {
        let mut random = Random::new(seed);
        let mut below = |n: usize| (random.next_u64() % n as u64) as usize;
        let shards = 1 + below(5);
        let mut model = Model::new(shards);
        // What each shard did, in order: database and key; which step a key belongs to.
        let mut did: Vec<Vec<(u32, String)>> = vec![Vec::new(); shards];
        let mut step_of = std::collections::HashMap::new();
        let mut cuts: Vec<Vec<usize>> = Vec::new();
        for number in 0..below(120) {
            let key = |shard: usize, at: usize| format!("{number}-{shard}-{at}");
            match below(10) {
                0..5 => {
                    let (shard, db) = (below(shards), below(3) as u32);
                    model.set(shard, db, &key(shard, 0));
                    did[shard].push((db, key(shard, 0)));
                }
                5..7 => {
                    let mut plan = Vec::new();
                    for shard in 0..shards {
                        for at in 0..below(3) {
                            plan.push((shard, below(3) as u32, key(shard, at)));
                        }
                    }
                    model.step(|model| {
                        for (shard, db, key) in &plan {
                            model.set(*shard, *db, key);
                        }
                    });
                    for (shard, db, key) in plan {
                        step_of.insert(key.clone(), number);
                        did[shard].push((db, key));
                    }
                }
                7..9 => {
                    model.hand_on(below(shards));
                }
                _ => {
                    let cut = cuts.len() as u64;
                    for (flow, effects) in model.flows.iter_mut().zip(&mut model.shards) {
                        flow.barrier(effects, cut);
                    }
                    cuts.push(did.iter().map(Vec::len).collect());
                }
            }
            while !model.receive(below(400)) && below(4) > 0 {
                assert!(model.end.has_work());
            }
        }
        let commands = merged(&mut model);
        let progress = model.end.progress();
        assert!(progress.has_passed(&progress.position()), "seed {seed}");
        let (mut db, mut multi, mut got) = (0, None, vec![Vec::new(); shards]);
        let mut passed = Vec::new();
        for (at, command) in commands.iter().enumerate() {
            while let Some((cut, _)) = model.barriers.get(passed.len()).filter(|cut| cut.1 == at) {
                passed.push((*cut, got.iter().map(Vec::len).collect::<Vec<_>>()));
            }
            match command.split_once(' ') {
                Some(("SELECT", number)) => db = number.parse().unwrap(),
                Some((_, key)) => {
                    let step = step_of.get(key);
                    assert!(multi.is_none() || multi == Some(step), "seed {seed}: {key}");
                    if multi == Some(None) {
                        panic!("seed {seed}: {key} is in no step");
                    }
                    let shard: usize = key.split('-').nth(1).unwrap().parse().unwrap();
                    got[shard].push((db, key.to_owned()));
                }
                None if command == "MULTI" => {
                    let inner = commands[at + 1..]
                        .iter()
                        .find_map(|next| next.strip_prefix("SET "));
                    multi = Some(inner.and_then(|key| step_of.get(key)));
                }
                None => multi = None,
            }
        }
        while passed.len() < model.barriers.len() {
            passed.push((passed.len() as u64, got.iter().map(Vec::len).collect()));
        }
        assert_eq!(got, did, "seed {seed}");
        let expected: Vec<_> = (0..).zip(cuts).collect();
        assert_eq!(passed, expected, "seed {seed}");
    }
}

#[test]
fn a_write_that_was_not_sent_holds_back_later_stamps() {
    for is_lost in [false, true] {
        let stamps = Stamps::default();
        let (mut flows, mut end) = flows(1, stamps.clone());
        end.set_limit(if is_lost { 1 } else { usize::MAX });
        let mut effects = Effects::default();
        effects.set_streamed(true);
        let mut is_merged = |effects: &mut Effects, has_writes| {
            flows[0].hand_on(effects);
            flows[0].cover(&stamps, has_writes, effects.is_in_unit());
            end.receive(&mut { usize::MAX }, drop);
            end.progress().received_below() == stamps.next()
        };
        assert!(effects.begin_unit());
        effects.record(0, &[b"SET", b"key", &[0; CHARGE_MIN]]);
        assert!(!is_merged(&mut effects, true), "the unit is open");
        effects.end_unit(None);
        assert_eq!(is_merged(&mut effects, false), !is_lost);
    }
}

#[test]
fn a_split_transaction_is_in_request_order_with_its_shares_joined() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        let shards = 2 + random.below(63) as usize;
        let (mut model, mut expected) = (Model::new(shards), Vec::new());
        model.split(|model| {
            for position in 0..2 + random.below(30) as u32 {
                let mut shares = vec![(vec!["MSET".to_owned()], Vec::new()); shards];
                let mut whole = "MSET".to_owned();
                for key in 0..=random.below(12) as u32 {
                    let limit = if random.below(20) == 0 { 30_000 } else { 120 };
                    let value = "v".repeat(1 + random.below(limit) as usize);
                    whole += &format!(" {key} {value}");
                    let (parts, keys) = &mut shares[random.below(shards as u64) as usize];
                    parts.extend([key.to_string(), value]);
                    keys.push(1 + 2 * key);
                }
                let (before, after) = (random.below(8) as usize, random.below(8) as usize);
                for (shard, (parts, keys)) in
                    shares.iter().enumerate().filter(|it| !it.1.1.is_empty())
                {
                    let effects = &mut model.shards[shard];
                    effects.set_position(position);
                    if shard == before {
                        effects.record_aside(0, &[b"DEL", b"expired"]);
                        whole.insert_str(0, "DEL expired,");
                    }
                    let parts: Vec<_> = parts.iter().map(String::as_bytes).collect();
                    effects.record_share(0, &parts, keys, &mut None);
                    if shard == after {
                        effects.record(0, &[b"LPOP", b"served"]);
                        whole += ",LPOP served";
                    }
                }
                expected.push(whole);
            }
        });
        for _ in 0..shards {
            model.hand_on(random.below(shards as u64) as usize);
        }
        let expected = format!("MULTI,SELECT 0,{},EXEC", expected.join(","));
        assert!(merged(&mut model).join(",") == expected, "seed {seed}");
    }
}

#[test]
fn a_rollback_and_an_inserted_part_keep_the_order_of_an_open_unit() {
    let mut model = Model::new(2);
    model.step(|model| {
        model.set(1, 0, "a");
        for shard in 0..2 {
            model.shards[shard].set_savepoint();
            model.set(shard, 1, "undone");
            assert!(model.shards[shard].insert_empty_part(Step::of(99, &[0, 1])));
            model.hand_on(shard);
            model.shards[shard].rollback_unit(0);
        }
        model.set(0, 0, "b");
        model.set(1, 0, "c");
    });
    assert_eq!(
        merged(&mut model).join(","),
        "MULTI,SELECT 0,SET a,SET b,SET c,EXEC"
    );
}
