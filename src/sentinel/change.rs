//! SENTINEL SET, CONFIG and DEBUG: settings that change while the Sentinel runs.

use slotwise_foundation::base::glob;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};

use super::commands::{Outcome, reject_control_characters};
use super::own::{Level, Own, Periods};
use super::settings::canonical_name;
use super::state::Sentinel;
use super::text::text;

/// The options of SENTINEL CONFIG. The process applies the level of the log.
const OPTIONS: &[&str] = &[
    "resolve-hostnames",
    "announce-hostnames",
    "announce-ip",
    "announce-port",
    "sentinel-user",
    "sentinel-pass",
    "loglevel",
];

const LEVELS: &[&str] = &["debug", "verbose", "notice", "warning", "nothing"];

type Period = (&'static str, fn(&mut Periods) -> &mut i64);

/// The times of SENTINEL DEBUG.
const PERIODS: &[Period] = &[
    ("info-period", |it| &mut it.info),
    ("ping-period", |it| &mut it.ping),
    ("ask-period", |it| &mut it.ask),
    ("publish-period", |it| &mut it.publish),
    ("default-down-after", |it| &mut it.down_after),
    ("default-failover-timeout", |it| &mut it.failover_timeout),
    ("tilt-trigger", |it| &mut it.tilt_trigger),
    ("tilt-period", |it| &mut it.tilt),
    ("slave-reconf-timeout", |it| &mut it.reconfigure),
    ("min-link-reconnect-period", |it| &mut it.reconnect),
    ("election-timeout", |it| &mut it.election),
    ("script-max-runtime", |it| &mut it.script_runtime),
    ("script-retry-delay", |it| &mut it.script_retry),
];

fn optional(value: &[u8]) -> Option<String> {
    (!value.is_empty()).then(|| text(value))
}

impl Sentinel {
    pub(super) fn set(&mut self, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let name = self.named(args.get(2))?;
        let mut at = 3;
        while let Some(option) = args.opt(at) {
            let lower = canonical_name(&text(option));
            let count = if lower == "rename-command" { 2 } else { 1 };
            let values: Vec<&[u8]> = args.iter_from(at + 1).take(count).collect();
            if values.len() < count {
                return Err(ErrorReply::sentinel_option("SET", option));
            }
            // Options before a mistake take effect, as in Redis.
            self.set_one(&name, &lower, option, &values)?;
            self.own.save();
            let shown: Vec<String> = match lower.as_str() {
                "auth-pass" => vec!["******".to_owned()],
                _ => values.iter().map(|value| text(value)).collect(),
            };
            let said = format!("{} {}", text(option), shown.join(" "));
            let primary = &self.primaries[&name];
            self.own.event_of(Level::Warning, "+set", primary, &said);
            at += 1 + count;
        }
        reply.ok();
        Ok(())
    }

    fn set_one(&mut self, name: &str, lower: &str, option: &[u8], values: &[&[u8]]) -> Outcome {
        let value = values[0];
        let refused = |value: &[u8]| ErrorReply::sentinel_value(value, "SET", option);
        let at_least = |least: i64| {
            let number = parse_i64(value).filter(|number| *number >= least);
            number.ok_or_else(|| refused(value))
        };
        if let "notification-script" | "client-reconfig-script" = lower {
            if self.own.deny_scripts_reconfig {
                return Err(ErrorReply::SCRIPTS_DENIED);
            }
            reject_control_characters(lower, value)?;
            if !value.is_empty() && !self.outside.is_executable(&text(value)) {
                return Err(match lower {
                    "notification-script" => ErrorReply::NOTIFICATION_SCRIPT,
                    _ => ErrorReply::RECONFIG_SCRIPT,
                });
            }
        }
        let primary = self.primaries.get_mut(name);
        let primary = primary.ok_or(ErrorReply::NO_SUCH_PRIMARY)?;
        match lower {
            "down-after-milliseconds" => primary.down_after_ms = at_least(1)?,
            "failover-timeout" => primary.failover_timeout_ms = at_least(1)?,
            "parallel-syncs" => primary.parallel_syncs = at_least(1)?,
            "quorum" => primary.quorum = at_least(1)?.min(u32::MAX.into()) as u32,
            "master-reboot-down-after-period" => primary.reboot_down_after_ms = at_least(0)?,
            "notification-script" => primary.notification_script = optional(value),
            "client-reconfig-script" => primary.client_reconfig_script = optional(value),
            "auth-pass" | "auth-user" => {
                match lower {
                    "auth-pass" => primary.auth_pass = optional(value),
                    _ => primary.auth_user = optional(value),
                }
                let replicas = primary.replicas.values().map(|replica| replica.it.link);
                for link in replicas.chain([primary.it.link]) {
                    self.own.drop_connections(link);
                }
            }
            "rename-command" => {
                if let Some(empty) = values.iter().find(|value| value.is_empty()) {
                    return Err(refused(empty));
                }
                reject_control_characters("rename-command arguments", &values.concat())?;
                let (from, to) = (text(value).to_ascii_lowercase(), text(values[1]));
                if from == to.to_ascii_lowercase() {
                    primary.renamed.remove(&from);
                } else {
                    primary.renamed.insert(from, to);
                }
            }
            _ => return Err(ErrorReply::sentinel_option("SET", option)),
        }
        Ok(())
    }

    pub(super) fn config(&mut self, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        if args.is(2, "get") {
            let shown = |name: &&&str| {
                let mut patterns = args.iter_from(3);
                patterns.any(|pattern| glob::matches(pattern, name.as_bytes(), true))
            };
            let shown: Vec<&&str> = OPTIONS.iter().filter(shown).collect();
            reply.map(shown.len());
            for name in shown {
                reply.bulk(name.as_bytes());
                reply.bulk(self.option(name).as_bytes());
            }
            return Ok(());
        }
        if !args.is(2, "set") || args.len() < 5 {
            return Err(ErrorReply::SENTINEL_CONFIG);
        }
        let pairs = options(args)?;
        let mut reconnects = false;
        for (name, value) in pairs {
            self.set_option(name, value);
            reconnects |= name.starts_with("sentinel-");
        }
        if reconnects {
            let peers = self.primaries.values().flat_map(|one| one.peers.values());
            let links: Vec<u64> = peers.map(|peer| peer.it.link).collect();
            for link in links {
                self.own.drop_connections(link);
            }
        }
        self.own.save();
        reply.ok();
        Ok(())
    }

    fn option(&self, name: &str) -> String {
        let own = &self.own;
        let word = |is: bool| if is { "yes" } else { "no" }.to_owned();
        match name {
            "resolve-hostnames" => word(own.resolve_hostnames),
            "announce-hostnames" => word(own.announce_hostnames),
            "announce-ip" => own.announce_ip.clone().unwrap_or_default(),
            "announce-port" => own.announce_port.to_string(),
            "sentinel-user" => own.sentinel_user.clone().unwrap_or_default(),
            "sentinel-pass" => own.sentinel_pass.clone().unwrap_or_default(),
            _ => own.log_level.clone(),
        }
    }

    fn set_option(&mut self, name: &str, value: &[u8]) {
        let own: &mut Own = &mut self.own;
        let is_yes = value.eq_ignore_ascii_case(b"yes");
        match name {
            "resolve-hostnames" => own.resolve_hostnames = is_yes,
            "announce-hostnames" => own.announce_hostnames = is_yes,
            "announce-ip" => own.announce_ip = optional(value),
            "announce-port" => own.announce_port = parse_i64(value).unwrap_or(0) as u16,
            "sentinel-user" => own.sentinel_user = optional(value),
            "sentinel-pass" => own.sentinel_pass = optional(value),
            _ => {
                own.log_level = text(value).to_ascii_lowercase();
                own.act(super::Action::SetLogLevel(own.log_level.clone()));
            }
        }
    }

    pub(super) fn debug(&mut self, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
        let periods = &mut self.own.periods;
        if args.len() == 2 {
            reply.map(PERIODS.len());
            for (name, period) in PERIODS {
                reply.bulk(name.to_ascii_uppercase().as_bytes());
                reply.bulk_integer(*period(periods));
            }
            return Ok(());
        }
        let mut at = 2;
        while let Some(option) = args.opt(at) {
            let lower = text(option).to_ascii_lowercase();
            let known = PERIODS.iter().find(|(name, _)| *name == lower);
            let (Some((_, period)), Some(value)) = (known, args.opt(at + 1)) else {
                return Err(ErrorReply::sentinel_option("DEBUG", option));
            };
            let ms = parse_i64(value).filter(|ms| *ms > 0);
            *period(periods) =
                ms.ok_or_else(|| ErrorReply::sentinel_value(value, "DEBUG", option))?;
            at += 2;
        }
        reply.ok();
        Ok(())
    }
}

/// The pairs of SENTINEL CONFIG SET. All are checked before any of them takes effect.
fn options<'a>(args: &Args<'a>) -> Result<Vec<(&'static str, &'a [u8])>, ErrorReply> {
    let mut pairs: Vec<(&'static str, &'a [u8])> = Vec::new();
    let mut at = 3;
    while let Some(option) = args.opt(at) {
        let end = " to SENTINEL CONFIG SET";
        let lower = option.to_ascii_lowercase();
        let Some(name) = OPTIONS.iter().find(|name| name.as_bytes() == lower) else {
            return Err(ErrorReply::sentinel_config("Invalid argument", option, end));
        };
        if pairs.iter().any(|(known, _)| known == name) {
            let what = "Duplicate argument";
            return Err(ErrorReply::sentinel_config(what, option, end));
        }
        let Some(value) = args.opt(at + 1) else {
            let what = "Missing argument";
            return Err(ErrorReply::sentinel_config(what, option, " value"));
        };
        let is_one_of = |words: &[&str]| {
            let mut words = words.iter();
            words.any(|word| value.eq_ignore_ascii_case(word.as_bytes()))
        };
        let fits = match *name {
            "resolve-hostnames" | "announce-hostnames" => is_one_of(&["yes", "no"]),
            "announce-port" => parse_i64(value).is_some_and(|port| (0..=65535).contains(&port)),
            "loglevel" => is_one_of(LEVELS),
            _ => true,
        };
        if !fits {
            return Err(ErrorReply::sentinel_config_value(value, option));
        }
        if *name == "announce-ip" {
            reject_control_characters("'announce-ip'", value)?;
        }
        pairs.push((name, value));
        at += 2;
    }
    Ok(pairs)
}
