//! The values of expressions and of aggregation rows.

use std::borrow::Cow;
use std::sync::Arc;

use slotwise_foundation::base::number::{append_i64, parse_f64};
use slotwise_foundation::base::printf::append_general;
use slotwise_foundation::base::wire::{Input, Wire};

/// Significant digits of a fraction in a reply, as in Redis.
const PRECISION: usize = 12;

/// A dynamically typed value. Cloning takes constant time.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Value {
    /// An absent field, or the result of an operation on the wrong type.
    #[default]
    Null,
    /// A number. Truth values are 0 and 1.
    Number(f64),
    /// Any bytes.
    Text(Arc<[u8]>),
    /// An array.
    List(Arc<[Value]>),
    /// Alternating names and values.
    Map(Arc<[Value]>),
    /// The matches of a JSONPath in dialect 3: the first value, with which steps compute, and the JSON array that replies show.
    Matches(Arc<(Value, Vec<u8>)>),
}

impl Wire for Value {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Value::Null => out.push(0),
            Value::Number(it) => {
                out.push(1);
                it.put(out);
            }
            Value::Text(it) => {
                out.push(2);
                it.put(out);
            }
            Value::List(it) => {
                out.push(3);
                it.put(out);
            }
            Value::Matches(it) => {
                out.push(5);
                it.0.put(out);
                it.1.put(out);
            }
            Value::Map(it) => {
                out.push(4);
                it.put(out);
            }
        }
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        match u8::take(input)? {
            5 => {
                let first = Value::take_plain(u8::take(input)?, input)?;
                Some(Value::Matches(Arc::new((first, Wire::take(input)?))))
            }
            tag => Value::take_plain(tag, input),
        }
    }
}

impl Value {
    fn take_plain(tag: u8, input: &mut Input<'_>) -> Option<Self> {
        match tag {
            0 => Some(Value::Null),
            1 => Wire::take(input).map(Value::Number),
            2 => Wire::take(input).map(Value::Text),
            3 => Wire::take(input).map(Value::List),
            4 => Wire::take(input)
                .filter(|it: &Arc<[Value]>| it.len().is_multiple_of(2))
                .map(Value::Map),
            _ => None,
        }
    }

    /// The value with which steps compute.
    pub fn operand(&self) -> &Value {
        match self {
            Value::Matches(it) => &it.0,
            _ => self,
        }
    }

    /// Copies the bytes.
    pub fn text(bytes: &[u8]) -> Value {
        Value::Text(bytes.into())
    }

    /// Whether this is `Null`.
    pub fn is_null(&self) -> bool {
        matches!(self.operand(), Value::Null)
    }

    /// Null, zero and empty values are false.
    pub fn is_true(&self) -> bool {
        match self {
            Value::Null => false,
            Value::Matches(it) => it.0.is_true(),
            Value::Number(number) => *number != 0.0,
            Value::Text(text) => !text.is_empty(),
            Value::List(items) | Value::Map(items) => !items.is_empty(),
        }
    }

    /// A number, or text that spells one.
    pub fn to_number(&self) -> Option<f64> {
        match self.operand() {
            Value::Number(number) => Some(*number),
            Value::Text(text) => parse_f64(text),
            _ => None,
        }
    }

    /// Text, or a number or JSON matches as replies show them.
    pub fn to_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Value::Number(number) => Some(Cow::Owned(number_text(*number))),
            Value::Text(text) => Some(Cow::Borrowed(text)),
            Value::Matches(it) => Some(Cow::Borrowed(&it.1)),
            _ => None,
        }
    }

    /// The elements of a list; any other value is its own only element.
    pub fn elements(&self) -> &[Value] {
        match self {
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// Approximate memory use, as if nothing were shared.
    pub fn bytes(&self) -> usize {
        const ARC_HEADER: usize = 2 * size_of::<usize>();
        size_of::<Value>()
            + match self {
                Value::Null | Value::Number(_) => 0,
                Value::Matches(it) => ARC_HEADER + it.0.bytes() + it.1.len(),
                Value::Text(text) => ARC_HEADER + text.len(),
                Value::List(items) | Value::Map(items) => ARC_HEADER + total_bytes(items),
            }
    }
}

/// The sum of [`Value::bytes`].
pub fn total_bytes(values: &[Value]) -> usize {
    values.iter().map(Value::bytes).sum()
}

fn number_text(number: f64) -> Vec<u8> {
    let mut text = Vec::new();
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        append_i64(&mut text, number as i64);
    } else if number.is_finite() {
        append_general(&mut text, number, PRECISION);
    } else {
        text.extend(number.to_string().to_lowercase().bytes());
    }
    text
}

impl From<bool> for Value {
    fn from(truth: bool) -> Value {
        Value::Number(f64::from(truth))
    }
}
