//! Streams in snapshots: nodes, numbers, then each group with its pending entries and their owners.
//!
//! ```text
//!   nodes  ( key(16 bytes) listpack )*
//!   length last_id [ first_id max_deleted_id entries_added ]                          from Redis 7.0 on
//!   groups ( name last_id [ entries_read ]                                            from Redis 7.0 on
//!            pending ( id(16) delivery_time(i64 LE) deliveries )*
//!            consumers ( name seen_time(i64 LE) [ active_time(i64 LE) ]               from Redis 7.2 on
//!                        owned ( id(16) )* )*
//!            [ given back ( id(16) )* ] )*                                             from Redis 8.8 on
//!   [ duration most producers ( name added ( name id )* )* added twice ]                from Redis 8.6 on
//! ```
//!
//! Ids among the numbers are two lengths each. We write the form of 7.0, which has no active times: if they differ from the
//! seen times, they follow the value as an AUX field, which Redis skips in a file and ignores in a DUMP payload.
//! A stream with producers that may repeat themselves needs the form of 8.6, and one with entries that were given back
//! that of 8.8. Where the reader is older, producers are left out, and what was given back is written as entries of the consumer
//! with the empty name that have no time of delivery, and read back as what it was.

use super::code::value_type;
use super::input::Input;
use super::limits::Limits;
use super::problem::{Halt, What};
use super::value::{BATCH_BYTES, Codec, Part};
use super::write::{Dialect, Writer};
use crate::structures::listpack::TextBuffer;
use crate::structures::stream::{
    ConsumerCut, ConsumerPlace, Extras, GroupCut, Node, Numbers, ProducersWalk, Stream,
    StreamBuilder, StreamId, Walked,
};

/// The AUX opcode and the name before the active times of all consumers, each an i64 LE.
const ACTIVE_TIMES: &[u8] = b"\xfa\x11slotwise-active-1";

/// The position in a stream that is being written.
pub enum Cursor {
    /// Before the number of nodes.
    Start,
    /// At the node with this ID.
    Node(StreamId),
    /// In the consumer groups.
    Groups(GroupsAt),
}

impl Codec for Stream {
    type Cursor = Cursor;
    type Reader = Reading;

    fn rdb_type(&self, dialect: Dialect) -> u8 {
        stream_type(dialect, self.extras())
    }

    /// Writes nothing: the walk gives the number of nodes itself.
    fn begin_write(&self, _: &mut Writer) -> Option<Cursor> {
        Some(Cursor::Start)
    }

    fn write_batch(&self, writer: &mut Writer, cursor: &mut Cursor) -> bool {
        let from = match cursor {
            Cursor::Start => {
                writer.count(self.nodes_len() - self.empty_nodes());
                StreamId::MIN
            }
            Cursor::Node(id) => *id,
            Cursor::Groups(at) => return writer.stream_groups(self, at, BATCH_PENDING),
        };
        let full = writer.out.len() + BATCH_BYTES;
        for (id, node) in self.nodes_from(from) {
            if writer.out.len() >= full {
                *cursor = Cursor::Node(id);
                return false;
            }
            writer.stream_node(id, node);
        }
        writer.stream_numbers(self);
        *cursor = Cursor::Groups(GroupsAt::default());
        self.write_batch(writer, cursor)
    }

    fn write_walked(&mut self, writer: &mut Writer, elements: usize, _: &Limits) -> bool {
        // A node has a hundred entries.
        let extras = self.walked_extras();
        self.walk_step(elements.div_ceil(4), |walked| writer.piece(extras, walked))
    }

    fn outline(kind: u8) -> Option<&'static [Part]> {
        use Part::{Bytes, Each, Numbers, Text};
        use value_type::{STREAM, STREAM_2, STREAM_3, STREAM_4, STREAM_5};
        /// Pending entries of a group: id, time of delivery, number of deliveries.
        const PENDING: Part = Each(&[Bytes(16 + 8), Numbers(1)]);
        /// The pending entries of one consumer: their ids.
        const OWN: Part = Each(&[Bytes(16)]);
        /// Producers of a stream, with the names and ids of what each has added.
        const PRODUCERS: Part = Each(&[Text, Each(&[Text, Numbers(2)])]);
        Some(match kind {
            // Nodes; length and last id; groups, each with its consumers.
            STREAM => &[
                Each(&[Text, Text]),
                Numbers(3),
                Each(&[Text, Numbers(2), PENDING, Each(&[Text, Bytes(8), OWN])]),
            ],
            // Since Redis 7.0 also the first id, the greatest deleted one, entries added, and entries read by a group.
            STREAM_2 => &[
                Each(&[Text, Text]),
                Numbers(8),
                Each(&[Text, Numbers(3), PENDING, Each(&[Text, Bytes(8), OWN])]),
            ],
            // Since Redis 7.2 also when a consumer was last active.
            STREAM_3 => &[
                Each(&[Text, Text]),
                Numbers(8),
                Each(&[Text, Numbers(3), PENDING, Each(&[Text, Bytes(8 + 8), OWN])]),
            ],
            // Since Redis 8.6 also producers with what each has added, and four numbers.
            STREAM_4 => &[
                Each(&[Text, Text]),
                Numbers(8),
                Each(&[Text, Numbers(3), PENDING, Each(&[Text, Bytes(8 + 8), OWN])]),
                Numbers(2),
                PRODUCERS,
                Numbers(2),
            ],
            // Since Redis 8.8 groups have entries that were given back.
            STREAM_5 => &[
                Each(&[Text, Text]),
                Numbers(8),
                Each(&[
                    Text,
                    Numbers(3),
                    PENDING,
                    Each(&[Text, Bytes(8 + 8), OWN]),
                    OWN,
                ]),
                Numbers(2),
                PRODUCERS,
                Numbers(2),
            ],
            _ => return None,
        })
    }

    fn begin_read(kind: u8, input: &mut Input<'_>, _: &Limits) -> Result<Reading, Halt> {
        Reading::begin(kind, input)
    }

    fn read_element(
        reader: &mut Reading,
        input: &mut Input<'_>,
        _: &Limits,
    ) -> Result<Option<Stream>, Halt> {
        if !reader.step(input)? {
            return Ok(None);
        }
        let built = std::mem::replace(&mut reader.builder, StreamBuilder::new()).finish();
        built
            .map(Some)
            .map_err(|error| input.bad(What::Stream(error)))
    }
}

/// The type under which a stream is written: the oldest that holds what it contains, if the reader knows that.
fn stream_type(dialect: Dialect, extras: Extras) -> u8 {
    match dialect {
        Dialect::Redis if extras.given_back => value_type::STREAM_5,
        Dialect::Redis if extras.producers => value_type::STREAM_4,
        _ => value_type::STREAM_2,
    }
}

/// A partly read stream.
pub struct Reading {
    builder: StreamBuilder,
    kind: u8,
    phase: Phase,
    /// Number of groups that follow the current one.
    groups: u64,
    /// The name of the current group.
    group: Vec<u8>,
    /// Number of its consumers that follow.
    consumers: u64,
    /// The name of the current producer.
    producer: Vec<u8>,
    /// The consumers of each group, for the active times.
    places: Vec<(Vec<u8>, Vec<ConsumerPlace>)>,
}

/// What comes next.
#[derive(Clone, Copy)]
enum Phase {
    Nodes(u64),
    Numbers,
    Group,
    Pending(u64),
    Consumer,
    /// Pending entries of a consumer, and how many of them are left. Without a consumer all of them were given back. The last
    /// value tells whether those without a time of delivery were, too.
    Owned(Option<ConsumerPlace>, u64, bool),
    /// How many entries of the group were given back, and then the rest of them.
    GivenBackOf,
    GivenBack(u64),
    /// The producers, and then the rest of them and of what the current one has added.
    Producers,
    Producer(u64),
    Added(u64, u64),
    End,
}

/// How much of a stream's groups has been written.
#[derive(Default)]
pub struct GroupsAt {
    group: usize,
    part: GroupPart,
    /// The producers, once the groups have been written.
    producers: Option<ProducersWalk>,
}

/// The next part of a group.
#[derive(Clone, Copy, Default)]
enum GroupPart {
    /// Its name and numbers.
    #[default]
    Head,
    /// Its pending entries from this id on.
    Pending(StreamId),
    /// The consumer with this index.
    Consumer(usize),
    /// The entries owned by that consumer, from this id on.
    Owned(usize, StreamId),
    /// The entries that were given back, from this turn on.
    GivenBack(StreamId),
}

/// Pending entries after which a batch ends. They are small and of one form.
const BATCH_PENDING: usize = 2048;

impl Reading {
    fn begin(kind: u8, input: &mut Input<'_>) -> Result<Reading, Halt> {
        Ok(Reading {
            builder: StreamBuilder::new(),
            kind,
            phase: Phase::Nodes(input.length()?),
            groups: 0,
            group: Vec::new(),
            consumers: 0,
            producer: Vec::new(),
            places: Vec::new(),
        })
    }

    /// Applies the field with the active times, if it comes next.
    fn read_active_times(&mut self, input: &mut Input<'_>) -> Result<(), Halt> {
        let count: usize = self.places.iter().map(|(_, places)| places.len()).sum();
        if count == 0 || !input.accept(ACTIVE_TIMES)? {
            return Ok(());
        }
        let times = input.blob()?;
        // A consumer with the empty name may have been read as the group's NACKed entries.
        if times.len() != count * size_of::<i64>() {
            return Ok(());
        }
        let mut times = Input::new(&times, 0, true);
        for (name, places) in &self.places {
            let mut group = self.builder.group_at_hand(name);
            for place in places {
                group.set_active_time(*place, times.i64_le()?);
            }
        }
        Ok(())
    }

    /// Reads one element; true when the stream is complete. If bytes are missing nothing changes.
    fn step(&mut self, input: &mut Input<'_>) -> Result<bool, Halt> {
        let at = input.at;
        let has_history = self.kind != value_type::STREAM;
        self.phase = match self.phase {
            Phase::Nodes(0) => Phase::Numbers,
            Phase::Nodes(left) => {
                let key = input.string()?;
                let blob = input.blob()?;
                let key = <[u8; 16]>::try_from(key.bytes(&mut TextBuffer::new()))
                    .map_err(|_| input.bad_at(at, What::StreamKey))?;
                self.builder
                    .node(StreamId::from_bytes(key), &blob)
                    .map_err(|error| input.bad_at(at, What::Stream(error)))?;
                Phase::Nodes(left - 1)
            }
            Phase::Numbers => {
                let length = input.length()?;
                let last_id = id(input)?;
                let history = if has_history {
                    let _first_id = id(input)?;
                    Some((id(input)?, input.length()?))
                } else {
                    None
                };
                let groups = input.length()?;
                self.builder
                    .numbers(length, last_id)
                    .map_err(|error| input.bad_at(at, What::Stream(error)))?;
                if let Some((max_deleted_id, entries_added)) = history {
                    self.builder.history(max_deleted_id, entries_added);
                }
                self.groups = groups;
                Phase::Group
            }
            Phase::Group if self.groups == 0 => match self.kind {
                value_type::STREAM_4 | value_type::STREAM_5 => Phase::Producers,
                value_type::STREAM_2 => return self.read_active_times(input).map(|()| true),
                _ => return Ok(true),
            },
            Phase::Group => {
                let name = input.string()?.into_vec();
                let last_id = id(input)?;
                let read = has_history
                    .then(|| input.length())
                    .transpose()?
                    .map(|read| read as i64);
                let pending = input.length()?;
                self.builder
                    .group(&name, last_id, read)
                    .map_err(|error| input.bad_at(at, What::Stream(error)))?;
                self.places.push((name.clone(), Vec::new()));
                self.group = name;
                self.groups -= 1;
                Phase::Pending(pending)
            }
            Phase::Pending(0) => {
                self.consumers = input.length()?;
                Phase::Consumer
            }
            Phase::Pending(left) => {
                let entry = raw_id(input)?;
                let delivery_time = input.i64_le()?;
                let deliveries = input.length()?;
                self.builder
                    .group_at_hand(&self.group)
                    .pending(entry, delivery_time, deliveries)
                    .map_err(|error| input.bad_at(at, What::Stream(error)))?;
                Phase::Pending(left - 1)
            }
            Phase::Consumer if self.consumers == 0 => match self.kind {
                value_type::STREAM_5 => Phase::GivenBackOf,
                _ => Phase::Group,
            },
            Phase::Consumer => {
                let name = input.string()?;
                let seen_time = input.i64_le()?;
                let active_time = if self.kind >= value_type::STREAM_3 {
                    input.i64_le()?
                } else {
                    seen_time
                };
                let owned = input.length()?;
                let name = name.into_vec();
                let has_given_back = self.kind != value_type::STREAM_5 && name.is_empty();
                let place = if has_given_back && seen_time == 0 {
                    None
                } else {
                    let mut group = self.builder.group_at_hand(&self.group);
                    let place = group.consumer(&name, seen_time, active_time);
                    Some(place.map_err(|error| input.bad_at(at, What::Stream(error)))?)
                };
                self.places
                    .last_mut()
                    .expect("a consumer is in a group")
                    .1
                    .extend(place);
                self.consumers -= 1;
                Phase::Owned(place, owned, has_given_back)
            }
            Phase::Owned(_, 0, _) => Phase::Consumer,
            Phase::Owned(place, left, has_given_back) => {
                let entry = raw_id(input)?;
                let mut group = self.builder.group_at_hand(&self.group);
                let owner = place.filter(|_| !has_given_back || group.was_delivered(entry));
                group
                    .own(owner, entry)
                    .map_err(|error| input.bad_at(at, What::Stream(error)))?;
                Phase::Owned(place, left - 1, has_given_back)
            }
            Phase::GivenBackOf => Phase::GivenBack(input.length()?),
            Phase::GivenBack(0) => Phase::Group,
            Phase::GivenBack(left) => {
                let entry = raw_id(input)?;
                self.builder
                    .group_at_hand(&self.group)
                    .own(None, entry)
                    .map_err(|error| input.bad_at(at, What::Stream(error)))?;
                Phase::GivenBack(left - 1)
            }
            Phase::Producers => {
                let (seconds, ids_max) = (input.length()?, input.length()?);
                let producers = input.length()?;
                self.builder.producers(seconds, ids_max);
                Phase::Producer(producers)
            }
            Phase::Producer(0) => {
                let (added, duplicates) = (input.length()?, input.length()?);
                self.builder.end_producers(added, duplicates);
                Phase::End
            }
            Phase::Producer(left) => {
                let name = input.string()?.into_vec();
                let added = input.length()?;
                self.producer = name;
                Phase::Added(left - 1, added)
            }
            Phase::Added(producers, 0) => Phase::Producer(producers),
            Phase::Added(producers, left) => {
                let own = input.string()?;
                let entry = id(input)?;
                self.builder
                    .added(&self.producer, own.bytes(&mut TextBuffer::new()), entry)
                    .map_err(|error| input.bad_at(at, What::Stream(error)))?;
                Phase::Added(producers, left - 1)
            }
            Phase::End => return Ok(true),
        };
        Ok(false)
    }
}

fn id(input: &mut Input<'_>) -> Result<StreamId, Halt> {
    Ok(StreamId::new(input.length()?, input.length()?))
}

fn raw_id(input: &mut Input<'_>) -> Result<StreamId, Halt> {
    Ok(StreamId::new(input.u64_be()?, input.u64_be()?))
}

impl Writer {
    fn id(&mut self, id: StreamId) {
        self.length(id.ms);
        self.length(id.seq);
    }

    fn stream_node(&mut self, id: StreamId, node: &Node) {
        if node.live() > 0 {
            self.string(&id.to_bytes());
            self.string(node.bytes());
        }
    }

    /// Writes what comes between a stream's nodes and its groups.
    fn stream_numbers(&mut self, stream: &Stream) {
        let numbers = Numbers {
            length: stream.length(),
            last_id: stream.last_id,
            first_id: stream.first_id(),
            max_deleted_id: stream.max_deleted_id,
            entries_added: stream.entries_added,
            groups: stream.groups().len(),
        };
        self.piece(stream.extras(), Walked::Numbers(numbers));
    }

    /// Writes up to `most` elements of a stream's groups, beginning at `at`; true when there are no more. The stream must not
    /// change between the calls.
    fn stream_groups(&mut self, stream: &Stream, at: &mut GroupsAt, most: usize) -> bool {
        let (extras, mut left) = (stream.extras(), most);
        while let Some(group) = stream.group_at(at.group) {
            let given_back = group.given_back_cut();
            at.part = match at.part {
                GroupPart::Head => {
                    self.piece(extras, Walked::Group(GroupCut::from(group)));
                    GroupPart::Pending(StreamId::MIN)
                }
                GroupPart::Pending(from) => {
                    for (id, pending) in group.pending_from(from) {
                        if left == 0 {
                            at.part = GroupPart::Pending(id);
                            return false;
                        }
                        left -= 1;
                        self.piece(extras, Walked::Pending(id, pending));
                    }
                    self.piece(extras, Walked::Consumers(group.consumers_len(), given_back));
                    GroupPart::Consumer(0)
                }
                GroupPart::Consumer(number) => match group.saved_consumer(number) {
                    Some(_) if left == 0 => return false,
                    Some(consumer) => {
                        left -= 1;
                        let cut = ConsumerCut::new(consumer, given_back);
                        self.piece(extras, Walked::Consumer(cut));
                        GroupPart::Owned(number, StreamId::MIN)
                    }
                    None => {
                        self.piece(extras, Walked::GivenBack(given_back));
                        GroupPart::GivenBack(StreamId::MIN)
                    }
                },
                GroupPart::Owned(number, from) => {
                    let consumer = group.saved_consumer(number);
                    let consumer = consumer.expect("a stream that is written stays as it is");
                    for id in consumer.pending_from(from) {
                        if left == 0 {
                            at.part = GroupPart::Owned(number, id);
                            return false;
                        }
                        left -= 1;
                        self.piece(extras, Walked::Owned(id));
                    }
                    GroupPart::Consumer(number + 1)
                }
                GroupPart::GivenBack(from) => {
                    for (turn, id) in group.given_back_from(from) {
                        if left == 0 {
                            at.part = GroupPart::GivenBack(turn);
                            return false;
                        }
                        left -= 1;
                        self.piece(extras, Walked::Returned(*id));
                    }
                    at.group += 1;
                    GroupPart::Head
                }
            };
        }
        let begin = || ProducersWalk::of(stream.producers().cloned());
        let producers = at.producers.get_or_insert_with(begin);
        producers.step(&mut left.max(1), &mut |walked| self.piece(extras, walked))
    }

    fn consumer(
        &mut self,
        name: &[u8],
        (seen_time, active_time): (i64, Option<i64>),
        owned: usize,
    ) {
        self.string(name);
        self.out.extend_from_slice(&seen_time.to_le_bytes());
        if let Some(time) = active_time {
            self.out.extend_from_slice(&time.to_le_bytes());
        }
        self.count(owned);
    }

    /// Writes a piece of a stream that contains `extras`, in the order in which a walk produces them.
    fn piece(&mut self, extras: Extras, walked: Walked<'_>) {
        let kind = stream_type(self.dialect, extras);
        let has_given_back = kind == value_type::STREAM_5;
        let has_producers = kind != value_type::STREAM_2;
        match walked {
            Walked::Nodes(count) => self.count(count),
            Walked::Node(id, node) => self.stream_node(id, node),
            Walked::Numbers(numbers) => {
                self.length(numbers.length);
                self.id(numbers.last_id);
                self.id(numbers.first_id);
                self.id(numbers.max_deleted_id);
                self.length(numbers.entries_added);
                self.count(numbers.groups);
                if !has_producers {
                    self.consumer_times.push(Vec::new());
                }
            }
            Walked::Group(group) => {
                self.string(&group.name);
                self.id(group.last_id);
                self.length(group.entries_read as u64);
                self.count(group.pending);
            }
            Walked::Pending(id, pending) => {
                self.out.extend_from_slice(&id.to_bytes());
                self.out
                    .extend_from_slice(&pending.delivery_time().to_le_bytes());
                self.length(pending.deliveries);
            }
            Walked::Consumers(count, _) if has_given_back => self.count(count),
            Walked::Consumers(count, given_back) => {
                self.count(count + usize::from(given_back.needs_consumer()));
            }
            Walked::Consumer(consumer) => {
                if let Some(times) = self.consumer_times.last_mut().filter(|_| !has_producers) {
                    times.push((consumer.seen_time, consumer.active_time));
                }
                let (active_time, owned) = match has_producers {
                    true => (Some(consumer.active_time), consumer.pending),
                    false => (None, consumer.pending + consumer.given_back),
                };
                self.consumer(&consumer.name, (consumer.seen_time, active_time), owned);
            }
            Walked::GivenBack(given_back) if has_given_back => self.count(given_back.entries),
            Walked::GivenBack(given_back) if given_back.needs_consumer() => {
                self.consumer(b"", (0, None), given_back.entries);
            }
            Walked::GivenBack(_) => {}
            Walked::Owned(id) | Walked::Returned(id) => {
                self.out.extend_from_slice(&id.to_bytes());
            }
            Walked::Producers(cut) if has_producers => {
                self.length(cut.memory.seconds.into());
                self.length(cut.memory.ids_max.into());
                self.count(cut.producers);
            }
            Walked::Producer(name, ids) if has_producers => {
                self.string(name);
                self.count(ids);
            }
            Walked::Added(own, id) if has_producers => {
                self.string(own);
                self.id(id);
            }
            Walked::End(cut) if has_producers => {
                self.length(cut.added);
                self.length(cut.duplicates);
            }
            Walked::Producers(_) | Walked::Producer(..) | Walked::Added(..) => {}
            Walked::End(_) => {
                let times = self.consumer_times.pop().unwrap_or_default();
                if times.iter().any(|(seen, active)| seen != active) {
                    self.out.extend_from_slice(ACTIVE_TIMES);
                    self.string(&Vec::from_iter(
                        times.iter().flat_map(|it| it.1.to_le_bytes()),
                    ));
                }
            }
        }
    }
}
