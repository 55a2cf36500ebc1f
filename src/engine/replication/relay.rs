//! Sends the replication stream and reads acknowledgements in place of the sleeping control core (`replication/relay.rs`).

use std::os::fd::AsRawFd;
use std::sync::Arc;

use slotwise_shard::mesh::Place;
use slotwise_shard::replication::relay::ReplicaSocket;

use crate::clients::connections::Connections;
use crate::context::Context;

impl Connections {
    /// Passes new writes and WAITs on to the replicas. Called before replies are sent.
    #[inline]
    pub fn send_stream(&mut self, cx: &mut Context) {
        if cx.links.take_stream_due() {
            self.run_relay(cx, None);
        }
    }

    /// Handles input on the socket with this place. False if it is not that of a replica.
    pub fn on_replica_readable(&mut self, cx: &mut Context, place: Place) -> bool {
        let Some((_, socket)) = self.replicas.extract_if(.., |it| it.0 == place).next() else {
            return false;
        };
        self.free_place(place);
        socket.end_watch();
        self.run_relay(cx, Some(&socket));
        true
    }

    fn run_relay(&mut self, cx: &mut Context, readable: Option<&Arc<ReplicaSocket>>) {
        let mut watch = |socket: &Arc<ReplicaSocket>| {
            let place = self.new_place();
            cx.ring.await_readable(socket.as_raw_fd(), place.token());
            self.replicas.push((place, socket.clone()));
        };
        let parked = cx.links.relay.try_lock();
        if !parked.is_ok_and(|mut it| it.as_mut().is_some_and(|it| it.run(readable, &mut watch))) {
            cx.links.control().wake_by_event();
        }
    }
}
