//! `math.random` and `math.randomseed` as Redis has them: drand48, so that every machine draws the same numbers.

use std::ffi::c_int;

use super::convert::truncated;
use super::frame::{Frame, Slot};

/// What drand48 begins with. Every interpreter draws the same numbers, as every Redis does.
const FIRST_STATE: u64 = 0x1234_ABCD_330E;

/// Pushes a table with both functions.
pub(super) fn push_library(frame: Frame<'_>) {
    frame.push_library(FIRST_STATE, &[("random", random), ("randomseed", seed)]);
}

/// An argument as a C int.
fn integer(frame: Frame<'_>, at: c_int) -> i32 {
    truncated(frame.number_argument(at)) as i32
}

fn seed(frame: Frame<'_>, state: &mut u64, _: &mut Vec<u8>) -> c_int {
    *state = u64::from(integer(frame, 1) as u32) << 16 | 0x330E;
    0
}

fn random(frame: Frame<'_>, state: &mut u64, _: &mut Vec<u8>) -> c_int {
    const MASK: u64 = (1 << 48) - 1;
    *state = state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(0xB) & MASK;
    let largest = i32::MAX as u64;
    let drawn = ((*state >> 17) % largest) as f64 / largest as f64;
    let between = |least: i32, most: i32| {
        if least > most {
            frame.fail_argument(frame.top(), format_args!("interval is empty"));
        }
        let span = f64::from(most.wrapping_sub(least).wrapping_add(1));
        (drawn * span).floor() + f64::from(least)
    };
    frame.push(Slot::Number(match frame.top() {
        0 => drawn,
        1 => between(1, integer(frame, 1)),
        2 => between(integer(frame, 1), integer(frame, 2)),
        _ => frame.fail(format_args!("wrong number of arguments")),
    }));
    1
}
