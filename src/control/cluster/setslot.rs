//! CLUSTER SETSLOT, which replicas apply before their primary does (as in Valkey 8.0), so that a failover loses neither an open
//! slot nor its new owner.
//!
//! A valid request is appended to the replication stream, and runs here once the online replicas have acknowledged it. With
//! TIMEOUT it fails if they are too slow. Without, it then runs all the same, because tools written for Redis do not retry.
//! A request that cannot wait (in a transaction), or that only an earlier one of its pipeline makes valid, is replicated after
//! it has run.

use crate::cluster::Bus;
use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::SlotSet;
use slotwise_cluster::state::SetSlot;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::{ErrorReply, encode_command};
use slotwise_shard::mesh::control_message::{ClusterAsk, Replicated};
use slotwise_shard::mesh::message::CoreAsk;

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

/// Whether the subcommand is SETSLOT.
pub(crate) fn is_setslot(ask: &ClusterAsk) -> bool {
    is_word(ask, 1, "SETSLOT")
}

/// Parses a CLUSTER SETSLOT. `keys` is the number of keys that this node has in the slot.
pub(super) fn parse(ask: &ClusterAsk, keys: usize) -> Result<Request<'_>, ErrorReply> {
    let slot = slot(&ask.args[2])?;
    let is = |word| is_word(ask, 3, word);
    let (action, options) = match &ask.args[4..] {
        [id, rest @ ..] if is("MIGRATING") => (SetSlot::Migrating(id), rest),
        [id, rest @ ..] if is("IMPORTING") => (SetSlot::Importing(id), rest),
        [id, rest @ ..] if is("NODE") => (SetSlot::Node { id, keys }, rest),
        rest if is("STABLE") => (SetSlot::Stable { keys }, rest),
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

impl Bus {
    /// Replicates changes, after finding out which slots have keys if a slot is given away.
    pub(super) fn begin_replicated(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        changes: Changes,
    ) {
        let mut given = changes.asks.iter().filter_map(slot_given);
        if !given.any(|slot| self.cluster.members().may_hold_keys(slot)) {
            return self.replicate_changes(cx, replication, changes, &SlotSet::default());
        }
        let wanted = Wanted::Replicate(changes, Box::default());
        self.count_keys(cx, CoreAsk::SlotsWithKeys, wanted, None, false);
    }

    /// Sends the valid SETSLOTs among `changes` to the replicas. A pipeline waits as long as its shortest timeout.
    pub(super) fn replicate_changes(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        mut changes: Changes,
        with_keys: &SlotSet,
    ) {
        let mut deadline_ms = None;
        for ask in &mut changes.asks {
            let keys = usize::from(slot_given(ask).is_some_and(|slot| with_keys.contains(slot)));
            let request = is_setslot(ask).then(|| parse(ask, keys));
            let Some(Ok(request)) = request else {
                continue;
            };
            if self
                .cluster
                .check_set_slot(request.slot, request.action)
                .is_err()
                || !has_setslot_replicas(replication)
            {
                continue;
            }
            if !can_replicate_setslot(cx, replication) {
                ask.replication = Replicated::TimedOut;
                continue;
            }
            let until_ms = match request.timeout_ms.unwrap_or(WAIT_MS) {
                0 => i64::MAX,
                timeout_ms => steady_ms().saturating_add(timeout_ms),
            };
            deadline_ms = Some(until_ms.min(deadline_ms.unwrap_or(i64::MAX)));
            propagate_setslot(cx, replication, ask);
            ask.replication = Replicated::Yes;
        }
        let Some(deadline_ms) = deadline_ms else {
            return self.run_replicated(cx, replication, changes);
        };
        let offset = replication.stream.history.offset;
        self.unacknowledged.push(Unacknowledged {
            changes,
            offset,
            deadline_ms,
        });
        replication.replicas.ack_wanted = true;
    }

    /// Runs the changes that the replicas have acknowledged, or that have timed out. Replicas that leave are not waited for.
    pub fn continue_slot_changes(&mut self, cx: &mut Context, replication: &mut Replication) {
        if self.unacknowledged.is_empty() {
            return;
        }
        let acknowledged = replication
            .replicas
            .iter()
            .filter(|replica| {
                replica.is_online() && replica.facts.takes_setslot && !replica.diverged
            })
            .fold(u64::MAX, |offset, replica| offset.min(replica.acked));
        let now_ms = steady_ms();
        let is_over =
            |wait: &mut Unacknowledged| wait.offset <= acknowledged || wait.deadline_ms <= now_ms;
        let over: Vec<_> = self.unacknowledged.extract_if(.., is_over).collect();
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
            self.run_replicated(cx, replication, changes);
        }
    }

    fn run_replicated(
        &mut self,
        cx: &mut Context,
        replication: &mut Replication,
        Changes {
            asker,
            mut asks,
            is_pipelined,
        }: Changes,
    ) {
        match is_pipelined {
            true => self.run_asks(cx, replication, asker, asks),
            false => self.run_ask(cx, replication, asker, asks.swap_remove(0)),
        }
    }

    /// Applies a CLUSTER SETSLOT from the replication stream.
    pub(super) fn set_slot_of_primary(&mut self, ask: &ClusterAsk) {
        if let Ok(request) = parse(ask, 0) {
            self.cluster
                .set_slot_of_primary(steady_ms(), request.slot, request.action);
            self.cache.clear();
        }
    }
}

/// Whether a request goes to the replicas before it runs.
pub(super) fn replicates_first(replication: &Replication, ask: &ClusterAsk) -> bool {
    is_setslot(ask) && !ask.in_transaction && has_setslot_replicas(replication)
}

/// A Redis replica logs the command as an error, so beside one it is sent only if a Valkey replica needs it: that would
/// delete the keys of an importing slot when it is promoted.
fn has_setslot_replicas(replication: &Replication) -> bool {
    let online = || {
        replication
            .replicas
            .iter()
            .filter(|replica| replica.is_online())
    };
    let mut takers = online().filter(|replica| replica.facts.takes_setslot);
    let all_take_it = online().all(|replica| replica.facts.takes_setslot);
    !replication.upstream.is_replica()
        && takers.any(|replica| all_take_it || !replica.facts.is_slotwise)
}

/// During a manual failover the replication offset must not move.
pub(super) fn can_replicate_setslot(cx: &Context, replication: &Replication) -> bool {
    has_setslot_replicas(replication) && cx.bus_pause_until_ms <= steady_ms()
}

/// Appends a CLUSTER SETSLOT to the stream, without its TIMEOUT.
pub(super) fn propagate_setslot(cx: &mut Context, replication: &mut Replication, ask: &ClusterAsk) {
    let length = if is_word(ask, 3, "STABLE") { 4 } else { 5 };
    let parts: Vec<&[u8]> = ask.args[..length].iter().map(Vec::as_slice).collect();
    replication.drain_stream(cx);
    replication.append_to_stream(cx, &encode_command(&parts));
}
