//! Decides which links of the bus may carry packets, and runs the login with which a link begins.
//!
//! The members of a group always greet each other. A cluster node demands a login if its clients need a password, unless the bus has
//! TLS or `cluster-bus-port-protected-mode` is off. A node that demands none connects without one, as Redis does, and logs in only
//! to a node that has refused that.

use std::collections::HashSet;
use std::net::SocketAddr;

use socket2::Socket;

use super::Bus;
use super::links::ip_of;
use crate::accept::refusal;
use crate::context::Context;
use slotwise_cluster::LinkId;
use slotwise_cluster::login::{Attempt, Credentials, Message, Nonce, Parsed, REQUEST};
use slotwise_cluster::standalone::Greeting;
use slotwise_dispatch::permit;
use slotwise_foundation::base::password;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::config::Config;
use slotwise_shard::acl::{User, Users};

/// How long a login may take. The links that were open when a password was set are kept for that long too, so that the operator can
/// set it on the other nodes.
const LOGIN_MS: i64 = 20_000;

const WRONG_PASSWORD: &str = "the password or the user is wrong. Give all servers the same 'requirepass', or set 'masteruser' and \
    'masterauth'";
const NO_PASSWORD: &str =
    "this node has no password to log in with. Set 'masteruser' and 'masterauth'";
const NO_LOGIN: &str = "the link did not begin with a login. Give all nodes the same password";
const NO_ANSWER: &str = "it closed the link without an answer, so it either knows no login or is still loading its data";
const MIXED_CLUSTERS: &str = "Nodes of Slotwise 0.6, Redis and Valkey cannot log in: while the cluster has such a node, set \
    'cluster-bus-port-protected-mode no' on the other nodes";

static REFUSED: Seldom = Seldom::new();
static LOGIN_FAILED: Seldom = Seldom::new();
static LOGIN_UNANSWERED: Seldom = Seldom::new();

/// How far the login of a link has come.
pub(super) enum Stage {
    /// An accepted link of a group waits for the greeting.
    Greeting,
    /// An opened link of a group waits for the answer to its greeting.
    GreetingAnswer,
    /// An accepted link of a cluster waits for a login request or a packet.
    Request,
    /// An accepted link waits for the credentials that answer this challenge.
    Credentials(Nonce),
    /// A link that was opened without a login waits for a packet or a refusal.
    FirstReply,
    /// An opened link has requested a login, and waits for the challenge.
    Challenge,
    /// An opened link has sent its credentials, and waits for the other node's proof.
    Proof(Box<Attempt>),
    /// The link was refused, and waits for its end. Closing it here could discard the reason.
    Refused,
    /// The link carries packets, although the other side has not logged in.
    Anonymous,
    /// The other side has logged in, or has shown a certificate.
    Trusted,
}

impl Stage {
    /// Whether received bytes are packets.
    pub fn receives_packets(&self) -> bool {
        matches!(self, Stage::Anonymous | Stage::Trusted)
    }

    /// Whether packets must not be sent yet, because the other side may be a stranger.
    pub fn withholds_packets(&self) -> bool {
        matches!(self, Stage::Challenge | Stage::Proof(_))
    }

    /// The first stage of an accepted link.
    pub fn of_accepted(config: &Config, has_certificate: bool) -> Self {
        match (config.is_group(), has_certificate) {
            (true, _) => Stage::Greeting,
            (false, true) => Stage::Trusted,
            (false, false) => Stage::Request,
        }
    }
}

/// What the bus remembers about logins, apart from the stages of its links.
#[derive(Default)]
pub(super) struct Logins {
    /// The nodes that demand a login although this node does not. A failed login removes its node, which may have stopped demanding one.
    demanded_by: HashSet<SocketAddr>,
    /// Until when links without a login are kept, once this node demands one.
    anonymous_until_ms: i64,
    /// What was last logged about why this node cannot log in.
    obstacle: Option<String>,
}

/// Whether a user may use the bus, which gives access to all data as replication does.
fn may_replicate(user: &User) -> bool {
    permit::may_run(user, &[b"PSYNC", b"?", b"-1"])
}

/// Whether a client needs a password to get all the data.
fn requires_password(users: &Users) -> bool {
    let default_user = users.default_user();
    !default_user.is_open()
        || !may_replicate(default_user) && users.iter().any(|user| user.passwords().len() > 0)
}

/// Whether a cluster node takes only links on which the other node has logged in.
fn demands_login(config: &Config, users: &Users) -> bool {
    config.cluster_enabled
        && config.cluster_bus_port_protected_mode
        && !config.tls_cluster
        && requires_password(users)
}

/// Why a cluster node that demands a login could not log in to nodes with the same users, and what to do about it.
pub fn bus_login_obstacle(config: &Config, users: &Users) -> Option<String> {
    if !demands_login(config, users) {
        return None;
    }
    let reason = match users.get(config.bus_user()) {
        _ if config.bus_password().is_empty() => NO_PASSWORD.to_owned(),
        Some(user) if !may_replicate(user) => lacks_permission(user),
        _ => return None,
    };
    Some(format!(
        "The cluster bus demands a login unless 'cluster-bus-port-protected-mode' is 'no', but {reason}"
    ))
}

fn lacks_permission(user: &User) -> String {
    match user.name() {
        b"default" => "the default user lacks the permission +psync. Set 'masteruser' and 'masterauth' to a user that has it",
        _ => "'masteruser' lacks the permission +psync",
    }
    .to_owned()
}

/// Says at startup what the other nodes need in order to reach this one.
pub(super) fn log_requirements(cx: &Context) {
    if demands_login(&cx.config, &cx.users) {
        log::info!("The cluster bus takes only nodes that log in. {MIXED_CLUSTERS}.");
    }
}

fn random_nonce() -> Nonce {
    let mut nonce = Nonce::default();
    openssl::rand::rand_bytes(&mut nonce).expect("the system has random numbers");
    nonce
}

/// Checks the credentials of a group's member or a cluster's node.
fn check_user(users: &Users, name: &[u8], password: &[u8]) -> Result<(), String> {
    match users.get(name).filter(|user| user.accepts(password)) {
        None => Err(WRONG_PASSWORD.to_owned()),
        Some(user) if may_replicate(user) => Ok(()),
        Some(user) => Err(lacks_permission(user)),
    }
}

/// Applies protected mode, as the client port does.
fn check_address(cx: &Context, socket: &Socket) -> Result<(), String> {
    match refusal(&cx.config, &cx.users, None, socket, false) {
        Some(_) => {
            Err("protected mode is on. Set 'requirepass', or 'protected-mode no'".to_owned())
        }
        None => Ok(()),
    }
}

/// Checks a link that begins with a packet.
fn check_anonymous(cx: &Context, socket: &Socket) -> Result<(), String> {
    if demands_login(&cx.config, &cx.users) {
        return Err(format!("{NO_LOGIN}. {MIXED_CLUSTERS}"));
    }
    match cx.config.cluster_bus_port_protected_mode {
        true => check_address(cx, socket),
        false => Ok(()),
    }
}

/// Checks the credentials of a cluster node. Returns the link's stage, and the proof that this node knows the password too.
fn check_credentials(
    cx: &Context,
    socket: &Socket,
    credentials: &Credentials<'_>,
    challenge: &Nonce,
) -> Result<(Stage, Option<Message>), String> {
    // A node that has `masterauth` can answer before it has a password of its own.
    let own_password = Some(cx.config.bus_password()).filter(|password| !password.is_empty());
    let own_hash = own_password.map(password::hash);
    let user = cx.users.get(credentials.user);
    let hashes = user.into_iter().flat_map(|user| user.passwords());
    let opened = (hashes.chain(own_hash.as_ref().map(|hash| &hash[..])))
        .find_map(|hash| credentials.open(challenge, hash))
        .ok_or(WRONG_PASSWORD)?;
    let stage = match check_user(&cx.users, credentials.user, &opened.password) {
        Ok(()) => Stage::Trusted,
        // A user that may not use the bus gets only what a link without a login would get.
        Err(_) if check_anonymous(cx, socket).is_ok() => Stage::Anonymous,
        Err(reason) => return Err(reason),
    };
    Ok((stage, Some(opened.proof)))
}

fn peer_address(socket: &Socket) -> Option<SocketAddr> {
    socket.peer_addr().ok()?.as_socket()
}

impl Bus {
    /// The first stage of a link that this node opens, and the message with which it begins.
    pub(super) fn begin_login(
        &mut self,
        cx: &Context,
        address: Option<SocketAddr>,
    ) -> (Stage, Option<Message>) {
        if let Some(greeting) = self.greeting(&cx.config) {
            return (Stage::GreetingAnswer, Some(greeting.into_message()));
        }
        if cx.config.tls_cluster {
            return (Stage::Trusted, None);
        }
        let is_demanded = address.is_some_and(|address| self.logins.demanded_by.remove(&address));
        match is_demanded || demands_login(&cx.config, &cx.users) {
            true => (Stage::Challenge, Some(Message::field(REQUEST))),
            false => (Stage::FirstReply, None),
        }
    }

    /// Handles the messages with which the input of a link begins, until the link carries packets.
    pub(super) fn continue_login(&mut self, cx: &mut Context, link: LinkId) {
        while let Some(wire) = self.wires.get_mut(&link)
            && !wire.stage.receives_packets()
        {
            if matches!(wire.stage, Stage::Refused) {
                return wire.input.clear();
            }
            let message = match Message::parse(&wire.input) {
                Parsed::Incomplete => return,
                Parsed::Other => None,
                Parsed::Complete(message, length) => {
                    wire.input.drain(..length);
                    Some(message)
                }
            };
            let socket = wire.socket.clone();
            let stage = std::mem::replace(&mut wire.stage, Stage::Refused);
            match self.next_stage(cx, link, &socket, stage, message) {
                Some((stage, reply)) => self.enter_stage(cx, link, stage, reply),
                None => self.broken.push(link),
            }
        }
    }

    /// The stage that follows on `message`, or on other bytes if there is none, and the reply. `None` closes the link.
    fn next_stage(
        &mut self,
        cx: &Context,
        link: LinkId,
        socket: &Socket,
        stage: Stage,
        message: Option<Message>,
    ) -> Option<(Stage, Option<Message>)> {
        let verdict = match (stage, message) {
            (Stage::Greeting, Some(Message::Fields(fields))) => {
                let greeting = Greeting::from_fields(fields)?;
                self.wires.get_mut(&link)?.peer.has_member_login =
                    greeting.user == cx.config.bus_user();
                check_address(cx, socket)
                    .and_then(|()| check_user(&cx.users, &greeting.user, &greeting.password))
                    .and_then(|()| self.cluster.check_greeting(&greeting))
                    .map(|()| (Stage::Trusted, Some(Message::Accepted)))
            }
            (Stage::GreetingAnswer, Some(Message::Accepted)) => {
                self.cluster.link_greeted(link, Ok(()));
                Ok((Stage::Trusted, None))
            }
            (Stage::GreetingAnswer, Some(Message::Refused(reason))) => {
                self.cluster.link_greeted(link, Err(reason));
                return None;
            }
            (Stage::Request, Some(message)) if message == Message::field(REQUEST) => {
                let challenge = random_nonce();
                let reply = Message::field(&challenge);
                Ok((Stage::Credentials(challenge), Some(reply)))
            }
            (Stage::Request, None) => {
                check_anonymous(cx, socket).map(|()| (Stage::Anonymous, None))
            }
            (Stage::Credentials(challenge), Some(Message::Fields(fields))) => {
                check_credentials(cx, socket, &Credentials::from_fields(&fields)?, &challenge)
            }
            (Stage::FirstReply, None) => Ok((Stage::Anonymous, None)),
            (Stage::FirstReply, Some(Message::Refused(reason))) => {
                match cx.config.bus_password().is_empty() {
                    true => self.login_failed(link, &LOGIN_FAILED, &reason),
                    false => self.logins.demanded_by.extend(peer_address(socket)),
                }
                return None;
            }
            (Stage::Challenge, Some(Message::Fields(fields))) => {
                let user = cx.config.bus_user();
                let password = cx.config.bus_password();
                if password.is_empty() {
                    self.login_failed(link, &LOGIN_FAILED, NO_PASSWORD);
                    return None;
                }
                let challenge = fields.first()?.as_array()?;
                let (attempt, reply) = Attempt::new(user, password, challenge, &random_nonce());
                Ok((Stage::Proof(Box::new(attempt)), Some(reply)))
            }
            (Stage::Proof(attempt), Some(Message::Fields(fields)))
                if attempt.is_proven_by(fields.first()?) =>
            {
                if !demands_login(&cx.config, &cx.users) {
                    self.logins.demanded_by.extend(peer_address(socket));
                }
                Ok((Stage::Trusted, None))
            }
            (Stage::Challenge | Stage::Proof(_), message) => {
                let reason = match &message {
                    Some(Message::Refused(reason)) => reason,
                    _ => "it has not shown that it knows the password",
                };
                self.login_failed(link, &LOGIN_FAILED, reason);
                return None;
            }
            _ => return None,
        };
        Some(verdict.unwrap_or_else(|reason| {
            if let Some(more) = REFUSED.due() {
                let peer = ip_of(socket.peer_addr());
                log::warn!("Refusing a bus link from {peer}: {reason}{more}");
            }
            (Stage::Refused, Some(Message::Refused(reason)))
        }))
    }

    /// Called when the other side has closed a link. A node that knows no login does that in reply to the request.
    pub(super) fn note_unanswered_login(&mut self, link: LinkId) {
        let wire = self.wires.get(&link);
        if wire.is_some_and(|wire| matches!(wire.stage, Stage::Challenge)) {
            let reason = format!("{NO_ANSWER}. {MIXED_CLUSTERS}");
            self.login_failed(link, &LOGIN_UNANSWERED, &reason);
        }
    }

    fn login_failed(&mut self, link: LinkId, log_limit: &Seldom, reason: &str) {
        if let Some(address) = self.cluster.link_refused(link)
            && let Some(more) = log_limit.due()
        {
            log::warn!(
                "Can't log in to the cluster node at {}:{}: {reason}{more}",
                address.ip,
                address.bus_port
            );
        }
    }

    /// Closes the links whose login has taken too long, and those without a login once this node demands one.
    pub(super) fn close_unauthenticated(&mut self, cx: &Context, now_ms: i64) {
        let demands_login = demands_login(&cx.config, &cx.users);
        let obstacle = bus_login_obstacle(&cx.config, &cx.users);
        if obstacle != self.logins.obstacle {
            if let Some(obstacle) = &obstacle {
                log::warn!("{obstacle}. Until then, this node cannot open links to other nodes.");
            }
            self.logins.obstacle = obstacle;
        }
        // A node that could not replace its links keeps them, so that a change of the users does not take the cluster down.
        if !demands_login || self.logins.obstacle.is_some() {
            self.logins.anonymous_until_ms = match cx.config.cluster_bus_port_protected_mode {
                true => now_ms + LOGIN_MS,
                false => now_ms,
            };
        }
        let refuses_anonymous = now_ms > self.logins.anonymous_until_ms;
        for (link, wire) in &self.wires {
            let is_late = now_ms - wire.opened_ms > LOGIN_MS;
            let must_close = match wire.stage {
                Stage::Trusted => false,
                Stage::FirstReply | Stage::Anonymous => refuses_anonymous,
                Stage::Request => is_late && demands_login,
                _ => is_late,
            };
            self.broken.extend(must_close.then_some(*link));
        }
    }
}
