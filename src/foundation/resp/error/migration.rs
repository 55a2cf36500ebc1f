//! Texts of atomic slot migration. Redis and Valkey word the same mistakes differently, and each command uses its server's text.

use super::{ErrorReply, printed};

macro_rules! fixed_texts {
    ($($(#[$doc:meta])* $name:ident = $text:literal;)*) => {
        impl ErrorReply {
    /// CLUSTER DELSLOTS for a slot that another node may already have taken.
    pub fn slot_is_granted(slot: u16) -> Self {
        Self::text(format!("ERR Slot {slot} is being handed off. Repeat the command when its migration has ended."))
    }

            $($(#[$doc])* pub const $name: ErrorReply = ErrorReply::fixed($text);)*
        }
    };
}

fixed_texts! {
    /// CLUSTER MIGRATION with an unknown word.
    UNKNOWN_ARGUMENT = "ERR unknown argument";
    /// CLUSTER MIGRATION IMPORT on a replica.
    MIGRATION_ON_REPLICA = "ERR slot migration not allowed on replica.";
    /// The same during a key-by-key migration.
    SLOTS_NOT_STABLE = "ERR all slot states must be STABLE to start a slot migration task.";
    /// The same for slots of several nodes.
    DIFFERENT_SOURCES = "ERR slots belong to different source nodes";
    /// The same for this node's slots.
    ALREADY_OWNER_OF_SLOTS = "ERR this node is already the owner of the slot range";
    /// The same while another job runs.
    TARGET_IS_BUSY = "ERR another ASM task is already in progress";
    /// CLUSTER SYNCSLOTS SYNC for slots that are migrating.
    SOURCE_IS_BUSY = "ERR Another ASM task is already in progress";
    /// The same for another node's slots.
    NOT_OWNER_OF_SLOTS = "ERR This node is not the owner of the slots";
    /// CLUSTER SYNCSLOTS RDBCHANNEL for an unknown job.
    NO_MIGRATION_TASK = "ERR No slot migration task in progress";
    /// CLUSTER MIGRATESLOTS on a replica.
    MIGRATESLOTS_ON_REPLICA = "ERR Slot migration can only be used on primary nodes.";
    /// The same while a slot is imported key by key.
    MANUALLY_IMPORTED = "ERR Slots are being manually imported";
    /// The same while a slot is migrated key by key.
    MANUALLY_MIGRATED = "ERR Slots are being manually migrated";
    /// The same for slots of several nodes.
    SLOTS_SPAN_SHARDS = "ERR Requested slots span multiple shards";
    /// The same for another node's slots.
    SLOTS_NOT_SERVED_HERE = "ERR Slots are not served by this node.";
    /// The same with a slot in two jobs.
    MIGRATIONS_OVERLAP = "ERR Slot ranges in migrations overlap";
    /// The same with this node as the target.
    TARGET_IS_MYSELF = "ERR Target node can not be this node.";
    /// SLOTSRANGE without numbers.
    NO_SLOT_RANGES = "ERR No slot ranges specified";
    /// SLOTSRANGE with an odd count of numbers.
    NO_END_SLOT = "ERR No end slot for final slot range";
    /// CLUSTER CANCELSLOTMIGRATIONS without an export.
    NO_MIGRATIONS = "ERR No migrations ongoing";
    /// CLUSTER SYNCSLOTS ESTABLISH from an unknown node.
    UNKNOWN_SOURCE = "ERR Target node does not know the source node";
    /// The same from this node.
    SOURCE_IS_TARGET = "ERR Source node is target node itself";
    /// The same from a node that does not own the slots.
    OWNERS_DIFFER = "ERR Target node does not agree about current slot ownership";
    /// The same for slots that are being imported.
    ALREADY_IMPORTING = "ERR Slot is already being imported on the target by a different migration";
    /// Too many jobs or connections.
    TOO_MANY_MIGRATIONS = "ERR Too many slot migrations are in progress";
    /// CLUSTER SYNCSLOTS with a subcommand that cannot begin a migration.
    NOT_A_MIGRATION_LINK = "ERR CLUSTER SYNCSLOTS should only be used by slot migration clients";
    /// An imported command that is no write to the migrating slots.
    NOT_IMPORTED = "ERR only writes to the migrating slots can be imported";
    /// TRIMSLOTS without RANGES.
    MISSING_RANGES = "ERR missing ranges argument";
    /// TRIMSLOTS with a wrong count.
    INVALID_RANGE_COUNT = "ERR invalid number of ranges";
}

impl ErrorReply {
    /// CLUSTER MIGRATION IMPORT of an unassigned slot.
    pub fn slot_has_no_owner(slot: u16) -> Self {
        Self::text(format!("ERR slot has no owner: {slot}"))
    }

    /// CLUSTER MIGRATION IMPORT of slots that are being imported.
    pub fn overlapping_import(first: u16, last: u16) -> Self {
        Self::text(format!(
            "ERR overlapping import exists for slot range: {first}-{last}"
        ))
    }

    /// CLUSTER SYNCSLOTS CONF NODE-ID with an unknown node.
    pub fn node_not_in_cluster(id: &[u8]) -> Self {
        Self::text([b"ERR Node ", id, b" not found in cluster"].concat())
    }

    /// CLUSTER SYNCSLOTS SYNC from a replica.
    pub fn destination_is_no_primary(id: &[u8]) -> Self {
        Self::text([b"ERR Destination node ", id, b" is not a master"].concat())
    }

    /// CLUSTER MIGRATESLOTS of an unassigned slot.
    pub fn slot_has_no_node(slot: u16) -> Self {
        Self::text(format!("ERR Slot {slot} has no node served."))
    }

    /// CLUSTER MIGRATESLOTS of a slot that is migrating.
    pub fn already_migrating(slot: u16) -> Self {
        Self::text(format!("ERR I am already migrating slot {slot}."))
    }

    /// CLUSTER MIGRATESLOTS to a node that is not known.
    pub fn bad_node_name(name: &[u8]) -> Self {
        let kind: &[u8] = if name.len() == 40 {
            b"Unknown"
        } else {
            b"Invalid"
        };
        Self::text([b"ERR ", kind, b" node name: ", printed(name, usize::MAX)].concat())
    }

    /// SLOTSRANGE with a range that runs backwards.
    pub fn reversed_range(first: u16, last: u16) -> Self {
        Self::text(format!(
            "ERR Start slot number {first} is greater than end slot number {last}."
        ))
    }

    /// SLOTSRANGE with a slot in two ranges.
    pub fn overlapping_ranges((first, last): (u16, u16), (from, to): (u16, u16)) -> Self {
        Self::text(format!(
            "ERR Slot range {first}-{last} overlaps with previous range {from}-{to}."
        ))
    }

    /// CLUSTER SETSLOT of a slot in an atomic migration.
    pub fn slot_is_in_migration(slot: u16) -> Self {
        Self::text(format!(
            "ERR Slot {slot} is currently in an active atomic slot migration. Cancel that before using CLUSTER SETSLOT."
        ))
    }

    /// TRIMSLOTS of a slot that this node serves.
    pub fn slot_is_served(slot: u16) -> Self {
        Self::text(format!("ERR the slot {slot} is served by this node"))
    }
}
