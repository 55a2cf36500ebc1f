//! Passes over a large command without holding it in memory. Its syntax is checked, and its bytes count for the next seal.

use std::io::Read;

use super::{LogProblem, LogReader};
use slotwise_foundation::base::number::parse_i64;

/// The longest line that announces a count or a length: a type byte, 20 digits and the line end.
const LENGTH_LINE_MAX: usize = 23;

impl<R: Read> LogReader<R> {
    /// Consumes the command that begins at the current offset.
    pub(super) fn skip_command(&mut self) -> Result<(), LogProblem> {
        let offset = self.offset();
        for _ in 0..self.skip_length_line(b'*', offset)? {
            let mut remaining = self.skip_length_line(b'$', offset)?;
            while remaining > 0 {
                let available = self.peek(1, offset)?.len() as u64;
                self.consume(available.min(remaining) as usize);
                remaining -= available.min(remaining);
            }
            let is_strict = self.strict;
            if self.peek(2, offset)?[..2].contains(&0) && is_strict {
                return Err(LogProblem::without_line_end(offset));
            }
            self.consume(2);
        }
        Ok(())
    }

    /// Consumes a line such as `$5`, and returns its number. `offset` is that of the command.
    fn skip_length_line(&mut self, kind: u8, offset: u64) -> Result<u64, LogProblem> {
        let malformed = || LogProblem::Malformed {
            offset,
            reason: format!("expected '{}' and a length", char::from(kind)),
        };
        for wanted in 1..=LENGTH_LINE_MAX {
            match &self.peek(wanted, offset)?[..wanted] {
                [first, ..] if *first != kind => break,
                [_, digits @ .., b'\r', _] => {
                    let number = parse_i64(digits).and_then(|number| u64::try_from(number).ok());
                    self.consume(wanted);
                    return number.ok_or_else(malformed);
                }
                _ => {}
            }
        }
        Err(malformed())
    }

    /// The unread bytes in the buffer, which are at least `wanted`. `offset` is that of the command.
    fn peek(&mut self, wanted: usize, offset: u64) -> Result<&[u8], LogProblem> {
        while self.buffer.len() - self.at < wanted {
            if !self.fill()? {
                return Err(LogProblem::Truncated { offset });
            }
        }
        Ok(&self.buffer[self.at..])
    }

    fn consume(&mut self, bytes: usize) {
        self.unsealed.update(&self.buffer[self.at..][..bytes]);
        self.at += bytes;
    }
}
