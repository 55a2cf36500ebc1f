//! Votes: which replica may take the place of its primary (specification, 5.2).
//!
//! A node votes once in each epoch. The vote is sent after a durable save in the same turn, so a voter that crashes and
//! comes back cannot vote twice.

use super::super::packet::{self, Header, Kind, MessageFlags};
use super::Cluster;
use super::table::NodeKey;

/// Node time-outs between votes for different replicas of one primary.
const TIMEOUTS: i64 = 2;

impl Cluster {
    /// A replica asks for a vote. The epoch of its request has been taken over already.
    pub(super) fn on_auth_request(&mut self, sender: NodeKey, header: &Header) {
        // A node without slots has no vote, and does not log that.
        if !self.me().is_voter() {
            return;
        }
        let name = self.members.nodes[sender].name_for_log();
        match self.refusal(sender, header) {
            Some(reason) => {
                self.env.note(
                    log::Level::Warn,
                    format!("Failover auth denied to {name}: {reason}"),
                );
            }
            None => self.vote_for(sender, &name),
        }
    }

    fn vote_for(&mut self, sender: NodeKey, name: &str) {
        assert!(
            self.last_vote_epoch != self.members.current_epoch,
            "one vote an epoch"
        );
        let primary = self.members.nodes[sender].primary;
        let primary = primary.expect("only replicas with a primary get a vote");
        self.last_vote_epoch = self.members.current_epoch;
        self.members.nodes[primary].last_vote =
            Some((self.members.nodes[sender].id, self.env.now_ms));
        self.env.save_durably();
        let packet = packet::plain(Kind::AuthAck, &self.header());
        self.members
            .send_to(&mut self.env, sender, Kind::AuthAck, packet);
        let epoch = self.members.current_epoch;
        self.env.note(
            log::Level::Info,
            format!("Failover auth granted to {name} for epoch {epoch}"),
        );
    }

    fn refusal(&self, sender: NodeKey, header: &Header) -> Option<String> {
        let epoch = self.members.current_epoch;
        if header.current_epoch < epoch {
            return Some(format!(
                "reqEpoch ({}) < curEpoch({epoch})",
                header.current_epoch
            ));
        }
        // Greater epochs count too: a nodes.conf restored from a copy must not make an old epoch new.
        if self.last_vote_epoch >= epoch {
            return Some(format!("already voted for epoch {}", self.last_vote_epoch));
        }
        let node = &self.members.nodes[sender];
        if node.is_primary() {
            return Some("it is a master node".to_owned());
        }
        let Some(primary) = node.primary.map(|key| &self.members.nodes[key]) else {
            return Some("I don't know its master".to_owned());
        };
        let has_failed = primary.has_failed() || primary.is_myself() && self.is_yielding();
        if !has_failed && !header.message.has(MessageFlags::FORCE_ACK) {
            return Some("its master is up".to_owned());
        }
        let wait_ms = self.env.settings.timeout_ms() * TIMEOUTS;
        if let Some((candidate, voted_ms)) = primary.last_vote
            && candidate != node.id
            && self.env.now_ms - voted_ms < wait_ms
        {
            let left_ms = wait_ms - (self.env.now_ms - voted_ms);
            return Some(format!(
                "can't vote about this master before {left_ms} milliseconds"
            ));
        }
        header.slots.iter().find_map(|slot| {
            if self.members.is_free(slot) {
                return None;
            }
            let owner_epoch = self.members.nodes[self.owner(slot)?].config_epoch;
            (owner_epoch > header.config_epoch).then(|| {
                format!(
                    "slot {slot} epoch ({owner_epoch}) > reqEpoch ({})",
                    header.config_epoch
                )
            })
        })
    }
}
