//! Puts the replies of a batch's fragments into the order of its requests.

use std::collections::VecDeque;
use std::ops::Range;

use smallvec::SmallVec;

use slotwise_dispatch::merge::merge_by_key;
use slotwise_dispatch::spec::Run;
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::bytes::append;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Insertion, Reply};
use slotwise_foundation::structures::table::prefetch;
use slotwise_shard::mesh::Fragment;

use super::{Batch, HAS_GROUP, Part, Source};

/// Room for the header of an EXEC, which would otherwise double a large buffer.
const HEADER_BYTES: usize = 64;

impl Batch {
    /// Writes the replies in order. `strings` has the long strings of each section, or is empty; they are returned with their new
    /// offsets, or `None` if there is no memory. Calls `count` for each request that was divided into shares, with its command,
    /// arguments, clock ticks and reply bytes. An error from that replaces the reply.
    pub fn assemble(
        &self,
        out: &mut Vec<u8>,
        strings: &mut [VecDeque<Insertion>],
        mut count: impl FnMut(u16, &Args<'_>, u64, usize) -> Result<(), ErrorReply>,
    ) -> Option<Vec<Insertion>> {
        let (group, mut inserted) = (self.group.as_deref().expect(HAS_GROUP), Vec::new());
        let (mut bytes, mut share_ticks) = (self.inline.len(), 0);
        // The fragment of each part, with the index of its next reply.
        let mut fragments = SmallVec::<(&Fragment, usize), 16>::new();
        let fragment_of = |part: &Part| {
            let fragment = group.fragments[usize::from(part.fragment)].1.as_deref();
            fragment.expect("the fragment is at home")
        };
        for part in &self.parts {
            let fragment = fragment_of(part);
            let requests = fragment.requests_of(part.section.into());
            let replies = fragment.replies(requests.clone());
            // For the next batches of the group.
            prefetch(fragment.out.as_ptr().wrapping_add(replies.end + 64));
            prefetch(fragment.out.as_ptr().wrapping_add(replies.end + 128));
            bytes += replies.len();
            share_ticks += fragment.sections[usize::from(part.section)].share_ticks;
            fragments.push((fragment, requests.start));
        }
        out.try_reserve(bytes + HEADER_BYTES).ok()?;
        let key_ticks = share_ticks
            .checked_div(self.share_keys.len() as u64)
            .unwrap_or(0);
        let mut shares = SmallVec::<Option<&[u8]>, 16>::new();
        if self.has_shares() {
            shares.resize(fragments.len(), None);
        }
        let fragments = &mut fragments[..];
        let (mut inline_at, mut share_keys) = (0, &self.share_keys[..]);
        let (mut shared, mut exec_start) = (group.divided.requests[self.divided.clone()].iter(), 0);
        for &source in &self.sources {
            match source {
                Source::Inline(bytes) => {
                    out.extend_from_slice(&self.inline[inline_at..][..bytes as usize]);
                    inline_at += bytes as usize;
                }
                Source::Part(index, requests) => {
                    let (fragment, next) = &mut fragments[usize::from(index)];
                    let range = fragment.replies(*next..*next + requests as usize);
                    *next += requests as usize;
                    if let Some(strings) = strings.get_mut(usize::from(index)) {
                        move_inserted(strings, &range, out.len(), &mut inserted);
                    }
                    append(out, &fragment.out[range.start..], range.len());
                }
                Source::ExecBegin(length) => {
                    exec_start = out.len();
                    Reply::new(out, self.origin.caller.resp3).array(length as usize);
                }
                Source::ExecEnd => {
                    if let Some(error) = &group.exec_refusal {
                        inserted.retain(|text: &Insertion| text.at < exec_start);
                        out.truncate(exec_start);
                        Reply::new(out, false).error(error);
                    }
                }
                Source::Shares(keys) => {
                    let owners;
                    (owners, share_keys) = share_keys.split_at(keys as usize);
                    let next_reply = |index: usize| {
                        let (fragment, next) = &mut fragments[index];
                        let fragment: &Fragment = fragment;
                        *next += 1;
                        let range = fragment.replies(*next - 1..*next);
                        prefetch(fragment.out.as_ptr().wrapping_add(range.end + 192));
                        prefetch(fragment.out.as_ptr().wrapping_add(range.end + 256));
                        &fragment.out[range]
                    };
                    let (start, earlier) = (out.len(), inserted.len());
                    let move_string = |index: usize, rest: &[u8], to| {
                        let at = rest.as_ptr().addr()
                            - fragment_of(&self.parts[index]).out.as_ptr().addr();
                        strings
                            .get_mut(index)
                            .is_some_and(|it| move_inserted(it, &(at..at + 1), to, &mut inserted))
                    };
                    let mut reply = Reply::new(out, self.origin.caller.resp3);
                    let request = shared.next().expect("each divided request is kept");
                    let (args, command) = (
                        group.divided.args(request),
                        commands().by_id(request.command),
                    );
                    let (Run::Keys { merge, .. } | Run::Every { merge, .. }) = command.spec.run
                    else {
                        unreachable!("{} has no shares", command.name);
                    };
                    merge_by_key(
                        merge,
                        &args,
                        owners,
                        &mut shares,
                        next_reply,
                        move_string,
                        &mut reply,
                    );
                    if out.get(start) == Some(&b'-') {
                        inserted.truncate(earlier);
                    }
                    let shared: usize = inserted[earlier..].iter().map(|it| it.text.len()).sum();
                    let ticks = key_ticks * u64::from(keys);
                    if let Err(error) =
                        count(request.command, &args, ticks, out.len() - start + shared)
                    {
                        inserted.truncate(earlier);
                        out.truncate(start);
                        Reply::new(out, false).error(&error);
                    }
                }
            }
        }
        Some(inserted)
    }
}

/// Moves the strings that belong into these bytes, which are copied to offset `to`, and returns whether there are any.
/// Earlier ones are left from failed requests.
#[inline]
fn move_inserted(
    from: &mut VecDeque<Insertion>,
    range: &Range<usize>,
    to: usize,
    into: &mut Vec<Insertion>,
) -> bool {
    let (count, before) = (
        from.iter().take_while(|it| it.at < range.end).count(),
        into.len(),
    );
    if count > 0 {
        let own = from.drain(..count).filter(|it| it.at >= range.start);
        into.extend(own.map(|it| Insertion {
            at: it.at - range.start + to,
            text: it.text,
        }));
    }
    into.len() > before
}
