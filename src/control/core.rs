//! The control core's own loop: accepted connections, questions from the cores, signals, the clock.
//!
//! Like a data core it sleeps in its own ring, which the sockets, the other cores and a timer wake.

use std::collections::{HashMap, VecDeque};
use std::os::fd::{AsRawFd, RawFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::acl::Users;
use crate::base::allocator::Allocation;
use crate::base::clock::{follow_system, steady_ms, ticks};
use crate::base::random::Random;
use crate::base::seldom::Seldom;
use crate::base::sys;
use crate::config::Config;
use crate::engine::SharedLinks;
use crate::mesh::control_message::{ControlAsk, ControlMessage, FailoverOrder};
use crate::mesh::message::{ClientsAsk, CoreAnswer, CoreAsk, CoreMessage};
use crate::observe::{CoreCounters, Observatory};
use crate::persistence::file;
use crate::replication::{History, Replid};
use crate::resp::ErrorReply;
use crate::ring::{Operation, Ring};
use crate::tls::Handshakes;

use super::balance::Balance;
use super::cluster::{Bus, ClusterBoot};
use super::heartbeat::Heartbeat;
use super::listen::Listener;
use super::oom::OomScore;
use super::replication::{Copies, Failover, Replicas, Replication, Waits};
use super::retention::Pruning;
use super::stopping::{ShutdownOrder, Waiting};
use super::title::ProcessTitle;

/// How often signals are checked and periodic work is done.
pub(super) const CRON: Duration = Duration::from_millis(100);

/// A change of the system's clock by at least this much is logged.
const CLOCK_SET_LOGGED_MS: i64 = 1000;

/// Messages handled in one turn: with this bound the bus does not wait for thousands of clients that ask for the slot
/// map at once.
const MAIL_MAX: usize = 256;

/// Everything the control core is made of at start.
pub struct ControlParts {
    /// The links to all cores.
    pub links: Arc<SharedLinks>,
    /// Counters.
    pub observatory: Arc<Observatory>,
    /// The configuration.
    pub config: Arc<Config>,
    /// All users.
    pub users: Arc<Users>,
    /// The score by which the kernel picks a process to kill (`oom-score-adj`).
    pub oom_score: OomScore,
    /// The process's title in `ps`.
    pub title: Option<ProcessTitle>,
    /// Sockets to accept from.
    pub listeners: Vec<Listener>,
    /// Set when the server is to stop without a snapshot.
    pub terminate: Arc<AtomicBool>,
    /// Set by SIGTERM and SIGINT.
    pub signals: [Arc<AtomicBool>; 2],
    /// The file the configuration came from.
    pub config_file: Option<PathBuf>,
    /// This node's part in its cluster, in cluster mode.
    pub cluster: Option<ClusterBoot>,
    /// The CPUs that the shards share with other programs; none if each shard has a CPU of its own.
    pub shared_cpus: Vec<usize>,
}

/// The ticket of the last save, whose answer ends the server.
pub(super) const FINAL_SAVE: u64 = u64::MAX;
/// The ticket of the answer that says that all cores have taken over a pause.
const PAUSE_SPREAD: u64 = u64::MAX - 1;

/// A question to all cores that some of them have not answered yet.
struct Round {
    missing: usize,
    /// The core and ticket to answer when all have.
    asker: Option<(u16, u64)>,
    /// The answer for the asker.
    answer: CoreAnswer,
}

/// Bounds the log lines about connections for which the system had no descriptor or memory: any client can cause many.
static REFUSED_BY_SYSTEM: Seldom = Seldom::new();

/// The control core.
pub struct Control {
    pub(super) links: Arc<SharedLinks>,
    pub(super) observatory: Arc<Observatory>,
    pub(super) config: Arc<Config>,
    pub(super) users: Arc<Users>,
    pub(super) last_client_id: u64,
    pub(super) ring: Ring,
    /// The index of a listener is the token of its accept. Indexes are not reused.
    pub(super) listeners: Vec<Option<Listener>>,
    /// Tokens of listeners whose accept has failed for lack of resources. `retry_accepts` retries them.
    accept_later: Vec<u64>,
    pub(super) balance: Balance,
    terminate: Arc<AtomicBool>,
    pub(super) signals: [Arc<AtomicBool>; 2],
    /// When SIGINT came last, in milliseconds on the steady clock.
    pub(super) interrupted_ms: i64,
    allocation: Allocation,
    /// What this thread had allocated before it served: no part of `used_memory`.
    held_before: u64,
    /// The clients (core and ticket) that have asked for the stop, while the last snapshot is written.
    pub(super) stopping_for: Option<Vec<(u16, u64)>>,
    /// A stop that waits for replicas.
    pub(super) waiting_to_stop: Option<Waiting>,
    pub(super) config_file: Option<PathBuf>,
    /// Messages that have come and wait for the next turn.
    mail: VecDeque<ControlMessage>,
    rounds: HashMap<u64, Round>,
    next_round: u64,
    monitors: Vec<(u16, u64)>,
    pub(super) oom_score: OomScore,
    pub(super) title: Option<ProcessTitle>,
    /// CLIENT PAUSE: until when (milliseconds on the steady clock), and whether it is for writes only.
    pause: (i64, bool),
    /// Pauses that were sent to the cores and that not all of them have confirmed yet.
    pauses_under_way: usize,
    /// The end of the last pause sent to the cores if it covers reads too, else 0.
    reads_paused_until_ms: i64,
    pub(super) stopping: bool,
    next_cron_ms: i64,
    pub(super) replication: Replication,
    pub(super) replicas: Replicas,
    pub(super) copies: Copies,
    pub(super) waits: Waits,
    pub(super) failover: Option<Failover>,
    /// Whether the shards' cores are alive.
    pub(super) heartbeat: Heartbeat,
    pub(super) pruning: Pruning,
    /// The bus, in cluster mode.
    pub(super) bus: Option<Box<Bus>>,
    /// Until when a manual failover within the cluster pauses writes, in milliseconds on the steady clock.
    pub(super) bus_pause_until_ms: i64,
    /// CLUSTER subcommands and transactions in progress that need all cores to hold writes back.
    pub(super) writes_held: usize,
    /// Random numbers for replication ids.
    pub(super) random: Random,
    /// The threads that perform handshakes of TLS.
    pub(super) handshakes: Handshakes,
}

impl Control {
    /// Builds the control core on its own thread, which has set up `ring`.
    pub fn new(parts: ControlParts, ring: Ring) -> Self {
        parts.links.control().set_wake(ring.wake_handle());
        let id = Replid::parse(parts.observatory.about.replid.as_bytes()).unwrap_or(Replid::NONE);
        let replication = Replication::new(History::new(id));
        let moves = parts.config.move_clients;
        let balance = Balance::new(parts.shared_cpus, parts.links.shards(), moves);
        let mut control = Control {
            links: parts.links,
            observatory: parts.observatory,
            config: parts.config,
            users: parts.users,
            last_client_id: 0,
            ring,
            listeners: Vec::new(),
            accept_later: Vec::new(),
            balance,
            terminate: parts.terminate,
            signals: parts.signals,
            interrupted_ms: 0,
            stopping_for: None,
            waiting_to_stop: None,
            config_file: parts.config_file,
            mail: VecDeque::new(),
            rounds: HashMap::new(),
            next_round: 0,
            monitors: Vec::new(),
            oom_score: parts.oom_score,
            title: parts.title,
            pause: (0, false),
            pauses_under_way: 0,
            reads_paused_until_ms: 0,
            allocation: Allocation::of_this_thread(),
            held_before: 0,
            stopping: false,
            next_cron_ms: 0,
            replication,
            replicas: Replicas::default(),
            copies: Copies::default(),
            waits: Waits::default(),
            failover: None,
            heartbeat: Heartbeat::default(),
            pruning: Pruning::default(),
            bus: None,
            bus_pause_until_ms: 0,
            writes_held: 0,
            random: Random::new(sys::entropy()),
            handshakes: Handshakes::default(),
        };
        control.start_handshakes();
        let cluster = parts.cluster;
        control.begin_role();
        if let Some(cluster) = cluster {
            control.begin_bus(cluster);
        }
        for listener in parts.listeners {
            control.accept_from(listener);
        }
        control
    }

    pub(super) fn counters(&self) -> &CoreCounters {
        self.observatory.core(self.links.shards())
    }

    /// Serves until the server stops.
    pub fn run(mut self) {
        self.held_before = self.counters().end_startup(self.ring.memory());
        while !self.stopping {
            self.observatory.replication.set_steady_report(None);
            self.turn();
            self.publish_steady_report();
            self.replication.yield_processor();
            self.links.control().sleep.going_to_sleep();
            let is_wanted = !self.mail.is_empty()
                || self.links.control().has_mail()
                || self.replication.has_work();
            let left_ms = self.next_cron_ms.saturating_sub(steady_ms());
            let limit = Duration::from_millis(left_ms.max(1) as u64).min(CRON);
            self.ring.turn((!is_wanted).then_some(limit));
            self.links.control().sleep.awake();
        }
    }

    fn turn(&mut self) {
        self.ring.turn(None);
        self.continue_role();
        let mut completions = Vec::new();
        self.ring.completions(&mut completions);
        for mut completion in completions {
            if self.on_replica_completion(&mut completion)
                || self.on_bus_completion(&mut completion)
                || completion.operation != Operation::Accept
            {
                continue;
            }
            // A listener that has been closed has no entry: connections that it still accepted are dropped.
            let Some(Some(listener)) = self.listeners.get(completion.token as usize) else {
                continue;
            };
            let (fd, unix, tls) = (listener.fd.as_raw_fd(), listener.unix, listener.tls);
            if let Some(connection) = completion.connection {
                self.on_accepted(connection, unix, tls);
            } else {
                let error = std::io::Error::from_raw_os_error(-completion.result);
                if let Some(more) = REFUSED_BY_SYSTEM.due() {
                    log::warn!("Accepting client connection: {error}{more}");
                }
            }
            if !completion.more {
                self.restart_accept(fd, completion.token, completion.result);
            }
        }
        if self.links.control().has_mail() {
            self.mail.extend(self.links.control().take_mail());
        }
        let portion = self.mail.len().min(MAIL_MAX);
        for message in self.mail.drain(..portion).collect::<Vec<_>>() {
            self.on_message(message);
        }
        self.stream_turn();
        self.continue_trim();
        let now = steady_ms();
        if now >= self.next_cron_ms {
            let begun = ticks();
            self.next_cron_ms = now + CRON.as_millis() as i64;
            self.follow_clock();
            self.observatory.look(now);
            self.balance_clients(now);
            self.retry_accepts();
            file::keep_spares(super::descriptors::spares(
                &self.config,
                self.links.shards(),
            ));
            self.check_cores();
            self.prune_retained(now);
            self.observatory.snapshots.set_key_delay(&self.config);
            self.update_window();
            self.end_expired_read_pause(now);
            self.link_cron();
            self.replicas_cron(now);
            self.bus_cron(now);
            let ns = self.observatory.scale.ns(ticks().wrapping_sub(begun));
            self.observatory.core(self.links.shards()).cron_ns.add(ns);
        }
        self.bus_turn();
        self.replicas_turn();
        let held = self.allocation.balance().wrapping_sub(self.held_before);
        self.observatory.set_allocated(self.links.shards(), held);
        if self.terminate.load(Ordering::Relaxed) {
            self.stop();
        }
        self.handle_signals();
        self.ring.turn(None);
    }

    /// Restarts the accept of a listener after it has ended with `result`. If the system lacks descriptors or memory,
    /// the next accept would fail at once as well, so `retry_accepts` restarts it later.
    pub(super) fn restart_accept(&mut self, fd: RawFd, token: u64, result: i32) {
        match -result {
            libc::EMFILE | libc::ENFILE | libc::ENOBUFS | libc::ENOMEM => {
                self.accept_later.push(token);
            }
            _ => self.ring.accept(fd, token),
        }
    }

    /// Restarts the accepts that failed because the system lacked descriptors or memory.
    fn retry_accepts(&mut self) {
        for token in std::mem::take(&mut self.accept_later) {
            let clients = self.listeners.get(token as usize).and_then(Option::as_ref);
            let fd = clients.map(|listener| listener.fd.as_raw_fd());
            if let Some(fd) = fd.or_else(|| self.bus_listener(token)) {
                self.ring.accept(fd, token);
            }
        }
    }

    /// Checks whether the system's clock has been set. If so, all cores use the new time from now on.
    fn follow_clock(&self) {
        if let Some(ms) = follow_system()
            && ms.abs() >= CLOCK_SET_LOGGED_MS
        {
            log::warn!(
                "The system clock jumped by {ms} ms. Key expiry follows the new time; timeouts are not affected."
            );
            // Idle cores have converted their next deadline to the steady clock.
            self.links
                .shard_cores()
                .iter()
                .for_each(|core| core.wake_by_event());
        }
    }

    fn on_message(&mut self, message: ControlMessage) {
        match message {
            ControlMessage::Ask { from, ticket, ask } => self.on_ask(from, ticket, ask),
            ControlMessage::Answer {
                ticket: FINAL_SAVE,
                answer,
            } => self.on_final_save(&answer),
            ControlMessage::Answer {
                ticket: PAUSE_SPREAD,
                ..
            } => {
                self.pauses_under_way -= 1;
                self.on_acknowledged(); // failover and shutdown may have waited for this
            }
            ControlMessage::Answer { ticket, answer } => {
                if !self.on_bus_answer(ticket, &answer) {
                    self.on_answer(ticket);
                }
            }
            ControlMessage::Stall { until } => {
                std::thread::sleep(until.saturating_duration_since(Instant::now()));
            }
            ControlMessage::Migration(report) => self.on_migration_report(report),
            ControlMessage::BusPublish(message) => self.publish_on_bus(&message),
            ControlMessage::BusSecured { link, secured } => self.on_bus_secured(link, *secured),
            ControlMessage::Flows(flows) => self.on_flows(flows),
            ControlMessage::Restored {
                id,
                offset,
                db,
                ends,
                begun,
            } => self.restore_history((id, offset, db), *ends, begun),
            ControlMessage::Link(link, event) => self.on_link(link, event),
            ControlMessage::Applied(link, bytes) => self.on_applied(link, &bytes),
            ControlMessage::FeedEnded {
                link,
                core,
                executed,
                db,
                broken,
            } => self.on_feed_ended(link, core, executed, db, broken),
            ControlMessage::PiecesExecuted {
                link,
                core,
                executed,
                taken,
                db,
            } => self.on_pieces_executed(link, core, (executed, taken, db)),
            ControlMessage::WantsRest(link, wants) => self.on_wants_rest(link, wants),
            ControlMessage::Replica(candidate) => self.on_candidate(*candidate),
            ControlMessage::AwaitReplicas(wait) => self.await_replicas(*wait),
            ControlMessage::StopAwaiting {
                core,
                place,
                number,
            } => self.stop_awaiting(core, place, number),
            ControlMessage::CopyEnded { number, outcome } => self.on_copy_ended(number, outcome),
            ControlMessage::CopyRefused(cut) => self.on_copy_refused(cut),
            ControlMessage::CutWithoutStream { number, db } => {
                self.on_cut_without_stream(number, db);
            }
        }
    }

    fn on_ask(&mut self, from: u16, ticket: u64, ask: ControlAsk) {
        match ask {
            ControlAsk::ConfigSet { pairs, local } => {
                self.set_config((from, ticket), &pairs, local);
            }
            ControlAsk::ChangeUsers { change, asker } => {
                self.change_users((from, ticket), change, asker);
            }
            ControlAsk::ConfigRewrite { all } => {
                let answer = match self.rewrite(all) {
                    Ok(()) => CoreAnswer::Done,
                    Err(text) => CoreAnswer::Failed(text.into_bytes()),
                };
                self.answer(from, ticket, answer);
            }
            ControlAsk::SetPause {
                until_ms,
                writes_only,
                waits,
            } => {
                self.pause_for(until_ms, writes_only);
                self.send_pause((from, ticket), waits);
            }
            ControlAsk::AwaitPause => self.send_pause((from, ticket), true),
            ControlAsk::SetMonitor { core, client, on } => {
                self.monitors.retain(|monitor| *monitor != (core, client));
                if on {
                    self.monitors.push((core, client));
                }
                let asker = (ticket != 0).then_some((from, ticket));
                self.ask_all(CoreAsk::Monitors(Arc::new(self.monitors.clone())), asker);
            }
            ControlAsk::Cluster(ask) => self.on_cluster_ask((from, ticket), *ask),
            ControlAsk::ClusterChanges(asks) => self.on_cluster_changes((from, ticket), asks),
            ControlAsk::ReplicaOf { primary, client } => {
                let answer = self.replica_of(primary, &client);
                self.answer(from, ticket, answer);
            }
            ControlAsk::LockRole => self.lock_role((from, ticket)),
            ControlAsk::UnlockRole => self.unlock_role((from, ticket)),
            ControlAsk::AwaitRole => self.await_role((from, ticket)),
            ControlAsk::AbortShutdown => {
                let answer = match self.abort_shutdown() {
                    true => CoreAnswer::Done,
                    false => CoreAnswer::Failed(ErrorReply::NO_SHUTDOWN.as_bytes().to_vec()),
                };
                self.answer(from, ticket, answer);
            }
            ControlAsk::Shutdown { save, now, force } => {
                let order = ShutdownOrder { save, now, force };
                self.shut_down(order, Some((from, ticket)));
            }
            ControlAsk::Replication { note } | ControlAsk::ReplicationAfterChange { note } => {
                let after_change = matches!(ask, ControlAsk::ReplicationAfterChange { .. });
                self.when_merged(move |control| {
                    let mut report = Box::new(control.report());
                    if after_change {
                        report.link = control.link_report_after_change();
                    }
                    control.answer(from, ticket, CoreAnswer::Replication { report, note });
                });
            }
            ControlAsk::CountReplicas { on_disk } => self.when_merged(move |control| {
                let replicas = control.count_replicas(on_disk);
                control.answer(from, ticket, CoreAnswer::Count(replicas));
            }),
            ControlAsk::DebugStream(command) => {
                self.debug_stream(command);
                self.answer(from, ticket, CoreAnswer::Done);
            }
            ControlAsk::Save {
                background,
                schedule,
            } => {
                let first = self.links.core(0);
                first.mail(CoreMessage::Ask {
                    from,
                    ticket,
                    ask: CoreAsk::Save {
                        background,
                        schedule,
                        followed: self.followed_place(),
                    },
                });
                first.wake_by_event();
            }
            ControlAsk::AbortFailoverInExec => {
                self.writes_held += 1;
                self.on_ask(from, ticket, ControlAsk::Failover(FailoverOrder::Abort));
            }
            ControlAsk::ReleaseWrites => {
                self.writes_held -= 1;
                self.send_pause((from, ticket), false);
            }
            ControlAsk::Failover(order) => {
                let answer = match self.order_failover(order) {
                    Ok(()) => CoreAnswer::Done,
                    Err(error) => CoreAnswer::Failed(error.as_bytes().to_vec()),
                };
                self.answer(from, ticket, answer);
            }
            ControlAsk::Clients(ClientsAsk::List(filter)) => {
                let mut lines = Vec::new();
                self.list_replicas(&filter, &mut lines);
                self.answer(from, ticket, CoreAnswer::Lines(lines));
            }
            ControlAsk::Clients(ClientsAsk::Kill(filter)) => {
                let killed = self.kill_replicas(&filter);
                self.answer(from, ticket, CoreAnswer::Count(killed));
            }
        }
    }

    /// Begins a CLIENT PAUSE. While one is active the later end and the stricter kind hold (7.2). Zero ends all pauses.
    fn pause_for(&mut self, until_ms: i64, writes_only: bool) {
        let (old_until_ms, old_writes_only) = self.pause;
        self.pause = if until_ms == 0 || old_until_ms <= steady_ms() {
            (until_ms, writes_only)
        } else {
            (until_ms.max(old_until_ms), writes_only && old_writes_only)
        };
    }

    /// The pause that CLIENT PAUSE and a manual failover ask for.
    pub(super) fn pause_asked_for(&self) -> (i64, bool) {
        let (until_ms, writes_only) = self.pause;
        let failover_ms = self.bus_pause_until_ms;
        match (until_ms > steady_ms(), failover_ms > steady_ms()) {
            (_, false) => (until_ms, writes_only),
            (false, true) => (failover_ms, true),
            (true, true) => (until_ms.max(failover_ms), writes_only),
        }
    }

    /// The pause in force: the one asked for, and one of writes while FAILOVER or SHUTDOWN waits for replicas, or slots are
    /// given away.
    pub(super) fn pause_in_force(&self) -> (i64, bool) {
        let (until_ms, writes_only) = self.pause_asked_for();
        if self.failover.is_none() && !self.stop_waits() && self.writes_held == 0 {
            return (until_ms, writes_only);
        }
        (i64::MAX, writes_only || until_ms <= steady_ms())
    }

    /// The cores know a single deadline. Lets them serve reads again if CLIENT PAUSE ALL has expired within a longer write pause.
    fn end_expired_read_pause(&mut self, now_ms: i64) {
        if self.reads_paused_until_ms > now_ms && self.pause.0 <= now_ms {
            self.spread_pause();
        }
    }

    /// Sends the pause in force to all cores.
    pub(super) fn spread_pause(&mut self) {
        self.pauses_under_way += 1;
        self.pause_cores(PAUSE_SPREAD);
    }

    /// Sends the pause in force to all cores. The control core gets an answer with this ticket when nothing that the pause stops
    /// runs on any of them.
    pub(super) fn pause_cores(&mut self, ticket: u64) {
        self.send_pause((self.links.shards() as u16, ticket), true);
    }

    /// Sends the current pause to all cores, and answers `asker` when they have it. With `waits`, the commands that it stops
    /// must also have finished.
    fn send_pause(&mut self, asker: (u16, u64), waits: bool) {
        let (until_ms, writes_only) = self.pause_in_force();
        self.reads_paused_until_ms = if writes_only { 0 } else { until_ms };
        let ask = CoreAsk::Pause {
            until_ms,
            writes_only,
            waits,
        };
        self.ask_all(ask, Some(asker));
    }

    /// Whether some core may not know the latest pause yet.
    pub(super) fn is_spreading_pause(&self) -> bool {
        self.pauses_under_way > 0
    }

    /// Asks every core, and answers `asker` when all have answered. Returns the number of the question.
    pub(super) fn ask_all(&mut self, ask: CoreAsk, asker: Option<(u16, u64)>) -> u64 {
        self.ask_all_then(ask, asker, CoreAnswer::Done)
    }

    /// Asks every core; `asker` is given `answer` when all have answered.
    pub(super) fn ask_all_then(
        &mut self,
        ask: CoreAsk,
        asker: Option<(u16, u64)>,
        answer: CoreAnswer,
    ) -> u64 {
        self.next_round += 1;
        self.rounds.insert(
            self.next_round,
            Round {
                missing: self.links.shards(),
                asker,
                answer,
            },
        );
        for core in self.links.shard_cores() {
            core.mail(CoreMessage::Ask {
                from: self.links.shards() as u16,
                ticket: self.next_round,
                ask: ask.clone(),
            });
            core.wake_by_event();
        }
        self.next_round
    }

    /// Answers `asker` when all cores have answered this question, which has no other asker.
    pub(super) fn answer_after(&mut self, round: u64, asker: (u16, u64), answer: CoreAnswer) {
        match self.rounds.get_mut(&round) {
            Some(of) => (of.asker, of.answer) = (Some(asker), answer),
            None => self.answer(asker.0, asker.1, answer),
        }
    }

    fn on_answer(&mut self, round: u64) {
        let Some(of) = self.rounds.get_mut(&round) else {
            return;
        };
        of.missing -= 1;
        if of.missing > 0 {
            return;
        }
        match self.rounds.remove(&round) {
            Some(Round {
                asker: Some((core, ticket)),
                answer,
                ..
            }) => self.answer(core, ticket, answer),
            _ => self.on_round_ended(round),
        }
        self.on_map_taken(round);
    }

    pub(super) fn answer(&mut self, to: u16, ticket: u64, answer: CoreAnswer) {
        if usize::from(to) == self.links.shards() {
            let message = ControlMessage::Answer { ticket, answer };
            return self.links.control().mail(message);
        }
        let core = self.links.core(usize::from(to));
        core.mail(CoreMessage::Answer { ticket, answer });
        core.wake_by_event();
    }
}
