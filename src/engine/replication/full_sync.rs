//! Receives a full sync of the primary's data: prepares the shards for it, and replaces their data by it.
//!
//! The keys are stored beside the data (`Shard::staged`) and replace it atomically, with all shards held. Until then the
//! shards either answer from the old data, or were emptied first, which saves memory.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;

use slotwise_shard::mesh::message::CoreMessage;
use slotwise_store::keyspace::Keyspace;
use slotwise_store::persistence::loading::Load;
use slotwise_store::persistence::status::Purpose;

use crate::context::{Context, Held};
use crate::core::Core;
use crate::persistence::log::Aof;
use crate::persistence::rewrite::{Rewriting, end_logs};

impl Rewriting {
    /// Deletes all data, and what would be written of it: cancels running snapshots and ends the append-only files, which begin
    /// again when the copy is complete.
    fn flush_for_full_sync(&mut self, cx: &mut Context, aof: &mut Aof, held: &mut Held) {
        let status = cx.server.persistence.clone();
        for purpose in [
            Purpose::Snapshot,
            Purpose::Rewrite,
            Purpose::Sync,
            Purpose::Backup,
        ] {
            status.saves.cancel(purpose);
        }
        if self.give_up_cut() {
            status.log.abort_rewrite();
        }
        if status.log.on.load(Relaxed) {
            end_logs(cx, aof, held);
        }
        if let Some(shard) = held.first_mut() {
            shard.pushes.flushed(true);
        }
        for shard in held.iter_mut() {
            shard.pushes.flushed(false);
            shard.abort_snapshot_scan();
            shard.keyspace.intents.clear();
            for db in 0..shard.keyspace.databases() {
                shard.touch_watched_keys_of(db);
                shard.flush_db(db);
                shard.blocked.signal_db(db);
            }
        }
    }
}

impl Core {
    /// On the first core: prepares for a full sync.
    pub(crate) fn begin_full_sync(&mut self, empties: bool, refuses: bool, done: mpsc::Sender<()>) {
        let loading = &self.cx.server.persistence.loading;
        let load = match refuses {
            true => Load::FullSync,
            false => Load::AsyncFullSync,
        };
        if !loading.try_begin(load) {
            // No link exists during startup, and only one link loads at a time.
            assert!(self.cx.shard.is_none(), "a reload holds all shards");
            let message = CoreMessage::BeginCopy {
                empties,
                refuses,
                done,
            };
            self.cx.mail.defer(message);
            return;
        }
        self.announce_loading();
        self.cx.begin_task_despite_loading(move |core, held| {
            core.aof.flush_all(&mut core.cx, held);
            if empties {
                core.rewriting
                    .flush_for_full_sync(&mut core.cx, &mut core.aof, held);
            }
            for shard in held.iter_mut() {
                let databases = shard.keyspace.databases();
                let fresh = Keyspace::new(shard.index, core.cx.shards, databases);
                shard.staged = Some(Box::new(fresh));
            }
            let _ = done.send(()); // the asker may have given up
        });
    }
}

/// On the first core: the copy is complete, or was given up.
pub fn end_full_sync(cx: &mut Context, whole: bool, done: mpsc::Sender<()>) {
    cx.begin_task_despite_loading(move |core, held| {
        core.aof.flush_all(&mut core.cx, held);
        if whole {
            core.rewriting
                .flush_for_full_sync(&mut core.cx, &mut core.aof, held);
        }
        for shard in held.iter_mut() {
            let Some(mut incoming) = shard.staged.take() else {
                continue;
            };
            if whole {
                shard.set_keyspace(*incoming);
                for db in 0..shard.keyspace.databases() {
                    shard.touch_watched_keys_of(db);
                    shard.blocked.signal_db(db);
                }
                continue;
            }
            for db in 0..incoming.databases() {
                let content = incoming.take_db(db);
                shard.discard_db(content);
            }
        }
        let loading = &core.cx.server.persistence.loading;
        loading.end(match loading.is_async() {
            true => Load::AsyncFullSync,
            false => Load::FullSync,
        });
        core.cx.announce_loading();
        if whole {
            core.rewriting.switch_logs(&mut core.cx);
        }
        let _ = done.send(());
    });
}
