//! Work on an index outside queries and updates: linking vectors, lazy freeing, defragmentation and consistency checks.

use super::Index;
use super::field::Store;
use super::text::each_occurrence;
use crate::schema::FieldKind;
use crate::text::display;
use crate::{DocId, Schema, Source};
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_vector::VectorIndex;

fn read_vectors(
    schema: &Schema,
    source: &dyn Source,
    key: &[u8],
    field: usize,
    blobs: &mut Vec<u8>,
) {
    if let Some(FieldKind::Vector(vector)) = schema.fields.get(field).map(|field| &field.kind) {
        source.with_document(key, &mut |document| {
            document.read(field, &mut |value| drop(vector.append(value, blobs)))
        });
    }
}

impl Index {
    /// Appends a document's full vectors, which the index does not store.
    pub(crate) fn read_vectors(
        &self,
        source: &dyn Source,
        id: DocId,
        field: usize,
        blobs: &mut Vec<u8>,
    ) {
        if let Some(key) = self.key(id) {
            read_vectors(&self.schema, source, key, field, blobs);
        }
    }

    fn vector_indexes(&self) -> impl Iterator<Item = &VectorIndex> {
        (0..self.fields.len()).filter_map(|field| self.vector_index(field))
    }

    /// Whether [`Index::link_vectors`] has work to do.
    pub fn needs_maintenance(&self) -> bool {
        self.vector_indexes().any(VectorIndex::needs_maintenance)
    }

    /// Links vectors and measures recall for about `budget` nanoseconds, in the field with the largest backlog.
    pub fn link_vectors(&mut self, source: &dyn Source, budget: usize) {
        let waiting = self
            .fields
            .iter_mut()
            .enumerate()
            .filter_map(|(position, field)| match &mut field.store {
                Store::Vector { vectors, .. } if vectors.needs_maintenance() => {
                    Some((position, vectors))
                }
                _ => None,
            });
        if let Some((field, vectors)) = waiting.max_by_key(|(_, vectors)| vectors.backlog()) {
            let mut read = |id, blobs: &mut Vec<u8>| {
                if self.documents.contains(id) {
                    read_vectors(
                        &self.schema,
                        source,
                        self.documents.keys.name(id),
                        field,
                        blobs,
                    );
                }
            };
            vectors.maintain(&mut read, &mut (budget as u64));
        }
    }

    /// Frees about `budget` allocations, and returns true when dropping is cheap. The index is unusable after the first call.
    pub fn free_some(&mut self, budget: usize) -> bool {
        let budget = &mut budget.max(1);
        self.fields.iter_mut().all(|field| field.free_some(budget))
            && self.text.free_some(budget)
            && self.documents.keys.free_some(budget)
            && self.documents.first_keys.free_some(budget)
            && self.documents.min_text_lengths.free_some(budget)
    }

    /// Asserts the invariants of all structures.
    pub fn check(&self) {
        let ids = self.documents.ids();
        self.documents.check();
        self.text.check(&ids);
        for &id in &ids {
            assert!(self.documents.min_text_lengths.get(id / 64) <= self.text.lengths.get(id));
        }
        self.fields.iter().for_each(|field| field.check(&ids));
    }

    /// Describes the first difference from an index that was built from the same documents.
    pub fn difference(&self, rebuilt: &Index) -> Option<String> {
        for index in [self, rebuilt] {
            for key in index
                .documents
                .ids()
                .into_iter()
                .filter_map(|id| index.key(id))
            {
                let (found, expected) = (self.describe(key), rebuilt.describe(key));
                if found != expected {
                    return Some(format!(
                        "{}: found {found:?}, expected {expected:?}",
                        key.escape_ascii()
                    ));
                }
            }
        }
        let (found, expected) = (self.info().records, rebuilt.info().records);
        (found != expected).then(|| format!("found {found} records, expected {expected}"))
    }

    fn describe(&self, key: &[u8]) -> Option<String> {
        let id = self.id(key)?;
        let mut text = format!(
            "score {} length {} ",
            self.scores.get(id),
            self.text.lengths.get(id)
        );
        each_occurrence(self.text.tokens(id), 2, |term, position, field| {
            text += &format!(
                "{field}:{position}:{} ",
                display(self.text.dictionary.text(term))
            );
        });
        text.extend(self.fields.iter().map(|field| field.describe(id)));
        Some(text)
    }

    /// Offers one allocation of the cursor's part. Returns false at the end of that part.
    fn relocate_next(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        match cursor.part {
            0 if cursor.item < self.id_limit() as usize => {
                self.text.relocate_tokens(cursor.item as DocId, relocator);
                cursor.item += 1;
                true
            }
            0 => false,
            1 => self.text.dictionary.relocate_next(cursor, relocator),
            part => match &mut self.fields[part - 2].store {
                Store::Tag { dictionary, .. } => dictionary.relocate_next(cursor, relocator),
                _ => false,
            },
        }
    }
}

/// Moves the many small allocations: each document's tokens, then the postings of words, then those of each field.
impl Relocate for Index {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        while cursor.part < self.fields.len() + 2 {
            if !self.relocate_next(cursor, relocator) {
                *cursor = Cursor {
                    part: cursor.part + 1,
                    ..Cursor::default()
                };
            }
            relocator.spend(1);
            if !relocator.has_budget() {
                return false;
            }
        }
        true
    }
}
