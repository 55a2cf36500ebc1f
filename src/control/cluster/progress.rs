//! Follows the position of a lossless node's data, and records it in the watermark (`recovery/watermark.rs`) on a worker thread.
//! No reply waits for that.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::Cluster;
use slotwise_cluster::lossless::file::Proof;
use slotwise_cluster::lossless::policy::DataPosition;
use slotwise_foundation::base::pool::Pool;
use slotwise_foundation::config::Config;
use slotwise_recovery::watermark::Watermark;
use slotwise_store::persistence::loading::StartupData;
use slotwise_store::persistence::position::Position;

/// The interval at which the watermark is updated without new writes, and synced under `appendfsync always`.
const REFRESH_MS: i64 = 500;
/// How long a shutdown waits for a running update.
const FINISH_WAIT: Duration = Duration::from_secs(1);

/// See the module documentation.
pub(super) struct Progress {
    worker: Pool,
    boot_id: String,
    /// The position of the files at startup.
    loaded: DataPosition,
    /// The last position at which this process has produced or applied the stream.
    streamed: Option<DataPosition>,
    recorded: DataPosition,
    refresh_ms: i64,
    /// The state machine knows what startup has loaded.
    has_reported_load: bool,
}

impl Progress {
    /// Reads the watermark. Called at startup.
    pub fn new(config: &Config, boot_id: &str) -> Self {
        let loaded = Watermark::read(config, boot_id).position;
        Progress {
            worker: Pool::serial("watermark"),
            boot_id: boot_id.to_owned(),
            loaded,
            streamed: None,
            recorded: loaded,
            refresh_ms: 0,
            has_reported_load: false,
        }
    }

    /// The thread that writes the watermark.
    pub fn worker(&self) -> &Pool {
        &self.worker
    }

    /// The position of the files at startup, if they are intact.
    pub fn loaded(&self) -> DataPosition {
        self.loaded
    }

    /// Tells the state machine how new this node's copy is.
    fn describe_copy(&mut self, cx: &Context, replication: &Replication, cluster: &mut Cluster) {
        let status = &cx.server.persistence;
        let startup = status.startup_data();
        if startup != StartupData::Loading && !std::mem::replace(&mut self.has_reported_load, true)
        {
            let Position { epoch, offset, .. } = status.position.current();
            let keys = status.keys_loaded.load(Relaxed);
            cluster.with_lossless(|it, _| it.on_files_loaded(DataPosition { epoch, offset }, keys));
        }
        let streamed = replication.data_position();
        cluster.with_lossless(|it, cx| it.compare_copies(cx, streamed));
    }

    /// Reports the position to the state machine, and records it if the AOF is complete.
    pub fn tick(
        &mut self,
        cx: &Context,
        replication: &Replication,
        cluster: &mut Cluster,
        proof: &Proof,
        now_ms: i64,
    ) {
        // A crash is the usual cause of an incomplete log, but not the only one, so members with intact files go first.
        if cx.server.persistence.log.was_truncated.load(Relaxed) {
            self.loaded = DataPosition::default();
        }
        self.streamed = replication.data_position().or(self.streamed);
        let position = self.streamed.unwrap_or(self.loaded);
        cluster.with_lossless(|it, cx| it.compare_data(cx, position, self.streamed.is_none()));
        self.describe_copy(cx, replication, cluster);

        let refreshes = now_ms >= self.refresh_ms;
        let is_due = (refreshes || position != self.recorded) && self.worker.unfinished() == 0;
        if !is_due || *proof == Proof::None || !cluster.is_lossless() {
            return;
        }
        if refreshes {
            self.refresh_ms = now_ms + REFRESH_MS;
        }
        self.recorded = position;
        let (config, boot_id) = (cx.config.clone(), self.boot_id.clone());
        let syncs = refreshes && *proof == Proof::SyncedAof;
        self.worker.submit(move || {
            // A rewrite can remove files while they are measured. The next update makes up for it.
            if let Err(error) = Watermark::advance(&config, &boot_id, position, syncs) {
                log::debug!("Can't update the watermark: {error}");
            }
        });
    }

    /// At shutdown: waits for a running update, and returns the last position.
    pub fn finish(&self, replication: &Replication) -> DataPosition {
        self.worker.wait(FINISH_WAIT);
        replication
            .data_position()
            .or(self.streamed)
            .unwrap_or(self.loaded)
    }
}
