//! Asserts the invariants of `docs/internals/design/shards.md` at the end of each event-loop iteration. Only debug builds have this.
//!
//! The checks read only the state of their own core, and no clock or atomic variable. So they cannot race with other cores, and do not
//! change the schedule that a simulator seed produces. What involves several cores, such as the global order of transactions and
//! messages, is asserted where it happens and checked by the simulator.

use crate::net::{Awaited, AwaitedGates, Connection, Hold};

use crate::core::Core;
use crate::output::commit_gates::CommitGated;
use crate::output::journal_gates::JournalGated;

/// The number of connections that are checked in each iteration. A check may search all gates, so checking every connection would take
/// quadratic time.
const CHECKED_CONNECTIONS: usize = 4;

impl Core {
    /// Checks the core between two iterations. The iterations that a slow script runs from within itself do not call this.
    pub(super) fn check_invariants(&mut self) {
        if self.cx.stopping {
            // A shutdown abandons the running script and its transaction wherever they are.
            return;
        }
        self.check_nothing_runs();
        self.check_home_shard();
        self.check_gates_will_open();
        for _ in 0..CHECKED_CONNECTIONS.min(self.clients.connections.len()) {
            self.checked_index = (self.checked_index + 1) % self.clients.connections.len();
            if let Some(connection) = self.clients.connections.get(self.checked_index) {
                check_wait(connection);
                // A closed connection has dropped its output, whatever held it.
                if !connection.state.is_closed() {
                    self.check_held_output(connection);
                }
            }
        }
    }

    /// Invariants 2, 3 and 5: no request or split transaction is partly executed, and none has left its time behind.
    fn check_nothing_runs(&self) {
        assert!(
            !self.cx.scripting.runs(),
            "a script ends within its iteration"
        );
        assert!(
            self.clients.outbox.postponed.is_none(),
            "the pushes that have arrived during a script are written when it ends"
        );
        assert!(
            !self.transactions.is_in_split,
            "a fragment of a split transaction ends within its iteration"
        );
        assert!(
            self.cx.clock.limit.is_none(),
            "the time of a split transaction applies only while its fragment runs"
        );
        assert!(
            self.clients.connections.taken.is_empty(),
            "each connection that was taken out has been put back or freed"
        );
    }

    /// Invariants 1 and 6: the core keeps one guard at most, that of its own shard, and has served the clients blocked on it.
    ///
    /// A suspended request such as DEBUG RELOAD may hold other shards across iterations. Their guards are stored with that request.
    fn check_home_shard(&self) {
        let cx = &self.cx;
        assert!(
            cx.shard.is_none() || cx.reserved_shard.is_none(),
            "the home shard is either available or reserved"
        );
        for shard in cx.shard.iter().chain(&cx.reserved_shard) {
            assert_eq!(shard.index, cx.index, "a core keeps only its own shard");
        }
        // Eviction and a new slot map delete keys outside of any request. The clients that are blocked on those keys are served with
        // the next background work, which can be in the next iteration.
        let may_delete_keys = cx.config.maxmemory > 0 || cx.slots.map().is_some();
        if let Some(shard) = &cx.shard
            && !may_delete_keys
        {
            assert!(
                !shard.blocked.has_ready(),
                "a shard with unserved blocked clients is reserved for them"
            );
        }
    }

    /// Invariant 4: the core will look at its closed gates again.
    fn check_gates_will_open(&self) {
        let journal_gates = &self.cx.journal_gates;
        assert!(
            journal_gates.held().next().is_none() || journal_gates.awaits_wakeup(),
            "a core with journal gates has asked to be woken for them"
        );
        assert!(
            self.aof.gates.is_empty() || self.cx.round.is_gating(),
            "a core keeps gating until all its disk gates have opened"
        );
    }

    /// Invariant 4: whatever holds a connection's output or suspends its requests has a gate that will release it.
    fn check_held_output(&self, connection: &Connection) {
        let awaited = connection.awaited_gates;
        let output = &connection.output;

        let disk_gates = self.aof.gates.count_holding(connection.place);
        assert_eq!(
            connection.disk_gates as usize, disk_gates,
            "a connection counts the disk gates that hold its output"
        );
        assert!(
            !awaited.has(AwaitedGates::DISK) || disk_gates > 0,
            "a connection that waits for the disk has a disk gate"
        );

        if awaited.has(AwaitedGates::JOURNAL) || output.has_hold(Hold::Journal) {
            let is_own = |gated: &JournalGated| matches!(gated, JournalGated::Output { place, .. } if *place == connection.place);
            assert!(
                self.cx.journal_gates.held().any(is_own),
                "a connection that waits for the journal has a journal gate"
            );
        }

        if awaited.has(AwaitedGates::REPLICAS) || output.has_hold(Hold::Replicas) {
            let is_own = |gated: &CommitGated| matches!(gated, CommitGated::Output { place, .. } if *place == connection.place);
            assert!(
                self.cx.commit_gates.iter().any(|(_, gated)| is_own(gated)),
                "a connection that waits for the replicas has a commit gate"
            );
        }

        let lacks_acks = connection.missing_acks > 0;
        assert_eq!(
            output.has_hold(Hold::Pushes),
            lacks_acks,
            "a writer's output is held exactly while acknowledgements are missing"
        );
        assert!(
            !lacks_acks || awaited.has(AwaitedGates::PUSHES),
            "a writer runs no requests while acknowledgements are missing"
        );
    }
}

/// Invariant 3: the one thing that a connection waits for exists.
fn check_wait(connection: &Connection) {
    assert!(
        !connection.state.waits_for(Awaited::Batch) || connection.batch.is_some(),
        "a connection that waits for a batch has one"
    );
    assert_eq!(
        connection.state.waits_for(Awaited::Blocked),
        connection.blocked.is_some(),
        "a connection waits as blocked exactly while it has a blocking command"
    );
}
