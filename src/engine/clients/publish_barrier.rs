//! Runs subscriptions that were sent to other cores before a PUBLISH ahead of it.
//!
//! A client may subscribe on one connection and publish on another without reading the confirmation in between. In Redis the
//! subscription comes first, since one thread handles requests in the order in which they arrive. Here another core reads the
//! first connection, and may not have got to it yet. So a core that is about to run PUBLISH, or an EXEC or script with one, asks the
//! others: each reads its pending input, announces new subscriptions and answers. A core that sleeps without input is
//! not asked (`mesh/probes.rs`), so a PUBLISH on a quiet server wakes no core.
//!
//! The core also asks itself if its other input may subscribe, because the kernel does not always report sockets in arrival order.
//!
//! A client may be on its way from one core to another (`migration.rs`). The core that it leaves answers when the client has
//! settled on the other one, and is asked though it sleeps; the core that asks waits for its own such clients, too. This ends:
//! only clients count that began to leave before the core had read its input, and a client settles whatever others wait for.
//!
//! One question in a turn serves all connections that were read before it (`Connection::drained_input`).

use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;

use crate::mesh::Place;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection};
use crate::ring::Completion;

use crate::engine::clients::Clients;
use crate::engine::context::Context;

/// Fewest connections that one turn reads while more have input (Linux: IO_LOCAL_TW_DEFAULT_MAX).
const READ_MIN: u64 = 20;

/// Questions of this core, and answers that it owes to others.
#[derive(Default)]
pub(crate) struct PublishBarrier {
    /// The last turn in which this core has checked the others.
    looked_in: u64,
    /// The number of the question that it asked then; zero if no core had pending input.
    number: u64,
    /// Number of questions so far.
    asked: u64,
    /// Questions that some cores have not answered yet.
    open: VecDeque<Question>,
    /// Connections that have begun to wait in this turn.
    fresh: Vec<Place>,
    /// Answers to send when the input that there was has run.
    owed: Vec<Owed>,
}

/// An answer that is due.
struct Owed {
    to: u16,
    answer: CoreMessage,
    /// The turn in which it was asked for, or a later one that has left input in the kernel: the next one brings more.
    since: u64,
    /// This turn brings the last of the input that there was, however much comes meanwhile.
    until: u64,
}

impl PublishBarrier {
    /// Whether other cores wait for the end of this turn or the next.
    pub fn is_awaited(&self) -> bool {
        !self.owed.is_empty()
    }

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
        // Sleeping cores may have sent announcements first, which lie in this core's inbox. A message to itself comes after
        // them.
        let drains_own = may_subscribe || departs(own);
        if cx.link().has_mail() || cx.mail.has_deferred() || drains_own {
            whom.push(own);
        }
        if whom.is_empty() {
            return 0;
        }
        self.asked += 1;
        let number = self.asked;
        self.open.push_back(Question {
            number,
            missing: whom.len(),
        });
        for core in whom {
            if core == own && !drains_own {
                cx.link().mail(CoreMessage::InputDrained { number });
                continue;
            }
            let from = own as u16;
            cx.send(core, CoreMessage::DrainInput { from, number });
        }
        number
    }
}

struct Question {
    number: u64,
    /// Cores that have not answered.
    missing: usize,
}

impl Clients {
    /// Whether subscriptions that came before the connection's input may not have run yet. Its next requests, of which one
    /// publishes, are then deferred.
    pub fn awaits_subscribers(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        unhandled: &VecDeque<Completion>,
    ) -> bool {
        let turn = cx.counters().turns.get();
        if std::mem::replace(&mut self.barrier.looked_in, turn) != turn {
            let may_subscribe = self.may_subscribe(cx, unhandled);
            self.barrier.number = self.barrier.request_drain(cx, may_subscribe);
        }
        let barrier = &mut self.barrier;
        let is_open = barrier.open.iter().any(|it| it.number == barrier.number);
        if is_open && connection.batch.is_none() {
            barrier.fresh.push(connection.place);
            self.suspended
                .defer(cx, connection, Awaited::Subscribers(barrier.number));
        }
        is_open
    }

    /// Whether input of this core that has not run may contain a subscription.
    fn may_subscribe(&self, cx: &Context, unhandled: &VecDeque<Completion>) -> bool {
        let may_subscribe = |completion: &Completion| {
            let connection = self
                .connections
                .get(Place::of_token(completion.token).index as usize);
            completion.received.as_deref().is_some_and(|bytes| {
                let is_opaque = |it: &Connection| {
                    it.tls.is_some() || it.pending_input() > 0 || it.client.multi.is_some()
                };
                connection.is_some_and(is_opaque)
                    || !cx.config.renamed_commands.is_empty()
                    || may_name_subscribe(bytes)
            })
        };
        cx.ring.is_behind()
            || self
                .connections
                .queued()
                .any(|it| it.pending_input() > it.drained_input)
            || unhandled.iter().any(may_subscribe)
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
        };
        self.barrier.owed.push(owed);
        cx.poll_again(true);
    }

    /// Ends a turn: the input that was read in it has run, and its subscriptions are announced.
    #[inline]
    pub fn end_input(&mut self, cx: &mut Context) {
        if !self.barrier.owed.is_empty() || !self.barrier.fresh.is_empty() {
            self.answer_drained(cx);
        }
        cx.clock.next_turn();
    }

    #[cold]
    fn answer_drained(&mut self, cx: &mut Context) {
        for place in std::mem::take(&mut self.barrier.fresh) {
            if let Some(mut connection) = self.connections.take(place) {
                connection.drained_input = connection.pending_input(); // all of this input came before the question
                self.put_back(cx, connection);
            }
        }
        // Requests that wait for the shard may be subscriptions. The shard's return wakes this core.
        if cx.shard.is_none() && self.connections.ready() > 0 {
            return;
        }
        let turn = cx.clock.turn();
        for mut owed in std::mem::take(&mut self.barrier.owed) {
            let is_question = matches!(owed.answer, CoreMessage::InputDrained { .. });
            if cx.ring.is_behind() && turn < owed.until {
                owed.since = turn;
                cx.poll_again(true);
            }
            // Input that was in the kernel when the question came has been read in the turn after it.
            if owed.since == turn || is_question && self.has_departures(cx, owed.since + 1) {
                self.barrier.owed.push(owed);
                continue;
            }
            cx.send(owed.to.into(), owed.answer);
        }
    }

    /// A core has handled all its pending input. Its announcements are in the inbox before this message.
    pub fn on_drained(&mut self, cx: &mut Context, number: u64) {
        let open = &mut self.barrier.open;
        let Some(at) = open.iter().position(|question| question.number == number) else {
            return;
        };
        open[at].missing -= 1;
        if open[at].missing == 0
            && let Some(question) = open.remove(at)
        {
            self.retry(cx, Awaited::Subscribers(question.number));
        }
    }

    /// A script is over its time limit, and other cores would answer only when it has ended: stops waiting, and the publishing
    /// commands are refused (BUSY).
    pub fn abandon_publish_barriers(&mut self, cx: &mut Context) {
        for question in std::mem::take(&mut self.barrier.open) {
            self.retry(cx, Awaited::Subscribers(question.number));
        }
    }
}

/// Whether received bytes contain the word SUBSCRIBE, or may end within it.
fn may_name_subscribe(bytes: &[u8]) -> bool {
    let is_word = |at: usize| {
        bytes[at..]
            .first_chunk::<7>()
            .is_some_and(|it| it.eq_ignore_ascii_case(b"bscribe"))
    };
    !bytes.ends_with(b"\n") || memchr::memchr2_iter(b'b', b'B', bytes).any(is_word)
}
