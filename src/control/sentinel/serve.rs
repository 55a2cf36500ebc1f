//! Commands of a Sentinel's clients.
//!
//! Commands that any server has (AUTH, ACL, CLIENT, SUBSCRIBE and their like) run by the handlers of the command table,
//! with a core that has no shard. The service of the port answers the others.

use std::sync::Arc;

use crate::users::changed_users;
use slotwise_commands::server::connection::{is_selected, list_lines};
use slotwise_dispatch::admit::{self, Restrictions};
use slotwise_dispatch::client::{Client, Context, CoreView, ReplyMode, Step};
use slotwise_dispatch::permit::Refusal;
use slotwise_dispatch::spec::Run;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::{AclChange, ControlAsk};
use slotwise_shard::mesh::message::{Ask, ClientFilter, ClientsAsk, CoreAnswer, CoreAsk};
use slotwise_shard::observe::info::{Facts, Section, render, sections};
use slotwise_shard::pubsub::{Topic, confirmation};

use super::port::{Port, Service};

/// Sections of INFO that apply to a Sentinel.
const SECTIONS: &[Section] = &[
    Section::Server,
    Section::Clients,
    Section::Cpu,
    Section::Stats,
];

impl Port {
    /// Runs the requests that a client has sent.
    pub(super) fn serve(&mut self, token: usize, service: &mut dyn Service) {
        loop {
            let bulk_max = self.config.proto_max_bulk_len;
            let Some(served) = self.clients.open.get_mut(&token) else {
                return;
            };
            if served.closes || self.stops {
                return;
            }
            let request = match served.next(bulk_max) {
                Ok(Some(request)) => request,
                Ok(None) => return,
                Err(why) => {
                    served.link.output.extend(b"-ERR Protocol error: ");
                    served.link.output.extend(why);
                    served.link.output.extend(b"\r\n");
                    served.closes = true;
                    return;
                }
            };
            if request.count() == 0 {
                continue;
            }
            let client = &self.clients.open[&token].client;
            if service.must_wait(self, client, &request.args(client.caller())) {
                let served = self.clients.open.get_mut(&token).expect("it is open");
                served.deferred = Some(request);
                return;
            }
            self.answer_request(token, &request, service);
        }
    }

    fn answer_request(&mut self, token: usize, request: &OwnedArgs, service: &mut dyn Service) {
        let Some(mut served) = self.clients.open.remove(&token) else {
            return;
        };
        served.client.active_ms = self.now.steady_ms;
        let resp3 = served.client.resp3;
        let args = request.args(served.client.caller());
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, resp3);
        let outcome = service.run(self, &mut served.client, &args, &mut reply);
        let outcome = match outcome {
            Ok(Step::Done | Step::Unwatch) => Ok(()),
            Ok(Step::Close) => {
                served.closes = true;
                Ok(())
            }
            Ok(Step::Subscription { topic, begins }) => {
                self.subscribe(token, &mut served.client, (topic, begins), &args, &mut out);
                Ok(())
            }
            Ok(Step::Ask { ask, then }) => {
                let asker = served.client.id;
                self.clients.open.insert(token, served);
                let answer = self.answer(ask, asker);
                let Some(back) = self.clients.open.remove(&token) else {
                    return;
                };
                served = back;
                let core = self.view();
                let mut context = Context {
                    client: &mut served.client,
                    core: &core,
                };
                then(&mut context, vec![answer], &mut Reply::new(&mut out, resp3))
            }
            Ok(Step::Fail(error)) | Err(error) => Err(error),
            Ok(_) => Err(ErrorReply::NOT_FROM_HERE),
        };
        let outcome = outcome.and(service.confirm(self, &args));
        if let Err(error) = outcome {
            self.server.observatory.core(0).errors.add(1);
            out.clear();
            Reply::new(&mut out, resp3).error(&error);
        }
        let mode = served.client.reply_mode;
        // A successful SHUTDOWN has no reply.
        if mode == ReplyMode::On && !self.stops {
            served.link.output.extend(out);
        }
        served.client.reply_mode = match mode {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::On,
            other => other,
        };
        served.closes |= served.client.closing;
        self.clients.open.insert(token, served);
    }

    /// Checks the client's permissions and state.
    pub fn admit(
        &self,
        command: &'static Registered,
        client: &Client,
        args: &Args<'_>,
    ) -> Result<(), ErrorReply> {
        let refused = |refusal: Refusal| refusal.into_reply(&client.user, command);
        admit::admit(&self.config, command, client, args, Restrictions::default()).map_err(refused)
    }

    /// Takes note of an admitted command.
    pub fn count(&self, command: &'static Registered, client: &mut Client) {
        client.last_command = Some(command);
        self.server.observatory.core(0).processed.add(1);
    }

    /// Runs a command by its handler in the command table.
    pub fn run_handler(
        &self,
        command: &Registered,
        client: &mut Client,
        args: &Args<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<Step, ErrorReply> {
        let Run::Client(handler) = command.spec.run else {
            return Err(ErrorReply::NOT_FROM_HERE);
        };
        let core = &self.view();
        handler(&mut Context { client, core }, args, reply)
    }

    fn view(&self) -> CoreView<'_> {
        CoreView {
            index: 0,
            shards: 1,
            now: self.now.unix_ms,
            steady_ms: self.now.steady_ms,
            config: &self.config,
            users: &self.users,
            server: &self.server,
            scripting: &self.scripting,
        }
    }

    /// Answers INFO. `own` is the section `sentinel`.
    pub fn info(&self, args: &Args<'_>, own: &str, reply: &mut Reply<'_>) {
        let words: Vec<Vec<u8>> = args.iter_from(1).map(<[u8]>::to_ascii_lowercase).collect();
        let asked = |word: &[u8]| words.iter().any(|known| known == word);
        let every = asked(b"all") || asked(b"everything") || asked(b"default") || words.is_empty();
        let mut wanted = sections(args.iter_from(1));
        wanted.retain(|section| SECTIONS.contains(section));
        let counters = self.server.observatory.core(0);
        self.clients.count(counters);
        counters.connected.add(1); // the caller is not in the map while its command runs
        let names: Vec<&str> = Vec::new();
        let facts = Facts::now(
            &self.server,
            &self.config,
            &names,
            (self.now.unix_ms * 1000, self.now.steady_ms),
        );
        let mut text = render(&wanted, &facts);
        if every || asked(b"sentinel") {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            text.push_str(own);
        }
        reply.verbatim("txt", text.as_bytes());
    }

    fn subscribe(
        &mut self,
        token: usize,
        client: &mut Client,
        (topic, begins): (Topic, bool),
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let mut reply = Reply::new(out, client.resp3);
        let mut own = client.subscriptions.take().unwrap_or_default();
        let mut names: Vec<Vec<u8>> = args.iter_from(1).map(<[u8]>::to_vec).collect();
        if !begins && names.is_empty() {
            names = own.of(topic).map(<[u8]>::to_vec).collect();
            if names.is_empty() {
                confirmation(topic, false, None, own.count_beside(topic), &mut reply);
            }
        }
        for name in names {
            if begins {
                if own.add(topic, &name, &client.user) {
                    self.clients.subscribers.add(topic, &name, token);
                }
            } else if own.remove(topic, &name) {
                self.clients.subscribers.remove(topic, &name, token);
            }
            confirmation(
                topic,
                begins,
                Some(&name),
                own.count_beside(topic),
                &mut reply,
            );
        }
        client.subscribed = !own.is_empty();
        client.subscriptions = client.subscribed.then_some(own);
        client.refresh();
    }

    /// Answers what a server would ask its cores.
    fn answer(&mut self, ask: Ask, asker: u64) -> CoreAnswer {
        match ask {
            Ask::Cores(CoreAsk::Clients(ClientsAsk::List(filter))) => {
                let mut lines = Vec::new();
                for served in self.clients.open.values() {
                    list_lines(
                        &served.client,
                        &served.facts(),
                        &filter,
                        self.now.steady_ms,
                        &mut lines,
                    );
                }
                CoreAnswer::Lines(lines)
            }
            Ask::Clients(ClientsAsk::Kill(filter)) => CoreAnswer::Count(self.kill(&filter, asker)),
            Ask::Control(ControlAsk::ChangeUsers { change, .. }) => {
                self.change_users(change, asker)
            }
            Ask::Cores(CoreAsk::Unblock { .. }) => CoreAnswer::Count(0), // no command blocks here
            Ask::Cores(CoreAsk::FindClient(id)) => {
                let known = self.clients.open.iter();
                let mut known = known.filter(|(_, served)| served.client.id == id);
                known.next().map_or(CoreAnswer::Done, |(token, _)| {
                    CoreAnswer::Found((0, *token as u64))
                })
            }
            Ask::Control(ControlAsk::Shutdown(_)) => {
                self.stops = true;
                CoreAnswer::Done
            }
            Ask::Control(ControlAsk::AbortShutdown) => CoreAnswer::Failed(Vec::new()),
            _ => CoreAnswer::Done, // pauses hold back commands on keys, and there are none
        }
    }

    fn kill(&mut self, filter: &ClientFilter, asker: u64) -> usize {
        let mut killed = 0;
        for served in self.clients.open.values_mut() {
            if !served.closes && is_selected(&served.client, &served.facts(), filter) {
                killed += 1;
                served.closes = true;
                if served.client.id != asker {
                    served.link.output.clear();
                }
            }
        }
        killed
    }

    fn change_users(&mut self, change: AclChange, asker: u64) -> CoreAnswer {
        let sources = self
            .sources
            .as_ref()
            .expect("only the port of a Sentinel process offers these commands");
        let (users, answer) = match changed_users(&self.users, &self.config, sources, change) {
            Ok(outcome) => outcome,
            Err(error) => return CoreAnswer::Failed(error.as_bytes().to_vec()),
        };
        self.users = Arc::new(users);
        self.clients.take_over(&self.users, asker);
        answer
    }
}
