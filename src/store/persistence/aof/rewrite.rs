//! Rewriting the append-only files: the state of the rewrite, and where the bases of the shards are written.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicU64};

use super::manifest::{self, Durability, Manifest};
use super::retention::Limits;
use super::set::{Rewrite, Set, boot_id, settle_name};
use super::taken;
use crate::persistence::Status;
use crate::persistence::background::Consumer;
use crate::persistence::file::{Disk, Output, RealDisk, opened};
use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::data_file::Access;
use slotwise_foundation::config::{AppendFsync, Config};

/// Numbers that one run of the server may use for its transactions and epochs.
pub const NUMBERS_OF_A_RUN: u64 = 1 << 40;

const IDLE: u8 = 0;
const SCHEDULED: u8 = 1;
const DUE: u8 = 2;
const UNDER_WAY: u8 = 3;
/// One is running, and another is scheduled after it.
const REPEATING: u8 = 4;

/// The state of rewriting.
#[derive(Debug, Default)]
pub struct Rewrites {
    state: AtomicU8,
    /// When the running one began, in seconds on the steady clock, which is used for all times here.
    began_at: AtomicI64,
    /// Seconds that the last one took, plus one: zero means there was none.
    took: AtomicI64,
    /// Number of rewrites since the start.
    pub begun: AtomicU64,
}

impl Rewrites {
    fn change(&self, from: u8, to: u8) -> bool {
        self.state
            .compare_exchange(from, to, Relaxed, Relaxed)
            .is_ok()
    }

    /// Requests a rewrite, or, with `later`, one after the running snapshot. False if one is requested already.
    pub fn want(&self, later: bool) -> bool {
        self.change(IDLE, if later { SCHEDULED } else { DUE })
    }

    /// Like [`Self::want`], but a running rewrite does not satisfy the request.
    pub fn want_another(&self, later: bool) {
        if !self.change(UNDER_WAY, REPEATING) {
            self.want(later);
        }
    }

    /// Whether the first core has to begin a rewrite.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.state.load(Relaxed) == DUE
    }

    /// Whether a rewrite follows the running snapshot or rewrite.
    pub fn is_scheduled(&self) -> bool {
        matches!(self.state.load(Relaxed), SCHEDULED | REPEATING)
    }

    /// Cancels a rewrite that waits for the running snapshot or rewrite.
    pub fn unschedule(&self) {
        self.change(REPEATING, UNDER_WAY);
        self.change(SCHEDULED, IDLE);
    }

    /// A snapshot has ended: a rewrite that waited for it is due.
    pub fn snapshot_is_over(&self) {
        self.change(SCHEDULED, DUE);
    }

    /// Notes that the rewrite begins.
    pub fn begin(&self, now_ms: i64) {
        self.state.store(UNDER_WAY, Relaxed);
        self.began_at.store(now_ms / 1000, Relaxed);
        self.begun.fetch_add(1, Relaxed);
    }

    /// Notes that the rewrite has ended.
    pub(super) fn end(&self, now_ms: i64) {
        let seconds = now_ms / 1000 - self.began_at.load(Relaxed);
        self.took.store(seconds + 1, Relaxed);
        self.leave_running_state();
    }

    pub(super) fn leave_running_state(&self) {
        let next = |state| Some(if state == REPEATING { SCHEDULED } else { IDLE });
        let _ = self.state.try_update(Release, Relaxed, next); // `next` accepts every state
    }

    /// Whether a rewrite is running, or begins at once.
    pub fn is_under_way(&self) -> bool {
        matches!(self.state.load(Acquire), DUE | UNDER_WAY | REPEATING)
    }

    /// Seconds since the running rewrite began; -1 if there is none.
    pub fn seconds(&self, now_ms: i64) -> i64 {
        match self.state.load(Relaxed) {
            UNDER_WAY | REPEATING => now_ms / 1000 - self.began_at.load(Relaxed),
            _ => -1,
        }
    }

    /// Seconds that the last one took; -1 before the first.
    pub fn last_seconds(&self) -> i64 {
        self.took.load(Relaxed) - 1
    }
}

/// What a reply promises under a configuration, as noted in the manifest.
pub fn durability(config: &Config) -> Durability {
    match config.appendfsync {
        AppendFsync::Always => Durability::Always,
        AppendFsync::EverySec | AppendFsync::No => Durability::Relaxed,
    }
}

/// Prepares to rewrite the files of `shards` shards, or to write the first ones. Waits for the disk.
pub fn prepare(status: &Status, config: &Config, shards: usize) -> io::Result<Rewrite> {
    if !status.log.journal.is_open() {
        status.log.journal.flush()?; // it may still have the previous set
    }
    let mut rewrite = prepare_files(status, config, shards)?;
    rewrite.retains = Limits::of(config).is_some();
    Ok(rewrite)
}

fn prepare_files(status: &Status, config: &Config, shards: usize) -> io::Result<Rewrite> {
    let directory = config.dir.join(&config.appenddirname);
    let mut set = status.log.lock_set();
    if let Some(set) = &mut *set {
        set.move_to(&directory)?;
        // Snapshots that were saved while the logs were off are not recorded yet.
        if set.has_moved() || !status.log.on.load(Relaxed) {
            set.lies_beside(taken::beside(config));
        }
        // After a failed fsync, rewrites are repeated every few seconds. Their files must not pile up in the manifest.
        let health = &status.log.health;
        let is_repeated_repair = health.summary().needs_rewrite() && health.rewrite_failures() > 0;
        let rewrite = match status.log.on.load(Relaxed) && !is_repeated_repair {
            true => set.prepare()?,
            // New logs must not continue these files, which lack writes.
            false => set.begin_anew(shards)?,
        };
        if set.is_beginning() {
            status.log.complete.store(false, Relaxed);
        }
        return Ok(rewrite);
    }
    let prefix = &config.appendfilename;
    let held = match directory.is_dir() {
        true => {
            let held = RealDisk.hold(&directory, prefix)?;
            settle_name(&directory)?;
            held
        }
        false => None,
    };
    // Files of an earlier run are removed when the new ones are complete.
    let earlier = opened(|| std::fs::read_to_string(directory.join(manifest::name_of(prefix))));
    let mut earlier = earlier.map_or_else(
        |_| Manifest::default(),
        |text| Manifest::parse(&text).unwrap_or_default(),
    );
    earlier.taken = taken::beside(config);
    let first = earlier.next_number.max(status.log.number()).max(1);
    let disk = Arc::new(RealDisk);
    let mut new = Set::new(disk, directory, prefix, earlier);
    new.keep(held);
    new.set_run(&boot_id(), durability(config), first + NUMBERS_OF_A_RUN);
    status.log.numbers_from(first);
    let rewrite = new.begin_anew(shards)?;
    *set = Some(new);
    Ok(rewrite)
}

/// The bases of all shards, while they are written.
pub struct Bases {
    disk: Arc<dyn Disk>,
    status: Arc<Status>,
    rewrite: Option<Rewrite>,
}

impl Bases {
    /// The bases of a rewrite. To be called at its snapshot point, while all shards are held.
    pub fn new(disk: Arc<dyn Disk>, status: Arc<Status>, mut rewrite: Rewrite) -> Self {
        rewrite.switched_ms = Some(unix_ms());
        Bases {
            disk,
            status,
            rewrite: Some(rewrite),
        }
    }

    fn path(&self, number: usize) -> Option<&Path> {
        Some(self.rewrite.as_ref()?.bases.get(number)?.as_path())
    }

    /// The path from which temporary names are made.
    pub fn spill(&self) -> std::path::PathBuf {
        self.path(0).unwrap_or(Path::new("")).to_owned()
    }
}

impl Consumer for Bases {
    fn open(&mut self, number: usize) -> io::Result<Box<dyn Output>> {
        let model = self.rewrite.as_ref().and_then(Rewrite::model);
        match self.path(number) {
            Some(path) => self.disk.create_with(path, Access::like(model.as_deref())),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn commit(&mut self) -> io::Result<()> {
        let log = &self.status.log;
        // Taken, so that `abandon` removes nothing: if replacing the manifest has failed, it may name these files all the same.
        log.journal
            .end_rewrite(|| match (&mut *log.lock_set(), self.rewrite.take()) {
                (Some(set), Some(rewrite)) => set.finish(rewrite),
                _ => Err(io::Error::other("the AOF was turned off")),
            })
    }

    fn abandon(&mut self) {
        if let (Some(set), Some(rewrite)) = (&mut *self.status.log.lock_set(), &self.rewrite) {
            set.abandon(rewrite);
        }
    }
}
