//! OpenSSL's record layer without a socket: it reads records from memory and writes them to memory.
//!
//! The owner of the socket does all I/O. OpenSSL's writes always succeed, and every call consumes all of its input, so there is
//! nothing to retry. An idle connection holds no record buffers.

use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use openssl::ssl::{ErrorCode, SslStream, SslVersion};

use super::channel::{Ending, Opened, RECORD_BYTES_MAX, RECORDS_PER_KEY_MAX};
use super::error::received_alert;
use super::ffi;

/// Space reserved for each record's header, IV, MAC and padding.
const RECORD_OVERHEAD_BYTES: usize = 96;
/// Unsent responses to TLS 1.3 protocol messages. A peer that provokes more is disconnected.
const UNSENT_BYTES_MAX: usize = 4096;
/// An unencrypted fatal `internal_error` alert, on which any peer aborts.
const ABORT: [u8; 7] = [21, 3, 3, 0, 2, 2, 80];
/// OpenSSL's memory for an idle connection, measured with version 3.0.
const CONNECTION_BYTES: usize = 19 * 1024;
/// The same for each certificate that the peer sent.
const CERTIFICATE_BYTES: usize = 5 * 1024;

static LIBRARY_BYTES: AtomicUsize = AtomicUsize::new(0);

/// An estimate of OpenSSL's memory for all channels. It uses the C library's allocator, which jemalloc's counters do not cover.
pub fn library_bytes() -> u64 {
    LIBRARY_BYTES.load(Relaxed) as u64
}

/// What OpenSSL uses in place of a socket.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    input: io::Cursor<Vec<u8>>,
    pub output: Vec<u8>,
}

impl Buffers {
    pub fn set_input(&mut self, bytes: &[u8]) {
        self.input = io::Cursor::new(bytes.to_vec());
    }

    pub fn unread(&self) -> &[u8] {
        &self.input.get_ref()[self.input.position() as usize..]
    }
}

impl Read for Buffers {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self.input.read(into)? {
            0 => Err(io::ErrorKind::WouldBlock.into()),
            count => Ok(count),
        }
    }
}

impl Write for Buffers {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Encrypts and decrypts the data of one connection.
pub(super) struct Library {
    stream: SslStream<Buffers>,
    ending: Option<Ending>,
    is_tls13: bool,
    /// OpenSSL may be buffering part of a record.
    wants_input: bool,
    /// Records sent with the current key.
    records: u64,
    library_bytes: usize,
}

impl Library {
    /// Takes over a connection whose handshake is complete.
    pub(super) fn new(stream: SslStream<Buffers>) -> Self {
        let ssl = stream.ssl();
        // A server's view of the chain omits the leaf.
        let certificates = ssl.peer_cert_chain().map_or(0, |chain| chain.len())
            + usize::from(ssl.is_server() && ssl.peer_certificate().is_some());
        let library_bytes = CONNECTION_BYTES + certificates * CERTIFICATE_BYTES;
        LIBRARY_BYTES.fetch_add(library_bytes, Relaxed);
        Library {
            is_tls13: ssl.version2() == Some(SslVersion::TLS1_3),
            stream,
            ending: None,
            wants_input: false,
            records: 0,
            library_bytes,
        }
    }

    /// An estimate that includes OpenSSL's memory.
    pub fn heap_bytes(&self) -> usize {
        self.library_bytes
            + usize::from(self.wants_input) * RECORD_BYTES_MAX
            + self.stream.get_ref().output.capacity()
    }

    pub fn ending(&self) -> Option<Ending> {
        self.ending
    }

    pub fn open<'a>(&mut self, bytes: &'a mut [u8]) -> Opened<'a> {
        self.stream.get_mut().set_input(bytes);
        let mut length = 0;
        while length < bytes.len() && self.is_readable() {
            length += self.read(&mut bytes[length..]);
        }
        let mut overflow = Vec::new();
        while self.is_readable() {
            let at = overflow.len();
            overflow.resize(at + self.unread_bytes(), 0);
            let count = self.read(&mut overflow[at..]);
            overflow.truncate(at + count);
        }
        let buffers = self.stream.get_mut();
        buffers.set_input(&[]);
        // In TLS 1.2, reading produces output only to refuse a renegotiation. The peer waits for that alert; closing sends it.
        if buffers.output.len() > if self.is_tls13 { UNSENT_BYTES_MAX } else { 0 } {
            self.ending.get_or_insert(Ending::Broken);
        }
        Opened {
            in_place: &bytes[..length],
            copy: overflow,
            is_copy_first: false,
            ending: self.ending,
        }
    }

    /// Exact because read-ahead is off: OpenSSL holds at most one record.
    fn unread_bytes(&self) -> usize {
        self.stream.get_ref().unread().len() + self.stream.ssl().pending()
    }

    fn is_readable(&self) -> bool {
        self.ending.is_none() && self.unread_bytes() > 0
    }

    fn read(&mut self, into: &mut [u8]) -> usize {
        let result = self.stream.ssl_read(into);
        self.wants_input = result.is_err();
        result.unwrap_or_else(|error| {
            let alert = error.ssl_error().and_then(received_alert);
            self.ending = match error.code() {
                ErrorCode::WANT_READ => None,
                ErrorCode::ZERO_RETURN => Some(Ending::Closed),
                _ => Some(alert.map_or(Ending::Broken, Ending::Refused)),
            };
            0
        })
    }

    pub fn seal(&mut self, block: &mut Vec<u8>) {
        // Callers recycle small buffers, so those keep their allocation. Large ones are not worth the copy.
        let plain = match block.len() < RECORD_BYTES_MAX {
            true => block.clone(),
            false => std::mem::take(block),
        };
        block.clear();
        self.seal_into(&plain, block);
    }

    pub(super) fn seal_into(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        if self.is_tls13
            && self.records >= RECORDS_PER_KEY_MAX
            && ffi::update_key(&mut self.stream).is_ok()
        {
            self.records = 0;
        }
        let records = plain.len().div_ceil(RECORD_BYTES_MAX);
        self.records += records as u64;
        out.reserve(plain.len() + records * RECORD_OVERHEAD_BYTES);
        let output = &mut self.stream.get_mut().output;
        out.append(output);
        *output = std::mem::take(out);
        let written = self.stream.ssl_write(plain);
        *out = std::mem::take(&mut self.stream.get_mut().output);
        if written.ok() != Some(plain.len()) {
            self.ending = Some(Ending::Broken);
            out.extend_from_slice(&ABORT);
        }
    }

    pub fn farewell(&mut self) -> Vec<u8> {
        if matches!(self.ending, None | Some(Ending::Closed)) {
            let _ = self.stream.shutdown(); // the socket is closed either way
        }
        std::mem::take(&mut self.stream.get_mut().output)
    }

    #[cfg(test)]
    pub fn update_key_after(&mut self, records: u64) {
        self.records = RECORDS_PER_KEY_MAX - records;
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        LIBRARY_BYTES.fetch_sub(self.library_bytes, Relaxed);
    }
}
