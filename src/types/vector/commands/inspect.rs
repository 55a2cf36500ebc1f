//! The commands that read a vector set's properties, or one of its elements.

use super::upkeep;
use slotwise_dispatch::handlers::module_types::READS;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_vector::error_texts;
use slotwise_vector::set::{Element, Quantization, VectorSet};

/// The most that VLINKS spends on linking its element.
const LINKING_NS: u64 = 20_000_000;

pub(super) const VCARD: Command = Command {
    name: "VCARD",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(1)",
        summary: "Returns the number of elements in a vector set.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(vcard),
    ..Command::PLAIN
};

pub(super) const VDIM: Command = Command {
    name: "VDIM",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(1)",
        summary: "Returns the dimension of a vector set's stored vectors.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(vdim),
    ..Command::PLAIN
};

pub(super) const VINFO: Command = Command {
    name: "VINFO",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(1)",
        summary: "Returns the parameters and the size of a vector set.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(vinfo),
    ..Command::PLAIN
};

pub(super) const VISMEMBER: Command = Command {
    name: "VISMEMBER",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.and(Flags::QUICK),
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.2.0",
        complexity: "O(log N)",
        summary: "Tells whether a vector set has an element.",
        arguments: &[Argument::key("key"), Argument::string("element")],
        ..Docs::PLAIN
    },
    run: Run::Shard(vismember),
    ..Command::PLAIN
};

pub(super) const VGETATTR: Command = Command {
    name: "VGETATTR",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(log N)",
        summary: "Returns the attributes of a vector set's element.",
        arguments: &[Argument::key("key"), Argument::string("element")],
        ..Docs::PLAIN
    },
    run: Run::Shard(vgetattr),
    ..Command::PLAIN
};

pub(super) const VEMB: Command = Command {
    name: "VEMB",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::FAST),
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(log N + D) for dimension D",
        summary: "Returns the stored vector of a vector set's element.",
        arguments: &[
            Argument::key("key"),
            Argument::string("element"),
            Argument::word("raw", "RAW").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(vemb),
    ..Command::PLAIN
};

pub(super) const VLINKS: Command = Command {
    name: "VLINKS",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::FAST),
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(log N + M)",
        summary: "Returns an element's neighbors in each level of the graph.",
        arguments: &[
            Argument::key("key"),
            Argument::string("element"),
            Argument::word("withscores", "WITHSCORES").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(vlinks),
    ..Command::PLAIN
};

/// The set of the command's key.
pub(super) fn read<'a>(
    shard: &'a mut Shard,
    args: &Args<'_>,
) -> Result<Option<&'a VectorSet>, ErrorReply> {
    shard.read_as(&args.caller, &args.key(1))
}

/// The same with the node of the element in argument 2.
fn read_node<'a>(
    shard: &'a mut Shard,
    args: &Args<'_>,
) -> Result<Option<(&'a VectorSet, u32)>, ErrorReply> {
    Ok(read(shard, args)?.and_then(|set| Some((set, set.find(args.get(2))?))))
}

pub(super) fn write_attributes(element: &Element, reply: &mut Reply<'_>) {
    match element.attributes() {
        Some(attributes) => reply.bulk(attributes),
        None => reply.null(),
    }
}

fn quantization_name(set: &VectorSet) -> &'static str {
    match set.shape().quantization {
        Quantization::F32 => "f32",
        Quantization::Int8 => "int8",
        Quantization::Bits => "bin",
    }
}

fn vcard(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    reply.count(read(shard, args)?.map_or(0, VectorSet::count));
    Ok(())
}

fn vdim(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let set = read(shard, args)?.ok_or(error_texts::VECTOR_NO_KEY)?;
    reply.count(set.shape().dimension);
    Ok(())
}

fn vinfo(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let Some(set) = read(shard, args)? else {
        reply.null_array();
        return Ok(());
    };
    let shape = set.shape();
    let input_dimension = shape.projection.as_ref().map_or(0, |it| it.input_dimension);
    let numbers = [
        ("hnsw-m", shape.m),
        ("vector-dim", shape.dimension),
        ("projection-input-dim", input_dimension),
        ("size", set.count()),
        ("max-level", set.top_level()),
        ("attributes-count", set.attributed()),
        ("vset-uid", set.uid()),
        ("hnsw-max-node-uid", set.insertions()),
    ];
    reply.map(1 + numbers.len());
    reply.simple("quant-type");
    reply.simple(quantization_name(set));
    for (name, number) in numbers {
        reply.simple(name);
        reply.count(number);
    }
    Ok(())
}

fn vismember(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    reply.boolean(read_node(shard, args)?.is_some());
    Ok(())
}

fn vgetattr(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    match read_node(shard, args)? {
        Some((set, node)) => write_attributes(set.element(node), reply),
        None => reply.null(),
    }
    Ok(())
}

fn vemb(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if !(3..args.len()).all(|at| args.is(at, "RAW")) {
        return Err(error_texts::vector_argument("option"));
    }
    match read_node(shard, args)? {
        None => reply.null(),
        Some((set, node)) if args.len() == 3 => {
            reply.array(set.shape().dimension);
            set.vector(node)
                .into_iter()
                .for_each(|it| reply.double(it.into()));
        }
        Some((set, node)) => {
            let vector = set.stored_vector(node);
            let has_range = set.shape().quantization == Quantization::Int8;
            reply.array(3 + usize::from(has_range));
            reply.simple(quantization_name(set));
            reply.bulk(vector.codes);
            reply.double(vector.length.into());
            if has_range {
                reply.double(vector.range.into());
            }
        }
    }
    Ok(())
}

fn vlinks(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let with_scores = args.len() == 4 && args.is(3, "WITHSCORES");
    if args.len() > 3 && !with_scores {
        return Err(ErrorReply::wrong_arity("vlinks"));
    }
    if let Some(set) = upkeep::find(shard, args.db(), &args.key(1))
        && set
            .find(args.get(2))
            .is_some_and(|node| !set.is_linked(node) || set.links(node)[0].is_empty())
    {
        set.maintain(LINKING_NS);
    }
    let Some((set, node)) = read_node(shard, args)? else {
        reply.null();
        return Ok(());
    };
    let levels = set.links(node);
    reply.array(levels.len());
    for links in levels.into_iter().rev() {
        match with_scores {
            true => reply.map(links.len()),
            false => reply.array(links.len()),
        }
        for neighbor in links {
            reply.bulk(set.element(neighbor).name());
            if with_scores {
                reply.double(set.similarity(node, neighbor));
            }
        }
    }
    Ok(())
}
