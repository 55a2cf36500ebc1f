//! Runs one segment of a pipeline: APPLY and FILTER on each row, and then a sort or a grouping.
//!
//! Rows and groups are kept in B-trees, so no operation has to sort, rehash or free all of them at once.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::mem;
use std::sync::Arc;

use smallvec::SmallVec;

use super::memory::Reservation;
use super::order::{Position, Row, encode, key_position};
use super::plan::{Barrier, Grouping, Plan, RowStep, Sort};
use super::reducer::{Progress, State};
use crate::error_texts;
use crate::value::{Value, total_bytes};
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::resp::ErrorReply;

/// Limits of the work for one row, which cannot yield.
const ROW_BYTES_MAX: usize = 64 << 20;
const ROW_UPDATES_MAX: usize = 100_000;

#[derive(Debug)]
struct Group {
    /// The key, followed by the results of the finished reducers.
    values: Vec<Value>,
    states: Vec<State>,
}

wire_struct!(Group { values, states });

/// The rows or groups of one shard, as plain data.
#[derive(Debug, Default)]
pub struct Partial {
    rows: BTreeMap<Position, Vec<Value>>,
    groups: BTreeMap<Position, Group>,
    /// Rows that passed the filters.
    passed: usize,
    score_max: f64,
    bytes: usize,
}

wire_struct!(Partial { rows, groups, passed, score_max, bytes } if Partial::is_uniform);

/// A segment and what it has collected.
pub struct Stage {
    pub(super) plan: Arc<Plan>,
    pub(super) segment: usize,
    collected: Partial,
    memory: Reservation,
    /// The allocation of a row that was not kept.
    spare: Vec<Value>,
    skipped: usize,
    progress: Progress,
}

/// The size of a row in a half-full B-tree.
pub(super) fn row_bytes(position: &[u8], values: &[Value]) -> usize {
    2 * size_of::<Row>() + position.len() + total_bytes(values)
}

impl Stage {
    /// The first segment, which each shard runs.
    pub fn new(plan: Arc<Plan>) -> Stage {
        Stage::of_segment(plan, 0)
    }

    pub(super) fn of_segment(plan: Arc<Plan>, segment: usize) -> Stage {
        Stage {
            memory: Reservation::new(plan.memory),
            plan,
            segment,
            collected: Partial::default(),
            spare: Vec::new(),
            skipped: 0,
            progress: Progress::default(),
        }
    }

    /// Continues with the result of a shard.
    pub(super) fn resume(plan: Arc<Plan>, partial: Partial) -> Stage {
        let mut stage = Stage::new(plan);
        stage.memory.adopt(partial.bytes);
        stage.collected = partial;
        stage
    }

    /// The estimated size of what has been collected.
    pub fn bytes(&self) -> usize {
        self.memory.bytes()
    }

    /// Adds a matching document. `load` gets an index into [`Plan::sources`].
    pub fn add_document(
        &mut self,
        key: &[u8],
        load: &dyn Fn(usize) -> Value,
    ) -> Result<(), ErrorReply> {
        let mut values = mem::take(&mut self.spare);
        values.clear();
        values.reserve_exact(self.plan.inputs.len());
        values.resize(self.plan.inputs.len(), Value::Null);
        load_columns(&self.plan, true, &mut values, load)?;
        if let Some(score) = self
            .plan
            .normalized
            .and_then(|column| values[column].to_number())
        {
            self.collected.score_max = score.max(self.collected.score_max);
        }
        self.add(
            Row {
                position: key_position(key),
                values,
            },
            Some(load),
        )
    }

    /// Adds a row from [`Plan::compute_row`].
    pub fn add_computed(&mut self, key: &[u8], mut values: Vec<Value>) -> Result<(), ErrorReply> {
        let Barrier::Sort(sort) = &self.plan.segments[0].barrier else {
            unreachable!("only a leading sort gets computed rows");
        };
        // A row from another node may have any length.
        values.resize(self.plan.inputs.len(), Value::Null);
        let row = Row {
            position: key_position(key),
            values,
        };
        let position = row.position_by(&sort.keys);
        (self.collected).insert(sort, position, row.values, &mut self.memory)
    }

    pub(super) fn add(
        &mut self,
        mut row: Row,
        load: Option<&dyn Fn(usize) -> Value>,
    ) -> Result<(), ErrorReply> {
        let segment = &self.plan.segments[self.segment];
        if run_steps(&segment.steps, &mut row.values)? {
            self.collected.passed += 1;
            match &segment.barrier {
                Barrier::Group(grouping) => {
                    self.collected.group(grouping, &row, &mut self.memory)?
                }
                Barrier::Sort(sort) => {
                    let position = row.position_by(&sort.keys);
                    if self.collected.admits(sort, &position) {
                        if let Some(load) = load {
                            load_columns(&self.plan, false, &mut row.values, load)?;
                        }
                        return self
                            .collected
                            .insert(sort, position, row.values, &mut self.memory);
                    }
                }
            }
        }
        self.spare = row.values;
        Ok(())
    }

    /// Takes the shard's result.
    pub fn take_partial(&mut self) -> Partial {
        self.collected.bytes =
            mem::replace(&mut self.memory, Reservation::new(self.plan.memory)).bytes();
        mem::take(&mut self.collected)
    }

    /// Takes the rows, which must be those of a [`Plan::leading_sort`] after its offset, as the result for `total` matches.
    pub(super) fn take_page(&mut self, total: usize) -> Stage {
        let mut page = mem::replace(self, Stage::new(self.plan.clone()));
        page.collected.passed = total;
        if let Barrier::Sort(sort) = &page.plan.segments[0].barrier {
            page.skipped = sort.offset;
        }
        page
    }

    /// Drops the last rows until at most `count` are left.
    pub(super) fn truncate(&mut self, count: usize) {
        while self.collected.rows.len() > count
            && let Some((position, values)) = self.collected.rows.pop_last()
        {
            self.memory.shrink(row_bytes(&position, &values));
        }
    }

    /// Moves one row, or a part of one group, out of `other`; true if nothing was left.
    pub(super) fn merge_step(&mut self, other: &mut Partial) -> Result<bool, ErrorReply> {
        let (collected, memory) = (&mut self.collected, &mut self.memory);
        collected.passed += mem::take(&mut other.passed);
        collected.score_max = other.score_max.max(collected.score_max);
        match &self.plan.segments[self.segment].barrier {
            Barrier::Sort(sort) => {
                let Some((position, values)) = other.rows.pop_first() else {
                    return Ok(true);
                };
                if collected.admits(sort, &position) {
                    collected.insert(sort, position, values, memory)?;
                }
            }
            Barrier::Group(grouping) => {
                let Some(mut entry) = other.groups.first_entry() else {
                    return Ok(true);
                };
                let states = collected.states(
                    grouping,
                    entry.key().clone(),
                    &|| entry.get().values.clone(),
                    memory,
                )?;
                let pending = &mut entry.get_mut().states;
                let Some(last) = pending.len().checked_sub(1) else {
                    entry.remove();
                    return Ok(false);
                };
                if grouping.reducers[last].merge_step(
                    &mut states[last],
                    &mut pending[last],
                    memory,
                )? {
                    pending.pop();
                }
            }
        }
        Ok(false)
    }

    /// Takes the highest score from the rows that are left after the merge of a KNN query. Each shard has also seen candidates that
    /// are not among the nearest of all shards, and so are no matches.
    pub(super) fn find_highest_score(&mut self) {
        if let Some(column) = self.plan.normalized
            && self.segment == 0
            && self.plan.matches_max != usize::MAX
        {
            let rows = self.collected.rows.values();
            let scores = rows.filter_map(|values| values[column].to_number());
            self.collected.score_max = scores.fold(0.0, f64::max);
        }
    }

    /// The total that the reply reports, if this segment determines it. Limits do not change it.
    pub(super) fn total(&self) -> Option<usize> {
        let segment = &self.plan.segments[self.segment];
        let filters = segment
            .steps
            .iter()
            .any(|step| matches!(step, RowStep::Filter(_)));
        match segment.barrier {
            Barrier::Group(_) => Some(self.collected.groups.len()),
            _ if self.segment == 0 => Some(self.collected.passed.min(self.plan.matches_max)),
            _ => filters.then_some(self.collected.passed),
        }
    }

    /// The rows or groups that are left.
    pub(super) fn len(&self) -> usize {
        self.collected.rows.len() + self.collected.groups.len()
    }

    /// Whether the next row precedes the offset of LIMIT.
    pub(super) fn is_skipping(&self) -> bool {
        let barrier = &self.plan.segments[self.segment].barrier;
        self.len() > 0 && matches!(barrier, Barrier::Sort(sort) if self.skipped < sort.offset)
    }

    /// Makes progress toward the next output row, after all input has been added.
    pub(super) fn drain_step(&mut self) -> Option<Row> {
        if let Barrier::Group(grouping) = &self.plan.segments[self.segment].barrier {
            let mut entry = self.collected.groups.first_entry()?;
            let group = entry.get_mut();
            let next = group.values.len() - grouping.keys.len();
            if let Some(reducer) = grouping.reducers.get(next) {
                group
                    .values
                    .extend(reducer.finish_step(&mut group.states[next], &mut self.progress));
                return None;
            }
            let (position, Group { values, .. }) = entry.remove_entry();
            self.memory.shrink(self.memory.bytes() / (self.len() + 1));
            return Some(Row { position, values });
        }
        let is_skipped = self.is_skipping();
        let (position, mut values) = self.collected.rows.pop_first()?;
        self.memory.shrink(row_bytes(&position, &values));
        self.skipped += usize::from(is_skipped);
        // Only the first segment has a maximum.
        if let Some(column) = self
            .plan
            .normalized
            .filter(|_| self.collected.score_max > 0.0)
            && let Value::Number(score) = &mut values[column]
        {
            *score /= self.collected.score_max;
        }
        (!is_skipped).then_some(Row { position, values })
    }
}

impl Plan {
    /// Runs the steps before a [`Plan::leading_sort`] on the input columns of one document.
    pub fn compute_row(&self, values: &mut Vec<Value>) -> Result<(), ErrorReply> {
        for is_used in [true, false] {
            let columns = self.inputs.iter().zip(values.iter());
            let loaded = columns.filter(|(column, _)| column.is_used == is_used);
            charge_row(&mut 0, loaded.map(|(_, value)| value.bytes()).sum())?;
        }
        let passes = run_steps(&self.segments[0].steps, values)?;
        assert!(passes, "no filter precedes a leading sort");
        Ok(())
    }

    /// Runs every APPLY and FILTER of a plan without GROUPBY on the input columns of one document. False if a filter rejects it.
    pub fn repeat_steps(&self, values: &mut Vec<Value>) -> Result<bool, ErrorReply> {
        for segment in &self.segments {
            if !run_steps(&segment.steps, values)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn charge_row(total: &mut usize, bytes: usize) -> Result<(), ErrorReply> {
    *total += bytes;
    if *total > ROW_BYTES_MAX {
        return Err(error_texts::aggregate_limit(
            "bytes processed for one row",
            ROW_BYTES_MAX,
        ));
    }
    Ok(())
}

fn load_columns(
    plan: &Plan,
    used: bool,
    values: &mut [Value],
    load: &dyn Fn(usize) -> Value,
) -> Result<(), ErrorReply> {
    let mut bytes = 0;
    for (number, column) in plan.inputs.iter().enumerate() {
        if column.is_used == used {
            values[number] = load(number);
            charge_row(&mut bytes, values[number].bytes())?;
        }
    }
    Ok(())
}

/// False if a filter rejects the row.
#[inline(always)]
fn run_steps(steps: &[RowStep], values: &mut Vec<Value>) -> Result<bool, ErrorReply> {
    let mut total = 0;
    for step in steps {
        let (RowStep::Apply(formula, _) | RowStep::Filter(formula)) = step;
        let (value, bytes) = formula
            .expression
            .evaluate(&|field| values[formula.columns[field]].clone())?;
        charge_row(&mut total, bytes + value.bytes())?;
        match step {
            RowStep::Apply(_, column) if *column == values.len() => values.push(value),
            RowStep::Apply(_, column) => values[*column] = value,
            RowStep::Filter(_) if value.is_true() => {}
            RowStep::Filter(_) => return Ok(false),
        }
    }
    Ok(true)
}

impl slotwise_foundation::base::wire::Measured for Partial {
    fn bytes(&self) -> usize {
        Partial::bytes(self)
    }
}

impl Partial {
    /// The number of values and of reducers in each row or group.
    fn shapes(&self) -> impl Iterator<Item = (usize, Option<usize>)> {
        let groups = self
            .groups
            .values()
            .map(|it| (it.values.len(), Some(it.states.len())));
        self.rows.values().map(|it| (it.len(), None)).chain(groups)
    }

    fn is_uniform(&self) -> bool {
        let first = self.shapes().next();
        self.shapes().all(|shape| Some(shape) == first)
    }

    /// Whether it can be a result of this plan. One from another node must be checked before it is merged.
    pub fn fits(&self, plan: &Plan) -> bool {
        let expected = match &plan.segments[0].barrier {
            Barrier::Group(grouping) => (grouping.keys.len(), Some(grouping.reducers.len())),
            Barrier::Sort(_) => (plan.inputs.len(), None),
        };
        self.shapes().next().is_none_or(|shape| shape == expected)
    }

    /// Its estimated size when the shard finished.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn admits(&self, sort: &Sort, position: &Position) -> bool {
        self.rows.len() < sort.capacity()
            || self
                .rows
                .last_key_value()
                .is_some_and(|(last, _)| position < last)
    }

    fn insert(
        &mut self,
        sort: &Sort,
        position: Position,
        values: Vec<Value>,
        memory: &mut Reservation,
    ) -> Result<(), ErrorReply> {
        memory.grow(row_bytes(&position, &values))?;
        self.rows.insert(position, values);
        if self.rows.len() > sort.capacity()
            && let Some((position, values)) = self.rows.pop_last()
        {
            memory.shrink(row_bytes(&position, &values));
        }
        Ok(())
    }

    /// A row with lists in its key joins one group for each combination of their elements.
    fn group(
        &mut self,
        grouping: &Grouping,
        row: &Row,
        memory: &mut Reservation,
    ) -> Result<(), ErrorReply> {
        let elements = |column: &usize| match row.values[*column].elements() {
            [] => &[Value::Null],
            elements => elements,
        };
        let lists: SmallVec<&[Value], 4> = grouping.keys.iter().map(elements).collect();
        let combinations = lists
            .iter()
            .map(|list| list.len())
            .fold(1, usize::saturating_mul);
        let inputs = grouping
            .reducers
            .iter()
            .map(|it| it.column.as_ref().map_or(1, |it| elements(it).len()));
        if combinations.saturating_mul(inputs.sum::<usize>().max(1)) > ROW_UPDATES_MAX {
            return Err(error_texts::aggregate_limit(
                "group updates for one row",
                ROW_UPDATES_MAX,
            ));
        }
        if combinations > 1 {
            let scalars = row.values.iter().filter(|it| !matches!(it, Value::List(_)));
            charge_row(
                &mut 0,
                combinations * scalars.map(Value::bytes).sum::<usize>(),
            )?;
        }
        for mut combination in 0..combinations {
            let mut position = Position::new();
            let mut key = SmallVec::<&Value, 4>::new();
            for list in &lists {
                let element = &list[combination % list.len()];
                combination /= list.len();
                encode(element, &mut position);
                key.push(element);
            }
            let states = self.states(
                grouping,
                position,
                &|| key.iter().copied().cloned().collect(),
                memory,
            )?;
            for (reducer, state) in grouping.reducers.iter().zip(states) {
                reducer.add(state, row, memory)?;
            }
        }
        Ok(())
    }

    /// Finds or creates a group.
    fn states(
        &mut self,
        grouping: &Grouping,
        position: Position,
        key: &dyn Fn() -> Vec<Value>,
        memory: &mut Reservation,
    ) -> Result<&mut [State], ErrorReply> {
        let is_full = self.groups.len() >= grouping.groups_max;
        let group = match self.groups.entry(position) {
            Entry::Vacant(_) if is_full => {
                return Err(error_texts::aggregate_limit(
                    "groups (MAX_AGGREGATE_GROUPS)",
                    grouping.groups_max,
                ));
            }
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let (values, states) = (key(), vec![State::default(); grouping.reducers.len()]);
                memory.grow(row_bytes(entry.key(), &values) + size_of_val(&states[..]))?;
                entry.insert(Group { values, states })
            }
        };
        Ok(&mut group.states)
    }
}
