//! Blocking connections to the client ports of cluster nodes, this one included. Only workers use them, one request at a time.

use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::net::ToSocketAddrs;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use crate::acl::User;
use crate::base::number::parse_u64;
use crate::base::sys::entropy;
use crate::base::wire::{Wire, decode};
use crate::cluster::members::{Access, Member};
use crate::cluster::migration::Secret;
use crate::cluster::{NodeId, SlotMap};
use crate::command::table::catalog;
use crate::config::Config;
use crate::mesh::sync::lock;
use crate::observe::Observatory;
use crate::resp::{ErrorReply, write_command};
use crate::tls::{self, Stream};

/// The user of connections between nodes. ACL SETUSER refuses names with a space.
pub(crate) const NODE_USER: &[u8] = b"internal query";
/// The version of the requests of FT._NODE and of their replies.
pub(super) const PROTOCOL: &[u8] = b"1";

/// After this much silence, a new connection checks whether the node is alive.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// The limit for connecting is `cluster-node-timeout`, within these bounds.
const CONNECT_MS: (i64, i64) = (1000, 5000);
const REPLY_TIME_MAX: Duration = Duration::from_secs(60);
const RETRY_TIME_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);
const IDLE_MAX: Duration = Duration::from_secs(30);
const LINE_BYTES_MAX: usize = 64 << 10;
const REPLY_BYTES_MAX: u64 = 1 << 30;

static CURRENT: Mutex<Option<Network>> = Mutex::new(None);
/// Unused connections, oldest first. A secret identifies one run of one node.
static IDLE: Mutex<Vec<(Secret, Stream, Instant)>> = Mutex::new(Vec::new());

/// The password of [`NODE_USER`] on this node, which it announces on the cluster bus.
pub(crate) fn secret() -> Secret {
    static SECRET: LazyLock<Secret> = LazyLock::new(|| {
        Secret(std::array::from_fn(|at| {
            REVISION.get(at).copied().unwrap_or_else(|| entropy() as u8)
        }))
    });
    *SECRET
}

/// Begins the secret of a node that scores tags and decodes `Value::Matches`. Version 0.2 announces only random bytes.
const REVISION: &[u8] = b"query-2:";

/// Whether a running node lacks [`REVISION`].
pub(crate) fn has_older_nodes(map: &SlotMap) -> bool {
    map.facts().members.iter().any(|it| {
        !it.is_failing
            && matches!(it.access, Access::Granted(secret) if !secret.0.starts_with(REVISION))
    })
}

/// The permissions of other nodes.
pub(crate) fn node_user() -> Arc<User> {
    let mut user = User::new(NODE_USER, u64::MAX, false);
    for rule in ["on", "~*", "+@search"] {
        user.apply(rule.as_bytes(), false, catalog())
            .expect("the rule is valid");
    }
    Arc::new(user)
}

/// A request for FT._NODE.
pub(super) fn node_request(verb: &str, payload: &[u8]) -> Vec<u8> {
    command_request(&[b"FT._NODE", PROTOCOL, verb.as_bytes(), payload])
}

pub(super) fn command_request(words: &[&[u8]]) -> Vec<u8> {
    let mut out = Vec::new();
    write_command(&mut out, words);
    out
}

pub(super) fn decoded<T: Wire>(bytes: &[u8]) -> Result<T, ErrorReply> {
    decode(bytes).ok_or(ErrorReply::NODE_MESSAGE)
}

pub(super) fn is_transient(error: &ErrorReply) -> bool {
    error.code() == b"TRYAGAIN"
}

/// Repeats an attempt with the newest slot map while it fails with TRYAGAIN, for a short time.
pub(super) fn with_retries<T>(
    attempt: &mut dyn FnMut(&Network) -> Result<T, ErrorReply>,
) -> Result<T, ErrorReply> {
    let begun = Instant::now();
    loop {
        let is_last = begun.elapsed() > RETRY_TIME_MAX;
        match attempt(&Network::current()?) {
            Err(error) if is_transient(&error) && !is_last => {
                std::thread::sleep(RETRY_PAUSE_MAX.min(begun.elapsed() / 4));
            }
            result => return result,
        }
    }
}

/// What workers know of this node and its cluster.
#[derive(Clone)]
pub(crate) struct Network {
    pub map: Arc<SlotMap>,
    pub config: Arc<Config>,
    pub observatory: Arc<Observatory>,
}

impl Network {
    /// Makes it the current one, and closes the connections that have long been idle.
    pub fn publish(self) {
        *lock(&CURRENT) = Some(self);
        lock(&IDLE).retain(|(_, _, since)| since.elapsed() < IDLE_MAX);
    }

    pub(super) fn current() -> Result<Network, ErrorReply> {
        lock(&CURRENT).clone().ok_or(ErrorReply::CLUSTER_DOWN)
    }

    /// Sends a request, and returns the content of a bulk reply or the line of any other.
    pub(super) fn call(&self, node: NodeId, request: Vec<u8>) -> Result<Vec<u8>, ErrorReply> {
        self.send(node, request)?.receive()
    }

    /// Runs requests in parallel, and fails if one does.
    pub(super) fn call_all(
        &self,
        nodes: &[NodeId],
        request: &dyn Fn(usize) -> Vec<u8>,
    ) -> Result<Vec<Vec<u8>>, ErrorReply> {
        let mut calls = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            calls.push(self.send(*node, request(at))?);
        }
        calls.into_iter().map(Call::receive).collect()
    }

    pub(super) fn send(&self, node: NodeId, request: Vec<u8>) -> Result<Call<'_>, ErrorReply> {
        let member = self.map.facts().members.iter().find(|it| it.id == node);
        let member = member.ok_or(ErrorReply::TOPOLOGY_CHANGED)?;
        let secret = match member.access {
            _ if member.is_failing => {
                return Err(self.failure(member, "CLUSTERDOWN", "it is failing"));
            }
            Access::Granted(secret) => secret,
            Access::Unknown(_) => {
                return Err(self.failure(
                    member,
                    "TRYAGAIN",
                    "it has not answered on the cluster bus yet",
                ));
            }
            Access::Unsupported => return Err(ErrorReply::QUERY_LACKS_SLOTS),
        };
        let stream = take_idle(secret).map_or_else(|| self.connect(member, secret), Ok);
        let sent = stream.and_then(|stream| stream.send_all(request).map(|()| stream));
        let stream = sent.map_err(|error| self.io_failure(member, &error))?;
        Ok(Call {
            network: self,
            member,
            secret,
            stream,
        })
    }

    fn address<'a>(&self, member: &'a Member) -> (&'a str, u16) {
        // A node only learns its own address from others.
        let ip = Some(member.address.ip.as_str()).filter(|it| !it.is_empty());
        (
            ip.unwrap_or("127.0.0.1"),
            member.address.client_port(self.config.tls_cluster),
        )
    }

    fn connect(&self, member: &Member, secret: Secret) -> io::Result<Stream> {
        let (config, (host, port), begun) = (&self.config, self.address(member), Instant::now());
        let timeout = Duration::from_millis(
            config
                .cluster_node_timeout_ms
                .clamp(CONNECT_MS.0, CONNECT_MS.1) as u64,
        );
        let address = (host, port).to_socket_addrs()?.next();
        let certificates = config.tls_cluster.then_some(&self.observatory.tls);
        let stream = tls::dial(
            address.ok_or(ErrorKind::AddrNotAvailable)?,
            host,
            config,
            certificates,
            timeout,
        )?;
        stream.socket().set_read_timeout(Some(SILENCE_MAX))?;
        stream.send_all(command_request(&[b"AUTH", NODE_USER, &secret.0]))?;
        match read_reply(&stream, begun + timeout, &|| Ok(()))? {
            Ok(_) => Ok(stream),
            Err(error) => Err(io::Error::other(String::from_utf8_lossy(error.as_bytes()))),
        }
    }

    fn failure(&self, member: &Member, code: &str, reason: &str) -> ErrorReply {
        ErrorReply::node_unavailable(code, self.address(member), reason)
    }

    /// A timeout is not transient, since a retry would wait as long again.
    fn io_failure(&self, member: &Member, error: &io::Error) -> ErrorReply {
        match is_timeout(error) {
            true => self.failure(member, "CLUSTERDOWN", "it does not answer"),
            false => self.failure(member, "TRYAGAIN", &error.to_string()),
        }
    }
}

/// A request that has been sent. Dropping it closes the connection, which cancels a query.
pub(super) struct Call<'a> {
    network: &'a Network,
    member: &'a Member,
    secret: Secret,
    stream: Stream,
}

impl Call<'_> {
    pub fn receive(self) -> Result<Vec<u8>, ErrorReply> {
        self.receive_reply()?
    }

    /// After the outer error, it is unknown whether the node has run the request.
    pub fn receive_reply(self) -> Result<Result<Vec<u8>, ErrorReply>, ErrorReply> {
        let Call {
            network,
            member,
            secret,
            stream,
        } = self;
        let probe = || network.connect(member, secret).map(drop);
        let reply = read_reply(&stream, Instant::now() + REPLY_TIME_MAX, &probe);
        let reply = reply.map_err(|error| network.io_failure(member, &error))?;
        lock(&IDLE).push((secret, stream, Instant::now()));
        Ok(reply.map_err(|error| match error.code() {
            b"LOADING" | b"BUSY" | b"CLUSTERDOWN" | b"MASTERDOWN" | b"READONLY" => network.failure(
                member,
                "TRYAGAIN",
                &String::from_utf8_lossy(error.as_bytes()),
            ),
            _ => error,
        }))
    }
}

/// The most recently used connection that the node has not closed.
fn take_idle(secret: Secret) -> Option<Stream> {
    loop {
        let mut idle = lock(&IDLE);
        let at = idle.iter().rposition(|it| it.0 == secret)?;
        let (_, stream, _) = idle.remove(at);
        drop(idle);
        let peeked = stream.socket().recv_with_flags(
            &mut [MaybeUninit::uninit()],
            libc::MSG_PEEK | libc::MSG_DONTWAIT,
        );
        if peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            return Some(stream);
        }
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

fn read_reply(
    stream: &Stream,
    deadline: Instant,
    on_silence: &dyn Fn() -> io::Result<()>,
) -> io::Result<Result<Vec<u8>, ErrorReply>> {
    let (mut input, mut chunk) = (Vec::new(), [0; 16 << 10]);
    while Instant::now() < deadline {
        match stream.read(&mut chunk) {
            Ok(0) => return Err(io::Error::other("it has closed the connection")),
            Ok(count) => input.extend_from_slice(&chunk[..count]),
            Err(error) if is_timeout(&error) => on_silence()?,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        if let Some(start) = content_start(&input)? {
            input.truncate(input.len() - 2);
            if let Some(error) = input.strip_prefix(b"-") {
                return Ok(Err(ErrorReply::text(error)));
            }
            input.drain(..start);
            return Ok(Ok(input));
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// Where the content of a line or a bulk string starts. `None` while it is incomplete.
pub(super) fn content_start(input: &[u8]) -> io::Result<Option<usize>> {
    let invalid = || io::Error::other("its reply is invalid or exceeds 1 GB");
    let Some(end) = memchr::memmem::find(input, b"\r\n") else {
        return (input.len() <= LINE_BYTES_MAX)
            .then_some(None)
            .ok_or_else(invalid);
    };
    let (start, len) = match input[..end].strip_prefix(b"$") {
        Some(len) => (
            end + 2,
            parse_u64(len)
                .filter(|it| *it <= REPLY_BYTES_MAX)
                .ok_or_else(invalid)? as usize,
        ),
        None => (0, end),
    };
    let missing = (start + len + 2)
        .checked_sub(input.len())
        .ok_or_else(invalid)?;
    Ok((missing == 0).then_some(start))
}
