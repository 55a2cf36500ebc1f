//! Checks a cluster backup (`slotwise-dump check`).

use std::path::Path;

use crate::check::{self, Findings};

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
    findings.lines.extend(index::unassigned_slots(
        nodes.iter().map(|node| &node.slots),
    ));
    Ok(findings)
}
