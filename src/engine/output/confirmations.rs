//! Holds the replies to changes of subscriptions and tracking until all shards know the change.

use crate::net::{Awaited, Connection, Hold};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::Push;

use crate::clients::Clients;
use crate::clients::subscriptions::{Subscribers, unserved_channels};
use crate::context::Context;

/// A connection with this many unconfirmed requests waits for them.
const UNCONFIRMED_MAX: u32 = 16 * 1024;

impl Subscribers {
    /// Holds back the written reply of a request that has changed its client's tracking, until all shards know that.
    pub fn await_confirmation(&mut self, cx: &Context, connection: &mut Connection) {
        if std::mem::take(&mut connection.needs_confirmation) {
            // The slot of an SSUBSCRIBE may have moved since its EXEC was admitted.
            self.has_unserved |= !unserved_channels(cx, connection).is_empty();
            connection.output.hold(Hold::Subscriptions);
            self.confirm(connection, Vec::new());
            connection.state.wait_for(Awaited::Confirmation);
        }
    }

    /// Writes a reply when the next announcement takes effect. Until then the client can only change other subscriptions.
    pub fn confirm(&mut self, connection: &mut Connection, reply: Vec<u8>) {
        let place = connection.place;
        self.next
            .pushes
            .extend([Push::Output(place, reply), Push::Confirmed(place)]);
        connection.unconfirmed += 1;
        connection.client.announcing = true;
        connection.client.refresh();
        if connection.unconfirmed >= UNCONFIRMED_MAX {
            connection.state.wait_for(Awaited::Confirmation);
        }
    }

    /// Ends the reply that begins at `start`. It must not overtake earlier confirmations.
    #[inline]
    pub fn end_reply(&mut self, connection: &mut Connection, start: usize) {
        if connection.unconfirmed > 0 && !connection.is_muted() {
            let reply = connection.output.buffer().split_off(start);
            self.confirm(connection, reply);
        }
        connection.end_reply(start);
    }
}

impl Clients {
    /// A request of this connection has taken effect, or with [`Place::NOWHERE`] a whole announcement.
    pub fn on_confirmed(&mut self, cx: &mut Context, place: Place) {
        if place == Place::NOWHERE {
            self.subscribers.confirmed += 1;
        } else if let Some(mut connection) = self.connections.take(place) {
            self.write_late(cx, &mut connection);
            connection.unconfirmed -= 1;
            if connection.unconfirmed == 0 {
                // A later request may be waiting for something else, such as the end of a pause.
                if connection.state.waits_for(Awaited::Confirmation) {
                    connection.state.end_wait(Awaited::Confirmation);
                }
                connection.output.end_hold(Hold::Subscriptions);
                connection.client.announcing = false;
                connection.client.refresh();
                self.resume(cx, &mut connection);
            }
            self.put_back(cx, connection);
        }
    }
}
