//! Faults, one after the other, drawn from a seed.

use super::super::state::Failover;
use super::world::{Faults, World};
use slotwise_store::persistence::loading::StartupData;

impl World {
    /// Causes faults for `ms`, then repairs everything.
    pub(super) fn chaos(&mut self, ms: i64, faults: Faults) {
        let end_ms = self.now_ms() + ms;
        self.faults = faults;
        while self.now_ms() < end_ms {
            self.cause_fault();
            let pause_ms = 50 + self.random.below(3000) as i64;
            self.run_ms(pause_ms);
        }
        self.faults = Faults::default();
        self.make_whole();
    }

    /// Starts all machines and joins the network.
    pub(super) fn make_whole(&mut self) {
        for at in 0..self.machines.len() {
            self.machines[at].side = 0;
            if self.machines[at].cluster.is_none() {
                self.start(at);
            }
        }
    }

    fn cause_fault(&mut self) {
        let at = self.random.below(self.machines.len() as u64) as usize;
        let down = self.machines.len() - self.running().count();
        match self.random.below(13) {
            0 | 1 => {
                // Two parts, mostly unequal.
                let part = 1 + self.random.below(3);
                for at in 0..self.machines.len() {
                    self.machines[at].side = u8::from(self.random.below(4) < part);
                }
            }
            2 | 3 => {
                for machine in &mut self.machines {
                    machine.side = 0;
                }
            }
            4 => self.machines[at].side = 2,
            5 if down * 3 < self.machines.len() => self.crash(at),
            6 | 7 => {
                if self.machines[at].cluster.is_none() {
                    let data = match self.random.below(4) {
                        0 => StartupData::Nothing,
                        1 => StartupData::UpTo(self.machines[at].offset / 2),
                        _ => StartupData::Complete,
                    };
                    self.start_with(at, data);
                }
            }
            8 => drop(self.act_on(at, |cluster, now_ms| {
                cluster.failover(now_ms, Failover::Plain)
            })),
            9 => drop(self.act_on(at, |cluster, now_ms| {
                cluster.failover(now_ms, Failover::Force)
            })),
            10 => self.replay(at),
            _ => self.break_some(),
        }
    }
}
