//! Makes TRIMSLOTS and CLUSTER FLUSHSLOT incremental: the request waits while the keys are deleted in batches, and then runs.
//!
//! Clients could see a partly deleted slot that this node serves, so such a slot is left to the request itself.

use crate::net::{Awaited, Connection};
use slotwise_commands::server::cluster::deleted_slots;
use slotwise_dispatch::spec::Behavior;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::slot::{Slot, shard_of};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::Shard;
use slotwise_shard::mesh::Place;

use crate::clients::Clients;
use crate::context::{Context, Held};
use crate::request::pipeline::Disposition;

const BATCH_KEYS: usize = 512;

struct Trim {
    slots: Vec<Slot>,
    /// The scan of the last slot.
    cursor: u64,
    client: Place,
    is_replicated: bool,
    /// A primary's TRIMSLOTS proves that it has lost the slots, which its replica may not know yet.
    ignores_owner: bool,
}

impl Trim {
    fn may_delete(&self, shard: &Shard, slot: Slot) -> bool {
        let map = shard.slot_map.as_ref();
        shard.is_replica == self.is_replicated
            && (self.is_replicated || !shard.expiry_paused)
            && map.is_some_and(|it| {
                self.ignores_owner || !it.is_here(slot) && !it.is_of_my_group(slot)
            })
    }
}

impl Clients {
    /// Defers a request that deletes the keys of other nodes' slots, until they are deleted. It is then admitted again.
    pub(crate) fn defer_trim(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        command: &Registered,
        args: &Args<'_>,
    ) -> Option<Disposition> {
        let (client, is_replicated) = (connection.place, connection.client.primary);
        let trim = Trim {
            slots: deleted_slots(command.spec, args)?.iter().collect(),
            cursor: 0,
            client,
            is_replicated,
            ignores_owner: is_replicated && command.is(Behavior::TrimsSlots),
        };
        let Some(shard) = cx.shard.as_ref() else {
            return Some(Disposition::Wait);
        };
        if cx.slots.trimmed_for.take_if(|it| *it == client).is_some()
            || !trim.slots.iter().all(|slot| trim.may_delete(shard, *slot))
        {
            return None;
        }
        cx.begin_all_shards_task(|core, held| core.clients.continue_trim(&mut core.cx, held, trim));
        Some(
            self.suspended
                .defer(cx, connection, Awaited::Trim(client.index)),
        )
    }

    fn continue_trim(&mut self, cx: &mut Context, held: &mut Held, mut trim: Trim) {
        // After a primary's connection has closed, a full sync may replace the keys.
        let is_wanted = !trim.is_replicated || self.connections.is_open(trim.client);
        let mut budget = BATCH_KEYS;
        while let Some(&slot) = trim.slots.last() {
            let shard = &mut held[shard_of(slot, cx.shards)];
            if !is_wanted || !trim.may_delete(shard, slot) {
                break;
            }
            if shard.slot_len(slot) == 0 {
                trim.slots.pop();
                trim.cursor = 0;
            } else if budget == 0 {
                return cx.begin_all_shards_task(|core, held| {
                    core.clients.continue_trim(&mut core.cx, held, trim)
                });
            } else {
                shard.transfers.on_flush(|it| it.slots.contains(slot));
                budget =
                    budget.saturating_sub(shard.drop_keys_of_slot(slot, &mut trim.cursor, budget));
                self.outbox.collect_pushes(cx, shard, 0);
            }
        }
        if trim.slots.is_empty() {
            cx.slots.trimmed_for = Some(trim.client);
        }
        self.retry(cx, Awaited::Trim(trim.client.index));
    }
}
