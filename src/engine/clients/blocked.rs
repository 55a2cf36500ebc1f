//! Blocked clients on their home core: blocking, timeouts and cancellation.
//!
//! A command that finds nothing calls `Shards::block`. Its client is then registered with its keys, atomically, and its connection
//! waits. `transaction/unblock.rs` serves it. `Waiter::win` decides between that and a cancellation.

use std::collections::BTreeSet;
use std::ops::DerefMut;
use std::sync::{Arc, Weak};

use smallvec::SmallVec;

use crate::net::{Awaited, Blocking, Connection, Shared};
use slotwise_dispatch::client::ReplyMode;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::in_flight::{Buffered, allocated};
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::{CoreMessage, SharedReply};
use slotwise_shard::replication::commit::Dependency;
use slotwise_shard::transaction::plan::Slots;
use slotwise_shard::{Shard, acl};
use slotwise_store::keyspace::blocked::{Wait, Waiter};

use crate::clients::Clients;
use crate::clients::permissions::check_again;
use crate::clients::wait::{ask_for_outcome, stop_awaiting};
use crate::context::{Context, find_shard, shard_for};
use crate::request::long_input::resume_reading;

/// The reply to a blocked client, and what it needs in lossless mode.
type ServedReply = (Arc<SharedReply>, Dependency);

/// Blocked clients of this core, and replies to those that have been served.
#[derive(Default)]
pub(crate) struct BlockedClients {
    /// Clients that were served in this turn.
    served: Vec<(Place, Arc<Waiter>, ServedReply)>,
    /// The last reply that this core has computed for any blocked client.
    last_reply: Weak<SharedReply>,
    /// When blocked clients time out: milliseconds on the steady clock, index of the connection.
    deadlines: BTreeSet<(i64, u32)>,
}

impl BlockedClients {
    /// Wraps the reply to a blocked client, which shares it with the previous one if they are equal.
    pub fn share(&mut self, bytes: Vec<u8>) -> Arc<SharedReply> {
        self.last_reply
            .upgrade()
            .filter(|it| it.bytes == bytes)
            .unwrap_or_else(|| {
                let reply = Arc::new(SharedReply {
                    memory: Buffered::new(allocated(&bytes)),
                    bytes,
                });
                self.last_reply = Arc::downgrade(&reply);
                reply
            })
    }

    /// When the first blocked client times out, in milliseconds on the steady clock.
    pub fn first_deadline(&self) -> Option<i64> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Queues the reply to a client of this core that was served.
    pub fn add_served(&mut self, place: Place, waiter: Arc<Waiter>, reply: ServedReply) {
        self.served.push((place, waiter, reply));
    }

    /// Blocks a connection.
    pub fn block(&mut self, cx: &mut Context, connection: &mut Connection, blocking: Blocking) {
        assert!(connection.blocked.is_none(), "a client blocks once");
        assert!(!connection.state.is_closed(), "the client reads the reply");
        connection.state.wait_for(Awaited::Blocked);
        cx.counters().blocked.add(1);
        if let Some(until) = blocking.until {
            self.deadlines.insert((until, connection.place.index));
            let timed = self.deadlines.len();
            cx.counters().timed.set(timed as u64);
        }
        count_if_cross_shard(cx, &blocking, true);
        match blocking.waiter {
            Some(_) => connection.timing.read_at = 0, // the wait for data is no latency
            None => connection.timing.waits_since = cx.clock.last(),
        }
        connection.blocked = Some(Box::new(blocking));
        resume_reading(cx, connection); // reading may have been stopped while the command was on another core
    }

    /// Ends the blocking of a connection.
    fn unblock(&mut self, cx: &Context, connection: &mut Connection) -> Option<Box<Blocking>> {
        let blocking = connection.blocked.take()?;
        count_if_cross_shard(cx, &blocking, false);
        connection.state.end_wait(Awaited::Blocked);
        cx.counters().blocked.subtract(1);
        if let Some(until) = blocking.until {
            self.deadlines.remove(&(until, connection.place.index));
            let timed = self.deadlines.len();
            cx.counters().timed.set(timed as u64);
        }
        Some(blocking)
    }

    /// Cancels the wait of a connection that ends.
    pub fn cancel_on_close(&mut self, cx: &mut Context, connection: &mut Connection) {
        cancel_wait(cx, connection);
        let blocking = self.unblock(cx, connection);
        if let Some(awaiting) = blocking.and_then(|blocking| blocking.awaiting) {
            stop_awaiting(cx, connection.place, awaiting.number);
        }
    }
}

impl Clients {
    /// Blocks a connection until its keys have data. If the client has disconnected while its command was on another core, the
    /// waiter is removed, so that no element is popped for it.
    pub fn block_on_keys(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        waiter: Arc<Waiter>,
    ) {
        if connection.state.is_closed() {
            if waiter.win() {
                remove_waiter(cx, &mut [], &waiter);
            }
            return;
        }
        let blocking = Blocking {
            command: cx.table.by_id(waiter.command),
            until: waiter.wait.until,
            waiter: Some(waiter),
            awaiting: None,
        };
        self.blocked.block(cx, connection, blocking);
        self.redirect_if_moved(cx, connection); // its slot may have moved while the command was on another core
    }

    /// The client's command has blocked on another core, which has returned the part. The client may have been served already.
    pub fn on_blocked_remotely(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        waiter: Arc<Waiter>,
    ) {
        let served = connection.served.take();
        let served = served
            .filter(|(whose, _)| !connection.state.is_closed() && Arc::ptr_eq(whose, &waiter));
        if let Some((_, reply)) = served {
            self.finish_with(cx, connection, &reply);
        } else {
            self.block_on_keys(cx, connection, waiter);
        }
    }

    /// Answers the blocked clients that have timed out.
    pub fn time_out(&mut self, cx: &mut Context) {
        while let Some(&(until, index)) = self.blocked.deadlines.first()
            && until <= cx.clock.steady_ms()
        {
            self.blocked.deadlines.pop_first();
            let timed = self.blocked.deadlines.len();
            cx.counters().timed.set(timed as u64);
            let Some(mut connection) = self.connections.take_at(index as usize) else {
                continue;
            };
            if cancel_wait(cx, &connection) {
                self.end_cancelled_wait(cx, &mut connection, None);
            }
            self.put_back(cx, connection);
        }
    }

    /// Ends the wait of a client that waits for no data (WAIT, WAITAOF); `write` writes the reply.
    pub fn end_wait(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        write: impl FnOnce(&mut Reply<'_>),
    ) {
        if let Some(blocking) = self.blocked.unblock(cx, connection) {
            connection.timing.commit += connection.timing.end_wait(cx.clock.last());
            count_served(cx, &blocking);
            self.write_reply(connection, write);
            self.resume(cx, connection);
        }
    }

    /// CLIENT UNBLOCK: true if the client is connected to this core and was blocked.
    pub fn unblock_client(&mut self, cx: &mut Context, client: u64, error: bool) -> bool {
        let places = self
            .connections
            .find_among(&[client], Connection::can_be_unblocked);
        let Some(mut connection) = places.first().and_then(|it| self.connections.take(*it)) else {
            return false;
        };
        let won = cancel_wait(cx, &connection);
        if won {
            let error = error.then_some(&ErrorReply::UNBLOCKED);
            self.end_cancelled_wait(cx, &mut connection, error);
        }
        self.put_back(cx, connection);
        won
    }

    /// A client's user has changed. If the user may no longer run the blocked command, the client gets the error now, not when
    /// it would be served.
    pub fn recheck_blocked(&mut self, cx: &mut Context, connection: &mut Connection) {
        let Some(waiter) = connection.waiter() else {
            return;
        };
        let command = cx.table.by_id(waiter.command);
        let args = waiter.args.args(waiter.caller);
        let Some(refusal) = check_again(cx, connection, acl::Context::TopLevel, command, &args)
        else {
            return;
        };
        let error = refusal.into_reply(&connection.client.user, command);
        if cancel_wait(cx, connection) {
            self.blocked.unblock(cx, connection);
            cx.counters_of(command).rejected.add(1);
            self.write_error(cx, connection, &error);
            self.resume(cx, connection);
        }
    }

    /// Answers a client whose wait was cancelled: as if it had timed out, or with an error. The command counts as run.
    pub fn end_cancelled_wait(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        error: Option<&ErrorReply>,
    ) {
        if error.is_none() && ask_for_outcome(cx, connection) {
            return;
        }
        let Some(blocking) = self.blocked.unblock(cx, connection) else {
            return;
        };
        if let Some(awaiting) = &blocking.awaiting {
            stop_awaiting(cx, connection.place, awaiting.number);
        }
        count_served(cx, &blocking);
        match error {
            Some(error) => {
                cx.counters_of(blocking.command).failed.add(1);
                if !connection.needs_commit_gate() {
                    connection.dependency = Dependency::default(); // the error reveals no data
                }
                self.write_error(cx, connection, error);
            }
            None => self.write_reply(connection, |reply| reply.null_array()),
        }
        self.resume(cx, connection);
    }

    /// Sends their replies to this core's clients that were served.
    #[inline]
    pub fn take_served(&mut self, cx: &mut Context) {
        if !self.blocked.served.is_empty() {
            for (place, waiter, reply) in std::mem::take(&mut self.blocked.served) {
                self.on_served(cx, place, waiter, reply);
            }
        }
    }

    /// A client of this core has been served.
    pub fn on_served(
        &mut self,
        cx: &mut Context,
        place: Place,
        waiter: Arc<Waiter>,
        (reply, dependency): ServedReply,
    ) {
        let Some(mut connection) = self.connections.take(place) else {
            return; // it has disconnected after it was served
        };
        connection.dependency.merge(dependency);
        if connection
            .waiter()
            .is_some_and(|it| Arc::ptr_eq(&it, &waiter))
        {
            self.blocked.unblock(cx, &mut connection);
            let mut rest = &reply.bytes[..];
            if rest.len() >= cx.allowance.step && connection.client.reply_mode == ReplyMode::On {
                connection
                    .output
                    .append_shared(Shared::Reply(reply.clone()));
                rest = b"\r\n";
            }
            self.finish_with(cx, &mut connection, rest);
            self.write_late(cx, &mut connection);
            self.moving.leave_if_due(cx, &mut connection); // a worker is blocked at nearly all other times
        } else if connection.batch.is_some() {
            // The part that reports the blocking is still on its way.
            connection.served = Some((waiter, reply.bytes.clone()));
        }
        self.put_back(cx, connection);
    }
}

/// Registers a client with the keys it waits for; all their shards are held, as its command has just run on them.
pub fn register(
    held: &mut [impl DerefMut<Target = Shard>],
    (home, place): (usize, Place),
    command: &'static Registered,
    args: &Args<'_>,
    mut wait: Wait,
) -> Arc<Waiter> {
    let again = wait.again.take();
    let again = again.unwrap_or_else(|| OwnedArgs::copy_of(args));
    let (mut caller, place) = (args.caller, place.token());
    caller.waits = false; // it is served within another client's command, and cannot go to a worker
    let waiter = Waiter::new(home, place, command.id, again, caller, wait);
    let waiter = Arc::new(waiter);
    for key in waiter.keys() {
        if let Some(shard) = shard_for(held, key) {
            shard.blocked.add(caller.db, key, &waiter);
        }
    }
    waiter
}

/// Publishes that a client `begins` or ends to wait, if its keys are on several shards.
fn count_if_cross_shard(cx: &Context, blocking: &Blocking, begins: bool) {
    let Some(waiter) = blocking.waiter.as_ref().filter(|_| cx.shards > 1) else {
        return;
    };
    let (args, target) = (waiter.args.args(waiter.caller), waiter.wait.target);
    let keys = waiter.keys().chain(target.map(|it| args.get(it as usize)));
    let slots: Slots = keys.map(key_slot).collect();
    if cx.owners_of_slots(&slots).len() > 1 {
        cx.links.waiters.count(&slots, target.is_some(), begins);
    }
}

/// Cancels a client's wait. False if another core is serving the client: then the reply is on its way.
pub fn cancel_wait(cx: &mut Context, connection: &Connection) -> bool {
    let Some(waiter) = connection.waiter() else {
        return connection.blocked.is_some();
    };
    let has_won = waiter.win();
    if has_won {
        remove_waiter(cx, &mut [], &waiter);
    }
    has_won
}

/// Counts a command that had blocked, now that it has ended.
fn count_served(cx: &Context, blocking: &Blocking) {
    let counters = cx.counters();
    let of_command = &counters.commands[usize::from(blocking.command.id)];
    counters.processed.add(1);
    of_command.ran(0, cx.server.observatory.scale, cx.config.latency_tracking);
}

/// Removes a waiter from its keys: directly on the shards in `held`, by messages elsewhere.
pub fn remove_waiter(cx: &mut Context, held: &mut [&mut Shard], waiter: &Arc<Waiter>) {
    let mut told: SmallVec<usize, 8> = SmallVec::new();
    for key in waiter.keys() {
        let owner = cx.owner_of(key);
        if let Some(shard) = find_shard(held, owner) {
            shard.blocked.remove(waiter.caller.db, key, waiter);
        } else if !told.contains(&owner) {
            told.push(owner);
        }
    }
    for owner in told {
        let message = CoreMessage::RemoveWaiter(waiter.clone());
        cx.deregister_on(owner, message);
    }
}
