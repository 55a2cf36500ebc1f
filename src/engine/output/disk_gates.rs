//! Disk gates hold the output of a *round*, which is the period between two calls of `Core::log_changes`. They open when the log data that
//! the output depends on is written, and any split transaction that it depends on is committed.
//!
//! Normally a core writes its log itself before it sends replies, and needs no gate. There are two exceptions:
//!
//! - The disk is slow, so a thread writes the log (`persistence/slow_disk.rs`). Replies wait until it has reached certain *log positions*.
//! - A reply depends on a split transaction that some shard has not logged yet. Recovery would drop that transaction and everything after
//!   it, so replies wait until it is *committed*, which means that all its shards have logged it.
//!
//! A disk gate also holds the replies and messages that this core has produced for clients of other cores, because those cores would send
//! them without waiting for this core's log data. A core that adds disk gates is said to be *gating* (`round.rs`). Once it has started, it
//! continues until a periodic tick finds that nothing waits any more.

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

/// The outcome of a transaction on one of its shards, which has yet to be reported to the transaction.
pub(crate) struct Arrival {
    transaction: Arc<Transaction>,
    shard: usize,
    outcome: Outcome,
}

/// The condition of a disk gate, and what the gate holds besides the output of this core's connections.
#[derive(Default)]
pub(crate) struct DiskWait {
    /// The log positions that must be reached.
    pub positions: Vec<LogPosition>,
    /// The split transaction that must be committed, or zero if there is none.
    commit: u64,
    /// Finished fragments, which carry replies back to other cores.
    replies: Vec<Box<Fragment>>,
    /// Outcomes that are reported to their transactions when the gate opens.
    arrivals: Vec<Arrival>,
    /// Messages for clients of other cores, each with the index of its destination core.
    mails: Vec<(usize, CoreMessage)>,
}

impl Aof {
    /// Whether the writes that a connection has made outside of a batch could still be lost in a crash. Its later requests for other
    /// shards must wait meanwhile, or recovery could keep a later write without an earlier one.
    #[inline]
    pub fn awaits_disk(&self, cx: &Context, connection: &Connection) -> bool {
        let unlogged = connection.unlogged;
        cx.restrictions.notes_reads && self.slow && unlogged.round == cx.round.number()
            || !cx.links.commits.includes(unlogged.commit)
    }

    /// Logs the writes that a connection has made on the home shard in this round. Call this before the connection writes to other
    /// shards.
    pub fn flush_earlier_writes(&mut self, cx: &mut Context, connection: &Connection) {
        if connection.unlogged.round == cx.round.number() {
            self.flush_home(cx);
        }
    }

    /// Ends a round of log writes, and starts gating if its replies depend on a split transaction that is not committed.
    #[inline]
    pub fn end_round(&mut self, cx: &mut Context) {
        self.slow |= cx.round.end(&cx.links.commits);
    }

    /// Logs the writes of the split transactions that have run on `shard`, and then reports their outcomes. If `shard` is the home shard
    /// and has unlogged writes, the outcomes instead wait for its next append, so that several transactions share one append.
    pub fn submit_fragments(&mut self, cx: &mut Context, shard: &mut Shard, outcomes: Outcomes) {
        if shard.index == cx.index && shard.effects.needs_flush() {
            return self.unlogged.extend(outcomes);
        }
        self.flush(cx, shard);
        for (transaction, outcome) in outcomes {
            self.submit_outcome(cx, transaction, shard.index, outcome);
        }
    }

    /// Whether outcomes of split transactions are waiting for the home shard's next append.
    #[inline]
    pub fn has_unlogged(&self) -> bool {
        !self.unlogged.is_empty()
    }

    /// Appends to the home shard's log now if outcomes are waiting for that. Call this before work that may take long, so that other
    /// cores do not wait for it.
    #[inline]
    pub fn flush_fragments(&mut self, cx: &mut Context) {
        if self.has_unlogged() {
            self.flush_home(cx);
        }
    }

    /// Reports the outcomes that were waiting for the home shard's append, which has just been made.
    pub fn submit_logged(&mut self, cx: &mut Context) {
        for (transaction, outcome) in std::mem::take(&mut self.unlogged) {
            self.submit_outcome(cx, transaction, cx.index, outcome);
        }
    }

    /// Reports the outcome of a transaction on one shard, whose writes have been appended. While the core is gating, the append may not
    /// be written yet, so the outcome is kept for the next disk gate.
    pub fn submit_outcome(
        &mut self,
        cx: &mut Context,
        transaction: Arc<Transaction>,
        shard: usize,
        outcome: Outcome,
    ) {
        let arrival = Arrival {
            transaction,
            shard,
            outcome,
        };
        if cx.round.is_gating() {
            self.arrivals.push(arrival);
        } else {
            arrive(cx, arrival);
        }
    }

    /// Queues a message for a client of another core. It is sent when the data that it depends on has been written.
    pub fn mail_later(&mut self, to: usize, message: CoreMessage) {
        self.mails.push((to, message));
    }

    /// Logs the home shard and sends the messages that `mail_later` has queued, unless they need a disk gate.
    pub fn send_logged_mails(&mut self, cx: &mut Context) {
        if !cx.round.is_gating() && !self.mails.is_empty() {
            self.flush_home(cx);
            if !cx.round.is_gating() && cx.links.commits.includes(cx.round.commit()) {
                self.send_mails(cx);
            }
        }
    }

    /// Whether `gate_or_release` has anything to do.
    #[inline]
    pub fn has_pending_output(&self, cx: &Context) -> bool {
        cx.round.is_gating() || !self.mails.is_empty() || !self.released.is_empty()
    }

    /// Called at the end of a round. Releases the round's output if the data that it depends on is written and committed, and otherwise
    /// puts it behind a new disk gate.
    pub fn gate_or_release(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        exchange: &mut Exchange,
    ) {
        if !cx.round.is_gating() {
            self.send_mails(cx);
            self.return_released_fragments(exchange);
            return;
        }
        if cx.round.is_starting_to_gate() {
            self.gate_connections(cx, &mut clients.connections);
        }
        if !self.gates.is_empty() {
            self.open_gates(cx, clients);
        }
        // Collect the log positions that this round's output waits for. The connection of a running script cannot be gated now, so the
        // positions are also kept for the round in which the script ends.
        let mut positions = if cx.scripting.runs() {
            self.positions.clone()
        } else {
            std::mem::take(&mut self.positions)
        };
        self.own.retain(|position| !position.is_reached());
        positions.extend(self.own.iter().cloned());
        positions.retain(|position| !position.is_reached());
        if cx.role.is_replica {
            self.applied = unreached(self.applied.iter().chain(&positions));
        }
        // A split transaction commits only after all its shards have reported their outcomes (`arrivals`). So arrivals wait only for log
        // positions. If they also waited for the commit, they could be waiting for themselves.
        let arrivals = std::mem::take(&mut self.arrivals);
        if positions.is_empty() {
            arrivals.into_iter().for_each(|arrival| arrive(cx, arrival));
        } else if !arrivals.is_empty() {
            self.await_positions(DiskWait {
                positions: positions.clone(),
                arrivals,
                ..DiskWait::default()
            });
        }
        // Release the output that does not have to wait, and put the rest behind a gate.
        let commit = cx.round.take_commit();
        let may_leave_now = positions.is_empty() && cx.links.commits.includes(commit);
        let notes_reads = cx.restrictions.notes_reads;
        let shard = cx.shard.as_deref().or(cx.reserved_shard.as_deref());
        clients.connections.for_each_dirty(|connection| {
            let blocks = connection.output.close();
            let is_unaffected = notes_reads && take_unaffected(connection, shard);
            // If an older gate holds output of this connection, the new output has to wait behind it, even if it needs no gate of its
            // own.
            if (may_leave_now || is_unaffected) && connection.disk_gates == 0 {
                connection.output.pass(Hold::Disk, blocks);
            }
        });
        if may_leave_now {
            self.send_mails(cx);
        } else {
            self.add_gate(cx, &mut clients.connections, exchange, positions, commit);
        }
        if self.slow {
            self.await_writes(cx);
        }
        self.return_released_fragments(exchange);
    }

    /// On a replica: logs the commands that this core has applied from the primary's stream. Returns the log positions that must be
    /// reached before the replica may acknowledge those commands. The core is woken when they are reached and the split transaction
    /// `commit` is committed.
    pub fn log_applied(&mut self, cx: &mut Context, commit: u64) -> Vec<LogPosition> {
        self.flush_home(cx);
        let is_committed = cx.links.commits.includes(commit);
        if is_committed && !cx.round.is_gating() && self.applied.is_empty() {
            return Vec::new();
        }
        self.applied = unreached(self.applied.iter().chain(&self.positions).chain(&self.own));
        if !(is_committed && self.applied.is_empty()) {
            self.await_positions(DiskWait {
                positions: self.applied.clone(),
                commit,
                ..DiskWait::default()
            });
            self.slow |= !cx.round.is_gating();
            cx.round.begin_gating();
            // Stay awake for one more round, at whose end `await_writes` asks the writer threads for the wakeup.
            cx.poll_again(true);
        }
        self.applied.clone()
    }

    /// Puts the output of the round that has just ended behind a new gate, which waits for `positions` and for the split transaction
    /// `commit`.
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
        let ended_round = cx.round.number() - 1;
        let now = ticks();
        connections.for_each_dirty(|connection| {
            if !connection.has_ungated_output() {
                return;
            }
            let blocks = connection.output.close();
            // The connection runs no requests until the replies to its own writes have been released. Messages that other clients
            // publish to it meanwhile do not extend that wait.
            if !connection.awaited_gates.has(AwaitedGates::DISK)
                || connection.unlogged.round >= ended_round
            {
                connection.awaited_gates.add(AwaitedGates::DISK);
                connection.resumes_after_block = blocks;
                connection.timing.waits_since = now;
            }
            connection.disk_gates += 1;
            connection.disk_gated_to = blocks;
            outputs.push((connection.place, blocks));
        });
        // A fragment for another core waits here only for the log positions. Its home core waits for the commit.
        let must_wait = |fragment: &Fragment| {
            !(positions.is_empty() || notes_reads && are_unaffected(fragment, shard, cx.table))
        };
        let payload = DiskWait {
            replies: exchange.take_replies(must_wait),
            mails: std::mem::take(&mut self.mails),
            positions,
            commit,
            ..DiskWait::default()
        };
        let holds_anything =
            !outputs.is_empty() || !payload.replies.is_empty() || !payload.mails.is_empty();
        if holds_anything {
            self.gates.push(Gate { outputs, payload });
        }
    }

    /// Sends the fragments that opened gates have released back to their home cores.
    fn return_released_fragments(&mut self, exchange: &mut Exchange) {
        for fragment in self.released.drain(..) {
            exchange.reply(fragment);
        }
    }

    /// Sends the messages that `mail_later` has queued.
    fn send_mails(&mut self, cx: &mut Context) {
        if !self.mails.is_empty() {
            for (to, message) in std::mem::take(&mut self.mails) {
                cx.send(to, message);
            }
        }
    }

    /// Opens the gates whose log positions are reached and whose split transaction is committed, and releases what they held.
    pub fn open_gates(&mut self, cx: &mut Context, clients: &mut Clients) {
        let Opened { outputs, payloads } = self.gates.open(|gate| {
            gate.payload
                .positions
                .retain(|position| !position.is_reached());
            if cx.links.commits.includes(gate.payload.commit) {
                gate.payload.commit = 0;
            }
            gate.payload.positions.is_empty() && gate.payload.commit == 0
        });
        for (place, may_leave) in outputs {
            self.pass_gate(cx, clients, place, may_leave);
        }
        for payload in payloads {
            self.released.extend(payload.replies);
            for arrival in payload.arrivals {
                arrive(cx, arrival);
            }
            for (to, message) in payload.mails {
                cx.send(to, message);
            }
        }
    }

    /// Updates a connection for which a gate has opened. `may_leave` is the number of its output blocks that may now be sent, or `None`
    /// if an older gate still holds them.
    fn pass_gate(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        place: Place,
        may_leave: Option<u64>,
    ) {
        let Some(mut connection) = clients.connections.take(place) else {
            if clients.connections.is_being_served(place) {
                // The connection is running a slow script and cannot be changed now. A gate without a condition tries again later.
                self.gates.push(Gate {
                    outputs: vec![(place, may_leave.unwrap_or(0))],
                    payload: DiskWait::default(),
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

    /// Adds a gate that holds no output of this core's connections.
    fn await_positions(&mut self, payload: DiskWait) {
        let outputs = Vec::new();
        self.gates.push(Gate { outputs, payload });
    }

    /// The oldest split transaction for whose commit a disk gate waits.
    pub fn awaited_commit(&self) -> Option<u64> {
        let commits = self.gates.payloads().map(|payload| payload.commit);
        commits.filter(|commit| *commit > 0).min()
    }

    /// Starts gating, because a reply depends on unwritten data. The connections get the disk hold at the end of the round, before any of
    /// its output is sent.
    #[cold]
    pub fn begin_gating(&mut self, cx: &mut Context) {
        self.slow = true;
        cx.round.begin_gating();
        cx.restrictions.notes_reads = !cx.journal().is_open();
    }

    /// Lets requests record the slots that they read for as long as the disk refuses the journal's appends. Call this in each iteration,
    /// after `Context::update_disk_trouble`.
    #[inline]
    pub fn follow_journal_trouble(&self, cx: &mut Context) {
        if (cx.restrictions.trouble.is_some() || cx.restrictions.notes_reads) && !self.slow {
            let health = cx.server.persistence.log.health.summary();
            cx.restrictions.notes_reads = health.appends_fail() && cx.journal().is_open();
        }
    }

    /// Places the disk hold on the output of all connections.
    #[cold]
    pub fn gate_connections(&mut self, cx: &mut Context, connections: &mut Connections) {
        cx.round.note_all_gated();
        connections.change_output(|output| {
            let lacks_hold = !output.has_hold(Hold::Disk);
            if lacks_hold {
                output.hold(Hold::Disk);
            }
            lacks_hold
        });
    }

    /// Periodic work while the core is gating: opens the gates that are due, and stops gating if nothing waits any more.
    #[cold]
    pub fn disk_gates_tick(&mut self, cx: &mut Context, clients: &mut Clients) {
        self.open_gates(cx, clients);
        if !self.is_idle() {
            return;
        }
        self.slow = false;
        cx.restrictions.notes_reads = false;
        if cx.round.is_starting_to_gate() {
            return;
        }
        cx.round.end_gating();
        clients.connections.change_output(|output| {
            output.end_hold(Hold::Disk);
            true
        });
    }

    /// Asks the threads that write slow logs to wake this core when they reach a position that a gate waits for.
    #[cold]
    pub fn await_writes(&mut self, cx: &mut Context) {
        let is_unwritten = |position: &&LogPosition| !position.is_written();
        let positions = self.gates.payloads().flat_map(|payload| &payload.positions);
        for position in positions.filter(is_unwritten) {
            position.wake_when_written(cx.index);
            // The writer thread may have reached this position just before the call above. Then no wakeup will come, so the core checks
            // again, and stays awake if the position is written.
            cx.poll_again(position.is_written());
        }
    }

    /// Whether nothing on this core waits for a log position.
    fn is_idle(&mut self) -> bool {
        self.own.retain(|position| !position.is_reached());
        self.gates.is_empty()
            && self.arrivals.is_empty()
            && self.own.is_empty()
            && self.positions.is_empty()
    }
}

/// Returns the positions that are not reached yet, keeping only the last one in each file.
fn unreached<'a>(positions: impl Iterator<Item = &'a LogPosition>) -> Vec<LogPosition> {
    last_of_each_file(positions.filter(|position| !position.is_reached()))
}

/// Reports the logged outcome of a transaction on one shard, and continues the transaction if that was the last one.
fn arrive(cx: &mut Context, arrival: Arrival) {
    let Arrival {
        transaction,
        shard,
        outcome,
    } = arrival;
    note_logged(cx, &transaction, shard);
    if transaction.arrive(shard, outcome) {
        cx.on_complete(transaction);
    } else if transaction.useful_arrivals() > 0 {
        // Some batches of the group may be complete already. Wake their home core, so that they do not wait for a busy shard that they
        // do not use.
        cx.wake(transaction.home);
    }
}
