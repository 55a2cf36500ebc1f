//! A fragment: requests of one connection that travel together, and later their replies.
//!
//! Usually they are all for one shard. A *sequential* fragment has all requests of its batch, for any shards, and goes wherever the
//! next one has to run.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::keyspace::blocked::Waiter;
use crate::keyspace::watch::WatchToken;
use crate::pubsub::Outgoing;
use crate::replication::commit::Dependency;
use crate::resp::request::{APART_FROM, Args, Caller, Key, KeyHash, Span};
use crate::resp::{ErrorReply, Lent};
use crate::structures::entry::Text;
use crate::structures::table::{prefetch, prefetch_spare};

use super::long_commands::LongCommand;
use super::place::Place;

/// The fragments that one core sends to another at once.
#[derive(Default)]
pub struct Envelope {
    /// Fragments for the receiver's shard.
    pub requests: Vec<Box<Fragment>>,
    /// Fragments that return with their replies.
    pub replies: Vec<Box<Fragment>>,
}

/// See the module documentation.
#[derive(Default)]
pub struct Fragment {
    /// The core of the connection, and its place there.
    pub home: u16,
    /// See `home`.
    pub place: Place,
    /// Its index within the batch.
    pub index: u16,
    /// The core to which `home` has sent it, until it is back.
    pub sent_to: Option<u16>,
    /// The client as of the last request.
    pub caller: Caller,
    /// The client as it was before each change within the batch, such as SELECT.
    earlier_callers: Vec<Caller>,
    /// If it is sequential: the shards of all its requests, ascending.
    pub shards: SmallVec<[u16; 16]>,
    /// Its requests say which shard they need.
    pub is_sequential: bool,
    /// Its remaining requests run on the exclusive path, because one of them needs several shards.
    pub needs_several: bool,
    /// It has a function with library state, of which each core has its own copy.
    pub stays_home: bool,
    /// The client tracks keys, and gets the invalidations itself.
    pub is_tracked: bool,
    /// Transactions up to this sequence number must run on the shard first ([`Links::barrier`](super::Links::barrier)).
    pub barrier: u64,
    /// The requests in order.
    pub requests: Vec<FragmentRequest>,
    spans: Vec<Span>,
    bytes: Vec<u8>,
    /// The hashed keys of all requests, in order.
    keys: Vec<KeyHash>,
    /// Long arguments, which are not copied.
    apart: Vec<Text>,
    /// The ranges of requests that belong to an EXEC.
    pub execs: Vec<ExecUnit>,
    /// The index of each WATCH, with the client's token.
    pub watches: Vec<(usize, Arc<WatchToken>)>,
    /// Some request may write.
    pub writes: bool,
    /// By index, the errors of requests that are no longer admitted after a wait. That of an EXEC has the index of its first command.
    pub refusals: BTreeMap<usize, ErrorReply>,
    /// Some request may run long, so the shard's own core should run it.
    pub is_slow: bool,
    /// The work of its scripts, in units of a short one.
    pub scripts: usize,
    /// A stand-in for the client, if a request needs one. Its type belongs to a higher module.
    pub client: Option<Box<dyn Any + Send>>,
    /// The job of a query, which runs instead of the only request. Its type belongs to a higher module.
    pub job: Option<Box<dyn Any + Send>>,
    /// If there are monitors: the client's description for their lines.
    pub shown: Option<String>,
    /// Replies beyond this many bytes exceed a limit of the client.
    pub reply_budget: usize,

    /// The replies, one after the other.
    pub out: Vec<u8>,
    /// Long strings that belong into the replies.
    pub lent: Vec<Lent>,
    /// Where each reply ends in `out`.
    pub ends: Vec<usize>,
    /// Bytes of large replies that count for no client until the fragment is back.
    pub counted: u64,
    /// The replies exceeded the budget and were dropped.
    pub is_over_budget: bool,
    /// The replies may be sent once this transaction is committed ([`Commits`](super::Commits)); zero for none.
    pub commit: u64,
    /// What the replies need in lossless mode.
    pub dependency: Dependency,
    /// Clock ticks spent on requests that are shares of a larger one, which the home core counts.
    pub share_ticks: u64,
    /// Clock ticks spent on all its requests, and when the last one ended.
    pub spent: (u64, u64),
    /// Published messages, which are sent when the batch has committed.
    pub published: Vec<Outgoing>,
    /// Slow commands, for the slow log. The home core writes it, since it knows the client.
    pub slow: Vec<SlowRun>,
    /// Its requests that have been passed to workers.
    pub long: Vec<LongCommand>,
    /// The locks for which it waits at its home core before it continues.
    pub awaited: Vec<u64>,
    /// The last request has blocked its client, and has no reply yet.
    pub blocked: Option<Arc<Waiter>>,
    /// Cores that have been sent invalidations or messages of these requests, and have to acknowledge them.
    pub ack_cores: SmallVec<[u16; 4]>,
}

/// Why a command is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// It took long.
    Slow,
    /// Its request is large.
    LargeRequest,
    /// Its reply is large.
    LargeReply,
}

/// A command that is to be logged: it took long, or its request or reply is large.
#[derive(Clone, Debug)]
pub struct SlowRun {
    /// Index in the command table.
    pub command: u16,
    /// Its arguments, as the logs keep them.
    pub words: Vec<Vec<u8>>,
    /// The client that sent it.
    pub client: u64,
    /// Why it is logged.
    pub cause: Cause,
    /// How long it took, in microseconds, or how large it is, in bytes.
    pub amount: u64,
}

/// The commands of one EXEC within a fragment.
#[derive(Clone, Debug, Default)]
pub struct ExecUnit {
    /// Identifies the EXEC within its batch.
    pub number: u32,
    /// Indexes of its requests.
    pub requests: Range<usize>,
    /// No other shard has commands of this EXEC. Then the fragment writes the array header, or refuses the whole EXEC.
    pub is_whole: bool,
    /// The client's watch. If it is broken, the reply is null.
    pub watch: Option<Box<Watch>>,
    /// One of its scripts may turn out to need other shards. Then the whole EXEC is rolled back.
    pub may_retry: bool,
    /// The lines that monitors get for EXEC itself, after those of its commands.
    pub shown: Vec<u8>,
}

/// A watch whose keys are all on the shards of its EXEC. It ends there, with the EXEC: if a separate message ended it, that could
/// arrive before the EXEC, and a change in between would go unnoticed.
#[derive(Clone, Debug)]
pub struct Watch {
    /// Tells whether a key has changed.
    pub token: Arc<WatchToken>,
    /// Database and key.
    pub keys: Vec<(u32, Box<[u8]>)>,
}

/// The shard of a request without keys.
pub const ANY_SHARD: u16 = u16::MAX;
/// The shard of a request that needs several at once.
pub const SEVERAL_SHARDS: u16 = u16::MAX - 1;

/// One request within a fragment.
#[derive(Clone, Copy, Debug)]
pub struct FragmentRequest {
    /// Index in the command table.
    pub command: u16,
    /// Index of the argument that is the hashed key; zero for none.
    key: u8,
    /// For one shard's share of a request such as MGET: the distance between its keys, all of which are hashed. Otherwise zero.
    step: u8,
    /// In a sequential fragment: its shard, [`ANY_SHARD`] or [`SEVERAL_SHARDS`].
    pub shard: u16,
    /// Index in `earlier_callers`; one beyond them for the last caller.
    caller: u16,
    keys_from: u32,
    spans_from: u32,
    spans_to: u32,
}

impl FragmentRequest {
    /// Whether it is one shard's share of a request whose keys are on several shards.
    pub fn is_share(&self) -> bool {
        self.step > 0
    }
}

/// Memory of a large buffer for replies, in bytes; zero for a small one, which is reused and counted for no client.
#[inline]
pub fn large_bytes(buffer: &Vec<u8>) -> u64 {
    const LARGE: usize = 64 * 1024;
    let bytes = buffer.capacity();
    if bytes > LARGE { bytes as u64 } else { 0 }
}

impl Fragment {
    /// Empties the fragment for reuse, and frees memory above what a usual batch needs.
    pub fn reset(&mut self) {
        const KEEP: usize = 64 * 1024;
        fn empty<T>(items: &mut Vec<T>) {
            items.clear();
            items.shrink_to(KEEP / size_of::<T>());
        }
        empty(&mut self.requests);
        empty(&mut self.spans);
        empty(&mut self.bytes);
        empty(&mut self.keys);
        empty(&mut self.execs);
        empty(&mut self.out);
        empty(&mut self.ends);
        self.apart.clear();
        self.lent.clear();
        self.slow.clear();
        self.long.clear();
        if !self.refusals.is_empty() {
            self.refusals.clear();
        }
        self.spent = (0, 0);
        self.ack_cores.clear();
        self.earlier_callers.clear();
        self.shards.clear();
        self.watches.clear();
        self.published = Vec::new();
        self.dependency = Dependency::default();
        (self.client, self.shown, self.blocked, self.job) = (None, None, None, None);
        (self.writes, self.is_over_budget, self.is_slow) = (false, false, false);
        (self.is_sequential, self.needs_several, self.stays_home) = (false, false, false);
        (self.commit, self.share_ticks, self.scripts) = (0, 0, 0);
    }

    /// Sets the client for the requests that are added from now on.
    pub fn change_caller(&mut self, caller: Caller) {
        let earlier = std::mem::replace(&mut self.caller, caller);
        self.earlier_callers.push(earlier);
    }

    /// The client as of a request.
    #[inline]
    pub fn caller_of(&self, request: &FragmentRequest) -> Caller {
        let earlier = self.earlier_callers.get(usize::from(request.caller));
        *earlier.unwrap_or(&self.caller)
    }

    /// The requests that have not run.
    #[inline]
    pub fn remaining(&self) -> &[FragmentRequest] {
        &self.requests[self.ends.len()..]
    }

    /// The shard on which a sequential fragment continues; `None` if it needs several, or has no request left.
    pub fn next_shard(&self) -> Option<u16> {
        let mut shards = self.remaining().iter().map(|request| request.shard);
        let first = shards.find(|shard| *shard != ANY_SHARD);
        let is_single =
            !self.needs_several && self.awaited.is_empty() && !self.remaining().is_empty();
        is_single.then(|| first.unwrap_or(self.home))
    }

    /// The index of the first request from `first` on that needs another shard than this one, or the number of requests.
    pub fn end_of_run_from(&self, first: usize, shard: usize) -> usize {
        if !self.is_sequential {
            return self.requests.len();
        }
        let is_here = |it: &&FragmentRequest| it.shard == shard as u16 || it.shard == ANY_SHARD;
        first + self.requests[first..].iter().take_while(is_here).count()
    }

    /// How often a sequential fragment changes shards.
    pub fn hops(&self) -> usize {
        let shards = self.requests.iter().map(|request| request.shard);
        let shards = shards.filter(|shard| *shard != ANY_SHARD);
        let pairs = shards.clone().zip(shards.skip(1));
        pairs.filter(|(from, to)| from != to).count()
    }

    /// The number of requests up to the last one that is part of a command or EXEC for several shards. They run at one time.
    pub fn shared_time_requests(&self) -> usize {
        let share = self.requests.iter().rposition(FragmentRequest::is_share);
        let exec = self.execs.iter().rfind(|unit| !unit.is_whole);
        let after_share = share.map_or(0, |index| index + 1);
        after_share.max(exec.map_or(0, |unit| unit.requests.end))
    }

    /// Memory of the replies in bytes, if they are large.
    #[inline]
    pub fn large_reply(&self) -> u64 {
        large_bytes(&self.out)
    }

    /// Appends a request, copying its arguments and keeping the hash of its key.
    #[inline(always)]
    pub fn push(&mut self, command: u16, args: &Args<'_>) {
        let (spans_from, keys_from) = (self.spans.len() as u32, self.keys.len() as u32);
        self.prefetch_room();
        match args.apart() {
            [] => self.copy(args, 0..args.len()),
            _ => self.copy_apart(args),
        }
        let hashed = args.hashed_key();
        self.keys.extend(hashed.map(|(_, key)| key));
        self.requests.push(FragmentRequest {
            command,
            key: hashed.map_or(0, |(index, _)| index as u8),
            step: 0,
            shard: ANY_SHARD,
            caller: self.earlier_callers.len() as u16,
            keys_from,
            spans_from,
            spans_to: self.spans.len() as u32,
        });
    }

    /// Adds another key of the last request, only so that it is prefetched.
    pub fn add_prefetch(&mut self, key: KeyHash) {
        self.keys.push(key);
    }

    /// Appends a request without keys as this shard's share of it.
    pub fn push_part(&mut self, command: u16, args: &Args<'_>) {
        self.push(command, args);
        self.requests.last_mut().expect("it was pushed").step = 1;
    }

    /// Appends an empty share of a request whose keys are `step` arguments apart, and which has no long arguments.
    #[inline]
    pub fn begin_share(&mut self, command: u16, args: &Args<'_>, step: u8) {
        let spans_from = self.spans.len() as u32;
        self.copy(args, 0..1);
        self.requests.push(FragmentRequest {
            command,
            key: 1,
            step,
            shard: ANY_SHARD,
            caller: self.earlier_callers.len() as u16,
            keys_from: self.keys.len() as u32,
            spans_from,
            spans_to: spans_from + 1,
        });
    }

    /// Adds a key, the first of these `arguments`, to the last share.
    #[inline]
    pub fn extend_share(&mut self, args: &Args<'_>, arguments: Range<usize>, key: &Key<'_>) {
        self.prefetch_room();
        self.copy(args, arguments);
        self.keys.push(key.hashed());
        if let Some(share) = self.requests.last_mut() {
            share.spans_to = self.spans.len() as u32;
        }
    }

    /// Takes the lines that the next requests will fill from the cache of the core that ran this fragment last.
    #[inline(always)]
    fn prefetch_room(&self) {
        prefetch_spare(&self.bytes, 8 * LINE);
        prefetch_spare(&self.spans, 4 * LINE);
        prefetch_spare(&self.keys, 3 * LINE);
        prefetch_spare(&self.requests, 3 * LINE);
    }

    /// Adjacent arguments are contiguous in the input, so one copy takes all of them, with the separators.
    #[inline(always)]
    fn copy(&mut self, args: &Args<'_>, arguments: Range<usize>) {
        let (bytes, spans) = args.parts();
        let spans = &spans[arguments];
        let (Some(first), Some(last)) = (spans.first(), spans.last()) else {
            return;
        };
        let (start, end) = (first.start, last.start + last.length);
        let base = self.bytes.len() as u32;
        self.bytes
            .extend_from_slice(&bytes[start as usize..end as usize]);
        for span in spans {
            self.spans.push(Span {
                start: span.start - start + base,
                length: span.length,
            });
        }
    }

    /// Appends arguments of which some are stored separately: those are shared, not copied.
    #[cold]
    fn copy_apart(&mut self, args: &Args<'_>) {
        for index in 0..args.len() {
            let bytes = args.get(index);
            let start = match args.text(index) {
                Some(text) => {
                    self.apart.push(text.clone());
                    APART_FROM + self.apart.len() as u32 - 1
                }
                None => {
                    self.bytes.extend_from_slice(bytes);
                    (self.bytes.len() - bytes.len()) as u32
                }
            };
            self.spans.push(Span {
                start,
                length: bytes.len() as u32,
            });
        }
    }

    /// The arguments of a request.
    #[inline(always)]
    pub fn args(&self, request: &FragmentRequest) -> Args<'_> {
        let spans = &self.spans[request.spans_from as usize..request.spans_to as usize];
        let args = Args::new(&self.bytes, spans, self.caller_of(request)).with_apart(&self.apart);
        match self.key(request) {
            Some(_) if request.is_share() => {
                args.with_keys(&self.keys[request.keys_from as usize..], request.step)
            }
            Some(key) => args.with_key(request.key.into(), key.hash, key.slot),
            None => args,
        }
    }

    /// The first hashed key of a request.
    #[inline]
    pub fn key(&self, request: &FragmentRequest) -> Option<KeyHash> {
        (request.key > 0).then(|| self.keys[request.keys_from as usize])
    }

    /// The hashed keys of all requests.
    #[inline]
    pub fn keys(&self) -> &[KeyHash] {
        &self.keys
    }

    /// The index in `keys` of the first key of request `index`, or of a later request.
    #[inline]
    pub fn keys_before(&self, index: usize) -> usize {
        let request = self.requests.get(index);
        request.map_or(self.keys.len(), |request| request.keys_from as usize)
    }

    /// The number of key accesses, as an estimate of the work.
    pub fn weight(&self) -> usize {
        self.requests.len().max(self.keys.len()) + 4 * self.scripts
    }

    /// Takes the long arguments that have not become values of keys, once all requests have run.
    pub fn take_orphans(&mut self) -> impl Iterator<Item = Vec<u8>> {
        self.apart.drain(..).filter_map(Text::into_inner)
    }

    /// Prefetches the fragment itself, which another core has written.
    #[inline]
    pub fn prefetch(&self) {
        prefetch_start(std::slice::from_ref(self));
    }

    /// Prefetches its next requests; if there are many, the CPU prefetches the rest by itself.
    #[inline]
    pub fn prefetch_requests(&self) {
        if self.ends.is_empty() {
            prefetch_start(&self.keys);
            prefetch_start(&self.requests);
            prefetch_start(&self.spans);
            prefetch_start(&self.bytes);
        } else {
            prefetch_lines(self.remaining(), 2);
            prefetch_spare(&self.out, 0);
            prefetch_spare(&self.ends, 0);
        }
    }

    /// Prefetches the arguments of about `keys` keys from request `first` on, and the index of as many after them.
    #[inline]
    pub fn prefetch_window(&self, first: usize, keys: usize) {
        let request = &self.requests[first];
        let spans = &self.spans[request.spans_from as usize..];
        let bytes = self.bytes.get(spans[0].start as usize..);
        let lines = keys * self.bytes.len() / self.keys.len().max(1) / LINE;
        prefetch_lines(bytes.unwrap_or_default(), lines.min(2 * keys) + 1);
        prefetch_lines(spans, keys / 2);
        prefetch_start(self.requests.get(first + keys..).unwrap_or_default());
        let later = request.keys_from as usize + keys;
        prefetch_start(self.keys.get(later..).unwrap_or_default());
    }

    /// Prefetches its first replies.
    #[inline]
    pub fn prefetch_replies(&self) {
        prefetch_start(&self.ends);
        prefetch_start(&self.out);
    }

    /// The range in `out` of the replies to these requests.
    #[inline]
    pub fn replies(&self, requests: Range<usize>) -> Range<usize> {
        let end_before = |index: usize| index.checked_sub(1).map_or(0, |last| self.ends[last]);
        end_before(requests.start)..end_before(requests.end)
    }
}

/// Bytes of a cache line.
const LINE: usize = 64;
/// Lines of each vector that are prefetched.
const LINES_AHEAD: usize = 8;

#[inline]
fn prefetch_start<T>(items: &[T]) {
    prefetch_lines(items, LINES_AHEAD);
}

#[inline]
fn prefetch_lines<T>(items: &[T], lines: usize) {
    let start = items.as_ptr().cast::<u8>();
    for behind in (0..size_of_val(items)).step_by(LINE).take(lines) {
        prefetch(start.wrapping_add(behind));
    }
}
