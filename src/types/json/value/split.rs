//! Splits long text into a tree of containers and chunks, incrementally.
//!
//! Text from a snapshot is not trusted. The splitter then checks the punctuation of large containers itself, and has the parser
//! check each name and each small value, while the rest of the text is still arriving.

use std::ops::Range;
use std::sync::Arc;

use super::chunk::{INLINE_MAX, Node, Packer};
use super::container::{Container, UNINDEXED_MAX};
use super::edit::Changes;
use super::names::NameIndex;
use super::packed::{ELEMENTS_MAX, PackedArray};
use super::parse::{BYTES_MAX, DEPTH_MAX, canonicalize};
use super::text::{self, Escaped};

/// The node for a value in canonical text.
pub(super) fn node_of(text: &[u8]) -> Node {
    if text.len() <= INLINE_MAX || text[0] == b'"' {
        return Node::Text(Arc::new(text.to_vec()));
    }
    packed_node(text).unwrap_or_else(|| container_of(text))
}

fn packed_node(text: &[u8]) -> Option<Node> {
    PackedArray::read(text).map(|array| Node::Packed(Arc::new(array)))
}

/// The container for an array or object in canonical text.
pub(super) fn container_of(text: &[u8]) -> Node {
    match Splitter::new(true).advance(text, true) {
        Ok(Some(node)) => node,
        _ => panic!("canonical text can be split"),
    }
}

/// Adds a child whose value is canonical text of any length.
#[inline]
pub(super) fn push_value(packer: &mut Packer, name: Option<Escaped<'_>>, value: &[u8]) {
    match value.len() <= INLINE_MAX {
        true => packer.push_inline(name, value),
        false => packer.push_node(name, node_of(value)),
    }
}

/// The text is not one compact container with unique names. The parser decides whether it is valid at all.
pub(super) struct Irregular;

/// A large container whose end has not been reached.
struct Open {
    is_object: bool,
    packer: Packer,
    /// The ranges of the names in the text, without quotes.
    name_ranges: Vec<Range<u32>>,
    names: NameIndex,
    has_children: bool,
}

pub(super) struct Splitter {
    is_canonical: bool,
    at: usize,
    /// The length that an incomplete text must reach for the next attempt.
    resume_len: usize,
    open: Vec<Open>,
    /// The canonical text of one name or value.
    scratch: Vec<u8>,
    /// Bytes by which canonical text is longer than the source: `1e9` becomes `1000000000.0`.
    growth: usize,
}

impl Splitter {
    pub fn new(is_canonical: bool) -> Splitter {
        Splitter {
            is_canonical,
            at: 0,
            resume_len: 0,
            open: Vec::new(),
            scratch: Vec::new(),
            growth: 0,
        }
    }

    /// Continues with the text so far, which only grows between calls. Returns the tree if the text `is_complete`.
    pub fn advance(&mut self, text: &[u8], is_complete: bool) -> Result<Option<Node>, Irregular> {
        if !is_complete && text.len() < self.resume_len {
            return Ok(None);
        }
        if self.at == 0 {
            self.open_container(text)?;
        }
        while is_complete || self.has_next_child(text) {
            let open = self.open.last_mut().ok_or(Irregular)?;
            let close = if open.is_object { b'}' } else { b']' };
            match text.get(self.at) {
                Some(byte) if *byte == close => {
                    if let Some(root) = self.close_container(text) {
                        return (self.at == text.len())
                            .then_some(Some(root))
                            .ok_or(Irregular);
                    }
                    continue;
                }
                Some(b',') if open.has_children => self.at += 1,
                Some(_) if !open.has_children => open.has_children = true,
                _ => return Err(Irregular),
            }
            if open.is_object {
                self.read_name(text)?;
            }
            self.read_value(text)?;
        }
        // A long string is scanned again only when twice as much of it has arrived.
        self.resume_len = 2 * text.len() - self.at;
        Ok(None)
    }

    /// Whether an incomplete text reaches beyond the next bracket, or beyond all that is read of the next child.
    fn has_next_child(&self, text: &[u8]) -> bool {
        let end = || {
            let mut at = self.at + usize::from(*text.get(self.at)? == b',');
            if self.open.last()?.is_object && *text.get(at)? == b'"' {
                at = text::string_end(text, at)? + 1;
            }
            match text.get(at)? {
                b'[' | b'{' => Some(at + INLINE_MAX),
                _ => text::value_end(text, at),
            }
        };
        end().is_some_and(|end| end + 1 < text.len())
    }

    fn open_container(&mut self, text: &[u8]) -> Result<(), Irregular> {
        if !matches!(text.get(self.at), Some(b'[' | b'{')) || self.open.len() == DEPTH_MAX {
            return Err(Irregular);
        }
        self.open.push(Open {
            is_object: text[self.at] == b'{',
            packer: Packer::default(),
            name_ranges: Vec::new(),
            names: NameIndex::default(),
            has_children: false,
        });
        self.at += 1;
        Ok(())
    }

    /// Returns the container if it is the root.
    fn close_container(&mut self, text: &[u8]) -> Option<Node> {
        self.at += 1;
        let open = self.open.pop()?;
        let container = Container::new(open.is_object, open.packer.finish(), open.names);
        let mut node = Node::Container(Arc::new(container));
        // Text from a snapshot can only be packed once it has been checked.
        let value = node.value();
        if !self.is_canonical
            && value.is_array()
            && value.len() <= ELEMENTS_MAX
            && value.children().all(|(_, it)| it.is_number())
        {
            node = packed_node(&value.text()).unwrap_or(node);
        }
        let Some(parent) = self.open.last_mut() else {
            return Some(node);
        };
        parent.packer.push_node(parent.last_name(text), node);
        None
    }

    fn read_name(&mut self, text: &[u8]) -> Result<(), Irregular> {
        let start = self.at;
        let end = text::string_end(text, start)
            .filter(|end| text[start] == b'"' && text.get(*end) == Some(&b':'))
            .ok_or(Irregular)?;
        if !self.is_canonical {
            self.canonicalize(&text[start..end])?;
            if self.scratch != text[start..end] {
                return Err(Irregular);
            }
        }
        self.at = end + 1;
        let open = self.open.last_mut().ok_or(Irregular)?;
        let name = Escaped(&text[start + 1..end - 1]);
        if !self.is_canonical && open.has_name(text, name) {
            return Err(Irregular);
        }
        open.add_name(text, start as u32 + 1..end as u32 - 1);
        Ok(())
    }

    fn read_value(&mut self, text: &[u8]) -> Result<(), Irregular> {
        let start = self.at;
        let end = match text.get(start) {
            Some(b'[' | b'{') => {
                match text::value_end(&text[..text.len().min(start + INLINE_MAX)], start) {
                    Some(end) => end,
                    None => return self.read_large_container(text),
                }
            }
            _ => text::value_end(text, start).ok_or(Irregular)?,
        };
        self.at = end;
        let mut value = &text[start..end];
        if !self.is_canonical {
            self.canonicalize(value)?;
            self.growth += self.scratch.len().saturating_sub(value.len());
            if text.len() + self.growth > BYTES_MAX {
                return Err(Irregular);
            }
            value = &self.scratch;
        }
        let open = self.open.last_mut().ok_or(Irregular)?;
        let name = open.last_name(text);
        push_value(&mut open.packer, name, value);
        Ok(())
    }

    fn read_large_container(&mut self, text: &[u8]) -> Result<(), Irregular> {
        let Some(node) = self
            .is_canonical
            .then(|| packed_node(&text[self.at..]))
            .flatten()
        else {
            return self.open_container(text);
        };
        self.at += node.value().text_len();
        let open = self.open.last_mut().ok_or(Irregular)?;
        open.packer.push_node(open.last_name(text), node);
        Ok(())
    }

    /// Parses a child of the innermost container into the scratch buffer.
    fn canonicalize(&mut self, source: &[u8]) -> Result<(), Irregular> {
        self.scratch.clear();
        let source = str::from_utf8(source).map_err(|_| Irregular)?;
        match canonicalize(source, None, &mut self.scratch) {
            Ok(depth) if self.open.len() + depth <= DEPTH_MAX => Ok(()),
            _ => Err(Irregular),
        }
    }
}

fn name_at<'t>(text: &'t [u8], range: &Range<u32>) -> Escaped<'t> {
    Escaped(&text[range.start as usize..range.end as usize])
}

impl Open {
    fn last_name<'t>(&self, text: &'t [u8]) -> Option<Escaped<'t>> {
        self.name_ranges.last().map(|range| name_at(text, range))
    }

    fn has_name(&self, text: &[u8], name: Escaped<'_>) -> bool {
        let is_at = |position| name_at(text, &self.name_ranges[position]) == name;
        match self.names.exists() {
            true => self.names.candidates(name).any(is_at),
            false => (0..self.name_ranges.len()).any(is_at),
        }
    }

    fn add_name(&mut self, text: &[u8], range: Range<u32>) {
        self.name_ranges.push(range);
        let len = self.name_ranges.len();
        let unindexed = match self.names.exists() {
            true => len - 1..len,
            false if len > UNINDEXED_MAX => {
                self.names = NameIndex::new();
                0..len
            }
            false => return,
        };
        for position in unindexed {
            let name = name_at(text, &self.name_ranges[position]);
            self.names.insert(name, position, &mut Changes::default());
        }
    }
}
