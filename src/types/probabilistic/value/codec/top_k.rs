//! The RDB encoding of a Top-K sketch.
//!
//! ```text
//!   k | width | depth | double decay | string cells | string of k records | k strings: a name and a NUL byte
//!   record = u32 fingerprint | u32 name length | 8 bytes | u32 count | 4 bytes          (little-endian)
//! ```
//!
//! A record is Redis's heap entry as it lies in memory, with a pointer and padding that Redis ignores on loading. The padding of
//! the first record holds the collision counter here. Redis truncates a name at a NUL byte, so its length field is unreliable.

use std::sync::Arc;

use super::layout::{Layout, Read, Written, begin_array, end, narrow};
use crate::top_k::{HeapEntry, K_MAX, TopKState};
use crate::{Array, TopK, View};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::module::{ModuleInput, ModuleType, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;

const RECORD_BYTES: usize = 24;
/// The fields of a record, as indexes of 32-bit words.
const FINGERPRINT: usize = 0;
const NAME_LEN: usize = 1;
const COUNT: usize = 4;
const PADDING: usize = 5;

fn name_of(entry: &HeapEntry) -> &[u8] {
    entry.name.as_ref().map_or(&[], |name| name)
}

/// Part 0 begins the cells. Each record and each name is a part of its own.
impl Layout for TopKState {
    const TYPE: ModuleType = ModuleType::new(Module::Bloom, "TopK-TYPE", 0..=0);

    /// The state so far, and k.
    type Decoded = (TopKState, usize);

    fn write_part(value: &View<'_, Self>, part: usize, writer: &mut ModuleWriter<'_>) -> Written {
        let state = value.state();
        let k = state.heap.len();
        let Some(index) = part.checked_sub(1) else {
            writer.unsigned(k as u64);
            writer.unsigned(state.width.into());
            writer.unsigned(state.depth.into());
            writer.double(state.decay);
            return Written::Array;
        };
        if let Some(entry) = state.heap.get(index) {
            let mut record = [0; RECORD_BYTES / 4];
            record[FINGERPRINT] = entry.fingerprint;
            record[NAME_LEN] = name_of(entry).len() as u32;
            record[COUNT] = entry.count;
            if index == 0 {
                record[PADDING] = state.collisions;
                writer.begin_string(k * RECORD_BYTES);
            }
            writer.string_piece(record.map(u32::to_le_bytes).as_flattened());
        } else if let Some(entry) = state.heap.get(index - k) {
            writer.string(&[name_of(entry), b"\0"].concat());
        } else {
            return Written::End;
        }
        Written::Fields
    }

    fn read_header(input: &mut ModuleInput<'_, '_>) -> Result<Self::Decoded, Halt> {
        let k = input.unsigned()?;
        if !(1..=K_MAX).contains(&k) {
            return Err(input.invalid("k is out of range"));
        }
        let state = TopKState {
            width: narrow(input)?,
            depth: narrow(input)?,
            decay: input.double()?,
            collisions: 0,
            heap: Vec::new(),
        };
        Ok((state, k as usize))
    }

    fn read_part(
        (state, k): &mut Self::Decoded,
        arrays: &mut Vec<Array>,
        _: usize,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Read<Self>, Halt> {
        let records = match &arrays[..] {
            [] => return begin_array(input, state.array_len()),
            [_] => return begin_array(input, Some((*k * RECORD_BYTES) as u64)),
            [_, records, ..] => records.bytes().as_chunks::<4>().0,
        };
        let field = |entry: usize, at| u32::from_le_bytes(records[entry * RECORD_BYTES / 4 + at]);
        let index = state.heap.len();
        if index == *k {
            state.collisions = field(0, PADDING);
            let heap = std::mem::take(&mut state.heap);
            let state = TopKState { heap, ..*state };
            return end(input, TopK::from_parts(state, arrays.swap_remove(0)));
        }
        let string = input.string()?;
        let Some(name) = string.strip_suffix(b"\0") else {
            return Err(input.invalid("an item does not end with a NUL byte"));
        };
        let (fingerprint, count) = (field(index, FINGERPRINT), field(index, COUNT));
        let is_used = !name.is_empty() || fingerprint != 0 || count != 0;
        state.heap.reserve_exact(*k - index);
        state.heap.push(HeapEntry {
            fingerprint,
            count,
            name: is_used.then(|| Arc::new(name.to_vec())),
        });
        Ok(Read::Fields)
    }
}
