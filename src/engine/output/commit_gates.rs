//! Commit gates hold output in lossless mode, until the in-sync replicas have the writes that it depends on and the lease is valid.
//!
//! In this file, a write is *committed* when all in-sync replicas have acknowledged it. The *lease* is the time for which those replicas
//! have promised not to replace this primary. `dependencies.rs` finds out which of the two a reply needs.
//!
//! A commit gate holds one connection's output on its own core, so no shard ever waits for the network. It waits concurrently with the
//! disk and journal gates. The replication stream is committed in order, so the gates form a queue and open from its front.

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

/// What a commit gate holds.
pub(crate) enum CommitGated {
    /// The first `blocks` blocks of a connection's output. If `resumes` is set, the connection also runs no requests until this gate
    /// opens, which bounds its held output.
    Output {
        place: Place,
        blocks: u64,
        resumes: bool,
    },
    /// Acknowledgements for writers (`push_acks.rs`). They may be sent only after the pushes that earlier gates hold.
    PushAcks(Vec<Writer>),
    /// An entry for the slow log or another command log. Its arguments could reveal a write that is not committed.
    LogEntry(SlowRun),
    /// Published messages for the other nodes of the cluster.
    Bus(Box<BusMessage>),
    /// The requests that a connection's MIGRATE sends to the target server, and the number of replies that it expects.
    Migration(Place, Vec<Vec<u8>>, usize),
    /// An EXEC that contains a MIGRATE, and may begin only when the keys to migrate are committed (`cluster/migrate_wait.rs`).
    Exec(Place),
}

/// A core's closed commit gates, the oldest first.
pub(crate) type CommitGates = VecDeque<(Condition, CommitGated)>;

/// The state against which new commit gates are checked. It is read once for all connections that are sent to together, which is
/// valid because no command runs between them.
#[derive(Clone, Copy)]
pub(crate) struct GateMoment {
    /// A stamp of the replication stream that covers all writes that this core has seen.
    stamp: u64,
    /// The time for checking the lease.
    now_ms: i64,
}

impl Context {
    /// Puts a connection's new output behind a commit gate, unless its writes are committed already and the lease is valid. `moment` is
    /// filled by the first call, and reused for the following connections.
    #[inline(never)]
    pub fn gate_until_committed(
        &mut self,
        connection: &mut Connection,
        moment: &mut Option<GateMoment>,
    ) {
        let GateMoment { stamp, now_ms } = *moment.get_or_insert_with(|| GateMoment {
            stamp: self.covering_stamp(),
            now_ms: boot_ms(),
        });
        // A request that is still running may have contributed to the dependency. In that case it is kept for that request's reply too.
        let dependency = if connection.has_unwritten_reply() {
            connection.dependency
        } else {
            std::mem::take(&mut connection.dependency)
        };
        let condition = dependency.at(stamp);
        if self.links.lossless.verdict(condition, now_ms) != Verdict::Release {
            let output = CommitGated::Output {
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

    /// Puts the next step of a request behind a commit gate. `kept` are the shards that the request holds while it waits. There must be
    /// none, because this gate or an earlier one may wait for a transaction that needs them.
    pub fn await_commit(&mut self, condition: Condition, gated: CommitGated, kept: &[ShardGuard]) {
        assert!(kept.is_empty(), "a request awaits a commit with a shard");
        self.commit_gates.push_back((condition, gated));
    }

    /// Whether the oldest commit gate can be opened. If it cannot, the control core will wake this core when that may have changed.
    #[inline]
    pub fn is_commit_gate_due(&self) -> bool {
        self.commit_gates.front().is_some_and(|gate| {
            let (condition, _) = *gate;
            self.links.lossless.watch(self.index, condition);
            self.links.lossless.verdict(condition, boot_ms()) != Verdict::Hold
        })
    }
}

impl Core {
    /// Opens the commit gates whose outcome is decided.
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
            // The connection of a running script cannot be changed now, so its gates stay closed until the script has ended.
            let runs_script = matches!(gated, CommitGated::Output { place, .. } if self.clients.connections.is_being_served(place));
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
            .for_each(|gate| self.cx.commit_gates.push_front(gate));
    }

    /// Releases what a gate has held if `is_released` is true. Otherwise the writes will never be committed, for example because this
    /// primary was deposed. Then nothing that could reveal those writes leaves: a connection whose output the gate held is closed, and a
    /// log entry loses its arguments. Work that only waited, such as an EXEC, continues.
    pub(crate) fn open_commit_gate(&mut self, gated: CommitGated, is_released: bool) {
        let cx = &mut self.cx;
        let clients = &mut self.clients;
        match gated {
            CommitGated::Output {
                place,
                blocks,
                resumes,
            } => {
                let Some(mut connection) = clients.connections.take(place) else {
                    return;
                };
                if is_released {
                    connection.output.open_commit_gate(blocks);
                } else {
                    clients.shut_down(cx, &mut connection);
                }
                if resumes {
                    connection.awaited_gates.remove(AwaitedGates::REPLICAS);
                    connection.timing.commit += connection.timing.end_wait(ticks());
                    clients.resume(cx, &mut connection);
                }
                clients.put_back(cx, connection);
            }
            CommitGated::LogEntry(mut run) => {
                if !is_released {
                    // Keep only the name of the command, because its arguments would reveal the write.
                    run.words.truncate(1);
                }
                write_slow_run(cx, &clients.connections, None, run);
            }
            CommitGated::PushAcks(writers) => clients.outbox.acks.on_committed(writers),
            CommitGated::Bus(message) => {
                if is_released {
                    cx.links.tell_control(ControlMessage::BusPublish(message));
                }
            }
            CommitGated::Migration(place, pieces, lines) if is_released => {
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
            CommitGated::Migration(place, ..) => self.target_links.fail_unsent(place),
            CommitGated::Exec(place) => self.migrations.resume(place),
        }
    }
}
