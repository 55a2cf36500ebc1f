//! Reads a snapshot file and passes its keys to a function.

use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::file::Disk;
use super::position::{AUX_POSITION, Position};
use super::rdb::code::{AUX_MIGRATE_INTENT, AUX_SLOT_MIGRATION};
use super::rdb::{Content, Event, Limits, Loaded, Problem, Reader};
use super::snapshot_input::SnapshotInput;
use super::status::Status;
use slotwise_search::catalog::Catalog;

/// Bytes read at a time.
const CHUNK: usize = 1 << 20;
/// A line of progress is logged each time this many bytes are read.
const PROGRESS_EVERY: u64 = 4 << 30;

/// Why loading failed.
#[derive(Debug)]
pub enum LoadError {
    /// The file could not be opened or read.
    Io(PathBuf, io::Error),
    /// Its content is wrong.
    Content(PathBuf, Problem),
    /// It has keys in a database that this server does not have.
    Databases(usize),
    /// A key occurs twice: its name and database.
    Duplicate(Vec<u8>, u64),
    /// A function library cannot be loaded; the reason.
    Function(String),
    /// Module data, such as an index, would be lost; the message.
    ModuleData(String),
    /// The server is stopping.
    Stopped,
}

impl LoadError {
    /// Adds the file's name to the error of a value that was decoded elsewhere, which has lost it.
    #[must_use]
    pub fn of_file(self, path: &Path) -> Self {
        match self {
            LoadError::Content(_, problem) => LoadError::Content(path.to_owned(), problem),
            other => other,
        }
    }

    /// Whether there is no such file.
    pub fn is_missing(&self) -> bool {
        matches!(self, LoadError::Io(_, error) if error.kind() == io::ErrorKind::NotFound)
    }
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LoadError::Io(path, error) => {
                write!(f, "Can't read '{}': {error}", path.display())
            }
            LoadError::Content(path, problem) => {
                write!(f, "'{}' is not a valid snapshot: {problem}", path.display())
            }
            LoadError::Databases(databases) => write!(
                f,
                "FATAL: Data file was created with a Redis server configured to handle more than {databases} databases. \
                 Exiting"
            ),
            LoadError::Duplicate(key, db) => write!(
                f,
                "RDB has duplicated key '{}' in DB {db}",
                String::from_utf8_lossy(key)
            ),
            LoadError::Function(text) => {
                write!(
                    f,
                    "Failed loading a function library of the snapshot: {text}"
                )
            }
            LoadError::ModuleData(text) => f.write_str(text),
            LoadError::Stopped => f.write_str("loading was interrupted by shutdown"),
        }
    }
}

impl std::error::Error for LoadError {}

/// How a file is read.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The forms that values take.
    pub limits: Limits,
    /// Verify the checksum (`rdbchecksum`).
    pub check_sum: bool,
    /// How many databases there are.
    pub databases: usize,
    /// Unix milliseconds.
    pub now: i64,
    /// Leave out expired keys, as a primary does.
    pub drop_expired: bool,
    /// Pass on values of moderate size undecoded.
    pub leave_raw: bool,
    /// Skip auxiliary module data that cannot be loaded, instead of failing.
    pub skip_module_data: bool,
}

/// What a file held.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Keys passed on.
    pub keys: u64,
    /// Expired keys that were left out.
    pub expired: u64,
    /// Keys without content that were left out.
    pub empty: u64,
    /// Sources of function libraries.
    pub functions: Vec<Vec<u8>>,
    /// The definitions of search.
    pub catalog: Catalog,
    /// Auxiliary module data was skipped.
    pub lacks_module_data: bool,
    /// The keys with a migration intent.
    pub intents: Vec<Box<[u8]>>,
    /// What the file says about the replication stream that it belongs to.
    pub stream: StreamFacts,
    /// The slot migrations that were running, as Redis describes them to replicas.
    pub migrations: Vec<Vec<u8>>,
}

/// The facts in a file about its place in the replication stream (`repl-id`, `repl-offset`, `repl-stream-db`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamFacts {
    /// The replication ID.
    pub id: Option<Vec<u8>>,
    /// The offset at the time of the snapshot.
    pub offset: Option<u64>,
    /// The database selected in the stream.
    pub db: Option<u32>,
    /// The position that a cluster node has recorded.
    recorded: Option<Position>,
}

impl StreamFacts {
    /// Reads an AUX field. False if it is of another kind.
    pub fn read(&mut self, name: &[u8], value: &[u8]) -> bool {
        let (is, text) = (
            |other: &[u8]| name.eq_ignore_ascii_case(other),
            String::from_utf8_lossy(value),
        );
        if is(b"repl-id") {
            self.id = Some(value.to_vec());
        } else if is(b"repl-offset") {
            self.offset = text.parse().ok();
        } else if is(b"repl-stream-db") {
            self.db = text.parse().ok(); // -1 stands for none
        } else if is(AUX_POSITION) {
            self.recorded = Position::parse(value);
        } else {
            return false;
        }
        true
    }

    /// How new the file's data is.
    pub fn position(&self) -> Position {
        Position::of_snapshot(self.recorded, self.id.as_deref(), self.offset)
    }
}

impl Report {
    /// Logs the result, once all keys are stored.
    pub fn log(&self) {
        log::info!(
            "Done loading RDB, keys loaded: {}, keys expired: {}, empty keys skipped: {}.",
            self.keys,
            self.expired,
            self.empty
        );
    }
}

/// Reads the file at `path` and passes each key to `take`.
pub fn load(
    disk: &dyn Disk,
    path: &Path,
    plan: &Plan,
    status: &Status,
    take: impl FnMut(Box<Loaded>) -> Result<(), LoadError>,
) -> Result<Report, LoadError> {
    let failed = |error| LoadError::Io(path.to_owned(), error);
    let (mut file, size) = disk.open(path).map_err(failed)?;
    let (report, _) = load_from(&mut *file, path, size, plan, status, take)?;
    Ok(report)
}

/// Reads a snapshot of `size` bytes (zero if unknown) from any source, which messages call `name`, and passes each key to
/// `take`. Also returns the bytes that were read beyond the snapshot's end.
pub fn load_from(
    source: &mut dyn Read,
    name: &Path,
    size: u64,
    plan: &Plan,
    status: &Status,
    mut take: impl FnMut(Box<Loaded>) -> Result<(), LoadError>,
) -> Result<(Report, Vec<u8>), LoadError> {
    let path = name;
    let failed = |error| LoadError::Io(path.to_owned(), error);
    status.load_begins(plan.now, size);
    let mut source = SnapshotInput::open(source).map_err(failed)?;
    let mut counted_bytes = 0;
    let check_sum = plan.check_sum && !status.skip_checksums.load(Relaxed);
    let mut reader = Reader::new(plan.limits, check_sum);
    if plan.leave_raw {
        reader = reader.leave_raw();
    }
    let mut chunk = vec![0; CHUNK];
    let mut report = Report::default();
    let mut next_line = PROGRESS_EVERY;
    loop {
        let event = reader
            .next_event()
            .map_err(|problem| LoadError::Content(path.to_owned(), problem))?;
        match event {
            Event::More => {
                if status.stopping.load(Relaxed) {
                    return Err(LoadError::Stopped);
                }
                status.await_tier();
                let read = read_some(&mut source, &mut chunk).map_err(failed)?;
                if read == 0 {
                    reader.end();
                } else {
                    reader.feed(&chunk[..read]);
                }
                // Progress is measured in bytes of the file, which may be compressed.
                let new_bytes = source.file_offset() - counted_bytes;
                counted_bytes += new_bytes;
                let done = status.load_done.fetch_add(new_bytes, Relaxed) + new_bytes;
                if done >= next_line {
                    next_line += PROGRESS_EVERY;
                    log::info!(
                        "Loading: {:.0}% of {size} bytes, {} keys so far",
                        100.0 * done as f64 / size.max(1) as f64,
                        report.keys
                    );
                }
            }
            Event::Aux(name, task) if name == AUX_SLOT_MIGRATION => report.migrations.push(task),
            Event::Aux(name, key) if name == AUX_MIGRATE_INTENT => report.intents.push(key.into()),
            Event::Aux(name, value) => aux(&name, &value, plan, status, &mut report.stream),
            Event::Function(source) => report.functions.push(source),
            Event::Catalog(catalog) => report.catalog.extend(*catalog),
            Event::ModuleAux(data) => {
                let usable = data.skip(plan.skip_module_data);
                report
                    .catalog
                    .extend(usable.map_err(LoadError::ModuleData)?);
                report.lacks_module_data = true;
            }
            Event::Sizes(..) => {}
            Event::Key(loaded) => {
                if loaded.db >= plan.databases as u64 {
                    return Err(LoadError::Databases(plan.databases));
                }
                if matches!(loaded.content, Content::Empty) {
                    // The first few are logged one by one: they can only come from a damaged file or an old bug.
                    report.empty += 1;
                    if report.empty <= 10 {
                        log::info!(
                            "rdbLoadObject skipping empty key: {}",
                            String::from_utf8_lossy(&loaded.key)
                        );
                    }
                } else if plan.drop_expired && loaded.expire_at.is_some_and(|at| at < plan.now) {
                    report.expired += 1;
                } else {
                    take(loaded)?;
                    report.keys += 1;
                }
            }
            Event::End => break,
        }
    }
    source.finish(reader.offset()).map_err(failed)?;
    status.keys_loaded.store(report.keys, Relaxed);
    status.keys_expired.store(report.expired, Relaxed);
    Ok((report, reader.rest().to_vec()))
}

/// Slows down loading for tests: see the configuration. `keys` counts the calls.
pub fn delay(us: i32, keys: &mut u32) {
    *keys = keys.wrapping_add(1);
    match us {
        0 => {}
        1.. => std::thread::sleep(Duration::from_micros(us.unsigned_abs().into())),
        _ if keys.is_multiple_of(us.unsigned_abs()) => {
            std::thread::sleep(Duration::from_micros(1));
        }
        _ => {}
    }
}

fn read_some(file: &mut dyn Read, chunk: &mut [u8]) -> io::Result<usize> {
    loop {
        match file.read(chunk) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => return other,
        }
    }
}

/// Handles facts about the file, for the log and for INFO. All of them are optional.
fn aux(name: &[u8], value: &[u8], plan: &Plan, status: &Status, stream: &mut StreamFacts) {
    let text = String::from_utf8_lossy(value);
    let is = |other: &str| name.eq_ignore_ascii_case(other.as_bytes());
    status.note_writer(name, value);
    if is("redis-ver") || is("valkey-ver") {
        log::info!("Loading RDB produced by version {text}");
    } else if is("ctime") {
        if let Ok(seconds) = text.parse::<i64>() {
            let age = (plan.now / 1000).saturating_sub(seconds).max(0);
            log::info!("RDB age {age} seconds");
        }
    } else if is("used-mem") {
        if let Ok(bytes) = text.parse::<u64>() {
            log::info!(
                "RDB memory usage when created {:.2} Mb",
                bytes as f64 / (1 << 20) as f64
            );
            status.load_used_memory.store(bytes, Relaxed);
        }
    } else if name.starts_with(b"%") {
        log::info!("RDB '{}': {text}", String::from_utf8_lossy(name));
    } else if is("lua") {
        log::warn!("Skipping a script in the snapshot: scripts are not persisted since Redis 7.0");
    } else if !stream.read(name, value) {
        log::debug!(
            "Ignoring the snapshot's AUX field '{}'",
            String::from_utf8_lossy(name)
        );
    }
}
