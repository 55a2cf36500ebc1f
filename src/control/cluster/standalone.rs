//! The driver of a standalone group: it resolves the members' names, greets them, publishes the state of the group, and
//! carries out the failovers that are requested on the Sentinel port.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Bus;
use super::resolver::resolve;
use crate::context::Context;
use crate::discovery::{Discovery, FailoverRequest};
use slotwise_cluster::lossless::{InSyncBasis, Ticket};
use slotwise_cluster::standalone::{Greeting, GroupSettings, HostPort};
use slotwise_foundation::base::clock::{boot_ms, steady_ms};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::ErrorReply;

/// How often each member's name is resolved, and how often while a member is down.
const RESOLVE_MS: (i64, i64) = (2000, 300);

/// The settings of the state machine, if this server is a member.
pub(super) fn settings(config: &Config, sentinel_port: u16) -> Option<GroupSettings> {
    config.is_group().then(|| GroupSettings {
        name: config.group_name.clone(),
        members: (config.member_addresses()).expect("the configuration has been checked"),
        sentinel_port,
        announced_host: String::from_utf8_lossy(&config.replica_announce_ip)
            .replace(|it: char| it.is_control() || it == ' ' || it == ',', "?"),
        announced_port: config.replica_announce_port,
    })
}

/// See the module documentation.
pub(super) struct Driver {
    pub discovery: Discovery,
    /// The takeovers that wait for their outcome.
    takeovers: Vec<(Ticket, FailoverRequest)>,
    /// What determined the in-sync set when a change of it was last published.
    in_sync_basis: Option<InSyncBasis>,
}

impl Driver {
    pub fn new(discovery: Discovery) -> Self {
        Driver {
            discovery,
            takeovers: Vec::new(),
            in_sync_basis: None,
        }
    }
}

impl Bus {
    /// Called ten times a second, before the state machine's tick.
    pub(super) fn observe_group(&mut self, cx: &Context, now_ms: i64) {
        let Some(group) = self.cluster.group().cloned() else {
            return;
        };
        let server = &cx.server;
        self.cluster.observe_data(
            server.persistence.startup_keys() + server.observatory.keys() > 0
                || server.scripts.libraries().codes().next().is_some(),
        );
        let view = server.group.view();
        let interval_ms = match view.is_some_and(|it| it.members.iter().all(|it| it.is_up)) {
            true => RESOLVE_MS.0,
            false => RESOLVE_MS.1,
        };
        let mut names = BTreeSet::new();
        for host in group.members.into_iter().map(|member| member.host) {
            if host.parse::<std::net::IpAddr>().is_ok() {
                let ips = resolve(&host);
                self.cluster.host_resolved(host, ips);
            } else {
                names.insert(host);
            }
        }
        for (host, ips) in self.resolver.poll(names, interval_ms, now_ms) {
            self.cluster.host_resolved(host, ips);
        }
    }

    /// Gives the Sentinel port, INFO and the HTTP thread the current state of the group, with the configuration and the users.
    pub fn publish_group(&self, cx: &Context) {
        let Some(driver) = &self.standalone else {
            return;
        };
        let source = cx.config.replicaof.as_ref().map(|(host, port)| HostPort {
            host: String::from_utf8_lossy(host).into_owned(),
            port: *port,
        });
        let view = self.cluster.group_view(source, boot_ms());
        let view = Arc::new(view.expect("a member has a group"));
        cx.server.group.publish(view.clone());
        self.publish_lease(cx);
        if self.users.admits_clients {
            driver.discovery.update(view, &cx.config, &cx.users);
        }
    }

    /// Publishes a change of the in-sync set without waiting for the next tick. Operators stop a member when INFO says that the
    /// others are in sync, so it must not say that of a member that has left the set.
    pub(super) fn publish_in_sync_changes(&mut self, cx: &Context) {
        // A promotion that is being saved is published with its slot map, when this member has its new role.
        if self.saves.is_holding() {
            return;
        }
        let Some(driver) = &mut self.standalone else {
            return;
        };
        let basis = self.cluster.lossless().in_sync_basis();
        if basis != driver.in_sync_basis {
            driver.in_sync_basis = basis;
            self.publish_group(cx);
        }
    }

    /// Tells the HTTP probe until when this member is the serving primary.
    pub(super) fn publish_lease(&self, cx: &Context) {
        if self.standalone.is_some() {
            let until_ms = self.cluster.serves_until_ms();
            cx.server.group.set_lease(until_ms);
        }
    }

    /// Starts the failovers that clients of the Sentinel port have requested, and answers those that have an outcome.
    pub(super) fn serve_failover_requests(&mut self) {
        let Some(driver) = &mut self.standalone else {
            return;
        };
        while let Some(request) = driver.discovery.next_request() {
            let outcome = match request.is_takeover {
                true => self.cluster.take_over_group(steady_ms()),
                false => self.cluster.replace_primary(steady_ms()),
            };
            match self.cluster.with_lossless(|it, _| it.take_ticket()) {
                Some(ticket) => driver.takeovers.push((ticket, request)),
                None => driver.discovery.answer(request, outcome),
            }
        }
        if driver.takeovers.is_empty() {
            return;
        }
        for (ticket, outcome) in self.cluster.with_lossless(|it, _| it.take_outcomes()) {
            if let Some(at) = driver.takeovers.iter().position(|it| it.0 == ticket) {
                let (_, request) = driver.takeovers.swap_remove(at);
                driver.discovery.answer(request, outcome);
            }
        }
    }

    /// Checks REPLICAOF, which a member accepts only until its group is founded.
    pub fn admit_replica_of(
        &mut self,
        is_no_one: bool,
        reaches_source: bool,
    ) -> Result<(), ErrorReply> {
        self.cluster.on_replica_of(is_no_one, reaches_source)
    }

    /// What this member sends first on a link that it opens.
    pub(super) fn greeting(&self, config: &Config) -> Option<Greeting> {
        let group = self.cluster.group()?;
        Some(Greeting {
            user: config.bus_user().to_vec(),
            password: config.bus_password().to_vec(),
            name: group.name.clone().into_bytes(),
            member_list: group.member_list().into_bytes(),
            node: self.cluster.my_id(),
        })
    }
}
