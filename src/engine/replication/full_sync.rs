//! Receives a full sync of the primary's data: prepares the shards for it, and replaces their data by it.
//!
//! The keys are stored beside the data (`Shard::incoming`) and replace it atomically, with all shards held. Until then the
//! shards either answer from the old data, or were emptied first, which saves memory.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;

use crate::keyspace::Keyspace;
use crate::mesh::message::CoreMessage;
use crate::persistence::status::Purpose;

use crate::engine::context::{Context, Held};
use crate::engine::core::Core;
use crate::engine::persistence::load::announce_loaded;
use crate::engine::persistence::log::Aof;
use crate::engine::persistence::rewrite::{Rewriting, end_logs};

impl Rewriting {
    /// Deletes all data, and what would be written of it: cancels running snapshots and ends the append-only files, which begin
    /// again when the copy is complete.
    fn flush_for_full_sync(&mut self, cx: &mut Context, aof: &mut Aof, held: &mut Held) {
        let status = cx.observatory.snapshots.clone();
        for purpose in [Purpose::Snapshot, Purpose::Rewrite, Purpose::Sync] {
            status.saves.cancel(purpose);
        }
        if self.give_up_cut() {
            status.log.rewrites.end(cx.clock.steady_ms(), false);
        }
        if status.log.on.load(Relaxed) {
            end_logs(cx, aof, held);
        }
        if let Some(shard) = held.first_mut() {
            shard.news.flushed(true);
        }
        for shard in held.iter_mut() {
            shard.news.flushed(false);
            shard.give_up_walk();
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
        let (status, beside) = (&self.cx.observatory.snapshots, !refuses);
        if self.cx.shard.is_none() && status.loading.load(Relaxed) {
            // A thread is reading files again (DEBUG RELOAD), and ends the LOADING state when it has finished.
            let message = CoreMessage::BeginCopy {
                empties,
                refuses,
                done,
            };
            self.cx.mail.defer(message);
            return;
        }
        match beside {
            true => status.loading_beside.store(true, Relaxed),
            false => status.loading.store(true, Relaxed),
        }
        self.announce_loading(beside);
        self.cx.begin_all_shards_task(move |core, held| {
            core.aof.flush_all(&mut core.cx, held);
            if empties {
                core.rewriting
                    .flush_for_full_sync(&mut core.cx, &mut core.aof, held);
            }
            for shard in held.iter_mut() {
                let databases = shard.keyspace.databases();
                let fresh = Keyspace::new(shard.index, core.cx.shards, databases);
                shard.incoming = Some(Box::new(fresh));
            }
            let _ = done.send(()); // the asker may have given up
        });
    }

    /// Refuses commands that need the data until all of it is there, or, with `beside`, only those that would disturb a copy
    /// that is loaded beside the data.
    pub(crate) fn refuse_while_loading(&mut self, beside: bool) {
        match beside {
            true => self.cx.gates.loading_beside = true,
            false => {
                self.cx.gates.loading = true;
                self.abandon_stalled();
            }
        }
        self.cx.update_expiry_mode();
    }
}

/// On the first core: the copy is complete, or was given up.
pub fn end_full_sync(cx: &mut Context, whole: bool, done: mpsc::Sender<()>) {
    cx.begin_all_shards_task(move |core, held| {
        core.aof.flush_all(&mut core.cx, held);
        if whole {
            core.rewriting
                .flush_for_full_sync(&mut core.cx, &mut core.aof, held);
        }
        for shard in held.iter_mut() {
            let Some(mut incoming) = shard.incoming.take() else {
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
        let status = core.cx.observatory.snapshots.clone();
        let was_loading = status.loading.swap(false, Relaxed);
        let was_beside = status.loading_beside.swap(false, Relaxed);
        if was_loading || was_beside {
            announce_loaded(&mut core.cx);
        }
        if whole {
            core.rewriting.switch_logs(&mut core.cx);
        }
        let _ = done.send(());
    });
}
