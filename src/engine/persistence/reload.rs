//! DEBUG RELOAD and DEBUG LOADAOF replace all data by what is in the files, while the server runs.
//!
//! The command begins with all shards held, and first saves or empties them. Then a thread keeps the shards until it has read
//! everything. Until then commands that need data are answered with LOADING, as when the server starts (`persistence/load.rs`);
//! other commands need no shard. Requests that were admitted earlier wait for the shards, as they do for every long
//! transaction, so none runs between the old data and the new. Inside MULTI the files are read on the core itself, and all
//! clients wait.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::net::{Awaited, Connection};
use slotwise_commands::server::admin::{prepare_reload, reload_snapshot};
use slotwise_dispatch::client::Reload;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::OwnedArgs;
use slotwise_shard::Shards;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_store::persistence::loading::Load;
use slotwise_store::persistence::status::Purpose;

use crate::clients::Clients;
use crate::context::{Context, Held, shard_refs};
use crate::core::Core;
use crate::persistence::log::Aof;
use crate::request::suspend::{Continuation, Suspended};

/// Reads the files, after everything was prepared.
type Reading = Box<dyn FnOnce(&mut Held) -> Outcome + Send>;

type Outcome = Result<(), ErrorReply>;

/// A thread that holds all shards and reads the files.
pub(crate) struct Reloading {
    /// Returns `None` if it never got the shards.
    thread: JoinHandle<Option<(Held, Outcome)>>,
    command: &'static Registered,
    args: OwnedArgs,
    /// Clock ticks when it began.
    begun: u64,
}

impl Clients {
    fn answer_reload(&mut self, cx: &mut Context, connection: &mut Connection, outcome: Outcome) {
        connection.state.end_wait(Awaited::Task);
        match outcome {
            Ok(()) => self.write_reply(connection, |reply| reply.ok()),
            Err(error) => self.write_error(cx, connection, &error),
        }
        self.resume(cx, connection);
    }
}

impl Core {
    /// Begins to reload with all shards held. Returns the shards if it has failed already.
    pub(crate) fn begin_reload(
        &mut self,
        connection: &mut Connection,
        mut held: Held,
        what: Reload,
        command: &'static Registered,
        args: OwnedArgs,
    ) -> Option<Held> {
        let (place, begun) = (connection.place, ticks());
        let (give, take) = mpsc::channel::<(Held, Reading)>();
        let (links, home) = (self.cx.links.clone(), self.cx.index);
        let thread = Helper::named("reload");
        let started = thread.spawn(move || {
            let (mut held, read) = take.recv().ok()?;
            let outcome = read(&mut held);
            links.core(home).mail(CoreMessage::Resume(place));
            links.core(home).wake_by_event();
            Some((held, outcome))
        });
        let begins = started
            .map_err(|error| {
                log::warn!("Can't start the thread that reloads the files: {error}");
                ErrorReply::FAILED
            })
            .and_then(|thread| {
                Ok((
                    thread,
                    prepare_to_reload(&mut self.cx, &mut self.aof, &mut held, what)?,
                ))
            });
        let (thread, read) = match begins {
            Ok(begins) => begins,
            Err(error) => {
                self.command_log.ran(
                    &mut self.cx,
                    command,
                    &args.args(connection.client.caller()),
                    0,
                );
                self.clients
                    .answer_reload(&mut self.cx, connection, Err(error));
                return Some(held);
            }
        };
        self.announce_loading();
        let given = give.send((held, read));
        assert!(given.is_ok(), "the thread waits for what it is to read");
        let reloading = Reloading {
            thread,
            command,
            args,
            begun,
        };
        self.clients
            .suspended
            .suspend(connection, Continuation::Reloading(reloading));
        None
    }

    /// The thread has ended: takes the shards back and answers the client.
    pub(crate) fn take_reloaded(&mut self, place: Place, reloading: Reloading) {
        let Reloading {
            thread,
            command,
            args,
            begun,
        } = reloading;
        let Some((held, outcome)) = thread.join().expect("a panic ends the process") else {
            unreachable!("it has been given the shards");
        };
        self.cx.server.persistence.loading.end(Load::Reload);
        self.announce_loading();
        if let Some(mut connection) = self.clients.connections.take(place) {
            self.command_log.ran_since(
                &mut self.cx,
                command,
                &args.args(connection.client.caller()),
                begun,
                0,
            );
            self.clients
                .answer_reload(&mut self.cx, &mut connection, outcome);
            self.clients.put_back(&mut self.cx, connection);
        }
        self.release_shards(held);
    }
}

/// The same inside a transaction: reads on this core, while all clients wait.
pub fn reload_held(cx: &mut Context, aof: &mut Aof, held: &mut Held, what: Reload) -> Outcome {
    let read = prepare_to_reload(cx, aof, held, what)?;
    let outcome = read(held);
    cx.server.persistence.loading.end(Load::Reload);
    cx.announce_loading();
    outcome
}

/// Waits for the thread when the server stops, and returns the shards that it held.
pub fn end_reload(suspended: &mut Suspended) -> Held {
    let mut found = suspended
        .begun
        .extract_if(|_, it| matches!(it, Continuation::Reloading(_)));
    let Some((_, Continuation::Reloading(Reloading { thread, .. }))) = found.next() else {
        return Held::new();
    };
    let came_back = thread.join().expect("a panic ends the process");
    came_back.map(|(held, _)| held).unwrap_or_default()
}

/// Whether DEBUG RELOAD NOSAVE could leave a lossless primary without acknowledged writes, or with an AOF of other data.
fn may_discard_writes(cx: &Context, held: &Held, flushes: bool) -> bool {
    let status = &cx.server.persistence;
    let changes = held.iter().map(|shard| shard.effects.changes()).sum();
    let is_saved = status.begun.load(Relaxed) > 0
        && !status.saves.has_failed()
        && status.unsaved(changes) == 0;
    flushes && !is_saved || cx.config.appendonly || cx.links.lossless.is_fenced.load(Relaxed)
}

/// Announces that data are being loaded, and does what comes before reading.
fn prepare_to_reload(
    cx: &mut Context,
    aof: &mut Aof,
    held: &mut Held,
    what: Reload,
) -> Result<Reading, ErrorReply> {
    if matches!(what, Reload::Snapshot { saves: false, flushes, .. } if may_discard_writes(cx, held, flushes))
        && cx.links.lossless.tracked_term().is_some()
    {
        return Err(ErrorReply::LOSSLESS_RELOAD);
    }
    let replication = cx.server.replication.clone();
    let status = cx.server.persistence.clone();
    // Another load is running, from files or from a primary.
    if !status.loading.try_begin(Load::Reload) {
        return Err(ErrorReply::LOADING);
    }
    let total = cx.shards;
    let prepared: Result<Reading, ErrorReply> = match what {
        Reload::Snapshot {
            saves,
            flushes,
            merges,
        } => with_all(held, total, |shards| prepare_reload(shards, saves, flushes)).map(
            |()| -> Reading {
                Box::new(move |held| {
                    let outcome = with_all(held, total, |shards| {
                        reload_snapshot(shards, !flushes, merges)
                    });
                    // After a failure on a primary, its replicas have the only complete data, which a full sync would destroy.
                    let needs_full_sync = match outcome {
                        Ok(()) => !saves,
                        Err(_) => replication.is_replica.load(Relaxed),
                    };
                    replication.diverged.fetch_or(needs_full_sync, Relaxed);
                    outcome
                })
            },
        ),
        Reload::Logs => prepare_logs(cx, aof, held).map_err(|text| {
            log::warn!("{text}");
            ErrorReply::LOADAOF_FAILED
        }),
    };
    if prepared.is_err() {
        status.loading.end(Load::Reload);
        cx.announce_loading();
    }
    prepared
}

/// The same for the append-only files.
fn prepare_logs(cx: &mut Context, aof: &mut Aof, held: &mut Held) -> Result<Reading, String> {
    aof.flush_all(cx, held);
    held.iter()
        .filter_map(|shard| shard.log.as_ref())
        .for_each(|log| log.drain());
    let status = cx.server.persistence.clone();
    if let Some((Purpose::Rewrite, _)) = status.saves.under_way()
        && !status.log.rewrites.is_under_way()
    {
        // The rewrite has ended, as INFO reports, and its thread is about to end.
        status.saves.wait_for_writers(Duration::from_secs(1));
    }
    if status.saves.under_way().is_some() {
        return Err(
            "Cannot reload during a snapshot or AOF rewrite. Retry when it has finished".to_owned(),
        );
    }
    status
        .log
        .journal
        .flush()
        .map_err(|error| format!("Cannot reload: {error}"))?;
    let set = status.log.lock_set();
    if set.as_ref().is_some_and(|set| set.has_pending_changes()) {
        return Err("Cannot reload until there is disk space to complete the AOF".to_owned());
    }
    let manifest = set.as_ref().map(|set| set.manifest().clone());
    let manifest = manifest.ok_or("There are no append-only files")?;
    let directory = set.as_ref().map(|set| set.directory().to_owned());
    let directory = directory.unwrap_or_default();
    drop(set);
    let (config, total) = (cx.config.clone(), cx.shards);
    let scripts = cx.server.scripts.clone();
    Ok(Box::new(move |held| {
        let read = slotwise_recovery::read_again(&directory, manifest, &config, total, &status);
        let recovered = read.and_then(|recovered| {
            slotwise_recovery::functions::replace(&recovered.functions, &scripts)?;
            Ok(recovered)
        });
        let recovered = recovered.map_err(|text| {
            log::warn!("{text}");
            ErrorReply::LOADAOF_FAILED
        })?;
        for (shard, keyspace) in held.iter_mut().zip(recovered.keyspaces) {
            for db in 0..shard.keyspace.databases() {
                shard.touch_watched_keys_of(db);
                shard.flush_db(db);
            }
            shard.invalidate_all_keys();
            shard.set_keyspace(keyspace);
        }
        log::info!("Append Only File loaded by DEBUG LOADAOF");
        Ok(())
    }))
}

fn with_all(
    held: &mut Held,
    total: usize,
    step: impl FnOnce(&mut Shards<'_>) -> Outcome,
) -> Outcome {
    step(&mut Shards::new(&mut shard_refs(held), total))
}
