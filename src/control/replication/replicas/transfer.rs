//! A full sync on its way to replicas: what the thread that writes it does with the bytes.
//!
//! The thread is that of `persistence/background.rs`, which may block. It first waits for the control core to say where
//! the cut lies in the stream and which replicas get the copy. Then it writes straight to the sockets between two marks
//! of forty characters (`$EOF:`), or into a file of known length that a further thread sends to each replica
//! (`$length`). A replica that takes nothing for `repl-timeout` is disconnected; the others continue.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::{crc64, sys};
use slotwise_io::tls::{Stream, is_wait};
use slotwise_shard::mesh::control_message::{ControlMessage, CopyOutcome};
use slotwise_shard::replication::{Copy, OnEnd, Status, Wanted};
use slotwise_shard::transaction::SharedLinks;
use slotwise_store::persistence::background::{Consumer, Ending};
use slotwise_store::persistence::file::{Disk, Output, RealDisk};
use slotwise_store::persistence::parts::Files;
use slotwise_store::persistence::rdb::{Newer, Writer};
use slotwise_store::persistence::snapshot::{Header, StreamPlace, header};

/// How long a write may block before `repl-timeout` is checked.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A replica has stalled in its full sync when it has neither taken nor sent anything for this long. Replicas send a keepalive every
/// second while they are too busy to read.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Bytes of a file sent at a time, after which the thread yields the processor.
const CHUNK: usize = 64 * 1024;

/// A replica that gets a copy.
pub(in crate::replication) struct Target {
    /// Its place among the replicas.
    pub place: u32,
    /// How logs name it.
    pub name: String,
    /// Its socket.
    pub socket: Stream,
    /// Sent to it before the copy.
    pub preamble: Vec<u8>,
}

impl Target {
    /// Disconnects a replica that has gone or takes nothing, so that it can begin again while the others continue.
    fn disconnect(&self, error: &io::Error) {
        let name = &self.name;
        match is_wait(error) {
            true => log::warn!("Disconnecting timedout replica (full sync): {name}"),
            false => log::warn!("Diskless rdb transfer, write to replica {name} failed: {error}"),
        }
        self.socket.shut_down();
    }
}

/// What the thread needs to begin.
pub(in crate::replication) struct Start {
    /// The place of the cut in the stream.
    pub stream: StreamPlace,
    /// The replicas that get the copy; none when it goes into a file.
    pub targets: Vec<Target>,
}

/// How copies are sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replication) enum Form {
    /// Straight to the sockets, up to a mark.
    Diskless,
    /// Through a file, with its length ahead.
    DiskBased,
}

/// Reports the outcome of a copy to the control core.
#[derive(Clone)]
pub(in crate::replication) struct Reporter {
    /// The links to the cores.
    pub links: Arc<SharedLinks>,
    /// The copy's number.
    pub number: u64,
    /// Counts the bytes sent.
    pub status: Arc<Status>,
}

impl Reporter {
    fn tell(&self, outcome: CopyOutcome) {
        let (number, control) = (self.number, self.links.control());
        control.mail(ControlMessage::CopyEnded { number, outcome });
        control.wake_by_event();
    }
}

/// Counts a transfer in `stalled_transfers` until it is dropped.
struct Stall<'a>(&'a Status);

impl<'a> Stall<'a> {
    fn begin(status: &'a Status) -> Self {
        status.stalled_transfers.fetch_add(1, Relaxed);
        Stall(status)
    }
}

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        self.0.stalled_transfers.fetch_sub(1, Relaxed);
    }
}

/// Writes all bytes. Fails if the other end takes none for `repl-timeout`.
fn write_all(stream: &Stream, bytes: &[u8], status: &Status) -> io::Result<()> {
    let sealed = stream.sealed(bytes);
    let (mut socket, mut bytes) = (stream.socket(), &sealed[..]);
    let mut taken = Instant::now();
    let mut stall = None;
    while !bytes.is_empty() {
        match socket.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                bytes = &bytes[count..];
                status.bytes_out.fetch_add(count as u64, Relaxed);
                taken = Instant::now();
                stall = None;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if is_wait(&error) && taken.elapsed() <= status.timeout() => {
                if taken.elapsed() >= STALLED_AFTER {
                    stall.get_or_insert_with(|| Stall::begin(status));
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The replicas that still receive the copy.
#[derive(Clone)]
struct Alive(Arc<Mutex<Vec<Target>>>, Arc<Status>);

impl Alive {
    fn none_yet(reporter: &Reporter) -> Self {
        Alive(Arc::default(), reporter.status.clone())
    }

    fn with<T>(&self, work: impl FnOnce(&mut Vec<Target>) -> T) -> T {
        // A panic ends the process, so a poisoned lock is never met.
        work(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Writes to all of them. Fails if none is left.
    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        self.with(|targets| {
            targets.retain_mut(|target| {
                let written = write_all(&target.socket, bytes, &self.1);
                if let Err(error) = &written {
                    target.disconnect(error);
                }
                written.is_ok()
            });
            match targets.is_empty() {
                true => Err(io::Error::other("all replicas have left the full sync")),
                false => Ok(()),
            }
        })
    }

    fn places(&self) -> Vec<u32> {
        self.with(|targets| targets.iter().map(|target| target.place).collect())
    }
}

/// Releases the replicas after the copy: their sockets have no write time-out again.
fn release(targets: &mut Vec<Target>) {
    for target in targets.drain(..) {
        let _ = target.socket.socket().set_write_timeout(None);
    }
}

/// Waits until the control core knows the place of the copy in the stream.
fn wait(start: &Receiver<Start>) -> io::Result<Start> {
    start
        .recv()
        .map_err(|_| io::Error::other("no replica needs the full sync any more"))
}

/// Writes the copy straight to the sockets.
struct Sockets {
    start: Receiver<Start>,
    alive: Alive,
    mark: [u8; 40],
    place: Option<StreamPlace>,
}

struct SocketsOutput(Alive);

impl Output for SocketsOutput {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(()) // bytes sent to a socket cannot be synced
    }
}

impl Consumer for Sockets {
    fn open(&mut self, _: usize) -> io::Result<Box<dyn Output>> {
        let start = wait(&self.start)?;
        begin(&self.alive, start.targets, &self.mark)?;
        self.place = Some(start.stream);
        Ok(Box::new(SocketsOutput(self.alive.clone())))
    }

    fn place(&self) -> Option<StreamPlace> {
        self.place.clone()
    }

    fn commit(&mut self) -> io::Result<()> {
        self.alive.write(&self.mark)
    }

    fn abandon(&mut self) {}
}

/// Takes over the replicas and sends them the header, which names the mark at the end.
fn begin(alive: &Alive, targets: Vec<Target>, mark: &[u8; 40]) -> io::Result<()> {
    for target in &targets {
        let _ = target.socket.socket().set_write_timeout(Some(LOOK_EVERY));
    }
    alive.with(|all| *all = targets);
    let status = &alive.1;
    alive.with(|all| {
        all.retain_mut(|target| {
            let head = [&target.preamble[..], b"$EOF:", mark, b"\r\n"].concat();
            write_all(&target.socket, &head, status).is_ok()
        });
    });
    alive.write(b"")
}

/// Writes the copy into a file under the name of the snapshot, as Redis leaves one.
struct Measured {
    start: Receiver<Start>,
    files: Files,
    place: Option<StreamPlace>,
}

impl Consumer for Measured {
    fn open(&mut self, number: usize) -> io::Result<Box<dyn Output>> {
        self.place = Some(wait(&self.start)?.stream);
        self.files.open(number)
    }

    fn place(&self) -> Option<StreamPlace> {
        self.place.clone()
    }

    fn commit(&mut self) -> io::Result<()> {
        self.files.commit()
    }

    fn abandon(&mut self) {
        self.files.abandon();
    }
}

/// Prepares a copy of everything in either form, and returns the channel that starts it. `mark` ends a copy to sockets,
/// `path` is the file of the other form.
pub(in crate::replication) fn of_everything(
    (form, wanted): (Form, Wanted),
    mark: [u8; 40],
    path: PathBuf,
    reporter: Reporter,
) -> (Copy, Sender<Start>) {
    let (purpose, dialect) = (wanted.purpose, wanted.dialect);
    let (starter, start) = channel();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let files = Files::one(disk.clone(), path.clone());
    let spill = files.spill();
    let copy = match form {
        Form::Diskless => {
            let alive = Alive::none_yet(&reporter);
            let told = alive.clone();
            let on_end: OnEnd = Box::new(move |ending| {
                let places = told.places();
                // Logged here, before other threads can see that no copy is under way any more.
                let outcome = match ending {
                    Ending::Done { .. } => {
                        done_reading(places.len());
                        CopyOutcome::Sent(places)
                    }
                    ending => {
                        if places.is_empty() && matches!(ending, Ending::Failed(_)) {
                            log::info!(
                                "Diskless rdb transfer, last replica dropped, killing fork child."
                            );
                        }
                        CopyOutcome::Failed(reason(ending))
                    }
                };
                told.with(release);
                reporter.tell(outcome);
            });
            Copy {
                purpose,
                consumer: Box::new(Sockets {
                    start,
                    alive,
                    mark,
                    place: None,
                }),
                disk,
                spill,
                dialect,
                on_end,
            }
        }
        Form::DiskBased => Copy {
            purpose,
            consumer: Box::new(Measured {
                start,
                files,
                place: None,
            }),
            disk,
            spill,
            dialect,
            on_end: Box::new(move |ending| {
                let opened = match ending {
                    // Opened at once: a later snapshot may replace the file of this name.
                    Ending::Done { .. } => File::open(&path).map_err(|error| error.to_string()),
                    ending => Err(reason(ending)),
                };
                reporter.tell(match opened {
                    Ok(file) => CopyOutcome::Written(file),
                    Err(reason) => CopyOutcome::Failed(reason),
                });
            }),
        },
    };
    (copy, starter)
}

fn done_reading(replicas: usize) {
    log::info!("Diskless rdb transfer, done reading from pipe, {replicas} replicas still up.");
}

fn reason(ending: &Ending) -> String {
    match ending {
        Ending::Failed(error) => error.to_string(),
        _ => "it was cancelled".to_owned(),
    }
}

/// Sends a copy without keys to replicas that want only function libraries, or nothing. It reads no shard.
pub(in crate::replication) fn send_without_data(
    about: Header,
    check_sum: bool,
    mark: [u8; 40],
    start: Start,
    reporter: Reporter,
) -> io::Result<()> {
    let thread = Helper::named("copy");
    thread.spawn(move || {
        let mut writer = Writer::new(false);
        header(&mut writer, &about, Newer::default());
        writer.end();
        let sum = if check_sum {
            crc64::update(0, &writer.out)
        } else {
            0
        };
        writer.out.extend_from_slice(&sum.to_le_bytes());
        writer.out.extend_from_slice(&mark);
        let alive = Alive::none_yet(&reporter);
        let sent = begin(&alive, start.targets, &mark).and_then(|()| alive.write(&writer.out));
        let outcome = match sent {
            Ok(()) => {
                let places = alive.places();
                done_reading(places.len());
                CopyOutcome::Sent(places)
            }
            Err(error) => CopyOutcome::Failed(error.to_string()),
        };
        alive.with(release);
        reporter.tell(outcome);
    })?;
    Ok(())
}

/// Sends a file to a replica on a thread of its own.
pub(in crate::replication) fn send_file(
    file: Arc<File>,
    place: u32,
    socket: Stream,
    reporter: Reporter,
) -> io::Result<()> {
    let thread = Helper::named("copy");
    thread.spawn(move || {
        sys::be_background();
        let _ = socket.socket().set_write_timeout(Some(LOOK_EVERY));
        let sent: io::Result<()> = (|| {
            let length = file.metadata()?.len();
            let mut left = length;
            let status = &reporter.status;
            write_all(&socket, format!("${left}\r\n").as_bytes(), status)?;
            let mut chunk = vec![0; CHUNK];
            while left > 0 {
                let most = left.min(CHUNK as u64) as usize;
                let count = file.read_at(&mut chunk[..most], length - left)?;
                if count == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                write_all(&socket, &chunk[..count], status)?;
                left -= count as u64;
                std::thread::yield_now();
            }
            Ok(())
        })();
        let _ = socket.socket().set_write_timeout(None);
        if let Err(error) = &sent {
            log::warn!("Write error sending DB to replica: {error}");
        }
        let is_sent = sent.is_ok();
        reporter.tell(CopyOutcome::FileSent(place, is_sent));
    })?;
    Ok(())
}
