//! Takes back fragments, and answers each connection whose batch is complete.

use std::collections::VecDeque;

use smallvec::SmallVec;

use crate::net::{Awaited, Batch, Connection, Summary};
use slotwise_dispatch::client::ReplyMode;
use slotwise_dispatch::spec::Flags;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::resp::{ErrorReply, Insertion};
use slotwise_shard::mesh::{Fragment, Place};

use slotwise_shard::transaction::plan::Order;

use crate::clients::monitor::CommandLog;
use crate::context::Context;
use crate::core::Core;
use crate::output::unaffected::is_unaffected;
use crate::request::checks::{Paused, readmit};
use crate::request::long_command::end_before_blocking;
use crate::request::suspend::Continuation;
use crate::transaction::multi::forget_watch;

impl CommandLog {
    /// Writes the replies of a batch to its connection. `None` if there is no memory for them.
    fn write_replies(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        batch: &Batch,
        strings: &mut [VecDeque<Insertion>],
    ) -> Option<()> {
        if cx.restrictions.notes_reads {
            is_unaffected(cx, connection); // the replies have passed the gates of other cores
        }
        let out = connection.output.buffer();
        let start = out.len();
        let mut inserted = batch.assemble(out, strings, |command, args, spent, bytes| {
            self.count_run(cx, cx.table.by_id(command), args, spent, bytes);
            // Each shard has checked only its share. One value can always be read.
            if bytes > Insertion::SHORTEST
                && args.len() > 2
                && cx.table.by_id(command).spec.flags.has(Flags::READONLY)
                && cx.config.reply_budget().check(bytes).is_err()
            {
                cx.count_error(&ErrorReply::OVER_BUDGET);
                return Err(ErrorReply::OVER_BUDGET);
            }
            Ok(())
        })?;
        cx.clock.restart(ticks());
        if !inserted.is_empty() {
            connection.output.insert(&mut inserted);
        }
        connection.end_reply(start);
        Some(())
    }
}

impl Core {
    /// Handles fragments that are back with their replies. With many shards each has few connections, so their cache misses
    /// overlap only across fragments.
    pub(crate) fn on_fragments(&mut self, fragments: impl IntoIterator<Item = Box<Fragment>>) {
        let mut complete = SmallVec::<Place, 32>::new();
        for mut fragment in fragments {
            self.exchange.count_returned(&mut fragment);
            self.command_log.add_slow_runs(&mut fragment.slow);
            self.exchange.pool.take_back(fragment, |place| {
                if complete.len() < 2 {
                    self.clients.connections.prefetch(place);
                }
                complete.push(place);
            });
        }
        self.continue_batches(&complete);
    }

    /// Calls [`Core::continue_batch`] for each of these connections.
    fn continue_batches(&mut self, complete: &[Place]) {
        for (index, &place) in complete.iter().enumerate() {
            let connections = &self.clients.connections;
            if let Some(&later) = complete.get(index + 2) {
                connections.prefetch(later);
            }
            let next = complete
                .get(index + 1)
                .and_then(|it| connections.get(it.index as usize));
            next.and_then(|it| it.batch.as_deref())
                .inspect(|it| it.prefetch());
            self.continue_batch(place);
        }
    }

    /// Finishes the batches whose replies have waited for a commit.
    pub(crate) fn finish_committed(&mut self) {
        while self.exchange.awaited_commit().is_some() {
            let committed = || self.exchange.take_committed(&self.cx.links.commits);
            let complete: SmallVec<Place, 32> = std::iter::from_fn(committed).collect();
            let Some(first) = complete.first() else {
                break;
            };
            let connection = self.clients.connections.get(first.index as usize);
            if let Some(batch) = connection.and_then(|it| it.batch.as_deref()) {
                self.exchange.pool.prefetch_replies(batch.group_id());
            }
            self.continue_batches(&complete);
        }
    }

    /// Continues a batch whose fragments are all back: it waits for something else, runs its remaining requests, or ends.
    pub(crate) fn continue_batch(&mut self, place: Place) {
        let connection = self.clients.connections.take(place);
        let mut connection = connection.expect("a connection keeps its place while it waits");
        let mut batch = connection
            .batch
            .take()
            .expect("a connection waits for its batch");
        let summary = batch.take_group(&mut self.exchange.pool);
        connection.dependency.merge(summary.dependency);
        if summary.has_extras {
            let mut marks = 0;
            batch.for_each_section(|section| {
                marks += section
                    .extras
                    .as_mut()
                    .map_or(0, |it| std::mem::take(&mut it.marks));
                if section.has(|it| !it.ack_cores.is_empty()) {
                    let cores = std::mem::take(&mut section.extras().ack_cores);
                    self.clients
                        .outbox
                        .await_acks(&self.cx, &mut connection, &cores);
                }
            });
            batch.missing_marks += marks;
        }
        if batch.missing_marks > 0 || self.has_to_wait(&mut connection, &mut batch, &summary) {
            batch.return_group(&mut self.exchange.pool);
            connection.batch = Some(batch);
        } else if let Some(query) = batch.query.take() {
            connection.timing.execution += summary.spent;
            self.end_round(&mut connection, batch, query);
        } else if batch.is_unfinished() {
            batch.reopen();
            connection.batch = Some(batch);
            self.launch_batch(&mut connection);
        } else {
            self.finish_batch(&mut connection, batch, summary);
        }
        self.clients.put_back(&mut self.cx, connection);
    }

    /// Suspends a batch if it needs a commit, memory, a worker, a key or the end of a pause.
    #[inline]
    fn has_to_wait(
        &mut self,
        connection: &mut Connection,
        batch: &mut Batch,
        summary: &Summary,
    ) -> bool {
        if !self.cx.links.commits.includes(summary.commit) {
            self.exchange.await_commit(summary.commit, connection.place);
            return true;
        }
        if summary.has_extras
            && let Some(bytes) = batch.take_wanted_bytes()
        {
            connection.pacing.reserved.set(0);
            self.clients
                .suspended
                .begun
                .insert(connection.place.index, Continuation::Batch);
            self.cx
                .allowance
                .probing
                .take_if(|it| *it == connection.place);
            match bytes {
                0 => self.cx.allowance.defer(connection),
                _ => self.cx.await_allowance(connection.place, bytes),
            }
            return true;
        }
        if summary.has_extras
            && self
                .clients
                .awaits_workers(&mut self.cx, &mut self.command_log, connection, batch)
        {
            return true;
        }
        if !batch.is_unfinished() {
            return false;
        }
        if std::mem::take(&mut connection.is_paused) && connection.state.is_closed() {
            batch
                .own_fragments()
                .for_each(|it| it.requests.truncate(it.ends.len()));
            return false;
        }
        if connection.state.is_closed() {
            batch
                .own_fragments()
                .for_each(|it| end_before_blocking(&self.cx, it));
        }
        let admitted = readmit(&mut self.cx, connection, batch);
        if let Err(Paused { is_throttled }) = admitted {
            connection.is_paused = !is_throttled;
            self.clients
                .suspended
                .pause_batch(&self.cx, connection.place);
        }
        admitted.is_err()
    }

    /// Writes the replies of a batch that has run, and resumes the connection.
    fn finish_batch(
        &mut self,
        connection: &mut Connection,
        mut batch: Box<Batch>,
        mut summary: Summary,
    ) {
        debug_assert!(
            self.cx.links.commits.includes(summary.commit),
            "a reply follows the commit that it depends on"
        );
        connection.state.end_wait(Awaited::Batch);
        for watching in batch.unwatched.drain(..) {
            forget_watch(&mut self.cx, watching.token, watching.keys);
        }
        let (mut strings, mut blocked, mut is_over_budget) = (Vec::new(), None, false);
        let (mut other_bytes, written) = (0, connection.output.written());
        let mut has_ended_early = false;
        if summary.has_extras {
            batch.for_each_section(|section| {
                let extras = section.extras.take().map(|it| *it).unwrap_or_default();
                other_bytes += extras.pushed_bytes;
                connection.pacing.pushed_bytes += extras.pushed_bytes;
                summary.spent = summary.spent.max(section.spent); // it now includes the time of workers
                strings.push(extras.inserted.into());
                blocked = blocked.take().or(extras.blocked);
                is_over_budget |= extras.is_over_budget;
                has_ended_early |= extras.has_ended_early;
            });
        }
        connection.timing.execution += summary.spent;
        if self.cx.restrictions.notes_reads && summary.ended > 0 {
            connection.timing.disk += ticks().saturating_sub(summary.ended.max(batch.resumed)); // behind the gates of other cores
        }
        connection
            .output
            .take_spare_buffer(self.clients.connections.spare_buffers());
        if is_over_budget {
            self.clients.close_over_budget(&mut self.cx, connection);
        }
        if (blocked.is_some() || has_ended_early)
            && batch.rewind.is_possible()
            && !connection.state.is_closed()
        {
            let ran = batch.truncate();
            batch.rewind.restore(connection, ran);
            match &blocked {
                Some(waiter) => {
                    connection.client.last_command = Some(self.cx.table.by_id(waiter.command))
                }
                // The replies are those of fewer requests than the estimate has counted.
                None => connection.pacing.estimate.begin(),
            }
        }
        let has_replies = match connection.client.primary {
            // Its replies are dropped, but assembling them also counts the requests that were divided.
            true => batch.has_shares(),
            // A blocked request has no reply yet, and CLIENT REPLY SKIP is for that reply.
            false => blocked.is_none() || connection.client.reply_mode != ReplyMode::Skip,
        };
        if has_replies
            && !connection.state.is_closed()
            && self
                .command_log
                .write_replies(&mut self.cx, connection, &batch, &mut strings)
                .is_none()
        {
            self.clients.close_over_budget(&mut self.cx, connection);
        }
        drop(strings);
        let bytes = other_bytes + connection.output.written().saturating_sub(written);
        connection.pacing.estimate.end(bytes);
        if batch.order >= Order::Last && batch.writes() {
            self.clients.await_own_pushes(&self.cx, connection);
        }
        let has_blocked = blocked.is_some();
        if let Some(waiter) = blocked {
            self.clients
                .on_blocked_remotely(&mut self.cx, connection, waiter);
        }
        let in_flight = batch.in_flight.take();
        self.exchange.pool.recycle(batch);
        if let Some(replies) = in_flight {
            // The replies of workers now count for their client, or have been freed.
            self.clients.memory.count_client(&self.cx, connection);
            self.cx.publish_memory();
            drop(replies);
            self.memory.check_before_next_write();
        }
        self.clients.write_late(&mut self.cx, connection);
        if !has_blocked && !connection.state.is_closed() {
            self.run_final_wait(connection);
            self.clients.resume(&mut self.cx, connection);
            if !self.clients.outbox.acks.is_noted() {
                self.clients.moving.leave_if_due(&mut self.cx, connection);
            }
        }
    }
}
