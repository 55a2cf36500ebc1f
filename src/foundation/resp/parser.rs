//! Requests out of bytes, in place.
//!
//! `next` cuts one request out of what has arrived, as spans into it: nothing is copied or allocated. When a request
//! is not complete yet, what was read of it is kept in the `Parser` (offsets relative to the start of the request), so
//! that a request of a hundred thousand arguments that comes in small pieces is read once, not once for each piece.
//! Limits and texts are Redis 7.2's; after an error the connection is closed, as there.

use super::request::{APART_FROM, Span};
use crate::base::words::{ends_word, is_blank, split};

/// The longest inline request and the longest count line (Redis: PROTO_INLINE_MAX_SIZE).
pub const INLINE_MAX: usize = 64 * 1024;
/// The longest bulk whatever `proto-max-bulk-len` says: offsets into a request have 32 bits.
const BULK_MAX: u64 = u32::MAX as u64 / 2;
/// Bulk length a client may announce before it has authenticated.
const UNAUTHENTICATED_BULK_MAX: i64 = 16384;
/// Number of arguments a client may announce before it has authenticated.
const UNAUTHENTICATED_ARGS_MAX: i64 = 10;
/// Room made for arguments before they have arrived: an announced count costs nothing until bytes follow.
const SPANS_RESERVE_MAX: usize = 1024;

/// What the parser must know of the client and the configuration.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `proto-max-bulk-len`.
    pub bulk_max: u64,
    /// The client has authenticated (or need not).
    pub authenticated: bool,
}

/// Outcome of one attempt.
#[derive(Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A request of so many bytes; its spans were appended. No spans: an empty request, which has no reply.
    Request(usize),
    /// More bytes are needed; `missing` is a lower bound of how many, where the announced length tells.
    Incomplete {
        /// Bytes still to come at least.
        missing: usize,
    },
    /// What the client reads after `ERR Protocol error: ` before the connection closes.
    Failed(Vec<u8>),
}

/// What is known of a request that has not arrived whole.
#[derive(Debug, Default)]
pub struct Parser {
    /// Arguments still to come; zero when no multibulk request is under way.
    args_left: u32,
    /// Announced length of the bulk whose header has been read.
    bulk: Option<u32>,
    /// How far the request has been read.
    at: usize,
    /// Arguments read so far, relative to the start of the request.
    spans: Vec<Span>,
    /// The number of those that [`Parser::move_apart`] has offered to its caller.
    offered: u32,
}

impl Parser {
    /// Whether a request is half read. Its bytes must then be handed in again from its first one on.
    pub fn is_midway(&self) -> bool {
        self.at > 0
    }

    /// Where the argument begins whose length is known and that has not come whole, and that length.
    pub fn coming(&self) -> Option<(usize, usize)> {
        self.bulk.map(|length| (self.at, length as usize))
    }

    /// That argument is there, but apart from the input, as the one with this number. The input goes on behind its line end.
    pub fn take_apart(&mut self, number: usize) {
        if let Some(length) = self.bulk.take() {
            self.args_left -= 1;
            self.spans.push(Span {
                start: APART_FROM + number as u32,
                length,
            });
        }
    }

    /// Whether a request has begun, and some of its arguments have not arrived whole.
    pub fn awaits_arguments(&self) -> bool {
        self.args_left > 0
    }

    /// Offers the arguments that have arrived since the last call to `store`, which may copy one and return its number among the
    /// arguments that lie apart. Those arguments are removed from `input`, which begins with the half-read request.
    ///
    /// Returns by how many bytes the input has become shorter. The request cannot be read from its first byte again afterwards.
    pub fn move_apart(
        &mut self,
        input: &mut [u8],
        mut store: impl FnMut(&[u8]) -> Option<usize>,
    ) -> usize {
        let mut removed = 0;
        // The bytes from here on have yet to move forward by `removed`.
        let mut unmoved = 0;
        let new_spans = self.spans[self.offered as usize..].iter_mut();
        for span in new_spans.filter(|span| span.start < APART_FROM) {
            let start = span.start as usize;
            let end = start + span.length as usize;
            let Some(number) = store(&input[start..end]) else {
                span.start -= removed as u32;
                continue;
            };
            if removed > 0 {
                input.copy_within(unmoved..start, unmoved - removed);
            }
            span.start = APART_FROM + number as u32;
            removed += end - start;
            unmoved = end;
        }
        if removed > 0 {
            input.copy_within(unmoved.., unmoved - removed);
        }
        self.at -= removed;
        self.offered = self.spans.len() as u32;
        removed
    }

    /// An estimate of the input that will follow the next argument of the half-read request, from the mean of the earlier ones.
    pub fn expected_bytes(&self) -> usize {
        let mean_bytes = self.at.checked_div(self.spans.len()).unwrap_or(0);
        mean_bytes.saturating_mul(self.args_left.saturating_sub(1) as usize)
    }

    /// A request of so many bytes that has been read does not run now: it is given out again.
    pub fn put_back(&mut self, length: usize, spans: &[Span]) {
        self.restart();
        self.at = length;
        self.spans.extend_from_slice(spans);
    }

    /// Forgets a half-read request: it will be read from its first byte again.
    pub fn restart(&mut self) {
        self.at = 0;
        self.args_left = 0;
        self.bulk = None;
        self.spans.clear();
        self.offered = 0;
    }

    /// Bytes of memory held for a half-read request.
    pub fn held_bytes(&self) -> usize {
        self.spans.capacity() * size_of::<Span>()
    }

    /// Bytes of the half-read request that need not be looked at again: whole arguments, and the length of the next.
    pub fn bytes_read(&self) -> usize {
        self.at
    }

    /// Arguments of the half-read request that are there (CLIENT LIST `argv-mem` and tests look at it).
    pub fn held_args(&self) -> usize {
        self.spans.len()
    }

    /// Reads the request that starts at `from` in `bytes`, and appends its spans (relative to `bytes`) to `spans`.
    #[inline(always)]
    pub fn next(
        &mut self,
        bytes: &[u8],
        from: usize,
        limits: Limits,
        spans: &mut Vec<Span>,
    ) -> Parsed {
        if self.at == 0
            && limits.authenticated
            && let Some(end) = complete_request(bytes, from, limits.bulk_max, spans)
        {
            return Parsed::Request(end - from);
        }
        self.next_in_steps(bytes, from, limits, spans)
    }

    /// Handles any input: inline, incomplete and invalid requests too.
    fn next_in_steps(
        &mut self,
        bytes: &[u8],
        from: usize,
        limits: Limits,
        spans: &mut Vec<Span>,
    ) -> Parsed {
        let input = &bytes[from..];
        if self.at == 0 {
            match input.first() {
                None => return Parsed::Incomplete { missing: 1 },
                Some(b'*') => {}
                Some(_) => return self.inline(input, from, spans),
            }
        }
        if self.at > 0 {
            return self.resume(input, from, limits, spans);
        }
        let known = spans.len();
        let outcome = self.multibulk(input, from, limits, spans);
        match outcome {
            Parsed::Request(_) => {}
            // Keep what was read for the next attempt, and leave the caller's list as it was.
            Parsed::Incomplete { .. } => self.spans.extend(spans.drain(known..).map(|span| Span {
                start: span.start - from as u32,
                length: span.length,
            })),
            Parsed::Failed(_) => {
                spans.truncate(known);
                self.restart();
            }
        }
        outcome
    }

    /// Goes on with a half-read request. Its arguments stay in the parser until all are there: handing them back and
    /// forth would cost the square of their number when they come in small pieces.
    fn resume(
        &mut self,
        input: &[u8],
        from: usize,
        limits: Limits,
        spans: &mut Vec<Span>,
    ) -> Parsed {
        let mut held = std::mem::take(&mut self.spans);
        let outcome = self.multibulk(input, 0, limits, &mut held);
        if matches!(outcome, Parsed::Request(_)) {
            self.offered = 0;
        }
        match outcome {
            // The spans of many short arguments are nearly as large as the arguments, so they are not copied.
            Parsed::Request(_)
                if from == 0 && spans.is_empty() && held.len() > spans.capacity() =>
            {
                *spans = held
            }
            Parsed::Request(_) => spans.extend(held.iter().map(|span| Span {
                start: match span.start {
                    apart @ APART_FROM.. => apart,
                    start => start + from as u32,
                },
                length: span.length,
            })),
            Parsed::Incomplete { .. } => self.spans = held,
            Parsed::Failed(_) => self.restart(),
        }
        outcome
    }

    #[inline]
    fn multibulk(
        &mut self,
        input: &[u8],
        from: usize,
        limits: Limits,
        spans: &mut Vec<Span>,
    ) -> Parsed {
        let mut at = self.at;
        let mut left = self.args_left;
        if at == 0 {
            match line_number(input, 1) {
                Line::Number(count, next) => {
                    if count > i64::from(i32::MAX) || count < i64::from(i32::MIN) {
                        return failed("invalid multibulk length");
                    }
                    if count > UNAUTHENTICATED_ARGS_MAX && !limits.authenticated {
                        return failed("unauthenticated multibulk length");
                    }
                    if count <= 0 {
                        return Parsed::Request(next);
                    }
                    left = count as u32;
                    at = next;
                }
                Line::Incomplete => {
                    if input.len() > INLINE_MAX {
                        return failed("too big mbulk count string");
                    }
                    return Parsed::Incomplete { missing: 1 };
                }
                Line::Invalid => return failed("invalid multibulk length"),
            }
            self.bulk = None;
        }
        spans.reserve((left as usize).min(SPANS_RESERVE_MAX));
        while left > 0 {
            let length = match self.bulk.take() {
                Some(length) => length,
                None => {
                    match input.get(at) {
                        Some(b'$') => {}
                        None => return self.pause(at, left, None, 1),
                        Some(&other) => {
                            let mut text = b"expected '$', got '".to_vec();
                            text.push(other);
                            text.push(b'\'');
                            return Parsed::Failed(text);
                        }
                    }
                    match line_number(input, at + 1) {
                        Line::Number(length, next) => {
                            if length < 0 || length as u64 > limits.bulk_max.min(BULK_MAX) {
                                return failed("invalid bulk length");
                            }
                            if length > UNAUTHENTICATED_BULK_MAX && !limits.authenticated {
                                return failed("unauthenticated bulk length");
                            }
                            at = next;
                            length as u32
                        }
                        Line::Incomplete => {
                            if input.len() - at > INLINE_MAX {
                                return failed("too big bulk count string");
                            }
                            return self.pause(at, left, None, 1);
                        }
                        Line::Invalid => return failed("invalid bulk length"),
                    }
                }
            };
            let end = at + length as usize + 2;
            if end > input.len() {
                let missing = end - input.len();
                return self.pause(at, left, Some(length), missing);
            }
            spans.push(Span {
                start: (from + at) as u32,
                length,
            });
            at = end;
            left -= 1;
        }
        self.at = 0;
        self.args_left = 0;
        Parsed::Request(at)
    }

    fn pause(&mut self, at: usize, left: u32, bulk: Option<u32>, missing: usize) -> Parsed {
        self.at = at;
        self.args_left = left;
        self.bulk = bulk;
        Parsed::Incomplete { missing }
    }

    #[cold]
    fn inline(&mut self, input: &[u8], from: usize, spans: &mut Vec<Span>) -> Parsed {
        let Some(newline) = line_end(input) else {
            if input.len() > INLINE_MAX {
                return failed("too big inline request");
            }
            return Parsed::Incomplete { missing: 1 };
        };
        let mut line = &input[..newline];
        if let [rest @ .., b'\r'] = line {
            line = rest;
        }
        if line.len() > INLINE_MAX {
            return failed("too big inline request");
        }
        // Words without quotes are spans of the line. A line with quotes is rewritten by `unquoted` first.
        let mut at = 0;
        while at < line.len() {
            if is_blank(line[at]) {
                at += 1;
                continue;
            }
            let start = at;
            while at < line.len() && !ends_word(line[at]) {
                at += 1;
            }
            spans.push(Span {
                start: (from + start) as u32,
                length: (at - start) as u32,
            });
        }
        Parsed::Request(newline + 1)
    }
}

/// Where an inline request ends. Not behind a NUL byte: Redis looks for the line feed as in a C string, so a client that
/// speaks TLS to a plain port is never answered, whatever it says.
fn line_end(input: &[u8]) -> Option<usize> {
    memchr::memchr2(b'\n', 0, input).filter(|&at| input[at] == b'\n')
}

/// Whether the request at the start of `input` is an inline one with quotes or escapes, which `unquoted` must rewrite.
pub fn needs_unquoting(input: &[u8]) -> bool {
    if matches!(input.first(), None | Some(b'*')) {
        return false;
    }
    let end = line_end(input).unwrap_or(0);
    memchr::memchr2(b'"', b'\'', &input[..end]).is_some()
}

/// Rewrites an inline line with quotes as a multibulk request, by the rules of `sdssplitargs`: double quotes know
/// `\n \r \t \b \a \xHH` and escaped characters, single quotes only `\'`, and a closing quote ends its word.
///
/// Gives the request and how many bytes of `input` it stands for; an error when the quotes do not balance.
pub fn unquoted(input: &[u8]) -> Result<(Vec<u8>, usize), Vec<u8>> {
    let newline = line_end(input).unwrap_or(input.len());
    let mut line = &input[..newline];
    if let [rest @ .., b'\r'] = line {
        line = rest;
    }
    let words = split(line).ok_or_else(|| b"unbalanced quotes in request".to_vec())?;
    let mut request = Vec::with_capacity(line.len() + 16 * words.len() + 8);
    request.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        request.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        request.extend_from_slice(&word);
        request.extend_from_slice(b"\r\n");
    }
    Ok((request, (newline + 1).min(input.len())))
}

fn failed(text: &str) -> Parsed {
    Parsed::Failed(text.as_bytes().to_vec())
}

enum Line {
    /// The number and the offset after its line end.
    Number(i64, usize),
    Incomplete,
    Invalid,
}

/// The end of a valid multibulk request that has fully arrived, whose spans are appended. `None` leaves `spans` unchanged.
#[inline(always)]
fn complete_request(
    bytes: &[u8],
    from: usize,
    bulk_max: u64,
    spans: &mut Vec<Span>,
) -> Option<usize> {
    let (count, mut rest) = short_number(bytes.get(from..)?.strip_prefix(b"*")?)?;
    let known = spans.len();
    for _ in 0..count {
        let header = rest.strip_prefix(b"$").and_then(short_number);
        let Some((length, content)) = header
            .filter(|(length, content)| *length as u64 <= bulk_max && length + 2 <= content.len())
        else {
            spans.truncate(known);
            return None;
        };
        spans.push(Span {
            start: (bytes.len() - content.len()) as u32,
            length: length as u32,
        });
        rest = &content[length + 2..];
    }
    Some(bytes.len() - rest.len())
}

/// A number of up to five digits that ends its line, and the input after that line. As in Redis, the byte after CR is ignored.
#[inline(always)]
fn short_number(input: &[u8]) -> Option<(usize, &[u8])> {
    let (mut number, mut input) = match input {
        [digit @ b'0'..=b'9', b'\r', _, rest @ ..] => return Some(((digit - b'0').into(), rest)),
        [digit @ b'1'..=b'9', rest @ ..] => (usize::from(digit - b'0'), rest),
        _ => return None,
    };
    for _ in 0..4 {
        let [digit @ b'0'..=b'9', rest @ ..] = input else {
            return None;
        };
        (number, input) = (10 * number + usize::from(digit - b'0'), rest);
        if let [b'\r', _, rest @ ..] = input {
            return Some((number, rest));
        }
    }
    None
}

/// Reads digits up to CR LF at `at`.
#[inline]
fn line_number(input: &[u8], at: usize) -> Line {
    if let Some((number, rest)) = input.get(at..).and_then(short_number) {
        return Line::Number(number as i64, input.len() - rest.len());
    }
    let window = &input[at.min(input.len())..input.len().min(at + INLINE_MAX + 2)];
    let Some(end) = memchr::memchr(b'\r', window) else {
        return Line::Incomplete;
    };
    if at + end + 2 > input.len() {
        return Line::Incomplete;
    }
    match crate::base::number::parse_i64(&window[..end]) {
        Some(number) => Line::Number(number, at + end + 2),
        None => Line::Invalid,
    }
}

#[cfg(test)]
mod tests;
