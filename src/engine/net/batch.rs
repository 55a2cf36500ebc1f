//! A pipeline batch: consecutive requests of one connection that run on several shards at once, and their replies in order.
//!
//! The requests for each shard are a section in a fragment of the batch's group (`group.rs`); a sequential batch has only one. When
//! these fragments are back, the replies are assembled in the order of the requests. Until then
//! the connection's further input waits, so later commands see all effects of the batch.

mod assemble;

use std::ops::Range;

use smallvec::SmallVec;

use std::sync::Arc;

use slotwise_dispatch::client::Watching;
use slotwise_dispatch::query::Query;
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::accounting::InFlight;
use slotwise_foundation::base::in_flight::{Buffered, Reserved};
use slotwise_foundation::base::slot::shard_of;
use slotwise_foundation::resp::request::{Args, Caller, KeyHash, OwnedArgs};
use slotwise_foundation::structures::table::{prefetch_all, prefetch_spare};
use slotwise_shard::mesh::fragment::{ExecUnit, StandIn, large_bytes};
use slotwise_shard::mesh::large_queries::Ticket;
use slotwise_shard::mesh::section::Section;
use slotwise_shard::mesh::{Fragment, Place};
use slotwise_shard::replication::commit::Dependency;
use slotwise_shard::transaction::plan::Order;

use super::group::{Group, Pool};
use super::rewind::Rewind;

/// Where the next replies come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The home core wrote them at once; they are the next bytes of `Batch::inline`, this many.
    Inline(u32),
    /// This many requests of the part with this index.
    Part(u16, u32),
    /// The next request of `Batch::divided`, which has this many keys.
    Shares(u32),
    /// The array header of an EXEC that spans shards, with its length.
    ExecBegin(u32),
    ExecEnd,
}

/// The position of one of the batch's sections within its group.
#[derive(Clone, Copy, Default)]
struct Part {
    fragment: u16,
    section: u16,
    writes: bool,
}

/// What all sections of a batch have in common.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// The place of the connection.
    pub place: Place,
    /// See [`Section::is_tracked`].
    pub is_tracked: bool,
    /// See [`Section::is_subscribed`].
    pub is_subscribed: bool,
    /// See [`Section::is_granted`].
    pub is_granted: bool,
    /// Its client.
    pub caller: Caller,
    /// See [`Section::reply_budget`].
    pub reply_budget: usize,
}

/// The results of a batch's sections, combined.
#[derive(Default)]
pub struct Summary {
    /// The transaction that must be committed before the replies are sent; zero for none.
    pub commit: u64,
    /// What they need in lossless mode.
    pub dependency: Dependency,
    /// The clock ticks of the slowest section.
    pub spent: u64,
    /// When the last fragment ended, in clock ticks.
    pub ended: u64,
    /// Some section has [`Section::extras`].
    pub has_extras: bool,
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
    /// The memory of its results so far.
    pub memory: Buffered,
    /// Its place among the large queries, if it is one.
    pub ticket: Option<Ticket>,
    /// How often it has begun again because aggregations had used up their shared memory.
    pub retries: u8,
    /// It has discarded its results, and has to pass backpressure like a new request.
    pub needs_grant: bool,
}

/// A batch that is being filled, or is running.
#[derive(Default)]
pub struct Batch {
    origin: Origin,
    sources: SmallVec<Source, 16>,
    inline: Vec<u8>,
    /// Its group, while it adds requests or reads replies. Otherwise the [`Pool`] has that.
    group: Option<Box<Group>>,
    group_id: u32,
    /// Its index among the members of that.
    pub(super) member: u16,
    /// In the order of first use.
    parts: SmallVec<Part, 12>,
    /// The stand-in for the current caller, which all fragments share.
    stand_in: Option<StandIn>,
    /// The indexes of its requests in `Group::divided`.
    divided: Range<usize>,
    /// The part of each of their keys.
    share_keys: SmallVec<u16, 16>,
    /// The number of the EXEC that is being added.
    exec: Option<u32>,
    is_launched: bool,
    /// The version of the users and the slot map under which its requests were last admitted.
    pub admission_version: u64,
    /// How its requests run.
    pub order: Order,
    /// Its requests return to a hash slot after they have left its shard.
    pub revisits: bool,
    /// Its client's next messages take effect before its requests, so they need not wait for its replies.
    pub follows_messages: bool,
    /// The `Push::ReplyMark` of its sections that have not arrived. Negative if they have overtaken their fragments.
    pub missing_marks: i32,
    /// The number of requests that have been added. They are counted for their path when it is known.
    pub requests: u64,
    /// The bytes of input that they took.
    pub bytes: usize,
    /// The sum of their weights, which are 1 for all but expensive commands.
    pub weight: usize,
    /// Watches that the client has ended. They are removed when the batch, which may begin them, has run.
    pub unwatched: Vec<Watching>,
    /// The requests that are taken back if an earlier one blocks.
    pub rewind: Rewind,
    /// If it has waited for workers: the memory of their replies, which is in flight until it ends.
    pub in_flight: Option<Vec<(Arc<InFlight>, Reserved)>>,
    /// When it last stopped waiting for workers, in clock ticks.
    pub resumed: u64,
    /// The query of which it is one round. It then has no other requests.
    pub query: Option<Box<RunningQuery>>,
}

/// The keys of a divided request are hashed in chunks of this size.
const HASHED_TOGETHER: usize = 16;

const HAS_GROUP: &str = "the batch has taken its group";

impl Batch {
    /// An empty batch. It joins the open group if it `may_share`.
    #[inline]
    pub fn new(origin: Origin, may_share: bool, pool: &mut Pool) -> Box<Batch> {
        let (mut batch, group) = (pool.batches.take(), pool.join(origin.place, may_share));
        pool.batches.peek(0).inspect(|it| it.prefetch());
        batch.member = group.members.len() as u16 - 1;
        batch.follows_messages = false;
        (batch.origin, batch.group_id, batch.group) = (origin, group.id, Some(group));
        batch
    }

    /// Empties the batch for reuse, and returns its group.
    pub(super) fn reset(&mut self) -> Box<Group> {
        if large_bytes(&self.inline) > 0 {
            self.inline = Vec::new();
        }
        if self.sources.capacity() > 2048 || self.share_keys.capacity() > 16 * 1024 {
            (self.sources, self.share_keys) = Default::default();
        }
        self.sources.clear();
        self.share_keys.clear();
        self.divided = 0..0;
        self.inline.clear();
        self.parts.clear();
        (self.stand_in, self.rewind) = Default::default();
        (self.is_launched, self.revisits) = (false, false);
        (self.order, self.requests, self.bytes) = (Order::Split, 0, 0);
        self.group.take().expect(HAS_GROUP)
    }

    #[inline]
    fn group(&mut self) -> &mut Group {
        self.group.as_deref_mut().expect(HAS_GROUP)
    }

    /// Prefetches the batch itself.
    #[inline]
    pub fn prefetch(&self) {
        prefetch_all(std::slice::from_ref(self));
    }

    /// The ID of its group.
    pub fn group_id(&self) -> u32 {
        self.group_id
    }

    /// The number of requests in its fragments that have not been launched.
    pub fn unlaunched_requests(&mut self) -> usize {
        self.own_fragments().map(|it| it.requests.len()).sum()
    }

    /// Memory of the large replies that its home core has written, in bytes.
    pub fn memory(&self) -> usize {
        large_bytes(&self.inline) as usize
    }

    /// Counts the requests that have been added as in flight.
    pub fn measure(&mut self) {
        self.group.iter_mut().for_each(|it| it.measure());
    }

    /// Whether it has to run within a split transaction.
    pub fn is_split(&self) -> bool {
        self.parts.len() > 1
    }

    /// Whether some request may write.
    pub fn writes(&self) -> bool {
        self.parts.iter().any(|it| it.writes)
    }

    /// Whether some request was divided into shares.
    pub fn has_shares(&self) -> bool {
        !self.share_keys.is_empty()
    }

    /// The shard of its first section, which also gets the requests without keys.
    pub fn first_shard(&self) -> Option<usize> {
        let index = usize::from(self.parts.first()?.fragment);
        Some(
            self.group.as_ref().expect(HAS_GROUP).fragments[index]
                .0
                .into(),
        )
    }

    /// Notes the state of the client for the next requests, which an earlier one may have changed.
    #[inline]
    pub fn follow(&mut self, caller: Caller) {
        let state = |it: &Caller| (it.db, it.no_touch, it.remembers);
        if state(&caller) != state(&self.origin.caller) {
            self.origin.caller = Caller {
                borrows: self.origin.caller.borrows,
                may_overshoot: self.origin.caller.may_overshoot,
                ..caller
            };
            self.stand_in = None;
            self.group().callers += 1;
        }
    }

    /// Notes that the next requests were not parsed together with the earlier ones. Only a batch with one section can stop there.
    #[inline]
    pub fn begin_window(&mut self) {
        if self.parts.len() == 1 {
            let fragment = self.fragment(0);
            fragment.window_starts.push(fragment.requests.len());
        }
    }

    /// Adds a reply that the home core writes at once.
    #[inline]
    pub fn reply_inline(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let start = self.inline.len();
        write(&mut self.inline);
        let bytes =
            u32::try_from(self.inline.len() - start).expect("a reply repeats one argument at most");
        match self.sources.last_mut() {
            Some(Source::Inline(earlier)) if earlier.checked_add(bytes).is_some() => {
                *earlier += bytes
            }
            _ => self.sources.push(Source::Inline(bytes)),
        }
    }

    /// The index of its part for a shard, ready for requests of the current caller.
    #[inline(always)]
    fn index_of(&mut self, shard: usize, pool: &mut Pool) -> usize {
        let group = self.group.as_deref_mut().expect(HAS_GROUP);
        if group.routes[shard].caller == group.callers {
            return group.routes[shard].part.into();
        }
        if group.routes[shard].fragment == 0 {
            group.add_fragment(shard, pool).is_sequential = self.order >= Order::Sequential;
        }
        let (index, member) = (group.routes[shard].fragment - 1, self.member);
        let known = self.parts.get(usize::from(group.routes[shard].part));
        let fragment = group.fragment(index);
        fragment.set_caller(self.origin.caller);
        if known.is_none_or(|it| it.fragment != index) {
            self.parts.push(Part {
                fragment: index,
                section: fragment.sections.len() as u16,
                ..Part::default()
            });
            prefetch_spare(&fragment.sections, 2 * size_of::<Section>());
            fragment.sections.push(Section {
                first: fragment.requests.len() as u32,
                member,
                place: self.origin.place,
                reply_budget: self.origin.reply_budget,
                is_tracked: self.origin.is_tracked,
                is_subscribed: self.origin.is_subscribed,
                is_granted: self.origin.is_granted,
                ..Section::default()
            });
            group.routes[shard].part = self.parts.len() as u16 - 1;
        }
        group.routes[shard].caller = group.callers;
        group.routes[shard].part.into()
    }

    /// The fragment of the part with this index.
    #[inline]
    fn fragment(&mut self, index: usize) -> &mut Fragment {
        let fragment = self.parts[index].fragment;
        self.group().fragment(fragment)
    }

    /// Returns the fragment of the part with this index, ready for the next request or a share of it.
    #[inline(always)]
    fn prepare(&mut self, index: usize, command: &Registered) -> &mut Fragment {
        let (exec, position) = (self.exec, self.group().requests);
        self.parts[index].writes |= command.spec.flags.any(Flags::CHANGES);
        let fragment = self.fragment(index);
        fragment.next_position = position;
        if let Some(number) = exec {
            let at = fragment.requests.len();
            match fragment.execs.last_mut() {
                Some(unit) if unit.number == number && unit.requests.end == at => {
                    unit.requests.end += 1
                }
                _ => {
                    prefetch_spare(&fragment.execs, 2 * size_of::<ExecUnit>());
                    fragment.execs.push(ExecUnit {
                        number,
                        requests: at..at + 1,
                        ..ExecUnit::default()
                    });
                }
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
        // With several parts, a test for the previous one would be mispredicted too often to pay.
        let is_only_part = self.parts.len() == 1;
        match self.sources.last_mut() {
            Some(Source::Part(_, earlier)) if is_only_part => *earlier += 1,
            _ => self.sources.push(Source::Part(index as u16, 1)),
        }
        self.group().requests += 1;
        let fragment = self.prepare(index, command);
        fragment.push(command.id, args);
        fragment
    }

    /// Keeps a request that is divided into shares. Returns the number of shards.
    fn keep_whole(&mut self, command: u16, args: &Args<'_>) -> usize {
        let all = &mut self.group.as_deref_mut().expect(HAS_GROUP).divided;
        if self.divided.is_empty() {
            all.set_caller(self.origin.caller);
            self.divided.start = all.requests.len();
        }
        all.push(command, args);
        self.divided.end = all.requests.len();
        self.group().requests += 1;
        self.group().routes.len()
    }

    /// Adds a request that treats each key by itself: every shard gets the share with its own keys, which are `step` arguments
    /// apart. The request has no long arguments.
    pub fn push_shares(
        &mut self,
        command: &Registered,
        args: &Args<'_>,
        step: u8,
        pool: &mut Pool,
    ) {
        let shards = self.keep_whole(command.id, args);
        let (number, distance) = (self.divided.end as u32, usize::from(step));
        let known = self.share_keys.len();
        let mut keys = [KeyHash::new(0, 0); HASHED_TOGETHER];
        let (mut parts, mut at) = ([0; HASHED_TOGETHER], 1);
        while at < args.len() {
            // The keys are sorted by shard before any is copied, so that their checksums overlap and each share is written at once.
            let (first, mut count, routes) = (at, 0, &mut self.group().routes[..]);
            while count < HASHED_TOGETHER && at < args.len() {
                keys[count] = args.key(at).hashed();
                routes[shard_of(keys[count].slot, shards)].keys |= 1 << count;
                (count, at) = (count + 1, at + distance);
            }
            let mut left = (1u32 << count) - 1;
            while left != 0 {
                let shard = shard_of(keys[left.trailing_zeros() as usize].slot, shards);
                let part = self.index_of(shard, pool);
                let route = &mut self.group().routes[shard];
                let mut own = std::mem::take(&mut route.keys);
                left ^= own;
                if std::mem::replace(&mut route.last_share, number) != number {
                    self.prepare(part, command)
                        .begin_share(command.id, args, step);
                }
                let next_key = || {
                    let index = (own != 0).then_some(own.trailing_zeros() as usize)?;
                    (own, parts[index]) = (own & (own - 1), part as u16);
                    Some((first + index * distance, keys[index]))
                };
                self.fragment(part)
                    .extend_share(args, distance, std::iter::from_fn(next_key));
            }
            self.share_keys.extend_from_slice_copy(&parts[..count]);
        }
        self.sources
            .push(Source::Shares((self.share_keys.len() - known) as u32));
    }

    /// Adds a request without keys that every shard answers for itself.
    pub fn push_to_all(&mut self, command: &Registered, args: &Args<'_>, pool: &mut Pool) {
        let shards = self.keep_whole(command.id, args);
        for shard in 0..shards {
            let index = self.index_of(shard, pool);
            self.prepare(index, command).push_part(command.id, args);
            self.fragment(index).is_slow |= !command.spec.flags.has(Flags::FAST);
            self.share_keys.push(index as u16);
        }
        let shares = Source::Shares(shards as u32);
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
        self.sources
            .extend(header.map(|it| Source::ExecBegin(it as u32)));
        self.exec = Some(self.group().requests + header.unwrap_or(0) as u32 + 1);
    }

    /// The same for a transaction of a primary. Those have no replies, so adjacent ones in a fragment run as one.
    pub fn begin_replayed_exec(&mut self) {
        self.exec = Some(0);
    }

    /// Ends the commands of an EXEC.
    pub fn end_exec(&mut self, spans_shards: bool) {
        self.sources.extend(spans_shards.then_some(Source::ExecEnd));
        if let Some(position) = self.exec.take().filter(|_| spans_shards) {
            self.group().requests = position;
        }
    }

    /// The fragment for a shard that has one.
    pub fn fragment_for(&mut self, shard: usize) -> &mut Fragment {
        let group = self.group();
        group.fragment(group.routes[shard].fragment - 1)
    }

    /// Gives the last request for a shard a stand-in for its client.
    pub fn add_stand_in(&mut self, shard: usize, create: impl FnOnce() -> StandIn) {
        let stand_in = self.stand_in.take().unwrap_or_else(create);
        self.fragment_for(shard)
            .ensure_stand_in(|| stand_in.clone());
        self.stand_in = Some(stand_in);
    }

    /// Whether it takes no further requests.
    pub fn is_launched(&self) -> bool {
        self.is_launched
    }

    /// Marks the new fragments in which it writes, if there are several.
    fn link_writes(&mut self) {
        let group = self.group.as_deref_mut().expect(HAS_GROUP);
        let launched = group.launched;
        let writing = self
            .parts
            .iter()
            .filter(|it| it.writes && usize::from(it.fragment) >= launched);
        if writing.clone().nth(1).is_some() {
            writing.for_each(|it| group.fragment(it.fragment).is_atomic = true);
        }
    }

    /// Ends its requests, and returns its group to be launched.
    pub fn launch(&mut self) -> Box<Group> {
        self.is_launched = true;
        match self.is_split() {
            true => self.link_writes(),
            false => self.fragment(0).last_section().is_whole = true,
        }
        let mut group = self.group.take().expect(HAS_GROUP);
        group.is_split |= self.is_split();
        self.requests = 0;
        group.weight += self.weight.max(self.share_keys.len());
        group.bytes += self.bytes;
        group.members.last_mut().expect("it is a member").running = self.parts.len();
        group
    }

    /// Takes out its fragments so far, which must run as a split transaction, and stays open for more requests.
    ///
    /// The next transaction writes on the same shards, if only nothing. So no crash can preserve it without this one.
    pub fn launch_early(&mut self, pool: &mut Pool) -> Vec<(u16, Box<Fragment>)> {
        assert!(!self.group().is_open, "no other batch shares its fragments");
        self.link_writes();
        let fragments: Vec<_> = self.group().launch().collect();
        for (shard, _) in &fragments {
            let index = self.index_of(usize::from(*shard), pool);
            self.parts[index].writes = true;
        }
        fragments
    }

    /// Takes its group from the pool, when all its fragments are back.
    #[inline]
    pub fn take_group(&mut self, pool: &mut Pool) -> Summary {
        let (mut group, mut summary) = (pool.take(self.group_id), Summary::default());
        for part in &self.parts {
            let fragment = group.fragment(part.fragment);
            let section = &fragment.sections[usize::from(part.section)];
            summary.commit = summary.commit.max(fragment.commit);
            summary.ended = summary.ended.max(fragment.ended);
            summary.spent = summary.spent.max(section.spent);
            summary.dependency.merge(section.dependency);
            summary.has_extras |= section.extras.is_some();
        }
        self.group = Some(group);
        if self.is_unfinished() && self.group().is_shared() {
            self.leave_shared_group(None, pool);
        }
        summary
    }

    /// Takes its only section out of a fragment that is still queued. The batch can then continue as if that had come back.
    #[cold]
    pub fn withdraw(&mut self, queued: &mut Fragment, pool: &mut Pool) {
        self.group = Some(pool.take(self.group_id));
        self.leave_shared_group(Some(queued), pool);
        self.return_group(pool);
    }

    /// Moves its only section into a group of its own. Its fragment is at home, unless it is `queued`.
    #[cold]
    fn leave_shared_group(&mut self, queued: Option<&mut Fragment>, pool: &mut Pool) {
        let mut own = pool.join(self.origin.place, false);
        let (shard, part) = (self.first_shard().expect("it has a section"), self.parts[0]);
        let fragment = queued.unwrap_or_else(|| self.fragment(0));
        fragment.move_section(part.section.into(), own.add_fragment(shard, pool));
        (self.parts[0].fragment, self.parts[0].section, self.group_id) = (0, 0, own.id);
        let shared = self.group.replace(own).expect(HAS_GROUP);
        for request in &shared.divided.requests[std::mem::take(&mut self.divided)] {
            self.keep_whole(request.command, &shared.divided.args(request));
        }
        pool.leave(shared, std::mem::take(&mut self.member));
    }

    /// Returns its group to the pool, while it waits for something else.
    pub fn return_group(&mut self, pool: &mut Pool) {
        pool.put(self.group.take().expect(HAS_GROUP));
    }

    /// Whether its only section has come back with requests left.
    #[inline]
    pub fn is_unfinished(&mut self) -> bool {
        let [only] = self.parts[..] else {
            return false;
        };
        let fragment = self.fragment(0);
        !fragment.remaining().is_empty()
            || fragment.sections[usize::from(only.section)].has(|it| it.skipped_from.is_some())
    }

    /// Makes an unfinished batch ready to be launched again.
    pub fn reopen(&mut self) {
        (self.is_launched, self.group().launched) = (false, 0);
    }

    /// Drops the replies after the last request that its sequential fragment has run. Returns the number of those requests.
    pub fn truncate(&mut self) -> usize {
        let ran = self.fragment(0).ends.len();
        let mut left = ran as u32;
        self.sources.retain_mut(|source| {
            let is_kept = left > 0;
            if let Source::Part(_, count) = source {
                *count = left.min(*count);
                left -= *count;
            }
            is_kept
        });
        ran
    }

    /// The bytes of the allowance for which it has come back without running, if it has. It will not do so again.
    pub fn take_wanted_bytes(&mut self) -> Option<usize> {
        let mut wanted = None;
        self.for_each_section(|section| {
            if let Some(bytes) = section
                .extras
                .as_mut()
                .and_then(|it| it.wanted_bytes.take())
            {
                (wanted, section.is_granted) = (Some(bytes), true);
            }
        });
        wanted
    }

    /// Visits its sections.
    pub fn for_each_section(&mut self, mut visit: impl FnMut(&mut Section)) {
        let group = self.group.as_deref_mut().expect(HAS_GROUP);
        for part in &self.parts {
            visit(&mut group.fragment(part.fragment).sections[usize::from(part.section)]);
        }
    }

    /// The fragments of a batch that is alone in its group.
    pub fn own_fragments(&mut self) -> impl Iterator<Item = &mut Fragment> {
        assert!(
            !self.group().is_shared(),
            "no other batch shares its fragments"
        );
        self.group()
            .fragments
            .iter_mut()
            .filter_map(|(_, it)| it.as_deref_mut())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_dispatch::spec::Run;
    use slotwise_dispatch::table::commands;

    /// With two shards, a and c are on shard 1 and b is on shard 0.
    fn add(batch: &mut Batch, pool: &mut Pool, line: &str) {
        let owned: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
        let args = owned.args(Caller::default());
        let command = commands().find(args.get(0)).unwrap();
        match command.spec.run {
            Run::Keys { step, .. } => {
                batch.push_shares(command, &args, step, pool);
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

    fn answer(fragment: &mut Fragment, replies: &[&str]) {
        for reply in replies {
            fragment.out.extend_from_slice(reply.as_bytes());
            fragment.ends.push(fragment.out.len());
        }
    }

    /// A batch of the connection with this index, in the open group.
    fn open(index: u32, pool: &mut Pool) -> Box<Batch> {
        let mut origin = Origin::default();
        (origin.place.index, origin.caller.db) = (index, index);
        Batch::new(origin, true, pool)
    }

    /// Launches the open group, and returns its fragments.
    fn launch(pool: &mut Pool) -> Vec<Box<Fragment>> {
        let mut group = pool.open.take().unwrap();
        let fragments = group.launch().map(|it| it.1).collect();
        pool.put(group);
        fragments
    }

    /// Returns the connections whose batches are complete with this fragment.
    fn take_back(fragment: Box<Fragment>, pool: &mut Pool) -> Vec<u32> {
        let mut complete = Vec::new();
        pool.take_back(fragment, |it| complete.push(it.index));
        complete
    }

    fn replies(mut batch: Box<Batch>, pool: &mut Pool) -> (String, Vec<usize>) {
        let (mut out, mut counted) = (Vec::new(), Vec::new());
        batch.take_group(pool);
        batch.assemble(&mut out, &mut [], |_, args, _, _| {
            counted.push(args.len());
            Ok(())
        });
        pool.recycle(batch);
        (String::from_utf8(out).unwrap(), counted)
    }

    #[test]
    fn each_shard_gets_its_requests_and_the_replies_are_assembled_in_order() {
        let pool = &mut Pool::new(0, 2);
        for _ in 0..2 {
            let mut batch = open(0, pool);
            add(&mut batch, pool, "MSET a 1 b 2 c 3");
            batch.reply_inline(|out| out.extend_from_slice(b"+QUEUED\r\n"));
            batch.begin_exec(Some(2));
            add(&mut batch, pool, "MGET c b a");
            add(&mut batch, pool, "INCR a");
            batch.end_exec(true);
            add(&mut batch, pool, "DEL b c");
            pool.open = Some(batch.launch());
            let mut sent = launch(pool);
            assert_eq!(
                lines(&sent[0]),
                ["MSET a 1 c 3", "MGET c a", "INCR a", "DEL c"]
            );
            assert_eq!(lines(&sent[1]), ["MSET b 2", "MGET b", "DEL b"]);
            assert!(sent[1].requests.iter().map(|it| it.position).eq([1, 2, 5]));
            assert_eq!(sent[0].execs[0].requests, 1..3);
            assert_eq!(sent[1].execs[0].requests, 1..2);
            assert!(sent.iter().all(|it| it.is_atomic));
            answer(
                &mut sent[0],
                &["+OK\r\n", "*2\r\n$1\r\n3\r\n$-1\r\n", ":2\r\n", ":1\r\n"],
            );
            answer(&mut sent[1], &["+OK\r\n", "*1\r\n$1\r\n2\r\n", ":1\r\n"]);
            assert!(take_back(sent.remove(0), pool).is_empty());
            assert_eq!(take_back(sent.remove(0), pool), [0]);
            let (out, counted) = replies(batch, pool);
            assert_eq!(
                out,
                "+OK\r\n+QUEUED\r\n*2\r\n*3\r\n$1\r\n3\r\n$1\r\n2\r\n$-1\r\n:2\r\n:2\r\n"
            );
            assert_eq!(counted, [7, 4, 3]);
        }
    }

    #[test]
    fn batches_share_fragments_and_end_independently() {
        let pool = &mut Pool::new(0, 2);
        let pipelines = [
            (0, ["GET a", "INCR b"]),
            (1, ["GET c", "INCR c"]),
            (2, ["GET a", "GET c"]),
        ];
        let [spanning, mut waiting, last] = pipelines.map(|(index, lines)| {
            let mut batch = open(index, pool);
            lines.iter().for_each(|line| add(&mut batch, pool, line));
            pool.open = Some(batch.launch());
            batch
        });
        let mut sent = launch(pool);
        let dbs = sent[0].requests.iter().map(|it| sent[0].caller_of(it).db);
        assert!(dbs.eq([0, 1, 1, 2, 2]));
        assert!(
            !sent.iter().any(|it| it.is_atomic),
            "no batch writes on both shards"
        );
        answer(&mut sent[0], &["a", "b", "", "c", "d"]);
        sent[0].sections[1].extras().skipped_from = Some(2);
        assert_eq!(take_back(sent.remove(0), pool), [1, 2]);
        assert_eq!(replies(last, pool).0, "cd");

        waiting.take_group(pool);
        waiting.reopen();
        pool.open = Some(waiting.launch());
        let mut again = launch(pool).remove(0);
        assert_eq!(lines(&again), ["GET c", "INCR c"]);
        assert_eq!(again.caller_of(&again.remaining()[0]).db, 1);
        answer(&mut sent[0], &["e"]);
        assert_eq!(take_back(sent.remove(0), pool), [0]);
        assert_eq!(replies(spanning, pool).0, "ae");
        answer(&mut again, &["f"]);
        assert_eq!(take_back(again, pool), [1]);
        assert_eq!(replies(waiting, pool).0, "bf");
    }
}
