//! The state machine of a connection: where it is in its lifecycle, and what its current request waits for.
//!
//! ```text
//! Open --close_after_replies--> Closing --close--> Closed
//! running <--wait_for / end_wait--> waiting for exactly one thing
//! ```
//!
//! The two are independent. A closed connection keeps its place until its wait has ended, so closing never cancels work that has
//! started on another core.

/// What the current request of a connection waits for. Later requests stay in the input queue meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// The fragments of its batch, and their commit.
    Batch,
    /// Shards for an exclusive transaction, answers from other cores, or another thread.
    Task,
    /// A blocking command: data, replicas or the disk.
    Blocked,
    /// The end of the long commands on the key with this hash.
    Key(slotwise_shard::mesh::locks::Lock),
    /// The writes that wait for such a key.
    Writers,
    /// The end of CLIENT PAUSE, a failover or snapshot backpressure, or its turn to write while replication throttles.
    Pause,
    /// The deletion of the documents of the search index with this ID.
    Purge(u64),
    /// The deletion of the keys of hash slots, for the connection with this index.
    Trim(u32),
    /// Eviction.
    Memory,
    /// Its turn, because the allowance for memory in flight is used up.
    Allowance,
    /// Its client to read earlier replies, because that allowance is used up.
    Output,
    /// Cold values to leave memory.
    Demotion,
    /// Values from the disk tier.
    Values,
    /// Subscriptions that other cores may have received before its PUBLISH: the number of the question to them.
    Subscribers(u64),
    /// All shards to confirm its subscriptions.
    Confirmation,
    /// Its migration to another core.
    Migration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Lifecycle {
    #[default]
    Open,
    /// No more input runs. It closes once its output is sent.
    Closing,
    /// The socket is shut down. It is freed when the ring has finished its operations.
    Closed,
}

/// See the module documentation.
#[derive(Clone, Copy, Debug, Default)]
pub struct State {
    lifecycle: Lifecycle,
    wait: Option<Awaited>,
    is_half_closed: bool,
    is_detached: bool,
}

impl State {
    /// Suspends the connection. A request may continue to wait for the same thing, but never for two.
    #[inline]
    pub fn wait_for(&mut self, wait: Awaited) {
        #[cfg(debug_assertions)]
        trace(wait);
        self.expect(wait);
        self.wait = Some(wait);
    }

    /// Ends a wait, if it has begun.
    #[inline]
    pub fn end_wait(&mut self, wait: Awaited) {
        self.expect(wait);
        self.wait = None;
    }

    #[inline]
    fn expect(&self, wait: Awaited) {
        let current = self.wait.unwrap_or(wait);
        assert_eq!(current, wait, "a connection waits for one thing");
    }

    /// Whether it is suspended.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// Whether it is suspended for this reason.
    #[inline]
    pub fn waits_for(&self, wait: Awaited) -> bool {
        self.wait == Some(wait)
    }

    /// The client has shut down its sending side. What it sent before still runs and is answered.
    pub fn half_close(&mut self) {
        self.is_half_closed = true;
    }

    /// Whether the client has shut down its sending side.
    #[inline]
    pub fn is_half_closed(&self) -> bool {
        self.is_half_closed
    }

    /// The socket has been closed before the connection's work has ended. Its requests still run, and its replies are dropped.
    pub fn detach(&mut self) {
        self.is_detached = true;
    }

    /// Whether it has given up its socket.
    pub fn is_detached(&self) -> bool {
        self.is_detached
    }

    /// Stops running requests. The replies so far are still sent.
    pub fn close_after_replies(&mut self) {
        self.lifecycle = self.lifecycle.max(Lifecycle::Closing);
    }

    /// Stops input and output. False if it was closed before.
    pub fn close(&mut self) -> bool {
        std::mem::replace(&mut self.lifecycle, Lifecycle::Closed) != Lifecycle::Closed
    }

    /// Whether it still runs requests.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.lifecycle == Lifecycle::Open
    }

    /// Whether its socket is shut down.
    #[inline]
    pub fn is_closed(&self) -> bool {
        self.lifecycle == Lifecycle::Closed
    }
}

/// Logs a wait for the whole-server simulation, which checks that it exercises every kind.
#[cfg(debug_assertions)]
fn trace(wait: Awaited) {
    use std::sync::LazyLock;
    static IS_ON: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os("SLOTWISE_TRACE_WAITS").is_some());
    if *IS_ON {
        log::info!("A request waits: {wait:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_is_final_and_does_not_end_a_wait() {
        let mut state = State::default();
        state.wait_for(Awaited::Batch);
        state.close_after_replies();
        assert!(!state.is_open() && !state.is_closed());
        assert!(state.close() && !state.close());
        state.close_after_replies();
        assert!(state.is_closed() && state.waits_for(Awaited::Batch));
        state.end_wait(Awaited::Batch);
        assert!(!state.is_waiting());
    }

    #[test]
    #[should_panic(expected = "a connection waits for one thing")]
    fn one_mechanism_cannot_end_the_wait_of_another() {
        let mut state = State::default();
        state.wait_for(Awaited::Pause);
        state.end_wait(Awaited::Confirmation);
    }
}
