//! The index of one field. Storing the values that a document already has changes nothing.

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::IndexInfo;
use super::column::{Column, MultiColumn};
use super::dictionary::{Dictionary, TermId};
use super::numeric::NumericIndex;
use super::postings::Postings;
use super::values::Values;
use crate::DocId;
use crate::schema::{Field, FieldKind};
use crate::shape::Shape;
use slotwise_vector::VectorIndex;

pub enum Store {
    /// The words are in the shared text index.
    Text,
    Tag {
        dictionary: Box<Dictionary>,
        tags: MultiColumn<TermId>,
    },
    Numeric(NumericIndex),
    Shape {
        shapes: Column<Option<Box<Shape>>>,
        bytes: usize,
    },
    Vector {
        vectors: Box<VectorIndex>,
        fingerprints: Column<u64>,
    },
}

pub struct FieldIndex {
    pub store: Store,
    /// With INDEXMISSING, the documents that lack the field.
    pub missing: Postings,
    missing_bytes: usize,
    pub sort_texts: Column<Option<Box<[u8]>>>,
    sort_text_bytes: usize,
}

impl FieldIndex {
    pub fn new(field: &Field) -> FieldIndex {
        let store = match &field.kind {
            FieldKind::Text { .. } => Store::Text,
            FieldKind::Tag { .. } => Store::Tag {
                dictionary: Box::default(),
                tags: MultiColumn::new(TermId::MAX),
            },
            FieldKind::Numeric | FieldKind::Geo => Store::Numeric(NumericIndex::new()),
            FieldKind::GeoShape(_) => Store::Shape {
                shapes: Column::default(),
                bytes: 0,
            },
            FieldKind::Vector(vector) => Store::Vector {
                vectors: Box::new(VectorIndex::new(vector.space(), vector.index_algorithm())),
                fingerprints: Column::default(),
            },
        };
        FieldIndex {
            store,
            missing: Postings::default(),
            missing_bytes: 0,
            sort_texts: Column::default(),
            sort_text_bytes: 0,
        }
    }

    pub fn set(
        &mut self,
        id: DocId,
        key: &[u8],
        mut values: Values,
        index_missing: bool,
    ) -> Result<(), String> {
        if index_missing && !values.present {
            self.missing.set(id, 0, &mut self.missing_bytes);
        } else {
            self.missing.remove(id, &mut self.missing_bytes);
        }
        if *self.sort_texts.get(id) != values.sort_text {
            self.sort_text_bytes += values.sort_text.as_ref().map_or(0, |text| text.len());
            let old = std::mem::replace(self.sort_texts.get_mut(id), values.sort_text.take());
            self.sort_text_bytes -= old.map_or(0, |text| text.len());
        }
        self.store.set(id, key, values)
    }

    pub fn add_to(&self, info: &mut IndexInfo) {
        info.sortable_bytes += (self.sort_texts.heap_bytes() + self.sort_text_bytes) as u64;
        info.document_bytes += (size_of::<FieldIndex>() + self.missing_bytes) as u64;
        match &self.store {
            Store::Text => {}
            Store::Tag { dictionary, tags } => {
                info.records += dictionary.records() as u64;
                info.tag_bytes += (dictionary.heap_bytes() + tags.heap_bytes()) as u64;
            }
            Store::Numeric(numbers) => {
                info.records += numbers.records as u64;
                info.numeric_bytes += numbers.heap_bytes() as u64;
            }
            Store::Shape { shapes, bytes } => {
                info.shape_bytes += (shapes.heap_bytes() + bytes) as u64
            }
            Store::Vector {
                vectors,
                fingerprints,
            } => {
                info.records += vectors.len() as u64;
                info.vector_bytes += (vectors.bytes() + fingerprints.heap_bytes()) as u64;
            }
        }
    }

    /// Frees a chunk that has no documents.
    pub fn release_chunk(&mut self, id: DocId) {
        self.sort_texts.release_chunk(id);
        match &mut self.store {
            Store::Text => {}
            Store::Tag { tags, .. } => tags.release_chunk(id),
            Store::Numeric(numbers) => numbers.codes.release_chunk(id),
            Store::Shape { shapes, .. } => shapes.release_chunk(id),
            Store::Vector { fingerprints, .. } => fingerprints.release_chunk(id),
        }
    }

    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        self.sort_texts.free_some(budget)
            && match &mut self.store {
                Store::Text => true,
                Store::Tag { dictionary, tags } => {
                    dictionary.free_some(budget) && tags.free_some(budget)
                }
                Store::Numeric(numbers) => numbers.free_some(budget),
                Store::Shape { shapes, .. } => shapes.free_some(budget),
                Store::Vector { fingerprints, .. } => fingerprints.free_some(budget),
            }
    }

    /// Asserts that the index holds exactly the values of the documents `ids`.
    pub fn check(&self, ids: &[DocId]) {
        assert_eq!(self.missing.check(), self.missing_bytes);
        assert_eq!(
            ids.iter().filter_map(|&id| self.missing.get(id)).count(),
            self.missing.len()
        );
        match &self.store {
            Store::Text | Store::Shape { .. } => {}
            Store::Tag { dictionary, tags } => {
                dictionary.check();
                assert!(ids.iter().all(|&id| {
                    tags.iter(id)
                        .all(|tag| dictionary.postings(tag).get(id).is_some())
                }));
                assert_eq!(
                    ids.iter().flat_map(|&id| tags.iter(id)).count(),
                    dictionary.records()
                );
            }
            Store::Numeric(numbers) => numbers.check(ids),
            Store::Vector {
                vectors,
                fingerprints,
            } => {
                assert!(
                    ids.iter()
                        .all(|&id| vectors.contains(id) == (*fingerprints.get(id) != 0))
                );
            }
        }
    }

    /// What is stored for a document, without any IDs.
    pub fn describe(&self, id: DocId) -> String {
        let values = match &self.store {
            Store::Text => String::new(),
            Store::Tag { dictionary, tags } => {
                let mut tags: Vec<String> = tags
                    .iter(id)
                    .map(|tag| dictionary.text(tag).escape_ascii().to_string())
                    .collect();
                tags.sort_unstable();
                format!("{tags:?}")
            }
            Store::Numeric(numbers) => format!(
                "{:?}",
                numbers
                    .codes
                    .iter(id)
                    .map(super::numeric::decode)
                    .collect::<Vec<_>>()
            ),
            Store::Shape { shapes, .. } => format!("{:?}", shapes.get(id)),
            Store::Vector { fingerprints, .. } => fingerprints.get(id).to_string(),
        };
        format!(
            "({values} missing {} sort {:?})",
            self.missing.get(id).is_some(),
            self.sort_texts.get(id)
        )
    }
}

impl Store {
    fn set(&mut self, id: DocId, key: &[u8], values: Values) -> Result<(), String> {
        match self {
            Store::Text => {}
            Store::Tag { dictionary, tags } => {
                let mut new: SmallVec<TermId, 4> = values
                    .tags
                    .iter()
                    .map(|tag| dictionary.intern(tag))
                    .collect();
                new.sort_unstable();
                new.dedup();
                if let Some(old) = tags.replace(id, &new) {
                    new.iter()
                        .filter(|tag| old.binary_search(tag).is_err())
                        .for_each(|&tag| dictionary.set(tag, id, 0));
                    old.iter()
                        .filter(|tag| new.binary_search(tag).is_err())
                        .for_each(|&tag| dictionary.remove(tag, id));
                }
            }
            Store::Numeric(numbers) => numbers.set(id, &values.codes),
            Store::Shape { shapes, bytes } => {
                *bytes += values.shape.as_ref().map_or(0, |shape| shape.heap_bytes());
                *bytes -= std::mem::replace(shapes.get_mut(id), values.shape)
                    .map_or(0, |shape| shape.heap_bytes());
            }
            Store::Vector {
                vectors,
                fingerprints,
            } => {
                let fingerprint = if values.vectors.is_empty() {
                    0
                } else {
                    xxh3_64(&values.vectors) | 1
                };
                let changed =
                    std::mem::replace(fingerprints.get_mut(id), fingerprint) != fingerprint;
                if fingerprint == 0 {
                    vectors.remove(id);
                } else if changed && vectors.insert(id, xxh3_64(key), &values.vectors).is_err() {
                    return Err("Invalid vector: an element is not finite".into());
                }
            }
        }
        Ok(())
    }
}
