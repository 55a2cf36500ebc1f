//! The deprecated commands that address documents by key, which client libraries still offer.

use super::define::{delete_document, set_property_field};
use super::matching::find_index;
use super::{GROWS, INDEX, command, docs};
use slotwise_dispatch::client::PlanFn;
use slotwise_dispatch::handlers::hash_fields::set_pairs;
use slotwise_dispatch::spec::{
    Access, Argument, Arity, Command, Docs, Extent, Flags, KeySpec, Run, Scope,
};
use slotwise_foundation::base::number::parse_f64;
use slotwise_foundation::resp::request::{Args, Key, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::hash::Hash;
use slotwise_search::arguments::Arguments;
use slotwise_search::catalog::Definition;
use slotwise_search::error_texts;
use slotwise_search::expression::Expression;
use slotwise_search::schema::{KeyType, Language, Schema};
use slotwise_search::value::Value;
use slotwise_shard::{Shard, Shards};

const KEY: Argument = Argument::key("key");
const READS: Access = Access::RO.and(Access::ACCESS);
/// FT.ADD copies its fields into one buffer with 32-bit offsets.
const ADD_BYTES_MAX: usize = 2 << 30;

const fn deprecated(
    name: &'static str,
    arity: Arity,
    plan: PlanFn,
    replacement: &'static str,
    docs: Docs,
) -> Command {
    command(
        name,
        arity,
        Flags::READONLY,
        Run::plan(plan),
        Docs {
            deprecated: Some(("2.0.0", replacement)),
            ..docs
        },
    )
}

pub(super) const GET: Command = Command {
    keys: &[KeySpec::one(2, READS)],
    ..deprecated(
        "FT.GET",
        Arity::Exactly(3),
        get,
        "`HGETALL`",
        docs(
            "1.0.0",
            "O(N) in the number of fields",
            "Returns a document of an index.",
            &[INDEX, KEY],
        ),
    )
};

pub(super) const MGET: Command = Command {
    keys: &[KeySpec::range(2, -1, 1, READS)],
    ..deprecated(
        "FT.MGET",
        Arity::AtLeast(3),
        mget,
        "`HGETALL`",
        docs(
            "1.0.0",
            "O(N) in the number of fields",
            "Returns documents of an index.",
            &[INDEX, KEY.multiple()],
        ),
    )
};

pub(super) const DEL: Command = Command {
    keys: &[KeySpec::one(2, Access::RM.and(Access::DELETE))],
    flags: Flags::WRITE.and(Flags::SEARCH),
    ..deprecated(
        "FT.DEL",
        Arity::AtLeast(3),
        del,
        "`DEL`",
        docs(
            "1.0.0",
            "O(1)",
            "Deletes the key of a document.",
            &[INDEX, KEY, Argument::word("dd", "DD").optional()],
        ),
    )
};

pub(super) const ADD: Command = Command {
    keys: &[KeySpec::one(2, Access::RW.and(Access::UPDATE))],
    flags: GROWS.and(Flags::SEARCH),
    run: Run::Plan(add, Extent::ByArguments(add_scope)),
    ..deprecated(
        "FT.ADD",
        Arity::AtLeast(4),
        add,
        "`HSET`",
        docs(
            "1.0.0",
            "O(N) in the number of fields",
            "Stores a document as a hash.",
            &[
                INDEX,
                KEY,
                Argument::double("score"),
                Argument::word("replace", "REPLACE").optional(),
                Argument::word("partial", "PARTIAL").optional(),
                Argument::word("nocreate", "NOCREATE").optional(),
                Argument::string("language").token("LANGUAGE").optional(),
                Argument::string("payload").token("PAYLOAD").optional(),
                Argument::string("condition").token("IF").optional(),
                Argument::block(
                    "fields",
                    &[Argument::string("field"), Argument::string("value")],
                )
                .token("FIELDS")
                .multiple(),
            ],
        ),
    )
};

/// A parsed FT.ADD.
#[derive(Default)]
struct AddRequest<'a> {
    replaces: bool,
    is_partial: bool,
    must_exist: bool,
    condition: Option<&'a [u8]>,
    /// The HSET that stores the document.
    hset: Vec<&'a [u8]>,
    /// The options, such as SCORE_FIELD, that the index lacks for this document, each with its field.
    new_options: Vec<(&'static str, &'static [u8])>,
}

impl<'a> AddRequest<'a> {
    fn parse(args: &Args<'a>, schema: &'a Schema) -> Result<Self, ErrorReply> {
        let mut words = Arguments::new(args, 3);
        if schema.key_type != KeyType::Hash {
            return Err(words.invalid("The index must be ON HASH"));
        }
        if args.wire_bytes() > ADD_BYTES_MAX {
            return Err(error_texts::search_limit("FT.ADD is limited to 2 GiB"));
        }
        let mut request = AddRequest {
            hset: vec![b"HSET", args.get(2)],
            ..AddRequest::default()
        };
        let score = words
            .float(0.0..=1.0)
            .map_err(|_| error_texts::search_argument("Score must be between 0 and 1"))?;
        let is_default = score == schema.score;
        request.set_property(
            ("SCORE_FIELD", b"__score"),
            schema.score_field.as_deref(),
            args.get(3),
            is_default,
        );
        loop {
            let keyword = words
                .keyword()
                .ok_or_else(|| error_texts::search_argument("No field list found"))?;
            match &keyword[..] {
                b"REPLACE" => request.replaces = true,
                b"PARTIAL" => request.is_partial = true,
                b"NOCREATE" => request.must_exist = true,
                b"LANGUAGE" => {
                    let is_default = words.parsed(Language::parse)? == schema.language;
                    let (field, name) = (schema.language_field.as_deref(), args.get(words.at - 1));
                    request.set_property(
                        ("LANGUAGE_FIELD", b"__language"),
                        field,
                        name,
                        is_default,
                    );
                }
                b"PAYLOAD" => {
                    let field = schema.payload_field.as_deref();
                    request.set_property(
                        ("PAYLOAD_FIELD", b"__payload"),
                        field,
                        words.value()?,
                        false,
                    );
                }
                b"IF" if args.caller.has_write_only_keys => {
                    return Err(ErrorReply::NO_KEY_PERMISSION);
                }
                b"IF" => request.condition = Some(words.value()?),
                b"NOSAVE" => return Err(words.invalid("The option is not supported")),
                b"FIELDS" => break,
                other => {
                    return Err(error_texts::search_argument(format_args!(
                        "Unknown keyword `{}`",
                        ErrorReply::excerpt(other)
                    )));
                }
            }
        }
        let changes_properties = request.is_partial && request.hset.len() > 2;
        if words.is_empty() && !changes_properties || !(args.len() - words.at).is_multiple_of(2) {
            return Err(words.invalid("Fields must be specified in FIELD VALUE pairs"));
        }
        request.hset.extend(args.iter_from(words.at));
        Ok(request)
    }

    /// Stores a score, language or payload in the index's field for it. Only the default needs no field.
    fn set_property(
        &mut self,
        option: (&'static str, &'static [u8]),
        field: Option<&'a [u8]>,
        value: &'a [u8],
        is_default: bool,
    ) {
        match field {
            Some(field) => self.hset.extend([field, value]),
            None if is_default => {}
            None => {
                self.hset.extend([option.1, value]);
                if !self.new_options.contains(&option) {
                    self.new_options.push(option);
                }
            }
        }
    }
}

/// FT.ADD needs all shards if it may have to give the index a field for a score, a language or a payload.
fn add_scope(args: &Args<'_>) -> Scope {
    let mut options = (4..args.len()).take_while(|at| !args.is(*at, "FIELDS"));
    match parse_f64(args.get(3)) != Some(1.0)
        || options.any(|at| args.is(at, "LANGUAGE") || args.is(at, "PAYLOAD"))
    {
        true => Scope::All,
        false => Scope::Keys,
    }
}

fn add(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let definition = find_index(shards.any(), args, args.get(1))?;
    let (request, key) = (AddRequest::parse(args, &definition.schema)?, args.key(2));
    // In a cluster, the change of the index could overwrite a concurrent one on another node.
    if let Some((option, _)) = request.new_options.first()
        && (shards.any().slot_map.is_some() || add_scope(args) != Scope::All)
    {
        return Err(error_texts::search_argument(format_args!(
            "This {} requires an index with a {option}",
            option.trim_end_matches("_FIELD")
        )));
    }
    let shard = shards.of(&key);
    let now = shard.fields_now();
    let exists = shard
        .write_as::<Hash>(&args.caller, &key)?
        .is_some_and(|hash| hash.living_len_up_to(now, 1) > 0);
    if exists && !request.replaces {
        return Err(error_texts::DOCUMENT_EXISTS);
    }
    if !exists && request.must_exist {
        return Err(error_texts::NO_SUCH_DOCUMENT);
    }
    if let Some(condition) = request.condition.filter(|_| exists)
        && !is_met(condition, shard, &definition, &key)?
    {
        reply.simple("NOADD");
        return Ok(());
    }
    for (option, field) in request.new_options {
        set_property_field(shards, args, option.as_bytes(), field)?;
    }
    let shard = shards.of(&key);
    if !(exists && request.is_partial) {
        delete_document(shard, &key);
    }
    let hset: OwnedArgs = request.hset.iter().copied().collect();
    set_pairs(shard, &hset.args(args.caller.again()), "hset")?;
    shard.effects.record(args.db(), &request.hset);
    reply.ok();
    Ok(())
}

/// Evaluates the IF of FT.ADD on the stored document.
fn is_met(
    condition: &[u8],
    shard: &Shard,
    definition: &Definition,
    key: &Key<'_>,
) -> Result<bool, ErrorReply> {
    let expression = Expression::parse(condition)?;
    let document = shard.local_index(definition)?.1.get(key.bytes);
    let mut values = Vec::new();
    for name in expression.fields() {
        let field = definition
            .schema
            .field(name)
            .ok_or_else(|| error_texts::property_unknown(name))?;
        values.push(document.map_or(Ok(Value::Null), |it| it.load(&definition.fields[field], 1))?);
    }
    expression.holds(&values)
}

fn get(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let definition = find_index(shards.any(), args, args.get(1))?;
    (2..args.len())
        .map(|at| args.key(at))
        .try_for_each(|key| write_document(shards.of(&key), &definition, &key, reply))
}

fn mget(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    reply.array(args.len() - 2);
    get(shards, args, reply)
}

fn write_document(
    shard: &mut Shard,
    definition: &Definition,
    key: &Key<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let is_indexed = shard.search_index(definition)?.id(key.bytes).is_some();
    let Some(document) = shard
        .local_index(definition)?
        .1
        .get(key.bytes)
        .filter(|_| is_indexed)
    else {
        reply.null();
        return Ok(());
    };
    let (header, mut count) = (reply.deferred(), 0);
    document.load_all(1, &mut |name, value| {
        reply.bulk(name);
        reply.bulk(value);
        count += 2;
    });
    reply.array_at(header, count);
    Ok(())
}

fn del(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len() > 4 || args.len() == 4 && !args.is(3, "DD") && !args.get(3).is_empty() {
        return Err(ErrorReply::SYNTAX);
    }
    find_index(shards.any(), args, args.get(1))?;
    let key = args.key(2);
    reply.integer(delete_document(shards.of(&key), &key).into());
    Ok(())
}
