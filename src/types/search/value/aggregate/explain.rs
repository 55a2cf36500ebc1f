//! EXPLAINSCORE in FT.HYBRID. An explanation is a line, or a list of a line and the explanations of its inputs.

use super::fusion::Combine;
use crate::value::Value;
use crate::{Explanation, Scorer};

const SIDES: [&str; 2] = ["text", "vector"];

/// The options of a hybrid search that explanations mention.
pub struct Explainer {
    /// The scorer of the text search.
    pub scorer: Scorer,
    /// The length of each ranking.
    pub window: usize,
    /// The radius of a vector range; `None` for KNN.
    pub radius: Option<f64>,
    /// The range's EPSILON, if it is given.
    pub epsilon: Option<f64>,
}

impl From<Explanation> for Value {
    fn from(explanation: Explanation) -> Value {
        node(
            &explanation.text,
            explanation.children.into_iter().map(Value::from).collect(),
        )
    }
}

fn line(text: &str) -> Value {
    Value::text(text.as_bytes())
}

fn node(text: &str, children: Vec<Value>) -> Value {
    match children.is_empty() {
        true => line(text),
        false => Value::List([line(text), Value::List(children.into())].into()),
    }
}

/// What one ranking adds to a document's score.
struct Contribution {
    /// Its term in the final sum.
    term: String,
    summary: String,
    /// The score that a linear combination weights.
    input: Option<Value>,
}

impl Contribution {
    fn new(combine: Combine, side: usize, rank: f64, score: Option<f64>) -> Contribution {
        let name = SIDES[side];
        let (term, value, input) = match (score, combine) {
            (None, _) => (
                format!("0 [{name}: no match]"),
                "<no match>".to_owned(),
                None,
            ),
            (Some(_), Combine::ReciprocalRank(constant)) => (
                format!("1 / (constant {constant:.2} + rank {rank})"),
                rank.to_string(),
                None,
            ),
            (Some(score), Combine::Linear(weights)) => {
                let term = format!("{:.4} * {score:.4}", weights[side]);
                let value = format!("{term} = {:.4}", weights[side] * score);
                (
                    term,
                    value,
                    Some(line(&format!("normalized {name} score = {score:.4}"))),
                )
            }
        };
        let summary = match combine {
            Combine::ReciprocalRank(_) => format!("{name} rank = {value}"),
            Combine::Linear(_) => format!("{name} contribution = {value}"),
        };
        Contribution {
            term,
            summary,
            input,
        }
    }
}

impl Explainer {
    /// A document's final score and its explanation. `scored` is the explanation of its text score.
    pub(super) fn explain(
        &self,
        combine: Combine,
        ranks: [f64; 2],
        scores: [Option<f64>; 3],
        scored: Value,
    ) -> Value {
        let [text, vector] =
            [0, 1].map(|side| Contribution::new(combine, side, ranks[side], scores[side]));
        let (total, window) = (scores[2].unwrap_or(0.0), self.window);
        let sum = format!("final score: {} + {} = {total}", text.term, vector.term);
        let method = match combine {
            Combine::ReciprocalRank(constant) => {
                format!("RRF: window={window}, constant={constant:.2}")
            }
            Combine::Linear([alpha, beta]) => {
                format!("LINEAR: alpha={alpha:.4}, beta={beta:.4}, window={window}")
            }
        };
        let scorer = format!("Text scorer: {}", Scorer::NAMES[self.scorer as usize].0);
        let scorer =
            scores[0].map(|_| node(&scorer, text.input.into_iter().chain([scored]).collect()));
        let branches = vec![
            node(&text.summary, scorer.into_iter().collect()),
            self.vector_branch(vector, scores[1].is_some()),
        ];
        let tree = node(
            &sum,
            vec![node(&format!("Hybrid score ({method})"), branches)],
        );
        Value::List([Value::Number(total), tree].into())
    }

    fn vector_branch(&self, vector: Contribution, has_matched: bool) -> Value {
        let method = match (self.radius, self.epsilon) {
            (None, _) => "KNN".to_owned(),
            (Some(radius), None) => format!("RANGE: radius={radius:.4}"),
            (Some(radius), Some(epsilon)) => {
                format!("RANGE: radius={radius:.4}, epsilon={epsilon}")
            }
        };
        let range = self
            .radius
            .map(|_| line(&format!("matched within radius = {has_matched}")));
        let lines = [range, Some(line(&vector.summary)), vector.input];
        node(
            &format!("vector branch ({method})"),
            lines.into_iter().flatten().collect(),
        )
    }
}
