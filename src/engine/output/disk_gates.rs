//! Releases replies, or gates them until the data that they depend on is written and committed.

use std::sync::Arc;

use crate::net::{AwaitedGates, Connection, Hold};
use slotwise_foundation::base::clock::ticks;
use slotwise_shard::Shard;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::mesh::{Fragment, Place};
use slotwise_shard::transaction::{Outcome, Transaction};
use slotwise_store::persistence::aof::log::{LogPosition, last_of_each_file};

use crate::clients::Clients;
use crate::clients::connections::Connections;
use crate::context::Context;
use crate::output::gate_list::{Gate, Opened};
use crate::output::unaffected::{are_unaffected, take_unaffected};
use crate::persistence::log::{Aof, Outcomes};
use crate::request::exchange::Exchange;
use crate::transaction::split::note_logged;

/// A transaction, one of its shards, and the outcome there.
pub(crate) type Arrival = (Arc<Transaction>, usize, Outcome);

/// What a gate holds beside the output of connections, released when the log positions are reached.
#[derive(Default)]
pub(crate) struct Behind {
    pub positions: Vec<LogPosition>,
    /// A split transaction that must be committed too; zero for none.
    commit: u64,
    /// Replies to the requests of other cores.
    replies: Vec<Box<Fragment>>,
    pub(crate) arrivals: Vec<Arrival>,
    pub(crate) mails: Vec<(usize, CoreMessage)>,
}

impl Aof {
    /// Whether a connection's last direct writes have yet to pass the disk's gate, which later ordered writes must not precede.
    #[inline]
    pub fn awaits_disk(&self, cx: &Context, connection: &Connection) -> bool {
        let unlogged = connection.unlogged;
        cx.restrictions.notes_reads && unlogged.round == cx.round.number()
            || !cx.links.commits.includes(unlogged.commit)
    }

    /// Logs a connection's direct writes before it writes to other shards.
    pub fn flush_earlier_writes(&mut self, cx: &mut Context, connection: &Connection) {
        if connection.unlogged.round == cx.round.number() {
            self.flush_home(cx);
        }
    }

    /// Ends a round of log writes. Its replies are gated if they depend on a transaction that is not committed.
    #[inline]
    pub fn end_round(&mut self, cx: &mut Context) {
        self.slow |= cx.round.end(&cx.links.commits);
    }

    /// Hands in the outcomes of fragments that have run on a held shard. If the home shard has something to log, they wait for the end of
    /// the round, so that one append covers them all.
    pub fn submit_fragments(&mut self, cx: &mut Context, shard: &mut Shard, outcomes: Outcomes) {
        if shard.index == cx.index && shard.effects.needs_flush() {
            return self.unlogged.extend(outcomes);
        }
        self.flush(cx, shard);
        for (transaction, outcome) in outcomes {
            self.submit_outcome(cx, transaction, shard.index, outcome);
        }
    }

    /// Whether such outcomes wait for the next append.
    #[inline]
    pub fn has_unlogged(&self) -> bool {
        !self.unlogged.is_empty()
    }

    /// Logs and hands in such outcomes now, before work that may take long.
    #[inline]
    pub fn flush_fragments(&mut self, cx: &mut Context) {
        if self.has_unlogged() {
            self.flush_home(cx);
        }
    }

    /// Called after the home shard's append.
    pub fn submit_logged(&mut self, cx: &mut Context) {
        for (transaction, outcome) in std::mem::take(&mut self.unlogged) {
            self.submit_outcome(cx, transaction, cx.index, outcome);
        }
    }

    /// Hands in the outcome of a transaction on one shard, as soon as what it has written there is logged.
    pub fn submit_outcome(
        &mut self,
        cx: &mut Context,
        transaction: Arc<Transaction>,
        shard: usize,
        outcome: Outcome,
    ) {
        if cx.round.is_gating() {
            self.arrivals.push((transaction, shard, outcome));
        } else {
            arrive(cx, (transaction, shard, outcome));
        }
    }

    /// Sends an answer to a client of another core at the end of the turn, when the data it depends on is written.
    pub fn mail_later(&mut self, to: usize, message: CoreMessage) {
        self.mails.push((to, message));
    }

    /// Sends such answers now, unless they have to wait for the disk.
    pub fn send_logged_mails(&mut self, cx: &mut Context) {
        if !cx.round.is_gating() && !self.mails.is_empty() {
            self.flush_home(cx);
            if !cx.round.is_gating() && cx.links.commits.includes(cx.round.commit()) {
                self.send_mails(cx);
            }
        }
    }

    /// Whether anything waits to be sent or put behind a gate.
    #[inline]
    pub fn has_pending_output(&self, cx: &Context) -> bool {
        cx.round.is_gating() || !self.mails.is_empty() || !self.released.is_empty()
    }

    /// At the end of a turn: sends its replies, or puts them behind a gate until the data they depend on is written.
    pub fn gate_or_release(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        exchange: &mut Exchange,
    ) {
        if !cx.round.is_gating() {
            self.send_mails(cx);
            self.release(exchange);
            return;
        }
        if cx.round.is_ungated() {
            self.gate_connections(cx, &mut clients.connections);
        }
        if !self.gates.is_empty() {
            self.open_gates(cx, clients);
        }
        // The client of a running script is out of reach, so its earlier replies are gated in the round in which the script ends.
        let mut positions = match cx.scripting.runs() {
            true => self.positions.clone(),
            false => std::mem::take(&mut self.positions),
        };
        self.own.retain(|position| !position.is_reached());
        positions.extend(self.own.iter().cloned());
        positions.retain(|position| !position.is_reached());
        if cx.role.is_replica {
            self.applied = unreached(self.applied.iter().chain(&positions));
        }
        // Commits depend on these outcomes, so they wait for the disk only.
        let arrivals = std::mem::take(&mut self.arrivals);
        if positions.is_empty() {
            arrivals.into_iter().for_each(|arrival| arrive(cx, arrival));
        } else if !arrivals.is_empty() {
            self.await_positions(Behind {
                positions: positions.clone(),
                arrivals,
                ..Behind::default()
            });
        }
        let commit = cx.round.take_commit();
        let is_free = positions.is_empty() && cx.links.commits.includes(commit);
        let notes_reads = cx.restrictions.notes_reads;
        let shard = cx.shard.as_deref().or(cx.reserved_shard.as_deref());
        clients.connections.for_each_dirty(|connection| {
            let blocks = connection.output.close();
            let is_unaffected = notes_reads && take_unaffected(connection, shard);
            // Output of a connection that has a closed gate waits for that gate, even if this turn's does not depend on the
            // disk.
            if (is_free || is_unaffected) && connection.disk_gates == 0 {
                connection.output.pass(Hold::Disk, blocks);
            }
        });
        if is_free {
            self.send_mails(cx);
        } else {
            self.add_gate(cx, &mut clients.connections, exchange, positions, commit);
        }
        if self.slow {
            self.await_writes(cx);
        }
        self.release(exchange);
    }

    /// Logs what this core has applied of a primary's stream, and returns the positions that must be reached before that is
    /// acknowledged. The core is woken when they are, and the split transaction `commit` is committed.
    pub fn log_applied(&mut self, cx: &mut Context, commit: u64) -> Vec<LogPosition> {
        self.flush_home(cx);
        let is_committed = cx.links.commits.includes(commit);
        if is_committed && !cx.round.is_gating() && self.applied.is_empty() {
            return Vec::new();
        }
        self.applied = unreached(self.applied.iter().chain(&self.positions).chain(&self.own));
        if !(is_committed && self.applied.is_empty()) {
            self.await_positions(Behind {
                positions: self.applied.clone(),
                commit,
                ..Behind::default()
            });
            self.slow |= !cx.round.is_gating();
            cx.round.begin_gating();
            cx.poll_again(true); // the next round asks for a wakeup
        }
        self.applied.clone()
    }

    /// Puts the replies of the round that has just ended behind a gate.
    fn add_gate(
        &mut self,
        cx: &Context,
        connections: &mut Connections,
        exchange: &mut Exchange,
        positions: Vec<LogPosition>,
        commit: u64,
    ) {
        let notes_reads = cx.restrictions.notes_reads;
        let shard = cx.shard.as_deref().or(cx.reserved_shard.as_deref());
        let mut outputs = Vec::with_capacity(connections.dirty());
        let (round, now) = (cx.round.number() - 1, ticks());
        connections.for_each_dirty(|connection| {
            if !connection.has_ungated_output() {
                return;
            }
            let blocks = connection.output.close();
            // Messages from other clients do not extend a wait, but its own writes do.
            if !connection.awaited_gates.has(AwaitedGates::DISK)
                || connection.unlogged.round >= round
            {
                connection.awaited_gates.add(AwaitedGates::DISK);
                connection.resumes_after_block = blocks;
                connection.timing.waits_since = now;
            }
            connection.disk_gates += 1;
            connection.disk_gated_to = blocks;
            outputs.push((connection.place, blocks));
        });
        // A fragment waits for its commit at its home core.
        let must_wait = |fragment: &Fragment| {
            !(positions.is_empty() || notes_reads && are_unaffected(fragment, shard, cx.table))
        };
        let rest = Behind {
            replies: exchange.take_replies(must_wait),
            mails: std::mem::take(&mut self.mails),
            positions,
            commit,
            ..Behind::default()
        };
        let holds = !outputs.is_empty() || !rest.replies.is_empty() || !rest.mails.is_empty();
        if holds {
            self.gates.push(Gate { outputs, rest });
        }
    }

    /// Sends the replies to other cores that gates have released.
    fn release(&mut self, exchange: &mut Exchange) {
        for fragment in self.released.drain(..) {
            exchange.reply(fragment);
        }
    }

    fn send_mails(&mut self, cx: &mut Context) {
        if !self.mails.is_empty() {
            for (to, message) in std::mem::take(&mut self.mails) {
                cx.send(to, message);
            }
        }
    }

    /// Opens the gates whose log positions are reached and sends what they held.
    pub fn open_gates(&mut self, cx: &mut Context, clients: &mut Clients) {
        let Opened { outputs, rests } = self.gates.open(|gate| {
            gate.rest
                .positions
                .retain(|position| !position.is_reached());
            if cx.links.commits.includes(gate.rest.commit) {
                gate.rest.commit = 0;
            }
            gate.rest.positions.is_empty() && gate.rest.commit == 0
        });
        for (place, may_leave) in outputs {
            self.pass_gate(cx, clients, place, may_leave);
        }
        for rest in rests {
            self.released.extend(rest.replies);
            for arrival in rest.arrivals {
                arrive(cx, arrival);
            }
            for (to, message) in rest.mails {
                cx.send(to, message);
            }
        }
    }

    /// A gate that held output of this connection has opened. Its output up to block `may_leave` is sent now.
    fn pass_gate(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        place: Place,
        may_leave: Option<u64>,
    ) {
        let Some(mut connection) = clients.connections.take(place) else {
            if clients.connections.is_being_served(place) {
                // Its script is running. A gate without a condition keeps its output until then.
                self.gates.push(Gate {
                    outputs: vec![(place, may_leave.unwrap_or(0))],
                    rest: Behind::default(),
                });
            }
            return;
        };
        connection.disk_gates -= 1;
        if let Some(blocks) = may_leave {
            connection.output.pass(Hold::Disk, blocks);
            if blocks >= connection.resumes_after_block {
                connection.awaited_gates.remove(AwaitedGates::DISK);
                connection.timing.disk += connection.timing.end_wait(ticks());
            }
            clients.resume(cx, &mut connection);
        }
        clients.put_back(cx, connection);
    }

    /// Adds a gate that holds no connection's output.
    fn await_positions(&mut self, rest: Behind) {
        let outputs = Vec::new();
        self.gates.push(Gate { outputs, rest });
    }

    /// The oldest transaction for whose commit a gate waits.
    pub fn awaited_commit(&self) -> Option<u64> {
        let commits = self.gates.rests().map(|rest| rest.commit);
        commits.filter(|commit| *commit > 0).min()
    }

    /// Begins to gate replies, since one depends on unwritten data. Connections are gated at the end of the turn, before any of
    /// its output is sent.
    #[cold]
    pub fn begin_gating(&mut self, cx: &mut Context) {
        self.slow = true;
        cx.round.begin_gating();
        cx.restrictions.notes_reads = !cx.journal().is_open();
    }

    /// Gates the output of all connections.
    #[cold]
    pub fn gate_connections(&mut self, cx: &mut Context, connections: &mut Connections) {
        cx.round.all_gated();
        connections.change_output(|output| {
            let changes = !output.has_hold(Hold::Disk);
            if changes {
                output.hold(Hold::Disk);
            }
            changes
        });
    }

    /// Regular work while replies are gated: opens gates, and ends gating when no reply waits any more.
    #[cold]
    pub fn gates_tick(&mut self, cx: &mut Context, clients: &mut Clients) {
        self.open_gates(cx, clients);
        if !self.is_idle() {
            return;
        }
        (self.slow, cx.restrictions.notes_reads) = (false, false);
        if cx.round.is_ungated() {
            return;
        }
        cx.round.end_gating();
        clients.connections.change_output(|output| {
            output.end_hold(Hold::Disk);
            true
        });
    }

    /// At the end of a turn: asks the threads that write logs to wake this core when they reach a position that it waits for.
    #[cold]
    pub fn await_writes(&mut self, cx: &mut Context) {
        let waits = |position: &&LogPosition| !position.is_written();
        let positions = self.gates.rests().flat_map(|rest| &rest.positions);
        for position in positions.filter(waits) {
            position.wake_when_written(cx.index);
            // It was written before the thread knew that this core waits: run the next turn at once.
            cx.poll_again(position.is_written());
        }
    }

    /// Whether nothing waits for a log position that is not reached.
    fn is_idle(&mut self) -> bool {
        self.own.retain(|position| !position.is_reached());
        self.gates.is_empty()
            && self.arrivals.is_empty()
            && self.own.is_empty()
            && self.positions.is_empty()
    }
}

fn unreached<'a>(positions: impl Iterator<Item = &'a LogPosition>) -> Vec<LogPosition> {
    last_of_each_file(positions.filter(|position| !position.is_reached()))
}

fn arrive(cx: &mut Context, (transaction, shard, outcome): Arrival) {
    note_logged(cx, &transaction, shard);
    if transaction.arrive(shard, outcome) {
        cx.on_complete(transaction);
    } else if transaction.useful_arrivals() > 0 {
        cx.wake(transaction.home); // a busy shard must not hold up the batches that do not need it
    }
}
