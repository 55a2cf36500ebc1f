//! A member of a standalone group on a data core. Its shards have no slot map, so requests run as on any standalone server. The map
//! only decides whether requests for data run at all.

use std::sync::Arc;

use crate::cluster::SlotMap;
use crate::command::client::Client;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::command::transactions::is_exec;
use crate::net::Awaited;
use crate::resp::ErrorReply;

use crate::engine::clients::Clients;
use crate::engine::context::Context;

/// What happens to requests for data.
#[derive(Default, PartialEq, Eq)]
pub(crate) enum Access {
    /// They run. This is so outside a group too.
    #[default]
    Open,
    /// They wait, because the role is changing.
    Held,
    /// They get this error.
    Refused(ErrorReply),
}

/// The state of the group on one core.
#[derive(Default)]
pub(crate) struct Member {
    /// The last map from the control core; `None` outside a group.
    pub map: Option<Arc<SlotMap>>,
    access: Access,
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

impl Clients {
    /// Takes a new map. A primary that stops serving closes its clients, so that they look for another.
    pub fn take_member_map(&mut self, cx: &mut Context, map: Arc<SlotMap>) {
        let has_outage = |map: &SlotMap| map.facts().outage.is_some();
        let old = cx.member.map.replace(map.clone());
        if has_outage(&map) && old.is_some_and(|old| !has_outage(&old)) {
            self.close_applications(cx);
        }
        self.update_access(cx);
    }

    /// Follows a change of the role. A demoted primary closes its clients too.
    pub fn update_member_role(&mut self, cx: &mut Context) {
        let map = cx.member.map.as_ref();
        if cx.role.has_become_replica && map.is_some_and(|map| map.facts().is_replica) {
            self.close_applications(cx);
        }
        self.update_access(cx);
    }

    fn update_access(&mut self, cx: &mut Context) {
        let Some(facts) = cx.member.map.as_ref().map(|map| map.facts()) else {
            return;
        };
        let access = match &facts.outage {
            Some(_) if cx.role.is_replica => Access::Open, // it replicates a server outside the group
            Some(error) => Access::Refused(error.clone()),
            None if facts.awaits_promotion && !facts.is_down => Access::Held,
            None if facts.is_replica != cx.role.is_replica => Access::Held,
            None => Access::Open,
        };
        if access != cx.member.access {
            cx.member.access = access;
            cx.admission_version += 1;
            self.retry(cx, Awaited::Pause);
        }
    }

    /// Closes all clients but the primary's stream, and those that wait for the end of a shutdown.
    fn close_applications(&mut self, cx: &mut Context) {
        let stays = |client: &Client| {
            client.primary || (client.last_command).is_some_and(|it| it.spec.name == "SHUTDOWN")
        };
        for place in self.connections.find(|it| !stays(&it.client)) {
            if let Some(mut connection) = self.connections.take(place) {
                self.shut_down(cx, &mut connection);
                self.put_back(cx, connection);
            }
        }
    }
}
