//! Keeps a cluster primary running for a moment after its handover at shutdown, so that it redirects its clients. Libraries follow
//! MOVED at once, but retry a closed port for seconds.

use super::cluster::Bus;
use super::context::Context;
use super::replication::Replication;

/// The longest delay.
const LINGER_MS: i64 = 3000;
/// It ends when there has been no client for this long. The count is briefly too low while a connection moves to a core.
const DESERTED_MS: i64 = 300;

/// The state of that delay. Times are milliseconds on the steady clock.
#[derive(Default)]
pub(super) struct Linger {
    /// This node has had slots and clients during the shutdown.
    is_needed: bool,
    clients_seen_ms: i64,
    until_ms: i64,
}

impl Linger {
    /// Called in each turn of a shutdown. `askers` is the number of clients that wait for it.
    pub fn observe(
        &mut self,
        cx: &Context,
        bus: &Bus,
        replication: &Replication,
        askers: usize,
        now_ms: i64,
    ) {
        let others = askers + usize::from(replication.upstream.is_linked());
        let has_clients = cx.server.observatory.connected_clients() > others as u64;
        if has_clients {
            self.clients_seen_ms = now_ms;
        }
        self.is_needed |= has_clients && cx.config.cluster_enabled && bus.owns_slots();
    }

    /// Called when the handover has ended, with any outcome.
    pub fn begin(&mut self, replication: &Replication, now_ms: i64) {
        if self.is_needed && replication.upstream.is_replica() {
            log::info!("Redirecting clients to the new primary before shutting down.");
            (self.clients_seen_ms, self.until_ms) = (now_ms, now_ms + LINGER_MS);
        }
    }

    /// Whether the shutdown has to wait.
    pub fn is_running(&self, replication: &Replication, now_ms: i64) -> bool {
        now_ms < self.until_ms
            && now_ms - self.clients_seen_ms < DESERTED_MS
            && replication.upstream.is_replica()
    }
}
