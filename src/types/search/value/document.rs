//! How the index reads documents. The server implements these traits for hashes and JSON.

use std::cmp::Ordering;

use super::Language;
use slotwise_foundation::base::wire::{Input, Wire};

/// Identifies a document in one shard's index. It survives updates, and is reused after removal.
pub type DocId = u32;

/// Why a GEOSHAPE field with several values cannot be indexed.
pub const ARRAY_AS_SHAPE: &str = "Invalid JSON type: Array type cannot represent GEOMETRY field";

/// One value of a field.
#[derive(Clone, Copy, Debug)]
pub enum FieldValue<'a> {
    /// A hash field, which is parsed according to the field's type.
    Raw(&'a [u8]),
    /// A JSON string.
    String(&'a [u8]),
    /// A JSON number.
    Number(f64),
    /// A JSON boolean.
    Bool(bool),
    /// JSON null, which is ignored.
    Null,
    /// A JSON array of numbers, for a VECTOR field.
    Vector(&'a [f64]),
    /// A JSON value that keeps the document out of the index, with the reason.
    Unsupported(&'static str),
}

/// The value of a key.
pub trait Document {
    /// Visits each value of the schema's field at position `field`.
    fn read(&self, field: usize, visit: &mut dyn FnMut(FieldValue<'_>));

    /// The value of SCORE_FIELD.
    fn score(&self) -> Option<f64> {
        None
    }

    /// The value of LANGUAGE_FIELD.
    fn language(&self) -> Option<Language> {
        None
    }

    /// The value of PAYLOAD_FIELD.
    fn payload(&self) -> Option<Vec<u8>> {
        None
    }
}

/// A shard's keys, for what the index does not store: full vectors, payloads, and values that are not SORTABLE.
pub trait Source {
    /// Visits the document at `key`, if it exists.
    fn with_document(&self, key: &[u8], visit: &mut dyn FnMut(&dyn Document));

    /// Whether [`Source::is_hidden`] can return true.
    fn hides_keys(&self) -> bool {
        false
    }

    /// Whether the query must skip this key.
    fn is_hidden(&self, _key: &[u8]) -> bool {
        false
    }
}

/// The value by which a document is sorted.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum SortValue {
    /// No value. It sorts last in both directions.
    #[default]
    Missing,
    /// A number.
    Number(f64),
    /// A string.
    Text(Vec<u8>),
}

impl Wire for SortValue {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            SortValue::Missing => out.push(0),
            SortValue::Number(it) => {
                out.push(1);
                it.put(out);
            }
            SortValue::Text(it) => {
                out.push(2);
                it.put(out);
            }
        }
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        match u8::take(input)? {
            0 => Some(SortValue::Missing),
            1 => Wire::take(input).map(SortValue::Number),
            2 => Wire::take(input).map(SortValue::Text),
            _ => None,
        }
    }
}

/// Orders results that are otherwise equal. Shorter keys come first, so `item:9` precedes `item:10`.
#[inline]
pub fn compare_keys(a: &[u8], b: &[u8]) -> Ordering {
    a.len().cmp(&b.len()).then_with(|| a.cmp(b))
}
