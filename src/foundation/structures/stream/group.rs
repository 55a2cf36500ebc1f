//! A consumer group: how far it has read, who its consumers are, and what they have not acknowledged yet.
//!
//! A pending entry stands in the group's map, with when and how often it was delivered and the place of its owner, and
//! by its id alone in the owner's map. Owners are places in a row of consumers that stay as long as the consumer does,
//! so nothing is shared and nothing dangles: a consumer leaves together with its pending entries.
//!
//! An entry that a consumer has given back (XNACK) has no owner until it is claimed. It stands in a map of its own, by its turn:
//! the first one given back is the first one read again.

use std::collections::{BTreeSet, VecDeque};

use super::id_map::{IdMap, Iter};
use super::walk::{ConsumerCut, GivenBackCut, GroupCut};
use super::{StreamError, StreamId};
use crate::base::relocate::{Cursor, Relocator};

/// `entries_read` when nobody can say (-1 on every wire).
pub const READ_UNKNOWN: i64 = -1;

/// The owner of a pending entry while a snapshot is read in that has not named it yet.
const UNKNOWN: u32 = u32::MAX;
/// The owner of an entry that was given back.
const NOBODY: u32 = u32::MAX - 1;

/// How many entries of the order of deliveries cost as much to free as a row of pending ones.
const ORDER_ROW: usize = 64;

/// A consumer's place in its group; it stays until the consumer is deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsumerPlace(u32);

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pending {
    /// The time of the last delivery, in Unix milliseconds. For an entry that was given back this is its turn instead, counted from
    /// the least number on, so that such entries are the first in the order of deliveries.
    time: i64,
    /// How often it was delivered.
    pub deliveries: u64,
    owner: u32,
}

/// The highest number of deliveries that clients can be told; XNACK FATAL sets it.
const DELIVERIES_MAX: u64 = i64::MAX as u64;

impl Pending {
    /// The number of deliveries after one more.
    pub fn one_more(deliveries: u64) -> u64 {
        deliveries + u64::from(deliveries < DELIVERIES_MAX)
    }

    /// When it was delivered last, in Unix milliseconds; 0 when it was given back since.
    #[inline]
    pub fn delivery_time(&self) -> i64 {
        if self.is_given_back() { 0 } else { self.time }
    }

    /// The consumer that owns it; none when it was given back.
    #[inline]
    pub fn owner(&self) -> Option<ConsumerPlace> {
        (!self.is_given_back()).then_some(ConsumerPlace(self.owner))
    }

    /// Whether its consumer has given it back.
    #[inline]
    pub fn is_given_back(&self) -> bool {
        self.owner == NOBODY
    }

    /// Its place among the entries that were given back.
    fn turn(&self) -> StreamId {
        StreamId::new(self.time.wrapping_sub(i64::MIN) as u64, 0)
    }

    /// Whether it can be claimed from consumers that have had it for `min_idle` milliseconds; what was given back always can.
    #[inline]
    pub fn is_idle(&self, min_idle: i64, now: i64) -> bool {
        min_idle <= 0 || self.is_given_back() || now.wrapping_sub(self.time) >= min_idle
    }
}

/// A consumer of a group.
#[derive(Clone, Debug)]
pub struct Consumer {
    name: Box<[u8]>,
    /// Of its last attempt, in Unix milliseconds.
    pub seen_time: i64,
    /// Of its last success (it was given entries or claimed some), in Unix milliseconds; -1 for never.
    pub active_time: i64,
    pending: IdMap<()>,
}

impl Consumer {
    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// How many entries it has not acknowledged.
    #[inline]
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The ids of those entries from `start` on, rising.
    pub fn pending_from(&self, start: StreamId) -> impl Iterator<Item = StreamId> + '_ {
        self.pending.iter_from(start).map(|(id, ())| id)
    }
}

/// A consumer group; see the head of the file.
#[derive(Debug)]
pub struct Group {
    name: Box<[u8]>,
    /// The last entry delivered to any consumer.
    pub last_id: StreamId,
    /// How many entries the group has read in the stream's history, [`READ_UNKNOWN`] when nobody can say.
    pub entries_read: i64,
    pending: IdMap<Pending>,
    /// Entries that were given back, by their turns.
    given_back: IdMap<StreamId>,
    /// Pending entries by the time of their last delivery, from the first look for old ones on: other groups do without.
    by_delivery: Option<BTreeSet<(i64, StreamId)>>,
    /// Consumers at their places; a free place is empty.
    places: Vec<Option<Consumer>>,
    free: Vec<u32>,
    /// Places in the order of names.
    order: Vec<u32>,
    /// It was there at the cut of the walk that is under way.
    walked: bool,
    /// Consumers that were deleted before that walk came to them.
    gone: Vec<Consumer>,
}

impl Clone for Group {
    /// The group; a walk stays with the original.
    fn clone(&self) -> Self {
        Group {
            name: self.name.clone(),
            last_id: self.last_id,
            entries_read: self.entries_read,
            pending: self.pending.clone(),
            given_back: self.given_back.clone(),
            by_delivery: None,
            places: self.places.clone(),
            free: self.free.clone(),
            order: self.order.clone(),
            walked: false,
            gone: Vec::new(),
        }
    }
}

impl Group {
    /// A group that has read up to `last_id`.
    pub fn new(name: &[u8], last_id: StreamId, entries_read: i64) -> Group {
        Group {
            name: name.into(),
            last_id,
            entries_read,
            pending: IdMap::new(),
            given_back: IdMap::new(),
            by_delivery: None,
            places: Vec::new(),
            free: Vec::new(),
            order: Vec::new(),
            walked: false,
            gone: Vec::new(),
        }
    }

    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Relocates `cursor.item` and advances the cursor; true after the last item. Items 0 and 1 are the group's own maps, the
    /// others its consumers.
    pub(super) fn relocate_item(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        let is_new = cursor.position.is_none();
        let position = &mut cursor.position;
        let is_done = match cursor.item {
            0 => self.pending.relocate(position, relocator, |_, _| {}),
            1 => {
                if is_new {
                    relocator.slice(&mut self.name);
                    relocator.vec(&mut self.places);
                    relocator.vec(&mut self.free);
                    relocator.vec(&mut self.order);
                }
                self.given_back.relocate(position, relocator, |_, _| {})
            }
            item => match self.places.get_mut(item - 2).and_then(Option::as_mut) {
                Some(consumer) => {
                    if is_new {
                        relocator.slice(&mut consumer.name);
                    }
                    consumer.pending.relocate(position, relocator, |_, _| {})
                }
                None => {
                    *position = None;
                    true
                }
            },
        };
        cursor.item += usize::from(is_done);
        cursor.item >= 2 + self.places.len()
    }

    // Consumers.

    /// How many consumers there are.
    pub fn consumers_len(&self) -> usize {
        self.order.len()
    }

    /// The consumers in the order of their names.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> + Clone {
        self.order
            .iter()
            .map(|place| self.consumer(ConsumerPlace(*place)))
    }

    /// The consumer of this number, in the order of names.
    pub fn consumer_at(&self, number: usize) -> Option<&Consumer> {
        let place = self.order.get(number)?;
        Some(self.consumer(ConsumerPlace(*place)))
    }

    /// The consumer at a place.
    ///
    /// # Panics
    /// If it was deleted.
    #[inline]
    pub fn consumer(&self, place: ConsumerPlace) -> &Consumer {
        self.places[place.0 as usize]
            .as_ref()
            .expect("places in use are filled")
    }

    /// The consumer at a place, to change.
    ///
    /// # Panics
    /// If it was deleted.
    #[inline]
    pub fn consumer_mut(&mut self, place: ConsumerPlace) -> &mut Consumer {
        self.places[place.0 as usize]
            .as_mut()
            .expect("places in use are filled")
    }

    fn search(&self, name: &[u8]) -> Result<usize, usize> {
        self.order
            .binary_search_by(|place| self.consumer(ConsumerPlace(*place)).name().cmp(name))
    }

    /// The place of the consumer with this name.
    pub fn find_consumer(&self, name: &[u8]) -> Option<ConsumerPlace> {
        Some(ConsumerPlace(self.order[self.search(name).ok()?]))
    }

    /// Adds a consumer that was seen at `now`; `Err` gives the one that has the name already.
    pub fn create_consumer(
        &mut self,
        name: &[u8],
        now: i64,
    ) -> Result<ConsumerPlace, ConsumerPlace> {
        let at = match self.search(name) {
            Ok(at) => return Err(ConsumerPlace(self.order[at])),
            Err(at) => at,
        };
        let consumer = Some(Consumer {
            name: name.into(),
            seen_time: now,
            active_time: -1,
            pending: IdMap::new(),
        });
        let place = match self.free.pop() {
            Some(place) => {
                self.places[place as usize] = consumer;
                place
            }
            None => {
                self.places.push(consumer);
                let place = self.places.len() - 1;
                u32::try_from(place).expect("memory ends before four billion consumers")
            }
        };
        self.order.insert(at, place);
        Ok(ConsumerPlace(place))
    }

    /// Deletes a consumer with its pending entries; how many those were comes back.
    pub fn delete_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let at = self.search(name).ok()?;
        let place = self.order.remove(at);
        self.free.push(place);
        let consumer = self.places[place as usize]
            .take()
            .expect("places in use are filled");
        for (id, ()) in consumer.pending.iter() {
            let pending = self.pending.remove(id);
            self.delivered(id, pending.map(|pending| pending.time), None);
        }
        let owned = consumer.pending.len();
        if consumer.pending.is_walked() {
            self.gone.push(consumer);
        }
        Some(owned)
    }

    // Pending entries.

    /// How many entries are pending.
    #[inline]
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// A pending entry.
    #[inline]
    pub fn pending(&self, id: StreamId) -> Option<&Pending> {
        self.pending.get(id)
    }

    /// Pending entries from `start` on, rising.
    pub fn pending_from(&self, start: StreamId) -> Iter<'_, Pending> {
        self.pending.iter_from(start)
    }

    /// The highest pending ID that is not above `id`.
    pub(super) fn pending_until(&self, id: StreamId) -> Option<StreamId> {
        self.pending.floor(id).map(|(found, _)| found)
    }

    /// The highest pending id.
    pub fn last_pending(&self) -> Option<StreamId> {
        self.pending.last().map(|(id, _)| id)
    }

    /// Entries that were given back.
    #[inline]
    pub fn given_back_len(&self) -> usize {
        self.given_back.len()
    }

    /// The same entries, the first one given back first, from this turn on.
    pub fn given_back_from(&self, turn: StreamId) -> Iter<'_, StreamId> {
        self.given_back.iter_from(turn)
    }

    /// Makes an entry pending for a consumer, or passes it on to that consumer, with this time and count.
    pub fn assign(&mut self, id: StreamId, to: ConsumerPlace, delivery_time: i64, deliveries: u64) {
        let pending = Pending {
            time: delivery_time,
            deliveries,
            owner: to.0,
        };
        self.hand_over(id, pending);
    }

    /// Gives an entry back, be it pending or not: every consumer may claim it at once.
    pub fn give_back(&mut self, id: StreamId, deliveries: u64) {
        let pending = Pending {
            time: self.next_turn(),
            deliveries,
            owner: NOBODY,
        };
        self.hand_over(id, pending);
    }

    fn hand_over(&mut self, id: StreamId, pending: Pending) {
        let old = self.pending.insert(id, pending);
        self.delivered(id, old.map(|old| old.time), Some(pending.time));
        if let Some(old) = old {
            if old.owner == pending.owner && !pending.is_given_back() {
                return;
            }
            self.disown(id, &old);
        }
        if pending.is_given_back() {
            self.given_back.insert(pending.turn(), id);
        } else {
            let owner = self.consumer_mut(ConsumerPlace(pending.owner));
            owner.pending.insert(id, ());
        }
    }

    /// Takes an entry from its owner, or from those that were given back.
    fn disown(&mut self, id: StreamId, pending: &Pending) {
        match pending.owner {
            UNKNOWN => {}
            NOBODY => {
                self.given_back.remove(pending.turn());
            }
            owner => {
                self.consumer_mut(ConsumerPlace(owner)).pending.remove(id);
            }
        }
    }

    /// The time under which the next entry stands that is given back.
    fn next_turn(&self) -> i64 {
        let last = self.given_back.last();
        last.map_or(i64::MIN, |(turn, _)| i64::MIN + turn.ms as i64 + 1)
    }

    /// Notes that a pending entry was delivered to its owner once more.
    pub fn deliver_again(&mut self, id: StreamId, now: i64) {
        let pending = self.pending.get_mut(id);
        if let Some(pending) = pending.filter(|pending| !pending.is_given_back()) {
            let before = std::mem::replace(&mut pending.time, now);
            pending.deliveries = Pending::one_more(pending.deliveries);
            self.delivered(id, Some(before), Some(now));
        }
    }

    /// The entry is pending no more; false when it was not.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(pending) = self.pending.remove(id) else {
            return false;
        };
        self.delivered(id, Some(pending.time), None);
        self.disown(id, &pending);
        true
    }

    /// Lists at most `most` pending entries: those that were given back, then those last delivered at `until` or before, the oldest
    /// delivery first. Entries for which `is_there` is false have left the stream and are passed over from then on.
    pub fn delivered_until(
        &mut self,
        until: i64,
        most: usize,
        is_there: impl Fn(StreamId) -> bool,
    ) -> Vec<StreamId> {
        let order = self.by_delivery.get_or_insert_with(|| {
            let entries = self.pending.iter();
            entries.map(|(id, pending)| (pending.time, id)).collect()
        });
        let (mut found, mut gone) = (Vec::new(), Vec::new());
        for entry in order.range(..=(until, StreamId::MAX)) {
            if found.len() >= most {
                break;
            }
            match is_there(entry.1) {
                true => found.push(entry.1),
                false => gone.push(*entry),
            }
        }
        for entry in &gone {
            order.remove(entry);
        }
        found
    }

    /// Keeps the order of deliveries when an entry is delivered, or pending no more.
    #[inline]
    fn delivered(&mut self, id: StreamId, before: Option<i64>, now: Option<i64>) {
        if let Some(order) = &mut self.by_delivery {
            if let Some(before) = before {
                order.remove(&(before, id));
            }
            if let Some(now) = now {
                order.insert((now, id));
            }
        }
    }

    // Taking in snapshots.

    /// Adds a pending entry whose owner is named later.
    pub(super) fn add_unowned(
        &mut self,
        id: StreamId,
        delivery_time: i64,
        deliveries: u64,
    ) -> Result<(), StreamError> {
        let pending = Pending {
            time: delivery_time,
            deliveries,
            owner: UNKNOWN,
        };
        match self.pending.insert(id, pending) {
            None => Ok(()),
            Some(_) => Err(StreamError::DuplicatePending),
        }
    }

    /// Names the owner of a pending entry; none if it was given back.
    pub(super) fn own(
        &mut self,
        place: Option<ConsumerPlace>,
        id: StreamId,
    ) -> Result<(), StreamError> {
        let turn = self.next_turn();
        let pending = self
            .pending
            .get_mut(id)
            .ok_or(StreamError::UnknownPending)?;
        if pending.owner != UNKNOWN {
            return Err(StreamError::OwnedTwice);
        }
        if let Some(place) = place {
            pending.owner = place.0;
            self.consumer_mut(place).pending.insert(id, ());
        } else {
            (pending.owner, pending.time) = (NOBODY, turn);
            let turn = pending.turn();
            self.given_back.insert(turn, id);
        }
        Ok(())
    }

    /// Whether every pending entry has an owner or was given back.
    pub(super) fn is_settled(&self) -> bool {
        let owned: usize = self.consumers().map(Consumer::pending_len).sum();
        owned + self.given_back.len() == self.pending.len()
    }

    // The walk (walk.rs).

    /// Begins the walks of what is pending; the consumers as they are.
    pub(super) fn begin_walk(&mut self) -> VecDeque<ConsumerCut> {
        self.walked = true;
        self.pending.begin_walk();
        if !self.given_back.is_empty() {
            self.given_back.begin_walk();
        }
        for consumer in self.places.iter_mut().flatten() {
            if consumer.pending_len() > 0 {
                consumer.pending.begin_walk();
            }
        }
        let given_back = self.given_back_cut();
        let consumers = (0..self.consumers_len()).filter_map(|number| self.saved_consumer(number));
        consumers
            .map(|consumer| ConsumerCut::new(consumer, given_back))
            .collect()
    }

    /// The head of a snapshot's list of entries that were given back.
    pub fn given_back_cut(&self) -> GivenBackCut {
        GivenBackCut {
            entries: self.given_back.len(),
            has_nameless: self
                .consumer_at(0)
                .is_some_and(|first| first.name.is_empty()),
        }
    }

    /// The consumer of this number in the order of snapshots. That is the order of names, but a consumer with the empty name
    /// comes last if entries were given back: formats that do not know such entries list them among its own.
    pub fn saved_consumer(&self, number: usize) -> Option<&Consumer> {
        let cut = self.given_back_cut();
        if cut.entries == 0 || !cut.has_nameless || number >= self.order.len() {
            return self.consumer_at(number);
        }
        self.consumer_at((number + 1) % self.order.len())
    }

    /// The group as it was at the cut of a walk that has given nothing yet. Consumers may have other places.
    pub(super) fn taken_back(mut self, cut: &GroupCut, consumers: VecDeque<ConsumerCut>) -> Self {
        let mut group = Group::new(&cut.name, cut.last_id, cut.entries_read);
        self.pending.rollback();
        group.pending = std::mem::take(&mut self.pending);
        if self.given_back.is_walked() {
            self.given_back.rollback();
            group.given_back = std::mem::take(&mut self.given_back);
        }
        for cut in consumers {
            let place = group.create_consumer(&cut.name, cut.seen_time);
            let place = place.expect("names of consumers differ");
            let mut pending = self.take_pending(&cut.name);
            pending.rollback();
            for (id, ()) in pending.iter() {
                let entry = group.pending.get_mut(id);
                entry.expect("what a consumer owns is pending").owner = place.0;
            }
            let consumer = group.consumer_mut(place);
            (consumer.active_time, consumer.pending) = (cut.active_time, pending);
        }
        group
    }

    /// What is kept of the pending entries of a consumer that had this name at the cut; nothing where it had none.
    fn take_pending(&mut self, name: &[u8]) -> IdMap<()> {
        let gone = self.gone.iter_mut().find(|gone| *gone.name == *name);
        let consumer = match gone {
            Some(gone) => Some(gone),
            None => self
                .find_consumer(name)
                .map(|place| self.consumer_mut(place))
                .filter(|consumer| consumer.pending.is_walked()),
        };
        consumer.map_or_else(IdMap::new, |consumer| std::mem::take(&mut consumer.pending))
    }

    /// Whether it was there at the cut of the walk that is under way.
    pub(super) fn is_walked(&self) -> bool {
        self.walked
    }

    pub(super) fn end_walk(&mut self) {
        self.walked = false;
        self.gone = Vec::new();
        self.pending.end_walk();
        self.given_back.end_walk();
        for consumer in self.places.iter_mut().flatten() {
            consumer.pending.end_walk();
        }
    }

    /// Goes on with what is pending. True when that is over.
    pub(super) fn walk_pending(
        &mut self,
        budget: &mut usize,
        give: impl FnMut(StreamId, &Pending),
    ) -> bool {
        self.pending.walk_step(budget, give)
    }

    /// Goes on with what was given back. True when that is over.
    pub(super) fn walk_given_back(
        &mut self,
        budget: &mut usize,
        mut give: impl FnMut(StreamId),
    ) -> bool {
        self.given_back.walk_step(budget, |_, id| give(*id))
    }

    /// Goes on with what the consumer owns that had this name at the cut. True when that is over.
    pub(super) fn walk_owned(
        &mut self,
        name: &[u8],
        budget: &mut usize,
        mut give: impl FnMut(StreamId),
    ) -> bool {
        let gone = self.gone.iter_mut().find(|gone| *gone.name == *name);
        let consumer = match gone {
            Some(gone) => gone,
            None => {
                let at = self.search(name);
                let at = at.expect("a consumer that is to be walked is there or put aside");
                self.consumer_mut(ConsumerPlace(self.order[at]))
            }
        };
        consumer.pending.walk_step(budget, |id, ()| give(id))
    }

    // Memory.

    /// What freeing the group costs, in rows and consumers.
    pub(super) fn weight(&self) -> usize {
        let order = self.by_delivery.as_ref().map_or(0, |order| order.len());
        1 + self.pending.rows() + self.given_back.rows() + order / ORDER_ROW + self.order.len()
    }

    /// Frees up to `budget` rows and consumers; true when hardly anything is left.
    pub(super) fn drain_some(&mut self, budget: &mut usize) -> bool {
        if !self.pending.drain_rows(budget) || !self.given_back.drain_rows(budget) {
            return false;
        }
        while let Some(order) = &mut self.by_delivery {
            if *budget == 0 {
                return false;
            }
            *budget -= 1;
            for _ in 0..ORDER_ROW {
                order.pop_first();
            }
            if order.is_empty() {
                self.by_delivery = None;
            }
        }
        while let Some(last) = self.places.last_mut() {
            if *budget == 0 {
                return false;
            }
            if let Some(consumer) = last
                && !consumer.pending.drain_rows(budget)
            {
                return false;
            }
            *budget = budget.saturating_sub(1);
            self.places.pop();
        }
        true
    }

    /// Bytes on the heap, those of the group itself included.
    pub(super) fn allocated(&self) -> usize {
        let consumers: usize = self
            .places
            .iter()
            .flatten()
            .map(|consumer| consumer.name.len() + consumer.pending.allocated())
            .sum();
        // Its nodes are two thirds full, as a rule.
        let order = self.by_delivery.as_ref().map_or(0, |order| order.len());
        size_of::<Self>()
            + order * size_of::<(i64, StreamId)>() * 3 / 2
            + self.name.len()
            + self.pending.allocated()
            + self.given_back.allocated()
            + self.places.capacity() * size_of::<Option<Consumer>>()
            + (self.free.capacity() + self.order.capacity()) * size_of::<u32>()
            + consumers
    }

    /// Verifies that both maps of pending entries say the same and consumers are where they should be.
    ///
    /// # Panics
    /// If something is not so.
    pub fn check(&self) {
        self.pending.check();
        let mut owned = 0;
        for place in &self.order {
            let consumer = self.consumer(ConsumerPlace(*place));
            consumer.pending.check();
            for (id, ()) in consumer.pending.iter() {
                let pending = self
                    .pending
                    .get(id)
                    .expect("what a consumer owns is pending");
                assert_eq!(pending.owner, *place);
            }
            owned += consumer.pending.len();
        }
        self.given_back.check();
        for (turn, id) in self.given_back.iter() {
            let pending = self.pending(*id).expect("what was given back is pending");
            assert!(pending.is_given_back() && pending.turn() == turn);
        }
        owned += self.given_back.len();
        assert_eq!(owned, self.pending.len(), "what is pending has an owner");
        for (time, id) in self.by_delivery.iter().flat_map(|order| order.iter()) {
            let pending = self.pending(*id).expect("what was delivered is pending");
            assert_eq!(pending.time, *time);
        }
        assert_eq!(self.order.len() + self.free.len(), self.places.len());
        let names: Vec<&[u8]> = self.consumers().map(Consumer::name).collect();
        assert!(names.windows(2).all(|pair| pair[0] < pair[1]));
    }
}
