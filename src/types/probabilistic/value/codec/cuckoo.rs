//! The RDB encoding of a cuckoo filter.
//!
//! ```text
//!   sub-filters | buckets | items | deletions | bucket size | max iterations | expansion
//!   for each sub-filter: buckets | string fingerprints
//! ```

use super::layout::{Layout, Read, Written, begin_array, end, narrow};
use crate::cuckoo::CuckooState;
use crate::{Array, Cuckoo, View};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::module::{ModuleInput, ModuleType, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;

/// Part `n` begins sub-filter `n`.
impl Layout for CuckooState {
    const TYPE: ModuleType = ModuleType::new(Module::Bloom, "MBbloomCF", 4..=4);

    /// The state, and the announced number of sub-filters.
    type Decoded = (CuckooState, u16);

    fn write_part(value: &View<'_, Self>, part: usize, writer: &mut ModuleWriter<'_>) -> Written {
        let state = value.state();
        if part == 0 {
            writer.unsigned(value.arrays() as u64);
            writer.unsigned(state.buckets);
            writer.unsigned(state.items);
            writer.unsigned(state.deletions);
            writer.unsigned(state.bucket_size.into());
            writer.unsigned(state.max_iterations.into());
            writer.unsigned(state.expansion.into());
        }
        if part == value.arrays() {
            return Written::End;
        }
        writer.unsigned(value.array_len(part) as u64 / u64::from(state.bucket_size));
        Written::Array
    }

    fn read_header(input: &mut ModuleInput<'_, '_>) -> Result<Self::Decoded, Halt> {
        let count = narrow(input)?;
        let state = CuckooState {
            buckets: input.unsigned()?,
            items: input.unsigned()?,
            deletions: input.unsigned()?,
            bucket_size: narrow(input)?,
            max_iterations: narrow(input)?,
            expansion: narrow(input)?,
        };
        Ok((state, count))
    }

    fn read_part(
        (state, count): &mut Self::Decoded,
        arrays: &mut Vec<Array>,
        part: usize,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Read<Self>, Halt> {
        if part == usize::from(*count) {
            return end(input, Cuckoo::from_parts(*state, std::mem::take(arrays)));
        }
        let slots = input.unsigned()?.checked_mul(state.bucket_size.into());
        begin_array(
            input,
            state.array_len(part).filter(|len| Some(*len) == slots),
        )
    }
}
