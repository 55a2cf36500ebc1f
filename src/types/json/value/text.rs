//! Canonical text, the form in which documents are stored: what JSON.GET replies without formatting options.
//!
//! It has no whitespace and no duplicate names, and each number and string has one spelling. So a value is found by counting
//! brackets, names are compared as bytes, and a reply is a copy.

use std::borrow::Cow;
use std::ops::Range;

use slotwise_foundation::base::simd::{LANES, equal_mask};

/// The content of a JSON string or a member's name, in canonical text without the quotes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Escaped<'a>(pub(super) &'a [u8]);

impl<'a> Escaped<'a> {
    /// The string as UTF-8.
    pub fn decode(self) -> Cow<'a, [u8]> {
        if memchr::memchr(b'\\', self.0).is_none() {
            return Cow::Borrowed(self.0);
        }
        let (mut decoded, mut rest) = (Vec::with_capacity(self.0.len()), self.0);
        while let Some(at) = memchr::memchr(b'\\', rest) {
            let (byte, width) = unescape(&rest[at..]);
            decoded.extend_from_slice(&rest[..at]);
            decoded.push(byte);
            rest = &rest[at + width..];
        }
        decoded.extend_from_slice(rest);
        Cow::Owned(decoded)
    }

    /// The length of the decoded string in bytes.
    pub fn decoded_len(self) -> usize {
        let (mut len, mut rest) = (self.0.len(), self.0);
        while let Some(at) = memchr::memchr(b'\\', rest) {
            let (_, width) = unescape(&rest[at..]);
            len -= width - 1;
            rest = &rest[at + width..];
        }
        len
    }
}

/// The byte that a canonical escape sequence stands for, and the length of the sequence.
fn unescape(sequence: &[u8]) -> (u8, usize) {
    let digit = |at: usize| char::from(sequence[at]).to_digit(16).unwrap_or(0) as u8;
    match sequence[1] {
        b'b' => (0x08, 2),
        b't' => (b'\t', 2),
        b'n' => (b'\n', 2),
        b'f' => (0x0c, 2),
        b'r' => (b'\r', 2),
        b'u' => (digit(4) << 4 | digit(5), 6),
        byte => (byte, 2),
    }
}

/// Appends a string with canonical escapes, without quotes.
pub(super) fn escape(string: &[u8], out: &mut Vec<u8>) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let mut rest = string;
    while let Some(at) = rest
        .iter()
        .position(|byte| matches!(byte, ..0x20 | b'"' | b'\\'))
    {
        out.extend_from_slice(&rest[..at]);
        match rest[at] {
            0x08 => out.extend_from_slice(b"\\b"),
            b'\t' => out.extend_from_slice(b"\\t"),
            b'\n' => out.extend_from_slice(b"\\n"),
            0x0c => out.extend_from_slice(b"\\f"),
            b'\r' => out.extend_from_slice(b"\\r"),
            byte @ (b'"' | b'\\') => out.extend_from_slice(&[b'\\', byte]),
            byte => {
                out.extend_from_slice(b"\\u00");
                out.extend([byte >> 4, byte & 15].map(|digit| HEX[usize::from(digit)]));
            }
        }
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
}

/// Appends a string as canonical text.
pub fn write_string(string: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    escape(string, out);
    out.push(b'"');
}

/// Appends `"name":`.
pub(super) fn write_name(name: Escaped<'_>, out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(name.0);
    out.extend_from_slice(b"\":");
}

/// The offset after the string whose opening quote is at `start`; `None` if the text ends first.
#[inline]
pub(super) fn string_end(text: &[u8], start: usize) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let mut at = start + 1;
    loop {
        // Eight bytes at a time: most strings are too short to pay for a call of memchr.
        while let Some(word) = text.get(at..)?.first_chunk::<8>() {
            let word = u64::from_le_bytes(*word);
            let equal = |byte: u8| {
                let difference = word ^ (ONES * u64::from(byte));
                difference.wrapping_sub(ONES) & !difference & (ONES << 7)
            };
            let found = equal(b'"') | equal(b'\\');
            if found != 0 {
                at += found.trailing_zeros() as usize / 8;
                break;
            }
            at += 8;
        }
        match text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// The offset after the value at `start`; `None` if the text ends within a string or a container. Accepts any bytes.
#[inline]
pub(super) fn value_end(text: &[u8], start: usize) -> Option<usize> {
    match text.get(start)? {
        b'"' => string_end(text, start),
        b'[' | b'{' => container_end(text, start),
        _ => {
            let rest = &text[start..];
            let len = rest
                .iter()
                .position(|byte| matches!(byte, b',' | b']' | b'}'));
            Some(start + len.unwrap_or(rest.len()))
        }
    }
}

fn container_end(text: &[u8], start: usize) -> Option<usize> {
    let (mut at, mut depth) = (start + 1, 1usize);
    // All ones while `at` is within a string.
    let mut in_string = 0u32;
    loop {
        let rest = text.get(at..).filter(|rest| !rest.is_empty())?;
        let block = rest.first_chunk().copied().unwrap_or_else(|| {
            let mut padded = [0; LANES];
            padded[..rest.len()].copy_from_slice(rest);
            padded
        });
        // A block ends at its first backslash. The next one starts after the escaped byte.
        let len = equal_mask(&block, b'\\').trailing_zeros();
        let valid = ((1u64 << len) - 1) as u32;
        // A byte is within a string if an odd number of quotes precedes it.
        let quotes = equal_mask(&block, b'"') & valid;
        let strings = in_string
            ^ [1, 2, 4, 8, 16]
                .iter()
                .fold(quotes, |sum, by| sum ^ sum << by);
        // Brackets and braces differ in one bit.
        let folded = block.map(|byte| byte | 0x20);
        let opening = equal_mask(&folded, b'{');
        let mut brackets = (opening | equal_mask(&folded, b'}')) & valid & !strings;
        while brackets != 0 {
            let lane = brackets.trailing_zeros();
            depth = depth + 2 * (opening >> lane & 1) as usize - 1;
            if depth == 0 {
                return Some(at + lane as usize + 1);
            }
            brackets &= brackets - 1;
        }
        in_string = (strings >> 31).wrapping_neg();
        at += if len as usize == LANES {
            LANES
        } else {
            len as usize + 2
        };
    }
}

/// The range of the value at an existing location. It scans nothing after that value.
pub(super) fn range_at(text: &[u8], location: &[u32]) -> Range<usize> {
    if location.is_empty() {
        return 0..text.len();
    }
    let start = location.iter().fold(0, |start, position| {
        let mut spans = Spans::of(text, start);
        if *position > 0 {
            spans.nth(*position as usize - 1);
        }
        spans.next_value_start().expect("the location exists")
    });
    start..value_end(text, start).expect("the text is canonical")
}

/// The position of a child within its container's text.
#[derive(Clone, Debug)]
pub(super) struct Span {
    /// The first byte of a member's name with its quotes, or of an element.
    pub start: usize,
    pub value: Range<usize>,
}

impl Span {
    /// The member's name; empty for an element.
    #[inline]
    pub fn name<'a>(&self, text: &'a [u8]) -> Escaped<'a> {
        match self.start == self.value.start {
            true => Escaped::default(),
            false => Escaped(&text[self.start + 1..self.value.start - 2]),
        }
    }
}

/// The children of a container in canonical text.
#[derive(Clone)]
pub(super) struct Spans<'a> {
    pub text: &'a [u8],
    at: usize,
    is_object: bool,
}

impl<'a> Spans<'a> {
    /// The children of the value at `start`; none if it is a scalar.
    #[inline]
    pub fn of(text: &'a [u8], start: usize) -> Self {
        let has_children =
            matches!(text[start], b'[' | b'{') && !matches!(text[start + 1], b']' | b'}');
        Spans {
            text,
            at: if has_children { start + 1 } else { usize::MAX },
            is_object: text[start] == b'{',
        }
    }

    /// The offset of the next child's value, found without scanning that value.
    #[inline]
    fn next_value_start(&self) -> Option<usize> {
        self.text.get(self.at)?;
        match self.is_object {
            true => Some(string_end(self.text, self.at)? + 1),
            false => Some(self.at),
        }
    }
}

impl Iterator for Spans<'_> {
    type Item = Span;

    #[inline]
    fn next(&mut self) -> Option<Span> {
        let (start, value_start) = (self.at, self.next_value_start()?);
        let end = value_end(self.text, value_start)?;
        self.at = match self.text[end] {
            b',' => end + 1,
            _ => usize::MAX,
        };
        Some(Span {
            start,
            value: value_start..end,
        })
    }
}
