//! JSON numbers: their canonical text, arithmetic, and rounding to the narrow types of `JSON.SET ... FPHA`.

use std::cmp::Ordering;

use super::decimal::power_of_two;
use super::error::JsonError;

/// A number. `1` and `1.0` are distinct.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    /// An integer that fits `i64`.
    Int(i64),
    /// An integer above `i64::MAX`. Outside arrays, Redis calculates with it as a float.
    Unsigned(u64),
    /// Any other number. It is finite.
    Float(f64),
}

/// The operation of JSON.NUMINCRBY, JSON.NUMMULTBY or JSON.NUMPOWBY.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arithmetic {
    /// Addition.
    Add,
    /// Multiplication.
    Multiply,
    /// Exponentiation.
    Power,
}

impl From<u64> for Number {
    #[inline]
    fn from(value: u64) -> Number {
        i64::try_from(value).map_or(Number::Unsigned(value), Number::Int)
    }
}

impl Number {
    /// Reads a number in canonical text; `None` for other values.
    pub(super) fn read(text: &[u8]) -> Option<Number> {
        if !matches!(text.first()?, b'-' | b'0'..=b'9') {
            return None;
        }
        let text = str::from_utf8(text).ok()?;
        (text.parse().map(Number::Int).ok())
            .or_else(|| text.parse().map(Number::Unsigned).ok())
            .or_else(|| text.parse().map(Number::Float).ok())
    }

    /// Appends the canonical text.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        self.with_text(|text| out.extend_from_slice(text));
    }

    /// The length of the canonical text.
    pub(super) fn text_len(self) -> usize {
        self.with_text(<[u8]>::len)
    }

    /// Calls `use_text` with the canonical text.
    #[inline]
    pub fn with_text<R>(self, use_text: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Number::Int(value) => use_text(itoa::Buffer::new().format(value).as_bytes()),
            Number::Unsigned(value) => use_text(itoa::Buffer::new().format(value).as_bytes()),
            Number::Float(value) => {
                let mut buffer = zmij::Buffer::new();
                let text = buffer.format_finite(value);
                match value.abs() < 1e15 {
                    true => use_text(text.as_bytes()),
                    // Redis prints 1e30, not 1e+30.
                    false => use_text(text.replace('+', "").as_bytes()),
                }
            }
        }
    }

    /// The nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Number::Int(value) => value as f64,
            Number::Unsigned(value) => value as f64,
            Number::Float(value) => value,
        }
    }

    /// Compares by value.
    pub(super) fn compare(self, other: Number) -> Option<Ordering> {
        match (self, other) {
            (Number::Int(a), Number::Int(b)) => Some(a.cmp(&b)),
            (Number::Unsigned(a), Number::Unsigned(b)) => Some(a.cmp(&b)),
            (a, b) => a.to_f64().partial_cmp(&b.to_f64()),
        }
    }

    /// [`Number::calculate`] for an element of an array, where integers stay exact up to `u64::MAX`.
    pub fn calculate_element(
        self,
        operation: Arithmetic,
        operand: Number,
    ) -> Result<Number, JsonError> {
        let wide = |number| match number {
            Number::Int(value) => Some(i128::from(value)),
            Number::Unsigned(value) => Some(i128::from(value)),
            Number::Float(_) => None,
        };
        let (Some(a), Some(b)) = (wide(self), wide(operand)) else {
            return self
                .calculate(operation, operand)
                .or(Err(JsonError::Overflow));
        };
        let result = match operation {
            Arithmetic::Add => a.checked_add(b),
            Arithmetic::Multiply => a.checked_mul(b),
            Arithmetic::Power => u32::try_from(b).ok().and_then(|b| a.checked_pow(b)),
        };
        let result = result.ok_or(JsonError::Overflow)?;
        let signed = i64::try_from(result).map(Number::Int);
        signed
            .or(u64::try_from(result).map(Number::Unsigned))
            .or(Err(JsonError::Overflow))
    }

    /// The result is an integer if both operands are.
    pub fn calculate(self, operation: Arithmetic, operand: Number) -> Result<Number, JsonError> {
        if let (Number::Int(a), Number::Int(b)) = (self, operand) {
            let result = match operation {
                Arithmetic::Add => a.checked_add(b),
                Arithmetic::Multiply => a.checked_mul(b),
                Arithmetic::Power => u32::try_from(b).ok().and_then(|b| a.checked_pow(b)),
            };
            return result.map(Number::Int).ok_or(JsonError::Overflow);
        }
        let (a, b) = (self.to_f64(), operand.to_f64());
        let result = match operation {
            Arithmetic::Add => a + b,
            Arithmetic::Multiply => a * b,
            Arithmetic::Power => a.powf(b),
        };
        match result.is_finite() {
            true => Ok(Number::Float(result)),
            false => Err(JsonError::NotFinite),
        }
    }
}

/// A floating-point type of arrays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    /// IEEE 754 binary16.
    F16,
    /// bfloat16.
    Bf16,
    /// IEEE 754 binary32.
    F32,
    /// IEEE 754 binary64.
    F64,
}

/// Five significant digits identify any 16-bit float.
const HALF_DIGITS_MAX: i32 = 5;

impl Precision {
    /// The name in error messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            Precision::F16 => "F16",
            Precision::Bf16 => "BF16",
            Precision::F32 => "F32",
            Precision::F64 => "F64",
        }
    }

    /// Rounds to this type, and returns the shortest decimal that identifies the result in it. `None` if it is out of range.
    pub fn shorten(self, value: f64) -> Option<f64> {
        let rounded = self.round(value)?;
        match self {
            Precision::F64 => Some(rounded),
            Precision::F32 => zmij::Buffer::new().format(rounded as f32).parse().ok(),
            _ if rounded.fract() == 0.0 => Some(rounded),
            _ => {
                let magnitude = rounded.abs().log10().floor() as i32;
                (1..=HALF_DIGITS_MAX)
                    .map(|digits| round_decimal(rounded, digits - 1 - magnitude))
                    .find(|decimal| self.round(*decimal) == Some(rounded))
                    .or(Some(rounded))
            }
        }
    }

    /// Appends the canonical text of [`Precision::shorten`].
    #[inline]
    pub(super) fn write_shortened(self, value: f64, out: &mut Vec<u8>) -> Option<()> {
        match (self, value.abs()) {
            // In this range, neither type is written with an exponent.
            (Precision::F32, 1e-4..1e6) => {
                out.extend_from_slice(zmij::Buffer::new().format_finite(value as f32).as_bytes())
            }
            _ => Number::Float(self.shorten(value)?).write(out),
        }
        Some(())
    }

    /// The nearest value of this type, with ties to even.
    fn round(self, value: f64) -> Option<f64> {
        let (fraction_bits, exponent_max) = match self {
            Precision::F16 => (10, 15),
            Precision::Bf16 => (7, 127),
            Precision::F32 => (23, 127),
            Precision::F64 => return value.is_finite().then_some(value),
        };
        let exponent = (value.to_bits() >> 52 & 0x7ff) as i32 - 1023;
        let spacing = power_of_two(exponent.max(1 - exponent_max) - fraction_bits);
        // The last bit of this sum has the weight `spacing`, so the addition does the rounding.
        let bias = spacing * power_of_two(52);
        let magnitude = (value.abs() + bias) - bias;
        (magnitude < power_of_two(exponent_max + 1)).then_some(magnitude.copysign(value))
    }
}

/// The float nearest to `value` rounded to this many decimal places.
fn round_decimal(value: f64, places: i32) -> f64 {
    /// The largest power of ten that is a float.
    const EXACT_PLACES_MAX: i32 = 22;
    let scale = 10f64.powi(places);
    let digits = (value * scale).round();
    match places {
        0..=EXACT_PLACES_MAX => digits / scale,
        _ => format!("{digits}e{}", -places).parse().unwrap_or(value),
    }
}
