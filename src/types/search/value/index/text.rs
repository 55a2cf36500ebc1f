//! The full-text index, which all TEXT fields share.
//!
//! Each document keeps its sequence of term IDs. That makes removal exact and provides word positions, so posting lists need
//! none. A posting's payload refers to a table of the distinct pairs of frequency and field mask, of which there are few.

use hashbrown::HashMap;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::column::Column;
use super::dictionary::{CachedStem, Dictionary, TermId};
use super::interner::Name;
use super::pair_filter::PairFilter;
use crate::schema::{Field, FieldKind};
use crate::text::{self, Derived, MinLengths, StopWords, Tokenizer};
use crate::{DocId, Document, FieldValue, Language, Schema};
use slotwise_foundation::base::relocate::Relocator;

/// One bit for each TEXT field, in schema order.
pub type FieldMask = u128;

/// Flags a token that has the position of the preceding word.
const DERIVED: u32 = 1 << 30;
/// Flags a derived token that is a stem.
const STEM: u32 = 1 << 29;
/// A stem counts this many times less than its word, but at least once.
const STEM_WEIGHT_DIVISOR: f64 = 5.0;
/// Flags a token that starts a value. Its low bits number the TEXT field.
const VALUE_START: u32 = 1 << 31;
/// The number of terms that are prefetched together. Cache misses are most of the cost of indexing.
const BATCH: usize = 32;
/// The size of the table of usages. Usages beyond it are computed from the document's tokens.
const USAGES_MAX: usize = if cfg!(test) { 12 } else { 16_384 };

/// How a document uses a term.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// The occurrences, each counted with its field's weight.
    pub frequency: f64,
    pub fields: FieldMask,
}

#[derive(Clone, Default)]
struct Content {
    tokens: Box<[u32]>,
    pairs: PairFilter,
    /// A hash of everything that the tokens were made from.
    fingerprint: u64,
    max_frequency: f64,
}

pub struct TextIndex {
    pub dictionary: Dictionary,
    /// The weighted number of words in each document. Integers add up identically in any order.
    pub lengths: Column<u32>,
    pub total_length: u64,
    pub total_tokens: usize,
    contents: Column<Content>,
    pair_filter_bytes: usize,
    usages: Vec<Usage>,
    payloads: HashMap<(u64, FieldMask), u16>,
    /// For each TEXT field, how often an occurrence counts. As in Redis, that is a whole number and at least 1.
    weights: Vec<f64>,
    stem_weights: Vec<f64>,
    counts_frequencies: bool,
    stop_words: StopWords,
    min_lengths: MinLengths,
    /// Changes with the schema, which invalidates all fingerprints.
    generation: u64,
}

/// Visits each string in the indexed TEXT fields, with the field's number.
pub fn each_value(
    schema: &Schema,
    document: &dyn Document,
    visit: &mut dyn FnMut(u32, &Field, &[u8]),
) {
    let fields = schema
        .fields
        .iter()
        .enumerate()
        .filter(|(_, field)| field.is_text());
    for (number, (position, field)) in (0..)
        .zip(fields)
        .filter(|(_, (_, field))| !field.options.no_index)
    {
        document.read(position, &mut |value| {
            if let FieldValue::Raw(text) | FieldValue::String(text) = value {
                visit(number, field, text);
            }
        });
    }
}

impl TextIndex {
    pub fn new(schema: &Schema, min_lengths: MinLengths) -> TextIndex {
        TextIndex {
            dictionary: Dictionary::default(),
            lengths: Column::default(),
            total_length: 0,
            total_tokens: 0,
            contents: Column::default(),
            pair_filter_bytes: 0,
            usages: Vec::new(),
            payloads: HashMap::new(),
            weights: Vec::new(),
            stem_weights: Vec::new(),
            counts_frequencies: !schema.options.no_frequencies,
            stop_words: StopWords::new(schema),
            min_lengths,
            generation: 0,
        }
    }

    pub fn set_schema(&mut self, schema: &Schema) {
        let weight = |field: &Field| match field.kind {
            FieldKind::Text { weight, .. } => Some(weight.floor().max(1.0)),
            _ => None,
        };
        self.weights = schema.fields.iter().filter_map(weight).collect();
        let stem_weight = |weight: &f64| (weight / STEM_WEIGHT_DIVISOR).floor().max(1.0);
        self.stem_weights = self.weights.iter().map(stem_weight).collect();
        self.stop_words = StopWords::new(schema);
        self.generation += 1;
    }

    pub fn update(&mut self, id: DocId, schema: &Schema, document: &dyn Document) {
        if self.weights.is_empty() {
            return;
        }
        let language = document.language().unwrap_or(schema.language);
        let (mut fingerprint, mut bytes) = (self.generation << 16 | language.number() << 8, 0);
        each_value(schema, document, &mut |number, _, value| {
            let seed = fingerprint ^ u64::from(number);
            fingerprint = xxh3_64_with_seed(
                &slotwise_foundation::base::hash::hash(value).to_le_bytes(),
                seed,
            );
            bytes += value.len();
        });
        if fingerprint == self.contents.get(id).fingerprint {
            return;
        }
        let (mut tokens, mut length) = (Vec::with_capacity(bytes / 4), 0.0);
        each_value(schema, document, &mut |number, field, value| {
            tokens.push(VALUE_START | number);
            length += self.tokenize(schema, field, language, value, &mut tokens) as f64
                * self.weights[number as usize];
        });
        self.replace(id, &tokens, fingerprint, length as u32);
    }

    pub fn remove(&mut self, id: DocId) {
        if !self.weights.is_empty() {
            self.replace(id, &[], 0, 0);
        }
    }

    /// Appends the tokens of a value, and returns the number of its words.
    fn tokenize(
        &mut self,
        schema: &Schema,
        field: &Field,
        language: Language,
        value: &[u8],
        tokens: &mut Vec<u32>,
    ) -> usize {
        if value.is_empty() && field.options.index_empty {
            tokens.push(self.dictionary.intern(b""));
        }
        let (mut tokenizer, mut batch, mut words) = (
            Tokenizer::new(value, language, schema),
            SmallVec::<Name, BATCH>::new(),
            0,
        );
        loop {
            while batch.len() < BATCH
                && let Some((word, _)) = tokenizer.next_word()
            {
                if !self.stop_words.contains(word) {
                    batch.push(Name::from(word));
                }
            }
            if batch.is_empty() {
                return words;
            }
            words += batch.len();
            self.dictionary.prefetch_terms(&batch);
            for word in batch.drain(..) {
                self.add_word(schema, field, language, &word, tokens);
            }
            assert!(
                self.dictionary.len() < STEM as usize,
                "term IDs leave room for the flags"
            );
        }
    }

    /// Appends a word's token, and those derived from it.
    fn add_word(
        &mut self,
        schema: &Schema,
        field: &Field,
        language: Language,
        word: &[u8],
        tokens: &mut Vec<u32>,
    ) {
        let term = self.dictionary.intern(word);
        tokens.push(term);
        if matches!(field.kind, FieldKind::Text { no_stem: false, .. })
            && word.len() >= self.min_lengths.stem
        {
            let stem = if language == schema.language {
                self.cached_stem(term, word, language)
            } else {
                text::indexed_stem(word, language).map(|stem| self.dictionary.intern(&stem))
            };
            tokens.extend(stem.map(|stem| stem | DERIVED | STEM));
        }
        if matches!(field.kind, FieldKind::Text { phonetic: true, .. })
            && word.len() >= self.min_lengths.phonetic
        {
            tokens.extend(text::sound(word).map(|sound| self.dictionary.intern(&sound) | DERIVED));
        }
        for group in text::synonyms(word, schema) {
            tokens.push(self.dictionary.intern(&group) | DERIVED);
        }
    }

    fn cached_stem(&mut self, term: TermId, word: &[u8], language: Language) -> Option<TermId> {
        let cached = self.dictionary.cached_stem(term);
        match *cached {
            CachedStem::None => None,
            CachedStem::Some { kept, last } => {
                let mut stem = SmallVec::<u8, 32>::from(&[Derived::Stem as u8]);
                stem.extend_from_slice_copy(&word[..kept.into()]);
                stem.push(last);
                Some(self.dictionary.intern(&stem))
            }
            CachedStem::Unknown => {
                let stem = text::indexed_stem(word, language);
                *cached = match stem.as_deref() {
                    None => CachedStem::None,
                    Some([_, kept @ .., last]) if word.starts_with(kept) => CachedStem::Some {
                        kept: kept.len() as u8,
                        last: *last,
                    },
                    Some(_) => CachedStem::Unknown,
                };
                Some(self.dictionary.intern(&stem?))
            }
        }
    }

    /// Stores a document's tokens, and updates only the postings that differ.
    fn replace(&mut self, id: DocId, tokens: &[u32], fingerprint: u64, length: u32) {
        let old = std::mem::take(self.contents.get_mut(id));
        let mut old_terms = self.count(&old.tokens, None).into_iter().peekable();
        let (mut max_frequency, mut changes) =
            (0.0, Vec::with_capacity(old_terms.len() + tokens.len()));
        for (term, usage) in self.count(tokens, None) {
            while let Some((gone, _)) = old_terms.next_if(|&(old, _)| old < term) {
                changes.push((gone, None));
            }
            if old_terms.next_if(|&(old, _)| old == term) != Some((term, usage)) {
                changes.push((term, Some(self.payload(usage))));
            }
            max_frequency = usage.frequency.max(max_frequency);
        }
        changes.extend(old_terms.map(|(gone, _)| (gone, None)));
        changes
            .chunks(BATCH)
            .for_each(|batch| self.dictionary.apply(id, batch));
        self.total_tokens = self.total_tokens + tokens.len() - old.tokens.len();
        self.total_length += u64::from(length);
        self.total_length -= u64::from(std::mem::replace(self.lengths.get_mut(id), length));
        let pairs = PairFilter::new(tokens.iter().copied().filter(|token| *token < DERIVED));
        self.pair_filter_bytes += pairs.heap_bytes();
        self.pair_filter_bytes -= old.pairs.heap_bytes();
        *self.contents.get_mut(id) = Content {
            tokens: tokens.into(),
            pairs,
            fingerprint,
            max_frequency,
        };
    }

    /// The usage of each term in `tokens`, or of `only` one, ordered by term ID.
    fn count(&self, tokens: &[u32], only: Option<TermId>) -> Vec<(TermId, Usage)> {
        let mut occurrences = Vec::with_capacity(tokens.len());
        let mut field = 0;
        for &token in tokens {
            let term = token & !(DERIVED | STEM);
            if token & VALUE_START != 0 {
                field = token as u8;
            } else if only.is_none_or(|only| only == term) {
                occurrences.push(
                    u64::from(term) << 9 | u64::from(token & STEM != 0) << 8 | u64::from(field),
                );
            }
        }
        occurrences.sort_unstable();
        let mut terms = Vec::with_capacity(occurrences.len());
        for run in occurrences.chunk_by(|a, b| a >> 8 == b >> 8) {
            let mut usage = Usage::default();
            let weights = if run[0] >> 8 & 1 == 1 {
                &self.stem_weights
            } else {
                &self.weights
            };
            for field in run.iter().map(|occurrence| *occurrence as u8) {
                usage.frequency += weights[usize::from(field)];
                usage.fields |= 1 << field;
            }
            if !self.counts_frequencies {
                usage.frequency = 1.0;
            }
            terms.push(((run[0] >> 9) as TermId, usage));
        }
        terms
    }

    fn payload(&mut self, usage: Usage) -> u16 {
        let key = (usage.frequency.to_bits(), usage.fields);
        self.payloads.get(&key).copied().unwrap_or_else(|| {
            let payload = self.usages.len() as u16;
            if self.usages.len() < USAGES_MAX {
                self.usages.push(usage);
                self.payloads.insert(key, payload);
            }
            payload
        })
    }

    /// Decodes the payload of a posting.
    #[inline(always)]
    pub fn usage(&self, term: TermId, id: DocId, payload: u16) -> Usage {
        match self.usages.get(usize::from(payload)) {
            Some(usage) => *usage,
            None => self.compute_usage(term, id),
        }
    }

    #[cold]
    fn compute_usage(&self, term: TermId, id: DocId) -> Usage {
        self.count(self.tokens(id), Some(term))[0].1
    }

    /// Whether `fields` includes every TEXT field.
    pub fn is_covered_by(&self, fields: FieldMask) -> bool {
        fields.trailing_ones() as usize >= self.weights.len()
    }

    /// A document's tokens, for [`each_occurrence`].
    #[inline]
    pub fn tokens(&self, id: DocId) -> &[u32] {
        &self.contents.get(id).tokens
    }

    /// A filter of the pairs for which [`has_pair`] holds in a document.
    #[inline]
    pub fn pairs(&self, id: DocId) -> &PairFilter {
        &self.contents.get(id).pairs
    }

    #[inline]
    pub fn max_frequency(&self, id: DocId) -> f64 {
        self.contents.get(id).max_frequency
    }

    pub fn heap_bytes(&self) -> usize {
        let usages = (self.usages.capacity() + 2 * self.payloads.capacity()) * size_of::<Usage>();
        self.dictionary.heap_bytes()
            + self.lengths.heap_bytes()
            + self.contents.heap_bytes()
            + self.total_tokens * 4
            + self.pair_filter_bytes
            + usages
    }

    /// Frees a chunk that has no documents.
    pub fn release_chunk(&mut self, id: DocId) {
        self.lengths.release_chunk(id);
        self.contents.release_chunk(id);
    }

    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        self.dictionary.free_some(budget)
            && self.contents.free_some(budget)
            && self.lengths.free_some(budget)
    }

    pub fn relocate_tokens(&mut self, id: DocId, relocator: &mut Relocator) {
        if !self.tokens(id).is_empty() {
            let content = self.contents.get_mut(id);
            relocator.slice(&mut content.tokens);
            content.pairs.relocate(relocator);
        }
    }

    /// Asserts that the postings hold exactly the tokens of the documents `ids`.
    pub fn check(&self, ids: &[DocId]) {
        self.dictionary.check();
        let mut records = 0;
        for &id in ids {
            for (term, usage) in self.count(self.tokens(id), None) {
                assert_eq!(
                    self.dictionary
                        .postings(term)
                        .get(id)
                        .map(|payload| self.usage(term, id, payload)),
                    Some(usage)
                );
                records += 1;
            }
        }
        assert_eq!(records, self.dictionary.records());
        assert_eq!(
            ids.iter()
                .map(|&id| u64::from(*self.lengths.get(id)))
                .sum::<u64>(),
            self.total_length
        );
    }
}

/// Whether the word `second` directly follows the word `first`, whatever their fields. The loops have no unpredictable branch.
pub fn has_pair(tokens: &[u32], [first, second]: [TermId; 2]) -> bool {
    // This loop is vectorized, but cannot look past flagged tokens.
    let neighbors = tokens.iter().zip(tokens.get(1..).unwrap_or_default());
    if !neighbors.fold(false, |any, (&a, &b)| {
        any | ((a == first) & ((b == second) | (b >= DERIVED)))
    }) {
        return false;
    }
    let (mut previous, mut found) = (u32::MAX, false);
    for &token in tokens {
        found |= (previous == first) & (token == second);
        previous = std::hint::select_unpredictable(token < DERIVED, token, previous);
    }
    found
}

/// Visits each term of a document with its position and the number of its TEXT field. Stop words have no position.
/// `value_distance` lies between the last word of a value and the first of the next, so that phrases do not span a JSON array.
#[inline(always)]
pub fn each_occurrence(
    tokens: &[u32],
    value_distance: u32,
    mut visit: impl FnMut(TermId, u32, u32),
) {
    let (mut position, mut field) = (0u32, u32::MAX);
    for &token in tokens {
        if token & VALUE_START == 0 {
            position += u32::from(token & DERIVED == 0);
            visit(token & !(DERIVED | STEM), position, field);
        } else if std::mem::replace(&mut field, token & !VALUE_START) == field
            && position < VALUE_START
        {
            position += value_distance.clamp(1, DERIVED) - 1;
        }
    }
}
