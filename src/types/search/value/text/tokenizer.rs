//! Splits text into case-folded words.
//!
//! A word ends at ASCII whitespace or punctuation, except `_`. A backslash escapes a separator, and otherwise is one.
//! Words never contain control characters, which leaves those free to mark derived terms.

use std::ops::Range;
use std::sync::LazyLock;

use icu_segmenter::{WordSegmenter, WordSegmenterBorrowed};

use super::chinese::{CJK_BYTES, cjk_character, simplify, unify_scripts};
use crate::{Language, Schema};

/// Chinese text is segmented in pieces of at most this many characters, which keeps the time linear.
const SEGMENTED_CHARACTERS_MAX: usize = 128;
/// The most words of the dictionary that are joined into a synonym.
const COMPOUND_WORDS_MAX: usize = 8;

/// Converts to Unicode lower case. Invalid UTF-8 is kept.
pub fn fold(text: &[u8]) -> Vec<u8> {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars().flat_map(char::to_lowercase) {
            // Both forms of sigma have the same capital.
            let character = if character == 'ς' { 'σ' } else { character };
            folded.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        folded.extend_from_slice(chunk.invalid());
    }
    folded
}

/// Converts a word of a TEXT field to the form that the index has.
pub fn fold_word(word: &[u8], schema: &Schema) -> Vec<u8> {
    let mut folded = fold(word);
    if !folded.is_ascii() && schema.may_have_chinese() {
        unify_scripts(&mut folded);
    }
    folded
}

#[inline]
pub fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'\\' || !byte.is_ascii()
}

#[inline]
fn is_escape(text: &[u8]) -> bool {
    matches!(text, [b'\\', next, ..] if *next == b' ' || next.is_ascii_punctuation())
}

/// Whether `text` begins with a character of a word, which may be escaped.
#[inline]
pub fn starts_word(text: &[u8]) -> bool {
    match text {
        [b'\\', ..] => is_escape(text),
        [byte, ..] => is_word_byte(*byte),
        [] => false,
    }
}

/// The end of the word that starts at `at`.
pub fn word_end(text: &[u8], mut at: usize) -> usize {
    while starts_word(&text[at..]) {
        at += if is_escape(&text[at..]) { 2 } else { 1 };
    }
    at
}

/// Removes the backslashes before punctuation and whitespace.
pub fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut plain = Vec::with_capacity(text.len());
    while !text.is_empty() {
        let escaped =
            is_escape(text) || matches!(text, [b'\\', next, ..] if next.is_ascii_whitespace());
        plain.push(text[usize::from(escaped)]);
        text = &text[1 + usize::from(escaped)..];
    }
    plain
}

/// Iterates over the words of a text.
pub struct Tokenizer<'a> {
    text: &'a [u8],
    at: usize,
    /// The end of the current run of word bytes.
    run_end: usize,
    /// Chinese has no spaces, so a dictionary finds its words.
    split_ideographs: bool,
    /// The ends of the next Chinese words, in reverse order.
    word_ends: Vec<usize>,
    /// Its synonyms extend the dictionary.
    schema: &'a Schema,
    word: Vec<u8>,
}

impl<'a> Tokenizer<'a> {
    pub fn new(text: &'a [u8], language: Language, schema: &'a Schema) -> Self {
        let split_ideographs = language.is_chinese();
        Tokenizer {
            text,
            at: 0,
            run_end: 0,
            split_ideographs,
            word_ends: Vec::new(),
            schema,
            word: Vec::new(),
        }
    }

    /// The next word, unescaped and folded, and its place in the text.
    pub fn next_word(&mut self) -> Option<(&[u8], Range<usize>)> {
        let range = self.next_range()?;
        let raw = &self.text[range.clone()];
        if raw.iter().all(|&byte| byte.is_ascii() && byte != b'\\') {
            self.word.clear();
            self.word.extend(raw.iter().map(u8::to_ascii_lowercase));
        } else {
            self.word = fold_word(&unescape(raw), self.schema);
        }
        Some((&self.word, range))
    }

    fn next_range(&mut self) -> Option<Range<usize>> {
        loop {
            if self.at == self.run_end {
                self.at = (self.at..self.text.len()).find(|&at| starts_word(&self.text[at..]))?;
                self.run_end = word_end(self.text, self.at);
            }
            let (start, run) = (self.at, &self.text[self.at..self.run_end]);
            if !self.split_ideographs {
                self.at = self.run_end;
                return Some(start..self.at);
            }
            let Some(character) = cjk_character(run) else {
                self.at += (1..run.len())
                    .find(|&at| cjk_character(&run[at..]).is_some())
                    .unwrap_or(run.len());
                return Some(start..self.at);
            };
            if !character.is_alphanumeric() {
                self.at += CJK_BYTES;
                continue;
            }
            if self.word_ends.is_empty() {
                self.word_ends
                    .extend(chinese_word_ends(run).iter().rev().map(|end| start + end));
            }
            if let Some(at) = self.longest_synonym(start) {
                self.word_ends.truncate(at + 1);
            }
            self.at = self.word_ends.pop().expect("a letter begins a word");
            return Some(start..self.at);
        }
    }

    /// The index into `word_ends` at which the longest synonym ends that begins at `start`.
    fn longest_synonym(&self, start: usize) -> Option<usize> {
        if self.schema.synonyms.is_empty() {
            return None;
        }
        let nearest = self.word_ends.len().saturating_sub(COMPOUND_WORDS_MAX);
        let mut longest = self.text[start..self.word_ends[nearest]].to_vec();
        if self.schema.may_have_chinese() {
            unify_scripts(&mut longest);
        }
        (nearest..self.word_ends.len()).find(|&at| {
            let word = &longest[..self.word_ends[at] - start];
            super::synonyms(word, self.schema).next().is_some()
        })
    }
}

/// The ends of one or more words at the start of `text`, which must be a CJK letter. They are the same in both scripts.
fn chinese_word_ends(text: &[u8]) -> Vec<usize> {
    static SEGMENTER: LazyLock<WordSegmenterBorrowed<'static>> =
        LazyLock::new(|| WordSegmenter::new_dictionary(Default::default()));
    let letters = text
        .chunks(CJK_BYTES)
        .map_while(|bytes| cjk_character(bytes).filter(|it| it.is_alphanumeric()))
        .take(SEGMENTED_CHARACTERS_MAX);
    let letters = simplify(letters);
    let mut ends: Vec<usize> = SEGMENTER.segment_str(&letters).skip(1).collect();
    if letters.len() == SEGMENTED_CHARACTERS_MAX * CJK_BYTES {
        // The last words may continue beyond this piece.
        ends.truncate(ends.len().div_ceil(2));
    }
    ends
}
