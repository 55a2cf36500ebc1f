//! Finds out what the output of a command has to wait for in lossless mode.
//!
//! Each shard records a *stamp* for the last write to each hash slot. A stamp is a sequence number in the replication stream, and the
//! control core publishes the *bound* below which all stamps are committed. A reply that uses data always needs the primary's lease. It
//! also needs a commit if one of its slots has a stamp that is not below the bound. A *term* identifies one period in which this server is
//! a primary, and each dependency records its term. So if the server is deposed and promoted again, the output that was held in the old
//! term is not released.
//!
//! Commands add their dependencies to `Context::dependency`. The code that runs them for a connection or a fragment takes the result from
//! there, and `commit_gates.rs` holds the output accordingly.

use std::sync::atomic::Ordering::SeqCst;

use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::spec::{Behavior, Flags, Run, Scope};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::key_link::{has_links, linked_slots};
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::Shard;
use slotwise_shard::replication::commit::Dependency;
use slotwise_store::effect::WriteStamps;

use crate::context::Context;
use crate::persistence::log::replicate;

impl Context {
    /// Starts or stops recording write stamps on a held shard, according to the term that the control core has published.
    #[inline]
    pub fn adopt_term(&mut self, shard: &mut Shard) {
        let term = self.links.lossless.tracked_term();
        if term
            != shard
                .effects
                .write_stamps
                .as_ref()
                .map(|stamps| stamps.term)
        {
            self.change_term(shard, term);
        }
    }

    #[cold]
    fn change_term(&mut self, shard: &mut Shard, term: Option<u32>) {
        replicate(self, shard);
        shard.effects.write_stamps = term.map(|term| Box::new(WriteStamps::new(term, self.shards)));
        if let Some(term) = term {
            replicate(self, shard);
            self.links.lossless.adopt(shard.index, term);
            self.links.control().wake_by_event();
        }
    }

    /// Gives a stamp to the writes that a shard has just appended to the replication stream.
    pub fn stamp_writes(&self, shard: &mut Shard) {
        let stamps = &self.links.stamps;
        let is_in_unit = shard.effects.is_in_unit();
        let Some(writes) = &mut shard.effects.write_stamps else {
            return;
        };
        if let Some(flow) = &mut shard.flow {
            if flow.cover(stamps, writes.has_pending(), is_in_unit) {
                self.links.control().wake_by_event();
            }
        } else if writes.has_pending() {
            // There is no replication stream at the moment. Reserve a stamp that commits cannot pass until a new stream begins, whose
            // full sync will include these writes.
            stamps.reserve();
        }
        if writes.has_pending() {
            writes.assign(stamps.next());
        }
    }

    /// Returns a stamp that covers all writes that this core has seen. Only the home shard has to be flushed for that, because other
    /// shards were flushed before their results came here.
    pub fn covering_stamp(&mut self) -> u64 {
        self.with_home(replicate);
        self.links.stamps.next()
    }

    /// The dependency of a read of one slot, or of the whole shard if `slot` is `None`.
    #[inline]
    pub fn read_dependency(&self, shard: &Shard, slot: Option<Slot>) -> Dependency {
        let Some(writes) = &shard.effects.write_stamps else {
            return Dependency::default();
        };
        let bound = self.links.lossless.bound.load(SeqCst);
        Dependency::new(writes.term, !writes.are_below(slot, bound))
    }

    /// The dependency of the messages and invalidations that a shard produces. They wait for the commit of all earlier writes.
    pub fn push_dependency(&self, shard: &Shard) -> Dependency {
        let state = &self.links.lossless;
        match &shard.effects.write_stamps {
            Some(writes)
                if !state.is_fenced.load(SeqCst)
                    || !writes.are_below(None, state.bound.load(SeqCst)) =>
            {
                Dependency::new(writes.term, true)
            }
            _ => Dependency::default(),
        }
    }

    /// Adds a dependency to those of the running request.
    #[inline]
    fn depend_on(&self, mut dependency: Dependency) {
        dependency.merge(self.dependency.get());
        self.dependency.set(dependency);
    }

    /// Records that the current reply depends on a key of `shard`.
    pub fn depend_on_key(&self, shard: &Shard, key: &[u8]) {
        if shard.effects.write_stamps.is_some() {
            self.depend_on(self.read_dependency(shard, Some(key_slot(key))));
        }
    }

    /// Records that the current reply depends on all keys of `shard`, and on the split transactions that have written them.
    pub fn depend_on_shard(&mut self, shard: &Shard) {
        self.round.depend_on_commit(shard.uncommitted);
        self.depend_on(self.read_dependency(shard, None));
    }

    /// Records that the current reply depends on the function libraries. Those change only while all shards are held, so any shard knows
    /// their last change. If `is_stateful` is true, the library may have kept a value that an earlier call has read, so the reply depends
    /// on the whole shard.
    pub fn depend_on_functions(&self, shard: &Shard, is_stateful: bool) {
        let state = &self.links.lossless;
        if let Some(writes) = &shard.effects.write_stamps
            && !state.is_fenced.load(SeqCst)
        {
            let bound = state.bound.load(SeqCst);
            let is_committed = if is_stateful {
                writes.are_below(None, bound)
            } else {
                writes.are_global_below(bound)
            };
            self.depend_on(Dependency::new(writes.term, !is_committed));
        }
    }

    /// Records that an ASK or TRYAGAIN error depends on `key`, because it reveals that the key is missing here.
    pub fn note_redirection(&self, shard: &Shard, key: &[u8], error: &ErrorReply) {
        if error.as_bytes().starts_with(b"ASK ") || error.as_bytes().starts_with(b"TRYAGAIN ") {
            self.depend_on_key(shard, key);
        }
    }

    /// Records the slots that a command has just read or written, on a shard that records write stamps.
    #[inline]
    pub fn note_command(&self, shard: &mut Shard, command: &Registered, args: &Args<'_>) {
        match command.spec.run {
            Run::Shard(_) if command.first_key > 0 && !(command.follows_links && has_links()) => {
                let slot = args.key(command.first_key.into()).slot;
                self.note_access(shard, Some(slot), shard.effects.has_written());
            }
            _ => self.note_wide_command(shard, command, args),
        }
    }

    /// Implements `note_command` for a command that may use more than one slot, or none.
    #[inline(never)]
    fn note_wide_command(&self, shard: &mut Shard, command: &Registered, args: &Args<'_>) {
        let spec = command.spec;
        let has_written = shard.effects.has_written();
        match spec.run {
            _ if command.publishes() => return self.depend_on(self.push_dependency(shard)),
            Run::Any(_) => return,
            // SORT with BY or GET reads keys that it does not declare.
            _ if command.first_key > 0
                && !command.is_global()
                && command.scope(args) == Scope::All =>
            {
                self.note_access(shard, None, false)
            }
            _ => {}
        }
        let places = key_places(spec, args).unwrap_or_default();
        for (place, _) in &places {
            let slot = key_slot(args.get(*place as usize));
            if shard.has_slot(slot) {
                self.note_access(shard, Some(slot), has_written);
            }
            // The command may have read the time series at the other end of a compaction rule. That counts only as a read, because a
            // write to that series marks its own slot.
            if command.follows_links {
                linked_slots(args.key(*place as usize).hash, |slot| {
                    if shard.has_slot(slot) {
                        self.note_access(shard, Some(slot), false);
                    }
                });
            }
        }
        // Assume that a command without declared keys has read the whole shard. Commands such as SAVE are exempt, because their replies
        // contain no data.
        let reads_all = (places.is_empty() || command.is_global()) && !command.is(Behavior::Saves);
        let writes_all = places.is_empty()
            && (has_written || spec.keys.is_empty() && spec.flags.has(Flags::WRITE));
        if writes_all || reads_all && !self.links.lossless.is_fenced.load(SeqCst) {
            self.note_access(shard, None, writes_all);
        }
    }

    /// Records a read or a write of one slot, or of the whole shard if `slot` is `None`.
    #[inline]
    fn note_access(&self, shard: &mut Shard, slot: Option<Slot>, is_write: bool) {
        if is_write && let Some(writes) = &mut shard.effects.write_stamps {
            writes.note_write(slot);
        }
        self.depend_on(self.read_dependency(shard, slot));
    }
}
