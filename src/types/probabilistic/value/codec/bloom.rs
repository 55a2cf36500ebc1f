//! The RDB encoding of a Bloom filter.
//!
//! ```text
//!   items | sub-filters | options | expansion
//!   for each sub-filter: capacity | double error rate | hashes | double bits per item | bits | log2 | string bitmap | items
//! ```

use smallvec::SmallVec;

use super::layout::{Layout, Read, Written, begin_array, end, narrow};
use crate::bloom::{BloomState, HALVINGS_MAX, SubFilter};
use crate::{Array, Bloom, View};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::module::{ModuleInput, ModuleType, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;

/// Part `n` ends sub-filter `n - 1` and begins sub-filter `n`.
impl Layout for BloomState {
    const TYPE: ModuleType = ModuleType::new(Module::Bloom, "MBbloom--", 4..=4);

    /// The state so far, and the announced number of sub-filters.
    type Decoded = (BloomState, usize);

    fn write_part(value: &View<'_, Self>, part: usize, writer: &mut ModuleWriter<'_>) -> Written {
        let state = value.state();
        if part == 0 {
            writer.unsigned(state.items);
            writer.unsigned(state.filters.len() as u64);
            writer.unsigned(state.options.into());
            writer.unsigned(state.expansion.into());
        } else {
            writer.unsigned(state.filters[part - 1].items);
        }
        let Some(filter) = state.filters.get(part) else {
            return Written::End;
        };
        writer.unsigned(filter.capacity);
        writer.double(filter.error_rate);
        writer.unsigned(filter.hashes.into());
        writer.double(filter.bits_per_item);
        writer.unsigned(filter.bits);
        writer.unsigned(filter.bits_log2.into());
        Written::Array
    }

    fn read_header(input: &mut ModuleInput<'_, '_>) -> Result<Self::Decoded, Halt> {
        let (items, count) = (input.unsigned()?, narrow(input)?);
        if !(1..=HALVINGS_MAX).contains(&count) {
            return Err(input.invalid("invalid number of sub-filters"));
        }
        let state = BloomState {
            items,
            options: narrow(input)?,
            expansion: narrow(input)?,
            filters: SmallVec::new(),
        };
        Ok((state, count))
    }

    fn read_part(
        (state, count): &mut Self::Decoded,
        arrays: &mut Vec<Array>,
        part: usize,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Read<Self>, Halt> {
        if part > 0 {
            // Repeating this after missing bytes does no harm.
            state.filters[part - 1].items = input.unsigned()?;
        }
        if part == *count {
            return end(
                input,
                Bloom::from_parts(state.clone(), std::mem::take(arrays)),
            );
        }
        let filter = SubFilter {
            capacity: input.unsigned()?,
            error_rate: input.double()?,
            hashes: narrow(input)?,
            bits_per_item: input.double()?,
            bits: input.unsigned()?,
            bits_log2: narrow(input)?,
            items: 0,
        };
        let array = begin_array(input, filter.is_valid().then_some(filter.bits / 8))?;
        state.filters.push(filter);
        Ok(array)
    }
}
