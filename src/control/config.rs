//! CONFIG SET and CONFIG REWRITE: the process first, then all cores.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::base::{allocator, sys};
use crate::config::{Changed, Config, SetContext, SetError};
use crate::mesh::message::{CoreAnswer, CoreAsk};
use crate::persistence::aof::manifest::Durability;
use crate::persistence::aof::rewrite::durability;
use crate::persistence::aof::set;
use crate::resp::ErrorReply;

use super::context::Context;
use super::core::Control;
use super::descriptors::Budget;
use super::tls::load_tls;
use super::users::user_lines;

impl Context {
    /// `dir` has changed while the server runs, and the next start may look there: makes the append-only files known in
    /// the new directory, into which the next rewrite brings them. True if they lie elsewhere now; an error if that start
    /// would not find them.
    pub(super) fn relocate_aof(&self) -> Result<bool, String> {
        let status = &self.observatory.snapshots;
        let place = set::directory(&self.config.dir, &self.config.appenddirname);
        let mut set = status.log.lock_set();
        let Some(set) = set.as_mut().filter(|set| set.directory() != place) else {
            return Ok(false);
        };
        let moved = set.move_to(&place).map(|()| true);
        moved.map_err(|error| {
            let text = format!(
                "Can't move the append-only files from '{}', so a restart in '{}' will not find them: {error}",
                set.directory().display(),
                self.config.dir.display()
            );
            log::warn!("{text}");
            text
        })
    }
}

impl Control {
    /// CONFIG SET: applies the change here, then tells all cores; `asker` is answered when they know.
    pub(super) fn set_config(
        &mut self,
        asker: (u16, u64),
        pairs: &[(Vec<u8>, Vec<u8>)],
        local: bool,
    ) {
        let pairs: Vec<(&[u8], &[u8])> = pairs
            .iter()
            .map(|(name, value)| (&name[..], &value[..]))
            .collect();
        let context = SetContext {
            client_is_local: local,
            loading: self.replication.upstream.is_loading(&self.cx),
        };
        let changed = self.cx.config.set(&pairs, context);
        let changed = changed.and_then(|changed| self.carry_out(changed));
        let changed = changed.and_then(|config| self.with_oom_score(config));
        match changed {
            Ok(config) => {
                let config = Arc::new(config);
                let old = std::mem::replace(&mut self.cx.config, config);
                note_weaker_durability(&self.cx, &old);
                if old.requirepass != self.cx.config.requirepass {
                    self.take_required_password();
                }
                super::logging::configure(&self.cx.config);
                if let Some(title) = &mut self.title {
                    title.show(&self.cx.config);
                }
                self.replication
                    .replicas
                    .publish_replicas(&self.cx, &self.replication.stream);
                let round = self
                    .cx
                    .ask_all(CoreAsk::Configure(self.cx.config.clone()), None);
                let has_moved = old.dir != self.cx.config.dir;
                if let Some(bus) = &mut self.bus {
                    bus.reconfigure(&mut self.cx, has_moved);
                }
                match &mut self.bus {
                    Some(bus) if has_moved => {
                        bus.commit(&mut self.cx, &mut self.replication, move |_, cx, _| {
                            cx.answer_after(round, asker, CoreAnswer::Done)
                        });
                    }
                    _ => self.cx.answer_after(round, asker, CoreAnswer::Done),
                }
            }
            Err(error) => {
                let error = ErrorReply::from(error);
                self.cx.answer(
                    asker.0,
                    asker.1,
                    CoreAnswer::Failed(error.as_bytes().to_vec()),
                );
            }
        }
    }

    /// Applies a change of the configuration to the process, before the new values are in force. If one part fails the
    /// whole change is refused, and nothing of it stays.
    fn carry_out(&mut self, changed: Changed) -> Result<Config, SetError> {
        for warning in &changed.warnings {
            log::warn!("{warning}");
        }
        let directory = std::env::current_dir();
        let addresses = changed
            .names
            .iter()
            .find(|name| matches!(**name, "port" | "tls-port" | "bind"))
            .copied();
        let names = changed.names.clone();
        if let Some(bus) = self
            .bus
            .as_ref()
            .filter(|_| changed.config.cluster_lossless && !self.cx.config.cluster_lossless)
        {
            bus.check_lossless_support()
                .map_err(|reason| SetError::failed("cluster-lossless", reason))?;
        }
        let budget = |config: &Config| {
            Budget::of_server(
                config,
                self.cx.links.shards(),
                self.cx.observatory.about.io_backend,
            )
        };
        if let Err(reason) = budget(&changed.config).replace(&budget(&self.cx.config)) {
            let name = names.iter().find(|name| **name == "maxclients");
            return Err(SetError::failed(name.unwrap_or(&names[0]), reason));
        }
        let config = carry_out(changed)?;
        let tls = load_tls(&config, &names)?;
        let Some(name) = addresses else {
            self.cx.use_tls(tls);
            return Ok(config);
        };
        if let Err(error) = self.acceptor.rebind(&mut self.cx, &config) {
            log::warn!("{error}");
            if let Ok(directory) = directory {
                let _ = std::env::set_current_dir(directory); // it was the working directory a moment ago
            }
            let reason = match name {
                "port" | "tls-port" => "Unable to listen on this port. Check server logs.",
                _ => "Failed to bind to specified addresses.",
            };
            return Err(SetError::failed(name, reason));
        }
        self.cx.use_tls(tls);
        Ok(config)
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

    /// CONFIG REWRITE.
    pub(super) fn rewrite(&self, all: bool) -> Result<(), String> {
        let Some(path) = &self.config_file else {
            return Err("ERR The server is running without a config file".to_owned());
        };
        let old = match std::fs::read(path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(format!("ERR Rewriting config file: {error}")),
        };
        // Before the file names the new `dir`: the next start reads only what it finds there.
        let have_moved = self
            .cx
            .relocate_aof()
            .map_err(|error| format!("ERR Rewriting config file: {error}"))?;
        let text = crate::config::rewrite(&old, &self.cx.config, &user_lines(&self.cx), all);
        sys::replace_file(path, &text)
            .map_err(|error| format!("ERR Rewriting config file: {error}"))?;
        if have_moved {
            let status = &self.cx.observatory.snapshots;
            status.log.rewrites.want(status.saves.under_way().is_some());
        }
        Ok(())
    }
}

/// If `appendfsync` is no longer `always`, notes that in the manifest. While logs are written, the first core does so after the
/// next epoch: until then, a rollback to an epoch would lose writes that were acknowledged under `always`.
fn note_weaker_durability(cx: &Context, old: &Config) {
    let log = &cx.observatory.snapshots.log;
    let (before, now) = (durability(old), durability(&cx.config));
    let mut set = log.lock_set(); // startup reads `always` under this lock
    log.always
        .store(now == Durability::Always, Ordering::Relaxed);
    if before == Durability::Always
        && now != before
        && !log.on.load(Ordering::Relaxed)
        && let Some(set) = &mut *set
        && let Err(error) = set.set_durability(Durability::Relaxed)
    {
        log::warn!("Can't record the appendfsync change in the AOF manifest: {error}");
    }
}

/// Whether files can be written in a directory. A cluster node that cannot write nodes.conf there would have to stop.
fn may_write_in(directory: &Path) -> std::io::Result<()> {
    let probe = directory.join(format!("temp-{}.probe", std::process::id()));
    std::fs::write(&probe, b"x")?;
    std::fs::remove_file(probe)
}

/// Applies a change to the process, except for the addresses to listen on.
fn carry_out(changed: Changed) -> Result<Config, SetError> {
    let mut config = changed.config;
    for name in changed.names {
        match name {
            "jemalloc-bg-thread" => allocator::free_in_background(config.jemalloc_bg_thread),
            "dir" => {
                if config.cluster_enabled {
                    may_write_in(&config.dir)
                        .map_err(|error| SetError::failed(name, error.to_string()))?;
                }
                std::env::set_current_dir(&config.dir)
                    .map_err(|error| SetError::failed(name, error.to_string()))?;
                if let Ok(directory) = std::env::current_dir() {
                    config = config.with_directory(directory.as_os_str().as_encoded_bytes());
                }
            }
            _ => {}
        }
    }
    Ok(config)
}
