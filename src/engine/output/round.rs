//! Tracks the current round of log writes, and whether disk gates are in use.
//!
//! A *round* is the period between two calls of `Core::log_changes`. There is at least one in each event-loop iteration. Normally the
//! replies of a round are sent when it ends. If they may depend on log data that is not written yet, or on a split transaction that is not
//! committed yet, the core starts *gating*: the output of all its connections is held until `disk_gates.rs` releases it.

use crate::net::Connection;
use slotwise_shard::mesh::Commits;

/// Whether the output of this core's connections has to pass disk gates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Gating {
    /// Output is sent without a disk gate.
    #[default]
    Off,
    /// Gating has begun in this round, and the disk hold has not been placed on all connections yet.
    Starting,
    /// All connections have the disk hold.
    On,
}

/// The current round of one core.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// The number of rounds that have ended.
    ended: u64,
    /// The number of the split transaction that must be committed before this round's replies leave, or zero if there is none.
    commit: u64,
    gating: Gating,
}

impl Round {
    /// The number of the current round. The first round has the number 1.
    #[inline]
    pub fn number(&self) -> u64 {
        self.ended + 1
    }

    /// Records that a connection has written in this round. Its later writes to other shards must not be logged before these.
    #[inline]
    pub fn note_writes(&self, connection: &mut Connection) {
        connection.unlogged.note(self.number(), self.commit);
    }

    /// Makes this round's replies wait until a split transaction is committed.
    #[inline]
    pub fn depend_on_commit(&mut self, commit: u64) {
        self.commit = self.commit.max(commit);
    }

    /// The split transaction that this round's replies wait for, or zero if there is none.
    pub fn commit(&self) -> u64 {
        self.commit
    }

    /// Returns the split transaction that this round's replies wait for, and removes it from the round. The caller takes over the duty to
    /// hold the replies until it is committed.
    #[inline]
    pub fn take_commit(&mut self) -> u64 {
        std::mem::take(&mut self.commit)
    }

    /// Ends the round. If its replies depend on a split transaction that is not committed, starts gating and returns true.
    #[inline]
    pub fn end(&mut self, commits: &Commits) -> bool {
        self.ended += 1;
        let must_wait = !commits.includes(self.commit);
        if must_wait {
            self.begin_gating();
        } else {
            self.commit = 0;
        }
        must_wait
    }

    /// Whether output has to pass disk gates.
    #[inline]
    pub fn is_gating(&self) -> bool {
        self.gating != Gating::Off
    }

    /// Whether gating has begun in this round, so that some connections do not have the disk hold yet.
    pub fn is_starting_to_gate(&self) -> bool {
        self.gating == Gating::Starting
    }

    /// Starts gating. It takes effect at the end of this round, before any output is sent.
    pub fn begin_gating(&mut self) {
        if self.gating == Gating::Off {
            self.gating = Gating::Starting;
        }
    }

    /// Records that the disk hold has been placed on all connections.
    pub fn note_all_gated(&mut self) {
        self.gating = Gating::On;
    }

    /// Stops gating, so that output is sent without a disk gate again.
    pub fn end_gating(&mut self) {
        self.gating = Gating::Off;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_shard::mesh::Commit;

    #[test]
    fn replies_are_gated_only_if_their_transaction_is_uncommitted_when_the_round_ends() {
        let mut round = Round::default();
        let commits = Commits::default();
        let all = <[Commit; 5]>::default();
        all.iter().for_each(|commit| commits.begin(commit));
        all[..4]
            .iter()
            .for_each(|commit| _ = commits.logged(commit, 1));
        round.depend_on_commit(4);
        assert!(!round.end(&commits) && !round.is_gating());
        assert_eq!((round.number(), round.commit()), (2, 0));
        round.depend_on_commit(5);
        round.depend_on_commit(4);
        assert!(round.end(&commits) && round.is_starting_to_gate());
        round.note_all_gated();
        assert!(round.end(&commits) && round.is_gating() && !round.is_starting_to_gate());
        assert_eq!(round.take_commit(), 5);
    }
}
