//! Formats a double with Grisu2 (Loitsch, "Printing Floating-Point Numbers Quickly and Accurately with Integers", 2010).
//!
//! For about one double in a thousand, its digits differ from the shortest ones of `format_f64`. That matters where Redis
//! stores a *string* as a double, as in the RDB encoding of arrays: only the same algorithm restores the same string.

use super::number::{NumberText, f64_as_i64, format_f64, format_f64_lay_out, format_u64};

/// Every eighth power of ten: its 64-bit significand, its binary exponent and its decimal exponent.
const POWERS: [(u64, i32, i32); 6] = [
    (0xfd87_b5f2_8300_ca0e, -157, -28),
    (0xbce5_0864_9211_1aeb, -130, -20),
    (0x8cbc_cc09_6f50_88cc, -103, -12),
    (0xd1b7_1758_e219_652c, -77, -4),
    (0x9c40_0000_0000_0000, -50, 4),
    (0xe8d4_a510_0000_0000, -24, 12),
];

/// The text that Redis prints, if that has no exponent.
pub fn format_f64_grisu(value: f64) -> NumberText {
    if !(1e-7..1e25).contains(&value.abs()) || f64_as_i64(value).is_some() {
        return format_f64(value);
    }
    let (digits, exponent) = digits_of(value.abs());
    let mut text = NumberText::from_bytes(if value < 0.0 { b"-" } else { b"" });
    format_f64_lay_out(&mut text, &format_u64(digits), exponent);
    text
}

/// Digits and a decimal exponent.
fn digits_of(value: f64) -> (u64, i32) {
    let (significand, exponent) = (
        value.to_bits() << 11 | 1 << 63,
        (value.to_bits() >> 52) as i32 - 1086,
    );
    let fitting = POWERS
        .into_iter()
        .find(|power| exponent + power.1 + 64 >= -60);
    let (power, binary, decimal) = fitting.expect("the table covers the range");
    let scaled = |x: u64| (u128::from(x) * u128::from(power) + (1 << 63)) >> 64;
    // Halfway to the neighboring doubles, narrowed by the error of scaling.
    let gap_below = if significand == 1 << 63 {
        1 << 9
    } else {
        1 << 10
    };
    let (lower, mut upper) = (
        scaled(significand - gap_below) + 1,
        scaled(significand + (1 << 10)) - 1,
    );
    let (mut width, mut distance) = (upper - lower, upper - scaled(significand));
    // Find the largest decimal unit that has a multiple in the interval.
    let (mut unit, mut place) = (1_u128 << -(exponent + binary + 64), 0);
    let fraction = unit - 1;
    if upper & fraction <= width {
        while upper % (unit * 10) <= width {
            (unit, place) = (unit * 10, place + 1);
        }
    } else {
        while upper & fraction >= width {
            (upper, width, distance, place) = (upper * 10, width * 10, distance * 10, place - 1);
        }
    }
    let (mut digits, mut rest) = (upper / unit, upper % unit);
    while rest + unit <= width && (rest + unit).abs_diff(distance) < rest.abs_diff(distance) {
        (digits, rest) = (digits - 1, rest + unit);
    }
    (digits as u64, place - decimal)
}
