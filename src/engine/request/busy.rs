//! What a core does while a script is over its time limit (`busy-reply-threshold`).
//!
//! The script's core calls this from within the script, which holds all shards: it reads, refuses what a busy server refuses,
//! and sends. The other cores find their shards lent and refuse by the same gate.

use crate::command::table::Registered;
use crate::command::transactions;
use crate::mesh::Part;
use crate::mesh::message::CoreMessage;
use crate::mesh::part::Watch;
use crate::net::Connection;
use crate::resp::{ErrorReply, Reply};

use crate::engine::core::{Core, Held};
use crate::engine::request::input::Flow;

impl Core {
    /// Runs a turn from within a script of this core that runs too long: reads requests, refuses what a busy server refuses,
    /// and sends. `held` are the shards that the script holds.
    pub(in crate::engine) fn busy_turn(&mut self, held: &mut Held) {
        self.read_clock();
        self.counters().turns.add(1);
        self.gates.busy = self.scripting.is_busy();
        self.wait_no_longer();
        self.ring.turn(None);
        self.take_completions();
        if self.has_mail() {
            self.take_mail();
        }
        if self.shards > 1 {
            self.take_batches_while_busy();
        }
        self.run_ready();
        if self.transactions.has_new() {
            self.watch_while_busy(held);
        }
        if self.has_held_back() {
            self.hold_back();
        }
        for to in 0..self.shards {
            if self.push_replies(to) {
                self.wake(to);
            }
        }
        self.send_dirty();
    }

    /// Refuses requests in both directions while a script of this core is over its time limit: those about to be sent to other
    /// cores, and those received from them. Replies that have come back are accepted.
    fn take_batches_while_busy(&mut self) {
        for to in 0..self.shards {
            let mut requests = std::mem::take(&mut self.exchange.outgoing[to].requests);
            requests.append(&mut self.exchange.outgoing[to].scripts);
            let (kept, mut refused): (Vec<_>, Vec<_>) =
                requests.into_iter().partition(|part| part.caller.primary);
            self.exchange.outgoing[to].requests = kept;
            if !refused.is_empty() {
                self.refuse_parts(&mut refused);
                self.on_replies(to, refused);
            }
        }
        self.take_batches();
    }

    /// Refuses the parts of a batch: a script over its time limit holds the shard, or the server loads its data.
    #[cold]
    pub(in crate::engine) fn refuse_parts(&mut self, parts: &mut [Box<Part>]) {
        let error = self.busy_error();
        for part in parts {
            let resp3 = part.caller.resp3;
            let mut out = std::mem::take(&mut part.out);
            part.shown = None;
            if let Some(exec) = part.exec.take() {
                if let Some(Watch { token, keys }) = exec.watch {
                    self.on_message(CoreMessage::Forget { token, keys });
                }
                self.count_error(&error);
                Reply::new(&mut out, resp3).error(&ErrorReply::exec_abort(&error));
                part.ends.push(out.len());
            } else {
                for request in &part.requests[part.ends.len()..] {
                    self.counters().commands[usize::from(request.command)]
                        .rejected
                        .add(1);
                    self.count_error(&error);
                    Reply::new(&mut out, resp3).error(&error);
                    part.ends.push(out.len());
                }
            }
            part.out = out;
        }
    }

    /// Refuses a command that needs the data, while a script runs too long.
    #[cold]
    pub(in crate::engine) fn refuse_busy(
        &mut self,
        connection: &mut Connection,
        command: &Registered,
    ) -> Flow {
        self.counters_of(command).rejected.add(1);
        let error = self.busy_error();
        if transactions::is_exec(command) {
            return self.abort_exec(connection, &error);
        }
        self.refuse(connection, &error)
    }

    /// The error for all clients while a script is over its time limit, or the server loads its data.
    fn busy_error(&self) -> ErrorReply {
        if self.gates.loading {
            return ErrorReply::LOADING;
        }
        match self.scripting.scripts().scripts.busy_ones().first() {
            Some(running) if !running.is_eval => ErrorReply::BUSY_FUNCTION,
            _ => ErrorReply::BUSY_SCRIPT,
        }
    }
}
