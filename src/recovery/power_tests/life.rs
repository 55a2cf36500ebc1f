//! One life of a server on a [`PowerDisk`]: random writes, epochs, commits, rewrites, snapshots and full disks, until the disk fails.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use super::{REWRITES_AFTER_FAILED_APPENDS, unit_commands};
use crate::tests::World;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sys::is_disk_full;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::epoch::{DirtyShards, EpochWriter};
use slotwise_store::persistence::aof::journal::{CloseReason, Commands, Committer};
use slotwise_store::persistence::aof::log::{EarlierFiles, Growing, Log, LogPosition, Need};
use slotwise_store::persistence::aof::set::{Rewrite, Set};
use slotwise_store::persistence::file::{Disk, Output};
use slotwise_store::persistence::parts::Files;
use slotwise_store::persistence::power_disk::PowerDisk;
use slotwise_store::persistence::rdb::{Dialect, Usage};
use slotwise_store::persistence::snapshot::{self, About, Header};

/// A running rewrite.
pub(super) struct Rewriting {
    rewrite: Rewrite,
    /// The contents of the bases, and how many of them are on disk.
    contents: Vec<Vec<u8>>,
    written: usize,
    /// Index of the moment at the cut.
    cut: usize,
    earlier_files: EarlierFiles,
}

/// A server with its files, in one of its lives.
pub(super) struct Life {
    pub disk: PowerDisk,
    pub directory: PathBuf,
    pub always: bool,
    pub world: World,
    /// It has the set and the journal.
    pub status: Arc<Status>,
    pub committer: Committer,
    /// `None` while the server has no append-only files.
    pub logs: Option<Vec<Log>>,
    /// The content after each unit.
    pub moments: Vec<String>,
    /// Index of the oldest moment that a start may find.
    pub safe: usize,
    /// The same if the rewrite that was being finished has reached the disk.
    pub safe_if_finished: usize,
    /// The last complete snapshot, for a start without append-only files.
    pub saved: usize,
    pub dirty: DirtyShards,
    pub writer: EpochWriter,
    pub epoch: Vec<LogPosition>,
    pub epoch_moment: usize,
    pub rewriting: Option<Rewriting>,
    /// The append-only files contain all data.
    pub complete: bool,
}

fn about(status: &Status) -> About<'static> {
    About {
        header: Header {
            position: status.position.known(),
            ..Header::default()
        },
        dialect: Dialect::Redis,
        compress: false,
        check_sum: true,
        incremental_sync: false,
        key_delay_us: 0,
        usage: &|_| Usage::None,
    }
}

/// Logs as a server writes them.
fn dated(files: Vec<Box<dyn Growing>>) -> Vec<Log> {
    let shards = files.len();
    let order = Arc::default();
    files
        .into_iter()
        .map(|file| Log::new(file, 0).dated(shards).numbered(&order))
        .collect()
}

/// Accepts everything.
struct Memory(Vec<u8>);

impl Output for Memory {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Life {
    fn shards(&self) -> usize {
        self.world.harness.shards.len()
    }

    fn with_set<T>(&self, work: impl FnOnce(&mut Set) -> T) -> T {
        work(
            self.status
                .log
                .lock_set()
                .as_mut()
                .expect("a life has a set"),
        )
    }

    fn record_offsets(&mut self) {
        let start = self.status.position.begin_files();
        for log in self.logs.iter_mut().flatten() {
            log.record_offsets(&self.status.position, start);
        }
    }

    /// Gives the current files a journal, if the policy asks for one.
    fn open_journal(&mut self) {
        if self.always {
            self.status.log.journal.open(self.logs.iter_mut().flatten());
        }
    }

    /// Commits the journal, which acknowledges all units.
    fn commit(&mut self) -> io::Result<()> {
        self.committer.commit()?;
        if self.always && self.complete {
            self.safe = self.moments.len() - 1;
        }
        Ok(())
    }

    fn update_logs(&mut self, random: &mut Random) -> io::Result<()> {
        self.committer
            .update_logs(random.below(2) == 0, random.below(2) == 0)?;
        if random.below(4) == 0 {
            self.committer.release_space()?;
        }
        Ok(())
    }

    /// Continues to write while the disk is often full.
    fn fill_disk(&mut self, random: &mut Random) -> io::Result<()> {
        self.commit()?;
        for _ in 0..random.below(6) {
            self.unit(random, false)?;
            self.disk.set_full(Some(random.next_u64()));
            let results = [self.commit(), self.update_logs(random)];
            self.disk.set_full(None);
            results
                .into_iter()
                .filter(|result| !result.as_ref().is_err_and(is_disk_full))
                .collect::<io::Result<()>>()?;
        }
        Ok(())
    }

    /// Without the journal: the disk refuses an append. The server then runs no further unit until its retries have succeeded, but
    /// rewrites go on.
    fn refuse_append(&mut self, random: &mut Random) -> io::Result<()> {
        let tolerate = |result: io::Result<()>| match result {
            Err(error) if is_disk_full(&error) => Ok(()),
            other => other,
        };
        self.disk.set_no_room(true);
        tolerate(self.unit(random, false))?;
        for _ in 0..random.below(8) {
            self.disk.set_no_room(random.below(3) == 0);
            match random.below(3) {
                0 => tolerate(self.retry_appends())?,
                _ => tolerate(self.rewrite(random))?,
            }
        }
        self.disk.set_no_room(false);
        self.retry_appends()
    }

    fn retry_appends(&mut self) -> io::Result<()> {
        let logs = self.logs.iter_mut().flatten();
        let results: Vec<_> = logs
            .filter(|log| log.has_unwritten())
            .map(|log| log.append(b"", None))
            .collect();
        results.into_iter().collect()
    }

    fn change_policy(&mut self) -> io::Result<()> {
        self.logs
            .iter_mut()
            .flatten()
            .for_each(Log::seal_for_journal);
        self.retry_appends()?;
        let (journal, Some(logs)) = (&self.status.log.journal, &mut self.logs) else {
            return Ok(());
        };
        self.epoch.clear();
        if !std::mem::replace(&mut self.always, true) {
            self.open_journal();
            return self.commit();
        }
        self.world.number += 1;
        assert!(
            self.writer
                .mark(self.world.number, &mut Vec::from_iter(logs.iter_mut()))
        );
        for (shard, log) in logs.iter_mut().enumerate() {
            log.append_to_journal((journal, shard), Commands::Borrowed(b""), None, false);
        }
        journal.close(CloseReason::PolicyChange);
        self.commit()?;
        self.logs.iter_mut().flatten().for_each(Log::leave_journal);
        self.always = false;
        Ok(())
    }

    /// The data of each shard, as a snapshot.
    fn bases(&self) -> Vec<Vec<u8>> {
        let shards = self.world.harness.shards.iter();
        shards
            .map(|shard| {
                let mut base = Memory(Vec::new());
                snapshot::write(&mut base, &[&shard.keyspace], &about(&self.status))
                    .expect("memory accepts everything");
                base.0
            })
            .collect()
    }

    fn begin(&mut self, needs_base: bool) -> io::Result<()> {
        let files = if needs_base {
            let mut rewrite = self.with_set(|set| set.begin_anew(self.shards()))?;
            for (path, content) in rewrite.bases.iter().zip(self.bases()) {
                let mut output = self.disk.create(path)?;
                output.append(&content)?;
                output.sync()?;
            }
            let files = std::mem::take(&mut rewrite.logs);
            self.with_set(|set| set.finish(rewrite))?;
            files
        } else {
            self.with_set(|set| set.begin(self.shards()))?
        };
        self.logs = Some(dated(files));
        self.record_offsets();
        self.complete = true;
        self.open_journal();
        Ok(())
    }

    /// With `may_commit`, a commit may fall between the parts of the unit.
    fn unit(&mut self, random: &mut Random, may_commit: bool) -> io::Result<()> {
        let mut lines = unit_commands(random);
        if random.below(8) == 0 {
            let letter = if random.below(2) == 0 { "\0" } else { "v" };
            let length = random.below(2000) as usize;
            lines.push(format!("SET s:long {}", letter.repeat(length)));
        }
        let pieces = self.world.unit(&lines);
        self.moments.push(self.world.content());
        self.status.position.add(1);
        let Some(logs) = &mut self.logs else {
            return Ok(());
        };
        let mut appended = Ok(());
        for (shard, (log, piece)) in logs.iter_mut().zip(&pieces).enumerate() {
            if !piece.is_empty() {
                self.dirty.insert(shard);
                log.on_streamed(Some(0));
                if !self.always {
                    appended = log.append(piece, None).and(appended);
                    continue;
                }
                let commands = match piece.len() < 1000 {
                    true => Commands::Borrowed(piece),
                    false => Commands::Owned(piece.clone()),
                };
                log.append_to_journal((&self.status.log.journal, shard), commands, None, false);
                if may_commit && random.below(6) == 0 {
                    self.committer.commit()?;
                }
            }
        }
        appended
    }

    /// Begins an epoch, or continues the one that was begun.
    fn epoch(&mut self, random: &mut Random) -> io::Result<()> {
        let Some(logs) = &mut self.logs else {
            return Ok(());
        };
        if self.epoch.is_empty() {
            let dirty = self.dirty.list(logs.len());
            let logs = (0..).zip(logs).filter(|(shard, _)| dirty.contains(shard));
            let mut logs: Vec<&mut Log> = logs.map(|(_, log)| log).collect();
            self.world.number += 1;
            if self.writer.mark(self.world.number, &mut logs) {
                dirty
                    .iter()
                    .for_each(|shard| self.dirty.remove(usize::from(*shard)));
                self.epoch_moment = self.moments.len() - 1;
            }
            self.epoch = logs
                .iter()
                .flat_map(|log| log.own_pending(Need::Synced))
                .collect();
            logs.iter_mut().try_for_each(|log| log.append(b"", None))?;
        }
        while !self.epoch.is_empty() && random.below(5) > 0 {
            let position = self
                .epoch
                .swap_remove(random.below(self.epoch.len() as u64) as usize);
            position.file.sync_now(position.to)?;
        }
        if self.epoch.is_empty() && self.complete {
            self.safe = self.safe.max(self.epoch_moment);
        }
        Ok(())
    }

    /// Begins, continues, completes or aborts a rewrite.
    fn rewrite(&mut self, random: &mut Random) -> io::Result<()> {
        let Some(mut at) = self.rewriting.take() else {
            let mut rewrite = match self.logs {
                Some(_) => self.with_set(|set| set.prepare())?,
                None => self.with_set(|set| set.begin_anew(self.shards()))?,
            };
            let files = std::mem::take(&mut rewrite.logs);
            self.writer = EpochWriter::default();
            let mut earlier_files = EarlierFiles::default();
            for log in self.logs.iter().flatten() {
                earlier_files.add(log);
                let count = REWRITES_AFTER_FAILED_APPENDS.get();
                REWRITES_AFTER_FAILED_APPENDS.set(count + u64::from(log.has_unwritten()));
            }
            match &mut self.logs {
                Some(logs) => logs
                    .iter_mut()
                    .zip(files)
                    .for_each(|(log, file)| log.switch_to(file)),
                None => {
                    self.logs = Some(dated(files));
                }
            }
            self.record_offsets();
            self.open_journal();
            for shard in &mut self.world.harness.shards {
                shard.effects.forget_db();
            }
            self.rewriting = Some(Rewriting {
                rewrite,
                contents: self.bases(),
                written: 0,
                cut: self.moments.len() - 1,
                earlier_files,
            });
            return Ok(());
        };
        if random.below(12) == 0 {
            self.with_set(|set| set.abandon(&at.rewrite));
        } else if let Some(content) = at.contents.get(at.written) {
            let mut output = self.disk.create(&at.rewrite.bases[at.written])?;
            let (one, other) = content.split_at(content.len() / 2);
            output.append(one)?;
            output.append(other)?;
            output.sync()?;
            at.written += 1;
            self.rewriting = Some(at);
        } else {
            self.commit()?;
            self.safe_if_finished = match self.always {
                true => self.moments.len() - 1, // including replies from before the files were complete
                false => self.safe.max(at.cut),
            };
            self.with_set(|set| set.finish(at.rewrite))?;
            at.earlier_files.mark_replaced();
            self.complete = true;
            self.safe = self.safe_if_finished;
        }
        Ok(())
    }

    fn save(&mut self, random: &mut Random) -> io::Result<()> {
        let path = self.directory.join("dump.rdb");
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let keyspaces: Vec<_> = (self.world.harness.shards.iter())
            .map(|shard| &shard.keyspace)
            .collect();
        if random.below(2) == 0 {
            snapshot::save(
                &mut Files::alone(disk, path),
                &[&keyspaces],
                &about(&self.status),
            )?;
        } else {
            let each: Vec<_> = keyspaces.chunks(1).collect();
            let number = 1000 + self.moments.len() as i64;
            let mut files = Files::set(disk, path, number, each.len());
            snapshot::save(&mut files, &each, &about(&self.status))?;
        }
        self.saved = self.moments.len() - 1;
        Ok(())
    }

    pub fn stop(&mut self) -> io::Result<()> {
        if self.always {
            if self.complete {
                self.status.log.journal.close(CloseReason::Shutdown);
            }
            return self.commit();
        }
        for log in self.logs.iter_mut().flatten() {
            for position in log.own_pending(Need::Synced) {
                position.file.sync_now(position.to)?;
            }
        }
        if self.complete {
            self.safe = self.moments.len() - 1;
            self.with_set(|set| set.end())?;
        }
        Ok(())
    }

    pub fn run(&mut self, needs_base: bool, late: bool, random: &mut Random) -> io::Result<()> {
        if !late {
            self.begin(needs_base)?;
        }
        for _ in 0..10 + random.below(60) {
            match random.below(16) {
                0 => self.save(random)?,
                1 | 2 => (0..=self.shards() / 5).try_for_each(|_| self.rewrite(random))?,
                3..7 if !self.always => self.epoch(random)?,
                3..6 => self.commit()?,
                6 => self.update_logs(random)?,
                7 if random.below(4) == 0 => self.change_policy()?,
                7 if self.always => self.fill_disk(random)?,
                7 => self.refuse_append(random)?,
                _ => self.unit(random, true)?,
            }
        }
        Ok(())
    }
}
