//! The order of the replication stream under loom. `sequencer.rs` is the server's own file.
#![cfg(loom)]

#[path = "../../../src/shard/mesh/sequencer.rs"]
#[allow(dead_code)]
mod sequencer;
#[path = "../../../src/shard/mesh/sync.rs"]
#[allow(dead_code, unused_imports)]
mod sync;

use loom::thread::spawn;
use sequencer::{Assembly, Consumer, Producer, Stamps, sequencer};

/// A write is one letter.
impl Assembly for String {
    type Message = String;

    fn finish(self) -> String {
        self
    }
}

fn check<const N: usize>(model: fn([Producer<String>; N], Consumer<String>)) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(move || {
        let (producers, consumer) = sequencer(N, Stamps::default());
        model(producers.try_into().ok().unwrap(), consumer);
    });
}

fn receive(consumer: &mut Consumer<String>, mut budget: usize) -> String {
    let mut stream = String::new();
    consumer.receive(&mut budget, |message| {
        stream += &message;
        1
    });
    stream
}

#[test]
fn consecutive_writes_to_different_shards_keep_their_order() {
    check(|[mut first, mut second], mut consumer| {
        let client = spawn(move || {
            first.send("a".into());
            second.send("b".into());
            first.send("c".into());
        });
        let mut stream = [9, 0, 1]
            .map(|budget| receive(&mut consumer, budget))
            .concat();
        assert!(consumer.received_below() <= stream.len() as u64);
        client.join().unwrap();
        assert_eq!(consumer.has_work(), stream.len() < 3);
        stream += &receive(&mut consumer, 9);
        assert_eq!(stream, "abc");
    });
}

#[test]
fn a_preempted_producer_does_not_hide_an_acknowledged_write() {
    check(|[mut first, mut second], mut consumer| {
        let other = spawn(move || first.send("x".into()));
        second.send("a".into());
        second.send("b".into());
        let mut stream = receive(&mut consumer, 9);
        assert_eq!(stream.replace('x', ""), "ab");
        other.join().unwrap();
        stream += &receive(&mut consumer, 9);
        assert_eq!((stream.len(), consumer.received_below()), (3, 3));
    });
}

#[test]
fn overlapping_transactions_are_whole_and_keep_each_shards_order() {
    check(|[mut first, mut both, mut second], mut consumer| {
        second.join(2, 2, |it| it.push('U'));
        second.send("c".into());
        let other = spawn(move || {
            first.send("a".into());
            first.join(1, 2, |it| it.push('T'));
        });
        both.join(1, 2, |it| it.push('T'));
        both.send("b".into());
        both.join(2, 2, |it| it.push('U'));
        both.send("d".into());
        let position = consumer.position();
        let mut stream = receive(&mut consumer, 9);
        assert!(!consumer.has_passed(&position) || stream.ends_with('d'));
        other.join().unwrap();
        stream += &receive(&mut consumer, 9);
        assert_eq!(stream, "aTTbUUcd");
        assert!(consumer.has_passed(&position));
    });
}
