//! Suspends requests, and resumes them.
//!
//! A request that has not begun stays in its connection's input: `defer` keeps the connection, and `retry` parses the request again.
//! One that has begun leaves a [`Continuation`]. Work outside the event loop reports its end with `CoreMessage::Resume`.

use std::collections::HashMap;

use crate::net::{Awaited, Connection, RunningQuery};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::{CoreAnswer, CoreMessage};

use crate::clients::Clients;
use crate::context::Context;
use crate::core::Core;
use crate::persistence::reload::Reloading;
use crate::questions::Asked;
use crate::request::pipeline::Disposition;
use crate::transaction::multi::Exec;
use crate::transaction::pending::ShardsTask;

/// What a request that has begun waits for, with the state from which it continues.
pub(crate) enum Continuation {
    /// Insertion shards, and what to do with them.
    Insertion(ShardsTask),
    /// Answers of other cores.
    Answers {
        answers: Vec<Option<CoreAnswer>>,
        /// One request, or several that the control core answers together.
        requests: Vec<Asked>,
        /// Clock ticks when the question was asked.
        asked: u64,
        /// The client counts as blocked.
        blocks: bool,
        /// All data cores were asked.
        is_for_all: bool,
        /// Requested after the answers, and awaited before the reply ([`ControlAsk::barrier`]).
        barrier: Option<Box<ControlAsk>>,
        /// An EXEC that continues after the answer.
        exec: Option<Box<Exec>>,
    },
    /// A barrier before or after the commands of an EXEC.
    Barrier(Box<Exec>),
    /// A thread that holds all shards and reads files.
    Reloading(Reloading),
    /// The thread that asks other cluster nodes.
    Query(Box<RunningQuery>),
    /// The distributed queries before its MIGRATE.
    Migrate,
    /// The long commands of its batch, a key that another has locked, or the end of a pause that began meanwhile.
    Batch,
}

/// The suspended requests of a core. A connection keeps its place while it waits, even if it is closed.
#[derive(Default)]
pub(crate) struct Suspended {
    /// Those that have begun, by the index of their connection.
    pub begun: HashMap<u32, Continuation>,
    /// The connections of the others, in order of arrival, for each reason that has any.
    deferred: Vec<(Awaited, Vec<Place>)>,
    /// The connections in `begun` whose batch waits for the end of a pause.
    paused_batches: Vec<Place>,
}

impl Suspended {
    /// Suspends a request that has begun.
    pub fn suspend(&mut self, connection: &mut Connection, continuation: Continuation) {
        connection.state.wait_for(Awaited::Task);
        let earlier = self.begun.insert(connection.place.index, continuation);
        assert!(earlier.is_none(), "a connection waits for one thing");
    }

    /// Suspends a request that has not begun. If the connection has a batch, the request is tried again after that instead.
    pub fn defer(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        reason: Awaited,
    ) -> Disposition {
        if connection.batch.is_none() {
            connection.state.wait_for(reason);
            cx.counters().blocked.add((reason == Awaited::Pause).into());
            match self.deferred.iter_mut().find(|it| it.0 == reason) {
                Some((_, places)) => places.push(connection.place),
                None => self.deferred.push((reason, vec![connection.place])),
            }
        }
        Disposition::Wait
    }

    /// Suspends a returned batch that has not passed the admission checks, until requests that await a pause are retried.
    pub fn pause_batch(&mut self, cx: &Context, place: Place) {
        cx.counters().blocked.add(1);
        self.begun.insert(place.index, Continuation::Batch);
        self.paused_batches.push(place);
    }

    /// Ends the wait of a connection's deferred request, if it has one, without resuming it.
    fn end_deferral(&mut self, cx: &Context, connection: &mut Connection) {
        for (reason, places) in &mut self.deferred {
            // A trim is known by the index of its connection, which must not be reused before it ends.
            if connection.state.waits_for(*reason)
                && !matches!(reason, Awaited::Trim(_))
                && remove_place(places, connection.place)
            {
                cx.counters()
                    .blocked
                    .subtract((*reason == Awaited::Pause).into());
                connection.state.end_wait(*reason);
            }
        }
    }

    /// Whether requests are deferred for this reason.
    #[inline]
    pub fn has(&self, reason: Awaited) -> bool {
        self.deferred.iter().any(|it| it.0 == reason)
    }
}

/// Removes a connection from a list, and returns whether it was there.
fn remove_place(places: &mut Vec<Place>, place: Place) -> bool {
    places
        .extract_if(.., |other| *other == place)
        .next()
        .is_some()
}

impl Clients {
    /// Ends the wait of a client that has disconnected, or has shut down its sending side, unless its requests still have to run.
    #[cold]
    pub fn abandon(&mut self, cx: &mut Context, connection: &mut Connection) {
        let place = connection.place;
        if connection.blocked.is_some() {
            self.blocked.cancel_on_close(cx, connection);
            connection.state.close_after_replies();
        } else if connection.is_paused && connection.batch.is_some() {
            self.shut_down(cx, connection);
            if remove_place(&mut self.suspended.paused_batches, place) {
                cx.counters().blocked.subtract(1);
                cx.send(cx.index, CoreMessage::Resume(place));
            }
        } else if connection.is_paused || connection.state.is_closed() {
            connection.state.close_after_replies();
            self.suspended.end_deferral(cx, connection);
        } else if std::mem::take(&mut connection.waits_for_later_request) {
            self.suspended.end_deferral(cx, connection);
            self.resume(cx, connection);
        }
    }

    /// Resumes the requests that were deferred for this reason.
    pub fn retry(&mut self, cx: &mut Context, reason: Awaited) {
        if reason == Awaited::Pause {
            for place in self.suspended.paused_batches.drain(..) {
                cx.counters().blocked.subtract(1);
                cx.send(cx.index, CoreMessage::Resume(place));
            }
        }
        let found = self
            .suspended
            .deferred
            .extract_if(.., |it| it.0 == reason)
            .next();
        if let Some((_, places)) = found {
            self.resume_deferred(cx, reason, places);
        }
    }

    /// Resumes those requests that were deferred for this reason, and whose connections pass the test.
    pub fn retry_some(&mut self, cx: &mut Context, reason: Awaited, test: impl Fn(&Place) -> bool) {
        let mut deferred = self.suspended.deferred.iter_mut();
        if let Some((_, places)) = deferred.find(|(awaited, _)| *awaited == reason) {
            let chosen = places.extract_if(.., |place| test(place)).collect();
            (self.suspended.deferred).retain(|(_, places)| !places.is_empty());
            self.resume_deferred(cx, reason, chosen);
        }
    }

    fn resume_deferred(&mut self, cx: &mut Context, reason: Awaited, places: Vec<Place>) {
        for place in places {
            cx.counters()
                .blocked
                .subtract((reason == Awaited::Pause).into());
            if let Some(mut connection) = self.connections.take(place) {
                connection.state.end_wait(reason);
                connection.is_paused = false;
                connection.waits_for_later_request = false;
                self.resume(cx, &mut connection);
                self.put_back(cx, connection);
            }
        }
    }
}

impl Core {
    /// Continues a request whose work outside the event loop has ended.
    pub(crate) fn resume(&mut self, place: Place) {
        match self.clients.suspended.begun.remove(&place.index) {
            Some(Continuation::Query(running)) => self.on_query_ready(place, running),
            Some(Continuation::Reloading(reloading)) => self.take_reloaded(place, reloading),
            Some(Continuation::Migrate) => self.migrations.resume(place),
            Some(Continuation::Batch) => self.continue_batch(place),
            _ => unreachable!("the request waits for no work outside the event loop"),
        }
    }
}
