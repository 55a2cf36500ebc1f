//! What a Sentinel knows of itself, and the actions that it collects for the end of a turn.

use std::net::IpAddr;

use slotwise_foundation::base::random::Random;
use slotwise_foundation::resp::request::encode_command;

use super::instance::{Instance, Kind};
use super::link::{Asked, Links, Who};
use super::primary::{DOWN_AFTER_MS, FAILOVER_TIMEOUT_MS, Primary};
use super::scripts::Scripts;
use super::text::bytes_of;

/// What has to be asked of the system.
pub trait Surroundings {
    /// The last address that was found for a host name.
    fn known(&self, host: &str) -> Option<IpAddr>;
    /// Looks a host name up in the background. True if a lookup has just ended, with or without an address.
    fn refresh(&mut self, host: &str) -> bool;
    /// Marks the present moment for [`Surroundings::renew`].
    fn mark(&self) -> u64;
    /// Looks a host name up in the background, ignoring earlier answers. True once a lookup that began after `mark` has ended.
    fn renew(&mut self, host: &str, mark: u64) -> bool;
    /// Whether a host name has known addresses, and `ip` is not among them.
    fn has_left(&self, host: &str, ip: IpAddr) -> bool;
    /// Whether a file can be run as a program.
    fn is_executable(&self, path: &str) -> bool;
}

/// How much an event matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Only of use for finding a fault.
    Debug,
    /// Worth a line now and then.
    Verbose,
    /// Worth a line.
    Notice,
    /// An operator should know, and is told by `notification-script`.
    Warning,
}

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to a server. The outcome is reported by `connected` or `closed`.
    Connect {
        /// The new connection.
        connection: u64,
        /// The address to connect to.
        ip: String,
        /// The port there.
        port: u16,
    },
    /// Close a connection. This is not reported back.
    Close(u64),
    /// Send a request, as soon as the connection has been made.
    Send {
        /// The connection to send it over.
        connection: u64,
        /// The request as bytes.
        request: Vec<u8>,
        /// It contains an epoch or a vote, so it may be sent only when that has been saved.
        tells_epoch: bool,
    },
    /// Write a line into the log and publish it to subscribers; lines for debugging go to the log alone.
    Event {
        /// How much it matters.
        level: Level,
        /// The channel, `+sdown` for example.
        name: &'static str,
        /// The message.
        text: String,
    },
    /// Write a line into the log.
    Log(Level, String),
    /// `loglevel` has changed.
    SetLogLevel(String),
    /// Write into the log that no failover begins before this moment, Unix milliseconds.
    LogDelay(i64),
    /// Run a script of the operator; `Sentinel::script_ended` is told how it ends.
    RunScript {
        /// Its number.
        job: u64,
        /// The program and its arguments.
        words: Vec<String>,
    },
    /// End a script that runs too long.
    KillScript(u64),
    /// End the process with this status, as SENTINEL SIMULATE-FAILURE has asked.
    Exit(i32),
}

/// All that is to be done at the end of a turn: first the save, then the actions in order.
#[derive(Debug, Default)]
pub struct Turn {
    /// The `sentinel` lines of the configuration file have changed. They must be on disk before a request with an epoch
    /// or a vote is sent, since a crash must not undo these.
    pub save: bool,
    /// The rest, in order.
    pub actions: Vec<Action>,
}

/// Times that SENTINEL DEBUG changes, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Periods {
    pub info: i64,
    pub ping: i64,
    pub ask: i64,
    pub publish: i64,
    pub down_after: i64,
    pub failover_timeout: i64,
    pub tilt_trigger: i64,
    pub tilt: i64,
    pub reconfigure: i64,
    pub reconnect: i64,
    pub election: i64,
    pub script_runtime: i64,
    pub script_retry: i64,
}

impl Default for Periods {
    fn default() -> Self {
        Periods {
            info: 10_000,
            ping: 1000,
            ask: 1000,
            publish: 2000,
            down_after: DOWN_AFTER_MS,
            failover_timeout: FAILOVER_TIMEOUT_MS,
            tilt_trigger: 2000,
            tilt: 30_000,
            reconfigure: 10_000,
            reconnect: 15_000,
            election: 10_000,
            script_runtime: 60_000,
            script_retry: 30_000,
        }
    }
}

/// The state of a Sentinel, except for the primaries that it watches.
pub(super) struct Own {
    /// Forty hexadecimal digits, which never change.
    pub id: String,
    /// The port at which other Sentinels reach it, unless `announce_port` is set.
    pub port: u16,
    pub current_epoch: u64,
    pub periods: Periods,
    pub links: Links,
    pub scripts: Scripts,
    pub random: Random,
    /// Since when the clock cannot be relied on.
    pub tilt_since: Option<i64>,
    /// How often TILT mode was entered.
    pub tilt_count: u64,
    pub announce_ip: Option<String>,
    pub announce_port: u16,
    pub resolve_hostnames: bool,
    pub announce_hostnames: bool,
    pub deny_scripts_reconfig: bool,
    pub sentinel_user: Option<String>,
    pub sentinel_pass: Option<String>,
    /// `requirepass`, which is also used for other Sentinels if `sentinel-pass` is not set.
    pub required_pass: Option<String>,
    /// `loglevel`, which the process applies.
    pub log_level: String,
    pub crash_after_election: bool,
    pub crash_after_promotion: bool,
    turn: Turn,
    last_connection: u64,
}

impl Own {
    pub fn new(id: String, port: u16, seed: u64) -> Own {
        Own {
            id,
            port,
            current_epoch: 0,
            periods: Periods::default(),
            links: Links::default(),
            scripts: Scripts::default(),
            random: Random::new(seed),
            tilt_since: None,
            tilt_count: 0,
            announce_ip: None,
            announce_port: 0,
            resolve_hostnames: false,
            announce_hostnames: false,
            deny_scripts_reconfig: true,
            sentinel_user: None,
            sentinel_pass: None,
            required_pass: None,
            log_level: "notice".to_owned(),
            crash_after_election: false,
            crash_after_promotion: false,
            turn: Turn::default(),
            last_connection: 0,
        }
    }

    pub fn take_turn(&mut self) -> Turn {
        std::mem::take(&mut self.turn)
    }

    /// The file must be saved before other Sentinels are told anything more.
    pub fn save(&mut self) {
        self.turn.save = true;
    }

    pub fn saved(&mut self) {
        self.turn.save = false;
    }

    pub fn must_save(&self) -> bool {
        self.turn.save
    }

    pub fn act(&mut self, action: Action) {
        self.turn.actions.push(action);
    }

    pub fn log(&mut self, level: Level, text: String) {
        self.act(Action::Log(level, text));
    }

    /// An event about one of a primary's servers: `text` follows its name and address.
    pub fn event(
        &mut self,
        level: Level,
        name: &'static str,
        primary: &Primary,
        it: &Instance,
        text: &str,
    ) {
        let shown = |it: &Instance| {
            let host = it.address.shown(self.announce_hostnames);
            format!("{host} {}", it.address.port)
        };
        let whom = match it.kind {
            Kind::Primary => format!("master {} {}", primary.name, shown(it)),
            kind => {
                let key = match kind {
                    Kind::Sentinel => it.runid.clone().unwrap_or_default(),
                    _ => it.address.key(self.announce_hostnames),
                };
                let (it, of) = (shown(it), shown(&primary.it));
                format!("{} {key} {it} @ {} {of}", kind.word(), primary.name)
            }
        };
        let text = match text {
            "" => whom,
            text => format!("{whom} {text}"),
        };
        self.say(level, name, Some(primary), text);
    }

    /// An event about the primary itself.
    pub fn event_of(&mut self, level: Level, name: &'static str, primary: &Primary, text: &str) {
        self.event(level, name, primary, &primary.it, text);
    }

    /// An event with a complete text.
    pub fn say(&mut self, level: Level, name: &'static str, of: Option<&Primary>, text: String) {
        if level == Level::Warning
            && let Some(script) = of.and_then(|primary| primary.notification_script.as_ref())
        {
            self.scripts
                .add(vec![script.clone(), name.to_owned(), text.clone()]);
        }
        self.act(Action::Event { level, name, text });
    }

    /// Publishes the current epoch, which is new.
    pub fn say_epoch(&mut self, primary: &Primary) {
        let text = self.current_epoch.to_string();
        self.say(Level::Warning, "+new-epoch", Some(primary), text);
    }

    /// Runs `client-reconfig-script`, which points clients to the new primary.
    pub fn reconfigure_clients(&mut self, primary: &Primary, leads: bool, from: &str, to: &str) {
        let Some(script) = &primary.client_reconfig_script else {
            return;
        };
        let role = if leads { "leader" } else { "observer" };
        let mut words = vec![
            script.clone(),
            primary.name.clone(),
            role.to_owned(),
            "start".to_owned(),
        ];
        words.extend(from.split(' ').chain(to.split(' ')).map(str::to_owned));
        self.scripts.add(words);
    }

    /// Host and port with a blank between them, as scripts and events have them.
    pub fn place_of(&self, address: &super::Address) -> String {
        format!(
            "{} {}",
            address.shown(self.announce_hostnames),
            address.port
        )
    }

    /// A number for a new connection.
    pub fn new_connection(&mut self) -> u64 {
        self.last_connection += 1;
        self.last_connection
    }

    /// Sends a request to a server. False when there is no connection to it.
    pub fn ask(&mut self, link: u64, words: &[&str], asked: Asked, who: Who) -> bool {
        let tells_epoch = matches!(asked, Asked::Publish | Asked::Vote);
        let Some(open) = &mut self.links.get_mut(link).commands else {
            return false;
        };
        open.waiting.push_back((asked, who));
        let connection = open.number;
        self.act(Action::Send {
            connection,
            request: request_of(words),
            tells_epoch,
        });
        true
    }

    /// Closes connections that an instance no longer needs.
    pub fn release(&mut self, link: u64) {
        for connection in self.links.release(link) {
            self.act(Action::Close(connection));
        }
    }

    /// Closes the connections to a server, which are made again at the next tick: a delay would count as downtime.
    pub fn drop_connections(&mut self, link: u64) {
        let link = self.links.get_mut(link);
        (link.tried_at, link.lookup) = (0, None);
        let open = [link.commands.take(), link.hello.take()];
        for open in open.into_iter().flatten() {
            self.act(Action::Close(open.number));
        }
    }
}

/// A request as bytes.
pub(super) fn request_of(words: &[&str]) -> Vec<u8> {
    let words: Vec<Vec<u8>> = words.iter().map(|word| bytes_of(word)).collect();
    let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
    encode_command(&words)
}
