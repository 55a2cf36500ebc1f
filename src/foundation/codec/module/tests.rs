//! Tests of the module encoding, with a small type of their own.

use super::*;
use crate::base::lzf::LzfError;
use crate::base::random::Random;
use crate::codec::BATCH_BYTES;
use crate::codec::problem::Problem;
use crate::config::Config;

#[derive(Debug, Default, PartialEq)]
struct Sample {
    count: u64,
    ratio: f64,
    bytes: Vec<u8>,
    /// Writes `bytes` in batches instead of as one, possibly compressed, string.
    is_batched: bool,
}

impl ModuleCodec for Sample {
    const TYPE: ModuleType = ModuleType::new(Module::Bloom, "Sample-_9", 2..=3);
    type Cursor = usize;
    type Reader = (Sample, StringReader);

    fn begin_write(&self, writer: &mut ModuleWriter<'_>) -> Option<usize> {
        writer.unsigned(self.count);
        writer.double(self.ratio);
        match self.is_batched {
            true => writer.begin_string(self.bytes.len()),
            false => writer.string(&self.bytes),
        }
        self.is_batched.then_some(0)
    }

    fn write_batch(&self, writer: &mut ModuleWriter<'_>, at: &mut usize) -> bool {
        let end = self.bytes.len().min(*at + BATCH_BYTES);
        writer.string_piece(&self.bytes[std::mem::replace(at, end)..end]);
        end == self.bytes.len()
    }

    fn begin_read(_: u16, input: &mut ModuleInput<'_, '_>) -> Result<Self::Reader, Halt> {
        let sample = Sample {
            count: input.unsigned()?,
            ratio: input.double()?,
            ..Sample::default()
        };
        Ok((sample, input.begin_string()?))
    }

    fn read_element(
        (sample, string): &mut Self::Reader,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Option<Self>, Halt> {
        let is_complete = input.string_piece_into(string, &mut sample.bytes)?;
        Ok(is_complete.then(|| std::mem::take(sample)))
    }
}

fn sample(bytes: &[u8]) -> Sample {
    Sample {
        count: 300,
        ratio: 0.5,
        bytes: bytes.to_vec(),
        is_batched: false,
    }
}

fn encode(sample: &Sample) -> Vec<u8> {
    let mut writer = Writer::new(true);
    if let Some(mut cursor) = Codec::begin_write(sample, &mut writer) {
        while !Codec::write_batch(sample, &mut writer, &mut cursor) {}
    }
    writer.out
}

/// Decodes bytes that arrive `chunk` at a time. Also returns the most that had to be buffered.
fn decode(bytes: &[u8], chunk: usize) -> Result<(Sample, usize), Problem> {
    let limits = Limits::of(&Config::default());
    let (mut at, mut end, mut buffered, mut reader) = (0, 0, 0, None);
    loop {
        let mut input = Input::new(&bytes[at..end], at as u64, end == bytes.len());
        let result = match &mut reader {
            Some(reader) => <Sample as Codec>::read_element(reader, &mut input, &limits),
            None => <Sample as Codec>::begin_read(MODULE_2, &mut input, &limits).map(|begun| {
                reader = Some(begun);
                None
            }),
        };
        match result {
            Ok(Some(sample)) => return Ok((sample, buffered)),
            Ok(None) => at += input.at,
            Err(Halt::More(_)) => end = bytes.len().min(end.saturating_add(chunk)),
            Err(Halt::Bad(problem)) => return Err(problem),
        }
        buffered = buffered.max(end - at);
    }
}

/// Bytes with both literal runs and distant back-references.
fn compressible(len: usize) -> Vec<u8> {
    let mut random = Random::new(1);
    let block: Vec<u8> = (0..8000).map(|_| random.next_u64() as u8).collect();
    block.iter().cycle().take(len).copied().collect()
}

#[test]
fn an_id_holds_the_name_and_the_version() {
    let json = ModuleType::new(Module::Json, "ReJSON-RL", 2..=4);
    let id = ModuleId(0x45e2_5238_df91_2c03);
    assert_eq!((id.name().as_str(), id.version()), ("ReJSON-RL", 3));
    assert!(json.reads(id) && !Sample::TYPE.reads(id));
    let readable = (0..1024).filter(|version| json.reads(ModuleId(json.id | version)));
    assert_eq!(readable.collect::<Vec<_>>(), [2, 3, 4]);
}

#[test]
fn fields_are_tagged_and_followed_by_the_end_tag() {
    let bytes = encode(&sample(b"ab"));
    let id = ModuleId(u64::from_be_bytes(bytes[1..9].try_into().unwrap()));
    assert_eq!((id.name().as_str(), id.version()), ("Sample-_9", 3));
    let fields = b"\x02\x41\x2c\x04\0\0\0\0\0\0\xe0\x3f\x05\x02ab\0";
    assert_eq!(bytes[9..], fields[..]);
    let mut input = Input::new(fields, 0, true);
    let skipped: Vec<_> = (0..4).map(|_| skip_field(&mut input).unwrap()).collect();
    assert_eq!(
        (skipped, input.left()),
        (vec![false, false, false, true], 0)
    );
}

#[test]
fn strings_of_every_encoding_are_decoded_without_being_buffered() {
    let (zeros, long) = (vec![0; 300_000], compressible(200_000));
    for bytes in [&b""[..], b"-7", b"70000", b"text", &zeros, &long] {
        for is_batched in [false, true] {
            let encoded = encode(&Sample {
                is_batched,
                ..sample(bytes)
            });
            assert!(is_batched || encoded.len() < 30 + bytes.len() / 2);
            for chunk in [1, 7, 5000, usize::MAX] {
                let (decoded, buffered) = decode(&encoded, chunk).unwrap();
                assert!(decoded == sample(bytes));
                assert_eq!(decoded.bytes.capacity(), bytes.len());
                assert!(buffered <= chunk.saturating_add(40), "{buffered}");
            }
        }
    }
}

#[test]
fn a_truncated_value_is_refused() {
    for bytes in [&b"text"[..], &[0; 1000]] {
        let encoded = encode(&sample(bytes));
        for len in 0..encoded.len() {
            assert_eq!(
                decode(&encoded[..len], 3).unwrap_err().what,
                What::Truncated
            );
        }
    }
}

#[test]
fn wrong_fields_and_lengths_are_refused() {
    let head = &encode(&sample(b""))[..21];
    for (tail, what) in [
        (&b"\x02\x01\0"[..], What::ModuleField("expected a string")),
        (
            b"\x05\0\x02\x01\0",
            What::ModuleField("more fields than expected"),
        ),
        (b"\x05\x81\x7f\0\0\0\0\0\0\0abc", What::Truncated),
        (b"\x05\x81\xff\0\0\0\0\0\0\0abc", What::TooLong),
        (b"\x05\xc3\x02\x02\0a\0", What::Lzf(LzfError::WrongLength)),
        (
            b"\x05\xc3\x03\x01\x01ab\0",
            What::Lzf(LzfError::WrongLength),
        ),
        (b"\x05\xc3\x02\x02\x01ab\0", What::Lzf(LzfError::Truncated)),
        (
            b"\x05\xc3\x02\x03\x20\0\0",
            What::Lzf(LzfError::BeforeBeginning),
        ),
    ] {
        for chunk in [1, 100] {
            let problem = decode(&[head, tail].concat(), chunk).unwrap_err();
            assert_eq!(problem.what, what, "{tail:?}");
        }
    }
}
