//! Which load is replacing the data set, if any. At most one runs at a time.
//!
//! Everything that a load must not overlap with waits for this state, at one of three gates:
//!
//! - requests at their admission (`dispatch/admit.rs`), which answers LOADING;
//! - background tasks that hold all shards in `Context::begin_all_shards_task`;
//! - role changes and the link to a primary in `control/replication/role.rs`.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

use super::position::Position;

/// A kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// The server's files, at startup.
    Startup = 1,
    /// DEBUG RELOAD or DEBUG LOADAOF.
    Reload,
    /// A primary's snapshot.
    FullSync,
    /// A primary's snapshot, while the old data are still served (`async_loading`).
    AsyncFullSync,
}

/// What the server loaded at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartupData {
    /// It is still loading.
    Loading,
    /// It had no data files, or only those of a startup without data.
    Nothing,
    /// An AOF from which a repair has dropped acknowledged writes. Unlike other files, it cannot be a restored backup.
    Repaired,
    /// Files that may lack the last writes, with their replication offset.
    UpTo(u64),
    /// Files than which no replica is provably newer: an AOF with every acknowledged write, or data without a position.
    Complete,
}

impl StartupData {
    /// For loaded files with `keys` keys. `is_complete` says that they have every write of the previous run.
    pub fn of(position: Position, keys: u64, is_complete: bool) -> Self {
        match position == Position::default() {
            true if keys == 0 => StartupData::Nothing,
            false if !is_complete => StartupData::UpTo(position.offset),
            _ => StartupData::Complete,
        }
    }
}

/// The value of the state without a load.
const NONE: u8 = 0;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Loading(AtomicU8);

impl Loading {
    /// The load in progress.
    #[inline]
    pub fn current(&self) -> Option<Load> {
        use Load::{AsyncFullSync, FullSync, Reload, Startup};
        let value = self.0.load(Acquire);
        let mut all = [Startup, Reload, FullSync, AsyncFullSync].into_iter();
        all.find(|load| *load as u8 == value)
    }

    /// Whether the data set is incomplete, so that it must be neither served nor saved (`loading` in INFO).
    #[inline]
    pub fn blocks_data(&self) -> bool {
        !matches!(self.current(), None | Some(Load::AsyncFullSync))
    }

    /// Whether a full sync is loaded while the old data are served (`async_loading` in INFO).
    pub fn is_async(&self) -> bool {
        self.current() == Some(Load::AsyncFullSync)
    }

    /// Whether the server is reading its own files.
    pub fn is_local(&self) -> bool {
        matches!(self.current(), Some(Load::Startup | Load::Reload))
    }

    /// Begins a load, or returns false if another one is in progress.
    #[must_use]
    pub fn try_begin(&self, load: Load) -> bool {
        let begun = self.0.compare_exchange(NONE, load as u8, AcqRel, Acquire);
        begun.is_ok()
    }

    /// Begins the load at startup, before any other thread runs.
    pub fn begin_startup(&self) {
        assert!(self.try_begin(Load::Startup), "no load precedes startup");
    }

    /// Ends a load, which must be the one in progress.
    pub fn end(&self, load: Load) {
        let ended = self.0.swap(NONE, AcqRel);
        assert_eq!(ended, load as u8, "{load:?} is the load in progress");
    }
}
