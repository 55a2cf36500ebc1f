//! The loop of a data core: handle completions and messages, run requests, send messages and replies, sleep.
//!
//! Everything runs on the core's own thread in one task, without an await: a handler is never interrupted. The core holds its
//! shard while it is awake. While it sleeps the shard is parked, and at times another core or a transaction has
//! borrowed it; then the core still reads, sends and answers, and only requests that need the shard wait.

use std::collections::VecDeque;
use std::sync::Arc;

use slotwise_foundation::config::Config;
use slotwise_io::ring::{Completion, Operation, Ring};
use slotwise_shard::acl::Users;
use slotwise_shard::maintenance::{Defrag, Expiry};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::SharedLinks;
use slotwise_shard::{Holder, Popular, ServerState, Shard};

use crate::clients::Clients;
use crate::clients::monitor::CommandLog;
use crate::cluster::migrate::Migrations;
use crate::cluster::target_links::TargetLinks;
use crate::context::Context;
use crate::eviction::Memory;
use crate::idle::Idle;
use crate::messages::has_mail;
use crate::persistence::log::Aof;
use crate::persistence::rewrite::Rewriting;
use crate::persistence::slow_disk::journal_inspector;
use crate::persistence::snapshot::Saving;
use crate::purge::purge_if_due;
use crate::questions::Questions;
use crate::replication::apply::Following;
use crate::replication::cuts::StreamCuts;
use crate::request::exchange::Exchange;
use crate::request::long_command::{LongCommands, remover};
use crate::request::parse::Reading;
use crate::request::pause::PauseRequest;
use crate::request::preload::Preloads;
use crate::request::query::Queries;
use crate::tiering::Tiering;
use crate::transaction::pending::Transactions;

/// Most commands of one connection in one turn, so that a long pipeline does not starve the other connections.
pub(super) const COMMANDS_MAX: u32 = 1024;
/// How often the core does its regular work.
pub(super) const TICK_MS: i64 = 100;
/// Completions for the connection of a running script beyond which it is no longer read.
const POSTPONED_MAX: usize = 16;

/// What a core is built from.
pub struct CoreParts {
    /// Its shard, empty.
    pub shard: Box<Shard>,
    /// Its links to the other cores.
    pub links: Arc<SharedLinks>,
    /// Counters.
    pub server: Arc<ServerState>,
    /// The configuration.
    pub config: Arc<Config>,
    /// All users.
    pub users: Arc<Users>,
    /// The number of CPUs that the server may use.
    pub cpus: usize,
}

/// A data core: the event loop that connects its parts.
pub struct Core {
    pub(super) cx: Context,
    pub(super) clients: Clients,
    pub(super) reading: Reading,
    pub(super) exchange: Exchange,
    pub(super) transactions: Transactions,
    pub(super) questions: Questions,
    pub(super) pause_requests: Vec<PauseRequest>,
    pub(super) long: LongCommands,
    pub(super) queries: Queries,
    pub(super) command_log: CommandLog,
    pub(super) popular: Popular,
    pub(super) expiry: Expiry,
    pub(super) defrag: Defrag,
    pub(super) idle: Idle,
    pub(super) memory: Memory,
    pub(super) tiering: Tiering,
    pub(super) preloads: Preloads,
    pub(super) aof: Aof,
    pub(super) saving: Saving,
    pub(super) rewriting: Rewriting,
    pub(super) stream_cuts: StreamCuts,
    pub(super) following: Following,
    pub(super) migrations: Migrations,
    pub(super) target_links: TargetLinks,
    /// The number of CPUs that the server may use.
    pub(super) cpus: usize,
    /// Unhandled completions, oldest first. A single queue keeps the bytes of each connection in order.
    pub(super) completions: VecDeque<Completion>,
    fresh_completions: Vec<Completion>,
    /// The counter of commands when the last turn ended.
    processed: u64,
    /// The index of the connection whose invariants were checked last.
    #[cfg(debug_assertions)]
    pub(super) checked_index: usize,
}

impl Core {
    /// Builds the core on its own thread, which has set up `ring`.
    pub fn new(mut parts: CoreParts, ring: Ring) -> Self {
        parts.server.observatory.freeing.register(&parts.shard);
        parts.shard.remover = Some(Box::new(remover(
            parts.links.locks.clone(),
            parts.server.clone(),
            parts.cpus,
        )));
        let mut cx = Context::new(parts.shard, ring, parts.links, parts.server, parts.users);
        cx.config = parts.config;
        cx.journal().set_inspector(journal_inspector(cx.table));
        let mut core = Core {
            clients: Clients::default(),
            cpus: parts.cpus,
            exchange: Exchange::new(cx.index, cx.shards),
            popular: Popular::new(cx.index as u64),
            cx,
            reading: Reading::default(),
            transactions: Transactions::default(),
            questions: Questions::default(),
            pause_requests: Vec::new(),
            long: LongCommands::new(parts.cpus),
            queries: Queries::default(),
            command_log: CommandLog::default(),
            expiry: Expiry::default(),
            defrag: Defrag::default(),
            idle: Idle::default(),
            memory: Memory::default(),
            tiering: Tiering::default(),
            preloads: Preloads::default(),
            aof: Aof::default(),
            saving: Saving::default(),
            rewriting: Rewriting::default(),
            stream_cuts: StreamCuts::default(),
            following: Following::default(),
            migrations: Migrations::default(),
            target_links: TargetLinks::default(),
            completions: VecDeque::new(),
            fresh_completions: Vec::new(),
            processed: 0,
            #[cfg(debug_assertions)]
            checked_index: 0,
        };
        core.configured();
        core.begin_turn();
        core
    }

    /// Runs the loop until the core is stopped.
    pub fn run(mut self) {
        self.cx.begin_serving();
        while !self.cx.stopping {
            self.turn();
        }
        self.finish();
    }

    /// Runs one turn of the loop.
    fn turn(&mut self) {
        self.receive();
        self.run_due();
        self.end_turn();
        if self.memory.has_grown() {
            // Commands on borrowed shards ran after the eviction job. Their excess is evicted before the next request is read.
            self.run_due();
            self.end_turn();
        }
        if self.cx.has_backpressure() {
            self.exchange.pool.release_memory();
            self.clients.connections.spare_buffers().trim();
            self.cx.grant_allowance();
            purge_if_due(self.cx.config.maxmemory, self.cx.clock.steady_ms());
        }
        self.count_turn();
        #[cfg(debug_assertions)]
        self.check_invariants();
    }

    /// Logs the writes of the turn, and sends its messages and replies. `output/mod.rs` explains when a reply may leave.
    pub(crate) fn end_turn(&mut self) {
        self.log_changes();
        self.send_messages();
        self.send_replies();
        self.clients.settle_write_meter(&mut self.cx);
    }

    /// Takes what has come: messages, input of clients, and requests of other cores.
    fn receive(&mut self) {
        self.submit_and_collect();
        self.cx.counters().turns.add(1);
        // Messages first: one that was sent before a client wrote its request must precede the reply.
        if has_mail(&self.cx) {
            self.take_mail();
            self.answer_publishers();
        }
        self.open_journal_gates();
        self.open_commit_gates();
        if self.cx.shards > 1 {
            // Others wait for this work, while new input keeps only this core busy.
            self.receive_fragments();
            self.run_queued(false);
        }
        self.take_completions();
        if self.cx.shards > 1 {
            if self.cx.shard.is_some() && self.cx.link().has_scheduled() {
                // Run the requests that waited for the shard before lending it again. Otherwise back-to-back transactions would
                // starve them.
                self.run_ready();
            }
            self.take_from_cores();
        }
    }

    /// Runs the work that other cores have sent, and takes back this core's own.
    fn take_from_cores(&mut self) {
        self.receive_fragments();
        self.run_queued(true);
        self.take_complete();
        self.finish_committed();
    }

    /// Sends, receives and runs work of other cores in the middle of a turn.
    pub(crate) fn exchange_now(&mut self) {
        if has_mail(&self.cx) {
            self.take_mail();
        }
        self.answer_publishers();
        self.open_journal_gates();
        self.open_commit_gates();
        self.schedule();
        self.take_from_cores();
        self.send_to_cores();
        if self.exchange.are_replies_due(&self.cx) {
            self.send_replies();
        }
        self.cx.ring.submit();
    }

    /// Logs the changes so far, and sends what waits for other cores.
    pub(crate) fn send_to_cores(&mut self) {
        self.cx.publish(); // INFO on any core must count a write whose reply has left
        self.log_changes();
        self.send_logged();
    }

    /// Sends what waits for other cores, or runs it on their parked shards.
    fn send_logged(&mut self) {
        self.flush_outgoing();
        self.aof.send_logged_mails(&mut self.cx); // from commands that ran on borrowed shards

        self.clients.take_served(&mut self.cx);
        self.flush_pushes();
    }

    /// Runs what is due: timeouts, requests that have waited, background work, and the next transactions.
    fn run_due(&mut self) {
        if self.clients.blocked.first_deadline().is_some() {
            self.clients.time_out(&mut self.cx);
        }
        self.run_deferred();
        self.run_ready();
        self.between_requests();
        self.cx.publish();
        self.schedule();
        self.postpone_behind_scripts();
        self.run_queued(self.cx.shards == 1);
        if self.cx.shards == 1 && self.transactions.has_complete(&self.cx) {
            self.take_complete(); // they began while a reload or a busy script had the shard
        }
        self.finish_committed();
    }

    /// Sends what is for other cores, and messages to clients that have not asked for them.
    fn send_messages(&mut self) {
        self.send_deregistrations();
        self.send_logged();
        self.clients.flush_monitors(&mut self.cx);
        self.clients.end_input(&mut self.cx, &self.completions);
        if self.following.is_on() {
            self.following.settle_feed(&mut self.cx, &mut self.clients);
            self.following
                .report_logged(&mut self.cx, &mut self.aof, &self.clients.connections);
        }
        if !self.pause_requests.is_empty() {
            self.report_pauses();
        }
    }

    /// Counts the time and the commands of the turn.
    fn count_turn(&mut self) {
        let spent_ns = self.cx.ns_since(self.cx.clock.begun());
        self.cx.clock.end_turn(spent_ns);
        self.cx.counters().busy_ns.add(spent_ns);
        self.cx.counters().longest_turn_ns.raise(spent_ns);
        let processed = self.cx.counters().processed.get();
        let ran = processed.saturating_sub(self.processed);
        self.cx.counters().commands_of_turn_max.raise(ran);
        self.processed = processed;
    }

    /// Moves the ring's completions to the queue.
    #[inline]
    pub(super) fn collect_completions(&mut self) {
        self.cx.ring.completions(&mut self.fresh_completions);
        self.reading
            .prefetch_first_keys(&self.cx, &self.fresh_completions);
        self.completions.extend(self.fresh_completions.drain(..));
    }

    /// Handles the ring's completions in order. A script over its time limit calls this reentrantly; completions for the script's own
    /// connection then stay at the front of the queue.
    pub(crate) fn take_completions(&mut self) {
        self.collect_completions();
        let mut postponed = Vec::new();
        // Bounded, because nested calls refill the queue for as long as a client keeps sending scripts.
        for _ in 0..self.completions.len() {
            let Some(completion) = self.completions.pop_front() else {
                break;
            };
            let of_client = [Operation::Receive, Operation::Readable, Operation::Send];
            if let Some(fd) = self.cx.scripting.client_socket()
                && of_client.contains(&completion.operation)
                && self
                    .clients
                    .connections
                    .is_being_served(Place::of_token(completion.token))
            {
                if postponed.len() == POSTPONED_MAX {
                    self.cx.ring.cancel_receive(fd, completion.token);
                }
                postponed.push(completion);
                continue;
            }
            match completion.operation {
                Operation::Receive => {
                    let next = self.completions.front().filter(|it| it.received.is_some());
                    let continues = next.is_some_and(|it| it.token == completion.token);
                    if let Some(next) = next {
                        self.clients
                            .connections
                            .prefetch(Place::of_token(next.token));
                    }
                    self.on_receive(completion, continues);
                    self.between_inputs();
                }
                Operation::Send => {
                    if let Some(bytes) = self.clients.on_sent(&mut self.cx, &completion) {
                        self.target_links.on_link_sent(
                            &mut self.cx,
                            &mut self.clients.connections,
                            &completion,
                            bytes,
                        );
                    }
                }
                Operation::Readable => {
                    let place = Place::of_token(completion.token);
                    if self
                        .clients
                        .connections
                        .on_replica_readable(&mut self.cx, place)
                    {
                        self.take_mail();
                        self.open_commit_gates();
                    } else {
                        self.clients.on_readable(&mut self.cx, &completion);
                    }
                }
                Operation::Sync => self.aof.on_synced(&self.cx, &completion),
                Operation::Read => {
                    if let Some(read) = self.preloads.on_file_read(&mut self.cx, &completion) {
                        self.on_message(CoreMessage::ValueRead(read));
                    }
                }
                Operation::Wake | Operation::Accept | Operation::Writable => {}
            }
        }
        for completion in postponed.into_iter().rev() {
            self.completions.push_front(completion);
        }
    }

    /// Stops the core: sends the replies that are ready, then the sockets close.
    fn finish(&mut self) {
        #[cfg(test)]
        self.cx
            .shard
            .iter_mut()
            .for_each(|shard| shard.check_indexes());
        self.reclaim_shard();
        // Each shard's log is completed by the core at which the shard ends up. Its owner may have stopped without it.
        let mut stranded = self.transactions.take_lent_shards(&self.cx);
        stranded.extend(self.cx.links.stop_core());
        let stranded = self.acquire(stranded);
        self.aof
            .sync_at_end(&mut self.cx, &mut self.clients, stranded);
        if self.cx.uses_journal() {
            self.clients.connections.send_dirty(&mut self.cx);
            self.cx.submit_journal();
            let _ = self.cx.journal().flush(); // what it cannot commit is not answered
            self.open_journal_gates();
        }
        self.open_commit_gates();
        self.clients.connections.send_dirty(&mut self.cx);
        self.cx.ring.turn(None);
    }
}
