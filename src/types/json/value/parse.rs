//! Converts JSON to canonical text with serde_json, in one pass and without building a tree.
//!
//! Redis uses the same parser, so it accepts the same texts and its error messages are the same.

use std::fmt;

use hashbrown::HashMap;
use serde_core::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use smallvec::SmallVec;

use super::error::JsonError;
use super::number::{Number, Precision};
use super::plain;
use super::text::{self, Spans};
use super::view::Json;
use slotwise_foundation::base::hash::hash;

/// Containers nested in a document: Redis's limit, and serde_json's.
pub const DEPTH_MAX: usize = 127;

/// The longest canonical text of a document: the longest string that a snapshot can hold.
pub const BYTES_MAX: usize = i32::MAX as usize;

/// The names of objects with more members are sorted to find duplicates.
const PAIRWISE_NAMES_MAX: usize = 16;

/// A valid value in canonical text.
#[derive(Clone, Debug)]
pub struct Parsed {
    pub(super) text: Vec<u8>,
    /// An upper bound of the nested containers; 0 for a scalar.
    pub(super) depth: usize,
}

impl Parsed {
    /// Parses one value. Of duplicate names, the first gives the position and the last the value.
    pub fn new(source: &str) -> Result<Parsed, JsonError> {
        Parsed::with_precision(source, None)
    }

    /// The same, but rounds the numbers with which arrays start to a floating-point type.
    pub fn with_precision(source: &str, precision: Option<Precision>) -> Result<Parsed, JsonError> {
        let mut text = Vec::with_capacity(source.len());
        let depth = canonicalize(source, precision, &mut text)?;
        match text.len() <= BYTES_MAX {
            true => Ok(Parsed { text, depth }),
            false => Err(JsonError::TooLarge),
        }
    }

    /// The value.
    pub fn value(&self) -> Json<'_> {
        Json::from_text(&self.text)
    }
}

/// Appends the canonical text of a value, and returns its depth.
#[inline]
pub(super) fn canonicalize(
    source: &str,
    precision: Option<Precision>,
    out: &mut Vec<u8>,
) -> Result<usize, JsonError> {
    let start = out.len();
    if let Some(depth) = plain::copy(source, precision, out) {
        return Ok(depth);
    }
    out.truncate(start);
    convert(source, precision, out)
}

/// The same without the shortcut.
pub(super) fn convert(
    source: &str,
    precision: Option<Precision>,
    out: &mut Vec<u8>,
) -> Result<usize, JsonError> {
    let mut parser = serde_json::Deserializer::from_str(source);
    let mut writer = Canonicalizer {
        out,
        precision,
        names: SmallVec::new(),
    };
    let depth = writer.deserialize(&mut parser);
    depth
        .and_then(|depth| parser.end().map(|()| depth))
        .map_err(|error| JsonError::Syntax(error.to_string().into()))
}

/// Writes what the parser finds. Each visit returns the depth of its value.
struct Canonicalizer<'o> {
    out: &'o mut Vec<u8>,
    precision: Option<Precision>,
    /// The hashes of the names of all open objects.
    names: SmallVec<u64, 64>,
}

impl Canonicalizer<'_> {
    /// Ends a container, each of whose children is followed by a comma.
    #[inline]
    fn close(&mut self, bracket: u8) {
        match self.out.last_mut() {
            Some(last @ b',') => *last = bracket,
            _ => self.out.push(bracket),
        }
    }

    /// Rounds the value at `start`, which is the last one; false if it is not a number.
    fn round<E: de::Error>(&mut self, start: usize, precision: Precision) -> Result<bool, E> {
        let Some(number) = Number::read(&self.out[start..]) else {
            return Ok(false);
        };
        let rounded = precision.shorten(number.to_f64()).ok_or_else(|| {
            E::custom(format_args!("value out of range for {}", precision.name()))
        })?;
        self.out.truncate(start);
        Number::Float(rounded).write(self.out);
        Ok(true)
    }

    /// Rewrites the object at `start`, which is the last value, with each name once.
    #[cold]
    fn remove_duplicates(&mut self, start: usize) {
        let object = self.out.split_off(start);
        let mut members: Vec<&[u8]> = Vec::new();
        let mut positions = HashMap::new();
        for span in Spans::of(&object, 0) {
            let member = &object[span.start..span.value.end];
            let position = *positions
                .entry(span.name(&object).0)
                .or_insert(members.len());
            match members.get_mut(position) {
                Some(earlier) => *earlier = member,
                None => members.push(member),
            }
        }
        self.out.push(b'{');
        for member in members {
            self.out.extend_from_slice(member);
            self.out.push(b',');
        }
        self.close(b'}');
    }
}

pub(super) fn has_duplicates(hashes: &mut [u64]) -> bool {
    if hashes.len() <= PAIRWISE_NAMES_MAX {
        return (1..hashes.len()).any(|at| hashes[..at].contains(&hashes[at]));
    }
    hashes.sort_unstable();
    hashes.windows(2).any(|pair| pair[0] == pair[1])
}

impl<'de> DeserializeSeed<'de> for &mut Canonicalizer<'_> {
    type Value = usize;

    #[inline]
    fn deserialize<D: de::Deserializer<'de>>(self, parser: D) -> Result<usize, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Canonicalizer<'_> {
    type Value = usize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    #[inline]
    fn visit_unit<E>(self) -> Result<usize, E> {
        self.out.extend_from_slice(b"null");
        Ok(0)
    }

    #[inline]
    fn visit_bool<E>(self, value: bool) -> Result<usize, E> {
        match value {
            true => self.out.extend_from_slice(b"true"),
            false => self.out.extend_from_slice(b"false"),
        }
        Ok(0)
    }

    #[inline]
    fn visit_i64<E>(self, value: i64) -> Result<usize, E> {
        Number::Int(value).write(self.out);
        Ok(0)
    }

    #[inline]
    fn visit_u64<E>(self, value: u64) -> Result<usize, E> {
        Number::from(value).write(self.out);
        Ok(0)
    }

    #[inline]
    fn visit_f64<E>(self, value: f64) -> Result<usize, E> {
        Number::Float(value).write(self.out);
        Ok(0)
    }

    #[inline]
    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<usize, E> {
        write_unescaped(value, self.out);
        Ok(0)
    }

    fn visit_str<E>(self, value: &str) -> Result<usize, E> {
        text::write_string(value.as_bytes(), self.out);
        Ok(0)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<usize, A::Error> {
        let (mut depth, mut precision) = (0, self.precision);
        self.out.push(b'[');
        loop {
            let start = self.out.len();
            let Some(element_depth) = elements.next_element_seed(&mut *self)? else {
                break;
            };
            if let Some(to) = precision
                && !self.round(start, to)?
            {
                precision = None;
            }
            depth = depth.max(element_depth);
            self.out.push(b',');
        }
        self.close(b']');
        Ok(depth + 1)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<usize, A::Error> {
        let (start, first_name, mut depth) = (self.out.len(), self.names.len(), 0);
        self.out.push(b'{');
        while let Some(name_hash) = members.next_key_seed(NameWriter(self.out))? {
            self.names.push(name_hash);
            self.out.push(b':');
            depth = depth.max(members.next_value_seed(&mut *self)?);
            self.out.push(b',');
        }
        self.close(b'}');
        if has_duplicates(&mut self.names[first_name..]) {
            self.remove_duplicates(start);
        }
        self.names.truncate(first_name);
        Ok(depth + 1)
    }
}

/// The parser borrows a string from its input only if it has no escapes, and then it needs none.
#[inline]
fn write_unescaped(string: &str, out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend_from_slice(string.as_bytes());
    out.push(b'"');
}

/// Writes a member's name, and returns its hash.
struct NameWriter<'o>(&'o mut Vec<u8>);

impl<'de> DeserializeSeed<'de> for NameWriter<'_> {
    type Value = u64;

    #[inline]
    fn deserialize<D: de::Deserializer<'de>>(self, parser: D) -> Result<u64, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for NameWriter<'_> {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    #[inline]
    fn visit_borrowed_str<E>(self, name: &'de str) -> Result<u64, E> {
        write_unescaped(name, self.0);
        Ok(hash(name.as_bytes()))
    }

    fn visit_str<E>(self, name: &str) -> Result<u64, E> {
        text::write_string(name.as_bytes(), self.0);
        Ok(hash(name.as_bytes()))
    }
}
