//! DUMP payloads: a value, or function libraries, followed by version and checksum.

use std::borrow::Cow;

use super::Limits;
use super::code::{self, VERSION, opcode, value_type};
use super::input::Input;
use super::problem::{Halt, Problem, What};
use super::value::{Building, Content};
use super::write::{Dialect, Writer};
use crate::keyspace::Value;
use crate::persistence::rdb::WriteValue;
use slotwise_foundation::base::crc64::crc64;
use slotwise_foundation::structures::entry::Payload;

/// Version and checksum.
pub(super) const FOOTER_BYTES: usize = 10;

/// A payload of up to this size is written without growing its buffer.
const SMALL_PAYLOAD_BYTES: usize = 1024;

/// Why a payload is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PayloadError {
    /// Too short, of a newer version, or with a wrong checksum.
    Footer,
    /// The content is wrong.
    Content(Problem),
}

/// What DUMP replies for a value.
pub fn dump(payload: &Payload<'_, Value>, compress: bool) -> Vec<u8> {
    dump_for(payload, compress, Dialect::Redis)
}

/// The same for a reader of this kind.
pub fn dump_for(payload: &Payload<'_, Value>, compress: bool, dialect: Dialect) -> Vec<u8> {
    let mut writer = Writer::new(compress).speaking(dialect);
    writer.out.reserve(SMALL_PAYLOAD_BYTES);
    let kind = writer.own_type_of(payload);
    writer.out.push(code::byte_of(kind));
    writer.value(payload, |_| {});
    seal_as(writer.out, Writer::version_of(kind))
}

/// Bytes that a value takes in a snapshot: DEBUG OBJECT's `serializedlength`.
pub fn dump_bytes(payload: &Payload<'_, Value>, compress: bool) -> usize {
    let (mut writer, mut passed) = (Writer::new(compress), 0);
    writer.value(payload, |out| {
        passed += out.len();
        out.clear();
    });
    passed + writer.out.len()
}

/// What FUNCTION DUMP replies for these libraries, given by their sources.
pub fn dump_functions<'a>(sources: impl Iterator<Item = &'a [u8]>, compress: bool) -> Vec<u8> {
    let mut writer = Writer::new(compress);
    sources.for_each(|source| writer.function(source));
    seal(writer.out)
}

/// Appends version and checksum to a body that every reader can decode.
pub fn seal(out: Vec<u8>) -> Vec<u8> {
    seal_as(out, VERSION)
}

fn seal_as(mut out: Vec<u8>, version: u16) -> Vec<u8> {
    out.extend_from_slice(&version.to_le_bytes());
    let sum = crc64(&out);
    out.extend_from_slice(&sum.to_le_bytes());
    out
}

/// Whether a payload has a checksum. Zero means none: Redis omits it during atomic slot migration.
pub fn has_checksum(payload: &[u8]) -> bool {
    !payload.ends_with(&[0; 8])
}

/// A valid payload in a form that every server since Redis 7.0 accepts, or `None` if its value needs another encoding for that.
pub fn portable(payload: &[u8]) -> Option<Cow<'_, [u8]>> {
    let (body, version) = open(payload, false).ok()?;
    match body.first() {
        None | Some(&(..=value_type::STREAM_2 | opcode::FUNCTION)) => {
            Some(match version <= VERSION && has_checksum(payload) {
                true => Cow::Borrowed(payload),
                false => Cow::Owned(seal(body.to_vec())),
            })
        }
        Some(_) => None,
    }
}

/// The body of a payload and its version, if version and checksum are right.
fn open(payload: &[u8], verify: bool) -> Result<(&[u8], u16), PayloadError> {
    let body_len = payload
        .len()
        .checked_sub(FOOTER_BYTES)
        .ok_or(PayloadError::Footer)?;
    let (body, footer) = payload.split_at(body_len);
    let version = u16::from_le_bytes([footer[0], footer[1]]);
    let sum = u64::from_le_bytes(footer[2..].try_into().expect("eight bytes"));
    let verify = verify && has_checksum(payload);
    if !code::is_read(version) || verify && sum != crc64(&payload[..body_len + 2]) {
        return Err(PayloadError::Footer);
    }
    Ok((body, version))
}

pub(super) fn refused(halt: Halt) -> PayloadError {
    PayloadError::Content(match halt {
        Halt::Bad(problem) => problem,
        Halt::More(_) => Problem {
            offset: 0,
            what: What::Truncated,
        },
    })
}

/// Decodes the value in a DUMP payload (RESTORE). Bytes after the value are ignored, as in Redis. With `verify` false the
/// checksum is not verified.
pub fn restore(payload: &[u8], limits: &Limits, verify: bool) -> Result<Content, PayloadError> {
    let (body, version) = open(payload, verify)?;
    let mut input = Input::new(body, 0, true);
    input.expansion = limits.expansion;
    let mut read = || {
        let kind = code::type_of(input.u8()?, version);
        let mut building = Building::begin(kind, &mut input, limits)?;
        building.go_on(&mut input, limits)
    };
    restored(read().map_err(refused)?)
}

/// Checks that a key may hold what was decoded.
pub(super) fn restored(content: Content) -> Result<Content, PayloadError> {
    match content {
        Content::Empty => Err(PayloadError::Content(Problem {
            offset: 0,
            what: What::Truncated,
        })),
        content => Ok(content),
    }
}

/// The sources of the libraries in a payload of FUNCTION DUMP (FUNCTION RESTORE). [`What::Type`] if it contains a value.
pub fn restore_functions(payload: &[u8]) -> Result<Vec<Vec<u8>>, PayloadError> {
    let (body, _) = open(payload, true)?;
    let mut input = Input::new(body, 0, true);
    let mut sources = Vec::new();
    while input.at < body.len() {
        let at = input.at;
        let kind = input.u8().map_err(refused)?;
        if kind != opcode::FUNCTION {
            return Err(refused(input.bad_at(at, What::Type(kind))));
        }
        sources.push(input.string().map_err(refused)?.into_vec());
    }
    Ok(sources)
}
