//! Long arguments of the first request in a connection's input.
//!
//! A long argument is received into memory of exactly its size, which can then become the value of a key: the argument is never
//! copied. While much of it is missing the kernel writes directly into that memory, a step at a time. The data before and after
//! it stays in the connection's input. The memory is reserved at once, so that it never grows by copying; until bytes arrive it
//! only takes address space, and does not count as used.
//!
//! In a large request, every argument that is too long for a key's entry moves to memory of its own once it has arrived. That copy
//! takes the place of the one that would store it, so the server does not hold the request and its values at the same time.

use std::io;
use std::os::fd::RawFd;

use slotwise_foundation::base::allocator::Uncounted;
use slotwise_foundation::base::in_flight::allocated;
use slotwise_foundation::base::sys;
use slotwise_foundation::resp::request::APART_MAX;
use slotwise_foundation::structures::entry::{INLINE_MAX, Text};

/// Arguments of at least this length are stored separately, unless they arrive at once.
pub const LONG_MIN: usize = 32 * 1024;
/// If at least this many bytes are missing, they are not received with the other input, which would copy them.
const DIRECT_MIN: usize = 128 * 1024;
/// Bytes received in one step: this takes some 0.2 ms, most of it for memory that is used for the first time.
const STEP_BYTES: usize = 512 * 1024;
/// Bytes after an argument: its line end.
const LINE_END: usize = 2;

/// Recognizes a client that sends one long request after another, such as a cache that stores pages.
///
/// Only the start of each of its requests is received into a shared buffer, and the rest directly into the argument's memory.
/// That takes more system calls if the guess is wrong, so any other input ends the streak.
#[derive(Clone, Copy, Debug, Default)]
pub struct LongStreak(u8);

impl LongStreak {
    /// Requests of at least this length are long. For shorter ones, a copy costs less than the second receive.
    pub const REQUEST_BYTES_MIN: usize = 40 * 1024;
    /// During a streak, this many bytes of a request are received first. They usually include the length of its long argument.
    pub const START_BYTES: usize = 1024;
    /// The number of consecutive long requests that make a streak.
    const LENGTH: u8 = 3;

    /// Whether the next request is expected to be long.
    #[inline]
    pub fn is_on(self) -> bool {
        self.0 >= Self::LENGTH
    }

    /// Whether the last request was long.
    #[inline]
    pub fn has_begun(self) -> bool {
        self.0 > 0
    }

    /// Notes a long request.
    pub fn extend(&mut self) {
        self.0 = self.0.saturating_add(1);
    }

    /// Notes any other input.
    #[inline]
    pub fn end(&mut self) {
        self.0 = 0;
    }
}

/// Long arguments of one request.
#[derive(Default)]
pub struct LongInput {
    /// Complete arguments.
    arguments: Vec<Text>,
    /// Their total length.
    argument_bytes: usize,
    /// The memory that they have allocated.
    argument_memory: usize,
    coming: Option<Coming>,
}

struct Coming {
    bytes: Vec<u8>,
    length: usize,
    /// Received bytes of its line end.
    ended: usize,
    /// The announced bytes that have not arrived. Nothing is written there, so the system provides no memory for them.
    announced: Uncounted,
}

impl LongInput {
    /// Begins an argument of `length` bytes. False if there is no memory for it, or there are too many already.
    pub fn begin(&mut self, length: usize) -> bool {
        let mut bytes = Vec::new();
        if self.arguments.len() >= APART_MAX || bytes.try_reserve_exact(length).is_err() {
            return false;
        }
        self.coming = Some(Coming {
            bytes,
            length,
            ended: 0,
            announced: Uncounted::new(length),
        });
        true
    }

    /// Whether an argument is incomplete.
    pub fn is_coming(&self) -> bool {
        self.coming.is_some()
    }

    /// Takes the bytes that belong to the incomplete argument; returns the remaining ones once it is complete.
    pub fn take<'a>(&mut self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let coming = self.coming.as_mut()?;
        let (text, rest) = bytes.split_at(bytes.len().min(coming.length - coming.bytes.len()));
        coming.bytes.extend_from_slice(text);
        coming.announced.reduce(text.len());
        if coming.bytes.len() < coming.length {
            return None;
        }
        let (end, rest) = rest.split_at(rest.len().min(LINE_END - coming.ended));
        coming.ended += end.len();
        self.end().then_some(rest)
    }

    /// Whether so much is missing that it is received by [`LongInput::receive`].
    pub fn is_received_apart(&self) -> bool {
        let coming = self.coming.as_ref();
        coming.is_some_and(|coming| coming.length - coming.bytes.len() >= DIRECT_MIN)
    }

    /// Receives more of the incomplete argument; returns the number of bytes and whether it is complete.
    pub fn receive(&mut self, socket: RawFd) -> io::Result<(usize, bool)> {
        let Some(coming) = &mut self.coming else {
            return Ok((0, true));
        };
        let missing = coming.length - coming.bytes.len();
        let most = missing.min(STEP_BYTES);
        let mut end = [0; LINE_END];
        let end = match most == missing {
            true => &mut end[coming.ended..],
            false => &mut end[..0],
        };
        let received = sys::receive_to(socket, &mut coming.bytes, most, end)?;
        coming.announced.reduce(received.min(most));
        coming.ended += received.saturating_sub(most);
        Ok((received, self.end()))
    }

    /// Moves the argument to the complete ones if it is complete.
    fn end(&mut self) -> bool {
        let done = self.coming.take_if(|coming| coming.ended == LINE_END);
        let is_whole = done.is_some();
        if let Some(done) = done {
            self.push(done.bytes);
        }
        is_whole
    }

    /// Copies a complete argument, and returns its number. `None` if it is short, or there are too many already.
    pub fn store(&mut self, argument: &[u8]) -> Option<usize> {
        let number = self.arguments.len();
        if argument.len() <= INLINE_MAX || number + usize::from(self.is_coming()) >= APART_MAX {
            return None;
        }
        self.push(argument.to_vec());
        Some(number)
    }

    fn push(&mut self, argument: Vec<u8>) {
        self.argument_bytes += argument.len();
        self.argument_memory += allocated(&argument) + Text::HEADER_BYTES;
        self.arguments.push(Text::new(argument));
    }

    /// The complete arguments.
    pub fn arguments(&self) -> &[Text] {
        &self.arguments
    }

    /// Number of received bytes.
    pub fn bytes(&self) -> usize {
        let coming = self.coming.as_ref().map_or(0, |coming| coming.bytes.len());
        self.argument_bytes() + coming
    }

    /// The announced bytes that have not arrived.
    pub fn missing(&self) -> usize {
        self.coming
            .as_ref()
            .map_or(0, |it| it.length - it.bytes.len())
    }

    /// Its part of `used_memory`.
    pub fn allocated(&self) -> usize {
        let coming = self.coming.as_ref().map_or(0, |it| allocated(&it.bytes));
        allocated(&self.arguments) + self.argument_memory + coming - self.missing()
    }

    /// Number of bytes of the complete arguments.
    pub fn argument_bytes(&self) -> usize {
        self.argument_bytes
    }

    /// The memory of arguments that did not become values, to be freed incrementally.
    pub fn into_orphans(self) -> impl Iterator<Item = Vec<u8>> {
        let there = self.arguments.into_iter().filter_map(Text::into_inner);
        there.chain(self.coming.map(|coming| coming.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_comes_in_pieces_and_what_follows_it_is_left() {
        for cut in [1, 7, 9, 10, 11, 12, 14] {
            let mut long = LongInput::default();
            assert!(long.begin(10));
            let wire = b"0123456789\r\n$3";
            let (first, second) = wire.split_at(cut);
            let rest = match long.take(first) {
                Some(rest) => [rest, second].concat(),
                None => long.take(second).expect("all is there").to_vec(),
            };
            assert_eq!(rest, b"$3", "cut at {cut}");
            assert_eq!(long.arguments()[0].as_slice(), b"0123456789");
            assert!(!long.is_coming());
        }
    }

    #[test]
    fn announced_bytes_are_addresses_until_they_come() {
        let mut long = LongInput::default();
        assert!(long.begin(1 << 30));
        assert!(long.take(b"few").is_none());
        assert_eq!(long.bytes(), 3);
    }
}
