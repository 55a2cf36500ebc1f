//! Parses LOAD, APPLY, FILTER, GROUPBY, SORTBY and LIMIT into a plan.

use std::mem;

use super::memory::MemoryLimit;
use super::parse_reducer::parse_reducer;
use super::plan::{Barrier, Column, Grouping, KEY, Plan, RowStep, SCORE, Segment, Sort, Source};
use super::reducer::Function;
use super::scope::Scope;
use crate::arguments::Arguments;
use crate::error_texts;
use crate::expression::MATCHED_TERMS;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::resp::ErrorReply;

const CLAUSES_MAX: usize = 256;
/// For the arguments of all clauses together.
const PIPELINE_BYTES_MAX: usize = 256 << 10;
const PIPELINE_ARGUMENTS_MAX: usize = 8192;
/// The rows that a final SORTBY returns without MAX or LIMIT, as in Redis.
pub(super) const SORTED_ROWS_DEFAULT: usize = 10;
const ALL_FIELDS: &[u8] = b"*";

/// What a plan needs to know about its index and query.
pub struct Environment<'a> {
    /// Whether the schema has an attribute of this name.
    pub is_attribute: &'a dyn Fn(&[u8]) -> bool,
    /// Scores and distances that every row starts with.
    pub yielded: Vec<(&'a [u8], Source)>,
    /// Those that it has only if a clause names them.
    pub available: Vec<(&'a [u8], Source)>,
    /// For a KNN query: k, and its distance.
    pub nearest: Option<(usize, Source)>,
    /// Whether scores are divided by the greatest one.
    pub normalizes_scores: bool,
    /// The number of rows if the pipeline does not end with a limit.
    pub default_rows: Option<usize>,
    /// The limit for rows and groups.
    pub memory: MemoryLimit,
}

impl<'a> Environment<'a> {
    /// For a query without scores or distances.
    pub fn new(is_attribute: &'a dyn Fn(&[u8]) -> bool, memory: MemoryLimit) -> Self {
        Environment {
            is_attribute,
            yielded: Vec::new(),
            available: Vec::new(),
            nearest: None,
            normalizes_scores: false,
            default_rows: None,
            memory,
        }
    }
}

/// Collects the clauses of a request.
#[derive(Default)]
pub struct Builder {
    scope: Scope,
    /// The scope before the first GROUPBY, once there is one.
    inputs: Option<Scope>,
    segments: Vec<Segment>,
    /// The steps after the last segment.
    steps: Vec<RowStep>,
    has_load: bool,
    clauses: usize,
    arguments: usize,
    bytes: usize,
    charged_until: usize,
    rows_max: usize,
    /// The most groups of each later GROUPBY.
    pub groups_max: usize,
    seed: u64,
}

type ClauseFn = fn(&mut Builder, &mut Arguments<'_>) -> Result<(), ErrorReply>;

const CLAUSES: [(&str, ClauseFn); 6] = [
    ("LOAD", Builder::load),
    ("APPLY", Builder::apply),
    ("FILTER", Builder::filter),
    ("GROUPBY", Builder::group_by),
    ("SORTBY", Builder::sort_by),
    ("LIMIT", Builder::limit),
];

impl Builder {
    /// `rows_max` is the greatest LIMIT. `seed` decides what RANDOM_SAMPLE draws.
    pub fn new(rows_max: usize, seed: u64) -> Builder {
        Builder {
            rows_max,
            seed,
            groups_max: usize::MAX,
            ..Builder::default()
        }
    }

    /// Whether there was a LOAD.
    pub fn has_load(&self) -> bool {
        self.has_load
    }

    /// Consumes one clause; false if the next argument does not begin one.
    pub fn parse_clause(&mut self, args: &mut Arguments<'_>) -> Result<bool, ErrorReply> {
        let Some((_, parse)) = CLAUSES.iter().find(|(keyword, _)| args.accept(keyword)) else {
            return Ok(false);
        };
        self.clauses += 1;
        if self.clauses > CLAUSES_MAX {
            return Err(error_texts::aggregate_limit("steps", CLAUSES_MAX));
        }
        self.charged_until = args.at;
        parse(self, args)?;
        self.charge(args).map(|()| true)
    }

    /// Counts the arguments that have been read since the last call toward the limits.
    fn charge(&mut self, args: &Arguments<'_>) -> Result<(), ErrorReply> {
        let mut read = args.clone();
        read.at = mem::replace(&mut self.charged_until, args.at);
        while read.at < args.at {
            self.arguments += 1;
            self.bytes += read.value()?.len();
        }
        if self.arguments > PIPELINE_ARGUMENTS_MAX {
            return Err(error_texts::aggregate_limit(
                "arguments in a pipeline",
                PIPELINE_ARGUMENTS_MAX,
            ));
        }
        if self.bytes > PIPELINE_BYTES_MAX {
            return Err(error_texts::aggregate_limit(
                "bytes in a pipeline",
                PIPELINE_BYTES_MAX,
            ));
        }
        Ok(())
    }

    fn load(&mut self, args: &mut Arguments<'_>) -> Result<(), ErrorReply> {
        if self.scope.is_grouped {
            return Err(error_texts::LOAD_AFTER_GROUPBY);
        }
        self.has_load = true;
        if args.accept("*") {
            return self.scope.load(ALL_FIELDS, Source::AllFields).map(drop);
        }
        if !args.is_empty() && args.clone().parsed(parse_i64).is_err() {
            return Err(args.invalid("Expected number of fields or `*`"));
        }
        let mut list = args.clause()?;
        while !list.is_empty() {
            let path = list.property()?;
            self.scope.load(
                list.option("AS")?.unwrap_or(path),
                Source::Loaded(path.into()),
            )?;
        }
        Ok(())
    }

    fn apply(&mut self, args: &mut Arguments<'_>) -> Result<(), ErrorReply> {
        let text = args.value()?;
        let formula = self.scope.formula(text)?;
        let column = self
            .scope
            .use_or_add(args.option("AS")?.unwrap_or(text), Source::Computed)?;
        self.steps.push(RowStep::Apply(formula, column));
        Ok(())
    }

    fn filter(&mut self, args: &mut Arguments<'_>) -> Result<(), ErrorReply> {
        self.steps
            .push(RowStep::Filter(self.scope.formula(args.value()?)?));
        Ok(())
    }

    fn group_by(&mut self, args: &mut Arguments<'_>) -> Result<(), ErrorReply> {
        let mut grouped = Scope {
            columns: Vec::new(),
            is_grouped: true,
        };
        let (mut keys, mut reducers) = (Vec::new(), Vec::new());
        let mut list = args.clause()?;
        while !list.is_empty() {
            let name = list.property()?;
            keys.push(self.scope.read(name)?);
            grouped.add(name, Source::Computed)?;
        }
        while args.accept("REDUCE") {
            let (name, mut reducer) = parse_reducer(args, &mut self.scope, self.seed)?;
            if let Function::Collect(collect) = &mut reducer.function {
                collect.sort.count.get_or_insert(self.rows_max);
            }
            grouped.add(&name, Source::Computed)?;
            reducers.push(reducer);
            self.charge(args)?;
        }
        self.inputs
            .get_or_insert(mem::replace(&mut self.scope, grouped));
        self.end_segment(Barrier::Group(Grouping {
            keys,
            reducers,
            groups_max: self.groups_max,
        }));
        Ok(())
    }

    fn sort_by(&mut self, args: &mut Arguments<'_>) -> Result<(), ErrorReply> {
        let keys = self.scope.sort_keys(&mut args.clause()?)?;
        let max = args.accept("MAX").then(|| args.count()).transpose()?;
        // As in Redis, a LIMIT just before SORTBY applies to the sorted rows.
        let limit = self
            .adjacent_sort()
            .filter(|sort| sort.keys.is_empty())
            .map(mem::take);
        if let Some(segment) = self.segments.pop_if(|_| limit.is_some()) {
            self.steps.splice(..0, segment.steps);
        }
        let Sort { offset, count, .. } = limit.unwrap_or_default();
        // MAX replaces that limit, unless it only asks for the total.
        let count = match max {
            Some(max) if count != Some(0) => (max > 0).then_some(max),
            _ => count,
        };
        self.end_segment(Barrier::Sort(Sort {
            keys,
            offset,
            count,
        }));
        Ok(())
    }

    fn limit(&mut self, args: &mut Arguments<'_>) -> Result<(), ErrorReply> {
        let (offset, count) = (args.count()?, args.count()?);
        if count == 0 && offset > 0 {
            return Err(error_texts::LIMIT_OFFSET_WITHOUT_COUNT);
        }
        if count.max(offset) > self.rows_max {
            return Err(error_texts::aggregate_rows(self.rows_max));
        }
        let sort = self.final_sort();
        (sort.offset, sort.count) = (offset, Some(count));
        Ok(())
    }

    fn end_segment(&mut self, barrier: Barrier) {
        self.segments.push(Segment {
            steps: mem::take(&mut self.steps),
            barrier,
        });
    }

    /// The last SORTBY or LIMIT, if no later step changes the number of rows.
    fn adjacent_sort(&mut self) -> Option<&mut Sort> {
        let only_applies = self
            .steps
            .iter()
            .all(|step| matches!(step, RowStep::Apply(..)));
        match &mut self.segments.last_mut()?.barrier {
            Barrier::Sort(sort) if only_applies => Some(sort),
            _ => None,
        }
    }

    fn final_sort(&mut self) -> &mut Sort {
        if self.adjacent_sort().is_none() {
            self.end_segment(Barrier::Sort(Sort::default()));
        }
        self.adjacent_sort().expect("a sort ends the last segment")
    }

    fn end_pipeline(&mut self, default_rows: Option<usize>) {
        let default_rows = match self.segments.last().map(|segment| &segment.barrier) {
            Some(Barrier::Sort(sort)) if sort.count.is_some() || !sort.keys.is_empty() => {
                sort.count.is_none().then_some(SORTED_ROWS_DEFAULT)
            }
            _ => default_rows,
        };
        let rows_max = self.rows_max;
        let sort = self.final_sort();
        sort.count = Some(
            sort.count
                .or(default_rows)
                .unwrap_or(rows_max)
                .min(rows_max),
        );
        if !self.steps.is_empty() {
            self.end_segment(Barrier::Sort(Sort::default()));
        }
    }

    /// Checks the property names, and completes the plan.
    pub fn finish(mut self, environment: Environment<'_>) -> Result<Plan, ErrorReply> {
        self.end_pipeline(environment.default_rows);
        resolve(
            self.inputs.as_mut().unwrap_or(&mut self.scope),
            &environment,
        )?;
        let mut outputs: Vec<_> = self.scope.columns.iter().cloned().enumerate().collect();
        outputs.retain(|(_, column)| column.source != Source::MatchedTerms);
        let yields_key = environment.yielded.iter().any(|(name, _)| *name == KEY);
        outputs.cold_sort_by_key(|(_, column)| match column.source {
            Source::Score | Source::Distance(_) => 0,
            Source::Key if yields_key => 0,
            Source::Fused(_) if yields_key && *column.name == *SCORE => 1,
            Source::Fused(_) if yields_key => 2,
            Source::AllFields => 4,
            _ => 3,
        });
        let mut plan = Plan {
            inputs: self.inputs.unwrap_or(self.scope).columns,
            segments: self.segments,
            outputs,
            matches_max: usize::MAX,
            normalized: None,
            memory: environment.memory,
        };
        if environment.normalizes_scores {
            plan.normalized = plan.inputs.iter().position(|it| it.source == Source::Score);
        }
        if let Some(column) = plan.normalized {
            plan.inputs[column].is_used = true;
        }
        // No step may run before the nearest documents, or the greatest score, of all shards are known.
        if let Some((k, source)) = environment.nearest {
            plan.matches_max = k;
            plan.segments
                .insert(0, Sort::best(plan.inputs.len(), false, k).into());
            plan.inputs.push(Column {
                name: Box::default(),
                source,
                is_used: true,
            });
        } else if plan.normalized.is_some() {
            plan.segments.insert(0, Sort::default().into());
        }
        Ok(plan)
    }
}

/// Gives each input column its final source.
fn resolve(inputs: &mut Scope, environment: &Environment<'_>) -> Result<(), ErrorReply> {
    for (name, source) in &environment.yielded {
        inputs.load(name, source.clone())?;
    }
    let loads_all = inputs.find(ALL_FIELDS).is_some();
    let built_in = [(KEY, Source::Key), (MATCHED_TERMS, Source::MatchedTerms)];
    let special = [&environment.yielded[..], &environment.available, &built_in].concat();
    for column in &mut inputs.columns {
        let (Source::Attribute(name) | Source::Loaded(name)) = &column.source else {
            continue;
        };
        if let Some((_, source)) = special.iter().find(|(known, _)| **known == **name) {
            column.source = source.clone();
        } else if loads_all {
            column.source = Source::Loaded(name.clone());
        } else if matches!(column.source, Source::Attribute(_)) && !(environment.is_attribute)(name)
        {
            return Err(error_texts::property_unknown(name));
        }
    }
    Ok(())
}
