//! A core's share of search: backpressure on writers, publishing the state of the indexes, and expiring cursors and temporary indexes.

use std::sync::atomic::Ordering::Relaxed;

use crate::command::distributed::{self, Network};
use crate::command::search::drop_expired_indexes;
use crate::net::Connection;
use crate::resp::request::{Args, Caller};
use crate::shard::Shard;

use crate::engine::context::{Context, Held, shard_refs};
use crate::engine::core::{COMMANDS_MAX, Core};

/// The work is proportional to the number of indexes, so its interval grows by a millisecond for this many.
const INDEXES_PER_MS: usize = 2;
/// The requests that a writer may run in one turn while indexing is behind, since each may have to index a document.
const THROTTLED_COMMANDS_MAX: u32 = 32;
/// How long that limit outlasts its cause.
const THROTTLE_MS: i64 = 20;

impl Context {
    /// On the first core: gives the workers of distributed queries the current slot map and configuration.
    pub(super) fn publish_network(&self) {
        if let Some(map) = self.slots.map().filter(|_| self.index == 0) {
            Network {
                map: map.clone(),
                config: self.config.clone(),
                observatory: self.observatory.clone(),
            }
            .publish();
        }
    }

    /// Throttles the writers of all cores if this shard needs that.
    pub(super) fn note_index_backlog(&self, shard: &Shard) {
        let (until, now_ms) = (
            &self.observatory.indexing_behind_until_ms,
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
            && self.clock.steady_ms() < self.observatory.indexing_behind_until_ms.load(Relaxed);
        if is_throttled {
            THROTTLED_COMMANDS_MAX
        } else {
            COMMANDS_MAX
        }
    }
}

impl Core {
    pub(super) fn search_tick(&mut self) {
        self.resume_deferred_writes(); // the shard may have been lent when loading ended

        let cx = &mut self.cx;
        cx.publish_network();
        if !self.migrations.is_idle() {
            distributed::expire_holds();
        }
        if let Some(shard) = cx.shard.as_ref().filter(|_| cx.index == 0) {
            distributed::tick(shard);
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
        let stats = shard
            .local_indexes()
            .map(|local| (local.definition.schema.clone(), shard.index_stats(local)));
        cx.observatory
            .core(cx.index)
            .indexes
            .publish(stats.collect());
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
        let command = self
            .cx
            .table
            .all()
            .iter()
            .find(|it| it.spec.name == "FT.DROPINDEX");
        let (command, args) = (
            command.expect("the table has all commands"),
            Args::new(b"", &[], Caller::default()),
        );
        let outer = self.cx.dependency.take();
        self.apply_plan(
            &mut shard_refs(held),
            command,
            drop_expired_indexes,
            &args,
            &mut Vec::new(),
        );
        self.cx.dependency.set(outer);
    }
}
