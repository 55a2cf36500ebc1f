//! When a key or a field of a hash expires, as clients write it: a number, what it counts, and the conditions NX, XX, GT and LT.

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;

use slotwise_dispatch::spec::Argument;

/// The unit of a deadline and its origin, named after the option of SET.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unit {
    /// Seconds from now on.
    Ex,
    /// Milliseconds from now on.
    Px,
    /// Seconds since 1970.
    ExAt,
    /// Milliseconds since 1970.
    PxAt,
}

impl Unit {
    /// The unit that argument `at` names.
    pub fn at(args: &Args<'_>, at: usize) -> Option<Unit> {
        let words = [
            ("EX", Unit::Ex),
            ("PX", Unit::Px),
            ("EXAT", Unit::ExAt),
            ("PXAT", Unit::PxAt),
        ];
        let found = words.into_iter().find(|(word, _)| args.is(at, word));
        found.map(|(_, unit)| unit)
    }

    /// The deadline in Unix milliseconds. A number below `least`, or a deadline that does not fit, is an error of `command`.
    pub fn deadline(
        self,
        text: &[u8],
        least: i64,
        now: i64,
        command: &str,
    ) -> Result<i64, ErrorReply> {
        let number = parse_i64(text).ok_or(ErrorReply::NOT_INTEGER)?;
        let milliseconds = match self {
            Unit::Ex | Unit::ExAt => number.checked_mul(1000),
            Unit::Px | Unit::PxAt => Some(number),
        };
        let base = match self {
            Unit::Ex | Unit::Px => now,
            Unit::ExAt | Unit::PxAt => 0,
        };
        milliseconds
            .and_then(|milliseconds| milliseconds.checked_add(base))
            .filter(|_| number >= least)
            .ok_or_else(|| ErrorReply::invalid_expire(command))
    }
}

/// NX, XX, GT and LT.
pub(super) const CONDITION: Argument = Argument::one_of(
    "condition",
    &[
        Argument::word("nx", "NX"),
        Argument::word("xx", "XX"),
        Argument::word("gt", "GT"),
        Argument::word("lt", "LT"),
    ],
)
.optional();

/// The condition under which a new deadline counts.
#[derive(Clone, Copy, Default)]
pub(super) struct Condition {
    pub none_yet: bool,
    pub some_already: bool,
    pub later: bool,
    pub earlier: bool,
}

impl Condition {
    /// Adds the condition that argument `at` names; false if it names none.
    pub fn add(&mut self, args: &Args<'_>, at: usize) -> bool {
        let flag = if args.is(at, "NX") {
            &mut self.none_yet
        } else if args.is(at, "XX") {
            &mut self.some_already
        } else if args.is(at, "GT") {
            &mut self.later
        } else if args.is(at, "LT") {
            &mut self.earlier
        } else {
            return false;
        };
        *flag = true;
        true
    }

    /// Whether what expires at `old` may expire at `new`. No expiry counts as the latest of all.
    pub fn holds(self, old: Option<i64>, new: i64) -> bool {
        !(self.none_yet && old.is_some()
            || self.some_already && old.is_none()
            || self.later && old.is_none_or(|old| new <= old)
            || self.earlier && old.is_some_and(|old| new >= old))
    }
}
