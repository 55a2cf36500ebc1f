//! Cluster mode on a core: `slots.rs` follows the map of slots, `slot_costs.rs` counts what each slot costs, `migrate.rs` moves
//! keys to other servers over the links in `target_links.rs`, and `restore.rs` decodes large values incrementally.

pub(crate) mod migrate;
pub(crate) mod restore;
pub(crate) mod slot_costs;
pub(crate) mod slots;
pub(crate) mod target_links;
