//! Tracks which history a replica's data belong to, so that it can tell whether a full sync loses them.
//!
//! A snapshot names its history, but an AOF does not. So a replica with an AOF also keeps the replication ID in a file beside the manifest.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use crate::context::Context;
use crate::replication::Replication;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;
use slotwise_shard::replication::Replid;
use slotwise_shard::replication::provenance::{ChosenBy, Lineage};

/// The first line of the file. The second one is the replication ID.
const HEADER: &str = "slotwise-followed 1\n";

/// See the module documentation.
#[derive(Default)]
pub(in crate::replication) struct LineageTracker {
    pub lineage: Lineage,
    /// The number of changes of all shards when it was last read.
    changes: u64,
    /// The ID in the file.
    recorded: Option<Replid>,
}

impl LineageTracker {
    /// At startup: reads the file.
    pub fn restore(config: &Config) -> Self {
        let content = fs::read_to_string(path(config)).unwrap_or_default();
        let id = content.strip_prefix(HEADER).map(str::trim_end);
        let recorded = id.and_then(|id| Replid::parse(id.as_bytes()));
        let lineage = Lineage {
            history: recorded.filter(|_| config.appendonly),
            ..Lineage::default()
        };
        LineageTracker {
            lineage,
            changes: 0,
            recorded,
        }
    }

    /// The data are those of history `id` at `offset`.
    pub fn adopt(&mut self, id: Replid, offset: u64) {
        self.lineage.history = Some(id);
        self.lineage.changed_until = Some(offset);
        self.lineage.unchanged_since = None;
    }

    /// The link has come up at `offset` of history `id`.
    pub fn on_linked(&mut self, cx: &Context, id: Replid, offset: u64) {
        // A partial sync with a primary that has restarted continues the same data under a new ID.
        let current = self.lineage.history.zip(self.lineage.changed_until);
        let unchanged_since = self
            .lineage
            .unchanged_since
            .or(current.filter(|(history, _)| *history != id));
        self.adopt(id, offset);
        self.lineage.unchanged_since = unchanged_since;
        self.lineage.chosen_by = ChosenBy::Nobody;
        self.lineage.linked_ms = Some(steady_ms());
        self.record(cx);
    }

    /// Updates the file if it is out of date. Without it, the replica only judges the next sync after a restart less precisely.
    fn record(&mut self, cx: &Context) {
        let id = self.lineage.history.filter(|_| cx.config.appendonly);
        if std::mem::replace(&mut self.recorded, id) == id {
            return;
        }
        let path = path(&cx.config);
        cx.files.submit(move || {
            let outcome = match id {
                Some(id) => sys::replace_file(&path, format!("{HEADER}{id}\n").as_bytes()),
                None => fs::remove_file(&path),
            };
            if let Err(error) = outcome {
                log::debug!("Can't update {}: {error}", path.display());
            }
        });
    }
}

impl Replication {
    /// Notes whether the data have changed. Called ten times a second, and before an attempt to connect.
    pub(in crate::replication) fn track_lineage(&mut self, cx: &Context) {
        let is_replica = self.upstream.is_replica();
        let tracker = &mut self.upstream.tracker;
        if !is_replica {
            // The configuration file of a promoted replica may still name its old primary.
            let own = self.stream.history.id;
            tracker.lineage.history = tracker.lineage.history.and(Some(own));
            tracker.lineage.changed_until = None;
            tracker.lineage.unchanged_since = None;
        } else if let Some(changed_until) = &mut tracker.lineage.changed_until {
            let changes = cx.server.observatory.sum(|core| core.changes.get());
            if std::mem::replace(&mut tracker.changes, changes) != changes {
                // The offset of this core may lag behind the changes, but the received offset cannot.
                let link = self.upstream.link.as_ref();
                let received = link.map_or(0, |link| link.received.load(Relaxed));
                *changed_until = received.max(self.stream.history.offset);
                tracker.lineage.unchanged_since = None;
            }
        }
        tracker.record(cx);
    }
}

fn path(config: &Config) -> PathBuf {
    let directory = config.dir.join(&config.appenddirname);
    let mut path = directory.join(&config.appendfilename).into_os_string();
    path.push(".followed");
    path.into()
}
