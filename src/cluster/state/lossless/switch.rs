//! Turning lossless failover on and off. Both need the agreement of the nodes, so the setting can be changed one node at a time.
//!
//! When all nodes have the setting and the same view of the slots, the owner of slot 0 starts a Raft group, whose leader records that
//! view. Nodes defer commands that would change it in between.

use crate::base::crc64;
use crate::cluster::lossless::change::Change;
use crate::cluster::lossless::message::{Consent, Message, Status};
use crate::cluster::lossless::record::{Phase, Record, Voter};
use crate::cluster::packet::{Header, MessageFlags};
use crate::cluster::state::{Cluster, Node};
use crate::cluster::{LinkId, NodeFlags};
use crate::resp::ErrorReply;

/// While the mode is starting, the status is repeated at this interval per known node.
const STATUS_MS_PER_NODE: i64 = 20;
/// An obstacle is logged when it has lasted this long. Shorter ones are normal while a cluster forms.
const LOG_AFTER_MS: i64 = 1000;

/// The progress of turning the mode on.
#[derive(Default)]
pub(super) struct Switch {
    /// The node was started with the setting, so it must not acknowledge writes before the mode is on.
    pub refuses_clients: bool,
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
fn describe(node: &Node) -> String {
    let port = if node.address.port == 0 {
        node.address.tls_port
    } else {
        node.address.port
    };
    format!("node {} (port {port})", node.id)
}

impl Cluster {
    pub(super) fn status(&self) -> Status {
        Status {
            identity: self.identity(),
            disk: self.lossless.storage.disk,
            consent: self.lossless.switch.consent,
        }
    }

    pub(super) fn broadcast_status_change(&mut self) {
        let (status, switch) = (self.status(), &self.lossless.switch);
        let is_starting = self.settings.lossless && !self.is_lossless();
        let is_old =
            |at_ms: i64| self.now_ms - at_ms >= self.nodes.len() as i64 * STATUS_MS_PER_NODE;
        if switch
            .announced
            .is_none_or(|(last, at_ms)| last != status || is_starting && is_old(at_ms))
        {
            self.lossless.switch.announced = Some((status, self.now_ms));
            self.tell_all(Message::Status(status));
        }
    }

    /// Follows a change of the settings.
    pub(in crate::cluster::state) fn configure_lossless(&mut self) {
        if self.settings.lossless {
            self.begin_using_lossless();
        }
        self.lossless.switch.refuses_clients &= self.settings.lossless;
        self.update_consent();
    }

    /// Whether the mode is about to be turned on, so that commands that change slots or roles must wait.
    pub fn is_turning_lossless(&self) -> bool {
        let is_recorded = self
            .lossless
            .latest
            .as_ref()
            .is_some_and(|record| record.phase == Phase::On);
        !self.is_lossless()
            && (is_recorded || matches!(self.lossless.switch.consent, Consent::Ready(_)))
    }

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

    /// While the mode is on, closes the link of a node that cannot take part, and returns true.
    pub(in crate::cluster::state) fn refuses_node(
        &mut self,
        link: LinkId,
        header: &Header,
    ) -> bool {
        let refuses = self.is_lossless() && !header.message.has(MessageFlags::LOSSLESS);
        if refuses {
            let (ip, port) = (self.links[&link].peer_ip, header.port);
            self.note_stranger(&format!(
                "Refusing the node at {ip}:{port}: Redis, Valkey and older Slotwise nodes cannot join a lossless cluster. Set 'cluster-lossless no' on all nodes first."
            ));
            self.close_link(link);
        }
        refuses
    }

    /// All nodes whose names are known, with their consent.
    fn consents(&self) -> impl Iterator<Item = (&Node, Consent)> {
        let nodes = self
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
    fn stable_view(&self) -> Result<u64, String> {
        self.check_lossless_support()?;
        let has_open_slots =
            self.me().is_primary() && !(self.migrating.is_empty() && self.importing.is_empty());
        let obstacle = if self
            .nodes
            .iter()
            .map(|(_, node)| node.slot_count)
            .sum::<usize>()
            < self.slots.len()
        {
            "not all slots are assigned"
        } else if has_open_slots || !self.jobs.active().is_empty() {
            "slots are being migrated"
        } else if self.manual.is_running()
            || self.may_be_stale()
            || self.me().is_voter() && self.observed.is_loading
        {
            "this node is loading or failing over"
        } else {
            let hash =
                |node: &Node| crc64::update(crc64::crc64(node.id.as_bytes()), node.slots.to_wire());
            return Ok(self
                .consents()
                .fold(0, |sum: u64, (node, _)| sum.wrapping_add(hash(node))));
        };
        Err(obstacle.to_owned())
    }

    /// The first other node that does not share `view`, with the reason.
    fn dissent(&self, view: u64) -> Option<String> {
        self.consents()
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

    fn update_consent(&mut self) {
        let (consent, obstacle) = match self.settings.lossless {
            false => (Consent::Disabled, String::new()),
            true if self.is_lossless() => (Consent::Enabled, String::new()),
            true => match self.stable_view().map(|view| (view, self.dissent(view))) {
                Err(obstacle) => (Consent::Enabled, obstacle),
                Ok((view, Some(obstacle))) => (Consent::Stable(view), obstacle),
                Ok((view, None)) => (
                    Consent::Ready(view),
                    "the membership record is being created".to_owned(),
                ),
            },
        };
        let switch = &mut self.lossless.switch;
        if switch.obstacle != obstacle {
            switch.log_ms = (!obstacle.is_empty()).then_some(self.now_ms + LOG_AFTER_MS);
        }
        (switch.consent, switch.obstacle) = (consent, obstacle);
        if switch
            .log_ms
            .take_if(|at_ms| *at_ms <= self.now_ms)
            .is_some()
        {
            let text = format!(
                "Lossless failover is not on yet, because {}.",
                switch.obstacle
            );
            self.note(log::Level::Warn, text);
        }
    }

    pub(super) fn tick_switch(&mut self) {
        // The first nodes that adopt the record withdraw their consent, which must not release the deferred commands here.
        if self.is_lossless()
            || !self
                .lossless
                .latest
                .as_ref()
                .is_some_and(|record| record.phase == Phase::On)
        {
            self.update_consent();
        }
        let own = self.lossless.switch.consent;
        let is_agreed =
            matches!(own, Consent::Ready(_)) && self.consents().all(|(_, consent)| consent == own);
        let is_present = |voter: &Voter| {
            self.nodes
                .find(&voter.node)
                .and(self.status_of(voter.node))
                .is_some_and(|status| status.disk == voter.disk)
        };
        let record = self.lossless.latest.as_ref();
        match record.map_or(Phase::Off, |record| record.phase) {
            Phase::Starting if self.is_raft_leader() && is_agreed => {
                let voters = self.nodes.iter().filter(|(_, node)| node.is_voter());
                let primaries = voters.filter_map(|(_, node)| {
                    Some((self.status_of(node.id)?.identity, node.slots.clone()))
                });
                self.propose(Change::TurnOn {
                    last_epoch: self.highest_epoch(),
                    primaries: primaries.collect(),
                });
            }
            Phase::Starting | Phase::On
                if self.is_raft_leader() && self.is_disabled_everywhere() =>
            {
                self.propose(Change::TurnOff)
            }
            Phase::On => {}
            Phase::Starting if record.is_some_and(|record| record.has_majority(is_present)) => {}
            _ if is_agreed && self.owner(0) == Some(self.myself) => {
                let cluster = record
                    .map(|record| record.cluster)
                    .unwrap_or_else(|| self.random.next_u64());
                let founder = Voter {
                    id: 0,
                    node: self.my_id(),
                    disk: self.lossless.storage.disk,
                };
                let keepers = self.choose_keepers(&[founder], &[]);
                let record = Record::new(cluster, self.next_generation(), &keepers);
                self.begin_generation(record);
            }
            _ => {}
        }
    }

    /// Whether every reachable node has reported `cluster-lossless no`.
    fn is_disabled_everywhere(&self) -> bool {
        !self.settings.lossless
            && self.consents().all(|(node, consent)| {
                node.flags
                    .has(NodeFlags::PFAIL | NodeFlags::FAIL | NodeFlags::NO_ADDRESS)
                    || consent == Consent::Disabled && self.status_of(node.id).is_some()
            })
    }
}
