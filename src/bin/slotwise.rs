//! The server binary: all it does is call the library.

// AddressSanitizer (tools/soak.sh) checks only the system allocator's memory.
#[cfg(not(asan))]
#[global_allocator]
static ALLOCATOR: slotwise_foundation::base::accounting::CountingAllocator =
    slotwise_foundation::base::accounting::CountingAllocator;

/// A constructor with a priority runs before jemalloc's, which has none.
#[used]
#[allow(unsafe_code)]
// SAFETY: the section holds pointers to C functions, and this one needs neither the allocator nor Rust's runtime.
#[unsafe(link_section = ".init_array.00101")]
static BEFORE_ALLOCATOR: extern "C" fn() = slotwise_foundation::base::huge_pages::disable_early;

fn main() -> std::process::ExitCode {
    slotwise::declare_commands();
    slotwise_foundation::base::program::run(slotwise::startup::main)
}
