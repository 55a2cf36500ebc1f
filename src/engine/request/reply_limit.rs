//! Limits the replies of a whole transaction or pipeline to what the process can hold.

use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::budget::{Budget, process_bytes_max};

use crate::context::Context;

/// Under `ulimit -v`, fewer bytes are never refused.
const ADDRESS_BYTES_MIN: usize = 16 << 20;
/// The address space for each core's stack, receive buffers and allocator arena.
const CORE_ADDRESS_BYTES: u64 = 12 << 20;
/// A client may have this many bytes of unsent replies even if the process is nearly out of memory.
const REPLY_BYTES_MIN: usize = 2 << 20;
/// Writes may exceed the limit by this fraction.
const GRACE_DIVISOR: usize = 4;
/// A long reply that needs more than this fraction of the free memory is reserved in full.
const SCARCE_DIVISOR: usize = 8;

/// The memory for the reply to a long read.
pub(crate) struct ReplyRoom {
    /// What the reply may take.
    pub budget: Budget,
    /// What it must reserve at least, so that a read that begins before it is complete does not count on the same memory.
    pub reserved_bytes: usize,
}

/// What happens to the next request of a transaction or pipeline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Run,
    /// It only reads, and gets an error.
    Refuse,
    /// The replies cannot be kept, so the client is disconnected.
    Close,
}

impl Context {
    /// Checks a request that follows `unsent` bytes of replies, which take `memory` bytes beside shared strings.
    /// `reached_at` is zero at first, and keeps the size at which they have reached the limit.
    pub fn check_replies(
        &self,
        command: &Registered,
        [memory, unsent]: [usize; 2],
        reached_at: &mut usize,
    ) -> Verdict {
        // A shared string takes memory once its key changes.
        let is_at_limit = self.endangers_process(memory.max(unsent.min(ADDRESS_BYTES_MIN)))
            || memory >= REPLY_BYTES_MIN && self.do_buffers_fill_process();
        if !is_at_limit {
            *reached_at = 0;
            return Verdict::Run;
        }
        if *reached_at == 0 {
            *reached_at = unsent;
        }
        match () {
            () if unsent > *reached_at + *reached_at / GRACE_DIVISOR => Verdict::Close,
            () if command.spec.flags.has(Flags::READONLY) => Verdict::Refuse,
            () => Verdict::Run,
        }
    }

    /// Whether a client's buffers of this size take more than a third of the memory that was free.
    #[inline]
    pub fn endangers_process(&self, bytes: usize) -> bool {
        self.exhausts_address_space(bytes)
            || bytes > self.config.request_budget().left()
                && self.lacks_room(bytes, process_bytes_max())
    }

    /// The same for `ulimit -v` alone. A quarter of that is left for code, threads and the allocator's unused ranges.
    #[inline]
    pub fn exhausts_address_space(&self, bytes: usize) -> bool {
        let fixed = self.shards as u64 * CORE_ADDRESS_BYTES;
        bytes >= ADDRESS_BYTES_MIN
            && self.address_space != u64::MAX
            && self.lacks_room(bytes, self.address_space.saturating_sub(fixed) / 4 * 3)
    }

    /// Whether the process is nearly out of memory because of the buffers of all clients. Backpressure does not prevent that, because
    /// it gives way to clients that read slowly or not at all.
    #[cold]
    pub fn do_buffers_fill_process(&self) -> bool {
        if self.links.allowance.total() <= self.allowance.limit {
            return false;
        }
        self.publish_memory();
        let in_flight = self.server.observatory.in_flight_memory();
        self.server.is_filled_by(in_flight)
    }

    /// What one more large reply may take while other requests use or have reserved memory. That is half of what the process has left,
    /// because the allocator needs more than it counts. A reply that is expected to exceed that fails early.
    #[cold]
    pub fn room_for_reply(&self, expected_bytes: usize) -> ReplyRoom {
        self.publish_memory();
        self.free_allowance(); // reports this core's load
        let load = self.links.allowance.total() as u64;
        let stored = self.server.observatory.settled_memory();
        let Some(unused) = process_bytes_max().checked_sub(stored) else {
            // The data alone exceeds the available memory. The kernel evidently allows that, for example by swapping.
            return ReplyRoom {
                budget: Budget::UNLIMITED,
                reserved_bytes: 0,
            };
        };
        let free = unused.saturating_sub(load) as usize;
        let budget = if load < REPLY_BYTES_MIN as u64 {
            Budget::UNLIMITED
        } else if expected_bytes > free / 2 {
            Budget::new(REPLY_BYTES_MIN)
        } else {
            Budget::new((free / 2).max(REPLY_BYTES_MIN))
        };
        let is_scarce = expected_bytes > free / SCARCE_DIVISOR;
        ReplyRoom {
            budget,
            reserved_bytes: if is_scarce {
                expected_bytes.min(budget.left())
            } else {
                0
            },
        }
    }

    #[cold]
    fn lacks_room(&self, bytes: usize, available: u64) -> bool {
        self.publish_memory();
        self.server.observatory.used_memory() + 2 * bytes as u64 > available
    }
}
