//! Static analysis of compiled scripts and functions: which keys they can access, whether they loop, and whether they use
//! library state.
//!
//! A script is *confined* if every command that it can call has a constant name and takes its keys from `KEYS`. A confined
//! script needs no undo log, and later requests of a pipeline may run beside it. The proof is an abstract interpretation of
//! the bytecode that follows calls of known functions. A value *escapes* when the analysis loses track of it, for example
//! because it is stored in a table or passed to an unknown function. Then the worst is assumed:
//!
//! | What escapes | Consequence |
//! |---|---|
//! | a capability: `KEYS`, `ARGV` if a key is built from it, `redis`, `redis.call` | the script is not confined |
//! | a function | it is called with unknown arguments, any number of times |
//! | a table of the library | it is written, and its content escapes |
//!
//! Whatever the analysis does not understand has the same consequences, which only makes a script slower.
//!
//! - `flow.rs`: the abstract interpreter
//! - `library.rs`: which objects of a library are mutable, and which functions reach them
//! - `value.rs`: what is known about a value

mod flow;
mod library;
#[cfg(test)]
mod tests;
mod value;

use super::bytecode;
use flow::Analysis;
use library::Library;

pub(super) use library::of_library;

/// The analysis of a script or function gives up after copying this many registers, a few milliseconds of work.
const WORK_MAX: usize = 500_000;

/// Globals through which a script can reach the capabilities unobserved, or change the environment of a function.
const REFLECTION: [&[u8]; 5] = [b"_G", b"getfenv", b"setfenv", b"load", b"loadstring"];

/// A `redis.call` or `redis.pcall` in a script.
#[derive(Debug)]
pub struct CallSite<'a> {
    /// The command name.
    pub command: &'a [u8],
    /// For each argument, starting with the command name: whether it is an element of `KEYS`.
    pub is_key: &'a [bool],
    /// An unknown number of further arguments follows, as from `unpack`.
    pub is_variadic: bool,
}

/// Decides whether a call accesses only keys that come from `KEYS`.
pub type CallCheck = fn(&CallSite<'_>) -> bool;

/// A set of elements of `ARGV`; the lowest bit is `ARGV[1]`.
pub type ArgumentSet = u32;

/// The keys that a script can access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Declared,
    /// Keys that have the hash tag of a declared key or of one of the `tagged_arguments`, if these all have one.
    Tagged,
    Any,
}

/// The result for one script or function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Properties {
    pub scope: Scope,
    pub tagged_arguments: ArgumentSet,
    pub may_loop: bool,
    pub may_publish: bool,
    pub is_stateful: bool,
}

impl Properties {
    /// Of a script about which nothing is proven.
    pub const UNKNOWN: Properties = Properties {
        scope: Scope::Any,
        tagged_arguments: 0,
        may_loop: true,
        may_publish: true,
        is_stateful: false,
    };

    /// Of a function that may use mutable library state.
    pub const STATEFUL: Properties = Properties {
        is_stateful: true,
        ..Properties::UNKNOWN
    };

    /// Rules out PUBLISH if the source does not mention it.
    pub fn with_source(mut self, mentions_publish: bool) -> Properties {
        self.may_publish &= mentions_publish;
        self
    }

    /// These properties, or those of a second analysis if only that confines the script.
    fn or_confined_by(self, second: impl FnOnce() -> Option<Properties>) -> Properties {
        let second = (self.scope == Scope::Any).then(second).flatten();
        second.filter(|it| it.scope < Scope::Any).unwrap_or(self)
    }
}

/// Whether a source has the word `publish`, in any case.
pub(super) fn mentions_publish(source: &[u8]) -> bool {
    let mut windows = source.windows(b"publish".len());
    windows.any(|window| window.eq_ignore_ascii_case(b"publish"))
}

/// Analyzes the bytecode of an EVAL script.
pub(super) fn of_script(dump: &[u8], check: CallCheck) -> Properties {
    let (library, Some(main)) = (Library::default(), bytecode::parse(dump)) else {
        return Properties::UNKNOWN;
    };
    let analysis = || Analysis::new(&library, &mut [], Some(check));
    let first = analysis().script(&main);
    first.map_or(Properties::UNKNOWN, |first| {
        first.or_confined_by(|| analysis().with_arguments().script(&main))
    })
}
