//! CLUSTER subcommands within EXEC. One that gives slots away runs with all shards held, from the count of their keys until they have
//! the new slot map, so that no other client's write is left behind.

use crate::base::number::parse_u64;
use crate::base::slot::{SLOTS, Slot};
use crate::command::table::Registered;
use crate::mesh::control_message::ClusterAsk;
use crate::resp::request::Args;

use crate::engine::transaction::multi::Exec;

/// Whether a request is only allowed if the slots that it gives away are empty.
pub fn needs_key_count(command: &Registered, args: &Args<'_>) -> bool {
    command.parent == Some("CLUSTER")
        && match command.spec.name {
            "SETSLOT" => args.is(3, "NODE") || args.is(3, "STABLE"),
            name => matches!(name, "FLUSHSLOTS" | "REPLICATE" | "RESET"),
        }
}

/// Adds what the control core needs to know about the transaction.
pub fn describe_transaction(
    exec: &mut Exec,
    command: &Registered,
    args: &Args<'_>,
    ask: &mut ClusterAsk,
) {
    ask.is_continued = exec.queue.as_slice().iter().any(|it| {
        matches!(
            it.command.spec.name,
            "ADDSLOTS" | "ADDSLOTSRANGE" | "SETSLOT" | "BUMPEPOCH"
        )
    });
    if needs_key_count(command, args) {
        let slot = args.opt(2).and_then(parse_u64);
        let slot = slot.filter(|it| args.is(1, "SETSLOT") && *it < SLOTS as u64);
        let counts = exec.held.iter().map(|shard| match slot {
            Some(slot) => shard.keys_to_migrate(slot as Slot),
            None => shard.keyspace.db(0).keys(),
        });
        ask.held_keys = counts.sum();
        exec.changes_slots = true;
    }
}
