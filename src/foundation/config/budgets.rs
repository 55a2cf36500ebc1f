//! The memory budgets of requests and snapshots, as they follow from the configuration. docs/internals/design/memory.md says where they are charged.

use crate::base::budget::{Budget, process_bytes_max};

use super::choice::MaxmemoryPolicy;
use super::fields::{ClientMemory, Config};

/// The smallest derived budget of a request, so that data stays readable after a limit has been lowered.
const REQUEST_BYTES_MIN: u64 = 64 << 20;
/// The smallest budget of a value. Eviction tolerates an excess of this size.
const VALUE_BYTES_MIN: u64 = 1 << 20;
/// A request may use this fraction of the process's memory.
const PROCESS_DIVISOR: u64 = 4;
/// By default this fraction of the server's memory may be in flight, and at least the second size.
const IN_FLIGHT_DIVISOR: u64 = 10;
const IN_FLIGHT_BYTES_MIN: u64 = 16 << 20;
/// By default a background snapshot may use this fraction of the server's memory, within these bounds.
const SNAPSHOT_DIVISOR: u64 = 32;
const SNAPSHOT_BYTES_MIN: u64 = 1 << 20;
const SNAPSHOT_BYTES_MAX: u64 = 64 << 20;

/// A limit for which the configuration uses zero to mean none.
#[inline]
fn or_unlimited(bytes: u64) -> u64 {
    if bytes == 0 { u64::MAX } else { bytes }
}

impl Config {
    /// The budget for the temporary results of a request.
    pub fn request_budget(&self) -> Budget {
        self.budget_within(u64::MAX)
    }

    /// The budget for a reply. There is no point in building one for which the client would be disconnected.
    pub fn reply_budget(&self) -> Budget {
        let output = self.client_output_buffer_limit[0].hard_bytes;
        self.budget_within(or_unlimited(output).min(or_unlimited(self.clients_bytes_max())))
    }

    /// The size to which a request may expand a value. One that exceeds `maxmemory` would evict every other key, and then itself.
    #[inline]
    pub fn value_budget(&self) -> Budget {
        let bytes = or_unlimited(self.maxmemory).min(process_bytes_max());
        Budget::new(bytes.max(VALUE_BYTES_MIN) as usize)
    }

    /// The longest argument. Storing one that exceeds `maxmemory` would evict all keys.
    #[inline]
    pub fn argument_bytes_max(&self) -> u64 {
        match self.maxmemory_policy {
            MaxmemoryPolicy::Noeviction => self.proto_max_bulk_len,
            _ => or_unlimited(self.maxmemory)
                .max(REQUEST_BYTES_MIN)
                .min(self.proto_max_bulk_len),
        }
    }

    /// The memory that all requests together may have in flight before they get backpressure.
    pub fn in_flight_allowance(&self) -> usize {
        let server_bytes = or_unlimited(self.maxmemory).min(process_bytes_max());
        (match self.in_flight_memory_limit {
            0 => (server_bytes / IN_FLIGHT_DIVISOR).max(IN_FLIGHT_BYTES_MIN),
            bytes => bytes,
        }) as usize
    }

    /// The memory of the one save, rewrite or full sync that runs at a time.
    pub fn snapshot_budget(&self, shards: usize) -> usize {
        let server_bytes = or_unlimited(self.maxmemory).min(process_bytes_max());
        let bytes = match self.snapshot_memory_limit {
            0 => (server_bytes / SNAPSHOT_DIVISOR).min(SNAPSHOT_BYTES_MAX),
            per_shard => per_shard * shards as u64,
        };
        bytes.max(SNAPSHOT_BYTES_MIN) as usize
    }

    /// `maxmemory-clients` in bytes; zero for no limit.
    pub fn clients_bytes_max(&self) -> u64 {
        match self.maxmemory_clients {
            ClientMemory::Bytes(bytes) => bytes,
            ClientMemory::Percent(percent) => {
                (u128::from(self.maxmemory) * u128::from(percent) / 100) as u64
            }
        }
    }

    fn budget_within(&self, client_bytes: u64) -> Budget {
        let server_bytes = or_unlimited(self.maxmemory).min(process_bytes_max() / PROCESS_DIVISOR);
        let bytes = match self.request_memory_limit {
            0 => server_bytes.min(client_bytes).max(REQUEST_BYTES_MIN),
            bytes => bytes,
        };
        Budget::new(bytes as usize)
    }
}
