//! Compresses values with zstd, and trains dictionaries for that on another thread.
//!
//! All shards share the current dictionary. From time to time they collect a new sample, and its dictionary is adopted if it does
//! clearly better on values that it was not trained on. An old one lives as long as values need it. None is ever persisted.

use std::cell::RefCell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use zstd::zstd_safe::{CCtx, CDict, DCtx, DDict, compress_bound};

use super::record::Medium;
use super::{Header, Record, Stats, Store, Tiers, lock, submit};
use slotwise_foundation::base::pool::{Fallback, Pool};
use slotwise_foundation::structures::entry::STUB_MAX;

/// The longest value that is compressed. It takes most of a millisecond.
pub const COMPRESSED_MAX: usize = 128 << 10;
const LEVEL: i32 = 3;
const DICTIONARY_BYTES: usize = 64 << 10;
/// The size of a sample, and the most that one value adds to it.
const SAMPLE_BYTES: usize = 1 << 20;
const SAMPLED_MAX: usize = 4096;
/// One in this many values of a sample is used for the comparison instead of the training.
const HELD_OUT: usize = 8;
/// A new dictionary must shrink the output to this percentage.
const ADOPTED_PERCENT: usize = 90;
/// The bytes that are compressed between two samples. It doubles with each dictionary that is not adopted.
const INTERVAL_BYTES: (i64, i64) = (16 << 20, 256 << 20);

static TRAINING: LazyLock<Pool> =
    LazyLock::new(|| Pool::new("dictionary", 1, Duration::from_secs(1), Fallback::Cancel));

thread_local! {
    static ENCODER: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECODER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

#[derive(Clone, Default)]
struct Dictionary {
    encoding: Option<Arc<CDict<'static>>>,
    decoding: Option<Arc<DDict<'static>>>,
}

impl Dictionary {
    fn compress(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let mut frame = Vec::with_capacity(compress_bound(bytes.len()));
        let result = ENCODER.with_borrow_mut(|encoder| match &self.encoding {
            Some(dictionary) => encoder.compress_using_cdict(&mut frame, bytes, dictionary),
            None => encoder.compress(&mut frame, bytes, LEVEL),
        });
        result.ok().map(|_| frame)
    }

    /// A dictionary for this sample, if it is clearly better.
    fn improved(&self, sample: Vec<Box<[u8]>>) -> Option<Dictionary> {
        let (held_out, training) = sample.split_at(sample.len() / HELD_OUT);
        let bytes = zstd::dict::from_samples(training, DICTIONARY_BYTES).ok()?;
        let new = Dictionary {
            encoding: Some(Arc::new(CDict::try_create(&bytes, LEVEL)?)),
            decoding: Some(Arc::new(DDict::try_create(&bytes)?)),
        };
        let size = |dictionary: &Dictionary| -> Option<usize> {
            held_out
                .iter()
                .map(|it| Some(dictionary.compress(it)?.len()))
                .sum()
        };
        (100 * size(&new)? <= ADOPTED_PERCENT * size(self)?).then_some(new)
    }
}

/// The value of a frame, which has `length` bytes.
pub(super) fn decompress(
    dictionary: Option<&DDict<'static>>,
    frame: &[u8],
    length: usize,
) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(length);
    let result = DECODER.with_borrow_mut(|decoder| match dictionary {
        Some(dictionary) => decoder.decompress_using_ddict(&mut bytes, frame, dictionary),
        None => decoder.decompress(&mut bytes, frame),
    });
    assert_eq!(result, Ok(length), "a frame in memory is intact");
    bytes
}

/// The current dictionary, and the sample for the next one.
#[derive(Default)]
pub(super) struct Trainer {
    state: Mutex<TrainerState>,
    /// The number of dictionaries so far.
    generation: AtomicU64,
    bytes_until_sample: AtomicI64,
    is_training: AtomicBool,
}

#[derive(Default)]
struct TrainerState {
    current: Dictionary,
    sample: Vec<Box<[u8]>>,
    sample_bytes: usize,
    interval_bytes: i64,
}

/// Ends a training, even one that was cancelled for lack of a thread.
struct Training(Arc<Trainer>);

impl Drop for Training {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.interval_bytes = (2 * state.interval_bytes).clamp(INTERVAL_BYTES.0, INTERVAL_BYTES.1);
        self.0
            .bytes_until_sample
            .store(state.interval_bytes, Relaxed);
        self.0.is_training.store(false, Relaxed);
    }
}

impl Trainer {
    fn offer(self: &Arc<Self>, bytes: &[u8]) {
        if self
            .bytes_until_sample
            .fetch_sub(bytes.len() as i64, Relaxed)
            > 0
        {
            return;
        }
        let Some(mut state) = self
            .state
            .try_lock()
            .ok()
            .filter(|_| !self.is_training.load(Relaxed))
        else {
            return;
        };
        let part = &bytes[..bytes.len().min(SAMPLED_MAX)];
        state.sample.push(part.into());
        state.sample_bytes += part.len() + size_of::<Box<[u8]>>();
        if state.sample_bytes < SAMPLE_BYTES {
            return;
        }
        state.sample_bytes = 0;
        let (sample, current) = (std::mem::take(&mut state.sample), state.current.clone());
        self.is_training.store(true, Relaxed);
        drop(state);
        let training = Training(self.clone());
        submit(&TRAINING, move || {
            if let Some(new) = current.improved(sample) {
                let mut state = lock(&training.0.state);
                (state.current, state.interval_bytes) = (new, 0);
                training.0.generation.fetch_add(1, Relaxed);
            }
            drop(training);
        });
    }
}

impl Tiers {
    /// The number of dictionaries that have been adopted.
    pub fn dictionaries(&self) -> u64 {
        self.trainer.generation.load(Relaxed)
    }

    /// Whether the first dictionary is being trained, which is worth waiting for.
    pub fn awaits_dictionary(&self) -> bool {
        self.trainer.is_training.load(Relaxed) && lock(&self.trainer.state).interval_bytes == 0
    }
}

/// One shard's access to the compressed tier.
pub struct Compressor {
    trainer: Arc<Trainer>,
    generation: u64,
    dictionary: Dictionary,
    store: Arc<Store>,
}

impl Compressor {
    /// Its values are counted in `stats`.
    pub fn new(tiers: &Tiers, stats: Arc<Stats>) -> Self {
        Compressor {
            trainer: tiers.trainer.clone(),
            generation: 0,
            dictionary: Dictionary::default(),
            store: Store::new(Medium::Compressed(None), stats),
        }
    }

    /// Compresses a value, unless its stub would be longer than `stub_max`.
    pub fn compress(&mut self, header: Header, bytes: &[u8], stub_max: usize) -> Option<Record> {
        self.trainer.offer(bytes);
        let generation = self.trainer.generation.load(Relaxed);
        if std::mem::replace(&mut self.generation, generation) != generation {
            self.dictionary = lock(&self.trainer.state).current.clone();
            self.store = Store::new(
                Medium::Compressed(self.dictionary.decoding.clone()),
                self.store.stats.clone(),
            );
        }
        let record = Record::new(
            self.store.clone(),
            header,
            &self.dictionary.compress(bytes)?,
        );
        (record.stub.len() <= stub_max.min(STUB_MAX)).then_some(record)
    }
}
