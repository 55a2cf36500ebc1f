//! What a value type provides to be written and read.
//!
//! Values of any size are written and read incrementally. One head ([`Codec::begin_write`]) serves both ways of writing the
//! elements: in batches while the value does not change (SAVE, DUMP, MIGRATE), and from its walk while it does (BGSAVE).

use super::input::Input;
use super::limits::Limits;
use super::module::ModuleType;
use super::problem::Halt;
use super::write::{Dialect, Writer};

/// Bytes after which a batch of elements ends.
pub const BATCH_BYTES: usize = 64 * 1024;
/// Elements after which a batch ends.
pub const BATCH_ELEMENTS: usize = 512;

/// The RDB encoding of a value type: a supertrait of `keyspace::ValueType`.
///
/// A module type implements [`ModuleCodec`](super::module::ModuleCodec) instead.
pub trait Codec: Sized {
    /// The identity of a module type. All of these share one RDB type.
    const MODULE_TYPE: Option<ModuleType> = None;

    /// The position between two batches.
    type Cursor: Send + 'static;
    /// A partly read value.
    type Reader: Send + 'static;

    /// The RDB type under which the value is written.
    fn rdb_type(&self, dialect: Dialect) -> u8;

    /// Writes what precedes the elements, and returns the position of the first. A small value is written whole instead, and
    /// has no position.
    fn begin_write(&self, writer: &mut Writer) -> Option<Self::Cursor>;

    /// Writes the next batch of elements; true after the last. The value must not have changed since `begin_write`.
    fn write_batch(&self, writer: &mut Writer, cursor: &mut Self::Cursor) -> bool;

    /// Writes about `elements` elements as they were when the value's walk began; true after the last. A type without a walk
    /// keeps the default.
    fn write_walked(&mut self, _writer: &mut Writer, _elements: usize, _limits: &Limits) -> bool {
        true
    }

    /// The parts of a value with the RDB type `kind`, by which it can be skipped. `None` if another value type reads `kind`.
    fn outline(kind: u8) -> Option<&'static [Part]>;

    /// Reads what precedes the elements. `kind` has an outline.
    fn begin_read(kind: u8, input: &mut Input<'_>, limits: &Limits) -> Result<Self::Reader, Halt>;

    /// Reads one element, or returns the value if none is left. If bytes are missing, `reader` must stay as it was.
    fn read_element(
        reader: &mut Self::Reader,
        input: &mut Input<'_>,
        limits: &Limits,
    ) -> Result<Option<Self>, Halt>;
}

/// The parts of a value, or of something between keys.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    /// A string of any encoding.
    Text,
    /// This many numbers, encoded as lengths.
    Numbers(u8),
    /// This many bytes.
    Bytes(u64),
    /// A score as text.
    Score,
    /// A number, followed by these parts that many times.
    Each(&'static [Part]),
    /// The same with one part between the number and the repetitions.
    EachAfter(&'static Part, &'static [Part]),
    /// A number, followed by the part at that position.
    OneOf(&'static [Part]),
    /// The number of the database of the following keys.
    Database,
    /// The source of a function library.
    Library,
    /// The ID at the start of a module value: its type name and encoding version.
    ModuleId,
    /// The ID of a hash template, followed by a string for each of its fields.
    TemplateValues,
    /// A module's data up to their end.
    ModuleData,
}

/// Writes a batch from a hash table. `scan` writes one bucket, and returns the next cursor and the elements written.
pub(super) fn write_buckets(
    writer: &mut Writer,
    cursor: &mut u64,
    mut scan: impl FnMut(&mut Writer, u64) -> (u64, usize),
) -> bool {
    let (full, mut elements) = (writer.out.len() + BATCH_BYTES, 0);
    loop {
        let (next, written) = scan(writer, *cursor);
        (*cursor, elements) = (next, elements + written);
        if next == 0 || elements >= BATCH_ELEMENTS || writer.out.len() >= full {
            return next == 0;
        }
    }
}
