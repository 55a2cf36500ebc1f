//! The CPU time to find a key's hash slot, with the server's CRC-16 and with the `crc16` crate.
//!
//! `cargo bench --bench slot_hash` prints a table. With the arguments `server LENGTH` or `crate LENGTH`, it hashes a million keys
//! with one of them, for counting instructions with `perf stat` or cachegrind.

use std::hint::black_box;

use slotwise_foundation::base::slot::{SLOTS, Slot, hash_tag, key_slot};
use slotwise_foundation::base::sys::thread_cpu_ns;

const KEYS: usize = 1000;
const PASSES: usize = 1000;
const ROUNDS: usize = 7;

fn slot_by_crate(key: &[u8]) -> Slot {
    crc16::State::<crc16::XMODEM>::calculate(hash_tag(key)) % SLOTS as Slot
}

fn keys(length: usize) -> Vec<Vec<u8>> {
    let digits = length.saturating_sub(4);
    (0..KEYS)
        .map(|number| format!("key:{number:0digits$}").into_bytes())
        .collect()
}

/// Nanoseconds per key.
fn measure(keys: &[Vec<u8>], slot_of: impl Fn(&[u8]) -> Slot) -> f64 {
    let start = thread_cpu_ns();
    for _ in 0..PASSES {
        for key in keys {
            black_box(slot_of(black_box(key)));
        }
    }
    (thread_cpu_ns() - start) as f64 / (KEYS * PASSES) as f64
}

fn main() {
    let arguments: Vec<String> = std::env::args()
        .skip(1)
        .filter(|it| it != "--bench")
        .collect();
    if let [name, length] = &arguments[..] {
        let keys = keys(length.parse().expect("the length is a number"));
        let time = match name.as_str() {
            "server" => measure(&keys, key_slot),
            "crate" => measure(&keys, slot_by_crate),
            _ => panic!("expected `server` or `crate`"),
        };
        return println!("{time:.1} ns");
    }
    println!("| Key bytes | Server, ns | crc16 crate, ns |\n|--:|--:|--:|");
    for length in [8, 16, 24, 40, 64, 128] {
        let (keys, mut server, mut library) = (keys(length), f64::MAX, f64::MAX);
        assert!(keys.iter().all(|key| key_slot(key) == slot_by_crate(key)));
        for _ in 0..ROUNDS {
            server = server.min(measure(&keys, key_slot));
            library = library.min(measure(&keys, slot_by_crate));
        }
        println!("| {length} | {server:.1} | {library:.1} |");
    }
}
