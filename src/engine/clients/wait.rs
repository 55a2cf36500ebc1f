//! WAIT and WAITAOF: a client waits until replicas, or disks, have what it has written.
//!
//! The control core knows what the replicas have acknowledged, the first core what is on this server's disk. A client that waits is
//! blocked without keys, and messages report the progress. When it times out, the control core is asked for the current count,
//! which becomes the reply: the client is answered once, by whichever comes first.

use std::num::NonZeroI64;

use crate::net::{Awaiting, Blocking, Connection, Written};
use slotwise_dispatch::client::Await;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::Reply;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::control_message::{AwaitReplicas, ControlMessage};
use slotwise_shard::mesh::message::{CoreMessage, Have, SyncWaiter};

use crate::clients::Clients;
use crate::context::Context;
use crate::core::Core;

/// How long the replies before a WAIT may wait for its own, which saves a send and a wakeup of the client.
const CORK_MS: i64 = 2;

impl Clients {
    /// Notes whether what the client has written is on this server's disk.
    pub fn on_sync_status(&mut self, cx: &mut Context, waiter: SyncWaiter, is_synced: bool) {
        self.with_awaiting(cx, waiter.place, |awaiting| {
            if awaiting.number == waiter.number {
                (awaiting.log_is_known, awaiting.is_synced) = (true, is_synced);
            }
        });
    }

    /// Notes how many replicas have what the client has written.
    pub fn replicas_have(&mut self, cx: &mut Context, place: Place, number: u64, have: Have) {
        self.with_awaiting(cx, place, |awaiting| {
            if awaiting.number == number {
                awaiting.have = Some(have);
            }
        });
    }

    /// Updates the state of a waiting connection, and replies if that is enough.
    fn with_awaiting(
        &mut self,
        cx: &mut Context,
        place: Place,
        change: impl FnOnce(&mut Awaiting),
    ) {
        let Some(mut connection) = self.connections.take(place) else {
            return;
        };
        let blocked = connection.blocked.as_deref_mut();
        if let Some(awaiting) = blocked.and_then(|blocking| blocking.awaiting.as_mut()) {
            change(awaiting);
            if let Some(Have { replicas, offset }) = awaiting.outcome() {
                let (on_disk, local) = (awaiting.wanted.on_disk, awaiting.is_synced);
                if let Some(offset) = offset {
                    // The connection has not run anything since it began to wait.
                    let on_disk = local || !connection.has_written && connection.written.on_disk;
                    connection.has_written = false;
                    connection.written = Written { offset, on_disk };
                }
                self.end_wait(cx, &mut connection, |reply| {
                    write_outcome(on_disk.is_some(), local, replicas, reply);
                });
            }
        }
        self.put_back(cx, connection);
    }
}

impl Core {
    /// After a batch: runs a WAIT that ends the pipeline now instead of in the next iteration, so that it shares the batch's sends.
    /// No other request may run here, because the round may have been logged already.
    pub(crate) fn run_final_wait(&mut self, connection: &mut Connection) {
        const START: &[u8] = b"*3\r\n$4\r\nWAIT\r\n";
        const LINES: usize = 7;
        let input = connection
            .input
            .get(connection.input_at..)
            .unwrap_or_default();
        if input
            .get(..START.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(START))
            && memchr::memchr_iter(b'\n', input).nth(LINES).is_none()
            && !(connection.has_work()
                || self.cx.scripting.runs()
                || self.clients.outbox.acks.is_noted())
        {
            self.run_buffered(connection);
        }
    }

    /// Begins to wait. All that the connection has written has been answered, or ran here in this turn.
    pub(crate) fn begin_awaiting(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        wanted: Await,
    ) {
        if connection.state.is_closed() {
            return; // the client has disconnected while other cores ran its earlier commands
        }
        // The control core must find these writes in the streams when the message arrives.
        self.aof.flush_home(&mut self.cx);
        let number = self.questions.next_number();
        let has_log = self.cx.config.appendonly;
        let is_on_disk = !connection.has_written && connection.written.on_disk && has_log;
        let awaiting = Awaiting {
            number,
            wanted,
            have: None,
            log_is_known: is_on_disk || wanted.on_disk.is_none() || !has_log,
            is_synced: is_on_disk && wanted.on_disk.is_some(),
            is_over: false,
        };
        let place = connection.place;
        if !awaiting.log_is_known {
            let waiter = SyncWaiter {
                core: self.cx.index as u16,
                place,
                number,
                blocks: wanted.on_disk == Some(true),
            };
            self.cx.send(0, CoreMessage::AwaitSync(Box::new(waiter)));
        }
        let blocking = Blocking {
            command,
            waiter: None,
            until: wanted.until,
            awaiting: Some(awaiting),
        };
        self.clients
            .blocked
            .block(&mut self.cx, connection, blocking);
        self.cx
            .links
            .control()
            .mail(ControlMessage::AwaitReplicas(Box::new(AwaitReplicas {
                core: self.cx.index as u16,
                place,
                number,
                replicas: wanted.replicas,
                on_disk: wanted.on_disk.is_some(),
                offset: (!connection.has_written).then_some(connection.written.offset),
                stamp: connection.stamp_behind(1),
            })));
        self.cx.links.set_stream_due();
        connection.corked_until_ms = connection
            .corked_until_ms
            .or(NonZeroI64::new(self.cx.clock.steady_ms() + CORK_MS));
    }
}

/// Asks for the reply to a client that has timed out. False if the client waits for something else.
pub fn ask_for_outcome(cx: &Context, connection: &mut Connection) -> bool {
    let blocked = connection.blocked.as_deref_mut();
    let Some(awaiting) = blocked.and_then(|blocking| blocking.awaiting.as_mut()) else {
        return false;
    };
    awaiting.is_over = true;
    let number = awaiting.number;
    if awaiting.have.is_none() {
        stop_awaiting(cx, connection.place, number);
        return true;
    }
    // The control core reports only once, so the client waits for the local fsync alone.
    let waiter = SyncWaiter {
        core: cx.index as u16,
        place: connection.place,
        number,
        blocks: false,
    };
    cx.link()
        .mail(CoreMessage::SyncStatus(Box::new(waiter), false));
    true
}

/// Tells the control core that a connection no longer waits.
pub fn stop_awaiting(cx: &Context, place: Place, number: u64) {
    let core = cx.index as u16;
    cx.links.tell_control(ControlMessage::StopAwaiting {
        core,
        place,
        number,
    });
}

/// Writes the reply of WAIT or, if `on_disk` is set, of WAITAOF.
fn write_outcome(on_disk: bool, local: bool, replicas: usize, reply: &mut Reply<'_>) {
    if on_disk {
        reply.array(2);
        reply.integer(local.into());
    }
    reply.count(replicas);
}
