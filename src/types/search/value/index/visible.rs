//! Counts the documents of a term without those of hidden slots, which another node counts.

use super::Index;
use super::text::FieldMask;
use crate::{DocId, Source};

/// The estimated nanoseconds per document.
const COST: usize = 60;

/// An incremental count.
#[derive(Clone, Default)]
pub struct VisibleCount {
    next: DocId,
    documents: u64,
}

impl VisibleCount {
    /// Continues with a word in any of `fields`, or a value of a TAG field. Returns the count, unless the budget has run out first.
    pub fn step(
        &mut self,
        index: &Index,
        tag_field: Option<usize>,
        term: &[u8],
        fields: FieldMask,
        source: &dyn Source,
        budget: &mut usize,
    ) -> Option<u64> {
        if let Some(dictionary) = index.dictionary(tag_field)
            && let Some(term) = dictionary.find(term)
        {
            let postings = dictionary.postings(term);
            if fields == FieldMask::MAX && !source.hides_keys() {
                *self = VisibleCount::default();
                return Some(postings.len() as u64);
            }
            let mut reader = postings.reader(self.next);
            while let Some(id) = Some(reader.seek(self.next)).filter(|id| *id != DocId::MAX) {
                let is_in_fields = fields == FieldMask::MAX
                    || postings.get(id).is_some_and(|payload| {
                        index.text.usage(term, id, payload).fields & fields != 0
                    });
                self.documents +=
                    u64::from(is_in_fields && !source.is_hidden(index.documents.keys.name(id)));
                self.next = id + 1;
                *budget = budget.saturating_sub(COST);
                if *budget == 0 {
                    return None;
                }
            }
        }
        Some(std::mem::take(self).documents)
    }
}
