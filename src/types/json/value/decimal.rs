//! A number as decimal digits, which converts to and from text with integer arithmetic alone.
//!
//! One multiplication by a reciprocal power of five locates a decimal among the doubles, as in the Eisel-Lemire algorithm. That gives
//! its value, and shows whether it is canonical without formatting that value.

use super::number::Number;

/// Enough for the 17 digits that identify a double.
const DIGITS_BITS: u32 = 57;
const SCALE_MAX: u32 = 63;
/// A number with more zeros after the point is written with an exponent.
pub(super) const LEADING_ZEROS_MAX: usize = 4;
/// A decimal of up to this many digits is the shortest text of its nearest float, unless it ends in a zero.
pub(super) const DECIMAL_DIGITS_MAX: usize = 15;
/// An upper bound of the error of [`Nearest::offset`].
const OFFSET_ERROR: f64 = 2.5;

const POWERS_OF_TEN: [u64; 19] = {
    let (mut powers, mut at) = ([1; 19], 1);
    while at < powers.len() {
        powers[at] = 10 * powers[at - 1];
        at += 1;
    }
    powers
};

/// For each scale from 1: the 64 leading bits of `10^-scale`, and the power of two that multiplies them.
const RECIPROCALS: [(u64, i32); 27] = {
    let (mut reciprocals, mut scale) = ([(0, 0); 27], 1);
    while scale as usize <= reciprocals.len() {
        let power = 5u128.pow(scale);
        let shift = 64 + power.ilog2();
        reciprocals[scale as usize - 1] =
            (((1 << shift) / power) as u64, -((shift + scale) as i32));
        scale += 1;
    }
    reciprocals
};

/// `digits / 10^scale`. It is an integer if the scale is zero.
#[derive(Clone, Copy)]
pub(super) struct Decimal {
    pub is_negative: bool,
    pub digits: u64,
    pub scale: u32,
}

/// The double nearest to a decimal. Its distances have one arbitrary unit.
struct Nearest {
    magnitude: f64,
    /// From the double to the decimal.
    offset: f64,
    /// From the decimal to the next one with its scale.
    step: f64,
    /// From the double to the midpoints between it and its neighbors.
    radius: f64,
}

/// The next eight bytes, with each digit as its value, and the number of digits with which they start.
#[inline(always)]
fn next_digits(rest: &[u8]) -> (u64, u32) {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let word = match rest.first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => (rest.iter().rev()).fold(0, |word, byte| word << 8 | u64::from(*byte)),
    } ^ (ONES * u64::from(b'0'));
    let above_nine = (word.wrapping_add(ONES * 0x76) | word) & (ONES << 7);
    (word, above_nine.trailing_zeros() / 8)
}

/// The offset after the digits at `at`.
#[inline(always)]
pub(super) fn digits_end(text: &[u8], mut at: usize) -> usize {
    loop {
        match next_digits(&text[at..]).1 {
            8 => at += 8,
            count => return at + count as usize,
        }
    }
}

/// Appends the first `count` digits of a result of [`next_digits`] to `value`.
#[inline(always)]
fn append_digits(value: u64, word: u64, count: u32) -> Option<u64> {
    let digits = word.unbounded_shl(64 - 8 * count);
    let pairs = digits.wrapping_mul(10 << 8 | 1) >> 8 & 0x00ff_00ff_00ff_00ff;
    let quads = pairs.wrapping_mul(100 << 16 | 1) >> 16 & 0x0000_ffff_0000_ffff;
    let all = quads.wrapping_mul(10_000 << 32 | 1) >> 32;
    value
        .checked_mul(POWERS_OF_TEN[count as usize])?
        .checked_add(all)
}

/// Appends the digits at `at` to `value`, eight at a time. Also returns their end.
#[inline(always)]
fn read_digits(text: &[u8], mut at: usize, mut value: u64) -> Option<(u64, usize)> {
    loop {
        let (word, count) = next_digits(&text[at..]);
        if count < 8 {
            return Some((append_digits(value, word, count)?, at + count as usize));
        }
        // With a constant step, the next load does not wait for the count.
        (value, at) = (append_digits(value, word, 8)?, at + 8);
    }
}

impl Decimal {
    /// A shortcut of [`Decimal::read_fixed`] for the usual element of an embedding: `0.` and up to 23 digits, with more text after it.
    #[inline(always)]
    pub fn read_fraction(text: &[u8], start: usize) -> Option<(Decimal, usize)> {
        let window: &[u8; 27] = text.get(start..)?.first_chunk()?;
        let is_negative = window[0] == b'-';
        let sign = usize::from(is_negative);
        let fraction = window[sign..].strip_prefix(b"0.")?;
        let (word, mut scale) = next_digits(fraction);
        let mut digits = append_digits(0, word, scale)?;
        for at in [8, 16] {
            if scale == at {
                let (word, count) = next_digits(&fraction[at as usize..]);
                (digits, scale) = (append_digits(digits, word, count)?, at + count);
            }
        }
        let decimal = Decimal {
            is_negative,
            digits,
            scale,
        };
        (digits >> DIGITS_BITS == 0 && (1..24).contains(&scale))
            .then_some((decimal, start + sign + 2 + scale as usize))
    }

    /// Whether its text without an exponent is known to be canonical.
    #[inline(always)]
    pub fn is_canonical_fraction(self) -> bool {
        let least = (self.scale as usize).saturating_sub(LEADING_ZEROS_MAX + 1);
        POWERS_OF_TEN
            .get(least)
            .is_some_and(|it| self.digits >= *it)
            && match self.scale as usize <= DECIMAL_DIGITS_MAX {
                true => !self.digits.is_multiple_of(10),
                false => self.is_shortest(),
            }
    }

    /// Reads a JSON number up to its exponent, and returns that offset too. `None` if it is invalid or has too many digits.
    #[inline(always)]
    pub fn read_fixed(text: &[u8], start: usize) -> Option<(Decimal, usize)> {
        if let Some(found) = Decimal::read_fraction(text, start) {
            return Some(found);
        }
        let is_negative = *text.get(start)? == b'-';
        let first = start + usize::from(is_negative);
        let (integer, point) = match text.get(first)? {
            b'0' => (0, first + 1),
            b'1'..=b'9' => read_digits(text, first, 0)?,
            _ => return None,
        };
        let (digits, end) = match text.get(point) {
            Some(b'.') => read_digits(text, point + 1, integer).filter(|it| it.1 > point + 1)?,
            _ => (integer, point),
        };
        let scale = u32::try_from(end.saturating_sub(point + 1)).ok()?;
        let decimal = Decimal {
            is_negative,
            digits,
            scale,
        };
        (digits >> DIGITS_BITS == 0 && scale <= SCALE_MAX).then_some((decimal, end))
    }

    /// The same for canonical text, including a negative exponent.
    #[inline(always)]
    pub fn read(text: &[u8], start: usize) -> Option<(Decimal, usize)> {
        let (decimal, end) = Decimal::read_fixed(text, start)?;
        if !text[end..].starts_with(b"e-") {
            return Some((decimal, end));
        }
        let (exponent, end) = read_digits(text, end + 2, 0)?;
        let scale = decimal.scale + exponent as u32;
        (scale <= SCALE_MAX).then_some((Decimal { scale, ..decimal }, end))
    }

    /// Appends the text that [`Decimal::read`] has read.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        let mut buffer = itoa::Buffer::new();
        let (digits, scale) = (buffer.format(self.digits).as_bytes(), self.scale as usize);
        // Signs are unpredictable, so this avoids a branch.
        out.push(b'-');
        out.truncate(out.len() - usize::from(!self.is_negative));
        let mut write_with_point = |point: usize| {
            out.extend_from_slice(&digits[..point]);
            if point < digits.len() {
                out.push(b'.');
                out.extend_from_slice(&digits[point..]);
            }
        };
        match scale.checked_sub(digits.len()) {
            None => write_with_point(digits.len() - scale),
            Some(zeros @ ..=LEADING_ZEROS_MAX) => {
                out.extend_from_slice(b"0.0000");
                out.truncate(out.len() - LEADING_ZEROS_MAX + zeros);
                out.extend_from_slice(digits);
            }
            Some(zeros) => {
                write_with_point(1);
                out.extend_from_slice(b"e-");
                Number::Int(zeros as i64 + 1).write(out);
            }
        }
    }

    /// Its value, with the type that its text has.
    #[inline]
    pub fn to_number(self) -> Number {
        match self.scale {
            0 if self.is_negative => Number::Int(-(self.digits as i64)),
            0 => Number::Int(self.digits as i64),
            _ => Number::Float(self.to_f64()),
        }
    }

    /// The nearest double.
    #[inline]
    pub fn to_f64(self) -> f64 {
        let magnitude = (self.nearest()).map_or_else(|| self.exact_magnitude(), |it| it.magnitude);
        f64::from_bits(magnitude.to_bits() | u64::from(self.is_negative) << 63)
    }

    #[cold]
    fn exact_magnitude(self) -> f64 {
        match POWERS_OF_TEN.get(self.scale as usize) {
            // Both operands are exact, so the division rounds correctly.
            Some(power) if self.digits >> f64::MANTISSA_DIGITS == 0 => {
                self.digits as f64 / *power as f64
            }
            _ => format!("{}e-{}", self.digits, self.scale)
                .parse()
                .expect("it is a number"),
        }
    }

    /// True only if no shorter decimal has the same nearest double, and none of this length is nearer to it. About 1 % of such
    /// decimals are too close to a boundary to be recognized.
    #[inline(always)]
    pub fn is_shortest(self) -> bool {
        self.nearest().is_some_and(|nearest| {
            let (step, last_digit) = (nearest.step, (self.digits % 10) as f64);
            let reach = nearest.radius + OFFSET_ERROR;
            // The neighbors of a power of two are at different distances.
            (nearest.magnitude.to_bits() << 12 != 0)
                & (nearest.offset.abs() + OFFSET_ERROR < step / 2.0)
                & (nearest.offset - last_digit * step < -reach)
                & (nearest.offset + (10.0 - last_digit) * step > reach)
        })
    }

    /// `None` for integers, zero, tiny numbers, and those almost midway between two doubles.
    #[inline(always)]
    fn nearest(self) -> Option<Nearest> {
        let (reciprocal, exponent) = *RECIPROCALS.get((self.scale as usize).checked_sub(1)?)?;
        let zeros = self.digits.leading_zeros();
        let product =
            ((u128::from(self.digits.checked_shl(zeros)?) * u128::from(reciprocal)) >> 64) as u64;
        let extra_bits = 64 - f64::MANTISSA_DIGITS - product.leading_zeros();
        let significand = ((product >> (extra_bits - 1)) + 1) >> 1;
        let offset = product.wrapping_sub(significand << extra_bits) as i64 as f64;
        let radius = f64::from(1u32 << (extra_bits - 1));
        (offset.abs() + OFFSET_ERROR < radius).then(|| Nearest {
            magnitude: significand as i64 as f64
                * power_of_two(exponent + (64 + extra_bits - zeros) as i32),
            offset,
            step: (reciprocal >> 11) as f64 * power_of_two(zeros as i32 - 53),
            radius,
        })
    }
}

/// `exponent` is that of a normal double.
#[inline(always)]
pub(super) fn power_of_two(exponent: i32) -> f64 {
    f64::from_bits(((exponent + 1023) as u64) << 52)
}
