//! Blocked clients: how they wait, are served, time out or are cancelled.
//!
//! A command that finds nothing calls `Shards::block`. In the same step its client is registered with the keys on the shards at
//! hand (`register`), and its connection waits. A unit that changes such a key makes the key ready. When the unit ends, and
//! before anything else runs on that shard, `serve` runs the waiting clients' requests again, in the order of blocking, until
//! no more can be served. It does so on the core on which the unit ran; the replies go to the clients' home cores.
//!
//! BLMOVE also needs the shard of its target key. If that shard is not at hand, the source key stays ready and its shard is
//! *held*: the shard returns to its core, where nothing runs on it except transactions queued before the one that fetches the
//! missing shard. Such a transaction first serves the blocked clients if it has all shards for that, and otherwise comes back
//! with the missing shard as one more participant. So no other client sees an element that belongs to a blocked one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use smallvec::SmallVec;

use crate::base::clock::{Moment, ticks};
use crate::base::slot::key_slot;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::keyspace::blocked::{Awaits, Holds, Ready, Wait, Waiter};
use crate::mesh::Place;
use crate::mesh::message::CoreMessage;
use crate::mesh::sync::AtomicUsize;
use crate::net::{Awaited, Blocking, Connection};
use crate::resp::request::{Args, Key, OwnedArgs};
use crate::resp::{ErrorReply, Reply};
use crate::shard::{Shard, Shards};
use crate::transaction::{Transaction, Work};

use crate::engine::core::{Core, Held};

/// A served client: its place, its waiter and the reply.
pub(in crate::engine) struct Served {
    pub place: Place,
    pub waiter: Arc<Waiter>,
    pub reply: Vec<u8>,
}

/// Blocked clients of this core, and replies to those that have been served.
#[derive(Default)]
pub(in crate::engine) struct BlockedClients {
    /// This core's shard, held until another shard is fetched that a blocked client needs too.
    held_shard: Option<Box<Shard>>,
    /// The transaction that fetches the other shard has begun.
    fetching: bool,
    /// Clients that were served in this turn.
    served: Vec<Served>,
    /// When blocked clients time out: milliseconds on the steady clock, index of the connection.
    deadlines: BTreeSet<(i64, u32)>,
}

impl BlockedClients {
    /// Whether this core's shard is held for a blocked client.
    pub(in crate::engine) fn holds_shard(&self) -> bool {
        self.held_shard.is_some()
    }

    /// The held shard.
    pub(in crate::engine) fn held_shard(&self) -> Option<&Shard> {
        self.held_shard.as_deref()
    }

    /// Takes the held shard.
    pub(in crate::engine) fn take_held_shard(&mut self) -> Option<Box<Shard>> {
        self.held_shard.take()
    }

    /// Puts it back.
    pub(in crate::engine) fn put_held_shard(&mut self, shard: Box<Shard>) {
        self.held_shard = Some(shard);
    }

    /// Whether some clients were served and have not got their reply.
    pub(in crate::engine) fn has_served(&self) -> bool {
        !self.served.is_empty()
    }

    /// When the first blocked client times out, in milliseconds on the steady clock.
    pub(in crate::engine) fn first_deadline(&self) -> Option<i64> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }
}

impl Core {
    // Blocking.

    /// Registers a client with the keys it waits for; all their shards are at hand, as its command has just run on them.
    pub(in crate::engine) fn register(
        &mut self,
        held: &mut [&mut Shard],
        home: usize,
        place: Place,
        command: &'static Registered,
        args: &Args<'_>,
        mut wait: Wait,
    ) -> Arc<Waiter> {
        let again = wait.again.take();
        let again = again.unwrap_or_else(|| OwnedArgs::copy_of(args));
        let (caller, place) = (args.caller, place.token());
        let waiter = Waiter::new(home, place, command.id, again, caller, wait);
        let waiter = Arc::new(waiter);
        for key in waiter.keys() {
            let owner = self.owner_of(key);
            if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
                shard.blocked.add(caller.db, key, &waiter);
            }
        }
        waiter
    }

    /// Blocks a connection until its keys have data. If the client has disconnected while its command was on another core, the
    /// waiter is removed, so that no element is popped for it.
    pub(in crate::engine) fn begin_to_wait(
        &mut self,
        connection: &mut Connection,
        waiter: Arc<Waiter>,
    ) {
        if connection.state.is_closed() {
            if waiter.win() {
                self.remove_waiter(&mut [], &waiter);
            }
            return;
        }
        let blocking = Blocking {
            command: self.table.by_id(waiter.command),
            until: waiter.wait.until,
            waiter: Some(waiter),
            timed_out: Vec::new(),
            awaiting: None,
        };
        self.block(connection, blocking);
        if self.slots.map().is_some() {
            self.send_away_if_moved(connection); // its slot may have been moved while the command was on another core
        }
    }

    /// Blocks a connection.
    pub(in crate::engine) fn block(&mut self, connection: &mut Connection, blocking: Blocking) {
        assert!(connection.blocked.is_none(), "a client blocks once");
        assert!(!connection.state.is_closed(), "somebody reads the answer");
        connection.state.wait_for(Awaited::Blocked);
        self.counters().blocked.add(1);
        if let Some(until) = blocking.until {
            self.blocked
                .deadlines
                .insert((until, connection.place.index));
            self.counters()
                .timed
                .set(self.blocked.deadlines.len() as u64);
        }
        if let Some(count) = self.cross_shard_count(&blocking) {
            count.fetch_add(1, Relaxed);
        }
        connection.blocked = Some(Box::new(blocking));
        self.read_on(connection); // reading may have been stopped while the command was on another core
    }

    /// The server-wide count that includes a blocked client, if its keys are on several shards.
    fn cross_shard_count(&self, blocking: &Blocking) -> Option<&AtomicUsize> {
        let waiter = blocking.waiter.as_ref().filter(|_| self.shards > 1)?;
        let mut owners = waiter.keys().map(|key| self.owner_of(key));
        let first = owners.next()?;
        let args = waiter.args.args(waiter.caller);
        match waiter
            .wait
            .target
            .map(|it| self.owner_of(args.get(it as usize)))
        {
            Some(target) if target != first => Some(&self.links.waiters.moving),
            _ => owners
                .any(|it| it != first)
                .then_some(&self.links.waiters.selecting),
        }
    }

    /// The client's command has blocked on another core, which has returned the part. The client may have been served already.
    pub(in crate::engine) fn blocked_afar(
        &mut self,
        connection: &mut Connection,
        waiter: Arc<Waiter>,
    ) {
        let served = connection.served.take();
        let served = served
            .filter(|(whose, _)| !connection.state.is_closed() && Arc::ptr_eq(whose, &waiter));
        if let Some((_, reply)) = served {
            self.write_reply(connection, |out| out.buffer().extend_from_slice(&reply));
            self.resume(connection);
        } else {
            self.begin_to_wait(connection, waiter);
        }
    }

    /// Ends the blocking of a connection.
    fn unblock(&mut self, connection: &mut Connection) -> Option<Box<Blocking>> {
        let blocking = connection.blocked.take()?;
        if let Some(count) = self.cross_shard_count(&blocking) {
            count.fetch_sub(1, Relaxed);
        }
        connection.state.end_wait(Awaited::Blocked);
        let blocked = self.counters().blocked.get();
        self.counters().blocked.set(blocked.saturating_sub(1));
        if let Some(until) = blocking.until {
            self.blocked
                .deadlines
                .remove(&(until, connection.place.index));
            self.counters()
                .timed
                .set(self.blocked.deadlines.len() as u64);
        }
        Some(blocking)
    }

    // Giving up.

    /// Cancels a client's wait. False if a core is serving the client right now: then the reply is on its way.
    pub(in crate::engine) fn cancel_wait(&mut self, connection: &Connection) -> bool {
        let Some(blocking) = &connection.blocked else {
            return false;
        };
        match blocking.waiter.clone() {
            None => true,
            Some(waiter) => {
                let won = waiter.win();
                if won {
                    self.remove_waiter(&mut [], &waiter);
                }
                won
            }
        }
    }

    /// Cancels the wait of a connection that ends.
    pub(in crate::engine) fn cancel_on_close(&mut self, connection: &mut Connection) {
        self.cancel_wait(connection);
        let blocking = self.unblock(connection);
        if let Some(awaiting) = blocking.and_then(|blocking| blocking.awaiting) {
            self.stop_awaiting(connection.place, awaiting.number);
        }
    }

    /// Answers the blocked clients that have timed out.
    pub(in crate::engine) fn time_out(&mut self) {
        while let Some(&(until, index)) = self.blocked.deadlines.first()
            && until <= self.clock.steady_ms()
        {
            self.blocked.deadlines.pop_first();
            self.counters()
                .timed
                .set(self.blocked.deadlines.len() as u64);
            let Some(mut connection) = self.connections.take_at(index as usize) else {
                continue;
            };
            if self.cancel_wait(&connection) {
                self.give_up(&mut connection, None);
            }
            self.put_back(connection);
        }
    }

    /// Ends the wait of a client that waits for no data (WAIT, WAITAOF); `write` writes the reply.
    pub(in crate::engine) fn end_wait(
        &mut self,
        connection: &mut Connection,
        write: impl FnOnce(&mut Reply<'_>),
    ) {
        if let Some(blocking) = self.unblock(connection) {
            self.count_served(&blocking);
            self.write_reply(connection, write);
            self.resume(connection);
        }
    }

    /// Counts a command that had blocked, now that it has ended.
    fn count_served(&self, blocking: &Blocking) {
        let counters = self.counters();
        let of_command = &counters.commands[usize::from(blocking.command.id)];
        counters.processed.add(1);
        of_command.ran(0, self.observatory.scale, self.config.latency_tracking);
    }

    /// CLIENT UNBLOCK: true if the client is connected to this core and was blocked.
    pub(in crate::engine) fn unblock_client(&mut self, client: u64, error: bool) -> bool {
        let place = self
            .connections
            .iter()
            .find(|connection| connection.client.id == client && connection.can_be_unblocked())
            .map(|connection| connection.place);
        let Some(mut connection) = place.and_then(|place| self.take_connection(place)) else {
            return false;
        };
        let won = self.cancel_wait(&connection);
        if won {
            let error = error.then_some(&ErrorReply::UNBLOCKED);
            self.give_up(&mut connection, error);
        }
        self.put_back(connection);
        won
    }

    /// A client's user has changed. If the user may no longer run the blocked command, the client gets the error now, not when
    /// it would be served.
    pub(in crate::engine) fn ask_blocked_again(&mut self, connection: &mut Connection) {
        let Some(waiter) = connection
            .blocked
            .as_ref()
            .and_then(|blocking| blocking.waiter.clone())
        else {
            return;
        };
        let command = self.table.by_id(waiter.command);
        let args = waiter.args.args(waiter.caller);
        let Some(error) = self.refused(connection, command, &args) else {
            return;
        };
        if self.cancel_wait(connection) {
            self.unblock(connection);
            self.counters().commands[usize::from(command.id)]
                .rejected
                .add(1);
            self.write_error(connection, &error);
            self.resume(connection);
        }
    }

    /// Answers a client whose wait was cancelled: as if it had timed out, or with an error. The command counts as run.
    pub(in crate::engine) fn give_up(
        &mut self,
        connection: &mut Connection,
        error: Option<&ErrorReply>,
    ) {
        if error.is_none() && self.ask_for_outcome(connection) {
            return;
        }
        let Some(blocking) = self.unblock(connection) else {
            return;
        };
        if let Some(awaiting) = &blocking.awaiting {
            self.stop_awaiting(connection.place, awaiting.number);
        }
        self.count_served(&blocking);
        match error {
            Some(error) => {
                self.counters().commands[usize::from(blocking.command.id)]
                    .failed
                    .add(1);
                self.write_error(connection, error);
            }
            None if blocking.waiter.is_some() => {
                self.write_reply(connection, |reply| reply.null_array());
            }
            None => self.write_reply(connection, |reply| {
                reply.buffer().extend_from_slice(&blocking.timed_out);
            }),
        }
        self.resume(connection);
    }

    /// Removes a waiter from its keys: directly on the shards in `held`, by messages elsewhere.
    fn remove_waiter(&mut self, held: &mut [&mut Shard], waiter: &Arc<Waiter>) {
        let mut told: SmallVec<[usize; 8]> = SmallVec::new();
        for key in waiter.keys() {
            let owner = self.owner_of(key);
            if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
                shard.blocked.remove(waiter.caller.db, key, waiter);
            } else if !told.contains(&owner) {
                told.push(owner);
            }
        }
        for owner in told {
            let message = CoreMessage::RemoveWaiter(waiter.clone());
            if owner == self.index {
                self.on_message(message);
            } else {
                self.links.core(owner).mail(message);
                self.wake(owner);
            }
        }
    }

    /// Removes a waiter from the keys of this core's shard.
    pub(in crate::engine) fn on_remove_waiter(&mut self, waiter: Arc<Waiter>) {
        let Some(mut shard) = self.shard.take() else {
            self.mail.defer(CoreMessage::RemoveWaiter(waiter));
            return;
        };
        for key in waiter.keys() {
            if self.owner_of(key) == self.index {
                shard.blocked.remove(waiter.caller.db, key, &waiter);
            }
        }
        self.shard = Some(shard);
    }

    fn owner_of(&self, key: &[u8]) -> usize {
        usize::from(key_slot(key)) % self.shards
    }

    // Serving.

    /// Puts this core's shard back in its place after a unit, once it has served the blocked clients that it can.
    #[inline]
    pub(in crate::engine) fn end_unit(&mut self, shard: Box<Shard>) {
        if shard.blocked.has_ready() {
            self.serve_and_keep(shard);
        } else {
            self.shard = Some(shard);
        }
    }

    #[cold]
    fn serve_and_keep(&mut self, mut shard: Box<Shard>) {
        self.serve(&mut [&mut shard]);
        if shard.blocked.has_ready() {
            self.hold(shard);
        } else {
            self.shard = Some(shard);
        }
    }

    /// The same for shards held for one step. True if no blocked client is left that could be served from them.
    pub(in crate::engine) fn serve_held(&mut self, held: &mut Held) -> bool {
        if held.iter().any(|shard| shard.blocked.has_ready()) {
            let mut at_hand: Vec<&mut Shard> = held.iter_mut().map(|shard| &mut **shard).collect();
            self.serve(&mut at_hand);
        }
        !held.iter().any(|shard| shard.blocked.has_ready())
    }

    /// Serves the clients that wait for keys changed by a unit, and for keys changed by serving them, until no more can be
    /// served with the shards at hand. Keys that need another shard stay ready.
    pub(in crate::engine) fn serve(&mut self, held: &mut [&mut Shard]) {
        // The unit may have taken long (a big EXEC, DEBUG SLEEP in it); what has expired during it serves no client.
        let now = Moment::now();
        // While a primary's stream is applied, expiry is left to the primary. Serving our own blocked clients needs normal
        // expiry, so switch it on here.
        let replaying = held.iter().any(|shard| shard.replaying);
        held.iter_mut().for_each(|shard| {
            shard.set_clock(now);
            shard.replaying = false;
        });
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
                ready.needs = self.serve_key(held, at, &ready);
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

    /// Serves the clients that wait for one key, in the order of blocking. Returns the shard that is missing to serve the first
    /// one that could be served, if any.
    fn serve_key(&mut self, held: &mut [&mut Shard], at: usize, ready: &Ready) -> Option<u16> {
        let (db, key) = (ready.db as usize, Key::new(&ready.key));
        let content = holds(held[at], db, &key);
        held[at].blocked.begin(ready, content);
        let mut place = 0;
        while let Some((found, waiter)) = held[at].blocked.waiter(ready, place) {
            place = found;
            let content = holds(held[at], db, &key);
            if content != Holds::Served(waiter.wait.awaits) && !waiter.wait.when_gone {
                let serves = matches!(content, Holds::Served(_));
                if !serves && !held[at].blocked.wants_gone(ready) {
                    return None; // nothing is left for the remaining clients
                }
                place += 1;
                continue;
            }
            if let Some(target) = waiter.wait.target {
                let args = waiter.args.args(waiter.caller);
                let owner = self.owner_of(args.get(target as usize));
                if held.iter().all(|shard| shard.index != owner) {
                    return Some(owner as u16);
                }
            }
            if !self.run_again(held, &waiter) {
                place += 1;
            }
        }
        None
    }

    /// Whether a blocked client's request, which reads its keys in their order, would first find a value of another type on a
    /// shard that is not at hand.
    #[cold]
    fn meets_other_type(&self, held: &[&mut Shard], waiter: &Waiter) -> bool {
        for (at, key) in waiter.keys().enumerate() {
            let owner = self.owner_of(key);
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

    /// Runs a blocked client's request again. False if the client has to wait on.
    fn run_again(&mut self, held: &mut [&mut Shard], waiter: &Arc<Waiter>) -> bool {
        let command = self.table.by_id(waiter.command);
        let Run::Plan(plan) = command.spec.run else {
            unreachable!("only plans block, {} is none", command.name);
        };
        if self.is_short() && command.spec.flags.has(Flags::DENYOOM) {
            held.iter_mut()
                .for_each(|shard| _ = self.make_room_on(shard));
        }
        self.clock.restart(ticks());
        let is_mistyped = waiter.has_mistyped() && self.meets_other_type(held, waiter);
        let args = waiter.args.args(waiter.caller);
        let mut at_hand: Vec<&mut Shard> = held.iter_mut().map(|shard| &mut **shard).collect();
        let is_step = at_hand.len() > 1 && Self::begin_unit_on(&mut at_hand);
        let mut shards = Shards::for_waiter(&mut at_hand, self.shards, waiter);
        shards.iter_mut().for_each(|shard| shard.effects.begin());
        let mut out = Vec::new();
        let outcome = match is_mistyped {
            true => Err(ErrorReply::WRONG_TYPE),
            false => plan(
                &mut shards,
                &args,
                &mut Reply::new(&mut out, args.caller.resp3),
            ),
        };
        for shard in shards.iter_mut() {
            shard.effects.end(&args);
            self.durable.depend_on_commit(shard.uncommitted);
            if shard.news.has_some() {
                self.take_news(shard, args.caller.client);
            }
        }
        if is_step {
            self.end_unit_on(shards.all());
        }
        if outcome.is_ok()
            && let Some(wait) = shards.take_wait()
        {
            self.clock.restart(ticks());
            if let Some(at) = wait.again_at {
                for key in waiter.keys() {
                    let owner = self.owner_of(key);
                    if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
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
            self.failed(command, &error, &mut out, 0);
        }
        if held.iter().any(|shard| shard.is_charging()) {
            let shards = held.iter_mut().map(|shard| &mut **shard);
            self.charge(shards, command, &args, out.len());
        }
        self.ran(command, &args, out.len());
        self.remove_waiter(held, waiter);
        let place = Place::of_token(waiter.place);
        let home = usize::from(waiter.home);
        let served = Served {
            place,
            waiter: waiter.clone(),
            reply: out,
        };
        if home == self.index {
            self.blocked.served.push(served);
        } else {
            let message = CoreMessage::Served {
                place: served.place,
                waiter: served.waiter,
                reply: served.reply,
            };
            self.mail_later(home, message);
        }
        true
    }

    /// Sends the clients of this core their replies after they were served.
    pub(in crate::engine) fn take_served(&mut self) {
        for served in std::mem::take(&mut self.blocked.served) {
            self.on_served(served);
        }
    }

    /// A client of this core has been served.
    pub(in crate::engine) fn on_served(&mut self, served: Served) {
        let Served {
            place,
            waiter,
            reply,
        } = served;
        let Some(mut connection) = self.take_connection(place) else {
            return; // it has disconnected after it was served
        };
        let waits_for_it = connection.blocked.as_ref().is_some_and(|blocking| {
            blocking
                .waiter
                .as_ref()
                .is_some_and(|known| Arc::ptr_eq(known, &waiter))
        });
        if waits_for_it {
            self.unblock(&mut connection);
            self.write_reply(&mut connection, |out| {
                out.buffer().extend_from_slice(&reply)
            });
            self.resume(&mut connection);
        } else if connection.batch.is_some() {
            // The part that reports the blocking is still on its way.
            connection.served = Some((waiter, reply));
        }
        self.put_back(connection);
    }

    // Holding.

    /// Keeps all requests from this core's shard until the shard arrives that a blocked client needs too.
    pub(in crate::engine) fn hold(&mut self, shard: Box<Shard>) {
        assert!(self.blocked.held_shard.is_none(), "a core has one shard");
        if !self.blocked.fetching {
            let mut participants: Vec<u16> = shard.blocked.needs().collect();
            participants.push(self.index as u16);
            participants.sort_unstable();
            participants.dedup();
            self.blocked.fetching = true;
            self.counters().transactions.add(1);
            let transaction = Transaction::new(
                self.index,
                Place::NOWHERE,
                participants,
                Work::Lend,
                self.moment(),
            );
            self.transactions.add(transaction);
        }
        self.blocked.held_shard = Some(shard);
    }

    /// A transaction has gathered all shards that the blocked clients of this core's shard need: serves them.
    pub(in crate::engine) fn fetched(&mut self, mut held: Held) {
        self.blocked.fetching = false;
        self.serve_held(&mut held);
        self.give_back(held);
    }

    /// A transaction has found ready keys whose blocked clients it cannot serve: starts it again with the shards for that too.
    pub(in crate::engine) fn come_back(&mut self, transaction: &Transaction, held: Held) {
        let mut participants = transaction.participants.clone();
        for shard in &held {
            participants.extend(shard.blocked.needs());
        }
        participants.sort_unstable();
        participants.dedup();
        self.give_back(held);
        let again = Transaction::new(
            transaction.home,
            transaction.place,
            participants,
            Work::Lend,
            self.moment(),
        );
        self.transactions.add(again);
    }
}

/// What a key holds, as far as it matters to clients blocked on it.
fn holds(shard: &Shard, db: usize, key: &Key<'_>) -> Holds {
    let entry = shard.keyspace.find(db, key);
    match entry.filter(|entry| !shard.is_due(entry)) {
        None => Holds::Nothing,
        Some(entry) => match entry.boxed().and_then(Awaits::of) {
            Some(awaits) => Holds::Served(awaits),
            None => Holds::Other,
        },
    }
}
