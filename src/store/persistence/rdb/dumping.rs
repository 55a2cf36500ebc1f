//! DUMP payloads of large values, encoded and decoded in steps, so that a key with a million elements does not block its core
//! while it moves to another server (MIGRATE, RESTORE).
//!
//! The value must not change between the first and the last step of [`Dumping`], so its caller watches the key. [`Restoring`]
//! gets the same payload each time. Neither divides a string within a value, nor a compressed one.

use super::Limits;
use super::code::{self, value_type};
use super::input::Input;
use super::payload::{FOOTER_BYTES, PayloadError, has_checksum, refused, restored};
use super::problem::Halt;
use super::value::{Building, Content};
use super::write::{Dialect, Writer};
use crate::keyspace::{Value, ValueType, with_type};
use crate::persistence::rdb::WriteValue;
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::crc64;
use slotwise_foundation::codec::BATCH_BYTES as STEP_BYTES;
use slotwise_foundation::structures::entry::Payload;

/// A longer string is copied in pieces, uncompressed.
const LONG_STRING: usize = 256 * 1024;
/// Longer elements are not compressed: that takes a hundred times as long as copying.
const COMPRESSED_MAX: usize = 16 * 1024;
/// Bytes that a step only copies or adds to the checksum, which is quicker than decoding.
const SUMMED_BYTES: usize = 512 * 1024;
/// Length of what precedes a long string's bytes: its type, and its length as LENGTH_32 and four bytes.
const TEXT_AT: usize = 6;
const LENGTH_32: u8 = 0x80;

/// How much of a value has been written.
enum At {
    /// Bytes of a string.
    Byte(usize),
    /// Writes the next batch of a value's elements; true after the last.
    Elements(Box<dyn FnMut(&Value, &mut Writer) -> bool + Send>),
}

impl At {
    /// Writes what precedes the elements of a value that is not packed.
    fn first_element<T: ValueType>(value: &T, writer: &mut Writer) -> Option<At> {
        let mut cursor = value.begin_write(writer)?;
        Some(At::Elements(Box::new(move |value, writer| {
            let value = T::of(value).expect("a value dumped incrementally keeps its type");
            value.write_batch(writer, &mut cursor)
        })))
    }
}

/// The payload of a large value, partly written.
pub struct Dumping {
    writer: Writer,
    at: At,
    sum: u64,
    /// The version that its type needs.
    version: u16,
}

impl Dumping {
    /// Begins, if the value is of a kind that may be large; `None` for a small one, which can be dumped at once.
    pub fn begin(
        payload: &Payload<'_, Value>,
        compress: bool,
        dialect: Dialect,
    ) -> Option<Dumping> {
        let is_large = match *payload {
            Payload::Int(_) => false,
            Payload::Bytes(bytes) => bytes.len() > LONG_STRING,
            Payload::Boxed(value) => value.address().is_some(),
        };
        if !is_large {
            return None;
        }
        let mut writer = Writer::new(compress)
            .compressing_up_to(COMPRESSED_MAX)
            .speaking(dialect);
        let kind = writer.own_type_of(payload);
        writer.out.push(code::byte_of(kind));
        let at = match *payload {
            Payload::Int(_) => return None,
            Payload::Bytes(bytes) => {
                writer.count(bytes.len());
                At::Byte(0)
            }
            Payload::Boxed(value) => {
                with_type!(value, T, it => At::first_element::<T>(it, &mut writer))?
            }
        };
        Some(Dumping {
            writer,
            at,
            sum: 0,
            version: Writer::version_of(kind),
        })
    }

    /// Continues with the same value; true when the payload is complete, including its footer. [`Dumping::take`] returns what
    /// was written.
    pub fn go_on(&mut self, payload: &Payload<'_, Value>) -> bool {
        let is_done = self.step(payload);
        self.sum = crc64::update(self.sum, &self.writer.out);
        if is_done {
            let version = self.version.to_le_bytes();
            self.sum = crc64::update(self.sum, &version);
            self.writer.out.extend_from_slice(&version);
            self.writer.out.extend_from_slice(&self.sum.to_le_bytes());
        }
        is_done
    }

    /// What the last step has written.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.writer.out)
    }

    /// # Panics
    /// If the value is of another form than at the beginning.
    fn step(&mut self, payload: &Payload<'_, Value>) -> bool {
        let writer = &mut self.writer;
        match (payload, &mut self.at) {
            (Payload::Bytes(bytes), At::Byte(at)) => {
                let end = bytes.len().min(*at + STEP_BYTES);
                writer.out.extend_from_slice(&bytes[*at..end]);
                *at = end;
                end == bytes.len()
            }
            (Payload::Boxed(value), At::Elements(write_batch)) => write_batch(value, writer),
            _ => panic!("a value that is dumped in steps stays as it is"),
        }
    }
}

/// Decodes a payload in steps.
pub struct Restoring {
    /// The payload's length and footer, which identify it.
    length: usize,
    footer: Box<[u8]>,
    sum: u64,
    summed: usize,
    at: usize,
    /// Bytes that a step reads: more if an element is longer.
    window: usize,
    building: Option<Building>,
    /// What is left of `Limits::expansion` after the first step.
    expansion: Option<Budget>,
    /// The part of a long string that was copied.
    text: Vec<u8>,
    found: Option<Result<Content, PayloadError>>,
}

/// Whether a payload without its footer is exactly one uncompressed long string.
fn is_long_text(body: &[u8]) -> bool {
    let Some((head, text)) = body.split_first_chunk::<TEXT_AT>() else {
        return false;
    };
    let length = u32::from_be_bytes([head[2], head[3], head[4], head[5]]);
    text.len() > LONG_STRING
        && head[..2] == [value_type::STRING, LENGTH_32]
        && usize::try_from(length) == Ok(text.len())
}

/// The end of a payload: its footer, if it has one.
fn footer(payload: &[u8]) -> &[u8] {
    &payload[payload.len().saturating_sub(FOOTER_BYTES)..]
}

impl Restoring {
    /// Begins a payload.
    pub fn of(payload: &[u8]) -> Restoring {
        Restoring {
            length: payload.len(),
            footer: footer(payload).into(),
            sum: 0,
            summed: 0,
            at: 0,
            window: STEP_BYTES,
            building: None,
            expansion: None,
            text: Vec::new(),
            found: None,
        }
    }

    /// Whether this is the state of that payload.
    pub fn is_of(&self, payload: &[u8]) -> bool {
        self.length == payload.len() && *self.footer == *footer(payload)
    }

    /// Continues with the same payload; true when decoding has ended. With `verify` false the checksum is not verified.
    pub fn go_on(&mut self, payload: &[u8], limits: &Limits, verify: bool) -> bool {
        if self.found.is_none() {
            self.found = self.step(payload, limits, verify);
        }
        self.found.is_some()
    }

    /// The value in the payload, or its error, once decoding has ended.
    pub fn into_found(self) -> Option<Result<Content, PayloadError>> {
        self.found
    }

    fn step(
        &mut self,
        payload: &[u8],
        limits: &Limits,
        verify: bool,
    ) -> Option<Result<Content, PayloadError>> {
        let Some(body_len) = payload.len().checked_sub(FOOTER_BYTES) else {
            return Some(Err(PayloadError::Footer));
        };
        let (body, footer) = payload.split_at(body_len);
        let verify = verify && has_checksum(payload);
        let signed = &payload[..body_len + 2];
        if verify && self.summed < signed.len() {
            let end = signed.len().min(self.summed + SUMMED_BYTES);
            self.sum = crc64::update(self.sum, &signed[self.summed..end]);
            self.summed = end;
            return None;
        }
        let version = u16::from_le_bytes([footer[0], footer[1]]);
        let is_wrong = verify && self.sum.to_le_bytes() != footer[2..];
        if !code::is_read(version) || is_wrong {
            return Some(Err(PayloadError::Footer));
        }
        if is_long_text(body) {
            return self.copy_text(&body[TEXT_AT..]);
        }
        let end = body.len().min(self.at + self.window);
        let mut input = Input::new(&body[self.at..end], self.at as u64, end == body.len());
        input.expansion = self.expansion.unwrap_or(limits.expansion);
        let read = self.read(&mut input, limits, version);
        self.expansion = Some(input.expansion);
        let taken = input.at;
        self.at += taken;
        match read {
            Err(Halt::More(_)) => {
                // If an element is longer than the window, the window grows until it fits.
                self.window = match taken {
                    0 => 2 * self.window,
                    _ => STEP_BYTES,
                };
                None
            }
            Err(halt) => Some(Err(refused(halt))),
            Ok(content) => Some(restored(content)),
        }
    }

    /// Continues with a long uncompressed string, whose bytes are all there.
    fn copy_text(&mut self, text: &[u8]) -> Option<Result<Content, PayloadError>> {
        self.text.reserve_exact(text.len() - self.text.len());
        let begun = self.text.len();
        let end = text.len().min(begun + SUMMED_BYTES);
        self.text.extend_from_slice(&text[begun..end]);
        let is_done = end == text.len();
        is_done.then(|| restored(Content::Bytes(std::mem::take(&mut self.text))))
    }

    fn read(
        &mut self,
        input: &mut Input<'_>,
        limits: &Limits,
        version: u16,
    ) -> Result<Content, Halt> {
        if self.building.is_none() {
            let before = (input.at, input.expansion);
            let begun = input
                .u8()
                .and_then(|kind| Building::begin(code::type_of(kind, version), input, limits));
            if begun.is_err() {
                (input.at, input.expansion) = before;
            }
            self.building = Some(begun?);
        }
        let building = self.building.as_mut().expect("it has just been begun");
        building.go_on(input, limits)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{dump, dump_for, restore};
    use super::*;
    use slotwise_foundation::config::Config;
    use slotwise_foundation::structures::hash::{Hash, HashLimits};
    use slotwise_foundation::structures::list::List;
    use slotwise_foundation::structures::listpack::TextBuffer;
    use slotwise_foundation::structures::set::Set;

    fn in_steps(payload: &Payload<'_, Value>) -> (Vec<u8>, usize) {
        in_steps_for(payload, Dialect::Redis)
    }

    fn in_steps_for(payload: &Payload<'_, Value>, dialect: Dialect) -> (Vec<u8>, usize) {
        let dumping = Dumping::begin(payload, true, dialect);
        let mut dumping = dumping.expect("a value of a large form");
        let (mut out, mut steps) = (Vec::new(), 0);
        loop {
            let is_done = dumping.go_on(payload);
            out.extend(dumping.take());
            steps += 1;
            if is_done {
                return (out, steps);
            }
        }
    }

    fn back(payload: &[u8], verify: bool) -> (Result<Content, PayloadError>, usize) {
        let limits = Limits::of(&Config::default());
        let (mut restoring, mut steps) = (Restoring::of(payload), 1);
        while !restoring.go_on(payload, &limits, verify) {
            assert!(restoring.is_of(payload));
            steps += 1;
        }
        let found = restoring.into_found();
        (found.expect("it has come to its end"), steps)
    }

    /// Compares a value dumped and restored in steps with the value dumped at once.
    fn round(value: &Value, steps_min: usize) {
        let whole = Payload::Boxed(value);
        let (payload, steps) = in_steps(&whole);
        assert!(steps >= steps_min, "{steps} steps");
        let limits = Limits::of(&Config::default());
        let Ok(Content::Value(at_once)) = restore(&payload, &limits, true) else {
            panic!("a payload that can be restored at once");
        };
        let (Ok(Content::Value(found)), steps) = back(&payload, true) else {
            panic!("a payload that can be restored in steps");
        };
        assert!(steps >= steps_min, "{steps} steps");
        let bytes = |value: &Value| dump(&Payload::Boxed(value), false);
        assert_eq!(bytes(&found), bytes(&at_once));
        assert_eq!(found.elements(), value.elements());
    }

    fn hash_of(fields: usize, value_bytes: usize) -> Value {
        let limits = Limits::of(&Config::default()).hash;
        let mut hash = Hash::new();
        for number in 0..fields {
            let field = format!("field:{number}");
            hash.set(field.as_bytes(), &vec![b'v'; value_bytes], limits);
        }
        Value::Hash(hash)
    }

    #[test]
    fn large_values_come_back_from_steps_as_they_were() {
        let config = Limits::of(&Config::default());
        round(&hash_of(20_000, 20), 10);
        // Elements that are longer than a step.
        round(&hash_of(5, 300_000), 1);
        let mut set = Set::new();
        let mut zset = slotwise_foundation::structures::zset::Zset::new();
        let mut list = List::new();
        for number in 0..20_000 {
            let member = format!("member:{number}");
            set.add(member.as_bytes(), config.set);
            let options = Default::default();
            zset.add(
                member.as_bytes(),
                f64::from(number % 777),
                options,
                config.zset,
            );
            list.push(
                slotwise_foundation::structures::quicklist::End::Tail,
                member.as_bytes(),
                config.list,
            );
        }
        round(&Value::Set(set), 4);
        round(&Value::Zset(zset), 4);
        round(&Value::List(list), 2);
    }

    #[test]
    fn groups_of_a_stream_come_back_from_steps_as_they_were() {
        use slotwise_foundation::structures::stream::{StreamBuilder, StreamId};
        let mut builder = StreamBuilder::new();
        builder.numbers(0, StreamId::new(90_000, 0)).unwrap();
        for (name, consumers, owned) in
            [("a", 3, 3000u64), ("b", 5000, 1), ("c", 0, 0), ("d", 1, 1)]
        {
            let id = |consumer, entry| StreamId::new(1 + consumer * owned + entry, 7);
            let mut group = builder
                .group(name.as_bytes(), StreamId::new(80_000, 1), Some(5))
                .unwrap();
            for consumer in 0..consumers {
                for entry in 0..owned {
                    group.pending(id(consumer, entry), 1000, 1 + entry).unwrap();
                }
            }
            for consumer in 0..consumers {
                let place = group
                    .consumer(format!("consumer {consumer:05}").as_bytes(), 77, 77)
                    .unwrap();
                for entry in 0..owned {
                    group.own(Some(place), id(consumer, entry)).unwrap();
                }
            }
        }
        let stream = builder.finish().unwrap();
        round(&Value::Stream(stream.into()), 10);
    }

    #[test]
    fn a_long_string_goes_in_pieces() {
        let text: Vec<u8> = (0..1_000_000u32).map(|number| number as u8).collect();
        let (payload, steps) = in_steps(&Payload::Bytes(&text));
        assert!(steps > 10);
        let (Ok(Content::Bytes(found)), steps) = back(&payload, true) else {
            panic!("a string");
        };
        assert_eq!(found, text);
        assert!(steps >= 4, "two for the checksum, two for the bytes");
        // A wrong length is left to the general decoder.
        let with_length = |length: u32| {
            let mut other = payload.clone();
            other[2..6].copy_from_slice(&length.to_be_bytes());
            back(&other, false).0
        };
        assert!(matches!(
            with_length(1_000_001),
            Err(PayloadError::Content(_))
        ));
        let shorter = with_length(999_999);
        assert!(matches!(shorter, Ok(Content::Bytes(found)) if found[..] == text[..999_999]));
    }

    #[test]
    fn fields_keep_their_times_in_the_form_of_valkey() {
        let limits = HashLimits::default();
        for fields in [5, 5000] {
            let mut hash = Hash::new();
            for n in 0..fields {
                let time = (n % 3 == 0).then_some(4_000_000_000_000 + n);
                hash.set_until(format!("field:{n}").as_bytes(), b"value", time, limits);
            }
            let value = Value::Hash(hash);
            let whole = Payload::Boxed(&value);
            let mut payloads = vec![dump_for(&whole, true, Dialect::Valkey)];
            if fields > 512 {
                payloads.push(in_steps_for(&whole, Dialect::Valkey).0);
            }
            for payload in payloads {
                assert_eq!((payload[0], payload[payload.len() - 10]), (22, 80));
                let (Ok(Content::Value(found)), _) = back(&payload, true) else {
                    panic!("it is read");
                };
                let (Value::Hash(was), Value::Hash(is)) = (&value, &*found) else {
                    panic!("it stays a hash");
                };
                assert_eq!(is.len(), was.len());
                for (field, _, time) in was.fields() {
                    assert_eq!(is.time(field.text(&mut TextBuffer::new())), Some(time));
                }
            }
        }
    }

    #[test]
    fn small_values_are_not_cut_up() {
        let limits = HashLimits::default();
        let mut hash = Hash::new();
        hash.set(b"field", b"value", limits);
        assert!(
            Dumping::begin(&Payload::Boxed(&Value::Hash(hash)), true, Dialect::Redis).is_none()
        );
        assert!(Dumping::begin(&Payload::Bytes(b"short"), true, Dialect::Redis).is_none());
    }

    #[test]
    fn what_is_wrong_with_a_payload_is_found_in_steps_too() {
        let value = hash_of(20_000, 20);
        let (payload, _) = in_steps(&Payload::Boxed(&value));
        let mut broken = payload.clone();
        broken[100_000] ^= 1;
        assert!(matches!(back(&broken, true).0, Err(PayloadError::Footer)));
        assert!(matches!(back(b"short", true).0, Err(PayloadError::Footer)));
        for length in [11, 20, 1000, payload.len() / 2] {
            let mut cut = payload[..length].to_vec();
            cut.extend_from_slice(&payload[payload.len() - FOOTER_BYTES..]);
            let (found, _) = back(&cut, false);
            assert!(matches!(found, Err(PayloadError::Content(_))), "{length}");
        }
    }
}
