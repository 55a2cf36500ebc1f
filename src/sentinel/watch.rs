//! Watching: connections, regular PING, INFO and hellos, and servers that do not answer.

use super::address::Address;
use super::instance::{Instance, Kind};
use super::link::{Asked, Open, Place, Who};
use super::names;
use super::own::{Action, Level, Own, Surroundings, request_of};
use super::primary::{Primary, Step};
use super::state::Sentinel;
use slotwise_foundation::resp::value::Value;

/// The channel on which Sentinels find each other.
pub const HELLO_CHANNEL: &str = "__sentinel__:hello";
/// Requests without a reply, for each instance that shares a link, beyond which no more are sent.
const PENDING_MAX: usize = 100;
/// How often the replica that was told to become a primary is asked whether it is one.
const PROMOTION_MS: i64 = 50;

impl Sentinel {
    /// Does the regular work for one primary and all its servers.
    pub(super) fn watch(&mut self, name: &str, now: i64) {
        self.poll_handover(name, now);
        let primary = self
            .primaries
            .get_mut(name)
            .expect("the caller has its name");
        let places = places(primary);
        for place in &places {
            reconnect(&mut self.own, self.outside.as_mut(), primary, place, now);
            ask_regularly(&mut self.own, primary, place, now);
        }
        if self.own.tilt_since.is_some() {
            return;
        }
        let was_down = primary.it.is_down;
        for place in &places {
            judge(&mut self.own, primary, place, now);
        }
        if primary.it.is_down && !was_down {
            // One of the replicas may have to take over, so it must be known which has the most data.
            for place in &places {
                if matches!(place, Place::Replica(_)) {
                    ask_info(&mut self.own, primary, place);
                }
            }
        }
        self.count_down(name, now);
        let begins = self.begin_failover_if_due(name, now);
        if begins {
            self.ask_others(name, true, now);
        }
        self.fail_over(name, now);
        self.ask_others(name, false, now);
    }

    /// A server has answered PING.
    pub(super) fn on_pong(&mut self, link: u64, value: &Value, who: &Who, now: i64) {
        let known = self.own.links.get_mut(link);
        known.pong_at = now;
        let Some(text) = value.line() else {
            return;
        };
        let works = [&b"PONG"[..], b"LOADING", b"MASTERDOWN"];
        if works.iter().any(|word| text.starts_with(word)) {
            (known.available_at, known.ping_since) = (now, 0);
            if text.starts_with(b"PONG")
                && who.place == Place::Primary
                && let Some(primary) = self.primaries.get_mut(&who.primary)
            {
                primary.rebooted_at = None;
            }
            return;
        }
        let Some((_, it)) = self.find(who) else {
            return;
        };
        if text.starts_with(b"BUSY") && it.is_down && !it.script_killed {
            it.script_killed = true;
            let primary = &self.primaries[&who.primary];
            let words = [primary.command("SCRIPT"), "KILL"];
            self.own.ask(link, &words, Asked::Nothing, who.clone());
        }
    }
}

/// All servers of a primary, first the primary itself.
pub(super) fn places(primary: &Primary) -> Vec<Place> {
    let replicas = primary.replicas.keys().cloned().map(Place::Replica);
    let peers = primary.peers.keys().cloned().map(Place::Sentinel);
    [Place::Primary]
        .into_iter()
        .chain(replicas)
        .chain(peers)
        .collect()
}

pub(super) fn instance<'a>(primary: &'a Primary, place: &Place) -> &'a Instance {
    match place {
        Place::Primary => &primary.it,
        Place::Replica(key) => &primary.replicas[key].it,
        Place::Sentinel(id) => &primary.peers[id].it,
    }
}

fn instance_mut<'a>(primary: &'a mut Primary, place: &Place) -> &'a mut Instance {
    let known = "listed by `places` in this turn";
    match place {
        Place::Primary => &mut primary.it,
        Place::Replica(key) => &mut primary.replicas.get_mut(key).expect(known).it,
        Place::Sentinel(id) => &mut primary.peers.get_mut(id).expect(known).it,
    }
}

fn who(primary: &Primary, place: &Place) -> Who {
    Who {
        primary: primary.name.clone(),
        place: place.clone(),
    }
}

/// Makes the connections that are missing, once a second at most.
fn reconnect(
    own: &mut Own,
    outside: &mut dyn Surroundings,
    primary: &mut Primary,
    place: &Place,
    now: i64,
) {
    let down_after_ms = primary.down_after_ms;
    let it = instance_mut(primary, place);
    let (key, kind) = (it.link, it.kind);
    if !own.links.get(key).is_broken() {
        names::check_address(own, outside, it);
    }
    if !own.links.get(key).is_broken()
        || it.address.port == 0
        || !names::is_attempt_due(own, outside, it, down_after_ms, now)
    {
        return;
    }
    let address = &instance(primary, place).address;
    if address.ip.is_empty() {
        return;
    }
    if own.links.get(key).commands.is_none() {
        connect_commands(own, primary, place, key, now);
        ping(own, primary, place, now);
    }
    if kind != Kind::Sentinel && own.links.get(key).hello.is_none() {
        let auth = auth_words(own, primary, kind);
        let auth: Vec<&str> = auth.iter().map(String::as_str).collect();
        let hello = connect(own, address, now);
        let connection = hello.number;
        own.links.get_mut(key).hello = Some(hello);
        let name = format!("sentinel-{:.8}-pubsub", own.id);
        let mut requests = vec![
            vec![primary.command("CLIENT"), "SETNAME", &name],
            vec![primary.command("SUBSCRIBE"), HELLO_CHANNEL],
        ];
        if !auth.is_empty() {
            requests.insert(0, auth);
        }
        if let Some(open) = &mut own.links.get_mut(key).hello {
            let before = requests.len() - 1;
            let asked = std::iter::repeat_n(Asked::Nothing, before).chain([Asked::Subscribe]);
            open.waiting = asked.map(|asked| (asked, who(primary, place))).collect();
        }
        for words in requests {
            own.act(Action::Send {
                connection,
                request: request_of(&words),
                tells_epoch: false,
            });
        }
    }
}

fn connect(own: &mut Own, address: &Address, now: i64) -> Open {
    let number = own.new_connection();
    own.act(Action::Connect {
        connection: number,
        ip: address.ip.clone(),
        port: address.port,
    });
    Open {
        number,
        since: now,
        heard: now,
        local: None,
        waiting: Default::default(),
    }
}

/// Opens the command connection of `link` and authenticates it.
pub(super) fn connect_commands(
    own: &mut Own,
    primary: &Primary,
    place: &Place,
    link: u64,
    now: i64,
) {
    let it = instance(primary, place);
    own.links.get_mut(link).commands = Some(connect(own, &it.address, now));
    let auth = auth_words(own, primary, it.kind);
    if !auth.is_empty() {
        let auth: Vec<&str> = auth.iter().map(String::as_str).collect();
        own.ask(link, &auth, Asked::Nothing, who(primary, place));
    }
    let name = format!("sentinel-{:.8}-cmd", own.id);
    let words = [primary.command("CLIENT"), "SETNAME", &name];
    own.ask(link, &words, Asked::Nothing, who(primary, place));
}

/// The AUTH that this server needs; empty if there is no password for it.
fn auth_words(own: &Own, primary: &Primary, kind: Kind) -> Vec<String> {
    let (user, pass) = match kind {
        Kind::Primary | Kind::Replica => (&primary.auth_user, &primary.auth_pass),
        Kind::Sentinel if own.sentinel_pass.is_some() => (&own.sentinel_user, &own.sentinel_pass),
        Kind::Sentinel => (&None, &own.required_pass),
    };
    let Some(pass) = pass else {
        return Vec::new();
    };
    let command = primary.command("AUTH").to_owned();
    let user = user.iter().cloned();
    [command]
        .into_iter()
        .chain(user)
        .chain([pass.clone()])
        .collect()
}

fn ping(own: &mut Own, primary: &Primary, place: &Place, now: i64) {
    let key = instance(primary, place).link;
    let words = [primary.command("PING")];
    if own.ask(key, &words, Asked::Ping, who(primary, place)) {
        let link = own.links.get_mut(key);
        link.ping_at = now;
        if link.ping_since == 0 {
            link.ping_since = now;
        }
    }
}

/// Requests INFO, unless a request for it is waiting for its reply.
pub(super) fn ask_info(own: &mut Own, primary: &Primary, place: &Place) {
    let key = instance(primary, place).link;
    let whom = who(primary, place);
    if !is_waiting(own, key, Asked::Info, &whom) {
        own.ask(key, &[primary.command("INFO")], Asked::Info, whom);
    }
}

pub(super) fn is_waiting(own: &Own, link: u64, asked: Asked, who: &Who) -> bool {
    let open = own.links.get(link).commands.as_ref();
    open.is_some_and(|open| {
        let mut waiting = open.waiting.iter();
        waiting.any(|(what, whom)| *what == asked && whom == who)
    })
}

/// Sends PING every second, INFO every ten seconds and a hello every two seconds.
fn ask_regularly(own: &mut Own, primary: &Primary, place: &Place, now: i64) {
    let it = instance(primary, place);
    let link = own.links.get(it.link);
    if link.is_broken() || link.pending() >= PENDING_MAX * link.owners as usize {
        return;
    }
    let periods = own.periods;
    let info_ms = match place {
        Place::Replica(key) if primary.failover.promoted.as_ref() == Some(key) => {
            match primary.failover.step {
                Step::WaitPromotion => PROMOTION_MS,
                _ => 1000,
            }
        }
        // The state of a replica that may take over must be up to date.
        Place::Replica(key)
            if primary.is_agreed_down
                || primary.fails_over()
                || primary.replicas[key].link_down_ms != 0 =>
        {
            1000
        }
        _ => periods.info,
    };
    let ping_ms = primary.down_after_ms.min(periods.ping);
    let (pong_at, ping_at) = (link.pong_at, link.ping_at);
    if it.kind != Kind::Sentinel
        && (it.info_at == 0 || now - it.info_at > info_ms.min(periods.info))
    {
        ask_info(own, primary, place);
    }
    if now - pong_at > ping_ms && now - ping_at > ping_ms / 2 {
        ping(own, primary, place, now);
    }
    // A blocked PUBLISH would also hold back the FAILOVER ABORT that unblocks it.
    if now - it.told_at > periods.publish && !it.is_failing_over {
        say_hello(own, primary, place);
    }
}

/// Publishes a hello on a server: this Sentinel's address, and the primary's configuration as it knows it.
fn say_hello(own: &mut Own, primary: &Primary, place: &Place) {
    let key = instance(primary, place).link;
    let whom = who(primary, place);
    let open = own.links.get(key).commands.as_ref();
    let local = open.and_then(|open| open.local.clone());
    let Some(ip) = own.announce_ip.clone().or(local) else {
        return; // not connected yet
    };
    if is_waiting(own, key, Asked::Publish, &whom) {
        return;
    }
    let port = match own.announce_port {
        0 => own.port,
        port => port,
    };
    let address = primary.current_address();
    let hello = format!(
        "{ip},{port},{},{},{},{},{},{}",
        own.id,
        own.current_epoch,
        primary.name,
        address.shown(own.announce_hostnames),
        address.port,
        primary.config_epoch
    );
    let words = [primary.command("PUBLISH"), HELLO_CHANNEL, &hello];
    own.ask(key, &words, Asked::Publish, whom);
}

/// Decides whether this Sentinel takes a server for down. Connections that seem to be dead are made again.
fn judge(own: &mut Own, primary: &mut Primary, place: &Place, now: i64) {
    let down_after = primary.down_after_ms;
    let it = instance(primary, place);
    let (key, is_primary) = (it.link, it.kind == Kind::Primary);
    let periods = own.periods;
    let link = own.links.get_mut(key);
    let silent_ms = if link.ping_since != 0 {
        now - link.ping_since
    } else if link.is_broken() {
        now - link.available_at
    } else {
        0
    };
    let is_old = |open: &Open| now - open.since > periods.reconnect;
    let half = down_after / 2;
    let hangs = link.ping_since != 0 && silent_ms > half && now - link.pong_at > half;
    let mut close = Vec::new();
    if hangs && let Some(open) = link.commands.take_if(|open| is_old(open)) {
        close.push(open.number);
    }
    let is_deaf =
        |open: &Open| is_old(open) && now - open.heard > periods.publish.saturating_mul(3);
    if let Some(open) = link.hello.take_if(|open| is_deaf(open)) {
        close.push(open.number);
    }
    for connection in close {
        own.act(Action::Close(connection));
    }
    // A primary that has reported to be a replica for this time, with twice the period of INFO added, counts as down.
    let denies = is_primary
        && it.role == Kind::Replica
        && now - it.role_since > down_after.saturating_add(periods.info.saturating_mul(2));
    let reboots = is_primary
        && primary.reboot_down_after_ms > 0
        && primary
            .rebooted_at
            .is_some_and(|at| now - at > primary.reboot_down_after_ms);
    let is_down = silent_ms > down_after || denies || reboots;
    if is_down == it.is_down {
        return;
    }
    let name = if is_down { "+sdown" } else { "-sdown" };
    own.event(Level::Warning, name, primary, it, "");
    let it = instance_mut(primary, place);
    it.is_down = is_down;
    if is_down {
        it.down_since = now;
    } else {
        it.script_killed = false;
    }
}
