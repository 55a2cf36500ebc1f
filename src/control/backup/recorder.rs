//! Writes a full sync to the base file of a backup, and the replication stream to its incremental file.

use std::io::{self, BufWriter, ErrorKind, Read, Seek, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::data_file;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::parser::{Limits, Parsed, Parser};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::ServerState;
use slotwise_store::persistence::backup::{BackupFiles, BackupState, BackupStatus};
use slotwise_store::persistence::file::{self, Disk, RealDisk, opened};
use slotwise_store::persistence::parts::Origin;

/// How soon a recorder without input notices SEAL or ABORT.
const POLL: Duration = Duration::from_millis(20);
const READ_BYTES: usize = 64 << 10;
/// Lets the stream follow the snapshot.
const ACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n0\r\n";
const DISCONNECTED: &str = "its replication link was closed: by a role change, a full sync, CLIENT KILL or the replica output limit";

/// How a recording ends.
#[derive(Default)]
pub(super) struct Ending {
    offset: OnceLock<u64>,
    is_aborted: AtomicBool,
    /// Why it has failed.
    pub error: OnceLock<String>,
}

impl Ending {
    /// Ends it at an offset of the stream. Nothing beyond that may have been sent yet.
    pub fn seal_at(&self, offset: u64) {
        self.offset.get_or_init(|| offset);
    }

    pub fn abort(&self) {
        self.is_aborted.store(true, SeqCst);
    }
}

pub(super) struct Recorder {
    socket: UnixStream,
    /// Received bytes that are not written yet.
    input: Vec<u8>,
    files: BackupFiles,
    ending: Arc<Ending>,
    server: Arc<ServerState>,
}

impl Recorder {
    pub fn new(
        socket: UnixStream,
        files: BackupFiles,
        ending: Arc<Ending>,
        server: Arc<ServerState>,
    ) -> io::Result<Recorder> {
        socket.set_read_timeout(Some(POLL))?;
        Ok(Recorder {
            socket,
            input: Vec::new(),
            files,
            ending,
            server,
        })
    }

    /// Replies to START once the directory is ready, and records until the backup is sealed or fails.
    pub fn run(mut self, reply: impl FnOnce(Result<(), ErrorReply>)) {
        if let Err(error) = prepare(&self.files.directory) {
            *self.server.persistence.backup() = BackupStatus::default();
            return reply(Err(ErrorReply::backup_failed(error)));
        }
        reply(Ok(()));
        let (state, error) = match self.record() {
            Ok(()) => {
                log::info!("Backup sealed in {}", self.files.directory.display());
                (BackupState::Sealed, String::new())
            }
            Err(error) => {
                log::warn!("Backup failed: {error}");
                if let Err(error) = self.files.remove() {
                    log::warn!("Can't delete the failed backup: {error}");
                }
                (
                    BackupState::Failed,
                    self.ending.error.get_or_init(|| error.to_string()).clone(),
                )
            }
        };
        let mut status = self.server.persistence.backup();
        (status.state, status.error, status.end_ms) = (state, error, unix_ms());
    }

    fn record(&mut self) -> io::Result<()> {
        let [base, incremental, manifest] = self.files.paths();
        let mark = self.read_mark()?;
        self.server.persistence.backup().state = BackupState::Snapshotting;
        self.write_base(&base, &mark)?;
        self.socket.write_all(ACK)?;
        let origin = Origin::of(&RealDisk, &base);
        let start = origin.stream_offset.zip(origin.stream_db);
        let start = start.ok_or_else(|| io::Error::other("can't read the base file"))?;
        self.server.persistence.backup().state = BackupState::Incrementing;
        self.write_stream(&incremental, start)?;
        file::replace(&RealDisk, &manifest, false, |out| {
            out.append(&self.files.manifest()?)
        })
    }

    /// Waits for more input, but no longer than `POLL`.
    fn receive(&mut self) -> io::Result<()> {
        if self.ending.is_aborted.load(SeqCst) {
            return Err(io::Error::other("aborted by user"));
        }
        let mut buffer = [0; READ_BYTES];
        match self.socket.read(&mut buffer) {
            Ok(0) => return Err(io::Error::other(DISCONNECTED)),
            Ok(count) => self.input.extend_from_slice(&buffer[..count]),
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Reads the header of a diskless full sync, and returns the bytes that end the snapshot.
    fn read_mark(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let Some(end) = memchr::memchr(b'\n', &self.input) else {
                self.receive()?;
                continue;
            };
            let line: Vec<u8> = self.input.drain(..=end).collect();
            if let Some(mark) = line.trim_ascii().strip_prefix(b"$EOF:") {
                return Ok(mark.to_vec());
            } else if let [_, error @ ..] = line.trim_ascii() {
                return Err(io::Error::other(String::from_utf8_lossy(error)));
            }
        }
    }

    fn write_base(&mut self, path: &Path, mark: &[u8]) -> io::Result<()> {
        let mut file = opened(|| data_file::create(path))?;
        // The last bytes are held back, because they could be the mark.
        while self.input != mark {
            self.receive()?;
            let ready = self.input.len().saturating_sub(mark.len());
            file.write_all(self.input.drain(..ready).as_slice())?;
        }
        self.input.clear();
        file.sync_all()
    }

    /// Writes the stream after `offset`, at which `db` is selected, until it is sealed.
    fn write_stream(&mut self, path: &Path, (mut offset, db): (u64, u64)) -> io::Result<()> {
        let mut file = BufWriter::with_capacity(READ_BYTES, opened(|| data_file::create(path))?);
        write!(
            file,
            "*2\r\n$6\r\nSELECT\r\n${}\r\n{db}\r\n",
            db.to_string().len()
        )?;
        let limits = Limits {
            bulk_max: i64::MAX as u64,
            authenticated: true,
        };
        let (mut parser, mut spans) = (Parser::default(), Vec::new());
        // The stream of a replica can be sealed within a transaction, which is then left out.
        let mut open_bytes = None;
        let mut is_sealed = false;
        while !is_sealed {
            self.receive()?;
            if let Some(end) = self.ending.offset.get() {
                let left = end.saturating_sub(offset) as usize;
                is_sealed = self.input.len() >= left;
                self.input.truncate(left);
            }
            let mut at = 0;
            loop {
                spans.clear();
                let length = match parser.next(&self.input, at, limits, &mut spans) {
                    Parsed::Request(length) => length,
                    Parsed::Incomplete { .. } => break,
                    Parsed::Failed(text) => {
                        return Err(io::Error::other(String::from_utf8_lossy(&text)));
                    }
                };
                let args = Args::new(&self.input, &spans, Default::default());
                if is_logged(&args) {
                    file.write_all(&self.input[at..at + length])?;
                    let open = open_bytes.or(args.is(0, "MULTI").then_some(0));
                    open_bytes = open
                        .filter(|_| !args.is(0, "EXEC"))
                        .map(|bytes| bytes + length as u64);
                }
                at += length;
            }
            self.input.drain(..at);
            offset += at as u64;
        }
        let mut file = file.into_inner()?;
        let length = file.stream_position()? - open_bytes.unwrap_or(0);
        file.set_len(length)?;
        file.sync_all()
    }
}

/// Whether a command of the replication stream belongs in an AOF.
fn is_logged(args: &Args<'_>) -> bool {
    args.len() > 0
        && !["PING", "REPLCONF", "PUBLISH", "SPUBLISH"]
            .iter()
            .any(|name| args.is(0, name))
        && (!args.is(0, "CLUSTER") || args.len() > 1 && args.is(1, "FLUSHSLOT"))
}

/// Creates the directory, or checks that it is empty.
fn prepare(directory: &Path) -> io::Result<()> {
    RealDisk.make_directory(directory)?;
    if !RealDisk.list(directory)?.is_empty() {
        return Err(io::Error::other(format!(
            "the directory '{}' is not empty. Move its files away, or delete an earlier backup with BACKUP CLEANUP",
            directory.display()
        )));
    }
    Ok(())
}
