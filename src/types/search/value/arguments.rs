//! Reads the options of a search command and their values.

use std::fmt::Display;
use std::ops::RangeInclusive;

use smallvec::SmallVec;

use crate::error_texts;
use slotwise_foundation::base::number::{parse_f64, parse_i64};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;

/// No keyword is as long as this.
const KEYWORD_LIMIT: usize = 32;

/// A position in the arguments of a request.
#[derive(Clone)]
pub struct Arguments<'a> {
    args: Args<'a>,
    /// The next argument.
    pub at: usize,
    /// The last keyword, which errors name.
    option: &'a [u8],
}

impl<'a> Arguments<'a> {
    /// Starts at argument `at`.
    pub fn new(args: &Args<'a>, at: usize) -> Self {
        Arguments {
            args: *args,
            at,
            option: args.opt(0).unwrap_or_default(),
        }
    }

    /// Whether no argument is left.
    pub fn is_empty(&self) -> bool {
        self.at >= self.args.len()
    }

    /// Takes the next argument in upper case.
    pub fn keyword(&mut self) -> Option<SmallVec<u8, KEYWORD_LIMIT>> {
        self.option = self.args.opt(self.at)?;
        self.at += 1;
        Some(
            self.option
                .iter()
                .take(KEYWORD_LIMIT)
                .map(u8::to_ascii_uppercase)
                .collect(),
        )
    }

    /// Takes the next argument if it is this keyword.
    pub fn accept(&mut self, keyword: &str) -> bool {
        !self.is_empty() && self.args.is(self.at, keyword) && self.keyword().is_some()
    }

    /// Takes the next argument.
    pub fn value(&mut self) -> Result<&'a [u8], ErrorReply> {
        let value = self.args.opt(self.at).ok_or_else(|| self.missing())?;
        self.at += 1;
        Ok(value)
    }

    /// Takes a value that `parse` accepts.
    pub fn parsed<T>(&mut self, parse: impl FnOnce(&[u8]) -> Option<T>) -> Result<T, ErrorReply> {
        parse(self.value()?)
            .ok_or_else(|| self.invalid("Could not convert argument to expected type"))
    }

    /// Takes an integer within a range.
    pub fn integer(&mut self, range: RangeInclusive<usize>) -> Result<usize, ErrorReply> {
        let number = usize::try_from(self.parsed(parse_i64)?).ok();
        number
            .filter(|it| range.contains(it))
            .ok_or_else(|| self.out_of_bounds())
    }

    /// Takes a nonnegative integer.
    pub fn count(&mut self) -> Result<usize, ErrorReply> {
        self.integer(0..=usize::MAX)
    }

    /// Takes a number within a range.
    pub fn float(&mut self, range: RangeInclusive<f64>) -> Result<f64, ErrorReply> {
        Some(self.parsed(parse_f64)?)
            .filter(|it| range.contains(it))
            .ok_or_else(|| self.out_of_bounds())
    }

    /// Takes a count of at most `most`, and that many arguments.
    pub fn counted(&mut self, most: usize) -> Result<Arguments<'a>, ErrorReply> {
        let count = self.count()?;
        if count > self.args.len() - self.at {
            return Err(self.missing());
        }
        if count > most {
            let option = ErrorReply::excerpt(self.option);
            return Err(error_texts::search_limit(format_args!(
                "{option} is limited to {most} arguments"
            )));
        }
        self.at += count;
        Ok(Arguments {
            args: self.args.part(self.at - count..self.at),
            at: 0,
            option: self.option,
        })
    }

    /// The same as a list.
    pub fn list(&mut self, most: usize) -> Result<Vec<Vec<u8>>, ErrorReply> {
        Ok(self
            .counted(most)?
            .args
            .iter_from(0)
            .map(<[u8]>::to_vec)
            .collect())
    }

    /// The error for a value of the last keyword.
    pub fn invalid(&self, reason: impl Display) -> ErrorReply {
        let option = ErrorReply::excerpt(self.option).to_ascii_uppercase();
        error_texts::search_argument(format_args!("Bad arguments for {option}: {reason}"))
    }

    /// The error for the last keyword itself.
    pub fn unknown(&self) -> ErrorReply {
        let option = ErrorReply::excerpt(self.option);
        error_texts::search(
            "SEARCH_ARG_UNRECOGNIZED",
            format_args!("Unknown argument `{option}`"),
        )
    }

    /// The same within a clause.
    pub fn unknown_in(&self, clause: &str) -> ErrorReply {
        let option = ErrorReply::excerpt(self.option);
        error_texts::search(
            "SEARCH_ARG_UNRECOGNIZED",
            format_args!("Unknown argument `{option}` in {clause}"),
        )
    }

    /// The error for a keyword that belongs to another command.
    pub fn unsupported(&self, command: &str) -> ErrorReply {
        let option = ErrorReply::excerpt(self.option).to_ascii_uppercase();
        error_texts::search_argument(format_args!("{option} is not supported on {command}"))
    }

    fn missing(&self) -> ErrorReply {
        self.invalid("Expected an argument, but none provided")
    }

    fn out_of_bounds(&self) -> ErrorReply {
        self.invalid("Value is outside acceptable bounds")
    }
}
