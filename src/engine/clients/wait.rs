//! WAIT and WAITAOF: a client waits until replicas, or disks, have what it has written.
//!
//! The control core knows what the replicas have acknowledged, this core what is on this server's disk. A client that waits is
//! blocked without keys, and messages report the progress. When it times out, the control core is asked for the current count,
//! which becomes the reply: the client is answered once, by whichever comes first.

use std::sync::atomic::Ordering::Relaxed;

use crate::command::client::Await;
use crate::command::table::Registered;
use crate::mesh::Place;
use crate::mesh::control_message::{AwaitReplicas, ControlMessage};
use crate::mesh::message::Have;
use crate::net::{Awaiting, Blocking, Connection, Written};
use crate::resp::Reply;

use crate::engine::core::Core;

impl Core {
    /// Begins to wait. All that the connection has written has been answered, or ran here in this turn.
    pub(in crate::engine) fn begin_awaiting(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        wanted: Await,
    ) {
        if connection.state.is_closed() {
            return; // the client has disconnected while other cores ran its earlier commands
        }
        // The control core must find these writes in the streams when the message arrives.
        self.settle_own();
        let number = self.questions.next_number();
        let has_log = self.config.appendonly;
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
            self.durable.ask_for_logs(place);
            self.look_at_logs();
        }
        let blocking = Blocking {
            command,
            waiter: None,
            until: wanted.until,
            timed_out: Vec::new(),
            awaiting: Some(awaiting),
        };
        self.block(connection, blocking);
        self.links
            .tell_control(ControlMessage::AwaitReplicas(Box::new(AwaitReplicas {
                core: self.index as u16,
                place,
                number,
                replicas: wanted.replicas,
                on_disk: wanted.on_disk.is_some(),
                offset: (!connection.has_written).then_some(connection.written.offset),
                stamp: connection.stamp_behind(1),
            })));
    }

    /// Begins the syncs that clients wait for, once the logs hold all data. While the logs are being created, the clients'
    /// writes are in none of them yet.
    pub(in crate::engine) fn look_at_logs(&mut self) {
        let log = &self.observatory.snapshots.log;
        if self.config.appendonly && !log.complete.load(Relaxed) {
            return; // tried again at the next tick
        }
        for place in self.durable.take_askers() {
            self.begin_all_shards_task(move |core, held| {
                core.await_sync(place, held);
                core.log_is_known(place);
            });
        }
    }

    /// Notes how many replicas have what the client has written.
    pub(in crate::engine) fn replicas_have(&mut self, place: Place, number: u64, have: Have) {
        self.with_awaiting(place, |awaiting| {
            if awaiting.number == number {
                awaiting.have = Some(have);
            }
        });
    }

    /// The client's writes are on this server's disk.
    pub(in crate::engine) fn log_is_synced(&mut self, place: Place) {
        self.with_awaiting(place, |awaiting| awaiting.is_synced = true);
    }

    /// The sync that the client waits for has begun, unless it has ended already.
    fn log_is_known(&mut self, place: Place) {
        self.with_awaiting(place, |awaiting| awaiting.log_is_known = true);
    }

    /// Updates the state of a waiting connection, and replies if that is enough.
    fn with_awaiting(&mut self, place: Place, change: impl FnOnce(&mut Awaiting)) {
        let Some(mut connection) = self.take_connection(place) else {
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
                self.end_wait(&mut connection, |reply| {
                    write_outcome(on_disk.is_some(), local, replicas, reply);
                });
            }
        }
        self.put_back(connection);
    }

    /// Asks the control core for the reply to a client that has timed out. False if the client waits for something else.
    pub(in crate::engine) fn ask_for_outcome(&mut self, connection: &mut Connection) -> bool {
        let blocked = connection.blocked.as_deref_mut();
        let Some(awaiting) = blocked.and_then(|blocking| blocking.awaiting.as_mut()) else {
            return false;
        };
        awaiting.is_over = true;
        let number = awaiting.number;
        self.stop_awaiting(connection.place, number);
        true
    }

    /// Tells the control core that a connection no longer waits.
    pub(in crate::engine) fn stop_awaiting(&mut self, place: Place, number: u64) {
        let core = self.index as u16;
        self.links.tell_control(ControlMessage::StopAwaiting {
            core,
            place,
            number,
        });
    }
}

/// Writes the reply of WAIT or, if `on_disk` is set, of WAITAOF.
fn write_outcome(on_disk: bool, local: bool, replicas: usize, reply: &mut Reply<'_>) {
    if on_disk {
        reply.array(2);
        reply.integer(local.into());
    }
    reply.count(replicas);
}
