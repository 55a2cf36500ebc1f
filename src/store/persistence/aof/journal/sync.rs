//! Syncs several logs concurrently. Commits wait for that, and on a slow disk each further fsync in sequence would add its whole latency.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::persistence::aof::log::LogFile;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::test_mode;

/// The most concurrent fsyncs.
const THREADS_MAX: usize = 64;

/// Returns when all that is written to these files is on disk. At the thread limit, fewer fsyncs overlap.
pub(super) fn sync_all(files: &[Arc<LogFile>]) -> io::Result<()> {
    // Simulations need a deterministic order.
    let threads_max = if test_mode::is_on() { 1 } else { THREADS_MAX };
    let next = AtomicUsize::new(0);
    let sync_remaining = || {
        std::iter::from_fn(|| files.get(next.fetch_add(1, Relaxed)))
            .try_for_each(|it| it.file().sync())
    };
    std::thread::scope(|scope| {
        let helpers: Vec<_> = (1..files.len().min(threads_max))
            .take_while(|_| next.load(Relaxed) + 1 < files.len())
            .map(|_| Helper::named("aof-sync").spawn_scoped(scope, sync_remaining))
            .map_while(Result::ok)
            .collect();
        let own = sync_remaining();
        let results = helpers
            .into_iter()
            .map(|it| it.join().expect("a panic ends the process"));
        results.fold(own, Result::and)
    })
}
