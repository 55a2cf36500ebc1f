//! The state of a replica's link, shared by the link's thread, the control core, and the core that applies the stream; and the
//! messages between them.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, fence};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use socket2::Socket;

use crate::replication::provenance::Lineage;
use crate::replication::report::LinkState;
use crate::replication::{Replid, Status};
use slotwise_cluster::lossless::policy::LinkToken;
use slotwise_foundation::config::Config;
use slotwise_io::tls::Stream;
use slotwise_store::persistence::snapshot::StreamPlace;

/// One link of this replica to its primary. REPLICAOF ends it and begins another.
#[derive(Debug, Default)]
pub struct PrimaryLink {
    /// Increases with each link; messages of earlier ones are ignored.
    pub generation: u64,
    /// What it presents to the primary in lossless mode.
    pub token: Option<LinkToken>,
    /// With a token: the offset up to which the applied stream is in the AOF, which limits all acknowledgements.
    pub logged: AtomicU64,
    /// The primary has identified itself as Slotwise.
    pub is_slotwise: AtomicBool,
    /// The link has to end.
    pub stopped: AtomicBool,
    socket: Mutex<Option<Arc<Stream>>>,
    state: AtomicU8,
    /// Offset up to which the stream was received.
    pub received: AtomicU64,
    /// Offset up to which the stream was applied.
    pub applied: AtomicU64,
    /// Offset up to which the applied stream is on disk, if append-only files are written; otherwise zero.
    pub synced: AtomicU64,
    /// The primary wants no acknowledgements, since it was asked with SYNC.
    pub is_mute: AtomicBool,
    /// When the primary last sent something, Unix milliseconds; zero without a connection.
    pub last_io_ms: AtomicI64,
    /// A full sync is being received or loaded.
    pub is_syncing: AtomicBool,
    /// Length of the full sync being received: -1 before it is known, 0 if it is sent without a length.
    pub copy_total: AtomicI64,
    /// Bytes of it received.
    pub copy_read: AtomicU64,
    /// Notified when `socket` is removed.
    closed: Condvar,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // A panic ends the process, so a poisoned lock is never met.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl PrimaryLink {
    /// A link that has not begun yet.
    pub fn new(generation: u64, token: Option<LinkToken>) -> Self {
        PrimaryLink {
            generation,
            token,
            copy_total: AtomicI64::new(-1),
            state: AtomicU8::new(LinkState::Connect as u8),
            ..PrimaryLink::default()
        }
    }

    /// The state of the link.
    pub fn state(&self) -> LinkState {
        let state = self.state.load(Relaxed);
        LinkState::ALL
            .into_iter()
            .find(|one| *one as u8 == state)
            .unwrap_or(LinkState::None)
    }

    /// Sets the state.
    pub fn set_state(&self, state: LinkState) {
        self.state.store(state as u8, Relaxed);
    }

    /// Sets the connection, or that there is none.
    pub fn set_socket(&self, socket: Option<Arc<Stream>>) {
        *lock(&self.socket) = socket;
        if self.stopped.load(Relaxed) {
            self.disconnect(); // it was stopped while it connected
        }
    }

    /// The addresses of both ends of its connection: the primary's and ours.
    pub fn addresses(&self) -> (String, String) {
        let socket = lock(&self.socket).clone();
        let shown = |address: Option<std::io::Result<socket2::SockAddr>>| {
            let address = address.and_then(Result::ok);
            address
                .and_then(|address| address.as_socket())
                .map_or_else(|| "?:0".to_owned(), |address| address.to_string())
        };
        let socket = socket.as_deref().map(Stream::socket);
        (
            shown(socket.map(Socket::peer_addr)),
            shown(socket.map(Socket::local_addr)),
        )
    }

    /// Ends the connection: its reader gets an end of file.
    pub fn disconnect(&self) {
        self.disconnect_if(|_| true);
    }

    /// The same, unless another connection has replaced the one that `is_meant`.
    pub fn disconnect_if(&self, is_meant: impl FnOnce(&mut Arc<Stream>) -> bool) {
        if let Some(socket) = lock(&self.socket).take_if(is_meant) {
            socket.shut_down();
        }
        self.closed.notify_all();
    }

    /// Whether everything that the primary sent before it closed the connection has been read.
    pub fn has_ended(&self) -> bool {
        matches!(self.peek(), Ok(0))
    }

    /// Whether the socket has bytes that the applying core has not read.
    pub fn has_unread(&self) -> bool {
        matches!(self.peek(), Ok(1))
    }

    fn peek(&self) -> std::io::Result<usize> {
        let (socket, flags) = (
            lock(&self.socket).clone(),
            libc::MSG_PEEK | libc::MSG_DONTWAIT,
        );
        socket.map_or(Ok(0), |it| {
            it.socket()
                .recv_with_flags(&mut [std::mem::MaybeUninit::uninit()], flags)
        })
    }

    /// Ends the link permanently.
    pub fn stop(&self) {
        self.stopped.store(true, Relaxed);
        self.disconnect();
    }

    /// Whether the link has to end.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Relaxed)
    }

    /// Sends a few bytes if there is room for them. There is, unless the primary has stopped reading.
    pub fn send_little(&self, bytes: &[u8]) {
        let socket = lock(&self.socket).clone();
        if let Some(socket) = socket {
            socket.send_now(bytes);
        }
    }

    /// Tells the primary that everything up to `offset` has been applied.
    ///
    /// A diverged replica acknowledges offset -1 instead. That keeps the link alive, and no primary counts it for any write.
    pub fn acknowledge(&self, offset: u64, status: &Status) {
        if self.is_mute.load(Relaxed) {
            return;
        }
        let offset = match self.token {
            Some(_) => offset.min(self.logged.load(Relaxed)),
            None => offset,
        };
        let synced = self.synced.load(Relaxed);
        // Pairs with the stores of `applied` and `synced`: an offset past a failed write is never seen without the flag.
        fence(Acquire);
        let (offset, synced) = match status.diverged.load(Relaxed) {
            true => ("-1".to_owned(), 0),
            false => (offset.to_string(), synced),
        };
        let mut parts: Vec<&[u8]> = vec![b"REPLCONF", b"ACK", offset.as_bytes()];
        let digits = synced.to_string();
        if synced > 0 {
            parts.extend([&b"FACK"[..], digits.as_bytes()]);
        }
        self.send_little(&slotwise_foundation::resp::encode_command(&parts));
    }

    /// With a token: acknowledges that the stream is applied and logged up to `offset`, unless the primary knows that.
    pub fn acknowledge_logged(&self, offset: u64, status: &Status) {
        if self.logged.fetch_max(offset, Release) < offset {
            self.acknowledge(offset, status);
        }
    }

    /// Waits until the connection has ended, or for `longest`. True if it has ended.
    pub fn wait_until_closed(&self, longest: Duration) -> bool {
        let waited = self
            .closed
            .wait_timeout_while(lock(&self.socket), longest, |it| it.is_some());
        waited.unwrap_or_else(PoisonError::into_inner).0.is_none()
    }
}

/// Events of a link's thread, for the control core.
#[derive(Debug)]
pub enum LinkEvent {
    /// It is about to connect, and needs the data for that.
    Attempt(mpsc::Sender<Attempt>),
    /// The primary continues the stream from this replica's offset, perhaps with a new replication ID.
    Continues(Option<Replid>, mpsc::Sender<()>),
    /// The primary sends a full sync.
    Copies,
    /// The copy is about to replace the present data.
    Replaces {
        /// Delete the data before the copy is read, not when all of it has arrived.
        empties: bool,
        /// Notified when the copy may be read.
        answer: mpsc::Sender<()>,
    },
    /// The copy has been loaded. Where the stream continues.
    Loaded {
        /// Replication ID and offset; `None` if the primary only knows SYNC.
        position: Option<(Replid, u64)>,
        /// The database selected in the stream.
        db: u32,
        /// The slot migrations that the snapshot describes.
        migrations: Vec<Vec<u8>>,
        /// Notified when the stream may come.
        answer: mpsc::Sender<()>,
    },
    /// The link is down. A copy that had begun is dropped.
    Lost {
        /// The primary has refused a FAILOVER.
        refused: bool,
        /// When it went down, Unix milliseconds: the receiver may have been asleep since.
        since_ms: i64,
    },
}

/// What a link's thread needs to connect.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The configuration.
    pub config: Arc<Config>,
    /// Replication ID, and the offset of the first missing byte; `None` if a full sync is needed.
    pub position: Option<(Replid, u64)>,
    /// Replication ID of the data.
    pub history: Replid,
    /// Where the data come from.
    pub lineage: Lineage,
    /// In a cluster: the node that has to answer.
    pub node: Option<super::handshake::ExpectedNode>,
    /// Ask the other server to become the primary of this one (FAILOVER).
    pub failover: bool,
}

/// Messages to the core that applies the stream.
#[derive(Debug)]
pub enum FeedMessage {
    /// A stream begins.
    Begin {
        /// The link.
        link: Arc<PrimaryLink>,
        /// The id of the pseudo client.
        client: u64,
        /// Its peer's and its own address.
        addresses: (String, String),
        /// The selected database.
        db: u32,
        /// The replication ID of its history.
        history: Replid,
        /// The offset before the first byte.
        offset: u64,
    },
    /// The receiver reads the stream from now on.
    Read {
        /// The generation of the link.
        link: u64,
        /// Its connection.
        stream: Arc<Stream>,
        /// Another descriptor for that, which the receiver closes.
        socket: Socket,
        /// The first bytes of the stream, which have been read.
        first: Vec<u8>,
    },
    /// The stream has ended: received commands still run, unless a pause, a script or the disk holds them up.
    End(u64),
    /// The control core has handled its end. The offset that the data correspond to, if the stream can be continued from there.
    Ended(Option<StreamPlace>),
}
