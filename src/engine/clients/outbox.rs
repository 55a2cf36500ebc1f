//! Sends messages from any core to clients of any core: published messages, and everything else that a client gets without
//! having asked.
//!
//! A turn's messages are collected per receiving core and sent once, at the end of the turn and before its replies: a client
//! that has read the reply to a PUBLISH can rely on its message being there first. A core reads its inbox before its clients,
//! so a message that was sent before a request came is written before the reply to it.
//!
//! Messages for several cores are put into all their inboxes under one latch, the sender's own inbox included, so that all
//! subscribers see them in the same order.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;

use crate::config::AppendFsync;
use crate::mesh::Place;
use crate::mesh::control_message::ControlMessage;
use crate::mesh::message::{BusMessage, CoreMessage, Push, Unsynced};
use crate::net::{Connection, Shared};
use crate::pubsub::{Form, Group, Invalidation, Message, Outgoing, Publication, Topic, Tracker};
use crate::replication::commit::Dependency;
use crate::resp::Reply;
use crate::shard::{Shard, Shards};

use crate::engine::clients::Clients;
use crate::engine::clients::push_acks::{PushAcks, SEVERAL_WRITERS};
use crate::engine::context::Context;
use crate::engine::replication::commit_gates::Gated;

/// Most bytes on their way to one core. Above that, this core executes no requests until that core has caught up.
const BACKLOG_MAX: usize = 64 << 20;

/// Outgoing messages of a core.
#[derive(Default)]
pub(crate) struct Outbox {
    /// Messages by core, for the cores that have any.
    boxes: BTreeMap<usize, Vec<Push>>,
    /// The lengths of the boxes when the running EXEC began. `None` if no earlier message can leave without those of the EXEC.
    before_exec: Option<SmallVec<[(usize, usize); 4]>>,
    /// The home core of the running fragment, and the number of messages in its box that are older.
    before_fragment: (usize, usize),
    /// Some message in the boxes goes to several cores.
    spread: bool,
    /// This core's inbox holds messages that it has sent itself.
    own_mailed: bool,
    /// There are messages to flush at the end of the turn.
    due: bool,
    /// The running command is PUBLISH, whose reply waits until the message is passed on.
    pub is_publishing: bool,
    /// The message of that command.
    pub published: Option<Arc<Publication>>,
    /// Keys with the prefix of a group that have changed in this turn, each with the client that did it.
    broadcast: Vec<(Arc<Group>, BTreeMap<Box<[u8]>, u64>)>,
    /// Some core has more than [`BACKLOG_MAX`] bytes to read.
    choked: bool,
    /// Buffer for a list of receivers, reused.
    receivers: Vec<Place>,
    /// Messages in RESP3 for the connection whose script is running.
    postponed: Option<(Place, Vec<u8>, Dependency)>,
    /// In lossless mode: what the collected messages need, and what those that are being delivered need.
    collected: Dependency,
    delivered: Dependency,
    /// What the messages that this core has collected or received need from the disk.
    pub unsynced: Unsynced,
    /// A message was written to a client since the output was last gated.
    has_written: bool,
    /// Collected messages for other nodes that have to pass a commit gate, or wait for an fsync.
    pub for_bus: Vec<Box<BusMessage>>,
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

    /// What the messages need that were written to clients since the last call, if there were any.
    pub fn take_written(&mut self) -> Option<&Unsynced> {
        self.unsynced.add(&[]);
        std::mem::take(&mut self.has_written).then_some(&self.unsynced)
    }

    /// Writes the messages that arrived for a connection during its script.
    #[inline]
    pub fn write_postponed(&mut self, connection: &mut Connection) {
        if let Some((_, bytes, dependency)) = self.postponed.take_if(|it| it.0 == connection.place)
        {
            connection.dependency.merge(dependency);
            self.has_written = true;
            // A RESP2 client that runs a script has no subscriptions, and gets no messages.
            write(connection, |it| it.client.resp3.then_some(&bytes));
        }
    }

    /// The number of messages for a core.
    #[inline]
    fn queued_for(&self, core: usize) -> usize {
        self.boxes.get(&core).map_or(0, Vec::len)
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
        self.before_exec = None;
        // Requests for acknowledgements must not overtake the keys that wait to be broadcast.
        if self.due && self.broadcast.is_empty() {
            let lengths = self.boxes.iter().map(|(core, queue)| (*core, queue.len()));
            self.before_exec = Some(lengths.collect());
        }
    }

    /// Notes that the next messages belong to a fragment whose client is served by core `home`.
    pub fn begin_fragment(&mut self, home: u16) {
        self.before_fragment = (home.into(), self.queued_for(home.into()));
    }

    /// Takes the messages for a core.
    fn take_box(&mut self, core: usize) -> Vec<Push> {
        if self.before_fragment.0 == core {
            self.before_fragment.1 = 0;
        }
        self.boxes.remove(&core).unwrap_or_default()
    }

    /// Removes the invalidations that the running fragment has caused for its client, and appends them to `out`. Earlier ones have
    /// to follow the whole batch, because another fragment may have read their keys for a later reply.
    #[cold]
    pub fn move_invalidations(&mut self, of: Place, out: &mut Vec<u8>) {
        let (home, earlier) = self.before_fragment;
        let Some(queue) = self.boxes.get_mut(&home) else {
            return;
        };
        let mut recent = queue.split_off(earlier);
        recent.retain(|push| match push {
            Push::Invalidation {
                place,
                on_behalf_of: None,
                invalidation,
                ..
            } if *place == of => {
                out.extend_from_slice(invalidation.bytes(Form::Push));
                false
            }
            _ => true,
        });
        queue.append(&mut recent);
    }

    /// Queues a message of a pipelined PUBLISH by `client`.
    pub fn publish(
        &mut self,
        cx: &Context,
        outgoing: Outgoing,
        client: u64,
        dependency: Dependency,
    ) {
        self.collected.merge(dependency);
        self.is_publishing = true;
        self.enqueue(cx, outgoing, client);
        (self.is_publishing, self.published) = (false, None);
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
        if cx.config.appendfsync == AppendFsync::Always && shard.pushes.has_some() {
            self.unsynced.commit = self.unsynced.commit.max(shard.uncommitted);
        }
        if shard.effects.write_stamps.is_some() && shard.pushes.has_some() {
            self.collected.merge(cx.push_dependency(shard));
            self.due = true;
        }
    }

    /// Takes what the collected messages need. Their writes are forwarded first, so that any stamp that a receiver reads covers them.
    fn take_dependency(&mut self, cx: &mut Context) -> Dependency {
        let dependency = self.collected;
        if dependency.is_some() {
            let condition = dependency.at(cx.covering_stamp());
            if !self.for_bus.is_empty() {
                cx.commit_gates
                    .push_back((condition, Gated::Bus(std::mem::take(&mut self.for_bus))));
            }
            // A running script, or its EXEC, keeps some messages.
            if !cx.scripting.runs() {
                self.collected = Dependency::default();
            }
        }
        dependency
    }

    /// Queues a message that a command of `client` has caused.
    pub fn enqueue(&mut self, cx: &Context, outgoing: Outgoing, client: u64) {
        if let Some(buffer) = &mut self.of_script {
            return buffer.push((outgoing, client));
        }
        match outgoing {
            Outgoing::Publication(cores, publication) => {
                self.spread |= cores.len() > 1;
                for core in cores {
                    self.push_to(core.into(), Push::Publication(publication.clone()));
                    if self.is_publishing {
                        self.acks.note(client, core);
                        self.published = Some(publication.clone());
                    }
                }
            }
            Outgoing::Invalid(tracker, key) => {
                if !(tracker.noloop && key.is_some() && tracker.client == client) {
                    self.acks.note_tracker(client, &tracker);
                    let invalidation = Invalidation::new(key.map(|key| vec![key]));
                    self.invalidate(&tracker, Arc::new(invalidation), client);
                }
            }
            Outgoing::ToNodes(topic, channel, message) => {
                let message = BusMessage {
                    is_sharded: topic == Topic::Shard,
                    channel,
                    message,
                };
                if self.collected.is_some()
                    || cx.config.appendfsync == AppendFsync::Always && cx.config.appendonly
                {
                    self.due = true;
                    self.for_bus.push(Box::new(message));
                } else {
                    cx.links
                        .tell_control(ControlMessage::BusPublish(Box::new(message)));
                }
            }
            Outgoing::Changed { group, key, aside } => {
                self.acks.note_group(client, &group);

                self.due = true;
                let known = self
                    .broadcast
                    .iter_mut()
                    .find(|(known, _)| Arc::ptr_eq(known, &group));
                let by = if aside { 0 } else { client };
                match known {
                    Some((_, keys)) => {
                        keys.insert(key, by);
                    }
                    None => self.broadcast.push((group, BTreeMap::from([(key, by)]))),
                }
            }
        }
    }

    /// Sends something to a core at the end of the turn.
    pub fn push_to(&mut self, core: usize, push: Push) {
        self.due = true;
        self.boxes.entry(core).or_default().push(push);
    }

    /// Sends an invalidation to a tracking client, or to the client that it redirects to.
    fn invalidate(&mut self, tracker: &Tracker, invalidation: Arc<Invalidation>, writer: u64) {
        let own = (tracker.at.0, Place::of_token(tracker.at.1));
        let (core, token) = tracker.redirect.unwrap_or(tracker.at);
        self.push_to(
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
    fn broadcast(&mut self) {
        for (group, keys) in std::mem::take(&mut self.broadcast) {
            let list = |without: Option<u64>| -> Vec<Box<[u8]>> {
                let wanted = keys.iter().filter(|(_, by)| Some(**by) != without);
                wanted.map(|(key, _)| key.clone()).collect()
            };
            let all = Arc::new(Invalidation::new(Some(list(None))));
            let one_writer =
                |one: u64, other: u64| if one == other { one } else { SEVERAL_WRITERS };
            let writer = keys.values().copied().reduce(one_writer).unwrap_or(0);
            for tracker in &group.trackers {
                if !tracker.noloop {
                    self.invalidate(tracker, all.clone(), writer);
                    continue;
                }
                let others = list(Some(tracker.client));
                if !others.is_empty() {
                    self.invalidate(tracker, Arc::new(Invalidation::new(Some(others))), writer);
                }
            }
        }
    }

    /// Whether this core's messages to its own clients may bypass its inbox. One that waits there may be earlier: a connection's
    /// previous script can have published it on another core.
    fn may_deliver_own(&self, cx: &Context) -> bool {
        let has_waiting = cx.link().push_backlog.load(Ordering::SeqCst) > 0;
        !(self.spread || self.own_mailed || has_waiting)
    }
}

impl Clients {
    /// Whether there are messages or announcements to send at the end of the turn.
    #[inline]
    pub fn has_pushes(&self) -> bool {
        self.outbox.due || self.subscribers.is_due() || !self.outbox.for_bus.is_empty()
    }

    /// Sends the messages collected so far.
    #[inline]
    pub fn flush_pushes(&mut self, cx: &mut Context) {
        let on_shard = cx
            .shard
            .as_ref()
            .is_some_and(|shard| shard.pushes.has_some());
        if on_shard | self.outbox.choked || self.has_pushes() {
            self.flush_pushes_due(cx);
        }
    }

    /// Sends the messages from before the running EXEC, and keeps those of the EXEC itself.
    #[cold]
    pub fn flush_pushes_before_exec(&mut self, cx: &mut Context) {
        let Some(lengths) = self.outbox.before_exec.take() else {
            return;
        };
        let split = |(core, queue): (&usize, &mut Vec<Push>)| {
            let index = lengths.binary_search_by_key(core, |(core, _)| *core);
            let length = index.map_or(0, |index| lengths[index].1);
            (*core, queue.split_off(length.min(queue.len())))
        };
        let kept: Vec<_> = self.outbox.boxes.iter_mut().map(split).collect();
        let (broadcast, spread) = (
            std::mem::take(&mut self.outbox.broadcast),
            self.outbox.spread,
        );
        self.flush_pushes_due(cx);
        for (core, kept) in kept {
            self.outbox.boxes.entry(core).or_default().extend(kept);
        }
        self.outbox.broadcast.extend(broadcast);
        (self.outbox.spread, self.outbox.due) = (spread, true);
    }

    #[cold]
    fn flush_pushes_due(&mut self, cx: &mut Context) {
        if let Some(mut shard) = cx.shard.take() {
            if shard.pushes.has_some() {
                self.outbox.collect_pushes(cx, &mut shard, 0); // from keys that expired or were evicted between requests
            }
            cx.shard = Some(shard);
        }
        if self.outbox.choked {
            let backlog = |core: usize| cx.links.core(core).push_backlog.load(Ordering::Relaxed);
            self.outbox.choked = (0..cx.shards).any(|core| backlog(core) > BACKLOG_MAX);
        }

        self.outbox.due = false;
        let own = cx.index;
        self.outbox.broadcast();
        if self.outbox.may_deliver_own(cx) {
            self.deliver_own(cx, &mut None);
        }
        let spread = std::mem::take(&mut self.outbox.spread);
        let dependency = self.outbox.take_dependency(cx);
        let links = &cx.links;
        let mut told = Vec::new();
        links.together(spread, || {
            while let Some(&core) = self.outbox.boxes.keys().next() {
                let pushes = self.outbox.take_box(core);
                if pushes.is_empty() {
                    continue;
                }
                let bytes = pushes.iter().map(Push::size).sum();
                let link = links.core(core);
                let before = link.push_backlog.fetch_add(bytes, Ordering::Relaxed);
                self.outbox.choked |= before + bytes > BACKLOG_MAX;
                link.mail(CoreMessage::Push(
                    pushes,
                    dependency,
                    self.outbox.unsynced.clone(),
                ));
                told.push(core);
            }
        });
        self.outbox.own_mailed |= told.contains(&own);
        if self.subscribers.is_due() {
            self.announce_changes(cx);
        }
        told.into_iter().for_each(|core| cx.wake(core));
    }

    /// Delivers messages from other cores to clients of this one.
    pub fn on_pushes(
        &mut self,
        cx: &mut Context,
        pushes: Vec<Push>,
        dependency: Dependency,
        unsynced: &Unsynced,
    ) {
        self.outbox.unsynced.add(&unsynced.positions);
        self.outbox.unsynced.commit = self.outbox.unsynced.commit.max(unsynced.commit);
        self.outbox.delivered = dependency;
        let bytes = pushes.iter().map(Push::size).sum();
        cx.link().push_backlog.fetch_sub(bytes, Ordering::Relaxed);
        for push in pushes {
            self.deliver(cx, push, &mut None);
        }
    }

    /// Delivers this core's messages to its own clients. `current` is the connection that is being served.
    fn deliver_own(&mut self, cx: &mut Context, current: &mut Option<&mut Connection>) {
        let own = cx.index;
        self.outbox.delivered = self.outbox.collected;
        for push in self.outbox.take_box(own) {
            self.deliver(cx, push, current);
        }
    }

    fn deliver(&mut self, cx: &mut Context, push: Push, current: &mut Option<&mut Connection>) {
        match push {
            Push::Publication(publication) => self.deliver_publication(cx, &publication, current),
            Push::Invalidation {
                place,
                on_behalf_of,
                invalidation,
                writer,
            } => {
                let redirected = on_behalf_of.is_some();
                if self.postpone(cx, place, || invalidation.bytes(Form::Push)) {
                    return;
                }
                let mut is_late = false;
                let told = self.append_with(cx, place, current, |connection| {
                    let client = &connection.client;
                    let form = if client.resp3 {
                        Some(Form::Push)
                    } else {
                        (redirected && client.subscribed).then_some(Form::Message)
                    };
                    is_late = form.is_some() && connection.has_reply_in_transit();
                    form.map(|form| invalidation.bytes(form))
                });
                if is_late && writer != 0 {
                    self.outbox.acks.delay(writer, place);
                }
                if let (false, Some((core, place))) = (told, on_behalf_of) {
                    self.outbox
                        .push_to(core.into(), Push::RedirectBroken { place });
                }
            }
            Push::AckRequest(writer) => self.outbox.acks.ask(cx, writer),
            Push::RedirectBroken { place } => {
                let mut message = Vec::new();
                self.append_with(cx, place, current, |connection| {
                    let tracking = connection.client.tracking.as_mut()?;
                    tracking.broken = true;
                    let mut reply = Reply::new(&mut message, true);
                    reply.push(2);
                    reply.bulk(b"tracking-redir-broken");
                    reply.count(tracking.redirect as usize);
                    connection.client.resp3.then_some(&message[..])
                });
            }
        }
    }

    fn deliver_publication(
        &mut self,
        cx: &mut Context,
        publication: &Arc<Publication>,
        current: &mut Option<&mut Connection>,
    ) {
        let (topic, channel) = (publication.topic, publication.channel());
        let mut receivers = std::mem::take(&mut self.outbox.receivers);
        let registry = self.subscribers.registry();
        registry.subscribers(topic, channel, &mut receivers);
        let patterns: Vec<Box<[u8]>> = match topic {
            Topic::Channel => registry.patterns(channel).map(Box::from).collect(),
            Topic::Shard | Topic::Pattern => Vec::new(),
        };
        let mut count = 0;
        for pattern in [None]
            .into_iter()
            .chain(patterns.iter().map(|it| Some(&it[..])))
        {
            if let Some(pattern) = pattern {
                self.subscribers
                    .registry()
                    .subscribers(Topic::Pattern, pattern, &mut receivers);
            }
            let for_pattern = OnceCell::new();
            let message = || {
                pattern.map_or(publication.message(), |it| {
                    for_pattern.get_or_init(|| publication.message_for(it))
                })
            };
            for place in receivers.drain(..) {
                count += usize::from(
                    self.share(cx, place, publication, pattern)
                        || self.append(cx, place, message(), current),
                );
            }
        }
        self.outbox.receivers = receivers;
        publication.receivers.fetch_add(count, Ordering::Relaxed);
    }

    /// Writes a large message without copying its payload. False if it is small, or the client cannot take it at once.
    #[inline]
    fn share(
        &mut self,
        cx: &mut Context,
        place: Place,
        publication: &Arc<Publication>,
        pattern: Option<&[u8]>,
    ) -> bool {
        let is_ready = |it: &Connection| !it.has_reply_in_transit() && it.blocked.is_none();
        publication.is_shared()
            && self
                .connections
                .get(place.index as usize)
                .is_some_and(is_ready)
            && self.append_with(cx, place, &mut None, |connection| {
                let output = &mut connection.output;
                publication.write_header(
                    pattern,
                    &mut Reply::new(output.buffer(), connection.client.resp3),
                );
                output.append_shared(Shared::Message(publication.clone()));
                Some(b"\r\n")
            })
    }

    /// Writes a message to a client of this core; false if it has disconnected.
    fn append(
        &mut self,
        cx: &mut Context,
        place: Place,
        message: &Message,
        current: &mut Option<&mut Connection>,
    ) -> bool {
        self.postpone(cx, place, || message.bytes(true))
            || self.append_with(cx, place, current, |connection| {
                Some(message.bytes(connection.client.resp3))
            })
    }

    /// Keeps a message if it is for the connection whose script is running.
    #[inline]
    fn postpone<'a>(
        &mut self,
        cx: &Context,
        place: Place,
        resp3: impl FnOnce() -> &'a [u8],
    ) -> bool {
        let is_running = cx.scripting.runs() && self.connections.is_being_served(place);
        if is_running {
            let (_, bytes, dependency) =
                self.outbox
                    .postponed
                    .get_or_insert((place, Vec::new(), Dependency::default()));
            dependency.merge(self.outbox.delivered);
            bytes.extend_from_slice(resp3());
        }
        is_running
    }

    /// The same with the bytes that `bytes` returns for the connection, if any.
    fn append_with<'a>(
        &mut self,
        cx: &mut Context,
        place: Place,
        current: &mut Option<&mut Connection>,
        bytes: impl FnOnce(&mut Connection) -> Option<&'a [u8]>,
    ) -> bool {
        self.outbox.has_written = true;
        if let Some(connection) = current
            && connection.place == place
        {
            connection.dependency.merge(self.outbox.delivered);
            return write(connection, bytes); // the caller that serves it closes its block
        }
        let Some(mut connection) = self.connections.take(place) else {
            return false;
        };
        connection.dependency.merge(self.outbox.delivered);
        let written = write(&mut connection, bytes);
        connection.output.close_reply();
        self.put_back(cx, connection);
        written
    }

    /// Delivers this core's messages to its clients now, while `connection` is being served. False if some have to pass through the
    /// inbox, and arrive in the next turn.
    pub fn deliver_pending(&mut self, cx: &mut Context, connection: &mut Connection) -> bool {
        if self.outbox.may_deliver_own(cx) {
            self.deliver_own(cx, &mut Some(connection));
        }
        self.outbox.queued_for(cx.index) == 0
    }

    /// Makes a connection that gets pushes wait until those which its last request may have caused are written.
    pub fn await_own_pushes(&mut self, cx: &Context, connection: &Connection) {
        let has_pushes =
            || self.outbox.queued_for(cx.index) > 0 || !self.outbox.may_deliver_own(cx);
        if (connection.client.subscribed || connection.tracks) && has_pushes() {
            self.outbox.acks.note(connection.client.id, cx.index as u16);
        }
    }

    /// Writes the messages that have waited for a reply in transit, if that is written.
    pub fn write_late(&mut self, cx: &mut Context, connection: &mut Connection) {
        if !connection.late.is_empty() && !connection.has_reply_in_transit() {
            connection.output.buffer().append(&mut connection.late);
            connection.output.close_reply();
            self.outbox.has_written = true;
            self.outbox.acks.end_delay(cx, connection.place);
        }
    }
}

/// Writes a message, after the current reply if one is being computed. False if the client has disconnected.
pub fn write<'a>(
    connection: &mut Connection,
    bytes: impl FnOnce(&mut Connection) -> Option<&'a [u8]>,
) -> bool {
    if connection.state.is_closed() {
        return false;
    }
    if let Some(bytes) = bytes(connection) {
        if connection.has_reply_in_transit() {
            connection.late.extend_from_slice(bytes);
        } else {
            connection.output.buffer().extend_from_slice(bytes);
        }
    }
    true
}
