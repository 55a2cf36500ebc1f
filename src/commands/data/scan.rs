//! What HSCAN, SSCAN and ZSCAN have in common: the cursor, the options and when a call has shown enough.

use slotwise_foundation::base::glob;
use slotwise_foundation::base::number::{format_u64, parse_u64_loose};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::listpack::{Item, TextBuffer};
use slotwise_foundation::structures::table::position_of;

use slotwise_dispatch::handlers::parse;

/// How many elements a scan shows when COUNT does not say.
const SCAN_COUNT: i64 = 10;
/// A scan looks at no more parts of a table than this times COUNT: tables may be sparse.
const SCAN_PARTS_PER_COUNT: u64 = 10;

/// The cursor of a scan (SCAN, 2.8): digits as C reads them, which takes nothing for 0 and a minus sign for a number from
/// the other end. Only leading blanks are refused.
pub(super) fn cursor(args: &Args<'_>, index: usize) -> Result<u64, ErrorReply> {
    let cursor = match args.get(index) {
        [] => Some(0),
        [first, ..] if first.is_ascii_whitespace() || *first == 0x0b => None,
        [b'-', digits @ ..] => parse_u64_loose(digits).map(u64::wrapping_neg),
        text => parse_u64_loose(text),
    };
    cursor.ok_or(ErrorReply::INVALID_CURSOR)
}

/// Converts a position in a hash table to a client's cursor, or back. With its bits reversed a position is about a bucket number, so
/// it fits the 32-bit integers and Lua numbers in which applications keep cursors.
pub(super) fn reversed(position: u64) -> u64 {
    position_of(position)
}

/// The options of a scan of one key.
pub(super) struct ScanOptions<'a> {
    /// COUNT: elements after which it may stop.
    pub count: u64,
    pattern: Option<&'a [u8]>,
    /// NOVALUES or NOSCORES: the reply has only the names of the elements.
    pub names_only: bool,
}

/// The type of the key that is scanned, which decides the options that the scan takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scanned {
    /// A hash, which also takes NOVALUES.
    Hash,
    /// A set.
    Set,
    /// A sorted set, which also takes Valkey's NOSCORES.
    SortedSet,
}

impl<'a> ScanOptions<'a> {
    /// Reads the options, which follow the key and the cursor.
    pub fn parse(args: &Args<'a>, scanned: Scanned) -> Result<Self, ErrorReply> {
        let mut options = ScanOptions {
            count: SCAN_COUNT as u64,
            pattern: None,
            names_only: false,
        };
        let mut at = 3;
        while at < args.len() {
            let is_novalues = args.is(at, "NOVALUES");
            if is_novalues && scanned != Scanned::Hash {
                return Err(ErrorReply::SCAN_NOVALUES);
            }
            if is_novalues || (scanned == Scanned::SortedSet && args.is(at, "NOSCORES")) {
                options.names_only = true;
                at += 1;
                continue;
            }
            if at + 1 == args.len() {
                return Err(ErrorReply::SYNTAX);
            }
            if args.is(at, "COUNT") {
                let count = parse::integer(args, at + 1)?;
                if count < 1 {
                    return Err(ErrorReply::SYNTAX);
                }
                options.count = count as u64;
            } else if args.is(at, "MATCH") {
                options.pattern = Some(args.get(at + 1)).filter(|pattern| *pattern != b"*");
            } else {
                return Err(ErrorReply::SYNTAX);
            }
            at += 2;
        }
        Ok(options)
    }

    /// Whether the element fits MATCH.
    pub fn matches(&self, item: Item<'_>) -> bool {
        self.pattern
            .is_none_or(|pattern| glob::matches(pattern, item.text(&mut TextBuffer::new()), false))
    }

    /// Calls `step` with a cursor until enough has been seen or the scan is over. `step` visits one part, answers the
    /// next cursor and how many elements it saw. The result is the cursor to reply.
    pub fn walk(&self, cursor: u64, mut step: impl FnMut(u64) -> (u64, u64)) -> u64 {
        let mut cursor = reversed(cursor);
        let mut parts = self.count.saturating_mul(SCAN_PARTS_PER_COUNT);
        let mut seen = 0;
        loop {
            let (next, more) = step(cursor);
            (cursor, seen, parts) = (next, seen + more, parts - 1);
            if cursor == 0 || seen >= self.count || parts == 0 {
                return reversed(cursor);
            }
        }
    }
}

/// Replies what a scan of one key found: the cursor, and `shown` elements that stand in `elements` as replies already.
pub(super) fn reply_found(reply: &mut Reply<'_>, cursor: u64, shown: usize, elements: &[u8]) {
    reply.array(2);
    reply.bulk(format_u64(cursor).as_bytes());
    reply.array(shown);
    reply.buffer().extend_from_slice(elements);
}
