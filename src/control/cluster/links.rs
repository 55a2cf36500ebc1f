//! The bus's connections: made without blocking, read by the ring, written directly as far as the socket takes the
//! bytes.
//!
//! Packets that a socket does not take are queued. `cluster-link-sendbuf-limit` bounds the queue, and unanswered pings
//! reveal a node that reads nothing. The input holds one unfinished packet at most, of at most 64 MiB.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use socket2::{SockAddr, Socket};

use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::LinkId;
use slotwise_cluster::address::IpText;
use slotwise_cluster::login::Message;
use slotwise_cluster::packet::{Frame, frame, layout};
use slotwise_cluster::render::LinkUse;
use slotwise_dispatch::distributed::KeyMove;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::base::sys;
use slotwise_io::remote::start_connecting;
use slotwise_io::ring::{Completion, Operation, Ring};
use slotwise_io::tls::{Channel, Peer, Secured};
use slotwise_shard::mesh::control_message::ControlMessage;
use slotwise_shard::transaction::SharedLinks;

use super::super::listen::{Listener, listen_bus_at_once};
use super::login::Stage;
use super::users::LinkPeer;
use super::{Bus, bus_port};

/// Marks the tokens of the bus's operations; the rest of the token is the link.
const TOKEN: u64 = 3 << 48;
/// Marks the tokens of its listeners.
pub(super) const LISTENER: u64 = TOKEN | 1 << 47;
const LINK_MASK: u64 = (1 << 47) - 1;
/// How long writes are paused for a manual failover at most, before the state machine has said for how long.
const HAND_OVER_MS: i64 = 10_000;

/// How long another node may take to begin a TLS handshake: it begins as soon as it is connected.
const SILENT_MAX: Duration = Duration::from_secs(20);

/// Bytes of packets that are sealed together.
const SEALED_MAX: usize = 64 * 1024;

/// Handshakes with other nodes that fail: the certificates need a look.
static TLS_FAILED: Seldom = Seldom::new();

/// The ring operations of the bus that have not completed. Each keeps its socket open, as the ring requires: if a closed link's
/// descriptor were reused earlier, its pending receive would take the bytes of the new connection.
#[derive(Default)]
pub(super) struct PendingOperations {
    receives: HashMap<LinkId, Arc<Socket>>,
    write_waits: HashMap<LinkId, Arc<Socket>>,
}

impl PendingOperations {
    fn receive(&mut self, ring: &mut Ring, link: LinkId, wire: &Wire) {
        self.receives.insert(link, wire.socket.clone());
        ring.receive(wire.socket.as_raw_fd(), TOKEN | link.0 & LINK_MASK);
    }

    fn await_writable(&mut self, ring: &mut Ring, link: LinkId, wire: &mut Wire) {
        wire.is_awaited = true;
        self.write_waits.insert(link, wire.socket.clone());
        ring.await_writable(wire.socket.as_raw_fd(), TOKEN | link.0 & LINK_MASK);
    }

    fn complete(&mut self, link: LinkId, completion: &Completion) {
        match completion.operation {
            Operation::Receive if !completion.more => drop(self.receives.remove(&link)),
            Operation::Writable => drop(self.write_waits.remove(&link)),
            _ => {}
        }
    }
}

/// A connection.
pub(super) struct Wire {
    pub socket: Arc<Socket>,
    is_connected: bool,
    /// What its bytes go through if the bus speaks TLS.
    tls: Option<Box<Channel>>,
    /// The rest of the packet, or of the TLS records, that is being sent.
    sending: Bytes,
    /// The received part of an unfinished packet.
    pub input: Vec<u8>,
    /// The input cannot hold a whole packet before it has this many bytes.
    needs: usize,
    /// Packets that wait to be sent.
    output: VecDeque<Bytes>,
    /// Packets that wait for the end of the login.
    withheld: Vec<Bytes>,
    queued_bytes: usize,
    /// The ring waits for the socket to become writable.
    is_awaited: bool,
    pub stage: Stage,
    pub opened_ms: i64,
    /// Only in a standalone group.
    pub peer: LinkPeer,
}

impl Wire {
    fn new(socket: Socket, is_connected: bool, stage: Stage) -> Self {
        Wire {
            socket: Arc::new(socket),
            is_connected,
            tls: None,
            sending: Bytes::new(),
            input: Vec::new(),
            needs: 0,
            output: VecDeque::new(),
            withheld: Vec::new(),
            queued_bytes: 0,
            is_awaited: false,
            stage,
            opened_ms: steady_ms(),
            peer: LinkPeer::default(),
        }
    }

    /// Bytes of memory it takes.
    fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.input.capacity()
            + self.output.capacity() * size_of::<Bytes>()
            + self.queued_bytes
    }

    /// Queues the message of a login, if there is one.
    fn queue_message(&mut self, message: Option<Message>) {
        if let Some(message) = message {
            let bytes = message.to_bytes();
            self.queued_bytes += bytes.len();
            self.output.push_back(bytes.into());
        }
    }

    /// Sends what the socket takes, and returns whether something is left.
    fn send(&mut self) -> io::Result<bool> {
        loop {
            if self.sending.is_empty() {
                self.sending = self.next_output();
            }
            if self.sending.is_empty() {
                return Ok(false);
            }
            match sys::send_at_once(self.socket.as_raw_fd(), &self.sending) {
                Ok(sent) => {
                    self.sending.advance(sent);
                    self.queued_bytes -= sent;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(true),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Takes the next packet. With TLS, encrypts the next packets together, up to `SEALED_MAX` bytes, but at least one.
    fn next_output(&mut self) -> Bytes {
        let Some(channel) = self.tls.as_mut().filter(|_| !self.output.is_empty()) else {
            return self.output.pop_front().unwrap_or_default();
        };
        let mut records = Vec::new();
        while let Some(packet) = self.output.front()
            && (records.is_empty() || records.len() + packet.len() <= SEALED_MAX)
        {
            records.extend_from_slice(packet);
            self.output.pop_front();
        }
        // A failed channel replaces the packets with an alert, which may be shorter.
        self.queued_bytes -= records.len();
        channel.seal(&mut records);
        self.queued_bytes += records.len();
        records.into()
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        // Completes the pending operations, the last of which closes the socket.
        sys::shutdown_socket(self.socket.as_raw_fd());
    }
}

/// The address of a socket as the bus writes it.
pub(super) fn ip_of(address: io::Result<SockAddr>) -> IpText {
    let address = address.ok().and_then(|address| address.as_socket());
    let ip = address.map(|address| match address.ip() {
        IpAddr::V6(v6) => v6.to_ipv4_mapped().map_or(IpAddr::V6(v6), IpAddr::V4),
        ip => ip,
    });
    ip.and_then(|ip| IpText::new(&ip.to_string()))
        .unwrap_or(IpText::EMPTY)
}

/// Tells the control core of a handshake that is over.
fn report_secured(links: &Arc<SharedLinks>, link: Option<u64>, secured: Secured) {
    let control = links.control();
    let secured = Box::new(secured);
    control.mail(ControlMessage::BusSecured { link, secured });
    control.wake_by_event();
}

impl Bus {
    pub(super) fn close_wire(&mut self, link: LinkId) {
        self.wires.remove(&link);
    }

    /// Closes links that have more to send than they may.
    pub(super) fn close_overflowing(&mut self, limit: u64, now: i64) {
        if limit == 0 {
            return;
        }
        let over = self.wires.iter();
        let over: Vec<(LinkId, usize)> = over
            .filter(|(_, wire)| wire.queued_bytes as u64 > limit)
            .map(|(link, wire)| (*link, wire.queued_bytes))
            .collect();
        for (link, bytes) in over {
            self.cluster.link_over_limit(now, link, bytes);
        }
    }

    /// Bytes of memory of all links.
    pub(super) fn wire_bytes(&self) -> u64 {
        let wires = self.wires.values();
        wires.map(|wire| wire.bytes() as u64).sum()
    }

    /// What CLUSTER LINKS shows of a link's queue.
    pub(super) fn usage(&self, link: LinkId) -> LinkUse {
        self.wires
            .get(&link)
            .map_or(LinkUse::default(), |wire| LinkUse {
                allocated_bytes: wire.output.capacity() * size_of::<Bytes>() + wire.queued_bytes,
                queued_bytes: wire.queued_bytes,
            })
    }

    /// A replica wants to take over. The offset that it will be told must be the last, so all cores pause writes before
    /// the state machine gets the packet.
    fn begin_handover(&mut self, cx: &mut Context, link: LinkId, packet: &[u8]) {
        self.handover = Some((link, packet.to_vec()));
        cx.bus_pause_until_ms = steady_ms() + HAND_OVER_MS;
        cx.spread_pause();
    }

    /// Passes that packet on, once all cores have paused writes and everything written before is in the stream.
    pub(super) fn continue_handover(&mut self, cx: &mut Context, replication: &mut Replication) {
        if cx.is_spreading_pause() {
            return;
        }
        let Some((link, packet)) = self.handover.take() else {
            return;
        };
        replication.drain_stream(cx);
        self.observe_for(cx, replication);
        // Only lossless mode tells the replica in advance which keys may have been copied.
        if KeyMove::is_any_running() && !self.cluster.is_lossless() {
            log::warn!(
                "Manual failover refused: MIGRATE is waiting for its target. Repeat CLUSTER FAILOVER when it has ended."
            );
        } else {
            self.cluster.packet(steady_ms(), link, &packet);
        }
        if !self.cluster.pauses_writes() {
            // The replica may not take over, or has gone.
            cx.bus_pause_until_ms = 0;
            cx.spread_pause();
        }
    }

    /// Accepts links from a listener.
    pub(super) fn accept_links(&mut self, cx: &mut Context, listener: Listener) {
        let token = LISTENER | self.listeners.len() as u64;
        cx.ring.accept(listener.fd.as_raw_fd(), token);
        self.listeners.push(Some(listener));
    }

    /// Moves the bus when CONFIG SET has changed the port for clients. If that is impossible, the bus and the port that
    /// other nodes are told stay the same. Existing links stay in any case.
    pub(super) fn rebind(&mut self, cx: &mut Context) {
        let stays = self.port;
        let Some(port) = bus_port(&cx.config) else {
            log::warn!(
                "The cluster bus stays on port {stays}: the new client port plus 10000 is not a valid port"
            );
            return;
        };
        if port == stays {
            return;
        }
        match listen_bus_at_once(cx, port) {
            Ok(listeners) => {
                for (place, listener) in self.listeners.iter_mut().enumerate() {
                    if let Some(listener) = listener.take() {
                        let fd = listener.fd.as_raw_fd();
                        sys::shutdown_socket(fd);
                        cx.ring.cancel_accept(fd, LISTENER | place as u64);
                    }
                }
                for listener in listeners {
                    self.accept_links(cx, listener);
                }
                self.port = port;
            }
            Err(error) => log::warn!("{error} The cluster bus stays on port {stays}."),
        }
    }

    /// Begins to connect.
    pub(super) fn open_wire(&mut self, cx: &mut Context, link: LinkId, ip: &IpText, port: u16) {
        if self.silence.is_some() {
            self.broken.push(link);
            return;
        }
        match start_connecting(ip.as_str(), port, &cx.config) {
            Ok(socket) => {
                let address = ip.as_str().parse().ok().map(|ip| SocketAddr::new(ip, port));
                let (stage, message) = self.begin_login(cx, address);
                let mut wire = Wire::new(socket, false, stage);
                self.pending.await_writable(&mut cx.ring, link, &mut wire);
                wire.queue_message(message);
                self.wires.insert(link, wire);
            }
            Err(error) => {
                log::debug!("Unable to connect to the cluster node at {ip}:{port}: {error}");
                self.broken.push(link);
            }
        }
    }

    /// Sends a packet, after those that wait.
    pub(super) fn send_on_wire(&mut self, cx: &mut Context, link: LinkId, packet: Bytes) {
        let Some(wire) = self.wires.get_mut(&link) else {
            return;
        };
        wire.queued_bytes += packet.len();
        if wire.stage.withholds_packets() {
            return wire.withheld.push(packet);
        }
        wire.output.push_back(packet);
        if !wire.is_awaited {
            self.send_wire(cx, link);
        }
    }

    fn send_wire(&mut self, cx: &mut Context, link: LinkId) {
        let Some(wire) = self.wires.get_mut(&link) else {
            return;
        };
        match wire.send() {
            Ok(false) => {}
            Ok(true) => self.pending.await_writable(&mut cx.ring, link, wire),
            Err(_) => self.broken.push(link),
        }
    }

    /// Handles a completion that belongs to the bus. False if it does not.
    pub fn on_completion(&mut self, cx: &mut Context, completion: &mut Completion) -> bool {
        if completion.token & TOKEN != TOKEN {
            return false;
        }
        self.cache.clear_live();
        let link = LinkId(completion.token & LINK_MASK);
        self.pending.complete(link, completion);
        match completion.operation {
            Operation::Accept => self.on_accepted(cx, completion),
            Operation::Writable => self.on_wire_writable(cx, link),
            Operation::Receive => self.on_wire_bytes(cx, link, completion),
            _ => {}
        }
        if let Some(received) = completion.received.take() {
            cx.ring.recycle(received);
        }
        true
    }

    /// The socket of the bus's listener whose operations bear this token.
    pub fn listener(&self, token: u64) -> Option<RawFd> {
        let place = (token & LISTENER == LISTENER).then_some(token & (LINK_MASK >> 1))?;
        let listener = self.listeners.get(place as usize)?.as_ref()?;
        Some(listener.fd.as_raw_fd())
    }

    fn on_accepted(&mut self, cx: &mut Context, completion: &mut Completion) {
        let place = (completion.token & (LINK_MASK >> 1)) as usize;
        let Some(Some(listener)) = self.listeners.get(place) else {
            return; // it has been closed
        };
        if !completion.more {
            let fd = listener.fd.as_raw_fd();
            cx.restart_accept(fd, completion.token, completion.result);
        }
        let Some(fd) = completion.connection.take() else {
            return;
        };
        if let Some(silence) = &mut self.silence {
            silence.keep(fd);
            return;
        }
        // A primary that is loading accepts no links, since it cannot say whether it works. Other nodes try again.
        let is_loading = cx.server.persistence.loading.blocks_data();
        if is_loading && !self.cluster.me().is_replica() {
            return;
        }
        if cx.config.tls_cluster {
            let Some(context) = cx.server.tls.get() else {
                return;
            };
            let links = cx.links.clone();
            let then = move |secured| report_secured(&links, None, secured);
            let serving = context.nodes.clone();
            cx.handshakes.accept(fd, serving, Some(SILENT_MAX), then);
            return;
        }
        self.accept_or_log(cx, fd, None);
    }

    fn accept_or_log(&mut self, cx: &mut Context, fd: OwnedFd, peer: Option<Peer>) {
        if let Err(error) = self.accept_wire(cx, fd, peer) {
            log::debug!("Error accepting cluster node: {error}");
        }
    }

    fn accept_wire(&mut self, cx: &mut Context, fd: OwnedFd, peer: Option<Peer>) -> io::Result<()> {
        let socket = Socket::from(fd);
        socket.set_tcp_nodelay(true)?;
        let fd = socket.as_raw_fd();
        let seconds = (self.cluster.settings().timeout_ms() / 1000 * 2).clamp(1, 7200) as i32;
        sys::set_socket_option(fd, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1);
        sys::set_socket_option(fd, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, seconds);
        let (from, to) = (ip_of(socket.peer_addr()), ip_of(socket.local_addr()));
        let link = self.cluster.link_accepted(steady_ms(), from, to);
        let mut wire = Wire::new(socket, true, Stage::of_accepted(&cx.config, peer.is_some()));
        self.pending.receive(&mut cx.ring, link, &wire);
        if let Some(peer) = peer {
            self.broken.extend(peer.channel.ending().map(|_| link));
            (wire.tls, wire.input) = (Some(peer.channel), peer.early);
        }
        self.wires.insert(link, wire);
        self.take_packets(cx, link);
        Ok(())
    }

    /// A TLS handshake of the bus is over.
    pub fn on_secured(&mut self, cx: &mut Context, link: Option<u64>, secured: Secured) {
        let peer = match secured.outcome {
            Ok(peer) => Some(peer),
            Err(failure) => {
                if let Some(more) = TLS_FAILED.due() {
                    log::warn!("TLS handshake with a cluster node failed: {failure}{more}");
                }
                None
            }
        };
        self.cache.clear_live();
        match (link.map(LinkId), peer) {
            (Some(link), Some(peer)) => self.begin_wire(cx, link, Some(peer)),
            (Some(link), None) => self.broken.push(link),
            (None, Some(peer)) if self.silence.is_none() => {
                self.accept_or_log(cx, secured.socket, Some(peer));
            }
            (None, _) => {}
        }
    }

    fn on_wire_writable(&mut self, cx: &mut Context, link: LinkId) {
        let Some(wire) = self.wires.get_mut(&link) else {
            return;
        };
        wire.is_awaited = false;
        if !wire.is_connected {
            let failed = wire.socket.take_error().ok().flatten();
            let ready = wire.socket.set_nonblocking(false);
            if failed.is_some() || ready.is_err() {
                self.broken.push(link);
                return;
            }
            if !cx.config.tls_cluster {
                self.begin_wire(cx, link, None);
                return;
            }
            wire.is_awaited = true; // nothing is sent before the handshake is over
            let (context, socket) = (cx.server.tls.get(), wire.socket.try_clone());
            let (Some(context), Ok(socket)) = (context, socket) else {
                self.broken.push(link);
                return;
            };
            let host = ip_of(socket.peer_addr()).to_string();
            let links = cx.links.clone();
            let then = move |secured| report_secured(&links, Some(link.0), secured);
            let config = context.outgoing.clone();
            cx.handshakes.connect(socket.into(), (config, host), then);
            return;
        }
        self.send_wire(cx, link);
    }

    /// A link that this node has opened can be used.
    fn begin_wire(&mut self, cx: &mut Context, link: LinkId, peer: Option<Peer>) {
        let Some(wire) = self.wires.get_mut(&link) else {
            return; // it has been closed meanwhile
        };
        (wire.is_connected, wire.is_awaited) = (true, false);
        if let Some(peer) = peer {
            self.broken.extend(peer.channel.ending().map(|_| link));
            (wire.tls, wire.input) = (Some(peer.channel), peer.early);
        }
        let local = ip_of(wire.socket.local_addr());
        self.pending.receive(&mut cx.ring, link, wire);
        self.cluster.link_connected(steady_ms(), link, local);
        self.take_packets(cx, link);
        self.send_wire(cx, link);
    }

    fn on_wire_bytes(&mut self, cx: &mut Context, link: LinkId, completion: &mut Completion) {
        let Some(wire) = self.wires.get_mut(&link) else {
            return;
        };
        let bytes = completion.received.as_deref_mut().unwrap_or_default();
        if bytes.is_empty() {
            match -completion.result {
                libc::ENOBUFS => cx.ring.grow_buffers(),
                libc::EINTR | libc::EAGAIN => {}
                _ => {
                    self.note_unanswered_login(link);
                    self.broken.push(link);
                    return;
                }
            }
        }
        if !completion.more {
            self.pending.receive(&mut cx.ring, link, wire);
        }
        let mut has_ended = false;
        match &mut wire.tls {
            None => wire.input.extend_from_slice(bytes),
            Some(channel) => {
                let opened = channel.open(bytes);
                let parts = opened.parts();
                parts
                    .iter()
                    .for_each(|part| wire.input.extend_from_slice(part));
                has_ended = opened.ending.is_some();
            }
        }
        self.take_packets(cx, link);
        if has_ended {
            self.broken.push(link);
        }
    }

    /// Moves the login of a link on, and sends its message. The packets that were withheld follow once the stage allows it.
    pub(super) fn enter_stage(
        &mut self,
        cx: &mut Context,
        link: LinkId,
        stage: Stage,
        message: Option<Message>,
    ) {
        let Some(wire) = self.wires.get_mut(&link) else {
            return;
        };
        wire.stage = stage;
        wire.queue_message(message);
        if !wire.stage.withholds_packets() {
            wire.output.extend(std::mem::take(&mut wire.withheld));
        }
        if !wire.is_awaited {
            self.send_wire(cx, link);
        }
    }

    /// Hands the whole packets of the input to the state machine.
    fn take_packets(&mut self, cx: &mut Context, link: LinkId) {
        self.continue_login(cx, link);
        let wire = self.wires.get_mut(&link);
        let Some(wire) = wire.filter(|wire| wire.stage.receives_packets()) else {
            return;
        };
        if wire.input.is_empty() || wire.input.len() < wire.needs {
            return;
        }
        let input = std::mem::take(&mut wire.input);
        let (mut at, now) = (0, steady_ms());
        let missing = loop {
            match frame(&input[at..]) {
                Ok(Frame::Whole(length)) => {
                    let packet = &input[at..at + length];
                    let kind = layout::u16_at(packet, layout::TYPE);
                    if self.dropped_kind == Some(kind) {
                        log::warn!(
                            "Dropping a packet of type {kind} (DEBUG DROP-CLUSTER-PACKET-FILTER)"
                        );
                    } else if self.cluster.asks_for_pause(link, packet) {
                        self.begin_handover(cx, link, packet);
                    } else if !(cx.config.is_group() && self.take_users_packet(link, packet)) {
                        self.cluster.packet(now, link, packet);
                    }
                    at += length;
                }
                Ok(Frame::Incomplete { missing }) => break missing,
                Err(bad) => {
                    self.cluster.bad_frame(now, link, bad);
                    return;
                }
            }
        };
        if let Some(wire) = self.wires.get_mut(&link) {
            let left = input.len() - at;
            wire.needs = left + missing;
            wire.input = input;
            wire.input.drain(..at);
        }
    }
}
