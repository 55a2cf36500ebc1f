//! HIGHLIGHT and SUMMARIZE. The text is tokenized again, so the index stores no byte offsets.

use std::cmp::Reverse;
use std::ops::Range;

use hashbrown::HashMap;

use super::Query;
use super::query::{Kind, text_fields};
use super::schema::FieldKind;
use super::text::{self, Pattern, StopWords, Tokenizer, Verdict};
use slotwise_foundation::base::sort::ColdSort;

/// Tags or separators stop being inserted once they have added this much to one value.
const INSERTED_BYTES_MAX: usize = 16 << 20;

/// The options of SUMMARIZE.
#[derive(Clone, Debug)]
pub struct Summary {
    /// FRAGS.
    pub fragments: usize,
    /// LEN.
    pub words: usize,
    /// SEPARATOR, which follows each fragment.
    pub separator: Vec<u8>,
}

impl Default for Summary {
    fn default() -> Self {
        Summary {
            fragments: 3,
            words: 20,
            separator: b"... ".to_vec(),
        }
    }
}

struct Word {
    bytes: Range<usize>,
    /// Identifies the word of the query that this one matches.
    matches: Option<usize>,
}

impl Query {
    /// Wraps the matching words of a field's value in `tags`, and reduces it to its best fragments.
    pub fn highlight(
        &self,
        field: usize,
        text: &[u8],
        tags: Option<(&[u8], &[u8])>,
        summary: Option<&Summary>,
    ) -> Vec<u8> {
        let words = StopWords::with(&self.schema, |stop_words| {
            self.match_words(field, text, stop_words)
        });
        let mut writer = Writer {
            text,
            tags: tags.unwrap_or_default(),
            out: Vec::new(),
        };
        let Some(summary) = summary else {
            writer.write(0..text.len(), &words);
            return writer.out;
        };
        let fragments = fragments(&words, summary);
        if fragments.is_empty() {
            let cut = words.get(summary.words.saturating_mul(summary.fragments));
            return cut
                .map_or(text, |word| text[..word.bytes.start].trim_ascii_end())
                .to_vec();
        }
        for fragment in fragments.into_iter().map(|range| &words[range]) {
            let last = &fragment[fragment.len() - 1];
            // As in Redis, a word of context must be followed by a separator.
            let end = if last.bytes.end == text.len() && last.matches.is_none() {
                last.bytes.start
            } else {
                last.bytes.end
            };
            writer.write(fragment[0].bytes.start..end, fragment);
            if writer.has_space() {
                writer.out.extend_from_slice(&summary.separator);
            }
        }
        writer.out
    }

    fn match_words(&self, field: usize, text: &[u8], stop_words: &StopWords) -> Vec<Word> {
        let mask = text_fields(&self.schema, |position, _| position == field);
        let (mut terms, mut patterns) = (HashMap::new(), Vec::new());
        self.root.walk(&mut |node| {
            if let Kind::Word { lookups, .. } = &node.kind {
                for lookup in self.lookups[lookups.clone()]
                    .iter()
                    .filter(|lookup| lookup.fields & mask != 0)
                {
                    match lookup.pattern {
                        Pattern::Exact => _ = terms.insert(&lookup.text[..], lookups.start),
                        _ => patterns.push((self.matcher(lookup), lookups.start)),
                    }
                }
            }
            !matches!(node.kind, Kind::Not)
        });
        let is_phonetic = matches!(
            self.schema.fields[field].kind,
            FieldKind::Text { phonetic: true, .. }
        );
        let is_stemmed = matches!(
            self.schema.fields[field].kind,
            FieldKind::Text { no_stem: false, .. }
        );
        let mut find = |word: &[u8]| {
            let stem = text::indexed_stem(word, self.language)
                .filter(|_| is_stemmed && word.len() >= self.min_lengths.stem);
            let forms = [
                Some(word.to_vec()),
                stem.clone(),
                (is_phonetic && word.len() >= self.min_lengths.phonetic)
                    .then(|| text::sound(word))
                    .flatten(),
            ];
            let mut forms = forms
                .into_iter()
                .flatten()
                .chain(text::synonyms(word, &self.schema));
            forms
                .find_map(|form| terms.get(&form[..]).copied())
                .or_else(|| {
                    patterns.iter_mut().find_map(|(matcher, number)| {
                        let mut forms = [word].into_iter().chain(stem.as_deref());
                        forms
                            .any(|it| matcher.test(it) == Verdict::Match)
                            .then_some(*number)
                    })
                })
        };
        let mut known: HashMap<Vec<u8>, Option<usize>> = HashMap::new();
        let (mut tokenizer, mut words) = (
            Tokenizer::new(text, self.language, &self.schema),
            Vec::new(),
        );
        while let Some((word, bytes)) = tokenizer.next_word() {
            let matches = *known.entry_ref(word).or_insert_with(|| {
                if stop_words.contains(word) {
                    None
                } else {
                    find(word)
                }
            });
            words.push(Word { bytes, matches });
        }
        if text.is_empty() && self.schema.fields[field].options.index_empty {
            words.push(Word {
                bytes: 0..0,
                matches: terms.get(text).copied(),
            });
        }
        words
    }
}

/// The ranges of words with the most distinct matches, with context, in text order and without overlap.
fn fragments(words: &[Word], summary: &Summary) -> Vec<Range<usize>> {
    let mut clusters: Vec<Range<usize>> = Vec::new();
    for at in (0..words.len()).filter(|&at| words[at].matches.is_some()) {
        match clusters.last_mut() {
            Some(cluster) if at - cluster.start < summary.words => cluster.end = at + 1,
            _ => clusters.push(at..at + 1),
        }
    }
    clusters.sort_by_cached_key(|cluster| {
        let mut matches: Vec<usize> = words[cluster.clone()]
            .iter()
            .filter_map(|word| word.matches)
            .collect();
        matches.sort_unstable();
        Reverse((matches.chunk_by(PartialEq::eq).count(), matches.len()))
    });
    clusters.truncate(summary.fragments);
    clusters.cold_sort_by_key(|cluster| cluster.start);
    let mut floor = 0;
    for at in 0..clusters.len() {
        let ceiling = clusters.get(at + 1).map_or(words.len(), |next| next.start);
        let cluster = &mut clusters[at];
        let context = summary.words.saturating_sub(cluster.len()) / 2;
        *cluster =
            cluster.start.saturating_sub(context).max(floor)..(cluster.end + context).min(ceiling);
        floor = cluster.end;
    }
    clusters
}

struct Writer<'a> {
    text: &'a [u8],
    tags: (&'a [u8], &'a [u8]),
    out: Vec<u8>,
}

impl Writer<'_> {
    fn has_space(&self) -> bool {
        self.out.len() < self.text.len() + INSERTED_BYTES_MAX
    }

    fn write(&mut self, mut bytes: Range<usize>, words: &[Word]) {
        // Chinese words that match without a gap share their tags.
        let is_joined = |a: &Word, b: &Word| {
            a.bytes.end == b.bytes.start && a.matches.is_some() && b.matches.is_some()
        };
        for run in words.chunk_by(is_joined) {
            if run[0].matches.is_some() && self.has_space() {
                let marked = run[0].bytes.start..run[run.len() - 1].bytes.end;
                for part in [
                    &self.text[bytes.start..marked.start],
                    self.tags.0,
                    &self.text[marked.clone()],
                    self.tags.1,
                ] {
                    self.out.extend_from_slice(part);
                }
                bytes.start = marked.end;
            }
        }
        self.out.extend_from_slice(&self.text[bytes]);
    }
}
