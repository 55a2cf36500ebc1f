//! Taking a stream in from a snapshot or a DUMP payload. Everything is checked; nothing is allocated that the input
//! has not paid for.

use super::group::ConsumerPlace;
use super::{Group, Memory, Node, Stream, StreamError, StreamId};

/// A stream that is being read in: its nodes first, then its numbers, then its groups.
#[derive(Default)]
pub struct StreamBuilder {
    stream: Stream,
}

/// The group that is being read in: its pending entries first, then each consumer with those that it owns.
pub struct GroupBuilder<'a> {
    group: &'a mut Group,
}

impl StreamBuilder {
    /// Nothing yet.
    pub fn new() -> StreamBuilder {
        StreamBuilder::default()
    }

    /// Adds a node: the id it is saved under and its listpack. Nodes may come in any order.
    pub fn node(&mut self, id: StreamId, listpack: &[u8]) -> Result<(), StreamError> {
        let node = Node::from_bytes(listpack)?;
        if node.live() == 0 {
            return Ok(()); // earlier versions and Redis 7 write such nodes
        }
        self.stream.length += node.live();
        match self.stream.nodes.insert(id, node) {
            None => Ok(()),
            Some(_) => Err(StreamError::DuplicateNode),
        }
    }

    /// The length and the last id, which all formats have; the rest is set to what formats without it imply.
    pub fn numbers(&mut self, length: u64, last_id: StreamId) -> Result<(), StreamError> {
        if length != self.stream.length {
            return Err(StreamError::Length);
        }
        self.stream.last_id = last_id;
        self.stream.entries_added = length;
        self.stream.settle_first_id();
        Ok(())
    }

    /// What formats from Redis 7 on have in addition. The first id they hold is not needed: it is in the nodes.
    pub fn history(&mut self, max_deleted_id: StreamId, entries_added: u64) {
        self.stream.max_deleted_id = max_deleted_id;
        self.stream.entries_added = entries_added;
    }

    /// Begins a group. Without `entries_read` (formats before Redis 7) it is estimated.
    pub fn group(
        &mut self,
        name: &[u8],
        last_id: StreamId,
        entries_read: Option<i64>,
    ) -> Result<GroupBuilder<'_>, StreamError> {
        let entries_read = entries_read.unwrap_or_else(|| {
            let reads = self.stream.reads_up_to(last_id);
            reads.map_or(super::READ_UNKNOWN, |reads| reads as i64)
        });
        let group = Box::new(Group::new(name, last_id, entries_read));
        self.stream
            .put_group(group)
            .map_err(|_| StreamError::DuplicateGroup)?;
        let group = self.stream.group_mut(name).expect("it was just put there");
        Ok(GroupBuilder { group })
    }

    /// Begins the producers. What they remember is brought within its bounds.
    pub fn producers(&mut self, seconds: u64, ids_max: u64) {
        let within = |number: u64, most: u32| number.clamp(1, most.into()) as u32;
        self.stream.producers_or(Memory {
            seconds: within(seconds, Memory::MAX.seconds),
            ids_max: within(ids_max, Memory::MAX.ids_max),
        });
    }

    /// An entry that a producer has added under an own id.
    ///
    /// # Panics
    /// If the producers were not begun.
    pub fn added(&mut self, producer: &[u8], own: &[u8], id: StreamId) -> Result<(), StreamError> {
        let producers = self.stream.producers_mut();
        let producers = producers.expect("the producers were begun");
        if producers.find(producer, own, i64::MIN).is_some() {
            return Err(StreamError::DuplicateProducer);
        }
        producers.add(producer, own, id, i64::MIN);
        Ok(())
    }

    /// The producers are over: how many entries they have added in all, and how many they have sent again. A stream without any
    /// has no memory for them.
    pub fn end_producers(&mut self, added: u64, duplicates: u64) {
        let producers = self.stream.set_producers(None);
        let mut producers = producers.expect("the producers were begun");
        (producers.added, producers.duplicates) = (added, duplicates);
        let is_used = added > 0 || duplicates > 0 || producers.iter().len() > 0;
        if is_used || producers.memory() != Memory::DEFAULT {
            self.stream.set_producers(Some(producers));
        }
    }

    /// A group that was begun, to go on with.
    ///
    /// # Panics
    /// If it was not.
    pub fn group_at_hand(&mut self, name: &[u8]) -> GroupBuilder<'_> {
        let group = self.stream.group_mut(name);
        GroupBuilder {
            group: group.expect("the group was begun"),
        }
    }

    /// The stream. Whatever is pending must have an owner, or have been given back.
    pub fn finish(self) -> Result<Stream, StreamError> {
        if self.stream.groups().all(Group::is_settled) {
            Ok(self.stream)
        } else {
            Err(StreamError::Unowned)
        }
    }
}

impl GroupBuilder<'_> {
    /// Adds a pending entry, delivered last at `delivery_time` in Unix milliseconds.
    pub fn pending(
        &mut self,
        id: StreamId,
        delivery_time: i64,
        deliveries: u64,
    ) -> Result<(), StreamError> {
        self.group.add_unowned(id, delivery_time, deliveries)
    }

    /// Adds a consumer; times are in Unix milliseconds, `active_time` -1 for never.
    pub fn consumer(
        &mut self,
        name: &[u8],
        seen_time: i64,
        active_time: i64,
    ) -> Result<ConsumerPlace, StreamError> {
        let place = self
            .group
            .create_consumer(name, seen_time)
            .map_err(|_| StreamError::DuplicateConsumer)?;
        self.group.consumer_mut(place).active_time = active_time;
        Ok(place)
    }

    /// Corrects the active time of a consumer that was added.
    pub fn set_active_time(&mut self, place: ConsumerPlace, time: i64) {
        self.group.consumer_mut(place).active_time = time;
    }

    /// The consumer owns this pending entry; without one it was given back. Entries that were given back come in the order in
    /// which that happened.
    pub fn own(
        &mut self,
        consumer: Option<ConsumerPlace>,
        id: StreamId,
    ) -> Result<(), StreamError> {
        self.group.own(consumer, id)
    }

    /// Whether a pending entry has a time of delivery. Formats that know nothing of entries given back list those without one
    /// among the entries of the consumer with the empty name.
    pub fn was_delivered(&self, id: StreamId) -> bool {
        let pending = self.group.pending(id);
        pending.is_none_or(|pending| pending.delivery_time() != 0)
    }
}
