//! Parses requests ahead of their execution, finds their commands, and prefetches their keys.
//!
//! Several requests are parsed at a time, so that their cache misses overlap and the planner can choose one path for all (`plan.rs`).

use crate::net::Connection;
use slotwise_dispatch::admit;
use slotwise_dispatch::prefetch::{Reads, prefetch_elements};
use slotwise_dispatch::spec::{Behavior, Run};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::bytes::equal;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::base::slot::{Slot, shard_of};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::parser::{self, Limits, Parsed};
use slotwise_foundation::resp::request::{Args, Key, KeyHash, Span};
use slotwise_foundation::structures::entry::Text;
use slotwise_foundation::structures::table::prefetch;
use slotwise_io::ring::Completion;
use slotwise_shard::{Shard, ShardGuard};
use slotwise_store::keyspace::{Hint, Keyspace};

use crate::cluster::restore::HEAVY;
use crate::context::Context;
use crate::request::cursor::Requests;
use crate::request::removals::Removals;
use crate::request::stream::TRANSACTION_REQUESTS_MAX;

/// Requests that are parsed together.
pub(crate) const LOOKAHEAD: usize = 32;
/// The longest input whose first key is prefetched together with those of other connections.
const PEEK_MAX: usize = 512;

/// The first bytes of a client that uses TLS: a handshake record.
const HELLO_OF_TLS: &[u8] = &[22, 3];

/// Limits the log lines that clients can cause without a password.
static TLS_IN_PLAIN_TEXT: Seldom = Seldom::new();

/// What the parser has found out about a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Other,
    /// It is well-formed, and needs only the shard of its one key.
    Simple,
    /// Like `Simple`, and it has the command and the number of arguments of the previous request.
    Repeated,
}

/// The requests that do not repeat the previous one. A check of their commands covers all.
#[inline(always)]
pub(super) fn distinct(items: &[Item]) -> impl Iterator<Item = &Item> {
    let mut rest = items;
    std::iter::from_fn(
        #[inline(always)]
        move || {
            let (first, later) = rest.split_first()?;
            rest = later;
            while let [
                Item {
                    shape: Shape::Repeated,
                    ..
                },
                later @ ..,
            ] = rest
            {
                rest = later;
            }
            Some(first)
        },
    )
}

/// A parsed request.
#[derive(Clone, Copy)]
pub(crate) struct Item {
    pub(super) command: Option<&'static Registered>,
    spans_from: u32,
    pub spans_to: u32,
    /// Offset of its end.
    pub end: u32,
    /// Index of the argument that `slot` and `hash` belong to; zero for none.
    pub(super) key: u8,
    pub(super) shape: Shape,
    pub(super) slot: u16,
    pub(super) hash: u64,
}

impl Item {
    /// Whether it is well-formed, and needs only the shard of its one key.
    #[inline(always)]
    pub(super) fn is_simple(&self) -> bool {
        self.shape != Shape::Other
    }

    /// Whether its command is one of a container's: CLUSTER SETSLOT, CLIENT ID.
    #[inline]
    pub fn names_subcommand(&self) -> bool {
        self.command
            .is_some_and(|command| !command.subcommands.is_empty())
    }

    /// The number of its arguments.
    pub(super) fn len(&self) -> usize {
        (self.spans_to - self.spans_from) as usize
    }

    /// Its arguments among those of all requests that were parsed together.
    #[inline(always)]
    pub(super) fn args<'a>(&self, all: &Args<'a>) -> Args<'a> {
        all.part(self.spans_from as usize..self.spans_to as usize)
    }

    /// Its arguments with the hash of its first key.
    #[inline(always)]
    pub(super) fn hashed_args<'a>(&self, all: &Args<'a>) -> Args<'a> {
        self.args(all)
            .with_key(self.key.into(), self.hash, self.slot)
    }

    /// Its first key with its hash, unless that is a long argument; `spans` are those of all requests.
    pub(super) fn key<'a>(&self, bytes: &'a [u8], spans: &[Span]) -> Option<(u64, &'a [u8])> {
        let place = usize::from(self.key);
        let spans = &spans[self.spans_from as usize..self.spans_to as usize];
        let span = spans.get(place).filter(|_| place > 0)?;
        let key = bytes
            .get(span.start as usize..)?
            .get(..span.length as usize)?;
        Some((self.hash, key))
    }
}

/// The command of a request.
#[derive(Clone, Copy)]
pub(crate) struct Found {
    pub command: &'static Registered,
    /// The slot of its first key, if it has one.
    pub slot: Slot,
}

/// Buffers that are reused for each piece of input.
#[derive(Default)]
pub(crate) struct Reading {
    pub(super) requests: Requests,
    /// Keys that will be looked up next.
    hints: Vec<Hint>,
    /// The arguments of a request that is parsed only for prefetching.
    peeked_spans: Vec<Span>,
    /// The reply to a client command within a batch.
    pub(super) reply: Vec<u8>,
    /// The number of requests in this input that have become exclusive tasks.
    pub gathered: u64,
    /// The first one has run inline on a borrowed shard.
    pub(super) has_borrowed: bool,
    /// With `maxmemory`: the removals in the batch that is being filled.
    pub(super) removals: Removals,
}

impl Reading {
    /// Prefetches what looking up these keys will read, each in its database. Keys of other shards are skipped.
    #[inline]
    pub fn prefetch_keys(&mut self, shard: &Shard, keys: impl Iterator<Item = (u32, KeyHash)>) {
        let shards = shard.keyspace.shards();
        let keys = keys.filter(|(_, key)| shard_of(key.slot, shards) == shard.index);
        self.hints.clear();
        self.hints
            .extend(keys.map(|(db, key)| shard.keyspace.hint(db, key.slot, key.hash)));
        Keyspace::prefetch(self.hints.iter().map(|hint| (&shard.keyspace, *hint)));
        if shard.has_tiers() {
            shard.keyspace.prefetch_copies(&self.hints);
        }
    }

    /// The same for those keys whose shards are held.
    pub fn prefetch_held(&mut self, held: &[ShardGuard], db: u32, keys: &[KeyHash]) {
        if let [shard] = held {
            return self.prefetch_keys(shard, keys.iter().map(|key| (db, *key)));
        }
        let mut found = smallvec::SmallVec::<(&Keyspace, Hint), LOOKAHEAD>::new();
        for key in keys {
            let owner = shard_of(key.slot, held[0].keyspace.shards());
            if let Ok(at) = held.binary_search_by_key(&owner, |shard| shard.index) {
                let keyspace = &held[at].keyspace;
                found.push((keyspace, keyspace.hint(db, key.slot, key.hash)));
            }
        }
        Keyspace::prefetch(found.iter().copied());
    }

    /// Prefetches the keys of parsed requests for the home shard, and then what they read within collections. A batch does so when it runs.
    #[inline]
    pub fn prefetch_parsed(&mut self, cx: &Context, all: &Args<'_>, items: &[Item]) {
        let Some(shard) = &cx.shard else {
            return;
        };
        let keys = items.iter().filter(|item| item.key > 0);
        let keys = keys.map(|&Item { hash, slot, .. }| (all.caller.db, KeyHash::new(hash, slot)));
        self.prefetch_keys(shard, keys);
        let reads = |item: &Item| item.command.map_or(Reads::Nothing, |command| command.reads);
        let is_own = |item: &Item| item.key == 1 && shard_of(item.slot, cx.shards) == cx.index;
        let is_wanted = |item: &&Item| reads(item) != Reads::Nothing && is_own(item);
        if distinct(items).any(|item| reads(item) != Reads::Nothing) {
            let wanted = items.iter().filter(is_wanted);
            let requests = wanted.map(|item| (reads(item), item.hashed_args(all)));
            prefetch_elements(&shard.keyspace, requests);
        }
    }

    /// Prefetches the first key in each of these inputs, so that the cache misses of clients without pipelines overlap too.
    ///
    /// It ignores the state of the connections: it assumes that an input starts with a request, for database 0. A wrong guess only wastes a prefetch.
    pub fn prefetch_first_keys(&mut self, cx: &Context, completions: &[Completion]) {
        let inputs = completions.iter().filter_map(|it| it.received.as_deref());
        let inputs = inputs.filter(|it| it.len() <= PEEK_MAX && it.first() == Some(&b'*'));
        let Some(shard) = &cx.shard else {
            return;
        };
        if inputs.clone().nth(1).is_none() {
            return; // one lookup has nothing to overlap with
        }
        let mut spans = std::mem::take(&mut self.peeked_spans);
        let keys = inputs.filter_map(|bytes| peek_key(cx, bytes, &mut spans));
        self.prefetch_keys(shard, keys.map(|key| (0, key)));
        self.peeked_spans = spans;
    }

    /// Parses some more requests in `bytes`. With several shards, each transaction of a primary is parsed by itself, and whole.
    pub fn parse(
        cx: &Context,
        connection: &mut Connection,
        bytes: &[u8],
        apart: &[Text],
        from: usize,
        requests: &mut Requests,
    ) -> Stop {
        let Requests { spans, items, .. } = requests;
        let limits = Limits {
            bulk_max: match connection.client.primary {
                true => u64::MAX,
                false => cx.config.argument_bytes_max(),
            },
            authenticated: connection.client.authenticated,
        };
        let mut at = from;
        if connection.client.heavy {
            connection.client.heavy = false;
            connection.client.refresh();
        }
        let mut most = (items.len() + 1).next_multiple_of(LOOKAHEAD);
        let (caller, is_stream) = (
            connection.client.caller(),
            connection.client.primary && cx.shards > 1,
        );
        // Pipelines mostly repeat one command, which is then looked up once.
        let (mut name, mut arguments) = (&b""[..], 0);
        let (mut command, mut key, mut may_repeat) = (None, 0, false);
        while items.len() < most {
            let known = spans.len();
            if is_stream {
                // It was received too long ago to be in the cache.
                prefetch(bytes.as_ptr().wrapping_add(at + 1024));
                prefetch(bytes.as_ptr().wrapping_add(at + 1024 + 64));
            }
            if bytes.get(at).is_some_and(|&byte| byte != b'*') {
                if connection.client.primary && !matches!(bytes[at], b'\r' | b'\n') {
                    return Stop::Failed(b"what a primary sends begins with '*'".to_vec());
                }
                if bytes[at..].starts_with(HELLO_OF_TLS) && connection.commands == 0 {
                    if let Some(more) = TLS_IN_PLAIN_TEXT.due() {
                        log::warn!(
                            "Client {} speaks TLS to a port for plain text; 'tls-port' opens one for TLS{more}",
                            connection.client.peer
                        );
                    }
                    return Stop::Failed(b"this port does not speak TLS".to_vec());
                }
                if parser::needs_unquoting(&bytes[at..]) {
                    return Stop::Quoted(at);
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
                    let args = Args::new(bytes, &spans[known..], caller).with_apart(apart);
                    let Span {
                        start,
                        length: name_length,
                    } = spans[known];
                    // A long argument is outside of the input, and is no command's name.
                    let first = bytes
                        .get(start as usize..start as usize + name_length as usize)
                        .unwrap_or_default();
                    let mut shape = Shape::Repeated;
                    if !(may_repeat && args.len() == arguments && equal(first, name)) {
                        (name, arguments) = (first, args.len());
                        command = cx.table.for_caller(&caller).find(name);
                        key = command.map_or(0, |command| routing_key(command, &args));
                        let is_simple = command.is_some_and(|it| {
                            it.has_one_key()
                                && !it.follows_links
                                && it.spec.arity.accepts(arguments)
                        });
                        shape = if is_simple {
                            Shape::Simple
                        } else {
                            Shape::Other
                        };
                        // The plan of such a write depends on its arguments.
                        may_repeat = is_simple
                            && command.is_some_and(|it| !it.is(Behavior::LongWriteByPath));
                    }
                    let (mut slot, mut hash) = (0, 0);
                    if key > 0 {
                        let key = args.get(key);
                        let key = Key::new(key);
                        (slot, hash) = (key.slot, key.hash);
                    } else if is_stream {
                        match command.map(|it| it.behavior) {
                            Some(Behavior::Multi) if items.is_empty() => {
                                most = TRANSACTION_REQUESTS_MAX
                            }
                            Some(Behavior::Multi) => return Stop::More(at - length),
                            Some(Behavior::Exec) => most = 0,
                            _ => {}
                        }
                    }
                    items.push(Item {
                        command,
                        spans_from: known as u32,
                        spans_to: spans.len() as u32,
                        end: at as u32,
                        key: key as u8,
                        shape,
                        slot,
                        hash,
                    });
                }
                Parsed::Incomplete { missing } => return Stop::Used(at, missing),
                // An earlier request may authenticate the client (AUTH), which raises the limits.
                Parsed::Failed(_) if !limits.authenticated && !items.is_empty() => break,
                Parsed::Failed(text) => return Stop::Failed(text),
            }
        }
        Stop::More(at)
    }
}

/// The first key of the request that `bytes` start with, if it is complete.
#[inline]
fn peek_key(cx: &Context, bytes: &[u8], spans: &mut Vec<Span>) -> Option<KeyHash> {
    let limits = Limits {
        bulk_max: PEEK_MAX as u64,
        authenticated: true,
    };
    spans.clear();
    let Parsed::Request(_) = parser::Parser::default().next(bytes, 0, limits, spans) else {
        return None;
    };
    let args = Args::new(bytes, spans, Default::default());
    let index = usize::from(cx.table.find(args.opt(0)?)?.first_key);
    let key = args.opt(index).filter(|_| index > 0)?;
    Some(Key::new(key).hashed())
}

/// Finds the command of a request, and the slot of its key. `args` are its [`Item::hashed_args`], and get the key of a subcommand.
#[inline(always)]
pub fn resolve_command(
    cx: &Context,
    args: &mut Args<'_>,
    item: &Item,
) -> Result<Found, ErrorReply> {
    match item.command {
        Some(command)
            if command.subcommands.is_empty()
                && (item.is_simple() || command.spec.arity.accepts(args.len())) =>
        {
            let slot = item.slot;
            Ok(Found { command, slot })
        }
        _ => {
            let command = resolve_subcommand(cx, args)?;
            let slot = args.hashed_key().map_or(0, |(_, key)| key.slot);
            Ok(Found { command, slot })
        }
    }
}

#[inline(never)]
fn resolve_subcommand(
    cx: &Context,
    args: &mut Args<'_>,
) -> Result<&'static Registered, ErrorReply> {
    let command = admit::find(cx.table, args)?;
    // A subcommand's key is not at its container's position (OBJECT ENCODING key).
    let index = usize::from(command.first_key);
    let key = (index > 0).then(|| Key::new(args.get(index)));
    let (hash, slot) = key.map_or((0, 0), |key| (key.hash, key.slot));
    *args = args.with_key(index, hash, slot);
    Ok(command)
}

/// How far parsing has got.
pub(crate) enum Stop {
    /// To this offset; there may be more requests.
    More(usize),
    /// To this offset; the next request is incomplete, and at least this many bytes are missing.
    Used(usize, usize),
    /// To a protocol error.
    Failed(Vec<u8>),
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
