//! Maps keys and commands to shards.

use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::key_link::has_links;
use slotwise_foundation::base::slot::{Slot, key_slot, shard_of};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::Shard;
use slotwise_shard::transaction::{Owners, plan};
use slotwise_timeseries_commands::linked_shards;

use crate::context::Context;

impl Context {
    /// The shard that owns a key.
    pub fn owner_of(&self, key: &[u8]) -> usize {
        shard_of(key_slot(key), self.shards)
    }

    pub fn everyone(&self) -> Vec<u16> {
        (0..self.shards as u16).collect()
    }

    /// The shards that own a command's keys, ascending. Empty if there are no keys or they cannot be determined: then the
    /// handler refuses the arguments before it touches a key.
    pub fn owners_of(&self, command: &'static Registered, args: &Args<'_>) -> Owners {
        let mut owners = Owners::new();
        if self.shards == 1 {
            owners.push(0);
            return owners;
        }
        if let Some(places) = key_places(command.spec, args) {
            for (place, _) in places {
                self.add_owner(&mut owners, args.get(place as usize));
            }
        }
        owners
    }

    /// Adds the shards that a request may reach through the links of its keys. The answer may change at any time.
    #[inline]
    pub fn add_linked(&self, owners: &mut Owners, command: &Registered, args: &Args<'_>) {
        if self.may_follow_links(command) {
            linked_shards(&self.config, self.shards, command, args, &mut |shard| {
                plan::merge(owners, &[shard])
            });
        }
    }

    #[inline]
    fn may_follow_links(&self, command: &Registered) -> bool {
        command.follows_links
            && self.shards > 1
            && (has_links() || !self.config.ts_compaction_policy.is_empty())
    }

    /// Whether a request may follow a link from one shard to another.
    #[inline]
    pub fn crosses_link<'a>(&self, command: &Registered, args: impl FnOnce() -> Args<'a>) -> bool {
        let mut crosses = false;
        if self.may_follow_links(command) {
            linked_shards(&self.config, self.shards, command, &args(), &mut |_| {
                crosses = true
            });
        }
        crosses
    }

    /// The shards of these hash slots.
    #[inline]
    pub fn owners_of_slots(&self, slots: &[Slot]) -> Owners {
        let mut owners = Owners::new();
        for slot in slots {
            plan::merge(&mut owners, &[shard_of(*slot, self.shards) as u16]);
        }
        owners
    }

    pub fn add_owner(&self, owners: &mut Owners, key: &[u8]) {
        plan::merge(owners, &[shard_of(key_slot(key), self.shards) as u16]);
    }

    /// Whether replies from a shard can be sent as soon as it is released, without waiting for its log.
    pub fn replies_at_once(&self, shard: &mut Shard) -> bool {
        let is_log_slow = shard.log.as_ref().is_some_and(|log| log.is_slow());
        !(self.round.is_gating() || is_log_slow) && self.uncommitted(shard) == 0
    }

    /// The transaction that must be committed before a reply that depends on this shard is sent; zero for none.
    #[inline]
    pub fn uncommitted(&self, shard: &mut Shard) -> u64 {
        if self.links.commits.includes(shard.uncommitted) {
            shard.uncommitted = 0;
        }
        shard.uncommitted
    }
}
