//! Publish and subscribe. Subscriptions and messages are in `pubsub/`, their delivery in `engine/clients/outbox.rs`.
//!
//! The gates (`admit.rs`) check the permissions for channels: they see the arguments of SUBSCRIBE and PUBLISH as they see keys.

use slotwise_foundation::base::glob;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_shard::pubsub::Topic;

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, ArgumentKind, Arity, Command, Docs, Flags, Group, KeySpec, Needs, Run,
    Variant,
};

pub(crate) const COMMANDS: &[Command] = &[
    Command {
        name: "PSUBSCRIBE",
        arity: Arity::AtLeast(2),
        flags: Flags::PUBSUB
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::WHILE_SUBSCRIBED)
            .and(Flags::SENTINEL),
        needs: Needs::Patterns,
        variant: Some(Variant::DENIED_ON_OOM_SINCE_8_8),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.0.0",
            complexity: "O(N) in the number of patterns",
            summary: "Subscribes to the channels that match patterns.",
            arguments: &[Argument::new("pattern", ArgumentKind::Pattern).multiple()],
            ..Docs::PLAIN
        },
        run: Run::Client(psubscribe),
        ..Command::PLAIN
    },
    Command {
        name: "PUBLISH",
        arity: Arity::Exactly(3),
        flags: Flags::PUBSUB
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::MAY_REPLICATE)
            .and(Flags::SENTINEL),
        needs: Needs::FirstChannel,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.0.0",
            complexity: "O(N+M) for N subscribers of the channel and M subscribed patterns in total",
            summary: "Sends a message to the subscribers of a channel.",
            arguments: &[Argument::string("channel"), Argument::string("message")],
            ..Docs::PLAIN
        },
        run: Run::Any(publish),
        ..Command::PLAIN
    },
    Command {
        name: "PUBSUB",
        arity: Arity::AtLeast(2),
        flags: Flags::NONE,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.8.0",
            complexity: "Varies by subcommand",
            summary: "Groups the subcommands that inspect Pub/Sub subscriptions.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::CONTAINER,
        subcommands: SUBCOMMANDS,
        ..Command::PLAIN
    },
    Command {
        name: "PUNSUBSCRIBE",
        arity: Arity::AtLeast(1),
        flags: Flags::PUBSUB
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::WHILE_SUBSCRIBED)
            .and(Flags::SENTINEL),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.0.0",
            complexity: "O(N) in the number of patterns",
            summary: "Unsubscribes from the given patterns, or from all.",
            arguments: &[Argument::new("pattern", ArgumentKind::Pattern)
                .optional()
                .multiple()],
            ..Docs::PLAIN
        },
        run: Run::Client(punsubscribe),
        ..Command::PLAIN
    },
    Command {
        name: "SPUBLISH",
        arity: Arity::Exactly(3),
        flags: Flags::PUBSUB
            .and(Flags::SHARDED)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::FAST)
            .and(Flags::MAY_REPLICATE),
        needs: Needs::FirstChannel,
        acl: Acl::NONE,
        keys: &[KeySpec::one(1, Access::NOT_KEY)],
        docs: Docs {
            group: Group::Pubsub,
            since: "7.0.0",
            complexity: "O(N) in the number of subscribers of the shard channel",
            summary: "Sends a message to the subscribers of a shard channel.",
            arguments: &[
                Argument::string("shardchannel"),
                Argument::string("message"),
            ],
            ..Docs::PLAIN
        },
        run: Run::Any(spublish),
        ..Command::PLAIN
    },
    Command {
        name: "SSUBSCRIBE",
        arity: Arity::AtLeast(2),
        flags: Flags::PUBSUB
            .and(Flags::SHARDED)
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::WHILE_SUBSCRIBED),
        needs: Needs::Channels,
        variant: Some(Variant::DENIED_ON_OOM_SINCE_8_8),
        acl: Acl::NONE,
        keys: &[KeySpec::range(1, -1, 1, Access::NOT_KEY)],
        docs: Docs {
            group: Group::Pubsub,
            since: "7.0.0",
            complexity: "O(N) in the number of shard channels",
            summary: "Subscribes to shard channels.",
            arguments: &[Argument::string("shardchannel").multiple()],
            ..Docs::PLAIN
        },
        run: Run::Client(ssubscribe),
        ..Command::PLAIN
    },
    Command {
        name: "SUBSCRIBE",
        arity: Arity::AtLeast(2),
        flags: Flags::PUBSUB
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::WHILE_SUBSCRIBED)
            .and(Flags::SENTINEL),
        needs: Needs::Channels,
        variant: Some(Variant::DENIED_ON_OOM_SINCE_8_8),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.0.0",
            complexity: "O(N) in the number of channels",
            summary: "Subscribes to channels.",
            arguments: &[Argument::string("channel").multiple()],
            ..Docs::PLAIN
        },
        run: Run::Client(subscribe),
        ..Command::PLAIN
    },
    Command {
        name: "SUNSUBSCRIBE",
        arity: Arity::AtLeast(1),
        flags: Flags::PUBSUB
            .and(Flags::SHARDED)
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::WHILE_SUBSCRIBED),
        acl: Acl::NONE,
        keys: &[KeySpec::range(1, -1, 1, Access::NOT_KEY)],
        docs: Docs {
            group: Group::Pubsub,
            since: "7.0.0",
            complexity: "O(N) in the number of shard channels",
            summary: "Unsubscribes from the given shard channels, or from all.",
            arguments: &[Argument::string("shardchannel").optional().multiple()],
            ..Docs::PLAIN
        },
        run: Run::Client(sunsubscribe),
        ..Command::PLAIN
    },
    Command {
        name: "UNSUBSCRIBE",
        arity: Arity::AtLeast(1),
        flags: Flags::PUBSUB
            .and(Flags::NOSCRIPT)
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::WHILE_SUBSCRIBED)
            .and(Flags::SENTINEL),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.0.0",
            complexity: "O(N) in the number of channels",
            summary: "Unsubscribes from the given channels, or from all.",
            arguments: &[Argument::string("channel").optional().multiple()],
            ..Docs::PLAIN
        },
        run: Run::Client(unsubscribe),
        ..Command::PLAIN
    },
];

const SUBCOMMANDS: &[Command] = &[
    Command {
        name: "CHANNELS",
        arity: Arity::AtLeast(2),
        flags: Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.8.0",
            complexity: "O(N) in the number of channels with subscribers",
            summary: "Lists the channels that have subscribers.",
            arguments: &[Argument::new("pattern", ArgumentKind::Pattern).optional()],
            ..Docs::PLAIN
        },
        run: Run::Any(pubsub_channels),
        ..Command::PLAIN
    },
    Command {
        name: "HELP",
        arity: Arity::Exactly(2),
        flags: Flags::LOADING.and(Flags::STALE).and(Flags::QUICK),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "6.2.0",
            complexity: "O(1)",
            summary: "Lists the subcommands.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Any(pubsub_help),
        ..Command::PLAIN
    },
    Command {
        name: "NUMPAT",
        arity: Arity::Exactly(2),
        flags: Flags::PUBSUB
            .and(Flags::LOADING)
            .and(Flags::STALE)
            .and(Flags::QUICK),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.8.0",
            complexity: "O(1)",
            summary: "Counts the patterns that have subscribers.",
            arguments: &[],
            ..Docs::PLAIN
        },
        run: Run::Any(pubsub_numpat),
        ..Command::PLAIN
    },
    Command {
        name: "NUMSUB",
        arity: Arity::AtLeast(2),
        flags: Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "2.8.0",
            complexity: "O(N) in the number of channels requested",
            summary: "Counts the subscribers of channels, excluding pattern subscribers.",
            arguments: &[Argument::string("channel").optional().multiple()],
            ..Docs::PLAIN
        },
        run: Run::Any(pubsub_numsub),
        ..Command::PLAIN
    },
    Command {
        name: "SHARDCHANNELS",
        arity: Arity::AtLeast(2),
        flags: Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "7.0.0",
            complexity: "O(N) in the number of shard channels with subscribers",
            summary: "Lists the shard channels that have subscribers.",
            arguments: &[Argument::new("pattern", ArgumentKind::Pattern).optional()],
            ..Docs::PLAIN
        },
        run: Run::Any(pubsub_shardchannels),
        ..Command::PLAIN
    },
    Command {
        name: "SHARDNUMSUB",
        arity: Arity::AtLeast(2),
        flags: Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE),
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Pubsub,
            since: "7.0.0",
            complexity: "O(N) in the number of shard channels requested",
            summary: "Counts the subscribers of shard channels.",
            arguments: &[Argument::string("shardchannel").optional().multiple()],
            ..Docs::PLAIN
        },
        run: Run::Any(pubsub_shardnumsub),
        ..Command::PLAIN
    },
];

type Outcome = Result<(), ErrorReply>;

/// Declares the handlers that begin or end subscriptions: the engine does it, since it has the subscribers.
macro_rules! changes {
    ($($name:ident: $topic:ident, $begins:literal;)*) => {$(
        fn $name(_: &mut Context<'_>, _: &Args<'_>, _: &mut Reply<'_>) -> Result<Step, ErrorReply> {
            Ok(Step::Subscription { topic: Topic::$topic, begins: $begins })
        }
    )*};
}
changes! {
    subscribe: Channel, true;
    unsubscribe: Channel, false;
    psubscribe: Pattern, true;
    punsubscribe: Pattern, false;
    ssubscribe: Shard, true;
    sunsubscribe: Shard, false;
}

fn publish(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(shard.publish(Topic::Channel, args.get(1), args.get(2)));
    tell_others(shard, Topic::Channel, args);
    Ok(())
}

/// Sends the message to other servers: the nodes of the cluster, or the replicas.
fn tell_others(shard: &mut Shard, topic: Topic, args: &Args<'_>) {
    if shard.config.cluster_enabled {
        shard.pushes.tell_nodes(topic, args.get(1), args.get(2));
        return;
    }
    let effects = &mut shard.effects;
    effects.tell_replicas(args.db(), args.len(), args.iter_from(0));
}

fn spublish(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(shard.publish(Topic::Shard, args.get(1), args.get(2)));
    tell_others(shard, Topic::Shard, args);
    Ok(())
}

/// The names of a topic that fit the pattern in argument 2, if there is one.
fn names(shard: &Shard, topic: Topic, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(ErrorReply::subcommand_syntax(args.get(1), "PUBSUB"));
    }
    let pattern = args.opt(2);
    let header = reply.deferred();
    let mut count = 0;
    for name in shard.pushes.audience.names(topic) {
        if pattern.is_none_or(|pattern| glob::matches(pattern, name, false)) {
            reply.bulk(name);
            count += 1;
        }
    }
    reply.array_at(header, count);
    Ok(())
}

/// Each name from argument 2 on with the number of its subscribers.
fn counts(shard: &Shard, topic: Topic, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.array(2 * (args.len() - 2));
    for name in args.iter_from(2) {
        reply.bulk(name);
        reply.count(shard.pushes.audience.subscribers(topic, name));
    }
    Ok(())
}

fn pubsub_channels(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    names(shard, Topic::Channel, args, reply)
}

fn pubsub_shardchannels(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    names(shard, Topic::Shard, args, reply)
}

fn pubsub_numsub(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    counts(shard, Topic::Channel, args, reply)
}

fn pubsub_shardnumsub(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    counts(shard, Topic::Shard, args, reply)
}

fn pubsub_numpat(shard: &mut Shard, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(shard.pushes.audience.len(Topic::Pattern));
    Ok(())
}

fn pubsub_help(_: &mut Shard, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.help(
        "PUBSUB",
        &[
            (
                "CHANNELS [<pattern>]",
                &["Lists the active channels that match the pattern (default: all)."],
            ),
            ("NUMPAT", &["Counts the patterns that have subscribers."]),
            (
                "NUMSUB [<channel> ...]",
                &["Counts the subscribers of each channel, excluding pattern subscribers."],
            ),
            (
                "SHARDCHANNELS [<pattern>]",
                &["Lists the active shard channels that match the pattern (default: all)."],
            ),
            (
                "SHARDNUMSUB [<shardchannel> ...]",
                &["Counts the subscribers of each shard channel."],
            ),
        ],
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use slotwise_dispatch::harness::Harness;
    use slotwise_shard::pubsub::{Subscription, Topic};

    fn listening(topic: Topic, names: &[&str]) -> Harness {
        let mut harness = Harness::new(2);
        for (core, name) in names.iter().enumerate() {
            let change = Subscription::new(topic, true, name.as_bytes().into());
            for shard in &mut harness.shards {
                shard.pushes.audience.apply(core as u16, &change);
            }
        }
        harness
    }

    #[test]
    fn a_message_without_subscribers_goes_nowhere_and_into_no_file() {
        let mut harness = Harness::new(1);
        harness.dialogue("PUBLISH c m => :0\nSPUBLISH c m => :0");
        assert!(harness.effects().is_empty());
        assert!(!harness.shards[0].pushes.has_some());
    }

    #[test]
    fn pubsub_tells_who_has_subscribed_to_what() {
        let mut harness = listening(Topic::Channel, &["news", "news", "weather"]);
        harness.dialogue(
            "PUBLISH news m => :2
             SPUBLISH news m => :0
             PUBSUB NUMSUB news none => *4 $4 news :2 $4 none :0
             PUBSUB NUMSUB => *0
             PUBSUB CHANNELS w* => *1 $7 weather
             PUBSUB CHANNELS x => *0
             PUBSUB NUMPAT => :0
             PUBSUB SHARDCHANNELS => *0
             PUBSUB SHARDNUMSUB news => *2 $4 news :0
             PUBSUB CHANNELS a b => -ERR unknown subcommand or wrong number of arguments for 'CHANNELS'. Try PUBSUB HELP.",
        );
        assert!(harness.shards[0].pushes.has_some());
        let mut harness = listening(Topic::Shard, &["s"]);
        harness.dialogue("PUBSUB SHARDCHANNELS => *1 $1 s\nSPUBLISH s m => :1\nPUBLISH s m => :0");
        let mut harness = listening(Topic::Pattern, &["n*", "n*", "m*"]);
        harness.dialogue("PUBSUB NUMPAT => :2\nPUBLISH news m => :2\nPUBSUB CHANNELS => *0");
    }
}
