//! Decides where a running section stops: for a locked key, for a worker, or for memory. It never stops within a range of requests that
//! belong together (`dependent.rs`). Such a range lies within a *window*, the requests that were parsed together.

use std::ops::Range;

use slotwise_dispatch::spec::Flags;
use slotwise_shard::mesh::fragment::FragmentRequest;
use slotwise_shard::mesh::section::Extras;

use crate::core::Core;
use crate::request::backpressure::{batch_bytes_max, may_be_large};
use crate::request::dependent::{Access, are_related, end_of_range};
use crate::request::long_command::{RANGE_WAITS_MAX, locked_key};
use crate::request::neighbors::UsedSlots;
use crate::request::parse::LOOKAHEAD;

use super::Execution;

impl Execution<'_> {
    /// Whether the current section may stop, and continue after other clients' requests.
    #[inline]
    pub(super) fn may_stop(&self) -> bool {
        self.split.is_none() || self.section.is_whole
    }

    /// The number of the section's requests that workers are running.
    #[inline]
    pub(super) fn long_commands(&self) -> usize {
        let extras = self.section.extras.as_ref();
        extras.map_or(0, |extras| extras.long.len())
    }

    /// Under backpressure: whether a section that has not begun returns home, because its first request is large or may be.
    #[cold]
    pub(super) fn awaits_allowance(&mut self, core: &Core, command: u16) -> bool {
        let args = self.fragment.args(&self.fragment.requests[self.ends.len()]);
        if self.section.is_granted || args.caller.primary || self.long_commands() > 0 {
            return false;
        }
        let command = core.cx.table.by_id(command);
        let view = &core.cx.allowance;
        let size = || command.reply_size(&self.held[self.at], &args);
        let bytes = match command.has_one_key().then(size).flatten() {
            Some(bytes) if bytes >= view.large => Some(bytes),
            None if self.growth.get() >= view.slice && may_be_large(&core.cx, command) => Some(0),
            _ => None,
        };
        bytes
            .inspect(|_| self.section.extras().wanted_bytes = bytes)
            .is_some()
    }

    /// Whether a section that has reserved no memory ends here, because its replies have outgrown what a batch may reserve.
    #[inline]
    pub(super) fn ends_early(&mut self, core: &Core) -> bool {
        if !self.section.has(|extras| extras.is_unreserved) {
            return false;
        }
        let bytes = self.reply_bytes();
        let extras = self.section.extras();
        let running: usize = extras.long.iter().map(|long| long.reserved.get()).sum();
        extras.has_ended_early =
            bytes + running > batch_bytes_max(&core.cx, core.cx.free_allowance());
        extras.has_ended_early
    }

    /// Whether the next request has to wait for long commands, its own section's or those that lock keys. A batch that spans shards
    /// cannot wait.
    #[inline]
    pub(super) fn awaits_workers(&mut self, core: &Core) -> bool {
        let is_resumed_write =
            |extras: &Extras| extras.long.last().is_some_and(|long| long.inputs.is_some());
        if !self.may_stop() || self.section.has(is_resumed_write) {
            return false;
        }
        let index = self.ends.len();
        let next = core.cx.table.by_id(self.fragment.requests[index].command);
        // Until its batch has ended, a blocked client could not be unblocked or disconnected.
        self.long_commands() > 0 && next.spec.flags.has(Flags::BLOCKING)
            || self.section.is_waiting() && self.fragment.window_starts.contains(&index)
            || core.cx.links.locks.has_any() && self.awaits_key(core)
    }

    /// Whether the next request begins a range that needs a locked key.
    #[cold]
    fn awaits_key(&mut self, core: &Core) -> bool {
        let Some(range) = self.next_range(core) else {
            return false;
        };
        let is_several = range.len() > 1 && !self.fragment.is_replayed();
        let locked = self.fragment.requests[range].iter().find_map(|request| {
            let command = core.cx.table.by_id(request.command);
            locked_key(&core.cx, command, &self.fragment.args(request))
        });
        match locked {
            Some(lock) if self.section.extras().lock_waits < RANGE_WAITS_MAX => {
                let extras = self.section.extras();
                extras.lock_waits += u8::from(is_several);
                extras.awaited.push(lock);
                true
            }
            _ => {
                self.section
                    .extras
                    .iter_mut()
                    .for_each(|extras| extras.lock_waits = 0);
                false
            }
        }
    }

    /// The range of related requests that begins with the next one, unless that belongs to an earlier range.
    fn next_range(&mut self, core: &Core) -> Option<Range<usize>> {
        let fragment = self.fragment;
        let index = self.ends.len();
        let access = |index: usize| {
            let request = &fragment.requests[index];
            let command = core.cx.table.by_id(request.command);
            let key = fragment
                .key(request)
                .filter(|_| command.has_one_key() && !command.follows_links);
            Access {
                command: Some(command),
                slot: key.map(|key| key.slot),
            }
        };
        // The commands of an EXEC belong together, whatever their keys.
        let include_exec = |end: usize| {
            let earlier = fragment
                .execs
                .partition_point(|unit| unit.requests.start < end);
            fragment.execs[..earlier]
                .last()
                .map_or(end, |unit| unit.requests.end.max(end))
        };
        let mut found = None;
        while self.range_end <= index {
            let start = self.range_end;
            let mut added = start..include_exec(start + 1);
            while !added.is_empty() {
                let window_end = self.window_of(added.end - 1).end;
                let end = end_of_range(added, window_end, are_related, access);
                added = end..include_exec(end);
            }
            self.range_end = added.end;
            found = (start == index).then_some(start..added.end);
        }
        found
    }

    /// Runs the job that the current request has returned, unless it may go to a worker.
    ///
    /// The section continues behind a read, but a write to its keys would have to wait for the worker. It stops for a write, whose
    /// result is stored just before the next request runs.
    #[cold]
    pub(super) fn run_job_unless_allowed(&mut self, core: &mut Core, request: &FragmentRequest) {
        let started = core.long.started.as_ref().expect("the command is long");
        let index = self.ends.len();
        let window = self.window_of(index);
        let used = |indexes: Range<usize>| self.used_slots(core, indexes);
        let would_divide = match started.is_write() {
            true => used(window.start..index).is_related_to(&used(index..window.end)),
            false => used(index + 1..window.end).changes(&used(index..index + 1)),
        };
        if would_divide {
            // As if a worker had run the job, the section will stop before its next window, so that other clients go first.
            self.section.extras().awaited.push(started.running());
            core.run_job_here(self.held, &self.fragment.args(request), &mut self.out);
        }
    }

    /// The requests of the section that may have been parsed together with the one at `index`. In the stream of a primary, which has
    /// already decided what runs between its commands, that is only the request itself.
    fn window_of(&self, index: usize) -> Range<usize> {
        if self.fragment.is_replayed() {
            return index..index + 1;
        }
        let starts = &self.fragment.window_starts;
        let (earlier, later) = starts.split_at(starts.partition_point(|start| *start <= index));
        let start = index
            .saturating_sub(LOOKAHEAD - 1)
            .max(self.section.first as usize);
        let end = self.section_end.min(index + LOOKAHEAD);
        earlier.last().map_or(start, |known| start.max(*known))
            ..later.first().map_or(end, |known| end.min(*known))
    }

    fn used_slots(&self, core: &Core, indexes: Range<usize>) -> UsedSlots {
        let mut used = UsedSlots::default();
        for request in &self.fragment.requests[indexes] {
            used.add(
                core.cx.table.by_id(request.command),
                &self.fragment.args(request),
            );
        }
        used
    }
}
