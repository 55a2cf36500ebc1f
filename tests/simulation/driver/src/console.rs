//! Runs the real `redis-cli --cluster` in the simulation, on a host of its own.

use std::fs;

use kernel::host::address;
use kernel::{SECOND, Time, with};

use crate::connection::PORT;
use crate::executor::{now, random, until};
use crate::machine::Machine;
use crate::world::{Result, World, note};

/// One for each fault of a round, and one for the source of an import.
pub const CONSOLES: usize = 5;
/// The tool has no timeouts, so the operator ends it after this long.
const PATIENCE: Time = 3 * SECOND;

pub fn endpoint(host: usize) -> String {
    format!("{}:{PORT}", address(host))
}

/// Takes a free console. Clearing `is_busy` returns it.
pub fn reserve(world: &World) -> &Machine {
    let free = world.consoles.iter().find(|it| !it.is_busy.replace(true));
    free.expect("each fault has a console")
}

/// Runs the tool to its end.
pub async fn run(world: &World, arguments: &str) -> Result {
    run_until(world, arguments, None, 10 * PATIENCE).await
}

/// In half of the runs, kills the tool at a random one of its first `calls` system calls.
pub async fn run_or_interrupt(world: &World, arguments: &str, calls: u64) -> Result {
    // Reading the state of the cluster comes first, and changes nothing.
    let skipped = 16 * world.machines.len() as u64;
    let limit = random(|it| it.one_in(2).then(|| skipped + it.range(0..calls)));
    run_until(world, arguments, limit, PATIENCE).await
}

async fn run_until(world: &World, arguments: &str, calls: Option<u64>, timeout: Time) -> Result {
    let console = reserve(world);
    note(format!("redis-cli --cluster {arguments}"));
    console.start_tool(&format!("--cluster {arguments}"));
    with(|kernel| kernel.hosts[console.host].process.pause_after = calls);
    let has_stopped = || {
        let is_paused = with(|kernel| kernel.hosts[console.host].process.is_paused);
        (is_paused || !console.is_running()).then_some(())
    };
    until(now() + timeout, has_stopped).await;
    console.kill();
    console.is_busy.set(false);
    let output = fs::read_to_string(console.path("output")).unwrap();
    let last_line = output.trim_end().lines().last().unwrap_or("").to_owned();
    with(|kernel| kernel.log.push((kernel.now, console.host, output)));
    let verb = arguments.split(' ').next().unwrap();
    let outcome = match console.exit_code.get() {
        Some(0) => Ok(()),
        Some(_) => Err(format!("{verb} has failed: {last_line}")),
        None => Err(format!("{verb} was interrupted")),
    };
    note(
        outcome
            .clone()
            .err()
            .unwrap_or(format!("{verb} has succeeded")),
    );
    outcome
}
