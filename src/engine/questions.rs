//! Commands that other cores must answer: the question goes out as a message, the connection waits, and the answers become the
//! reply.

use std::collections::HashMap;

use crate::net::{Awaited, Connection};
use slotwise_dispatch::client::{Context as Invocation, FinishFn};
use slotwise_dispatch::spec::Reveals;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::control_message::{ControlAsk, ControlMessage, FailoverOrder};
use slotwise_shard::mesh::message::{Ask, ClientsAsk, CoreAnswer, CoreAsk, CoreMessage};
use slotwise_shard::mesh::sync::lock;

use crate::clients::Clients;
use crate::clients::monitor::CommandLog;
use crate::context::Context;
use crate::core::Core;
use crate::output::unaffected::is_unaffected;
use crate::persistence::log::Aof;
use crate::request::suspend::Continuation;
use crate::transaction::multi::Exec;

/// A request that waits for answers, and the function that makes its reply from them.
pub(crate) struct Asked {
    pub command: &'static Registered,
    pub args: OwnedArgs,
    pub then: FinishFn,
}

impl Asked {
    pub fn new(command: &'static Registered, args: &Args<'_>, then: FinishFn) -> Self {
        let args = OwnedArgs::copy_of(args);
        Asked {
            command,
            args,
            then,
        }
    }
}

/// Questions that have not been answered yet.
#[derive(Default)]
pub(super) struct Questions {
    /// The connection that asked, by ticket.
    asked: HashMap<u64, Place>,
    last_number: u64,
}

impl Questions {
    /// A number that this core has not used for a question yet.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Asks every data core. This core's answer arrives as a message too, once the connection is back in its place.
    fn ask_cores(&mut self, cx: &mut Context, place: Place, first: usize, ask: &CoreAsk) {
        let from = cx.index as u16;
        for core in 0..cx.shards {
            let (ticket, ask) = (self.ticket(place, first + core), ask.clone());
            cx.send(core, CoreMessage::Ask { from, ticket, ask });
        }
    }

    /// Asks the control core; its answer is the one with the index `answer`.
    fn ask_control(&mut self, cx: &Context, place: Place, answer: usize, ask: ControlAsk) {
        let (from, ticket) = (cx.index as u16, self.ticket(place, answer));
        cx.links
            .tell_control(ControlMessage::Ask { from, ticket, ask });
    }

    /// Asks all cores that have clients. The indexes of their answers begin at `first`.
    fn ask_clients(&mut self, cx: &mut Context, place: Place, first: usize, ask: ClientsAsk) {
        self.ask_control(
            cx,
            place,
            first + cx.shards,
            ControlAsk::Clients(ask.clone()),
        );
        self.ask_cores(cx, place, first, &CoreAsk::Clients(ask));
    }

    fn ticket(&mut self, place: Place, answer: usize) -> u64 {
        let ticket = self.next_number() << 16 | answer as u64;
        self.asked.insert(ticket, place);
        ticket
    }

    /// Asks other cores; the connection waits for their answers.
    pub(crate) fn ask(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        aof: &mut Aof,
        connection: &mut Connection,
        (mut ask, requests): (Ask, Vec<Asked>),
        mut exec: Option<Box<Exec>>,
    ) {
        let barrier = match &mut ask {
            // A role change waits for the primary's connection, which therefore cannot wait for it.
            Ask::Control(ask) if !connection.client.primary => {
                plan_barrier(ask, exec.as_deref_mut())
            }
            _ => None,
        };
        let place = connection.place;
        // A client that waits for the server to stop counts as blocked, as in Redis.
        let blocks = matches!(ask, Ask::Control(ControlAsk::Shutdown { .. }));
        if blocks {
            cx.counters().blocked.add(1);
        }
        let expected = match ask {
            Ask::Cores(_) => cx.shards * requests.len(),
            Ask::Clients(_) => (cx.shards + 1) * requests.len(),
            Ask::Control(_) => 1,
        };
        let is_for_all = !matches!(ask, Ask::Control(_));
        *lock(&cx.links.open_questions) += usize::from(is_for_all);
        let pending = Continuation::Answers {
            is_for_all,
            answers: vec![None; expected],
            requests,
            asked: cx.clock.last(),
            blocks,
            barrier: barrier.map(Box::new),
            exec,
        };
        clients.suspended.suspend(connection, pending);
        match ask {
            Ask::Cores(ask) => self.ask_cores(cx, place, 0, &ask),
            Ask::Clients(ask) => self.ask_clients(cx, place, 0, ask),
            Ask::Control(ask) => {
                if matches!(
                    ask,
                    ControlAsk::Replication { .. }
                        | ControlAsk::CountReplicas { .. }
                        | ControlAsk::Backup(_)
                        | ControlAsk::Cluster(_)
                        | ControlAsk::ClusterChanges(_)
                ) {
                    aof.flush_home(cx); // the answer counts what this turn has done so far
                }
                self.ask_control(cx, place, 0, ask);
            }
        }
    }

    /// Asks the same cores one question for each request.
    pub(crate) fn ask_each(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        aof: &mut Aof,
        connection: &mut Connection,
        mut asks: Vec<Ask>,
        requests: Vec<Asked>,
    ) {
        self.ask(
            cx,
            clients,
            aof,
            connection,
            (asks.remove(0), requests),
            None,
        );
        let (shards, place, cx) = (cx.shards, connection.place, cx);
        for (index, ask) in (1..).zip(asks) {
            match ask {
                Ask::Cores(ask) => self.ask_cores(cx, place, index * shards, &ask),
                Ask::Clients(ask) => self.ask_clients(cx, place, index * (shards + 1), ask),
                Ask::Control(_) => unreachable!("the control core combines its own answers"),
            }
        }
    }

    /// Waits for the next barrier of an EXEC that holds no shard, or replies if none is left.
    pub(crate) fn await_barriers(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        connection: &mut Connection,
        mut exec: Box<Exec>,
    ) {
        let Some(barrier) = exec.barriers.pop() else {
            return clients.answer_exec(cx, connection, *exec);
        };
        let place = connection.place;
        clients
            .suspended
            .suspend(connection, Continuation::Barrier(exec));
        self.ask_control(cx, place, 0, barrier);
    }
}

impl Core {
    fn on_barrier_passed(&mut self, place: Place, answer: &CoreAnswer) {
        let Some(Continuation::Barrier(mut exec)) =
            self.clients.suspended.begun.remove(&place.index)
        else {
            return;
        };
        let Some(mut connection) = self.clients.connections.take(place) else {
            return;
        };
        // Several Sentinels send the same transaction at once. As in Redis, the first one kills the other senders,
        // whose commands are skipped.
        exec.started |= connection.state.is_closed() && matches!(answer, CoreAnswer::Count(1..));
        if exec.started {
            self.questions
                .await_barriers(&mut self.cx, &mut self.clients, &mut connection, exec);
        } else {
            self.resume_exec(&mut connection, exec, &[]);
        }
        self.clients.put_back(&mut self.cx, connection);
    }

    /// Handles an answer, and replies to the client once all have arrived.
    pub(crate) fn on_answer(&mut self, ticket: u64, answer: CoreAnswer) {
        let Some(place) = self.questions.asked.remove(&ticket) else {
            return;
        };
        let (answers, barrier) = match self.clients.suspended.begun.get_mut(&place.index) {
            Some(Continuation::Answers {
                answers, barrier, ..
            }) => (answers, barrier),
            Some(Continuation::Barrier(_)) => return self.on_barrier_passed(place, &answer),
            _ => return,
        };
        // The answer to a barrier does not replace the answer to the request.
        answers[(ticket & 0xffff) as usize].get_or_insert(answer);
        if answers.iter().any(Option::is_none) {
            return;
        }
        if let Some(barrier) = barrier.take()
            && !matches!(answers[0], Some(CoreAnswer::Failed(_)))
        {
            return self.questions.ask_control(&self.cx, place, 0, *barrier);
        }
        let Some(Continuation::Answers {
            answers,
            requests,
            asked,
            blocks,
            exec,
            is_for_all,
            ..
        }) = self.clients.suspended.begun.remove(&place.index)
        else {
            return;
        };
        *lock(&self.cx.links.open_questions) -= usize::from(is_for_all);
        if blocks {
            self.cx.counters().blocked.subtract(1);
        }
        let Some(mut connection) = self.clients.connections.take(place) else {
            if let Some(exec) = exec {
                self.release_shards(exec.held);
            }
            return;
        };
        if self.cx.restrictions.notes_reads
            && exec.is_none()
            && requests
                .iter()
                .all(|request| request.command.reveals == Reveals::Topology)
        {
            is_unaffected(&self.cx, &mut connection);
        }
        let answers = answers.into_iter().flatten().collect();
        let out =
            self.command_log
                .reply_from(&mut self.cx, &mut connection, requests, answers, asked);
        self.clients
            .subscribers
            .note_tracking(&self.cx, &mut connection);
        match exec {
            Some(mut exec) => {
                for shard in &mut exec.held {
                    shard.configure(&self.cx.config); // CONFIG SET applies to the rest of the transaction
                }
                self.resume_exec(&mut connection, exec, &out);
            }
            None => {
                connection.state.end_wait(Awaited::Task);
                self.clients.write_reply(&mut connection, |reply| {
                    reply.buffer().extend_from_slice(&out)
                });
                self.clients
                    .subscribers
                    .await_confirmation(&self.cx, &mut connection);
                if !connection.state.is_waiting() {
                    self.clients.resume(&mut self.cx, &mut connection);
                }
            }
        }
        self.clients.put_back(&mut self.cx, connection);
    }
}

/// Returns the barrier to wait for before the next command. An EXEC that holds shards waits at its end instead, and until then
/// is shown the role that it has requested.
fn plan_barrier(ask: &mut ControlAsk, exec: Option<&mut Exec>) -> Option<ControlAsk> {
    let Some(exec) = exec else {
        return ask.barrier();
    };
    if matches!(ask, ControlAsk::Failover(FailoverOrder::Abort)) {
        *ask = ControlAsk::AbortFailoverInExec;
        exec.barriers.push(ControlAsk::ReleaseWrites); // awaited after the barriers of later commands
    }
    if exec.held.is_empty() {
        return ask.barrier();
    }
    exec.barriers.extend(ask.barrier());
    let is_role = |barrier: &ControlAsk| matches!(barrier, ControlAsk::AwaitRole);
    if let ControlAsk::Replication { note } = *ask
        && exec.barriers.iter().any(is_role)
    {
        *ask = ControlAsk::ReplicationAfterChange { note };
    }
    None
}

impl CommandLog {
    /// Makes the replies to requests from their answers and counts their runs, which began at `asked`, in clock ticks.
    fn reply_from(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        requests: Vec<Asked>,
        mut answers: Vec<CoreAnswer>,
        asked: u64,
    ) -> Vec<u8> {
        let answers: Vec<_> = match &mut answers[..] {
            [CoreAnswer::Each(each)] => each.drain(..).map(|answer| vec![answer]).collect(),
            _ => {
                let (each, mut answers) = (answers.len() / requests.len(), answers.into_iter());
                requests
                    .iter()
                    .map(|_| answers.by_ref().take(each).collect())
                    .collect()
            }
        };
        assert_eq!(answers.len(), requests.len(), "each request has an answer");
        // Together they took as long as one, so each counts with its share, and none looks slow.
        let share = ticks().wrapping_sub(asked) / requests.len() as u64;
        let (cx, client, mut out) = (cx, &mut connection.client, Vec::new());
        for (
            Asked {
                command,
                args,
                then,
            },
            answers,
        ) in requests.into_iter().zip(answers)
        {
            let (begun, start, resp3) = (ticks().wrapping_sub(share), out.len(), client.resp3);
            let core = &cx.view(cx.clock.unix_ms());
            let reply = &mut Reply::new(&mut out, resp3);
            if let Err(error) = then(&mut Invocation { client, core }, answers, reply) {
                cx.failed(command, &error, &mut out, start);
            }
            let args = args.args(client.caller());
            self.ran_since(cx, command, &args, begun, 0);
        }
        out
    }
}
