//! Writes the stream to one connection of a replica, with vectored sends from the backlog's own buffers.
//!
//! A send never blocks. What the socket does not take stays queued, and the ring reports when there is room.

use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::AsRawFd;

use smallvec::SmallVec;

use slotwise_io::ring::Ring;
use slotwise_io::tls::Stream;
use slotwise_shard::replication::ChunkQueue;

/// The most buffers that Linux accepts in one call.
const IOV_MAX: usize = 1024;

/// The output of a connection.
pub(in crate::replication) struct Sender {
    token: u64,
    queue: ChunkQueue,
    is_waiting: bool,
    /// The ring has not been asked for the completion yet.
    needs_poll: bool,
}

impl Sender {
    /// A sender whose ring operations have this token.
    pub fn new(token: u64) -> Self {
        Sender {
            token,
            queue: ChunkQueue::default(),
            is_waiting: false,
            needs_poll: false,
        }
    }

    /// Whether a `Writable` completion is due. The socket must stay open until then, and nothing else may be sent.
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Bytes that the socket has not taken.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Starts to send `bytes`, and returns how many the socket took. An error is reported by `on_writable`.
    pub fn send(&mut self, socket: &Stream, mut bytes: ChunkQueue) -> usize {
        assert!(!self.is_waiting, "the previous send is complete");
        if socket.is_tls() && !bytes.is_empty() {
            let mut records = bytes.into_vec();
            socket.seal(&mut records);
            bytes = records.into();
        }
        self.queue = bytes;
        self.flush(socket).unwrap_or_else(|_| {
            self.wait();
            0
        })
    }

    /// Sends nothing more until the socket has room or has failed.
    pub fn wait(&mut self) {
        self.needs_poll |= !std::mem::replace(&mut self.is_waiting, true);
    }

    /// Asks the ring for the completion that ends the wait.
    pub fn poll(&mut self, ring: &mut Ring, socket: &Stream) {
        if std::mem::take(&mut self.needs_poll) {
            ring.await_writable(socket.as_raw_fd(), self.token);
        }
    }

    /// Handles that completion. Returns how many more bytes the socket took.
    pub fn on_writable(&mut self, socket: &Stream) -> io::Result<usize> {
        self.is_waiting = false;
        self.flush(socket)
    }

    fn flush(&mut self, socket: &Stream) -> io::Result<usize> {
        if self.queue.is_empty() {
            return Ok(0);
        }
        let slices: SmallVec<_, 16> = self
            .queue
            .slices()
            .take(IOV_MAX)
            .map(IoSlice::new)
            .collect();
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        let sent = match socket.socket().send_vectored_with_flags(&slices, flags) {
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                0
            }
            result => result?,
        };
        drop(slices);
        if sent == self.queue.len() {
            self.queue = ChunkQueue::default();
        } else {
            self.queue.drain(sent).for_each(drop);
            self.wait();
        }
        Ok(sent)
    }
}
