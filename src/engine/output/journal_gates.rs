//! Journal gates hold a connection's output until the writes that it may reveal are durable, as `appendfsync always` promises.
//!
//! All cores append their writes to one journal, and each append has a *position*. The journal's thread syncs the appends, and then
//! advances the *watermark*, which is the position up to which they are durable.
//!
//! A gate is added on the client's own core, at the point where the other fsync policies send the output. By then, the writes that the
//! output depends on have been appended, on whichever core they ran. So the gate waits until the watermark reaches the last position of the
//! shards that the output reveals. The exception is a split transaction that some shard has not logged yet: the gate first waits for that,
//! and gets its position afterwards. Requests take the same routes as with the other policies.
//!
//! On a full disk, the watermark stands still. Reads of the slots that the refused appends do not change then need no gate (`unaffected.rs`).

use std::num::NonZeroU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::net::{AwaitedGates, Connection, Exposure, Hold};
use slotwise_dispatch::spec::{Flags, Reveals};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::slot::{Slot, shard_of};
use slotwise_foundation::config::AppendFsync;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::Writer;
use slotwise_shard::replication::commit::Condition;
use slotwise_store::persistence::aof::journal::{Journal, ShardMask, mask_of};

use crate::context::Context;
use crate::core::Core;
use crate::output::commit_gates::CommitGated;
use crate::output::unaffected::{read_slots, reads_only_stored};

/// The condition of a journal gate.
#[derive(Clone, Copy, Debug)]
pub(crate) enum JournalWait {
    /// The gate opens when the watermark reaches this position.
    Position(u64),
    /// The position is not known yet. It is determined when the split transaction with this number is committed, which means that all its
    /// parts have been appended. After a change to `appendfsync always`, the journal must also have been opened.
    Commit(u64),
}

/// What a journal gate holds.
pub(crate) enum JournalGated {
    /// The first `blocks` blocks of a connection's output. If `resumes` is set, the connection also runs no requests until this gate
    /// opens, which bounds its held output.
    Output {
        place: Place,
        blocks: u64,
        resumes: bool,
    },
    /// Acknowledgements for writers (`push_acks.rs`). They may be sent only after the pushes that earlier gates hold.
    PushAcks(Vec<Writer>),
    /// Data for another server. If there is a condition, the data passes a commit gate with that condition next.
    Outgoing(Option<Condition>, CommitGated),
}

/// A core's journal gates, and what it has yet to tell the journal's thread.
#[derive(Default)]
pub(crate) struct JournalGates {
    /// Whether requests call `describe_reply`. This follows a change of the fsync policy with a delay, which is safe, because a reply
    /// without a description waits for all shards.
    pub is_on: bool,
    /// Whether this core has appended to the journal since its last call of `submit_journal`.
    pub has_appended: bool,
    /// The number of writing clients that have been gated since the last call of `submit_journal`. The journal's thread uses it to decide
    /// how long to collect appends.
    new_writers: usize,
    /// The closed gates, oldest first.
    gates: Vec<(JournalWait, JournalGated)>,
    /// The lowest journal position for which anything on this core waits.
    awaited_position: Option<u64>,
    /// The oldest split transaction for whose commit a journal gate waits.
    pub awaited_commit: Option<u64>,
}

impl JournalGates {
    /// Adds a closed gate.
    pub fn push(&mut self, wait: JournalWait, gated: JournalGated) {
        self.gates.push((wait, gated));
    }

    /// A condition that is met no earlier than those of all closed gates, or `None` if there are no gates.
    pub fn last(&self) -> Option<JournalWait> {
        self.gates
            .iter()
            .map(|(wait, _)| *wait)
            .reduce(JournalWait::and)
    }

    /// What the closed gates hold, the oldest first.
    #[cfg(debug_assertions)]
    pub fn held(&self) -> impl Iterator<Item = &JournalGated> {
        self.gates.iter().map(|(_, gated)| gated)
    }

    /// Whether the core has asked to be woken for a journal position or for the commit of a split transaction.
    #[cfg(debug_assertions)]
    pub fn awaits_wakeup(&self) -> bool {
        self.awaited_position.is_some() || self.awaited_commit.is_some()
    }
}

impl JournalWait {
    /// Whether the condition is met when the watermark has this value.
    pub fn is_over_at(self, watermark: u64) -> bool {
        matches!(self, JournalWait::Position(position) if position <= watermark)
    }

    /// Combines two conditions into one that is met no earlier than either. A `Commit` wins over a `Position`, because its own position
    /// will be determined later.
    fn and(self, other: Self) -> Self {
        use JournalWait::{Commit, Position};
        match (self, other) {
            (Position(one), Position(other)) => Position(one.max(other)),
            (Commit(one), Commit(other)) => Commit(one.max(other)),
            (commit @ Commit(_), _) | (_, commit) => commit,
        }
    }
}

/// Stores `value` in `lowest`, unless that already has a lower value.
fn keep_minimum(lowest: &mut Option<u64>, value: u64) {
    *lowest = Some(lowest.map_or(value, |current| current.min(value)));
}

impl Context {
    /// The journal that all cores share.
    #[inline]
    pub fn journal(&self) -> &Journal {
        &self.server.persistence.log.journal
    }

    /// Whether the configuration asks for the journal, which it does with `appendonly yes` and `appendfsync always`.
    #[inline]
    pub fn wants_journal(&self) -> bool {
        self.config.appendonly && self.config.appendfsync == AppendFsync::Always
    }

    /// Whether output has to pass journal gates. After a change to another policy, that stays true until the journal is closed and all
    /// its gates have opened.
    #[inline]
    pub fn uses_journal(&self) -> bool {
        self.wants_journal() || self.journal().is_open() || !self.journal_gates.gates.is_empty()
    }

    /// Whether the policy has changed to `always`, but the journal has not been opened yet.
    fn is_journal_due(&self) -> bool {
        !self.journal().is_open()
            && self.wants_journal()
            && self.server.persistence.log.on.load(Relaxed)
    }

    /// Whether the journal's queue exceeds `aof-buffer-limit`, so that new writes have to wait.
    #[inline]
    pub fn is_journal_behind(&self) -> bool {
        self.journal_gates.is_on
            && self.journal().queued_bytes() as u64 > self.config.aof_buffer_limit
    }

    /// Records in `exposure` the shards whose writes the reply to an admitted command may reveal, so that the reply waits only for those.
    /// `slot` is the slot of the command's key, if it has one.
    #[inline(never)]
    pub fn describe_reply(
        &self,
        exposure: &mut Exposure,
        command: &Registered,
        args: &Args<'_>,
        slot: Slot,
    ) {
        let spec = command.spec;
        let log = &self.server.persistence.log;
        let of_slot = |slot| mask_of(shard_of(slot, self.shards));
        let shards = if command.follows_links {
            ShardMask::MAX
        } else if command.has_one_key() {
            of_slot(slot)
        } else if command.reveals_no_data() {
            // These commands read no keys, but some of them wait anyway: INFO reports key counts, and Sentinel detects a stalled disk by
            // a late reply to PING. Once the disk has failed they do not wait, because an operator needs them.
            let has_failed =
                log.trouble().is_some() || self.role.is_replica && log.is_stalled.load(Relaxed);
            let waits = !has_failed && command.reveals == Reveals::ServerState;
            if waits { ShardMask::MAX } else { 0 }
        } else {
            read_slots(spec, args).map_or(ShardMask::MAX, |slots| {
                slots.into_iter().fold(0, |mask, slot| mask | of_slot(slot))
            })
        };
        exposure.add(1, shards);
        exposure.may_write |= spec.flags.any(Flags::CHANGES) || command.controls_transaction();
    }

    /// Puts a connection's new output behind a journal gate, unless all writes that it may reveal are durable already.
    #[inline(never)]
    pub fn gate_until_durable(&mut self, connection: &mut Connection) {
        let exposure = connection.exposure;
        let place = connection.place;
        let mut shards = exposure.shards(connection.commands);
        // Output that depends on all shards, such as a push, can reveal more than the recorded slots.
        if connection.unaffected.is_some()
            && reads_only_stored(self, connection)
            && shards != ShardMask::MAX
        {
            shards = 0;
        }
        // After a change to `always`, output waits until the journal has been opened. That cannot happen while the disk is failing, so
        // reads do not wait in that case.
        let awaits_open = shards != 0
            && self.is_journal_due()
            && (exposure.may_write || self.server.persistence.log.trouble().is_none());
        let mut wait = if awaits_open || !self.links.commits.includes(exposure.commit) {
            JournalWait::Commit(exposure.commit)
        } else {
            JournalWait::Position(self.journal().position_for(shards))
        };
        // The gates of one connection must open in order, so the new gate also waits for the condition of the previous one.
        let has_older_gate = connection.output.has_hold(Hold::Journal);
        if has_older_gate {
            wait = wait.and(match connection.journal_position {
                Some(position) => JournalWait::Position(position.get()),
                None => JournalWait::Commit(exposure.commit),
            });
        }
        if !connection.has_pending_output() {
            connection.exposure = Exposure::after(connection.commands);
            // Carry the number of the awaited split transaction over to the new exposure, so that this connection's next gate also waits
            // for it and cannot open first.
            connection.exposure.commit = exposure.commit;
        }
        connection.journal_position = match wait {
            JournalWait::Position(position)
                if !has_older_gate && position <= self.journal().watermark() =>
            {
                return connection.output.skip_journal_gate();
            }
            JournalWait::Position(position) => NonZeroU64::new(position),
            JournalWait::Commit(_) => None,
        };
        if !connection.awaited_gates.is_any() {
            connection.timing.waits_since = ticks();
        }
        let blocks = connection.output.add_journal_gate();
        let resumes = !connection.awaited_gates.has(AwaitedGates::JOURNAL);
        connection.awaited_gates.add(AwaitedGates::JOURNAL);
        self.journal_gates.new_writers += usize::from(exposure.may_write);
        self.counters().journal_waits.add(1);
        self.journal_gates.push(
            wait,
            JournalGated::Output {
                place,
                blocks,
                resumes,
            },
        );
    }

    /// Turns a `Commit` wait into a `Position` wait once its transaction is committed and the journal no longer has to be opened. Records
    /// the position or commit for which this core must be woken. Call this only after all of this core's writes have been appended.
    pub fn watch_journal(&mut self, wait: &mut JournalWait) {
        if let JournalWait::Commit(commit) = *wait {
            let next = self.journal().watermark() + 1;
            if !self.links.commits.includes(commit) {
                return keep_minimum(&mut self.journal_gates.awaited_commit, commit);
            } else if self.is_journal_due() {
                return keep_minimum(&mut self.journal_gates.awaited_position, next);
            }
            *wait = JournalWait::Position(self.journal().position_for(ShardMask::MAX));
        }
        if let JournalWait::Position(position) = *wait {
            keep_minimum(&mut self.journal_gates.awaited_position, position);
        }
    }

    /// Asks the journal's thread to sync what this core has appended or waits for. Call this after the output has been sent or gated.
    #[inline]
    pub fn submit_journal(&mut self) {
        let state = &self.journal_gates;
        if state.has_appended || !state.gates.is_empty() || state.awaited_position.is_some() {
            self.submit_journal_now();
        }
    }

    #[inline(never)]
    fn submit_journal_now(&mut self) {
        let mut gates = std::mem::take(&mut self.journal_gates.gates);
        let mut oldest_uncommitted = u64::MAX;
        for (wait, _) in &mut gates {
            // Other cores can commit transactions during this loop. Once a gate has found its transaction uncommitted, skip the newer
            // gates that wait for the same or a later one, so that they cannot overtake it.
            if !matches!(*wait, JournalWait::Commit(commit) if commit >= oldest_uncommitted) {
                self.watch_journal(wait);
            }
            if let JournalWait::Commit(commit) = *wait {
                oldest_uncommitted = oldest_uncommitted.min(commit);
            }
        }
        self.journal_gates.gates = gates;
        self.journal_gates.has_appended = false;
        let writers = std::mem::take(&mut self.journal_gates.new_writers);
        self.journal().submit(
            writers,
            self.journal_gates
                .awaited_position
                .map(|position| (self.index, position)),
        );
    }

    /// Whether the watermark has reached a position that this core awaits.
    #[inline]
    pub fn is_journal_gate_due(&self) -> bool {
        self.journal_gates
            .awaited_position
            .is_some_and(|position| position <= self.journal().watermark())
    }
}

impl Core {
    /// Opens the journal gates whose positions the watermark has reached, and releases what they held.
    #[inline]
    pub(crate) fn open_journal_gates(&mut self) {
        if self.cx.is_journal_gate_due() {
            self.open_journal_gates_at(self.cx.journal().watermark());
        }
    }

    #[inline(never)]
    fn open_journal_gates_at(&mut self, watermark: u64) {
        self.cx.journal_gates.awaited_position = None;
        let is_open = |gate: &mut (JournalWait, JournalGated)| {
            let (wait, gated) = gate;
            // The connection of a running script cannot be changed now, so its gates stay closed until the script has ended.
            let runs_script = matches!(gated, JournalGated::Output { place, .. } if self.clients.connections.is_being_served(*place));
            wait.is_over_at(watermark) && !runs_script
        };
        let opened: Vec<_> = self
            .cx
            .journal_gates
            .gates
            .extract_if(.., is_open)
            .collect();
        let now = ticks();
        for (_, gated) in opened {
            let cx = &mut self.cx;
            let clients = &mut self.clients;
            match gated {
                JournalGated::Output {
                    place,
                    blocks,
                    resumes,
                } => {
                    let Some(mut connection) = clients.connections.take(place) else {
                        continue;
                    };
                    connection.output.open_journal_gate(blocks);
                    if resumes {
                        connection.awaited_gates.remove(AwaitedGates::JOURNAL);
                        connection.timing.disk += connection.timing.end_wait(now);
                        clients.resume(cx, &mut connection);
                        clients.moving.leave_if_due(cx, &mut connection);
                    }
                    clients.put_back(cx, connection);
                }
                JournalGated::PushAcks(writers) => clients.outbox.acks.on_synced(writers),
                JournalGated::Outgoing(Some(condition), data) => {
                    cx.commit_gates.push_back((condition, data))
                }
                JournalGated::Outgoing(None, data) => self.open_commit_gate(data, true),
            }
        }
    }
}
