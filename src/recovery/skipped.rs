//! Reports the data files that startup does not load, and protects the snapshots among them from the next save.
//!
//! As in Redis, `appendonly` decides between the AOF and the snapshot. The other one may be a restored backup, or hold later
//! writes, so it is never skipped silently. If it is known to be newer, the start is refused (`skipped/newer.rs`).

mod newer;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotwise_foundation::config::Config;
use slotwise_store::persistence::aof::manifest::Taken;
use slotwise_store::persistence::aof::taken;
use slotwise_store::persistence::{guard, parts};
use slotwise_store::tier::Tiers;

use super::choice::{Choice, Places, own_manifest};

/// The snapshot files present at startup.
#[derive(Debug, Default)]
pub struct Skipped {
    /// Their configured name.
    path: PathBuf,
    /// Those with data that may be in no loaded file.
    unloaded: Vec<PathBuf>,
    /// Those that the AOF supersedes as long as it is intact.
    superseded: Vec<PathBuf>,
}

impl Skipped {
    /// An error if `appendonly` chooses the older of the server's own two data sets. Its text is for the operator.
    pub fn check_none_is_newer(
        config: &Arc<Config>,
        tiers: &Arc<Tiers>,
        is_replica: bool,
    ) -> Result<(), String> {
        match newer::DataSets::find(config, tiers) {
            Some(sets) if !config.appendonly => sets.check_aof_is_not_newer(),
            // A crash during a full sync leaves the primary's snapshot beside the replica's old AOF. The replica then syncs again.
            Some(sets) if !is_replica => sets.check_snapshot_is_not_newer(),
            _ => Ok(()),
        }
    }

    /// For a server with `appendonly yes`. Must be called before the manifest is written again.
    pub fn with_aof(config: &Config, choice: &Choice) -> Skipped {
        let places = Places::of(config);
        let (aof, superseded) = match choice {
            Choice::Nothing => return Skipped::except(&places, &[]),
            Choice::Foreign(foreign) if foreign.is_snapshot => {
                return Skipped::except(&places, &foreign.files);
            }
            // In an export, the snapshot and the base are the same file.
            Choice::Foreign(foreign) => (
                foreign.files[0].clone(),
                taken::note_all(&places.dir, &foreign.files[..1]),
            ),
            Choice::Own { .. } => {
                // The manifest in `choice` already records the present files.
                let stored = own_manifest(&places.manifest()).ok().flatten();
                (places.manifest(), stored.unwrap_or_default().taken)
            }
        };
        Skipped::beside_aof(&places, &aof, &superseded)
    }

    /// For a server with `appendonly no`, which loads the snapshot `loaded`. The save that replaces other files preserves them.
    pub fn without_aof(config: &Config, loaded: &[PathBuf]) {
        let places = Places::of(config);
        for aof in [
            places.manifest(),
            places.redis_manifest(),
            places.single_log(),
        ] {
            if aof.is_file() {
                log::warn!(
                    "The AOF '{}' is not loaded because appendonly is no, and may hold writes that no snapshot has. To load it, \
                     restart with 'appendonly yes'. CONFIG SET appendonly yes and BGREWRITEAOF replace it without loading it.",
                    aof.display()
                );
            }
        }
        Skipped::except(&places, loaded);
    }

    /// Gives the files that were not loaded names that no save replaces. This cannot wait for a save: the next manifest
    /// records them as superseded.
    pub fn preserve(&self) {
        guard::preserve(&self.path, &self.unloaded);
    }

    /// Preserves the other files too, after the AOF has lost writes that they may have.
    pub fn preserve_superseded(&self) {
        guard::preserve(&self.path, &self.superseded);
    }

    fn beside_aof(places: &Places, aof: &Path, superseded: &[Taken]) -> Skipped {
        let (mut skipped, known) = Skipped::split(places, |file| {
            taken::is_known(superseded, file, &taken::name_below(&places.dir, file))
        });
        skipped.superseded.clone_from(&known);
        let (level, file, reason) = match (skipped.unloaded.first(), known.first()) {
            (Some(file), _) => (
                log::Level::Warn,
                file,
                "It may be a restored backup, or newer than the AOF. ",
            ),
            (None, Some(file)) => (log::Level::Info, file, ""),
            (None, None) => return skipped,
        };
        log::log!(
            level,
            "The snapshot '{}' is not loaded because appendonly is yes and there is an AOF, '{}'. {reason}To load the snapshot, \
             stop with SHUTDOWN NOSAVE, move the append-only files away and start again.",
            file.display(),
            aof.display()
        );
        skipped
    }

    fn except(places: &Places, loaded: &[PathBuf]) -> Skipped {
        let (skipped, _) = Skipped::split(places, |file| loaded.contains(file));
        if let (Some(file), Some(newer)) = (skipped.unloaded.first(), loaded.first()) {
            log::warn!(
                "The snapshot '{}' is not loaded: it is incomplete or older than '{}'. To load it, stop with SHUTDOWN NOSAVE, \
                 move the other snapshot away and start again.",
                file.display(),
                newer.display()
            );
        }
        skipped
    }

    /// Also returns the files that saves may replace.
    fn split(places: &Places, is_covered: impl Fn(&PathBuf) -> bool) -> (Skipped, Vec<PathBuf>) {
        guard::enter(&places.dir);
        if places.snapshot.is_empty() {
            return (Skipped::default(), Vec::new());
        }
        let path = places.snapshot_file();
        for file in guard::kept_before_read_error(&path) {
            log::warn!(
                "An earlier shutdown has saved a snapshot without the keys that the disk tier could not read. The snapshot before it, \
                 '{}', may have those keys. Delete that file when you no longer need it.",
                file.display()
            );
        }
        let (covered, unloaded): (Vec<_>, _) = parts::all(&path).into_iter().partition(is_covered);
        guard::accept(&covered);
        (
            Skipped {
                path,
                unloaded,
                superseded: Vec::new(),
            },
            covered,
        )
    }
}
