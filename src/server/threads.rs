//! The cores' threads: one for each core, each with its ring, before any of them serves.
//!
//! A thread sets up its ring, says so and waits for the core that it is to run. So all cores have what they need before the
//! first one is built, and a start that does not get its threads or rings ends with the reason instead of half a server.
//!
//! glommio starts the threads where locked memory is no concern. It sets up three rings of its own for each, and ends the
//! process when one of them finds no memory, which all servers of a user share. Elsewhere plain threads drive the same loops:
//! with smaller rings where memory is short, and with epoll where it is shorter still.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use glommio::{ExecutorJoinHandle, LocalExecutorBuilder, Placement as Pinning};

use crate::base::{accounting, reserve_thread, sys};
use crate::config::IoBackend;
use crate::ring::{self, Backend, Ring};

use super::placement::Placement;

/// Memory that each executor sets aside for its own file operations; the default is 10 MiB.
const EXECUTOR_IO_MEMORY: usize = 64 * 1024;
/// glommio starts nothing below this limit of locked memory, in bytes.
const EXECUTOR_MEMORY_LOCK: u64 = 512 * 1024;

/// What a core's thread runs, with its ring.
type Work = Box<dyn FnOnce(Ring) + Send>;

/// What starts the threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Starter {
    Glommio,
    Plain,
}

/// A way to start the threads: by what, and with which rings.
pub(super) type Way = (Starter, Backend);

/// All ways, the best first. The last one needs nothing that is not everywhere.
const WAYS: [Way; 4] = [
    (Starter::Glommio, Backend::IoUring),
    (Starter::Plain, Backend::IoUring),
    (Starter::Plain, Backend::SmallIoUring),
    (Starter::Plain, Backend::Epoll),
];

/// The kernel gives the memory of a ring free some time after its end, and the next attempt needs that.
const RELEASE_PAUSE: Duration = Duration::from_millis(100);

/// The ways that are open here, as `io-backend` and the system have it.
pub(super) fn ways(wanted: IoBackend) -> Result<&'static [Way], String> {
    let (rings, epoll) = WAYS.split_at(WAYS.len() - 1);
    if wanted == IoBackend::Epoll {
        return Ok(epoll);
    }
    match ring::probe() {
        Ok(()) if wanted == IoBackend::IoUring => Ok(rings),
        Ok(()) => Ok(&WAYS),
        Err(reason) if wanted == IoBackend::IoUring => Err(format!("Can't start: {reason}")),
        Err(reason) => {
            log::warn!("{WITH_EPOLL}: {reason}");
            Ok(epoll)
        }
    }
}

/// What the log says where io_uring was wanted and is not there.
const WITH_EPOLL: &str = "Clients are served through epoll instead of io_uring";

enum Handle {
    Glommio(ExecutorJoinHandle<()>),
    Plain(JoinHandle<()>),
}

impl Handle {
    fn join(self) -> Result<(), String> {
        match self {
            Handle::Glommio(thread) => thread.join().map_err(|error| error.to_string()),
            Handle::Plain(thread) => thread.join().map_err(|_| "it panicked".to_owned()),
        }
    }
}

/// A thread that has its ring and waits for its core.
pub(super) struct CoreThread {
    name: String,
    work: mpsc::Sender<Work>,
    handle: Handle,
}

/// A thread whose core serves.
pub(super) struct Serving {
    name: String,
    handle: Handle,
}

impl CoreThread {
    /// Gives the thread its core.
    pub(super) fn run(self, work: impl FnOnce(Ring) + Send + 'static) -> Result<Serving, String> {
        let CoreThread {
            name,
            work: to,
            handle,
        } = self;
        if to.send(Box::new(work)).is_err() {
            return Err(format!("The thread of {name} exited during startup"));
        }
        Ok(Serving { name, handle })
    }
}

impl Serving {
    /// Waits until the core has stopped.
    pub(super) fn join(self) -> Result<(), String> {
        let failed = |error| format!("The thread of {} failed: {error}", self.name);
        self.handle.join().map_err(failed)
    }
}

/// Threads are being started.
static STARTING: AtomicBool = AtomicBool::new(false);

/// Whether a panic of now is glommio's way to say that a thread could not be started.
pub(super) fn are_starting() -> bool {
    STARTING.load(Relaxed)
}

/// Starts the threads of all shards and, last, that of the control core, in the first way that works.
pub(super) fn start(place: &Placement, ways: &[Way]) -> Result<(Vec<CoreThread>, Backend), String> {
    STARTING.store(true, Relaxed);
    let mut started = Err(String::new());
    let glommio_has_room =
        sys::locks_memory_freely() && sys::memory_lock_limit() >= EXECUTOR_MEMORY_LOCK;
    for &way in ways {
        if way.0 == Starter::Glommio && !glommio_has_room {
            continue;
        }
        let failed = started.err().filter(|error| !error.is_empty());
        if let Some(error) = &failed {
            log::debug!("Retrying startup with {way:?} after: {error}");
            std::thread::sleep(RELEASE_PAUSE);
        }
        started = start_by(way, place);
        if started.is_ok() {
            match (failed, way.1) {
                (Some(error), Backend::Epoll) => log::warn!("{WITH_EPOLL}: {error}"),
                (Some(error), Backend::SmallIoUring) => {
                    log::warn!("Using smaller io_uring rings than usual: {error}");
                }
                _ => {}
            }
            STARTING.store(false, Relaxed);
            if let Err(error) = ring::start_sync_thread().and_then(|()| reserve_thread::start()) {
                log::warn!("Can't start the threads for fsync and snapshots: {error}. {FEWER}");
            }
            return started.map(|threads| (threads, way.1));
        }
    }
    STARTING.store(false, Relaxed);
    Err(started.err().unwrap_or_default())
}

/// Starts all of them, or none and says why.
fn start_by(way: Way, place: &Placement) -> Result<Vec<CoreThread>, String> {
    let mut threads = Vec::new();
    let mut answers = Vec::new();
    let mut failure = None;
    for index in 0..=place.shards {
        let (way, name, cpus) = match index < place.shards {
            true => (way, format!("shard-{index}"), place.cpus_of(index).to_vec()),
            // The kernel frees an io_uring only after its process has ended, and until then its accept would keep the port bound.
            false => ((way.0, Backend::Epoll), "control".to_owned(), Vec::new()),
        };
        let (said, answer) = mpsc::channel();
        match start_one(way, name, cpus, said) {
            Ok(thread) => {
                threads.push(thread);
                answers.push(answer);
            }
            Err(error) => {
                failure = Some(format!(
                    "Can't start a thread for each shard: {error}. {FEWER}"
                ));
                break;
            }
        }
    }
    let mut all_wait = failure.is_none();
    for (thread, answer) in threads.iter().zip(answers) {
        match answer.recv() {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                all_wait = false;
                failure.get_or_insert_with(|| {
                    let name = &thread.name;
                    format!("Can't set up the ring of {name}: {error}. {FEWER}")
                });
            }
            Err(_) => all_wait = false, // it has ended without a word: the join below has its reason
        }
    }
    if all_wait {
        return Ok(threads);
    }
    // Those that wait for their core find that none comes, and end.
    for CoreThread { name, work, handle } in threads {
        drop(work);
        if let Err(error) = handle.join() {
            failure.get_or_insert_with(|| {
                format!("Can't start the thread of {name}: {error}. {FEWER}")
            });
        }
    }
    Err(failure.unwrap_or_else(|| format!("Can't start a thread for each shard. {FEWER}")))
}

/// What helps when there is not enough for all cores.
pub(super) const FEWER: &str = "Start with fewer --shards, or raise the limits of this user or service: 'ulimit -l' for locked memory, \
                     'ulimit -n' for open files, 'ulimit -u' or TasksMax for threads.";

fn start_one(
    (starter, backend): Way,
    name: String,
    cpus: Vec<usize>,
    said: mpsc::Sender<io::Result<()>>,
) -> Result<CoreThread, String> {
    let (work, given) = mpsc::channel::<Work>();
    let serve = move || {
        accounting::count_separately();
        if !cpus.is_empty()
            && let Err(error) = sys::run_on(&cpus)
        {
            log::warn!("Can't set the CPU affinity to {cpus:?}, continuing unpinned: {error}");
        }
        match Ring::new(backend) {
            Ok(ring) => {
                let _ = said.send(Ok(()));
                if let Ok(work) = given.recv() {
                    work(ring);
                }
            }
            Err(error) => {
                let _ = said.send(Err(error));
            }
        }
    };
    let handle = match starter {
        Starter::Glommio => LocalExecutorBuilder::new(Pinning::Unbound)
            .name(&name)
            .io_memory(EXECUTOR_IO_MEMORY)
            .spawn(move || async move { serve() })
            .map(Handle::Glommio)
            .map_err(|error| error.to_string())?,
        Starter::Plain => std::thread::Builder::new()
            .name(name.clone())
            .spawn(serve)
            .map(Handle::Plain)
            .map_err(|error| error.to_string())?,
    };
    Ok(CoreThread { name, work, handle })
}
