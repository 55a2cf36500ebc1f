//! Lossless mode: holds output until the in-sync replicas have the writes that it depends on, and the lease is valid.
//!
//! This is the last stage before the socket, and runs concurrently with the gates of the AOF. Those hold a whole round, including
//! its results for other cores. A commit gate holds one connection's output on its home core, so no shard waits for the network.
//! The stream is committed in order, so the gates form a queue.

use std::collections::VecDeque;

use crate::net::{AwaitedGates, Connection};
use slotwise_foundation::base::clock::{boot_ms, ticks};
use slotwise_shard::ShardGuard;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::control_message::ControlMessage;
use slotwise_shard::mesh::fragment::SlowRun;
use slotwise_shard::mesh::message::{BusMessage, Writer};
use slotwise_shard::replication::commit::{Condition, Verdict};

use crate::clients::monitor::write_slow_run;
use crate::context::Context;
use crate::core::Core;

/// What waits behind a gate.
pub(crate) enum Gated {
    /// The first `blocks` blocks of a connection's output. With `resumes`, its next requests wait too, which bounds the output.
    Output {
        place: Place,
        blocks: u64,
        resumes: bool,
    },
    /// Confirmations that the pushes behind earlier gates have been sent.
    PushAcks(Vec<Writer>),
    /// An entry for the command logs that may show a write.
    LogEntry(SlowRun),
    /// Published messages for other nodes.
    Bus(Box<BusMessage>),
    /// The requests of a connection's MIGRATE, and the number of their replies.
    Migration(Place, Vec<Vec<u8>>, usize),
    /// An EXEC with a MIGRATE, which has not begun.
    Exec(Place),
}

/// The closed gates of a core, oldest first.
pub(crate) type CommitGates = VecDeque<(Condition, Gated)>;

impl Context {
    /// Puts a connection's new output behind a gate, unless it may be sent. `moment` caches the stamp and the time for connections
    /// between which no command runs.
    #[inline(never)]
    pub fn gate_until_committed(
        &mut self,
        connection: &mut Connection,
        moment: &mut Option<(u64, i64)>,
    ) {
        let (stamp, now_ms) = *moment.get_or_insert_with(|| (self.covering_stamp(), boot_ms()));
        let dependency = match connection.has_unwritten_reply() {
            true => connection.dependency,
            false => std::mem::take(&mut connection.dependency),
        };
        let condition = dependency.at(stamp);
        if self.links.lossless.verdict(condition, now_ms) != Verdict::Release {
            let output = Gated::Output {
                place: connection.place,
                blocks: connection.output.add_commit_gate(),
                resumes: !connection.awaited_gates.has(AwaitedGates::REPLICAS),
            };
            if !connection.awaited_gates.is_any() {
                connection.timing.waits_since = ticks();
            }
            connection.awaited_gates.add(AwaitedGates::REPLICAS);
            self.commit_gates.push_back((condition, output));
        }
    }

    /// Puts the next step of a request behind a gate. `kept` are the shards that the request has meanwhile. There must be none, because
    /// this gate or an earlier one may wait for a transaction that needs them.
    pub fn await_commit(&mut self, condition: Condition, gated: Gated, kept: &[ShardGuard]) {
        assert!(kept.is_empty(), "a request awaits a commit with a shard");
        self.commit_gates.push_back((condition, gated));
    }

    /// Whether the oldest gate can be removed. If not, the control core wakes this one when that may have changed.
    #[inline]
    pub fn is_commit_gate_due(&self) -> bool {
        self.commit_gates.front().is_some_and(|&(condition, _)| {
            self.links.lossless.watch(self.index, condition);
            self.links.lossless.verdict(condition, boot_ms()) != Verdict::Hold
        })
    }
}

impl Core {
    /// Releases or discards what no longer has to wait.
    #[inline]
    pub(crate) fn open_commit_gates(&mut self) {
        if !self.cx.commit_gates.is_empty() {
            self.open_commit_gates_at(boot_ms());
        }
    }

    #[inline(never)]
    fn open_commit_gates_at(&mut self, now_ms: i64) {
        let mut postponed = Vec::new();
        while let Some((condition, gated)) = self.cx.commit_gates.pop_front() {
            let verdict = self.cx.links.lossless.verdict(condition, now_ms);
            let runs_script = matches!(gated, Gated::Output { place, .. } if self.clients.connections.is_being_served(place));
            match verdict {
                Verdict::Hold => {
                    postponed.push((condition, gated));
                    break;
                }
                _ if runs_script => postponed.push((condition, gated)),
                _ => self.open_commit_gate(gated, verdict == Verdict::Release),
            }
        }
        postponed
            .into_iter()
            .rev()
            .for_each(|it| self.cx.commit_gates.push_front(it));
    }

    /// Releases or discards what a gate has held.
    pub(crate) fn open_commit_gate(&mut self, gated: Gated, is_released: bool) {
        let (cx, clients) = (&mut self.cx, &mut self.clients);
        match gated {
            Gated::Output {
                place,
                blocks,
                resumes,
            } => {
                let Some(mut connection) = clients.connections.take(place) else {
                    return;
                };
                match is_released {
                    true => connection.output.open_commit_gate(blocks),
                    false => clients.shut_down(cx, &mut connection),
                }
                if resumes {
                    connection.awaited_gates.remove(AwaitedGates::REPLICAS);
                    connection.timing.commit += connection.timing.end_wait(ticks());
                    clients.resume(cx, &mut connection);
                }
                clients.put_back(cx, connection);
            }
            Gated::LogEntry(mut run) => {
                if !is_released {
                    run.words.truncate(1);
                }
                write_slow_run(cx, &clients.connections, None, run);
            }
            Gated::PushAcks(writers) => clients.outbox.acks.on_committed(writers),
            Gated::Bus(message) => {
                if is_released {
                    cx.links.tell_control(ControlMessage::BusPublish(message));
                }
            }
            Gated::Migration(place, pieces, lines) if is_released => {
                let request = self.migrations.request_of(place);
                self.target_links.send_keys(
                    cx,
                    &mut clients.connections,
                    place,
                    request,
                    pieces,
                    lines,
                );
            }
            Gated::Migration(place, ..) => self.target_links.fail_unsent(place),
            Gated::Exec(place) => self.migrations.resume(place),
        }
    }
}
