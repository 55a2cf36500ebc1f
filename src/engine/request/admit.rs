//! Decides whether a request may run now, by the state of its client, the server and the cluster.
//!
//! A plain client of a server without restrictions passes after one check. All others take the slow way: permissions, MULTI's queue,
//! CLIENT REPLY, CLIENT PAUSE, memory, MONITOR.

use crate::net::{Awaited, Connection};
use slotwise_dispatch::admit;
use slotwise_dispatch::client::{Client, Multi, Queued, ReplyMode};
use slotwise_dispatch::script_lookup::Lookup;
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{Args, KeyHash, OwnedArgs};
use slotwise_shard::mesh::locks::Lock;
use slotwise_store::persistence::Trouble;

use crate::clients::Clients;
use crate::clients::in_flight::measure_results;
use crate::clients::monitor::show_on_arrival;
use crate::cluster::transfer::holds_back;
use crate::context::Context;
use crate::core::Core;
use crate::eviction::{Memory, Room};
use crate::output::unaffected::{note_read, note_refusal};
use crate::persistence::load::check_loading;
use crate::replication::member::dismiss_misdirected_publisher;
use crate::request::checks::{self, Obstacle};
use crate::request::parse::{Found, Item, resolve_command};
use crate::request::pipeline::Disposition;
use crate::request::reply_limit::Verdict;

impl Clients {
    /// Answers or suspends a request that has not passed the admission checks.
    #[cold]
    fn stop_at(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        (command, args): (&'static Registered, &Args<'_>),
        obstacle: Obstacle,
    ) -> Disposition {
        let error = match obstacle {
            Obstacle::Paused | Obstacle::Throttled => {
                connection.is_paused =
                    matches!(obstacle, Obstacle::Paused) && connection.batch.is_none();
                return self.suspended.defer(cx, connection, Awaited::Pause);
            }
            Obstacle::NeedsShard => return Disposition::Wait,
            Obstacle::Refused(refusal) => {
                note_refusal(cx, connection);
                return self.reject(cx, connection, command, args, refusal);
            }
            Obstacle::Redirected(error) => error,
        };
        // ASK and TRYAGAIN reveal that a key is missing.
        if error.as_bytes().starts_with(b"MOVED ") || error.as_bytes().starts_with(b"CLUSTERDOWN ")
        {
            note_refusal(cx, connection);
        } else {
            connection.exposure.add_all(0);
        }
        cx.counters_of(command).rejected.add(1);
        match is_exec(command) {
            true => self.abort_exec(cx, connection, &error),
            false => self.refuse(cx, connection, &error),
        }
    }

    /// Stops a request if its client's unread replies endanger the process.
    #[cold]
    fn limit_pipeline(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        command: &'static Registered,
    ) -> Option<Disposition> {
        let bytes = [connection.output.allocated(), connection.output.owed()];
        match cx.check_replies(command, bytes, &mut connection.limit_reached_at) {
            Verdict::Run => None,
            Verdict::Refuse => {
                Some(self.refuse_command(cx, connection, command, &ErrorReply::REPLIES_OVER_BUDGET))
            }
            Verdict::Close => {
                self.close_over_budget(cx, connection);
                Some(Disposition::Stop)
            }
        }
    }

    /// Updates the admission state that other threads change: busy scripts, disk errors, replicas and snapshot memory.
    #[inline]
    pub(crate) fn update_restrictions(&mut self, cx: &mut Context) {
        cx.restrictions.busy = cx.scripting.is_busy();
        cx.journal_gates.is_on = cx.uses_journal();
        cx.update_disk_trouble();
        let config = &cx.config;
        cx.restrictions.lacks_replicas =
            config.min_replicas_to_write > 0 && cx.server.replication.lacks(config);
        let is_memory_full = cx.server.persistence.saves.is_memory_full();
        if is_memory_full != cx.restrictions.snapshot_memory_full {
            cx.set_snapshot_memory_full(is_memory_full);
            if !is_memory_full {
                self.retry(cx, Awaited::Pause);
            }
        }
    }
}

impl Context {
    /// Updates the disk error for which writes are refused.
    #[inline]
    pub(crate) fn update_disk_trouble(&mut self) {
        let config = &self.config;
        let stops_writes = || config.stop_writes_on_bgsave_error && !config.save.is_empty();
        // The logs end a moment after `CONFIG SET appendonly no` has replied. Their errors must refuse no write meanwhile.
        let applies = |trouble: &Trouble| config.appendonly || *trouble == Trouble::Snapshot;
        let trouble = self.server.persistence.trouble(stops_writes);
        self.restrictions.trouble = trouble.filter(applies);
    }
}

impl Core {
    /// Whether writes may have to wait for replication, a snapshot, a slot migration or eviction, while reads continue.
    #[inline]
    pub(super) fn throttles_writes(&self) -> bool {
        let restrictions = &self.cx.restrictions;
        restrictions.stream_backpressure
            | restrictions.snapshot_memory_full
            | self.memory.delays_writes()
            || self.cx.slots.map().is_some_and(|map| map.holds_writes())
    }

    /// Suspends a request if one of the `later` ones that depend on it (`dependent.rs`) is such a write.
    #[cold]
    pub(super) fn await_throttles(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        later: &[Item],
    ) -> Option<Disposition> {
        let client = &connection.client;
        if client.primary
            || !client.authenticated
            || self.cx.refuses_most()
            || !self.throttles_writes()
        {
            return None;
        }
        let (cx, memory) = (&self.cx, &self.memory);
        let reason = later.iter().find_map(|item| {
            let args = &mut item.hashed_args(all);
            let command = resolve_command(cx, args, item).ok()?.command;
            if checks::is_throttled(cx, client, command, args)
                || holds_back(cx, command, args, client)
            {
                return Some(Awaited::Pause);
            }
            let needs_room = admit::needs_memory(command, client)
                || matches!(command.spec.run, Run::Script { .. });
            // A paused server evicts nothing.
            (needs_room && memory.delays_writes() && !cx.pause.is_on()).then_some(Awaited::Memory)
        })?;
        Some(self.clients.suspended.defer(cx, connection, reason))
    }

    /// Admits a request. A plain client of a server without restrictions passes after one check. Returns whether the reply is
    /// suppressed (CLIENT REPLY), or what follows if the command does not run now. It `is_alone` if it joins no batch.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        connection: &mut Connection,
        found: Found,
        args: &mut Args<'_>,
        previous: Option<&'static Registered>,
        is_alone: bool,
    ) -> Result<bool, Disposition> {
        let command = found.command;
        if self.cx.links.locks.has_any()
            && connection.client.authenticated
            && let Some(disposition) =
                self.long
                    .await_keys(&self.cx, &mut self.clients, connection, command, args)
        {
            return Err(disposition);
        }
        if connection.output.blocks() > 0
            && let Some(disposition) =
                self.clients
                    .limit_pipeline(&mut self.cx, connection, command)
        {
            return Err(disposition);
        }
        if self.memory.is_short() {
            measure_results(&self.cx, connection);
            connection.batch.iter_mut().for_each(|it| it.measure());
        }
        let room = if self.memory.is_short()
            && connection.client.authenticated
            && admit::needs_memory(command, &connection.client)
        {
            self.memory.make_room(&mut self.cx, &mut self.clients)
        } else if self.memory.is_short() && matches!(command.spec.run, Run::Script { .. }) {
            // A script waits for eviction like a write. Whether it is refused depends on what it does.
            match self.memory.make_room(&mut self.cx, &mut self.clients) {
                Room::Later if !connection.client.primary => Room::Later,
                _ => Room::Enough,
            }
        } else {
            Room::Enough
        };
        let mut muted = false;
        if !connection.client.is_plain()
            || self.cx.has_restrictions()
            || room != Room::Enough
            || command.spec.flags.any(self.cx.restrictions.refused)
        {
            if connection.client.primary {
                if connection.batch.is_some() && self.cx.has_monitors() {
                    return Err(Disposition::Wait);
                }
                if self
                    .following
                    .admit_feed(&mut self.cx, connection, command, args)
                {
                    return Err(Disposition::Next);
                }
            } else {
                if connection.client.tracking.is_some() {
                    if self.cx.shard.is_none() && is_alone {
                        return Err(Disposition::Wait);
                    }
                    end_caching(&mut connection.client, previous);
                }
                if connection.client.asking {
                    if connection.batch.is_some() {
                        return Err(Disposition::Wait);
                    }
                    end_asking(&mut connection.client, previous);
                }
                if let Some(disposition) =
                    self.admit_in_full(connection, command, args, room, is_alone)
                {
                    return Err(disposition);
                }
                muted = connection.client.reply_mode != ReplyMode::On;
                args.caller = connection.client.caller();
            }
        }
        if let Some(map) = self.cx.slots.map()
            && !(command.first_key > 0
                && matches!(command.spec.run, Run::Shard(_))
                && map.serves(found.slot))
            && let Err(obstacle) = checks::check_slot(&self.cx, &connection.client, command, args)
        {
            return Err(self
                .clients
                .stop_at(&mut self.cx, connection, (command, args), obstacle));
        }
        if self.cx.restrictions.notes_reads {
            note_read(&self.cx, connection, command, args, found.slot);
        }
        Ok(muted)
    }

    /// The slow way: restrictions, MULTI's queue, CLIENT REPLY, CLIENT PAUSE, MONITOR. `None` lets the command run.
    #[cold]
    fn admit_in_full(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        room: Room,
        is_alone: bool,
    ) -> Option<Disposition> {
        self.cx.restrictions.out_of_memory = room == Room::Nothing;
        // A replica refuses a request only after it is known that the request is for this node.
        if connection.client.is_plain_but_restricted()
            && !connection.client.redirects
            && !self.cx.has_restrictions()
            && !self.cx.restrictions.read_only
            && !self.cx.restrictions.snapshot_memory_full
            && room == Room::Enough
        {
            // Permissions do not depend on the open batch.
            let outcome = admit::admit(
                &self.cx.config,
                command,
                &connection.client,
                args,
                self.cx.restrictions,
            );
            return outcome.err().map(|refusal| {
                self.clients
                    .reject(&mut self.cx, connection, command, args, refusal)
            });
        }
        // Requests in the open batch may free memory.
        if connection.batch.is_some() && room != Room::Enough {
            return Some(Disposition::Wait);
        }
        if connection.client.announcing && !command.changes_subscriptions() {
            connection.state.wait_for(Awaited::Confirmation);
            return Some(Disposition::Wait);
        }
        connection.client.take_turn();
        if self.cx.restrictions.loading {
            check_loading(&mut self.cx);
        }
        if let Err(obstacle) = checks::check(&self.cx, &connection.client, command, args) {
            return Some(
                self.clients
                    .stop_at(&mut self.cx, connection, (command, args), obstacle),
            );
        }
        if self.cx.restrictions.read_only && command.publishes() {
            dismiss_misdirected_publisher(&self.cx, connection);
        }
        if room == Room::Later {
            return Some(
                self.clients
                    .suspended
                    .defer(&self.cx, connection, Awaited::Memory),
            );
        }
        if let Some(multi) = &mut connection.client.multi
            && !command.spec.flags.has(Flags::IMMEDIATE)
        {
            multi.has_writing_script |=
                self.cx.scripting.scripts().is_writing_script(command, args);
            queue(multi, command, args);
            self.clients
                .write_reply(connection, |reply| reply.simple("QUEUED"));
            return Some(Disposition::Next);
        }
        if connection.client.heavy
            && let Some(disposition) = self.decode_ahead(connection, command, args)
        {
            return Some(disposition);
        }
        if is_alone {
            show_on_arrival(&mut self.cx, &connection.client, command, args);
        }
        None
    }
}

/// Ends the effect of CLIENT CACHING, which applies to the next command or transaction. `previous` is the command that ran
/// before the current one.
fn end_caching(client: &mut Client, previous: Option<&'static Registered>) {
    let last_is_client = previous
        .is_some_and(|last| last.is(Behavior::ConfiguresClient) || last.is(Behavior::ListsClients));
    if let Some(tracking) = &mut client.tracking
        && tracking.caching
        && client.multi.is_none()
        && !last_is_client
    {
        tracking.caching = false;
        client.refresh();
    }
}

/// Ends the effect of ASKING, which applies to the next command or transaction. `previous` is the command that ran before the
/// current one.
fn end_asking(client: &mut Client, previous: Option<&'static Registered>) {
    let asked = previous.is_some_and(|last| last.spec.flags.has(Flags::ASKS));
    if !asked && client.multi.is_none() {
        client.asking = false;
        client.refresh();
    }
}

/// Queues a command between MULTI and EXEC.
pub fn queue(multi: &mut Multi, command: &'static Registered, args: &Args<'_>) {
    multi.input_bytes += args
        .iter_from(0)
        .map(|it| it.len() + size_of::<usize>())
        .sum::<usize>();
    let (key, args) = (args.hashed_key(), OwnedArgs::copy_of(args));
    multi.bytes += args.size();
    multi.queue.push(Queued { command, args, key });
}

/// Whether these well-formed requests, which have one key at most and these flags between them, pass admission without any effect.
#[inline]
pub(super) fn admits_all(
    cx: &Context,
    memory: &Memory,
    client: &Client,
    flags: Flags,
    items: &[Item],
) -> bool {
    let map = cx.slots.map().filter(|_| !client.primary);
    let is_locked = |&Item { hash, slot, .. }: &Item| {
        let key = KeyHash::new(hash, slot);
        [
            Lock::against_writes(key),
            Lock::against_jobs(key),
            Lock::against_slot_writes(slot),
        ]
        .into_iter()
        .any(|name| cx.links.locks.waiters(name).is_some())
    };
    (client.is_plain() || client.primary)
        && !(cx.has_restrictions() || memory.is_short())
        && (client.primary || !(cx.has_backpressure() || flags.any(cx.restrictions.refused)))
        && map.is_none_or(|map| items.iter().all(|it| map.serves(it.slot)))
        && !(cx.links.locks.has_any() && items.iter().any(is_locked))
}
