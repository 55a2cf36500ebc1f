//! A line of CLIENT LIST, and a core's answer to who lists its clients.

use smallvec::SmallVec;

use super::filter::is_selected;
use slotwise_dispatch::client::Client;
use slotwise_shard::mesh::message::ClientFilter;
use slotwise_shard::pubsub::Topic;

/// What a core knows of a connection beyond what commands remember of its client.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConnectionFacts {
    /// Bytes of input that wait to be parsed.
    pub input_bytes: usize,
    /// Bytes free in the input buffer.
    pub input_free: usize,
    /// Bytes of arguments of an unfinished request.
    pub argument_bytes: usize,
    /// Size of the output buffer in bytes, and its largest use of late.
    pub output_capacity: usize,
    /// See above.
    pub output_peak: usize,
    /// Bytes of replies that wait to be sent.
    pub output_bytes: usize,
    /// Blocks of replies that wait, when they are many, and the memory they take.
    pub output_blocks: usize,
    /// See above.
    pub output_queued: usize,
    /// Bytes of memory for the connection in all.
    pub total_bytes: usize,
    /// A reply waits for the socket to take it.
    pub sending: bool,
    /// Waits in a blocking command.
    pub blocked: bool,
    /// Closes once what is written is sent, or as soon as can be.
    pub closing: bool,
    /// The index of the core that serves it.
    pub core: usize,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Commands completed.
    pub commands: u64,
    /// Socket reads.
    pub reads: u64,
    /// Requests started.
    pub requests: u64,
    /// The pipelines in which they arrived.
    pub pipelines: u64,
}

/// Room for a usual line.
const LINE_BYTES: usize = 448;

/// A line as it is written. It has some 35 fields, and `std::fmt` would take most of the time of CLIENT LIST.
struct Line(Vec<u8>);

impl Line {
    #[inline(always)]
    fn text(&mut self, label: &str, value: impl AsRef<[u8]>) {
        self.0.extend_from_slice(label.as_bytes());
        self.0.extend_from_slice(value.as_ref());
    }

    #[inline(always)]
    fn number(&mut self, label: &str, value: impl itoa::Integer) {
        self.0.extend_from_slice(label.as_bytes());
        match itoa::Buffer::new().format(value).as_bytes() {
            [digit] => self.0.push(*digit),
            digits => self.0.extend_from_slice(digits),
        }
    }
}

/// One line, its end included.
pub fn client_line(client: &Client, facts: &ConnectionFacts, now_ms: i64) -> Vec<u8> {
    let seconds = |since_ms: i64| (now_ms / 1000 - since_ms / 1000).max(0);
    let (multi, multi_bytes) = match &client.multi {
        Some(multi) => (multi.queue.len() as i64, multi.bytes),
        None => (-1, 0),
    };
    let command = client.last_command.map_or("NULL", |command| &command.name);
    let redirect = client.tracking.as_ref().map_or(-1, |it| it.redirect as i64);
    let watched = client.watching.as_ref().map_or(0, |watch| watch.keys.len());
    let mut line = Line(Vec::with_capacity(LINE_BYTES));
    line.number("id=", client.id);
    line.text(" addr=", &client.peer);
    line.text(" laddr=", &client.local);
    line.number(" fd=", client.fd);
    line.text(" name=", &client.name);
    line.number(" age=", seconds(client.created_ms));
    line.number(" idle=", seconds(client.active_ms));
    line.text(" flags=", flags(client, facts));
    line.number(" db=", client.db);
    line.number(" sub=", client.subscriptions(Topic::Channel));
    line.number(" psub=", client.subscriptions(Topic::Pattern));
    line.number(" ssub=", client.subscriptions(Topic::Shard));
    line.number(" multi=", multi);
    line.number(" qbuf=", facts.input_bytes);
    line.number(" qbuf-free=", facts.input_free);
    line.number(" argv-mem=", facts.argument_bytes);
    line.number(" multi-mem=", multi_bytes);
    line.number(" rbs=", facts.output_capacity);
    line.number(" rbp=", facts.output_peak);
    line.number(" obl=", facts.output_bytes);
    line.number(" oll=", facts.output_blocks);
    line.number(" omem=", facts.output_queued);
    line.number(" tot-mem=", facts.total_bytes);
    line.text(" events=", if facts.sending { "rw" } else { "r" });
    line.text(" cmd=", command);
    line.text(" user=", &*String::from_utf8_lossy(client.user.name()));
    line.number(" redir=", redirect);
    line.text(" resp=", if client.resp3 { "3" } else { "2" });
    line.text(" lib-name=", &client.lib_name);
    line.text(" lib-ver=", &client.lib_version);
    // Redis has `watch` after `multi`. Here it follows the fields of 7.2, so that these keep their positions.
    line.number(" watch=", watched);
    line.number(" io-thread=", facts.core);
    line.number(" tot-net-in=", facts.bytes_in);
    line.number(" tot-net-out=", facts.bytes_out);
    line.number(" tot-cmds=", facts.commands);
    line.number(" read-events=", facts.reads);
    line.number(" avg-pipeline-len-sum=", facts.requests);
    line.number(" avg-pipeline-len-cnt=", facts.pipelines);
    line.0.push(b'\n');
    line.0
}

/// The letters of `flags=`, in Redis's order.
pub(super) fn flags(client: &Client, facts: &ConnectionFacts) -> SmallVec<u8, 16> {
    let broken = client
        .watching
        .as_ref()
        .is_some_and(|watching| watching.token.is_broken());
    let tracking = client.tracking.as_ref();
    let letters = [
        (client.primary, 'M'),
        (client.is_replica, 'S'),
        (client.monitor, 'O'),
        (client.subscribed, 'P'),
        (client.multi.is_some(), 'x'),
        (facts.blocked, 'b'),
        (tracking.is_some(), 't'),
        (tracking.is_some_and(|tracking| tracking.broken), 'R'),
        (tracking.is_some_and(|tracking| tracking.bcast), 'B'),
        (broken, 'd'),
        (facts.closing || client.closing, 'c'),
        (client.unix, 'U'),
        (client.readonly, 'r'),
        (client.no_evict, 'e'),
        (client.no_touch, 'T'),
    ];
    let set = letters.iter().filter(|(on, _)| *on);
    let mut set: SmallVec<_, _> = set.map(|(_, letter)| *letter as u8).collect();
    if set.is_empty() {
        set.push(b'N');
    }
    set
}

/// Adds to `lines` what a core answers about one of its clients: nothing when `filter` does not take it. Lines come in
/// the order of ids, or in the order in which the filter names them, as often as it does.
pub fn list_lines(
    client: &Client,
    facts: &ConnectionFacts,
    filter: &ClientFilter,
    now_ms: i64,
    lines: &mut Vec<(u64, Vec<u8>)>,
) {
    if !is_selected(client, facts, filter) {
        return;
    }
    let line = client_line(client, facts, now_ms);
    if filter.ids.is_empty() {
        lines.push((client.id, line));
        return;
    }
    for (place, id) in filter.ids.iter().enumerate() {
        if *id == client.id {
            lines.push((place as u64, line.clone()));
        }
    }
}
