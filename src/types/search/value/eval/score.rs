//! The scorers. BM25STD is computed a window at a time; the others, and all explanations, a document at a time.

use super::batch::Scores;
use super::bounds::{RisingFloor, can_prune, write_bounds};
use super::penalty::Penalty;
use super::plan::{Context, Operator, Plan, Term};
use super::prune::{Floor, competitive_groups};
use super::window::{Bitmap, GroupMask, Window};
use crate::index::column::CHUNK;
use crate::index::dictionary::Dictionary;
use crate::text::display;
use crate::{DocId, Scorer};
use slotwise_foundation::base::wire::wire_struct;

/// Redis's scores show that it has this constant in single precision.
const K1: f64 = 1.2f32 as f64;
const B: f64 = 0.75;

/// A node of the reply to EXPLAINSCORE.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Explanation {
    /// The computation at this level.
    pub text: String,
    /// Its inputs.
    pub children: Vec<Explanation>,
}

wire_struct!(Explanation { text, children });

impl Explanation {
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.text.capacity()
            + self.children.iter().map(Self::bytes).sum::<usize>()
    }
}

/// The inverse document frequency of a term that occurs in `matching` of all `documents`.
pub fn idf(scorer: Scorer, documents: u64, matching: u64) -> f64 {
    let (all, matching) = (documents.max(matching) as f64, matching as f64);
    if scorer.is_standard_bm25() {
        (1.0 + (all - matching + 0.5) / (matching + 0.5)).ln()
    } else {
        (1.0 + (all + 1.0) / matching.max(1.0)).log2().floor()
    }
}

#[inline(always)]
pub fn bm25(idf: f64, frequency: f64, length: u32, inverse_average: f64) -> f64 {
    idf * (K1 + 1.0) * frequency
        / (frequency + K1 * (1.0 - B) + K1 * B * inverse_average * f64::from(length))
}

/// The score of one term in one document, without weights.
#[inline(always)]
pub fn occurrence_score(
    scorer: Scorer,
    idf: f64,
    frequency: f64,
    length: u32,
    average_length: f64,
) -> f64 {
    match scorer {
        Scorer::DisMax => frequency,
        Scorer::TfIdf | Scorer::TfIdfDocNorm => frequency * idf,
        Scorer::Bm25 => idf * frequency / (frequency + K1 * (0.5 + 0.5 * average_length)),
        _ => bm25(idf, frequency, length, average_length.recip()),
    }
}

/// The memory for the scores of a window. It only saves allocations, and carries nothing from one window to the next.
pub struct ScoreBuffer {
    scored: Bitmap,
    by_offset: Vec<f64>,
}

impl ScoreBuffer {
    pub const EMPTY: ScoreBuffer = ScoreBuffer {
        scored: Bitmap::EMPTY,
        by_offset: Vec::new(),
    };
}

/// Scores at least the matches of a window that beat `floor`. A slow scorer may end the window early, and then removes the later matches.
///
/// Every score that can be read from the result is written by this call.
pub fn score_window<'a>(
    context: &Context<'_>,
    plan: &Plan<'_>,
    window: &mut Window,
    matches: &mut Bitmap,
    floor: &Floor,
    buffer: &'a mut ScoreBuffer,
) -> Scores<'a> {
    let Context { index, query, .. } = *context;
    let has_own_scores = !index.scores.chunk(window.base).is_empty();
    let constant = plan
        .constant_score()
        .filter(|_| query.scorer.is_standard_bm25() && !has_own_scores && !query.scores_lengths);
    if let Some(sum) = constant {
        return Scores::Uniform(finish_bm25(context, window.base, sum));
    }
    let groups = competitive_groups(context, plan, window, matches, floor);
    if groups == GroupMask::NONE {
        return Scores::Individual {
            scored: &Bitmap::EMPTY,
            by_offset: &[],
        };
    }
    let ScoreBuffer { scored, by_offset } = buffer;
    by_offset.resize(CHUNK.min(index.id_limit() as usize), 0.0);
    if query.scorer.is_standard_bm25() {
        scored.clone_from(matches);
        scored.retain_groups(groups);
        score_with_bm25(context, plan, window, scored, by_offset);
    } else {
        *scored = score_each_document(context, plan, window, matches, floor, by_offset);
    }
    Scores::Individual { scored, by_offset }
}

/// Writes the scores for the scorers other than BM25STD, and returns the matches that have one.
fn score_each_document(
    context: &Context<'_>,
    plan: &Plan<'_>,
    window: &mut Window,
    matches: &mut Bitmap,
    floor: &Floor,
    scores: &mut [f64],
) -> Bitmap {
    let prunes = can_prune(context.query.scorer, floor, matches.len());
    if prunes {
        // Each bound stays in the place of its score until that is computed.
        write_bounds(context, plan, window, matches, scores);
    }
    let mut rising_floor = RisingFloor::new(floor);
    let mut scorer = DocumentScorer::new(context, plan, false);
    let mut scored = Bitmap::EMPTY;
    window.retain(matches, &mut |id| {
        let place = &mut scores[id as usize % CHUNK];
        if prunes && rising_floor.excludes(*place) {
            return (true, 2);
        }
        let score = scorer.score(id);
        if prunes {
            debug_assert!(!score.is_normal() || place.is_nan() || score <= *place);
            rising_floor.record(score);
        }
        *place = score;
        scored.insert_if(id, true);
        (true, std::mem::take(&mut scorer.cost))
    });
    scored
}

/// Writes the score of each wanted document, for BM25STD and its variants.
fn score_with_bm25(
    context: &Context<'_>,
    plan: &Plan<'_>,
    window: &mut Window,
    wanted: &Bitmap,
    scores: &mut [f64],
) {
    if wanted.len() > CHUNK / 128 {
        // `fill` is not inlined, and would not become a memset.
        scores.iter_mut().for_each(|score| *score = 0.0);
    } else {
        wanted
            .ids(0)
            .for_each(|offset| scores[offset as usize] = 0.0);
    }
    plan.add_bm25(context, window, wanted, 1.0, scores);
    if context.has_document_scores(window) || context.query.scorer == Scorer::Bm25StdTanh {
        for id in wanted.ids(window.base) {
            scores[id as usize % CHUNK] = finish_bm25(context, id, scores[id as usize % CHUNK]);
            window.cost += 15;
        }
    }
}

fn finish_bm25(context: &Context<'_>, id: DocId, sum: f64) -> f64 {
    let score = sum * context.index.scores.get(id);
    if context.query.scorer == Scorer::Bm25StdTanh {
        (score / context.query.tanh_factor).tanh()
    } else {
        score
    }
}

impl Plan<'_> {
    /// The BM25STD score, if it is the same for all matches.
    pub fn constant_score(&self) -> Option<f64> {
        let sum = || {
            self.children
                .iter()
                .try_fold(0.0, |sum, child| Some(sum + child.constant_score()?))
        };
        match self.operator {
            Operator::Words(_) | Operator::Tags(_, Some(_)) => None,
            Operator::All => Some(self.weight),
            Operator::And { .. } => Some(self.weight * sum()?),
            Operator::Or | Operator::Optional => sum().filter(|&sum| sum == 0.0),
            _ => Some(0.0),
        }
    }

    /// Adds this clause's score for its matches among `wanted`.
    fn add_bm25(
        &self,
        context: &Context<'_>,
        window: &mut Window,
        wanted: &Bitmap,
        weight: f64,
        scores: &mut [f64],
    ) {
        let (mut wanted, weight) = (wanted.clone(), weight * self.weight);
        wanted.combine(&self.matches, |a, b| a & b);
        match &self.operator {
            _ if wanted.is_empty() => {}
            Operator::Words(terms) | Operator::Tags(terms, Some(_))
                if terms.iter().any(|it| it.is_alternative) =>
            {
                let is_text = matches!(self.operator, Operator::Words(_));
                for pattern in terms.chunk_by(|_, next| next.is_alternative) {
                    add_first_terms(pattern, is_text, context, window, &wanted, weight, scores);
                }
            }
            Operator::All if context.query.scores_lengths => {
                add_to_each(weight, context, window, &wanted, scores)
            }
            Operator::Words(terms) => add_terms(terms, context, window, &wanted, weight, scores),
            Operator::Tags(tags, Some(_)) => {
                add_tags(tags, context, window, &wanted, weight, scores)
            }
            Operator::All => wanted
                .ids(0)
                .for_each(|offset| scores[offset as usize] += weight),
            _ => self
                .children
                .iter()
                .for_each(|child| child.add_bm25(context, window, &wanted, weight, scores)),
        }
    }
}

fn add_terms(
    terms: &[Term<'_>],
    context: &Context<'_>,
    window: &mut Window,
    wanted: &Bitmap,
    weight: f64,
    scores: &mut [f64],
) {
    let (text, count) = (&context.index.text, wanted.len());
    let (lengths, inverse_average) = (
        text.lengths.chunk(window.base),
        context.statistics.average_length().recip(),
    );
    window.cost += 4 * count;
    for term in terms {
        let (idf, fields) = (weight * term.weight * term.idf, term.fields);
        term.each_posting(
            window,
            wanted,
            count,
            #[inline(always)]
            |id, payload| {
                if wanted.contains(id) {
                    let (usage, offset) = (text.usage(term.id, id, payload), id as usize % CHUNK);
                    if usage.fields & fields != 0 {
                        scores[offset] +=
                            bm25(idf, usage.frequency, lengths[offset], inverse_average);
                    }
                }
            },
        );
    }
}

/// Adds the score of the first of `terms` that each document has.
fn add_first_terms(
    terms: &[Term<'_>],
    is_text: bool,
    context: &Context<'_>,
    window: &mut Window,
    wanted: &Bitmap,
    weight: f64,
    scores: &mut [f64],
) {
    let (text, count, mut scored) = (&context.index.text, wanted.len(), Bitmap::EMPTY);
    let (lengths, inverse_average) = (
        text.lengths.chunk(window.base),
        context.statistics.average_length().recip(),
    );
    window.cost += 4 * count;
    for term in terms {
        term.each_posting(window, wanted, count, |id, payload| {
            if wanted.contains(id)
                && !scored.contains(id)
                && let Some(frequency) = term.frequency(context, is_text, id, payload)
            {
                let offset = id as usize % CHUNK;
                let length = lengths.get(offset).copied().unwrap_or(0);
                scores[offset] += bm25(weight * term.idf, frequency, length, inverse_average);
                scored.insert_if(id, true);
            }
        });
    }
}

impl Term<'_> {
    /// The frequency of a posting; `None` if it is only in other fields.
    #[inline(always)]
    pub fn frequency(
        &self,
        context: &Context<'_>,
        is_text: bool,
        id: DocId,
        payload: u16,
    ) -> Option<f64> {
        if !is_text {
            return Some(1.0);
        }
        let usage = context.index.text.usage(self.id, id, payload);
        (usage.fields & self.fields != 0).then_some(usage.frequency)
    }
}

/// Adds the score of a term that all wanted documents have once.
fn add_to_each(
    idf: f64,
    context: &Context<'_>,
    window: &mut Window,
    wanted: &Bitmap,
    scores: &mut [f64],
) {
    let lengths = context.index.text.lengths.chunk(window.base);
    let inverse_average = context.statistics.average_length().recip();
    window.cost += 4 * wanted.len();
    wanted.ids(0).for_each(|offset| {
        let length = lengths.get(offset as usize).copied().unwrap_or(0);
        scores[offset as usize] += bm25(idf, 1.0, length, inverse_average);
    });
}

/// A tag scores like a word that occurs once.
fn add_tags(
    tags: &[Term<'_>],
    context: &Context<'_>,
    window: &mut Window,
    wanted: &Bitmap,
    weight: f64,
    scores: &mut [f64],
) {
    if let [tag] = tags {
        return add_to_each(weight * tag.idf, context, window, wanted, scores);
    }
    let (lengths, count) = (context.index.text.lengths.chunk(window.base), wanted.len());
    let inverse_average = context.statistics.average_length().recip();
    window.cost += 4 * count;
    for tag in tags {
        let mut add = |id| {
            let offset = id as usize % CHUNK;
            let length = lengths.get(offset).copied().unwrap_or(0);
            scores[offset] += bm25(weight * tag.idf, 1.0, length, inverse_average);
        };
        tag.each_posting(window, wanted, count, |id, _| {
            if wanted.contains(id) {
                add(id);
            }
        });
    }
}

/// Explains the score of a match in the current window.
pub fn explain(context: &Context<'_>, plan: &Plan<'_>, id: DocId) -> Option<Explanation> {
    context.position_work.begin_window();
    let mut scorer = DocumentScorer::new(context, plan, true);
    scorer.score(id);
    scorer.explanations.pop()
}

struct DocumentScorer<'a> {
    context: &'a Context<'a>,
    plan: &'a Plan<'a>,
    penalty: Penalty<'a>,
    explains: bool,
    /// A stack of the explanations that have no parent yet.
    explanations: Vec<Explanation>,
    cost: usize,
}

impl<'a> DocumentScorer<'a> {
    fn new(context: &'a Context<'a>, plan: &'a Plan<'a>, explains: bool) -> Self {
        DocumentScorer {
            context,
            plan,
            penalty: Penalty::new(context, plan),
            explains,
            explanations: Vec::new(),
            cost: 0,
        }
    }

    /// Adds an explanation, whose children are those from `first` on.
    fn note(&mut self, first: usize, text: std::fmt::Arguments<'_>) {
        if self.explains {
            let children = self.explanations.split_off(first);
            self.explanations.push(Explanation {
                text: text.to_string(),
                children,
            });
        }
    }

    fn score(&mut self, id: DocId) -> f64 {
        let (text, own) = (&self.context.index.text, *self.context.index.scores.get(id));
        self.cost += 20;
        match self.context.query.scorer {
            Scorer::Hamming => self.hamming(id),
            Scorer::DisMax => self.clause(self.plan, id),
            Scorer::TfIdf => self.tf_idf(id, own, text.max_frequency(id)),
            Scorer::TfIdfDocNorm => self.tf_idf(id, own, f64::from(*text.lengths.get(id))),
            Scorer::DocScore => {
                self.note(0, format_args!("Document's score is {own:.2}"));
                own
            }
            Scorer::Bm25 => {
                let (sum, slop) = (self.clause(self.plan, id), self.slop(id));
                self.note(
                    0,
                    format_args!(
                        "Final BM25 : words BM25 {sum:.2} * document score {own:.2} / slop {slop}"
                    ),
                );
                sum * own / slop
            }
            Scorer::Bm25Std | Scorer::Bm25StdNorm | Scorer::Bm25StdTanh => {
                let sum = self.clause(self.plan, id);
                self.note(
                    0,
                    format_args!("Final BM25 : words BM25 {sum:.2} * document score {own:.2}"),
                );
                if self.context.query.scorer == Scorer::Bm25StdTanh {
                    let (factor, score) = (self.context.query.tanh_factor, sum * own);
                    self.note(0, format_args!("Final Normalized BM25 : tanh(stretch factor 1/{factor} * Final BM25 {score:.2})"));
                }
                finish_bm25(self.context, id, sum)
            }
        }
    }

    fn tf_idf(&mut self, id: DocId, own: f64, norm: f64) -> f64 {
        if norm == 0.0 {
            let name = if self.context.query.scorer == Scorer::TfIdf {
                "max frequency"
            } else {
                "length"
            };
            self.note(0, format_args!("Document {name} is 0"));
            return 0.0;
        }
        let (sum, slop) = (self.clause(self.plan, id), self.slop(id));
        self.note(0, format_args!("Final TFIDF : words TFIDF {sum:.2} * document score {own:.2} / norm {norm} / slop {slop}"));
        sum * own / norm / slop
    }

    fn slop(&mut self, id: DocId) -> f64 {
        let (divisor, cost) = self.penalty.of(id);
        self.cost += cost;
        divisor
    }

    fn hamming(&mut self, id: DocId) -> f64 {
        let Context {
            index,
            source,
            query,
            ..
        } = *self.context;
        let (wanted, mut payload) = (query.payload.as_deref().unwrap_or_default(), None);
        source.with_document(index.documents.keys.name(id), &mut |document| {
            payload = document.payload()
        });
        self.cost += super::READ_COST + wanted.len();
        let Some(payload) =
            payload.filter(|payload| payload.len() == wanted.len() && !wanted.is_empty())
        else {
            self.note(
                0,
                format_args!("Payloads provided to scorer vary in length"),
            );
            return 0.0;
        };
        let bits: u64 = payload
            .iter()
            .zip(wanted)
            .map(|(a, b)| u64::from((a ^ b).count_ones()))
            .sum();
        self.note(0, format_args!("1 / (1 + Hamming distance {bits})"));
        1.0 / (1 + bits) as f64
    }

    fn clause(&mut self, plan: &Plan<'_>, id: DocId) -> f64 {
        self.cost += 10;
        if !plan.matches.contains(id) {
            return 0.0;
        }
        let (scorer, weight, first) = (
            self.context.query.scorer,
            plan.weight,
            self.explanations.len(),
        );
        let takes_best = scorer == Scorer::DisMax && !matches!(plan.operator, Operator::And { .. });
        let combine = |total: f64, score: f64| {
            if takes_best {
                total.max(score)
            } else {
                total + score
            }
        };
        let total = match &plan.operator {
            Operator::All if scorer.is_standard_bm25() && !self.context.query.scores_lengths => 1.0,
            Operator::All => self.occurrence(b"*", (1.0, 1.0, 1.0), id),
            Operator::Ids(_) | Operator::Ranges(..) if !scorer.is_standard_bm25() => {
                self.occurrence(b"", (1.0, 1.0, 1.0), id)
            }
            Operator::Words(terms) => self.terms(terms, None, id).fold(0.0, combine),
            Operator::Tags(terms, tags @ Some(_)) => {
                self.terms(terms, *tags, id).fold(0.0, combine)
            }
            _ => plan
                .children
                .iter()
                .map(|child| self.clause(child, id))
                .fold(0.0, combine),
        };
        if self.explains && (self.explanations.len() != first + 1 || weight != 1.0) {
            let name = match scorer {
                Scorer::TfIdf | Scorer::TfIdfDocNorm => "total children TFIDF",
                Scorer::DisMax => "children DISMAX",
                _ => "children BM25",
            };
            let product = format!("Weight {weight:.2} * {name} {total:.2}");
            match scorer {
                Scorer::DisMax => {
                    self.note(first, format_args!("{:.2} = {product}", weight * total))
                }
                _ => self.note(first, format_args!("({product})")),
            }
        }
        weight * total
    }

    /// The score of each word, tag or pattern that a document has.
    fn terms(
        &mut self,
        terms: &[Term<'_>],
        tags: Option<&Dictionary>,
        id: DocId,
    ) -> impl Iterator<Item = f64> {
        let patterns = terms.chunk_by(|_, next| next.is_alternative);
        patterns.filter_map(move |terms| terms.iter().find_map(|term| self.term(term, tags, id)))
    }

    fn term(&mut self, term: &Term<'_>, tags: Option<&Dictionary>, id: DocId) -> Option<f64> {
        self.cost += 50;
        let frequency = term.frequency(self.context, tags.is_none(), id, term.postings.get(id)?)?;
        let name = tags
            .unwrap_or(&self.context.index.text.dictionary)
            .text(term.id);
        Some(self.occurrence(name, (term.weight, term.idf, frequency), id))
    }

    /// The score of a term with the frequency `f`.
    fn occurrence(&mut self, name: &[u8], (weight, idf, f): (f64, f64, f64), id: DocId) -> f64 {
        let (scorer, length) = (
            self.context.query.scorer,
            *self.context.index.text.lengths.get(id),
        );
        let average = self.context.statistics.average_length();
        let score = weight * occurrence_score(scorer, idf, f, length, average);
        if self.explains {
            let text = match scorer {
                Scorer::DisMax => format!("DISMAX {score:.2} = Weight {weight:.2} * Frequency {f}"),
                Scorer::TfIdf | Scorer::TfIdfDocNorm => {
                    format!("(TFIDF {score:.2} = Weight {weight:.2} * TF {f} * IDF {idf:.2})")
                }
                Scorer::Bm25 => format!(
                    "({score:.2} = Weight {weight:.2} * IDF {idf:.2} * F {f} / (F {f} + k1 1.2 * (1 - b 0.5 + b 0.5 * Average Len {average:.2})))"
                ),
                _ => format!(
                    "{}: ({score:.2} = Weight {weight:.2} * IDF {idf:.2} * (F {f:.2} * (k1 1.2 + 1)) / (F {f:.2} + k1 1.2 * \
                     (1 - b 0.75 + b 0.75 * Doc Len {length} / Average Doc Len {average:.2})))",
                    display(name)
                ),
            };
            self.explanations.push(Explanation {
                text,
                children: Vec::new(),
            });
        }
        score
    }
}
