//! What is known about a value, and about the registers of a function.

use crate::bytecode::Constant;

use super::ArgumentSet;

/// Longer strings are not tracked, so that comparing two values takes constant time.
const TEXT_BYTES_MAX: usize = 64;

/// A set of library tables. A bit stands for all tables whose index is its position modulo 64.
pub(super) type TableSet = u64;

/// The set that contains a table.
pub(super) fn set_of(table: usize) -> TableSet {
    1 << (table % 64)
}

/// Parts of Lua's library that do not modify or keep their arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Builtin {
    /// `pairs` or `ipairs`.
    Pairs,
    /// The function that they return.
    Iterator,
    /// It may return the elements of a table.
    Unpack,
    /// It returns no part of a table.
    Reader,
    /// The module `string`, and its function `format`.
    Strings,
    Format,
    /// A module whose function of this name is a `Reader`.
    Module(&'static [u8]),
}

/// An abstract value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Value<'a> {
    /// Anything that is not tracked, including whatever has escaped.
    Data,
    Text(&'a [u8]),
    /// A constant number, at least 1. If it is a small integer, that; otherwise zero.
    Positive(u8),
    /// The length of a table or string.
    Length,
    /// An element of `KEYS`, or nil.
    Key,
    /// Nil, or a string that has the hash tag of an element of `KEYS` or of one of these of `ARGV`, provided that they all have one.
    /// That holds only if no value has a `__concat` metamethod.
    Tagged(ArgumentSet),
    Builtin(Builtin),
    Keys,
    Arguments,
    Redis,
    RedisCall,
    /// The function of the library with this index.
    Function(usize),
    /// A function that is created during the run, by its index in the analysis.
    Closure(usize),
    /// The table of the library with this index.
    Table(usize),
    /// One of these tables, or data.
    Tables(TableSet),
    /// A capability, one of these tables, or data.
    Ambiguous(TableSet),
}

impl<'a> Value<'a> {
    pub fn of_constant(constant: Constant<'a>) -> Self {
        match constant {
            Constant::Text(text) if text.len() <= TEXT_BYTES_MAX => Value::Text(text),
            Constant::Number(number) if number >= 1.0 => {
                let is_small = number.fract() == 0.0 && number <= f64::from(ArgumentSet::BITS);
                Value::Positive(if is_small { number as u8 } else { 0 })
            }
            _ => Value::Data,
        }
    }

    pub fn is_key(self) -> bool {
        matches!(self, Value::Key | Value::Tagged(_))
    }

    /// The elements of `ARGV` whose hash tag it may have.
    pub fn arguments(self) -> ArgumentSet {
        match self {
            Value::Tagged(set) => set,
            _ => 0,
        }
    }

    pub fn is_function(self) -> bool {
        matches!(self, Value::Function(_) | Value::Closure(_))
    }

    pub fn may_be_capability(self) -> bool {
        matches!(
            self,
            Value::Keys | Value::Arguments | Value::Redis | Value::RedisCall | Value::Ambiguous(_)
        )
    }

    /// The library tables that it may be.
    pub fn tables(self) -> TableSet {
        match self {
            Value::Table(table) => set_of(table),
            Value::Tables(set) | Value::Ambiguous(set) => set,
            _ => 0,
        }
    }

    /// A value that may be either. Functions that it loses track of are added to `escaped`.
    pub fn join(self, other: Self, escaped: &mut Vec<Self>) -> Self {
        if self == other {
            return self;
        }
        escaped.extend([self, other].into_iter().filter(|it| it.is_function()));
        match self.tables() | other.tables() {
            set if self.may_be_capability() || other.may_be_capability() => Value::Ambiguous(set),
            0 if self.is_key() && other.is_key() => {
                Value::Tagged(self.arguments() | other.arguments())
            }
            0 if matches!((self, other), (Value::Positive(_), Value::Positive(_))) => {
                Value::Positive(0)
            }
            0 => Value::Data,
            set => Value::Tables(set),
        }
    }
}

/// Whether a closure refers to a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Capture {
    No,
    /// The closure may assign it, so nothing is known about its value.
    Mutable,
    /// The closure relies on its value, so nothing may assign it.
    Frozen,
}

/// The registers before an instruction. Methods return `None` if the analysis has to give up.
#[derive(Clone, Debug)]
pub(super) struct Registers<'a>(Vec<(Value<'a>, Capture)>);

impl<'a> Registers<'a> {
    pub fn new(count: usize, parameters: &[Value<'a>]) -> Self {
        let values = parameters
            .iter()
            .copied()
            .chain(std::iter::repeat(Value::Data));
        Registers(
            values
                .take(count)
                .map(|value| (value, Capture::No))
                .collect(),
        )
    }

    pub fn get(&self, register: usize) -> Option<Value<'a>> {
        self.0.get(register).map(|(value, _)| *value)
    }

    /// If a closure can read the register unobserved, the value is added to `escaped`.
    pub fn set(
        &mut self,
        register: usize,
        new: Value<'a>,
        escaped: &mut Vec<Value<'a>>,
    ) -> Option<()> {
        let (value, capture) = self.0.get_mut(register)?;
        match capture {
            Capture::No => *value = new,
            Capture::Mutable => {
                *value = Value::Data;
                escaped.push(new);
            }
            Capture::Frozen => return None,
        }
        Some(())
    }

    /// Assigns data to the registers.
    pub fn overwrite(&mut self, registers: impl IntoIterator<Item = usize>) -> Option<()> {
        for register in registers {
            let (value, capture) = self.0.get_mut(register)?;
            (*capture != Capture::Frozen).then_some(())?;
            *value = Value::Data;
        }
        Some(())
    }

    /// Returns the value that a closure sees in the register.
    pub fn capture(&mut self, register: usize) -> Option<Value<'a>> {
        let (value, capture) = self.0.get_mut(register)?;
        if matches!(
            value,
            Value::Data | Value::Text(_) | Value::Positive(_) | Value::Length
        ) {
            // On another path, a closure may rely on a value that this one could assign.
            (*capture != Capture::Frozen).then_some(())?;
            (*value, *capture) = (Value::Data, Capture::Mutable);
        } else {
            *capture = Capture::Frozen;
        }
        Some(*value)
    }

    /// Ends the scope of the variables from this register on.
    pub fn close(&mut self, first: usize) -> Option<()> {
        self.0
            .get_mut(first..)?
            .fill((Value::Ambiguous(0), Capture::No));
        Some(())
    }

    /// Returns whether anything changed.
    pub fn join(&mut self, other: &Self, escaped: &mut Vec<Value<'a>>) -> bool {
        let mut changed = false;
        for (own, (value, capture)) in self.0.iter_mut().zip(&other.0) {
            let joined = (own.0.join(*value, escaped), own.1.max(*capture));
            changed |= std::mem::replace(own, joined) != joined;
        }
        changed
    }
}
