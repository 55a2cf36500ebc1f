//! Reads one top-level field of an element's JSON attributes, for FILTER.
//!
//! Attributes are never validated, and a filter reads many, so this scans only up to the field instead of using a JSON parser.
//! As in Redis 8.8, booleans are numbers, an object counts as missing, and `\u` escapes are not decoded.

use std::borrow::Cow;

use slotwise_foundation::base::number::parse_f64;

/// The deepest nesting of arrays in a field.
const DEPTH_MAX: usize = 32;

/// An operand of a filter.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Vec<Value<'a>>),
}

/// The unread part of a text.
pub struct Scanner<'a>(pub &'a [u8]);

impl<'a> Scanner<'a> {
    /// Skips white space, and returns the next byte.
    pub fn peek(&mut self) -> Option<u8> {
        self.0 = self.0.trim_ascii_start();
        self.0.first().copied()
    }

    /// Skips white space, and then `token` if that is next.
    pub fn eat(&mut self, token: &str) -> bool {
        self.peek();
        self.0
            .strip_prefix(token.as_bytes())
            .inspect(|rest| self.0 = rest)
            .is_some()
    }

    pub fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(len);
        self.0 = rest;
        taken
    }

    pub fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        self.take(self.0.iter().take_while(|it| is_wanted(**it)).count())
    }

    /// The text between the next byte and its next unescaped occurrence.
    pub fn quoted(&mut self) -> Option<&'a [u8]> {
        let (quote, mut at) = (self.peek()?, 1);
        loop {
            at += memchr::memchr2(quote, b'\\', self.0.get(at..)?)?;
            if self.0[at] == quote {
                return Some(&self.take(at + 1)[1..at]);
            }
            at += 2;
        }
    }

    /// Skips a member's value and the comma after it.
    fn skip_value(&mut self) -> Option<()> {
        let mut depth = 0_usize;
        loop {
            self.take_while(|it| !matches!(it, b'"' | b',' | b'[' | b']' | b'{' | b'}'));
            if self.peek()? == b'"' {
                self.quoted()?;
                continue;
            }
            match self.take(1) {
                b"," if depth == 0 => return Some(()),
                b"[" | b"{" => depth += 1,
                b"]" | b"}" => depth = depth.checked_sub(1)?,
                _ => {}
            }
        }
    }

    fn value(&mut self, depth: usize) -> Option<Value<'a>> {
        if self.peek()? == b'"' {
            return self.quoted().map(|it| Value::Text(unescape(it)));
        }
        if depth < DEPTH_MAX && self.eat("[") {
            let mut items = Vec::new();
            while !self.eat("]") {
                (items.is_empty() || self.eat(",")).then_some(())?;
                items.push(self.value(depth + 1)?);
            }
            return Some(Value::List(items));
        }
        match self.take_while(|it| it.is_ascii_alphanumeric() || matches!(it, b'+' | b'-' | b'.')) {
            b"null" => Some(Value::Null),
            b"true" => Some(Value::Number(1.0)),
            b"false" => Some(Value::Number(0.0)),
            number @ [b'-' | b'0'..=b'9', ..] => parse_f64(number).map(Value::Number),
            _ => None,
        }
    }
}

fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let mut bytes = text.iter().copied();
    let next = || match bytes.next()? {
        b'\\' => bytes.next().map(|escaped| match escaped {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            other => other,
        }),
        byte => Some(byte),
    };
    std::iter::from_fn(next).collect()
}

/// The value of the first field with this name.
pub fn field<'a>(attributes: &'a [u8], name: &[u8]) -> Option<Value<'a>> {
    let mut scanner = Scanner(attributes);
    scanner.eat("{").then_some(())?;
    while scanner.peek()? == b'"' {
        let is_wanted = scanner.quoted()? == name;
        scanner.eat(":").then_some(())?;
        if is_wanted {
            return scanner.value(0);
        }
        scanner.skip_value()?;
    }
    None
}
