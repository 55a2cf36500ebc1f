//! The input of all decoders: the bytes that have arrived, perhaps with more to come.

use std::borrow::Cow;

use super::code::lead;
use super::old;
use super::problem::{Halt, Problem, What};
use crate::base::budget::Budget;
use crate::base::lzf;
use crate::structures::listpack::{Item, Listpack, TextBuffer};

/// The longest string accepted: far above `proto-max-bulk-len`, and within what keys and elements can be.
pub const STRING_MAX: u64 = i32::MAX as u64;

/// A window on the input.
pub struct Input<'a> {
    bytes: &'a [u8],
    /// Number of its bytes that have been read.
    pub at: usize,
    /// Offset of its first byte in the input.
    base: u64,
    /// No more bytes will arrive.
    ended: bool,
    /// What compressed strings may still expand to.
    pub expansion: Budget,
}

/// A length, or a string's encoding where a string may stand.
enum Head {
    Length(u64),
    Encoded(u8),
}

/// A string as it was found.
pub enum Text<'a> {
    /// A string, decompressed if it was compressed.
    Bytes(Cow<'a, [u8]>),
    /// A string that was stored as an integer.
    Int(i64),
}

impl<'a> Text<'a> {
    /// The bytes; an integer's are written to `buffer`.
    pub fn bytes<'b>(&'b self, buffer: &'b mut TextBuffer) -> &'b [u8] {
        match self {
            Text::Bytes(bytes) => bytes,
            Text::Int(value) => buffer.format(*value).as_bytes(),
        }
    }

    /// The bytes, owned.
    pub fn into_vec(self) -> Vec<u8> {
        match self {
            Text::Bytes(bytes) => bytes.into_owned(),
            Text::Int(value) => Item::Int(value).to_vec(),
        }
    }
}

impl<'a> Input<'a> {
    /// A window on `bytes`, whose first one is at offset `base`. With `ended` no more will arrive.
    pub fn new(bytes: &'a [u8], base: u64, ended: bool) -> Self {
        Input {
            bytes,
            at: 0,
            base,
            ended,
            expansion: Budget::UNLIMITED,
        }
    }

    /// Number of bytes that have not been read.
    pub fn left(&self) -> usize {
        self.bytes.len() - self.at
    }

    /// The bytes that have not been read.
    pub fn rest(&self) -> &'a [u8] {
        &self.bytes[self.at..]
    }

    /// The bytes read since `from`.
    pub fn since(&self, from: usize) -> &'a [u8] {
        &self.bytes[from..self.at]
    }

    /// Offset of the next byte in the input.
    pub fn offset(&self) -> u64 {
        self.base + self.at as u64
    }

    /// An error at this offset.
    pub fn bad(&self, what: What) -> Halt {
        Halt::Bad(Problem {
            offset: self.offset(),
            what,
        })
    }

    /// An error at another offset.
    pub fn bad_at(&self, at: usize, what: What) -> Halt {
        Halt::Bad(Problem {
            offset: self.base + at as u64,
            what,
        })
    }

    /// The next `count` bytes.
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Halt> {
        let left = self.bytes.len() - self.at;
        if count > left {
            return Err(if self.ended {
                Halt::Bad(Problem {
                    offset: self.base + self.bytes.len() as u64,
                    what: What::Truncated,
                })
            } else {
                Halt::More(count - left)
            });
        }
        let taken = &self.bytes[self.at..self.at + count];
        self.at += count;
        Ok(taken)
    }

    /// Consumes `expected` if it comes next.
    pub(super) fn accept(&mut self, expected: &[u8]) -> Result<bool, Halt> {
        if self.rest().starts_with(expected) {
            self.at += expected.len();
            return Ok(true);
        }
        match !self.ended && expected.starts_with(self.rest()) {
            true => Err(Halt::More(1)),
            false => Ok(false),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Halt> {
        let taken = self.take(N)?;
        Ok(taken.try_into().expect("as many bytes as asked for"))
    }

    /// One byte.
    pub fn u8(&mut self) -> Result<u8, Halt> {
        Ok(self.array::<1>()?[0])
    }

    /// A little-endian integer of 4 bytes.
    pub fn i32_le(&mut self) -> Result<i32, Halt> {
        Ok(i32::from_le_bytes(self.array()?))
    }

    /// A little-endian integer of 8 bytes.
    pub fn i64_le(&mut self) -> Result<i64, Halt> {
        Ok(i64::from_le_bytes(self.array()?))
    }

    /// A big-endian unsigned integer of 8 bytes.
    pub fn u64_be(&mut self) -> Result<u64, Halt> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    /// A little-endian double.
    pub fn f64_le(&mut self) -> Result<f64, Halt> {
        Ok(f64::from_le_bytes(self.array()?))
    }

    fn head(&mut self) -> Result<Head, Halt> {
        let at = self.at;
        let first = self.u8()?;
        Ok(match first {
            0x00..=0x3f => Head::Length(first.into()),
            0x40..=0x7f => Head::Length(u64::from(first & 0x3f) << 8 | u64::from(self.u8()?)),
            lead::FOUR_BYTES => Head::Length(u32::from_be_bytes(self.array()?).into()),
            lead::EIGHT_BYTES => Head::Length(self.u64_be()?),
            lead::INT_8..=lead::LZF => Head::Encoded(first),
            _ => return Err(self.bad_at(at, What::Length(first))),
        })
    }

    /// A number: a length, a count, a database.
    pub fn length(&mut self) -> Result<u64, Halt> {
        let at = self.at;
        match self.head()? {
            Head::Length(length) => Ok(length),
            Head::Encoded(byte) => Err(self.bad_at(at, What::Length(byte))),
        }
    }

    /// Charges the size of a compressed string before it is expanded.
    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), Halt> {
        self.expansion
            .charge(bytes)
            .map_err(|_| self.bad(What::OverBudget))
    }

    fn string_length(&mut self, length: u64) -> Result<usize, Halt> {
        if length > STRING_MAX {
            return Err(self.bad(What::TooLong));
        }
        Ok(length as usize)
    }

    /// A string.
    pub fn string(&mut self) -> Result<Text<'a>, Halt> {
        let at = self.at;
        Ok(match self.head()? {
            Head::Length(length) => {
                let length = self.string_length(length)?;
                Text::Bytes(Cow::Borrowed(self.take(length)?))
            }
            Head::Encoded(lead::INT_8) => Text::Int(i8::from_le_bytes(self.array()?).into()),
            Head::Encoded(lead::INT_16) => Text::Int(i16::from_le_bytes(self.array()?).into()),
            Head::Encoded(lead::INT_32) => Text::Int(self.i32_le()?.into()),
            Head::Encoded(_) => {
                let packed = self.length()?;
                let packed = self.string_length(packed)?;
                let plain = self.length()?;
                let plain = self.string_length(plain)?;
                let packed = self.take(packed)?;
                self.charge(plain)?;
                let plain = lzf::decompress(packed, plain)
                    .map_err(|error| self.bad_at(at, What::Lzf(error)))?;
                Text::Bytes(Cow::Owned(plain))
            }
        })
    }

    /// Reads what precedes a string's bytes, and returns their number.
    pub fn string_head(&mut self) -> Result<u64, Halt> {
        let length = match self.head()? {
            Head::Length(length) => length,
            Head::Encoded(lead::INT_8) => 1,
            Head::Encoded(lead::INT_16) => 2,
            Head::Encoded(lead::INT_32) => 4,
            Head::Encoded(_) => {
                let packed = self.length()?;
                self.length()?;
                packed
            }
        };
        self.string_length(length)?;
        Ok(length)
    }

    /// Skips a string without decoding it.
    pub fn skip_string(&mut self) -> Result<(), Halt> {
        let length = self.string_head()?;
        self.take(length as usize)?;
        Ok(())
    }

    /// A string that holds a packed form.
    pub fn blob(&mut self) -> Result<Cow<'a, [u8]>, Halt> {
        Ok(match self.string()? {
            Text::Bytes(bytes) => bytes,
            integer => Cow::Owned(integer.into_vec()),
        })
    }

    /// A string that holds a listpack. Errors are reported at `at`.
    pub fn listpack(&mut self, at: usize) -> Result<Listpack, Halt> {
        let blob = self.blob()?;
        Listpack::from_bytes(&blob).map_err(|error| self.bad_at(at, What::Listpack(error)))
    }

    /// A string that holds a ziplist, converted to a listpack. Errors are reported at `at`.
    pub fn ziplist(&mut self, at: usize) -> Result<Listpack, Halt> {
        let blob = self.blob()?;
        old::ziplist(&blob).map_err(|error| self.bad_at(at, What::Ziplist(error)))
    }

    /// A score as text, of the oldest sorted sets.
    pub fn text_score(&mut self) -> Result<f64, Halt> {
        let at = self.at;
        let score = match self.u8()? {
            255 => f64::NEG_INFINITY,
            254 => f64::INFINITY,
            253 => f64::NAN,
            length => {
                let text = self.take(length.into())?;
                crate::base::number::parse_f64_bound(text).unwrap_or(f64::NAN)
            }
        };
        if score.is_nan() {
            return Err(self.bad_at(at, What::Score));
        }
        Ok(score)
    }

    /// A binary score.
    pub fn score(&mut self) -> Result<f64, Halt> {
        let at = self.at;
        let score = self.f64_le()?;
        if score.is_nan() {
            return Err(self.bad_at(at, What::Score));
        }
        Ok(score)
    }
}
