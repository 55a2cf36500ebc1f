//! The flow of a shard's effects to the merge under loom, with a ring that overflows.
//!
//! `flow.rs` is the server's own file. The merge orders blocks by stamp, so it must get every block that was sent below the
//! stamp that `collect` returns: otherwise a later write of another shard would overtake an acknowledged one.
#![cfg(loom)]
#![allow(unsafe_code)]

#[path = "../../../src/effect/block.rs"]
#[allow(dead_code)]
mod block;
#[path = "../../../src/mesh/flow.rs"]
#[allow(dead_code)]
mod flow;
#[path = "../../../src/mesh/ring.rs"]
#[allow(dead_code)]
mod ring;
#[path = "../../../src/mesh/sync.rs"]
#[allow(dead_code, unused_imports)]
mod sync;

/// Replaces the server's recorder of effects: a write is one byte.
mod effect {
    pub use crate::block::Block;

    pub struct Effects(pub Option<u8>);

    impl Effects {
        pub fn has_to_hand_on(&self) -> bool {
            self.0.is_some()
        }

        pub fn hand_on(&mut self, block: &mut Block) {
            block.bytes.extend(self.0.take());
        }
    }
}

use effect::{Block, Effects};
use flow::{Flow, FlowEnd, Stamps, collect, flow};

/// Two shards that one client writes to, one write after the other. Writes are numbered from 0.
struct Client {
    shards: [Flow; 2],
    writes: u8,
}

impl Client {
    fn write(&mut self, shard: usize) {
        self.shards[shard].hand_on(&mut Effects(Some(self.writes)));
        self.writes += 1;
    }
}

/// Merges by stamp, as `replication/merge.rs` does with effects of single shards.
struct Merge {
    ends: [FlowEnd; 2],
    waiting: Vec<Block>,
    stream: Vec<u8>,
}

impl Merge {
    fn run(&mut self) {
        let below = collect(&mut self.ends, |_, block| self.waiting.push(block));
        self.waiting.sort_by_key(|block| block.stamp);
        let ready = self.waiting.partition_point(|block| block.stamp < below);
        let blocks = self.waiting.drain(..ready);
        self.stream.extend(blocks.flat_map(|block| block.bytes));
    }
}

/// Writes to the shards `before`, then to those of `during` while the merge runs. The stream must have the client's order.
fn check(before: &'static [usize], during: &'static [usize]) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(move || {
        let stamps = Stamps::default();
        let (first, second) = (flow(1 << 20, stamps.clone()), flow(1 << 20, stamps));
        let mut client = Client {
            shards: [first.0, second.0],
            writes: 0,
        };
        let mut merge = Merge {
            ends: [first.1, second.1],
            waiting: Vec::new(),
            stream: Vec::new(),
        };
        before.iter().for_each(|shard| client.write(*shard));
        let writer = loom::thread::spawn(move || {
            during.iter().for_each(|shard| client.write(*shard));
            client
        });
        merge.run();
        assert!(merge.stream.len() >= before.len(), "{:?}", merge.stream);
        let client = writer.join().unwrap();
        merge.run();
        assert_eq!(merge.stream, Vec::from_iter(0..client.writes));
    });
}

#[test]
fn a_block_that_found_the_ring_full_is_not_overtaken_by_another_shard() {
    check(&[0, 0, 1], &[0]);
}

#[test]
fn a_write_to_a_full_ring_does_not_overtake_an_earlier_one_of_another_shard() {
    check(&[0, 0, 1, 0], &[]);
}

#[test]
fn blocks_keep_their_order_while_the_ring_fills_and_is_emptied() {
    check(&[0], &[0, 0, 1, 0]);
}
