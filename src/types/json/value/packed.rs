//! A long array of fractional numbers, such as an embedding, in less than half the size of its text.
//!
//! All elements have the same number of bits, which is the least that this array needs:
//!
//! ```text
//!  decimals:  | digits | scale - least scale | sign |
//!  singles:   | an f32 without the trailing zeros that all have |
//! ```
//!
//! Both reproduce the canonical text, so replies and files do not show the packing. An array of doubles was rejected: it takes 64 bits
//! however few digits the numbers have. A packed array is immutable; an edit turns it into a container.

use super::chunk::INLINE_MAX;
use super::decimal::Decimal;
use super::number::Number;

/// The most elements. It bounds the time for unpacking an array, or for writing it to a snapshot.
pub(super) const ELEMENTS_MAX: usize = 8192;

#[derive(Clone, Copy)]
enum Encoding {
    Decimals { scale_min: u8, scale_bits: u8 },
    Singles,
}

pub(super) struct PackedArray {
    pub words: Vec<u64>,
    len: u32,
    text_len: u32,
    element_bits: u32,
    encoding: Encoding,
}

/// False if a text has no array worth packing. It only looks at a few bytes.
#[inline]
pub(super) fn may_occur_in(text: &[u8]) -> bool {
    const SAMPLE_BYTES: usize = 64;
    let is_numeric = |sample: &[u8; SAMPLE_BYTES]| {
        sample.iter().all(|byte| matches!(byte, b','..=b'9' | b'e')) && sample.contains(&b'.')
    };
    text.len() > INLINE_MAX
        && text
            .chunks(INLINE_MAX / 2)
            .filter_map(<[u8]>::first_chunk)
            .any(is_numeric)
}

fn bit_width(value: u64) -> u32 {
    u64::BITS - value.leading_zeros()
}

/// Concatenates codes of `bits` bits.
fn pack(codes: impl ExactSizeIterator<Item = u64>, bits: u32) -> Vec<u64> {
    let mut words = Vec::with_capacity((codes.len() * bits as usize).div_ceil(64));
    let (mut word, mut used) = (0, 0);
    for code in codes {
        word |= code << used;
        used += bits;
        if used >= 64 {
            words.push(word);
            used -= 64;
            word = code.unbounded_shr(bits - used);
        }
    }
    words.extend((used > 0).then_some(word));
    words
}

/// The bits of each number as an `f32`, if none needs rounding.
fn singles(decimals: &[Decimal]) -> Option<Vec<u32>> {
    let mut singles = Vec::with_capacity(decimals.len());
    for decimal in decimals {
        let value = decimal.to_f64();
        if decimal.scale == 0 || f64::from(value as f32) != value {
            return None;
        }
        singles.push((value as f32).to_bits());
    }
    Some(singles)
}

impl PackedArray {
    /// Packs the value with which canonical text starts, if it is a suitable array.
    pub fn read(text: &[u8]) -> Option<PackedArray> {
        if !matches!(text, [b'[', b'-' | b'0'..=b'9', ..]) {
            return None;
        }
        let (mut decimals, mut at) = (Vec::with_capacity((text.len() / 8).min(1024)), 0);
        let (mut all_digits, mut scale_min, mut scale_max) = (0, u32::MAX, 0);
        while text[at] != b']' {
            let (decimal, end) = Decimal::read(text, at + 1)?;
            let has_only_integers = scale_max == 0 && at > INLINE_MAX;
            if text[end] == b'e' || decimals.len() == ELEMENTS_MAX || has_only_integers {
                return None;
            }
            all_digits |= decimal.digits;
            (scale_min, scale_max) = (scale_min.min(decimal.scale), scale_max.max(decimal.scale));
            decimals.push(decimal);
            at = end;
        }
        let scale_bits = bit_width((scale_max - scale_min).into());
        let decimal_bits = bit_width(all_digits) + scale_bits + 1;
        let singles = singles(&decimals).map(|singles| {
            let zeros = singles
                .iter()
                .fold(1 << 31, |all, it| all | it)
                .trailing_zeros();
            (singles, 32 - zeros)
        });
        let (words, element_bits, encoding) = match singles {
            Some((singles, bits)) if bits < decimal_bits => {
                let codes = singles.iter().map(|it| u64::from(it >> (32 - bits)));
                (pack(codes, bits), bits, Encoding::Singles)
            }
            _ => {
                let codes = decimals.iter().map(|it| {
                    (it.digits << scale_bits | u64::from(it.scale - scale_min)) << 1
                        | u64::from(it.is_negative)
                });
                let (scale_min, scale_bits) = (scale_min as u8, scale_bits as u8);
                (
                    pack(codes, decimal_bits),
                    decimal_bits,
                    Encoding::Decimals {
                        scale_min,
                        scale_bits,
                    },
                )
            }
        };
        (size_of_val(&words[..]) < at).then_some(PackedArray {
            words,
            len: decimals.len() as u32,
            text_len: at as u32 + 1,
            element_bits,
            encoding,
        })
    }

    pub fn len(&self) -> usize {
        self.len as usize
    }

    pub fn text_len(&self) -> usize {
        self.text_len as usize
    }

    #[inline(always)]
    fn element(&self, position: usize) -> Element {
        let bit = position * self.element_bits as usize;
        let word = |at: usize| u128::from(self.words.get(at).copied().unwrap_or(0));
        let pair = word(bit / 64 + 1) << 64 | word(bit / 64);
        let code = (pair >> (bit % 64)) as u64 & u64::MAX >> (64 - self.element_bits);
        match self.encoding {
            Encoding::Singles => {
                Element::Single(f32::from_bits((code as u32) << (32 - self.element_bits)))
            }
            Encoding::Decimals {
                scale_min,
                scale_bits,
            } => Element::Decimal(Decimal {
                is_negative: code & 1 == 1,
                digits: code >> (1 + scale_bits),
                scale: u32::from(scale_min) + (code as u32 >> 1 & ((1 << scale_bits) - 1)),
            }),
        }
    }

    pub fn get(&self, position: usize) -> Option<Number> {
        (position < self.len()).then(|| match self.element(position) {
            Element::Decimal(decimal) => decimal.to_number(),
            Element::Single(value) => Number::Float(value.into()),
        })
    }

    /// Appends the canonical text.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.reserve(self.text_len());
        for position in 0..self.len() {
            out.push(if position == 0 { b'[' } else { b',' });
            match self.element(position) {
                Element::Decimal(decimal) => decimal.write(out),
                Element::Single(value) => Number::Float(value.into()).write(out),
            }
        }
        out.push(b']');
    }
}

enum Element {
    Decimal(Decimal),
    Single(f32),
}
