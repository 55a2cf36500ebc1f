//! Closes clients that exceed `timeout` or `client-output-buffer-limit`, or have probably gone.

use std::sync::atomic::Ordering::Relaxed;

use crate::net::{AwaitedGates, Connection, Hold};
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
/// The time for which such a client waits for a majority in lossless mode, and at least for the AOF. Clients that have given up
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
            if has_given_up_on_disk(cx, &connection, idle, stalled_ms) {
                self.detach(cx, &mut connection);
            }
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

/// Whether a client that sends no more has waited too long for the AOF. A half-close looks like a disconnection, so the client gets
/// more time to receive its replies while less than half of `maxclients` is used.
fn has_given_up_on_disk(
    cx: &Context,
    connection: &Connection,
    idle_ms: i64,
    stalled_ms: i64,
) -> bool {
    let has_ended = connection.state.is_half_closed() || connection.state.is_closed();
    if !has_ended || connection.client.primary || !connection.awaits_server() {
        return false;
    }
    let waited_ms = match connection.awaited_gates.has(AwaitedGates::DISK)
        || connection.awaited_gates.has(AwaitedGates::JOURNAL)
    {
        true => idle_ms,
        false => idle_ms.min(stalled_ms), // it may wait for the log of another core
    };
    let is_crowded = || {
        let cores = cx.links.shard_cores().iter();
        let clients: u64 = cores.map(|it| it.connections.load(Relaxed) as u64).sum();
        2 * clients >= u64::from(cx.config.maxclients)
    };
    waited_ms > FAREWELL_MS
        || waited_ms > ABANDONED_COMMIT_MS && (connection.state.is_closed() || is_crowded())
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
