//! A pipeline batch: consecutive requests of one connection that run on several shards at once, and their replies in order.
//!
//! Each shard gets one fragment, unless the batch is sequential and has only one. When all fragments are back, the replies are assembled in the order of the requests. Until
//! then the connection's further input waits, so later commands see all effects of the batch.

use std::ops::Range;

use smallvec::SmallVec;

use std::sync::Arc;

use crate::base::accounting::InFlight;
use crate::command::client::Watching;
use crate::command::merge::merge_by_key;
use crate::command::query::Query;
use crate::command::spec::{Flags, Merge};
use crate::command::table::Registered;
use crate::mesh::fragment::{ExecUnit, large_bytes};
use crate::mesh::{Fragment, Place};
use crate::resp::request::{Args, Caller, OwnedArgs};
use crate::resp::{ErrorReply, Lent, Reply};
use crate::transaction::plan::Order;

use super::rewind::Rewind;

/// Where the next replies come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The home core wrote them at once; they end at this offset of `Batch::inline`.
    Inline(usize),
    /// This many requests of the fragment with this index.
    Fragment(u16, u32),
    /// The next request of `Batch::shared`, which has this many keys.
    Shares(Merge, u32),
    /// The array header of an EXEC that spans shards, with its length.
    ExecBegin(usize),
    ExecEnd,
}

/// What all fragments of a batch have in common.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The core of the connection.
    pub home: u16,
    /// Its place there.
    pub place: Place,
    /// See [`Fragment::is_tracked`].
    pub is_tracked: bool,
    /// Its client.
    pub caller: Caller,
    /// See [`Fragment::reply_budget`].
    pub reply_budget: usize,
}

/// A query whose jobs are in the fragments of a batch.
pub struct RunningQuery {
    /// Its state.
    pub query: Query,
    /// Its command.
    pub command: &'static Registered,
    /// Its arguments, for the slow log.
    pub args: OwnedArgs,
    /// Clock ticks at its start.
    pub begun: u64,
}

/// A batch that is being filled, or is running.
#[derive(Default)]
pub struct Batch {
    origin: Origin,
    sources: Vec<Source>,
    inline: Vec<u8>,
    /// The fragments with their shards, in the order of first use. `None` while a fragment is running.
    fragments: Vec<(u16, Option<Box<Fragment>>)>,
    /// For each shard: one more than the index of its fragment, or zero.
    indexes: Vec<u16>,
    /// For each fragment: one more than the index in `shared` of the last request in which it has a share.
    last_shares: Vec<usize>,
    /// The requests that were divided into shares, whole, for statistics and the slow log.
    shared: Fragment,
    /// The fragment of each of their keys.
    share_keys: Vec<u16>,
    /// The number of the EXEC that is being added.
    exec: Option<u32>,
    execs: u32,
    /// The reply to every EXEC that spans shards, if the batch was refused as a whole.
    exec_refusal: Option<ErrorReply>,
    /// Number of fragments that are not back yet.
    running: usize,
    is_launched: bool,
    /// The version of the users and the slot map under which its requests were last admitted.
    pub admission_version: u64,
    /// How its requests run.
    pub order: Order,
    /// Its requests return to a hash slot after they have left its shard.
    pub revisits: bool,
    /// The number of requests that have been added. They are counted for their path when it is known.
    pub requests: u64,
    /// Watches that the client has ended. They are removed when the batch, which may begin them, has run.
    pub unwatched: Vec<Watching>,
    /// The requests that are taken back if an earlier one blocks.
    pub rewind: Rewind,
    /// If it has waited for workers: the memory of their replies, which is in flight until it ends.
    pub in_flight: Option<Vec<Arc<InFlight>>>,
    /// The query of which it is one round. It then has no other requests.
    pub query: Option<Box<RunningQuery>>,
}

/// Fragments and batches that are kept for reuse.
#[derive(Default)]
pub struct Pool {
    fragments: Vec<Box<Fragment>>,
    batches: Vec<Box<Batch>>,
}

impl Pool {
    const SIZE_MAX: usize = 256;

    /// An empty batch for a server with this many shards.
    pub fn batch(&mut self, origin: Origin, shards: usize) -> Box<Batch> {
        let mut batch = self.batches.pop().unwrap_or_default();
        batch.origin = origin;
        batch.indexes.resize(shards, 0);
        batch
    }

    /// Frees most of what is unused, so that a burst of clients leaves nothing behind.
    pub fn trim(&mut self) {
        self.fragments.truncate(self.fragments.len() / 4);
        self.batches.truncate(self.batches.len() / 4);
    }

    /// Takes back a batch with its fragments.
    pub fn recycle(&mut self, mut batch: Box<Batch>) {
        for (shard, fragment) in batch.fragments.drain(..) {
            batch.indexes[usize::from(shard)] = 0;
            if let Some(mut fragment) = fragment.filter(|_| self.fragments.len() < Self::SIZE_MAX) {
                fragment.reset();
                self.fragments.push(fragment);
            }
        }
        if self.batches.len() < Self::SIZE_MAX {
            batch.reset();
            self.batches.push(batch);
        }
    }
}

impl Batch {
    fn reset(&mut self) {
        if large_bytes(&self.inline) > 0 {
            self.inline = Vec::new();
        }
        if !self.shared.requests.is_empty() {
            self.shared.reset();
            self.share_keys.clear();
            self.share_keys.shrink_to(16 * 1024);
        }
        self.sources.clear();
        self.sources.shrink_to(2048);
        self.inline.clear();
        self.last_shares.clear();
        (self.running, self.execs) = (0, 0);
        (self.exec_refusal, self.rewind) = Default::default();
        (self.is_launched, self.revisits) = (false, false);
        (self.order, self.requests) = (Order::Split, 0);
    }

    /// Memory of its large replies so far, in bytes. Small ones are in buffers of the core.
    pub fn memory(&self) -> usize {
        let fragments = self.returned().map(Fragment::large_reply);
        (large_bytes(&self.inline) + fragments.sum::<u64>()) as usize
    }

    /// Whether it has to run as a split transaction.
    pub fn is_split(&self) -> bool {
        self.fragments.len() > 1
    }

    /// The shard of its first fragment, which also gets the requests without keys.
    pub fn first_shard(&self) -> Option<usize> {
        self.fragments.first().map(|(shard, _)| usize::from(*shard))
    }

    /// Notes the state of the client for the next requests, which an earlier one may have changed.
    #[inline]
    pub fn follow(&mut self, caller: Caller) {
        let state = |it: &Caller| (it.db, it.no_touch, it.remembers);
        if state(&caller) != state(&self.origin.caller) {
            let borrows = self.origin.caller.borrows;
            self.origin.caller = Caller { borrows, ..caller };
            for fragment in self.fragments.iter_mut().flat_map(|(_, it)| it) {
                fragment.change_caller(self.origin.caller);
            }
        }
    }

    /// Adds a reply that the home core writes at once.
    #[inline]
    pub fn reply_inline(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.inline);
        match self.sources.last_mut() {
            Some(Source::Inline(end)) => *end = self.inline.len(),
            _ => self.sources.push(Source::Inline(self.inline.len())),
        }
    }

    /// The transaction that must be committed before the replies are sent; zero for none.
    pub fn commit(&self) -> u64 {
        let fragments = self.returned().map(|fragment| fragment.commit);
        fragments.max().unwrap_or(0)
    }

    /// None of the fragments runs: sets the reply to each EXEC that spans shards.
    pub fn refuse_execs(&mut self, error: ErrorReply) {
        self.exec_refusal = Some(error);
    }

    /// The index of the fragment for a shard, which is created if there is none.
    #[inline]
    fn index_of(&mut self, shard: usize, pool: &mut Pool) -> usize {
        if self.indexes[shard] == 0 {
            self.add_fragment(shard, pool);
        }
        usize::from(self.indexes[shard]) - 1
    }

    #[inline(never)]
    fn add_fragment(&mut self, shard: usize, pool: &mut Pool) {
        let mut fragment = pool.fragments.pop().unwrap_or_default();
        (fragment.place, fragment.caller) = (self.origin.place, self.origin.caller);
        (fragment.home, fragment.index) = (self.origin.home, self.fragments.len() as u16);
        fragment.reply_budget = self.origin.reply_budget;
        fragment.is_tracked = self.origin.is_tracked;
        fragment.is_sequential = self.order >= Order::Sequential;
        self.fragments.push((shard as u16, Some(fragment)));
        self.last_shares.push(0);
        self.indexes[shard] = self.fragments.len() as u16;
    }

    #[inline]
    fn fragment(&mut self, index: usize) -> &mut Fragment {
        let fragment = self.fragments[index].1.as_deref_mut();
        fragment.expect("the fragment is at home")
    }

    /// Records what a fragment has to know about the request that is added next.
    #[inline]
    fn prepare(&mut self, index: usize, command: &Registered) -> &mut Fragment {
        let exec = self.exec;
        let fragment = self.fragment(index);
        fragment.writes |= command.spec.flags.any(Flags::CHANGES);
        if let Some(number) = exec {
            let at = fragment.requests.len();
            match fragment.execs.last_mut() {
                Some(unit) if unit.number == number => unit.requests.end += 1,
                _ => fragment.execs.push(ExecUnit {
                    number,
                    requests: at..at + 1,
                    ..ExecUnit::default()
                }),
            }
        }
        fragment
    }

    /// Adds a request to the fragment for `shard`, and returns that. The only fragment of a sequential batch is at shard zero.
    #[inline(always)]
    pub fn push(
        &mut self,
        shard: usize,
        command: &Registered,
        args: &Args<'_>,
        pool: &mut Pool,
    ) -> &mut Fragment {
        let index = self.index_of(shard, pool);
        match self.sources.last_mut() {
            Some(Source::Fragment(last, count)) if usize::from(*last) == index => *count += 1,
            _ => self.sources.push(Source::Fragment(index as u16, 1)),
        }
        let fragment = self.prepare(index, command);
        fragment.push(command.id, args);
        fragment
    }

    /// Adds a request that treats each key by itself: every shard gets the share with its own keys, which are `step` arguments
    /// apart. The request has no long arguments.
    pub fn push_shares(
        &mut self,
        command: &Registered,
        args: &Args<'_>,
        (step, merge): (u8, Merge),
        pool: &mut Pool,
    ) {
        self.shared.push(command.id, args);
        let (number, first) = (self.shared.requests.len(), self.share_keys.len());
        for at in (1..args.len()).step_by(step.into()) {
            let key = args.key(at);
            let index = self.index_of(key.shard(self.indexes.len()), pool);
            if std::mem::replace(&mut self.last_shares[index], number) != number {
                let fragment = self.prepare(index, command);
                fragment.begin_share(command.id, args, step);
            }
            let fragment = self.fragment(index);
            fragment.extend_share(args, at..at + usize::from(step), &key);
            self.share_keys.push(index as u16);
        }
        let keys = self.share_keys.len() - first;
        self.sources.push(Source::Shares(merge, keys as u32));
    }

    /// Adds a request without keys that every shard answers for itself.
    pub fn push_to_all(
        &mut self,
        command: &Registered,
        args: &Args<'_>,
        merge: Merge,
        pool: &mut Pool,
    ) {
        self.shared.push(command.id, args);
        for shard in 0..self.indexes.len() {
            let index = self.index_of(shard, pool);
            self.fragment(index).push_part(command.id, args);
            self.fragment(index).is_slow |= !command.spec.flags.has(Flags::FAST);
            self.share_keys.push(index as u16);
        }
        let shares = Source::Shares(merge, self.indexes.len() as u32);
        self.sources.push(shares);
    }

    /// Adds one shard's part of a request whose reply the caller writes, and returns its fragment.
    pub fn push_part(
        &mut self,
        shard: usize,
        command: &Registered,
        args: &Args<'_>,
        pool: &mut Pool,
    ) -> &mut Fragment {
        let index = self.index_of(shard, pool);
        self.fragment(index).push_part(command.id, args);
        self.fragment(index)
    }

    /// The requests that are added until `end_exec` are the commands of one EXEC.
    /// If it spans shards, no fragment writes the header of its reply, and `header` has the length.
    pub fn begin_exec(&mut self, header: Option<usize>) {
        self.sources.extend(header.map(Source::ExecBegin));
        self.execs += 1;
        self.exec = Some(self.execs);
    }

    /// Ends the commands of an EXEC.
    pub fn end_exec(&mut self, spans_shards: bool) {
        self.sources.extend(spans_shards.then_some(Source::ExecEnd));
        self.exec = None;
    }

    /// The fragment for a shard that has one.
    pub fn fragment_for(&mut self, shard: usize) -> &mut Fragment {
        self.fragment(usize::from(self.indexes[shard]) - 1)
    }

    /// Whether its fragments have been sent.
    pub fn is_launched(&self) -> bool {
        self.is_launched
    }

    /// Takes out the fragments with their shards, to send them.
    pub fn launch(&mut self) -> impl Iterator<Item = (u16, Box<Fragment>)> {
        self.is_launched = true;
        self.running = self.fragments.len();
        let fragments = self.fragments.iter_mut();
        fragments.filter_map(|(shard, fragment)| Some((*shard, fragment.take()?)))
    }

    /// Takes a fragment that is back; true if it was the last one.
    pub fn take_back(&mut self, fragment: Box<Fragment>) -> bool {
        let (_, place) = &mut self.fragments[usize::from(fragment.index)];
        assert!(place.is_none(), "each fragment comes back once");
        *place = Some(fragment);
        self.running -= 1;
        self.running == 0
    }

    /// Whether its only fragment has come back with requests left.
    pub fn is_unfinished(&self) -> bool {
        self.returned().any(|it| !it.remaining().is_empty())
    }

    /// Makes an unfinished batch ready to be launched again.
    pub fn reopen(&mut self) {
        self.is_launched = false;
    }

    /// Drops the replies after the last request that its sequential fragment has run. Returns the number of those requests.
    pub fn truncate(&mut self) -> usize {
        let ran = self.fragment(0).ends.len();
        let mut left = ran as u32;
        self.sources.retain_mut(|source| {
            let is_kept = left > 0;
            if let Source::Fragment(_, count) = source {
                *count = left.min(*count);
                left -= *count;
            }
            is_kept
        });
        ran
    }

    /// Takes the messages that its requests have published.
    pub fn take_published(&mut self) -> impl Iterator<Item = crate::pubsub::Outgoing> {
        let fragments = self.fragments.iter_mut().flat_map(|(_, it)| it);
        fragments.flat_map(|it| std::mem::take(&mut it.published))
    }

    /// The fragments that are at home.
    pub fn returned(&self) -> impl Iterator<Item = &Fragment> {
        let fragments = self.fragments.iter();
        fragments.filter_map(|(_, fragment)| fragment.as_deref())
    }

    /// The same, to take their results.
    pub fn returned_mut(&mut self) -> impl Iterator<Item = &mut Fragment> {
        self.fragments
            .iter_mut()
            .filter_map(|(_, fragment)| fragment.as_deref_mut())
    }

    /// Writes the replies in order. Returns the long strings that belong into them. Calls `count` for each request that was
    /// divided into shares, with its command, arguments, clock ticks and reply bytes.
    pub fn assemble(
        &mut self,
        out: &mut Vec<u8>,
        mut count: impl FnMut(u16, &Args<'_>, u64, usize),
    ) -> Vec<Lent> {
        let mut lent = Vec::new();
        let mut strings: SmallVec<[Vec<Lent>; 4]> = (0..self.fragments.len())
            .map(|index| std::mem::take(&mut self.fragment(index).lent))
            .collect();
        self.shared.caller = self.origin.caller;
        let fragments = self.fragments.iter().filter_map(|(_, it)| it.as_deref());
        // Each fragment with the index of its next reply.
        let mut fragments: SmallVec<[(&Fragment, usize); 8]> =
            fragments.map(|it| (it, 0)).collect();
        let bytes: usize = fragments.iter().map(|(it, _)| it.out.len()).sum();
        out.reserve(self.inline.len() + bytes);
        let share_ticks: u64 = fragments.iter().map(|(it, _)| it.share_ticks).sum();
        let key_ticks = share_ticks / self.share_keys.len().max(1) as u64;
        let mut shares: SmallVec<[Option<&[u8]>; 8]> = SmallVec::from_elem(None, fragments.len());
        let (mut inline_at, mut share_keys) = (0, &self.share_keys[..]);
        let (mut shared, mut exec_start) = (self.shared.requests.iter(), 0);
        for &source in &self.sources {
            match source {
                Source::Inline(end) => {
                    let range = std::mem::replace(&mut inline_at, end)..end;
                    out.extend_from_slice(&self.inline[range]);
                }
                Source::Fragment(index, requests) => {
                    let (fragment, next) = &mut fragments[usize::from(index)];
                    let range = fragment.replies(*next..*next + requests as usize);
                    *next += requests as usize;
                    move_lent(
                        &mut strings[usize::from(index)],
                        &range,
                        out.len(),
                        &mut lent,
                    );
                    out.extend_from_slice(&fragment.out[range]);
                }
                Source::ExecBegin(length) => {
                    exec_start = out.len();
                    Reply::new(out, self.origin.caller.resp3).array(length);
                }
                Source::ExecEnd => {
                    if let Some(error) = &self.exec_refusal {
                        out.truncate(exec_start);
                        Reply::new(out, false).error(error);
                    }
                }
                Source::Shares(merge, keys) => {
                    let owners;
                    (owners, share_keys) = share_keys.split_at(keys as usize);
                    let next_reply = |index: usize| {
                        let (fragment, next) = &mut fragments[index];
                        let fragment: &Fragment = fragment;
                        *next += 1;
                        &fragment.out[fragment.replies(*next - 1..*next)]
                    };
                    let start = out.len();
                    let mut reply = Reply::new(out, self.origin.caller.resp3);
                    let request = shared.next().expect("each divided request is kept");
                    let args = self.shared.args(request);
                    merge_by_key(merge, &args, owners, &mut shares, next_reply, &mut reply);
                    let ticks = key_ticks * u64::from(keys);
                    count(request.command, &args, ticks, out.len() - start);
                }
            }
        }
        lent
    }
}

/// Moves the strings that belong into these bytes, which are copied to offset `to`.
#[inline]
fn move_lent(from: &mut Vec<Lent>, range: &Range<usize>, to: usize, into: &mut Vec<Lent>) {
    if from.is_empty() {
        return;
    }
    let count = from.iter().take_while(|lent| lent.at < range.end).count();
    into.extend(from.drain(..count).map(|lent| Lent {
        at: lent.at - range.start + to,
        text: lent.text,
    }));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::table::commands;

    /// With two shards, a and c are on shard 1 and b is on shard 0.
    fn add(batch: &mut Batch, pool: &mut Pool, line: &str) {
        let owned: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
        let args = owned.args(Caller::default());
        let command = commands().find(args.get(0)).unwrap();
        match command.spec.run {
            crate::command::spec::Run::Keys { step, merge, .. } => {
                batch.push_shares(command, &args, (step, merge), pool);
            }
            _ => _ = batch.push(args.key(1).shard(2), command, &args, pool),
        }
    }

    fn lines(fragment: &Fragment) -> Vec<String> {
        let line = |request| {
            let args = fragment.args(request);
            let words: Vec<_> = args.iter_from(0).map(String::from_utf8_lossy).collect();
            words.join(" ")
        };
        fragment.requests.iter().map(line).collect()
    }

    #[test]
    fn each_shard_gets_its_requests_and_the_replies_are_assembled_in_order() {
        let mut pool = Pool::default();
        for _ in 0..2 {
            let mut batch = pool.batch(Origin::default(), 2);
            add(&mut batch, &mut pool, "MSET a 1 b 2 c 3");
            batch.reply_inline(|out| out.extend_from_slice(b"+QUEUED\r\n"));
            batch.begin_exec(Some(2));
            add(&mut batch, &mut pool, "MGET c b a");
            add(&mut batch, &mut pool, "INCR a");
            batch.end_exec(true);
            add(&mut batch, &mut pool, "DEL b c");
            let sent: Vec<_> = batch.launch().collect();
            assert_eq!(
                lines(&sent[0].1),
                ["MSET a 1 c 3", "MGET c a", "INCR a", "DEL c"]
            );
            assert_eq!(lines(&sent[1].1), ["MSET b 2", "MGET b", "DEL b"]);
            assert_eq!(sent[0].1.execs[0].requests, 1..3);
            assert_eq!(sent[1].1.execs[0].requests, 1..2);
            let replies: [&[&str]; 2] = [
                &["+OK\r\n", "*1\r\n$1\r\n2\r\n", ":1\r\n"],
                &["+OK\r\n", "*2\r\n$1\r\n3\r\n$-1\r\n", ":2\r\n", ":1\r\n"],
            ];
            for (shard, mut fragment) in sent {
                for reply in replies[usize::from(shard)] {
                    fragment.out.extend_from_slice(reply.as_bytes());
                    fragment.ends.push(fragment.out.len());
                }
                assert_eq!(batch.take_back(fragment), shard == 0);
            }
            let (mut out, mut counted) = (Vec::new(), Vec::new());
            batch.assemble(&mut out, |_, args, _, _| counted.push(args.len()));
            assert_eq!(
                String::from_utf8(out).unwrap(),
                "+OK\r\n+QUEUED\r\n*2\r\n*3\r\n$1\r\n3\r\n$1\r\n2\r\n$-1\r\n:2\r\n:2\r\n"
            );
            assert_eq!(counted, [7, 4, 3]);
            pool.recycle(batch);
        }
    }
}
