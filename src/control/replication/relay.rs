//! Parks the replication stream while the control core sleeps, so that a write costs no wakeup of it (`replication/relay.rs`).
//!
//! A data core then does the routine work: it merges, sends, reads acknowledgements, answers WAIT and commits. It leaves everything
//! else to the control core: a barrier, a socket that has become full, a replica that disconnects or diverges, or more data than one step may take.

use std::any::Any;
use std::mem::{replace, take};
use std::sync::Arc;

use crate::context::Context;
use crate::replication::Replication;
use crate::replication::lossless::{Lossless, wake_committed};
use crate::replication::replicas::replica::{GETACK, Replicas, Stage};
use crate::replication::replicas::stream::ReplicationStream;
use crate::replication::replicas::wait::Waits;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_shard::mesh::control_message::ControlMessage;
use slotwise_shard::mesh::sync::lock;
use slotwise_shard::replication::Status;
use slotwise_shard::replication::relay::{Relay, ReplicaSocket};
use slotwise_shard::transaction::SharedLinks;

/// While a replica's socket is full, the control core checks its output limit whenever the stream has grown by this many bytes.
const UNCHECKED_BYTES_MAX: u64 = 256 * 1024;

struct Parked {
    links: Arc<SharedLinks>,
    status: Arc<Status>,
    backlog_size: u64,
    stream: ReplicationStream,
    replicas: Replicas,
    waits: Waits,
    lossless: Lossless,
    /// When it was parked: the offset, and the number of replicas for whose full sockets the control core waits.
    offset: u64,
    full_sockets: usize,
    /// A data core has left work to the control core.
    is_stopped: bool,
}

impl Replication {
    /// Whether only work is expected that a data core can do.
    pub(super) fn is_routine(&self, cx: &Context) -> bool {
        !self.stream.needs_control()
            && self.is_settled_primary()
            && self.failover.is_none()
            && !self.lossless.is_fenced()
            && !cx.is_in_final_save
            && cx.pause_asked_for().0.max(cx.pause_in_force().0) <= steady_ms()
            && self.replicas.all_follow()
            && !self.replicas.throttling.is_tight
            && self
                .replicas
                .have_replicas_reached(self.awaited_offset.min(self.stream.offset_of_changes()))
    }

    /// Parks the stream if only routine work is expected. Nothing here may be used until `unpark`.
    pub fn park(&mut self, cx: &Context) {
        if self.is_routine(cx) {
            self.awaited_offset = 0;
            let empty = ReplicationStream::new(self.stream.history);
            *lock(&cx.links.relay) = Some(Box::new(Parked {
                links: cx.links.clone(),
                status: cx.server.replication.clone(),
                backlog_size: cx.config.repl_backlog_size,
                offset: self.stream.history.offset,
                full_sockets: self.replicas.full_sockets(),
                stream: replace(&mut self.stream, empty),
                replicas: take(&mut self.replicas),
                waits: take(&mut self.waits),
                lossless: take(&mut self.lossless),
                is_stopped: false,
            }));
        }
    }

    /// Takes the stream back, and continues where a data core has stopped.
    pub fn unpark(&mut self, cx: &mut Context) {
        let Some(parked) = lock(&cx.links.relay).take() else {
            return;
        };
        let parked: Box<Parked> = (parked as Box<dyn Any>)
            .downcast()
            .expect("this core has parked it");
        (self.stream, self.replicas) = (parked.stream, parked.replicas);
        (self.waits, self.lossless) = (parked.waits, parked.lossless);
        if parked.is_stopped || parked.full_sockets > 0 {
            self.merge_stream(cx);
            self.replicas.stream_grew(cx, &mut self.stream);
        }
        self.replicas.publish_replicas(cx, &self.stream);
    }
}

impl Replicas {
    /// Whether all replicas follow the stream.
    fn all_follow(&self) -> bool {
        self.iter()
            .all(|it| it.stage == Stage::Follows && !it.diverged)
    }

    /// The number of replicas whose sockets have not taken all of the stream.
    fn full_sockets(&self) -> usize {
        self.iter().filter(|it| it.sender.is_waiting()).count()
    }
}

impl Relay for Parked {
    fn run(
        &mut self,
        readable: Option<&Arc<ReplicaSocket>>,
        watch: &mut dyn FnMut(&Arc<ReplicaSocket>),
    ) -> bool {
        self.is_stopped = self.is_stopped || !self.step(readable);
        let expects_acks =
            readable.is_some() || !self.waits.is_empty() || self.lossless.rule().is_some();
        if expects_acks && !self.is_stopped {
            self.replicas
                .iter()
                .map(|it| &it.socket)
                .filter(|it| it.begin_watch())
                .for_each(watch);
        }
        !self.is_stopped
    }
}

impl Parked {
    /// False if the control core has to continue.
    fn step(&mut self, readable: Option<&Arc<ReplicaSocket>>) -> bool {
        let Parked {
            links,
            status,
            stream,
            replicas,
            waits,
            ..
        } = self;
        let sender = readable.and_then(|socket| {
            replicas
                .iter_mut()
                .find(|it| Arc::ptr_eq(&it.socket, socket))
        });
        if sender.is_some_and(|it| it.read().is_err()) {
            return false;
        }
        let mut is_merged = stream.merge_parked();
        let is_wait = |it: &mut ControlMessage| matches!(it, ControlMessage::AwaitReplicas(_));
        while is_merged
            && let Some(ControlMessage::AwaitReplicas(asked)) =
                links.control().take_mail_if(is_wait)
        {
            is_merged = stream.merge_parked();
            waits.add(stream, *asked);
        }
        if stream.needs_control() {
            return false;
        }
        waits.answer_waiting(links, stream, replicas);
        if replicas.take_ack_request() {
            stream.append_own(GETACK);
        }
        replicas
            .iter_mut()
            .for_each(|it| it.send_more(status, stream));
        replicas.trim_backlog_to(status, self.backlog_size, stream);
        if let Some(flows) = stream.flows_mut()
            && replicas.full_sockets() == 0
        {
            flows.settle_received();
        }
        if self.lossless.rule().is_some() {
            self.lossless.commit_acknowledged(links, stream, replicas);
            wake_committed(links);
        }
        let is_within_limits =
            self.full_sockets == 0 || stream.history.offset < self.offset + UNCHECKED_BYTES_MAX;
        is_merged
            && is_within_limits
            && replicas.all_follow()
            && replicas.full_sockets() == self.full_sockets
            && !stream.needs_control()
            && !links.control().has_mail()
    }
}
