//! Clients of a Sentinel: their sockets, their input, and the replies to send.

use std::collections::BTreeMap;
use std::io;

use slotwise_commands::server::connection::ConnectionFacts;
use slotwise_dispatch::client::Client;
use slotwise_dispatch::revocation::is_revoked;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
use slotwise_foundation::resp::request::{OwnedArgs, Span};
use slotwise_io::remote::{Input, Polled};
use slotwise_io::tls::Failure;
use slotwise_shard::acl::Users;
use slotwise_shard::observe::CoreCounters;
use slotwise_shard::pubsub::{Publication, Registry as Subscribers, Topic};

/// One for each cause of a failed handshake: each is logged, however often the others come.
static TLS_FAILED: [Seldom; Failure::CAUSES] = [const { Seldom::new() }; Failure::CAUSES];

/// Bytes of replies that a client may leave unread. Only events arrive without a request.
const UNREAD_MAX: usize = 32 << 20;
/// Bytes of a request at most.
const REQUEST_MAX: usize = 1 << 20;

/// A connection of a client.
pub(crate) struct Served {
    pub client: Client,
    pub link: Polled,
    /// It is closed once its replies have been sent.
    pub closes: bool,
    /// A request that waits for the lookup of a host name. The connection is not read meanwhile.
    pub deferred: Option<OwnedArgs>,
    parser: Parser,
}

/// All clients, by the token of the poll.
#[derive(Default)]
pub(crate) struct Clients {
    pub open: BTreeMap<usize, Served>,
    pub subscribers: Subscribers<usize>,
}

impl Clients {
    pub fn add(&mut self, token: usize, link: Polled, client: Client) {
        let served = Served {
            client,
            link,
            closes: false,
            deferred: None,
            parser: Parser::default(),
        };
        self.open.insert(token, served);
    }

    /// Ends a client's connection and its subscriptions.
    pub fn remove(&mut self, token: usize) {
        let Some(mut served) = self.open.remove(&token) else {
            return;
        };
        served.link.close();
        let Some(mut subscriptions) = served.client.subscriptions.take() else {
            return;
        };
        for topic in [Topic::Channel, Topic::Pattern] {
            for name in subscriptions.take(topic) {
                self.subscribers.remove(topic, &name, token);
            }
        }
    }

    /// Updates the gauges of clients and subscribers.
    pub fn count(&self, counters: &CoreCounters) {
        let clients = self.open.values();
        counters.connected.set(clients.len() as u64);
        let subscribers = clients.filter(|served| served.client.subscribed);
        counters.pubsub_clients.set(subscribers.count() as u64);
    }

    /// Sends an event to all its subscribers.
    pub fn publish(&mut self, channel: &str, text: &str) {
        self.publish_to(channel, text, |_| true);
    }

    /// Sends an event to those of its subscribers that `is_meant` selects.
    pub fn publish_to(&mut self, channel: &str, text: &str, is_meant: impl Fn(&Client) -> bool) {
        let publication = Publication::new(Topic::Channel, channel.as_bytes(), text.as_bytes());
        let mut receivers = Vec::new();
        self.subscribers
            .subscribers(Topic::Channel, channel.as_bytes(), &mut receivers);
        for token in receivers.drain(..) {
            if let Some(served) = self.open.get_mut(&token)
                && is_meant(&served.client)
            {
                let bytes = publication.message().bytes(served.client.resp3);
                served.link.output.extend(bytes);
            }
        }
        let patterns = self.subscribers.patterns(channel.as_bytes());
        let patterns: Vec<Vec<u8>> = patterns.map(<[u8]>::to_vec).collect();
        for pattern in patterns {
            let message = publication.message_for(&pattern);
            self.subscribers
                .subscribers(Topic::Pattern, &pattern, &mut receivers);
            for token in receivers.drain(..) {
                if let Some(served) = self.open.get_mut(&token)
                    && is_meant(&served.client)
                {
                    served
                        .link
                        .output
                        .extend(message.bytes(served.client.resp3));
                }
            }
        }
    }

    /// Sends the waiting replies, and closes clients that are done or that do not read.
    pub fn flush(&mut self, counters: &CoreCounters) {
        let mut gone = Vec::new();
        for (token, served) in &mut self.open {
            counters.bytes_out.add(served.link.output.len() as u64);
            if served.link.flush(UNREAD_MAX).is_err() || served.closes && served.link.queued() == 0
            {
                gone.push(*token);
            }
        }
        for token in gone {
            self.remove(token);
        }
    }

    /// Closes clients whose last command was before `since_ms`. Subscribers are exempt, as on a server.
    pub fn close_idle(&mut self, since_ms: i64) {
        let is_idle = |client: &Client| !client.subscribed && client.active_ms < since_ms;
        let idle = self
            .open
            .iter()
            .filter(|(_, served)| served.deferred.is_none() && is_idle(&served.client));
        for token in idle.map(|(token, _)| *token).collect::<Vec<_>>() {
            self.remove(token);
        }
    }

    /// Whether the client with this ID is connected.
    pub fn has(&self, id: u64) -> bool {
        self.open.values().any(|served| served.client.id == id)
    }

    /// Takes over changed users where subscriptions need no permission. Clients whose user is gone are closed.
    pub fn close_without_user(&mut self, users: &Users) {
        for served in self.open.values_mut() {
            served.closes |= !served.client.take_over(users);
        }
    }

    /// Takes over changed users. Clients whose user is gone are closed, and only the one who asked still gets its reply.
    pub fn take_over(&mut self, users: &Users, asker: u64) {
        for served in self.open.values_mut() {
            let before = served.client.user.clone();
            let stays = served.client.take_over(users);
            if !stays || is_revoked(&served.client, &before, users) {
                served.closes = true;
                if served.client.id != asker {
                    served.link.output.clear();
                }
            }
        }
    }
}

impl Served {
    pub fn facts(&self) -> ConnectionFacts {
        ConnectionFacts {
            input_bytes: self.link.input.len(),
            input_free: self.link.input.capacity() - self.link.input.len(),
            output_capacity: self.link.output.capacity(),
            output_bytes: self.link.queued(),
            total_bytes: self.link.input.capacity()
                + self.link.output.capacity()
                + size_of::<Served>(),
            closing: self.closes,
            ..ConnectionFacts::default()
        }
    }

    /// Reads one buffer of input, so that a long pipeline does not delay monitoring.
    pub fn read(&mut self, counters: &CoreCounters) -> io::Result<Input> {
        let (input, count) = self.link.read(|failure| {
            if let Some(more) = TLS_FAILED[failure.cause()].due() {
                let peer = &self.client.peer;
                log::warn!("Error accepting a client connection: {failure} (addr={peer}){more}");
            }
            io::Error::other(failure.to_string())
        })?;
        self.client.tls = self.link.uses_tls() == Some(true);
        counters.bytes_in.add(count as u64);
        if self.link.input.len() > REQUEST_MAX {
            counters.input_limit_closed.add(1);
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(input)
    }

    /// The next request, if it has come whole. An error is to be sent to the client before its connection is closed.
    pub fn next(&mut self, bulk_max: u64) -> Result<Option<OwnedArgs>, Vec<u8>> {
        if let Some(request) = self.deferred.take() {
            return Ok(Some(request));
        }
        let limits = Limits {
            bulk_max,
            authenticated: self.client.authenticated,
        };
        let mut spans: Vec<Span> = Vec::new();
        match self.parser.next(&self.link.input, 0, limits, &mut spans) {
            Parsed::Incomplete { .. } => Ok(None),
            Parsed::Failed(why) => Err(why),
            Parsed::Request(length) => {
                let words = spans.iter().map(|span| {
                    let start = span.start as usize;
                    &self.link.input[start..start + span.length as usize]
                });
                let args: OwnedArgs = words.collect();
                self.link.input.drain(..length);
                Ok(Some(args))
            }
        }
    }
}
