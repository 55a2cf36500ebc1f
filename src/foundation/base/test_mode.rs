//! Tells the crates of the server that the process runs unit tests, so that they use no helper threads and no direct I/O.
//!
//! `cfg(test)` is only set for the crate whose tests are compiled, and not for the crates below it. So each crate's tests
//! switch this mode on at run time. In a build without debug assertions the mode is always off.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_ON: AtomicBool = AtomicBool::new(false);

/// Switches the mode on for the rest of the process.
pub fn enable() {
    IS_ON.store(true, Relaxed);
}

/// Whether the process runs unit tests.
#[inline]
pub fn is_on() -> bool {
    cfg!(debug_assertions) && IS_ON.load(Relaxed)
}

/// Prepares the unit tests of a crate, before the first of them runs. It selects jemalloc, whose counters some tests read, switches
/// the test mode on, and evaluates `$setup`. So no test depends on which others have run.
#[macro_export]
macro_rules! prepare_unit_tests {
    ($($setup:expr)?) => {
        #[cfg(not(any(asan, miri)))]
        #[global_allocator]
        static ALLOCATOR: $crate::base::allocator::Jemalloc = $crate::base::allocator::Jemalloc;

        // SAFETY: the loader calls the functions in this section before `main`. This one only sets statics.
        #[allow(unsafe_code)]
        #[unsafe(link_section = ".init_array")]
        #[used]
        static PREPARE_UNIT_TESTS: extern "C" fn() = {
            extern "C" fn prepare() {
                $crate::base::test_mode::enable();
                $($setup;)?
            }
            prepare
        };
    };
}
