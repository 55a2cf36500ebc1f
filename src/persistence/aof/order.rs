//! Numbers the appends of all logs, so that recovery can prove that none is missing ([`super::prefix`]).
//!
//! A crash leaves a gap in the numbers if one core has numbered an append but not written it. Nothing can depend on such an append,
//! so each append lists those that are *in flight*. Omitting one is safe: recovery then keeps less.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use smallvec::SmallVec;

use super::annotation::{split, unsigned};
use crate::base::number::format_u64;

const MARK: &[u8] = b"#N:";
/// The most appends in flight that are tracked.
pub(super) const IN_FLIGHT_MAX: usize = 15;
/// An append of this size ends with a seal. A shorter one cannot lose a sector without losing its first or last byte.
pub(super) const SEALED_BYTES_MIN: u64 = 512;

/// The counter that all logs share.
#[derive(Default)]
#[repr(align(128))]
pub struct AppendOrder {
    last: AtomicU64,
    /// The numbers of appends in flight; zero in free entries.
    in_flight: [AtomicU64; IN_FLIGHT_MAX],
}

/// An entry of the appends in flight. It must be released before any reply that depends on its append is sent.
#[must_use]
pub(super) struct Ticket(usize);

/// The annotation before the commands of an append: `#N:<increment>/<bytes>[,<distance>...]`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AppendHeader {
    pub number: u64,
    /// The length of the commands. Zero in the first header of a file, which has the last number of the earlier files.
    pub bytes: u64,
    /// Earlier appends on which this one does not depend.
    pub in_flight: SmallVec<[u64; 4]>,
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
    /// The tickets of the appends that wait for a slow disk, each with the offset of its end.
    queued: Mutex<VecDeque<(u64, Ticket)>>,
}

impl Numbering {
    /// No log may be appended to until all have their new files.
    pub fn new(order: &Arc<AppendOrder>) -> Self {
        Numbering {
            order: order.clone(),
            base: order.last.load(SeqCst),
            queued: Mutex::default(),
        }
    }

    pub fn for_next_file(&self) -> Self {
        Self::new(&self.order)
    }

    /// Numbers an append and writes its header. `previous` is the last number in the file.
    pub fn begin(
        &self,
        previous: Option<u64>,
        bytes: u64,
        mut out: impl FnMut(&[u8]),
    ) -> (u64, Option<Ticket>) {
        if previous.is_none() {
            AppendHeader {
                number: self.base,
                ..AppendHeader::default()
            }
            .write(0, &mut out);
        }
        let (number, entries) = (
            self.order.last.fetch_add(1, SeqCst) + 1,
            &self.order.in_flight,
        );
        let claim = |entry: &AtomicU64| {
            entry.load(SeqCst) == 0 && entry.compare_exchange(0, number, SeqCst, SeqCst).is_ok()
        };
        let ticket = entries.iter().position(claim).map(Ticket);
        let in_flight = entries
            .iter()
            .map(|it| it.load(SeqCst))
            .filter(|it| (1..number).contains(it))
            .collect();
        AppendHeader {
            number,
            bytes,
            in_flight,
        }
        .write(previous.unwrap_or(self.base), &mut out);
        (number, ticket)
    }

    pub fn release(&self, ticket: Ticket) {
        self.order.in_flight[ticket.0].store(0, SeqCst);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_append_lists_those_that_are_not_written_yet() {
        let order = Arc::default();
        let (slow, fast) = (Numbering::new(&order), Numbering::new(&order));
        slow.release_at(100, slow.begin(None, 9, |_| {}).1.unwrap());
        let append = |file: &Numbering, previous| {
            let mut text = Vec::new();
            file.release(
                file.begin(previous, 30, |it| text.extend_from_slice(it))
                    .1
                    .unwrap(),
            );
            String::from_utf8(text).unwrap()
        };
        assert_eq!(append(&fast, None), "#N:0/0\r\n#N:2/30,1\r\n");
        slow.release_up_to(99);
        assert_eq!(append(&fast, Some(2)), "#N:1/30,2\r\n");
        slow.release_up_to(100);
        assert_eq!(append(&fast.for_next_file(), None), "#N:3/0\r\n#N:1/30\r\n");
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
}
