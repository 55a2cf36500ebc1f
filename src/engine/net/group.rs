//! A group: batches of one core that travel together, with one fragment per shard.
//!
//! The connections that a core reads between two exchanges add their batches to its *open* group, one after the other. So locks,
//! buffers, wakeups and log records are paid per pair of cores, however many connections there are. Each batch ends as soon as its
//! own fragments are back. One that has to go its own way, such as a sequential one, is the only member of its group.

use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::mesh::{Fragment, Place};

use super::batch::Batch;
use super::spares::Spares;

/// For each shard: the requests, and their bytes, with which a group is full. More would save little, and outgrow the CPU's caches.
const REQUESTS_PER_SHARD: usize = 128;
const BYTES_PER_SHARD: usize = 16 * 1024;
/// These limits grow up to this many shards.
const SHARDS_MAX: usize = 32;
/// One spare fragment for each pair of cores may take this fraction of the allowance for memory in flight.
const SPARE_DIVISOR: usize = 8;

/// Where the requests for a shard go.
#[derive(Clone, Copy, Default)]
pub(super) struct Route {
    /// One more than the index of its fragment; zero if it has none.
    pub fragment: u16,
    /// The index of the fragment's last section among those of its batch.
    pub part: u16,
    /// The value of [`Group::callers`] when the fragment got its last caller.
    pub caller: u32,
    /// One more than the index in [`Group::divided`] of the last request in which the fragment has a share.
    pub last_share: u32,
    /// While keys are sorted by shard: one bit for each that belongs to this one.
    pub keys: u32,
}

/// A batch within its group.
pub(super) struct Member {
    pub place: Place,
    /// The number of its fragments that are not back.
    pub running: usize,
    /// It has ended, or continues in another group.
    has_left: bool,
}

/// See the module documentation.
#[derive(Default)]
pub struct Group {
    pub(super) id: u32,
    home: u16,
    /// The fragments with their shards, in the order of first use. `None` while a fragment is running.
    pub(super) fragments: Vec<(u16, Option<Box<Fragment>>)>,
    /// How many of them have been launched.
    pub(super) launched: usize,
    /// By shard.
    pub(super) routes: Vec<Route>,
    pub(super) members: Vec<Member>,
    /// The requests that were divided into shares, whole, for merging their replies, statistics and the slow log.
    pub(super) divided: Fragment,
    /// The number of members that have left, and whose fragments are back.
    ended: usize,
    /// Some fragment has come back with large replies.
    has_large_replies: bool,
    /// Counts the changes of the client whose requests are being added.
    pub(super) callers: u32,
    /// The position of its last request.
    pub(super) requests: u32,
    /// The reply to every EXEC that spans shards, if the group was refused as a whole.
    pub exec_refusal: Option<ErrorReply>,
    /// Further batches may join it.
    pub is_open: bool,
    /// Some batch spans shards, so the group has to run as a split transaction.
    pub is_split: bool,
    /// The sums of [`Batch::weight`] and [`Batch::bytes`].
    pub(super) weight: usize,
    pub(super) bytes: usize,
}

impl Group {
    /// The number of its batches.
    pub fn batches(&self) -> usize {
        self.members.len()
    }

    /// The fewest fragments that one of its batches waits for.
    pub fn fewest_parts(&self) -> usize {
        self.members.iter().map(|it| it.running).min().unwrap_or(0)
    }

    /// Whether it has the batches of several connections.
    pub(super) fn is_shared(&self) -> bool {
        self.members.len() > 1
    }

    /// Whether it should be launched without waiting for the next exchange.
    pub fn is_full(&self) -> bool {
        let shards = self.routes.len().min(SHARDS_MAX);
        self.weight >= shards * REQUESTS_PER_SHARD || self.bytes >= shards * BYTES_PER_SHARD
    }

    /// Gives a shard an empty fragment.
    #[inline(never)]
    pub(super) fn add_fragment(&mut self, shard: usize, pool: &mut Pool) -> &mut Fragment {
        let (mut fragment, index) = (pool.fragments.take(), self.fragments.len());
        (fragment.home, fragment.group, fragment.index) = (self.home, self.id, index as u16);
        fragment.prefetch_empty();
        pool.fragments.peek(1).inspect(|it| it.prefetch());
        self.fragments.push((shard as u16, Some(fragment)));
        self.routes[shard].fragment = index as u16 + 1;
        self.fragment(index as u16)
    }

    #[inline]
    pub(super) fn fragment(&mut self, index: u16) -> &mut Fragment {
        let fragment = self.fragments[usize::from(index)].1.as_deref_mut();
        fragment.expect("the fragment is at home")
    }

    /// Counts the fragments that have not been launched as in flight.
    pub fn measure(&mut self) {
        let fragments = self.fragments[self.launched..].iter_mut();
        fragments.flat_map(|(_, it)| it).for_each(|it| it.measure());
        if !self.divided.requests.is_empty() {
            self.divided.measure();
        }
    }

    /// Takes out the new fragments with their shards, to send them.
    pub fn launch(&mut self) -> impl Iterator<Item = (u16, Box<Fragment>)> {
        self.is_open = false;
        self.measure();
        let first = std::mem::replace(&mut self.launched, self.fragments.len());
        self.fragments[first..].iter_mut().map(|(shard, fragment)| {
            self.routes[usize::from(*shard)] = Route::default();
            (*shard, fragment.take().expect("the fragment is at home"))
        })
    }
}

/// The groups of a core, and what it keeps for reuse. A batch takes its group out while it adds requests or reads replies.
#[derive(Default)]
pub struct Pool {
    home: u16,
    shards: usize,
    /// The group that the next batch joins, if it has a member.
    pub open: Option<Box<Group>>,
    /// By ID.
    running: Vec<Option<Box<Group>>>,
    free_ids: Vec<u32>,
    /// The groups with large replies that some members have left since `free_sent_replies`.
    partly_ended: Vec<u32>,
    /// A fragment with more memory is not kept for reuse.
    spare_bytes_max: usize,
    groups: Spares<Group>,
    fragments: Spares<Fragment>,
    pub(super) batches: Spares<Batch>,
}

impl Pool {
    /// The pool of core `home`, in a server with this many shards.
    pub fn new(home: usize, shards: usize) -> Self {
        Pool {
            home: home as u16,
            shards,
            spare_bytes_max: usize::MAX,
            ..Pool::default()
        }
    }

    /// Keeps the spare fragments of all pairs of cores within a part of this allowance, because they count as in flight.
    pub fn set_allowance(&mut self, bytes: usize) {
        self.spare_bytes_max = (bytes / SPARE_DIVISOR / self.shards.pow(2)).max(BYTES_PER_SHARD);
    }

    /// Adds a member to the open group if it `may_share`, and otherwise to a new one. Returns that group.
    #[inline]
    pub(super) fn join(&mut self, place: Place, may_share: bool) -> Box<Group> {
        let mut group = self.open.take_if(|_| may_share).unwrap_or_else(|| {
            let mut group = self.groups.take();
            (0..2)
                .filter_map(|it| self.fragments.peek(it))
                .for_each(Fragment::prefetch);
            group.id = self.free_ids.pop().unwrap_or_else(|| {
                self.running.push(None);
                self.running.len() as u32 - 1
            });
            (group.home, group.is_open) = (self.home, may_share);
            group.routes.resize(self.shards, Route::default());
            group
        });
        group.members.push(Member {
            place,
            running: 0,
            has_left: false,
        });
        group.callers += 1;
        group
    }

    /// Keeps a group that has been launched.
    pub fn put(&mut self, group: Box<Group>) {
        let id = group.id as usize;
        self.running[id] = Some(group);
    }

    /// A group that has been launched.
    pub fn get(&mut self, id: u32) -> &mut Group {
        let group = self.running[id as usize].as_deref_mut();
        group.expect("no batch is using the group")
    }

    /// Prefetches the replies of a group that has waited since its fragments came back.
    pub fn prefetch_replies(&mut self, id: u32) {
        let fragments = self.get(id).fragments.iter().flat_map(|(_, it)| it);
        fragments.clone().for_each(|it| it.prefetch());
        fragments.for_each(|it| it.prefetch_replies());
    }

    pub(super) fn take(&mut self, id: u32) -> Box<Group> {
        let group = self.running[id as usize].take();
        group.expect("no batch is using the group")
    }

    /// Takes a fragment that is back. Calls `complete` for each connection that has waited for no other.
    pub fn take_back(&mut self, fragment: Box<Fragment>, mut complete: impl FnMut(Place)) {
        let mut group = self.take(fragment.group);
        for section in &fragment.sections {
            let member = &mut group.members[usize::from(section.member)];
            member.running -= 1;
            match member.running {
                0 if member.has_left => group.ended += 1,
                0 => complete(member.place),
                _ => {}
            }
        }
        group.has_large_replies |= fragment.large_reply() > 0;
        let (_, place) = &mut group.fragments[usize::from(fragment.index)];
        assert!(
            place.replace(fragment).is_none(),
            "each fragment comes back once"
        );
        self.put_or_free(group);
    }

    /// Takes back a group from a member that no longer needs it.
    pub(super) fn leave(&mut self, mut group: Box<Group>, member: u16) {
        let member = &mut group.members[usize::from(member)];
        member.has_left = true;
        group.ended += usize::from(member.running == 0);
        if group.has_large_replies
            && group.ended < group.members.len()
            && self.partly_ended.last() != Some(&group.id)
        {
            self.partly_ended.push(group.id);
        }
        self.put_or_free(group);
    }

    /// Frees the large replies of batches that have ended, where others of their groups still wait.
    #[inline]
    pub fn free_sent_replies(&mut self) {
        while let Some(id) = self.partly_ended.pop() {
            let Some(Some(group)) = self.running.get_mut(id as usize) else {
                continue;
            };
            for fragment in group.fragments.iter_mut().flat_map(|(_, it)| it) {
                fragment.compact_replies(|it| !group.members[usize::from(it.member)].has_left);
            }
        }
    }

    fn put_or_free(&mut self, mut group: Box<Group>) {
        if group.ended < group.members.len() {
            return self.put(group);
        }
        for (shard, fragment) in group.fragments.drain(..) {
            let mut fragment = fragment.expect("a batch ends after its fragments");
            group.routes[usize::from(shard)] = Route::default();
            fragment.reset();
            if fragment.memory.get() <= self.spare_bytes_max {
                self.fragments.put(fragment);
            }
        }
        self.free_ids.push(group.id);
        if !group.divided.requests.is_empty() {
            group.divided.reset();
        }
        group.members.clear();
        group.has_large_replies = false;
        (group.launched, group.ended, group.weight, group.bytes) = (0, 0, 0, 0);
        (
            group.requests,
            group.callers,
            group.is_split,
            group.exec_refusal,
        ) = Default::default();
        self.groups.put(group);
    }

    /// Takes back a batch that has ended.
    pub fn recycle(&mut self, mut batch: Box<Batch>) {
        self.leave(batch.reset(), batch.member);
        self.batches.put(batch);
    }

    /// Frees most of what is unused, so that a burst of clients leaves nothing behind.
    pub fn trim(&mut self) {
        self.groups.trim();
        self.fragments.trim();
        self.batches.trim();
    }

    /// Frees all that is unused.
    pub fn release_memory(&mut self) {
        (self.groups, self.fragments, self.batches) = Default::default();
        if self.free_ids.len() == self.running.len() {
            (self.running, self.free_ids) = Default::default();
        }
    }
}
