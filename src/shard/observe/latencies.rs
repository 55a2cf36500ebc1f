//! INFO's section on latencies: percentiles of the durations of each command.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::histogram::Histogram;
use super::info::{Facts, Lines, plain};

/// Durations by the place of their command in the table: what [`super::Observatory::durations`] gives.
pub type Durations = BTreeMap<usize, Vec<u64>>;

pub(super) fn latency_stats(lines: &mut Lines, facts: &Facts<'_>) {
    if !facts.config.latency_tracking {
        return;
    }
    let commands = facts.commands.iter().zip(facts.command_totals());
    for (id, (name, _)) in commands.enumerate().filter(|(_, (_, one))| one.calls > 0) {
        let known = facts.durations.and_then(|known| known.get(&id));
        let durations = match known {
            Some(durations) => Cow::Borrowed(durations),
            None => Cow::Owned(facts.server.observatory.durations(id)),
        };
        if durations.iter().all(|count| *count == 0) {
            continue;
        }
        let percentiles: Vec<String> = facts
            .config
            .latency_tracking_info_percentiles
            .iter()
            .map(|percentile| {
                let us = Histogram::percentile(&durations, *percentile) as f64 / 1000.0;
                format!("p{percentile}={us:.3}")
            })
            .collect();
        lines.put(
            &format!("latency_percentiles_usec_{}", plain(name)),
            percentiles.join(","),
        );
    }
}
