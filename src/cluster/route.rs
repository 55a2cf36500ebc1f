//! Where a request goes: served here, or sent elsewhere with an error (specification, 7.3).
//!
//! A request whose one slot passes [`SlotMap::serves`] never comes here. The others are decided in two steps, because
//! the shard may have to check in between which keys exist: [`place`] walks the keys and says whether that is needed,
//! [`decide`] gives the answer. For EXEC the walk is over the keys of all queued commands.

use super::address::Transport;
use super::slot_map::{MapNode, SlotMap};
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::ErrorReply;

/// What routing depends on, from the command's declaration and the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// It may write; for EXEC, any of the queued commands may.
    pub is_write: bool,
    /// SSUBSCRIBE, SUNSUBSCRIBE or SPUBLISH: its keys are channels.
    pub is_pubsubshard: bool,
    /// MIGRATE.
    pub is_migrate: bool,
    /// RESTORE-ASKING, which MIGRATE sends.
    pub is_restore: bool,
    /// It may write to the other ends of its keys' compaction rules.
    pub follows_rules: bool,
    /// The connection has just sent ASKING, or the command implies it (RESTORE-ASKING).
    pub is_asking: bool,
    /// The connection has sent READONLY.
    pub is_readonly: bool,
    /// How the client is connected.
    pub transport: Transport,
}

/// Where the keys of a request are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    /// The slot of all of them.
    pub slot: Slot,
    /// There are different keys among them.
    pub is_multiple: bool,
    /// Whether the slot is being moved.
    motion: Motion,
}

/// Which way keys of a slot go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Motion {
    Still,
    Migrating,
    Importing,
}

/// How many of a request's keys are in the database, counted without touching or expiring them. A key that is named twice
/// counts twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Presence {
    /// Keys that are there.
    pub present: usize,
    /// Keys that are not.
    pub missing: usize,
    /// The request needs a compaction rule whose other end is on the other node.
    pub has_split_rule: bool,
}

impl Placed {
    /// Whether [`decide`] must be told which keys exist.
    pub fn needs_presence(&self, request: &Request) -> bool {
        self.motion != Motion::Still && !request.is_pubsubshard
    }
}

/// Finds the slot of all keys. `None` if there are no keys: such a request is served here whatever the state of the cluster.
pub fn place<'a>(
    map: &SlotMap,
    keys: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Option<Placed>, ErrorReply> {
    let mut placed: Option<(Placed, &[u8])> = None;
    for key in keys {
        let slot = key_slot(key);
        match &mut placed {
            None => {
                map.owner_at(slot).ok_or(ErrorReply::SLOT_NOT_SERVED)?;
                let motion = match map.open(slot) {
                    Some(_) if map.is_migrating(slot) => Motion::Migrating,
                    Some(open) if open.importing_from.is_some() => Motion::Importing,
                    _ => Motion::Still,
                };
                let is_multiple = false;
                placed = Some((
                    Placed {
                        slot,
                        is_multiple,
                        motion,
                    },
                    key,
                ));
            }
            Some((placed, _)) if placed.slot != slot => return Err(ErrorReply::CROSS_SLOT),
            Some((placed, first)) => placed.is_multiple |= *first != key,
        }
    }
    Ok(placed.map(|(placed, _)| placed))
}

/// `Ok` if the request is served here; the error sends the client elsewhere or says why not. `presence` is used only if
/// [`Placed::needs_presence`].
pub fn decide(
    map: &SlotMap,
    placed: &Placed,
    request: &Request,
    presence: Presence,
) -> Result<(), ErrorReply> {
    let (facts, slot) = (map.facts(), placed.slot);
    if let Some(error) = map.outage(slot) {
        return Err(error.clone());
    }
    if facts.is_down {
        if request.is_pubsubshard {
            if !facts.pubsubshard_when_down {
                return Err(ErrorReply::CLUSTER_DOWN);
            }
        } else if !facts.reads_when_down {
            return Err(facts
                .down_reason
                .clone()
                .unwrap_or(ErrorReply::CLUSTER_DOWN));
        } else if request.is_write {
            return Err(ErrorReply::CLUSTER_DOWN_READ_ONLY);
        }
    }
    // MIGRATE must be able to move the keys of a slot that is being moved, whoever owns it.
    if placed.motion != Motion::Still && request.is_migrate {
        return Ok(());
    }
    if map.is_split(slot) && !request.is_restore && !request.is_pubsubshard {
        return Err(ErrorReply::SLOT_IS_SPLIT);
    }
    let presence = match placed.needs_presence(request) {
        true => presence,
        false => Presence::default(),
    };
    match placed.motion {
        Motion::Migrating if presence.missing > 0 => {
            let target = map.open(slot).and_then(|open| open.migrating_to);
            let target = target.and_then(|at| map.node(at));
            return match target {
                Some(target) if presence.present == 0 => {
                    Err(redirect("ASK", map, slot, target, request))
                }
                _ => Err(ErrorReply::TRY_AGAIN),
            };
        }
        Motion::Migrating if presence.has_split_rule => return Err(ErrorReply::TRY_AGAIN),
        Motion::Importing if request.is_asking => {
            return match placed.is_multiple && presence.missing > 0 || presence.has_split_rule {
                true => Err(ErrorReply::TRY_AGAIN),
                false => Ok(()),
            };
        }
        _ => {}
    }
    let Some(owner) = map.owner_at(slot) else {
        return Err(ErrorReply::SLOT_NOT_SERVED);
    };
    let reads_here = (request.is_readonly || request.is_pubsubshard) && !request.is_write;
    if owner == facts.myself || reads_here && facts.is_replica && facts.primary == Some(owner) {
        return Ok(());
    }
    let owner = map.node(owner).expect("an owner is among the nodes");
    Err(redirect("MOVED", map, slot, owner, request))
}

/// Like [`decide`], for a request that names no key of the slot. A migration of the slot is not considered.
pub fn decide_slot(map: &SlotMap, slot: Slot, request: &Request) -> Result<(), ErrorReply> {
    let placed = Placed {
        slot,
        is_multiple: true,
        motion: Motion::Still,
    };
    decide(map, &placed, request, Presence::default())
}

/// The error for a client that is blocked on keys of `slot`, if it has to stop waiting (7.7): the slot has gone, or the
/// cluster is down. `request` is that of the command that blocks.
pub fn unblock(map: &SlotMap, slot: Slot, request: &Request) -> Option<ErrorReply> {
    let facts = map.facts();
    if let Some(error) = map.outage(slot) {
        return Some(error.clone());
    }
    if facts.is_down {
        return Some(ErrorReply::CLUSTER_DOWN);
    }
    let imports = map
        .open(slot)
        .is_some_and(|open| open.importing_from.is_some());
    let Some(owner) = map.owner_at(slot) else {
        return (!imports).then_some(ErrorReply::SLOT_NOT_SERVED);
    };
    let reads_here = request.is_readonly
        && !request.is_write
        && facts.is_replica
        && facts.primary == Some(owner);
    if owner == facts.myself || imports || reads_here {
        return None;
    }
    let owner = map.node(owner).expect("an owner is among the nodes");
    Some(redirect("MOVED", map, slot, owner, request))
}

fn redirect(
    word: &'static str,
    map: &SlotMap,
    slot: Slot,
    to: &MapNode,
    request: &Request,
) -> ErrorReply {
    let (host, port) = to.endpoint(map.facts().endpoint, request.transport);
    ErrorReply::redirect(word, slot, &host, port)
}

#[cfg(test)]
mod tests {
    use super::super::address::{Address, ClientAddress, IpText};
    use super::super::node_id::NodeId;
    use super::super::slot_map::{Endpoint, MapFacts, OpenSlot};
    use super::*;

    const FOO: Slot = 12182;

    fn node(name: u8, port: u16) -> MapNode {
        MapNode {
            id: NodeId([name; 40]),
            address: Address {
                ip: IpText::new("10.0.0.1").unwrap(),
                port,
                tls_port: port + 1,
                bus_port: 0,
            },
            client_address: ClientAddress::default(),
            hostname: if name == b'b' { "b.example" } else { "" }.into(),
        }
    }

    /// This node is the first; `foo` is owned by the node at `owner`.
    fn map(owner: u16, change: impl FnOnce(&mut MapFacts)) -> SlotMap {
        let mut facts = MapFacts {
            nodes: vec![node(b'a', 7000), node(b'b', 7001), node(b'c', 7002)],
            pubsubshard_when_down: true,
            ..MapFacts::default()
        };
        change(&mut facts);
        SlotMap::new(facts, |slot| (slot == FOO).then_some(owner))
    }

    fn open(migrating_to: Option<u16>, importing_from: Option<u16>) -> Vec<OpenSlot> {
        vec![OpenSlot {
            slot: FOO,
            migrating_to,
            importing_from,
        }]
    }

    fn answer(map: &SlotMap, keys: &[&str], request: Request, presence: (usize, usize)) -> String {
        let placed = match place(map, keys.iter().map(|key| key.as_bytes())) {
            Ok(Some(placed)) => placed,
            Ok(None) => return "no keys".to_owned(),
            Err(error) => return String::from_utf8(error.as_bytes().to_vec()).unwrap(),
        };
        let presence = Presence {
            present: presence.0,
            missing: presence.1,
            has_split_rule: false,
        };
        match decide(map, &placed, &request, presence) {
            Ok(()) => "served".to_owned(),
            Err(error) => String::from_utf8(error.as_bytes().to_vec()).unwrap(),
        }
    }

    const WRITE: Request = Request {
        is_write: true,
        is_pubsubshard: false,
        is_migrate: false,
        is_restore: false,
        follows_rules: false,
        is_asking: false,
        is_readonly: false,
        transport: Transport {
            tls: false,
            ipv6: false,
        },
    };
    const READ: Request = Request {
        is_write: false,
        ..WRITE
    };
    const ASKING: Request = Request {
        is_asking: true,
        ..WRITE
    };
    const CHANNEL: Request = Request {
        is_pubsubshard: true,
        ..READ
    };
    const READONLY: Request = Request {
        is_readonly: true,
        ..READ
    };

    #[test]
    fn keys_of_another_node_are_moved_to_it() {
        let map = map(1, |_| {});
        assert_eq!(
            answer(&map, &["foo"], READ, (0, 0)),
            "MOVED 12182 10.0.0.1:7001"
        );
        let tls = Request {
            transport: Transport {
                tls: true,
                ipv6: false,
            },
            ..READ
        };
        assert_eq!(
            answer(&map, &["foo"], tls, (0, 0)),
            "MOVED 12182 10.0.0.1:7002"
        );
        assert_eq!(answer(&map, &[], READ, (0, 0)), "no keys");
    }

    #[test]
    fn the_endpoint_is_of_the_kind_that_is_preferred() {
        let hostname = |facts: &mut MapFacts| facts.endpoint = Endpoint::Hostname;
        let b = answer(&map(1, hostname), &["foo"], READ, (0, 0));
        assert_eq!(b, "MOVED 12182 b.example:7001");
        let c = answer(&map(2, hostname), &["foo"], READ, (0, 0));
        assert_eq!(c, "MOVED 12182 ?:7002");
        let unknown = map(1, |facts| facts.endpoint = Endpoint::Unknown);
        assert_eq!(
            answer(&unknown, &["foo"], READ, (0, 0)),
            "MOVED 12182 :7001"
        );
    }

    #[test]
    fn a_slot_of_nobody_comes_before_keys_that_are_apart() {
        let map = map(0, |_| {});
        let (unserved, crossed) = (
            "CLUSTERDOWN Hash slot not served",
            "CROSSSLOT Keys in request don't hash to the same slot",
        );
        assert_eq!(answer(&map, &["bar", "foo"], READ, (0, 0)), unserved);
        assert_eq!(answer(&map, &["foo", "bar"], READ, (0, 0)), crossed);
        assert_eq!(answer(&map, &["foo", "x{foo}"], READ, (0, 0)), "served");
    }

    #[test]
    fn a_slot_that_goes_away_asks_for_what_is_gone() {
        let map = map(0, |facts| facts.open = open(Some(1), None));
        let again = "TRYAGAIN Multiple keys request during rehashing of slot";
        let ask = "ASK 12182 10.0.0.1:7001";
        assert_eq!(answer(&map, &["foo"], WRITE, (1, 0)), "served");
        assert_eq!(answer(&map, &["foo"], WRITE, (0, 1)), ask);
        assert_eq!(answer(&map, &["foo", "{foo}"], READ, (0, 2)), ask);
        assert_eq!(answer(&map, &["foo", "{foo}"], READ, (1, 1)), again);
        let migrate = Request {
            is_migrate: true,
            ..WRITE
        };
        assert_eq!(answer(&map, &["foo"], migrate, (0, 1)), "served");
        assert_eq!(answer(&map, &["foo"], CHANNEL, (0, 1)), "served");
    }

    #[test]
    fn a_slot_that_comes_serves_those_who_were_sent() {
        let map = map(1, |facts| facts.open = open(None, Some(1)));
        let moved = "MOVED 12182 10.0.0.1:7001";
        assert_eq!(answer(&map, &["foo"], WRITE, (1, 0)), moved);
        assert_eq!(answer(&map, &["foo"], ASKING, (0, 1)), "served");
        assert_eq!(answer(&map, &["foo", "foo"], ASKING, (0, 2)), "served");
        let again = "TRYAGAIN Multiple keys request during rehashing of slot";
        assert_eq!(answer(&map, &["foo", "{foo}"], ASKING, (1, 1)), again);
        assert_eq!(answer(&map, &["foo", "{foo}"], ASKING, (2, 0)), "served");
        assert_eq!(answer(&map, &["foo"], CHANNEL, (0, 0)), moved);
    }

    #[test]
    fn a_cluster_that_is_down_serves_what_it_is_told_to() {
        let down = "CLUSTERDOWN The cluster is down";
        let strict = map(0, |facts| facts.is_down = true);
        assert_eq!(answer(&strict, &["foo"], READ, (0, 0)), down);
        assert_eq!(answer(&strict, &["foo"], CHANNEL, (0, 0)), "served");
        let reads = map(0, |facts| {
            (facts.is_down, facts.reads_when_down) = (true, true);
            facts.pubsubshard_when_down = false;
        });
        assert_eq!(answer(&reads, &["foo"], READ, (0, 0)), "served");
        let write = answer(&reads, &["foo"], WRITE, (0, 0));
        assert_eq!(
            write,
            "CLUSTERDOWN The cluster is down and only accepts read commands"
        );
        assert_eq!(answer(&reads, &["foo"], CHANNEL, (0, 0)), down);
    }

    #[test]
    fn a_replica_serves_reads_to_those_who_said_readonly() {
        let map = map(1, |facts| {
            (facts.is_replica, facts.primary) = (true, Some(1));
        });
        let moved = "MOVED 12182 10.0.0.1:7001";
        assert_eq!(answer(&map, &["foo"], READ, (0, 0)), moved);
        assert_eq!(answer(&map, &["foo"], READONLY, (0, 0)), "served");
        let write = Request {
            is_readonly: true,
            ..WRITE
        };
        assert_eq!(answer(&map, &["foo"], write, (0, 0)), moved);
        assert_eq!(answer(&map, &["foo"], CHANNEL, (0, 0)), "served");
    }

    #[test]
    fn a_blocked_client_is_sent_away_when_its_slot_has_gone() {
        assert_eq!(unblock(&map(0, |_| {}), FOO, &WRITE), None);
        let gone = unblock(&map(1, |_| {}), FOO, &WRITE).unwrap();
        assert_eq!(gone.as_bytes(), b"MOVED 12182 10.0.0.1:7001");
        let importing = map(1, |facts| facts.open = open(None, Some(1)));
        assert_eq!(unblock(&importing, FOO, &WRITE), None);
        assert_eq!(
            unblock(&map(0, |_| {}), 1, &WRITE),
            Some(ErrorReply::SLOT_NOT_SERVED)
        );
        let down = map(0, |facts| {
            (facts.is_down, facts.reads_when_down) = (true, true);
        });
        assert_eq!(unblock(&down, FOO, &READ), Some(ErrorReply::CLUSTER_DOWN));
        let replica = map(1, |facts| {
            (facts.is_replica, facts.primary) = (true, Some(1));
        });
        assert_eq!(unblock(&replica, FOO, &READONLY), None);
        assert!(unblock(&replica, FOO, &READ).is_some());
    }
}
