//! Finds the appends after the last complete epoch that are provably consistent.
//!
//! The logs are merged by the [numbers](super::order) of their appends, up to the first that may depend on a missing one. The result
//! is a state that a process crash could have left. Memory use does not depend on the length of the logs.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Read, Take};

use super::order::{AppendHeader, SEALED_BYTES_MIN};
use super::reader::{Item, LogProblem, LogReader};
use super::recovery::{CutTo, Position, Survey};
use crate::effect::SEAL_MARK;

/// Opens a shard's log at a position, up to the end of that file.
pub type Open<'a> = &'a dyn Fn(usize, Position) -> io::Result<Box<dyn Read>>;

/// Reads the intact appends of one log.
struct Appends<'a> {
    open: Open<'a>,
    shard: usize,
    reader: LogReader<Take<Box<dyn Read>>>,
    file: usize,
    /// Where the readable part of the log ends.
    end: Position,
    /// The append that was read last.
    header: AppendHeader,
    /// No command follows it.
    is_finished: bool,
}

impl<'a> Appends<'a> {
    fn new(
        open: Open<'a>,
        shard: usize,
        (from, end): (Position, Position),
        number: u64,
    ) -> io::Result<Self> {
        let bytes = if from.file < end.file {
            u64::MAX
        } else {
            end.offset.saturating_sub(from.offset)
        };
        let input = if bytes == 0 {
            Box::new(io::empty())
        } else {
            open(shard, from)?
        };
        Ok(Appends {
            open,
            shard,
            reader: LogReader::new(input.take(bytes), from.offset)
                .strict()
                .skipping_large_commands(),
            file: from.file,
            end,
            header: AppendHeader {
                number,
                ..AppendHeader::default()
            },
            is_finished: false,
        })
    }

    fn position(&self) -> Position {
        Position {
            file: self.file,
            offset: self.reader.offset(),
        }
    }

    /// Reads the next append, and returns its key for the merge; `None` unless it is intact.
    fn advance(&mut self) -> io::Result<Option<Reverse<(u64, usize, usize)>>> {
        match self.read_append() {
            Ok(true) => Ok(Some(Reverse((self.header.number, self.file, self.shard)))),
            Err(LogProblem::Disk(error)) => Err(error),
            Ok(false) | Err(_) => Ok(None),
        }
    }

    fn read_append(&mut self) -> Result<bool, LogProblem> {
        self.header = loop {
            match self.reader.next_item()? {
                Some(Item::Annotation(text)) => {
                    if let Some(header) = AppendHeader::parse(text, self.header.number) {
                        break header;
                    }
                }
                Some(Item::Command(_)) => return Ok(false),
                None if self.file < self.end.file => {
                    let next = Position {
                        file: self.file + 1,
                        offset: 0,
                    };
                    *self = Self::new(self.open, self.shard, (next, self.end), 0)
                        .map_err(LogProblem::Disk)?;
                }
                None => {
                    self.is_finished = true;
                    return Ok(false);
                }
            }
        };
        let end = self.reader.offset().saturating_add(self.header.bytes);
        while self.reader.offset() < end && self.reader.next_item()?.is_some() {}
        Ok(self.reader.offset() == end
            && (self.header.bytes < SEALED_BYTES_MIN
                || matches!(self.reader.next_item()?, Some(Item::Annotation(text)) if text.starts_with(SEAL_MARK))))
    }
}

/// Moves a cut at an epoch, or at the start, as far forward as the numbers of the appends allow.
pub fn extend(surveys: &[Survey], cut: CutTo, open: Open<'_>) -> io::Result<CutTo> {
    let starts = match &cut {
        CutTo::Epoch(epoch) => epoch.ends.clone(),
        CutTo::Start => vec![Position::default(); surveys.len()],
        _ => return Ok(cut),
    };
    let first_file = starts.iter().map(|it| it.file).max().unwrap_or(0);
    let (mut logs, mut next, mut reached) = (Vec::new(), BinaryHeap::new(), 0);
    for (shard, (survey, start)) in surveys.iter().zip(&starts).enumerate() {
        let number = survey.append_before_epoch(*start);
        let mut log = Appends::new(open, shard, (*start, survey.end()), number)?;
        reached = reached.max(number);
        next.extend(log.advance()?);
        logs.push(log);
    }
    let (mut keep, mut missing) = (starts.clone(), Vec::new());
    while let Some(Reverse((number, file, shard))) = next.pop() {
        let log = &mut logs[shard];
        // The header that begins a file depends on all earlier files. An epoch or the bases may already cover these.
        let begins_file = log.header.bytes == 0;
        if !begins_file || file > first_file {
            let gap = (reached..number)
                .map(|it| it + 1)
                .filter(|it| begins_file || *it < number);
            missing.extend(gap.take(log.header.in_flight.len() + 1));
        }
        let was_in_flight = |number: &u64| log.header.in_flight.contains(number);
        if !missing.iter().all(was_in_flight) {
            break;
        }
        (reached, keep[shard]) = (reached.max(number), log.position());
        next.extend(log.advance()?);
    }
    // A file's first annotations state the replication offset after all earlier files, but only its first header proves these whole.
    let first_unproven = Position {
        file: 1 + keep.iter().map(|it| it.file).max().unwrap_or(0),
        offset: 0,
    };
    let is_whole = |log: &Appends<'_>| log.is_finished && log.end <= first_unproven;
    Ok(match logs.iter().all(is_whole) {
        true => CutTo::Ends,
        false if keep == starts => cut,
        false => CutTo::Positions(keep),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::aof::recovery::decide;

    /// The number of writes that each log keeps. A word `3,1` is an append with that increment and distance, `=4` begins a file
    /// after append 4, `w` is a write without a number, and `|` separates files.
    fn kept(logs: &[&str]) -> Vec<usize> {
        const WRITE: &str = "*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n";
        let encode = |word: &str| match word.split_at(1) {
            ("w", _) => WRITE.to_owned(),
            ("=", base) => format!("#N:{base}/0\r\n"),
            (increment, in_flight) => {
                format!("#N:{increment}/{}{in_flight}\r\n{WRITE}", WRITE.len())
            }
        };
        let files = |log: &&str| {
            log.split('|')
                .map(|file| file.split_whitespace().map(encode).collect())
                .collect()
        };
        let logs: Vec<Vec<String>> = logs.iter().map(files).collect();
        let mut surveys: Vec<Survey> = logs.iter().map(|_| Survey::default()).collect();
        for (survey, files) in surveys.iter_mut().zip(&logs) {
            for (at, file) in files.iter().enumerate() {
                survey.read(at, file.as_bytes()).unwrap();
            }
        }
        let cut = extend(&surveys, CutTo::Start, &|shard, at| {
            Ok(Box::new(io::Cursor::new(logs[shard][at.file].clone())))
        });
        let writes = |(files, end): (&Vec<String>, Position)| {
            (files[..end.file].concat() + &files[end.file][..end.offset as usize])
                .matches(WRITE)
                .count()
        };
        logs.iter()
            .zip(decide(&surveys, cut.unwrap()).keep)
            .map(writes)
            .collect()
    }

    #[test]
    fn appends_are_kept_up_to_the_first_gap() {
        assert_eq!(kept(&["=7 1 2 1", "=7 2", ""]), [3, 1, 0]);
        assert_eq!(kept(&["=7 1 2 2", "=7 2", ""]), [2, 1, 0]);
        assert_eq!(kept(&["=7 2", ""]), [0, 0]);
        assert_eq!(kept(&["w w", "w"]), [0, 0]);
    }

    #[test]
    fn a_gap_is_allowed_while_its_append_was_in_flight() {
        assert_eq!(kept(&["=0 2,1 1,2", ""]), [2, 0]);
        assert_eq!(kept(&["=0 2,1 1", ""]), [1, 0]);
        assert_eq!(kept(&["=0 3,1", ""]), [0, 0]);
    }

    #[test]
    fn the_files_of_a_rewrite_need_all_earlier_appends() {
        assert_eq!(kept(&["=0 1 | =2 1", "=0 2"]), [2, 1]);
        assert_eq!(kept(&["=0 1 | =2 1,1", ""]), [1, 0]);
    }
}
