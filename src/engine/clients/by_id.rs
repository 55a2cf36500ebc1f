//! Finds a core's connections by their client IDs, for commands such as CLIENT UNBLOCK and CLIENT KILL ID.
//!
//! The index is built at the first lookup, so other servers do not pay for it. It is only told of new places. Its entries for
//! connections that have ended are recognized by the generations of their places, and it is dropped when they are too many.

use std::collections::HashMap;

use super::connections::Connections;
use slotwise_shard::mesh::Place;

/// The index is dropped when it has this many times more entries than the core has places.
const ENTRIES_PER_PLACE_MAX: usize = 2;

/// See the module documentation.
pub(super) struct PlacesById {
    places: HashMap<u64, Place>,
    /// The places whose connections have yet to be entered.
    unindexed: Vec<Place>,
}

impl PlacesById {
    /// An index of the connections that have these places.
    pub fn of(places: impl Iterator<Item = Place>) -> Self {
        PlacesById {
            places: HashMap::new(),
            unindexed: places.collect(),
        }
    }

    /// Notes the place of a new connection. Returns false if the index should be dropped.
    pub fn add(&mut self, place: Place, place_count: usize) -> bool {
        self.unindexed.push(place);
        self.places.len() + self.unindexed.len() <= ENTRIES_PER_PLACE_MAX * place_count
    }

    /// The place that this client has or last had on this core.
    pub fn find(&mut self, connections: &Connections, id: u64) -> Option<Place> {
        self.unindexed.retain(|&place| {
            if let Some(connection) = connections.at(place) {
                self.places.insert(connection.client.id, place);
            }
            connections.is_being_served(place)
        });
        self.places.get(&id).copied()
    }
}
