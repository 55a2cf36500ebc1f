//! A thread that is started in advance, so that the server can save its data at the thread limit (`ulimit -u`, `pids.max`).

use std::io;
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use super::affinity::Helper;
use super::seldom::Seldom;

type Job = Box<dyn FnOnce() + Send>;

static JOBS: OnceLock<Sender<Job>> = OnceLock::new();
static AT_LIMIT: Seldom = Seldom::new();

/// Starts the reserve thread. Called once, at startup.
pub fn start() -> io::Result<()> {
    let (sender, jobs) = mpsc::channel::<Job>();
    let thread = Helper::named("reserve");
    thread.spawn(move || jobs.into_iter().for_each(|job| job()))?;
    JOBS.get_or_init(|| sender);
    Ok(())
}

/// Runs `job` on a new thread, or on the reserve thread if none can be started. There jobs run one after another, so a job must
/// end by itself and must not wait for a later one. Fails only if there is no reserve thread either.
pub fn spawn(name: &str, job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    // A failed spawn drops its closure, so the job is shared with it.
    let job = Arc::new(Mutex::new(Some(job)));
    let run = move || {
        let job = job.lock().unwrap_or_else(PoisonError::into_inner).take();
        job.expect("only one thread runs a job")();
    };
    let Err(error) = Helper::named(name).spawn(run.clone()) else {
        return Ok(());
    };
    if let Some(more) = AT_LIMIT.due() {
        log::warn!(
            "Can't start the {name} thread: {error}. Using the reserve thread. Raise 'ulimit -u' or TasksMax.{more}"
        );
    }
    match JOBS.get().map(|jobs| jobs.send(Box::new(run))) {
        Some(Ok(())) => Ok(()),
        _ => Err(error),
    }
}
