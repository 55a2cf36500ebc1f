//! The planner and its damping, over hours of noisy load. Moves are instant here; `simulation/rebalance.rs` adds nodes and faults.

use super::history::{History, Review, Verdict};
use super::message::{Loads, Message, SlotLoad};
use super::planner::Member;
use crate::lossless::record::encode;
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::slot::{SLOTS, Slot};

const MB: u64 = 1 << 20;
const ROUNDS: usize = 60;

struct Node {
    id: NodeId,
    slots: SlotSet,
    weight: u16,
    limit_bytes: u64,
}

struct Scenario {
    nodes: Vec<Node>,
    cpu: fn(Slot) -> u64,
    bytes: fn(Slot) -> u64,
    busiest_core_percent: u8,
    history: History,
    random: Random,
}

impl Scenario {
    /// `filled` nodes with equal ranges and even loads, followed by `empty` ones.
    fn new(filled: usize, empty: usize) -> Self {
        let mut random = Random::new((filled + empty) as u64);
        let node = |at: usize| Node {
            id: NodeId::random(&mut random),
            slots: (0..SLOTS as Slot)
                .filter(|slot| usize::from(*slot) * filled / SLOTS == at)
                .collect(),
            weight: 1,
            limit_bytes: 1 << 40,
        };
        Scenario {
            nodes: (0..filled + empty).map(node).collect(),
            cpu: |_| 1000,
            bytes: |_| MB,
            busiest_core_percent: 80,
            history: History::new(None),
            random,
        }
    }

    fn sum(&self, at: usize, load: fn(Slot) -> u64) -> u64 {
        self.nodes[at].slots.iter().map(load).sum()
    }

    /// A node's part of a load, relative to the mean.
    fn share(&self, at: usize, load: fn(Slot) -> u64) -> f64 {
        let total: u64 = (0..SLOTS as Slot).map(load).sum();
        (self.sum(at, load) * self.nodes.len() as u64) as f64 / total as f64
    }

    /// Each node's load is off by up to 17 %, and each slot's by up to 50 %.
    fn measure(&mut self) {
        for node in &self.nodes {
            let drift = 83 + self.random.below(35);
            let measured = |slot| SlotLoad {
                slot,
                is_indexed: false,
                cpu_ns: (self.cpu)(slot) * drift * (50 + self.random.below(101)),
                bytes: (self.bytes)(slot),
            };
            let slots = node.slots.iter().map(measured).collect();
            self.history.record(
                node.id,
                Loads {
                    slots,
                    hot_keys: Vec::new(),
                    busiest_core_percent: self.busiest_core_percent,
                },
            );
        }
        self.history.rounds += 1;
    }

    fn round(&mut self) -> Review {
        self.measure();
        let members = self.nodes.iter().enumerate().map(|(at, node)| Member {
            id: node.id,
            slots: &node.slots,
            weight: node.weight,
            cores: 4,
            used_bytes: self.sum(at, self.bytes),
            limit_bytes: node.limit_bytes,
        });
        let members: Vec<_> = members
            .filter(|it| it.weight > 0 || !it.slots.is_empty())
            .collect();
        self.history.update_members(&members);
        let review = self.history.review(&members, 50, true);
        for planned in &review.plan.moves {
            let position = |id| self.nodes.iter().position(|it| it.id == id).unwrap();
            let [source, target] = [planned.source, planned.target].map(position);
            for slot in planned.slots.iter() {
                assert!(
                    self.nodes[source].slots.remove(slot) && self.nodes[target].slots.insert(slot)
                );
            }
            assert!(self.sum(target, self.bytes) <= self.nodes[target].limit_bytes / 10 * 8);
            let job = self.history.first_job(planned);
            assert!(job.bytes <= 256 * MB || job.slots.len() == 1);
            self.history.begin_cooldown(&planned.slots);
        }
        if review.verdict == Verdict::Move {
            self.history.finish(&review);
        }
        review
    }

    /// Runs beyond the end of the cooldown, and checks that no slot moves twice. Returns the number of moved slots.
    fn settle(&mut self) -> usize {
        let mut moved = SlotSet::default();
        for round in 0..ROUNDS {
            for planned in self.round().plan.moves {
                assert!(round < ROUNDS / 3, "slots still move in round {round}");
                assert!(
                    planned.slots.iter().all(|slot| moved.insert(slot)),
                    "a slot moves twice"
                );
            }
        }
        moved.len()
    }
}

#[test]
fn a_hundred_balanced_nodes_make_no_move_in_four_noisy_hours() {
    let mut scenario = Scenario::new(100, 0);
    assert!((0..240).all(|_| scenario.round().plan.moves.is_empty()));
}

#[test]
fn new_nodes_reach_their_share() {
    for (filled, empty) in [(3, 1), (3, 9), (30, 1), (90, 10)] {
        let mut scenario = Scenario::new(filled, empty);
        let moved = scenario.settle();
        assert!(
            moved <= SLOTS * empty / (filled + empty) * 5 / 4,
            "{moved} of {filled}"
        );
        for at in filled..filled + empty {
            let share = scenario.share(at, |_| 1);
            assert!(share >= 0.9, "{share} of {filled}");
        }
    }
}

#[test]
fn an_empty_cluster_is_divided_by_weight() {
    let mut scenario = Scenario::new(3, 0);
    (scenario.cpu, scenario.bytes, scenario.nodes[0].weight) = (|_| 0, |_| 0, 2);
    scenario.settle();
    assert!((7800..=8192).contains(&scenario.nodes[0].slots.len()));
}

#[test]
fn a_drain_starts_in_the_first_round() {
    let mut scenario = Scenario::new(4, 0);
    scenario.nodes[3].weight = 0;
    scenario.round();
    assert!(scenario.nodes[3].slots.is_empty());
    assert_eq!(scenario.settle(), 0);
}

#[test]
fn a_drain_that_does_not_fit_stops() {
    let mut scenario = Scenario::new(4, 0);
    scenario
        .nodes
        .iter_mut()
        .for_each(|it| it.limit_bytes = 6000 * MB);
    scenario.nodes[3].weight = 0;
    assert!(scenario.settle() > 0);
    assert_eq!(scenario.round().verdict, Verdict::OutOfMemory);
}

#[test]
fn a_node_that_is_short_of_memory_is_relieved() {
    for busiest_core_percent in [0, 80] {
        let mut scenario = Scenario {
            busiest_core_percent,
            ..Scenario::new(4, 0)
        };
        scenario.nodes[0].limit_bytes = 4200 * MB;
        scenario.settle();
        assert!(scenario.sum(0, scenario.bytes) <= 4200 * MB / 10 * 8);
    }
}

#[test]
fn skewed_loads_are_evened_out() {
    let patterns: [fn(Slot) -> u64; 5] = [
        |slot| if slot < 5461 { 1800 } else { 1000 },
        |slot| if slot < 3840 { 4000 } else { 1000 },
        |slot| {
            if slot < 32 {
                1_280_000 / u64::from(slot + 2) * 8
            } else {
                1000
            }
        },
        |slot| if slot < 64 { 1000 } else { 0 },
        |slot| if slot < 5000 { 1000 } else { 0 },
    ];
    for (number, cpu) in patterns.into_iter().enumerate() {
        let mut scenario = Scenario {
            cpu,
            ..Scenario::new(3, 0)
        };
        scenario.settle();
        for at in 0..3 {
            let shares = [scenario.share(at, cpu), scenario.share(at, |_| 1)];
            assert!(
                shares.iter().all(|it| *it <= 1.25),
                "{shares:?} in pattern {number}"
            );
        }
    }
}

#[test]
fn skew_among_idle_nodes_is_ignored() {
    let mut scenario = Scenario {
        cpu: |slot| u64::from(slot < 5000),
        busiest_core_percent: 10,
        ..Scenario::new(3, 0)
    };
    assert_eq!(scenario.settle(), 0);
}

#[test]
fn a_slot_that_is_too_hot_or_too_large_stays_and_is_named() {
    let mut hot = Scenario {
        cpu: |slot| if slot == 7 { 20_000_000 } else { 1000 },
        ..Scenario::new(3, 0)
    };
    hot.settle();
    assert!(hot.nodes[0].slots.contains(7) && hot.round().hot_slot == Some(7));
    let mut large = Scenario {
        bytes: |slot| if slot == 7 { 20_000 * MB } else { MB },
        ..Scenario::new(3, 0)
    };
    large.settle();
    assert!(large.nodes[0].slots.contains(7) && large.round().large_slot == Some(7));
}

#[test]
fn a_report_of_an_impossible_slot_is_ignored() {
    let report = |slot| {
        Message::Loads(Loads {
            slots: vec![SlotLoad {
                slot,
                is_indexed: false,
                cpu_ns: 1,
                bytes: 2,
            }],
            ..Loads::default()
        })
    };
    assert_eq!(
        Message::from_payload(&encode(&report(16383))),
        Some(report(16383))
    );
    assert_eq!(Message::from_payload(&encode(&report(16384))), None);
}
