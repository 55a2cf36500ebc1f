//! The nodes that were removed, and that gossip must not add again for a while.

use super::Membership;
use crate::address::Address;
use crate::state::NodeKey;
use crate::state::env::Env;
use crate::{NodeId, SlotSet};

/// How long gossip cannot add a node of another cluster again. The other nodes refuse it too meanwhile.
const SHUT_OUT_MS: i64 = 60_000;

/// A node that an operator has removed. Pings pass that on.
pub struct Ban {
    pub until_ms: i64,
    /// The slots that it had when it was removed.
    pub owned: SlotSet,
    /// Its last known address.
    pub address: Address,
    /// The slots that it has claimed since, and their epoch.
    pub claimed: SlotSet,
    pub config_epoch: u64,
}

impl Membership {
    /// Removes a node, and keeps gossip from adding it again for a while.
    pub fn ban(&mut self, env: &mut Env, key: NodeKey, ttl_ms: i64) {
        self.expire_bans(env);
        let node = &self.nodes[key];
        let ban = Ban {
            until_ms: env.now_ms.saturating_add(ttl_ms),
            owned: node.slots.clone(),
            address: node.address,
            claimed: SlotSet::default(),
            config_epoch: 0,
        };
        self.forgotten.insert(node.id, ban);
        self.remove_node(env, key);
        env.save_soon();
        env.check_health_soon();
    }

    /// Removes a node of another cluster. Unlike a ban, that is not passed on, so it cannot reach the node's own cluster.
    pub fn shut_out(&mut self, env: &mut Env, key: NodeKey) {
        self.expire_bans(env);
        let until_ms = env.now_ms + SHUT_OUT_MS;
        self.foreign.insert(self.nodes[key].id, until_ms);
        self.remove_node(env, key);
        env.save_soon();
        env.check_health_soon();
    }

    /// Whether gossip must not add the node again.
    pub fn is_forgotten(&mut self, env: &Env, id: &NodeId) -> bool {
        self.expire_bans(env);
        self.forgotten.contains_key(id) || self.foreign.contains_key(id)
    }

    fn expire_bans(&mut self, env: &Env) {
        self.forgotten.retain(|_, ban| ban.until_ms >= env.now_ms);
        self.foreign.retain(|_, until_ms| *until_ms >= env.now_ms);
    }

    /// Allows gossip to add all removed nodes again.
    pub fn clear_forgotten(&mut self) {
        self.forgotten.clear();
        self.foreign.clear();
    }
}
