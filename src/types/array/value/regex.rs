//! The regular expressions of ARGREP, run by a lazy DFA in time linear in the text.
//!
//! Compiling costs more than searching a small array, so each thread caches its latest patterns.

use std::cell::RefCell;

use regex_automata::Input;
use regex_automata::hybrid::dfa::{self, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};

use super::posix::{RegexError, translate};
use super::prefilter::Prefilter;

/// The memory of a compiled pattern: about 8,000 characters once repetitions are expanded.
const NFA_BYTES_MAX: usize = 256 * 1024;
/// The memory for DFA states. They are discarded when it is full.
const DFA_BYTES_MAX: usize = 512 * 1024;
/// With more NFA states, a search fails if it keeps building DFA states, because each takes time in proportion to them.
const UNLIMITED_STATES_MAX: usize = 256;
/// It fails once the states have been discarded this often, unless each has served [`BYTES_PER_STATE_MIN`] of text.
const DISCARDS_MAX: usize = 16;
const BYTES_PER_STATE_MIN: usize = 64;
const CACHED_MAX: usize = 8;

thread_local! {
    static CACHED: RefCell<Vec<Regex>> = const { RefCell::new(Vec::new()) };
}

/// A compiled pattern.
pub struct Regex {
    pattern: Box<[u8]>,
    ignores_case: bool,
    engine: Box<(DFA, dfa::Cache, Option<Prefilter>)>,
}

impl Regex {
    /// Compiles a pattern, or takes it from the cache.
    pub fn new(pattern: &[u8], ignores_case: bool) -> Result<Regex, RegexError> {
        let is_same = |it: &Regex| *it.pattern == *pattern && it.ignores_case == ignores_case;
        let cached =
            CACHED.with_borrow_mut(|all| all.iter().rposition(is_same).map(|at| all.remove(at)));
        if let Some(regex) = cached {
            return Ok(regex);
        }
        let (dfa, prefilter) =
            compile(&translate(pattern)?, ignores_case).ok_or(RegexError::TooComplex)?;
        let states = dfa.create_cache();
        Ok(Regex {
            pattern: pattern.into(),
            ignores_case,
            engine: Box::new((dfa, states, prefilter)),
        })
    }

    /// Whether the pattern matches anywhere in `text`.
    #[inline]
    pub fn is_match(&mut self, text: &[u8]) -> Result<bool, RegexError> {
        let (dfa, states, prefilter) = &mut *self.engine;
        let Some(start) = prefilter.as_ref().map_or(Some(0), |it| it.find(text)) else {
            return Ok(false);
        };
        let found = dfa.try_search_fwd(states, &Input::new(text).range(start..).earliest(true));
        found
            .map(|found| found.is_some())
            .map_err(|_| RegexError::TooComplex)
    }

    /// Returns the pattern to the cache, unless it has used up part of its limit.
    pub fn recycle(self) {
        if self.engine.1.clear_count() == 0 {
            CACHED.with_borrow_mut(|all| {
                all.drain(..all.len().saturating_sub(CACHED_MAX - 1));
                all.push(self);
            });
        }
    }
}

/// `None` if the pattern is too large or nested too deeply.
fn compile(pattern: &str, ignores_case: bool) -> Option<(DFA, Option<Prefilter>)> {
    let mut parser = regex_syntax::ParserBuilder::new();
    parser
        .unicode(false)
        .utf8(false)
        .case_insensitive(ignores_case);
    let syntax = parser.build().parse(pattern).ok()?;
    let config = thompson::Config::new()
        .utf8(false)
        .which_captures(WhichCaptures::None)
        .nfa_size_limit(Some(NFA_BYTES_MAX));
    let nfa = thompson::Compiler::new()
        .configure(config)
        .build_from_hir(&syntax)
        .ok()?;
    let config = dfa::Config::new()
        .cache_capacity(DFA_BYTES_MAX)
        .skip_cache_capacity_check(true)
        .minimum_cache_clear_count(
            (nfa.states().len() > UNLIMITED_STATES_MAX).then_some(DISCARDS_MAX),
        )
        .minimum_bytes_per_state(Some(BYTES_PER_STATE_MIN));
    let dfa = DFA::builder().configure(config).build_from_nfa(nfa).ok()?;
    Some((dfa, Prefilter::new(&syntax)))
}
