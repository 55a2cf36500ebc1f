//! The memory budget of the running script.
//!
//! Garbage is not charged: the heap may grow to twice the budget, and is collected well before that (`build.rs`). Reading one value
//! whole is not charged either, because the budget grows with the largest reply that the script has received.

use mlua::{Lua, WeakLua};

use super::frame;
use slotwise_foundation::base::budget::{Budget, process_bytes_max};
use slotwise_foundation::resp::Reply;

/// Shorter replies do not raise the budget.
const LARGE_REPLY_BYTES: usize = 16 << 10;
/// The bytes of Lua's heap that one byte of an aggregate reply is allowed to take.
const TABLE_BYTES_PER_BYTE: usize = 16;

/// See the module documentation.
#[derive(Default)]
pub(super) struct ScriptBudget {
    lua: Option<WeakLua>,
    /// The limit of the heap between scripts, which no budget exceeds.
    heap_max: usize,
    /// The limit of the heap without any reply.
    heap_base: usize,
    request: Budget,
    /// What the largest reply so far has added to the budget.
    added: usize,
}

impl ScriptBudget {
    /// For an interpreter whose heap never exceeds `heap_max` bytes; zero means no limit.
    pub fn new(lua: &Lua, heap_max: usize) -> Self {
        ScriptBudget {
            lua: Some(lua.weak()),
            heap_max: if heap_max == 0 { usize::MAX } else { heap_max },
            ..Self::default()
        }
    }

    /// Begins a run with the budget of its `request`, in addition to `reserved` bytes for what the heap holds already.
    pub fn begin(&mut self, request: Budget, reserved: usize) {
        (self.request, self.added) = (request, 0);
        self.heap_base = reserved + 2 * request.left();
        frame::BUDGET.set(request);
        if self.heap_base < self.heap_max {
            self.limit_allocator(self.heap_base);
        }
    }

    /// Restores the limit that applies between scripts.
    pub fn end(&self) {
        if self.heap_base < self.heap_max {
            self.limit_allocator(self.heap_max);
        }
    }

    /// The size at which allocations fail.
    pub fn heap_limit(&self) -> usize {
        self.heap_max.min(self.heap_base + 2 * self.added)
    }

    /// Makes room for the reply of a command, before it is converted. True if the limit has changed.
    #[inline]
    pub fn make_room_for(&mut self, reply: &[u8]) -> bool {
        if reply.len() < LARGE_REPLY_BYTES {
            return false;
        }
        let factor = if reply[0] == b'$' {
            1
        } else {
            TABLE_BYTES_PER_BYTE
        };
        let needed = (factor * reply.len()).min(process_bytes_max() as usize / 4);
        if needed <= self.added {
            return false;
        }
        self.added = needed;
        frame::BUDGET.set(self.raised(self.request));
        self.limit_allocator(self.heap_limit());
        true
    }

    /// Lets the script's own reply contain the largest one that it has received.
    #[inline]
    pub fn raise_for(&self, reply: &mut Reply<'_>) {
        if self.added > 0 {
            reply.set_budget(self.raised(reply.budget()));
        }
    }

    fn raised(&self, budget: Budget) -> Budget {
        Budget::new(budget.left() + self.added.min(self.heap_max))
    }

    fn limit_allocator(&self, bytes: usize) {
        let lua = self.lua.as_ref().expect("the budget has an interpreter");
        // This fails only for a Lua state with a foreign allocator.
        let _ = lua.upgrade().set_memory_limit(bytes);
    }
}
