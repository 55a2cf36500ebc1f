//! The rule in a closed loop with a model of the host, whose readings depend on the rule's own decisions.

use super::*;
use slotwise_foundation::base::random::Random;

/// The samples of two seconds, while the load changes.
const SETTLING_SAMPLES: usize = 8;

#[derive(Clone, Copy, Debug)]
struct Workload {
    /// The CPUs that its requests would need on a single core.
    demand: f64,
    contending: f64,
    depth: f64,
    /// The CPU time of clients on the same host, relative to the server's.
    clients: f64,
}

const IDLE: Workload = Workload {
    demand: 0.3,
    contending: 0.0,
    depth: 1.0,
    clients: 0.0,
};
const SATURATING: Workload = Workload {
    demand: 1000.0,
    ..IDLE
};
const QUEUE: Workload = Workload {
    contending: 1.0,
    clients: 0.45,
    ..SATURATING
};

impl Workload {
    fn load(self, cpus: f64, serving: f64, random: &mut Random) -> Load {
        // Spreading makes requests dearer, and a third of a contending one is serial.
        let cost = 1.0 + (1.0 - 1.0 / serving) * (0.3 + self.contending);
        let work = [
            self.demand,
            serving / cost,
            cpus / (cost + self.clients),
            3.0 / self.contending,
        ];
        let work = work.into_iter().fold(f64::MAX, f64::min);
        let mut noisy = |value: f64| value * (0.98 + random.below(41) as f64 / 1000.0);
        Load {
            cpus,
            used: noisy(work * cost),
            available: cpus - noisy(work * self.clients),
            contending: noisy(self.contending),
            requests_per_read: self.depth,
            command_share: 0.2,
        }
    }

    /// The serving cores after two seconds, and in the 100 samples that follow.
    fn run(self, cpus: usize, rule: &mut Rule) -> Vec<usize> {
        let mut random = Random::new(cpus as u64);
        let mut serving = Vec::new();
        for _ in 0..SETTLING_SAMPLES + 100 {
            rule.update(self.load(cpus as f64, rule.serving as f64, &mut random));
            serving.push(rule.serving);
        }
        serving.split_off(SETTLING_SAMPLES - 1)
    }

    /// The serving cores after two seconds, from one core and from all.
    fn settled(self, cpus: usize) -> [usize; 2] {
        [1, cpus].map(|serving| self.run(cpus, &mut Rule::new(cpus.max(16), serving))[0])
    }
}

#[test]
fn contending_clients_share_a_core_with_a_local_load_generator() {
    assert_eq!(QUEUE.settled(2), [1, 1]);
    assert_eq!(
        Workload {
            contending: 0.3,
            ..QUEUE
        }
        .settled(2),
        [1, 1]
    );
    assert_eq!(
        Workload {
            depth: 100.0,
            ..QUEUE
        }
        .settled(2),
        [1, 1]
    );
}

#[test]
fn a_load_that_fits_on_one_core_gathers() {
    for cpus in [2, 8, 64] {
        assert_eq!(IDLE.settled(cpus), [1, 1]);
        assert_eq!(
            Workload {
                demand: 0.42,
                ..QUEUE
            }
            .settled(cpus),
            [1, 1]
        );
    }
}

#[test]
fn a_load_that_nearly_fills_one_core_spreads_only_if_the_next_cpu_is_free() {
    let nearly_full = Workload {
        demand: 0.75,
        ..IDLE
    };
    assert_eq!(nearly_full.settled(2), [2, 2]);
    let beside_its_client = Workload {
        clients: 0.5,
        ..nearly_full
    };
    assert_eq!(beside_its_client.settled(2), [1, 1]);
    let saturating = Workload {
        clients: 0.3,
        ..SATURATING
    };
    assert_eq!(saturating.settled(2), [2, 2]);
}

#[test]
fn clients_spread_when_one_core_is_the_limit_and_cpus_are_free() {
    for cpus in [2, 8, 64] {
        assert_eq!(SATURATING.settled(cpus), [cpus; 2]);
        assert_eq!(
            Workload {
                contending: 0.01,
                ..SATURATING
            }
            .settled(cpus),
            [cpus; 2]
        );
        let serving = Workload {
            clients: 0.0,
            ..QUEUE
        }
        .settled(cpus);
        assert!(
            serving.iter().all(|it| (cpus.min(7)..=10).contains(it)),
            "{serving:?}"
        );
    }
}

#[test]
fn deep_pipelines_stay_on_all_cores_while_another_program_runs() {
    let single = Workload {
        clients: 0.9,
        ..SATURATING
    };
    assert_eq!(single.settled(2), [1, 1]);
    assert_eq!(
        Workload {
            depth: 100.0,
            ..single
        }
        .settled(2),
        [2, 2]
    );
}

#[test]
fn clients_spread_when_the_other_program_has_ended() {
    let mut rule = Rule::new(2, 1);
    assert_eq!(
        Workload {
            clients: 0.9,
            ..SATURATING
        }
        .run(2, &mut rule)[0],
        1
    );
    assert_eq!(SATURATING.run(2, &mut rule)[0], 2);
}

#[test]
fn every_mix_settles_within_two_seconds_and_does_not_oscillate() {
    let mut random = Random::new(1);
    let mut pick = |choices: &[f64]| choices[random.below(choices.len() as u64) as usize];
    for _ in 0..3000 {
        let cpus = pick(&[2.0, 8.0, 64.0]);
        let workload = Workload {
            demand: pick(&[0.1, 0.5, 0.6, 0.7, 0.8, 0.9, 1.5, 3.0, 6.0, 20.0, 1000.0]),
            contending: pick(&[0.0, 0.01, 0.05, 0.1, 0.2, 0.5, 1.0]),
            depth: pick(&[1.0, 16.0, 100.0]),
            clients: pick(&[0.0, 0.1, 0.2, 0.3, 0.4, 0.5, 1.0, 2.0]),
        };
        let mut rule = Rule::new(cpus as usize, pick(&[1.0, cpus / 2.0, cpus]) as usize);
        let serving = workload.run(cpus as usize, &mut rule);
        // Noise may cross a limit later, but not back and forth.
        let is_monotonic = serving.is_sorted() || serving.iter().rev().is_sorted();
        let drift = serving[0].abs_diff(rule.serving);
        assert!(
            is_monotonic && drift <= 1 + serving[0] / 10,
            "{cpus} {workload:?}: {serving:?}"
        );
    }
}
