//! Numbers the appends of all logs, so that recovery can prove that none is missing ([`super::prefix`]).
//!
//! A crash leaves a gap in the numbers if one core has numbered an append but not written it. Nothing can depend on such an append,
//! so each append lists those that are *in flight*. The list is short and is read without a lock, so it can be incomplete. The append
//! then states how many it may have omitted, by which [`super::census`] tells a process crash from a loss on the disk.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use smallvec::SmallVec;

use super::annotation::{split, unsigned};
use slotwise_foundation::base::number::format_u64;

const MARK: &[u8] = b"#N:";
/// Precedes a header that may omit appends in flight, with an upper bound for their number.
pub(super) const UNLISTED_MARK: &[u8] = b"#UNLISTED:";
/// Precedes the first header of a file, with the number of files directly before it to which no log has appended.
pub(super) const IDLE_MARK: &[u8] = b"#IDLE:";
/// The most appends in flight that are listed. With the two counters, they fill two cache lines.
const LISTED_MAX: usize = 14;
/// An append of this size ends with a seal. A shorter one cannot lose a sector without losing its first or last byte.
pub(super) const SEALED_BYTES_MIN: u64 = 512;

/// The counter that all logs share.
#[derive(Default)]
#[repr(align(128))]
pub struct AppendOrder {
    last: AtomicU64,
    /// How many appends are not in flight any more.
    completed: AtomicU64,
    /// The numbers of appends in flight; zero in free entries.
    in_flight: [AtomicU64; LISTED_MAX],
}

/// An append in flight, with its entry in the list if it has one. That entry must be freed before any reply that depends on the append
/// is sent.
#[must_use]
pub(super) struct Ticket(Option<usize>);

/// The annotation before the commands of an append: `#N:<increment>/<bytes>[,<distance>...]`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AppendHeader {
    pub number: u64,
    /// The length of the commands. Zero in the first header of a file, which has the last number of the earlier files.
    pub bytes: u64,
    /// Earlier appends on which this one does not depend.
    pub in_flight: SmallVec<u64, 4>,
}

impl AppendHeader {
    /// Parses an annotation that follows the number `previous` in its file; `None` if it is of another kind.
    pub fn parse(text: &[u8], previous: u64) -> Option<Self> {
        let (increment, rest) = split(text.strip_prefix(MARK)?, b'/')?;
        let number = previous.checked_add(unsigned(increment)?)?;
        let mut fields = rest.split(|byte| *byte == b',').map(unsigned);
        Some(AppendHeader {
            number,
            bytes: fields.next()??,
            in_flight: fields
                .map(|distance| number.checked_sub(distance?))
                .collect::<Option<_>>()?,
        })
    }

    fn write(&self, previous: u64, out: &mut impl FnMut(&[u8])) {
        let mut field = |separator: &[u8], value| {
            out(separator);
            out(format_u64(value).as_bytes());
        };
        field(MARK, self.number - previous);
        field(b"/", self.bytes);
        self.in_flight
            .iter()
            .for_each(|it| field(b",", self.number - it));
        out(b"\r\n");
    }
}

/// Numbers the appends to one file.
pub(super) struct Numbering {
    order: Arc<AppendOrder>,
    /// The last number in the earlier files of all logs.
    base: u64,
    /// How many files directly before this one have no append in any log.
    idle_files: u64,
    /// The tickets of the appends that wait for a slow or full disk, each with the offset of its end.
    queued: Mutex<VecDeque<(u64, Ticket)>>,
}

impl Numbering {
    /// No log may be appended to until all have their new files.
    pub fn new(order: &Arc<AppendOrder>) -> Self {
        Numbering {
            order: order.clone(),
            base: order.last.load(SeqCst),
            idle_files: 0,
            queued: Mutex::default(),
        }
    }

    pub fn for_next_file(&self) -> Self {
        let mut next = Self::new(&self.order);
        if next.base == self.base {
            next.idle_files = self.idle_files + 1;
        }
        next
    }

    /// The last number in the earlier files of all logs.
    pub fn base(&self) -> u64 {
        self.base
    }

    /// Numbers an append and writes its header. `previous` is the last number in the file.
    pub fn begin(
        &self,
        previous: Option<u64>,
        bytes: u64,
        mut out: impl FnMut(&[u8]),
    ) -> (u64, Ticket) {
        if previous.is_none() {
            write_count(IDLE_MARK, self.idle_files, &mut out);
            AppendHeader {
                number: self.base,
                ..AppendHeader::default()
            }
            .write(0, &mut out);
        }
        // Reading this first can only overestimate the appends in flight.
        let completed = self.order.completed.load(SeqCst);
        let number = self.order.last.fetch_add(1, SeqCst) + 1;
        let entries = &self.order.in_flight;
        let claim = |entry: &AtomicU64| {
            entry.load(SeqCst) == 0 && entry.compare_exchange(0, number, SeqCst, SeqCst).is_ok()
        };
        let ticket = Ticket(entries.iter().position(claim));
        let in_flight: SmallVec<u64, 4> = entries
            .iter()
            .map(|it| it.load(SeqCst))
            .filter(|it| (1..number).contains(it))
            .collect();
        let unlisted = number - 1 - completed - in_flight.len() as u64;
        if unlisted > 0 {
            write_count(UNLISTED_MARK, unlisted, &mut out);
        }
        AppendHeader {
            number,
            bytes,
            in_flight,
        }
        .write(previous.unwrap_or(self.base), &mut out);
        (number, ticket)
    }

    /// Notes that an append is written.
    pub fn release(&self, mut ticket: Ticket) {
        self.free_entry(&mut ticket);
        self.order.completed.fetch_add(1, SeqCst);
    }

    fn free_entry(&self, ticket: &mut Ticket) {
        if let Some(entry) = ticket.0.take() {
            self.order.in_flight[entry].store(0, SeqCst);
        }
    }

    /// After a failed write: readers may see the queued appends although they are not written. Later appends count them as in flight,
    /// but must not claim to be independent of them.
    pub fn stop_listing_queued(&self) {
        for (_, ticket) in self.queued().iter_mut() {
            self.free_entry(ticket);
        }
    }

    /// Keeps a ticket until the file is written up to `end`.
    pub fn release_at(&self, end: u64, ticket: Ticket) {
        self.queued().push_back((end, ticket));
    }

    pub fn release_up_to(&self, offset: u64) {
        let mut queued = self.queued();
        let count = queued.partition_point(|(end, _)| *end <= offset);
        queued
            .drain(..count)
            .for_each(|(_, ticket)| self.release(ticket));
    }

    fn queued(&self) -> MutexGuard<'_, VecDeque<(u64, Ticket)>> {
        self.queued.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Numbering {
    /// The appends that are still queued were replaced by a base file, or the AOF was turned off.
    fn drop(&mut self) {
        self.release_up_to(u64::MAX);
    }
}

fn write_count(mark: &[u8], count: u64, out: &mut impl FnMut(&[u8])) {
    out(mark);
    out(format_u64(count).as_bytes());
    out(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_lists_those_that_are_not_written_yet() {
        let order = Arc::default();
        let (slow, fast) = (Numbering::new(&order), Numbering::new(&order));
        slow.release_at(100, slow.begin(None, 9, |_| {}).1);
        let append = |file: &Numbering, previous| {
            let mut text = Vec::new();
            let (_, ticket) = file.begin(previous, 30, |bytes| text.extend_from_slice(bytes));
            file.release(ticket);
            String::from_utf8(text).unwrap()
        };
        assert_eq!(append(&fast, None), "#IDLE:0\r\n#N:0/0\r\n#N:2/30,1\r\n");
        slow.release_up_to(99);
        assert_eq!(append(&fast, Some(2)), "#N:1/30,2\r\n");
        slow.release_up_to(100);
        assert_eq!(
            append(&fast.for_next_file(), None),
            "#IDLE:0\r\n#N:3/0\r\n#N:1/30\r\n"
        );
        let header = AppendHeader::parse(b"#N:1/30,2", 2).unwrap();
        assert_eq!(
            (header.number, header.bytes, &header.in_flight[..]),
            (3, 30, &[1][..])
        );
        for invalid in ["#N:1", "#N:1/", "#N:-1/5", "#N:1/5,", "#N:1/5,9"] {
            assert_eq!(
                AppendHeader::parse(invalid.as_bytes(), 2),
                None,
                "{invalid}"
            );
        }
    }

    #[test]
    fn an_append_counts_those_that_it_does_not_list() {
        let order = Arc::default();
        let slow = Numbering::new(&order);
        let fast = Numbering::new(&order);
        let queued = 10 * LISTED_MAX as u64;
        for end in 0..queued {
            slow.release_at(end, slow.begin(None, 9, |_| {}).1);
        }
        let first_line = || {
            let mut text = Vec::new();
            let (_, ticket) = fast.begin(Some(0), 30, |bytes| text.extend_from_slice(bytes));
            fast.release(ticket);
            String::from_utf8(text)
                .unwrap()
                .lines()
                .next()
                .unwrap()
                .to_owned()
        };
        assert_eq!(
            first_line(),
            format!("#UNLISTED:{}", queued - LISTED_MAX as u64)
        );
        slow.stop_listing_queued();
        assert_eq!(first_line(), format!("#UNLISTED:{queued}"));
        drop(slow);
        assert_eq!(first_line(), format!("#N:{}/30", queued + 3));
    }
}
