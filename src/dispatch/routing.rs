//! Describes requests to the cluster's routing rules (`cluster/route.rs`).

use smallvec::SmallVec;

use crate::script_lookup::Lookup;
use slotwise_cluster::route::{self, Presence, Request};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Args, Caller};
use slotwise_script::CoreScripts;
use slotwise_shard::Shard;

use super::keys::routed_places;
use super::spec::{Flags, Run};
use super::table::Registered;

/// The keys of a request.
pub type Keys<'a> = SmallVec<&'a [u8], 8>;

/// The properties of a request that matter for its routing.
pub fn request_of(flags: Flags, caller: &Caller, is_write: bool) -> Request {
    Request {
        is_write,
        is_pubsubshard: flags.has(Flags::SHARDED),
        is_migrate: flags.has(Flags::MOVES_KEYS),
        is_restore: flags.has(Flags::ASKING),
        follows_rules: false,
        is_asking: caller.asking || flags.has(Flags::ASKING),
        is_readonly: caller.readonly,
        transport: caller.into(),
    }
}

/// Appends the keys by which a request is routed.
pub fn keys_of<'a>(command: &Registered, args: &Args<'a>, keys: &mut Keys<'a>) {
    if let Some(places) = routed_places(command.spec, args) {
        // MIGRATE has an empty word in the place of the key where its keys come last.
        let comes_last = command.spec.flags.has(Flags::MOVES_KEYS) && places.len() > 1;
        let places = places.iter().skip(usize::from(comes_last));
        keys.extend(places.map(|(place, _)| args.get(*place as usize)));
    }
}

/// How many of the keys exist. One that was deleted during its MIGRATE counts until the target has deleted it too.
pub fn presence(shard: &Shard, keys: &[&[u8]], request: &Request) -> Presence {
    let is_here = |key| shard.has_key(key) || shard.claimed.contains(key) || shard.has_intent(key);
    let present = keys.iter().filter(|key| is_here(key)).count();
    Presence {
        present,
        missing: keys.len() - present,
        has_split_rule: request.follows_rules && keys.iter().any(|key| shard.has_split_rule(key)),
    }
}

/// Decides with the held shard.
pub fn route_on(shard: &Shard, keys: &[&[u8]], request: &Request) -> Result<(), ErrorReply> {
    let Some(map) = &shard.slot_map else {
        return Ok(());
    };
    let Some(placed) = route::place(map, keys.iter().copied())? else {
        return Ok(());
    };
    let there = match placed.needs_presence(request) {
        true => presence(shard, keys, request),
        false => Presence::default(),
    };
    route::decide(map, &placed, request, there)
}

/// In cluster mode, fails unless this node can serve all keys of a slot, or of every slot if it is `None`.
pub fn require_whole_slots(
    shard: &Shard,
    slot: Option<Slot>,
    caller: &Caller,
) -> Result<(), ErrorReply> {
    let Some(map) = &shard.slot_map else {
        return Ok(());
    };
    if slot.is_none() && !map.has_all_slots() {
        return Err(ErrorReply::QUERY_LACKS_SLOTS);
    }
    let request = Request {
        is_asking: false,
        is_readonly: true,
        ..request_of(Flags::NONE, caller, false)
    };
    route::decide_slot(map, slot.unwrap_or(0), &request)?;
    if slot.is_none() && !map.facts().split.is_empty() {
        return Err(ErrorReply::SLOT_IS_SPLIT);
    }
    let facts = map.facts();
    let is_moving = match slot {
        Some(slot) => {
            facts.open.iter().any(|open| open.slot == slot)
                || facts.frozen.contains(slot)
                || facts.hidden.contains(slot)
        }
        None => !facts.open.is_empty() || !facts.frozen.is_empty() || !facts.hidden.is_empty(),
    };
    match is_moving {
        true => Err(ErrorReply::QUERY_DURING_MIGRATION),
        false => Ok(()),
    }
}

/// The keys and the routing properties of commands that run together. For a script, its declared flags say whether it writes.
pub fn routing_of<'a>(
    scripts: &CoreScripts,
    caller: &Caller,
    commands: impl Iterator<Item = (&'static Registered, Args<'a>)>,
) -> (Keys<'a>, Request) {
    let (mut keys, mut is_write, mut flags) = (Keys::new(), false, Flags::NONE);
    let mut has_data_keys = false;
    let mut follows_rules = false;
    for (command, args) in commands {
        let before = keys.len();
        keys_of(command, &args, &mut keys);
        has_data_keys |= keys.len() > before && !command.spec.flags.has(Flags::SHARDED);
        is_write |= match command.spec.run {
            Run::Script { .. } => scripts.is_writing_script(command, &args),
            _ => command.spec.flags.has(Flags::WRITE),
        };
        // A script is refused before it starts, because an error within it would not undo its earlier writes.
        follows_rules |= command.follows_links && !command.spec.flags.has(Flags::READONLY);
        flags = flags.and(command.spec.flags);
    }
    let mut request = request_of(flags, caller, is_write);
    request.is_pubsubshard &= !has_data_keys;
    request.follows_rules = follows_rules;
    (keys, request)
}

/// MIGRATE in a transaction is routed as an ordinary command.
pub fn of_transaction(request: Request) -> Request {
    Request {
        is_migrate: false,
        is_restore: false,
        ..request
    }
}
