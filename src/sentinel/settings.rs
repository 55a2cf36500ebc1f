//! The `sentinel` lines of the configuration file: what an operator has written, and what the Sentinel has learnt since.
//!
//! Both redis-sentinel and this program read the file, so the lines are Redis's, the older spellings included.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use slotwise_foundation::base::words;

use super::address::{Address, is_name};
use super::instance::Kind;
use super::own::Periods;
use super::state::Sentinel;
use super::text::bytes_of;

/// What is wrong with a line. The text is Redis's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingError(pub String);

impl fmt::Display for SettingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<&str> for SettingError {
    fn from(text: &str) -> Self {
        SettingError(text.to_owned())
    }
}

/// Lines that are not about a single primary. They are read before those that are.
const GLOBAL: &[&str] = &[
    "announce-ip",
    "announce-port",
    "deny-scripts-reconfig",
    "sentinel-user",
    "sentinel-pass",
    "current-epoch",
    "myid",
    "resolve-hostnames",
    "announce-hostnames",
];

/// Settings of a primary that have one value.
const OF_PRIMARY: &[&str] = &[
    "down-after-milliseconds",
    "failover-timeout",
    "parallel-syncs",
    "notification-script",
    "client-reconfig-script",
    "auth-pass",
    "auth-user",
    "config-epoch",
    "leader-epoch",
    "master-reboot-down-after-period",
];

/// Whether a line of the file is one of these.
pub fn is_sentinel_line(line: &[u8]) -> bool {
    let line = words::trim(line);
    line.len() > 8 && line[..8].eq_ignore_ascii_case(b"sentinel") && words::is_blank(line[8])
}

/// A setting's name in lower case, with old and Valkey spellings replaced by the one that is written to the file.
pub(super) fn canonical_name(name: &str) -> String {
    match name.to_ascii_lowercase().as_str() {
        "known-slave" => "known-replica",
        "primary-reboot-down-after-period" => "master-reboot-down-after-period",
        name => name,
    }
    .to_owned()
}

/// Whether two lines (the arguments after `sentinel`) declare the same primary, Sentinel or renamed command.
pub fn declare_the_same(one: &[String], other: &[String]) -> bool {
    let identity = |line: &[String]| {
        let name = canonical_name(line.first()?);
        let key = match name.as_str() {
            "monitor" => String::new(),
            "known-sentinel" => line.get(4)?.clone(),
            "rename-command" => line.get(2)?.to_ascii_lowercase(),
            _ => return None,
        };
        Some((name, line.get(1)?.clone(), key))
    };
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

/// The host names that must be looked up before these lines are loaded.
pub fn host_names(lines: &[Vec<String>]) -> Vec<&str> {
    let (mut hosts, mut resolves) = (Vec::new(), false);
    for (name, values) in lines.iter().filter_map(|words| words.split_first()) {
        match (canonical_name(name).as_str(), values) {
            ("resolve-hostnames", [value]) => resolves = value.eq_ignore_ascii_case("yes"),
            ("monitor" | "known-replica" | "known-sentinel", [_, host, ..]) => {
                hosts.push(host.as_str())
            }
            _ => {}
        }
    }
    hosts.retain(|host| resolves && is_name(host));
    hosts
}

fn yes_or_no(word: &str, name: &str) -> Result<bool, SettingError> {
    match word.to_ascii_lowercase().as_str() {
        "yes" => Ok(true),
        "no" => Ok(false),
        _ if name == "deny-scripts-reconfig" => {
            Err("Please specify yes or no for the deny-scripts-reconfig options.".into())
        }
        _ => Err(SettingError(format!(
            "Please specify yes or no for the {name} option."
        ))),
    }
}

/// A number as C's `atoi` reads it: anything else is zero.
fn number(word: &str) -> i64 {
    let end = word
        .char_indices()
        .find(|(at, it)| !(it.is_ascii_digit() || *at == 0 && *it == '-'))
        .map_or(word.len(), |(at, _)| at);
    word[..end].parse().unwrap_or(0)
}

impl Sentinel {
    /// Takes over the lines of the file, each as its words after `sentinel`, in any order.
    ///
    /// # Errors
    /// The number of the first line that is wrong, counted among `lines`, and what is wrong with it.
    pub fn load(&mut self, lines: &[Vec<String>], now: i64) -> Result<(), (usize, SettingError)> {
        let rank = |words: &[String]| match words.first().map(|word| word.to_ascii_lowercase()) {
            Some(word) if GLOBAL.contains(&word.as_str()) => 0,
            Some(word) if word == "monitor" => 1,
            _ => 2,
        };
        for wanted in 0..3 {
            for (place, words) in lines.iter().enumerate() {
                if rank(words) == wanted {
                    self.load_line(words, now).map_err(|error| (place, error))?;
                }
            }
        }
        Ok(())
    }

    fn load_line(&mut self, words: &[String], now: i64) -> Result<(), SettingError> {
        let unknown = || SettingError::from("Unrecognized sentinel configuration statement.");
        let (name, values) = words.split_first().ok_or_else(unknown)?;
        let name = canonical_name(name);
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        if GLOBAL.contains(&name.as_str()) {
            let [value] = values[..] else {
                return Err(unknown());
            };
            return self.load_global(&name, value);
        }
        if name == "monitor" {
            let [name, host, port, quorum] = values[..] else {
                return Err(unknown());
            };
            let quorum = number(quorum);
            if quorum <= 0 {
                return Err("Quorum must be 1 or greater.".into());
            }
            return self.monitor(name, host, number(port), quorum as u32, now);
        }
        let [primary, ref values @ ..] = values[..] else {
            return Err(unknown());
        };
        // First whether there is such a setting: what follows a misspelled one may be no name at all.
        let is_known = match name.as_str() {
            "known-sentinel" => matches!(values.len(), 2 | 3),
            "known-replica" | "rename-command" => values.len() == 2,
            name => OF_PRIMARY.contains(&name) && values.len() == 1,
        };
        if !is_known {
            return Err(unknown());
        }
        let missing = "No such master with specified name.";
        if name.starts_with("known-") {
            if !self.primaries.contains_key(primary) {
                return Err(missing.into());
            }
            return self.load_known(&name, primary, values, now);
        }
        let executable = |path: &str| self.outside.is_executable(path);
        let known = match (name.as_str(), values) {
            ("notification-script", [path]) if !executable(path) => {
                return Err("Notification script seems non existing or non executable.".into());
            }
            ("client-reconfig-script", [path]) if !executable(path) => {
                return Err(
                    "Client reconfiguration script seems non existing or non executable.".into(),
                );
            }
            _ => self.primaries.get_mut(primary),
        };
        let primary = known.ok_or(missing)?;
        match (name.as_str(), values) {
            ("down-after-milliseconds", [value]) => {
                primary.down_after_ms = positive(number(value))?;
            }
            ("failover-timeout", [value]) => {
                primary.failover_timeout_ms = positive(number(value))?;
            }
            ("parallel-syncs", [value]) => primary.parallel_syncs = number(value),
            ("notification-script", [path]) => {
                primary.notification_script = Some((*path).to_owned());
            }
            ("client-reconfig-script", [path]) => {
                primary.client_reconfig_script = Some((*path).to_owned());
            }
            ("auth-pass", [pass]) => primary.auth_pass = Some((*pass).to_owned()),
            ("auth-user", [user]) => primary.auth_user = Some((*user).to_owned()),
            ("config-epoch", [epoch]) => {
                primary.config_epoch = primary.config_epoch.max(epoch.parse().unwrap_or(0));
                self.own.current_epoch = self.own.current_epoch.max(primary.config_epoch);
            }
            ("leader-epoch", [epoch]) => {
                primary.vote_epoch = primary.vote_epoch.max(epoch.parse().unwrap_or(0));
            }
            ("rename-command", [from, to]) => {
                let from = from.to_ascii_lowercase();
                if primary.renamed.insert(from, (*to).to_owned()).is_some() {
                    return Err("Same command renamed multiple times with rename-command.".into());
                }
            }
            ("master-reboot-down-after-period", [value]) => {
                primary.reboot_down_after_ms = number(value);
                if primary.reboot_down_after_ms < 0 {
                    return Err("negative time parameter.".into());
                }
            }
            _ => return Err(unknown()),
        }
        Ok(())
    }

    fn load_global(&mut self, name: &str, value: &str) -> Result<(), SettingError> {
        let text = || (!value.is_empty()).then(|| value.to_owned());
        let own = &mut self.own;
        match name {
            "announce-ip" => own.announce_ip = text(),
            "announce-port" => own.announce_port = number(value) as u16,
            "sentinel-user" => own.sentinel_user = text(),
            "sentinel-pass" => own.sentinel_pass = text(),
            "deny-scripts-reconfig" => own.deny_scripts_reconfig = yes_or_no(value, name)?,
            "resolve-hostnames" => own.resolve_hostnames = yes_or_no(value, name)?,
            "announce-hostnames" => own.announce_hostnames = yes_or_no(value, name)?,
            "current-epoch" => {
                own.current_epoch = own.current_epoch.max(value.parse().unwrap_or(0));
            }
            _ if value.len() != 40 => {
                return Err("Malformed Sentinel id in myid option.".into());
            }
            _ => own.id = value.to_owned(),
        }
        Ok(())
    }

    fn load_known(
        &mut self,
        name: &str,
        primary: &str,
        values: &[&str],
        now: i64,
    ) -> Result<(), SettingError> {
        let port = port_of(number(values[1]))?;
        let address = self.address_of(values[0], port)?;
        match (name, values) {
            ("known-sentinel", [_, _, id]) => {
                if self.primaries[primary].peers.contains_key(*id) {
                    return Err("Duplicate runid for sentinel.".into());
                }
                self.add_peer(primary, id, address, now);
            }
            ("known-sentinel", _) => {} // a line from before ids were written: the Sentinel is found again
            // Included files are not rewritten, so they may repeat a replica or name one that has been promoted.
            _ if self.primaries[primary].it.address.is_same(&address) => {}
            _ => {
                self.add_replica(primary, address, now);
            }
        }
        Ok(())
    }

    /// The address of a host of the file or of a command, after its lookup. A name without one is kept if names are allowed.
    fn address_of(&self, host: &str, port: u16) -> Result<Address, SettingError> {
        let names = self.own.resolve_hostnames;
        match Address::known(host, port, names, self.outside.as_ref()) {
            Some(address) => Ok(address),
            None if names => Ok(Address::unresolved(host, port)),
            None => Err("Can't resolve instance hostname.".into()),
        }
    }

    /// Begins to watch a primary.
    pub(super) fn monitor(
        &mut self,
        name: &str,
        host: &str,
        port: i64,
        quorum: u32,
        now: i64,
    ) -> Result<(), SettingError> {
        let port = port_of(port)?;
        let address = self.address_of(host, port)?;
        match self.add_primary(name, address, quorum, now) {
            Some(_) => Ok(()),
            None => Err("Duplicate master name.".into()),
        }
    }

    /// The `sentinel` lines of the file in their new state, each with the name of its directive.
    pub fn lines(&self) -> Vec<(&'static str, Vec<u8>)> {
        let mut lines = Vec::new();
        let mut put = |name: &'static str, values: &[&str]| {
            let mut line = format!("sentinel {name}").into_bytes();
            for value in values {
                line.push(b' ');
                let plain = |byte: u8| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte);
                match !value.is_empty() && value.bytes().all(plain) {
                    true => line.extend(value.as_bytes()),
                    false => words::quote(&mut line, &bytes_of(value)),
                }
            }
            lines.push((name, line));
        };
        let own = &self.own;
        let word = |is: bool| if is { "yes" } else { "no" };
        put("myid", &[&own.id]);
        if !own.deny_scripts_reconfig {
            put("deny-scripts-reconfig", &["no"]);
        }
        if own.resolve_hostnames {
            put("resolve-hostnames", &[word(true)]);
        }
        if own.announce_hostnames {
            put("announce-hostnames", &[word(true)]);
        }
        let default = Periods::default();
        for primary in self.primaries.values() {
            let name = primary.name.as_str();
            let shown = |address: &Address| {
                let host = match address.shown(own.announce_hostnames) {
                    "" => &address.host, // not resolved yet
                    host => host,
                };
                (host.to_owned(), address.port.to_string())
            };
            let current = primary.current_address();
            let (host, port) = shown(current);
            put(
                "monitor",
                &[name, &host, &port, &primary.quorum.to_string()],
            );
            let mut time = |directive, value: i64, usual: i64| {
                if value != usual {
                    put(directive, &[name, &value.to_string()]);
                }
            };
            let down_after = primary.down_after_ms;
            time("down-after-milliseconds", down_after, default.down_after);
            let timeout = primary.failover_timeout_ms;
            time("failover-timeout", timeout, default.failover_timeout);
            time("parallel-syncs", primary.parallel_syncs, 1);
            let reboot = primary.reboot_down_after_ms;
            time("master-reboot-down-after-period", reboot, 0);
            let texts = [
                ("notification-script", &primary.notification_script),
                ("client-reconfig-script", &primary.client_reconfig_script),
                ("auth-pass", &primary.auth_pass),
                ("auth-user", &primary.auth_user),
            ];
            for (directive, text) in texts {
                if let Some(text) = text {
                    put(directive, &[name, text]);
                }
            }
            put("config-epoch", &[name, &primary.config_epoch.to_string()]);
            put("leader-epoch", &[name, &primary.vote_epoch.to_string()]);
            for replica in primary.replicas.values() {
                // While the promoted replica is written as the primary, the old primary is written in its place.
                let address = match replica.it.address.is_same(current) {
                    true => &primary.it.address,
                    false => &replica.it.address,
                };
                let (host, port) = shown(address);
                put("known-replica", &[name, &host, &port]);
            }
            for (id, peer) in &primary.peers {
                let (host, port) = shown(&peer.it.address);
                put("known-sentinel", &[name, &host, &port, id]);
            }
            for (from, to) in &primary.renamed {
                put("rename-command", &[name, from, to]);
            }
            debug_assert_eq!(primary.it.kind, Kind::Primary);
        }
        put("current-epoch", &[&own.current_epoch.to_string()]);
        if let Some(ip) = &own.announce_ip {
            put("announce-ip", &[ip]);
        }
        if own.announce_port != 0 {
            put("announce-port", &[&own.announce_port.to_string()]);
        }
        if let Some(user) = &own.sentinel_user {
            put("sentinel-user", &[user]);
        }
        if let Some(pass) = &own.sentinel_pass {
            put("sentinel-pass", &[pass]);
        }
        lines
    }
}

fn positive(value: i64) -> Result<i64, SettingError> {
    match value {
        1.. => Ok(value),
        _ => Err("negative or zero time parameter.".into()),
    }
}

fn port_of(port: i64) -> Result<u16, SettingError> {
    u16::try_from(port).map_err(|_| "Invalid port number.".into())
}

/// The text of the file with these lines instead of its old ones: each where a line of its kind stood, the others at the end.
pub fn rewrite(old: &[u8], lines: Vec<(&'static str, Vec<u8>)>) -> Vec<u8> {
    let mut new: BTreeMap<&str, VecDeque<Vec<u8>>> = BTreeMap::new();
    let mut order = Vec::new();
    for (name, line) in lines {
        new.entry(name).or_default().push_back(line);
        order.push(name);
    }
    let mut text = Vec::new();
    let old = old.strip_suffix(b"\n").unwrap_or(old);
    for line in old.split(|byte| *byte == b'\n') {
        if !is_sentinel_line(line) {
            text.extend(line);
            text.push(b'\n');
            continue;
        }
        let words = words::split(line).unwrap_or_default();
        let name = words
            .get(1)
            .map(|name| canonical_name(&String::from_utf8_lossy(name)));
        let next = name.and_then(|name| new.get_mut(name.as_str())?.pop_front());
        if let Some(line) = next {
            text.extend(line);
            text.push(b'\n');
        }
    }
    if text == b"\n" {
        text.clear();
    }
    for name in order {
        if let Some(line) = new.get_mut(name).and_then(VecDeque::pop_front) {
            text.extend(line);
            text.push(b'\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::own::Surroundings;

    struct Nowhere;

    impl Surroundings for Nowhere {
        fn refresh(&mut self, _: &str) -> bool {
            true
        }

        fn known(&self, _: &str) -> Option<IpAddr> {
            None
        }

        fn mark(&self) -> u64 {
            0
        }

        fn renew(&mut self, _: &str, _: u64) -> bool {
            true
        }

        fn has_left(&self, _: &str, _: IpAddr) -> bool {
            false
        }

        fn is_executable(&self, _: &str) -> bool {
            false
        }
    }

    #[test]
    fn a_misspelled_setting_is_reported_as_one_and_not_as_a_missing_primary() {
        let load = |line: &str| {
            let mut sentinel = Sentinel::new("a".repeat(40), 26379, 1, Box::new(Nowhere), 1);
            let lines = ["monitor m 127.0.0.1 6379 2", line];
            let words = |line: &&str| line.split(' ').map(str::to_owned).collect();
            let lines: Vec<Vec<String>> = lines.iter().map(words).collect();
            let error = sentinel.load(&lines, 1).err();
            error
                .map(|(_, error)| error.to_string())
                .unwrap_or_default()
        };
        let unknown = "Unrecognized sentinel configuration statement.";
        assert_eq!(load("resolve-hostname yes"), unknown);
        assert_eq!(load("down-after-milliseconds m"), unknown);
        assert_eq!(load("known-replica other 127.0.0.1"), unknown);
        let missing = "No such master with specified name.";
        assert_eq!(load("down-after-milliseconds other 5000"), missing);
        assert_eq!(load("known-replica other 127.0.0.1 6380"), missing);
        assert_eq!(load("down-after-milliseconds m 5000"), "");
    }
}
