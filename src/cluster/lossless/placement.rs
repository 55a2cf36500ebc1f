//! Which nodes are keepers: an odd number, spread so that the loss of one failure domain leaves a majority wherever that is possible.

use core::net::IpAddr;

use crate::NodeId;
use crate::address::IpText;
use slotwise_foundation::base::crc64::crc64;

const KEEPERS_MAX: usize = 5;

/// A kind of failure domain.
#[derive(Clone, Copy, Debug)]
pub enum Domain {
    /// `availability-zone`. The nodes without one share a zone.
    Zone,
    Host,
    /// An IPv4 /24 or IPv6 /64 network. It is only a guess at racks and zones.
    Subnet,
}

/// The most important first.
const DOMAINS: [Domain; 3] = [Domain::Zone, Domain::Host, Domain::Subnet];

/// The failure domains of a node, as hashes.
#[derive(Clone, Copy, Debug)]
pub struct Location([u64; DOMAINS.len()]);

impl Location {
    pub fn new(zone: Option<u64>, host: IpText) -> Self {
        let subnet = match host.as_str().parse().map(|ip: IpAddr| ip.to_canonical()) {
            Ok(IpAddr::V4(ip)) => crc64(&ip.octets()[..3]),
            Ok(IpAddr::V6(ip)) => crc64(&ip.octets()[..8]),
            Err(_) => 0,
        };
        Location([zone.unwrap_or(0), crc64(host.as_str().as_bytes()), subnet])
    }
}

impl Domain {
    /// How many of `nodes` fail together with `one`.
    fn count(self, nodes: &[Location], one: &Location) -> usize {
        let at = self as usize;
        nodes.iter().filter(|node| node.0[at] == one.0[at]).count()
    }

    /// How many of `nodes` remain after the worst loss of one domain.
    pub fn survivors(self, nodes: &[Location]) -> usize {
        let lost = nodes.iter().map(|node| self.count(nodes, node)).max();
        nodes.len() - lost.unwrap_or(0)
    }
}

/// A node that is or could be a keeper.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    pub node: NodeId,
    pub disk: u64,
    pub location: Location,
    pub is_keeper: bool,
    pub is_primary: bool,
    /// It stays a keeper only while no other node can replace it.
    pub has_failed: bool,
}

/// Chooses the keepers, and returns them with their `disk` numbers. Among equals, current keepers stay. Primaries come next, since
/// the cluster needs most of them anyway.
pub fn choose(mut candidates: Vec<Candidate>) -> Vec<(NodeId, u64)> {
    let (mut chosen, mut locations) = (Vec::new(), Vec::new());
    while chosen.len() < KEEPERS_MAX {
        let rank = |it: &Candidate| {
            let neighbors = DOMAINS.map(|domain| domain.count(&locations, &it.location));
            (
                it.has_failed,
                neighbors,
                !it.is_keeper,
                !it.is_primary,
                it.node,
            )
        };
        let Some(best) = (0..candidates.len()).min_by_key(|at| rank(&candidates[*at])) else {
            break;
        };
        let best = candidates.swap_remove(best);
        chosen.push((best.node, best.disk));
        locations.push(best.location);
    }
    if chosen.len().is_multiple_of(2) {
        chosen.pop();
    }
    // A guess from subnets is not worth two keepers.
    let survives = |count: usize| {
        [Domain::Zone, Domain::Host].map(|domain| 2 * domain.survivors(&locations[..count]) > count)
    };
    if chosen.len() == KEEPERS_MAX && survives(3) > survives(KEEPERS_MAX) {
        chosen.truncate(3);
    }
    chosen
}
