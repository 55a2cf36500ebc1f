//! Fills a connection's batch (`net/batch.rs`). `launch.rs` sends it, and `finish.rs` writes its replies.

use std::sync::Arc;

use crate::net::{Batch, Connection, Origin, Pool};
use slotwise_dispatch::client::{Client, Queued, ReplyMode, Step, Watching};
use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::spec::{Behavior, Run};
use slotwise_dispatch::table::Registered;
use slotwise_dispatch::trace;
use slotwise_foundation::base::slot::shard_of;
use slotwise_foundation::resp::request::Args;
use slotwise_script::Length;
use slotwise_shard::mesh::fragment::{ANY_SHARD, SEVERAL_SHARDS, StandIn, Watch};
use slotwise_shard::transaction::Owners;
use slotwise_shard::transaction::plan::{self, Order};
use slotwise_store::persistence::aof::journal::{ShardMask, mask_of};

use crate::context::Context;
use crate::core::Core;
use crate::request::exchange::Exchange;
use crate::request::parse::Item;
use crate::request::plan::Plan;
use crate::request::window::{declared_need, runs_in_fragment};
use crate::transaction::multi::{forget_watches, note_watched};

/// Most keys of a request that are prefetched after its first.
const PREFETCHED_MAX: usize = 3;

impl Core {
    /// Adds any request that the planner has admitted to a batch. In a sequential one it needs the shards `owners`.
    pub(crate) fn add_to_batch(
        &mut self,
        connection: &mut Connection,
        plan: &Plan,
        owners: &[u16],
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        if let Run::Client(handler) = command.spec.run
            && !runs_in_fragment(&self.cx, command)
        {
            let mut out = std::mem::take(&mut self.reading.reply);
            let step = self.clients.call_client(
                &mut self.cx,
                &mut self.command_log,
                connection,
                (command, args),
                &mut out,
                handler,
            );
            let is_watch = matches!(step, Step::Watch);
            match step {
                Step::Done | Step::Unwatch => {
                    if matches!(step, Step::Unwatch) {
                        forget_watches(&mut self.cx, connection);
                    }
                    self.clients
                        .write_reply(connection, |reply| reply.buffer().extend_from_slice(&out));
                }
                Step::Watch => {}
                Step::Exec => self.exec(connection, Some((plan, owners)), command, args),
                step => self.take_step(connection, command, args, step, 0),
            }
            out.clear();
            out.shrink_to(1024);
            self.reading.reply = out;
            if !is_watch {
                return;
            }
        }
        if plan.order() >= Order::Sequential {
            return self
                .exchange
                .add_sequential(&self.cx, connection, plan, owners, command, args);
        }
        // In cluster mode the keys of a client's request share a slot.
        let is_one_slot = self.cx.slots.map().is_some() && !args.caller.primary;
        let spans_shards = |step: u8| args.len() > 1 + usize::from(step) && !is_one_slot;
        match command.spec.run {
            Run::Keys { step, .. } if spans_shards(step) => {
                let (batch, pool) = self.exchange.open_batch(&self.cx, connection, plan);
                batch.push_shares(command, args, step, pool);
            }
            Run::Every { .. } => {
                let (batch, pool) = self.exchange.open_batch(&self.cx, connection, plan);
                batch.push_to_all(command, args, pool);
            }
            _ => {
                let owner = match args.hashed_key() {
                    Some((index, _)) => Some(args.key(index).shard(self.cx.shards)),
                    None if command.spec.keys.is_empty() => None,
                    None => declared_need(&self.cx, command, args, false)
                        .owners
                        .first()
                        .map(|it| usize::from(*it)),
                };
                let first = || connection.batch.as_ref()?.first_shard();
                let owner = owner.or_else(first).unwrap_or(self.cx.index);
                self.exchange
                    .add_request(&self.cx, connection, plan, owner, command, args);
            }
        }
    }

    /// Adds the commands of an EXEC. In a sequential batch it needs the shards `owners`.
    pub(crate) fn add_exec(
        &mut self,
        connection: &mut Connection,
        plan: &Plan,
        owners: &[u16],
        queue: &[Queued],
        watching: Option<Box<Watching>>,
    ) {
        let is_primary = connection.client.primary;
        let (batch, _) = self.exchange.open_batch(&self.cx, connection, plan);
        let is_sequential = plan.order() >= Order::Sequential;
        let only = match is_sequential {
            true => Some(0),
            false => {
                // The planner has checked that a watch and its commands have one shard.
                let watched = watching.as_ref().and_then(|it| it.keys.first());
                let watched = watched.map(|(_, key)| self.cx.owner_of(key));
                only_shard(&self.cx, queue, watched.or(batch.first_shard()))
            }
        };
        debug_assert!(
            only.is_some() || self.cx.slots.map().is_none() || is_primary,
            "the holder of an EXEC's slot can redirect all of it"
        );
        batch.begin_exec(only.is_none().then_some(queue.len()));
        let mut may_retry = false;
        for queued in queue {
            let (command, args) = (queued.command, queued.args(connection.client.caller()));
            match only {
                _ if is_sequential => self
                    .exchange
                    .add_sequential(&self.cx, connection, plan, owners, command, &args),
                Some(owner) => self
                    .exchange
                    .add_request(&self.cx, connection, plan, owner, command, &args),
                None => self.add_to_batch(connection, plan, owners, command, &args),
            }
            may_retry |= is_sequential
                && watching.is_none()
                && matches!(command.spec.run, Run::Script { .. });
        }
        let batch = connection.batch.as_mut().expect("the EXEC is in a batch");
        batch.end_exec(only.is_none());
        if let Some(owner) = only {
            let execs = &mut batch.fragment_for(owner).execs;
            let unit = execs.last_mut().expect("an EXEC was added");
            (unit.is_whole, unit.may_retry) = (true, may_retry);
            unit.watch = watching.map(|watching| {
                let Watching { token, keys, .. } = *watching;
                Box::new(Watch { token, keys })
            });
        }
    }
}

/// Gives the batch's fragment for `shard` what its last request needs besides its arguments.
fn prepare_request(
    cx: &Context,
    connection: &mut Connection,
    (plan, shard): (&Plan, usize),
    command: &Registered,
    args: &Args<'_>,
) {
    let batch = connection
        .batch
        .as_mut()
        .expect("the request is in a batch");
    let (fragment, client) = (batch.fragment_for(shard), &mut connection.client);
    if fragment.is_sequential && cx.has_monitors() {
        fragment
            .shown
            .get_or_insert_with(|| trace::monitor_source(client));
    }
    let has_more_keys = match command.spec.run {
        Run::Script { .. } => !matches!(args.get(2), b"0" | b"1"),
        run => matches!(run, Run::Plan(..)),
    };
    if has_more_keys {
        let places = key_places(command.spec, args).unwrap_or_default();
        let others = places
            .iter()
            .skip(args.hashed_key().is_some().into())
            .take(PREFETCHED_MAX);
        others.for_each(|(place, _)| fragment.add_prefetch(args.key(*place as usize).hashed()));
    }
    match command.spec.run {
        Run::Script { .. } => {
            let length = plan.scripts().longest;
            fragment.is_slow |= length == Length::Long;
            fragment.scripts += if length == Length::Short { 1 } else { 6 };
            fragment.stays_home |= plan.scripts().has_stateful;
        }
        Run::Client(_) if command.is(Behavior::Watch) => {
            let token = note_watched(cx, client, args);
            return fragment.watches.push((fragment.requests.len() - 1, token));
        }
        Run::Client(_) => {}
        _ => return,
    }
    batch.add_stand_in(shard, || stand_in(cx, client, client.db));
}

/// A stand-in for a client that has selected this database.
pub(super) fn stand_in(cx: &Context, client: &Client, db: u32) -> StandIn {
    let mut copy = client.stand_in(cx.clock.steady_ms(), &cx.users);
    copy.db = db;
    Arc::<Client>::from(copy)
}

/// The shard of an EXEC that is not sequential, if it has only one. `first` is the shard for commands without keys, if that is settled.
fn only_shard(cx: &Context, queue: &[Queued], first: Option<usize>) -> Option<usize> {
    let mut all = Owners::new();
    for queued in queue {
        if let Some((_, key)) = queued.key.filter(|_| queued.command.has_one_key()) {
            plan::merge(&mut all, &[shard_of(key.slot, cx.shards) as u16]);
            continue;
        }
        let args = queued.args(Default::default());
        let owners = declared_need(cx, queued.command, &args, false).owners;
        plan::merge(&mut all, &owners);
    }
    match all[..] {
        [] => Some(first.unwrap_or(cx.index)),
        [only] => Some(only.into()),
        _ => None,
    }
}

impl Exchange {
    /// The connection's batch, ready for a request of this plan. It is created if there is none.
    #[inline]
    pub(super) fn open_batch<'a>(
        &mut self,
        cx: &Context,
        connection: &'a mut Connection,
        plan: &Plan,
    ) -> (&'a mut Batch, &mut Pool) {
        if connection.batch.is_none() {
            // Under a slow disk, a fragment returns early only if none of its requests depends on unwritten data.
            let may_share = plan.order() == Order::Split
                && !connection.client.primary
                && !cx.restrictions.notes_reads;
            let batch = self.new_batch(cx, connection, may_share);
            connection.batch.insert(batch).follows_messages = connection.client.subscribed;
        }
        let batch = connection.batch.as_deref_mut().expect("it was created");
        batch.follow(connection.client.caller());
        (batch.order, batch.revisits) = (
            plan.order(),
            batch.revisits | matches!(plan, Plan::Sequential { revisits: true, .. }),
        );
        (batch, &mut self.pool)
    }

    /// An empty batch, in the open group if it `may_share`.
    pub(super) fn new_batch(
        &mut self,
        cx: &Context,
        connection: &Connection,
        may_share: bool,
    ) -> Box<Batch> {
        let client = &connection.client;
        let mut caller = client.caller();
        caller.borrows = client.reply_mode == ReplyMode::On;
        caller.may_overshoot = connection.pacing.had_room;
        let origin = Origin {
            place: connection.place,
            is_tracked: connection.tracks && client.resp3 && caller.borrows,
            is_subscribed: client.subscribed,
            is_granted: connection.may_exceed_allowance(),
            caller,
            reply_budget: match client.reply_mode {
                ReplyMode::Off | ReplyMode::Skip => usize::MAX, // its replies are dropped
                _ => cx.reply_budget(connection),
            },
        };
        let mut batch = Batch::new(origin, may_share, &mut self.pool);
        batch.admission_version = cx.admission_version;
        batch
    }

    /// Adds a request whose keys are all on shard `owner` to the connection's batch.
    #[inline]
    pub(crate) fn add_request(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        plan: &Plan,
        owner: usize,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        if plan.order() >= Order::Sequential {
            let mut owners = Owners::from(&[owner as u16]);
            cx.add_linked(&mut owners, command, args);
            return self.add_sequential(cx, connection, plan, &owners, command, args);
        }
        let (batch, pool) = self.open_batch(cx, connection, plan);
        batch.push(owner, command, args, pool);
        if !command.has_one_key() {
            prepare_request(cx, connection, (plan, owner), command, args);
        }
    }

    /// Adds the requests of a [`Plan::Admitted`].
    #[inline(never)]
    pub(super) fn add_admitted(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        plan: &Plan,
        all: &Args<'_>,
        items: &[Item],
    ) {
        let (batch, pool) = self.open_batch(cx, connection, plan);
        for item in items {
            let command = item.command.expect("it was admitted");
            let shard = match item.key {
                0 => batch.first_shard().unwrap_or(cx.index),
                _ => shard_of(item.slot, cx.shards),
            };
            batch.push(shard, command, &item.hashed_args(all), pool);
        }

        batch.requests += items.len() as u64;
        let writes = batch.writes();
        cx.count_requests(connection, items.len());
        if writes {
            cx.note_change(connection, false);
        }
        if cx.journal_gates.is_on {
            let shards =
                |it: &Item| match it.key == 0 || it.command.is_some_and(|it| it.follows_links) {
                    true => ShardMask::MAX,
                    false => mask_of(shard_of(it.slot, cx.shards)),
                };
            connection.exposure.add(
                items.len() as u64,
                items.iter().fold(0, |all, it| all | shards(it)),
            );
            connection.exposure.may_write |= writes;
        }
        connection.client.last_command = items.last().and_then(|item| item.command);
    }

    /// Adds a request that needs the shards `owners` to the connection's sequential batch.
    pub(crate) fn add_sequential(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        plan: &Plan,
        owners: &[u16],
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        let (batch, pool) = self.open_batch(cx, connection, plan);
        let fragment = batch.push(0, command, args, pool);
        let request = fragment.requests.last_mut().expect("it was added");
        request.shard = match owners {
            [] => ANY_SHARD,
            [one] => *one,
            _ => SEVERAL_SHARDS,
        };
        fragment.needs_several |= owners.len() > 1;
        plan::merge(&mut fragment.shards, owners);
        prepare_request(cx, connection, (plan, 0), command, args);
    }
}
