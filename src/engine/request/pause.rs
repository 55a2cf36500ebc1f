//! Pauses on one core: for CLIENT PAUSE, a hand-over or a stop. Which requests wait, and when the pause is reported as in
//! force.
//!
//! A core stops commands at once, but earlier ones may still be running on other cores. It reports the pause when these have
//! run: then no paused command runs anywhere, and the offset of the replication stream is final. A suspended batch is not awaited,
//! because it passes the admission checks again before it continues (`checks.rs`). A slot handoff drains the cores in the same way.

use std::sync::Arc;

use crate::net::{Awaited, Connection};
use slotwise_dispatch::client::Client;
use slotwise_dispatch::script_lookup::Lookup;
use slotwise_dispatch::spec::{Behavior, Flags};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreAnswer;
use slotwise_shard::transaction::Transaction;

use crate::background::tick_at_end_of_pause;
use crate::clients::Clients;
use crate::context::Context;
use crate::core::Core;
use crate::messages::Asker;
use crate::request::suspend::Continuation;

/// CLIENT PAUSE, or the pause of a failover or shutdown, as one core applies it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pause {
    /// Milliseconds on the steady clock; zero for none.
    until_ms: i64,
    writes_only: bool,
}

impl Pause {
    pub fn new(until_ms: i64, writes_only: bool) -> Self {
        Pause {
            until_ms,
            writes_only,
        }
    }

    /// Whether there is a pause.
    #[inline]
    pub fn is_on(self) -> bool {
        self.until_ms > 0
    }

    /// The end of the pause, in milliseconds on the steady clock; zero if there is none.
    #[inline]
    pub fn until_ms(self) -> i64 {
        self.until_ms
    }
}

/// A request for a pause that is not confirmed yet, and what was running when the pause began.
pub(crate) struct PauseRequest {
    asker: Asker,
    /// The connections with running requests, each with the number of its commands so far.
    connections: Vec<(Place, u64)>,
    transactions: Vec<Arc<Transaction>>,
}

impl Clients {
    /// Ends the pause and resumes the requests that it stopped.
    pub fn end_pause(&mut self, cx: &mut Context) {
        cx.pause = Pause::default();
        cx.refresh_home();
        self.retry(cx, Awaited::Pause);
    }

    /// Whether a connection has requests that can take effect without passing the admission checks again.
    pub fn has_running_requests(&self, connection: &Connection) -> bool {
        match self.suspended.begun.get(&connection.place.index) {
            Some(Continuation::Batch) => connection.client.primary,
            Some(Continuation::Insertion(_)) => true,
            _ => connection
                .batch
                .as_ref()
                .is_some_and(|it| it.query.is_none()),
        }
    }
}

impl Core {
    /// Starts, changes or ends a pause. The asker gets an answer at once unless it `waits`.
    pub(crate) fn set_pause(&mut self, pause: Pause, waits: bool, asker: Asker) {
        let old = std::mem::replace(&mut self.cx.pause, pause);
        if !old.is_on() {
            self.migrations.begin_drain(self.cx.clock.steady_ms());
        }
        tick_at_end_of_pause(&mut self.cx);
        self.cx.refresh_home();
        if !pause.is_on() || pause.writes_only && !old.writes_only {
            self.clients.retry(&mut self.cx, Awaited::Pause);
        }
        if !waits {
            return self.reply_to(asker, CoreAnswer::Done);
        }
        let running = self
            .clients
            .connections
            .iter()
            .filter(|it| self.clients.has_running_requests(it));
        let connections = running.map(|it| (it.place, it.commands)).collect();
        let transactions = self.transactions.all().cloned().collect();
        self.pause_requests.push(PauseRequest {
            asker,
            connections,
            transactions,
        });
        self.report_pauses();
    }

    /// Confirms the pauses before which all commands have ended. Called at the end of a turn.
    pub(crate) fn report_pauses(&mut self) {
        for mut request in std::mem::take(&mut self.pause_requests) {
            let is_running = |it: &Arc<Transaction>| {
                self.transactions.all().any(|other| {
                    Arc::ptr_eq(it, other)
                        || other.place == it.place && other.postponements > it.postponements
                })
            };
            request.transactions.retain(is_running);
            request.connections.retain(|(place, commands)| {
                let connection = self.clients.connections.get(place.index as usize);
                connection.is_some_and(|it| {
                    (it.place, it.commands) == (*place, *commands)
                        && self.clients.has_running_requests(it)
                })
            });
            let is_in_force = request.transactions.is_empty()
                && !self.cx.scripting.runs()
                && (!self.cx.pause.is_on()
                    || self.migrations.is_drained(self.cx.clock.steady_ms()))
                && !self.migrations.delays_handoff(&self.cx)
                && request.connections.is_empty();
            if is_in_force {
                // A failover takes the replication offset as final, so it must include the earlier writes of this turn.
                self.aof.flush_home(&mut self.cx);
                self.reply_to(request.asker, CoreAnswer::Done);
            } else {
                self.pause_requests.push(request);
            }
        }
    }
}

/// Whether a command has to wait because of a pause.
pub fn is_paused(cx: &Context, command: &Registered, args: &Args<'_>, client: &Client) -> bool {
    cx.pause.until_ms() > cx.clock.steady_ms()
        && (!cx.pause.writes_only || may_write(cx, command, args, client))
}

/// Whether a command may write, or is an EXEC of one that may.
pub fn may_write(cx: &Context, command: &Registered, args: &Args<'_>, client: &Client) -> bool {
    // A script that is declared as read-only counts as such.
    let writes = |command: &Registered, args: &Args<'_>| {
        let kinds = Flags::WRITE.and(Flags::MAY_REPLICATE);
        command.spec.flags.any(kinds) && !cx.scripting.scripts().is_reading_script(command, args)
    };
    writes(command, args)
        || (command.is(Behavior::Exec)
            && client.multi.as_ref().is_some_and(|multi| {
                let mut queue = multi.queue.iter();
                queue.any(|queued| writes(queued.command, &queued.args.args(client.caller())))
            }))
}
