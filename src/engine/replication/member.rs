//! A member of a standalone group on a data core. Its shards have no slot map, so requests run as on any standalone server. The map
//! only decides whether requests for data run at all.
//!
//! Libraries learn a server's role when they connect, and Sentinel makes them connect again by closing their connections. So a
//! member closes its clients when its role changes, and a replica closes each client that evidently takes it for the primary.

use std::sync::Arc;

use crate::net::{Awaited, Connection};
use slotwise_cluster::SlotMap;
use slotwise_dispatch::client::Client;
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::mesh::message::CoreMessage;

use crate::clients::Clients;
use crate::context::Context;

/// For this long after a member has become a replica, other members may still send clients to it as if it were the primary.
const MISDIRECTED_FOR_MS: i64 = 10_000;

/// What happens to requests for data.
#[derive(Default, PartialEq, Eq)]
pub(crate) enum Access {
    /// They run. This is so outside a standalone group too.
    #[default]
    Open,
    /// They wait, because the role is changing.
    Paused,
    /// They get this error.
    Refused(ErrorReply),
}

/// The state of the standalone group on one core.
#[derive(Default)]
pub(crate) struct Member {
    /// The last map from the control core; `None` outside a standalone group.
    pub map: Option<Arc<SlotMap>>,
    access: Access,
    /// Since when this member has been a replica of its standalone group, in milliseconds on the steady clock.
    replica_since_ms: Option<i64>,
}

impl Member {
    /// Whether requests need no check.
    #[inline]
    pub fn is_open(&self) -> bool {
        matches!(self.access, Access::Open)
    }

    /// What happens to a command. PING, INFO, CONFIG and others that use no data always run.
    pub fn access(&self, client: &Client, command: &Registered) -> &Access {
        let uses_data = |command: &Registered| {
            command.spec.flags.any(Flags::CHANGES.and(Flags::READONLY))
                || command.first_key > 0
                || matches!(command.spec.run, Run::Script { .. })
        };
        let multi = client.multi.iter().filter(|_| is_exec(command));
        let mut queue = multi.flat_map(|multi| &multi.queue);
        match !self.is_open() && (uses_data(command) || queue.any(|it| uses_data(it.command))) {
            true => &self.access,
            false => &Access::Open,
        }
    }
}

/// Called when a request has been answered with READONLY. A replica in a standalone group answers the requests that it has received
/// from that client, and then closes the connection. Many libraries look for the primary only when they lose their connection.
#[cold]
pub(crate) fn dismiss_writer(cx: &Context, connection: &mut Connection) {
    if cx.member.replica_since_ms.is_some() {
        connection.state.half_close();
    }
}

/// Like [`dismiss_writer`], for the script of a client that may be connected to any core.
#[cold]
pub(crate) fn dismiss_script_writer(cx: &mut Context, client_id: u64) {
    if cx.member.replica_since_ms.is_some() {
        for core in 0..cx.shards {
            cx.send(core, CoreMessage::DismissWriter { client_id });
        }
    }
}

/// Called for PUBLISH, which succeeds on a replica but reaches no subscriber of the primary. A client that connected just after this
/// member became a replica has probably looked for the primary, and is dismissed. Others publish here on purpose.
#[cold]
pub(crate) fn dismiss_misdirected_publisher(cx: &Context, connection: &mut Connection) {
    let connected_ms = connection.client.created_ms;
    let since_ms = cx.member.replica_since_ms;
    if since_ms.is_some_and(|since_ms| connected_ms < since_ms + MISDIRECTED_FOR_MS) {
        dismiss_writer(cx, connection);
    }
}

impl Clients {
    /// Dismisses the client with this ID, if it is connected to this core.
    pub fn dismiss_writer_by_id(&mut self, cx: &mut Context, client_id: u64) {
        for place in (self.connections).find(|connection| connection.client.id == client_id) {
            if let Some(mut connection) = self.connections.take(place) {
                dismiss_writer(cx, &mut connection);
                self.put_back(cx, connection);
            }
        }
    }

    /// Takes a new map. A primary that stops serving closes its clients, so that they look for another.
    pub fn take_member_map(&mut self, cx: &mut Context, map: Arc<SlotMap>) {
        let has_outage = |map: &SlotMap| map.facts().outage.is_some();
        let old = cx.member.map.replace(map.clone());
        if has_outage(&map) && old.is_some_and(|old| !has_outage(&old)) {
            self.close_applications(cx);
        }
        self.update_access(cx);
    }

    /// Follows a change of the role. A member that is promoted or demoted closes its clients too.
    pub fn update_member_role(&mut self, cx: &mut Context, was_replica: bool) {
        let Some(map) = &cx.member.map else {
            return;
        };
        let is_demoted = cx.role.has_become_replica && map.facts().is_replica;
        let is_promoted = was_replica && !cx.role.is_replica;
        if is_demoted || is_promoted {
            self.close_applications(cx);
        }
        self.update_access(cx);
    }

    fn update_access(&mut self, cx: &mut Context) {
        let Some(facts) = cx.member.map.as_ref().map(|map| map.facts()) else {
            return;
        };
        let is_replica_of_member = facts.is_replica && cx.role.is_replica;
        let access = match &facts.outage {
            _ if facts.lacks_users && cx.role.is_replica => {
                Access::Refused(ErrorReply::GROUP_USERS_MISSING)
            }
            Some(_) if cx.role.is_replica => Access::Open, // it replicates a server outside the standalone group
            Some(error) => Access::Refused(error.clone()),
            None if facts.awaits_promotion && !facts.is_down => Access::Paused,
            None if facts.is_replica != cx.role.is_replica => Access::Paused,
            None => Access::Open,
        };
        if is_replica_of_member {
            (cx.member.replica_since_ms).get_or_insert(cx.clock.steady_ms());
        } else if !cx.role.is_replica {
            cx.member.replica_since_ms = None;
        }
        if access != cx.member.access {
            cx.member.access = access;
            cx.admission_version += 1;
            self.retry(cx, Awaited::Pause);
        }
    }

    /// Closes all clients but the primary's stream, and those that have caused the change and wait for its end.
    fn close_applications(&mut self, cx: &mut Context) {
        // Only a member that replicates a server outside its standalone group accepts REPLICAOF, which may also be part of an EXEC.
        let accepts_replicaof = cx.member.replica_since_ms.is_none()
            && (cx.member.map.as_ref()).is_some_and(|map| !map.facts().is_replica);
        let stays = |connection: &Connection| {
            let last_command = connection.client.last_command;
            connection.client.primary
                || last_command.is_some_and(|command| command.is(Behavior::ShutsDown))
                || accepts_replicaof && connection.state.waits_for(Awaited::Task)
        };
        for place in self.connections.find(|connection| !stays(connection)) {
            if let Some(mut connection) = self.connections.take(place) {
                self.shut_down(cx, &mut connection);
                self.put_back(cx, connection);
            }
        }
    }
}
