//! Receives a full sync of the primary's data: prepares the shards for it, and replaces their data by it.
//!
//! The keys are stored beside the data (`Shard::staged`) and replace it atomically, with all shards held. Until then the
//! shards either answer from the old data, or were emptied first, which saves memory.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;

use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::{Shards, saving};
use slotwise_store::keyspace::Keyspace;
use slotwise_store::persistence::loading::Load;
use slotwise_store::persistence::status::Purpose;

use crate::context::{Context, Held, shard_refs};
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
            Purpose::SafetyCopy,
        ] {
            status.saves.cancel(purpose);
        }
        if self.give_up_cut() {
            status.log.abort_rewrite();
        }
        if status.log.on.load(Relaxed) {
            end_logs(cx, aof, held);
        }
        for shard in held.iter_mut() {
            shard.invalidate_all_keys();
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
                (core.cx.server.persistence.has_data_set).store(false, Relaxed);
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

/// On the first core: begins the safety copy. It cancels the snapshots that the full sync would cancel a moment later.
pub fn save_safety_copy(cx: &mut Context, done: mpsc::Sender<io::Result<()>>) {
    cx.begin_all_shards_task(move |core, held| {
        let saves = &core.cx.server.persistence.saves;
        for purpose in [Purpose::Snapshot, Purpose::Sync, Purpose::Backup] {
            saves.cancel(purpose);
        }
        if saves.under_way().is_none() {
            let mut shards = shard_refs(held);
            saving::begin_safety_copy(&mut Shards::new(&mut shards, core.cx.shards), done);
        }
    });
}

/// On the first core: the copy is complete, or was given up.
pub fn end_full_sync(cx: &mut Context, whole: bool, done: mpsc::Sender<()>) {
    cx.begin_task_despite_loading(move |core, held| {
        core.aof.flush_all(&mut core.cx, held);
        if whole {
            (core.cx.server.persistence.has_data_set).store(true, Relaxed);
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
