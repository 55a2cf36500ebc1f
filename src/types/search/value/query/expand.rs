//! The pass after parsing: adds the stem, sound and synonyms of each word, and applies SLOP and INORDER.

use super::parser::Parser;
use super::{Kind, Lookup, Node, PATTERNS_MAX, POSITIONAL_WORDS_MAX, check_limit, text_fields};
use crate::Error;
use crate::index::text::FieldMask;
use crate::schema::FieldKind;
use crate::text::{self, Derived, Pattern};

#[derive(Clone, Copy)]
struct Expansion {
    stemmed_fields: FieldMask,
    phonetic_fields: FieldMask,
    /// The nearest `$phonetic` attribute.
    phonetic: Option<bool>,
    /// Whether an enclosing intersection has an indexed word, which limits the documents that have to be read for stop words.
    is_beside_word: bool,
}

fn positional_words(node: &Node, mut groups: usize) -> usize {
    match node.kind {
        Kind::Word { .. } => return groups,
        Kind::And(proximity) => groups += usize::from(proximity.is_constrained()),
        _ => {}
    }
    node.children
        .iter()
        .map(|child| positional_words(child, groups))
        .sum()
}

impl Parser<'_> {
    pub fn expand(&mut self, root: &mut Node) -> Result<(), Error> {
        let expansion = Expansion {
            stemmed_fields: text_fields(self.schema, |_, field| {
                matches!(field.kind, FieldKind::Text { no_stem: false, .. })
            }),
            phonetic_fields: text_fields(self.schema, |_, field| {
                matches!(field.kind, FieldKind::Text { phonetic: true, .. })
            }),
            phonetic: None,
            is_beside_word: false,
        };
        self.expand_node(root, expansion)?;
        check_limit(
            positional_words(root, 0),
            POSITIONAL_WORDS_MAX,
            "words in phrases",
        )?;
        let patterns = self
            .lookups
            .iter()
            .filter(|lookup| lookup.pattern != Pattern::Exact)
            .count();
        check_limit(
            patterns,
            PATTERNS_MAX,
            "prefix, suffix, wildcard and fuzzy terms",
        )
    }

    fn expand_node(&mut self, node: &mut Node, mut expansion: Expansion) -> Result<(), Error> {
        expansion.phonetic = node.phonetic.or(expansion.phonetic);
        if expansion.is_beside_word {
            node.look_for_stop_words();
        } else if let Kind::And(_) = node.kind {
            expansion.is_beside_word = node.requires_word();
        }
        match &mut node.kind {
            Kind::And(proximity) => {
                proximity.slop = proximity.slop.or(self.options.slop);
                proximity.in_order = proximity.in_order.or(self.options.in_order.then_some(true));
            }
            Kind::Word {
                word,
                verbatim,
                lookups,
            } => {
                let first = self.lookups.len();
                self.add_lookup(Lookup::clone(word))?;
                if let Pattern::Fuzzy(distance) = word.pattern {
                    self.expand_to_empty(word, distance)?;
                }
                if !*verbatim && !self.options.verbatim {
                    // As in Redis, a word without `@field:` also finds its stem as a word of a NOSTEM field.
                    if node.scope == FieldMask::MAX && !self.options.is_for_version_0_3 {
                        expansion.stemmed_fields = FieldMask::MAX;
                    }
                    self.expand_word(word, expansion)?;
                }
                *lookups = first..self.lookups.len();
            }
            _ => {}
        }
        node.children
            .iter_mut()
            .try_for_each(|child| self.expand_node(child, expansion))
    }

    /// Adds the empty value to a fuzzy term that is near enough. Patterns expand only to words.
    fn expand_to_empty(&mut self, word: &Lookup, distance: usize) -> Result<(), Error> {
        let fields = word.fields & text_fields(self.schema, |_, field| field.options.index_empty);
        let is_near = String::from_utf8_lossy(&word.text).chars().count() <= distance;
        if fields == 0 || !is_near || self.is_dialect_1() || !self.options.fuzzy_matches_empty {
            return Ok(());
        }
        self.add_lookup(Lookup {
            text: Vec::new(),
            pattern: Pattern::Exact,
            fields,
            ..*word
        })
    }

    fn expand_word(&mut self, word: &Lookup, expansion: Expansion) -> Result<(), Error> {
        let mut terms: Vec<_> = text::synonyms(&word.text, self.schema)
            .map(|group| (group, word.fields))
            .collect();
        let phonetic = word.fields & expansion.phonetic_fields;
        if phonetic != 0 && expansion.phonetic != Some(false) {
            terms.extend(text::sound(&word.text).map(|sound| (sound, phonetic)));
        } else if expansion.phonetic == Some(true) {
            return Err(Error::syntax("field does not support phonetics"));
        }
        let stemmed = word.fields & expansion.stemmed_fields;
        if stemmed != 0 {
            let stem = text::stem(&word.text, self.language())
                .filter(|_| word.text.len() >= self.options.min_lengths.stem);
            terms.push((
                Derived::Stem.term(stem.as_ref().unwrap_or(&word.text)),
                stemmed,
            ));
            // A word that is its own stem is indexed only as a word.
            terms.extend(stem.map(|stem| (stem, stemmed)));
        }
        terms.into_iter().try_for_each(|(text, fields)| {
            self.add_lookup(Lookup {
                text,
                fields,
                ..*word
            })
        })
    }
}
