//! Writes and reads a probabilistic value incrementally.
//!
//! A type describes its encoding as numbered *parts* of bounded size ([`Layout`]). A part is a few fields, and may be followed by
//! the value's next array, which is transferred here in pieces.

use crate::{ARRAY_BYTES_MAX, Array, Position, Sketch, State, View};
use slotwise_foundation::codec::BATCH_BYTES;
use slotwise_foundation::codec::module::{
    ModuleCodec, ModuleInput, ModuleType, ModuleWriter, StringReader,
};
use slotwise_foundation::codec::problem::Halt;

/// What follows a part that has been written.
pub enum Written {
    /// The next part.
    Fields,
    /// The next array, and then the next part.
    Array,
    /// Nothing.
    End,
}

/// What follows a part that has been read.
pub enum Read<S> {
    /// The next part.
    Fields,
    /// This string, which becomes the next array, and then the next part.
    Array(StringReader),
    /// Nothing: the value is complete.
    End(Sketch<S>),
}

/// The encoding of a type.
pub trait Layout: State {
    /// Its name and version.
    const TYPE: ModuleType;

    /// What has been decoded, apart from the arrays.
    type Decoded: Send + 'static;

    /// Called on the live value before it, or the copy that a walk preserves, is written.
    fn before_write(&self) {}

    /// Writes a part.
    fn write_part(value: &View<'_, Self>, part: usize, writer: &mut ModuleWriter<'_>) -> Written;

    /// Reads the first fields.
    fn read_header(input: &mut ModuleInput<'_, '_>) -> Result<Self::Decoded, Halt>;

    /// Reads a part after them. It is called again if bytes are missing, so it changes its arguments only after its last read.
    fn read_part(
        decoded: &mut Self::Decoded,
        arrays: &mut Vec<Array>,
        part: usize,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Read<Self>, Halt>;

    /// See [`ModuleCodec::read_trailer`].
    fn read_trailer(_: &mut Sketch<Self>, _: &mut ModuleInput<'_, '_>) -> Result<(), Halt> {
        Ok(())
    }
}

/// A partly read value.
pub struct Reader<S: Layout> {
    decoded: S::Decoded,
    arrays: Vec<Array>,
    part: usize,
    /// The array that is being read.
    pending: Option<(StringReader, Vec<u8>)>,
}

/// Reads an integer that must fit its type.
pub(super) fn narrow<T: TryFrom<u64>>(input: &mut ModuleInput<'_, '_>) -> Result<T, Halt> {
    let narrowed = T::try_from(input.unsigned()?);
    narrowed.map_err(|_| input.invalid("an integer is out of range"))
}

/// Reads the start of an array that must have `len` bytes. `None` means that the parameters allow no array.
pub(super) fn begin_array<S>(
    input: &mut ModuleInput<'_, '_>,
    len: Option<u64>,
) -> Result<Read<S>, Halt> {
    let len = len.ok_or_else(|| input.invalid("invalid parameters"))?;
    let string = input.begin_string()?;
    if string.declared_len() as u64 != len {
        return Err(input.invalid("the length of an array does not match its parameters"));
    }
    if len > ARRAY_BYTES_MAX {
        return Err(input.invalid("an array has 2 GiB or more"));
    }
    Ok(Read::Array(string))
}

/// Ends a value. `None` means that its parts are inconsistent.
pub(super) fn end<S>(
    input: &ModuleInput<'_, '_>,
    value: Option<Sketch<S>>,
) -> Result<Read<S>, Halt> {
    let value = value.ok_or_else(|| input.invalid("inconsistent parameters or counters"))?;
    Ok(Read::End(value))
}

/// Writes the next piece of an array, and returns its length. Only an array of one piece can be compressed, because RDB puts the
/// compressed length first.
fn write_array_piece<S>(
    value: &View<'_, S>,
    at: &mut Position,
    writer: &mut ModuleWriter<'_>,
) -> usize {
    let len = value.array_len(at.array);
    let end = len.min(at.offset + BATCH_BYTES);
    let piece = value.bytes(at.array, at.offset..end);
    if len <= BATCH_BYTES {
        writer.string(&piece);
    } else {
        if at.offset == 0 {
            writer.begin_string(len);
        }
        writer.string_piece(&piece);
    }
    (at.array, at.offset) = match end == len {
        true => (at.array + 1, 0),
        false => (at.array, end),
    };
    piece.len()
}

/// Writes about [`BATCH_BYTES`]; true after the last field.
fn write_some<S: Layout>(
    value: &View<'_, S>,
    at: &mut Position,
    writer: &mut ModuleWriter<'_>,
) -> bool {
    // Arrays count with their uncompressed size: zeros shrink to almost nothing, but still take time.
    let mut written = 0;
    while written < BATCH_BYTES {
        if at.offset > 0 {
            written += write_array_piece(value, at, writer);
            continue;
        }
        let before = writer.buffered();
        let next = S::write_part(value, at.part, writer);
        written += writer.buffered() - before;
        at.part += 1;
        match next {
            Written::Fields => {}
            Written::Array => written += write_array_piece(value, at, writer),
            Written::End => return true,
        }
    }
    false
}

impl<S: Layout> ModuleCodec for Sketch<S> {
    const TYPE: ModuleType = S::TYPE;

    type Cursor = Position;
    type Reader = Reader<S>;

    fn begin_write(&self, _: &mut ModuleWriter<'_>) -> Option<Position> {
        self.state().before_write();
        Some(Position::default())
    }

    fn write_batch(&self, writer: &mut ModuleWriter<'_>, at: &mut Position) -> bool {
        write_some(&self.view(), at, writer)
    }

    fn write_walked(&mut self, writer: &mut ModuleWriter<'_>, _: usize) -> bool {
        self.advance_walk(|value, at| write_some(&value, at, writer))
    }

    fn begin_read(_: u16, input: &mut ModuleInput<'_, '_>) -> Result<Reader<S>, Halt> {
        Ok(Reader {
            decoded: S::read_header(input)?,
            arrays: Vec::new(),
            part: 0,
            pending: None,
        })
    }

    fn read_trailer(&mut self, input: &mut ModuleInput<'_, '_>) -> Result<(), Halt> {
        S::read_trailer(self, input)
    }

    fn read_element(
        reader: &mut Reader<S>,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Option<Self>, Halt> {
        if let Some((string, bytes)) = &mut reader.pending {
            if input.string_piece_into(string, bytes)? {
                reader.arrays.push(std::mem::take(bytes).into());
                reader.pending = None;
            }
            return Ok(None);
        }
        match S::read_part(&mut reader.decoded, &mut reader.arrays, reader.part, input)? {
            Read::Fields => {}
            Read::Array(string) => reader.pending = Some((string, Vec::new())),
            Read::End(value) => return Ok(Some(value)),
        }
        reader.part += 1;
        Ok(None)
    }
}
