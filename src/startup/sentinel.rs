//! The way into Sentinel mode: `slotwise FILE --sentinel`, or the program under the name `redis-sentinel` or
//! `slotwise-sentinel`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use slotwise_control::descriptors::Budget;
use slotwise_control::{
    ConfigSources, ProcessTitle, SentinelFile, SentinelParts, SentinelProcess, listen, logging,
    sentinel_surroundings,
};
use slotwise_dispatch::table;
use slotwise_foundation::base::{clock, huge_pages, sys, words};
use slotwise_foundation::config::{
    CommandLine, LoadError, Loaded, Origin, PASSWORD_VARIABLE, ProtectedMode, Supervised,
};
use slotwise_sentinel::{Sentinel, declare_the_same, host_names, is_sentinel_line, text};
use slotwise_shard::{About, ServerState};

use super::boot::{
    crash_reports, enter_directory, pid_file, random_id, report_faults, supervision, tls_context,
};
use super::read_config::{initial_users, password_override, read_file, variable};
use super::writable;

/// What a Sentinel does otherwise than a server where nothing is said: others must reach it.
const DEFAULTS: &[u8] = b"port 26379\nprotected-mode private\n";

/// Whether the options ask for a Sentinel.
pub(super) fn is_asked(line: &CommandLine) -> bool {
    line.options.split(|byte| *byte == b'\n').any(is_bare)
}

/// `--sentinel` alone, which is no directive.
fn is_bare(line: &[u8]) -> bool {
    words::trim(line).eq_ignore_ascii_case(b"sentinel")
}

/// A `sentinel` line of the configuration.
#[derive(Clone)]
struct SentinelLine {
    /// Its source, as errors name it.
    origin: String,
    number: usize,
    text: String,
    /// The arguments after `sentinel`.
    arguments: Vec<String>,
}

/// Collects the `sentinel` lines of the file, its includes and the command line while they are loaded.
#[derive(Default)]
struct Collector(Vec<SentinelLine>);

impl Collector {
    fn take_line(&mut self, origin: Origin<'_>, number: usize, line: &[u8]) -> bool {
        let Some(arguments) = words::split(line).filter(|_| is_sentinel_line(line)) else {
            return false;
        };
        self.0.push(SentinelLine {
            origin: origin.to_string(),
            number,
            text: String::from_utf8_lossy(line).into_owned(),
            arguments: arguments.iter().skip(1).map(|it| text(it)).collect(),
        });
        true
    }

    /// Adds an `auth-pass` line with the password of the environment for every monitored primary. It overrides earlier lines.
    fn set_auth_pass(&mut self, password: &[u8]) {
        let auth_pass_line = |line: &SentinelLine| match &line.arguments[..] {
            [setting, primary, ..] if setting.eq_ignore_ascii_case("monitor") => {
                Some(SentinelLine {
                    origin: Origin::Variable(PASSWORD_VARIABLE).to_string(),
                    number: 1,
                    text: format!("sentinel auth-pass {primary} (redacted)"),
                    arguments: vec!["auth-pass".to_owned(), primary.clone(), text(password)],
                })
            }
            _ => None,
        };
        let lines: Vec<SentinelLine> = self.0.iter().filter_map(auth_pass_line).collect();
        self.0.extend(lines);
    }

    /// The lines to apply. A Sentinel saves its whole state in its main file, so after the first startup that file
    /// supersedes declarations in includes and on the command line.
    fn lines(&self, main_file: Origin<'_>) -> Vec<SentinelLine> {
        let main_file = main_file.to_string();
        let is_superseded = |line: &SentinelLine| {
            let mut saved = self.0.iter().filter(|saved| saved.origin == main_file);
            line.origin != main_file
                && saved.any(|saved| declare_the_same(&line.arguments, &saved.arguments))
        };
        self.0
            .iter()
            .filter(|line| !is_superseded(line))
            .cloned()
            .collect()
    }
}

/// What was read of the file and the options.
pub(super) struct Read {
    pub loaded: Loaded,
    sources: ConfigSources,
    lines: Vec<SentinelLine>,
    path: PathBuf,
}

fn read(line: &CommandLine) -> Result<Read, String> {
    let Some(name) = &line.file else {
        return Err("Sentinel needs config file on disk to save state. Exiting...".to_owned());
    };
    let (file, text) = read_file(name)?;
    let shown = file.name.clone();
    let path = file.path.clone();
    std::fs::OpenOptions::new()
        .append(true)
        .open(&path)
        .map_err(|error| {
            format!("Sentinel config file {shown} is not writable: {error}. Exiting...")
        })?;
    let mut overrides = vec![(Origin::CommandLine, line.options.clone())];
    overrides.extend(password_override(&["requirepass"]));
    let sources = ConfigSources {
        defaults: |_| DEFAULTS,
        file: Some(file),
        overrides,
        working_directory: std::env::current_dir().unwrap_or_default(),
        is_sentinel: true,
    };
    let mut collector = Collector::default();
    let mut take_line =
        |origin: Origin<'_>, number, line: &[u8]| collector.take_line(origin, number, line);
    let mut loaded = sources
        .load(&text, &mut take_line)
        .map_err(|error| error.to_string())?;
    if let Some(password) = variable(PASSWORD_VARIABLE) {
        collector.set_auth_pass(&password);
    }
    if loaded.config.wants_lossless() {
        return Err("Can't use 'cluster-lossless yes' or 'group-name' in a Sentinel, which can promote a replica that lacks writes. \
            Start three servers with 'group-name' and 'group-members' instead: they answer as Sentinels themselves".to_owned());
    }
    if loaded.config.protected_mode == ProtectedMode::No && loaded.config.requirepass.is_empty() {
        loaded.warnings.push(
            "This Sentinel has 'protected-mode no' and no 'requirepass'. Unless ACL rules or a firewall protect it, remove that line."
                .to_owned(),
        );
    }
    Ok(Read {
        loaded,
        sources,
        lines: collector.lines(Origin::File(&shown)),
        path,
    })
}

/// Reads the configuration and builds the Sentinel that it describes. Listens on no socket and writes no file.
pub(super) fn prepare(line: &CommandLine) -> Result<(Read, Sentinel), String> {
    table::be_sentinel();
    let read = read(line)?;
    let config = &read.loaded.config;
    table::start(config)?;
    enter_directory(config)?; // the paths of scripts are relative to it
    let lines: Vec<_> = read.lines.iter().map(|it| it.arguments.clone()).collect();
    let surroundings = sentinel_surroundings(&host_names(&lines));
    let now = clock::unix_ms(); // after the lookups, whose duration would cause TILT mode
    // What the other Sentinels are told: they connect as this one does.
    let port = match config.tls_replication && config.tls_port != 0 {
        true => config.tls_port,
        false => config.port,
    };
    let mut sentinel = Sentinel::new(random_id(), port, sys::entropy(), surroundings, now);
    sentinel.set_required_pass(&config.requirepass);
    sentinel.set_log_level(config.loglevel.name());
    sentinel.load(&lines, now).map_err(|(index, error)| {
        let line = read.lines[index].clone();
        let error = LoadError {
            place: line.origin,
            line_number: line.number,
            line: line.text,
            reason: error.0,
        };
        error.to_string()
    })?;
    Ok((read, sentinel))
}

/// Runs a Sentinel until it is told to stop.
pub(super) fn serve(line: &CommandLine) -> Result<(), String> {
    let now = clock::unix_ms();
    let (read, sentinel) = prepare(line)?;
    let mut config = read.loaded.config.clone();
    let supervised = supervision(&config);
    if config.daemonize && supervised == Supervised::No {
        sys::daemonize().map_err(|error| format!("Can't daemonize: {error}"))?;
    }
    logging::start(config.loglevel, config.logfile.as_deref()).map_err(|error| {
        writable::log_file_problem(config.logfile.as_deref().unwrap_or(Path::new("")), &error)
    })?;
    logging::configure(&config);
    logging::set_sentinel();
    if config.syslog_enabled
        && let Err(error) = logging::start_syslog(&config.syslog_ident, config.syslog_facility)
    {
        log::warn!("Can't connect to syslog, continuing without it: {error}");
    }
    for warning in &read.loaded.warnings {
        log::warn!("{warning}");
    }
    let users = initial_users(&read.loaded)?;
    huge_pages::configure(config.disable_thp);
    Budget::of_sentinel(&config).apply(&mut config)?;
    let tls = tls_context(&config)?;
    let listeners = listen(&config).map_err(|error| {
        format!(
            "{error} Failed listening on port {}, aborting.",
            config.port
        )
    })?;
    if listeners.is_empty() {
        log::warn!("No client or Sentinel can connect: set 'port', 'tls-port' or 'unixsocket'.");
    }
    // Handled rather than ignored: scripts would inherit an ignored signal.
    signal_hook::flag::register(signal_hook::consts::SIGHUP, Arc::default())
        .map_err(|error| format!("Can't handle signals: {error}"))?;
    let mut signals = Vec::new();
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
        let flag: Arc<AtomicBool> = Arc::default();
        signal_hook::flag::register(signal, flag.clone())
            .map_err(|error| format!("Can't handle signals: {error}"))?;
        signals.push(flag);
    }
    if let Some(path) = pid_file(&config)
        && let Err(error) = std::fs::write(&path, format!("{}\n", std::process::id()))
    {
        log::warn!("Can't write the pid file '{}': {error}", path.display());
    }
    let program = std::env::args_os().next().unwrap_or_default();
    let _title = ProcessTitle::begin(
        &config,
        std::os::unix::ffi::OsStringExt::into_vec(program),
        Some(&read.path),
    );
    crash_reports(&config);
    report_faults(&config);
    let mut server = ServerState::new(
        1,
        table::commands().all().len(),
        config.databases as usize,
        now,
        random_id(),
    );
    server.about = About {
        executable: std::env::current_exe()
            .map(|path| path.display().to_string())
            .unwrap_or_default(),
        config_file: read.path.display().to_string(),
        is_sentinel: true,
        ..About::default()
    };
    server.tls.set(tls);
    let process = SentinelProcess::new(SentinelParts {
        sentinel,
        file: SentinelFile::new(read.sources),
        config: config.clone(),
        users,
        listeners,
        server,
        signals,
    })?;
    if supervised == Supervised::Systemd {
        sys::notify_systemd("STATUS=Ready to accept connections\nREADY=1\n");
    }
    process.run();
    for path in pid_file(&config).iter().chain(&config.unixsocket) {
        let _ = std::fs::remove_file(path);
    }
    log::warn!("Sentinel is now ready to exit, bye bye...");
    Ok(())
}
