//! Manual failover: the primary pauses writes until the replica has all of them (specification, 5.3).

use super::super::action::{Action, LinkId};
use super::super::packet::{self, Kind, Packet, layout};
use super::table::NodeKey;
use super::{Cluster, Failover};

/// The primary pauses writes for at most this many times cluster-manual-failover-timeout.
const PAUSES: i64 = 2;

/// The state of a manual failover, on either side.
#[derive(Debug, Default)]
pub(super) struct Manual {
    /// When it times out; `None` if none is under way.
    ends_ms: Option<i64>,
    /// On the primary: the replica that has asked.
    replica: Option<NodeKey>,
    /// On the replica: the primary has yet to be asked.
    owes_request: bool,
    /// On the replica: the offset at which the primary has paused writes.
    offset: Option<u64>,
    /// On the replica: the election may begin.
    can_start: bool,
}

impl Manual {
    /// Whether one is under way.
    pub(super) fn is_running(&self) -> bool {
        self.ends_ms.is_some()
    }

    /// Whether the replica may ask for votes although its primary is up.
    pub(super) fn can_start(&self) -> bool {
        self.is_running() && self.can_start
    }

    /// Whether the replica has yet to process the stream up to the primary's offset.
    pub(super) fn waits_for_offset(&self) -> bool {
        self.is_running() && !self.can_start && self.offset.is_some()
    }

    /// The replica that has asked this primary.
    pub(super) fn replica(&self) -> Option<NodeKey> {
        self.replica
    }
}

impl Cluster {
    /// Whether this node pauses its writes for a replica that is to take its place.
    pub fn pauses_writes(&self) -> bool {
        self.manual.is_running() && self.manual.replica.is_some()
    }

    /// Whether a packet is a replica's request to pause writes (MFSTART). Writes must be paused before it is handled.
    pub fn asks_for_pause(&self, link: LinkId, bytes: &[u8]) -> bool {
        if layout::u16_at(bytes, layout::TYPE) != Kind::MfStart.number() {
            return false;
        }
        let Ok(Packet::Full { header, .. }) = packet::decode(bytes) else {
            return false;
        };
        let members = &self.members;
        members
            .identify(link, &header)
            .is_some_and(|key| members.nodes[key].primary == Some(members.myself))
    }

    /// A replica asks this node to pause its writes.
    pub(super) fn on_mf_start(&mut self, link: LinkId, sender: NodeKey) {
        if !self.me().is_primary()
            || self.members.nodes[sender].primary != Some(self.members.myself)
        {
            return;
        }
        // The replica would claim the granted slots too, and its epoch could beat that of their new owner.
        if self.jobs.has_granted() {
            let text = "Manual failover refused: slots are being handed off. Repeat CLUSTER FAILOVER when the migration has ended.";
            return self.env.note(log::Level::Warn, text.to_owned());
        }
        self.end_manual_failover();
        self.manual.ends_ms = Some(self.env.now_ms + self.env.settings.manual_failover_timeout_ms);
        self.manual.replica = Some(sender);
        self.members.nodes.set_due(sender, 0);
        self.env.act(Action::PauseWrites {
            until_ms: self.env.now_ms + self.env.settings.manual_failover_timeout_ms * PAUSES,
        });
        let name = self.members.nodes[sender].name_for_log();
        self.env.note(
            log::Level::Info,
            format!("Manual failover requested by replica {name}."),
        );
        // The replica waits for the offset, which is in any packet with the flag PAUSED.
        self.send_gossip(link, Kind::Ping);
    }

    /// Begins a manual failover on this replica. With `force` the primary is not asked.
    pub(super) fn start_manual_failover(&mut self, primary: NodeKey, force: bool) {
        self.end_manual_failover();
        self.manual.ends_ms = Some(self.env.now_ms + self.env.settings.manual_failover_timeout_ms);
        // Do not wait for an earlier election to time out.
        self.drop_election();
        if force {
            self.manual.can_start = true;
            self.env.todo.election = true;
        } else {
            self.manual.owes_request = true;
            self.request_pause(primary);
            if self.manual.owes_request {
                let text = "Manual failover waits for this replica to join the in-sync set.";
                self.env.note(log::Level::Info, text.to_owned());
            }
        }
    }

    /// Asks the primary to pause writes. A lossless replica must be in sync first, because it cannot join the set during the pause.
    fn request_pause(&mut self, primary: NodeKey) {
        if self.is_lossless() && self.lossless.promotable_group(&self.env).is_none() {
            return;
        }
        self.manual.owes_request = false;
        self.manual.ends_ms = Some(self.env.now_ms + self.env.settings.manual_failover_timeout_ms);
        // The primary may not know yet that this node is its replica.
        if let Some(link) = self.members.nodes[primary].outbound {
            self.send_gossip(link, Kind::Ping);
        }
        let packet = packet::plain(Kind::MfStart, &self.header());
        self.members
            .send_to(&mut self.env, primary, Kind::MfStart, packet);
    }

    /// The primary has paused writes at `offset`.
    pub(super) fn on_paused_offset(&mut self, offset: u64) {
        if !self.manual.is_running() || self.manual.owes_request || self.manual.offset.is_some() {
            return;
        }
        self.manual.offset = Some(offset);
        self.env.todo.manual = true;
        self.env.note(
            log::Level::Info,
            format!("Received replication offset for paused master manual failover: {offset}"),
        );
    }

    /// Lets the election begin when this replica has processed the whole stream.
    pub(super) fn manual_step(&mut self) {
        if let Some(primary) = self.me().primary.filter(|_| self.manual.owes_request) {
            self.request_pause(primary);
        }
        // Without a link the two offsets may be equal and count different bytes, or none.
        if self.manual.waits_for_offset()
            && self.env.observed.is_linked
            && self.manual.offset == Some(self.env.observed.repl_offset)
        {
            self.manual.can_start = true;
            self.env.todo.election = true;
            self.env.note(
                log::Level::Info,
                "All master replication stream processed, manual failover can start.".to_owned(),
            );
        }
    }

    /// Ends a manual failover that takes too long.
    pub(super) fn check_manual_timeout(&mut self) {
        if self
            .manual
            .ends_ms
            .is_some_and(|ends_ms| ends_ms < self.env.now_ms)
        {
            self.env
                .note(log::Level::Warn, "Manual failover timed out.".to_owned());
            // SENTINEL FAILOVER also replaces a primary that cannot pause its writes. An in-sync replica loses nothing that way.
            let may_force =
                self.env.is_standalone() && !self.manual.can_start && !self.manual.owes_request;
            self.end_manual_failover();
            if may_force && self.me().is_replica() {
                let _ = self.failover(self.env.now_ms, Failover::Force);
            }
        }
    }

    /// Ends the manual failover, whatever the outcome.
    pub(super) fn end_manual_failover(&mut self) {
        if std::mem::take(&mut self.manual).replica.is_some() {
            self.env.act(Action::ResumeWrites);
        }
    }

    /// The replica that asked is no longer a node of this cluster.
    pub(super) fn manual_replica_gone(&mut self, key: NodeKey) {
        if self.manual.replica == Some(key) {
            self.end_manual_failover();
        }
    }
}
