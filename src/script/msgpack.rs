//! The library `cmsgpack`: Lua values as MessagePack, as Salvatore Sanfilippo's library defines it.

use std::ffi::c_int;

use super::convert::truncated;
use super::frame::{Frame, Native, Slot};

/// Most tables within tables that are packed; deeper ones become nil.
const PACK_DEPTH_MAX: usize = 16;
/// Most arrays and maps within one another that are unpacked: what Lua's stack has room for.
const UNPACK_DEPTH_MAX: usize = 1000;
/// Most values that a call returns.
const RESULTS_MAX: c_int = 7000;

const FUNCTIONS: &[(&str, Native<()>)] = &[
    ("pack", |frame, _, out| pack(frame, out)),
    ("unpack", |frame, _, _| unpack(frame, 0, 0)),
    ("unpack_one", |frame, _, _| {
        unpack(frame, 1, frame.integer_argument_or(2, 0))
    }),
    ("unpack_limit", |frame, _, _| {
        unpack(
            frame,
            frame.number_argument(2) as i64,
            frame.integer_argument_or(3, 0),
        )
    }),
];

/// Pushes the library.
pub(super) fn push_library(frame: Frame<'_>) {
    frame.push_library((), FUNCTIONS);
    for (name, text) in [
        ("_NAME", "cmsgpack"),
        ("_VERSION", "lua-cmsgpack 0.4.0"),
        ("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo"),
        ("_DESCRIPTION", "MessagePack C implementation for Lua"),
    ] {
        frame.set_field(name, Slot::String(text.as_bytes()));
    }
}

fn pack(frame: Frame<'_>, out: &mut Vec<u8>) -> c_int {
    if frame.top() == 0 {
        frame.fail_argument(0, format_args!("MessagePack pack needs input."));
    }
    for at in 1..=frame.top() {
        pack_value(frame, out, at, 0);
    }
    frame.push_string(out);
    1
}

/// The kind byte and the length of something, in the shortest form. `small` holds up to 15 or 31.
fn pack_length(out: &mut Vec<u8>, length: usize, small: (u8, usize), byte: Option<u8>, wide: u8) {
    if length <= small.1 {
        out.push(small.0 | length as u8);
    } else if let (Some(kind), Ok(length)) = (byte, u8::try_from(length)) {
        out.extend_from_slice(&[kind, length]);
    } else if let Ok(length) = u16::try_from(length) {
        out.push(wide);
        out.extend_from_slice(&length.to_be_bytes());
    } else {
        out.push(wide + 1);
        out.extend_from_slice(&(length as u32).to_be_bytes());
    }
}

fn pack_integer(out: &mut Vec<u8>, number: i64) {
    match number {
        0..=0x7f => out.push(number as u8),
        0x80..=0xff => out.extend_from_slice(&[0xcc, number as u8]),
        0x100..=0xffff => {
            out.push(0xcd);
            out.extend_from_slice(&(number as u16).to_be_bytes());
        }
        0x1_0000..=0xffff_ffff => {
            out.push(0xce);
            out.extend_from_slice(&(number as u32).to_be_bytes());
        }
        0x1_0000_0000.. => {
            out.push(0xcf);
            out.extend_from_slice(&number.to_be_bytes());
        }
        -32..=-1 => out.push(number as u8),
        -128..=-33 => out.extend_from_slice(&[0xd0, number as u8]),
        -0x8000..=-129 => {
            out.push(0xd1);
            out.extend_from_slice(&(number as i16).to_be_bytes());
        }
        -0x8000_0000..=-0x8001 => {
            out.push(0xd2);
            out.extend_from_slice(&(number as i32).to_be_bytes());
        }
        _ => {
            out.push(0xd3);
            out.extend_from_slice(&number.to_be_bytes());
        }
    }
}

fn pack_number(out: &mut Vec<u8>, number: f64) {
    let integer = truncated(number);
    if number == integer as f64 {
        return pack_integer(out, integer);
    }
    let single = number as f32;
    if f64::from(single) == number {
        out.push(0xca);
        out.extend_from_slice(&single.to_be_bytes());
    } else {
        out.push(0xcb);
        out.extend_from_slice(&number.to_be_bytes());
    }
}

/// Packs the value at `at`, an index from the bottom of the stack.
fn pack_value(frame: Frame<'_>, out: &mut Vec<u8>, at: c_int, depth: usize) {
    frame.limit(out);
    match frame.get(at) {
        Slot::String(text) => {
            pack_length(out, text.len(), (0xa0, 31), Some(0xd9), 0xda);
            out.extend_from_slice(text);
        }
        Slot::Boolean(truth) => out.push(if truth { 0xc3 } else { 0xc2 }),
        Slot::Number(number) => pack_number(out, number),
        Slot::Table if depth < PACK_DEPTH_MAX => pack_table(frame, out, at, depth),
        _ => out.push(0xc0),
    }
}

/// A table with the keys 1 to N and no other is an array.
fn pack_table(frame: Frame<'_>, out: &mut Vec<u8>, table: c_int, depth: usize) {
    if !frame.reserve(3) {
        frame.fail(format_args!("stack overflow"));
    }
    let (mut count, mut largest, mut is_array) = (0, 0, true);
    frame.all_entries(table, || {
        count += 1;
        match frame.get(-2) {
            Slot::Number(key) if key >= 1.0 && f64::from(key as i32) == key => {
                largest = largest.max(key as usize)
            }
            _ => is_array = false,
        }
        true
    });
    let top = frame.top();
    if is_array && largest == count {
        pack_length(out, count, (0x90, 15), None, 0xdc);
        for index in 1..=count {
            frame.push_element(table, index);
            pack_value(frame, out, top + 1, depth + 1);
            frame.pop(1);
        }
    } else {
        pack_length(out, count, (0x80, 15), None, 0xde);
        frame.all_entries(table, || {
            pack_value(frame, out, top + 1, depth + 1);
            pack_value(frame, out, top + 2, depth + 1);
            true
        });
    }
}

fn fail_too_many(frame: Frame<'_>) -> ! {
    frame.fail(format_args!(
        "stack overflow (too many return values at once; use unpack_one or unpack_limit instead.)"
    ))
}

struct Reader<'a> {
    frame: Frame<'a>,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> &'a [u8] {
        let Some((taken, rest)) = self.rest.split_at_checked(count) else {
            self.frame.fail(format_args!("Missing bytes in input."));
        };
        self.rest = rest;
        taken
    }

    /// A big-endian number of `bytes` bytes.
    fn number(&mut self, bytes: usize) -> u64 {
        let taken = self.take(bytes).iter();
        taken.fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    fn push_value(&mut self, depth: usize) {
        let kind = self.take(1)[0];
        let value = match kind {
            0x00..=0x7f | 0xe0..=0xff => Slot::Number((kind as i8).into()),
            0x80..=0x8f => return self.push_map(u64::from(kind & 15), depth),
            0x90..=0x9f => return self.push_array(u64::from(kind & 15), depth),
            0xa0..=0xbf => Slot::String(self.take(usize::from(kind & 31))),
            0xc0 => Slot::Nil,
            0xc2 => Slot::Boolean(false),
            0xc3 => Slot::Boolean(true),
            0xca => Slot::Number(f32::from_bits(self.number(4) as u32).into()),
            0xcb => Slot::Number(f64::from_bits(self.number(8))),
            0xcc..=0xce => Slot::Number(self.number(1 << (kind - 0xcc)) as f64),
            // Lua's integers have a sign: the largest come out negative.
            0xcf | 0xd3 => Slot::Number(self.number(8) as i64 as f64),
            0xd0 => Slot::Number((self.number(1) as i8).into()),
            0xd1 => Slot::Number((self.number(2) as i16).into()),
            0xd2 => Slot::Number((self.number(4) as i32).into()),
            0xd9..=0xdb => {
                let length = self.number(1 << (kind - 0xd9));
                Slot::String(self.take(length as usize))
            }
            0xdc | 0xdd => {
                let length = self.number(2 << (kind - 0xdc));
                return self.push_array(length, depth);
            }
            0xde | 0xdf => {
                let length = self.number(2 << (kind - 0xde));
                return self.push_map(length, depth);
            }
            _ => self.frame.fail(format_args!("Bad data format in input.")),
        };
        self.frame.push(value);
    }

    /// Pushes an empty table, with room on the stack for an entry.
    fn push_table(&self, depth: usize) {
        if depth >= UNPACK_DEPTH_MAX || !self.frame.reserve(3) {
            fail_too_many(self.frame);
        }
        self.frame.push_table();
    }

    fn push_array(&mut self, length: u64, depth: usize) {
        self.push_table(depth);
        // No string has bytes for more elements than this.
        for index in 1..=c_int::try_from(length).unwrap_or(c_int::MAX) {
            self.push_value(depth + 1);
            self.frame.set_element(index);
        }
    }

    fn push_map(&mut self, length: u64, depth: usize) {
        self.push_table(depth);
        for _ in 0..length {
            self.push_value(depth + 1);
            self.push_value(depth + 1);
            match self.frame.get(-2) {
                Slot::Nil => self.frame.fail(format_args!("table index is nil")),
                Slot::Number(key) if key.is_nan() => {
                    self.frame.fail(format_args!("table index is NaN"))
                }
                _ => self.frame.set_entry(),
            }
        }
    }
}

/// Unpacks up to `limit` values from `offset` on; both zero mean all.
fn unpack(frame: Frame<'_>, limit: i64, offset: i64) -> c_int {
    let data = frame.string_argument(1);
    let (shown_offset, length) = (offset as i32, data.len() as i32);
    if offset < 0 || limit < 0 {
        frame.fail(format_args!(
            "Invalid request to unpack with offset of {shown_offset} and limit of {length}."
        ));
    }
    let Some(rest) = data.get(offset as usize..) else {
        frame.fail(format_args!(
            "Start offset {shown_offset} greater than input length {length}."
        ));
    };
    let all = limit == 0 && offset == 0;
    let (mut reader, mut count) = (Reader { frame, rest }, 0);
    while !reader.rest.is_empty() && (all || i64::from(count) < limit) {
        // Room for this value, and for the next offset.
        if count == RESULTS_MAX || !frame.reserve(2) {
            fail_too_many(frame);
        }
        reader.push_value(0);
        count += 1;
    }
    if all {
        return count;
    }
    frame.push(Slot::Number(match reader.rest.len() {
        0 => -1.0,
        left => (data.len() - left) as f64,
    }));
    frame.move_top_to(-count - 1);
    count + 1
}
