//! The library `bit`: operations on 32-bit integers, as LuaJIT's BitOp defines them.

use std::ffi::c_int;

use super::frame::{Frame, Native, Slot};

/// Added to a double it leaves the integer part modulo 2^32 in the low bits: 2^52 + 2^51.
const SHIFT: f64 = 6_755_399_441_055_744.0;

const FUNCTIONS: &[(&str, Native<()>)] = &[
    ("tobit", |frame, _, _| signed(frame, bits(frame, 1))),
    ("bnot", |frame, _, _| signed(frame, !bits(frame, 1))),
    ("bswap", |frame, _, _| {
        signed(frame, bits(frame, 1).swap_bytes())
    }),
    ("band", |frame, _, _| {
        fold(frame, |left, right| left & right)
    }),
    ("bor", |frame, _, _| fold(frame, |left, right| left | right)),
    ("bxor", |frame, _, _| {
        fold(frame, |left, right| left ^ right)
    }),
    ("lshift", |frame, _, _| shift(frame, |bits, by| bits << by)),
    ("rshift", |frame, _, _| shift(frame, |bits, by| bits >> by)),
    ("arshift", |frame, _, _| {
        shift(frame, |bits, by| (bits as i32 >> by) as u32)
    }),
    ("rol", |frame, _, _| shift(frame, u32::rotate_left)),
    ("ror", |frame, _, _| shift(frame, u32::rotate_right)),
    ("tohex", |frame, _, _| to_hex(frame)),
];

/// Pushes the library.
pub(super) fn push_library(frame: Frame<'_>) {
    frame.push_library((), FUNCTIONS);
}

/// An argument modulo 2^32.
fn bits(frame: Frame<'_>, at: c_int) -> u32 {
    (frame.number_argument(at) + SHIFT).to_bits() as u32
}

/// Returns a result, which is always signed.
fn signed(frame: Frame<'_>, bits: u32) -> c_int {
    frame.push(Slot::Number((bits as i32).into()));
    1
}

fn fold(frame: Frame<'_>, join: impl Fn(u32, u32) -> u32) -> c_int {
    let others = (2..=frame.top()).map(|at| bits(frame, at));
    signed(frame, others.fold(bits(frame, 1), join))
}

fn shift(frame: Frame<'_>, shift: impl Fn(u32, u32) -> u32) -> c_int {
    signed(frame, shift(bits(frame, 1), bits(frame, 2) & 31))
}

fn to_hex(frame: Frame<'_>) -> c_int {
    let value = bits(frame, 1);
    let count = if frame.top() < 2 {
        8
    } else {
        bits(frame, 2) as i32
    };
    let digits = if count < 0 {
        b"0123456789ABCDEF"
    } else {
        b"0123456789abcdef"
    };
    let text: [u8; 8] = std::array::from_fn(|at| digits[(value >> (28 - 4 * at)) as usize & 15]);
    frame.push_string(&text[8 - count.unsigned_abs().min(8) as usize..]);
    1
}
