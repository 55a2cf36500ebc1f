//! Finds the write of a pipeline that may need the memory which an earlier removal frees on another shard.
//!
//! The fragments of a split batch run in any order and cannot wait. Near `maxmemory`, such a write could therefore evict keys or be
//! refused before the removal has run. The planner makes it sequential instead.

use crate::net::Connection;
use slotwise_dispatch::script_lookup::Lookup;
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::transaction::plan::{Order, Owners, merge};

use crate::context::Context;
use crate::core::Core;
use crate::request::parse::{Item, distinct};
use crate::request::window::declared_need;

/// The estimated memory for storing an argument, besides its bytes.
const ARGUMENT_OVERHEAD: u64 = 32;
/// An upper bound of the estimate for each byte of input.
const GROWTH_PER_BYTE_MAX: u64 = 8;
/// The writes of a batch whose size cannot be estimated are assumed to take this fraction of `maxmemory` together.
const UNKNOWN_DIVISOR: u64 = 4;

/// What the requests of the batch that is being filled do to memory.
#[derive(Default)]
pub(super) struct Removals {
    /// The shards on which they remove data.
    shards: Owners,
    /// The estimated bytes that they add.
    growth: u64,
    /// The growth of some is unknown.
    has_unknown: bool,
}

impl Removals {
    /// Adds a request. True if it must follow an earlier removal, because the batch may need more than `room` bytes.
    fn add(
        &mut self,
        cx: &Context,
        command: &'static Registered,
        args: &Args<'_>,
        room: u64,
    ) -> bool {
        if !command.spec.arity.accepts(args.len()) {
            return false;
        }
        let owners = || declared_need(cx, command, args, false).owners;
        if may_add_data(command) {
            match expected_growth(cx, command, args) {
                Some(bytes) => self.growth = self.growth.saturating_add(bytes),
                None => self.has_unknown = true,
            }
            let unknown = u64::from(self.has_unknown) * (cx.config.maxmemory / UNKNOWN_DIVISOR);
            if self.growth.saturating_add(unknown) > room
                && (self.shards.len() > 1 || self.shards.len() == 1 && self.shards != owners())
            {
                return true;
            }
        }
        if command.removes {
            merge(&mut self.shards, &owners());
        }
        false
    }
}

fn may_add_data(command: &Registered) -> bool {
    match command.spec.run {
        Run::Script { .. } => !command.spec.flags.has(Flags::READONLY),
        _ => command.spec.flags.has(Flags::DENYOOM),
    }
}

/// The estimated bytes that a well-formed write adds, unless they follow neither from its arguments nor from its earlier runs.
fn expected_growth(cx: &Context, command: &Registered, args: &Args<'_>) -> Option<u64> {
    let spec = command.spec;
    let arguments_from = |first: usize| -> u64 {
        let lengths = args.iter_from(first).map(|argument| argument.len() as u64);
        lengths
            .map(|bytes| bytes + bytes / 4 + ARGUMENT_OVERHEAD)
            .sum()
    };
    match spec.run {
        Run::Script { source, .. } => {
            let measured = cx.scripting.scripts().known(source, args)?.stored_bytes?;
            // The script and the number of its keys are not stored.
            Some(measured.max(arguments_from(3)))
        }
        // It may copy other values, as COPY and SUNIONSTORE do.
        Run::Plan(..) if !command.removes => None,
        _ if spec.flags.has(Flags::EXPANDS) => Some(
            command
                .spec
                .padding_max
                .map(|padding_max| padding_max(args))?
                .saturating_add(arguments_from(1)),
        ),
        _ => Some(arguments_from(1)),
    }
}

impl Core {
    /// The index of the first of these requests that must follow an earlier removal. If that one is queued, its EXEC must.
    /// Before a new batch, it also notes whether there is any room, on which [`Core::is_out_of_memory`] depends.
    #[inline]
    pub(super) fn first_after_removal(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        items: &[Item],
    ) -> Option<usize> {
        if !self.memory.is_limited() {
            return None;
        }
        let client = &connection.client;
        match &connection.batch {
            Some(batch) if batch.order != Order::Split => return None,
            Some(_) => {}
            None => {
                // Earlier removals may have run inline. Other cores must know of the room before the next batch reaches them.
                if !std::mem::take(&mut self.reading.removals).shards.is_empty() {
                    self.cx.publish();
                }
                if let ([only], None) = (items, &client.multi)
                    && !only.command.is_some_and(|it| it.removes)
                {
                    connection.pacing.had_room = false; // a single request needs no order
                    return None;
                }
            }
        }
        let room = self.memory.room_for_batch(&self.cx, &self.clients);
        if connection.batch.is_none() {
            connection.pacing.had_room = room > 0;
        }
        let input = all.parts().0.len() + client.multi.as_ref().map_or(0, |it| it.input_bytes);
        let most = GROWTH_PER_BYTE_MAX * input as u64 + self.cx.config.maxmemory / UNKNOWN_DIVISOR;
        match most > room && !client.primary {
            true => self.search_after_removal(connection, all, items, room),
            false => None,
        }
    }

    #[inline(never)]
    fn search_after_removal(
        &mut self,
        connection: &Connection,
        all: &Args<'_>,
        items: &[Item],
        room: u64,
    ) -> Option<usize> {
        let (cx, removals) = (&self.cx, &mut self.reading.removals);
        let commands = || distinct(items).filter_map(|it| it.command);
        let multi = connection.client.multi.as_ref();
        if let Some(multi) = multi.filter(|_| commands().any(is_exec)) {
            let mut queue = multi.queue.iter();
            if queue.any(|it| removals.add(cx, it.command, &it.args(all.caller), room)) {
                return Some(0);
            }
        }
        if removals.shards.is_empty() && !commands().any(|it| it.removes) {
            // Until a removal appears, the length of the input stands for the estimate.
            removals.growth = removals.growth.max(2 * u64::from(items.last()?.end));
            return None;
        }
        items.iter().position(|item| {
            item.command
                .is_some_and(|it| removals.add(cx, it, &item.hashed_args(all), room))
        })
    }
}
