//! The scheduler and the clock of the engine simulator (`engine/simulation.rs`).
//!
//! The simulated threads are real threads, of which only one runs at a time. Every access to memory that cores share is a
//! preemption point, where a seeded generator may switch to another thread. Time advances only when the threads say so.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::Thread;

use super::random::Random;
use super::sim_sockets::Sockets;

/// The index of the thread that drives clients, disks and the replication merge. Core `n` has index `n + 1`.
pub const DRIVER: usize = 0;

/// Unix time at the start of every simulation, in microseconds.
const START_US: i64 = 1_800_000_000_000_000;

thread_local! {
    static CURRENT: RefCell<Option<(Arc<World>, usize)>> = const { RefCell::new(None) };
}

/// One simulation.
pub struct World {
    state: Mutex<State>,
    /// The thread that may run.
    running: AtomicUsize,
    /// Bytes allocated minus bytes freed by background jobs, modulo 2^64.
    pub background_bytes: AtomicU64,
}

/// A simulated thread.
#[derive(Default)]
struct Actor {
    thread: Option<Thread>,
    /// While it sleeps: when it wakes by itself.
    sleeps_until: Option<u64>,
    /// A wake-up came while it was awake, so its next sleep ends at once.
    is_woken: bool,
    has_ended: bool,
    /// Its share of the scheduler's choices.
    weight: u64,
}

/// The accesses to one shared location.
#[derive(Clone, Copy, Default)]
pub struct Accesses {
    /// How many there were.
    pub count: u64,
    /// One bit for each core that has made some.
    pub cores: u64,
}

/// The work of the cores.
#[derive(Default)]
pub struct Counts {
    /// The accesses by address.
    pub accesses: HashMap<usize, Accesses>,
    /// Entries in the shards' transaction queues.
    pub queued: u64,
    /// Simulated nanoseconds of work, and those spent sequencing transactions.
    pub work_ns: u64,
    /// See `work_ns`.
    pub serial_ns: u64,
    /// The thread that is doing so.
    serial: Option<usize>,
}

/// The work of a background thread, which the driver does instead.
pub struct Job {
    /// Whether it can run to its end without waiting.
    pub is_ready: Box<dyn Fn() -> bool + Send>,
    /// The work.
    pub run: Box<dyn FnOnce() + Send>,
}

/// Everything that the threads of a simulation share.
pub struct State {
    /// The source of all choices.
    pub random: Random,
    /// Nanoseconds since the start.
    pub now_ns: u64,
    /// How long it takes to read the clock. The engine does that for each command and each piece of background work.
    pub clock_read_ns: u64,
    /// The network.
    pub sockets: Sockets,
    /// The snapshot writer, while there is one.
    pub background: Option<Job>,
    /// Number of preemption points so far.
    pub steps: u64,
    /// Number of times that one core has woken another.
    pub wake_ups: u64,
    /// What the cores have done since counting began, if it has.
    pub counts: Option<Counts>,
    /// The panic message of a core.
    pub failure: Option<String>,
    /// A hash of all scheduling decisions.
    pub trace: u64,
    actors: Vec<Actor>,
    /// One preemption point in this many chooses the next thread.
    quantum: u64,
}

impl State {
    fn is_runnable(&self, actor: &Actor) -> bool {
        !actor.has_ended && actor.sleeps_until.is_none_or(|until| until <= self.now_ns)
    }

    /// Advances the clock by the work of a thread.
    fn work(&mut self, actor: usize, ns: u64) {
        self.now_ns += ns;
        if let Some(counts) = self.counts.as_mut().filter(|_| actor != DRIVER) {
            counts.work_ns += ns;
            counts.serial_ns += ns * u64::from(counts.serial == Some(actor));
        }
    }

    /// Wakes a thread, or ends its next sleep.
    pub fn wake(&mut self, actor: usize) {
        let actor = &mut self.actors[actor];
        actor.is_woken = actor.sleeps_until.take().is_none();
    }

    /// If all cores sleep: when the first one wakes by itself.
    pub fn idle_until(&self) -> Option<u64> {
        let cores = self.actors[1..].iter().filter(|core| !core.has_ended);
        let mut first = u64::MAX;
        for core in cores {
            first = first.min(core.sleeps_until.filter(|until| *until > self.now_ns)?);
        }
        Some(first)
    }

    /// Whether all cores have ended.
    pub fn have_cores_ended(&self) -> bool {
        self.actors[1..].iter().all(|core| core.has_ended)
    }

    /// Draws new speeds: some threads become hundreds of times slower than others, as if they had lost their CPU.
    pub fn shuffle_speeds(&mut self) {
        for actor in &mut self.actors {
            actor.weight = [1, 30, 300, 300][self.random.below(4) as usize];
        }
    }

    /// Chooses the next thread. The driver is chosen if no other can run.
    fn choose(&mut self, except: Option<usize>) -> usize {
        let weight = |state: &State, index: usize| match &state.actors[index] {
            actor if state.is_runnable(actor) && Some(index) != except => actor.weight,
            _ => 0,
        };
        let total: u64 = (0..self.actors.len()).map(|it| weight(self, it)).sum();
        let mut lot = self.random.below(total.max(1));
        let mut indexes = 0..self.actors.len();
        let next = indexes.find(|&index| match lot.checked_sub(weight(self, index)) {
            Some(rest) => {
                lot = rest;
                false
            }
            None => true,
        });
        let next = next.unwrap_or(DRIVER);
        self.trace = (self.trace ^ next as u64 ^ self.steps << 8).wrapping_mul(0x100_0000_01b3);
        next
    }
}

impl World {
    /// A simulation of this many cores, whose driver is the calling thread.
    pub fn begin(seed: u64, cores: usize, quantum: u64) -> Arc<World> {
        let absent = || Actor {
            has_ended: true,
            weight: 1,
            ..Actor::default()
        };
        let mut state = State {
            random: Random::new(seed),
            now_ns: 0,
            clock_read_ns: 500,
            sockets: Sockets::default(),
            background: None,
            steps: 0,
            wake_ups: 0,
            counts: None,
            failure: None,
            trace: 0,
            actors: (0..=cores).map(|_| absent()).collect(),
            quantum,
        };
        state.actors[DRIVER].thread = Some(std::thread::current());
        state.actors[DRIVER].has_ended = false;
        let world = Arc::new(World {
            state: Mutex::new(state),
            running: AtomicUsize::new(DRIVER),
            background_bytes: AtomicU64::new(0),
        });
        CURRENT.set(Some((world.clone(), DRIVER)));
        world
    }

    /// The calling thread leaves its simulation.
    pub fn end() {
        CURRENT.set(None);
    }

    /// The shared state. The guard must be dropped before the next preemption point.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the thread of a core. If it panics, only the driver runs from then on.
    pub fn spawn(self: &Arc<Self>, core: usize, body: impl FnOnce() + Send + 'static) {
        let (world, index) = (self.clone(), core + 1);
        let thread = std::thread::Builder::new()
            .stack_size(8 << 20)
            .spawn(move || {
                CURRENT.set(Some((world.clone(), index)));
                world.wait_for_turn(index);
                let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body));
                let mut state = world.state();
                state.actors[index].has_ended = true;
                if let Err(panic) = outcome {
                    let text = panic.downcast_ref::<String>().map(String::as_str);
                    let text = text.or(panic.downcast_ref::<&str>().copied());
                    state.failure = Some(format!("core {core} panicked: {}", text.unwrap_or("")));
                }
                world.pass(state, DRIVER);
            });
        let mut state = self.state();
        state.actors[index].thread = Some(thread.expect("a thread starts").thread().clone());
        state.actors[index].has_ended = false;
    }

    fn pass(&self, mut state: MutexGuard<'_, State>, next: usize) {
        state.actors[next].sleeps_until = None;
        let thread = state.actors[next].thread.clone();
        drop(state);
        self.running.store(next, Ordering::Release);
        thread.expect("a runnable actor has a thread").unpark();
    }

    fn wait_for_turn(&self, own: usize) {
        while self.running.load(Ordering::Acquire) != own {
            std::thread::park();
        }
    }

    /// Lets the scheduler choose. With `gives_way`, it chooses another thread if one can run.
    fn switch(&self, mut state: MutexGuard<'_, State>, own: usize, gives_way: bool) {
        if std::thread::panicking() || state.failure.is_some() {
            return;
        }
        match state.choose(gives_way.then_some(own)) {
            next if next == own => state.actors[own].sleeps_until = None,
            next => {
                self.pass(state, next);
                self.wait_for_turn(own);
            }
        }
    }
}

/// Calls `act` with the simulation of this thread and the thread's index, if it is simulated.
pub fn with<R>(act: impl FnOnce(&World, usize) -> R) -> Option<R> {
    let within = |current: &RefCell<Option<(Arc<World>, usize)>>| {
        let current = current.borrow();
        current.as_ref().map(|(world, index)| act(world, *index))
    };
    CURRENT.try_with(within).ok().flatten()
}

/// Whether this thread is simulated.
pub fn is_active() -> bool {
    with(|_, _| ()).is_some()
}

/// A preemption point before an access to the shared location at `address`.
pub fn preempt(address: usize) {
    with(|world, own| {
        let mut state = world.state();
        state.steps += 1;
        state.work(own, 20);
        if let Some(counts) = state.counts.as_mut().filter(|_| own != DRIVER) {
            let accesses = counts.accesses.entry(address).or_default();
            accesses.count += 1;
            accesses.cores |= 1 << (own - 1);
        }
        let quantum = state.quantum;
        if state.random.below(quantum) == 0 {
            world.switch(state, own, false);
        }
    });
}

/// This thread sequences transactions that have this many queue entries, which is serial work. Zero ends it.
pub fn count_serial(entries: usize) {
    with(|world, own| {
        if let Some(counts) = &mut world.state().counts {
            counts.queued += entries as u64;
            counts.serial = match entries {
                0 => counts.serial.filter(|core| *core != own),
                _ => Some(own),
            };
        }
    });
}

/// This thread works for `ns` nanoseconds, or waits for another one: lets the others run.
pub fn give_way(ns: u64) {
    with(|world, own| {
        let mut state = world.state();
        state.steps += 1;
        state.now_ns += ns;
        world.switch(state, own, true);
    });
}

/// This thread computes for `ns` nanoseconds. The driver often runs next, so that cores with endless scripts cannot starve it.
pub fn compute(ns: u64) {
    with(|world, own| {
        let mut state = world.state();
        state.steps += 1;
        state.now_ns += ns;
        if own != DRIVER && state.failure.is_none() && state.random.below(4) == 0 {
            world.pass(state, DRIVER);
            return world.wait_for_turn(own);
        }
        world.switch(state, own, true);
    });
}

/// Sleeps until this thread is woken, for `ns` nanoseconds at most.
pub fn sleep(ns: u64) {
    with(|world, own| {
        let mut state = world.state();
        if !std::mem::take(&mut state.actors[own].is_woken) {
            state.actors[own].sleeps_until = Some(state.now_ns + ns);
            world.switch(state, own, true);
        }
    });
}

/// Reads the clock in nanoseconds, which takes as long as a short command.
pub fn now_ns() -> Option<u64> {
    with(|world, own| {
        let mut state = world.state();
        let ns = state.clock_read_ns;
        state.work(own, ns);
        state.now_ns
    })
}

/// Unix time in microseconds.
pub fn unix_us() -> Option<i64> {
    now_ns().map(|ns| START_US + (ns / 1000) as i64)
}
