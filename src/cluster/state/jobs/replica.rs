//! A replica of a node that migrates slots. It receives the keys and their deletion as ordinary writes, and only tracks the jobs:
//! to hide their keys, and to finish the cleanup if it is promoted.

use super::common::SECOND_MS;
use crate::migration::{Direction, JobId, Message, Outcome, Task};
use crate::state::context::Request;
use crate::state::{Context, Jobs};
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::slot::Slot;

/// Most jobs that are tracked. A primary runs far fewer.
const TRACKED_MAX: usize = 1024;
/// How long the primary must outlive a completed import before its claim counts as known to the cluster.
const CLAIM_MS: i64 = 5 * SECOND_MS;

/// A job of this node's primary.
pub(super) struct Tracked {
    pub task: Task,
    /// When the primary reported that it has taken the slots.
    completed_ms: Option<i64>,
}

impl Jobs {
    /// A CLUSTER SYNCSLOTS in the replication stream or in a full sync.
    pub fn primary_notice(&mut self, cx: &mut Context<'_>, message: Message) {
        if !cx.me().is_replica() {
            return;
        }
        match message {
            Message::Establish(source, id, slots) => self.track(
                cx,
                Task {
                    id,
                    source,
                    target: NodeId::NONE,
                    direction: Direction::Import,
                    outcome: None,
                    slots,
                },
            ),
            Message::Finish(id, outcome) => self.finish_tracked(cx, id, outcome),
            Message::Task(task) => match task.outcome {
                None => self.track(cx, *task),
                Some(outcome) => {
                    // A job that was restored from nodes.conf is known only by its slots.
                    let mut tracked = self.tracked.iter_mut();
                    if let Some(job) = tracked
                        .find(|job| job.task.source == NodeId::NONE && job.task.slots == task.slots)
                    {
                        job.task = Task {
                            outcome: None,
                            ..(*task).clone()
                        };
                    }
                    self.finish_tracked(cx, task.id, outcome);
                }
            },
            _ => {}
        }
    }

    /// The slots in which keys may be copies, for nodes.conf.
    pub(in crate::state) fn migrated_slots(&self) -> SlotSet {
        let tracked = self.tracked.iter().flat_map(|job| job.task.slots.iter());
        self.copies
            .iter()
            .chain(self.leftovers.iter())
            .chain(tracked)
            .collect()
    }

    /// Restores them at startup.
    pub(in crate::state) fn restore_migrated_slots(
        &mut self,
        cx: &mut Context<'_>,
        slots: SlotSet,
    ) {
        if !cx.me().is_replica() {
            self.copies = slots;
        } else if !slots.is_empty() {
            self.leftovers_ms = cx.now_ms;
            let id = JobId::random(cx.random);
            self.track(
                cx,
                Task {
                    id,
                    source: NodeId::NONE,
                    target: NodeId::NONE,
                    direction: Direction::Import,
                    outcome: None,
                    slots,
                },
            );
        }
    }

    /// Slots have left the group. If this replica is promoted before the deletion of their keys has reached it, it deletes them itself.
    /// Beside Redis or Valkey it might not learn that a slot is imported again, so there it leaves the keys to the operator.
    pub(super) fn track_leftovers(&mut self, cx: &mut Context<'_>, slots: &SlotSet) {
        if !slots.is_empty()
            && !cx.is_lossless()
            && cx
                .nodes
                .iter()
                .all(|(_, node)| node.supports_lossless != Some(false))
        {
            self.leftovers = self.leftovers.iter().chain(slots.iter()).collect();
            self.leftovers_ms = cx.now_ms;
            cx.todo.map = true;
        }
    }

    fn tracked_changed(&mut self, cx: &mut Context<'_>) {
        cx.todo.map = true;
        cx.save_durably();
    }

    /// A full sync replaces the data that the tracked jobs refer to.
    pub fn forget_tracked(&mut self, cx: &mut Context<'_>) {
        if !std::mem::take(&mut self.leftovers).is_empty()
            | !std::mem::take(&mut self.tracked).is_empty()
        {
            self.tracked_changed(cx);
        }
    }

    /// A slot is imported key by key: its keys are no copies from now on, and neither a restart nor a promotion may delete them.
    pub(in crate::state) fn forget_copies_in(&mut self, cx: &mut Context<'_>, slot: Slot) {
        let mut was_copy = self.copies.remove(slot) | self.leftovers.remove(slot);
        for job in &mut self.tracked {
            was_copy |= job.task.slots.remove(slot);
        }
        self.tracked.retain(|job| !job.task.slots.is_empty());
        if was_copy {
            cx.save_durably();
        }
    }

    fn track(&mut self, cx: &mut Context<'_>, task: Task) {
        let tracked = &mut self.tracked;
        if tracked.len() < TRACKED_MAX && !tracked.iter().any(|job| job.task.id == task.id) {
            // A slot is in one job at a time.
            tracked.retain(|job| !task.slots.iter().any(|slot| job.task.slots.contains(slot)));
            tracked.push(Tracked {
                task,
                completed_ms: None,
            });
            self.tracked_changed(cx);
        }
    }

    fn finish_tracked(&mut self, cx: &mut Context<'_>, id: JobId, outcome: Outcome) {
        let tracked = &mut self.tracked;
        let Some(at) = tracked.iter().position(|job| job.task.id == id) else {
            return;
        };
        if (tracked[at].task.direction, outcome) == (Direction::Import, Outcome::Completed) {
            tracked[at].completed_ms = Some(cx.now_ms);
        } else {
            let slots = tracked.remove(at).task.slots;
            self.track_leftovers(cx, &slots); // a crash can undo the deletions
            self.tracked_changed(cx);
        }
    }

    pub(super) fn expire_tracked(&mut self, cx: &mut Context<'_>) {
        let (seen_ms, before) = (cx.observed.primary_seen_ms, self.tracked.len());
        self.tracked.retain(|job| {
            let times = job.completed_ms.zip(seen_ms);
            times.is_none_or(|(completed_ms, seen_ms)| seen_ms - completed_ms < CLAIM_MS)
        });
        let has_caught_up =
            seen_ms.is_some_and(|ms| ms - self.leftovers_ms >= CLAIM_MS) && cx.observed.is_linked;
        // A Slotwise primary has announced its running jobs again by now, which replaces those from nodes.conf.
        if has_caught_up && cx.nodes[cx.primary_of(cx.myself)].supports_lossless == Some(true) {
            self.tracked.retain(|job| job.task.source != NodeId::NONE);
        }
        if has_caught_up && !std::mem::take(&mut self.leftovers).is_empty()
            || self.tracked.len() != before
        {
            self.tracked_changed(cx);
        }
    }

    /// Passes the responsibility for copies on after a role change.
    pub(super) fn follow_role(&mut self, cx: &mut Context<'_>) {
        if cx.awaits_confirmation {
            return;
        }
        if !cx.me().is_replica() {
            for job in std::mem::take(&mut self.tracked) {
                self.inherit(cx, job);
            }
            let leftovers = std::mem::take(&mut self.leftovers);
            if !leftovers.is_empty() {
                let claimed: SlotSet = leftovers
                    .iter()
                    .filter(|slot| !cx.is_free(*slot) && !cx.importing.contains_key(slot))
                    .collect();
                self.copies = self.copies.iter().chain(claimed.iter()).collect();
                self.trim_unowned(cx, &claimed, None);
            }
            return;
        }
        // The new primary deletes the keys of unfinished trims. It may also import the slots key by key, so no mark may stay for long.
        for trim in std::mem::take(&mut self.trims) {
            trim.notice
                .into_iter()
                .for_each(|task| self.track(cx, task));
        }
        if !self.copies.is_empty() {
            let copies = std::mem::take(&mut self.copies);
            self.track_leftovers(cx, &copies);
            cx.save_durably();
        }
    }

    /// Finishes a job of the primary that this node has replaced.
    fn inherit(
        &mut self,
        cx: &mut Context<'_>,
        Tracked {
            mut task,
            completed_ms,
        }: Tracked,
    ) {
        let is_import = task.direction == Direction::Import;
        // If the source no longer claims a slot, it has accepted the old primary's claim and deleted its keys. Those here are then
        // the only ones: this node takes them if it has all, and otherwise leaves them to the operator.
        let (mut is_owned, mut copies) = (true, SlotSet::default());
        for slot in task.slots.iter() {
            let is_abandoned = is_import && cx.owner(slot) != Some(cx.myself) && cx.is_free(slot);
            if is_abandoned && completed_ms.is_some() && !cx.is_lossless() {
                cx.request(Request::AdoptSlot(slot));
                continue;
            }
            if !is_abandoned {
                self.copies.insert(slot);
                copies.insert(slot);
            }
            is_owned &= cx.owner(slot) == Some(cx.myself);
        }
        task.outcome = Some(match is_import == is_owned {
            true => Outcome::Completed,
            false => Outcome::Failed,
        });
        task.target = if is_import { cx.my_id() } else { task.target };
        cx.save_durably();
        (cx.todo.health, cx.todo.map) = (true, true);
        self.trim_unowned(cx, &copies, Some(task));
    }
}
