//! What a replica says to its primary until a full copy or the stream comes: a state machine over lines (spec:
//! replication, section 2). It sends nothing itself.

use super::history::Replid;
use slotwise_cluster::NodeId;
use slotwise_cluster::lossless::policy::{LinkToken, ReplicaId};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::encode_command as command;
use slotwise_io::remote::auth_request;

/// What the conversation depends on.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The user to authenticate as; empty for the default user.
    pub user: Vec<u8>,
    /// The password; empty for none.
    pub password: Vec<u8>,
    /// The port that the primary lists for this replica.
    pub port: u16,
    /// The address that it lists; empty for that of the connection.
    pub address: Vec<u8>,
    /// The history that this replica follows, and the number of the first byte of it that is missing.
    pub position: Option<(Replid, u64)>,
    /// The other end is to become the primary of this server.
    pub failover: bool,
    /// In lossless mode: the token that the primary must accept.
    pub token: Option<LinkToken>,
    /// In a cluster: the node that has to answer. A token already names it.
    pub node: Option<ExpectedNode>,
    /// The previous attempt failed a moment ago, so the steps of this one are not logged.
    pub is_quiet: bool,
}

/// The primary of a cluster replica. Another server may have taken its address, and a sync from that would destroy the replica's data.
#[derive(Clone, Copy, Debug)]
pub struct ExpectedNode {
    /// Its ID.
    pub id: NodeId,
    /// It answers on the cluster bus. That is the only evidence if the server refuses to tell its ID.
    pub is_on_bus: bool,
}

/// The capability by which a replica asks for its primary's node ID. Unlike CLUSTER MYID, it needs no further permission.
pub const NODE_ID: &[u8] = b"node-id";
const NODE_STATUS: &str = "OK node ";

/// The status with which Slotwise replies to [`NODE_ID`].
pub fn node_status(id: Option<NodeId>) -> String {
    match id {
        Some(id) => format!("{NODE_STATUS}{id}"),
        None => format!("{NODE_STATUS}none"),
    }
}

/// The REPLCONF option that carries a token, as `replica:lineage:primary:epoch`.
pub const TOKEN_OPTION: &str = "lossless-token";

fn format_token(token: &LinkToken) -> String {
    let ReplicaId { node, lineage } = token.replica;
    format!("{node}:{lineage}:{}:{}", token.primary, token.epoch)
}

/// Parses the value of that option.
pub fn parse_token(value: &[u8]) -> Option<LinkToken> {
    let fields: Vec<&str> = std::str::from_utf8(value).ok()?.splitn(4, ':').collect();
    let [node, lineage, primary, epoch] = fields[..] else {
        return None;
    };
    Some(LinkToken {
        replica: ReplicaId {
            node: NodeId::parse(node.as_bytes())?,
            lineage: lineage.parse().ok()?,
        },
        primary: NodeId::parse(primary.as_bytes())?,
        epoch: epoch.parse().ok()?,
    })
}

/// The log level for the steps of an attempt to connect.
pub fn step_level(is_quiet: bool) -> log::Level {
    match is_quiet {
        true => log::Level::Debug,
        false => log::Level::Info,
    }
}

/// The prefix of the capability by which a primary recognizes a Slotwise replica. Before 0.3.0 a number above zero could follow.
pub const FLOWS: &[u8] = b"flows:";
/// The capability by which a replica asks whether its primary is Slotwise. Other servers reply with a plain OK.
pub const IDENTIFY: &[u8] = b"identify";
/// The status with which Slotwise replies.
pub const IDENTITY: &str = "OK slotwise";

/// What this replica tells of itself to a Valkey primary, which chooses by it which files it sends: without it such a primary
/// does not send hashes with fields that expire. The version only selects the RDB format: compression and the inline updates of a
/// forkless sync have capabilities of their own, which this replica never announces. Other servers do not know the option.
pub const VALKEY_VERSION: &[u8] = b"9.2.0";

/// What the primary will send next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// The stream from the asked position on, of a history that may bear another name now.
    Continue(Option<Replid>),
    /// A full copy, then the stream of this history from this offset on.
    Full(Replid, u64),
    /// A full copy of a primary that does not know histories.
    Legacy,
}

/// What is to be done after a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Next {
    /// Bytes to send.
    pub send: Vec<u8>,
    /// The conversation is over.
    pub begins: Option<Beginning>,
}

impl Next {
    const WAIT: Next = Next {
        send: Vec::new(),
        begins: None,
    };

    fn send(send: Vec<u8>) -> Next {
        Next { send, begins: None }
    }

    fn begin(beginning: Beginning) -> Next {
        Next {
            send: Vec::new(),
            begins: Some(beginning),
        }
    }
}

/// Why the handshake has failed, for the log. The link tries again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// What is logged.
    pub text: String,
    /// The primary cannot answer yet, which is normal.
    pub is_passing: bool,
}

/// A step whose reply is awaited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Await {
    Ping,
    Auth,
    /// A REPLCONF, by the name of its option; a refusal is not critical.
    Option(&'static str),
    /// The capability [`NODE_ID`].
    NodeId,
    /// CLUSTER MYID, for servers that ignore that capability.
    MyId,
    Psync,
}

/// The conversation.
#[derive(Debug)]
pub struct Handshake {
    settings: Settings,
    /// Replies that are missing, the next one at the end.
    awaits: Vec<Await>,
    is_slotwise: bool,
}

impl Handshake {
    /// A conversation, and the bytes that begin it.
    pub fn begin(settings: Settings) -> (Self, Vec<u8>) {
        let handshake = Handshake {
            settings,
            awaits: vec![Await::Ping],
            is_slotwise: false,
        };
        (handshake, command(&[b"PING"]))
    }

    /// Whether the primary has identified itself as Slotwise.
    pub fn is_slotwise(&self) -> bool {
        self.is_slotwise
    }

    /// Whether the reply to PSYNC comes next.
    pub fn is_at_the_end(&self) -> bool {
        self.awaits.last() == Some(&Await::Psync)
    }

    /// A line has come, without its end; an empty one only says that the primary is alive.
    ///
    /// # Errors
    /// When the conversation is over without a result.
    pub fn on_line(&mut self, line: &[u8]) -> Result<Next, Refused> {
        let Some(await_for) = self.awaits.last().copied() else {
            return Ok(Next::WAIT);
        };
        if line.is_empty() {
            return Ok(Next::WAIT);
        }
        if await_for != Await::Psync {
            self.awaits.pop();
        }
        let shown = || String::from_utf8_lossy(line).into_owned();
        let fatal = |text: String| {
            Err(Refused {
                text,
                is_passing: false,
            })
        };
        let is_error = line[0] == b'-';
        match await_for {
            Await::Ping => {
                let tolerated: [&[u8]; 3] =
                    [b"-NOAUTH", b"-NOPERM", b"-ERR operation not permitted"];
                if line[0] != b'+' && !tolerated.iter().any(|start| line.starts_with(start)) {
                    return fatal(format!("Error reply to PING from master: '{}'", shown()));
                }
                log::log!(
                    step_level(self.settings.is_quiet),
                    "Master replied to PING, replication can continue..."
                );
                let mut send = self.introduce();
                if self.awaits.is_empty() {
                    send.extend(self.psync());
                }
                return Ok(Next::send(send));
            }
            Await::Auth if is_error => {
                return fatal(format!("Unable to AUTH to MASTER: {}", shown()));
            }
            Await::Option(TOKEN_OPTION) if line != b"+OK" => {
                return fatal(format!(
                    "The primary refused lossless replication: {}",
                    shown()
                ));
            }
            Await::Option("version") => {} // only Valkey knows it
            Await::Option(name) if is_error => {
                log::info!(
                    "(Non critical) Master does not understand REPLCONF {name}: {}",
                    shown()
                );
            }
            Await::Option("capa") => self.is_slotwise = &line[1..] == IDENTITY.as_bytes(),
            Await::Auth | Await::Option(_) => {}
            Await::NodeId => match line[1..].strip_prefix(NODE_STATUS.as_bytes()) {
                Some(id) => self.check_node(id)?,
                None => {
                    self.awaits.push(Await::MyId);
                    return Ok(Next::send(command(&[b"CLUSTER", b"MYID"])));
                }
            },
            Await::MyId if line[0] == b'$' => self.awaits.push(Await::MyId),
            Await::MyId => self.check_node(line)?,
            Await::Psync => return self.on_psync_reply(line),
        }
        if self.awaits.is_empty() {
            return Ok(Next::send(self.psync()));
        }
        Ok(Next::WAIT)
    }

    /// Fails unless `reply`, which is a node ID or an error, comes from the expected node.
    fn check_node(&self, reply: &[u8]) -> Result<(), Refused> {
        let node = self.settings.node.expect("only a cluster replica asks");
        let is_withheld = reply.starts_with(b"-NOPERM") || reply.starts_with(b"-ERR unknown");
        if reply == node.id.as_bytes() || is_withheld && node.is_on_bus {
            return Ok(());
        }
        Err(Refused {
            text: format!(
                "Refusing to sync: the server at the primary's address does not identify as node {} (reply: {}). This replica keeps its data.",
                node.id,
                String::from_utf8_lossy(reply)
            ),
            is_passing: reply.starts_with(b"-LOADING"),
        })
    }

    /// Everything between PING and PSYNC, sent in one piece.
    fn introduce(&mut self) -> Vec<u8> {
        let settings = &self.settings;
        let mut send = Vec::new();
        let mut awaits = Vec::new();
        if !settings.password.is_empty() {
            send.extend(auth_request(&settings.user, &settings.password));
            awaits.push(Await::Auth);
        }
        let port = settings.port.to_string();
        send.extend(command(&[b"REPLCONF", b"listening-port", port.as_bytes()]));
        awaits.push(Await::Option("listening-port"));
        if !settings.address.is_empty() {
            send.extend(command(&[b"REPLCONF", b"ip-address", &settings.address]));
            awaits.push(Await::Option("ip-address"));
        }
        let capabilities: [&[u8]; 9] = [
            b"REPLCONF",
            b"capa",
            b"eof",
            b"capa",
            b"psync2",
            b"capa",
            b"flows:0",
            b"capa",
            IDENTIFY,
        ];
        send.extend(command(&capabilities));
        awaits.push(Await::Option("capa"));
        send.extend(command(&[b"REPLCONF", b"version", VALKEY_VERSION]));
        awaits.push(Await::Option("version"));
        if let Some(token) = &settings.token {
            send.extend(command(&[
                b"REPLCONF",
                TOKEN_OPTION.as_bytes(),
                format_token(token).as_bytes(),
            ]));
            awaits.push(Await::Option(TOKEN_OPTION));
        } else if settings.node.is_some() {
            send.extend(command(&[b"REPLCONF", b"capa", NODE_ID]));
            awaits.push(Await::NodeId);
        }
        awaits.reverse();
        self.awaits = awaits;
        send
    }

    fn psync(&mut self) -> Vec<u8> {
        self.awaits.push(Await::Psync);
        match self.settings.position {
            Some((id, from)) => {
                log::log!(
                    step_level(self.settings.is_quiet),
                    "Trying a partial resynchronization (request {id}:{from})."
                );
                let from = from.to_string();
                let mut parts: Vec<&[u8]> = vec![b"PSYNC", id.as_bytes(), from.as_bytes()];
                if self.settings.failover {
                    log::info!("Requesting a failover with PSYNC FAILOVER");
                    parts.push(b"FAILOVER");
                }
                command(&parts)
            }
            None => {
                log::log!(
                    step_level(self.settings.is_quiet),
                    "Partial resynchronization not possible (no cached master)"
                );
                command(&[b"PSYNC", b"?", b"-1"])
            }
        }
    }

    fn on_psync_reply(&mut self, line: &[u8]) -> Result<Next, Refused> {
        let shown = String::from_utf8_lossy(line);
        if line.starts_with(b"-NOMASTERLINK") || line.starts_with(b"-LOADING") {
            return Err(Refused {
                text: format!(
                    "Master is currently unable to PSYNC but should be in the future: {shown}"
                ),
                is_passing: true,
            });
        }
        if self.settings.failover && line[0] == b'-' {
            return Err(Refused {
                text: format!("The failover target rejected PSYNC: {shown}"),
                is_passing: false,
            });
        }
        if let Some(rest) = line.strip_prefix(b"+FULLRESYNC") {
            let mut words = rest
                .split(|byte| *byte == b' ')
                .filter(|word| !word.is_empty());
            let id = words.next().and_then(Replid::parse);
            let offset = words.next().and_then(parse_i64);
            return match (id, offset.and_then(|offset| u64::try_from(offset).ok())) {
                (Some(id), Some(offset)) => {
                    log::info!("Full resync from master: {id}:{offset}");
                    Ok(Next::begin(Beginning::Full(id, offset)))
                }
                _ => Err(Refused {
                    text: format!("Master replied with wrong +FULLRESYNC syntax: {shown}"),
                    is_passing: false,
                }),
            };
        }
        if let Some(rest) = line.strip_prefix(b"+CONTINUE") {
            if self.settings.position.is_none() {
                return Err(Refused {
                    text:
                        "Master replied +CONTINUE, but no partial resynchronization was requested"
                            .to_owned(),
                    is_passing: false,
                });
            }
            let mut words = rest
                .split(|byte| *byte == b' ')
                .filter(|word| !word.is_empty());
            let id = words.next().and_then(Replid::parse);
            return Ok(Next::begin(Beginning::Continue(id)));
        }
        if self.settings.token.is_some() {
            return Err(Refused {
                text: format!("The primary refused PSYNC: {shown}"),
                is_passing: false,
            });
        }
        if line[0] == b'-' {
            log::info!("Master does not support PSYNC or is in error state (reply: {shown})");
        } else {
            log::warn!("Unexpected reply to PSYNC from master: {shown}");
        }
        log::info!("Retrying with SYNC...");
        Ok(Next {
            send: b"SYNC\r\n".to_vec(),
            begins: Some(Beginning::Legacy),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(digit: u8) -> Replid {
        Replid::parse(&[digit; 40]).unwrap()
    }

    fn settings() -> Settings {
        Settings {
            port: 22010,
            position: Some((id(b'a'), 101)),
            ..Settings::default()
        }
    }

    /// Up to the PSYNC, all replies being as wanted.
    fn at_psync(settings: Settings) -> (Handshake, Vec<u8>) {
        let (mut handshake, _) = Handshake::begin(settings);
        let mut sent = handshake.on_line(b"+PONG").unwrap().send;
        while handshake.awaits != [Await::Psync] {
            sent = handshake.on_line(b"+OK").unwrap().send;
        }
        (handshake, sent)
    }

    #[test]
    fn the_bytes_are_those_of_redis() {
        let (mut handshake, ping) = Handshake::begin(settings());
        assert_eq!(ping, b"*1\r\n$4\r\nPING\r\n");
        let next = handshake.on_line(b"+PONG").unwrap();
        assert_eq!(
            String::from_utf8(next.send).unwrap(),
            "*3\r\n$8\r\nREPLCONF\r\n$14\r\nlistening-port\r\n$5\r\n22010\r\n\
             *9\r\n$8\r\nREPLCONF\r\n$4\r\ncapa\r\n$3\r\neof\r\n$4\r\ncapa\r\n$6\r\npsync2\r\n$4\r\ncapa\r\n$7\r\nflows:0\r\n$4\r\ncapa\r\n$8\r\nidentify\r\n\
             *3\r\n$8\r\nREPLCONF\r\n$7\r\nversion\r\n$5\r\n9.2.0\r\n"
        );
        assert_eq!(handshake.on_line(b"+OK").unwrap(), Next::WAIT);
        assert_eq!(handshake.on_line(b"+OK").unwrap(), Next::WAIT);
        assert_eq!(handshake.on_line(b"").unwrap(), Next::WAIT);
        let next = handshake.on_line(b"-ERR unknown option").unwrap();
        let expected = command(&[b"PSYNC", id(b'a').as_bytes(), b"101"]);
        assert_eq!(next, Next::send(expected));
    }

    #[test]
    fn a_password_goes_first_and_its_refusal_ends_the_conversation() {
        let with_password = Settings {
            user: b"repl".to_vec(),
            password: b"secret".to_vec(),
            address: b"10.0.0.1".to_vec(),
            ..settings()
        };
        let (mut handshake, _) = Handshake::begin(with_password);
        let next = handshake
            .on_line(b"-NOAUTH Authentication required.")
            .unwrap();
        assert!(
            next.send
                .starts_with(b"*3\r\n$4\r\nAUTH\r\n$4\r\nrepl\r\n$6\r\nsecret\r\n")
        );
        assert_eq!(handshake.awaits.len(), 5);
        let refused = handshake.on_line(b"-WRONGPASS no").unwrap_err();
        assert_eq!(refused.text, "Unable to AUTH to MASTER: -WRONGPASS no");
    }

    #[test]
    fn a_primary_that_loads_is_asked_again_later() {
        let (mut handshake, _) = Handshake::begin(settings());
        assert!(handshake.on_line(b"-LOADING wait").is_err());
        let (mut handshake, _) = at_psync(settings());
        let refused = handshake.on_line(b"-NOMASTERLINK Can't SYNC").unwrap_err();
        assert!(refused.is_passing);
    }

    #[test]
    fn replies_to_psync_begin_what_they_say() {
        let reply = |line: &str| {
            let (mut handshake, _) = at_psync(settings());
            handshake.on_line(line.as_bytes())
        };
        let full = format!("+FULLRESYNC {} 42", id(b'b'));
        assert_eq!(
            reply(&full).unwrap().begins,
            Some(Beginning::Full(id(b'b'), 42))
        );
        let other = format!("+CONTINUE {}", id(b'b'));
        let continues = |with| Some(Beginning::Continue(with));
        assert_eq!(reply(&other).unwrap().begins, continues(Some(id(b'b'))));
        assert_eq!(reply("+CONTINUE").unwrap().begins, continues(None));
        for wrong in ["+FULLRESYNC x 1", "+FULLRESYNC", "+FULLRESYNC ? -1"] {
            assert!(reply(wrong).is_err(), "{wrong}");
        }
        let next = reply("-ERR unknown command").unwrap();
        assert_eq!(
            (&next.send[..], next.begins),
            (&b"SYNC\r\n"[..], Some(Beginning::Legacy))
        );
    }

    #[test]
    fn a_cluster_replica_syncs_only_from_its_primary() {
        let [own, other] = ["a", "b"].map(|it| it.repeat(40));
        let syncs = |is_on_bus, lines: &[&str]| {
            let id = NodeId::parse(own.as_bytes()).unwrap();
            let node = Some(ExpectedNode { id, is_on_bus });
            let (mut handshake, _) = Handshake::begin(Settings { node, ..settings() });
            let mut lines = ["+PONG", "+OK", "+OK", "+OK"].iter().chain(lines);
            lines.all(|line| handshake.on_line(line.as_bytes()).is_ok())
                && handshake.is_at_the_end()
        };
        assert!(syncs(false, &[&format!("+OK node {own}")]));
        assert!(syncs(false, &["+OK", "$40", &own]));
        assert!(syncs(true, &["+OK", "-NOPERM"]));
        assert!(!syncs(false, &["+OK", "-NOPERM"]));
        assert!(!syncs(true, &[&format!("+OK node {other}")]));
        assert!(!syncs(true, &["+OK", "$40", &other]));
        assert!(!syncs(
            true,
            &["+OK", "-ERR This instance has cluster support disabled"]
        ));
    }

    #[test]
    fn nobody_continues_what_was_not_asked_for() {
        let (mut handshake, sent) = at_psync(Settings::default());
        assert_eq!(sent, b"*3\r\n$5\r\nPSYNC\r\n$1\r\n?\r\n$2\r\n-1\r\n");
        assert!(handshake.on_line(b"+CONTINUE").is_err());
    }

    #[test]
    fn a_failover_says_so_and_takes_no_for_an_answer() {
        let failover = Settings {
            failover: true,
            ..settings()
        };
        let (mut handshake, sent) = at_psync(failover);
        assert!(sent.starts_with(b"*4\r\n$5\r\nPSYNC\r\n") && sent.ends_with(b"FAILOVER\r\n"));
        assert!(handshake.on_line(b"-ERR no").is_err());
    }
}
