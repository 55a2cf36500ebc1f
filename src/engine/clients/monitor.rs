//! MONITOR and the command logs.

use std::sync::Arc;

use crate::base::clock::{TickScale, unix_us};
use crate::command::client::Client;
use crate::command::table::Registered;
use crate::command::trace;
use crate::config::Config;
use crate::mesh::Fragment;
use crate::mesh::control_message::{ControlAsk, ControlMessage};
use crate::mesh::fragment::{Cause, SlowRun};
use crate::mesh::message::CoreMessage;
use crate::net::Connection;
use crate::resp::request::Args;

use crate::engine::core::Core;

/// The server's monitors, and this turn's slow commands.
pub(in crate::engine) struct Monitoring {
    /// All monitors of the server: core and client.
    monitors: Arc<Vec<(u16, u64)>>,
    /// A command that takes this many ticks is logged as slow.
    slow_ticks: u64,
    /// A command whose request or reply has this many bytes may have to be logged as large.
    large_from: usize,
    slow_runs: Vec<SlowRun>,
}

impl Default for Monitoring {
    fn default() -> Self {
        Monitoring {
            monitors: Arc::default(),
            slow_ticks: u64::MAX,
            large_from: usize::MAX,
            slow_runs: Vec::new(),
        }
    }
}

impl Monitoring {
    /// Whether there is any monitor.
    #[inline]
    pub(in crate::engine) fn is_on(&self) -> bool {
        !self.monitors.is_empty()
    }

    /// The monitors have changed.
    pub(in crate::engine) fn set(&mut self, monitors: Arc<Vec<(u16, u64)>>) {
        self.monitors = monitors;
    }

    /// Applies the configured thresholds for slow commands.
    pub(in crate::engine) fn configure(&mut self, config: &Config, scale: TickScale) {
        // One comparison a command: against the lower of both thresholds.
        let slow_log = u64::try_from(config.slowlog_log_slower_than_us).unwrap_or(u64::MAX);
        let latency = match config.latency_monitor_threshold_ms {
            0 => u64::MAX,
            ms => ms.saturating_mul(1000),
        };
        self.slow_ticks = match slow_log.min(latency) {
            u64::MAX => u64::MAX,
            us => scale.ticks(us.saturating_mul(1000)),
        };
        let sizes = [
            config.commandlog_request_larger_than,
            config.commandlog_reply_larger_than,
        ];
        let sizes = sizes
            .into_iter()
            .filter_map(|size| usize::try_from(size).ok());
        self.large_from = sizes.min().unwrap_or(usize::MAX);
    }

    /// Whether a command belongs into one of the logs, or may do so: it took `spent` ticks, and its reply has `bytes` bytes. A
    /// request is never larger than the buffer that it lies in, except for what lies apart.
    #[inline]
    pub(in crate::engine) fn may_be_logged(
        &self,
        args: &Args<'_>,
        spent: u64,
        bytes: usize,
    ) -> bool {
        (spent >= self.slow_ticks)
            | (bytes.max(args.parts().0.len()) >= self.large_from)
            | !args.apart().is_empty()
    }

    /// How many slow commands this turn has to log.
    pub(in crate::engine) fn slow_runs(&self) -> usize {
        self.slow_runs.len()
    }

    /// Takes all but the first `from` slow commands, to send them back to the core that asked for them.
    pub(in crate::engine) fn take_slow_runs(
        &mut self,
        from: usize,
    ) -> impl Iterator<Item = SlowRun> {
        self.slow_runs.drain(from..)
    }

    /// Adds slow commands that another core has run for this one.
    pub(in crate::engine) fn add_slow_runs(&mut self, runs: &mut Vec<SlowRun>) {
        self.slow_runs.append(runs);
    }
}

impl Core {
    /// Sends a command to the monitors of all cores. The core that runs the command calls this while it holds the shards
    /// concerned, so that the lines for one key are in the order in which its commands ran. A connection waits for its command
    /// on one shard before the next one goes to another, so its own order is kept as well.
    #[cold]
    pub(in crate::engine) fn feed_monitors(
        &mut self,
        client: &Client,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        let mut lines = Vec::new();
        self.monitor_lines(&mut lines, client, command, args);
        self.send_to_monitors(lines);
    }

    /// Adds the line of a command; none if there are no monitors or the command is not shown.
    pub(in crate::engine) fn monitor_lines(
        &self,
        lines: &mut Vec<u8>,
        client: &Client,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        if !self.monitoring.is_on() || !trace::is_monitored(command) {
            return;
        }
        let mut args = *args;
        args.caller.db = client.db; // SELECT is shown in the database that it selects, as in Redis
        let source = trace::monitor_source(client);
        lines.extend(trace::monitor_line(command, &args, &source, unix_us()));
    }

    /// Shows the commands of another core's connection that ran here, as one block if they are a transaction.
    ///
    /// `source` is the connection as MONITOR shows it; `ran` is false if a broken WATCH has kept the commands from running.
    pub(in crate::engine) fn show_fragment(&mut self, part: &Fragment, source: &str, ran: bool) {
        let mut lines = Vec::new();
        let now_us = unix_us();
        for request in part.requests.iter().filter(|_| ran) {
            let command = self.table.by_id(request.command);
            if trace::is_monitored(command) {
                let args = part.args(request);
                lines.extend(trace::monitor_line(command, &args, source, now_us));
            }
        }
        for exec in &part.execs {
            lines.extend_from_slice(&exec.shown);
        }
        self.send_to_monitors(lines);
    }

    /// Sends lines to the monitors of all cores. Monitors of this core get them through the inbox too, behind lines that other
    /// cores have sent earlier.
    pub(in crate::engine) fn send_to_monitors(&mut self, lines: Vec<u8>) {
        if lines.is_empty() {
            return;
        }
        let monitors = self.monitoring.monitors.clone();
        for &(core, client) in monitors.iter() {
            let core = usize::from(core);
            self.links.core(core).mail(CoreMessage::Monitor {
                client,
                lines: lines.clone(),
            });
            self.wake(core);
        }
    }

    pub(in crate::engine) fn write_monitor(&mut self, client: u64, lines: &[u8]) {
        let place = self
            .connections
            .iter()
            // Lines may still arrive after the client has stopped monitoring (RESET).
            .find(|connection| connection.client.id == client && connection.client.monitor)
            .map(|connection| connection.place);
        if let Some(mut connection) = place.and_then(|place| self.take_connection(place)) {
            connection.output.buffer().extend_from_slice(lines);
            connection.output.close_reply();
            self.put_back(connection);
        }
    }

    /// Reports the end of a monitor to the control core, which tells all cores.
    pub(in crate::engine) fn monitor_ended(&mut self, client: u64) {
        let ask = ControlAsk::SetMonitor {
            core: self.index as u16,
            client,
            on: false,
        };
        self.links.tell_control(ControlMessage::Ask {
            from: self.index as u16,
            ticket: 0,
            ask,
        });
    }

    /// Notes a command that took long, or whose request or reply is large. Its connection is in use now, so it is logged at the
    /// end of the turn.
    #[cold]
    pub(in crate::engine) fn log_run(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        ns: u64,
        bytes: usize,
    ) {
        if trace::is_slow(&self.config, ns / 1000) {
            self.note_run(command, args, (Cause::Slow, ns / 1000));
        }
        if args.caller.from_script || args.caller.primary {
            return; // the script is measured, and a primary's requests have no replies
        }
        let (requests, replies) = (
            self.config.commandlog_request_larger_than,
            self.config.commandlog_reply_larger_than,
        );
        let is_beyond = |size: u64, from: i64| u64::try_from(from).is_ok_and(|from| size >= from);
        let (request, reply) = (args.wire_bytes() as u64, bytes as u64);
        if is_beyond(request, requests) {
            self.note_run(command, args, (Cause::LargeRequest, request));
        }
        if is_beyond(reply, replies) {
            self.note_run(command, args, (Cause::LargeReply, reply));
        }
    }

    fn note_run(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        (cause, amount): (Cause, u64),
    ) {
        self.monitoring.slow_runs.push(SlowRun {
            command: command.id,
            words: trace::logged_words(command, args),
            client: args.caller.client,
            cause,
            amount,
        });
    }

    /// Logs the turn's slow and large commands. Those that another core sent have gone back to it with their replies. `in_hand` is a
    /// connection that is not in its place because its command is running, which may read the slow log.
    #[cold]
    pub(in crate::engine) fn write_slow_runs(&mut self, in_hand: Option<&Connection>) {
        for run in std::mem::take(&mut self.monitoring.slow_runs) {
            let client = self
                .connections
                .iter()
                .chain(in_hand)
                .map(|connection| &connection.client)
                .find(|client| client.id == run.client);
            let whose = client.map_or(("", &b""[..]), |client| {
                (&client.peer[..], &client.name[..])
            });
            trace::log(
                &self.observatory,
                &self.config,
                (self.table.by_id(run.command), run.words),
                whose,
                (run.cause, run.amount),
                self.clock.unix_ms(),
            );
        }
    }
}
