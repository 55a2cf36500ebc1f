//! The subscriptions and tracking modes of this core's clients.
//!
//! Every shard knows all of them (`pubsub::Audience`). A core's changes form an [`Announcement`], which is a split transaction on all
//! shards. The confirmations are pushes of that transaction, so a subscriber gets exactly the messages that follow it in the history.

use std::sync::Arc;

use crate::net::Connection;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::resp::Reply;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::Push;
use slotwise_shard::pubsub::{
    Change, EventListeners, Registry, Subscription, Topic, Tracker, confirmation,
};
use slotwise_shard::transaction::{Announcement, Transaction, Work};

use crate::clients::Clients;
use crate::context::{Context, Held};

/// The subscribers of a core, and their changes that have not taken effect.
#[derive(Default)]
pub(crate) struct Subscribers {
    /// The subscribers by channel and pattern, as of the last delivered push.
    pub registry: Registry<Place>,
    /// The subscriptions of all cores to keyspace notifications.
    pub listeners: EventListeners,
    /// What is not announced yet.
    pub next: Announcement,
    /// The number of announcements so far, and of those that have taken effect.
    pub announced: u64,
    pub confirmed: u64,
    /// A client may still be subscribed to a slot that this node has stopped serving.
    pub has_unserved: bool,
}

impl Subscribers {
    /// Whether there is something to announce.
    #[inline]
    pub fn is_due(&self) -> bool {
        !(self.next.changes.is_empty() && self.next.pushes.is_empty()) || self.has_unserved
    }

    /// Whether all shards know all subscriptions of this core.
    #[inline]
    pub fn is_settled(&self) -> bool {
        self.confirmed == self.announced && !self.is_due()
    }

    /// Adds or removes subscriptions, or removes all of a topic if there are no `names`. Returns the confirmations.
    pub fn change<'a>(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        (topic, begins): (Topic, bool),
        names: impl Iterator<Item = &'a [u8]>,
    ) -> Vec<u8> {
        let (client, mut out) = (&mut connection.client, Vec::new());
        let mut subscriptions = client.subscriptions.take().unwrap_or_default();
        let mut names: Vec<Box<[u8]>> = names.map(Box::from).collect();
        let (mut reply, mut left) = (Reply::new(&mut out, client.resp3), 0);
        if names.is_empty() {
            names.extend(subscriptions.take(topic));
            left = names.len();
        }
        if names.is_empty() {
            confirmation(
                topic,
                false,
                None,
                subscriptions.count_beside(topic),
                &mut reply,
            );
        }
        for name in names {
            let has_changed = match begins {
                true => subscriptions.add(topic, &name, &client.user),
                false => left > 0 || subscriptions.remove(topic, &name),
            };
            left = left.saturating_sub(1);
            let count = subscriptions.count_beside(topic) + left;
            confirmation(topic, begins, Some(&name), count, &mut reply);
            if has_changed {
                self.note(connection.place, Subscription::new(topic, begins, name));
            }
        }
        cx.counters()
            .pubsub_clients
            .add((!subscriptions.is_empty() && !client.subscribed).into());
        cx.counters()
            .pubsub_clients
            .subtract_wrapping((subscriptions.is_empty() && client.subscribed).into());
        client.subscribed = !subscriptions.is_empty();
        client.subscriptions = client.subscribed.then_some(subscriptions);
        client.refresh();
        out
    }

    fn note(&mut self, place: Place, change: Subscription) {
        self.next
            .pushes
            .push(Push::Subscription(place, change.clone()));
        self.next.changes.push(Change::Subscription(change));
    }

    /// Registers a client that `arrives` from another core, or removes one that leaves. The shards keep the keys that it tracks.
    pub fn note_move(&mut self, cx: &Context, connection: &mut Connection, arrives: bool) {
        let client = &mut connection.client;
        for topic in Topic::ALL {
            for name in client.subscriptions.iter().flat_map(|it| it.of(topic)) {
                self.note(
                    connection.place,
                    Subscription::new(topic, arrives, name.into()),
                );
            }
        }
        if arrives {
            client.tracking_changed = connection.tracks;
            self.note_tracking(cx, connection);
            connection.needs_confirmation = false;
            self.has_unserved |= !unserved_channels(cx, connection).is_empty();
        }
    }

    /// Ends all subscriptions and tracking at once, without confirmations: for RESET, and when a connection ends.
    pub fn forget(&mut self, cx: &Context, connection: &mut Connection) {
        for topic in Topic::ALL {
            if let Some(subscriptions) = &connection.client.subscriptions {
                for name in subscriptions.of(topic) {
                    self.registry.remove(topic, name, connection.place);
                }
                self.change(cx, connection, (topic, false), [].into_iter());
                connection.needs_confirmation = true;
            }
        }
        connection.client.tracking = None;
        connection.client.tracking_changed |= connection.tracks;
        self.note_tracking(cx, connection);
    }

    /// Notes for all shards that a client begins to track keys, changes how, or ends.
    pub fn note_tracking(&mut self, cx: &Context, connection: &mut Connection) {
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
                user: tracking.bcast.then(|| client.user.clone()),
            })
        });
        match (connection.tracks, tracker.is_some()) {
            (false, true) => cx.counters().tracking_clients.add(1),
            (true, false) => cx.counters().tracking_clients.subtract_wrapping(1),
            _ => {}
        }
        (connection.tracks, connection.needs_confirmation) = (tracker.is_some(), true);
        self.next.changes.push(Change::Tracker(client.id, tracker));
    }
}

impl Clients {
    /// Takes the changes so far as a transaction. Confirmations without a change need only a place in the global order.
    pub fn announce(&mut self, cx: &mut Context) -> Transaction {
        if self.subscribers.has_unserved {
            self.end_unserved_subscriptions(cx);
        }
        let mut next = std::mem::take(&mut self.subscribers.next);
        next.pushes.push(Push::Confirmed(Place::NOWHERE));
        self.subscribers.announced += 1;
        let shards = match next.changes.is_empty() {
            true => vec![cx.index as u16],
            false => cx.everyone(),
        };
        Transaction::new(cx.index, Place::NOWHERE, shards, Work::Announce(next))
    }

    /// Makes changes that take effect at once, because all shards are `held`.
    pub fn announce_now(
        &mut self,
        cx: &Context,
        held: &mut Held,
        change: impl FnOnce(&mut Subscribers),
    ) {
        assert_eq!(held.len(), cx.shards, "all shards know all subscriptions");
        let others = std::mem::take(&mut self.subscribers.next);
        change(&mut self.subscribers);
        let changes = std::mem::replace(&mut self.subscribers.next, others);
        for shard in held {
            self.outbox.announce_on(cx, shard, cx.index, &changes);
        }
    }

    /// Ends the subscriptions to the sharded channels of slots that this node does not serve.
    pub fn end_unserved_subscriptions(&mut self, cx: &mut Context) {
        let subscribers = &mut self.subscribers;
        // The client of a running script is out of reach until the script ends.
        subscribers.has_unserved = cx.scripting.runs();
        for connection in self.connections.iter_mut() {
            let lost = unserved_channels(cx, connection);
            if !lost.is_empty() {
                let names = lost.iter().map(|it| &it[..]);
                let out = subscribers.change(cx, connection, (Topic::Shard, false), names);
                subscribers
                    .next
                    .pushes
                    .push(Push::Output(connection.place, out));
            }
        }
    }
}

/// A client's sharded channels whose slots this node does not serve.
pub fn unserved_channels(cx: &Context, connection: &Connection) -> Vec<Box<[u8]>> {
    let (Some(map), Some(subscriptions)) = (cx.slots.map(), &connection.client.subscriptions)
    else {
        return Vec::new();
    };
    let channels = subscriptions.of(Topic::Shard);
    let unserved = channels.filter(|name| !map.has_channels(key_slot(name)));
    unserved.map(Box::from).collect()
}
