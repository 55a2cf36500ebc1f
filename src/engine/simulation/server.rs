//! The simulated server: real cores, with the driver in the place of the control core and the disks.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::allocator::Allocation;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sim_scheduler::{self, World};
use slotwise_shard::acl::Users;
use slotwise_shard::job::IS_FORCED;
use slotwise_shard::{ServerState, Shard};

use slotwise_dispatch::table;
use slotwise_foundation::config::{AppendFsync, Config};
use slotwise_shard::mesh::flow::{FlowEnd, Item, flows};
use slotwise_shard::mesh::message::{CoreMessage, SyncWaiter};
use slotwise_shard::mesh::{Links, Place};
use slotwise_store::persistence::aof::journal::{Committer, Sizes};
use slotwise_store::persistence::aof::log::Log;
use slotwise_store::persistence::loading::Load;

use slotwise_io::ring::Ring;
use slotwise_shard::pubsub::Tracking;
use slotwise_shard::replication::{Backlog, Merge};

use crate::{Core, CoreParts};
use slotwise_shard::transaction::SharedLinks;

use super::disk::{Disk, commands};
use super::history::History;
use super::{Verdict, one_in};

/// A running server.
pub(super) struct Server {
    pub world: Arc<World>,
    pub links: Arc<SharedLinks>,
    pub state: Arc<ServerState>,
    /// Number of segments that the merge has taken.
    merged: usize,
    pub disk: Disk,
    committer: RefCell<Committer>,
    config: Arc<Config>,
    flows: FlowEnd,
    backlog: Backlog,
    merge: Merge,
}

impl Server {
    /// The `snapshot-memory-limit`. It is never reached by itself, because the writer runs only after the scans.
    pub const SNAPSHOT_MEMORY_LIMIT: u64 = 1 << 30;

    pub fn start(seed: u64, mut config: Config, quantum: u64, has_replica: bool) -> Self {
        (config.save, config.auto_aof_rewrite_percentage) = (Vec::new(), 0);
        config.snapshot_memory_limit = Self::SNAPSHOT_MEMORY_LIMIT;
        config.activedefrag = false; // the heap of the test process is not part of the seed
        let (shards, config) = (config.shards as usize, Arc::new(config));
        let (count, users) = (
            table::commands().all().len(),
            Users::new(b"", table::catalog()),
        );
        let world = World::begin(seed, shards, quantum);
        let disk = Disk::new(world.clone(), Config::clone(&config));
        let now = slotwise_foundation::base::clock::unix_ms();
        let state = Arc::new(ServerState::new(shards, count, 16, now, String::new()));
        state.persistence.loading.begin_startup();
        if let Some(file) = slotwise_store::tier::Disk::configured(&config, shards).unwrap() {
            _ = state.persistence.tiers.disk.set(file);
        }
        let (links, users) = (Arc::new(Links::new(shards)), Arc::new(users));
        let (producers, flows) = flows(shards, links.stamps.clone());
        let (tracked_keys, mut producers) = (Arc::default(), producers.into_iter());
        for index in 0..shards {
            let mut shard = Box::new(Shard::new(index, shards, config.clone(), seed));
            shard.snapshots = state.persistence.clone();
            shard.scripts = state.scripts.clone();
            shard.pushes.tracking = Tracking::new(Arc::clone(&tracked_keys));
            if config.appendonly {
                shard.log = Some(Box::new(
                    Log::new(disk.create(), 0).numbered(&state.persistence.log.order),
                ));
                shard.effects.set_logged(true);
            }
            if has_replica {
                shard.flow = producers.next().map(Box::new);
                shard.effects.set_streamed(true);
            }
            let parts = CoreParts {
                shard,
                links: links.clone(),
                server: state.clone(),
                config: config.clone(),
                users: users.clone(),
                cpus: shards,
            };
            let is_forced = IS_FORCED.get();
            world.spawn(index, move || {
                IS_FORCED.set(is_forced);
                Core::new(parts, Ring::simulated()).run()
            });
        }
        let sizes = Sizes {
            segment: 16 << 10,
            growth: 0,
            block: 1024,
            bypass: 32 << 10,
        };
        let committer = Committer::new(
            state.persistence.clone(),
            Arc::new(disk.journal.clone()),
            sizes,
        );
        let woken = Arc::downgrade(&links);
        state.persistence.saves.set_wake(Arc::new(move |core| {
            woken
                .upgrade()
                .iter()
                .flat_map(|it| it.shard_cores().get(core))
                .for_each(|it| it.wake_by_event())
        }));
        let server = Server {
            committer: committer.into(),
            world,
            links,
            state,
            merged: 0,
            disk,
            config,
            flows,
            merge: Merge::default(),
            backlog: Backlog::new(1),
        };
        server.wait_until_idle();
        let status = &server.state.persistence;
        status.log.on.store(server.config.appendonly, Relaxed);
        status.log.complete.store(true, Relaxed);
        status.loading.end(Load::Startup);
        (0..shards).for_each(|core| server.mail(core, CoreMessage::LoadingChanged));
        server.wait_until_idle();
        server
    }

    pub fn syncs_always(&self) -> bool {
        self.config.appendonly && self.config.appendfsync == AppendFsync::Always
    }

    pub fn has_tiers(&self) -> bool {
        self.config.tier_stress
    }

    pub fn shards(&self) -> usize {
        self.links.shards()
    }

    /// Whether a client has exceeded its output limit, and was closed for that.
    pub fn may_close_clients(&self) -> bool {
        self.state
            .observatory
            .sum(|core| core.output_limit_closed.get())
            > 0
    }

    pub fn has_waiters_for_memory(&self) -> bool {
        self.links.allowance.free(usize::MAX) == 0
    }

    pub fn mail(&self, core: usize, message: CoreMessage) {
        self.links.core(core).mail(message);
        self.links.core(core).wake_by_event();
    }

    fn wait_until_idle(&self) {
        let is_idle =
            |state: &sim_scheduler::State| state.idle_until().is_some() || state.failure.is_some();
        while self.commit_journal() || !is_idle(&self.world.state()) {
            sim_scheduler::give_way(1000);
        }
    }

    /// Asks a core to pass its clients on to another one.
    pub fn move_clients(&self, random: &mut Random) {
        let shards = self.shards() as u64;
        let (from, to) = (random.below(shards) as usize, random.below(shards) as u16);
        if from != usize::from(to) {
            self.mail(from, CoreMessage::MoveClients { to, count: 4 });
        }
    }

    /// Starts a rewrite of the append-only files, unless one is running.
    pub fn begin_rewrite(&mut self) {
        let status = &self.state.persistence;
        if let Some(rewrite) = self.disk.begin_rewrite(status) {
            self.mail(0, CoreMessage::CutLogs(Box::new(rewrite)));
        }
    }

    /// Requests an epoch, as WAITAOF does.
    pub fn request_epoch(&self) {
        let waiter = SyncWaiter {
            core: 0,
            place: Place::NOWHERE,
            number: 0,
            blocks: true,
        };
        self.mail(0, CoreMessage::AwaitSync(Box::new(waiter)));
    }

    /// Commits the journal if a core has asked for that. Returns whether one has.
    pub fn commit_journal(&self) -> bool {
        let is_submitted = self.state.persistence.log.journal.is_submitted();
        if is_submitted {
            self.run_committer(Committer::commit);
        }
        is_submitted
    }

    /// Runs a step of the journal's thread, which frees memory of the cores.
    fn run_committer(&self, step: impl FnOnce(&mut Committer) -> std::io::Result<()>) {
        let balance = || {
            Allocation::of_this_thread()
                .balance()
                .wrapping_sub(self.disk.journal.memory())
        };
        let before = balance();
        step(&mut self.committer.borrow_mut()).expect("no write fails");
        self.world
            .background_bytes
            .fetch_add(balance().wrapping_sub(before), Relaxed);
    }

    /// Completes some of the running syncs. Returns whether there are any.
    pub fn advance_disks(&self, random: &mut Random) -> bool {
        let is_submitted = self.state.persistence.log.journal.is_submitted();
        if is_submitted && one_in(random, 4) {
            self.commit_journal();
            self.run_committer(|it| it.update_logs(true, one_in(random, 8)));
        }
        let state = &mut *self.world.state();
        let mut running = state
            .sockets
            .syncs
            .iter_mut()
            .filter(|sync| !sync.is_done)
            .peekable();
        let has_some = is_submitted || running.peek().is_some();
        if let Some(sync) = running.find(|_| one_in(random, 4)) {
            sync.is_done = true;
            let (file, actor) = (&mut state.sockets.files[sync.file], sync.actor);
            file.synced = file.synced.max(sync.length);
            state.wake(actor);
        }
        has_some
    }

    /// Merges what the shards have forwarded, as the control core does. Returns whether the stream has grown.
    pub fn merge_stream(&mut self, history: &mut History) -> Verdict<bool> {
        let (from, mut budget) = (self.backlog.next(), usize::MAX);
        self.flows.receive(&mut budget, |item| {
            if let Item::Segment(segment) = item {
                self.merged += 1;
                self.merge.append(segment, Some(&mut self.backlog));
            }
        });
        let stream = self.backlog.copy_from(from);
        self.backlog.trim(0, None);
        history.replicate(commands(&stream)?);
        Ok(!stream.is_empty())
    }

    /// The control core's work so far: inputs, queue lookups, bytes of the stream, and bytes copied into the backlog or out of it for
    /// one replica.
    pub fn merge_work(&self) -> [usize; 4] {
        let bytes = self.backlog.next() as usize - 1;
        [
            self.merged,
            self.flows.progress().lookups,
            bytes,
            self.backlog.copied,
        ]
    }

    /// Recovers what a crash at this moment would leave, and notes it in the history. The server goes on.
    pub fn crash(&self, random: &mut Random, history: &mut History) -> Verdict {
        if !self.config.appendonly {
            return Ok(());
        }
        let loses_power = one_in(random, 2);
        let commands = self.disk.recover(loses_power, random)?;
        match loses_power && !self.syncs_always() {
            true => history.roll_back(commands),
            false => history.recover(commands),
        }
        Ok(())
    }

    /// Checks that nothing is left of the clients, which have all disconnected, and that memory is within its limit.
    pub fn check_released(&self) -> Verdict {
        let sum =
            |of: fn(&slotwise_shard::observe::CoreCounters) -> u64| self.state.observatory.sum(of);
        let waiters = &self.links.waiters;
        let sockets = self.world.state().sockets.open() as u64;
        let left = [
            ("sockets", sockets),
            ("connections", sum(|core| core.connected.get())),
            ("blocked clients", sum(|core| core.blocked.get())),
            ("keys with waiters", sum(|core| core.blocking_keys.get())),
            ("watched keys", sum(|core| core.watched.get())),
            ("channels", sum(|core| core.pubsub_channels.get())),
            ("trackers", sum(|core| core.tracking_clients.get())),
            ("bytes to free", self.state.observatory.freeing.get().most),
            ("held bytes", self.state.observatory.client_held_bytes.get()),
            ("stalled bytes", self.state.observatory.stalled_bytes.get()),
            (
                "stalled clients",
                self.state.observatory.stalled_clients.get(),
            ),
            ("waiters for memory", self.has_waiters_for_memory().into()),
            (
                "waiters",
                (waiters.moving.load(Relaxed) + waiters.selecting.load(Relaxed)) as u64,
            ),
            (
                "open commits",
                u64::from(!self.links.commits.includes_all()),
            ),
        ];
        if let Some((what, count)) = left.into_iter().find(|(_, count)| *count > 0) {
            return Err(format!("{count} {what} are left"));
        }
        let (cached, limit) = (
            self.state.persistence.tiers.cached_bytes(),
            self.config.maxmemory,
        );
        let used = self
            .state
            .observatory
            .settled_memory()
            .saturating_sub(cached / 4 * 5);
        match limit > 0 && used > limit && sum(|core| core.evictable.get()) > 0 {
            true => Err(format!("{used} bytes are used, but keys could be evicted")),
            false => Ok(()),
        }
    }

    /// Stops the cores. Returns a hash of the schedule.
    pub fn stop(&self) -> u64 {
        let trace = self.world.state().trace;
        (0..self.shards()).for_each(|core| self.mail(core, CoreMessage::Stop));
        self.wait_until_idle();
        let state = self.world.state();
        assert!(state.have_cores_ended(), "{:?}", state.failure);
        trace
    }
}
