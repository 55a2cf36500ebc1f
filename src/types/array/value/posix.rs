//! Translates POSIX extended regular expressions, with the extensions that Redis accepts, into the syntax of the regex crate.
//!
//! The two differ in brackets, escapes and misplaced operators, so a pattern cannot be passed on as it is. Patterns match bytes.

use std::fmt::Write;

/// The largest count in `{}`.
const REPETITION_MAX: u32 = 255;
const CLASSES: [&str; 12] = [
    "alnum", "alpha", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "xdigit",
];

/// Why a regular expression is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // `types/array/value/error_texts.rs` has the message of each
pub enum RegexError {
    Empty,
    Backreference,
    InvalidBackreference,
    Flags,
    MissingParenthesis,
    MissingBracket,
    MissingBrace,
    Bounds,
    BoundTooLarge,
    Repetition,
    Range,
    Class,
    Collation,
    TrailingBackslash,
    TooComplex,
}

type Result<T = ()> = std::result::Result<T, RegexError>;

#[derive(Default)]
struct Translator<'a> {
    rest: &'a [u8],
    out: String,
    /// Where the operand of a following repetition starts in `out`.
    operand: usize,
    /// Where each open group starts in `out`.
    open: Vec<usize>,
    captures: usize,
    backreference: Option<usize>,
}

pub(super) fn translate(pattern: &[u8]) -> Result<String> {
    let mut translator = Translator {
        rest: pattern,
        ..Translator::default()
    };
    while let Some(byte) = translator.next() {
        translator.token(byte)?;
    }
    match translator.backreference {
        _ if pattern.is_empty() => Err(RegexError::Empty),
        _ if !translator.open.is_empty() => Err(RegexError::MissingParenthesis),
        Some(group) if group > translator.captures => Err(RegexError::InvalidBackreference),
        Some(_) => Err(RegexError::Backreference),
        None => Ok(translator.out),
    }
}

impl Translator<'_> {
    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest
            .strip_prefix(prefix.as_bytes())
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn number(&mut self, radix: u32, digits_max: usize) -> Option<u32> {
        let digits = self.rest.iter().take(digits_max);
        let mut value = None;
        for digit in digits.map_while(|byte| char::from(*byte).to_digit(radix)) {
            value = Some(
                value
                    .unwrap_or(0_u32)
                    .saturating_mul(radix)
                    .saturating_add(digit),
            );
            self.next();
        }
        value
    }

    /// Writes something that can be repeated.
    fn atom(&mut self, text: &str) {
        self.operand = self.out.len();
        self.out.push_str(text);
    }

    /// Writes something after which a repetition has an empty operand.
    fn separator(&mut self, text: &str) {
        self.out.push_str(text);
        self.operand = self.out.len();
    }

    fn literal(&mut self, byte: u8) {
        self.atom("");
        let _ = write!(self.out, r"\x{byte:02x}");
    }

    fn token(&mut self, byte: u8) -> Result {
        match byte {
            b'.' => self.atom("(?s:.)"),
            b'^' => self.atom("^"),
            b'$' => self.atom("$"),
            b'|' => self.separator("|"),
            b'*' => self.repeat("*")?,
            b'+' => self.repeat("+")?,
            b'?' => self.repeat("?")?,
            b'{' => self.bounds()?,
            b'[' => self.bracket()?,
            b'\\' => self.escape()?,
            b'(' if self.eat("?") => self.flags()?,
            b'(' => {
                self.captures += 1;
                self.open_group("");
            }
            b')' => match self.open.pop() {
                Some(start) => {
                    self.out.push(')');
                    self.operand = start;
                }
                None => self.literal(byte),
            },
            _ => self.literal(byte),
        }
        Ok(())
    }

    fn open_group(&mut self, flags: &str) {
        self.open.push(self.out.len());
        self.separator(&format!("(?{flags}:"));
    }

    /// What follows `(?`. Only the flag `i` has an effect.
    fn flags(&mut self) -> Result {
        let (mut flags, mut case) = ("", "i");
        loop {
            match self.next().ok_or(RegexError::Flags)? {
                b'i' => flags = case,
                b'-' => case = "-i",
                b'n' | b'r' | b'U' => {}
                b'#' => {
                    let end = memchr::memchr(b')', self.rest).ok_or(RegexError::Flags)?;
                    self.rest = &self.rest[end..];
                }
                b':' => break self.open_group(flags),
                b')' if flags.is_empty() => break self.separator(""),
                b')' => break self.separator(&format!("(?{flags})")),
                _ => return Err(RegexError::Flags),
            }
        }
        Ok(())
    }

    fn repeat(&mut self, operator: &str) -> Result {
        // A lazy repetition matches the same strings.
        if !self.eat("?") && matches!(self.rest, [b'*' | b'+', ..]) {
            return Err(RegexError::Repetition);
        }
        self.out.insert_str(self.operand, "(?:");
        self.out.extend([")", operator]);
        Ok(())
    }

    fn bounds(&mut self) -> Result {
        let min = self.number(10, usize::MAX);
        let has_comma = self.eat(",");
        let max = if has_comma {
            self.number(10, usize::MAX)
        } else {
            min
        };
        if max.is_some() && min > max {
            return Err(RegexError::Bounds);
        }
        if min.max(max) > Some(REPETITION_MAX) {
            return Err(RegexError::BoundTooLarge);
        }
        if self.next().ok_or(RegexError::MissingBrace)? != b'}' || min.is_none() && !has_comma {
            return Err(RegexError::Bounds);
        }
        let max = max.map(|max| max.to_string()).unwrap_or_default();
        self.repeat(&format!("{{{},{max}}}", min.unwrap_or(0)))
    }

    fn bracket(&mut self) -> Result {
        let opening = if self.eat("^") { "[^" } else { "[" };
        self.atom(opening);
        let start = self.out.len();
        loop {
            let is_first = self.out.len() == start;
            let (low, high, used) = match *self.rest {
                [] => return Err(RegexError::MissingBracket),
                [b']', ..] if !is_first => break,
                [low, b'-', high, ..] if high != b']' => (low, high, 3),
                [b'[', b'.' | b'=', ..] => return Err(RegexError::Collation),
                [b'[', b':', ..] => {
                    let mut classes = CLASSES.iter().map(|name| format!("[:{name}:]"));
                    let class = classes.find(|class| self.eat(class));
                    self.out.push_str(&class.ok_or(RegexError::Class)?);
                    continue;
                }
                [b'-', next, ..] if !is_first && next != b']' => return Err(RegexError::Range),
                [byte, ..] => (byte, byte, 1),
            };
            if low > high {
                return Err(RegexError::Range);
            }
            let _ = write!(self.out, r"\x{low:02x}-\x{high:02x}");
            self.rest = &self.rest[used..];
        }
        self.next();
        self.out.push(']');
        Ok(())
    }

    fn escape(&mut self) -> Result {
        match self.next().ok_or(RegexError::TrailingBackslash)? {
            byte if b"dDsSwWB<>afnrt".contains(&byte) => {
                self.atom(&format!(r"\{}", char::from(byte)))
            }
            b'b' => self.atom(r"(?:\b|^|$)"),
            b'e' => self.literal(0x1b),
            b'x' => self.hexadecimal()?,
            b'Q' => {
                while !self.eat(r"\E")
                    && let Some(byte) = self.next()
                {
                    self.literal(byte);
                }
            }
            digit @ b'0'..=b'9' => {
                self.backreference = self.backreference.max(Some((digit - b'0').into()))
            }
            byte => self.literal(byte),
        }
        Ok(())
    }

    fn hexadecimal(&mut self) -> Result {
        let is_braced = self.eat("{");
        let value = self.number(16, if is_braced { usize::MAX } else { 2 });
        if is_braced && !self.eat("}") {
            return Err(RegexError::MissingBrace);
        }
        match u8::try_from(value.unwrap_or(0)) {
            Ok(byte) => self.literal(byte),
            Err(_) => self.atom(r"[^\x00-\xff]"),
        }
        Ok(())
    }
}
