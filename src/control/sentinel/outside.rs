//! What a Sentinel must ask the system: addresses of host names, and whether a script can be run.

use std::collections::HashMap;
use std::net::{IpAddr, ToSocketAddrs};
use std::os::unix::fs::PermissionsExt;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use crate::base::affinity::Helper;
use crate::sentinel::Surroundings;

/// How long an address is used before its name is resolved again.
const FRESH: Duration = Duration::from_secs(1);
/// How long the Sentinel waits for the address of a name that it does not know. A name server that does not answer must
/// not keep it from watching: known addresses stay in use, and a late answer is taken over when it comes.
const WAIT: Duration = Duration::from_millis(300);

struct Known {
    address: Option<IpAddr>,
    at: Instant,
    under_way: Option<Receiver<Option<IpAddr>>>,
}

/// The system, with the names it has been asked for.
#[derive(Default)]
struct Outside {
    names: HashMap<String, Known>,
}

/// The system as a Sentinel asks it.
pub fn sentinel_surroundings() -> Box<dyn Surroundings> {
    Box::new(Outside::default())
}

impl Surroundings for Outside {
    fn resolve(&mut self, host: &str) -> Option<IpAddr> {
        let is_new = !self.names.contains_key(host);
        let known = self.names.entry(host.to_owned()).or_insert(Known {
            address: None,
            at: Instant::now(),
            under_way: None,
        });
        if known.under_way.is_none() && (is_new || known.at.elapsed() > FRESH) {
            let (sender, receiver) = channel();
            let name = host.to_owned();
            let thread = Helper::named("names");
            let began = thread.spawn(move || {
                let mut found = (name.as_str(), 0).to_socket_addrs().into_iter().flatten();
                let _ = sender.send(found.next().map(|address| address.ip()));
            });
            known.under_way = began.is_ok().then_some(receiver);
        }
        let wait = if known.address.is_none() {
            WAIT
        } else {
            Duration::ZERO
        };
        if let Some(receiver) = &known.under_way
            && let Ok(found) = receiver.recv_timeout(wait)
        {
            known.address = found.or(known.address);
            (known.at, known.under_way) = (Instant::now(), None);
        }
        known.address
    }

    fn is_executable(&self, path: &str) -> bool {
        std::fs::metadata(path)
            .is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
    }
}
