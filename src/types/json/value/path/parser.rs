//! A recursive-descent parser for paths. Spaces may separate any two tokens.
//!
//! No JSONPath crate is used: they implement RFC 9535, which accepts and rejects other paths than Redis.

use smallvec::SmallVec;

use super::syntax::{Name, Path, Segment};
use crate::error::JsonError;
use crate::number::Number;
use crate::text;

/// The longest path.
const BYTES_MAX: usize = 1 << 20;

/// What the parser expected at an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// A name or `*` after a dot.
    Name,
    /// Anything after `[`.
    Selector,
    /// A further name in a list.
    QuotedName,
    /// A further index in a list.
    Index,
    /// The positive step of a slice.
    Step,
    /// `]` after a selector.
    ClosingBracket,
    /// An operand in a filter.
    Operand,
    /// An operator, or the end of a filter or of parentheses.
    Operator,
    /// Another segment, or the end of the path.
    Segment,
}

impl Path {
    /// Parses a path in either syntax.
    #[inline]
    pub fn parse(text: &str) -> Result<Path, JsonError> {
        let is_legacy = Path::is_legacy_text(text);
        let segments = match text {
            "$" | "." => Vec::new(),
            _ => Parser::parse(text.as_bytes(), is_legacy)?,
        };
        Ok(Path {
            segments,
            is_legacy,
        })
    }
}

pub(super) struct Parser<'a> {
    pub text: &'a [u8],
    pub at: usize,
    pub nesting: usize,
}

pub(super) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-$:/+#%^~`".contains(&byte)
}

fn escaped(name: &[u8]) -> Name {
    let mut escaped = Vec::with_capacity(name.len());
    text::escape(name, &mut escaped);
    Name::from_vec(escaped)
}

impl<'a> Parser<'a> {
    #[inline]
    pub fn new(text: &'a [u8], at: usize) -> Result<Self, JsonError> {
        if text.len() > BYTES_MAX {
            return Err(JsonError::PathTooComplex);
        }
        Ok(Parser {
            text,
            at,
            nesting: 0,
        })
    }

    fn parse(text: &'a [u8], is_legacy: bool) -> Result<Vec<Segment>, JsonError> {
        let mut parser = Parser::new(text, usize::from(!is_legacy))?;
        let mut segments = Vec::new();
        if is_legacy && !text.starts_with(b".") {
            segments.push(parser.after_dot()?);
        }
        parser.segments(&mut segments)?;
        match parser.peek() {
            None => Ok(segments),
            Some(_) => Err(parser.error(Expected::Segment)),
        }
    }

    pub fn error(&self, expected: Expected) -> JsonError {
        let position = self.at;
        JsonError::Path { position, expected }
    }

    /// Skips spaces, and returns the next byte.
    pub fn peek(&mut self) -> Option<u8> {
        self.take_while(|byte| byte == b' ');
        self.text.get(self.at).copied()
    }

    /// Skips spaces, and consumes `token` if it follows.
    #[inline]
    pub fn eat(&mut self, token: &[u8]) -> bool {
        self.peek();
        let is_next = self.text[self.at..].starts_with(token);
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    #[inline]
    pub fn take_while(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let rest = &self.text[self.at..];
        let len = rest.iter().take_while(|byte| accepts(**byte)).count();
        self.at += len;
        &rest[..len]
    }

    pub fn segments(&mut self, segments: &mut Vec<Segment>) -> Result<(), JsonError> {
        loop {
            let start = self.at;
            if self.eat(b"..") {
                segments.push(Segment::Descendants);
            } else if !self.eat(b".") && self.peek() != Some(b'[') {
                return Ok(());
            }
            let segment = self.after_dot()?;
            if self.peek() == Some(b'(') {
                self.at = start; // the name is that of a method
                return Ok(());
            }
            segments.push(segment);
        }
    }

    fn after_dot(&mut self) -> Result<Segment, JsonError> {
        match self.eat(b"[") {
            true => self.brackets(),
            false => self.shorthand().ok_or_else(|| self.error(Expected::Name)),
        }
    }

    /// An unquoted name, or `*`.
    pub fn shorthand(&mut self) -> Option<Segment> {
        if self.eat(b"*") {
            return Some(Segment::Wildcard);
        }
        let name = self.take_while(is_name_byte);
        (!name.is_empty()).then(|| Segment::Name(Name::from(name)))
    }

    fn brackets(&mut self) -> Result<Segment, JsonError> {
        if self.eat(b"?") {
            return Ok(Segment::Filter(Box::new(self.filter(b"]")?)));
        }
        let segment = if self.eat(b"*") {
            Segment::Wildcard
        } else if let Some(name) = self.string() {
            self.names(&name)?
        } else {
            self.indexes()?
        };
        match self.eat(b"]") {
            true => Ok(segment),
            false => Err(self.error(Expected::ClosingBracket)),
        }
    }

    fn names(&mut self, first: &[u8]) -> Result<Segment, JsonError> {
        if self.peek() != Some(b',') {
            return Ok(Segment::Name(escaped(first)));
        }
        let mut names = vec![escaped(first)];
        while self.eat(b",") {
            let name = self.string();
            names.push(escaped(
                &name.ok_or_else(|| self.error(Expected::QuotedName))?,
            ));
        }
        Ok(Segment::Names(names))
    }

    /// A list of indexes, or a slice.
    fn indexes(&mut self) -> Result<Segment, JsonError> {
        let first = self.integer();
        if self.eat(b":") {
            return self.slice(first.unwrap_or(0));
        }
        let mut indexes = SmallVec::new();
        indexes.push(first.ok_or_else(|| self.error(Expected::Selector))?);
        while self.eat(b",") {
            indexes.push(self.integer().ok_or_else(|| self.error(Expected::Index))?);
        }
        Ok(Segment::Indexes(indexes))
    }

    fn slice(&mut self, start: i64) -> Result<Segment, JsonError> {
        let (end, mut step) = (self.integer(), 1);
        if self.eat(b":") {
            match self.peek() {
                Some(b'1'..=b'9') => step = self.integer().unwrap_or(1) as usize,
                Some(b']') => {}
                _ => return Err(self.error(Expected::Step)),
            }
        }
        let end = end.unwrap_or(i64::MAX);
        Ok(Segment::Slice { start, end, step })
    }

    /// The text of an integer without leading zeros.
    fn digits(&mut self) -> Option<&'a [u8]> {
        let sign_len = usize::from(self.peek()? == b'-');
        let start = self.at;
        let first = self
            .text
            .get(start + sign_len)
            .filter(|it| it.is_ascii_digit())?;
        self.at += sign_len + 1;
        if *first != b'0' {
            self.take_while(|byte| byte.is_ascii_digit());
        }
        Some(&self.text[start..self.at])
    }

    /// An integer, saturated to 64 bits.
    fn integer(&mut self) -> Option<i64> {
        let digits = self.digits()?;
        let unsigned = digits.strip_prefix(b"-");
        let value = unsigned
            .unwrap_or(digits)
            .iter()
            .fold(0i64, |value, digit| {
                (value.saturating_mul(10)).saturating_add(i64::from(digit - b'0'))
            });
        Some(if unsigned.is_some() { -value } else { value })
    }

    /// A number with an optional fraction, but no exponent.
    pub fn number(&mut self) -> Option<Number> {
        let start = self.digits().map(|digits| self.at - digits.len())?;
        if let [b'.', b'0'..=b'9', ..] = self.text[self.at..] {
            self.at += 1;
            self.take_while(|byte| byte.is_ascii_digit());
        }
        Some(match Number::read(&self.text[start..self.at])? {
            Number::Float(value) => Number::Float(value.clamp(f64::MIN, f64::MAX)),
            integer => integer,
        })
    }

    /// A quoted string, in which only the quote and the backslash can be escaped. Consumes nothing if it is invalid.
    pub fn string(&mut self) -> Option<Vec<u8>> {
        let quote = self.peek().filter(|byte| matches!(byte, b'"' | b'\''))?;
        let (mut string, mut at) = (Vec::new(), self.at + 1);
        // Redis 8.8 drops leading spaces, and a replica has to find the same members as its primary.
        while self.text.get(at) == Some(&b' ') {
            at += 1;
        }
        loop {
            match self.text[at..] {
                [byte, ..] if byte == quote => break,
                [b'\\', byte, ..] if byte == quote || byte == b'\\' => {
                    string.push(byte);
                    at += 2;
                }
                [] | [b'\\', ..] => return None,
                [byte, ..] => {
                    string.push(byte);
                    at += 1;
                }
            }
        }
        self.at = at + 1;
        Some(string)
    }
}
