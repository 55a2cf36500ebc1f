//! CLUSTER's subcommands as COMMAND shows them.

use slotwise_dispatch::spec::{
    Acl, Argument, Arity, Behavior, Command, Docs, Filtered, Flags, Group, Merge, Reveals, Run,
};

use super::migration::{
    CANCELSLOTMIGRATIONS, FLUSHSLOT, GETSLOTMIGRATIONS, MIGRATESLOTS, MIGRATION, REBALANCE,
    SYNCSLOTS,
};
use super::slot_stats::slot_stats;
use super::{ask, count_keys_in_slot, get_keys_in_slot, help, key_slot};

/// Flags of subcommands that show nodes and slots.
const TELLS: Flags = Flags::STALE.and(Flags::BESIDE_DATA);
/// Flags of subcommands that change the cluster.
const ADMIN: Flags = Flags::ADMIN.and(Flags::STALE).and(Flags::NO_ASYNC_LOADING);

/// First and last slots.
const RANGES: &[Argument] = &[Argument::block(
    "range",
    &[
        Argument::integer("start-slot"),
        Argument::integer("end-slot"),
    ],
)
.multiple()];

pub(super) const CLUSTER: Command = Command {
    name: "CLUSTER",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Cluster,
        since: "3.0.0",
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands that inspect and manage the cluster.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::CONTAINER,
    subcommands: &[
        Command {
            name: "ADDSLOTS",
            behavior: Behavior::AddsSlots,
            arity: Arity::AtLeast(3),
            flags: ADMIN.and(Flags::SAVED_TOGETHER),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the total number of hash slot arguments",
                summary: "Assigns unassigned slots to this node.",
                arguments: &[Argument::integer("slot").multiple()],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "ADDSLOTSRANGE",
            behavior: Behavior::AddsSlots,
            arity: Arity::AtLeast(4),
            flags: ADMIN.and(Flags::SAVED_TOGETHER),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "7.0.0",
                complexity: "O(N) where N is the total number of the slots between the start slot and end slot arguments.",
                summary: "Assigns unassigned slot ranges to this node.",
                arguments: RANGES,
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "BUMPEPOCH",
            behavior: Behavior::AddsSlots,
            arity: Arity::Exactly(2),
            flags: ADMIN,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Raises this node's config epoch above all others.",
                arguments: &[],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        CANCELSLOTMIGRATIONS,
        Command {
            name: "COUNT-FAILURE-REPORTS",
            arity: Arity::Exactly(3),
            flags: TELLS.and(Flags::ADMIN),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the number of failure reports",
                summary: "Counts the failure reports about a node.",
                arguments: &[Argument::string("node-id")],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "COUNTKEYSINSLOT",
            arity: Arity::Exactly(3),
            flags: Flags::STALE.and(Flags::QUICK),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Counts the keys of a slot.",
                arguments: &[Argument::integer("slot")],
                ..Docs::PLAIN
            },
            run: Run::Every {
                part: count_keys_in_slot,
                merge: Merge::Sum,
            },
            ..Command::PLAIN
        },
        Command {
            name: "DELSLOTS",
            arity: Arity::AtLeast(3),
            flags: ADMIN.and(Flags::SAVED_TOGETHER),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the total number of hash slot arguments",
                summary: "Marks slots as unassigned in this node's view.",
                arguments: &[Argument::integer("slot").multiple()],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "DELSLOTSRANGE",
            arity: Arity::AtLeast(4),
            flags: ADMIN.and(Flags::SAVED_TOGETHER),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "7.0.0",
                complexity: "O(N) where N is the total number of the slots between the start slot and end slot arguments.",
                summary: "Marks slot ranges as unassigned in this node's view.",
                arguments: RANGES,
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "FAILOVER",
            arity: Arity::AtLeast(2),
            flags: ADMIN,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Starts a manual failover that promotes this replica.",
                arguments: &[Argument::one_of(
                    "options",
                    &[
                        Argument::word("force", "FORCE"),
                        Argument::word("takeover", "TAKEOVER"),
                    ],
                )
                .optional()],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        FLUSHSLOT,
        Command {
            name: "FLUSHSLOTS",
            behavior: Behavior::ReleasesSlots,
            arity: Arity::Exactly(2),
            flags: ADMIN,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Unassigns all slots of this node.",
                arguments: &[],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "FORGET",
            arity: Arity::Exactly(3),
            flags: ADMIN,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Makes this node forget another node.",
                arguments: &[Argument::string("node-id")],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "GETKEYSINSLOT",
            arity: Arity::Exactly(4),
            flags: Flags::STALE,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the number of requested keys",
                summary: "Lists keys of a slot, up to a count.",
                arguments: &[Argument::integer("slot"), Argument::integer("count")],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Every {
                part: get_keys_in_slot,
                merge: Merge::With(super::reply_of_slot_owner),
            },
            filtered: Some(Filtered::Plan(super::get_permitted_keys_in_slot)),
            ..Command::PLAIN
        },
        GETSLOTMIGRATIONS,
        Command::help(Group::Cluster, "5.0.0", Acl::NONE, Run::Client(help)),
        Command {
            name: "INFO",
            arity: Arity::Exactly(2),
            flags: TELLS,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Shows the cluster state and cluster bus statistics.",
                arguments: &[],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "KEYSLOT",
            arity: Arity::Exactly(3),
            flags: TELLS,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the number of bytes in the key",
                summary: "Computes the slot of a key.",
                arguments: &[Argument::string("key")],
                ..Docs::PLAIN
            },
            run: Run::Client(key_slot),
            ..Command::PLAIN
        },
        Command {
            name: "LINKS",
            arity: Arity::Exactly(2),
            flags: TELLS,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "7.0.0",
                complexity: "O(N) where N is the total number of Cluster nodes",
                summary: "Lists this node's cluster bus links.",
                arguments: &[],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "MEET",
            arity: Arity::AtLeast(4),
            flags: ADMIN,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Starts a handshake with another node to join its cluster.",
                arguments: &[
                    Argument::string("ip"),
                    Argument::integer("port"),
                    Argument::integer("cluster-bus-port")
                        .optional()
                        .since("4.0.0"),
                ],
                history: &[("4.0.0", "Added the optional cluster bus port.")],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        MIGRATESLOTS,
        MIGRATION,
        Command {
            name: "MYID",
            arity: Arity::Exactly(2),
            flags: TELLS,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Reports this node's ID.",
                arguments: &[],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "MYSHARDID",
            arity: Arity::Exactly(2),
            flags: TELLS,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "7.2.0",
                complexity: "O(1)",
                summary: "Reports the ID of this node's cluster shard (a primary and its replicas).",
                arguments: &[],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "NODES",
            arity: Arity::Exactly(2),
            flags: TELLS,
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the total number of Cluster nodes",
                summary: "Lists all known nodes in nodes.conf format.",
                arguments: &[],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        REBALANCE,
        Command {
            name: "REPLICAS",
            arity: Arity::Exactly(3),
            flags: TELLS.and(Flags::ADMIN),
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "5.0.0",
                complexity: "O(N) where N is the number of replicas.",
                summary: "Lists the replicas of a primary.",
                arguments: &[Argument::string("node-id")],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "REPLICATE",
            behavior: Behavior::ReleasesSlots,
            arity: Arity::Exactly(3),
            flags: ADMIN,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Makes this node a replica.",
                arguments: &[Argument::string("node-id")],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "RESET",
            behavior: Behavior::ReleasesSlots,
            arity: Arity::AtLeast(2),
            flags: Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::STALE),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the number of known nodes. The command may execute a FLUSHALL as a side effect.",
                summary: "Resets this node's cluster state.",
                arguments: &[Argument::one_of(
                    "reset-type",
                    &[
                        Argument::word("hard", "HARD"),
                        Argument::word("soft", "SOFT"),
                    ],
                )
                .optional()],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "SAVECONFIG",
            arity: Arity::Exactly(2),
            flags: ADMIN,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Saves the cluster configuration file.",
                arguments: &[],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "SET-CONFIG-EPOCH",
            arity: Arity::Exactly(3),
            flags: ADMIN,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Sets the initial config epoch of a new node.",
                arguments: &[Argument::integer("config-epoch")],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "SETSLOT",
            behavior: Behavior::SetsSlot,
            arity: Arity::AtLeast(4),
            flags: ADMIN.and(Flags::BESIDE_DATA).and(Flags::SAVED_TOGETHER),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(1)",
                summary: "Sets a slot's owner, or its migrating or importing state.",
                arguments: &[
                    Argument::integer("slot"),
                    Argument::one_of(
                        "subcommand",
                        &[
                            Argument::string("importing")
                                .shown("node-id")
                                .token("IMPORTING"),
                            Argument::string("migrating")
                                .shown("node-id")
                                .token("MIGRATING"),
                            Argument::string("node").shown("node-id").token("NODE"),
                            Argument::word("stable", "STABLE"),
                        ],
                    ),
                    Argument::integer("timeout")
                        .token("TIMEOUT")
                        .optional()
                        .since("8.0.0"),
                ],
                history: &[("8.0.0", "Added `TIMEOUT`.")],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "SHARDS",
            arity: Arity::Exactly(2),
            flags: Flags::LOADING.and(Flags::STALE),
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "7.0.0",
                complexity: "O(N) where N is the total number of cluster nodes",
                summary: "Lists the cluster shards with their slots and nodes.",
                arguments: &[],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "SLAVES",
            arity: Arity::Exactly(3),
            flags: TELLS.and(Flags::ADMIN),
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the number of replicas.",
                summary: "Deprecated alias of CLUSTER REPLICAS.",
                arguments: &[Argument::string("node-id")],
                tips: &["nondeterministic_output"],
                deprecated: Some(("5.0.0", "`CLUSTER REPLICAS`")),
                ..Docs::PLAIN
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        Command {
            name: "SLOT-STATS",
            arity: Arity::AtLeast(4),
            flags: Flags::LOADING.and(Flags::STALE),
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "8.0.0",
                complexity: "O(N) where N is the number of slots, O(N*log(N)) with ORDERBY",
                summary: "Shows key counts and resource usage for this node's slots.",
                arguments: &[Argument::one_of(
                    "filter",
                    &[
                        Argument::block(
                            "slotsrange",
                            &[
                                Argument::integer("start-slot"),
                                Argument::integer("end-slot"),
                            ],
                        )
                        .token("SLOTSRANGE"),
                        Argument::block(
                            "orderby",
                            &[
                                Argument::string("metric"),
                                Argument::integer("limit").token("LIMIT").optional(),
                                Argument::ORDER,
                            ],
                        )
                        .token("ORDERBY"),
                    ],
                )],
                tips: &["nondeterministic_output", "request_policy:all_shards"],
                ..Docs::PLAIN
            },
            run: Run::whole(slot_stats),
            ..Command::PLAIN
        },
        Command {
            name: "SLOTS",
            arity: Arity::Exactly(2),
            flags: Flags::LOADING.and(Flags::STALE),
            reveals: Reveals::Topology,
            acl: Acl::NONE,
            keys: &[],
            docs: Docs {
                group: Group::Cluster,
                since: "3.0.0",
                complexity: "O(N) where N is the total number of Cluster nodes",
                summary: "Lists ranges of slots with their nodes.",
                arguments: &[],
                history: &[
                    ("4.0.0", "Added node IDs."),
                    ("7.0.0", "Added network metadata for each node."),
                ],
                tips: &["nondeterministic_output"],
                deprecated: Some(("7.0.0", "`CLUSTER SHARDS`")),
            },
            run: Run::Client(ask),
            ..Command::PLAIN
        },
        SYNCSLOTS,
    ],
    ..Command::PLAIN
};
