//! Rows, and sort keys that compare as bytes.
//!
//! Each row has a unique *position*. A sort prepends its keys to it, so sorting is stable. The encoding of a value is never a
//! prefix of another, so encodings can be concatenated, and inverted for a descending order.

use smallvec::SmallVec;

use crate::value::Value;

/// Bytes whose lexicographic order is the order of rows or values.
pub(super) type Position = SmallVec<u8, 32>;

/// Greater than every other tag, inverted or not: null comes last in both directions.
const NULL_TAG: u8 = u8::MAX;

pub(super) struct Row {
    pub position: Position,
    pub values: Vec<Value>,
}

/// One property of SORTBY.
#[derive(Clone, Copy, Debug)]
pub struct SortKey {
    /// The number of its column.
    pub column: usize,
    /// DESC.
    pub descending: bool,
}

impl Row {
    /// The row's position after a sort by `keys`.
    pub fn position_by(&self, keys: &[SortKey]) -> Position {
        let mut position = Position::new();
        for key in keys {
            let (start, value) = (position.len(), &self.values[key.column]);
            encode(value, &mut position);
            if key.descending && !value.is_null() {
                position[start..].iter_mut().for_each(|byte| *byte = !*byte);
            }
        }
        position.extend_from_slice_copy(&self.position);
        position
    }
}

/// Shorter keys come first, so `doc:9` precedes `doc:10`.
pub(super) fn key_position(key: &[u8]) -> Position {
    let mut position = Position::from(&(key.len() as u32).to_be_bytes());
    position.extend_from_slice_copy(key);
    position
}

pub(super) fn encoded(value: &Value) -> Position {
    let mut position = Position::new();
    encode(value, &mut position);
    position
}

pub(super) fn encode(value: &Value, out: &mut Position) {
    match value {
        Value::Null => out.push(NULL_TAG),
        Value::Matches(it) => encode(&it.0, out),
        Value::Number(number) => {
            // All NaNs are equal, and so are both zeros.
            let bits = if number.is_nan() {
                u64::MAX >> 1
            } else {
                (number + 0.0).to_bits()
            };
            out.push(1);
            out.extend_from_slice_copy(
                &if bits >> 63 == 1 {
                    !bits
                } else {
                    bits | 1 << 63
                }
                .to_be_bytes(),
            );
        }
        Value::Text(text) => {
            out.push(2);
            for piece in text.split_inclusive(|byte| *byte == 0) {
                out.extend_from_slice_copy(piece);
                if piece.ends_with(&[0]) {
                    out.push(1);
                }
            }
            out.extend_from_slice_copy(&[0, 0]);
        }
        Value::List(items) | Value::Map(items) => {
            out.push(3);
            items.iter().for_each(|item| encode(item, out));
            out.push(0);
        }
    }
}
