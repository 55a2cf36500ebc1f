//! The RDB encoding of a count-min sketch.
//!
//! ```text
//!   width | depth | total | string counters
//! ```

use super::layout::{Layout, Read, Written, begin_array, end, narrow};
use crate::count_min::CountMinState;
use crate::{Array, CountMin, View};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::codec::module::{ModuleInput, ModuleType, ModuleWriter};
use slotwise_foundation::codec::problem::Halt;

impl Layout for CountMinState {
    const TYPE: ModuleType = ModuleType::new(Module::Bloom, "CMSk-TYPE", 0..=0);

    type Decoded = CountMinState;

    fn write_part(value: &View<'_, Self>, part: usize, writer: &mut ModuleWriter<'_>) -> Written {
        if part > 0 {
            return Written::End;
        }
        let state = value.state();
        writer.unsigned(state.width.into());
        writer.unsigned(state.depth.into());
        writer.unsigned(state.total);
        Written::Array
    }

    fn read_header(input: &mut ModuleInput<'_, '_>) -> Result<Self, Halt> {
        Ok(CountMinState {
            width: narrow(input)?,
            depth: narrow(input)?,
            total: input.unsigned()?,
        })
    }

    fn read_part(
        state: &mut Self,
        arrays: &mut Vec<Array>,
        _: usize,
        input: &mut ModuleInput<'_, '_>,
    ) -> Result<Read<Self>, Halt> {
        match arrays.pop() {
            None => begin_array(input, state.array_len()),
            Some(counters) => end(input, CountMin::from_parts(*state, counters)),
        }
    }
}
