//! Appends the two forms that most replies consist of: a line with a number, and a bulk string.
//!
//! Each form reserves its space once, is written in whole words, which may reach beyond its end, and then sets the length once.
//! Appending the parts one by one takes three times as long for a short string (bench/data_types/commands.py, HGETALL).
#![allow(unsafe_code)]

use std::mem::MaybeUninit;

use super::reply::Reply;
use crate::base::bytes;
use crate::base::number::each_digits_word;

const CRLF: [u8; 2] = *b"\r\n";
/// Bytes that the line of a number takes at most.
const LINE_MAX: usize = 1 + 20 + CRLF.len();
const WORD: usize = size_of::<u64>();
/// The longest string that is copied without a call.
const SHORT_MAX: usize = 32;

/// The unused capacity of a buffer. Its first `len` bytes are initialized.
struct Spare<'a> {
    bytes: &'a mut [MaybeUninit<u8>],
    len: usize,
}

impl Spare<'_> {
    /// Appends the first `count` bytes of `word`.
    #[inline(always)]
    fn word<const N: usize>(&mut self, word: [u8; N], count: usize) {
        let word: &[_; N] = uninit(&word).first_chunk().expect("the same length");
        bytes::put(&mut self.bytes[self.len..], *word);
        self.len += count.min(N);
    }

    #[inline(always)]
    fn slice(&mut self, text: &[u8]) {
        bytes::copy(
            &mut self.bytes[self.len..self.len + text.len()],
            uninit(text),
        );
        self.len += text.len();
    }

    #[inline(always)]
    fn digits(&mut self, value: u64) {
        each_digits_word(
            value,
            #[inline(always)]
            |word, count| self.word(word.to_le_bytes(), count),
        );
    }

    /// The line of a number below 100, as most lengths and counts are.
    #[inline(always)]
    fn short_line(&mut self, kind: u8, value: usize) {
        let (tens, ones) = (value as u64 / 10, value as u64 % 10);
        let (word, count) = match tens {
            0 => (
                u64::from_le_bytes([kind, b'0', b'\r', b'\n', 0, 0, 0, 0]) | ones << 8,
                4,
            ),
            _ => (
                u64::from_le_bytes([kind, b'0', b'0', b'\r', b'\n', 0, 0, 0])
                    | tens << 8
                    | ones << 16,
                5,
            ),
        };
        self.word(word.to_le_bytes(), count);
    }

    #[inline(always)]
    fn line(&mut self, kind: u8, value: i64) {
        self.word([kind, b'-'], 1 + usize::from(value < 0));
        self.digits(value.unsigned_abs());
        self.word(CRLF, 2);
    }
}

#[inline(always)]
fn uninit(bytes: &[u8]) -> &[MaybeUninit<u8>] {
    // SAFETY: both types have the same layout, and nothing can be written through a shared slice.
    unsafe { std::slice::from_raw_parts(bytes.as_ptr().cast(), bytes.len()) }
}

/// Appends what `write` writes, which touches at most `room` bytes. Beyond the reply's budget it appends nothing.
#[inline(always)]
fn append(out: &mut Reply<'_>, room: usize, write: impl FnOnce(&mut Spare<'_>)) {
    if out.reserve(room).is_err() {
        return;
    }
    let out = out.buffer();
    let start = out.len();
    let mut spare = Spare {
        bytes: &mut out.spare_capacity_mut()[..room],
        len: 0,
    };
    write(&mut spare);
    let end = start + spare.len;
    // SAFETY: the methods of `Spare` count only bytes that they have written, without gaps and within the capacity.
    unsafe { out.set_len(end) }
}

/// Appends `kind`, a number and a line end.
#[inline]
pub(super) fn line(out: &mut Reply<'_>, kind: u8, value: i64) {
    match value {
        0..100 => append(
            out,
            WORD,
            #[inline(always)]
            |spare| spare.short_line(kind, value as usize),
        ),
        _ => long_line(out, kind, value),
    }
}

fn long_line(out: &mut Reply<'_>, kind: u8, value: i64) {
    append(
        out,
        LINE_MAX,
        #[inline(always)]
        |spare| spare.line(kind, value),
    );
}

/// Appends a bulk string.
#[inline]
pub(super) fn bulk(out: &mut Reply<'_>, text: &[u8]) {
    if text.len() > SHORT_MAX {
        return long_bulk(out, text);
    }
    append(
        out,
        WORD + SHORT_MAX,
        #[inline(always)]
        |spare| {
            spare.short_line(b'$', text.len());
            spare.slice(text);
            spare.word(CRLF, 2);
        },
    );
}

fn long_bulk(out: &mut Reply<'_>, text: &[u8]) {
    append(
        out,
        LINE_MAX + text.len() + CRLF.len(),
        #[inline(always)]
        |spare| {
            spare.line(b'$', text.len() as i64);
            spare.slice(text);
            spare.word(CRLF, 2);
        },
    );
}

/// Appends the first `count` bytes of a little-endian word as a bulk string.
#[inline]
pub(super) fn bulk_word(out: &mut Reply<'_>, word: u128, count: usize) {
    let count = count.min(size_of::<u128>());
    append(
        out,
        WORD + size_of::<u128>(),
        #[inline(always)]
        |spare| {
            spare.short_line(b'$', count);
            spare.word(word.to_le_bytes(), count);
            spare.word(CRLF, 2);
        },
    );
}

/// Appends two numbers with a dash between them as a bulk string.
#[inline]
pub(super) fn bulk_dashed(out: &mut Reply<'_>, first: u64, second: u64) {
    let digits = |value: u64| (value | 1).ilog10() as usize + 1;
    append(
        out,
        WORD + 2 * LINE_MAX,
        #[inline(always)]
        |spare| {
            spare.short_line(b'$', digits(first) + 1 + digits(second));
            spare.digits(first);
            spare.word([b'-'], 1);
            spare.digits(second);
            spare.word(CRLF, 2);
        },
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_strings_of_every_length_are_encoded() {
        let (mut out, mut expected) = (Vec::new(), String::new());
        let powers = (0..19).flat_map(|power| [10_i64.pow(power) - 1, 10_i64.pow(power)]);
        for value in (-20..1100).chain(powers).chain([i64::MIN, i64::MAX]) {
            line(&mut Reply::new(&mut out, false), b':', value);
            expected += &format!(":{value}\r\n");
        }
        for first in [0, 9, 10, 99_999_999, 1_700_000_000_000, u64::MAX] {
            for second in [0, 10, u64::MAX] {
                out.shrink_to_fit();
                bulk_dashed(&mut Reply::new(&mut out, false), first, second);
                let text = format!("{first}-{second}");
                expected += &format!("${}\r\n{text}\r\n", text.len());
            }
        }
        for len in 0..130 {
            let text: String = ('a'..='z').cycle().take(len).collect();
            let encoded = format!("${len}\r\n{text}\r\n");
            out.shrink_to_fit();
            bulk(&mut Reply::new(&mut out, false), text.as_bytes());
            expected += &encoded;
            if len <= 16 {
                bulk_word(
                    &mut Reply::new(&mut out, false),
                    u128::from_le_bytes(*b"abcdefghijklmnop"),
                    len,
                );
                expected += &encoded;
            }
        }
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }
}
