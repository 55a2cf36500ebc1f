//! Patterns that select terms from a dictionary: prefixes, suffixes, wildcards and fuzzy words.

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
    /// No term that shares this many leading bytes can match.
    DeadPrefix(usize),
}

/// A pattern that is prepared for testing many terms.
pub struct Matcher<'a> {
    pattern: Pattern,
    text: &'a [u8],
    levenshtein: Levenshtein,
    wildcard: Wildcard,
    /// Among the terms of TEXT fields: whether stems can match. Other derived terms and the empty value cannot.
    matches_stems: Option<bool>,
}

impl<'a> Matcher<'a> {
    pub fn new(pattern: Pattern, text: &'a [u8]) -> Self {
        let word = if matches!(pattern, Pattern::Fuzzy(_)) {
            text
        } else {
            &[]
        };
        Matcher {
            pattern,
            text,
            matches_stems: None,
            levenshtein: Levenshtein::new(word),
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

    /// The approximate cost of [`Matcher::test`], in nanoseconds.
    pub fn cost(&self, term: &[u8]) -> usize {
        match self.pattern {
            Pattern::Fuzzy(_) => 350 + 3 * self.text.len() * term.len().min(self.text.len()),
            Pattern::Wildcard => 50 + 4 * self.wildcard.blocks.len() * term.len(),
            _ => 50 + term.len() / 4,
        }
    }

    pub fn test(&mut self, term: &[u8]) -> Verdict {
        match (self.matches_stems, term.first()) {
            (Some(true), Some(&first)) if first == Derived::Stem as u8 => {}
            (Some(_), Some(&first)) if first < FIRST_WORD[0] => return Verdict::DeadPrefix(1),
            (Some(_), None) => return Verdict::Mismatch,
            _ => {}
        }
        let matches = match self.pattern {
            Pattern::Exact => term == self.text,
            Pattern::Prefix => term.starts_with(self.text),
            Pattern::Suffix => term.ends_with(self.text),
            Pattern::Infix => memchr::memmem::find(term, self.text).is_some(),
            Pattern::Wildcard => self.wildcard.matches(term),
            Pattern::Fuzzy(max) => match self.levenshtein.distance(term, max) {
                Ok(distance) => distance <= max,
                Err(length) if str::from_utf8(&term[..length]).is_ok() => {
                    return Verdict::DeadPrefix(length);
                }
                Err(_) => false,
            },
        };
        if matches {
            Verdict::Match
        } else {
            Verdict::Mismatch
        }
    }
}

/// The length of the first character of a nonempty text, according to its first byte.
fn character_length(text: &[u8]) -> usize {
    (text[0].leading_ones() as usize)
        .clamp(1, 4)
        .min(text.len())
}

/// The bytes of each character as a number, and its length.
fn characters(mut text: &[u8]) -> impl Iterator<Item = (u32, usize)> {
    std::iter::from_fn(move || {
        text.first()?;
        let (character, rest) = text.split_at(character_length(text));
        text = rest;
        Some((
            character
                .iter()
                .fold(0, |packed, &byte| packed << 8 | u32::from(byte)),
            character.len(),
        ))
    })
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

/// The Levenshtein distance in characters, or `None` if it exceeds `max`.
pub fn edit_distance(a: &[u8], b: &[u8], max: usize) -> Option<usize> {
    Levenshtein::new(a)
        .distance(b, max)
        .ok()
        .filter(|&distance| distance <= max)
}

/// The Wagner-Fischer algorithm, restricted to a band around the diagonal.
struct Levenshtein {
    word: Vec<u32>,
    row: Vec<usize>,
}

impl Levenshtein {
    fn new(word: &[u8]) -> Self {
        Levenshtein {
            word: characters(word).map(|(character, _)| character).collect(),
            row: Vec::new(),
        }
    }

    /// The distance, which is exact up to `max`, or the length of a prefix of `term` that already exceeds `max`.
    fn distance(&mut self, term: &[u8], max: usize) -> Result<usize, usize> {
        let (word, row) = (&self.word, &mut self.row);
        row.clear();
        row.extend(0..=word.len());
        let mut consumed = 0;
        for (line, (character, length)) in characters(term).enumerate() {
            consumed += length;
            let first = line.saturating_sub(max).min(word.len());
            let mut diagonal = std::mem::replace(&mut row[first], line + 1);
            let mut least = line + 1;
            for at in first..word.len().min(max.saturating_add(line + 1)) {
                let distance = (diagonal + usize::from(word[at] != character))
                    .min(row[at].min(row[at + 1]) + 1);
                diagonal = std::mem::replace(&mut row[at + 1], distance);
                least = least.min(distance);
            }
            if least > max {
                return Err(consumed);
            }
        }
        Ok(row[word.len()])
    }
}
