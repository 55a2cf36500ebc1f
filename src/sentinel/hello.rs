//! Hellos: how Sentinels find each other, and how the newest configuration reaches all of them.
//!
//! Each Sentinel publishes hellos on a channel of every server that it watches, and sends them to every other Sentinel
//! directly: `ip,port,id,current epoch,name of the primary,its ip,its port,its configuration's epoch`.
//!
//! Any client of a watched server may publish a hello there, and this Sentinel sends its password to the primary. So a published hello
//! can make only a known replica the primary. A Sentinel that does not know the new primary learns of it from a direct hello.

use super::address::Address;
use super::own::Level;
use super::primary::Primary;
use super::state::Sentinel;
use slotwise_foundation::base::sort::ColdSort;

/// How a hello has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    /// From a client of this Sentinel's port.
    Direct,
    /// Through the channel of a watched server.
    Published,
}

/// The content of a hello.
struct Hello<'a> {
    ip: &'a str,
    port: u16,
    id: &'a str,
    current_epoch: u64,
    primary: &'a str,
    primary_host: &'a str,
    primary_port: u16,
    config_epoch: u64,
}

impl<'a> Hello<'a> {
    fn read(text: &'a str) -> Option<Hello<'a>> {
        let words: Vec<&str> = text.split(',').collect();
        let [ip, port, id, current, primary, host, primary_port, config] = words[..] else {
            return None;
        };
        Some(Hello {
            ip,
            port: port.parse().ok()?,
            id,
            current_epoch: current.parse().ok()?,
            primary,
            primary_host: host,
            primary_port: primary_port.parse().ok()?,
            config_epoch: config.parse().ok()?,
        })
    }
}

/// The address of the server of `primary` that is at `address`, if there is one. Another name for the same IP address is replaced with
/// the known one, because its owner could point it elsewhere later.
fn known_address(primary: &Primary, address: Address) -> Option<Address> {
    let replicas = primary.replicas.values().map(|replica| &replica.it.address);
    let mut servers = [&primary.it.address].into_iter().chain(replicas);
    let known = servers.find(|known| known.is_same(&address))?;
    match known.host.eq_ignore_ascii_case(&address.host) {
        true => Some(address),
        false => Some(known.clone()),
    }
}

impl Sentinel {
    /// A hello has come, through a watched server or directly from a Sentinel. A malformed one, or one about a primary
    /// that is not watched here, is ignored.
    pub fn hello(&mut self, text: &str, route: Route, now: i64) {
        self.on_hello(text, route, now, now);
    }

    /// Handles the hellos that wait for a lookup again, until the next ones are due.
    pub(super) fn retry_pending_hellos(&mut self, now: i64) {
        for ((_, _, route), (text, arrived_at)) in std::mem::take(&mut self.pending_hellos) {
            if now - arrived_at <= self.own.periods.publish {
                self.on_hello(&text, route, arrived_at, now);
            }
        }
    }

    fn on_hello(&mut self, text: &str, route: Route, arrived_at: i64, now: i64) {
        let Some(hello) = Hello::read(text) else {
            return;
        };
        if hello.id == self.own.id || !self.primaries.contains_key(hello.primary) {
            return;
        }
        let name = hello.primary;
        // What needs no address takes effect now. A hello is idempotent, so it is handled again for the rest.
        let sender = (name.to_owned(), hello.id.to_owned(), route);
        match self.is_resolving(hello.ip) | self.is_resolving(hello.primary_host) {
            true => self
                .pending_hellos
                .insert(sender, (text.to_owned(), arrived_at)),
            false => self.pending_hellos.remove(&sender),
        };
        self.meet_peer(&hello, now);
        if hello.current_epoch > self.own.current_epoch {
            self.own.current_epoch = hello.current_epoch;
            self.own.save();
            self.own.say_epoch(&self.primaries[name]);
        }
        let primary = self
            .primaries
            .get_mut(name)
            .expect("it is watched, see above");
        let Some(peer) = primary.peers.get_mut(hello.id) else {
            return;
        };
        peer.hello_at = arrived_at;
        if hello.config_epoch <= primary.config_epoch {
            return;
        }
        let names = self.own.resolve_hostnames;
        let (host, port) = (hello.primary_host, hello.primary_port);
        let Some(to) = Address::resolve(host, port, names, self.outside.as_mut()) else {
            return;
        };
        let to = match route {
            Route::Direct => Some(to),
            Route::Published => known_address(primary, to),
        };
        let Some(to) = to else {
            return;
        };
        // Only with its address: this Sentinel would otherwise ignore the later hellos, and announce the old primary in the new epoch.
        primary.config_epoch = hello.config_epoch;
        self.own.save();
        let primary = &self.primaries[name];
        let from = &primary.it.address;
        if from.port == to.port && from.ip == to.ip {
            return;
        }
        let it = &primary.peers[hello.id].it;
        self.own
            .event(Level::Warning, "+config-update-from", primary, it, "");
        let (from, shown) = (self.own.place_of(from), format!("{host} {port}"));
        let text = format!("{name} {from} {shown}");
        self.own
            .say(Level::Warning, "+switch-master", Some(primary), text);
        self.own.reconfigure_clients(primary, false, &from, &shown);
        self.change_primary(name, to, now);
    }

    /// Adds the Sentinel that has sent a hello, if it is new or has another address now.
    fn meet_peer(&mut self, hello: &Hello<'_>, now: i64) {
        let names = self.own.resolve_hostnames;
        let outside = self.outside.as_mut();
        let Some(address) = Address::resolve(hello.ip, hello.port, names, outside) else {
            return;
        };
        let name = hello.primary;
        let peers = &self.primaries[name].peers;
        if peers
            .get(hello.id)
            .is_some_and(|peer| peer.it.address.is_same(&address))
        {
            return;
        }
        let moved = self.remove_peer(name, hello.id);
        if moved {
            let text = format!("ip {} port {} for {}", hello.ip, hello.port, hello.id);
            let primary = &self.primaries[name];
            let event = "+sentinel-address-switch";
            self.own.event_of(Level::Notice, event, primary, &text);
        } else {
            self.forget_who_was_at(name, &address);
        }
        self.add_peer(name, hello.id, address.clone(), now);
        let primary = &self.primaries[name];
        let it = &primary.peers[hello.id].it;
        if moved {
            self.move_peer(name, hello.id, &address);
        } else {
            self.own.event(Level::Notice, "+sentinel", primary, it, "");
        }
        self.own.save();
    }

    /// Another Sentinel was known at the address of a new one: removes it for all primaries.
    fn forget_who_was_at(&mut self, name: &str, address: &Address) {
        let peers = &self.primaries[name].peers;
        let other = peers
            .iter()
            .find(|(_, peer)| peer.it.address.is_same(address));
        let Some((id, peer)) = other else {
            return;
        };
        let id = id.clone();
        let event = "+sentinel-invalid-addr";
        self.own
            .event(Level::Notice, event, &self.primaries[name], &peer.it, "");
        let names: Vec<String> = self.primaries.keys().cloned().collect();
        for name in names {
            self.remove_peer(&name, &id);
        }
    }

    /// A Sentinel has moved: all other primaries get its new address, and the connections to it are made again.
    fn move_peer(&mut self, name: &str, id: &str, address: &Address) {
        let mut moved = 0;
        let mut links = Vec::new();
        for (of, primary) in &mut self.primaries {
            if let Some(peer) = primary.peers.get_mut(id) {
                links.push(peer.it.link);
                if of != name {
                    peer.it.address = address.clone();
                    moved += 1;
                }
            }
        }
        links.cold_sort();
        links.dedup();
        for link in links {
            self.own.drop_connections(link);
        }
        if moved > 0 {
            let primary = &self.primaries[name];
            let it = &primary.peers[id].it;
            let text = format!("{moved} additional matching instances");
            let event = "+sentinel-address-update";
            self.own.event(Level::Notice, event, primary, it, &text);
        }
    }

    /// The configuration of a primary has changed: all its servers and Sentinels are sent a hello with the next tick.
    pub(super) fn say_hello_soon(&mut self, name: &str) {
        let Some(primary) = self.primaries.get_mut(name) else {
            return;
        };
        let replicas = primary.replicas.values_mut().map(|replica| &mut replica.it);
        let peers = primary.peers.values_mut().map(|peer| &mut peer.it);
        for it in replicas.chain(peers).chain([&mut primary.it]) {
            it.told_at = 0;
        }
    }
}
