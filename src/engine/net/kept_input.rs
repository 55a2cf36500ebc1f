//! The input that a connection keeps because it cannot run yet: how its buffer grows and shrinks, and which arguments leave it for
//! memory of their own (`long_input.rs`).

use std::io;

use bytes::Bytes;

use slotwise_foundation::base::allocator::grow_large;
use slotwise_foundation::resp::request::LARGE_REQUEST_BYTES;
use slotwise_store::keyspace::LAZY_FREE_STRING_BYTES;

use super::connection::Connection;
use super::long_input::{LONG_MIN, LongInput};

/// Kept input up to this size grows as vectors do; above it, only as far as the current request is expected to need.
const INPUT_EXACT: usize = 32 * 1024;
/// The same for a pipeline of short requests.
const INPUT_PIPELINE: usize = 256 * 1024;
/// The same for the stream of a primary, which is read far ahead.
const INPUT_STREAM: usize = 4 * 1024 * 1024;
/// From this size on it gets room for the whole argument at once.
const INPUT_EARNEST: usize = 16 * 1024 * 1024;
/// Input whose end is not known gets this fraction of its size as further room, so that it is rarely copied.
const SLACK_DIVISOR: usize = 8;

impl Connection {
    /// Bytes of input that have not been executed.
    pub fn pending_input(&self) -> usize {
        // Zero while the input is being executed, as it is taken out of the connection then.
        self.input.len().saturating_sub(self.input_at)
    }

    /// The same, including long arguments.
    pub fn unfinished_input(&self) -> usize {
        self.pending_input() + self.long.as_ref().map_or(0, |long| long.bytes())
    }

    /// The bytes that its incomplete request has announced, and that have not arrived.
    pub fn missing_input(&self) -> usize {
        let long = self.long.as_ref().filter(|long| long.is_coming());
        long.map_or(self.needs.saturating_sub(self.pending_input()), |long| {
            long.missing()
        })
    }

    /// Called when the input has been parsed as far as possible. `rest` is the part of it that has not been kept yet.
    /// Keeps it, and stores the long arguments of an incomplete request separately.
    pub fn keep_parsed(&mut self, rest: &[u8]) {
        // Long arguments belong to the first request of the input, which a rewind would change.
        let batch = self.batch.as_ref();
        let may_rewind = batch.is_some_and(|batch| batch.rewind.is_possible());
        if may_rewind || self.client.primary || !self.parser.awaits_arguments() {
            return self.keep_unless_empty(rest);
        }
        self.begin_long(rest);
        if self.unfinished_input() >= LARGE_REQUEST_BYTES {
            self.move_arguments_apart();
        }
    }

    /// Moves the arguments that have arrived out of the input, unless they are short.
    fn move_arguments_apart(&mut self) {
        let long = self.long.get_or_insert_default();
        let request = &mut self.input[self.input_at..];
        let removed = self
            .parser
            .move_apart(request, |argument| long.store(argument));
        self.input.truncate(self.input.len() - removed);
        self.needs = self.needs.saturating_sub(removed);
        // These two count bytes of the input, and must not cover any that arrive later.
        self.ordered_input = self.ordered_input.min(self.pending_input());
        self.drained_input = self.drained_input.min(self.pending_input());
    }

    /// Keeps `rest`. If the input ends within a long argument, that argument is stored separately from now on.
    fn begin_long(&mut self, rest: &[u8]) {
        let Some((at, length)) = self.parser.coming() else {
            return self.keep_unless_empty(rest);
        };
        let is_eligible = length >= LONG_MIN && at <= self.pending_input() + rest.len();
        let has_begun = is_eligible && {
            let long = self.long.get_or_insert_default();
            !long.is_coming() && long.begin(length)
        };
        if !has_begun {
            return self.keep_unless_empty(rest);
        }
        let (header, unkept_start) = rest.split_at(at.saturating_sub(self.pending_input()));
        self.keep_unless_empty(header);
        let from = self.input_at + at;
        let input = std::mem::take(&mut self.input);
        self.take_long(&input[from..]);
        self.take_long(unkept_start);
        self.input = input;
        self.input.truncate(from);
        if length >= 1 << 20 {
            self.input.shrink_to(2 * from); // it stays unused for many reads
        }
    }

    fn keep_unless_empty(&mut self, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.keep_input(bytes);
        }
    }

    /// Whether the next data is received by [`Connection::receive_long`].
    pub fn receives_apart(&self) -> bool {
        let is_worthwhile = |long: &LongInput| {
            long.is_received_apart() || self.long_streak.is_on() && long.is_coming()
        };
        self.long.as_deref().is_some_and(is_worthwhile) && self.tls.is_none()
    }

    /// Receives more of a long argument; returns the number of bytes and whether it is complete.
    pub fn receive_long(&mut self) -> io::Result<(usize, bool)> {
        let Some(long) = &mut self.long else {
            return Ok((0, true));
        };
        let (received, is_whole) = long.receive(self.fd)?;
        if is_whole {
            self.end_long();
        }
        Ok((received, is_whole))
    }

    /// Ends a long argument, which is complete.
    fn end_long(&mut self) {
        if let Some(long) = &self.long {
            self.parser.take_apart(long.arguments().len() - 1);
        }
        self.needs = 0;
    }

    /// Takes the bytes that belong to an incomplete long argument. Returns the remaining ones once it is complete, or all if
    /// there is none.
    pub fn take_long<'a>(&mut self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let Some(long) = self.long.as_mut().filter(|long| long.is_coming()) else {
            return Some(bytes);
        };
        let rest = long.take(bytes)?;
        self.end_long();
        Some(rest)
    }

    /// Keeps input for later.
    pub fn keep_input(&mut self, bytes: &[u8]) {
        if self.input_at == self.input.len() {
            self.input.clear();
            self.input_at = 0;
        }
        let length = self.input.len() + bytes.len();
        let is_long = match self.client.primary {
            true => length > INPUT_STREAM,
            false => self.needs > INPUT_EXACT || length > INPUT_PIPELINE,
        };
        if is_long && length > INPUT_EXACT && length > self.input.capacity() {
            self.grow_input(length);
        }
        self.input.extend_from_slice(bytes);
    }

    /// Makes room for at least `length` bytes of a long request or pipeline.
    #[cold]
    fn grow_input(&mut self, length: usize) {
        let announced = self.input_at + self.needs;
        let later_arguments = self.parser.expected_bytes();
        let ends_as_announced = length <= announced && later_arguments == 0 && !self.client.primary;
        let with_slack = |bytes: usize| match ends_as_announced {
            true => bytes,
            false => bytes.saturating_add(bytes / SLACK_DIVISOR),
        };
        let wanted = with_slack(announced.max(length).saturating_add(later_arguments));
        // The room at most doubles, because what a client has announced may never come. Once a good part of an argument has arrived,
        // it gets room for all of it, which uses only address space at first: copying hundreds of megabytes would block the core.
        let most = match length >= INPUT_EARNEST {
            true => with_slack(announced).max(2 * length),
            false => 2 * length,
        };
        let capacity = wanted.min(most);
        let kept = self.input.len();
        if kept < LARGE_REQUEST_BYTES {
            return self.input.reserve_exact(capacity - kept);
        }
        // After an ordinary reallocation, the old pages would stay resident for a while.
        if !grow_large(&mut self.input, capacity) {
            // Memory is short, so nothing is reserved for later arguments.
            let least = capacity.min(with_slack(announced.max(length)));
            self.input.reserve_exact(least - kept);
        }
    }

    /// Frees input memory that is no longer needed.
    pub fn trim_input(&mut self) {
        self.input.shrink_to_fit();
        self.late.shrink_to_fit();
    }

    /// Removes the next `count` bytes of the kept input and returns them. Of a large buffer, it copies the shorter side.
    pub fn split_input(&mut self, count: usize) -> Bytes {
        let start = self.input_at;
        let end = start + count;
        let rest = &self.input[end..];
        if count < rest.len().max(self.input.capacity() / 8).max(INPUT_EXACT) {
            let bytes = Bytes::copy_from_slice(&self.input[start..end]);
            self.consumed(count);
            return bytes;
        }
        let mut next = Vec::with_capacity(self.input.capacity().min(INPUT_STREAM));
        next.extend_from_slice(rest);
        self.input_at = 0;
        Bytes::from(std::mem::replace(&mut self.input, next)).slice(start..end)
    }

    /// Notes that `bytes` more bytes of the kept input have been executed. Returns its memory if that is so large that it has
    /// to be freed incrementally.
    pub fn consumed(&mut self, bytes: usize) -> Option<Vec<u8>> {
        self.input_at += bytes;
        if self.input_at == self.input.len() {
            self.input_at = 0;
            let kept = if self.client.primary {
                INPUT_STREAM
            } else {
                64 * 1024
            };
            if self.input.capacity() > kept {
                let input = std::mem::take(&mut self.input);
                return (input.len() > LAZY_FREE_STRING_BYTES).then_some(input);
            }
            self.input.clear();
        } else if self.input_at >= self.input.len() / 2 && self.input_at > 64 * 1024 {
            // Moves at most as many bytes as have been executed since the last move.
            self.input.drain(..self.input_at);
            self.input_at = 0;
        }
        None
    }
}
