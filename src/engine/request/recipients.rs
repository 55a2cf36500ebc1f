//! Confirms the recipients of the messages that a pipeline of plain commands has published.
//!
//! Its batch does not wait for earlier subscriptions on other cores (`publish_barrier.rs`) before it runs, but before it ends.
//! Its messages and replies have not left by then. If any subscription has changed meanwhile, the recipients are looked up again.

use std::ops::Range;

use crate::mesh::Fragment;
use crate::net::{Batch, Connection, Summary};
use crate::pubsub::{Audience, Outgoing, Topic};
use crate::resp::Reply;

use crate::engine::context::Context;
use crate::engine::core::Core;

impl Core {
    /// Called before the end of a batch that has run ahead of earlier subscriptions. False if it has to wait; [`Core::continue_batch`] is then called again.
    pub(super) fn confirm_recipients(
        &mut self,
        connection: &mut Connection,
        batch: &mut Batch,
        summary: &mut Summary,
    ) -> bool {
        let (cx, barrier) = (&mut self.cx, &mut self.clients.barrier);
        if barrier.holds_batch(connection) {
            return false;
        }
        let (current, mut is_stale) = (cx.links.subscription_changes() as u32, false);
        batch.for_each_section(|it| {
            is_stale |= it.has_published && it.subscription_changes != current
        });
        match &cx.shard {
            Some(shard) if is_stale => batch.for_each_part(|fragment, section| {
                publish_again(cx, &shard.pushes.audience, fragment, section);
            }),
            // A script over its time limit may never return the shard.
            None if is_stale && !cx.gates.busy => {
                connection.publish_question = barrier.ask_for_shard(cx);
                return !barrier.holds_batch(connection);
            }
            _ => {}
        }
        summary.has_extras |= is_stale;
        connection.publish_question = 0;
        true
    }
}

/// Replaces a section's messages to subscribers, and the numbers of receivers in its replies.
#[cold]
fn publish_again(cx: &Context, audience: &Audience, fragment: &mut Fragment, index: usize) {
    let section = &fragment.sections[index];
    // Without its replies, it is unknown which requests were refused.
    if !section.has_published || section.has(|it| it.is_over_budget) {
        return;
    }
    let (mut messages, mut edits) = (Vec::new(), Vec::new());
    for at in fragment.requests_of(index) {
        let request = &fragment.requests[at];
        let command = cx.table.by_id(request.command);
        if command.publishes()
            && let Some(range) = integer_in(&fragment.out, fragment.replies(at..at + 1))
        {
            let topic = if command.spec.keys.is_empty() {
                Topic::Channel
            } else {
                Topic::Shard
            };
            let (args, mut reply) = (fragment.args(request), Vec::new());
            let addressed = audience.address(topic, args.get(1), args.get(2));
            Reply::new(&mut reply, false).count(addressed.as_ref().map_or(0, |it| it.1));
            messages.extend(addressed.map(|it| it.0));
            if reply != fragment.out[range.clone()] {
                edits.push((range, reply));
            }
        }
    }
    fragment.edit_replies(&edits);
    let published = &mut fragment.sections[index].extras().published;
    published.retain(|it| !matches!(it, Outgoing::Publication(..)));
    published.append(&mut messages);
}

/// The integer reply in this range of `out`, if the request has one. The header of an EXEC may precede it, and pushes may follow.
fn integer_in(out: &[u8], mut range: Range<usize>) -> Option<Range<usize>> {
    loop {
        let bytes = &out[range.clone()];
        let end = range.start + bytes.iter().position(|it| *it == b'\n')? + 1;
        match bytes[0] {
            b':' => return Some(range.start..end),
            b'*' => range.start = end,
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_publish_that_has_run_has_an_integer_reply() {
        let find = |reply: &str| {
            integer_in(
                format!("+OK\r\n{reply}:9\r\n").as_bytes(),
                5..5 + reply.len(),
            )
        };
        assert_eq!(find(":12\r\n"), Some(5..10));
        assert_eq!(find("*2\r\n:0\r\n>2\r\n"), Some(9..13));
        for refused in ["", "*-1\r\n", "_\r\n", "-BUSY :1\r\n", "*1\r\n-ERR\r\n"] {
            assert_eq!(find(refused), None);
        }
    }
}
