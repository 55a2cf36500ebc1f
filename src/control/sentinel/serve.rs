//! Commands of a Sentinel's clients.
//!
//! Commands that any server has (AUTH, ACL, CLIENT, SUBSCRIBE and their like) run by the handlers of the command table,
//! with a core that has no shard. SENTINEL, INFO, ROLE and PUBLISH are its own.

use std::sync::Arc;

use crate::acl::Users;
use crate::base::sys;
use crate::command::admit::{self, Gates};
use crate::command::client::{Context, CoreView, ReplyMode, Step};
use crate::command::connection::list_lines;
use crate::command::permit::Refusal;
use crate::command::spec::Run;
use crate::command::table::{Registered, catalog, commands};
use crate::control::{all_channels, load_users};
use crate::mesh::control_message::{AclChange, ControlAsk};
use crate::mesh::message::{Ask, ClientFilter, ClientsAsk, CoreAnswer, CoreAsk};
use crate::observe::info::{Facts, Section, render, sections};
use crate::pubsub::{Topic, confirmation};
use crate::resp::request::{Args, OwnedArgs};
use crate::resp::{ErrorReply, Reply};

use super::process::SentinelProcess;

/// Sections of INFO that apply to a Sentinel.
const SECTIONS: &[Section] = &[
    Section::Server,
    Section::Clients,
    Section::Cpu,
    Section::Stats,
];

impl SentinelProcess {
    /// Runs the requests that a client has sent.
    pub(super) fn serve(&mut self, token: usize) {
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
            let args = request.args(served.client.caller());
            let awaits_lookup = admit::find(commands(), &args).is_ok_and(|command| {
                command.parent == Some("SENTINEL")
                    && admit_one(&self.config, command, &served.client, &args).is_ok()
                    && self.sentinel.awaits_lookup(&args)
            });
            if awaits_lookup {
                served.deferred = Some(request);
                return;
            }
            self.answer_request(token, &request);
        }
    }

    fn answer_request(&mut self, token: usize, request: &OwnedArgs) {
        let now = (self.now, self.steady_ms);
        let Some(mut served) = self.clients.open.remove(&token) else {
            return;
        };
        served.client.active_ms = self.steady_ms;
        let resp3 = served.client.resp3;
        let args = request.args(served.client.caller());
        let mut out = Vec::new();
        // The client is put back before the answer is made: CLIENT LIST and others look at all clients, and it is among them.
        let mut client = std::mem::replace(
            &mut served.client,
            crate::command::client::Client::new(
                0,
                String::new(),
                String::new(),
                false,
                0,
                self.steady_ms,
                &self.users,
            ),
        );
        let outcome = self.run_for(&mut client, &args, &mut out);
        served.client = client;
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
                let core = view(
                    &self.config,
                    &self.users,
                    &self.observatory,
                    &self.scripting,
                    now,
                );
                let mut context = Context {
                    client: &mut served.client,
                    core: &core,
                };
                then(&mut context, vec![answer], &mut Reply::new(&mut out, resp3))
            }
            Ok(Step::Fail(error)) | Err(error) => Err(error),
            Ok(_) => Err(ErrorReply::NOT_FROM_HERE),
        };
        // A vote or an epoch is told only when it has been saved, so that a crash cannot undo it.
        // A repeated request changes nothing, but would reveal the vote whose save has failed.
        let tells_vote = args.len() == 6
            && args.get(5) != b"*"
            && (args.is(1, "is-master-down-by-addr") || args.is(1, "is-primary-down-by-addr"));
        let must_save = self.sentinel.must_save() || self.unsaved && tells_vote;
        let unsaved = must_save && !self.save();
        let outcome = match outcome {
            Ok(()) if unsaved => Err(ErrorReply::SENTINEL_SAVE_FAILED),
            outcome => outcome,
        };
        if let Err(error) = outcome {
            self.observatory.core(0).errors.add(1);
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

    fn run_for(
        &mut self,
        client: &mut crate::command::client::Client,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Step, ErrorReply> {
        let mut reply = Reply::new(out, client.resp3);
        let command = admit::find(commands(), args)?;
        admit_one(&self.config, command, client, args)?;
        client.last_command = Some(command);
        self.observatory.core(0).processed.add(1);
        match command.parent.unwrap_or(command.spec.name) {
            "SENTINEL" => self.sentinel.command(args, &mut reply, self.now)?,
            "INFO" => self.info(args, &mut reply),
            "ROLE" => self.sentinel.role(&mut reply),
            "PUBLISH" => self.sentinel.publish(args, &mut reply, self.now)?,
            _ => {
                let Run::Client(handler) = command.spec.run else {
                    return Err(ErrorReply::NOT_FROM_HERE);
                };
                let core = view(
                    &self.config,
                    &self.users,
                    &self.observatory,
                    &self.scripting,
                    (self.now, self.steady_ms),
                );
                let mut context = Context {
                    client,
                    core: &core,
                };
                return handler(&mut context, args, &mut reply);
            }
        }
        Ok(Step::Done)
    }

    fn info(&self, args: &Args<'_>, reply: &mut Reply<'_>) {
        let words: Vec<Vec<u8>> = args.iter_from(1).map(<[u8]>::to_ascii_lowercase).collect();
        let asked = |word: &[u8]| words.iter().any(|known| known == word);
        let every = asked(b"all") || asked(b"everything") || asked(b"default") || words.is_empty();
        let mut wanted = sections(args.iter_from(1));
        wanted.retain(|section| SECTIONS.contains(section));
        let counters = self.observatory.core(0);
        self.clients.count(counters);
        counters.connected.add(1); // the caller is not in the map while its command runs
        let names: Vec<&str> = Vec::new();
        let facts = Facts::now(
            &self.observatory,
            &self.config,
            &names,
            (self.now * 1000, self.steady_ms),
        );
        let mut text = render(&wanted, &facts);
        if every || asked(b"sentinel") {
            if !text.is_empty() {
                text.push_str("\r\n");
            }
            text.push_str(&self.sentinel.info(self.now));
        }
        reply.verbatim("txt", text.as_bytes());
    }

    fn subscribe(
        &mut self,
        token: usize,
        client: &mut crate::command::client::Client,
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
                if own.add(topic, &name) {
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
                        self.steady_ms,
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
            if !served.closes && served.client.fits(filter) {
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
        let failed = |error: ErrorReply| CoreAnswer::Failed(error.as_bytes().to_vec());
        let (users, answer): (Users, _) = match change {
            AclChange::SetUser { name, rules } => {
                let all = all_channels(&self.config);
                match self.users.with_rules(&name, &rules, all, catalog()) {
                    Ok(users) => (users, CoreAnswer::Done),
                    Err(error) => return failed(error.into()),
                }
            }
            AclChange::DelUser(names) => {
                let (users, removed) = self.users.without(&names);
                (users, CoreAnswer::Count(removed))
            }
            AclChange::Load => match load_users(&self.users, &self.config) {
                Ok(users) => (users, CoreAnswer::Done),
                Err(errors) => return failed(ErrorReply::acl_file(&errors)),
            },
            AclChange::Save => {
                let Some(path) = &self.config.aclfile else {
                    return failed(ErrorReply::NO_ACL_FILE);
                };
                return match sys::replace_file(path, &self.users.text()) {
                    Ok(()) => CoreAnswer::Done,
                    Err(error) => {
                        log::warn!("Writing the ACL file '{}': {error}", path.display());
                        failed(ErrorReply::ACL_SAVE_FAILED)
                    }
                };
            }
        };
        self.users = Arc::new(users);
        self.clients.take_over(&self.users, asker);
        self.update_window();
        answer
    }
}

fn admit_one(
    config: &crate::config::Config,
    command: &'static Registered,
    client: &crate::command::client::Client,
    args: &Args<'_>,
) -> Result<(), ErrorReply> {
    let refused = |refusal: Refusal| refusal.into_reply(&client.user, command);
    admit::admit(config, command, client, args, Gates::default()).map_err(refused)
}

fn view<'a>(
    config: &'a Arc<crate::config::Config>,
    users: &'a Arc<Users>,
    observatory: &'a crate::observe::Observatory,
    scripting: &'a crate::script::CoreScripts,
    (now, steady_ms): (i64, i64),
) -> CoreView<'a> {
    CoreView {
        index: 0,
        shards: 1,
        now,
        steady_ms,
        config,
        users,
        observatory,
        scripting,
    }
}
