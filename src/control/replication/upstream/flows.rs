//! Parallel flows, the replica's side: a thread for each flow reads it. The control core joins the flows into one
//! stream (`replication/reassembly.rs`), gives each core its pieces and appends what they have applied to the own stream.
//!
//! The threads belong to one connection of the link and end with it. If a flow breaks, the whole connection is closed: the
//! cores still execute what they were given, and the next connection uses no flows if the broken one was younger than `SOON`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::time::{Duration, Instant};

use crate::base::affinity::Helper;
use crate::base::clock::steady_ms;
use crate::control::context::Context;
use crate::control::replication::Replicas;
use crate::control::replication::replicas::stream::ReplicationStream;
use crate::control::replication::role::Upstream;
use crate::control::replication::upstream::link::{
    CHUNK, Failure, Incoming, Thread, UNAPPLIED_MAX, is_silence, send_all,
};
use crate::mesh::message::CoreMessage;
use crate::replication::Reassembly;
use crate::replication::handshake::{Offer, command};
use crate::replication::link::{Attempt, FeedMessage, LinkEvent, PrimaryLink};
use crate::tls::Stream;

/// If a flow breaks within this time, while the main connection holds, the next connection uses no flows.
const SOON: Duration = Duration::from_secs(10);
/// How often a waiting thread checks whether its connection still exists, in case a notification is missed.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// A stream of frames that several cores apply.
pub(in crate::control) struct Dispatcher {
    reassembly: Reassembly,
    link: Arc<PrimaryLink>,
    /// The connection it comes over.
    connection: u64,
    /// The first core wants the stream to pause between two commands, and whether it does.
    wants_rest: bool,
    rests: bool,
    /// For each connection, how many of its bytes have been used, as its thread was last told.
    taken: Vec<u64>,
    /// The cores are given no more pieces.
    ending: bool,
    /// The cores that have stopped, and whether the first one has been told to.
    ended: Vec<bool>,
    first_told: bool,
    /// In lossless mode: the cores that have not confirmed that their AOF has the data from before this stream.
    unconfirmed: Vec<u16>,
    broken: bool,
}

impl Dispatcher {
    /// The stream of a link from `offset` on, with the selected database.
    pub fn new(link: &Arc<PrimaryLink>, offset: u64, db: u32) -> Self {
        let flows = link.flows.load(Relaxed);
        link.flow_bytes.store(0, Relaxed);
        link.received.store(offset, Relaxed);
        Dispatcher {
            reassembly: Reassembly::new(flows, offset, db),
            link: link.clone(),
            connection: link.connection.load(Relaxed),
            wants_rest: false,
            rests: false,
            taken: vec![0; usize::from(flows) + 1],
            ending: false,
            ended: vec![false; usize::from(flows)],
            first_told: false,
            unconfirmed: (0..flows).collect(),
            broken: false,
        }
    }
}

impl Upstream {
    /// Bytes have arrived over a connection of the link; `way` 0 is the main one, flows follow.
    pub(in crate::control::replication) fn on_arrived(
        &mut self,
        cx: &Context,
        connection: u64,
        way: usize,
        bytes: Vec<u8>,
    ) {
        let Some(dispatcher) = &mut self.dispatcher else {
            return;
        };
        if dispatcher.connection != connection || dispatcher.ending {
            return;
        }
        if dispatcher.reassembly.receive(way, bytes.into()).is_err() {
            log::warn!("Invalid data from the primary: expected a replication frame");
            dispatcher.link.disconnect();
            return;
        }
        self.give_pieces(cx);
    }

    /// Gives the cores the pieces that they may execute. During a pause they get none, but finish those that they have.
    pub(in crate::control::replication) fn give_pieces(&mut self, cx: &Context) {
        if self.dispatcher.is_none() {
            return;
        }
        let pauses = cx.pause_in_force().0 > steady_ms();
        let Some(dispatcher) = &mut self.dispatcher else {
            return;
        };
        if dispatcher.ending {
            return;
        }
        let reassembly = &mut dispatcher.reassembly;
        let batches = reassembly.dispatch(dispatcher.wants_rest || pauses);
        let link = dispatcher.link.clone();
        link.received.store(reassembly.given(), Relaxed);
        link.flow_bytes.store(reassembly.carried(), Relaxed);
        for way in std::iter::once(0).chain(batches.keys().map(|core| core + 1)) {
            let taken = reassembly.taken(way);
            if std::mem::replace(&mut dispatcher.taken[way], taken) != taken {
                link.note_taken(way, taken);
            }
        }
        let is_rest = dispatcher.wants_rest && !dispatcher.rests && reassembly.rests();
        let db = reassembly.db();
        dispatcher.rests |= is_rest;
        for (core, batch) in batches {
            let pieces = FeedMessage::Pieces(link.generation, batch.pieces);
            cx.tell_core(core, CoreMessage::Feed(pieces));
        }
        if is_rest {
            let rests = FeedMessage::Rests(link.generation, db);
            cx.tell_core(0, CoreMessage::Feed(rests));
        }
    }

    /// A core has executed some of its pieces.
    pub fn on_pieces_executed(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        replicas: &mut Replicas,
        generation: u64,
        core: u16,
        told: (u64, u64, u32),
    ) {
        let mut dispatcher = self.dispatcher.take();
        if let Some(dispatcher) = dispatcher
            .as_mut()
            .filter(|one| one.link.generation == generation)
        {
            let before = dispatcher.reassembly.applied();
            let append = |bytes: &[u8]| stream.append(bytes);
            dispatcher
                .reassembly
                .executed(usize::from(core), told, append);
            dispatcher
                .link
                .applied
                .store(dispatcher.reassembly.applied(), Release);
            dispatcher.unconfirmed.retain(|it| *it != core);
            // The last report of a core does not wait for the AOF.
            if dispatcher.link.token.is_some()
                && dispatcher.unconfirmed.is_empty()
                && !dispatcher.ended.contains(&true)
            {
                dispatcher.link.acknowledge_logged(
                    dispatcher.reassembly.applied(),
                    &cx.observatory.replication,
                );
            }
            if dispatcher.reassembly.applied() > before {
                replicas.stream_grew(cx, stream);
            }
        }
        self.dispatcher = dispatcher;
        self.give_pieces(cx);
    }

    /// The first core wants the stream to pause between two commands, or to continue.
    pub fn on_wants_rest(&mut self, cx: &Context, generation: u64, wants: bool) {
        let dispatcher = self.dispatcher.as_mut();
        if let Some(dispatcher) = dispatcher.filter(|one| one.link.generation == generation) {
            dispatcher.wants_rest = wants;
            dispatcher.rests = false;
            self.give_pieces(cx);
        }
    }

    /// Ends the applying of a link's stream. The cores execute what they have been given, and the first core ends last:
    /// what waits there for the end needs the data of all shards at one offset.
    pub(in crate::control::replication) fn end_feeds(&mut self, cx: &Context, generation: u64) {
        let end = || CoreMessage::Feed(FeedMessage::End(generation));
        let Some(dispatcher) = &mut self.dispatcher else {
            cx.tell_core(0, end());
            return;
        };
        if !std::mem::replace(&mut dispatcher.ending, true) {
            let ended = dispatcher.ended.clone();
            for core in (1..ended.len()).filter(|core| !ended[*core]) {
                cx.tell_core(core, end());
            }
        }
        self.end_first_feed(cx);
    }

    fn end_first_feed(&mut self, cx: &Context) {
        let Some(dispatcher) = &mut self.dispatcher else {
            return;
        };
        let is_last = dispatcher.ended.iter().skip(1).all(|ended| *ended) && !dispatcher.ended[0];
        if dispatcher.ending && is_last && !std::mem::replace(&mut dispatcher.first_told, true) {
            let end = FeedMessage::End(dispatcher.link.generation);
            cx.tell_core(0, CoreMessage::Feed(end));
        }
    }

    /// A core has stopped. When all have: the database selected after the last command, and whether the stream was broken.
    pub(in crate::control::replication) fn end_of_feeds(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        replicas: &mut Replicas,
        generation: u64,
        core: u16,
        (executed, db, broken): (u64, u32, bool),
    ) -> Option<(u32, bool)> {
        let Some(dispatcher) = &mut self.dispatcher else {
            return Some((db, broken));
        };
        let core_at = usize::from(core);
        if dispatcher.link.generation != generation || dispatcher.ended[core_at] {
            return None;
        }
        dispatcher.ended[core_at] = true;
        dispatcher.broken |= broken;
        self.on_pieces_executed(
            cx,
            stream,
            replicas,
            generation,
            core,
            (executed, executed, db),
        );
        self.end_first_feed(cx);
        let has_ended =
            |dispatcher: &mut Box<Dispatcher>| dispatcher.ended.iter().all(|ended| *ended);
        let dispatcher = self.dispatcher.take_if(has_ended)?;
        Some((dispatcher.reassembly.db(), dispatcher.broken))
    }
}

impl Thread {
    /// Forwards bytes of a connection to the control core.
    pub(in crate::control::replication) fn tell_arrived(
        &self,
        connection: u64,
        way: usize,
        bytes: Vec<u8>,
    ) {
        self.tell(LinkEvent::Arrived {
            connection,
            way,
            bytes,
        });
    }

    /// Connects the flows that a primary has offered. If that fails, the main connection carries the whole stream.
    pub(in crate::control::replication) fn start_flows(
        &self,
        attempt: &Attempt,
        main: &Stream,
        offer: Offer,
    ) {
        let address = main
            .socket()
            .peer_addr()
            .ok()
            .and_then(|address| address.as_socket());
        let Some(address) = address else {
            return;
        };
        let connection = self.link.connection.load(Relaxed);
        for number in 0..offer.flows {
            let (thread, attempt) = (self.clone(), attempt.clone());
            let builder = Helper::named("primary-flow");
            let run = move || thread.follow_flow(&attempt, address, offer, number, connection);
            if let Err(error) = builder.spawn(run) {
                log::warn!("Can't start the thread for a replication flow: {error}");
            }
        }
    }

    /// Whether a connection of the link has ended.
    fn is_past(&self, connection: u64) -> bool {
        self.is_over() || self.link.connection.load(Relaxed) != connection
    }

    fn follow_flow(
        &self,
        attempt: &Attempt,
        address: SocketAddr,
        offer: Offer,
        number: u16,
        connection: u64,
    ) {
        let made = self.make_flow(attempt, address, offer, number, connection);
        let mut incoming = match made {
            Ok(incoming) => incoming,
            Err(_) if self.is_past(connection) => return,
            Err(failure) => {
                log::warn!("Can't open parallel flow {number} to the primary: {failure:?}");
                return;
            }
        };
        let begun = Instant::now();
        let outcome = self.read_flow(&mut incoming, usize::from(number) + 1, connection);
        if self.is_past(connection) {
            return;
        }
        if !self.link.has_ended() {
            let why = outcome
                .err()
                .map_or("connection closed".to_owned(), |error| error.to_string());
            log::warn!("Parallel flow {number} from the primary is lost: {why}");
            let has_failed = begun.elapsed() < SOON;
            self.link.flows_failed.store(has_failed, Relaxed);
        }
        self.link.disconnect();
    }

    fn make_flow(
        &self,
        attempt: &Attempt,
        address: SocketAddr,
        offer: Offer,
        number: u16,
        connection: u64,
    ) -> Result<Incoming, Failure> {
        let config = &attempt.config;
        let patience = Duration::from_secs(config.repl_timeout_s.max(1).into());
        let socket = Arc::new(self.connect_to(address, attempt, patience)?);
        if !self.link.add_flow(connection, socket.clone()) {
            return Err(Failure::Stopped);
        }
        let mut incoming = Incoming::new(socket, self);
        if !config.masterauth.is_empty() {
            let mut words: Vec<&[u8]> = vec![b"AUTH"];
            if !config.masteruser.is_empty() {
                words.push(&config.masteruser);
            }
            words.push(&config.masterauth);
            send_all(&incoming.socket, &command(&words))?;
            expect_status(&incoming.line()?)?;
        }
        send_all(&incoming.socket, &offer.request(number))?;
        expect_status(&incoming.line()?)?;
        incoming
            .socket
            .socket()
            .set_read_timeout(Some(LOOK_EVERY))?;
        Ok(incoming)
    }

    /// Forwards what a flow receives, until it ends.
    fn read_flow(&self, incoming: &mut Incoming, way: usize, connection: u64) -> io::Result<()> {
        let rest = std::mem::take(&mut incoming.rest);
        let mut sent = rest.len() as u64;
        if !rest.is_empty() {
            self.tell_arrived(connection, way, rest);
        }
        let mut chunk = vec![0; CHUNK];
        while !self.is_past(connection) {
            if !self
                .link
                .wait_for_room(way, sent, UNAPPLIED_MAX, LOOK_EVERY)
            {
                continue;
            }
            match incoming.socket.read(&mut chunk) {
                Ok(0) => break,
                Ok(count) => {
                    incoming.note(count);
                    self.tell_arrived(connection, way, chunk[..count].to_vec());
                    sent += count as u64;
                }
                Err(error) if is_silence(&error) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Accepts a status reply; anything else is an error.
fn expect_status(line: &[u8]) -> Result<(), Failure> {
    match line.first() {
        Some(b'+') => Ok(()),
        _ => Err(Failure::Told(String::from_utf8_lossy(line).into_owned())),
    }
}
