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
use crate::context::Context;
use crate::core::Core;
use crate::eviction::{Memory, Room};
use crate::output::unaffected::{note_read, note_refusal};
use crate::persistence::load::check_loading;
use crate::replication::member::dismiss_misdirected_publisher;
use crate::replication::role::is_being_promoted;
use crate::request::checks::{self, Obstacle};
use crate::request::dispatch::RequestPlan;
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
    /// Whether writes may have to wait for replication, a pause, a slot migration or a promotion, while reads continue.
    #[inline]
    pub(super) fn may_hold_writes(&self) -> bool {
        self.restrictions.stream_backpressure || self.holds_writes() || is_being_promoted(self)
    }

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
    /// Whether writes may have to wait for a snapshot or for eviction, while reads continue. Any write can cause that.
    #[inline]
    pub(super) fn lacks_memory_for_writes(&self) -> bool {
        self.cx.restrictions.snapshot_memory_full | self.memory.delays_writes()
    }

    /// Suspends a request if one of the `later` ones in its range (`dependent.rs`) is a write that would have to wait.
    #[cold]
    pub(super) fn await_throttles(
        &mut self,
        connection: &mut Connection,
        all: &Args<'_>,
        later: &[Item],
    ) -> Option<Disposition> {
        if connection.client.primary
            || self.cx.refuses_most()
            || !(self.cx.may_hold_writes() || self.lacks_memory_for_writes())
        {
            return None;
        }
        self.cx.restrictions.out_of_memory = false; // each request is checked for that in its turn
        for item in later {
            let args = &mut item.hashed_args(all);
            let Ok(Found { command, .. }) = resolve_command(&self.cx, args, item) else {
                continue;
            };
            let cx = &self.cx;
            let clients = &mut self.clients;
            match checks::check(cx, &connection.client, command, args) {
                // That write will be dropped, and the client still gets the replies before it.
                Err(Obstacle::Paused) if connection.state.is_half_closed() => return None,
                Err(obstacle @ (Obstacle::Paused | Obstacle::Throttled)) => {
                    connection.waits_for_later_request =
                        matches!(obstacle, Obstacle::Paused) && connection.batch.is_none();
                    return Some(clients.suspended.defer(cx, connection, Awaited::Pause));
                }
                Err(Obstacle::Refused(_) | Obstacle::Redirected(_)) => continue,
                Ok(()) | Err(Obstacle::NeedsShard) => {}
            }
            let needs_room = admit::needs_memory(command, &connection.client)
                || matches!(command.spec.run, Run::Script { .. });
            // A paused server evicts nothing.
            if needs_room && self.memory.delays_writes() && !cx.pause.is_on() {
                return Some(clients.suspended.defer(cx, connection, Awaited::Memory));
            }
        }
        None
    }

    /// Makes room for a request that must not wait for eviction or for the open batch, because it is within a range (`dependent.rs`).
    /// The result is never [`Room::Later`].
    #[cold]
    fn make_room_at_once(
        &mut self,
        connection: &Connection,
        command: &Registered,
        room: Room,
        runs_inline: bool,
    ) -> Room {
        let client = &connection.client;
        let writes_now =
            runs_inline && client.multi.is_none() && admit::needs_memory(command, client);
        match (room, &connection.batch) {
            // The batch may free memory, so the holder of the shard decides.
            (Room::Nothing, Some(batch)) if batch.writes() => Room::Enough,
            // A paused write waits anyway, and must evict nothing.
            (Room::Later, _)
                if writes_now
                    && !self.cx.holds_writes()
                    && let Some(mut shard) = self.cx.shard.take() =>
            {
                let is_full =
                    self.is_out_of_memory(std::slice::from_mut(&mut shard), &client.caller());
                self.cx.shard = Some(shard);
                if is_full { Room::Nothing } else { Room::Enough }
            }
            (Room::Later, _) => Room::Enough,
            _ => room,
        }
    }

    /// Admits a request. A plain client of a server without restrictions passes after one check. Returns whether the reply is
    /// suppressed (CLIENT REPLY), or what follows if the command does not run now.
    #[inline]
    pub(super) fn admit(
        &mut self,
        connection: &mut Connection,
        found: Found,
        args: &mut Args<'_>,
        previous: Option<&'static Registered>,
        planned: RequestPlan<'_>,
    ) -> Result<bool, Disposition> {
        let command = found.command;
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
                    if self.cx.shard.is_none() && planned.runs_inline() {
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
                    self.admit_in_full(connection, command, args, room, planned)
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
        mut room: Room,
        planned: RequestPlan<'_>,
    ) -> Option<Disposition> {
        if room != Room::Enough && planned.neighbors.is_within_range() {
            room = self.make_room_at_once(connection, command, room, planned.runs_inline());
        } else if room != Room::Enough && connection.batch.is_some() {
            return Some(Disposition::Wait); // requests in the open batch may free memory
        }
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
        if connection.client.announcing && !command.changes_subscriptions() {
            connection.state.wait_for(Awaited::Confirmation);
            return Some(Disposition::Wait);
        }
        connection.client.take_turn();
        if self.cx.restrictions.loading {
            check_loading(&mut self.cx);
        }
        if let Err(obstacle) = checks::check(&self.cx, &connection.client, command, args)
            && !(matches!(obstacle, Obstacle::Throttled) && planned.neighbors.is_within_range())
        {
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
        if let Some(multi) = connection
            .client
            .multi
            .as_ref()
            .filter(|_| is_exec(command))
        {
            self.cx.write_meter.count_input(multi.input_bytes); // its commands may have been read long ago
        }
        if connection.client.heavy
            && let Some(disposition) = self.decode_ahead(connection, command, args)
        {
            return Some(disposition);
        }
        if planned.runs_inline() {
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
    // As in Redis, a transaction that can no longer run takes no further memory.
    if multi.refused {
        return;
    }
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
        && !(cx.has_restrictions() || memory.is_short() || cx.write_meter.is_on())
        && (client.primary || !(cx.has_backpressure() || flags.any(cx.restrictions.refused)))
        && map.is_none_or(|map| items.iter().all(|it| map.serves(it.slot)))
        && !(cx.links.locks.has_any() && items.iter().any(is_locked))
}
