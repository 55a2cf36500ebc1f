//! The simulated kernel: threads, clocks, descriptors and the network of all hosts.
//!
//! There is one [`Kernel`], in memory that the driver and all servers share. Exactly one of their threads runs at a time, and calls
//! it directly. It must hold no pointer to code or static data, whose addresses differ between the processes.

pub mod descriptor;
pub mod host;
pub mod network;
pub mod random;
pub mod scheduler;
pub mod shared;

use std::hash::{DefaultHasher, Hash, Hasher};

pub use shared::with;

/// Virtual nanoseconds.
pub type Time = u64;
pub const US: Time = 1000;
pub const MS: Time = 1000 * US;
pub const SECOND: Time = 1000 * MS;
pub const NEVER: Time = Time::MAX;

/// The driver's host and its thread. Servers have the hosts from 1 on.
pub const DRIVER: usize = 0;

/// The error is an `errno` value.
pub type Result<T> = std::result::Result<T, i32>;

#[derive(Default)]
pub struct Kernel {
    pub now: Time,
    pub random: random::Random,
    pub hosts: Vec<host::Host>,
    pub scheduler: scheduler::Scheduler,
    pub network: network::Network,
    /// The servers' output and the driver's notes, each with its time and host.
    pub log: Vec<(Time, usize, String)>,
    objects: Vec<descriptor::Object>,
    trace: DefaultHasher,
}

impl Kernel {
    fn trace(&mut self, event: impl Hash) {
        (self.now, event).hash(&mut self.trace);
    }

    /// A hash of every thread switch and every byte sent so far, with their times.
    pub fn trace_hash(&self) -> u64 {
        self.trace.finish()
    }
}
