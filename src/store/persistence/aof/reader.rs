//! Reads a log: commands and annotations with their offsets, and at the end whether the log is complete.

mod skip;
mod spare;

pub use spare::SpareBuffer;

use std::io::{self, Read};
use std::sync::Arc;

use crate::effect::SEAL_MARK;
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
use slotwise_foundation::resp::request::{Args, Caller, Span};

use super::seal::Unsealed;

/// Bytes read at a time.
const CHUNK: usize = 128 * 1024;
/// A larger buffer is released after its command, since the thread may then wait for other logs.
const KEPT_BYTES_MAX: usize = 1 << 20;
/// From this size on, a reader that needs no arguments skips a command.
const SKIPPED_BYTES_MIN: usize = 2 * CHUNK;
/// The longest annotation line that Redis's own reader takes.
const ANNOTATION_MAX: usize = 1024;

/// Why a log cannot be read any further.
#[derive(Debug)]
pub enum LogProblem {
    /// The file ends within a command or an annotation.
    Truncated {
        /// Where the last complete item ends.
        offset: u64,
    },
    /// There is something that is no command.
    Malformed {
        /// Where.
        offset: u64,
        /// What is wrong.
        reason: String,
    },
    /// The disk reported an error.
    Disk(io::Error),
}

impl LogProblem {
    fn without_line_end(offset: u64) -> Self {
        LogProblem::Malformed {
            offset,
            reason: "an argument without a terminating CRLF".to_owned(),
        }
    }
}

impl std::fmt::Display for LogProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LogProblem::Truncated { offset } => {
                write!(f, "truncated in the command at offset {offset}")
            }
            LogProblem::Malformed { offset, reason } => write!(f, "at offset {offset}: {reason}"),
            LogProblem::Disk(error) => write!(f, "it cannot be read: {error}"),
        }
    }
}

/// What a log holds.
#[derive(Clone, Copy)]
pub enum Item<'a> {
    /// A command.
    Command(Args<'a>),
    /// An annotation, without its line end.
    Annotation(&'a [u8]),
}

/// Reads a log from its start, or from the end of a base at the beginning of the file.
pub struct LogReader<R> {
    input: R,
    buffer: Vec<u8>,
    /// Where in `buffer` the next item begins.
    at: usize,
    /// The offset of `buffer[0]` in the file.
    base: u64,
    parser: Parser,
    spans: Vec<Span>,
    ended: bool,
    /// Check that there is no zero in the line end of an argument or in an annotation, which Redis does not check.
    strict: bool,
    skips_large_commands: bool,
    /// Where a buffer for large commands comes from, and goes to.
    spare: Option<Arc<SpareBuffer>>,
    /// The bytes since the last seal, and where that ended.
    unsealed: Unsealed,
    sealed_to: u64,
}

impl<R: Read> LogReader<R> {
    /// Reads from `input`, whose first byte is at `offset` of the file.
    pub fn new(input: R, offset: u64) -> Self {
        LogReader {
            input,
            buffer: Vec::new(),
            at: 0,
            base: offset,
            parser: Parser::default(),
            spans: Vec::new(),
            ended: false,
            strict: false,
            skips_large_commands: false,
            spare: None,
            unsealed: Unsealed::default(),
            sealed_to: offset,
        }
    }

    /// The same for a log of our own: data that never reached the disk must not be taken for the end of an argument, or for
    /// text in an annotation.
    #[must_use]
    pub fn strict(self) -> Self {
        LogReader {
            strict: true,
            ..self
        }
    }

    /// The same for a caller that only follows the structure of the log. A large command takes no memory then, and is returned as one
    /// with an empty name and no arguments.
    #[must_use]
    pub fn skipping_large_commands(self) -> Self {
        LogReader {
            skips_large_commands: true,
            ..self
        }
    }

    /// The same with a buffer for large commands that other readers use too.
    #[must_use]
    pub fn sharing(self, spare: Arc<SpareBuffer>) -> Self {
        LogReader {
            spare: Some(spare),
            ..self
        }
    }

    /// Where the last seal ends: everything before it is intact.
    pub fn sealed_to(&self) -> u64 {
        self.sealed_to
    }

    /// The offset of the next item.
    pub fn offset(&self) -> u64 {
        self.base + self.at as u64
    }

    /// The next item; `None` at the end of the file.
    pub fn next_item(&mut self) -> Result<Option<Item<'_>>, LogProblem> {
        self.next_item_with(|_| {})
    }

    /// The same. Before the buffer grows for a large command, calls `on_large` with the size that the command has at least. That
    /// is repeated whenever the size has doubled.
    #[inline]
    pub fn next_item_with(
        &mut self,
        mut on_large: impl FnMut(u64),
    ) -> Result<Option<Item<'_>>, LogProblem> {
        let mut announced = KEPT_BYTES_MAX / 2;
        self.spans.clear();
        if self.at > KEPT_BYTES_MAX.max(self.buffer.len() / 2) {
            let rest = self.buffer[self.at..].to_vec();
            let large = std::mem::replace(&mut self.buffer, rest);
            if let Some(spare) = &self.spare {
                spare.put(large);
            }
            self.base += std::mem::take(&mut self.at) as u64;
        }
        // Keep offsets within the buffer, since the returned item may borrow from it only at the very end.
        let (start, end) = loop {
            let start = self.at;
            let offset = self.offset();
            match self.buffer.get(start) {
                None => {
                    if !self.fill()? {
                        return Ok(None);
                    }
                    continue;
                }
                Some(b'*') => {
                    let limits = Limits {
                        bulk_max: u64::MAX,
                        authenticated: true,
                    };
                    let parsed = self
                        .parser
                        .next(&self.buffer, start, limits, &mut self.spans);
                    match parsed {
                        Parsed::Request(_) if self.spans.is_empty() => {
                            return Err(LogProblem::Malformed {
                                offset,
                                reason: "a command without a name".to_owned(),
                            });
                        }
                        Parsed::Request(_)
                            if self.strict && has_zeroed_line_end(&self.buffer, &self.spans) =>
                        {
                            return Err(LogProblem::without_line_end(offset));
                        }
                        Parsed::Request(length) => {
                            self.at += length;
                            self.unsealed.update(&self.buffer[start..][..length]);
                            return Ok(Some(Item::Command(Args::new(
                                &self.buffer,
                                &self.spans,
                                Caller::default(),
                            ))));
                        }
                        Parsed::Failed(reason) => {
                            return Err(LogProblem::Malformed {
                                offset,
                                reason: String::from_utf8_lossy(&reason).into_owned(),
                            });
                        }
                        Parsed::Incomplete { missing } => {
                            let bytes = (self.buffer.len() - start).saturating_add(missing);
                            if self.skips_large_commands && bytes >= SKIPPED_BYTES_MIN {
                                self.parser = Parser::default();
                                self.skip_command()?;
                                const NO_NAME: &[Span] = &[Span {
                                    start: 0,
                                    length: 0,
                                }];
                                let args = Args::new(&[], NO_NAME, Caller::default());
                                return Ok(Some(Item::Command(args)));
                            }
                            if bytes / 2 > announced {
                                announced = bytes;
                                on_large(bytes as u64);
                                if let Some(spare) = &self.spare {
                                    spare.take_for(&mut self.buffer);
                                }
                            }
                        }
                    }
                }
                Some(b'#') => {
                    let rest = &self.buffer[start..];
                    match memchr::memchr(b'\n', rest) {
                        // A lost sector can turn several appends into one long annotation.
                        Some(length) if self.strict && rest[..length].contains(&0) => {
                            return Err(LogProblem::Malformed {
                                offset,
                                reason: "an annotation with a zero byte".to_owned(),
                            });
                        }
                        Some(length) if length <= ANNOTATION_MAX => {
                            break (start, start + length + 1);
                        }
                        _ if rest.len() > ANNOTATION_MAX => {
                            return Err(LogProblem::Malformed {
                                offset,
                                reason: "an annotation of more than 1024 bytes".to_owned(),
                            });
                        }
                        _ => {}
                    }
                }
                Some(byte) => {
                    return Err(LogProblem::Malformed {
                        offset,
                        reason: format!(
                            "expected * at the start of a command, found byte {byte:#04x}"
                        ),
                    });
                }
            }
            if !self.fill()? {
                return Err(LogProblem::Truncated { offset });
            }
        };
        self.at = end;
        let line = &self.buffer[start..end];
        let text = line.trim_ascii_end();
        match text.strip_prefix(SEAL_MARK) {
            Some(seal) => {
                let unsealed = std::mem::take(&mut self.unsealed);
                if seal != unsealed.text().as_bytes() {
                    return Err(LogProblem::Malformed {
                        offset: self.sealed_to,
                        reason: format!(
                            "checksum mismatch in the next {} bytes",
                            unsealed.length()
                        ),
                    });
                }
                self.sealed_to = self.base + end as u64;
            }
            None => self.unsealed.update(line),
        }
        Ok(Some(Item::Annotation(text)))
    }

    /// Reads more; false at the end of the file. Items that were returned are dropped from the buffer.
    fn fill(&mut self) -> Result<bool, LogProblem> {
        if self.ended {
            return Ok(false);
        }
        if self.at > 0 {
            self.buffer.drain(..self.at);
            self.base += self.at as u64;
            self.at = 0;
        }
        let held = self.buffer.len();
        // The buffer grows as a big command's bytes arrive: a length in a header allocates nothing by itself.
        let room = CHUNK.max(held / 16);
        self.buffer.resize(held + room, 0);
        let got = loop {
            match self.input.read(&mut self.buffer[held..]) {
                Ok(got) => break got,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(LogProblem::Disk(error)),
            }
        };
        self.buffer.truncate(held + got);
        if let Some(spare) = &self.spare {
            spare.on_read(got);
        }
        self.ended = got == 0;
        Ok(got > 0)
    }
}

/// Whether the line end of an argument contains a zero, as a sector does that has never reached the disk.
fn has_zeroed_line_end(bytes: &[u8], spans: &[Span]) -> bool {
    spans.iter().any(|span| {
        let end = span.start as usize + span.length as usize;
        bytes
            .get(end..end + 2)
            .is_none_or(|line_end| line_end.contains(&0))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;
    use slotwise_foundation::resp::request::write_parts;

    const TEXT: &[u8] = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n#TS:17\r\n*1\r\n$5\r\nMULTI\r\n#TX:5 0,1\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\n\r\n\r\n";

    /// Returns one byte at a time.
    struct Slow<'a>(&'a [u8]);

    impl Read for Slow<'_> {
        fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
            let Some((first, rest)) = self.0.split_first() else {
                return Ok(0);
            };
            into[0] = *first;
            self.0 = rest;
            Ok(1)
        }
    }

    fn read_all(mut reader: LogReader<impl Read>) -> (Vec<(u64, String)>, Option<LogProblem>) {
        let mut all = Vec::new();
        loop {
            let offset = reader.offset();
            match reader.next_item() {
                Ok(None) => return (all, None),
                Err(problem) => return (all, Some(problem)),
                Ok(Some(Item::Annotation(text))) => {
                    all.push((offset, String::from_utf8_lossy(text).into_owned()));
                }
                Ok(Some(Item::Command(args))) => {
                    let words: Vec<_> = args.iter_from(0).map(String::from_utf8_lossy).collect();
                    all.push((offset, words.join(" ")));
                }
            }
        }
    }

    #[test]
    fn a_seal_is_compared_with_what_stands_before_it() {
        let (mut log, mut unsealed) = (Vec::new(), Unsealed::default());
        for _ in 0..2 {
            unsealed.update(TEXT);
            log.extend_from_slice(TEXT);
            unsealed.seal(&mut log);
        }
        let sealed = log.len() as u64 / 2;
        log.extend_from_slice(TEXT);
        let (all, problem) = read_all(LogReader::new(&log[..], 0));
        assert!(problem.is_none() && all.len() == 17, "{all:?}");
        let at = log.len() / 2 + 22; // the key of the second part
        log[at] ^= 1;
        match read_all(LogReader::new(Slow(&log), 0)).1 {
            Some(LogProblem::Malformed { offset, .. }) => assert_eq!(offset, sealed),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn commands_and_annotations_come_with_their_offsets_however_the_bytes_come() {
        let (all, problem) = read_all(LogReader::new(TEXT, 100));
        assert!(problem.is_none());
        let expected: Vec<(u64, String)> = [
            (100, "SELECT 0"),
            (123, "#TS:17"),
            (131, "MULTI"),
            (146, "#TX:5 0,1"),
            (157, "SET k \r\n"),
        ]
        .map(|(offset, text)| (offset, text.to_owned()))
        .to_vec();
        assert_eq!(all, expected);
        let (slowly, problem) = read_all(LogReader::new(Slow(TEXT), 100));
        assert!(problem.is_none());
        assert_eq!(slowly, expected);
    }

    #[test]
    fn a_log_cut_anywhere_says_where_what_is_whole_ends() {
        let (whole, _) = read_all(LogReader::new(TEXT, 0));
        let starts: Vec<u64> = whole.iter().map(|(offset, _)| *offset).collect();
        for length in 0..TEXT.len() {
            let (_, problem) = read_all(LogReader::new(&TEXT[..length], 0));
            let at_start = starts.contains(&(length as u64));
            match problem {
                None => assert!(at_start, "{length}"),
                Some(LogProblem::Truncated { offset }) => {
                    let expected = starts.iter().filter(|start| **start < length as u64).max();
                    assert_eq!(Some(&offset), expected);
                }
                Some(other) => panic!("{length}: {other}"),
            }
        }
    }

    /// A sealed log with a command of many arguments and one with a long value, both large, between small ones.
    fn with_large_commands() -> Vec<u8> {
        let mut log = TEXT.to_vec();
        let value = vec![b'v'; 3 * KEPT_BYTES_MAX];
        let many = std::iter::repeat_n(&b"element"[..], SKIPPED_BYTES_MIN / 4);
        write_parts(&mut log, many.len(), many);
        write_parts(&mut log, 3, [&b"SET"[..], b"k", &value].into_iter());
        log.extend_from_slice(TEXT);
        let mut unsealed = Unsealed::default();
        unsealed.update(&log);
        unsealed.seal(&mut log);
        log
    }

    #[test]
    fn skipping_large_commands_finds_the_same_offsets_and_the_same_damage() {
        let outline = |reader: LogReader<&[u8]>| {
            let (items, problem) = read_all(reader.strict());
            let offsets: Vec<u64> = items.iter().map(|(offset, _)| *offset).collect();
            let end = problem.map(|problem| match problem {
                LogProblem::Truncated { offset } => ("truncated", offset),
                LogProblem::Malformed { offset, .. } => ("malformed", offset),
                LogProblem::Disk(error) => panic!("{error}"),
            });
            (offsets, end)
        };
        let whole = with_large_commands();
        let skipped = read_all(LogReader::new(&whole[..], 0).skipping_large_commands());
        assert_eq!(skipped.0.iter().filter(|item| item.1.is_empty()).count(), 2);
        let mut random = Random::new(1);
        for _ in 0..20 {
            let mut log = whole.clone();
            let at = random.below(2 * KEPT_BYTES_MAX as u64) as usize;
            match random.below(3) {
                0 => log.truncate(at),
                1 => log[at..at + 512].fill(0),
                _ => {}
            }
            let skipping = LogReader::new(&log[..], 0).skipping_large_commands();
            assert_eq!(
                outline(skipping),
                outline(LogReader::new(&log[..], 0)),
                "{at}"
            );
        }
    }

    #[test]
    fn readers_that_share_a_buffer_read_the_same_commands() {
        let log = with_large_commands();
        let expected = read_all(LogReader::new(&log[..], 0)).0;
        let spare = Arc::new(SpareBuffer::default());
        for _ in 0..3 {
            let (items, problem) = read_all(LogReader::new(&log[..], 0).sharing(spare.clone()));
            assert!(problem.is_none() && items == expected);
        }
    }

    #[test]
    fn what_is_no_command_is_refused_with_its_place() {
        let mut torn = TEXT.to_vec();
        *torn.last_mut().unwrap() = 0;
        assert!(read_all(LogReader::new(&torn[..], 0)).1.is_none());
        let strictly = read_all(LogReader::new(&torn[..], 0).strict());
        assert!(matches!(
            strictly.1,
            Some(LogProblem::Malformed { offset: 57, .. })
        ));
        for bad in [
            &b"\0\0\0"[..],
            b"PING\r\n",
            b"*x\r\n",
            b"*0\r\n",
            b"*-1\r\n",
        ] {
            let mut text = TEXT.to_vec();
            text.extend_from_slice(bad);
            let (all, problem) = read_all(LogReader::new(&text[..], 0));
            assert_eq!(all.len(), 5);
            match problem {
                Some(LogProblem::Malformed { offset, .. }) => {
                    assert_eq!(offset, TEXT.len() as u64, "{bad:?}");
                }
                other => panic!("{bad:?}: {other:?}"),
            }
        }
    }
}
