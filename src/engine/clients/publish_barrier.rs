//! Runs subscriptions that were sent to other cores before a PUBLISH ahead of it.
//!
//! A client may subscribe on one connection and publish on another without reading the confirmation in between. In Redis the
//! subscription comes first, since one thread handles requests in the order in which they arrive. Here another core reads the
//! first connection, and may not have got to it yet. So a core that is about to run PUBLISH, or an EXEC or script with one, asks the
//! others: each reads its pending input, and answers when all shards know its subscriptions. A core that sleeps without input is
//! not asked (`mesh/probes.rs`), so a PUBLISH on a quiet server wakes no core.
//!
//! A busy core does not make the publisher wait until all that input has run. If none of it may subscribe, it answers at once.
//!
//! The core also asks itself if its other input may subscribe, because the kernel does not always report sockets in arrival order.
//!
//! A client may be on its way from one core to another (`migration.rs`). The core that it leaves answers when the client has
//! settled on the other one, and is asked though it sleeps; the core that asks waits for its own such clients, too. This ends:
//! only clients count that began to leave before the core had read its input, and a client settles whatever others wait for.
//!
//! One question in a turn serves all connections that were read before it (`Connection::drained_input`).

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::Ordering::SeqCst;

use crate::net::{Awaited, Connection};
use slotwise_io::ring::{Completion, Operation};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;

use crate::clients::Clients;
use crate::context::Context;
use crate::core::Core;
use crate::messages::has_mail;
use crate::request::pipeline::Disposition;

/// Fewest connections that one turn reads while more have input (Linux: IO_LOCAL_TW_DEFAULT_MAX).
const READ_MIN: u64 = 20;
/// The most calls that fetch input for an early answer, and the most bytes that are searched for subscriptions at a time.
const POLLS_MAX: usize = 4;
const SEARCHED_BYTES_MAX: usize = 1 << 20;
const SEARCH_BLOCK_BYTES: usize = 512;

/// Questions of this core, and answers that it owes to others.
#[derive(Default)]
pub(crate) struct PublishBarrier {
    /// The last turn in which this core has checked the others.
    looked_in: u64,
    /// The number of the question that it asked then; zero if no core had pending input.
    number: u64,
    /// Number of questions so far.
    asked: u64,
    /// For each open question: the number of cores that have not answered.
    open: BTreeMap<u64, usize>,
    /// Answers to send when the input that there was has run.
    owed: Vec<Owed>,
    /// A question has come since the last attempt to answer early.
    has_new_question: bool,
}

/// An answer that is due.
struct Owed {
    to: u16,
    answer: CoreMessage,
    /// The turn in which it was asked for, or a later one that has left input in the kernel: the next one brings more.
    since: u64,
    /// This turn brings the last of the input that there was, however much comes meanwhile.
    until: u64,
    /// The last announcement of subscriptions when that input had run.
    announcement: Option<u64>,
}

impl Owed {
    fn is_for_publisher(&self) -> bool {
        matches!(self.answer, CoreMessage::InputDrained { .. })
    }
}

impl PublishBarrier {
    /// Whether it is known that no PUBLISH of this turn has to wait.
    #[inline]
    pub fn is_clear(&self, cx: &Context) -> bool {
        self.number == 0 && self.looked_in == cx.counters().turns.get()
    }

    /// Asks the cores that may have pending input. Returns the number of the question, or zero if there is no such core.
    fn request_drain(&mut self, cx: &mut Context, may_subscribe: bool) -> u64 {
        let own = cx.index;
        let links = &cx.links;
        let departs = |core: usize| links.core(core).departures.load(SeqCst) > 0;
        let has_clients = |core: usize| links.core(core).connections.load(SeqCst) > 0;
        let mut whom = links.probes.search(
            cx.clock.steady_ms(),
            |core| core != own && (has_clients(core) || departs(core)),
            |core| links.core(core).sleep.is_asleep(),
        );
        if may_subscribe || departs(own) {
            whom.push(own);
        }
        if whom.is_empty() {
            return 0;
        }
        self.asked += 1;
        let number = self.asked;
        self.open.insert(number, whom.len());
        for core in whom {
            let from = own as u16;
            cx.send(core, CoreMessage::DrainInput { from, number });
        }
        number
    }
}

impl Clients {
    /// Asks for the subscriptions that came before the input of this turn, once per turn. Returns the number of the question
    /// while it is open.
    pub fn ask_for_subscriptions(
        &mut self,
        cx: &mut Context,
        unhandled: &VecDeque<Completion>,
    ) -> Option<u64> {
        let turn = cx.counters().turns.get();
        if std::mem::replace(&mut self.barrier.looked_in, turn) != turn {
            let may_subscribe = self.may_subscribe(cx, unhandled);
            self.barrier.number = self.barrier.request_drain(cx, may_subscribe);
        }
        Some(self.barrier.number).filter(|it| self.barrier.open.contains_key(it))
    }

    /// Defers a request that publishes until this question is answered.
    pub fn defer_publisher(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        question: u64,
    ) -> Disposition {
        if connection.batch.is_none() {
            connection.drained_input = usize::MAX; // all input so far
        }
        let reason = Awaited::Subscribers(question);
        self.suspended.defer(cx, connection, reason)
    }

    /// Whether input of this core that has not run may change a subscription, or some shard does not know of a change yet.
    fn may_subscribe(&self, cx: &Context, unhandled: &VecDeque<Completion>) -> bool {
        let searched = Cell::new(0);
        let may_name = |bytes: &[u8]| {
            searched.update(|it| it + bytes.len());
            searched.get() > SEARCHED_BYTES_MAX || may_name_subscribe(bytes)
        };
        let is_candidate = |it: &Connection| {
            it.client.subscribed
                || it.client.multi.is_some()
                || !cx.config.renamed_commands.is_empty()
                || it.input.get(it.input_at..).is_some_and(may_name)
        };
        let brings_candidate = |completion: &Completion| {
            let connection = self
                .connections
                .get(Place::of_token(completion.token).index as usize);
            match completion.received.as_deref() {
                Some(bytes) if completion.more => {
                    connection.is_some_and(|it| it.tls.is_some() || is_candidate(it))
                        || may_name(bytes)
                }
                // The connection has ended, or its input is still in the socket.
                _ => [Operation::Receive, Operation::Readable].contains(&completion.operation),
            }
        };
        let mut queued = self.connections.queued();
        cx.ring.is_behind()
            || !self.subscribers.is_settled()
            || queued.any(|it| it.pending_input() > it.drained_input && is_candidate(it))
            || unhandled.iter().any(brings_candidate)
    }

    /// Sends an answer when the input has run that this core has or that lies in the kernel.
    pub fn answer_after_input(&mut self, cx: &mut Context, to: u16, answer: CoreMessage) {
        let since = cx.clock.turn();
        let until = since + 1 + self.connections.len() as u64 / READ_MIN;
        let owed = Owed {
            to,
            answer,
            since,
            until,
            announcement: None,
        };
        self.barrier.has_new_question |= owed.is_for_publisher();
        self.barrier.owed.push(owed);
        cx.poll_again(true);
    }

    /// Ends a turn: its subscriptions are announced, and the input that was read in it has run, except for what is `unhandled`.
    #[inline]
    pub fn end_input(&mut self, cx: &mut Context, unhandled: &VecDeque<Completion>) {
        if !self.barrier.owed.is_empty() {
            self.answer_drained(cx, cx.ring.is_behind() || !unhandled.is_empty());
        }
        cx.clock.next_turn();
    }

    #[cold]
    fn answer_drained(&mut self, cx: &mut Context, has_input_left: bool) {
        // Requests that wait for the shard may be subscriptions. The shard's return wakes this core.
        if cx.shard.is_none() && self.connections.ready() > 0 {
            return;
        }
        let turn = cx.clock.turn();
        for mut owed in std::mem::take(&mut self.barrier.owed) {
            if has_input_left && turn < owed.until {
                owed.since = turn;
                cx.poll_again(true);
            }
            // Input that was in the kernel when the question came has been read in the turn after it.
            let mut waits = owed.since == turn;
            if !waits && owed.is_for_publisher() {
                waits = self.has_departures(cx, owed.since + 1) || {
                    let last = self.subscribers.announced + u64::from(self.subscribers.is_due());
                    let last = *owed.announcement.get_or_insert(last);
                    self.subscribers.confirmed < last
                };
            }
            if waits {
                self.barrier.owed.push(owed);
                continue;
            }
            cx.send(owed.to.into(), owed.answer);
        }
    }

    /// A core has run its pending input, and all shards know the subscriptions in it.
    pub fn on_drained(&mut self, cx: &mut Context, number: u64) {
        match self.barrier.open.remove(&number) {
            Some(missing @ 2..) => _ = self.barrier.open.insert(number, missing - 1),
            _ => self.retry(cx, Awaited::Subscribers(number)),
        }
    }

    /// A script is over its time limit, and other cores would answer only when it has ended: stops waiting. The publishing
    /// commands that have not run are refused (BUSY).
    pub fn abandon_publish_barriers(&mut self, cx: &mut Context) {
        for number in std::mem::take(&mut self.barrier.open).into_keys() {
            self.retry(cx, Awaited::Subscribers(number));
        }
    }
}

impl Core {
    /// Answers the publishers' questions without running the input, if none of it may subscribe. Called between two inputs.
    #[inline]
    pub(crate) fn answer_publishers(&mut self) {
        if std::mem::take(&mut self.clients.barrier.has_new_question) {
            self.answer_publishers_early();
        }
    }

    fn answer_publishers_early(&mut self) {
        let received = self
            .completions
            .iter()
            .filter_map(|it| it.received.as_deref());
        if self.cx.link().departures.load(SeqCst) > 0
            || self.cx.scripting.runs()
            || self.cx.has_backpressure()
            || received.map(<[u8]>::len).sum::<usize>() > SEARCHED_BYTES_MAX
        {
            return;
        }
        for _ in 0..POLLS_MAX {
            self.cx.ring.turn(None);
            self.collect_completions();
            if !self.cx.ring.is_behind() {
                break;
            }
        }
        if !self.clients.may_subscribe(&self.cx, &self.completions) {
            let owed = &mut self.clients.barrier.owed;
            for owed in owed.extract_if(.., |it| it.is_for_publisher()) {
                self.cx.send(owed.to.into(), owed.answer);
            }
        }
        // A message that was sent before the new input must precede the reply to it.
        if has_mail(&self.cx) {
            self.take_mail();
        }
    }
}

/// Whether received bytes contain the word SUBSCRIBE from its third letter on, or may end within that.
fn may_name_subscribe(bytes: &[u8]) -> bool {
    let is_word = |at: usize| {
        let mut letters = bytes[at..].iter().zip(b"bscribe");
        letters.all(|(byte, letter)| byte.eq_ignore_ascii_case(letter))
    };
    // A single letter is too frequent to stop at. The compiler vectorizes this test for the first two.
    let has_pair = |block: Range<usize>| {
        let pairs = bytes[block.clone()].iter().zip(&bytes[block.start + 1..]);
        pairs.fold(false, |found, (first, second)| {
            found | (first | 0x20 == b'b') & (second | 0x20 == b's')
        })
    };
    let starts = (0..bytes.len()).step_by(SEARCH_BLOCK_BYTES);
    let mut blocks = starts.map(|it| it..bytes.len().min(it + SEARCH_BLOCK_BYTES));
    blocks.any(|mut block| has_pair(block.clone()) && block.any(is_word))
        || bytes.len().checked_sub(1).is_some_and(is_word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_is_found_wherever_its_request_is_divided() {
        let request = b"*2\r\n$10\r\nPsubScribe\r\n$1\r\n*\r\n";
        for (first, second) in (0..request.len()).map(|at| request.split_at(at)) {
            assert!(may_name_subscribe(first) || may_name_subscribe(second));
        }
        for offset in 0..2 * SEARCH_BLOCK_BYTES {
            assert!(may_name_subscribe(
                &[&vec![b'b'; offset], &request[..]].concat()
            ));
        }
        assert!(!may_name_subscribe(b"PUBLISH subs describe\r\nGET"));
    }
}
