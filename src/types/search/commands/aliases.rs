//! Aliases: other names for indexes, which can be switched atomically.

use super::define::{edit_catalog, record_as};
use super::matching::open;
use super::sharing::stamp;
use super::{GROWS, INDEX, command, docs, propagated};
use slotwise_dispatch::query::{Origin, Outcome, Phase};
use slotwise_dispatch::spec::{Argument, Arity, Command, Flags, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::error_texts;
use slotwise_search::stamps::Kind;
use slotwise_shard::Shards;
use slotwise_shard::search::DB;

const ALIAS: Argument = Argument::string("alias");

pub(super) const ADD: Command = command(
    "FT.ALIASADD",
    Arity::Exactly(3),
    GROWS,
    Run::whole(|shards, args, reply| add(shards, args, false).map(|()| reply.ok())),
    docs(
        "1.0.0",
        "O(1)",
        "Adds an alias to an index.",
        &[ALIAS, INDEX],
    ),
);

pub(super) const UPDATE: Command = command(
    "FT.ALIASUPDATE",
    Arity::Exactly(3),
    GROWS,
    Run::whole(|shards, args, reply| set(shards, args, "FT.ALIASUPDATE").map(|()| reply.ok())),
    docs(
        "1.0.0",
        "O(1)",
        "Adds an alias, or moves it to another index.",
        &[ALIAS, INDEX],
    ),
);

pub(super) const DELETE: Command = command(
    "FT.ALIASDEL",
    Arity::Exactly(2),
    Flags::WRITE,
    Run::whole(|shards, args, reply| delete(shards, args, false).map(|()| reply.ok())),
    docs("1.0.0", "O(1)", "Deletes an alias.", &[ALIAS]),
);

pub(super) const LIST: Command = command(
    "FT.ALIASLIST",
    Arity::Exactly(2),
    Flags::READONLY,
    Run::Query(list),
    docs(
        "8.10.0",
        "O(N) in the number of aliases",
        "Lists the aliases of an index.",
        &[INDEX],
    ),
);

pub(super) const ADD_IF_NEW: Command = propagated(
    "FT._ALIASADDIFNX",
    ADD,
    Run::whole(|shards, args, reply| add(shards, args, true).map(|()| reply.ok())),
);
pub(super) const DELETE_IF_FOUND: Command = propagated(
    "FT._ALIASDELIFX",
    DELETE,
    Run::whole(|shards, args, reply| delete(shards, args, true).map(|()| reply.ok())),
);

fn exists(shards: &mut Shards<'_>, args: &Args<'_>) -> bool {
    args.db() == DB && shards.any().catalog().aliases.contains(args.get(1))
}

fn add(shards: &mut Shards<'_>, args: &Args<'_>, is_idempotent: bool) -> Result<(), ErrorReply> {
    match exists(shards, args) {
        true => is_idempotent.then_some(()).ok_or(error_texts::ALIAS_EXISTS),
        false => set(shards, args, "FT._ALIASADDIFNX"),
    }
}

fn set(shards: &mut Shards<'_>, args: &Args<'_>, propagated_as: &str) -> Result<(), ErrorReply> {
    let (alias, name, indexes) = (args.get(1), args.get(2), &shards.any().catalog().indexes);
    if args.db() != DB || !indexes.contains_key(name) {
        return Err(error_texts::ALIAS_TARGET);
    }
    if indexes.contains_key(alias) {
        return Err(error_texts::ALIAS_IS_INDEX);
    }
    edit_catalog(shards, |catalog| {
        catalog.aliases.insert(alias.into(), name.into())
    });
    record_as(shards, propagated_as, args);
    stamp(shards, Kind::Alias, alias, false);
    Ok(())
}

fn delete(shards: &mut Shards<'_>, args: &Args<'_>, is_idempotent: bool) -> Result<(), ErrorReply> {
    if !exists(shards, args) {
        return is_idempotent
            .then_some(())
            .ok_or(error_texts::NO_SUCH_ALIAS);
    }
    edit_catalog(shards, |catalog| catalog.aliases.remove(args.get(1)));
    record_as(shards, "FT._ALIASDELIFX", args);
    stamp(shards, Kind::Alias, args.get(1), false);
    Ok(())
}

fn list(origin: &mut Origin<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let name = args.get(1);
    if open(origin, args, name)?.schema.name != name {
        return Err(error_texts::no_such_index(name));
    }
    let aliases = origin.shard.catalog().aliases_of(name);
    reply.set(aliases.len());
    aliases.into_iter().for_each(|alias| reply.bulk(alias));
    Ok(Phase::DONE)
}
