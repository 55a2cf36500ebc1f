//! Finds out whether the target of a migration can store arrays and module types, if it is Redis or Valkey.
//!
//! Redis only logs an imported command that fails, and then takes the slots without that key. So the source has to know in
//! advance. It opens a separate connection, and sends one write command of each module without arguments: the error tells
//! whether the command exists. Rejected: MODULE LIST, which a migration user may not run, and which gives Valkey's
//! incompatible Bloom module the same name as Redis's.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use super::channel::Surroundings;
use slotwise_cluster::migration::ForeignTarget;
use slotwise_cluster::migration::transfer::Signals;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::module::Module;
use slotwise_foundation::resp::write_command;
use slotwise_store::keyspace::{Peer, built_in_modules};

/// The limit for connecting, and again for the replies. The copy waits meanwhile.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for each reply.
const REPLY_BYTES_MAX: usize = 4096;

/// Returns a cell that a thread fills. Without a foreign target it is filled at once: Slotwise fails the job by itself.
pub(super) fn describe(target: Option<ForeignTarget>, around: Surroundings) -> Arc<OnceLock<Peer>> {
    let is_valkey = target.as_ref().is_some_and(|target| target.is_valkey);
    let peer = move |(has_arrays, modules)| Peer {
        is_valkey,
        has_arrays,
        modules,
    };
    let modules = built_in_modules();
    let Some(target) = target else {
        return Arc::new(peer((true, modules)).into());
    };
    let unknown = move |error: io::Error| {
        log::warn!(
            "Can't ask the target of a slot migration for its modules: {error}. The job fails if a key needs one"
        );
        peer((false, Vec::new()))
    };
    let cell = Arc::new(OnceLock::new());
    let filled = cell.clone();
    let started = Helper::named("slots-probe").spawn(move || {
        filled.get_or_init(|| ask(&target, modules, &around).map_or_else(unknown, peer));
        around.links.wake_cores();
    });
    if let Err(error) = started {
        cell.get_or_init(|| unknown(error));
    }
    cell
}

/// Whether the target has arrays, and those of `modules` that it has.
fn ask(
    target: &ForeignTarget,
    modules: Vec<Module>,
    around: &Surroundings,
) -> io::Result<(bool, Vec<Module>)> {
    let mut client = around.connect(&target.ip.to_string(), target.port, TIMEOUT)?;
    client.reply_max = REPLY_BYTES_MAX;
    let auth = around.auth_request(target.secret);
    let mut requests = auth.clone().unwrap_or_default();
    write_command(&mut requests, &[b"ARSET"]);
    for module in &modules {
        write_command(&mut requests, &[command_of(*module)]);
    }
    client.stream.send_all(requests)?;
    let began = Instant::now();
    let mut next_reply = || client.receive(TIMEOUT.saturating_sub(began.elapsed()), &|| Ok(()));
    if auth.is_some() {
        next_reply()??;
    }
    let mut next_exists = || command_exists(next_reply()??.line().unwrap_or_default());
    let has_arrays = next_exists()?;
    let mut present = Vec::new();
    for module in modules {
        present.extend(next_exists()?.then_some(module));
    }
    Ok((has_arrays, present))
}

/// A write command that identifies a module. Valkey's Bloom module has no cuckoo filter.
fn command_of(module: Module) -> &'static [u8] {
    match module {
        Module::TimeSeries => b"TS.ADD",
        Module::Json => b"JSON.SET",
        Module::VectorSet => b"VADD",
        Module::Bloom => b"CF.ADD",
        Module::Search => b"FT.SUGADD",
    }
}

/// Interprets the reply to a command without arguments. Permissions are only checked for commands that exist.
fn command_exists(line: &[u8]) -> io::Result<bool> {
    if line.starts_with(b"ERR wrong number of arguments") || line.starts_with(b"NOPERM") {
        Ok(true)
    } else if line.starts_with(b"ERR unknown command") {
        Ok(false)
    } else {
        Err(io::Error::other(line.escape_ascii().to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_definite_reply_decides_whether_a_command_exists() {
        for (line, exists) in [
            (
                "ERR wrong number of arguments for 'cf.add' command",
                Some(true),
            ),
            ("NOPERM User mover has no permissions", Some(true)),
            ("ERR unknown command 'CF.ADD'", Some(false)),
            ("NOAUTH Authentication required.", None),
            ("", None),
        ] {
            assert_eq!(command_exists(line.as_bytes()).ok(), exists, "{line}");
        }
    }
}
