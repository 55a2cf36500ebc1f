//! APPEND, SETRANGE and bit writes that copy much of a string. A worker builds the new string, which then replaces the old one.

use std::ops::Range;

use crate::keyspace::Value;
use crate::resp::{Args, ErrorReply, Key, Reply};
use crate::shard::offload;
use crate::shard::{IncrementalReply, Shard};
use crate::structures::entry::{Payload, Text};

/// So much is copied at once: a millisecond or two.
pub(super) const AT_ONCE_BYTES: usize = 4 << 20;
/// The same for one step.
const STEP_BYTES: usize = 512 * 1024;
/// A string that grows gets this part of its length as room for more.
const ROOM: usize = 8;

/// A string of which a part is new.
struct Edit {
    /// What is there of it.
    text: Vec<u8>,
    length: usize,
    /// Where the new part stands.
    offset: usize,
    part: Text,
}

impl Edit {
    /// Copies the next bytes; true when it is complete.
    fn copy(&mut self, old: &[u8]) -> bool {
        let at = self.text.len();
        let end = self.offset + self.part.len();
        let (from, stop) = match at {
            _ if at >= end => (&old[at..], self.length),
            _ if at >= self.offset => (&self.part[at - self.offset..], end),
            _ => (old.get(at..).unwrap_or_default(), self.offset),
        };
        let most = STEP_BYTES.min(stop - at);
        match from.get(..most) {
            Some(bytes) => self.text.extend_from_slice(bytes),
            None => {
                // The old string ends before the new part begins.
                self.text.extend_from_slice(from);
                self.text.resize(at + most, 0);
            }
        }
        self.text.len() == self.length
    }
}

impl IncrementalReply for Edit {
    fn write_batch(&mut self, value: &Payload<'_, Value>, _reply: &mut Reply<'_>) -> bool {
        match value {
            Payload::Bytes(old) => self.copy(old),
            _ => panic!("a string that is edited in steps stays one"),
        }
    }

    fn take_text(&mut self) -> Option<Vec<u8>> {
        Some(std::mem::take(&mut self.text))
    }
}

/// What APPEND and SETRANGE found.
pub(super) enum Edited {
    /// It is as well done at once, and has not been done.
    No,
    /// The string that was made in steps has taken its place.
    Yes,
    /// It has been left to be done in steps.
    Later,
}

/// Replaces a string with a worker's copy, which differs in these bytes and may be longer.
fn store(shard: &mut Shard, args: &Args<'_>, key: &Key<'_>, changes: Range<usize>, text: Vec<u8>) {
    let entry = shard.edit_bytes(args.db(), key, changes);
    let entry = entry.expect("the key is unchanged since the copy");
    let old = entry.take_text().and_then(Text::into_inner);
    entry.set_string(text);
    entry.set_raw(true);
    old.into_iter().for_each(|old| shard.discard_string(old));
}

/// Has a worker pad a string with zeros to `length` bytes, if that is long work. True if the string has grown.
#[inline]
pub fn grow_on_worker(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    length: usize,
) -> Result<bool, ErrorReply> {
    let entry = (length > AT_ONCE_BYTES)
        .then(|| shard.peek(args.db(), key))
        .flatten();
    let (entry, old) = match entry.map(|entry| (entry, entry.payload())) {
        Some((entry, Payload::Bytes(old))) if old.len() < length => (entry, old),
        _ => return Ok(false),
    };
    let bytes = entry.copied_for(length) + length - old.len();
    let padded = offload::prepare_on_worker(args, bytes / offload::BYTES_PER_ELEMENT, || {
        let mut text = vec![0; length + length / ROOM];
        text[..old.len()].copy_from_slice(old);
        text.truncate(length);
        Some(text)
    })?;
    Ok(padded
        .map(|text| store(shard, args, key, 0..0, text))
        .is_some())
}

/// Puts argument `index` at `offset` into the string of `key`, where that means to copy much.
#[cold]
pub(super) fn edit_in_steps(
    shard: &mut Shard,
    args: &Args<'_>,
    key: &Key<'_>,
    (offset, index): (usize, usize),
) -> Edited {
    let part = args.get(index);
    let end = offset + part.len();
    if let Some(text) = offload::take_prepared() {
        store(shard, args, key, offset..end, text);
        return Edited::Yes;
    }
    let entry = shard.keyspace.find(args.db(), key);
    let Some((entry, Payload::Bytes(old))) = entry.map(|entry| (entry, entry.payload())) else {
        return Edited::No;
    };
    let length = end.max(old.len());
    let at_once = entry.copied_for(length) + part.len() + offset.saturating_sub(old.len());
    // In steps all of it is copied: not for a small part of that.
    if !args.caller.waits || at_once <= AT_ONCE_BYTES || at_once < length / 4 {
        return Edited::No;
    }
    let room = match length > old.len() {
        true => length / ROOM,
        false => 0,
    };
    let edit = Edit {
        text: Vec::with_capacity(length + room),
        length,
        offset,
        part: match args.text(index) {
            Some(text) => text.clone(),
            None => Text::new(part.to_vec()),
        },
    };
    shard.unfinished_reply = Some(Box::new(edit));
    Edited::Later
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_put_before_within_and_behind_the_old_string() {
        let old: Vec<u8> = (0..2 * STEP_BYTES + 9).map(|n| n as u8).collect();
        for (offset, part) in [
            (0, STEP_BYTES + 1),
            (5, 3 * STEP_BYTES),
            (STEP_BYTES, 7),
            (old.len(), STEP_BYTES),
            (old.len() + 2 * STEP_BYTES + 1, 5),
        ] {
            let part = vec![b'x'; part];
            let mut expected = old.clone();
            expected.resize(old.len().max(offset + part.len()), 0);
            expected[offset..offset + part.len()].copy_from_slice(&part);
            let mut edit = Edit {
                text: Vec::new(),
                length: expected.len(),
                offset,
                part: Text::new(part),
            };
            while !edit.copy(&old) {}
            assert!(edit.text == expected, "at {offset}");
        }
    }
}
