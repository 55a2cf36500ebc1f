//! Rewrites the append-only files, and switches them on and off while the server runs.
//!
//! The first core is in charge. A thread creates the files and adds them to the manifest. Then all shards are cut at one point:
//! each continues in its new file, and a walk writes the shard's data as of the cut into its base file. When all bases are on
//! disk the manifest names them instead of everything before the cut.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::clock::steady_ms;
use crate::mesh::message::CoreMessage;
use crate::persistence::aof::log::Log;
use crate::persistence::aof::rewrite::{self, Bases, WAIT_MAX_S};
use crate::persistence::aof::set::Rewrite;
use crate::persistence::background::{Ending, Layout};
use crate::persistence::file::{Disk, RealDisk};
use crate::persistence::rdb::Dialect;
use crate::persistence::status::Purpose;
use crate::shard::saving::{self, Cut};
use crate::shard::{Shard, Shards};

use crate::engine::core::{Core, Held};

/// Longest wait in seconds before the first files are tried again.
const FIRST_WAIT_MAX_S: u64 = 10;

/// A rewrite as this core knows it.
#[derive(Default)]
pub(in crate::engine) struct Rewriting {
    /// `appendonly` was on when it began.
    of_logs: bool,
    /// New append-only files that wait for a running snapshot to end.
    cut_due: Option<Box<Rewrite>>,
}

impl Rewriting {
    /// Drops new files that wait; false if there are none.
    pub(in crate::engine) fn give_up_cut(&mut self) -> bool {
        self.cut_due.take().is_some()
    }
}

impl Core {
    /// Regular work on the first core: begins a rewrite when one was requested, or when the files have grown enough.
    pub(in crate::engine) fn rewrites_tick(&mut self) {
        let status = self.observatory.snapshots.clone();
        let (log, saves) = (&status.log, &status.saves);
        if self.gates.loading || self.stopping {
            return;
        }
        if let Some(rewrite) = self.rewriting.cut_due.take() {
            self.cut_logs(rewrite);
            return;
        }
        if saves.under_way().is_none() {
            log.rewrites.snapshot_is_over();
            // Without a complete set of files, writes may be refused, so try more often.
            let longest_s = match log.complete.load(Relaxed) {
                true => WAIT_MAX_S,
                false => FIRST_WAIT_MAX_S,
            };
            if log.rewrites.may_try(self.clock.steady_ms(), longest_s) && self.wants_rewrite() {
                log.rewrites.want(false);
            }
        }
        if log.rewrites.is_due() && saves.under_way().is_none() {
            self.start_rewrite();
        }
    }

    /// Whether the files have to be rewritten without a request.
    fn wants_rewrite(&self) -> bool {
        let log = &self.observatory.snapshots.log;
        if !log.complete.load(Relaxed) {
            return self.config.appendonly; // they could not be created when `appendonly` was switched on
        }
        if log.sync_error.load(Relaxed) != 0 {
            log::info!("Rewriting the AOF because fsync failed");
            return true;
        }
        let percent = self.config.auto_aof_rewrite_percentage;
        let bytes = self.log_bytes();
        if percent == 0 || bytes <= self.config.auto_aof_rewrite_min_size {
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

    /// Creates the files on a thread, which may wait for the disk.
    fn start_rewrite(&mut self) {
        let status = self.observatory.snapshots.clone();
        status.log.rewrites.begin(self.clock.steady_ms());
        self.rewriting.of_logs = self.config.appendonly;
        let (links, config, shards) = (self.links.clone(), self.config.clone(), self.shards);
        let prepares = status.clone();
        let thread = std::thread::Builder::new().name("rewrite".to_owned());
        let started = thread.spawn(move || match rewrite::prepare(&prepares, &config, shards) {
            Ok(rewrite) => {
                let first = links.core(0);
                first.mail(CoreMessage::CutLogs(Box::new(rewrite)));
                first.wake_by_event();
            }
            Err(error) => {
                log::warn!("Can't create new append-only files: {error}");
                prepares.log.rewrites.end(steady_ms(), false);
            }
        });
        if let Err(error) = started {
            log::warn!("Can't rewrite append only file in background: {error}");
            status.log.rewrites.end(self.clock.steady_ms(), false);
        }
    }

    /// The files are ready: cuts all shards as soon as no snapshot is running.
    pub(in crate::engine) fn cut_logs(&mut self, rewrite: Box<Rewrite>) {
        if self.observatory.snapshots.saves.under_way().is_some() {
            self.rewriting.cut_due = Some(rewrite);
            return;
        }
        self.begin_all_shards_task(move |core, held| core.cut_held(held, rewrite));
    }

    fn cut_held(&mut self, held: &mut Held, mut rewrite: Box<Rewrite>) {
        let status = self.observatory.snapshots.clone();
        if status.saves.under_way().is_some() {
            self.rewriting.cut_due = Some(rewrite); // a snapshot began while the shards were gathered
            return;
        }
        if self.rewriting.of_logs && !self.config.appendonly {
            log::info!("Killing AOF child: appendonly was turned off");
            status.log.rewrites.end(self.clock.steady_ms(), false);
            return;
        }
        self.settle_all(held);
        self.durable.epoch_bytes = None; // the new files may reach the same size as the old ones
        let mut files: Vec<_> = rewrite.logs.drain(..).map(Some).collect();
        for shard in held.iter_mut() {
            let file = files.get_mut(shard.index).and_then(Option::take);
            self.switch_log(shard, file.expect("each shard has a file"));
        }
        if self.config.appendonly && !status.log.on.swap(true, Relaxed) {
            status.log.complete.store(false, Relaxed);
        }
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let bases = Bases::new(disk.clone(), status.clone(), *rewrite);
        let cut = Cut {
            purpose: Purpose::Rewrite,
            layout: Layout::Apart,
            disk,
            spill: bases.spill(),
            dialect: Dialect::Redis,
        };
        let (links, ended) = (self.links.clone(), status.clone());
        let mut shards: Vec<&mut Shard> = held.iter_mut().map(|shard| &mut **shard).collect();
        let mut shards = Shards::new(&mut shards, self.shards);
        let begun = saving::cut(&mut shards, cut, Box::new(bases), move |ending| {
            ended
                .log
                .rewrites
                .end(steady_ms(), matches!(ending, Ending::Done { .. }));
            match ending {
                Ending::Done { bytes, .. } => {
                    ended.log.sync_error.store(0, Relaxed);
                    ended.log.lacks_room.store(false, Relaxed);
                    ended.log.complete.store(true, Relaxed);
                    ended.log.base_bytes.store(*bytes, Relaxed);
                    for (index, core) in links.shard_cores().iter().enumerate() {
                        // Only the sum of all cores counts, so one core gets all the bytes.
                        core.mail(CoreMessage::Rebase(if index == 0 { *bytes } else { 0 }));
                        core.wake_by_event();
                    }
                    log::info!("Background AOF rewrite finished successfully");
                }
                Ending::Failed(error) => {
                    log::warn!("Background AOF rewrite terminated with error: {error}");
                }
                Ending::Cancelled => log::warn!("Background AOF rewrite was aborted"),
            }
        });
        match begun {
            Ok(_) => {
                log::info!("Background append only file rewriting started by a background thread");
            }
            Err(error) => {
                log::warn!("Can't rewrite append only file in background: {error}");
                status.log.rewrites.end(self.clock.steady_ms(), false);
            }
        }
    }

    /// Continues a shard's log in another file, or begins its log.
    fn switch_log(
        &mut self,
        shard: &mut Shard,
        file: Box<dyn crate::persistence::aof::log::Growing>,
    ) {
        let status = &self.observatory.snapshots.log;
        shard.effects.forget_db();
        match &mut shard.log {
            Some(log) => {
                if !shard.effects.is_empty() || log.has_left() {
                    // These changes could not be written. They are in the base file that follows, and the log is complete again
                    // only with it.
                    let error = status.write_error.swap(0, Relaxed).max(1);
                    status.sync_error.store(error, Relaxed);
                    shard.effects.clear();
                    log.drop_left();
                    log.retry_at(0);
                }
                log.switch_to(file);
            }
            None if self.config.appendonly => {
                shard.log = Some(Box::new(Log::new(file, 0, 0).dated(self.shards)));
                shard.effects.set_logged(true);
            }
            None => {} // BGREWRITEAOF with `appendonly no` only needs the bases
        }
    }

    /// Everything before the present file is now in a base file of `bytes` bytes.
    pub(in crate::engine) fn rebase_log(&mut self, bytes: u64) {
        let Some(shard) = &mut self.shard else {
            self.mail.defer(CoreMessage::Rebase(bytes));
            return;
        };
        if let Some(log) = &mut shard.log {
            log.rebase(bytes);
            let total = log.total_bytes();
            self.observatory.core(self.index).log_bytes.set(total);
            // Growth is measured from the size at the end of the rewrite, so what was written during the rewrite counts as
            // base.
            let log = &self.observatory.snapshots.log;
            log.base_bytes.fetch_add(total - bytes, Relaxed);
        }
    }

    /// On the first core: applies a change of `appendonly`.
    pub(in crate::engine) fn switch_logs(&mut self) {
        let status = self.observatory.snapshots.clone();
        if self.index != 0 || status.loading.load(Relaxed) {
            return;
        }
        let is_on = status.log.on.load(Relaxed);
        if self.config.appendonly && !is_on {
            status.log.rewrites.want(status.saves.under_way().is_some());
        } else if !self.config.appendonly && is_on {
            if status.saves.cancel(Purpose::Rewrite) {
                log::info!("Killing AOF child: appendonly was turned off");
            }
            if self.rewriting.cut_due.take().is_some() {
                status.log.rewrites.end(self.clock.steady_ms(), false);
            }
            self.begin_all_shards_task(|core, held| core.end_logs(held));
        }
    }

    /// Ends the append-only files, and leaves them as they are.
    pub(in crate::engine) fn end_logs(&mut self, held: &mut Held) {
        self.settle_all(held);
        let log = &self.observatory.snapshots.log;
        for shard in held.iter_mut() {
            shard.effects.set_logged(false);
            shard.log = None;
            let counters = self.observatory.core(shard.index);
            counters.log_bytes.set(0);
            counters.log_buffer.set(0);
        }
        log.on.store(false, Relaxed);
        log.complete.store(false, Relaxed);
        log.write_error.store(0, Relaxed);
        log.sync_error.store(0, Relaxed);
        log.lacks_room.store(false, Relaxed);
        *log.lock_set() = None;
    }
}
