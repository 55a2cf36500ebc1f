//! With `appendfsync always`: holds output on its client's core until the journal's watermark has passed what it may reveal.
//!
//! A gate is added at the point where the other policies send the output. All writes that it depends on have been appended by then, on
//! whichever core, so the journal's last position covers them. Nothing before that point knows the policy.

use std::num::NonZeroU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::net::{AwaitedGates, Connection, Exposure, Hold};
use slotwise_dispatch::spec::{Flags, Group};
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
use crate::output::commit_gates::Gated;
use crate::output::unaffected::{knows_no_data, read_slots};

/// What a gate waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum JournalWait {
    /// The watermark has to reach this position.
    Position(u64),
    /// The position is fixed once this split transaction is committed, and a journal that is due has been opened.
    Commit(u64),
}

/// What waits behind a gate.
pub(crate) enum Waiting {
    /// The first `blocks` blocks of a connection's output. With `resumes`, its next requests wait too, which bounds the output.
    Output {
        place: Place,
        blocks: u64,
        resumes: bool,
    },
    /// Confirmations that the pushes behind earlier gates have been sent.
    PushAcks(Vec<Writer>),
    /// Data for another server, which then has to pass a commit gate if there is a condition.
    Outgoing(Option<Condition>, Gated),
}

/// The journal as one core sees it.
#[derive(Default)]
pub(crate) struct JournalGates {
    /// Requests describe their replies. This follows the policy with a delay, which is safe.
    pub is_on: bool,
    /// This core has appended since it last submitted the queue.
    pub has_appended: bool,
    /// The clients whose writes have got a gate since then.
    new_writers: usize,
    /// The closed gates, oldest first.
    gates: Vec<(JournalWait, Waiting)>,
    /// The lowest position and the oldest transaction for which anything on this core waits.
    awaited_position: Option<u64>,
    pub awaited_commit: Option<u64>,
}

impl JournalGates {
    /// Adds a gate.
    pub fn push(&mut self, wait: JournalWait, waiting: Waiting) {
        self.gates.push((wait, waiting));
    }

    /// A wait that ends no earlier than those of all gates; `None` if there are none.
    pub fn last(&self) -> Option<JournalWait> {
        self.gates.iter().map(|it| it.0).reduce(JournalWait::and)
    }
}

impl JournalWait {
    /// Whether this watermark ends the wait.
    pub fn is_over_at(self, watermark: u64) -> bool {
        matches!(self, JournalWait::Position(it) if it <= watermark)
    }

    fn and(self, other: Self) -> Self {
        use JournalWait::{Commit, Position};
        match (self, other) {
            (Position(one), Position(other)) => Position(one.max(other)),
            (Commit(one), Commit(other)) => Commit(one.max(other)),
            (commit @ Commit(_), _) | (_, commit) => commit,
        }
    }
}

fn lower(lowest: &mut Option<u64>, value: u64) {
    *lowest = Some(lowest.map_or(value, |it| it.min(value)));
}

impl Context {
    #[inline]
    pub fn journal(&self) -> &Journal {
        &self.observatory.snapshots.log.journal
    }

    /// Whether the configuration asks for the journal.
    #[inline]
    pub fn wants_journal(&self) -> bool {
        self.config.appendonly && self.config.appendfsync == AppendFsync::Always
    }

    /// Whether output has to pass the journal's gates.
    #[inline]
    pub fn uses_journal(&self) -> bool {
        self.wants_journal() || self.journal().is_open() || !self.journal_gates.gates.is_empty()
    }

    /// Whether the logs are still written under the previous policy.
    fn is_journal_due(&self) -> bool {
        !self.journal().is_open()
            && self.wants_journal()
            && self.observatory.snapshots.log.on.load(Relaxed)
    }

    /// Whether writes have to wait for the journal to catch up.
    #[inline]
    pub fn is_journal_behind(&self) -> bool {
        self.journal_gates.is_on
            && self.journal().queued_bytes() as u64 > self.config.aof_buffer_limit
    }

    /// Notes the shards on which the reply to an admitted command depends. `slot` is that of its key, if it has one.
    #[inline(never)]
    pub fn describe_reply(
        &self,
        exposure: &mut Exposure,
        command: &Registered,
        args: &Args<'_>,
        slot: Slot,
    ) {
        let (spec, log) = (command.spec, &self.observatory.snapshots.log);
        let of_slot = |slot| mask_of(shard_of(slot, self.shards));
        let shards = if command.follows_links {
            ShardMask::MAX
        } else if command.has_one_key() {
            of_slot(slot)
        } else if knows_no_data(spec) {
            // INFO counts keys, and a Sentinel detects a stalled disk by PING. But an operator needs them once the disk has failed.
            let has_failed =
                log.trouble().is_some() || self.role.is_replica && log.is_stalled.load(Relaxed);
            let waits = !has_failed && (spec.docs.group == Group::Server || spec.name == "PING");
            if waits { ShardMask::MAX } else { 0 }
        } else {
            read_slots(spec, args).map_or(ShardMask::MAX, |slots| {
                slots.into_iter().fold(0, |all, it| all | of_slot(it))
            })
        };
        exposure.add(1, shards);
        exposure.may_write |=
            spec.flags.any(Flags::CHANGES) || spec.docs.group == Group::Transactions;
    }

    /// Puts the output that a connection could send now behind a gate, unless all that it may reveal is durable.
    #[inline(never)]
    pub fn gate_until_durable(&mut self, connection: &mut Connection) {
        let (exposure, place) = (connection.exposure, connection.place);
        let shards = exposure.shards(connection.commands);
        // No journal is opened while the disk fails, and reads continue meanwhile.
        let awaits_open = shards != 0
            && self.is_journal_due()
            && (exposure.may_write || self.observatory.snapshots.log.trouble().is_none());
        let mut wait = match awaits_open || !self.links.commits.includes(exposure.commit) {
            true => JournalWait::Commit(exposure.commit),
            false => JournalWait::Position(self.journal().position_for(shards)),
        };
        let is_gated = connection.output.has_hold(Hold::Journal);
        if is_gated {
            wait = wait.and(match connection.journal_position {
                Some(position) => JournalWait::Position(position.get()),
                None => JournalWait::Commit(exposure.commit),
            });
        }
        if !connection.has_pending_output() {
            connection.exposure = Exposure::after(connection.commands);
            connection.exposure.commit = exposure.commit; // its later gates must not open first
        }
        connection.journal_position = match wait {
            JournalWait::Position(position)
                if !is_gated && position <= self.journal().watermark() =>
            {
                return connection.output.skip_journal_gate();
            }
            JournalWait::Position(position) => NonZeroU64::new(position),
            JournalWait::Commit(_) => None,
        };
        if !connection.awaited_gates.is_any() {
            connection.timing.waits_since = ticks();
        }
        let (blocks, resumes) = (
            connection.output.add_journal_gate(),
            !connection.awaited_gates.has(AwaitedGates::JOURNAL),
        );
        connection.awaited_gates.add(AwaitedGates::JOURNAL);
        self.journal_gates.new_writers += usize::from(exposure.may_write);
        self.counters().journal_waits.add(1);
        self.journal_gates.push(
            wait,
            Waiting::Output {
                place,
                blocks,
                resumes,
            },
        );
    }

    /// Fixes the position of a wait if that is possible, and makes sure that this core runs when the wait can continue. Everything that
    /// this core has run must be appended.
    pub fn watch_journal(&mut self, wait: &mut JournalWait) {
        if let JournalWait::Commit(commit) = *wait {
            let next = self.journal().watermark() + 1;
            if !self.links.commits.includes(commit) {
                return lower(&mut self.journal_gates.awaited_commit, commit);
            } else if self.is_journal_due() {
                return lower(&mut self.journal_gates.awaited_position, next);
            }
            *wait = JournalWait::Position(self.journal().position_for(ShardMask::MAX));
        }
        if let JournalWait::Position(position) = *wait {
            lower(&mut self.journal_gates.awaited_position, position);
        }
    }

    /// After output was sent or gated: starts to commit what this core has appended or awaits.
    #[inline]
    pub fn submit_journal(&mut self) {
        let state = &self.journal_gates;
        if state.has_appended || !state.gates.is_empty() || state.awaited_position.is_some() {
            self.submit_journal_now();
        }
    }

    #[inline(never)]
    fn submit_journal_now(&mut self) {
        let (mut gates, mut blocked) = (std::mem::take(&mut self.journal_gates.gates), u64::MAX);
        for (wait, _) in &mut gates {
            // Other cores commit meanwhile, and a gate must not pass an older one with the same condition.
            if !matches!(*wait, JournalWait::Commit(it) if it >= blocked) {
                self.watch_journal(wait);
            }
            if let JournalWait::Commit(commit) = *wait {
                blocked = blocked.min(commit);
            }
        }
        (self.journal_gates.gates, self.journal_gates.has_appended) = (gates, false);
        let writers = std::mem::take(&mut self.journal_gates.new_writers);
        self.journal().submit(
            writers,
            self.journal_gates
                .awaited_position
                .map(|it| (self.index, it)),
        );
    }

    /// Whether the watermark has reached a position that this core awaits.
    #[inline]
    pub fn is_journal_gate_due(&self) -> bool {
        self.journal_gates
            .awaited_position
            .is_some_and(|it| it <= self.journal().watermark())
    }
}

impl Core {
    /// Releases what the watermark has passed.
    #[inline]
    pub(crate) fn open_journal_gates(&mut self) {
        if self.cx.is_journal_gate_due() {
            self.open_journal_gates_at(self.cx.journal().watermark());
        }
    }

    #[inline(never)]
    fn open_journal_gates_at(&mut self, watermark: u64) {
        self.cx.journal_gates.awaited_position = None;
        let is_open = |(wait, waiting): &mut (JournalWait, Waiting)| {
            let runs_script = matches!(waiting, Waiting::Output { place, .. } if self.clients.connections.is_being_served(*place));
            wait.is_over_at(watermark) && !runs_script
        };
        let opened: Vec<_> = self
            .cx
            .journal_gates
            .gates
            .extract_if(.., is_open)
            .collect();
        let now = ticks();
        for (_, waiting) in opened {
            let (cx, clients) = (&mut self.cx, &mut self.clients);
            match waiting {
                Waiting::Output {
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
                Waiting::PushAcks(writers) => clients.outbox.acks.on_synced(writers),
                Waiting::Outgoing(Some(condition), gated) => {
                    cx.commit_gates.push_back((condition, gated))
                }
                Waiting::Outgoing(None, gated) => self.open_commit_gate(gated, true),
            }
        }
    }
}
