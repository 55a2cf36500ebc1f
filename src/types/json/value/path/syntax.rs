//! The parsed form of a path. It owns its parts, so an index can keep one.

use smallvec::SmallVec;

use crate::text::Escaped;

/// A parsed path.
#[derive(Clone, Debug)]
pub struct Path {
    pub(super) segments: Vec<Segment>,
    pub(super) is_legacy: bool,
}

/// A name with canonical escapes.
pub(super) type Name = SmallVec<u8, 24>;

#[derive(Clone, Debug)]
pub(super) enum Segment {
    /// `.a` or `['a']`.
    Name(Name),
    /// `['a','b']`.
    Names(Vec<Name>),
    /// `[0]` or `[0,-1]`.
    Indexes(SmallVec<i64, 2>),
    /// `[start:end:step]`.
    Slice { start: i64, end: i64, step: usize },
    /// `.*` or `[*]`.
    Wildcard,
    /// `..`: the value and all its descendants. Another segment follows.
    Descendants,
    /// `[?(...)]`.
    Filter(Box<Filter>),
}

#[derive(Clone, Debug)]
pub(super) enum Filter {
    Or(Vec<Filter>),
    And(Vec<Filter>),
    Not(Box<Filter>),
    /// True if the operand has any value, other than a `false` that is not from the document.
    Exists(Operand),
    Compare(Operand, Operator, Operand),
}

#[derive(Clone, Debug)]
pub(super) enum Operand {
    /// `@` with its segments.
    Current(Vec<Segment>),
    /// `$` with its segments.
    Root(Vec<Segment>),
    /// A value in canonical text.
    Literal(Vec<u8>),
    /// Operators of one precedence with their right operands, applied from left to right.
    Arithmetic(Box<Operand>, Vec<(u8, Operand)>),
    /// `f(a, b)` or `a.f(b)`.
    Call(Function, Vec<Operand>),
    /// A path whose last name ends in a tilde. `.a~` is a member up to Redis 8.8, and the keys of `.a` in 8.10. Here it is
    /// the member if that exists.
    MemberOrKeys(Box<Operand>, Name),
    /// A test in parentheses.
    Test(Box<Filter>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Function {
    Abs,
    Append,
    Avg,
    Ceiling,
    Concat,
    Count,
    First,
    Floor,
    Index,
    Keys,
    Last,
    Length,
    Match,
    Max,
    Min,
    Search,
    Stddev,
    Sum,
    Value,
    /// It has no value, as in Redis.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
    In,
    SubsetOf,
    AnyOf,
    Size,
    Empty,
}

/// The end of a path that names at most one value.
pub(crate) enum LastStep<'a> {
    Name(Escaped<'a>),
    Index,
}

impl Path {
    /// The path of commands that are given none: the legacy root, `.`.
    pub const DEFAULT: Path = Path {
        segments: Vec::new(),
        is_legacy: true,
    };

    /// Whether the text of a path is in the legacy syntax, for which a command replies with one value instead of an array.
    #[inline]
    pub fn is_legacy_text(text: &str) -> bool {
        !matches!(text.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..])
    }

    /// Whether it was written in the legacy syntax.
    #[inline]
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether it is `$` or `.`.
    #[inline]
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether it consists of single names and indexes, and so matches at most one value.
    pub fn is_static(&self) -> bool {
        self.segments.iter().all(|segment| match segment {
            Segment::Name(_) => true,
            Segment::Indexes(indexes) => indexes.len() == 1,
            _ => false,
        })
    }

    /// The last step of a static path other than the root.
    pub(crate) fn last_static_step(&self) -> Option<LastStep<'_>> {
        match self.segments.last().filter(|_| self.is_static())? {
            Segment::Name(name) => Some(LastStep::Name(Escaped(name))),
            _ => Some(LastStep::Index),
        }
    }
}
