//! Read access to a value within a document, whichever way it is stored.

use std::borrow::Cow;

use super::budget::Budget;
use super::container::{Container, Entries};
use super::error::JsonError;
use super::number::Number;
use super::packed::PackedArray;
use super::text::{Escaped, Spans};

/// A borrowed JSON value.
#[derive(Clone, Copy)]
pub struct Json<'a>(pub(super) Stored<'a>);

#[derive(Clone, Copy)]
pub(super) enum Stored<'a> {
    Text(&'a [u8]),
    Container(&'a Container),
    Packed(&'a PackedArray),
    /// An element of a packed array.
    Number(Number),
}

/// The type of a value, with the content of a scalar.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Content<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number.
    Number(Number),
    /// A string.
    String(Escaped<'a>),
    /// An array. [`Json::children`] gives its elements.
    Array,
    /// An object. [`Json::children`] gives its members.
    Object,
}

/// Whether an integer can equal a float.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Equality {
    /// `1` equals `1.0`, as in filters.
    ByValue,
    /// It does not, as in JSON.ARRINDEX.
    ByType,
}

impl<'a> Json<'a> {
    /// `text` is canonical.
    #[inline]
    pub(super) fn from_text(text: &'a [u8]) -> Self {
        Json(Stored::Text(text))
    }

    /// The first byte of some value of its type.
    #[inline]
    fn first_byte(self) -> u8 {
        match self.0 {
            Stored::Text(text) => text[0],
            Stored::Container(container) => container.brackets()[0],
            Stored::Packed(_) => b'[',
            Stored::Number(_) => b'0',
        }
    }

    /// Whether it is an array.
    #[inline]
    pub fn is_array(self) -> bool {
        self.first_byte() == b'['
    }

    /// Whether it is an object.
    #[inline]
    pub fn is_object(self) -> bool {
        self.first_byte() == b'{'
    }

    /// Whether it is a number.
    #[inline]
    pub fn is_number(self) -> bool {
        matches!(self.first_byte(), b'-' | b'0'..=b'9')
    }

    /// Whether it is a string.
    #[inline]
    pub fn is_string(self) -> bool {
        self.first_byte() == b'"'
    }

    /// The content of a string.
    pub fn as_string(self) -> Option<Escaped<'a>> {
        match self.0 {
            Stored::Text([b'"', content @ .., _]) => Some(Escaped(content)),
            _ => None,
        }
    }

    /// Whether it is `null`.
    pub fn is_null(self) -> bool {
        self.first_byte() == b'n'
    }

    /// Whether it is `[]` or `{}`.
    pub fn is_empty(self) -> bool {
        (self.is_array() || self.is_object()) && self.text_len() == 2
    }

    /// Its type, with the content of a scalar.
    pub fn content(self) -> Content<'a> {
        match (self.first_byte(), self.0) {
            (_, Stored::Number(number)) => Content::Number(number),
            (b'{', _) => Content::Object,
            (b'[', _) | (_, Stored::Container(_) | Stored::Packed(_)) => Content::Array,
            (b't', _) => Content::Bool(true),
            (b'f', _) => Content::Bool(false),
            (b'"', Stored::Text(text)) => Content::String(Escaped(&text[1..text.len() - 1])),
            (_, Stored::Text(text)) => Number::read(text).map_or(Content::Null, Content::Number),
        }
    }

    /// The number of elements or members; 0 for a scalar.
    pub fn len(self) -> usize {
        match self.0 {
            Stored::Text(text) => Spans::of(text, 0).count(),
            Stored::Container(container) => container.len(),
            Stored::Packed(array) => array.len(),
            Stored::Number(_) => 0,
        }
    }

    /// The members with their names, or the elements with empty names.
    #[inline]
    pub fn children(self) -> Children<'a> {
        self.children_from(0)
    }

    /// The children from a position on.
    #[inline]
    pub fn children_from(self, position: usize) -> Children<'a> {
        Children(match self.0 {
            Stored::Text(text) => {
                let mut spans = Spans::of(text, 0);
                if position > 0 {
                    spans.nth(position - 1);
                }
                Source::Text(spans)
            }
            Stored::Container(container) => Source::Container(container.entries_from(position)),
            Stored::Packed(array) => Source::Packed(array, position),
            Stored::Number(_) => Source::Text(Spans::of(b"0", 0)),
        })
    }

    /// The child at a position.
    #[inline]
    pub fn child(self, position: usize) -> Option<Json<'a>> {
        self.children_from(position).next().map(|(_, value)| value)
    }

    /// The position and the value of an object's member.
    #[inline]
    pub fn member(self, name: Escaped<'_>) -> Option<(usize, Json<'a>)> {
        if let Stored::Container(container) = self.0
            && container.is_indexed()
        {
            return container.member(name);
        }
        if !self.is_object() {
            return None;
        }
        self.children()
            .enumerate()
            .find_map(|(position, (found, value))| (found == name).then_some((position, value)))
    }

    /// The length of the canonical text.
    #[inline]
    pub fn text_len(self) -> usize {
        match self.0 {
            Stored::Text(text) => text.len(),
            Stored::Container(container) => container.text_len(),
            Stored::Packed(array) => array.text_len(),
            Stored::Number(number) => number.text_len(),
        }
    }

    /// Appends the canonical text.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        match self.0 {
            Stored::Text(text) => out.extend_from_slice(text),
            Stored::Container(container) => container.write(out),
            Stored::Packed(array) => array.write(out),
            Stored::Number(number) => number.write(out),
        }
    }

    /// The canonical text. That of a large container has to be assembled.
    #[inline]
    pub fn text(self) -> Cow<'a, [u8]> {
        match self.0 {
            Stored::Text(text) => Cow::Borrowed(text),
            _ => {
                let mut text = Vec::with_capacity(self.text_len());
                self.write(&mut text);
                Cow::Owned(text)
            }
        }
    }

    /// The bytes that finding a child may have to scan.
    #[inline]
    pub(super) fn scanned_len(self) -> usize {
        match self.0 {
            Stored::Text(text) if matches!(text[0], b'[' | b'{') => text.len(),
            _ => 0,
        }
    }

    /// Compares recursively. The order of members does not matter.
    pub fn equals(
        self,
        other: Json<'_>,
        equality: Equality,
        budget: &mut Budget,
    ) -> Result<bool, JsonError> {
        budget.charge_scan(self.scanned_len() + other.scanned_len())?;
        match (self.content(), other.content()) {
            (Content::Number(a), Content::Number(b)) => {
                let is_int = |number| matches!(number, Number::Int(_));
                let is_comparable = equality == Equality::ByValue || is_int(a) == is_int(b);
                Ok(is_comparable && a.compare(b).is_some_and(|order| order.is_eq()))
            }
            (Content::String(a), Content::String(b)) if a.0.len() == b.0.len() => {
                budget.charge_scan(a.0.len())?;
                Ok(a == b)
            }
            (Content::Array, Content::Array) if self.len() == other.len() => {
                for ((_, a), (_, b)) in self.children().zip(other.children()) {
                    if !a.equals(b, equality, budget)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            (Content::Object, Content::Object) if self.len() == other.len() => {
                for (name, a) in self.children() {
                    budget.charge_scan(other.scanned_len() + name.0.len())?;
                    match other.member(name) {
                        Some((_, b)) if a.equals(b, equality, budget)? => {}
                        _ => return Ok(false),
                    }
                }
                Ok(true)
            }
            (Content::Array | Content::Object, _) => Ok(false),
            (a, b) => Ok(a == b),
        }
    }
}

impl std::fmt::Debug for Json<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.text()))
    }
}

/// The result of [`Json::children`].
pub struct Children<'a>(Source<'a>);

enum Source<'a> {
    Text(Spans<'a>),
    Container(Entries<'a>),
    /// With the next position.
    Packed(&'a PackedArray, usize),
}

impl<'a> Iterator for Children<'a> {
    type Item = (Escaped<'a>, Json<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        match &mut self.0 {
            Source::Text(spans) => {
                let span = spans.next()?;
                let name = span.name(spans.text);
                Some((name, Json::from_text(&spans.text[span.value])))
            }
            Source::Container(entries) => entries.next(),
            Source::Packed(array, position) => {
                let number = array.get(*position)?;
                *position += 1;
                Some((Escaped::default(), Json(Stored::Number(number))))
            }
        }
    }
}
