//! A fragment: the requests of one connection for one shard, and later their replies.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::acl::User;
use crate::keyspace::blocked::Waiter;
use crate::keyspace::watch::WatchToken;
use crate::resp::Lent;
use crate::resp::request::{APART_FROM, Args, Caller, Key, KeyHash, Span};
use crate::structures::entry::Text;
use crate::structures::table::{prefetch, prefetch_spare};

use super::place::Place;

/// A message over the ring between two cores.
pub enum Envelope {
    /// Fragments for the receiver's shard.
    Requests(Vec<Box<Fragment>>),
    /// Fragments that return with their replies.
    Replies(Vec<Box<Fragment>>),
}

/// See the module documentation.
#[derive(Default)]
pub struct Fragment {
    /// The connection, on its home core.
    pub place: Place,
    /// The client that sent the requests.
    pub caller: Caller,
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
    /// Some request may write.
    pub writes: bool,
    /// Some request may run long, so the shard's own core should run it.
    pub is_slow: bool,
    /// The client as scripts see it, if there is a script among the requests.
    pub script_client: Option<Box<ScriptClient>>,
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
    /// Clock ticks spent on requests that are shares of a larger one, which the home core counts.
    pub share_ticks: u64,
    /// The only request, a script, needs other shards and has to start again with all.
    pub starts_again: bool,
    /// Slow commands, for the slow log. The home core writes it, since it knows the client.
    pub slow: Vec<SlowRun>,
    /// The last request has blocked its client, and has no reply yet.
    pub blocked: Option<Arc<Waiter>>,
    /// Cores whose clients cache keys that the requests have changed, and have been notified.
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
    /// The lines that monitors get for EXEC itself, after those of its commands.
    pub shown: Vec<u8>,
}

/// What a script may ask about its client when it runs on another core.
#[derive(Clone, Debug)]
pub struct ScriptClient {
    /// The client's number.
    pub id: u64,
    /// `ip:port` of the peer.
    pub peer: String,
    /// `ip:port` of this end.
    pub local: String,
    /// Whether it has come over a unix socket.
    pub unix: bool,
    /// Its socket.
    pub fd: i32,
    /// Its user.
    pub user: Arc<User>,
    /// Whether this user may do everything.
    pub trusted: bool,
}

/// A watch whose keys are all on the receiver's shard. It ends there, with the EXEC: if a separate message ended it, that could
/// arrive before the EXEC, and a change in between would go unnoticed.
#[derive(Clone, Debug)]
pub struct Watch {
    /// Tells whether a key has changed.
    pub token: Arc<WatchToken>,
    /// Database and key.
    pub keys: Vec<(u32, Box<[u8]>)>,
}

/// One request within a fragment.
#[derive(Clone, Copy, Debug)]
pub struct FragmentRequest {
    /// Index in the command table.
    pub command: u16,
    /// Index of the argument that is the hashed key; zero for none.
    key: u8,
    /// For one shard's share of a request such as MGET: the distance between its keys, all of which are hashed. Otherwise zero.
    step: u8,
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
        self.ack_cores.clear();
        (self.script_client, self.shown, self.blocked) = (None, None, None);
        (self.writes, self.is_over_budget, self.starts_again) = (false, false, false);
        (self.commit, self.share_ticks, self.is_slow) = (0, 0, false);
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
    #[inline]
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
            keys_from,
            spans_from,
            spans_to: self.spans.len() as u32,
        });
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
        self.spans.extend(spans.iter().map(|span| Span {
            start: span.start - start + base,
            length: span.length,
        }));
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
        let args = Args::new(&self.bytes, spans, self.caller).with_apart(&self.apart);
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
        self.requests.len().max(self.keys.len())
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

    /// Prefetches its first requests; if there are many, the CPU prefetches the rest by itself.
    #[inline]
    pub fn prefetch_requests(&self) {
        prefetch_start(&self.keys);
        prefetch_start(&self.requests);
        prefetch_start(&self.spans);
        prefetch_start(&self.bytes);
    }

    /// Prefetches the arguments of about `keys` keys from request `first` on, and the index of as many after them.
    #[inline]
    pub fn prefetch_window(&self, first: usize, keys: usize) {
        let request = &self.requests[first];
        let spans = &self.spans[request.spans_from as usize..];
        let bytes = self.bytes.get(spans[0].start as usize..);
        prefetch_lines(bytes.unwrap_or_default(), keys / 2);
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
