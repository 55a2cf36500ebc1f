//! What the coordinator has measured and moved, and its decision when to plan. This is the damping that keeps noise from moving slots.
//!
//! A *round* is one measurement of all primaries. A *run* lasts from a confirmed imbalance until a whole plan has been executed.

use std::collections::BTreeMap;

use super::message::{Forecast, Loads, Move, Usage};
use super::planner::{Member, Model, Plan, headroom};
use super::units::Load;
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::slot::{SLOTS, Slot};

/// CPU time is smoothed over about this many rounds, and no run starts before.
pub const SMOOTHING_ROUNDS: u64 = 5;
/// An imbalance must last this many rounds.
const CONFIRMING_ROUNDS: u64 = 3;
/// A moved slot stays for this many rounds.
pub const COOLDOWN_ROUNDS: u64 = 30;
/// A usage that differs from its baseline by this fraction is an imbalance.
const BAND: f64 = 0.2;
/// The same for one core, whose few hot slots vary more.
const CORE_BAND: f64 = 0.4;
/// A job has at most this many slots and, unless one slot is larger, bytes.
const JOB_SLOTS_MAX: usize = 1024;
const JOB_BYTES_MAX: f64 = (256 << 20) as f64;
const FAIR: Usage = Usage {
    memory: 100,
    cpu: 100,
    core: 100,
};

/// What is remembered of one primary.
struct Trend {
    /// The usage at which the last run left it.
    baseline: Usage,
    /// Consecutive rounds with an imbalance.
    streak: u64,
    busiest_core_percent: f64,
    /// The slots of its last report.
    slots: SlotSet,
    hot_keys: Vec<(Slot, Vec<u8>)>,
}

/// What follows from the measurements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// There are too few rounds.
    #[default]
    Measuring,
    /// This node has an imbalance that has not lasted long enough.
    Confirming(NodeId),
    Balanced,
    /// An imbalance remains that the last run could not remove.
    Tolerated,
    /// Slots have to move, and no target has the memory.
    OutOfMemory,
    /// A node should give slots away, and a search index needs all that it has, such as this one.
    Indexed(Slot),
    /// The plan is to be executed.
    Move,
}

/// The result of one round.
#[derive(Debug, Default)]
pub struct Review {
    pub verdict: Verdict,
    pub plan: Plan,
    pub hot_slot: Option<Slot>,
    pub large_slot: Option<Slot>,
    /// The plan belongs to a run, and is not only a drain.
    is_run: bool,
}

pub struct History {
    /// By slot.
    loads: Vec<Load>,
    /// By slot: the round in which its cooldown ends.
    movable_from: Vec<u64>,
    trends: BTreeMap<NodeId, Trend>,
    /// The members with their weights and limits. A change makes the baselines obsolete.
    setup: Vec<(NodeId, u16, u64)>,
    lacked_memory: bool,
    /// Complete rounds.
    pub rounds: u64,
    /// Set during a run: whether it counts CPU. That must not end when the first moves relieve the busiest core.
    pub run: Option<bool>,
}

impl History {
    pub fn new(run: Option<bool>) -> Self {
        History {
            loads: vec![
                Load {
                    slots: 1,
                    ..Load::default()
                };
                SLOTS
            ],
            movable_from: vec![0; SLOTS],
            trends: BTreeMap::new(),
            setup: Vec::new(),
            lacked_memory: false,
            rounds: 0,
            run,
        }
    }

    /// Adds a primary's report of the current round.
    pub fn record(&mut self, node: NodeId, report: Loads) {
        let trend = self.trends.entry(node).or_insert_with(|| Trend {
            baseline: FAIR,
            streak: 0,
            busiest_core_percent: 0.0,
            slots: SlotSet::default(),
            hot_keys: Vec::new(),
        });
        let weight = 1.0 / SMOOTHING_ROUNDS.min(self.rounds + 1) as f64;
        let smooth = |mean: &mut f64, value: f64| *mean += weight * (value - *mean);
        for measured in &report.slots {
            let load = &mut self.loads[usize::from(measured.slot)];
            load.bytes = measured.bytes as f64;
            if std::mem::replace(&mut load.is_indexed, measured.is_indexed) && !measured.is_indexed
            {
                self.setup.clear(); // the baselines assumed that this slot cannot move
            }
            // A slot that has just arrived was measured for only a part of the round.
            if self.rounds == 0 || trend.slots.contains(measured.slot) {
                smooth(&mut load.cpu, measured.cpu_ns as f64);
            }
        }
        smooth(
            &mut trend.busiest_core_percent,
            report.busiest_core_percent.into(),
        );
        trend.slots = report.slots.iter().map(|it| it.slot).collect();
        trend.hot_keys = report.hot_keys;
    }

    /// The key with most of a slot's load.
    pub fn hot_key(&self, slot: Slot) -> Option<&[u8]> {
        let mut keys = self.trends.values().flat_map(|it| &it.hot_keys);
        keys.find(|it| it.0 == slot).map(|it| &it.1[..])
    }

    /// Notes the current members, and returns whether they, their weights or their limits have changed.
    pub fn update_members(&mut self, members: &[Member<'_>]) -> bool {
        let setup = members.iter().map(|it| (it.id, it.weight, it.limit_bytes));
        if setup.clone().eq(self.setup.iter().copied()) {
            return false;
        }
        self.setup = setup.collect();
        self.trends
            .retain(|id, _| members.iter().any(|it| it.id == *id));
        self.trends.values_mut().for_each(|it| it.baseline = FAIR);
        self.lacked_memory = false;
        true
    }

    /// Judges a complete round. CPU counts while some core is `cpu_threshold` percent busy. Unless it `may_balance`, it only drains.
    pub fn review(
        &mut self,
        members: &[Member<'_>],
        cpu_threshold: u8,
        may_balance: bool,
    ) -> Review {
        let is_busy = |it: &Trend| it.busiest_core_percent >= f64::from(cpu_threshold);
        let counts_cpu = self.run == Some(true) || self.trends.values().any(is_busy);
        let everything = SlotSet::range(0, SLOTS as Slot - 1);
        let frozen = Model::new(members, &self.loads, &everything, counts_cpu);
        let forecasts = frozen.forecasts();
        let worst = self.count_streaks(members, &forecasts, counts_cpu);
        let is_warm = self.rounds >= SMOOTHING_ROUNDS;
        let is_confirmed = worst.is_some_and(|(streak, _)| streak >= CONFIRMING_ROUNDS);
        let is_run = may_balance && is_warm && (is_confirmed || self.run.is_some());
        let (hot_slot, large_slot) = (frozen.hot_slot(1.0 + BAND), frozen.large_slot(1.0 + BAND));
        let is_draining = members.iter().any(|it| it.weight == 0);
        let plan = match is_run {
            true => Model::new(members, &self.loads, &self.cooling_down(), counts_cpu).plan(),
            false => frozen.plan(),
        };
        let mut review = Review {
            verdict: Verdict::Move,
            plan,
            hot_slot,
            large_slot,
            is_run,
        };
        if is_run {
            self.run = Some(counts_cpu);
        }
        if !review.plan.moves.is_empty() {
            return review;
        }
        self.finish(&review);
        let is_uneven = members
            .iter()
            .zip(&forecasts)
            .any(|(member, it)| deviates(member, it.before, FAIR, counts_cpu));
        let mut sources = members
            .iter()
            .zip(&forecasts)
            .filter(|(member, it)| member.weight == 0 || is_uneven && it.before.memory > 100);
        if let Some(slot) = sources.find_map(|(member, _)| self.first_if_all_indexed(member.slots))
        {
            return Review {
                verdict: Verdict::Indexed(slot),
                ..review
            };
        }
        review.verdict = match worst {
            _ if is_draining || is_uneven && self.lacked_memory => Verdict::OutOfMemory,
            _ if !is_warm => Verdict::Measuring,
            Some((_, node)) if !is_run => Verdict::Confirming(node),
            _ if is_uneven => Verdict::Tolerated,
            _ => Verdict::Balanced,
        };
        review
    }

    /// Returns the longest streak and its node, if there is an imbalance.
    fn count_streaks(
        &mut self,
        members: &[Member<'_>],
        forecasts: &[Forecast],
        counts_cpu: bool,
    ) -> Option<(u64, NodeId)> {
        let mut worst = None;
        for (member, Forecast { before: usage, .. }) in members.iter().zip(forecasts) {
            let Some(Trend {
                baseline, streak, ..
            }) = self.trends.get_mut(&member.id)
            else {
                continue;
            };
            relax(&mut baseline.memory, usage.memory);
            relax(&mut baseline.cpu, usage.cpu);
            relax(&mut baseline.core, usage.core);
            if deviates(member, *usage, *baseline, counts_cpu) {
                *streak += 1;
                worst = worst.max(Some((*streak, member.id)));
            } else {
                *streak = 0;
            }
        }
        worst
    }

    fn first_if_all_indexed(&self, slots: &SlotSet) -> Option<Slot> {
        let are_indexed = slots
            .iter()
            .all(|slot| self.loads[usize::from(slot)].is_indexed);
        slots.iter().next().filter(|_| are_indexed)
    }

    fn cooling_down(&self) -> SlotSet {
        (0..SLOTS as Slot)
            .filter(|slot| self.movable_from[usize::from(*slot)] > self.rounds)
            .collect()
    }

    /// The first job of a move.
    pub fn first_job(&self, planned: &Move) -> Move {
        let (mut slots, mut bytes) = (SlotSet::default(), 0.0);
        for slot in planned.slots.iter().take(JOB_SLOTS_MAX) {
            let more = self.loads[usize::from(slot)].bytes;
            if bytes > 0.0 && bytes + more > JOB_BYTES_MAX {
                break;
            }
            slots.insert(slot);
            bytes += more;
        }
        Move {
            slots,
            bytes: bytes as u64,
            ..*planned
        }
    }

    /// Called for slots that have moved, or were too large to.
    pub fn begin_cooldown(&mut self, slots: &SlotSet) {
        for slot in slots.iter() {
            self.movable_from[usize::from(slot)] = self.rounds + COOLDOWN_ROUNDS;
        }
    }

    /// A plan has been executed. What it could not correct must get worse before it starts another run.
    pub fn finish(&mut self, review: &Review) {
        if !review.is_run || review.plan.is_partial {
            return;
        }
        // A plan does not count on the memory that its own moves free, but the next one can.
        if review.plan.lacks_memory && !review.plan.moves.is_empty() {
            return;
        }
        let counted_cpu = self.run.take() == Some(true);
        self.lacked_memory = review.plan.lacks_memory;
        for forecast in &review.plan.nodes {
            if let Some(trend) = self.trends.get_mut(&forecast.node) {
                let rest = if counted_cpu {
                    forecast.after
                } else {
                    trend.baseline
                };
                (trend.baseline, trend.streak) = (
                    Usage {
                        memory: forecast.after.memory,
                        ..rest
                    },
                    0,
                );
            }
        }
    }
}

/// Lets a baseline follow its usage back toward the fair share, but ignores noise.
fn relax(baseline: &mut u16, usage: u16) {
    if f64::from(baseline.abs_diff(usage)) > BAND * f64::from(*baseline) {
        *baseline = usage.clamp(100.min(*baseline), 100.max(*baseline));
    }
    if f64::from(baseline.abs_diff(100)) <= 100.0 * BAND / 2.0 {
        *baseline = 100;
    }
}

fn deviates(member: &Member<'_>, usage: Usage, baseline: Usage, counts_cpu: bool) -> bool {
    let exceeds = |usage: u16, baseline: u16, band: f64| {
        f64::from(usage) > (1.0 + band) * f64::from(baseline.max(100))
    };
    let is_short = headroom(member.used_bytes, member.limit_bytes) < 0.0;
    member.weight > 0
        && (exceeds(
            usage.memory,
            baseline.memory,
            if is_short { BAND / 2.0 } else { BAND },
        ) || f64::from(usage.memory) < (1.0 - BAND) * f64::from(baseline.memory.min(100))
            || counts_cpu
                && (exceeds(usage.cpu, baseline.cpu, BAND)
                    || exceeds(usage.core, baseline.core, CORE_BAND)))
}
