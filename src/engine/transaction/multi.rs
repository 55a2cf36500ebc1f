//! MULTI, EXEC and WATCH as a core runs them.
//!
//! An EXEC joins the connection's batch, unless it needs only the home shard or has commands about the client or the server. Such an
//! EXEC is an exclusive task on its home core (`transaction/schedule.rs`). If a command has to ask other cores, the queue continues
//! after the answer, with the same shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::net::{Awaited, Connection};
use slotwise_dispatch::client::{Client, Queued, ReplyMode, Watching};
use slotwise_dispatch::script_lookup::Lookup;
use slotwise_dispatch::spec::{Behavior, Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::in_flight::{Buffered, allocated};
use slotwise_foundation::resp::request::{Args, OwnedArgs, Span};
use slotwise_foundation::resp::{ErrorReply, Insertion, Reply};
use slotwise_shard::acl;
use slotwise_shard::mesh::control_message::ControlAsk;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::{Owners, plan};
use slotwise_store::keyspace::watch::WatchToken;

use crate::clients::Clients;
use crate::clients::monitor::{monitor_lines, send_to_monitors};
use crate::clients::permissions::check_again;
use crate::cluster::exec::needs_key_count;
use crate::cluster::migrate_wait::{CommitWait, MigrateCheck};
use crate::cluster::slots::{redirection_on_held, split_rule_on_held};
use crate::context::{Context, Held, begin_unit_on, shard_for};
use crate::core::Core;
use crate::eviction::Room;
use crate::persistence::log::end_unit_on;
use crate::replication::apply::replay_held;
use crate::request::plan::Plan;
use crate::request::reply_limit::Verdict;
use crate::request::window::need_of;
use crate::transaction::pending::ShardsTask;

/// Memory of a watched key beside its name: the client and the shard both keep it.
const WATCH_BYTES: usize = 96;

/// A running EXEC.
pub(crate) struct Exec {
    pub queue: std::vec::IntoIter<Queued>,
    pub watching: Option<Box<Watching>>,
    pub held: Held,
    pub out: Vec<u8>,
    /// The large replies and long strings, which belong into `out`.
    inserted: Vec<Insertion>,
    /// Their length. All of it counts toward the limits, because the EXEC may overwrite each string that it has read.
    inserted_bytes: usize,
    /// The memory of those that no key holds.
    owned_bytes: usize,
    /// The replies exceed a limit, so they are dropped and the client is closed.
    is_over_budget: bool,
    /// The memory of the commands that have not run, and that of the replies.
    queue_memory: Buffered,
    reply_memory: Buffered,
    pub started: bool,
    /// Its shards need the new slot map before they are released.
    pub changes_slots: bool,
    /// One of the commands that it has begun is a MIGRATE.
    pub has_migrated: bool,
    /// In lossless mode: when its MIGRATE commands may send keys.
    pub migrate_check: Option<MigrateCheck>,
    /// Set while it waits for the commit of those keys, before it has started.
    pub commit_wait: Option<CommitWait>,
    /// Barriers of its commands, awaited last to first once its shards are released ([`ControlAsk::barrier`]).
    pub barriers: Vec<ControlAsk>,
    /// CLIENT REPLY suppresses replies at present.
    pub muted: bool,
    /// EXEC itself.
    pub command: &'static Registered,
    /// Clock ticks at its beginning.
    pub begun: u64,
    /// What monitors see of its commands, sent as one block.
    pub block: Vec<u8>,
    /// The request, if there are monitors. They see it after the commands, in the database that those have selected.
    pub shown: Option<OwnedArgs>,
}

impl Exec {
    /// Keeps the reply written from `start` on, or removes it if CLIENT REPLY (`mode`) suppresses it. Within EXEC, OFF and ON
    /// apply from there on; SKIP is for the first command after EXEC. As in Redis the array's header has announced all replies
    /// by then.
    pub fn mute(&mut self, mode: ReplyMode, start: usize) {
        match mode {
            ReplyMode::On => self.muted = false,
            ReplyMode::Off => self.muted = true,
            ReplyMode::Skip | ReplyMode::SkipNext => {}
        }
        let earlier = self.inserted.len();
        for shard in &mut self.held {
            self.inserted
                .extend(std::mem::take(&mut shard.shared_strings));
        }
        if self.muted || self.is_over_budget {
            self.out.truncate(start);
            self.inserted.truncate(earlier);
        } else if self.inserted.len() == earlier {
            let detached = Insertion::detach(&mut self.out, start, start + self.inserted_bytes);
            self.inserted.extend(detached);
        }
        for inserted in &mut self.inserted[earlier..] {
            inserted.adopt();
            self.inserted_bytes += inserted.text.len();
            self.owned_bytes += inserted.owned_bytes();
        }
        self.reply_memory
            .set(allocated(&self.out) + self.owned_bytes);
    }
}

impl Clients {
    /// Sends the reply of EXEC. The client may rely on all its effects then.
    pub fn answer_exec(&mut self, cx: &mut Context, connection: &mut Connection, exec: Exec) {
        connection.state.end_wait(Awaited::Task);
        // Replies that CLIENT REPLY suppresses have been removed.
        match exec.is_over_budget {
            true => self.close_over_budget(cx, connection),
            false => connection.output.append(exec.out, exec.inserted),
        }
        if connection.client.reply_mode == ReplyMode::Skip {
            connection.client.reply_mode = ReplyMode::On;
        }
        connection.output.close_reply();
        self.subscribers.await_confirmation(cx, connection);
        self.await_own_pushes(cx, connection);
        if !connection.state.is_waiting() {
            self.resume(cx, connection);
        }
    }

    /// Runs WATCH with the shards of its keys.
    pub fn watch_held(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        args: &OwnedArgs,
        held: &mut Held,
    ) {
        let db = connection.client.db;
        let watching = watching_of(cx, &mut connection.client);
        for bytes in args.args(Default::default()).iter_from(1) {
            if shard_for(held, bytes)
                .is_some_and(|it| it.begin_watch(&watching.token, db as usize, bytes))
            {
                watching.keys.push((db, bytes.into()));
                watching.bytes += bytes.len() + WATCH_BYTES;
            }
        }
        self.write_reply(connection, |reply| reply.ok());
    }
}

impl Core {
    /// Runs EXEC. If it is `batched`, it joins the batch with that plan and those shards. Otherwise it finds out which shards it needs.
    pub(crate) fn exec(
        &mut self,
        connection: &mut Connection,
        batched: Option<(&Plan, &[u16])>,
        command: &'static Registered,
        args: &Args<'_>,
    ) {
        let mut shown = Vec::new();
        monitor_lines(&self.cx, &mut shown, &connection.client, command, args);
        let begun = self.cx.clock.last();
        self.cx.note_change(connection, false);
        let multi = connection.client.multi.take();
        let has = |flag| {
            multi
                .iter()
                .flat_map(|it| &it.queue)
                .any(|it| it.command.spec.flags.has(flag))
        };
        // Memory may have run out since the commands were queued.
        let (error, is_rejected) = match &multi {
            None => (Some(ErrorReply::EXEC_WITHOUT_MULTI), false),
            Some(multi) if multi.refused => (Some(ErrorReply::EXEC_ABORT), false),
            _ if self.memory.is_short()
                && !connection.client.primary
                && has(Flags::DENYOOM)
                // Earlier requests of the batch may free memory, so the holder of the shard decides.
                && !connection.batch.as_ref().is_some_and(|batch| batch.writes())
                && self.memory.make_room(&mut self.cx, &mut self.clients) == Room::Nothing =>
            {
                (
                    Some(ErrorReply::exec_abort(&ErrorReply::OUT_OF_MEMORY)),
                    true,
                )
            }
            _ => (None, false),
        };
        if let Some(error) = error {
            if multi.is_some() {
                forget_watches(&mut self.cx, connection);
            }
            send_to_monitors(&mut self.cx, shown);
            self.clients.write_error(&self.cx, connection, &error);
            if is_rejected {
                return self.cx.counters_of(command).rejected.add(1);
            }
            self.cx.counters_of(command).failed.add(1);
            return self
                .command_log
                .ran_since(&mut self.cx, command, args, begun, 0);
        }
        let multi = multi.expect("an EXEC without MULTI was refused");
        let watching = connection.client.watching.take();
        if let Some((plan, owners)) = batched {
            self.add_exec(connection, plan, owners, &multi.queue, watching);
            return self
                .command_log
                .ran_since(&mut self.cx, command, args, begun, 0);
        }
        let mut owners = Owners::new();
        let mut needs_any = false;
        for queued in &multi.queue {
            let (command, args) = (queued.command, queued.args(connection.client.caller()));
            let needs_all = match command.spec.run {
                // MIGRATE has keys. DEBUG may need every shard, and is never used where speed matters.
                Run::Client(_) => {
                    !command.spec.keys.is_empty()
                        || command.changes_subscriptions()
                        || command.is(Behavior::InspectsData)
                        || needs_key_count(command, &args)
                }
                Run::Script { source, .. } => {
                    let known = self.cx.scripting.scripts().known(source, &args);
                    connection.client.primary || !known.is_some_and(|it| it.is_confined)
                }
                _ => false,
            };
            let need = need_of(&self.cx, command, &args, needs_all);
            needs_any |= !matches!(command.spec.run, Run::Client(_));
            plan::merge(&mut owners, &need.owners);
        }
        for (_, key) in watching.iter().flat_map(|it| &it.keys) {
            self.cx.add_owner(&mut owners, key);
        }
        if needs_any && owners.is_empty() {
            plan::merge(&mut owners, &[self.cx.index as u16]);
        }
        let mut exec = Box::new(Exec {
            queue_memory: std::mem::take(&mut connection.pacing.queued),
            reply_memory: Buffered::default(),
            queue: multi.queue.into_iter(),
            watching,
            held: Held::new(),
            out: Vec::new(),
            inserted: Vec::new(),
            inserted_bytes: 0,
            owned_bytes: 0,
            is_over_budget: false,
            started: false,
            changes_slots: false,
            has_migrated: false,
            migrate_check: None,
            commit_wait: None,
            barriers: Vec::new(),
            muted: false,
            command,
            begun,
            block: Vec::new(),
            shown: (!shown.is_empty()).then(|| OwnedArgs::copy_of(args)),
        });
        if owners.is_empty() {
            connection.state.wait_for(Awaited::Task);
            let changes_role = |queued: &Queued| queued.command.is(Behavior::ChangesRole);
            if exec.queue.as_slice().iter().any(changes_role) && !connection.client.primary {
                exec.barriers = vec![ControlAsk::UnlockRole, ControlAsk::LockRole];
                self.questions
                    .await_barriers(&mut self.cx, &mut self.clients, connection, exec);
            } else {
                self.resume_exec(connection, exec, &[]);
            }
        } else {
            self.run_exclusive(connection, owners.to_vec(), ShardsTask::Exec(exec));
        }
    }

    /// Runs the queue, or continues it after a question has been answered. Returns the shards when EXEC has ended, unless it
    /// has already returned them to their cores.
    pub(crate) fn run_exec(
        &mut self,
        connection: &mut Connection,
        mut exec: Box<Exec>,
    ) -> Option<Held> {
        if connection.client.primary {
            replay_held(&mut exec.held, true);
        }
        if !exec.started
            && exec
                .queue
                .as_slice()
                .iter()
                .any(|it| it.command.changes_subscriptions())
        {
            self.post_pushes(&mut exec.held);
            self.clients
                .deliver_mailed(&mut self.cx, &mut Some(connection)); // its confirmations follow all earlier messages
        }
        self.clients.outbox.begin_exec();
        if !exec.started {
            exec.started = true;
            exec.muted = connection.is_muted();
            if let Some(watching) = &exec.watching
                && end_watch_on(&self.cx, &mut exec.held, &watching.token, &watching.keys)
            {
                let resp3 = connection.client.resp3;
                Reply::new(&mut exec.out, resp3).null_array();
                exec.mute(connection.client.reply_mode, 0);
                return self.end_exec(connection, *exec);
            }
            let caller = connection.client.caller();
            let queued = exec
                .queue
                .as_slice()
                .iter()
                .map(|it| (it.command, it.args.args(caller)));
            if let Some(error) = redirection_on_held(&self.cx, &exec.held, &caller, queued) {
                self.cx.count_error(&error);
                Reply::new(&mut exec.out, connection.client.resp3).error(&error);
                exec.mute(connection.client.reply_mode, 0);
                return self.end_exec(connection, *exec);
            }
            begin_unit_on(&mut exec.held);
            let resp3 = connection.client.resp3;
            Reply::new(&mut exec.out, resp3).array(exec.queue.len());
            exec.mute(connection.client.reply_mode, 0);
        }
        while let Some(queued) = exec.queue.next() {
            let mut caller = connection.client.caller();
            caller.deny_blocking = true;
            caller.borrows = matches!(queued.command.spec.run, Run::Shard(_) | Run::Keys { .. });
            let args = queued.args(caller);
            let start = exec.out.len();
            exec.queue_memory
                .set(exec.queue_memory.get().saturating_sub(queued.args.size()));
            let refusal = check_again(
                &self.cx,
                connection,
                acl::Context::Multi,
                queued.command,
                &args,
            );
            let (bytes, mut is_too_large) = (start + exec.inserted_bytes, false);
            if bytes >= Insertion::DETACHED_MIN && !caller.primary {
                let verdict = self.cx.check_replies(
                    queued.command,
                    [bytes; 2],
                    &mut connection.limit_reached_at,
                );
                is_too_large = verdict == Verdict::Refuse;
                exec.is_over_budget |=
                    verdict == Verdict::Close || bytes > self.cx.reply_budget(connection);
            }
            let mut refusal = refusal
                .map(|it| it.into_exec_reply())
                .or(is_too_large.then_some(ErrorReply::REPLIES_OVER_BUDGET));
            if exec.has_migrated && refusal.is_none() {
                refusal = split_rule_on_held(&self.cx, &exec.held, queued.command, &args);
            }
            exec.has_migrated |= queued.command.spec.flags.has(Flags::MOVES_KEYS);
            if let Some(error) = refusal {
                self.cx.failed(queued.command, &error, &mut exec.out, start);
                exec.mute(connection.client.reply_mode, start);
                continue;
            }
            let handler = match queued.command.spec.run {
                Run::Client(handler) => handler,
                other => {
                    monitor_lines(
                        &self.cx,
                        &mut exec.block,
                        &connection.client,
                        queued.command,
                        &args,
                    );
                    let Exec {
                        held, out, block, ..
                    } = &mut *exec;
                    if let Run::Script { .. } = other {
                        let stays = self.run_script(
                            &connection.client,
                            held,
                            queued.command,
                            &args,
                            out,
                            false,
                        );
                        assert!(stays, "EXEC has all shards that a script can need");
                        block.append(self.cx.scripting.lines());
                        self.clients.write_postponed(&mut self.cx, connection);
                    } else {
                        self.run_held_for(&connection.client, held, queued.command, &args, out);
                    }
                    exec.mute(connection.client.reply_mode, start);
                    continue;
                }
            };
            for shard in &exec.held {
                self.cx.publish_shard(shard);
            }
            let step = self.clients.call_client(
                &mut self.cx,
                &mut self.command_log,
                connection,
                (queued.command, &args),
                &mut exec.out,
                handler,
            );
            monitor_lines(
                &self.cx,
                &mut exec.block,
                &connection.client,
                queued.command,
                &args,
            );
            let place = (queued.command, &args, start);
            exec = self.take_step_in_exec(connection, exec, place, step)?;
            exec.mute(connection.client.reply_mode, start);
        }
        self.end_exec(connection, *exec)
    }

    fn end_exec(&mut self, connection: &mut Connection, mut exec: Exec) -> Option<Held> {
        let mut held = std::mem::take(&mut exec.held);
        end_unit_on(&self.cx, &mut held);
        if exec.changes_slots {
            held.iter_mut()
                .for_each(|shard| self.cx.slots.share_map(shard));
        }
        if connection.client.primary {
            replay_held(&mut held, false);
        }
        let mut block = std::mem::take(&mut exec.block);
        if let Some(request) = exec.shown.take() {
            let args = request.args(connection.client.caller());
            monitor_lines(
                &self.cx,
                &mut block,
                &connection.client,
                exec.command,
                &args,
            );
        }
        send_to_monitors(&mut self.cx, block);
        self.unblock_held(&mut held);
        let (start, length) = (0, 4);
        let spans = [Span { start, length }];
        let args = Args::new(b"EXEC", &spans, connection.client.caller());
        self.command_log
            .ran_since(&mut self.cx, exec.command, &args, exec.begun, 0);
        if !exec.barriers.is_empty() {
            self.release_shards(held);
            self.questions.await_barriers(
                &mut self.cx,
                &mut self.clients,
                connection,
                Box::new(exec),
            );
            return None;
        }
        self.collect_pushes(&mut held);
        self.clients.answer_exec(&mut self.cx, connection, exec);
        Some(held)
    }

    /// Continues an EXEC after the `reply` to a command that has waited, and releases its shards when it ends.
    pub(crate) fn resume_exec(
        &mut self,
        connection: &mut Connection,
        mut exec: Box<Exec>,
        reply: &[u8],
    ) {
        let start = exec.out.len();
        exec.out.extend_from_slice(reply);
        exec.mute(connection.client.reply_mode, start);
        let outer = self.cx.dependency.take();
        let held = self.run_exec(connection, exec);
        connection
            .dependency
            .merge(self.cx.dependency.replace(outer));
        if let Some(held) = held {
            self.release_shards(held);
        }
    }
}

/// The watch of a client, which begins if it has none.
fn watching_of<'a>(cx: &Context, client: &'a mut Client) -> &'a mut Watching {
    client.watching.get_or_insert_with(|| {
        Box::new(Watching {
            counted: Arc::clone(&cx.counters().watchers),
            token: Arc::new(WatchToken::default()),
            keys: Vec::new(),
            bytes: 0,
        })
    })
}

/// Notes the keys of a WATCH that joins a batch. Returns the token with which their shards register them.
pub fn note_watched(cx: &Context, client: &mut Client, args: &Args<'_>) -> Arc<WatchToken> {
    let (db, watching) = (client.db, watching_of(cx, client));
    for key in args.iter_from(1) {
        if !watching.keys.iter().any(|it| it.0 == db && *it.1 == *key) {
            watching.keys.push((db, key.into()));
            watching.bytes += key.len() + WATCH_BYTES;
        }
    }
    watching.token.clone()
}

/// Removes a watch from the shards in `held`. True if it is broken, which includes that a watched key has expired.
pub fn end_watch_on(
    cx: &Context,
    held: &mut Held,
    token: &Arc<WatchToken>,
    keys: &[(u32, Box<[u8]>)],
) -> bool {
    for watched in keys {
        if let Some(shard) = shard_for(held, &watched.1) {
            shard.end_watch(token, std::slice::from_ref(watched));
            cx.depend_on_key(shard, &watched.1);
        }
    }
    token.is_broken()
}

/// Ends the watches of a connection.
pub fn forget_watches(cx: &mut Context, connection: &mut Connection) {
    match (connection.client.watching.take(), &mut connection.batch) {
        (Some(watching), Some(batch)) => batch.unwatched.push(*watching),
        (Some(watching), None) => forget_watch(cx, watching.token, watching.keys),
        (None, _) => {}
    }
}

/// Tells the shards that own the keys to remove a watch.
pub fn forget_watch(cx: &mut Context, token: Arc<WatchToken>, keys: Vec<(u32, Box<[u8]>)>) {
    let mut by_owner = BTreeMap::<usize, Vec<_>>::new();
    for (db, key) in keys {
        by_owner
            .entry(cx.owner_of(&key))
            .or_default()
            .push((db, key));
    }
    for (owner, keys) in by_owner {
        let message = CoreMessage::Forget {
            token: token.clone(),
            keys,
        };
        cx.deregister_on(owner, message);
    }
}
