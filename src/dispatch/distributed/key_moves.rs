//! Makes MIGRATE and distributed queries take turns, in the order of their arrival.
//!
//! A key that moves during a query could be seen twice or not at all. So a query *holds* each node: it waits for earlier MIGRATEs,
//! and later ones wait for it. Holds expire, so they only provide progress. Correctness rests on the count of moves.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::workers::Callback;
use slotwise_cluster::SlotMap;
use slotwise_shard::mesh::sync::lock;

/// The longest that queries delay a MIGRATE.
pub(super) const HOLD_MAX: Duration = Duration::from_secs(1);

static TURNS: Mutex<Turns> = Mutex::new(Turns {
    last_ticket: 0,
    migrations: Vec::new(),
    waiting: Vec::new(),
    holds: Vec::new(),
    moves: 0,
});

struct Turns {
    last_ticket: u64,
    /// The tickets of waiting and running MIGRATEs.
    migrations: Vec<u64>,
    /// The waiting ones, in any order, and how to continue them.
    waiting: Vec<(u64, Callback)>,
    holds: Vec<Hold>,
    /// Increases whenever keys may enter or leave the view of queries.
    moves: u64,
}

struct Hold {
    id: i64,
    ticket: u64,
    begun: Instant,
}

impl Turns {
    fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Also wakes the MIGRATEs that no hold precedes any more.
    fn expire_holds(&mut self) {
        self.holds.retain(|it| it.begun.elapsed() < HOLD_MAX);
        let first = self.holds.first().map_or(u64::MAX, |it| it.ticket);
        for (_, wake) in self.waiting.extract_if(.., |it| it.0 < first) {
            wake();
        }
    }
}

/// The turn of one MIGRATE, which ends when this is dropped.
pub struct KeyMove(u64);

impl KeyMove {
    /// Asks for a turn to move keys.
    pub fn enqueue() -> KeyMove {
        let mut turns = lock(&TURNS);
        let ticket = turns.next_ticket();
        turns.migrations.push(ticket);
        KeyMove(ticket)
    }

    /// Whether a MIGRATE is waiting or running on any core.
    pub fn is_any_running() -> bool {
        !lock(&TURNS).migrations.is_empty()
    }

    /// Whether it may send keys now. One that cannot wait makes the queries repeat their phase.
    pub fn may_proceed(&self, can_wait: bool) -> bool {
        let mut turns = lock(&TURNS);
        turns.expire_holds();
        let proceeds = !can_wait || turns.holds.iter().all(|it| it.ticket > self.0);
        turns.moves += u64::from(proceeds);
        if proceeds && !can_wait {
            turns.holds.clear(); // they must queue behind it
        }
        proceeds
    }

    /// Calls `wake` when it may proceed, which may be at once.
    pub fn subscribe(&self, wake: Callback) {
        let mut turns = lock(&TURNS);
        turns.waiting.push((self.0, wake));
        turns.expire_holds();
    }
}

impl Drop for KeyMove {
    fn drop(&mut self) {
        lock(&TURNS).migrations.retain(|ticket| *ticket != self.0);
    }
}

/// Counts the steps of atomic migrations, and role changes.
pub fn note_map_change(old: &SlotMap, new: &SlotMap) {
    if old.hidden_digest() != new.hidden_digest()
        || old.facts().is_replica != new.facts().is_replica
    {
        lock(&TURNS).moves += 1;
    }
}

/// Begins a hold unless it exists. Returns the count of moves once the earlier MIGRATEs have ended.
pub fn hold(id: i64) -> Option<u64> {
    let mut turns = lock(&TURNS);
    turns.expire_holds();
    let known = turns
        .holds
        .iter()
        .find(|it| it.id == id)
        .map(|it| it.ticket);
    let ticket = known.unwrap_or_else(|| {
        let ticket = turns.next_ticket();
        turns.holds.push(Hold {
            id,
            ticket,
            begun: Instant::now(),
        });
        ticket
    });
    turns
        .migrations
        .iter()
        .all(|it| *it > ticket)
        .then_some(turns.moves)
}

/// Ends a hold, and returns the count of moves.
pub fn release(id: i64) -> u64 {
    let mut turns = lock(&TURNS);
    turns.holds.retain(|it| it.id != id);
    turns.expire_holds();
    turns.moves
}

/// Ends the holds of coordinators that are slow or have failed.
pub fn expire_holds() {
    lock(&TURNS).expire_holds();
}
