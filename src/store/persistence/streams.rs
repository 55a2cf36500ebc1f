//! Paths on the command line of `slotwise-dump` that are no regular files: `-`, descriptors, FIFOs, devices and symbolic links.

use std::fs::{self, File};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use super::compression::{Input, decompress};
use super::file::directory_of;

/// Length of the delimiter of a diskless full sync.
pub const MARK_BYTES: usize = 40;
/// Symbolic links followed for one path, as in Linux.
const LINKS_MAX: usize = 40;

/// Whether the bytes after a snapshot are the delimiter of a diskless full sync, which `redis-cli --rdb -` leaves in its output.
pub fn is_mark(bytes: &[u8]) -> bool {
    bytes.len() == MARK_BYTES && bytes.iter().all(u8::is_ascii_hexdigit)
}

/// Whether a path stands for bytes that can be read or written only once, in order, and that have no name to replace. That
/// includes `/dev/stdout` even if it is redirected to a regular file.
pub fn is_stream(path: &Path) -> bool {
    is_dash(path)
        || descriptor_of(path).is_some()
        || fs::metadata(path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
}

fn is_dash(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// The path at the end of a chain of symbolic links. It need not exist.
pub fn follow_links(path: &Path) -> io::Result<PathBuf> {
    // The kernel rejects loops, and links that fs.protected_symlinks forbids following.
    match fs::metadata(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(chain(path).last().expect("it begins with the path")),
    }
}

fn chain(path: &Path) -> impl Iterator<Item = PathBuf> {
    let next = |link: &PathBuf| Some(directory_of(link).join(fs::read_link(link).ok()?));
    std::iter::successors(Some(path.to_owned()), next).take(LINKS_MAX + 1)
}

/// The descriptor of this process that a path such as `/dev/stdin` or `/dev/fd/63` names.
fn descriptor_of(path: &Path) -> Option<u32> {
    let own = format!("/proc/{}/fd", std::process::id());
    let directories = ["/dev/fd", "/proc/self/fd", &own].map(Path::new);
    let entry = chain(path).find(|link| directories.contains(&directory_of(link)))?;
    entry.file_name()?.to_str()?.parse().ok()
}

/// Opens a file or a stream for reading, and decompresses it. `-` is standard input.
pub fn open_input(path: &Path) -> io::Result<Input> {
    let file = match is_stream(path) {
        true => open(path, 0, File::options().read(true)),
        false => File::open(path),
    };
    decompress(Box::new(file?))
}

/// Opens a stream for writing. `-` is standard output.
pub(super) fn open_output(path: &Path) -> io::Result<File> {
    if fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_block_device()) {
        return Err(io::Error::other("it is a block device"));
    }
    open(path, 1, File::options().append(true))
}

fn open(path: &Path, dash: u32, options: &fs::OpenOptions) -> io::Result<File> {
    // Opening a standard stream by name fails if it is a socket, or another user's pipe as under sudo.
    let file = match is_dash(path).then_some(dash).or(descriptor_of(path)) {
        Some(0) => io::stdin().as_fd().try_clone_to_owned()?.into(),
        Some(1) => io::stdout().as_fd().try_clone_to_owned()?.into(),
        _ => options.open(path)?,
    };
    match file.is_terminal() {
        true => Err(io::Error::other(
            "it is a terminal, and a snapshot is binary. Use a pipe or a file",
        )),
        false => Ok(file),
    }
}
