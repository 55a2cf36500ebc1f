//! VADD, VREM and VSETATTR.

use super::arguments::{self, option_value};
use super::upkeep;
use slotwise_dispatch::handlers::module_types::{DELETES, UPDATES, changed, update};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_vector::set::{
    DEFAULT_EF, PROJECTION_ENTRIES_MAX, Projection, Quantization, Shape, VectorSet,
};
use slotwise_vector::{EF_MAX, M_MAX, error_texts};

const DEFAULT_M: usize = 16;
const M_MIN: usize = 4;

pub(super) const VADD: Command = Command {
    name: "VADD",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::EXPANDS)
        .and(Flags::CPU_INTENSIVE),
    acl: Acl::NONE,
    keys: UPDATES,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(log N)",
        summary: "Adds an element to a vector set, or replaces its vector.",
        arguments: &[
            Argument::key("key"),
            Argument::block("reduce", &[Argument::integer("dim")])
                .token("REDUCE")
                .optional(),
            Argument::one_of(
                "format",
                &[
                    Argument::word("fp32", "FP32"),
                    Argument::word("values", "VALUES"),
                ],
            ),
            Argument::string("vector"),
            Argument::string("element"),
            Argument::word("cas", "CAS").optional(),
            Argument::one_of(
                "quant_type",
                &[
                    Argument::word("noquant", "NOQUANT"),
                    Argument::word("bin", "BIN"),
                    Argument::word("q8", "Q8"),
                ],
            )
            .optional(),
            Argument::integer("build-exploration-factor")
                .token("EF")
                .optional(),
            Argument::string("attributes").token("SETATTR").optional(),
            Argument::integer("numlinks").token("M").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(vadd),
    ..Command::PLAIN
};

pub(super) const VREM: Command = Command {
    name: "VREM",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.and(Flags::CPU_INTENSIVE),
    acl: Acl::NONE,
    keys: DELETES,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(log N)",
        summary: "Removes an element. Deletes the vector set if it was the last.",
        arguments: &[Argument::key("key"), Argument::string("element")],
        ..Docs::PLAIN
    },
    run: Run::Shard(vrem),
    ..Command::PLAIN
};

pub(super) const VSETATTR: Command = Command {
    name: "VSETATTR",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::NONE,
    keys: UPDATES,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(log N)",
        summary: "Replaces or removes the attributes of a vector set's element.",
        arguments: &[
            Argument::key("key"),
            Argument::string("element"),
            Argument::string("json"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(vsetattr),
    ..Command::PLAIN
};

/// The arguments of VADD.
struct Addition<'a> {
    reduce: Option<usize>,
    vector: Vec<f32>,
    name: &'a [u8],
    quantization: Quantization,
    m: usize,
    ef: usize,
    attributes: Option<&'a [u8]>,
}

impl<'a> Addition<'a> {
    fn parse(args: &Args<'a>) -> Result<Self, ErrorReply> {
        let reduce = args
            .is(2, "REDUCE")
            .then(|| arguments::dimension(args.get(3)))
            .transpose()?;
        let (vector, at) = arguments::vector(args, if reduce.is_some() { 4 } else { 2 })?;
        if reduce > Some(vector.len()) {
            return Err(error_texts::VECTOR_SPECIFICATION);
        }
        let name = args
            .opt(at)
            .ok_or_else(|| ErrorReply::wrong_arity("vadd"))?;
        let mut addition = Addition {
            reduce,
            vector,
            name,
            quantization: Quantization::Int8,
            m: DEFAULT_M,
            ef: DEFAULT_EF,
            attributes: None,
        };
        let mut rest = args.iter_from(at + 1);
        while let Some(option) = rest.next() {
            let mut value = || rest.next().ok_or(error_texts::VECTOR_ADD_OPTION);
            match &option.to_ascii_uppercase()[..] {
                b"CAS" => {} // linking is always deferred
                b"NOQUANT" => addition.quantization = Quantization::F32,
                b"Q8" => addition.quantization = Quantization::Int8,
                b"BIN" => addition.quantization = Quantization::Bits,
                b"M" => addition.m = option_value("M", value()?, M_MIN..=M_MAX)?,
                b"EF" => addition.ef = option_value("EF", value()?, 1..=EF_MAX)?,
                b"SETATTR" => addition.attributes = Some(value()?),
                _ => return Err(error_texts::VECTOR_ADD_OPTION),
            }
        }
        Ok(addition)
    }

    /// The shape of a new set.
    fn shape(&self, shard: &Shard) -> Result<Shape, ErrorReply> {
        let input = self.vector.len();
        if self
            .reduce
            .is_some_and(|it| it * input > PROJECTION_ENTRIES_MAX)
        {
            return Err(error_texts::vector_projection_size());
        }
        shard.check_value_size(self.reduce.unwrap_or(0) * input * size_of::<f32>())?;
        Ok(Shape {
            dimension: self.reduce.unwrap_or(input),
            quantization: self.quantization,
            m: self.m,
            projection: self.reduce.map(|it| Projection::new(input, it)),
        })
    }

    /// Adds the element if it fits the set; true if it is new.
    fn apply(&self, set: &mut VectorSet) -> Result<bool, ErrorReply> {
        let (shape, input) = (set.shape(), self.vector.len());
        let vector = match (&shape.projection, self.reduce) {
            _ if self.quantization != shape.quantization => {
                return Err(error_texts::VECTOR_QUANTIZATION);
            }
            _ if self.m != shape.m => return Err(error_texts::VECTOR_M),
            (None, None) if input == shape.dimension => &self.vector,
            (None, Some(_)) if input == shape.dimension => {
                return Err(error_texts::VECTOR_NO_PROJECTION);
            }
            (Some(projection), Some(reduced)) if reduced == shape.dimension => {
                &arguments::project(projection, &self.vector)?
            }
            _ => return Err(error_texts::vector_dimension(input, shape.dimension)),
        };
        let is_new = set.insert(self.name, vector, self.ef);
        if let Some(attributes) = self.attributes {
            set.set_attributes(self.name, attributes);
        }
        Ok(is_new)
    }
}

fn vadd(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let addition = Addition::parse(args)?;
    let is_new = update(shard, args, |set| addition.apply(set))?;
    if is_new.is_none() {
        let mut set = VectorSet::new(addition.shape(shard)?);
        addition.apply(&mut set)?;
        shard.create_as(&args.caller, &args.key(1), || set)?;
    }
    changed(shard, args);
    upkeep::schedule(shard, args);
    reply.boolean(is_new.unwrap_or(true));
    Ok(())
}

fn vrem(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let remove = |set: &mut VectorSet| Ok(set.remove(args.get(2)).then(|| set.count()));
    let remaining = update(shard, args, remove)?.flatten();
    if let Some(remaining) = remaining {
        changed(shard, args);
        match remaining {
            0 => _ = shard.delete(args.db(), &args.key(1)),
            _ => upkeep::schedule(shard, args),
        }
    }
    reply.boolean(remaining.is_some());
    Ok(())
}

fn vsetattr(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let replace = |set: &mut VectorSet| Ok(set.set_attributes(args.get(2), args.get(3)));
    let exists = update(shard, args, replace)? == Some(true);
    if exists {
        changed(shard, args);
    }
    reply.boolean(exists);
    Ok(())
}
