//! The simulated disk. Files are real, but calls take virtual time, and fsync only records the length that is durable.

use std::ffi::CStr;

use kernel::host::Disk;
use kernel::scheduler::block;
use kernel::{MS, Result, Time, descriptor, with};

use crate::{Args, real, time};

pub unsafe fn open(mut args: Args) -> Result<usize> {
    // The real machine must not influence a run. The driver writes the substitutes beside the working directory.
    match CStr::from_ptr(args[0] as _).to_bytes() {
        b"/proc/sys/kernel/random/boot_id" => args[0] = c"../boot_id".as_ptr() as usize,
        b"/proc/self/status" => args[0] = c"../status".as_ptr() as usize,
        b"/proc/self/statm" => args[0] = c"../statm".as_ptr() as usize,
        path if is_hidden(path) => return Err(libc::ENOENT),
        path => {
            let fd = real(libc::SYS_open, args)? as i32;
            assert!(fd < descriptor::FIRST, "too many open files");
            let is_data = path.ends_with(b".rdb") || path.ends_with(b".aof");
            with(|kernel| kernel.host().process.files.insert(fd, is_data));
            if args[1] as i32 & (libc::O_CREAT | libc::O_TRUNC) != 0 {
                on_truncated(fd);
                let (inode, _) = inode_and_length(fd)?;
                with(|kernel| match path.ends_with(b".journal") {
                    true => kernel.host().disk.overwritten.insert(inode, Vec::new()),
                    false => kernel.host().disk.overwritten.remove(&inode),
                });
            }
            return Ok(fd as usize);
        }
    }
    real(libc::SYS_open, args)
}

fn is_hidden(path: &[u8]) -> bool {
    let is_under = |directory: &str| path.starts_with(directory.as_bytes());
    ["/proc/", "/sys/", "/etc/", "/usr/share/"]
        .into_iter()
        .any(is_under)
        && !is_under("/proc/self/fd/")
}

/// A call on a real descriptor.
pub unsafe fn call(number: i64, args: Args) -> Result<usize> {
    let fd = args[0] as i32;
    let is_data = with(|kernel| kernel.host().process.files.get(&fd).copied());
    match number {
        libc::SYS_write if fd <= libc::STDERR_FILENO => {
            let text = String::from_utf8_lossy(std::slice::from_raw_parts(args[1] as _, args[2]));
            let host = with(|kernel| kernel.thread().host);
            with(|kernel| kernel.log.push((kernel.now, host, text.into_owned())));
            return Ok(args[2]);
        }
        libc::SYS_fsync | libc::SYS_fdatasync => return sync(fd),
        libc::SYS_ftruncate => return real(number, args).inspect(|_| on_truncated(fd)),
        _ if is_data.is_none() => {}
        libc::SYS_read if is_data == Some(true) => {
            wait_for_disk(|disk| std::mem::take(&mut disk.next_read_latency))
        }
        libc::SYS_write | libc::SYS_writev => before_write()?,
        libc::SYS_pwrite64 => before_overwrite(fd, args)?,
        libc::SYS_close => drop(with(|kernel| kernel.host().process.files.remove(&fd))),
        _ => {}
    }
    real(number, args)
}

fn before_write() -> Result<()> {
    wait_for_disk(|disk| disk.write_latency);
    stall_while(|disk| disk.stalls_writes);
    match with(|kernel| kernel.host().disk.is_full) {
        true => Err(libc::ENOSPC),
        false => Ok(()),
    }
}

/// Notes a commit to a journal. Preallocation writes zeros, which take no time.
unsafe fn before_overwrite(fd: i32, [_, bytes, length, offset, ..]: Args) -> Result<()> {
    let (inode, _) = inode_and_length(fd)?;
    if with(|kernel| kernel.host().disk.overwritten.contains_key(&inode))
        && *(bytes as *const u8) != 0
    {
        before_write()?;
        with(|kernel| {
            kernel
                .host()
                .disk
                .overwritten
                .entry(inode)
                .or_default()
                .push((offset as u64, length))
        });
    }
    Ok(())
}

fn wait_for_disk(latency: fn(&mut Disk) -> Time) {
    let limit = with(|kernel| latency(&mut kernel.host().disk));
    if limit > 0 {
        block(with(|kernel| {
            kernel.thread().disk_waits += 1;
            kernel.now + kernel.random.range(0..limit)
        }));
    }
}

fn stall_while(is_stalled: fn(&Disk) -> bool) {
    while with(|kernel| is_stalled(&kernel.host().disk)) {
        wait_for_disk(|_| 200 * MS);
    }
}

unsafe fn inode_and_length(fd: i32) -> Result<(u64, u64)> {
    let mut status: libc::stat = std::mem::zeroed();
    real(
        libc::SYS_fstat,
        [fd as usize, &raw mut status as usize, 0, 0, 0, 0],
    )?;
    Ok((status.st_ino, status.st_size as u64))
}

/// Covers only what was written before the call.
unsafe fn sync(fd: i32) -> Result<usize> {
    let (inode, length) = inode_and_length(fd)?;
    libc::futimens(fd, [time::now(libc::CLOCK_REALTIME); 2].as_ptr()); // recovery compares modification times
    wait_for_disk(|disk| disk.sync_latency);
    stall_while(|disk| disk.stalls_syncs);
    with(|kernel| {
        let synced = kernel.host().disk.synced.entry(inode).or_default();
        *synced = length.max(*synced);
        kernel
            .host()
            .disk
            .overwritten
            .entry(inode)
            .and_modify(Vec::clear);
    });
    Ok(0)
}

unsafe fn on_truncated(fd: i32) {
    let (inode, length) = inode_and_length(fd).expect("the file is open");
    with(|kernel| {
        let synced = kernel.host().disk.synced.entry(inode).or_default();
        *synced = length.min(*synced);
    });
}
