//! The loop of a data core: handle completions and messages, run requests, send messages and replies, sleep.
//!
//! Everything runs on the core's own thread in one task, without an await: a handler is never interrupted. The core holds its
//! shard while it is awake. While it sleeps the shard lies in its berth, and at times another core or a transaction has
//! borrowed it; then the core still reads, sends and answers, and only requests that need the shard wait.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::acl::Users;
use crate::base::clock::ticks;
use crate::command::admit::Gates;
use crate::command::table::{CommandTable, commands};
use crate::config::Config;
use crate::mesh::message::Role;
use crate::mesh::{CoreLink, Envelope, Links, Place, Receiver, Sender};
use crate::observe::{CoreCounters, Observatory};
use crate::ring::{Completion, Operation, Ring};
use crate::shard::Shard;
use crate::transaction::Transaction;

use super::answers::Mail;
use super::background::Cron;
use super::clients::blocked::BlockedClients;
use super::clients::hear::Hearing;
use super::clients::memory::Clients;
use super::clients::monitor::Monitoring;
use super::clients::moving::Moving;
use super::clients::push::Pushing;
use super::clients::told::Telling;
use super::clock::Clock;
use super::cluster::migrate::Migrations;
use super::cluster::slots::Slots;
use super::connections::Connections;
use super::memory::evict::Memory;
use super::memory::expire::Expiry;
use super::persistence::log::Durable;
use super::persistence::rewrite::Rewriting;
use super::persistence::snapshot::Saving;
use super::questions::Questions;
use super::replication::apply::Following;
use super::replication::cuts::StreamCuts;
use super::request::exchange::Exchange;
use super::request::input::Reading;
use super::request::long_reply::LongReplies;
use super::request::pause::Pauses;
use super::request::popular::Popular;
use super::transaction::pending::Transactions;
use super::transaction::script::Scripting;
use super::transaction::trial::Trial;

/// The links between all cores.
pub type SharedLinks = Links<Shard, Arc<Transaction>>;

/// Most commands of one connection in one turn, so that a long pipeline does not starve the other connections.
pub(super) const COMMANDS_MAX: u32 = 1024;
/// How often the core does its regular work.
pub(super) const TICK_MS: i64 = 100;
/// The same while there is no activity.
pub(super) const IDLE_TICK_MS: i64 = 1000;
/// Time without progress after which a client is closed that has ended its side and does not read its replies.
pub(super) const FAREWELL_MS: i64 = 10_000;
/// Spare buffers kept for reuse.
pub(super) const SPARE_MAX: usize = 256;

/// What a core is built from.
pub struct CoreParts {
    /// Which shard it owns.
    pub index: usize,
    /// Its shard, empty.
    pub shard: Box<Shard>,
    /// Its links to the other cores.
    pub links: Arc<SharedLinks>,
    /// Queues to the other shards' cores (`None` for itself).
    pub senders: Vec<Option<Sender<Envelope>>>,
    /// Queues from the other shards' cores (`None` for itself).
    pub receivers: Vec<Option<Receiver<Envelope>>>,
    /// Counters.
    pub observatory: Arc<Observatory>,
    /// The configuration.
    pub config: Arc<Config>,
    /// All users.
    pub users: Arc<Users>,
    /// There are more shards than CPUs.
    pub is_crowded: bool,
}

/// Completions from the ring.
#[derive(Default)]
pub(super) struct Completions {
    /// Unhandled completions, oldest first. A single queue keeps the bytes of each connection in order.
    queue: VecDeque<Completion>,
    fresh: Vec<Completion>,
}

impl Completions {
    /// Whether completions that arrived during a script are still queued.
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }
}

/// A data core. Each topic has a struct of its own, in the topic's file.
pub struct Core {
    pub(super) index: usize,
    pub(super) shards: usize,
    pub(super) ring: Ring,
    pub(super) shard: Option<Box<Shard>>,
    pub(super) links: Arc<SharedLinks>,
    pub(super) exchange: Exchange,
    pub(super) observatory: Arc<Observatory>,
    pub(super) config: Arc<Config>,
    pub(super) users: Arc<Users>,
    pub(super) table: &'static CommandTable,
    pub(super) scripting: Scripting,
    pub(super) gates: Gates,

    pub(super) connections: Connections,

    pub(super) transactions: Transactions,
    pub(super) trial: Trial,
    pub(super) questions: Questions,
    pub(super) blocked: BlockedClients,
    pub(super) reading: Reading,
    pub(super) popular: Popular,
    pub(super) completions: Completions,
    pub(super) mail: Mail,
    pub(super) clock: Clock,
    pub(super) cron: Cron,
    pub(super) expiry: Expiry,
    pub(super) memory: Memory,
    pub(super) saving: Saving,
    pub(super) rewriting: Rewriting,
    pub(super) durable: Durable,
    pub(super) migrations: Migrations,
    pub(super) long_replies: LongReplies,
    pub(super) stream_cuts: StreamCuts,
    pub(super) following: Following,
    pub(super) role: Role,
    pub(super) clients: Clients,
    pub(super) moving: Moving,
    pub(super) monitoring: Monitoring,
    pub(super) pushing: Pushing,
    pub(super) telling: Telling,
    pub(super) hearing: Hearing,
    pub(super) slots: Slots,
    pub(super) pauses: Pauses,
    pub(super) stopping: bool,
    /// The counter of commands when the last turn ended.
    processed: u64,
}

impl Core {
    /// Builds the core on its own thread, which has set up `ring`.
    pub fn new(parts: CoreParts, ring: Ring) -> Self {
        let shards = parts.links.shards();
        parts.links.core(parts.index).set_wake(ring.wake_handle());
        let mut core = Core {
            index: parts.index,
            shards,
            ring,
            shard: Some(parts.shard),
            links: parts.links,
            exchange: Exchange::new(parts.senders, parts.receivers),
            scripting: Scripting::new(parts.observatory.scripts.clone(), shards),
            observatory: parts.observatory,
            config: parts.config,
            users: parts.users,
            table: commands(),
            gates: Gates::default(),
            connections: Connections::default(),
            transactions: Transactions::default(),
            trial: Trial::default(),
            questions: Questions::default(),
            blocked: BlockedClients::default(),
            reading: Reading::default(),
            popular: Popular::new(parts.index as u64),
            completions: Completions::default(),
            mail: Mail::default(),
            clock: Clock::new(),
            cron: Cron::default(),
            expiry: Expiry::default(),
            memory: Memory::default(),
            saving: Saving::default(),
            rewriting: Rewriting::default(),
            durable: Durable::default(),
            migrations: Migrations::default(),
            long_replies: LongReplies::default(),
            stream_cuts: StreamCuts::default(),
            following: Following::default(),
            role: Role::default(),
            clients: Clients::default(),
            moving: Moving::default(),
            monitoring: Monitoring::default(),
            pushing: Pushing::new(shards),
            telling: Telling::default(),
            hearing: Hearing::new(parts.is_crowded),
            slots: Slots::default(),
            pauses: Pauses::default(),
            stopping: false,
            processed: 0,
        };
        crate::base::sys::name_thread(&format!("shard-{}", core.index));
        core.role.is_replica = core.observatory.replication.is_replica.load(Relaxed);
        core.configured();
        core.begin_loading();
        core.begin_turn();
        core
    }

    /// Runs the loop until the core is told to stop.
    pub fn run(mut self) {
        self.memory.begin_serving();
        while !self.stopping {
            self.turn();
        }
        self.finish();
    }

    pub(super) fn link(&self) -> &CoreLink<Shard, Arc<Transaction>> {
        self.links.core(self.index)
    }

    #[inline]
    pub(super) fn counters(&self) -> &CoreCounters {
        self.observatory.core(self.index)
    }

    /// Runs one turn of the loop.
    fn turn(&mut self) {
        self.receive();
        self.run_due();
        self.end_turn();
        self.count_turn();
    }

    /// Writes and sends what the turn has brought.
    pub(super) fn end_turn(&mut self) {
        self.log_changes();
        self.send_messages();
        self.send_replies();
    }

    /// Takes what has come: messages, input of clients, and requests of other cores.
    fn receive(&mut self) {
        self.submit_and_collect();
        self.counters().turns.add(1);
        // Messages first: one that was sent before a client wrote its request must precede the reply.
        if self.has_mail() {
            self.take_mail();
        }
        if self.shards > 1 {
            self.exchange.last_ticks = self.clock.begun();
            // Others wait for this work, while new input keeps only this core busy.
            self.serve_queue(false);
            self.receive_fragments();
            self.run_inbound();
        }
        self.take_completions();
        if self.shards > 1 {
            if self.shard.is_some() && self.link().has_scheduled() {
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
        self.serve_queue(false);
        self.run_inbound();
        self.take_scheduled();
        self.take_complete();
        self.finish_committed();
    }

    /// Sends, receives and runs work of other cores in the middle of a turn.
    pub(super) fn exchange_now(&mut self) {
        self.schedule();
        self.take_from_cores();
        self.log_changes();
        self.flush_outgoing();
        self.send_settled_mails();
        self.answer_served();
        self.flush_pushes();
        self.send_replies();
        self.ring.submit();
    }

    /// Runs what is due: time-outs, requests that have waited, background work, and the next transactions.
    fn run_due(&mut self) {
        if self.blocked.first_deadline().is_some() {
            self.time_out();
        }
        self.run_ready();
        self.between_requests();
        self.publish();
        if self.shards > 1 {
            self.return_kept_shards();
            self.schedule();
            self.run_inbound(); // fragments for this core's own shard
            self.finish_committed();
            self.return_kept_shards(); // a script that has restarted may have borrowed them
            self.send_settled_mails();
        } else if self.transactions.all().next().is_some() {
            self.run_put_off();
        }
    }

    /// Writes the changes to the log. Replies that depend on the disk are held back from here on.
    fn log_changes(&mut self) {
        self.answer_served(); // before the messages that tell of the change
        self.flush_pushes();
        self.answer_served();
        self.settle_own();
        self.end_round();
        if self.has_held_back() {
            self.flush_pushes();
            self.hold_back();
        }
    }

    /// Sends what is for other cores, and messages to clients that have not asked for them.
    fn send_messages(&mut self) {
        if self.shards > 1 {
            self.flush_outgoing();
            self.send_settled_mails(); // from commands that ran on borrowed shards
            self.answer_served();
        }
        self.flush_pushes();
        self.end_hearing();
        if self.following.is_on() {
            self.settle_feed();
        }
        if self.pauses.has_askers() {
            self.report_pauses();
        }
    }

    /// Sends the replies.
    fn send_replies(&mut self) {
        if self.telling.is_busy() {
            self.tell_and_release();
        }
        self.send_dirty();
        if self.telling.has_released() {
            self.go_on_after_release();
        }
        if self.monitoring.slow_runs() > 0 {
            self.write_slow_runs(None);
        }
    }

    /// Counts the time and the commands of the turn.
    fn count_turn(&mut self) {
        let spent = ticks().wrapping_sub(self.clock.begun());
        let spent_ns = self.observatory.scale.ns(spent);
        self.clock.end_turn(spent_ns);
        self.counters().busy_ns.add(spent_ns);
        self.counters().longest_turn_ns.raise(spent_ns);
        let processed = self.counters().processed.get();
        let ran = processed.saturating_sub(self.processed);
        self.counters().commands_of_turn_max.raise(ran);
        self.processed = processed;
    }

    /// Answers blocked clients that have been served.
    #[inline]
    fn answer_served(&mut self) {
        if self.blocked.has_served() {
            self.take_served();
        }
    }

    /// Handles the ring's completions in order. A script over its time limit calls this reentrantly; completions for the script's own
    /// connection then stay at the front of the queue.
    pub(super) fn take_completions(&mut self) {
        let mut fresh = std::mem::take(&mut self.completions.fresh);
        self.ring.completions(&mut fresh);
        if fresh.len() > 1 {
            self.prefetch_first_keys(&fresh);
        }
        self.completions.queue.extend(fresh.drain(..));
        self.completions.fresh = fresh;
        let mut postponed = Vec::new();
        // Bounded, because nested calls refill the queue for as long as a client keeps sending scripts.
        for _ in 0..self.completions.queue.len() {
            let Some(completion) = self.completions.queue.pop_front() else {
                break;
            };
            if self.scripting.runs() && self.is_away(&completion) {
                self.limit_postponed(&completion, postponed.len());
                postponed.push(completion);
                continue;
            }
            match completion.operation {
                Operation::Receive => {
                    self.on_receive(completion);
                    self.between_inputs();
                }
                Operation::Send => self.on_sent(&completion),
                Operation::Readable => self.on_readable(&completion),
                Operation::Sync => self.on_synced(&completion),
                Operation::Wake | Operation::Accept | Operation::Writable => {}
            }
        }
        for completion in postponed.into_iter().rev() {
            self.completions.queue.push_front(completion);
        }
    }

    /// Stops reading from the connection whose script is running, once `count` of its completions wait.
    #[cold]
    fn limit_postponed(&mut self, completion: &Completion, count: usize) {
        const POSTPONED_MAX: usize = 16;
        if count == POSTPONED_MAX
            && let Some(fd) = self.scripting.client_socket()
        {
            self.ring.cancel_receive(fd, completion.token);
        }
    }

    /// Whether a completion is for the connection whose script is running, which a caller further up is serving.
    fn is_away(&self, completion: &Completion) -> bool {
        let of_client = [Operation::Receive, Operation::Readable, Operation::Send];
        if !of_client.contains(&completion.operation) {
            return false;
        }
        let place = Place::of_token(completion.token);
        self.connections.is_in_hand(place)
    }

    /// Publishes how much memory this thread has allocated for data and clients.
    #[inline]
    pub(super) fn publish_memory(&self) {
        let held = self.memory.held();
        self.counters().allocated.set(held);
    }

    /// Publishes what other cores read: key counts, memory.
    pub(super) fn publish(&mut self) {
        self.publish_memory();
        self.counters().enters.set(self.ring.enters());
        if let Some(shard) = &self.shard {
            crate::engine::background::publish_shard(self.observatory.core(self.index), shard);
        }
    }

    /// Stops the core: sends the replies that are ready, then the sockets close.
    fn finish(&mut self) {
        self.sync_at_end();
        self.send_dirty();
        self.ring.turn(None);
    }
}

/// Shards that this core holds for one step.
pub(super) type Held = Vec<Box<Shard>>;

impl Core {
    /// Returns shards to their cores.
    pub(super) fn give_back(&mut self, mut held: Held) {
        self.end_step(&mut held);
        for shard in held {
            let owner = shard.index;
            crate::engine::background::publish_shard(self.observatory.core(owner), &shard);
            if owner == self.index {
                self.on_shard_returned(shard);
                continue;
            }
            let Some(shard) = self.lend_on(shard) else {
                continue;
            };
            let wake = shard.wants_its_core();
            let link = self.links.core(owner);
            // The owner does not wait for its shard because of transactions that were scheduled meanwhile.
            if link.berth.put(shard) || wake || link.has_scheduled() {
                self.wake(owner);
            }
        }
    }

    /// Ends a step over these shards: writes what they have recorded to the logs, and collects their messages.
    pub(super) fn end_step(&mut self, held: &mut Held) {
        self.settle_all(held);
        for shard in held {
            shard.replaying = shard.index == self.index && self.following.replays();
            if shard.news.has_some() {
                self.take_news(shard, 0);
            }
        }
    }

    /// Wakes another data core if it sleeps.
    pub(super) fn wake(&mut self, core: usize) {
        let link = self.links.core(core);
        if link.sleep.must_be_woken()
            && let Some(handle) = link.wake_handle()
        {
            self.ring.wake(handle);
        }
    }
}
