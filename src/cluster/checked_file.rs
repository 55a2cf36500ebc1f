//! The layout that several small files share: a line that names the format, a Borsh value, and the CRC-64 of both.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::lossless::record::encode;
use slotwise_foundation::base::crc64::crc64;

/// The defect of a file whose checksum is right, but whose value cannot be used.
pub(crate) const INVALID_CONTENT: &str = "its content is invalid";

/// The bytes of a file with this value.
pub(crate) fn to_bytes(header: &[u8], value: &impl BorshSerialize) -> Vec<u8> {
    let mut bytes = [header, &encode(value)].concat();
    bytes.extend(crc64(&bytes).to_le_bytes());
    bytes
}

/// Reads the value of a file. The error describes the file's defect.
pub(crate) fn parse<T: BorshDeserialize>(header: &[u8], bytes: &[u8]) -> Result<T, &'static str> {
    let (content, checksum) = bytes.split_last_chunk().ok_or("it is truncated")?;
    let body = content
        .strip_prefix(header)
        .ok_or("its first line names no format that this release reads")?;
    if crc64(content) != u64::from_le_bytes(*checksum) {
        return Err("its checksum is wrong");
    }
    borsh::from_slice(body).map_err(|_| INVALID_CONTENT)
}
