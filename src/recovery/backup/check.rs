//! Checks a cluster backup (`slotwise-dump check`).

use std::path::Path;

use crate::check::{self, Findings};
use slotwise_foundation::base::slot::SLOTS;

use super::index;
use super::verifier::verify;

/// Fails unless every snapshot in the index is there and belongs to the backup. Then loads them, one at a time.
pub fn check_cluster(backup: &Path) -> Result<Findings, String> {
    let nodes = index::read(backup)?;
    let mut findings = Findings::default();
    for (number, node) in (1..).zip(&nodes) {
        let snapshot = index::snapshot_of(backup, number);
        node.confirm(&snapshot, &verify(&snapshot, None)?)?;
        let loaded = check::check(&snapshot)?;
        findings.stops_start |= loaded.stops_start;
        findings.lines.extend(loaded.lines);
    }
    let slots = nodes.iter().flat_map(|node| &node.slots);
    let assigned: usize = slots.map(ExactSizeIterator::len).sum();
    if assigned < SLOTS {
        findings.notes.push(format!(
            "Only {assigned} of {SLOTS} hash slots are assigned to a node."
        ));
    }
    Ok(findings)
}
