//! An expression in place of a path, such as `$.price * 2`. Its values are in no document, so only reads accept it.

use super::parser::Parser;
use super::select::{Evaluator, Matches};
use super::syntax::Operand;
use crate::budget::Budget;
use crate::error::JsonError;
use crate::view::Json;

/// A parsed projection.
pub struct Projection(Operand);

/// The values of a projection, as the text of an array.
pub struct Projected(Vec<u8>);

impl Projection {
    /// Whether a valid path can also be read as a projection, because signs and tildes may be part of a name.
    pub fn is_ambiguous(path: &str) -> bool {
        matches!(
            path.as_bytes(),
            [.., b'~'] | [b'-' | b'+', b'$', b'.' | b'[', ..]
        )
    }

    /// Parses a projection. Its first path may be in the legacy syntax.
    pub fn parse(text: &str) -> Option<Projection> {
        let parse = |text: &str| {
            let mut parser = Parser::new(text.as_bytes(), 0).ok()?;
            parser.sum().ok().filter(|_| parser.peek().is_none())
        };
        let operand = Some(text).filter(|it| it.contains('$')).and_then(parse);
        let legacy = || parse(&format!("$.{}", text.strip_prefix('.').unwrap_or(text)));
        operand.or_else(legacy).map(Projection)
    }

    /// Computes its values for a document.
    pub fn evaluate(&self, root: Json<'_>, budget: &mut Budget) -> Result<Projected, JsonError> {
        let mut evaluator = Evaluator::new(root, budget);
        let values = evaluator.values_of(&self.0, root)?;
        evaluator.array_text(&values).map(Projected)
    }
}

impl Projected {
    /// The values.
    pub fn values(&self) -> Matches<'_> {
        Json::from_text(&self.0)
            .children()
            .map(|(_, value)| value)
            .collect()
    }
}
