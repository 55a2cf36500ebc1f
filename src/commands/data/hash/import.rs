//! HIMPORT (Redis 8.10): a connection names a list of fields once, and then sends only the values of each hash.
//!
//! HIMPORT SET runs on its key's shard, without its client. So it finds the fieldset in a process-wide table. The subcommands that
//! change fieldsets run after the connection's earlier requests, and before its later ones.

use hashbrown::HashSet;

use super::limits;
use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::fieldsets::{Fields, Fieldsets, size};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_foundation::structures::hash::Hash;
use slotwise_shard::{Class, Shard};
use slotwise_store::keyspace::Downcast;

const FIELDSET: Argument = Argument::string("fieldset-name");

const fn docs(
    complexity: &'static str,
    summary: &'static str,
    arguments: &'static [Argument],
) -> Docs {
    Docs {
        group: Group::Hash,
        since: "8.10.0",
        complexity,
        summary,
        arguments,
        ..Docs::PLAIN
    }
}

const PREPARE: Command = Command {
    name: "PREPARE",
    arity: Arity::AtLeast(4),
    flags: Flags::DENYOOM.and(Flags::NOSCRIPT),
    acl: Acl::HASH,
    docs: Docs {
        tips: &["request_policy:all_shards"],
        ..docs(
            "O(N) in the number of fields",
            "Names a list of fields for this connection.",
            &[FIELDSET, Argument::string("field").multiple()],
        )
    },
    run: Run::Client(prepare),
    ..Command::PLAIN
};

pub(super) const HIMPORT: Command = Command {
    name: "HIMPORT",
    arity: Arity::AtLeast(2),
    docs: docs(
        "Depends on the subcommand",
        "Stores hashes without repeating their field names.",
        &[],
    ),
    subcommands: &[
        Command {
            name: "DISCARD",
            arity: Arity::Exactly(3),
            flags: Flags::NOSCRIPT,
            docs: Docs {
                summary: "Forgets a fieldset.",
                arguments: &[FIELDSET],
                ..PREPARE.docs
            },
            run: Run::Client(discard),
            ..PREPARE
        },
        Command {
            name: "DISCARDALL",
            arity: Arity::Exactly(2),
            flags: Flags::NOSCRIPT,
            docs: Docs {
                summary: "Forgets all fieldsets of this connection.",
                arguments: &[],
                ..PREPARE.docs
            },
            run: Run::Client(discard_all),
            ..PREPARE
        },
        Command {
            name: "HELP",
            arity: Arity::Exactly(2),
            flags: Flags::LOADING.and(Flags::STALE),
            docs: docs("O(1)", "Lists the subcommands.", &[]),
            run: Run::Client(help),
            ..PREPARE
        },
        PREPARE,
        Command {
            name: "SET",
            arity: Arity::AtLeast(5),
            flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
            keys: &[KeySpec::one(2, Access::OW.and(Access::UPDATE))],
            docs: docs(
                "O(N) in the number of fields",
                "Replaces a hash with one value for each field of a fieldset.",
                &[
                    Argument::key("key"),
                    FIELDSET,
                    Argument::string("value").multiple(),
                ],
            ),
            run: Run::Shard(set),
            ..PREPARE
        },
    ],
    ..Command::PLAIN
};

fn prepare(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let mut seen = HashSet::new();
    if !args.iter_from(3).all(|field| seen.insert(field)) {
        return Err(ErrorReply::FIELDSET_DUPLICATE);
    }
    let (client, name) = (args.caller.client, args.get(2));
    let fields: Fields = args.iter_from(3).map(Box::from).collect();
    let own = context
        .client
        .fieldsets
        .get_or_insert_with(|| Box::new(Fieldsets::new(client)));
    own.insert(name, fields, context.core.config.request_budget())?;
    reply.ok();
    Ok(Step::Done)
}

fn discard(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    let own = context.client.fieldsets.as_mut();
    reply.integer(own.is_some_and(|it| it.remove(args.get(2))).into());
    Ok(Step::Done)
}

fn discard_all(
    context: &mut Context<'_>,
    _: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    reply.count(context.client.fieldsets.take().map_or(0, |it| it.clear()));
    Ok(Step::Done)
}

fn help(_: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Result<Step, ErrorReply> {
    reply.help(
        "HIMPORT",
        &[
            (
                "PREPARE <fieldset> <field> [<field> ...]",
                &["Name a list of fields for this connection."],
            ),
            (
                "SET <key> <fieldset> <value> [<value> ...]",
                &["Replace a hash with one value for each field."],
            ),
            ("DISCARD <fieldset>", &["Forget a fieldset."]),
            ("DISCARDALL", &["Forget all fieldsets."]),
        ],
    );
    Ok(Step::Done)
}

/// Propagated as DEL and HSET, which every replica knows.
fn set(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (client, db, key) = (args.caller.client, args.db(), args.key(2));
    let fields = Fieldsets::find(client, args.get(3));
    let fields = fields.ok_or(ErrorReply::NO_SUCH_FIELDSET)?;
    if fields.len() != args.len() - 4 {
        return Err(ErrorReply::FIELDSET_VALUES);
    }
    shard.check_value_size(size(b"", &fields))?;
    let exists = shard.write_as::<Hash>(&args.caller, &key)?.is_some();
    let names = || fields.iter().map(|it| &**it);
    let (mut hash, limits) = (Hash::new(), limits(shard));
    hash.expect(fields.len(), limits);
    for (field, value) in names().zip(args.iter_from(4)) {
        hash.set(field, value, limits);
    }
    shard.put(
        &args.caller,
        &key,
        NewValue::Boxed(Box::new(hash.into_value())),
        false,
    );
    shard.changed(db, &key, Class::Hash, "hset");
    shard.notify_subkeys(db, &key, "hset", || names().collect());
    if shard.effects.wanted() {
        if exists {
            shard.effects.record(db, &[b"DEL", key.bytes]);
        }
        let mut parts: Vec<&[u8]> = vec![b"HSET", key.bytes];
        parts.extend(names().zip(args.iter_from(4)).flat_map(<[_; 2]>::from));
        shard.effects.record(db, &parts);
    }
    reply.ok();
    Ok(())
}
