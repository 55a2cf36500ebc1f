//! One core's view of the allowance for memory in flight (`mesh/allowance.rs`).

use std::cell::Cell;

use crate::base::budget::process_bytes_max;
use crate::base::in_flight::{Reserved, thread_sums};
use crate::base::system::address_space_bytes;
use crate::config::Config;
use crate::mesh::Place;
use crate::mesh::allowance::Waiter;
use crate::mesh::message::CoreMessage;
use crate::net::Connection;

use crate::engine::context::Context;

/// What a connection may have in flight while the allowance is used up, unless that is more than the second fraction of it.
const STEP_BYTES: usize = 16 << 10;
const STEP_DIVISOR: usize = 32;
/// All cores together may have this fraction of the allowance unreported, so that they rarely write to its counter.
const UNREPORTED_DIVISOR: usize = 8;
/// A transaction's replies can take this many times their size: their buffer doubles, and is then copied.
const REPLY_OVERHEAD: u64 = 4;
/// The same for address space, of which the allocator also keeps what the smaller buffers had.
const ADDRESS_OVERHEAD: u64 = 12;
/// A transaction or pipeline with fewer bytes of replies is never refused.
pub(crate) const HARMLESS_BYTES: usize = 1 << 20;

/// The sizes that follow from the configuration, and what the core has reported.
#[derive(Default)]
pub(crate) struct AllowanceView {
    pub limit: usize,
    /// What a connection may have in flight while the allowance is used up.
    pub step: usize,
    /// A request of this size then waits for its turn.
    pub large: usize,
    /// Until this time on the steady clock, sockets are read one buffer at a time.
    pub reads_slowly_until_ms: i64,
    /// A moving average of the bytes per receive.
    pub read_bytes: usize,
    /// Under backpressure: the connection whose request of unknown size is running on several shards.
    pub probing: Cell<Option<Place>>,
    unreported_max: u64,
    /// `ulimit -v`.
    address_space: u64,
    /// This thread's part of the shared load, modulo 2^64.
    reported: Cell<u64>,
}

impl AllowanceView {
    pub fn configure(&mut self, config: &Config, shards: usize) {
        self.limit = config.in_flight_allowance();
        self.step = (self.limit / STEP_DIVISOR).clamp(1, STEP_BYTES);
        self.large = 2 * self.step;
        self.address_space = address_space_bytes();
        self.unreported_max = (self.limit / UNREPORTED_DIVISOR / shards.max(8)) as u64;
    }
}

impl Context {
    /// The bytes of the allowance that are free. None are while requests wait for it.
    #[inline]
    pub fn free_allowance(&self) -> usize {
        let (view, shared) = (&self.allowance, &self.links.allowance);
        let (buffered, reserved) = thread_sums();
        let own = buffered.wrapping_add(reserved);
        let change = own.wrapping_sub(view.reported.get()) as i64;
        if change.unsigned_abs() > view.unreported_max {
            view.reported.set(own);
            shared.add(change);
        }
        match shared.has_waiters() {
            true => 0,
            false => view.limit.saturating_sub(shared.load()),
        }
    }

    /// Whether the allowance is used up.
    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.free_allowance() == 0
    }

    /// Whether requests that cannot wait have taken the load far beyond the allowance.
    pub fn is_overloaded(&self) -> bool {
        self.has_backpressure() && self.links.allowance.load() / 3 >= self.allowance.limit / 2
    }

    /// Notes the memory that a request has needed, if it is large.
    #[inline]
    pub fn note_request_size(&self, command: u16, bytes: usize) {
        if bytes >= self.allowance.large {
            self.links
                .allowance
                .note_large(command, bytes, self.clock.steady_ms());
        }
    }

    /// The size of a command's last large request, if that was recent.
    #[inline]
    pub fn recent_request_size(&self, command: u16) -> Option<usize> {
        self.links
            .allowance
            .recent_size(command, self.clock.steady_ms())
    }

    /// Queues a connection for about this many bytes. `CoreMessage::Granted` ends its wait.
    pub fn await_allowance(&self, connection: &Connection, bytes: usize, is_input: bool) {
        let (core, bytes) = (self.index, bytes.min(self.allowance.limit));
        self.counters().in_flight_waits.add(1);
        self.links.allowance.wait(Waiter {
            core,
            place: connection.place,
            bytes,
            is_input,
            held: connection.pacing.input.get() + connection.pacing.queued.get(),
        });
    }

    /// Resumes the oldest waiting requests of all cores, as far as the allowance permits.
    pub fn grant_allowance(&mut self) {
        while self.links.allowance.has_waiters()
            && let Some(waiter) = self
                .links
                .allowance
                .grant(self.allowance.limit, self.clock.steady_ms())
        {
            self.allowance
                .reported
                .update(|it| it.wrapping_add(waiter.bytes as u64));
            self.send(
                waiter.core,
                CoreMessage::Granted(waiter.place, Reserved::new(waiter.bytes)),
            );
        }
    }

    /// Whether more replies would endanger the process, if one buffer has this many bytes for a transaction or a batch.
    /// If that `is_split`, other shards may have as many.
    #[inline]
    pub fn is_reply_too_large(&self, bytes: usize, is_split: bool) -> bool {
        bytes >= HARMLESS_BYTES && {
            let (used, own) = (self.current_memory(), bytes as u64);
            let most = if is_split {
                own * self.shards as u64
            } else {
                own
            };
            let in_flight = self.observatory.in_flight_memory();
            let total = in_flight.clamp(own, most);
            self.is_output_too_large(total as usize)
                || total > self.allowance.address_space / ADDRESS_OVERHEAD / 8
                    && used
                        + (REPLY_OVERHEAD - 1) * in_flight
                        + (ADDRESS_OVERHEAD - REPLY_OVERHEAD) * total
                        > self.allowance.address_space
        }
    }

    /// Whether more replies would endanger the process, if a client has yet to read this many bytes.
    #[cold]
    pub fn is_output_too_large(&self, bytes: usize) -> bool {
        bytes as u64 > self.allowance.address_space / (ADDRESS_OVERHEAD / 2)
            || bytes > self.config.request_budget().left()
                && self.current_memory() + (REPLY_OVERHEAD - 1) * bytes as u64 > process_bytes_max()
    }

    #[cold]
    fn current_memory(&self) -> u64 {
        self.publish_memory();
        self.observatory.used_memory()
    }
}
