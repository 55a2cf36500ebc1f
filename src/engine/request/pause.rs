//! Pauses on one core: for CLIENT PAUSE, a hand-over or a stop. Which requests wait, and when the pause is reported as in
//! force.
//!
//! A core stops commands at once, but earlier ones may still be running on other cores. It reports the pause when these have
//! run: then no paused command runs anywhere, and the offset of the replication stream is final.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::command::client::Client;
use crate::command::spec::Flags;
use crate::command::table::Registered;
use crate::mesh::message::CoreAnswer;
use crate::net::Awaited;
use crate::resp::request::Args;
use crate::transaction::Transaction;

use crate::engine::core::Core;

/// The state of a pause on this core.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::engine) struct Pause {
    /// Milliseconds on the steady clock; zero for none.
    pub until_ms: i64,
    pub writes_only: bool,
}

/// A request for a pause, and what was running when it began.
pub(in crate::engine) struct Pausing {
    asker: (u16, u64),
    /// For each core: the number of fragments for it so far.
    sent: Vec<u64>,
    steps: Vec<Arc<Transaction>>,
}

/// The present pause, and who waits for it.
#[derive(Default)]
pub(in crate::engine) struct Pauses {
    now: Pause,
    /// Requests for a pause that have not been confirmed.
    askers: Vec<Pausing>,
    /// Connections whose request waits, by index.
    held: Vec<u32>,
}

impl Pauses {
    /// Whether there is a pause.
    #[inline]
    pub(in crate::engine) fn is_on(&self) -> bool {
        self.now.until_ms > 0
    }

    /// The end of the pause, in milliseconds on the steady clock; zero if there is none.
    #[inline]
    pub(in crate::engine) fn until_ms(&self) -> i64 {
        self.now.until_ms
    }

    /// Whether only write commands are paused.
    pub(in crate::engine) fn is_for_writes(&self) -> bool {
        self.now.writes_only
    }

    /// Whether requests for a pause have not been confirmed.
    pub(in crate::engine) fn has_askers(&self) -> bool {
        !self.askers.is_empty()
    }

    /// Notes that the request of the connection with this index waits.
    pub(in crate::engine) fn hold(&mut self, index: u32) {
        self.held.push(index);
    }
}

impl Core {
    /// Begins, changes or ends a pause. The asker gets an answer at once unless it `waits`.
    pub(in crate::engine) fn pause(&mut self, pause: Pause, waits: bool, asker: (u16, u64)) {
        let old = std::mem::replace(&mut self.pauses.now, pause);
        self.tick_at_end_of_pause();
        self.settle_expiry();
        if pause.until_ms == 0 {
            self.end_pause();
        } else if pause.writes_only && !old.writes_only {
            self.resume_paused();
        }
        if !waits {
            self.reply_to(asker.0.into(), asker.1, CoreAnswer::Done);
            return;
        }
        let steps = self.transactions.all();
        self.pauses.askers.push(Pausing {
            asker,
            sent: self.exchange.sent(),
            steps: steps.cloned().collect(),
        });
        self.report_pauses();
    }

    /// Confirms the pauses that are in force. Called at the end of a turn.
    pub(in crate::engine) fn report_pauses(&mut self) {
        let mut pausing = std::mem::take(&mut self.pauses.askers);
        pausing.retain_mut(|pausing| {
            let is_over = self.has_run(pausing);
            if is_over {
                let (core, ticket) = pausing.asker;
                self.reply_to(core.into(), ticket, CoreAnswer::Done);
            }
            !is_over
        });
        self.pauses.askers = pausing;
    }

    /// Whether everything that was running when a pause began has ended.
    fn has_run(&self, pausing: &mut Pausing) -> bool {
        let same = |one: &Arc<Transaction>, other: &Arc<Transaction>| Arc::ptr_eq(one, other);
        pausing.steps.retain(|step| {
            let mut left = self.transactions.all();
            left.any(|other| same(step, other))
        });
        let long_changes = self.link().long_changes.load(Relaxed);
        pausing.steps.is_empty()
            && !self.scripting.runs()
            && long_changes == 0
            && self.exchange.has_returned(&pausing.sent)
    }

    /// Ends the pause and resumes the requests that it stopped.
    pub(in crate::engine) fn end_pause(&mut self) {
        self.pauses.now = Pause::default();
        self.settle_expiry();
        self.resume_paused();
    }

    /// Lets the requests that were stopped try again.
    pub(in crate::engine) fn resume_paused(&mut self) {
        let paused = std::mem::take(&mut self.pauses.held);
        let blocked = self.counters().blocked.get();
        self.counters()
            .blocked
            .set(blocked.saturating_sub(paused.len() as u64));
        for index in paused {
            if let Some(mut connection) = self.connections.take_at(index as usize) {
                connection.state.end_wait(Awaited::Pause);
                self.resume(&mut connection);
                self.put_back(connection);
            }
        }
    }

    /// Whether a command has to wait because of a pause.
    pub(in crate::engine) fn is_paused(
        &self,
        command: &Registered,
        args: &Args<'_>,
        client: &Client,
    ) -> bool {
        self.pauses.until_ms() > self.clock.steady_ms()
            && (!self.pauses.is_for_writes() || self.writes(command, args, client))
    }

    /// Whether a command may write, or is an EXEC of one that may.
    pub(in crate::engine) fn writes(
        &self,
        command: &Registered,
        args: &Args<'_>,
        client: &Client,
    ) -> bool {
        // A script that is declared as read-only counts as such.
        let writes = |command: &Registered, args: &Args<'_>| {
            let kinds = Flags::WRITE.and(Flags::MAY_REPLICATE);
            command.spec.flags.any(kinds) && !self.is_reading_script(command, args)
        };
        writes(command, args)
            || (command.name == "exec"
                && client.multi.as_ref().is_some_and(|multi| {
                    let mut queue = multi.queue.iter();
                    queue.any(|queued| writes(queued.command, &queued.args.args(client.caller())))
                }))
    }
}
