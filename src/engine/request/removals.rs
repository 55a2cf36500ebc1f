//! Finds the write of a pipeline that may need the memory which an earlier removal frees on another shard.
//!
//! The fragments of a split batch run in any order and cannot wait. Near `maxmemory`, such a write could therefore evict keys or be
//! refused before the removal has run. The planner makes it sequential instead.

use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::command::transactions::is_exec;
use crate::net::Connection;
use crate::resp::request::Args;
use crate::transaction::plan::{Order, Owners, merge};

use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::request::parse::{Item, distinct};
use crate::engine::request::window::declared_need;

/// The estimated memory for storing an argument, besides its bytes.
const ARGUMENT_OVERHEAD: u64 = 32;
/// An upper bound of the estimate for each byte of input.
const GROWTH_PER_BYTE_MAX: u64 = 8;
/// The writes of a batch whose size does not follow from their requests are assumed to take this fraction of `maxmemory` together.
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
        let (spec, owners) = (command.spec, || {
            declared_need(cx, command, args, false).owners
        });
        if !spec.arity.accepts(args.len()) {
            return false;
        }
        let is_script = matches!(spec.run, Run::Script { .. }) && !spec.flags.has(Flags::READONLY);
        if is_script || spec.flags.has(Flags::DENYOOM) {
            let bytes = args.iter_from(1).map(|it| it.len() as u64);
            self.growth += bytes.map(|it| it + it / 4 + ARGUMENT_OVERHEAD).sum::<u64>();
            let may_copy = matches!(spec.run, Run::Plan(..)) && !command.removes;
            self.has_unknown |= is_script || spec.flags.has(Flags::EXPANDS) || may_copy;
            let unknown = u64::from(self.has_unknown) * (cx.config.maxmemory / UNKNOWN_DIVISOR);
            if self.growth + unknown > room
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

impl Core {
    /// The index of the first of these requests that must follow an earlier removal. If that one is queued, its EXEC must.
    #[inline]
    pub(super) fn first_after_removal(
        &mut self,
        connection: &Connection,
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
                    return None;
                }
            }
        }
        let room = self.memory.room_for_batch(&self.cx, &self.clients);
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
