//! Definitions that come from Redis. Before an atomic slot migration, it sends each index as FT._RESTOREIFNX.

use super::create::parse_schema;
use super::define::{edit_catalog, install, record_as};
use super::sharing::stamp;
use super::{command, docs};
use slotwise_dispatch::spec::{Argument, Arity, Behavior, Command, Flags, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::catalog::Definition;
use slotwise_search::codec::read_single_index;
use slotwise_search::error_texts;
use slotwise_search::schema::Schema;
use slotwise_search::stamps::Kind;
use slotwise_shard::Shards;

pub(super) const RESTORE_IF_NEW: Command = Command {
    behavior: Behavior::PrecedesImportedKeys,
    ..command(
        "FT._RESTOREIFNX",
        Arity::Exactly(4),
        Flags::WRITE
            .and(Flags::ADMIN)
            .and(Flags::SYSTEM)
            .and(Flags::NOSCRIPT),
        Run::whole(restore),
        docs(
            "8.4.0",
            "O(1), and O(N) in the background, where N is the number of keys",
            "An internal command that creates an index for slots that are imported from Redis.",
            &[
                Argument::integer("version").token("SCHEMA"),
                Argument::string("definition"),
            ],
        ),
    )
};

fn restore(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    // The prefixes in the payload are not checked against a user's key patterns.
    if !args.caller.primary && !shards.any().replaying {
        return Err(error_texts::search_argument(
            "Only a slot import can restore an index. Use FT.CREATE",
        ));
    }
    let version = parse_i64(args.get(2)).and_then(|it| u16::try_from(it).ok());
    let version = version
        .filter(|_| args.is(1, "SCHEMA"))
        .ok_or(ErrorReply::SYNTAX)?;
    let restored = read_single_index(version, args.get(3)).map_err(|reason| {
        error_texts::search_argument(format_args!("Can't restore the index: {reason}"))
    })?;
    for (name, definition) in &restored.indexes {
        if shards.any().catalog().indexes.contains_key(name) {
            continue;
        }
        install(
            shards,
            Definition::new(Schema::clone(&definition.schema))?,
            true,
        );
        record_as(shards, RESTORE_IF_NEW.name, args);
        stamp(shards, Kind::Index, name, true);
        for alias in restored.aliases.names() {
            if shards.any().catalog().find(alias).is_none() {
                edit_catalog(shards, |catalog| {
                    catalog.aliases.insert(alias.clone(), name.clone())
                });
                stamp(shards, Kind::Alias, alias, false);
            }
        }
    }
    reply.ok();
    Ok(())
}

/// Checks the arguments of an FT.CREATE without creating the index.
pub fn check_definition(args: &Args<'_>) -> Result<(), ErrorReply> {
    Definition::new(parse_schema(args)?).map(drop)
}
