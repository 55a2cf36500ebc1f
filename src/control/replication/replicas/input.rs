//! Reads what replicas send. That is acknowledgements: a command that asks for a reply closes the connection.

use std::io::ErrorKind;

use crate::context::Context;
use crate::replication::Replication;
use crate::replication::replicas::replica::{Replica, Stage, token_of};
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::sys;
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
use slotwise_foundation::resp::request::Args;

/// The most unfinished input of a replica. Its requests are short.
const INPUT_MAX: usize = 64 * 1024;
/// Bytes that are read at once: about a hundred acknowledgements.
const READ_BYTES: usize = 4096;
/// After a data core's watch has ended, the control core expects another for this long.
const NEXT_WATCH_MS: i64 = 50;

/// Why a replica's connection has to be closed. Reading again finds the same reason.
pub(in crate::replication) enum Ending {
    Disconnected,
    Protocol(Vec<u8>),
    /// It has sent the command with this name and these flags.
    Command(String, Flags),
}

impl Replica {
    /// Reads and applies its input, without waiting. Returns whether there was any.
    pub(in crate::replication) fn read(&mut self) -> Result<bool, Ending> {
        let mut received = Vec::with_capacity(READ_BYTES);
        let is_open = match sys::receive_to(self.fd(), &mut received, READ_BYTES, &mut []) {
            Ok(count) => count > 0 && self.socket.receive(&mut received, &mut self.input),
            Err(error) => matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
        };
        let limits = Limits {
            bulk_max: INPUT_MAX as u64,
            authenticated: true,
        };
        let (input, mut at, mut spans) = (std::mem::take(&mut self.input), 0, Vec::new());
        let result = loop {
            spans.clear();
            match Parser::default().next(&input, at, limits, &mut spans) {
                Parsed::Request(length) => {
                    match self.on_request(&Args::new(&input, &spans, Default::default())) {
                        Ok(()) => at += length,
                        Err(ending) => break Err(ending),
                    }
                }
                Parsed::Incomplete { .. } if is_open && input.len() - at <= INPUT_MAX => {
                    break Ok(at > 0);
                }
                Parsed::Incomplete { .. } => {
                    self.socket.shut_down();
                    break Err(Ending::Disconnected);
                }
                Parsed::Failed(text) => break Err(Ending::Protocol(text)),
            }
        };
        self.input.extend_from_slice(&input[at..]);
        result
    }

    fn on_request(&mut self, args: &Args<'_>) -> Result<(), Ending> {
        let now = steady_ms();
        self.client.active_ms = now;
        if args.len() == 0 {
            self.acked_ms = now; // a bare line end is a keepalive
            return Ok(());
        }
        let is_replconf = |word| args.is(0, "REPLCONF") && args.len() % 2 == 1 && args.is(1, word);
        if args.is(0, "PSYNC") || args.is(0, "SYNC") || is_replconf("GETACK") {
            return Ok(());
        }
        if !is_replconf("ACK") {
            return Err(match commands().resolve(args) {
                Some(command) => Ending::Command(command.name.clone(), command.spec.flags),
                None => Ending::Command(
                    String::from_utf8_lossy(args.get(0)).to_lowercase(),
                    Flags::NONE,
                ),
            });
        }
        let Some(offset) = parse_i64(args.get(2)) else {
            return Ok(());
        };
        self.diverged = offset < 0;
        self.acked = self.acked.max(offset.max(0) as u64);
        if args.len() > 4 && args.is(3, "FACK") {
            let Some(offset) = parse_i64(args.get(4)) else {
                return Ok(());
            };
            self.acked_on_disk = self.acked_on_disk.max(offset.max(0) as u64);
        }
        (self.acked_ms, self.has_acked) = (now, true);
        Ok(())
    }
}

impl Replication {
    /// Reads the input of a replica, and continues what has waited for it.
    pub(in crate::replication) fn read_replica(&mut self, cx: &mut Context, place: u32) {
        let Some(replica) = self.replicas.get_mut(place) else {
            return;
        };
        match replica.read() {
            Ok(false) => return,
            Ok(true) => {
                let watch = replica.socket.watch();
                let earlier = if replica.missed.0 == watch {
                    replica.missed.1
                } else {
                    0
                };
                replica.missed = (watch, earlier.saturating_add(1));
                if replica.stage == Stage::Silent && replica.has_acked {
                    self.replicas.begin_to_follow(cx, &mut self.stream, place);
                }
                self.replicas.publish_replicas(cx, &self.stream);
                return self.on_acknowledged(cx);
            }
            Err(Ending::Disconnected) => self.on_acknowledged(cx),
            Err(Ending::Protocol(text)) => log::warn!(
                "Protocol error ({}) from replica {}",
                String::from_utf8_lossy(&text),
                replica.name()
            ),
            Err(Ending::Command(name, flags)) => {
                if flags.any(Flags::WRITE.and(Flags::READONLY).and(Flags::MAY_REPLICATE)) {
                    log::warn!(
                        "== CRITICAL == This master is sending an error to its replica: 'ERR Replica can't interact with the \
                         keyspace' after processing the command '{name}'"
                    );
                }
                let line = self.replicas.line_of(place);
                log::warn!(
                    "Replica generated a reply to command '{name}', disconnecting it: {line}"
                );
            }
        }
        self.replicas.close_replica(cx, &mut self.stream, place);
    }

    /// Reads the sockets that were left to data cores, which may be busy, and the input that they could not handle.
    pub fn read_unwatched(&mut self, cx: &mut Context) {
        for place in 0..self.replicas.places.len() as u32 {
            if self
                .replicas
                .get(place)
                .is_some_and(|it| !it.receiving || !it.input.is_empty())
            {
                self.read_replica(cx, place);
            }
        }
    }

    /// Makes the ring watch the replicas' sockets. Input is left to a data core that watches for it and has not missed it twice.
    ///
    /// Between two watches it is also left to them if no acknowledgement is due. Otherwise each one would wake both cores, and the data
    /// core would end its watch again because this one is awake.
    pub fn watch_replicas(&mut self, cx: &mut Context) {
        let (now, changes) = (steady_ms(), self.stream.offset_of_changes());
        let is_quiet = self.waits.is_empty() && self.is_routine(cx);
        for replica in self.replicas.places.iter_mut().flatten() {
            replica.sender.poll(&mut cx.ring, &replica.socket);
            let watch = replica.socket.watch();
            let is_watched = watch.is_some() && (replica.missed.0 != watch || replica.missed.1 < 2);
            let watches = replica.socket.watches();
            if watches != replica.last_watch.0 {
                replica.last_watch = (watches, now);
            }
            let is_between_watches = is_quiet
                && watch.is_none()
                && replica.acked >= changes
                && now - replica.last_watch.1 < NEXT_WATCH_MS;
            if !(is_watched || is_between_watches || replica.is_closed || replica.receiving) {
                replica.receiving = true;
                cx.ring
                    .await_readable(replica.fd(), token_of(replica.place));
            }
        }
    }
}
