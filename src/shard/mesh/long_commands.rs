//! A command that a worker thread runs, as its fragment carries it (`engine/request/long_command.rs`).

use std::any::Any;
use std::sync::{Arc, Mutex};

use super::locks::{Guard, Lock};
use slotwise_foundation::base::accounting::InFlight;
use slotwise_foundation::base::in_flight::Reserved;
use slotwise_foundation::resp::request::OwnedArgs;
use slotwise_foundation::structures::entry::Text;
use slotwise_foundation::structures::thin::Packed;
use slotwise_store::keyspace::KeyEntry;
use slotwise_store::persistence::rdb;

/// A worker's result, which only the engine opens, and the clock ticks that it took.
pub type Outcome = (Box<dyn Any + Send>, u64);

/// A command of a fragment that has been passed to a worker.
pub struct LongCommand {
    /// The lock that the worker holds until it has set the outcome.
    pub running: Lock,
    /// Index in the command table.
    pub command: u16,
    /// Its arguments.
    pub args: Arc<OwnedArgs>,
    /// Set by the worker.
    pub outcome: Arc<Mutex<Option<Outcome>>>,
    /// The memory of its work and its result.
    pub memory: Arc<InFlight>,
    /// Its share of the allowance.
    pub reserved: Reserved,
    /// The clock ticks that it took before that.
    pub spent_before: u64,
    /// For a read: where its reply belongs in the fragment's output.
    pub at: usize,
    /// For a write, which has not run yet: what keeps its keys unchanged, and their versions.
    pub inputs: Option<(Arc<Guard>, Vec<Version>)>,
}

/// Identifies the value of a key that has been shared with a worker.
#[derive(PartialEq, Eq)]
pub enum Version {
    /// There is no such key.
    Missing,
    /// A large value. It loses its number when it changes or leaves memory.
    Large(Option<u64>),
    /// A long string, which a write would replace.
    Text(Text),
    /// A small value, serialized.
    Small(Vec<u8>),
}

impl Version {
    /// The version of an entry's value.
    pub fn of(entry: Option<&KeyEntry>) -> Version {
        let Some(entry) = entry else {
            return Version::Missing;
        };
        if entry.needs_load() || entry.boxed().is_some_and(|it| it.run().is_none()) {
            return Version::Large(entry.shared_version());
        }
        entry.text().map_or_else(
            || Version::Small(rdb::dump(&entry.payload(), false)),
            Version::Text,
        )
    }
}
