//! RANDOMKEY for a client that may not see all keys.
//!
//! Drawing keys until one is permitted would not end if there is none, and could not tell that from a rare one. So the search has
//! rounds. In each, every shard examines a sample of consecutive keys from a random position on. The samples grow from round to round,
//! until one contains a permitted key or all of them cover their whole shards. The work is therefore proportional to the number of
//! keys per permitted key, and it yields like any other query.

use slotwise_dispatch::query::{Origin, Outcome, Phase, Reader, Slice, Task};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::slot::{SLOTS, key_slot};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;

use super::scan::{first_of_next, walk};

/// The keys that each shard examines in the first round.
const FIRST_SAMPLE_KEYS: u64 = 64;
/// The factor by which the samples grow from round to round.
const GROWTH: u64 = 8;
/// The keys that a shard examines between two looks at the clock.
const STEP_KEYS: u64 = 256;

/// One round of the search.
#[derive(Clone)]
struct Round {
    db: usize,
    reader: Reader,
    /// The number of keys that each shard examines.
    sample_keys: u64,
    /// A random number, which chooses among the shards that have found a key.
    choice: u64,
}

/// What one shard has found in a round.
#[derive(Default)]
struct Sample {
    /// One of the permitted keys, each of which had the same chance.
    key: Option<Box<[u8]>>,
    examined: u64,
    permitted: u64,
    /// An estimate of the permitted keys in the whole shard.
    weight: u64,
    /// The sample covers the whole shard.
    is_complete: bool,
}

/// One shard's part of a round.
struct Sampling {
    round: Round,
    /// The SCAN cursor at which it continues, once it has begun.
    cursor: Option<u64>,
    /// It has begun at a random position, and has not yet continued at the shard's first key.
    may_wrap: bool,
    sample: Sample,
}

pub(super) fn begin(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    Ok(search(Round {
        db: args.db(),
        reader: origin.reader.clone(),
        sample_keys: FIRST_SAMPLE_KEYS,
        choice: origin.shard.random.next_u64(),
    }))
}

fn search(round: Round) -> Phase {
    let shared = round.clone();
    let make = move || Sampling {
        round: shared.clone(),
        cursor: None,
        may_wrap: false,
        sample: Sample::default(),
    };
    Phase::scatter_locally(make, move |samples, _, reply| {
        let is_last = samples.iter().all(|sample| sample.is_complete);
        match choose(&samples, round.choice) {
            Some(key) => reply.bulk(key),
            None if is_last => reply.null(),
            None => {
                return Ok(search(Round {
                    sample_keys: round.sample_keys.saturating_mul(GROWTH),
                    ..round
                }));
            }
        }
        Ok(Phase::DONE)
    })
}

/// Chooses the key of one sample, with a probability proportional to the sample's weight.
fn choose(samples: &[Sample], choice: u64) -> Option<&[u8]> {
    let total_weight: u64 = samples.iter().map(|sample| sample.weight).sum();
    let mut rank = choice.checked_rem(total_weight)?;
    for sample in samples {
        if rank < sample.weight {
            return sample.key.as_deref();
        }
        rank -= sample.weight;
    }
    unreachable!("a rank below the total weight belongs to some sample")
}

impl Sampling {
    /// Returns the first cursor. A shard that fits into the sample is examined from its first key to its last.
    fn start(&mut self, shard: &mut Shard) -> u64 {
        let db = self.round.db;
        if shard.keyspace.visible_keys(db) as u64 <= self.round.sample_keys {
            self.sample.is_complete = true;
            return shard.index as u64;
        }
        self.may_wrap = true;
        // The slot of a random key is chosen in proportion to its size.
        let entry = shard.keyspace.random_visible(db, &mut shard.random);
        let slot = key_slot(entry.expect("the shard has keys").key());
        let bucket = shard.random.next_u64() / SLOTS as u64;
        bucket * SLOTS as u64 + u64::from(slot)
    }

    /// Examines some keys from `cursor` on, and returns the next cursor, or `None` if the sample is finished.
    fn step(&mut self, shard: &Shard, cursor: u64, random: &mut Random) -> Option<u64> {
        let round = &self.round;
        let sample = &mut self.sample;
        let count = round.sample_keys.min(STEP_KEYS);
        let (next, examined) = walk(shard, round.db, cursor, count, |entry| {
            if round.reader.may_see(entry.key()) && !shard.is_due(entry) {
                // This is reservoir sampling with a reservoir of one key.
                sample.permitted += 1;
                if random.below(sample.permitted) == 0 {
                    sample.key = Some(entry.key().into());
                }
            }
        });
        sample.examined += examined;
        if !sample.is_complete && sample.examined >= round.sample_keys {
            None
        } else if next == first_of_next(shard) {
            std::mem::take(&mut self.may_wrap).then_some(shard.index as u64)
        } else {
            Some(next)
        }
    }
}

impl Task for Sampling {
    type Output = Sample;

    fn run(&mut self, shard: &mut Shard, slice: &Slice) -> Result<Option<Sample>, ErrorReply> {
        let mut cursor = self.cursor.unwrap_or_else(|| self.start(shard));
        let mut random = Random::new(shard.random.next_u64());
        while let Some(next) = self.step(shard, cursor, &mut random) {
            cursor = next;
            if slice.is_over() {
                self.cursor = Some(cursor);
                return Ok(None);
            }
        }
        let mut sample = std::mem::take(&mut self.sample);
        let keys = shard.keyspace.visible_keys(self.round.db) as u64;
        let estimate = sample.permitted.saturating_mul(keys) / sample.examined.max(1);
        sample.weight = estimate.max(sample.permitted);
        Ok(Some(sample))
    }
}
