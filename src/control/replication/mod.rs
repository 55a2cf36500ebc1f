//! Replication as the control core performs it. What is decided is decided in `replication/`.
//!
//! `role.rs` changes between primary and replica, `failover.rs` is FAILOVER. `replicas/` is for a server that others follow,
//! `upstream/` for one that follows another. `divergence.rs` handles a replica that failed to apply a write.
//! `lossless.rs` decides what is committed in lossless mode. `data_set.rs` ties the replication ID to the data.
//! `relay.rs` leaves the stream to the data cores while this core sleeps.

mod data_set;
mod divergence;
mod failover;
mod lossless;
mod relay;
mod replicas;
mod role;
mod upstream;

use std::collections::VecDeque;

use crate::context::Context;
use slotwise_shard::mesh::flow::Position;
use slotwise_shard::replication::{History, Replid};

use divergence::{Marker, Resync};
use failover::Failover;
use lossless::Lossless;
pub(crate) use replicas::replica::Replicas;
use replicas::stream::ReplicationStream;
use replicas::wait::Waits;
use role::Upstream;

/// Work that waits for the merge.
type Continuation = Box<dyn FnOnce(&mut Replication, &mut Context)>;

/// The parts of replication. Its methods are the operations that span them, such as a role change or the merge.
pub(crate) struct Replication {
    pub stream: ReplicationStream,
    pub upstream: Upstream,
    pub replicas: Replicas,
    waits: Waits,
    lossless: Lossless,
    failover: Option<Failover>,
    /// The file that records that this replica has diverged.
    marker: Marker,
    resync: Resync,
    /// The offset whose acknowledgement this core itself has last asked for.
    awaited_offset: u64,
    /// Requests that wait until the merge has passed a position, oldest first.
    waiting: VecDeque<(Option<Position>, Continuation)>,
}

impl Replication {
    /// Starts in the configured role, without replicas.
    pub fn new(cx: &Context) -> Self {
        let id = Replid::parse(cx.server.about.replid.as_bytes()).unwrap_or(Replid::NONE);
        let mut upstream = Upstream::default();
        upstream.begin_role(cx);
        upstream::safety_copy::find_at_startup(cx);
        Replication {
            stream: ReplicationStream::new(History::new(id)),
            upstream,
            replicas: Replicas::default(),
            waits: Waits::default(),
            lossless: Lossless::default(),
            failover: None,
            marker: Marker::restore(cx),
            resync: Resync::default(),
            awaited_offset: 0,
            waiting: VecDeque::new(),
        }
    }
}
