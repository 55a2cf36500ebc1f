//! The RDB encoding of a suggestion dictionary.
//!
//! ```text
//!   count | count times: string text | double score | string payload        (each string ends with a NUL byte)
//! ```
//!
//! Version 2 (Redis 8.8) has an unused integer after each payload. Version 1 is written, which every Redis reads.

use crate::suggestions::{Suggestion, Suggestions, TEXT_BYTES_MAX};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::BATCH_BYTES;
use slotwise_foundation::codec::module::{ModuleCodec, ModuleInput, ModuleType, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;

/// Writes about `bytes` from `rank` on; true after the last suggestion.
fn write_from(
    dictionary: &Suggestions,
    writer: &mut ModuleWriter<'_>,
    rank: &mut usize,
    mut bytes: usize,
) -> bool {
    /// Finding a suggestion takes as long as writing this many bytes.
    const LOOKUP_BYTES: usize = 128;
    for suggestion in dictionary.iter_from(*rank) {
        let (text, payload) = (suggestion.text(), suggestion.payload_bytes());
        writer.string(&[text, b"\0"].concat());
        writer.double(suggestion.score.into());
        writer.string(&[payload, b"\0"].concat());
        *rank += 1;
        bytes = bytes.saturating_sub(LOOKUP_BYTES + text.len() + payload.len());
        if bytes == 0 {
            break;
        }
    }
    *rank == dictionary.len()
}

impl ModuleCodec for Suggestions {
    const TYPE: ModuleType = ModuleType::new(Module::Search, "trietype0", 1..=2);

    type Cursor = usize;
    /// With the number of suggestions that remain, and the encoding version.
    type Reader = (Suggestions, u64, u16);

    fn version(&self) -> u16 {
        1
    }

    fn begin_write(&self, writer: &mut ModuleWriter<'_>) -> Option<usize> {
        writer.unsigned(self.len() as u64);
        Some(0)
    }

    fn write_batch(&self, writer: &mut ModuleWriter<'_>, rank: &mut usize) -> bool {
        write_from(self, writer, rank, BATCH_BYTES)
    }

    fn write_walked(&mut self, writer: &mut ModuleWriter<'_>, elements: usize) -> bool {
        let (original, rank) = self.walked().expect("a walk has begun");
        write_from(original, writer, rank, elements.saturating_mul(1024))
    }

    fn begin_read(version: u16, input: &mut ModuleInput<'_, '_>) -> Result<Self::Reader, Halt> {
        Ok((Suggestions::default(), input.unsigned()?, version))
    }

    fn read_element(
        (dictionary, remaining, version): &mut Self::Reader,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Option<Self>, Halt> {
        if *remaining == 0 {
            return Ok(Some(std::mem::take(dictionary)));
        }
        let (text, score, payload) = (input.string()?, input.double()?, input.string()?);
        input.unsigned_if(*version >= 2)?;
        let [text, payload] = [&text, &payload].map(|it| &it[..it.len().saturating_sub(1)]);
        if text.len() > TEXT_BYTES_MAX || score.is_nan() {
            return Err(input.invalid("invalid suggestion"));
        }
        dictionary.insert(Suggestion::new(text, score as f32, payload));
        *remaining -= 1;
        Ok(None)
    }
}
