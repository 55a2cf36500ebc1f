//! Operations with long strings, whose lengths lie on both sides of each threshold on their way into and out of the server.
//!
//! Each sequence has keys of its own, so every reply is known in advance. The writes follow the reads in the same pipeline, and the
//! simulated sockets are small. So a key usually changes while a reply that is sent from its memory is still waiting.

use crate::net::{LONG_MIN, LongStreak};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::resp::INSERTED_MIN;

use super::workload::{Meaning, Op, Workload};
use super::{check_seeds, one_in, pick, simulate_workload};

/// From 8 KB on, a request borrows a parked shard. The last two are the size of an output block, and a length at which the rest of any argument is received directly.
const THRESHOLDS: [usize; 8] = [
    INSERTED_MIN,
    INSERTED_MIN,
    INSERTED_MIN,
    8 << 10,
    LONG_MIN,
    LongStreak::REQUEST_BYTES_MIN,
    64 << 10,
    132 << 10,
];

/// A string whose bytes tell which string it is, and where in it they stand.
fn long_string(random: &mut Random, length: usize) -> Vec<u8> {
    let first = random.below(26) as usize;
    let letters = (0..length).map(|at| b'a' + ((first + at / 7) % 26) as u8);
    letters.collect()
}

fn length_near_a_threshold(random: &mut Random) -> usize {
    pick(random, &THRESHOLDS) - random.below(2) as usize
}

fn request(words: &[&[u8]], meaning: Meaning) -> Op {
    Op::new(words.iter().map(|word| word.to_vec()).collect(), meaning)
}

impl Workload {
    /// Stores a long string, and then reads and changes it in turns.
    fn read_and_change(&mut self, random: &mut Random) -> Vec<Op> {
        let key = self.private_key().into_bytes();
        let other_key = self.private_key().into_bytes();
        let length = length_near_a_threshold(random);
        let mut value = long_string(random, length);
        let mut ops = vec![request(
            &[b"MSET", &key, &value, &other_key, b"short"],
            Meaning::Nothing,
        )];
        for _ in 0..2 {
            let is_value = Meaning::Equals(value.clone());
            ops.push(match random.below(4) {
                0 => request(&[b"GET", &key], is_value),
                1 => request(&[b"GETEX", &key, b"PERSIST"], is_value),
                2 => request(&[b"GETRANGE", &key, b"0", b"-1"], is_value),
                _ => {
                    let is_short = Meaning::Equals(b"short".to_vec());
                    let elements = vec![is_value.clone(), is_short, is_value];
                    request(&[b"MGET", &key, &other_key, &key], Meaning::Each(elements))
                }
            });
            ops.push(match random.below(3) {
                0 => {
                    let token = self.token();
                    value.extend_from_slice(&token);
                    request(&[b"APPEND", &key, &token], Meaning::Nothing)
                }
                1 => {
                    let offset = random.below(value.len() as u64) as usize;
                    value[offset] = b'!';
                    let offset = offset.to_string();
                    request(
                        &[b"SETRANGE", &key, offset.as_bytes(), b"!"],
                        Meaning::Nothing,
                    )
                }
                _ => {
                    let old = std::mem::replace(&mut value, long_string(random, length));
                    request(&[b"SET", &key, &value, b"GET"], Meaning::Equals(old))
                }
            });
        }
        ops.push(request(&[b"GETDEL", &key], Meaning::Equals(value)));
        // A long command lets other clients run.
        ops.iter_mut().for_each(|op| op.yields = true);
        match one_in(random, 3) {
            true => vec![Op::exec(ops)],
            false => ops,
        }
    }

    /// A long request whose reply shows what has arrived.
    fn echo_long(&mut self, random: &mut Random) -> Vec<Op> {
        let length = LongStreak::REQUEST_BYTES_MIN + pick(random, &[0, 1, 30_000]);
        let value = long_string(random, length);
        vec![request(&[b"ECHO", &value], Meaning::Equals(value.clone()))]
    }

    /// Replaces most operations by those of this file. In some runs the clients send nothing but long requests.
    fn focus_on_long_values(&mut self, random: &mut Random) {
        self.generators.retain(|_| one_in(random, 8));
        self.depth_max = 2;
        if one_in(random, 4) {
            self.generators = vec![Self::echo_long; 8];
        }
        self.generators.push(Self::read_and_change);
    }
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn a_write_never_changes_an_unsent_reply() {
    check_seeds(40, |seed| {
        let configure = |config: &mut slotwise_foundation::config::Config| {
            // A refused write would make the expected replies wrong.
            config.maxmemory = 0;
            config.busy_reply_threshold_ms = 5000;
            // The checks of keyspace events know only the keys of the other workloads.
            config.notify_keyspace_events = 0;
            config.in_flight_memory_limit = [0, 0, 100_000][seed as usize % 3];
        };
        simulate_workload(seed, configure, Workload::focus_on_long_values)
    });
}
