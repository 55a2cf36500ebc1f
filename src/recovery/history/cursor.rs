//! Reads one shard's log across its files, tracking the time, the database and the transaction of each command.

use std::io::{Read, Take};
use std::path::PathBuf;

use crate::Halt;
use crate::own::Logs;
use crate::source::cannot_read;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_store::effect::{EPOCH_MARK, Loan, MOMENT_MARK, SEAL_MARK};
use slotwise_store::persistence::aof::annotation::{TransactionMark, number_after};
use slotwise_store::persistence::aof::log::CLOCK_MARK;
use slotwise_store::persistence::aof::reader::{Item, LogProblem, LogReader};
use slotwise_store::persistence::aof::recovery::Position;

/// What a cursor has just read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A moment: the beginning of an append.
    Append,
    /// A command other than SELECT, MULTI and EXEC.
    Command,
    /// A seal, which has verified everything before it.
    Seal,
    /// An epoch marker. All parts of the transactions before it were appended earlier.
    Epoch,
    Other,
}

/// What is known about the last item read.
#[derive(Debug, Default)]
pub(super) struct Context {
    /// Where the item begins.
    pub at: Position,
    /// Where its unit begins: the command, or the transaction that it belongs to.
    pub unit: Position,
    /// Where the last complete unit ends.
    pub complete: Position,
    /// The unit's cross-shard transaction.
    pub transaction: Option<TransactionMark>,
    /// The moment of the append; `None` in logs of earlier versions.
    pub moment: Option<u64>,
    pub db: i64,
    /// The item is between MULTI and EXEC.
    pub in_multi: bool,
    origin_unix_us: Option<u64>,
    in_unit: bool,
}

impl Context {
    /// The time of the append; `None` in logs of earlier versions.
    pub fn unix_ms(&self) -> Option<i64> {
        Some((self.origin_unix_us?.saturating_add(self.moment?) / 1000) as i64)
    }

    /// The cross-shard transaction whose part the item has completed.
    pub fn completed_transaction(&self) -> Option<TransactionMark> {
        self.transaction.filter(|_| !self.in_unit)
    }

    fn on_annotation(&mut self, text: &[u8]) -> Event {
        if let Some(since) = number_after(MOMENT_MARK, text) {
            self.moment = Some(since.saturating_add(self.moment.unwrap_or(0)));
            return Event::Append;
        }
        if text.starts_with(SEAL_MARK) {
            return Event::Seal;
        }
        if text.starts_with(EPOCH_MARK) {
            return Event::Epoch;
        }
        if let Some(origin) = number_after(CLOCK_MARK, text) {
            self.origin_unix_us = Some(origin);
        } else if let Some(transaction) = TransactionMark::parse(text) {
            (self.transaction, self.in_unit) = (Some(transaction), true);
        }
        Event::Other
    }

    fn on_command(&mut self, args: &Args<'_>) -> Event {
        if args.is(0, "select") {
            self.db = args.opt(1).and_then(parse_i64).unwrap_or(0);
            return Event::Other;
        }
        let (begins, ends) = (args.is(0, "multi"), args.is(0, "exec"));
        self.in_multi = begins || (self.in_multi && !ends);
        self.in_unit = self.in_multi;
        match begins || ends {
            true => Event::Other,
            false => Event::Command,
        }
    }
}

/// A position in one log that only moves forward.
pub(super) struct Cursor<'a> {
    logs: &'a Logs<'a>,
    files: &'a [PathBuf],
    /// Nothing beyond this is read.
    end: Position,
    file: usize,
    reader: Option<LogReader<Take<Box<dyn Read + Send>>>>,
    pub context: Context,
}

impl<'a> Cursor<'a> {
    pub fn new(logs: &'a Logs<'a>, shard: usize, end: Position) -> Self {
        Cursor {
            logs,
            files: logs.incrementals(shard),
            end,
            file: 0,
            reader: None,
            context: Context::default(),
        }
    }

    /// Reads one item; `None` at the end of the log, which may be incomplete.
    pub fn advance(&mut self) -> Result<Option<Event>, Halt> {
        self.advance_with(|_, _| {})
    }

    /// The same, and shows the item to `visit` if it is an [`Event::Command`]. Of a loan, it shows only the borrower's command.
    pub fn advance_with(
        &mut self,
        visit: impl FnOnce(&Context, &Args<'_>),
    ) -> Result<Option<Event>, Halt> {
        loop {
            let file = self.file;
            let Some(path) = self.files.get(file).filter(|_| file <= self.end.file) else {
                return Ok(None);
            };
            let is_last = file + 1 == self.files.len() || file == self.end.file;
            let unreadable = |error| Halt::Fatal(cannot_read(path, &error));
            let context = &mut self.context;
            let reader = match &mut self.reader {
                Some(reader) => reader,
                closed => {
                    let mut length = self.logs.length(path).map_err(unreadable)?;
                    if file == self.end.file {
                        length = length.min(self.end.offset);
                    }
                    let input = self.logs.open(path).map_err(unreadable)?.take(length);
                    *context = Context {
                        complete: context.complete,
                        ..Context::default()
                    };
                    closed.insert(LogReader::new(input, 0))
                }
            };
            let offset = reader.offset();
            context.at = Position { file, offset };
            if !context.in_unit {
                (context.unit, context.transaction) = (context.at, None);
            }
            let malformed = |offset, reason| Halt::Malformed {
                path: path.clone(),
                offset,
                reason,
            };
            let event = match reader.next_item() {
                Ok(Some(Item::Annotation(text))) => context.on_annotation(text),
                Ok(Some(Item::Command(args))) => {
                    let event = context.on_command(&args);
                    match Loan::parse(&args) {
                        Some(Loan::Borrow { command, .. }) => visit(context, &command),
                        None if event == Event::Command => visit(context, &args),
                        _ => {}
                    }
                    event
                }
                Err(LogProblem::Truncated { offset }) if !is_last => {
                    return Err(malformed(offset, "the file is truncated".to_owned()));
                }
                Ok(None) | Err(LogProblem::Truncated { .. }) => {
                    (self.file, self.reader) = (file + 1, None);
                    continue;
                }
                Err(LogProblem::Malformed { offset, reason }) => {
                    return Err(malformed(offset, reason));
                }
                Err(LogProblem::Disk(error)) => return Err(unreadable(error)),
            };
            if !context.in_unit {
                let offset = reader.offset();
                context.complete = Position { file, offset };
            }
            return Ok(Some(event));
        }
    }

    /// Reads on to the next seal, so that its checksum verifies what was read before.
    pub fn verify(mut self) -> Result<(), Halt> {
        while self.advance()?.is_some_and(|event| event != Event::Seal) {}
        Ok(())
    }
}
