//! What a core does while a script is over its time limit (`busy-reply-threshold`).
//!
//! The script's core calls this from within the script: it reads, refuses what a busy server refuses, and sends. No data command
//! runs meanwhile. The other cores refuse by the same admission check.

use crate::command::table::Registered;
use crate::command::transactions;
use crate::mesh::Fragment;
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
        // The script's own reply depends on what it has read; refusals do not.
        let commit = self.durable.take_commit();
        self.wait_no_longer();
        self.ring.turn(None);
        self.take_completions();
        if self.has_mail() {
            self.take_mail();
        }
        self.receive_fragments();
        self.run_inbound();
        self.finish_splits();
        self.run_ready();
        if self.transactions.has_new() {
            self.watch_while_busy(held);
        }
        if self.has_held_back() {
            self.hold_back();
        }
        self.flush_outgoing();
        self.send_dirty();
        self.durable.depend_on_commit(commit);
    }

    /// Refuses the fragments that wait for this core's shard. A primary's commands are never refused.
    #[cold]
    pub(super) fn refuse_inbound(&mut self) {
        for (home, mut fragment) in std::mem::take(self.exchange.inbound()) {
            if fragment.caller.primary {
                self.exchange.inbound().push_back((home, fragment));
            } else {
                self.refuse_fragment(&mut fragment);
                self.exchange.reply(home, fragment);
            }
        }
    }

    /// The same for those that are about to be sent to core `to`.
    #[cold]
    pub(super) fn refuse_outgoing(&mut self, to: usize) {
        for mut fragment in self.exchange.take_requests(to) {
            if fragment.caller.primary {
                self.exchange.put_back(to, fragment);
            } else {
                self.refuse_fragment(&mut fragment);
                self.exchange.count_returned(to, 1);
                self.on_fragment(to, fragment);
            }
        }
    }

    /// Refuses what has not run of a fragment: a script over its time limit holds the shard, or the server loads its data.
    #[cold]
    pub(in crate::engine) fn refuse_fragment(&mut self, fragment: &mut Fragment) {
        let error = self.busy_error();
        let mut execs = std::mem::take(&mut fragment.execs);
        while let Some(request) = fragment.requests.get(fragment.ends.len()) {
            let index = fragment.ends.len();
            let mut reply = Reply::new(&mut fragment.out, false);
            let mut units = execs.iter_mut();
            let end = match units.find(|unit| unit.is_whole && unit.requests.start == index) {
                Some(unit) => {
                    if let Some(watch) = unit.watch.take() {
                        self.forget_watch(watch.token, watch.keys);
                    }
                    reply.error(&ErrorReply::exec_abort(&error));
                    unit.requests.end
                }
                None => {
                    let counters = &self.counters().commands[usize::from(request.command)];
                    counters.rejected.add(1);
                    reply.error(&error);
                    index + 1
                }
            };
            self.count_error(&error);
            fragment.ends.resize(end, fragment.out.len());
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
    pub(in crate::engine) fn busy_error(&self) -> ErrorReply {
        if self.gates.loading {
            return ErrorReply::LOADING;
        }
        match self.scripting.scripts().scripts.busy_ones().first() {
            Some(running) if !running.is_eval => ErrorReply::BUSY_FUNCTION,
            _ => ErrorReply::BUSY_SCRIPT,
        }
    }
}
