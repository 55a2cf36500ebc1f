//! MONITOR and the command logs.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Acquire;
use std::sync::atomic::fence;
use std::sync::{Arc, Weak};

use crate::net::{Connection, Shared};
use slotwise_dispatch::client::Client;
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_dispatch::trace;
use slotwise_foundation::base::clock::{TickScale, ticks, unix_us};
use slotwise_foundation::base::in_flight::{Buffered, allocated};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::control_message::{ControlAsk, ControlMessage};
use slotwise_shard::mesh::fragment::{Cause, SlowRun};
use slotwise_shard::mesh::message::{CoreMessage, SharedReply};
use slotwise_shard::replication::commit::Dependency;
use slotwise_shard::transaction::Owners;
use slotwise_shard::transaction::plan::merge;

use crate::clients::Clients;
use crate::clients::connections::Connections;
use crate::context::Context;
use crate::output::commit_gates::CommitGated;

/// The server's monitors, and this turn's slow commands.
pub(crate) struct CommandLog {
    /// A command that takes this many ticks is logged as slow.
    slow_ticks: u64,
    /// A command whose request or reply has this many bytes may have to be logged as large.
    large_from: usize,
    slow_runs: Vec<SlowRun>,
}

impl Default for CommandLog {
    fn default() -> Self {
        CommandLog {
            slow_ticks: u64::MAX,
            large_from: usize::MAX,
            slow_runs: Vec::new(),
        }
    }
}

impl CommandLog {
    /// Applies the configured thresholds for slow commands.
    pub fn configure(&mut self, config: &Config, scale: TickScale) {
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
    pub fn may_be_logged(&self, args: &Args<'_>, spent: u64, bytes: usize) -> bool {
        (spent >= self.slow_ticks)
            | (bytes.max(args.parts().0.len()) >= self.large_from)
            | !args.apart().is_empty()
    }

    /// How many slow commands this turn has to log.
    pub fn slow_runs(&self) -> usize {
        self.slow_runs.len()
    }

    /// Takes all but the first `from` slow commands, to send them back to the core that asked for them.
    pub fn take_slow_runs(&mut self, from: usize) -> impl Iterator<Item = SlowRun> {
        self.slow_runs.drain(from..)
    }

    /// Adds slow commands that another core has run for this one.
    pub fn add_slow_runs(&mut self, runs: &mut Vec<SlowRun>) {
        self.slow_runs.append(runs);
    }

    /// Notes a slow or large command. It is logged at the end of the turn, when its connection is available.
    #[cold]
    fn log_run(
        &mut self,
        cx: &Context,
        command: &'static Registered,
        args: &Args<'_>,
        ns: u64,
        bytes: usize,
    ) {
        let config = &cx.config;
        // A script is measured as a whole, and a primary's requests have no replies.
        let has_size = !(args.caller.from_script || args.caller.primary);
        let exceeds =
            |size: u64, limit: i64| has_size && u64::try_from(limit).is_ok_and(|it| size >= it);
        let (us, request, reply) = (ns / 1000, args.wire_bytes() as u64, bytes as u64);
        let causes = [
            (trace::is_slow(config, us), Cause::Slow, us),
            (
                exceeds(request, config.commandlog_request_larger_than),
                Cause::LargeRequest,
                request,
            ),
            (
                exceeds(reply, config.commandlog_reply_larger_than),
                Cause::LargeReply,
                reply,
            ),
        ];
        for (_, cause, amount) in causes.into_iter().filter(|it| it.0) {
            self.slow_runs.push(SlowRun {
                command: command.id,
                words: trace::logged_words(command, args, config),
                client: args.caller.client,
                cause,
                amount,
            });
        }
    }

    /// Logs the turn's slow and large commands. Those that another core sent have gone back to it with their replies. `being_served` is a
    /// connection that is not in its place because its command is running, which may read the slow log. A lossless primary logs
    /// writes when they are committed, so that SLOWLOG never has to wait.
    #[cold]
    pub fn write_slow_runs(
        &mut self,
        cx: &mut Context,
        connections: &mut Connections,
        being_served: Option<&Connection>,
    ) {
        for run in std::mem::take(&mut self.slow_runs) {
            let (spec, dependency) = (cx.table.by_id(run.command).spec, on_all_writes(cx));
            let may_write = spec.flags.any(Flags::WRITE.and(Flags::MAY_REPLICATE))
                || matches!(spec.run, Run::Script { .. });
            if !may_write || !dependency.is_some() {
                write_slow_run(cx, connections, being_served, run);
            } else if being_served.is_some() || cx.scripting.runs() {
                self.slow_runs.push(run); // its writes may have no stamp yet
            } else {
                let condition = dependency.at(cx.covering_stamp());
                cx.commit_gates
                    .push_back((condition, CommitGated::LogEntry(run)));
            }
        }
    }

    /// Counts a run and its time, which began when the last run ended. Its reply has `bytes` bytes.
    #[inline]
    pub fn ran(
        &mut self,
        cx: &mut Context,
        command: &'static Registered,
        args: &Args<'_>,
        bytes: usize,
    ) {
        self.ran_since(cx, command, args, cx.clock.last(), bytes);
    }

    /// The same with a given `start`: for EXEC, and for commands that other cores had to answer.
    #[inline]
    pub fn ran_since(
        &mut self,
        cx: &mut Context,
        command: &'static Registered,
        args: &Args<'_>,
        start: u64,
        bytes: usize,
    ) {
        let now = ticks();
        let spent = now.wrapping_sub(start);
        cx.clock.restart(now);
        self.count_run(cx, command, args, spent, bytes);
    }

    /// Counts a run that took `spent` clock ticks.
    #[inline]
    pub fn count_run(
        &mut self,
        cx: &Context,
        command: &'static Registered,
        args: &Args<'_>,
        spent: u64,
        bytes: usize,
    ) {
        let scale = cx.server.observatory.scale;
        let counters = cx.server.observatory.core(cx.index);
        counters.processed.add(1);
        counters.command_ticks.add(spent);
        counters.commands[usize::from(command.id)].ran(spent, scale, cx.config.latency_tracking);
        if self.may_be_logged(args, spent, bytes) {
            self.log_run(cx, command, args, scale.ns(spent), bytes);
        }
    }
}

/// Adds an entry to the command logs.
pub fn write_slow_run(
    cx: &Context,
    connections: &Connections,
    being_served: Option<&Connection>,
    run: SlowRun,
) {
    let client = connections
        .iter()
        .chain(being_served)
        .map(|connection| &connection.client)
        .find(|client| client.id == run.client);
    let whose = client.map_or(("", &b""[..]), |client| {
        (&client.peer[..], &client.name[..])
    });
    let is_logged = trace::log(
        &cx.server,
        &cx.config,
        (cx.table.by_id(run.command), run.words),
        whose,
        (run.cause, run.amount),
        cx.clock.unix_ms(),
    );
    if is_logged && matches!(run.cause, Cause::Slow) {
        cx.counters()
            .slow_commands
            .count(run.command.into(), run.amount);
    }
}

/// What output needs that can show any earlier write of a lossless primary.
fn on_all_writes(cx: &Context) -> Dependency {
    let term = cx.links.lossless.tracked_term();
    term.map_or_else(Dependency::default, |term| Dependency::new(term, true))
}

/// Lines are sent when their command starts, which keeps their order. In lossless mode the receiver queues them until the sender's
/// turn has ended, because only then does a commit gate cover the command's writes.
#[derive(Default)]
pub(crate) struct MonitorQueue {
    /// The token of the lines that this core has sent in this turn.
    turn: Option<Arc<()>>,
    /// Received lines with their clients, oldest first.
    lines: VecDeque<(Monitors, Arc<SharedReply>, Dependency, Weak<()>)>,
}

/// The core and ID of each monitor.
type Monitors = Arc<Vec<(u16, u64)>>;

/// Lines are combined up to this size. The monitors of a core then share them instead of getting copies.
const SHARED_BYTES: usize = 16 << 10;

impl MonitorQueue {
    pub fn push(
        &mut self,
        monitors: Monitors,
        lines: Arc<SharedReply>,
        (dependency, turn): (Dependency, Weak<()>),
    ) {
        self.lines.push_back((monitors, lines, dependency, turn));
    }

    /// Takes the next released lines that go to the same monitors.
    fn take_released(&mut self) -> Option<(Monitors, Arc<SharedReply>, Dependency)> {
        let monitors = self.lines.front()?.0.clone();
        let (mut bytes, mut all) = (Vec::new(), Dependency::default());
        while bytes.len() < SHARED_BYTES
            && self
                .lines
                .front()
                .is_some_and(|(to, .., turn)| *to == monitors && turn.strong_count() == 0)
            && let Some((_, lines, dependency, _)) = self.lines.pop_front()
        {
            fence(Acquire); // pairs with the drop of the token
            bytes.extend_from_slice(&lines.bytes);
            all.merge(dependency);
        }
        (!bytes.is_empty()).then(|| (monitors, in_flight(bytes), all))
    }
}

fn in_flight(mut bytes: Vec<u8>) -> Arc<SharedReply> {
    /// The reference counts, and an entry in a queue.
    const OVERHEAD: usize = 128;
    bytes.shrink_to_fit();
    let memory = Buffered::new(allocated(&bytes) + OVERHEAD);
    Arc::new(SharedReply { bytes, memory })
}

impl Clients {
    /// Releases the lines of this turn, and writes those that other cores have released.
    #[inline]
    pub fn flush_monitors(&mut self, cx: &mut Context) {
        if let Some(turn) = cx.monitor_queue.turn.take() {
            cx.covering_stamp();
            drop(turn);
            for &(core, _) in cx.monitors.clone().iter() {
                cx.send(core.into(), CoreMessage::Complete);
            }
        }
        if !cx.monitor_queue.lines.is_empty() {
            self.write_monitor_lines(cx);
        }
    }

    /// Writes the released lines to this core's monitors.
    pub fn write_monitor_lines(&mut self, cx: &mut Context) {
        while let Some((monitors, lines, dependency)) = cx.monitor_queue.take_released() {
            // Lines may still arrive after the client has stopped monitoring (RESET).
            let is_wanted =
                |client: &Client| client.monitor && monitors.iter().any(|it| it.1 == client.id);
            for place in self.connections.find(|it| is_wanted(&it.client)) {
                let Some(mut connection) = self.connections.take(place) else {
                    continue;
                };
                connection.dependency.merge(dependency);
                connection.exposure.add_all(0);
                let (output, mut rest) = (&mut connection.output, &lines.bytes[..]);
                if rest.len() >= SHARED_BYTES {
                    output.append_shared(Shared::Reply(lines.clone()));
                    rest = b"\r\n";
                }
                output.buffer().extend_from_slice(rest);
                output.close_reply();
                self.put_back(cx, connection);
            }
        }
    }
}

/// Sends a command to all monitors. The executing core calls this while it holds the shards, so the lines for one key are in
/// execution order. A connection waits for one shard before it uses another, so its own order is kept too.
#[inline]
pub fn feed_monitors(
    cx: &mut Context,
    client: &Client,
    command: &'static Registered,
    args: &Args<'_>,
) {
    if cx.has_monitors() {
        let mut lines = Vec::new();
        monitor_lines(cx, &mut lines, client, command, args);
        send_to_monitors(cx, lines);
    }
}

/// Shows an admitted request that joins no batch, unless it is shown where it runs.
///
/// A command with one key is shown now if it runs inline. One that may block always is, since it may run several times before it is served.
pub fn show_on_arrival(
    cx: &mut Context,
    client: &Client,
    command: &'static Registered,
    args: &Args<'_>,
) {
    let runs_inline = || {
        command.has_one_key()
            && args.key(usize::from(command.first_key)).shard(cx.shards) == cx.index
            && !cx.crosses_link(command, || *args)
    };
    if cx.has_monitors()
        && cx.shard.is_some()
        && (command.spec.flags.has(Flags::BLOCKING) || runs_inline())
    {
        feed_monitors(cx, client, command, args);
    }
}

/// Adds the line of a command; none if there are no monitors or the command is not shown.
pub fn monitor_lines(
    cx: &Context,
    lines: &mut Vec<u8>,
    client: &Client,
    command: &'static Registered,
    args: &Args<'_>,
) {
    if !cx.has_monitors() || !trace::is_monitored(command) {
        return;
    }
    let mut args = *args;
    args.caller.db = client.db; // SELECT is shown in the database that it selects, as in Redis
    let source = trace::monitor_source(client);
    lines.extend(trace::monitor_line(command, &args, &source, unix_us()));
}

/// Sends lines to the monitors of all cores. Monitors of this core get them through the inbox too, behind lines that other
/// cores have sent earlier.
pub fn send_to_monitors(cx: &mut Context, lines: Vec<u8>) {
    if lines.is_empty() {
        return;
    }
    let dependency = on_all_writes(cx);
    let turn = match dependency.is_some() {
        true => Arc::downgrade(cx.monitor_queue.turn.get_or_insert_default()),
        false => Weak::new(),
    };
    let (lines, mut cores) = (in_flight(lines), Owners::new());
    cx.monitors.iter().for_each(|it| merge(&mut cores, &[it.0]));
    for core in cores {
        let (lines, hold) = (lines.clone(), (dependency, turn.clone()));
        cx.send(
            core.into(),
            CoreMessage::Monitor {
                monitors: cx.monitors.clone(),
                lines,
                hold,
            },
        );
    }
}

/// Reports the end of a monitor to the control core, which tells all cores.
pub fn monitor_ended(cx: &Context, client: u64) {
    let (core, on) = (cx.index as u16, false);
    let (from, ask) = (core, ControlAsk::SetMonitor { core, client, on });
    let ticket = 0;
    cx.links
        .tell_control(ControlMessage::Ask { from, ticket, ask });
}
