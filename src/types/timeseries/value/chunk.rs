//! A chunk: samples with increasing timestamps, in one of Redis's two encodings.
//!
//! An uncompressed chunk has two words per sample. A compressed one uses the Gorilla encoding, lowest bit first. Its first sample is in
//! the header, and each further one is:
//!
//! ```text
//!   time  = n one bits, a zero bit if n < 6, and the change of the interval in DELTA_WIDTHS[n] bits
//!   value = 0                                        unchanged
//!         | 1 0 xor                                  within the previous window
//!         | 1 1 leading-zeros(5) width-1(6) xor      with a new window
//! ```

use slotwise_foundation::base::relocate::Relocator;
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::structures::table::prefetch;

const DELTA_WIDTHS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];
/// The bits that describe a new window.
const WINDOW_BITS: u32 = 11;
/// Bounds the time to decode a chunk, whatever its size in bytes. One of the default size cannot have more.
const SAMPLES_MAX: u32 = 16_385;

/// A value at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Unix milliseconds, never negative.
    pub time: i64,
    /// It may be NaN.
    pub value: f64,
}

wire_struct!(Sample { time, value });

/// The state of the encoder or decoder after a sample.
#[derive(Clone, Copy, Debug, Default)]
pub struct ChunkState {
    /// That sample.
    pub last: Sample,
    /// The time since the one before it.
    pub interval: i64,
    /// Bits used so far.
    pub bits: u32,
    /// The leading and trailing zeros around the window of changing value bits.
    pub window: (u8, u8),
}

/// What is needed to encode the last value again, as a counter does many times per millisecond.
#[derive(Clone, Copy, Debug, Default)]
struct BeforeValue {
    value: f64,
    /// Zero if unknown.
    bits: u32,
    window: (u8, u8),
}

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct Chunk {
    /// The bits beyond `state.bits` are zero.
    words: Vec<u64>,
    first: Sample,
    state: ChunkState,
    before_value: BeforeValue,
    len: u32,
    is_compressed: bool,
}

/// Some bits and their number.
type Field = (u64, u32);

fn low_bits(word: u64, width: u32) -> u64 {
    word & u64::MAX.checked_shr(64 - width).unwrap_or(0)
}

fn encode_interval(change: i64) -> [Field; 2] {
    if change == 0 {
        return [(0, 1), (0, 0)];
    }
    let needed = 65 - (change ^ change >> 63).leading_zeros();
    let ones = DELTA_WIDTHS.iter().filter(|it| **it < needed).count();
    let width = DELTA_WIDTHS[ones];
    [
        ((1 << ones) - 1, 6.min(ones as u32 + 1)),
        (low_bits(change as u64, width), width),
    ]
}

/// Updates `window` if a new one is needed or shorter.
fn encode_value(old: f64, new: f64, window: &mut (u8, u8)) -> [Field; 2] {
    let xor = old.to_bits() ^ new.to_bits();
    if xor == 0 {
        return [(0, 1), (0, 0)];
    }
    let (leading, trailing) = (xor.leading_zeros().min(31), xor.trailing_zeros());
    let (old_leading, old_trailing) = (u32::from(window.0), u32::from(window.1));
    let (width, old_width) = (64 - leading - trailing, 64 - old_leading - old_trailing);
    if leading >= old_leading && trailing >= old_trailing && old_width <= width + WINDOW_BITS {
        return [(0b01, 2), (xor >> old_trailing, old_width)];
    }
    *window = (leading as u8, trailing as u8);
    let header = 0b11 | leading << 2 | (width - 1) << 7;
    [(header.into(), 2 + WINDOW_BITS), (xor >> trailing, width)]
}

impl ChunkState {
    fn at_start(first: Sample) -> Self {
        ChunkState {
            last: first,
            interval: 0,
            bits: 0,
            window: (32, 32),
        }
    }

    /// The next 64 bits, with zeros beyond the end.
    #[inline]
    fn peek(&self, words: &[u64]) -> u64 {
        let word = |at: u32| u128::from(words.get(at as usize).copied().unwrap_or(0));
        let at = self.bits / 64;
        ((word(at) | word(at + 1) << 64) >> (self.bits % 64)) as u64
    }

    #[inline]
    fn take(&mut self, words: &[u64], width: u32) -> u64 {
        let field = low_bits(self.peek(words), width);
        self.bits += width;
        field
    }

    /// Decodes the next compressed sample; `None` if its window is invalid.
    #[inline]
    fn decompress(&mut self, words: &[u64]) -> Option<Sample> {
        let ones = self.peek(words).trailing_ones().min(6);
        self.bits += 6.min(ones + 1);
        if ones > 0 {
            let width = DELTA_WIDTHS[ones as usize];
            let change = (self.take(words, width) << (64 - width)) as i64 >> (64 - width);
            self.interval = self.interval.wrapping_add(change);
        }
        self.last.time = self.last.time.wrapping_add(self.interval);
        let header = self.peek(words);
        self.bits += 1 + (header & 1) as u32;
        if header & 0b11 == 0b11 {
            let (leading, width) = ((header >> 2 & 31) as u8, (header >> 7 & 63) as u8 + 1);
            self.window = (leading, (64 - leading).checked_sub(width)?);
            self.bits += WINDOW_BITS;
        }
        if header & 1 == 1 {
            let (leading, trailing) = self.window;
            let xor = self.take(words, (64 - leading - trailing).into()) << trailing;
            self.last.value = f64::from_bits(self.last.value.to_bits() ^ xor);
        }
        Some(self.last)
    }
}

fn plain_sample(pair: &[u64; 2]) -> Sample {
    Sample {
        time: pair[0] as i64,
        value: f64::from_bits(pair[1]),
    }
}

fn words_of(bytes: &[u8]) -> Vec<u64> {
    let word = |piece: &[u8]| {
        piece
            .iter()
            .rev()
            .fold(0, |word, byte| word << 8 | u64::from(*byte))
    };
    bytes.chunks(8).map(word).collect()
}

impl Chunk {
    /// An empty chunk.
    pub fn new(is_compressed: bool) -> Self {
        Chunk {
            is_compressed,
            state: ChunkState::at_start(Sample::default()),
            ..Chunk::default()
        }
    }

    /// A stored compressed chunk, unless it is corrupt. The flag tells whether it has a NaN.
    pub fn from_compressed(
        bytes: &[u8],
        len: u32,
        bits: u32,
        first: Sample,
    ) -> Option<(Self, bool)> {
        if len == 0 {
            return Some((Chunk::new(true), false));
        }
        if first.time < 0 || bits > u32::MAX / 2 {
            return None;
        }
        let words = words_of(bytes.get(..bits.div_ceil(8) as usize)?);
        let (mut state, mut has_nan) = (ChunkState::at_start(first), first.value.is_nan());
        for _ in 1..len {
            let before = state.last.time;
            let sample = state.decompress(&words)?;
            if sample.time <= before || state.bits > bits {
                return None;
            }
            has_nan |= sample.value.is_nan();
        }
        let mut chunk = Chunk {
            words,
            first,
            state,
            len,
            ..Chunk::new(true)
        };
        chunk.truncate(state.bits);
        Some((chunk, has_nan))
    }

    /// The same for an uncompressed chunk.
    pub fn from_uncompressed(bytes: &[u8], len: u32) -> Option<(Self, bool)> {
        let words = words_of(bytes.get(..len.checked_mul(128)? as usize / 8)?);
        let (mut chunk, mut has_nan) = (Chunk::new(false), false);
        for sample in words.as_chunks().0.iter().map(plain_sample) {
            if sample.time <= chunk.last().map_or(-1, |last| last.time) {
                return None;
            }
            has_nan |= sample.value.is_nan();
            chunk.count(sample);
        }
        (chunk.words, chunk.state.bits) = (words, len * 128);
        Some((chunk, has_nan))
    }

    /// The number of samples.
    pub fn count_samples(&self) -> usize {
        self.len as usize
    }

    /// Whether it uses the Gorilla encoding.
    pub fn is_compressed(&self) -> bool {
        self.is_compressed
    }

    /// The oldest sample, or zeros if there is none.
    pub fn first(&self) -> Sample {
        self.first
    }

    /// The newest sample.
    #[inline]
    pub fn last(&self) -> Option<Sample> {
        (self.len > 0).then_some(self.state.last)
    }

    /// The encoder's state.
    pub fn state(&self) -> &ChunkState {
        &self.state
    }

    /// The encoded samples.
    pub fn words(&self) -> &[u64] {
        &self.words
    }

    /// Bytes allocated for them.
    pub fn allocated(&self) -> usize {
        self.words.capacity() * 8
    }

    /// Appends a sample that is newer than all others. False if the chunk would exceed `bytes_max`.
    #[inline]
    pub(super) fn push(&mut self, sample: Sample, bytes_max: u32) -> bool {
        debug_assert!(self.last().is_none_or(|last| last.time < sample.time));
        if self.len >= SAMPLES_MAX {
            return false;
        }
        if !self.is_compressed {
            if !self.write(
                &[(sample.time as u64, 64), (sample.value.to_bits(), 64)],
                bytes_max,
            ) {
                return false;
            }
        } else if self.len > 0 {
            let ChunkState {
                last,
                interval,
                bits,
                window,
            } = self.state;
            let (new_interval, mut new_window) = (sample.time - last.time, window);
            let [prefix, change] = encode_interval(new_interval - interval);
            let [header, xor] = encode_value(last.value, sample.value, &mut new_window);
            if !self.write(&[prefix, change, header, xor], bytes_max) {
                return false;
            }
            self.before_value = BeforeValue {
                value: last.value,
                bits: bits + prefix.1 + change.1,
                window,
            };
            (self.state.interval, self.state.window) = (new_interval, new_window);
        }
        self.count(sample);
        true
    }

    #[inline]
    fn count(&mut self, sample: Sample) {
        if self.len == 0 {
            self.first = sample;
        }
        self.state.last = sample;
        self.len += 1;
    }

    /// Changes the newest value in constant time. False if the chunk has to be encoded again instead.
    pub(super) fn replace_last(&mut self, value: f64, bytes_max: u32) -> bool {
        let BeforeValue {
            value: old,
            mut bits,
            mut window,
        } = self.before_value;
        let mut fields = encode_value(old, value, &mut window);
        if !self.is_compressed {
            (bits, fields) = (self.state.bits - 64, [(value.to_bits(), 64), (0, 0)]);
        }
        if self.len < 2 || bits == 0 || bits + fields[0].1 + fields[1].1 > bytes_max * 8 {
            return false;
        }
        self.truncate(bits);
        (self.state.last.value, self.state.window) = (value, window);
        self.write(&fields, bytes_max)
    }

    fn truncate(&mut self, bits: u32) {
        self.words.truncate(bits.div_ceil(64) as usize);
        if let Some(partial) = self.words.get_mut(bits as usize / 64) {
            *partial = low_bits(*partial, bits % 64);
        }
        self.state.bits = bits;
    }

    /// Appends all fields, or none if they do not fit.
    #[inline]
    fn write(&mut self, fields: &[Field], bytes_max: u32) -> bool {
        let end = self.state.bits + fields.iter().map(|field| field.1).sum::<u32>();
        if end > bytes_max * 8 {
            return false;
        }
        let needed = end.div_ceil(64) as usize;
        if needed > self.words.capacity() {
            let capacity = needed
                .next_power_of_two()
                .max(4)
                .min(bytes_max.div_ceil(8) as usize);
            self.words.reserve_exact(capacity - self.words.len());
        }
        self.words.resize(needed, 0);
        for &(field, width) in fields.iter().filter(|field| field.1 > 0) {
            let (at, shift) = (self.state.bits as usize / 64, self.state.bits % 64);
            self.words[at] |= field << shift;
            if shift + width > 64 {
                self.words[at + 1] = field >> (64 - shift);
            }
            self.state.bits += width;
        }
        true
    }

    /// Appends all samples to `out`.
    pub fn decode(&self, out: &mut Vec<Sample>) {
        if !self.is_compressed {
            out.extend(self.words.as_chunks().0.iter().map(plain_sample));
        } else if self.len > 0 {
            let mut state = ChunkState::at_start(self.first);
            out.reserve(self.len as usize + 1);
            out.push(self.first);
            out.extend((1..self.len).map(|_| {
                state
                    .decompress(&self.words)
                    .expect("a chunk is validated when it is loaded")
            }));
        }
    }

    pub(super) fn shrink(&mut self) {
        self.words.shrink_to_fit();
    }

    pub(super) fn prefetch_end(&self) {
        prefetch(self.words.as_ptr_range().end.wrapping_sub(1).cast());
    }

    pub(super) fn relocate(&mut self, relocator: &mut Relocator) {
        relocator.vec(&mut self.words);
    }
}
