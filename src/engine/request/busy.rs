//! What a core does while a script is over its time limit (`busy-reply-threshold`).
//!
//! The script's core calls this from within the script: it reads, refuses what a busy server refuses, and sends. No data command
//! runs meanwhile. The other cores refuse by the same admission check.

use crate::net::Connection;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::Fragment;

use crate::clients::Clients;
use crate::cluster::slots::redirection_at_exit;
use crate::context::{Context, Held};
use crate::core::Core;
use crate::messages::has_mail;
use crate::request::pipeline::Disposition;
use crate::transaction::multi::forget_watch;

impl Clients {
    /// Refuses a command that needs the data, while a script runs too long.
    #[cold]
    pub fn refuse_busy(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        command: &Registered,
    ) -> Disposition {
        let error = busy_error(cx);
        self.refuse_command(cx, connection, command, &error)
    }
}

impl Core {
    /// Runs a turn from within a script of this core that runs too long: reads requests, refuses what a busy server refuses,
    /// and sends. `held` are the shards that the script holds.
    pub(crate) fn busy_turn(&mut self, held: &mut Held) {
        self.cx.clock.read();
        self.cx.counters().turns.add(1);
        self.cx.restrictions.busy = self.cx.scripting.is_busy();
        self.aof.flush_fragments(&mut self.cx);
        // Earlier replies and the script's own one depend on what they have read; refusals do not.
        let commit = self.cx.round.commit();
        if self.clients.connections.dirty() > 0 && !self.cx.links.commits.includes(commit) {
            self.aof.begin_gating(&mut self.cx);
            self.gate_output();
        }
        self.cx.round.take_commit();
        self.clients.abandon_publish_barriers(&mut self.cx);
        self.clients.deliver_mailed(&mut self.cx, &mut None);
        self.abandon_stalled();
        self.cx.ring.turn(None);
        self.take_completions();
        if self.cx.has_backpressure() {
            self.cx.grant_allowance();
        }
        if has_mail(&self.cx) {
            self.take_mail();
        }
        self.open_journal_gates();
        self.open_commit_gates();
        self.receive_fragments();
        self.run_queued(false);
        self.reclaim_shard();
        let commit = commit.max(self.refuse_queued_fragments(held));
        self.finish_splits();
        self.finish_committed();
        self.run_deferred();
        self.run_ready();
        self.serve_late_watches(held);
        self.exchange.pass_on(&mut self.cx);
        if self.aof.has_pending_output(&self.cx) {
            self.gate_output();
        }
        self.exchange.mark_unsent();
        self.flush_outgoing();
        self.clients.connections.send_dirty(&mut self.cx);
        self.cx.submit_journal();
        // A send that is still in flight when the script ends would delay an invalidation past the reply to its writer.
        self.cx.ring.turn(None);
        self.take_completions();
        self.cx.round.depend_on_commit(commit);
    }

    /// Refuses the fragments that wait here for a shard. A primary's commands are never refused.
    #[cold]
    pub(crate) fn refuse_forwarded(&mut self, shard: usize) {
        for mut fragment in std::mem::take(self.exchange.queue(shard)) {
            if fragment.is_replayed() {
                self.exchange.queue(shard).push_back(fragment);
            } else {
                refuse_fragment(&mut self.cx, &mut fragment);
                self.exchange.reply(fragment);
            }
        }
    }
}

/// Refuses what has not run of a fragment: a script over its time limit or the final snapshot holds the shard, or the server loads its data.
#[cold]
pub fn refuse_fragment(cx: &mut Context, fragment: &mut Fragment) {
    let error = &busy_error(cx);
    let mut execs = std::mem::take(&mut fragment.execs);
    while let Some(request) = fragment.requests.get(fragment.ends.len()) {
        let index = fragment.ends.len();
        if fragment.has_moved(index) {
            fragment.ends.push(fragment.out.len());
            continue;
        }
        let mut units = execs.iter_mut();
        let unit = units.find(|unit| unit.is_whole && unit.requests.start == index);
        let end = unit.as_ref().map_or(index + 1, |unit| unit.requests.end);
        let redirection = redirection_at_exit(cx, fragment, &fragment.requests[index..end]);
        let error = redirection.as_ref().unwrap_or(error);
        let mut reply = Reply::new(&mut fragment.out, false);
        let watch = fragment.watches.iter().find(|(at, _)| *at == index);
        match unit {
            Some(unit) => {
                if let Some(watch) = unit.watch.take() {
                    forget_watch(cx, watch.token, watch.keys);
                }
                match redirection {
                    Some(_) => reply.error(error),
                    None => reply.error(&ErrorReply::exec_abort(error)),
                }
            }
            // A busy server allows WATCH. The script may change the keys unnoticed, so the watch counts as broken.
            None if watch.is_some() => {
                watch.inspect(|(_, token)| token.set_broken());
                reply.ok();
                fragment.ends.push(fragment.out.len());
                continue;
            }
            None => {
                let counters = &cx.counters().commands[usize::from(request.command)];
                counters.rejected.add(1);
                reply.error(error);
            }
        }
        cx.count_error(error);
        fragment.ends.resize(end, fragment.out.len());
    }
    fragment.execs = execs; // a section that was skipped earlier may still run
}

/// The error for all clients while a script is over its time limit, or the server loads its data.
pub fn busy_error(cx: &Context) -> ErrorReply {
    if cx.restrictions.loading {
        return ErrorReply::LOADING;
    }
    match cx.scripting.scripts().scripts.busy_ones().first() {
        Some(running) if !running.is_eval => ErrorReply::BUSY_FUNCTION,
        _ => ErrorReply::BUSY_SCRIPT,
    }
}
