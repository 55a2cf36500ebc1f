//! A Sentinel as a state machine: it is told what happens, and returns what is to be done.
//!
//! Each function takes the time, in Unix milliseconds. What is to be done is collected until [`Sentinel::end_turn`]
//! returns it: first a save of the file, if one is due, then everything else.

use std::collections::{BTreeMap, BTreeSet};

use super::address::{Address, is_name};
use super::hello::Route;
use super::instance::{Instance, Kind, Peer, Replica};
use super::link::{Asked, Place, Who};
use super::own::{Action, Level, Own, Surroundings, Turn};
use super::primary::{Primary, Step};
use super::scripts::Ending;
use slotwise_foundation::resp::value::Value;

/// A Sentinel.
pub struct Sentinel {
    pub(super) own: Own,
    pub(super) primaries: BTreeMap<String, Primary>,
    pub(super) outside: Box<dyn Surroundings>,
    /// The latest hello that waits for a lookup and its arrival time, by the name of its primary, the ID of its sender and its route.
    pub(super) pending_hellos: BTreeMap<(String, String, Route), (String, i64)>,
    /// The primaries whose last INFO lists a replica that waits for a lookup.
    pub(super) pending_replicas: BTreeSet<String>,
    /// When the last tick was.
    pub(super) ticked_at: i64,
}

impl Sentinel {
    /// A Sentinel that watches nothing. `id` is used unless the file has another one.
    pub fn new(id: String, port: u16, seed: u64, outside: Box<dyn Surroundings>, now: i64) -> Self {
        Sentinel {
            own: Own::new(id, port, seed),
            primaries: BTreeMap::new(),
            outside,
            pending_hellos: BTreeMap::new(),
            pending_replicas: BTreeSet::new(),
            ticked_at: now,
        }
    }

    /// Its id.
    pub fn id(&self) -> &str {
        &self.own.id
    }

    /// The password that clients of this Sentinel need, and that other Sentinels are expected to have as well.
    pub fn set_required_pass(&mut self, pass: &[u8]) {
        let pass = super::text(pass);
        self.own.required_pass = (!pass.is_empty()).then_some(pass);
    }

    /// The configuration has been read: logs what is watched.
    pub fn begin(&mut self) {
        let id = format!("Sentinel ID is {}", self.own.id);
        self.own.log(Level::Notice, id);
        for primary in self.primaries.values() {
            let text = format!("quorum {}", primary.quorum);
            self.own
                .event_of(Level::Warning, "+monitor", primary, &text);
        }
    }

    /// Returns all that is to be done now.
    pub fn end_turn(&mut self) -> Turn {
        self.own.take_turn()
    }

    /// Whether the file has to be saved before the present reply may be sent.
    pub fn must_save(&self) -> bool {
        self.own.must_save()
    }

    /// The file has been saved in its present state.
    pub fn saved(&mut self) {
        self.own.saved();
    }

    /// `loglevel` as the configuration has it.
    pub fn set_log_level(&mut self, word: &str) {
        self.own.log_level = word.to_owned();
    }

    /// Milliseconds until the next tick. They vary, so that Sentinels that were started together do not ask for votes together.
    pub fn pause_ms(&mut self) -> u64 {
        1000 / (10 + self.own.random.below(10))
    }

    /// Does the regular work. Called ten to twenty times a second.
    pub fn tick(&mut self, now: i64) {
        self.check_clock(now);
        self.retry_pending_hellos(now);
        self.meet_pending_replicas(now);
        let names: Vec<String> = self.primaries.keys().cloned().collect();
        for name in names {
            self.watch(&name, now);
            if self.primaries[&name].failover.step == Step::UpdateConfig {
                self.switch_to_promoted(&name, now);
            }
        }
        for (job, words) in self.own.scripts.begin(now) {
            self.own.act(Action::RunScript { job, words });
        }
        for (job, text) in self.own.scripts.overdue(now, &self.own.periods) {
            self.own.say(Level::Warning, "-script-timeout", None, text);
            self.own.act(Action::KillScript(job));
        }
    }

    /// Whether `host` is a name without an address, whose lookup has not ended. Starts that lookup.
    pub(super) fn is_resolving(&mut self, host: &str) -> bool {
        self.own.resolve_hostnames
            && is_name(host)
            && !self.outside.refresh(host)
            && self.outside.known(host).is_none()
    }

    /// Detects that the clock has jumped, or that this process has stood still: then all servers would seem to have
    /// been silent. For a while the Sentinel only watches.
    fn check_clock(&mut self, now: i64) {
        let passed = now - self.ticked_at;
        self.ticked_at = now;
        if !(0..=self.own.periods.tilt_trigger).contains(&passed) {
            self.own.tilt_since = Some(now);
            self.own.tilt_count += 1;
            let text = "#tilt mode entered".to_owned();
            self.own.say(Level::Warning, "+tilt", None, text);
        } else if let Some(since) = self.own.tilt_since
            && now - since >= self.own.periods.tilt
        {
            self.own.tilt_since = None;
            let text = "#tilt mode exited".to_owned();
            self.own.say(Level::Warning, "-tilt", None, text);
        }
    }

    /// A connection has been made; `local` is our address on it.
    pub fn connected(&mut self, connection: u64, local: &str) {
        if let Some((link, for_commands)) = self.own.links.of_connection(connection) {
            let link = self.own.links.get_mut(link);
            let open = if for_commands {
                &mut link.commands
            } else {
                &mut link.hello
            };
            if let Some(open) = open {
                open.local = Some(local.to_owned());
            }
        }
    }

    /// A connection has ended, or could not be made.
    pub fn closed(&mut self, connection: u64) {
        if let Some((link, for_commands)) = self.own.links.of_connection(connection) {
            let link = self.own.links.get_mut(link);
            if for_commands {
                link.commands = None;
            } else {
                link.hello = None;
            }
        }
    }

    /// A value has come over a connection: the reply to the oldest request, or a message of the channel of hellos.
    pub fn received(&mut self, connection: u64, value: Value, now: i64) {
        let Some((key, for_commands)) = self.own.links.of_connection(connection) else {
            return;
        };
        let link = self.own.links.get_mut(key);
        if !for_commands {
            let asked = link.hello.as_mut().and_then(|open| {
                open.heard = now;
                open.waiting.pop_front()
            });
            if let (Some((Asked::Subscribe, _)), Value::Error(_)) = (asked, &value) {
                // The password is wrong, or the user lacks the permission. The subscription is tried again, and the
                // server is shown as disconnected until then.
                link.hello = None;
                self.own.act(Action::Close(connection));
                return;
            }
            if let Value::Array(words) = &value
                && let [kind, _, message] = &words[..]
                && kind.bulk() == Some(b"message")
                && let Some(message) = message.bulk()
            {
                self.hello(&super::text(message), Route::Published, now);
            }
            return;
        }
        let open = link.commands.as_mut();
        let Some((asked, who)) = open.and_then(|open| {
            open.heard = now;
            open.waiting.pop_front()
        }) else {
            return;
        };
        match asked {
            Asked::Nothing | Asked::Subscribe => {}
            Asked::Ping => self.on_pong(key, &value, &who, now),
            Asked::Info => {
                if let Some(text) = value.bulk() {
                    let text = text.to_vec();
                    self.on_info(&who, text, now);
                }
            }
            Asked::Publish => {
                if !matches!(value, Value::Error(_))
                    && let Some((_, it)) = self.find(&who)
                {
                    it.told_at = now;
                }
            }
            Asked::Vote => self.on_vote(&who, &value, now),
            Asked::HandoverInfo => self.on_handover_info(&who.primary, &value, now),
            Asked::Role => self.on_role(&who, &value),
        }
    }

    /// A script has been started.
    pub fn script_started(&mut self, job: u64, pid: u32) {
        self.own.scripts.started(job, pid);
    }

    /// A script has ended.
    pub fn script_ended(&mut self, job: u64, ending: Ending, now: i64) {
        let failed = self.own.scripts.ended(job, ending, now, &self.own.periods);
        if let Some(text) = failed {
            self.own.say(Level::Warning, "-script-error", None, text);
        }
    }

    /// The server that a reply is about, if it is still watched, and the name of its primary.
    pub(super) fn find(&mut self, who: &Who) -> Option<(&str, &mut Instance)> {
        let primary = self.primaries.get_mut(&who.primary)?;
        let it = match &who.place {
            Place::Primary => &mut primary.it,
            Place::Replica(key) => &mut primary.replicas.get_mut(key)?.it,
            Place::Sentinel(id) => &mut primary.peers.get_mut(id)?.it,
        };
        Some((&primary.name, it))
    }

    /// Watches another primary. `None` when the name is taken.
    pub(super) fn add_primary(
        &mut self,
        name: &str,
        address: Address,
        quorum: u32,
        now: i64,
    ) -> Option<&mut Primary> {
        if self.primaries.contains_key(name) {
            return None;
        }
        let link = self.own.links.add(false, now);
        let it = Instance::new(Kind::Primary, address, link, now);
        let periods = &self.own.periods;
        let primary = Primary::new(
            name,
            it,
            quorum,
            periods.down_after,
            periods.failover_timeout,
        );
        Some(self.primaries.entry(name.to_owned()).or_insert(primary))
    }

    /// Watches another replica. False when it is known.
    pub(super) fn add_replica(&mut self, name: &str, address: Address, now: i64) -> bool {
        let key = address.key(self.own.announce_hostnames);
        let Some(primary) = self.primaries.get_mut(name) else {
            return false;
        };
        if primary.replicas.contains_key(&key) {
            return false;
        }
        let link = self.own.links.add(false, now);
        let it = Instance::new(Kind::Replica, address, link, now);
        primary.replicas.insert(key, Replica::new(it, now));
        true
    }

    /// Adds another Sentinel that watches the primary. If it is known for another primary as well, both share the link.
    pub(super) fn add_peer(&mut self, name: &str, id: &str, address: Address, now: i64) {
        let known = self.primaries.values().find_map(|primary| {
            let peer = primary.peers.get(id)?;
            (primary.name != name).then_some(peer.it.link)
        });
        let link = match known {
            Some(link) => {
                self.own.links.share(link);
                link
            }
            None => self.own.links.add(true, now),
        };
        let mut it = Instance::new(Kind::Sentinel, address, link, now);
        it.runid = Some(id.to_owned());
        if let Some(primary) = self.primaries.get_mut(name)
            && let Some(old) = primary.peers.insert(id.to_owned(), Peer::new(it, now))
        {
            self.own.release(old.it.link);
        }
    }

    /// Forgets a Sentinel for one primary. False when it was not known.
    pub(super) fn remove_peer(&mut self, name: &str, id: &str) -> bool {
        let primary = self.primaries.get_mut(name);
        match primary.and_then(|primary| primary.peers.remove(id)) {
            Some(peer) => {
                self.own.release(peer.it.link);
                true
            }
            None => false,
        }
    }

    /// Stops watching a primary.
    pub(super) fn remove_primary(&mut self, name: &str) {
        self.end_handover(name);
        if let Some(primary) = self.primaries.remove(name) {
            let replicas = primary.replicas.values().map(|replica| replica.it.link);
            let peers = primary.peers.values().map(|peer| peer.it.link);
            for link in replicas.chain(peers).chain([primary.it.link]) {
                self.own.release(link);
            }
        }
    }

    /// Forgets all that is known of a primary except its settings, and with `peers` also the other Sentinels.
    pub(super) fn reset(&mut self, name: &str, peers: bool, now: i64) {
        self.end_handover(name);
        let Some(primary) = self.primaries.get_mut(name) else {
            return;
        };
        self.pending_replicas.remove(name);
        for replica in std::mem::take(&mut primary.replicas).into_values() {
            self.own.release(replica.it.link);
        }
        if peers {
            for peer in std::mem::take(&mut primary.peers).into_values() {
                self.own.release(peer.it.link);
            }
        }
        for peer in primary.peers.values_mut() {
            (peer.says_down, peer.vote) = (false, None); // it was about another server
        }
        self.own.drop_connections(primary.it.link);
        self.own.links.get_mut(primary.it.link).forget(now);
        let it = &mut primary.it;
        (it.is_down, it.script_killed, it.runid) = (false, false, None);
        (it.role, it.role_since) = (Kind::Primary, now);
        (primary.is_agreed_down, primary.rebooted_at) = (false, None);
        primary.vote = None;
        let failover = &mut primary.failover;
        (failover.step, failover.step_since) = (Step::None, 0);
        (failover.tried_at, failover.promoted) = (0, None);
        (failover.is_forced, failover.is_demoted) = (false, false);
    }

    /// Another server is the primary from now on. The old one and all others become replicas of it.
    pub(super) fn change_primary(&mut self, name: &str, to: Address, now: i64) {
        let primary = &self.primaries[name];
        let replicas = primary.replicas.values().map(|replica| &replica.it.address);
        let others: Vec<Address> = replicas
            .chain([&primary.it.address])
            .filter(|address| !address.is_same(&to))
            .cloned()
            .collect();
        self.reset(name, false, now);
        if let Some(primary) = self.primaries.get_mut(name) {
            primary.it.address = to;
            (primary.it.down_since, primary.agreed_since) = (0, 0);
            (primary.it.info_at, primary.it.info) = (0, None);
        }
        for address in others {
            let key = address.key(self.own.announce_hostnames);
            if self.add_replica(name, address, now) {
                let primary = &self.primaries[name];
                let it = &primary.replicas[&key].it;
                self.own.event(Level::Notice, "+slave", primary, it, "");
            }
        }
        self.own.save();
    }
}
