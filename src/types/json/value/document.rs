//! A JSON document as the value of a key.
//!
//! A small document is its canonical text, so it takes the memory of a string and JSON.GET copies it. A large one is a tree of
//! pieces of such text (`container.rs`), so that the cost of an edit does not grow with the document. A tree of single values
//! was rejected: it takes three times the memory, and every read has to format it.
//!
//! A walk keeps a clone of the tree's root, which shares everything that has not changed since.

use std::sync::Arc;

use super::chunk::Node;
use super::edit::{Changes, Edit, Patch};
use super::packed;
use super::parse::{self, Parsed};
use super::serialize::Serializer;
use super::split;
use super::view::{Json, Stored};
use slotwise_foundation::structures::thin::{PREFIX, Packed, ThinBytes};
use slotwise_foundation::structures::unaligned::UnalignedBox;

/// The longest document that is one text. A tree becomes one again at half of this, unless it has a packed array.
pub(super) const TEXT_MAX: usize = 4096;

/// A JSON document.
pub struct Document(pub(super) Form);

pub(super) enum Form {
    Text(ThinBytes),
    Tree(UnalignedBox<Tree>),
}

pub(super) struct Tree {
    pub root: Node,
    walk: Option<Box<Walk>>,
    /// The progress of incremental freeing or defragmentation.
    pub maintenance: Option<Box<super::memory::Progress>>,
}

/// The state for a snapshot or a script's undo log.
struct Walk {
    /// The root when the walk began.
    root: Node,
    serializer: Serializer,
    superseded_bytes: usize,
}

#[inline]
fn may_be_tree(text: &[u8]) -> bool {
    text.len() > TEXT_MAX || packed::may_occur_in(text)
}

impl Document {
    /// A document with this value.
    #[inline]
    pub fn new(value: &Parsed) -> Document {
        Document::from_text(&value.text)
    }

    /// A document from the canonical text of a value.
    #[inline]
    pub fn from_text(text: &[u8]) -> Document {
        if may_be_tree(text) {
            let root = split::node_of(text);
            if text.len() > TEXT_MAX || root.has_packed_array() {
                return Document::from_node(root);
            }
        }
        Document(Form::Text(ThinBytes::with_body(text)))
    }

    pub(super) fn from_node(root: Node) -> Document {
        Document(Form::Tree(UnalignedBox::from(Tree {
            root,
            walk: None,
            maintenance: None,
        })))
    }

    /// The root value.
    #[inline]
    pub fn root(&self) -> Json<'_> {
        match &self.0 {
            Form::Text(text) => Json::from_text(&text.as_slice()[PREFIX..]),
            Form::Tree(tree) => tree.root.value(),
        }
    }

    /// An independent document. The parts of a large one are shared until they change.
    pub fn copy(&self) -> Document {
        match &self.0 {
            Form::Text(text) => Document(Form::Text(text.clone())),
            Form::Tree(tree) => Document::from_node(tree.root.clone()),
        }
    }

    /// Edits the value at `location`.
    pub(super) fn edit(&mut self, location: &[u32], edit: Edit<'_>, changes: &mut Changes) {
        let text = match &mut self.0 {
            Form::Tree(tree) => return edit.apply_to_node(&mut tree.root, location, changes),
            Form::Text(text) => text,
        };
        if let (Edit::Replace(value), []) = (edit, location) {
            match may_be_tree(value) {
                false => {
                    text.resize(PREFIX + value.len());
                    text.body_mut().copy_from_slice(value);
                }
                true => *self = Document::from_text(value),
            }
            return;
        }
        let old = &text.as_slice()[PREFIX..];
        let patch = Patch::new(old, location, edit);
        if patch.len_after(old.len()) > TEXT_MAX || packed::may_occur_in(&patch.replacement) {
            *self = Document::from_text(&patch.applied_to(old));
            return;
        }
        let (at, inserted) = (patch.range.start, patch.replacement.len());
        text.splice(PREFIX + at, patch.range.len(), inserted);
        text.body_mut()[at..at + inserted].copy_from_slice(&patch.replacement);
    }

    /// Ends a series of edits.
    #[inline]
    pub(super) fn settle(&mut self, superseded_bytes: usize) {
        let Form::Tree(tree) = &mut self.0 else {
            return;
        };
        match &mut tree.walk {
            Some(walk) => walk.superseded_bytes += superseded_bytes,
            None => self.compact(),
        }
    }

    /// Turns a small tree into one text.
    fn compact(&mut self) {
        if self.root().text_len() <= TEXT_MAX / 2
            && matches!(&self.0, Form::Tree(tree) if !tree.root.has_packed_array())
        {
            self.0 = Form::Text(ThinBytes::with_body(&self.root().text()));
        }
    }

    /// Returns to the content of a [`Document::copy`]. A running walk continues.
    pub(super) fn restore(&mut self, copy: Document) {
        match (&mut self.0, &copy.0) {
            (Form::Tree(tree), Form::Tree(copy)) => tree.root = copy.root.clone(),
            _ => *self = copy,
        }
    }

    /// Checks the invariants, for tests and fuzzers.
    pub fn check(&self) {
        let (text, mut canonical) = (self.root().text(), Vec::new());
        let source = str::from_utf8(&text).expect("a document is UTF-8");
        parse::convert(source, None, &mut canonical).expect("a document is valid JSON");
        assert!(canonical == *text, "a document is canonical");
        assert_eq!(text.len(), self.root().text_len());
        if let Stored::Container(container) = self.root().0 {
            container.check();
        }
    }

    /// A serializer for a large document; `None` for one that can be written at once.
    pub fn serializer(&self) -> Option<Serializer> {
        match &self.0 {
            Form::Text(_) => None,
            Form::Tree(tree) => Some(Serializer::new(tree.root.clone())),
        }
    }

    /// The address of a large document's header, which does not change during a walk.
    #[inline]
    pub fn address(&self) -> Option<usize> {
        match &self.0 {
            Form::Text(_) => None,
            Form::Tree(tree) => Some(tree.address()),
        }
    }

    fn walk(&self) -> Option<&Walk> {
        match &self.0 {
            Form::Text(_) => None,
            Form::Tree(tree) => tree.walk.as_deref(),
        }
    }

    /// Begins to keep the present content of a large document.
    pub fn begin_walk(&mut self) {
        if let Form::Tree(tree) = &mut self.0 {
            tree.walk = Some(Box::new(Walk {
                root: tree.root.clone(),
                serializer: Serializer::new(tree.root.clone()),
                superseded_bytes: 0,
            }));
        }
    }

    /// Whether a walk is running.
    pub fn is_walking(&self) -> bool {
        self.walk().is_some()
    }

    /// The serializer of the content at the beginning of the running walk.
    pub fn walk_serializer(&mut self) -> Option<&mut Serializer> {
        match &mut self.0 {
            Form::Text(_) => None,
            Form::Tree(tree) => tree.walk.as_mut().map(|walk| &mut walk.serializer),
        }
    }

    /// An estimate of the bytes that only the walk keeps alive.
    pub fn walk_kept_bytes(&self) -> usize {
        self.walk().map_or(0, |walk| {
            walk.superseded_bytes.min(walk.root.value().text_len())
        })
    }

    /// Ends the walk. Returns the old content if it differs, to be freed.
    pub fn end_walk(&mut self) -> Option<Document> {
        let Form::Tree(tree) = &mut self.0 else {
            return None;
        };
        let old = tree.walk.take()?.root;
        let is_unchanged = matches!(
            (&old, &tree.root),
            (Node::Container(old), Node::Container(new)) if Arc::ptr_eq(old, new)
        );
        (!is_unchanged).then(|| Document::from_node(old))
    }

    /// Ends the walk, and restores the content at its beginning.
    pub fn roll_back(&mut self) {
        if let Form::Tree(tree) = &mut self.0
            && let Some(walk) = tree.walk.take()
        {
            tree.root = walk.root;
        }
    }
}

impl Packed for Document {
    #[inline]
    fn run(&self) -> Option<&ThinBytes> {
        match &self.0 {
            Form::Text(text) => Some(text),
            Form::Tree(_) => None,
        }
    }

    #[inline]
    fn run_mut(&mut self) -> Option<&mut ThinBytes> {
        match &mut self.0 {
            Form::Text(text) => Some(text),
            Form::Tree(_) => None,
        }
    }
}
