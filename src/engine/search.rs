//! A core's share of search: backpressure on writers, publishing the state of the indexes, expiring cursors and temporary indexes,
//! and purging large indexes before they are dropped.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::net::{Awaited, Connection};
use slotwise_dispatch::client::PlanFn;
use slotwise_dispatch::distributed::{self, Network};
use slotwise_dispatch::query::Reader;
use slotwise_dispatch::spec::Behavior;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::resp::request::{Args, Caller, OwnedArgs};
use slotwise_search::catalog::Definition;
use slotwise_search_commands::distributed::{is_shared_change, tick};
use slotwise_search_commands::{
    drop_index, is_permitted, purge_batch, purged_by_merge, will_delete_documents,
};
use slotwise_shard::Shard;
use slotwise_shard::mesh::Place;
use slotwise_shard::search::DB;

use crate::context::{Context, Held, shard_refs};
use crate::core::{COMMANDS_MAX, Core};
use crate::request::pipeline::Disposition;

/// The work is proportional to the number of indexes, so its interval grows by a millisecond for this many.
const INDEXES_PER_MS: usize = 2;
/// The requests that a writer may run in one turn while indexing is behind, since each may have to index a document.
const THROTTLED_COMMANDS_MAX: u32 = 32;
/// How long that limit outlasts its cause.
const THROTTLE_MS: i64 = 20;

/// The deletion of an index's documents.
struct Purge {
    definition: Arc<Definition>,
    /// The connection whose request drops the index afterwards.
    client: Option<Place>,
    /// Another node has dropped the index. If the connection closes, the next reconciliation repeats its request.
    is_merge: bool,
}

impl Context {
    /// On the first core: gives the workers of distributed queries the current slot map and configuration.
    pub(super) fn publish_network(&self) {
        if let Some(map) = self.slots.map().filter(|_| self.index == 0) {
            Network {
                map: map.clone(),
                config: self.config.clone(),
                server: self.server.clone(),
            }
            .publish();
        }
    }

    /// Whether the documents of an index are deleted incrementally.
    fn needs_purge(&self, shard: &Shard, definition: &Definition) -> bool {
        let local = shard
            .local_index(definition)
            .map_or(0, |it| it.0.index.len() as u64);
        local.max(self.server.observatory.search_documents(definition.id))
            > self.config.atomic_drop_max
    }

    /// Throttles the writers of all cores if this shard needs that.
    pub(super) fn note_index_backlog(&self, shard: &Shard) {
        let (until, now_ms) = (
            &self.server.indexing_behind_until_ms,
            self.clock.steady_ms(),
        );
        if shard.is_indexing_behind() && until.load(Relaxed) < now_ms + THROTTLE_MS / 2 {
            until.store(now_ms + THROTTLE_MS, Relaxed);
        }
    }

    /// The requests that a connection may run in this turn.
    #[inline]
    pub(super) fn request_budget(&self, connection: &Connection) -> u32 {
        let is_throttled = self.shard.as_ref().is_some_and(|shard| shard.has_indexes())
            && connection.has_written
            && !connection.client.primary
            && self.clock.steady_ms() < self.server.indexing_behind_until_ms.load(Relaxed);
        if is_throttled {
            THROTTLED_COMMANDS_MAX
        } else {
            COMMANDS_MAX
        }
    }
}

impl Core {
    /// Publishes the state of the home shard's indexes for INFO, after a millisecond at most of indexing the latest writes.
    pub(super) fn publish_indexes(&mut self) {
        self.cx.with_home(|cx, shard| {
            let begun = ticks();
            shard.index_changes(&|| cx.ns_since(begun) > 1_000_000);
            cx.server.observatory.core(cx.index).indexes.publish(shard);
            // The next tick publishes again, even if the last index is dropped before it.
            cx.cron.search_ms.get_or_insert(0);
        });
    }

    pub(super) fn search_tick(&mut self) {
        self.resume_deferred_writes(); // the shard may have been lent when loading ended

        let cx = &mut self.cx;
        cx.publish_network();
        if cx.index == 0 {
            let change = cx
                .links
                .allowance
                .queries
                .check_cursors(cx.clock.steady_ms());
            cx.server.observatory.stalled_bytes.add(cx.index, change);
        }
        if !self.migrations.is_idle() {
            distributed::expire_holds();
        }
        if let Some(shard) = cx.shard.as_ref().filter(|_| cx.index == 0) {
            tick(shard);
        }
        let (now_ms, due_ms) = (cx.clock.steady_ms(), cx.cron.search_ms);
        let Some(shard) = cx
            .shard
            .as_mut()
            .filter(|it| due_ms.map_or(it.has_indexes(), |at| at <= now_ms))
        else {
            return;
        };
        let interval_ms = shard.catalog().indexes.len() / INDEXES_PER_MS;
        cx.cron.search_ms = shard.has_indexes().then_some(now_ms + interval_ms as i64);
        shard.pause_backfills(self.memory.is_exhausted());
        cx.server.observatory.core(cx.index).indexes.publish(shard);
        if cx.index == 0 {
            shard
                .catalog()
                .indexes
                .values()
                .for_each(|it| _ = it.cursors.expire(now_ms));
            if !shard.expired_indexes().is_empty() {
                cx.begin_all_shards_task(Core::expire_indexes);
            }
        }
    }

    fn expire_indexes(&mut self, held: &mut Held) {
        for definition in held[0].expired_indexes() {
            if self.cx.needs_purge(&held[0], &definition) {
                let purge = Purge {
                    definition,
                    client: None,
                    is_merge: false,
                };
                self.begin_purge(held, purge);
            } else {
                self.apply_drop(held, drop_index, &[&definition.schema.name, b"DD"]);
            }
        }
    }

    /// Defers a request that drops a large index with its documents, until a purge has deleted them. It is then admitted again.
    pub(super) fn defer_large_drop(
        &mut self,
        connection: &mut Connection,
        command: &Registered,
        args: &Args<'_>,
    ) -> Option<Disposition> {
        let client = &connection.client;
        let is_merge = command.is(Behavior::MergesCatalog);
        if client.primary
            || args.db() != DB
            || !(is_merge || command.is(Behavior::DropsIndex))
            || is_shared_change(self.cx.slots.map(), client, command)
        {
            return None;
        }
        let Some(shard) = self.cx.shard.as_ref() else {
            return Some(Disposition::Wait);
        };
        if !(is_merge || will_delete_documents(shard, command.spec.name, args))
            || !is_permitted(shard, &Reader::of(client, command, args), args)
        {
            return None;
        }
        let dropped = match is_merge {
            true => purged_by_merge(shard, args),
            false => vec![shard.catalog().find(args.get(1))?.clone()],
        };
        let is_due = |it: &&Arc<Definition>| {
            !it.usage.is_purged.load(Relaxed) && self.cx.needs_purge(shard, it)
        };
        let Some(definition) = dropped.iter().find(is_due).cloned() else {
            // If the request fails, the next one needs a purge of its own.
            dropped
                .iter()
                .for_each(|it| it.usage.is_purged.store(false, Relaxed));
            return None;
        };
        let reason = Awaited::Purge(definition.id);
        let purge = Purge {
            definition,
            client: Some(connection.place),
            is_merge,
        };
        self.cx
            .begin_all_shards_task(move |core, held| core.begin_purge(held, purge));
        Some(self.clients.suspended.defer(&self.cx, connection, reason))
    }

    fn begin_purge(&mut self, held: &mut Held, purge: Purge) {
        held.iter_mut()
            .for_each(|shard| shard.begin_purge(&purge.definition));
        self.continue_purge(held, purge);
    }

    fn continue_purge(&mut self, held: &mut Held, purge: Purge) {
        let definition = purge.definition.clone();
        let left: Option<usize> = held.iter().map(|it| it.unpurged(&definition)).sum();
        if left > Some(0) {
            self.apply_drop(held, purge_batch, &[&definition.schema.name]);
            return self
                .cx
                .begin_all_shards_task(move |core, held| core.continue_purge(held, purge));
        }
        held.iter_mut()
            .for_each(|shard| shard.end_purge(&definition));
        if purge
            .client
            .is_some_and(|it| self.clients.connections.is_open(it))
        {
            definition.usage.is_purged.store(true, Relaxed);
        } else if left.is_none() || purge.is_merge {
            definition.touch(held[0].now);
        } else if held[0].shares_catalog() {
            // With DD, the other nodes delete their documents too.
            self.apply_drop(held, drop_index, &[&definition.schema.name, b"DD"]);
        } else {
            self.apply_drop(held, drop_index, &[&definition.schema.name]);
        }
        self.clients
            .retry(&mut self.cx, Awaited::Purge(definition.id));
    }

    /// Runs and propagates `plan` as an FT.DROPINDEX without a client.
    fn apply_drop(&mut self, held: &mut Held, plan: PlanFn, arguments: &[&[u8]]) {
        let command = self
            .cx
            .table
            .all()
            .iter()
            .find(|it| it.spec.name == "FT.DROPINDEX");
        let command = command.expect("the table has all commands");
        let args: OwnedArgs = [command.spec.name.as_bytes()]
            .iter()
            .chain(arguments)
            .copied()
            .collect();
        let outer = self.cx.dependency.take();
        self.apply_plan(
            &mut shard_refs(held),
            command,
            plan,
            &args.args(Caller::default()),
            &mut Vec::new(),
        );
        self.cx.dependency.set(outer);
    }
}
