//! A treap of suggestions, ordered by their lower-case text, so that the matches of a prefix are a range of ranks.
//!
//! Nodes are shared with snapshots and copies, and a write copies its path. Priorities come from the seeded hash, so the depth is
//! logarithmic for any input.

use std::cmp::Ordering;
use std::sync::Arc;

use slotwise_foundation::base::hash::hash;
use slotwise_foundation::base::relocate::Relocator;

/// The longest suggestion or prefix.
pub const TEXT_BYTES_MAX: usize = 1024;

/// A string with its score and payload.
#[derive(Clone, Debug, PartialEq)]
pub struct Suggestion {
    /// The text in lower case, followed by the original if that differs.
    bytes: Box<[u8]>,
    folded_len: u32,
    /// Never NaN.
    pub score: f32,
    /// Never empty.
    pub payload: Option<Arc<Vec<u8>>>,
}

pub(super) fn fold(text: &[u8]) -> String {
    String::from_utf8_lossy(text)
        .chars()
        .map(|letter| match letter {
            'İ' => 'i',
            'ς' => 'σ',
            other => other,
        })
        .flat_map(char::to_lowercase)
        .collect::<String>()
        .replace('ß', "ss")
}

impl Suggestion {
    /// The length of the folded text in characters.
    pub(super) fn characters(&self) -> u32 {
        self.folded()
            .iter()
            .filter(|byte| **byte & 0xc0 != 0x80)
            .count() as u32
    }

    /// An empty payload is none.
    pub fn new(text: &[u8], score: f32, payload: &[u8]) -> Suggestion {
        let folded = fold(text).into_bytes();
        Suggestion {
            bytes: [&folded[..], if folded == text { &[][..] } else { text }]
                .concat()
                .into(),
            folded_len: folded.len() as u32,
            score,
            payload: (!payload.is_empty()).then(|| Arc::new(payload.to_vec())),
        }
    }

    /// The text as it was added.
    pub fn text(&self) -> &[u8] {
        match self.bytes.split_at(self.folded_len as usize) {
            (text, []) | (_, text) => text,
        }
    }

    /// The payload, or nothing.
    pub fn payload_bytes(&self) -> &[u8] {
        self.payload.as_ref().map_or(&[], |payload| payload)
    }

    /// Valid UTF-8.
    pub(super) fn folded(&self) -> &[u8] {
        &self.bytes[..self.folded_len as usize]
    }

    pub(super) fn compare(&self, other: &Suggestion) -> Ordering {
        (self.folded(), self.text()).cmp(&(other.folded(), other.text()))
    }

    /// The memory of its node and text.
    fn node_bytes(&self) -> usize {
        (2 * size_of::<usize>() + size_of::<Node>()).next_multiple_of(16)
            + self.bytes.len().next_multiple_of(16)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        const PAYLOAD_HEADER: usize = 48;
        self.node_bytes()
            + self
                .payload
                .as_ref()
                .map_or(0, |it| PAYLOAD_HEADER + it.len())
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tree(pub Option<Arc<Node>>);

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub suggestion: Suggestion,
    pub children: [Tree; 2],
    priority: u32,
    /// These three describe the subtree.
    len: u32,
    pub score_max: f32,
    pub characters_min: u32,
}

impl Node {
    fn summarize(&mut self) {
        (self.len, self.score_max, self.characters_min) =
            (1, self.suggestion.score, self.suggestion.characters());
        for child in self.children.iter().filter_map(|child| child.0.as_ref()) {
            self.len += child.len;
            self.score_max = self.score_max.max(child.score_max);
            self.characters_min = self.characters_min.min(child.characters_min);
        }
    }
}

/// Adds the size of a node that has to be copied to `copied`.
fn unshare<'a>(node: &'a mut Arc<Node>, copied: &mut usize) -> &'a mut Node {
    if Arc::strong_count(node) > 1 {
        *copied += node.suggestion.node_bytes();
    }
    Arc::make_mut(node)
}

impl Tree {
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |node| node.len as usize)
    }

    fn priority(&self) -> Option<u32> {
        self.0.as_ref().map(|node| node.priority)
    }

    pub fn at(&self, rank: usize) -> Option<&Suggestion> {
        let node = self.0.as_ref()?;
        match rank.checked_sub(node.children[0].len()) {
            None => node.children[0].at(rank),
            Some(0) => Some(&node.suggestion),
            Some(after) => node.children[1].at(after - 1),
        }
    }

    /// The rank of the first suggestion for which `is_before` is false.
    pub fn partition_point(&self, is_before: &dyn Fn(&Suggestion) -> bool) -> usize {
        let (mut tree, mut rank) = (self, 0);
        while let Some(node) = &tree.0 {
            let side = usize::from(is_before(&node.suggestion));
            rank += side * (node.children[0].len() + 1);
            tree = &node.children[side];
        }
        rank
    }

    /// Returns the suggestion that was replaced.
    pub fn insert(&mut self, suggestion: Suggestion, copied: &mut usize) -> Option<Suggestion> {
        let Some(node) = &mut self.0 else {
            self.0 = Some(Arc::new(Node {
                children: Default::default(),
                priority: hash(&suggestion.bytes) as u32,
                len: 1,
                score_max: suggestion.score,
                characters_min: suggestion.characters(),
                suggestion,
            }));
            return None;
        };
        let node = unshare(node, copied);
        let order = suggestion.compare(&node.suggestion);
        let side = usize::from(order.is_gt());
        let replaced = match order {
            Ordering::Equal => Some(std::mem::replace(&mut node.suggestion, suggestion)),
            _ => node.children[side].insert(suggestion, copied),
        };
        node.summarize();
        if node.children[side].priority() > Some(node.priority) {
            self.rotate(side, copied);
        }
        replaced
    }

    /// Makes a child the root.
    fn rotate(&mut self, side: usize, copied: &mut usize) {
        let mut root = self.0.take().expect("only a node is rotated");
        let parent = unshare(&mut root, copied);
        self.0 = parent.children[side].0.take();
        let child = unshare(self.0.as_mut().expect("the child has a priority"), copied);
        parent.children[side].0 = child.children[1 - side].0.take();
        parent.summarize();
        child.children[1 - side].0 = Some(root);
        child.summarize();
    }

    pub fn remove(&mut self, target: &Suggestion, copied: &mut usize) {
        let Some(node) = &mut self.0 else { return };
        let node = unshare(node, copied);
        match (
            target.compare(&node.suggestion),
            node.children.each_ref().map(Tree::priority),
        ) {
            (Ordering::Equal, [None, None]) => self.0 = None,
            (Ordering::Equal, [left, right]) => {
                self.rotate(usize::from(right > left), copied);
                self.remove(target, copied);
            }
            (order, _) => {
                node.children[usize::from(order.is_gt())].remove(target, copied);
                node.summarize();
            }
        }
    }

    /// Offers the allocations of one suggestion, unless they are shared.
    pub fn relocate(&mut self, rank: usize, relocator: &mut Relocator) -> Option<()> {
        let node = self.0.as_mut()?;
        match rank.checked_sub(node.children[0].len()) {
            None => Arc::get_mut(node)?.children[0].relocate(rank, relocator),
            Some(0) => {
                let suggestion = &mut relocator.arc(node)?.suggestion;
                relocator.slice(&mut suggestion.bytes);
                suggestion
                    .payload
                    .as_mut()
                    .map(|payload| relocator.unshared(payload))
            }
            Some(after) => Arc::get_mut(node)?.children[1].relocate(after - 1, relocator),
        }
    }
}
