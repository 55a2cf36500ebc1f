//! This node's changes on their way into the record. One proposal is in flight at a time, and is repeated until the record
//! contains its receipt.

use std::collections::VecDeque;

use super::change::{Change, Outcome, Proposal, Rejection};
use super::record::{Identity, Record};
use super::timing::Timing;
use slotwise_foundation::base::random::Random;

/// The most changes in one proposal.
const BATCH_MAX: usize = 1024;

/// Identifies a command whose reply waits for the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub(crate) u64);

struct Queued {
    by: Identity,
    change: Change,
    ticket: Option<Ticket>,
    since_ms: i64,
}

impl Queued {
    /// Whether the change reacts to a passing state, and nothing depends on knowing its outcome. It is then dropped after a while,
    /// so that the end of a partition does not cause a needless failover. A state that persists queues it again.
    fn has_expired(&self, now_ms: i64, timing: Timing) -> bool {
        let is_passing = matches!(
            self.change,
            Change::Promote { .. }
                | Change::RemoveReplica(_)
                | Change::TurnOn { .. }
                | Change::TurnOff
        );
        is_passing && now_ms - self.since_ms > timing.lease_ms
    }
}

struct InFlight {
    id: u64,
    /// It consists of this many changes at the front of the queue.
    length: usize,
    sent_ms: i64,
}

/// The queue.
#[derive(Default)]
pub struct Proposals {
    queue: VecDeque<Queued>,
    in_flight: Option<InFlight>,
}

impl Proposals {
    pub fn push(&mut self, by: Identity, change: Change, ticket: Option<Ticket>, since_ms: i64) {
        self.queue.push_back(Queued {
            by,
            change,
            ticket,
            since_ms,
        });
    }

    /// The changes whose outcome is not known yet.
    pub fn pending(&self) -> impl ExactSizeIterator<Item = &Change> {
        self.queue.iter().map(|queued| &queued.change)
    }

    /// Removes a command's change, unless it has been sent.
    pub fn withdraw(&mut self, ticket: Ticket) {
        let sent = self.in_flight.as_ref().map_or(0, |flight| flight.length);
        let at = self
            .queue
            .iter()
            .position(|queued| queued.ticket == Some(ticket));
        if let Some(at) = at.filter(|at| *at >= sent) {
            self.queue.remove(at);
        }
    }

    /// The proposal to send now, if any, and whether it is a retransmission.
    pub fn next(
        &mut self,
        record: &Record,
        now_ms: i64,
        timing: Timing,
        random: &mut Random,
    ) -> Option<(Proposal, bool)> {
        let has_expired = |queued: &Queued| queued.has_expired(now_ms, timing);
        self.in_flight
            .take_if(|flight| self.queue.range(..flight.length).all(has_expired));
        let is_repeated = self.in_flight.is_some();
        if !is_repeated {
            self.queue.retain(|queued| !has_expired(queued));
        }
        let by = self.queue.front()?.by;
        let flight = self.in_flight.get_or_insert_with(|| InFlight {
            id: random.next_u64(),
            length: self
                .queue
                .iter()
                .take(BATCH_MAX)
                .take_while(|queued| queued.by == by)
                .count(),
            sent_ms: now_ms,
        });
        if is_repeated && now_ms - flight.sent_ms < timing.tick_ms() {
            return None;
        }
        flight.sent_ms = now_ms;
        let proposal = Proposal {
            by,
            id: flight.id,
            previous: record.last_proposal(by.member.node),
            changes: self
                .queue
                .range(..flight.length)
                .map(|queued| queued.change.clone())
                .collect(),
        };
        Some((proposal, is_repeated))
    }

    /// Removes the changes that `record` has decided, and returns the outcomes of commands.
    pub fn settle(&mut self, record: &Record) -> Vec<(Ticket, Outcome)> {
        let receipt = self
            .queue
            .front()
            .and_then(|first| record.receipts.get(&first.by.member.node));
        let Some(receipt) = receipt else {
            return Vec::new();
        };
        let decided = self
            .in_flight
            .take_if(|flight| flight.id == receipt.proposal);
        let decided = self
            .queue
            .drain(..decided.map_or(0, |flight| flight.length));
        let outcome = |at| receipt.rejections.get(&at).copied().map_or(Ok(()), Err);
        decided
            .zip(0..)
            .filter_map(|(queued, at)| Some((queued.ticket?, outcome(at))))
            .collect()
    }

    /// Fails all changes, because their generation of the record has ended.
    pub fn abort(&mut self) -> Vec<(Ticket, Outcome)> {
        let tickets = std::mem::take(self)
            .queue
            .into_iter()
            .filter_map(|queued| queued.ticket);
        tickets
            .map(|ticket| (ticket, Err(Rejection::Outdated)))
            .collect()
    }
}
