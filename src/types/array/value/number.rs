//! Arithmetic on array elements, with the results of C's `long double`, as in Redis.
//!
//! That type is emulated, so integers and doubles are used for as long as their results are exact.

use std::cmp::Ordering;

use super::element::{Content, Element};
use slotwise_foundation::base::long_double::LongDouble;

/// Integers below this are exact as doubles.
const EXACT_LIMIT: u64 = 1 << f64::MANTISSA_DIGITS;

/// The value of an element or of a sum.
#[derive(Clone, Copy, Debug)]
pub enum Number {
    /// An integer.
    Integer(i64),
    /// A double. The sum of both infinities is NaN.
    Float(f64),
    /// Anything else.
    Long(LongDouble),
}

#[inline]
fn is_exact_sum(a: f64, b: f64) -> bool {
    (a + b) - a == b && (a + b) - b == a
}

impl Number {
    /// `None` if the element's text is not a number.
    #[inline]
    fn of(element: &Element) -> Option<Number> {
        match element.content() {
            Content::Integer(value) => Some(Number::Integer(value)),
            Content::Float(value) => Some(Number::Float(value)),
            Content::Bytes(text) => LongDouble::parse(text).map(Number::Long),
        }
    }

    #[inline]
    fn as_exact_f64(self) -> Option<f64> {
        match self {
            Number::Integer(value) if value.unsigned_abs() < EXACT_LIMIT => Some(value as f64),
            Number::Float(value) => Some(value),
            _ => None,
        }
    }

    /// `None` for NaN.
    fn widened(self) -> Option<LongDouble> {
        match self {
            Number::Integer(value) => Some(LongDouble::from_i64(value)),
            Number::Float(value) => LongDouble::from_f64(value),
            Number::Long(value) => Some(value),
        }
    }

    /// Adds an element to `sum`, if it is a number.
    #[inline(always)]
    pub fn accumulate(sum: &mut Option<Number>, element: &Element) {
        match (&mut *sum, element.content()) {
            (Some(Number::Integer(a)), Content::Integer(b)) if a.checked_add(b).is_some() => {
                *a += b
            }
            (Some(Number::Float(a)), Content::Float(b)) if is_exact_sum(*a, b) => *a += b,
            (Some(Number::Float(a)), Content::Integer(b))
                if b.unsigned_abs() < EXACT_LIMIT && is_exact_sum(*a, b as f64) =>
            {
                *a += b as f64
            }
            _ => Number::accumulate_any(sum, element),
        }
    }

    #[inline(never)]
    fn accumulate_any(sum: &mut Option<Number>, element: &Element) {
        if let Some(number) = Number::of(element) {
            *sum = Some(sum.map_or(number, |sum| sum.plus(number)));
        }
    }

    fn plus(self, other: Number) -> Number {
        match (self.as_exact_f64(), other.as_exact_f64()) {
            (Some(a), Some(b)) if is_exact_sum(a, b) => Number::Float(a + b),
            _ => {
                let sum = self
                    .widened()
                    .zip(other.widened())
                    .and_then(|(a, b)| a.add_unbounded(b));
                sum.map_or(Number::Float(f64::NAN), Number::Long)
            }
        }
    }

    /// Replaces `best` by an element that is a number and compares to it as `wanted`.
    #[inline(always)]
    pub fn keep_extreme(best: &mut Option<Number>, element: &Element, wanted: Ordering) {
        /// Asks for a branch. With a conditional move, each element would wait for the previous one.
        #[cold]
        fn rarely() {}
        fn keep<T: PartialOrd>(best: &mut T, value: T, wanted: Ordering) {
            if wanted.is_lt() && value < *best || wanted.is_gt() && value > *best {
                rarely();
                *best = value;
            }
        }
        match (&mut *best, element.content()) {
            (Some(Number::Integer(best)), Content::Integer(value)) => keep(best, value, wanted),
            (Some(Number::Float(best)), Content::Float(value)) => keep(best, value, wanted),
            _ => Number::keep_any_extreme(best, element, wanted),
        }
    }

    #[inline(never)]
    fn keep_any_extreme(best: &mut Option<Number>, element: &Element, wanted: Ordering) {
        if let Some(number) = Number::of(element)
            && best.is_none_or(|best| number.compare(best) == Some(wanted))
        {
            *best = Some(number);
        }
    }

    /// `None` if one is NaN.
    #[inline(always)]
    fn compare(self, other: Number) -> Option<Ordering> {
        if let (Number::Integer(a), Number::Integer(b)) = (self, other) {
            return Some(a.cmp(&b));
        }
        match (self.as_exact_f64(), other.as_exact_f64()) {
            (Some(a), Some(b)) => a.partial_cmp(&b),
            _ => Some(self.widened()?.compare(other.widened()?)),
        }
    }

    /// Rounds an element towards zero. `None` if it is not a number in the range of `i64`.
    #[inline(always)]
    pub fn truncated(element: &Element) -> Option<i64> {
        match element.content() {
            Content::Integer(value) => Some(value),
            Content::Float(value) if value.abs() < EXACT_LIMIT as f64 => Some(value as i64),
            _ => {
                let value = Number::of(element)?.widened()?;
                let ceiling = value.ceil_to_i64()?;
                let is_rounded_up = LongDouble::from_i64(ceiling).compare(value).is_gt();
                Some(ceiling - i64::from(is_rounded_up && !value.is_negative()))
            }
        }
    }

    /// The text with 17 significant digits.
    pub fn to_text(self) -> Vec<u8> {
        self.widened()
            .map_or_else(|| b"nan".to_vec(), LongDouble::to_general_text)
    }
}
