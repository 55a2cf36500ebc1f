//! The ordered effect stream of one shard, as the bytes its readers want.
//!
//! Effects are kept as RESP commands one after the other, the form of append-only files and of replication, with a
//! SELECT wherever the database changes. A *unit* is what must be reproduced as a whole: a command with its
//! consequences, an EXEC, a script. A unit of several commands stands between MULTI and EXEC. A unit that is one
//! shard's part of a step over several shards begins with an annotation line that names the step and the number of
//! its parts (docs/internals/formats.md), so that a reader of the files can tell whether all parts are there.
//!
//! There are two readers. The log writes the bytes down and clears them. The stream that replicas follow gets the same
//! bytes before that, with marks where it differs ([`Block`]).

use super::block::{Block, BlockBuffer, Mark, Marked, Part};
use super::loan::Loan;
use super::order::{Order, Piece, PositionCounter};
use super::segment::{EXEC, MULTI};
use super::tap::Tap;
use super::write_stamps::WriteStamps;
use slotwise_foundation::base::in_flight::{Buffered, allocated};
use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::request::{Args, write_parts};

/// First word of the annotation of a part of a cross-shard step: `#TX:number/parts`.
pub const TRANSACTION_MARK: &[u8] = b"#TX:";
/// First word of the annotation that ends an epoch in a log: `#EPOCH:number/markers`.
pub const EPOCH_MARK: &[u8] = b"#EPOCH:";
/// First word of an annotation with a checksum: XXH64 of all bytes of the file since the last such annotation, in
/// hexadecimal digits.
pub const SEAL_MARK: &[u8] = b"#SEAL:";
/// First word of the annotation in front of each append: microseconds since the one before it in the file, or, of the first,
/// since the server's start. All logs of a server go by the same clock, so a moment is found again in each.
pub const MOMENT_MARK: &[u8] = b"#AT:";
/// First word of Redis's annotation of time, in Unix seconds.
pub const TIME_MARK: &[u8] = b"#TS:";

/// A count of commands that gets a unit framed with MULTI and EXEC.
const EMPTY_TRANSACTION: usize = 2;

/// Bytes that a stream keeps allocated while it is empty.
const KEEP_BYTES: usize = 64 * 1024;

/// Who gets the effects of a command (redis.set_repl).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Audience {
    /// Logs and replicas.
    #[default]
    All,
    /// Logs alone.
    Logs,
    /// Replicas alone.
    Replicas,
    /// Neither of them.
    Nobody,
}

/// A step over several shards.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    /// Its number.
    pub number: u64,
    /// The shards whose logs hold a part of it, ascending.
    pub logged: &'a [u16],
    /// The shards that have something for replicas, PUBLISH included.
    pub streamed: &'a [u16],
}

impl<'a> Step<'a> {
    /// A step with the same parts for logs and for replicas.
    pub fn of(number: u64, shards: &'a [u16]) -> Self {
        Step {
            number,
            logged: shards,
            streamed: shards,
        }
    }
}

/// The beginning of a unit: its size and the database that it has selected.
#[derive(Debug)]
struct Savepoint {
    bytes: usize,
    marks: usize,
    pieces: usize,
    commands: usize,
    asides: usize,
    db: Option<u32>,
}

/// What a shard has done, in order.
#[derive(Debug, Default)]
pub struct Effects {
    /// There is a reader: `logged`, `streamed` or `tap`.
    wanted: bool,
    /// A log reads the stream.
    logged: bool,
    /// Replicas are sent the stream.
    streamed: bool,
    /// Changes to data since start, as `rdb_changes_since_last_save` counts them.
    changes: u64,
    /// `changes` when the running command began.
    before: u64,
    /// The running command has said what to record instead of itself.
    said: bool,
    /// A command is running.
    running: bool,
    /// Commands belong to a unit that the caller ends.
    in_unit: bool,
    /// Who gets the effects of commands.
    audience: Audience,
    /// Bytes that have been recorded and not been cleared.
    bytes: Vec<u8>,
    /// The memory of `bytes` beyond what is always kept.
    memory: Buffered,
    /// Marks in these bytes for replicas.
    marks: Vec<Mark>,
    /// The pieces of the parts among these marks.
    pieces: Vec<Piece>,
    /// What replicas get of the current unit, in case it becomes a part.
    order: Order,
    /// How many of the bytes have been sent to replicas.
    handed: usize,
    /// The database selected there.
    handed_db: Option<u32>,
    /// Parts of steps over several shards are among them.
    has_step: bool,
    /// The last exclusive transaction with a part here.
    last_exclusive: Option<u64>,
    /// The number of the last loan that was recorded here.
    last_loan: u64,
    /// An exclusive transaction that recovery keeps only together with this many of the bytes.
    tied: Option<(u64, usize)>,
    /// Where the current unit begins in `bytes`, after a SELECT that precedes it.
    unit_from: usize,
    /// Commands recorded in the current unit.
    unit_commands: usize,
    /// Commands in it that only replicas get.
    unit_asides: usize,
    /// Where it begins in `marks`.
    unit_marks: usize,
    /// The database selected at the end of `bytes`; `None` if the next command needs a SELECT.
    db: Option<u32>,
    /// The number of bytes and marks and the selected database before the current unit, for `rollback_unit`.
    before_unit: Option<(usize, usize, Option<u32>)>,
    /// What a rollback keeps of the current unit, if anything.
    savepoint: Option<Savepoint>,
    /// The copy for slot migrations, while there are any.
    tap: Option<Box<Tap>>,
    /// Present on a primary in lossless mode.
    pub write_stamps: Option<Box<WriteStamps>>,
}

impl Effects {
    /// A log begins or ceases to read the stream.
    pub fn set_logged(&mut self, logged: bool) {
        self.logged = logged;
        self.forget_db();
        self.readers_changed();
    }

    /// Replicas are sent the stream from here on, or no longer. Everything before must have been read.
    pub fn set_streamed(&mut self, streamed: bool) {
        self.streamed = streamed;
        self.marks.clear();
        (self.pieces, self.order) = Default::default();
        self.unit_marks = 0;
        self.handed = self.bytes.len();
        self.handed_db = self.db;
        self.readers_changed();
    }

    /// Slot migrations begin or cease to read the effects. Called between units.
    pub fn set_tapped(&mut self, tapped: bool) {
        if tapped != self.tap.is_some() {
            self.tap = tapped.then(Box::default);
            self.readers_changed();
        }
    }

    /// Takes what has been recorded for slot migrations, if there is anything and no unit is open.
    pub fn take_tapped(&mut self) -> Option<Tap> {
        let tap = self
            .tap
            .as_mut()
            .filter(|tap| !tap.is_empty() && !self.in_unit)?;
        Some(std::mem::take(tap))
    }

    /// Without a reader nothing is recorded, and what has not been read is dropped.
    fn readers_changed(&mut self) {
        self.wanted = self.logged || self.streamed || self.tap.is_some();
        if !self.wanted {
            self.bytes = Vec::new();
            (self.marks, self.unit_marks) = (Vec::new(), 0);
            self.handed = 0;
            self.unit_from = 0;
            (self.unit_commands, self.unit_asides) = (0, 0);
            (self.has_step, self.tied) = (false, None);
            self.in_unit = false;
        }
    }

    /// Whether replicas are sent the stream.
    #[inline]
    pub fn streamed(&self) -> bool {
        self.streamed
    }

    /// Whether the stream has a reader: worth asking before building an effect.
    #[inline]
    pub fn wanted(&self) -> bool {
        self.wanted
    }

    /// Whether the log gets what is recorded now.
    pub fn reaches_log(&self) -> bool {
        self.logged && matches!(self.audience, Audience::All | Audience::Logs)
    }

    /// Whether any reader does.
    pub fn reaches_reader(&self) -> bool {
        let is_for_replicas = matches!(self.audience, Audience::All | Audience::Replicas);
        self.reaches_log() || self.streamed && is_for_replicas || self.is_tapped()
    }

    /// Whether slot migrations read the effects.
    pub fn is_tapped(&self) -> bool {
        self.tap.is_some()
    }

    /// Counts `n` changes to data. Every handler that changes something calls it, through `Shard::changed`.
    #[inline]
    pub fn count(&mut self, n: u64) {
        self.changes += n;
    }

    /// Changes to data since start.
    #[inline]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// A command begins.
    #[inline]
    pub fn begin(&mut self) {
        self.before = self.changes;
        self.said = false;
        self.running = true;
    }

    /// Whether the running command has changed data so far.
    pub fn has_changed(&self) -> bool {
        self.changes != self.before
    }

    /// Whether it has done so, or has recorded an effect.
    #[inline]
    pub fn has_written(&self) -> bool {
        self.has_changed() | self.said
    }

    /// Whether a unit of several commands has begun and not ended.
    pub fn is_in_unit(&self) -> bool {
        self.in_unit
    }

    /// Whether writes have to be logged, forwarded or stamped.
    #[inline]
    pub fn needs_flush(&self) -> bool {
        self.wanted | self.write_stamps.is_some()
    }

    /// Sets who gets the effects of commands from here on (redis.set_repl). What is recorded aside always goes to both.
    pub fn set_audience(&mut self, audience: Audience) {
        self.audience = audience;
    }

    /// Leaves only those readers that are in `audience` too. Returns the audience to restore.
    pub fn narrow_audience(&mut self, audience: Audience) -> Audience {
        let narrowed = match (self.audience, audience) {
            (Audience::All, other) | (other, Audience::All) => other,
            (current, _) if current == audience => current,
            _ => Audience::Nobody,
        };
        std::mem::replace(&mut self.audience, narrowed)
    }

    /// In a split transaction: replicas get the following effects at this position among the requests of all its shards.
    #[inline]
    pub fn set_position(&mut self, position: u32) {
        if self.streamed && self.in_unit {
            self.order.begin_request(position);
        }
    }

    /// Replicas get the current units of all shards with this counter in the order of recording. Overrides `set_position`.
    pub fn order_by(&mut self, counter: &PositionCounter) {
        self.order.counter = Some(counter.clone());
    }

    /// Gives the current unit a part in the replication stream, even if it records nothing.
    pub fn ensure_streamed_part(&mut self) {
        self.unit_asides += usize::from(self.streamed && self.in_unit);
    }

    /// Records `parts` in place of the running command. Called again, it records several.
    pub fn record(&mut self, db: usize, parts: &[&[u8]]) {
        self.said = true;
        if self.wanted {
            self.append_for_audience(db as u32, parts.len(), parts.iter().copied());
        }
    }

    /// Like `record`, for a command that replicas get from another shard of the unit.
    pub fn record_duplicate(&mut self, db: usize, parts: &[&[u8]]) {
        let audience = self.narrow_audience(Audience::Logs);
        self.record(db, parts);
        self.audience = audience;
        if matches!(audience, Audience::All | Audience::Replicas) {
            self.ensure_streamed_part();
        }
    }

    /// Logs this shard's record of a loan in place of the running command.
    pub fn record_loan(&mut self, db: usize, loan: &Loan<'_>) {
        assert!(self.in_unit, "a loan is a part of a transaction");
        self.last_loan = loan.number();
        let audience = self.narrow_audience(Audience::Logs);
        loan.encode(|parts| self.record(db, parts));
        self.audience = audience;
    }

    /// The number of the last loan that was recorded here, or zero.
    pub fn last_loan(&self) -> u64 {
        self.last_loan
    }

    /// Like `record`, for this shard's share of a multi-key request. `keys` are the indexes of its keys in that request. Replicas
    /// get one command for consecutive calls with the same `position`, which is `None` at first.
    pub fn record_share(
        &mut self,
        db: usize,
        parts: &[&[u8]],
        keys: &[u32],
        position: &mut Option<u64>,
    ) {
        let pieces = self.order.pieces.len();
        self.record(db, parts);
        if self.order.pieces.len() > pieces && !keys.is_empty() {
            let step = (parts.len() - 1) / keys.len();
            let lengths = parts[1..]
                .chunks(step)
                .map(|it| it.iter().copied().map(bulk_bytes).sum());
            self.order
                .divide(position, step, keys.iter().copied().zip(lengths));
        }
    }

    /// Sends replicas a command that changes no data and is in no log: PUBLISH.
    pub fn tell_replicas<'a>(
        &mut self,
        db: usize,
        count: usize,
        parts: impl Iterator<Item = &'a [u8]>,
    ) {
        if self.streamed {
            let mut bytes = Vec::new();
            write_parts(&mut bytes, count, parts);
            let (db, bytes) = (db as u32, bytes.into_boxed_slice());
            self.order.push(db, bytes.len());
            self.mark(self.bytes.len(), Marked::ReplicasOnly { db, bytes });
            self.unit_asides += 1;
        }
    }

    fn mark(&mut self, at: usize, what: Marked) {
        self.marks.push(Mark { at, what });
    }

    /// Appends a command for its audience.
    fn append_for_audience<'a>(
        &mut self,
        db: u32,
        count: usize,
        parts: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        if let Some(tap) = &mut self.tap {
            write_parts(&mut tap.bytes, count, parts.clone());
        }
        match self.audience {
            Audience::All => self.append_for_all(db, count, parts),
            Audience::Logs if self.logged => {
                let at = self.append(db, count, parts);
                if self.streamed {
                    let length = self.bytes.len() - at;
                    self.mark(at, Marked::LogsOnly { length });
                }
            }
            Audience::Replicas => self.tell_replicas(db as usize, count, parts),
            Audience::Logs | Audience::Nobody => {}
        }
    }

    fn append_for_all<'a>(&mut self, db: u32, count: usize, parts: impl Iterator<Item = &'a [u8]>) {
        let at = self.append(db, count, parts);
        if self.streamed {
            self.order.push(db, self.bytes.len() - at);
        }
    }

    /// Keys that the running command deletes aside are units of their own from here on. SCAN and RANDOMKEY look at keys
    /// that no client named, so what expires there is no transaction (7.2).
    pub fn let_asides_stand_alone(&mut self) {
        self.running = false;
    }

    /// Records nothing for the running command, though it changed something.
    pub fn suppress(&mut self) {
        self.said = true;
    }

    /// Lossless mode: marks the slot of a changed key that the running command does not name.
    pub fn note_undeclared_write(&mut self, slot: Slot) {
        if let Some(stamps) = &mut self.write_stamps {
            stamps.note_write(Some(slot));
        }
    }

    /// Records a deletion of a key that has expired or is evicted, which is not the effect of the running command, if
    /// there is one. `parts` name that key first, or no key if all are deleted.
    pub fn record_aside(&mut self, db: usize, parts: &[&[u8]]) {
        if let Some(stamps) = &mut self.write_stamps {
            stamps.note_write(parts.get(1).map(|key| key_slot(key)));
        }
        if self.wanted {
            if let Some(tap) = &mut self.tap {
                tap.asides.push(tap.bytes.len());
                write_parts(&mut tap.bytes, parts.len(), parts.iter().copied());
            }
            self.append_for_all(db as u32, parts.len(), parts.iter().copied());
            if !self.running && !self.in_unit {
                self.close_unit(None);
            }
        }
    }

    /// The command ends: records the request itself if it has changed data and said nothing else. Returns whether it
    /// has changed anything.
    #[inline]
    pub fn end(&mut self, args: &Args<'_>) -> bool {
        let changed = self.has_changed();
        self.running = false;
        if self.wanted {
            self.end_wanted(args, changed);
            self.memory
                .set(allocated(&self.bytes).saturating_sub(KEEP_BYTES));
        }
        changed
    }

    fn end_wanted(&mut self, args: &Args<'_>, changed: bool) {
        if changed && !self.said {
            let pieces = self.order.pieces.len();
            self.append_request(args);
            if self.order.pieces.len() > pieces
                && let Some((keys, step)) = args.share()
            {
                let length = |at: usize| (at..at + step).map(|at| bulk_bytes(args.get(at))).sum();
                let lengths = (1..args.len()).step_by(step).map(length);
                self.order.divide(
                    &mut None,
                    step,
                    keys.iter().map(|key| key.index).zip(lengths),
                );
            }
        }
        if !self.in_unit {
            self.close_unit(None);
        }
    }

    /// Makes the following commands one unit: EXEC, a script, a step over several shards. False when a unit has begun
    /// already, which ends where it began, or when the stream has no reader.
    #[must_use]
    pub fn begin_unit(&mut self) -> bool {
        let begins = self.wanted && !self.in_unit;
        if begins {
            self.before_unit = Some((self.bytes.len(), self.marks.len(), self.db));
            self.tap.iter_mut().for_each(|tap| tap.begin_unit());
        }
        self.in_unit |= begins;
        begins
    }

    /// Ends the unit. `step` is the step over several shards that it is a part of, with the other participants.
    pub fn end_unit(&mut self, step: Option<Step<'_>>) {
        self.in_unit = false;
        if self.wanted {
            self.has_step |= self.has_part() && step.is_some_and(|step| step.logged.len() > 1);
            self.close_unit(step);
        }
    }

    /// Ends the unit of a fragment. The other shards' logs count this part of `step` without knowing whether it changed anything,
    /// so an empty one is recorded as an empty transaction.
    pub fn end_fragment(&mut self, step: Step<'_>) {
        self.ensure_part();
        self.end_unit(Some(step));
    }

    /// Records an empty part of `step`, ahead of the current unit if one is open. False if the stream has no reader.
    pub fn insert_empty_part(&mut self, step: Step<'_>) -> bool {
        if !self.wanted {
            return false;
        }
        if !self.in_unit {
            self.close_unit(None);
        }
        let (from, open) = (
            self.unit_from,
            (self.in_unit, self.unit_commands, self.unit_asides),
        );
        let (bytes, mut marks) = (
            self.bytes.split_off(from),
            self.marks.split_off(self.unit_marks),
        );
        (self.unit_commands, self.unit_asides, self.before_unit) = (0, 0, None);
        let order = std::mem::take(&mut self.order);
        self.end_fragment(step);
        self.order = order;
        marks
            .iter_mut()
            .for_each(|mark| mark.at += self.unit_from - from);
        self.bytes.extend(bytes);
        self.marks.extend(marks);
        (self.in_unit, self.unit_commands, self.unit_asides) = open;
        true
    }

    /// Records the current unit as an empty transaction if it has recorded nothing else.
    pub fn ensure_part(&mut self) {
        if self.wanted && !self.has_part() {
            self.unit_commands = EMPTY_TRANSACTION;
        }
    }

    /// Notes that recovery keeps an exclusive transaction, which has just ended, only together with all that is recorded here.
    pub fn tie_to(&mut self, number: u64, has_part: bool) {
        self.tied = Some((number, self.bytes.len()));
        if has_part {
            self.last_exclusive = Some(number);
        }
    }

    /// The last of these transactions that the current unit follows in this log, if it has a part here.
    pub fn followed_transaction(&self) -> Option<u64> {
        self.last_exclusive.filter(|_| self.has_part())
    }

    /// Whether nothing was recorded since `tie_to` was called for this transaction.
    pub fn is_tied_to(&self, number: u64) -> bool {
        self.tied == Some((number, self.bytes.len()))
    }

    /// Notes how much of the current unit `rollback_unit` keeps: a script may be a part of a larger unit.
    pub fn set_savepoint(&mut self) {
        self.tap.iter_mut().for_each(|tap| tap.begin_unit());
        self.savepoint = self.has_streamed_part().then(|| Savepoint {
            bytes: self.bytes.len() - self.unit_from,
            marks: self.marks.len() - self.unit_marks,
            pieces: self.order.pieces.len(),
            commands: self.unit_commands,
            asides: self.unit_asides,
            db: self.db,
        });
    }

    /// Drops the current unit from the savepoint on, because its changes have been undone. `changes` is the number of changes
    /// at the savepoint.
    pub fn rollback_unit(&mut self, changes: u64) {
        (self.changes, self.before) = (changes, changes);
        if !self.in_unit {
            return;
        }
        self.tap.iter_mut().for_each(|tap| tap.rollback_unit());
        if let Some(kept) = self.savepoint.take() {
            self.bytes.truncate(self.unit_from + kept.bytes);
            self.marks.truncate(self.unit_marks + kept.marks);
            self.order.pieces.truncate(kept.pieces);
            (self.unit_commands, self.unit_asides) = (kept.commands, kept.asides);
            self.db = kept.db;
            return;
        }
        self.order.pieces.clear();
        match self.before_unit.take() {
            Some((bytes, marks, db)) => {
                (self.unit_from, self.unit_marks, self.db) = (bytes, marks, db);
            }
            None => self.forget_db(), // the bytes before the unit have been read
        }
        self.bytes.truncate(self.unit_from);
        self.marks.truncate(self.unit_marks);
        (self.unit_commands, self.unit_asides) = (0, 0);
    }

    /// The current unit will never be whole, since the server ends: drops it, and all that would come after it.
    pub fn forsake_unit(&mut self) {
        if self.in_unit {
            self.bytes.truncate(self.unit_from);
            self.marks.truncate(self.unit_marks);
        }
        (self.unit_commands, self.unit_asides) = (0, 0);
        self.in_unit = false;
        self.tap.iter_mut().for_each(|tap| tap.rollback_unit());
        (self.wanted, self.logged, self.streamed) = (false, false, false);
    }

    /// Whether the current unit has recorded anything for logs: only then this shard's log has a part in a step.
    pub fn has_part(&self) -> bool {
        self.unit_commands > 0
    }

    /// Whether the current unit has anything for replicas.
    pub fn has_streamed_part(&self) -> bool {
        self.unit_commands + self.unit_asides > 0
    }

    fn close_unit(&mut self, step: Option<Step<'_>>) {
        self.frame_unit(step);
        if self.streamed {
            self.order.clear();
        }
    }

    #[inline]
    fn frame_unit(&mut self, step: Option<Step<'_>>) {
        let commands = std::mem::take(&mut self.unit_commands);
        let asides = std::mem::take(&mut self.unit_asides);
        let from = std::mem::replace(&mut self.unit_from, self.bytes.len());
        if commands + asides == 0 {
            self.unit_marks = self.marks.len();
            return;
        }
        let body = self.bytes.len() - from;
        // The header depends on the whole unit, so it is appended and then moved to the front.
        if commands > 0
            && let Some(Step { number, logged, .. }) = step
            && logged.len() > 1
        {
            annotate_part(&mut self.bytes, number, logged.len());
        }
        if commands > 1 {
            self.bytes.extend_from_slice(MULTI);
        }
        let head = self.bytes.len() - from - body;
        if head > 0 {
            self.bytes[from..].rotate_right(head);
        }
        if commands > 1 {
            self.bytes.extend_from_slice(EXEC);
        }
        self.unit_from = self.bytes.len();
        if self.streamed && (head > 0 || step.is_some() || asides > 0) {
            self.mark_unit(from, head, body, step);
            let is_alone = step.is_none_or(|step| step.streamed.len() < 2);
            if is_alone && commands < 2 && commands + asides > 1 {
                self.frame_for_replicas(from);
            }
        }
        self.unit_marks = self.marks.len();
    }

    /// Adds the marks of the unit at `from`, before which `head` bytes were inserted.
    fn mark_unit(&mut self, from: usize, head: usize, body: usize, step: Option<Step<'_>>) {
        let within = self.unit_marks;
        self.marks[within..]
            .iter_mut()
            .for_each(|mark| mark.at += head);
        if let Some(Step {
            number, streamed, ..
        }) = step
            && streamed.len() > 1
        {
            let length = self.bytes.len() - from;
            let part = Part {
                number,
                participants: streamed.len(),
                length,
                head,
                tail: length - head - body,
                marks: self.marks.len() - within,
                pieces: self.order.pieces.len(),
            };
            self.pieces.append(&mut self.order.pieces);
            let what = Marked::Part(part);
            self.marks.insert(within, Mark { at: from, what });
        } else if head > 0 && self.bytes[from] == b'#' {
            // For replicas this is no part of a step: the other shards had nothing for them.
            let length = line_end(&self.bytes[from..]);
            let what = Marked::LogsOnly { length };
            self.marks.insert(within, Mark { at: from, what });
        }
    }

    /// For logs the unit at `from` is one command or none, but for replicas several: they get a transaction.
    fn frame_for_replicas(&mut self, from: usize) {
        let within = self.unit_marks;
        let db = self.marks[within..]
            .iter()
            .find_map(|mark| match mark.what {
                Marked::ReplicasOnly { db, .. } => Some(db),
                _ => None,
            });
        let db = self.db.or(db).unwrap_or_default();
        let frame = |bytes: &[u8], at: usize| Mark {
            at,
            what: Marked::ReplicasOnly {
                db,
                bytes: bytes.into(),
            },
        };
        self.marks.insert(within, frame(MULTI, from));
        self.marks.push(frame(EXEC, self.bytes.len()));
    }

    /// Appends one command, with a SELECT before it when the database changes. Returns where the command begins.
    fn append<'a>(
        &mut self,
        db: u32,
        count: usize,
        parts: impl Iterator<Item = &'a [u8]>,
    ) -> usize {
        if self.db != Some(db) {
            let number = format_i64(i64::from(db));
            let at = self.bytes.len();
            write_parts(&mut self.bytes, 2, [&b"SELECT"[..], &number].into_iter());
            if self.streamed {
                let length = self.bytes.len() - at;
                self.mark(at, Marked::Select { length, db });
            }
            if self.unit_commands + self.unit_asides == 0 {
                // The SELECT stands before MULTI, as Redis writes it.
                (self.unit_from, self.unit_marks) = (self.bytes.len(), self.marks.len());
            }
            self.db = Some(db);
        }
        let at = self.bytes.len();
        write_parts(&mut self.bytes, count, parts);
        self.unit_commands += 1;
        at
    }

    /// Appends the request itself: as it was received if that is the usual form, or else composed again.
    fn append_request(&mut self, args: &Args<'_>) {
        match verbatim(args) {
            Some(bytes) if self.db == Some(args.caller.db) && self.audience == Audience::All => {
                if let Some(tap) = &mut self.tap {
                    tap.bytes.extend_from_slice(bytes);
                }
                self.bytes.extend_from_slice(bytes);
                self.unit_commands += 1;
                if self.streamed {
                    self.order.push(args.caller.db, bytes.len());
                }
            }
            _ => {
                self.append_for_audience(args.caller.db, args.len(), args.iter_from(0));
            }
        }
    }

    /// Whether there is something that replicas have not been sent.
    #[inline]
    pub fn has_to_hand_on(&self) -> bool {
        self.streamed && (self.handed < self.bytes.len() || !self.marks.is_empty())
    }

    /// Takes what replicas have not been sent, with the help of an empty `buffer`. The current unit is left out until it is whole.
    pub fn hand_on<'a>(&'a mut self, buffer: &'a mut BlockBuffer) -> Block<'a> {
        let (to, marks) = if self.in_unit {
            self.before_unit = None;
            (self.unit_from, self.unit_marks)
        } else {
            self.close_unit(None);
            (self.bytes.len(), self.marks.len())
        };
        let (db, from) = (self.handed_db, self.handed);
        for mark in self.marks.drain(..marks) {
            if let Marked::Select { db, .. } = mark.what {
                self.handed_db = Some(db);
            }
            buffer.marks.push(Mark {
                at: mark.at - from,
                what: mark.what,
            });
        }
        self.unit_marks -= marks;
        self.handed = to;
        std::mem::swap(&mut self.pieces, &mut buffer.pieces);
        Block {
            bytes: &self.bytes[from..to],
            marks: &buffer.marks,
            pieces: &buffer.pieces,
            db,
        }
    }

    /// The next command gets a SELECT: the log begins a new file.
    pub fn forget_db(&mut self) {
        self.db = None;
    }

    /// Whether there are no bytes to read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Bytes that wait to be read.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// What has been recorded and not been cleared. The current unit is left out until it is whole.
    pub fn recorded(&mut self) -> &[u8] {
        if self.in_unit {
            return &self.bytes[..self.unit_from];
        }
        self.close_unit(None);
        &self.bytes
    }

    /// Takes those bytes without a copy, unless a unit is open. `clear` must follow.
    pub fn take_recorded(&mut self) -> Vec<u8> {
        if self.in_unit {
            return self.recorded().to_vec();
        }
        self.close_unit(None);
        self.handed = 0;
        std::mem::take(&mut self.bytes)
    }

    /// Whether that includes parts of steps over several shards.
    pub fn has_step(&self) -> bool {
        self.has_step
    }

    /// Drops what has been recorded, after it was read.
    pub fn clear(&mut self) {
        (self.has_step, self.tied) = (false, None);
        let gone = match self.in_unit {
            true => self.unit_from,
            false => self.bytes.len(),
        };
        self.handed = self.handed.saturating_sub(gone);
        for mark in &mut self.marks {
            mark.at = mark.at.saturating_sub(gone); // what was not sent to replicas is lost: see `set_streamed`
        }
        if self.in_unit {
            self.before_unit = None;
            self.bytes.drain(..self.unit_from);
        } else {
            self.bytes.clear();
            self.bytes.shrink_to(KEEP_BYTES);
            self.memory.set(0);
            self.order.pieces.clear();
            (self.unit_commands, self.unit_asides) = (0, 0);
        }
        self.unit_from = 0;
    }
}

/// Appends the annotation of a part of a step.
fn annotate_part(out: &mut Vec<u8>, number: u64, parts: usize) {
    out.extend_from_slice(TRANSACTION_MARK);
    out.extend_from_slice(&format_i64(number as i64));
    out.push(b'/');
    out.extend_from_slice(&format_i64(parts as i64));
    out.extend_from_slice(b"\r\n");
}

/// Bytes of the first line with its end.
fn line_end(bytes: &[u8]) -> usize {
    memchr::memchr(b'\n', bytes).map_or(bytes.len(), |end| end + 1)
}

/// Bytes of a line like `$64` with its end.
#[inline]
fn line_bytes(number: usize) -> usize {
    match number {
        0..=9 => 4,
        10..=99 => 5,
        100..=999 => 6,
        _ => number.ilog10() as usize + 4,
    }
}

/// Bytes of an argument as a bulk string.
fn bulk_bytes(argument: &[u8]) -> usize {
    line_bytes(argument.len()) + argument.len() + 2
}

/// Whether the line that ends before `end` has this marker and number.
#[inline]
fn says(bytes: &[u8], end: usize, marker: u8, number: usize) -> bool {
    let Some(line) = bytes.get(end - line_bytes(number)..end) else {
        return false;
    };
    let mut rest = number;
    let is_number = line[1..line.len() - 2].iter().rev().all(|digit| {
        let expected = b'0' + (rest % 10) as u8;
        rest /= 10;
        *digit == expected
    });
    is_number && line[0] == marker && ends_line(line)
}

/// Unlike `ends_with`, this never becomes a call of `memcmp`, which would be made for each argument.
#[inline(always)]
fn ends_line(bytes: &[u8]) -> bool {
    matches!(bytes, [.., b'\r', b'\n'])
}

/// The bytes of a request if they are as RESP writes them: each argument after its length, with nothing between. Inline
/// requests, lengths with leading zeros, and arguments that were copied here are not.
#[inline]
fn verbatim<'a>(args: &Args<'a>) -> Option<&'a [u8]> {
    let (bytes, spans) = args.parts();
    let first = spans.first()?.start as usize;
    let start =
        first.checked_sub(line_bytes(spans[0].length as usize) + line_bytes(spans.len()))?;
    let mut end = start + line_bytes(spans.len());
    for span in spans {
        let (from, length) = (span.start as usize, span.length as usize);
        if from != end + line_bytes(length) || !says(bytes, from, b'$', length) {
            return None;
        }
        end = from + length + 2;
    }
    let whole = bytes.get(start..end)?;
    let head = start + line_bytes(spans.len());
    (says(bytes, head, b'*', spans.len()) && ends_line(whole)).then_some(whole)
}

#[cfg(test)]
#[path = "stream_tests.rs"]
mod tests;
