//! Puts the messages of all cores into the order in which their requests take effect.
//!
//! A split transaction takes effect when it is sequenced, but its shards run it at different times. So each push has a
//! [`PushOrder`], and waits here until no shard can produce an earlier one. Usually that is so at once.

use std::collections::BTreeMap;
use std::sync::Mutex;

use smallvec::SmallVec;

use super::control_message::ControlMessage;
use super::links::{Links, Sequenced};
use super::message::{CoreMessage, Durability, Push};
use super::sync::{AtomicU64, Ordering::SeqCst, Padded, lock};

/// The place of a push in the history: a transaction's sequence number, and a position within or [`AFTER`] that transaction.
/// Pushes with the same one keep the order in which they were posted.
pub type PushOrder = (u64, u32);

/// The position of the requests between a transaction and the next one.
pub const AFTER: u32 = u32::MAX;

/// A push on its way to a core.
pub struct Addressed {
    /// The receiver. The control core has the index after the last shard.
    pub core: usize,
    /// `None` if it bypasses the queue.
    pub order: Option<PushOrder>,
    /// The push.
    pub push: Push,
}

/// The data cores that have got mail, and have to be woken.
pub type Receivers = SmallVec<usize, 8>;

/// The pushes that wait for their turn.
#[derive(Default)]
pub struct PushQueue {
    /// By sequence number. The lock also gives all inboxes the same order.
    waiting: Padded<Mutex<BTreeMap<u64, (Vec<Addressed>, Durability)>>>,
    /// One more than the first of those numbers, or zero; and the commit that its pushes need.
    first: Padded<(AtomicU64, AtomicU64)>,
    /// All shards have posted their pushes up to this transaction.
    finished: Padded<AtomicU64>,
}

impl PushQueue {
    /// Whether all pushes that have been posted are in the inboxes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.first.0.0.load(SeqCst) == 0
    }
}

impl<S, T: Sequenced> Links<S, T> {
    /// Whether all shards have run the transactions up to a sequenced one, and have posted their pushes.
    pub fn has_finished(&self, sequence: u64) -> bool {
        let finished = &self.pushes.finished.0;
        if sequence > finished.load(SeqCst) {
            if !self
                .shard_cores()
                .iter()
                .all(|it| it.has_finished(sequence))
            {
                return false;
            }
            finished.fetch_max(sequence, SeqCst);
        }
        true
    }

    /// Whether [`Links::post`] would release waiting pushes. A core that finishes or commits a transaction checks this before it sleeps.
    #[inline]
    pub fn has_due_pushes(&self) -> bool {
        let (first, commit) = &self.pushes.first.0;
        let first = first.load(SeqCst).checked_sub(1);
        first.is_some_and(|it| self.commits.includes(commit.load(SeqCst)) && self.has_finished(it))
    }

    /// Adds pushes, and sends all whose turn has come.
    pub fn post(&self, mut pushes: Vec<Addressed>, needs: &Durability) -> Receivers {
        let mut receivers = Receivers::new();
        self.mail_pushes(
            pushes.extract_if(.., |it| it.order.is_none()),
            needs,
            &mut receivers,
        );
        while !pushes.is_empty() || self.has_due_pushes() {
            let (mut waiting, mut previous) = (lock(&self.pushes.waiting.0), None);
            for push in pushes.drain(..) {
                let (sequence, _) = push.order.expect("the others were sent");
                let (list, all_needs) = waiting.entry(sequence).or_default();
                if previous.replace(sequence) != Some(sequence) {
                    all_needs.merge(needs);
                }
                list.push(push);
            }
            while let Some(first) = waiting.first_entry()
                && self.commits.includes(first.get().1.commit)
                && self.has_finished(*first.key())
            {
                let (mut list, needs) = first.remove();
                list.sort_by_key(|it| it.order);
                self.mail_pushes(list.into_iter(), &needs, &mut receivers);
            }
            let ((first, commit), next) = (&self.pushes.first.0, waiting.first_key_value());
            if next.is_some() || !self.pushes.is_empty() {
                commit.store(next.map_or(0, |(_, it)| it.1.commit), SeqCst);
                first.store(next.map_or(0, |(sequence, _)| sequence + 1), SeqCst);
            }
        }
        receivers
    }

    fn mail_pushes(
        &self,
        pushes: impl Iterator<Item = Addressed>,
        needs: &Durability,
        receivers: &mut Receivers,
    ) {
        let mut by_core = BTreeMap::<usize, Vec<Push>>::new();
        for Addressed { core, push, .. } in pushes {
            match push {
                Push::Bus(it) if core == self.shards() => {
                    self.tell_control(ControlMessage::BusPublish(it))
                }
                push => by_core.entry(core).or_default().push(push),
            }
        }
        for (core, pushes) in by_core {
            self.core(core)
                .mail(CoreMessage::Push(pushes, needs.clone()));
            receivers.push(core);
        }
    }
}
