//! A deterministic simulation of the real engine: cores, mesh, connections, transactions, scripts, eviction, the append-only
//! files and the replication stream. A seed fixes the configuration, the clients, the schedule, the clock and the disk.
//!
//! - `server.rs`: starts the cores, and stands in for the control core
//! - `disk.rs`: the append-only files, their rewrites, and recovery
//! - `workload.rs`: the operations that clients send, and what their replies mean
//! - `long_values.rs`: further operations, whose strings are sent and received without copies
//! - `client.rs`: a connection as its client sees it
//! - `history.rs`: checks the order of operations, also in recovered and replicated data
//! - `isolation.rs`: checks that no other client runs within a short pipeline
//! - `eviction.rs`: checks that only stored memory evicts keys
//! - `messages.rs`: checks that messages, keyspace events and subscription changes fit the order of operations
//! - `pushes.rs`: checks the order of invalidations, and the durability of writes with keyspace events
//! - `saturation.rs`: checks background work, `maxmemory` and waiting times while the cores are never idle
//! - `progress.rs`: checks that small requests do not wait for clients that stall
//! - `search.rs`: checks that indexes follow the keys
//! - `profile.rs`: counts cross-core work per request
//!
//! `SLOTWISE_SIM_SEEDS=100-200` chooses other seeds; `SLOTWISE_SIM_SEED=7` runs one and prints its history if it fails.
//! docs/internals/testing.md has the commands.

#[cfg(test)]
mod client;
#[cfg(test)]
mod disk;
#[cfg(test)]
pub(super) mod eviction;
#[cfg(test)]
mod history;
#[cfg(test)]
mod isolation;
#[cfg(test)]
mod long_values;
#[cfg(test)]
mod messages;
#[cfg(test)]
mod profile;
#[cfg(test)]
mod progress;
#[cfg(test)]
mod pushes;
#[cfg(test)]
mod saturation;
#[cfg(test)]
mod search;
#[cfg(test)]
mod server;
#[cfg(test)]
mod workload;

use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::seeds::seeds;
use slotwise_foundation::base::sim_scheduler::{self, World};
use slotwise_foundation::config::{AppendFsync, Config, MaxmemoryPolicy};
use slotwise_shard::job::IS_FORCED;

use client::Client;
use history::History;
use isolation::SlowDisk;
use server::Server;
use workload::{Op, Workload};

/// Preemption points after which a run counts as a livelock.
const STEPS_MAX: u64 = 30_000_000;
/// The longest sleep of all cores during which a request may wait. Cores poll for memory every millisecond.
const NAP_MAX_NS: u64 = 2_000_000;

/// `client-output-buffer-limit` in some runs: less than the largest value.
const OUTPUT_LIMIT: u64 = 100_000;
/// `notify-keyspace-events` in some runs: the bits of `E$ls`.
const KEYSPACE_EVENTS: u32 = 0b11_1010;

type Verdict<T = ()> = Result<T, String>;

fn one_in(random: &mut Random, count: u64) -> bool {
    random.below(count) == 0
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

fn draw_config(random: &mut Random) -> Config {
    let mut config = Config::default();
    config.shards = match one_in(random, 50) {
        true => pick(random, &[16, 64]),
        false => pick(random, &[1, 2, 2, 2, 3, 3, 4, 4, 8]),
    };
    config.borrow = !one_in(random, 3);
    IS_FORCED.set(pick(random, &[true, false]));
    config.appendonly = !one_in(random, 3);
    config.appendfsync = pick(random, &[AppendFsync::EverySec, AppendFsync::Always]);
    config.busy_reply_threshold_ms = pick(random, &[5000, 5000, 5000, 3]);
    if one_in(random, 5) {
        config.maxmemory = (1 + u64::from(config.shards)) * 400_000;
        config.maxmemory_policy = MaxmemoryPolicy::VolatileLru;
    }
    if one_in(random, 6) {
        config.client_output_buffer_limit[0].hard_bytes = OUTPUT_LIMIT;
    }
    if one_in(random, 3) {
        config.notify_keyspace_events = KEYSPACE_EVENTS;
    }
    config
}

/// One run.
struct Simulation {
    server: Server,
    workload: Workload,
    history: History,
    clients: Vec<Client>,
    random: Random,
    rewrites_left: u32,
    slow_disk: SlowDisk,
    /// Clients connect to this many cores. With few, their batches share groups.
    home_cores: u64,
    /// The last client that has sent SCRIPT KILL.
    killer: Option<usize>,
    /// For how long all cores have slept while a client waited.
    idle_ns: u64,
}

impl Simulation {
    fn start(seed: u64, config: Config, quantum: u64, has_replica: bool) -> Self {
        let mut random = Random::new(seed);
        let workload = Workload::draw(&mut random, &config);
        let history = History::new(&config);
        let may_rewrite = config.appendonly && config.shards <= 8 && one_in(&mut random, 3);
        Simulation {
            rewrites_left: 2 * u32::from(may_rewrite),
            slow_disk: SlowDisk::default(),
            home_cores: config.shards.into(),
            server: Server::start(seed, config, quantum, has_replica),
            workload,
            history,
            clients: Vec::new(),
            random,
            killer: None,
            idle_ns: 0,
        }
    }

    /// Connects a client that sends these pipelines. One that `is_reliable` reads all its replies.
    fn connect(&mut self, pipelines: Vec<Vec<Op>>, is_reliable: bool) {
        let core = self.random.below(self.home_cores) as usize;
        let id = self.clients.len();
        let client = Client::connect(
            &self.server,
            id,
            core,
            pipelines,
            is_reliable,
            &mut self.random,
        );
        self.clients.push(client);
    }

    /// Runs until all clients have their replies and the cores sleep. `has_faults` adds crashes, rewrites, migrations and slow cores.
    fn settle(&mut self, has_faults: bool) -> Verdict {
        while !self.step(has_faults)? {}
        Ok(())
    }

    /// Lets the clients and the disks act once, and then the cores. Returns whether the server has settled.
    fn step(&mut self, has_faults: bool) -> Verdict<bool> {
        let mut has_acted = self.server.merge_stream(&mut self.history)?;
        for client in &mut self.clients {
            client.note_arrivals(&self.server, &mut self.history);
        }
        for client in &mut self.clients {
            has_acted |= client.act(&self.server, &mut self.history, &mut self.random)?;
        }
        has_acted |= self.server.advance_disks(&mut self.random);
        if self.workload.has_slow_disk {
            has_acted |= self.slow_disk.act(&self.server, &mut self.random);
        }
        if self.server.disk.is_rewriting() && (!has_acted || one_in(&mut self.random, 50)) {
            has_acted |= self
                .server
                .disk
                .finish_rewrite(&self.server.state.persistence)?;
        }
        if has_faults && has_acted {
            self.inject_faults()?;
        }
        let is_killing = self.killer.is_some_and(|it| self.clients[it].is_waiting());
        if self.server.state.scripts.is_busy() && !is_killing && one_in(&mut self.random, 8) {
            self.killer = Some(self.clients.len());
            self.connect(vec![vec![Op::kill_script()]], true);
            has_acted = true;
        }
        let mut state = self.server.world.state();
        if let Some(failure) = state.failure.clone() {
            return Err(failure);
        }
        let waiting = || self.clients.iter().filter_map(Client::waits_for);
        if state.steps > STEPS_MAX {
            return Err(format!(
                "livelock: clients wait for {:?}, a rewrite is running: {}, requests wait for memory: {}",
                waiting().collect::<Vec<_>>(),
                self.server.disk.is_rewriting(),
                self.server.has_waiters_for_memory()
            ));
        }
        if let Some(until) = state.idle_until().filter(|_| !has_acted) {
            // The requests of a client that has left may still wait for demotion or for the allowance.
            let may_wait = self.server.has_tiers() || self.server.has_waiters_for_memory();
            let polls = may_wait && until <= state.now_ns + NAP_MAX_NS;
            if waiting().next().is_none() && !self.server.disk.is_rewriting() && !polls {
                return Ok(true);
            }
            let stalled = waiting().find(|op| !op.may_block);
            if let Some(op) = stalled.filter(|_| until > state.now_ns + NAP_MAX_NS) {
                return Err(format!("all cores sleep, but {op:?} has no reply"));
            }
            self.idle_ns += until.saturating_sub(state.now_ns);
            state.now_ns = until;
        }
        drop(state);
        sim_scheduler::give_way(1000);
        Ok(false)
    }

    fn inject_faults(&mut self) -> Verdict {
        match self.random.below(200) {
            0..4 => self.server.world.state().shuffle_speeds(),
            4..8 => self.server.move_clients(&mut self.random),
            8..12 => self.server.crash(&mut self.random, &mut self.history)?,
            // The next tick is due: epochs of the logs, expiry, timeouts.
            12 => {
                self.server.world.state().now_ns +=
                    pick(&mut self.random, &[1_000_000, 1_000_000_000])
            }
            13..20 if self.rewrites_left > 0 && !self.server.disk.is_rewriting() => {
                self.rewrites_left -= 1;
                self.server.begin_rewrite();
            }
            20..40 if self.server.disk.is_rewriting() => {
                self.server.crash(&mut self.random, &mut self.history)?
            }
            40..50 => self.server.request_epoch(),
            _ => {}
        }
        Ok(())
    }

    /// Prints what the clients have seen, and the logs.
    fn print(&self) {
        for (id, client) in self.clients.iter().enumerate() {
            for record in &client.records {
                let (sent, answered, reply) = (record.sent, record.answered, &record.replies);
                eprintln!(
                    "client {id} from {sent} to {answered:?}: {:?} {reply:?}",
                    record.op
                );
            }
            eprintln!("client {id} pushes: {:?}", client.pushes);
        }
        for file in &self.server.world.state().sockets.files {
            let text = String::from_utf8_lossy(&file.bytes);
            let words = text.lines().filter(|line| !line.starts_with(['*', '$']));
            let words: Vec<_> = words.map(|word| &word[..word.len().min(24)]).collect();
            eprintln!("log: {}", words.join(" "));
        }
    }

    fn run(&mut self) -> Verdict<u64> {
        self.connect(vec![Op::load_libraries()], true);
        self.settle(false)?;
        for _ in 0..3 + self.random.below(5) {
            let pipelines = self.workload.pipelines(&mut self.random);
            let is_reliable = !one_in(&mut self.random, 3);
            self.connect(pipelines, is_reliable);
        }
        self.settle(true)?;
        self.connect(vec![self.workload.read_everything()], true);
        self.settle(false)?;
        self.server.crash(&mut self.random, &mut self.history)?;
        self.history.check(&self.clients)?;
        self.clients
            .iter_mut()
            .for_each(|client| client.close(&self.server));
        self.settle(false)?;
        self.server.check_released()?;
        Ok(self.server.stop())
    }
}

/// Runs one seed, and returns a hash of its schedule.
fn simulate(seed: u64) -> Verdict<u64> {
    simulate_with(seed, |_| ())
}

fn simulate_backpressure(seed: u64) -> Verdict<u64> {
    simulate_with(seed, |config| {
        config.in_flight_memory_limit = [256, 4096, 100_000][seed as usize % 3]
    })
}

fn simulate_with(seed: u64, adjust: impl FnOnce(&mut Config)) -> Verdict<u64> {
    simulate_workload(seed, adjust, |_, _| ())
}

fn simulate_workload(
    seed: u64,
    adjust: impl FnOnce(&mut Config),
    focus: fn(&mut Workload, &mut Random),
) -> Verdict<u64> {
    let mut random = Random::new(!seed);
    let mut config = draw_config(&mut random);
    adjust(&mut config);
    let setup = format!(
        "{} shards, borrow {}, long commands {}, appendonly {} {:?}, maxmemory {}, busy after {} ms, events {}",
        config.shards,
        config.borrow,
        IS_FORCED.get(),
        config.appendonly,
        config.appendfsync,
        config.maxmemory,
        config.busy_reply_threshold_ms,
        config.notify_keyspace_events != 0
    );
    let (quantum, has_replica) = (pick(&mut random, &[15, 50, 200]), !one_in(&mut random, 3));
    let has_logs = config.appendonly;
    let mut simulation = Simulation::start(seed, config, quantum, has_replica);
    simulation.home_cores = simulation
        .home_cores
        .min(pick(&mut random, &[1, 2, 64, 64]));
    focus(&mut simulation.workload, &mut random);
    if simulation.workload.has_slow_disk && has_logs {
        simulation.rewrites_left = 20;
    }
    let outcome = simulation.run();
    if outcome.is_err() && seeds(2).count() == 1 {
        simulation.print();
    }
    World::end();
    outcome.map_err(|problem| format!("seed {seed} ({setup}): {problem}"))
}

/// Runs a scenario with each seed, `few` by default, and reports the first failures.
fn check_seeds<T>(few: u64, scenario: impl Fn(u64) -> Verdict<T>) {
    let failures = seeds(few).filter_map(|seed| scenario(seed).err());
    let failures: Vec<String> = failures.take(10).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn clients_that_mix_all_features_see_one_legal_history() {
    check_seeds(150, simulate);
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn clients_that_mix_writes_and_messages_see_one_legal_history() {
    check_seeds(100, |seed| {
        simulate_workload(seed, |_| (), Workload::focus_on_messages)
    });
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn a_new_script_in_an_exec_lets_no_other_client_into_its_pipeline() {
    simulate_workload(1890, |_| (), Workload::focus_on_messages).unwrap();
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn histories_stay_legal_with_16_shards() {
    check_seeds(10, |seed| {
        simulate_with(seed, |config| {
            config.maxmemory = config.maxmemory / (1 + u64::from(config.shards)) * 17;
            config.shards = 16;
        })
    });
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn histories_stay_legal_under_backpressure() {
    check_seeds(45, simulate_backpressure);
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn backpressure_lets_no_other_client_into_a_short_pipeline() {
    for seed in [219, 253, 313] {
        simulate_backpressure(seed).unwrap();
    }
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn histories_stay_legal_if_every_value_is_cold_after_every_request() {
    let simulate_cold = |seed: u64| {
        simulate_with(seed, |config| {
            (config.tier_stress, config.value_compression) = (true, !seed.is_multiple_of(3));
            config.tier_dir = (seed % 3 != 1).then(std::env::temp_dir);
            config.tier_max_size = u64::from(config.shards) * (8 << 20);
        })
    };
    // In this schedule, a busy script interrupts the WATCH of a cross-shard EXEC.
    simulate_cold(566).unwrap();
    check_seeds(45, simulate_cold);
}

/// In these schedules, a busy script directly follows a script that writes.
#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn a_busy_script_sends_no_event_of_a_write_that_is_not_durable() {
    for seed in [2052, 3955] {
        simulate(seed).unwrap();
    }
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn messages_that_arrive_during_a_subscribers_busy_script_keep_their_order() {
    // In this schedule, the request after the script begins a batch, and more keyspace events arrive before that batch has run.
    simulate(2078).unwrap();
    let simulate_busy_subscribers = |seed| {
        simulate_workload(
            seed,
            |config| {
                config.busy_reply_threshold_ms = 3;
                config.notify_keyspace_events = KEYSPACE_EVENTS;
            },
            Workload::focus_on_busy_subscribers,
        )
    };
    // Few schedules deliver a message both during the script and directly after it. These do.
    for seed in [69, 119, 162, 296] {
        simulate_busy_subscribers(seed).unwrap();
    }
    check_seeds(30, simulate_busy_subscribers);
}

/// The simulated snapshot writer runs only after the scans, so they must not wait for it, however much data they have queued.
#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn a_simulated_rewrite_ends_with_more_data_than_a_scan_normally_queues() {
    const IDLE_MAX_NS: u64 = 5_000_000_000;
    for has_cold_values in [false, true] {
        let mut config = Config::default();
        (config.shards, config.appendonly) = (1, true);
        config.tier_stress = has_cold_values;
        config.tier_dir = has_cold_values.then(std::env::temp_dir);
        config.tier_max_size = 64 << 20;
        config.value_compression = false;
        let mut simulation = Simulation::start(1, config, 200, false);
        let value = "v".repeat(100_000);
        let writes = (0..60).map(|index| Op::line(&format!("SET large{index} {value}")));
        let writer = Client::steady(&simulation.server, 0, 0, vec![writes.collect()]);
        simulation.clients.push(writer);
        simulation.settle(false).unwrap();

        simulation.server.begin_rewrite();
        while !simulation.step(false).unwrap() {
            assert!(
                simulation.idle_ns < IDLE_MAX_NS,
                "the core sleeps although the rewrite has not ended: {:?}",
                simulation.server.state.persistence.saves.under_way()
            );
        }
        simulation.server.stop();
        World::end();
    }
}

/// In this schedule, LRANGE begins inline while another shard has not logged its part of a split transaction.
#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn a_long_read_reveals_no_write_that_is_not_durable() {
    simulate_backpressure(597).unwrap();
}

/// In these schedules, an invalidation follows a worker's reply, or competes with a long string.
#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn long_replies_do_not_reorder_invalidations() {
    for seed in [3092, 3859, 8697] {
        simulate(seed).unwrap();
    }
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn a_seed_replays_exactly() {
    for seed in 0..20 {
        assert_eq!(simulate(seed), simulate(seed), "seed {seed}");
    }
}
