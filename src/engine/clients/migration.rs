//! Passes clients on to other cores, which serve them from then on.
//!
//! The control core says how many (`control/balance.rs`). A client can move while it waits for
//! nothing and watches no keys. First its receive operation is cancelled and its replies are sent, then its
//! connection goes to the other core as it is, with the input read so far. The client notices nothing.
//!
//! Subscribers and tracking clients move together with all shards, so that no push arises before they have their new addresses.
//!
//! Whatever addresses a client has to find it once. No client is passed on while a question to all cores is open
//! (`Links::open_questions`), and one that a question has tied to its core since it began to leave stays.
//!
//! Meanwhile no core reads the connection. Its old core remembers it until the new one has run what came before: then it has
//! settled. Until then the old core cannot tell another one that all subscriptions sent to it have run (`publish_barrier.rs`).

use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::net::{Awaited, Connection, Counted, Hold, Leaving};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::mesh::sync::lock;
use slotwise_shard::pubsub::Topic;
use slotwise_shard::{Holder, UnheldShard};

use crate::clients::Clients;
use crate::clients::connections::stop_reading;
use crate::context::{Context, Held};
use crate::core::Core;
use crate::request::long_input::resume_reading;

/// Most places looked at for one message.
const LOOKS_MAX: usize = 4096;
/// For so long after the control core's message clients leave as soon as they can.
const LEAVE_MS: i64 = 500;
/// The most registrations that move while all shards are held, counted on each shard. A client with more stays.
const REGISTRATIONS_MAX: usize = 16 * 1024;

/// Clients on their way from a core, with all shards if they get pushes.
type Arrivals = (u16, Vec<Box<Connection>>, Vec<Box<UnheldShard>>);

/// Clients that come and go.
#[derive(Default)]
pub(crate) struct Departures {
    /// The place where the next search begins.
    next: usize,
    /// Clients that were busy when they were to leave.
    due: Option<Due>,
    /// Clients that have begun to leave and have not settled: in which turn they began, and their places here.
    departures: VecDeque<(u64, Place)>,
    /// A task is gathering the shards for those that get pushes.
    awaits_shards: bool,
}

/// Clients that leave as soon as they can.
struct Due {
    to: u16,
    count: u32,
    until_ms: i64,
}

impl Departures {
    /// Called when a client that has waited for other cores has been answered. Lets it leave if it was to do so before.
    #[inline]
    pub fn leave_if_due(&mut self, cx: &mut Context, connection: &mut Connection) {
        if self.due.is_some() && may_leave(cx, connection) {
            self.leave_now(cx, connection);
        }
    }

    #[cold]
    fn leave_now(&mut self, cx: &mut Context, connection: &mut Connection) {
        let now = cx.clock.steady_ms();
        if let Some(mut due) = self.due.take()
            && now < due.until_ms
        {
            self.begin_migration(cx, connection, due.to);
            due.count -= 1;
            self.due = (due.count > 0).then_some(due);
        }
    }

    fn begin_migration(&mut self, cx: &mut Context, connection: &mut Connection, to: u16) {
        self.departures
            .push_back((cx.clock.turn(), connection.place));
        self.publish_departures(cx);
        connection.state.wait_for(Awaited::Migration); // its input is kept for the other core
        connection.leaving = Some(Leaving::ToCore(to));
        stop_reading(cx, connection);
    }

    /// Gathers all shards for a departing client that gets pushes, once it is no longer read.
    pub fn await_shards(&mut self, cx: &mut Context, connection: &Connection) {
        if !connection.receiving && !std::mem::replace(&mut self.awaits_shards, true) {
            cx.begin_task_despite_loading(Core::move_with_shards);
        }
    }

    /// A client that has left is served again.
    pub fn on_settled(&mut self, cx: &Context, place: Place) {
        let departures = &mut self.departures;
        if let Some(at) = departures.iter().position(|(_, left)| *left == place) {
            departures.remove(at);
        }
        self.publish_departures(cx);
    }

    /// Tells the other cores how many clients are on their way.
    fn publish_departures(&self, cx: &Context) {
        let count = self.departures.len();
        cx.link().departures.store(count, SeqCst);
    }
}

impl Clients {
    /// Begins to pass up to `count` clients on to another core: those that can leave now, then others when they have been answered.
    pub fn move_clients(&mut self, cx: &mut Context, to: u16, count: u32) {
        let places = self.connections.len();
        let (mut left, mut busy) = (count, 0);
        self.moving.due = None;
        for _ in 0..places.min(LOOKS_MAX) {
            if left == 0 {
                return;
            }
            self.moving.next = (self.moving.next + 1) % places;
            let Some(mut connection) = self.connections.take_at(self.moving.next) else {
                continue;
            };
            if may_leave(cx, &connection) {
                left -= 1;
                self.moving.begin_migration(cx, &mut connection, to);
                self.put_back(cx, connection);
            } else {
                busy += 1;
                self.connections.put(connection);
            }
        }
        self.moving.due = (left.min(busy) > 0).then_some(Due {
            to,
            count: left.min(busy),
            until_ms: cx.clock.steady_ms() + LEAVE_MS,
        });
    }

    /// Serves a client here after all, for example because it has ended its side or does not read its replies.
    pub fn stay(&mut self, cx: &mut Context, connection: &mut Connection) {
        connection.leaving = None;
        connection.state.end_wait(Awaited::Migration);
        connection.arrived = cx.clock.turn();
        self.answer_after_input(cx, cx.index as u16, CoreMessage::Settled(connection.place));
        resume_reading(cx, connection);
        self.make_ready(cx, connection);
    }

    /// Whether clients are on their way that have begun to leave in this turn or before. Those whose replies cannot be sent at
    /// once stay.
    pub fn has_departures(&mut self, cx: &mut Context, until: u64) -> bool {
        let begun = |departure: &&(u64, Place)| departure.0 <= until;
        let departures = self.moving.departures.iter().take_while(begun);
        let departures: Vec<_> = departures.copied().collect();
        for &(begun, place) in &departures {
            let Some(mut connection) = self.connections.take(place) else {
                continue; // it has left
            };
            // Its replies were sent when the next turn began, and its receive was cancelled.
            let is_stuck =
                begun < cx.clock.turn() && !(connection.receiving || connection.gets_pushes());
            if is_stuck && matches!(connection.leaving, Some(Leaving::ToCore(_))) {
                self.stay(cx, &mut connection);
            }
            cx.poll_again(true);
            self.put_back(cx, connection);
        }
        !departures.is_empty()
    }

    /// Sends connections, on which no operation is running, to another core.
    pub fn send_to_core(
        &mut self,
        cx: &mut Context,
        core: u16,
        mut connections: Vec<Box<Connection>>,
        shards: Vec<Box<UnheldShard>>,
    ) {
        for connection in &mut connections {
            cx.links.core(core.into()).connections.fetch_add(1, Relaxed);
            cx.link().connections.fetch_sub(1, Relaxed);
            cx.counters().net_arrivals.subtract_wrapping(1);
            self.memory.discount_client(cx, connection);
            self.connections.free_place(connection.place);
        }
        let arrivals: Arrivals = (cx.index as u16, connections, shards);
        cx.send(core.into(), CoreMessage::TakeOver(Box::new(arrivals)));
    }

    /// Serves a client that has come from another core.
    fn take_over(
        &mut self,
        cx: &mut Context,
        from: u16,
        mut connection: Box<Connection>,
        held: &mut Held,
    ) {
        self.answer_after_input(cx, from, CoreMessage::Settled(connection.place));
        connection.place = self.connections.new_place();
        connection.arrived = cx.clock.turn();
        connection.state.end_wait(Awaited::Migration);
        (connection.counted, connection.dirty, connection.ready) =
            (Counted::default(), false, false);
        if connection.gets_pushes() {
            self.announce_now(cx, held, |it| it.note_move(cx, &mut connection, true));
        }
        match cx.round.is_gating() {
            true => connection.output.hold_new(Hold::Disk),
            false => connection.output.end_hold(Hold::Disk),
        }
        cx.counters().net_arrivals.add(1);
        cx.counters().taken_over.add(1);
        resume_reading(cx, &mut connection);
        self.make_ready(cx, &mut connection);
        self.put_back(cx, connection);
    }
}

impl Core {
    /// Moves departing clients that get pushes to one core, which releases the shards.
    fn move_with_shards(&mut self, held: &mut Held) {
        self.collect_pushes(held); // of background work
        self.post_pushes(held);
        let (links, cx, clients) = (self.cx.links.clone(), &mut self.cx, &mut self.clients);
        clients.deliver_mailed(cx, &mut None);
        clients.moving.awaits_shards = false;
        let questions = lock(&links.open_questions);
        // In a cluster, the end of a sharded subscription may be on its way to the old address.
        let may_move =
            *questions == 0 && (cx.slots.map().is_none() || clients.subscribers.is_settled());
        let (mut target, mut moved, mut cost) = (None, Vec::new(), 0);
        for (_, place) in clients.moving.departures.clone() {
            let Some(mut connection) = clients.connections.take(place) else {
                continue;
            };
            if let Some(Leaving::ToCore(to)) = connection.leaving
                && connection.gets_pushes()
                && !connection.receiving
                && cost < REGISTRATIONS_MAX
                && *target.get_or_insert(to) == to
            {
                if may_move && connection.client.can_move() && can_move_output(&connection) {
                    (cost, connection.leaving) = (cost + registrations(cx, &connection), None);
                    clients.announce_now(cx, held, |it| it.note_move(cx, &mut connection, false));
                    moved.push(connection);
                    continue;
                }
                clients.stay(cx, &mut connection);
            }
            // Handing another kind of client over would take the lock again.
            match connection.gets_pushes() {
                true => clients.put_back(cx, connection),
                false => clients.connections.put(connection),
            }
        }
        if let Some(to) = target.filter(|_| !moved.is_empty()) {
            let shards = self.release(std::mem::take(held));
            self.clients.send_to_core(&mut self.cx, to, moved, shards);
        }
    }

    /// Serves clients that have come from another core.
    pub(crate) fn take_over(&mut self, arrivals: Box<dyn Any + Send>) {
        let (from, connections, shards): Arrivals = *arrivals.downcast().expect("it has this type");
        let mut held = self.acquire(shards);
        for connection in connections {
            self.clients
                .take_over(&mut self.cx, from, connection, &mut held);
        }
        self.release_shards(held);
    }
}

/// Whether another core can send a client's remaining output. Writers rely on this one having sent the invalidations.
fn can_move_output(connection: &Connection) -> bool {
    let output = &connection.output;
    let is_gated = output.has_hold(Hold::Disk)
        || output.has_hold(Hold::Replicas)
        || output.has_hold(Hold::Journal)
        || connection.dependency.is_some();
    !connection.awaited_gates.is_any()
        && connection.disk_gates == 0
        && (output.is_done() || !(is_gated || output.is_sending() || connection.tracks))
}

/// The number of entries for a client on all shards, at most.
fn registrations(cx: &Context, connection: &Connection) -> usize {
    let subscriptions = Topic::ALL.map(|it| connection.client.subscriptions(it));
    cx.shards * (1 + subscriptions.iter().sum::<usize>())
}

/// Whether a client can move. One that has just arrived settles first.
fn may_leave(cx: &Context, connection: &Connection) -> bool {
    connection.can_move()
        && connection.arrived + 1 < cx.clock.turn()
        && !(connection.gets_pushes()
            && (cx.refuses_most() || registrations(cx, connection) > REGISTRATIONS_MAX))
}
