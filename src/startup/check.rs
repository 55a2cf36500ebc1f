//! `slotwise --check-config`: validates the configuration and the files that it names, as startup would.
//!
//! It binds no port, reads no data and changes no file, so it is safe beside a running server.

use std::sync::Arc;

use slotwise_control::bus_login_obstacle;
use slotwise_dispatch::table;
use slotwise_foundation::config::{CommandLine, Loaded};
use slotwise_io::tls;
use slotwise_shard::acl::Users;
use slotwise_store::tier::Disk;

use super::boot::enter_directory;
use super::placement::{Host, Placement};
use super::read_config::{initial_users, read_config};
use super::{cpu_list, sentinel, writable};

/// The option, which may stand anywhere on the command line.
pub(super) const OPTION: &[u8] = b"--check-config";

/// Checks a server's configuration and returns the warnings that startup would log.
pub(super) fn server(line: &CommandLine) -> Result<Vec<String>, String> {
    let (mut loaded, _) = read_config(line, &mut |_, _, _| false)?;
    let config = &loaded.config;
    table::start(config)?;
    loaded.warnings.extend(table::commands().warnings());
    enter_directory(config)?;
    loaded
        .warnings
        .extend(writable::check_data_directory(config)?);
    let users = named_files(&loaded)?;
    loaded.warnings.extend(bus_login_obstacle(config, &users));
    cpu_list::parse(&config.server_cpulist)?;
    let shards = Placement::new(config, &Host::detect())?.shards;
    loaded.warnings.extend(Disk::check(config, shards)?);
    if (config.port, config.tls_port) == (0, 0) && config.unixsocket.is_none() {
        return Err(
            "Configured to not listen anywhere. Set 'port', 'tls-port' or 'unixsocket'.".to_owned(),
        );
    }
    Ok(loaded.warnings)
}

/// Checks a Sentinel's configuration and returns the warnings that startup would log.
pub(super) fn sentinel(line: &CommandLine) -> Result<Vec<String>, String> {
    let (read, _) = sentinel::prepare(line)?;
    named_files(&read.loaded)?;
    Ok(read.loaded.warnings)
}

/// Checks the log file, the ACL file and the certificates, and returns the users.
fn named_files(loaded: &Loaded) -> Result<Users, String> {
    let config = &loaded.config;
    if let Some(path) = &config.logfile {
        writable::check_log_file(path)?;
    }
    let users = initial_users(loaded)?;
    let context = tls::Context::of(&Arc::new(config.clone()));
    context
        .map(|_| users)
        .map_err(|error| format!("Failed to configure TLS: {error}"))
}
