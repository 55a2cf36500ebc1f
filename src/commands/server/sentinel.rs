//! The commands of a Sentinel: SENTINEL, and the others that it serves. A server does not have SENTINEL.
//!
//! `sentinel/commands.rs` answers them; here they are declared, so that COMMAND, ACL and the checks before a command know them.

use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};

pub(crate) const COMMANDS: &[Command] = &[Command {
    name: "SENTINEL",
    arity: Arity::AtLeast(2),
    flags: Flags::ADMIN.and(Flags::ONLY_SENTINEL),
    subcommands: SUBCOMMANDS,
    run: Run::CONTAINER,
    ..subcommand(
        "SENTINEL",
        Arity::AtLeast(2),
        ("2.8.4", "Varies by subcommand"),
        "Groups the Sentinel subcommands.",
        &[],
    )
}];

const NAME: Argument = Argument::string("master-name");
const PRIMARY: &[Argument] = &[NAME];
const SETTINGS: &[Argument] = &[Argument::string("parameter"), Argument::string("value")];

const SLAVES: Command = subcommand(
    "SLAVES",
    Arity::Exactly(3),
    ("2.8.0", "O(N) in the number of replicas"),
    "Shows the replicas of a primary.",
    PRIMARY,
);

const MASTERS: Command = subcommand(
    "MASTERS",
    Arity::Exactly(2),
    ("2.8.4", "O(N) in the number of primaries"),
    "Shows all primaries.",
    &[],
);

const MASTER: Command = subcommand(
    "MASTER",
    Arity::Exactly(3),
    ("2.8.4", "O(1)"),
    "Shows the state of a monitored primary.",
    PRIMARY,
);

const GET_MASTER_ADDR_BY_NAME: Command = subcommand(
    "GET-MASTER-ADDR-BY-NAME",
    Arity::Exactly(3),
    ("2.8.4", "O(1)"),
    "Reports the current address of a named primary.",
    PRIMARY,
);

const IS_MASTER_DOWN_BY_ADDR: Command = subcommand(
    "IS-MASTER-DOWN-BY-ADDR",
    Arity::Exactly(6),
    ("2.8.4", "O(1)"),
    "Asks whether a primary is down, and optionally requests a vote.",
    &[
        Argument::string("ip"),
        Argument::integer("port"),
        Argument::integer("current-epoch"),
        Argument::string("runid"),
    ],
);

/// A subcommand under Valkey's name for it.
const fn alias(name: &'static str, command: Command) -> Command {
    Command { name, ..command }
}

const fn subcommand(
    name: &'static str,
    arity: Arity,
    (since, complexity): (&'static str, &'static str),
    summary: &'static str,
    arguments: &'static [Argument],
) -> Command {
    Command {
        name,
        arity,
        flags: Flags::ADMIN,
        acl: Acl::NONE,
        keys: &[],
        docs: Docs {
            group: Group::Sentinel,
            since,
            complexity,
            summary,
            arguments,
            ..Docs::PLAIN
        },
        run: Run::Client(answered_before),
        ..Command::PLAIN
    }
}

/// The Sentinel itself answers its commands, before any handler is called.
fn answered_before(
    _: &mut Context<'_>,
    _: &Args<'_>,
    _: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    Err(ErrorReply::NOT_FROM_HERE)
}

const SUBCOMMANDS: &[Command] = &[
    subcommand(
        "CKQUORUM",
        Arity::Exactly(3),
        ("2.8.4", "O(N) in the number of other Sentinels"),
        "Checks whether enough Sentinels are reachable for a failover.",
        PRIMARY,
    ),
    subcommand(
        "CONFIG",
        Arity::AtLeast(4),
        ("6.2.0", "O(N) in the number of settings"),
        "Shows or changes settings of the Sentinel.",
        &[Argument::one_of(
            "action",
            &[
                Argument::block("set", SETTINGS).token("SET").multiple(),
                Argument::string("parameter").token("GET").multiple(),
            ],
        )],
    ),
    subcommand(
        "DEBUG",
        Arity::AtLeast(2),
        ("7.0.0", "O(N) in the number of settings"),
        "Shows or changes the Sentinel's timing parameters.",
        &[Argument::block("data", SETTINGS).optional().multiple()],
    ),
    subcommand(
        "FAILOVER",
        Arity::AtLeast(3),
        ("2.8.4", "O(1)"),
        "Fails over now, without asking other Sentinels.",
        &[
            NAME,
            Argument::word("coordinated", "COORDINATED").optional(),
        ],
    ),
    subcommand(
        "FLUSHCONFIG",
        Arity::Exactly(2),
        ("2.8.4", "O(1)"),
        "Saves the Sentinel state to its configuration file.",
        &[],
    ),
    GET_MASTER_ADDR_BY_NAME,
    alias("GET-PRIMARY-ADDR-BY-NAME", GET_MASTER_ADDR_BY_NAME),
    Command {
        flags: Flags::LOADING.and(Flags::STALE),
        ..subcommand(
            "HELP",
            Arity::Exactly(2),
            ("6.2.0", "O(1)"),
            "Describes the subcommands.",
            &[],
        )
    },
    subcommand(
        "INFO-CACHE",
        Arity::AtLeast(3),
        ("3.2.0", "O(N) in the number of servers"),
        "Shows the last INFO of primaries and their replicas.",
        &[Argument::string("nodename").multiple()],
    ),
    IS_MASTER_DOWN_BY_ADDR,
    alias("IS-PRIMARY-DOWN-BY-ADDR", IS_MASTER_DOWN_BY_ADDR),
    MASTER,
    alias("PRIMARY", MASTER),
    MASTERS,
    alias("PRIMARIES", MASTERS),
    subcommand(
        "MONITOR",
        Arity::Exactly(6),
        ("2.8.4", "O(1)"),
        "Starts monitoring a primary.",
        &[
            Argument::string("name"),
            Argument::string("ip"),
            Argument::integer("port"),
            Argument::integer("quorum"),
        ],
    ),
    subcommand(
        "MYID",
        Arity::Exactly(2),
        ("6.2.0", "O(1)"),
        "Reports this Sentinel's ID.",
        &[],
    ),
    subcommand(
        "PENDING-SCRIPTS",
        Arity::Exactly(2),
        ("2.8.4", "O(N) in the number of scripts"),
        "Lists the running and queued scripts.",
        &[],
    ),
    subcommand(
        "REMOVE",
        Arity::Exactly(3),
        ("2.8.4", "O(1)"),
        "Stops monitoring a primary.",
        PRIMARY,
    ),
    subcommand(
        "REPLICAS",
        Arity::Exactly(3),
        ("5.0.0", "O(N) in the number of replicas"),
        "Shows the replicas of a primary.",
        PRIMARY,
    ),
    subcommand(
        "RESET",
        Arity::Exactly(3),
        ("2.8.4", "O(N) in the number of primaries"),
        "Resets the state of the primaries whose names match a pattern.",
        &[Argument::new(
            "pattern",
            slotwise_dispatch::spec::ArgumentKind::Pattern,
        )],
    ),
    subcommand(
        "SENTINELS",
        Arity::Exactly(3),
        ("2.8.4", "O(N) in the number of Sentinels"),
        "Lists the other Sentinels that monitor a primary.",
        PRIMARY,
    ),
    subcommand(
        "SET",
        Arity::AtLeast(5),
        ("2.8.4", "O(1)"),
        "Changes the monitoring settings of a primary.",
        &[
            NAME,
            Argument::block(
                "data",
                &[Argument::string("option"), Argument::string("value")],
            )
            .multiple(),
        ],
    ),
    subcommand(
        "SIMULATE-FAILURE",
        Arity::AtLeast(3),
        ("3.2.0", "O(1)"),
        "Makes this Sentinel crash during a failover. For testing.",
        &[Argument::one_of(
            "mode",
            &[
                Argument::word("crash-after-election", "CRASH-AFTER-ELECTION"),
                Argument::word("crash-after-promotion", "CRASH-AFTER-PROMOTION"),
                Argument::word("help", "HELP"),
            ],
        )
        .multiple()],
    ),
    Command {
        docs: Docs {
            deprecated: Some(("5.0.0", "SENTINEL REPLICAS")),
            ..SLAVES.docs
        },
        ..SLAVES
    },
];
