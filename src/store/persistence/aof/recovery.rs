//! Decides which part of the logs is the data set, from what their ends contain, before anything is replayed.
//!
//! Each shard's log is replayed alone, but a transaction over several shards has left a part in each, and a crash may have
//! happened between writing two of them. An incomplete transaction is dropped, with everything after it in those logs. None of
//! that was acknowledged, because a reply waits for all parts of the transactions before it. Dropping something may leave
//! another transaction incomplete, so this is repeated until nothing changes.
//!
//! If the disk has lost unsynced data, as in a power failure, the logs may also end at different times ([`super::census`] tells).
//! Then all are cut to the last complete *epoch* ([`super::epoch`]): each log at its last marker that is not later than that epoch.
//! [`super::prefix`] then adds the later appends that are provably consistent. Under
//! `always` the journal leaves the logs as after a process crash. Without it, as in earlier versions, what follows the last seal is dropped.
//!
//! If a log without numbered appends is damaged, all are read up to the *moment* of the first append that may be damaged ([`Reading::before`]).

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io::Read;

use super::annotation::{EpochMarker, TransactionMark, number_after};
use super::census::Census;
use super::order::{AppendHeader, SEALED_BYTES_MIN};
use super::reader::{Item, LogProblem, LogReader};
use crate::effect::{MOMENT_MARK, SEAL_MARK};
use slotwise_foundation::resp::request::Args;

/// How many epochs recovery may go back. A power failure can leave only the last one incomplete; in logs of earlier versions, a
/// failing disk could leave more.
const EPOCHS_MAX: usize = 64;

/// A position in a shard's incremental files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// Index of the file in the manifest.
    pub file: usize,
    /// Bytes from its start.
    pub offset: u64,
}

/// A part of a transaction over several shards.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Part {
    mark: TransactionMark,
    /// Where it begins.
    at: Position,
    /// The number of the next epoch in its log, which is the same for all parts of a transaction.
    epoch: Option<u64>,
}

/// A sealed epoch marker in a log.
#[derive(Clone, Copy, Debug)]
struct Epoch {
    marker: EpochMarker,
    /// Where its seal ends.
    end: Position,
    /// The markers in its file up to and including this one.
    ordinal: u64,
    /// The number of the last append before it in its file, or zero.
    append: u64,
    moment: Option<u64>,
}

/// How a log is read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reading {
    /// Show large commands to the examiner too. Otherwise they are skipped, and take no memory.
    pub examines: bool,
    /// After a crash: read with [`LogReader::strict`].
    pub strict: bool,
    /// Remember all epochs: the other logs may have later ones, if this log was damaged long ago.
    pub all_epochs: bool,
    /// Ignore appends made at this moment and later.
    pub before: Option<u64>,
}

/// What the end of one shard's log contains.
#[derive(Debug, Default)]
pub struct Survey {
    reading: Reading,
    /// The last epochs, oldest first.
    epochs: VecDeque<Epoch>,
    /// Parts of transactions in epochs below this number have been forgotten.
    parts_from: u64,
    /// The last file that was read is truncated or corrupt.
    is_torn: bool,
    /// The moment of the append that is being read; `None` in logs of earlier versions.
    moment: Option<u64>,
    /// The moment of the first append after the last seal.
    unsealed_moment: Option<u64>,
    /// What follows was written at `reading.before` or later.
    stopped: bool,
    parts: VecDeque<Part>,
    /// Where the last complete unit ends.
    end: Position,
    /// Where the last seal ends.
    sealed: Position,
    /// Where the last numbered append ends that is too short to need a seal.
    short_append: Position,
    /// The greatest number seen.
    pub number_max: u64,
    /// The numbered appends, which logs of earlier versions lack.
    pub census: Census,
}

/// A unit that is being read.
#[derive(Default)]
struct Unit {
    from: Option<Position>,
    part: Option<TransactionMark>,
    in_multi: bool,
}

impl Survey {
    /// A survey that reads a log as `reading` says.
    pub fn new(reading: Reading) -> Self {
        Survey {
            reading,
            ..Survey::default()
        }
    }

    /// The moment of the append that could not be read to its end, or of the first one that a seal has shown to be doubtful.
    pub fn moment(&self) -> Option<u64> {
        self.moment
    }

    /// Whether reading has stopped because the rest was written at `before` or later.
    pub fn has_stopped(&self) -> bool {
        self.stopped
    }

    /// Where the log's last complete unit ends.
    pub fn end(&self) -> Position {
        self.end
    }

    /// Where the log's last seal ends.
    pub fn sealed(&self) -> Position {
        self.sealed
    }

    /// Drops what a seal has shown to be damaged.
    fn rewind(&mut self, to: Position) {
        self.end = self.end.min(to);
        self.short_append = self.short_append.min(to);
        self.parts.retain(|part| part.at < to);
    }

    /// Reads one more file of the log. A file that ends within a command or a unit is no error here, see `end`. Returns whether
    /// the file was complete.
    pub fn read(&mut self, file: usize, input: impl Read) -> Result<bool, LogProblem> {
        self.read_examined(file, input, &mut |_| Ok(()))
    }

    /// The same, and calls `examine` with each command, which returns an error if there is something wrong with it.
    pub fn read_examined(
        &mut self,
        file: usize,
        input: impl Read,
        examine: &mut dyn FnMut(&Args<'_>) -> Result<(), String>,
    ) -> Result<bool, LogProblem> {
        let outcome = self.read_items(file, input, examine);
        self.is_torn = !matches!(outcome, Ok(true));
        outcome
    }

    fn read_items(
        &mut self,
        file: usize,
        input: impl Read,
        examine: &mut dyn FnMut(&Args<'_>) -> Result<(), String>,
    ) -> Result<bool, LogProblem> {
        let mut reader = LogReader::new(input, 0);
        if self.reading.strict {
            reader = reader.strict();
        }
        if !self.reading.examines {
            reader = reader.skipping_large_commands();
        }
        // The moments in a file count from the server's start.
        let (mut moment, mut append) = (0, 0);
        self.unsealed_moment = None;
        let mut unit = Unit::default();
        self.end = Position { file, offset: 0 };
        self.sealed = self.end;
        // A marked epoch is valid only with the seal after it.
        let mut marked = None;
        let mut short_append_end = None;
        loop {
            let at = Position {
                file,
                offset: reader.offset(),
            };
            self.census.on_readable(at);
            match reader.next_item() {
                Ok(None) => return Ok(unit.from.is_none()),
                Err(LogProblem::Truncated { .. }) => return Ok(false),
                Err(LogProblem::Malformed { offset, reason }) => {
                    if offset < at.offset {
                        self.moment = self.unsealed_moment; // a seal that does not match
                    }
                    self.rewind(Position { file, offset });
                    return Err(LogProblem::Malformed { offset, reason });
                }
                Err(problem) => return Err(problem),
                Ok(Some(Item::Annotation(text))) => {
                    if let Some(since) = number_after(MOMENT_MARK, text) {
                        moment += since;
                        if self.reading.before.is_some_and(|before| moment >= before) {
                            self.stopped = true;
                            return Ok(true);
                        }
                        self.moment = Some(moment);
                        self.unsealed_moment.get_or_insert(moment);
                    } else if let Some(header) = AppendHeader::parse(text, append) {
                        append = header.number;
                        short_append_end = (header.bytes < SEALED_BYTES_MIN)
                            .then(|| reader.offset() + header.bytes);
                        let offset = reader.offset();
                        self.census.on_header(header, Position { file, offset });
                    } else if let Some(marker) = EpochMarker::parse(text) {
                        self.number_max = self.number_max.max(marker.number);
                        marked = Some(marker);
                    } else if text.starts_with(SEAL_MARK) {
                        self.sealed.offset = reader.offset();
                        self.census.on_seal(at, self.sealed);
                        self.unsealed_moment = None;
                        if let Some(marker) = marked.take() {
                            self.on_epoch(marker, append);
                        }
                    } else if let Some(part) = TransactionMark::parse(text) {
                        unit.from.get_or_insert(at);
                        unit.part = Some(part);
                        continue;
                    } else {
                        self.census.on_annotation(text);
                    }
                }
                Ok(Some(Item::Command(args))) => {
                    if let Err(reason) = examine(&args) {
                        let offset = unit.from.map_or(at.offset, |from| from.offset);
                        return Err(LogProblem::Malformed { offset, reason });
                    }
                    marked = None;
                    let name = args.get(0);
                    unit.from.get_or_insert(at);
                    if name.eq_ignore_ascii_case(b"MULTI") {
                        unit.in_multi = true;
                        continue;
                    }
                    // A SELECT may come before its unit or within it.
                    if name.eq_ignore_ascii_case(b"EXEC") {
                        unit.in_multi = false;
                    }
                }
            }
            if unit.in_multi {
                continue;
            }
            let ended = std::mem::take(&mut unit);
            if let (Some(mark), Some(at)) = (ended.part, ended.from) {
                self.number_max = self.number_max.max(mark.number);
                let epoch = None;
                self.parts.push_back(Part { mark, at, epoch });
            }
            self.end = Position {
                file,
                offset: reader.offset(),
            };
            if short_append_end == Some(self.end.offset) {
                self.short_append = self.end;
            }
        }
    }

    fn on_epoch(&mut self, marker: EpochMarker, append: u64) {
        let open = self.parts.iter_mut().rev();
        for part in open.take_while(|part| part.epoch.is_none()) {
            part.epoch = Some(marker.number);
        }
        let previous = self
            .epochs
            .back()
            .filter(|it| it.end.file == self.sealed.file);
        self.epochs.push_back(Epoch {
            marker,
            end: self.sealed,
            append,
            ordinal: 1 + previous.map_or(0, |it| it.ordinal),
            moment: self.moment,
        });
        if let Some(oldest) = self.epochs.len().checked_sub(EPOCHS_MAX + 1) {
            let Epoch { marker, end, .. } = self.epochs[oldest];
            self.parts_from = marker.number + 1;
            self.parts
                .drain(..self.parts.partition_point(|part| part.at < end));
            if !self.reading.all_epochs {
                self.epochs.drain(..oldest);
            }
        }
    }

    /// The number of the last epoch that has a marker in this log.
    pub fn last_epoch(&self) -> Option<u64> {
        self.epochs.back().map(|it| it.marker.number)
    }

    /// The number of the last append in the file before the epoch marker that ends at `end`, or zero.
    pub(super) fn append_before_epoch(&self, end: Position) -> u64 {
        self.epochs
            .iter()
            .rfind(|it| it.end == end)
            .map_or(0, |it| it.append)
    }

    /// The last marker in `file` whose number is at most `number`.
    fn marker_up_to(&self, number: u64, file: usize) -> Option<&Epoch> {
        let count = self.epochs.partition_point(|it| it.marker.number <= number);
        Some(&self.epochs[count.checked_sub(1)?]).filter(|it| it.end.file == file)
    }
}

/// How much of each log is the data set.
#[derive(Debug, PartialEq, Eq)]
pub struct Verdict {
    /// Up to where each shard's log is valid.
    pub keep: Vec<Position>,
    /// Number of parts dropped because their transactions were incomplete.
    pub steps_dropped: usize,
    /// The epoch to which all were cut.
    pub cut_to_epoch: Option<u64>,
}

/// Where the logs are cut before transactions are checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CutTo {
    /// At the end of each log.
    Ends,
    /// At the last seal of each log: after a power loss under `always`. Short appends from before a change to that policy are kept too.
    Seals,
    /// At a complete epoch.
    Epoch(CompleteEpoch),
    /// After the last append of each log that depends on no missing one.
    Positions(Vec<Position>),
    /// At the start of each log: after a power loss before the first epoch was on disk everywhere.
    Start,
}

/// An epoch up to which no log has lost anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompleteEpoch {
    number: u64,
    /// Where each log ended at that time.
    pub ends: Vec<Position>,
    /// The moment of its last marker; `None` in logs of earlier versions.
    pub moment: Option<u64>,
}

/// Where to cut after a power failure: at the last complete epoch, or at the start if there is none yet. `None` if more epochs
/// are incomplete than a power failure can explain.
pub fn cut_to_last_epoch(surveys: &[Survey]) -> Option<CutTo> {
    let markers = surveys.iter().flat_map(|survey| &survey.epochs);
    let epochs: BTreeMap<u64, &Epoch> = markers.map(|it| (it.marker.number, it)).collect();
    let limit = match surveys.iter().all(|survey| survey.reading.all_epochs) {
        true => usize::MAX,
        false => EPOCHS_MAX,
    };
    let mut latest = epochs.values().rev().take(limit);
    match latest.find_map(|epoch| complete_epoch(surveys, epoch)) {
        Some(epoch) => Some(CutTo::Epoch(epoch)),
        None => (epochs.len() <= limit).then_some(CutTo::Start),
    }
}

/// Locates an epoch in all logs; `None` if one of its markers, or an earlier one, is missing.
fn complete_epoch(surveys: &[Survey], epoch: &Epoch) -> Option<CompleteEpoch> {
    // All logs switch files together, so the markers of an epoch are in files with the same index.
    let (EpochMarker { number, markers }, file) = (epoch.marker, epoch.end.file);
    let (mut ends, mut found, mut moment) = (Vec::new(), 0, None);
    for survey in surveys {
        let last = survey.marker_up_to(number, file);
        let lacks_marker = markers.is_none() && last.is_none_or(|it| it.marker.number != number);
        if lacks_marker || survey.is_torn && survey.end.file < file {
            return None;
        }
        let start = Position { file, offset: 0 };
        ends.push(last.map_or(start.min(survey.end), |it| it.end));
        found += last.map_or(0, |it| it.ordinal);
        moment = moment.max(last.and_then(|it| it.moment));
    }
    let epoch = CompleteEpoch {
        number,
        ends,
        moment,
    };
    markers.is_none_or(|it| it == found).then_some(epoch)
}

/// Decides which part of the logs is the data set.
pub fn decide(surveys: &[Survey], cut: CutTo) -> Verdict {
    let mut verdict = Verdict {
        keep: surveys.iter().map(Survey::end).collect(),
        steps_dropped: 0,
        cut_to_epoch: None,
    };
    match cut {
        CutTo::Ends => {}
        CutTo::Seals => {
            for (keep, survey) in verdict.keep.iter_mut().zip(surveys) {
                *keep = survey.sealed().max(survey.short_append);
            }
        }
        CutTo::Epoch(epoch) => {
            (verdict.cut_to_epoch, verdict.keep) = (Some(epoch.number), epoch.ends)
        }
        CutTo::Positions(ends) => verdict.keep = ends,
        CutTo::Start => verdict.keep.fill(Position::default()),
    }
    if surveys.len() < 2 {
        return verdict; // a single log may be cut anywhere
    }
    // The number of kept parts of each transaction.
    let mut kept: HashMap<u64, u64> = HashMap::new();
    for (survey, keep) in surveys.iter().zip(&verdict.keep) {
        for part in survey.parts.iter().take_while(|part| part.at < *keep) {
            *kept.entry(part.mark.number).or_default() += 1;
        }
    }
    // A busy log forgets its part of an old transaction sooner than an idle one.
    let parts_from = surveys.iter().map(|survey| survey.parts_from).max();
    loop {
        let mut changed = false;
        for (survey, keep) in surveys.iter().zip(&mut verdict.keep) {
            let end = *keep;
            let mut parts = survey.parts.iter().take_while(|part| part.at < end);
            let incomplete = parts.find(|part| {
                (part.epoch.is_none() || part.epoch >= parts_from)
                    && kept[&part.mark.number] < part.mark.parts
            });
            if let Some(first) = incomplete {
                for part in std::iter::once(first).chain(parts) {
                    kept.entry(part.mark.number).and_modify(|count| *count -= 1);
                }
                *keep = first.at;
                verdict.steps_dropped += 1;
                changed = true;
            }
        }
        if !changed {
            return verdict;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::effect::{EPOCH_MARK, Effects, Step};
    use crate::persistence::aof::log::{Growing, Log, LogPosition, link_transaction};
    use slotwise_foundation::base::random::Random;
    use slotwise_foundation::resp::request::{Caller, OwnedArgs};

    fn set(effects: &mut Effects, value: &str) {
        let request: OwnedArgs = [&b"SET"[..], b"k", value.as_bytes()].into_iter().collect();
        effects.begin();
        effects.count(1);
        effects.end(&request.args(Caller::default()));
    }

    /// A transaction that leaves a part in each of `shards`.
    fn step(logs: &mut [Effects], number: u64, shards: &[u16], writes: usize) {
        for shard in shards {
            let log = &mut logs[usize::from(*shard)];
            assert!(log.begin_unit());
            for write in 0..writes {
                set(log, &format!("step {number} {write}"));
            }
            log.end_unit(Some(Step::of(number, shards)));
        }
    }

    fn logs(count: usize) -> Vec<Effects> {
        let mut logs: Vec<Effects> = (0..count).map(|_| Effects::default()).collect();
        logs.iter_mut().for_each(|log| log.set_logged(true));
        logs
    }

    /// Surveys logs given as words: annotations, `w` for a write, and `|` between files. Every epoch marker is sealed.
    fn surveys_of(logs: &[&str]) -> Vec<Survey> {
        let of_log = |log: &&str| {
            let mut survey = Survey::default();
            for (at, file) in log.split('|').enumerate() {
                survey.read(at, &file_of(file)[..]).unwrap();
            }
            survey
        };
        logs.iter().map(of_log).collect()
    }

    fn file_of(words: &str) -> Vec<u8> {
        let line = |word| match word {
            "w" => "*2\r\n$4\r\nINCR\r\n$1\r\nk\r\n".to_owned(),
            _ => format!("{word}\r\n"),
        };
        sealed_bytes(
            words
                .split_whitespace()
                .map(line)
                .collect::<String>()
                .as_bytes(),
        )
    }

    /// Asserts that recovery after a power failure cuts each log at its `^`.
    #[track_caller]
    fn assert_cut(logs: &[&str]) {
        let whole: Vec<String> = logs.iter().map(|log| log.replace('^', "")).collect();
        let surveys = surveys_of(&whole.iter().map(String::as_str).collect::<Vec<_>>());
        let kept: Vec<&str> = logs
            .iter()
            .map(|log| log.split_once('^').unwrap().0)
            .collect();
        let expected: Vec<Position> = surveys_of(&kept).iter().map(Survey::end).collect();
        assert_eq!(
            decide(&surveys, cut_to_last_epoch(&surveys).unwrap()).keep,
            expected
        );
    }

    fn sealed_bytes(bytes: &[u8]) -> Vec<u8> {
        let (mut sealed, mut unsealed) = (
            Vec::new(),
            crate::persistence::aof::seal::Unsealed::default(),
        );
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            sealed.extend_from_slice(line);
            unsealed.update(line);
            if line.starts_with(EPOCH_MARK) {
                unsealed.seal(&mut sealed);
            }
        }
        sealed
    }

    fn survey(bytes: &[u8]) -> Survey {
        let mut survey = Survey::default();
        survey.read(0, bytes).unwrap();
        survey
    }

    #[test]
    fn a_log_is_read_up_to_a_moment_and_a_damaged_one_tells_its_own() {
        let set = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\n";
        let first = format!("#AT:500\r\n{set}a\r\n");
        let log = format!("{first}#AT:20\r\n{set}b\r\n#AT:1\r\n{set}c\r\n");
        let read = |log: &str, before| {
            let mut survey = Survey::new(Reading {
                before,
                ..Reading::default()
            });
            let outcome = survey.read(0, log.as_bytes()).is_ok();
            (
                outcome,
                survey.end().offset as usize,
                survey.moment(),
                survey.has_stopped(),
            )
        };
        assert_eq!(read(&log, None), (true, log.len(), Some(521), false));
        assert_eq!(read(&log, Some(520)), (true, first.len(), Some(500), true));
        assert_eq!(read(&log, Some(522)), (true, log.len(), Some(521), false));
        assert_eq!(read(&log, Some(500)), (true, 0, None, true));
        let damaged = log.replace("b\r\n", "b\r\n?");
        let (_, end, moment, _) = read(&damaged, None);
        assert_eq!((end, moment), (log.find("#AT:1\r").unwrap(), Some(520)));
        // A seal that does not match drops everything since the one before it.
        let mut bytes = Vec::new();
        let mut unsealed = crate::persistence::aof::seal::Unsealed::default();
        for piece in [first.as_str(), &log[first.len()..]] {
            unsealed.update(piece.as_bytes());
            bytes.extend_from_slice(piece.as_bytes());
            unsealed.seal(&mut bytes);
        }
        let text = String::from_utf8(bytes).unwrap();
        let (is_well, end, moment, _) = read(&text.replace("\r\nc\r", "\r\nx\r"), None);
        assert_eq!(
            (is_well, end, moment),
            (false, text.find("#AT:20").unwrap(), Some(520))
        );
    }

    #[test]
    fn a_step_without_one_of_its_parts_goes_with_what_follows_it() {
        let mut logs = logs(3);
        set(&mut logs[0], "before");
        step(&mut logs, 1, &[0, 1], 2);
        let whole_until = logs[0].recorded().len() as u64;
        step(&mut logs, 2, &[0, 2], 1);
        set(&mut logs[0], "after");
        let bytes: Vec<Vec<u8>> = logs.iter_mut().map(|log| log.recorded().to_vec()).collect();
        let surveys = [survey(&bytes[0]), survey(&bytes[1]), survey(b"")];
        let verdict = decide(&surveys, CutTo::Ends);
        assert_eq!(verdict.steps_dropped, 1);
        let kept: Vec<u64> = verdict.keep.iter().map(|keep| keep.offset).collect();
        assert_eq!(kept, [whole_until, bytes[1].len() as u64, 0]);
        // Everything is complete, so everything is kept.
        let surveys: Vec<Survey> = bytes.iter().map(|bytes| survey(bytes)).collect();
        let verdict = decide(&surveys, CutTo::Ends);
        assert_eq!(verdict.steps_dropped, 0);
        assert_eq!(verdict.keep[0].offset, bytes[0].len() as u64);
    }

    #[test]
    fn a_unit_that_breaks_off_ends_before_its_beginning() {
        let mut logs = logs(2);
        set(&mut logs[0], "first");
        let first = logs[0].recorded().len();
        step(&mut logs, 7, &[0, 1], 3);
        let bytes = logs[0].recorded().to_vec();
        for length in first..bytes.len() {
            assert_eq!(
                survey(&bytes[..length]).end().offset,
                first as u64,
                "{length}"
            );
        }
        assert_eq!(survey(&bytes).end().offset, bytes.len() as u64);
    }

    #[test]
    fn logs_of_earlier_versions_are_cut_to_the_last_epoch_that_all_contain() {
        let shared: String = (1..=98).map(|it| format!("w #EPOCH:{it} ")).collect();
        assert_cut(&[
            &format!("{shared} ^ w #EPOCH:99 w #EPOCH:100"),
            &format!("{shared} ^ w"),
        ]);
        assert_cut(&["^ w #EPOCH:1", "^"]);
    }

    #[test]
    fn an_idle_log_is_told_from_one_that_has_lost_a_marker() {
        assert_cut(&["w #EPOCH:1/2 w #EPOCH:2/3 ^ w", "w #EPOCH:1/2 ^ w", "^ w"]);
        assert_cut(&["w #EPOCH:1/2 ^ w #EPOCH:2/4", "w #EPOCH:1/2 ^", "^"]);
        assert_cut(&["^ w #EPOCH:1/2", "^ w"]);
        // The only marker of epoch 2 is lost.
        assert_cut(&["w #EPOCH:1/1 ^ w #EPOCH:3/3", "^ w"]);
    }

    #[test]
    fn markers_are_counted_anew_in_the_next_files() {
        let idle = "w #EPOCH:1/3 ^";
        assert_cut(&["w #EPOCH:1/3 w | #EPOCH:2/1 ^", "w #EPOCH:1/3 | ^ w", idle]);
        assert_cut(&["w #EPOCH:1/3 ^ w | #EPOCH:2/2", "w #EPOCH:1/3 ^ | w", idle]);
        // A file that should have been synced before epoch 2 ends inside a command.
        assert_cut(&["w #EPOCH:1/1 ^ | w #EPOCH:2/1", "^ w *2"]);
    }

    #[test]
    fn an_idle_log_is_kept_however_many_epochs_the_others_have() {
        let later: String = (3..300).map(|it| format!("w #EPOCH:{it}/{it} ")).collect();
        let busy = format!("#TX:1/2 w #EPOCH:2/2 {later}");
        assert_cut(&[&format!("{busy} ^"), "#TX:1/2 w #EPOCH:2/2 ^"]);
        let surveys = surveys_of(&[&busy, "#TX:1/2 w #EPOCH:2/2 #TX:4/2 w"]);
        let verdict = decide(&surveys, CutTo::Ends);
        assert_eq!(verdict.keep, [surveys[0].end(), surveys[1].sealed()]);
        assert_eq!(
            cut_to_last_epoch(&surveys_of(&[&busy, ""])),
            None,
            "synced data is missing"
        );
    }

    /// Random single writes and transactions; each log is cut at a random place after all acknowledged data. What is
    /// kept must contain every transaction completely or not at all, and everything acknowledged.
    #[test]
    fn whatever_is_lost_no_step_is_kept_in_part_and_nothing_acknowledged_is_dropped() {
        for seed in 0..400 {
            let mut random = Random::new(seed);
            let count = 2 + (random.next_u64() % 3) as usize;
            let mut logs = logs(count);
            // For each log the ends of its units. A unit is acknowledged when all logs are written up to it, including those
            // that its transactions reach. Here the crash comes at one moment: a transaction may be half written, and
            // everything before it is complete.
            let mut number = 0;
            for _ in 0..60 {
                match random.next_u64() % 3 {
                    1 => {
                        number += 1;
                        let first = (random.next_u64() % count as u64) as u16;
                        let mut shards = vec![first, (first + 1) % count as u16];
                        shards.sort_unstable();
                        step(&mut logs, number, &shards, 1 + (number % 3) as usize);
                    }
                    _ => {
                        let shard = (random.next_u64() % count as u64) as usize;
                        set(&mut logs[shard], &format!("write {seed}"));
                    }
                }
            }
            let acknowledged: Vec<usize> = logs.iter_mut().map(|l| l.recorded().len()).collect();
            // The transaction during which the process is killed, written on some of its shards.
            let everyone: Vec<u16> = (0..count as u16).collect();
            step(&mut logs, number + 1, &everyone, 2);
            let mut bytes: Vec<Vec<u8>> = logs.iter_mut().map(|l| l.recorded().to_vec()).collect();
            for (shard, bytes) in bytes.iter_mut().enumerate() {
                let tail = (bytes.len() - acknowledged[shard]) as u64;
                bytes.truncate(acknowledged[shard] + (random.next_u64() % (tail + 1)) as usize);
            }
            let surveys: Vec<Survey> = bytes.iter().map(|bytes| survey(bytes)).collect();
            let verdict = decide(&surveys, CutTo::Ends);
            let mut seen: HashMap<u64, (u64, u64)> = HashMap::new();
            for (shard, survey) in surveys.iter().enumerate() {
                let keep = verdict.keep[shard];
                assert!(keep.offset >= acknowledged[shard] as u64, "seed {seed}");
                for part in survey.parts.iter().filter(|part| part.at < keep) {
                    let entry = seen.entry(part.mark.number).or_insert((0, part.mark.parts));
                    entry.0 += 1;
                }
            }
            for (number, (parts, wanted)) in seen {
                assert_eq!(parts, wanted, "seed {seed}, step {number}");
            }
        }
    }

    /// A file for which the test decides how far it counts as written, by truncating it.
    struct Slow(Arc<Mutex<Vec<u8>>>);

    impl Growing for Slow {
        fn append(&self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn sync(&self) -> std::io::Result<()> {
            Ok(())
        }

        fn truncate(&self, _: u64) -> std::io::Result<()> {
            Ok(())
        }

        fn fd(&self) -> Option<std::os::fd::RawFd> {
            None
        }
    }

    /// A slow disk writes each log in its own time. The positions that a reply depends on (`Log::add_pending`, with the dependencies
    /// from transactions) must be enough: once they are on disk, nothing before the reply is dropped, however little of the
    /// other logs is there.
    #[test]
    fn whichever_log_the_disk_takes_first_nothing_acknowledged_is_dropped() {
        let mut acknowledged_in_all = 0;
        for seed in 0..2000 {
            let mut random = Random::new(seed);
            let count = 2 + random.below(4) as usize;
            let mut effects = logs(count);
            let contents: Vec<Arc<Mutex<Vec<u8>>>> = (0..count).map(|_| Arc::default()).collect();
            let open = |content: &Arc<Mutex<Vec<u8>>>| Box::new(Slow(content.clone()));
            let mut files: Vec<Log> = contents
                .iter()
                .map(|content| Log::new(open(content), 0))
                .collect();
            let mut written = vec![0; count];
            // The positions that each reply depends on, and where the logs ended when it was made.
            let mut answers: Vec<(Vec<LogPosition>, Vec<(usize, u64)>)> = Vec::new();
            for number in 1..30 {
                let first = random.below(count as u64) as u16;
                let mut shards = vec![first];
                if random.below(2) == 0 {
                    shards.push((first + 1 + random.below(count as u64 - 1) as u16) % count as u16);
                    shards.sort_unstable();
                    step(&mut effects, number, &shards, 1);
                } else {
                    set(&mut effects[usize::from(first)], "alone");
                }
                let at: Vec<usize> = shards.iter().map(|&shard| usize::from(shard)).collect();
                for &shard in &at {
                    let recorded = effects[shard].recorded();
                    let file = files[shard].position().file;
                    let before = file.written_of(u64::MAX);
                    files[shard]
                        .append(&recorded[written[shard]..], None)
                        .unwrap();
                    file.truncate(before).unwrap();
                    written[shard] = recorded.len();
                }
                if at.len() > 1 {
                    let parts = files.iter_mut().enumerate().filter(|it| at.contains(&it.0));
                    link_transaction(&mut parts.map(|it| it.1).collect::<Vec<_>>());
                }
                let (mut positions, mut ends) = (Vec::new(), Vec::new());
                for &shard in &at {
                    files[shard].add_pending(&mut positions);
                    ends.push((shard, written[shard] as u64));
                }
                answers.push((positions, ends));
                if random.below(4) == 0 {
                    let position = files[random.below(count as u64) as usize].position();
                    position.file.truncate(position.to).unwrap();
                }
            }
            let left: Vec<Vec<u8>> = files
                .iter()
                .zip(&contents)
                .map(|(file, content)| {
                    let position = file.position();
                    let content = content.lock().unwrap();
                    let is_there = |length: &usize| {
                        let to = *length as u64;
                        LogPosition {
                            to,
                            ..position.clone()
                        }
                        .is_written()
                    };
                    let length = (0..=content.len()).rev().find(is_there).unwrap_or(0);
                    content[..length].to_vec()
                })
                .collect();
            let surveys: Vec<Survey> = left.iter().map(|bytes| survey(bytes)).collect();
            let verdict = decide(&surveys, CutTo::Ends);
            for (positions, ends) in &answers {
                if positions.iter().all(LogPosition::is_written) {
                    acknowledged_in_all += 1;
                    for (shard, end) in ends {
                        assert!(verdict.keep[*shard].offset >= *end, "seed {seed}");
                    }
                }
            }
        }
        assert!(acknowledged_in_all > 10_000);
    }
}
