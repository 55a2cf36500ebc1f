//! Writes pushes to the clients of this core. In each function, `current` is the connection that is being served, if any.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use crate::net::{Connection, Shared};
use slotwise_cluster::address::Transport;
use slotwise_cluster::notices::Notice;
use slotwise_foundation::resp::Reply;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::{CoreMessage, Durability, Push};
use slotwise_shard::pubsub::{Form, Publication, Topic};
use slotwise_shard::replication::commit::Dependency;

use crate::clients::Clients;
use crate::context::Context;
use crate::output::commit_gates::CommitGated;
use crate::output::journal_gates::{JournalGated, JournalWait};

type Current<'a> = Option<&'a mut Connection>;

/// The pushes for a connection whose script is over its time limit. The core keeps delivering pushes from within such a script, but
/// it cannot reach the connection until the script has ended.
#[derive(Default)]
pub(crate) struct Postponed {
    /// The messages and invalidations in RESP3, in the order of their arrival.
    bytes: Vec<u8>,
    /// In lossless mode: the writes that they reveal.
    dependency: Dependency,
    /// The client to which the connection redirects its invalidations has disconnected.
    is_redirect_broken: bool,
}

impl Clients {
    /// Delivers pushes from the inbox.
    pub fn on_pushes(
        &mut self,
        cx: &mut Context,
        pushes: Vec<Push>,
        needs: &Durability,
        current: &mut Current<'_>,
    ) {
        self.outbox.unsynced.merge(needs);
        self.outbox.delivered = needs.replicas;
        let bytes = pushes.iter().map(Push::size).sum();
        cx.link().push_backlog.fetch_sub(bytes, SeqCst);
        for push in pushes {
            self.deliver(cx, push, current);
        }
    }

    /// Delivers all pushes in the inbox, ahead of other mail.
    pub fn deliver_mailed(&mut self, cx: &mut Context, current: &mut Current<'_>) {
        self.outbox.on_inbox_read();
        let newer = cx.link().extract_mail(CoreMessage::is_push);
        for message in cx.mail.take_pushes().into_iter().chain(newer) {
            if let CoreMessage::Push(pushes, needs) = message {
                self.on_pushes(cx, pushes, &needs, current);
            }
        }
    }

    /// Delivers the pushes for this core that need not pass through its inbox.
    pub(super) fn deliver_own(&mut self, cx: &mut Context, current: &mut Current<'_>) {
        for push in self.outbox.take_own(cx) {
            self.deliver(cx, push, current);
        }
    }

    fn deliver(&mut self, cx: &mut Context, push: Push, current: &mut Current<'_>) {
        match push {
            Push::Publication(publication) => self.deliver_publication(cx, &publication, current),
            Push::Invalidation {
                place,
                on_behalf_of,
                invalidation,
                writer,
            } => {
                let redirected = on_behalf_of.is_some();
                if self.postpone(cx, place, current, || invalidation.bytes(Form::Push)) {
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
                    let bytes = invalidation.bytes(form?);
                    if !client.resp3 && connection.unconfirmed > 0 {
                        connection.late.extend_from_slice(bytes); // a RESP2 client expects no message before its first confirmation
                        return None;
                    }
                    Some(bytes)
                });
                if is_late && writer != 0 {
                    self.outbox.acks.delay(writer, place);
                }
                if let (false, Some((core, place))) = (told, on_behalf_of) {
                    self.outbox
                        .push_to(cx, core.into(), Push::RedirectBroken { place });
                }
            }
            Push::Bus(message) => {
                let dependency = Some(self.outbox.delivered).filter(|it| it.is_some());
                let waiting = JournalGated::Outgoing(
                    dependency.map(|it| it.at(cx.covering_stamp())),
                    CommitGated::Bus(message),
                );
                cx.journal_gates
                    .push(JournalWait::Commit(self.outbox.unsynced.commit), waiting);
            }
            Push::Subscription(place, change) => self.subscribers.registry.apply(&change, place),
            Push::Listener(change) => self.subscribers.listeners.apply(&change),
            Push::Output(place, bytes) => {
                if !bytes.is_empty() && !self.postpone(cx, place, current, || &bytes) {
                    self.append_with(cx, place, current, |_| Some(&bytes));
                }
            }
            Push::ReplyMark(place) => {
                let served = current.as_deref_mut().filter(|it| it.place == place);
                let connection = served.or(self.connections.get_mut(place.index as usize));
                let batch = connection.and_then(|it| it.batch.as_mut());
                let batch = batch.expect("a batch ends after its marks");
                (batch.follows_messages, batch.missing_marks) = (false, batch.missing_marks - 1);
                if batch.missing_marks == 0 {
                    cx.link().mail(CoreMessage::Marked(place));
                }
            }
            Push::Confirmed(place) => self.on_confirmed(cx, place),
            Push::AckRequest(writer) => self.outbox.acks.ask(cx, writer),
            Push::RedirectBroken { place } => match self.postponed_for(cx, place, current) {
                Some(postponed) => postponed.is_redirect_broken = true,
                None => self.report_broken_redirect(cx, place, current),
            },
        }
    }

    /// Tells a tracking client that the client to which it redirects its invalidations has disconnected.
    fn report_broken_redirect(
        &mut self,
        cx: &mut Context,
        place: Place,
        current: &mut Current<'_>,
    ) {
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

    fn deliver_publication(
        &mut self,
        cx: &mut Context,
        publication: &Arc<Publication>,
        current: &mut Current<'_>,
    ) {
        let (topic, channel) = (publication.topic, publication.channel());
        let mut receivers = std::mem::take(&mut self.outbox.receivers);
        let registry = &self.subscribers.registry;
        registry.subscribers(topic, channel, &mut receivers);
        let patterns: Vec<Box<[u8]>> = match topic {
            Topic::Channel => registry.patterns(channel).map(Box::from).collect(),
            Topic::Shard | Topic::Pattern => Vec::new(),
        };
        for pattern in [None]
            .into_iter()
            .chain(patterns.iter().map(|it| Some(&it[..])))
        {
            if let Some(pattern) = pattern {
                self.subscribers
                    .registry
                    .subscribers(Topic::Pattern, pattern, &mut receivers);
            }
            let for_pattern = OnceCell::new();
            let message = || {
                pattern.map_or(publication.message(), |it| {
                    for_pattern.get_or_init(|| publication.message_for(it))
                })
            };
            for place in receivers.drain(..) {
                if !self.share(cx, place, publication, pattern)
                    && !self.postpone(cx, place, current, || message().bytes(true))
                {
                    self.append_with(cx, place, current, |it| {
                        let bytes = message().bytes(it.client.resp3);
                        let precedes_replies =
                            it.batch.as_ref().is_some_and(|it| it.follows_messages);
                        if precedes_replies {
                            it.output.buffer().extend_from_slice(bytes);
                        }
                        (!precedes_replies).then_some(bytes)
                    });
                }
            }
        }
        self.outbox.receivers = receivers;
    }

    /// Delivers a maintenance notification. It reveals no data, so it needs no commit and no order with other pushes.
    pub fn deliver_notice(&mut self, cx: &mut Context, notice: &Notice) {
        let is_told = |connection: &Connection| {
            connection.client.gets_notices && connection.client.resp3 && connection.state.is_open()
        };
        for place in self.connections.find(is_told) {
            if let Some(mut connection) = self.connections.take(place) {
                let transport = Transport::from(&connection.client.caller());
                write(&mut connection, |_| Some(notice.bytes(transport)));
                connection.output.close_reply();
                self.put_back(cx, connection);
            }
        }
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

    /// The postponed pushes of the connection at `place`, if its script is running. The only other connection that can be out of its
    /// place meanwhile is `current`, which the core serves from within the script.
    #[inline]
    fn postponed_for(
        &mut self,
        cx: &Context,
        place: Place,
        current: &Current<'_>,
    ) -> Option<&mut Postponed> {
        let runs_script = cx.scripting.runs()
            && self.connections.is_being_served(place)
            && current.as_ref().is_none_or(|served| served.place != place);
        if !runs_script {
            return None;
        }
        let postponed = self.outbox.postponed.get_or_insert_default();
        postponed.dependency.merge(self.outbox.delivered);
        Some(postponed)
    }

    /// Keeps a message if it is for the connection whose script is running. Returns whether it has kept the message.
    #[inline]
    fn postpone<'a>(
        &mut self,
        cx: &Context,
        place: Place,
        current: &Current<'_>,
        resp3: impl FnOnce() -> &'a [u8],
    ) -> bool {
        let Some(postponed) = self.postponed_for(cx, place, current) else {
            return false;
        };
        postponed.bytes.extend_from_slice(resp3());
        true
    }

    /// Writes the pushes that have arrived for a connection during its script.
    ///
    /// Code that runs a script while its connection is out of its place must call this before the connection does anything else.
    /// Otherwise newer pushes could overtake the postponed ones: those that the script itself has caused, and those that are written
    /// ahead of the replies of the connection's next batch.
    #[inline]
    pub fn write_postponed(&mut self, cx: &mut Context, connection: &mut Connection) {
        let Some(postponed) = self.outbox.postponed.take() else {
            return;
        };
        connection.dependency.merge(postponed.dependency);
        connection.exposure.add_all(self.outbox.unsynced.commit);
        // A RESP2 client that runs a script has no subscriptions, and gets no messages.
        write(connection, |receiver| {
            receiver.client.resp3.then_some(&postponed.bytes)
        });
        if postponed.is_redirect_broken {
            self.report_broken_redirect(cx, connection.place, &mut Some(connection));
        }
    }

    /// Writes what `bytes` returns for a connection. False if that has ended.
    fn append_with<'a>(
        &mut self,
        cx: &mut Context,
        place: Place,
        current: &mut Current<'_>,
        bytes: impl FnOnce(&mut Connection) -> Option<&'a [u8]>,
    ) -> bool {
        if let Some(connection) = current
            && connection.place == place
        {
            connection.dependency.merge(self.outbox.delivered);
            connection.exposure.add_all(self.outbox.unsynced.commit);
            return write(connection, bytes); // the caller that serves it closes its block
        }
        let Some(mut connection) = self.connections.take(place) else {
            return false;
        };
        connection.dependency.merge(self.outbox.delivered);
        connection.exposure.add_all(self.outbox.unsynced.commit);
        let written = write(&mut connection, bytes);
        connection.output.close_reply();
        self.put_back(cx, connection);
        written
    }

    /// Delivers this core's messages to its clients now, while `connection` is being served. False if some have to pass through the
    /// inbox, and arrive in the next turn.
    pub fn deliver_pending(&mut self, cx: &mut Context, connection: &mut Connection) -> bool {
        self.deliver_own(cx, &mut Some(connection));
        !self.outbox.has_own()
    }

    /// Makes a connection that gets pushes wait until those which its last request may have caused are written.
    pub fn await_own_pushes(&mut self, cx: &Context, connection: &Connection) {
        if connection.gets_pushes() && self.outbox.has_undelivered(cx) {
            self.outbox.acks.note(connection.client.id, cx.index as u16);
        }
    }

    /// Writes the messages that have waited for a reply in transit, if that is written.
    pub fn write_late(&mut self, cx: &mut Context, connection: &mut Connection) {
        if !connection.late.is_empty() && !connection.has_reply_in_transit() {
            connection.output.buffer().append(&mut connection.late);
            connection.output.close_reply();
            self.outbox.acks.end_delay(cx, connection.place);
        }
    }
}

/// Writes a message, after the current reply if one is being computed. False if the client has disconnected, or is to get nothing
/// but its last reply: a client that has revoked its own subscriptions could otherwise keep them by reading that reply slowly.
fn write<'a>(
    connection: &mut Connection,
    bytes: impl FnOnce(&mut Connection) -> Option<&'a [u8]>,
) -> bool {
    if connection.state.is_closed() || connection.client.closing {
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
