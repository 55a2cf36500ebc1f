//! Phrases with stop words. The index has no stop words, so only a document's own text can tell whether it has such a phrase.
//!
//! The phrase and the text are both written as their words with a separator around each, which makes the test a substring search.

use super::{Synonyms, Tokenizer};
use crate::index::text::{FieldMask, each_value};
use crate::{Document, Language, Schema};

/// No word contains a control character.
const SEPARATOR: u8 = 0;
/// The estimated nanoseconds to split one byte of text into words.
const BYTE_COST: usize = 6;

/// A sequence of words that one value of a document must contain, stop words included.
#[derive(Debug)]
pub struct LiteralPhrase {
    /// The TEXT fields that may contain it.
    pub fields: FieldMask,
    words: Vec<u8>,
}

impl LiteralPhrase {
    pub fn new(text: &[u8], fields: FieldMask, language: Language, synonyms: &Synonyms) -> Self {
        let words = separated_words(text, language, synonyms);
        LiteralPhrase { fields, words }
    }

    /// Lets its first word match the end of a longer word, or its last word the start of one.
    pub fn open_ends(&mut self, opens_start: bool, opens_end: bool) {
        if opens_start {
            self.words.remove(0);
        }
        if opens_end {
            self.words.pop();
        }
    }

    /// Whether the document has it, and the estimated nanoseconds that the test took.
    pub fn is_in(&self, document: &dyn Document, schema: &Schema) -> (bool, usize) {
        let language = document.language().unwrap_or(schema.language);
        let mut is_found = false;
        let mut cost = 0;
        each_value(schema, document, &mut |number, _, value| {
            if !is_found && self.fields >> number & 1 == 1 {
                let words = separated_words(value, language, &schema.synonyms);
                // Preparing the search takes time in proportion to the phrase, which may be far longer than the value.
                is_found = words.len() >= self.words.len()
                    && memchr::memmem::find(&words, &self.words).is_some();
                cost += BYTE_COST * value.len();
            }
        });
        (is_found, cost)
    }

    /// Its words with spaces between them, for FT.EXPLAIN.
    pub fn describe(&self) -> String {
        let text = String::from_utf8_lossy(&self.words);
        text.replace(char::from(SEPARATOR), " ").trim().to_owned()
    }
}

fn separated_words(text: &[u8], language: Language, synonyms: &Synonyms) -> Vec<u8> {
    let mut words = Vec::with_capacity(text.len() + 2);
    words.push(SEPARATOR);
    let mut tokenizer = Tokenizer::new(text, language, synonyms);
    while let Some((word, _)) = tokenizer.next_word() {
        words.extend_from_slice(word);
        words.push(SEPARATOR);
    }
    words
}
