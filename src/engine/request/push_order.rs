//! Keeps the replies to a client in order with the pushes that it receives: pub/sub messages and invalidations.
//!
//! Only subscribers and clients that track keys are affected. The opposite case, in which a writer waits for the pushes that it causes
//! for other clients, is in `engine/output/push_acks.rs`.

use crate::net::{Awaited, Connection};
use slotwise_dispatch::table::Registered;

use crate::clients::Clients;
use crate::context::Context;
use crate::core::Core;
use crate::request::parse::Item;

impl Core {
    /// Whether a subscriber's requests have to wait, because messages that were published before they arrived are still on their way
    /// to this core. The replies must not overtake those messages.
    #[inline(always)]
    pub(super) fn awaits_earlier_messages(
        &mut self,
        connection: &mut Connection,
        items: &[Item],
    ) -> bool {
        connection.client.subscribed
            && self
                .clients
                .awaits_messages(&mut self.cx, connection, items)
    }
}

impl Clients {
    /// Writes the pushes that a request has caused for its own client, so that they precede the next reply. Returns false if they
    /// cannot be written yet, in which case the connection's next request has to wait for them.
    #[inline]
    pub(super) fn deliver_own_pushes(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
    ) -> bool {
        let may_continue = !connection.gets_pushes()
            || connection.state.is_waiting()
            || connection.client.announcing
            || self.deliver_pending(cx, connection);
        if !may_continue {
            self.await_own_pushes(cx, connection);
        }
        may_continue
    }

    /// Implements [`Core::awaits_earlier_messages`] for a subscriber, and suspends the connection if necessary.
    #[cold]
    fn awaits_messages(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        items: &[Item],
    ) -> bool {
        let changes_subscriptions = |command: &Registered| command.changes_subscriptions();
        if items[items.len() - 1].end as usize <= connection.ordered_input
            || connection.unconfirmed > 0
            || cx.refuses_most()
            || items[0].command.is_some_and(changes_subscriptions)
        {
            return false;
        }
        if connection.batch.is_some() {
            // The check is repeated when the batch has finished.
            return true;
        }
        // One wait covers all input that has arrived so far. `finish_input` reduces this value to the length of that input.
        connection.ordered_input = usize::MAX;
        self.deliver_pending(cx, connection);
        let must_wait = !self.outbox.is_current(cx);
        if must_wait {
            // An empty confirmation is delivered after all earlier messages, and then resumes the connection.
            self.subscribers.confirm(connection, Vec::new());
            connection.state.wait_for(Awaited::Confirmation);
        }
        must_wait
    }
}
