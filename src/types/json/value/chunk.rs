//! A run of consecutive children of a large container, as canonical text with the offset of each.
//!
//! ```text
//!  text:    ,"a":1,"b":[2,3],"c":      tail: the value of "c"
//!  starts:  ^     ^         ^
//! ```
//!
//! Each child starts with a comma, so runs are split and joined by copying. A value of more than [`INLINE_MAX`] bytes is a
//! [`Node`] of its own. It ends its chunk, as the *tail*.

use std::ops::Range;
use std::sync::Arc;

use super::container::Container;
use super::packed::PackedArray;
use super::text::{self, Escaped};
use super::view::{Json, Stored};
use slotwise_foundation::structures::thin::capacity;

/// The longest value within a chunk's text. It bounds what a path scans in a large document.
pub(super) const INLINE_MAX: usize = 1024;

/// The longest text of a chunk, unless it has one child with a long name. It bounds what an edit moves or copies.
pub(super) const CHUNK_MAX: usize = 4096;

const _: () = assert!(CHUNK_MAX <= u16::MAX as usize, "offsets have 16 bits");

/// A value in memory of its own. Clones share it until one of them is changed.
#[derive(Clone)]
pub(super) enum Node {
    /// Canonical text: a long string, or the root of a small document.
    Text(Arc<Vec<u8>>),
    Container(Arc<Container>),
    Packed(Arc<PackedArray>),
}

impl Node {
    #[inline]
    pub fn value(&self) -> Json<'_> {
        Json(match self {
            Node::Text(text) => Stored::Text(text),
            Node::Container(container) => Stored::Container(container),
            Node::Packed(array) => Stored::Packed(array),
        })
    }

    /// Whether it is or contains a packed array. This visits all chunks.
    pub fn has_packed_array(&self) -> bool {
        match self {
            Node::Text(_) => false,
            Node::Container(container) => container
                .links
                .iter()
                .filter_map(|link| link.chunk.tail.as_ref())
                .any(Node::has_packed_array),
            Node::Packed(_) => true,
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct Chunk {
    pub text: Vec<u8>,
    pub starts: Vec<u16>,
    pub tail: Option<Node>,
}

impl Chunk {
    /// The number of children.
    #[inline]
    pub fn len(&self) -> usize {
        self.starts.len()
    }

    /// The length of the text with the tail's.
    #[inline]
    pub fn text_len(&self) -> usize {
        self.text.len() + self.tail.as_ref().map_or(0, |tail| tail.value().text_len())
    }

    /// Bytes of the text and the offsets.
    pub fn buffer_bytes(&self) -> usize {
        self.text.capacity() + self.starts.capacity() * size_of::<u16>()
    }

    /// The name of a child, and the range of its value in the text, which is empty for the tail.
    #[inline]
    pub fn span(&self, index: usize, is_object: bool) -> (Escaped<'_>, Range<usize>) {
        let start = usize::from(self.starts[index]) + 1;
        let end = (self.starts.get(index + 1)).map_or(self.text.len(), |end| usize::from(*end));
        if !is_object {
            return (Escaped::default(), start..end);
        }
        let colon = text::string_end(&self.text, start).expect("a member has a name");
        (Escaped(&self.text[start + 1..colon - 1]), colon + 1..end)
    }

    #[inline]
    pub fn child(&self, index: usize, is_object: bool) -> (Escaped<'_>, Json<'_>) {
        let (name, range) = self.span(index, is_object);
        match &self.tail {
            Some(tail) if range.is_empty() => (name, tail.value()),
            _ => (name, Json::from_text(&self.text[range])),
        }
    }

    /// Whether children with this many bytes can be added.
    #[inline]
    pub fn has_room(&self, bytes: usize) -> bool {
        self.tail.is_none() && self.text.len() + bytes <= CHUNK_MAX
    }

    /// Replaces a range within the child at `index`. The text must stay within [`CHUNK_MAX`], unless there is no other child.
    #[inline]
    pub fn patch(&mut self, index: usize, range: Range<usize>, replacement: &[u8]) {
        if replacement.len() != range.len() {
            let (old_len, new_end) = (self.text.len(), range.start + replacement.len());
            let new_len = old_len - range.end + new_end;
            self.reserve(new_len);
            self.text.resize(new_len.max(old_len), 0);
            self.text.copy_within(range.end..old_len, new_end);
            self.text.truncate(new_len);
            let shift = new_end.wrapping_sub(range.end) as u16;
            for start in &mut self.starts[index + 1..] {
                *start = start.wrapping_add(shift);
            }
        }
        self.text[range.start..][..replacement.len()].copy_from_slice(replacement);
    }

    /// Grows by the allocator's size classes instead of doubling.
    fn reserve(&mut self, len: usize) {
        if len > self.text.capacity() {
            self.text.reserve_exact(capacity(len) - self.text.len());
        }
    }

    /// A chunk with a copy of some children.
    pub fn slice(&self, children: Range<usize>) -> Chunk {
        let offset =
            |index| (self.starts.get(index)).map_or(self.text.len(), |at| usize::from(*at));
        let base = self.starts[children.start];
        Chunk {
            text: self.text[offset(children.start)..offset(children.end)].to_vec(),
            tail: self.tail.clone().filter(|_| children.end == self.len()),
            starts: self.starts[children].iter().map(|at| at - base).collect(),
        }
    }

    /// Adds the children of a chunk for which there is room.
    pub fn append(&mut self, other: &Chunk) {
        debug_assert!(self.has_room(other.text.len()));
        let base = self.text.len() as u16;
        self.reserve(self.text.len() + other.text.len());
        self.text.extend_from_slice(&other.text);
        self.starts.extend(other.starts.iter().map(|at| at + base));
        self.tail.clone_from(&other.tail);
    }
}

/// Packs children into chunks.
#[derive(Default)]
pub(super) struct Packer {
    full: Vec<Arc<Chunk>>,
    last: Chunk,
}

impl Packer {
    /// Adds a child whose value has at most [`INLINE_MAX`] bytes.
    #[inline]
    pub fn push_inline(&mut self, name: Option<Escaped<'_>>, value: &[u8]) {
        let bytes = 1 + name.map_or(0, |name| name.0.len() + 3) + value.len();
        if !self.last.has_room(bytes) {
            self.flush();
        }
        let Chunk { text, starts, .. } = &mut self.last;
        starts.push(text.len() as u16);
        text.push(b',');
        if let Some(name) = name {
            text::write_name(name, text);
        }
        text.extend_from_slice(value);
    }

    /// Adds a child with a longer value.
    pub fn push_node(&mut self, name: Option<Escaped<'_>>, node: Node) {
        self.push_inline(name, b"");
        self.last.tail = Some(node);
    }

    /// Stores the last chunk in buffers of the exact size, and reuses its own.
    fn flush(&mut self) {
        if self.last.len() > 0 {
            self.full.push(Arc::new(self.last.clone()));
            self.last.text.clear();
            self.last.starts.clear();
            self.last.tail = None;
        }
    }

    pub fn finish(mut self) -> Vec<Arc<Chunk>> {
        if self.full.is_empty() && self.last.len() > 0 {
            self.last.text.shrink_to_fit();
            self.last.starts.shrink_to_fit();
            return vec![Arc::new(self.last)];
        }
        self.flush();
        self.full
    }
}
