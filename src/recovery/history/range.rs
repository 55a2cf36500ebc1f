//! The periods to which an AOF can be restored, in Unix milliseconds.

use std::path::Path;

use crate::Halt;
use crate::choice::own_manifest;
use slotwise_store::persistence::aof::manifest;

use super::point::bound_at;
use super::segment::{Segment, segments_in, with_segments};
use super::time::format_time;

/// The periods of the AOF at `path`, as text, and a defect for each retained segment that is unreadable.
pub fn describe_range(path: &Path) -> Result<(String, Vec<String>), String> {
    with_segments(path, |segments, unreadable| {
        let text = match &ranges_of(segments)?[..] {
            [] => "none, because no write has a time".to_owned(),
            ranges => format_ranges(ranges),
        };
        Ok((text, unreadable))
    })
}

/// The start of the period that reaches to the present, for the server that writes this AOF. Reads only the beginning of each file.
pub fn recoverable_since(directory: &Path, prefix: &str) -> Option<i64> {
    let mut manifest = own_manifest(&directory.join(manifest::name_of(prefix))).ok()??;
    manifest.has_journal = false; // a copy of it in memory would evict keys
    let (segments, _) = segments_in(directory, manifest, Some(i64::MAX)).ok()?;
    let (start, end) = ranges_of(&segments).ok()?.pop()?;
    (end == i64::MAX).then_some(start)
}

/// The first and last time of each period without a gap, oldest first.
pub(super) fn ranges_of(segments: &[Segment]) -> Result<Vec<(i64, i64)>, Halt> {
    let mut ranges: Vec<(i64, i64)> = Vec::new();
    for segment in segments {
        let generations = segment.generations()?;
        let Some(start) = segment.start_ms(&generations)? else {
            continue;
        };
        let mut end = segment.end_ms;
        for generation in generations.iter().rev() {
            if end.is_none() {
                end = bound_at(generation, i64::MAX)?.1;
            }
        }
        let end = end.unwrap_or(start);
        match ranges.last_mut() {
            _ if end < start => {}
            Some(last) if (last.0..=last.1).contains(&start) => last.1 = last.1.max(end),
            _ => ranges.push((start, end)),
        }
    }
    Ok(ranges)
}

pub(super) fn format_ranges(ranges: &[(i64, i64)]) -> String {
    let text =
        |(start, end): &(i64, i64)| format!("{} to {}", format_time(*start), format_time(*end));
    ranges.iter().map(text).collect::<Vec<_>>().join(", and ")
}
