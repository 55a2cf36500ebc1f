//! Writes the canonical text of a large document incrementally, for snapshots and DUMP.

use std::sync::Arc;

use super::chunk::Node;

/// A position in a document's text. It shares the document's parts, so later edits do not affect it.
pub struct Serializer {
    /// The nodes from the root to the position, each with its next chunk, or the next byte of a text.
    stack: Vec<(Node, usize)>,
}

impl Serializer {
    pub(super) fn new(root: Node) -> Serializer {
        Serializer {
            stack: vec![(root, 0)],
        }
    }

    /// Passes about `bytes` more to `sink`; true after the last.
    pub fn write_some(&mut self, bytes: usize, mut sink: impl FnMut(&[u8])) -> bool {
        let mut left = bytes.max(1);
        while left > 0
            && let Some((node, next)) = self.stack.last_mut()
        {
            match node {
                Node::Text(text) => {
                    let piece = &text[*next..][..left.min(text.len() - *next)];
                    sink(piece);
                    (*next, left) = (*next + piece.len(), left - piece.len());
                    if *next == text.len() {
                        self.stack.pop();
                    }
                }
                Node::Packed(_) => *node = Node::Text(Arc::new(node.value().text().into_owned())),
                Node::Container(container) => {
                    let (open, close) = container.brackets().split_at(1);
                    let is_first = *next == 0;
                    if is_first {
                        sink(open);
                    }
                    let Some(link) = container.links.get(*next) else {
                        sink(close);
                        self.stack.pop();
                        continue;
                    };
                    let chunk = Arc::clone(&link.chunk);
                    sink(&chunk.text[usize::from(is_first)..]);
                    (*next, left) = (*next + 1, left.saturating_sub(chunk.text.len()));
                    self.stack.extend(chunk.tail.clone().map(|tail| (tail, 0)));
                }
            }
        }
        self.stack.is_empty()
    }
}
