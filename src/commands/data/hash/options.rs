//! Argument parsing for the HEXPIRE family, HGETEX and HSETEX. Options may precede or follow the FIELDS block, as in Redis 8.8.
//!
//! Commands from a primary or an AOF may also use what only Valkey accepts: combined or repeated options, and any 63-bit time.

use std::ops::Range;

use crate::data::deadline::{Condition, Unit};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::structures::blob::TIME_MAX;
use slotwise_shard::Shard;
use slotwise_store::persistence::rdb::code::FIELD_TIME_MAX;

/// What happens to the expiry of the fields that are read or set.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Expiry {
    /// HGETEX keeps it, HSETEX removes it.
    #[default]
    Unsaid,
    Persist,
    Keep,
    At(i64),
}

/// The command being parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Expire,
    GetEx,
    SetEx,
}

/// The parsed arguments.
#[derive(Default)]
pub(super) struct Options {
    /// NX, XX, GT and LT.
    pub condition: Condition,
    /// FXX (true): all fields must exist. FNX (false): none may.
    pub wanted: Option<bool>,
    /// The XX (true) or NX (false) of Valkey's HSETEX: whether the key must exist.
    pub key_must_exist: Option<bool>,
    pub expiry: Expiry,
    /// Indexes of the fields, and for HSETEX of their values.
    fields: Range<usize>,
}

/// Parses a time argument of command `name` into Unix milliseconds.
pub(super) fn time(shard: &Shard, text: &[u8], unit: Unit, name: &str) -> Result<i64, ErrorReply> {
    match unit.deadline(text, 0, shard.now, name) {
        Ok(time) if time <= FIELD_TIME_MAX || shard.replaying => Ok(time.min(TIME_MAX)),
        Ok(_) => Err(ErrorReply::invalid_expire(name)),
        Err(_) if parse_i64(text).is_some_and(|number| number < 0) => {
            Err(ErrorReply::FIELD_TIME_NEGATIVE)
        }
        Err(error) => Err(error),
    }
}

impl Options {
    pub fn parse(shard: &Shard, args: &Args<'_>, syntax: Syntax) -> Result<Options, ErrorReply> {
        let mut options = Options::default();
        let mut at = if syntax == Syntax::Expire { 3 } else { 2 };
        while at < args.len() {
            at = match syntax {
                _ if args.is(at, "FIELDS") => options.parse_fields(args, at, syntax)?,
                Syntax::Expire if options.condition.add(args, at) => at + 1,
                Syntax::Expire => return Err(ErrorReply::unknown_argument(args.get(at))),
                Syntax::SetEx if args.is(at, "FXX") || args.is(at, "FNX") => {
                    if options.wanted.replace(args.is(at, "FXX")).is_some() && !shard.replaying {
                        return Err(ErrorReply::FIELD_CONDITIONS);
                    }
                    at + 1
                }
                Syntax::SetEx if args.is(at, "XX") || args.is(at, "NX") => {
                    let must_exist = args.is(at, "XX");
                    if options.key_must_exist.replace(must_exist) == Some(!must_exist) {
                        return Err(ErrorReply::SYNTAX);
                    }
                    at + 1
                }
                Syntax::GetEx | Syntax::SetEx => options.parse_expiry(shard, args, at, syntax)?,
            };
        }
        if options.fields.is_empty() {
            return Err(ErrorReply::FIELDS_ABSENT);
        }
        let given = options.condition;
        let given = [
            given.none_yet,
            given.some_already,
            given.later,
            given.earlier,
        ];
        if given.iter().filter(|flag| **flag).count() > 1 && !shard.replaying {
            return Err(ErrorReply::HEXPIRE_CONDITIONS);
        }
        Ok(options)
    }

    /// The contents of the FIELDS block.
    pub fn fields<'a>(&self, args: &Args<'a>) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.fields.clone().map(|at| args.get(at))
    }

    /// Parses the FIELDS block at index `at` and returns the index after it.
    fn parse_fields(
        &mut self,
        args: &Args<'_>,
        at: usize,
        syntax: Syntax,
    ) -> Result<usize, ErrorReply> {
        if !self.fields.is_empty() {
            return Err(ErrorReply::FIELDS_TWICE);
        }
        let first = at + 2;
        if first + usize::from(syntax == Syntax::Expire) > args.len() {
            return Err(match syntax {
                Syntax::Expire => ErrorReply::FIELDS_EMPTY,
                Syntax::GetEx => ErrorReply::wrong_arity("hgetex"),
                Syntax::SetEx => ErrorReply::wrong_arity("hsetex"),
            });
        }
        let count =
            parse_i64(args.get(at + 1)).filter(|count| (1..=i32::MAX.into()).contains(count));
        let count = count.ok_or(match syntax {
            Syntax::Expire => ErrorReply::FIELDS_NUMBER_LOW,
            Syntax::GetEx | Syntax::SetEx => ErrorReply::FIELDS_NUMBER_INVALID,
        })?;
        let args_per_field = if syntax == Syntax::SetEx { 2 } else { 1 };
        self.fields = first..first + count as usize * args_per_field;
        if self.fields.end > args.len() {
            return Err(ErrorReply::FIELDS_TOO_FEW);
        }
        Ok(self.fields.end)
    }

    /// Parses the expiry option of HGETEX or HSETEX at index `at` and returns the index after it.
    fn parse_expiry(
        &mut self,
        shard: &Shard,
        args: &Args<'_>,
        at: usize,
        syntax: Syntax,
    ) -> Result<usize, ErrorReply> {
        let (name, flag, flagged, repeated) = match syntax {
            Syntax::SetEx => (
                "hsetex",
                "KEEPTTL",
                Expiry::Keep,
                ErrorReply::FIELD_EXPIRIES,
            ),
            _ => (
                "hgetex",
                "PERSIST",
                Expiry::Persist,
                ErrorReply::HGETEX_EXPIRIES,
            ),
        };
        let unit = Unit::at(args, at);
        if unit.is_none() && !args.is(at, flag) {
            return Err(ErrorReply::unknown_argument(args.get(at)));
        }
        if self.expiry != Expiry::Unsaid && !shard.replaying {
            return Err(repeated);
        }
        let Some(unit) = unit else {
            self.expiry = flagged;
            return Ok(at + 1);
        };
        let text = args.opt(at + 1).ok_or(ErrorReply::FIELD_TIME_MISSING)?;
        self.expiry = Expiry::At(time(shard, text, unit, name)?);
        Ok(at + 2)
    }
}
