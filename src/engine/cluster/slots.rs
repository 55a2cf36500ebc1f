//! Cluster mode on a data core: which node owns which slot, and what happens to requests for slots that are not served here.
//!
//! The home core of a client tests one bit for each request. If the slot is not plainly served here, `cluster/route.rs`
//! decides: redirect, refuse, or serve after all. If that depends on which keys exist, the core that holds the shard decides.
//! Each shard carries the map that it was last given, and a core that runs a request on another core's shard checks that map
//! again. So no request runs on a slot that was given away, however long it was on its way, and a request sees one map.

use std::collections::VecDeque;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::base::slot::{SLOTS, Slot, key_slot};
use crate::cluster::route::{self, Presence, Request};
use crate::cluster::{SlotMap, SlotSet};
use crate::command::client::Client;
use crate::command::keys::routed_places;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::command::transactions::is_exec;
use crate::mesh::fragment::{Fragment, FragmentRequest};
use crate::mesh::message::{BusMessage, CoreAnswer, CoreMessage};
use crate::net::Connection;
use crate::pubsub::{Topic, confirmation};
use crate::resp::request::{Args, Caller};
use crate::resp::{ErrorReply, Reply};
use crate::shard::Shard;

use crate::engine::core::{Core, Held};

/// Keys of lost slots that are deleted between two turns.
const DROP_STEP: usize = 256;

pub(in crate::engine) type Keys<'a> = SmallVec<[&'a [u8]; 8]>;

/// The decision of the client's home core.
pub(in crate::engine) enum Judgement {
    /// The request runs here, or the core that holds its shard decides.
    GoOn,
    /// The decision depends on this core's shard, which is lent.
    Wait,
    /// The request does not run here.
    Refused(ErrorReply),
}

/// The properties of a request that matter for its routing.
fn request_of(flags: Flags, caller: &Caller, is_write: bool) -> Request {
    Request {
        is_write,
        is_pubsubshard: flags.has(Flags::SHARDED),
        is_migrate: flags.has(Flags::MOVES_KEYS),
        is_asking: caller.asking || flags.has(Flags::ASKING),
        is_readonly: caller.readonly,
        is_tls: caller.tls,
    }
}

pub(in crate::engine) fn keys_of<'a>(command: &Registered, args: &Args<'a>, keys: &mut Keys<'a>) {
    if let Some(places) = routed_places(command.spec, args) {
        // MIGRATE has an empty word in the place of the key where its keys come last.
        let comes_last = command.spec.flags.has(Flags::MOVES_KEYS) && places.len() > 1;
        let places = places.iter().skip(usize::from(comes_last));
        keys.extend(places.map(|(place, _)| args.get(*place as usize)));
    }
}

/// How many of the keys exist.
fn presence(shard: &Shard, keys: &[&[u8]]) -> Presence {
    let present = keys.iter().filter(|key| shard.has_key(key)).count();
    Presence {
        present,
        missing: keys.len() - present,
    }
}

/// Decides with the shard at hand.
fn judge_on(shard: &Shard, keys: &[&[u8]], request: &Request) -> Result<(), ErrorReply> {
    let Some(map) = &shard.slot_map else {
        return Ok(());
    };
    let Some(placed) = route::place(map, keys.iter().copied())? else {
        return Ok(());
    };
    let there = match placed.needs_presence(request) {
        true => presence(shard, keys),
        false => Presence::default(),
    };
    route::decide(map, &placed, request, there)
}

/// What a core knows about the slots in cluster mode.
#[derive(Default)]
pub(in crate::engine) struct Slots {
    /// Which node owns which slot.
    map: Option<Arc<SlotMap>>,
    /// This core's shard does not have the new map yet.
    map_due: bool,
    /// This core's shard has to reset its counts when it is back.
    reset_due: bool,
    /// Slots of this core's shard that another node owns now, and whose keys have to be deleted.
    to_drop: VecDeque<Slot>,
}

impl Slots {
    /// Which node owns which slot; `None` without cluster mode.
    #[inline]
    pub(in crate::engine) fn map(&self) -> Option<&Arc<SlotMap>> {
        self.map.as_ref()
    }

    /// Whether this core's shard needs a new map.
    pub(in crate::engine) fn has_news(&self) -> bool {
        self.map_due
    }

    /// Whether there are keys to delete of slots that another node owns now.
    pub(in crate::engine) fn has_some_to_drop(&self) -> bool {
        !self.to_drop.is_empty()
    }

    /// Makes this core's shard reset its counts when it is back.
    pub(in crate::engine) fn reset_later(&mut self) {
        self.reset_due = true;
    }

    /// Whether a reset was requested since the last call.
    pub(in crate::engine) fn take_reset(&mut self) -> bool {
        std::mem::take(&mut self.reset_due)
    }
}

impl Core {
    /// Whether a request may change data, as far as the cluster is concerned. For a script its declared flags decide.
    fn may_write(&self, command: &Registered, args: &Args<'_>) -> bool {
        match command.spec.run {
            Run::Script { .. } => self.is_writing_script(command, args),
            _ => command.spec.flags.has(Flags::WRITE),
        }
    }

    /// Judges a request on its client's core, if its slot is not plainly served here.
    #[cold]
    pub(in crate::engine) fn judge_one(
        &self,
        client: &Client,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Judgement {
        let Some(map) = self.slots.map.as_ref().filter(|_| !client.primary) else {
            return Judgement::GoOn;
        };
        let mut keys = Keys::new();
        keys_of(command, args, &mut keys);
        if keys.is_empty() {
            return Judgement::GoOn;
        }
        let is_write = self.may_write(command, args);
        let request = request_of(command.spec.flags, &client.caller(), is_write);
        self.judge_keys(map, &keys, &request)
    }

    fn judge_keys(&self, map: &SlotMap, keys: &[&[u8]], request: &Request) -> Judgement {
        let placed = match route::place(map, keys.iter().copied()) {
            Ok(Some(placed)) => placed,
            Ok(None) => return Judgement::GoOn,
            Err(error) => return Judgement::Refused(error),
        };
        let mut there = Presence::default();
        if placed.needs_presence(request) {
            if usize::from(placed.slot) % self.shards != self.index {
                return Judgement::GoOn; // the core that holds its shard decides
            }
            match &self.shard {
                Some(shard) => there = presence(shard, keys),
                None => return Judgement::Wait,
            }
        }
        match route::decide(map, &placed, request, there) {
            Ok(()) => Judgement::GoOn,
            Err(error) => Judgement::Refused(error),
        }
    }

    /// Judges an EXEC on its client's core, by the keys of all queued commands.
    #[cold]
    pub(in crate::engine) fn judge_exec(&self, client: &Client) -> Judgement {
        let (Some(map), Some(multi)) = (&self.slots.map, &client.multi) else {
            return Judgement::GoOn;
        };
        let caller = client.caller();
        let (mut keys, mut is_write, mut flags) = (Keys::new(), false, Flags::NONE);
        for queued in &multi.queue {
            let args = queued.args.args(caller);
            keys_of(queued.command, &args, &mut keys);
            is_write |= self.may_write(queued.command, &args);
            flags = flags.and(queued.command.spec.flags);
        }
        let request = Request {
            is_pubsubshard: false,
            is_migrate: false,
            ..request_of(flags, &caller, is_write)
        };
        match client.primary {
            true => Judgement::GoOn,
            false => self.judge_keys(map, &keys, &request),
        }
    }

    /// The error for commands that are to run together on the shards in `held`, if they may not.
    pub(in crate::engine) fn refused_on<'a>(
        &self,
        held: &[Box<Shard>],
        caller: &Caller,
        commands: impl Iterator<Item = (&'static Registered, Args<'a>)>,
    ) -> Option<ErrorReply> {
        if self.slots.map.is_none() || caller.primary {
            return None;
        }
        let (mut keys, mut is_write, mut flags, mut count) = (Keys::new(), false, Flags::NONE, 0);
        for (command, args) in commands {
            keys_of(command, &args, &mut keys);
            is_write |= self.may_write(command, &args);
            flags = flags.and(command.spec.flags);
            count += 1;
        }
        let mut request = request_of(flags, caller, is_write);
        if count > 1 {
            (request.is_pubsubshard, request.is_migrate) = (false, false);
        }
        let owner = usize::from(key_slot(keys.first()?)) % self.shards;
        let shard = held.iter().find(|shard| shard.index == owner)?;
        judge_on(shard, &keys, &request).err()
    }

    /// The error for a request that has reached a shard which does not plainly serve its slot, if it may not run.
    #[cold]
    pub(in crate::engine) fn refused_there(
        &self,
        shard: &Shard,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<ErrorReply> {
        if args.caller.primary {
            return None;
        }
        let mut keys = Keys::new();
        keys_of(command, args, &mut keys);
        let is_write = self.may_write(command, args);
        let request = request_of(command.spec.flags, &args.caller, is_write);
        judge_on(shard, &keys, &request).err()
    }

    /// The error for a command called by a script, if its keys may not be used here.
    #[cold]
    pub(in crate::engine) fn refused_in_script(
        &self,
        held: &[Box<Shard>],
        command: &'static Registered,
        args: &Args<'_>,
    ) -> Option<ErrorReply> {
        let commands = std::iter::once((command, *args));
        self.refused_on(held, &args.caller, commands)
    }

    // The map.

    /// Takes a new map, by which requests are judged from now on.
    pub(in crate::engine) fn take_slot_map(&mut self, map: Arc<SlotMap>) {
        self.slots.map = Some(map);
        self.slots.map_due = true;
        if let Some(mut shard) = self.shard.take() {
            self.tell_slot_map(&mut shard);
            self.shard = Some(shard);
        }
        self.send_moved_away();
    }

    /// Gives the map to this core's shard.
    pub(in crate::engine) fn tell_slot_map(&mut self, shard: &mut Shard) {
        if !std::mem::take(&mut self.slots.map_due) {
            return;
        }
        shard.slot_map.clone_from(&self.slots.map);
        if let (Some(costs), Some(map)) = (&mut shard.slot_costs, &self.slots.map) {
            costs.retain(self.index, |slot| map.is_of_my_group(slot));
        }
        // Keys of a slot that was lost must not be there when the slot comes back.
        let Some(map) = &self.slots.map else {
            return;
        };
        let returned: Vec<Slot> = self
            .slots
            .to_drop
            .iter()
            .copied()
            .filter(|slot| map.is_here(*slot))
            .collect();
        for slot in returned {
            while shard.drop_keys_of_slot(slot, DROP_STEP) {}
            self.slots.to_drop.retain(|one| *one != slot);
        }
    }

    /// Redirects blocked clients whose slots have moved or cannot be served.
    fn send_moved_away(&mut self) {
        let blocked: Vec<_> = self
            .connections
            .iter()
            .filter(|connection| connection.blocked.is_some() && !connection.state.is_closed())
            .map(|connection| connection.place)
            .collect();
        for place in blocked {
            if let Some(mut connection) = self.take_connection(place) {
                self.send_away_if_moved(&mut connection);
                self.put_back(connection);
            }
        }
    }

    /// The same for one client.
    pub(in crate::engine) fn send_away_if_moved(&mut self, connection: &mut Connection) {
        let Some(map) = self.slots.map.clone() else {
            return;
        };
        let Some(waiter) = connection
            .blocked
            .as_ref()
            .and_then(|blocking| blocking.waiter.clone())
        else {
            return;
        };
        let command = self.table.by_id(waiter.command);
        let is_write = command.spec.flags.has(Flags::WRITE);
        let request = request_of(command.spec.flags, &waiter.caller, is_write);
        let error = waiter
            .keys()
            .find_map(|key| route::unblock(&map, key_slot(key), &request));
        if let Some(error) = error
            && self.cancel_wait(connection)
        {
            self.give_up(connection, Some(&error));
        }
    }

    // Keys and subscribers of slots.

    /// Notes slots that another node owns now, so that their keys are deleted.
    pub(in crate::engine) fn on_drop_keys(&mut self, slots: &SlotSet) {
        let mine = (self.index..SLOTS).step_by(self.shards);
        let lost = mine
            .map(|slot| slot as Slot)
            .filter(|slot| slots.contains(*slot));
        let lost: Vec<Slot> = lost.collect();
        self.slots.to_drop.extend(lost);
    }

    /// Deletes some of these keys; a bounded piece of background work.
    #[cold]
    pub(in crate::engine) fn drop_some_keys(&mut self) {
        let Some(mut shard) = self.shard.take() else {
            return;
        };
        if let Some(slot) = self.slots.to_drop.front().copied()
            && !shard.drop_keys_of_slot(slot, DROP_STEP)
        {
            self.slots.to_drop.pop_front();
        }
        if shard.news.has_some() {
            self.take_news(&mut shard, 0);
        }
        self.end_unit(shard);
    }

    /// CLUSTER RESET on a replica deletes all keys.
    pub(in crate::engine) fn on_drop_all_keys(&mut self) {
        self.begin_all_shards_task(|_, held| {
            for shard in held.iter_mut() {
                shard.touch_watched_keys_of(0);
                shard.flush_db(0);
                shard.blocked.signal_db(0);
                shard.effects.record_aside(0, &[b"FLUSHALL"]);
            }
        });
    }

    /// The number of keys in one slot, or in all. `None` while the shard is lent.
    pub(in crate::engine) fn count_keys(&self, slot: Option<Slot>) -> Option<CoreAnswer> {
        let shard = self.shard.as_ref()?;
        Some(CoreAnswer::Count(match slot {
            Some(slot) => shard.slot_len(slot),
            None => shard.keyspace.db(0).keys(),
        }))
    }

    /// The slots that hold keys. `None` while the shard is lent.
    pub(in crate::engine) fn slots_with_keys(&self) -> Option<CoreAnswer> {
        let shard = self.shard.as_ref()?;
        let slots = (0..SLOTS as Slot).filter(|slot| shard.slot_len(*slot) > 0);
        Some(CoreAnswer::Slots(Box::new(slots.collect())))
    }

    /// Delivers a message from another node to this core's subscribers.
    pub(in crate::engine) fn on_bus_message(&mut self, message: Box<BusMessage>) {
        let Some(mut shard) = self.shard.take() else {
            self.mail.defer(CoreMessage::BusDeliver(message));
            return;
        };
        let topic = match message.is_sharded {
            true => Topic::Shard,
            false => Topic::Channel,
        };
        shard.publish(topic, &message.channel, &message.message);
        self.take_news(&mut shard, 0);
        self.shard = Some(shard);
    }

    /// Ends the subscriptions to sharded channels of slots that have moved.
    pub(in crate::engine) fn on_drop_subscribers(&mut self, slots: &SlotSet) {
        let subscribed: Vec<_> = self
            .connections
            .iter()
            .filter(|connection| connection.client.subscriptions(Topic::Shard) > 0)
            .map(|connection| connection.place)
            .collect();
        for place in subscribed {
            let Some(mut connection) = self.take_connection(place) else {
                continue;
            };
            let lost: Vec<Box<[u8]>> = connection
                .client
                .subscriptions
                .iter()
                .flat_map(|all| all.of(Topic::Shard))
                .filter(|name| slots.contains(key_slot(name)))
                .map(Box::from)
                .collect();
            if !lost.is_empty() && !connection.state.is_closed() {
                self.end_sharded(&mut connection, lost);
            }
            self.put_back(connection);
        }
    }

    fn end_sharded(&mut self, connection: &mut Connection, names: Vec<Box<[u8]>>) {
        let mut subscriptions = connection.client.subscriptions.take().unwrap_or_default();
        let mut out = Vec::new();
        let resp3 = connection.client.resp3;
        for name in names {
            subscriptions.remove(Topic::Shard, &name);
            let left = subscriptions.count_beside(Topic::Shard);
            let mut reply = Reply::new(&mut out, resp3);
            confirmation(Topic::Shard, false, Some(&name), left, &mut reply);
            self.forget_subscription(connection, Topic::Shard, name, &mut Held::new());
        }
        self.keep_subscriptions(connection, subscriptions);
        crate::engine::clients::push::write(connection, |_| Some(&out[..]));
        connection.output.close_reply();
    }

    /// Whether a command is an EXEC that will run its queue: then the queued commands' keys count as its own.
    pub(in crate::engine) fn ends_transaction(command: &Registered, client: &Client) -> bool {
        is_exec(command) && client.multi.as_ref().is_some_and(|multi| !multi.refused)
    }
}

impl Core {
    /// The error for an EXEC that came to its shard in one fragment, if it may not run.
    #[cold]
    pub(in crate::engine) fn exec_refused(
        &self,
        shard: &Shard,
        part: &Fragment,
        requests: &[FragmentRequest],
    ) -> Option<ErrorReply> {
        if part.caller.primary {
            return None;
        }
        let (mut keys, mut is_write) = (Keys::new(), false);
        for request in requests {
            let command = self.table.by_id(request.command);
            let args = part.args(request);
            keys_of(command, &args, &mut keys);
            is_write |= self.may_write(command, &args);
        }
        let request = request_of(Flags::NONE, &part.caller, is_write);
        judge_on(shard, &keys, &request).err()
    }
}
