//! The file descriptor budget: what the server needs beside `maxclients`, and the open file limit that follows from it.
//!
//! *Required* descriptors take precedence over clients: under a low hard limit, `maxclients` is reduced. *Headroom* is for peaks, and
//! is requested only as far as the hard limit allows. Without it a peak uses the descriptors of absent clients, and persistence has
//! its spares (`persistence/file.rs`).

use std::sync::LazyLock;

use crate::web;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::{AppendFsync, Config, SetContext, SnapshotFiles};
use slotwise_io::ring::{Backend, Ring};
use slotwise_io::tls::Handshakes;
use slotwise_shard::mesh::Probes;

/// Required for brief uses and the first links: reading /proc, rewriting a configuration file, resolving a name, refusing a client,
/// the link to a primary, a metrics scrape.
const TRANSIENT: usize = 16;
/// Files that a save opens in turn, such as the directory and the manifest. A waiting client may take each one's descriptor.
const SAVE_METADATA: usize = 4;
/// Replication peers and MIGRATE targets that the headroom allows for. Each can have one connection per shard.
const PEERS: usize = 8;
/// Cluster nodes, or servers and Sentinels that a Sentinel monitors, that the headroom allows for. Each has two links.
const NODES: usize = 1000;
/// Clients that fit into the limit which a failed start suggests.
const SUGGESTED_CLIENTS: usize = 16;

/// What is open when the first budget is computed: the standard streams, logs, the crash reporter's pipe, and anything inherited.
static AT_STARTUP: LazyLock<usize> = LazyLock::new(|| {
    // The listing includes its own descriptor. Without /proc, assume that all of the above are open and none is inherited.
    std::fs::read_dir("/proc/self/fd").map_or(8, |open| open.count().saturating_sub(1))
});

/// See the module documentation.
#[derive(PartialEq, Eq)]
pub struct Budget {
    clients: usize,
    required: Vec<(&'static str, usize)>,
    headroom: usize,
}

impl Budget {
    /// For a data server. The first call must precede the creation of listeners and rings.
    pub fn of_server(config: &Config, shards: usize, io_backend: &str) -> Budget {
        let mut budget = Budget::common(config);
        budget.required.extend([
            ("event loops", Ring::DESCRIPTORS * (shards + 1)),
            (
                "input probes",
                Probes::descriptors(shards, io_backend != Backend::Epoll.name()),
            ),
            ("directory lock", 1),
            // The logs, the locks of their directory and their set, and the journal.
            (
                "AOF",
                usize::from(config.appendonly)
                    * (shards + 2 + 2 * usize::from(config.appendfsync == AppendFsync::Always)),
            ),
            ("spares for saving", spares(config, shards)),
            (
                "cluster",
                usize::from(config.has_bus()) * (config.bind.len() + 1),
            ),
            (
                "Sentinel port",
                usize::from(config.is_group()) * (config.bind.len() + 2),
            ),
        ]);
        // BGREWRITEAOF also works with `appendonly no`. A full sync takes a second descriptor of its socket, and a file.
        budget.headroom += rewrite_files(shards) + PEERS * (shards + 2);
        budget.headroom += usize::from(config.has_bus()) * 2 * NODES;
        // The Sentinel port of a member accepts as many clients again.
        budget.headroom += usize::from(config.is_group()) * config.maxclients as usize;
        budget
    }

    /// For a Sentinel.
    pub fn of_sentinel(config: &Config) -> Budget {
        let mut budget = Budget::common(config);
        budget.required.push(("event loops", Ring::DESCRIPTORS));
        budget.headroom += 2 * NODES;
        budget
    }

    fn common(config: &Config) -> Budget {
        let ports = usize::from(config.port != 0) + usize::from(config.tls_port != 0);
        let listeners = ports * config.bind.len() + usize::from(config.unixsocket.is_some());
        let (http, http_connections) = web::descriptors(config);
        Budget {
            clients: config.maxclients as usize,
            required: vec![
                ("process", *AT_STARTUP),
                ("transient", TRANSIENT),
                ("listeners", listeners),
                ("TLS", Handshakes::descriptors(config)),
                ("HTTP", http),
            ],
            headroom: http_connections,
        }
    }

    fn required(&self) -> usize {
        self.required.iter().map(|(_, count)| count).sum()
    }

    /// Raises the open file limit as far as needed and allowed, and returns it.
    fn raise_limit(&self) -> usize {
        let needed = self.clients + self.required();
        sys::raise_open_files(needed as u64, (needed + self.headroom) as u64) as usize
    }

    /// Raises the open file limit at startup, or reduces `maxclients` to what it allows. Fails if no client could connect.
    pub fn apply(&self, config: &mut Config) -> Result<(), String> {
        let (limit, required) = (self.raise_limit(), self.required());
        let uses = self.required.iter().filter(|(_, count)| *count > 0);
        let uses: Vec<_> = uses
            .map(|(name, count)| format!("{name} {count}"))
            .collect();
        log::info!(
            "Open file limit: {limit}. Beside its clients the server needs {required} ({}), and up to {} more at peaks",
            uses.join(", "),
            self.headroom
        );
        if limit <= required {
            return Err(format!(
                "Your current 'ulimit -n' of {limit} is not enough for the server to start. Please increase your open file limit \
                 to at least {}. Exiting.",
                required + self.clients.min(SUGGESTED_CLIENTS)
            ));
        }
        let room = limit - required;
        if room < self.clients {
            log::warn!(
                "You requested maxclients of {} requiring at least {} max file descriptors. The limit is {limit}, so \
                 maxclients has been reduced to {room}. If you need higher maxclients increase 'ulimit -n'.",
                self.clients,
                self.clients + required
            );
            let context = SetContext {
                client_is_local: true,
                loading: false,
            };
            if let Ok(changed) =
                config.set(&[(b"maxclients", room.to_string().as_bytes())], context)
            {
                *config = changed.config;
            }
        }
        Ok(())
    }

    /// Raises the open file limit for CONFIG SET. Refuses a higher `maxclients` that does not fit, and any change that would leave no
    /// descriptor for clients.
    pub(super) fn replace(&self, old: &Budget) -> Result<(), &'static str> {
        if self == old {
            return Ok(());
        }
        let room = self.raise_limit().saturating_sub(self.required());
        if room >= self.clients {
            Ok(())
        } else if self.clients > old.clients {
            Err("the operating system is not able to handle the specified number of clients")
        } else if room == 0 && self.required() > old.required() {
            Err("the open file limit ('ulimit -n') is too low for this setting")
        } else {
            log::warn!(
                "The open file limit now leaves room for {room} clients, fewer than maxclients. Increase 'ulimit -n'."
            );
            Ok(())
        }
    }
}

/// How many descriptors are held in reserve, so that the configured persistence works when all others are in use.
pub fn spares(config: &Config, shards: usize) -> usize {
    // Each output of a snapshot can have a spill file, and one of those is read back at a time.
    match config.snapshot_files {
        _ if config.appendonly => rewrite_files(shards),
        SnapshotFiles::PerShard => 2 * shards + 1 + SAVE_METADATA,
        SnapshotFiles::One => 3 + SAVE_METADATA,
    }
}

/// Per shard: the new log, the base, and either a spill file or a replaced log that is not closed yet.
fn rewrite_files(shards: usize) -> usize {
    3 * shards + SAVE_METADATA
}
