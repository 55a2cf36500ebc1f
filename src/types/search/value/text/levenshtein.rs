//! A Levenshtein automaton, which accepts the terms within a few edits of one word.
//!
//! It simulates the nondeterministic automaton with one bit per state. After `n` characters of a term, only the word's
//! positions from `n - edits_max` to `n + edits_max` can be active. A state set therefore has a fixed size for any length of
//! the word, and nothing has to be compiled for a query.
//!
//! When it rejects the start of a term, it also names the next string that may match, so that a search through sorted terms
//! can seek forward.

use super::pattern::character_length;
use slotwise_foundation::base::bits::ones;

/// The largest distance that any command accepts.
const EDITS_MAX: usize = 4;

/// A character: its bytes from the most significant one on, padded with zeros, and their number in the least significant byte.
/// Characters therefore have the same order as their bytes, even if those are not valid UTF-8.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Character(u64);

impl Character {
    /// Fills the positions before and after the word. It differs from every character of a term.
    const PADDING: Character = Character(0);

    /// The first character of a nonempty text.
    #[inline]
    fn first_of(text: &[u8]) -> Character {
        if text[0].is_ascii() {
            return Character(u64::from(text[0]) << 56 | 1);
        }
        let length = character_length(text);
        let mut bytes = [0; 8];
        bytes[..length].copy_from_slice(&text[..length]);
        Character(u64::from_be_bytes(bytes) | length as u64)
    }

    #[inline]
    fn length(self) -> usize {
        usize::from(self.0 as u8)
    }

    /// Whether it has all the bytes that its first one announces.
    #[inline]
    fn is_complete(self) -> bool {
        self.length() >= self.0.leading_ones().min(4) as usize
    }

    #[inline]
    fn append_to(self, text: &mut Vec<u8>) {
        let bytes = self.0.to_be_bytes();
        text.push(bytes[0]);
        if self.length() > 1 {
            text.extend_from_slice(&bytes[1..self.length()]);
        }
    }
}

fn characters(mut text: &[u8]) -> impl Iterator<Item = Character> {
    std::iter::from_fn(move || {
        text.first()?;
        let character = Character::first_of(text);
        text = &text[character.length()..];
        Some(character)
    })
}

/// The active states after `n` characters of a term. Bit `b` of element `e` is set if these characters are within `e` edits of
/// the first `n + b - edits_max` characters of the word.
type States = [u16; EDITS_MAX + 1];

/// A character of a term, with the states after it.
struct Transition {
    character: Character,
    states: States,
}

pub struct Levenshtein {
    /// The word, padded so that bit `b` of the states after `n` characters expects the element `n + b` next.
    padded_word: Vec<Character>,
    word_length: usize,
    edits_max: usize,
    initial_states: States,
    /// The transitions for the text that was read last, up to the one that has left no state active. Sorted terms share most
    /// of them.
    path: Vec<Transition>,
}

impl Levenshtein {
    pub fn new(word: &[u8], edits_max: usize) -> Self {
        assert!(edits_max <= EDITS_MAX, "commands limit the distance");
        let mut padded_word = Vec::with_capacity(word.len() + 3 * edits_max + 1);
        padded_word.resize(edits_max, Character::PADDING);
        padded_word.extend(characters(word));
        let word_length = padded_word.len() - edits_max;
        padded_word.resize(word_length + 3 * edits_max + 1, Character::PADDING);
        let mut initial_states = States::default();
        for (edits, positions) in initial_states[..=edits_max].iter_mut().enumerate() {
            let deleted_max = edits.min(word_length);
            *positions = low_bits(deleted_max + 1) << edits_max;
        }
        Levenshtein {
            padded_word,
            word_length,
            edits_max,
            initial_states,
            path: Vec::new(),
        }
    }

    /// Whether no term can match that starts with the text that was read last.
    #[inline]
    pub fn has_refused(&self) -> bool {
        self.states_after(self.path.len())[self.edits_max] == 0
    }

    /// The distance of a term from the word, or `None` if it exceeds the maximum.
    pub fn distance(&mut self, term: &[u8]) -> Option<usize> {
        self.read(characters(term));
        if self.has_refused() {
            return None;
        }
        let end_of_word = self.word_length + self.edits_max - self.path.len();
        if end_of_word > 2 * self.edits_max {
            return None;
        }
        let states = self.states_after(self.path.len());
        (0..=self.edits_max).find(|&edits| states[edits] >> end_of_word & 1 == 1)
    }

    /// Whether a term that starts with these bytes may match.
    pub fn admits_prefix(&mut self, prefix: &[u8]) -> bool {
        self.read(characters(prefix).take_while(|character| character.is_complete()));
        !self.has_refused()
    }

    /// Writes a lower bound of the matching terms that follow a refused text in byte order. Returns false if none can follow.
    pub fn next_candidate(&self, candidate: &mut Vec<u8>) -> bool {
        debug_assert!(self.has_refused());
        for (depth, transition) in self.path.iter().enumerate().rev() {
            let states = self.states_after(depth);
            let has_spare_edit = self.edits_max > 0 && states[self.edits_max - 1] != 0;
            if has_spare_edit {
                // Any character may stand here.
                self.write_path(depth + 1, candidate);
                return skip_extensions(candidate);
            }
            let expected = ones(states[self.edits_max].into()).map(|bit| self.band(depth)[bit]);
            let later = expected.filter(|character| *character > transition.character);
            if let Some(character) = later.min() {
                self.write_path(depth, candidate);
                character.append_to(candidate);
                return true;
            }
        }
        false
    }

    fn write_path(&self, depth: usize, text: &mut Vec<u8>) {
        text.clear();
        for transition in &self.path[..depth] {
            transition.character.append_to(text);
        }
    }

    /// The characters that the states expect after `depth` characters of a term, by their bits.
    #[inline]
    fn band(&self, depth: usize) -> &[Character] {
        &self.padded_word[depth..=depth + 2 * self.edits_max]
    }

    #[inline]
    fn states_after(&self, depth: usize) -> &States {
        let last = self.path[..depth].last();
        last.map_or(&self.initial_states, |transition| &transition.states)
    }

    /// Sets the path to that of a text.
    #[inline]
    fn read(&mut self, text: impl Iterator<Item = Character>) {
        let mut depth = 0;
        for character in text {
            let previous = self.path.get(depth);
            if previous.is_none_or(|transition| transition.character != character) {
                let states = self.advance(self.states_after(depth), depth, character);
                self.path.truncate(depth);
                self.path.push(Transition { character, states });
            }
            depth += 1;
            if self.path[depth - 1].states[self.edits_max] == 0 {
                break;
            }
        }
        self.path.truncate(depth);
    }

    #[inline]
    fn advance(&self, states: &States, depth: usize, character: Character) -> States {
        let mut equal = 0;
        for (bit, expected) in self.band(depth).iter().enumerate() {
            equal |= u16::from(*expected == character) << bit;
        }
        let band_width = 2 * self.edits_max + 1;
        let within_word = low_bits(band_width.min(self.word_length + self.edits_max - depth));
        let mut next = States::default();
        next[0] = states[0] & equal;
        for edits in 1..=self.edits_max {
            let matched = states[edits] & equal;
            let substituted = states[edits - 1];
            let inserted = states[edits - 1] >> 1;
            let deleted = next[edits - 1] << 1;
            next[edits] = (matched | substituted | inserted | deleted) & within_word;
        }
        next
    }
}

fn low_bits(count: usize) -> u16 {
    (1 << count) - 1
}

/// Replaces a prefix by the first string that follows all strings with this prefix. Returns false if there is none.
fn skip_extensions(prefix: &mut Vec<u8>) -> bool {
    while let Some(last) = prefix.pop() {
        if last < u8::MAX {
            prefix.push(last + 1);
            return true;
        }
    }
    false
}

/// The Levenshtein distance in characters, or `None` if it exceeds `max`, which must be at most 4.
pub fn edit_distance(first: &[u8], second: &[u8], max: usize) -> Option<usize> {
    Levenshtein::new(first, max).distance(second)
}
