//! The five primitive edits, and their effect on canonical text. They cannot fail: `update.rs` checks them first.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use super::chunk::{Chunk, Node};
use super::container::Container;
use super::split;
use super::text::{self, Escaped, Spans};

/// A change of one value. New values are canonical text.
#[derive(Clone, Copy)]
pub(super) enum Edit<'a> {
    /// Replaces any value.
    Replace(&'a [u8]),
    /// Replaces a range of an array's elements.
    Splice {
        start: usize,
        end: usize,
        values: &'a [&'a [u8]],
    },
    /// Appends a member whose name is not in the object.
    AddMember(Escaped<'a>, &'a [u8]),
    /// Removes the member at a position, and moves the last one there.
    RemoveMember(usize),
    /// Appends to a string.
    AppendString(Escaped<'a>),
}

impl Edit<'_> {
    /// Edits the value at `location` within a node.
    pub fn apply_to_node(self, node: &mut Node, location: &[u32], changes: &mut Changes) {
        match (&mut *node, self) {
            (_, Edit::Replace(value)) if location.is_empty() => {
                changes.discard_node(std::mem::replace(node, split::node_of(value)));
            }
            (Node::Container(container), _) => {
                Container::unshare(container, changes).edit(location, self, changes);
            }
            (Node::Packed(_), _) => {
                let container = split::container_of(&node.value().text());
                changes.discard_node(std::mem::replace(node, container));
                self.apply_to_node(node, location, changes);
            }
            (Node::Text(text), Edit::AppendString(suffix)) if location.is_empty() => {
                let text = changes.unshare(text, Vec::len);
                text.pop();
                text.extend_from_slice(suffix.0);
                text.push(b'"');
            }
            (Node::Text(text), _) => {
                let text = Patch::new(text, location, self).applied_to(text);
                changes.discard_node(std::mem::replace(node, split::node_of(&text)));
            }
        }
    }
}

/// What edits leave behind.
#[derive(Default)]
pub(super) struct Changes {
    /// Bytes that were copied or removed. A snapshot that shares them keeps them alive.
    pub superseded_bytes: usize,
    /// Removed chunks, which may be too many to free at once.
    pub removed: Vec<Arc<Chunk>>,
}

impl Changes {
    /// Returns a part of a document to change, after copying it if it is shared.
    #[inline]
    pub fn unshare<'p, T: Clone>(
        &mut self,
        part: &'p mut Arc<T>,
        buffer_bytes: impl FnOnce(&T) -> usize,
    ) -> &'p mut T {
        if Arc::strong_count(part) > 1 {
            self.superseded_bytes += size_of::<T>() + buffer_bytes(part);
        }
        Arc::make_mut(part)
    }

    pub fn discard(&mut self, chunk: Arc<Chunk>) {
        self.superseded_bytes += chunk.text_len();
        self.removed.push(chunk);
    }

    fn discard_node(&mut self, node: Node) {
        self.discard(Arc::new(Chunk {
            tail: Some(node),
            ..Chunk::default()
        }));
    }
}

/// An edit as the replacement of a range of text.
pub(super) struct Patch {
    pub range: Range<usize>,
    pub replacement: SmallVec<u8, 64>,
}

impl Patch {
    /// The patch that edits the value at `location` within `text`.
    pub fn new(text: &[u8], location: &[u32], edit: Edit<'_>) -> Patch {
        let Range { start, end } = text::range_at(text, location);
        let comma = if end - start == 2 { "" } else { "," }.as_bytes();
        match edit {
            Edit::Replace(value) => Patch::of(start..end, &[value]),
            Edit::AppendString(suffix) => Patch::of(end - 1..end - 1, &[suffix.0]),
            Edit::AddMember(name, value) => {
                Patch::of(end - 1..end - 1, &[comma, b"\"", name.0, b"\":", value])
            }
            Edit::RemoveMember(position) => Patch::remove_member(text, start..end, position),
            Edit::Splice {
                start: from,
                end: to,
                values,
            } => Patch::splice(text, start..end, from..to, values),
        }
    }

    #[inline]
    fn of(range: Range<usize>, parts: &[&[u8]]) -> Patch {
        let mut replacement = SmallVec::new();
        for part in parts {
            replacement.extend_from_slice_copy(part);
        }
        Patch { range, replacement }
    }

    fn remove_member(text: &[u8], object: Range<usize>, position: usize) -> Patch {
        let mut spans = Spans::of(text, object.start);
        let removed = spans.nth(position).expect("the member exists");
        let close = object.end - 1;
        match spans.last() {
            Some(last) => Patch::of(
                removed.start..close,
                &[
                    &text[last.start..close],
                    &text[removed.value.end..last.start - 1],
                ],
            ),
            None => Patch::of(removed.start - usize::from(position > 0)..close, &[]),
        }
    }

    fn splice(text: &[u8], array: Range<usize>, removed: Range<usize>, values: &[&[u8]]) -> Patch {
        // The patch spans from the last element before the range to the first after it, so it holds all affected commas.
        let (mut from, mut to) = (array.start + 1, array.end - 1);
        let mut has_following = false;
        for (position, span) in Spans::of(text, array.start).enumerate() {
            if position < removed.start {
                from = span.value.end;
            } else if position == removed.end {
                (to, has_following) = (span.start, true);
                break;
            }
        }
        let mut patch = Patch::of(from..to, &[]);
        let mut needs_comma = removed.start > 0;
        for value in values {
            if std::mem::replace(&mut needs_comma, true) {
                patch.replacement.push(b',');
            }
            patch.replacement.extend_from_slice_copy(value);
        }
        if needs_comma && has_following {
            patch.replacement.push(b',');
        }
        patch
    }

    /// The length of a text of `len` bytes after the patch.
    #[inline]
    pub fn len_after(&self, len: usize) -> usize {
        len - self.range.len() + self.replacement.len()
    }

    pub fn applied_to(&self, text: &[u8]) -> Vec<u8> {
        let (before, after) = (&text[..self.range.start], &text[self.range.end..]);
        [before, &self.replacement, after].concat()
    }
}
