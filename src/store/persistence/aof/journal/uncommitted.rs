//! Finds the appends that have bypassed the journal after its last commit, and that recovery keeps.
//!
//! Large appends are acknowledged as soon as their logs are synced, provided that the [numbers](crate::persistence::aof::order) of
//! all appends so far have no gap. So recovery reads each log from its committed end, and keeps the sealed appends up to the first
//! missing number. The rest was being written at the time of the crash.

use std::io::{self, Read};

use super::format::Contents;
use crate::effect::SEAL_MARK;
use crate::persistence::aof::order::AppendHeader;
use crate::persistence::aof::reader::{Item, LogProblem, LogReader};
use slotwise_foundation::base::sort::ColdSort;

/// A numbered append whose seal is valid.
struct SealedAppend {
    number: u64,
    shard: usize,
    /// The offset after its seal.
    end: u64,
}

/// The length that recovery gives to each log. `open` reads the log of a shard from an offset.
pub fn proven_lengths<R: Read>(
    journal: &Contents,
    open: impl Fn(usize, u64) -> io::Result<R>,
) -> io::Result<Vec<u64>> {
    let mut lengths: Vec<u64> = journal.tails.iter().map(|tail| tail.end()).collect();
    let Some(mut last_number) = journal.gapless_up_to else {
        return Ok(lengths);
    };
    let mut appends = Vec::new();
    let mut sealed_ends = Vec::new();
    for (shard, tail) in journal.tails.iter().enumerate() {
        let reader = LogReader::new(open(shard, tail.end())?, tail.end());
        sealed_ends.push(read_appends(reader, shard, tail.number, &mut appends)?);
    }
    appends.cold_sort_by_key(|append| append.number);
    for append in appends {
        if append.number != last_number + 1 {
            return Ok(lengths);
        }
        last_number = append.number;
        lengths[append.shard] = append.end;
    }
    // Nothing is missing, so the annotations after the last appends count too.
    Ok(sealed_ends)
}

/// Adds the sealed appends that follow the one with number `previous`. Returns the offset after the last valid seal.
fn read_appends(
    reader: LogReader<impl Read>,
    shard: usize,
    mut previous: u64,
    appends: &mut Vec<SealedAppend>,
) -> io::Result<u64> {
    let mut reader = reader.skipping_large_commands();
    let mut unsealed_number = None;
    loop {
        let text = match reader.next_item() {
            Ok(Some(Item::Annotation(text))) => text,
            Ok(Some(Item::Command(_))) => continue,
            Err(LogProblem::Disk(error)) => return Err(error),
            Ok(None) | Err(_) => return Ok(reader.sealed_to()),
        };
        // The header that begins a file has no commands, and repeats the number that the journal states.
        if let Some(header) = AppendHeader::parse(text, previous).filter(|header| header.bytes > 0)
        {
            previous = header.number;
            unsealed_number = Some(header.number);
        } else if text.starts_with(SEAL_MARK)
            && let Some(number) = unsealed_number.take()
        {
            let end = reader.offset();
            appends.push(SealedAppend { number, shard, end });
        }
    }
}
