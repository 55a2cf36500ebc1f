//! Stop words, and the terms that are derived from a word: its stem, sound and synonym groups.
//!
//! A derived term is indexed at its word's position. It starts with a control character, so it sorts before every word.

use rphonetic::{DoubleMetaphone, Encoder};

use crate::{Language, Schema};

/// The stop words of an index without STOPWORDS, sorted.
pub const DEFAULT_STOP_WORDS: &[&str] = &[
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// No word sorts before this, and every derived term does.
pub const FIRST_WORD: &[u8] = b" ";
/// Only this many letters of a word determine its phonetic code, which has at most four sounds.
const PHONETIC_LETTERS_MAX: usize = 64;

/// The lengths in bytes from which a word is indexed with its derived terms.
#[derive(Clone, Copy, Debug)]
pub struct MinLengths {
    /// For its stem.
    pub stem: usize,
    /// For its phonetic code.
    pub phonetic: usize,
}

impl Default for MinLengths {
    fn default() -> Self {
        MinLengths {
            stem: 4,
            phonetic: 3,
        }
    }
}

pub struct StopWords(hashbrown::HashSet<Vec<u8>>);

impl StopWords {
    pub fn new(schema: &Schema) -> StopWords {
        StopWords(match &schema.stop_words {
            Some(words) => words
                .iter()
                .map(|word| super::fold_word(word, schema))
                .collect(),
            None => DEFAULT_STOP_WORDS
                .iter()
                .map(|word| word.as_bytes().to_vec())
                .collect(),
        })
    }

    /// Calls `work` with the schema's stop words, without building the default set again.
    pub fn with<R>(schema: &Schema, work: impl FnOnce(&StopWords) -> R) -> R {
        static DEFAULT: std::sync::OnceLock<StopWords> = std::sync::OnceLock::new();
        match schema.stop_words {
            Some(_) => work(&StopWords::new(schema)),
            None => work(DEFAULT.get_or_init(|| StopWords::new(schema))),
        }
    }

    pub fn contains(&self, word: &[u8]) -> bool {
        self.0.contains(word)
    }
}

/// The first byte of a derived term.
#[derive(Clone, Copy)]
pub enum Derived {
    Stem = 1,
    Sound = 2,
    Synonym = 3,
}

impl Derived {
    pub fn term(self, text: &[u8]) -> Vec<u8> {
        [&[self as u8], text].concat()
    }
}

/// A term as FT.EXPLAIN shows it.
pub fn display(term: &[u8]) -> String {
    match term {
        [] => "\"\"".to_owned(),
        [kind @ 1..=3, text @ ..] => format!(
            "{}{}",
            ['+', '<', '~'][usize::from(kind - 1)],
            String::from_utf8_lossy(text)
        ),
        _ => String::from_utf8_lossy(term).into_owned(),
    }
}

/// The stem term that is indexed with a word.
pub fn indexed_stem(word: &[u8], language: Language) -> Option<Vec<u8>> {
    Some(Derived::Stem.term(&super::stem(word, language)?))
}

/// The phonetic term of a word: its primary Double Metaphone code.
pub fn sound(word: &[u8]) -> Option<Vec<u8>> {
    // The encoder slices its input at byte offsets, so it must get ASCII. Other characters are silent.
    let letters = word.iter().take(PHONETIC_LETTERS_MAX);
    let ascii: String = letters
        .map(|&byte| {
            if byte.is_ascii() {
                char::from(byte)
            } else {
                '_'
            }
        })
        .collect();
    let code = DoubleMetaphone::default().encode(&ascii);
    (!code.is_empty()).then(|| Derived::Sound.term(code.as_bytes()))
}

/// The terms of a word's synonym groups.
pub fn synonyms<'a>(word: &[u8], schema: &'a Schema) -> impl Iterator<Item = Vec<u8>> + use<'a> {
    let groups = schema.synonyms.groups(word);
    let traditional = match schema.synonyms.traditional_groups(word) {
        found @ [_, ..] if schema.may_have_chinese() => found,
        _ => &[],
    };
    let further = traditional.iter().filter(|group| !groups.contains(group));
    groups
        .iter()
        .chain(further)
        .map(|group| Derived::Synonym.term(group))
}
