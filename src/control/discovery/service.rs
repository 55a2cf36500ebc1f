//! The thread of a member's Sentinel port, and its commands. It has the server's users. Any of them may ask where the members are, and
//! those who may run FAILOVER may send SENTINEL FAILOVER.
//!
//! A client reaches the members with the transport that it uses here. So each gets the ports for its own transport, which lets
//! applications move to TLS and back independently of the members.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError};
use std::time::Duration;

use mio::Poll;

use super::{FailoverRequest, Update};
use crate::context::{Context, Waker};
use crate::listen::Listener;
use crate::sentinel::{Port, Service, Transport};
use slotwise_cluster::standalone::GroupView;
use slotwise_dispatch::client::{Client, Step};
use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::{Registered, commands};
use slotwise_dispatch::{admit, permit};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_sentinel::member::{self, Query};
use slotwise_shard::acl::User;
use slotwise_shard::{About, ServerState};

/// The commands that libraries send to a Sentinel besides SENTINEL. They reveal and change nothing but the state of the group and of
/// their own connection, so they need no permission.
const SERVED: [&str; 21] = [
    "acl|whoami",
    "auth",
    "client|capa",
    "client|getname",
    "client|id",
    "client|info",
    "client|no-evict",
    "client|reply",
    "client|setinfo",
    "client|setname",
    "client|tracking",
    "echo",
    "hello",
    "info",
    "ping",
    "psubscribe",
    "punsubscribe",
    "quit",
    "role",
    "subscribe",
    "unsubscribe",
];

/// Further commands of a Sentinel, for which the user's permissions apply.
const PERMITTED: [&str; 4] = ["client|help", "client|kill", "client|list", "command"];

/// What the thread needs of the server.
pub(super) struct Start {
    /// The port's own state, with counters of its own.
    server: ServerState,
    control: Waker,
}

impl Start {
    pub fn of(cx: &Context) -> Self {
        let member = &cx.server;
        let commands = commands().all().len();
        let run_id = member.run_id.clone();
        let mut server = ServerState::new(1, commands, 1, member.started_ms, run_id);
        server.about = About {
            is_sentinel: true,
            ..About::default()
        };
        server.tls = member.tls.clone();
        Start {
            server,
            control: cx.waker.clone(),
        }
    }
}

/// The group as each kind of client sees it.
struct Views {
    plain: GroupView,
    tls: GroupView,
}

impl Views {
    fn new(view: &GroupView) -> Self {
        Views {
            plain: view.for_clients(false),
            tls: view.for_clients(true),
        }
    }

    fn of(&self, tls: bool) -> &GroupView {
        if tls { &self.tls } else { &self.plain }
    }
}

/// The port requires TLS if the members use it. Otherwise it offers TLS while the member has a TLS port.
fn transport(config: &Config) -> Transport {
    match (config.tls_replication, config.tls_port) {
        (true, _) => Transport::Tls,
        (false, 0) => Transport::Plaintext,
        (false, _) => Transport::Either,
    }
}

struct Member {
    views: Views,
    requests: Sender<FailoverRequest>,
    control: Waker,
    /// The clients that have asked for a failover, each with the outcome once it is known.
    failovers: HashMap<u64, Option<Result<(), ErrorReply>>>,
}

/// Serves until the control core ends.
pub(super) fn run(
    poll: Poll,
    listeners: Vec<Listener>,
    inbox: &Receiver<Update>,
    requests: Sender<FailoverRequest>,
) {
    let (Ok(Update::Start(start)), Ok(Update::State(view, config, users))) =
        (inbox.recv(), inbox.recv())
    else {
        return;
    };
    let mut member = Member {
        views: Views::new(&view),
        requests,
        control: start.control,
        failovers: HashMap::new(),
    };
    let port = Port::new(poll, listeners, (config, users), start.server.into());
    if let Err(error) = port.and_then(|mut port| member.serve(&mut port, inbox)) {
        log::error!("The Sentinel port has failed: {error}. Restart this member.");
    }
}

impl Member {
    fn serve(&mut self, port: &mut Port, inbox: &Receiver<Update>) -> std::io::Result<()> {
        port.set_transport(transport(&port.config));
        loop {
            port.wait(Duration::from_secs(1))?;
            loop {
                match inbox.try_recv() {
                    Ok(update) => self.apply(port, update),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => return Ok(()),
                }
            }
            port.serve_clients(self);
            port.flush();
        }
    }

    fn apply(&mut self, port: &mut Port, update: Update) {
        match update {
            Update::Start(_) => {}
            Update::State(view, config, users) => {
                port.set_transport(transport(&config));
                let views = Views::new(&view);
                for tls in [false, true] {
                    for (channel, text) in member::events(self.views.of(tls), views.of(tls)) {
                        if channel == "+switch-master" && tls == config.tls_replication {
                            log::info!("{channel} {text}");
                        }
                        (port.clients).publish_to(channel, &text, |client| client.tls == tls);
                    }
                }
                self.views = views;
                port.config = config;
                if !Arc::ptr_eq(&port.users, &users) {
                    port.clients.close_without_user(&users);
                    port.users = users;
                }
                port.close_idle();
            }
            Update::Outcome(client, outcome) => {
                self.failovers.insert(client, Some(outcome));
                self.failovers.retain(|id, _| port.clients.has(*id));
                port.retry_deferred();
            }
        }
    }

    /// Checks a SENTINEL request.
    fn query(&self, port: &Port, client: &Client, args: &Args<'_>) -> Result<Query, ErrorReply> {
        check_client(port, client)?;
        if client.subscribed && !client.resp3 {
            return Err(ErrorReply::subscribed("sentinel"));
        }
        match Query::parse(args, self.views.of(client.tls))? {
            Query::Failover { .. } if !client.authenticated => Err(ErrorReply::NO_AUTH),
            Query::Failover { .. } if !may_fail_over(&client.user) => {
                Err(ErrorReply::GROUP_FAILOVER_DENIED)
            }
            query => Ok(query),
        }
    }
}

fn may_fail_over(user: &User) -> bool {
    permit::may_run(user, &[b"FAILOVER"])
}

fn check_client(port: &Port, client: &Client) -> Result<(), ErrorReply> {
    match client.authenticated || port.config.group_sentinel_public {
        true => Ok(()),
        false => Err(ErrorReply::NO_AUTH),
    }
}

/// The command of a request, if this port serves it.
fn find(args: &Args<'_>) -> Result<&'static Registered, ErrorReply> {
    let command = admit::find(commands(), args)?;
    let name = command.name.as_str();
    let is_served =
        SERVED.contains(&name) || PERMITTED.contains(&name) || name.starts_with("command|");
    match (is_served, command.parent) {
        (true, _) => Ok(command),
        (false, Some(parent)) => Err(ErrorReply::unknown_subcommand(args.get(1), parent)),
        (false, None) => Err(ErrorReply::unknown_command(args.get(0), args.iter_from(1))),
    }
}

impl Service for Member {
    fn must_wait(&mut self, port: &Port, client: &Client, args: &Args<'_>) -> bool {
        let query = args
            .is(0, "SENTINEL")
            .then(|| self.query(port, client, args));
        let Some(Ok(Query::Failover { is_takeover })) = query else {
            return false;
        };
        let outcome = self.failovers.entry(client.id).or_insert_with(|| {
            let client = client.id;
            let _ = self.requests.send(FailoverRequest {
                client,
                is_takeover,
            });
            self.control.wake();
            None
        });
        outcome.is_none()
    }

    fn run(
        &mut self,
        port: &Port,
        client: &mut Client,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<Step, ErrorReply> {
        let view = self.views.of(client.tls);
        if args.is(0, "SENTINEL") {
            let outcome = self.failovers.remove(&client.id).flatten();
            let query = self.query(port, client, args)?;
            outcome.transpose()?;
            return query.answer(args, view, reply).map(|()| Step::Done);
        }
        let command = find(args)?;
        if !SERVED.contains(&command.name.as_str()) {
            port.admit(command, client, args)?;
        } else if !command.spec.flags.has(Flags::NO_AUTH) {
            check_client(port, client)?;
        }
        admit::admit_now(command, client, admit::Restrictions::default())
            .map_err(|refusal| refusal.into_reply(&client.user, command))?;
        port.count(command, client);
        match command.name.as_str() {
            "info" => port.info(args, &member::info(view), reply),
            "role" => {
                reply.array(2);
                reply.bulk(b"sentinel");
                reply.array(1);
                reply.bulk(view.name.as_bytes());
            }
            _ => return port.run_handler(command, client, args, reply),
        }
        Ok(Step::Done)
    }
}
