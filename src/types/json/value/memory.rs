//! The memory of a document: its size, freeing it incrementally, and defragmentation.

use std::sync::Arc;

use super::chunk::{Chunk, Node};
use super::container::Container;
use super::document::{Document, Form, Tree};
use super::names::NameIndex;
use super::packed::PackedArray;
use super::view::{Json, Stored};
use slotwise_foundation::base::accounting::usable_bytes;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

/// Bytes of text that cost as much to free as one element of a collection.
const BYTES_PER_ELEMENT: usize = 1024;

/// Chunks that are measured for each sample of MEMORY USAGE.
const CHUNKS_PER_SAMPLE: usize = 8;

/// The state of incremental work on a tree.
#[derive(Default)]
pub(super) struct Progress {
    /// Lazy free: the nodes that have been detached.
    detached: Vec<Node>,
    /// Defragmentation: for each container from the root on, how many of its chunks and index blocks remain.
    remaining: Vec<usize>,
}

/// jemalloc rounds a large allocation to its pages, whose size depends on the architecture.
fn buffer_bytes<T>(buffer: &Vec<T>) -> usize {
    usable_bytes(buffer.capacity() * size_of::<T>(), align_of::<T>())
}

/// The allocation of an `Arc<T>`, with its two counters.
fn arc_bytes<T>() -> usize {
    usable_bytes(2 * size_of::<usize>() + size_of::<T>(), align_of::<usize>())
}

fn node_bytes(node: &Node, chunks_left: &mut usize) -> usize {
    match node {
        Node::Text(text) => arc_bytes::<Vec<u8>>() + buffer_bytes(text),
        Node::Container(container) => container_bytes(container, chunks_left),
        Node::Packed(array) => packed_bytes(array),
    }
}

fn packed_bytes(array: &PackedArray) -> usize {
    arc_bytes::<PackedArray>() + buffer_bytes(&array.words)
}

/// Measures at least one chunk and at most `chunks_left`, and extrapolates by the length of the text.
fn container_bytes(container: &Container, chunks_left: &mut usize) -> usize {
    let (mut bytes, mut text_len) = (0, 0);
    let mut is_complete = true;
    for link in &container.links {
        if *chunks_left == 0 && text_len > 0 {
            is_complete = false;
            break;
        }
        *chunks_left = chunks_left.saturating_sub(1);
        let Chunk { text, starts, tail } = &*link.chunk;
        bytes += arc_bytes::<Chunk>() + buffer_bytes(text) + buffer_bytes(starts);
        bytes += tail
            .as_ref()
            .map_or(0, |tail| node_bytes(tail, chunks_left));
        text_len += link.chunk.text_len();
    }
    if !is_complete {
        bytes = (bytes as f64 * container.text_len() as f64 / text_len as f64) as usize;
    }
    let blocks = &container.names.blocks;
    let measured = &blocks[..blocks.len().min((*chunks_left).max(CHUNKS_PER_SAMPLE))];
    let entries = measured.iter().map(|block| buffer_bytes(&block.entries));
    let index = entries.sum::<usize>() * blocks.len() / measured.len().max(1)
        + blocks.len() * arc_bytes::<Vec<u64>>();
    bytes + index + arc_bytes::<Container>() + buffer_bytes(&container.links) + buffer_bytes(blocks)
}

impl Json<'_> {
    /// The bytes that this value takes within its document.
    pub fn allocated(self) -> usize {
        match self.0 {
            Stored::Text(_) | Stored::Number(_) => self.text_len(),
            Stored::Packed(array) => packed_bytes(array),
            Stored::Container(container) => container_bytes(container, &mut { usize::MAX }),
        }
    }
}

impl Document {
    /// Bytes on the heap, estimated from `samples` parts (0: all of them). Shared parts count in full.
    pub fn allocated(&self, samples: usize) -> usize {
        let mut chunks = match samples {
            0 => usize::MAX,
            _ => samples.saturating_mul(CHUNKS_PER_SAMPLE),
        };
        match &self.0 {
            Form::Text(text) => text.allocated(),
            Form::Tree(tree) => {
                usable_bytes(size_of::<Tree>(), align_of::<Tree>())
                    + node_bytes(&tree.root, &mut chunks)
            }
        }
    }

    /// What freeing the document costs, in elements of a collection.
    #[inline]
    pub fn free_cost(&self) -> usize {
        1 + self.root().text_len() / BYTES_PER_ELEMENT
    }

    /// The chunks that edits have removed, as a document that can only be freed.
    pub(super) fn from_removed(chunks: Vec<Arc<Chunk>>) -> Document {
        let container = Container::new(false, chunks, NameIndex::default());
        Document::from_node(Node::Container(Arc::new(container)))
    }

    /// Frees about `budget` chunks; true when dropping the rest is cheap. The document cannot be read afterwards.
    pub fn free_some(&mut self, budget: usize) -> bool {
        let ended = self.end_walk();
        let Form::Tree(tree) = &mut self.0 else {
            return true;
        };
        let Tree {
            root, maintenance, ..
        } = &mut **tree;
        let detached = &mut maintenance.get_or_insert_default().detached;
        if let Some(Document(Form::Tree(old))) = &ended {
            detached.push(old.root.clone());
        }
        drop(ended);
        for _ in 0..budget.max(1) {
            // What is shared stays with its other owners.
            let owned = match detached.last_mut().unwrap_or(root) {
                Node::Container(container) => Arc::get_mut(container),
                Node::Text(_) | Node::Packed(_) => None,
            };
            if let Some(container) = owned {
                if container.names.blocks.pop().is_some() {
                    continue;
                }
                if let Some(link) = container.links.pop() {
                    detached.extend(Arc::into_inner(link.chunk).and_then(|chunk| chunk.tail));
                    continue;
                }
            }
            if detached.pop().is_none() {
                return true;
            }
        }
        false
    }
}

impl Relocate for Document {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        match &mut self.0 {
            Form::Text(text) => {
                text.relocate(relocator);
                true
            }
            Form::Tree(tree) => tree.relocate(cursor, relocator),
        }
    }
}

impl Relocate for Tree {
    /// The position has one number for each level, so it is kept in the tree.
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        let mut progress = match (cursor.is_start(), self.maintenance.take()) {
            (true, _) => Box::default(),
            (false, Some(progress)) => progress,
            (false, None) => return true, // the document has been replaced
        };
        cursor.part = 1;
        let is_done = relocate_node(&mut self.root, &mut progress.remaining, 0, relocator);
        self.maintenance = (!is_done).then_some(progress);
        is_done
    }
}

/// Visits chunks from the last to the first, so that growth cannot keep the pass from ending. Shared parts stay in place.
fn relocate_node(
    node: &mut Node,
    remaining: &mut Vec<usize>,
    depth: usize,
    relocator: &mut Relocator,
) -> bool {
    let is_resumed = remaining.len() > depth;
    let container = match node {
        Node::Text(text) => {
            relocator.unshared(text);
            return true;
        }
        Node::Packed(array) => {
            if let Some(array) = relocator.arc(array) {
                relocator.vec(&mut array.words);
            }
            return true;
        }
        Node::Container(container) if is_resumed => Arc::get_mut(container),
        Node::Container(container) => relocator.arc(container),
    };
    let Some(Container { links, names, .. }) = container else {
        return true;
    };
    let items = links.len() + names.blocks.len();
    if !is_resumed {
        relocator.vec(links);
        relocator.vec(&mut names.blocks);
        remaining.push(items);
    }
    remaining[depth] = remaining[depth].min(items);
    while let Some(item) = remaining[depth].checked_sub(1) {
        relocator.spend(1);
        let tail = match links.get_mut(item) {
            Some(link) if remaining.len() > depth + 1 => {
                Arc::get_mut(&mut link.chunk).and_then(|chunk| chunk.tail.as_mut())
            }
            Some(link) => relocator.arc(&mut link.chunk).and_then(|chunk| {
                relocator.vec(&mut chunk.text);
                relocator.vec(&mut chunk.starts);
                chunk.tail.as_mut()
            }),
            None => {
                let block = &mut names.blocks[item - links.len()];
                if let Some(entries) = relocator.arc(&mut block.entries) {
                    relocator.vec(entries);
                }
                None
            }
        };
        if tail.is_some_and(|tail| !relocate_node(tail, remaining, depth + 1, relocator)) {
            return false;
        }
        remaining.truncate(depth + 1);
        remaining[depth] = item;
        if item > 0 && !relocator.has_budget() {
            return false;
        }
    }
    true
}
