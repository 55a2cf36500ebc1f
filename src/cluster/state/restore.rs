//! From nodes.conf and back, and what changes with the settings (specification, section 6 and 4.5).

use super::super::flags::NodeFlags;
use super::super::node_id::NodeId;
use super::super::nodes_conf::{NodeLine, NodesConf};
use super::super::settings::Settings;
use super::super::slots::SlotSet;
use super::Cluster;
use super::env::Env;
use super::lossless::Lossless;
use super::membership::Membership;
use super::node::Node;
use super::restart::Restart;
use crate::members::Access;
use crate::migration::Secret;
use slotwise_foundation::base::random::Random;

impl Cluster {
    /// Makes this node take part.
    pub fn announce_query_secret(&mut self, secret: Secret) {
        self.members.me_mut().access = Access::Granted(secret);
    }

    /// A node that has never been in a cluster. `seed` comes from the system's entropy: names are made from it.
    pub fn fresh(settings: Settings, seed: u64, now_ms: i64) -> Self {
        let mut random = Random::new(seed);
        let id = NodeId::random(&mut random);
        let shard_id = NodeId::random(&mut random);
        let flags = NodeFlags::MYSELF | NodeFlags::PRIMARY;
        let me = Node::new(id, shard_id, flags, now_ms);
        let mut cluster = Cluster::with(settings, random, now_ms, me);
        cluster.env.note(
            log::Level::Info,
            format!("No cluster configuration found, I'm {id}"),
        );
        cluster.env.save_durably();
        cluster
    }

    /// A node as its nodes.conf describes it.
    pub fn restore(settings: Settings, seed: u64, now_ms: i64, conf: &NodesConf) -> Self {
        let mut random = Random::new(seed);
        let mine = |line: &&NodeLine| line.flags.has(NodeFlags::MYSELF);
        let my_line = conf.nodes.iter().find(mine);
        let my_line = my_line.expect("a file without a line for this node is refused");
        let me = node_of(my_line, &mut random, now_ms);
        let mut cluster = Cluster::with(settings, random, now_ms, me);
        for line in conf.nodes.iter().filter(|line| !mine(line)) {
            let node = node_of(line, &mut cluster.env.random, now_ms);
            cluster.members.nodes.insert(node);
        }
        for line in &conf.nodes {
            cluster.members.relate(&mut cluster.env, line);
        }
        cluster.members.current_epoch = conf.current_epoch.max(cluster.members.highest_epoch());
        for id in &conf.introductions {
            if let Some(key) = cluster.members.nodes.find(id) {
                cluster.members.introduce(&mut cluster.env, key);
            }
        }
        cluster.restart = Some(Restart::new(now_ms));
        cluster.last_vote_epoch = conf.last_vote_epoch;
        cluster.with_jobs(cluster.env.now_ms, |jobs, cx| {
            jobs.restore_migrated_slots(cx, conf.migrated_slots.clone())
        });
        cluster.jobs.rejoin_ms = conf.is_replaced.then_some(now_ms);
        cluster.rebalance.weight = conf.rebalance_weight;
        let id = cluster.my_id();
        cluster.env.note(
            log::Level::Info,
            format!("Node configuration loaded, I'm {id}"),
        );
        cluster.env.check_health_soon();
        cluster
    }

    fn with(settings: Settings, random: Random, now_ms: i64, me: Node) -> Self {
        let mut cluster = Cluster {
            env: Env::new(random, now_ms),
            lossless: Lossless::new(me.id),
            members: Membership::new(me),
            claims_deferred_until_ms: 0,
            last_vote_epoch: 0,
            jobs: Default::default(),
            rebalance: Default::default(),
            standalone: Default::default(),
            health: Default::default(),
            election: Default::default(),
            manual: Default::default(),
            restart: None,
            deferred_forgets: Default::default(),
            outdated_names: Default::default(),
            published: None,
        };
        cluster.configure(now_ms, settings);
        cluster
    }

    /// What nodes.conf is to hold.
    pub fn conf(&self) -> NodesConf {
        let nodes = self.members.nodes.iter();
        let nodes = nodes.filter(|(_, node)| !node.is_in_handshake());
        let met = self
            .members
            .nodes
            .iter()
            .filter(|(_, node)| node.introduction.is_some());
        NodesConf {
            introductions: met.map(|(_, node)| node.id).collect(),
            nodes: nodes.map(|(key, _)| self.members.line(key)).collect(),
            current_epoch: self.members.current_epoch,
            last_vote_epoch: self.last_vote_epoch,
            migrated_slots: self.jobs.migrated_slots(),
            rebalance_weight: self.rebalance.weight,
            is_replaced: self.jobs.rejoin_ms.is_some() && self.me().is_voter(),
        }
    }

    /// Takes over the settings, at the start and whenever they change.
    pub fn configure(&mut self, now_ms: i64, settings: Settings) {
        self.env.now_ms = now_ms;
        let announced_before = self.env.settings.announce_ip;
        self.env.settings = settings;
        self.with_lossless(|it, cx| it.configure(cx));
        self.members.apply_settings(&mut self.env, announced_before);
    }

    /// The loaded data have keys in these slots. Slots without an owner become this node's. Slots of other nodes are
    /// marked as being moved here, so that an operator can deal with them. A replica leaves all that to its primary.
    pub fn adopt_keys(&mut self, now_ms: i64, with_keys: &SlotSet) {
        self.env.now_ms = now_ms;
        if self.me().is_replica() {
            return;
        }
        let kept = self.with_jobs(now_ms, |jobs, cx| jobs.trim_copies(cx, with_keys));
        for slot in kept.iter() {
            let owner = self.owner(slot);
            if owner == Some(self.members.myself) || self.members.importing.contains_key(&slot) {
                continue;
            }
            let text = match owner {
                _ if self.is_lossless() => format!(
                    "This node has keys in slot {slot}, which it does not own. Move them with MIGRATE after CLUSTER SETSLOT {slot} IMPORTING."
                ),
                None => {
                    self.members.bind(&mut self.env, slot, self.members.myself);
                    format!("I have keys for unassigned slot {slot}. Taking responsibility for it.")
                }
                Some(key) => {
                    self.members.importing.insert(slot, key);
                    format!(
                        "I have keys for slot {slot}, but the slot is assigned to another node. Setting it to importing state."
                    )
                }
            };
            self.env.note(log::Level::Info, text);
            self.env.save_durably();
            self.env.check_health_soon();
        }
    }
}

fn node_of(line: &NodeLine, random: &mut Random, now_ms: i64) -> Node {
    let shard_id = line.shard_id.unwrap_or_else(|| NodeId::random(random));
    let mut node = Node::new(line.id, shard_id, line.flags, now_ms);
    node.address = line.address;
    node.client_address = line.client_address;
    node.hostname = line.hostname.clone();
    node.node_name = line.node_name.clone();
    node.config_epoch = line.config_epoch;
    // Pings that were unanswered when the file was saved start again now.
    node.ping_sent_ms = if line.ping_sent_ms != 0 { now_ms } else { 0 };
    node.pong_received_ms = if line.pong_received_ms != 0 {
        now_ms
    } else {
        0
    };
    node.fail_ms = if node.has_failed() { now_ms } else { 0 };
    node
}
