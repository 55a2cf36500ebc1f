//! SENTINEL, and what else a Sentinel answers in its own way: its section of INFO, ROLE, PUBLISH of hellos.

use std::fmt::Write;

use slotwise_foundation::base::glob;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

use super::hello::Route;
use super::own::Level;
use super::show;
use super::state::Sentinel;
use super::text::text;
use super::watch::HELLO_CHANNEL;

pub(super) type Outcome = Result<(), ErrorReply>;

const HELP: &[(&str, &[&str])] = &[
    (
        "CKQUORUM <master-name>",
        &["Checks whether enough Sentinels are reachable for a failover."],
    ),
    (
        "CONFIG GET <param> [<param> ...]",
        &["Shows settings of this Sentinel."],
    ),
    (
        "CONFIG SET <param> <value> [<param> <value> ...]",
        &["Changes settings of this Sentinel."],
    ),
    (
        "DEBUG [<param> <value> ...]",
        &["Shows or changes timing parameters, in milliseconds."],
    ),
    (
        "FAILOVER <master-name> [COORDINATED]",
        &["Fails over now, without asking other Sentinels."],
    ),
    (
        "FLUSHCONFIG",
        &["Saves the Sentinel state to its configuration file."],
    ),
    (
        "GET-MASTER-ADDR-BY-NAME <master-name>",
        &["Reports the current address of a named primary."],
    ),
    (
        "INFO-CACHE <master-name> [<master-name> ...]",
        &["Shows the last INFO of a primary and its replicas."],
    ),
    (
        "IS-MASTER-DOWN-BY-ADDR <ip> <port> <current-epoch> <runid>",
        &["Asks whether a primary is down, and optionally requests a vote."],
    ),
    (
        "MASTER <master-name>",
        &["Shows the state of a monitored primary."],
    ),
    ("MASTERS", &["Shows all primaries."]),
    (
        "MONITOR <name> <ip> <port> <quorum>",
        &["Starts monitoring a primary."],
    ),
    ("MYID", &["Reports this Sentinel's ID."]),
    (
        "PENDING-SCRIPTS",
        &["Lists the running and queued scripts."],
    ),
    (
        "PRIMARY, PRIMARIES, GET-PRIMARY-ADDR-BY-NAME, IS-PRIMARY-DOWN-BY-ADDR",
        &["Aliases of the MASTER subcommands."],
    ),
    ("REMOVE <master-name>", &["Stops monitoring a primary."]),
    (
        "REPLICAS <master-name>",
        &["Shows the replicas of a primary."],
    ),
    (
        "RESET <pattern>",
        &["Resets the state of the primaries whose names match a pattern."],
    ),
    (
        "SENTINELS <master-name>",
        &["Lists the other Sentinels that monitor a primary."],
    ),
    (
        "SET <master-name> <option> <value> [<option> <value> ...]",
        &["Changes the monitoring settings of a primary."],
    ),
    (
        "SIMULATE-FAILURE [CRASH-AFTER-ELECTION] [CRASH-AFTER-PROMOTION] [HELP]",
        &["Makes this Sentinel crash during a failover. For testing."],
    ),
];

impl Sentinel {
    /// Whether a SENTINEL request has to wait for the lookup of a host name, which this starts.
    pub fn awaits_lookup(&mut self, args: &Args<'_>) -> bool {
        args.is(1, "monitor") && self.is_resolving(&text(args.get(3)))
    }

    /// Answers SENTINEL. If `must_save` holds afterwards, the reply may be sent only when the file has been saved.
    ///
    /// # Errors
    /// The error for the client.
    pub fn command(&mut self, args: &Args<'_>, reply: &mut Reply<'_>, now: i64) -> Outcome {
        // The numbers of arguments have been checked as `commands/server/sentinel.rs` declares them.
        match text(args.get(1)).to_ascii_lowercase().as_str() {
            "help" => reply.help("SENTINEL", HELP),
            "myid" => reply.bulk(self.own.id.as_bytes()),
            "masters" | "primaries" => {
                reply.array(self.primaries.len());
                for primary in self.primaries.values() {
                    show::primary(&self.own, primary, now, reply);
                }
            }
            "master" | "primary" => {
                let name = self.named(args.get(2))?;
                show::primary(&self.own, &self.primaries[&name], now, reply);
            }
            "slaves" | "replicas" => {
                let name = self.named(args.get(2))?;
                let primary = &self.primaries[&name];
                let replicas = primary.replicas.iter();
                let shown: Vec<_> = replicas.filter(|(_, one)| one.is_announced).collect();
                reply.array(shown.len());
                for (key, one) in shown {
                    show::replica(&self.own, primary, (key, one), now, reply);
                }
            }
            "sentinels" => {
                let name = self.named(args.get(2))?;
                let primary = &self.primaries[&name];
                reply.array(primary.peers.len());
                for peer in primary.peers.values() {
                    show::peer(&self.own, primary, peer, now, reply);
                }
            }
            "get-master-addr-by-name" | "get-primary-addr-by-name" => {
                match self.primaries.get(&text(args.get(2))) {
                    None => reply.null_array(),
                    Some(primary) => {
                        let address = primary.current_address();
                        let host = address.shown(self.own.announce_hostnames);
                        reply.array(2);
                        reply.bulk(host.as_bytes());
                        reply.bulk_integer(address.port.into());
                    }
                }
            }
            "is-master-down-by-addr" | "is-primary-down-by-addr" => {
                self.is_down(args, reply, now)?
            }
            "ckquorum" => self.check_quorum(args, reply)?,
            "failover" => self.failover_by_hand(args, reply, now)?,
            "monitor" => self.monitor_by_hand(args, reply, now)?,
            "remove" => {
                let name = self.named(args.get(2))?;
                let primary = &self.primaries[&name];
                self.own.event_of(Level::Warning, "-monitor", primary, "");
                self.remove_primary(&name);
                self.own.save();
                reply.ok();
            }
            "reset" => {
                let matches = |name: &&String| glob::matches(args.get(2), name.as_bytes(), false);
                let names: Vec<String> = self.primaries.keys().filter(matches).cloned().collect();
                for name in &names {
                    self.reset(name, true, now);
                    let primary = &self.primaries[name];
                    self.own
                        .event_of(Level::Warning, "+reset-master", primary, "");
                }
                reply.count(names.len());
            }
            "flushconfig" => {
                self.own.save();
                reply.ok();
            }
            "pending-scripts" => self.show_scripts(reply, now),
            "info-cache" => self.show_info(args, reply, now),
            "simulate-failure" => self.simulate_failure(args, reply)?,
            "set" => self.set(args, reply)?,
            "config" => self.config(args, reply)?,
            "debug" => self.debug(args, reply)?,
            _ => return Err(ErrorReply::unknown_subcommand(args.get(1), "SENTINEL")),
        }
        Ok(())
    }

    /// The primary that a command names.
    pub(super) fn named(&self, name: &[u8]) -> Result<String, ErrorReply> {
        let name = text(name);
        match self.primaries.contains_key(&name) {
            true => Ok(name),
            false => Err(ErrorReply::NO_SUCH_PRIMARY),
        }
    }

    fn is_down(&mut self, args: &Args<'_>, reply: &mut Reply<'_>, now: i64) -> Outcome {
        let port = parse_i64(args.get(3)).ok_or(ErrorReply::NOT_INTEGER)?;
        let epoch = parse_i64(args.get(4)).ok_or(ErrorReply::NOT_INTEGER)?;
        let port = u16::try_from(port).unwrap_or(0);
        let (host, candidate) = (text(args.get(2)), text(args.get(5)));
        let (is_down, vote, voted) =
            self.is_down_by_address(&host, port, epoch as u64, &candidate, now);
        reply.array(3);
        reply.integer(is_down.into());
        reply.bulk(vote.as_deref().unwrap_or("*").as_bytes());
        reply.integer(voted as i64);
        Ok(())
    }

    fn check_quorum(&mut self, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let name = self.named(args.get(2))?;
        reply.simple(&self.primaries[&name].check_quorum()?);
        Ok(())
    }

    fn failover_by_hand(&mut self, args: &Args<'_>, reply: &mut Reply<'_>, now: i64) -> Outcome {
        // Valkey's option asks for the handover that is always attempted here.
        if args.len() > 4 || args.len() == 4 && !args.is(3, "coordinated") {
            return Err(ErrorReply::wrong_arity("sentinel|failover"));
        }
        let name = self.named(args.get(2))?;
        if self.primaries[&name].fails_over() {
            return Err(ErrorReply::FAILOVER_IN_PROGRESS);
        }
        if self.best_replica(&name, now).is_none() {
            return Err(ErrorReply::NO_GOOD_REPLICA);
        }
        let text = format!("Executing user requested FAILOVER of '{name}'");
        self.own.log(Level::Notice, text);
        self.begin_failover(&name, now);
        if let Some(primary) = self.primaries.get_mut(&name) {
            primary.failover.is_forced = true;
        }
        reply.ok();
        Ok(())
    }

    fn monitor_by_hand(&mut self, args: &Args<'_>, reply: &mut Reply<'_>, now: i64) -> Outcome {
        let quorum = parse_i64(args.get(5)).ok_or(ErrorReply::INVALID_QUORUM)?;
        let port = parse_i64(args.get(4)).ok_or(ErrorReply::INVALID_PORT)?;
        if quorum <= 0 {
            return Err(ErrorReply::QUORUM_TOO_SMALL);
        }
        reject_control_characters("Master name", args.get(2))?;
        let (name, host) = (text(args.get(2)), text(args.get(3)));
        let names = self.own.resolve_hostnames;
        let outside = self.outside.as_mut();
        if super::Address::resolve(&host, 0, names, outside).is_none() {
            return Err(ErrorReply::INVALID_HOST);
        }
        let quorum = quorum.min(u32::MAX.into()) as u32;
        self.monitor(&name, &host, port, quorum, now)
            .map_err(|error| ErrorReply::text(format!("ERR {error}")))?;
        let primary = &self.primaries[&name];
        let text = format!("quorum {quorum}");
        self.own
            .event_of(Level::Warning, "+monitor", primary, &text);
        self.own.save();
        reply.ok();
        Ok(())
    }

    fn show_scripts(&self, reply: &mut Reply<'_>, now: i64) {
        reply.array(self.own.scripts.all().len());
        for job in self.own.scripts.all() {
            reply.map(5);
            reply.bulk(b"argv");
            reply.array(job.words.len());
            for word in &job.words {
                reply.bulk(word.as_bytes());
            }
            let (flags, time, ms) = match job.runs {
                true => ("running", "run-time", now - job.at),
                false => ("scheduled", "run-delay", (job.at - now).max(0)),
            };
            reply.bulk(b"flags");
            reply.bulk(flags.as_bytes());
            reply.bulk(b"pid");
            reply.bulk_integer(job.pid.into());
            reply.bulk(time.as_bytes());
            reply.bulk_integer(ms);
            reply.bulk(b"retry-num");
            reply.bulk_integer(job.tries.into());
        }
    }

    fn show_info(&self, args: &Args<'_>, reply: &mut Reply<'_>, now: i64) {
        let asked = args.iter_from(2).map(text);
        let mut known: Vec<_> = asked.filter_map(|name| self.primaries.get(&name)).collect();
        known.dedup_by(|one, before| one.name == before.name);
        reply.array(known.len() * 2);
        for primary in known {
            reply.bulk(primary.name.as_bytes());
            let replicas = primary.replicas.values().map(|replica| &replica.it);
            reply.array(primary.replicas.len() + 1);
            for it in [&primary.it].into_iter().chain(replicas) {
                reply.array(2);
                reply.integer(if it.info_at == 0 { 0 } else { now - it.info_at });
                match &it.info {
                    Some(info) => reply.bulk(info),
                    None => reply.null(),
                }
            }
        }
    }

    fn simulate_failure(&mut self, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        self.own.crash_after_election = false;
        self.own.crash_after_promotion = false;
        for word in args.iter_from(2) {
            let moment = match &word.to_ascii_lowercase()[..] {
                b"crash-after-election" => {
                    self.own.crash_after_election = true;
                    "being successfully elected as failover leader"
                }
                b"crash-after-promotion" => {
                    self.own.crash_after_promotion = true;
                    "promoting the selected replica to master"
                }
                b"help" => {
                    reply.array(2);
                    reply.bulk(b"crash-after-election");
                    reply.bulk(b"crash-after-promotion");
                    return Ok(());
                }
                _ => return Err(ErrorReply::UNKNOWN_FAILURE),
            };
            let text = format!("Failure simulation: this Sentinel will crash after {moment}");
            self.own.log(Level::Warning, text);
        }
        reply.ok();
        Ok(())
    }

    /// PUBLISH, by which other Sentinels say hello.
    ///
    /// # Errors
    /// For any other channel.
    pub fn publish(&mut self, args: &Args<'_>, reply: &mut Reply<'_>, now: i64) -> Outcome {
        if args.get(1) != HELLO_CHANNEL.as_bytes() {
            return Err(ErrorReply::ONLY_HELLOS);
        }
        self.hello(&text(args.get(2)), Route::Direct, now);
        reply.integer(1);
        Ok(())
    }

    /// ROLE.
    pub fn role(&self, reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk(b"sentinel");
        reply.array(self.primaries.len());
        for name in self.primaries.keys() {
            reply.bulk(name.as_bytes());
        }
    }

    /// INFO's section on the Sentinel.
    pub fn info(&self, now: i64) -> String {
        let own = &self.own;
        let tilt_s = own.tilt_since.map_or(-1, |since| (now - since) / 1000);
        let simulated =
            u8::from(own.crash_after_election) + 2 * u8::from(own.crash_after_promotion);
        let mut info = format!(
            "# Sentinel\r\nsentinel_masters:{}\r\nsentinel_tilt:{}\r\nsentinel_tilt_since_seconds:{tilt_s}\r\n\
             sentinel_total_tilt:{}\r\n\
             sentinel_running_scripts:{}\r\nsentinel_scripts_queue_length:{}\r\nsentinel_simulate_failure_flags:{simulated}\r\n",
            self.primaries.len(),
            u8::from(own.tilt_since.is_some()),
            own.tilt_count,
            own.scripts.running(),
            own.scripts.all().len(),
        );
        for (place, primary) in self.primaries.values().enumerate() {
            let status = primary.state();
            let address = &primary.it.address;
            // Writing to a String cannot fail.
            let _ = write!(
                info,
                "master{place}:name={},status={status},address={}:{},slaves={},sentinels={}\r\n",
                primary.name,
                address.shown(own.announce_hostnames),
                address.port,
                primary.replicas.len(),
                primary.peers.len() + 1
            );
        }
        info
    }
}

/// Such values would break the lines of INFO, the log and hello messages.
pub(super) fn reject_control_characters(what: &str, value: &[u8]) -> Outcome {
    match value.iter().any(u8::is_ascii_control) {
        true => Err(ErrorReply::sentinel_control_characters(what)),
        false => Ok(()),
    }
}
