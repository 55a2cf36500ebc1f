//! The sockets and log files of the engine simulator, as the kernel would keep them.

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;

/// Simulated descriptors start here, far above real ones.
const FIRST: RawFd = 1 << 28;

/// A connection between a client and the server.
#[derive(Default)]
pub struct Socket {
    /// Bytes that the server has not read.
    pub requests: VecDeque<u8>,
    /// Bytes that the client has not read.
    pub replies: VecDeque<u8>,
    /// Most bytes in `replies`.
    pub capacity: usize,
    /// Most bytes of one read by the server.
    pub segment: usize,
    /// The client has shut down its sending side.
    pub has_ended: bool,
    /// The client has reset the connection.
    pub is_reset: bool,
    /// The server has shut it down.
    pub is_shut_down: bool,
    /// The server has closed the descriptor.
    pub is_closed: bool,
    /// The thread that used it last, which is woken when it changes.
    pub actor: Option<usize>,
}

/// An append-only file.
#[derive(Default)]
pub struct File {
    /// All that was written.
    pub bytes: Vec<u8>,
    /// How much of that survives a power loss.
    pub synced: usize,
}

/// An fsync that a ring has begun.
pub struct Sync {
    /// The index of the file.
    pub file: usize,
    /// The length of the file when it began.
    pub length: usize,
    /// The thread of the ring.
    pub actor: usize,
    /// The ring's mark.
    pub token: u64,
    /// The disk has finished it.
    pub is_done: bool,
}

/// All sockets and files.
#[derive(Default)]
pub struct Sockets {
    all: Vec<Socket>,
    /// The files; the descriptor of each is its index.
    pub files: Vec<File>,
    /// The syncs whose completions have not been taken.
    pub syncs: Vec<Sync>,
}

impl Sockets {
    /// Adds a socket and returns its descriptor.
    pub fn add(&mut self, socket: Socket) -> RawFd {
        self.all.push(socket);
        FIRST + self.all.len() as RawFd - 1
    }

    /// The socket with this descriptor.
    pub fn get(&mut self, fd: RawFd) -> &mut Socket {
        &mut self.all[(fd - FIRST) as usize]
    }

    /// Number of descriptors that the server has not closed.
    pub fn open(&self) -> usize {
        self.all.iter().filter(|socket| !socket.is_closed).count()
    }
}

/// `shutdown(2)`, or with `closes` `close(2)`. `None` outside of a simulation.
pub fn end(fd: RawFd, closes: bool) -> Option<()> {
    super::sim_scheduler::with(|world, _| {
        let mut state = world.state();
        let socket = state.sockets.get(fd);
        assert!(!socket.is_closed, "a closed descriptor is not used");
        (socket.is_shut_down, socket.is_closed) = (true, closes);
        if let Some(actor) = socket.actor {
            state.wake(actor);
        }
    })
}

/// `sys::receive_to`. `None` outside of a simulation.
pub fn receive_to(
    fd: RawFd,
    bytes: &mut Vec<u8>,
    most: usize,
    behind: &mut [u8],
) -> Option<io::Result<usize>> {
    super::sim_scheduler::with(|world, _| {
        let mut state = world.state();
        let socket = state.sockets.get(fd);
        if socket.is_reset {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if socket.requests.is_empty() && !socket.has_ended {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let length = socket.requests.len().min(most + behind.len());
        let mut received = socket.requests.drain(..length);
        bytes.extend(received.by_ref().take(most));
        behind
            .iter_mut()
            .zip(received)
            .for_each(|(to, byte)| *to = byte);
        Ok(length)
    })
}
