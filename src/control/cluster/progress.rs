//! Follows the position of a lossless node's data, and records it in the watermark (`recovery/watermark.rs`) on a worker thread.
//! No reply waits for that.
//!
//! After a restart, the position is that of the data that was loaded. The watermark adds only what the AOF does not record: the
//! pings of an idle group. For that it must never include a write that the AOF could lack unnoticed, so its position is older than
//! its measurement of the AOF.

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
    /// The position of the files at startup. It is the watermark's until they are loaded.
    loaded: DataPosition,
    /// The last position at which this process has produced or applied the stream.
    streamed: Option<DataPosition>,
    /// The position when the AOF was last measured.
    measured: DataPosition,
    /// The position at the last refresh, and at the one before. The watermark gets the latter.
    sampled: DataPosition,
    settled: DataPosition,
    refresh_ms: i64,
    is_loading: bool,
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
            measured: loaded,
            sampled: loaded,
            settled: loaded,
            refresh_ms: 0,
            is_loading: true,
        }
    }

    /// The thread that writes the watermark.
    pub fn worker(&self) -> &Pool {
        &self.worker
    }

    /// The position of the files at startup, as far as it is known.
    pub fn loaded(&self) -> DataPosition {
        self.loaded
    }

    /// Called once, when startup has loaded the files.
    fn on_files_loaded(&mut self, cx: &Context, cluster: &mut Cluster) {
        let status = &cx.server.persistence;
        let Position { epoch, offset, .. } = status.position.current();
        let in_files = DataPosition { epoch, offset };
        let is_damaged =
            status.log.had_lost_appends.load(Relaxed) || status.log.was_torn.load(Relaxed);
        self.loaded = match is_damaged {
            true => in_files,
            false => in_files.max(self.loaded),
        };
        self.sampled = self.loaded;
        self.settled = self.loaded;
        self.is_loading = false;
        let keys = status.keys_loaded.load(Relaxed);
        cluster.with_lossless(|lossless, _| lossless.on_files_loaded(self.loaded, keys));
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
        if self.is_loading && cx.server.persistence.startup_data() != StartupData::Loading {
            self.on_files_loaded(cx, cluster);
        }
        let streaming = replication.data_position();
        self.streamed = streaming.or(self.streamed);
        let position = match self.is_loading {
            true => DataPosition::LOADING,
            false => self.streamed.unwrap_or(self.loaded),
        };
        cluster.with_lossless(|lossless, cx| {
            lossless.compare_data(cx, position, self.streamed.is_none());
            lossless.compare_copies(cx, streaming);
        });

        let refreshes = now_ms >= self.refresh_ms;
        let is_due = (refreshes || position != self.measured) && self.worker.unfinished() == 0;
        if !is_due || self.is_loading || *proof == Proof::None || !cluster.is_lossless() {
            return;
        }
        if refreshes {
            self.refresh_ms = now_ms + REFRESH_MS;
            self.settled = std::mem::replace(&mut self.sampled, position);
        }
        self.measured = position;
        let settled = self.settled;
        let (config, boot_id) = (cx.config.clone(), self.boot_id.clone());
        let syncs = refreshes && *proof == Proof::SyncedAof;
        self.worker.submit(move || {
            // A rewrite can remove files while they are measured. The next update makes up for it.
            if let Err(error) = Watermark::advance(&config, &boot_id, settled, syncs) {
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
