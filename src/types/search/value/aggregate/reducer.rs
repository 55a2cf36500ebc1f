//! Reducers, and the state of one reducer in one group.
//!
//! A state is a few numbers, or the first entries of an ordered map. Maps are merged and finished one entry at a time.
//!
//! | Reducer | Order of entries | Entries kept |
//! |---|---|---|
//! | COUNT_DISTINCT, TOLIST, QUANTILE | value | all |
//! | COUNT_DISTINCTISH | hash of the value | 1,024: a k-minimum-values sketch |
//! | RANDOM_SAMPLE | hash of the row's position | the sample size |
//! | FIRST_VALUE, COLLECT | sort keys, then position | 1, or the limit |

use std::collections::{BTreeMap, BTreeSet};

use super::exact_sum::ExactSum;
use super::memory::Reservation;
use super::order::{Position, Row, SortKey, encoded};
use super::plan::Sort;
use crate::value::Value;
use slotwise_foundation::base::murmur::hash64;
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::resp::ErrorReply;

/// Gives a standard error of about 3 %.
const SKETCH_HASHES: usize = 1024;
/// The capacity of a node of std's B-tree. Nodes are at least half full, except for the root.
const NODE_ENTRIES: usize = 11;
const ENTRY_BYTES: usize = size_of::<(Position, Entry)>();

#[derive(Debug)]
pub(super) struct Reducer {
    pub function: Function,
    pub column: Option<usize>,
}

#[derive(Debug)]
pub(super) enum Function {
    Count,
    Statistic(Statistic),
    CountDistinct,
    EstimateDistinct,
    ToList,
    Quantile(f64),
    First(Vec<SortKey>),
    Sample { size: usize, seed: u64 },
    Collect(Collect),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Statistic {
    Sum,
    Mean,
    Deviation,
    Min,
    Max,
}

#[derive(Debug)]
pub(super) struct Collect {
    /// Names and columns.
    pub fields: Vec<(Value, usize)>,
    pub is_distinct: bool,
    pub sort: Sort,
}

#[derive(Clone, Debug)]
struct Entry {
    value: Value,
    occurrences: u64,
}

wire_struct!(Entry { value, occurrences });

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    count: u64,
    extreme: Option<f64>,
    sum: ExactSum,
    squares: ExactSum,
    entries: BTreeMap<Position, Entry>,
}

wire_struct!(State {
    count,
    extreme,
    sum,
    squares,
    entries
});

/// What has been taken from a state that is being finished.
#[derive(Default)]
pub(super) struct Progress {
    taken: u64,
    values: Vec<Value>,
    seen: BTreeSet<Position>,
}

impl Reducer {
    pub fn add(
        &self,
        state: &mut State,
        row: &Row,
        memory: &mut Reservation,
    ) -> Result<(), ErrorReply> {
        let value = self
            .column
            .map_or(&Value::Null, |column| &row.values[column]);
        let mut numbers = value.elements().iter().filter_map(Value::to_number);
        let mut keep = |position, value| {
            self.keep(
                state,
                position,
                Entry {
                    value,
                    occurrences: 1,
                },
                memory,
            )
        };
        match &self.function {
            Function::Count => state.count += 1,
            Function::Statistic(statistic) => {
                numbers.for_each(|number| statistic.add(state, number))
            }
            Function::Collect(collect) => {
                keep(row.position_by(&collect.sort.keys), collect.project(row))?
            }
            Function::First(keys) => keep(row.position_by(keys), value.clone())?,
            _ if value.is_null() => {}
            Function::CountDistinct => keep(encoded(value), Value::Null)?,
            Function::EstimateDistinct => {
                let hash = hash64(&encoded(value), 0);
                keep(
                    Position::from(&hash.to_be_bytes()),
                    Value::Number(hash as f64 / u64::MAX as f64),
                )?;
            }
            Function::ToList => value
                .elements()
                .iter()
                .try_for_each(|it| keep(encoded(it), it.clone()))?,
            Function::Quantile(_) => {
                numbers.try_for_each(|it| keep(encoded(&Value::Number(it)), Value::Number(it)))?
            }
            Function::Sample { seed, .. } => {
                keep(
                    Position::from(&hash64(&row.position, *seed).to_be_bytes()),
                    value.clone(),
                )?;
            }
        }
        Ok(())
    }

    fn capacity(&self) -> usize {
        match &self.function {
            Function::EstimateDistinct => SKETCH_HASHES,
            Function::First(_) => 1,
            Function::Sample { size, .. } => *size,
            Function::Collect(collect) if !collect.is_distinct => collect.sort.capacity(),
            _ => usize::MAX,
        }
    }

    fn keep(
        &self,
        state: &mut State,
        position: Position,
        entry: Entry,
        memory: &mut Reservation,
    ) -> Result<(), ErrorReply> {
        let bytes =
            |position: &Position, entry: &Entry| ENTRY_BYTES + position.len() + entry.value.bytes();
        let entries = &mut state.entries;
        state.count += entry.occurrences;
        let is_full = entries.len() == self.capacity();
        if is_full
            && entries
                .last_key_value()
                .is_none_or(|(last, _)| position >= *last)
        {
            return Ok(());
        }
        if let Some(known) = entries.get_mut(&position) {
            known.occurrences += entry.occurrences;
            return Ok(());
        }
        let root_bytes = if entries.is_empty() {
            NODE_ENTRIES * ENTRY_BYTES
        } else {
            0
        };
        memory.grow(root_bytes + bytes(&position, &entry))?;
        entries.insert(position, entry);
        if is_full && let Some((position, entry)) = entries.pop_last() {
            memory.shrink(bytes(&position, &entry));
        }
        Ok(())
    }

    /// Moves a part of `other` into `state`; true if it was the last.
    pub fn merge_step(
        &self,
        state: &mut State,
        other: &mut State,
        memory: &mut Reservation,
    ) -> Result<bool, ErrorReply> {
        if let Some((position, entry)) = other.entries.pop_first() {
            self.keep(state, position, entry, memory)?;
            return Ok(other.entries.is_empty());
        }
        state.count += other.count;
        other.sum.parts().for_each(|part| state.sum.add(part));
        other
            .squares
            .parts()
            .for_each(|part| state.squares.add(part));
        if let (Function::Statistic(statistic), Some(extreme)) = (&self.function, other.extreme) {
            statistic.add(state, extreme);
        }
        Ok(true)
    }

    /// Consumes a part of `state`, and returns the result after the last.
    pub fn finish_step(&self, state: &mut State, progress: &mut Progress) -> Option<Value> {
        let Some((_, Entry { value, occurrences })) = state.entries.pop_first() else {
            return progress
                .seen
                .pop_first()
                .is_none()
                .then(|| self.result(state, std::mem::take(progress)));
        };
        let (weight, is_wanted) = match &self.function {
            Function::CountDistinct => (1, false),
            Function::EstimateDistinct => (1, state.entries.is_empty()),
            Function::Quantile(fraction) => {
                let is_reached =
                    (progress.taken + occurrences) as f64 >= fraction * state.count as f64;
                (occurrences, is_reached && progress.values.is_empty())
            }
            Function::Collect(collect)
                if collect.is_distinct && !progress.seen.insert(encoded(&value)) =>
            {
                (0, false)
            }
            Function::Collect(Collect { sort, .. }) => (
                1,
                (sort.offset..sort.capacity()).contains(&(progress.taken as usize)),
            ),
            _ => (1, true),
        };
        progress.taken += weight;
        progress.values.extend(is_wanted.then_some(value));
        None
    }

    fn result(
        &self,
        state: &State,
        Progress {
            taken, mut values, ..
        }: Progress,
    ) -> Value {
        match (&self.function, &values[..]) {
            (Function::Count, _) => Value::Number(state.count as f64),
            (Function::Statistic(statistic), _) => Value::Number(statistic.result(state)),
            (Function::EstimateDistinct, [Value::Number(last_hash)])
                if taken == SKETCH_HASHES as u64 =>
            {
                Value::Number(((taken - 1) as f64 / last_hash).round())
            }
            (Function::CountDistinct | Function::EstimateDistinct, _) => {
                Value::Number(taken as f64)
            }
            (Function::Quantile(_) | Function::First(_), _) => {
                values.pop().unwrap_or(Value::Number(f64::NAN))
            }
            (Function::ToList | Function::Sample { .. } | Function::Collect(_), _) => {
                Value::List(values.into())
            }
        }
    }
}

impl Statistic {
    fn add(self, state: &mut State, number: f64) {
        state.count += 1;
        match self {
            Statistic::Min => state.extreme = Some(number.min(state.extreme.unwrap_or(number))),
            Statistic::Max => state.extreme = Some(number.max(state.extreme.unwrap_or(number))),
            Statistic::Sum | Statistic::Mean => state.sum.add(number),
            Statistic::Deviation => {
                state.sum.add(number);
                state.squares.add_product(number, number);
            }
        }
    }

    fn result(self, state: &State) -> f64 {
        let count = state.count as f64;
        match self {
            Statistic::Min => state.extreme.unwrap_or(f64::INFINITY),
            Statistic::Max => state.extreme.unwrap_or(f64::NEG_INFINITY),
            Statistic::Sum if state.count == 0 => f64::NAN,
            Statistic::Sum => state.sum.rounded(),
            Statistic::Mean => state.sum.rounded() / count,
            Statistic::Deviation if state.count < 2 => 0.0,
            Statistic::Deviation => {
                // n * sum(x^2) - sum(x)^2 cancels badly unless it is computed exactly.
                let mut spread = ExactSum::default();
                state
                    .squares
                    .parts()
                    .for_each(|part| spread.add_product(count, part));
                for part in state.sum.parts() {
                    state
                        .sum
                        .parts()
                        .for_each(|other| spread.add_product(-part, other));
                }
                (spread.rounded().abs() / (count * (count - 1.0))).sqrt()
            }
        }
    }
}

impl Collect {
    fn project(&self, row: &Row) -> Value {
        let mut map = Vec::new();
        let is_listed = |name: &Value| self.fields.iter().any(|(listed, _)| listed == name);
        for (name, column) in &self.fields {
            match &row.values[*column] {
                Value::Null => {}
                Value::Map(all) => map.extend(
                    all.chunks(2)
                        .filter(|pair| !is_listed(&pair[0]))
                        .flatten()
                        .cloned(),
                ),
                value => map.extend([name.clone(), value.clone()]),
            }
        }
        Value::Map(map.into())
    }
}
