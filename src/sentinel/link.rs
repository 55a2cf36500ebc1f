//! The connections to a watched server: one for commands, and one that listens to the channel of hellos.
//!
//! Several primaries that are watched by the same Sentinels share one link to each of these, so the number of connections
//! and pings does not grow with the number of primaries. Whether a server answers is therefore kept here.

use std::collections::{BTreeMap, VecDeque};

/// The server that a reply is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Who {
    /// The name of the primary.
    pub primary: String,
    /// The server of this primary.
    pub place: Place,
}

/// A server of a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// The primary itself.
    Primary,
    /// The replica under this key.
    Replica(String),
    /// The Sentinel with this id.
    Sentinel(String),
}

/// The request that a reply belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asked {
    /// A request whose effect shows elsewhere.
    Nothing,
    /// INFO.
    Info,
    /// PING.
    Ping,
    /// A hello.
    Publish,
    /// SUBSCRIBE to the channel of hellos.
    Subscribe,
    /// SENTINEL IS-MASTER-DOWN-BY-ADDR.
    Vote,
    /// INFO on the connection of a handover.
    HandoverInfo,
    /// The EXEC of a transaction that sets a server's role.
    Role,
}

/// An open connection.
#[derive(Debug)]
pub(super) struct Open {
    /// Its number, which is not reused.
    pub number: u64,
    /// When the connection was begun.
    pub since: i64,
    /// When something last came over it.
    pub heard: i64,
    /// Our own address on it, once it is connected.
    pub local: Option<String>,
    /// Requests without a reply, in order.
    pub waiting: VecDeque<(Asked, Who)>,
}

/// The lookup that precedes an attempt to connect.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lookup {
    /// From `Surroundings::mark`.
    pub mark: u64,
    /// Until when the attempt waits for it; `None` once the attempt has used the previous address instead.
    pub awaited_until: Option<i64>,
}

/// The link to one server.
#[derive(Debug)]
pub(super) struct Link {
    /// How many instances share this link.
    pub owners: u32,
    /// The connection for commands.
    pub commands: Option<Open>,
    /// The connection that listens to hellos.
    pub hello: Option<Open>,
    /// It needs no connection for hellos: the server is a Sentinel.
    pub deaf: bool,
    /// The last reply to a PING that shows a working server.
    pub available_at: i64,
    /// When the oldest PING without such a reply was sent; zero when there is none.
    pub ping_since: i64,
    /// When the last PING was sent.
    pub ping_at: i64,
    /// The last reply to a PING, whatever it was.
    pub pong_at: i64,
    /// When a connection was last tried.
    pub tried_at: i64,
    /// The lookup of the server's name for that attempt, until it has ended.
    pub lookup: Option<Lookup>,
}

impl Link {
    pub fn new(deaf: bool, now: i64) -> Link {
        Link {
            owners: 1,
            commands: None,
            hello: None,
            deaf,
            available_at: now,
            ping_since: now, // nothing has been sent, but a server that never answers is down from now on
            ping_at: 0,
            pong_at: now,
            tried_at: 0,
            lookup: None,
        }
    }

    /// Whether one of its connections is missing.
    pub fn is_broken(&self) -> bool {
        self.commands.is_none() || self.hello.is_none() && !self.deaf
    }

    /// How many replies are missing.
    pub fn pending(&self) -> usize {
        self.commands.as_ref().map_or(0, |open| open.waiting.len())
    }

    /// Forgets earlier silence. The server is connected to at once, since the time until the next attempt would count
    /// as silence.
    pub fn forget(&mut self, now: i64) {
        (self.tried_at, self.lookup) = (0, None);
        (self.ping_since, self.ping_at) = (now, 0);
        (self.available_at, self.pong_at) = (now, now);
    }
}

/// All links, by number.
#[derive(Debug, Default)]
pub(super) struct Links {
    all: BTreeMap<u64, Link>,
    last: u64,
}

impl Links {
    pub fn add(&mut self, deaf: bool, now: i64) -> u64 {
        self.last += 1;
        self.all.insert(self.last, Link::new(deaf, now));
        self.last
    }

    pub fn get(&self, link: u64) -> &Link {
        self.all.get(&link).expect("an instance keeps its link")
    }

    pub fn get_mut(&mut self, link: u64) -> &mut Link {
        self.all.get_mut(&link).expect("an instance keeps its link")
    }

    /// One more instance shares this link.
    pub fn share(&mut self, link: u64) {
        self.get_mut(link).owners += 1;
    }

    /// An instance gives its link up. Returns the connections to close if it was the last one.
    pub fn release(&mut self, link: u64) -> Vec<u64> {
        let known = self.get_mut(link);
        known.owners -= 1;
        if known.owners > 0 {
            return Vec::new();
        }
        let known = self.all.remove(&link).expect("found above");
        let open = [known.commands, known.hello].into_iter().flatten();
        open.map(|open| open.number).collect()
    }

    /// The link that a connection belongs to, and whether it is the one for commands.
    pub fn of_connection(&mut self, number: u64) -> Option<(u64, bool)> {
        self.all.iter().find_map(|(key, link)| {
            let is = |open: &Option<Open>| open.as_ref().is_some_and(|open| open.number == number);
            match (is(&link.commands), is(&link.hello)) {
                (true, _) => Some((*key, true)),
                (_, true) => Some((*key, false)),
                _ => None,
            }
        })
    }
}
