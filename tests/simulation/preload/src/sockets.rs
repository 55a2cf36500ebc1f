//! Calls on simulated descriptors: decodes their arguments, and blocks where the real call would.

use std::io::{IoSlice, IoSliceMut, Read};
use std::slice::{from_raw_parts, from_raw_parts_mut};

use kernel::descriptor::{FAILED, FIRST, Kind, READABLE};
use kernel::host::address;
use kernel::network::{Endpoint, Socket, State};
use kernel::scheduler::block;
use kernel::{Kernel, MS, NEVER, Result, SECOND, Time, US, with};

use crate::Args;

pub fn create(number: i64, [first, flags, ..]: Args) -> Result<usize> {
    with(|kernel| {
        let host = kernel.thread().host;
        let (object, flags) = match number {
            libc::SYS_epoll_create1 => (kernel.create_object(Kind::Epoll(Vec::new())), 0),
            libc::SYS_eventfd2 => (
                kernel.create_object(Kind::Counter(u64::from(first as u32))),
                flags,
            ),
            _ if first as i32 == libc::AF_INET => (kernel.create_socket(host), flags),
            _ => return Err(libc::EAFNOSUPPORT),
        };
        set_flags(kernel, object, flags);
        Ok(kernel.open(object))
    })
}

fn set_flags(kernel: &mut Kernel, object: usize, flags: usize) {
    kernel.object(object).is_nonblocking = flags as i32 & libc::O_NONBLOCK != 0;
}

pub unsafe fn call(number: i64, fd: i32, [a, b, c]: [usize; 3]) -> Result<usize> {
    let id = with(|kernel| kernel.resolve(fd))?;
    match number {
        libc::SYS_read => receive(id, &mut [IoSliceMut::new(from_raw_parts_mut(a as _, b))], 0),
        libc::SYS_recvfrom => receive(
            id,
            &mut [IoSliceMut::new(from_raw_parts_mut(a as _, b))],
            c as i32,
        ),
        libc::SYS_recvmsg => {
            let message = &*(a as *const libc::msghdr);
            receive(
                id,
                from_raw_parts_mut(message.msg_iov.cast(), message.msg_iovlen),
                b as i32,
            )
        }
        libc::SYS_write => send(id, from_raw_parts(a as _, b), 0),
        libc::SYS_sendto => send(id, from_raw_parts(a as _, b), c as i32),
        libc::SYS_writev => send(id, &gather(from_raw_parts(a as _, b as u32 as usize)), 0),
        libc::SYS_sendmsg => {
            let message = &*(a as *const libc::msghdr);
            send(
                id,
                &gather(from_raw_parts(message.msg_iov.cast(), message.msg_iovlen)),
                b as i32,
            )
        }
        libc::SYS_epoll_wait => {
            let events = from_raw_parts_mut(a as _, b as u32 as usize);
            retry(&[id], deadline_in_ms(c as i32), |kernel| {
                kernel.epoll_take(id, events)
            })
            .or(Ok(0))
        }
        libc::SYS_connect => {
            // hiredis repeats the call to learn its result.
            match with(|kernel| kernel.socket(id).state) {
                State::New => {}
                State::Connecting => return Err(libc::EALREADY),
                State::Closed => return Err(libc::ECONNREFUSED),
                _ => return Err(libc::EISCONN),
            }
            let remote = read_endpoint(a)?;
            with(|kernel| kernel.connect(id, remote));
            match retry(&[id], deadline(id, 0, |it| it.send_timeout), |kernel| {
                kernel.connected(id)
            }) {
                Err(libc::EAGAIN) => Err(libc::EINPROGRESS),
                result => result.map(|()| 0),
            }
        }
        libc::SYS_accept4 => retry(&[id], deadline(id, 0, |it| it.receive_timeout), |kernel| {
            let accepted = kernel.socket(id).backlog.pop_front().ok_or(libc::EAGAIN)?;
            write_endpoint(kernel.socket(accepted).remote, kernel, a, b);
            set_flags(kernel, accepted, c);
            Ok(kernel.open(accepted))
        }),
        libc::SYS_close => with(|kernel| kernel.close(fd)).map(|()| 0),
        _ => with(|kernel| control(kernel, number, id, [a, b, c])),
    }
}

/// The calls that never block.
unsafe fn control(
    kernel: &mut Kernel,
    number: i64,
    id: usize,
    [a, b, c]: [usize; 3],
) -> Result<usize> {
    match (number, a as i32, b as i32) {
        (libc::SYS_epoll_ctl, operation, fd) => {
            let event = (c as *const libc::epoll_event).as_ref();
            kernel.epoll_control(
                id,
                operation,
                fd,
                event.map_or((0, 0), |it| (it.events, it.u64)),
            )?;
        }
        (libc::SYS_bind, ..) => match u16::from_be((*(a as *const libc::sockaddr_in)).sin_port) {
            0 => {}
            port => kernel.socket(id).local.1 = port,
        },
        (libc::SYS_listen, ..) => kernel.listen(id),
        (libc::SYS_shutdown, how, _) => kernel.shutdown(id, how),
        (libc::SYS_getsockname, ..) => write_endpoint(kernel.socket(id).local, kernel, a, b),
        (libc::SYS_getpeername, ..) if kernel.socket(id).state != State::Established => {
            return Err(libc::ENOTCONN);
        }
        (libc::SYS_getpeername, ..) => write_endpoint(kernel.socket(id).remote, kernel, a, b),
        (libc::SYS_getsockopt, libc::SOL_SOCKET, libc::SO_ERROR) => {
            *(c as *mut i32) = kernel.socket(id).error.take().unwrap_or(0)
        }
        (libc::SYS_setsockopt, libc::SOL_SOCKET, libc::SO_RCVTIMEO) => {
            kernel.socket(id).receive_timeout = read_timeout(c)
        }
        (libc::SYS_setsockopt, libc::SOL_SOCKET, libc::SO_SNDTIMEO) => {
            kernel.socket(id).send_timeout = read_timeout(c)
        }
        (libc::SYS_setsockopt, ..) | (libc::SYS_fcntl, libc::F_GETFD | libc::F_SETFD, _) => {}
        (libc::SYS_fcntl, libc::F_DUPFD_CLOEXEC, _) => return Ok(kernel.open(id)),
        (libc::SYS_fcntl, libc::F_SETFL, _) => set_flags(kernel, id, b),
        (libc::SYS_fcntl, libc::F_GETFL, _) => {
            let mode = if kernel.object(id).is_nonblocking {
                libc::O_NONBLOCK
            } else {
                0
            };
            return Ok((libc::O_RDWR | mode) as usize);
        }
        (libc::SYS_ioctl, ..) if a as u64 == libc::FIONBIO => {
            kernel.object(id).is_nonblocking = *(b as *const i32) != 0
        }
        (libc::SYS_ioctl, ..) if a as u64 == libc::FIONREAD => {
            *(b as *mut i32) = kernel.socket(id).received.len() as i32
        }
        (libc::SYS_ioctl, ..) if a as u64 == libc::TIOCOUTQ => {
            *(b as *mut i32) = kernel.socket(id).unread as i32
        }
        call => panic!("system call {call:?} is not simulated"),
    }
    Ok(0)
}

/// Repeats `attempt` after each event of `objects`, while it returns `EAGAIN` and the deadline has not passed.
fn retry<T>(
    objects: &[usize],
    deadline: Time,
    mut attempt: impl FnMut(&mut Kernel) -> Result<T>,
) -> Result<T> {
    loop {
        match with(|kernel| (attempt(kernel), kernel.now)) {
            (Err(libc::EAGAIN), now) if now < deadline => {}
            (result, _) => return result,
        }
        with(|kernel| objects.iter().for_each(|&it| kernel.watch(it)));
        block(deadline);
    }
}

fn deadline(id: usize, flags: i32, timeout: fn(&Socket) -> Option<Time>) -> Time {
    with(|kernel| {
        let object = kernel.object(id);
        match &object.kind {
            _ if object.is_nonblocking || flags & libc::MSG_DONTWAIT != 0 => 0,
            Kind::Socket(socket) => timeout(socket).map_or(NEVER, |span| kernel.deadline(span)),
            _ => NEVER,
        }
    })
}

fn deadline_in_ms(timeout: i32) -> Time {
    Time::try_from(timeout).map_or(NEVER, |ms| with(|kernel| kernel.deadline(ms * MS)))
}

fn receive(id: usize, buffers: &mut [IoSliceMut], flags: i32) -> Result<usize> {
    let limit = buffers.iter().map(|it| it.len()).sum();
    let bytes = retry(
        &[id],
        deadline(id, flags, |it| it.receive_timeout),
        |kernel| match &mut kernel.object(id).kind {
            Kind::Counter(0) => Err(libc::EAGAIN),
            Kind::Counter(count) => Ok(std::mem::take(count).to_ne_bytes().to_vec()),
            _ => kernel.receive(id, limit, flags & libc::MSG_PEEK != 0),
        },
    )?;
    Ok((&bytes[..])
        .read_vectored(buffers)
        .expect("reading a slice cannot fail"))
}

fn gather(buffers: &[IoSlice]) -> Vec<u8> {
    buffers.iter().map(|it| &**it).collect::<Vec<_>>().concat()
}

fn send(id: usize, bytes: &[u8], flags: i32) -> Result<usize> {
    retry(&[id], deadline(id, flags, |it| it.send_timeout), |kernel| {
        let Kind::Counter(count) = &mut kernel.object(id).kind else {
            return kernel.send(id, bytes);
        };
        *count += u64::from_ne_bytes(bytes.try_into().map_err(|_| libc::EINVAL)?);
        kernel.notify(id, READABLE);
        Ok(bytes.len())
    })
}

/// Real descriptors are never ready. Only Rust's runtime polls any, to see whether the standard streams are open.
pub fn poll(entries: &mut [libc::pollfd], timeout_ms: i32) -> Result<usize> {
    let objects: Vec<_> = with(|kernel| {
        entries
            .iter()
            .flat_map(|it| kernel.resolve(it.fd))
            .collect()
    });
    let attempt = |kernel: &mut Kernel| {
        for entry in entries.iter_mut() {
            entry.revents = match kernel.resolve(entry.fd) {
                Ok(id) => (kernel.readiness(id) & (entry.events as u32 | FAILED)) as i16,
                Err(_) if entry.fd < FIRST => 0,
                Err(_) => libc::POLLNVAL,
            };
        }
        match entries.iter().filter(|it| it.revents != 0).count() {
            0 => Err(libc::EAGAIN),
            count => Ok(count),
        }
    };
    retry(&objects, deadline_in_ms(timeout_ms), attempt).or(Ok(0))
}

unsafe fn read_timeout(pointer: usize) -> Option<Time> {
    let value = *(pointer as *const libc::timeval);
    Some(value.tv_sec as Time * SECOND + value.tv_usec as Time * US).filter(|&it| it > 0)
}

unsafe fn read_endpoint(pointer: usize) -> Result<Endpoint> {
    let given = *(pointer as *const libc::sockaddr_in);
    let mut hosts = 0..with(|kernel| kernel.hosts.len());
    let host = hosts.find(|&it| address(it).to_bits() == u32::from_be(given.sin_addr.s_addr));
    Ok((host.ok_or(libc::ENETUNREACH)?, u16::from_be(given.sin_port)))
}

unsafe fn write_endpoint((host, port): Endpoint, kernel: &Kernel, pointer: usize, length: usize) {
    if pointer != 0 {
        *(pointer as *mut libc::sockaddr_in) = libc::sockaddr_in {
            sin_family: libc::AF_INET as _,
            sin_port: port.to_be(),
            sin_addr: libc::in_addr {
                s_addr: kernel.address(host).to_bits().to_be(),
            },
            sin_zero: [0; 8],
        };
        *(length as *mut libc::socklen_t) = size_of::<libc::sockaddr_in>() as _;
    }
}
