//! How threads wake a ring that waits: by a counter of the kernel's (eventfd) that the ring watches.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;

/// How other threads reach a ring.
#[derive(Clone, Debug)]
pub struct WakeHandle {
    /// The io_uring, for threads that have one too.
    pub(super) ring: Option<RawFd>,
    /// For all others.
    pub(super) event: Arc<OwnedFd>,
    /// The simulated thread.
    #[cfg(any(test, debug_assertions))]
    pub(super) actor: Option<usize>,
}

impl WakeHandle {
    /// Wakes by a write to the event descriptor: a system call, for threads without a ring.
    pub fn wake(&self) {
        #[cfg(any(test, debug_assertions))]
        if let Some(actor) = self.actor {
            slotwise_foundation::base::sim_scheduler::with(|world, _| world.state().wake(actor));
            return;
        }
        let one = 1u64.to_ne_bytes();
        // SAFETY: eight bytes are written from a live array to a descriptor that the handle keeps open.
        let written = unsafe { libc::write(self.event.as_raw_fd(), one.as_ptr().cast(), 8) };
        // A full counter (EAGAIN) means that a wake-up is already on its way.
        debug_assert!(
            written == 8 || io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock
        );
    }
}

/// A new event descriptor.
pub(super) fn event() -> io::Result<Arc<OwnedFd>> {
    // SAFETY: eventfd takes no pointers.
    let event = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
    if event < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just made and belongs to nobody else.
    Ok(Arc::new(unsafe { OwnedFd::from_raw_fd(event) }))
}
