//! Append gates hold the replies to writes while an append to the AOF is failing, for example on a full disk.
//!
//! New writes are refused then, but those that met the error have already changed the data. A core reports a failed append before it lets
//! any result of those writes go on. So when a reply is about to be sent and no append is failing, the writes that it answers are stored.
//! Otherwise the reply waits until all logs have recovered. If that takes too long, or if the logs end without the writes, as they do
//! before a full sync, the connection is closed. That promises nothing.
//!
//! The gate is the last one on a reply's way out, so it simply does not start the send. Replies to reads do not wait for it, although they
//! may reveal the unstored writes: a disk can stay full for hours.
//!
//! With `appendfsync always`, journal gates hold the replies instead. Only the time limit applies to them.

use std::collections::BTreeMap;

use slotwise_shard::mesh::Place;

use crate::clients::Clients;
use crate::context::Context;
use crate::core::TICK_MS;
use crate::net::{AwaitedGates, Connection};

/// How long a reply waits for a failed append before its connection is closed.
const WAIT_MAX_MS: i64 = 10_000;

/// The connections of a core whose replies wait for a failed append.
#[derive(Default)]
pub(crate) struct AppendGates {
    /// By client ID.
    waits: BTreeMap<u64, Wait>,
}

/// When a connection began to wait.
#[derive(Clone, Copy)]
struct Wait {
    /// In milliseconds on the steady clock.
    since_ms: i64,
    /// The number of the outage at that time.
    outage: u32,
}

impl AppendGates {
    /// Whether no connection waits.
    pub fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    /// Whether a connection's output has to wait, given [`Context::append_outage`]. If so, the connection runs no further requests until
    /// [`Clients::append_gates_tick`] releases it.
    #[inline]
    pub fn holds(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        outage: Option<u32>,
    ) -> bool {
        connection.awaited_gates.has(AwaitedGates::APPEND)
            || outage.is_some_and(|outage| self.hold_if_affected(cx, connection, outage))
    }

    #[cold]
    fn hold_if_affected(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        outage: u32,
    ) -> bool {
        let is_affected = connection
            .unanswered_write
            .is_some_and(|first_outage| first_outage <= outage);
        if !is_affected || connection.client.primary {
            return false;
        }
        connection.awaited_gates.add(AwaitedGates::APPEND);
        let now_ms = cx.clock.steady_ms();
        self.waits.entry(connection.client.id).or_insert(Wait {
            since_ms: now_ms,
            outage,
        });
        cx.cron.bring_forward(now_ms + TICK_MS);
        true
    }
}

/// Called while no append fails. Unless a request is still running, all writes of the connection are in the log then.
#[inline]
pub fn confirm_writes(connection: &mut Connection) {
    if connection.unanswered_write.is_some() && !connection.has_pending_output() {
        connection.unanswered_write = None;
    }
}

impl Context {
    /// The number of the current outage, if appends are failing and no journal gates take care of that.
    #[inline]
    pub fn append_outage(&self) -> Option<u32> {
        let health = &self.server.persistence.log.health;
        (health.summary().appends_fail() && !self.journal().is_open()).then(|| health.outages())
    }

    /// Records that a connection begins a command that may change data. `is_write` is false for one that only might, such as a script.
    #[inline]
    pub fn note_change(&self, connection: &mut Connection, is_write: bool) {
        connection.has_written = true;
        // While writes are refused, a script or a transaction can only read. So no outage that has begun already affects it.
        let first_outage = match self.restrictions.trouble.is_some() && !is_write {
            true => self.server.persistence.log.health.outages() + 1,
            false => 0,
        };
        let earlier = connection.unanswered_write.unwrap_or(u32::MAX);
        connection.unanswered_write = Some(earlier.min(first_outage));
    }
}

impl Clients {
    /// Periodic work: releases the replies whose writes have been stored, and closes the connections that have waited too long.
    pub fn append_gates_tick(&mut self, cx: &mut Context) {
        let appends_fail = cx.server.persistence.log.health.summary().appends_fail();
        if !appends_fail && self.connections.append_gates.is_empty() {
            return;
        }
        let is_waiting = |connection: &&Connection| {
            let gates = connection.awaited_gates;
            let awaits_journal = appends_fail && gates.has(AwaitedGates::JOURNAL);
            (gates.has(AwaitedGates::APPEND) || awaits_journal) && !connection.client.primary
        };
        let waiting = self.connections.iter().filter(is_waiting);
        let places: Vec<Place> = waiting.map(|connection| connection.place).collect();
        let earlier_waits = std::mem::take(&mut self.connections.append_gates.waits);
        let now_ms = cx.clock.steady_ms();
        for place in places {
            let Some(mut connection) = self.connections.take(place) else {
                continue;
            };
            let id = connection.client.id;
            let health = &cx.server.persistence.log.health;
            let wait = earlier_waits.get(&id).copied().unwrap_or(Wait {
                since_ms: now_ms,
                outage: health.outages(),
            });
            let is_overdue = appends_fail && now_ms - wait.since_ms >= WAIT_MAX_MS;
            if is_overdue || health.has_dropped_writes_since(wait.outage) {
                self.close_unanswered(cx, &mut connection);
            } else if appends_fail {
                self.connections.append_gates.waits.insert(id, wait);
            } else {
                confirm_writes(&mut connection);
                connection.awaited_gates.remove(AwaitedGates::APPEND);
                self.resume(cx, &mut connection);
            }
            self.put_back(cx, connection);
        }
    }

    fn close_unanswered(&mut self, cx: &mut Context, connection: &mut Connection) {
        if !connection.state.is_closed() {
            log::warn!(
                "Closing client {} ({}) without a reply, because the AOF has not accepted the writes that it waits for",
                connection.client.id,
                connection.client.peer
            );
            self.shut_down(cx, connection);
        }
    }
}
