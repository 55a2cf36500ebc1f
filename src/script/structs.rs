//! The library `struct`: values packed into binary strings by a format, as Roberto Ierusalimschy's library defines it.

use std::ffi::c_int;

use super::convert::truncated;
use super::frame::{Frame, Native, Slot};

/// Bytes of an integer at most.
const INTEGER_BYTES_MAX: usize = 32;
/// Alignment that `!` alone asks for.
const NATIVE_ALIGN: usize = 8;
/// Most values that a call returns: what Lua's stack has room for.
const RESULTS_MAX: c_int = 7000;

const FUNCTIONS: &[(&str, Native<()>)] = &[
    ("pack", |frame, _, out| pack(frame, out)),
    ("unpack", |frame, _, _| unpack(frame)),
    ("size", |frame, _, _| size(frame)),
];

/// Pushes the library.
pub(super) fn push_library(frame: Frame<'_>) {
    frame.push_library((), FUNCTIONS);
}

/// A format as it is read.
struct Format<'a> {
    frame: Frame<'a>,
    rest: &'a [u8],
    big_endian: bool,
    align: usize,
}

/// One item of a format.
struct Item {
    option: u8,
    size: usize,
    /// Bytes to skip before it.
    padding: usize,
}

impl<'a> Format<'a> {
    /// The format that is the first argument.
    fn new(frame: Frame<'a>) -> Self {
        let text = frame.string_argument(1);
        // Like a C string it ends at a zero byte.
        let end = memchr::memchr(0, text).unwrap_or(text.len());
        Format {
            frame,
            rest: &text[..end],
            big_endian: false,
            align: 1,
        }
    }

    fn number(&mut self, default: usize) -> usize {
        if !self.rest.first().is_some_and(u8::is_ascii_digit) {
            return default;
        }
        let mut value = 0_i32;
        while let Some(digit) = self.rest.first().filter(|byte| byte.is_ascii_digit()) {
            value = value
                .checked_mul(10)
                .and_then(|value| value.checked_add(i32::from(digit - b'0')))
                .unwrap_or_else(|| self.frame.fail(format_args!("integral size overflow")));
            self.rest = &self.rest[1..];
        }
        value as usize
    }

    /// The next item, with `at` bytes before it.
    fn next(&mut self, at: usize) -> Option<Item> {
        let (&option, rest) = self.rest.split_first()?;
        self.rest = rest;
        let size = match option {
            b'B' | b'b' | b'x' => 1,
            b'H' | b'h' => 2,
            b'L' | b'l' | b'T' | b'd' => 8,
            b'f' => 4,
            b'c' => self.number(1),
            b'i' | b'I' => {
                let size = self.number(4);
                if size > INTEGER_BYTES_MAX {
                    self.frame.fail(format_args!(
                        "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                    ));
                }
                size
            }
            _ => 0,
        };
        let padding = if size == 0 || option == b'c' {
            0
        } else {
            let unit = size.min(self.align);
            unit.wrapping_sub(at & (unit - 1)) & (unit - 1)
        };
        Some(Item {
            option,
            size,
            padding,
        })
    }

    /// Handles an option that is no value.
    fn control(&mut self, option: u8) {
        match option {
            b' ' => {}
            b'>' => self.big_endian = true,
            b'<' => self.big_endian = false,
            b'!' => {
                let align = self.number(NATIVE_ALIGN);
                if !align.is_power_of_two() {
                    self.frame
                        .fail(format_args!("alignment {align} is not a power of 2"));
                }
                self.align = align;
            }
            other => self.frame.fail_argument(
                1,
                format_args!("invalid format option '{}'", char::from(other)),
            ),
        }
    }
}

fn is_integer(option: u8) -> bool {
    matches!(
        option,
        b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I'
    )
}

/// As C's casts on x86-64: a number too large for 64 bits becomes zero, one too small the lowest number.
fn bits_of(number: f64) -> u64 {
    if number >= 18_446_744_073_709_551_616.0 {
        0
    } else if number >= 0.0 {
        number as u64
    } else {
        truncated(number) as u64
    }
}

fn pack(frame: Frame<'_>, out: &mut Vec<u8>) -> c_int {
    let mut format = Format::new(frame);
    let mut next = 2;
    while let Some(Item {
        option,
        size,
        padding,
    }) = format.next(out.len())
    {
        frame.limit(out);
        out.resize(out.len() + padding, 0);
        let start = out.len();
        match option {
            _ if is_integer(option) => {
                let number = frame.number_argument(next);
                next += 1;
                let bits = bits_of(number);
                let mut bytes = [0; INTEGER_BYTES_MAX];
                bytes[..8].copy_from_slice(&bits.to_le_bytes());
                out.extend_from_slice(&bytes[..size]);
                if format.big_endian {
                    out[start..].reverse();
                }
            }
            b'x' => out.push(0),
            b'f' => {
                let bytes = (frame.number_argument(next) as f32).to_le_bytes();
                next += 1;
                out.extend_from_slice(&bytes);
                if format.big_endian {
                    out[start..].reverse();
                }
            }
            b'd' => {
                let bytes = frame.number_argument(next).to_le_bytes();
                next += 1;
                out.extend_from_slice(&bytes);
                if format.big_endian {
                    out[start..].reverse();
                }
            }
            b'c' | b's' => {
                let text = frame.string_argument(next);
                next += 1;
                let size = if size == 0 { text.len() } else { size };
                if text.len() < size {
                    frame.fail_argument(next, format_args!("string too short"));
                }
                out.extend_from_slice(&text[..size]);
                if option == b's' {
                    out.push(0);
                }
            }
            other => format.control(other),
        }
    }
    frame.push_string(out);
    1
}

/// Bytes as an integer. More than eight keep the low ones, as shifts of a C long do.
fn integer_of(bytes: &[u8], big_endian: bool, signed: bool) -> f64 {
    let mut value = 0_u64;
    let mut take = |byte: &u8| value = value << 8 | u64::from(*byte);
    if big_endian {
        bytes.iter().for_each(&mut take);
    } else {
        bytes.iter().rev().for_each(&mut take);
    }
    if !signed {
        return value as f64;
    }
    let mask = u64::MAX.wrapping_shl((bytes.len() as u32).wrapping_mul(8).wrapping_sub(1));
    if value & mask != 0 {
        value |= mask;
    }
    value as i64 as f64
}

fn unpack(frame: Frame<'_>) -> c_int {
    let (mut format, data) = (Format::new(frame), frame.string_argument(2));
    let mut at = frame.integer_argument_or(3, 1) as usize;
    if at == 0 {
        frame.fail_argument(3, format_args!("offset must be 1 or greater"));
    }
    at -= 1;
    let arguments = frame.top();
    let results = || frame.top() - arguments;
    let too_short = || frame.fail_argument(2, format_args!("data string too short"));
    let fits = |at: usize, size: usize| size <= data.len() && at <= data.len() - size;
    while let Some(Item {
        option,
        mut size,
        padding,
    }) = format.next(at)
    {
        at = at.wrapping_add(padding);
        if !fits(at, size) {
            too_short();
        }
        if results() >= RESULTS_MAX || !frame.reserve(2) {
            frame.fail(format_args!("stack overflow (too many results)"));
        }
        match option {
            _ if is_integer(option) => {
                let signed = option.is_ascii_lowercase();
                let value = integer_of(&data[at..at + size], format.big_endian, signed);
                frame.push(Slot::Number(value));
            }
            b'x' => {}
            b'f' => {
                let mut bytes: [u8; 4] = data[at..at + 4].try_into().unwrap_or_default();
                if format.big_endian {
                    bytes.reverse();
                }
                frame.push(Slot::Number(f32::from_le_bytes(bytes).into()));
            }
            b'd' => {
                let mut bytes: [u8; 8] = data[at..at + 8].try_into().unwrap_or_default();
                if format.big_endian {
                    bytes.reverse();
                }
                frame.push(Slot::Number(f64::from_le_bytes(bytes)));
            }
            b'c' => {
                if size == 0 {
                    let Some(number) = frame.to_number(-1).filter(|_| results() > 0) else {
                        frame.fail(format_args!("format 'c0' needs a previous size"));
                    };
                    frame.pop(1);
                    size = if number < 0.0 {
                        usize::MAX
                    } else {
                        number as usize
                    };
                    if !fits(at, size) {
                        too_short();
                    }
                }
                frame.push_string(&data[at..at + size]);
            }
            b's' => {
                let Some(length) = memchr::memchr(0, &data[at..]) else {
                    frame.fail(format_args!("unfinished string in data"));
                };
                frame.push_string(&data[at..at + length]);
                size = length + 1;
            }
            other => format.control(other),
        }
        at += size;
    }
    frame.push(Slot::Number(at.wrapping_add(1) as i64 as f64));
    results()
}

fn size(frame: Frame<'_>) -> c_int {
    let mut format = Format::new(frame);
    let mut at = 0_usize;
    while let Some(item) = format.next(at) {
        at = at.wrapping_add(item.padding);
        match (item.option, item.size) {
            (b's', _) => frame.fail_argument(1, format_args!("option 's' has no fixed size")),
            (b'c', 0) => frame.fail_argument(1, format_args!("option 'c0' has no fixed size")),
            (option, _) if !option.is_ascii_alphanumeric() => format.control(option),
            _ => {}
        }
        at = at.wrapping_add(item.size);
    }
    frame.push(Slot::Number(at as i64 as f64));
    1
}
