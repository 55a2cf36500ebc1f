//! Subscription gates hold the reply to a change of subscriptions or tracking until all shards know that change.
//!
//! A client that has seen the reply to SUBSCRIBE or CLIENT TRACKING expects a push for every later event on any shard. A core tells the
//! shards about such changes in an *announcement*, which is a split transaction (`clients/subscriptions.rs`). When the announcement takes
//! effect, it delivers a *confirmation* to the connection, which releases the reply.

use crate::net::{Awaited, Connection, Hold};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::Push;

use crate::clients::Clients;
use crate::clients::subscriptions::{Subscribers, unserved_channels};
use crate::context::Context;

/// A connection with this many unconfirmed requests runs no further ones until they are confirmed. This bounds their memory.
const UNCONFIRMED_MAX: u32 = 16 * 1024;

impl Subscribers {
    /// If the last request has changed its client's tracking or subscriptions, holds the reply, which is already in the output buffer,
    /// until all shards know the change.
    pub fn await_confirmation(&mut self, cx: &Context, connection: &mut Connection) {
        if std::mem::take(&mut connection.needs_confirmation) {
            // An SSUBSCRIBE within EXEC may have subscribed to a slot that has moved to another node since the EXEC was admitted.
            self.has_unserved |= !unserved_channels(cx, connection).is_empty();
            connection.output.hold(Hold::Subscriptions);
            self.confirm(connection, Vec::new());
            connection.state.wait_for(Awaited::Confirmation);
        }
    }

    /// Keeps `reply` out of the output buffer until the next announcement takes effect. Until then, the only requests that the connection
    /// runs are further changes of its subscriptions.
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

    /// Ends the reply that begins at offset `start` of the output buffer. If earlier replies are still unconfirmed, it is queued behind
    /// them.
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
    /// Handles the confirmation of one request of the connection at `place`. With [`Place::NOWHERE`], it handles the end of a whole
    /// announcement instead.
    pub fn on_confirmed(&mut self, cx: &mut Context, place: Place) {
        if place == Place::NOWHERE {
            self.subscribers.confirmed += 1;
        } else if let Some(mut connection) = self.connections.take(place) {
            self.write_late(cx, &mut connection);
            connection.unconfirmed -= 1;
            if connection.unconfirmed == 0 {
                // End only a wait for this confirmation. A later request may be waiting for something else, such as the end of a pause.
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
