//! Rewrites the replication stream for a Valkey replica, or a Redis replica in a cluster.
//!
//! Writes are propagated in a form that both Redis and Valkey accept wherever one exists. Idempotent producers and NACKed
//! entries have none, and a replica discards a whole transaction that contains an unknown command. These commands are therefore
//! reduced to what a full sync gives Valkey: producers are omitted, and NACKed entries belong to the consumer with the empty name.
//!
//! Each command is replaced by exactly one command of the same length, so offsets, WAIT and partial resync are unaffected.

use std::ops::Range;

use memchr::memchr;
use smallvec::SmallVec;

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::encode_command as command;
use slotwise_store::persistence::rdb::code::value_type::{STREAM_4, STREAM_5};

/// Longer commands are forwarded unchanged instead of being buffered. Valkey rejects a duplicate XADD or a second RESTORE of
/// that size with a log line, and applies the rest of the transaction.
const COMMAND_BYTES_MAX: usize = 1 << 20;
/// Leading arguments that are inspected: one more than the longest pattern has.
const ARGS_MAX: usize = 11;

/// An incremental scanner over one replica's stream, which must start at a command boundary.
#[derive(Default)]
pub struct Translator {
    /// The part of the current command that has not been forwarded.
    held: Vec<u8>,
    /// Offset of the next header line, relative to `held`. It is past the end while an argument is incomplete.
    next: usize,
    args_left: usize,
    /// The leading arguments of the current command, relative to its start.
    args: Vec<Range<usize>>,
    /// The start of the current command has been forwarded.
    is_oversized: bool,
    /// The key of the previous command, if that was a RESTORE.
    restored: Option<Vec<u8>>,
    is_for_redis: bool,
}

impl Translator {
    /// For Redis 8, which only lacks the versions of search definitions.
    pub fn for_redis() -> Self {
        Translator {
            is_for_redis: true,
            ..Translator::default()
        }
    }

    /// Replaces the next bytes of the stream with the bytes to send. An incomplete command is held back.
    pub fn translate(&mut self, bytes: &mut Vec<u8>) {
        bytes.splice(..0, std::mem::take(&mut self.held));
        let mut start = 0;
        while self.next <= bytes.len() {
            if self.args_left == 0 && !self.args.is_empty() {
                match std::mem::take(&mut self.is_oversized) {
                    true => self.restored = None,
                    false => self.rewrite(&mut bytes[start..self.next]),
                }
                self.args.clear();
                start = self.next;
            }
            let Some(length) = memchr(b'\n', &bytes[self.next..]) else {
                break;
            };
            let line = bytes[self.next..][..length].trim_ascii_end();
            self.next += length + 1;
            let number = line.get(1..).and_then(parse_i64);
            match (
                line.first(),
                number.and_then(|number| usize::try_from(number).ok()),
            ) {
                (Some(b'$'), Some(length)) if self.args_left > 0 => {
                    if self.args.len() < ARGS_MAX {
                        self.args
                            .push(self.next - start..self.next - start + length);
                    }
                    self.next += length + 2;
                    self.args_left -= 1;
                }
                (Some(b'*'), Some(count @ 1..)) => self.args_left = count,
                // A keepalive newline of an upstream primary.
                _ => {
                    (start, self.args_left) = (self.next, 0);
                    self.args.clear();
                }
            }
        }
        self.is_oversized |= self.next - start > COMMAND_BYTES_MAX;
        if self.is_oversized {
            start = self.next.min(bytes.len());
        }
        self.held = bytes.split_off(start);
        self.next -= start;
    }

    fn rewrite(&mut self, bytes: &mut [u8]) {
        let args: SmallVec<&[u8], ARGS_MAX> = self
            .args
            .iter()
            .map(|range| &bytes[range.clone()])
            .collect();
        let restored = self.restored.take();
        let replacement = match args[..] {
            [b"FT._MERGE", ..] => no_op(bytes.len()),
            _ if self.is_for_redis => None,

            // It may share a transaction with the deletions of its documents.
            [b"FT._DROPINDEXIFX" | b"_FT._DROPINDEXIFX", ..] => no_op(bytes.len()),
            // An XADD with `*` is a duplicate, which only increments a counter.
            [b"XCFGSET" | b"XIDMPRECORD", ..] | [b"XADD", _, b"IDMP", _, _, b"*", ..] => {
                no_op(bytes.len())
            }
            [
                b"XNACK",
                key,
                group,
                b"FAIL",
                b"IDS",
                b"1",
                id,
                b"RETRYCOUNT",
                count,
                b"FORCE",
            ] => Some(command(&[
                b"XCLAIM",
                key,
                group,
                b"",
                b"0",
                id,
                b"RETRYCOUNT",
                count,
                b"FORCE",
                b"JUSTID",
            ])),
            // The second of the two forms that `Shard::record_value` records.
            [b"RESTORE", key, _, [STREAM_4 | STREAM_5, ..], ..]
                if restored.as_deref() == Some(key) =>
            {
                no_op(bytes.len())
            }
            [b"RESTORE", key, ..] => {
                self.restored = Some(key.to_vec());
                None
            }
            _ => None,
        };
        drop(args);
        if let Some(replacement) = replacement.filter(|new| new.len() == bytes.len()) {
            bytes.copy_from_slice(&replacement);
        }
    }
}

/// A command of exactly `length` bytes that has no effect: unknown capabilities are ignored.
fn no_op(length: usize) -> Option<Vec<u8>> {
    // Each form skips the lengths at which the padding's header gains a digit.
    let forms: [&[&[u8]]; 2] = [
        &[b"REPLCONF", b"capa"],
        &[b"REPLCONF", b"capa", b"", b"capa"],
    ];
    forms.into_iter().find_map(|form| {
        let space = length.checked_sub(command(form).len() + "$\r\n\r\n".len())?;
        let padding = (0..space)
            .rev()
            .find(|padding| padding + padding.to_string().len() <= space)?;
        let padded = command(&[form, &[&vec![b'-'; padding]]].concat());
        (padded.len() == length).then_some(padded)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Vec<u8> {
        command(&text.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn a_no_op_exists_for_every_length_of_a_replaced_command() {
        for length in line("XIDMPRECORD  p i 1-1").len()..1100 {
            assert_eq!(no_op(length).map(|bytes| bytes.len()), Some(length));
        }
    }

    #[test]
    fn the_output_does_not_depend_on_chunk_boundaries() {
        let record = line("XIDMPRECORD s p i 1-1");
        let long = record.repeat(COMMAND_BYTES_MAX / record.len() + 1);
        let unchanged = [
            command(&[b"SET", b"k", &record]),
            b"\n".to_vec(),
            line("RESTORE s 0 \x1b REPLACE"),
            command(&[b"MSET", b"k", &long, b"l", &record]),
        ]
        .concat();
        let nack = line("XNACK s g FAIL IDS 1 1-1 RETRYCOUNT 3 FORCE");
        let claim = line("XCLAIM s g  0 1-1 RETRYCOUNT 3 FORCE JUSTID");
        let input = [&unchanged[..], &record, &nack].concat();
        let expected = [unchanged, no_op(record.len()).unwrap(), claim].concat();
        for size in [1, 7, 4096, input.len()] {
            let (mut translator, mut output) = (Translator::default(), Vec::new());
            for chunk in input.chunks(size) {
                let mut bytes = chunk.to_vec();
                translator.translate(&mut bytes);
                assert!(
                    translator.held.len() < 200,
                    "long commands are not buffered"
                );
                output.append(&mut bytes);
            }
            assert!(output == expected, "chunks of {size} bytes");
        }
    }
}
