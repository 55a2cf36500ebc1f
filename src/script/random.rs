//! `math.random` and `math.randomseed`: as in Redis, one drand48 sequence for all scripts and functions of the process.
//!
//! Scripts run in parallel. So that they do not contend for every number, a run reserves a block of the sequence at its first
//! draw, and returns the unused rest at its end unless another run has reserved a block meanwhile. Runs that do not overlap
//! therefore draw the same numbers as in Redis. After `math.randomseed` a run has the sequence to itself, and later runs continue it.

use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::convert::truncated;
use super::frame::{Frame, Slot};

/// The state after the last reserved number. It starts as that of drand48.
static SHARED: AtomicU64 = AtomicU64::new(0x1234_ABCD_330E);

/// Numbers in a block. Odd, because the states of this generator are correlated at distances that are powers of two.
const BLOCK: u32 = 1021;

/// Advances the generator: the multiplier and the increment, modulo 2^48.
#[derive(Clone, Copy)]
struct Step(u64, u64);

const ONE_NUMBER: Step = Step(0x5_DEEC_E66D, 0xB);
const ONE_BLOCK: Step = {
    let (mut step, mut count) = (ONE_NUMBER, 1);
    while count < BLOCK {
        step = Step(step.0.wrapping_mul(ONE_NUMBER.0), ONE_NUMBER.apply(step.1));
        count += 1;
    }
    step
};

impl Step {
    const fn apply(self, state: u64) -> u64 {
        state.wrapping_mul(self.0).wrapping_add(self.1) & ((1 << 48) - 1)
    }
}

/// A run's part of the sequence.
#[derive(Clone, Copy)]
struct Draws {
    state: u64,
    /// The shared state is `end` if no other run has changed it, and would be `start` without this run.
    start: u64,
    end: u64,
    /// Numbers left in the block.
    left: u32,
    is_seeded: bool,
}

thread_local! {
    /// `None` until the running script draws or seeds.
    static DRAWS: Cell<Option<Draws>> = const { Cell::new(None) };
}

/// Reserves the next block for a run.
fn reserve(previous: Option<Draws>) -> Draws {
    let (Ok(state) | Err(state)) =
        SHARED.try_update(Relaxed, Relaxed, |state| Some(ONE_BLOCK.apply(state)));
    let adjacent = previous.filter(|previous| previous.end == state);
    Draws {
        state,
        start: adjacent.map_or(state, |previous| previous.start),
        end: ONE_BLOCK.apply(state),
        left: BLOCK,
        is_seeded: false,
    }
}

fn next_state() -> u64 {
    let mut draws = match DRAWS.get() {
        Some(draws) if draws.is_seeded || draws.left > 0 => draws,
        previous => reserve(previous),
    };
    draws.state = ONE_NUMBER.apply(draws.state);
    draws.left = draws.left.saturating_sub(1);
    DRAWS.set(Some(draws));
    draws.state
}

/// Ends a run. One that is rolled back returns all its numbers, so that its retry draws them again.
#[inline]
pub(super) fn end_run(is_rolled_back: impl FnOnce() -> bool) {
    let Some(draws) = DRAWS.take() else {
        return;
    };
    let next = match is_rolled_back() {
        true => draws.start,
        false if draws.is_seeded => return SHARED.store(draws.state, Relaxed),
        false => draws.state,
    };
    let _ = SHARED.compare_exchange(draws.end, next, Relaxed, Relaxed);
}

/// Pushes a table with both functions.
pub(super) fn push_library(frame: Frame<'_>) {
    frame.push_library((), &[("random", random), ("randomseed", seed)]);
}

/// An argument as a C int.
fn integer(frame: Frame<'_>, at: c_int) -> i32 {
    truncated(frame.number_argument(at)) as i32
}

fn seed(frame: Frame<'_>, _: &mut (), _: &mut Vec<u8>) -> c_int {
    let state = u64::from(integer(frame, 1) as u32) << 16 | 0x330E;
    let (start, end) = DRAWS.get().map_or((0, 0), |draws| (draws.start, draws.end));
    DRAWS.set(Some(Draws {
        state,
        start,
        end,
        left: 0,
        is_seeded: true,
    }));
    0
}

fn random(frame: Frame<'_>, _: &mut (), _: &mut Vec<u8>) -> c_int {
    let largest = i32::MAX as u64;
    let drawn = ((next_state() >> 17) % largest) as f64 / largest as f64;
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
