//! Blocking connections to the client ports of cluster nodes, this one included. Only workers use them, one request at a time.

use std::io;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use crate::table::catalog;
use slotwise_cluster::members::{Access, Member, REVISION};
use slotwise_cluster::migration::Secret;
use slotwise_cluster::{NodeId, SlotMap};
use slotwise_foundation::base::sys::entropy;
use slotwise_foundation::base::wire::{Wire, decode};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::value::Value;
use slotwise_foundation::resp::{ErrorReply, encode_command};
use slotwise_io::remote::{Client, auth_request, dial};
use slotwise_io::tls::is_wait;
use slotwise_shard::ServerState;
use slotwise_shard::acl::User;
use slotwise_shard::mesh::sync::lock;

/// The user of connections between nodes. ACL SETUSER refuses names with a space.
pub const NODE_USER: &[u8] = b"internal query";
/// The version of the requests of FT._NODE and of their replies.
pub const PROTOCOL: &[u8] = b"1";

/// The limit for connecting is `cluster-node-timeout`, within these bounds.
const CONNECT_MS: (i64, i64) = (1000, 5000);
const REPLY_TIME_MAX: Duration = Duration::from_secs(60);
const RETRY_TIME_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);
const IDLE_MAX: Duration = Duration::from_secs(30);
const REPLY_BYTES_MAX: usize = 1 << 30;

static CURRENT: Mutex<Option<Network>> = Mutex::new(None);
/// Unused connections, oldest first. A secret identifies one run of one node.
static IDLE: Mutex<Vec<(Secret, Client, Instant)>> = Mutex::new(Vec::new());

/// The password of [`NODE_USER`] on this node, which it announces on the cluster bus.
pub fn secret() -> Secret {
    static SECRET: LazyLock<Secret> = LazyLock::new(|| {
        Secret(std::array::from_fn(|at| {
            REVISION.get(at).copied().unwrap_or_else(|| entropy() as u8)
        }))
    });
    *SECRET
}

/// Begins the secret of a node that scores tags and decodes `Value::Matches`. Version 0.2 announces only random bytes.
const REVISION_2: &[u8] = b"query-2:";

/// Whether a running node lacks [`REVISION_2`].
pub fn has_older_nodes(map: &SlotMap) -> bool {
    map.facts().members.iter().any(|it| it.predates(REVISION_2))
}

/// The permissions of other nodes.
pub fn node_user() -> Arc<User> {
    let rules = ["on", "~*", "+@search"];
    Arc::new(User::built_in(NODE_USER, u64::MAX, &rules, catalog()))
}

/// A request for FT._NODE.
pub fn node_request(verb: &str, payload: &[u8]) -> Vec<u8> {
    encode_command(&[b"FT._NODE", PROTOCOL, verb.as_bytes(), payload])
}

/// Decodes a message of another node.
pub fn decoded<T: Wire>(bytes: &[u8]) -> Result<T, ErrorReply> {
    decode(bytes).ok_or(ErrorReply::NODE_MESSAGE)
}

/// Whether another attempt may succeed.
pub fn is_transient(error: &ErrorReply) -> bool {
    error.code() == b"TRYAGAIN"
}

/// Repeats an attempt with the newest slot map while it fails with TRYAGAIN, for a short time.
pub fn with_retries<T>(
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
pub struct Network {
    /// The slot map.
    pub map: Arc<SlotMap>,
    /// The configuration.
    pub config: Arc<Config>,
    /// The state that all cores share.
    pub server: Arc<ServerState>,
}

impl Network {
    /// Makes it the current one, and closes the connections that have long been idle.
    pub fn publish(self) {
        *lock(&CURRENT) = Some(self);
        lock(&IDLE).retain(|(_, _, since)| since.elapsed() < IDLE_MAX);
    }

    /// The network that was published last. It is an error if there is none yet.
    pub fn current() -> Result<Network, ErrorReply> {
        lock(&CURRENT).clone().ok_or(ErrorReply::CLUSTER_DOWN)
    }

    /// Sends a request, and returns the content of a bulk reply or the line of a status or integer.
    pub fn call(&self, node: NodeId, request: Vec<u8>) -> Result<Vec<u8>, ErrorReply> {
        self.send(node, request)?.receive()
    }

    /// Runs requests in parallel, and fails if one does.
    pub fn call_all(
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

    /// Sends a request without waiting for its reply.
    pub fn send(&self, node: NodeId, request: Vec<u8>) -> Result<Call<'_>, ErrorReply> {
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
        let client = take_idle(secret).map_or_else(|| self.connect(member, secret), Ok);
        let sent = client.and_then(|client| client.stream.send_all(request).map(|()| client));
        let client = sent.map_err(|error| self.io_failure(member, &error))?;
        Ok(Call {
            network: self,
            member,
            secret,
            client,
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

    fn connect(&self, member: &Member, secret: Secret) -> io::Result<Client> {
        let (config, begun) = (&self.config, Instant::now());
        let node_timeout_ms = config.cluster_node_timeout_ms;
        let timeout =
            Duration::from_millis(node_timeout_ms.clamp(CONNECT_MS.0, CONNECT_MS.1) as u64);
        let certificates = config.tls_cluster.then_some(&self.server.tls);
        let mut client = Client::new(dial(self.address(member), config, certificates, timeout)?);
        client.stream.send_all(auth_request(NODE_USER, &secret.0))?;
        let time_left = timeout.saturating_sub(begun.elapsed());
        if let Value::Error(text) = client.receive(time_left, &|| Ok(()))?? {
            return Err(io::Error::other(String::from_utf8_lossy(&text)));
        }
        client.reply_max = REPLY_BYTES_MAX;
        Ok(client)
    }

    fn failure(&self, member: &Member, code: &str, reason: &str) -> ErrorReply {
        ErrorReply::node_unavailable(code, self.address(member), reason)
    }

    /// A timeout is not transient, since a retry would wait as long again.
    fn io_failure(&self, member: &Member, error: &io::Error) -> ErrorReply {
        match is_wait(error) {
            true => self.failure(member, "CLUSTERDOWN", "it does not answer"),
            false => self.failure(member, "TRYAGAIN", &error.to_string()),
        }
    }
}

/// A request that has been sent. Dropping it closes the connection, which cancels a query.
pub struct Call<'a> {
    network: &'a Network,
    member: &'a Member,
    secret: Secret,
    client: Client,
}

impl Call<'_> {
    /// Waits for the reply.
    pub fn receive(self) -> Result<Vec<u8>, ErrorReply> {
        self.receive_reply()?
    }

    /// After the outer error, it is unknown whether the node has run the request.
    pub fn receive_reply(mut self) -> Result<Result<Vec<u8>, ErrorReply>, ErrorReply> {
        let (network, member, secret) = (self.network, self.member, self.secret);
        // After each second of silence, a new connection checks whether the node is alive.
        let probe = || network.connect(member, secret).map(drop);
        let reply = self
            .client
            .receive(REPLY_TIME_MAX, &probe)
            .and_then(|reply| Ok(reply?));
        let reply = match reply.map_err(|error| network.io_failure(member, &error))? {
            Value::Bulk(Some(content)) => Ok(content),
            Value::Status(text) => Ok([b"+", &text[..]].concat()),
            Value::Integer(number) => Ok(format!(":{number}").into_bytes()),
            Value::Error(text) => Err(ErrorReply::text(&text[..])),
            Value::Bulk(None) | Value::Array(_) => return Err(ErrorReply::NODE_MESSAGE),
        };
        lock(&IDLE).push((secret, self.client, Instant::now()));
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
fn take_idle(secret: Secret) -> Option<Client> {
    loop {
        let mut idle = lock(&IDLE);
        let at = idle.iter().rposition(|it| it.0 == secret)?;
        let (_, client, _) = idle.remove(at);
        drop(idle);
        if client.is_reusable() {
            return Some(client);
        }
    }
}
