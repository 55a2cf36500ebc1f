//! HTTP authentication. Every request is checked against the current ACL users, so no verdict outlives a change, and a paused
//! or busy server still serves its metrics. Commands run over an ordinary connection, logged in as the user.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::Mutex;

use slotwise_dispatch::permit;
use slotwise_dispatch::table::commands;
use slotwise_foundation::resp::request::{Caller, OwnedArgs, encode_command};
use slotwise_foundation::resp::value::Value;
use slotwise_search::schema::Schema;
use slotwise_shard::ServerState;
use slotwise_shard::acl::{Need, User, Users};
use slotwise_shard::search::DB;

/// How long the server may take to answer a command of the dashboard.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a rejected request waits for its entry in ACL LOG.
const DENIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// Users with a connection of their own at the same time; the one who was here longest ago goes.
const USERS_MAX: usize = 16;

/// A user name and a password; without them it is the default user, as for any client.
pub(super) type Credentials = Option<(String, String)>;

/// Why somebody is not let in, or not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refused {
    /// A password is missing or wrong.
    Password,
    /// The user may not do it.
    Permission,
    /// The user may do it, but the server does not at the moment: it loads data, or a script runs too long.
    Later,
    /// The server does not answer.
    Silence,
}

struct Visitor {
    stream: UnixStream,
    used: Instant,
}

/// Checks credentials and runs commands as their user.
pub(super) struct Door {
    server: Arc<ServerState>,
    /// Locked while a command runs, which can take `PATIENCE` on a paused server. A permitted request that runs no command must
    /// not wait for this lock.
    connections: Mutex<Connections>,
}

/// The connections, by user.
struct Connections {
    server: Arc<ServerState>,
    visitors: HashMap<Credentials, Visitor>,
}

impl Door {
    pub fn new(server: Arc<ServerState>) -> Door {
        Door {
            connections: Mutex::new(Connections {
                server: server.clone(),
                visitors: HashMap::new(),
            }),
            server,
        }
    }

    /// Checks that the credentials are valid and allow `command`.
    pub async fn authorize(&self, who: &Credentials, command: &[&str]) -> Result<(), Refused> {
        let Err(refusal) = self.check(who, command) else {
            return Ok(());
        };
        let mut connections = self.connections.lock().await;
        if refusal == Refused::Password {
            connections.visitors.remove(who);
            if who.is_none() {
                return Err(refusal); // not a login attempt
            }
        }
        // Repeat the attempt as a client, so that ACL LOG and INFO count it.
        let _ = tokio::time::timeout(DENIAL_TIMEOUT, connections.run(who, command)).await;
        Err(refusal)
    }

    /// The reply to a command of that user.
    pub async fn ask(&self, who: &Credentials, command: &[&str]) -> Result<Value, Refused> {
        self.authorize(who, command).await?;
        let mut connections = self.connections.lock().await;
        // The users may have changed during the wait, and an open connection stays logged in after `off` or a password change.
        self.check(who, command)?;
        connections.run(who, command).await
    }

    /// Like `authorize`, but a refusal is not logged as a denial.
    pub fn check(&self, who: &Credentials, command: &[&str]) -> Result<(), Refused> {
        let shown = self.server.window.look().ok_or(Refused::Silence)?;
        check(&shown.users, who, command)
    }
}

impl Connections {
    async fn run(&mut self, who: &Credentials, words: &[&str]) -> Result<Value, Refused> {
        // A connection that was closed meanwhile (CLIENT KILL, another password) is made anew once.
        for _ in 0..2 {
            let mut visitor = match self.visitors.remove(who) {
                Some(visitor) => visitor,
                None => self.connect(who).await?,
            };
            let asked = tokio::time::timeout(PATIENCE, exchange(&mut visitor.stream, words)).await;
            let reply = match asked {
                Ok(Some(reply)) => reply,
                Ok(None) => continue,
                Err(_) => return Err(Refused::Silence),
            };
            visitor.used = Instant::now();
            let refusal = refused(&reply);
            if refusal != Some(Refused::Password) {
                self.keep(who.clone(), visitor);
            }
            return refusal.map_or(Ok(reply), Err);
        }
        Err(Refused::Silence)
    }

    fn keep(&mut self, who: Credentials, visitor: Visitor) {
        if self.visitors.len() >= USERS_MAX {
            let oldest = self.visitors.iter().min_by_key(|(_, visitor)| visitor.used);
            if let Some((oldest, _)) = oldest {
                let oldest = oldest.clone();
                self.visitors.remove(&oldest);
            }
        }
        self.visitors.insert(who, visitor);
    }

    async fn connect(&self, who: &Credentials) -> Result<Visitor, Refused> {
        let pair = StdStream::pair().map_err(|_| Refused::Silence)?;
        let (ours, theirs) = pair;
        ours.set_nonblocking(true).map_err(|_| Refused::Silence)?;
        self.server.window.pass_connection(OwnedFd::from(theirs));
        let stream = UnixStream::from_std(ours).map_err(|_| Refused::Silence)?;
        let mut visitor = Visitor {
            stream,
            used: Instant::now(),
        };
        if let Some((user, password)) = who {
            let words = ["AUTH", user, password];
            let asked = tokio::time::timeout(PATIENCE, exchange(&mut visitor.stream, &words)).await;
            match asked {
                Ok(Some(Value::Error(_))) => return Err(Refused::Password),
                Ok(Some(_)) => {}
                _ => return Err(Refused::Silence),
            }
        }
        Ok(visitor)
    }
}

/// One request and its reply; nothing when the connection has ended.
async fn exchange(stream: &mut UnixStream, words: &[&str]) -> Option<Value> {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    stream.write_all(&encode_command(&words)).await.ok()?;
    let mut reply = Vec::new();
    let mut piece = vec![0; 64 << 10];
    loop {
        match stream.read(&mut piece).await {
            Ok(0) | Err(_) => return None,
            Ok(count) => reply.extend(&piece[..count]),
        }
        if let Some((value, _)) = Value::read(&reply).ok()? {
            return Some(value);
        }
    }
}

/// The user that a new client with these credentials would be.
pub(super) fn log_in<'a>(users: &'a Users, who: &Credentials) -> Option<&'a Arc<User>> {
    match who {
        Some((name, password)) => users
            .get(name.as_bytes())
            .filter(|user| user.accepts(password.as_bytes())),
        None => Some(users.default_user()).filter(|user| user.is_open()),
    }
}

/// Whether FT._LIST would name this index to the user, and FT.INFO would describe it.
pub(super) fn may_see_index(user: &User, schema: &Schema) -> bool {
    let requests: [[&[u8]; 2]; 2] = [[b"FT._LIST", b""], [b"FT.INFO", &schema.name]];
    requests.into_iter().all(|request| {
        let args: OwnedArgs = request.into_iter().collect();
        let command = commands().resolve(&args.args(Caller::default()));
        command.is_some_and(|command| {
            let mut prefixes = schema.prefixes.iter();
            prefixes
                .all(|it| user.may_find((command.id, request[1]), DB as u32, it, true, Need::READ))
        })
    })
}

/// Whether a new client with these credentials could run `command`.
pub(super) fn check(users: &Users, who: &Credentials, command: &[&str]) -> Result<(), Refused> {
    let user = log_in(users, who).ok_or(Refused::Password)?;
    let args: OwnedArgs = command.iter().map(|argument| argument.as_bytes()).collect();
    let args = args.args(Caller::default());
    // `rename-command` may have removed it.
    let command = commands().resolve(&args).ok_or(Refused::Permission)?;
    permit::check(user, command, &args).map_err(|_| Refused::Permission)
}

fn refused(reply: &Value) -> Option<Refused> {
    let Value::Error(text) = reply else {
        return None;
    };
    if text.starts_with(b"NOAUTH") || text.starts_with(b"WRONGPASS") {
        return Some(Refused::Password);
    }
    if text.starts_with(b"BUSY") || text.starts_with(b"LOADING") {
        return Some(Refused::Later);
    }
    Some(Refused::Permission)
}
