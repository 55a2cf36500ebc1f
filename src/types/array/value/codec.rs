//! Arrays in RDB: type 28, since version 14.
//!
//! ```text
//!   count | 0, or 1 and the last inserted index | count times: index, tag, value
//! ```
//!
//! All numbers are RDB lengths. A value is a string, or eight little-endian bytes.

use crate::{Array, Content, Element, INDEX_MAX, INLINE_MAX, Span, with_point};
use slotwise_foundation::base::grisu::format_f64_grisu;
use slotwise_foundation::base::number::format_f64;
use slotwise_foundation::codec::Part::{self, Bytes, EachAfter, Numbers, OneOf, Text};
use slotwise_foundation::codec::code::value_type::ARRAY;
use slotwise_foundation::codec::input::Input;
use slotwise_foundation::codec::problem::{Halt, What};
use slotwise_foundation::codec::write::{Dialect, Writer};
use slotwise_foundation::codec::{BATCH_BYTES, Codec, Limits};
use slotwise_foundation::structures::listpack::TextBuffer;

const TAG_STRING: u64 = 0;
const TAG_INTEGER: u64 = 1;
const TAG_FLOAT: u64 = 2;
const TAG_SHORT_STRING: u64 = 3;

/// A partly read array.
pub struct Reader {
    left: u64,
    array: Array,
}

impl Codec for Array {
    /// The indexes that have not been written.
    type Cursor = Span;
    type Reader = Reader;

    fn rdb_type(&self, _: Dialect) -> u8 {
        ARRAY
    }

    fn begin_write(&self, writer: &mut Writer) -> Option<Span> {
        writer.count(self.count());
        let last_inserted = self.next_index().checked_sub(1);
        writer.length(last_inserted.is_some().into());
        if let Some(index) = last_inserted {
            writer.length(index);
        }
        Some(Span::ALL)
    }

    fn write_batch(&self, writer: &mut Writer, span: &mut Span) -> bool {
        self.visit(*span, batch(writer))
            .map(|rest| *span = rest)
            .is_none()
    }

    fn write_walked(&mut self, writer: &mut Writer, elements: usize, _: &Limits) -> bool {
        self.walk_step(elements, batch(writer))
    }

    fn outline(kind: u8) -> Option<&'static [Part]> {
        const POSITION: Part = OneOf(&[Numbers(0), Numbers(1)]);
        const VALUE: Part = OneOf(&[Text, Bytes(8), Bytes(8), Text]);
        (kind == ARRAY).then_some(&[EachAfter(&POSITION, &[Numbers(1), VALUE])])
    }

    fn begin_read(_: u8, input: &mut Input<'_>, _: &Limits) -> Result<Reader, Halt> {
        let (left, mut array) = (input.length()?, Array::default());
        match input.length()? {
            0 => {}
            1 => array.seek(read_index(input)? + 1),
            tag => return Err(input.bad(What::Tag(tag))),
        }
        Ok(Reader { left, array })
    }

    fn read_element(
        Reader { left, array }: &mut Reader,
        input: &mut Input<'_>,
        _: &Limits,
    ) -> Result<Option<Array>, Halt> {
        if *left == 0 {
            return Ok(Some(std::mem::take(array)));
        }
        let index = read_index(input)?;
        let element = match input.length()? {
            TAG_INTEGER => Element::from_integer(input.i64_le()?),
            TAG_FLOAT => Element::new(&with_point(format_f64_grisu(input.f64_le()?))),
            tag @ (TAG_STRING | TAG_SHORT_STRING) => {
                match input.string()?.bytes(&mut TextBuffer::new()) {
                    text if tag == TAG_STRING || text.len() <= INLINE_MAX => Element::new(text),
                    _ => return Err(input.bad(What::TooLong)),
                }
            }
            tag => return Err(input.bad(What::Tag(tag))),
        };
        array.set(index, element);
        *left -= 1;
        Ok(None)
    }
}

fn read_index(input: &mut Input<'_>) -> Result<u64, Halt> {
    match input.length()? {
        index @ ..=INDEX_MAX => Ok(index),
        _ => Err(input.bad(What::TooLong)),
    }
}

/// A function that writes an element, and returns whether the batch has room for another.
fn batch(writer: &mut Writer) -> impl FnMut(u64, &Element) -> bool {
    /// An estimate of an element's bytes beside its string.
    const OVERHEAD: usize = 16;
    let mut bytes = 0;
    move |index, element| {
        writer.length(index);
        match element.content() {
            Content::Integer(value) => {
                writer.length(TAG_INTEGER);
                writer.out.extend_from_slice(&value.to_le_bytes());
            }
            Content::Float(value) if *format_f64_grisu(value) == *format_f64(value) => {
                writer.length(TAG_FLOAT);
                writer.out.extend_from_slice(&value.to_le_bytes());
            }
            _ => element.with_text(|text| {
                writer.length(if text.len() <= INLINE_MAX {
                    TAG_SHORT_STRING
                } else {
                    TAG_STRING
                });
                writer.string(text);
                bytes += text.len();
            }),
        }
        bytes += OVERHEAD;
        bytes < BATCH_BYTES
    }
}
