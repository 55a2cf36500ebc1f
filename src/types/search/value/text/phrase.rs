//! Phrases with stop words. The index has no stop words, so only a document's own text can tell whether it has such a phrase.
//!
//! The phrase and the text are both written as their words with a separator around each, which makes the test a substring search.

use super::{Tokenizer, fold_word, is_word_byte};
use crate::index::text::{FieldMask, each_value};
use crate::{Document, Language, Schema};

/// Separates words unambiguously, because no word contains a control character.
const SEPARATOR: u8 = 0;
/// The estimated nanoseconds to split one byte of text into words.
const BYTE_COST: usize = 3;

/// A sequence of words that one value of a document must contain, stop words included.
#[derive(Debug)]
pub struct LiteralPhrase {
    /// The TEXT fields that may contain it.
    fields: FieldMask,
    /// Its words, with a separator before, between and after them.
    words: Vec<u8>,
}

impl LiteralPhrase {
    pub fn new(text: &[u8], fields: FieldMask, language: Language, schema: &Schema) -> Self {
        let words = separated_words(text, language, schema);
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
                let words = separated_words(value, language, schema);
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

fn separated_words(text: &[u8], language: Language, schema: &Schema) -> Vec<u8> {
    if language.is_chinese() || text.contains(&b'\\') {
        separated_tokens(text, language, schema)
    } else {
        separated_plain_words(text, schema)
    }
}

/// For text in which each byte alone tells whether it belongs to a word. Without a branch for each word, this is several times
/// faster than the tokenizer.
fn separated_plain_words(text: &[u8], schema: &Schema) -> Vec<u8> {
    let mut marked = fold_word(text, schema);
    for byte in &mut marked {
        *byte = if is_word_byte(*byte) {
            *byte
        } else {
            SEPARATOR
        };
    }
    marked.push(SEPARATOR);
    let mut words = vec![SEPARATOR; marked.len() + 1];
    let mut length = 1;
    let mut previous = SEPARATOR;
    for byte in marked {
        words[length] = byte;
        // A separator that follows another is overwritten.
        length += usize::from((byte != SEPARATOR) | (previous != SEPARATOR));
        previous = byte;
    }
    words.truncate(length);
    words
}

fn separated_tokens(text: &[u8], language: Language, schema: &Schema) -> Vec<u8> {
    let mut words = Vec::with_capacity(text.len() + 2);
    words.push(SEPARATOR);
    let mut tokenizer = Tokenizer::new(text, language, schema);
    while let Some((word, _)) = tokenizer.next_word() {
        words.extend_from_slice(word);
        words.push(SEPARATOR);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    #[test]
    fn plain_text_is_split_as_the_tokenizer_splits_it() {
        let schema = Schema::new(b"index");
        let random = &mut Random::new(1);
        for _ in 0..20_000 {
            let mut text = Vec::new();
            for _ in 0..random.below(8) {
                match random.below(4) {
                    0 => text.extend(
                        ["Ä", "İ", "ς", "\u{212a}", "程"][random.below(5) as usize].bytes(),
                    ),
                    _ => text.push(random.below(256) as u8),
                }
            }
            let [found, expected] = [separated_words, separated_tokens]
                .map(|split| split(&text, schema.language, &schema));
            assert_eq!(found, expected, "{text:?}");
        }
    }
}
