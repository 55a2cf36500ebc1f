//! BACKUP (Redis 8.10): a snapshot and the writes after it, in the layout of Redis's AOF.
//!
//! The data comes from replication. The backup connects as a replica over a socket pair, and a worker writes what it receives
//! (`recorder.rs`). The worker runs one job at a time, so a reply that is queued behind the recording sees its outcome.

mod recorder;

use std::io;
use std::os::fd::IntoRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use super::context::Context;
use super::replication::Replication;
use slotwise_foundation::base::clock::{steady_ms, unix_ms};
use slotwise_foundation::base::pool::{Fallback, Pool};
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::mesh::control_message::{BackupOrder, Candidate};
use slotwise_shard::mesh::message::{Accepted, CoreAnswer, CoreMessage};
use slotwise_shard::replication::{PeerFacts, SyncRequest};
use slotwise_store::persistence::backup::{BackupFiles, BackupState, BackupStatus};

use recorder::{Ending, Recorder};

type Asker = (u16, u64);

/// The control core's part of BACKUP.
#[derive(Default)]
pub(super) struct Backup {
    /// Started by the first request.
    worker: Option<Pool>,
    ending: Arc<Ending>,
}

impl Backup {
    /// Carries out a subcommand. The worker replies, unless the request is refused.
    pub fn order(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        asker: Asker,
        order: BackupOrder,
    ) {
        let state = cx.server.persistence.backup().state;
        let result =
            self.worker()
                .map_err(ErrorReply::backup_failed)
                .and_then(|worker| match order {
                    BackupOrder::Start | BackupOrder::Cleanup if state.is_running() => {
                        Err(ErrorReply::BACKUP_RUNNING)
                    }
                    BackupOrder::Start | BackupOrder::Cleanup
                        if cx.config.backupdirname == cx.config.appenddirname =>
                    {
                        Err(ErrorReply::BACKUP_DIRECTORY)
                    }
                    BackupOrder::Start | BackupOrder::Seal
                        if replication.upstream.is_replica() && !cx.config.replica_read_only =>
                    {
                        Err(ErrorReply::BACKUP_OF_WRITABLE_REPLICA)
                    }
                    BackupOrder::Start if state == BackupState::Sealed => {
                        Err(ErrorReply::BACKUP_EXISTS)
                    }
                    BackupOrder::Seal if state != BackupState::Incrementing => {
                        Err(ErrorReply::NO_BACKUP_TO_SEAL)
                    }
                    BackupOrder::Abort if !state.is_running() => Err(ErrorReply::NO_BACKUP),
                    BackupOrder::Start => self
                        .start(cx, replication, &worker, asker)
                        .map_err(ErrorReply::backup_failed),
                    BackupOrder::Seal => {
                        replication.drain_stream(cx);
                        let merged = replication.stream.history.offset;
                        let applied = replication.upstream.applied_offset().unwrap_or(0);
                        self.ending.seal_at(merged.max(applied));
                        self.reply_at_end(cx, &worker, asker, true);
                        Ok(())
                    }
                    BackupOrder::Abort => {
                        self.ending.abort();
                        self.reply_at_end(cx, &worker, asker, false);
                        Ok(())
                    }
                    BackupOrder::Cleanup => {
                        let (files, reply) = (forget(cx), replier(cx, asker));
                        worker.submit(move || {
                            reply(files.remove().map_err(ErrorReply::backup_failed))
                        });
                        Ok(())
                    }
                });
        if result.is_err() {
            replier(cx, asker)(result);
        }
    }

    /// Deletes a sealed backup that is older than `backup-sealed-ttl`.
    pub fn expire(&self, cx: &Context) {
        let (Some(worker), ttl_s @ 1..) = (&self.worker, cx.config.backup_sealed_ttl_s) else {
            return;
        };
        let status = cx.server.persistence.backup().clone();
        if status.state == BackupState::Sealed && (unix_ms() - status.end_ms) / 1000 >= ttl_s {
            let files = forget(cx);
            worker.submit(move || {
                if let Err(error) = files.remove() {
                    log::warn!("Can't delete the expired backup: {error}");
                }
            });
        }
    }

    fn worker(&mut self) -> io::Result<Pool> {
        if let Some(worker) = &self.worker {
            return Ok(worker.clone());
        }
        let worker = Pool::new("backup", 1, Duration::from_secs(60), Fallback::Cancel);
        worker.keep_one_thread()?;
        Ok(self.worker.insert(worker).clone())
    }

    fn start(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        worker: &Pool,
        asker: Asker,
    ) -> io::Result<()> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        self.ending = Arc::default();
        let files = BackupFiles::of(&cx.config);
        let recorder = Recorder::new(
            theirs,
            files.clone(),
            self.ending.clone(),
            cx.server.clone(),
        )?;
        *cx.server.persistence.backup() = BackupStatus {
            state: BackupState::Pending,
            start_ms: unix_ms(),
            files: Some(files),
            ..BackupStatus::default()
        };
        let reply = replier(cx, asker);
        worker.submit(move || recorder.run(reply));
        let candidate = Candidate {
            connection: Accepted {
                fd: ours.into_raw_fd(),
                client: cx.next_client_id(),
                peer: "backup:0".to_owned(),
                local: "backup:0".to_owned(),
                unix: true,
                tls: None,
            },
            facts: PeerFacts {
                takes_marked: true,
                is_local_backup: true,
                ..PeerFacts::default()
            },
            request: SyncRequest::Legacy,
            input: Vec::new(),
            created_ms: steady_ms(),
            name: b"backup".to_vec(),
            user: cx.users.default_user().clone(),
            db: 0,
            resp3: false,
        };
        replication.on_candidate(cx, candidate);
        Ok(())
    }

    /// Replies to SEAL or ABORT when the recording has ended.
    fn reply_at_end(&self, cx: &Context, worker: &Pool, asker: Asker, seals: bool) {
        let (ending, reply) = (self.ending.clone(), replier(cx, asker));
        worker.submit(move || {
            reply(match (ending.error.get(), seals) {
                (Some(error), true) => Err(ErrorReply::backup_failed(error)),
                (None, false) => Err(ErrorReply::NO_BACKUP),
                _ => Ok(()),
            })
        });
    }
}

/// Returns to the idle state. Returns the files of the last backup, which may be from before a restart.
fn forget(cx: &Context) -> BackupFiles {
    let status = std::mem::take(&mut *cx.server.persistence.backup());
    status.files.unwrap_or_else(|| BackupFiles::of(&cx.config))
}

/// A function that answers a data core from any thread.
fn replier(
    cx: &Context,
    (core, ticket): Asker,
) -> impl FnOnce(Result<(), ErrorReply>) + Send + use<> {
    let links = cx.links.clone();
    move |result| {
        let failed = |error: ErrorReply| CoreAnswer::Failed(error.as_bytes().to_vec());
        let answer = result.map_or_else(failed, |()| CoreAnswer::Done);
        let core = links.core(core.into());
        core.mail(CoreMessage::Answer { ticket, answer });
        core.wake_by_event();
    }
}
