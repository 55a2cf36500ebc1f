//! The consequences for a core if the server is a replica: it refuses some commands, keeps expired keys and evicts nothing.

use crate::net::{Awaited, Connection};
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::mesh::message::Role;

use crate::clients::Clients;
use crate::clients::blocked::cancel_wait;
use crate::context::Context;
use crate::core::Core;

impl Clients {
    /// Unblocks clients with an error, since only a primary can serve them.
    fn unblock_for_role(&mut self, cx: &mut Context) {
        let blocked = self.connections.find(|it| it.blocked.is_some());
        for place in blocked {
            let Some(mut connection) = self.connections.take(place) else {
                continue;
            };
            if cancel_wait(cx, &connection) {
                self.end_cancelled_wait(cx, &mut connection, Some(&ErrorReply::UNBLOCKED_BY_ROLE));
                end_after_reply(&mut connection);
            }
            self.put_back(cx, connection);
        }
    }
}

impl Core {
    /// The server has become a replica or a primary, or its link has come up or gone down.
    pub(crate) fn set_role(&mut self, role: Role) {
        let was_replica = self.cx.role.is_replica;
        self.cx.role = role;
        self.cx.role_configured();
        self.memory
            .memory_configured(&mut self.cx, &mut self.clients);
        self.clients.update_member_role(&mut self.cx, was_replica);
        if role.has_become_replica {
            self.clients.unblock_for_role(&mut self.cx);
        }
        self.clients.retry(&mut self.cx, Awaited::Pause);
    }
}

/// Whether this server is being promoted in a cluster: it owns the old primary's slots already, but has not yet been notified
/// that it may write. Writes wait, so that clients do not notice.
pub fn is_being_promoted(cx: &Context) -> bool {
    let map = cx.slots.map();
    cx.role.is_replica && map.is_some_and(|map| !map.facts().is_replica)
}

fn end_after_reply(connection: &mut Connection) {
    connection.input = Vec::new();
    connection.input_at = 0;
    connection.state.close_after_replies();
}
