//! Closes clients that exceed `timeout` or `client-output-buffer-limit`, or have probably gone.

use std::sync::atomic::Ordering::Relaxed;

use crate::net::{Awaited, AwaitedGates, Connection, Hold};
use slotwise_foundation::base::sys;
use slotwise_foundation::config::BufferLimits;
use slotwise_shard::mesh::message::ClientKind;

use crate::clients::Clients;
use crate::clients::in_flight::check_progress;
use crate::clients::memory::count_referenced;
use crate::context::Context;
use crate::core::TICK_MS;
use crate::request::long_input::free_orphans;

/// After this long without input from the client, its unused input buffer is freed (as in Redis).
const INPUT_IDLE_MS: i64 = 2000;
/// Time without progress after which a client is closed that has ended its side and does not read its replies.
const FAREWELL_MS: i64 = 10_000;
/// The time for which such a client waits for a majority in lossless mode, and at least for anything else. Clients that have given up
/// must not fill `maxclients`.
const ABANDONED_COMMIT_MS: i64 = 1000;
/// Connections checked in one tick.
const CRON_CONNECTIONS: usize = 256;
/// The same after a longer interval. A core with more connections keeps the short one.
pub(crate) const IDLE_CRON_CONNECTIONS: usize = 4096;

impl Clients {
    /// Checks some connections each tick: idle clients, output limits.
    pub fn check_connections(&mut self, cx: &mut Context) {
        let count = self.connections.len();
        let checked_ms = std::mem::replace(&mut cx.cron.checked_ms, cx.clock.steady_ms());
        cx.cron.has_idle_client = false;
        let most = match cx.clock.steady_ms() - checked_ms > 2 * TICK_MS {
            true => IDLE_CRON_CONNECTIONS,
            false => CRON_CONNECTIONS,
        };
        let stalled_ms = self.connections.disk_stall.duration_ms(cx);
        for _ in 0..most.min(count) {
            cx.cron.from = (cx.cron.from + 1) % count;
            let Some(mut connection) = self.connections.take_at(cx.cron.from) else {
                continue;
            };
            // If this core itself was stalled, it has yet to read what the client sent meanwhile. So one check is not enough.
            let had_stalled = connection.pacing.is_stalled;
            check_progress(cx, &mut connection);
            if had_stalled && connection.pacing.is_stalled {
                self.limit_stalled(cx, &mut connection);
            }
            let timeout = i64::from(cx.config.timeout_seconds) * 1000;
            let idle = cx.clock.steady_ms() - connection.client.active_ms;
            if timeout > 0
                && idle > timeout
                && !connection.client.monitor
                && !connection.awaits_server()
                && connection.client.kind() == ClientKind::Normal
            {
                // A request may have arrived while this core was stalled, for example by a script.
                if checked_ms - connection.client.active_ms > timeout {
                    log::debug!("Closing idle client {}", connection.client.peer);
                    self.shut_down(cx, &mut connection);
                } else {
                    cx.cron.has_idle_client = true;
                }
            }
            if connection.state.is_half_closed()
                && (idle > FAREWELL_MS && connection.output.is_sending()
                    || idle > ABANDONED_COMMIT_MS && connection.output.has_hold(Hold::Replicas))
            {
                self.shut_down(cx, &mut connection);
            }
            self.release_departed(cx, &mut connection, idle, stalled_ms);
            self.limit_output(cx, &mut connection);
            free_orphans(cx, &mut connection);
            if idle > INPUT_IDLE_MS {
                connection.trim_input();
            }
            self.memory.count_client(cx, &mut connection);
            count_referenced(cx, &mut connection);
            self.put_back(cx, connection);
        }
    }

    /// Frees the share of `maxclients` of a client that sends no more, and whose request has waited too long for the server.
    ///
    /// A half-close looks like a disconnection, so the client gets more time to receive its replies while less than half of `maxclients`
    /// is used. `stalled_ms` is the time for which the AOF has been stalled.
    fn release_departed(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        idle_ms: i64,
        stalled_ms: i64,
    ) {
        let state = connection.state;
        if idle_ms <= ABANDONED_COMMIT_MS
            || !connection.awaits_server()
            || connection.client.primary
            || connection.leaving.is_some()
            || state.is_detached()
        {
            return;
        }
        if !(state.is_half_closed() || state.is_closed()) {
            return self.notice_unread_end(cx, connection, idle_ms);
        }
        if cx.write_meter.holds(connection.place) && connection.batch.is_none() {
            // A throttle can last for long, so the writes of detached connections would pile up in memory.
            if is_crowded(cx) {
                self.shut_down(cx, connection);
            }
            return;
        }
        let gates = connection.awaited_gates;
        let is_held = state.waits_for(Awaited::Pause)
            || gates.has(AwaitedGates::DISK)
            || gates.has(AwaitedGates::JOURNAL);
        // Any other request may wait for the log of another core.
        let held_ms = if is_held {
            idle_ms
        } else {
            idle_ms.min(stalled_ms)
        };
        if !(held_ms > FAREWELL_MS || state.is_closed() || is_crowded(cx)) {
            return;
        }
        let has_not_begun = state.waits_for(Awaited::Pause) && connection.batch.is_none();
        if has_not_begun && !self.connections.can_detach() {
            self.shut_down(cx, connection); // a snapshot can hold more clients than the limit on detached connections
        } else {
            self.detach(cx, connection);
        }
    }

    /// Looks for the end of a waiting connection that is not being read, because it has much input.
    fn notice_unread_end(&mut self, cx: &mut Context, connection: &mut Connection, idle_ms: i64) {
        if connection.receiving || !sys::has_peer_closed(connection.fd) {
            return;
        }
        if sys::queued_bytes(connection.fd, libc::FIONREAD) == 0 {
            connection.state.half_close();
        } else if idle_ms > FAREWELL_MS && is_crowded(cx) {
            self.shut_down(cx, connection); // the rest of its requests cannot be kept without the socket
        }
    }

    /// Closes a client whose unsent output exceeds `client-output-buffer-limit`.
    pub fn limit_output(&mut self, cx: &mut Context, connection: &mut Connection) {
        if connection.client.primary {
            return; // it gets no replies, so its output stays small
        }
        let limits = output_limits(cx, connection);
        let owed = connection.output.owed() as u64;
        let hard = limits.hard_bytes > 0 && owed >= limits.hard_bytes;
        let soft = limits.soft_bytes > 0 && owed >= limits.soft_bytes;
        if !soft {
            connection.over_soft_since_ms = 0;
        } else if connection.over_soft_since_ms == 0 {
            connection.over_soft_since_ms = cx.clock.steady_ms();
        }
        let soft_for = cx.clock.steady_ms() - connection.over_soft_since_ms;
        let too_long = soft && soft_for > limits.soft_seconds as i64 * 1000;
        if hard || too_long {
            self.close_for_output(cx, connection, owed);
        }
    }

    /// Closes a client because it has `owed` bytes of unsent output.
    pub fn close_for_output(&mut self, cx: &mut Context, connection: &mut Connection, owed: u64) {
        if !connection.state.is_closed() {
            log::warn!(
                "Client {} ({}) closed for overcoming of output buffer limits: {owed} bytes are unread",
                connection.client.id,
                connection.client.peer
            );
            cx.counters().output_limit_closed.add(1);
            self.shut_down(cx, connection);
        }
    }
}

/// Whether half of `maxclients` is in use.
fn is_crowded(cx: &Context) -> bool {
    let cores = cx.links.shard_cores().iter();
    let clients: u64 = cores
        .map(|core| core.connections.load(Relaxed) as u64)
        .sum();
    2 * clients >= u64::from(cx.config.maxclients)
}

/// The `client-output-buffer-limit` of a client.
pub fn output_limits(cx: &Context, connection: &Connection) -> BufferLimits {
    if !(connection.client.authenticated || connection.client.closing) {
        // Otherwise anybody who reaches the port could fill the memory with NOAUTH errors.
        return BufferLimits {
            hard_bytes: 64 << 10,
            soft_bytes: 0,
            soft_seconds: 0,
        };
    }
    let class = match connection.client.kind() {
        ClientKind::Normal => 0,
        ClientKind::Replica | ClientKind::Primary => 1,
        ClientKind::PubSub => 2,
    };
    cx.config.client_output_buffer_limit[class]
}
