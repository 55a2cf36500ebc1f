//! VSIM. A long search continues on a worker, on a snapshot of the set.

use super::arguments::{self, option_value};
use super::inspect::{read, write_attributes};
use super::upkeep;
use slotwise_dispatch::handlers::module_types::READS;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::parse_f64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::Shard;
use slotwise_shard::job::{Handled, Job, long};
use slotwise_vector::set::{Filter, Similar, SimilarOptions, VectorSet};
use slotwise_vector::{EF_MAX, error_texts};

/// The budget on the shard, which is enough for a usual search.
const FIRST_STEP_NS: u64 = 500_000;

pub(super) const VSIM: Command = Command {
    name: "VSIM",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.and(Flags::CPU_INTENSIVE),
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(log N), or O(N) with TRUTH",
        summary: "Returns the elements of a vector set that are nearest to a vector.",
        arguments: &[
            Argument::key("key"),
            Argument::one_of(
                "format",
                &[
                    Argument::word("ele", "ELE"),
                    Argument::word("fp32", "FP32"),
                    Argument::word("values", "VALUES"),
                ],
            ),
            Argument::string("vector_or_element"),
            Argument::word("withscores", "WITHSCORES").optional(),
            Argument::word("withattribs", "WITHATTRIBS").optional(),
            Argument::integer("count").token("COUNT").optional(),
            Argument::double("max_distance").token("EPSILON").optional(),
            Argument::integer("search-exploration-factor")
                .token("EF")
                .optional(),
            Argument::string("expression").token("FILTER").optional(),
            Argument::integer("max-filtering-effort")
                .token("FILTER-EF")
                .optional(),
            Argument::word("truth", "TRUTH").optional(),
            Argument::word("nothread", "NOTHREAD").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(vsim)),
    ..Command::PLAIN
};

/// A search and its reply.
struct Query {
    search: Similar,
    with_scores: bool,
    with_attributes: bool,
}

/// The query vector in the set's dimension, and the index of the first option.
fn query_vector(set: &VectorSet, args: &Args<'_>) -> Result<(Vec<f32>, usize), ErrorReply> {
    if args.is(2, "ELE") {
        let node = set
            .find(args.get(3))
            .ok_or(error_texts::VECTOR_NO_ELEMENT)?;
        return Ok((set.vector(node), 4));
    }
    let ((vector, next), shape) = (arguments::vector(args, 2)?, set.shape());
    match &shape.projection {
        _ if vector.len() == shape.dimension => Ok((vector, next)),
        Some(projection) => Ok((arguments::project(projection, &vector)?, next)),
        None => Err(error_texts::vector_dimension(vector.len(), shape.dimension)),
    }
}

impl Query {
    fn parse(set: &VectorSet, args: &Args<'_>) -> Result<Query, ErrorReply> {
        let (vector, at) = query_vector(set, args)?;
        let (mut options, mut with_scores, mut with_attributes) =
            (SimilarOptions::default(), false, false);
        let mut rest = args.iter_from(at);
        while let Some(option) = rest.next() {
            let mut value = || rest.next().ok_or(error_texts::VECTOR_SIM_OPTION);
            match &option.to_ascii_uppercase()[..] {
                b"WITHSCORES" => with_scores = true,
                b"WITHATTRIBS" => with_attributes = true,
                b"TRUTH" => options.is_exact = true,
                b"NOTHREAD" => {}
                b"COUNT" => options.count = option_value("COUNT", value()?, 1..=usize::MAX)?,
                b"EF" => options.ef = option_value("EF", value()?, 1..=EF_MAX)?,
                b"FILTER-EF" => {
                    options.filter_ef = Some(option_value("FILTER-EF", value()?, 1..=usize::MAX)?)
                }
                b"EPSILON" => {
                    let epsilon = parse_f64(value()?).filter(|it| *it > 0.0);
                    options.epsilon =
                        epsilon.ok_or_else(|| error_texts::vector_argument("EPSILON"))?;
                }
                b"FILTER" => {
                    let text = value()?;
                    options.filter = Some(
                        Filter::parse(text).map_err(|it| error_texts::vector_filter(it, text))?,
                    );
                }
                _ => return Err(error_texts::VECTOR_SIM_OPTION),
            }
        }
        Ok(Query {
            search: Similar::new(set, &vector, options),
            with_scores,
            with_attributes,
        })
    }

    /// Continues the search. True if it has ended within the budget, and the reply is written.
    fn step(&mut self, set: &VectorSet, reply: &mut Reply<'_>, budget: u64) -> bool {
        if !self.search.step(set, budget) {
            return false;
        }
        let values = usize::from(self.with_scores) + usize::from(self.with_attributes);
        match reply.is_resp3() && values > 0 {
            true => reply.map(self.search.remaining()),
            false => reply.array(self.search.remaining() * (1 + values)),
        }
        while let Some((node, score)) = self.search.take_best() {
            reply.bulk(set.element(node).name());
            if reply.is_resp3() && values == 2 {
                reply.array(2);
            }
            if self.with_scores {
                reply.double(score);
            }
            if self.with_attributes {
                write_attributes(set.element(node), reply);
            }
        }
        true
    }
}

fn vsim(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let Some(set) = read(shard, args)? else {
        reply.array(0);
        return Ok(None);
    };
    let (mut query, needs_maintenance) = (Query::parse(set, args)?, set.needs_maintenance());
    let budget = if args.caller.waits {
        FIRST_STEP_NS
    } else {
        u64::MAX
    };
    let job = (!query.step(set, reply, budget)).then(|| {
        let snapshot = set.snapshot();
        Job::detached(move |reply| {
            while !query.step(&snapshot, reply, u64::MAX) {}
            Ok(())
        })
    });
    if needs_maintenance {
        upkeep::schedule(shard, args);
    }
    Ok(job)
}
