//! Checks in every scenario that a core evicts a key only if the stored account was over the limit when it last read the accounts,
//! less what it has evicted since.
//!
//! The driver could not check that: memory can rise and fall again between two of its steps.

use std::cell::Cell;
use std::sync::Arc;

use crate::clients::Clients;
use crate::context::Context;
use crate::eviction::Memory;
use slotwise_dispatch::table;
use slotwise_foundation::config::{Config, MaxmemoryPolicy};
use slotwise_foundation::resp::request::{Caller, Key};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_io::ring::{Backend, Ring};
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::Links;
use slotwise_shard::{ServerState, Shard};

thread_local! {
    /// `mem_stored` at this core's last reading.
    static STORED: Cell<u64> = const { Cell::new(0) };
    /// The thread's own balance at its first attempt to evict after that.
    static BALANCE: Cell<Option<u64>> = const { Cell::new(None) };
    static READINGS: Cell<u64> = const { Cell::new(0) };
}

/// Called when a core reads the accounts.
pub(crate) fn note_accounts(cx: &Context) {
    STORED.set(cx.server.observatory.used_memory() - cx.server.observatory.in_flight_memory());
    BALANCE.set(None);
    READINGS.set(READINGS.get() + 1);
}

/// Called before each attempt to evict a key.
pub(crate) fn check_eviction(cx: &Context) {
    let first = BALANCE.get().unwrap_or(cx.stored_balance());
    BALANCE.set(Some(first));
    let change = cx.stored_balance().wrapping_sub(first) as i64;
    let (stored, limit) = (
        STORED.get().saturating_add_signed(change),
        cx.config.maxmemory,
    );
    // Eviction continues to slightly below the limit, and a full disk tier sets a quarter of it aside for copies.
    let for_copies = if cx.tiers.is_file_full() {
        limit / 4
    } else {
        0
    };
    assert!(
        limit > 0 && stored + for_copies > limit - limit / 2048,
        "a key is evicted with {stored} bytes stored, and maxmemory {limit}"
    );
}

#[test]
fn the_accounts_are_read_once_per_batch_of_small_keys_and_after_each_large_one() {
    for (bytes, keys_per_reading) in [(200, 8..=16), (20_000, 0..=1)] {
        let mut config = Config::default();
        config.maxmemory = 2 << 20;
        config.maxmemory_policy = MaxmemoryPolicy::AllkeysLru;
        config.maxmemory_eviction_tenacity = 100;
        let mut cx = Context::new(
            Box::new(Shard::new(0, 1, Arc::new(config), 1)),
            Ring::new(Backend::Epoll).unwrap(),
            Links::new(1).into(),
            ServerState::new(1, table::commands().all().len(), 16, 0, String::new()).into(),
            Users::new(b"", table::catalog()).into(),
        );
        let (mut clients, mut memory) = (Clients::default(), Memory::default());
        cx.begin_serving();
        let (shard, value) = (cx.shard.as_mut().unwrap(), vec![b'v'; bytes]);
        for name in (0..(4 << 20) / bytes).map(usize::to_le_bytes) {
            shard.put(
                &Caller::default(),
                &Key::new(&name),
                NewValue::Bytes(&value),
                false,
            );
        }
        memory.memory_configured(&mut cx, &mut clients);
        READINGS.set(0);
        memory.make_room(&mut cx, &mut clients);
        let (keys, readings) = (cx.counters().evicted.get(), READINGS.get());
        assert!(
            keys > 0 && keys_per_reading.contains(&(keys / readings)),
            "{keys} keys, {readings} readings"
        );
    }
}
