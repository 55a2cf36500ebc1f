//! The regular expressions of `=~`, in the syntax of the regex crate, as in Redis.
//!
//! The engines are used directly, so that their work can be charged to the budget. A lazy DFA takes constant time for each byte
//! until its cache is full. Then the PikeVM takes over, whose time for each byte grows with the pattern.

use regex_automata::Input;
use regex_automata::hybrid::dfa::{self, DFA};
use regex_automata::nfa::thompson::pikevm::{self, PikeVM};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_syntax::hir::{Hir, HirKind};

use crate::budget::Budget;
use crate::error::JsonError;
use crate::text::Escaped;

/// The longest pattern.
const PATTERN_BYTES_MAX: usize = 16 * 1024;
/// The memory of a compiled pattern. A Unicode class such as `\w` takes about 20 KB for each repetition.
const NFA_BYTES_MAX: usize = 6 << 20;
/// The cache of a lazy DFA.
const DFA_BYTES_MAX: usize = 1 << 20;
/// Compiled patterns that one evaluation keeps.
const KEPT_MAX: usize = 16;

/// Units of the budget for parsing one byte of a pattern.
const UNITS_PER_PATTERN_BYTE: usize = 16;
/// Units for a character class, whose Unicode tables are copied and merged.
const UNITS_PER_CLASS: usize = 1000;
/// Units for a class in a pattern that may ignore case: folding visits each of its characters.
const UNITS_PER_FOLDED_CLASS: usize = 100_000;
/// Units for any compilation.
const UNITS_PER_COMPILATION: usize = 4000;
/// Bytes of an NFA that are built for one unit.
const NFA_BYTES_PER_UNIT: usize = 4;
/// Bytes that a DFA searches, or adds to its cache, for one unit.
const DFA_BYTES_PER_UNIT: usize = 4;

/// The patterns that an evaluation has compiled. `None` stands for an invalid one, which matches nothing.
#[derive(Default)]
pub(super) struct Patterns(Vec<(Box<[u8]>, Option<Box<Compiled>>)>);

struct Compiled {
    /// `None` once it has given up.
    dfa: Option<(DFA, dfa::Cache)>,
    pike: (PikeVM, pikevm::Cache),
    /// An estimate of the NFA states that can be active at once.
    width: usize,
}

impl Patterns {
    /// Whether `pattern` matches anywhere in `string`.
    pub fn is_match(
        &mut self,
        pattern: Escaped<'_>,
        string: Escaped<'_>,
        budget: &mut Budget,
    ) -> Result<bool, JsonError> {
        budget.charge_scan(pattern.0.len())?;
        let index = match self.0.iter().position(|(kept, _)| **kept == *pattern.0) {
            Some(index) => index,
            None => {
                let compiled = Compiled::new(&String::from_utf8_lossy(&pattern.decode()), budget)?;
                self.0.truncate(KEPT_MAX - 1);
                self.0.push((pattern.0.into(), compiled));
                self.0.len() - 1
            }
        };
        match &mut self.0[index].1 {
            Some(compiled) => compiled.is_match(&string.decode(), budget),
            None => Ok(false),
        }
    }
}

/// The characters and classes of a pattern, with its repetitions expanded.
fn width_of(pattern: &Hir) -> usize {
    match pattern.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            width_of(&repetition.sub).saturating_mul(copies as usize)
        }
        HirKind::Capture(group) => width_of(&group.sub),
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(width_of).fold(0, usize::saturating_add)
        }
    }
}

/// An upper bound of the cost of parsing, which cannot be interrupted.
fn parsing_units(pattern: &str) -> usize {
    let classes = pattern.matches(['[', '\\']).count();
    let flags = pattern.split("(?").skip(1);
    let may_fold = flags
        .flat_map(|rest| rest.split([')', ':']).next())
        .any(|flags| flags.contains('i'));
    let foldable = pattern.matches('[').count() + pattern.to_lowercase().matches("\\p").count();
    pattern.len() * UNITS_PER_PATTERN_BYTE
        + classes * UNITS_PER_CLASS
        + usize::from(may_fold) * foldable * UNITS_PER_FOLDED_CLASS
}

impl Compiled {
    fn new(pattern: &str, budget: &mut Budget) -> Result<Option<Box<Compiled>>, JsonError> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(JsonError::PatternTooLarge);
        }
        budget.charge(parsing_units(pattern))?;
        let Ok(syntax) = regex_syntax::parse(pattern) else {
            return Ok(None);
        };
        let config = thompson::Config::new()
            .which_captures(WhichCaptures::Implicit)
            .nfa_size_limit(Some(NFA_BYTES_MAX));
        let nfa = (thompson::Compiler::new().configure(config))
            .build_from_hir(&syntax)
            .map_err(|_| JsonError::PatternTooLarge)?;
        budget.charge(UNITS_PER_COMPILATION + nfa.memory_usage() / NFA_BYTES_PER_UNIT)?;
        let config = dfa::Config::new()
            .unicode_word_boundary(true)
            .cache_capacity(DFA_BYTES_MAX)
            .minimum_cache_clear_count(Some(0));
        let dfa = DFA::builder().configure(config).build_from_nfa(nfa.clone());
        let pike = PikeVM::new_from_nfa(nfa).map_err(|_| JsonError::PatternTooLarge)?;
        let cache = pike.create_cache();
        Ok(Some(Box::new(Compiled {
            dfa: dfa.ok().map(|dfa| {
                let cache = dfa.create_cache();
                (dfa, cache)
            }),
            pike: (pike, cache),
            width: width_of(&syntax),
        })))
    }

    fn is_match(&mut self, string: &[u8], budget: &mut Budget) -> Result<bool, JsonError> {
        let input = Input::new(string).earliest(true);
        if let Some((dfa, cache)) = &mut self.dfa {
            budget.charge(string.len() / DFA_BYTES_PER_UNIT)?;
            let cached = cache.memory_usage();
            let result = dfa.try_search_fwd(cache, &input);
            budget.charge(cache.memory_usage().saturating_sub(cached) / DFA_BYTES_PER_UNIT)?;
            match result {
                Ok(found) => return Ok(found.is_some()),
                Err(_) => self.dfa = None,
            }
        }
        budget.charge((string.len() + 1).saturating_mul(self.width))?;
        let (pike, cache) = &mut self.pike;
        Ok(pike.is_match(cache, input))
    }
}
