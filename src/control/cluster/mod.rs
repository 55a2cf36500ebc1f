//! The cluster bus: this core provides the sockets, the clock and nodes.conf, and does what the state machine
//! (`cluster/state/`) decides. It owns no keys, so neither commands nor the loading of data keep it from answering
//! other nodes.
//!
//! In a turn of the core, packets, the tick and commands go into the state machine. At the end of the turn the machine
//! returns what is to be done: nodes.conf is saved first, and only then are packets and replies sent. `links.rs` has
//! the connections, `asks.rs` the subcommands of CLUSTER, `file.rs` nodes.conf.
//!
//! - `cached.rs`: CLUSTER SLOTS, SHARDS and NODES, which clients ask for by the thousand when they connect again
//! - `migration/`: atomic slot migration
//! - `setslot.rs`: CLUSTER SETSLOT, which replicas apply before their primary does
//! - `silence.rs`: a node with a shard that hangs is cut off from the bus in both directions, like one behind a broken
//!   cable

mod asks;
mod cached;
mod file;
mod links;
mod migration;
mod setslot;
mod silence;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::clock::steady_ms;
use crate::base::sys;
use crate::cluster::address::{ClientAddress, IpText};
use crate::cluster::nodes_conf::NodesConf;
use crate::cluster::slot_map::Endpoint;
use crate::cluster::{Action, Cluster, LinkId, NodeFlags, Observed, Settings, SlotSet};
use crate::config::{Config, EndpointType};
use crate::mesh::message::{BusMessage, CoreAsk, CoreMessage};

use super::core::Control;
use super::listen::{Listener, listen_bus};
use asks::{Counting, Holding, LateReplies};
use cached::Cache;
use file::NodesFile;
use links::{PendingOperations, Wire};
use setslot::Unacknowledged;
use silence::Silence;

/// The port of the bus is the port for clients plus this.
const BUS_PORT_OFFSET: u16 = 10_000;
/// Turns of the state machine in one turn of the core at most: an action may fail at once, which the machine has to handle.
const ROUNDS_MAX: usize = 8;
/// The exit status when nodes.conf cannot be written: votes and slot changes could be lost.
const EXIT_UNSAVED: i32 = 1;

/// What a node of a cluster has before it starts: its file, locked and read, and its sockets.
#[derive(Debug)]
pub struct ClusterBoot {
    file: NodesFile,
    conf: Option<NodesConf>,
    listeners: Vec<Listener>,
}

impl ClusterBoot {
    /// Reads nodes.conf and listens on the bus's port; the error says why the server cannot start.
    pub fn new(config: &Config) -> Result<Self, String> {
        if config.replicaof.is_some() {
            return Err("replicaof directive not allowed in cluster mode".to_owned());
        }
        let port = bus_port(config).ok_or(
            "The port is too high for cluster mode: the bus listens on the port plus 10000. Choose a port of at most \
             55535, or set 'cluster-port'.",
        )?;
        let path = PathBuf::from(&config.cluster_config_file);
        let (file, text) = NodesFile::open(&path)?;
        let conf = match NodesConf::parse(&text, config.tls_cluster) {
            Ok(Some((conf, passed))) => {
                for line in passed {
                    log::warn!("{}: {line}", path.display());
                }
                Some(conf)
            }
            Ok(None) => None,
            Err(bad) => {
                return Err(format!(
                    "Unrecoverable error: corrupted cluster config file {} at line {}: {}",
                    path.display(),
                    bad.line,
                    bad.reason
                ));
            }
        };
        let listeners = listen_bus(config, port).map_err(|error| {
            format!("{error} Failed listening on port {port} (cluster bus), aborting.")
        })?;
        Ok(ClusterBoot {
            file,
            conf,
            listeners,
        })
    }

    /// Whether this node was a replica when its file was written.
    pub fn is_replica(&self) -> bool {
        let mut lines = self.conf.iter().flat_map(|conf| &conf.nodes);
        lines.any(|line| line.flags.has(NodeFlags::MYSELF) && line.flags.has(NodeFlags::REPLICA))
    }
}

/// The port on which the bus listens; `None` if it would be above 65535.
fn bus_port(config: &Config) -> Option<u16> {
    match config.cluster_port {
        0 if config.tls_cluster => config.tls_port.checked_add(BUS_PORT_OFFSET),
        0 => config.port.checked_add(BUS_PORT_OFFSET),
        port => Some(port),
    }
}

/// What the state machine needs to know of the configuration.
fn settings(config: &Config, bus_port: u16) -> Settings {
    let or = |announced: u16, real: u16| if announced == 0 { real } else { announced };
    Settings {
        node_timeout_ms: config.cluster_node_timeout_ms,
        manual_failover_timeout_ms: config.cluster_manual_failover_timeout_ms,
        ping_interval_ms: config.cluster_ping_interval_ms,
        replica_validity_factor: config.cluster_replica_validity_factor,
        repl_ping_period_s: config.repl_ping_replica_period_s.into(),
        migration_barrier: config.cluster_migration_barrier,
        allow_replica_migration: config.cluster_allow_replica_migration,
        require_full_coverage: config.cluster_require_full_coverage,
        replica_no_failover: config.cluster_replica_no_failover,
        reads_when_down: config.cluster_allow_reads_when_down,
        pubsubshard_when_down: config.cluster_allow_pubsubshard_when_down,
        endpoint: match config.cluster_preferred_endpoint_type {
            EndpointType::Ip => Endpoint::Ip,
            EndpointType::Hostname => Endpoint::Hostname,
            EndpointType::Unknown => Endpoint::Unknown,
        },
        announce_ip: match config.cluster_announce_ip.as_str() {
            "" => None,
            ip => IpText::new(ip),
        },
        port: or(config.cluster_announce_port, config.port),
        tls_port: or(config.cluster_announce_tls_port, config.tls_port),
        bus_port: or(config.cluster_announce_bus_port, bus_port),
        client_address: ClientAddress {
            ipv4: IpText::new(&config.cluster_announce_client_ipv4).unwrap_or_default(),
            ipv6: IpText::new(&config.cluster_announce_client_ipv6).unwrap_or_default(),
            port: config.cluster_announce_client_port,
            tls_port: config.cluster_announce_client_tls_port,
        },
        hostname: config.cluster_announce_hostname.clone(),
        node_name: config.cluster_announce_human_nodename.clone(),
        tls: config.tls_cluster,
    }
}

/// This node's part in its cluster, with its links.
pub(in crate::control) struct Bus {
    pub(super) cluster: Cluster,
    file: NodesFile,
    wires: HashMap<LinkId, Wire>,
    pending: PendingOperations,
    /// Sockets on which the bus listens, by the index in their tokens.
    listeners: Vec<Option<Listener>>,
    /// Their port.
    port: u16,
    /// Links that have broken, of which the state machine has not been told.
    broken: Vec<LinkId>,
    /// Commands that wait until keys have been counted.
    counting: HashMap<u64, Counting>,
    /// Commands that wait until all cores hold writes back.
    holding: HashMap<u64, Holding>,
    next_count: u64,
    /// Slot changes that wait for replicas.
    unacknowledged: Vec<Unacknowledged>,
    /// Replies that are kept until something changes.
    cache: Cache,
    /// A new map has been sent to the cores in this turn, with the question of this number.
    map_round: Option<u64>,
    /// Replies that wait until all cores have the latest map.
    late: LateReplies,
    /// The slots that have keys at the start have been looked for.
    has_adopted: bool,
    /// Slots that other nodes have taken before that search has ended. Their keys are being deleted, so they are not adopted.
    lost_at_startup: Option<SlotSet>,
    /// The state of replication that the state machine was last told.
    seen: Observed,
    /// The kind of packet that is ignored on arrival (DEBUG DROP-CLUSTER-PACKET-FILTER).
    dropped_kind: Option<u16>,
    /// The packet by which a replica asks to take over. It waits until all cores have paused writes.
    handover: Option<(LinkId, Vec<u8>)>,
    /// Set while a shard hangs: nothing is sent and nothing is read.
    silence: Option<Silence>,
    migration: migration::Driver,
}

impl Bus {
    /// Whether the cluster is down, as far as this node can tell.
    pub(in crate::control) fn is_down(&self) -> bool {
        self.cluster.is_down()
    }

    /// The text of CLUSTER INFO.
    pub(in crate::control) fn info(&self) -> String {
        crate::cluster::render::info(&self.cluster)
    }
}

impl Control {
    /// Becomes a node of the cluster.
    pub(in crate::control) fn begin_bus(&mut self, boot: ClusterBoot) {
        let (now, seed) = (steady_ms(), sys::entropy());
        let port = bus_port(&self.config).unwrap_or_default();
        let settings = settings(&self.config, port);
        let mut cluster = match &boot.conf {
            Some(conf) => Cluster::restore(settings, seed, now, conf),
            None => Cluster::fresh(settings, seed, now),
        };
        cluster.configure_jobs(migration::limits(&self.config));
        let primary = cluster.me().primary.filter(|_| cluster.me().is_replica());
        let primary = primary.map(|key| cluster.nodes()[key].address);
        let seen = cluster.observed();
        let mut bus = Bus {
            cluster,
            file: boot.file,
            wires: HashMap::new(),
            pending: PendingOperations::default(),
            listeners: Vec::new(),
            port,
            broken: Vec::new(),
            counting: HashMap::new(),
            holding: HashMap::new(),
            next_count: 0,
            unacknowledged: Vec::new(),
            cache: Cache::default(),
            map_round: None,
            late: LateReplies::default(),
            has_adopted: false,
            lost_at_startup: Some(SlotSet::default()),
            seen,
            dropped_kind: None,
            handover: None,
            silence: None,
            migration: migration::Driver::default(),
        };
        for listener in boot.listeners {
            self.accept_links(&mut bus, listener);
        }
        self.bus = Some(Box::new(bus));
        match primary.filter(|address| !address.ip.is_empty()) {
            Some(primary) => {
                let port = primary.client_port(self.config.tls_replication);
                self.begin_as_replica(primary.ip.to_string(), port);
            }
            None => self.begin_as_primary(),
        }
        // The cores get the first map before they accept clients.
        self.with_bus(|control, bus| {
            let map = bus.cluster.shared_slot_map();
            control.ask_all(CoreAsk::TakeSlotMap(map), None);
        });
        self.bus_turn();
    }

    /// Runs `work` with the bus taken out of this core, so that it can use both.
    fn with_bus<R>(&mut self, work: impl FnOnce(&mut Control, &mut Bus) -> R) -> Option<R> {
        let mut bus = self.bus.take()?;
        let result = work(self, &mut bus);
        self.bus = Some(bus);
        Some(result)
    }

    /// Called ten times a second.
    pub(in crate::control) fn bus_cron(&mut self, now: i64) {
        if self.bus.is_none() {
            return;
        }
        self.merge_stream();
        self.adopt_keys();
        self.bound_late_replies(now);
        self.continue_slot_changes();
        self.with_bus(|control, bus| {
            control.observe_for(bus);
            bus.close_overflowing(control.config.cluster_link_sendbuf_limit, now);
            bus.cluster.tick(now);
            let links = &control.observatory.replication.cluster_links;
            links.store(bus.wires.len() as u32, Relaxed);
            control.count_wire_bytes(bus);
            bus.cache.clear();
        });
    }

    /// Tells the state machine the state of replication, if that has changed.
    fn observe_for(&mut self, bus: &mut Bus) {
        let is_loading = self.is_loading();
        let has_diverged = self.has_diverged();
        let lacks_data = is_loading || has_diverged || !self.has_primarys_data();
        let observed = Observed {
            // A replica that lacks data of its primary reports offset 0. Clients are then not sent to it, and in an
            // election replicas with data come first.
            repl_offset: match self.is_replica() && lacks_data {
                true => 0,
                false => self.replication.history.offset,
            },
            is_replicating: self.is_replica(),
            is_linked: self.is_linked(),
            is_loading,
            has_diverged,
            primary_seen_ms: self.primary_seen_ms(),
        };
        if observed != bus.seen {
            bus.seen = observed;
            bus.cache.clear_live();
            bus.cluster.observe(observed);
        }
    }

    /// Once the data are loaded: this node takes over slots that have keys here and no owner.
    fn adopt_keys(&mut self) {
        let is_loading = self.observatory.snapshots.loading.blocks_data();
        let waits = self.bus.as_ref().is_some_and(|bus| !bus.has_adopted);
        if is_loading || !waits {
            return;
        }
        self.with_bus(|control, bus| {
            bus.has_adopted = true;
            let what = asks::Wanted::Adopt(Box::default());
            control.count_keys(bus, CoreAsk::SlotsWithKeys, what, None, false);
        });
    }

    /// Ends a turn: saves nodes.conf if needed, then performs the actions of the state machine.
    pub(in crate::control) fn bus_turn(&mut self) {
        self.with_bus(|control, bus| {
            // The handover announces the final offset, so it waits for a merge that is behind.
            if bus.handover.is_some() && control.merge_stream() {
                control.continue_handover(bus);
            }
            for _ in 0..ROUNDS_MAX {
                let now = steady_ms();
                for link in std::mem::take(&mut bus.broken) {
                    bus.wires.remove(&link);
                    bus.cluster.link_closed(now, link);
                }
                control.observe_for(bus);
                control.observe_transfers(bus);
                let turn = bus.cluster.end_turn(now);
                let is_quiet = turn.save.is_none() && turn.actions.is_empty();
                if !is_quiet {
                    bus.cache.clear_live();
                }
                if let Some(save) = &turn.save {
                    bus.cache.clear();
                    if let Err(error) = bus.file.save(save) {
                        log::error!(
                            "Fatal: can't update cluster config file: {error}. Stopping, because votes and slot \
                             changes could be lost."
                        );
                        std::process::exit(EXIT_UNSAVED);
                    }
                }
                for action in turn.actions {
                    control.carry_out_action(bus, action);
                }
                if is_quiet && bus.broken.is_empty() {
                    break;
                }
            }
        });
    }

    fn count_wire_bytes(&self, bus: &Bus) {
        let bytes = &self.observatory.replication.cluster_link_bytes;
        bytes.store(bus.wire_bytes(), Relaxed);
    }

    fn carry_out_action(&mut self, bus: &mut Bus, action: Action) {
        match action {
            Action::OpenLink { link, ip, port } => self.open_wire(bus, link, &ip, port),
            Action::CloseLink(link) => bus.close_wire(link),
            Action::Send { link, packet } => self.send_on_wire(bus, link, packet),
            Action::Deliver {
                is_sharded,
                channel,
                message,
            } => self.tell_core(
                0,
                CoreMessage::BusDeliver(Box::new(BusMessage {
                    is_sharded,
                    channel: channel.into(),
                    message: message.into(),
                })),
            ),
            Action::Replicate {
                id,
                address,
                has_its_data,
            } => {
                let port = address.client_port(self.config.tls_replication);
                let host = address.ip.to_string();
                if !host.is_empty() && !self.is_following(&host, port) {
                    log::info!("Replicating node {id} at {host}:{port}");
                    self.follow(host, port, has_its_data);
                }
            }
            Action::StopReplicating => {
                // The change that makes this node a replica may still be under way, or wait for an earlier one.
                if self.will_be_replica() {
                    self.promote("this node is a primary of its cluster");
                }
            }
            Action::DropAllKeys => self.drop_all_keys(),
            Action::DropKeys(slots) => {
                if let Some(lost) = &mut bus.lost_at_startup {
                    *lost = lost.iter().chain(slots.iter()).collect();
                }
                self.trim_slots(slots, None);
            }
            Action::Migration(step) => self.carry_out_step(bus, *step),
            Action::PauseWrites { until_ms } => {
                self.bus_pause_until_ms = until_ms;
                self.spread_pause();
            }
            Action::ResumeWrites => {
                self.bus_pause_until_ms = 0;
                self.spread_pause();
            }
            Action::PublishMap(map) => {
                bus.cache.clear();
                let round = self.ask_all(CoreAsk::TakeSlotMap(map), None);
                bus.map_round = Some(round);
                bus.late.begin(round, steady_ms());
            }
            Action::Log(level, text) => log::log!(level, "{text}"),
        }
    }

    /// Sends a message to a data core.
    pub(in crate::control) fn tell_core(&mut self, core: usize, message: CoreMessage) {
        let core = self.links.core(core);
        core.mail(message);
        core.wake_by_event();
    }

    fn tell_cores(&mut self, message: impl Fn() -> CoreMessage) {
        for core in 0..self.links.shards() {
            self.tell_core(core, message());
        }
    }

    /// Applies a CONFIG SET to the bus. If it has changed the directory, nodes.conf is written there at once: without
    /// it a start from there would be a new node.
    pub(in crate::control) fn bus_configured(&mut self, has_moved: bool) {
        self.with_bus(|control, bus| {
            if has_moved {
                bus.cluster.save_config(steady_ms());
            }
            control.listen_for_links_anew(bus);
            bus.cluster
                .configure_jobs(migration::limits(&control.config));
            let settings = settings(&control.config, bus.port);
            if *bus.cluster.settings() != settings {
                bus.cluster.configure(steady_ms(), settings);
            }
            bus.cache.clear();
        });
    }

    /// A client here has published.
    pub(in crate::control) fn publish_on_bus(&mut self, message: &BusMessage) {
        self.with_bus(|_, bus| {
            let (channel, text) = (&message.channel, &message.message);
            bus.cluster.publish(message.is_sharded, channel, text);
        });
    }
}
