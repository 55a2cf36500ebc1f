//! What a Sentinel must ask the system: addresses of host names, and whether a script can be run.
//!
//! A slow name server must not keep a Sentinel from monitoring. Names are resolved on other threads, for as long as the resolver
//! takes, and known addresses stay in use meanwhile.

use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::unix::fs::PermissionsExt;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use slotwise_foundation::base::affinity::Helper;
use slotwise_sentinel::Surroundings;

/// How long the result of a lookup is used before its name is resolved again.
const FRESH: Duration = Duration::from_secs(1);
/// The most lookups at a time. Further names stay pending until they are asked for again.
const LOOKUPS_MAX: usize = 64;

struct Known {
    /// From the last lookup that found any.
    addresses: Vec<IpAddr>,
    /// The number of the last lookup.
    number: u64,
    /// When the last lookup ended.
    at: Instant,
}

/// The system, with the names it has been asked for.
#[derive(Default)]
struct Outside {
    names: HashMap<String, Known>,
    lookups: HashMap<String, JoinHandle<Known>>,
    /// How many lookups have begun.
    begun: u64,
}

/// The system as a Sentinel asks it. Blocks until `hosts` have been looked up, and leaves no thread behind, so the process may fork.
pub fn sentinel_surroundings(hosts: &[&str]) -> Box<dyn Surroundings> {
    let mut outside = Outside::default();
    for some in hosts.chunks(LOOKUPS_MAX) {
        some.iter().for_each(|host| outside.look_up(host));
        outside.collect(|_| true);
    }
    Box::new(outside)
}

impl Outside {
    fn is_fresh(&self, host: &str) -> bool {
        self.names
            .get(host)
            .is_some_and(|it| it.at.elapsed() <= FRESH)
    }

    /// Starts a lookup, unless one is running for this name or there are too many.
    fn look_up(&mut self, host: &str) {
        if self.lookups.contains_key(host) || self.lookups.len() == LOOKUPS_MAX {
            return;
        }
        self.begun += 1;
        let (name, number) = (host.to_owned(), self.begun);
        let ended = move |addresses| Known {
            addresses,
            number,
            at: Instant::now(),
        };
        let begun = Helper::named("names").spawn(move || {
            let found = (name.as_str(), 0).to_socket_addrs().into_iter().flatten();
            ended(found.map(|address| address.ip()).collect())
        });
        match begun {
            Ok(thread) => _ = self.lookups.insert(host.to_owned(), thread),
            Err(_) => self.remember(host.to_owned(), ended(Vec::new())),
        }
    }

    /// Waits for the chosen lookups, and stores their results.
    fn collect(&mut self, is_chosen: fn(&JoinHandle<Known>) -> bool) {
        let chosen: Vec<_> = self.lookups.extract_if(|_, it| is_chosen(it)).collect();
        for (host, thread) in chosen {
            self.remember(host, thread.join().expect("a panic ends the process"));
        }
    }

    fn remember(&mut self, host: String, mut result: Known) {
        if result.addresses.is_empty()
            && let Some(old) = self.names.remove(&host)
        {
            result.addresses = old.addresses;
        }
        self.names.insert(host, result);
    }
}

impl Surroundings for Outside {
    fn known(&self, host: &str) -> Option<IpAddr> {
        self.names.get(host)?.addresses.first().copied()
    }

    fn refresh(&mut self, host: &str) -> bool {
        self.collect(JoinHandle::is_finished);
        if !self.is_fresh(host) {
            self.look_up(host);
        }
        self.is_fresh(host)
    }

    fn mark(&self) -> u64 {
        self.begun
    }

    fn renew(&mut self, host: &str, mark: u64) -> bool {
        self.collect(JoinHandle::is_finished);
        let is_renewed = self.names.get(host).is_some_and(|it| it.number > mark);
        if !is_renewed {
            self.look_up(host);
        }
        is_renewed
    }

    fn has_left(&self, host: &str, ip: IpAddr) -> bool {
        let known = self.names.get(host);
        known.is_some_and(|it| !it.addresses.is_empty() && !it.addresses.contains(&ip))
    }

    fn is_executable(&self, path: &str) -> bool {
        std::fs::metadata(path)
            .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    }
}
