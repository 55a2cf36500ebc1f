//! The writer appends to a buffer that its owner empties, so that a snapshot can be written piece by piece.
//!
//! It writes the records of a file, lengths and strings. Each value type writes itself with these ([`Codec`](super::Codec)).

use super::code::{
    MAGIC, MAGIC_VALKEY, VERSION, VERSION_ARRAYS, VERSION_GIVEN_BACK, VERSION_PRODUCERS,
    VERSION_TIMED, VERSION_VALKEY, byte_of, lead, opcode, value_type,
};
use crate::base::lzf::Compressor;
use crate::base::number::{format_i64, parse_i64};
use crate::structures::listpack::Item;
use crate::structures::stream::Extras;

/// Longer strings cannot be integers of 32 bits.
const INTEGER_TEXT_MAX: usize = 11;
/// Shorter strings are not worth compressing.
const COMPRESSED_MIN: usize = 21;
/// Bytes that compressing must save.
const GAIN_MIN: usize = 4;

/// When a key was last used, as far as the eviction policy records that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The policy records neither.
    None,
    /// Seconds without access.
    Idle(u64),
    /// Access counter.
    Freq(u8),
}

/// Parts that the data may have and that the oldest version of the format does not hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Newer {
    /// Hashes with fields that expire.
    pub field_times: bool,
    /// Parts of streams.
    pub streams: Extras,
    /// Arrays. They have no older encoding, so every dialect needs their version.
    pub arrays: bool,
}

impl Newer {
    /// The parts that either has.
    pub fn and(self, other: Newer) -> Newer {
        Newer {
            field_times: self.field_times || other.field_times,
            streams: self.streams.and(other.streams),
            arrays: self.arrays || other.arrays,
        }
    }
}

/// How hashes are written in which fields expire: Redis and Valkey do not read each other's form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// As Redis 7.4 writes them.
    #[default]
    Redis,
    /// As Valkey 9.0 writes them.
    Valkey,
    /// Without the times, for servers before these.
    Untimed,
}

/// Writes the format; see the head of the file.
pub struct Writer {
    /// What has been written since the owner last emptied it.
    pub out: Vec<u8>,
    /// Strings that are encoded elsewhere, each with its index in `out`: see [`Writer::putting_off`].
    pub put_off: Vec<(usize, Box<[u8]>)>,
    /// Strings of at least this length are encoded elsewhere.
    put_off_from: usize,
    /// The servers that must be able to read the output.
    pub dialect: Dialect,
    /// Compress strings (`rdbcompression`).
    compress: bool,
    /// Longer strings are not compressed.
    compressed_max: usize,
    compressor: Compressor,
    scratch: Vec<u8>,
    /// The seen and active times of the consumers of each unfinished stream. A snapshot may write one stream between two pieces of another.
    pub(super) consumer_times: Vec<Vec<(i64, i64)>>,
    /// In a snapshot: the AUX field that follows the current module value. Other encodings have none.
    pub(super) trailer: Option<Vec<u8>>,
}

impl Writer {
    /// A writer, with or without compression of strings.
    pub fn new(compress: bool) -> Self {
        Writer {
            out: Vec::new(),
            put_off: Vec::new(),
            put_off_from: usize::MAX,
            dialect: Dialect::Redis,
            compress,
            compressed_max: usize::MAX,
            compressor: Compressor::default(),
            scratch: Vec::new(),
            consumer_times: Vec::new(),
            trailer: None,
        }
    }

    /// The same writer for the keys of a snapshot.
    pub fn for_snapshot(mut self) -> Self {
        self.trailer = Some(Vec::new());
        self
    }

    /// Does not compress strings of more than `length` bytes.
    pub fn compressing_up_to(mut self, length: usize) -> Self {
        self.compressed_max = length;
        self
    }

    /// Leaves the encoding of strings of `length` bytes and more to another writer, and only copies them: compressing takes a
    /// hundred times as long as copying, and a core has other things to do. The owner takes them along with `out`.
    pub fn putting_off(mut self, length: usize) -> Self {
        self.put_off_from = length;
        self
    }

    /// Writes for a reader of this kind.
    pub fn speaking(mut self, dialect: Dialect) -> Self {
        self.dialect = dialect;
        self
    }

    // Files.

    /// The first nine bytes of a file whose data may contain `newer`.
    pub fn magic(&mut self, newer: Newer) {
        let (magic, version): (&[u8], _) = match self.dialect {
            _ if newer.arrays => (MAGIC, format!("{VERSION_ARRAYS:04}")),
            Dialect::Redis if newer.streams.given_back => {
                (MAGIC, format!("{VERSION_GIVEN_BACK:04}"))
            }
            Dialect::Redis if newer.streams.producers => (MAGIC, format!("{VERSION_PRODUCERS:04}")),
            Dialect::Redis if newer.field_times => (MAGIC, format!("{VERSION_TIMED:04}")),
            Dialect::Valkey if newer.field_times => (MAGIC_VALKEY, format!("{VERSION_VALKEY:03}")),
            _ => (MAGIC, format!("{VERSION:04}")),
        };
        self.out.extend_from_slice(magic);
        self.out.extend_from_slice(version.as_bytes());
    }

    /// A fact about the file.
    pub fn aux(&mut self, name: &[u8], value: &[u8]) {
        self.out.push(opcode::AUX);
        self.string(name);
        self.string(value);
    }

    /// A function library's source.
    pub fn function(&mut self, source: &[u8]) {
        self.out.push(opcode::FUNCTION);
        self.string(source);
    }

    /// Selects the database of the following keys.
    pub fn database(&mut self, db: usize) {
        self.out.push(opcode::SELECT);
        self.count(db);
    }

    /// Selects the database of the following keys, with the number of its keys and of those with an expiry.
    pub fn select(&mut self, db: usize, keys: usize, expires: usize) {
        self.database(db);
        self.out.push(opcode::RESIZE);
        self.count(keys);
        self.count(expires);
    }

    /// The beginning of a key, up to its value.
    pub fn entry(&mut self, key: &[u8], value_type: u8, expire_at: Option<i64>, usage: Usage) {
        if let Some(at) = expire_at {
            self.out.push(opcode::EXPIRE_MS);
            self.out.extend_from_slice(&at.to_le_bytes());
        }
        match usage {
            Usage::None => {}
            Usage::Idle(seconds) => {
                self.out.push(opcode::IDLE);
                self.length(seconds);
            }
            Usage::Freq(counter) => self.out.extend_from_slice(&[opcode::FREQ, counter]),
        }
        self.out.push(byte_of(value_type));
        self.string(key);
    }

    /// The end of the file without its checksum, which covers all bytes so far: eight bytes, little endian.
    pub fn end(&mut self) {
        self.out.push(opcode::EOF);
    }

    // Lengths and strings.

    /// A length.
    pub fn length(&mut self, length: u64) {
        match length {
            0..=lead::SIX_BITS_MAX => self.out.push(length as u8),
            _ if length <= lead::FOURTEEN_BITS_MAX => {
                self.out.push(lead::FOURTEEN_BITS | (length >> 8) as u8);
                self.out.push(length as u8);
            }
            _ => match u32::try_from(length) {
                Ok(length) => {
                    self.out.push(lead::FOUR_BYTES);
                    self.out.extend_from_slice(&length.to_be_bytes());
                }
                Err(_) => {
                    self.out.push(lead::EIGHT_BYTES);
                    self.out.extend_from_slice(&length.to_be_bytes());
                }
            },
        }
    }

    /// A number of elements.
    pub fn count(&mut self, count: usize) {
        self.length(count as u64);
    }

    /// A string in its shortest form.
    pub fn string(&mut self, bytes: &[u8]) {
        if bytes.len() <= INTEGER_TEXT_MAX
            && let Some(value) = parse_i64(bytes)
            && self.short_integer(value)
        {
            return;
        }
        if bytes.len() >= self.put_off_from {
            self.put_off.push((self.out.len(), bytes.into()));
            return;
        }
        let may_gain = (COMPRESSED_MIN..=self.compressed_max).contains(&bytes.len());
        if self.compress && may_gain {
            let mut packed = std::mem::take(&mut self.scratch);
            packed.clear();
            let max = bytes.len() - GAIN_MIN;
            let fits = self.compressor.compress(bytes, max, &mut packed);
            if fits {
                self.begin_packed(packed.len(), bytes.len());
                self.out.extend_from_slice(&packed);
            }
            self.scratch = packed;
            if fits {
                return;
            }
        }
        self.count(bytes.len());
        self.out.extend_from_slice(bytes);
    }

    /// The beginning of a compressed string, whose `packed` bytes follow.
    pub fn begin_packed(&mut self, packed: usize, length: usize) {
        self.out.push(lead::LZF);
        self.count(packed);
        self.count(length);
    }

    /// An integer as a string.
    pub fn integer(&mut self, value: i64) {
        if !self.short_integer(value) {
            let text = format_i64(value);
            self.count(text.len());
            self.out.extend_from_slice(&text);
        }
    }

    fn short_integer(&mut self, value: i64) -> bool {
        if let Ok(value) = i8::try_from(value) {
            self.out.extend_from_slice(&[lead::INT_8, value as u8]);
        } else if let Ok(value) = i16::try_from(value) {
            self.out.push(lead::INT_16);
            self.out.extend_from_slice(&value.to_le_bytes());
        } else if let Ok(value) = i32::try_from(value) {
            self.out.push(lead::INT_32);
            self.out.extend_from_slice(&value.to_le_bytes());
        } else {
            return false;
        }
        true
    }

    /// The lowest version that supports a type.
    pub fn version_of(kind: u8) -> u16 {
        match kind {
            value_type::HASH_TIMED | value_type::HASH_LISTPACK_TIMED => VERSION_TIMED,
            value_type::HASH_VALKEY => VERSION_VALKEY,
            value_type::STREAM_4 => VERSION_PRODUCERS,
            value_type::STREAM_5 => VERSION_GIVEN_BACK,
            value_type::ARRAY => VERSION_ARRAYS,
            _ => VERSION,
        }
    }

    /// One element, field or value.
    pub(super) fn item(&mut self, item: Item<'_>) {
        match item {
            Item::Int(value) => self.integer(value),
            Item::Bytes(bytes) => self.string(bytes),
        }
    }
}
