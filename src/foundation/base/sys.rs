//! System calls that the standard library has no safe form for.
#![allow(unsafe_code)]

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Ends both directions of a socket; pending receives on it complete.
pub fn shutdown_socket(fd: RawFd) {
    #[cfg(any(test, debug_assertions))]
    if super::sim_sockets::end(fd, false).is_some() {
        return;
    }
    // SAFETY: takes no pointers; a stale descriptor only makes it fail.
    unsafe { libc::shutdown(fd, libc::SHUT_RDWR) };
}

/// Like [`shutdown_socket`], for a client that may still be sending. If input is unread, closing the socket resets the connection, even
/// if the input is discarded first. The client would otherwise wait for a minute behind a full receive window.
pub fn shutdown_client(fd: RawFd) {
    #[cfg(any(test, debug_assertions))]
    if super::sim_sockets::end(fd, false).is_some() {
        return;
    }
    if queued_bytes(fd, libc::FIONREAD) > 0 {
        // SAFETY: the caller owns the descriptor, which outlives this borrow.
        let socket = unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) };
        let _ = socket2::SockRef::from(&socket).set_linger(Some(std::time::Duration::ZERO));
    }
    shutdown_socket(fd);
}

/// Whether the peer has closed or reset a connection, even if some of its bytes are still unread.
pub fn has_peer_closed(fd: RawFd) -> bool {
    let mut poll = libc::pollfd {
        fd,
        events: libc::POLLRDHUP,
        revents: 0,
    };
    // SAFETY: the one structure is live for the call.
    let has_event = unsafe { libc::poll(&raw mut poll, 1, 0) > 0 };
    // The kernel does not know the descriptors of simulated sockets, which says nothing about their peers.
    has_event && poll.revents & libc::POLLNVAL == 0
}

/// A descriptor that came as a number, in a message: the receiver owns it from here on.
pub fn own(fd: RawFd) -> OwnedFd {
    assert!(fd >= 0, "a descriptor is no negative number");
    // SAFETY: the caller owns the descriptor and gives it away.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// Closes a descriptor that nobody else owns.
pub fn close(fd: RawFd) {
    #[cfg(any(test, debug_assertions))]
    if super::sim_sockets::end(fd, true).is_some() {
        return;
    }
    // SAFETY: takes no pointers; the caller owns the descriptor.
    unsafe { libc::close(fd) };
}

/// Sets an integer socket option; false when the kernel refuses.
pub fn set_socket_option(fd: RawFd, level: i32, name: i32, value: i32) -> bool {
    // SAFETY: the option value is a live integer of the size given.
    unsafe {
        libc::setsockopt(
            fd,
            level,
            name,
            (&raw const value).cast(),
            size_of::<i32>() as libc::socklen_t,
        ) == 0
    }
}

/// The kernel's page size: 4 KB on x86-64, and 4, 16 or 64 KB on arm64.
pub fn page_bytes() -> usize {
    // SAFETY: takes no pointers.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) }.max(1) as usize
}

/// Returns the whole pages of a buffer that is no longer read to the kernel. The buffer stays allocated, and freeing it later
/// takes no time, since only its addresses are left.
pub fn give_back(unread: &mut [MaybeUninit<u8>]) {
    let page = page_bytes();
    let from = unread.as_mut_ptr();
    let skipped = from.align_offset(page);
    let length = unread.len().saturating_sub(skipped) / page * page;
    if length == 0 {
        return;
    }
    // SAFETY: the pages are within the slice, which is borrowed exclusively, and whose bytes are of no meaning before they
    // are written again: they may become zeroes. Memory from the allocator is private and anonymous.
    unsafe {
        let from = from.add(skipped).cast();
        libc::madvise(from, length, libc::MADV_DONTNEED);
    }
}

/// Reads from a socket what is there, without waiting: up to `most` bytes to the end of `bytes`, which must have room for them,
/// and what follows into `behind`. Gives the sum; zero at the end of the stream.
pub fn receive_to(
    fd: RawFd,
    bytes: &mut Vec<u8>,
    most: usize,
    behind: &mut [u8],
) -> io::Result<usize> {
    #[cfg(any(test, debug_assertions))]
    if let Some(received) = super::sim_sockets::receive_to(fd, bytes, most, behind) {
        return received;
    }
    let room = &mut bytes.spare_capacity_mut()[..most];
    let mut parts = [
        libc::iovec {
            iov_base: room.as_mut_ptr().cast(),
            iov_len: room.len(),
        },
        libc::iovec {
            iov_base: behind.as_mut_ptr().cast(),
            iov_len: behind.len(),
        },
    ];
    // SAFETY: a message header of zeroes is an empty one.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_iov = parts.as_mut_ptr();
    message.msg_iovlen = parts.len() as _;
    // SAFETY: the header and the parts are alive, and the parts are memory that is borrowed exclusively.
    let received = unsafe { libc::recvmsg(fd, &raw mut message, libc::MSG_DONTWAIT) };
    let received = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
    // SAFETY: the kernel has written these bytes, the first part before the second.
    unsafe { bytes.set_len(bytes.len() + received.min(most)) };
    Ok(received)
}

/// Sends a few bytes if the socket takes them at once.
pub fn send_at_once(fd: RawFd, bytes: &[u8]) -> io::Result<usize> {
    let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
    // SAFETY: the bytes are live for the call.
    let sent = unsafe { libc::send(fd, bytes.as_ptr().cast(), bytes.len(), flags) };
    usize::try_from(sent).map_err(|_| io::Error::last_os_error())
}

/// Nanoseconds of CPU time that the calling thread has used.
pub fn thread_cpu_ns() -> u64 {
    cpu_ns(libc::CLOCK_THREAD_CPUTIME_ID)
}

/// Nanoseconds of CPU time that this process has used.
pub fn process_cpu_ns() -> u64 {
    cpu_ns(libc::CLOCK_PROCESS_CPUTIME_ID)
}

fn cpu_ns(clock: libc::clockid_t) -> u64 {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the pointer is to a live timespec.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Replaces a file's content so that a crash leaves the old one or the new one whole: a temporary file beside it, fsync,
/// rename, fsync of the directory. The file keeps its permissions.
pub fn replace_file(path: &std::path::Path, content: &[u8]) -> std::io::Result<()> {
    use super::data_file::{self, Access};
    use std::io::Write;
    let directory = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => std::path::Path::new("."),
    };
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", std::process::id()));
    let temporary = std::path::PathBuf::from(temporary);
    let written = (|| {
        let mut file = data_file::create_with(&temporary, Access::Like(path))?;
        file.write_all(content)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        sync_directory(directory)
    })();
    if written.is_err() {
        let _ = std::fs::remove_file(&temporary);
    }
    written
}

/// Gives `file` the POSIX ACL of `model`. If that has none, removes the one that `file` inherited from its directory.
pub fn copy_acl(model: &std::path::Path, file: &std::fs::File) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    use std::os::unix::ffi::OsStrExt;
    let model = std::ffi::CString::new(model.as_os_str().as_bytes())?;
    let (name, fd) = (c"system.posix_acl_access".as_ptr(), file.as_raw_fd());
    let mut acl = vec![0u8; 64 << 10]; // XATTR_SIZE_MAX
    let checked = |result: isize| usize::try_from(result).map_err(|_| io::Error::last_os_error());
    let is_absent =
        |error: &io::Error| matches!(error.raw_os_error(), Some(libc::ENODATA | libc::ENOTSUP));
    // SAFETY: both strings end in NUL, and the buffer has the given length.
    let read = unsafe { libc::getxattr(model.as_ptr(), name, acl.as_mut_ptr().cast(), acl.len()) };
    let written = match checked(read) {
        // SAFETY: the descriptor is open, the name ends in NUL, and `length` is within the buffer.
        Ok(length) => unsafe { libc::fsetxattr(fd, name, acl.as_ptr().cast(), length, 0) },
        // SAFETY: the descriptor is open, and the name ends in NUL.
        Err(error) if is_absent(&error) => unsafe { libc::fremovexattr(fd, name) },
        Err(error) => return Err(error),
    };
    match checked(written as isize) {
        Err(error) if !is_absent(&error) => Err(error),
        _ => Ok(()),
    }
}

/// Whether a file is open elsewhere, in any process; also true where that cannot be known. It asks for a write lease, which the
/// kernel gives only to the single user of a file, and gives it back.
pub fn is_open_elsewhere(file: &std::fs::File) -> bool {
    use std::os::fd::AsRawFd;
    let fd = file.as_raw_fd();
    // SAFETY: the descriptor is open, and the request takes no pointer.
    let got = unsafe { libc::fcntl(fd, libc::F_SETLEASE, libc::F_WRLCK) };
    if got == 0 {
        // SAFETY: as above.
        unsafe { libc::fcntl(fd, libc::F_SETLEASE, libc::F_UNLCK) };
    }
    got != 0
}

/// Whether a write has failed for lack of space, or at a quota or size limit.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENOSPC | libc::EDQUOT | libc::EFBIG)
    )
}

/// Waits until the names in a directory are on the disk. Some file systems know no sync of directories and answer EINVAL or
/// EBADF (9p, vboxsf, some of networks): there is nothing more to be done for the names there, and what needs them goes on.
pub fn sync_directory(directory: &std::path::Path) -> std::io::Result<()> {
    match std::fs::File::open(directory)?.sync_all() {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EBADF)) => Ok(()),
        synced => synced,
    }
}

/// The number of a group, by its name. To be called while there is one thread.
pub fn group_id(name: &str) -> std::io::Result<u32> {
    let unknown = || {
        let text = format!("no such group '{name}'");
        std::io::Error::new(std::io::ErrorKind::InvalidInput, text)
    };
    let name = std::ffi::CString::new(name).map_err(|_| unknown())?;
    // SAFETY: the name ends with a zero; what comes back is null or a structure that lasts until the next call.
    unsafe { libc::getgrnam(name.as_ptr()).as_ref() }
        .map(|group| group.gr_gid)
        .ok_or_else(unknown)
}

/// Sixty-four random bits of the kernel's.
pub fn entropy() -> u64 {
    try_entropy().expect("startup has found a source of random bytes")
}

/// The same, or why there are none. Programs call it first, because the standard library's hash maps panic without them.
pub(super) fn try_entropy() -> Result<u64, String> {
    /// For seccomp filters that refuse `getrandom`. It stays open, because no descriptor may be free later.
    static DEVICE: LazyLock<io::Result<std::fs::File>> =
        LazyLock::new(|| std::fs::File::open("/dev/urandom"));
    let mut bytes = [0u8; 8];
    // SAFETY: at most eight bytes are written to a live array.
    if unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) } != 8 {
        let failed = |error: &io::Error| {
            format!("Can't get random bytes from getrandom or /dev/urandom: {error}")
        };
        let mut device = DEVICE.as_ref().map_err(failed)?;
        io::Read::read_exact(&mut device, &mut bytes).map_err(|error| failed(&error))?;
    }
    Ok(u64::from_ne_bytes(bytes))
}

/// The stack size that the recursion limits of scripts and parsers assume.
pub(super) const STACK_BYTES_MIN: usize = 2 << 20;

/// Raises the main thread's stack limit towards that size, and returns it.
pub(super) fn raise_stack_limit() -> u64 {
    let mut limit = libc::rlimit {
        rlim_cur: libc::RLIM_INFINITY,
        rlim_max: libc::RLIM_INFINITY,
    };
    // SAFETY: the pointer is to a live structure, which stays as it is on failure.
    unsafe { libc::getrlimit(libc::RLIMIT_STACK, &raw mut limit) };
    let before = limit.rlim_cur;
    limit.rlim_cur = limit.rlim_max.min(STACK_BYTES_MIN as u64);
    // SAFETY: the pointer is to a live structure.
    let raise = || unsafe { libc::setrlimit(libc::RLIMIT_STACK, &raw const limit) } == 0;
    match before < limit.rlim_cur && raise() {
        true => limit.rlim_cur,
        false => before,
    }
}

/// Makes a write beyond `ulimit -f` fail as on a full disk, instead of ending the process.
pub(super) fn survive_file_size_limit() {
    // Handled rather than ignored: Sentinel's scripts would inherit an ignored signal.
    extern "C" fn ignore(_: libc::c_int) {}
    // SAFETY: a handler that does nothing is async-signal-safe.
    unsafe { libc::signal(libc::SIGXFSZ, ignore as *const () as libc::sighandler_t) };
}

/// Bytes of memory that this process may lock.
pub fn memory_lock_limit() -> u64 {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the pointer is to a live structure, which stays as it is on failure.
    unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &raw mut limit) };
    limit.rlim_cur
}

/// Whether this process has opted out of transparent huge pages.
pub fn is_thp_disabled() -> bool {
    // SAFETY: takes no pointers.
    unsafe { libc::prctl(libc::PR_GET_THP_DISABLE, 0_usize, 0_usize, 0_usize, 0_usize) > 0 }
}

/// Opts this process out of transparent huge pages, or back into the system's setting.
pub fn set_thp_disabled(disabled: bool) -> io::Result<()> {
    let flag = usize::from(disabled);
    // SAFETY: takes no pointers.
    match unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, flag, 0_usize, 0_usize, 0_usize) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Raises the soft limit of open files towards `wanted`, and returns it. The hard limit is raised only up to `needed`.
pub fn raise_open_files(needed: u64, wanted: u64) -> u64 {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the pointer is to a live structure.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return 1024;
    }
    if limit.rlim_cur >= wanted {
        return limit.rlim_cur;
    }
    // A privileged process may raise the hard limit too; any other gets as much as that allows.
    for hard in [limit.rlim_max.max(needed), limit.rlim_max] {
        let raised = libc::rlimit {
            rlim_cur: wanted.min(hard),
            rlim_max: hard,
        };
        // SAFETY: the pointer is to a live structure.
        if unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) } == 0 {
            return raised.rlim_cur;
        }
    }
    limit.rlim_cur
}

/// Detaches from the terminal: the parent ends, the child goes on in a session of its own with its standard streams on
/// /dev/null. Must come before the first thread.
pub fn daemonize() -> std::io::Result<()> {
    // SAFETY: no other thread exists yet, so the child may go on as if nothing had happened.
    if unsafe { libc::daemon(1, 0) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    Ok(())
}

/// Tells systemd about the process, if it listens (sd_notify).
pub fn notify_systemd(state: &str) {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let path = path.to_string_lossy().into_owned();
    let address = match path.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name.as_bytes()),
        None => SocketAddr::from_pathname(&path),
    };
    if let (Ok(socket), Ok(address)) = (UnixDatagram::unbound(), address) {
        let _ = socket.send_to_addr(state.as_bytes(), &address);
    }
}

/// What lets the server write to a directory after this error, as the start of a sentence.
///
/// The sandbox of a systemd unit shows every directory that the unit does not name as read-only. systemd sets INVOCATION_ID.
pub fn write_access_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem if std::env::var_os("INVOCATION_ID").is_some() => {
            "Add the directory to ReadWritePaths of the systemd unit (systemctl edit)"
        }
        io::ErrorKind::ReadOnlyFilesystem => "Mount the directory for writing",
        _ => "Give the server's user write access",
    }
}

/// Names the calling thread for `top -H` (at most fifteen bytes).
pub fn name_thread(name: &str) {
    let mut bytes = [0u8; 16];
    let length = name.len().min(15);
    bytes[..length].copy_from_slice(&name.as_bytes()[..length]);
    // SAFETY: the name is a live array that ends in a zero byte.
    unsafe { libc::prctl(libc::PR_SET_NAME, bytes.as_ptr()) };
}

/// A filter of system calls may end this process for asking where and how its threads run.
static SCHEDULING_IS_DEADLY: AtomicBool = AtomicBool::new(false);

/// Finds out whether this process may say where and how its threads run. A filter such as that of Debian's
/// redis-server.service ends a process for trying, so a child tries, where there is a filter at all. Must come before the
/// first thread.
pub fn ask_about_scheduling() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mode = status
        .lines()
        .find_map(|line| line.strip_prefix("Seccomp:"));
    if mode.is_some_and(|mode| mode.trim() == "0") {
        return;
    }
    // SAFETY: no other thread exists yet. The child makes system calls only, whose arguments are such that they change
    // nothing, and ends.
    let survived = unsafe {
        match libc::fork() {
            0 => {
                libc::prctl(libc::PR_SET_DUMPABLE, 0); // its end leaves no core file
                let nothing = std::ptr::null::<u8>();
                libc::syscall(libc::SYS_sched_setaffinity, 0, 0, nothing);
                libc::syscall(libc::SYS_sched_setattr, 0, nothing, 0);
                libc::syscall(libc::SYS_setpriority, -1, 0, 0);
                libc::_exit(0)
            }
            child => {
                let mut status = 0;
                child > 0
                    && libc::waitpid(child, &raw mut status, 0) == child
                    && libc::WIFEXITED(status)
            }
        }
    };
    SCHEDULING_IS_DEADLY.store(!survived, Ordering::Relaxed);
}

/// Whether threads may be placed and slowed down.
pub fn may_schedule() -> bool {
    !SCHEDULING_IS_DEADLY.load(Ordering::Relaxed)
}

/// The most CPUs that Linux can be built for. `cpu_set_t` holds only 1024.
const CPUS_MAX: usize = 8192;

/// The CPUs that the calling thread may run on, in ascending order; none if the call is refused.
pub fn affinity() -> Vec<usize> {
    let mut mask = [0u64; CPUS_MAX / 64];
    // SAFETY: the mask is live and has the given size; zero names the calling thread.
    unsafe { libc::sched_getaffinity(0, size_of_val(&mask), mask.as_mut_ptr().cast()) };
    let is_set = |cpu: &usize| mask[cpu / 64] & 1 << (cpu % 64) != 0;
    (0..CPUS_MAX).filter(is_set).collect()
}

/// Confines the calling thread, and those that it starts, to these CPUs.
pub(super) fn set_affinity(cpus: &[usize]) -> std::io::Result<()> {
    if !may_schedule() {
        return Err(std::io::ErrorKind::PermissionDenied.into());
    }
    let mut mask = [0u64; CPUS_MAX / 64];
    for cpu in cpus.iter().filter(|&&cpu| cpu < CPUS_MAX) {
        mask[cpu / 64] |= 1 << (cpu % 64);
    }
    // SAFETY: the mask is live and has the given size; zero names the calling thread.
    match unsafe { libc::sched_setaffinity(0, size_of_val(&mask), mask.as_ptr().cast()) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

/// The niceness `more` above the calling thread's.
fn nicer_by(more: i32) -> i32 {
    // SAFETY: no memory is involved. For Linux zero names the calling thread, not its process.
    let own = unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) };
    (own + more).min(19)
}

/// What `sched_setattr` takes, as far as every kernel that has it knows it.
#[repr(C)]
#[derive(Default)]
struct Scheduling {
    size: u32,
    policy: u32,
    flags: u64,
    nice: i32,
    priority: u32,
    runtime_ns: u64,
    deadline_ns: u64,
    period_ns: u64,
}

/// How much less of the processor's time than others get a thread in the background asks for, as niceness.
const NICENESS: i32 = 5;
/// How long it works at a time before it lets others have the processor. The kernel would look after them with its next
/// tick only, which may be 4 ms away.
pub const BACKGROUND_SLICE: Duration = Duration::from_micros(100);

/// The calling thread does work that may wait: it asks for less processor time than others get, in short slices, and does
/// not push others aside when it wakes. Kernels before 6.12 know no such slices and pass over them. What is refused leaves
/// the thread as it was.
pub fn be_background() {
    if !may_schedule() {
        return;
    }
    let nice = nicer_by(NICENESS);
    let wanted = Scheduling {
        size: size_of::<Scheduling>() as u32,
        policy: libc::SCHED_BATCH as u32,
        nice,
        runtime_ns: BACKGROUND_SLICE.as_nanos() as u64,
        ..Scheduling::default()
    };
    // SAFETY: the structure is live, says its size, and is only read. Zero names the calling thread.
    let done = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const wanted, 0) };
    if done != 0 {
        // SAFETY: no memory is involved, and zero names the calling thread.
        unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) };
    }
}

/// How often the calling thread has let go of its processor because it had to wait for something, and not because others
/// wanted it.
pub fn voluntary_waits() -> i64 {
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the kernel fills in a value of this type, of which all zeros are one.
    unsafe {
        libc::getrusage(libc::RUSAGE_THREAD, usage.as_mut_ptr());
        usage.assume_init().ru_nvcsw
    }
}

/// Starts to write the dirty pages of a file to disk, without waiting. The fsync that must follow reports any error.
pub fn start_writeback(fd: RawFd) {
    // SAFETY: no memory is involved.
    unsafe { libc::sync_file_range(fd, 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// What the system says about an errno: `No space left on device`.
pub fn error_text(errno: i32) -> String {
    let text = std::io::Error::from_raw_os_error(errno).to_string();
    match text.find(" (os error") {
        Some(end) => text[..end].to_owned(),
        None => text,
    }
}

/// A memory fault, as DEBUG SEGFAULT wants one.
pub fn fault() {
    // SAFETY: raising a signal at oneself touches no memory.
    unsafe { libc::raise(libc::SIGSEGV) };
}

/// Switches O_DIRECT on or off for an open file that has no other status flags.
pub fn set_direct_io(file: &impl AsRawFd, is_direct: bool) -> io::Result<()> {
    let flags = if is_direct { libc::O_DIRECT } else { 0 };
    // SAFETY: the call takes no pointer.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETFL, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The free space of the file system that has a file, in bytes; `None` if it does not say.
pub fn free_bytes(file: &impl AsRawFd) -> Option<u64> {
    let mut system = MaybeUninit::<libc::statvfs>::zeroed();
    // SAFETY: the pointer is valid for the call, and zeros are a valid `statvfs`.
    let system = unsafe {
        libc::fstatvfs(file.as_raw_fd(), system.as_mut_ptr());
        system.assume_init()
    };
    (system.f_blocks > 0).then(|| system.f_bavail.saturating_mul(system.f_frsize))
}

/// Reserves the disk space for the first `bytes` of a file, if its file system can do that.
/// False if the file system cannot reserve space.
pub fn preallocate(file: &impl AsRawFd, bytes: u64) -> io::Result<bool> {
    // A failing call would fill the disk first, which could make other processes' writes fail.
    if free_bytes(file).is_some_and(|free| free < bytes) {
        return Err(io::Error::from_raw_os_error(libc::ENOSPC));
    }
    // SAFETY: the call takes no pointer.
    let has_failed = unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, bytes as i64) } != 0;
    let error = has_failed.then(io::Error::last_os_error);
    error
        .filter(|it| it.raw_os_error() != Some(libc::EOPNOTSUPP))
        .map_or(Ok(!has_failed), Err)
}

/// Makes the receive buffer of a TCP socket large enough for `bytes`, as far as the system's limit allows.
///
/// Setting `SO_RCVBUF` would keep the kernel from growing the buffer further. A raised low-water mark grows it too, and the
/// buffer keeps its size when the mark is set back.
pub fn widen_receive_window(socket: RawFd, bytes: usize) {
    for mark in [libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX), 1] {
        let length = size_of_val(&mark) as libc::socklen_t;
        // SAFETY: the option is one `int`, which is live for the call. A failure leaves the socket as it was.
        unsafe {
            libc::setsockopt(
                socket,
                libc::SOL_SOCKET,
                libc::SO_RCVLOWAT,
                (&raw const mark).cast(),
                length,
            )
        };
    }
}

/// The bytes in a socket's receive queue (`FIONREAD`), or in its send queue (`TIOCOUTQ`).
pub fn queued_bytes(socket: RawFd, request: libc::Ioctl) -> usize {
    assert!([libc::FIONREAD, libc::TIOCOUTQ].contains(&request));
    let mut bytes: libc::c_int = 0;
    // SAFETY: both requests write one `int`.
    unsafe { libc::ioctl(socket, request, &raw mut bytes) };
    bytes.max(0) as usize
}

/// The file systems on which a scratch file behaves differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileSystem {
    /// tmpfs or ramfs.
    Memory,
    /// It reads through the page cache below its block size, which is given, and overwrites in place only on request.
    Btrfs(usize),
    /// It never overwrites in place, so space cannot be reserved.
    Zfs,
    /// Any other.
    Other,
}

/// The file system of a file or directory.
pub fn file_system(file: &impl AsRawFd) -> FileSystem {
    let mut system = MaybeUninit::<libc::statfs>::zeroed();
    // SAFETY: the pointer is valid for the call, and zeros are a valid `statfs`.
    let system = unsafe {
        libc::fstatfs(file.as_raw_fd(), system.as_mut_ptr());
        system.assume_init()
    };
    match system.f_type as u32 {
        0x0102_1994 | 0x8584_58f6 => FileSystem::Memory,
        0x9123_683e => FileSystem::Btrfs(system.f_bsize as usize),
        0x2fc1_2fc1 => FileSystem::Zfs,
        _ => FileSystem::Other,
    }
}

/// Has an empty file overwritten in place (`chattr +C`). False if the file system refuses.
pub fn disable_copy_on_write(file: &impl AsRawFd) -> bool {
    const FS_NOCOW_FL: libc::c_int = 0x0080_0000;
    let flags = FS_NOCOW_FL;
    // SAFETY: the request reads one `int`.
    unsafe { libc::ioctl(file.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags) == 0 }
}
