//! A full sync of the primary's data: received into a file or straight from the socket, and loaded side by side by all
//! cores into keyspaces of their own, which take the place of the data in one step when all of it is there.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::replication::upstream::link::{Failure, Incoming, Thread};
use crate::replication::upstream::safety_copy::Loss;
use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::config::{Config, DisklessLoad};
use slotwise_recovery::functions;
use slotwise_script::Libraries;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::replication::Replid;
use slotwise_shard::replication::link::{Attempt, LinkEvent};
use slotwise_shard::replication::report::LinkState;
use slotwise_store::persistence::background::Consumer;
use slotwise_store::persistence::file::{Disk, RealDisk};
use slotwise_store::persistence::flow::Sender;
use slotwise_store::persistence::load::{self, LoadError, Plan, Report};
use slotwise_store::persistence::parts::Files;
use slotwise_store::persistence::rdb::code::{VERSION_MAX, VERSION_VALKEY_MAX};
use slotwise_store::persistence::rdb::{Limits, Outline, Problem, What};
use slotwise_store::persistence::status::Purpose;

/// Bytes of the mark that ends a copy without a length.
const MARK: usize = 40;
/// Bytes that tell whether a copy is one, and of which version.
const HEADER: usize = 9;
/// Bytes read at a time.
const CHUNK: usize = 256 * 1024;

/// How a copy is sent.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    /// So many bytes.
    Length(u64),
    /// Up to this mark.
    Mark(Vec<u8>),
}

impl Form {
    fn length(&self) -> Option<u64> {
        match self {
            Form::Length(length) => Some(*length),
            Form::Mark(_) => None,
        }
    }
}

/// The line before a copy.
fn form(line: &[u8]) -> Option<Form> {
    let rest = line.strip_prefix(b"$")?;
    if let Some(mark) = rest.strip_prefix(b"EOF:") {
        return (mark.len() == MARK).then(|| Form::Mark(mark.to_vec()));
    }
    let length = parse_i64(rest)?;
    u64::try_from(length).ok().map(Form::Length)
}

/// The copy's bytes as they come.
struct Source<'a> {
    incoming: &'a mut Incoming,
    thread: &'a Thread,
    /// Bytes that are left, where the length is known.
    left: Option<u64>,
    failure: Option<Failure>,
}

impl Read for Source<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let most = match self.left {
            Some(0) => return Ok(0),
            Some(left) => into.len().min(usize::try_from(left).unwrap_or(usize::MAX)),
            None => into.len(),
        };
        match self.incoming.read_some(&mut into[..most]) {
            Ok(count) => {
                if let Some(left) = &mut self.left {
                    *left -= count as u64;
                }
                let read = &self.thread.link.copy_read;
                read.fetch_add(count as u64, Relaxed);
                Ok(count)
            }
            Err(failure) => {
                self.failure = Some(failure);
                Err(io::Error::other("the replication link was closed"))
            }
        }
    }
}

/// The file of a copy, which is removed unless it is kept.
struct Received(Files);

impl Received {
    /// It takes the place of the snapshot that there was. Clients are refused meanwhile, so the disk is not waited for.
    fn keep(&mut self, path: &Path) {
        let kept = match self.0.replace() {
            Ok(false) => self.0.commit(),
            done => done.map(drop),
        };
        if let Err(error) = kept {
            log::warn!(
                "Can't replace the snapshot {} with the RDB received from the primary: {error}. A restart would load the old snapshot",
                path.display()
            );
        }
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.0.abandon(); // what has the snapshot's name stays
    }
}

impl Thread {
    /// Receives a copy and loads it.
    pub(in crate::replication) fn copy(
        &self,
        attempt: &Attempt,
        incoming: &mut Incoming,
        position: Option<(Replid, u64)>,
    ) -> Result<(), Failure> {
        self.link.copy_total.store(-1, Relaxed);
        self.link.copy_read.store(0, Relaxed);
        self.link.set_state(LinkState::Sync);
        self.link.is_syncing.store(true, Relaxed);
        self.tell(LinkEvent::Copies);
        let loss = self.expected_loss(attempt, position);
        let line = loop {
            let line = incoming.line().map_err(|failure| match failure {
                Failure::Told(text) => {
                    Failure::Told(format!("I/O error reading bulk count from MASTER: {text}"))
                }
                Failure::Silent => receiving(Some(Failure::Silent)),
                other => other,
            })?;
            if !line.is_empty() {
                break line;
            }
        };
        if line[0] == b'-' {
            return Err(Failure::Told(format!(
                "MASTER aborted replication with an error: {}",
                String::from_utf8_lossy(&line[1..])
            )));
        }
        let Some(form) = form(&line) else {
            return Err(Failure::Told(format!(
                "Bad protocol from MASTER, the first byte is not '$' (we received '{}'), are you sure the host and port \
                 are right?",
                String::from_utf8_lossy(&line)
            )));
        };
        let total = match form {
            Form::Length(length) => length as i64,
            Form::Mark(_) => 0,
        };
        self.link.copy_total.store(total, Relaxed);
        let config = &attempt.config;
        let straight = match config.repl_diskless_load {
            DisklessLoad::Disabled => false,
            DisklessLoad::OnEmptyDb => self.server.observatory.keys() == 0,
            _ => true,
        };
        let to = if straight { "to parser" } else { "to disk" };
        match &form {
            Form::Length(length) => {
                log::info!("MASTER <-> REPLICA sync: receiving {length} bytes from master {to}")
            }
            Form::Mark(_) => log::info!(
                "MASTER <-> REPLICA sync: receiving streamed RDB from master with EOF {to}"
            ),
        }
        let report = if straight {
            if let Some(loss) = loss {
                self.keep_safety_copy(attempt, incoming, loss)?;
            }
            let swaps = config.repl_diskless_load == DisklessLoad::SwapDb;
            self.load_straight(attempt, incoming, &form, swaps, position)?
        } else {
            self.load_by_file(attempt, incoming, &form, loss)?
        };
        let diverged = report.lacks_module_data && !config.rdb_skip_unsupported_module_data;
        if diverged {
            log::warn!(
                "This replica lacks module data of its primary. To accept that, set 'rdb-skip-unsupported-module-data yes' and sync again"
            );
        }
        self.server.replication.diverged.store(diverged, Relaxed);
        let db = report.stream.db.unwrap_or(0);
        // What was applied is what the copy holds, for the acknowledgement that opens the stream.
        let offset = position.map_or(0, |(_, offset)| offset);
        self.link.applied.store(offset, Relaxed);
        self.link.synced.store(0, Relaxed); // the new data are not in the AOF yet
        self.ask(|answer| {
            self.tell(LinkEvent::Loaded {
                position,
                db,
                migrations: report.migrations,
                answer,
            });
        })?;
        self.link.is_syncing.store(false, Relaxed);
        log::info!("MASTER <-> REPLICA sync: Finished with success");
        Ok(())
    }

    /// Receives the copy into a file and makes sure that it can be read. Then it is loaded, and becomes the snapshot of this
    /// server when all of it is there: until then the old one stays.
    fn load_by_file(
        &self,
        attempt: &Attempt,
        incoming: &mut Incoming,
        form: &Form,
        loss: Option<Loss>,
    ) -> Result<Report, Failure> {
        let config = &*attempt.config;
        let path = config.dir.join(&config.dbfilename);
        let name = format!("temp-{}.{}.rdb", unix_ms() / 1000, std::process::id());
        let temporary = config.dir.join(name);
        let files = Files::by_way_of(Arc::new(RealDisk), path.clone(), temporary.clone());
        let mut received = Received(files);
        let outline = self.receive(config, incoming, form, &mut received)?;
        let libraries = self.look_into(&outline, config)?;
        if let Some(loss) = loss {
            self.keep_safety_copy(attempt, incoming, loss)?;
        }
        // The append-only files are what a start reads: they are begun anew with the copy. Beside them it would be a second
        // data set after a crash.
        let is_logged = config.appendonly || self.server.persistence.log.on.load(Relaxed);
        let saves = &self.server.persistence.saves;
        if saves.cancel(Purpose::Snapshot) {
            log::info!(
                "Replica is about to load the RDB file received from the master, but there is a pending RDB child \
                 running. Killing process and removing its temp file to avoid any race"
            );
        }
        self.begin_loading(true, true)?;
        let outcome = RealDisk
            .open(&temporary)
            .map_err(|error| LoadError::Io(temporary.clone(), error))
            .and_then(|(mut file, size)| self.load(&mut *file, &temporary, size, config, incoming));
        let outcome = outcome.map(|(report, _)| report).map_err(|error| {
            log::warn!("{}", error.of_file(&temporary));
            Failure::Unusable(
                "Failed trying to load the MASTER synchronization DB from disk, check server logs."
                    .to_owned(),
            )
        });
        let keeps = outcome.is_ok() && !is_logged && !config.dbfilename.is_empty();
        if keeps {
            received.keep(&path);
        }
        let report = self.end_loading(outcome.map(|report| (report, libraries)))?;
        if keeps && let Err(error) = received.0.sync() {
            log::warn!("Can't sync the directory of {}: {error}", path.display());
        }
        if config.rdb_del_sync_files && !config.appendonly && config.save.is_empty() {
            log::info!(
                "Removing the RDB file obtained from the master. This replica has persistence disabled"
            );
            let _ = RealDisk.remove(&path);
        }
        Ok(report)
    }

    /// Writes the copy to its file as it comes. One that cannot be read is refused as soon as that shows.
    fn receive(
        &self,
        config: &Config,
        incoming: &mut Incoming,
        form: &Form,
        received: &mut Received,
    ) -> Result<Outline, Failure> {
        let mut output = received.0.open(0).map_err(|error| {
            Failure::Unusable(format!(
                "Opening the temp file needed for MASTER <-> REPLICA synchronization: {error}"
            ))
        })?;
        let mut outline = Outline::new(config.rdbchecksum);
        let mut take = |bytes: &[u8]| {
            outline
                .feed(bytes)
                .map_err(|problem| unreadable(self, &problem))?;
            output.append(bytes).map_err(not_written)
        };
        let mut source = Source {
            incoming,
            thread: self,
            left: form.length(),
            failure: None,
        };
        let mut tail: Vec<u8> = Vec::new();
        let mut chunk = vec![0; CHUNK];
        let mut ended = source.left == Some(0);
        while !ended {
            let count = match source.read(&mut chunk) {
                Ok(count) => count,
                Err(_) => return Err(receiving(source.failure.take())),
            };
            if count == 0 {
                return Err(receiving(None));
            }
            match form {
                Form::Length(_) => {
                    take(&chunk[..count])?;
                    ended = source.left == Some(0);
                }
                Form::Mark(mark) => {
                    // The last bytes may be the mark, so they are held back.
                    tail.extend_from_slice(&chunk[..count]);
                    ended = tail.ends_with(mark);
                    let sure = tail.len().saturating_sub(MARK);
                    take(&tail[..sure])?;
                    tail.drain(..sure);
                }
            }
        }
        output.sync().map_err(not_written)?;
        let end = outline.end();
        end.map_err(|problem| unreadable(self, &problem))?;
        Ok(outline)
    }

    /// The function libraries of a copy that can be taken in; nothing has been changed here by then.
    fn look_into(&self, outline: &Outline, config: &Config) -> Result<Libraries, Failure> {
        let databases = outline.databases();
        if databases > config.databases as u64 {
            return Err(Failure::Unusable(format!(
                "The primary uses database {}, but this replica has {} databases. This server's data and files are \
                 unchanged. Set 'databases' to the primary's value and restart",
                databases - 1,
                config.databases
            )));
        }
        functions::read(outline.libraries(), &self.server.scripts).map_err(Failure::Unusable)
    }

    /// Loads the copy from the socket.
    fn load_straight(
        &self,
        attempt: &Attempt,
        incoming: &mut Incoming,
        form: &Form,
        swaps: bool,
        position: Option<(Replid, u64)>,
    ) -> Result<Report, Failure> {
        let mut outline = Outline::new(false);
        outline
            .feed(&incoming.look_ahead(HEADER, form.length())?)
            .map_err(|problem| unreadable(self, &problem))?;
        let same = position.is_some_and(|(id, _)| id == attempt.history);
        self.begin_loading(!swaps, !(swaps && same))?;
        let (left, size) = match form {
            Form::Length(length) => (Some(*length), *length),
            Form::Mark(_) => (None, 0),
        };
        let socket = incoming.client.stream.clone();
        let mut source = Source {
            incoming,
            thread: self,
            left,
            failure: None,
        };
        let path = PathBuf::from("the primary's stream");
        let config = (&*attempt.config, attempt.config.rdbchecksum);
        let outcome = self.load_from(&mut source, &path, size, config, &|| {
            socket.send_now(b"\n");
        });
        let outcome = match outcome {
            Ok((report, rest)) => check_end(&mut source, form, rest).and_then(|()| {
                let libraries = functions::read(&report.functions, &self.server.scripts);
                Ok((report, libraries.map_err(Failure::Unusable)?))
            }),
            Err(error) => {
                if let Some(failure) = source.failure.take() {
                    Err(receiving(Some(failure)))
                } else {
                    log::warn!("{error}");
                    Err(Failure::Unusable(
                        "Failed trying to load the MASTER synchronization DB from socket, check server logs."
                            .to_owned(),
                    ))
                }
            }
        };
        self.end_loading(outcome)
    }

    /// Everything is made ready to take keys in.
    fn begin_loading(&self, empties: bool, refuses: bool) -> Result<(), Failure> {
        self.ask(|answer| self.tell(LinkEvent::Replaces { empties, answer }))?;
        if empties {
            log::info!("MASTER <-> REPLICA sync: Flushing old data");
        }
        self.ask(|done| {
            self.tell_first(CoreMessage::BeginCopy {
                empties,
                refuses,
                done,
            });
        })?;
        log::info!("MASTER <-> REPLICA sync: Loading DB in memory");
        Ok(())
    }

    /// The keys are in, or it has failed.
    fn end_loading(
        &self,
        outcome: Result<(Report, Libraries), Failure>,
    ) -> Result<Report, Failure> {
        let outcome = outcome.and_then(|(report, libraries)| {
            let replaced = self.server.scripts.change_libraries(|all| {
                *all = libraries;
                Ok::<(), String>(())
            });
            replaced.map_err(Failure::Told).map(|()| report)
        });
        let whole = outcome.is_ok();
        self.ask(|done| self.tell_first(CoreMessage::EndCopy { whole, done }))?;
        outcome
    }

    fn load(
        &self,
        file: &mut dyn Read,
        path: &Path,
        size: u64,
        config: &Config,
        incoming: &Incoming,
    ) -> Result<(Report, Vec<u8>), LoadError> {
        // Its checksum has been looked at while it came.
        self.load_from(file, path, size, (config, false), &|| {
            incoming.client.stream.send_now(b"\n");
        })
    }

    /// Hands the keys to the cores. The primary is sent a sign of life once a second.
    fn load_from(
        &self,
        source: &mut dyn Read,
        path: &Path,
        size: u64,
        (config, check_sum): (&Config, bool),
        sign: &dyn Fn(),
    ) -> Result<(Report, Vec<u8>), LoadError> {
        let started = Instant::now();
        let status = &self.server.persistence;
        let shards = self.links.shards();
        let plan = Plan {
            limits: Limits::of(config),
            check_sum,
            databases: config.databases as usize,
            now: unix_ms(),
            drop_expired: false,
            leave_raw: true,
            // The replica diverges instead. A failure would make the primary send snapshots in a loop.
            skip_module_data: true,
        };
        let signed = std::cell::Cell::new(Instant::now());
        let keep_alive = || {
            if signed.get().elapsed() >= Duration::from_secs(1) {
                signed.set(Instant::now());
                sign();
            }
        };
        let mut sender = Sender::new(
            shards,
            |core, shipment| {
                let link = self.links.core(core);
                link.mail(CoreMessage::Load(shipment));
                link.wake_by_event();
            },
            || {
                keep_alive();
                self.is_over()
            },
        )
        .apart();
        let mut keys = 0u32;
        let (mut report, rest) = load::load_from(source, path, size, &plan, status, |loaded| {
            let owner = usize::from(key_slot(&loaded.key)) % shards;
            load::delay(config.key_load_delay_us, &mut keys);
            keep_alive();
            if self.is_over() {
                return Err(LoadError::Stopped);
            }
            sender.add(owner, *loaded)
        })?;
        let empty = sender.finish(&report)?;
        report.keys -= empty;
        report.empty += empty;
        status.keys_loaded.store(report.keys, Relaxed);
        report.log();
        log::debug!(
            "Full sync: RDB loaded in {:.3} seconds",
            started.elapsed().as_secs_f64()
        );
        Ok((report, rest))
    }
}

/// What follows a copy that was read to its end must be what was announced.
fn check_end(source: &mut Source<'_>, form: &Form, rest: Vec<u8>) -> Result<(), Failure> {
    match form {
        Form::Length(_) => {
            let left = source.left.unwrap_or(0);
            if left > 0 || !rest.is_empty() {
                return Err(Failure::Told(
                    "The RDB from the primary ends before its announced length".to_owned(),
                ));
            }
            Ok(())
        }
        Form::Mark(mark) => {
            let mut end = rest;
            let mut chunk = [0; MARK];
            while end.len() < MARK {
                let most = MARK - end.len();
                match source.read(&mut chunk[..most]) {
                    Ok(count) if count > 0 => end.extend_from_slice(&chunk[..count]),
                    _ => return Err(receiving(source.failure.take())),
                }
            }
            if end != *mark {
                return Err(Failure::Told(
                    "Replication stream EOF marker is broken".to_owned(),
                ));
            }
            Ok(())
        }
    }
}

fn not_written(error: io::Error) -> Failure {
    Failure::Unusable(format!(
        "Write error or short write writing to the DB dump file needed for MASTER <-> REPLICA synchronization: {error}"
    ))
}

/// The primary's copy is not one that this server can take in. The line says what an operator can do about it.
fn unreadable(thread: &Thread, problem: &Problem) -> Failure {
    let advice = match &problem.what {
        What::Version(version) if *version > VERSION_MAX.into() => format!(
            "The primary's RDB version is too new: this server reads versions up to {VERSION_MAX} (Redis 8.10) and \
             {VERSION_VALKEY_MAX} (Valkey 9.2). Use a primary of a supported version, or stop replication with \
             REPLICAOF NO ONE"
        ),
        What::Type(_) | What::ForeignKey(_) | What::Module(..) => {
            "The primary has a key of an unsupported type. Delete such keys there, use another primary, or stop \
             replication with REPLICAOF NO ONE"
                .to_owned()
        }
        _ => "It is corrupt, or does not come from a Redis-compatible server".to_owned(),
    };
    Failure::Unusable(format!(
        "The RDB from the primary {}:{} cannot be read: {problem}. This server's data and files are unchanged. {advice}",
        thread.host, thread.port
    ))
}

/// Why receiving has ended too soon.
fn receiving(failure: Option<Failure>) -> Failure {
    match failure {
        Some(Failure::Silent) => {
            Failure::Told(
                "Timeout receiving bulk data from MASTER... If the problem persists try to set the 'repl-timeout' \
                 parameter in redis.conf to a larger value."
                    .to_owned(),
            )
        }
        Some(Failure::Told(text)) => {
            Failure::Told(format!("I/O error trying to sync with MASTER: {text}"))
        }
        Some(other) => other,
        None => Failure::Told("I/O error trying to sync with MASTER: connection lost".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_announced_by_its_length_or_by_its_mark() {
        assert_eq!(form(b"$187"), Some(Form::Length(187)));
        assert_eq!(form(b"$0"), Some(Form::Length(0)));
        let mark = [b'f'; MARK];
        let line = [&b"$EOF:"[..], &mark].concat();
        assert_eq!(form(&line), Some(Form::Mark(mark.to_vec())));
        for wrong in ["", "$", "$-1", "$x", "$EOF:short", "+OK"] {
            assert_eq!(form(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
