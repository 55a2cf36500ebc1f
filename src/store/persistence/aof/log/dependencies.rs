//! Under a slow disk: the log positions that must be written before a reply is sent.
//!
//! Recovery drops an incomplete transaction and everything after it, which can make later transactions incomplete. So what follows a
//! part in one log depends on all other parts, and on the dependencies of their logs. The participants share one list of these
//! positions, which keeps the cost of a transaction linear in their number.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::{HashMap, HashSet};

use super::{Log, LogPosition, Need};

/// The positions that a transaction depends on, one for each file.
pub(super) struct Dependencies {
    positions: Vec<LogPosition>,
    /// How many leading positions are known to be reached.
    reached: AtomicUsize,
}

impl Dependencies {
    /// The positions from the first that is not reached.
    pub(super) fn pending(&self) -> &[LogPosition] {
        let rest = &self.positions[self.reached.load(Ordering::Acquire)..];
        let rest = &rest[rest.iter().take_while(|it| it.is_reached()).count()..];
        self.reached
            .fetch_max(self.positions.len() - rest.len(), Ordering::AcqRel);
        rest
    }
}

impl Log {
    /// Whether anything appended so far, or anything that it depends on, is not written yet.
    pub fn is_pending(&mut self) -> bool {
        self.drop_reached();
        self.dependencies.is_some() || self.own_pending(Need::Written).next().is_some()
    }

    /// Adds the positions that must be written before anything appended so far is acknowledged. A file may occur twice.
    pub fn add_pending(&mut self, into: &mut Vec<LogPosition>) {
        self.drop_reached();
        into.extend(self.own_pending(Need::Written));
        if let Some(shared) = &self.dependencies {
            into.extend(
                shared
                    .pending()
                    .iter()
                    .filter(|it| !it.is_reached())
                    .cloned(),
            );
        }
    }

    /// The ends of this log's files that do not yet meet `need`, oldest first.
    pub fn own_pending(&self, need: Need) -> impl Iterator<Item = LogPosition> {
        let ends = self.earlier.iter().cloned().chain([self.position()]);
        ends.map(move |end| LogPosition { need, ..end })
            .filter(|end| !end.is_reached())
    }

    /// Forgets the dependencies that are met, and updates [`Log::is_slow`].
    pub(super) fn drop_reached(&mut self) {
        self.earlier.retain(|end| !end.is_synced());
        self.dependencies.take_if(|it| it.pending().is_empty());
        self.slow = self.deferred.is_some()
            || self.dependencies.is_some()
            || !self.earlier.iter().all(LogPosition::is_written);
    }
}

/// The [pending positions](Log::add_pending) of several logs, one for each file.
pub fn pending_positions(logs: &mut [&mut Log]) -> Vec<LogPosition> {
    let (mut positions, mut seen) = (Vec::new(), HashSet::new());
    for log in logs {
        match &log.dependencies {
            Some(shared) if !seen.insert(Arc::as_ptr(shared)) => {
                log.drop_reached();
                positions.extend(log.own_pending(Need::Written));
            }
            _ => log.add_pending(&mut positions),
        }
    }
    last_of_each_file(&positions)
}

/// Makes everything that follows in `logs` depend on the transaction whose parts were just appended to them.
pub fn link_transaction(logs: &mut [&mut Log]) {
    let shared = Arc::new(Dependencies {
        positions: pending_positions(logs),
        reached: AtomicUsize::new(0),
    });
    for log in logs {
        log.dependencies = Some(shared.clone());
        log.drop_reached();
    }
}

/// The greatest of the positions in each file, in the order in which the files first occur.
pub fn last_of_each_file<'a>(
    positions: impl IntoIterator<Item = &'a LogPosition>,
) -> Vec<LogPosition> {
    let (mut last, mut indexes) = (Vec::<LogPosition>::new(), HashMap::new());
    for position in positions {
        let index = *indexes
            .entry(Arc::as_ptr(&position.file))
            .or_insert(last.len());
        match last.get_mut(index) {
            Some(known) => known.to = known.to.max(position.to),
            None => last.push(position.clone()),
        }
    }
    last
}
