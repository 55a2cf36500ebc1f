//! Reads one file into one shard: a snapshot, a log, or a log that begins with a snapshot.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::slot::key_slot;
use slotwise_foundation::codec::code::AUX_MIGRATE_INTENT;
use slotwise_foundation::config::Config;
use slotwise_store::effect::MOMENT_MARK;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::annotation::{EpochMarker, TransactionMark, number_after};
use slotwise_store::persistence::aof::offsets::FileOffsets;
use slotwise_store::persistence::aof::reader::{Item, LogProblem, LogReader};
use slotwise_store::persistence::compression::{Input, is_compressed};
use slotwise_store::persistence::load::StreamFacts;
use slotwise_store::persistence::rdb::{Content, Event, Limits, Reader};
use slotwise_store::persistence::snapshot_input::{ENVELOPE_MAGIC, SnapshotInput};
use slotwise_store::persistence::streams::{MARK_BYTES, is_mark, is_stream, open_input};

use super::Halt;
use super::executor::{Executor, Fault, Peers};
use super::functions::FunctionChange;
use super::pace::{Paced, Runner};
use super::rendezvous::Seat;

/// Bytes of a snapshot read at a time.
const CHUNK: usize = 128 << 10;
/// Bytes that tell a snapshot from a log.
pub(super) const MAGIC_BYTES: u64 = 6;

/// Whether a file with these first bytes begins with a snapshot, in the format of Redis or of Valkey 9.
pub(super) fn is_snapshot(first: &[u8]) -> bool {
    first.starts_with(b"REDIS") || first.starts_with(b"VALKEY") || first.starts_with(ENVELOPE_MAGIC)
}

/// A file that counts the bytes read from it, and stops when the server does.
pub(super) struct Counted<'a> {
    file: Input,
    status: &'a Status,
    counts: bool,
}

impl<'a> Counted<'a> {
    /// Opens a file.
    pub fn open(path: &Path, status: &'a Status) -> Result<Self, Halt> {
        Self::new(
            File::open(path).map(|file| Box::new(file) as Input),
            path,
            status,
        )
    }

    pub fn new(opened: io::Result<Input>, path: &Path, status: &'a Status) -> Result<Self, Halt> {
        let file = opened
            .map_err(|error| Halt::Fatal(format!("Can't open '{}': {error}", path.display())))?;
        Ok(Counted {
            file,
            status,
            counts: true,
        })
    }

    /// The same without counting, for a file that will be read again.
    pub fn uncounted(self) -> Self {
        Counted {
            counts: false,
            ..self
        }
    }
}

impl Read for Counted<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.status.stopping.load(Relaxed) {
            return Err(io::Error::other("the server is shutting down"));
        }
        let got = self.file.read(into)?;
        if self.counts {
            self.status.load_done.fetch_add(got as u64, Relaxed);
        }
        Ok(got)
    }
}

/// How far a log was replayed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// Offset of the end of its last complete unit.
    pub offset: u64,
    /// The file ends there.
    pub is_whole: bool,
    /// The highest number of a transaction or an epoch.
    pub number_max: u64,
}

/// Reads one shard's files, one after the other.
pub(super) struct Feed<'a> {
    pub executor: Executor,
    config: &'a Config,
    status: &'a Status,
    limits: Limits,
    /// Keys loaded from snapshots.
    pub keys: u64,
    /// What each file so far says about the replication position.
    pub offsets: Vec<FileOffsets>,
    /// Keeps the replay in step with that of other logs.
    pub runner: Option<&'a Runner<'a>>,
    /// Lets it meet them.
    pub seat: Option<&'a Seat<'a>>,
}

impl<'a> Feed<'a> {
    pub fn new(mut executor: Executor, config: &'a Config, status: &'a Status) -> Self {
        executor.shard().enable_tiers(&status.tiers);
        Feed {
            executor,
            config,
            status,
            limits: Limits::of(config),
            keys: 0,
            offsets: Vec::new(),
            runner: None,
            seat: None,
        }
    }

    /// The error for a failed read: a disk error, or the server is stopping.
    fn disk(&self, path: &Path, error: &io::Error) -> Halt {
        if self.status.stopping.load(Relaxed) {
            return Halt::Stopped;
        }
        Halt::Fatal(format!("Can't read '{}': {error}", path.display()))
    }

    /// Reads a snapshot up to the end of the file, or to the log that follows. Keys that had expired at `drop_before` are left
    /// out.
    pub fn snapshot(&mut self, path: &Path, drop_before: Option<i64>) -> Result<(), Halt> {
        let file = Counted::open(path, self.status)?;
        self.snapshot_of(file, path, drop_before).map(drop)
    }

    /// Reads all keys of a snapshot that may be compressed or a stream. Returns where it ends if other data follows.
    pub fn backup(&mut self, path: &Path) -> Result<Option<u64>, Halt> {
        let file = Counted::new(open_input(path), path, self.status)?;
        let (file, rest, offset) = self.snapshot_of(file, path, None)?;
        if self.after_snapshot(&mut rest.chain(file), path)?.is_empty() {
            return Ok(None);
        }
        // Like Redis, a server ignores what follows a snapshot file. In a stream, it may be the commands of an AOF.
        if is_stream(path) || is_compressed(path) {
            return Err(Halt::Fatal(format!(
                "'{}' is not a valid snapshot: unexpected data after its end at offset {offset}. An AOF must be read from a file, uncompressed.",
                path.display()
            )));
        }
        Ok(Some(offset))
    }

    /// Reads the first bytes after a snapshot. Returns none if there is only the delimiter of a diskless full sync.
    fn after_snapshot(&self, input: &mut impl Read, path: &Path) -> Result<Vec<u8>, Halt> {
        let mut first = Vec::new();
        let read = input.take(MARK_BYTES as u64 + 1).read_to_end(&mut first);
        read.map_err(|error| self.disk(path, &error))?;
        Ok(if is_mark(&first) { Vec::new() } else { first })
    }

    /// The same from an open file; returns what follows the snapshot, with its offset.
    fn snapshot_of(
        &mut self,
        file: Counted<'a>,
        path: &Path,
        drop_before: Option<i64>,
    ) -> Result<(SnapshotInput<Counted<'a>>, Vec<u8>, u64), Halt> {
        let mut file = SnapshotInput::open(file).map_err(|error| self.disk(path, &error))?;
        let check_sum = self.config.rdbchecksum && !self.status.skip_checksums.load(Relaxed);
        let mut reader = Reader::new(self.limits, check_sum);
        let (mut chunk, mut stream) = (vec![0; CHUNK], StreamFacts::default());
        let databases = self.executor.shard().keyspace.databases() as u64;
        let (index, total) = {
            let keyspace = &self.executor.shard().keyspace;
            (keyspace.index(), keyspace.shards())
        };
        loop {
            let event = reader.next_event().map_err(|problem| {
                Halt::Fatal(format!(
                    "'{}' is not a valid snapshot: {problem}",
                    path.display()
                ))
            })?;
            match event {
                Event::More => {
                    let got = loop {
                        match Paced(&mut file, self.runner).read(&mut chunk) {
                            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                            Err(error) => return Err(self.disk(path, &error)),
                            Ok(got) => break got,
                        }
                    };
                    if got == 0 {
                        reader.end();
                    } else {
                        reader.feed(&chunk[..got]);
                    }
                }
                Event::Aux(name, key) if name == AUX_MIGRATE_INTENT => {
                    self.executor.shard().keyspace.extend_intents(&[key.into()]);
                }
                Event::Aux(name, value) => {
                    stream.read(&name, &value);
                    self.executor.shard().snapshots.note_writer(&name, &value);
                    if name.eq_ignore_ascii_case(b"redis-ver")
                        || name.eq_ignore_ascii_case(b"valkey-ver")
                    {
                        let version = String::from_utf8_lossy(&value);
                        log::info!("Loading RDB produced by version {version}");
                    }
                }
                Event::Function(source) => {
                    self.executor.functions.push(FunctionChange::Source(source));
                }
                Event::Catalog(catalog) => self.executor.shard().load_catalog(&catalog),
                Event::ModuleAux(data) => {
                    let usable = data.skip(self.config.rdb_skip_unsupported_module_data);
                    self.executor
                        .shard()
                        .load_catalog(&usable.map_err(Halt::Fatal)?);
                }
                Event::Sizes(..) => {}
                Event::Key(loaded) => {
                    if loaded.db >= databases {
                        return Err(Halt::Fatal(format!(
                            "FATAL: Data file was created with a Redis server configured to handle more than {databases} \
                             databases. Exiting"
                        )));
                    }
                    if matches!(loaded.content, Content::Empty) {
                        log::info!(
                            "rdbLoadObject skipping empty key: {}",
                            String::from_utf8_lossy(&loaded.key)
                        );
                        continue;
                    }
                    if loaded
                        .expire_at
                        .is_some_and(|at| drop_before.is_some_and(|now| at < now))
                    {
                        self.status.keys_expired.fetch_add(1, Relaxed);
                        continue;
                    }
                    let slot = key_slot(&loaded.key);
                    if usize::from(slot) % total != index {
                        let key = loaded.key;
                        let fault = Fault::Foreign(key, slot);
                        return Err(Halt::Fatal(fault.of_file(path, reader.offset())));
                    }
                    let taken = self.executor.shard().load(*loaded, false);
                    taken.map_err(|error| Halt::Fatal(error.to_string()))?;
                    self.keys += 1;
                    self.status.keys_loaded.fetch_add(1, Relaxed);
                }
                Event::End => break,
            }
        }
        self.offsets
            .push(FileOffsets::of_snapshot(stream.position()));
        let end_offset = file.finish(reader.offset());
        let end_offset = end_offset.map_err(|error| self.disk(path, &error))?;
        Ok((file, reader.rest().to_vec(), end_offset))
    }

    /// Replays a log up to `limit` bytes. It may begin with a snapshot. An incomplete end is no error here.
    pub fn log(&mut self, path: &Path, limit: u64) -> Result<LogEnd, Halt> {
        let mut file = Counted::open(path, self.status)?;
        let mut first = Vec::new();
        (&mut file)
            .take(MAGIC_BYTES)
            .read_to_end(&mut first)
            .map_err(|error| self.disk(path, &error))?;
        if is_snapshot(&first) {
            log::info!("Reading RDB base file on AOF loading...");
            let again = Counted::open(path, self.status)?;
            self.status.load_done.fetch_sub(first.len() as u64, Relaxed);
            let (file, rest, offset) = self.snapshot_of(again, path, None)?;
            let mut rest = rest.chain(file);
            let first = self.after_snapshot(&mut rest, path)?;
            return self.commands(first.chain(rest), path, offset);
        }
        let whole = first.chain(file).take(limit);
        self.commands(whole, path, 0)
    }

    /// Replays the commands of a log, which begin at `offset` of its file.
    pub fn commands(&mut self, input: impl Read, path: &Path, offset: u64) -> Result<LogEnd, Halt> {
        let mut reader = LogReader::new(Paced(input, self.runner), offset)
            .sharing(self.runner.map(Runner::spare_buffer).unwrap_or_default());
        let (mut moment, mut offsets) = (0u64, FileOffsets::default());
        let peers = self.runner.zip(self.seat);
        let peers = peers.map(|(runner, seat)| Peers { runner, seat });
        self.executor.begin_file();
        let mut end = LogEnd {
            offset,
            ..LogEnd::default()
        };
        // A transaction was announced, and its unit follows.
        let mut announced = false;
        loop {
            let at = reader.offset();
            let runner = self.runner;
            match reader.next_item_with(|bytes| runner.iter().for_each(|it| it.await_turn(bytes))) {
                Ok(Some(Item::Command(args))) => {
                    offsets.has_data = true;
                    match self.executor.take_among(&args, peers) {
                        Ok(()) => {}
                        Err(Fault::Interrupted) => return Err(Halt::Stopped),
                        Err(fault) => return Err(Halt::Fatal(fault.of_file(path, at))),
                    }
                    announced &= self.executor.is_midway();
                }
                Ok(Some(Item::Annotation(text))) => {
                    if let Some(since) = number_after(MOMENT_MARK, text) {
                        moment = moment.saturating_add(since);
                        self.runner.inspect(|it| it.begin_append(moment));
                    } else if let Some(mark) = TransactionMark::parse(text) {
                        end.number_max = end.number_max.max(mark.number);
                        announced = true;
                    } else if let Some(marker) = EpochMarker::parse(text) {
                        end.number_max = end.number_max.max(marker.number);
                    } else {
                        offsets.read(text);
                    }
                }
                Ok(None) => {
                    end.is_whole = !announced && !self.executor.is_midway();
                    break;
                }
                Err(LogProblem::Truncated { .. }) => break,
                Err(LogProblem::Malformed { offset, reason }) => {
                    return Err(Halt::Malformed {
                        path: path.to_owned(),
                        offset,
                        reason,
                    });
                }
                Err(LogProblem::Disk(error)) => return Err(self.disk(path, &error)),
            }
            if !announced && !self.executor.is_midway() {
                end.offset = reader.offset();
            }
        }
        self.executor.abandon();
        self.offsets.push(offsets);
        Ok(end)
    }
}

impl Fault {
    /// The log message: what cannot be replayed, in which file, at which offset.
    pub fn of_file(&self, path: &Path, offset: u64) -> String {
        let file = PathBuf::from(path);
        let file = file.display();
        match self {
            Fault::Unknown(name) => format!(
                "Unknown command '{name}' reading the append only file {file}, at offset {offset}"
            ),
            Fault::ForeignKey(key) => format!(
                "The append only file {file} has {key} at offset {offset}. Delete such keys on the server that wrote it, and run \
                 BGREWRITEAOF there"
            ),
            Fault::Request(error) => format!(
                "Bad file format reading the append only file {file}: invalid command at offset {offset}: {error}"
            ),
            Fault::Script(name) => format!(
                "The append only file {file} has a script at offset {offset} ({name}), but only the effects of scripts \
                 are logged: the file is corrupt or is not a Slotwise AOF"
            ),
            Fault::Foreign(key, slot) => format!(
                "The file {file} has at offset {offset} the key '{}' of slot {slot}, which belongs to another shard's file",
                String::from_utf8_lossy(key)
            ),
            Fault::Loan => format!(
                "The append only file {file} has a command at offset {offset} that needs the log of another shard, which is not \
                 being loaded. Load the AOF through its manifest."
            ),
            Fault::Interrupted => format!("Reading {file} was interrupted at offset {offset}"),
            Fault::Database(number) => format!(
                "The append only file {file} selects database '{}' at offset {offset}, which does not exist. If \
                 'databases' was lowered, raise it again.",
                String::from_utf8_lossy(number)
            ),
        }
    }
}
