//! Commands that other cores must answer: the question goes out as a message, the connection waits, and the answers become the
//! reply.

use std::collections::HashMap;

use crate::base::clock::ticks;
use crate::command::client::{Context as Invocation, FinishFn};
use crate::command::table::Registered;
use crate::mesh::Place;
use crate::mesh::control_message::{ControlAsk, ControlMessage, FailoverOrder};
use crate::mesh::message::{Ask, CoreAnswer, CoreAsk, CoreMessage};
use crate::net::{Awaited, Connection};
use crate::resp::Reply;
use crate::resp::request::{Args, OwnedArgs};

use crate::engine::clients::monitor::CommandLog;
use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::transaction::multi::Exec;
use crate::engine::transaction::pending::Pending;

/// A question, and the function that makes the reply from the answers.
pub(crate) struct Question {
    pub ask: Ask,
    pub then: FinishFn,
}

/// A request that waits for answers, and the function that makes its reply from them.
pub(crate) struct Asked {
    pub command: &'static Registered,
    pub args: OwnedArgs,
    pub then: FinishFn,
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
    fn ask_cores(&mut self, cx: &mut Context, place: Place, ask: &CoreAsk) {
        let from = cx.index as u16;
        for core in 0..cx.shards {
            let (ticket, ask) = (self.ticket(place, core), ask.clone());
            cx.send(core, CoreMessage::Ask { from, ticket, ask });
        }
    }

    /// Asks the control core; its answer is the one with the index `answer`.
    fn ask_control(&mut self, cx: &Context, place: Place, answer: usize, ask: ControlAsk) {
        let (from, ticket) = (cx.index as u16, self.ticket(place, answer));
        cx.links
            .tell_control(ControlMessage::Ask { from, ticket, ask });
    }

    fn ticket(&mut self, place: Place, answer: usize) -> u64 {
        let ticket = self.next_number() << 16 | answer as u64;
        self.asked.insert(ticket, place);
        ticket
    }
}

impl Core {
    /// Asks other cores; the connection waits for their answers.
    pub(crate) fn ask(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        question: Question,
        mut exec: Option<Box<Exec>>,
    ) {
        let Question { mut ask, then } = question;
        let barrier = match &mut ask {
            // A role change waits for the primary's connection, which therefore cannot wait for it.
            Ask::Control(ask) if !connection.client.primary => {
                plan_barrier(ask, exec.as_deref_mut())
            }
            _ => None,
        };
        connection.state.wait_for(Awaited::Task);
        let place = connection.place;
        // A client that waits for the server to stop counts as blocked, as in Redis.
        let blocks = matches!(ask, Ask::Control(ControlAsk::Shutdown { .. }));
        if blocks {
            self.cx.counters().blocked.add(1);
        }
        let expected = match ask {
            Ask::Cores(_) => self.cx.shards,
            Ask::Clients(_) => self.cx.shards + 1,
            Ask::Control(_) => 1,
        };
        self.transactions.wait(
            place.index,
            Pending::Answers {
                answers: vec![None; expected],
                request: Asked {
                    command,
                    args: OwnedArgs::copy_of(args),
                    then,
                },
                asked: self.cx.clock.last(),
                blocks,
                barrier: barrier.map(Box::new),
                exec,
            },
        );
        match ask {
            Ask::Cores(ask) => self.questions.ask_cores(&mut self.cx, place, &ask),
            Ask::Clients(ask) => {
                self.questions.ask_control(
                    &self.cx,
                    place,
                    self.cx.shards,
                    ControlAsk::Clients(ask.clone()),
                );
                self.questions
                    .ask_cores(&mut self.cx, place, &CoreAsk::Clients(ask));
            }
            Ask::Control(ask) => {
                if matches!(
                    ask,
                    ControlAsk::Replication { .. }
                        | ControlAsk::CountReplicas { .. }
                        | ControlAsk::Cluster(_)
                ) {
                    self.aof.flush_home(&mut self.cx); // the answer counts what this turn has done so far
                }
                self.questions.ask_control(&self.cx, place, 0, ask);
            }
        }
    }

    /// Asks the control core about several requests of the connection at once; it waits for the answer, which is `Each`.
    pub(crate) fn ask_for_each(
        &mut self,
        connection: &mut Connection,
        ask: ControlAsk,
        requests: Vec<Asked>,
    ) {
        connection.state.wait_for(Awaited::Task);
        let pending = Pending::Each(requests, self.cx.clock.last());
        self.transactions.wait(connection.place.index, pending);
        self.aof.flush_home(&mut self.cx);
        self.questions
            .ask_control(&self.cx, connection.place, 0, ask);
    }

    /// Replies to requests that were asked about together.
    fn on_each_answer(&mut self, place: Place, answer: CoreAnswer) {
        let Some(Pending::Each(requests, asked)) = self.transactions.end_wait(place.index) else {
            return;
        };
        let Some(mut connection) = self.clients.connections.take(place) else {
            return;
        };
        let CoreAnswer::Each(answers) = answer else {
            unreachable!("each request has an answer")
        };
        assert_eq!(answers.len(), requests.len(), "each request has an answer");
        // Together they took as long as one, so each counts with its share, and none looks slow.
        let share = ticks().wrapping_sub(asked) / answers.len().max(1) as u64;
        for (request, answer) in requests.into_iter().zip(answers) {
            let begun = ticks().wrapping_sub(share);
            let out = finish_asked(
                &mut self.cx,
                &mut self.command_log,
                &mut connection,
                &request,
                vec![answer],
                begun,
            );
            self.clients.write_reply(&mut connection, |reply| {
                reply.buffer().extend_from_slice(&out)
            });
        }
        connection.state.end_wait(Awaited::Task);
        self.clients.resume(&mut self.cx, &mut connection);
        self.clients.put_back(&mut self.cx, connection);
    }

    /// Waits for the next barrier of an EXEC that holds no shard, or replies if none is left.
    pub(crate) fn await_barriers(&mut self, connection: &mut Connection, mut exec: Box<Exec>) {
        let Some(barrier) = exec.barriers.pop() else {
            return self.clients.answer_exec(&mut self.cx, connection, *exec);
        };
        let place = connection.place;
        self.transactions.wait(place.index, Pending::Barrier(exec));
        self.questions.ask_control(&self.cx, place, 0, barrier);
    }

    fn on_barrier_passed(&mut self, place: Place, answer: &CoreAnswer) {
        let Some(Pending::Barrier(mut exec)) = self.transactions.end_wait(place.index) else {
            return;
        };
        let Some(mut connection) = self.clients.connections.take(place) else {
            return;
        };
        // Several Sentinels send the same transaction at once. As in Redis, the first one kills the other senders,
        // whose commands are skipped.
        exec.started |= connection.state.is_closed() && matches!(answer, CoreAnswer::Count(1..));
        if exec.started {
            self.await_barriers(&mut connection, exec);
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
        let (answers, barrier) = match self.transactions.pending_mut(place.index) {
            Some(Pending::Answers {
                answers, barrier, ..
            }) => (answers, barrier),
            Some(Pending::Barrier(_)) => return self.on_barrier_passed(place, &answer),
            Some(Pending::Each(..)) => return self.on_each_answer(place, answer),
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
        let Some(Pending::Answers {
            answers,
            request,
            asked,
            blocks,
            exec,
            ..
        }) = self.transactions.end_wait(place.index)
        else {
            return;
        };
        if blocks {
            self.cx.counters().blocked.subtract(1);
        }
        let Some(mut connection) = self.clients.connections.take(place) else {
            if let Some(exec) = exec {
                self.release_shards(exec.held);
            }
            return;
        };
        let answers: Vec<CoreAnswer> = answers.into_iter().flatten().collect();
        let out = finish_asked(
            &mut self.cx,
            &mut self.command_log,
            &mut connection,
            &request,
            answers,
            asked,
        );
        self.clients
            .subscribers
            .note_tracking(&mut self.cx, &mut connection);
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

/// Makes the reply to a request from its answers and counts the run, which began at `asked`, in clock ticks.
fn finish_asked(
    cx: &mut Context,
    command_log: &mut CommandLog,
    connection: &mut Connection,
    request: &Asked,
    answers: Vec<CoreAnswer>,
    asked: u64,
) -> Vec<u8> {
    let mut out = Vec::new();
    let core = cx.view(cx.clock.unix_ms());
    let mut context = Invocation {
        client: &mut connection.client,
        core: &core,
    };
    let resp3 = context.client.resp3;
    let outcome = (request.then)(&mut context, answers, &mut Reply::new(&mut out, resp3));
    if let Err(error) = outcome {
        cx.failed(request.command, &error, &mut out, 0);
    }
    let args = request.args.args(connection.client.caller());
    command_log.ran_since(cx, request.command, &args, asked, 0);
    out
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
