//! Turning lossless failover on and off. Both need the agreement of the nodes, so the setting can be changed one node at a time.
//!
//! When all nodes have the setting and the same view of the slots, the owner of slot 0 starts a Raft group, whose leader records that
//! view. Nodes defer commands that would change it in between.

use super::Lossless;
use super::context::Context;
use crate::lossless::change::Change;
use crate::lossless::message::{Consent, Message, Status};
use crate::lossless::record::{Phase, Record, Voter};
use crate::lossless::timing::Timing;
use crate::packet::{Header, MessageFlags};
use crate::state::Node;
use crate::state::membership::Membership;
use crate::{LinkId, NodeFlags};
use slotwise_foundation::base::crc64;
use slotwise_foundation::base::slot::SLOTS;
use slotwise_foundation::resp::ErrorReply;

/// While the mode is starting, the status is repeated at this interval per known node.
const STATUS_MS_PER_NODE: i64 = 20;
/// An obstacle is logged when it has lasted this long. Shorter ones are normal while a cluster forms.
const LOG_AFTER_MS: i64 = 1000;

/// The progress of turning the mode on.
#[derive(Default)]
pub(super) struct Switch {
    /// The node was started with the setting, so it must not acknowledge writes before the mode is on.
    pub refuses_clients: bool,
    /// It was started as a member of a cluster that had all slots assigned.
    pub was_member: bool,
    /// Why the mode is not on yet.
    pub obstacle: String,
    /// When to log that.
    log_ms: Option<i64>,
    consent: Consent,
    /// The last status that was sent to all nodes, and when.
    announced: Option<(Status, i64)>,
}

impl Switch {
    pub fn outage(&self) -> Option<ErrorReply> {
        self.refuses_clients
            .then(|| ErrorReply::lossless_not_started(&self.obstacle))
    }
}

/// A node for an operator. CLUSTER INFO cannot contain colons, since clients split its lines there.
pub(super) fn describe(node: &Node) -> String {
    let port = if node.address.port == 0 {
        node.address.tls_port
    } else {
        node.address.port
    };
    format!("node {} (port {port})", node.id)
}

impl Lossless {
    pub(super) fn status(&self) -> Status {
        Status {
            identity: self.identity(),
            disk: self.storage.disk,
            consent: self.switch.consent,
        }
    }

    pub(super) fn broadcast_status_change(&mut self, cx: &mut Context<'_>) {
        let (status, switch) = (self.status(), &self.switch);
        let is_starting = self.is_enabled && !self.is_on();
        let is_old = |at_ms: i64| {
            cx.env.now_ms - at_ms >= cx.members.nodes.len() as i64 * STATUS_MS_PER_NODE
        };
        if switch
            .announced
            .is_none_or(|(last, at_ms)| last != status || is_starting && is_old(at_ms))
        {
            self.switch.announced = Some((status, cx.env.now_ms));
            self.tell_all(cx, Message::Status(status));
        }
    }

    /// Follows a change of the settings.
    pub(in crate::state) fn configure(&mut self, cx: &mut Context<'_>) {
        self.is_enabled = cx.env.settings.lossless;
        let lease_ms = cx.env.settings.lossless_timeout_ms;
        self.timing = Timing {
            lease_ms,
            shortest_lease_ms: self.reports.shortest_lease_ms(lease_ms),
            node_timeout_ms: cx.env.settings.timeout_ms(),
        };
        if self.is_enabled {
            self.begin_using(cx.env);
        }
        self.switch.refuses_clients &= self.is_enabled;
        self.update_consent(cx);
    }

    /// Called when a node with the same record lacks the setting. A member that has restarted with it is then part of a rolling update,
    /// and serves like a node that was switched at run time. Otherwise the update would stop at the first unready node.
    pub(super) fn on_disabled_peer(&mut self, cx: &mut Context<'_>) {
        if self.switch.refuses_clients
            && self.switch.was_member
            && !self.is_turning_on()
            && cx.members.check_lossless_support().is_ok()
        {
            self.switch.refuses_clients = false;
            let text = "This cluster runs without lossless failover. Serving without its guarantee until all nodes have 'cluster-lossless yes'.";
            cx.env.note(log::Level::Warn, text.to_owned());
        }
    }

    /// Whether the mode is about to be turned on, so that commands that change slots or roles must wait.
    pub fn is_turning_on(&self) -> bool {
        let is_recorded = self
            .latest
            .as_ref()
            .is_some_and(|record| record.phase == Phase::On);
        !self.is_on() && (is_recorded || matches!(self.switch.consent, Consent::Ready(_)))
    }

    /// While the mode is on, closes the link of a node that cannot take part, and returns true.
    pub(in crate::state) fn refuses_node(
        &mut self,
        cx: &mut Context<'_>,
        link: LinkId,
        header: &Header,
    ) -> bool {
        let refuses = self.is_on() && !header.message.has(MessageFlags::LOSSLESS);
        if refuses {
            let (ip, port) = (cx.members.links[&link].peer_ip, header.port);
            cx.env.note_stranger(&format!(
                "Refusing the node at {ip}:{port}: Redis, Valkey and older Slotwise nodes cannot join a lossless cluster. Set 'cluster-lossless no' on all nodes first."
            ));
            cx.members.close_link(cx.env, link);
        }
        refuses
    }

    /// All nodes whose names are known, with their consent.
    fn consents<'a>(&self, members: &'a Membership) -> impl Iterator<Item = (&'a Node, Consent)> {
        let nodes = members
            .nodes
            .iter()
            .map(|(_, node)| node)
            .filter(|node| !node.is_in_handshake());
        nodes.map(|node| {
            (
                node,
                self.status_of(node.id)
                    .map(|status| status.consent)
                    .unwrap_or_default(),
            )
        })
    }

    /// A hash of the nodes and their slots, or why this node cannot agree to start yet.
    fn stable_view(&self, cx: &Context<'_>) -> Result<u64, String> {
        cx.members.check_lossless_support()?;
        let has_open_slots = cx.members.me().is_primary()
            && !(cx.members.migrating.is_empty() && cx.members.importing.is_empty());
        let obstacle = if cx
            .members
            .nodes
            .iter()
            .map(|(_, node)| node.slot_count)
            .sum::<usize>()
            < SLOTS
        {
            "not all slots are assigned"
        } else if has_open_slots || cx.has_jobs {
            "slots are being migrated"
        } else if cx.is_failing_over || cx.members.me().is_voter() && cx.env.observed.is_loading {
            "this node is loading or failing over"
        } else {
            let hash =
                |node: &Node| crc64::update(crc64::crc64(node.id.as_bytes()), node.slots.to_wire());
            return Ok(self
                .consents(cx.members)
                .fold(0, |sum: u64, (node, _)| sum.wrapping_add(hash(node))));
        };
        Err(obstacle.to_owned())
    }

    /// The first other node that does not share `view`, with the reason.
    fn dissent(&self, members: &Membership, view: u64) -> Option<String> {
        self.consents(members)
            .filter(|(node, _)| !node.is_myself())
            .find_map(|(node, consent)| {
                let reason = match consent {
                    _ if node
                        .flags
                        .has(NodeFlags::PFAIL | NodeFlags::FAIL | NodeFlags::NO_ADDRESS) =>
                    {
                        "is unreachable. Start it, or remove it with CLUSTER FORGET"
                    }
                    Consent::Stable(theirs) | Consent::Ready(theirs) if theirs == view => {
                        return None;
                    }
                    Consent::Disabled => "does not have 'cluster-lossless yes'",
                    _ => "is changing its slots or its role, or sees a different cluster",
                };
                Some(format!("{} {reason}", describe(node)))
            })
    }

    fn update_consent(&mut self, cx: &mut Context<'_>) {
        let (consent, obstacle) = match self.is_enabled {
            false => (Consent::Disabled, String::new()),
            true if self.is_on() => (Consent::Enabled, String::new()),
            true => match self
                .stable_view(cx)
                .map(|view| (view, self.dissent(cx.members, view)))
            {
                Err(obstacle) => (Consent::Enabled, obstacle),
                Ok((view, Some(obstacle))) => (Consent::Stable(view), obstacle),
                Ok((view, None)) => (
                    Consent::Ready(view),
                    "the membership record is being created".to_owned(),
                ),
            },
        };
        let switch = &mut self.switch;
        if switch.obstacle != obstacle {
            // A standalone group reports its own obstacles.
            let is_logged = !obstacle.is_empty() && !cx.env.is_standalone();
            switch.log_ms = is_logged.then_some(cx.env.now_ms + LOG_AFTER_MS);
        }
        (switch.consent, switch.obstacle) = (consent, obstacle);
        if switch
            .log_ms
            .take_if(|at_ms| *at_ms <= cx.env.now_ms)
            .is_some()
        {
            let text = format!(
                "Lossless failover is not on yet, because {}.",
                switch.obstacle
            );
            cx.env.note(log::Level::Warn, text);
        }
    }

    pub(super) fn tick_switch(&mut self, cx: &mut Context<'_>) {
        // The first nodes that adopt the record withdraw their consent, which must not release the deferred commands here.
        if self.is_on()
            || !self
                .latest
                .as_ref()
                .is_some_and(|record| record.phase == Phase::On)
        {
            self.update_consent(cx);
        }
        let own = self.switch.consent;
        let is_agreed = matches!(own, Consent::Ready(_))
            && self.consents(cx.members).all(|(_, consent)| consent == own);
        let is_present = |voter: &Voter| {
            cx.members
                .nodes
                .find(&voter.node)
                .and(self.status_of(voter.node))
                .is_some_and(|status| status.disk == voter.disk)
        };
        let record = self.latest.as_ref();
        match record.map_or(Phase::Off, |record| record.phase) {
            Phase::Starting if self.is_raft_leader() && is_agreed => {
                let voters = cx.members.nodes.iter().filter(|(_, node)| node.is_voter());
                let primaries = voters.filter_map(|(_, node)| {
                    Some((self.status_of(node.id)?.identity, node.slots.clone()))
                });
                self.propose(Change::TurnOn {
                    last_epoch: cx.members.highest_epoch(),
                    primaries: primaries.collect(),
                });
            }
            Phase::Starting | Phase::On
                if self.is_raft_leader() && self.is_disabled_everywhere(cx.members) =>
            {
                self.propose(Change::TurnOff)
            }
            Phase::On => {}
            Phase::Starting if record.is_some_and(|record| record.has_majority(is_present)) => {}
            _ if is_agreed && cx.members.owner(0) == Some(cx.members.myself) => {
                let cluster = record
                    .map(|record| record.cluster)
                    .unwrap_or_else(|| cx.env.random.next_u64());
                let founder = Voter {
                    id: 0,
                    node: self.node,
                    disk: self.storage.disk,
                };
                let keepers = self.choose_keepers(cx.members, &[founder], &[]);
                let record = Record::new(cluster, self.next_generation(cx.env), &keepers);
                self.begin_generation(cx, record);
            }
            _ => {}
        }
    }

    /// Whether every reachable node has reported `cluster-lossless no`.
    fn is_disabled_everywhere(&self, members: &Membership) -> bool {
        !self.is_enabled
            && self.consents(members).all(|(node, consent)| {
                node.flags
                    .has(NodeFlags::PFAIL | NodeFlags::FAIL | NodeFlags::NO_ADDRESS)
                    || consent == Consent::Disabled && self.status_of(node.id).is_some()
            })
    }
}

impl Membership {
    /// Fails with the reason if the cluster has a node that cannot take part.
    pub fn check_lossless_support(&self) -> Result<(), String> {
        match self
            .nodes
            .iter()
            .find(|(_, node)| node.supports_lossless == Some(false))
        {
            Some((_, node)) => Err(format!(
                "{} is Redis, Valkey or an older Slotwise, which cannot take part in lossless failover. Replace or upgrade it first",
                describe(node)
            )),
            None => Ok(()),
        }
    }
}
