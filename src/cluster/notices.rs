//! Maintenance notifications: the SMIGRATED push that tells clients which node has replaced a failed primary.
//!
//! A failed primary cannot answer MOVED, so its clients would otherwise learn of the successor only after a timeout. No other change
//! of a slot's owner is announced. Libraries react to a notice by closing or pausing their connections to the former owner, and
//! that loses messages and aborts commands if the node still works. See docs/internals/design/cluster.md.

use std::collections::HashSet;

use super::address::Transport;
use super::slot_map::{MapNode, SlotMap};
use super::{NodeId, SlotSet};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::Reply;

/// A notice names at most this many ranges, about 12 KB. Clients learn of further ones from MOVED or CLUSTER SLOTS.
const RANGES_MAX: usize = 1024;
/// IDs are exact in a JavaScript number.
const ID_BITS: u32 = 52;

/// A node without slots has taken the slots of a primary that has none left.
pub struct Replacement<'a> {
    /// The former primary.
    pub former: &'a MapNode,
    /// The node that has replaced it.
    pub successor: &'a MapNode,
    slots: SlotSet,
}

/// The replacements between two successive maps. They include handovers by primaries that still work.
pub fn replacements<'a>(old: &'a SlotMap, new: &'a SlotMap) -> Vec<Replacement<'a>> {
    let owners_of = |map: &SlotMap| -> HashSet<NodeId> {
        map.owner_digests().map(|(owner, _)| owner).collect()
    };
    let old_owners = owners_of(old);
    let new_owners = owners_of(new);
    let replacement_of = |former: &NodeId| {
        let slots = old.slots_of(*former);
        let first_slot = slots.iter().next().expect("an owner has a slot");
        let successor = new
            .owner(first_slot)
            .filter(|owner| !old_owners.contains(&owner.id))?;
        let is_taken = |slot: &Slot| {
            new.owner(*slot)
                .is_some_and(|owner| owner.id == successor.id)
        };
        Some(Replacement {
            former: old.owner(first_slot)?,
            successor,
            slots: slots.iter().filter(is_taken).collect(),
        })
    };
    old_owners
        .difference(&new_owners)
        .filter_map(replacement_of)
        .collect()
}

/// One SMIGRATED push.
#[derive(Debug)]
pub struct Notice {
    /// The encoding for each kind of connection; empty if such a client cannot be told the addresses.
    encoded: [[Vec<u8>; 2]; 2],
}

impl Notice {
    /// The notice of a replacement that has led to `map`.
    ///
    /// A library acts once on each notice ID, whichever node it comes from, and two notices of one event would race. So the ID
    /// depends only on values on which all nodes agree.
    pub fn new(map: &SlotMap, replacement: &Replacement<'_>, successor_epoch: u64) -> Self {
        let event = [
            &replacement.former.id.0[..],
            &replacement.successor.id.0,
            &successor_epoch.to_le_bytes(),
        ];
        let id = xxhash_rust::xxh3::xxh3_64(&event.concat()) >> (u64::BITS - ID_BITS);
        let encode_for =
            |tls, ipv6| encode(map, id, replacement, Transport { tls, ipv6 }).unwrap_or_default();
        let both = [false, true];
        Notice {
            encoded: both.map(|tls| both.map(|ipv6| encode_for(tls, ipv6))),
        }
    }

    /// The push for a client.
    pub fn bytes(&self, transport: Transport) -> &[u8] {
        &self.encoded[usize::from(transport.tls)][usize::from(transport.ipv6)]
    }
}

/// Returns `None` if one of the two nodes has no address for such a client.
fn encode(
    map: &SlotMap,
    id: u64,
    replacement: &Replacement<'_>,
    transport: Transport,
) -> Option<Vec<u8>> {
    let address_of = |node: &MapNode| {
        let (host, port) = node.endpoint(map.facts().endpoint, transport);
        (!matches!(host.as_str(), "" | "?") && port != 0).then(|| format!("{host}:{port}"))
    };
    let range_text = |&(first, last): &(Slot, Slot)| match first == last {
        true => first.to_string(),
        false => format!("{first}-{last}"),
    };
    let ranges = replacement.slots.ranges();
    let range_texts: Vec<String> = ranges.iter().take(RANGES_MAX).map(range_text).collect();
    let row = [
        address_of(replacement.former)?,
        address_of(replacement.successor)?,
        range_texts.join(","),
    ];

    let mut bytes = Vec::new();
    let mut reply = Reply::new(&mut bytes, true);
    reply.push(3);
    reply.bulk(b"SMIGRATED");
    reply.integer(id as i64);
    reply.array(1);
    reply.array(row.len());
    row.iter().for_each(|text| reply.bulk(text.as_bytes()));
    Some(bytes)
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
    fn map(owner: impl Fn(Slot) -> Option<u16>) -> SlotMap {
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
        SlotMap::new(facts, owner)
    }

    /// This node has the slots below 100, and `rest` has the others.
    fn map_with(rest: Option<u16>) -> SlotMap {
        map(|slot| if slot < 100 { Some(0) } else { rest })
    }

    fn only_notice(old: &SlotMap, new: &SlotMap, epoch: u64) -> Notice {
        let found = replacements(old, new);
        assert_eq!(found.len(), 1);
        Notice::new(new, &found[0], epoch)
    }

    fn text(notice: &Notice) -> String {
        String::from_utf8(notice.bytes(PLAIN).to_vec()).unwrap()
    }

    #[test]
    fn a_notice_names_both_nodes_and_the_slots_and_has_an_id_for_each_epoch() {
        let [before, after] = [Some(1), Some(2)].map(map_with);
        let notice = only_notice(&before, &after, 7);
        assert!(
            text(&notice)
                .ends_with("$13\r\n10.0.0.1:7001\r\n$13\r\n10.0.0.1:7002\r\n$9\r\n100-16383\r\n")
        );
        assert!(notice.bytes(Transport { tls: true, ..PLAIN }).is_empty());
        assert_ne!(text(&notice), text(&only_notice(&before, &after, 8)));
    }

    #[test]
    fn migrated_and_unassigned_slots_are_no_replacement() {
        let before = map_with(Some(1));
        let some_moved_to_a_new_node = map(|slot| Some(if slot < 100 { 0 } else { 1 + slot % 2 }));
        let all_moved_to_an_owner = map_with(Some(0));
        let all_unassigned = map_with(None);
        for after in [
            some_moved_to_a_new_node,
            all_moved_to_an_owner,
            all_unassigned,
        ] {
            assert!(replacements(&before, &after).is_empty());
        }
    }

    #[test]
    fn a_notice_names_only_the_first_ranges() {
        let odd_slots_at = |owner| map(|slot| Some(slot % 2 * owner));
        let notice = text(&only_notice(&odd_slots_at(1), &odd_slots_at(2), 7));
        let expected: Vec<String> = (0..RANGES_MAX)
            .map(|number| (2 * number + 1).to_string())
            .collect();
        assert!(notice.ends_with(&format!("\r\n{}\r\n", expected.join(","))));
    }
}
