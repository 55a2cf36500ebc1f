//! Tells whether the client of a throttled write has given up.
//!
//! Such a write must not run: the application may have written a newer value on another connection since. But a client that shuts down its
//! sending side with its last request, as `nc -N` does, looks the same on the socket and still wants its writes to run. So a client has
//! given up only if it was seen waiting with an open connection, and has ended it without sending more.

use slotwise_foundation::base::sys;

use crate::net::Connection;

/// After this long, the end of the input would have arrived if the client had sent it with its request.
pub(super) const SETTLE_MS: i64 = 20;
/// TLS announces the end of a connection with a record of up to this size.
const TLS_CLOSE_BYTES: u64 = 96;

/// What has been seen of a client since its write began to wait.
pub(super) enum WaitingClient {
    /// It has waited since this time, on the steady clock.
    New { since_ms: i64 },
    /// Its connection was open, and it had sent this many bytes.
    Open { sent_bytes: u64 },
    /// It has ended its input together with a request.
    Finished,
}

impl WaitingClient {
    /// Whether the client has waited long enough for the first look at its socket.
    pub fn needs_first_look(&self, now_ms: i64) -> bool {
        matches!(self, WaitingClient::New { since_ms } if now_ms - since_ms >= SETTLE_MS)
    }

    /// Looks at the client's socket if that can tell something.
    pub fn has_given_up(&mut self, connection: &Connection, now_ms: i64) -> bool {
        let sent_before = match *self {
            WaitingClient::Open { sent_bytes } => Some(sent_bytes),
            _ if self.needs_first_look(now_ms) => None,
            _ => return false,
        };
        if connection.state.is_closed() || connection.state.is_detached() {
            return false; // it has no socket any more
        }
        let has_ended = connection.state.is_half_closed() || sys::has_peer_closed(connection.fd);
        let unread_bytes = sys::queued_bytes(connection.fd, libc::FIONREAD);
        let sent_bytes = connection.bytes_in + unread_bytes as u64;
        if !has_ended {
            // Bytes that the ring has just received are missing from both counts.
            let sent_bytes = sent_bytes.max(sent_before.unwrap_or(0));
            *self = WaitingClient::Open { sent_bytes };
            return false;
        }
        *self = WaitingClient::Finished;
        let closing_bytes = match connection.tls {
            Some(_) => TLS_CLOSE_BYTES,
            None => 0,
        };
        sent_before.is_some_and(|before| sent_bytes <= before + closing_bytes)
    }
}
