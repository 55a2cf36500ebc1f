//! What becomes of the stop words of a query. This is the only place that may leave a clause out.
//!
//! Applications keep their users apart with conditions such as `@owner:$user`, and a user may be called `will`. So a condition
//! stays in the query even if it has only stop words. The index cannot find documents for it, so it matches nothing by itself.
//! Where it only has to narrow or exclude the documents that other clauses find, it is looked for in their text.
//!
//! A *filler* is a stop word that is neither quoted nor a parameter, such as the second word of `lord of rings`. It is left out
//! if other clauses remain. Within `@field:`, what remains must still be a condition on that field.

use super::parser::Parser;
use super::{Kind, Node, Proximity};

impl Parser<'_> {
    /// The intersection of one or more clauses.
    pub fn intersect(&self, mut clauses: Vec<Node>) -> Node {
        let replaces_fillers = |clause: &Node| match self.scope {
            None => !clause.is_filler,
            Some(_) => clause.requires_word(),
        };
        if clauses.iter().any(|clause| clause.is_filler) && clauses.iter().any(replaces_fillers) {
            clauses.retain(|clause| !clause.is_filler);
        }
        Node::group(Kind::And(Proximity::default()), clauses)
    }

    /// The union of one or more clauses.
    pub fn unite(&self, mut clauses: Vec<Node>) -> Node {
        // `-@owner:(ann|will)` must exclude the documents of both.
        let keeps_fillers = self.scope.is_some() && self.is_negated;
        if !keeps_fillers && clauses.iter().any(|clause| !clause.is_filler) {
            clauses.retain(|clause| !clause.is_filler);
        }
        Node::group(Kind::Or, clauses)
    }

    /// The clause for a text that has no other words than stop words.
    pub fn only_stop_words(&self, text: &[u8]) -> Node {
        let mut node = Node::leaf(Kind::Nothing);
        node.literal = Some(self.literal_phrase(text));
        if self.is_negated {
            node.look_for_stop_words();
        }
        node
    }
}

impl Node {
    /// Whether each of its matches has one of its indexed words.
    pub(super) fn requires_word(&self) -> bool {
        match self.kind {
            Kind::Word { .. } => true,
            Kind::And(_) => self.children.iter().any(Node::requires_word),
            Kind::Or => self.children.iter().all(Node::requires_word),
            _ => false,
        }
    }

    /// If it has only stop words, makes it match the documents whose text has them. They add nothing to the score.
    pub(super) fn look_for_stop_words(&mut self) {
        if self.literal.is_some() && matches!(self.kind, Kind::Nothing) {
            self.kind = Kind::All;
            self.weight = 0.0;
        }
    }
}
