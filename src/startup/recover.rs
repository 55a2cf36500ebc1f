//! Bringing back the data set of a server with append-only files, and handing it to the cores.
//!
//! The cores serve what needs no data meanwhile; nothing reaches the shards before all of it is there.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::{Mutex, PoisonError};

use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::config::Config;
use slotwise_recovery::{Choice, Recovered};
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::SharedLinks;
use slotwise_shard::{ServerState, usage};
use slotwise_store::keyspace::Keyspace;
use slotwise_store::persistence::file::Disk;
use slotwise_store::persistence::rdb::Dialect;
use slotwise_store::persistence::snapshot::{self, About, Header};

/// Reads what was chosen, and adds its function libraries. Nothing comes back when the server is told to stop
/// meanwhile. The text of an error is for whoever started the server.
pub(super) fn bring_back(
    choice: Choice,
    config: &Arc<Config>,
    shards: usize,
    server: &ServerState,
) -> Result<Option<Recovered>, String> {
    let status = &server.persistence;
    let Some(recovered) = slotwise_recovery::recover(choice, config, shards, status)? else {
        return Ok(None);
    };
    slotwise_recovery::functions::apply(&recovered.functions, &server.scripts)?;
    Ok(Some(recovered))
}

/// Writes the share of each shard as the base of its append-only file, side by side, and waits until they are on disk.
/// Nobody serves the shares yet. The names count when a manifest lists them.
pub(super) fn write_bases(
    disk: &dyn Disk,
    bases: &[PathBuf],
    keyspaces: &mut [Keyspace],
    config: &Config,
    server: &ServerState,
) -> io::Result<()> {
    let functions = server.persistence.functions.sources();
    let (used_memory, now) = (server.observatory.used_memory(), unix_ms());
    let write = |shard: usize, path: &Path, keyspace: &Keyspace| {
        let about = About {
            header: Header {
                now,
                used_memory,
                aof_base: true,
                aof_enabled: None,
                // They are the server's, not a shard's: one file has them.
                functions: if shard == 0 {
                    functions.clone()
                } else {
                    Vec::new()
                },
                stream: None,
                position: server.persistence.position.known(),
                upstream: None,
            },
            dialect: Dialect::Redis,
            compress: config.rdbcompression,
            check_sum: config.rdbchecksum,
            incremental_sync: true,
            key_delay_us: 0,
            usage: &|entry| usage(entry, config, now),
        };
        let mut output = disk.create(path)?;
        snapshot::write(&mut *output, &[keyspace], &about)?;
        output.sync()
    };
    let pending = Mutex::new(bases.iter().zip(keyspaces.iter_mut()).enumerate());
    let next = || {
        pending
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .next()
    };
    let work = || {
        std::iter::from_fn(next)
            .try_for_each(|(shard, (path, keyspace))| write(shard, path, keyspace))
    };
    std::thread::scope(|scope| {
        // This thread writes too, so the files are written even if no other can be started.
        let threads: Vec<_> = (1..bases.len())
            .map_while(|_| Helper::named("base").spawn_scoped(scope, work).ok())
            .collect();
        work()?;
        threads.into_iter().try_for_each(|thread| {
            let failed = |_| Err(io::Error::other("a writer thread failed"));
            thread.join().unwrap_or_else(failed)
        })
    })
}

/// Gives each core its shard's share.
pub(super) fn hand_over(keyspaces: Vec<Keyspace>, links: &SharedLinks) {
    for (core, keyspace) in links.shard_cores().iter().zip(keyspaces) {
        core.mail(CoreMessage::Adopt(Box::new(keyspace)));
        core.wake_by_event();
    }
}
