//! The memory budgets of the request that runs on a shard. A replayed write has been accepted before, so it has no limits.

use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::resp::ErrorReply;

use super::state::Shard;

impl Shard {
    /// The budget for temporary results.
    pub fn budget(&self) -> Budget {
        self.unless_replaying(self.config.request_budget())
    }

    /// The budget for the reply.
    #[inline]
    pub fn reply_budget(&self) -> Budget {
        self.unless_replaying(self.reply_budget)
    }

    /// The size to which a value may expand.
    #[inline]
    pub fn value_budget(&self) -> Budget {
        self.unless_replaying(self.config.value_budget())
    }

    /// Checks that a value may expand to this size.
    #[inline]
    pub fn check_value_size(&self, bytes: usize) -> Result<(), ErrorReply> {
        self.value_budget()
            .check(bytes)
            .or(Err(ErrorReply::VALUE_OVER_BUDGET))
    }

    #[inline]
    fn unless_replaying(&self, budget: Budget) -> Budget {
        if self.replaying {
            Budget::UNLIMITED
        } else {
            budget
        }
    }
}
