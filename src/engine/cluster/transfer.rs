//! Atomic slot migration on a data core: it forwards writes to exported slots, applies imported commands, and deletes the keys of
//! slots that belong to another node. All of it is incremental.

use std::collections::VecDeque;
use std::sync::Arc;

use slotwise_cluster::SlotMap;
use slotwise_cluster::migration::transfer::{Batch, Countdown, Order, Transfer};
use slotwise_dispatch::admit;
use slotwise_dispatch::client::Client;
use slotwise_dispatch::routing::{Keys, keys_of};
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_dispatch::table::{Registered, commands, is_exec};
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
use slotwise_foundation::resp::request::{Args, Caller};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search_commands::distributed::send_definitions;
use slotwise_shard::{Shard, Shards};
use slotwise_store::persistence::Trouble;

use crate::context::{Context, Held};
use crate::core::Core;
use crate::replication::role::is_being_promoted;
use crate::request::pause::may_write;

/// Keys that one step of a trim deletes.
const TRIM_STEP: usize = 64;

/// Slots of this core's shard whose keys have to be deleted.
struct Trim {
    slots: VecDeque<Slot>,
    /// The scan of the first of them.
    cursor: u64,
    done: Option<Arc<Countdown>>,
}

/// The migration work that waits for this core's shard.
#[derive(Default)]
pub(crate) struct TransferWork {
    joining: Vec<Arc<Transfer>>,
    batches: VecDeque<Batch>,
    trims: VecDeque<Trim>,
}

impl TransferWork {
    /// Queues an order for shard `index` of `shards`.
    pub fn take(&mut self, order: Order, index: usize, shards: usize) {
        match order {
            Order::Begin(transfer) => self.joining.push(transfer),
            Order::Apply(batch) => self.batches.push_back(batch),
            Order::Trim(slots, done) => {
                let slots = slots
                    .iter()
                    .filter(|slot| usize::from(*slot) % shards == index);
                self.trims.push_back(Trim {
                    slots: slots.collect(),
                    cursor: 0,
                    done,
                });
            }
            Order::Wake => {}
        }
    }

    /// Empties at once the slots that come back before their trim has finished.
    pub fn finish_returned(&mut self, shard: &mut Shard, map: &SlotMap) {
        for trim in &mut self.trims {
            for slot in trim.slots.iter().filter(|slot| map.is_here(**slot)) {
                shard.drop_keys_of_slot(*slot, &mut 0, usize::MAX);
            }
            trim.slots.retain(|slot| !map.is_here(*slot));
        }
    }

    /// Continues the oldest trim, and returns it if it has finished.
    fn trim_some(&mut self, shard: &mut Shard) -> Option<Trim> {
        let trim = self.trims.front_mut()?;
        if shard.is_replica {
            trim.slots.clear(); // a replica's keys are deleted by its primary
        }
        let mut budget = TRIM_STEP;
        while let Some(&slot) = trim.slots.front() {
            budget = budget.saturating_sub(shard.drop_keys_of_slot(slot, &mut trim.cursor, budget));
            if shard.slot_len(slot) > 0 {
                return None;
            }
            trim.slots.pop_front();
            trim.cursor = 0;
        }
        self.trims.pop_front()
    }
}

/// Whether the server lets background work change data now.
fn may_change_data(cx: &Context) -> bool {
    !(cx.pause.is_on()
        || cx.restrictions.loading
        || cx.awaits_demotion
        || cx.restrictions.snapshot_memory_full
        || cx.restrictions.stream_backpressure
        || cx.write_meter.is_exhausted()
        || cx.restrictions.trouble == Some(Trouble::Behind)
        || is_being_promoted(cx))
}

/// Whether [`step`] would do something.
#[inline]
pub fn has_work(cx: &Context) -> bool {
    let work = &cx.slots.transfers;
    cx.shard.as_ref().is_some_and(|shard| {
        !work.joining.is_empty()
            || !(work.batches.is_empty() && work.trims.is_empty()) && may_change_data(cx)
            || !shard.transfers.is_empty() && shard.transfers.has_work()
    })
}

/// Does a bounded piece of each kind of work.
#[cold]
pub fn step(core: &mut Core) {
    let Some(mut shard) = core.cx.shard.take() else {
        return;
    };
    forward(&mut shard);
    for transfer in core.cx.slots.transfers.joining.drain(..) {
        if shard.index == 0 {
            send_definitions(&shard, &transfer);
        }
        shard.begin_transfer(transfer);
    }
    shard.step_transfers();
    let (mut batch, mut trimmed) = (None, None);
    if may_change_data(&core.cx) {
        batch = core.cx.slots.transfers.batches.pop_front();
        if let Some(batch) = batch.take_if(|it| is_definition(it)) {
            core.cx
                .begin_all_shards_task(move |core, held| apply_definition(core, held, &batch));
        }
        if let Some(batch) = batch.as_mut().filter(|batch| !batch.transfer.is_stopped()) {
            let outcome = if core.cx.restrictions.trouble.is_some() {
                Err("The target cannot write to its disk".to_owned())
            } else if core.memory.is_short()
                && !core
                    .memory
                    .make_room_on(&mut core.cx, &mut core.clients, &mut [&mut *shard])
            {
                Err("Ran out of memory (OOM) during slot import".to_owned())
            } else {
                apply(&mut shard, batch)
            };
            outcome.unwrap_or_else(|reason| batch.transfer.fail(reason));
        }
        let mut work = std::mem::take(&mut core.cx.slots.transfers);
        trimmed = work.trim_some(&mut shard);
        core.cx.slots.transfers = work;
    }
    if shard.pushes.has_some() {
        core.clients.outbox.collect_pushes(&core.cx, &mut shard, 0);
    }
    // Completion is reported only after this work is in the log and the replication stream.
    core.aof.flush(&mut core.cx, &mut shard);
    if let Some(batch) = batch {
        let position = shard.log.as_ref().map(|log| log.position());
        batch
            .transfer
            .note_applied(batch.bytes.len(), shard.index, position);
        shard.discard_string(batch.bytes);
    }
    if let Some(done) = trimmed.and_then(|trim| trim.done) {
        done.arrive();
    }
    core.restore_home(shard);
}

/// Calls `visit` with each command in `bytes`, which are complete, and with its RESP form.
fn each_command<E>(
    bytes: &[u8],
    caller: Caller,
    mut visit: impl FnMut(&Args<'_>, &[u8]) -> Result<(), E>,
) -> Result<(), E> {
    let limits = Limits {
        bulk_max: u64::MAX,
        authenticated: true,
    };
    let (mut parser, mut spans, mut rest) = (Parser::default(), Vec::new(), bytes);
    while let Parsed::Request(length) = parser.next(rest, 0, limits, &mut spans) {
        visit(&Args::new(rest, &spans, caller), &rest[..length])?;
        rest = &rest[length..];
        spans.clear();
    }
    assert!(rest.is_empty(), "the commands are complete");
    Ok(())
}

/// Passes the writes on a shard since the last call to its exports. Called by whichever core holds the shard.
///
/// # Panics
/// If a command has written to a slot whose export is sealed. The target would miss that write, so it must not be acknowledged.
#[cold]
pub fn forward(shard: &mut Shard) {
    let Some(tapped) = shard.effects.take_tapped() else {
        return;
    };
    let (transfers, table, mut offset) = (&mut shard.transfers, commands().for_effects(), 0);
    let Ok(()) = each_command::<std::convert::Infallible>(
        &tapped.bytes,
        Caller::default(),
        |args, bytes| {
            let mut keys = Keys::new();
            match admit::find(table, args) {
                Ok(command) => {
                    keys_of(command, args, &mut keys);
                    let is_lost = keys.first().is_some_and(|key| transfers.is_sealed(key))
                        && !(shard.is_replica || tapped.is_aside(offset));
                    assert!(!is_lost, "{} has written to a sealed slot", command.name);
                }
                // `rename-command` has given its name to another command. Nearly every effect begins with its key.
                Err(_) => keys.extend(args.opt(1)),
            }
            offset += bytes.len();
            if let Some(slot) = keys.first().map(|key| key_slot(key))
                && let Some(export) = transfers
                    .exports
                    .iter_mut()
                    .find(|it| it.transfer().slots.contains(slot))
            {
                export.on_write(&shard.keyspace, slot, &keys, bytes);
            }
            Ok(())
        },
    );
    for export in &mut transfers.exports {
        if tapped.has_rollback {
            export.restart_large();
        }
        export.flush();
    }
}

/// Runs imported commands as a replica runs its primary's. Any error ends the import, since the copy would differ.
fn apply(shard: &mut Shard, batch: &mut Batch) -> Result<(), String> {
    let caller = Caller {
        primary: true,
        deny_blocking: true,
        ..Caller::default()
    };
    let was_replaying = std::mem::replace(&mut shard.replaying, true);
    shard.decoded = batch.decoded.take();
    let mut out = Vec::new();
    let outcome = each_command(&batch.bytes, caller, |args, _| {
        out.clear();
        run_imported(
            shard,
            &batch.transfer,
            args,
            &mut Reply::new(&mut out, false),
        )
        .map_err(|error| {
            let name = args.get(0);
            let name = String::from_utf8_lossy(&name[..name.len().min(64)]);
            // The text may repeat arguments.
            let text = if shard.config.hide_user_data_from_log {
                error.code()
            } else {
                error.as_bytes()
            };
            format!(
                "The target cannot apply {name}: {}",
                String::from_utf8_lossy(text)
            )
        })
    });
    (shard.replaying, shard.decoded) = (was_replaying, None);
    shard.count_retained();
    outcome
}

/// Whether a batch is an index or a spelling dictionary, which Redis sends before the keys.
fn is_definition(batch: &Batch) -> bool {
    let first = each_command(&batch.bytes, Caller::default(), |args, _| {
        Err(commands()
            .for_effects()
            .find(args.get(0))
            .map(|command| command.behavior))
    });
    matches!(first, Err(Some(Behavior::PrecedesImportedKeys)))
}

fn apply_definition(core: &mut Core, held: &mut Held, batch: &Batch) {
    let caller = Caller {
        primary: true,
        ..Caller::default()
    };
    let (outer, mut out) = (core.cx.dependency.take(), Vec::new());
    if !batch.transfer.is_stopped() && !held[0].is_replica {
        let found = each_command(&batch.bytes, caller, |args, _| {
            admit::find(commands().for_effects(), args)
                .map(|command| _ = core.run_held(held, command, args, &mut out))
        });
        found.unwrap_or_else(|error| Reply::new(&mut out, false).error(&error));
    }
    core.cx.dependency.set(outer);
    if let Some(error) = out.strip_prefix(b"-") {
        let error = String::from_utf8_lossy(error.trim_ascii_end());
        batch.transfer.fail(format!(
            "The target cannot apply a search definition: {error}"
        ));
    }
    let position = held[0].log.as_ref().map(|log| log.position());
    batch
        .transfer
        .note_applied(batch.bytes.len(), held[0].index, position);
}

fn run_imported(
    shard: &mut Shard,
    transfer: &Transfer,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let command = admit::find(commands().for_effects(), args)?;
    let is_imported =
        |slot: Slot, shard: &Shard| transfer.slots.contains(slot) && shard.has_slot(slot);
    let mut args = *args;
    let is_allowed = match command.spec.run {
        _ if !command.spec.flags.any(Flags::CHANGES) => false,
        Run::Shard(_) if command.first_key > 0 => {
            let key = args.key(usize::from(command.first_key));
            args = args.with_key(usize::from(command.first_key), key.hash, key.slot);
            is_imported(key.slot, shard)
        }
        _ if command.is_global() => command.is(Behavior::RestoresFunctions),
        _ => {
            let mut keys = Keys::new();
            keys_of(command, &args, &mut keys);
            !keys.is_empty() && keys.iter().all(|key| is_imported(key_slot(key), shard))
        }
    };
    if !is_allowed {
        return Err(ErrorReply::NOT_IMPORTED);
    }
    if shard.has_tiers() {
        command.load_values_on(shard, &args)?;
    }
    let total = shard.keyspace.shards();
    shard.effects.begin();
    let outcome = match command.spec.run {
        Run::Shard(handler) => handler(shard, &args, reply),
        Run::Keys { plan, .. } | Run::Plan(plan, _) => {
            plan(&mut Shards::new(&mut [&mut *shard], total), &args, reply)
        }
        _ => Err(ErrorReply::NOT_IMPORTED),
    };
    shard.effects.end(&args);
    shard.limit_index_backlog(args.len(), false);
    outcome
}

/// Whether a request has to wait, because it may write to a slot whose export is throttled or being handed off, or uses a frozen slot.
pub fn holds_back(cx: &Context, command: &Registered, args: &Args<'_>, client: &Client) -> bool {
    let map = cx.slots.map().filter(|map| map.holds_writes());
    let Some(facts) = map.map(|map| map.facts()) else {
        return false;
    };
    let is_write = may_write(cx, command, args, client);
    let held = if is_write { &facts.held } else { &facts.frozen };
    let is_held = |command: &Registered, args: &Args<'_>| {
        let mut keys = Keys::new();
        keys_of(command, args, &mut keys);
        // The handoff must see every write. A script may use undeclared keys, and FLUSHALL has none.
        let may_reach_any = matches!(command.spec.run, Run::Script { .. })
            || keys.is_empty() && command.spec.flags.has(Flags::WRITE);
        is_write && facts.is_handing_off && may_reach_any
            || keys.iter().any(|key| held.contains(key_slot(key)))
    };
    match &client.multi {
        None => is_held(command, args),
        Some(multi) if is_exec(command) => {
            let mut queue = multi.queue.iter();
            queue.any(|queued| is_held(queued.command, &queued.args.args(client.caller())))
        }
        Some(_) => false, // it is only queued
    }
}

#[cfg(test)]
mod tests;
