//! Creates, alters and drops indexes.
//!
//! These commands hold all shards. Each shard records them, so that its AOF replays alone; replicas get them once.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::create::{parse_fields, parse_schema};
use super::matching::{explain_missing_slots, find_index, require_access};
use super::sharing::{MERGE_WORDS, stamp};
use super::{GROWS, INDEX, command, docs, propagated};
use slotwise_dispatch::client::{Client, PlanFn};
use slotwise_dispatch::distributed::has_older_nodes;
use slotwise_dispatch::query::Reader;
use slotwise_dispatch::routing::require_whole_slots;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Behavior, Command, Docs, Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::arguments::Arguments;
use slotwise_search::catalog::{Catalog, Definition, Dictionaries};
use slotwise_search::error_texts;
use slotwise_search::schema::Schema;
use slotwise_search::stamps::Kind;
use slotwise_shard::acl::Need;
use slotwise_shard::search::DB;
use slotwise_shard::{Class, Shard, Shards};

/// The most indexes of a server.
const INDEXES_MAX: usize = 10_000;
/// The documents that one batch of a purge deletes.
const PURGE_BATCH: usize = 512;

const SKIP_SCAN: Argument = Argument::word("skipinitialscan", "SKIPINITIALSCAN").optional();
const BACKFILLS: &str = "O(1), and O(N) in the background, where N is the number of keys";
const DELETES: &str = "O(1), or O(N) if N documents are deleted";

pub(super) const CREATE: Command = command(
    "FT.CREATE",
    Arity::AtLeast(5),
    GROWS,
    Run::whole(|shards, args, reply| create(shards, args, false).map(|()| reply.ok())),
    docs(
        "1.0.0",
        BACKFILLS,
        "Creates an index over hashes or JSON documents.",
        &[
            INDEX,
            Argument::one_of(
                "type",
                &[
                    Argument::word("hash", "HASH"),
                    Argument::word("json", "JSON"),
                ],
            )
            .token("ON")
            .optional(),
            Argument::block(
                "prefixes",
                &[
                    Argument::integer("count"),
                    Argument::string("prefix").multiple(),
                ],
            )
            .token("PREFIX")
            .optional(),
            Argument::string("filter").token("FILTER").optional(),
            Argument::string("option").optional().multiple(),
            Argument::string("field").token("SCHEMA").multiple(),
        ],
    ),
);

pub(super) const ALTER: Command = command(
    "FT.ALTER",
    Arity::AtLeast(5),
    GROWS,
    Run::whole(|shards, args, reply| alter(shards, args, false).map(|()| reply.ok())),
    docs(
        "1.0.0",
        BACKFILLS,
        "Adds fields to an index.",
        &[
            INDEX,
            SKIP_SCAN,
            Argument::word("schema", "SCHEMA"),
            Argument::string("field").token("ADD").multiple(),
        ],
    ),
);

pub(super) const SYNUPDATE: Command = command(
    "FT.SYNUPDATE",
    Arity::AtLeast(4),
    GROWS,
    Run::whole(synupdate),
    docs(
        "1.2.0",
        BACKFILLS,
        "Adds terms to a synonym group.",
        &[
            INDEX,
            Argument::string("group"),
            SKIP_SCAN,
            Argument::string("term").multiple(),
        ],
    ),
);

pub(super) const DROPINDEX: Command = Command {
    behavior: Behavior::DropsIndex,
    acl: Acl::SEARCH.and(Acl::DANGEROUS),
    ..command(
        "FT.DROPINDEX",
        Arity::AtLeast(2),
        Flags::WRITE,
        Run::whole(|shards, args, reply| {
            dropindex(shards, args, false, false).map(|()| reply.ok())
        }),
        docs(
            "2.0.0",
            DELETES,
            "Drops an index, and with DD its documents.",
            &[INDEX, Argument::word("dd", "DD").optional()],
        ),
    )
};

pub(super) const DROP: Command = Command {
    name: "FT.DROP",
    run: Run::whole(|shards, args, reply| {
        dropindex(shards, args, true, false).map(|()| reply.ok())
    }),
    docs: Docs {
        deprecated: Some(("2.0.0", "`FT.DROPINDEX`")),
        ..docs(
            "1.0.0",
            DELETES,
            "Drops an index, and without KEEPDOCS its documents.",
            &[INDEX, Argument::word("keepdocs", "KEEPDOCS").optional()],
        )
    },
    ..DROPINDEX
};

pub(super) const CREATE_IF_NEW: Command = propagated(
    "FT._CREATEIFNX",
    CREATE,
    Run::whole(|shards, args, reply| create(shards, args, true).map(|()| reply.ok())),
);
pub(super) const ALTER_IF_NEW: Command = propagated(
    "FT._ALTERIFNX",
    ALTER,
    Run::whole(|shards, args, reply| alter(shards, args, true).map(|()| reply.ok())),
);
pub(super) const DROPINDEX_IF_FOUND: Command = propagated(
    "FT._DROPINDEXIFX",
    DROPINDEX,
    Run::whole(|shards, args, reply| dropindex(shards, args, false, true).map(|()| reply.ok())),
);
pub(super) const DROP_IF_FOUND: Command = propagated(
    "FT._DROPIFX",
    DROP,
    Run::whole(|shards, args, reply| dropindex(shards, args, true, true).map(|()| reply.ok())),
);

/// Changes the catalog of all shards. It is only copied if a running snapshot has it.
pub(super) fn edit_catalog<T>(shards: &mut Shards<'_>, edit: impl FnOnce(&mut Catalog) -> T) -> T {
    let taken = shards
        .iter_mut()
        .map(|shard| std::mem::take(&mut shard.keyspace.catalog));
    let mut catalog = taken.reduce(|first, _| first).expect("a shard is held");
    let result = edit(Arc::make_mut(&mut catalog));
    shards
        .iter_mut()
        .for_each(|shard| shard.keyspace.catalog = catalog.clone());
    result
}

/// Changes the spelling dictionaries, and propagates the request if `edit` counts a change.
pub(crate) fn edit_dictionaries(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    edit: impl FnOnce(&mut Dictionaries) -> usize,
) -> usize {
    let changes = edit_catalog(shards, |catalog| edit(&mut catalog.dictionaries));
    if changes > 0 {
        let name = String::from_utf8_lossy(args.get(0));
        record_as(shards, name.trim_start_matches('_'), args);
        stamp(shards, Kind::Dictionary, args.get(1), false);
    }
    changes
}

/// Propagates the request as another command.
pub(super) fn record_as(shards: &mut Shards<'_>, name: &str, args: &Args<'_>) {
    record(
        shards,
        &std::iter::once(name.as_bytes())
            .chain(args.iter_from(1))
            .collect::<Vec<_>>(),
    );
}

pub(super) fn record(shards: &mut Shards<'_>, parts: &[&[u8]]) {
    let any = shards.any();
    // In a cluster, Redis 8 applies only the names with an underscore to itself. Slotwise 0.2 does not know them.
    let is_prefixed = any.snapshots.has_redis_8_replica.load(Relaxed)
        && parts[0] != MERGE_WORDS[0]
        && !any.slot_map.as_deref().is_some_and(has_older_nodes);
    let name = [&b"_"[..usize::from(is_prefixed)], parts[0]].concat();
    let parts = [&[&name[..]], &parts[1..]].concat();
    any.effects.count(1);
    shards.record_everywhere(DB, &parts);
}

pub(super) fn install(shards: &mut Shards<'_>, definition: Definition, backfills: bool) {
    let definition = Arc::new(definition);
    definition.touch(shards.any().now);
    shards
        .iter_mut()
        .for_each(|shard| shard.define_index(&definition, backfills));
    edit_catalog(shards, |catalog| catalog.insert(definition));
}

fn create(shards: &mut Shards<'_>, args: &Args<'_>, is_idempotent: bool) -> Result<(), ErrorReply> {
    let any = shards.any();
    if args.db() != DB {
        return Err(error_texts::INDEX_DATABASE);
    }
    if any.catalog().indexes.contains_key(args.get(1)) {
        return is_idempotent.then_some(()).ok_or(error_texts::INDEX_EXISTS);
    }
    let definition = Definition::new(parse_schema(args)?)?;
    if !any.replaying && !args.caller.primary {
        if any.catalog().indexes.len() >= INDEXES_MAX {
            return Err(error_texts::search_limit(format_args!(
                "Maximum number of indexes ({INDEXES_MAX}) reached"
            )));
        }
        // The idempotent form can prepare a node for a slot that it does not have yet.
        if !is_idempotent && !any.shares_catalog() {
            require_whole_slots(any, definition.slot, &args.caller)
                .map_err(explain_missing_slots)?;
        }
    }
    let backfills = !definition.schema.options.skip_initial_scan;
    install(shards, definition, backfills);
    record_as(shards, "FT._CREATEIFNX", args);
    stamp(shards, Kind::Index, args.get(1), backfills);
    Ok(())
}

fn alter(shards: &mut Shards<'_>, args: &Args<'_>, is_idempotent: bool) -> Result<(), ErrorReply> {
    if is_idempotent && args.len() == 5 && args.is(2, "SET") {
        return set_property_field(shards, args, args.get(3), args.get(4));
    }
    let (old, mut words) = (
        find_index(shards.any(), args, args.get(1))?,
        Arguments::new(args, 2),
    );
    let backfills = !words.accept("SKIPINITIALSCAN");
    if !words.accept("SCHEMA") {
        return Err(error_texts::search_argument(
            "ALTER must be followed by SCHEMA",
        ));
    }
    if !words.accept("ADD") {
        return Err(error_texts::search_argument(
            "Unknown action passed to ALTER SCHEMA",
        ));
    }
    let mut fields = parse_fields(&old.schema, &mut words)?;
    fields.retain(|field| !is_idempotent || old.schema.field(&field.name).is_none());
    if !fields.is_empty() {
        let mut schema = Schema::clone(&old.schema);
        schema.fields.append(&mut fields);
        install(shards, old.altered(schema)?, backfills);
        record_as(shards, "FT._ALTERIFNX", args);
        stamp(shards, Kind::Index, &old.schema.name, backfills);
    }
    Ok(())
}

/// Gives the index of a request a SCORE_FIELD, LANGUAGE_FIELD or PAYLOAD_FIELD, unless it has one.
pub(super) fn set_property_field(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    option: &[u8],
    field: &[u8],
) -> Result<(), ErrorReply> {
    let old = find_index(shards.any(), args, args.get(1))?;
    let mut schema = Schema::clone(&old.schema);
    let setting = match option {
        b"SCORE_FIELD" => &mut schema.score_field,
        b"LANGUAGE_FIELD" => &mut schema.language_field,
        b"PAYLOAD_FIELD" => &mut schema.payload_field,
        _ => return Err(ErrorReply::SYNTAX),
    };
    if setting.is_none() {
        *setting = Some(field.to_vec());
        let (name, backfills) = (&old.schema.name, !schema.options.skip_initial_scan);
        install(shards, old.altered(schema)?, backfills);
        record(shards, &[b"FT._ALTERIFNX", name, b"SET", option, field]);
        stamp(shards, Kind::Index, name, backfills);
    }
    Ok(())
}

fn synupdate(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (old, mut words) = (
        find_index(shards.any(), args, args.get(1))?,
        Arguments::new(args, 3),
    );
    let (mut schema, backfills) = (Schema::clone(&old.schema), !words.accept("SKIPINITIALSCAN"));
    // Each term has its own copy of the group's ID, in memory as in the RDB format.
    let terms = args.len() - words.at;
    let copied_bytes = terms.saturating_mul(args.get(2).len());
    shards.any().check_value_size(copied_bytes)?;
    args.iter_from(words.at)
        .for_each(|term| schema.add_synonym(args.get(2), term));
    install(shards, old.altered(schema)?, backfills);
    record_as(shards, "FT.SYNUPDATE", args);
    stamp(shards, Kind::Index, &old.schema.name, backfills);
    reply.ok();
    Ok(())
}

/// Whether FT.DROPINDEX, or the legacy FT.DROP, deletes the documents. As in Redis 8.8, no argument keeps those of a temporary index.
/// A propagated drop follows the deletions that its server has made, so it is taken literally.
fn deletes_documents(shard: &Shard, args: &Args<'_>, is_legacy: bool) -> Result<bool, ErrorReply> {
    let mut words = Arguments::new(args, 2);
    let deletes = match words.keyword().as_deref() {
        None | Some(b"") => is_legacy,
        Some(b"DD") if !is_legacy => true,
        Some(b"KEEPDOCS") if is_legacy => false,
        Some(b"_FORCEKEEPDOCS") => false,
        Some(_) => return Err(words.unknown()),
    };
    let index = shard.catalog().find(args.get(1));
    let is_temporary = index.is_some_and(|it| it.schema.options.temporary_ms.is_some());
    let deletes = deletes || is_temporary && !shard.replaying && !args.caller.primary;
    words.keyword().map_or(Ok(deletes), |_| {
        Err(ErrorReply::wrong_arity(if is_legacy {
            "ft.drop"
        } else {
            "ft.dropindex"
        }))
    })
}

/// Whether the command with this name drops an index.
fn is_drop(command: &str) -> bool {
    matches!(
        command,
        "FT.DROP" | "FT._DROPIFX" | "FT.DROPINDEX" | "FT._DROPINDEXIFX"
    )
}

/// Whether a request drops an index with its documents.
pub fn will_delete_documents(shard: &Shard, command: &str, args: &Args<'_>) -> bool {
    let is_legacy = matches!(command, "FT.DROP" | "FT._DROPIFX");
    is_drop(command) && deletes_documents(shard, args, is_legacy) == Ok(true)
}

fn dropindex(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    is_legacy: bool,
    is_idempotent: bool,
) -> Result<(), ErrorReply> {
    let deletes = deletes_documents(shards.any(), args, is_legacy)?;
    match find_index(shards.any(), args, args.get(1)) {
        Ok(definition) => remove(shards, &definition, deletes),
        Err(_) if is_idempotent => Ok(()),
        Err(error) => Err(error),
    }
}

fn remove(
    shards: &mut Shards<'_>,
    definition: &Definition,
    deletes: bool,
) -> Result<(), ErrorReply> {
    let name = &definition.schema.name;
    uninstall(shards, definition, deletes)?;
    record(shards, &[b"FT._DROPINDEXIFX", name, b"_FORCEKEEPDOCS"]);
    stamp(shards, Kind::Index, name, deletes);
    Ok(())
}

/// Drops an index. Only the deletions of its documents are propagated.
pub(super) fn uninstall(
    shards: &mut Shards<'_>,
    definition: &Definition,
    deletes: bool,
) -> Result<(), ErrorReply> {
    let mut documents = vec![Vec::new(); shards.held()];
    for (shard, keys) in shards
        .iter_mut()
        .zip(&mut documents)
        .filter(|(shard, _)| deletes && shard.has_indexes())
    {
        if shard
            .slot_map
            .as_ref()
            .is_some_and(|map| map.holds_writes())
            && !shard.replaying
        {
            return Err(ErrorReply::QUERY_DURING_MIGRATION);
        }
        let index = shard.search_index(definition)?;
        keys.extend(
            (0..index.id_limit())
                .filter_map(|id| index.key(id))
                .map(Box::<[u8]>::from),
        );
    }
    for (shard, keys) in shards.iter_mut().zip(documents) {
        shard.drop_index(definition);
        for key in keys {
            delete_document(shard, &Key::new(&key));
        }
    }
    edit_catalog(shards, |catalog| catalog.remove(&definition.schema.name));

    Ok(())
}

/// Deletes a key as DEL does, and propagates that.
pub(super) fn delete_document(shard: &mut Shard, key: &Key<'_>) -> bool {
    let is_deleted = shard.visible(DB, key).is_some() && shard.delete(DB, key);
    if is_deleted {
        shard.record_removal(DB, key);
        shard.changed(DB, key, Class::Generic, "del");
    }
    is_deleted
}

/// FT.DROPINDEX as the server itself runs it. Only DD deletes documents.
pub fn drop_index(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    _: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let definition = find_index(shards.any(), args, args.get(1))?;
    if remove(shards, &definition, args.len() > 2).is_err() {
        definition.touch(shards.any().now); // it is being rebuilt, or its keys are migrating
    }
    Ok(())
}

/// Deletes the next documents of the named index, which is being purged.
pub fn purge_batch(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    _: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let definition = find_index(shards.any(), args, args.get(1))?;
    if let Some(shard) = shards
        .iter_mut()
        .find(|it| it.unpurged(&definition) > Some(0))
    {
        for key in shard.next_purged_keys(&definition, PURGE_BATCH) {
            delete_document(shard, &Key::new(&key));
        }
    }
    Ok(())
}

/// Whether [`guarded`] has anything to check.
pub fn is_guarded(client: &Client, command: &Registered) -> bool {
    !client.is_trusted() && command.spec.flags.has(Flags::SEARCH) && command.spec.keys.is_empty()
}

/// The handler for a command that holds all shards: its own, unless it concerns an index whose keys the user may not access.
/// Such a command names no keys, so admission cannot check them.
pub fn guarded(
    plan: PlanFn,
    shard: &Shard,
    client: &Client,
    command: &Registered,
    args: &Args<'_>,
) -> PlanFn {
    match !is_guarded(client, command)
        || is_permitted(shard, &Reader::of(client, command, args), args)
    {
        true => plan,
        false => |_, _, _| Err(error_texts::INDEX_DENIED),
    }
}

/// Whether a user may make a change of the catalog.
pub fn is_permitted(shard: &Shard, reader: &Reader, args: &Args<'_>) -> bool {
    let allows =
        |schema: &Schema, write| require_access(reader, schema, Need { read: true, write }).is_ok();
    let allows_named = |name, deletes| {
        shard
            .catalog()
            .find(name)
            .is_none_or(|it| allows(&it.schema, deletes))
    };
    match reader.command {
        "FT._MERGE" => reader.is_node(),
        "FT.DICTADD" | "FT.DICTDEL" => true,
        // The new index would take the place of an alias with its name.
        "FT.CREATE" | "FT._CREATEIFNX" => {
            allows_named(args.get(1), false)
                && parse_schema(args)
                    .ok()
                    .is_none_or(|it| allows(&it, it.options.temporary_ms.is_some()))
        }
        "FT.ALIASADD" | "FT._ALIASADDIFNX" | "FT.ALIASUPDATE" => {
            args.iter_from(1).all(|name| allows_named(name, false))
        }
        command => allows_named(args.get(1), will_delete_documents(shard, command, args)),
    }
}
