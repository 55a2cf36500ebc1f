//! CLUSTER subcommands within EXEC. One that gives slots away runs with all shards held, from the count of their keys until they have
//! the new slot map, so that no other client's write is left behind.

use slotwise_dispatch::spec::Behavior;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::number::parse_u64;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::control_message::ClusterAsk;

use crate::transaction::multi::Exec;

/// Whether a request is only allowed if the slots that it gives away are empty.
pub fn needs_key_count(command: &Registered, args: &Args<'_>) -> bool {
    command.is(Behavior::ReleasesSlots)
        || command.is(Behavior::SetsSlot) && (args.is(3, "NODE") || args.is(3, "STABLE"))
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
            it.command.behavior,
            Behavior::AddsSlots | Behavior::SetsSlot
        )
    });
    if needs_key_count(command, args) {
        let slot = args.opt(2).and_then(parse_u64);
        let slot = slot.filter(|it| command.is(Behavior::SetsSlot) && *it < SLOTS as u64);
        let counts = exec.held.iter().map(|shard| match slot {
            Some(slot) => shard.keys_to_migrate(slot as Slot),
            None => shard.keyspace.db(0).keys(),
        });
        ask.held_keys = counts.sum();
        exec.changes_slots = true;
    }
}
