//! Reads and writes values of any type: strings here, the others through their [`Codec`].
//!
//! [`Building`] decodes a value of any size while its bytes arrive. An element is read completely or not at all: if bytes are
//! missing, the input goes back to the beginning of the element, and the next call reads it again.

use super::code::{self, value_type};
use super::input::{Input, Text};
use super::problem::{Halt, Problem, What};
use super::write::Writer;
use crate::keyspace::{Value, ValueType, for_each_type, with_type};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::codec::module::{ModuleId, skip_field, skip_trailer};
use slotwise_foundation::codec::template::{TemplateReader, Templates};
use slotwise_foundation::codec::{Codec, Limits, Part};
use slotwise_foundation::structures::entry::{self, NewValue, Payload};

/// A value read.
#[derive(Debug)]
pub enum Content {
    /// A string that is a canonical integer.
    Int(i64),
    /// Any other string.
    Bytes(Vec<u8>),
    /// A value of another type.
    Value(Box<Value>),
    /// A structure without elements: no key may hold it.
    Empty,
    /// An undecoded value, which the receiver decodes.
    Raw(Raw),
}

/// An undecoded value from a file.
#[derive(Clone, Debug)]
pub struct Raw {
    kind: u8,
    bytes: Vec<u8>,
    /// Its offset in the file.
    offset: u64,
}

impl Raw {
    /// Takes a whole value undecoded from the input, if it has at most `bytes_max` bytes and its length can be found without
    /// decoding it. Asks for more bytes while that is still possible.
    pub(super) fn cut(
        kind: u8,
        input: &mut Input<'_>,
        bytes_max: usize,
    ) -> Result<Option<Raw>, Halt> {
        let (at, offset, at_hand) = (input.at, input.offset(), input.left());
        match skip(kind, input) {
            Ok(()) if input.at - at <= bytes_max => {
                let bytes = input.since(at).to_vec();
                return Ok(Some(Raw {
                    kind,
                    bytes,
                    offset,
                }));
            }
            Err(Halt::More(more)) if at_hand < bytes_max => return Err(Halt::More(more)),
            // An error shows again when the value is decoded.
            _ => {}
        }
        input.at = at;
        Ok(None)
    }

    /// Its length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether it is empty, which no value is.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Decodes the value.
    pub fn decode(&self, limits: &Limits) -> Result<Content, Problem> {
        let mut input = Input::new(&self.bytes, self.offset, true);
        let decoded = Building::begin(self.kind, &mut input, limits)
            .and_then(|mut building| building.go_on(&mut input, limits));
        decoded.map_err(|halt| match halt {
            Halt::Bad(problem) => problem,
            Halt::More(_) => Problem {
                offset: self.offset,
                what: What::Truncated,
            },
        })
    }
}

/// The parts of a value with this RDB type, if the type is known.
pub(super) fn outline_of(kind: u8) -> Option<&'static [Part]> {
    match kind {
        value_type::STRING => return Some(&[Part::Text]),
        value_type::MODULE_2 => return Some(&[Part::ModuleId, Part::ModuleData]),
        _ => {}
    }
    for_each_type!(T => if let Some(parts) = T::outline(kind) {
        return Some(parts);
    });
    None
}

/// Whether a value type reads module values with this ID.
pub(super) fn is_built_in(id: ModuleId) -> bool {
    for_each_type!(T => if reads_module::<T>(id) {
        return true;
    });
    false
}

fn reads_module<T: Codec>(id: ModuleId) -> bool {
    T::MODULE_TYPE.is_some_and(|module_type| module_type.reads(id))
}

/// Skips a value that is one piece or one run of elements. Fails for others, such as streams, and for empty values: these are
/// decoded where they are read.
fn skip(kind: u8, input: &mut Input<'_>) -> Result<(), Halt> {
    match outline_of(kind) {
        Some(parts) if skip_parts(parts, input)? => match kind {
            value_type::MODULE_2 => skip_trailer(input),
            _ => Ok(()),
        },
        _ => Err(input.bad(What::Type(kind))),
    }
}

/// False if the parts are not of the shape that `skip` accepts.
fn skip_parts(parts: &[Part], input: &mut Input<'_>) -> Result<bool, Halt> {
    for (index, part) in parts.iter().enumerate() {
        match *part {
            Part::Text => input.skip_string()?,
            Part::Numbers(count) => (0..count).try_for_each(|_| input.length().map(drop))?,
            Part::Bytes(count) => drop(input.take(count as usize)?),
            Part::Score => drop(input.text_score()?),
            Part::Each(element) if index + 1 == parts.len() => {
                let count = input.length()?;
                for _ in 0..count {
                    if !skip_parts(element, input)? {
                        return Ok(false);
                    }
                }
                return Ok(count > 0);
            }
            Part::ModuleId if is_built_in(ModuleId(input.length()?)) => {}
            Part::ModuleData => while !skip_field(input)? {},
            Part::Each(_)
            | Part::EachAfter(..)
            | Part::OneOf(_)
            | Part::Database
            | Part::Library
            | Part::TemplateValues
            | Part::ModuleId => return Ok(false),
        }
    }
    Ok(true)
}

impl Content {
    fn of_string(text: Text<'_>) -> Content {
        match text {
            Text::Int(value) => Content::Int(value),
            Text::Bytes(bytes) => match parse_i64(&bytes) {
                Some(value) if bytes.len() <= 20 => Content::Int(value),
                _ => Content::Bytes(bytes.into_owned()),
            },
        }
    }

    fn of(value: impl ValueType) -> Content {
        if value.is_empty() {
            Content::Empty
        } else {
            Content::Value(Box::new(value.into_value()))
        }
    }

    /// The value for a new entry.
    ///
    /// # Panics
    /// If it is empty or raw.
    pub fn into_new(self) -> NewValue<'static, Value> {
        match self {
            Content::Int(value) => NewValue::Int(value),
            Content::Bytes(bytes) => NewValue::Long(entry::Text::new(bytes)),
            Content::Value(value) => NewValue::Boxed(value),
            Content::Empty => panic!("an empty structure is no value"),
            Content::Raw(_) => panic!("a raw value is decoded first"),
        }
    }

    /// Length of an undecoded value.
    pub fn raw_len(&self) -> usize {
        match self {
            Content::Raw(raw) => raw.len(),
            Content::Bytes(bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// The same, with a short string by reference, so that it is stored beside its key.
    ///
    /// # Panics
    /// If it is empty.
    pub fn with_new<R>(self, put: impl FnOnce(NewValue<'_, Value>) -> R) -> R {
        match self {
            Content::Bytes(bytes)
                if bytes.len() <= slotwise_foundation::structures::entry::INLINE_MAX =>
            {
                put(NewValue::Bytes(&bytes))
            }
            other => put(other.into_new()),
        }
    }
}

/// A partly read value.
pub(super) enum Building {
    /// A string, of which nothing is kept until all of it has arrived.
    String,
    /// Continues to read a value of another type.
    Value(Box<dyn FnMut(&mut Input<'_>, &Limits) -> Result<Content, Halt> + Send>),
}

impl Building {
    /// Begins a value of this type.
    pub fn begin(kind: u8, input: &mut Input<'_>, limits: &Limits) -> Result<Building, Halt> {
        Building::begin_in_file(kind, input, &Templates::new(), limits)
    }

    /// The same for a value that may refer to the hash templates of its file.
    pub fn begin_in_file(
        kind: u8,
        input: &mut Input<'_>,
        templates: &Templates,
        limits: &Limits,
    ) -> Result<Building, Halt> {
        if kind == value_type::STRING {
            return Ok(Building::String);
        }
        for_each_type!(T => if T::outline(kind).is_some() {
            return Building::begin_as::<T>(kind, input, limits);
        });
        if kind == value_type::MODULE_2 {
            let at = input.at;
            let id = ModuleId(input.length()?);
            input.at = at; // the codec reads the version
            for_each_type!(T => if reads_module::<T>(id) {
                return Building::begin_as::<T>(kind, input, limits);
            });
            return Err(input.bad(id.unsupported()));
        }
        if let Some(reader) = TemplateReader::begin(kind, input, templates, limits)? {
            return Ok(Building::by_elements(reader, TemplateReader::read_value));
        }
        let what = code::foreign_name(kind).map_or(What::Type(kind & 0x7f), What::Foreign);
        Err(input.bad(what))
    }

    fn begin_as<T: ValueType>(
        kind: u8,
        input: &mut Input<'_>,
        limits: &Limits,
    ) -> Result<Building, Halt> {
        Ok(Building::by_elements(
            T::begin_read(kind, input, limits)?,
            T::read_element,
        ))
    }

    fn by_elements<R: Send + 'static, T: ValueType>(
        mut reader: R,
        read_element: impl Fn(&mut R, &mut Input<'_>, &Limits) -> Result<Option<T>, Halt>
        + Send
        + 'static,
    ) -> Building {
        Building::Value(Box::new(move |input, limits| {
            loop {
                let read = or_rewind(input, |input| read_element(&mut reader, input, limits));
                if let Some(value) = read? {
                    return Ok(Content::of(value));
                }
            }
        }))
    }

    /// Continues with the bytes that are there; returns the value when it is complete.
    pub fn go_on(&mut self, input: &mut Input<'_>, limits: &Limits) -> Result<Content, Halt> {
        match self {
            Building::String => or_rewind(input, Input::string).map(Content::of_string),
            Building::Value(read) => read(input, limits),
        }
    }
}

/// Runs `read`. If bytes are missing, the input goes back to where it was.
#[inline]
fn or_rewind<'a, T>(
    input: &mut Input<'a>,
    read: impl FnOnce(&mut Input<'a>) -> Result<T, Halt>,
) -> Result<T, Halt> {
    let before = (input.at, input.expansion);
    let result = read(input);
    if let Err(Halt::More(_)) = result {
        (input.at, input.expansion) = before;
    }
    result
}

/// Writes values of any type. It extends the foundation's [`Writer`], which does not know the `Value` enum.
pub trait WriteValue {
    /// The type under which this writer writes a value.
    fn own_type_of(&self, payload: &Payload<'_, Value>) -> u8;

    /// Writes a value in one call. After each batch of elements `spill` may empty the buffer.
    fn value(&mut self, payload: &Payload<'_, Value>, spill: impl FnMut(&mut Vec<u8>));

    /// Writes what precedes the elements of a value whose walk is about to begin.
    fn begin_walked(&mut self, value: &Value);

    /// Continues the walk of a value by about `elements` elements, and writes them. True when it is complete.
    fn walked(&mut self, value: &mut Value, elements: usize, limits: &Limits) -> bool;
}

impl WriteValue for Writer {
    fn own_type_of(&self, payload: &Payload<'_, Value>) -> u8 {
        match *payload {
            Payload::Int(_) | Payload::Bytes(_) => value_type::STRING,
            Payload::Boxed(value) => with_type!(value, T, it => T::rdb_type(it, self.dialect)),
        }
    }

    fn value(&mut self, payload: &Payload<'_, Value>, mut spill: impl FnMut(&mut Vec<u8>)) {
        match *payload {
            Payload::Int(value) => self.integer(value),
            Payload::Bytes(bytes) => self.string(bytes),
            Payload::Boxed(value) => with_type!(value, T, it => {
                if let Some(mut cursor) = T::begin_write(it, self) {
                    while !T::write_batch(it, self, &mut cursor) {
                        spill(&mut self.out);
                    }
                }
            }),
        }
        spill(&mut self.out);
    }

    fn begin_walked(&mut self, value: &Value) {
        let has_elements = with_type!(value, T, it => T::begin_write(it, self).is_some());
        debug_assert!(has_elements, "a small value has no walk");
    }

    fn walked(&mut self, value: &mut Value, elements: usize, limits: &Limits) -> bool {
        with_type!(value, T, it => T::write_walked(it, self, elements, limits))
    }
}
