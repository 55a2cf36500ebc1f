//! Chooses moves, as a pure function of the primaries and the loads of their slots.
//!
//! Every move lowers one score, the sum of load² / fair share over all memories and cores. So under a constant load no placement
//! recurs, and CPU and memory cannot undo each other's moves.

use std::collections::BTreeMap;

use super::message::{Forecast, Move, Usage};
use super::units::{Granularity, Load, Unit};
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::base::sort::ColdSort;

/// Halfway through a move, the target's usage must be lower than the source's by this fraction.
const MARGIN: f64 = 0.03;
/// No move fills a node beyond this part of its memory limit. A fuller node is short of memory.
const FILL_MAX: f64 = 0.8;
/// A node's fair share of memory fills at most this part, while others have room.
const FILL_FAIR: f64 = 0.7;
/// The targets of a move are this many nodes with the least memory usage, and as many with the least CPU usage.
const TARGETS: usize = 8;
/// The most units in one plan, which bounds the planning time.
const UNITS_MAX: usize = 256;

/// A primary that takes part.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    pub id: NodeId,
    pub slots: &'a SlotSet,
    pub weight: u16,
    pub cores: usize,
    pub used_bytes: u64,
    pub limit_bytes: u64,
}

/// The bytes that a node may still receive; negative if it is short of memory.
pub fn headroom(used_bytes: u64, limit_bytes: u64) -> f64 {
    FILL_MAX * limit_bytes as f64 - used_bytes as f64
}

#[derive(Debug, Default)]
pub struct Plan {
    /// Valid in any order.
    pub moves: Vec<Move>,
    pub nodes: Vec<Forecast>,
    /// A move that would have helped did not fit into its target's memory.
    pub lacks_memory: bool,
    /// The plan has reached its size limit.
    pub is_partial: bool,
}

/// One resource of one node, in parts of the cluster's total.
#[derive(Clone, Copy, Debug, Default)]
struct Resource {
    load: f64,
    share: f64,
}

impl Resource {
    fn usage(self) -> f64 {
        if self.share > 0.0 {
            self.load / self.share
        } else {
            0.0
        }
    }

    /// How the score changes when the load changes by `amount`.
    fn score_change(self, amount: f64) -> f64 {
        amount * (2.0 * self.load + amount) / self.share
    }
}

struct Primary {
    id: NodeId,
    weight: u16,
    /// The units that it had at the start and still has. No unit moves twice in one plan.
    units: Vec<Unit>,
    memory: Resource,
    cpu: Resource,
    /// The part of the CPU load that is spread over all cores, and the load of hot slots by core.
    spread_cpu: f64,
    hot_cpu: Vec<f64>,
    headroom: f64,
}

impl Primary {
    fn core(&self, slot: usize) -> Resource {
        let cores = self.hot_cpu.len();
        Resource {
            load: self.spread_cpu / cores as f64 + self.hot_cpu[slot % cores],
            share: self.cpu.share / cores as f64,
        }
    }

    fn usage(&self) -> Usage {
        let percent = |resource: Resource| (resource.usage() * 100.0).round() as u16;
        let cores = (0..self.hot_cpu.len()).map(|core| percent(self.core(core)));
        Usage {
            memory: percent(self.memory),
            cpu: percent(self.cpu),
            core: cores.max().unwrap_or_default(),
        }
    }
}

/// A placement of units, with the resulting loads.
pub struct Model {
    nodes: Vec<Primary>,
    total_cpu: f64,
    total_memory: f64,
    counts_cpu: bool,
    lacks_memory: bool,
}

impl Model {
    /// `loads` is indexed by slot. Unless the model `counts_cpu`, it only balances memory.
    pub fn new(members: &[Member<'_>], loads: &[Load], pinned: &SlotSet, counts_cpu: bool) -> Self {
        let mut total = Load::default();
        for slot in members.iter().flat_map(|it| it.slots.iter()) {
            total += loads[usize::from(slot)];
        }
        let mut model = Model {
            nodes: Vec::new(),
            total_cpu: total.cpu.max(1.0),
            total_memory: total.memory().max(1.0),
            counts_cpu,
            lacks_memory: false,
        };
        if !counts_cpu {
            total.cpu = f64::INFINITY; // no block is divided for its CPU load
        }
        let granularity = Granularity::new(
            total,
            members.len(),
            members.iter().map(|it| it.cores).sum(),
        );
        let weights: f64 = members.iter().map(|it| f64::from(it.weight)).sum();
        for (at, member) in members.iter().enumerate() {
            let empty = Resource {
                load: 0.0,
                share: f64::from(member.weight) / weights.max(1.0),
            };
            model.nodes.push(Primary {
                id: member.id,
                weight: member.weight,
                units: Vec::new(),
                memory: empty,
                cpu: empty,
                spread_cpu: 0.0,
                hot_cpu: vec![0.0; member.cores.max(1)],
                headroom: headroom(member.used_bytes, member.limit_bytes),
            });
            let units = granularity.divide(member.slots, loads, pinned);
            units.iter().for_each(|unit| model.add(at, unit, 1.0));
            model.nodes[at].units = units;
        }
        model.limit_memory_shares(members);
        model
    }

    /// Caps each fair share of memory at what fits into the node, and gives the rest to the others by weight. If the data does not
    /// fit at all, the shares follow the capacities. CPU shares follow, or they would pull the data back.
    fn limit_memory_shares(&mut self, members: &[Member<'_>]) {
        let nodes = self
            .nodes
            .iter_mut()
            .zip(members)
            .filter(|(node, _)| node.weight > 0);
        let mut nodes: Vec<_> = nodes
            .map(|(node, member)| {
                let limit = member.limit_bytes.max(1) as f64 / self.total_memory;
                let used = member.used_bytes as f64 / self.total_memory;
                // Buffers can fill a node for a moment, which must not take all its slots away.
                let capacity = (node.memory.load + FILL_FAIR * limit - used).max(limit / 4.0);
                (&mut node.memory.share, capacity)
            })
            .collect();
        nodes.cold_sort_by(|a, b| (a.1 / *a.0).total_cmp(&(b.1 / *b.0)));
        let (mut assigned, mut weights) = (0.0, 1.0);
        for (share, capacity) in &mut nodes {
            let weight = **share;
            **share = capacity.min((1.0 - assigned) * weight / weights);
            assigned += **share;
            weights -= weight;
        }
        nodes.into_iter().for_each(|(share, _)| *share /= assigned);
        self.nodes
            .iter_mut()
            .for_each(|it| it.cpu.share = it.memory.share);
    }

    /// Adds a unit's load to a node, or removes it if `sign` is negative.
    fn add(&mut self, at: usize, unit: &Unit, sign: f64) {
        let (node, cpu) = (&mut self.nodes[at], sign * unit.load.cpu / self.total_cpu);
        node.memory.load += sign * unit.load.memory() / self.total_memory;
        node.cpu.load += cpu;
        let core = usize::from(unit.first) % node.hot_cpu.len();
        match unit.is_hot {
            true => node.hot_cpu[core] += cpu,
            false => node.spread_cpu += cpu,
        }
    }

    /// How `add` would change the score.
    fn score_change(&self, at: usize, unit: &Unit, sign: f64) -> f64 {
        let node = &self.nodes[at];
        let memory = node
            .memory
            .score_change(sign * unit.load.memory() / self.total_memory);
        if !self.counts_cpu {
            return memory;
        }
        let cpu = if unit.is_hot {
            node.core(unit.first.into())
        } else {
            node.cpu
        };
        memory + cpu.score_change(sign * unit.load.cpu / self.total_cpu)
    }

    /// The usage of each member if nothing moves.
    pub fn forecasts(&self) -> Vec<Forecast> {
        let forecast = |node: &Primary| {
            let usage = node.usage();
            Forecast {
                node: node.id,
                weight: node.weight,
                before: usage,
                after: usage,
            }
        };
        self.nodes.iter().map(forecast).collect()
    }

    /// The hottest slot, if it alone would bring any core to this usage.
    pub fn hot_slot(&self, usage: f64) -> Option<Slot> {
        let size = |unit: &Unit| unit.load.cpu / self.total_cpu / usage;
        self.oversized_slot(size, |node| node.core(0).share)
            .filter(|_| self.counts_cpu)
    }

    /// The largest slot, if it alone would bring any node's memory to this usage.
    pub fn large_slot(&self, usage: f64) -> Option<Slot> {
        let size = |unit: &Unit| unit.load.memory() / self.total_memory / usage;
        self.oversized_slot(size, |node| node.memory.share)
    }

    fn oversized_slot(
        &self,
        size: impl Fn(&Unit) -> f64,
        share: impl Fn(&Primary) -> f64,
    ) -> Option<Slot> {
        let units = self.nodes.iter().flat_map(|node| &node.units);
        let largest = units
            .filter(|it| it.load.slots == 1)
            .max_by(|a, b| size(a).total_cmp(&size(b)))?;
        self.nodes
            .iter()
            .all(|node| size(largest) > share(node))
            .then_some(largest.first)
    }

    /// Moves units until no move lowers the score by the margin.
    pub fn plan(mut self) -> Plan {
        let mut nodes = self.forecasts();
        let mut moves: BTreeMap<(usize, usize), Move> = BTreeMap::new();
        let (mut count, mut exhausted) = (0, vec![false; self.nodes.len()]);
        while count < UNITS_MAX
            && let Some((source, index, target)) = self.next_move(&mut exhausted).or_else(|| {
                // Later moves may have made room for the units of these nodes.
                exhausted.fill(false);
                self.lacks_memory = false;
                self.next_move(&mut exhausted)
            })
        {
            let unit = self.nodes[source].units.remove(index);
            self.add(source, &unit, -1.0);
            self.add(target, &unit, 1.0);
            self.nodes[target].headroom -= unit.load.bytes;
            let planned = moves.entry((source, target)).or_insert_with(|| Move {
                source: self.nodes[source].id,
                target: self.nodes[target].id,
                slots: SlotSet::default(),
                bytes: 0,
            });
            unit.slots().for_each(|slot| _ = planned.slots.insert(slot));
            planned.bytes = planned.bytes.saturating_add(unit.load.bytes as u64);
            count += 1;
        }
        for (forecast, node) in nodes.iter_mut().zip(&self.nodes) {
            forecast.after = node.usage();
        }
        Plan {
            moves: moves.into_values().collect(),
            nodes,
            lacks_memory: self.lacks_memory,
            is_partial: count == UNITS_MAX,
        }
    }

    /// The best move of the fullest node that has one, as source, index of the unit, and target.
    fn next_move(&mut self, exhausted: &mut [bool]) -> Option<(usize, usize, usize)> {
        let targets = self.targets();
        let pressure = |node: &Primary| match node.weight {
            0 => f64::INFINITY,
            _ if self.counts_cpu => node.memory.usage().max(node.cpu.usage()),
            _ => node.memory.usage(),
        };
        let mut sources: Vec<_> = self.nodes.iter().map(pressure).enumerate().collect();
        sources.retain(|(at, _)| !exhausted[*at]);
        sources.cold_sort_by(|a, b| b.1.total_cmp(&a.1));
        sources.into_iter().find_map(|(source, _)| {
            let best = self.best_move_from(source, &targets);
            exhausted[source] = best.is_none();
            best.map(|(index, target)| (source, index, target))
        })
    }

    fn targets(&self) -> Vec<usize> {
        let keys: [(fn(&Primary) -> f64, usize); 3] = [
            (|node| node.memory.usage(), TARGETS),
            (|node| node.cpu.usage(), TARGETS),
            (|node| -node.headroom, 1),
        ];
        let mut all: Vec<usize> = (0..self.nodes.len())
            .filter(|at| self.nodes[*at].weight > 0)
            .collect();
        let mut chosen = 0;
        for (key, count) in keys {
            if chosen + count < all.len() {
                all[chosen..].select_nth_unstable_by(count, |a, b| {
                    key(&self.nodes[*a]).total_cmp(&key(&self.nodes[*b]))
                });
            }
            chosen += count;
        }
        all.truncate(chosen);
        all
    }

    fn best_move_from(&mut self, source: usize, targets: &[usize]) -> Option<(usize, usize)> {
        let node = &self.nodes[source];
        let is_draining = node.weight == 0;
        // A primary that loses its last slot becomes a replica.
        if !is_draining && node.units.len() < 2 {
            return None;
        }
        let (mut best, mut best_gain) = (None, if is_draining { f64::NEG_INFINITY } else { 0.0 });
        for (index, unit) in node.units.iter().enumerate() {
            let relief = match is_draining {
                _ if unit.load.is_indexed => continue,
                // Large units go first, while the targets have the most room.
                true => 1000.0 * unit.load.memory() / self.total_memory,
                false if unit.is_pinned => continue,
                false => -self.score_change(source, unit, -1.0) * (1.0 - MARGIN),
            };
            for &target in targets.iter().filter(|it| **it != source) {
                let gain = relief - self.score_change(target, unit, 1.0);
                if gain <= best_gain {
                    continue;
                }
                match unit.load.bytes <= self.nodes[target].headroom {
                    true => (best, best_gain) = (Some((index, target)), gain),
                    false => self.lacks_memory = true,
                }
            }
        }
        best
    }
}
