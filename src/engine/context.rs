//! What all parts of a core share: its identity, its ring and links, the server's published state, and its home shard.
//!
//! The parts (`Clients`, `Aof`, `Transactions` and so on) own their state and get the context as an argument. Nothing here calls them.

pub(crate) mod allowance;
mod counters;
mod restrictions;
mod shards;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_dispatch::admit::Restrictions;
use slotwise_dispatch::client::CoreView;
use slotwise_dispatch::table::{CommandTable, commands};
use slotwise_foundation::base::allocator::Allocation;
use slotwise_foundation::config::Config;
use slotwise_io::ring::Ring;
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::CoreLink;
use slotwise_shard::mesh::message::{CoreMessage, Role};
use slotwise_shard::replication::commit::Dependency;
use slotwise_shard::transaction::{SharedLinks, Transaction};
use slotwise_shard::{ServerState, Shard, ShardGuard, UnheldShard};
use slotwise_store::tier::Tiers;

use crate::background::Cron;
use crate::clients::monitor::MonitorQueue;
use crate::clock::Clock;
use crate::cluster::slots::Slots;
use crate::core::Core;
use crate::messages::{Mail, deregister};
use crate::output::commit_gates::CommitGates;
use crate::output::journal_gates::JournalGates;
use crate::output::round::Round;
use crate::replication::write_meter::WriteMeter;
use crate::request::pause::Pause;
use crate::transaction::pending::AllShardsTask;
use crate::transaction::script::Scripting;

pub(super) use slotwise_shard::held::{Held, begin_unit_on, find_shard, shard_for, shard_refs};

/// See the module documentation.
pub(crate) struct Context {
    pub index: usize,
    pub shards: usize,
    pub ring: Ring,
    pub links: Arc<SharedLinks>,
    pub server: Arc<ServerState>,
    /// The storage of cold values.
    pub tiers: Arc<Tiers>,
    /// Memory is above `maxmemory`, and demoting values will free some.
    pub awaits_demotion: bool,
    pub config: Arc<Config>,
    pub users: Arc<Users>,
    /// Counts the changes of the users and the slot map, after which a batch that resumes has to be checked again.
    pub admission_version: u64,
    /// Counts the changes of the configuration, role, pause or slot map. All cores get them in one order.
    pub settings_version: u64,
    /// The home shard has missed a change.
    pub is_home_stale: bool,
    pub table: &'static CommandTable,
    /// The server's clients in MONITOR mode: core and client ID.
    pub monitors: Arc<Vec<(u16, u64)>>,
    pub monitor_queue: MonitorQueue,
    pub role: Role,
    pub restrictions: Restrictions,
    pub write_meter: WriteMeter,
    pub pause: Pause,
    pub slots: Slots,
    /// The state of this server's standalone group.
    pub member: crate::replication::member::Member,
    pub scripting: Scripting,
    /// The home shard, unless it is parked, lent, reserved or in use.
    pub shard: Option<ShardGuard>,
    /// The home shard while it is reserved for a blocked client (`transaction/unblock.rs`).
    pub reserved_shard: Option<ShardGuard>,
    pub mail: Mail,
    pub clock: Clock,
    pub cron: Cron,
    pub round: Round,
    /// In lossless mode: what the replies of the running requests need, and the output that waits.
    pub dependency: Cell<Dependency>,
    pub commit_gates: CommitGates,
    pub journal_gates: JournalGates,
    /// Exclusive batches for which this core has brought the last shard, and which it therefore runs.
    pub gathered: Vec<Arc<Transaction>>,
    /// Tasks that start at the end of the turn.
    pub due_tasks: Vec<AllShardsTask>,
    /// In the simulator, which has no other threads: their jobs.
    pub simulated_jobs: std::collections::VecDeque<Box<dyn FnOnce() + Send>>,
    /// The keys that background work waits for.
    pub claims: Vec<super::claims::Claim>,
    /// Tasks that start when the load in progress has ended.
    pub tasks_after_loading: Vec<AllShardsTask>,
    /// The core must not sleep before its next turn.
    pub polls_again: bool,
    /// The last turn in which it has left work for another core.
    pub contact_turn: u64,
    pub stopping: bool,
    pub allowance: allowance::AllowanceView,
    /// `ulimit -v`.
    pub address_space: u64,
    pub allocation: Allocation,
    allocated_at_start: u64,
}

impl Context {
    /// The context of the calling thread, which has set up `ring`.
    pub fn new(
        shard: Box<Shard>,
        ring: Ring,
        links: Arc<SharedLinks>,
        server: Arc<ServerState>,
        users: Arc<Users>,
    ) -> Self {
        links.core(shard.index).set_wake(ring.wake_handle());
        let mut context = Context {
            index: shard.index,
            shards: links.shards(),
            ring,
            config: shard.config.clone(),
            users,
            admission_version: 0,
            settings_version: 0,
            is_home_stale: true,
            table: commands(),
            monitors: Arc::default(),
            monitor_queue: MonitorQueue::default(),
            role: Role::default(),
            restrictions: Restrictions::default(),
            write_meter: WriteMeter::new(None),
            pause: Pause::default(),
            slots: Slots::default(),
            member: Default::default(),
            scripting: Scripting::new(server.scripts.clone(), links.shards()),
            shard: Some((*shard).into()),
            reserved_shard: None,
            mail: Mail::default(),
            clock: Clock::new(),
            cron: Cron::default(),
            round: Round::default(),
            dependency: Cell::default(),
            commit_gates: CommitGates::new(),
            journal_gates: JournalGates::default(),
            gathered: Vec::new(),
            due_tasks: Vec::new(),
            simulated_jobs: Default::default(),
            claims: Vec::new(),
            tasks_after_loading: Vec::new(),
            polls_again: false,
            contact_turn: 0,
            stopping: false,
            allowance: Default::default(),
            address_space: slotwise_foundation::base::system::address_space_bytes(),
            allocation: Allocation::of_this_thread(),
            allocated_at_start: 0,
            links,
            tiers: server.persistence.tiers.clone(),
            awaits_demotion: false,
            server,
        };
        context.allowance.configure(&context.config, context.shards);
        context.role.is_replica = context.server.replication.is_replica.load(Relaxed);
        context.restrictions.loading = context.server.persistence.loading.blocks_data();
        context
    }

    /// Applies `Forget` or `RemoveWaiter` to a shard: now if it is the home shard, otherwise at the end of the iteration.
    pub fn deregister_on(&mut self, owner: usize, message: CoreMessage) {
        match &mut self.shard {
            _ if owner != self.index => self.mail.deregistrations.push((owner, message)),
            Some(shard) => deregister(shard, &message),
            None => self.mail.defer(message),
        }
    }

    /// This core as the others see it.
    #[inline]
    pub fn link(&self) -> &CoreLink<UnheldShard, Arc<Transaction>> {
        self.links.core(self.index)
    }

    /// Wakes another data core if it sleeps.
    pub fn wake(&mut self, core: usize) {
        self.contact_turn = self.clock.turn();
        let link = self.links.core(core);
        if link.sleep.must_be_woken()
            && let Some(handle) = link.wake_handle()
        {
            self.ring.wake(handle);
        }
    }

    /// A function with which any thread can send `message` to this core.
    pub fn callback(&self, message: CoreMessage) -> Box<dyn FnOnce() + Send> {
        let (links, home) = (self.links.clone(), self.index);
        Box::new(move || {
            links.core(home).mail(message);
            links.core(home).wake_by_event();
        })
    }

    /// Sends a message to a data core and wakes it.
    pub fn send(&mut self, core: usize, message: CoreMessage) {
        self.links.core(core).mail(message);
        self.wake(core);
    }

    /// Called by the last participant of a transaction: tells the core that continues it.
    pub fn on_complete(&mut self, transaction: Arc<Transaction>) {
        if transaction.runs_anywhere() {
            self.gathered.push(transaction);
        } else if transaction.home != self.index {
            self.send(transaction.home, CoreMessage::Complete);
        }
    }

    /// Sends a message to every other data core.
    pub fn send_to_others(&mut self, message: impl Fn() -> CoreMessage) {
        for core in 0..self.shards {
            if core != self.index {
                self.send(core, message());
            }
        }
    }

    /// Keeps the core from sleeping before its next turn, if `has_work`.
    #[inline]
    pub fn poll_again(&mut self, has_work: bool) {
        self.polls_again |= has_work;
    }

    /// Nanoseconds since the previous command ended.
    pub fn command_ns(&self) -> u64 {
        self.ns_since(self.clock.last())
    }

    /// Whether any client of the server is in MONITOR mode.
    #[inline]
    pub fn has_monitors(&self) -> bool {
        !self.monitors.is_empty()
    }

    /// Frees large buffers incrementally. Without the home shard they are freed at once, which is rare.
    pub fn free_texts(&mut self, texts: impl Iterator<Item = Vec<u8>>) {
        /// Freeing less is not worth publishing this core's memory.
        const LARGE_MIN: usize = 32 << 10;
        for text in texts.filter(|text| text.len() >= LARGE_MIN) {
            if let Some(shard) = &mut self.shard {
                shard.discard_string(text);
            }
            self.publish(); // other cores must not take it for data
        }
    }

    /// This core as the handlers of client commands see it; `now` is the time for them, in Unix milliseconds.
    pub fn view(&self, now: i64) -> CoreView<'_> {
        CoreView {
            index: self.index,
            shards: self.shards,
            now,
            steady_ms: self.clock.steady_ms(),
            config: &self.config,
            users: &self.users,
            server: &self.server,
            scripting: self.scripting.scripts(),
        }
    }

    /// Runs a task with all shards held, between two requests: at once if the shards can be borrowed, otherwise as a
    /// transaction. The task never sees an incomplete data set: it waits for the end of a load.
    pub fn begin_all_shards_task(&mut self, task: impl FnOnce(&mut Core, &mut Held) + 'static) {
        self.begin_task_despite_loading(|core, held| {
            if !core.cx.server.persistence.loading.blocks_data() {
                return task(core, held);
            }
            let retry = |core: &mut Core, _: &mut Held| core.cx.begin_all_shards_task(task);
            core.cx.tasks_after_loading.push(Box::new(retry));
        });
    }

    /// The same for tasks that are a part of a load, or that handle one themselves.
    pub fn begin_task_despite_loading(
        &mut self,
        task: impl FnOnce(&mut Core, &mut Held) + 'static,
    ) {
        self.due_tasks.push(Box::new(|core, held| {
            // A script that was aborted at shutdown may have left partial changes, which must not be saved.
            if !core.cx.server.persistence.stopping.load(Relaxed) {
                task(core, held);
            }
        }));
    }
}
