//! One core's view of the allowance for memory in flight (`mesh/allowance.rs`).

use std::cell::Cell;
use std::collections::VecDeque;

use crate::net::Connection;
use slotwise_foundation::base::in_flight::{Reserved, thread_sums};
use slotwise_foundation::config::Config;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::allowance::Waiter;
use slotwise_shard::mesh::message::CoreMessage;

use crate::context::Context;

/// What a connection may have in flight while the allowance is used up, unless that is more than the second fraction of it.
const STEP_BYTES: usize = 16 << 10;
const STEP_DIVISOR: usize = 32;
/// All cores together may have this fraction of the allowance unreported, so that they rarely write to its counter.
const UNREPORTED_DIVISOR: usize = 8;
/// A core grants this many slices per iteration, because small requests wait while the granted ones run.
const GRANTED_SLICES_MAX: usize = 4;

/// The sizes that follow from the configuration, and what the core has reported.
#[derive(Default)]
pub(crate) struct AllowanceView {
    pub limit: usize,
    /// What a connection may have in flight while the allowance is used up.
    pub step: usize,
    /// A request of this size then waits for its turn.
    pub large: usize,
    /// A core then sends its replies whenever they have grown by this much.
    pub slice: usize,
    /// Until this time on the steady clock, sockets are read one buffer at a time.
    pub reads_slowly_until_ms: i64,
    /// A moving average of the bytes per receive.
    pub read_bytes: usize,
    /// Under backpressure: the connection whose request of unknown size is running on several shards.
    pub probing: Option<Place>,
    /// The connections whose requests of unknown size follow that one, or the next send.
    pub deferred: VecDeque<Place>,
    /// This thread's lowest load in the current slice, modulo 2^64.
    slice_from: u64,
    /// The memory of all messages that requests have caused on this core, with their copies.
    pub pushed_bytes: usize,
    unreported_max: u64,
    /// This thread's part of the shared load, modulo 2^64.
    reported: Cell<u64>,
}

impl AllowanceView {
    pub fn configure(&mut self, config: &Config, shards: usize) {
        self.limit = config.in_flight_allowance();
        self.step = (self.limit / STEP_DIVISOR).clamp(1, STEP_BYTES);
        (self.large, self.slice) = (4 * self.step, 64 * self.step);
        self.unreported_max = (self.limit / UNREPORTED_DIVISOR / shards.max(8)) as u64;
    }

    /// Queues a request of unknown size. It goes first if the replies of its connection have been short on average.
    pub fn defer(&mut self, connection: &Connection) {
        match connection.bytes_out <= connection.commands * 1024 {
            true => self.deferred.push_front(connection.place),
            false => self.deferred.push_back(connection.place),
        }
    }

    /// Begins a slice.
    pub fn begin_slice(&mut self) {
        self.slice_from = thread_load();
    }

    /// Whether the core should send its replies before it runs a request of unknown size.
    pub fn is_slice_full(&mut self) -> bool {
        let growth = thread_load().wrapping_sub(self.slice_from) as i64;
        if growth < 0 {
            self.begin_slice();
        }
        growth >= self.slice as i64
    }
}

#[inline]
fn thread_load() -> u64 {
    let (buffered, reserved) = thread_sums();
    buffered.wrapping_add(reserved)
}

impl Context {
    /// The bytes of the allowance that are free. None are while requests wait for it.
    #[inline]
    pub fn free_allowance(&self) -> usize {
        let (view, shared, own) = (&self.allowance, &self.links.allowance, thread_load());
        let change = own.wrapping_sub(view.reported.get()) as i64;
        if change.unsigned_abs() > view.unreported_max {
            view.reported.set(own);
            shared.add(change, view.limit);
        }
        shared.free(view.limit)
    }

    /// Whether the allowance is used up.
    #[inline]
    pub fn has_backpressure(&self) -> bool {
        self.free_allowance() == 0
    }

    /// Queues a connection for about this many bytes. `CoreMessage::Granted` ends its wait.
    pub fn await_allowance(&self, place: Place, bytes: usize) {
        let (core, bytes) = (self.index, bytes.min(self.allowance.limit.div_ceil(2)));
        self.counters().in_flight_waits.add(1);
        self.links.allowance.wait(Waiter { core, place, bytes });
    }

    /// Resumes the waiting requests of all cores, as far as the allowance permits.
    pub fn grant_allowance(&mut self) {
        let (limit, now_ms) = (self.allowance.limit, self.clock.steady_ms());
        let held = self.server.observatory.client_held_bytes.get() as usize;
        let mut granted = 0;
        while let Some(waiter) = self.links.allowance.grant(limit, held, now_ms) {
            let Waiter { core, place, bytes } = waiter;
            let reported = &self.allowance.reported;
            reported.update(|it| it.wrapping_add(bytes as u64));
            self.send(core, CoreMessage::Granted(place, Reserved::new(bytes)));
            granted += bytes;
            if granted >= GRANTED_SLICES_MAX * self.allowance.slice {
                return self.poll_again(true);
            }
        }
    }
}
