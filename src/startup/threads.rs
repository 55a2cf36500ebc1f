//! The threads of the cores.
//!
//! A thread sets up its ring, reports that, and waits for the core that it is to run. All cores therefore have their resources before
//! the first one is built, and a failed start ends with its reason instead of half a server. Rings need locked memory, which all
//! processes of a user share. If it is short, startup is retried with smaller rings, and then with epoll.

use std::io;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use slotwise_foundation::base::{accounting, affinity, reserve_thread};
use slotwise_foundation::config::IoBackend;
use slotwise_io::ring::{self, Backend, Ring};

use super::placement::Placement;

/// What a core's thread runs, with its ring.
type Work = Box<dyn FnOnce(Ring) + Send>;

/// In order of preference.
const BACKENDS: [Backend; 3] = [Backend::IoUring, Backend::SmallIoUring, Backend::Epoll];

/// With more shards the rings are small: each has fewer connections, and all must fit the usual 8 MB of locked memory.
const LARGE_RINGS_MAX: usize = 64;

/// The kernel frees a ring's memory some time after it is closed, and the next attempt needs that memory.
const RELEASE_PAUSE: Duration = Duration::from_millis(100);

const WITH_EPOLL: &str = "Clients are served through epoll instead of io_uring";
const ADVICE: &str = "Start with fewer --shards, or raise the limits of this user or service: 'ulimit -l' for locked memory, \
                      'ulimit -n' for open files, 'ulimit -u' or TasksMax for threads.";

/// The backends that `io-backend` and the system allow.
pub(super) fn backends(wanted: IoBackend) -> Result<&'static [Backend], String> {
    let (rings, epoll) = BACKENDS.split_at(BACKENDS.len() - 1);
    if wanted == IoBackend::Epoll {
        return Ok(epoll);
    }
    match ring::probe() {
        Ok(()) if wanted == IoBackend::IoUring => Ok(rings),
        Ok(()) => Ok(&BACKENDS),
        Err(reason) if wanted == IoBackend::IoUring => Err(format!("Can't start: {reason}")),
        Err(reason) => {
            log::warn!("{WITH_EPOLL}: {reason}");
            Ok(epoll)
        }
    }
}

/// A thread that has its ring and waits for its core.
pub(super) struct CoreThread {
    work: mpsc::Sender<Work>,
    thread: Serving,
}

/// A thread that runs its core.
pub(super) struct Serving {
    name: String,
    handle: JoinHandle<()>,
}

impl CoreThread {
    /// Starts a thread on `cpus`. It reports through `ready` whether it has a ring.
    fn spawn(
        name: String,
        backend: Backend,
        cpus: &[usize],
        ready: mpsc::SyncSender<io::Result<()>>,
    ) -> io::Result<CoreThread> {
        let (work, given) = mpsc::channel::<Work>();
        let serve = move || {
            accounting::count_separately();
            match Ring::new(backend) {
                Ok(ring) => {
                    let _ = ready.send(Ok(()));
                    if let Ok(work) = given.recv() {
                        work(ring);
                    }
                }
                Err(error) => drop(ready.send(Err(error))),
            }
        };
        let builder = affinity::thread_builder(name.clone());
        let handle = affinity::with_cpus(cpus, || builder.spawn(serve))?;
        let thread = Serving { name, handle };
        Ok(CoreThread { work, thread })
    }

    /// Gives the thread its core.
    pub(super) fn run(self, work: impl FnOnce(Ring) + Send + 'static) -> Result<Serving, String> {
        let name = &self.thread.name;
        match self.work.send(Box::new(work)) {
            Ok(()) => Ok(self.thread),
            Err(_) => Err(format!("The thread of {name} exited during startup")),
        }
    }
}

impl Serving {
    /// Waits until the core has stopped.
    pub(super) fn join(self) -> Result<(), String> {
        let failed = |_| format!("The thread of {} panicked", self.name);
        self.handle.join().map_err(failed)
    }
}

/// Starts the threads of all shards and, last, that of the control core, with the first backend that works.
pub(super) fn start(
    place: &Placement,
    backends: &[Backend],
) -> Result<(Vec<CoreThread>, Backend), String> {
    if let Some(cpus) = &place.helper_cpus {
        affinity::set_helper_cpus(cpus.clone());
    }
    let mut failure = None;
    let is_too_large = |it: &&Backend| **it == Backend::IoUring && place.shards > LARGE_RINGS_MAX;
    for &backend in backends.iter().skip_while(is_too_large) {
        if let Some(error) = &failure {
            log::debug!("Retrying startup with {backend:?} after: {error}");
            std::thread::sleep(RELEASE_PAUSE);
        }
        let mut threads = Vec::new();
        if let Err(error) = start_with(backend, place, &mut threads) {
            for CoreThread { work, thread } in threads {
                drop(work);
                thread.join()?;
            }
            failure = Some(error);
            continue;
        }
        match (failure, backend) {
            (None, _) => {}
            (Some(error), Backend::Epoll) => log::warn!("{WITH_EPOLL}: {error}"),
            (Some(error), _) => log::warn!("Using smaller io_uring rings than usual: {error}"),
        }
        if let Err(error) = ring::start_sync_thread().and_then(|()| reserve_thread::start()) {
            log::warn!("Can't start the threads for fsync and snapshots: {error}. {ADVICE}");
        }
        return Ok((threads, backend));
    }
    Err(failure.expect("at least one backend was tried"))
}

/// Adds the threads to `threads`, which after an error has those that were started.
fn start_with(
    backend: Backend,
    place: &Placement,
    threads: &mut Vec<CoreThread>,
) -> Result<(), String> {
    let shards = place.shard_cpus.iter().enumerate();
    let shards = shards.map(|(index, cpus)| (format!("shard-{index}"), backend, cpus));
    // The kernel frees an io_uring only after its process has ended, and until then its accept would keep the port bound.
    let control = ("control".to_owned(), Backend::Epoll, &place.control_cpus);
    let mut reports = Vec::new();
    for (name, backend, cpus) in shards.chain([control]) {
        let (ready, report) = mpsc::sync_channel(1);
        let thread = CoreThread::spawn(name, backend, cpus, ready)
            .map_err(|error| format!("Can't start a thread for each shard: {error}. {ADVICE}"))?;
        threads.push(thread);
        reports.push(report);
    }
    for (core, report) in threads.iter().zip(reports) {
        let name = &core.thread.name;
        let report = report.recv().expect("a thread reports unless it panics");
        report.map_err(|error| format!("Can't set up the ring of {name}: {error}. {ADVICE}"))?;
    }
    Ok(())
}
