//! Passes clients on to other cores, which serve them from then on.
//!
//! The control core says how many (`control/balance.rs`). A client can move while nothing here refers to it: it waits for
//! nothing, watches no keys and listens to nothing. First its receive operation is cancelled and its replies are sent, then its
//! connection goes to the other core as it is, with the input read so far. The client notices nothing.
//!
//! Meanwhile no core reads the connection. Its old core remembers it until the new one has run what came before: then it has
//! settled. Until then the old core cannot tell another one that all subscriptions sent to it have run (`publish_barrier.rs`).

use std::any::Any;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::mesh::Place;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection, Counted, Hold, Leaving};

use crate::engine::clients::Clients;
use crate::engine::clients::connections::stop_reading;
use crate::engine::context::Context;
use crate::engine::request::long_input::resume_reading;

/// Most places looked at for one message.
const LOOKS_MAX: usize = 4096;
/// For so long after the control core's message clients leave as soon as they can.
const LEAVE_MS: i64 = 500;

/// Clients that come and go.
#[derive(Default)]
pub(crate) struct Departures {
    /// The place where the next search begins.
    next: usize,
    /// Clients that were busy when they were to leave.
    due: Option<Due>,
    /// Clients that have begun to leave and have not settled: in which turn they began, and their places here.
    departures: VecDeque<(u64, Place)>,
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

    /// Serves a client here after all, since it has ended its side or does not read its replies.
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
            let is_stuck = begun < cx.clock.turn() && !connection.receiving;
            if is_stuck && matches!(connection.leaving, Some(Leaving::ToCore(_))) {
                self.stay(cx, &mut connection);
            }
            cx.poll_again(true);
            self.put_back(cx, connection);
        }
        !departures.is_empty()
    }

    /// Sends a client's connection, on which no operation is running, to another core.
    pub fn send_to_core(&mut self, cx: &mut Context, mut connection: Box<Connection>, core: u16) {
        let core = usize::from(core);
        cx.links.core(core).connections.fetch_add(1, Relaxed);
        self.deregister_client(cx, &mut connection);
        self.connections.free_place(connection.place);
        let from = cx.index as u16;
        cx.send(core, CoreMessage::TakeOver { from, connection });
    }

    /// Serves a client that has come from another core.
    pub fn take_over(&mut self, cx: &mut Context, from: u16, connection: Box<dyn Any + Send>) {
        let Ok(mut connection) = connection.downcast::<Connection>() else {
            unreachable!("only connections are passed on");
        };
        self.answer_after_input(cx, from, CoreMessage::Settled(connection.place));
        connection.place = self.connections.new_place();
        connection.arrived = cx.clock.turn();
        connection.state.end_wait(Awaited::Migration);
        connection.counted = Counted::default();
        match cx.round.is_gating() {
            true => connection.output.hold_new(Hold::Disk),
            false => connection.output.end_hold(Hold::Disk),
        }
        cx.counters().connected.add(1);
        cx.counters().taken_over.add(1);
        if !connection.client.take_over(&cx.users) {
            self.shut_down(cx, &mut connection);
        }
        resume_reading(cx, &mut connection);
        self.make_ready(cx, &mut connection);
        self.put_back(cx, connection);
    }
}

/// Whether a client can move. One that has just arrived settles first.
fn may_leave(cx: &Context, connection: &Connection) -> bool {
    connection.can_move() && connection.arrived + 1 < cx.clock.turn()
}
