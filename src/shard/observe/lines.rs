//! The text of INFO as it is written: headings, and lines of `name:value`. INFO has some 250 fields, and `std::fmt` would take most
//! of its time, so the usual kinds of values are written directly.

use std::fmt::{Arguments, Write};

use crate::replication::Replid;

/// Room for the default sections.
const USUAL_BYTES: usize = 8 * 1024;

/// The value of a field.
pub(super) trait FieldValue {
    fn append_to(&self, text: &mut String);
}

macro_rules! integers {
    ($($type:ty),*) => {$(
        impl FieldValue for $type {
            fn append_to(&self, text: &mut String) {
                match *self {
                    0 => text.push('0'),
                    _ => text.push_str(itoa::Buffer::new().format(*self)),
                }
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, usize, i32, i64);

impl FieldValue for str {
    fn append_to(&self, text: &mut String) {
        text.push_str(self);
    }
}

impl FieldValue for String {
    fn append_to(&self, text: &mut String) {
        text.push_str(self);
    }
}

impl FieldValue for Arguments<'_> {
    fn append_to(&self, text: &mut String) {
        let _ = text.write_fmt(*self); // writing to a String cannot fail
    }
}

impl FieldValue for Replid {
    fn append_to(&self, text: &mut String) {
        format_args!("{self}").append_to(text);
    }
}

impl<T: FieldValue + ?Sized> FieldValue for &T {
    fn append_to(&self, text: &mut String) {
        (**self).append_to(text);
    }
}

/// One after the other.
impl<A: FieldValue, B: FieldValue> FieldValue for (A, B) {
    fn append_to(&self, text: &mut String) {
        self.0.append_to(text);
        self.1.append_to(text);
    }
}

/// A number with a fixed count of decimals, at most six.
pub(super) struct Fixed(pub f64, pub u32);

impl FieldValue for Fixed {
    fn append_to(&self, text: &mut String) {
        let (value, decimals) = (self.0, self.1 as usize);
        let scale = 10_u64.pow(self.1);
        let scaled = value * scale as f64;
        // The product is rounded, which matters only near a tie.
        let is_near_tie = (scaled - scaled as u64 as f64 - 0.5).abs() < 1e-3;
        if value.is_sign_negative() || !(0.0..1e12).contains(&scaled) || is_near_tie {
            return format_args!("{value:.decimals$}").append_to(text);
        }
        let units = (scaled + 0.5) as u64;
        (units / scale).append_to(text);
        text.push('.');
        // A leading one keeps the zeros after the point.
        text.push_str(&itoa::Buffer::new().format(scale + units % scale)[1..]);
    }
}

/// Bytes with a unit, as Redis writes them for people.
pub(super) struct Human(pub u64);

impl FieldValue for Human {
    fn append_to(&self, text: &mut String) {
        const UNITS: [(u64, &str); 5] = [
            (1 << 50, "P"),
            (1 << 40, "T"),
            (1 << 30, "G"),
            (1 << 20, "M"),
            (1 << 10, "K"),
        ];
        match UNITS.iter().find(|(size, _)| self.0 >= *size) {
            Some((size, unit)) => (Fixed(self.0 as f64 / *size as f64, 2), unit).append_to(text),
            None => (self.0, "B").append_to(text),
        }
    }
}

/// Lines of `name:value`.
pub(super) struct Lines {
    text: String,
}

impl Default for Lines {
    fn default() -> Self {
        Lines {
            text: String::with_capacity(USUAL_BYTES),
        }
    }
}

impl Lines {
    pub fn heading(&mut self, name: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        self.text.push_str("# ");
        self.text.push_str(name);
        self.text.push_str("\r\n");
    }

    pub fn put(&mut self, name: &str, value: impl FieldValue) {
        self.text.push_str(name);
        self.text.push(':');
        value.append_to(&mut self.text);
        self.text.push('\r');
        self.text.push('\n');
    }

    /// The same for a name in two parts.
    pub fn put_joined(&mut self, stem: &str, suffix: &str, value: impl FieldValue) {
        self.text.push_str(stem);
        self.put(suffix, value);
    }

    /// Writes a line for each row, with a label of at most 16 bytes before each number. There may be a row for each shard, so
    /// this avoids a call of `memcpy` for every piece.
    pub fn table<const N: usize>(
        &mut self,
        labels: [&str; N],
        rows: impl Iterator<Item = [u64; N]>,
    ) {
        const LABEL_MAX: usize = 16;
        let labels = labels.map(|label| {
            let mut padded = [0; LABEL_MAX];
            padded[..label.len()].copy_from_slice(label.as_bytes());
            (padded, label.len())
        });
        let (mut bytes, mut end) = (vec![0; USUAL_BYTES], 0);
        for row in rows {
            if bytes.len() - end < N * (LABEL_MAX + 20) + 2 {
                bytes.resize(2 * bytes.len(), 0);
            }
            for ((label, length), mut number) in labels.iter().zip(row) {
                bytes[end..end + LABEL_MAX].copy_from_slice(label);
                let start = end + length;
                end = start + 1 + number.checked_ilog10().unwrap_or(0) as usize;
                for digit in bytes[start..end].iter_mut().rev() {
                    (*digit, number) = (b'0' + (number % 10) as u8, number / 10);
                }
            }
            bytes[end..end + 2].copy_from_slice(b"\r\n");
            end += 2;
        }
        self.text
            .push_str(str::from_utf8(&bytes[..end]).expect("labels and digits are text"));
    }

    pub fn all(&mut self, fields: &[(&str, &str)]) {
        for (name, value) in fields {
            self.put(name, value);
        }
    }

    /// Writes bytes, and again in a unit for people.
    pub fn bytes(&mut self, name: &str, bytes: u64) {
        self.put(name, bytes);
        self.put_joined(name, "_human", Human(bytes));
    }

    #[cfg(test)]
    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn into_text(self) -> String {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    #[test]
    fn a_table_equals_formatted_lines() {
        let (mut lines, rows) = (
            Lines::default(),
            (0..2000).map(|it| [it, u64::MAX >> (it % 64)]),
        );
        lines.table(["row_", ":value="], rows.clone());
        let expected = rows.map(|[row, value]| format!("row_{row}:value={value}"));
        assert!(lines.text().split_terminator("\r\n").eq(expected));
    }

    #[test]
    fn fixed_decimals_are_rounded_as_by_the_standard_library() {
        let mut random = Random::new(1);
        let drawn = (0..20_000)
            .map(|round| (random.next_u64() >> (round % 64)) as f64 / [8.0, 1e3, 7e7][round % 3]);
        for value in drawn.chain([0.0, -0.0, -1.5, 0.995, 1.005, f64::NAN, f64::INFINITY]) {
            let mut text = String::new();
            (Fixed(value, 2), (" ", Fixed(value, 6))).append_to(&mut text);
            assert_eq!(text, format!("{value:.2} {value:.6}"));
        }
    }
}
