//! LATENCY: slow events over time, and how long commands take.

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_dispatch::table::{Registered, commands};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::observe::{Histogram, latency};

use super::{Outcome, named_integer};

pub(super) const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "DOCTOR",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Explains the latency spikes seen so far.",
            arguments: &[],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(latency_doctor),
        ..Command::PLAIN
    },
    Command {
        name: "GRAPH",
        arity: Arity::Exactly(3),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Draws a text graph of an event's latency.",
            arguments: &[Argument::string("event")],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(latency_graph),
        ..Command::PLAIN
    },
    Command::help(
        Group::Server,
        "2.8.13",
        Acl::NONE,
        Run::Client(latency_help),
    ),
    Command {
        name: "HISTOGRAM",
        arity: Arity::AtLeast(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "7.0.0",
            complexity: "O(N) in the number of commands reported",
            summary: "Shows cumulative latency histograms of commands, in power-of-two buckets.",
            arguments: &[Argument::string("command").optional().multiple()],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(latency_histogram),
        ..Command::PLAIN
    },
    Command {
        name: "HISTORY",
        arity: Arity::Exactly(3),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Reads the latency samples of an event.",
            arguments: &[Argument::string("event")],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(latency_history),
        ..Command::PLAIN
    },
    Command {
        name: "LATEST",
        arity: Arity::Exactly(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Reads the newest latency sample of each event.",
            arguments: &[],
            tips: &[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ],
            ..Docs::PLAIN
        },
        run: Run::Client(latency_latest),
        ..Command::PLAIN
    },
    Command {
        name: "RESET",
        arity: Arity::AtLeast(2),
        flags: Flags::ADMIN_ANYTIME,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Server,
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Clears the latency samples of the given events, or of all.",
            arguments: &[Argument::string("event").optional().multiple()],
            tips: &["request_policy:all_nodes", "response_policy:agg_sum"],
            ..Docs::PLAIN
        },
        run: Run::Client(latency_reset),
        ..Command::PLAIN
    },
];

fn latency_history(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let series = context
        .core
        .server
        .observatory
        .latency
        .series(args.get(2))
        .unwrap_or_default();
    reply.array(series.samples.len());
    for sample in &series.samples {
        reply.array(2);
        reply.integer(sample.time_s);
        reply.integer(sample.latency_ms as i64);
    }
    Ok(Step::Done)
}

fn latency_latest(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let all = context.core.server.observatory.latency.all();
    reply.array(all.len());
    for (event, series) in all {
        let newest = series.samples.last();
        reply.array(4);
        reply.bulk(event.as_bytes());
        reply.integer(newest.map_or(0, |sample| sample.time_s));
        reply.integer(newest.map_or(0, |sample| sample.latency_ms as i64));
        reply.integer(series.worst_ms as i64);
    }
    Ok(Step::Done)
}

fn latency_reset(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let events = &context.core.server.observatory.latency;
    let forgotten = if args.len() == 2 {
        events.reset(None)
    } else {
        args.iter_from(2)
            .map(|event| events.reset(Some(event)))
            .sum()
    };
    reply.count(forgotten);
    Ok(Step::Done)
}

fn latency_graph(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let event = args.get(2);
    let Some(series) = context.core.server.observatory.latency.series(event) else {
        return Err(ErrorReply::no_latency_samples(event));
    };
    let graph = series.graph(&String::from_utf8_lossy(event), context.core.now / 1000);
    reply.verbatim("txt", graph.as_bytes());
    Ok(Step::Done)
}

fn latency_doctor(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let core = context.core;
    let report = latency::doctor(
        &core.server.observatory.latency.all(),
        core.config.latency_monitor_threshold_ms,
    );
    reply.verbatim("txt", report.as_bytes());
    Ok(Step::Done)
}

/// Commands that never ran are left out, and a container stands for its subcommands.
fn latency_histogram(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut asked: Vec<&Registered> = Vec::new();
    if args.len() == 2 {
        asked.extend(commands().all());
    }
    for name in args.iter_from(2) {
        if let Some(command) = super::command::look_up(name) {
            asked.push(command);
            asked.extend(&command.subcommands);
        }
    }
    let mut found = Vec::new();
    for command in asked {
        let durations = context.core.server.observatory.durations(command.id.into());
        if durations.iter().any(|count| *count > 0) {
            found.push((command, durations));
        }
    }
    reply.map(found.len());
    for (command, durations) in found {
        let buckets = Histogram::by_power_of_two_us(&durations);
        reply.bulk(command.name.as_bytes());
        reply.map(2);
        named_integer(reply, "calls", durations.iter().sum::<u64>() as i64);
        reply.bulk(b"histogram_usec");
        reply.map(buckets.len());
        for (us, count) in buckets {
            reply.integer(us as i64);
            reply.integer(count as i64);
        }
    }
    Ok(Step::Done)
}

fn latency_help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "LATENCY",
        &[
            ("DOCTOR", &["Analyzes the recorded latency events."]),
            ("GRAPH <event>", &["Draws a text graph of an event's latency."]),
            ("HISTORY <event>", &["Lists an event's samples: timestamp and milliseconds."]),
            ("LATEST", &["Shows the latest and the maximum latency of each event."]),
            ("RESET [<event> ...]", &["Clears the samples of the given events, or of all."]),
            (
                "HISTOGRAM [<command> ...]",
                &["Shows cumulative latency histograms, in microseconds, of the given commands or of all."],
            ),
        ],
    );
    Ok(Step::Done)
}
