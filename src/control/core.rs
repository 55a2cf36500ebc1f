//! The control core's own loop: accepted connections, questions from the cores, signals, the clock.
//!
//! Like a data core it sleeps in its own ring, which the sockets, the other cores and a timer wake.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use slotwise_foundation::base::allocator::Allocation;
use slotwise_foundation::base::clock::{follow_system, steady_ms, ticks};
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::ErrorReply;
use slotwise_io::ring::{Operation, Ring};
use slotwise_shard::ServerState;
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::control_message::{Candidate, ControlAsk, ControlMessage, FailoverOrder};
use slotwise_shard::mesh::message::{ClientsAsk, CoreAnswer, CoreAsk, CoreMessage};
use slotwise_shard::replication::SyncRequest;
use slotwise_shard::replication::link::LinkEvent;
use slotwise_shard::transaction::SharedLinks;
use slotwise_store::persistence::file;

use super::admin::Admin;
use super::backup::Backup;
use super::balance::Balance;
use super::cluster::is_setslot;
use super::cluster::{Bus, ClusterBoot, FinalState};
use super::config::{relocate_aof, rewrite_config};
use super::config_files::ConfigSources;
use super::context::Context;
use super::context::PAUSE_SPREAD;
use super::group_users::GroupUsers;
use super::heartbeat::Heartbeat;
use super::listen::Acceptor;
use super::listen::Listener;
use super::logging;
use super::memory_limit::MemoryLimit;
use super::oom::OomScore;
use super::replication::Replication;
use super::retention::Pruning;
use super::shutdown::Shutdown;
use super::shutdown::stop;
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
    pub server: Arc<ServerState>,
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
    /// Where the configuration came from.
    pub sources: Arc<ConfigSources>,
    /// This node's part in its cluster or group.
    pub cluster: Option<ClusterBoot>,
    /// The CPUs that the shards share with other programs; none if each shard has a CPU of its own.
    pub shared_cpus: Vec<usize>,
}

/// The ticket of the last save, whose answer ends the server.
pub(super) const FINAL_SAVE: u64 = u64::MAX;

/// The control core: its event loop, which dispatches completions and messages to its parts.
pub struct Control {
    pub(super) cx: Context,
    pub(super) acceptor: Acceptor,
    pub(super) balance: Balance,
    pub(super) replication: Replication,
    /// The cluster bus, in cluster mode and in a group.
    pub(super) bus: Option<Box<Bus>>,
    /// Only in a standalone group.
    pub(super) group_users: Option<Box<GroupUsers>>,
    shutdown: Shutdown,
    heartbeat: Heartbeat,
    memory_limit: MemoryLimit,
    pruning: Pruning,
    backup: Backup,
    pub(super) admin: Admin,
    terminate: Arc<AtomicBool>,
    allocation: Allocation,
    /// What this thread had allocated before it served: no part of `used_memory`.
    held_before: u64,
    /// Messages that wait for the next turn.
    mail: VecDeque<ControlMessage>,
    monitors: Vec<(u16, u64)>,
    next_cron_ms: i64,
}

impl Control {
    /// Builds the control core on its own thread, which has set up `ring`.
    pub fn new(parts: ControlParts, ring: Ring) -> Self {
        parts.links.control().set_wake(ring.wake_handle());
        let mut cx = Context::new(
            parts.links,
            parts.server,
            parts.config,
            parts.users,
            parts.oom_score,
            ring,
        );
        cx.start_handshakes();
        let mut replication = Replication::new(&cx);
        let mut bus = parts
            .cluster
            .map(|boot| Box::new(Bus::new(&mut cx, &mut replication, boot)));
        let mut acceptor = Acceptor::default();
        acceptor.hold(parts.listeners);
        let group_users = (bus.as_mut().filter(|_| cx.config.is_group()))
            .map(|bus| Box::new(GroupUsers::new(&cx, bus)));
        // A member of a group first tries to learn the current users.
        if group_users.is_none() {
            acceptor.begin_accepting(&mut cx);
        }
        Control {
            balance: Balance::new(parts.shared_cpus, cx.links.shards(), cx.config.move_clients),
            admin: Admin::new(parts.sources, &cx.config, parts.title),
            cx,
            acceptor,
            replication,
            bus,
            group_users,
            shutdown: Shutdown::new(parts.signals),
            heartbeat: Heartbeat::default(),
            memory_limit: MemoryLimit::new(),
            pruning: Pruning::new(),
            backup: Backup::default(),
            terminate: parts.terminate,
            allocation: Allocation::of_this_thread(),
            held_before: 0,
            mail: VecDeque::new(),
            monitors: Vec::new(),
            next_cron_ms: 0,
        }
    }

    /// Serves until the server stops. Returns what a lossless node has to save when its data files are complete.
    pub fn run(mut self) -> Option<FinalState> {
        self.held_before = self.cx.counters().end_startup(self.cx.ring.memory());
        logging::begin_offload();
        while !self.cx.stopping {
            self.cx.server.replication.set_steady_report(None);
            self.turn();
            self.replication.publish_steady_report(&mut self.cx);
            self.replication.stream.yield_processor();
            self.cx.links.control().sleep.going_to_sleep();
            let is_wanted = self.cx.waker.take_request()
                || !self.mail.is_empty()
                || self.cx.links.control().has_mail()
                || self.replication.has_work();
            let bus_ms = self.bus.as_ref().and_then(|bus| bus.due_ms());
            let left_ms = self
                .next_cron_ms
                .min(bus_ms.unwrap_or(i64::MAX))
                .saturating_sub(steady_ms());
            let limit = Duration::from_millis(left_ms.max(1) as u64).min(CRON);
            self.replication.watch_replicas(&mut self.cx);
            if !is_wanted {
                self.replication.park(&self.cx);
            }
            self.cx.ring.turn((!is_wanted).then_some(limit));
            self.cx.links.control().sleep.awake();
            self.replication.unpark(&mut self.cx);
        }
        self.admin.flush();
        self.cx.files.flush();
        logging::end_offload();
        let _ = relocate_aof(&self.cx.server, &self.cx.config); // it logs its error
        self.bus?
            .finish(&self.cx, &self.replication, self.shutdown.has_snapshot())
    }

    fn turn(&mut self) {
        self.cx.ring.turn(None);
        self.replication.continue_role(&mut self.cx);
        self.replication.read_unwatched(&mut self.cx);
        let mut completions = Vec::new();
        self.cx.ring.completions(&mut completions);
        for mut completion in completions {
            let is_handled = self
                .replication
                .on_replica_completion(&mut self.cx, &mut completion)
                || self
                    .bus
                    .as_mut()
                    .is_some_and(|bus| bus.on_completion(&mut self.cx, &mut completion));
            if !is_handled && completion.operation == Operation::Accept {
                self.acceptor.on_accept_completion(
                    &mut self.cx,
                    &self.balance,
                    &self.replication.replicas,
                    completion,
                );
            }
        }
        if self.cx.links.control().has_mail() {
            self.mail.extend(self.cx.links.control().take_mail());
        }
        let portion = self.mail.len().min(MAIL_MAX);
        for message in self.mail.drain(..portion).collect::<Vec<_>>() {
            let admitted = match &mut self.bus {
                Some(bus) => bus.admit(&self.replication, message),
                None => Some(message),
            };
            if let Some(message) = admitted {
                self.on_message(message);
            }
        }
        while let Some(message) = self
            .bus
            .as_mut()
            .and_then(|bus| bus.next_deferred(&self.replication))
        {
            self.on_message(message);
        }
        self.receive_group_users();
        while !self.cx.stopping
            && let Some(step) = self.admin.next_step()
        {
            step(self);
        }
        self.replication.stream_turn(&mut self.cx);
        self.replication.continue_trim(&self.cx);
        if let Some(bus) = &mut self.bus {
            bus.continue_slot_changes(&mut self.cx, &mut self.replication);
        }
        let now = steady_ms();
        self.shutdown.continue_shutdown(
            &mut self.cx,
            &self.acceptor,
            &mut self.replication,
            self.bus.as_deref_mut(),
            now,
        );
        if now >= self.next_cron_ms {
            let begun = ticks();
            self.next_cron_ms = now + CRON.as_millis() as i64;
            self.follow_clock();
            if let Some(due) = self.cx.server.look(now)
                && self.cx.sampler.unfinished() == 0
            {
                let server = self.cx.server.clone();
                self.cx.sampler.submit(move || {
                    server.observatory.allocator.measure(due);
                });
            }
            self.balance.balance_clients(&self.cx, now);
            self.memory_limit.follow(&mut self.cx, now);
            self.retry_accepts();
            self.acceptor.restore(&mut self.cx);
            file::keep_spares(super::descriptors::spares(
                &self.cx.config,
                self.cx.links.shards(),
            ));
            let hangs = self.heartbeat.check_cores(&self.cx);
            if let Some(bus) = &mut self.bus {
                bus.check_health(
                    &mut self.cx,
                    &self.replication,
                    hangs,
                    self.shutdown.is_under_way(),
                );
            }
            self.backup.expire(&self.cx);
            self.pruning.prune_retained(&self.cx, now);
            self.cx.server.persistence.set_key_delay(&self.cx.config);
            self.update_window();
            self.cx.end_expired_read_pause(now);
            self.replication.upstream.link_cron(&self.cx);
            self.replication.replicas_cron(&mut self.cx, now);
            if let Some(bus) = &mut self.bus {
                bus.cron(&mut self.cx, &mut self.replication, now);
            }
            let ns = self
                .cx
                .server
                .observatory
                .scale
                .ns(ticks().wrapping_sub(begun));
            self.cx
                .server
                .observatory
                .core(self.cx.links.shards())
                .cron_ns
                .add(ns);
        }
        self.advance_group_users(now);
        if let Some(bus) = &mut self.bus {
            bus.end_turn(&mut self.cx, &mut self.replication);
        }
        self.replication.replicas_turn(&mut self.cx);
        let held = self.allocation.balance().wrapping_sub(self.held_before);
        self.cx
            .server
            .observatory
            .set_allocated(self.cx.links.shards(), held);
        let replication = &self.cx.server.replication;
        replication.update_backlog_excess(self.cx.config.repl_backlog_size);
        if self.terminate.load(Ordering::Relaxed) {
            stop(&mut self.cx, &self.acceptor, &mut self.replication);
        }
        self.shutdown
            .handle_signals(&mut self.cx, &self.acceptor, &mut self.replication);
        self.cx.ring.turn(None);
    }

    /// Restarts the accepts that failed because the system lacked descriptors or memory.
    fn retry_accepts(&mut self) {
        for token in self.cx.take_failed_accepts() {
            let of_bus = || self.bus.as_ref()?.listener(token);
            if let Some(fd) = self.acceptor.listener(token).or_else(of_bus) {
                self.cx.ring.accept(fd, token);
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
            self.cx
                .links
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
            } => self.shutdown.on_final_save(
                &mut self.cx,
                &self.acceptor,
                &mut self.replication,
                &answer,
            ),
            ControlMessage::Answer {
                ticket: PAUSE_SPREAD,
                ..
            } => {
                self.cx.on_pause_spread();
                self.replication.on_acknowledged(&mut self.cx); // a failover may have waited for this
            }
            ControlMessage::Answer { ticket, answer } => {
                if !self.bus.as_mut().is_some_and(|bus| {
                    bus.on_answer(&mut self.cx, &mut self.replication, ticket, &answer)
                }) {
                    self.on_answer(ticket);
                }
            }
            ControlMessage::Stall { until } => {
                std::thread::sleep(until.saturating_duration_since(Instant::now()));
            }
            ControlMessage::Migration(report) => {
                if let Some(bus) = &mut self.bus {
                    bus.on_migration_report(&self.replication, report);
                }
            }
            ControlMessage::BusPublish(message) => {
                if let Some(bus) = &mut self.bus {
                    bus.publish(&message);
                }
            }
            ControlMessage::BusSecured { link, secured } => {
                if let Some(bus) = &mut self.bus {
                    bus.on_secured(&mut self.cx, link, *secured);
                }
            }
            ControlMessage::Flows(flows) => self.replication.stream.on_flows(flows),
            ControlMessage::Restored {
                id,
                offset,
                db,
                ends,
                begun,
            } => self
                .replication
                .restore_history(&self.cx, (id, offset, db), *ends, begun),
            ControlMessage::Link(link, event) => {
                if let (LinkEvent::Loaded { migrations, .. }, Some(bus)) = (&event, &mut self.bus)
                    && self.replication.upstream.is_current_link(link)
                {
                    bus.on_migrations_of_full_sync(migrations);
                }
                self.replication.on_link(&mut self.cx, link, event);
            }
            ControlMessage::Applied(link, bytes) => {
                self.replication.on_applied(&mut self.cx, link, bytes)
            }
            ControlMessage::FeedEnded { link, db, broken } => {
                self.replication
                    .on_feed_ended(&mut self.cx, link, db, broken)
            }
            ControlMessage::Replica(candidate) => match (candidate.request, &mut self.bus) {
                (SyncRequest::Slots(request), Some(bus)) => bus.on_migration_caller(
                    &self.cx,
                    candidate.connection,
                    candidate.input,
                    request,
                ),
                (SyncRequest::Slots(_), None) => drop(sys::own(candidate.connection.fd)),
                (request, _) => self.replication.on_candidate(
                    &mut self.cx,
                    Candidate {
                        request,
                        ..*candidate
                    },
                ),
            },
            ControlMessage::AwaitReplicas(wait) => {
                self.replication.await_replicas(&mut self.cx, *wait)
            }
            ControlMessage::StopAwaiting {
                core,
                place,
                number,
            } => self
                .replication
                .stop_awaiting(&mut self.cx, core, place, number),
            ControlMessage::CopyEnded { number, outcome } => {
                self.replication.replicas.on_full_sync_ended(
                    &mut self.cx,
                    &mut self.replication.stream,
                    &self.replication.upstream,
                    number,
                    outcome,
                )
            }
            ControlMessage::CopyRefused(cut) => {
                self.replication.on_full_sync_refused(&self.cx, cut)
            }
            ControlMessage::CutWithoutStream { number, db } => {
                self.replication
                    .on_cut_without_stream(&mut self.cx, number, db);
            }
        }
    }

    fn on_ask(&mut self, from: u16, ticket: u64, ask: ControlAsk) {
        let no_cluster = || CoreAnswer::Failed(ErrorReply::CLUSTER_DISABLED.as_bytes().to_vec());
        match ask {
            ControlAsk::ConfigSet { pairs, local } => {
                self.admin
                    .enqueue(move |control| control.set_config((from, ticket), &pairs, local));
            }
            ControlAsk::ChangeUsers { change, asker } => {
                self.admin
                    .enqueue(move |control| control.change_users((from, ticket), change, asker));
            }
            ControlAsk::ConfigRewrite { all } => {
                self.admin.enqueue(move |control| {
                    rewrite_config(&control.cx, &mut control.admin, (from, ticket), all)
                });
            }
            ControlAsk::SetPause {
                until_ms,
                writes_only,
                waits,
            } => {
                self.cx.pause_for(until_ms, writes_only);
                self.cx.send_pause((from, ticket), waits);
            }
            ControlAsk::AwaitPause => self.cx.send_pause((from, ticket), true),
            ControlAsk::SetMonitor { core, client, on } => {
                self.monitors.retain(|monitor| *monitor != (core, client));
                if on {
                    self.monitors.push((core, client));
                }
                let asker = (ticket != 0).then_some((from, ticket));
                self.cx
                    .ask_all(CoreAsk::Monitors(Arc::new(self.monitors.clone())), asker);
            }
            ControlAsk::Cluster(ask) => match &mut self.bus {
                Some(bus) => {
                    bus.on_cluster_ask(&mut self.cx, &mut self.replication, (from, ticket), *ask)
                }
                None if ask.from_primary && is_setslot(&ask) => {
                    self.cx.answer(from, ticket, CoreAnswer::Done)
                }
                None => self.cx.answer(from, ticket, no_cluster()),
            },
            ControlAsk::ClusterChanges(asks) => match &mut self.bus {
                Some(bus) => bus.on_cluster_changes(
                    &mut self.cx,
                    &mut self.replication,
                    (from, ticket),
                    asks,
                ),
                None => self.cx.answer(
                    from,
                    ticket,
                    CoreAnswer::Each(vec![no_cluster(); asks.len()]),
                ),
            },
            ControlAsk::ReplicaOf {
                primary,
                client,
                is_sentinel,
            } => {
                let reaches_source = self.replication.reaches_primary(&self.cx);
                let bus = self.bus.as_mut();
                let answer = match bus
                    .map(|bus| bus.admit_replica_of(primary.is_none(), reaches_source))
                {
                    Some(Err(error)) => CoreAnswer::Failed(error.as_bytes().to_vec()),
                    _ => self
                        .replication
                        .replica_of(&mut self.cx, primary, &client, is_sentinel),
                };
                self.cx.answer(from, ticket, answer);
            }
            ControlAsk::LockRole => self
                .replication
                .upstream
                .lock_role(&self.cx, (from, ticket)),
            ControlAsk::UnlockRole => self
                .replication
                .upstream
                .unlock_role(&self.cx, (from, ticket)),
            ControlAsk::AwaitRole => self
                .replication
                .upstream
                .await_role(&self.cx, (from, ticket)),
            ControlAsk::Backup(order) => {
                self.backup
                    .order(&mut self.cx, &mut self.replication, (from, ticket), order)
            }
            ControlAsk::AbortShutdown => {
                let answer = match self.shutdown.abort_shutdown(&mut self.cx) {
                    true => CoreAnswer::Done,
                    false => CoreAnswer::Failed(ErrorReply::NO_SHUTDOWN.as_bytes().to_vec()),
                };
                self.cx.answer(from, ticket, answer);
            }
            ControlAsk::Shutdown(way) => {
                self.shutdown.shut_down(
                    &mut self.cx,
                    &self.acceptor,
                    &mut self.replication,
                    way,
                    Some((from, ticket)),
                );
            }
            ControlAsk::Replication { note } | ControlAsk::ReplicationAfterChange { note } => {
                let after_change = matches!(ask, ControlAsk::ReplicationAfterChange { .. });
                self.replication
                    .when_merged(&mut self.cx, move |replication, cx| {
                        let mut report = Box::new(replication.report(cx));
                        if after_change {
                            report.link = replication.link_report_after_change(cx);
                        }
                        cx.answer(from, ticket, CoreAnswer::Replication { report, note });
                    });
            }
            ControlAsk::CountReplicas { on_disk } => {
                self.replication
                    .when_merged(&mut self.cx, move |replication, cx| {
                        let replicas = replication.count_replicas(on_disk);
                        cx.answer(from, ticket, CoreAnswer::Count(replicas));
                    })
            }
            ControlAsk::DebugStream(command) => {
                self.replication.debug_stream(&mut self.cx, command);
                self.cx.answer(from, ticket, CoreAnswer::Done);
            }
            ControlAsk::StallCommits => {
                self.cx.links.stamps.reserve();
                self.cx.answer(from, ticket, CoreAnswer::Done);
            }
            ControlAsk::Save {
                background,
                schedule,
            } => {
                let first = self.cx.links.core(0);
                first.mail(CoreMessage::Ask {
                    from,
                    ticket,
                    ask: CoreAsk::Save {
                        background,
                        schedule,
                        followed: self.replication.followed_place(),
                    },
                });
                first.wake_by_event();
            }
            ControlAsk::AbortFailoverInExec => {
                self.cx.hold_writes();
                self.on_ask(from, ticket, ControlAsk::Failover(FailoverOrder::Abort));
            }
            ControlAsk::ReleaseWrites => {
                self.cx.release_write_hold();
                self.cx.send_pause((from, ticket), false);
            }
            ControlAsk::Failover(order) => {
                let answer = match self.replication.order_failover(&mut self.cx, order) {
                    Ok(()) => CoreAnswer::Done,
                    Err(error) => CoreAnswer::Failed(error.as_bytes().to_vec()),
                };
                self.cx.answer(from, ticket, answer);
            }
            ControlAsk::Clients(ClientsAsk::List(filter)) => {
                let mut lines = Vec::new();
                self.replication.list_replicas(&filter, &mut lines);
                self.cx.answer(from, ticket, CoreAnswer::Lines(lines));
            }
            ControlAsk::Clients(ClientsAsk::Kill(filter)) => {
                let killed = self.replication.kill_replicas(&self.cx, &filter);
                self.cx.answer(from, ticket, CoreAnswer::Count(killed));
            }
        }
    }

    fn on_answer(&mut self, round: u64) {
        if self.cx.count_answer(round) {
            self.replication.on_round_ended(&mut self.cx, round);
            if let Some(bus) = &mut self.bus {
                bus.on_map_taken(&mut self.cx, round);
            }
        }
    }
}
