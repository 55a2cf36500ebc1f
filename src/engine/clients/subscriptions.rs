//! The subscriptions and tracked keys of this core's clients.
//!
//! Every shard knows all subscriptions (`pubsub::Audience`), so a core announces its changes to all shards at the end of the turn. A
//! subscription is confirmed when all have applied it. Until then the client's output is held back, so that a message that arrives
//! earlier follows the confirmation.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::base::slot::key_slot;
use crate::mesh::Place;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection, Hold};
use crate::pubsub::{
    Change, EventListeners, Registry, Subscription, Subscriptions, Topic, Tracker, confirmation,
};
use crate::resp::Reply;
use crate::resp::request::Args;
use crate::shard::Shard;

use crate::engine::clients::Clients;
use crate::engine::clients::outbox::write;
use crate::engine::context::{Context, Held};
use crate::engine::request::forward::BORROW_MAX;

/// A connection that keeps changing its subscriptions gets its confirmations after this many turns at the latest.
const ANNOUNCEMENTS_MAX: u32 = 16;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Subscribers {
    registry: Registry<Place>,
    /// The subscriptions of all cores to keyspace notifications.
    pub listeners: EventListeners,
    /// Changes that are not announced yet.
    changes: Vec<Change>,
    /// Changes that the home shard has missed because it was lent.
    own_changes: Vec<Change>,
    /// The number of the last announcement.
    announced: u64,
    /// The last announcement that each shard has applied.
    known: Vec<u64>,
    /// Connections whose output is held back, each until all shards have applied an announcement.
    unconfirmed: VecDeque<(u64, Place)>,
    /// Number of clients with subscriptions, and of clients that track keys.
    clients: u64,
    trackers: u64,
    /// A client may still be subscribed to a slot that this node has stopped serving.
    has_unserved: bool,
}

impl Subscribers {
    pub fn new(shards: usize) -> Self {
        Subscribers {
            known: vec![0; shards],
            ..Subscribers::default()
        }
    }

    /// The subscribers by channel and pattern.
    pub fn registry(&self) -> &Registry<Place> {
        &self.registry
    }

    /// Whether there is something to announce. An EXEC that spans several turns waits for an announcement after its changes.
    #[inline]
    pub fn is_due(&self) -> bool {
        let awaited = self.unconfirmed.back().map_or(0, |last| last.0);
        !self.changes.is_empty() || awaited > self.announced || self.has_unserved
    }

    /// The number of the last announcement.
    pub fn announced(&self) -> u64 {
        self.announced
    }

    /// Whether all shards know the subscriptions in this announcement and earlier ones.
    pub fn is_known(&self, number: u64) -> bool {
        self.unconfirmed.front().is_none_or(|it| it.0 > number)
    }

    /// Whether all shards know all subscriptions of this core.
    #[inline]
    pub fn is_settled(&self) -> bool {
        self.unconfirmed.is_empty() && !self.is_due()
    }

    /// Adds or removes subscriptions and writes the confirmations into `out`. `held` are the shards of a running EXEC.
    pub fn change_subscriptions(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        (topic, begins): (Topic, bool),
        args: &Args<'_>,
        out: &mut Vec<u8>,
        held: &mut Held,
    ) {
        let mut subscriptions = connection.client.subscriptions.take().unwrap_or_default();
        let mut reply = Reply::new(out, connection.client.resp3);
        if args.len() == 1 {
            let names = subscriptions.take(topic);
            let others = subscriptions.count_beside(topic);
            if names.is_empty() {
                confirmation(topic, false, None, others, &mut reply);
            }
            for (left, name) in (0..names.len()).rev().zip(names) {
                confirmation(topic, false, Some(&name), others + left, &mut reply);
                self.note_change(cx, connection, (topic, false), name, held);
            }
        }
        for name in args.iter_from(1) {
            let has_changed = match begins {
                true => subscriptions.add(topic, name),
                false => subscriptions.remove(topic, name),
            };
            confirmation(
                topic,
                begins,
                Some(name),
                subscriptions.count_beside(topic),
                &mut reply,
            );
            if has_changed {
                self.note_change(cx, connection, (topic, begins), name.into(), held);
            }
        }
        self.keep_subscriptions(cx, connection, subscriptions);
    }

    /// Gives a connection its changed subscriptions back.
    fn keep_subscriptions(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        subscriptions: Box<Subscriptions>,
    ) {
        let before =
            std::mem::replace(&mut connection.client.subscribed, !subscriptions.is_empty());
        match (before, connection.client.subscribed) {
            (false, true) => self.clients += 1,
            (true, false) => self.clients -= 1,
            _ => {}
        }
        cx.counters().pubsub_clients.set(self.clients);
        connection.client.subscriptions = connection.client.subscribed.then_some(subscriptions);
        connection.client.refresh();
    }

    /// Ends all subscriptions without confirmations: for RESET, and when a connection ends.
    pub fn forget_subscriptions(&mut self, cx: &mut Context, connection: &mut Connection) {
        let Some(mut subscriptions) = connection.client.subscriptions.take() else {
            return;
        };
        for topic in [Topic::Channel, Topic::Pattern, Topic::Shard] {
            for name in subscriptions.take(topic) {
                self.note_change(cx, connection, (topic, false), name, &mut Held::new());
            }
        }
        self.keep_subscriptions(cx, connection, subscriptions);
    }

    /// Records that a connection has subscribed or unsubscribed.
    fn note_change(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        (topic, begins): (Topic, bool),
        name: Box<[u8]>,
        held: &mut Held,
    ) {
        match begins {
            true => self.registry.add(topic, &name, connection.place),
            false => self.registry.remove(topic, &name, connection.place),
        }
        connection.unconfirmed = true;
        let subscription = Subscription::new(topic, begins, name);
        self.listeners.apply(cx.index as u16, &subscription);
        self.note(cx, Change::Subscription(subscription), held);
    }

    /// Notes for all shards that a client begins to track keys, changes how, or ends.
    pub fn note_tracking(&mut self, cx: &mut Context, connection: &mut Connection) {
        let client = &mut connection.client;
        if !std::mem::take(&mut client.tracking_changed) {
            return;
        }
        client.refresh();
        let tracker = client.tracking.as_ref().map(|tracking| {
            Arc::new(Tracker {
                client: client.id,
                at: (cx.index as u16, connection.place.token()),
                redirect: tracking.redirect_at,
                bcast: tracking.bcast,
                noloop: tracking.noloop,
                prefixes: tracking.prefixes.clone(),
            })
        });
        match (connection.tracks, tracker.is_some()) {
            (false, true) => self.trackers += 1,
            (true, false) => self.trackers -= 1,
            _ => {}
        }
        connection.tracks = tracker.is_some();
        cx.counters().tracking_clients.set(self.trackers);
        connection.unconfirmed = true;
        let change = Change::Tracker(connection.client.id, tracker);
        self.note(cx, change, &mut Held::new());
    }

    /// Ends tracking when the connection ends.
    pub fn forget_tracking(&mut self, cx: &mut Context, connection: &mut Connection) {
        if connection.tracks {
            connection.client.tracking = None;
            connection.client.tracking_changed = true;
            self.note_tracking(cx, connection);
        }
    }

    /// Notes a change that all shards must know. This core's shard applies it at once if it is held, the others at the end
    /// of the turn.
    fn note(&mut self, cx: &mut Context, change: Change, held: &mut Held) {
        let own = cx.index;
        let shard = match &mut cx.shard {
            Some(shard) => Some(shard),
            None => held.iter_mut().find(|shard| shard.index == own),
        };
        // Keep the order: the end of a subscription must not be applied before its beginning.
        let in_order = self.own_changes.is_empty() && !cx.mail.has_deferred();
        match shard {
            Some(shard) if in_order => shard.pushes.apply(own as u16, &change),
            _ => self.own_changes.push(change.clone()),
        }

        self.changes.push(change);
    }

    /// Holds back a connection whose subscriptions have changed, with its written reply, until all shards know them.
    pub fn await_confirmation(&mut self, cx: &Context, connection: &mut Connection) {
        // The slot of an SSUBSCRIBE may have moved since its EXEC was admitted.
        self.has_unserved |=
            connection.unconfirmed && !unserved_channels(cx, connection).is_empty();
        if self.hold_unconfirmed(cx, connection) {
            connection.state.wait_for(Awaited::Confirmation);
        }
    }

    /// The same, but lets the connection go on changing subscriptions. If each change waited for the one before, the last of
    /// many would take effect late.
    pub fn confirm_later(&mut self, cx: &Context, connection: &mut Connection) {
        if self.hold_unconfirmed(cx, connection) {
            connection.client.announcing = true;
            connection.client.refresh();
            if connection.announced.1 >= ANNOUNCEMENTS_MAX {
                connection.state.wait_for(Awaited::Confirmation);
            }
        }
    }

    fn hold_unconfirmed(&mut self, cx: &Context, connection: &mut Connection) -> bool {
        if !std::mem::take(&mut connection.unconfirmed) || connection.state.is_closed() {
            return false;
        }
        if cx.shards == 1 && self.own_changes.is_empty() {
            return false;
        }
        connection.output.hold(Hold::Subscriptions);
        let number = self.announced + 1;
        if connection.announced.0 != number {
            connection.announced = (number, connection.announced.1 + 1);
            let waiting = (number, connection.place);
            self.unconfirmed.push_back(waiting);
        }
        true
    }

    fn end_sharded(&mut self, cx: &mut Context, connection: &mut Connection) {
        let lost = unserved_channels(cx, connection);
        let mut subscriptions = connection.client.subscriptions.take().unwrap_or_default();
        let (mut out, was_unconfirmed) = (Vec::new(), connection.unconfirmed);
        for name in lost {
            subscriptions.remove(Topic::Shard, &name);
            let left = subscriptions.count_beside(Topic::Shard);
            let mut reply = Reply::new(&mut out, connection.client.resp3);
            confirmation(Topic::Shard, false, Some(&name), left, &mut reply);
            self.note_change(
                cx,
                connection,
                (Topic::Shard, false),
                name,
                &mut Held::new(),
            );
        }
        connection.unconfirmed = was_unconfirmed; // no request waits for this
        self.keep_subscriptions(cx, connection, subscriptions);
        write(connection, |_| Some(&out[..]));
        connection.output.close_reply();
    }
}

impl Clients {
    /// Announces the turn's changes to all shards.
    pub fn announce_changes(&mut self, cx: &mut Context) {
        if self.subscribers.has_unserved {
            self.end_unserved_subscriptions(cx);
        }
        let own = cx.index;
        let changes: Arc<[Change]> = std::mem::take(&mut self.subscribers.changes).into();
        self.subscribers.announced += 1;
        let number = self.subscribers.announced;
        let from = own as u16;
        // Each core keeps its own list of the listeners to keyspace notifications.
        let is_for_cores = |change: &Change| matches!(change, Change::Subscription(it) if EventListeners::concerns(it));
        let is_quick = changes.len() <= BORROW_MAX && !changes.iter().any(is_for_cores);
        let apply = |shard: &mut Shard| changes.iter().for_each(|it| shard.pushes.apply(from, it));
        for core in (0..cx.shards).filter(|core| *core != own) {
            let known = &mut self.subscribers.known[core];
            if is_quick && *known + 1 == number && cx.change_parked(core, apply) {
                *known = number;
                continue;
            }
            let changes = changes.clone();
            cx.send(
                core,
                CoreMessage::Audience {
                    from,
                    number,
                    changes,
                },
            );
        }
        let own_changes = std::mem::take(&mut self.subscribers.own_changes);
        if own_changes.is_empty() && !cx.mail.has_deferred() {
            self.on_audience_known(cx, own, number);
        } else {
            self.on_audience(cx, from, number, own_changes.into());
        }
    }

    /// Applies a core's announcement of changed subscriptions to this core's shard.
    pub fn on_audience(
        &mut self,
        cx: &mut Context,
        from: u16,
        number: u64,
        changes: Arc<[Change]>,
    ) {
        // It must not overtake an announcement that was deferred while the shard was lent.
        let Some(shard) = cx.shard.as_mut().filter(|_| !cx.mail.has_deferred()) else {
            let message = CoreMessage::Audience {
                from,
                number,
                changes,
            };
            return cx.mail.defer(message);
        };
        let by = shard.index as u16;
        for change in changes.iter() {
            shard.pushes.apply(from, change);
            if let Change::Subscription(subscription) = change
                && from != by
            {
                self.subscribers.listeners.apply(from, subscription);
            }
        }
        match from == by {
            true => self.on_audience_known(cx, cx.index, number),
            false => cx.send(from.into(), CoreMessage::AudienceKnown { by, number }),
        }
    }

    /// The shard of core `by` has applied an announcement.
    pub fn on_audience_known(&mut self, cx: &mut Context, by: usize, number: u64) {
        let known = &mut self.subscribers.known;
        known[by] = known[by].max(number);
        let known = known.iter().copied().min().unwrap_or(0);
        while let Some(&(number, place)) = self.subscribers.unconfirmed.front()
            && number <= known
        {
            self.subscribers.unconfirmed.pop_front();
            if let Some(mut connection) = self.connections.take(place) {
                if connection.announced.0 == number {
                    self.confirmed(cx, &mut connection);
                }
                self.put_back(cx, connection);
            }
        }
    }

    /// All shards know the connection's subscriptions: sends the confirmations.
    fn confirmed(&mut self, cx: &mut Context, connection: &mut Connection) {
        connection.announced = (0, 0);
        // A later request may be waiting for something else, such as shards or the end of a pause.
        if connection.state.waits_for(Awaited::Confirmation) {
            connection.state.end_wait(Awaited::Confirmation);
        }
        connection.output.end_hold(Hold::Subscriptions);
        if std::mem::take(&mut connection.client.announcing) {
            connection.client.refresh();
        }
        self.resume(cx, connection);
    }

    /// Ends the subscriptions to the sharded channels of slots that this node does not serve.
    pub fn end_unserved_subscriptions(&mut self, cx: &mut Context) {
        // The client of a running script is out of reach until the script ends.
        self.subscribers.has_unserved = cx.scripting.runs();
        // A running EXEC has to send its confirmations first: see `await_confirmation`.
        let is_in_exec = |it: &Connection| it.unconfirmed && it.state.waits_for(Awaited::Task);
        for place in self
            .connections
            .find(|it| it.client.subscriptions(Topic::Shard) > 0 && !is_in_exec(it))
        {
            if let Some(mut connection) = self.connections.take(place) {
                self.subscribers.end_sharded(cx, &mut connection);
                self.put_back(cx, connection);
            }
        }
    }
}

/// A client's sharded channels whose slots this node does not serve.
fn unserved_channels(cx: &Context, connection: &Connection) -> Vec<Box<[u8]>> {
    let (Some(map), Some(subscriptions)) = (cx.slots.map(), &connection.client.subscriptions)
    else {
        return Vec::new();
    };
    let channels = subscriptions.of(Topic::Shard);
    let unserved = channels.filter(|name| !map.has_channels(key_slot(name)));
    unserved.map(Box::from).collect()
}
