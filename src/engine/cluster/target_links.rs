//! The connections over which MIGRATE sends keys to other servers.
//!
//! All MIGRATEs of a core to one server share a link, which is closed when it has been idle for a while. A link has a place among
//! the connections, for the ring's tokens. Its input is the other server's replies, one line for each request, in order.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::time::Duration;

use slotwise_commands::data::generic::key_copy::{Answer, Failure, PIECE_BYTES};
use slotwise_dispatch::client::Migration;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::resp::write_command;
use slotwise_io::remote::Address;
use slotwise_io::ring::Completion;
use slotwise_io::tls::{self, Stream};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;

use crate::clients::connections::Connections;
use crate::context::Context;
use crate::core::TICK_MS;

/// Milliseconds after which an unused link is closed (Redis: MIGRATE_SOCKET_CACHE_TTL).
const LINK_IDLE_MS: i64 = 10_000;
/// The longest reply line that is accepted, in bytes.
const LINE_MAX: usize = 64 * 1024;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct TargetLinks {
    targets: Vec<Box<Target>>,
    /// Batches that are answered or have failed, each with its client.
    answered: Vec<(Place, Answer)>,
}

impl TargetLinks {
    /// Whether there are answers to take.
    pub fn has_answers(&self) -> bool {
        !self.answered.is_empty()
    }

    /// Takes the outcomes of the batches that have ended.
    pub(super) fn take_answers(&mut self) -> Vec<(Place, Answer)> {
        std::mem::take(&mut self.answered)
    }

    /// Fails a batch that must not be sent.
    pub fn fail_unsent(&mut self, client: Place) {
        let (lines, failure) = (Vec::new(), Some(Failure::Timeout));
        self.answered.push((client, Answer { lines, failure }));
    }

    /// Puts a batch on the link to its server.
    pub fn send_keys(
        &mut self,
        cx: &mut Context,
        connections: &mut Connections,
        client: Place,
        what: &Migration,
        pieces: Vec<Vec<u8>>,
        lines_due: usize,
    ) {
        let at = match self
            .targets
            .iter()
            .position(|target| target.name == what.target)
        {
            Some(at) => at,
            None => self.begin_link(cx, connections, &what.target, what.timeout_ms),
        };
        let now = cx.clock.steady_ms();
        let target = &mut self.targets[at];
        let mut bytes = Vec::new();
        if !what.auth.is_empty() {
            let mut words: Vec<&[u8]> = vec![b"AUTH"];
            words.extend(what.auth.iter().map(|word| &word[..]));
            write_command(&mut bytes, &words);
        }
        // Selected for each batch, since an earlier one may have selected another database, or failed.
        let db = what.target_db.to_string();
        write_command(&mut bytes, &[b"SELECT", db.as_bytes()]);
        let mut pieces = pieces.into_iter();
        if let Some(first) = pieces.next() {
            bytes.extend_from_slice(&first);
        }
        target.out.push_back(bytes);
        target.out.extend(pieces);
        target.used_ms = now;
        target.batches.push_back(Batch {
            client,
            lines_due,
            lines: Vec::new(),
            timeout_ms: what.timeout_ms,
            since_ms: now,
        });
        cx.cron.bring_forward(now + TICK_MS);
        self.send_on_link(cx, at);
    }

    /// Creates a link and connects on a thread, which may wait for names to be resolved.
    fn begin_link(
        &mut self,
        cx: &Context,
        connections: &mut Connections,
        name: &(Vec<u8>, Vec<u8>),
        timeout_ms: i64,
    ) -> usize {
        let place = connections.new_place();
        self.targets.push(Box::new(Target {
            name: name.clone(),
            is_resolving: String::from_utf8_lossy(&name.0).parse::<IpAddr>().is_err(),
            place,
            used_ms: cx.clock.steady_ms(),
            ..Target::default()
        }));
        let (links, home, name) = (cx.links.clone(), cx.index, name.clone());
        let timeout = Duration::from_millis(timeout_ms.clamp(1, i64::from(i32::MAX)) as u64);
        // As in Redis, which takes it that keys move within a cluster.
        let tls = cx.server.tls.get().filter(|_| cx.config.tls_cluster);
        let connecting = move || {
            let link = connect(&name, timeout, tls.as_deref());
            let core = links.core(home);
            core.mail(CoreMessage::Linked { place, link });
            core.wake_by_event();
        };
        let thread = Helper::named("migrate");
        if let Err(error) = thread.spawn(connecting) {
            log::warn!("Can't connect to another server for MIGRATE: {error}");
            let core = cx.link();
            core.mail(CoreMessage::Linked { place, link: None });
        }
        self.count_links(cx);
        self.targets.len() - 1
    }

    fn count_links(&self, cx: &Context) {
        let kept = self.targets.iter().filter(|target| target.failed.is_none());
        cx.counters().migrate_links.set(kept.count() as u64);
    }

    fn target_at(&self, place: Place) -> Option<usize> {
        self.targets.iter().position(|target| target.place == place)
    }

    /// A link is connected, or could not be.
    pub fn on_linked(
        &mut self,
        cx: &mut Context,
        connections: &mut Connections,
        place: Place,
        link: Option<Stream>,
    ) {
        let Some(at) = self.target_at(place) else {
            return; // the link was dropped while it was connecting
        };
        let Some(stream) = link else {
            self.fail_link(cx, connections, at, Failure::Connect);
            return;
        };
        let target = &mut self.targets[at];
        if std::mem::take(&mut target.is_resolving) {
            let now = cx.clock.steady_ms();
            target.batches.iter_mut().for_each(|it| it.since_ms = now);
        }
        cx.ring.receive(stream.as_raw_fd(), place.token());
        (target.stream, target.receiving) = (Some(stream), true);
        self.send_on_link(cx, at);
    }

    /// Passes the requests that wait on a link to the ring, unless a send is running.
    fn send_on_link(&mut self, cx: &mut Context, at: usize) {
        let target = &mut self.targets[at];
        let (Some(stream), false, None) = (&target.stream, target.sending, target.failed) else {
            return;
        };
        let Some(mut bytes) = target.out.pop_front() else {
            return;
        };
        while let Some(next) = target.out.front()
            && bytes.len() + next.len() <= PIECE_BYTES
        {
            bytes.extend_from_slice(next);
            target.out.pop_front();
        }
        if !bytes.is_empty() {
            stream.seal(&mut bytes);
            (target.sending, target.sent) = (true, 0);
            cx.poll_again(!target.out.is_empty());
            cx.ring
                .send(stream.as_raw_fd(), target.place.token(), bytes, 0, false);
        }
    }

    /// A send on a link to another server has ended.
    #[cold]
    pub fn on_link_sent(
        &mut self,
        cx: &mut Context,
        connections: &mut Connections,
        completion: &Completion,
        bytes: Vec<u8>,
    ) {
        let Some(at) = self.target_at(Place::of_token(completion.token)) else {
            return;
        };
        let target = &mut self.targets[at];
        let sent = completion.result.max(0) as usize;
        let retry = completion.result == -libc::EAGAIN || completion.result == -libc::EINTR;
        if let Some(stream) = &target.stream
            && target.failed.is_none()
            && (retry || completion.result > 0)
            && target.sent + sent < bytes.len()
        {
            target.sent += sent;
            let from = target.sent;
            cx.ring
                .send(stream.as_raw_fd(), completion.token, bytes, from, true);
            return;
        }
        target.sending = false;
        if completion.result <= 0 && !bytes.is_empty() {
            self.fail_link(cx, connections, at, Failure::Write);
        } else if target.failed.is_some() {
            self.drop_link(connections, at);
        } else {
            self.send_on_link(cx, at);
        }
    }

    /// Data arrived on a link to another server, not from a client: reads its replies line by line.
    #[cold]
    pub fn on_link_received(
        &mut self,
        cx: &mut Context,
        connections: &mut Connections,
        completion: &mut Completion,
    ) {
        let Some(at) = self.target_at(Place::of_token(completion.token)) else {
            return;
        };
        let target = &mut self.targets[at];
        target.receiving &= completion.more;
        let bytes = completion.received.as_deref_mut().unwrap_or_default();
        if bytes.is_empty() {
            match -completion.result {
                libc::ENOBUFS => cx.grow_buffers(),
                libc::EINTR | libc::EAGAIN => {}
                _ => {
                    self.fail_link(cx, connections, at, Failure::Read);
                    return;
                }
            }
        }
        let target = &mut self.targets[at];
        let stream = target
            .stream
            .as_ref()
            .expect("only a connected link receives");
        let has_ended = !stream.receive(bytes, &mut target.input);
        let mut taken = 0;
        while let Some(end) = memchr::memchr(b'\n', &target.input[taken..]) {
            let line = target.input[taken..taken + end].trim_ascii_end().to_vec();
            taken += end + 1;
            let Some(batch) = target.batches.front_mut() else {
                break; // more replies than requests
            };
            batch.lines.push(line);
            if batch.lines.len() == batch.lines_due
                && let Some(batch) = target.batches.pop_front()
            {
                let (lines, failure) = (batch.lines, None);
                self.answered
                    .push((batch.client, Answer { lines, failure }));
            }
        }
        target.input.drain(..taken);
        let is_over = has_ended || target.input.len() > LINE_MAX;
        if !target.receiving {
            target.receiving = true;
            cx.ring.receive(stream.as_raw_fd(), target.place.token());
        }
        if is_over {
            self.fail_link(cx, connections, at, Failure::Read);
        }
    }

    /// Closes a link that has failed, and reports that to the MIGRATEs that wait for it.
    fn fail_link(
        &mut self,
        cx: &Context,
        connections: &mut Connections,
        at: usize,
        failure: Failure,
    ) {
        let target = &mut self.targets[at];
        target.failed = Some(failure);
        target.name = Default::default(); // the next MIGRATE makes a new link
        if let Some(stream) = &target.stream {
            stream.shut_down();
        }
        target.out.clear();
        let batches = std::mem::take(&mut target.batches);
        self.drop_link(connections, at);
        self.count_links(cx);
        for batch in batches {
            let (lines, failure) = (batch.lines, Some(failure));
            self.answered
                .push((batch.client, Answer { lines, failure }));
        }
    }

    /// Frees a failed link's place once the ring has finished its operations.
    fn drop_link(&mut self, connections: &mut Connections, at: usize) {
        let target = &self.targets[at];
        if target.receiving || target.sending {
            return;
        }
        connections.free_place(self.targets.swap_remove(at).place);
    }

    /// Regular work: closes links that have timed out or are unused.
    pub fn links_tick(&mut self, cx: &Context, connections: &mut Connections) {
        let mut at = 0;
        while at < self.targets.len() {
            let (before, target) = (self.targets.len(), &self.targets[at]);
            let late = |batch: &Batch| {
                !target.is_resolving && cx.clock.steady_ms() - batch.since_ms >= batch.timeout_ms
            };
            if target.failed.is_some() {
                // It is freed when the ring has finished its operations.
            } else if target.batches.front().is_some_and(late) {
                let failure = match target.stream {
                    Some(_) => Failure::Timeout,
                    None => Failure::Connect,
                };
                self.fail_link(cx, connections, at, failure);
            } else if target.batches.is_empty()
                && cx.clock.steady_ms() - target.used_ms > LINK_IDLE_MS
            {
                self.fail_link(cx, connections, at, Failure::Read);
            }
            at += usize::from(self.targets.len() == before);
        }
    }
}

/// Requests that were sent together on a link.
struct Batch {
    client: Place,
    /// Number of lines in the reply.
    lines_due: usize,
    lines: Vec<Vec<u8>>,
    timeout_ms: i64,
    /// When the timeout began, on the steady clock.
    since_ms: i64,
}

/// A link to another server.
#[derive(Default)]
struct Target {
    name: (Vec<u8>, Vec<u8>),
    place: Place,
    /// `None` while connecting.
    stream: Option<Stream>,
    /// It is connecting to a host name. As in Redis, the lookup does not count against a timeout, so only the thread applies one.
    is_resolving: bool,
    receiving: bool,
    sending: bool,
    failed: Option<Failure>,
    batches: VecDeque<Batch>,
    /// Requests that have not been passed to the ring.
    out: VecDeque<Vec<u8>>,
    /// How many bytes of the ring's current block are sent.
    sent: usize,
    input: Vec<u8>,
    used_ms: i64,
}

/// Connects within `timeout`; `None` if that fails. Runs on a thread of its own.
fn connect(
    (host, port): &(Vec<u8>, Vec<u8>),
    timeout: Duration,
    tls: Option<&tls::Context>,
) -> Option<Stream> {
    let host = std::str::from_utf8(host).ok()?;
    let port: u16 = std::str::from_utf8(port).ok()?.parse().ok()?;
    let socket = Address::Tcp(host.to_owned(), port).connect(timeout).ok()?;
    // Otherwise the kernel would retransmit the requests of a failed MIGRATE, and they could arrive after those of its repetition.
    socket.set_linger(Some(Duration::ZERO)).ok()?;
    let Some(context) = tls else {
        return Some(Stream::new(socket, None));
    };
    tls::meet(socket, context.outgoing.clone(), host, timeout)
        .inspect_err(|why| log::warn!("MIGRATE can't connect to {host}:{port} over TLS: {why}"))
        .ok()
}
