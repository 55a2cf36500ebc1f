//! Cluster mode on a data core: which node owns which slot, and what happens to requests for slots that are not served here.
//!
//! The home core of a client tests one bit for each request. If the slot is not plainly served here, `cluster/route.rs`
//! decides: redirect, refuse, or serve after all. If that depends on which keys exist, the core that holds the shard decides.
//! Each shard carries the map that it was last given, and a core that runs a request on another core's shard checks that map
//! again. So no request runs on a slot that was given away, however long it was on its way, and a request sees one map.

use std::iter::once;
use std::sync::Arc;

use crate::net::{Awaited, Connection};
use slotwise_cluster::SlotMap;
use slotwise_cluster::route::{self, Presence};
use slotwise_dispatch::client::Client;
use slotwise_dispatch::distributed::note_map_change;
use slotwise_dispatch::routing::{of_transaction, presence, request_of, route_on, routing_of};
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Args, Caller};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::fragment::{Fragment, FragmentRequest};
use slotwise_shard::{Shard, ShardGuard};
use slotwise_store::keyspace::blocked::Waiter;

use crate::clients::Clients;
use crate::clients::blocked::cancel_wait;
use crate::cluster::transfer::TransferWork;
use crate::context::Context;

/// The decision of the client's home core.
pub(crate) enum Routing {
    /// The request runs here, or the core that holds its shard decides.
    Proceed,
    /// The decision depends on this core's shard, which is lent.
    Wait,
    /// The request waits for the outcome of this node's promotion.
    AwaitPromotion,
    /// The request does not run here.
    Refused(ErrorReply),
}

/// What a core knows about the slots in cluster mode.
#[derive(Default)]
pub(crate) struct Slots {
    /// Which node owns which slot.
    map: Option<Arc<SlotMap>>,
    /// This core's shard does not have the new map yet.
    map_due: bool,
    /// This core's shard has to reset its counts when it is back.
    reset_due: bool,
    /// Keys of slots that have to be exported, imported or deleted.
    pub transfers: TransferWork,
    /// The connection whose slots have just been emptied, so that its request can run.
    pub(super) trimmed_for: Option<Place>,
}

impl Slots {
    /// Which node owns which slot; `None` without cluster mode.
    #[inline]
    pub fn map(&self) -> Option<&Arc<SlotMap>> {
        self.map.as_ref()
    }

    /// Whether this core's shard was away when the map arrived, and still lacks it.
    #[inline]
    pub fn is_map_due(&self) -> bool {
        self.map_due
    }

    /// Whether one of these shards does not know that this slot is migrating. It would let clients create the moved keys again.
    pub fn is_migration_unknown(&self, slot: Slot, held: &[ShardGuard]) -> bool {
        let knows = |map: Option<&Arc<SlotMap>>| map.is_some_and(|it| it.is_migrating(slot));
        knows(self.map())
            && held
                .iter()
                .any(|it| it.has_slot(slot) && !knows(it.slot_map.as_ref()))
    }

    /// Makes this core's shard reset its counts when it is refreshed.
    pub fn reset_later(&mut self) {
        self.reset_due = true;
    }

    /// Gives a held shard this core's map, which must not be older than its own.
    pub fn share_map(&self, shard: &mut Shard) {
        if let Some(map) = &self.map
            && let Some(old) = shard.set_slot_map(map)
        {
            note_map_change(&old, map);
        }
        shard.hide_copies();
    }

    /// Gives a shard the slot map, and the home shard a pending reset of its statistics.
    #[inline]
    pub fn update(&mut self, shard: &mut Shard, is_home: bool) {
        if !is_home {
            // A slot that comes back may have stale keys, of which only the owner knows.
            if let (Some(old), Some(new)) = (&shard.slot_map, &self.map)
                && !new.gains_slots_over(old)
            {
                self.share_map(shard);
            }
            return;
        }
        if std::mem::take(&mut self.reset_due) {
            shard.reset_stats();
        }
        let Some(map) = self
            .map
            .as_ref()
            .filter(|_| std::mem::take(&mut self.map_due))
        else {
            return;
        };
        if let Some(costs) = &mut shard.slot_costs {
            costs.retain(shard.index, |slot| map.is_of_my_group(slot));
        }
        self.transfers.finish_returned(shard, map);
        self.share_map(shard);
    }
}

impl Clients {
    /// Takes a new map, by which requests are judged from now on.
    pub fn take_slot_map(&mut self, cx: &mut Context, map: Arc<SlotMap>) {
        let old = cx.slots.map.replace(map.clone());
        cx.slots.map_due = true;
        cx.admission_version += 1;
        cx.publish_network();
        cx.refresh_home();
        for place in self.connections.find(|it| it.blocked.is_some()) {
            if let Some(mut connection) = self.connections.take(place) {
                self.redirect_if_moved(cx, &mut connection);
                self.put_back(cx, connection);
            }
        }
        if old.as_ref().is_some_and(|old| map.drops_channels_of(old)) {
            self.end_unserved_subscriptions(cx);
        }
        if old.is_some_and(|old| old.holds_writes() || old.facts().awaits_promotion) {
            self.retry(cx, Awaited::Pause);
        }
    }

    /// Redirects a request that its home core has left to the holder of its shard. False if it may run.
    pub fn redirect_on_held(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        held: &[ShardGuard],
        command: &'static Registered,
        args: &Args<'_>,
    ) -> bool {
        let error = redirection_on_held(cx, held, &args.caller, once((command, *args)));
        if let Some(error) = &error {
            self.refuse_command(cx, connection, command, error);
            self.resume(cx, connection);
        }
        error.is_some()
    }

    /// Redirects a blocked client whose slot has moved or cannot be served.
    pub fn redirect_if_moved(&mut self, cx: &mut Context, connection: &mut Connection) {
        let (Some(map), Some(waiter)) = (cx.slots.map(), connection.waiter()) else {
            return;
        };
        let command = cx.table.by_id(waiter.command);
        let is_write = command.spec.flags.has(Flags::WRITE);
        let request = request_of(command.spec.flags, &waiter.caller, is_write);
        let error = waiter
            .keys()
            .find_map(|key| route::unblock(map, key_slot(key), &request));
        if let Some(error) = error
            && cancel_wait(cx, connection)
        {
            self.end_cancelled_wait(cx, connection, Some(&error));
        }
    }
}

/// CLUSTER RESET on a replica deletes all keys.
pub fn on_drop_all_keys(cx: &mut Context) {
    cx.begin_all_shards_task(|_, held| {
        for shard in held.iter_mut() {
            flush(shard);
        }
    });
}

/// CLUSTER RESET on a primary drops the shared definitions. Their versions would compete with those of the next cluster that it joins.
pub fn on_drop_shared_catalog(cx: &mut Context) {
    cx.begin_all_shards_task(|_, held| {
        let has_only_catalog = held.iter_mut().all(|shard| {
            !shard.is_replica
                && !shard.catalog().stamps.is_empty()
                && shard.keyspace.db(0).keys() == 0
        });
        if has_only_catalog {
            for shard in held.iter_mut() {
                shard.effects.count(1); // makes a snapshot due
                flush(shard);
            }
        }
    });
}

fn flush(shard: &mut Shard) {
    shard.invalidate_all_keys();
    shard.touch_watched_keys_of(0);
    shard.flush_db(0);
    shard.blocked.signal_db(0);
    shard.effects.record_aside(0, &[b"FLUSHALL"]);
}

/// Routes a request on its client's core, if its slot is not plainly served here. EXEC has the keys of its queue.
#[cold]
pub fn route_by_slot(
    cx: &Context,
    client: &Client,
    command: &'static Registered,
    args: &Args<'_>,
) -> Routing {
    let Some(map) = cx.slots.map().filter(|_| !client.primary) else {
        return Routing::Proceed;
    };
    let caller = client.caller();
    let (keys, request) = match client
        .multi
        .as_ref()
        .filter(|it| is_exec(command) && !it.refused)
    {
        Some(multi) => {
            let queue = multi
                .queue
                .iter()
                .map(|it| (it.command, it.args.args(caller)));
            let (keys, request) = routing_of(cx.scripting.scripts(), &caller, queue);
            (keys, of_transaction(request))
        }
        None => routing_of(cx.scripting.scripts(), &caller, once((command, *args))),
    };
    let placed = match route::place(map, keys.iter().copied()) {
        Ok(Some(placed)) => placed,
        // A write without keys, such as FLUSHALL, could not be committed either.
        Ok(None) if request.is_write && cx.links.lossless.tracked_term().is_some() => {
            return map
                .facts()
                .outage
                .clone()
                .map_or(Routing::Proceed, Routing::Refused);
        }
        Ok(None) => return Routing::Proceed,
        Err(error) => return Routing::Refused(error),
    };
    // Clients follow the ASK of a queued command with the whole transaction. After an interrupted MIGRATE, its other keys can have
    // stale copies on the target, where writes are lost. So in lossless mode only EXEC, which sees all keys, checks which are here.
    let is_deferred =
        client.multi.is_some() && !is_exec(command) && cx.links.lossless.tracked_term().is_some();
    let there = match &cx.shard {
        _ if is_deferred || !placed.needs_presence(&request) => Presence::default(),
        _ if usize::from(placed.slot) % cx.shards != cx.index => return Routing::Proceed,
        Some(shard) => presence(shard, &keys, &request),
        None => return Routing::Wait,
    };
    let Err(error) = route::decide(map, &placed, &request, there) else {
        return Routing::Proceed;
    };
    if map.delays_redirection(placed.slot) {
        return Routing::AwaitPromotion;
    }
    if let Some(shard) = &cx.shard {
        cx.note_redirection(shard, keys[0], &error);
    }
    Routing::Refused(error)
}

/// The redirection or error for commands that are about to run together on `held`, if any.
pub fn redirection_on_held<'a>(
    cx: &Context,
    held: &[ShardGuard],
    caller: &Caller,
    commands: impl ExactSizeIterator<Item = (&'static Registered, Args<'a>)>,
) -> Option<ErrorReply> {
    cx.slots.map().filter(|_| !caller.primary)?;
    let is_one = commands.len() == 1;
    let (keys, request) = routing_of(cx.scripting.scripts(), caller, commands);
    let owner = cx.owner_of(keys.first()?);
    let shard = held.iter().find(|shard| shard.index == owner)?;
    let request = if is_one {
        request
    } else {
        of_transaction(request)
    };
    route_on(shard, &keys, &request)
        .err()
        .inspect(|error| cx.note_redirection(shard, keys[0], error))
}

/// The error for a command of a transaction if it needs a compaction rule that an earlier MIGRATE of that transaction has split. EXEC
/// is routed only once, before that MIGRATE.
#[cold]
pub fn split_rule_on_held(
    cx: &Context,
    held: &[ShardGuard],
    command: &'static Registered,
    args: &Args<'_>,
) -> Option<ErrorReply> {
    cx.slots.map()?;
    let (keys, request) = routing_of(cx.scripting.scripts(), &args.caller, once((command, *args)));
    let owner = cx.owner_of(keys.first()?);
    let shard = held.iter().find(|shard| shard.index == owner)?;
    let is_split = presence(shard, &keys, &request).has_split_rule;
    is_split.then_some(ErrorReply::TRY_AGAIN)
}

/// The same as [`redirection_on_held`] for a blocked request that is about to run again. Its key may have changed because it was moved to
/// another node, and the shard may know of a new owner before the client's home core does.
pub fn redirection_of_waiter(
    cx: &Context,
    held: &[&mut Shard],
    waiter: &Waiter,
) -> Option<ErrorReply> {
    cx.slots.map()?;
    let slot = key_slot(waiter.keys().next()?);
    let shard = held.iter().find(|shard| shard.has_slot(slot))?;
    shard.slot_map.as_ref().filter(|map| !map.serves(slot))?;
    let (command, args) = (
        cx.table.by_id(waiter.command),
        waiter.args.args(waiter.caller),
    );
    redirection_on_shard(cx, shard, command, &args)
}

/// The same for `requests` of a fragment whose shard is taken by the final snapshot of a replica. `None` at any other time.
pub fn redirection_at_exit(
    cx: &Context,
    fragment: &Fragment,
    requests: &[FragmentRequest],
) -> Option<ErrorReply> {
    let map = cx.slots.map().filter(|map| map.facts().is_exiting)?;
    let redirection = requests.iter().find_map(|it| {
        let (command, args) = (cx.table.by_id(it.command), fragment.args(it));
        let (keys, request) =
            routing_of(cx.scripting.scripts(), &args.caller, once((command, args)));
        route::decide_slot(map, key_slot(keys.first()?), &request).err()
    });
    Some(redirection.unwrap_or(ErrorReply::LOSSLESS_OUTDATED))
}

/// The same for one command and its shard.
#[cold]
pub fn redirection_on_shard(
    cx: &Context,
    shard: &Shard,
    command: &'static Registered,
    args: &Args<'_>,
) -> Option<ErrorReply> {
    shard.slot_map.as_ref().filter(|_| !args.caller.primary)?;
    let (keys, request) = routing_of(cx.scripting.scripts(), &args.caller, once((command, *args)));
    route_on(shard, &keys, &request)
        .err()
        .inspect(|error| cx.note_redirection(shard, keys[0], error))
}
