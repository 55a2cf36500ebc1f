//! Rewrites the append-only files, and switches them on and off while the server runs.
//!
//! The first core is in charge. A thread creates the files and adds them to the manifest. Then all shards are cut at one point:
//! each continues in its new file, and a scan writes the shard's data as of the cut into its base file. When all bases are on
//! disk the manifest names them instead of everything before the cut.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::reserve_thread;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::saving::{self, SnapshotOptions};
use slotwise_shard::{ServerState, Shard, Shards};
use slotwise_store::persistence::aof::health::Event;
use slotwise_store::persistence::aof::journal::CloseReason;
use slotwise_store::persistence::aof::log::{EarlierFiles, Log};
use slotwise_store::persistence::aof::rewrite::{self, Bases};
use slotwise_store::persistence::aof::set::Rewrite;
use slotwise_store::persistence::background::{Ending, Layout};
use slotwise_store::persistence::file::{Disk, RealDisk};
use slotwise_store::persistence::rdb::Dialect;
use slotwise_store::persistence::status::Purpose;

use crate::context::{Context, Held, shard_refs};
use crate::persistence::log::Aof;

/// Each restart adds a file per shard. After this many, a rewrite replaces them.
const ADDED_GENERATIONS_MAX: usize = 10;

/// A rewrite as this core knows it.
#[derive(Default)]
pub(crate) struct Rewriting {
    /// `appendonly` was on when it began.
    of_logs: bool,
    /// The shards had logs when it began, which its files continue.
    continues_logs: bool,
    /// New append-only files that wait for a running snapshot to end.
    cut_due: Option<Box<Rewrite>>,
}

impl Rewriting {
    /// Drops new files that wait; false if there are none.
    pub fn give_up_cut(&mut self) -> bool {
        self.cut_due.take().is_some()
    }

    /// Regular work on the first core: begins a rewrite when one was requested, or when the files have grown enough.
    pub fn rewrites_tick(&mut self, cx: &mut Context) {
        let status = cx.server.persistence.clone();
        let (log, saves) = (&status.log, &status.saves);
        if cx.restrictions.loading || cx.stopping {
            return;
        }
        if let Some(rewrite) = self.cut_due.take() {
            self.cut_logs(cx, rewrite);
            return;
        }
        if saves.under_way().is_none() {
            log.rewrites.snapshot_is_over();
            let is_complete = log.complete.load(Relaxed);
            if log.health.may_rewrite(cx.clock.steady_ms(), is_complete) && wants_rewrite(cx) {
                log.rewrites.want(false);
            }
        }
        if log.rewrites.is_due() && saves.under_way().is_none() {
            self.start_rewrite(cx);
        }
    }

    /// Creates the files on a thread, which may wait for the disk.
    fn start_rewrite(&mut self, cx: &Context) {
        let status = cx.server.persistence.clone();
        status.log.rewrites.begin(cx.clock.steady_ms());
        self.of_logs = cx.config.appendonly;
        self.continues_logs = status.log.on.load(Relaxed);
        let (links, config, shards) = (cx.links.clone(), cx.config.clone(), cx.shards);
        let prepares = status.clone();
        let prepare = move || match rewrite::prepare(&prepares, &config, shards) {
            Ok(rewrite) => {
                let first = links.core(0);
                first.mail(CoreMessage::CutLogs(Box::new(rewrite)));
                first.wake_by_event();
            }
            Err(error) => {
                log::warn!("Can't create new append-only files: {error}");
                prepares.log.end_rewrite(steady_ms(), false);
            }
        };
        if let Err(error) = reserve_thread::spawn("rewrite", prepare) {
            log::warn!("Can't rewrite append only file in background: {error}");
            status.log.end_rewrite(cx.clock.steady_ms(), false);
        }
    }

    /// The files are ready: cuts all shards as soon as no snapshot is running.
    pub fn cut_logs(&mut self, cx: &mut Context, rewrite: Box<Rewrite>) {
        if cx.server.persistence.saves.under_way().is_some() {
            self.cut_due = Some(rewrite);
            return;
        }
        cx.begin_all_shards_task(move |core, held| {
            core.rewriting
                .cut_held(&mut core.cx, &mut core.aof, held, rewrite)
        });
    }

    fn cut_held(
        &mut self,
        cx: &mut Context,
        aof: &mut Aof,
        held: &mut Held,
        mut rewrite: Box<Rewrite>,
    ) {
        let status = cx.server.persistence.clone();
        if status.saves.under_way().is_some() {
            self.cut_due = Some(rewrite); // a snapshot began while the shards were gathered
            return;
        }
        let has_gap = self.continues_logs && !status.log.on.load(Relaxed);
        if has_gap || self.of_logs && !cx.config.appendonly {
            log::info!("Killing AOF child: appendonly was turned off");
            status.log.abort_rewrite();
            return;
        }
        aof.flush_all(cx, held);
        aof.on_new_files(cx);
        let mut files: Vec<_> = rewrite.logs.drain(..).map(Some).collect();
        let mut earlier_files = EarlierFiles::default();
        for shard in held.iter_mut() {
            if let Some(log) = &shard.log {
                earlier_files.add(log);
            }
            let file = files.get_mut(shard.index).and_then(Option::take);
            switch_log(cx, shard, file.expect("each shard has a file"));
        }
        if cx.config.has_bus() {
            let start = status.position.begin_files();
            for log in held.iter_mut().filter_map(|it| it.log.as_deref_mut()) {
                log.record_offsets(&status.position, start);
            }
        }
        if cx.journal().is_open() {
            cx.journal()
                .open(held.iter_mut().filter_map(|it| it.log.as_deref_mut()));
        }
        if cx.config.appendonly && !status.log.on.swap(true, Relaxed) {
            status.log.complete.store(false, Relaxed);
            status.log.earlier_bytes.store(0, Relaxed);
            status.log.rewrites.unschedule(); // this one has begun the logs
        }
        if status.log.on.load(Relaxed) {
            status.log.health.report(Event::FilesSwitched);
        }
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let bases = Bases::new(disk.clone(), status.clone(), *rewrite);
        let cut = SnapshotOptions {
            purpose: Purpose::Rewrite,
            layout: Layout::Apart,
            disk,
            spill: bases.spill(),
            dialect: Dialect::Redis,
        };
        let (links, server) = (cx.links.clone(), cx.server.clone());
        let mut refs = shard_refs(held);
        let mut shards = Shards::new(&mut refs, cx.shards);
        let begun =
            saving::start_snapshot_scans(&mut shards, cut, Box::new(bases), move |ending| {
                match ending {
                    Ending::Done { bytes, .. } => {
                        earlier_files.mark_replaced();
                        publish_rewrite(&server, *bytes);
                        for core in links.shard_cores() {
                            core.mail(CoreMessage::CloseReplacedLogs);
                            core.wake_by_event();
                        }
                        log::info!("Background AOF rewrite finished successfully");
                    }
                    Ending::Failed(error) => {
                        log::warn!("Background AOF rewrite terminated with error: {error}");
                    }
                    Ending::Cancelled => log::warn!("Background AOF rewrite was aborted"),
                }
                let log = &server.persistence.log;
                match ending {
                    Ending::Cancelled => log.abort_rewrite(),
                    _ => log.end_rewrite(steady_ms(), matches!(ending, Ending::Done { .. })),
                }
            });
        match begun {
            Ok(_) => {
                log::info!("Background append only file rewriting started by a background thread");
            }
            Err(error) => {
                log::warn!("Can't rewrite append only file in background: {error}");
                status.log.end_rewrite(cx.clock.steady_ms(), false);
            }
        }
    }

    /// On the first core: applies a change of `appendonly`.
    pub fn switch_logs(&mut self, cx: &mut Context) {
        let status = cx.server.persistence.clone();
        if cx.index != 0 || status.loading.blocks_data() {
            return;
        }
        let is_on = status.log.on.load(Relaxed);
        if cx.config.appendonly && !is_on {
            // A rewrite that is past its snapshot point has no logs for the later writes.
            status
                .log
                .rewrites
                .want_another(status.saves.under_way().is_some());
            if status.saves.cancel(Purpose::Rewrite) {
                log::info!("Restarting the AOF rewrite: appendonly was turned on");
            }
        } else if !cx.config.appendonly && is_on {
            if status.saves.cancel(Purpose::Rewrite) {
                log::info!("Killing AOF child: appendonly was turned off");
            }
            if self.cut_due.take().is_some() {
                status.log.abort_rewrite();
            }
            cx.begin_all_shards_task(|core, held| {
                end_logs(&mut core.cx, &mut core.aof, held);
                core.rewriting.switch_logs(&mut core.cx); // `appendonly` may be on again
            });
        }
    }
}

/// Records that base files of `base_bytes` bytes have replaced everything before the shards' current files.
fn publish_rewrite(server: &ServerState, base_bytes: u64) {
    let log = &server.persistence.log;
    log.added_generations.store(0, Relaxed);
    log.complete.store(log.on.load(Relaxed), Relaxed);
    log.earlier_bytes.store(base_bytes, Relaxed);
    // Growth is measured from the end of the rewrite, so writes during it count as base.
    log.base_bytes.store(server.aof_bytes(), Relaxed);
}

/// Whether the files have to be rewritten without a request.
fn wants_rewrite(cx: &Context) -> bool {
    let log = &cx.server.persistence.log;
    if !(log.on.load(Relaxed) && log.complete.load(Relaxed)) {
        return cx.config.appendonly; // they could not be created when `appendonly` was switched on
    }
    if log.health.summary().needs_rewrite() {
        log::info!("Rewriting the AOF because fsync failed");
        return true;
    }
    let percent = cx.config.auto_aof_rewrite_percentage;
    if percent > 0 && log.added_generations.load(Relaxed) >= ADDED_GENERATIONS_MAX {
        log::info!("Rewriting the AOF to replace the files that restarts have added");
        return true;
    }
    let bytes = cx.server.aof_bytes();
    if percent == 0 || bytes <= cx.config.auto_aof_rewrite_min_size {
        return false;
    }
    let base = log.base_bytes.load(Relaxed).max(1);
    let growth = (u128::from(bytes) * 100 / u128::from(base)).saturating_sub(100);
    let wanted = growth >= u128::from(percent);
    if wanted {
        log::info!("Starting automatic rewriting of AOF on {growth}% growth");
    }
    wanted
}

/// Continues a shard's log in another file, or begins its log.
fn switch_log(
    cx: &Context,
    shard: &mut Shard,
    file: Box<dyn slotwise_store::persistence::aof::log::Growing>,
) {
    let status = &cx.server.persistence.log;
    // Changes that wait for a retry belong into the earlier file, which is still needed if the rewrite fails.
    if let Some(log) = shard.log.as_mut().filter(|_| !shard.effects.is_empty()) {
        log.keep_for_retry(shard.effects.recorded());
        shard.effects.clear();
    }
    shard.effects.forget_db();
    match &mut shard.log {
        Some(log) => {
            cx.server.observatory.core(shard.index).log_bytes.set(0);
            status.earlier_bytes.fetch_add(log.position().to, Relaxed);
            log.switch_to(file);
        }
        None if cx.config.appendonly => {
            shard.log = Some(Box::new(
                Log::new(file, 0).dated(cx.shards).numbered(&status.order),
            ));
            shard.effects.set_logged(true);
        }
        None => {} // BGREWRITEAOF with `appendonly no` only needs the bases
    }
}

/// Ends the append-only files, and leaves them as they are.
pub fn end_logs(cx: &mut Context, aof: &mut Aof, held: &mut Held) {
    // The disk may have got room since the last attempt.
    for log in held.iter_mut().filter_map(|shard| shard.log.as_deref_mut()) {
        log.retry_now();
    }
    aof.flush_all(cx, held);
    let log = &cx.server.persistence.log;
    if log.health.loss().is_some() {
        log::warn!("The AOF ends without the last writes, which the disk has refused.");
    }
    for shard in held.iter_mut() {
        shard.effects.set_logged(false);
        if let Some(mut ended) = shard.log.take() {
            ended.drop_unwritten();
        }
        log.dirty.remove(shard.index);
        let counters = cx.server.observatory.core(shard.index);
        counters.log_bytes.set(0);
        counters.log_buffer.set(0);
    }
    log.on.store(false, Relaxed);
    log.complete.store(false, Relaxed);
    log.health.report(Event::TurnedOff);
    let set = log.lock_set().take();
    if log.journal.is_open() {
        log.journal.close(CloseReason::Disabled(set.map(Box::new)));
    }
}
