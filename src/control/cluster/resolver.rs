//! Looks up the host names of other nodes again and again, on worker threads, because a name server can take many seconds.
//!
//! Each name has at most one lookup at a time. So a slow name occupies one thread, and the queue is no longer than the list of names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::ToSocketAddrs;
use std::time::Duration;

use super::Bus;
use slotwise_cluster::address::IpText;
use slotwise_foundation::base::pool::{Fallback, Pending, Pool};

/// The most lookups that run at once. Further ones wait for their turn.
const THREADS_MAX: usize = 32;
/// How often a cluster node looks up the name of a silent peer.
const SEARCH_INTERVAL_MS: i64 = 500;
/// With many silent peers, the interval is this long for each of them, which limits a node to 100 lookups per second.
const SEARCH_MS_PER_NAME: i64 = 10;

/// The latest lookup of a name.
struct Lookup {
    running: Option<Pending<Vec<IpText>>>,
    started_ms: i64,
}

/// See the module documentation.
pub(super) struct Resolver {
    workers: Pool,
    lookups: BTreeMap<String, Lookup>,
}

/// The addresses of a host, or none if the lookup fails. It blocks unless `host` is an IP address.
pub(super) fn resolve(host: &str) -> Vec<IpText> {
    let addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    let ips = addresses.filter_map(|address| IpText::new(&address.ip().to_string()));
    ips.collect()
}

impl Resolver {
    pub fn new() -> Self {
        let idle_max = Duration::from_secs(1);
        Resolver {
            workers: Pool::new("resolver", THREADS_MAX, idle_max, Fallback::Reserve),
            lookups: BTreeMap::new(),
        }
    }

    /// Returns the addresses that have been found for `hosts` since the last call, and starts the lookups that are due.
    /// A failed lookup returns nothing, so the caller keeps the earlier addresses, which are the best guess.
    pub fn poll(
        &mut self,
        hosts: BTreeSet<String>,
        interval_ms: i64,
        now_ms: i64,
    ) -> Vec<(String, Vec<IpText>)> {
        let mut found = Vec::new();
        self.lookups.retain(|host, lookup| {
            let is_wanted = hosts.contains(host);
            if let Some(ips) = lookup.running.as_ref().and_then(Pending::take) {
                lookup.running = None;
                if is_wanted && !ips.is_empty() {
                    found.push((host.clone(), ips));
                }
            }
            is_wanted || lookup.running.is_some()
        });
        for host in hosts {
            let is_due = self.lookups.get(&host).is_none_or(|lookup| {
                lookup.running.is_none() && now_ms - lookup.started_ms >= interval_ms
            });
            if is_due {
                let name = host.clone();
                let lookup = Lookup {
                    running: Some(self.workers.compute(move || resolve(&name))),
                    started_ms: now_ms,
                };
                self.lookups.insert(host, lookup);
            }
        }
        found
    }
}

impl Bus {
    /// Looks up the silent peers of a cluster node. Called ten times a second.
    pub(super) fn search_silent_peers(&mut self, now_ms: i64) {
        if self.standalone.is_some() {
            return; // a group resolves the names of its list instead
        }
        let hosts = self.cluster.silent_hosts(now_ms);
        let interval_ms = SEARCH_INTERVAL_MS.max(hosts.len() as i64 * SEARCH_MS_PER_NAME);
        for (host, ips) in self.resolver.poll(hosts, interval_ms, now_ms) {
            self.cluster.probe_host(now_ms, &host, &ips);
        }
    }
}
