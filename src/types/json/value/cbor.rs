//! Converts the CBOR (RFC 8949) in which Redis 8.8 stores a JSON document to JSON text, while it arrives.
//!
//! Redis writes definite lengths only. An array of numbers may be a little-endian typed array (RFC 8746): a tag, and a byte
//! string with the elements. A narrow float keeps its exact value, although Redis prints fewer digits for a whole array.

use crate::{DEPTH_MAX, Number, Precision, write_string};

/// The major types.
const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;

/// Whole first bytes.
const FALSE: u8 = 0xf4;
const TRUE: u8 = 0xf5;
const NULL: u8 = 0xf6;
const FLOAT_16: u8 = 0xf9;
const FLOAT_32: u8 = 0xfa;
const FLOAT_64: u8 = 0xfb;

/// Redis's own tag for an array of bfloat16.
const BFLOAT_16_TAG: u64 = 0x10000;

/// The type of a typed array's elements.
#[derive(Clone, Copy)]
enum Element {
    /// With the width in bytes.
    Unsigned(usize),
    Signed(usize),
    Float(Precision),
}

impl Element {
    fn of_tag(tag: u64) -> Option<Element> {
        Some(match tag {
            64 => Element::Unsigned(1),
            69..=71 => Element::Unsigned(1 << (tag - 68)),
            72 => Element::Signed(1),
            77..=79 => Element::Signed(1 << (tag - 76)),
            84 => Element::Float(Precision::F16),
            85 => Element::Float(Precision::F32),
            86 => Element::Float(Precision::F64),
            BFLOAT_16_TAG => Element::Float(Precision::Bf16),
            _ => return None,
        })
    }

    fn width(self) -> usize {
        match self {
            Element::Unsigned(width) | Element::Signed(width) => width,
            Element::Float(Precision::F16 | Precision::Bf16) => 2,
            Element::Float(Precision::F32) => 4,
            Element::Float(Precision::F64) => 8,
        }
    }

    fn write(self, bytes: &[u8], out: &mut Vec<u8>) {
        let bits = (bytes.iter().rev()).fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        let unused = 64 - 8 * bytes.len();
        match self {
            Element::Unsigned(_) => Number::from(bits).write(out),
            Element::Signed(_) => Number::Int((bits << unused) as i64 >> unused).write(out),
            Element::Float(precision) => write_float(float(precision, bits), out),
        }
    }
}

fn float(precision: Precision, bits: u64) -> f64 {
    match precision {
        Precision::F16 => {
            let (exponent, fraction) = ((bits >> 10 & 0x1f) as i32, (bits & 0x3ff) as f64);
            let magnitude = match exponent {
                0 => fraction * 2f64.powi(-24),
                0x1f => f64::NAN,
                _ => (1024.0 + fraction) * 2f64.powi(exponent - 25),
            };
            if bits >> 15 == 0 {
                magnitude
            } else {
                -magnitude
            }
        }
        Precision::Bf16 => f32::from_bits((bits << 16) as u32).into(),
        Precision::F32 => f32::from_bits(bits as u32).into(),
        Precision::F64 => f64::from_bits(bits),
    }
}

/// JSON has no infinity and no NaN. Redis loads them as null.
fn write_float(value: f64, out: &mut Vec<u8>) {
    match value.is_finite() {
        true => Number::Float(value).write(out),
        false => out.extend_from_slice(b"null"),
    }
}

#[derive(Clone, Copy)]
enum Shape {
    Array,
    Map,
    Typed(Element),
}

/// A container whose end has not been reached.
struct Open {
    shape: Shape,
    /// Items in all; a map has two for each member.
    items: u64,
    /// Items that have begun.
    begun: u64,
}

/// Why the conversion stops.
enum Stop {
    NeedsMore,
    Invalid(&'static str),
}

fn take<'a>(input: &mut &'a [u8], len: u64) -> Result<&'a [u8], Stop> {
    input.split_off(..len as usize).ok_or(Stop::NeedsMore)
}

/// The first byte of an item, and its argument.
fn head(input: &mut &[u8]) -> Result<(u8, u64), Stop> {
    let first = take(input, 1)?[0];
    let argument = match first & 0x1f {
        small @ ..24 => u64::from(small),
        width @ 24..28 => {
            let bytes = take(input, 1 << (width - 24))?.iter();
            bytes.fold(0, |value, byte| value << 8 | u64::from(*byte))
        }
        _ => return Err(Stop::Invalid("CBOR with an indefinite length")),
    };
    Ok((first, argument))
}

/// The state of a conversion.
#[derive(Default)]
pub(super) struct Converter {
    /// Bytes that have arrived, from the first item that is incomplete.
    pub pending: Vec<u8>,
    open: Vec<Open>,
    has_root: bool,
}

impl Converter {
    /// Converts the pending bytes. The result still has to be checked as JSON: strings may be invalid UTF-8.
    pub fn advance(&mut self, is_last: bool, out: &mut Vec<u8>) -> Result<(), &'static str> {
        let mut pending = std::mem::take(&mut self.pending);
        let mut rest = pending.as_slice();
        while !(self.has_root && self.open.is_empty()) {
            let (mut input, written) = (rest, out.len());
            match self.convert_item(&mut input, out) {
                Ok(()) => rest = input,
                Err(Stop::Invalid(reason)) => return Err(reason),
                Err(Stop::NeedsMore) if is_last => return Err("truncated CBOR"),
                Err(Stop::NeedsMore) => {
                    out.truncate(written);
                    pending.drain(..pending.len() - rest.len());
                    self.pending = pending;
                    return Ok(());
                }
            }
        }
        rest.is_empty()
            .then_some(())
            .ok_or("bytes after the CBOR value")
    }

    /// Converts one scalar, or the beginning of a container. The state changes only if that succeeds.
    fn convert_item(&mut self, input: &mut &[u8], out: &mut Vec<u8>) -> Result<(), Stop> {
        let parent = self.open.last().map(|open| (open.shape, open.begun));
        match parent {
            None | Some((_, 0)) => {}
            Some((Shape::Map, begun)) if begun % 2 == 1 => out.push(b':'),
            Some(_) => out.push(b','),
        }
        let opened = match parent {
            Some((Shape::Typed(element), _)) => {
                element.write(take(input, element.width() as u64)?, out);
                None
            }
            _ => convert_head(input, out)?,
        };
        if opened.is_some() && self.open.len() == DEPTH_MAX {
            return Err(Stop::Invalid("the JSON document is nested too deeply"));
        }
        self.has_root = true;
        if let Some(parent) = self.open.last_mut() {
            parent.begun += 1;
        }
        self.open.extend(opened);
        while let Some(closed) = self.open.pop_if(|open| open.begun == open.items) {
            out.push(match closed.shape {
                Shape::Map => b'}',
                Shape::Array | Shape::Typed(_) => b']',
            });
        }
        Ok(())
    }
}

/// Writes a scalar, or opens a container and returns it.
fn convert_head(input: &mut &[u8], out: &mut Vec<u8>) -> Result<Option<Open>, Stop> {
    const UNSUPPORTED: Stop = Stop::Invalid("a CBOR item that JSON does not have");
    let (first, argument) = head(input)?;
    let mut open = |bracket, shape, items| {
        out.push(bracket);
        let begun = 0;
        Ok(Some(Open {
            shape,
            items,
            begun,
        }))
    };
    match (first >> 5, first) {
        (ARRAY, _) => return open(b'[', Shape::Array, argument),
        (MAP, _) => return open(b'{', Shape::Map, argument.saturating_mul(2)),
        (TAG, _) => {
            let element = Element::of_tag(argument).ok_or(UNSUPPORTED)?;
            let ((first, len), width) = (head(input)?, element.width() as u64);
            return match first >> 5 == BYTES && len.is_multiple_of(width) {
                true => open(b'[', Shape::Typed(element), len / width),
                false => Err(Stop::Invalid("an invalid typed array in CBOR")),
            };
        }
        (UNSIGNED, _) => Number::from(argument).write(out),
        (NEGATIVE, _) => Number::Int(!i64::try_from(argument).or(Err(UNSUPPORTED))?).write(out),
        (TEXT, _) => write_string(take(input, argument)?, out),
        (_, FALSE) => out.extend_from_slice(b"false"),
        (_, TRUE) => out.extend_from_slice(b"true"),
        (_, NULL) => out.extend_from_slice(b"null"),
        (_, FLOAT_16) => write_float(float(Precision::F16, argument), out),
        (_, FLOAT_32) => write_float(float(Precision::F32, argument), out),
        (_, FLOAT_64) => write_float(float(Precision::F64, argument), out),
        _ => return Err(UNSUPPORTED),
    }
    Ok(None)
}
