//! Errors in data from outside.

use std::fmt;

use crate::base::lzf::LzfError;
use crate::structures::intset::IntsetError;
use crate::structures::listpack::ListpackError;
use crate::structures::stream::StreamError;

/// An error and its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Offset of the error, from the first byte of the file or payload.
    pub offset: u64,
    /// What is wrong.
    pub what: What,
}

/// A key whose type this server does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignKey {
    type_name: &'static str,
    /// The key as errors show it.
    shown_key: String,
}

impl ForeignKey {
    /// Errors show this many bytes of a key at most.
    const SHOWN_BYTES_MAX: usize = 256;

    /// Describes `key`, which holds a value of the type with this name.
    pub fn new(type_name: &'static str, key: &[u8]) -> Box<Self> {
        let shown = &key[..key.len().min(Self::SHOWN_BYTES_MAX)];
        Box::new(ForeignKey {
            type_name,
            shown_key: shown.escape_ascii().to_string(),
        })
    }
}

impl fmt::Display for ForeignKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the key '{}' of the unsupported type '{}'",
            self.shown_key, self.type_name
        )
    }
}

/// What is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the texts below say it
pub enum What {
    /// The bytes end too soon.
    Truncated,
    /// The first bytes are not those of a snapshot.
    Magic,
    Version(u32),
    /// A byte that begins no length.
    Length(u8),
    /// A string or number that exceeds the limits.
    TooLong,
    /// The compressed strings would expand beyond the budget.
    OverBudget,
    Lzf(LzfError),
    /// A number that is no value type.
    Type(u8),
    /// A known opcode, or another byte, in a place where it is not allowed.
    Opcode(u8),
    /// A value of a type that this server does not have.
    Foreign(&'static str),
    /// The same in a file, where the key is known.
    ForeignKey(Box<ForeignKey>),
    /// A command between the keys, which Valkey sends in a forkless full sync to replicas that ask for it.
    InlineUpdate,
    /// A list of fields, values and times with a duplicate field, a missing element or an invalid time.
    Row,
    /// A hash names an undefined template, or has another number of values than that has fields.
    Template,
    /// A time that is invalid for a field.
    Time,
    /// A value of a module type or encoding version that is not built in.
    Module(String, u16),
    /// A value of a built-in module type with an invalid field; the reason.
    ModuleField(&'static str),
    Listpack(ListpackError),
    Intset(IntsetError),
    Ziplist(&'static str),
    Zipmap(&'static str),
    /// A node of a list of an unknown kind.
    Container(u64),
    /// A number within a value that selects none of the known encodings.
    Tag(u64),
    /// A member or field occurs twice.
    Duplicate,
    /// A field without a value, a member without a score.
    Odd,
    /// A score that is no number.
    Score,
    Stream(StreamError),
    /// The id of a stream's node has not sixteen bytes.
    StreamKey,
    Checksum {
        expected: u64,
        found: u64,
    },
}

impl fmt::Display for What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            What::Truncated => f.write_str("unexpected end"),
            What::Magic => f.write_str("wrong signature"),
            What::Version(version) => write!(f, "can't handle RDB format version {version}"),
            What::Length(byte) => write!(f, "invalid length encoding {byte:#04x}"),
            What::TooLong => f.write_str("length too large"),
            What::OverBudget => f.write_str("the value exceeds the memory budget"),
            What::Lzf(error) => write!(f, "compressed string: {error:?}"),
            What::Type(byte) => write!(f, "unknown value type {byte}"),
            What::Opcode(byte) => write!(f, "unexpected opcode {byte}"),
            What::Foreign(name) => write!(f, "a value of the unsupported type '{name}'"),
            What::ForeignKey(key) => write!(f, "{key}"),
            What::InlineUpdate => f.write_str(
                "an inline update of Valkey's forkless full sync, which is not supported (SAVE on Valkey writes a file without them),",
            ),
            What::Row => {
                f.write_str("a hash with field TTLs has a duplicate field or a missing expiry time")
            }
            What::Template => f.write_str("a hash does not match any hash template"),
            What::Time => f.write_str("invalid expiry time of a hash field"),
            What::Module(name, version) => write!(
                f,
                "a value of the module type '{name}' (version {version}), which is not supported"
            ),
            What::ModuleField(reason) => write!(f, "corrupt module value: {reason}"),
            What::Listpack(error) => write!(f, "listpack integrity check failed: {error}"),
            What::Intset(error) => write!(f, "intset integrity check failed: {error}"),
            What::Ziplist(error) => write!(f, "ziplist integrity check failed: {error}"),
            What::Zipmap(error) => write!(f, "Zipmap integrity check failed: {error}"),
            What::Container(kind) => write!(f, "unknown quicklist container type {kind}"),
            What::Tag(tag) => write!(f, "unknown encoding {tag} within a value"),
            What::Duplicate => f.write_str("duplicate element"),
            What::Odd => f.write_str("odd number of elements where pairs are expected"),
            What::Score => f.write_str("a score that is not a number"),
            What::Stream(
                error @ (StreamError::Listpack(_) | StreamError::Frame | StreamError::Counts),
            ) => write!(f, "Stream listpack integrity check failed: {error}"),
            What::Stream(StreamError::DuplicateConsumer) => {
                f.write_str("Duplicate stream consumer detected")
            }
            What::Stream(error) => write!(f, "{error}"),
            What::StreamKey => f.write_str("a stream node without a valid ID"),
            What::Checksum { expected, found } => write!(
                f,
                "RDB CRC error: the checksum should be ({expected:x}) but is ({found:x})"
            ),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at offset {}", self.what, self.offset)
    }
}

impl std::error::Error for Problem {}

/// Why a step of the reader has stopped early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// At least this many more bytes are needed.
    More(usize),
    /// The bytes are wrong.
    Bad(Problem),
}

impl From<Problem> for Halt {
    fn from(problem: Problem) -> Self {
        Halt::Bad(problem)
    }
}
