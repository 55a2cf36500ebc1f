//! Serves blocked clients whose keys have changed.
//!
//! When a command, EXEC or script ends, and before anything else runs on the shard, the executing core reruns the requests of the
//! waiters in the order in which they blocked. The replies go to the clients' home cores.
//!
//! BLMOVE also needs the shard of its destination. If that is not held, the source key stays ready and its shard is *reserved*: only
//! transactions that were queued earlier run on it until the missing shard is fetched. Such a transaction first serves the waiters,
//! or requeues itself with the missing shard. So no other client sees an element that belongs to a blocked one.

use std::sync::Arc;

use slotwise_dispatch::spec::{Flags, Run};
use slotwise_foundation::base::clock::{Moment, ticks};
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::{Transaction, Work};
use slotwise_shard::{Shard, ShardGuard, Shards};
use slotwise_store::keyspace::blocked::{Awaits, Holds, Ready, Waiter};

use crate::clients::Clients;
use crate::clients::blocked::remove_waiter;
use crate::cluster::slots::redirection_of_waiter;
use crate::context::{Context, Held, begin_unit_on, shard_for, shard_refs};
use crate::core::Core;
use crate::persistence::log::end_unit_on;
use crate::transaction::pending::Transactions;
use slotwise_dispatch::charge::charge;
use slotwise_timeseries_commands::{apply_deferred, resume_deferred};

impl Transactions {
    /// Reserves the home shard, and fetches the other shards that its blocked clients need.
    #[cold]
    fn reserve_home(&mut self, cx: &mut Context, shard: ShardGuard) {
        if !std::mem::replace(&mut self.is_fetching, true) {
            cx.counters().transactions.add(1);
            self.add_with_needed(
                cx,
                Place::NOWHERE,
                vec![cx.index as u16],
                std::slice::from_ref(&shard),
            );
        }
        assert!(
            cx.reserved_shard.replace(shard).is_none(),
            "a core has one shard"
        );
    }

    /// Starts an exclusive transaction over `participants` and the shards that blocked clients of `held` need.
    pub fn add_with_needed(
        &mut self,
        cx: &Context,
        place: Place,
        mut participants: Vec<u16>,
        held: &[ShardGuard],
    ) {
        participants.extend(held.iter().flat_map(|shard| shard.blocked.needs()));
        participants.sort_unstable();
        participants.dedup();
        self.add(Transaction::new(cx.index, place, participants, Work::Lend));
    }
}

impl Core {
    /// Puts the home shard back after use, once it has served the blocked clients that it can.
    #[inline]
    pub(crate) fn restore_home(&mut self, mut shard: ShardGuard) {
        if shard.blocked.has_ready() {
            self.unblock_ready(&mut [&mut shard]);
            if shard.blocked.has_ready() {
                return self.transactions.reserve_home(&mut self.cx, shard);
            }
        }
        self.cx.shard = Some(shard);
    }

    /// The same for shards held for one transaction. True if no blocked client is left that could be served from them.
    pub(crate) fn unblock_held(&mut self, held: &mut Held) -> bool {
        if held.iter().any(|shard| shard.blocked.has_ready()) {
            self.unblock_ready(&mut shard_refs(held));
        }
        !held.iter().any(|shard| shard.blocked.has_ready())
    }

    /// Serves the clients that wait for keys changed by a unit, and for keys changed by serving them, until no more can be
    /// served with the held shards. Keys that need another shard stay ready.
    #[inline(never)]
    pub(crate) fn unblock_ready(&mut self, held: &mut [&mut Shard]) {
        // The unit may have taken long (a big EXEC, DEBUG SLEEP in it); what has expired during it serves no client.
        self.cx.advance_clocks(held, Moment::now());
        self.clients.apply_deferred_writes(&mut self.cx, held);
        // While a primary's stream is applied, expiry is left to the primary. Serving our own blocked clients needs normal
        // expiry, so switch it on here.
        let replaying = held.iter().any(|shard| shard.replaying);
        held.iter_mut().for_each(|shard| shard.replaying = false);
        let mut unserved: Vec<(usize, Ready)> = Vec::new();
        loop {
            let next = held
                .iter()
                .enumerate()
                .filter_map(|(at, shard)| Some((shard.blocked.next_ready()?, at)))
                .min();
            let Some((_, at)) = next else {
                break;
            };
            if let Some(mut ready) = held[at].blocked.take_ready() {
                ready.needs = self.unblock_key(held, at, &ready);
                if ready.needs.is_some() {
                    unserved.push((at, ready));
                }
            }
        }
        for (at, ready) in unserved.into_iter().rev() {
            held[at].blocked.put_back(ready);
        }
        held.iter_mut()
            .for_each(|shard| shard.replaying = replaying);
    }

    /// Once loading has ended: continues the deferred writes to linked keys that a crash has interrupted.
    pub(crate) fn resume_deferred_writes(&mut self) {
        if !self.cx.restrictions.loading
            && let Some(mut shard) = self.cx.shard.take_if(|it| !it.keyspace.deferred.is_empty())
        {
            resume_deferred(&mut shard);
            self.restore_home(shard);
        }
    }

    /// Serves the clients that wait for one key, in the order of blocking. Returns the shard that is missing to serve the first
    /// one that could be served, if any.
    fn unblock_key(&mut self, held: &mut [&mut Shard], at: usize, ready: &Ready) -> Option<u16> {
        let (db, key) = (ready.db as usize, Key::new(&ready.key));
        let content = holds(held[at], db, &key);
        held[at].blocked.begin(ready, content);
        let mut place = 0;
        while let Some((found, waiter)) = held[at].blocked.waiter(ready, place) {
            place = found;
            let content = holds(held[at], db, &key);
            if content != Holds::Served(waiter.wait.awaits) && !waiter.wait.wake_on_delete {
                let serves = matches!(content, Holds::Served(_));
                if !serves && !held[at].blocked.wakes_on_delete(ready) {
                    return None; // nothing is left for the remaining clients
                }
                place += 1;
                continue;
            }
            if let Some(target) = waiter.wait.target {
                let args = waiter.args.args(waiter.caller);
                let owner = self.cx.owner_of(args.get(target as usize));
                if held.iter().all(|shard| shard.index != owner) {
                    return Some(owner as u16);
                }
            }
            if !self.rerun_waiter(held, &waiter) {
                place += 1;
            }
        }
        None
    }

    /// Runs a blocked client's request again. False if the client has to wait on.
    fn rerun_waiter(&mut self, held: &mut [&mut Shard], waiter: &Arc<Waiter>) -> bool {
        let command = self.cx.table.by_id(waiter.command);
        let Run::Plan(plan, _) = command.spec.run else {
            unreachable!("only plans block, {} is none", command.name);
        };
        if self.memory.is_short() && command.spec.flags.has(Flags::DENYOOM) {
            self.memory
                .make_room_on(&mut self.cx, &mut self.clients, held);
        }
        self.cx.clock.restart(ticks());
        let outer = self.cx.dependency.take();
        let refusal = redirection_of_waiter(&self.cx, held, waiter).or_else(|| {
            let is_mistyped = waiter.has_mistyped() && meets_other_type(&self.cx, held, waiter);
            is_mistyped.then_some(ErrorReply::WRONG_TYPE)
        });
        let args = waiter.args.args(waiter.caller);
        let mut refs = held
            .iter_mut()
            .map(|it| &mut **it)
            .collect::<Vec<&mut Shard>>();
        let is_step = refs.len() > 1 && begin_unit_on(&mut refs);
        let mut shards = Shards::for_waiter(&mut refs, self.cx.shards, waiter);
        shards.iter_mut().for_each(|shard| shard.effects.begin());
        let mut out = Vec::new();
        let outcome = match refusal {
            Some(error) => Err(error),
            None => plan(
                &mut shards,
                &args,
                &mut Reply::new(&mut out, args.caller.resp3),
            ),
        };
        for shard in shards.iter_mut() {
            shard.effects.end(&args);
            self.cx.round.depend_on_commit(shard.uncommitted);
            if shard.effects.write_stamps.is_some() {
                self.cx.note_command(shard, command, &args);
            }
            if shard.pushes.has_some() {
                self.clients
                    .outbox
                    .collect_pushes(&self.cx, shard, args.caller.client);
            }
        }
        let dependency = self.cx.dependency.replace(outer);
        if is_step {
            end_unit_on(&self.cx, shards.all());
        }
        if outcome.is_ok()
            && let Some(wait) = shards.take_wait()
        {
            self.cx.clock.restart(ticks());
            if let Some(at) = wait.retry_at {
                for key in waiter.keys() {
                    if let Some(shard) = shard_for(held, key) {
                        shard.blocked.signal_at(waiter.caller.db, key, at);
                    }
                }
            }
            return false;
        }
        if !shards.claim() {
            return true; // the client has timed out or disconnected
        }
        if let Err(error) = outcome {
            self.cx.failed(command, &error, &mut out, 0);
        }
        if held.iter().any(|shard| shard.is_charging()) {
            let shards = held.iter_mut().map(|shard| &mut **shard);
            charge(shards, command, &args, (self.cx.command_ns(), out.len()));
        }
        self.command_log
            .ran(&mut self.cx, command, &args, out.len());
        remove_waiter(&mut self.cx, held, waiter);
        let (place, waiter, reply) = (
            Place::of_token(waiter.connection),
            waiter.clone(),
            (self.clients.blocked.share(out), dependency),
        );
        match usize::from(waiter.home) {
            home if home == self.cx.index => self.clients.blocked.add_served(place, waiter, reply),
            home => self.aof.mail_later(
                home,
                CoreMessage::Served {
                    place,
                    waiter,
                    reply,
                },
            ),
        }
        true
    }
}

/// Whether a blocked client's request, which reads its keys in their order, would first find a value of another type on a
/// shard that is not held.
#[cold]
fn meets_other_type(cx: &Context, held: &[&mut Shard], waiter: &Waiter) -> bool {
    for (at, key) in waiter.keys().enumerate() {
        let owner = cx.owner_of(key);
        match held.iter().find(|shard| shard.index == owner) {
            None if waiter.is_mistyped(at) => return true,
            None => {}
            // XREAD looks at the types of all keys before it reads any.
            Some(_) if waiter.wait.awaits == Awaits::Stream => {}
            Some(shard) => {
                let (db, key) = (waiter.caller.db as usize, Key::new(key));
                if holds(shard, db, &key) != Holds::Nothing {
                    return false;
                }
            }
        }
    }
    false
}

/// What a key holds, as far as it matters to clients blocked on it.
fn holds(shard: &Shard, db: usize, key: &Key<'_>) -> Holds {
    let entry = shard.keyspace.find(db, key);
    match entry.filter(|entry| !shard.is_due(entry)) {
        None => Holds::Nothing,
        Some(entry) => match entry.boxed().and_then(|value| value.serves()) {
            Some(awaits) => Holds::Served(awaits),
            None => Holds::Other,
        },
    }
}

impl Clients {
    /// Applies the deferred writes to linked keys whose shards are held now.
    fn apply_deferred_writes(&mut self, cx: &mut Context, held: &mut [&mut Shard]) {
        for at in 0..held.len() {
            for write in std::mem::take(&mut held[at].blocked.deferred) {
                match held
                    .iter()
                    .position(|it| it.index == usize::from(write.needs))
                {
                    Some(target) => {
                        let is_unit = begin_unit_on(held);
                        apply_deferred(held, [at, target], &write);
                        if is_unit {
                            end_unit_on(cx, held);
                        }
                        self.outbox
                            .collect_pushes(cx, held[target], write.caller.client);
                    }
                    None => held[at].blocked.deferred.push(write),
                }
            }
        }
    }
}
