//! A large array or object: a list of chunks, in which a child is found by binary search.
//!
//! Chunks and nested containers are shared between clones, and copied on write. A clone is therefore a snapshot, and an edit
//! copies one chunk and one list of chunks for each large container on its path.

use std::ops::Range;
use std::sync::Arc;

use super::chunk::{CHUNK_MAX, Chunk, INLINE_MAX, Node, Packer};
use super::edit::{Changes, Edit, Patch};
use super::names::NameIndex;
use super::split;
use super::text::Escaped;
use super::view::Json;

/// Objects with more members have an index.
pub(super) const UNINDEXED_MAX: usize = 16;

#[derive(Clone)]
pub(super) struct Link {
    /// The position of the chunk's first child.
    first: usize,
    pub chunk: Arc<Chunk>,
}

#[derive(Clone)]
pub(super) struct Container {
    /// No chunk is empty.
    pub links: Vec<Link>,
    pub names: NameIndex,
    len: u32,
    /// The sum of [`Chunk::text_len`].
    children_bytes: u32,
    is_object: bool,
}

impl Container {
    /// `names` is the index of these children, if they need one.
    pub fn new(is_object: bool, chunks: Vec<Arc<Chunk>>, names: NameIndex) -> Container {
        let mut container = Container {
            links: Vec::with_capacity(chunks.len()),
            names,
            len: 0,
            children_bytes: 0,
            is_object,
        };
        container.replace_chunks(0..0, chunks, &mut Changes::default());
        container
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.len as usize
    }

    #[inline]
    pub fn brackets(&self) -> &'static [u8; 2] {
        if self.is_object { b"{}" } else { b"[]" }
    }

    /// The opening bracket takes the place of the first comma.
    #[inline]
    pub fn text_len(&self) -> usize {
        (self.children_bytes as usize).max(1) + 1
    }

    /// Bytes of the lists of chunks and blocks.
    pub fn list_bytes(&self) -> usize {
        size_of_val(self.links.as_slice()) + size_of_val(self.names.blocks.as_slice())
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        out.push(self.brackets()[0]);
        for (index, Link { chunk, .. }) in self.links.iter().enumerate() {
            out.extend_from_slice(&chunk.text[usize::from(index == 0)..]);
            if let Some(tail) = &chunk.tail {
                tail.value().write(out);
            }
        }
        out.push(self.brackets()[1]);
    }

    /// The chunk of an existing child, and its index there.
    #[inline]
    fn find(&self, position: usize) -> (usize, usize) {
        let link = self.links.partition_point(|link| link.first <= position) - 1;
        (link, position - self.links[link].first)
    }

    #[inline]
    pub fn entries_from(&self, position: usize) -> Entries<'_> {
        let (link, index) = match position < self.len() {
            true => self.find(position),
            false => (self.links.len(), 0),
        };
        Entries {
            links: &self.links[link..],
            index,
            is_object: self.is_object,
        }
    }

    #[inline]
    pub fn is_indexed(&self) -> bool {
        self.names.exists()
    }

    /// Finds a member with the index.
    #[inline]
    pub fn member(&self, name: Escaped<'_>) -> Option<(usize, Json<'_>)> {
        self.names.candidates(name).find_map(|position| {
            let (found, value) = self.entries_from(position).next()?;
            (found == name).then_some((position, value))
        })
    }

    /// Returns a container to change, after copying it if it is shared.
    pub fn unshare<'c>(this: &'c mut Arc<Container>, changes: &mut Changes) -> &'c mut Container {
        changes.unshare(this, Container::list_bytes)
    }

    fn chunk_mut(&mut self, link: usize, changes: &mut Changes) -> &mut Chunk {
        changes.unshare(&mut self.links[link].chunk, Chunk::buffer_bytes)
    }

    /// Edits the value at `location`. The container itself cannot be replaced.
    pub fn edit(&mut self, location: &[u32], edit: Edit<'_>, changes: &mut Changes) {
        match (location.split_first(), edit) {
            (Some((position, rest)), _) => self.edit_child(*position as usize, rest, edit, changes),
            (None, Edit::Splice { start, end, values }) => {
                let mut packer = Packer::default();
                for value in values {
                    split::push_value(&mut packer, None, value);
                }
                self.splice(start..end, packer.finish(), changes);
            }
            (None, Edit::AddMember(name, value)) => self.add_member(name, value, changes),
            (None, Edit::RemoveMember(position)) => self.remove_member(position, changes),
            (None, Edit::Replace(_) | Edit::AppendString(_)) => {
                panic!("the parent replaces a container, and it is not a string")
            }
        }
    }

    fn edit_child(&mut self, position: usize, rest: &[u32], edit: Edit<'_>, changes: &mut Changes) {
        let (link, index) = self.find(position);
        let is_object = self.is_object;
        let chunk = self.chunk_mut(link, changes);
        let (old_bytes, range) = (chunk.text_len(), chunk.span(index, is_object).1);
        // The new text of the child, if the edit cannot be made in place.
        let rewritten = match (&mut chunk.tail, edit) {
            (_, Edit::Replace(value)) if range.is_empty() && rest.is_empty() => {
                return self.replace_child(position, value, changes);
            }
            (Some(tail), _) if range.is_empty() => {
                edit.apply_to_node(tail, rest, changes);
                let value = tail.value();
                (value.text_len() <= INLINE_MAX / 2).then(|| value.text().into_owned())
            }
            _ => {
                let text = &chunk.text[range.clone()];
                let patch = Patch::new(text, rest, edit);
                if patch.len_after(text.len()) <= INLINE_MAX
                    && (patch.len_after(chunk.text.len()) <= CHUNK_MAX || chunk.len() == 1)
                {
                    let patched = range.start + patch.range.start..range.start + patch.range.end;
                    chunk.patch(index, patched, &patch.replacement);
                    None
                } else {
                    Some(patch.applied_to(text))
                }
            }
        };
        let new_bytes = chunk.text_len();
        self.children_bytes = self.children_bytes - old_bytes as u32 + new_bytes as u32;
        match rewritten {
            Some(text) => self.replace_child(position, &text, changes),
            None if new_bytes < old_bytes && new_bytes < CHUNK_MAX / 4 => {
                self.chunk_mut(link, changes).text.shrink_to_fit();
            }
            None => {}
        }
    }

    fn replace_child(&mut self, position: usize, value: &[u8], changes: &mut Changes) {
        let (link, index) = self.find(position);
        let (name, _) = self.links[link].chunk.span(index, self.is_object);
        let mut packer = Packer::default();
        split::push_value(&mut packer, self.is_object.then_some(name), value);
        self.splice(position..position + 1, packer.finish(), changes);
    }

    fn add_member(&mut self, name: Escaped<'_>, value: &[u8], changes: &mut Changes) {
        let (position, mut packer) = (self.len(), Packer::default());
        split::push_value(&mut packer, Some(name), value);
        self.splice(position..position, packer.finish(), changes);
        if self.is_indexed() {
            self.names.insert(name, position, changes);
        } else if self.len() > UNINDEXED_MAX {
            let mut names = NameIndex::new();
            for (position, (name, _)) in self.entries_from(0).enumerate() {
                names.insert(name, position, changes);
            }
            self.names = names;
        }
    }

    /// Moves the last member into the gap, as Redis does. No other position changes.
    fn remove_member(&mut self, position: usize, changes: &mut Changes) {
        let last = self.len() - 1;
        let (link, index) = self.find(last);
        let moved = self.links[link].chunk.slice(index..index + 1);
        if self.is_indexed() {
            let (link, index) = self.find(position);
            let (removed, _) = self.links[link].chunk.span(index, true);
            self.names.remove(removed, position, changes);
            if position != last {
                self.names.remove(moved.span(0, true).0, last, changes);
                self.names.insert(moved.span(0, true).0, position, changes);
            }
        }
        if position == last {
            drop(moved);
            return self.splice(last..last + 1, Vec::new(), changes);
        }
        // The member only moves, so its value must not count as removed.
        self.splice(last..last + 1, Vec::new(), &mut Changes::default());
        self.splice(position..position + 1, vec![Arc::new(moved)], changes);
    }

    /// Replaces a range of children.
    fn splice(&mut self, range: Range<usize>, chunks: Vec<Arc<Chunk>>, changes: &mut Changes) {
        let start = self.split_at(range.start, changes);
        let end = self.split_at(range.end, changes);
        let inserted = chunks.len();
        self.replace_chunks(start..end, chunks, changes);
        // The parts of the split chunks may now fit their other neighbors too.
        for link in (start.saturating_sub(1).max(1)..=start + inserted + 1).rev() {
            self.join_to_previous(link, changes);
        }
        if self.links.len() < self.links.capacity() / 4 {
            self.links.shrink_to_fit();
        }
    }

    /// Makes a chunk start at `position`, and returns its index.
    fn split_at(&mut self, position: usize, changes: &mut Changes) -> usize {
        if position == self.len() {
            return self.links.len();
        }
        let (link, index) = self.find(position);
        if index == 0 {
            return link;
        }
        let chunk = self.chunk_mut(link, changes);
        let upper = Link {
            first: position,
            chunk: Arc::new(chunk.slice(index..chunk.len())),
        };
        *chunk = chunk.slice(0..index);
        self.links.insert(link + 1, upper);
        link + 1
    }

    fn join_to_previous(&mut self, link: usize, changes: &mut Changes) {
        if link < self.links.len()
            && (self.links[link - 1].chunk).has_room(self.links[link].chunk.text.len())
        {
            let joined = self.links.remove(link).chunk;
            if Arc::strong_count(&joined) > 1 {
                changes.superseded_bytes += joined.buffer_bytes();
            }
            self.chunk_mut(link - 1, changes).append(&joined);
        }
    }

    fn replace_chunks(&mut self, links: Range<usize>, new: Vec<Arc<Chunk>>, changes: &mut Changes) {
        let first = (self.links.get(links.start)).map_or(self.len(), |link| link.first);
        let (mut next, mut removed, after) = (first, 0, links.start + new.len());
        let mut bytes = self.children_bytes as usize;
        bytes += new.iter().map(|chunk| chunk.text_len()).sum::<usize>();
        let new = new.into_iter().map(|chunk| {
            let first = next;
            next += chunk.len();
            Link { first, chunk }
        });
        for Link { chunk, .. } in self.links.splice(links, new) {
            removed += chunk.len();
            bytes -= chunk.text_len();
            changes.discard(chunk);
        }
        let added = next - first;
        if added != removed {
            for link in &mut self.links[after..] {
                link.first = link.first + added - removed;
            }
        }
        self.len = (self.len() + added - removed) as u32;
        self.children_bytes = u32::try_from(bytes).expect("a document is shorter than 4 GiB");
    }

    /// Checks the invariants of this container and those within it.
    pub fn check(&self) {
        let (mut len, mut bytes) = (0, 0);
        for Link { first, chunk } in &self.links {
            assert_eq!(*first, len);
            assert!(chunk.len() == 1 || (chunk.len() > 1 && chunk.text.len() <= CHUNK_MAX));
            for index in 0..chunk.len() {
                let range = chunk.span(index, self.is_object).1;
                let is_tail = chunk.tail.is_some() && index + 1 == chunk.len();
                assert_eq!(range.is_empty(), is_tail);
                assert!(range.len() <= INLINE_MAX);
            }
            if let Some(Node::Container(nested)) = &chunk.tail {
                nested.check();
            }
            (len, bytes) = (len + chunk.len(), bytes + chunk.text_len());
        }
        assert_eq!((len, bytes), (self.len(), self.children_bytes as usize));
        assert!(self.is_indexed() || !self.is_object || len <= UNINDEXED_MAX);
        if self.is_indexed() {
            let blocks = self.names.blocks.iter();
            assert_eq!(blocks.map(|block| block.entries.len()).sum::<usize>(), len);
            for (position, (name, _)) in self.entries_from(0).enumerate() {
                assert_eq!(self.member(name).map(|found| found.0), Some(position));
            }
        }
    }
}

/// The children of a container, in order.
pub(super) struct Entries<'a> {
    links: &'a [Link],
    /// The next child's index in the first chunk.
    index: usize,
    is_object: bool,
}

impl<'a> Iterator for Entries<'a> {
    type Item = (Escaped<'a>, Json<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (link, rest) = self.links.split_first()?;
        let child = link.chunk.child(self.index, self.is_object);
        self.index += 1;
        if self.index == link.chunk.len() {
            (self.links, self.index) = (rest, 0);
        }
        Some(child)
    }
}
