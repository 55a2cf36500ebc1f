//! Lets a data core send the replication stream and read acknowledgements while the control core sleeps, which saves waking it.
//!
//! The control core parks that part of its state before it sleeps, as a data core parks its shard (`control/replication/relay.rs`).

use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use slotwise_io::tls::Stream;

/// The parked state.
pub trait Relay: Any + Send {
    /// Sends new writes, and answers the clients that wait for replicas. `readable` is a socket with input. The caller has to watch
    /// each socket that is passed to `watch`. False if the control core has to continue.
    fn run(
        &mut self,
        readable: Option<&Arc<ReplicaSocket>>,
        watch: &mut dyn FnMut(&Arc<ReplicaSocket>),
    ) -> bool;
}

/// The connection to a replica. The control core watches it for input unless a data core does.
pub struct ReplicaSocket {
    stream: Stream,
    /// Counts the beginnings and ends of watches, so it is odd while a data core watches.
    watches: AtomicU64,
}

impl ReplicaSocket {
    /// A socket that no data core watches.
    pub fn new(stream: Stream) -> Arc<Self> {
        Arc::new(ReplicaSocket {
            stream,
            watches: AtomicU64::new(0),
        })
    }

    /// Begins a watch. False if there is one.
    pub fn begin_watch(&self) -> bool {
        self.watches.fetch_or(1, SeqCst).is_multiple_of(2)
    }

    /// Ends the watch. The caller then runs the relay or wakes the control core.
    pub fn end_watch(&self) {
        self.watches.fetch_add(1, SeqCst);
    }

    /// A number that changes whenever a watch begins or ends.
    pub fn watches(&self) -> u64 {
        self.watches.load(SeqCst)
    }

    /// The number of the current watch, if there is one.
    pub fn watch(&self) -> Option<u64> {
        Some(self.watches()).filter(|it| it % 2 == 1)
    }
}

impl Deref for ReplicaSocket {
    type Target = Stream;

    fn deref(&self) -> &Stream {
        &self.stream
    }
}
