//! A connection's input: runs received bytes in place, keeps those that have to wait, and limits them.

use crate::net::{Connection, LongStreak};
use slotwise_foundation::base::allocator;
use slotwise_foundation::base::seldom::Seldom;

use crate::clients::Clients;
use crate::clients::connections::stop_reading;
use crate::context::Context;
use crate::core::Core;
use crate::request::long_input::{keep_unfinished, resume_reading, update_long_streak};
use crate::request::pipeline::Disposition;

/// Unexecuted bytes of a connection above which it is not read any further: the kernel's buffers then hold the client back. An
/// unfinished request is not counted: its limit is `client-query-buffer-limit`.
const BACKLOG_MAX: usize = 1 << 20;
/// Reading resumes when this much is left, so that it is not switched on and off every turn.
const BACKLOG_LOW: usize = BACKLOG_MAX / 2;
/// Most unexecuted input of a connection, whatever `client-query-buffer-limit` says: offsets into it have 32 bits.
const INPUT_MAX: u64 = u32::MAX as u64 - (1 << 20);
/// Input of this size returns to the system at once if it has been copied. That takes less time than the copy did.
const RELEASED_BYTES_MIN: usize = 16 << 20;

/// Limits the log lines about clients with too much input, which can be caused without a password.
static TOO_LONG: Seldom = Seldom::new();

impl Clients {
    /// Keeps received bytes that are executed later.
    pub fn keep_bytes(&mut self, cx: &mut Context, connection: &mut Connection, bytes: &[u8]) {
        match connection.take_long(bytes) {
            Some(rest) => {
                if !rest.is_empty() {
                    connection.long_streak.end(); // this input is not parsed now, and may consist of short requests
                }
                connection.keep_input(rest);
                self.after_keeping(cx, connection);
            }
            None => self.limit_input(cx, connection),
        }
    }

    /// Applies the limits to kept input, and resumes the connection if it can run.
    pub fn after_keeping(&mut self, cx: &mut Context, connection: &mut Connection) {
        if connection.pending_input() >= connection.needs {
            self.make_ready(cx, connection);
        }
        self.limit_input(cx, connection);
        if connection.has_work()
            && connection.blocked.is_none()
            && connection.pending_input() > BACKLOG_MAX
        {
            stop_reading(cx, connection);
        }
    }

    /// Closes a connection whose unfinished request or open MULTI is too long. Complete requests that wait are not counted: reading pauses
    /// long before there are too many.
    pub fn limit_input(&mut self, cx: &mut Context, connection: &mut Connection) {
        let is_backlog = connection.has_work() && connection.blocked.is_none();
        let most = cx.config.client_query_buffer_limit;
        let queued = connection
            .client
            .multi
            .as_ref()
            .map_or(0, |it| it.input_bytes);
        let bytes = queued
            + if is_backlog {
                0
            } else {
                connection.unfinished_input()
            };
        // Between cores, each argument needs several more entries of the size that the parser has for it.
        let copied = connection.queued_memory() + 4 * connection.parser.held_bytes();
        let is_long = bytes as u64 > most
            || cx.exhausts_address_space(copied)
            || bytes > cx.allowance.limit && cx.do_buffers_fill_process();
        if (is_long || connection.pending_input() as u64 > INPUT_MAX)
            && !connection.client.primary
            && !connection.state.is_closed()
        {
            if let Some(more) = TOO_LONG.due() {
                log::warn!(
                    "Closing client {} ({}): its query buffer of {} bytes is above client-query-buffer-limit or the available memory{more}",
                    connection.client.id,
                    connection.client.peer,
                    bytes
                );
            }
            cx.counters().input_limit_closed.add(1);
            self.shut_down(cx, connection);
        }
    }

    /// Queues a connection again if its input has stopped for a reason that no event reports.
    fn continue_later(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        disposition: Disposition,
    ) {
        if disposition == Disposition::Yield {
            self.make_ready(cx, connection);
        } else if connection.needs_shard {
            cx.counters().key_waits.add(1);
            self.connections.queue(connection);
        }
    }
}

impl Core {
    /// Handles received bytes: executes them in place, and copies only what is left.
    pub(crate) fn on_bytes(&mut self, connection: &mut Connection, bytes: &[u8]) {
        let away = lacks_shard(&self.cx, connection);
        let waits = connection.state.is_waiting() || connection.awaited_gates.is_any();
        if waits || connection.pending_input() > 0 || away || self.clients.outbox.is_choked() {
            return self.clients.keep_bytes(&mut self.cx, connection, bytes);
        }
        connection.barrier = self.cx.links.barrier();
        let commands_before = connection.commands;
        let (used, disposition) = self.run_input(connection, bytes);
        let may_be_long = connection.needs.max(used) >= LongStreak::REQUEST_BYTES_MIN;
        if may_be_long || connection.long_streak.has_begun() {
            let requests = connection.commands.saturating_sub(commands_before);
            update_long_streak(&mut self.cx, connection, requests, used);
        }
        if used < bytes.len() && connection.state.is_open() {
            keep_unfinished(&mut self.cx, connection, &bytes[used..]);
            self.clients
                .continue_later(&mut self.cx, connection, disposition);
            self.clients.limit_input(&mut self.cx, connection);
        } else if connection.client.multi.is_some() {
            self.clients.limit_input(&mut self.cx, connection);
        }
    }

    /// Executes the kept input.
    pub(crate) fn run_kept_input(&mut self, connection: &mut Connection) {
        let still_waits =
            connection.needs_shard && self.cx.shard.is_none() && !self.cx.refuses_most();
        if still_waits || lacks_shard(&self.cx, connection) || self.clients.outbox.is_choked() {
            return self.clients.connections.queue(connection);
        }
        let input = std::mem::take(&mut connection.input);
        // Take both together: code that computes the pending input during this must not use an offset into a missing buffer.
        let at = std::mem::take(&mut connection.input_at);
        let (used, disposition) = self.run_input(connection, &input[at..]);
        if connection.state.is_closed() {
            return;
        }
        (connection.input, connection.input_at) = (input, at);
        if connection.client.primary {
            self.following.keep(connection.split_input(used));
        } else if used >= RELEASED_BYTES_MIN && connection.state.is_waiting() {
            // A copy of the request is about to run on other shards. The memory of the original must be free for what it stores.
            drop(connection.consumed(used));
            allocator::purge();
        } else {
            self.cx.free_texts(connection.consumed(used).into_iter());
        }
        keep_unfinished(&mut self.cx, connection, &[]);
        self.clients
            .continue_later(&mut self.cx, connection, disposition);
        self.clients.limit_input(&mut self.cx, connection);
        resume_reading(&mut self.cx, connection);
    }
}

/// Whether all requests of a connection wait for this core's shard, which is away.
#[inline]
fn lacks_shard(cx: &Context, connection: &Connection) -> bool {
    cx.shard.is_none()
        && match connection.client.primary {
            true => !cx.restrictions.busy,
            false => cx.shards == 1 && !cx.refuses_most(),
        }
}

/// Whether a connection has so much input to execute that reading it is paused.
pub fn is_held_back(connection: &Connection) -> bool {
    // A primary's stream can be stopped without a wait, by a pause for example.
    let is_stopped = connection.client.primary && connection.pending_input() >= connection.needs;
    // A blocked client is still read, up to its limit: otherwise its disconnection would go unnoticed.
    (connection.has_work() || is_stopped)
        && connection.blocked.is_none()
        && connection.pending_input() > BACKLOG_LOW
}
