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

use crate::base::clock::steady_ms;
use crate::control::Control;
use crate::control::replication::primary::flows::Dispatcher;
use crate::control::replication::primary::link::Thread;
use crate::control::replication::replicas::stream::Replication;
use crate::mesh::message::{CoreAnswer, CoreAsk, CoreMessage, Role};
use crate::persistence::loading::Load;
use crate::persistence::snapshot::StreamPlace;
use crate::replication::link::{Attempt, FeedMessage, LinkEvent, PrimaryLink};
use crate::replication::report::{LinkReport, LinkState, TransferReport};
use crate::replication::{Backlog, Replid, Standing, Streaming, SyncRequest};
use crate::resp::ErrorReply;

/// A replica's side of replication.
#[derive(Default)]
pub(in crate::control) struct Following {
    /// Host and port of the primary; none for a primary.
    primary: Option<(Vec<u8>, u16)>,
    /// The primary before the last role change.
    previous: Option<(Vec<u8>, u16)>,
    /// The link to the primary, once begun.
    pub(super) link: Option<Arc<PrimaryLink>>,
    /// The link's thread could not be started. The next tick allows another attempt.
    cannot_link: bool,
    /// The last link's number.
    generation: u64,
    /// The selected database, if the data are at a known offset of the history, from which a partial sync can continue.
    cached_db: Option<u32>,
    /// Cores are applying the stream: the first one, or several of them.
    pub(super) feed: bool,
    /// The frames that several cores apply, if the stream comes in frames.
    pub(super) dispatcher: Option<Box<Dispatcher>>,
    /// The link's thread is replacing the data and has not reported the outcome.
    loading: bool,
    /// It has flushed the old data for that. A promotion then waits for the load: aborting it would leave no data.
    flushed: bool,
    /// Whether the link is up, and whether the data are the primary's.
    standing: Standing,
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

impl Control {
    /// Takes the role at start from the configuration, or from nodes.conf, which has been read before.
    pub(in crate::control) fn begin_role(&mut self) {
        self.replication.following.primary = self.config.replicaof.clone();
        self.replication.following.standing = Standing::at_start();
        let is_replica = self.observatory.replication.is_replica.load(Relaxed);
        crate::control::logging::set_role(is_replica);
    }

    /// At start: nodes.conf says that this node is a replica.
    pub(in crate::control) fn begin_as_replica(&mut self, host: String, port: u16) {
        self.replication.following.primary = Some((host.into_bytes(), port));
        self.observatory.replication.is_replica.store(true, Relaxed);
        self.renew_oom_score();
    }

    /// At start: nodes.conf names no primary for this node.
    pub(in crate::control) fn begin_as_primary(&mut self) {
        self.observatory
            .replication
            .is_replica
            .store(false, Relaxed);
        crate::control::logging::set_role(false);
    }

    /// Called ten times a second.
    pub(in crate::control) fn link_cron(&mut self) {
        self.give_pieces(); // a pause may be over
        let status = &self.observatory.replication;
        status.set_timeout(self.config.repl_timeout_s);
        self.replication.following.cannot_link = false;
    }

    /// Whether the data set is being loaded, or a full sync is about to replace it.
    pub(in crate::control) fn is_loading(&self) -> bool {
        self.replication.following.loading || self.observatory.snapshots.loading.current().is_some()
    }

    /// Deletes all keys of a replica that is being reset. What its link applies or loads until it has ended is deleted then.
    pub(in crate::control) fn drop_all_keys(&mut self) {
        self.tell_core(0, CoreMessage::DropAllKeys);
        let last = self.replication.following.changes.back_mut();
        if let Some(change) = last.filter(|last| matches!(last.step, Step::Waits | Step::Unlinks)) {
            change.drops_keys = true;
        }
    }

    /// Takes over the history of the snapshot that was loaded at start. `begun` is notified when the stream has begun,
    /// or dropped if there is nothing to wait for.
    pub(in crate::control) fn restore_history(
        &mut self,
        (id, offset, db): (Replid, u64, u32),
        ends: Backlog,
        begun: mpsc::Sender<()>,
    ) {
        assert!(
            self.replication.following.link.is_none(),
            "no link begins during startup"
        );
        let history = &mut self.replication.history;
        if self.replication.following.primary.is_some() {
            history.id = id;
            history.offset = offset;
            self.replication.following.cached_db = Some(db);
            self.replication.backlog = Some(Backlog::new(offset + 1));
        } else {
            // Replicas that followed that history can continue under the new replication id.
            history.previous = Some((id, offset + 1));
            let backlog = ends.behind(offset);
            history.offset = backlog.next() - 1;
            self.replication.backlog = Some(backlog);
        }
        if self.replication.following.primary.is_none() {
            // The stream must hold what is written from the first command on, for these replicas.
            let streaming = Streaming::On(self.flow_limit());
            let cut = self.cut_stream(streaming, None);
            self.copies.beginning = Some((cut, begun));
        }
    }

    /// REPLICAOF: begins the role change. The client's core waits for its end with [`Control::await_role`].
    pub(in crate::control) fn replica_of(
        &mut self,
        primary: Option<(Vec<u8>, u16)>,
        client: &str,
    ) -> CoreAnswer {
        if self.is_failing_over() {
            return CoreAnswer::Failed(ErrorReply::REPLICAOF_IN_FAILOVER.as_bytes().to_vec());
        }
        match (&primary, self.primary_to_be()) {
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
        // `has_its_data`: Sentinel moves replicas from one primary to the next by this command.
        self.change_role(Change {
            primary,
            has_its_data: true,
            failover: false,
            drops_keys: false,
            askers: Vec::new(),
            step: Step::Waits,
        });
        CoreAnswer::Done
    }

    /// Answers `asker` when no earlier transaction that changes the role is running.
    pub(in crate::control) fn lock_role(&mut self, asker: (u16, u64)) {
        let transactions = &mut self.replication.following.transactions;
        let ahead = transactions.len();
        transactions.push_back((asker, ahead));
        if ahead == 0 {
            self.answer(asker.0, asker.1, CoreAnswer::Count(0));
        }
    }

    /// Ends such a transaction and starts the next.
    pub(in crate::control) fn unlock_role(&mut self, asker: (u16, u64)) {
        self.answer(asker.0, asker.1, CoreAnswer::Done);
        let transactions = &mut self.replication.following.transactions;
        transactions.pop_front();
        if let Some(&((core, ticket), ahead)) = transactions.front() {
            self.answer(core, ticket, CoreAnswer::Count(ahead));
        }
    }

    /// Answers `asker` when all requested role changes are complete.
    pub(in crate::control) fn await_role(&mut self, asker: (u16, u64)) {
        match self.replication.following.changes.back_mut() {
            Some(last) => last.askers.push(asker),
            None => self.answer(asker.0, asker.1, CoreAnswer::Done),
        }
    }

    /// Begins to make this server a primary, for a reason other than REPLICAOF.
    pub(in crate::control) fn promote(&mut self, reason: &str) {
        log::info!("MASTER MODE enabled ({reason})");
        self.change_role(Change {
            primary: None,
            has_its_data: false,
            failover: false,
            drops_keys: false,
            askers: Vec::new(),
            step: Step::Waits,
        });
    }

    /// Begins to make this server a replica of `host`. `has_its_data` says that a replica's old primary had the same data.
    pub(in crate::control) fn follow(&mut self, host: String, port: u16, has_its_data: bool) {
        self.change_role(Change {
            primary: Some((host.into_bytes(), port)),
            has_its_data,
            failover: false,
            drops_keys: false,
            askers: Vec::new(),
            step: Step::Waits,
        });
    }

    /// Begins to make this primary a replica of `host`, which it asks to become the primary (FAILOVER).
    pub(in crate::control) fn change_places_with(&mut self, host: String, port: u16) {
        self.change_role(Change {
            primary: Some((host.into_bytes(), port)),
            has_its_data: false,
            failover: true,
            drops_keys: false,
            askers: Vec::new(),
            step: Step::Waits,
        });
    }

    /// Whether this server is a replica of `host`, or about to be.
    pub(in crate::control) fn is_following(&self, host: &str, port: u16) -> bool {
        self.primary_to_be()
            .is_some_and(|known| known.0 == host.as_bytes() && known.1 == port)
    }

    /// Whether this server will be a replica when all changes under way are done.
    pub(in crate::control) fn will_be_replica(&self) -> bool {
        self.primary_to_be().is_some()
    }

    fn primary_to_be(&self) -> Option<&(Vec<u8>, u16)> {
        let following = &self.replication.following;
        let last = following.changes.back();
        let primary = last.map_or(&following.primary, |last| &last.primary);
        primary.as_ref()
    }

    /// Queues a role change. The configuration changes immediately, so that no CONFIG REWRITE saves the old role.
    fn change_role(&mut self, change: Change) {
        self.config = Arc::new(self.config.with_primary(change.primary.clone()));
        self.ask_all(CoreAsk::Configure(self.config.clone()), None);
        self.replication.following.changes.push_back(change);
        self.continue_role();
    }

    /// Takes the next steps of the change under way, unless it has to wait, and begins the link of a replica that has none. Also
    /// called in every turn, since a load may have ended.
    pub(in crate::control) fn continue_role(&mut self) {
        loop {
            let is_loading_files = self.observatory.snapshots.loading.is_local();
            let following = &mut self.replication.following;
            let Some(change) = following.changes.front_mut() else {
                if following.link.is_none() && !following.cannot_link && !is_loading_files {
                    self.start_link();
                }
                return;
            };
            match change.step {
                Step::Waits if is_loading_files => return,
                Step::Waits
                    if following.loading && following.flushed && change.primary.is_none() =>
                {
                    return;
                }
                Step::Waits => {
                    change.step = Step::Unlinks;
                    self.unlink();
                }
                Step::Unlinks => {
                    if following.feed || following.loading {
                        return;
                    }
                    following.link = None;
                    self.take_role();
                }
                Step::Announces(_) | Step::Cuts(_) => return,
            }
        }
    }

    /// Ends the old link.
    fn unlink(&mut self) {
        let following = &mut self.replication.following;
        following.attempt_waits = None;
        if let Some(link) = &following.link {
            link.stop();
            if following.feed {
                let generation = link.generation;
                self.end_feeds(generation);
            }
        }
    }

    /// Takes the new role. Called when the old link has ended.
    fn take_role(&mut self) {
        let following = &mut self.replication.following;
        let Some(change) = following.changes.front() else {
            return;
        };
        let (new, failover) = (change.primary.clone(), change.failover);
        let drops_keys = change.drops_keys;
        let was_replica = following.primary.is_some();
        let has_its_data = was_replica && new.is_some() && change.has_its_data;
        following.previous = std::mem::replace(&mut following.primary, new.clone());
        following.standing.turn_to(steady_ms(), has_its_data);
        self.observatory.primary_link().reset();
        following.failover = failover;
        let load = self.observatory.snapshots.loading.current();
        // A reload may have begun since the change did. It holds all shards, which serializes it with the remaining steps.
        assert!(
            matches!(load, None | Some(Load::Reload)) || self.stopping,
            "role change during {load:?}"
        );
        // Without a backlog the link has neither applied nor loaded anything.
        if drops_keys && self.replication.backlog.is_some() {
            self.tell_core(0, CoreMessage::DropAllKeys);
        }
        let step = match (was_replica, &new) {
            (false, Some(_)) => {
                log::info!(
                    "Before turning into a replica, using my own master parameters to synthesize a cached master: I may \
                     be able to synchronize with the new master with just a partial transfer."
                );
                self.replication.following.cached_db = Some(0);
                self.drop_flows();
                Step::Announces(self.announce_role(true))
            }
            (true, None) => {
                self.begin_own_history();
                // The own stream must continue before clients may write.
                match self.replication.backlog.is_some() {
                    true => {
                        let streaming = Streaming::On(self.flow_limit());
                        Step::Cuts(self.cut_stream(streaming, None))
                    }
                    false => Step::Announces(self.announce_role(false)),
                }
            }
            (true, Some(_)) => Step::Announces(self.announce_role(false)),
            (false, None) => {
                self.end_change();
                return;
            }
        };
        if let Some(change) = self.replication.following.changes.front_mut() {
            change.step = step;
        }
    }

    /// Begins a history of this server's own, with the data that it has.
    fn begin_own_history(&mut self) {
        let id = self.new_replid();
        let history = &mut self.replication.history;
        let old = history.id;
        history.begin(id);
        let offset = history.offset + 1;
        log::info!(
            "Setting secondary replication ID to {old}, valid up to offset: {offset}. New replication ID is {id}"
        );
        self.replication.following.cached_db = None;
        self.drop_replicas();
    }

    /// Tells all cores the role of this server. Returns the number of the question.
    fn announce_role(&mut self, has_become_replica: bool) -> u64 {
        let following = &self.replication.following;
        let role = Role {
            is_replica: following.primary.is_some(),
            link_is_up: following.standing.is_up(),
            has_become_replica,
        };
        let status = &self.observatory.replication;
        if status.is_replica.swap(role.is_replica, Relaxed) != role.is_replica {
            self.renew_oom_score();
        }
        let status = &self.observatory.replication;
        crate::control::logging::set_role(role.is_replica);
        status.link_is_up.store(role.link_is_up, Relaxed);
        self.ask_all(CoreAsk::SetRole(role), None)
    }

    /// All cores have answered a question that the control core had asked for itself.
    pub(in crate::control) fn on_round_ended(&mut self, round: u64) {
        let following = &self.replication.following;
        let Some(change) = following.changes.front() else {
            return;
        };
        if change.step != Step::Announces(round) {
            return;
        }
        // The stream of a former primary ends now: all cores refuse writes.
        if following.primary.is_some() && self.replication.is_streaming() {
            let number = self.cut_stream(Streaming::Off, None);
            if let Some(change) = self.replication.following.changes.front_mut() {
                change.step = Step::Cuts(number);
            }
            return;
        }
        self.end_change();
    }

    /// The stream was lost and begins again with cut `restart`. A role change that waited for an earlier barrier gets another one.
    pub(in crate::control) fn repeat_role_cut(&mut self, restart: u64) {
        let change = self.replication.following.changes.front();
        if !change.is_some_and(|change| matches!(change.step, Step::Cuts(_))) {
            return;
        }
        let number = match self.is_replica() {
            true => self.cut_stream(Streaming::Off, None),
            false => restart,
        };
        if let Some(change) = self.replication.following.changes.front_mut() {
            change.step = Step::Cuts(number);
        }
    }

    /// All shards have passed a barrier. True when it was one of a change of the role.
    pub(in crate::control) fn on_role_barrier(&mut self, number: u64) -> bool {
        let following = &self.replication.following;
        let is_ours = |change: &Change| change.step == Step::Cuts(number);
        if !following.changes.front().is_some_and(is_ours) {
            return false;
        }
        if following.primary.is_some() {
            self.on_stream_ended();
            self.end_change();
        } else {
            let round = self.announce_role(false);
            if let Some(change) = self.replication.following.changes.front_mut() {
                change.step = Step::Announces(round);
            }
        }
        true
    }

    /// The change under way is done: answers its askers and begins the next change, or the link.
    fn end_change(&mut self) {
        let Some(change) = self.replication.following.changes.pop_front() else {
            return;
        };
        for (core, ticket) in change.askers {
            self.answer(core, ticket, CoreAnswer::Done);
        }
        if self.replication.following.changes.is_empty() {
            self.role_has_changed();
        }
        self.continue_role();
        for (place, request) in std::mem::take(&mut self.replication.following.parked) {
            self.take_or_refuse(place, &request);
        }
    }

    /// Begins a link to the primary, if this server is a replica.
    fn start_link(&mut self) {
        let following = &mut self.replication.following;
        let Some((host, port)) = following.primary.clone() else {
            return;
        };
        following.generation += 1;
        let link = Arc::new(PrimaryLink::new(following.generation));
        let status = &self.observatory.replication;
        status.set_timeout(self.config.repl_timeout_s);
        following.link = Some(link.clone());
        let thread = Thread {
            link,
            links: self.links.clone(),
            observatory: self.observatory.clone(),
            host: String::from_utf8_lossy(&host).into_owned(),
            port,
        };
        if let Err(error) = thread.start() {
            log::warn!("Can't start the thread for the link to the primary: {error}");
            let following = &mut self.replication.following;
            (following.link, following.cannot_link) = (None, true);
        }
    }

    /// Handles an event of the thread of link `generation`. The thread of a replaced link gets no answer.
    pub(in crate::control) fn on_link(&mut self, generation: u64, event: LinkEvent) {
        let following = &mut self.replication.following;
        let Some(link) = following
            .link
            .clone()
            .filter(|link| link.generation == generation)
        else {
            return;
        };
        // `Lost` and `Loaded` are handled even when the link is to end, since the change of the role waits for them.
        match event {
            LinkEvent::Lost { .. } if link.is_stopped() => {
                following.loading = false;
                self.continue_role();
            }
            LinkEvent::Lost { refused, since_ms } => {
                self.on_link_lost(&link, refused, since_ms);
            }
            LinkEvent::Loaded {
                position,
                db,
                migrations,
                answer,
            } => {
                self.on_migrations_of_full_sync(&migrations);
                self.on_loaded(&link, position, db, &answer);
            }
            _ if link.is_stopped() => {}
            LinkEvent::Arrived {
                connection,
                way,
                bytes,
            } => self.on_arrived(connection, way, bytes),
            LinkEvent::Attempt(answer) => {
                self.observatory.primary_link().on_attempt();
                following.attempt_waits = Some(answer);
                self.allow_attempt();
            }
            LinkEvent::Continues(id, answer) => {
                let old = self.replication.history.id;
                if let Some(id) = id
                    && id != old
                {
                    log::info!("Master replication ID changed to {id}");
                    self.replication.history.begin(id);
                    self.drop_replicas();
                }
                let offset = self.replication.history.offset;
                if self.replication.backlog.is_none() {
                    self.replication.backlog = Some(Backlog::new(offset + 1));
                }
                let db = self.replication.following.cached_db.unwrap_or(0);
                self.begin_feed(&link, db, offset, &answer);
            }
            LinkEvent::Copies => {
                if std::mem::take(&mut following.failover) {
                    self.failover_ended(Ok(()));
                }
            }
            LinkEvent::Replaces { empties, answer } => {
                // The data are replaced from here on, so a partial sync cannot continue from them any more.
                if following.cached_db.take().is_some() {
                    log::info!("Discarding previously cached master state.");
                }
                (following.loading, following.flushed) = (true, empties);
                if empties {
                    following.standing.drop_data();
                }
                self.drop_replicas();
                self.replication.backlog = None;
                let _ = answer.send(()); // its thread may have ended
            }
        }
    }

    /// Lets the link's thread connect, once the old feed has ended and the offset of this replica is known.
    fn allow_attempt(&mut self) {
        let following = &mut self.replication.following;
        if following.feed {
            return;
        }
        let Some(answer) = following.attempt_waits.take() else {
            return;
        };
        let history = &self.replication.history;
        let position = following
            .cached_db
            .map(|_| (history.id, history.offset + 1));
        let _ = answer.send(Attempt {
            config: self.config.clone(),
            position,
            history: history.id,
            failover: following.failover,
        });
    }

    /// Begins to apply the stream: on the first core, or on several if it comes over flows.
    fn begin_feed(
        &mut self,
        link: &Arc<PrimaryLink>,
        db: u32,
        offset: u64,
        answer: &mpsc::Sender<()>,
    ) {
        link.applied.store(offset, Relaxed);
        let flows = link.flows.load(Relaxed);
        link.begin_ways(1 + usize::from(flows));
        for core in 0..usize::from(flows.max(1)) {
            self.last_client_id += 1;
            let begin = FeedMessage::Begin {
                link: link.clone(),
                client: self.last_client_id,
                addresses: link.addresses(),
                db,
                history: self.replication.history.id,
                offset,
                in_pieces: flows > 0,
            };
            self.tell_core(core, CoreMessage::Feed(begin));
        }
        let dispatcher = (flows > 0).then(|| Box::new(Dispatcher::new(link, offset, db)));
        self.replication.following.dispatcher = dispatcher;
        let following = &mut self.replication.following;
        following.feed = true;
        following.cached_db = Some(db);
        following.standing.follow();
        self.observatory.primary_link().on_up(steady_ms());
        let failed_over = std::mem::take(&mut following.failover);
        self.announce_role(false);
        if failed_over {
            self.failover_ended(Ok(()));
        }
        let _ = answer.send(()); // its thread may have ended
    }

    fn on_loaded(
        &mut self,
        link: &Arc<PrimaryLink>,
        position: Option<(Replid, u64)>,
        db: u32,
        answer: &mpsc::Sender<()>,
    ) {
        let (id, offset) = match position {
            Some(position) => position,
            None => (self.new_replid(), 0), // the primary knows no histories
        };
        let Replication {
            history, backlog, ..
        } = &mut self.replication;
        history.break_off(id);
        history.offset = offset;
        *backlog = Some(Backlog::new(offset + 1));
        self.replication.following.loading = false;
        self.replication.following.cached_db = Some(db);
        if link.is_stopped() || !self.replication.following.changes.is_empty() {
            self.continue_role();
        } else {
            self.begin_feed(link, db, offset, answer);
        }
    }

    fn on_link_lost(&mut self, link: &Arc<PrimaryLink>, refused: bool, since_ms: i64) {
        let following = &mut self.replication.following;
        following.loading = false;
        if refused {
            following.failover = false;
            self.failover_ended(Err(()));
        }
        let following = &mut self.replication.following;
        if following.feed {
            self.end_feeds(link.generation);
        }
        let following = &mut self.replication.following;
        if following.standing.lose(since_ms) {
            self.observatory.primary_link().on_down(since_ms);
            self.announce_role(false);
        }
        self.continue_role();
    }

    /// The first core has applied bytes of the primary's stream: they become part of the own stream.
    pub(in crate::control) fn on_applied(&mut self, generation: u64, bytes: &[bytes::Bytes]) {
        let link = self.replication.following.link.as_ref();
        if link.is_some_and(|link| link.generation == generation) {
            for bytes in bytes {
                self.replication.append(bytes);
            }
            self.stream_grew();
        }
    }

    /// A core has stopped applying the stream of a link.
    pub(in crate::control) fn on_feed_ended(
        &mut self,
        generation: u64,
        core: u16,
        executed: u64,
        db: u32,
        broken: bool,
    ) {
        let Some((db, broken)) = self.end_of_feeds(generation, core, (executed, db), broken) else {
            return; // other cores have not stopped
        };
        let following = &mut self.replication.following;
        if !following.feed {
            return; // the end has been handled already
        }
        let Some(link) = following
            .link
            .as_ref()
            .filter(|link| link.generation == generation)
        else {
            return;
        };
        following.feed = false;
        if broken || link.is_mute.load(Relaxed) {
            log::info!("Discarding previously cached master state.");
            following.cached_db = None;
        } else {
            log::info!("Caching the disconnected master state.");
            following.cached_db = Some(db);
        }
        let place = self.followed_place();
        self.tell_core(0, CoreMessage::Feed(FeedMessage::Ended(place)));
        self.allow_attempt();
        self.continue_role();
    }

    /// Notes that the connection to the primary has ended, even before the link's thread reports it, and tells the cores. Called
    /// before the link is reported on: who reads that it is down finds the cores serving, or refusing, stale data.
    pub(in crate::control::replication) fn notice_end_of_link(&mut self) {
        let following = &mut self.replication.following;
        let has_ended = following.standing.is_up()
            && following.link.as_ref().is_some_and(|link| link.has_ended());
        if has_ended && following.standing.lose(steady_ms()) {
            self.observatory.primary_link().on_down(steady_ms());
            self.announce_role(false);
        }
    }

    /// What INFO and ROLE say of the link; `None` when this server is a primary.
    pub(in crate::control) fn link_report(&self) -> Option<LinkReport> {
        let following = &self.replication.following;
        let step = following.changes.front().map(|change| change.step);
        self.report_link_to(match (&following.primary, step) {
            // The cores refuse writes until the promotion is announced, so it is not reported earlier.
            (None, Some(Step::Cuts(_))) => following.previous.as_ref(),
            (primary, _) => primary.as_ref(),
        })
    }

    /// The same as of the end of all requested role changes.
    pub(in crate::control) fn link_report_after_change(&self) -> Option<LinkReport> {
        self.report_link_to(self.primary_to_be())
    }

    fn report_link_to(&self, primary: Option<&(Vec<u8>, u16)>) -> Option<LinkReport> {
        let following = &self.replication.following;
        let (host, port) = primary.cloned()?;
        let is_current = primary == following.primary.as_ref();
        let link = following.link.as_deref().filter(|_| is_current);
        let ago = |ms: i64| match ms {
            0 => -1,
            ms => (steady_ms() - ms).max(0) / 1000,
        };
        let is_up = is_current && following.standing.is_up();
        let state = match link {
            Some(_) if is_up => LinkState::Connected,
            // The link's thread has not reported yet that the connection has ended.
            Some(link) if link.state() == LinkState::Connected => LinkState::Connect,
            Some(link) => link.state(),
            None => LinkState::Connect,
        };
        let of = |value: fn(&PrimaryLink) -> i64| link.map_or(0, value);
        let offset = self.replication.history.offset;
        let flows = link.map_or((0, 0), |link| match following.dispatcher {
            Some(_) => (link.flows.load(Relaxed), link.flow_bytes.load(Relaxed)),
            None => (0, 0),
        });
        let transfer = link
            .filter(|link| link.is_syncing.load(Relaxed))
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
                false => ago(following.standing.down_since_ms().unwrap_or(0)),
            },
            has_data: self.has_primarys_data(),
            flows,
        })
    }

    /// The place in the primary's stream that a replica's data have reached, while nothing is applied. `None` for a
    /// primary, and for a replica that could not continue from there.
    pub(in crate::control) fn followed_place(&self) -> Option<StreamPlace> {
        let following = &self.replication.following;
        following.primary.as_ref()?;
        let db = following.cached_db?;
        let history = &self.replication.history;
        Some(StreamPlace {
            id: history.id.as_bytes().to_vec(),
            offset: history.offset,
            db,
        })
    }

    /// Whether this server is a replica.
    pub(in crate::control) fn is_replica(&self) -> bool {
        self.replication.following.primary.is_some()
    }

    /// Whether this server is a replica whose link is up.
    pub(in crate::control) fn is_linked(&self) -> bool {
        let following = &self.replication.following;
        following.primary.is_some() && following.standing.is_up()
    }

    /// Whether a replica holds data of its primary, of whatever age.
    pub(in crate::control) fn has_primarys_data(&self) -> bool {
        let standing = &self.replication.following.standing;
        standing.has_data(self.observatory.keys())
    }

    /// Whether this server is a replica whose link is down.
    pub(in crate::control) fn is_cut_off(&self) -> bool {
        self.is_replica() && !self.is_linked()
    }

    /// When a replica's data were last known to be its primary's, in milliseconds on the steady clock.
    pub(in crate::control) fn primary_seen_ms(&self) -> Option<i64> {
        let following = &self.replication.following;
        if !following.changes.is_empty() {
            return None; // the known time is about the old primary
        }
        let heard_ms = following
            .link
            .as_ref()
            .map(|link| link.last_io_ms.load(Relaxed));
        // Zero if the connection has just ended and the link's thread has not reported that yet.
        following.standing.seen_ms(heard_ms.filter(|ms| *ms > 0))
    }

    /// Keeps the request of a replica until the change of the role under way is done (PSYNC with FAILOVER).
    pub(in crate::control) fn park(&mut self, place: u32, request: SyncRequest) {
        self.replication.following.parked.push((place, request));
    }

    /// Replicas whose requests wait for the change under way.
    pub(in crate::control) fn parked(&self) -> impl Iterator<Item = u32> {
        let parked = self.replication.following.parked.iter();
        parked.map(|(place, _)| *place)
    }
}
