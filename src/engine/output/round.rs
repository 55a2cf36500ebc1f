//! A round of log writes, and whether its replies may be sent when it ends.
//!
//! A core writes its logs once per round, before it sends replies. The replies are *gated* while they can depend on data that is not
//! written or committed yet (`disk_gates.rs`).

use crate::net::Connection;
use slotwise_shard::mesh::Commits;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Gating {
    #[default]
    Off,
    /// It began in this round, so the output of some connections is not gated yet.
    Starting,
    On,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Round {
    ended: u64,
    /// The split transaction on whose commit this round's replies depend; zero for none.
    commit: u64,
    gating: Gating,
}

impl Round {
    /// The number of the current round, from 1.
    #[inline]
    pub fn number(&self) -> u64 {
        self.ended + 1
    }

    /// Notes that a connection has made writes in this round which its later ones must follow.
    #[inline]
    pub fn note_writes(&self, connection: &mut Connection) {
        connection.unlogged.note(self.number(), self.commit);
    }

    /// Makes this round's replies wait until a split transaction is committed.
    #[inline]
    pub fn depend_on_commit(&mut self, commit: u64) {
        self.commit = self.commit.max(commit);
    }

    /// That transaction; zero for none.
    pub fn commit(&self) -> u64 {
        self.commit
    }

    /// Takes that dependency, for replies that wait for it elsewhere.
    #[inline]
    pub fn take_commit(&mut self) -> u64 {
        std::mem::take(&mut self.commit)
    }

    /// Ends the round. True if its replies have to wait for a commit.
    #[inline]
    pub fn end(&mut self, commits: &Commits) -> bool {
        self.ended += 1;
        let must_wait = !commits.includes(self.commit);
        match must_wait {
            true => self.begin_gating(),
            false => self.commit = 0,
        }
        must_wait
    }

    /// Whether replies wait behind gates.
    #[inline]
    pub fn is_gating(&self) -> bool {
        self.gating != Gating::Off
    }

    /// Whether they do, but the output of some connections is not gated yet.
    pub fn is_ungated(&self) -> bool {
        self.gating == Gating::Starting
    }

    /// Gates replies from the end of this round on.
    pub fn begin_gating(&mut self) {
        if self.gating == Gating::Off {
            self.gating = Gating::Starting;
        }
    }

    /// Notes that the output of all connections is gated.
    pub fn all_gated(&mut self) {
        self.gating = Gating::On;
    }

    /// Sends replies at once again.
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
        let (mut round, commits) = (Round::default(), Commits::default());
        let all = <[Commit; 5]>::default();
        all.iter().for_each(|commit| commits.begin(commit));
        all[..4].iter().for_each(|it| _ = commits.logged(it, 1));
        round.depend_on_commit(4);
        assert!(!round.end(&commits) && !round.is_gating());
        assert_eq!((round.number(), round.commit()), (2, 0));
        round.depend_on_commit(5);
        round.depend_on_commit(4);
        assert!(round.end(&commits) && round.is_ungated());
        round.all_gated();
        assert!(round.end(&commits) && round.is_gating() && !round.is_ungated());
        assert_eq!(round.take_commit(), 5);
    }
}
