//! The RDB encoding of the types of Redis modules. They share one RDB type, and are told apart by an ID.
//!
//! ```text
//!   value = id(length) field* END
//!   id    = nine characters of 6 bits, the first highest; then 10 bits of encoding version
//!   field = UNSIGNED length | SIGNED length | FLOAT f32 LE | DOUBLE f64 LE | STRING string
//! ```
//!
//! A type implements [`ModuleCodec`], which deals only with fields. Its [`Codec`] follows from that.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use super::code::module_tag as tag;
use super::code::opcode::MODULE_AUX;
use super::code::value_type::MODULE_2;
use super::input::Input;
use super::limits::Limits;
use super::problem::{Halt, Problem, What};
pub use super::string_reader::StringReader;
use super::value::{Codec, Part};
use super::write::{Dialect, Writer};
use crate::base::module::Module;

const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const NAME_LEN: usize = 9;
const VERSION_BITS: u32 = 10;
/// The opcode and name of the AUX field that may follow a value. Only t-digests have one.
const TRAILER: &[u8] = b"\xfa\x12slotwise-tdigest-1";

/// The identity of a module type.
#[derive(Clone, Copy, Debug)]
pub struct ModuleType {
    /// The module that defines it.
    pub module: Module,
    /// The name in files, which TYPE also returns.
    pub name: &'static str,
    /// The ID with version 0.
    id: u64,
    /// The first and last encoding version that can be read.
    versions: (u16, u16),
}

impl ModuleType {
    /// A type whose encoding `versions` can be read. An invalid name does not compile.
    pub const fn new(module: Module, name: &'static str, versions: RangeInclusive<u16>) -> Self {
        assert!(name.len() == NAME_LEN && *versions.end() < 1 << VERSION_BITS);
        let (mut id, mut at) = (0, 0);
        while at < NAME_LEN {
            let mut digit = 0;
            while ALPHABET[digit] != name.as_bytes()[at] {
                digit += 1;
            }
            (id, at) = (id << 6 | digit as u64, at + 1);
        }
        ModuleType {
            module,
            name,
            id: id << VERSION_BITS,
            versions: (*versions.start(), *versions.end()),
        }
    }

    /// Whether a value with this ID has this type, in a version that can be read.
    pub fn reads(&self, id: ModuleId) -> bool {
        id.0 >> VERSION_BITS == self.id >> VERSION_BITS && self.reads_version(id.version())
    }

    /// Whether this encoding version can be read.
    pub fn reads_version(&self, version: u16) -> bool {
        (self.versions.0..=self.versions.1).contains(&version)
    }
}

/// The type name and encoding version of a value or of auxiliary data, as stored.
#[derive(Clone, Copy, Debug)]
pub struct ModuleId(pub u64);

impl ModuleId {
    /// The type name.
    pub fn name(self) -> String {
        let letter = |at| char::from(ALPHABET[(self.0 >> (58 - 6 * at) & 0x3f) as usize]);
        (0..NAME_LEN).map(letter).collect()
    }

    /// The encoding version.
    pub fn version(self) -> u16 {
        (self.0 & ((1 << VERSION_BITS) - 1)) as u16
    }

    /// The error for a value that no built-in type reads.
    pub fn unsupported(self) -> What {
        What::Module(self.name(), self.version())
    }
}

/// The fields of a module type. The methods correspond to those of [`Codec`]; the ID and the end tag are added for them.
pub trait ModuleCodec: Sized + Send + 'static {
    /// The name and the versions by which a stored value selects this codec.
    const TYPE: ModuleType;

    /// The position between two batches.
    type Cursor: Send + 'static;
    /// A partly read value.
    type Reader: Send + 'static;

    /// The encoding version in which this value is written: by default the newest.
    fn version(&self) -> u16 {
        Self::TYPE.versions.1
    }

    /// Writes the first fields, and returns the position of the rest. A value without a `ValueType::address` may be written
    /// whole instead, and then has no position.
    fn begin_write(&self, writer: &mut ModuleWriter<'_>) -> Option<Self::Cursor>;

    /// Writes about [`BATCH_BYTES`](super::BATCH_BYTES) more; true after the last field. The value has not changed since
    /// `begin_write`.
    fn write_batch(&self, writer: &mut ModuleWriter<'_>, cursor: &mut Self::Cursor) -> bool;

    /// Continues after `begin_write` with the value as it was at `ValueType::begin_walk`; true after the last field. An element
    /// is worth about 1 KB, and `elements` may be `usize::MAX`. A type without a walk keeps the default.
    fn write_walked(&mut self, _writer: &mut ModuleWriter<'_>, _elements: usize) -> bool {
        true
    }

    /// Reads the first fields. If bytes are missing, it is called again from the start.
    fn begin_read(version: u16, input: &mut ModuleInput<'_, '_>) -> Result<Self::Reader, Halt>;

    /// Reads some more fields, and returns the value after the last. If bytes are missing, the input is rewound to the start of
    /// this call, so `reader` must only change after the call's last read.
    fn read_element(
        reader: &mut Self::Reader,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Option<Self>, Halt>;

    /// Reads what [`ModuleWriter::trailer`] may have put after the value.
    fn read_trailer(&mut self, _input: &mut ModuleInput<'_, '_>) -> Result<(), Halt> {
        Ok(())
    }
}

/// Writes fields.
pub struct ModuleWriter<'a>(&'a mut Writer);

impl ModuleWriter<'_> {
    /// An integer. Signed ones are written in two's complement.
    pub fn unsigned(&mut self, value: u64) {
        self.0.length(tag::UNSIGNED);
        self.0.length(value);
    }

    /// A double.
    pub fn double(&mut self, value: f64) {
        self.0.length(tag::DOUBLE);
        self.0.out.extend_from_slice(&value.to_le_bytes());
    }

    /// A whole string, compressed if that is configured.
    pub fn string(&mut self, bytes: &[u8]) {
        self.0.length(tag::STRING);
        self.0.string(bytes);
    }

    /// Begins an uncompressed string. Exactly `len` bytes must follow through [`ModuleWriter::string_piece`], in this or later batches.
    pub fn begin_string(&mut self, len: usize) {
        self.0.length(tag::STRING);
        self.0.count(len);
    }

    /// The next bytes of the string that was begun.
    pub fn string_piece(&mut self, bytes: &[u8]) {
        self.0.out.extend_from_slice(bytes);
    }

    /// In a snapshot, lets an AUX field follow the value, which other servers ignore.
    /// This must be the last write of the value.
    pub fn trailer(&mut self, content: impl Iterator<Item = u8>) {
        if let Some(trailer) = &mut self.0.trailer {
            let content = Vec::from_iter(content);
            let mut length = Writer::new(false);
            length.count(content.len());
            *trailer = [TRAILER, &length.out, &content].concat();
        }
    }

    /// The size of the output buffer. Its growth tells when a batch is full.
    pub fn buffered(&self) -> usize {
        let deferred = self.0.put_off.iter().map(|(_, string)| string.len());
        self.0.out.len() + deferred.sum::<usize>()
    }
}

/// Reads fields. A field of another kind than the one asked for is an error.
pub struct ModuleInput<'i, 'a>(&'i mut Input<'a>);

impl<'a> ModuleInput<'_, 'a> {
    /// An integer.
    pub fn unsigned(&mut self) -> Result<u64, Halt> {
        self.expect(tag::UNSIGNED, "expected an integer")?;
        self.0.length()
    }

    /// An integer that only some encoding versions have.
    pub fn unsigned_if(&mut self, is_present: bool) -> Result<Option<u64>, Halt> {
        is_present.then(|| self.unsigned()).transpose()
    }

    /// A double, which may be NaN or infinite.
    pub fn double(&mut self) -> Result<f64, Halt> {
        self.expect(tag::DOUBLE, "expected a double")?;
        self.0.f64_le()
    }

    /// A whole string. For one that may be long, use [`ModuleInput::begin_string`].
    pub fn string(&mut self) -> Result<Cow<'a, [u8]>, Halt> {
        self.expect(tag::STRING, "expected a string")?;
        self.0.blob()
    }

    /// The header of a string whose bytes are then read incrementally.
    pub fn begin_string(&mut self) -> Result<StringReader, Halt> {
        self.expect(tag::STRING, "expected a string")?;
        StringReader::begin(self.0)
    }

    /// Passes the next piece of a string to `sink`; true after the last. It advances `string`, so it must be the only read of
    /// its `read_element` call.
    pub fn string_piece(
        &mut self,
        string: &mut StringReader,
        sink: impl FnOnce(&[u8]),
    ) -> Result<bool, Halt> {
        string.read(self.0, sink)
    }

    /// Like [`ModuleInput::string_piece`], but appends to `bytes`, which starts empty. Its capacity grows with the bytes that
    /// have arrived, and ends at exactly the string's length.
    pub fn string_piece_into(
        &mut self,
        string: &mut StringReader,
        bytes: &mut Vec<u8>,
    ) -> Result<bool, Halt> {
        let total = string.declared_len();
        string.read(self.0, |piece| {
            let needed = bytes.len() + piece.len();
            if needed > bytes.capacity() {
                bytes.reserve_exact(needed.saturating_mul(4).min(total) - bytes.len());
            }
            bytes.extend_from_slice(piece);
        })
    }

    /// The content of the trailer, if one comes next.
    pub fn trailer(&mut self) -> Result<Option<Cow<'a, [u8]>>, Halt> {
        self.0.accept(TRAILER)?.then(|| self.0.blob()).transpose()
    }

    /// The error for a field with an invalid value.
    pub fn invalid(&self, reason: &'static str) -> Halt {
        self.0.bad(What::ModuleField(reason))
    }

    fn expect(&mut self, tag: u64, reason: &'static str) -> Result<(), Halt> {
        let at = self.0.at;
        match self.0.length()? == tag {
            true => Ok(()),
            false => Err(self.0.bad_at(at, What::ModuleField(reason))),
        }
    }
}

/// The label of auxiliary data by which a module decides how to read it.
#[derive(Clone, Copy)]
pub enum AuxPhase {
    /// The data precedes the keys.
    BeforeKeys = 1,
    /// The data follows the keys.
    AfterKeys = 2,
}

/// Writes auxiliary data.
pub fn write_aux(
    writer: &mut Writer,
    kind: ModuleType,
    version: u16,
    phase: AuxPhase,
    fields: impl FnOnce(&mut ModuleWriter<'_>),
) {
    writer.out.push(MODULE_AUX);
    writer.length(kind.id | u64::from(version));
    ModuleWriter(writer).unsigned(phase as u64);
    fields(&mut ModuleWriter(writer));
    writer.length(tag::END);
}

/// Decodes the complete fields of auxiliary data. `read` must accept them, up to the end tag.
pub fn read_aux<T>(
    fields: &[u8],
    read: impl FnOnce(&mut ModuleInput<'_, '_>) -> Result<T, Halt>,
) -> Result<T, String> {
    let input = &mut ModuleInput(&mut Input::new(fields, 0, true));
    let value = read(input).and_then(|value| {
        input
            .expect(tag::END, "more fields than expected")
            .map(|()| value)
    });
    value.map_err(|halt| match halt {
        Halt::Bad(Problem {
            what: What::ModuleField(reason),
            ..
        }) => reason.to_owned(),
        Halt::Bad(problem) => problem.what.to_string(),
        Halt::More(_) => What::Truncated.to_string(),
    })
}

/// Skips one field of any module's data; true if it was the end tag.
pub fn skip_field(input: &mut Input<'_>) -> Result<bool, Halt> {
    let at = input.at;
    match input.length()? {
        tag::END => return Ok(true),
        tag::SIGNED | tag::UNSIGNED => drop(input.length()?),
        tag::FLOAT => drop(input.take(4)?),
        tag::DOUBLE => drop(input.take(8)?),
        tag::STRING => input.skip_string()?,
        other => return Err(input.bad_at(at, What::Opcode(other as u8))),
    }
    Ok(false)
}

/// Skips the trailer after a value, if it has one.
pub fn skip_trailer(input: &mut Input<'_>) -> Result<(), Halt> {
    ModuleInput(input).trailer().map(drop)
}

/// A partly read module value.
pub struct Reader<T: ModuleCodec> {
    fields: T::Reader,
    /// The value, while only its end tag is missing.
    complete: Option<T>,
}

/// Writes the end tag if the last field has been written.
fn end_if(is_complete: bool, writer: &mut Writer) -> bool {
    if is_complete {
        writer.length(tag::END);
        if let Some(trailer) = &mut writer.trailer {
            writer.out.extend(std::mem::take(trailer));
        }
    }
    is_complete
}

impl<T: ModuleCodec> Codec for T {
    const MODULE_TYPE: Option<ModuleType> = Some(T::TYPE);

    type Cursor = T::Cursor;
    type Reader = Reader<T>;

    fn rdb_type(&self, _: Dialect) -> u8 {
        MODULE_2
    }

    fn begin_write(&self, writer: &mut Writer) -> Option<T::Cursor> {
        writer.length(T::TYPE.id | u64::from(self.version()));
        let cursor = ModuleCodec::begin_write(self, &mut ModuleWriter(writer));
        end_if(cursor.is_none(), writer);
        cursor
    }

    fn write_batch(&self, writer: &mut Writer, cursor: &mut T::Cursor) -> bool {
        let is_complete = ModuleCodec::write_batch(self, &mut ModuleWriter(writer), cursor);
        end_if(is_complete, writer)
    }

    fn write_walked(&mut self, writer: &mut Writer, elements: usize, _: &Limits) -> bool {
        let is_complete = ModuleCodec::write_walked(self, &mut ModuleWriter(writer), elements);
        end_if(is_complete, writer)
    }

    /// None: the ID selects a module type, not the RDB type.
    fn outline(_: u8) -> Option<&'static [Part]> {
        None
    }

    fn begin_read(_: u8, input: &mut Input<'_>, _: &Limits) -> Result<Reader<T>, Halt> {
        let version = ModuleId(input.length()?).version();
        Ok(Reader {
            fields: <T as ModuleCodec>::begin_read(version, &mut ModuleInput(input))?,
            complete: None,
        })
    }

    fn read_element(
        reader: &mut Reader<T>,
        input: &mut Input<'_>,
        _: &Limits,
    ) -> Result<Option<T>, Halt> {
        let input = &mut ModuleInput(input);
        let Some(value) = &mut reader.complete else {
            reader.complete = <T as ModuleCodec>::read_element(&mut reader.fields, input)?;
            return Ok(None);
        };
        input.expect(tag::END, "more fields than expected")?;
        value.read_trailer(input)?;
        Ok(reader.complete.take())
    }
}

#[cfg(test)]
mod tests;
