//! LZF, the compression of strings in snapshots.
//!
//! ```text
//!   000nnnnn                      n + 1 bytes follow as they are
//!   lllooooo oooooooo             copy l + 2 bytes from o + 1 bytes back          l = 1..6
//!   111ooooo llllllll oooooooo    copy l + 9 bytes from o + 1 bytes back
//! ```
//!
//! The compressor looks for the last place with the same three bytes, which it remembers in a table by their hash. Places are
//! counted over all strings, so the table is never cleared between them: most strings are short, and clearing would cost more
//! than compressing. We have our own implementation because the available crates either allocate such a table for each string
//! or refuse lengths that Redis writes.

use std::cell::Cell;

use crate::base::bytes;

/// The longest run of literal bytes.
const LITERALS_MAX: usize = 32;
/// How far back a copy may reach.
pub const DISTANCE_MAX: usize = 1 << 13;
/// The longest copy.
const COPY_MAX: usize = 264;
/// The shortest copy that saves anything.
const COPY_MIN: usize = 3;
/// The most bytes that one compressed byte can stand for: three bytes copy 264.
const RATIO_MAX: usize = COPY_MAX / 3;
/// Bits of the hash of three bytes.
const HASH_BITS: u32 = 14;

/// Why compressed bytes do not decompress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LzfError {
    /// The input ends within a run or an operand.
    Truncated,
    /// A copy from before the beginning.
    BeforeBeginning,
    /// More or fewer bytes than declared.
    WrongLength,
}

/// Decompresses to exactly `len` bytes. Allocates no more than the input can expand to.
pub fn decompress(input: &[u8], len: usize) -> Result<Vec<u8>, LzfError> {
    if len > input.len().saturating_mul(RATIO_MAX) {
        return Err(LzfError::WrongLength);
    }
    let mut out = Vec::with_capacity(len);
    if decompress_some(input, &mut out, len)? < input.len() {
        return Err(LzfError::Truncated);
    }
    if out.len() == len {
        Ok(out)
    } else {
        Err(LzfError::WrongLength)
    }
}

/// Decompresses the complete runs and copies at the start of `input`, and returns the number of bytes consumed. `out` must end
/// with the last [`DISTANCE_MAX`] bytes of earlier output, and may grow to `len_max`.
pub fn decompress_some(input: &[u8], out: &mut Vec<u8>, len_max: usize) -> Result<usize, LzfError> {
    let mut rest = input;
    while let Some((&control, after)) = rest.split_first() {
        let control = usize::from(control);
        if control < LITERALS_MAX {
            let Some((literals, after)) = after.split_at_checked(control + 1) else {
                break;
            };
            if out.len() + literals.len() > len_max {
                return Err(LzfError::WrongLength);
            }
            out.extend_from_slice(literals);
            rest = after;
            continue;
        }
        let (count, low, after) = match (control >> 5, after) {
            (7, [more, low, after @ ..]) => (usize::from(*more) + 9, *low, after),
            (count @ ..7, [low, after @ ..]) => (count + 2, *low, after),
            _ => break,
        };
        let distance = ((control & 0x1f) << 8 | usize::from(low)) + 1;
        if out.len() + count > len_max {
            return Err(LzfError::WrongLength);
        }
        let from = out
            .len()
            .checked_sub(distance)
            .ok_or(LzfError::BeforeBeginning)?;
        // The copied bytes can be copied themselves: each round has twice as many to take.
        let end = out.len() + count;
        while out.len() < end {
            let piece = (end - out.len()).min(out.len() - from);
            out.extend_from_within(from..from + piece);
        }
        rest = after;
    }
    Ok(input.len() - rest.len())
}

/// Where each hash of three bytes was last seen.
struct History {
    /// For each hash the last place, counted from the first string ever, plus one.
    places: Box<[u32; 1 << HASH_BITS]>,
    /// The place of the next string's first byte.
    base: u32,
}

thread_local! {
    /// The history of the last compressor that was dropped. What it holds never affects the output.
    static SPARE: Cell<Option<History>> = const { Cell::new(None) };
}

impl History {
    fn new() -> Self {
        let places = vec![0; 1 << HASH_BITS].try_into();
        History {
            places: places.expect("the vector has the array's length"),
            base: 0,
        }
    }
}

/// Compresses strings, one after another.
#[derive(Default)]
pub struct Compressor {
    history: Option<History>,
}

impl Drop for Compressor {
    /// DUMP makes a compressor for each value, and clearing a new table would take longer than compressing a small one.
    fn drop(&mut self) {
        if let Some(history) = self.history.take() {
            let _ = SPARE.try_with(|spare| spare.set(Some(history))); // the thread may be ending
        }
    }
}

/// The three bytes at `at` as a number.
#[inline(always)]
fn three_at(input: &[u8], at: usize) -> u32 {
    match input[at..].first_chunk() {
        Some(four) => u32::from_be_bytes(*four) >> 8,
        None => u32::from_be_bytes([0, input[at], input[at + 1], input[at + 2]]),
    }
}

#[inline(always)]
fn hash(three: u32) -> usize {
    (three.wrapping_mul(0x9e37_79b1) >> (32 - HASH_BITS)) as usize
}

impl Compressor {
    /// Appends `input` compressed to `out`; if it takes more than `max` bytes, `out` is as before and the answer
    /// false.
    pub fn compress(&mut self, input: &[u8], max: usize, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        let history = self
            .history
            .get_or_insert_with(|| SPARE.take().unwrap_or_else(History::new));
        let mut output = Output {
            len: start,
            buffer: out,
        };
        let fits = history.compress(input, max, &mut output);
        let end = if fits { output.len } else { start };
        out.truncate(end);
        fits
    }
}

impl History {
    #[inline]
    fn compress(&mut self, input: &[u8], max: usize, out: &mut Output<'_>) -> bool {
        let Ok(len) = u32::try_from(input.len()) else {
            return false;
        };
        if self.base.checked_add(len).is_none_or(|end| end == u32::MAX) {
            self.places.fill(0);
            self.base = 0;
            if len >= u32::MAX - 1 {
                return false;
            }
        }
        let (places, first) = (&mut *self.places, self.base + 1);
        self.base += len;
        let limit = out.len + max;
        let (mut at, mut literals_from) = (0, 0);
        while at + COPY_MIN <= input.len() {
            let three = three_at(input, at);
            let here = first + at as u32;
            let distance = (here - std::mem::replace(&mut places[hash(three)], here)) as usize;
            // A place in an earlier string is farther back than this one's beginning.
            if distance > at.min(DISTANCE_MAX) || three_at(input, at - distance) != three {
                at += 1;
                // Write a full run at once: that shows early that the string does not shrink.
                if at - literals_from == LITERALS_MAX {
                    out.literals(&input[literals_from..], LITERALS_MAX);
                    literals_from = at;
                    if out.len > limit {
                        return false;
                    }
                }
                continue;
            }
            out.literals(&input[literals_from..], at - literals_from);
            let most = (input.len() - at).min(COPY_MAX);
            let count = 3 + common_length(&input[at + 3..at + most], &input[at - distance + 3..]);
            out.copy(count, distance);
            if out.len > limit {
                return false;
            }
            at += count;
            literals_from = at;
            // Remember the last places of a copy: the next one often begins there.
            for inside in [at - 2, at - 1] {
                if inside + COPY_MIN <= input.len() {
                    places[hash(three_at(input, inside))] = first + inside as u32;
                }
            }
        }
        for run in input[literals_from..].chunks(LITERALS_MAX) {
            out.literals(run, run.len());
        }
        out.len <= limit
    }
}

/// The length of the common beginning of `a` and `b`, which is not shorter.
#[inline(always)]
fn common_length(a: &[u8], b: &[u8]) -> usize {
    const WORD: usize = size_of::<u64>();
    let word = |bytes: &[u8], at: usize| {
        u64::from_le_bytes(bytes[at..at + WORD].try_into().expect("a word of bytes"))
    };
    let mut at = 0;
    while at + WORD <= a.len() {
        let different = word(a, at) ^ word(b, at);
        if different != 0 {
            return at + different.trailing_zeros() as usize / 8;
        }
        at += WORD;
    }
    at + a[at..]
        .iter()
        .zip(&b[at..])
        .take_while(|(a, b)| a == b)
        .count()
}

/// The end of a buffer. The buffer is extended ahead, so that each piece is written by moves of a fixed size.
struct Output<'a> {
    buffer: &'a mut Vec<u8>,
    /// Bytes in use.
    len: usize,
}

impl Output<'_> {
    #[inline(always)]
    fn room(&mut self) -> &mut [u8] {
        const STEP: usize = 1024;
        if self.buffer.len() <= self.len + LITERALS_MAX {
            self.buffer.resize(self.len + STEP, 0);
        }
        &mut self.buffer[self.len..]
    }

    /// Appends the first `count` bytes of `from` as a run of literals.
    #[inline(always)]
    fn literals(&mut self, from: &[u8], count: usize) {
        let room = self.room();
        room[0] = (count as u8).wrapping_sub(1);
        match from.first_chunk::<LITERALS_MAX>() {
            Some(longest) => bytes::put(&mut room[1..], *longest),
            None => bytes::copy(&mut room[1..=from.len()], from),
        }
        self.len += count + usize::from(count > 0);
    }

    #[inline(always)]
    fn copy(&mut self, count: usize, distance: usize) {
        let (length, offset) = (count - 2, distance - 1);
        let control = (length.min(7) << 5 | offset >> 8) as u8;
        let second = length.checked_sub(7).unwrap_or(offset) as u8;
        bytes::put(self.room(), [control, second, offset as u8]);
        self.len += 2 + usize::from(length >= 7);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    fn unhex(text: &str) -> Vec<u8> {
        (0..text.len() / 2)
            .map(|at| u8::from_str_radix(&text[2 * at..2 * at + 2], 16).unwrap())
            .collect()
    }

    #[test]
    fn what_redis_has_compressed_reads_back() {
        for (packed, plain) in [
            ("016161E00A00", b"a".repeat(21)),
            ("016161E01100016161", b"a".repeat(30)),
            (
                "0A6162636465666768696A61E0FF09E1D60D01696A",
                b"abcdefghij".repeat(50),
            ),
        ] {
            let packed = unhex(packed);
            // The control byte in front of the first run is part of the stream.
            assert_eq!(decompress(&packed, plain.len()), Ok(plain));
        }
    }

    #[test]
    fn any_string_reads_back_as_it_was() {
        let mut random = Random::new(5);
        let mut compressor = Compressor::default();
        for round in 0..3000 {
            let letters = [1, 2, 4, 30, 256][round % 5];
            let len = random.below([10, 100, 1000, 20_000][round % 4]) as usize;
            let text: Vec<u8> = (0..len).map(|_| random.below(letters) as u8).collect();
            let mut out = b"before".to_vec();
            if compressor.compress(&text, text.len().saturating_sub(4), &mut out) {
                assert!(out.len() - 6 <= len.saturating_sub(4));
                assert_eq!(decompress(&out[6..], len), Ok(text));
            } else {
                assert_eq!(out, b"before");
            }
        }
        let mut out = Vec::new();
        assert!(compressor.compress(&[b'x'; 100_000], 2000, &mut out));
        assert_eq!(decompress(&out, 100_000), Ok(vec![b'x'; 100_000]));
    }

    #[test]
    fn the_output_does_not_depend_on_what_was_compressed_before() {
        let mut random = Random::new(7);
        for _ in 0..300 {
            let text: Vec<u8> = (0..random.below(3000))
                .map(|_| random.below(4) as u8)
                .collect();
            let (mut reused, mut fresh) = (Vec::new(), Vec::new());
            assert!(Compressor::default().compress(&text, 4000, &mut reused));
            SPARE.take();
            assert!(Compressor::default().compress(&text, 4000, &mut fresh));
            assert_eq!(reused, fresh);
        }
    }

    #[test]
    fn damaged_input_is_refused() {
        assert_eq!(decompress(&[5, b'a'], 6), Err(LzfError::Truncated));
        assert_eq!(decompress(&[0, b'a', 0x20], 6), Err(LzfError::Truncated));
        assert_eq!(decompress(&[0, b'a', 0xe0], 9), Err(LzfError::Truncated));
        assert_eq!(
            decompress(&[0, b'a', 0x20, 1], 4),
            Err(LzfError::BeforeBeginning)
        );
        assert_eq!(
            decompress(&[0, b'a', 0x20, 0], 3),
            Err(LzfError::WrongLength)
        );
        assert_eq!(decompress(&[0, b'a'], 2), Err(LzfError::WrongLength));
        assert_eq!(decompress(&[1, b'a', b'b'], 1), Err(LzfError::WrongLength));
        assert_eq!(
            decompress(&[0, b'a'], usize::MAX),
            Err(LzfError::WrongLength)
        );
        let mut random = Random::new(6);
        for _ in 0..20_000 {
            let bytes: Vec<u8> = (0..random.below(30))
                .map(|_| random.next_u64() as u8)
                .collect();
            let _ = decompress(&bytes, random.below(300) as usize);
        }
    }
}
