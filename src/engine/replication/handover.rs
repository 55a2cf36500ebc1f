//! Passes a connection that asks for the replication stream to the control core, where it becomes a replica's link.
//!
//! First its receive operation is cancelled and its replies are sent. Then nothing of it is left on this core, and the socket,
//! the facts about the client and the input read so far go to the control core as one message.

use crate::net::{Awaited, AwaitedGates, Connection, Leaving};
use slotwise_foundation::resp::ErrorReply;
use slotwise_io::tls::Peer;
use slotwise_shard::mesh::control_message::{Candidate, ControlMessage};
use slotwise_shard::mesh::message::Accepted;
use slotwise_shard::mesh::sync::lock;
use slotwise_shard::replication::SyncRequest;

use crate::clients::Clients;
use crate::clients::connections::stop_reading;
use crate::clients::monitor::monitor_ended;
use crate::context::Context;

impl Clients {
    /// PSYNC or SYNC: begins to pass the connection on. Refused while earlier replies are unsent.
    pub fn begin_handover(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        request: SyncRequest,
    ) {
        if connection.output.has_more() {
            self.write_error(cx, connection, &ErrorReply::SYNC_WITH_OUTPUT);
            return;
        }
        connection.state.wait_for(Awaited::Migration); // no more of its input runs here
        connection.leaving = Some(Leaving::ToControl(Box::new(request)));
        stop_reading(cx, connection);
    }

    /// Passes the connection on if it is ready for that. Returns it while an operation on it is still running.
    #[cold]
    pub fn hand_over(
        &mut self,
        cx: &mut Context,
        mut connection: Box<Connection>,
    ) -> Option<Box<Connection>> {
        let is_moving = matches!(connection.leaving, Some(Leaving::ToCore(_)));
        let has_ended = connection.state.is_half_closed() || connection.state.is_closed();
        // A client with a full socket may read only after it has sent its whole pipeline, and nobody reads a connection that moves.
        let is_socket_full = connection.pacing.is_congested && connection.output.is_sending();
        if is_moving && (has_ended || is_socket_full || !connection.client.can_move()) {
            self.stay(cx, &mut connection);
            return Some(connection);
        }
        if connection.state.is_half_closed() && !connection.state.is_closed() {
            self.shut_down(cx, &mut connection); // its client has disconnected
        }
        if connection.state.is_closed() {
            connection.leaving = None;
            connection.state.end_wait(Awaited::Migration);
            return Some(connection);
        }
        if is_moving && connection.gets_pushes() {
            self.moving.await_shards(cx, &connection);
            return Some(connection);
        }
        // Other cores that have still to tell their clients of its changes answer here (`output/push_acks.rs`).
        let awaits_answers = connection.awaited_gates.has(AwaitedGates::PUSHES);
        if connection.receiving || !connection.output.is_done() || awaits_answers {
            return Some(connection);
        }
        let request = match connection.leaving.take()? {
            Leaving::ToControl(request) => *request,
            Leaving::ToCore(core) => {
                let links = cx.links.clone();
                let questions = lock(&links.open_questions);
                if *questions > 0 {
                    self.stay(cx, &mut connection);
                    return Some(connection);
                }
                self.send_to_core(cx, core, vec![connection], Vec::new());
                return None;
            }
        };
        self.deregister_client(cx, &mut connection);
        let Connection {
            place,
            fd,
            mut client,
            input,
            input_at,
            tls,
            ..
        } = *connection;
        if client.monitor {
            monitor_ended(cx, client.id);
        }
        self.connections.free_place(place);
        cx.links
            .tell_control(ControlMessage::Replica(Box::new(Candidate {
                connection: Accepted {
                    fd,
                    client: client.id,
                    peer: client.peer,
                    local: client.local,
                    unix: client.unix,
                    tls: tls.map(|channel| Box::new(Peer::known(channel))),
                },
                facts: client
                    .peer_facts
                    .take()
                    .map(|facts| *facts)
                    .unwrap_or_default(),
                request,
                input: input.get(input_at..).unwrap_or_default().to_vec(),
                created_ms: client.created_ms,
                name: client.name,
                user: client.user,
                db: client.db,
                resp3: client.resp3,
            })));
        None
    }
}
