//! Builds the tree bottom-up from members that are already in order, without a search for each.
//!
//! Every level has as few nodes as possible, and they are equally full, so that none begins below its minimum.

use super::leaf::Leaf;
use super::{INNER_MAX, Inner, LEAF_MAX, Member, Node, Ordered};

impl Ordered {
    /// The order of `len` members that strictly ascend by score and name. It takes one handle of each.
    pub fn of_ascending(len: usize, mut members: impl Iterator<Item = Member>) -> Ordered {
        let mut member_bytes = 0;
        let leaves = node_sizes(len, LEAF_MAX).map(|size| {
            let mut leaf = Leaf::new();
            for at in 0..size {
                let member = members.next().expect("there are `len` members");
                member_bytes += member.memory_bytes();
                leaf.scores[at] = member.score();
                leaf.members[at] = Some(member);
            }
            leaf.len = size;
            Node::Leaf(leaf)
        });
        let mut level: Vec<Node> = leaves.collect();
        while level.len() > 1 {
            let sizes = node_sizes(level.len(), INNER_MAX);
            let mut children = level.into_iter();
            level = sizes
                .map(|size| parent_of(children.by_ref().take(size)))
                .collect();
        }
        level.pop().map_or_else(Ordered::new, |root| Ordered {
            root,
            len,
            member_bytes,
        })
    }
}

/// The sizes of the fewest nodes that hold `items` with at most `most` each.
fn node_sizes(items: usize, most: usize) -> impl Iterator<Item = usize> {
    let nodes = items.div_ceil(most);
    (0..nodes).map(move |at| items / nodes + usize::from(at < items % nodes))
}

pub(super) fn parent_of(children: impl Iterator<Item = Node>) -> Node {
    let mut inner = Inner::empty();
    for child in children {
        if let Some(left) = inner.children.last() {
            let (score, text) = left.last_leaf().separator(child.first_leaf());
            inner.separators.push(score);
            inner.texts.push(text);
        }
        inner.counts.push(child.count());
        inner.children.push(child);
    }
    Node::Inner(inner)
}
