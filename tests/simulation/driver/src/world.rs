//! The state that the driver's tasks share, and the report of a run.

use std::cell::{Cell, RefCell};
use std::fmt::Write;

use kernel::random::Random;
use kernel::{DRIVER, MS, SECOND, Time, with};

use crate::checker::Operation;
use crate::connection::{Connection, Reply};
use crate::console::CONSOLES;
use crate::deletions::Deletions;
use crate::executor::{now, random, sleep};
use crate::faults::Fault;
use crate::group;
use crate::health::Node;
use crate::machine::Machine;
use crate::setup::{Mode, Setup};
use crate::workload::TAGS;

/// Longer than any fault lasts, so that no administrative command takes effect after its sender has given up.
const COMMAND_TIMEOUT: Time = 20 * SECOND;
/// How long the servers may take to recover.
const RECOVERY_TIMEOUT: Time = 40 * SECOND;

/// The error says what went wrong, or what has not happened yet.
pub type Result<T = ()> = std::result::Result<T, String>;

pub struct World {
    pub setup: Setup,
    pub machines: Vec<Machine>,
    /// The operator's hosts.
    pub consoles: Vec<Machine>,
    /// The faults of this round.
    pub faults: RefCell<Vec<Fault>>,
    /// How many of them are in progress.
    pub active_faults: Cell<usize>,
    /// A procedure of the runbook is in progress. The operator finishes one before the next.
    pub is_operator_busy: Cell<bool>,
    /// The cluster after the last procedure of this round.
    pub after_procedure: Cell<Option<Vec<Node>>>,
    /// `redis-cli --cluster fix` has run in the default mode, where it can lose writes to open slots.
    pub has_unsafe_fix: Cell<bool>,
    /// How many members of a standalone group have lost all their files in this round.
    pub wipes: Cell<usize>,
    pub history: RefCell<Vec<Operation>>,
    /// Clients send without pausing until this time.
    pub burst_end: Cell<Time>,
    pub round_start: Cell<Time>,
    /// For each hash tag, whether its slot migrates in this round.
    pub migrating: [Cell<bool>; TAGS.len()],
    pub deletions: Deletions,
    /// Some keys of a migrating slot may have been lost. No round follows.
    pub is_slot_partial: Cell<bool>,
    pub is_verbose: bool,
    /// The first fault of every round, if the command line names one.
    pub forced_fault: Option<Fault>,
}

impl World {
    pub fn new(
        seed: u64,
        is_verbose: bool,
        forced_fault: Option<Fault>,
        forces_waits: bool,
        is_group: bool,
    ) -> Self {
        let (setup, random) = Setup::choose(seed, forces_waits, is_group);
        World::with_setup(setup, random, is_verbose, forced_fault)
    }

    pub fn with_setup(
        setup: Setup,
        random: Random,
        is_verbose: bool,
        forced_fault: Option<Fault>,
    ) -> Self {
        kernel::shared::install(setup.kernel(random));
        World {
            machines: setup.hosts().map(Machine::new).collect(),
            consoles: (setup.hosts().end..)
                .take(CONSOLES)
                .map(Machine::new)
                .collect(),
            faults: RefCell::default(),
            active_faults: Cell::default(),
            is_operator_busy: Cell::default(),
            after_procedure: Cell::default(),
            has_unsafe_fix: Cell::default(),
            setup,
            wipes: Cell::default(),
            history: RefCell::default(),
            burst_end: Cell::default(),
            round_start: Cell::default(),
            migrating: Default::default(),
            deletions: Deletions::default(),
            is_slot_partial: Cell::default(),
            is_verbose,
            forced_fault,
        }
    }

    pub fn machine(&self, host: usize) -> &Machine {
        let mut all = self.machines.iter().chain(&self.consoles);
        all.nth(host - 1).expect("a host")
    }

    /// Whether the servers run without lossless mode for at least a part of this round.
    pub fn has_default_mode(&self) -> bool {
        self.setup.mode != Mode::Lossless || self.faults.borrow().contains(&Fault::ModeSwitch)
    }

    pub fn random_host(&self) -> usize {
        random(|it| self.setup.random_host(it))
    }

    /// Starts a server, each time with a newly chosen number of shards.
    pub fn start(&self, host: usize) {
        let counts: &[usize] = match self.setup.forces_waits {
            true => &[1, 2, 2, 2, 3],
            false => &[1, 1, 1, 1, 2, 2, 2, 2, 3, 5],
        };
        let shards = random(|it| it.pick(counts));
        note(format!("node {host} starts with {shards} shards"));
        let mut arguments = format!("{} --shards {shards}", self.setup.arguments);
        if self.setup.is_group {
            arguments += &group::arguments(self);
        }
        self.machine(host).start(&arguments);
    }

    /// Sends an administrative command.
    pub async fn call(&self, host: usize, command: &str) -> Result<Reply> {
        let idle = &self.machine(host).connection;
        let mut connection = idle
            .take()
            .filter(|it| !it.is_closed())
            .unwrap_or_else(|| Connection::open(host));
        let deadline = now() + COMMAND_TIMEOUT;
        let no_reply = || format!("node {host} does not answer {command}");
        connection
            .established(now() + 100 * MS)
            .await
            .ok_or_else(no_reply)?;
        connection
            .send(command, deadline)
            .await
            .ok_or_else(no_reply)?;
        let reply = connection
            .receive(1, deadline)
            .await
            .ok_or_else(no_reply)?
            .remove(0);
        idle.set(Some(connection));
        if self.is_verbose {
            note(format!("node {host}: {command}: {reply:?}"));
        }
        match reply {
            Reply::Error(error) => Err(format!("node {host} answers {command} with {error}")),
            reply => Ok(reply),
        }
    }

    /// Repeats `attempt` until it succeeds. Fails the run if that takes too long.
    pub async fn eventually<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T>) -> T {
        let start = now();
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(reason) if now() > start + RECOVERY_TIMEOUT => {
                    self.log_state().await;
                    self.fail(&format!("no recovery: {reason}"))
                }
                Err(_) => sleep(50 * MS..150 * MS + (now() - start) / 4).await,
            }
        }
    }

    pub async fn log_state(&self) {
        for host in self.setup.hosts() {
            for command in ["INFO replication group", "CLUSTER INFO", "CLUSTER NODES"] {
                if let Ok(Reply::Text(text)) = self.call(host, command).await {
                    let text = format!("{command}:\n{}", text.replace("\r\n", " "));
                    with(|kernel| kernel.log.push((kernel.now, host, text)));
                }
            }
        }
    }

    /// Prints the merged log of all hosts, and then the driver's part alone.
    pub fn print_log(&self) {
        let (mut all, mut schedule) = (String::new(), String::new());
        for (time, host, text) in with(|kernel| kernel.log.clone()) {
            if host == DRIVER {
                writeln!(all, "{} == {text}", seconds(time)).unwrap();
                writeln!(schedule, "{} {text}", seconds(time)).unwrap();
            } else {
                writeln!(all, "{} [{host}] {}", seconds(time), text.trim_end()).unwrap();
            }
        }
        eprintln!("{all}\n{:?}", self.setup);
        if !self.is_verbose {
            eprintln!("\nFault schedule:\n{schedule}");
        }
    }

    pub fn fail(&self, reason: &str) -> ! {
        self.machines
            .iter()
            .chain(&self.consoles)
            .for_each(Machine::kill);
        self.print_log();
        eprintln!("{reason}");
        std::process::exit(1)
    }
}

/// Adds a line to the log.
pub fn note(text: String) {
    with(|kernel| kernel.log.push((kernel.now, DRIVER, text)));
}

pub fn seconds(time: Time) -> String {
    format!("{:.6}", time as f64 / SECOND as f64)
}
