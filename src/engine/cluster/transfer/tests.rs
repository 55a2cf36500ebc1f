//! An export from one shard to another, under random writes.

use std::sync::Mutex;

use super::*;
use slotwise_cluster::SlotSet;
use slotwise_cluster::migration::transfer::{Outbox, Report, Signals, Way, lock};
use slotwise_cluster::migration::{Event, Ticket};
use slotwise_commands::digest_of;
use slotwise_dispatch::harness::Harness;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::seeds::{Seed, seeds};
use slotwise_store::keyspace::{Peer, built_in_modules};

/// Collects reports instead of sending them.
#[derive(Default)]
struct Recorder(std::sync::Mutex<Vec<Report>>);

impl Signals for Recorder {
    fn report(&self, report: Report) {
        self.0.lock().unwrap().push(report);
    }

    fn wake_cores(&self) {}
}

struct Pair {
    source: Harness,
    target: Harness,
    export: Arc<Transfer>,
    import: Arc<Transfer>,
    outbox: Arc<Outbox>,
    recorder: Arc<Recorder>,
}

impl Pair {
    fn begin(mut source: Harness, to_valkey: bool) -> Pair {
        let slots: SlotSet = [b"a", b"b", b"c"]
            .iter()
            .map(|tag| key_slot(*tag))
            .collect();
        let (recorder, outbox) = (Arc::new(Recorder::default()), Arc::new(Outbox::default()));
        let signals: Arc<dyn Signals> = recorder.clone();
        let transfer = |way| Arc::new(Transfer::new(Ticket(1), slots.clone(), way, 1, &signals));
        let peer = Peer {
            is_valkey: to_valkey,
            has_arrays: !to_valkey,
            modules: built_in_modules(),
        };
        let export = transfer(Way::Export {
            budget_bytes: None,
            definitions_to: None,
            outbox: Mutex::new(outbox.clone()),
            peer: Arc::new(peer.into()),
        });
        source.shards[0].begin_transfer(export.clone());
        Pair {
            source,
            target: Harness::new(1),
            export,
            import: transfer(Way::Import {
                keeps_functions: false,
            }),
            outbox,
            recorder,
        }
    }

    /// One step of the source, whose output the target applies.
    fn step(&mut self) {
        forward(&mut self.source.shards[0]);
        self.source.shards[0].step_transfers();
        let progress = self.export.progress();
        if progress.bytes == progress.offset {
            return;
        }
        let chunks = self.outbox.take(usize::MAX);
        let sizes = chunks.iter().map(|(cargo, bytes)| (*cargo, bytes.len()));
        self.outbox.sent(sizes, &*self.recorder);
        let mut batch = Batch {
            transfer: self.import.clone(),
            bytes: chunks.into_iter().flat_map(|(_, bytes)| bytes).collect(),
            decoded: None,
        };
        apply(&mut self.target.shards[0], &mut batch).unwrap();
    }

    fn events(&self) -> Vec<Event> {
        let reports = lock(&self.recorder.0);
        let event = |report: &Report| match report {
            Report::Event(_, event) => Some(event.clone()),
            _ => None,
        };
        reports.iter().filter_map(event).collect()
    }
}

fn random_write(random: &mut Random) -> String {
    let tag = ["a", "b", "c"][random.below(3) as usize];
    let (n, m, big) = (random.below(3000), random.below(3000), random.below(2));
    match random.below(11) {
        0 => format!("SET {{{tag}}}{n} {m} PXAT 4000000000000"),
        1 => format!("APPEND {{{tag}}}{n} {m}"),
        2 => format!("DEL {{{tag}}}{n} {{{tag}}}{m}"),
        3 => format!("RENAME {{{tag}}}{n} {{{tag}}}{m}"),
        4 => format!("MSET {{{tag}}}{n} x {{{tag}}}{m} y"),
        5 => format!("RPUSH {{{tag}}}list{big} {n}"),
        6 => format!("LMOVE {{{tag}}}list0 {{{tag}}}list1 LEFT RIGHT"),
        7 => format!("HINCRBY {{{tag}}}hash {n} 1"),
        8 => format!("SPOP {{{tag}}}set"),
        9 => format!("COPY {{{tag}}}set {{{tag}}}copy{big} REPLACE"),
        _ => format!("INCR {{{tag}}}counter"),
    }
}

#[test]
fn the_target_ends_with_the_data_of_the_source_whatever_is_written_meanwhile() {
    for seed in seeds(6) {
        let _seed = Seed(seed);
        let (mut source, mut random) = (Harness::new(1), Random::new(seed));
        let (value, numbers) = (
            "v".repeat(200),
            (0..1500).map(|n| format!("{n} {n} ")).collect::<String>(),
        );
        for tag in ["a", "b", "c"] {
            let pairs: String = (0..3000)
                .map(|n| format!("{{{tag}}}{n} {value} "))
                .collect();
            source.line(format!("MSET {pairs}").trim_end());
            for (command, key) in [
                ("RPUSH", "list0"),
                ("RPUSH", "list1"),
                ("HSET", "hash"),
                ("SADD", "set"),
            ] {
                source.line(format!("{command} {{{tag}}}{key} {numbers}").trim_end());
            }
        }
        let mut pair = Pair::begin(source, false);
        let mut steps_left = 20;
        for _ in 0..5000 {
            if !pair.export.progress().needs_quiet {
                for _ in 0..random.below(40) {
                    pair.source.line(&random_write(&mut random));
                }
            }
            pair.step();
            steps_left -= pair.events().len();
            if steps_left == 0 {
                break;
            }
        }
        assert_eq!(pair.events(), [Event::Copied]);
        pair.export.seal();
        pair.step();
        assert_eq!(pair.events(), [Event::Copied, Event::Sealed]);
        assert_eq!(
            digest_of(&pair.source.keyspaces()).unwrap(),
            digest_of(&pair.target.keyspaces()).unwrap()
        );
        assert!(pair.target.shards[0].keyspace.db(0).keys() > 5000);
        assert_eq!(pair.export.progress().backlog, 0);
        pair.export.stop();
        pair.step();
        assert!(
            pair.source.shards[0].watched.is_empty() && pair.source.shards[0].transfers.is_empty()
        );
    }
}

#[test]
fn other_slots_are_neither_sent_nor_accepted() {
    let mut pair = Pair::begin(Harness::new(1), false);
    pair.step();
    pair.source.line("SET {d}1 x");
    pair.step();
    assert_eq!(pair.target.line("DBSIZE"), pair.target.line("EXISTS {d}1"));
    for command in [
        &["SET", "{d}1", "x"][..],
        &["RENAME", "{a}1", "{d}1"],
        &["FLUSHALL"],
        &["GET", "a"],
    ] {
        let mut batch = Batch {
            transfer: pair.import.clone(),
            bytes: Vec::new(),
            decoded: None,
        };
        let parts: Vec<&[u8]> = command.iter().map(|part| part.as_bytes()).collect();
        slotwise_foundation::resp::request::write_command(&mut batch.bytes, &parts);
        let error = apply(&mut pair.target.shards[0], &mut batch).unwrap_err();
        assert!(
            error.contains("only writes to the migrating slots"),
            "{error}"
        );
    }
}

#[test]
fn a_flush_fails_the_export() {
    let mut pair = Pair::begin(Harness::new(1), false);
    pair.source.line("FLUSHALL");
    pair.export.seal();
    pair.step();
    assert_eq!(
        pair.events(),
        [Event::Failed("Data was flushed".to_owned())]
    );
}

#[test]
fn a_newer_stream_needs_redis_8_8() {
    let mut source = Harness::new(1);
    source.caller.client = 1; // client 0 replays a log
    source.line("XADD s IDMP producer 1 * field value");
    let entry = source.shards[0].keyspace.entries(0).next().unwrap();
    for has_arrays in [false, true] {
        let peer = Peer {
            has_arrays,
            ..Peer::default()
        };
        assert_eq!(
            entry.boxed().unwrap().unsupported_by(&peer).is_none(),
            has_arrays
        );
    }
}

#[test]
fn a_value_that_valkey_would_truncate_fails_the_export() {
    let mut source = Harness::new(1);
    source.caller.client = 1; // client 0 replays a log
    source.line("XADD {a}s IDMP producer 1 * field value");
    assert_eq!(source.line("XLEN {a}s"), ":1\r\n");
    let mut pair = Pair::begin(source, true);
    (0..3).for_each(|_| pair.step());
    let events = pair.events();
    assert!(
        matches!(&events[..], [Event::Failed(reason)] if reason.contains("idempotent")),
        "{events:?}"
    );
}

#[test]
fn a_forwarded_write_that_the_target_cannot_store_fails_the_export() {
    let mut pair = Pair::begin(Harness::new(1), true);
    (0..3).for_each(|_| pair.step());
    pair.source.caller.client = 1; // client 0 replays a log
    pair.source.line("XADD {a}s IDMP producer 1 * field value");
    forward(&mut pair.source.shards[0]);
    let events = pair.events();
    assert!(
        matches!(events.last(), Some(Event::Failed(reason)) if reason.contains("idempotent")),
        "{events:?}"
    );
}

#[test]
#[should_panic(expected = "incr has written to a sealed slot")]
fn after_the_seal_only_the_server_may_change_an_exported_slot() {
    let mut pair = Pair::begin(Harness::new(1), false);
    (0..3).for_each(|_| pair.step());
    pair.export.seal();
    pair.step();
    pair.source.line("SET {other}key 1");
    pair.source.shards[0]
        .effects
        .record_aside(0, &[b"DEL", b"{a}expired"]);
    pair.step();
    pair.source.line("INCR {a}counter");
    pair.step();
}
