//! Which primary this server follows, if any: REPLICAOF, the requests of the link's thread, and what changes in
//! history, backlog and cores when the link comes up or goes down.
//!
//! A change of the role has several steps, and each waits for the cores: they stop applying the old primary's stream, they
//! learn the new role, and this server's own stream ends or continues. The next change waits until all steps are done.
//!
//! All role changes go through one queue, and `continue_role` alone begins a change or a link. It does neither while the server
//! loads its own files: a load runs under one role, and a full sync can only follow it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;

use crate::context::Context;
use crate::replication::lossless::LinkPolicy;
use crate::replication::replicas::stream::ReplicationStream;
use crate::replication::upstream::lineage::LineageTracker;
use crate::replication::upstream::link::Thread;
use crate::replication::{Replicas, Replication};
use slotwise_foundation::base::clock::steady_ms;

use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk, CoreMessage, Role};
use slotwise_shard::replication::handshake::ExpectedNode;
use slotwise_shard::replication::link::{Attempt, FeedMessage, LinkEvent, PrimaryLink};
use slotwise_shard::replication::provenance::ChosenBy;
use slotwise_shard::replication::report::{LinkReport, LinkState, TransferReport};
use slotwise_shard::replication::{Backlog, ChunkQueue, Replid, Standing, Streaming, SyncRequest};
use slotwise_store::persistence::loading::Load;
use slotwise_store::persistence::snapshot::StreamPlace;

/// A replica's side of replication.
#[derive(Default)]
pub(crate) struct Upstream {
    /// Host and port of the primary; none for a primary.
    primary: Option<(Vec<u8>, u16)>,
    /// In a cluster: the node that has to answer at that address.
    pub node: Option<ExpectedNode>,
    /// The primary before the last role change.
    previous: Option<(Vec<u8>, u16)>,
    /// The link to the primary, once begun.
    pub(super) link: Option<Arc<PrimaryLink>>,
    /// The link's thread could not be started. The next tick allows another attempt.
    cannot_link: bool,
    pub(super) link_policy: LinkPolicy,
    /// This replica keeps no link, because its AOF cannot be written.
    is_suspended: bool,
    /// The last link's number.
    generation: u64,
    /// The selected database, if the data are at a known offset of the history, from which a partial sync can continue.
    pub(super) cached_db: Option<u32>,
    /// The first core is applying the stream.
    pub(super) feed: bool,
    /// The link's thread is replacing the data and has not reported the outcome.
    loading: bool,
    /// It has flushed the old data for that. A promotion then waits for the load: aborting it would leave no data.
    flushed: bool,
    /// Whether the link is up, and whether the data are the primary's.
    standing: Standing,
    pub(super) tracker: LineageTracker,
    /// The next attempt asks the other end to become the primary of this one.
    failover: bool,
    /// The link's thread, which waits for the end of the old feed before it connects.
    attempt_waits: Option<mpsc::Sender<Attempt>>,
    /// Replicas whose requests wait until a change of the role is done.
    parked: Vec<(u32, SyncRequest)>,
    /// Changes of the role to make; the first one is under way.
    changes: VecDeque<Change>,
    /// Transactions that change the role, each with the number that were ahead of it. The first one is running.
    transactions: VecDeque<((u16, u64), usize)>,
}

/// A change of the role.
struct Change {
    primary: Option<(Vec<u8>, u16)>,
    /// A replica's old primary had the same data as the new one.
    has_its_data: bool,
    failover: bool,
    /// All keys are deleted when the old link has ended.
    drops_keys: bool,
    /// Cores and tickets to answer at the end.
    askers: Vec<(u16, u64)>,
    step: Step,
}

/// What a change waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Not begun.
    Waits,
    /// The end of the old link.
    Unlinks,
    /// All cores to know the new role (the number of the question).
    Announces(u64),
    /// The barrier of this number, with which the own stream ends or begins.
    Cuts(u64),
}

impl Upstream {
    /// Takes the role at start from the configuration, or from nodes.conf, which has been read before.
    pub fn begin_role(&mut self, cx: &Context) {
        self.primary = cx.config.replicaof.clone();
        self.standing = Standing::at_start();
        self.tracker = LineageTracker::restore(&cx.config);
        let is_replica = cx.server.replication.is_replica.load(Relaxed);
        crate::logging::set_role(is_replica);
    }

    /// At start: nodes.conf says that this node is a replica.
    pub fn begin_as_replica(&mut self, cx: &mut Context, host: String, port: u16) {
        self.primary = Some((host.into_bytes(), port));
        cx.server.replication.is_replica.store(true, Relaxed);
        cx.update_oom_score(true);
    }

    /// Called ten times a second.
    pub fn link_cron(&mut self, cx: &Context) {
        let status = &cx.server.replication;
        status.set_timeout(cx.config.repl_timeout_s);
        self.cannot_link = false;
        // What a replica applies but cannot log would pile up in memory.
        let suspends = cx.server.persistence.log.health.summary().appends_fail()
            && (status.is_lossless() || !cx.config.replica_ignore_disk_write_errors);
        if suspends && !self.is_suspended && self.is_replica() {
            log::warn!(
                "Replica was unable to write command to disk. Replication resumes when the AOF can be written."
            );
        }
        self.is_suspended = suspends;
    }

    /// Whether the data set is being loaded, or a full sync is about to replace it.
    pub fn is_loading(&self, cx: &Context) -> bool {
        self.loading || cx.server.persistence.loading.current().is_some()
    }

    /// Makes the pending role change delete what the old link applies or loads until it has ended.
    pub(super) fn drop_keys_when_unlinked(&mut self) {
        let last = self.changes.back_mut();
        if let Some(change) = last.filter(|last| matches!(last.step, Step::Waits | Step::Unlinks)) {
            change.drops_keys = true;
        }
    }

    /// Answers `asker` when no earlier transaction that changes the role is running.
    pub fn lock_role(&mut self, cx: &Context, asker: (u16, u64)) {
        let transactions = &mut self.transactions;
        let ahead = transactions.len();
        transactions.push_back((asker, ahead));
        if ahead == 0 {
            cx.answer(asker.0, asker.1, CoreAnswer::Count(0));
        }
    }

    /// Ends such a transaction and starts the next.
    pub fn unlock_role(&mut self, cx: &Context, asker: (u16, u64)) {
        cx.answer(asker.0, asker.1, CoreAnswer::Done);
        let transactions = &mut self.transactions;
        transactions.pop_front();
        if let Some(&((core, ticket), ahead)) = transactions.front() {
            cx.answer(core, ticket, CoreAnswer::Count(ahead));
        }
    }

    /// Answers `asker` when all requested role changes are complete.
    pub fn await_role(&mut self, cx: &Context, asker: (u16, u64)) {
        match self.changes.back_mut() {
            Some(last) => last.askers.push(asker),
            None => cx.answer(asker.0, asker.1, CoreAnswer::Done),
        }
    }

    /// Whether this server is a replica of `host`, or about to be.
    pub fn is_following(&self, host: &str, port: u16) -> bool {
        self.primary_to_be()
            .is_some_and(|known| known.0 == host.as_bytes() && known.1 == port)
    }

    /// Whether this server will be a replica when all changes under way are done.
    pub fn will_be_replica(&self) -> bool {
        self.primary_to_be().is_some()
    }

    fn primary_to_be(&self) -> Option<&(Vec<u8>, u16)> {
        let last = self.changes.back();
        let primary = last.map_or(&self.primary, |last| &last.primary);
        primary.as_ref()
    }

    /// The offset up to which the primary's stream is applied, while it is being applied. It covers all that the primary has
    /// been told. The own stream can lag behind it until the first core ends its turn.
    pub fn applied_offset(&self) -> Option<u64> {
        let link = self.link.as_ref().filter(|_| self.feed)?;
        Some(link.applied.load(Relaxed))
    }

    /// Whether the link with this number has not been replaced.
    pub fn is_current_link(&self, generation: u64) -> bool {
        self.link
            .as_ref()
            .is_some_and(|link| link.generation == generation)
    }

    /// Whether the link with this number has neither been replaced nor told to stop.
    pub fn is_live_link(&self, generation: u64) -> bool {
        let link = self.link.as_ref();
        link.is_some_and(|link| link.generation == generation && !link.is_stopped())
    }

    /// Ends the old link.
    fn unlink(&mut self, cx: &Context) {
        self.attempt_waits = None;
        if let Some(link) = &self.link {
            link.stop();
            if self.feed {
                let generation = link.generation;
                cx.tell_core(0, CoreMessage::Feed(FeedMessage::End(generation)));
            }
        }
    }

    /// Begins a history of this server's own, with the data that it has.
    fn begin_own_history(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        replicas: &mut Replicas,
    ) {
        let id = cx.new_replid();
        let history = &mut stream.history;
        let old = history.id;
        history.begin(id);
        cx.server.replication.supersede(old);
        let offset = history.offset + 1;
        log::info!(
            "Setting secondary replication ID to {old}, valid up to offset: {offset}. New replication ID is {id}"
        );
        self.cached_db = None;
        replicas.drop_replicas(cx, stream, self);
    }

    /// Tells all cores the role of this server. Returns the number of the question.
    fn announce_role(&self, cx: &mut Context, has_become_replica: bool) -> u64 {
        let role = Role {
            is_replica: self.primary.is_some(),
            link_is_up: self.standing.is_up(),
            has_become_replica,
        };
        let status = &cx.server.replication;
        if status.is_replica.swap(role.is_replica, Relaxed) != role.is_replica {
            cx.update_oom_score(role.is_replica);
        }
        let status = &cx.server.replication;
        crate::logging::set_role(role.is_replica);
        status.link_is_up.store(role.link_is_up, Relaxed);
        cx.ask_all(CoreAsk::SetRole(role), None)
    }

    /// The stream was lost and begins again with cut `restart`. A role change that waited for an earlier barrier gets another one.
    pub fn repeat_role_cut(&mut self, cx: &Context, stream: &mut ReplicationStream, restart: u64) {
        let change = self.changes.front();
        if !change.is_some_and(|change| matches!(change.step, Step::Cuts(_))) {
            return;
        }
        let number = match self.is_replica() {
            true => stream.cut_stream(cx, Streaming::Off, None),
            false => restart,
        };
        if let Some(change) = self.changes.front_mut() {
            change.step = Step::Cuts(number);
        }
    }

    /// Begins a link to the primary, if this server is a replica.
    fn start_link(&mut self, cx: &Context) {
        let Some((host, port)) = self.primary.clone() else {
            return;
        };
        let token = match self.link_policy {
            _ if self.is_suspended => return,
            LinkPolicy::Plain => None,
            LinkPolicy::Token(token) => Some(token),
            LinkPolicy::Forbidden => return,
        };
        self.generation += 1;
        let link = Arc::new(PrimaryLink::new(self.generation, token));
        let status = &cx.server.replication;
        status.set_timeout(cx.config.repl_timeout_s);
        self.link = Some(link.clone());
        let thread = Thread {
            link,
            links: cx.links.clone(),
            server: cx.server.clone(),
            host: String::from_utf8_lossy(&host).into_owned(),
            port,
            copied: Default::default(),
        };
        if let Err(error) = thread.start() {
            log::warn!("Can't start the thread for the link to the primary: {error}");
            (self.link, self.cannot_link) = (None, true);
        }
    }

    /// Whether the policy no longer allows the link.
    fn is_link_outdated(&self) -> bool {
        self.link.as_ref().is_some_and(|link| {
            self.is_suspended
                || link.token.map_or(LinkPolicy::Plain, LinkPolicy::Token) != self.link_policy
        })
    }

    /// Ends such a link without waiting for its thread. A full sync that is being loaded completes first.
    fn end_outdated_link(&mut self, cx: &mut Context) {
        let is_stopped = self.link.as_ref().is_some_and(|link| link.is_stopped());
        if self.loading || !(is_stopped || self.is_link_outdated()) {
            return;
        }
        if !is_stopped {
            self.unlink(cx);
        }
        if self.standing.lose(steady_ms()) {
            cx.server.observatory.primary_link().on_down(steady_ms());
            self.announce_role(cx, false);
        }
        if !self.feed {
            self.link = None;
        }
    }

    /// Whether a role change has been requested and is not complete.
    pub fn is_changing_role(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Lets the link's thread connect, once the old feed has ended and the offset of this replica is known.
    fn allow_attempt(&mut self, cx: &Context, stream: &ReplicationStream) {
        if self.feed || self.is_link_outdated() {
            return;
        }
        let Some(answer) = self.attempt_waits.take() else {
            return;
        };
        let history = &stream.history;
        let position = self.cached_db.map(|_| (history.id, history.offset + 1));
        let _ = answer.send(Attempt {
            config: cx.config.clone(),
            position,
            history: history.id,
            lineage: self.tracker.lineage,
            node: self.node,
            failover: self.failover,
        });
    }

    /// Notes that the connection to the primary has ended, even before the link's thread reports it, and tells the cores. Called
    /// before the link is reported on: who reads that it is down finds the cores serving, or refusing, stale data.
    pub(in crate::replication) fn notice_end_of_link(&mut self, cx: &mut Context) {
        let has_ended =
            self.standing.is_up() && self.link.as_ref().is_some_and(|link| link.has_ended());
        if has_ended && self.standing.lose(steady_ms()) {
            cx.server.observatory.primary_link().on_down(steady_ms());
            self.announce_role(cx, false);
        }
    }

    /// What INFO and ROLE say of the link; `None` when this server is a primary.
    pub fn link_report(&self, cx: &Context, stream: &ReplicationStream) -> Option<LinkReport> {
        let step = self.changes.front().map(|change| change.step);
        self.report_link_to(
            cx,
            stream,
            match (&self.primary, step) {
                // The cores refuse writes until the promotion is announced, so it is not reported earlier.
                (None, Some(Step::Cuts(_))) => self.previous.as_ref(),
                (primary, _) => primary.as_ref(),
            },
        )
    }

    fn report_link_to(
        &self,
        cx: &Context,
        stream: &ReplicationStream,
        primary: Option<&(Vec<u8>, u16)>,
    ) -> Option<LinkReport> {
        let (host, port) = primary.cloned()?;
        let is_current = primary == self.primary.as_ref();
        let link = self.link.as_deref().filter(|_| is_current);
        let ago = |ms: i64| match ms {
            0 => -1,
            ms => (steady_ms() - ms).max(0) / 1000,
        };
        let is_up = is_current && self.standing.is_up();
        let state = match link {
            Some(_) if is_up => LinkState::Connected,
            // The link's thread has not reported yet that the connection has ended.
            Some(link) if link.state() == LinkState::Connected => LinkState::Connect,
            Some(link) => link.state(),
            None => LinkState::Connect,
        };
        let of = |value: fn(&PrimaryLink) -> i64| link.map_or(0, value);
        let offset = stream.history.offset;
        // The link's thread clears its flag only after the link is up.
        let transfer = link
            .filter(|link| !is_up && link.is_syncing.load(Relaxed))
            .map(|link| TransferReport {
                total_bytes: link.copy_total.load(Relaxed),
                read_bytes: link.copy_read.load(Relaxed),
                last_io_s: ago(link.last_io_ms.load(Relaxed)),
            });
        let received = link.map_or(0, |link| link.received.load(Relaxed));
        Some(LinkReport {
            host: String::from_utf8_lossy(&host).into_owned(),
            port,
            state,
            last_io_s: match is_up {
                true => ago(of(|link| link.last_io_ms.load(Relaxed))),
                false => -1,
            },
            read_offset: received.max(offset),
            applied_offset: offset,
            transfer,
            down_s: match is_up {
                true => 0,
                false => ago(self.standing.down_since_ms().unwrap_or(0)),
            },
            has_data: self.has_primary_data(cx),
        })
    }

    /// Whether this server is a replica.
    pub fn is_replica(&self) -> bool {
        self.primary.is_some()
    }

    /// Whether this server is a replica whose link is up.
    pub fn is_linked(&self) -> bool {
        self.primary.is_some() && self.standing.is_up()
    }

    /// Whether a replica holds data of its primary, of whatever age.
    pub fn has_primary_data(&self, cx: &Context) -> bool {
        let standing = &self.standing;
        standing.has_data(cx.server.persistence.keys_loaded.load(Relaxed))
    }

    /// Whether this replica has followed its primary, and its data still matches its offset.
    pub fn is_at_known_offset(&self) -> bool {
        self.cached_db.is_some() && self.standing.has_followed()
    }

    /// Whether this server is a replica whose link is down.
    pub fn is_cut_off(&self) -> bool {
        self.is_replica() && !self.is_linked()
    }

    /// When a replica's data were last known to be its primary's, in milliseconds on the steady clock.
    pub fn primary_seen_ms(&self) -> Option<i64> {
        if !self.changes.is_empty() {
            return None; // the known time is about the old primary
        }
        let heard_ms = self.link.as_ref().map(|link| link.last_io_ms.load(Relaxed));
        // Zero if the connection has just ended and the link's thread has not reported that yet.
        self.standing.seen_ms(heard_ms.filter(|ms| *ms > 0))
    }

    /// Keeps the request of a replica until the change of the role under way is done (PSYNC with FAILOVER).
    pub fn park(&mut self, place: u32, request: SyncRequest) {
        self.parked.push((place, request));
    }

    /// Replicas whose requests wait for the change under way.
    pub fn parked(&self) -> impl Iterator<Item = u32> {
        let parked = self.parked.iter();
        parked.map(|(place, _)| *place)
    }
}

impl Replication {
    /// REPLICAOF: begins the role change. The client's core waits for its end with [`Upstream::await_role`].
    pub fn replica_of(
        &mut self,
        cx: &mut Context,
        primary: Option<(Vec<u8>, u16)>,
        client: &str,
        is_sentinel: bool,
    ) -> CoreAnswer {
        if self.is_failing_over() {
            return CoreAnswer::Failed(ErrorReply::REPLICAOF_IN_FAILOVER.as_bytes().to_vec());
        }
        match (&primary, self.upstream.primary_to_be()) {
            (None, None) => return CoreAnswer::Done,
            (Some((host, port)), Some((old_host, old_port)))
                if host.eq_ignore_ascii_case(old_host) && port == old_port =>
            {
                log::info!(
                    "REPLICAOF would result into synchronization with the master we are already connected with. No \
                     operation performed."
                );
                return CoreAnswer::Known;
            }
            _ => {}
        }
        match &primary {
            None => log::info!("MASTER MODE enabled (user request from '{client}')"),
            Some((host, port)) => log::info!(
                "REPLICAOF {}:{port} enabled (user request from '{client}')",
                String::from_utf8_lossy(host)
            ),
        }
        self.upstream.tracker.lineage.chosen_by = match is_sentinel {
            true => ChosenBy::Failover,
            false => ChosenBy::Operator,
        };
        // `has_its_data`: Sentinel moves replicas from one primary to the next by this command.
        self.change_role(
            cx,
            Change {
                primary,
                has_its_data: true,
                failover: false,
                drops_keys: false,
                askers: Vec::new(),
                step: Step::Waits,
            },
        );
        CoreAnswer::Done
    }

    /// Begins to make this server a primary, for a reason other than REPLICAOF.
    pub fn promote(&mut self, cx: &mut Context, reason: &str) {
        log::info!("MASTER MODE enabled ({reason})");
        self.change_role(
            cx,
            Change {
                primary: None,
                has_its_data: false,
                failover: false,
                drops_keys: false,
                askers: Vec::new(),
                step: Step::Waits,
            },
        );
    }

    /// Begins to make this server a replica of `host`. `has_its_data` says that a replica's old primary had the same data.
    pub fn follow(&mut self, cx: &mut Context, host: String, port: u16, has_its_data: bool) {
        self.upstream.tracker.lineage.chosen_by = match has_its_data {
            true => ChosenBy::Failover,
            false => ChosenBy::Operator,
        };
        self.change_role(
            cx,
            Change {
                primary: Some((host.into_bytes(), port)),
                has_its_data,
                failover: false,
                drops_keys: false,
                askers: Vec::new(),
                step: Step::Waits,
            },
        );
    }

    /// Begins to make this primary a replica of `host`, which it asks to become the primary (FAILOVER).
    pub fn change_places_with(&mut self, cx: &mut Context, host: String, port: u16) {
        self.upstream.tracker.lineage.chosen_by = ChosenBy::Operator;
        self.change_role(
            cx,
            Change {
                primary: Some((host.into_bytes(), port)),
                has_its_data: false,
                failover: true,
                drops_keys: false,
                askers: Vec::new(),
                step: Step::Waits,
            },
        );
    }

    /// Queues a role change. The configuration changes immediately, so that no CONFIG REWRITE saves the old role.
    fn change_role(&mut self, cx: &mut Context, change: Change) {
        cx.config = Arc::new(cx.config.with_primary(change.primary.clone()));
        cx.ask_all(CoreAsk::Configure(cx.config.clone()), None);
        self.upstream.changes.push_back(change);
        self.continue_role(cx);
    }

    /// Takes the next steps of the change under way, unless it has to wait, and begins the link of a replica that has none. Also
    /// called in every turn, since a load may have ended.
    pub fn continue_role(&mut self, cx: &mut Context) {
        loop {
            let is_loading_files = cx.server.persistence.loading.is_local();
            let Some(change) = self.upstream.changes.front_mut() else {
                self.upstream.end_outdated_link(cx);
                if self.upstream.link.is_none() && !self.upstream.cannot_link && !is_loading_files {
                    self.upstream.start_link(cx);
                }
                return;
            };
            match change.step {
                Step::Waits if is_loading_files => return,
                Step::Waits
                    if self.upstream.loading
                        && self.upstream.flushed
                        && change.primary.is_none() =>
                {
                    return;
                }
                Step::Waits => {
                    change.step = Step::Unlinks;
                    self.upstream.unlink(cx);
                }
                Step::Unlinks => {
                    if self.upstream.feed || self.upstream.loading {
                        return;
                    }
                    self.upstream.link = None;
                    self.take_role(cx);
                }
                Step::Announces(_) | Step::Cuts(_) => return,
            }
        }
    }

    /// Takes the new role. Called when the old link has ended.
    fn take_role(&mut self, cx: &mut Context) {
        let Some(change) = self.upstream.changes.front() else {
            return;
        };
        let (new, failover) = (change.primary.clone(), change.failover);
        let drops_keys = change.drops_keys;
        let was_replica = self.upstream.primary.is_some();
        let has_its_data = was_replica && new.is_some() && change.has_its_data;
        self.upstream.previous = std::mem::replace(&mut self.upstream.primary, new.clone());
        self.upstream.standing.turn_to(steady_ms(), has_its_data);
        cx.server.observatory.primary_link().reset();
        self.upstream.failover = failover;
        if !was_replica || self.upstream.tracker.lineage.chosen_by == ChosenBy::Operator {
            // Only after FAILOVER is even an empty data set that of the new primary.
            cx.server.persistence.has_data_set.store(failover, Relaxed);
            let has_other_slots = cx.config.cluster_enabled && was_replica;
            (cx.server.replication.has_other_slots).store(has_other_slots, Relaxed);
        }
        let load = cx.server.persistence.loading.current();
        // A reload may have begun since the change did. It holds all shards, which serializes it with the remaining steps.
        assert!(
            matches!(load, None | Some(Load::Reload)) || cx.stopping,
            "role change during {load:?}"
        );
        // Without a backlog the link has neither applied nor loaded anything.
        if drops_keys && self.stream.backlog.is_some() {
            cx.tell_core(0, CoreMessage::DropAllKeys);
            self.discard_history(cx);
        }
        let step = match (was_replica, &new) {
            (false, Some(_)) => {
                log::info!(
                    "Before turning into a replica, using my own master parameters to synthesize a cached master: I may \
                     be able to synchronize with the new master with just a partial transfer."
                );
                // No other node knows the ID that a restarted primary has taken, but its successor knows that of its snapshot.
                let history = &mut self.stream.history;
                if let Some((id, end)) = history.previous
                    && end == history.offset + 1
                    && self.lossless.was_never_confirmed()
                {
                    history.break_off(id);
                }
                self.upstream.cached_db = Some(0);
                Step::Announces(self.upstream.announce_role(cx, true))
            }
            (true, None) => {
                self.upstream
                    .begin_own_history(cx, &mut self.stream, &mut self.replicas);
                // The own stream must continue before clients may write.
                match self.stream.backlog.is_some() {
                    true => Step::Cuts(self.stream.cut_stream(cx, Streaming::On, None)),
                    false => Step::Announces(self.upstream.announce_role(cx, false)),
                }
            }
            (true, Some(_)) => Step::Announces(self.upstream.announce_role(cx, false)),
            (false, None) => {
                self.end_change(cx);
                return;
            }
        };
        if let Some(change) = self.upstream.changes.front_mut() {
            change.step = step;
        }
    }

    /// All cores have answered a question that the control core had asked for itself.
    pub fn on_round_ended(&mut self, cx: &mut Context, round: u64) {
        let Some(change) = self.upstream.changes.front() else {
            return;
        };
        if change.step != Step::Announces(round) {
            return;
        }
        // The stream of a former primary ends now: all cores refuse writes.
        if self.upstream.primary.is_some() && self.stream.is_streaming() {
            let number = self.stream.cut_stream(cx, Streaming::Off, None);
            if let Some(change) = self.upstream.changes.front_mut() {
                change.step = Step::Cuts(number);
            }
            return;
        }
        self.end_change(cx);
    }

    /// All shards have passed a barrier. True when it was one of a change of the role.
    pub fn on_role_barrier(&mut self, cx: &mut Context, number: u64) -> bool {
        let is_ours = |change: &Change| change.step == Step::Cuts(number);
        if !self.upstream.changes.front().is_some_and(is_ours) {
            return false;
        }
        if self.upstream.primary.is_some() {
            self.stream.on_stream_ended();
            self.end_change(cx);
        } else {
            let round = self.upstream.announce_role(cx, false);
            if let Some(change) = self.upstream.changes.front_mut() {
                change.step = Step::Announces(round);
            }
        }
        true
    }

    /// The change under way is done: answers its askers and begins the next change, or the link.
    fn end_change(&mut self, cx: &mut Context) {
        let Some(change) = self.upstream.changes.pop_front() else {
            return;
        };
        for (core, ticket) in change.askers {
            cx.answer(core, ticket, CoreAnswer::Done);
        }
        if self.upstream.changes.is_empty() {
            self.role_has_changed(cx);
        }
        self.continue_role(cx);
        for (place, request) in std::mem::take(&mut self.upstream.parked) {
            self.take_or_refuse(cx, place, &request);
        }
    }

    /// Handles an event of the thread of link `generation`. The thread of a replaced link gets no answer.
    pub fn on_link(&mut self, cx: &mut Context, generation: u64, event: LinkEvent) {
        let Some(link) = self
            .upstream
            .link
            .clone()
            .filter(|link| link.generation == generation)
        else {
            return;
        };
        // `Lost` and `Loaded` are handled even when the link is to end, since the change of the role waits for them.
        match event {
            LinkEvent::Lost { .. } if link.is_stopped() => {
                self.upstream.loading = false;
                self.continue_role(cx);
            }
            LinkEvent::Lost { refused, since_ms } => {
                self.on_link_lost(cx, &link, refused, since_ms);
            }
            LinkEvent::Loaded {
                position,
                db,
                answer,
                ..
            } => {
                self.on_loaded(cx, &link, position, db, &answer);
            }
            _ if link.is_stopped() => {}
            LinkEvent::Attempt(answer) => {
                cx.server.observatory.primary_link().on_attempt();
                self.track_lineage(cx);
                self.upstream.attempt_waits = Some(answer);
                self.upstream.allow_attempt(cx, &self.stream);
            }
            LinkEvent::Continues(id, answer) => {
                let old = self.stream.history.id;
                if let Some(id) = id
                    && id != old
                {
                    log::info!("Master replication ID changed to {id}");
                    self.stream.history.begin(id);
                    cx.server.replication.supersede(old);
                    self.replicas
                        .drop_replicas(cx, &mut self.stream, &self.upstream);
                }
                let offset = self.stream.history.offset;
                if self.stream.backlog.is_none() {
                    self.stream.backlog = Some(Backlog::new(offset + 1));
                }
                let db = self.upstream.cached_db.unwrap_or(0);
                self.begin_feed(cx, &link, db, offset, &answer);
            }
            LinkEvent::Copies => {
                if std::mem::take(&mut self.upstream.failover) {
                    self.failover_ended(cx, Ok(()));
                }
            }
            LinkEvent::Replaces { empties, answer } => {
                // The data are replaced from here on, so a partial sync cannot continue from them any more.
                if self.upstream.cached_db.take().is_some() {
                    log::info!("Discarding previously cached master state.");
                }
                (self.upstream.loading, self.upstream.flushed) = (true, empties);
                if empties {
                    self.upstream.standing.drop_data();
                    self.discard_history(cx);
                }
                self.replicas
                    .drop_replicas(cx, &mut self.stream, &self.upstream);
                self.stream.backlog = None;
                let _ = answer.send(()); // its thread may have ended
            }
        }
    }

    /// Begins to apply the stream on the first core.
    fn begin_feed(
        &mut self,
        cx: &mut Context,
        link: &Arc<PrimaryLink>,
        db: u32,
        offset: u64,
        answer: &mpsc::Sender<()>,
    ) {
        link.applied.store(offset, Relaxed);
        link.logged.store(0, Relaxed);
        let begin = FeedMessage::Begin {
            link: link.clone(),
            client: cx.next_client_id(),
            addresses: link.addresses(),
            db,
            history: self.stream.history.id,
            offset,
        };
        cx.tell_core(0, CoreMessage::Feed(begin));
        self.upstream.feed = true;
        self.upstream.cached_db = Some(db);
        self.upstream.standing.follow();
        (self.upstream.tracker).on_linked(cx, self.stream.history.id, offset);
        cx.server.persistence.has_data_set.store(true, Relaxed);
        cx.server.observatory.primary_link().on_up(steady_ms());
        let failed_over = std::mem::take(&mut self.upstream.failover);
        self.upstream.announce_role(cx, false);
        if failed_over {
            self.failover_ended(cx, Ok(()));
        }
        let _ = answer.send(()); // its thread may have ended
    }

    fn on_loaded(
        &mut self,
        cx: &mut Context,
        link: &Arc<PrimaryLink>,
        position: Option<(Replid, u64)>,
        db: u32,
        answer: &mpsc::Sender<()>,
    ) {
        let (id, offset) = match position {
            Some(position) => position,
            None => (cx.new_replid(), 0), // the primary knows no histories
        };
        self.adopt_history(id, offset, db);
        self.upstream.loading = false;
        if link.is_stopped() || !self.upstream.changes.is_empty() {
            self.continue_role(cx);
        } else {
            self.begin_feed(cx, link, db, offset, answer);
        }
    }

    fn on_link_lost(
        &mut self,
        cx: &mut Context,
        link: &Arc<PrimaryLink>,
        refused: bool,
        since_ms: i64,
    ) {
        self.upstream.loading = false;
        if refused {
            self.upstream.failover = false;
            self.failover_ended(cx, Err(()));
        }
        if self.upstream.feed {
            cx.tell_core(0, CoreMessage::Feed(FeedMessage::End(link.generation)));
        }
        if self.upstream.standing.lose(since_ms) {
            cx.server.observatory.primary_link().on_down(since_ms);
            self.upstream.announce_role(cx, false);
        }
        self.continue_role(cx);
    }

    /// The first core has applied bytes of the primary's stream: they become part of the own stream.
    pub fn on_applied(&mut self, cx: &mut Context, generation: u64, bytes: ChunkQueue) {
        if self.upstream.is_current_link(generation) {
            self.stream.append_applied(bytes);
            self.replicas.stream_grew(cx, &mut self.stream);
        }
    }

    /// The first core has stopped applying the stream of a link.
    pub fn on_feed_ended(&mut self, cx: &mut Context, generation: u64, db: u32, broken: bool) {
        if !self.upstream.feed {
            return; // the end has been handled already
        }
        let Some(link) = self
            .upstream
            .link
            .as_ref()
            .filter(|link| link.generation == generation)
        else {
            return;
        };
        self.upstream.feed = false;
        if broken || link.is_mute.load(Relaxed) {
            log::info!("Discarding previously cached master state.");
            self.upstream.cached_db = None;
        } else {
            log::info!("Caching the disconnected master state.");
            self.upstream.cached_db = Some(db);
        }
        let place = self.followed_place();
        cx.tell_core(0, CoreMessage::Feed(FeedMessage::Ended(place)));
        self.upstream.allow_attempt(cx, &self.stream);
        self.continue_role(cx);
    }

    /// The same as of the end of all requested role changes.
    pub fn link_report_after_change(&self, cx: &Context) -> Option<LinkReport> {
        self.upstream
            .report_link_to(cx, &self.stream, self.upstream.primary_to_be())
    }

    /// The place in the primary's stream that a replica's data have reached, while nothing is applied. `None` for a
    /// primary, and for a replica that could not continue from there.
    pub fn followed_place(&self) -> Option<StreamPlace> {
        self.upstream.primary.as_ref()?;
        let db = self.upstream.cached_db?;
        let history = &self.stream.history;
        Some(StreamPlace {
            id: history.id.as_bytes().to_vec(),
            offset: history.offset,
            db,
        })
    }
}
