//! Adapts the allocators to a limit on the address space (`ulimit -v`). Without one, nothing here has any effect.
//!
//! By default jemalloc never unmaps a range, and only its own arena can reuse one, so a few large requests would leave no room for
//! anything else. glibc's allocator, which C libraries use, reserves 64 MB for each thread.
#![allow(unsafe_code)]

use std::ffi::{c_char, c_uint, c_void};
use std::ptr::null_mut;
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering::Relaxed};

use tikv_jemalloc_ctl::raw;
use tikv_jemalloc_sys::extent_hooks_t;

use super::system::address_space_bytes;

/// Each unmapped range can split a mapping. This is half of the kernel's default `vm.max_map_count`.
const HOLES_MAX: u64 = 32_768;
static UNMAPPED_BYTES_MIN: AtomicUsize = AtomicUsize::new(0);

/// Further options for jemalloc.
#[used]
// SAFETY: jemalloc declares the symbol as a weak `const char *`, and nothing else defines it.
#[unsafe(export_name = "_rjem_malloc_conf_2_conf_harder")]
static OPTIONS: AtomicPtr<c_char> = AtomicPtr::new(null_mut());

/// jemalloc reads its options in a constructor, which runs after those that have a priority.
#[cfg(not(miri))]
#[used]
// SAFETY: the function needs nothing of Rust's runtime.
#[unsafe(link_section = ".init_array.00200")]
static BEFORE_JEMALLOC: extern "C" fn() = {
    extern "C" fn set_options() {
        if address_space_bytes() != u64::MAX {
            OPTIONS.store(c"retain:false,narenas:8".as_ptr().cast_mut(), Relaxed);
        }
    }
    set_options
};

/// Completes the setup. Must be called before threads start.
pub fn configure_allocators() {
    let limit = address_space_bytes();
    if OPTIONS.load(Relaxed).is_null() {
        return;
    }
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointer. It gives glibc 1/32 of the limit.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, (limit >> 31).clamp(1, 64) as i32);
    }
    UNMAPPED_BYTES_MIN.store((limit / HOLES_MAX) as usize, Relaxed);
    // SAFETY: the entries have these types. The hooks are jemalloc's own but for `unmap`, and are never freed.
    unsafe {
        let Ok(default) = raw::read::<*const extent_hooks_t>(b"arena.0.extent_hooks\0") else {
            return;
        };
        let hooks = Box::into_raw(Box::new(extent_hooks_t {
            dalloc: Some(unmap),
            ..*default
        }));
        for arena in 0..raw::read::<c_uint>(b"opt.narenas\0").unwrap_or(0) {
            _ = raw::write(format!("arena.{arena}.extent_hooks\0").as_bytes(), hooks);
        }
    }
}

/// Unmaps a free range, unless it is short. True if jemalloc has to keep it.
// SAFETY: only jemalloc calls it.
unsafe extern "C" fn unmap(
    _: *mut extent_hooks_t,
    start: *mut c_void,
    bytes: usize,
    _: bool,
    _: c_uint,
) -> bool {
    // SAFETY: jemalloc has mapped the range, and no longer uses it.
    bytes < UNMAPPED_BYTES_MIN.load(Relaxed) || unsafe { libc::munmap(start, bytes) } != 0
}
