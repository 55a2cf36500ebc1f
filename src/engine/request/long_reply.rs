//! Writes long replies, from their first step to their last (see `shard/long_reply.rs`).
//!
//! The core that owns the key writes the reply, a part in each turn, whichever core the client is on. Nothing is sent before
//! the reply is complete; then its pieces are sent as they are. If the key changes, the reply starts again, and from the third
//! time on it is written at once, so that a busy key keeps no client waiting for ever.
//!
//! Other clients' requests run in between, so this is only for a request that arrives alone: requests that arrive together run
//! together.
//!
//! A change that is prepared incrementally takes effect as one command, at its last step. A pause or a hand-over, which waits for
//! running changes, waits for it too (`CoreLink::long_changes`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::clock::ticks;
use crate::command::query::Slice;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::keyspace::watch::WatchToken;
use crate::mesh::message::CoreMessage;
use crate::mesh::{Fragment, Place};
use crate::net::Awaited;
use crate::replication::commit::Dependency;
use crate::resp::request::{Args, Caller, OwnedArgs};
use crate::resp::{ErrorReply, Lent, Reply};
use crate::shard::{IncrementalReply, Shard, Shards};
use crate::structures::entry::Text;

use crate::engine::cluster::slots::redirection_on_shard;
use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::request::execute::remember_reads;

/// How often a reply is started incrementally.
const TRIES_IN_STEPS: u32 = 2;

/// All long replies about keys of this core.
#[derive(Default)]
pub(crate) struct LongReplies(VecDeque<LongReply>);

/// A long reply that is being written.
pub(crate) struct LongReply {
    home: Home,
    command: &'static Registered,
    args: OwnedArgs,
    caller: Caller,
    /// Tells whether the key has changed.
    token: Arc<WatchToken>,
    steps: Box<dyn IncrementalReply>,
    pieces: Vec<Vec<u8>>,
    /// Their bytes, which are not counted for any client yet.
    bytes: u64,
    tries: u32,
    /// Clock ticks spent on it so far.
    spent: u64,
    /// What the reruns of its command need in lossless mode.
    dependency: Dependency,
}

/// Where its client is.
pub(crate) enum Home {
    /// On this core.
    Here(Place),
    /// On another core, to which this part returns with the reply.
    There(usize, Box<Fragment>),
}

fn is_change(command: &Registered) -> bool {
    command.spec.flags.has(Flags::WRITE)
}

impl LongReply {
    /// Watches the key, which must not change from now on.
    fn watch(&mut self, shard: &mut Shard) {
        self.token = Arc::default();
        let args = self.args.args(self.caller);
        let key = args.get(usize::from(self.command.first_key));
        shard.watched.add(args.db(), key, &self.token);
    }

    fn end_watch(&self, shard: &mut Shard) {
        let args = self.args.args(self.caller);
        let key = args.get(usize::from(self.command.first_key));
        shard.watched.remove(args.db(), key, &self.token);
    }

    /// Appends the reply to `out`; returns the pieces that are sent without copying them.
    fn finish(&mut self, out: &mut Vec<u8>) -> Vec<Lent> {
        self.pieces.retain(|piece| !piece.is_empty()); // a search can have batches without a result
        let last = self.pieces.pop().unwrap_or_default();
        let at = out.len();
        let lend = |piece| Lent {
            at,
            text: Text::new(piece),
        };
        out.extend_from_slice(&last); // a lent text must be followed by something
        self.pieces.drain(..).map(lend).collect()
    }
}

impl LongReplies {
    /// Keeps a fragment whose only reply is not finished. An empty one returns in its place.
    #[cold]
    pub fn keep_fragment(
        &mut self,
        cx: &mut Context,
        shard: &mut Shard,
        place: &mut Box<Fragment>,
    ) {
        let mut part = std::mem::take(place);
        (place.home, place.place, place.sent_to) = (part.home, Place::NOWHERE, part.sent_to.take());
        let [request] = &part.requests[..] else {
            unreachable!("only requests that come alone leave replies unfinished")
        };
        let command = cx.table.by_id(request.command);
        let first = std::mem::take(&mut part.out);
        let args = OwnedArgs::copy_of(&part.args(request));
        let args = args.args(part.caller);
        let home = Home::There(part.home.into(), part);
        self.begin_long_reply(cx, shard, home, command, &args, first);
    }

    /// Continues an incremental command that has not finished its reply. `first` is the beginning of the reply.
    #[cold]
    pub fn begin_long_reply(
        &mut self,
        cx: &mut Context,
        shard: &mut Shard,
        home: Home,
        command: &'static Registered,
        args: &Args<'_>,
        first: Vec<u8>,
    ) {
        let steps = shard
            .unfinished_reply
            .take()
            .expect("the reply is unfinished");
        let now = ticks();
        let mut long = LongReply {
            home,
            command,
            args: OwnedArgs::copy_of(args),
            caller: args.caller,
            token: Arc::default(),
            steps,
            pieces: Vec::new(),
            bytes: 0,
            tries: 1,
            dependency: Dependency::default(),
            spent: now.wrapping_sub(cx.clock.last()),
        };
        cx.clock.restart(now);
        if is_change(command) {
            let home = match long.home {
                Home::Here(_) => cx.index,
                Home::There(core, _) => core,
            };
            // The returning batch makes this visible there.
            cx.links.core(home).long_changes.fetch_add(1, Relaxed);
        }
        add_piece(cx, &mut long, first);
        long.watch(shard);
        self.0.push_back(long);
    }

    /// Whether none is being written.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Core {
    /// Continues with one of them for one slice.
    #[cold]
    pub(crate) fn continue_long_replies(&mut self, slice: &Slice) {
        let Some(mut shard) = self.cx.shard.take() else {
            return;
        };
        if let Some(mut long) = self.long_replies.0.pop_front() {
            let begun = ticks();
            let outer = self.cx.dependency.take();
            let is_whole = self.write_steps(&mut shard, &mut long, slice);
            long.dependency.merge(self.cx.dependency.replace(outer));
            let now = ticks();
            self.cx.clock.restart(now);
            long.spent += now.wrapping_sub(begun);
            if is_whole {
                self.end_long_reply(&mut shard, long);
            } else {
                self.long_replies.0.push_back(long);
            }
        }
        self.restore_home(shard);
    }

    /// Writes until the time is over; true if the reply is complete.
    fn write_steps(&mut self, shard: &mut Shard, long: &mut LongReply, slice: &Slice) -> bool {
        let args = long.args.args(long.caller);
        let key = args.key(usize::from(long.command.first_key));
        // A tracking client would cache the old value after its invalidation.
        let ignores_changes = long.steps.has_own_copy() && !long.caller.remembers;
        let entry = match long.token.is_broken() && !ignores_changes {
            true => None,
            false => shard.peek(args.db(), &key),
        };
        let Some(entry) = entry else {
            return self.restart_long_reply(shard, long);
        };
        let value = entry.payload();
        loop {
            let mut piece = Vec::new();
            let mut reply = Reply::new(&mut piece, long.caller.resp3);
            let is_whole = long.steps.write_batch(&value, &mut reply);
            add_piece(&self.cx, long, piece);
            if is_whole {
                match long.steps.take_text() {
                    Some(text) => self.change(shard, long, text),
                    None => long.steps.end(&mut long.pieces),
                }
                return true;
            }
            if slice.is_over() {
                return false;
            }
        }
    }

    /// A new string was prepared incrementally: runs the command, which stores it.
    fn change(&mut self, shard: &mut Shard, long: &mut LongReply, text: Vec<u8>) {
        shard.prepared_string = Some(text);
        long.caller.waits = false;
        self.rerun_long_request(shard, long);
        if let Some(text) = shard.prepared_string.take() {
            shard.discard_string(text); // the command was refused
        }
    }

    /// Runs the command on the present value, if it may still run.
    fn rerun_long_request(&mut self, shard: &mut Shard, long: &mut LongReply) {
        let Run::Shard(handler) = long.command.spec.run else {
            unreachable!("only commands for one key leave replies unfinished")
        };
        long.pieces.clear();
        self.cx.account_replies(std::mem::take(&mut long.bytes));
        let args = long.args.args(long.caller);
        let mut out = Vec::new();
        let refusal = match self.cx.gates.read_only && is_change(long.command) {
            true => Some(ErrorReply::READONLY),
            false => redirection_on_shard(&self.cx, shard, long.command, &args),
        };
        match refusal {
            Some(error) => self.cx.failed(long.command, &error, &mut out, 0),
            None => self.apply(shard, long.command, handler, &args, &mut out),
        }
        add_piece(&self.cx, long, out);
    }

    /// The key has changed or was deleted: runs the command on the present value. True if that has completed the reply.
    fn restart_long_reply(&mut self, shard: &mut Shard, long: &mut LongReply) -> bool {
        long.end_watch(shard);
        long.caller.waits = long.tries < TRIES_IN_STEPS;
        long.tries += 1;
        self.rerun_long_request(shard, long);
        let Some(steps) = shard.unfinished_reply.take() else {
            return true;
        };
        long.steps = steps;
        long.watch(shard);
        false
    }

    /// Sends a complete reply.
    fn end_long_reply(&mut self, shard: &mut Shard, mut long: LongReply) {
        long.end_watch(shard);
        self.cx.round.depend_on_commit(shard.uncommitted);
        let (command, bytes) = (long.command, long.bytes);
        let args = long.args.args(long.caller);
        if long.caller.remembers {
            // The shard may have dropped the key from its table since, and notified the client before it had the reply.
            remember_reads(
                &mut Shards::new(&mut [shard], self.cx.shards),
                command,
                &args,
            );
            self.clients
                .outbox
                .collect_pushes(&self.cx, shard, long.caller.client);
        }
        let slow_before = self.command_log.slow_runs();
        let size = long.pieces.iter().map(Vec::len).sum();
        let begun = self.cx.clock.last().wrapping_sub(long.spent);
        self.command_log
            .ran_since(&mut self.cx, command, &args, begun, size);
        match std::mem::replace(&mut long.home, Home::Here(Place::NOWHERE)) {
            Home::There(home, mut part) => {
                let mut lent = long.finish(&mut part.out);
                part.lent.append(&mut lent);
                part.dependency.merge(long.dependency);
                part.ends.push(part.out.len());
                part.slow
                    .extend(self.command_log.take_slow_runs(slow_before));
                self.aof
                    .mail_later(home, CoreMessage::LongReply { part, bytes });
            }
            Home::Here(place) => {
                long_reply_ended(&self.cx, command);
                if let Some(mut connection) = self.clients.connections.take(place) {
                    connection.state.end_wait(Awaited::LongReply);
                    connection.dependency.merge(long.dependency);
                    if !connection.state.is_closed() {
                        connection
                            .output
                            .lend(self.clients.connections.spare_buffers());
                        let mut lent = long.finish(connection.output.buffer());
                        connection.output.insert(&mut lent);
                        connection.output.close_reply();
                        self.clients.resume(&mut self.cx, &mut connection);
                    }
                    self.clients.put_back(&mut self.cx, connection);
                }
                drop(long);
                self.cx.account_replies(bytes);
            }
        }
    }

    /// A part with a long reply is back; `bytes` bytes of it are counted for its client from now on.
    pub(crate) fn on_long_reply(&mut self, part: Box<Fragment>, bytes: u64) {
        if let Some(request) = part.requests.last() {
            long_reply_ended(&self.cx, self.cx.table.by_id(request.command));
        }
        self.on_fragment(part);
        self.cx.account_replies(bytes);
    }
}

fn add_piece(cx: &Context, long: &mut LongReply, piece: Vec<u8>) {
    let bytes = piece.capacity() as u64;
    cx.observatory.replies_left.add(cx.index, bytes);
    long.bytes += bytes;
    long.pieces.push(piece);
}

/// A long reply to a client of this core has ended.
fn long_reply_ended(cx: &Context, command: &Registered) {
    if is_change(command) {
        cx.link().long_changes.fetch_sub(1, Relaxed);
    }
}
