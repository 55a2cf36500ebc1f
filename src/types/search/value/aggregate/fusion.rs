//! Combines the text ranking and the vector ranking of FT.HYBRID, and feeds the result into its pipeline.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::explain::Explainer;
use super::memory::Reservation;
use super::merge::{Merge, Results};
use super::order::{Position, Row, encoded, key_position};
use super::plan::{Column, KEY, Plan, SCORE, Sort, Source};
use super::stage::{Stage, row_bytes};
use crate::value::Value;
use slotwise_foundation::resp::ErrorReply;

/// How the two rankings give one score.
#[derive(Clone, Copy, Debug)]
pub enum Combine {
    /// Reciprocal rank fusion with this constant.
    ReciprocalRank(f64),
    /// The weights of the text score and of the similarity.
    Linear([f64; 2]),
}

impl Plan {
    /// A plan for the best `window` documents by a score or a distance. Its rows are this plan's inputs, the key and that number.
    pub fn ranking(&self, by: Source, window: usize, normalizes: bool) -> Plan {
        let mut inputs = self.inputs.clone();
        for column in &mut inputs {
            column.is_used = false;
            if column.source == Source::Explanation && by != Source::Score {
                column.source = Source::Computed;
            }
        }
        let sort = Sort::best(inputs.len() + 1, by == Source::Score, window);
        inputs.push(Column {
            name: KEY.into(),
            source: Source::Key,
            is_used: false,
        });
        inputs.push(Column {
            name: SCORE.into(),
            source: by,
            is_used: true,
        });
        Plan {
            segments: vec![sort.into()],
            outputs: inputs
                .iter()
                .cloned()
                .enumerate()
                .skip(self.inputs.len())
                .collect(),
            matches_max: window,
            normalized: normalizes.then_some(inputs.len() - 1),
            memory: self.memory,
            inputs,
        }
    }
}

struct Candidate {
    values: Vec<Value>,
    /// Indexed by [`Source::Fused`].
    scores: [Option<f64>; 3],
    ranks: [f64; 2],
}

/// An incremental fusion.
pub struct Fusion {
    rankings: [Results; 2],
    ranks: [f64; 2],
    combine: Combine,
    similarity: fn(f64) -> f64,
    explainer: Explainer,
    candidates: BTreeMap<Position, Candidate>,
    memory: Reservation,
    stage: Stage,
}

impl Fusion {
    /// `rankings` are the results of [`Plan::ranking`] for the text and for the vector. `similarity` converts a distance.
    pub fn new(
        plan: Arc<Plan>,
        rankings: [Results; 2],
        combine: Combine,
        similarity: fn(f64) -> f64,
        explainer: Explainer,
    ) -> Fusion {
        Fusion {
            rankings,
            ranks: [0.0; 2],
            combine,
            similarity,
            explainer,
            candidates: BTreeMap::new(),
            memory: Reservation::new(plan.memory),
            stage: Stage::new(plan),
        }
    }

    /// The estimated size of the rows that it holds.
    pub fn bytes(&self) -> usize {
        self.rankings.iter().map(Results::bytes).sum::<usize>()
            + self.memory.bytes()
            + self.stage.bytes()
    }

    /// Does the work of one row, and returns the rest of the pipeline after the last.
    pub fn step(&mut self) -> Result<Option<Merge>, ErrorReply> {
        for side in 0..2 {
            if let Some(row) = self.rankings[side].stage.drain_step() {
                return self.add(side, row.values).map(|()| None);
            }
        }
        let Some((
            key,
            Candidate {
                mut values,
                scores,
                ranks,
            },
        )) = self.candidates.pop_first()
        else {
            return Ok(Some(Merge::new(
                self.stage.plan.clone(),
                vec![self.stage.take_partial()],
            )));
        };
        self.memory.shrink(row_bytes(&key, &values));
        for (value, source) in values.iter_mut().zip(self.stage.plan.sources()) {
            if let Source::Fused(which) = source {
                *value = scores[*which].map_or(Value::Null, Value::Number);
            } else if *source == Source::Explanation {
                *value = self
                    .explainer
                    .explain(self.combine, ranks, scores, std::mem::take(value));
            }
        }
        let mut position = encoded(&Value::Number(-scores[2].unwrap_or(0.0)));
        position.extend_from_slice_copy(&key);
        self.stage
            .add(Row { position, values }, None)
            .map(|()| None)
    }

    fn add(&mut self, side: usize, mut values: Vec<Value>) -> Result<(), ErrorReply> {
        // A vector with NaN elements has no distance.
        let (Some(Value::Number(measure)), Some(Value::Text(key))) = (values.pop(), values.pop())
        else {
            return Ok(());
        };
        let score = if side == 0 {
            measure
        } else {
            (self.similarity)(measure)
        };
        self.ranks[side] += 1.0;
        self.memory.grow(row_bytes(&key, &values))?;
        let candidate = self
            .candidates
            .entry(key_position(&key))
            .or_insert(Candidate {
                values,
                scores: [None; 3],
                ranks: [0.0; 2],
            });
        candidate.ranks[side] = self.ranks[side];
        candidate.scores[side] = Some(score);
        *candidate.scores[2].get_or_insert(0.0) += match self.combine {
            Combine::ReciprocalRank(constant) => 1.0 / (constant + self.ranks[side]),
            Combine::Linear(weights) => weights[side] * score,
        };
        Ok(())
    }
}
