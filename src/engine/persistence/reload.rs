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

use crate::base::clock::ticks;
use crate::command::client::Reload;
use crate::command::server::{prepare_reload, reload_snapshot};
use crate::command::table::Registered;
use crate::mesh::Place;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection};
use crate::persistence::status::Purpose;
use crate::recovery;
use crate::resp::ErrorReply;
use crate::resp::request::OwnedArgs;
use crate::shard::{Shard, Shards};

use crate::engine::core::{Core, Held};
use crate::engine::transaction::pending::Pending;

/// Reads the files, after everything was prepared.
type Reading = Box<dyn FnOnce(&mut Held) -> Outcome + Send>;

type Outcome = Result<(), ErrorReply>;

/// A thread that holds all shards and reads the files.
pub(in crate::engine) struct Reloading {
    /// Returns `None` if it never got the shards.
    thread: JoinHandle<Option<(Held, Outcome)>>,
    command: &'static Registered,
    args: OwnedArgs,
    /// Clock ticks when it began.
    begun: u64,
}

impl Core {
    /// Begins to reload with all shards held. Returns the shards if it has failed already.
    pub(in crate::engine) fn begin_reload(
        &mut self,
        connection: &mut Connection,
        mut held: Held,
        what: Reload,
        command: &'static Registered,
        args: OwnedArgs,
    ) -> Option<Held> {
        let (place, begun) = (connection.place, ticks());
        let (give, take) = mpsc::channel::<(Held, Reading)>();
        let (links, home) = (self.links.clone(), self.index);
        let status = self.observatory.snapshots.clone();
        let thread = std::thread::Builder::new().name("reload".to_owned());
        let started = thread.spawn(move || {
            let (mut held, read) = take.recv().ok()?;
            let account = status.beside.account();
            let outcome = read(&mut held);
            drop(account);
            links.core(home).mail(CoreMessage::Reloaded(place));
            links.core(home).wake_by_event();
            Some((held, outcome))
        });
        let begins = started
            .map_err(|error| {
                log::warn!("Can't start the thread that reloads the files: {error}");
                ErrorReply::FAILED
            })
            .and_then(|thread| Ok((thread, self.prepare_to_reload(&mut held, what)?)));
        let (thread, read) = match begins {
            Ok(begins) => begins,
            Err(error) => {
                self.ran(command, &args.args(connection.client.caller()), 0);
                self.answer_reload(connection, Err(error));
                return Some(held);
            }
        };
        self.tell_loading(false);
        let given = give.send((held, read));
        assert!(given.is_ok(), "the thread waits for what it is to read");
        let reloading = Reloading {
            thread,
            command,
            args,
            begun,
        };
        self.transactions
            .wait(place.index, Pending::Reloading(reloading));
        None
    }

    /// The same inside a transaction: reads on this core, while all clients wait.
    pub(in crate::engine) fn reload_held(&mut self, held: &mut Held, what: Reload) -> Outcome {
        let read = self.prepare_to_reload(held, what)?;
        let outcome = read(held);
        self.observatory.snapshots.loading.store(false, Relaxed);
        outcome
    }

    /// The thread has ended: takes the shards back and answers the client.
    pub(in crate::engine) fn take_reloaded(&mut self, place: Place) {
        let Some(Pending::Reloading(reloading)) = self.transactions.end_wait(place.index) else {
            unreachable!("who waits for a thread waits for nothing else");
        };
        let Reloading {
            thread,
            command,
            args,
            begun,
        } = reloading;
        let Some((held, outcome)) = thread.join().expect("a panic ends the process") else {
            unreachable!("it has been given the shards");
        };
        self.observatory.snapshots.loading.store(false, Relaxed);
        self.tell_loaded();
        if let Some(mut connection) = self.take_connection(place) {
            self.ran_since(command, &args.args(connection.client.caller()), begun, 0);
            self.answer_reload(&mut connection, outcome);
            self.put_back(connection);
        }
        self.give_back(held);
    }

    /// Waits for the thread when the server stops, and returns the shards that it held.
    pub(in crate::engine) fn end_reload(&mut self) -> Held {
        let Some(Reloading { thread, .. }) = self.transactions.take_reloading() else {
            return Held::new();
        };
        let came_back = thread.join().expect("a panic ends the process");
        came_back.map(|(held, _)| held).unwrap_or_default()
    }

    fn answer_reload(&mut self, connection: &mut Connection, outcome: Outcome) {
        connection.state.end_wait(Awaited::Task);
        match outcome {
            Ok(()) => self.write_reply(connection, |reply| reply.ok()),
            Err(error) => self.write_error(connection, &error),
        }
        self.resume(connection);
    }

    /// Announces that data are being loaded, and does what comes before reading.
    fn prepare_to_reload(&mut self, held: &mut Held, what: Reload) -> Result<Reading, ErrorReply> {
        let status = self.observatory.snapshots.clone();
        // Another load is running, from files or from a primary.
        if status.loading_beside.load(Relaxed) || status.loading.swap(true, Relaxed) {
            return Err(ErrorReply::LOADING);
        }
        let total = self.shards;
        let prepared: Result<Reading, ErrorReply> = match what {
            Reload::Snapshot {
                saves,
                flushes,
                merges,
            } => with_all(held, total, |shards| prepare_reload(shards, saves, flushes)).map(
                |()| -> Reading {
                    Box::new(move |held| {
                        with_all(held, total, |shards| {
                            reload_snapshot(shards, !flushes, merges)
                        })
                    })
                },
            ),
            Reload::Logs => self.prepare_logs(held).map_err(|text| {
                log::warn!("{text}");
                ErrorReply::LOADAOF_FAILED
            }),
        };
        if prepared.is_err() {
            status.loading.store(false, Relaxed);
        }
        prepared
    }

    /// The same for the append-only files.
    fn prepare_logs(&mut self, held: &mut Held) -> Result<Reading, String> {
        self.settle_all(held);
        held.iter()
            .filter_map(|shard| shard.log.as_ref())
            .for_each(|log| log.drain());
        let status = self.observatory.snapshots.clone();
        if let Some((Purpose::Rewrite, _)) = status.saves.under_way()
            && !status.log.rewrites.is_under_way()
        {
            // The rewrite has ended, as INFO reports, and its thread is about to end.
            status.saves.wait_for_writers(Duration::from_secs(1));
        }
        if status.saves.under_way().is_some() {
            return Err(
                "Cannot reload during a snapshot or AOF rewrite. Retry when it has finished"
                    .to_owned(),
            );
        }
        let set = status.log.lock_set();
        let manifest = set.as_ref().map(|set| set.manifest().clone());
        let manifest = manifest.ok_or("There are no append-only files")?;
        let directory = set.as_ref().map(|set| set.directory().to_owned());
        let directory = directory.unwrap_or_default();
        drop(set);
        let (config, total) = (self.config.clone(), self.shards);
        let scripts = self.observatory.scripts.clone();
        Ok(Box::new(move |held| {
            let read = recovery::read_again(&directory, manifest, &config, total, &status);
            let recovered = read.and_then(|recovered| {
                recovery::functions::replace(&recovered.functions, &scripts)?;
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
                shard.keyspace = keyspace;
            }
            log::info!("Append Only File loaded by DEBUG LOADAOF");
            Ok(())
        }))
    }
}

fn with_all(
    held: &mut Held,
    total: usize,
    step: impl FnOnce(&mut Shards<'_>) -> Outcome,
) -> Outcome {
    let mut shards: Vec<&mut Shard> = held.iter_mut().map(|shard| &mut **shard).collect();
    step(&mut Shards::new(&mut shards, total))
}
