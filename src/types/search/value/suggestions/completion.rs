//! Finds the best completions of a prefix, incrementally.
//!
//! The matches are disjoint ranges of ranks. A best-first search then opens only those subtrees whose greatest score and shortest
//! text could give the next result. Equal scores come in the order of the tree.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::Arc;

use super::dictionary::Suggestions;
use super::tree::{Node, Suggestion, Tree, fold};

/// The score of a suggestion that equals the prefix, as in Redis.
const EXACT_SCORE: f32 = 2_147_483_648.0;
/// e^-2, the factor for one edit.
const FUZZY_WEIGHT: f64 = 0.135_335_283_236_612_7;

#[derive(Clone, Copy)]
enum Match {
    Exact,
    Prefix,
    Fuzzy,
}

struct Candidate {
    /// For a subtree, an upper bound.
    score: f32,
    first_rank: usize,
    node: Arc<Node>,
    /// What matches in the subtree. `None` stands for the node's own suggestion.
    subtree: Option<(Range<usize>, Match)>,
}

/// A search in a dictionary as it was when the search began.
pub struct Completion {
    tree: Tree,
    prefix: String,
    prefix_characters: usize,
    /// For a fuzzy search: the ranks that have not been examined.
    unexamined: Range<usize>,
    matches: usize,
    candidates: BinaryHeap<Candidate>,
}

impl Completion {
    /// With `is_fuzzy`, the prefix may differ by one inserted, deleted or replaced character.
    pub fn new(dictionary: &Suggestions, prefix: &[u8], is_fuzzy: bool) -> Completion {
        let prefix = fold(prefix);
        let mut search = Completion {
            tree: dictionary.tree.clone(),
            prefix_characters: prefix.chars().count(),
            prefix,
            unexamined: 0..0,
            matches: 0,
            candidates: BinaryHeap::new(),
        };
        let all = search.range(&search.prefix);
        let longer = search
            .tree
            .partition_point(&|it| it.folded() <= search.prefix.as_bytes());
        search.add_range(all.start..longer, Match::Exact);
        search.add_range(longer..all.end, Match::Prefix);
        if is_fuzzy {
            let near = search.range(search.stem());
            search.add_range(near.start..all.start, Match::Fuzzy);
            search.add_range(all.end..near.end, Match::Fuzzy);
            search.unexamined = 0..dictionary.len();
        }
        search
    }

    /// The prefix without its last character. Whatever starts with it is a fuzzy match.
    fn stem(&self) -> &str {
        self.prefix.strip_suffix(|_| true).unwrap_or_default()
    }

    fn range(&self, prefix: &str) -> Range<usize> {
        let prefix = prefix.as_bytes();
        self.tree.partition_point(&|it| it.folded() < prefix)
            ..self
                .tree
                .partition_point(&|it| it.folded() < prefix || it.folded().starts_with(prefix))
    }

    /// Examines the suggestions that leave the prefix with one character at one position. Returns the number of matches once all
    /// are known.
    pub fn count_step(&mut self) -> Option<usize> {
        let Some(next) = self.unexamined.next().and_then(|rank| self.tree.at(rank)) else {
            return Some(self.matches);
        };
        let text = String::from_utf8_lossy(next.folded()).into_owned();
        if text.starts_with(self.stem()) {
            self.unexamined.start = self.range(self.stem()).end;
            return None;
        }
        let ((at, expected), found) = self
            .prefix
            .char_indices()
            .zip(text.chars())
            .find(|((_, a), b)| a != b)?;
        let (branch, rest) = (
            &text[..at + found.len_utf8()],
            &self.prefix[at + expected.len_utf8()..],
        );
        let deleted = format!("{}{rest}", &text[..at]);
        let edits = [
            deleted,
            format!("{branch}{rest}"),
            format!("{branch}{expected}{rest}"),
        ];
        let edits = &edits[usize::from(!rest.starts_with(found))..];
        for (index, edit) in edits.iter().enumerate() {
            if !edits[..index]
                .iter()
                .any(|shorter| edit.starts_with(shorter))
            {
                self.add_range(self.range(edit), Match::Fuzzy);
            }
        }
        self.unexamined.start = self.range(branch).end;
        None
    }

    /// Makes progress toward the next best match and its score, after all have been counted.
    pub fn next_step(&mut self) -> Option<(Suggestion, f32)> {
        let Candidate {
            score,
            first_rank,
            node,
            subtree,
        } = self.candidates.pop()?;
        let Some((range, kind)) = subtree else {
            return Some((node.suggestion.clone(), score));
        };
        let rank = first_rank + node.children[0].len();
        self.add_subtree(&node.children[0], first_rank, &range, kind);
        self.add_subtree(&node.children[1], rank + 1, &range, kind);
        if range.contains(&rank) {
            let score = self.score(
                kind,
                node.suggestion.score,
                node.suggestion.characters() as usize,
            );
            self.candidates.push(Candidate {
                score,
                first_rank: rank,
                node,
                subtree: None,
            });
        }
        None
    }

    fn score(&self, kind: Match, score: f32, length: usize) -> f32 {
        let weight = match kind {
            Match::Exact => return EXACT_SCORE,
            Match::Prefix => 1.0,
            Match::Fuzzy => FUZZY_WEIGHT,
        };
        (weight * f64::from(score) / ((1 + length.abs_diff(self.prefix_characters)) as f64).sqrt())
            as f32
    }

    fn add_range(&mut self, range: Range<usize>, kind: Match) {
        self.matches += range.len();
        self.add_subtree(&self.tree.clone(), 0, &range, kind);
    }

    fn add_subtree(&mut self, tree: &Tree, first_rank: usize, range: &Range<usize>, kind: Match) {
        let overlaps = range.start.max(first_rank) < range.end.min(first_rank + tree.len());
        if let Some(node) = tree.0.as_ref().filter(|_| overlaps) {
            let length = self.prefix_characters.max(node.characters_min as usize);
            let score = self.score(kind, node.score_max.max(0.0), length);
            self.candidates.push(Candidate {
                score,
                first_rank,
                node: node.clone(),
                subtree: Some((range.clone(), kind)),
            });
        }
    }
}

impl Ord for Candidate {
    fn cmp(&self, other: &Candidate) -> Ordering {
        let key = |it: &Candidate| (it.score, Reverse(it.first_rank));
        key(self)
            .partial_cmp(&key(other))
            .expect("scores are not NaN")
    }
}

impl PartialOrd for Candidate {
    fn partial_cmp(&self, other: &Candidate) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Candidate {
    fn eq(&self, other: &Candidate) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Candidate {}
