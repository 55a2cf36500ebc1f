//! Epochs: the cluster's logical clock, and the tick of it under which a node owns its slots (specification, 4.1).

use super::Cluster;
use super::table::NodeKey;

impl Cluster {
    /// The highest known epoch.
    pub(super) fn highest_epoch(&self) -> u64 {
        let epochs = self.nodes.iter().map(|(_, node)| node.config_epoch);
        epochs.max().unwrap_or(0).max(self.current_epoch)
    }

    /// Begins the next epoch. It stops at the last of 2^64, which no cluster reaches unless a node lies.
    pub(super) fn next_epoch(&mut self) -> u64 {
        self.current_epoch = self.current_epoch.saturating_add(1);
        self.save_durably();
        self.current_epoch
    }

    /// Gives this node an epoch above all others without an election; returns whether it needed one.
    pub(super) fn bump_epoch(&mut self) -> bool {
        let epoch = self.me().config_epoch;
        if epoch != 0 && epoch == self.highest_epoch() {
            return false;
        }
        let epoch = self.next_epoch();
        self.me_mut().config_epoch = epoch;
        self.note(log::Level::Info, format!("New configEpoch set to {epoch}"));
        true
    }

    /// Resolves two primaries with one epoch: the one with the smaller name takes a new epoch. The node with the
    /// greatest name never does, so all epochs end up different.
    pub(super) fn resolve_collision(&mut self, sender: NodeKey, config_epoch: u64) {
        let (me, other) = (self.me(), &self.nodes[sender]);
        let collide = me.is_primary()
            && other.is_primary()
            && config_epoch == me.config_epoch
            && other.config_epoch == me.config_epoch;
        // During a handoff, a new epoch would beat the claim of the target.
        if !collide || me.id >= other.id || self.jobs.is_handing_off() {
            return;
        }
        let name = other.name_for_log();
        let epoch = self.next_epoch();
        self.me_mut().config_epoch = epoch;
        self.note(
            log::Level::Debug,
            format!("configEpoch collision with node {name}. configEpoch set to {epoch}"),
        );
    }
}
