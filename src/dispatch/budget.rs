//! Runs handlers with a budget for their reply.
//!
//! Reading a value whole always works, so the budget is for replies that can repeat their data. A read of several keys has it unless
//! its handler lifts it, and a read of one key only if its handler sets it. A write that has changed data must deliver its reply. If
//! that can be much larger than the data, the handler sets the budget and checks it before the first change.

use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::{Shard, Shards};

use super::client::ShardFn;
use super::spec::Flags;
use super::table::Registered;

impl Registered {
    /// Calls this command's handler on a shard.
    #[inline(always)]
    pub fn within_budget(
        &self,
        handler: ShardFn,
        shard: &mut Shard,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), ErrorReply> {
        self.set_budget(shard, reply);
        if shard.has_tiers() {
            self.load_values_on(shard, args)?;
        }
        handler(shard, args, reply)?;
        check(shard, reply)
    }

    /// The same for a handler that gets several shards.
    #[inline(always)]
    pub fn plan_within_budget(
        &self,
        plan: impl FnOnce(&mut Shards<'_>, &Args<'_>, &mut Reply<'_>) -> Result<(), ErrorReply>,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<(), ErrorReply> {
        self.set_budget(shards.any(), reply);
        if shards.any().has_tiers() {
            self.load_values(shards, args)?;
        }
        plan(shards, args, reply)?;
        check(shards.any(), reply)
    }

    #[inline(always)]
    fn set_budget(&self, shard: &Shard, reply: &mut Reply<'_>) {
        if self.spec.flags.has(Flags::READONLY) {
            reply.set_budget(shard.reply_budget());
            if self.has_one_key() {
                reply.lift_budget();
            }
        }
    }
}

#[inline(always)]
fn check(shard: &mut Shard, reply: &Reply<'_>) -> Result<(), ErrorReply> {
    Ok(reply.check().inspect_err(|_| shard.job = None)?)
}
