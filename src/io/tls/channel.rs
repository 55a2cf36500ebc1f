//! An established TLS connection without a socket. The owner of the socket does all I/O.
//!
//! TLS 1.3 with the usual ciphers is processed in place (`records.rs`); everything else stays with OpenSSL (`library.rs`).

use std::fmt;

use openssl::ssl::SslStream;

use super::library::{Buffers, Library};
use super::records::Records;

/// Plaintext bytes in one record.
pub(super) const RECORD_BYTES_MAX: usize = 16 * 1024;
/// TLS 1.3 records per key. AES-GCM is safe for about 2^24.5 (RFC 8446, 5.5), and OpenSSL does not enforce that.
pub(super) const RECORDS_PER_KEY_MAX: u64 = 1 << 23;

/// Why a channel delivers no more data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The peer sent close_notify. It may still read.
    Closed,
    /// The peer sent this fatal alert.
    Refused(u8),
    /// The peer sent a corrupt record or violated the protocol.
    Broken,
}

/// Decrypted data.
#[derive(Debug)]
pub struct Opened<'a> {
    pub(super) in_place: &'a [u8],
    /// What is not in the caller's buffer, because a record began in an earlier one.
    pub(super) copy: Vec<u8>,
    pub(super) is_copy_first: bool,
    /// Set if no data follows.
    pub ending: Option<Ending>,
}

impl Opened<'_> {
    /// The plaintext, in order.
    #[inline]
    pub fn parts(&self) -> [&[u8]; 2] {
        match self.is_copy_first {
            true => [&self.copy, self.in_place],
            false => [self.in_place, &self.copy],
        }
    }
}

/// Encrypts and decrypts the data of one connection.
pub struct Channel(Layer);

#[allow(clippy::large_enum_variant)] // channels are boxed, and the large variant is the usual one
enum Layer {
    InPlace(Records),
    Library(Library),
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Channel").finish_non_exhaustive()
    }
}

impl Channel {
    /// Takes over a connection whose handshake has just ended by writing `last_flight`.
    pub(super) fn new(stream: SslStream<Buffers>, last_flight: &[u8]) -> Self {
        Channel(match Records::take_over(stream.ssl(), last_flight) {
            Some(records) => Layer::InPlace(records),
            None => Layer::Library(Library::new(stream)),
        })
    }

    /// Estimated memory in bytes, including OpenSSL's.
    pub fn memory(&self) -> usize {
        let heap_bytes = match &self.0 {
            Layer::InPlace(records) => records.heap_bytes(),
            Layer::Library(library) => library.heap_bytes(),
        };
        size_of::<Self>() + heap_bytes
    }

    /// Set once no more data can arrive, which may be right after the handshake.
    pub fn ending(&self) -> Option<Ending> {
        match &self.0 {
            Layer::InPlace(records) => records.ending(),
            Layer::Library(library) => library.ending(),
        }
    }

    /// Decrypts received bytes, overwriting them. An incomplete record is buffered until the rest arrives.
    #[inline]
    pub fn open<'a>(&mut self, bytes: &'a mut [u8]) -> Opened<'a> {
        match &mut self.0 {
            Layer::InPlace(records) => records.open(bytes),
            Layer::Library(library) => library.open(bytes),
        }
    }

    /// Replaces plaintext with its records, or with a fatal alert if the connection has failed.
    #[inline]
    pub fn seal(&mut self, block: &mut Vec<u8>) {
        match &mut self.0 {
            Layer::InPlace(records) => records.seal(block, 0),
            Layer::Library(library) => library.seal(block),
        }
    }

    /// Like `seal`, but appends to `out`.
    pub(super) fn seal_into(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        match &mut self.0 {
            Layer::InPlace(records) => {
                let start = out.len();
                out.extend_from_slice(plain);
                records.seal(out, start);
            }
            Layer::Library(library) => library.seal_into(plain, out),
        }
    }

    /// The last bytes to send: close_notify, or the alert that explains a failure.
    pub fn farewell(&mut self) -> Vec<u8> {
        match &mut self.0 {
            Layer::InPlace(records) => records.farewell(),
            Layer::Library(library) => library.farewell(),
        }
    }

    /// Schedules a key update after `count` more records.
    #[cfg(test)]
    pub(super) fn update_key_after(&mut self, count: u64) {
        match &mut self.0 {
            Layer::InPlace(records) => records.update_key_after(count),
            Layer::Library(library) => library.update_key_after(count),
        }
    }
}
