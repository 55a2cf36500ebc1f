//! The record layer of TLS 1.3 (RFC 8446, 5), in place: requests are decrypted in the receive buffer, and replies encrypted in
//! the block that is sent. It exists because OpenSSL's costs much more per request (docs/internals/design/tls.md).
//!
//! ```text
//! 23 3 3 length (2) | encrypted: content, content type, zero padding | tag (16)
//! ```

use openssl::ssl::SslRef;

use super::channel::{Ending, Opened, RECORD_BYTES_MAX, RECORDS_PER_KEY_MAX};
use super::ffi;
use super::keys::Key;

const HEADER: usize = 5;
const TAG: usize = 16;
/// What a record without padding adds to its content.
const OVERHEAD: usize = HEADER + 1 + TAG;
/// The largest record, with its header.
const LENGTH_MAX: usize = HEADER + RECORD_BYTES_MAX + 256;
/// The largest session ticket that a server may send us.
const TICKET_BYTES_MAX: usize = 64 * 1024;

// Content types.
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;

// Alerts.
const WARNING: u8 = 1;
const FATAL: u8 = 2;
const CLOSE_NOTIFY: u8 = 0;
const UNEXPECTED_MESSAGE: u8 = 10;
const BAD_RECORD_MAC: u8 = 20;
const RECORD_OVERFLOW: u8 = 22;
const ILLEGAL_PARAMETER: u8 = 47;
const DECODE_ERROR: u8 = 50;
const INTERNAL_ERROR: u8 = 80;
const USER_CANCELED: u8 = 90;

// Messages after the handshake.
const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;

/// Both directions of a connection. The error of its methods is the alert that the peer is due.
pub(super) struct Records {
    receive: Key,
    send: Key,
    /// The sequence number at which the sending key is updated.
    update_at: u64,
    is_server: bool,
    /// The start of a record whose end has not arrived.
    partial_record: Vec<u8>,
    /// The same for a handshake message.
    partial_message: Vec<u8>,
    ending: Option<Ending>,
    /// Once the connection has failed: the fatal alert that is sent instead of data.
    alert: Option<u8>,
}

impl Records {
    /// Takes over after a handshake whose last step wrote `last_flight`. `None` if the connection has to stay with OpenSSL.
    pub fn take_over(ssl: &SslRef, last_flight: &[u8]) -> Option<Records> {
        if ffi::limits_fragments(ssl.session()?) {
            return None;
        }
        let [client, mut server] = Key::of_connection(ssl)?;
        if !ssl.is_server() {
            return Some(Records::new(server, client, false));
        }
        // OpenSSL has sent the session tickets under this key. Decrypting them finds the next sequence number, and proves it.
        let mut rest = &mut last_flight.to_vec()[..];
        while !rest.is_empty() {
            let (record, later) = rest.split_at_mut_checked(length_of(rest)?)?;
            decrypt(&mut server, record).ok()?;
            rest = later;
        }
        Some(Records::new(client, server, true))
    }

    fn new(receive: Key, send: Key, is_server: bool) -> Records {
        Records {
            receive,
            send,
            update_at: RECORDS_PER_KEY_MAX,
            is_server,
            partial_record: Vec::new(),
            partial_message: Vec::new(),
            ending: None,
            alert: None,
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.partial_record.capacity() + self.partial_message.capacity()
    }

    pub fn ending(&self) -> Option<Ending> {
        self.ending
    }

    pub fn open<'a>(&mut self, bytes: &'a mut [u8]) -> Opened<'a> {
        let (mut earlier, mut plain) = (Vec::new(), 0..0);
        if let Err(alert) = self.open_all(bytes, &mut earlier, &mut plain) {
            (self.ending, self.alert) = (Some(Ending::Broken), Some(alert));
        }
        Opened {
            in_place: &bytes[plain],
            is_copy_first: !earlier.is_empty(),
            copy: earlier,
            ending: self.ending,
        }
    }

    /// Puts the content of a record that began in an earlier call into `earlier`, and the rest together at `plain`.
    #[inline]
    fn open_all(
        &mut self,
        bytes: &mut [u8],
        earlier: &mut Vec<u8>,
        plain: &mut std::ops::Range<usize>,
    ) -> Result<(), u8> {
        let mut at = 0;
        while at < bytes.len() && self.ending.is_none() {
            let length = length_of(&bytes[at..]).filter(|length| at + length <= bytes.len());
            if let Some(length) = length.filter(|_| self.partial_record.is_empty()) {
                let content = self.open_record(&mut bytes[at..at + length])?;
                let start = at + HEADER;
                if plain.start == plain.end {
                    *plain = start..start;
                } else {
                    bytes.copy_within(start..start + content, plain.end);
                }
                plain.end += content;
                at += length;
                continue;
            }
            at += self.buffer(&bytes[at..])?;
            // Only the first record of a call can be completed here: the others are whole in `bytes`, or stay partial.
            if length_of(&self.partial_record) == Some(self.partial_record.len()) {
                let mut record = std::mem::take(&mut self.partial_record);
                let content = self.open_record(&mut record)?;
                record.truncate(HEADER + content);
                record.drain(..HEADER);
                *earlier = record;
            }
        }
        Ok(())
    }

    /// Adds to the partial record, up to the end of its header or else its own end. Returns the number of bytes taken.
    fn buffer(&mut self, bytes: &[u8]) -> Result<usize, u8> {
        let record = &mut self.partial_record;
        let missing = length_of(record).unwrap_or(HEADER) - record.len();
        let taken = missing.min(bytes.len());
        record.reserve_exact(missing);
        record.extend_from_slice(&bytes[..taken]);
        check_header(record).map(|()| taken)
    }

    /// Decrypts and handles a record. Returns the length of the application data that follows its header.
    #[inline]
    fn open_record(&mut self, record: &mut [u8]) -> Result<usize, u8> {
        let (kind, length) = decrypt(&mut self.receive, record)?;
        let content = &record[HEADER..HEADER + length];
        match (kind, content) {
            (HANDSHAKE, [_, ..]) => self.on_handshake(content)?,
            _ if !self.partial_message.is_empty() => return Err(UNEXPECTED_MESSAGE),
            (DATA, _) => return Ok(length),
            (ALERT, [_, CLOSE_NOTIFY]) => self.ending = Some(Ending::Closed),
            (ALERT, [_, USER_CANCELED]) => {}
            (ALERT, [_, alert]) => {
                (self.ending, self.alert) = (Some(Ending::Refused(*alert)), Some(INTERNAL_ERROR));
            }
            (ALERT, _) => return Err(DECODE_ERROR),
            _ => return Err(UNEXPECTED_MESSAGE),
        }
        Ok(0)
    }

    /// Applies key updates, and skips session tickets: outgoing connections are never resumed.
    #[cold]
    fn on_handshake(&mut self, content: &[u8]) -> Result<(), u8> {
        self.partial_message.extend_from_slice(content);
        let mut rest = &self.partial_message[..];
        while let [kind, a, b, c, body @ ..] = rest {
            let length = u32::from_be_bytes([0, *a, *b, *c]) as usize;
            match (*kind, length) {
                (KEY_UPDATE, 1) => {}
                (NEW_SESSION_TICKET, ..=TICKET_BYTES_MAX) if !self.is_server => {}
                _ => return Err(UNEXPECTED_MESSAGE),
            }
            if body.len() < length {
                break;
            }
            if *kind == KEY_UPDATE {
                // It must end its record, since the key changes. 1 requests an update of our key too.
                match body {
                    [0] => {}
                    [1] => self.update_at = 0,
                    [_] => return Err(ILLEGAL_PARAMETER),
                    _ => return Err(UNEXPECTED_MESSAGE),
                }
                self.receive.update();
            }
            rest = &body[length..];
        }
        self.partial_message = rest.to_vec();
        Ok(())
    }

    /// Replaces the plaintext in `block[start..]` with its records, or with a fatal alert if the connection has failed.
    #[inline]
    pub fn seal(&mut self, block: &mut Vec<u8>, mut start: usize) {
        if self.alert.is_some() {
            block.truncate(start);
            return block.extend(self.farewell());
        }
        if self.send.sequence() >= self.update_at {
            let update = self.record(HANDSHAKE, &[KEY_UPDATE, 0, 0, 1, 0]);
            self.send.update();
            self.update_at = RECORDS_PER_KEY_MAX;
            block.reserve_exact(update.len());
            block.splice(start..start, update.iter().copied());
            start += update.len();
        }
        let end = block.len();
        let records = (end - start).div_ceil(RECORD_BYTES_MAX);
        if records > 1 {
            block.reserve_exact(records * OVERHEAD); // doubling a large block would waste memory
        }
        block.resize(end + records * OVERHEAD, 0);
        // Last to first, so that no plaintext is overwritten before it has moved.
        for index in (0..records).rev() {
            let from = start + index * RECORD_BYTES_MAX;
            let content = from..end.min(from + RECORD_BYTES_MAX);
            block.copy_within(content, from + index * OVERHEAD + HEADER);
        }
        for record in block[start..].chunks_mut(RECORD_BYTES_MAX + OVERHEAD) {
            encrypt(&mut self.send, DATA, record);
        }
    }

    fn record(&mut self, kind: u8, content: &[u8]) -> Vec<u8> {
        let mut record = [&[0; HEADER][..], content, &[0; 1 + TAG]].concat();
        encrypt(&mut self.send, kind, &mut record);
        record
    }

    pub fn farewell(&mut self) -> Vec<u8> {
        let alert = self
            .alert
            .map_or([WARNING, CLOSE_NOTIFY], |alert| [FATAL, alert]);
        self.record(ALERT, &alert)
    }

    #[cfg(test)]
    pub fn update_key_after(&mut self, records: u64) {
        self.update_at = self.send.sequence() + records;
    }
}

/// The length of the record that `bytes` starts with, including its header; `None` until the header is complete.
#[inline]
fn length_of(bytes: &[u8]) -> Option<usize> {
    let [_, _, _, high, low, ..] = bytes else {
        return None;
    };
    Some(HEADER + usize::from(u16::from_be_bytes([*high, *low])))
}

/// Checks as much of a header as has arrived, so that no invalid record is waited for.
#[inline]
fn check_header(record: &[u8]) -> Result<(), u8> {
    if record[0] != DATA {
        return Err(UNEXPECTED_MESSAGE);
    }
    match length_of(record) {
        Some(length) if length > LENGTH_MAX => Err(RECORD_OVERFLOW),
        _ => Ok(()),
    }
}

/// Returns the content type, and the length of the content that now follows the header.
#[inline]
fn decrypt(key: &mut Key, record: &mut [u8]) -> Result<(u8, usize), u8> {
    check_header(record)?;
    let (header, body) = record.split_at_mut(HEADER);
    let padded = key.open(header, body).ok_or(BAD_RECORD_MAC)?;
    if padded.len() > RECORD_BYTES_MAX + 1 {
        return Err(RECORD_OVERFLOW);
    }
    let length = padded.iter().rposition(|byte| *byte != 0);
    length
        .map(|length| (padded[length], length))
        .ok_or(UNEXPECTED_MESSAGE)
}

/// Completes a record whose content is in position.
#[inline]
fn encrypt(key: &mut Key, kind: u8, record: &mut [u8]) {
    let (header, rest) = record.split_at_mut(HEADER);
    let [high, low] = (rest.len() as u16).to_be_bytes();
    header.copy_from_slice(&[DATA, 3, 3, high, low]);
    let (body, tag) = rest.split_at_mut(rest.len() - TAG);
    body[body.len() - 1] = kind;
    tag.copy_from_slice(key.seal(header, body).as_ref());
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    /// A client and a server that share keys.
    fn pair() -> [Records; 2] {
        let (cipher, hash) = (&ring::aead::AES_128_GCM, ring::hkdf::HKDF_SHA256);
        let key = |side: u8| Key::new(cipher, hash, vec![side; 32]);
        [0, 1].map(|side| Records::new(key(1 - side), key(side), side == 1))
    }

    /// What a server makes of these records of a client: the data, and the alert that it sends.
    fn received(records: &[(u8, &[u8])]) -> (Vec<u8>, Option<u8>) {
        let [mut client, mut server] = pair();
        let seal = |(kind, content): &(u8, &[u8])| client.record(*kind, content);
        let mut bytes: Vec<u8> = records.iter().flat_map(seal).collect();
        (server.open(&mut bytes).parts().concat(), server.alert)
    }

    #[test]
    fn padding_and_empty_records_are_skipped() {
        let records: [(u8, &[u8]); 3] = [(DATA, b""), (0, b"a\x17\0\0"), (DATA, b"b")];
        assert_eq!(received(&records), (b"ab".to_vec(), None));
    }

    #[test]
    fn no_data_follows_a_protocol_violation() {
        let too_long = [b'x'; RECORD_BYTES_MAX + 1];
        let violations: [(u8, &[u8], u8); 9] = [
            (0, b"\0", UNEXPECTED_MESSAGE),
            (20, b"\x01", UNEXPECTED_MESSAGE),
            (DATA, &too_long, RECORD_OVERFLOW),
            (ALERT, b"\x01", DECODE_ERROR),
            (HANDSHAKE, b"", UNEXPECTED_MESSAGE),
            (HANDSHAKE, b"\x04\0\0\0", UNEXPECTED_MESSAGE),
            (HANDSHAKE, b"\x18\0", UNEXPECTED_MESSAGE),
            (HANDSHAKE, b"\x18\0\0\x01\x02", ILLEGAL_PARAMETER),
            (HANDSHAKE, b"\x18\0\0\x01\0\x18", UNEXPECTED_MESSAGE),
        ];
        for (kind, content, alert) in violations {
            let found = received(&[(DATA, b"a"), (kind, content), (DATA, b"b")]);
            assert_eq!(found, (b"a".to_vec(), Some(alert)), "{kind} {content:?}");
        }
    }

    #[test]
    fn no_data_is_sent_after_a_fatal_alert_of_the_peer() {
        let [mut client, mut server] = pair();
        server.open(&mut client.record(ALERT, &[FATAL, DECODE_ERROR]));
        let mut reply = b"data".to_vec();
        server.seal(&mut reply, 0);
        let opened = client.open(&mut reply);
        assert_eq!(opened.parts().concat(), b"");
        assert_eq!(opened.ending, Some(Ending::Refused(INTERNAL_ERROR)));
    }

    #[test]
    fn a_requested_key_update_precedes_the_next_data() {
        let [mut client, mut server] = pair();
        let mut request = client.record(HANDSHAKE, b"\x18\0");
        request.extend(client.record(HANDSHAKE, b"\0\x01\x01"));
        assert_eq!(server.open(&mut request).ending, None);
        let mut reply = b"x".to_vec();
        server.seal(&mut reply, 0);
        assert_eq!(reply.len(), 5 + 1 + 2 * OVERHEAD);
        assert_eq!(client.open(&mut reply).parts().concat(), b"x");
    }

    #[test]
    fn random_authentic_records_have_the_same_outcome_in_any_pieces() {
        let mut random = Random::new(8446);
        for round in 0..3000 {
            let from = round % 2;
            let (mut ends, mut bytes) = (pair(), Vec::new());
            for _ in 0..4 {
                let kind = [DATA, DATA, HANDSHAKE, ALERT, 0][random.below(5) as usize];
                let length = random.below(7);
                let byte = |_| [0, 0, 0, 1, 4, 23, 24][random.below(7) as usize];
                let content: Vec<u8> = (0..length).map(byte).collect();
                bytes.extend(ends[from].record(kind, &content));
            }
            let outcome = |size| {
                let (mut ends, mut data) = (pair(), Vec::new());
                for piece in bytes.clone().chunks_mut(size) {
                    data.extend(ends[1 - from].open(piece).parts().concat());
                }
                (data, ends[1 - from].ending, ends[1 - from].alert)
            };
            assert_eq!(outcome(1 + round % 60), outcome(usize::MAX));
        }
    }
}
