//! MULTI, EXEC and WATCH as a core runs them.
//!
//! An EXEC without data flow between shards joins the connection's batch, and so does any EXEC for one other shard. Otherwise it
//! is an exclusive transaction over the shards that its queue needs (`transaction/schedule.rs`), which runs the queue. If a command has to ask other cores, the
//! queue continues after the answer, with the same shards.

use std::sync::Arc;

use crate::base::slot::key_slot;
use crate::command::client::{Queued, ReplyMode, Watching};
use crate::command::keys::key_places;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::keyspace::watch::WatchToken;
use crate::mesh::control_message::ControlAsk;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection};
use crate::resp::request::{Args, Key, Span};
use crate::resp::{ErrorReply, Reply};
use crate::transaction::Work;

use crate::engine::core::{Core, Held};
use crate::engine::memory::evict::Room;
use crate::engine::request::plan::Path;
use crate::engine::transaction::pending::{Pending, ShardsTask};
use crate::transaction::{Owners, plan};

/// Memory of a watched key beside its name: the client and the shard both keep it.
const WATCH_BYTES: usize = 96;

/// A running EXEC.
pub(in crate::engine) struct Exec {
    pub(in crate::engine) queue: std::vec::IntoIter<Queued>,
    pub(in crate::engine) watching: Option<Box<Watching>>,
    pub(in crate::engine) held: Held,
    pub(in crate::engine) out: Vec<u8>,
    /// Messages to the client itself, which are sent after the reply.
    pub(in crate::engine) messages: Vec<u8>,
    pub(in crate::engine) started: bool,
    /// Barriers of its commands, awaited last to first once its shards are released ([`ControlAsk::barrier`]).
    pub(in crate::engine) barriers: Vec<ControlAsk>,
    /// CLIENT REPLY suppresses replies at present.
    pub(in crate::engine) muted: bool,
    /// EXEC itself.
    pub(in crate::engine) command: &'static Registered,
    /// Clock ticks at its beginning.
    pub(in crate::engine) begun: u64,
    /// What monitors see of its commands, sent as one block.
    pub(in crate::engine) block: Vec<u8>,
    /// What monitors see of EXEC itself, after the commands.
    pub(in crate::engine) shown: Vec<u8>,
}

impl Exec {
    /// Keeps the reply written from `start` on, or removes it if CLIENT REPLY (`mode`) suppresses it. Within EXEC, OFF and ON
    /// apply from there on; SKIP is for the first command after EXEC. As in Redis the array's header has announced all replies
    /// by then.
    pub(in crate::engine) fn mute(&mut self, mode: ReplyMode, start: usize) {
        match mode {
            ReplyMode::On => self.muted = false,
            ReplyMode::Off => self.muted = true,
            ReplyMode::Skip | ReplyMode::SkipNext => {}
        }
        if self.muted {
            self.out.truncate(start);
        }
    }
}

impl Core {
    /// Runs EXEC: finds out which shards it needs.
    ///
    /// `shown` is what monitors see of EXEC itself.
    pub(in crate::engine) fn exec(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        shown: Vec<u8>,
    ) {
        let begun = self.clock.last();
        connection.has_written = true;
        let Some(multi) = connection.client.multi.take() else {
            self.send_to_monitors(shown);
            self.write_error(connection, &ErrorReply::EXEC_WITHOUT_MULTI);
            self.ran_exec(connection, command, begun);
            self.counters_of(command).failed.add(1);
            return;
        };
        if multi.refused {
            self.forget_watches(connection);
            self.send_to_monitors(shown);
            self.write_error(connection, &ErrorReply::EXEC_ABORT);
            self.ran_exec(connection, command, begun);
            self.counters_of(command).failed.add(1);
            return;
        }
        // Memory may have been used up since the commands were queued. A shortage that only makes commands wait is ignored
        // here.
        let growing = |queued: &Queued| queued.command.spec.flags.has(Flags::DENYOOM);
        if self.is_short()
            && !connection.client.primary
            && multi.queue.iter().any(growing)
            && self.make_room() == Room::Nothing
        {
            self.forget_watches(connection);
            self.send_to_monitors(shown);
            self.write_error(
                connection,
                &ErrorReply::exec_abort(&ErrorReply::OUT_OF_MEMORY),
            );
            self.counters_of(command).rejected.add(1);
            return;
        }
        // Replicas may have disconnected, too.
        let writing = |queued: &Queued| queued.command.spec.flags.has(Flags::WRITE);
        if self.gates.lacks_replicas && multi.queue.iter().any(writing) {
            self.forget_watches(connection);
            self.send_to_monitors(shown);
            self.write_error(
                connection,
                &ErrorReply::exec_abort(&ErrorReply::NO_REPLICAS),
            );
            self.counters_of(command).rejected.add(1);
            return;
        }
        let watching = connection.client.watching.take();
        if self.reading.path != Path::Direct {
            let only = self.only_shard(&multi.queue);
            self.add_exec(connection, &multi.queue, only, watching, shown);
            return self.ran_exec(connection, command, begun);
        }
        let mut owners = Owners::new();
        let mut all = false;
        let mut travels = true;
        // Some command needs a shard, but any will do.
        let mut keyless = false;
        for queued in &multi.queue {
            let args = queued.args.args(connection.client.caller());
            match queued.command.spec.run {
                // DEBUG may need every shard, and is never used where speed matters.
                Run::Client(_) if queued.command.name.starts_with("debug") => {
                    (travels, all) = (false, true)
                }
                Run::Client(_) if !queued.command.spec.keys.is_empty() => {
                    (travels, all) = (false, true) // MIGRATE
                }
                Run::Client(_) | Run::Container => {
                    travels = false;
                    // Subscriptions affect what is published later in the transaction.
                    keyless |= queued.command.spec.flags.has(Flags::PUBSUB);
                }
                Run::Any(_) | Run::Publish(_) => keyless = true,
                Run::Script { source, .. } => {
                    let known = self.scripting.known(source, args.get(1));
                    let is_confined = known.is_some_and(|it| it.is_confined);
                    all |= !is_confined || connection.client.primary;
                    travels = false;
                    plan::merge(
                        &mut owners,
                        &self.first_shards(queued.command, &args, false),
                    );
                }
                Run::Every { .. } | Run::Whole(_) | Run::Cursor { .. } => all = true,
                Run::Reach { everything, .. } if everything(&args) => all = true,
                Run::Shard(_) | Run::Keys { .. } | Run::Plan(_) | Run::Reach { .. } => {
                    match key_places(queued.command.spec, &args) {
                        Some(places) if !places.is_empty() => {
                            for (place, _) in places {
                                self.add_owner(&mut owners, args.get(place as usize));
                            }
                        }
                        // A plan that refuses its arguments still needs a shard to run on.
                        _ => self.add_owner(&mut owners, b""),
                    }
                }
            }
        }
        if let Some(watching) = &watching {
            for (_, key) in &watching.keys {
                self.add_owner(&mut owners, key);
            }
        }
        if all {
            owners = self.everyone().into();
        }
        if keyless && (owners.is_empty() || !travels) && !owners.contains(&(self.index as u16)) {
            owners.push(self.index as u16);
        }
        owners.sort_unstable();
        if let [one] = owners[..]
            && usize::from(one) != self.index
            && !self.has_at_hand(&[one])
            && travels
            && !multi.queue.is_empty()
            && self.may_still_run(&connection.client, &multi.queue)
        {
            self.add_exec(connection, &multi.queue, Some(one.into()), watching, shown);
            self.ran_exec(connection, command, begun);
            return;
        }
        let mut exec = Box::new(Exec {
            queue: multi.queue.into_iter(),
            watching,
            held: Held::new(),
            out: Vec::new(),
            messages: Vec::new(),
            started: false,
            barriers: Vec::new(),
            muted: false,
            command,
            begun,
            block: Vec::new(),
            shown,
        });
        if owners.is_empty() {
            connection.state.wait_for(Awaited::Task);
            let changes_role =
                |queued: &Queued| matches!(queued.command.spec.name, "REPLICAOF" | "SLAVEOF");
            if exec.queue.as_slice().iter().any(changes_role) && !connection.client.primary {
                exec.barriers = vec![ControlAsk::UnlockRole, ControlAsk::LockRole];
                self.await_barriers(connection, exec);
            } else if let Some(held) = self.run_exec(connection, exec) {
                self.give_back(held);
            }
        } else {
            self.begin(
                connection,
                owners.to_vec(),
                Pending::Lent(ShardsTask::Exec(exec)),
                Work::Lend,
            );
        }
    }

    /// Runs the queue, or continues it after a question has been answered. Returns the shards when EXEC has ended, unless it
    /// has already returned them to their cores.
    pub(in crate::engine) fn run_exec(
        &mut self,
        connection: &mut Connection,
        mut exec: Box<Exec>,
    ) -> Option<Held> {
        if connection.client.primary {
            Self::replay_held(&mut exec.held, true);
        }
        if !exec.started {
            exec.started = true;
            exec.muted = matches!(
                connection.client.reply_mode,
                ReplyMode::Off | ReplyMode::Skip
            );
            if let Some(watching) = &exec.watching {
                self.drop_watches(watching, &mut exec.held);
                if watching.token.is_broken() {
                    let resp3 = connection.client.resp3;
                    Reply::new(&mut exec.out, resp3).null_array();
                    exec.mute(connection.client.reply_mode, 0);
                    return self.end_exec(connection, *exec);
                }
            }
            if self.slots.map().is_some() {
                let caller = connection.client.caller();
                let queued = exec.queue.as_slice().iter();
                let queued = queued.map(|queued| (queued.command, queued.args.args(caller)));
                if let Some(error) = self.refused_on(&exec.held, &caller, queued) {
                    self.count_error(&error);
                    Reply::new(&mut exec.out, connection.client.resp3).error(&error);
                    exec.mute(connection.client.reply_mode, 0);
                    return self.end_exec(connection, *exec);
                }
            }
            Self::begin_unit_on(&mut exec.held);
            let resp3 = connection.client.resp3;
            Reply::new(&mut exec.out, resp3).array(exec.queue.len());
            exec.mute(connection.client.reply_mode, 0);
        }
        while let Some(queued) = exec.queue.next() {
            let mut caller = connection.client.caller();
            caller.deny_blocking = true;
            let args = queued.args(caller);
            let start = exec.out.len();
            if let Some(error) = self.refused_at_exec(connection, queued.command, &args) {
                self.failed(queued.command, &error, &mut exec.out, start);
                exec.mute(connection.client.reply_mode, start);
                continue;
            }
            let handler = match queued.command.spec.run {
                Run::Client(handler) => handler,
                other => {
                    self.monitor_lines(&mut exec.block, &connection.client, queued.command, &args);
                    let mut out = std::mem::take(&mut exec.out);
                    if let Run::Script { .. } = other {
                        let stays = self.run_script(
                            &connection.client,
                            &mut exec.held,
                            queued.command,
                            &args,
                            &mut out,
                        );
                        assert!(stays, "EXEC has all shards that a script can need");
                        exec.block.append(self.scripting.lines());
                    } else {
                        self.run_held(&mut exec.held, queued.command, &args, &mut out);
                    }
                    exec.out = out;
                    exec.mute(connection.client.reply_mode, start);
                    continue;
                }
            };
            for shard in &exec.held {
                crate::engine::background::publish_shard(self.observatory.core(shard.index), shard);
            }
            let mut out = std::mem::take(&mut exec.out);
            let step = self.call_client(connection, queued.command, &args, &mut out, handler);
            exec.out = out;
            self.monitor_lines(&mut exec.block, &connection.client, queued.command, &args);
            let place = (queued.command, &args, start);
            exec = self.take_step_in_exec(connection, exec, place, step)?;
            exec.mute(connection.client.reply_mode, start);
        }
        self.end_exec(connection, *exec)
    }

    fn end_exec(&mut self, connection: &mut Connection, mut exec: Exec) -> Option<Held> {
        let mut held = std::mem::take(&mut exec.held);
        self.end_unit_on(&mut held);
        if connection.client.primary {
            Self::replay_held(&mut held, false);
        }
        let mut block = std::mem::take(&mut exec.block);
        block.append(&mut exec.shown);
        self.send_to_monitors(block);
        self.serve_held(&mut held);
        self.ran_exec(connection, exec.command, exec.begun);
        if !exec.barriers.is_empty() {
            self.give_back(held);
            self.await_barriers(connection, Box::new(exec));
            return None;
        }
        self.end_step(&mut held);
        self.answer_exec(connection, exec);
        Some(held)
    }

    /// Sends the reply of EXEC. The client may rely on all its effects then.
    pub(in crate::engine) fn answer_exec(&mut self, connection: &mut Connection, exec: Exec) {
        connection.state.end_wait(Awaited::Task);
        // Replies that CLIENT REPLY suppresses have been removed.
        connection.output.buffer().extend_from_slice(&exec.out);
        if connection.client.reply_mode == ReplyMode::Skip {
            connection.client.reply_mode = ReplyMode::On;
        }
        connection.output.close_reply();
        connection.output.buffer().extend_from_slice(&exec.messages);
        self.await_confirmation(connection);
        if !connection.state.is_waiting() {
            self.resume(connection);
        }
    }

    /// Counts an EXEC, whose time includes all its commands.
    fn ran_exec(&mut self, connection: &Connection, command: &'static Registered, begun: u64) {
        let name = Span {
            start: 0,
            length: 4,
        };
        let args = [name];
        let args = Args::new(b"EXEC", &args, connection.client.caller());
        self.ran_since(command, &args, begun, 0);
    }

    /// WATCH: registers the keys with their shards.
    pub(in crate::engine) fn watch(&mut self, connection: &mut Connection, args: &Args<'_>) {
        let keys: Vec<Box<[u8]>> = args.iter_from(1).map(Box::from).collect();
        let mut owners = Owners::new();
        for key in &keys {
            self.add_owner(&mut owners, key);
        }
        owners.sort_unstable();
        self.begin(
            connection,
            owners.to_vec(),
            Pending::Lent(ShardsTask::Watch(keys)),
            Work::Lend,
        );
    }

    pub(in crate::engine) fn watch_held(
        &mut self,
        connection: &mut Connection,
        keys: &[Box<[u8]>],
        held: &mut Held,
    ) {
        let db = connection.client.db;
        let watching = connection.client.watching.get_or_insert_with(|| {
            Box::new(Watching {
                counted: Arc::clone(&self.counters().watchers),
                token: Arc::new(WatchToken::default()),
                keys: Vec::new(),
                bytes: 0,
            })
        });
        for bytes in keys {
            let key = Key::new(bytes);
            let owner = usize::from(key.slot) % self.shards;
            let known = watching
                .keys
                .iter()
                .any(|(of, other)| *of == db && other == bytes);
            if let (false, Some(shard)) =
                (known, held.iter_mut().find(|shard| shard.index == owner))
            {
                shard.begin_watch(&watching.token, db as usize, bytes);
                watching.keys.push((db, bytes.clone()));
                watching.bytes += bytes.len() + WATCH_BYTES;
            }
        }
        self.write_reply(connection, |reply| reply.ok());
    }

    /// Removes a client's watches from the shards in `held`, and breaks the watch if a watched key has expired.
    pub(in crate::engine) fn drop_watches(&mut self, watching: &Watching, held: &mut Held) {
        for watched in &watching.keys {
            let owner = usize::from(key_slot(&watched.1)) % self.shards;
            if let Some(shard) = held.iter_mut().find(|shard| shard.index == owner) {
                shard.end_watch(&watching.token, std::slice::from_ref(watched));
            }
        }
    }

    /// Ends the watches of a connection.
    pub(in crate::engine) fn forget_watches(&mut self, connection: &mut Connection) {
        if let Some(watching) = connection.client.watching.take() {
            self.forget_watch(watching.token, watching.keys);
        }
    }

    /// Tells the shards that own the keys to remove a watch.
    pub(in crate::engine) fn forget_watch(
        &mut self,
        token: Arc<WatchToken>,
        keys: Vec<(u32, Box<[u8]>)>,
    ) {
        let mut by_owner: Vec<Vec<(u32, Box<[u8]>)>> = vec![Vec::new(); self.shards];
        for (db, key) in keys {
            let owner = usize::from(key_slot(&key)) % self.shards;
            by_owner[owner].push((db, key));
        }
        for (owner, keys) in by_owner.into_iter().enumerate() {
            if keys.is_empty() {
                continue;
            }
            let message = CoreMessage::Forget {
                token: token.clone(),
                keys,
            };
            if owner == self.index {
                self.on_message(message);
            } else {
                self.links.core(owner).mail(message);
                self.wake(owner);
            }
        }
    }
}
