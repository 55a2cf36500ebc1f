//! What every program does around its `main`, and its standard streams.
//!
//! `println!` panics if its stream is a closed pipe or a full disk, which could interrupt a repair halfway. With the macros here the
//! program finishes its work, and lost output shows in the exit status.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;
use std::sync::OnceLock;

use super::sys;

/// The stack that startup needs on the main thread, with a margin.
const STARTUP_STACK_KB: u64 = 512;

/// The first failure of standard output.
static OUTPUT_ERROR: OnceLock<io::Error> = OnceLock::new();

/// `println!` that does not panic.
#[macro_export]
macro_rules! outln {
    ($($text:tt)*) => {
        $crate::base::program::print(format!($($text)*) + "\n")
    };
}

/// `eprintln!` that does not panic.
#[macro_export]
macro_rules! errln {
    ($($text:tt)*) => {
        $crate::base::program::print_error(format_args!($($text)*))
    };
}

pub use {errln, outln};

/// Runs a program's `main`, and returns its exit status.
pub fn run(main: fn() -> ExitCode) -> ExitCode {
    sys::survive_file_size_limit();
    if sys::raise_stack_limit() < STARTUP_STACK_KB << 10 {
        print_error(format_args!(
            "The stack limit is too low. Raise 'ulimit -s' to at least {STARTUP_STACK_KB}."
        ));
        return ExitCode::FAILURE;
    }
    if let Err(text) = sys::try_entropy() {
        print_error(text);
        return ExitCode::FAILURE;
    }
    let status = main();
    match OUTPUT_ERROR.get() {
        // A reader such as `head` closes the pipe on purpose.
        Some(error) if error.kind() != ErrorKind::BrokenPipe => {
            print_error(format_args!("Can't write to standard output: {error}"));
            ExitCode::FAILURE
        }
        _ => status,
    }
}

/// Writes text to standard output, and flushes it.
pub fn print(text: impl Display) {
    let mut out = io::stdout().lock();
    if let Err(error) = write!(out, "{text}").and_then(|()| out.flush()) {
        let _ = OUTPUT_ERROR.set(error);
    }
}

/// Writes a line to standard error. A failure has nowhere to be reported.
pub fn print_error(line: impl Display) {
    let _ = writeln!(io::stderr(), "{line}");
}
