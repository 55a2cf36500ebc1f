//! What is recorded of a command after it has run: its entry in the slow log, its latency event, its line for MONITOR,
//! with secrets left out.

use std::io::Write;

use smallvec::SmallVec;

use slotwise_foundation::config::{self, Config};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::fragment::Cause;
use slotwise_shard::observe::Observatory;
use slotwise_shard::observe::slowlog::{REDACTED, shortened};

use super::client::Client;
use super::spec::Flags;
use super::table::Registered;

/// Places of arguments that must not be shown.
pub type Secrets = SmallVec<[usize; 4]>;

/// Which arguments of a command are secrets. The commands that take one are few and each has its own place for it.
pub fn secrets(command: &Registered, args: &Args<'_>) -> Secrets {
    match command.name.as_str() {
        "auth" if args.len() <= 3 => (1..args.len()).collect(),
        "acl|setuser" | "acl|getuser" | "acl|deluser" | "acl|setrole" => (2..args.len()).collect(),
        "hello" => hello_secrets(args),
        "migrate" => migrate_secrets(args),
        "config|set" => (2..args.len().saturating_sub(1))
            .step_by(2)
            .filter(|place| config::is_sensitive(args.get(*place)))
            .map(|place| place + 1)
            .collect(),
        _ => Secrets::new(),
    }
}

fn hello_secrets(args: &Args<'_>) -> Secrets {
    let mut secrets = Secrets::new();
    let mut place = 2;
    while place < args.len() {
        let more = args.len() - 1 - place;
        if args.is(place, "AUTH") && more >= 2 {
            secrets.extend([place + 1, place + 2]);
            place += 3;
        } else if args.is(place, "SETNAME") && more >= 1 {
            place += 2;
        } else {
            break;
        }
    }
    secrets
}

fn migrate_secrets(args: &Args<'_>) -> Secrets {
    let mut secrets = Secrets::new();
    let mut place = 6;
    while place < args.len() {
        let words = if args.is(place, "AUTH") {
            1
        } else if args.is(place, "AUTH2") {
            2
        } else if args.is(place, "COPY") || args.is(place, "REPLACE") {
            0
        } else {
            break; // KEYS and whatever follows it
        };
        let end = (place + words).min(args.len() - 1);
        secrets.extend(place + 1..=end);
        place += words + 1;
    }
    secrets
}

/// Whether a run of `duration_us` belongs into the slow log or the latency events.
pub fn is_slow(config: &Config, duration_us: u64) -> bool {
    let threshold = config.slowlog_log_slower_than_us;
    (threshold >= 0 && duration_us >= threshold as u64)
        || (config.latency_monitor_threshold_ms != 0
            && duration_us / 1000 >= config.latency_monitor_threshold_ms)
}

/// The arguments of a command as the logs keep them: readable and shortened.
pub fn logged_words(command: &Registered, args: &Args<'_>, config: &Config) -> Vec<Vec<u8>> {
    shortened(readable(command, args).into_iter(), config)
}

/// Writes a command to the log of its cause, and a slow one to the latency events as well, each by its own threshold. `words` are
/// its arguments, `(peer, name)` is its client, and `amount` is in microseconds or bytes. Returns whether it has reached the log's
/// threshold.
#[cold]
pub fn log(
    observatory: &Observatory,
    config: &Config,
    (command, words): (&Registered, Vec<Vec<u8>>),
    (peer, name): (&str, &[u8]),
    (cause, amount): (Cause, u64),
    now_ms: i64,
) -> bool {
    let flags = command.spec.flags;
    let (log, threshold, entries_max) = match cause {
        Cause::Slow => {
            note_latency(observatory, config, flags, amount, now_ms);
            let threshold = config.slowlog_log_slower_than_us;
            (&observatory.slow_log, threshold, config.slowlog_max_len)
        }
        Cause::LargeRequest => (
            &observatory.large_requests,
            config.commandlog_request_larger_than,
            config.commandlog_large_request_max_len,
        ),
        Cause::LargeReply => (
            &observatory.large_replies,
            config.commandlog_reply_larger_than,
            config.commandlog_large_reply_max_len,
        ),
    };
    let is_beyond = u64::try_from(threshold).is_ok_and(|threshold| amount >= threshold);
    let is_logged = is_beyond && !flags.has(Flags::SKIP_SLOWLOG);
    if is_logged {
        log.record(now_ms, amount, words, peer, name, entries_max);
    }
    is_logged
}

fn note_latency(
    observatory: &Observatory,
    config: &Config,
    flags: Flags,
    duration_us: u64,
    now_ms: i64,
) {
    let event = if flags.has(Flags::FAST) {
        "fast-command"
    } else {
        "command"
    };
    observatory.latency.record(
        event,
        now_ms,
        duration_us / 1000,
        config.latency_monitor_threshold_ms,
    );
}

/// The arguments with secrets replaced.
fn readable<'a>(command: &Registered, args: &Args<'a>) -> Vec<&'a [u8]> {
    let secrets = secrets(command, args);
    let mut words: Vec<&[u8]> = args.iter_from(0).collect();
    for place in secrets {
        words[place] = REDACTED;
    }
    words
}

/// Whether MONITOR shows the command.
#[inline]
pub fn is_monitored(command: &Registered) -> bool {
    !command
        .spec
        .flags
        .any(Flags::ADMIN.and(Flags::SKIP_MONITOR))
}

/// The client of a command, as MONITOR shows it.
pub fn monitor_source(client: &Client) -> String {
    if client.unix {
        let path = client.peer.strip_suffix(":0").unwrap_or(&client.peer);
        format!("unix:{path}")
    } else {
        client.peer.clone()
    }
}

/// A line of MONITOR, as RESP; `source` comes from `monitor_source`.
pub fn monitor_line(command: &Registered, args: &Args<'_>, source: &str, now_us: i64) -> Vec<u8> {
    let mut line = Vec::with_capacity(64);
    let (seconds, micros) = (now_us.div_euclid(1_000_000), now_us.rem_euclid(1_000_000));
    // Writing to a Vec cannot fail.
    let _ = write!(line, "+{seconds}.{micros:06} [{} {source}]", args.caller.db);
    for word in readable(command, args) {
        line.push(b' ');
        quoted(&mut line, word);
    }
    line.extend_from_slice(b"\r\n");
    line
}

/// Bytes between quotes, everything but printable characters escaped.
fn quoted(line: &mut Vec<u8>, bytes: &[u8]) {
    line.push(b'"');
    for &byte in bytes {
        match byte {
            b'\\' | b'"' => line.extend([b'\\', byte]),
            b'\n' => line.extend(b"\\n"),
            b'\r' => line.extend(b"\\r"),
            b'\t' => line.extend(b"\\t"),
            7 => line.extend(b"\\a"),
            8 => line.extend(b"\\b"),
            b' '..=b'~' => line.push(byte),
            _ => line.extend(format!("\\x{byte:02x}").into_bytes()),
        }
    }
    line.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::commands;
    use slotwise_commands::testing::desk::Desk;
    use slotwise_foundation::resp::request::OwnedArgs;

    fn shown(line: &str) -> String {
        let desk = Desk::new();
        let owned: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
        let args = owned.args(desk.client.caller());
        let command = commands().resolve(&args).unwrap();
        let source = monitor_source(&desk.client);
        let line = monitor_line(command, &args, &source, 1_339_518_083_007_412);
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn a_monitor_line_quotes_what_is_not_printable_and_hides_secrets() {
        assert_eq!(
            shown("SET k a\n\"\\\u{1}"),
            "+1339518083.007412 [0 127.0.0.1:5000] \"SET\" \"k\" \"a\\n\\\"\\\\\\x01\"\r\n"
        );
        assert!(shown("AUTH u p").ends_with("\"AUTH\" \"(redacted)\" \"(redacted)\"\r\n"));
        assert!(
            shown("HELLO 3 SETNAME x AUTH u p")
                .ends_with("\"x\" \"AUTH\" \"(redacted)\" \"(redacted)\"\r\n")
        );
        assert!(
            shown("MIGRATE h 1 k 0 9 COPY AUTH2 u p KEYS")
                .ends_with("\"AUTH2\" \"(redacted)\" \"(redacted)\" \"KEYS\"\r\n")
        );
        assert!(
            shown("CONFIG SET hz 10 RequirePass p")
                .ends_with("\"hz\" \"10\" \"RequirePass\" \"(redacted)\"\r\n")
        );
    }

    #[test]
    fn slow_commands_enter_the_log_and_the_events_each_by_its_threshold() {
        let mut desk = Desk::new();
        desk.set("latency-monitor-threshold", "50");
        let owned: OwnedArgs = [&b"AUTH"[..], b"secret"].into_iter().collect();
        let args = owned.args(desk.client.caller());
        let command = commands().resolve(&args).unwrap();
        assert!(!is_slow(&desk.config, 9_999) && is_slow(&desk.config, 10_000));
        for us in [20_000, 60_000] {
            log(
                &desk.observatory,
                &desk.config,
                (command, logged_words(command, &args, &desk.config)),
                (&desk.client.peer, &desk.client.name),
                (Cause::Slow, us),
                desk.now,
            );
        }
        let newest = &desk.observatory.slow_log.newest(9)[0];
        assert_eq!((newest.amount, &newest.args[1][..]), (60_000, REDACTED));
        assert_eq!(desk.observatory.slow_log.len(), 2);
        assert_eq!(
            desk.observatory
                .latency
                .series(b"fast-command")
                .unwrap()
                .worst_ms,
            60
        );
    }
}
