//! A shortcut for the JSON that client libraries write: canonical text, perhaps with a space after each comma and colon.
//!
//! Such text only has to be recognized and copied, which takes a third of the time of parsing and formatting it. The parser
//! still converts each number and string that may not be canonical. It also gets every text that is not recognized, so it
//! reports all errors. A property test and a fuzz target check that both ways agree.

use smallvec::SmallVec;

use super::decimal::{DECIMAL_DIGITS_MAX, Decimal, LEADING_ZEROS_MAX, digits_end};
use super::number::{Number, Precision};
use super::parse::{DEPTH_MAX, convert, has_duplicates};
use slotwise_foundation::base::hash::hash;

/// Integers of up to this many digits fit `i64`.
const INTEGER_DIGITS_MAX: usize = 18;

/// Appends the canonical text of `source`, and returns its depth. If that is `None`, `out` may have grown.
#[inline]
pub(super) fn copy(source: &str, precision: Option<Precision>, out: &mut Vec<u8>) -> Option<usize> {
    let mut copier = Copier {
        source,
        precision,
        out,
        copied: 0,
        depth_max: 0,
        names: SmallVec::new(),
    };
    let end = copier.value(0, 0).filter(|end| *end == source.len())?;
    copier.skip(end, end);
    Some(copier.depth_max)
}

/// Its methods take the offset of a token, and return the offset after it.
struct Copier<'a> {
    source: &'a str,
    precision: Option<Precision>,
    out: &'a mut Vec<u8>,
    /// The source up to here has been dealt with.
    copied: usize,
    depth_max: usize,
    /// The fingerprints of the names of all open objects.
    names: SmallVec<u64, 64>,
}

impl Copier<'_> {
    /// The byte at an offset, or zero after the end.
    #[inline(always)]
    fn byte(&self, at: usize) -> u8 {
        self.source.as_bytes().get(at).copied().unwrap_or(0)
    }

    /// Copies the source up to `start`, and leaves out what follows up to `end`.
    #[inline]
    fn skip(&mut self, start: usize, end: usize) {
        match &self.source.as_bytes()[self.copied..start] {
            // Between rounded numbers there is at most a comma, which is not worth a call.
            [] => {}
            [byte] => self.out.push(*byte),
            bytes => self.out.extend_from_slice(bytes),
        }
        self.copied = end;
    }

    #[inline(always)]
    fn space(&mut self, at: usize) -> usize {
        if self.byte(at) != b' ' {
            return at;
        }
        self.skip(at, at + 1);
        at + 1
    }

    /// Has the parser convert a scalar.
    fn convert(&mut self, start: usize, end: usize) -> Option<usize> {
        self.skip(start, end);
        convert(self.source.get(start..end)?, None, self.out).ok()?;
        Some(end)
    }

    #[inline(always)]
    fn value(&mut self, at: usize, depth: usize) -> Option<usize> {
        let word = |word: &[u8]| {
            let rest = &self.source.as_bytes()[at..];
            rest.starts_with(word).then_some(at + word.len())
        };
        match self.byte(at) {
            b'"' => match self.string(at)? {
                (end, true) => Some(end),
                (end, false) => self.convert(at, end),
            },
            b'-' | b'0'..=b'9' => self.number(at),
            b'{' => self.object(at + 1, depth + 1),
            b'[' => self.array(at + 1, depth + 1),
            b't' => word(b"true"),
            b'f' => word(b"false"),
            b'n' => word(b"null"),
            _ => None,
        }
    }

    fn array(&mut self, mut at: usize, depth: usize) -> Option<usize> {
        self.depth_max = Some(self.depth_max.max(depth)).filter(|_| depth <= DEPTH_MAX)?;
        if self.byte(at) != b']' {
            let mut precision = self.precision;
            let has_fractions = Decimal::read_fraction(self.source.as_bytes(), at).is_some();
            loop {
                if has_fractions {
                    at = self.fractions(at, precision)?;
                }
                at = match precision {
                    Some(to) if matches!(self.byte(at), b'-' | b'0'..=b'9') => {
                        self.rounded(at, to)?
                    }
                    _ => {
                        precision = None;
                        self.value(at, depth)?
                    }
                };
                if self.byte(at) != b',' {
                    break;
                }
                at = self.space(at + 1);
            }
        }
        (self.byte(at) == b']').then_some(at + 1)
    }

    /// Takes the usual elements of an embedding with their commas, up to the first other element or the last one.
    #[inline(never)]
    fn fractions(&mut self, mut at: usize, precision: Option<Precision>) -> Option<usize> {
        while let Some((decimal, end)) = Decimal::read_fraction(self.source.as_bytes(), at)
            && self.byte(end) == b','
        {
            if let Some(precision) = precision {
                self.skip(at, end);
                precision.write_shortened(decimal.to_f64(), self.out)?;
            } else if !decimal.is_canonical_fraction() {
                break;
            }
            at = self.space(end + 1);
        }
        Some(at)
    }

    #[inline(never)]
    fn is_shortest(&self, start: usize) -> bool {
        Decimal::read_fixed(self.source.as_bytes(), start).is_some_and(|it| it.0.is_shortest())
    }

    /// Writes a number that is rounded to `precision`.
    fn rounded(&mut self, start: usize, precision: Precision) -> Option<usize> {
        self.skip(start, start);
        let (value, end) = match Decimal::read_fixed(self.source.as_bytes(), start) {
            Some((decimal, end)) if !matches!(self.byte(end), b'e' | b'E') => {
                (decimal.to_f64(), end)
            }
            _ => {
                let (written, end) = (self.out.len(), self.number(start)?);
                self.skip(end, end);
                let number = Number::read(&self.out[written..])?;
                self.out.truncate(written);
                (number.to_f64(), end)
            }
        };
        self.copied = end;
        precision.write_shortened(value, self.out).map(|()| end)
    }

    fn object(&mut self, mut at: usize, depth: usize) -> Option<usize> {
        self.depth_max = Some(self.depth_max.max(depth)).filter(|_| depth <= DEPTH_MAX)?;
        // One bit for each fingerprint. In most small objects, no two names get the same.
        let (first_name, mut bits, mut collisions) = (self.names.len(), 0u128, 0);
        if self.byte(at) != b'}' {
            loop {
                let (end, is_canonical) = self.string(at)?;
                if self.byte(at) != b'"' || !is_canonical || self.byte(end) != b':' {
                    return None;
                }
                let name = fingerprint(&self.source.as_bytes()[at..end]);
                self.names.push(name);
                collisions |= bits & 1 << (name >> 57);
                bits |= 1 << (name >> 57);
                at = self.space(end + 1);
                at = self.value(at, depth)?;
                if self.byte(at) != b',' {
                    break;
                }
                at = self.space(at + 1);
            }
        }
        let is_unique = collisions == 0 || !has_duplicates(&mut self.names[first_name..]);
        self.names.truncate(first_name);
        (is_unique && self.byte(at) == b'}').then_some(at + 1)
    }

    /// Also returns whether the string is known to be canonical.
    #[inline(always)]
    fn string(&self, start: usize) -> Option<(usize, bool)> {
        const ONES: u64 = u64::from_ne_bytes([1; 8]);
        let (mut at, mut is_canonical) = (start + 1, true);
        loop {
            // The lowest flag marks the first quote, backslash or control character.
            while let Some(word) = self.source.as_bytes().get(at..)?.first_chunk() {
                let word = u64::from_le_bytes(*word);
                let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit);
                let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
                let flags = (equal(b'"') | equal(b'\\') | below(word, 0x20)) & !word & (ONES << 7);
                if flags != 0 {
                    at += flags.trailing_zeros() as usize / 8;
                    break;
                }
                at += 8;
            }
            match self.byte(at) {
                b'"' => return Some((at + 1, is_canonical)),
                b'\\' => {
                    is_canonical &= b"\"\\btnfr".contains(&self.byte(at + 1));
                    at += 2;
                }
                ..0x20 => return None,
                _ => at += 1,
            }
        }
    }

    #[inline(always)]
    fn digits(&self, mut at: usize) -> usize {
        while self.byte(at).is_ascii_digit() {
            at += 1;
        }
        at
    }

    #[inline(always)]
    fn number(&mut self, start: usize) -> Option<usize> {
        let first = start + usize::from(self.byte(start) == b'-');
        let point = self.digits(first);
        let starts_with_zero = self.byte(first) == b'0';
        let has_integer = point == first + 1 || (point > first && !starts_with_zero);
        let (mut end, is_canonical) = if self.byte(point) == b'.' {
            let end = digits_end(self.source.as_bytes(), point + 1);
            let has_fraction = end == point + 2 || (end > point + 2 && self.byte(end - 1) != b'0');
            let fraction = &self.source.as_bytes()[point + 1..];
            let is_tiny = starts_with_zero && fraction.starts_with(&[b'0'; LEADING_ZEROS_MAX + 1]);
            let is_shortest = end - first - 1 <= DECIMAL_DIGITS_MAX || self.is_shortest(start);
            (end, has_fraction && !is_tiny && is_shortest)
        } else {
            let is_negative_zero = starts_with_zero && first > start;
            (
                point,
                !is_negative_zero && point - first <= INTEGER_DIGITS_MAX,
            )
        };
        if matches!(self.byte(end), b'e' | b'E') {
            end = self.digits(end + 1 + usize::from(matches!(self.byte(end + 1), b'+' | b'-')));
        } else if has_integer && is_canonical {
            return Some(end);
        }
        self.convert(start, end)
    }
}

/// Equal for equal names, which come with their quotes. A collision only sends the text to the parser.
#[inline(always)]
fn fingerprint(name: &[u8]) -> u64 {
    const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
    let (low, high) = match (name.first_chunk(), name.last_chunk()) {
        _ if name.len() > 16 => return hash(name),
        (Some(first), Some(last)) => (u64::from_le_bytes(*first), u64::from_le_bytes(*last)),
        _ => match (name.first_chunk(), name.last_chunk()) {
            (Some(first), Some(last)) => (
                u64::from(u32::from_le_bytes(*first)),
                u64::from(u32::from_le_bytes(*last)),
            ),
            _ => (u64::from(name[1]), 0),
        },
    };
    (low.wrapping_mul(ODD).rotate_left(32) ^ high)
        .wrapping_add(name.len() as u64)
        .wrapping_mul(ODD)
}
