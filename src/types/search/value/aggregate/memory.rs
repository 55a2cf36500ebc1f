//! The memory limit that all running aggregations and open cursors share.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::error_texts;
use slotwise_foundation::resp::ErrorReply;

/// Memory is reserved in these units, rounded down. Small queries therefore never touch the shared counter, and never fail.
const UNIT_BYTES: usize = 256 << 10;

/// A counter and its limit.
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimit {
    /// The reserved bytes.
    pub used: &'static AtomicUsize,
    /// Their limit.
    pub bytes_max: usize,
}

impl MemoryLimit {
    /// The error of a query that exceeds it.
    pub fn error(&self) -> ErrorReply {
        error_texts::aggregate_limit("bytes in aggregations and cursors", self.bytes_max)
    }
}

/// The estimated size of one collection of rows or groups. Dropping it releases the reservation.
#[derive(Debug)]
pub(super) struct Reservation {
    limit: MemoryLimit,
    bytes: usize,
    reserved: usize,
}

impl Reservation {
    pub fn new(limit: MemoryLimit) -> Reservation {
        Reservation {
            limit,
            bytes: 0,
            reserved: 0,
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn grow(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        self.bytes += bytes;
        if self.bytes >= self.reserved + UNIT_BYTES {
            let more = self.bytes - self.reserved;
            self.reserved = self.bytes;
            if self.limit.used.fetch_add(more, Relaxed) + more > self.limit.bytes_max {
                return Err(self.limit.error());
            }
        }
        Ok(())
    }

    /// Counts memory that is already allocated. If it exceeds the limit, further growth fails.
    pub fn adopt(&mut self, bytes: usize) {
        self.grow(bytes).ok();
    }

    pub fn shrink(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        if self.reserved >= self.bytes + UNIT_BYTES {
            self.limit
                .used
                .fetch_sub(self.reserved - self.bytes, Relaxed);
            self.reserved = self.bytes;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.reserved > 0 {
            self.limit.used.fetch_sub(self.reserved, Relaxed);
        }
    }
}
