//! Text analysis, shared by indexing, queries and highlighting.
//!
//! - `tokenizer.rs`: words, escapes and case folding
//! - `chinese.rs`: makes traditional and simplified characters equal
//! - `analyzer.rs`: stop words, and the terms derived from a word
//! - `stemmer.rs`: the stemmer of each language
//! - `synonyms.rs`: synonym groups
//! - `phrase.rs`: phrases with stop words
//! - `pattern.rs`: prefix, wildcard and fuzzy matching
//! - `levenshtein.rs`: the automaton for fuzzy words

mod analyzer;
mod chinese;
mod levenshtein;
mod pattern;
mod phrase;
mod stemmer;
mod synonyms;
mod tokenizer;

pub use analyzer::MinLengths;
pub(super) use analyzer::{Derived, FIRST_WORD, StopWords, display, indexed_stem, sound, synonyms};
pub use levenshtein::edit_distance;
pub(super) use pattern::{Matcher, Pattern, Verdict};
pub(super) use phrase::LiteralPhrase;
pub(super) use stemmer::stem;
pub use synonyms::Synonyms;
pub(super) use tokenizer::{Tokenizer, is_word_byte, starts_word, unescape, word_end};
pub use tokenizer::{fold, fold_word};
