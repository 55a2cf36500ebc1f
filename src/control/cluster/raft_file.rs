//! The file of lossless failover at startup and shutdown: whether the data files prove that this node has all its writes.
//!
//! These functions block. They run on the main thread, before the control core starts and after it has ended.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use super::file::LockedFile;
use slotwise_cluster::lossless::file::{DurableState, Proof};
use slotwise_cluster::lossless::policy::DataPosition;
use slotwise_foundation::config::Config;
use slotwise_recovery::check::repair_marker;
use slotwise_recovery::choice::Places;
use slotwise_recovery::watermark::Watermark;
use slotwise_store::persistence::aof::set::boot_id;
use slotwise_store::persistence::file::RealDisk;
use slotwise_store::persistence::parts;

/// The file lies beside nodes.conf.
pub(super) fn path(config: &Config) -> PathBuf {
    format!("{}.raft", config.cluster_config_file).into()
}

fn write(config: &Config, state: &DurableState) -> Result<(), String> {
    let path = path(config);
    let saved = LockedFile::new(&path).save(&state.to_bytes(), true);
    saved.map_err(|error| format!("Can't write {}: {error}", path.display()))
}

/// For a server without a bus, which may change the data of a stopped node: withdraws that node's proof.
pub fn withdraw_proof(config: &Config) -> Result<(), String> {
    let Ok(bytes) = std::fs::read(path(config)) else {
        return Ok(());
    };
    // A node that holds the lock is running, with other data files.
    let lock = LockedFile::open(config.cluster_config_file.as_ref());
    let (Ok(_lock), Ok(mut state)) = (lock, DurableState::parse(&bytes)) else {
        return Ok(());
    };
    if std::mem::take(&mut state.proof) == Proof::None {
        return Ok(());
    }
    log::warn!(
        "This directory belongs to a member of a group or of a lossless cluster. If it rejoins, it is no longer in sync."
    );
    write(config, &state)
}

/// Reads the file, if there is one, and removes a proof that does not hold.
pub(super) fn load(config: &Config) -> Result<Option<DurableState>, String> {
    let path = path(config);
    let shown = path.display();
    let mut state = match std::fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Watermark::remove(config).map(|()| None),
        Err(error) => return Err(format!("Can't read {shown}: {error}")),
        Ok(bytes) => DurableState::parse(&bytes).map_err(|defect| {
            format!("Can't use {shown}: {defect}. If you delete it, this node rejoins as one that has lost its data.")
        })?,
    };
    let has_aof = || {
        config.appendonly
            && !repair_marker(&Places::of(config).manifest()).exists()
            && Watermark::read(config, &boot_id()).is_reached(config)
    };
    let holds = match &state.proof {
        Proof::None => true,
        Proof::WrittenAof { boot_id: then } => !then.is_empty() && *then == boot_id() && has_aof(),
        Proof::SyncedAof => has_aof(),
        Proof::Snapshot { .. } => {
            !config.appendonly && snapshot_proof(config).as_ref() == Some(&state.proof)
        }
    };
    if !holds {
        log::warn!(
            "The data files may lack acknowledged writes, so this node is no longer in sync."
        );
        // Startup may create an empty AOF, which the next start must not take for the proven one.
        state.proof = Proof::None;
        write(config, &state)?;
    }
    if state.proof == Proof::None {
        Watermark::remove(config)?;
    }
    Ok(Some(state))
}

/// Identifies the snapshot that a start would load.
pub(super) fn snapshot_proof(config: &Config) -> Option<Proof> {
    let files = parts::find(&RealDisk, &config.dir.join(&config.dbfilename)).ok()?;
    let file = File::open(files.first()?).ok()?;
    let (bytes, mut checksum) = (file.metadata().ok()?.len(), [0; 8]);
    file.read_exact_at(&mut checksum, bytes.checked_sub(8)?)
        .ok()?;
    Some(Proof::Snapshot { bytes, checksum })
}

/// The state of a lossless node whose control core has ended.
pub struct FinalState {
    pub(super) state: DurableState,
    pub(super) config: Arc<Config>,
    /// The shutdown has saved a snapshot.
    pub(super) has_snapshot: bool,
    pub(super) position: DataPosition,
}

impl FinalState {
    /// Records that the data files are complete, if they are, so that the node is still in sync when it returns.
    pub fn save(mut self, has_complete_aof: bool) {
        let proof = match self.config.appendonly {
            true => has_complete_aof.then_some(Proof::SyncedAof),
            false => snapshot_proof(&self.config).filter(|_| self.has_snapshot),
        };
        if let Some(proof) = proof {
            if let Err(error) = Watermark::advance(&self.config, &boot_id(), self.position, true) {
                log::warn!("Can't update the watermark: {error}");
            }
            self.state.proof = proof;
            write(&self.config, &self.state).unwrap_or_else(|error| log::warn!("{error}"));
        }
    }
}
