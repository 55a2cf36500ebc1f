//! APPEND, SETRANGE and bit writes that copy much of a string. A worker builds the new string, which then replaces the old one.

use super::with_bytes;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::Text;
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, Job};

/// Copying this much takes a millisecond or two.
const INLINE_BYTES_MAX: usize = 4 << 20;

/// A string that grows gets this fraction of its length as spare capacity.
const SPARE_DIVISOR: usize = 8;

/// What a worker has done to a string.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Edited {
    No,
    Overwritten,
    Extended,
}

/// Has a worker pad the string of the request's key to `offset` and put argument `part` there, if that copies much. `finish` runs afterwards.
/// `known_len` is the string's length, or 0 if the caller has not looked it up.
#[inline]
pub fn edit_long(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    (offset, part): (usize, Option<usize>),
    known_len: usize,
    finish: impl FnOnce(&mut Shard, &Args<'_>, &mut Reply<'_>, Edited) -> Result<(), ErrorReply>
    + Send
    + 'static,
) -> Handled {
    let end = offset + part.map_or(0, |at| args.get(at).len());
    let is_candidate = args.caller.waits && end.max(known_len) > INLINE_BYTES_MAX;
    let Some(old_len) = is_candidate
        .then(|| length_if_long(shard, args, offset, end))
        .flatten()
    else {
        return finish(shard, args, reply, Edited::No).map(|()| None);
    };
    let (length, spare, edited) = match end > old_len {
        true => (end, end / SPARE_DIVISOR, Edited::Extended),
        false => (old_len, 0, Edited::Overwritten),
    };
    Ok(Some(Job::write(
        Some(length / job::BYTES_PER_ELEMENT),
        move |values, args| {
            with_bytes(Some(values.only()), |old| {
                let mut text = vec![0; length + spare];
                text.truncate(length);
                text[..old.len()].copy_from_slice(old);
                text[offset..end].copy_from_slice(part.map_or(&[], |at| args.get(at)));
                text
            })
        },
        move |shards, args, reply, text| {
            let (key, text) = (args.key(1), text?);
            let shard = shards.of(&key);
            let entry = shard
                .edit_bytes(args.db(), &key, offset..end)
                .expect("the key is unchanged");
            let old = entry.take_text().and_then(Text::into_inner);
            entry.set_string(text);
            entry.set_raw(true);
            old.into_iter().for_each(|old| shard.discard_string(old));
            finish(shard, args, reply, edited)
        },
    )))
}

/// The length of the string, if an edit in place would write so much that copying all of it is worthwhile.
fn length_if_long(shard: &mut Shard, args: &Args<'_>, offset: usize, end: usize) -> Option<usize> {
    let entry = shard.peek(args.db(), &args.key(1))?;
    let old_len = with_bytes(Some(entry), <[u8]>::len).ok()?;
    let written = entry.copied_for(end) + end - offset.min(old_len);
    (written > INLINE_BYTES_MAX.max(end.max(old_len) / 4)).then_some(old_len)
}
