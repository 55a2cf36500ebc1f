//! CONFIG SET and CONFIG REWRITE: the process first, then all cores.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use slotwise_cluster::address::IpText;
use slotwise_foundation::base::{allocator, sys};
use slotwise_foundation::config::{Changed, Config, SetContext, SetError};
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::ServerState;
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk};
use slotwise_store::persistence::aof::manifest::Durability;
use slotwise_store::persistence::aof::rewrite::durability;
use slotwise_store::persistence::aof::set;

use super::admin::Admin;
use super::cluster::bus_login_obstacle;
use super::config_files::{current_text, rewritten_config};
use super::context::Context;
use super::core::Control;
use super::descriptors::Budget;
use super::group_users::Files;
use super::listen::Hosts;
use super::tls::Renewed;
use super::tls::load_tls;

/// The core and ticket of a client's request.
type Asker = (u16, u64);

/// A change whose blocking steps are done.
struct Prepared {
    config: Config,
    /// Whether the command names `requirepass`, even with the value that it already has.
    sets_password: bool,
    tls: Option<Renewed>,
    /// The directive that changes the listeners, and the addresses of `bind`.
    listeners: Option<(&'static str, Hosts)>,
}

impl Control {
    /// CONFIG SET: applies the change to the process, then tells all cores; `asker` is answered when they know. If one part fails,
    /// the whole change is refused.
    pub(super) fn set_config(&mut self, asker: Asker, pairs: &[(Vec<u8>, Vec<u8>)], local: bool) {
        let context = SetContext {
            client_is_local: local,
            loading: self.replication.upstream.is_loading(&self.cx),
        };
        let changed = match validate(&self.cx, pairs, context) {
            Ok(changed) => changed,
            Err(error) => return refuse(&self.cx, asker, error),
        };
        if let Some(bus) = &self.bus
            && changed.config.cluster_lossless
            && !self.cx.config.cluster_lossless
            && let Err(reason) = bus.check_lossless_support()
        {
            return refuse(
                &self.cx,
                asker,
                SetError::failed("cluster-lossless", reason),
            );
        }
        let moves = changed.names.contains(&"dir");
        if !changed.names.iter().any(|name| blocks(name)) {
            return self.apply_config(asker, prepare(changed), None);
        }
        let job = move || {
            let directory = std::env::current_dir().ok().filter(|_| moves);
            (directory, prepare(changed))
        };
        self.admin
            .offload(&self.cx, job, move |control, (directory, prepared)| {
                control.apply_config(asker, prepared, directory)
            });
    }

    /// Continues after `prepare`. `old_directory` is restored if the change fails.
    fn apply_config(
        &mut self,
        asker: Asker,
        prepared: Result<Prepared, SetError>,
        old_directory: Option<PathBuf>,
    ) {
        let sets_password = prepared
            .as_ref()
            .is_ok_and(|prepared| prepared.sets_password);
        let config = prepared
            .and_then(|prepared| self.apply_to_listeners(prepared))
            .and_then(|config| self.with_oom_score(config));
        let config = match (config, old_directory) {
            (Ok(config), _) => config,
            (Err(error), None) => return refuse(&self.cx, asker, error),
            (Err(error), Some(directory)) => {
                let restore = move || std::env::set_current_dir(directory);
                return self.admin.offload(&self.cx, restore, move |control, _| {
                    // nodes.conf may have been saved in the other directory meanwhile.
                    if let Some(bus) = &mut control.bus {
                        bus.reconfigure(&mut control.cx, true);
                    }
                    refuse(&control.cx, asker, error);
                });
            }
        };
        let (before, now) = (durability(&self.cx.config), durability(&config));
        if before == now {
            return self.commit_config(asker, config, sets_password);
        }
        let server = self.cx.server.clone();
        let record = move || note_durability(&server, now);
        self.admin.offload(&self.cx, record, move |control, ()| {
            control.commit_config(asker, config, sets_password)
        });
    }

    fn apply_to_listeners(&mut self, prepared: Prepared) -> Result<Config, SetError> {
        if let Some((name, hosts)) = prepared.listeners {
            if let Err(error) = self.acceptor.rebind(&mut self.cx, &prepared.config, &hosts) {
                log::warn!("{error}");
                let reason = match name {
                    "port" | "tls-port" => "Unable to listen on this port. Check server logs.",
                    _ => "Failed to bind to specified addresses.",
                };
                return Err(SetError::failed(name, reason));
            }
            self.cx.hosts = hosts;
        }
        self.cx.use_tls(prepared.tls);
        Ok(prepared.config)
    }

    /// Sets the process's out-of-memory score if `config` asks for another one.
    fn with_oom_score(&mut self, config: Config) -> Result<Config, SetError> {
        let asks = |config: &Config| (config.oom_score_adj, config.oom_score_adj_values);
        if asks(&config) != asks(&self.cx.config)
            && let Err(error) = self
                .cx
                .oom_score
                .apply(&config, self.replication.upstream.is_replica())
        {
            log::warn!("Unable to write oom_score_adj: {error}");
            return Err(SetError::failed(
                "oom-score-adj",
                "Failed to apply new oom_score_adj configuration, check server logs.",
            ));
        }
        Ok(config)
    }

    /// Puts the new configuration in force.
    fn commit_config(&mut self, asker: Asker, mut config: Config, sets_password: bool) {
        // The role may have changed while the worker was busy.
        if config.replicaof != self.cx.config.replicaof {
            config = config.with_primary(self.cx.config.replicaof.clone());
        }
        // So may the cgroup's limit, and `maxmemory` may have been set to `auto`.
        let cgroup_limit = self.cx.server.cgroup_memory_limit.load(Ordering::Relaxed);
        let config = Arc::new(config.with_cgroup_limit(cgroup_limit));
        let old = std::mem::replace(&mut self.cx.config, config);

        // ACL SETUSER may have removed the password since it was last set, so the same value can be a change too.
        let password = &self.cx.config.requirepass;
        if old.requirepass != *password || sets_password && self.cx.users.contradict(password) {
            self.take_required_password();
        }
        super::logging::configure(&self.cx.config);
        self.acceptor.configure(&self.cx.config);
        self.admin.update_title(&self.cx.config);
        self.replication
            .replicas
            .publish_replicas(&self.cx, &self.replication.stream);
        let round = self
            .cx
            .ask_all(CoreAsk::Configure(self.cx.config.clone()), None);
        let has_moved = old.dir != self.cx.config.dir;
        if let Some(bus) = &mut self.bus
            && bus.reconfigure(&mut self.cx, has_moved)
        {
            // The cores get a new slot map after the configuration.
            bus.commit(&mut self.cx, &mut self.replication, move |_, cx, map| {
                cx.answer_after(map.unwrap_or(round), asker, CoreAnswer::Done);
            });
        } else {
            self.cx.answer_after(round, asker, CoreAnswer::Done);
        }
    }
}

fn refuse(cx: &Context, (core, ticket): Asker, error: SetError) {
    cx.answer(
        core,
        ticket,
        CoreAnswer::Failed(ErrorReply::from(error).as_bytes().to_vec()),
    );
}

/// Parses a change, and raises the open file limit for it.
fn validate(
    cx: &Context,
    pairs: &[(Vec<u8>, Vec<u8>)],
    context: SetContext,
) -> Result<Changed, SetError> {
    let pairs: Vec<(&[u8], &[u8])> = pairs
        .iter()
        .map(|(name, value)| (&name[..], &value[..]))
        .collect();
    let changed = cx.config.set(&pairs, context)?;
    if let Some(name) = changed
        .names
        .iter()
        .find(|it| **it == "cluster-announce-ip")
    {
        IpText::announced(&changed.config.cluster_announce_ip)
            .map_err(|reason| SetError::failed(name, reason))?;
    }
    if !cx.config.cluster_bus_port_protected_mode
        && let Some(reason) = bus_login_obstacle(&changed.config, &cx.users)
    {
        return Err(SetError::failed("cluster-bus-port-protected-mode", reason));
    }
    for warning in &changed.warnings {
        log::warn!("{warning}");
    }
    let budget = |config| Budget::of_server(config, cx.links.shards(), cx.server.about.io_backend);
    if let Err(reason) = budget(&changed.config).replace(&budget(&cx.config)) {
        let name = changed.names.iter().find(|name| **name == "maxclients");
        return Err(SetError::failed(name.unwrap_or(&changed.names[0]), reason));
    }
    Ok(changed)
}

/// Whether `prepare` has work to do for this directive.
fn blocks(name: &str) -> bool {
    matches!(name, "dir" | "jemalloc-bg-thread" | "port" | "bind") || name.starts_with("tls-")
}

/// The blocking steps of a change: joining jemalloc's threads, changing the directory, reading certificates, resolving names.
fn prepare(changed: Changed) -> Result<Prepared, SetError> {
    let Changed {
        mut config, names, ..
    } = changed;
    if names.contains(&"jemalloc-bg-thread") {
        allocator::free_in_background(config.jemalloc_bg_thread);
    }
    if names.contains(&"dir") {
        let failed = |error: std::io::Error| SetError::failed("dir", error.to_string());
        if config.has_bus() {
            may_write_in(&config.dir).map_err(failed)?;
        }
        std::env::set_current_dir(&config.dir).map_err(failed)?;
        if let Ok(directory) = std::env::current_dir() {
            config = config.with_directory(directory.as_os_str().as_encoded_bytes());
        }
    }
    let rebinds = names
        .iter()
        .find(|name| matches!(**name, "port" | "tls-port" | "bind"));
    Ok(Prepared {
        sets_password: names.contains(&"requirepass"),
        tls: load_tls(&config, &names)?,
        listeners: rebinds.map(|name| (*name, Hosts::resolve(&config))),
        config,
    })
}

/// CONFIG REWRITE.
pub(super) fn rewrite_config(cx: &Context, admin: &mut Admin, asker: Asker, all: bool) {
    let sources = admin.sources();
    let saved_role = admin.saved_role();
    let server = cx.server.clone();
    let config = cx.config.clone();
    let users = cx.users.clone();
    let rewrite = move || -> Result<(), Vec<u8>> {
        let file = sources.file.as_ref();
        let file = file.ok_or("ERR The server is running without a config file")?;
        let failed = |error: &dyn std::fmt::Display| {
            // A Sentinel sends this command in a failover, and ignores the reply.
            log::warn!("CONFIG REWRITE failed: {error}");
            format!("ERR Rewriting config file: {error}")
        };
        let old = current_text(&file.path).map_err(|error| failed(&error))?;
        let rewritten =
            rewritten_config(&sources, &old, &config, &users, all).map_err(|reason| {
                match saved_role.save_if_changed(&file.path, &old, &config) {
                    Ok(false) => failed(&reason),
                    Ok(true) => failed(&format!("{reason}. Only 'replicaof' was saved")),
                    Err(error) => failed(&format!(
                        "{reason}. 'replicaof' was not saved either: {error}"
                    )),
                }
            })?;
        // Before the file names the new `dir`: the next start reads only what it finds there.
        let has_moved = relocate_aof(&server, &config).map_err(|error| failed(&error))?;
        sys::replace_file(&file.path, &rewritten.text).map_err(|error| failed(&error))?;
        saved_role.note_saved(&config);
        for warning in rewritten.warnings {
            log::warn!("CONFIG REWRITE has saved the file, but {warning}.");
        }
        if has_moved {
            let status = &server.persistence;
            status.log.rewrites.want(status.saves.under_way().is_some());
        }
        Ok(())
    };
    if !cx.config.is_group() || cx.config.aclfile.is_some() {
        return admin.save(cx, asker, rewrite);
    }
    // The file has the users, and a member of a group keeps track of which of their changes are saved.
    let users = cx.users.clone();
    let config = cx.config.clone();
    let job = move || rewrite().map(|()| Files::of(&users, &config));
    let (core, ticket) = asker;
    admin.offload(cx, job, move |control, outcome| match outcome {
        Ok(files) => control.note_saved_users(files, move |control| {
            control.cx.answer(core, ticket, CoreAnswer::Done)
        }),
        Err(text) => control.cx.answer(core, ticket, CoreAnswer::Failed(text)),
    });
}

/// `dir` has changed while the server runs, and the next start may look there: makes the append-only files known in
/// the new directory, into which the next rewrite brings them. True if they lie elsewhere now; an error if that start
/// would not find them.
pub(super) fn relocate_aof(server: &ServerState, config: &Config) -> Result<bool, String> {
    let status = &server.persistence;
    let place = set::directory(&config.dir, &config.appenddirname);
    let mut set = status.log.lock_set();
    let Some(set) = set.as_mut().filter(|set| set.directory() != place) else {
        return Ok(false);
    };
    let moved = set.move_to(&place).map(|()| true);
    moved.map_err(|error| {
        let text = format!(
            "Can't move the append-only files from '{}', so a restart in '{}' will not find them: {error}",
            set.directory().display(),
            config.dir.display()
        );
        log::warn!("{text}");
        text
    })
}

/// Tells a startup that is still loading which policy the logs begin with. Later the first core applies a change.
fn note_durability(server: &ServerState, durability: Durability) {
    let log = &server.persistence.log;
    let _set = log.lock_set(); // startup reads `always` under this lock
    log.always
        .store(durability == Durability::Always, Ordering::Relaxed);
}

/// Whether files can be written in a directory. A cluster node that cannot write nodes.conf there would have to stop.
fn may_write_in(directory: &Path) -> std::io::Result<()> {
    let probe = directory.join(format!("temp-{}.probe", std::process::id()));
    std::fs::write(&probe, b"x")?;
    std::fs::remove_file(probe)
}
