//! A reply on its way into the output buffer, in RESP2 or RESP3.
//!
//! A handler says what it means (a map, a double, nothing); how that looks in the client's protocol version is decided
//! here and nowhere else.
//!
//! A reply can have a memory budget. It is compared only when the buffer must grow, so writing costs no more with it. Beyond the
//! budget, values are dropped, and the caller that set the budget must call [`Reply::check`] and discard the reply.

use super::encode;
use super::error::ErrorReply;
use super::insertion::{InsertedText, Insertion};
use crate::base::allocator::grow_large;
use crate::base::budget::{Budget, OverBudget, process_bytes_max};
use crate::base::number;
use crate::structures::entry::TextReader;
use crate::structures::listpack::Item;
use crate::structures::stream::StreamId;

/// From this size on, a reply also exceeds its budget if the system has no room for it.
const FALLIBLE_MIN: usize = 8 << 20;

/// Writes one reply to the end of a buffer.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    resp3: bool,
    /// The length that `out` must stay below. Zero once something has been dropped.
    len_limit: usize,
}

/// Where a header whose count is not known yet will go.
#[must_use]
pub struct Deferred {
    at: usize,
}

impl<'a> Reply<'a> {
    /// A reply at the end of `out`.
    #[inline]
    pub fn new(out: &'a mut Vec<u8>, resp3: bool) -> Self {
        Reply {
            out,
            resp3,
            len_limit: usize::MAX,
        }
    }

    /// The same, with a budget.
    #[inline]
    pub fn within(mut self, budget: Budget) -> Self {
        self.set_budget(budget);
        self
    }

    /// Limits what is written from now on.
    #[inline]
    pub fn set_budget(&mut self, budget: Budget) {
        self.len_limit = self.out.len() + budget.left();
    }

    /// For a reply that has each stored element at most once: raises the limit to what the process can hold beside a copy of it.
    #[inline]
    pub fn lift_budget(&mut self) {
        // A reply that has dropped something stays failed.
        if self.len_limit > 0 {
            self.len_limit = self
                .len_limit
                .max(self.out.len() + process_bytes_max() as usize / 2);
        }
    }

    /// What is left of the budget.
    #[inline]
    pub fn budget(&self) -> Budget {
        Budget::new(self.len_limit.saturating_sub(self.out.len()))
    }

    /// Fails if the reply has exceeded its budget. A loop that can write much more than it reads calls this to stop early.
    #[inline]
    pub fn check(&self) -> Result<(), OverBudget> {
        match self.out.len() < self.len_limit {
            true => Ok(()),
            false => Err(OverBudget),
        }
    }

    /// Allocates space for this many more bytes, if the budget allows it.
    #[inline(always)]
    pub fn reserve(&mut self, bytes: usize) -> Result<(), OverBudget> {
        match self.out.capacity() - self.out.len() < bytes {
            true => self.grow(bytes),
            false => Ok(()),
        }
    }

    #[cold]
    fn grow(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.budget()
            .check(bytes)
            .inspect_err(|_| self.len_limit = 0)?;
        let needed = self.out.len() + bytes;
        if needed >= FALLIBLE_MIN {
            let wanted = (2 * self.out.capacity()).min(self.len_limit).max(needed);
            let mut sizes = [wanted, wanted.min(needed + needed / 8)].into_iter();
            // Without a budget, no caller would notice the failure.
            if !sizes.any(|it| grow_large(self.out, it))
                && self.len_limit < Budget::UNLIMITED.left()
            {
                self.len_limit = 0;
                return Err(OverBudget);
            }
        }
        self.out.reserve(bytes);
        Ok(())
    }

    /// Whether the client speaks RESP3.
    #[inline]
    pub fn is_resp3(&self) -> bool {
        self.resp3
    }

    /// Goes on in the other version of the protocol: HELLO answers in the one it has just agreed on.
    pub fn set_resp3(&mut self, resp3: bool) {
        self.resp3 = resp3;
    }

    /// How many bytes there are so far, replies before this one included.
    #[inline]
    pub fn written(&self) -> usize {
        self.out.len()
    }

    /// The bytes so far, replies before this one included.
    #[inline]
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        self.out
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// A status line.
    pub fn simple(&mut self, text: &str) {
        self.status(text.as_bytes());
    }

    /// A status line of any bytes without line ends: what a script answers.
    pub fn status(&mut self, text: &[u8]) {
        debug_assert!(
            !text.contains(&b'\r') && !text.contains(&b'\n'),
            "a status is one line"
        );
        self.append([b"+", text, b"\r\n"]);
    }

    /// An error line.
    pub fn error(&mut self, error: &ErrorReply) {
        self.out.push(b'-');
        self.out.extend_from_slice(error.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, value: i64) {
        self.header(b':', value);
    }

    /// A count or length as an integer.
    #[inline]
    pub fn count(&mut self, value: usize) {
        self.header(b':', value as i64);
    }

    /// A bulk string.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        encode::bulk(self, bytes);
    }

    /// The beginning of a bulk string of so many bytes, which are to follow with their line end.
    pub fn bulk_length(&mut self, length: usize) {
        self.header(b'$', length as i64);
    }

    /// A bulk string whose bytes the reader puts in.
    pub fn bulk_inserted(&mut self, text: TextReader) -> Insertion {
        self.header(b'$', text.len() as i64);
        let at = self.out.len();
        self.out.extend_from_slice(b"\r\n");
        Insertion {
            at,
            text: InsertedText::Value(text),
        }
    }

    /// Counts bytes against the budget that are not in the buffer.
    pub fn charge(&mut self, bytes: usize) {
        self.len_limit = self.len_limit.saturating_sub(bytes);
    }

    /// An integer as a bulk string of its digits.
    #[inline]
    pub fn bulk_integer(&mut self, value: i64) {
        if (value as u64) < number::WORD_DIGITS_LIMIT {
            let (word, count) = number::digits_word(value as u64);
            encode::bulk_word(self, word.into(), count);
        } else {
            self.bulk(&number::format_i64(value));
        }
    }

    /// The ID of a stream entry as a bulk string.
    #[inline]
    pub fn bulk_id(&mut self, id: StreamId) {
        encode::bulk_dashed(self, id.ms, id.seq);
    }

    /// An element of a list, a set or a hash as a bulk string.
    #[inline(always)]
    pub fn bulk_item(&mut self, item: Item<'_>) {
        match item {
            Item::Int(value) => self.bulk_integer(value),
            Item::Bytes(bytes) => self.bulk(bytes),
        }
    }

    /// Nothing where a string was asked for.
    #[inline]
    pub fn null(&mut self) {
        self.append([if self.resp3 {
            b"_\r\n".as_slice()
        } else {
            b"$-1\r\n"
        }]);
    }

    /// Nothing where an array was asked for.
    pub fn null_array(&mut self) {
        self.append([if self.resp3 {
            b"_\r\n".as_slice()
        } else {
            b"*-1\r\n"
        }]);
    }

    /// Opens an array of `count` replies.
    #[inline]
    pub fn array(&mut self, count: usize) {
        self.header(b'*', count as i64);
    }

    /// Opens a map of `pairs`; in RESP2 an array of twice as many replies.
    #[inline]
    pub fn map(&mut self, pairs: usize) {
        if self.resp3 {
            self.header(b'%', pairs as i64);
        } else {
            self.header(b'*', 2 * pairs as i64);
        }
    }

    /// Opens a set of `count`; in RESP2 an array.
    #[inline]
    pub fn set(&mut self, count: usize) {
        self.header(if self.resp3 { b'~' } else { b'*' }, count as i64);
    }

    /// Opens a push message of `count`; in RESP2 an array.
    pub fn push(&mut self, count: usize) {
        self.header(if self.resp3 { b'>' } else { b'*' }, count as i64);
    }

    /// A float: a double in RESP3, a bulk string in RESP2.
    pub fn double(&mut self, value: f64) {
        if !self.resp3
            && let Some((word, count)) = number::short_decimal_word(value)
        {
            return encode::bulk_word(self, word, count);
        }
        self.double_text(&number::format_f64(value));
    }

    /// A float whose text is given: coordinates have digits of their own.
    pub fn double_text(&mut self, text: &[u8]) {
        if self.resp3 {
            self.append([b",", text, b"\r\n"]);
        } else {
            self.bulk(text);
        }
    }

    /// A truth value: a boolean in RESP3, 0 or 1 in RESP2.
    pub fn boolean(&mut self, value: bool) {
        if self.resp3 {
            self.append([if value { b"#t\r\n" } else { b"#f\r\n" }]);
        } else {
            self.integer(value.into());
        }
    }

    /// A number past 64 bits, given as digits: a big number in RESP3, a bulk string in RESP2.
    pub fn big_number(&mut self, digits: &str) {
        if self.resp3 {
            self.append([b"(", digits.as_bytes(), b"\r\n"]);
        } else {
            self.bulk(digits.as_bytes());
        }
    }

    /// Text with a three-letter format (`txt`, `mkd`): a verbatim string in RESP3, a bulk string in RESP2.
    pub fn verbatim(&mut self, format: &str, text: &[u8]) {
        assert_eq!(format.len(), 3, "a verbatim format has three letters");
        if self.resp3 {
            self.header(b'=', text.len() as i64 + 4);
            self.append([format.as_bytes(), b":", text, b"\r\n"]);
        } else {
            self.bulk(text);
        }
    }

    /// Leaves room for a header whose count is known later. What follows is moved once when the count is set.
    pub fn deferred(&mut self) -> Deferred {
        Deferred { at: self.out.len() }
    }

    /// Puts the array header where it was deferred.
    pub fn array_at(&mut self, deferred: Deferred, count: usize) {
        self.insert_header(deferred, b'*', count as i64);
    }

    /// Puts the map header where it was deferred.
    pub fn map_at(&mut self, deferred: Deferred, pairs: usize) {
        if self.resp3 {
            self.insert_header(deferred, b'%', pairs as i64);
        } else {
            self.insert_header(deferred, b'*', 2 * pairs as i64);
        }
    }

    /// Puts the set header where it was deferred.
    pub fn set_at(&mut self, deferred: Deferred, count: usize) {
        self.insert_header(deferred, if self.resp3 { b'~' } else { b'*' }, count as i64);
    }

    /// What a container's HELP subcommand answers: each subcommand with some lines about it.
    pub fn help(&mut self, container: &str, subcommands: &[(&str, &[&str])]) {
        let lines: usize = subcommands.iter().map(|(_, lines)| 1 + lines.len()).sum();
        self.array(lines + 3);
        self.simple(&format!(
            "{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"
        ));
        for (usage, lines) in subcommands {
            self.simple(usage);
            for line in *lines {
                self.simple(&format!("    {line}"));
            }
        }
        self.simple("HELP");
        self.simple("    Prints this help.");
    }

    /// Takes back everything written since `deferred`.
    pub fn rewind(&mut self, deferred: Deferred) {
        self.out.truncate(deferred.at);
    }

    #[inline(always)]
    fn append<const N: usize>(&mut self, parts: [&[u8]; N]) {
        if self
            .reserve(parts.iter().map(|part| part.len()).sum())
            .is_ok()
        {
            parts
                .iter()
                .for_each(|part| self.out.extend_from_slice(part));
        }
    }

    fn insert_header(&mut self, deferred: Deferred, kind: u8, count: i64) {
        let end = self.out.len();
        self.header(kind, count);
        let length = self.out.len() - end;
        self.out[deferred.at..].rotate_right(length);
    }

    #[inline]
    fn header(&mut self, kind: u8, value: i64) {
        encode::line(self, kind, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(resp3: bool, write: impl FnOnce(&mut Reply<'_>)) -> String {
        let mut out = Vec::new();
        write(&mut Reply::new(&mut out, resp3));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_kind_has_its_bytes_in_both_versions() {
        let all = |reply: &mut Reply<'_>| {
            reply.null();
            reply.null_array();
            reply.map(1);
            reply.set(2);
            reply.push(3);
            reply.double(1.5);
            reply.boolean(true);
            reply.big_number("123");
            reply.verbatim("txt", b"hi");
            reply.integer(-1234);
            reply.bulk_integer(42);
        };
        assert_eq!(
            written(false, all),
            "$-1\r\n*-1\r\n*2\r\n*2\r\n*3\r\n$3\r\n1.5\r\n:1\r\n$3\r\n123\r\n$2\r\nhi\r\n:-1234\r\n$2\r\n42\r\n"
        );
        assert_eq!(
            written(true, all),
            "_\r\n_\r\n%1\r\n~2\r\n>3\r\n,1.5\r\n#t\r\n(123\r\n=6\r\ntxt:hi\r\n:-1234\r\n$2\r\n42\r\n"
        );
    }

    #[test]
    fn no_kind_of_value_grows_the_buffer_beyond_its_budget() {
        let text = written(true, |reply| {
            reply.set_budget(Budget::new(1000));
            for _ in 0..1000 {
                reply.bulk(&[b'x'; 100]);
                reply.null();
                reply.null_array();
                reply.simple("status");
                reply.double(1.5);
                reply.boolean(true);
                reply.big_number("123");
                reply.verbatim("txt", b"hi");
            }
            assert_eq!(reply.check(), Err(OverBudget));
        });
        assert!(text.capacity() <= 2000);
    }

    #[test]
    fn a_deferred_count_goes_before_what_was_written_since() {
        let text = written(false, |reply| {
            reply.integer(7);
            let at = reply.deferred();
            (0..12).for_each(|_| reply.null());
            reply.array_at(at, 12);
        });
        assert!(text.starts_with(":7\r\n*12\r\n$-1\r\n"));
    }
}
