//! Doubles as C's `%g` prints them.

use super::number::format_f64;

/// Appends a finite number as C's `%.{precision}g`. If its shortest text has no more digits than the precision, that is the same.
pub fn append_general(out: &mut Vec<u8>, number: f64, precision: usize) {
    let shortest = format_f64(number);
    let digits = shortest.iter().filter(|byte| byte.is_ascii_digit()).count();
    if digits <= precision && !shortest.contains(&b'e') && (number == 0.0 || number.abs() >= 1e-4) {
        out.extend_from_slice(&shortest);
    } else {
        out.extend_from_slice(general(number, precision).as_bytes());
    }
}

/// A finite number as C's `%.{precision}g`.
fn general(number: f64, precision: usize) -> String {
    if number == 0.0 {
        return if number.is_sign_negative() { "-0" } else { "0" }.to_owned();
    }
    let text = format!("{:.*e}", precision - 1, number);
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if exponent < -4 || exponent >= precision as i32 {
        let digits = without_zeros(digits);
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{digits}e{sign}{:02}", exponent.unsigned_abs());
    }
    let decimals = (precision as i32 - 1 - exponent).max(0) as usize;
    without_zeros(&format!("{number:.decimals$}")).to_owned()
}

/// Without the zeros at the end of a fraction.
fn without_zeros(text: &str) -> &str {
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::{append_general, general};

    #[test]
    fn the_shortest_text_is_used_only_where_printf_writes_the_same() {
        let mut random = crate::base::random::Random::new(9);
        for _ in 0..20_000 {
            let digits = random.below(17) as u32;
            let number = (random.below(10_u64.pow(digits)) as f64 - 2.0)
                / 10_f64.powi(random.below(12) as i32);
            let precision = [14, 14, 1, 3, 8][random.below(5) as usize];
            let mut text = Vec::new();
            append_general(&mut text, number, precision);
            assert_eq!(
                text,
                general(number, precision).as_bytes(),
                "{number:?} at {precision}"
            );
        }
    }

    #[test]
    fn numbers_look_as_printf_writes_them() {
        for (number, text) in [
            (0.1, "0.1"),
            (100.0, "100"),
            (1e15, "1e+15"),
            (123456789012345.0, "1.2345678901234e+14"),
            (-1.5e-7, "-1.5e-07"),
            (0.0001, "0.0001"),
            (1.0 / 3.0, "0.33333333333333"),
            (99999999999999.0, "99999999999999"),
            (1e300, "1e+300"),
        ] {
            assert_eq!(general(number, 14), text);
        }
        assert_eq!(general(2.46813, 3), "2.47");
    }
}
