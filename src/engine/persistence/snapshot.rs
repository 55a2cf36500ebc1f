//! Snapshots as a core sees them: steps of the scan between requests, save points, the save before a shutdown.
//!
//! While requests come, the scan gets one part in seventeen of the time: each step may use a sixteenth of the time since the last one,
//! whoever has held the shard. So a save takes longer on a busy core, but hardly slows its clients. On an idle core the scan continues
//! in short steps and polls the ring after each. Shortly after a request it also sleeps between them: the kernel lets a thread that never
//! sleeps keep its CPU for milliseconds, while other cores and local clients wait for it.
//! When the writer has to catch up, the core sleeps until it is woken. When the copies that the scan keeps because of writes
//! reach their limit, writes that would need more of them wait as in a pause ([`waits_for_snapshot`]). If the disk accepts
//! nothing at all, the save is aborted.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use slotwise_commands::server::admin::save_here;
use slotwise_dispatch::client::Client;
use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk, CoreMessage};
use slotwise_shard::saving::FinalSave;
use slotwise_shard::{Shards, saving};
use slotwise_store::persistence::snapshot::StreamPlace;
use slotwise_store::persistence::status::Purpose;
use slotwise_store::tier::unreadable;

use crate::clients::connections::Connections;
use crate::context::{Context, Held, shard_refs};
use crate::core::Core;
use crate::messages::Asker;
use crate::replication::apply::Following;
use crate::request::pause::may_write;

/// The scan gets at most one part in this many of the time that requests take.
const SHARE: u64 = 16;
/// A step is not begun unless it may take this long.
const STEP_MIN_NS: u64 = 20_000;
/// Longest step while requests come.
const STEP_MAX_NS: u64 = 10_000_000;
/// Longest step while none come. The next request waits for half of it on average.
const STEP_IDLE_NS: u64 = 150_000;
/// For this long after a request, the scan pauses between idle steps.
const PACED_NS: u64 = 1_500_000;
/// The shortest such pause. A step takes half as long as the pause before it.
const PAUSE_NS: u64 = 120_000;
/// The pause while a worker uses the next value. It is shorter than the turn that writers of a released key get.
const WORKER_POLL_NS: u64 = 1_000_000;

/// Buckets or pieces between two reads of the clock.
const LOOK_EVERY: u32 = 4;
/// Seconds after a failed save before save points begin another one (Redis: CONFIG_BGSAVE_RETRY_DELAY).
const RETRY_S: i64 = 5;
/// A snapshot for imported keys begins when the previous snapshot ended more than this many seconds ago, so that it serves many slots.
const IMPORT_PAUSE_S: i64 = 3;
/// The pause is also at least this many times as long as the previous snapshot took.
const IMPORT_PAUSE_FACTOR: i64 = 2;

/// How the core's time is shared between the scan and requests.
#[derive(Debug, Default)]
pub(crate) struct Saving {
    /// Ticks since the last step that were spent on other work.
    worked: u64,
    /// Count of requests at the end of the last turn.
    requests: u64,
    /// A snapshot begins as soon as all shards are held.
    is_due: bool,
    /// Clock ticks when a turn last had a request.
    last_request: u64,
    /// Clock ticks when the current pause began.
    pub paused_at: Option<u64>,
    /// The scan needs a value that a worker uses.
    awaits_worker: bool,
    /// The thread that writes the final snapshot of a cluster replica. It returns the shards, and its result.
    final_save: Option<JoinHandle<(Held, FinalSave)>>,
}

impl Saving {
    /// The time until the next step, if there is a scan that can continue.
    #[inline]
    pub fn next_step_in(&self, cx: &Context) -> Option<Duration> {
        let pause_ns = if self.awaits_worker {
            WORKER_POLL_NS
        } else {
            PAUSE_NS
        };
        let left = |at| pause_ns.saturating_sub(cx.ns_since(at));
        can_scan(cx).then(|| Duration::from_nanos(self.paused_at.map_or(0, left)))
    }

    /// A step of the scan, if one is due. Other work has had the shard for `waited` ticks since the last call.
    #[cold]
    pub fn continue_scan(&mut self, cx: &mut Context, connections: &mut Connections, waited: u64) {
        let counters = cx.counters();
        let requests = counters
            .bytes_in
            .get()
            .wrapping_add(counters.remote.get())
            .wrapping_add(counters.processed.get());
        let idle = requests == self.requests && connections.ready() == 0;
        self.requests = requests;
        let scale = cx.server.observatory.scale;
        let start = ticks();
        self.worked += waited;
        if !idle {
            self.last_request = start;
        }
        let least = scale.ticks(match self.paused_at.map(|at| cx.ns_since(at)) {
            Some(pause) if idle && pause >= PAUSE_NS => STEP_IDLE_NS.min(pause / 2),
            None if idle => STEP_IDLE_NS,
            _ => 0,
        });
        let slice = (self.worked / SHARE).clamp(least, scale.ticks(STEP_MAX_NS));
        if slice < scale.ticks(STEP_MIN_NS) {
            return;
        }
        let Some(shard) = &mut cx.shard else {
            return;
        };
        let mut looks = 0;
        shard.advance_snapshot_scan(&mut || {
            looks += 1;
            looks % LOOK_EVERY != 0 || ticks().wrapping_sub(start) < slice
        });
        let awaited = shard.snapshot_scan().and_then(|it| it.awaited);
        (self.worked, self.awaits_worker) = (0, awaited.is_some());
        if let Some(key) = awaited {
            crate::claims::claim(cx, key);
            self.paused_at = Some(ticks());
        } else if least > 0 {
            let is_paced =
                cx.ns_since(self.last_request) < PACED_NS && !cx.restrictions.snapshot_memory_full;
            self.paused_at = is_paced.then(ticks);
        }
    }

    /// Regular work on the first core: begins a snapshot when one is scheduled, or when a save point is reached.
    pub fn saves_tick(&mut self, cx: &mut Context, following: &mut Following) {
        let status = cx.server.persistence.clone();
        let saves = &status.saves;
        if let Some(purpose) = saves.give_up_stalled(cx.clock.steady_ms()) {
            let receiver = match purpose {
                Purpose::Backup => "the backup's destination",
                _ => "the disk",
            };
            log::warn!(
                "Snapshot aborted: {receiver} accepted no data for ten seconds while clients were waiting."
            );
            if purpose == Purpose::Snapshot {
                saves.set_failed(true);
            }
        }
        if cx.restrictions.loading || cx.stopping || saves.under_way().is_some() {
            return;
        }
        let seconds = cx.clock.steady_ms() / 1000;
        let mut due = saves.scheduled.load(Relaxed);
        let changes = status.unsaved(cx.server.observatory.sum(|core| core.changes.get()));
        let since = seconds - status.saved_steady_s.load(Relaxed);
        let may_try = !saves.has_failed() || seconds - saves.tried_at.load(Relaxed) > RETRY_S;
        // Writes are refused until a save succeeds, which it does as soon as the unreadable keys are deleted.
        due |= saves.has_failed()
            && may_try
            && !cx.config.save.is_empty()
            && unreadable::has_reports();
        for &(after, least) in &cx.config.save {
            if !due && may_try && changes >= least && since > after as i64 {
                log::info!("{least} changes in {after} seconds. Saving...");
                due = true;
            }
        }
        let import_pause_s = IMPORT_PAUSE_S.max(IMPORT_PAUSE_FACTOR * saves.last_seconds());
        if !due && may_try && since > import_pause_s && has_only_copy_of_imports(cx) {
            log::info!("Imported keys are neither on disk nor on a replica. Saving...");
            due = true;
        }
        if due && !std::mem::replace(&mut self.is_due, true) {
            save_at_position(cx, following, None, |core, held| {
                core.saving.is_due = false;
                if let Some(held) = held
                    && core.cx.server.persistence.saves.under_way().is_none()
                {
                    saving::begin_snapshot(&mut Shards::new(&mut shard_refs(held), core.cx.shards));
                }
            });
        }
    }
}

/// Whether a crash would lose keys that their previous owner has deleted, although this node has asked for persistence.
fn has_only_copy_of_imports(cx: &Context) -> bool {
    cx.server.persistence.imports.are_unsaved()
        && !cx.config.save.is_empty()
        && !cx.config.appendonly
        && !cx.role.is_replica
        && cx.server.replication.good_replicas.load(Relaxed) == 0
}

/// Whether there is a scan that can continue.
pub fn can_scan(cx: &Context) -> bool {
    cx.shard
        .as_ref()
        .and_then(|shard| shard.snapshot_scan())
        .is_some_and(|walk| walk.is_ready())
}

/// Whether a command has to wait until the disk has taken more of a snapshot, because it would need more copies. That is
/// unknown for keys on other shards and for what transactions and scripts touch, so these wait too.
pub fn waits_for_snapshot(
    cx: &Context,
    command: &Registered,
    args: &Args<'_>,
    client: &Client,
) -> bool {
    if client.multi.is_some() && !is_exec(command) || !may_write(cx, command, args, client) {
        return false; // a queued command runs later
    }
    let reaches = is_exec(command) || command.is_scripting();
    let Some(places) = key_places(command.spec, args).filter(|_| !reaches) else {
        return true;
    };
    let Some(shard) = &cx.shard else {
        return true;
    };
    places.iter().any(|(place, _)| {
        let key = args.key(*place as usize);
        let is_own = key.shard(cx.shards) == cx.index;
        !is_own || shard.would_retain(client.db as usize, &key)
    })
}

/// Runs `save` with all shards. On a replica the file names an offset of the primary's stream, so it runs between two commands of
/// the stream. If a load has begun meanwhile, `save` gets no shards: an incomplete data set must not replace the snapshot.
fn save_at_position(
    cx: &mut Context,
    following: &mut Following,
    followed: Option<StreamPlace>,
    save: impl FnOnce(&mut Core, Option<&mut Held>) + 'static,
) {
    following.begin_task_between_commands(cx, move |core, held| {
        if core.cx.server.persistence.loading.blocks_data() {
            return save(core, None);
        }
        let (cx, connections) = (&core.cx, &core.clients.connections);
        let position = core.following.snapshot_position(cx, connections, followed);
        cx.server.persistence.set_followed(position);
        save(core, Some(held));
        if core.saving.final_save.is_none() {
            core.cx.server.persistence.set_followed(None);
        }
    });
}

/// SAVE and BGSAVE on a replica.
pub fn save_between(
    cx: &mut Context,
    following: &mut Following,
    asker: Asker,
    (background, schedule): (bool, bool),
    followed: Option<StreamPlace>,
) {
    save_at_position(cx, following, followed, move |core, held| {
        let Some(held) = held else {
            let error = ErrorReply::LOADING.as_bytes().to_vec();
            return core.reply_to(asker, CoreAnswer::Failed(error));
        };
        core.aof.flush_all(&mut core.cx, held);
        let mut refs = shard_refs(held);
        let mut shards = Shards::new(&mut refs, core.cx.shards);
        let answer = match save_here(&mut shards, background, schedule) {
            Ok(words) => CoreAnswer::Reply(words.as_bytes().to_vec()),
            Err(error) => CoreAnswer::Failed(error.as_bytes().to_vec()),
        };
        core.reply_to(asker, answer);
    });
}

impl Core {
    /// Writes the last snapshot before the server stops. If that succeeds the shards are never returned, so no command can run
    /// after it.
    ///
    /// A cluster replica saves on a thread, so that this core can redirect clients. The thread repeats the request when it is done.
    pub(crate) fn save_finally(
        &mut self,
        asker: Asker,
        force: bool,
        followed: Option<StreamPlace>,
    ) {
        if let Some(thread) = self.saving.final_save.take() {
            let (mut held, saved) = thread.join().expect("a panic ends the process");
            self.cx.server.persistence.set_followed(None);
            self.end_final_save(&mut held, asker, saved, force);
            return self.release_shards(held);
        }
        save_at_position(
            &mut self.cx,
            &mut self.following,
            followed,
            move |core, held| {
                let Some(held) = held else {
                    return core.reply_to(asker, CoreAnswer::Done); // a shutdown during a load saves nothing
                };
                if core.cx.server.persistence.saves.cancel(Purpose::Snapshot) {
                    log::warn!("There is a child saving an .rdb. Killing it!");
                }
                log::info!("Saving the final RDB snapshot before exiting.");
                if core.cx.role.is_replica && core.cx.slots.map().is_some() {
                    core.saving.final_save = core.spawn_final_save(held, asker, force);
                }
                if core.saving.final_save.is_none() {
                    let saved = save_held(held);
                    core.end_final_save(held, asker, saved, force);
                }
            },
        );
    }

    /// Passes the shards to a thread that saves them, unless none can be started.
    fn spawn_final_save(
        &mut self,
        held: &mut Held,
        (from, ticket): Asker,
        force: bool,
    ) -> Option<JoinHandle<(Held, FinalSave)>> {
        let ask = CoreAsk::FinalSave {
            force,
            followed: None,
        };
        let report = self.cx.callback(CoreMessage::Ask { from, ticket, ask });
        let (give, take) = mpsc::channel();
        let save = move || {
            let mut held = take.recv().expect("the core sends the shards");
            let saved = save_held(&mut held);
            report();
            (held, saved)
        };
        let thread = Helper::named("final-save").spawn(save).ok()?;
        self.aof.flush_all(&mut self.cx, held);
        let given = give.send(std::mem::take(held));
        assert!(given.is_ok(), "the thread waits for the shards");
        Some(thread)
    }

    fn end_final_save(&mut self, held: &mut Held, asker: Asker, saved: FinalSave, force: bool) {
        let has_failed = saved == FinalSave::Failed;
        match (has_failed, force) {
            (false, _) => {}
            (true, true) => log::warn!("Error trying to save the DB. Exit anyway."),
            (true, false) => log::warn!("Error trying to save the DB, can't exit."),
        }
        let answer = if !has_failed || force {
            // The replies of this iteration are still sent, and no core will have these shards again to log their writes.
            self.aof.flush_all(&mut self.cx, held);
            for shard in held.iter_mut() {
                self.aof.sync_log(&mut self.cx, shard);
            }
            // The process ends, so the time to free them would be wasted.
            held.drain(..).for_each(std::mem::forget);
            CoreAnswer::Count(usize::from(saved == FinalSave::Complete))
        } else {
            CoreAnswer::Failed(Vec::new())
        };
        self.reply_to(asker, answer);
    }
}

fn save_held(held: &mut Held) -> FinalSave {
    let count = held.len();
    saving::save_finally(&mut Shards::new(&mut shard_refs(held), count))
}
