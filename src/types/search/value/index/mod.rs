//! One shard's index.
//!
//! Every structure can tell what it holds for a document, so removal is exact and there is no garbage collection. Everything
//! grows in chunks. The caller decides which keys belong in the index.
//!
//! - `column.rs`, `sorted.rs`, `interner.rs`: containers that grow in chunks
//! - `postings.rs`, `dictionary.rs`: terms and their documents
//! - `documents.rs`: keys and their IDs
//! - `values.rs`: converts the values of a document
//! - `field.rs`, `numeric.rs`: the index of one field
//! - `text.rs`: the index of all TEXT fields
//! - `pair_filter.rs`: rules out documents for a phrase
//! - `visible.rs`: counts that leave out hidden slots
//! - `info.rs`: counters
//! - `maintenance.rs`: background work and checks

pub(super) mod column;
pub(super) mod dictionary;
mod documents;
pub(super) mod field;
mod info;
pub(super) mod interner;
mod maintenance;
pub(super) mod numeric;
pub(super) mod pair_filter;
pub(super) mod postings;
mod sorted;
pub(super) mod text;
pub(super) mod values;
mod visible;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::schema::FieldKind;
use super::text::{FIRST_WORD, Matcher, MinLengths, Pattern};
use super::{DocId, Document, IndexingError, Schema, SortValue};
use column::Column;
use dictionary::Dictionary;
use documents::Documents;
use field::{FieldIndex, Store};
pub use info::IndexInfo;
use numeric::NumericIndex;
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::base::wire::wire_struct;
use slotwise_vector::VectorIndex;
use text::{TextIndex, each_occurrence};
use values::Values;
pub use visible::VisibleCount;

/// The index of one shard's documents.
pub struct Index {
    schema: Arc<Schema>,
    pub(super) documents: Documents,
    /// Allocated only where a score differs from the default.
    pub(super) scores: Column<f64>,
    pub(super) text: TextIndex,
    pub(super) fields: Vec<FieldIndex>,
    /// Counts updates, so that a paused query can tell what has changed.
    pub(super) version: u64,
    /// Differs from that of every other index, in this process or another.
    identity: u64,
}

/// One state of one document. It never becomes current again after the document has changed or the index was rebuilt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Revision {
    index: u64,
    version: u64,
}

wire_struct!(Revision { index, version });

impl Revision {
    /// Encodes it in a fixed number of bytes.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.index) << 64 | u128::from(self.version)).to_le_bytes()
    }

    /// The inverse of [`Revision::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Revision {
        let number = u128::from_le_bytes(bytes);
        Revision {
            index: (number >> 64) as u64,
            version: number as u64,
        }
    }
}

impl Index {
    /// An empty index for a schema that has passed [`Schema::validate`].
    pub fn new(schema: Arc<Schema>) -> Index {
        Index::with_min_lengths(schema, MinLengths::default())
    }

    /// The same with other lengths from which words get stems and phonetic codes.
    pub fn with_min_lengths(schema: Arc<Schema>, min_lengths: MinLengths) -> Index {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        let mut index = Index {
            // Each process has its own key for the hash function.
            identity: hash(&CREATED.fetch_add(1, Relaxed).to_le_bytes()),
            schema: schema.clone(),
            documents: Documents::default(),
            scores: Column::new(schema.score),
            text: TextIndex::new(&schema, min_lengths),
            fields: Vec::new(),
            version: 0,
        };
        index.set_schema(schema);
        index
    }

    /// The definition.
    pub fn schema(&self) -> &Arc<Schema> {
        &self.schema
    }

    /// Adopts a schema with more fields or synonyms. They apply to each document from its next update.
    pub fn set_schema(&mut self, schema: Arc<Schema>) {
        assert!(
            schema.fields.starts_with(&self.schema.fields),
            "fields are only appended"
        );
        self.fields.extend(
            schema.fields[self.fields.len()..]
                .iter()
                .map(FieldIndex::new),
        );
        self.text.set_schema(&schema);
        self.schema = schema;
    }

    /// Adds or updates a document. A document with an invalid value is removed.
    pub fn update(&mut self, key: &[u8], document: &dyn Document) -> Result<(), IndexingError> {
        let id = self.id(key).unwrap_or_else(|| self.documents.insert(key));
        self.version += 1;
        *self.documents.keys.value_mut(id) = self.version;
        for (position, field) in self.schema.fields.iter().enumerate() {
            let stored = Values::read(document, position, field).and_then(|values| {
                self.fields[position].set(id, key, values, field.options.index_missing)
            });
            if let Err(message) = stored {
                self.remove(key);
                return Err(IndexingError {
                    field: position,
                    message,
                });
            }
        }
        self.text.update(id, &self.schema, document);
        self.documents
            .set_text_length(id, *self.text.lengths.get(id));
        let score = document
            .score()
            .filter(|score| score.is_finite())
            .unwrap_or(self.schema.score);
        if score != *self.scores.get(id) {
            *self.scores.get_mut(id) = score;
        }
        Ok(())
    }

    /// Removes a document. Returns whether it was indexed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let Some(id) = self.id(key) else {
            return false;
        };
        for field in &mut self.fields {
            field
                .set(id, key, Values::default(), false)
                .expect("a missing value is valid");
        }
        self.text.remove(id);
        self.documents.remove(id);
        if self.documents.is_chunk_empty(id) {
            self.scores.release_chunk(id);
            self.text.release_chunk(id);
            self.fields
                .iter_mut()
                .for_each(|field| field.release_chunk(id));
        }
        true
    }

    /// The number of documents.
    pub fn len(&self) -> usize {
        self.documents.keys.len()
    }

    /// The number of documents, and the total length of their text.
    pub fn totals(&self) -> (u64, u64) {
        (self.len() as u64, self.text.total_length)
    }

    /// Whether there are no documents.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The ID of a key's document.
    pub fn id(&self, key: &[u8]) -> Option<DocId> {
        self.documents.keys.find(key)
    }

    /// The key of a document.
    pub fn key(&self, id: DocId) -> Option<&[u8]> {
        self.documents
            .contains(id)
            .then(|| self.documents.keys.name(id))
    }

    /// A number that increases with each update.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The key of a document, unless it was updated after `version`.
    pub fn key_as_of(&self, id: DocId, version: u64) -> Option<&[u8]> {
        self.key(id)
            .filter(|_| *self.documents.keys.value(id) <= version)
    }

    /// The current state of a document.
    pub fn revision(&self, id: DocId) -> Revision {
        Revision {
            index: self.identity,
            version: *self.documents.keys.value(id),
        }
    }

    /// Whether this index has a document in that state.
    pub fn has_revision(&self, id: DocId, revision: Revision) -> bool {
        revision.index == self.identity
            && self.documents.contains(id)
            && self.revision(id) == revision
    }

    /// All document IDs are below this.
    pub fn id_limit(&self) -> DocId {
        self.documents.keys.id_limit()
    }

    /// The first value of a SORTABLE or NUMERIC field.
    pub fn sort_value(&self, id: DocId, field: usize) -> SortValue {
        let value = match self.sort_numbers(field) {
            Some(numbers) => numbers
                .codes
                .iter(id)
                .next()
                .map(|code| SortValue::Number(numeric::decode(code))),
            None => self
                .sort_text(id, field)
                .map(|text| SortValue::Text(text.to_vec())),
        };
        value.unwrap_or_default()
    }

    pub(super) fn sort_text(&self, id: DocId, field: usize) -> Option<&[u8]> {
        self.fields.get(field)?.sort_texts.get(id).as_deref()
    }

    pub(super) fn sort_numbers(&self, field: usize) -> Option<&NumericIndex> {
        match self.store(field)? {
            Store::Numeric(numbers)
                if matches!(self.schema.fields[field].kind, FieldKind::Numeric) =>
            {
                Some(numbers)
            }
            _ => None,
        }
    }

    pub(super) fn store(&self, field: usize) -> Option<&Store> {
        self.fields.get(field).map(|field| &field.store)
    }

    /// The dictionary of a TAG field, or that of the TEXT fields.
    pub(super) fn dictionary(&self, tag_field: Option<usize>) -> Option<&Dictionary> {
        match tag_field.map(|field| self.store(field)) {
            None => Some(&self.text.dictionary),
            Some(Some(Store::Tag { dictionary, .. })) => Some(dictionary),
            Some(_) => None,
        }
    }

    /// A document's distinct tags in a TAG field, or its distinct terms in the TEXT fields.
    pub(super) fn terms_of(&self, id: DocId, tag_field: Option<usize>) -> Vec<&[u8]> {
        match tag_field.map(|field| self.store(field)) {
            None => {
                let mut terms = Vec::new();
                each_occurrence(self.text.tokens(id), 0, |term, _, _| terms.push(term));
                terms.sort_unstable();
                terms.dedup();
                let dictionary = &self.text.dictionary;
                terms.iter().map(|term| dictionary.text(*term)).collect()
            }
            Some(Some(Store::Tag { dictionary, tags })) => {
                tags.iter(id).map(|tag| dictionary.text(tag)).collect()
            }
            Some(_) => Vec::new(),
        }
    }

    /// The index of a VECTOR field.
    pub fn vector_index(&self, field: usize) -> Option<&VectorIndex> {
        match self.store(field)? {
            Store::Vector { vectors, .. } => Some(vectors),
            _ => None,
        }
    }

    /// Visits the distinct values of a TAG field that follow `after`, in byte order, until `visit` returns false.
    pub fn tag_values_after(
        &self,
        field: usize,
        after: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) {
        let (mut all, mut budget) = (Matcher::new(Pattern::Prefix, b""), usize::MAX);
        if let Some(dictionary) = self.dictionary(Some(field)) {
            dictionary.expand(
                &mut all,
                after.unwrap_or_default(),
                &mut budget,
                &mut |tag, _| {
                    if Some(tag) == after || visit(tag) {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                },
            );
        }
    }

    /// Visits the words within a Levenshtein distance of `term`, with their document counts, for about `budget` nanoseconds.
    /// `cursor` is empty at first. Returns true when done.
    pub fn similar_terms(
        &self,
        term: &[u8],
        distance: usize,
        cursor: &mut Vec<u8>,
        budget: usize,
        visit: &mut dyn FnMut(&[u8], u64),
    ) -> bool {
        let mut matcher = Matcher::new(Pattern::Fuzzy(distance), term);
        let next = self.text.dictionary.expand(
            &mut matcher,
            FIRST_WORD.max(cursor),
            &mut budget.max(1),
            &mut |word, documents| {
                visit(word, documents);
                ControlFlow::Continue(())
            },
        );
        *cursor = next.unwrap_or_default();
        cursor.is_empty()
    }

    /// The counters and sizes.
    pub fn info(&self) -> IndexInfo {
        let Documents {
            keys,
            live,
            first_keys,
            min_text_lengths,
        } = &self.documents;
        let mut info = IndexInfo {
            documents: self.len() as u64,
            id_limit: self.id_limit().into(),
            terms: self.text.dictionary.len() as u64,
            records: self.text.dictionary.records() as u64,
            positions: self.text.total_tokens as u64,
            text_bytes: self.text.heap_bytes() as u64,
            document_bytes: (live.heap_bytes()
                + first_keys.heap_bytes()
                + min_text_lengths.heap_bytes()
                + self.scores.heap_bytes()) as u64,
            key_table_bytes: keys.heap_bytes() as u64,
            ..IndexInfo::default()
        };
        self.fields.iter().for_each(|field| field.add_to(&mut info));
        info
    }

    /// The allocated bytes, without the allocator's rounding.
    pub fn heap_bytes(&self) -> usize {
        self.info().total_bytes() as usize
    }
}
