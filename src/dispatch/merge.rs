//! Replies of parts made into the reply of the whole.

use crate::spec::{Merge, MergeFn};
use slotwise_foundation::base::bytes::append;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{Insertion, Reply};

/// Merges the parts' replies, in the order of the shards. The first error is the reply.
pub fn merge(how: Merge, args: &Args<'_>, parts: &[Vec<u8>], reply: &mut Reply<'_>) {
    if let Some(error) = parts.iter().find(|part| part.first() == Some(&b'-')) {
        reply.buffer().extend_from_slice(error);
        return;
    }
    match how {
        Merge::With(function) => merge_with(function, args, parts.iter().map(Vec::as_slice), reply),
        Merge::Ok => match parts.first() {
            Some(first) => reply.buffer().extend_from_slice(first),
            None => reply.ok(),
        },
        Merge::Sum => {
            let sum = parts
                .iter()
                .filter_map(|part| header(part))
                .map(|(count, _)| count)
                .sum();
            reply.integer(sum);
        }
        Merge::Interleave => unreachable!("replies for keys are merged by `merge_by_key`"),
    }
}

#[cold]
fn merge_with<'a>(
    function: MergeFn,
    args: &Args<'_>,
    parts: impl Iterator<Item = &'a [u8]>,
    reply: &mut Reply<'_>,
) {
    let parts: Vec<&[u8]> = parts.collect();
    match parts.iter().find(|part| part.starts_with(b"-")) {
        Some(error) => reply.buffer().extend_from_slice(error),
        None => function(args, &parts, reply),
    }
}

/// Merges the shards' replies to their shares of one request. `owners` has, for each key in order, the index of its shard in
/// `shares`, which is scratch space and all `None` between calls. `reply_of` is called once for each of these shards.
///
/// A long string may be missing from its share. `move_insertion` gets its shard, the bytes after its header and its offset in the merged
/// reply, and returns whether it is.
#[inline]
pub fn merge_by_key<'a>(
    how: Merge,
    args: &Args<'_>,
    owners: &[u16],
    shares: &mut [Option<&'a [u8]>],
    mut reply_of: impl FnMut(usize) -> &'a [u8],
    mut move_insertion: impl FnMut(usize, &[u8], usize) -> bool,
    reply: &mut Reply<'_>,
) {
    if let Merge::With(function) = how {
        let parts = owners.iter().map(|owner| reply_of(usize::from(*owner)));
        return merge_with(function, args, parts, reply);
    }
    let start = reply.written();
    let (mut sum, mut error) = (0, None);
    if how == Merge::Interleave {
        reply.array(owners.len());
    }
    for owner in owners.iter().map(|owner| usize::from(*owner)) {
        let rest = shares[owner].get_or_insert_with(|| {
            let share = reply_of(owner);
            if share.first() == Some(&b'-') {
                error.get_or_insert(share);
            }
            let (number, length) = line_number(share);
            sum += number;
            &share[length..]
        });
        if how == Merge::Interleave && error.is_none() {
            let length = match line_number(rest) {
                (bytes @ 0.., line) if rest[0] == b'$' => {
                    let is_inserted = bytes as usize >= Insertion::SHORTEST
                        && move_insertion(owner, &rest[line..], reply.written() + line);
                    line + 2 + if is_inserted { 0 } else { bytes as usize }
                }
                (_, line) => line,
            };
            append(reply.buffer(), rest, length);
            *rest = &rest[length..];
        }
    }
    for owner in owners {
        shares[usize::from(*owner)] = None;
    }
    match (error, how) {
        (Some(error), _) => {
            reply.buffer().truncate(start);
            reply.buffer().extend_from_slice(error);
        }
        (None, Merge::Sum) => reply.integer(sum),
        (None, Merge::Ok) => reply.ok(),
        (None, Merge::Interleave | Merge::With(_)) => {}
    }
}

/// The count in the first line of a handler's reply, or -1 if it has none, and the length of that line.
#[inline]
fn line_number(reply: &[u8]) -> (i64, usize) {
    let (mut number, mut at) = (0, 1);
    while reply[at].is_ascii_digit() {
        number = number * 10 + i64::from(reply[at] - b'0');
        at += 1;
    }
    if reply[at] == b'\r' {
        return (number, at + 2);
    }
    (
        -1,
        memchr::memchr(b'\n', reply).map_or(reply.len(), |end| end + 1),
    )
}

/// The number in a reply's first line, and where the rest begins.
fn header(part: &[u8]) -> Option<(i64, usize)> {
    let end = memchr::memchr(b'\r', part)?;
    Some((parse_i64(part.get(1..end)?)?, end + 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::resp::request::Caller;

    fn no_args() -> Args<'static> {
        Args::new(b"", &[], Caller::default())
    }

    fn merged(how: Merge, parts: &[&str]) -> String {
        let parts: Vec<Vec<u8>> = parts.iter().map(|part| part.as_bytes().to_vec()).collect();
        let mut out = Vec::new();
        merge(how, &no_args(), &parts, &mut Reply::new(&mut out, false));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn replies_to_several_keys_come_in_the_order_of_the_keys() {
        let merged = |how, owners: &[u16], replies: [&str; 2]| {
            let (mut out, mut shares) = (b"before".to_vec(), [None; 2]);
            let reply_of = |owner: usize| replies[owner].as_bytes();
            let mut reply = Reply::new(&mut out, false);
            merge_by_key(
                how,
                &no_args(),
                owners,
                &mut shares,
                reply_of,
                |_, _, _| false,
                &mut reply,
            );
            assert_eq!(shares, [None; 2]);
            String::from_utf8(out.split_off(6)).unwrap()
        };
        let strings = ["*3\r\n$2\r\n\r\n\r\n$-1\r\n_\r\n", "*1\r\n$0\r\n\r\n"];
        assert_eq!(
            merged(Merge::Interleave, &[0, 1, 0, 0], strings),
            "*4\r\n$2\r\n\r\n\r\n$0\r\n\r\n$-1\r\n_\r\n"
        );
        assert_eq!(
            merged(Merge::Sum, &[1, 1, 0], [":1\r\n", ":12\r\n"]),
            ":13\r\n"
        );
        let failed = ["*1\r\n_\r\n", "-ERR x\r\n"];
        assert_eq!(merged(Merge::Interleave, &[0, 1], failed), "-ERR x\r\n");
        assert_eq!(merged(LAST, &[0, 1], failed), "-ERR x\r\n");
        assert_eq!(merged(LAST, &[1, 0], [":1\r\n", ":2\r\n"]), ":1\r\n");
    }

    const LAST: Merge =
        Merge::With(|_, parts, reply| reply.buffer().extend_from_slice(parts[parts.len() - 1]));

    #[test]
    fn a_function_merges_the_parts_unless_one_is_an_error() {
        assert_eq!(merged(LAST, &[":1\r\n", ":2\r\n"]), ":2\r\n");
        assert_eq!(merged(LAST, &["-ERR x\r\n", ":2\r\n"]), "-ERR x\r\n");
    }

    #[test]
    fn parts_become_one_reply_and_an_error_wins() {
        assert_eq!(
            merged(Merge::Sum, &[":3\r\n", ":-1\r\n", ":40\r\n"]),
            ":42\r\n"
        );
        assert_eq!(merged(Merge::Ok, &["+OK\r\n", "+OK\r\n"]), "+OK\r\n");
        assert_eq!(merged(Merge::Sum, &[":3\r\n", "-ERR x\r\n"]), "-ERR x\r\n");
    }
}
