//! What is recorded of a command after it has run: its entry in the slow log, its latency event, its line for MONITOR,
//! with secrets left out.

use std::io::Write;

use crate::secrets;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Args;
use slotwise_shard::ServerState;
use slotwise_shard::mesh::fragment::Cause;
use slotwise_shard::observe::Observatory;
use slotwise_shard::observe::slowlog::{REDACTED, shortened};

use super::client::Client;
use super::spec::Flags;
use super::table::Registered;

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
    server: &ServerState,
    config: &Config,
    (command, words): (&Registered, Vec<Vec<u8>>),
    (peer, name): (&str, &[u8]),
    (cause, amount): (Cause, u64),
    now_ms: i64,
) -> bool {
    let flags = command.spec.flags;
    let (log, threshold, entries_max) = match cause {
        Cause::Slow => {
            note_latency(&server.observatory, config, flags, amount, now_ms);
            let threshold = config.slowlog_log_slower_than_us;
            (
                &server.observatory.slow_log,
                threshold,
                config.slowlog_max_len,
            )
        }
        Cause::LargeRequest => (
            &server.observatory.large_requests,
            config.commandlog_request_larger_than,
            config.commandlog_large_request_max_len,
        ),
        Cause::LargeReply => (
            &server.observatory.large_replies,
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
    let secrets = secrets::of_request(command, args);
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
