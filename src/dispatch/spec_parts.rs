//! Parts of declarations that several command groups share.

use super::spec::{Acl, Argument, ArgumentKind, Arity, Command, Docs, Flags, Group, Run};

impl Command {
    /// The HELP subcommand of a container.
    pub const fn help(group: Group, since: &'static str, acl: Acl, run: Run) -> Command {
        Command {
            name: "HELP",
            arity: Arity::Exactly(2),
            flags: Flags::LOADING.and(Flags::STALE),
            acl,
            docs: Docs {
                group,
                since,
                complexity: "O(1)",
                summary: "Lists the subcommands.",
                ..Docs::PLAIN
            },
            run,
            ..Command::PLAIN
        }
    }
}

impl Flags {
    /// An administrative command that also runs during loading and on a stale replica, but not in a script.
    pub const ADMIN_ANYTIME: Flags = Flags::ADMIN
        .and(Flags::NOSCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE);
}

impl Argument {
    /// `[LIMIT offset count]`
    pub const LIMIT: Argument = Argument::block(
        "limit",
        &[Argument::integer("offset"), Argument::integer("count")],
    )
    .token("LIMIT")
    .optional();
    /// `[WEIGHTS weight ...]`
    pub const WEIGHTS: Argument = Argument::integer("weight")
        .token("WEIGHTS")
        .optional()
        .multiple();
    /// `[MATCH pattern]`
    pub const MATCH: Argument = Argument::new("pattern", ArgumentKind::Pattern)
        .token("MATCH")
        .optional();
    /// `[ASC | DESC]`
    pub const ORDER: Argument = Argument::one_of(
        "order",
        &[Argument::word("asc", "ASC"), Argument::word("desc", "DESC")],
    )
    .optional();
    /// `field value [field value ...]`
    pub const FIELD_VALUES: Argument = Argument::block(
        "data",
        &[Argument::string("field"), Argument::string("value")],
    )
    .multiple();
    /// EX, PX, EXAT, PXAT or PERSIST.
    pub const EXPIRY_OR_PERSIST: Argument = Argument::one_of(
        "expiration",
        &[
            Argument::integer("seconds").token("EX"),
            Argument::integer("milliseconds").token("PX"),
            Argument::new("unix-time-seconds", ArgumentKind::UnixTime).token("EXAT"),
            Argument::new("unix-time-milliseconds", ArgumentKind::UnixTime).token("PXAT"),
            Argument::word("persist", "PERSIST"),
        ],
    )
    .optional();
    /// EX, PX, EXAT, PXAT or KEEPTTL.
    pub const EXPIRY_OR_KEEPTTL: Argument = Argument::one_of(
        "expiration",
        &[
            Argument::integer("seconds").token("EX"),
            Argument::integer("milliseconds").token("PX"),
            Argument::new("unix-time-seconds", ArgumentKind::UnixTime).token("EXAT"),
            Argument::new("unix-time-milliseconds", ArgumentKind::UnixTime).token("PXAT"),
            Argument::word("keepttl", "KEEPTTL"),
        ],
    )
    .optional();
}
