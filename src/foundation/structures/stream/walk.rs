//! The walk of a stream against a cut: all of it *as it was*, in the order of a snapshot, in steps, while writes go on.
//!
//! `Stream::begin_walk` copies what is small (numbers, and what groups and consumers are beside what is pending, so it
//! takes time with their number) and begins a walk in each map (`id_map.rs`), where writes keep what they change.
//! A group or a consumer that is deleted before it has been walked is put aside for as long.

use std::collections::VecDeque;

use super::group::{Consumer, Group, Pending};
use super::{Memory, Node, Producers, Stream, StreamId};

/// What a walk gives, in the order of a snapshot.
#[derive(Debug)]
pub enum Walked<'a> {
    /// So many nodes follow.
    Nodes(usize),
    /// A node with its id.
    Node(StreamId, &'a Node),
    /// The nodes are over.
    Numbers(Numbers),
    /// A group, in the order of names; what is pending follows.
    Group(GroupCut),
    /// An entry that is pending for the last group given.
    Pending(StreamId, &'a Pending),
    /// The pending entries are over; this number of consumers follows, and then the entries that were given back.
    Consumers(usize, GivenBackCut),
    /// A consumer, in the order of [`Group::saved_consumer`]; what it owns follows.
    Consumer(ConsumerCut),
    /// A pending entry that the last consumer given owns.
    Owned(StreamId),
    /// The consumers are over; the entries follow that were given back.
    GivenBack(GivenBackCut),
    /// An entry that was given back.
    Returned(StreamId),
    /// The groups are over; so many producers follow.
    Producers(ProducersCut),
    /// A producer, in the order of names; so many of its own ids follow.
    Producer(&'a [u8], usize),
    /// An entry that the last producer given has added, and its own id for it.
    Added(&'a [u8], StreamId),
    /// The producers are over.
    End(ProducersCut),
}

/// Parts that a stream may have and that not every format knows.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Extras {
    /// Pending entries that were given back.
    pub given_back: bool,
    /// Producers that may repeat themselves.
    pub producers: bool,
}

impl Extras {
    /// The parts that either has.
    pub fn and(self, other: Extras) -> Extras {
        Extras {
            given_back: self.given_back || other.given_back,
            producers: self.producers || other.producers,
        }
    }
}

/// The numbers of a stream at the cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Numbers {
    /// Entries.
    pub length: u64,
    /// See [`Stream::last_id`].
    pub last_id: StreamId,
    /// See [`Stream::first_id`].
    pub first_id: StreamId,
    /// See [`Stream::max_deleted_id`].
    pub max_deleted_id: StreamId,
    /// See [`Stream::entries_added`].
    pub entries_added: u64,
    /// Groups that follow.
    pub groups: usize,
}

/// A group at the cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupCut {
    /// Its name.
    pub name: Box<[u8]>,
    /// See [`Group::last_id`].
    pub last_id: StreamId,
    /// See [`Group::entries_read`].
    pub entries_read: i64,
    /// How many entries are pending.
    pub pending: usize,
    /// Those of them that were given back.
    pub given_back: GivenBackCut,
}

/// The entries of a group that were given back, at the cut.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct GivenBackCut {
    /// How many they are.
    pub entries: usize,
    /// Whether there is a consumer with the empty name.
    pub has_nameless: bool,
}

impl GivenBackCut {
    /// Whether a format that knows nothing of such entries needs one consumer more, which has them.
    pub fn needs_consumer(self) -> bool {
        self.entries > 0 && !self.has_nameless
    }
}

/// A consumer at the cut.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConsumerCut {
    /// Its name.
    pub name: Box<[u8]>,
    /// See [`Consumer::seen_time`].
    pub seen_time: i64,
    /// See [`Consumer::active_time`].
    pub active_time: i64,
    /// How many entries it owns.
    pub pending: usize,
    /// How many entries the group was given back, if this is the consumer with the empty name.
    pub given_back: usize,
}

/// The producers of a stream, before they are given one by one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ProducersCut {
    /// For how long their own ids are remembered, and how many.
    pub memory: Memory,
    /// How many producers there are.
    pub producers: usize,
    /// See [`Producers::added`].
    pub added: u64,
    /// See [`Producers::duplicates`].
    pub duplicates: u64,
}

/// What comes next.
#[derive(Debug)]
enum Stage {
    Nodes,
    Groups,
    /// What is pending for a group.
    Pending(Box<[u8]>),
    /// The next consumer of a group.
    Consumers(Box<[u8]>),
    /// What a consumer of a group owns.
    Owned(Box<[u8]>, Box<[u8]>),
    /// What was given back to a group.
    GivenBack(Box<[u8]>),
    Producers,
    Over,
}

/// The state of a walk.
#[derive(Debug)]
pub(super) struct Walk {
    begun: bool,
    extras: Extras,
    nodes: usize,
    numbers: Numbers,
    groups: VecDeque<(GroupCut, VecDeque<ConsumerCut>)>,
    /// Consumers of the group that is being walked.
    consumers: VecDeque<ConsumerCut>,
    /// What was given back to that group.
    given_back: GivenBackCut,
    producers: ProducersWalk,
    stage: Stage,
    /// Groups that were deleted before they were walked.
    pub(super) gone: Vec<Box<Group>>,
}

impl Stream {
    /// What it contains that not every format knows.
    pub fn extras(&self) -> Extras {
        let mut groups = self.groups.iter();
        Extras {
            given_back: groups.any(|group| group.given_back_len() > 0),
            producers: self.producers().is_some(),
        }
    }

    /// The same at the cut of the walk that is under way.
    pub fn walked_extras(&self) -> Extras {
        let aside = self.aside.as_ref();
        let walk = aside.and_then(|aside| aside.walk.as_ref());
        walk.map_or(Extras::default(), |walk| walk.extras)
    }

    /// Fixes a cut. A walk that was under way is given up.
    pub fn begin_walk(&mut self) {
        self.end_walk();
        let extras = self.extras();
        self.nodes.begin_walk();
        let mut groups = VecDeque::with_capacity(self.groups.len());
        for group in &mut self.groups {
            groups.push_back((GroupCut::from(&**group), group.begin_walk()));
        }
        self.put_walk(Box::new(Walk {
            begun: false,
            extras,
            nodes: self.nodes.len() - self.empty_nodes(),
            numbers: Numbers {
                length: self.length,
                last_id: self.last_id,
                first_id: self.first_id,
                max_deleted_id: self.max_deleted_id,
                entries_added: self.entries_added,
                groups: groups.len(),
            },
            groups,
            consumers: VecDeque::new(),
            given_back: GivenBackCut::default(),
            producers: ProducersWalk::of(self.producers().cloned()),
            stage: Stage::Nodes,
            gone: Vec::new(),
        }));
    }

    /// Whether a walk is under way.
    pub fn is_walked(&self) -> bool {
        let aside = self.aside.as_ref();
        aside.is_some_and(|aside| aside.walk.is_some())
    }

    fn take_walk(&mut self) -> Option<Box<Walk>> {
        self.aside.as_mut()?.walk.take()
    }

    fn put_walk(&mut self, walk: Box<Walk>) {
        self.aside.get_or_insert_default().walk = Some(walk);
    }

    /// Bytes of nodes that a walk keeps because they were written to.
    pub fn walk_kept_bytes(&self) -> usize {
        self.nodes.kept().map(Node::allocated).sum()
    }

    /// Gives a walk up, or ends one that has given everything: what was put aside for it comes back, as a stream that is
    /// nothing but something to be freed.
    pub fn end_walk(&mut self) -> Stream {
        let mut gone = Stream::default();
        if let Some(walk) = self.take_walk() {
            self.drop_empty_aside();
            self.nodes.end_walk();
            self.groups.iter_mut().for_each(|group| group.end_walk());
            gone.groups = walk.gone;
        }
        gone
    }

    /// Restores the stream to the cut, of which the walk must not have given anything yet.
    pub fn rollback(&mut self) {
        let Some(mut walk) = self.take_walk() else {
            return;
        };
        self.drop_reference_index();
        self.nodes.rollback();
        let numbers = walk.numbers;
        self.length = numbers.length;
        self.last_id = numbers.last_id;
        self.first_id = numbers.first_id;
        self.max_deleted_id = numbers.max_deleted_id;
        self.entries_added = numbers.entries_added;
        self.set_producers(walk.producers.all.take().map(Box::new));
        let mut now = std::mem::take(&mut self.groups);
        for (cut, consumers) in walk.groups {
            // One that was deleted may have a successor of the same name.
            let named = |group: &Group| *group.name() == *cut.name;
            let from = match walk.gone.iter().any(|group| named(group)) {
                true => &mut walk.gone,
                false => &mut now,
            };
            let at = from.iter().position(|group| named(group));
            let group = from.swap_remove(at.expect("a group of the cut is there or put aside"));
            self.groups
                .push(Box::new(group.taken_back(&cut, consumers)));
        }
    }

    /// Goes on with the walk by some `budget` nodes and entries. True when everything has been given; then
    /// [`Stream::end_walk`] is due.
    pub fn walk_step(&mut self, budget: usize, mut give: impl FnMut(Walked<'_>)) -> bool {
        let Some(mut walk) = self.take_walk() else {
            return true;
        };
        let mut left = budget.max(1);
        if !std::mem::replace(&mut walk.begun, true) {
            give(Walked::Nodes(walk.nodes));
        }
        let mut over = false;
        while left > 0 && !over {
            over = walk.step(self, &mut left, &mut give);
        }
        self.put_walk(walk);
        over
    }
}

impl Walk {
    /// Goes on within one stage or to the next. True when everything has been given.
    fn step(
        &mut self,
        stream: &mut Stream,
        left: &mut usize,
        give: &mut impl FnMut(Walked<'_>),
    ) -> bool {
        match &self.stage {
            Stage::Nodes => {
                if stream
                    .nodes
                    .walk_step(left, |id, node| give(Walked::Node(id, node)))
                {
                    give(Walked::Numbers(self.numbers));
                    self.stage = Stage::Groups;
                }
            }
            Stage::Groups => {
                let Some((group, consumers)) = self.groups.pop_front() else {
                    self.stage = Stage::Producers;
                    return false;
                };
                *left -= 1;
                self.stage = Stage::Pending(group.name.clone());
                (self.consumers, self.given_back) = (consumers, group.given_back);
                give(Walked::Group(group));
            }
            Stage::Pending(name) => {
                let group = find(&mut self.gone, stream, name);
                if group.walk_pending(left, |id, pending| give(Walked::Pending(id, pending))) {
                    give(Walked::Consumers(self.consumers.len(), self.given_back));
                    self.stage = Stage::Consumers(name.clone());
                }
            }
            Stage::Consumers(name) => match self.consumers.pop_front() {
                None => {
                    give(Walked::GivenBack(self.given_back));
                    self.stage = match self.given_back.entries {
                        0 => Stage::Groups,
                        _ => Stage::GivenBack(name.clone()),
                    };
                }
                Some(consumer) => {
                    *left -= 1;
                    if consumer.pending > 0 {
                        self.stage = Stage::Owned(name.clone(), consumer.name.clone());
                    }
                    give(Walked::Consumer(consumer));
                }
            },
            Stage::Owned(name, consumer) => {
                let group = find(&mut self.gone, stream, name);
                if group.walk_owned(consumer, left, |id| give(Walked::Owned(id))) {
                    self.stage = Stage::Consumers(name.clone());
                }
            }
            Stage::GivenBack(name) => {
                let group = find(&mut self.gone, stream, name);
                if group.walk_given_back(left, |id| give(Walked::Returned(id))) {
                    self.stage = Stage::Groups;
                }
            }
            Stage::Producers => {
                if self.producers.step(left, give) {
                    self.stage = Stage::Over;
                    return true;
                }
            }
            Stage::Over => return true,
        }
        false
    }
}

/// The group that bore this name at the cut.
fn find<'a>(gone: &'a mut [Box<Group>], stream: &'a mut Stream, name: &[u8]) -> &'a mut Group {
    match gone.iter_mut().find(|group| group.name() == name) {
        Some(group) => group,
        None => stream
            .group_mut(name)
            .expect("a group that is to be walked is there or put aside"),
    }
}

impl From<&Group> for GroupCut {
    fn from(group: &Group) -> Self {
        GroupCut {
            name: group.name().into(),
            last_id: group.last_id,
            entries_read: group.entries_read,
            pending: group.pending_len(),
            given_back: group.given_back_cut(),
        }
    }
}

impl ConsumerCut {
    /// A consumer of a group to which so much was given back.
    pub fn new(consumer: &Consumer, given_back: GivenBackCut) -> Self {
        ConsumerCut {
            name: consumer.name().into(),
            seen_time: consumer.seen_time,
            active_time: consumer.active_time,
            pending: consumer.pending_len(),
            given_back: match consumer.name().is_empty() {
                true => given_back.entries,
                false => 0,
            },
        }
    }
}

/// Producers as they were, which are given in steps. They are shared with the stream until it changes them.
#[derive(Debug, Default)]
pub struct ProducersWalk {
    all: Option<Producers>,
    /// The producer that is being given, and how many of its own ids have been.
    within: Option<(Box<[u8]>, usize)>,
    begun: bool,
}

impl ProducersWalk {
    /// Begins, with the producers of a stream if there are any.
    pub fn of(all: Option<Producers>) -> Self {
        ProducersWalk {
            all,
            ..Self::default()
        }
    }

    /// Gives some `left` producers and ids more, and counts them off. True when all have been given.
    pub fn step(&mut self, left: &mut usize, give: &mut impl FnMut(Walked<'_>)) -> bool {
        let cut = self
            .all
            .as_ref()
            .map_or_else(ProducersCut::default, ProducersCut::from);
        if !std::mem::replace(&mut self.begun, true) {
            give(Walked::Producers(cut));
        }
        let Some(all) = &self.all else {
            give(Walked::End(cut));
            return true;
        };
        while *left > 0 {
            *left -= 1;
            let (name, given) = self.within.take().unwrap_or_default();
            // Names of producers are not empty: the first one is behind an empty one that has been given.
            let ids = all.producer(&name);
            match ids.and_then(|producer| producer.id_at(given)) {
                Some((own, id)) => {
                    give(Walked::Added(own, id));
                    self.within = Some((name, given + 1));
                }
                None => match all.after(&name) {
                    Some((next, producer)) => {
                        give(Walked::Producer(next, producer.ids().len()));
                        self.within = Some((next.into(), 0));
                    }
                    None => {
                        give(Walked::End(cut));
                        return true;
                    }
                },
            }
        }
        false
    }
}

impl Default for ProducersCut {
    /// Of a stream without producers.
    fn default() -> Self {
        ProducersCut::from(&Producers::new(Memory::DEFAULT))
    }
}

impl From<&Producers> for ProducersCut {
    fn from(producers: &Producers) -> Self {
        ProducersCut {
            memory: producers.memory(),
            producers: producers.iter().len(),
            added: producers.added,
            duplicates: producers.duplicates,
        }
    }
}
