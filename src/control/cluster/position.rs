//! Tells the files the [position](slotwise_store::persistence::position) of this node's data, and continues from theirs after a restart.

use std::sync::atomic::Ordering::Relaxed;

use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::Cluster;
use slotwise_foundation::base::pool::Pool;
use slotwise_recovery::choice::Places;
use slotwise_recovery::markers;
use slotwise_store::persistence::loading::StartupData;
use slotwise_store::persistence::position::Position;

/// See the module documentation.
#[derive(Default)]
pub(super) struct Positions {
    /// The position of the data; `None` until startup has loaded it.
    last: Option<Position>,
    /// The bytes that the shards had counted at the last update.
    counted: i64,
    /// This process has served as a primary, or has followed one.
    has_advanced: bool,
    /// What the markers of the AOF were last set to say.
    is_aof_complete: Option<bool>,
}

impl Positions {
    /// The position as of the last update.
    pub fn last(&self) -> Position {
        self.last.unwrap_or_default()
    }

    /// Whether the data is only what a node without persistence has found on disk: the file of its last full sync, of any age.
    pub fn is_leftover(&self, cx: &Context, cluster: &Cluster) -> bool {
        let is_persistent = cx.config.appendonly || !cx.config.save.is_empty();
        !(is_persistent || self.has_advanced || cluster.is_lossless())
    }

    /// Called in every turn, before the state machine observes replication.
    pub fn update(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        cluster: &Cluster,
        startup: StartupData,
    ) {
        if startup == StartupData::Loading {
            return;
        }
        let last = match self.last {
            // The data of a replica has been dropped or has diverged.
            Some(_) if std::mem::take(&mut replication.stream.is_unknown) => Position::default(),
            Some(last) => last,
            None => replication.continue_from_files(cx, !cluster.is_lossless()),
        };
        let (tracker, stream) = (&cx.server.persistence.position, &mut replication.stream);
        let counted = stream.merged_count().unwrap_or_else(|| tracker.counted());
        let growth = counted - std::mem::replace(&mut self.counted, counted);
        let is_primary = !replication.upstream.is_replica();
        let is_current = match is_primary {
            true => !cx.may_be_stale && !cluster.may_be_stale(),
            false => replication.upstream.is_at_known_offset(),
        };
        // Without a stream, writes would leave the offset equal to that of an absent replica.
        if is_primary && is_current && stream.backlog.is_none() && !stream.is_streaming() {
            stream.history.offset += growth.max(0) as u64;
        }
        let (id, offset) = (Some(*stream.history.id.as_bytes()), stream.history.offset);
        let epoch = match replication.data_position() {
            _ if !is_current => None,
            _ if !cluster.is_lossless() => Some(0),
            Some(position) => Some(position.epoch),
            None => (last.id == id).then_some(last.epoch),
        };
        let position = match epoch {
            _ if cx.has_diverged() => Position::default(),
            Some(epoch) => Position { id, epoch, offset },
            None => last,
        };
        self.has_advanced |= is_current;
        self.last = Some(position);
        tracker.set(position, counted);
    }

    /// Called ten times a second. Once this node has compared its data with its replicas', the AOF is marked only while it lacks writes.
    pub fn tick(&mut self, cx: &Context, cluster: &Cluster, worker: &Pool) {
        let log = &cx.server.persistence.log;
        let manifest = Places::of(&cx.config).manifest();
        let marker = &log.incomplete_marker;
        marker.set_path(markers::incomplete_marker(&manifest));
        if cluster.observed().startup == StartupData::Loading
            || cx.may_be_stale
            || cluster.may_be_stale()
        {
            return;
        }
        // An append may have failed and been repeated since the last tick.
        if marker.take_created() {
            self.is_aof_complete.take_if(|is_complete| *is_complete);
        }
        let is_complete = log.complete.load(Relaxed) && log.trouble().is_none();
        if self.is_aof_complete.replace(is_complete) == Some(is_complete) {
            return;
        }
        let status = cx.server.persistence.clone();
        worker.submit(move || match is_complete {
            true => {
                markers::remove(&manifest);
                if status.log.trouble().is_some() {
                    status.log.incomplete_marker.create(); // an append has failed meanwhile
                }
            }
            false if manifest.exists() => markers::mark_incomplete(&manifest),
            false => {}
        });
    }
}
