//! Describes parsed requests to the planner (`transaction/plan.rs`), and prepares the path that it chooses.

use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use crate::base::slot::shard_of;
use crate::command::client::Client;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::command::transactions::is_exec;
use crate::config::PipelineOrder;
use crate::net::Connection;
use crate::resp::request::Args;
use crate::transaction::Owners;
use crate::transaction::plan::{self, Kind, Plan, Situation};

use crate::engine::clients::permissions::may_still_run;
use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::request::parse::{Item, LOOKAHEAD};
use crate::engine::transaction::pending::ShardsTask;
use crate::engine::transaction::script::first_shards;

/// How the requests of the current run are executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Path {
    /// One by one. A request for another shard makes the connection wait.
    #[default]
    Direct,
    /// Plain requests: those for the home shard run at once, the others join the batch.
    Mixed,
    /// All join the batch.
    Batch {
        /// They make the batch ordered.
        is_ordered: bool,
    },
}

/// Parsed requests of one connection, as the planner sees them.
struct Window<'a> {
    core: &'a Core,
    client: &'a Client,
    all: &'a Args<'a>,
    items: &'a [Item],
    kinds: SmallVec<[Kind; LOOKAHEAD]>,
    roles: SmallVec<[Role; LOOKAHEAD]>,
    /// The union of the flags of all commands that run.
    flags: Flags,
}

/// What happens to a request when its turn comes.
#[derive(Clone, Copy)]
enum Role {
    /// It is refused, or only queued.
    Inert,
    Runs(&'static Registered),
    /// It is an EXEC, whose MULTI has this index; `None` if that came before the window.
    Exec(Option<usize>),
}

impl<'a> Window<'a> {
    fn new(core: &'a Core, client: &'a Client, all: &'a Args<'a>, items: &'a [Item]) -> Self {
        let mut window = Window {
            core,
            client,
            all,
            items,
            kinds: SmallVec::new(),
            roles: SmallVec::new(),
            flags: Flags::NONE,
        };
        let mut multi = client.multi.as_ref().map(|_| None);
        for (index, item) in items.iter().enumerate() {
            let (kind, role) = match (window.command(item), multi) {
                (None, _) => (Kind::Plain, Role::Inert),
                (Some(command), Some(_)) if !command.spec.flags.has(Flags::IMMEDIATE) => {
                    (Kind::Ordered, Role::Inert)
                }
                (Some(command), Some(from)) if is_exec(command) => {
                    multi = None;
                    (window.kind_of_exec(from, index), Role::Exec(from))
                }
                (Some(command), Some(_)) => {
                    if matches!(command.spec.name, "DISCARD" | "RESET") {
                        multi = None;
                    }
                    (Kind::Alone, Role::Runs(command))
                }
                (Some(command), None) => {
                    if command.spec.flags.has(Flags::IMMEDIATE) && command.spec.name == "MULTI" {
                        multi = Some(Some(index));
                    }
                    window.flags = window.flags.and(command.spec.flags);
                    (
                        window.kind_of(command, &item.args(all)),
                        Role::Runs(command),
                    )
                }
            };
            window.kinds.push(kind);
            window.roles.push(role);
        }
        if !may_batch(&core.cx, client) {
            window.kinds.fill(Kind::Alone);
        }
        window
    }

    /// The command of a well-formed request.
    #[inline]
    fn command(&self, item: &Item) -> Option<&'static Registered> {
        let args = item.args(self.all);
        let command = match item.command? {
            container if !container.subcommands.is_empty() => self.core.cx.table.resolve(&args)?,
            command => command,
        };
        command.spec.arity.accepts(args.len()).then_some(command)
    }

    #[inline]
    fn kind_of(&self, command: &'static Registered, args: &Args<'_>) -> Kind {
        let (core, flags) = (self.core, command.spec.flags);
        let is_on_one_shard = || core.cx.owners_of(command, args).len() == 1;
        let joins = match command.spec.run {
            Run::Shard(_)
                if command.plain && core.cx.config.pipeline_order == PipelineOrder::Relaxed =>
            {
                return Kind::Plain;
            }
            Run::Shard(_) => true,
            Run::Keys { step, .. } => {
                (args.len() - 1).is_multiple_of(step.into()) && !args.has_long()
            }
            Run::Reach { everything, .. } if everything(args) => false,
            Run::Plan(_) | Run::Reach { .. } => !flags.has(Flags::BLOCKING) && is_on_one_shard(),
            Run::Script { source, .. } => {
                let client = self.client;
                client.authenticated
                    && !(client.primary || client.wants_debugger)
                    && (matches!(args.get(2), b"0")
                        || args.get(2) == b"1" && args.len() > 3
                        || is_on_one_shard())
                    && core
                        .cx
                        .scripting
                        .scripts()
                        .known(source, args)
                        .is_some_and(|it| it.is_confined)
            }
            Run::Client(_) => flags.has(Flags::BATCHABLE),
            _ => false,
        };
        if joins { Kind::Ordered } else { Kind::Alone }
    }

    /// The commands of the EXEC at index `exec`.
    fn queued(
        &self,
        multi: Option<usize>,
        exec: usize,
    ) -> impl Iterator<Item = (&'static Registered, Args<'a>)> {
        let (client, all) = (self.client, self.all);
        let earlier = client.multi.iter().filter(move |_| multi.is_none());
        let earlier = earlier.flat_map(|multi| &multi.queue);
        let earlier = earlier.map(|queued| (queued.command, queued.args.args(all.caller)));
        let items = self.items[multi.map_or(0, |multi| multi + 1)..exec].iter();
        earlier.chain(items.filter_map(move |item| Some((self.command(item)?, item.args(all)))))
    }

    fn kind_of_exec(&mut self, multi: Option<usize>, exec: usize) -> Kind {
        let (mut flags, mut joins, mut count) = (Flags::NONE, true, 0);
        for (command, args) in self.queued(multi, exec) {
            flags = flags.and(command.spec.flags);
            joins = joins
                && !matches!(command.spec.run, Run::Client(_))
                && self.kind_of(command, &args) != Kind::Alone;
            count += 1;
        }
        self.flags = self.flags.and(flags);
        // Only an EXEC on one shard can be refused where it runs: for a broken watch, or for memory that the batch has used up.
        let is_refusable = self.client.watching.is_some()
            || self.core.memory.is_limited() && flags.any(Flags::EXPANDS.and(Flags::MAY_REPLICATE));
        let earlier = self.client.multi.as_ref().filter(|_| multi.is_none());
        let joins = joins
            && count > 0
            && earlier.is_none_or(|earlier| may_still_run(self.client, &earlier.queue))
            && (!is_refusable || self.owners_of_exec(multi, exec).len() == 1);
        if joins { Kind::Ordered } else { Kind::Alone }
    }

    fn owners_of_exec(&self, multi: Option<usize>, exec: usize) -> Owners {
        let mut owners = Owners::new();
        for (command, args) in self.queued(multi, exec) {
            match command.spec.run {
                Run::Script { .. } if self.kind_of(command, &args) == Kind::Alone => {
                    return self.core.cx.everyone().into();
                }
                _ => plan::merge(&mut owners, &shards_of(&self.core.cx, command, &args)),
            }
        }
        for (_, key) in self.client.watching.iter().flat_map(|it| &it.keys) {
            self.core.cx.add_owner(&mut owners, key);
        }
        owners
    }

    fn owners(&self, index: usize) -> Owners {
        let item = &self.items[index];
        match self.roles[index] {
            Role::Inert => Owners::new(),
            Role::Runs(command) if command.parent.is_none() && command.has_one_key() => {
                Owners::from_slice(&[shard_of(item.slot, self.core.cx.shards) as u16])
            }
            Role::Runs(command) => shards_of(&self.core.cx, command, &item.args(self.all)),
            Role::Exec(multi) => self.owners_of_exec(multi, index),
        }
    }

    /// Whether the fragments of an ordered batch may run in parallel without a client noticing their order.
    fn may_split(&self) -> bool {
        let core = self.core;
        let waiters = &core.cx.links.waiters;
        let may_wake = self.flags.any(Flags::WAKES.and(Flags::MAY_REPLICATE));
        let has_listeners = || match &core.cx.shard {
            Some(shard) => shard.news.is_attentive(),
            None => {
                core.cx.config.notify_keyspace_events != 0
                    || core.cx.observatory.sum(|it| it.tracking_clients.get()) > 0
            }
        };
        self.client.tracking.is_none()
            && !core.cx.gates.notes_reads
            && waiters.moving.load(Relaxed) == 0
            && !(may_wake && waiters.selecting.load(Relaxed) > 0)
            && !(self.flags.any(Flags::CHANGES) && has_listeners())
    }
}

impl Core {
    /// Chooses the path for the first of these requests, whose arguments are `all`. Returns how many take it, or `None` if the
    /// connection has to wait.
    #[inline]
    pub(crate) fn plan(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
    ) -> Option<usize> {
        let is_home_ready =
            self.cx.shard.is_some() && self.cx.link().has_passed(connection.barrier);
        let is_plain = |item: &Item| item.command.is_some_and(|command| command.plain);
        let is_usual = items.iter().all(is_plain)
            && connection.client.multi.is_none()
            && may_batch(&self.cx, &connection.client)
            && self.cx.config.pipeline_order == PipelineOrder::Relaxed
            && !self.transactions.keeps_shards()
            && !(connection.unlogged.is_ordered && self.aof.awaits_disk(&self.cx, connection));
        self.reading.remote = None;
        if !is_usual {
            return self.plan_in_full(connection, all, items, is_home_ready);
        }
        self.reading.path = batch_path(&self.cx, connection, false, is_home_ready);
        if connection.batch.is_none() {
            let mut owners = items.iter().map(|it| shard_of(it.slot, self.cx.shards));
            self.reading.remote = owners.find(|owner| *owner != self.cx.index);
        }
        Some(items.len())
    }

    #[inline(never)]
    fn plan_in_full(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
        is_home_ready: bool,
    ) -> Option<usize> {
        let has_batch = connection.batch.is_some();
        self.reading.path = Path::Direct;
        if let Some(count) = self.transactions.begin_run() {
            return Some(count.min(items.len()));
        }
        if self.cx.refuses_most() && !connection.client.primary {
            return (!has_batch).then_some(items.len());
        }
        let window = Window::new(self, &connection.client, all, items);
        let situation = Situation {
            home: self.cx.index as u16,
            is_home_ready,
            has_batch,
            may_split: window.may_split(),
            may_acquire: !connection.client.primary,
            is_logged: self.cx.config.appendonly,
        };
        let plan = plan::plan(&window.kinds, situation, |index| window.owners(index));
        let is_local = |count| {
            (0..count).all(|index| window.owners(index).iter().all(|it| *it == situation.home))
        };
        // The home shard's log keeps the order of its own writes.
        let stays_in_one_log = || {
            matches!(plan, Plan::Direct(count) if is_local(count))
                && connection.unlogged.exclusive_round != self.cx.round.number()
        };
        let awaits_disk = self.aof.awaits_disk(&self.cx, connection) && !stays_in_one_log();
        let needs_home = !is_home_ready
            && matches!((&plan, window.roles[0]), (Plan::Direct(_), Role::Runs(command))
                if needs_home_shard(&self.cx, command, &items[0].args(all)));
        drop(window);
        match plan {
            Plan::Flush => None,
            _ if awaits_disk => {
                self.reading.waits = !has_batch;
                None
            }
            _ if needs_home => {
                connection.needs_shard = true;
                None
            }
            Plan::Direct(count) => Some(count),
            Plan::Batch { count, is_ordered } => {
                self.reading.path = batch_path(&self.cx, connection, is_ordered, is_home_ready);
                Some(count)
            }
            Plan::Exclusive(shards) => self
                .acquire(connection, &shards, items.len())
                .then_some(items.len()),
        }
    }

    /// Gets these shards for the next `count` requests. False if the connection has to wait for them.
    fn acquire(&mut self, connection: &mut Connection, shards: &[u16], count: usize) -> bool {
        if self.transactions.pin_if_kept(&self.cx, shards) {
            return true;
        }
        self.release_kept_shards();
        self.aof.flush_earlier_writes(&mut self.cx, connection);
        if let Some(held) = self.borrow_all(shards) {
            self.cx.counters().transactions.add(1);
            self.keep_shards(held, u64::MAX, false);
            self.transactions.pin();
            return true;
        }
        let task = ShardsTask::Input(count);
        self.transactions
            .enqueue(&self.cx, connection, shards.to_vec(), task);
        false
    }
}

#[inline]
fn batch_path(
    cx: &Context,
    connection: &Connection,
    is_ordered: bool,
    is_home_ready: bool,
) -> Path {
    let defers = connection
        .batch
        .as_ref()
        .is_some_and(|batch| batch.is_ordered() || batch.has_fragment(cx.index));
    match is_ordered || defers || !is_home_ready {
        true => Path::Batch { is_ordered },
        false => Path::Mixed,
    }
}

/// Whether the requests of a client need no admission check that depends on the result of earlier ones.
#[inline]
pub fn may_batch(cx: &Context, client: &Client) -> bool {
    client.may_batch() && !cx.has_gates()
}

/// The shards that a command needs, or with which a script starts. None for some commands.
fn shards_of(cx: &Context, command: &'static Registered, args: &Args<'_>) -> Owners {
    match command.spec.run {
        Run::Script { source, .. } => {
            let known = cx.scripting.scripts().known(source, args);
            first_shards(cx, command, args, known.is_some_and(|it| it.is_wide))
        }
        Run::Whole(_) => cx.everyone().into(),
        Run::Reach { everything, .. } if everything(args) => cx.everyone().into(),
        Run::Shard(_) | Run::Keys { .. } | Run::Plan(_) | Run::Reach { .. } => {
            cx.owners_of(command, args)
        }
        Run::Any(_) => Owners::from_slice(&[cx.index as u16]),
        Run::Client(_) if command.spec.name == "WATCH" => cx.owners_of(command, args),
        // These ask every shard separately, or none.
        Run::Client(_)
        | Run::Cursor { .. }
        | Run::Every { .. }
        | Run::Publish(_)
        | Run::Container => Owners::new(),
    }
}

/// Whether a command that runs by itself uses this core's shard without queueing for it.
#[cold]
pub fn needs_home_shard(cx: &Context, command: &'static Registered, args: &Args<'_>) -> bool {
    match command.spec.run {
        // A loading server runs the same ones.
        Run::Client(_) => !command.spec.flags.any(Flags::LOADING.and(Flags::FAST)),
        Run::Every { .. } | Run::Whole(_) => false,
        _ => shards_of(cx, command, args)
            .iter()
            .all(|shard| usize::from(*shard) == cx.index),
    }
}
