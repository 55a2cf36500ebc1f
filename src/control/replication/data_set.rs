//! Keeps the replication ID and offset true when the data set changes other than through the stream.
//!
//! The pair is a claim to have certain data: it earns a partial resync, and through that a place in the in-sync set. Whatever
//! empties or replaces the data set must therefore adopt the history of the new data, or discard the old one.

use std::sync::mpsc;

use crate::context::Context;
use crate::replication::Replication;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::replication::{Backlog, Replid, Streaming};
use slotwise_store::persistence::position::Position;

impl Replication {
    /// The data set matches no known offset. Neither this server nor its replicas can continue with a partial resync.
    pub(super) fn discard_history(&mut self, cx: &mut Context) {
        self.stream.history.break_off(cx.new_replid());
        self.stream.is_unknown = true;
        self.upstream.cached_db = None;
        self.replicas
            .drop_replicas(cx, &mut self.stream, &self.upstream);
    }

    /// This replica has loaded a snapshot that was taken at `offset` of history `id`, with database `db` selected.
    pub(super) fn adopt_history(&mut self, id: Replid, offset: u64, db: u32) {
        self.stream.history.break_off(id);
        self.stream.history.offset = offset;
        self.stream.backlog = Some(Backlog::new(offset + 1));
        self.upstream.cached_db = Some(db);
        self.upstream.tracker.adopt(id, offset);
    }

    /// Deletes all keys of a replica that is being reset.
    pub fn drop_all_keys(&mut self, cx: &mut Context) {
        cx.tell_core(0, CoreMessage::DropAllKeys);
        self.discard_history(cx);
        self.upstream.drop_keys_when_unlinked();
    }

    /// In a cluster, when startup has loaded the files: returns their position. With `keeps_offset`, this node's offset continues
    /// from theirs, so that the offsets of a group rank its copies.
    pub fn continue_from_files(&mut self, cx: &mut Context, keeps_offset: bool) -> Position {
        let tracker = cx.server.persistence.position.clone();
        let loaded = tracker.current();
        if keeps_offset && self.stream.backlog.is_none() {
            self.stream.history.offset = loaded.offset;
        }
        if !self.upstream.is_replica() && self.replicas.count() == 0 {
            self.stream.history.id = cx.new_replid();
        }
        (self.stream.tracker, self.stream.is_unknown) = (Some(tracker), false);
        loaded
    }

    /// Takes over the history of the snapshot that was loaded at start. `begun` is notified when the stream has begun,
    /// or dropped if there is nothing to wait for.
    pub fn restore_history(
        &mut self,
        cx: &Context,
        (id, offset, db): (Replid, u64, u32),
        ends: Backlog,
        begun: mpsc::Sender<()>,
    ) {
        assert!(
            self.upstream.link.is_none(),
            "no link begins during startup"
        );
        if self.upstream.is_replica() {
            self.adopt_history(id, offset, db);
        } else {
            let history = &mut self.stream.history;
            // Replicas that followed that history can continue under the new replication id.
            history.previous = Some((id, offset + 1));
            let backlog = ends.behind(offset);
            history.offset = backlog.next() - 1;
            self.stream.backlog = Some(backlog);
            // The stream must hold what is written from the first command on, for these replicas.
            let cut = self.stream.cut_stream(cx, Streaming::On, None);
            self.replicas.full_syncs.beginning = Some((cut, begun));
            self.replicas.report_due = true;
        }
    }
}
