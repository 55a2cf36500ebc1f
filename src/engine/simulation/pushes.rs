//! Checks the order of invalidations relative to replies, and that keyspace events reveal only durable writes.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use super::client::{Client, Push, Record, Value};
use super::history::{Command, Node, Values};
use super::workload::{APPEND_CHANNEL, Meaning, TOKEN};

/// Returns the first violation of each rule.
pub(super) fn check(clients: &[Client], nodes: &[Node<'_>], values: &Values<'_>) -> Vec<String> {
    let reads = tracked_reads(clients, nodes, values);
    let verdicts = [
        reads.iter().try_for_each(StaleRead::check_invalidated),
        reads.iter().try_for_each(StaleRead::check_own_write),
        reads.iter().try_for_each(StaleRead::check_other_write),
    ];
    verdicts.into_iter().filter_map(Result::err).collect()
}

/// Whether the client has sent this command, and it has never failed.
fn has_succeeded(client: &Client, start: &[&str]) -> bool {
    let has_start = |request: &[Vec<u8>]| start.iter().zip(request).all(|(a, b)| a.as_bytes() == b);
    let mut records = client
        .records
        .iter()
        .filter(|it| has_start(&it.op.requests[0]))
        .peekable();
    records.peek().is_some() && records.all(|it| !matches!(it.replies[..], [] | [Value::Error(_)]))
}

/// With `appendfsync always`, a crash at `time` keeps every write whose event a subscriber has received.
pub(super) fn check_events_are_durable(
    clients: &[Client],
    time: u64,
    recovered: &[Command],
) -> Verdict {
    for client in clients {
        let mut events = BTreeMap::<&[u8], usize>::new();
        let arrived = client.pushes.iter().filter(|push| push.arrived < time);
        let messages = arrived.filter_map(Push::message);
        for (_, key) in messages.filter(|it| it.0 == APPEND_CHANNEL.as_bytes()) {
            *events.entry(key).or_default() += 1;
        }
        for (key, count) in events {
            let writes = recovered
                .iter()
                .filter(|it| it[0].eq_ignore_ascii_case(b"APPEND") && it[1] == key);
            if writes.count() < count {
                return Err(format!(
                    "a write to {} is lost at time {time}, although {count} of its events have arrived",
                    key.escape_ascii()
                ));
            }
        }
    }
    Ok(())
}

/// A tracking client has read a key that was changed afterwards.
struct StaleRead<'a> {
    tracker: &'a Client,
    reader: &'a Node<'a>,
    key: &'static str,
    /// The first operation that has changed the value.
    writer: &'a Node<'a>,
}

fn tracked_reads<'a>(
    clients: &'a [Client],
    nodes: &'a [Node<'a>],
    values: &Values<'_>,
) -> Vec<StaleRead<'a>> {
    let mut writers = BTreeMap::new();
    for node in nodes {
        writers.extend(node.writes.iter().map(|(_, token, _)| (*token, node)));
    }
    let tracks = |index: &usize| {
        clients[*index].is_connected() && has_succeeded(&clients[*index], &["CLIENT", "TRACKING"])
    };
    let trackers: BTreeSet<usize> = (0..clients.len()).filter(tracks).collect();
    let mut reads = Vec::new();
    for reader in nodes.iter().filter(|it| trackers.contains(&it.client)) {
        if matches!(reader.record.op.meaning, Meaning::Copied(_)) {
            continue;
        }
        for (key, seen) in &reader.reads {
            let next = values[key][seen.len()..].chunks(TOKEN).next();
            reads.extend(next.map(|token| StaleRead {
                tracker: &clients[reader.client],
                reader,
                key,
                writer: writers[token],
            }));
        }
    }
    reads
}

impl StaleRead<'_> {
    /// The first invalidation of the key after the reply to the read. A client ignores earlier ones, since it has cached nothing yet.
    fn invalidation(&self) -> Option<&Push> {
        // An operation that writes a key after reading it may get the invalidation before its reply.
        let answered = self.reader.position + usize::from(!std::ptr::eq(self.reader, self.writer));
        let key = Value::Text(self.key.into());
        let mut later = self
            .tracker
            .pushes
            .iter()
            .filter(|push| push.answered >= answered);
        later.find(|push| matches!(&push.items[..], [_, Value::Array(keys)] if keys.contains(&key)))
    }

    fn check_invalidated(&self) -> Verdict {
        match self.invalidation() {
            Some(_) => Ok(()),
            None => Err(format!(
                "{} got no invalidation of {} after its reply",
                self.reader.name(),
                self.key
            )),
        }
    }

    /// The invalidation for a client's own write precedes the reply to its next operation.
    fn check_own_write(&self) -> Verdict {
        let is_late = |push: &Push| push.begun > self.writer.position + 1;
        match self.writer.client == self.reader.client && self.invalidation().is_some_and(is_late) {
            true => Err(format!(
                "{}: a later reply precedes its own invalidation",
                self.writer.name()
            )),
            false => Ok(()),
        }
    }

    /// If the value was cached before another client sent its write, the invalidation is in the socket when that client has its reply.
    fn check_other_write(&self) -> Verdict {
        let (read, write) = (self.reader.record, self.writer.record);
        let was_cached = read.answered.is_some_and(|it| it < write.sent);
        let is_late = |push: &Push| write.answered.is_some_and(|it| it < push.arrived);
        let applies =
            self.writer.client != self.reader.client && was_cached && !self.tracker.was_congested;
        // The tracking client's own writes hold back its output, as docs/reference/differences.md says.
        let is_writing = |it: &Record| {
            let reads: [&[u8]; 3] = [b"GET", b"MGET", b"LRANGE"];
            write.answered.is_some_and(|answered| it.sent < answered)
                && it.answered.is_none_or(|answered| answered > write.sent)
                && it
                    .op
                    .requests
                    .iter()
                    .any(|request| !reads.contains(&&request[0][..]))
        };
        let applies =
            applies && !self.tracker.awaits_fsync && !self.tracker.records.iter().any(is_writing);
        match applies && self.invalidation().is_some_and(is_late) {
            true => Err(format!(
                "{} was answered before the invalidation for {} was sent",
                self.writer.name(),
                self.reader.name()
            )),
            false => Ok(()),
        }
    }
}
