//! What all parts of the control core share: the configuration, the ring, broadcasts to the cores, and the client pause.

use std::collections::HashMap;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::pool::Pool;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;
use slotwise_io::ring::Ring;
use slotwise_io::tls::Handshakes;
use slotwise_shard::ServerState;
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::control_message::ControlMessage;
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk, CoreMessage};
use slotwise_shard::mesh::sync::lock;
use slotwise_shard::observe::CoreCounters;
use slotwise_shard::replication::Replid;
use slotwise_shard::transaction::SharedLinks;

use super::listen::Hosts;
use super::oom::OomScore;

/// The ticket of the answer that says that all cores have taken over a pause.
pub(super) const PAUSE_SPREAD: u64 = u64::MAX - 1;

/// A question to all cores that some of them have not answered yet.
struct Round {
    missing: usize,
    /// The core and ticket to answer when all have.
    asker: Option<(u16, u64)>,
    /// The answer for the asker.
    answer: CoreAnswer,
}

/// Lets another thread request an iteration of the control core's event loop.
#[derive(Clone)]
pub(super) struct Waker {
    links: Arc<SharedLinks>,
    is_requested: Arc<AtomicBool>,
}

impl Waker {
    pub(super) fn wake(&self) {
        self.is_requested.store(true, SeqCst);
        self.links.control().wake_by_event();
    }

    /// Whether `wake` was called since the last call. The control core checks this after announcing its sleep.
    pub(super) fn take_request(&self) -> bool {
        self.is_requested.swap(false, SeqCst)
    }
}

/// The state that every part of the control core may use.
pub(super) struct Context {
    pub links: Arc<SharedLinks>,
    pub server: Arc<ServerState>,
    pub config: Arc<Config>,
    pub users: Arc<Users>,
    pub ring: Ring,
    pub waker: Waker,
    /// Creates, closes and removes the files of replication, and notifies systemd.
    pub files: Pool,
    /// Takes measurements that are slow on a large host. It never waits for a disk.
    pub sampler: Pool,
    /// The addresses of `bind`.
    pub hosts: Hosts,
    /// The threads that perform TLS handshakes.
    pub handshakes: Handshakes,
    pub oom_score: OomScore,
    /// The final snapshot is being written, so the replication offset must not move.
    pub is_in_final_save: bool,
    /// A stopping node only redirects its clients (`linger.rs`).
    pub is_lingering: bool,
    /// The event loop ends after this iteration.
    pub stopping: bool,
    /// Until when a manual cluster failover pauses writes, in milliseconds on the steady clock.
    pub bus_pause_until_ms: i64,
    /// This cluster primary has restarted and a replica may have newer data, so no sync may begin.
    pub may_be_stale: bool,
    /// CLIENT PAUSE: until when (milliseconds on the steady clock), and whether it is for writes only.
    pause: (i64, bool),
    /// Pauses that were sent to the cores and that not all of them have confirmed yet.
    pauses_under_way: usize,
    /// The end of the last pause sent to the cores if it covers reads too, else 0.
    reads_paused_until_ms: i64,
    /// The number of operations that need writes paused: FAILOVER, SHUTDOWN, CLUSTER subcommands and transactions.
    writes_held: usize,
    rounds: HashMap<u64, Round>,
    next_round: u64,
    /// Tokens of listeners whose accept has failed for lack of resources.
    accept_later: Vec<u64>,
    last_client_id: u64,
    /// For replication ids.
    random: Random,
}

impl Context {
    pub(super) fn new(
        links: Arc<SharedLinks>,
        server: Arc<ServerState>,
        config: Arc<Config>,
        users: Arc<Users>,
        oom_score: OomScore,
        ring: Ring,
    ) -> Self {
        Context {
            files: Pool::serial("files"),
            sampler: Pool::serial("sampler"),
            hosts: Hosts::resolve(&config),
            waker: Waker {
                links: links.clone(),
                is_requested: Arc::default(),
            },
            links,
            server,
            config,
            users,
            ring,
            handshakes: Handshakes::default(),
            oom_score,
            is_in_final_save: false,
            is_lingering: false,
            stopping: false,
            bus_pause_until_ms: 0,
            may_be_stale: false,
            pause: (0, false),
            pauses_under_way: 0,
            reads_paused_until_ms: 0,
            writes_held: 0,
            rounds: HashMap::new(),
            next_round: 0,
            accept_later: Vec::new(),
            last_client_id: 0,
            random: Random::new(sys::entropy()),
        }
    }

    pub(super) fn next_client_id(&mut self) -> u64 {
        self.last_client_id += 1;
        self.last_client_id
    }

    /// Takes the tokens of the listeners whose accept has to be retried.
    pub(super) fn take_failed_accepts(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.accept_later)
    }

    /// Adds a reason to pause writes. The caller sends the pause to the cores.
    pub(super) fn hold_writes(&mut self) {
        self.writes_held += 1;
    }

    /// Undoes one `hold_writes`. The caller sends the pause to the cores.
    pub(super) fn release_write_hold(&mut self) {
        self.writes_held -= 1;
    }

    /// All cores have confirmed a pause sent by `spread_pause`.
    pub(super) fn on_pause_spread(&mut self) {
        self.pauses_under_way -= 1;
    }

    pub(super) fn counters(&self) -> &CoreCounters {
        self.server.observatory.core(self.links.shards())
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

    /// Begins a CLIENT PAUSE. While one is active the later end and the stricter kind hold (7.2). Zero ends all pauses.
    pub(super) fn pause_for(&mut self, until_ms: i64, writes_only: bool) {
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
            (false, false) => (0, false),
            (true, false) => (until_ms, writes_only),
            (false, true) => (failover_ms, true),
            (true, true) => (until_ms.max(failover_ms), writes_only),
        }
    }

    /// The pause in force: the one asked for, and one of writes while FAILOVER or SHUTDOWN waits for replicas, or slots are
    /// given away.
    pub(super) fn pause_in_force(&self) -> (i64, bool) {
        let (until_ms, writes_only) = self.pause_asked_for();
        if self.writes_held == 0 {
            return (until_ms, writes_only);
        }
        (i64::MAX, writes_only || until_ms <= steady_ms())
    }

    /// The cores know a single deadline. Lets them serve reads again if CLIENT PAUSE ALL has expired within a longer write pause.
    pub(super) fn end_expired_read_pause(&mut self, now_ms: i64) {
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
    pub(super) fn send_pause(&mut self, asker: (u16, u64), waits: bool) {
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

    /// Asks every core; `asker` is given `answer` when all have answered. Until then no client changes cores, so whatever the cores
    /// do to their clients reaches each of them once.
    pub(super) fn ask_all_then(
        &mut self,
        ask: CoreAsk,
        asker: Option<(u16, u64)>,
        answer: CoreAnswer,
    ) -> u64 {
        *lock(&self.links.open_questions) += 1;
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

    /// Whether a core has yet to answer the broadcast with this number.
    pub(super) fn is_asking(&self, round: u64) -> bool {
        self.rounds.contains_key(&round)
    }

    /// Counts a core's answer to a broadcast. After the last one, answers the asker and returns true.
    pub(super) fn count_answer(&mut self, round: u64) -> bool {
        let Some(of) = self.rounds.get_mut(&round) else {
            return false;
        };
        of.missing -= 1;
        if of.missing > 0 {
            return false;
        }
        *lock(&self.links.open_questions) -= 1;
        if let Some(Round {
            asker: Some((core, ticket)),
            answer,
            ..
        }) = self.rounds.remove(&round)
        {
            self.answer(core, ticket, answer);
        }
        true
    }

    pub(super) fn answer(&self, to: u16, ticket: u64, answer: CoreAnswer) {
        if usize::from(to) == self.links.shards() {
            let message = ControlMessage::Answer { ticket, answer };
            return self.links.control().mail(message);
        }
        let core = self.links.core(usize::from(to));
        core.mail(CoreMessage::Answer { ticket, answer });
        core.wake_by_event();
    }

    /// Sets the out-of-memory score again after a change of the role, on which it depends.
    pub(super) fn update_oom_score(&mut self, is_replica: bool) {
        if let Err(error) = self.oom_score.apply(&self.config, is_replica) {
            log::warn!("Unable to write oom_score_adj: {error}");
        }
    }

    /// The ID of a new history. In a cluster it is dated later than that of the data, whatever the clocks say.
    pub(super) fn new_replid(&mut self) -> Replid {
        if !self.config.has_bus() {
            return Replid::new(&mut self.random);
        }
        let current = self.server.persistence.position.current().id;
        let date = current.and_then(|id| Replid::parse(&id)?.date());
        let now_ms = slotwise_foundation::base::clock::unix_ms().max(1) as u64;
        Replid::dated(&mut self.random, now_ms.max(date.unwrap_or(0) + 1))
    }

    /// Lets the writes go on that were held back for a subcommand. The cores get this after the new map.
    pub(super) fn release_writes(&mut self) {
        self.writes_held -= 1;
        if self.writes_held == 0 {
            self.spread_pause();
        }
    }

    /// Sends a message to a data core.
    pub(super) fn tell_core(&self, core: usize, message: CoreMessage) {
        let core = self.links.core(core);
        core.mail(message);
        core.wake_by_event();
    }

    pub(super) fn tell_cores(&self, message: impl Fn() -> CoreMessage) {
        for core in 0..self.links.shards() {
            self.tell_core(core, message());
        }
    }
}
