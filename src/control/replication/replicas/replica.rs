//! The replicas of this server: their connections, what they have acknowledged, what they are sent.
//!
//! A replica begins as a client of a data core, which hands over its connection (`engine/replication/handover.rs`). It
//! gets a full sync (`replicas/full_sync.rs`) or continues where it stopped. Then it is sent the stream from the
//! backlog, from its own position there. It sends nothing but acknowledgements: a command that asks for a reply closes
//! its connection.
//!
//! A connection has one writer at a time. Before the stream this core writes lines of a few bytes at once, and closes a socket
//! that does not take even those. A full sync is written by its own thread. Then `sender.rs` sends the stream.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use socket2::Socket;

use crate::context::Context;
use crate::replication::Replication;
use crate::replication::replicas::full_sync::FullSyncs;
use crate::replication::replicas::limits::Throttling;
use crate::replication::replicas::sender::Sender;
use crate::replication::replicas::stream::ReplicationStream;
use crate::replication::role::Upstream;
use slotwise_commands::server::connection::ConnectionFacts;
use slotwise_dispatch::client::Client;
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::base::sys;
use slotwise_io::ring::{Completion, Operation};
use slotwise_io::tls::Stream;
use slotwise_shard::mesh::control_message::Candidate;
use slotwise_shard::replication::relay::ReplicaSocket;
use slotwise_shard::replication::report::ReplicaState;
use slotwise_shard::replication::throttle::Throttle;
use slotwise_shard::replication::{ChunkQueue, PeerFacts, Status, SyncRequest, Translator};

/// Marks the tokens of replicas' operations. The lower half is the replica's place.
const TOKEN: u64 = 1 << 32;
/// Bytes of the stream handed to a socket at a time.
pub(in crate::replication) const SEND_MAX: usize = 128 * 1024;
/// Asks for an acknowledgement.
pub(in crate::replication) const GETACK: &[u8] =
    b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";
/// Sent to a replica that waits for its copy, so that it does not time out.
const KEEP_ALIVE: &[u8] = b"\n";

pub(in crate::replication) fn token_of(place: u32) -> u64 {
    TOKEN | u64::from(place)
}

/// How far a replica is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// It has asked for the stream, and it is not settled what it gets. A cut that is made now is not for it.
    Asks,
    /// Waits for a copy to begin.
    Waits,
    /// The copy with this number is being made for it. The stream follows the copy.
    Copied(u64),
    /// The copy with this number is being sent to it from a file.
    Fed(u64),
    /// Its copy has been sent and it has not acknowledged that: it may still be reading up to the mark at the end.
    Silent,
    /// It is sent the stream.
    Follows,
}

/// One replica.
pub(crate) struct Replica {
    pub place: u32,
    pub socket: Arc<ReplicaSocket>,
    /// What CLIENT LIST shows.
    pub client: Client,
    pub facts: PeerFacts,
    /// It came by SYNC: it acknowledges nothing.
    pub is_legacy: bool,
    pub stage: Stage,
    /// The number of the next byte of the stream to send to it, set when its copy begins.
    pub next: u64,
    /// The offsets that it has applied and that it has on its disk.
    pub acked: u64,
    pub acked_on_disk: u64,
    /// When it last acknowledged, in milliseconds on the steady clock.
    pub acked_ms: i64,
    /// It has acknowledged something since its copy began.
    pub has_acked: bool,
    /// It has needed no full sync.
    pub has_continued: bool,
    /// It failed to apply a write, which it reports by acknowledging a negative offset.
    pub diverged: bool,
    /// The offset after the key count that it has to confirm.
    pub key_count_offset: Option<u64>,
    /// Rewrites the stream, if the replica is a Valkey.
    translator: Option<Translator>,
    pub(super) input: Vec<u8>,
    /// This core's ring watches the socket for input.
    pub(super) receiving: bool,
    /// The watch of a data core during which this core has found unread input, and how often.
    pub(super) missed: (Option<u64>, u32),
    /// The socket's count of watches, and when this core saw it change, on the steady clock.
    pub(super) last_watch: (u64, i64),
    pub(in crate::replication) sender: Sender,
    pub(in crate::replication) is_closed: bool,
    /// Since when it is too far behind for the soft limit, in milliseconds on the steady clock; zero when it is not.
    pub(super) over_soft_ms: i64,
    pub(super) throttle: Throttle,
    /// Its number in the order of connecting.
    pub(super) came: u64,
}

impl Replica {
    /// How logs name it.
    pub fn name(&self) -> String {
        let ip = self.ip();
        match self.facts.port {
            0 => format!("{ip}:<unknown-replica-port>"),
            port => format!("{ip}:{port}"),
        }
    }

    /// The address it wants to be known by, or that of its connection.
    pub fn ip(&self) -> String {
        if !self.facts.ip.is_empty() {
            return self.facts.ip.clone();
        }
        match self.client.peer.parse::<SocketAddr>() {
            Ok(address) => address.ip().to_string(),
            Err(_) => self.client.peer.clone(),
        }
    }

    /// Whether it has all data: INFO's `online`.
    pub fn is_online(&self) -> bool {
        matches!(self.stage, Stage::Silent | Stage::Follows) && !self.facts.is_local_backup
    }

    pub fn state(&self) -> ReplicaState {
        match self.stage {
            Stage::Asks | Stage::Waits | Stage::Copied(_) => ReplicaState::WaitsForCopy,
            Stage::Fed(_) => ReplicaState::ReceivesCopy,
            Stage::Silent | Stage::Follows => ReplicaState::Online,
        }
    }

    /// Whether the backlog keeps the stream for it.
    pub(in crate::replication) fn needs_stream(&self) -> bool {
        !matches!(self.stage, Stage::Asks | Stage::Waits) && !self.facts.copy_only
    }

    pub fn lag_s(&self, now_ms: i64) -> u64 {
        match self.is_online() {
            true => (now_ms / 1000 - self.acked_ms / 1000).max(0) as u64,
            false => 0,
        }
    }

    pub(in crate::replication) fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    /// Sends the next part of the stream, unless one is being sent.
    pub(in crate::replication) fn send_more(
        &mut self,
        status: &Status,
        stream: &mut ReplicationStream,
    ) {
        let Some(backlog) = &mut stream.backlog else {
            return;
        };
        if self.stage != Stage::Follows || self.sender.is_waiting() || self.next >= backlog.next() {
            return;
        }
        let mut bytes = ChunkQueue::default();
        self.next += backlog.read(self.next, SEND_MAX, &mut bytes) as u64;
        if let Some(translator) = &mut self.translator {
            let mut commands = bytes.into_vec();
            translator.translate(&mut commands);
            bytes = commands.into();
        }
        let sent = self.sender.send(&self.socket, bytes);
        if self.next < backlog.next() {
            self.sender.wait(); // continues in a later iteration
        }
        stream.count_sent(status, sent);
    }

    /// Writes a few bytes; false when the socket does not take them at once.
    pub fn write(&self, bytes: &[u8]) -> bool {
        self.socket.send_now(bytes)
    }

    pub(in crate::replication) fn memory(&self) -> usize {
        size_of::<Replica>() + self.input.capacity() + self.buffers() + self.client.memory()
    }

    /// Memory of its send buffers.
    pub(in crate::replication) fn buffers(&self) -> usize {
        self.sender.queued()
    }

    pub(in crate::replication) fn facts_for_list(&self) -> ConnectionFacts {
        ConnectionFacts {
            input_bytes: self.input.len(),
            input_free: self.input.capacity() - self.input.len(),
            total_bytes: self.memory(),
            sending: self.sender.is_waiting(),
            closing: self.is_closed,
            ..ConnectionFacts::default()
        }
    }
}

/// All replicas, and what concerns all of them.
#[derive(Default)]
pub(crate) struct Replicas {
    pub(in crate::replication) places: Vec<Option<Box<Replica>>>,
    came: u64,
    /// When the last one left, in milliseconds on the steady clock.
    left_ms: i64,
    /// When PING was last put into the stream, in milliseconds on the steady clock.
    pinged_ms: i64,
    /// When the duties of each second were last done, in seconds on the steady clock.
    looked_s: i64,
    /// REPLCONF GETACK goes into the stream at the end of the turn.
    pub ack_wanted: bool,
    /// The stream is not sent before then, so that the writes and GETACK share a packet.
    pub(super) is_corked: bool,
    /// In lossless mode: the number that count for `min-replicas-to-write`.
    pub in_sync: Option<u32>,
    /// How many replicas there were, and how many of them online, when they were last counted.
    pub(in crate::replication) known: (usize, usize),
    /// These counts have changed: a new report is due at the end of the turn, for scripts, which cannot ask this core.
    pub(in crate::replication) report_due: bool,
    pub(in crate::replication) full_syncs: FullSyncs,
    pub(in crate::replication) throttling: Throttling,
}

impl Replicas {
    /// The replicas that are connected.
    pub fn iter(&self) -> impl Iterator<Item = &Replica> {
        let known = self.places.iter().flatten().map(|replica| &**replica);
        known.filter(|replica| !replica.is_closed)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        let known = self
            .places
            .iter_mut()
            .flatten()
            .map(|replica| &mut **replica);
        known.filter(|replica| !replica.is_closed)
    }

    pub fn get(&self, place: u32) -> Option<&Replica> {
        let replica = self.places.get(place as usize)?.as_deref();
        replica.filter(|replica| !replica.is_closed)
    }

    pub fn get_mut(&mut self, place: u32) -> Option<&mut Replica> {
        let replica = self.places.get_mut(place as usize)?.as_deref_mut();
        replica.filter(|replica| !replica.is_closed)
    }

    /// Leaves out the connections that make a backup.
    pub fn without_backups(&self) -> impl Iterator<Item = &Replica> {
        self.iter().filter(|replica| !replica.facts.is_backup())
    }

    /// Whether GETACK has to be sent now. Replicas with a token acknowledge unasked.
    pub(in crate::replication) fn take_ack_request(&mut self) -> bool {
        std::mem::take(&mut self.ack_wanted)
            && self
                .iter()
                .any(|it| it.needs_stream() && it.facts.token.is_none())
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.iter().count()
    }

    /// How many have acknowledged the stream up to an offset.
    pub fn count_with(&self, offset: u64, on_disk: bool) -> usize {
        let has = |replica: &&Replica| {
            // Writes from before the stream began have the offset 0, as has a replica that is still loading or has no AOF.
            let has_reached = match on_disk {
                true => replica.acked_on_disk >= offset.max(1),
                false => replica.acked >= offset && (replica.has_acked || replica.has_continued),
            };
            replica.is_online() && !replica.diverged && has_reached
        };
        self.iter().filter(has).count()
    }

    pub(in crate::replication) fn in_order(&self) -> Vec<&Replica> {
        let mut all: Vec<&Replica> = self.iter().collect();
        all.cold_sort_by_key(|replica| replica.came);
        all
    }

    /// The number of the first byte that some replica has yet to be sent.
    pub(super) fn needed(&self) -> Option<u64> {
        let needing = self.iter().filter(|replica| replica.needs_stream());
        needing.map(|replica| replica.next).min()
    }

    pub(super) fn name_of(&self, place: u32) -> String {
        self.get(place).map(Replica::name).unwrap_or_default()
    }

    /// Its line of CLIENT LIST.
    pub(super) fn line_of(&self, place: u32) -> String {
        let Some(replica) = self.get(place) else {
            return String::new();
        };
        let facts = replica.facts_for_list();
        let line = slotwise_commands::server::connection::client_line(
            &replica.client,
            &facts,
            steady_ms(),
        );
        String::from_utf8_lossy(&line).trim_end().to_owned()
    }

    /// The stream has grown: sends it to the replicas.
    pub fn stream_grew(&mut self, cx: &mut Context, stream: &mut ReplicationStream) {
        if self.is_corked {
            return;
        }
        let places: Vec<u32> = self.iter().map(|replica| replica.place).collect();
        for place in places {
            self.send_more(cx, stream, place);
            self.limit_replica(cx, stream, place);
        }
        self.trim_backlog(cx, stream);
    }

    pub(in crate::replication) fn trim_backlog(
        &self,
        cx: &Context,
        stream: &mut ReplicationStream,
    ) {
        self.trim_backlog_to(&cx.server.replication, cx.config.repl_backlog_size, stream);
    }

    pub(in crate::replication) fn trim_backlog_to(
        &self,
        status: &Status,
        size: u64,
        stream: &mut ReplicationStream,
    ) {
        stream.is_trimming = match &mut stream.backlog {
            Some(backlog) => backlog.trim(size, self.needed()),
            None => false,
        };
        self.publish_backlog(status, size, stream);
    }

    /// Sends a replica the next part of the stream, unless one is being sent.
    pub(in crate::replication) fn send_more(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        place: u32,
    ) {
        if let Some(replica) = self.get_mut(place) {
            replica.send_more(&cx.server.replication, stream);
        }
    }

    fn on_replica_writable(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        place: u32,
    ) {
        if let Some(Some(replica)) = self.places.get_mut(place as usize) {
            let result = replica.sender.on_writable(&replica.socket);
            self.on_sent(cx, stream, place, result);
        }
    }

    /// Continues after a connection of a replica has taken more bytes, or has failed.
    pub(in crate::replication) fn on_sent(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        place: u32,
        result: std::io::Result<usize>,
    ) {
        let Ok(sent) = result else {
            return self.close_replica(cx, stream, place);
        };
        stream.count_sent(&cx.server.replication, sent);
        self.send_more(cx, stream, place);
        self.trim_backlog(cx, stream); // some of it may have been kept for this replica only
    }

    /// Ends a replica's connection.
    pub(in crate::replication) fn close_replica(
        &mut self,
        cx: &Context,
        stream: &mut ReplicationStream,
        place: u32,
    ) {
        let Some(replica) = self.get_mut(place) else {
            return;
        };
        replica.is_closed = true;
        sys::shutdown_socket(replica.fd());
        // A replica whose token is refused retries at short intervals.
        if replica.facts.token.is_none() || replica.stage != Stage::Asks {
            log::info!("Connection with replica {} lost.", replica.name());
        }
        self.left_ms = steady_ms();
        self.replica_left(cx);
        self.free_replica(place);
        self.trim_backlog(cx, stream); // frees what only this replica needed
        self.publish_replicas(cx, stream);
    }

    /// Frees a closed replica when the ring has no operation of it under way.
    fn free_replica(&mut self, place: u32) {
        let slot = &mut self.places[place as usize];
        let is_free = |replica: &Replica| {
            replica.is_closed && !replica.receiving && !replica.sender.is_waiting()
        };
        if slot.as_deref().is_some_and(is_free) {
            *slot = None;
        }
    }

    /// Closes all replicas: this server's history is no longer theirs.
    pub fn drop_replicas(
        &mut self,
        cx: &Context,
        stream: &mut ReplicationStream,
        upstream: &Upstream,
    ) {
        let parked: Vec<u32> = upstream.parked().collect();
        let all = self.iter().map(|replica| replica.place);
        let places: Vec<u32> = all.filter(|place| !parked.contains(place)).collect();
        places
            .into_iter()
            .for_each(|place| self.close_replica(cx, stream, place));
    }

    /// A replica has its copy and is sent the stream from now on.
    pub(in crate::replication) fn begin_to_follow(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        place: u32,
    ) {
        let Some(replica) = self.get_mut(place) else {
            return;
        };
        replica.stage = Stage::Follows;
        log::info!("Started streaming to replica {}", replica.name());
        self.send_more(cx, stream, place);
        self.publish_replicas(cx, stream);
    }

    /// Sends a sign of life to replicas that wait for a copy.
    fn send_keep_alives(&mut self, cx: &Context, stream: &mut ReplicationStream) {
        let waiting: Vec<u32> = self
            .iter()
            .filter(|replica| match replica.stage {
                Stage::Waits => true,
                Stage::Copied(number) => self.is_disk_based(number),
                _ => false,
            })
            .filter(|replica| !replica.write(KEEP_ALIVE))
            .map(|replica| replica.place)
            .collect();
        waiting
            .into_iter()
            .for_each(|place| self.close_replica(cx, stream, place));
    }

    /// Closes replicas that follow the stream and have not acknowledged for longer than `repl-timeout`.
    fn close_silent_replicas(&mut self, cx: &Context, stream: &mut ReplicationStream, now: i64) {
        let longest = i64::from(cx.config.repl_timeout_s);
        let silent: Vec<u32> = self
            .iter()
            .filter(|replica| replica.is_online() && !replica.is_legacy)
            .filter(|replica| now / 1000 - replica.acked_ms / 1000 > longest)
            .map(|replica| replica.place)
            .collect();
        for place in silent {
            let name = self.name_of(place);
            log::warn!("Disconnecting timedout replica (streaming sync): {name}");
            self.close_replica(cx, stream, place);
        }
    }
}

impl Replication {
    /// A connection has asked for the stream.
    pub fn on_candidate(&mut self, cx: &mut Context, candidate: Candidate) {
        let Candidate {
            connection,
            facts,
            request,
            input,
            created_ms,
            name,
            user,
            db,
            resp3,
        } = candidate;
        let now = steady_ms();
        let (fd, peer, local) = (connection.fd, connection.peer, connection.local);
        let socket = Stream::new(Socket::from(sys::own(fd)), connection.tls.map(|peer| *peer));
        let unix = connection.unix;
        let mut client = Client::new(connection.client, peer, local, unix, fd, now, &cx.users);
        client.become_user(user);
        if !client.take_over(&cx.users) {
            return; // its user was deleted while it was on its way here, so the socket is closed
        }
        (client.created_ms, client.name, client.db) = (created_ms, name, db);
        (client.resp3, client.is_replica) = (resp3, true);
        client.last_command = commands().find(match request {
            SyncRequest::Legacy => b"sync",
            _ => b"psync",
        });
        let places = &mut self.replicas.places;
        let place = match places.iter().position(Option::is_none) {
            Some(place) => place,
            None => {
                places.push(None);
                places.len() - 1
            }
        } as u32;
        self.replicas.came += 1;
        let is_redis_node = facts.is_redis_8 && cx.config.cluster_enabled;
        cx.server
            .persistence
            .has_redis_8_replica
            .fetch_or(is_redis_node, Relaxed);
        self.replicas.places[place as usize] = Some(Box::new(Replica {
            place,
            socket: ReplicaSocket::new(socket),
            client,
            translator: facts.is_valkey().then(Translator::default).or_else(|| {
                (cx.config.cluster_enabled && !facts.is_slotwise).then(Translator::for_redis)
            }),
            facts,
            is_legacy: request == SyncRequest::Legacy,
            stage: Stage::Asks,
            next: 0,
            acked: 0,
            acked_on_disk: 0,
            acked_ms: now,
            has_acked: false,
            has_continued: false,
            diverged: false,
            key_count_offset: None,
            input,
            receiving: false,
            missed: (None, 0),
            last_watch: (0, 0),
            sender: Sender::new(token_of(place)),
            is_closed: false,
            over_soft_ms: 0,
            throttle: Throttle::default(),
            came: self.replicas.came,
        }));
        self.take_or_refuse(cx, place, &request);
        self.read_replica(cx, place);
        self.replicas.publish_replicas(cx, &self.stream);
    }

    /// Continues a trim that was too much for one turn.
    pub fn continue_trim(&mut self, cx: &Context) {
        if self.stream.is_trimming {
            self.replicas.trim_backlog(cx, &mut self.stream);
        }
    }

    /// Handles a completion that belongs to a replica's connection. False if it does not.
    pub fn on_replica_completion(&mut self, cx: &mut Context, completion: &mut Completion) -> bool {
        if completion.token >> 32 != TOKEN >> 32 {
            return false;
        }
        let place = completion.token as u32;
        match completion.operation {
            Operation::Readable => {
                if let Some(Some(replica)) = self.replicas.places.get_mut(place as usize) {
                    replica.receiving = false;
                }
                self.read_replica(cx, place);
            }
            Operation::Writable => self
                .replicas
                .on_replica_writable(cx, &mut self.stream, place),
            _ => return false,
        }
        self.replicas.free_replica(place);
        true
    }

    /// Duties of every turn.
    pub fn replicas_turn(&mut self, cx: &mut Context) {
        self.track_divergence(cx);
        self.waits
            .answer_waiting(&cx.links, &self.stream, &mut self.replicas);
        self.continue_role(cx); // the policy may have changed
        self.publish_commits(cx);
        self.begin_key_count(cx);
        // No GETACK during a pause or a failover: it would move the offset that replicas have to reach.
        let pauses = || self.failover.is_some() || cx.pause_asked_for().0 > steady_ms();
        let is_wanted = self.replicas.ack_wanted && !pauses();
        if is_wanted && self.replicas.take_ack_request() && !self.upstream.is_replica() {
            self.append_own(cx, GETACK);
        }
        if std::mem::take(&mut self.replicas.is_corked) {
            self.replicas.stream_grew(cx, &mut self.stream);
        }
        self.throttle_writers(cx);
        if std::mem::take(&mut self.replicas.report_due) {
            self.publish_report(cx);
        }
    }

    /// Publishes the replication report for readers that cannot ask the control core, such as INFO in a script.
    fn publish_report(&mut self, cx: &mut Context) {
        let report = self.report(cx);
        cx.server.replication.set_report(report);
    }

    /// Appends bytes to the stream that change no data.
    fn append_own(&mut self, cx: &mut Context, bytes: &[u8]) {
        if cx.is_in_final_save {
            return; // the last snapshot holds the offset from which the next start continues
        }
        if self.lossless.is_fenced() {
            return; // the next primary would not have these bytes
        }
        self.merge_stream(cx);
        self.stream.append_own(bytes);
        self.replicas.stream_grew(cx, &mut self.stream);
    }

    /// Called ten times a second.
    pub fn replicas_cron(&mut self, cx: &mut Context, now: i64) {
        self.continue_failover(cx, now);
        self.repair_divergence(cx, now);
        self.track_lineage(cx);
        self.replicas
            .begin_due_full_sync(cx, &mut self.stream, &self.upstream, now);
        let is_replica = self.upstream.is_replica();
        let period = i64::from(cx.config.repl_ping_replica_period_s).max(1) * 1000;
        if now - self.replicas.pinged_ms >= period {
            self.replicas.pinged_ms = now;
            let anybody = self.replicas.iter().any(Replica::needs_stream);
            let is_handing_over = cx.config.has_bus() && cx.pause_in_force().0 == i64::MAX;
            let pauses = self.failover.is_some() || is_handing_over || cx.bus_pause_until_ms > now;
            if anybody && !is_replica && !pauses {
                self.append_own(cx, b"*1\r\n$4\r\nping\r\n");
            }
        }
        if now / 1000 == self.replicas.looked_s {
            return;
        }
        self.replicas.looked_s = now / 1000;
        crate::replication::upstream::safety_copy::watch(cx);
        self.replicas.send_keep_alives(cx, &mut self.stream);
        self.replicas
            .close_silent_replicas(cx, &mut self.stream, now);
        // The soft limit is a limit of time, which passes while nothing is written, too.
        self.replicas.limit_replicas(cx, &mut self.stream);
        if self.replicas.left_ms == 0 {
            self.replicas.left_ms = now; // replicas from before the start get as much time to come back
        }
        let ttl = cx.config.repl_backlog_ttl_s;
        if ttl > 0
            && !is_replica
            && self.stream.backlog.is_some()
            && self.replicas.count() == 0
            && now - self.replicas.left_ms > ttl * 1000
        {
            self.replicas.end_stream(cx, &mut self.stream);
            log::info!("Replication backlog freed after {ttl} seconds without connected replicas.");
        }
        self.replicas.trim_backlog(cx, &mut self.stream);
        self.replicas.publish_replicas(cx, &self.stream);
        self.publish_report(cx);
    }
}
