//! What a server's INFO reports, and the consequences: replicas are found, a promotion is noticed, and servers that
//! follow the wrong primary are corrected.

use super::address::Address;
use super::instance::{Kind, Reconfigured};
use super::link::{Place, Who};
use super::own::{Action, Level};
use super::primary::{Primary, Step};
use super::state::Sentinel;

/// The fields of INFO that are used here.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Info {
    runid: Option<String>,
    pub is_replica: bool,
    /// A FAILOVER command is in progress.
    pub is_failing_over: bool,
    /// Host and port of each replica.
    pub replicas: Vec<(String, u16)>,
    link_down_ms: i64,
    primary_host: Option<String>,
    primary_port: Option<u16>,
    link_is_up: Option<bool>,
    priority: Option<i64>,
    offset: Option<u64>,
    is_announced: Option<bool>,
}

impl Info {
    pub fn read(text: &str) -> Info {
        let mut info = Info::default();
        for line in text.split("\r\n") {
            let Some((name, value)) = line.split_once(':') else {
                continue;
            };
            match name {
                "run_id" if value.len() >= 40 => info.runid = value.get(..40).map(str::to_owned),
                "role" => info.is_replica = value == "slave",
                "master_link_down_since_seconds" => {
                    info.link_down_ms = value.parse::<i64>().unwrap_or(0).saturating_mul(1000);
                }
                "master_failover_state" => info.is_failing_over = value != "no-failover",
                "master_host" => info.primary_host = Some(value.to_owned()),
                "master_port" => info.primary_port = value.parse().ok(),
                "master_link_status" => info.link_is_up = Some(value.eq_ignore_ascii_case("up")),
                "slave_priority" => info.priority = value.parse().ok(),
                "slave_repl_offset" => info.offset = value.parse().ok(),
                "replica_announced" => info.is_announced = Some(value != "0"),
                _ => {
                    let number = name.strip_prefix("slave");
                    if number
                        .is_some_and(|number| number.starts_with(|it: char| it.is_ascii_digit()))
                    {
                        info.replicas.extend(replica_of(value));
                    }
                }
            }
        }
        info
    }
}

/// `ip=127.0.0.1,port=6380,state=...`, or `127.0.0.1,6380,online` of servers before 2.8.
fn replica_of(value: &str) -> Option<(String, u16)> {
    let field = |name: &str| value.split(',').find_map(|part| part.strip_prefix(name));
    let mut parts = value.split(',');
    let (host, port) = match field("ip=") {
        Some(host) => (host, field("port=")?),
        None => (parts.next()?, parts.next()?),
    };
    // Redis and Valkey list a running backup with port 0.
    Some((
        host.to_owned(),
        port.parse().ok().filter(|port| *port != 0)?,
    ))
}

impl Sentinel {
    /// INFO of a server has come.
    pub(super) fn on_info(&mut self, who: &Who, text: Vec<u8>, now: i64) {
        let info = Info::read(&String::from_utf8_lossy(&text));
        let role = if info.is_replica {
            Kind::Replica
        } else {
            Kind::Primary
        };
        let Some((_, it)) = self.find(who) else {
            return;
        };
        (it.info, it.info_at) = (Some(text), now);
        it.is_failing_over = info.is_failing_over;
        let rebooted = info.runid.is_some() && it.runid.is_some() && info.runid != it.runid;
        if info.runid.is_some() {
            it.runid = info.runid.clone();
        }
        let role_changed = it.role != role;
        if role_changed {
            (it.role, it.role_since) = (role, now);
        }
        if rebooted {
            self.say_of(who, Level::Notice, "+reboot", "");
        }
        match &who.place {
            Place::Primary => {
                if let Some(primary) = self.primaries.get_mut(&who.primary)
                    && rebooted
                    && primary.reboot_down_after_ms != 0
                {
                    primary.rebooted_at = Some(now);
                }
                self.meet_replicas(&who.primary, &info, now);
            }
            Place::Replica(key) => self.note_replica(&who.primary, key, &info, role_changed, now),
            Place::Sentinel(_) => return,
        }
        if role_changed {
            let expected = match who.place {
                Place::Primary => Kind::Primary,
                _ => Kind::Replica,
            };
            let name = if role == expected {
                "+role-change"
            } else {
                "-role-change"
            };
            let text = format!("new reported role is {}", role.word());
            self.say_of(who, Level::Verbose, name, &text);
        }
        if self.own.tilt_since.is_some() {
            return;
        }
        if let Place::Replica(key) = &who.place {
            match role {
                Kind::Primary => self.replica_is_primary(&who.primary, key, now),
                _ => self.replica_follows(&who.primary, key, now),
            }
            let primary = self.primaries.get(&who.primary);
            if primary.is_some_and(|primary| primary.failover.step == Step::SelectReplica) {
                self.fail_over(&who.primary, now); // it may have waited for this INFO
            }
        }
    }

    fn say_of(&mut self, who: &Who, level: Level, name: &'static str, text: &str) {
        let primary = &self.primaries[&who.primary];
        let it = super::watch::instance(primary, &who.place);
        self.own.event(level, name, primary, it, text);
    }

    /// Adds the replicas whose names have been resolved since their primary listed them.
    pub(super) fn meet_pending_replicas(&mut self, now: i64) {
        for name in std::mem::take(&mut self.pending_replicas) {
            if let Some(text) = self.primaries.get(&name).and_then(|it| it.it.info.as_ref()) {
                let info = Info::read(&String::from_utf8_lossy(text));
                self.meet_replicas(&name, &info, now);
            }
        }
    }

    fn meet_replicas(&mut self, name: &str, info: &Info, now: i64) {
        for (host, port) in &info.replicas {
            if self.is_resolving(host) {
                self.pending_replicas.insert(name.to_owned());
            }
            let names = self.own.resolve_hostnames;
            let outside = self.outside.as_mut();
            let Some(address) = Address::resolve(host, *port, names, outside) else {
                continue;
            };
            let key = address.key(self.own.announce_hostnames);
            if self.add_replica(name, address, now) {
                let primary = &self.primaries[name];
                let it = &primary.replicas[&key].it;
                self.own.event(Level::Notice, "+slave", primary, it, "");
                self.own.save();
            }
        }
    }

    fn note_replica(&mut self, name: &str, key: &str, info: &Info, role_changed: bool, now: i64) {
        let primary = self.primaries.get_mut(name);
        let Some(replica) = primary.and_then(|primary| primary.replicas.get_mut(key)) else {
            return;
        };
        replica.link_down_ms = info.link_down_ms;
        if !info.is_replica {
            return;
        }
        let follows_another = |before: &Option<String>, host: &Option<String>| match (before, host)
        {
            (Some(before), Some(host)) => !before.eq_ignore_ascii_case(host),
            (None, Some(_)) => true,
            _ => false,
        };
        let port = info.primary_port.unwrap_or(replica.primary_port);
        if follows_another(&replica.primary_host, &info.primary_host)
            || port != replica.primary_port
            || role_changed
        {
            replica.follows_since = now;
        }
        if info.primary_host.is_some() {
            replica.primary_host = info.primary_host.clone();
        }
        replica.primary_port = port;
        replica.link_is_up = info.link_is_up.unwrap_or(replica.link_is_up);
        replica.priority = info.priority.unwrap_or(replica.priority);
        replica.offset = info.offset.unwrap_or(replica.offset);
        replica.is_announced = info.is_announced.unwrap_or(replica.is_announced);
    }

    /// A replica reports that it is a primary: the promotion has worked, or it must become a replica again.
    fn replica_is_primary(&mut self, name: &str, key: &str, now: i64) {
        let primary = self
            .primaries
            .get_mut(name)
            .expect("its replica has just been found");
        let is_promoted = primary.replicas[key].is_promoted;
        if is_promoted
            && !primary.replicas[key].needs_role
            && primary.failover.step == Step::WaitPromotion
        {
            // From here on the other Sentinels take this configuration over, since there is no newer one in this epoch.
            primary.config_epoch = primary.failover.epoch;
            primary.failover.step = Step::Reconfigure;
            primary.failover.step_since = now;
            self.own.save();
            let primary = &self.primaries[name];
            let it = &primary.replicas[key].it;
            self.own
                .event(Level::Warning, "+promoted-slave", primary, it, "");
            if self.own.crash_after_promotion {
                self.crash();
                return;
            }
            let state = "+failover-state-reconf-slaves";
            self.own.event_of(Level::Warning, state, primary, "");
            let from = self.own.place_of(&primary.it.address);
            let to = self.own.place_of(&it.address);
            self.own.reconfigure_clients(primary, true, &from, &to);
            self.say_hello_soon(name);
            self.poll_handover(name, now);
            self.fail_over(name, now); // the other replicas need not wait for the next tick
            return;
        }
        let replica = &primary.replicas[key];
        // The Sentinel that has promoted it may still publish that.
        let wait = self.own.periods.publish.saturating_mul(4);
        if !is_promoted
            && looks_sane(primary, self.own.periods.info, now)
            && no_trouble_for(replica.it.down_since, wait, now)
            && now - replica.it.role_since > wait
        {
            let to = primary.it.address.clone();
            if self.follow(name, key, Some(&to)) {
                self.say_of_replica(name, key, "+convert-to-slave");
            }
        }
    }

    /// A replica reports the primary that it follows. If it is the wrong one, that is corrected.
    fn replica_follows(&mut self, name: &str, key: &str, now: i64) {
        let primary = &self.primaries[name];
        let replica = &primary.replicas[key];
        let host = replica.primary_host.clone().unwrap_or_default();
        let port = replica.primary_port;
        let to = primary.it.address.clone();
        let follows_primary = self.is_at(&to, &host, port);
        let primary = &self.primaries[name];
        let replica = &primary.replicas[key];
        let follows_ms = now - replica.follows_since;
        let is_due = if follows_primary {
            // An interrupted handover leaves the old primary with an unsaved role, or paused.
            let is_stuck = replica.it.is_failing_over
                && follows_ms > self.own.periods.publish.saturating_mul(4);
            !primary.fails_over() && (replica.needs_role || is_stuck)
        } else {
            let wait = primary.failover_timeout_ms;
            no_trouble_for(replica.it.down_since, wait, now) && follows_ms > wait
        };
        if is_due
            && looks_sane(primary, self.own.periods.info, now)
            && self.follow(name, key, Some(&to))
        {
            self.say_of_replica(name, key, "+fix-slave-config");
        }
        let promoted = self.primaries[name].promoted();
        let Some(to) = promoted.map(|replica| replica.it.address.clone()) else {
            return;
        };
        let follows_promoted = self.is_at(&to, &host, port);
        let replica = self.replica(name, key);
        let is_sent = matches!(replica.reconfigured, Reconfigured::Sent(_));
        if is_sent && follows_promoted {
            replica.reconfigured = Reconfigured::InProgress;
            self.say_of_replica(name, key, "+slave-reconf-inprog");
        }
        let replica = self.replica(name, key);
        if replica.reconfigured == Reconfigured::InProgress && replica.link_is_up {
            replica.reconfigured = Reconfigured::Done;
            self.say_of_replica(name, key, "+slave-reconf-done");
            self.fail_over(name, now);
        }
    }

    pub(super) fn replica(&mut self, name: &str, key: &str) -> &mut super::instance::Replica {
        let primary = self.primaries.get_mut(name);
        let replica = primary.and_then(|primary| primary.replicas.get_mut(key));
        replica.expect("the caller has just found it")
    }

    pub(super) fn say_of_replica(&mut self, name: &str, key: &str, event: &'static str) {
        let primary = &self.primaries[name];
        let it = &primary.replicas[key].it;
        self.own.event(Level::Notice, event, primary, it, "");
    }

    /// Whether a server that was given as `host` and `port` is the one at `address`.
    pub(super) fn is_at(&mut self, address: &Address, host: &str, port: u16) -> bool {
        let names = self.own.resolve_hostnames;
        let outside = self.outside.as_mut();
        match Address::resolve(host, port, names, outside) {
            Some(given) => given.port == address.port && given.ip == address.ip,
            None => port == address.port && address.host.eq_ignore_ascii_case(host),
        }
    }

    pub(super) fn crash(&mut self) {
        let text = "Sentinel CRASH because of SENTINEL simulate-failure".to_owned();
        self.own.log(Level::Warning, text);
        self.own.act(Action::Exit(99));
    }
}

/// Whether the primary is in a good state, so that others can be told to follow it.
fn looks_sane(primary: &Primary, info_ms: i64, now: i64) -> bool {
    primary.it.role == Kind::Primary
        && !primary.it.is_down
        && !primary.is_agreed_down
        && now - primary.it.info_at < info_ms.saturating_mul(2)
}

fn no_trouble_for(down_since: i64, wait: i64, now: i64) -> bool {
    down_since == 0 || now - down_since > wait
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_says_who_a_server_is_and_whom_it_knows() {
        let runid = "0123456789".repeat(4);
        let primary = format!(
            "# Server\r\nrun_id:{runid}\r\n# Replication\r\nrole:master\r\nconnected_slaves:2\r\n\
             slave0:ip=10.0.0.2,port=6380,state=online,offset=5,lag=0\r\nslave1:10.0.0.3,6381,online\r\n"
        );
        let info = Info::read(&primary);
        assert_eq!(info.runid, Some(runid));
        assert!(!info.is_replica);
        let replicas = [("10.0.0.2".to_owned(), 6380), ("10.0.0.3".to_owned(), 6381)];
        assert_eq!(info.replicas, replicas);

        let replica = "role:slave\r\nmaster_host:10.0.0.1\r\nmaster_port:6379\r\nmaster_link_status:down\r\n\
                       master_link_down_since_seconds:3\r\nslave_repl_offset:77\r\nslave_priority:9\r\n";
        let info = Info::read(replica);
        assert!(info.is_replica);
        assert_eq!((info.link_down_ms, info.offset), (3000, Some(77)));
        assert_eq!((info.priority, info.link_is_up), (Some(9), Some(false)));
    }
}
