//! Patterns that select terms from a dictionary: prefixes, suffixes, wildcards and fuzzy words.

use super::levenshtein::Levenshtein;
use super::{Derived, FIRST_WORD};

/// How the text of a query term is compared with an indexed term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pattern {
    Exact,
    Prefix,
    Suffix,
    Infix,
    /// With `*`, `?` and backslash escapes.
    Wildcard,
    /// Within this Levenshtein distance.
    Fuzzy(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Match,
    Mismatch,
    /// Neither this term nor any later one before [`Matcher::next_candidate`] matches.
    Skip,
}

/// A pattern that is prepared for testing many terms.
pub struct Matcher<'a> {
    pattern: Pattern,
    text: &'a [u8],
    /// The automaton of a fuzzy word.
    levenshtein: Option<Levenshtein>,
    wildcard: Wildcard,
    /// Among the terms of TEXT fields: whether stems can match. Other derived terms and the empty value cannot.
    matches_stems: Option<bool>,
    /// The first byte of the derived terms that the last verdict has skipped. If `None`, the automaton has given that verdict.
    skipped_kind: Option<u8>,
}

impl<'a> Matcher<'a> {
    pub fn new(pattern: Pattern, text: &'a [u8]) -> Self {
        Matcher {
            pattern,
            text,
            matches_stems: None,
            skipped_kind: None,
            levenshtein: match pattern {
                Pattern::Fuzzy(edits_max) => Some(Levenshtein::new(text, edits_max)),
                _ => None,
            },
            wildcard: match pattern {
                Pattern::Wildcard => Wildcard::new(text),
                _ => Wildcard::default(),
            },
        }
    }

    /// Restricts it to words, and possibly stems. The first byte of a stem counts as a character.
    pub fn for_words(self, matches_stems: bool) -> Self {
        Matcher {
            matches_stems: Some(matches_stems),
            ..self
        }
    }

    /// The start that all matching terms share.
    pub fn prefix(&self) -> &'a [u8] {
        match self.pattern {
            Pattern::Exact | Pattern::Prefix => self.text,
            Pattern::Wildcard => self
                .text
                .split(|byte| b"*?\\".contains(byte))
                .next()
                .unwrap_or_default(),
            _ => &[],
        }
    }

    /// Whether it skips most terms, so that reading ahead in a dictionary is useless.
    pub fn skips_terms(&self) -> bool {
        self.levenshtein.is_some()
    }

    /// The approximate cost of [`Matcher::test`], in nanoseconds.
    pub fn cost(&self, term: &[u8]) -> usize {
        match self.pattern {
            Pattern::Fuzzy(_) => 100 + 20 * term.len().min(self.text.len()),
            Pattern::Wildcard => 50 + 4 * self.wildcard.blocks.len() * term.len(),
            _ => 50 + term.len() / 4,
        }
    }

    /// Whether the first bytes of a term suffice for the verdict [`Verdict::Skip`].
    #[inline]
    pub fn refuses_prefix(&mut self, prefix: &[u8]) -> bool {
        self.skipped_kind = None;
        self.levenshtein
            .as_mut()
            .is_some_and(|automaton| !automaton.admits_prefix(prefix))
    }

    pub fn test(&mut self, term: &[u8]) -> Verdict {
        self.skipped_kind = None;
        match (self.matches_stems, term.first()) {
            (Some(true), Some(&first)) if first == Derived::Stem as u8 => {}
            (Some(_), Some(&first)) if first < FIRST_WORD[0] => {
                self.skipped_kind = Some(first);
                return Verdict::Skip;
            }
            (Some(_), None) => return Verdict::Mismatch,
            _ => {}
        }
        let matches = match self.pattern {
            Pattern::Exact => term == self.text,
            Pattern::Prefix => term.starts_with(self.text),
            Pattern::Suffix => term.ends_with(self.text),
            Pattern::Infix => memchr::memmem::find(term, self.text).is_some(),
            Pattern::Wildcard => self.wildcard.matches(term),
            Pattern::Fuzzy(_) => {
                let automaton = self.levenshtein.as_mut().expect("a fuzzy word has one");
                let distance = automaton.distance(term);
                if automaton.has_refused() {
                    return Verdict::Skip;
                }
                distance.is_some()
            }
        };
        if matches {
            Verdict::Match
        } else {
            Verdict::Mismatch
        }
    }

    /// After [`Verdict::Skip`], writes the first later term that may match. Returns false if there is none.
    pub fn next_candidate(&self, candidate: &mut Vec<u8>) -> bool {
        if let Some(kind) = self.skipped_kind {
            candidate.clear();
            candidate.push(kind + 1);
            return true;
        }
        let automaton = self.levenshtein.as_ref();
        automaton.is_some_and(|automaton| automaton.next_candidate(candidate))
    }
}

/// The length of the first character of a nonempty text, according to its first byte.
#[inline]
pub(super) fn character_length(text: &[u8]) -> usize {
    (text[0].leading_ones() as usize)
        .clamp(1, 4)
        .min(text.len())
}

/// A wildcard pattern as a bit-parallel automaton (Shift-And). In state `n`, the first `n` literal bytes and `?` have matched.
/// Unlike in a key pattern, `?` matches a character instead of a byte, and brackets are literal.
#[derive(Default)]
struct Wildcard {
    blocks: Vec<States>,
    accepting: usize,
}

/// Sets of 64 consecutive states.
#[derive(Clone)]
struct States {
    active: u64,
    /// Those that advance on each byte.
    literal: [u64; 256],
    /// Those that advance on the first byte of any character.
    before_any: u64,
    /// Those that stay active on its other bytes.
    after_any: u64,
    /// Those that always stay active.
    star: u64,
}

impl Wildcard {
    fn new(pattern: &[u8]) -> Wildcard {
        let empty = States {
            active: 0,
            literal: [0; 256],
            before_any: 0,
            after_any: 0,
            star: 0,
        };
        let mut blocks = vec![empty; pattern.len() / 64 + 1];
        let (mut bytes, mut state) = (pattern.iter().copied(), 0usize);
        while let Some(byte) = bytes.next() {
            let (block, bit) = (&mut blocks[state / 64], 1u64 << (state % 64));
            state += usize::from(byte != b'*');
            match byte {
                b'*' => block.star |= bit,
                b'?' => {
                    block.before_any |= bit;
                    blocks[state / 64].after_any |= 1 << (state % 64);
                }
                b'\\' => block.literal[usize::from(bytes.next().unwrap_or(byte))] |= bit,
                _ => block.literal[usize::from(byte)] |= bit,
            }
        }
        Wildcard {
            blocks,
            accepting: state,
        }
    }

    fn matches(&mut self, text: &[u8]) -> bool {
        self.blocks.iter_mut().for_each(|block| block.active = 0);
        self.blocks[0].active = 1;
        let mut character_end = 0;
        for (at, &byte) in text.iter().enumerate() {
            let is_first = at == character_end;
            if is_first {
                character_end += character_length(&text[at..]);
            }
            let (mut carry, mut alive) = (0, 0);
            for block in &mut self.blocks {
                let (advances, stays) = if is_first {
                    (block.before_any, 0)
                } else {
                    (0, block.after_any)
                };
                let advancing = block.active & (block.literal[byte as usize] | advances);
                block.active = advancing << 1 | carry | block.active & (block.star | stays);
                carry = advancing >> 63;
                alive |= block.active;
            }
            if alive == 0 {
                return false;
            }
        }
        self.blocks[self.accepting / 64].active >> (self.accepting % 64) & 1 == 1
    }
}
