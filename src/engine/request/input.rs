//! From received bytes to commands, and to the core that runs each of them.
//!
//! Some requests are parsed at a time, so that the buckets and entries they need can be prefetched together before the first
//! one runs, and so that the planner can choose one execution path for all of them (`plan.rs`).

use crate::base::seldom::Seldom;
use crate::base::slot::{Slot, shard_of};
use crate::command::client::{ReplyMode, ShardFn};
use crate::command::spec::{Flags, Run};
use crate::command::table::Registered;
use crate::command::{admit, cursor_slot, transactions};
use crate::keyspace::{Hint, Keyspace};
use crate::net::{Awaited, Connection};
use crate::resp::parser::{self, Limits, Parsed};
use crate::resp::request::{Args, Key, Span};
use crate::resp::{ErrorReply, Reply};
use crate::ring::Completion;
use crate::structures::entry::Text;

use crate::engine::cluster::restore::HEAVY;
use crate::engine::core::{COMMANDS_MAX, Core};
use crate::engine::request::long_reply::Home;
use crate::engine::request::plan::Path;

/// Requests that are parsed together.
pub(in crate::engine) const LOOKAHEAD: usize = 32;
/// Unexecuted bytes of a connection above which it is not read any further: the kernel's buffers then hold the client back. An
/// unfinished request is not counted: its limit is `client-query-buffer-limit`.
const BACKLOG_MAX: usize = 1 << 20;
/// Reading resumes when this much is left, so that it is not switched on and off every turn.
const BACKLOG_LOW: usize = BACKLOG_MAX / 2;
/// Most unexecuted input of a connection, whatever `client-query-buffer-limit` says: offsets into it have 32 bits.
const INPUT_MAX: u64 = u32::MAX as u64 - (1 << 20);
/// Received data of at most this length is parsed in advance for prefetching: a request or a few.
const PEEK_MAX: usize = 512;

/// The replies within a batch are compared with the client's limits from this size on.
const LARGE_REPLIES: usize = 64 * 1024;

/// A parsed request.
#[derive(Clone, Copy)]
pub(in crate::engine) struct Item {
    pub(super) command: Option<&'static Registered>,
    spans_from: u32,
    spans_to: u32,
    /// Offset of its end.
    end: u32,
    /// Index of the argument that `slot` and `hash` belong to; zero for none.
    key: u8,
    pub(super) slot: u16,
    hash: u64,
}

impl Item {
    /// Whether it arrived alone, without requests that have to run together with it.
    #[inline]
    fn is_alone(&self, args: &Args<'_>) -> bool {
        (self.spans_from == 0) & (self.end as usize == args.parts().0.len())
    }

    /// Whether its command is one of a container's: CLUSTER SETSLOT, CLIENT ID.
    #[inline]
    fn names_subcommand(&self) -> bool {
        self.command
            .is_some_and(|command| !command.subcommands.is_empty())
    }

    /// Its arguments among those of all requests that were parsed together.
    pub(super) fn args<'a>(&self, all: &Args<'a>) -> Args<'a> {
        all.part(self.spans_from as usize..self.spans_to as usize)
    }

    /// Where its first key is, if it has one; `spans` are those of all requests.
    pub(super) fn key_span(&self, spans: &[Span]) -> Option<Span> {
        let place = usize::from(self.command?.first_key);
        let spans = &spans[self.spans_from as usize..self.spans_to as usize];
        spans.get(place).filter(|_| place > 0).copied()
    }

    /// The hash of that key.
    pub(super) fn hash(&self) -> u64 {
        self.hash
    }
}

/// What follows a request.
pub(in crate::engine) enum Flow {
    /// The next request can run.
    Next,
    /// The request did not run: something else must end first.
    Hold,
    /// The request has begun, and the next one must wait for it.
    Stop,
    /// The request was refused, so the plan for the next ones may no longer hold.
    Replan,
}

/// The first bytes of a client that uses TLS: a handshake record.
const HELLO_OF_TLS: &[u8] = &[22, 3];

/// For log lines about clients that are closed because of their input: clients can cause these without a password.
static TLS_IN_PLAIN_TEXT: Seldom = Seldom::new();
static CROSS_PROTOCOL: Seldom = Seldom::new();
static TOO_LONG: Seldom = Seldom::new();

/// The command of a request.
pub(super) struct Found {
    pub command: &'static Registered,
    /// The hash of its first key, if it has one.
    pub hash: u64,
    pub slot: Slot,
    /// The argument index of that key; zero for none.
    key: usize,
}

/// Buffers that are reused for each piece of input.
#[derive(Default)]
pub(in crate::engine) struct Reading {
    pub(super) spans: Vec<Span>,
    pub(super) items: Vec<Item>,
    /// Keys that will be looked up next.
    pub(in crate::engine) hints: Vec<Hint>,
    /// A request waits for the next turn: more of its value is decoded then, or earlier writes are logged.
    pub(in crate::engine) waits: bool,
    /// The path of the requests that are being dispatched.
    pub(in crate::engine) path: Path,
    /// The reply to a client command within a batch.
    pub(super) reply: Vec<u8>,
}

impl Core {
    /// Handles received bytes: executes them in place, and copies only what is left.
    pub(in crate::engine) fn on_bytes(&mut self, connection: &mut Connection, bytes: &[u8]) {
        let away = self.lacks_shard(connection);
        let waits = connection.state.is_waiting() || connection.held.is_any();
        if waits || connection.pending_input() > 0 || away || self.pushing.is_choked() {
            match connection.take_long(bytes) {
                Some(rest) => {
                    connection.keep_input(rest);
                    self.after_keeping(connection);
                }
                None => self.limit_input(connection),
            }
            return;
        }
        connection.barrier = self.links.barrier();
        let mut budget = COMMANDS_MAX;
        let used = self.process(connection, bytes, &mut budget);
        if used < bytes.len() && connection.state.is_open() {
            connection.keep_input(&bytes[used..]);
            self.begin_long(connection);
            self.continue_later(connection, budget);
            self.limit_input(connection);
        }
    }

    /// Applies the limits to kept input, and resumes the connection if it can run.
    pub(in crate::engine) fn after_keeping(&mut self, connection: &mut Connection) {
        if connection.pending_input() >= connection.needs {
            self.make_ready(connection);
        }
        self.limit_input(connection);
        if connection.receiving
            && connection.has_work()
            && connection.blocked.is_none()
            && connection.pending_input() > BACKLOG_MAX
        {
            self.ring
                .cancel_receive(connection.fd, connection.place.token());
        }
    }

    /// Whether a connection has so much input to execute that reading it is paused.
    pub(in crate::engine) fn is_held_back(&self, connection: &Connection) -> bool {
        // A blocked client is still read, up to its limit: otherwise its disconnection would go unnoticed.
        connection.has_work()
            && connection.blocked.is_none()
            && connection.pending_input() > BACKLOG_LOW
    }

    /// Closes a connection whose unfinished request is too long. Complete requests that wait are not counted: reading pauses
    /// long before there are too many.
    pub(in crate::engine) fn limit_input(&mut self, connection: &mut Connection) {
        if connection.has_work()
            && connection.blocked.is_none()
            && (connection.pending_input() as u64) < INPUT_MAX
        {
            return;
        }
        let most = self.config.client_query_buffer_limit;
        let is_long = connection.unfinished_input() as u64 > most;
        if (is_long || connection.pending_input() as u64 > INPUT_MAX) && !connection.client.primary
        {
            if let Some(more) = TOO_LONG.due() {
                log::warn!(
                    "Closing client {} ({}): its query buffer of {} bytes is above client-query-buffer-limit{more}",
                    connection.client.id,
                    connection.client.peer,
                    connection.unfinished_input()
                );
            }
            self.counters().input_limit_closed.add(1);
            self.shut_down(connection);
        }
    }

    /// Executes the kept input.
    pub(in crate::engine) fn run_kept_input(&mut self, connection: &mut Connection) {
        let still_waits = connection.needs_shard && self.shard.is_none() && !self.refuses();
        if still_waits || self.lacks_shard(connection) || self.pushing.is_choked() {
            return self.connections.queue(connection);
        }
        let input = std::mem::take(&mut connection.input);
        // Take both together: code that computes the pending input during this must not use an offset into a missing buffer.
        let at = std::mem::take(&mut connection.input_at);
        let mut budget = COMMANDS_MAX;
        let used = self.process(connection, &input[at..], &mut budget);
        if connection.state.is_closed() {
            return;
        }
        (connection.input, connection.input_at) = (input, at);
        if let Some(input) = connection.consumed(used)
            && let Some(shard) = &mut self.shard
        {
            shard.discard_text(input);
        }
        self.begin_long(connection);
        self.continue_later(connection, budget);
        self.limit_input(connection);
        self.read_on(connection);
    }

    /// Queues a connection again if its input has stopped for a reason that no event reports.
    fn continue_later(&mut self, connection: &mut Connection, budget: u32) {
        if std::mem::take(&mut self.reading.waits) || budget == 0 {
            self.make_ready(connection);
        } else if connection.needs_shard {
            self.counters().key_waits.add(1);
            self.connections.queue(connection);
        }
    }

    /// Executes requests in `bytes` until there are none left, one has to wait, or the budget is used up. Returns the number of
    /// bytes that are finished.
    fn process(&mut self, connection: &mut Connection, bytes: &[u8], budget: &mut u32) -> usize {
        let mut spans = std::mem::take(&mut self.reading.spans);
        let mut items = std::mem::take(&mut self.reading.items);
        let mut done = 0;
        // Long arguments of the first request.
        let mut long = connection.long.take_if(|long| !long.is_coming());
        (connection.needs, connection.needs_shard) = (0, false);
        connection.output.lend(self.connections.spare_buffers());
        loop {
            spans.clear();
            items.clear();
            let apart = long.as_ref().map_or(&[][..], |long| long.arguments());
            let mut cut = self.cut(connection, bytes, apart, done, &mut spans, &mut items);
            let mut flow = Flow::Next;
            let mut begun = 0;
            if items.len() > 1 && items[0].names_subcommand() && long.is_none() {
                let most = *budget as usize;
                let read = (&mut spans, &mut items, &mut cut);
                begun = self.begin_slot_changes(connection, bytes, read, most);
            }
            let mut runs = &items[..];
            if begun > 0 {
                (flow, runs) = (Flow::Stop, &[]);
                done = items[begun - 1].end as usize;
                *budget = budget.saturating_sub(begun as u32);
            } else if items.len() > 1 {
                self.prefetch();
            }
            let mut ran = 0;
            let mut planned = if self.shards == 1 { runs.len() } else { 0 };
            while let Some(item) = runs.get(ran) {
                let apart = long.as_ref().map_or(&[][..], |long| long.arguments());
                let all = Args::new(bytes, &spans, connection.client.caller()).with_apart(apart);
                if ran >= planned && *budget > 0 {
                    planned = ran + self.plan(connection, &all, &runs[ran..]).unwrap_or(0);
                }
                if ran >= planned || *budget == 0 {
                    flow = Flow::Hold;
                    break;
                }
                *budget -= 1;
                let was_pledged = self.transactions.is_pledged();
                flow = self.dispatch(connection, item.args(&all), item);
                if matches!(flow, Flow::Hold) {
                    connection.needs_shard = self.shard.is_none();
                    break;
                }
                (ran, done) = (ran + 1, item.end as usize);
                if let Some(long) = long.take() {
                    self.free_long(*long); // before the next command changes the values that it has brought
                }
                if self.transactions.keeps_shards() {
                    self.order_kept_writes();
                }
                if was_pledged && !self.transactions.is_pledged() {
                    planned = ran; // the request has returned the shards on which the plan relied
                }
                if connection.output.blocks() > 0 {
                    self.limit_replies(connection);
                }
                match flow {
                    Flow::Next if connection.state.is_open() => {}
                    Flow::Replan => (flow, planned) = (Flow::Next, ran),
                    _ => break,
                }
            }
            if !self.popular.pass(ran as u32) {
                self.note_keys(connection, bytes, &spans, &items[..ran]);
            }
            if !matches!(flow, Flow::Next) || !connection.state.is_open() {
                // Requests that were parsed but did not run are parsed again, before the incomplete one.
                if let (Some(_), Some(first)) = (&long, items.first()) {
                    let request = &spans[..first.spans_to as usize];
                    connection.parser.put_back(first.end as usize, request);
                } else if !matches!(cut, Cut::Used(at, _) if at == done) {
                    connection.parser.restart();
                }
                break;
            }
            match cut {
                Cut::More(at) => done = at,
                Cut::Used(at, missing) => {
                    done = at;
                    connection.needs = bytes.len() - at + missing;
                    break;
                }
                Cut::Failed(at, text) => {
                    if connection.batch.is_some() {
                        connection.parser.restart();
                        break; // its replies come first; the error is found again after them
                    }
                    done = at;
                    self.write_error(connection, &ErrorReply::protocol(&text));
                    connection.state.close_after_replies();
                    done = done.max(bytes.len());
                    break;
                }
                Cut::Quoted(at) => {
                    if connection.batch.is_some() {
                        break;
                    }
                    match self.run_quoted(connection, bytes, at) {
                        Some(used) => done = at + used,
                        None => break,
                    }
                    if connection.state.is_waiting()
                        || !connection.state.is_open()
                        || connection.batch.is_some()
                    {
                        break;
                    }
                }
            }
        }
        if long.is_some() {
            connection.long = long;
        }
        self.reading.spans = spans;
        self.reading.items = items;
        self.launch_batch(connection);
        self.input_ends();
        self.connections
            .spare_buffers()
            .extend(connection.output.release());
        done
    }

    /// Parses some more requests in `bytes`.
    pub(super) fn cut(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        apart: &[Text],
        from: usize,
        spans: &mut Vec<Span>,
        items: &mut Vec<Item>,
    ) -> Cut {
        let limits = Limits {
            bulk_max: match connection.client.primary {
                true => u64::MAX,
                false => self.config.proto_max_bulk_len,
            },
            authenticated: connection.client.authenticated,
        };
        let mut at = from;
        if connection.client.heavy {
            connection.client.heavy = false;
            connection.client.refresh();
        }
        self.reading.hints.clear();
        let most = items.len() + LOOKAHEAD;
        while items.len() < most {
            let known = spans.len();
            if bytes.get(at).is_some_and(|&byte| byte != b'*') {
                if connection.client.primary && !matches!(bytes[at], b'\r' | b'\n') {
                    return Cut::Failed(at, b"what a primary sends begins with '*'".to_vec());
                }
                if bytes[at..].starts_with(HELLO_OF_TLS) && connection.commands == 0 {
                    if let Some(more) = TLS_IN_PLAIN_TEXT.due() {
                        log::warn!(
                            "Client {} speaks TLS to a port for plain text; 'tls-port' opens one for TLS{more}",
                            connection.client.peer
                        );
                    }
                    return Cut::Failed(at, b"this port does not speak TLS".to_vec());
                }
                if parser::needs_unquoting(&bytes[at..]) {
                    return Cut::Quoted(at);
                }
            }
            match connection.parser.next(bytes, at, limits, spans) {
                Parsed::Request(length) => {
                    at += length;
                    let is_first = at == length;
                    if length >= HEAVY || is_first && apart.iter().any(|text| text.len() >= HEAVY) {
                        connection.client.heavy = true;
                        connection.client.refresh();
                    }
                    if spans.len() == known {
                        continue; // an empty line
                    }
                    let args = Args::new(bytes, &spans[known..], connection.client.caller())
                        .with_apart(apart);
                    let command = self.table.find(args.get(0));
                    let (mut slot, mut hash) = (0, 0);
                    let key = command.map_or(0, |command| routing_key(command, &args));
                    if key > 0 {
                        let key = args.get(key);
                        let key = Key::new(key);
                        (slot, hash) = (key.slot, key.hash);
                        if let Some(shard) = &self.shard
                            && shard_of(slot, self.shards) == self.index
                        {
                            let db = connection.client.db;
                            self.reading.hints.push(shard.keyspace.hint(db, slot, hash));
                        }
                    }
                    items.push(Item {
                        command,
                        spans_from: known as u32,
                        spans_to: spans.len() as u32,
                        end: at as u32,
                        key: key as u8,
                        slot,
                        hash,
                    });
                }
                Parsed::Incomplete { missing } => return Cut::Used(at, missing),
                // An earlier request may authenticate the client (AUTH), which raises the limits.
                Parsed::Failed(_) if !limits.authenticated && !items.is_empty() => break,
                Parsed::Failed(text) => return Cut::Failed(at, text),
            }
        }
        Cut::More(at)
    }

    /// Prefetches what the first request of each connection in this turn needs, with overlapping cache misses. If many clients
    /// send one request at a time, this is the only chance; a pipeline prefetches its own requests.
    pub(in crate::engine) fn prefetch_first_keys(&mut self, completions: &[Completion]) {
        let Some(shard) = &self.shard else {
            return;
        };
        let limits = Limits {
            bulk_max: PEEK_MAX as u64,
            authenticated: true,
        };
        let mut parser = parser::Parser::default();
        self.reading.hints.clear();
        for completion in completions {
            let Some(bytes) = completion.received.as_deref() else {
                continue;
            };
            if bytes.len() > PEEK_MAX || bytes.first() != Some(&b'*') {
                continue;
            }
            self.reading.spans.clear();
            if !matches!(
                parser.next(bytes, 0, limits, &mut self.reading.spans),
                Parsed::Request(_)
            ) {
                parser = parser::Parser::default();
                continue;
            }
            let args = Args::new(bytes, &self.reading.spans, Default::default());
            let key = self.reading.spans.first().and_then(|_| {
                let command = self.table.find(args.get(0))?;
                let place = usize::from(command.first_key);
                if place == 0 { None } else { args.opt(place) }
            });
            if let Some(key) = key.map(Key::new)
                && key.shard(self.shards) == self.index
            {
                // The selected database hardly matters here: it is nearly always the first.
                self.reading
                    .hints
                    .push(shard.keyspace.hint(0, key.slot, key.hash));
            }
        }
        Keyspace::prefetch(
            self.reading
                .hints
                .iter()
                .map(|hint| (&shard.keyspace, *hint)),
        );
    }

    /// Prefetches what the requests parsed last will read from this shard.
    #[inline]
    fn prefetch(&self) {
        if let Some(shard) = &self.shard {
            Keyspace::prefetch(
                self.reading
                    .hints
                    .iter()
                    .map(|hint| (&shard.keyspace, *hint)),
            );
        }
    }

    /// Runs one request, or sends it to the core that can.
    #[inline]
    fn dispatch(&mut self, connection: &mut Connection, mut args: Args<'_>, item: &Item) -> Flow {
        let found = match self.find(&args, item) {
            Ok(found) => found,
            Err(error) => return self.refuse_unknown(connection, item.command, &args, &error),
        };
        let command = found.command;
        args = args.with_key(found.key, found.hash, found.slot);
        let previous = connection.client.last_command.replace(command);
        let muted = match self.admit(connection, &found, &mut args, previous) {
            Ok(muted) => muted,
            Err(flow) => {
                if matches!(flow, Flow::Hold) {
                    connection.client.last_command = previous; // the request will come again
                }
                return flow;
            }
        };
        connection.commands += 1;
        connection.has_written |= command.spec.flags.any(Flags::CHANGES);
        match command.spec.run {
            Run::Shard(handler) => {
                args.caller.borrows = !muted;
                args.caller.waits = !muted & !args.caller.primary & item.is_alone(&args);
                self.route(connection, &found, handler, &args, muted)
            }
            _ => self.dispatch_wide(connection, command, &args, item.end),
        }
    }

    /// Finds the command of a request, and the slot of its key.
    #[inline]
    fn find(&self, args: &Args<'_>, item: &Item) -> Result<Found, ErrorReply> {
        if let Some(command) = item.command
            && command.subcommands.is_empty()
            && command.spec.arity.accepts(args.len())
        {
            return Ok(Found {
                command,
                hash: item.hash,
                slot: item.slot,
                key: item.key.into(),
            });
        }
        let command = admit::find(self.table, args)?;
        let (mut hash, mut slot) = (item.hash, item.slot);
        if command.first_key > 0 {
            // A subcommand's key is not at its container's position (OBJECT ENCODING key).
            let key = Key::new(args.get(usize::from(command.first_key)));
            (hash, slot) = (key.hash, key.slot);
        }
        Ok(Found {
            command,
            hash,
            slot,
            key: command.first_key.into(),
        })
    }

    /// Refuses a request whose command does not exist or does not take that many arguments.
    #[cold]
    fn refuse_unknown(
        &mut self,
        connection: &mut Connection,
        named: Option<&'static Registered>,
        args: &Args<'_>,
        error: &ErrorReply,
    ) -> Flow {
        if named.is_some_and(transactions::is_exec) {
            return self.refuse_exec(connection, named);
        }
        if named.is_none() && is_http(args.get(0)) {
            if let Some(more) = CROSS_PROTOCOL.due() {
                log::warn!(
                    "Possible SECURITY ATTACK detected. It looks like somebody is sending POST or Host: commands to this \
                     server. This is likely due to an attacker attempting to use Cross Protocol Scripting to compromise \
                     it. Connection from {} aborted.{more}",
                    connection.client.peer
                );
            }
            self.shut_down(connection);
            return Flow::Stop;
        }
        self.refuse_unread(connection, named, args, error)
    }

    /// Runs a command with one key here, or adds it to the connection's batch.
    #[inline]
    fn route(
        &mut self,
        connection: &mut Connection,
        found: &Found,
        handler: ShardFn,
        args: &Args<'_>,
        muted: bool,
    ) -> Flow {
        let (command, path) = (found.command, self.reading.path);
        let owner = shard_of(found.slot, self.shards);
        if owner != self.index || matches!(path, Path::Batch { .. }) {
            if path == Path::Direct && self.run_at_hand(connection, owner, command, args) {
                return Flow::Next;
            }
            self.add_request(connection, owner, command, args);
            return if path == Path::Direct {
                Flow::Stop
            } else {
                Flow::Next
            };
        }
        let Some(mut shard) = self.shard.take() else {
            return Flow::Hold;
        };
        if command.spec.flags.any(Flags::CHANGES) {
            let round = self.durable.round();
            connection
                .unlogged
                .note(round, shard.uncommitted, path == Path::Direct);
        }
        if let Some(batch) = &mut connection.batch {
            let commit = self.durable.take_commit();
            self.execute(&mut shard, command, handler, args, batch.inline());
            batch.depend_on_commit(self.durable.take_commit());
            self.durable.depend_on_commit(commit);
            let is_large = !shard.lent.is_empty() || batch.inline().len() > LARGE_REPLIES;
            batch.end_inline(&mut shard.lent);
            self.end_unit(shard);
            if is_large {
                self.limit_replies(connection);
            }
            return Flow::Next;
        }
        let out = connection.output.buffer();
        let start = out.len();
        self.execute(&mut shard, command, handler, args, out);
        if shard.unfinished.is_some() {
            let first = out.split_off(start);
            let home = Home::Here(connection.place);
            self.begin_long_reply(&mut shard, home, command, args, first);
            connection.state.wait_for(Awaited::LongReply);
            self.end_unit(shard);
            return Flow::Stop;
        }
        if !shard.lent.is_empty() {
            connection.output.insert(&mut shard.lent);
        }
        if muted {
            self.after_reply(connection, start);
        } else {
            connection.output.close_reply();
        }
        self.end_unit(shard);
        Flow::Next
    }

    /// Runs a command that is not for a single key.
    #[inline(never)]
    fn dispatch_wide(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
        end: u32,
    ) -> Flow {
        let is_batched = self.reading.path != Path::Direct;
        if !is_batched && self.shard.is_none() {
            // Of the commands that a busy or loading server runs, those about clients need no shard.
            let waits = match command.spec.run {
                Run::Client(_) if self.refuses() => false,
                _ => self.refuses() || self.needs_home_shard(command, args),
            };
            if waits {
                return Flow::Hold;
            }
        }
        if !is_batched && self.shards > 1 && !self.may_publish(connection, command, end) {
            return Flow::Hold;
        }
        if connection.client.primary && self.feed_command(command, args, end.into()) {
            return Flow::Next;
        }
        if is_batched {
            self.add_to_batch(connection, command, args);
            return Flow::Next;
        }
        self.run_wide(connection, command, args);
        if command.spec.flags.any(Flags::CHANGES) || transactions::is_exec(command) {
            self.durable.note_writes(connection);
        }
        if connection.state.is_waiting()
            || connection.batch.is_some()
            || !connection.state.is_open()
        {
            Flow::Stop
        } else {
            Flow::Next
        }
    }

    /// Whether the server refuses most requests, whatever shard they need.
    #[inline]
    pub(in crate::engine) fn refuses(&self) -> bool {
        self.gates.busy || self.gates.loading
    }

    /// Whether all requests of a connection wait for this core's shard, which is away.
    #[inline]
    fn lacks_shard(&self, connection: &Connection) -> bool {
        self.shard.is_none()
            && match connection.client.primary {
                true => !self.gates.busy,
                false => self.shards == 1 && !self.refuses(),
            }
    }

    /// Writes an error to the connection's output.
    pub(in crate::engine) fn write_error(
        &mut self,
        connection: &mut Connection,
        error: &ErrorReply,
    ) {
        self.count_error(error);
        if connection.client.primary {
            let command = connection.client.last_command;
            self.feed_failed(command.map_or("", |command| &command.name), error);
        }
        self.write_reply(connection, |reply| reply.error(error));
    }

    /// Writes a reply to the connection's output, unless the client has switched replies off.
    pub(in crate::engine) fn write_reply(
        &mut self,
        connection: &mut Connection,
        write: impl FnOnce(&mut Reply<'_>),
    ) {
        let resp3 = connection.client.resp3;
        if let Some(batch) = connection.batch.as_mut().filter(|it| !it.is_launched()) {
            write(&mut Reply::new(batch.inline(), resp3));
            return batch.end_inline(&mut Vec::new());
        }
        connection.output.lend(self.connections.spare_buffers()); // the reply may come long after the request was read
        let start = connection.output.buffer().len();
        write(&mut Reply::new(connection.output.buffer(), resp3));
        self.after_reply(connection, start);
    }

    /// Ends a reply that was written from `start` on: keeps it, unless CLIENT REPLY suppresses it.
    pub(in crate::engine) fn after_reply(&mut self, connection: &mut Connection, start: usize) {
        match connection.client.reply_mode {
            ReplyMode::On | ReplyMode::SkipNext => {}
            ReplyMode::Off => connection.output.buffer().truncate(start),
            ReplyMode::Skip => {
                connection.output.buffer().truncate(start);
                connection.client.reply_mode = ReplyMode::On;
            }
        }
        connection.output.close_reply();
    }

    /// Runs an inline request with quotes; returns its length in bytes, or `None` if it must wait.
    #[cold]
    fn run_quoted(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        at: usize,
    ) -> Option<usize> {
        let input = &bytes[at..];
        match parser::unquoted(input) {
            Err(text) => {
                self.write_error(connection, &ErrorReply::protocol(&text));
                connection.state.close_after_replies();
                Some(input.len())
            }
            Ok((request, used)) => {
                let mut spans = Vec::new();
                let mut items = Vec::new();
                self.cut(connection, &request, &[], 0, &mut spans, &mut items);
                for item in &mut items {
                    item.end = (at + used) as u32; // an offset in the received bytes, not in the converted request
                    let own = &spans[item.spans_from as usize..item.spans_to as usize];
                    let args = Args::new(&request, own, connection.client.caller());
                    let one = std::slice::from_ref(&*item);
                    let all = Args::new(&request, &spans, connection.client.caller());
                    if self.shards > 1 {
                        self.plan(connection, &all, one)?;
                    }
                    if let Flow::Hold = self.dispatch(connection, args, item) {
                        connection.needs_shard = self.shard.is_none();
                        return None;
                    }
                    self.order_kept_writes();
                }
                Some(used)
            }
        }
    }

    /// The shard that a SCAN cursor points to.
    pub(in crate::engine) fn cursor_owner(&self, args: &Args<'_>) -> usize {
        usize::from(cursor_slot(args.opt(1).unwrap_or_default())) % self.shards
    }
}

/// How far parsing has got.
pub(super) enum Cut {
    /// To this offset; there may be more requests.
    More(usize),
    /// To this offset; the next request is incomplete, and at least this many bytes are missing.
    Used(usize, usize),
    /// To this offset; an error follows.
    Failed(usize, Vec<u8>),
    /// To this offset; an inline request with quotes follows.
    Quoted(usize),
}

/// The index of the argument by which a request is routed and prefetched; zero for none.
#[inline]
fn routing_key(command: &Registered, args: &Args<'_>) -> usize {
    let index = match command.spec.run {
        Run::Script { .. } if args.len() > 3 && args.get(2) != b"0" => 3,
        _ => usize::from(command.first_key),
    };
    if index < args.len() { index } else { 0 }
}

/// Whether the "command" was sent by a browser that was tricked into connecting to this server.
fn is_http(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:")
}
