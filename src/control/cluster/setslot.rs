//! CLUSTER SETSLOT, which replicas apply before their primary does (as in Valkey 8.0), so that a failover loses neither an open
//! slot nor its new owner.
//!
//! A valid request is appended to the replication stream, and runs here once the online replicas have acknowledged it. With
//! TIMEOUT it fails if they are too slow. Without, it then runs all the same, because tools written for Redis do not retry.
//! A request that cannot wait (in a transaction), or that only an earlier one of its pipeline makes valid, is replicated after
//! it has run.

use crate::base::clock::steady_ms;
use crate::base::number::parse_i64;
use crate::base::slot::Slot;
use crate::cluster::SlotSet;
use crate::cluster::state::SetSlot;
use crate::control::Control;
use crate::mesh::control_message::{ClusterAsk, Replicated};
use crate::mesh::message::CoreAsk;
use crate::replication::handshake;
use crate::resp::ErrorReply;

use super::asks::{Asker, Wanted, is_word, slot, slot_given};

/// How long a request without TIMEOUT waits for replicas, in milliseconds.
const WAIT_MS: i64 = 2000;

/// A parsed CLUSTER SETSLOT.
pub(super) struct Request<'a> {
    pub slot: Slot,
    pub action: SetSlot<'a>,
    /// TIMEOUT; 0 waits without limit.
    pub timeout_ms: Option<i64>,
}

/// Parses a CLUSTER SETSLOT. `keys` is the number of keys that this node has in the slot.
pub(super) fn parse(ask: &ClusterAsk, keys: usize) -> Result<Request<'_>, ErrorReply> {
    let slot = slot(&ask.args[2])?;
    let is = |word| is_word(ask, 3, word);
    let (action, options) = match &ask.args[4..] {
        [id, rest @ ..] if is("MIGRATING") => (SetSlot::Migrating(id), rest),
        [id, rest @ ..] if is("IMPORTING") => (SetSlot::Importing(id), rest),
        [id, rest @ ..] if is("NODE") => (SetSlot::Node { id, keys }, rest),
        rest if is("STABLE") => (SetSlot::Stable, rest),
        _ => return Err(ErrorReply::SETSLOT_ACTION),
    };
    let is_timeout = |word: &[u8]| word.eq_ignore_ascii_case(b"TIMEOUT");
    let timeout_ms = match options {
        [] => None,
        [word] if is_timeout(word) => return Err(ErrorReply::SETSLOT_TIMEOUT_MISSING),
        [word, value] if is_timeout(word) => match parse_i64(value) {
            None => return Err(ErrorReply::TIMEOUT_NOT_INTEGER),
            Some(..0) => return Err(ErrorReply::TIMEOUT_NEGATIVE),
            timeout_ms => timeout_ms,
        },
        _ => return Err(ErrorReply::SETSLOT_ACTION),
    };
    Ok(Request {
        slot,
        action,
        timeout_ms,
    })
}

/// One client's slot changes, which are answered together.
pub(super) struct Changes {
    asker: Asker,
    asks: Vec<ClusterAsk>,
    is_pipelined: bool,
}

impl Changes {
    pub(super) fn one(asker: Asker, ask: ClusterAsk) -> Self {
        Changes {
            asker,
            asks: vec![ask],
            is_pipelined: false,
        }
    }

    pub(super) fn pipelined(asker: Asker, asks: Vec<ClusterAsk>) -> Self {
        Changes {
            asker,
            asks,
            is_pipelined: true,
        }
    }
}

/// Changes that wait until the replicas have acknowledged `offset`.
pub(super) struct Unacknowledged {
    changes: Changes,
    offset: u64,
    deadline_ms: i64,
}

impl Control {
    /// Whether a request goes to the replicas before it runs.
    pub(super) fn replicates_first(&self, ask: &ClusterAsk) -> bool {
        is_word(ask, 1, "SETSLOT") && !ask.in_transaction && self.has_setslot_replicas()
    }

    /// A Redis replica logs the command as an error, so beside one it is sent only if a Valkey replica needs it: that would
    /// delete the keys of an importing slot when it is promoted.
    fn has_setslot_replicas(&self) -> bool {
        let online = || self.replicas.iter().filter(|replica| replica.is_online());
        let mut takers = online().filter(|replica| replica.facts.takes_setslot);
        let all_take_it = online().all(|replica| replica.facts.takes_setslot);
        !self.is_replica() && takers.any(|replica| all_take_it || !replica.facts.is_slotwise)
    }

    /// During a manual failover the replication offset must not move.
    pub(super) fn can_replicate_setslot(&self) -> bool {
        self.has_setslot_replicas() && self.bus_pause_until_ms <= steady_ms()
    }

    /// Appends a CLUSTER SETSLOT to the stream, without its TIMEOUT.
    pub(super) fn propagate_setslot(&mut self, ask: &ClusterAsk) {
        let length = if is_word(ask, 3, "STABLE") { 4 } else { 5 };
        let parts: Vec<&[u8]> = ask.args[..length].iter().map(Vec::as_slice).collect();
        self.drain_stream();
        self.append_to_stream(&handshake::command(&parts));
    }

    /// Replicates changes, after finding out which slots have keys if a slot is given away.
    pub(super) fn begin_replicated(&mut self, changes: Changes) {
        let mut given = changes.asks.iter().filter_map(slot_given);
        let bus = self.bus.as_ref();
        if !bus.is_some_and(|bus| given.any(|slot| bus.cluster.may_hold_keys(slot))) {
            return self.replicate_changes(changes, &SlotSet::default());
        }
        let wanted = Wanted::Replicate(changes, Box::default());
        self.with_bus(|control, bus| {
            control.count_keys(bus, CoreAsk::SlotsWithKeys, wanted, None, false)
        });
    }

    /// Sends the valid SETSLOTs among `changes` to the replicas. A pipeline waits as long as its shortest timeout.
    pub(super) fn replicate_changes(&mut self, mut changes: Changes, with_keys: &SlotSet) {
        let mut deadline_ms = None;
        for ask in &mut changes.asks {
            let keys = usize::from(slot_given(ask).is_some_and(|slot| with_keys.contains(slot)));
            let request = is_word(ask, 1, "SETSLOT").then(|| parse(ask, keys));
            let (Some(Ok(request)), Some(bus)) = (request, &self.bus) else {
                continue;
            };
            if bus
                .cluster
                .check_set_slot(request.slot, request.action)
                .is_err()
                || !self.has_setslot_replicas()
            {
                continue;
            }
            if !self.can_replicate_setslot() {
                ask.replication = Replicated::TimedOut;
                continue;
            }
            let until_ms = match request.timeout_ms.unwrap_or(WAIT_MS) {
                0 => i64::MAX,
                timeout_ms => steady_ms().saturating_add(timeout_ms),
            };
            deadline_ms = Some(until_ms.min(deadline_ms.unwrap_or(i64::MAX)));
            self.propagate_setslot(ask);
            ask.replication = Replicated::Yes;
        }
        let (Some(deadline_ms), Some(bus)) = (deadline_ms, &mut self.bus) else {
            return self.run_replicated(changes);
        };
        let offset = self.replication.history.offset;
        bus.unacknowledged.push(Unacknowledged {
            changes,
            offset,
            deadline_ms,
        });
        self.replicas.ack_wanted = true;
    }

    /// Runs the changes that the replicas have acknowledged, or that have timed out. Replicas that leave are not waited for.
    pub(in crate::control) fn continue_slot_changes(&mut self) {
        let Some(bus) = self
            .bus
            .as_mut()
            .filter(|bus| !bus.unacknowledged.is_empty())
        else {
            return;
        };
        let acknowledged = self
            .replicas
            .iter()
            .filter(|replica| {
                replica.is_online() && replica.facts.takes_setslot && !replica.diverged
            })
            .fold(u64::MAX, |offset, replica| offset.min(replica.acked));
        let now_ms = steady_ms();
        let is_over =
            |wait: &mut Unacknowledged| wait.offset <= acknowledged || wait.deadline_ms <= now_ms;
        let over: Vec<_> = bus.unacknowledged.extract_if(.., is_over).collect();
        for Unacknowledged {
            mut changes,
            offset,
            ..
        } in over
        {
            for ask in &mut changes.asks {
                if offset > acknowledged && ask.replication == Replicated::Yes {
                    ask.replication = Replicated::TimedOut;
                }
            }
            self.run_replicated(changes);
        }
    }

    fn run_replicated(
        &mut self,
        Changes {
            asker,
            mut asks,
            is_pipelined,
        }: Changes,
    ) {
        match is_pipelined {
            true => self.run_asks(asker, asks),
            false => self.run_ask(asker, asks.swap_remove(0)),
        }
    }

    /// Applies a CLUSTER SETSLOT from the replication stream.
    pub(super) fn set_slot_of_primary(&mut self, ask: &ClusterAsk) {
        if let (Ok(request), Some(bus)) = (parse(ask, 0), &mut self.bus) {
            bus.cluster
                .set_slot_of_primary(steady_ms(), request.slot, request.action);
            bus.cache.clear();
        }
    }
}
