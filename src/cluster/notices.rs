//! Maintenance notifications: derives SMIGRATED pushes from successive slot maps (docs/internals/design/cluster.md).
//!
//! A library acts once on each notice ID, whichever node it comes from, and two notices of one event would race. So all nodes announce a
//! failover under the same ID, and only its source announces a migration.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use super::address::Transport;
use super::slot_map::{MapNode, SlotMap};
use super::{NodeId, SlotSet};
use crate::base::slot::Slot;
use crate::resp::Reply;

/// Migrations are announced together, at most this often, because each notice makes a library reload the topology.
const MIGRATION_INTERVAL_MS: i64 = 1000;
/// A notice names at most this many ranges, about 12 KB. Clients learn of further ones from MOVED or CLUSTER SLOTS.
const RANGES_MAX: usize = 1024;
/// The most former primaries whose slots await a new owner.
const VACANCIES_MAX: usize = 16;
/// IDs are exact in a JavaScript number.
const ID_BITS: u32 = 52;

/// Slots that have gone from one node to another.
struct Move<'a> {
    from: &'a MapNode,
    to: &'a MapNode,
    slots: SlotSet,
}

/// One SMIGRATED push.
#[derive(Debug)]
pub struct Notice {
    /// The source no longer serves any of its clients' requests.
    pub is_failover: bool,
    /// The encoding for each kind of connection; empty if such a client cannot be told the addresses.
    encoded: [[Vec<u8>; 2]; 2],
}

impl Notice {
    fn new(map: &SlotMap, name: &[&[u8]], moves: &[Move<'_>], is_failover: bool) -> Self {
        let id = xxhash_rust::xxh3::xxh3_64(&name.concat()) >> (u64::BITS - ID_BITS);
        let both = [false, true];
        Notice {
            is_failover,
            encoded: both
                .map(|tls| both.map(|ipv6| encode(map, id, moves, Transport { tls, ipv6 }))),
        }
    }

    /// The push for a client.
    pub fn bytes(&self, transport: Transport) -> &[u8] {
        &self.encoded[usize::from(transport.tls)][usize::from(transport.ipv6)]
    }
}

fn encode(map: &SlotMap, id: u64, moves: &[Move<'_>], transport: Transport) -> Vec<u8> {
    let address = |node: &MapNode| {
        let (host, port) = node.endpoint(map.facts().endpoint, transport);
        (!matches!(host.as_str(), "" | "?") && port != 0).then(|| format!("{host}:{port}"))
    };
    let range = |&(first, last): &(Slot, Slot)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    let (mut rows, mut room) = (Vec::new(), RANGES_MAX);
    for it in moves {
        let ranges: Vec<_> = it.slots.ranges().iter().take(room).map(range).collect();
        if let (Some(from), Some(to), false) = (address(it.from), address(it.to), ranges.is_empty())
        {
            room -= ranges.len();
            rows.push([from, to, ranges.join(",")]);
        }
    }
    let mut bytes = Vec::new();
    if !rows.is_empty() {
        let mut reply = Reply::new(&mut bytes, true);
        reply.push(3);
        reply.bulk(b"SMIGRATED");
        reply.integer(id as i64);
        reply.array(rows.len());
        for row in rows {
            reply.array(row.len());
            row.iter().for_each(|it| reply.bulk(it.as_bytes()));
        }
    }
    bytes
}

/// The changes of owners that have not been announced.
#[derive(Default)]
pub struct Notices {
    /// Nodes that have lost all their slots, each with the last map in which it had them. A slot can be unassigned in between.
    vacancies: Vec<(NodeId, Arc<SlotMap>)>,
    /// The slots that this node has lost otherwise.
    lost: SlotSet,
    /// When they may be announced.
    due_ms: i64,
}

impl Notices {
    /// Returns the notices of failovers: a node without slots has taken those of one that has none left. `epoch_of` is a node's config epoch.
    pub fn on_map(
        &mut self,
        old: &Arc<SlotMap>,
        new: &SlotMap,
        epoch_of: impl Fn(NodeId) -> u64,
    ) -> Vec<Notice> {
        if old.own_digest() != new.own_digest() {
            let lost = old.own_slots().iter().chain(self.lost.iter());
            self.lost = lost.filter(|it| !new.own_slots().contains(*it)).collect();
        }
        let owners: HashSet<_> = new.owner_digests().map(|it| it.0).collect();
        let vacancies = old.owner_digests().map(|it| (it.0, old.clone()));
        self.vacancies
            .extend(vacancies.filter(|it| !owners.contains(&it.0)));
        let mut notices = Vec::new();
        self.vacancies.retain(|(id, before)| {
            let slots = before.slots_of(*id);
            let first = slots.iter().next().expect("it had slots in that map");
            let Some((from, to)) = before.owner(first).zip(new.owner(first)) else {
                return !owners.contains(id);
            };
            if !owners.contains(id) && before.owner_digests().all(|it| it.0 != to.id) {
                let is_taken = |slot: &Slot| new.owner(*slot).is_some_and(|it| it.id == to.id);
                let slots: SlotSet = slots.iter().filter(is_taken).collect();
                self.lost = self.lost.iter().filter(|it| !slots.contains(*it)).collect();
                let name = [&id.0[..], &to.id.0, &epoch_of(to.id).to_le_bytes()];
                notices.push(Notice::new(new, &name, &[Move { from, to, slots }], true));
            }
            false
        });
        self.vacancies
            .drain(..self.vacancies.len().saturating_sub(VACANCIES_MAX));
        notices
    }

    /// Whether [`Notices::take_migrations`] has work.
    pub fn is_due(&self, now_ms: i64) -> bool {
        now_ms >= self.due_ms && !self.lost.is_empty()
    }

    /// The notice of the slots that have left this node since the last one, with their owners in `map`.
    pub fn take_migrations(&mut self, map: &SlotMap, now_ms: i64) -> Notice {
        self.due_ms = now_ms + MIGRATION_INTERVAL_MS;
        let (from, mut moves) = (map.me(), BTreeMap::new());
        for slot in std::mem::take(&mut self.lost).iter() {
            if let Some(to) = map.owner(slot) {
                let new = || Move {
                    from,
                    to,
                    slots: SlotSet::default(),
                };
                moves.entry(to.id).or_insert_with(new).slots.insert(slot);
            }
        }
        let moves: Vec<_> = moves.into_values().collect();
        Notice::new(map, &[&from.id.0, &now_ms.to_le_bytes()], &moves, false)
    }
}

#[cfg(test)]
mod tests {
    use super::super::address::{Address, ClientAddress, IpText};
    use super::super::slot_map::MapFacts;
    use super::*;

    const PLAIN: Transport = Transport {
        tls: false,
        ipv6: false,
    };

    /// A map of four nodes, of which this is the first.
    fn map(owner: impl Fn(Slot) -> Option<u16>) -> Arc<SlotMap> {
        let node = |at: u8| MapNode {
            id: NodeId([b'a' + at; 40]),
            address: Address {
                ip: IpText::new("10.0.0.1").unwrap(),
                port: 7000 + u16::from(at),
                ..Address::NONE
            },
            client_address: ClientAddress::default(),
            hostname: "".into(),
        };
        let facts = MapFacts {
            nodes: (0..4).map(node).collect(),
            ..MapFacts::default()
        };
        Arc::new(SlotMap::new(facts, owner))
    }

    /// This node has the slots below 100, and `rest` has the others.
    fn map_with(rest: Option<u16>) -> Arc<SlotMap> {
        map(|slot| if slot < 100 { Some(0) } else { rest })
    }

    fn text(notice: &Notice) -> String {
        String::from_utf8(notice.bytes(PLAIN).to_vec()).unwrap()
    }

    #[test]
    fn a_failover_has_the_same_notice_if_its_slots_were_unassigned_in_between() {
        let [before, between, after] = [Some(1), None, Some(2)].map(map_with);
        let direct = Notices::default().on_map(&before, &after, |_| 7);
        assert!(
            text(&direct[0])
                .ends_with("$13\r\n10.0.0.1:7001\r\n$13\r\n10.0.0.1:7002\r\n$9\r\n100-16383\r\n")
        );
        assert!(direct[0].bytes(Transport { tls: true, ..PLAIN }).is_empty());

        let mut notices = Notices::default();
        assert!(notices.on_map(&before, &between, |_| 7).is_empty());
        assert_eq!(
            text(&notices.on_map(&between, &after, |_| 7)[0]),
            text(&direct[0])
        );
        assert!(notices.vacancies.is_empty() && !notices.is_due(0));
    }

    #[test]
    fn slots_that_return_to_their_owner_are_not_announced() {
        let (mut notices, before) = (Notices::default(), map_with(Some(1)));
        for between in [map_with(None), map(|slot| Some(u16::from(slot >= 50)))] {
            assert!(notices.on_map(&before, &between, |_| 7).is_empty());
            assert!(notices.on_map(&between, &before, |_| 7).is_empty());
            assert!(notices.vacancies.is_empty() && !notices.is_due(0));
        }
    }

    #[test]
    fn notices_of_migrations_are_bounded_in_rate_and_size() {
        let (mut notices, all) = (Notices::default(), map(|_| Some(0)));
        let even = map(|slot| Some(slot % 2));
        assert!(notices.on_map(&all, &even, |_| 7).is_empty() && notices.is_due(0));
        let ranges = text(&notices.take_migrations(&even, 0)).split(',').count();
        assert_eq!(ranges, RANGES_MAX);

        notices.on_map(&even, &map(|slot| Some(slot % 4)), |_| 7);
        assert!(
            !notices.is_due(MIGRATION_INTERVAL_MS - 1) && notices.is_due(MIGRATION_INTERVAL_MS)
        );
    }
}
