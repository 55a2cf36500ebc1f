//! A data core's side of the write budget (`shard/mesh/write_budget.rs`): its reservations, and its connections that wait.
//!
//! While most of the budget is free, the meter is off and no request is examined. The core only adds up its input, and reserves that
//! in slices, so that a burst turns the meter on before its writes have reached the stream. While the meter is on, each write asks for its
//! bytes before it begins (`request/write_budget.rs`).

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::write_budget::{WriteBudget, Writer};

use crate::clients::Clients;
use crate::context::Context;
use crate::core::TICK_MS;
use crate::net::{Awaited, Connection};
use crate::replication::backpressure::POLL_MS;
use crate::replication::waiting_client::{SETTLE_MS, WaitingClient};

/// The input that a core runs between two looks at the budget, while the meter is off.
const SLICE_BYTES: u64 = 64 << 10;
/// A connection loses the bytes that were granted to it if it waits this long for something else.
const GRANT_KEPT_MS: i64 = 1000;

/// Bytes that are reserved for requests that have begun.
struct Reservation {
    place: Place,
    /// The number of the connection's commands, including these requests.
    commands: u64,
    bytes: u64,
}

/// Bytes that are reserved for the next request of a connection.
struct Grant {
    bytes: u64,
    until_ms: i64,
}

/// See the module documentation.
pub(crate) struct WriteMeter {
    is_on: bool,
    /// Whether `reservations`, `waiting` or `grants` may have entries.
    is_in_use: bool,
    is_exhausted: bool,
    /// The input since the last look at the budget, and the amount at which the next look is due.
    input_bytes: u64,
    slice_bytes: u64,
    /// That of the current replication stream.
    budget: Option<Arc<WriteBudget>>,
    /// What the writes of the current pass through a connection's input have taken.
    taken_bytes: u64,
    reservations: Vec<Reservation>,
    waiting: HashMap<Place, WaitingClient>,
    grants: HashMap<Place, Grant>,
    /// When the connections that have closed were last removed from the queue, on the steady clock.
    swept_ms: i64,
    /// When the clients that have begun to wait were last looked at.
    watched_ms: i64,
}

impl WriteMeter {
    pub fn new(budget: Option<Arc<WriteBudget>>) -> Self {
        WriteMeter {
            is_on: false,
            is_in_use: false,
            is_exhausted: false,
            input_bytes: 0,
            slice_bytes: u64::MAX,
            budget,
            taken_bytes: 0,
            reservations: Vec::new(),
            waiting: HashMap::new(),
            grants: HashMap::new(),
            swept_ms: 0,
            watched_ms: 0,
        }
    }

    /// Whether each write has to ask for its bytes.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// The budget, while the meter is on.
    #[inline]
    pub fn scarce_budget(&self) -> Option<&WriteBudget> {
        self.budget.as_deref().filter(|_| self.is_on)
    }

    /// Whether a connection waits for its bytes.
    pub fn holds(&self, place: Place) -> bool {
        self.waiting.contains_key(&place)
    }

    /// Whether background work has to put off its writes.
    pub fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// Counts bytes of requests that have begun.
    #[inline]
    pub fn count_input(&mut self, bytes: usize) {
        self.input_bytes += bytes as u64;
    }

    /// Whether [`WriteMeter::end_pass`] has something to do.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.input_bytes >= self.slice_bytes
    }

    /// Called after a pass through a connection's input, in which this many requests have begun.
    #[cold]
    pub fn end_pass(&mut self, connection: &Connection, requests: usize, now_ms: i64) {
        let Some(budget) = &self.budget else {
            return;
        };
        let input_bytes = std::mem::take(&mut self.input_bytes);
        let mut bytes = std::mem::take(&mut self.taken_bytes);
        if !self.is_on {
            budget.reserve(input_bytes);
            bytes += input_bytes;
            if budget.is_scarce() {
                self.is_on = true;
                self.slice_bytes = 0;
            }
        }
        if bytes == 0 {
            return;
        }
        self.is_in_use = true;
        if requests == 0 {
            // The request waits for something else now, and must not lose its turn by that.
            self.grant(connection.place, bytes, now_ms);
        } else {
            self.reservations.push(Reservation {
                place: connection.place,
                commands: connection.commands,
                bytes,
            });
        }
    }

    /// Takes the bytes for the next writes of a connection. False if it is not their turn.
    pub fn take(&mut self, place: Place, bytes: u64) -> bool {
        let Some(budget) = &self.budget else {
            return true;
        };
        if let Some(grant) = self.grants.remove(&place) {
            // More of a pipeline may have arrived meanwhile, or a script may have been measured. A far larger write needs a new turn.
            let is_covered = bytes <= 2 * grant.bytes;
            if is_covered {
                budget.reserve(bytes);
            }
            budget.release(grant.bytes);
            if !is_covered && !budget.take(bytes) {
                return false;
            }
        } else if self.waiting.contains_key(&place) || !budget.take(bytes) {
            return false;
        }
        self.taken_bytes += bytes;
        true
    }

    /// Queues a connection for these bytes. One that is queued already keeps its turn.
    pub fn wait(&mut self, writer: Writer, bytes: u64, now_ms: i64) {
        if let Some(budget) = &self.budget
            && let Entry::Vacant(entry) = self.waiting.entry(writer.place)
        {
            entry.insert(WaitingClient::New { since_ms: now_ms });
            budget.wait(writer, bytes);
            self.is_in_use = true;
        }
    }

    fn grant(&mut self, place: Place, bytes: u64, now_ms: i64) {
        let until_ms = now_ms + GRANT_KEPT_MS;
        let grant = self.grants.entry(place);
        grant.or_insert(Grant { bytes: 0, until_ms }).bytes += bytes;
    }
}

impl Clients {
    /// Turns the meter on or off. Called between requests.
    #[inline]
    pub(super) fn update_write_meter(&mut self, cx: &mut Context) {
        if let Some(shard) = &cx.shard {
            let budget = shard.flow.as_ref().map(|flow| flow.write_budget());
            if budget.map(Arc::as_ptr) != cx.write_meter.budget.as_ref().map(Arc::as_ptr) {
                cx.write_meter = WriteMeter::new(budget.cloned());
                self.retry(cx, Awaited::Pause);
            }
        }
        let meter = &mut cx.write_meter;
        let Some(budget) = &meter.budget else {
            return;
        };
        let is_limited = budget.is_limited();
        let has_writers = !(meter.waiting.is_empty() && meter.grants.is_empty());
        meter.is_on = has_writers || is_limited && budget.is_scarce();
        meter.is_exhausted = meter.is_on && budget.is_exhausted();
        if meter.slice_bytes == u64::MAX {
            meter.input_bytes = 0;
        }
        meter.slice_bytes = match is_limited {
            _ if meter.is_on => 0,
            true => SLICE_BYTES,
            false => u64::MAX,
        };
        if meter.is_exhausted {
            cx.cron.bring_forward(cx.clock.steady_ms() + POLL_MS);
        }
    }

    /// Ends the reservations of writes that have run, and resumes the connections whose turn has come. Called when the writes of this
    /// iteration have been forwarded to the stream.
    #[inline]
    pub(crate) fn settle_write_meter(&mut self, cx: &mut Context) {
        if cx.write_meter.is_in_use && !cx.scripting.runs() {
            self.release_reservations(cx);
            self.resume_granted(cx);
            let meter = &mut cx.write_meter;
            let has_writers = !(meter.waiting.is_empty() && meter.grants.is_empty());
            meter.is_in_use = has_writers || !meter.reservations.is_empty();
            if has_writers {
                cx.cron.bring_forward(cx.clock.steady_ms() + POLL_MS);
            }
        }
    }

    #[cold]
    fn release_reservations(&self, cx: &mut Context) {
        let now_ms = cx.clock.steady_ms();
        let meter = &mut cx.write_meter;
        let is_running = |reservation: &Reservation| {
            self.connections
                .at(reservation.place)
                .is_some_and(|connection| {
                    connection.commands == reservation.commands
                        && self.has_running_requests(connection)
                })
        };
        let ended = (meter.reservations).extract_if(.., |reservation| !is_running(reservation));
        let mut bytes: u64 = ended.map(|reservation| reservation.bytes).sum();
        let unused = meter.grants.extract_if(|place, grant| {
            now_ms > grant.until_ms
                || !self
                    .connections
                    .at(*place)
                    .is_some_and(Connection::has_work)
        });
        bytes += unused.map(|(_, grant)| grant.bytes).sum::<u64>();
        if let Some(budget) = meter.budget.as_ref().filter(|_| bytes > 0) {
            budget.release(bytes);
        }
    }

    #[cold]
    fn resume_granted(&mut self, cx: &mut Context) {
        let now_ms = cx.clock.steady_ms();
        let meter = &mut cx.write_meter;
        let Some(budget) = meter.budget.as_ref().filter(|_| !meter.waiting.is_empty()) else {
            return;
        };
        let mut departed = Vec::new();
        let mut watch = |place: Place, client: &mut WaitingClient| {
            let connection = self.connections.at(place);
            if connection.is_some_and(|connection| client.has_given_up(connection, now_ms)) {
                departed.push(place);
            }
        };
        let sweeps = now_ms - meter.swept_ms >= TICK_MS;
        if sweeps {
            meter.swept_ms = now_ms;
            let waits = |connection: &Connection| connection.has_work();
            (meter.waiting).retain(|place, _| self.connections.at(*place).is_some_and(waits));
            budget.withdraw(|writer| {
                writer.core == cx.index && !meter.waiting.contains_key(&writer.place)
            });
        }
        if sweeps || now_ms - meter.watched_ms >= SETTLE_MS {
            meter.watched_ms = now_ms;
            for (place, client) in &mut meter.waiting {
                if sweeps || client.needs_first_look(now_ms) {
                    watch(*place, client);
                }
            }
        }
        let granted = budget.collect(cx.index);
        for &(place, bytes) in &granted {
            if let Some(mut client) = meter.waiting.remove(&place) {
                watch(place, &mut client);
            }
            meter.grant(place, bytes, now_ms);
        }
        for place in departed {
            if let Some(mut connection) = self.connections.take(place) {
                self.shut_down(cx, &mut connection);
                self.put_back(cx, connection);
            }
        }
        if !granted.is_empty() {
            let places: HashSet<Place> = granted.into_iter().map(|(place, _)| place).collect();
            self.retry_some(cx, Awaited::Pause, |place| places.contains(place));
        }
    }
}
