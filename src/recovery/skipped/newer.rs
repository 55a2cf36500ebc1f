//! Refuses a start that would serve the older of the server's own two data sets, the AOF and the snapshot.
//!
//! Clocks jump and copies change file times, so only what the server has recorded proves the order:
//!
//! - The manifest lists the snapshots that the AOF supersedes (`persistence/aof/taken.rs`). The AOF is at least as new as these.
//! - An AOF that begins after a snapshot always lists it. So an unlisted snapshot that was saved without an AOF is at least as new as the AOF.
//!
//! The two can still be equal, as they are after a clean shutdown. So before a refusal, both are loaded in turn and compared. That
//! only happens when `appendonly` is not what it was when the files were last written.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotwise_commands::digest_of;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::config::Config;
use slotwise_script::Scripts;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::hold::is_held;
use slotwise_store::persistence::aof::manifest::Manifest;
use slotwise_store::persistence::aof::set::newest;
use slotwise_store::persistence::aof::taken;
use slotwise_store::persistence::file::RealDisk;
use slotwise_store::persistence::parts::{self, Origin};
use slotwise_store::tier::Tiers;

use crate::choice::{Foreign, Places, own_manifest};
use crate::{Recovered, foreign, functions, read_again};

/// The AOF and the snapshot of one server.
pub(super) struct DataSets<'a> {
    config: &'a Arc<Config>,
    /// They take the values that do not fit into memory during a comparison.
    tiers: &'a Arc<Tiers>,
    places: Places,
    manifest: Manifest,
    /// The files of the snapshot; empty if there is none.
    snapshot: Vec<PathBuf>,
}

/// What a data set holds, in a form that can be compared.
#[derive(PartialEq, Eq)]
struct Content {
    keys: u64,
    digest: String,
    libraries: Vec<Vec<u8>>,
}

impl Content {
    fn of(recovered: &Recovered) -> Option<Content> {
        let scripts = Arc::new(Scripts::default());
        functions::apply(&recovered.functions, &scripts).ok()?;
        let mut libraries: Vec<Vec<u8>> = scripts.libraries().codes().map(<[u8]>::to_vec).collect();
        libraries.cold_sort();
        let keyspace = &recovered.keyspaces[0];
        let databases = 0..keyspace.databases();
        Some(Content {
            keys: databases.map(|db| keyspace.db(db).keys() as u64).sum(),
            digest: digest_of(&[keyspace]).ok()?,
            libraries,
        })
    }

    fn is_empty(&self) -> bool {
        self.keys == 0 && self.libraries.is_empty()
    }
}

impl<'a> DataSets<'a> {
    /// Returns `None` if the server has no complete AOF, or if it is unclear which files belong to either data set.
    pub fn find(config: &'a Arc<Config>, tiers: &'a Arc<Tiers>) -> Option<Self> {
        let places = Places::of(config);
        let manifest = own_manifest(&places.manifest()).ok()??;
        if manifest.generations.is_empty() {
            return None;
        }
        let manifest = newest(&places.logs(), &places.log_name, manifest).ok()?;
        let snapshot = match places.snapshot.is_empty() {
            true => Vec::new(),
            false => parts::find(&RealDisk, &places.snapshot_file()).ok()?,
        };
        Some(DataSets {
            config,
            tiers,
            places,
            manifest,
            snapshot,
        })
    }

    /// For a server with `appendonly no`: an error if the AOF has changes that the snapshot lacks.
    pub fn check_aof_is_not_newer(&self) -> Result<(), String> {
        let supersedes_snapshot = self.snapshot.iter().all(|file| self.is_superseded(file));
        if !supersedes_snapshot || self.is_aof_of_another_server() {
            return Ok(());
        }
        let Some(aof) = self.load_aof() else {
            return Ok(());
        };
        let is_newer = match self.snapshot.is_empty() {
            true => !aof.is_empty(),
            false => self.load_snapshot().is_some_and(|snapshot| snapshot != aof),
        };
        if !is_newer {
            return Ok(());
        }
        Err(format!(
            "There are two data sets, and 'appendonly no' would skip the newer one: the AOF in '{aof}' has writes that no snapshot \
             has. To keep them, start with 'appendonly yes'. To discard them, move the directory '{aof}' away and start again.",
            aof = self.places.logs().display()
        ))
    }

    /// For a server with `appendonly yes`: an error if the snapshot has changes that the AOF lacks.
    pub fn check_snapshot_is_not_newer(&self) -> Result<(), String> {
        let follows_aof = |file: &PathBuf| {
            Origin::of(&RealDisk, file).aof_enabled == Some(false) && !self.is_superseded(file)
        };
        if self.snapshot.is_empty() || !self.snapshot.iter().all(follows_aof) {
            return Ok(());
        }
        // An empty snapshot has nothing to lose. It is what a fresh installation leaves before an AOF is copied there.
        let Some(snapshot) = self.load_snapshot().filter(|content| !content.is_empty()) else {
            return Ok(());
        };
        if self.load_aof().is_none_or(|aof| aof == snapshot) {
            return Ok(());
        }
        let names = self
            .snapshot
            .iter()
            .map(|file| format!("'{}'", file.display()));
        Err(format!(
            "There are two data sets, and 'appendonly yes' would skip the newer one: the snapshot was saved after the AOF in '{aof}' \
             had ended, and has other data. To keep the snapshot's data, start with 'appendonly no', and then run CONFIG SET \
             appendonly yes. To discard it and load the AOF, move {snapshot} away and start again.",
            aof = self.places.logs().display(),
            snapshot = names.collect::<Vec<_>>().join(", ")
        ))
    }

    fn is_superseded(&self, file: &Path) -> bool {
        let name = taken::name_below(&self.places.dir, file);
        taken::is_known(&self.manifest.taken, file, &name)
    }

    /// Servers may share a directory. One without an AOF then has no reason to choose an `appendfilename` of its own.
    fn is_aof_of_another_server(&self) -> bool {
        let has_other_snapshot = self.manifest.taken.iter().any(|taken| {
            let name = parts::configured_name(Path::new(&taken.name));
            let is_redis_aof =
                name.starts_with(&self.places.log_directory) || taken.name == self.places.log_name;
            !is_redis_aof && name != Path::new(&self.places.snapshot)
        });
        self.snapshot.is_empty() && has_other_snapshot
            || is_held(&self.places.logs(), &self.places.log_name)
    }

    /// Returns `None` if the AOF cannot be read, which proves nothing.
    fn load_aof(&self) -> Option<Content> {
        log::info!("Reading the AOF to check that no newer data is skipped");
        let manifest = self.manifest.clone();
        let recovered = read_again(
            &self.places.logs(),
            manifest,
            self.config,
            1,
            &self.status(),
        );
        Content::of(&recovered.ok()?)
    }

    /// The same for the snapshot. Its expired keys are kept, as those of the AOF are.
    fn load_snapshot(&self) -> Option<Content> {
        log::info!("Reading the snapshot to check that no newer data is skipped");
        let files = Foreign {
            files: self.snapshot.clone(),
            is_snapshot: true,
            is_for_tool: true,
            ..Foreign::default()
        };
        Content::of(&foreign::recover(&files, self.config, 1, &self.status()).ok()?)
    }

    /// A load records its findings in a status. Those of a comparison must not reach the server's.
    fn status(&self) -> Status {
        let mut status = Status::default();
        status.tiers = self.tiers.clone();
        status
    }
}
