//! SHUTDOWN: waiting for replicas, the last snapshot, the stop.
//!
//! A cluster node first hands over (`cluster/departure.rs`), and then redirects its clients for a moment (`linger.rs`).
//! The server waits for replicas that lag, for `shutdown-timeout` seconds at most, and pauses writes meanwhile;
//! SHUTDOWN ABORT cancels the stop. Then it writes the last snapshot, if one is wanted, and stops the cores.
//!
//! The server cannot stop while it writes the initial AOF. SHUTDOWN then gets an error. The sender of a signal cannot get one and does
//! not try again, so its stop is postponed until the AOF is complete.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::{ShutdownWay, Supervised};
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk, CoreMessage};
use slotwise_store::persistence::aof::health::Event;
use slotwise_store::persistence::file;
use slotwise_store::persistence::status::Purpose;

use super::cluster::{Bus, Departure};
use super::context::Context;
use super::core::FINAL_SAVE;
use super::linger::Linger;
use super::listen::Acceptor;
use super::replication::Replication;

/// A second Ctrl-C within this time ends the server at once, even if its data cannot be saved.
const INSIST_MS: i64 = 1000;

/// A stop that waits for replicas.
struct Waiting {
    way: ShutdownWay,
    departure: Option<Departure>,
    has_departed: bool,
    linger: Linger,
    holds_writes: bool,
    askers: Vec<(u16, u64)>,
    /// When to stop waiting, in milliseconds on the steady clock.
    until_ms: i64,
}

impl Waiting {
    /// Pauses writes, which replicas might not get. A replica that is leaving its in-sync set has to apply its stream instead.
    /// A former primary redirects the paused clients once its successor is ready for them.
    fn update_pause(&mut self, cx: &mut Context, replication: &Replication) {
        let holds = match self.departure {
            _ if !replication.upstream.is_replica() => true,
            Some(_) => self.holds_writes && !replication.upstream.is_linked(),
            None => !self.has_departed,
        };
        if std::mem::replace(&mut self.holds_writes, holds) != holds {
            match holds {
                true => cx.hold_writes(),
                false => cx.release_write_hold(),
            }
            cx.spread_pause();
        }
    }
}

/// The progress of a shutdown, and the signals that request one.
pub(super) struct Shutdown {
    has_snapshot: bool,
    /// Set by SIGTERM and SIGINT.
    signals: [Arc<AtomicBool>; 2],
    /// When SIGINT came last, in milliseconds on the steady clock.
    interrupted_ms: i64,
    waiting_to_stop: Option<Waiting>,
    /// A stop that a signal has asked for, and that begins again when the initial AOF is complete.
    postponed: Option<ShutdownWay>,
    /// The clients (core and ticket) that have asked for the shutdown, while the final snapshot is written.
    stopping_for: Option<Vec<(u16, u64)>>,
}

impl Shutdown {
    pub(super) fn new(signals: [Arc<AtomicBool>; 2]) -> Self {
        Shutdown {
            has_snapshot: false,
            signals,
            interrupted_ms: 0,
            waiting_to_stop: None,
            postponed: None,
            stopping_for: None,
        }
    }

    /// Stops the server: waits for replicas first, then for the last snapshot, if one is wanted. If the snapshot cannot
    /// be written `asker` gets an error.
    pub(super) fn shut_down(
        &mut self,
        cx: &mut Context,
        acceptor: &Acceptor,
        replication: &mut Replication,
        way: ShutdownWay,
        asker: Option<(u16, u64)>,
    ) {
        if way.save == Some(false) && self.waits_for_script(cx) {
            let waiting = self.end_wait(cx);
            let before = waiting.map(|waiting| waiting.askers);
            let before = before.or(self.end_final_save(cx)).unwrap_or_default();
            let askers = before.into_iter().chain(asker).collect();
            self.finish_shutdown(cx, acceptor, replication, way, askers);
            return;
        }
        if let Some(askers) = &mut self.stopping_for {
            askers.extend(asker);
            return;
        }
        if let Some(waiting) = &mut self.waiting_to_stop {
            waiting.askers.extend(asker);
            return;
        }
        if way.save != Some(false)
            && let Some((from, ticket)) = asker
        {
            // The changes of a script that runs too long would be lost. The client has to accept that with NOSAVE (7.2).
            let busy = cx.server.scripts.busy_ones();
            if let Some(running) = busy.first() {
                let error = match running.is_eval {
                    true => ErrorReply::BUSY_SCRIPT,
                    false => ErrorReply::BUSY_FUNCTION,
                };
                cx.answer(from, ticket, CoreAnswer::Failed(error.as_bytes().to_vec()));
                return;
            }
        }
        log::info!("User requested shutdown...");
        if cx.config.supervised != Supervised::No {
            cx.files.submit(|| sys::notify_systemd("STOPPING=1\n"));
        }
        let askers = asker.into_iter().collect();
        let timeout = if way.now {
            0
        } else {
            i64::from(cx.config.shutdown_timeout_s)
        };
        let departure = Departure::begin(cx, way.failover).filter(|_| timeout > 0 || way.failover);
        let has_replicas = replication.replicas.without_backups().count() > 0;
        if departure.is_none() && !way.safe && (timeout == 0 || !has_replicas) {
            self.finish_shutdown(cx, acceptor, replication, way, askers);
            return;
        }
        let until_ms = steady_ms().saturating_add(timeout * 1000);
        let waiting = self.waiting_to_stop.insert(Waiting {
            way,
            departure,
            has_departed: false,
            linger: Linger::default(),
            holds_writes: false,
            askers,
            until_ms,
        });
        let status = &cx.server.replication;
        status
            .stop_waits_until_ms
            .store(until_ms, Ordering::Relaxed);
        waiting.update_pause(cx, replication);
        if waiting.departure.is_none() && !replicas_are_ready(cx, replication) {
            replication.replicas.ack_wanted = true;
            log::info!("Waiting for replicas before shutting down.");
        }
    }

    /// Whether a stop that is under way, asked for by a signal, cannot save before a script ends that runs too long.
    /// SHUTDOWN NOSAVE, which clients are told to send then, does not wait for the script.
    fn waits_for_script(&self, cx: &Context) -> bool {
        self.is_under_way() && !cx.server.scripts.busy_ones().is_empty()
    }

    pub(super) fn is_under_way(&self) -> bool {
        self.stopping_for.is_some() || self.waiting_to_stop.is_some()
    }

    /// Ends the wait for replicas, if there is one.
    fn end_wait(&mut self, cx: &mut Context) -> Option<Waiting> {
        let waiting = self.waiting_to_stop.take()?;
        cx.is_lingering = false;
        if waiting.holds_writes {
            cx.release_write_hold();
        }
        Some(waiting)
    }

    /// Ends the wait for the final snapshot, and returns the clients that asked for it.
    fn end_final_save(&mut self, cx: &mut Context) -> Option<Vec<(u16, u64)>> {
        cx.is_in_final_save = false;
        self.stopping_for.take()
    }

    /// Continues a stop when all replicas have caught up, or when the time is over.
    pub(super) fn continue_shutdown(
        &mut self,
        cx: &mut Context,
        acceptor: &Acceptor,
        replication: &mut Replication,
        mut bus: Option<&mut Bus>,
        now: i64,
    ) {
        let Some(waiting) = &mut self.waiting_to_stop else {
            return;
        };
        if let Some(bus) = &bus {
            let askers = waiting.askers.len();
            waiting.linger.observe(cx, bus, replication, askers, now);
        }
        if let (Some(departure), Some(bus)) = (&mut waiting.departure, &mut bus) {
            if departure.advance(cx, bus, replication) {
                (waiting.departure, waiting.has_departed) = (None, true);
                waiting.linger.begin(replication, now);
                if !replication.upstream.is_replica() && !replicas_are_ready(cx, replication) {
                    replication.replicas.ack_wanted = true;
                }
            }
            waiting.update_pause(cx, replication);
            if !waiting.has_departed {
                return;
            }
        }
        let is_over = waiting.until_ms <= now;
        cx.is_lingering = waiting.linger.is_running(replication, now);
        if !is_over
            && (cx.is_spreading_pause()
                || cx.is_lingering
                || waiting.holds_writes && !replicas_are_ready(cx, replication))
        {
            return;
        }
        log_lagging_replicas(replication, now);
        let Some(Waiting { way, askers, .. }) = self.end_wait(cx) else {
            return;
        };
        if way.safe && !way.force && bus.is_some_and(|bus| bus.owns_slots()) {
            log::warn!(
                "This node owns slots, so a safe shutdown is refused. Fail over first, or add FORCE."
            );
            cx.spread_pause();
            return fail_shutdown(cx, askers);
        }
        self.finish_shutdown(cx, acceptor, replication, way, askers);
    }

    /// Begins the stop that a signal has asked for.
    pub(super) fn handle_signals(
        &mut self,
        cx: &mut Context,
        acceptor: &Acceptor,
        replication: &mut Replication,
    ) {
        if cx.server.cron_paused.load(Ordering::Relaxed) {
            return;
        }
        if let Some(way) = self.postponed.take_if(|_| !is_writing_initial_aof(cx)) {
            self.shut_down(cx, acceptor, replication, way, None);
        }
        for at in 0..self.signals.len() {
            if !self.signals[at].swap(false, Ordering::Relaxed) {
                continue;
            }
            let (name, way) = match at {
                0 => ("SIGTERM", cx.config.shutdown_on_sigterm),
                _ => ("SIGINT", cx.config.shutdown_on_sigint),
            };
            if name == "SIGINT" {
                let now = steady_ms();
                let last = std::mem::replace(&mut self.interrupted_ms, now);
                if self.is_under_way() || self.postponed.is_some() || now - last < INSIST_MS {
                    exit_at_once(cx);
                }
            }
            log::warn!("Received {name} scheduling shutdown...");
            self.shut_down(cx, acceptor, replication, way, None);
        }
    }

    /// Whether the final snapshot has been saved.
    pub fn has_snapshot(&self) -> bool {
        self.has_snapshot
    }

    /// SHUTDOWN ABORT: false when there is no stop to cancel.
    pub(super) fn abort_shutdown(&mut self, cx: &mut Context) -> bool {
        // A signal that has been postponed, or has not been handled yet, is such a stop too.
        let mut signalled = self.postponed.take().is_some();
        for signal in &self.signals {
            signalled |= signal.swap(false, Ordering::Relaxed);
        }
        self.interrupted_ms = 0;
        let Some(waiting) = self.end_wait(cx) else {
            if signalled {
                log::info!("Shutdown manually aborted.");
            }
            return signalled;
        };
        cx.spread_pause();
        log::info!("Shutdown manually aborted.");
        refuse_shutdown(cx, waiting.askers);
        true
    }

    fn finish_shutdown(
        &mut self,
        cx: &mut Context,
        acceptor: &Acceptor,
        replication: &mut Replication,
        way: ShutdownWay,
        askers: Vec<(u16, u64)>,
    ) {
        let ShutdownWay { save, force, .. } = way;
        if is_writing_initial_aof(cx) {
            if force {
                log::warn!("Writing initial AOF. Exit anyway.");
            } else if askers.is_empty() {
                log::warn!(
                    "Writing initial AOF, can't exit yet. The server stops when it is complete. SHUTDOWN FORCE stops it at once."
                );
                self.postponed = Some(way);
                cx.spread_pause();
                return refuse_shutdown(cx, askers);
            } else {
                log::warn!("Writing initial AOF, can't exit.");
                cx.spread_pause();
                return fail_shutdown(cx, askers);
            }
        }
        self.postponed = None;
        if !saves_at_end(cx, save) {
            stop(cx, acceptor, replication);
            return;
        }
        self.stopping_for = Some(askers);
        cx.is_in_final_save = true;
        let first = cx.links.core(0);
        first.mail(CoreMessage::Ask {
            from: cx.links.shards() as u16,
            ticket: FINAL_SAVE,
            ask: CoreAsk::FinalSave {
                force,
                followed: replication.followed_place(),
            },
        });
        first.wake_by_event();
    }

    /// The last snapshot has been written, or has failed.
    pub(super) fn on_final_save(
        &mut self,
        cx: &mut Context,
        acceptor: &Acceptor,
        replication: &mut Replication,
        answer: &CoreAnswer,
    ) {
        let askers = self.end_final_save(cx).unwrap_or_default();
        self.has_snapshot = matches!(answer, CoreAnswer::Count(1));
        if !matches!(answer, CoreAnswer::Failed(_)) {
            stop(cx, acceptor, replication);
            return;
        }
        cx.spread_pause();
        fail_shutdown(cx, askers);
    }
}

/// Whether a start would read append-only files that do not hold the data yet. After a failure there are none, and as in Redis nothing is
/// waited for.
fn is_writing_initial_aof(cx: &Context) -> bool {
    let status = &cx.server.persistence;
    cx.config.appendonly
        && !status.loading.blocks_data()
        && !status.log.complete.load(Ordering::Relaxed)
        && !status.log.health.has_last_rewrite_failed()
}

fn saves_at_end(cx: &Context, save: Option<bool>) -> bool {
    // Data that are only half loaded must not replace the file they come from.
    let loading = cx.server.persistence.loading.blocks_data();
    !loading && save.unwrap_or_else(|| !cx.config.save.is_empty() || has_changes_without_files(cx))
}

fn replicas_are_ready(cx: &mut Context, replication: &mut Replication) -> bool {
    let is_merged = replication.merge_stream(cx);
    let offset = replication.stream.offset_of_changes();
    is_merged
        && replication
            .replicas
            .without_backups()
            .all(|replica| replica.acked >= offset)
}

fn log_lagging_replicas(replication: &Replication, now: i64) {
    let offset = replication.stream.offset_of_changes();
    let (mut all, mut ready) = (0, 0);
    for replica in replication.replicas.without_backups() {
        all += 1;
        if replica.acked >= offset {
            ready += 1;
            continue;
        }
        log::info!(
            "Lagging replica {} reported offset {} behind master, lag={}, state={}.",
            replica.name(),
            offset - replica.acked,
            replica.lag_s(now),
            replica.state().word()
        );
    }
    if all > 0 {
        log::info!("{ready} of {all} replicas are in sync when shutting down.");
    }
}

/// Exits without waiting or saving: SIGINT has come again during a stop, or just after one that could not save.
fn exit_at_once(cx: &Context) -> ! {
    super::logging::end_offload();
    log::warn!("You insist... exiting now.");
    file::remove_temporaries(&cx.config.dir);
    std::process::exit(1);
}

fn fail_shutdown(cx: &Context, askers: Vec<(u16, u64)>) {
    log::warn!("Errors trying to shut down the server. Check the logs for more information.");
    refuse_shutdown(cx, askers);
}

fn refuse_shutdown(cx: &Context, askers: Vec<(u16, u64)>) {
    let status = &cx.server.replication;
    status.stop_waits_until_ms.store(0, Ordering::Relaxed);
    for (core, ticket) in askers {
        let text = ErrorReply::SHUTDOWN_FAILED.as_bytes().to_vec();
        cx.answer(core, ticket, CoreAnswer::Failed(text));
    }
}

/// Whether the server has changes that neither a snapshot nor the AOF has, because the first files of the AOF could not be written.
fn has_changes_without_files(cx: &Context) -> bool {
    let status = &cx.server.persistence;
    let changes = cx.server.observatory.sum(|core| core.changes.get());
    cx.config.appendonly
        && !status.log.complete.load(Ordering::Relaxed)
        && status.log.health.has_last_rewrite_failed()
        && status.unsaved(changes) > 0
}

pub(super) fn stop(cx: &mut Context, acceptor: &Acceptor, replication: &mut Replication) {
    cx.stopping = true;
    if has_changes_without_files(cx) {
        let health = &cx.server.persistence.log.health;
        health.report(Event::StoppedWithoutFiles);
    }
    replication.replicas.cancel_full_sync(cx);
    let saves = &cx.server.persistence.saves;
    if saves.cancel(Purpose::Rewrite) {
        log::warn!("There is a child rewriting the AOF. Killing it!");
    }
    if saves.cancel(Purpose::Snapshot) {
        log::warn!("There is a child saving an .rdb. Killing it!");
    }
    saves.cancel(Purpose::SafetyCopy);
    // Close the listeners before the first client is disconnected, so that clients cannot connect again.
    acceptor.stop_listening();
    cx.server
        .persistence
        .stopping
        .store(true, Ordering::Relaxed);
    let uptime = steady_ms() - cx.server.started_ms;
    log::info!("Shutting down after {} seconds of uptime", uptime / 1000);
    for core in cx.links.shard_cores() {
        core.mail(CoreMessage::Stop);
        core.wake_by_event();
    }
}
