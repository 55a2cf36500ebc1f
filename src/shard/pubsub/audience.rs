//! How many subscribers each core has. Every shard knows this, so that a message goes to the cores that want it and to
//! no others.
//!
//! Every shard has a copy. Each core tells all shards of each subscription that begins or ends. The changes of
//! different cores arrive in any order, so counts may be below zero for a moment.
//!
//! Entries are immutable, and shards that arrive at the same counts share one. A copy then costs a pointer per name.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use hashbrown::HashSet;
use smallvec::SmallVec;

use super::message::Publication;
use super::patterns::{Signature, filter_for, signature_of};
use super::pushes::Outgoing;
use super::subscriptions::Topic;
use slotwise_foundation::base::glob;
use slotwise_foundation::base::maps::is_sparse;

/// Cores, ascending.
pub type Cores = SmallVec<u16, 4>;

/// A subscription that begins or ends.
#[derive(Clone, Debug)]
pub struct Subscription {
    pub(super) topic: Topic,
    pub(super) begins: bool,
    pub(super) name: Box<[u8]>,
    /// The entry that the first shard to apply this change has made.
    entry: OnceLock<Entry>,
}

impl Subscription {
    /// A subscription to a channel or pattern begins or ends.
    pub fn new(topic: Topic, begins: bool, name: Box<[u8]>) -> Self {
        Subscription {
            topic,
            begins,
            name,
            entry: OnceLock::new(),
        }
    }
}

/// Subscribers of one name by core; a core with none is not listed.
type Counts = SmallVec<(u16, i32), 1>;

/// A name with its counts, and its signature if it is a pattern. It is looked up by the name.
#[derive(Clone, Debug)]
struct Entry(Arc<(Box<[u8]>, Counts, Signature)>);

impl Entry {
    fn name(&self) -> &[u8] {
        &self.0.0
    }

    fn counts(&self) -> &Counts {
        &self.0.1
    }
}

impl Borrow<[u8]> for Entry {
    fn borrow(&self) -> &[u8] {
        self.name()
    }
}

impl Hash for Entry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name().hash(state);
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.name() == other.name()
    }
}

impl Eq for Entry {}

/// How many subscribers each core has.
#[derive(Debug, Default)]
pub struct Audience {
    topics: [HashSet<Entry>; 3],
}

impl Audience {
    /// Applies a change on `core`.
    pub fn apply(&mut self, core: u16, change: &Subscription) {
        let names = &mut self.topics[change.topic as usize];
        let mut counts = names
            .get(&*change.name)
            .map_or_else(Counts::new, |entry| Counts::from(&entry.counts()[..]));
        let by = if change.begins { 1 } else { -1 };
        match counts.binary_search_by_key(&core, |(of, _)| *of) {
            Ok(at) if counts[at].1 + by == 0 => drop(counts.remove(at)),
            Ok(at) => counts[at].1 += by,
            Err(at) => counts.insert(at, (core, by)),
        }
        if counts.is_empty() {
            names.remove(&*change.name);
            if is_sparse(names.len(), names.capacity()) {
                names.shrink_to_fit();
            }
            return;
        }
        let signature = || match change.topic {
            Topic::Pattern => signature_of(&change.name),
            Topic::Channel | Topic::Shard => Signature::default(),
        };
        let new = || Entry(Arc::new((change.name.clone(), counts.clone(), signature())));
        let shared = change.entry.get_or_init(new);
        let entry = if *shared.counts() == counts {
            shared.clone()
        } else {
            new()
        };
        names.replace(entry);
    }

    /// A message to the subscribers of `channel`, and their number. `None` if there are none.
    pub fn address(
        &self,
        topic: Topic,
        channel: &[u8],
        payload: &[u8],
    ) -> Option<(Outgoing, usize)> {
        let cores = self.cores(topic, channel);
        if cores.is_empty() {
            return None;
        }
        let receivers = self.receivers(topic, channel);
        let publication = Publication::new(topic, channel, payload).in_flight_to(receivers);
        Some((
            Outgoing::Publication(cores, Arc::new(publication)),
            receivers,
        ))
    }

    /// Whether there is no subscription at all.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.topics.iter().all(HashSet::is_empty)
    }

    /// The cores that a message on `channel` must go to.
    pub fn cores(&self, topic: Topic, channel: &[u8]) -> Cores {
        let mut cores = Cores::new();
        self.each(topic, channel, |counts| {
            for &(core, _) in counts {
                if let Err(at) = cores.binary_search(&core) {
                    cores.insert(at, core);
                }
            }
        });
        cores
    }

    /// How many subscriptions receive a message on `channel`: a client counts for the channel and for each pattern that fits.
    pub fn receivers(&self, topic: Topic, channel: &[u8]) -> usize {
        let mut receivers = 0;
        self.each(topic, channel, |counts| receivers += sum(counts));
        receivers
    }

    /// How many clients have subscribed to just this name (PUBSUB NUMSUB, SHARDNUMSUB).
    pub fn subscribers(&self, topic: Topic, name: &[u8]) -> usize {
        self.topics[topic as usize]
            .get(name)
            .map_or(0, |entry| sum(entry.counts()))
    }

    /// How many names of a topic have subscribers.
    pub fn len(&self, topic: Topic) -> usize {
        self.topics[topic as usize].len()
    }

    /// The names of a topic that have subscribers.
    pub fn names(&self, topic: Topic) -> impl Iterator<Item = &[u8]> {
        self.topics[topic as usize].iter().map(Entry::name)
    }

    /// Calls `on` for the counts of the channel itself and of each pattern that fits it.
    fn each(&self, topic: Topic, channel: &[u8], mut on: impl FnMut(&Counts)) {
        let names = &self.topics[topic as usize];
        if !names.is_empty()
            && let Some(entry) = names.get(channel)
        {
            on(entry.counts());
        }
        if topic == Topic::Channel {
            let patterns = &self.topics[Topic::Pattern as usize];
            let may_match = filter_for(channel, patterns.len());
            for pattern in patterns {
                if may_match(&pattern.0.2) && glob::matches(pattern.name(), channel, false) {
                    on(pattern.counts());
                }
            }
        }
    }
}

fn sum(counts: &Counts) -> usize {
    let total: i64 = counts.iter().map(|(_, count)| i64::from(*count)).sum();
    total.max(0) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(topic: Topic, begins: bool, name: &[u8]) -> Subscription {
        Subscription::new(topic, begins, name.into())
    }

    #[test]
    fn shards_share_an_entry_unless_they_have_seen_other_changes() {
        let mut copies = [(); 3].map(|()| Audience::default());
        let [first, second] = [(); 2].map(|()| change(Topic::Channel, true, b"c"));
        for copy in &mut copies[..2] {
            copy.apply(1, &first);
            copy.apply(2, &second);
        }
        copies[2].apply(2, &second);
        assert_eq!(
            copies
                .each_ref()
                .map(|copy| copy.receivers(Topic::Channel, b"c")),
            [2, 2, 1]
        );
        let entry = |copy: usize| &copies[copy].topics[0].iter().next().unwrap().0;
        assert!(Arc::ptr_eq(entry(0), entry(1)));
    }

    #[test]
    fn a_message_goes_to_the_cores_with_subscribers_of_the_channel_or_of_a_pattern_that_fits() {
        let mut audience = Audience::default();
        audience.apply(3, &change(Topic::Channel, true, b"news"));
        audience.apply(1, &change(Topic::Channel, true, b"news"));
        audience.apply(1, &change(Topic::Channel, true, b"news"));
        audience.apply(2, &change(Topic::Pattern, true, b"n*"));
        audience.apply(0, &change(Topic::Shard, true, b"news"));
        assert_eq!(audience.cores(Topic::Channel, b"news").to_vec(), [1, 2, 3]);
        assert_eq!(audience.receivers(Topic::Channel, b"news"), 4);
        assert_eq!(audience.subscribers(Topic::Channel, b"news"), 3);
        assert_eq!(audience.cores(Topic::Shard, b"news").to_vec(), [0]);
        assert!(audience.cores(Topic::Channel, b"other").is_empty());
    }

    #[test]
    fn changes_of_one_core_may_come_in_any_order() {
        let mut audience = Audience::default();
        audience.apply(1, &change(Topic::Channel, false, b"c"));
        assert_eq!(audience.receivers(Topic::Channel, b"c"), 0);
        audience.apply(1, &change(Topic::Channel, true, b"c"));
        assert!(audience.is_empty() && audience.len(Topic::Channel) == 0);
    }
}
