//! A suggestion dictionary as a value. A snapshot or an undo log only holds on to the old root of its tree.

use std::sync::Arc;

use super::tree::{Suggestion, Tree};
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::structures::thin::Packed;

/// A set of suggestions with distinct texts.
#[derive(Debug, Default)]
pub struct Suggestions {
    pub(super) tree: Tree,
    heap_bytes: usize,
    walk: Option<Box<Walk>>,
    /// What writes have copied or removed since the walk began.
    kept_bytes: usize,
    /// Subtrees that lazy free has yet to visit.
    garbage: Vec<Tree>,
}

#[derive(Debug)]
struct Walk {
    original: Suggestions,
    next_rank: usize,
}

impl Suggestions {
    /// The number of suggestions.
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Memory use, including what copies share.
    pub fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.heap_bytes
    }

    /// The suggestions from a rank on, in order.
    pub fn iter_from(&self, rank: usize) -> impl Iterator<Item = &Suggestion> {
        (rank..).map_while(|rank| self.tree.at(rank))
    }

    /// The suggestion with exactly this text.
    pub fn get(&self, text: &[u8]) -> Option<&Suggestion> {
        let target = Suggestion::new(text, 0.0, &[]);
        let rank = self.tree.partition_point(&|it| it.compare(&target).is_lt());
        self.tree.at(rank).filter(|it| it.text() == text)
    }

    /// Adds or replaces a suggestion.
    pub fn insert(&mut self, suggestion: Suggestion) {
        assert!(!suggestion.score.is_nan());
        self.heap_bytes += suggestion.heap_bytes();
        if let Some(replaced) = self.tree.insert(suggestion, &mut self.kept_bytes) {
            self.discount(&replaced);
        }
    }

    /// False if there is no such suggestion.
    pub fn remove(&mut self, text: &[u8]) -> bool {
        let Some(removed) = self.get(text).cloned() else {
            return false;
        };
        self.tree.remove(&removed, &mut self.kept_bytes);
        self.discount(&removed);
        true
    }

    fn discount(&mut self, removed: &Suggestion) {
        self.heap_bytes -= removed.heap_bytes();
        if removed
            .payload
            .as_ref()
            .is_some_and(|it| Arc::strong_count(it) > 1)
        {
            self.kept_bytes += removed.payload_bytes().len();
        }
    }

    /// An independent copy, in constant time.
    pub fn duplicate(&self) -> Suggestions {
        Suggestions {
            tree: self.tree.clone(),
            heap_bytes: self.heap_bytes,
            ..Suggestions::default()
        }
    }

    /// Preserves the present content.
    pub fn start_walk(&mut self) {
        self.walk = Some(Box::new(Walk {
            original: self.duplicate(),
            next_rank: 0,
        }));
        self.kept_bytes = 0;
    }

    /// During a walk, the memory that only the preserved content uses.
    pub fn preserved_bytes(&self) -> Option<usize> {
        self.walk
            .as_ref()
            .map(|walk| self.kept_bytes.min(walk.original.heap_bytes))
    }

    /// The preserved content, and the rank up to which it has been written.
    pub fn walked(&mut self) -> Option<(&Suggestions, &mut usize)> {
        self.walk
            .as_mut()
            .map(|walk| (&walk.original, &mut walk.next_rank))
    }

    /// Ends the walk, and returns the preserved content.
    pub fn finish_walk(&mut self) -> Option<Suggestions> {
        self.walk.take().map(|walk| walk.original)
    }

    /// Frees about `budget` suggestions; true if none is left.
    pub fn free_incrementally(&mut self, budget: usize) -> bool {
        let preserved = self.finish_walk().unwrap_or_default();
        self.garbage.extend(
            [std::mem::take(&mut self.tree), preserved.tree]
                .into_iter()
                .filter(|it| it.len() > 0),
        );
        for _ in 0..=budget {
            let Some(Tree(node)) = self.garbage.pop() else {
                break;
            };
            self.garbage.extend(
                node.and_then(Arc::into_inner)
                    .into_iter()
                    .flat_map(|node| node.children),
            );
        }
        self.garbage.is_empty()
    }
}

impl Packed for Suggestions {}

impl Relocate for Suggestions {
    /// Counts down, so that growth cannot keep it from ending.
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        cursor.item = if cursor.is_start() {
            self.len()
        } else {
            cursor.item.min(self.len())
        };
        while cursor.item > 0 {
            cursor.item -= 1;
            relocator.spend(1);
            self.tree.relocate(cursor.item, relocator);
            if !relocator.has_budget() {
                break;
            }
        }
        cursor.item == 0
    }
}
