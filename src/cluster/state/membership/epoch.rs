//! Epochs: the cluster's logical clock, and the tick of it under which a node owns its slots (specification, 4.1).

use super::Membership;
use crate::state::NodeKey;
use crate::state::env::Env;

impl Membership {
    /// The highest known epoch.
    pub fn highest_epoch(&self) -> u64 {
        let epochs = self.nodes.iter().map(|(_, node)| node.config_epoch);
        epochs.max().unwrap_or(0).max(self.current_epoch)
    }

    /// Begins the next epoch. It stops at the last of 2^64, which no cluster reaches unless a node lies.
    pub fn next_epoch(&mut self, env: &mut Env) -> u64 {
        self.current_epoch = self.current_epoch.saturating_add(1);
        env.save_durably();
        self.current_epoch
    }

    /// Gives this node an epoch above all others without an election; returns whether it needed one.
    pub fn bump_epoch(&mut self, env: &mut Env) -> bool {
        let epoch = self.me().config_epoch;
        if epoch != 0 && epoch == self.highest_epoch() {
            return false;
        }
        let epoch = self.next_epoch(env);
        self.me_mut().config_epoch = epoch;
        env.note(log::Level::Info, format!("New configEpoch set to {epoch}"));
        true
    }

    /// Resolves two primaries with one epoch: the one with the smaller name takes a new epoch. The node with the
    /// greatest name never does, so all epochs end up different.
    pub fn resolve_collision(&mut self, env: &mut Env, sender: NodeKey, config_epoch: u64) {
        let (me, other) = (self.me(), &self.nodes[sender]);
        let collide = me.is_primary()
            && other.is_primary()
            && config_epoch == me.config_epoch
            && other.config_epoch == me.config_epoch;
        if !collide || me.id >= other.id {
            return;
        }
        let name = other.name_for_log();
        let epoch = self.next_epoch(env);
        self.me_mut().config_epoch = epoch;
        env.note(
            log::Level::Debug,
            format!("configEpoch collision with node {name}. configEpoch set to {epoch}"),
        );
    }

    pub fn take_epoch_after(&mut self, env: &mut Env, epoch: u64) {
        self.current_epoch = epoch;
        self.me_mut().config_epoch = self.next_epoch(env);
    }
}
