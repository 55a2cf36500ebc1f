//! The cluster bus: this core provides the sockets, the clock and nodes.conf, and does what the state machine
//! (`cluster/state/`) decides. It owns no keys, so neither commands nor the loading of data keep it from answering
//! other nodes.
//!
//! In a turn of the core, packets, the tick and commands go into the state machine. At the end of the turn the machine
//! returns what is to be done: nodes.conf is saved first, and only then are packets and replies sent. `links.rs` has
//! the connections, `asks.rs` the subcommands of CLUSTER, `file.rs` nodes.conf.
//!
//! - `cached.rs`: CLUSTER SLOTS, SHARDS and NODES, which clients ask for by the thousand when they connect again
//! - `departure.rs`: the handover at the start of a shutdown
//! - `final_snapshot.rs`: remembers that the snapshot is that of a clean shutdown
//! - `health.rs`: judges this node by the progress of its disk
//! - `held.rs`: the actions and replies that wait until nodes.conf is saved
//! - `login.rs`: which links may carry packets, and their login
//! - `lossless.rs`: the driver of lossless failover
//! - `raft_file.rs`: its file at startup and shutdown
//! - `position.rs`: the replication position that the files store
//! - `profile.rs`: what a group's member reports about its configuration and its users
//! - `progress.rs`: the position of a lossless node's data
//! - `writer.rs`: the thread that saves a state file
//! - `migration/`: atomic slot migration
//! - `maps.rs`: gives the cores a new slot map, and has clients told of new owners
//! - `measure.rs`: the load of this node and of its slots
//! - `rebalance.rs`: CLUSTER REBALANCE
//! - `resolver.rs`: looks up the host names of other nodes
//! - `setslot.rs`: CLUSTER SETSLOT, which replicas apply before their primary does
//! - `silence.rs`: cuts a node that cannot serve off from the bus
//! - `standalone.rs`: the driver of a standalone group
//! - `users.rs`: the links on which its members exchange their users

mod asks;
mod cached;
mod departure;
mod file;
mod final_snapshot;
mod health;
mod held;
mod links;
mod login;
mod lossless;
mod maps;
mod measure;
mod migration;
mod position;
mod profile;
mod progress;
mod raft_file;
mod rebalance;
mod resolver;
mod setslot;
mod silence;
mod standalone;
mod users;
mod writer;

use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use crate::cluster::migration::trim_slots;
use crate::context::Context;
use crate::discovery::DiscoveryBoot;
use crate::replication::Replication;
use slotwise_cluster::address::{ClientAddress, IpText};
use slotwise_cluster::lossless::file::DurableState;
use slotwise_cluster::nodes_conf::NodesConf;
use slotwise_cluster::slot_map::Endpoint;
use slotwise_cluster::{Action, Cluster, LinkId, NodeFlags, Observed, Settings, SlotSet};
use slotwise_dispatch::distributed;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::slot::SLOTS;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::{BUS_PORT_OFFSET, Config, EndpointType, RebalanceMode};
use slotwise_shard::mesh::message::{BusMessage, CoreAsk, CoreMessage};
use slotwise_shard::observe::ClusterView;
use slotwise_shard::replication::Replid;
use slotwise_shard::replication::handshake::ExpectedNode;
use slotwise_store::persistence::aof::set::boot_id;
use slotwise_store::persistence::loading::StartupData;

use super::listen::{Listener, listen_bus};
use asks::{Counting, Holding};
use cached::Cache;
pub(super) use departure::Departure;
use file::LockedFile;
use held::Saves;
use links::{PendingOperations, Wire};
pub use login::bus_login_obstacle;
use maps::LateReplies;
pub use raft_file::{FinalState, withdraw_proof};
use setslot::Unacknowledged;
pub(super) use setslot::is_setslot;
use silence::Silence;
pub(super) use users::Arrival;
use writer::FileWriter;

/// Turns of the state machine in one turn of the core at most: an action may fail at once, which the machine has to handle.
const ROUNDS_MAX: usize = 8;

/// What a node of a cluster has before it starts: its file, locked and read, and its sockets.
pub struct ClusterBoot {
    file: LockedFile,
    conf: Option<NodesConf>,
    lossless: Option<DurableState>,
    has_final_snapshot: bool,
    boot_id: String,
    listeners: Vec<Listener>,
    discovery: Option<DiscoveryBoot>,
}

impl ClusterBoot {
    /// Reads nodes.conf and listens on the bus's port; the error says why the server cannot start.
    /// In a group that has been founded, it removes `replicaof` from the configuration.
    pub fn new(config: &mut Config) -> Result<Self, String> {
        if config.replicaof.is_some() && !config.is_group() {
            return Err("replicaof directive not allowed in cluster mode".to_owned());
        }
        let port = bus_port(config).ok_or(
            "The port is too high for cluster mode or a group: the bus listens on the port plus 10000. Choose a port of at most \
             55535, or set 'cluster-port'.",
        )?;
        let path = PathBuf::from(&config.cluster_config_file);
        let (file, text) = LockedFile::open(&path)?;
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
        let lossless = raft_file::load(config)?;
        let lines = || conf.iter().flat_map(|conf| &conf.nodes);
        if config.is_group() && lines().any(|line| (1..SLOTS).contains(&line.slots.len())) {
            return Err(format!(
                "{} belongs to a cluster whose slots are divided, so this node has only part of the data. Start it with \
                 'cluster-enabled yes', or give the member of the group a directory of its own.",
                path.display()
            ));
        }
        let is_founded = lines().any(|line| !line.slots.is_empty() || line.primary.is_some());
        if is_founded && config.replicaof.is_some() {
            log::warn!("Ignoring 'replicaof': the group has formed, and chooses its primary.");
            *config = config.with_primary(None);
        }
        let discovery = config.is_group().then(|| DiscoveryBoot::new(config));
        Ok(ClusterBoot {
            file,
            conf,
            lossless,
            has_final_snapshot: final_snapshot::take(config),
            boot_id: boot_id(),
            listeners,
            discovery: discovery.transpose()?,
        })
    }

    /// Whether this node starts as a replica: it was one when its file was written, and knows the address of its primary.
    pub fn is_replica(&self) -> bool {
        let lines = || self.conf.iter().flat_map(|conf| &conf.nodes);
        let own = lines().find(|line| line.flags.has(NodeFlags::MYSELF));
        let primary = own
            .filter(|line| line.flags.has(NodeFlags::REPLICA))
            .and_then(|line| line.primary);
        lines().any(|line| Some(line.id) == primary && !line.address.ip.is_empty())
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
fn settings(config: &Config, bus_port: u16, sentinel_port: u16) -> Settings {
    let or = |announced: u16, real: u16| if announced == 0 { real } else { announced };
    Settings {
        node_timeout_ms: config.cluster_node_timeout_ms,
        manual_failover_timeout_ms: config.cluster_manual_failover_timeout_ms,
        ping_interval_ms: config.cluster_ping_interval_ms,
        replica_validity_factor: config.cluster_replica_validity_factor,
        repl_ping_period_s: config.repl_ping_replica_period_s.into(),
        migration_barrier: config.cluster_migration_barrier,
        allow_replica_migration: config.cluster_allow_replica_migration || config.is_group(),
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
        zone: config.availability_zone.clone(),
        lossless: config.wants_lossless(),
        lossless_timeout_ms: config.cluster_lossless_timeout_ms,
        replicas_min: match config.min_replicas_max_lag {
            0 => 0,
            _ => config.min_replicas_to_write as usize,
        },
        rebalance: match config.is_group() {
            true => RebalanceMode::Off,
            false => config.cluster_rebalance,
        },
        rebalance_interval_ms: config.cluster_rebalance_interval_ms,
        rebalance_cpu_threshold: config.cluster_rebalance_cpu_threshold as u8,
        has_dashboard: config.http_port != 0,
        tls: config.tls_cluster,
        group: standalone::settings(config, sentinel_port),
    }
}

/// This node's part in its cluster, with its links.
pub(crate) struct Bus {
    cluster: Cluster,
    saves: Saves,
    wires: HashMap<LinkId, Wire>,
    logins: login::Logins,
    users: users::Driver,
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
    /// Set while this node has to appear failed: nothing is sent and nothing is read.
    silence: Option<Silence>,
    disk: health::DiskMonitor,
    migration: migration::Driver,
    lossless: lossless::Driver,
    progress: progress::Progress,
    positions: position::Positions,
    /// Startup loads the snapshot of a clean shutdown.
    has_final_snapshot: bool,
    meter: measure::Meter,
    users_digest: profile::UsersDigest,
    resolver: resolver::Resolver,
    /// Only in a standalone group.
    standalone: Option<standalone::Driver>,
}

impl Bus {
    /// Whether the cluster is down, as far as this node can tell.
    pub fn is_down(&self) -> bool {
        self.cluster.is_down()
    }

    /// The text of CLUSTER INFO.
    pub fn info(&self, replication: &Replication) -> String {
        let mut text = slotwise_cluster::render::info(&self.cluster);
        if self.cluster.is_lossless() {
            lossless::write_commit_stats(&mut text, replication);
        }
        text
    }

    /// A snapshot for the dashboard and the metrics.
    pub fn view(&self, now_ms: i64) -> ClusterView {
        ClusterView::of(&self.cluster, now_ms)
    }

    /// Becomes a node of the cluster.
    pub fn new(cx: &mut Context, replication: &mut Replication, boot: ClusterBoot) -> Self {
        let (now, seed) = (steady_ms(), sys::entropy());
        let port = bus_port(&cx.config).unwrap_or_default();
        let settings = settings(
            &cx.config,
            port,
            cx.config.sentinel_port().unwrap_or_default(),
        );
        let mut cluster = match &boot.conf {
            Some(conf) => Cluster::restore(settings, seed, now, conf),
            None => Cluster::fresh(settings, seed, now),
        };
        if cx.config.cluster_enabled {
            cluster.announce_query_secret(distributed::secret());
        }
        cluster.with_jobs(steady_ms(), |jobs, _| {
            jobs.configure(migration::limits(&cx.config))
        });
        let primary = cluster.me().primary.filter(|_| cluster.me().is_replica());
        let primary = primary.map(|key| cluster.nodes()[key].address);
        cluster.with_lossless(|it, cx| it.start(cx, boot.lossless));
        let progress = progress::Progress::new(&cx.config, &boot.boot_id);
        cluster.with_lossless(|it, _| it.restore_position(progress.loaded()));
        let seen = cluster.observed();
        let waker = cx.waker.clone();
        let writer = FileWriter::start("nodes-conf", boot.file, move || waker.wake());
        let mut bus = Bus {
            cluster,
            saves: Saves::new(writer),
            wires: HashMap::new(),
            logins: login::Logins::default(),
            users: users::Driver::default(),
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
            has_adopted: cx.config.is_group(), // a member takes all slots or none
            lost_at_startup: Some(SlotSet::default()),
            seen,
            dropped_kind: None,
            handover: None,
            silence: None,
            disk: health::DiskMonitor::default(),
            migration: migration::Driver::default(),
            progress,
            positions: position::Positions::default(),
            has_final_snapshot: boot.has_final_snapshot,
            lossless: lossless::Driver::new(boot.boot_id),
            meter: measure::Meter::new(cx),
            users_digest: profile::UsersDigest::default(),
            resolver: resolver::Resolver::new(),
            standalone: (boot.discovery).map(|it| standalone::Driver::new(it.start(cx))),
        };
        login::log_requirements(cx);
        for listener in boot.listeners {
            bus.accept_links(cx, listener);
        }

        if let Some(primary) = primary.filter(|address| !address.ip.is_empty()) {
            let port = primary.client_port(cx.config.tls_replication);
            replication
                .upstream
                .begin_as_replica(cx, primary.ip.to_string(), port);
        }
        // The cores get the first map before they accept clients.
        cx.ask_all(CoreAsk::TakeSlotMap(bus.cluster.shared_slot_map()), None);
        bus.end_turn(cx, replication);
        bus.flush();
        bus.release_saved(cx, replication);
        bus.observe_profile(cx);
        bus.publish_group(cx);
        bus
    }

    /// Called ten times a second.
    pub fn cron(&mut self, cx: &mut Context, replication: &mut Replication, now: i64) {
        replication.merge_stream(cx);
        self.adopt_keys(cx);
        self.bound_late_replies(cx, now);
        self.continue_slot_changes(cx, replication);
        self.observe_for(cx, replication);
        self.observe_resources(cx, replication, now);
        self.positions
            .tick(cx, &self.cluster, self.progress.worker());
        self.observe_group(cx, now);
        self.observe_profile(cx);
        self.search_silent_peers(now);
        self.close_unauthenticated(cx, now);
        self.close_overflowing(cx.config.cluster_link_sendbuf_limit, now);
        // Pings that are held cannot be answered, so a tick would blame other nodes for this node's disk.
        if !self.saves.is_stalled() {
            self.cluster.tick(now);
        }
        let links = &cx.server.replication.cluster_links;
        links.store(self.wires.len() as u32, Relaxed);
        self.count_wire_bytes(cx);
        self.cache.clear();
    }

    /// Tells the state machine the state of replication, if that has changed.
    fn observe_for(&mut self, cx: &mut Context, replication: &mut Replication) {
        // Read first: if the load ends in between, a replica must not appear to have finished it without data.
        let startup = match cx.server.persistence.startup_data() {
            StartupData::UpTo(_) if self.has_final_snapshot => StartupData::Complete,
            startup => startup,
        };
        self.positions
            .update(cx, replication, &self.cluster, startup);
        let is_loading = replication.upstream.is_loading(cx);
        let has_diverged = cx.has_diverged();
        let lacks_data = is_loading
            || has_diverged
            || !replication.upstream.has_primary_data(cx)
            || self.positions.is_leftover(cx, &self.cluster);
        let position = self.positions.last();
        let is_known = !(replication.upstream.is_replica() && lacks_data);
        let observed = Observed {
            // A replica that lacks data of its primary reports offset 0. Clients are then not sent to it, and in an
            // election replicas with data come first.
            repl_offset: match is_known {
                true => replication.stream.history.offset,
                false => 0,
            },
            history_date: (position.id.filter(|_| is_known))
                .and_then(|id| Replid::parse(&id)?.date()),
            is_replicating: replication.upstream.is_replica(),
            is_linked: replication.upstream.is_linked(),
            is_loading,
            has_diverged,
            has_data: !lacks_data,
            startup,
            // Before a role change, the time refers to the old primary.
            primary_seen_ms: replication
                .upstream
                .primary_seen_ms()
                .filter(|_| !self.saves.holds_role_change()),
        };
        self.cluster
            .observe_exit(cx.is_in_final_save || cx.is_lingering || cx.stopping);
        if observed != self.seen {
            self.seen = observed;
            self.cache.clear_live();
            self.cluster.observe(observed);
        }
    }

    /// Once the data are loaded: this node takes over slots that have keys here and no owner.
    fn adopt_keys(&mut self, cx: &mut Context) {
        let is_loading = cx.server.persistence.loading.blocks_data();
        if is_loading
            || self.has_adopted
            || self
                .cluster
                .lossless()
                .awaits_confirmation(self.cluster.members())
        {
            return;
        }
        self.has_adopted = true;
        let what = asks::Wanted::Adopt(Box::default());
        self.count_keys(cx, CoreAsk::SlotsWithKeys, what, None, false);
    }

    /// Ends a turn: submits nodes.conf if it has changed, and performs the actions whose saves are complete.
    pub fn end_turn(&mut self, cx: &mut Context, replication: &mut Replication) {
        self.release_saved(cx, replication);
        self.serve_failover_requests();
        // The handover announces the final offset, so it waits for held actions and for a merge that is behind. In lossless
        // mode it also waits for the commit, since the demotion closes connections with uncommitted replies.
        if self.handover.is_some()
            && !self.saves.is_holding()
            && replication.merge_stream(cx)
            && replication.is_committed(replication.stream.offset_of_changes())
        {
            self.continue_handover(cx, replication);
        }
        for _ in 0..ROUNDS_MAX {
            let now = steady_ms();
            let broken = std::mem::take(&mut self.broken);
            for link in &broken {
                self.wires.remove(link);
                self.cluster.link_closed(now, *link);
            }
            // Clients ask for the primary as soon as their own connection breaks.
            if !broken.is_empty() {
                self.publish_group(cx);
            }
            self.observe_for(cx, replication);
            self.observe_transfers(replication);
            self.migration.publish_buffers(cx);
            self.drive_lossless(cx, replication, now);
            let turn = self.cluster.end_turn(now);
            self.share_node_ids(cx, replication);
            // After yielding, the role changes only once nodes.conf is saved.
            let is_demoting = self.cluster.me().is_replica() && !replication.upstream.is_replica();
            cx.may_be_stale = self.cluster.may_be_stale() || cx.may_be_stale && is_demoting;
            let mut is_quiet = turn.save.is_none() && turn.actions.is_empty();
            if let Some(save) = turn.save {
                self.cache.clear();
                self.saves.submit(save);
            }
            for action in turn.actions {
                match action {
                    Action::SendNow { .. } | Action::SaveLossless(_) | Action::SetPolicy(_) => {
                        self.perform(cx, replication, action)
                    }
                    _ => self.queue_action(action),
                }
            }
            self.answer_from_record(cx);
            is_quiet &= !self.release_saved(cx, replication);
            if !is_quiet {
                self.cache.clear_live();
            } else if self.broken.is_empty() {
                break;
            }
        }
        self.publish_in_sync_changes(cx);
    }

    /// Gives replication the IDs by which a replica recognizes its primary.
    fn share_node_ids(&self, cx: &Context, replication: &mut Replication) {
        cx.server.replication.set_node_id(self.cluster.my_id());
        if let Some(key) = self.cluster.me().primary {
            replication.upstream.node = Some(ExpectedNode {
                id: self.cluster.nodes()[key].id,
                is_on_bus: self.cluster.members().has_answered(key),
            });
        }
    }

    fn count_wire_bytes(&self, cx: &Context) {
        let bytes = &cx.server.replication.cluster_link_bytes;
        bytes.store(self.wire_bytes(), Relaxed);
    }

    fn perform(&mut self, cx: &mut Context, replication: &mut Replication, action: Action) {
        match action {
            Action::OpenLink { link, ip, port } => self.open_wire(cx, link, &ip, port),
            Action::CloseLink(link) => self.close_wire(link),
            Action::Send { link, packet } | Action::SendNow { link, packet } => {
                self.send_on_wire(cx, link, packet)
            }
            Action::SaveLossless(bytes) => self.lossless.save(cx, bytes),
            Action::SetPolicy(policy) => {
                self.lossless.set_policy(cx, replication, *policy);
                self.publish_lease(cx);
            }
            Action::Deliver {
                is_sharded,
                channel,
                message,
            } => cx.tell_core(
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
                let port = address.client_port(cx.config.tls_replication);
                let host = address.ip.to_string();
                if !host.is_empty() && !replication.upstream.is_following(&host, port) {
                    log::info!("Replicating node {id} at {host}:{port}");
                    replication.follow(cx, host, port, has_its_data);
                }
            }
            Action::StopReplicating => {
                // The change that makes this node a replica may still be under way, or wait for an earlier one.
                if replication.upstream.will_be_replica() {
                    replication.promote(cx, "this node is a primary of its cluster");
                }
            }
            Action::DropAllKeys => replication.drop_all_keys(cx),
            Action::DropSharedCatalog => cx.tell_core(0, CoreMessage::DropSharedCatalog),
            Action::DropKeys(_) if cx.config.is_group() => {} // a full sync replaces them
            Action::DropKeys(slots) => trim_slots(cx, slots, None),
            Action::Migration(step) => self.perform_step(cx, replication, *step),
            Action::PauseWrites { until_ms } => {
                cx.bus_pause_until_ms = until_ms;
                cx.spread_pause();
            }
            Action::ResumeWrites if self.handover.is_some() => {} // the next handover needs the pause
            Action::ResumeWrites => {
                cx.bus_pause_until_ms = 0;
                cx.spread_pause();
            }
            Action::PublishMap(map) => {
                self.publish_map(cx, map);
                self.publish_group(cx);
            }
            Action::MeasureSlots => self.meter.begin_sweep(cx),
            Action::Log(level, text) => log::log!(level, "{text}"),
        }
    }

    /// Applies a CONFIG SET to the bus. If it has changed the directory, nodes.conf is written there at once: without
    /// it a start from there would be a new node. Returns whether the reply must wait for `commit`.
    pub fn reconfigure(&mut self, cx: &mut Context, has_moved: bool) -> bool {
        if has_moved {
            self.cluster.save_config(steady_ms());
        }
        self.rebind(cx);
        self.cluster.with_jobs(steady_ms(), |jobs, _| {
            jobs.configure(migration::limits(&cx.config))
        });
        let sentinel_port = self.cluster.group().map_or(0, |it| it.sentinel_port);
        let settings = settings(&cx.config, self.port, sentinel_port);
        let differs = *self.cluster.settings() != settings;
        if differs {
            self.cluster.configure(steady_ms(), settings);
        }
        self.observe_profile(cx);
        self.publish_group(cx);
        self.cache.clear();
        has_moved || differs
    }

    /// A client here has published.
    pub fn publish(&mut self, message: &BusMessage) {
        let (channel, text) = (&message.channel, &message.message);
        self.cluster.publish(message.is_sharded, channel, text);
    }
}
