//! The Sentinel port of a group's member. It has its own thread, so that it answers whatever the data cores are doing. The control
//! core sends it the state of the group, and gets requests for failovers from it.
//!
//! - `service.rs`: the thread and its commands

mod service;

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use mio::{Poll, Token, Waker};

use crate::context::Context;
use crate::listen::{Listener, listen_bus};
use crate::sentinel::OWN_TOKENS;
use slotwise_cluster::standalone::GroupView;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::acl::Users;

/// SENTINEL FAILOVER of a client.
pub(super) struct FailoverRequest {
    client: u64,
    pub is_takeover: bool,
}

/// A message to the thread.
enum Update {
    /// The first message.
    Start(Box<service::Start>),
    State(Arc<GroupView>, Arc<Config>, Arc<Users>),
    /// The outcome of a client's failover.
    Outcome(u64, Result<(), ErrorReply>),
}

/// The open port and its idle thread, before the control core runs.
pub(super) struct DiscoveryBoot(Discovery);

impl DiscoveryBoot {
    /// The error says why the server cannot start.
    pub fn new(config: &Config) -> Result<Self, String> {
        let port = config.sentinel_port().unwrap_or_default();
        let listeners: Vec<Listener> = listen_bus(config, port).map_err(|error| {
            format!("{error} Failed listening on port {port} ('group-sentinel-port'), aborting.")
        })?;
        let failed = |error| format!("Can't serve the Sentinel port: {error}");
        let poll = Poll::new().map_err(failed)?;
        let waker = Waker::new(poll.registry(), Token(OWN_TOKENS)).map_err(failed)?;
        let ((updates, inbox), (outbox, requests)) = (channel(), channel());
        Helper::named("sentinel-port")
            .spawn(move || service::run(poll, listeners, &inbox, outbox))
            .map_err(failed)?;
        Ok(DiscoveryBoot(Discovery {
            updates,
            requests,
            waker,
        }))
    }

    /// Begins to serve clients.
    pub fn start(self, cx: &Context) -> Discovery {
        self.0.send(Update::Start(Box::new(service::Start::of(cx))));
        self.0
    }
}

/// The control core's end.
pub(super) struct Discovery {
    updates: Sender<Update>,
    requests: Receiver<FailoverRequest>,
    waker: Waker,
}

impl Discovery {
    fn send(&self, update: Update) {
        // The thread has logged why it ended.
        if self.updates.send(update).is_ok() {
            let _ = self.waker.wake();
        }
    }

    /// Passes on the current state.
    pub fn update(&self, view: Arc<GroupView>, config: &Arc<Config>, users: &Arc<Users>) {
        self.send(Update::State(view, config.clone(), users.clone()));
    }

    /// A failover that a client waits for.
    pub fn next_request(&self) -> Option<FailoverRequest> {
        self.requests.try_recv().ok()
    }

    /// Ends that wait.
    pub fn answer(&self, request: FailoverRequest, outcome: Result<(), ErrorReply>) {
        self.send(Update::Outcome(request.client, outcome));
    }
}
