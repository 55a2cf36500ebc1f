//! Loads the cold values of a request's keys before its handler runs, so that a read error fails it before any change.

use super::keys::key_places;
use super::table::{Registered, is_exec};
use crate::client::Client;
use crate::spec::{Behavior, Flags};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_shard::{Shard, Shards};
use slotwise_store::tier::unreadable;

impl Registered {
    /// Whether a request needs the values of its keys.
    #[inline]
    pub fn needs_values(&self, args: &Args<'_>) -> bool {
        let reads = |option: &[u8]| matches!(option, [b'g' | b'G' | b'i' | b'I', ..]);
        match self.behavior {
            Behavior::IgnoresValues | Behavior::Watch => false,
            Behavior::ReadsByOption => args.len() > 3 && args.iter_from(3).any(reads),
            _ => true,
        }
    }

    /// Whether a request is a write that only deletes or replaces keys whose values the disk tier cannot read, or flushes databases while
    /// there are such keys. For EXEC, that must be true of all its writes.
    #[cold]
    pub fn removes_unreadable_values(&self, args: &Args<'_>, client: &Client) -> bool {
        if let Some(multi) = client.multi.as_ref().filter(|_| is_exec(self)) {
            return multi.queue.iter().all(|queued| {
                let command = queued.command;
                let args = queued.args.args(args.caller);
                !command.spec.flags.any(Flags::CHANGES)
                    || command.removes_unreadable_values(&args, client)
            });
        }
        if matches!(self.spec.name, "FLUSHALL" | "FLUSHDB") {
            return unreadable::has_reports();
        }
        let keys = self.distinct_keys(args);
        self.spec.flags.has(Flags::WRITE)
            && !self.needs_values(args)
            && !keys.is_empty()
            && keys.iter().all(|key| unreadable::is_reported(key.bytes))
    }

    /// Visits the declared keys of a request with a valid number of arguments.
    #[inline]
    pub fn for_each_key<'a>(&self, args: &Args<'a>, mut visit: impl FnMut(Key<'a>)) {
        if self.has_one_key() && self.first_key > 0 {
            return visit(args.key(self.first_key.into()));
        }
        for (place, _) in key_places(self.spec, args).unwrap_or_default() {
            visit(args.key(place as usize));
        }
    }

    /// The declared keys of a request, sorted and each once.
    pub fn distinct_keys<'a>(&self, args: &Args<'a>) -> Vec<Key<'a>> {
        let mut keys = Vec::new();
        self.for_each_key(args, |key| keys.push(key));
        keys.sort_unstable_by_key(|key| key.bytes);
        keys.dedup_by_key(|key| key.bytes);
        keys
    }

    /// Loads the values that a request needs from one shard.
    #[inline(never)]
    pub fn load_values_on(&self, shard: &mut Shard, args: &Args<'_>) -> Result<(), ErrorReply> {
        if self.has_one_key() && self.first_key > 0 && self.needs_values(args) {
            return shard
                .load_value(args.db(), &args.key(self.first_key.into()))
                .map(drop);
        }
        let total = shard.keyspace.shards();
        self.load_values(&mut Shards::new(&mut [shard], total), args)
    }

    /// Loads the values that a request needs, within `request-memory-limit`.
    #[inline(never)]
    pub(crate) fn load_values(
        &self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
    ) -> Result<(), ErrorReply> {
        let mut loaded = Ok(0);
        if self.needs_values(args) {
            self.for_each_key(args, |key| {
                if let (&Ok(before), Some(shard)) = (&loaded, shards.get(&key)) {
                    loaded = shard.load_value(args.db(), &key).and_then(|bytes| {
                        if bytes > 0 {
                            shard.budget().check(before + bytes)?;
                        }
                        Ok(before + bytes)
                    });
                }
            });
        }
        loaded.map(drop)
    }
}
