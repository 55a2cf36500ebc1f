//! Decodes one RDB string incrementally, whether it is compressed or not, so that a long one neither blocks a core nor is
//! buffered whole.

use super::code::lead;
use super::input::{Input, Text};
use super::problem::{Halt, What};
use super::value::BATCH_BYTES;
use crate::base::lzf::{self, LzfError};
use crate::structures::listpack::TextBuffer;

/// Compressed bytes decoded in one call. They expand to at most 88 times as many.
const COMPRESSED_STEP: usize = 4096;

/// The position within a string.
pub struct StringReader {
    total: usize,
    /// Decoded bytes that have not been delivered.
    left: usize,
    encoding: Encoding,
}

enum Encoding {
    Plain,
    Integer(i64),
    Compressed {
        /// Compressed bytes that have not been consumed.
        left: usize,
        /// The latest output, which back-references read.
        window: Vec<u8>,
    },
}

impl StringReader {
    /// Reads the header of a string.
    pub(super) fn begin(input: &mut Input<'_>) -> Result<Self, Halt> {
        let length = |input: &mut Input<'_>| {
            let length = input.length()?;
            isize::try_from(length).map_err(|_| input.bad(What::TooLong))?;
            Ok::<_, Halt>(length as usize)
        };
        let (total, encoding) = match input.rest().first() {
            Some(&lead::LZF) => {
                input.u8()?;
                let (left, window) = (length(input)?, Vec::new());
                let total = length(input)?;
                input.charge(total)?;
                (total, Encoding::Compressed { left, window })
            }
            Some(lead::INT_8..=lead::INT_32) => {
                let Text::Int(value) = input.string()? else {
                    unreachable!("the first byte announces an integer")
                };
                let digits = TextBuffer::new().format(value).len();
                (digits, Encoding::Integer(value))
            }
            _ => (length(input)?, Encoding::Plain),
        };
        Ok(StringReader {
            total,
            left: total,
            encoding,
        })
    }

    /// The length that the header claims. Compare it with what is expected, but do not allocate it.
    pub fn declared_len(&self) -> usize {
        self.total
    }

    /// Passes the next piece to `sink`; true after the last. If bytes are missing, nothing changes.
    pub(super) fn read(
        &mut self,
        input: &mut Input<'_>,
        sink: impl FnOnce(&[u8]),
    ) -> Result<bool, Halt> {
        match &mut self.encoding {
            Encoding::Integer(value) => {
                sink(TextBuffer::new().format(*value).as_bytes());
                self.left = 0;
            }
            Encoding::Plain => {
                let piece = input.take(input.left().clamp(1, BATCH_BYTES).min(self.left))?;
                self.left -= piece.len();
                sink(piece);
            }
            Encoding::Compressed { left, window } => {
                let available = input.left().min(COMPRESSED_STEP).min(*left);
                let start = window.len();
                let consumed =
                    lzf::decompress_some(&input.rest()[..available], window, start + self.left)
                        .map_err(|error| input.bad(What::Lzf(error)))?;
                if consumed == 0 && *left > 0 {
                    // The next run or copy is incomplete.
                    input.take((available + 1).min(*left))?;
                    return Err(input.bad(What::Lzf(LzfError::Truncated)));
                }
                input.take(consumed)?;
                *left -= consumed;
                self.left -= window.len() - start;
                if *left == 0 && self.left > 0 {
                    return Err(input.bad(What::Lzf(LzfError::WrongLength)));
                }
                sink(&window[start..]);
                window.drain(..window.len().saturating_sub(lzf::DISTANCE_MAX));
                return Ok(*left == 0);
            }
        }
        Ok(self.left == 0)
    }
}
