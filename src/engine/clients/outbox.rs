//! Collects the pushes that requests cause on this core, and posts them: messages, keyspace events and invalidations.
//!
//! They are posted before any other core or client can see the effects of those requests. Messages then wait for their turn in
//! `mesh/push_queue.rs`. Invalidations go straight to the inboxes. A core reads its inbox before its clients.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::{BusMessage, Durability, Push};
use slotwise_shard::mesh::push_queue::{AFTER, Addressed, PushOrder};
use slotwise_shard::pubsub::{
    Change, ChangedKeys, EventListeners, Form, Invalidation, Outgoing, PrefixTrackers, Topic,
    Tracker,
};
use slotwise_shard::replication::commit::Dependency;
use slotwise_shard::transaction::Announcement;
use slotwise_shard::{Shard, ShardGuard, Shards};

use crate::clients::delivery::Postponed;
use crate::context::Context;
use crate::core::Core;
use crate::output::push_acks::{PushAcks, SEVERAL_WRITERS};

/// The order of a push from outside of a split transaction, until it is stamped.
const UNSTAMPED: PushOrder = (u64::MAX, AFTER);
/// Most bytes on their way to one core. Above that, this core executes no requests until that core has caught up.
const BACKLOG_MAX: usize = 64 << 20;

/// For each tracked prefix: the keys that have changed.
type Broadcast = Vec<(Arc<PrefixTrackers>, ChangedKeys)>;

/// Outgoing messages of a core.
#[derive(Default)]
pub(crate) struct Outbox {
    /// The pushes that are not posted yet, in the order in which they arose.
    pushes: Vec<Addressed>,
    /// Their number when the running EXEC began, and when the running section of a tracking client did.
    before_exec: usize,
    before_fragment: usize,
    /// The index from which some of them are for this core.
    first_own: Option<usize>,
    /// Some of them have an order, and some of those need a stamp.
    has_ordered: bool,
    has_unstamped: bool,
    /// The sequence number of the running split transaction, and the position within that.
    sequence: Option<u64>,
    pub position: u32,
    /// This core has posted pushes to itself since it has read its inbox.
    own_mailed: bool,
    /// The running command is PUBLISH, whose reply waits until the message is passed on.
    pub is_publishing: bool,
    broadcast: Broadcast,
    /// That had keys when the running EXEC began.
    broadcast_precedes_exec: bool,
    /// Some core has more than [`BACKLOG_MAX`] bytes to read.
    choked: bool,
    /// Buffer for a list of receivers, reused.
    pub(super) receivers: Vec<Place>,
    /// The pushes that have arrived for the connection whose script is running.
    pub postponed: Option<Postponed>,
    /// In lossless mode: what the collected messages need, and what those that are being delivered need.
    collected: Dependency,
    pub(super) delivered: Dependency,
    /// What the messages that this core has collected or received need from the disk.
    pub unsynced: Durability,
    /// While a script runs: its messages, each with the client that caused it. They are dropped if it is rolled back.
    of_script: Option<Vec<(Outgoing, u64)>>,
    /// The cores that have to acknowledge pushes before a writer gets its reply.
    pub acks: PushAcks,
}

impl Outbox {
    /// Whether some core is too far behind with reading its messages.
    #[inline]
    pub fn is_choked(&self) -> bool {
        self.choked
    }

    /// Whether there is something to post.
    #[inline]
    pub fn is_due(&self) -> bool {
        !(self.pushes.is_empty() && self.broadcast.is_empty())
    }

    /// Whether this core has caused pushes for its own clients that are not delivered.
    pub fn has_own(&self) -> bool {
        self.first_own.is_some() || self.own_mailed
    }

    /// Whether any core has.
    pub fn has_undelivered(&self, cx: &Context) -> bool {
        self.has_own() || cx.link().push_backlog.load(SeqCst) > 0
    }

    /// Whether this core's clients have got the messages of all requests that have taken effect.
    pub fn is_current(&self, cx: &Context) -> bool {
        cx.links.has_finished(cx.links.barrier()) && !self.has_undelivered(cx)
    }

    /// Notes that the inbox is about to be read, with this core's messages to itself.
    pub fn on_inbox_read(&mut self) {
        self.own_mailed = false;
    }

    /// Whether the messages of a running script or EXEC are being kept.
    pub fn is_buffering(&self) -> bool {
        self.of_script.is_some()
    }

    /// Notes that the next messages belong to an EXEC.
    #[inline]
    pub fn begin_exec(&mut self) {
        self.before_exec = self.pushes.len();
        self.broadcast_precedes_exec = !self.broadcast.is_empty();
    }

    /// If a busy script `is_in_exec`, takes out the pushes of that EXEC, so that earlier ones can be posted.
    pub fn suspend_exec(&mut self, is_in_exec: bool) -> (Vec<Addressed>, Broadcast) {
        // Requests for acknowledgements must not overtake the keys that wait to be broadcast.
        let first = if self.broadcast_precedes_exec {
            0
        } else {
            self.before_exec.min(self.pushes.len())
        };
        match is_in_exec {
            true => (
                self.pushes.split_off(first),
                std::mem::take(&mut self.broadcast),
            ),
            false => Default::default(),
        }
    }

    /// Puts them back.
    pub fn resume_exec(&mut self, (pushes, broadcast): (Vec<Addressed>, Broadcast)) {
        self.before_exec = self.pushes.len();
        if !pushes.is_empty() {
            (self.first_own, self.has_ordered, self.has_unstamped) = (Some(0), true, true);
        }
        self.pushes.extend(pushes);
        self.broadcast.extend(broadcast);
    }

    /// Notes that the next pushes belong to a section of a tracking client.
    pub fn begin_fragment(&mut self) {
        self.before_fragment = self.pushes.len();
    }

    /// Sets the split transaction to which the next pushes belong, if any.
    pub fn set_split(&mut self, sequence: Option<u64>) {
        (self.sequence, self.position) = (sequence, 0);
    }

    /// Fixes the order of the pushes that requests on these shards have caused, or on the home shard if there are none.
    /// Those requests take effect now, or just before the first sequenced transaction that waits for their shards.
    /// This must precede any later request of their connections on another shard.
    #[inline]
    pub fn stamp(&mut self, cx: &Context, held: &[ShardGuard]) {
        if std::mem::take(&mut self.has_unstamped) {
            let shards = held
                .iter()
                .map(|it| it.index)
                .chain(held.is_empty().then_some(cx.index));
            let passed = shards.map(|it| cx.links.core(it).first_sequence() - 1);
            let sequence = passed.fold(cx.links.barrier(), u64::min);
            let orders = self.pushes.iter_mut().rev().flat_map(|it| &mut it.order);
            orders
                .take_while(|it| **it == UNSTAMPED)
                .for_each(|it| it.0 = sequence);
        }
    }

    /// Applies the announcement of core `home` to a shard. That core's shard also causes its pushes.
    pub fn announce_on(
        &mut self,
        cx: &Context,
        shard: &mut Shard,
        home: usize,
        announcement: &Announcement,
    ) {
        if shard.pushes.has_some() {
            self.collect_pushes(cx, shard, 0); // of background work, for the previous subscribers
        }
        for change in &announcement.changes {
            shard.pushes.apply(home as u16, change);
            if let Change::Subscription(it) = change
                && EventListeners::concerns(it)
            {
                self.push_to(cx, shard.index, Push::Listener(it.clone()));
            }
        }
        if shard.index == home {
            for push in &announcement.pushes {
                self.push_to(cx, home, push.clone());
            }
        }
    }

    /// Removes the invalidations that the running fragment has caused for its client, and appends them to `out`. Earlier ones have
    /// to follow the whole batch, because another fragment may have read their keys for a later reply.
    #[cold]
    pub fn move_invalidations(&mut self, of: (usize, Place), out: &mut Vec<u8>) {
        let mut recent = self.pushes.split_off(self.before_fragment);
        recent.retain(|it| match &it.push {
            Push::Invalidation {
                place,
                on_behalf_of: None,
                invalidation,
                ..
            } if (it.core, *place) == of => {
                out.extend_from_slice(invalidation.bytes(Form::Push));
                false
            }
            _ => true,
        });
        self.pushes.append(&mut recent);
    }

    /// Replaces the buffer for the messages of a running script, and returns the previous one. With `None`, messages are sent.
    pub fn buffer_script(
        &mut self,
        buffer: Option<Vec<(Outgoing, u64)>>,
    ) -> Option<Vec<(Outgoing, u64)>> {
        std::mem::replace(&mut self.of_script, buffer)
    }

    /// Takes the messages that a command of `client` has left on `shard`; `client` is zero if no client's command caused them.
    #[cold]
    pub fn collect_pushes(&mut self, cx: &Context, shard: &mut Shard, client: u64) {
        self.depend_on_pushes(cx, shard);
        for (_, outgoing) in shard.pushes.take() {
            self.enqueue(cx, outgoing, client);
        }
    }

    /// The same for a transaction over several shards, in the order in which the messages arose.
    #[cold]
    pub fn collect_pushes_of(&mut self, cx: &Context, shards: &mut Shards<'_>, client: u64) {
        let mut all = Vec::new();
        for shard in shards.iter_mut() {
            shard.pushes.number_by(None);
            self.depend_on_pushes(cx, shard);
            all.extend(shard.pushes.take());
        }
        all.sort_by_key(|(number, _)| *number);
        for (_, outgoing) in all {
            self.enqueue(cx, outgoing, client);
        }
    }

    fn depend_on_pushes(&mut self, cx: &Context, shard: &Shard) {
        if shard.pushes.has_some() {
            self.unsynced.commit = self.unsynced.commit.max(shard.uncommitted);
            self.collected.merge(cx.push_dependency(shard));
        }
    }

    /// Queues a message that a command of `client` has caused.
    pub fn enqueue(&mut self, cx: &Context, outgoing: Outgoing, client: u64) {
        if let Some(buffer) = &mut self.of_script {
            return buffer.push((outgoing, client));
        }
        match outgoing {
            Outgoing::Publication(cores, publication) => {
                for core in cores {
                    self.push_to(cx, core.into(), Push::Publication(publication.clone()));
                    if self.is_publishing {
                        self.acks.note(client, core);
                    }
                }
            }
            Outgoing::Invalid(tracker, key) => {
                if !(tracker.noloop && key.is_some() && tracker.client == client) {
                    self.acks.note_tracker(client, &tracker);
                    let invalidation = Invalidation::new(key.map(|key| vec![key]));
                    self.invalidate(cx, &tracker, Arc::new(invalidation), client);
                }
            }
            Outgoing::ToNodes(topic, channel, message) => {
                let message = BusMessage {
                    is_sharded: topic == Topic::Shard,
                    channel,
                    message,
                };
                // Only a data core can wait for the disk or the replicas. Using the same one keeps the order.
                let is_gated = self.collected.is_some() || cx.wants_journal();
                let core = if is_gated { 0 } else { cx.shards };
                self.push_to(cx, core, Push::Bus(Box::new(message)));
            }
            Outgoing::Changed {
                group,
                db,
                key,
                aside,
            } => {
                self.acks.note_prefix_trackers(client, &group);

                let is_known = |(known, _): &(Arc<PrefixTrackers>, _)| Arc::ptr_eq(known, &group);
                let position = self.broadcast.iter().position(is_known).unwrap_or_else(|| {
                    self.broadcast.push((group, ChangedKeys::default()));
                    self.broadcast.len() - 1
                });
                let writer = if aside { 0 } else { client };
                self.broadcast[position].1.insert(db, key, writer);
            }
        }
    }

    /// Queues a push for a core.
    pub fn push_to(&mut self, cx: &Context, core: usize, push: Push) {
        let is_ordered = match push {
            Push::Invalidation { .. } | Push::RedirectBroken { .. } => false,
            Push::AckRequest(_) => self.has_ordered || !cx.links.pushes.is_empty(),
            _ => cx.shards > 1,
        };
        let order = is_ordered.then(|| self.sequence.map_or(UNSTAMPED, |it| (it, self.position)));
        self.has_ordered |= is_ordered;
        self.has_unstamped |= order == Some(UNSTAMPED);
        if core == cx.index {
            self.first_own.get_or_insert(self.pushes.len());
        }
        self.pushes.push(Addressed { core, order, push });
    }

    /// Sends an invalidation to a tracking client, or to the client that it redirects to.
    fn invalidate(
        &mut self,
        cx: &Context,
        tracker: &Tracker,
        invalidation: Arc<Invalidation>,
        writer: u64,
    ) {
        let own = (tracker.at.0, Place::of_token(tracker.at.1));
        let (core, token) = tracker.redirect.unwrap_or(tracker.at);
        self.push_to(
            cx,
            core.into(),
            Push::Invalidation {
                place: Place::of_token(token),
                on_behalf_of: tracker.redirect.map(|_| own),
                invalidation,
                writer,
            },
        );
    }

    /// Sends the turn's changed keys to clients that track prefixes: one message for each prefix.
    fn broadcast(&mut self, cx: &Context) {
        for (group, keys) in std::mem::take(&mut self.broadcast) {
            let one_writer =
                |one: u64, other: u64| if one == other { one } else { SEVERAL_WRITERS };
            let writer = keys.writers().reduce(one_writer).unwrap_or(0);
            keys.address(&group, &cx.users, |tracker, invalidation| {
                self.invalidate(cx, tracker, invalidation, writer);
            });
        }
    }

    /// Takes the pushes for this core that have no order, unless earlier ones are in its inbox.
    pub(super) fn take_own(&mut self, cx: &Context) -> Vec<Push> {
        let may_bypass = || !self.own_mailed && cx.link().push_backlog.load(SeqCst) == 0;
        let Some(first) = self
            .first_own
            .filter(|it| *it <= self.pushes.len() && may_bypass())
        else {
            return Vec::new();
        };
        let is_own = |it: &mut Addressed| it.core == cx.index && it.order.is_none();
        let own = self
            .pushes
            .extract_if(first.., is_own)
            .map(|it| it.push)
            .collect();
        self.first_own = self.pushes[first..]
            .iter()
            .any(|it| it.core == cx.index)
            .then_some(first);
        self.delivered = self.collected;
        own
    }

    /// Posts the pushes, whose writes are logged, and sends all whose turn has come.
    pub(super) fn post(&mut self, cx: &mut Context, held: &[ShardGuard]) {
        self.stamp(cx, held);
        let (mut pushes, barrier) = (std::mem::take(&mut self.pushes), cx.links.barrier());
        let mut bytes = BTreeMap::<usize, usize>::new();
        for Addressed { core, order, push } in &mut pushes {
            *bytes.entry(*core).or_default() += push.size();
            if let (Some(order), Push::AckRequest(_)) = (order, push) {
                *order = (barrier, AFTER); // it follows the writer's messages from any shard
            }
        }
        for (&core, &bytes) in bytes.range(..cx.shards) {
            self.choked |=
                cx.links.core(core).push_backlog.fetch_add(bytes, SeqCst) + bytes > BACKLOG_MAX;
        }
        self.own_mailed |= bytes.contains_key(&cx.index);
        (
            self.first_own,
            self.has_ordered,
            self.before_exec,
            self.before_fragment,
        ) = Default::default();
        // A running script, or its EXEC, keeps some messages.
        self.unsynced.replicas = if cx.scripting.runs() {
            self.collected
        } else {
            std::mem::take(&mut self.collected)
        };
        for core in cx.links.post(pushes, &self.unsynced) {
            self.own_mailed |= core == cx.index;
            cx.wake(core);
        }
    }
}

impl Core {
    /// Collects the pushes that a transaction has left on its shards, and ends their replay mode.
    pub(crate) fn collect_pushes(&mut self, held: &mut [ShardGuard]) {
        for shard in held {
            shard.replaying = shard.index == self.cx.index && self.following.replays();
            if shard.pushes.has_some() {
                self.clients.outbox.collect_pushes(&self.cx, shard, 0);
            }
        }
    }

    /// Logs the writes on these shards and the home shard if they have caused pushes, and posts those.
    #[inline]
    pub(crate) fn post_pushes(&mut self, held: &mut [ShardGuard]) {
        if self.log_before_pushes(held) {
            self.clients.outbox.post(&mut self.cx, held);
        }
    }

    /// Returns whether there is anything to post.
    #[inline]
    fn log_before_pushes(&mut self, held: &mut [ShardGuard]) -> bool {
        let (cx, outbox) = (&mut self.cx, &mut self.clients.outbox);
        if !outbox.is_due() {
            return outbox.collected.is_some() || cx.links.has_due_pushes();
        }
        self.aof.flush_home(cx);
        self.aof.flush_all(cx, held);
        outbox.broadcast(cx);
        true
    }

    /// Posts the pushes of the home shard, and delivers those for this core. No client's input may be running.
    pub(crate) fn flush_pushes(&mut self) {
        let (cx, outbox) = (&mut self.cx, &mut self.clients.outbox);
        if cx.shard.as_ref().is_some_and(|it| it.pushes.has_some()) {
            cx.with_home(|cx, shard| outbox.collect_pushes(cx, shard, 0)); // of expired or evicted keys
        }
        if outbox.choked {
            outbox.choked = cx
                .links
                .shard_cores()
                .iter()
                .any(|it| it.push_backlog.load(SeqCst) > BACKLOG_MAX);
        }
        if self.log_before_pushes(&mut []) {
            self.clients.deliver_own(&mut self.cx, &mut None);
            self.clients.outbox.post(&mut self.cx, &[]);
        }
        // The gate of this round may be closed already.
        if self.clients.outbox.own_mailed && !self.cx.round.is_gating() {
            self.clients.deliver_mailed(&mut self.cx, &mut None);
        }
    }
}
