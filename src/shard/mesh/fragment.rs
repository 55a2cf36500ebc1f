//! A fragment: requests that travel together, and later their replies.
//!
//! Usually they are all for one shard, and come from any number of connections of one core (`section.rs`). A *sequential* fragment
//! has all requests of one batch, for any shards, and goes wherever the next one has to run.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use slotwise_foundation::base::bytes::append;
use slotwise_foundation::base::in_flight::{Buffered, allocated};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::{APART_FROM, APART_MAX, Args, Caller, KeyHash, Span};
use slotwise_foundation::structures::entry::Text;
use slotwise_foundation::structures::table::{prefetch, prefetch_spare};
use slotwise_store::keyspace::watch::WatchToken;

use super::section::Section;

/// A copy of a client, for requests that need more than its [`Caller`]. Its type belongs to a higher module.
pub type StandIn = Arc<dyn Any + Send + Sync>;

/// The fragments that one core sends to another at once. The usual few are in the same cache line as the envelope.
#[derive(Default)]
pub struct Envelope {
    /// Fragments for the receiver's shard.
    pub requests: SmallVec<Box<Fragment>, 2>,
    /// Fragments that return with their replies.
    pub replies: SmallVec<Box<Fragment>, 2>,
}

/// See the module documentation.
#[derive(Default)]
pub struct Fragment {
    /// The core of its connections.
    pub home: u16,
    /// The ID of its group there.
    pub group: u32,
    /// Its index within the group.
    pub index: u16,
    /// The core to which `home` has sent it, until it is back.
    pub sent_to: Option<u16>,
    /// One for each of its connections, in the order of their requests.
    pub sections: Vec<Section>,
    /// The client of each section, and again after each change such as SELECT.
    callers: Vec<Caller>,
    /// The stand-ins of those that need one, by ascending index in `callers`.
    stand_ins: Vec<(u16, StandIn)>,
    /// If it is sequential: the shards of all its requests, ascending.
    pub shards: SmallVec<u16, 16>,
    /// Its requests say which shard they need.
    pub is_sequential: bool,
    /// Its remaining requests run on the exclusive path, because one of them needs several shards.
    pub needs_several: bool,
    /// It has a function with library state, of which each core has its own copy.
    pub stays_home: bool,
    /// Transactions up to this sequence number must run on the shard first ([`Links::barrier`](super::Links::barrier)).
    pub barrier: u64,
    /// The requests in order.
    pub requests: Vec<FragmentRequest>,
    /// The [`FragmentRequest::position`] of the next one that is added.
    pub next_position: u32,
    spans: Vec<Span>,
    bytes: Vec<u8>,
    /// The hashed keys of all requests, in order.
    keys: Vec<KeyHash>,
    /// Long arguments, which are not copied.
    apart: Vec<Text>,
    /// Some request is a share of a larger one.
    has_shares: bool,
    /// The indexes of requests that were not parsed together with the previous one. They are recorded only for a batch with one section.
    pub window_starts: Vec<usize>,
    /// The ranges of requests that belong to an EXEC.
    pub execs: Vec<ExecUnit>,
    /// The index of each WATCH, with the client's token.
    pub watches: Vec<(usize, Arc<WatchToken>)>,
    /// One of its batches may write both here and on another shard, so the logs must record these fragments atomically.
    pub is_atomic: bool,
    /// By index, the errors of requests that are no longer admitted after a wait. That of an EXEC has the index of its first command.
    pub refusals: BTreeMap<usize, ErrorReply>,
    /// Some request may run long, so the shard's own core should run it.
    pub is_slow: bool,
    /// The work of its scripts, in units of a short one.
    pub scripts: usize,
    /// The job of a query, which runs instead of the only request. Its type belongs to a higher module.
    pub job: Option<Box<dyn Any + Send>>,
    /// What that job has allocated in this round.
    pub job_memory: Buffered,
    /// If there are monitors: the client's description for their lines.
    pub shown: Option<String>,

    /// The replies, one after the other.
    pub out: Vec<u8>,
    /// Where each reply ends in `out`.
    pub ends: Vec<usize>,
    /// The memory of its buffers, as of the last [`Fragment::measure`].
    pub memory: Buffered,
    /// The replies may be sent once this transaction is committed ([`Commits`](super::Commits)); zero for none.
    pub commit: u64,
    /// When its last request ended, in clock ticks.
    pub ended: u64,
    /// Slow commands, for the slow log. The home core writes it, since it knows the client.
    pub slow: Vec<SlowRun>,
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
    /// Identifies the EXEC within its group; zero for transactions of a primary. If it spans shards, this is also its own
    /// position, which follows those of its requests.
    pub number: u32,
    /// Indexes of its requests.
    pub requests: Range<usize>,
    /// No other shard has commands of this EXEC. Then the fragment writes the array header, or refuses the whole EXEC.
    pub is_whole: bool,
    /// The client's watch. If it is broken, the reply is null.
    pub watch: Option<Box<Watch>>,
    /// One of its scripts may turn out to need other shards. Then the whole EXEC is rolled back.
    pub may_retry: bool,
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
    /// Its number among the requests of its group, which is their order across shards. The shares of a request have the same.
    pub position: u32,
    /// Index in `callers`.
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
        /// A buffer that was well filled keeps more, since the next group is likely to need it too.
        fn empty<T>(items: &mut Vec<T>) {
            let kept = (4 * size_of_val(&items[..])).clamp(KEEP, 4 * KEEP);
            items.clear();
            items.shrink_to(kept / size_of::<T>());
        }
        empty(&mut self.sections);
        empty(&mut self.callers);
        empty(&mut self.requests);
        empty(&mut self.spans);
        empty(&mut self.bytes);
        empty(&mut self.keys);
        empty(&mut self.execs);
        empty(&mut self.out);
        empty(&mut self.ends);
        self.apart.clear();
        self.slow.clear();
        if !self.refusals.is_empty() {
            self.refusals.clear();
        }
        self.stand_ins.clear();
        self.shards.clear();
        self.watches.clear();
        self.window_starts.clear();
        (self.shown, self.job) = (None, None);
        (self.is_atomic, self.is_slow, self.has_shares) = (false, false, false);
        (self.is_sequential, self.needs_several, self.stays_home) = (false, false, false);
        (self.commit, self.ended, self.scripts) = (0, 0, 0);
        self.measure();
    }

    /// Counts its buffers as in flight.
    #[inline]
    pub fn measure(&mut self) {
        let long_arguments: usize = self.apart.iter().map(|it| allocated(it)).sum();
        let tables = self.sections.capacity() * size_of::<Section>()
            + self.callers.capacity() * size_of::<Caller>()
            + self.requests.capacity() * size_of::<FragmentRequest>()
            + self.spans.capacity() * size_of::<Span>()
            + self.keys.capacity() * size_of::<KeyHash>()
            + self.ends.capacity() * size_of::<usize>();
        self.memory.set(
            size_of::<Self>()
                + tables
                + long_arguments
                + allocated(&self.bytes)
                + allocated(&self.out),
        );
    }

    /// Sets the client for the requests that are added from now on.
    #[inline]
    pub fn set_caller(&mut self, caller: Caller) {
        assert!(self.callers.len() < usize::from(u16::MAX));
        prefetch_spare(&self.callers, 2 * LINE);
        self.callers.push(caller);
    }

    /// The client as of a request.
    #[inline]
    pub fn caller_of(&self, request: &FragmentRequest) -> Caller {
        self.callers[usize::from(request.caller)]
    }

    /// Whether it belongs to the stream of a primary, which shares no fragment with clients.
    #[inline]
    pub fn is_replayed(&self) -> bool {
        self.callers.first().is_some_and(|it| it.primary)
    }

    /// Gives the client of the last request a stand-in, unless it has one.
    pub fn ensure_stand_in(&mut self, stand_in: impl FnOnce() -> StandIn) {
        let caller = self.callers.len() as u16 - 1;
        if self.stand_ins.last().is_none_or(|it| it.0 != caller) {
            self.stand_ins.push((caller, stand_in()));
        }
    }

    /// The stand-in for the client of a request, if it has one.
    pub fn stand_in(&self, request: &FragmentRequest) -> Option<&StandIn> {
        let found = self
            .stand_ins
            .binary_search_by_key(&request.caller, |it| it.0);
        Some(&self.stand_ins[found.ok()?].1)
    }

    /// Replaces each stand-in with a new one for its caller.
    pub fn renew_stand_ins(&mut self, renew: impl Fn(&Caller) -> StandIn) {
        for (caller, stand_in) in &mut self.stand_ins {
            *stand_in = renew(&self.callers[usize::from(*caller)]);
        }
    }

    /// The section to which requests are added.
    #[inline]
    pub fn last_section(&mut self) -> &mut Section {
        self.sections.last_mut().expect("a fragment has a section")
    }

    /// The indexes of a section's requests.
    #[inline]
    pub fn requests_of(&self, section: usize) -> Range<usize> {
        let next = self.sections.get(section + 1);
        self.sections[section].first as usize
            ..next.map_or(self.requests.len(), |it| it.first as usize)
    }

    /// Whether its only batch has to wait at home before it continues.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        matches!(&self.sections[..], [only] if only.is_waiting())
    }

    /// Moves an unfinished section, with its replies so far, into an empty fragment in which it can continue.
    #[cold]
    pub fn move_section(&mut self, index: usize, into: &mut Fragment) {
        let Range { start, end } = self.requests_of(index);
        for at in start..end {
            let request = &self.requests[at];
            if at == start || self.requests[at - 1].caller != request.caller {
                into.set_caller(self.caller_of(request));
            }
            if let Some(stand_in) = self.stand_in(request) {
                into.ensure_stand_in(|| stand_in.clone());
            }
            let (spans_from, keys_from) = (into.spans.len() as u32, into.keys.len() as u32);
            into.copy_apart(self.args(request).parts(), &self.apart);
            into.keys
                .extend(&self.keys[self.keys_before(at)..self.keys_before(at + 1)]);
            into.requests.push(FragmentRequest {
                caller: into.callers.len() as u16 - 1,
                keys_from,
                spans_from,
                spans_to: into.spans.len() as u32,
                ..*request
            });
        }
        for mut unit in self
            .execs
            .extract_if(.., |it| (start..end).contains(&it.requests.start))
        {
            unit.requests = unit.requests.start - start..unit.requests.end - start;
            into.execs.push(unit);
        }
        let window_starts = self
            .window_starts
            .iter()
            .filter(|at| (start..end).contains(at));
        into.window_starts
            .extend(window_starts.map(|at| at - start));
        let watches = self
            .watches
            .extract_if(.., |it| (start..end).contains(&it.0));
        into.watches
            .extend(watches.map(|(at, token)| (at - start, token)));

        let mut extras = self.sections[index].extras.take().unwrap_or_default();
        let ran = start.min(self.ends.len())..extras.skipped_from.take().unwrap_or(self.ends.len());
        let replies = self.replies(ran.clone());
        into.ends
            .extend(self.ends[ran].iter().map(|it| it - replies.start));
        extras.shift_back(replies.start);
        into.out.extend_from_slice(&self.out[replies]);
        into.sections.push(Section {
            first: 0,
            member: 0,
            extras: Some(extras),
            ..self.sections[index]
        });
        (into.is_slow, into.scripts, into.commit) = (self.is_slow, self.scripts, self.commit);
        into.has_shares = self.has_shares;
        self.sections[index].has_moved = true;
    }

    /// Whether the request with this index has moved to another fragment.
    pub fn has_moved(&self, index: usize) -> bool {
        self.sections[self
            .sections
            .partition_point(|it| it.first as usize <= index)
            - 1]
        .has_moved
    }

    /// Keeps only the replies of the sections for which `is_needed` is true, if that frees most of a large buffer.
    #[cold]
    pub fn compact_replies(&mut self, is_needed: impl Fn(&Section) -> bool) {
        if self.large_reply() == 0 || !self.remaining().is_empty() {
            return;
        }
        let needed = (0..self.sections.len()).filter(|it| is_needed(&self.sections[*it]));
        let bytes = needed
            .map(|it| self.replies(self.requests_of(it)).len())
            .sum();
        if bytes > self.out.len() / 2 {
            return;
        }
        let (mut kept, mut from) = (Vec::with_capacity(bytes), 0);
        for index in 0..self.sections.len() {
            let (requests, shift) = (self.requests_of(index), from - kept.len());
            let section = &mut self.sections[index];
            section
                .extras
                .iter_mut()
                .for_each(|it| it.shift_back(shift));
            for end in &mut self.ends[requests] {
                if is_needed(section) {
                    kept.extend_from_slice(&self.out[from..*end]);
                }
                from = std::mem::replace(end, kept.len());
            }
        }
        self.out = kept;
        self.measure();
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
        let is_single = !self.needs_several && !self.is_waiting() && !self.remaining().is_empty();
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
        let searched = if self.has_shares {
            &self.requests[..]
        } else {
            &[]
        };
        let share = searched.iter().rposition(FragmentRequest::is_share);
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
        self.prefetch_room();
        let (spans_from, keys_from) = (self.spans.len() as u32, self.keys.len() as u32);
        self.copy_all(args);
        let hashed = args.hashed_key();
        self.keys.extend(hashed.map(|(_, key)| key));
        self.requests.push(FragmentRequest {
            command,
            key: hashed.map_or(0, |(index, _)| index as u8),
            step: 0,
            shard: ANY_SHARD,
            position: self.next_position,
            caller: self.callers.len() as u16 - 1,
            keys_from,
            spans_from,
            spans_to: spans_from + args.len() as u32,
        });
    }

    #[inline(always)]
    fn copy_all(&mut self, args: &Args<'_>) {
        let start = self.bytes.len();
        match args.apart() {
            [] => self.copy(args, 0..args.len()),
            _ => self.copy_apart(args.parts(), args.apart()),
        }
        // The next copy is likely to be as long.
        for line in 1..((self.bytes.len() - start) / LINE).min(LINES_AHEAD) {
            prefetch_spare(&self.bytes, line * LINE);
        }
    }

    /// Adds another key of the last request, only so that it is prefetched.
    pub fn add_prefetch(&mut self, key: KeyHash) {
        self.keys.push(key);
    }

    /// Appends a request without keys as this shard's share of it.
    pub fn push_part(&mut self, command: u16, args: &Args<'_>) {
        self.push(command, args);
        self.requests.last_mut().expect("it was pushed").step = 1;
        self.has_shares = true;
    }

    /// Appends an empty share of a request whose keys are `step` arguments apart, and which has no long arguments.
    #[inline]
    pub fn begin_share(&mut self, command: u16, args: &Args<'_>, step: u8) {
        let spans_from = self.spans.len() as u32;
        self.has_shares = true;
        match self.requests.last().filter(|it| it.command == command) {
            Some(previous) => self.spans.push(self.spans[previous.spans_from as usize]),
            None => self.copy(args, 0..1),
        }
        self.requests.push(FragmentRequest {
            command,
            key: 1,
            step,
            shard: ANY_SHARD,
            position: self.next_position,
            caller: self.callers.len() as u16 - 1,
            keys_from: self.keys.len() as u32,
            spans_from,
            spans_to: spans_from + 1,
        });
    }

    /// Adds keys to the last share, each with its argument index. A key has `step` arguments, including itself.
    #[inline(always)]
    pub fn extend_share(
        &mut self,
        args: &Args<'_>,
        step: usize,
        keys: impl Iterator<Item = (usize, KeyHash)>,
    ) {
        self.prefetch_room();
        for (at, mut key) in keys {
            key.index = at as u32;
            prefetch_spare(&self.bytes, 5 * LINE);
            match step {
                1 => self.copy(args, at..at + 1),
                _ => self.copy(args, at..at + step),
            }
            self.keys.push(key);
        }
        if let Some(share) = self.requests.last_mut() {
            share.spans_to = self.spans.len() as u32;
        }
    }

    /// Takes the lines that the next requests will fill from the cache of the core that ran this fragment last.
    #[inline(always)]
    fn prefetch_room(&self) {
        prefetch_spare(&self.bytes, 3 * LINE);
        prefetch_spare(&self.bytes, 4 * LINE);
        prefetch_spare(&self.spans, 2 * LINE);
        prefetch_spare(&self.keys, 2 * LINE);
        prefetch_spare(&self.requests, 2 * LINE);
    }

    /// The same for the first requests.
    #[inline]
    pub fn prefetch_empty(&self) {
        for ahead in [0, LINE] {
            prefetch_spare(&self.callers, ahead);
            prefetch_spare(&self.sections, ahead);
            prefetch_spare(&self.bytes, ahead);
            prefetch_spare(&self.spans, ahead);
            prefetch_spare(&self.keys, ahead);
            prefetch_spare(&self.requests, ahead);
        }
        prefetch_spare(&self.bytes, 2 * LINE);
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
        append(
            &mut self.bytes,
            &bytes[start as usize..],
            (end - start) as usize,
        );
        let moved = move |span: &Span| Span {
            start: span.start - start + base,
            length: span.length,
        };
        // Arrays are appended with one capacity check and without a call.
        match spans {
            [one] => self.spans.push(moved(one)),
            [one, two] => self.spans.extend_from_slice(&[moved(one), moved(two)]),
            [one, two, three] => {
                self.spans
                    .extend_from_slice(&[moved(one), moved(two), moved(three)])
            }
            _ => self.spans.extend(spans.iter().map(moved)),
        }
    }

    /// Appends arguments of which some are stored separately: those are shared, not copied.
    #[cold]
    fn copy_apart(&mut self, (bytes, spans): (&[u8], &[Span]), apart: &[Text]) {
        let args = Args::new(bytes, spans, Caller::default()).with_apart(apart);
        let short_spans = spans.iter().filter(|span| span.start < APART_FROM);
        self.bytes
            .reserve(short_spans.map(|span| span.length as usize).sum());
        self.spans.reserve(spans.len());
        for index in 0..args.len() {
            let bytes = args.get(index);
            // The requests of a transaction may together have more long arguments than a span can name.
            let start = match args.text(index).filter(|_| self.apart.len() < APART_MAX) {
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

    /// Those of these requests whose keys begin before index `key` of `keys`.
    #[inline]
    pub fn requests_before_key(
        &self,
        requests: Range<usize>,
        key: usize,
    ) -> impl Iterator<Item = &FragmentRequest> + Clone {
        let requests = self.requests[requests].iter();
        requests.take_while(move |it| (it.keys_from as usize) < key)
    }

    /// The number of key accesses, as an estimate of the work.
    pub fn weight(&self) -> usize {
        self.requests.len().max(self.keys.len()) + 4 * self.scripts
    }

    /// Passes the long arguments that have not become values of keys to `free`, unless skipped requests may still need them.
    pub fn free_orphans(&mut self, free: impl FnMut(Vec<u8>)) {
        let has_skipped = |section: &Section| section.has(|it| it.skipped_from.is_some());
        if !self.apart.is_empty() && !self.sections.iter().any(has_skipped) {
            self.apart
                .drain(..)
                .filter_map(Text::into_inner)
                .for_each(free);
        }
    }

    /// Prefetches the fragment itself, which another core has written.
    #[inline]
    pub fn prefetch(&self) {
        prefetch_start(std::slice::from_ref(self));
    }

    /// Prefetches its first replies.
    #[inline]
    pub fn prefetch_replies(&self) {
        prefetch_start(&self.sections);
        prefetch_start(&self.ends);
        prefetch_lines(&self.out, 4);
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
const LINES_AHEAD: usize = 16;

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
