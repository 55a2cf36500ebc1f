//! Tells whether a crash of the process explains the ends of the logs, or whether the disk has lost appends.
//!
//! A process crash loses only appends that were *in flight*: [numbered](super::order), but not written. Such an append was already in
//! flight when the append with the highest number began, and that one lists or counts all of them. So it is enough to count the
//! intact appends of all logs, and to compare the number of missing ones with that last header. No log has to be read again.

use super::annotation::number_after;
use super::order::{AppendHeader, IDLE_MARK, SEALED_BYTES_MIN, UNLISTED_MARK};
use super::recovery::Position;

/// How many of a log's latest appends are remembered. An earlier one that the last header lists is taken to be missing.
const RECENT_APPENDS: usize = 16;

/// The header that begins the first file of a log that has appends.
#[derive(Clone, Copy, Debug)]
struct FirstHeader {
    /// The index of its file.
    file: usize,
    /// The last number before that file.
    base: u64,
    /// How many files directly before it have no append in any log. Version 0.5 does not state this.
    idle_files: Option<u64>,
}

/// The numbered appends of one log, as a survey meets them.
#[derive(Debug, Default)]
pub struct Census {
    first: Option<FirstHeader>,
    /// The annotations that belong to the next header.
    next_idle_files: Option<u64>,
    next_unlisted: u64,
    /// The last header, and how many appends in flight it does not list.
    last: AppendHeader,
    last_unlisted: u64,
    /// Where the commands of the last append end, until it is known to be intact.
    unproven_end: Option<Position>,
    intact_appends: u64,
    recent: [u64; RECENT_APPENDS],
    intact_end: Position,
}

impl Census {
    /// Reads an annotation that is of no other kind.
    pub(super) fn on_annotation(&mut self, text: &[u8]) {
        if let Some(count) = number_after(UNLISTED_MARK, text) {
            self.next_unlisted = count;
        } else if let Some(count) = number_after(IDLE_MARK, text) {
            self.next_idle_files = Some(count);
        }
    }

    /// Notes a header that ends at `end`.
    pub(super) fn on_header(&mut self, header: AppendHeader, end: Position) {
        if header.bytes == 0 {
            self.first.get_or_insert(FirstHeader {
                file: end.file,
                base: header.number,
                idle_files: self.next_idle_files,
            });
            return;
        }
        self.unproven_end = Some(Position {
            offset: end.offset.saturating_add(header.bytes),
            ..end
        });
        self.last = header;
        self.last_unlisted = std::mem::take(&mut self.next_unlisted);
    }

    /// Notes that the log is readable up to `end`. That proves a short append intact.
    #[inline]
    pub(super) fn on_readable(&mut self, end: Position) {
        if self.last.bytes < SEALED_BYTES_MIN && self.unproven_end == Some(end) {
            self.count_last(end);
        }
    }

    /// Notes a valid seal between two positions. That proves a long append intact.
    pub(super) fn on_seal(&mut self, start: Position, end: Position) {
        if self.unproven_end == Some(start) {
            self.count_last(end);
        }
        self.intact_end = end;
    }

    fn count_last(&mut self, end: Position) {
        self.recent[self.intact_appends as usize % RECENT_APPENDS] = self.last.number;
        self.intact_appends += 1;
        self.unproven_end = None;
        self.intact_end = end;
    }

    /// Where the last intact append or seal ends.
    pub fn intact_end(&self) -> Position {
        self.intact_end
    }

    /// Whether the log has numbered appends.
    pub fn is_numbered(&self) -> bool {
        self.first.is_some()
    }
}

/// Whether more appends are missing from the logs of a generation than a process crash can explain.
///
/// It is false for logs before version 0.6, whose headers do not account for all appends in flight.
pub fn lacks_written_appends<'a>(logs: impl Iterator<Item = &'a Census> + Clone) -> bool {
    let first_headers = logs.clone().filter_map(|log| log.first);
    let Some(FirstHeader {
        file,
        base,
        idle_files: Some(idle_files),
    }) = first_headers.min_by_key(|header| header.file)
    else {
        return false;
    };
    let Some(latest) = logs.clone().max_by_key(|log| log.last.number) else {
        return false;
    };
    let is_present = |number: &u64| logs.clone().any(|log| log.recent.contains(number));
    let listed = latest.last.in_flight.iter();
    let listed_and_missing = listed
        .filter(|number| **number > base && !is_present(number))
        .count() as u64;
    let explained = listed_and_missing.saturating_add(latest.last_unlisted);
    let intact: u64 = logs.clone().map(|log| log.intact_appends).sum();
    let is_latest_torn = latest.unproven_end.is_some();
    let numbered = latest.last.number.saturating_sub(base);
    let missing = numbered.saturating_sub(intact + u64::from(is_latest_torn));
    // If the earlier files had appends, all of those are missing, and their number is unknown.
    let earlier_missing = u64::from(idle_files < file as u64 && !explains_earlier(latest, base));
    missing + earlier_missing > explained
}

/// Whether appends up to `base` may have been in flight when the last append of `latest` began.
fn explains_earlier(latest: &Census, base: u64) -> bool {
    latest.last_unlisted > 0 || latest.last.number == 0 || latest.last.in_flight.contains(&base)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::aof::recovery::Survey;

    /// Judges logs that are given as words. `=4` begins a file after append 4, and `=4/1` does so after one idle file. `3,1` is an append
    /// with that increment and distance, `+2` counts unlisted appends for the next one, `torn` is the header of an append without its
    /// commands, and `|` separates files.
    fn lacks_appends(logs: &[&str]) -> bool {
        const WRITE: &str = "*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n";
        let encode = |word: &str| match word.split_at(1) {
            ("=", rest) => {
                let (base, idle_files) = rest.split_once('/').unwrap_or((rest, "0"));
                format!("#IDLE:{idle_files}\r\n#N:{base}/0\r\n")
            }
            ("+", count) => format!("#UNLISTED:{count}\r\n"),
            ("t", _) => format!("#N:2/{}\r\n", WRITE.len()),
            (increment, listed) => format!("#N:{increment}/{}{listed}\r\n{WRITE}", WRITE.len()),
        };
        let survey = |log: &&str| {
            let mut survey = Survey::default();
            for (index, file) in log.split('|').enumerate() {
                let text: String = file.split_whitespace().map(encode).collect();
                survey.read(index, text.as_bytes()).unwrap();
            }
            survey
        };
        let surveys: Vec<Survey> = logs.iter().map(survey).collect();
        lacks_written_appends(surveys.iter().map(|survey| &survey.census))
    }

    #[test]
    fn a_gap_is_a_loss_unless_the_last_append_lists_or_counts_it() {
        assert!(!lacks_appends(&["=7 1 2 1", "=7 2", ""]));
        assert!(lacks_appends(&["=7 1 2 1", ""]));
        assert!(!lacks_appends(&["=7 1 2,1 1,2", ""]));
        assert!(lacks_appends(&["=7 1 2,1 1", ""]));
        assert!(!lacks_appends(&["=7 1 +3 4", ""]));
        assert!(lacks_appends(&["=7 1 +2 4", ""]));
    }

    #[test]
    fn a_listed_append_that_is_present_explains_no_other_gap() {
        assert!(lacks_appends(&["=0 3,1", "=0 2", ""]));
    }

    #[test]
    fn the_header_of_a_torn_append_still_counts() {
        assert!(!lacks_appends(&["=0 1 torn", "=0 2"]));
        assert!(lacks_appends(&["=0 1 torn", ""]));
    }

    #[test]
    fn empty_files_before_the_first_header_are_a_loss_unless_they_were_idle() {
        assert!(!lacks_appends(&["| | =9/2 1", ""]));
        assert!(lacks_appends(&["| | =9/1 1", ""]));
        assert!(!lacks_appends(&["| =9 1,1", ""]));
    }

    #[test]
    fn more_appends_than_are_remembered_are_counted() {
        let busy = format!("=0 {}", "2 ".repeat(10 * RECENT_APPENDS));
        let other = format!("=0 1 {}", "2 ".repeat(10 * RECENT_APPENDS - 1));
        assert!(!lacks_appends(&[&busy, &other]));
        assert!(lacks_appends(&[&busy, other.strip_suffix("2 ").unwrap()]));
    }
}
