//! The figures of INFO that come from /proc. Reading them takes several times as long as all the rest, so
//! a reading is reused for a short time. Redis samples its memory figures every 100 ms.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use slotwise_foundation::base::system::{self, CpuTime, Whose};

/// How long a sample is reused: one tick of the CPU times in /proc.
const AGE_MAX: Duration = Duration::from_millis(10);

/// One reading.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub resident_bytes: u64,
    pub machine_bytes: u64,
    pub file_bytes: u64,
    pub children_cpu: CpuTime,
    pub main_thread_cpu: CpuTime,
}

impl Sample {
    /// A new reading.
    pub fn now() -> Self {
        let (resident_bytes, file_bytes) = system::resident_and_file_bytes();
        Sample {
            resident_bytes,
            machine_bytes: system::machine_bytes(),
            file_bytes,
            children_cpu: system::cpu_time(Whose::Children),
            main_thread_cpu: system::main_thread_cpu_time(),
        }
    }

    /// A reading that is at most [`AGE_MAX`] old. The lock is not held while a new one is taken, so no core waits for another.
    pub fn recent() -> Self {
        static LAST: Mutex<Option<(Instant, Sample)>> = Mutex::new(None);
        let last = || LAST.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, known) = (Instant::now(), *last());
        match known {
            Some((taken, sample)) if now.duration_since(taken) <= AGE_MAX => sample,
            _ => {
                let sample = Sample::now();
                *last() = Some((now, sample));
                sample
            }
        }
    }
}
