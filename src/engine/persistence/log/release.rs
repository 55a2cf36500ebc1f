//! Releases replies, or gates them until the data that they depend on is logged, synced and committed.

use std::sync::Arc;

use crate::base::clock::ticks;
use crate::mesh::message::CoreMessage;
use crate::mesh::{Fragment, Place};
use crate::net::{Connection, Held as Waits};
use crate::persistence::aof::log::{LogPosition, Need};
use crate::transaction::{Outcome, Transaction};

use crate::engine::core::{Core, Held};
use crate::engine::persistence::gates::{Gate, Opened};
use crate::engine::persistence::slow_disk::{are_unaffected, take_unaffected};

use super::{Arrival, Behind, Durable};

impl Core {
    /// Whether a connection's last direct writes have yet to pass the disk's gate, which later ordered writes must not precede.
    #[inline]
    pub(in crate::engine) fn awaits_disk(&self, connection: &Connection) -> bool {
        let unlogged = connection.unlogged;
        (self.durable.always | self.gates.notes_reads) && unlogged.round == self.durable.round()
            || !self.links.commits.includes(unlogged.commit)
    }

    /// Logs a connection's direct writes before it writes to other shards.
    pub(in crate::engine) fn settle_earlier_writes(&mut self, connection: &Connection) {
        if connection.unlogged.round == self.durable.round() {
            self.settle_own();
        }
    }

    /// Ends a round of log writes. Its replies are gated if they depend on a transaction that is not committed.
    #[inline]
    pub(in crate::engine) fn end_round(&mut self) {
        self.durable.round += 1;
        match self.links.commits.includes(self.durable.commit) {
            true => self.durable.commit = 0,
            false => self.durable.begin_gating(),
        }
    }

    /// Hands in the outcome of a transaction on one shard, as soon as what it has written there is logged.
    pub(in crate::engine) fn hand_in(
        &mut self,
        transaction: Arc<Transaction>,
        shard: usize,
        outcome: Outcome,
    ) {
        if self.durable.gating && matches!(outcome, Outcome::Reply(..) | Outcome::Fragment(_)) {
            self.durable.arrivals.push((transaction, shard, outcome));
        } else {
            self.arrive((transaction, shard, outcome));
        }
    }

    fn arrive(&mut self, (transaction, shard, outcome): Arrival) {
        self.note_logged(&transaction, shard);
        if transaction.arrive(shard, outcome) && transaction.home != self.index {
            let home = self.links.core(transaction.home);
            home.mail(CoreMessage::Complete);
            self.wake(transaction.home);
        }
    }

    /// Sends an answer to a client of another core at the end of the turn, when the data it depends on is written.
    pub(in crate::engine) fn mail_later(&mut self, to: usize, message: CoreMessage) {
        self.durable.mails.push((to, message));
    }

    /// Sends such answers now, unless they have to wait for the disk: a blocked client must read its element before the
    /// messages that tell of the change.
    pub(in crate::engine) fn send_settled_mails(&mut self) {
        if !self.durable.gating && !self.durable.mails.is_empty() {
            self.settle_own();
            if !self.durable.gating && self.links.commits.includes(self.durable.commit) {
                self.send_mails();
            }
        }
    }

    /// Whether anything waits to be sent or put behind a gate.
    #[inline]
    pub(in crate::engine) fn has_held_back(&self) -> bool {
        self.durable.gating || !self.durable.mails.is_empty() || !self.durable.released.is_empty()
    }

    /// At the end of a turn: sends its replies, or puts them behind a gate until the data they depend on is written.
    pub(in crate::engine) fn hold_back(&mut self) {
        if !self.durable.gating {
            self.send_mails();
            self.release();
            return;
        }
        if self.durable.ungated {
            self.gate_connections();
        }
        if !self.durable.gates.is_empty() {
            self.open_gates();
        }
        let Durable { positions, own, .. } = &mut self.durable;
        own.retain(|position| !position.is_reached());
        positions.extend(own.iter().cloned());
        let mut positions = std::mem::take(&mut self.durable.positions);
        positions.retain(|position| !position.is_reached());
        if self.shards == 1 && self.durable.inline_sync.is_on() && self.durable.gates.is_empty() {
            self.sync_here(&mut positions);
        }
        // Commits depend on these outcomes, so they wait for the disk only.
        let arrivals = std::mem::take(&mut self.durable.arrivals);
        if positions.is_empty() {
            arrivals
                .into_iter()
                .for_each(|arrival| self.arrive(arrival));
        } else if !arrivals.is_empty() {
            self.durable.await_positions(Behind {
                positions: positions.clone(),
                arrivals,
                ..Behind::default()
            });
        }
        let commit = self.durable.take_commit();
        let is_free = positions.is_empty() && self.links.commits.includes(commit);
        let notes_reads = self.gates.notes_reads;
        let shard = self.shard.as_deref().or(self.blocked.held_shard());
        self.connections.for_each_dirty(|connection| {
            let blocks = connection.output.close();
            let is_unaffected = notes_reads && take_unaffected(connection, shard);
            // Output of a connection that has a closed gate waits for that gate, even if this turn's does not depend on the
            // disk.
            if (is_free || is_unaffected) && connection.gates == 0 {
                connection.output.clear_to(blocks);
            }
        });
        if is_free {
            self.send_mails();
            self.release();
            self.start_syncs();
            if self.durable.slow {
                self.await_writes();
            }
            return;
        }
        let mut outputs = Vec::with_capacity(self.connections.dirty());
        let round = self.durable.round; // the one that has just ended
        self.connections.for_each_dirty(|connection| {
            if !connection.has_ungated_output() {
                return;
            }
            let blocks = connection.output.close();
            // Messages from other clients do not extend a wait, but its own writes do.
            if !connection.held.has(Waits::DISK) || connection.unlogged.round >= round {
                connection.held.add(Waits::DISK);
                connection.held_to = blocks;
            }
            connection.gates += 1;
            connection.gated_to = blocks;
            outputs.push((connection.place, blocks));
        });
        // A fragment waits for its commit at its home core.
        let must_wait = |fragment: &Fragment| {
            !(positions.is_empty() || notes_reads && are_unaffected(fragment, shard, self.table))
        };
        let rest = Behind {
            replies: self.exchange.take_replies(must_wait),
            mails: std::mem::take(&mut self.durable.mails),
            positions,
            commit,
            ..Behind::default()
        };
        let holds = !outputs.is_empty() || !rest.replies.is_empty() || !rest.mails.is_empty();
        if holds {
            self.durable.gates.push(Gate { outputs, rest });
        }
        self.start_syncs();
        if self.durable.slow {
            self.await_writes();
        }
        self.release();
    }

    /// Syncs the log on this core, since the disk is quick.
    fn sync_here(&mut self, positions: &mut Vec<LogPosition>) {
        let [position] = &positions[..] else {
            return; // a file that was replaced is not synced either, perhaps with much data
        };
        if position.need != Need::Synced || position.file.written_of(position.to) < position.to {
            return;
        }
        let began = ticks();
        if let Err(error) = position.file.sync_now(position.to) {
            self.sync_failed(error.raw_os_error().unwrap_or(libc::EIO));
        }
        let ns = self.observatory.scale.ns(ticks().wrapping_sub(began));
        self.durable.inline_sync.note(ns);
        positions.retain(|position| !position.is_reached());
    }

    /// Sends the replies to other cores that gates have released.
    fn release(&mut self) {
        for (to, fragment) in self.durable.released.drain(..) {
            self.exchange.reply(to, fragment);
        }
    }

    fn send_mails(&mut self) {
        if !self.durable.mails.is_empty() {
            for (to, message) in std::mem::take(&mut self.durable.mails) {
                self.links.core(to).mail(message);
                self.wake(to);
            }
        }
    }

    /// Opens the gates whose log positions are reached and sends what they held. A gate that holds output of the connection
    /// whose script is running waits until the script has ended.
    pub(in crate::engine) fn open_gates(&mut self) {
        let connections = &self.connections;
        let runs_script = self.scripting.runs();
        let is_in_hand = |one: &(Place, u64)| connections.get(one.0.index as usize).is_none();
        let Opened { outputs, rests } = self.durable.gates.open(|gate| {
            gate.rest
                .positions
                .retain(|position| !position.is_reached());
            if self.links.commits.includes(gate.rest.commit) {
                gate.rest.commit = 0;
            }
            gate.rest.positions.is_empty()
                && gate.rest.commit == 0
                && !(runs_script && gate.outputs.iter().any(is_in_hand))
        });
        for (place, may_leave) in outputs {
            self.pass_gate(place, may_leave);
        }
        for rest in rests {
            self.durable.released.extend(rest.replies);
            for arrival in rest.arrivals {
                self.arrive(arrival);
            }
            for (to, message) in rest.mails {
                self.links.core(to).mail(message);
                self.wake(to);
            }
            if let Some((stream, offset)) = rest.followed {
                self.feed_is_synced(stream, offset);
            }
            for place in rest.waiting {
                self.log_is_synced(place);
            }
        }
    }

    /// A gate that held output of this connection has opened. Its output up to block `may_leave` is sent now.
    fn pass_gate(&mut self, place: Place, may_leave: Option<u64>) {
        let Some(mut connection) = self.take_connection(place) else {
            return;
        };
        connection.gates -= 1;
        if let Some(blocks) = may_leave {
            connection.output.clear_to(blocks);
            if blocks >= connection.held_to {
                connection.held.remove(Waits::DISK);
            }
            self.resume(&mut connection);
        }
        self.put_back(connection);
    }

    /// Makes a client wait until all that the logs of `held` (all shards) contain is on disk.
    pub(in crate::engine) fn await_sync(&mut self, place: Place, held: &mut Held) {
        self.settle_all(held);
        let mut positions = Vec::new();
        for log in held.iter_mut().filter_map(|shard| shard.log.as_mut()) {
            log.unsynced(&mut positions);
        }
        let waiting = vec![place];
        self.durable.await_positions(Behind {
            positions,
            waiting,
            ..Behind::default()
        });
        self.open_gates();
        self.start_syncs();
    }

    /// Reports the applied part of the primary's stream as synced when the logs of `held` (all shards) are on disk.
    pub(in crate::engine) fn await_feed_sync(&mut self, held: &mut Held) {
        let Some(progress) = self.feed_progress() else {
            return;
        };
        self.settle_all(held);
        let mut positions = Vec::new();
        for log in held.iter_mut().filter_map(|shard| shard.log.as_mut()) {
            log.unsynced(&mut positions);
        }
        self.durable.await_positions(Behind {
            positions,
            followed: Some(progress),
            ..Behind::default()
        });
        self.open_gates();
        self.start_syncs();
    }
}
