//! The log, in Redis's line format: `pid:role date time level message`, with the name of the core before the message.

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering::Relaxed};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use log::{Level, LevelFilter, Log, Metadata, Record};

use syslog::{Facility, Formatter3164, LoggerBackend};

use slotwise_foundation::base::fault;
use slotwise_foundation::base::pool::Pool;
use slotwise_foundation::config::{
    Config, LogFormat, LogLevel, LogTimestampFormat, SyslogFacility,
};
use slotwise_shard::observe::local_time;

/// How often the file's name is looked up again: a rotated log is followed within this time.
const REOPEN: Duration = Duration::from_secs(1);

/// A log file that is reopened when its name stands for another file.
struct Followed {
    path: PathBuf,
    file: File,
    inode: u64,
    looked: Instant,
}

impl Followed {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let inode = file.metadata()?.ino();
        Ok(Followed {
            path: path.to_owned(),
            file,
            inode,
            looked: Instant::now(),
        })
    }
}

impl Write for Followed {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.looked.elapsed() > REOPEN {
            self.looked = Instant::now();
            let same = std::fs::metadata(&self.path).is_ok_and(|now| now.ino() == self.inode);
            if !same && let Ok(anew) = Followed::open(&self.path) {
                *self = anew;
            }
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

type Syslog = syslog::Logger<LoggerBackend, Formatter3164>;

/// The system's log, if it gets our lines too.
static SYSLOG: Mutex<Option<Syslog>> = Mutex::new(None);

/// Sends lines to the system's log as well, as `name`.
pub fn start_syslog(name: &str, facility: SyslogFacility) -> Result<(), String> {
    let facility = match facility {
        SyslogFacility::User => Facility::LOG_USER,
        SyslogFacility::Local0 => Facility::LOG_LOCAL0,
        SyslogFacility::Local1 => Facility::LOG_LOCAL1,
        SyslogFacility::Local2 => Facility::LOG_LOCAL2,
        SyslogFacility::Local3 => Facility::LOG_LOCAL3,
        SyslogFacility::Local4 => Facility::LOG_LOCAL4,
        SyslogFacility::Local5 => Facility::LOG_LOCAL5,
        SyslogFacility::Local6 => Facility::LOG_LOCAL6,
        SyslogFacility::Local7 => Facility::LOG_LOCAL7,
    };
    let logger = syslog::unix(Formatter3164 {
        facility,
        hostname: None,
        process: name.to_owned(),
        pid: std::process::id(),
    })
    .map_err(|error| error.to_string())?;
    *SYSLOG.lock().unwrap_or_else(PoisonError::into_inner) = Some(logger);
    Ok(())
}

/// Sends one line to the system's log. If that fails the line is lost there; our own log has it.
fn tell_syslog(level: Level, line: &str) {
    let mut syslog = SYSLOG.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(syslog) = syslog.as_mut() else {
        return;
    };
    let _ = match level {
        Level::Error | Level::Warn => syslog.warning(line),
        Level::Info => syslog.notice(line),
        Level::Debug => syslog.info(line),
        Level::Trace => syslog.debug(line),
    };
}

/// The `target` of a line that tools match together with its level sign. It is written without the core's name.
pub const VERBATIM: &str = "verbatim";

static STARTED: Mutex<bool> = Mutex::new(false);

/// Whether lines bear the letter of a replica.
static IS_REPLICA: AtomicBool = AtomicBool::new(false);

/// Sets the role that lines show: those of a replica bear another letter than those of a primary.
pub fn set_role(is_replica: bool) {
    IS_REPLICA.store(is_replica, Relaxed);
}

/// The form of lines and of their times: `LogFormat` and `LogTimestampFormat` as numbers.
static FORMAT: AtomicU8 = AtomicU8::new(LogFormat::Legacy as u8);
static TIMES: AtomicU8 = AtomicU8::new(LogTimestampFormat::Legacy as u8);

/// Applies the level and the formats of the configuration.
pub fn configure(config: &Config) {
    FORMAT.store(config.log_format as u8, Relaxed);
    TIMES.store(config.log_timestamp_format as u8, Relaxed);
    set_level(config.loglevel);
    fault::be_silent(!config.crash_log_enabled);
}

/// The time of a line.
fn stamp(now: chrono::DateTime<chrono::FixedOffset>, form: u8) -> String {
    if form == LogTimestampFormat::Milliseconds as u8 {
        return now.timestamp_millis().to_string();
    }
    let form = match form == LogTimestampFormat::Iso8601 as u8 {
        true => "%Y-%m-%dT%H:%M:%S%.3f%:z",
        false => "%d %b %Y %H:%M:%S%.3f",
    };
    now.format(form).to_string()
}

/// The names of the server's role and of a level in the structured formats.
fn role_and_level(level: Level) -> (&'static str, &'static str) {
    let role = if IS_REPLICA.load(Relaxed) {
        "replica"
    } else {
        "primary"
    };
    let level = match level {
        Level::Error | Level::Warn => "warning",
        Level::Info => "notice",
        Level::Debug => "info",
        Level::Trace => "debug",
    };
    (role, level)
}

/// A line for `log-format json`.
fn json_object(level: Level, time: &str, message: &str) -> String {
    let (role, level) = role_and_level(level);
    format!(
        r#"{{"pid":{},"role":"{role}","timestamp":"{time}","level":"{level}","message":{}}}"#,
        std::process::id(),
        serde_json::Value::from(message)
    )
}

/// A line of names and values (`log-format logfmt`). Line ends and double quotes in the message, which would end the
/// value, become a blank and a single quote.
fn named_values(level: Level, time: &str, message: &str) -> String {
    let (role, level) = role_and_level(level);
    let message = message.replace(['\n', '\r'], " ").replace('"', "'");
    format!(
        "pid={} role={role} timestamp=\"{time}\" level={level} message=\"{message}\"",
        std::process::id()
    )
}

/// Whether lines bear the letter of a Sentinel.
static IS_SENTINEL: AtomicBool = AtomicBool::new(false);

/// Lines bear the letter of a Sentinel from now on.
pub fn set_sentinel() {
    IS_SENTINEL.store(true, Relaxed);
}

/// How long the control core waits for its lines in total, per second. With a healthy disk a line is therefore in the log before its
/// event is visible, and is not lost in a crash.
const WAIT_PER_SECOND: Duration = Duration::from_millis(50);
/// The control core's lines are dropped while this many are unwritten.
const QUEUED_MAX: usize = 4096;

static WRITER: LazyLock<Pool> = LazyLock::new(|| Pool::serial("logger"));
static DROPPED: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// On the control core: when the current second began, and how long it may still wait in it.
    static ALLOWANCE: Cell<Option<(Instant, Duration)>> = const { Cell::new(None) };
    /// On the worker: when the control core logged the line that is being written.
    static LOGGED_AT: Cell<Option<SystemTime>> = const { Cell::new(None) };
}

/// Called by the control core: from now on a worker writes its lines.
pub(super) fn begin_offload() {
    ALLOWANCE.set(Some((Instant::now(), WAIT_PER_SECOND)));
}

/// Undoes `begin_offload`, and blocks until the queued lines are written.
pub(super) fn end_offload() {
    ALLOWANCE.set(None);
    WRITER.flush();
}

/// Passes the control core's lines to the worker, and writes all others directly.
struct Logger(env_logger::Logger);

impl Log for Logger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.0.enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        let is_direct = std::thread::panicking() || LOGGED_AT.get().is_some();
        let Some((mut since, mut left)) = ALLOWANCE.get().filter(|_| !is_direct) else {
            return self.0.log(record);
        };
        let queued = WRITER.unfinished();
        if queued >= QUEUED_MAX {
            DROPPED.fetch_add(1, Relaxed);
            return;
        }
        let (level, text, time) = (record.level(), record.args().to_string(), SystemTime::now());
        WRITER.submit(move || write_queued(level, &text, time));
        if queued > 0 {
            return; // the log is behind already
        }
        let now = Instant::now();
        if now - since >= Duration::from_secs(1) {
            (since, left) = (now, WAIT_PER_SECOND);
        }
        WRITER.wait(left);
        ALLOWANCE.set(Some((since, left.saturating_sub(now.elapsed()))));
    }

    fn flush(&self) {
        self.0.flush();
    }
}

fn write_queued(level: Level, text: &str, time: SystemTime) {
    LOGGED_AT.set(Some(time));
    log::logger().log(
        &Record::builder()
            .level(level)
            .args(format_args!("{text}"))
            .build(),
    );
    LOGGED_AT.set(None);
    let dropped = DROPPED.swap(0, Relaxed);
    if dropped > 0 {
        log::warn!("Dropped {dropped} log lines because the log could not be written fast enough");
    }
}

/// Begins to log: to `file`, or to standard output.
pub fn start(level: LogLevel, file: Option<&Path>) -> io::Result<()> {
    let mut started = STARTED
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner);
    if *started {
        return Ok(());
    }
    let mut builder = env_logger::Builder::new();
    builder.filter_level(LevelFilter::Trace);
    builder.format(|out, record| {
        let sign = match record.level() {
            Level::Error | Level::Warn => '#',
            Level::Info => '*',
            Level::Debug => '-',
            Level::Trace => '.',
        };
        let logged_at = LOGGED_AT.get();
        let now = stamp(
            local_time(logged_at.unwrap_or_else(SystemTime::now).into()),
            TIMES.load(Relaxed),
        );
        let thread = std::thread::current();
        let core = logged_at.map_or(thread.name().unwrap_or("main"), |_| "control");
        let message = match record.target() {
            VERBATIM => record.args().to_string(),
            _ => format!("{core}: {}", record.args()),
        };
        tell_syslog(record.level(), &message);
        let format = FORMAT.load(Relaxed);
        if format != LogFormat::Legacy as u8 {
            let line = match format == LogFormat::Json as u8 {
                true => json_object(record.level(), &now, &message),
                false => named_values(record.level(), &now, &message),
            };
            return writeln!(out, "{line}");
        }
        writeln!(
            out,
            "{}:{} {now} {sign} {message}",
            std::process::id(),
            match (IS_SENTINEL.load(Relaxed), IS_REPLICA.load(Relaxed)) {
                (true, _) => 'X',
                (_, true) => 'S',
                _ => 'M',
            },
        )
    });
    match file {
        Some(path) => {
            builder.target(env_logger::Target::Pipe(Box::new(Followed::open(path)?)));
        }
        None => {
            builder.target(env_logger::Target::Stdout);
        }
    }
    if log::set_boxed_logger(Box::new(Logger(builder.build()))).is_ok() {
        *started = true;
    }
    set_level(level);
    Ok(())
}

/// Sets what is logged. Redis's levels map to the four of `log`: notice is Info, verbose Debug, debug Trace.
pub fn set_level(level: LogLevel) {
    log::set_max_level(match level {
        LogLevel::Debug => LevelFilter::Trace,
        LogLevel::Verbose => LevelFilter::Debug,
        LogLevel::Notice => LevelFilter::Info,
        LogLevel::Warning => LevelFilter::Warn,
        LogLevel::Nothing => LevelFilter::Off,
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use chrono::TimeZone;

    #[test]
    fn lines_and_their_times_have_the_forms_that_valkey_gives_them() {
        let time = chrono::Utc.timestamp_millis_opt(1_700_000_000_123);
        let time = local_time(time.single().expect("a time that is there once"));
        assert_eq!(
            stamp(time, LogTimestampFormat::Milliseconds as u8),
            "1700000000123"
        );
        let iso = stamp(time, LogTimestampFormat::Iso8601 as u8);
        assert_eq!(chrono::DateTime::parse_from_rfc3339(&iso), Ok(time));
        let line = named_values(Level::Info, "1", "control: the name \"x\"\nis taken");
        assert!(line.ends_with(
            "role=primary timestamp=\"1\" level=notice message=\"control: the name 'x' is taken\""
        ));
    }
}
