//! The consequences for a core if the server is a replica: it refuses some commands, keeps expired keys and evicts nothing.

use crate::command::spec::Flags;
use crate::mesh::message::Role;
use crate::net::Connection;
use crate::resp::ErrorReply;

use crate::engine::core::Core;

impl Core {
    /// The server has become a replica or a primary, or its link has come up or gone down.
    pub(in crate::engine) fn set_role(&mut self, role: Role) {
        self.role = role;
        self.role_configured();
        self.memory_configured();
        if role.has_become_replica {
            self.send_blocked_away();
        }
        self.resume_paused();
    }

    /// Whether this server is being promoted in a cluster: it owns the old primary's slots already, but has not been told yet
    /// that it may write. Writes wait, so that clients do not notice.
    pub(in crate::engine) fn is_being_promoted(&self) -> bool {
        let map = self.slots.map();
        self.role.is_replica && map.is_some_and(|map| !map.facts().is_replica)
    }

    /// Derives the gates from the role and the configuration.
    pub(in crate::engine) fn role_configured(&mut self) {
        let Role {
            is_replica,
            link_is_up,
            ..
        } = self.role;
        self.gates.read_only = is_replica && self.config.replica_read_only;
        self.gates.stale = is_replica && !link_is_up && !self.config.replica_serve_stale_data;
        self.look_at_writes();
        self.settle_expiry();
    }

    /// Sets which commands have to check the gates: writes, while these may be refused or have to wait.
    pub(in crate::engine) fn look_at_writes(&mut self) {
        self.gates.refused = match self.gates.read_only || self.gates.snapshot_memory_full {
            true => Flags::WRITE.and(Flags::MAY_REPLICATE),
            false => Flags::NONE,
        };
    }

    /// Tells this core's shard whether it deletes expired keys, only hides them, or keeps them.
    pub(in crate::engine) fn settle_expiry(&mut self) {
        let paused = self.pauses.is_on() || self.gates.loading;
        let follows = self.role.is_replica;
        if let Some(shard) = &mut self.shard {
            shard.expiry_paused = paused;
            shard.follows = follows;
        }
    }

    /// Unblocks clients with an error, since only a primary can serve them.
    fn send_blocked_away(&mut self) {
        let blocked: Vec<_> = self
            .connections
            .iter()
            .filter(|connection| connection.blocked.is_some() && !connection.state.is_closed())
            .map(|connection| connection.place)
            .collect();
        for place in blocked {
            let Some(mut connection) = self.take_connection(place) else {
                continue;
            };
            if self.cancel_wait(&connection) {
                self.give_up(&mut connection, Some(&ErrorReply::UNBLOCKED_BY_ROLE));
                end_after_reply(&mut connection);
            }
            self.put_back(connection);
        }
    }
}

fn end_after_reply(connection: &mut Connection) {
    connection.input = Vec::new();
    connection.input_at = 0;
    connection.state.close_after_replies();
}
