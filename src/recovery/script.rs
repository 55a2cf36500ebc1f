//! Runs scripts in a log. Redis before 5.0, or if configured so, logged scripts instead of their effects; they are run again on
//! the one shard that receives such a log.
//!
//! All commands that a script calls go through the [`Executor`]. Commands that concern a client rather than keys get a client
//! without a connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use slotwise_commands::server::scripting;
use slotwise_dispatch::client::{Client, Context, CoreView, Step};
use slotwise_dispatch::spec::{Flags, Run, Source};
use slotwise_dispatch::table::{Registered, catalog, commands};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::{Args, Caller, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_script::{Call, CoreScripts, Host, Kind, Pulse, Sha};
use slotwise_shard::ServerState;
use slotwise_shard::acl::Users;

use super::executor::{Executor, Fault};

/// The environment for scripts beside the shard: an interpreter, and a client to run as.
pub(super) struct Stage {
    scripting: CoreScripts,
    server: ServerState,
    users: Arc<Users>,
    client: Client,
}

impl Stage {
    pub fn new(config: &Config, now: i64) -> Self {
        let databases = config.databases as usize;
        let server = ServerState::new(1, commands().all().len(), databases, now, String::new());
        let users = Arc::new(Users::new(b"", catalog()));
        Stage {
            scripting: CoreScripts::new(server.scripts.clone()),
            client: Client::new(0, String::new(), String::new(), false, -1, now, &users),
            server,
            users,
        }
    }

    /// Compiles a script from EVAL or SCRIPT LOAD; returns its name. None is evicted: a later EVALSHA may need it.
    pub fn add(&self, text: &[u8]) -> Result<Sha, ErrorReply> {
        self.scripting.load(text)
    }

    /// Runs a command that concerns the client; returns the database selected afterwards.
    fn run(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        config: &Arc<Config>,
        now: i64,
        out: &mut Vec<u8>,
    ) -> Result<u32, ErrorReply> {
        let Run::Client(handler) = command.spec.run else {
            unreachable!("{} is no client's", command.name)
        };
        (self.client.db, self.client.resp3) = (args.caller.db, args.caller.resp3);
        let core = CoreView {
            index: 0,
            shards: 1,
            now,
            steady_ms: now,
            config,
            users: &self.users,
            server: &self.server,
            scripting: &self.scripting,
        };
        let mut context = Context {
            client: &mut self.client,
            core: &core,
        };
        match handler(&mut context, args, &mut Reply::new(out, args.caller.resp3))? {
            Step::Done => Ok(self.client.db),
            Step::Fail(error) => Err(error),
            _ => Err(ErrorReply::text(
                "ERR This Redis command is not allowed from script",
            )),
        }
    }
}

impl Executor {
    /// Runs EVAL and EVALSHA. There are no functions in such a log: Redis has had them only since it logs effects.
    pub(super) fn run_script(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        source: Source,
    ) -> Result<Result<(), ErrorReply>, Fault> {
        if !self.holds_all() || source == Source::Function {
            return Err(Fault::Script(command.spec.name.to_owned()));
        }
        let mut out = Vec::new();
        let mut fault = None;
        let outcome = self.run_script_into(args, source, &mut out, &mut fault);
        match fault {
            Some(fault) => Err(fault),
            None => Ok(outcome.and_then(|()| match out.strip_prefix(b"-") {
                Some(text) => Err(ErrorReply::text(text.trim_ascii_end())),
                None => Ok(()),
            })),
        }
    }

    fn run_script_into(
        &mut self,
        args: &Args<'_>,
        source: Source,
        out: &mut Vec<u8>,
        fault: &mut Option<Fault>,
    ) -> Result<(), ErrorReply> {
        let request = scripting::read(args)?;
        let text = args.get(1);
        let stage = self.stage();
        let sha = match source {
            Source::Sha => Sha::parse(text).ok_or(ErrorReply::NO_SCRIPT)?,
            _ => stage.add(text)?,
        };
        if stage.scripting.find(&sha)?.is_none() {
            return Err(ErrorReply::NO_SCRIPT);
        }
        let mut interpreter = stage.scripting.take(Kind::Eval)?;
        let call = Call {
            name: sha.as_str(),
            keys: &request.keys,
            args: &request.args,
        };
        let slow_ms = self.config().busy_reply_threshold_ms;
        let mut host = Replay {
            db: args.caller.db,
            executor: self,
            fault,
            slow_at: (slow_ms > 0).then(|| Instant::now() + Duration::from_millis(slow_ms)),
        };
        interpreter.run(&mut host, &call, &mut Reply::new(out, false));
        self.stage().scripting.put_back(Kind::Eval, interpreter);
        Ok(())
    }
}

/// The server as seen by a script of a log.
struct Replay<'a> {
    executor: &'a mut Executor,
    db: u32,
    /// The reason if something cannot be replayed at all.
    fault: &'a mut Option<Fault>,
    /// When the script counts as slow.
    slow_at: Option<Instant>,
}

impl Host for Replay<'_> {
    fn call(&mut self, args: &OwnedArgs, resp3: bool, out: &mut Vec<u8>) -> Result<(), Vec<u8>> {
        let args = args.args(Caller {
            db: self.db,
            deny_blocking: true,
            from_script: true,
            resp3,
            ..Caller::default()
        });
        let command = match self.executor.find(&args) {
            Ok(command) => command,
            Err(Fault::Unknown(_) | Fault::ForeignKey(_)) => {
                return Err(b"Unknown Redis command called from script".to_vec());
            }
            Err(_) => {
                return Err(b"Wrong number of args calling Redis command from script".to_vec());
            }
        };
        if command.spec.flags.has(Flags::NOSCRIPT) {
            return Err(b"This Redis command is not allowed from script".to_vec());
        }
        let start = out.len();
        let outcome = match command.spec.run {
            Run::Client(_) => {
                let (config, now) = (self.executor.config(), self.executor.now());
                let stage = self.executor.stage();
                let outcome = stage.run(command, &args, &config, now, out);
                outcome.map(|db| self.db = db)
            }
            _ => match self.executor.execute(command, &args, out) {
                Ok(outcome) => outcome,
                Err(fault) => {
                    *self.fault = Some(fault);
                    return Err(b"This command cannot be replayed".to_vec());
                }
            },
        };
        if let Err(error) = outcome {
            out.truncate(start);
            Reply::new(out, resp3).error(&error);
        }
        Ok(())
    }

    fn pulse(&mut self) -> Pulse {
        if self.slow_at.is_some_and(|at| Instant::now() >= at) {
            self.slow_at = None;
            log::warn!(
                "Slow script detected: a script replayed from the AOF is still in execution"
            );
        }
        if self.fault.is_some() {
            Pulse::Kill
        } else {
            Pulse::Continue
        }
    }

    fn set_repl(&mut self, _: u8) {}

    fn may_run(&mut self, args: &OwnedArgs) -> Option<bool> {
        let args = args.args(Caller::default());
        self.executor.find(&args).is_ok().then_some(true)
    }

    fn log(&mut self, level: u8, line: &[u8]) {
        let line = String::from_utf8_lossy(line);
        match level {
            0 => log::debug!("{line}"),
            1 | 2 => log::info!("{line}"),
            _ => log::warn!("{line}"),
        }
    }
}
