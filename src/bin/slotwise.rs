//! The server binary: all it does is call the library.

// AddressSanitizer (tools/soak.sh) checks only the system allocator's memory.
#[cfg(not(asan))]
#[global_allocator]
static ALLOCATOR: slotwise::base::accounting::CountingAllocator =
    slotwise::base::accounting::CountingAllocator;

fn main() -> std::process::ExitCode {
    slotwise::server::main()
}
