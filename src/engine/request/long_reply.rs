//! Writes long replies, from their first step to their last (see `shard/steps.rs`).
//!
//! The core that owns the key writes the reply, a part in each turn, whichever core the client is on. Nothing is sent before
//! the reply is complete; then its pieces are sent as they are. If the key changes, the reply starts again, and from the third
//! time on it is written at once, so that a busy key keeps no client waiting for ever.
//!
//! Other clients' requests run in between, so this is only for a request that arrives alone: requests that arrive together run
//! together.
//!
//! A change that is prepared in steps takes effect as one command, at its last step. A pause or a hand-over, which waits for
//! running changes, waits for it too (`CoreLink::long_changes`).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::clock::ticks;
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::keyspace::watch::WatchToken;
use crate::mesh::message::CoreMessage;
use crate::mesh::{Fragment, Place};
use crate::net::Awaited;
use crate::resp::request::{Args, Caller, OwnedArgs};
use crate::resp::{ErrorReply, Lent, Reply};
use crate::shard::{Shard, Shards, Steps};
use crate::structures::entry::Text;

use crate::engine::core::Core;
use crate::engine::request::execute::remember_reads;

/// Nanoseconds that a turn spends on long replies.
const TURN_NS: u64 = 250_000;
/// How often a reply is started in steps.
const TRIES_IN_STEPS: u32 = 2;

/// All long replies about keys of this core.
pub(in crate::engine) type LongReplies = VecDeque<LongReply>;

/// A long reply that is being written.
pub(in crate::engine) struct LongReply {
    home: Home,
    command: &'static Registered,
    args: OwnedArgs,
    caller: Caller,
    /// Tells whether the key has changed.
    token: Arc<WatchToken>,
    steps: Box<dyn Steps>,
    pieces: Vec<Vec<u8>>,
    /// Their bytes, which are not counted for any client yet.
    bytes: u64,
    tries: u32,
    /// Clock ticks spent on it so far.
    spent: u64,
}

/// Where its client is.
pub(in crate::engine) enum Home {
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

impl Core {
    /// Keeps a fragment of core `home` whose only reply is not finished. An empty one returns in its place.
    #[cold]
    pub(in crate::engine) fn keep_fragment(
        &mut self,
        shard: &mut Shard,
        home: usize,
        place: &mut Box<Fragment>,
    ) {
        let mut part = std::mem::take(place);
        place.place = Place::NOWHERE;
        let [request] = &part.requests[..] else {
            unreachable!("only requests that come alone leave replies unfinished")
        };
        let command = self.table.by_id(request.command);
        let first = std::mem::take(&mut part.out);
        let args = OwnedArgs::copy_of(&part.args(request));
        let args = args.args(part.caller);
        let home = Home::There(home, part);
        self.begin_long_reply(shard, home, command, &args, first);
    }

    /// Continues a command in steps that has not finished its reply. `first` is the beginning of the reply.
    #[cold]
    pub(in crate::engine) fn begin_long_reply(
        &mut self,
        shard: &mut Shard,
        home: Home,
        command: &'static Registered,
        args: &Args<'_>,
        first: Vec<u8>,
    ) {
        let steps = shard.unfinished.take().expect("the reply is unfinished");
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
            spent: now.wrapping_sub(self.clock.last()),
        };
        self.clock.restart(now);
        if is_change(command) {
            let home = match long.home {
                Home::Here(_) => self.index,
                Home::There(core, _) => core,
            };
            // The returning batch makes this visible there.
            self.links.core(home).long_changes.fetch_add(1, Relaxed);
        }
        self.add_piece(&mut long, first);
        long.watch(shard);
        self.long_replies.push_back(long);
    }

    fn add_piece(&self, long: &mut LongReply, piece: Vec<u8>) {
        let bytes = piece.capacity() as u64;
        self.counters().replies_left.add(bytes);
        long.bytes += bytes;
        long.pieces.push(piece);
    }

    /// Continues with one of them for a while.
    #[cold]
    pub(in crate::engine) fn write_on(&mut self) {
        let Some(mut shard) = self.shard.take() else {
            return;
        };
        if let Some(mut long) = self.long_replies.pop_front() {
            let begun = ticks();
            let is_whole = self.write_steps(&mut shard, &mut long, begun);
            let now = ticks();
            self.clock.restart(now);
            long.spent += now.wrapping_sub(begun);
            if is_whole {
                self.end_long_reply(&mut shard, long);
            } else {
                self.long_replies.push_back(long);
            }
        }
        self.end_unit(shard);
    }

    /// Writes until the time is over; true if the reply is complete.
    fn write_steps(&mut self, shard: &mut Shard, long: &mut LongReply, begun: u64) -> bool {
        let args = long.args.args(long.caller);
        let key = args.key(usize::from(long.command.first_key));
        let entry = match long.token.is_broken() {
            true => None,
            false => shard.peek(args.db(), &key),
        };
        let Some(entry) = entry else {
            return self.begin_anew(shard, long);
        };
        let value = entry.payload();
        let until = begun + self.observatory.scale.ticks(TURN_NS);
        loop {
            let mut piece = Vec::new();
            let mut reply = Reply::new(&mut piece, long.caller.resp3);
            let is_whole = long.steps.go_on(&value, &mut reply);
            self.add_piece(long, piece);
            if is_whole {
                match long.steps.take_text() {
                    Some(text) => self.change(shard, long, text),
                    None => long.steps.end(&mut long.pieces),
                }
                return true;
            }
            if ticks() >= until {
                return false;
            }
        }
    }

    /// A new string was prepared in steps: runs the command, which stores it.
    fn change(&mut self, shard: &mut Shard, long: &mut LongReply, text: Vec<u8>) {
        shard.made = Some(text);
        long.caller.waits = false;
        self.run_on_what_is_there(shard, long);
        if let Some(text) = shard.made.take() {
            shard.discard_text(text); // the command was refused
        }
    }

    /// Runs the command on the present value, if it may still run.
    fn run_on_what_is_there(&mut self, shard: &mut Shard, long: &mut LongReply) {
        let Run::Shard(handler) = long.command.spec.run else {
            unreachable!("only commands for one key leave replies unfinished")
        };
        long.pieces.clear();
        self.settle_replies(std::mem::take(&mut long.bytes));
        let args = long.args.args(long.caller);
        let mut out = Vec::new();
        let refusal = match shard.slot_map {
            _ if self.gates.read_only && is_change(long.command) => Some(ErrorReply::READONLY),
            Some(_) => self.refused_there(shard, long.command, &args),
            None => None,
        };
        match refusal {
            Some(error) => self.failed(long.command, &error, &mut out, 0),
            None => self.apply(shard, long.command, handler, &args, &mut out),
        }
        self.add_piece(long, out);
    }

    /// The key has changed or was deleted: runs the command on the present value. True if that has completed the reply.
    fn begin_anew(&mut self, shard: &mut Shard, long: &mut LongReply) -> bool {
        long.end_watch(shard);
        long.caller.waits = long.tries < TRIES_IN_STEPS;
        long.tries += 1;
        self.run_on_what_is_there(shard, long);
        let Some(steps) = shard.unfinished.take() else {
            return true;
        };
        long.steps = steps;
        long.watch(shard);
        false
    }

    /// Sends a complete reply.
    fn end_long_reply(&mut self, shard: &mut Shard, mut long: LongReply) {
        long.end_watch(shard);
        self.durable.depend_on_commit(shard.uncommitted);
        let (command, bytes) = (long.command, long.bytes);
        let args = long.args.args(long.caller);
        if long.caller.remembers {
            // The shard may have dropped the key from its table since, and told the client before it had the reply.
            remember_reads(&mut Shards::new(&mut [shard], self.shards), command, &args);
            self.take_news(shard, long.caller.client);
        }
        let slow_before = self.monitoring.slow_runs();
        let size = long.pieces.iter().map(Vec::len).sum();
        let begun = self.clock.last().wrapping_sub(long.spent);
        self.ran_since(command, &args, begun, size);
        match std::mem::replace(&mut long.home, Home::Here(Place::NOWHERE)) {
            Home::There(home, mut part) => {
                let mut lent = long.finish(&mut part.out);
                part.lent.append(&mut lent);
                part.ends.push(part.out.len());
                part.slow
                    .extend(self.monitoring.take_slow_runs(slow_before));
                let from = self.index as u16;
                self.mail_later(home, CoreMessage::LongReply { from, part, bytes });
            }
            Home::Here(place) => {
                self.long_reply_ended(command);
                if let Some(mut connection) = self.take_connection(place) {
                    connection.state.end_wait(Awaited::LongReply);
                    if !connection.state.is_closed() {
                        connection.output.lend(self.connections.spare_buffers());
                        let mut lent = long.finish(connection.output.buffer());
                        connection.output.insert(&mut lent);
                        connection.output.close_reply();
                        self.resume(&mut connection);
                    }
                    self.put_back(connection);
                }
                drop(long);
                self.settle_replies(bytes);
            }
        }
    }

    /// A part with a long reply is back from core `from`; `bytes` bytes of it are counted for its client from now on.
    pub(in crate::engine) fn on_long_reply(
        &mut self,
        from: usize,
        part: Box<Fragment>,
        bytes: u64,
    ) {
        if let Some(request) = part.requests.last() {
            self.long_reply_ended(self.table.by_id(request.command));
        }
        self.on_fragment(from, part);
        self.settle_replies(bytes);
    }

    /// A long reply to a client of this core has ended.
    fn long_reply_ended(&self, command: &Registered) {
        if is_change(command) {
            self.link().long_changes.fetch_sub(1, Relaxed);
        }
    }
}
