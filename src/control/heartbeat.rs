//! Detects cores that hang. A node with a shard on such a core behaves as failed, so that a replica takes over.
//!
//! Each core counts the turns of its loop anyway; the control core compares these counters ten times a second, which
//! costs the request path nothing. A core that sleeps does not turn either: the control core wakes one such core at a
//! time, and it answers with a turn. Only time in which the control core ran counts, so a process that was stopped as a whole does not look
//! like one that hangs.
//!
//! A node with a core that hangs is cut off from the bus (`cluster/silence.rs`): it sends nothing and reads nothing, as
//! behind a broken cable. The other nodes fail it over. Before that its other shards, which still run, stop serving,
//! since the node is without contact to the majority. When the core turns again the node returns to the cluster.

use slotwise_foundation::base::clock::steady_ms;

use super::context::Context;
use super::core::CRON;

/// A core that has not turned for this fraction (1 / n) of the allowed time is woken.
const ASKED_AT: i64 = 4;

/// The last reading of one core's counter.
#[derive(Clone, Debug, Default)]
struct Pulse {
    turns: u64,
    /// For how long the counter has not moved.
    still_ms: i64,
    hangs: bool,
}

/// The state of a core, as a look at its counter shows it.
#[derive(Debug, PartialEq, Eq)]
enum Found {
    /// The core turns, or has time left to do so.
    Alive,
    /// The core may be asleep: wake it and look again.
    Quiet,
    /// The core has just been found to hang.
    Hangs,
    /// The core turns again after `still_ms`.
    Back { still_ms: i64 },
}

impl Pulse {
    /// Compares the counter with that of the last look, `elapsed_ms` ago. A turn may take `bound_ms`.
    fn look(&mut self, turns: u64, elapsed_ms: i64, bound_ms: i64) -> Found {
        if turns != self.turns {
            let still_ms = self.still_ms + elapsed_ms;
            let hung = self.hangs;
            *self = Pulse {
                turns,
                ..Pulse::default()
            };
            return match hung {
                true => Found::Back { still_ms },
                false => Found::Alive,
            };
        }
        self.still_ms += elapsed_ms;
        if self.still_ms >= bound_ms && !self.hangs {
            self.hangs = true;
            return Found::Hangs;
        }
        match self.still_ms >= bound_ms / ASKED_AT {
            true => Found::Quiet,
            false => Found::Alive,
        }
    }
}

/// The pulses of all shards' cores.
#[derive(Debug, Default)]
pub(super) struct Heartbeat {
    pulses: Vec<Pulse>,
    looked_ms: i64,
    /// The sleeping core that may be woken at this check.
    rotation: usize,
}

impl Heartbeat {
    /// Checks every core, and returns whether one hangs. Called ten times a second.
    pub(super) fn check_cores(&mut self, cx: &Context) -> bool {
        let now = steady_ms();
        let cron_ms = CRON.as_millis() as i64;
        let since_ms = now - std::mem::replace(&mut self.looked_ms, now);
        let elapsed_ms = since_ms.clamp(0, 2 * cron_ms);
        // Half of the node time-out: if the core turns again before the whole has passed, other nodes notice nothing,
        // as in Redis.
        let bound_ms = (cx.config.cluster_node_timeout_ms / 2).max(4 * cron_ms);
        let shards = cx.links.shards();
        self.pulses.resize(shards, Pulse::default());
        self.rotation = (self.rotation + 1) % shards;
        for core in 0..shards {
            let turns = cx.server.observatory.core(core).turns.get();
            let pulse = &mut self.pulses[core];
            // Any wakeup ends `is_asleep`, so time counts for a core that has been given work.
            let is_spared = core != self.rotation && cx.links.core(core).sleep.is_asleep();
            let elapsed_ms = match is_spared && pulse.still_ms >= bound_ms / ASKED_AT {
                true => 0,
                false => elapsed_ms,
            };
            match pulse.look(turns, elapsed_ms, bound_ms) {
                Found::Alive => continue,
                Found::Quiet if is_spared => continue,
                Found::Quiet => cx.links.core(core).wake_by_event(),
                Found::Hangs => {
                    let then = match cx.config.has_bus() {
                        true => {
                            " This node suspends its cluster bus traffic until the shard responds."
                        }
                        false => "",
                    };
                    log::warn!(
                        "Shard {core} hangs: its core has not responded for {bound_ms} ms.{then}"
                    );
                }
                Found::Back { still_ms } => {
                    log::warn!(
                        "Shard {core} is back: its core had not responded for {still_ms} ms."
                    );
                }
            }
        }
        self.pulses.iter().any(|pulse| pulse.hangs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What each of `looks` looks, 100 ms apart, finds at a counter that stands still.
    fn still(pulse: &mut Pulse, turns: u64, looks: usize) -> Vec<Found> {
        (0..looks).map(|_| pulse.look(turns, 100, 1000)).collect()
    }

    #[test]
    fn a_core_that_stands_still_is_asked_first_and_hangs_once() {
        let mut pulse = Pulse::default();
        assert_eq!(pulse.look(7, 100, 1000), Found::Alive);
        let found = still(&mut pulse, 7, 12);
        assert_eq!(found.iter().filter(|one| **one == Found::Alive).count(), 2);
        assert_eq!(found[2..9], [const { Found::Quiet }; 7]);
        assert_eq!(found[9..], [Found::Hangs, Found::Quiet, Found::Quiet]);
        assert_eq!(pulse.look(8, 100, 1000), Found::Back { still_ms: 1300 });
        assert_eq!(pulse.look(9, 100, 1000), Found::Alive);
    }

    #[test]
    fn a_core_that_answers_never_hangs_and_a_counter_that_begins_anew_is_an_answer() {
        let mut pulse = Pulse::default();
        for turn in 1..100 {
            assert_eq!(pulse.look(turn, 100, 1000), Found::Alive);
        }
        still(&mut pulse, 99, 5);
        assert_eq!(pulse.look(0, 100, 1000), Found::Alive, "CONFIG RESETSTAT");
        assert_eq!(pulse.still_ms, 0);
    }
}
