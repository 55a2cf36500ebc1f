//! The divisor with which TFIDF, TFIDF.DOCNORM and BM25 penalize words that are far apart.
//!
//! Redis does not document it, so the rules follow its replies to EXPLAINSCORE. docs/reference/search-queries.md states them.

use super::plan::{Context, Operator, Plan, Term};
use super::proximity::Positions;
use crate::DocId;
use crate::query::Proximity;

pub struct Penalty<'a> {
    context: &'a Context<'a>,
    /// The clauses between which distances count. If there is only one, they count between its terms.
    clauses: Vec<&'a Plan<'a>>,
    positions: Positions,
    /// The current document's text terms, each with the number of its part.
    terms: Vec<(&'a Term<'a>, u32)>,
}

/// The operands of the outermost operator that has several. Those that make no difference in this index are left out.
fn outermost_clauses<'a>(plan: &'a Plan<'a>) -> Vec<&'a Plan<'a>> {
    let matters = |clause: &&Plan<'_>| match clause.operator {
        Operator::Not | Operator::Optional => clause.children[0].global_estimate > 0,
        Operator::All => false,
        _ => clause.global_estimate > 0,
    };
    let mut clauses: Vec<_> = plan.children.iter().filter(matters).collect();
    match (&plan.operator, &clauses[..]) {
        (Operator::Not | Operator::Geo(..), _) | (_, []) => return vec![plan],
        (_, [only]) => return outermost_clauses(only),
        (Operator::And { positions, .. }, _)
            if !positions.as_ref().is_some_and(|it| it.is_ordered()) =>
        {
            clauses.sort_by_key(|it| it.global_estimate);
        }
        _ => {}
    }
    clauses
}

impl<'a> Penalty<'a> {
    pub fn new(context: &'a Context<'a>, plan: &'a Plan<'a>) -> Self {
        Penalty {
            context,
            clauses: outermost_clauses(plan),
            positions: Positions::new(&[], Proximity::default()),
            terms: Vec::new(),
        }
    }

    /// The divisor for a match of the current window, and the cost of computing it.
    pub fn of(&mut self, id: DocId) -> (f64, usize) {
        let (context, is_single, mut parts) = (self.context, self.clauses.len() == 1, 0);
        self.terms.clear();
        for clause in self.clauses.iter().filter(|it| it.matches.contains(id)) {
            each_scored_term(context, clause, id, &mut |term, is_text| {
                self.terms.extend(is_text.then_some((term, parts)));
                parts += u32::from(is_single);
            });
            parts += u32::from(!is_single);
        }
        let tokens = context.index.text.tokens(id);
        let divisor = match self.positions.distance(context, tokens, &self.terms) {
            0.0 => f64::from(parts.max(2) - 1),
            distance => distance,
        };
        (
            divisor,
            2 * tokens.len() + 10 * self.positions.occurrences() + 50 * self.terms.len(),
        )
    }
}

/// Visits the terms that add to a document's score, and says of each whether it is text.
fn each_scored_term<'a>(
    context: &Context<'_>,
    plan: &'a Plan<'a>,
    id: DocId,
    visit: &mut dyn FnMut(&'a Term<'a>, bool),
) {
    match &plan.operator {
        _ if !plan.matches.contains(id) => {}
        Operator::Words(terms) | Operator::Tags(terms, Some(_)) => {
            let is_text = matches!(plan.operator, Operator::Words(_));
            let occurs = |term: &&Term<'_>| {
                let payload = term.postings.get(id);
                payload.is_some_and(|it| term.frequency(context, is_text, id, it).is_some())
            };
            let patterns = terms.chunk_by(|_, next| next.is_alternative);
            patterns
                .filter_map(|it| it.iter().find(occurs))
                .for_each(|term| visit(term, is_text));
        }
        _ => plan
            .children
            .iter()
            .for_each(|child| each_scored_term(context, child, id, visit)),
    }
}
