//! From the command line to a serving process.

use std::os::fd::IntoRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::cli;
use slotwise_control::descriptors::{self, Budget};
use slotwise_control::{
    ConfigSources, Control, ControlParts, OomScore, ProcessTitle, apply_memory_limit, listen,
    logging, web,
};
use slotwise_dispatch::table;
use slotwise_engine::{Core, CoreParts};
use slotwise_foundation::base::program::{self, errln, outln};
use slotwise_foundation::base::{
    accounting, allocator, clock, control_group, fault, hash, huge_pages, sys,
};
use slotwise_foundation::config::{
    CommandLine, CompatVersion, Config, Invocation, Pin, Supervised,
};
use slotwise_io::ring::Backend;
use slotwise_recovery::Skipped;
use slotwise_shard::acl::Users;
use slotwise_shard::mesh::Links;
use slotwise_shard::pubsub::Tracking;
use slotwise_shard::transaction::SharedLinks;
use slotwise_shard::{About, ServerState, Shard};
use slotwise_store::persistence::aof::journal::Committer;
use slotwise_store::persistence::aof::manifest::Durability;
use slotwise_store::persistence::aof::rewrite::durability;
use slotwise_store::persistence::file;
use slotwise_store::tier::Disk;

use super::names::{self, Mode};
use super::placement::{Host, Placement};
use super::read_config::{initial_users, read_config};
use super::{check, logs, sentinel, start, threads, writable};

/// The configuration file that explains every directive, for those who have the program alone.
const DOCUMENTED_CONFIG: &str = include_str!("../../config/slotwise.conf");

const HELP: &str = "\
Usage: slotwise [/path/to/slotwise.conf] [options] [-]
       slotwise - (read the configuration from standard input)
       slotwise -v or --version
       slotwise -h or --help
       slotwise --print-config (write the documented configuration file to standard output)
       slotwise --print-directives (list all directives and their defaults, tab-separated)
       slotwise --check-config [/path/to/slotwise.conf] [options] (validate the configuration and exit)

Examples:
       slotwise (run the server with the default configuration)
       slotwise /etc/slotwise/6379.conf
       slotwise --port 7777
       slotwise --port 7777 --shards 4
       slotwise --http-port 9121 (serve the dashboard and metrics at http://127.0.0.1:9121/)
       slotwise --group-name jobs --group-members host1 host2 host3 (one of three servers with lossless failover)
       slotwise --cluster-enabled yes --cluster-lossless yes (a cluster node with lossless failover)
       slotwise --maxmemory 1gb --tier-dir /mnt/nvme --tier-max-size 10gb (keep cold values on an SSD)
       slotwise /etc/slotwise/sentinel.conf --sentinel
       slotwise /etc/slotwise.conf --loglevel verbose -

Environment:
       SLOTWISE_PASSWORD (sets requirepass and masterauth, and overrides the file and the options)
       SLOTWISE_SECOND_PASSWORD (is accepted too, while the password is being changed)
";

/// Runs the program; the value is its exit status.
pub fn main() -> ExitCode {
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    names::name_process(&program);
    let mode = names::mode(&program);
    if mode == Mode::Cli {
        return cli::main(arguments.collect());
    }
    let (checks, arguments): (Vec<_>, Vec<_>) = arguments
        .map(OsStringExt::into_vec)
        .partition(|argument| argument == check::OPTION);
    match Invocation::parse(&arguments) {
        Invocation::Version => {
            // Test tools take the first number for the version of Redis whose commands they may use.
            outln!(
                "{} server v={} malloc=jemalloc bits=64 slotwise={}",
                names::product(&program),
                CompatVersion::default().in_full(),
                env!("CARGO_PKG_VERSION")
            );
            ExitCode::SUCCESS
        }
        Invocation::Help => {
            program::print(HELP);
            ExitCode::SUCCESS
        }
        Invocation::PrintConfig => {
            program::print(DOCUMENTED_CONFIG);
            ExitCode::SUCCESS
        }
        Invocation::PrintDirectives => {
            outln!("{}", slotwise_foundation::config::listing());
            ExitCode::SUCCESS
        }
        Invocation::Run(line) => match run_as(mode, &line, !checks.is_empty()) {
            Ok(()) => ExitCode::SUCCESS,
            Err(text) => {
                errln!("{text}");
                if log::log_enabled!(log::Level::Error) {
                    log::error!("{text}");
                }
                ExitCode::FAILURE
            }
        },
    }
}

/// Runs a server or a Sentinel, or only checks its configuration.
fn run_as(mode: Mode, line: &CommandLine, only_checks: bool) -> Result<(), String> {
    let is_sentinel = mode == Mode::Sentinel || sentinel::is_asked(line);
    let warnings = match (only_checks, is_sentinel) {
        (false, false) => return serve(line),
        (false, true) => return sentinel::serve(line),
        (true, false) => check::server(line)?,
        (true, true) => check::sentinel(line)?,
    };
    for warning in warnings {
        errln!("Warning: {warning}");
    }
    outln!("The configuration is valid.");
    Ok(())
}

/// Makes `dir` the working directory, from which relative paths start.
pub(super) fn enter_directory(config: &Config) -> Result<(), String> {
    if config.dir == Path::new("") {
        return Ok(());
    }
    std::env::set_current_dir(&config.dir)
        .map_err(|error| format!("Can't chdir to '{}': {error}", config.dir.display()))
}

fn serve(line: &CommandLine) -> Result<(), String> {
    slotwise_foundation::base::address_space::configure_allocators();
    let (mut loaded, sources) = read_config(line, &mut |_, _, _| false)?;
    let mut config = loaded.config.clone();
    table::start(&config)?;
    loaded.warnings.extend(table::commands().warnings());
    enter_directory(&config)?;
    // Before daemonizing, so that the error reaches the terminal.
    loaded
        .warnings
        .extend(writable::check_data_directory(&config)?);
    let supervised = supervision(&config);
    if config.daemonize && supervised == Supervised::No {
        sys::daemonize().map_err(|error| format!("Can't daemonize: {error}"))?;
    }
    sys::ask_about_scheduling();
    logging::start(config.loglevel, config.logfile.as_deref()).map_err(|error| {
        writable::log_file_problem(config.logfile.as_deref().unwrap_or(Path::new("")), &error)
    })?;
    logging::configure(&config);
    if config.syslog_enabled
        && let Err(error) = logging::start_syslog(&config.syslog_ident, config.syslog_facility)
    {
        log::warn!("Can't connect to syslog, continuing without it: {error}");
    }
    huge_pages::configure(config.disable_thp);
    let mut oom_score = OomScore::default();
    if let Err(error) = oom_score.apply(&config, config.replicaof.is_some()) {
        log::warn!("Unable to write oom_score_adj: {error}");
    }
    // Before the first thread, which `report_faults` starts.
    let program = std::env::args_os().next().unwrap_or_default();
    let config_file = sources.file.as_ref().map(|file| file.path.as_path());
    let title = ProcessTitle::begin(&config, program.into_vec(), config_file);
    crash_reports(&config);
    report_faults(&config);
    let users = initial_users(&loaded)?;
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    let backends = threads::backends(config.io_backend)?;
    let place = Placement::new(&config, &Host::detect())?;
    Budget::of_server(&config, place.shards, backends[0].name()).apply(&mut config)?;
    let tls = tls_context(&config)?;
    let listeners = listen(&config).map_err(|error| {
        // Scripts that start servers look for the second sentence.
        match error.port() {
            None => format!("{error} Failed opening Unix socket, aborting."),
            Some(port) => format!("{error} Failed listening on port {port}, aborting."),
        }
    })?;
    if listeners.is_empty() {
        return Err(
            "Configured to not listen anywhere, exiting. Set 'port', 'tls-port' or 'unixsocket'."
                .to_owned(),
        );
    }
    slotwise_recovery::backup::preload(&config)?;
    slotwise_recovery::backup::refuse_interrupted_restore(&config)?;
    let cluster = match config.has_bus() {
        true => Some(slotwise_control::ClusterBoot::new(&mut config)?),
        false => slotwise_control::withdraw_proof(&config).map(|()| None)?,
    };
    log::info!(
        "Slotwise {} starts: {} shards{}, PID: {}",
        env!("CARGO_PKG_VERSION"),
        place.shards,
        if place.is_pinned() { ", pinned" } else { "" },
        std::process::id()
    );
    if !sys::may_schedule() && (config.pin == Pin::Yes || !config.server_cpulist.is_empty()) {
        log::warn!(
            "Can't set the CPU affinity, because a seccomp filter forbids it. Continuing unpinned."
        );
    }
    for line in place.describe() {
        log::info!("{line}");
    }
    hash::seed([
        sys::entropy(),
        sys::entropy(),
        sys::entropy(),
        sys::entropy(),
    ]);
    if let Some(path) = pid_file(&config)
        && let Err(error) = std::fs::write(&path, format!("{}\n", std::process::id()))
    {
        log::warn!("Can't write the pid file '{}': {error}", path.display());
    }
    let result = run(
        &config, users, &place, backends, listeners, sources, supervised, oom_score, title,
        cluster, tls,
    );
    if let Some(path) = pid_file(&config) {
        let _ = std::fs::remove_file(path);
    }
    if let Some(path) = &config.unixsocket {
        let _ = std::fs::remove_file(path);
    }
    if result.is_ok() {
        log::warn!("Slotwise is now ready to exit, bye bye...");
    }
    result
}

/// Certificates and whom to trust, if the configuration asks for TLS.
pub(super) fn tls_context(config: &Config) -> Result<Option<slotwise_io::tls::Context>, String> {
    slotwise_io::tls::Context::of(&Arc::new(config.clone())).map_err(|error| {
        log::warn!("{error}");
        "Failed to configure TLS. Check logs for more info.".to_owned()
    })
}

/// Starts the threads and waits for their end.
#[allow(clippy::too_many_arguments)] // each is what one step of boot has made
fn run(
    config: &Config,
    users: Users,
    place: &Placement,
    backends: &[Backend],
    listeners: Vec<slotwise_control::Listener>,
    sources: ConfigSources,
    supervised: Supervised,
    oom_score: OomScore,
    title: Option<ProcessTitle>,
    cluster: Option<slotwise_control::ClusterBoot>,
    tls: Option<slotwise_io::tls::Context>,
) -> Result<(), String> {
    let shards = place.shards;
    let (mut cores, backend) = threads::start(place, backends)?;
    let control = cores.pop().expect("the control core has a thread");
    file::keep_spares(descriptors::spares(config, shards));
    // The disk tier needs an explicit `maxmemory`, because its overhead does not fit beside a derived one.
    let disk = Disk::configured(config, shards)?;
    let cgroup_limit = control_group::memory_bytes();
    let config = Arc::new(config.with_cgroup_limit(cgroup_limit));
    allocator::free_in_background(config.jemalloc_bg_thread);
    let users = Arc::new(users);
    let links: Arc<SharedLinks> = Arc::new(Links::new(shards));
    let run_id = random_id();
    let mut server = ServerState::new(
        shards,
        table::commands().all().len(),
        config.databases as usize,
        clock::unix_ms(),
        run_id,
    );
    server.about = About {
        executable: std::env::current_exe()
            .map(|path| path.display().to_string())
            .unwrap_or_default(),
        config_file: sources
            .file
            .as_ref()
            .map(|file| file.path.display().to_string())
            .unwrap_or_default(),
        io_backend: backend.name(),
        replid: random_id(),
        is_sentinel: false,
    };
    apply_memory_limit(&config, &server, cgroup_limit);
    server.scripts.tell_version(config.compat_version);
    server.tls.set(tls);
    let server = Arc::new(server);
    let (tiers, measured) = (&server.persistence.tiers, Arc::downgrade(&server));
    _ = tiers.used_memory.set(Box::new(move || {
        measured
            .upgrade()
            .map_or(0, |server| server.stored_memory())
    }));
    if let Some(disk) = disk {
        _ = tiers.disk.set(disk);
    }
    // Before a core lets anybody in.
    let is_replica =
        config.replicaof.is_some() || cluster.as_ref().is_some_and(|it| it.is_replica());
    server
        .replication
        .is_replica
        .store(is_replica, Ordering::Relaxed);
    let scripts = server.scripts.clone();
    server.persistence.functions.set(move || {
        let libraries = scripts.libraries();
        libraries.codes().map(<[u8]>::to_vec).collect()
    });
    let snapshot = match config.appendonly {
        true => Vec::new(),
        false => start::snapshot_files(&config)?,
    };
    server.persistence.loading.begin_startup();
    let is_always = durability(&config) == Durability::Always;
    server
        .persistence
        .log
        .always
        .store(is_always, Ordering::Relaxed);
    let terminate = Arc::new(AtomicBool::new(false));
    let signals = [Arc::default(), Arc::<AtomicBool>::default()];
    for (signal, flag) in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT]
        .into_iter()
        .zip(&signals)
    {
        signal_hook::flag::register(signal, flag.clone())
            .map_err(|error| format!("Can't handle signals: {error}"))?;
    }
    // Registered and never looked at: these signals end nothing.
    for signal in [signal_hook::consts::SIGHUP, signal_hook::consts::SIGPIPE] {
        signal_hook::flag::register(signal, Arc::new(AtomicBool::new(false)))
            .map_err(|error| format!("Can't handle signals: {error}"))?;
    }

    if config.http_port != 0 {
        // The data matter more than the view of them: another server of this machine may have the port.
        if let Err(error) = web::start(server.clone(), &config) {
            log::warn!("{error}");
        }
    }
    let mut serving = Vec::new();
    let tracked_keys = Arc::default();
    let seed = sys::entropy();
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    for (index, thread) in cores.into_iter().enumerate() {
        let (links, server) = (links.clone(), server.clone());
        let (config, users) = (config.clone(), users.clone());
        let tracked_keys = Arc::clone(&tracked_keys);
        serving.push(thread.run(move |ring| {
            // Built on the core's thread, so that its memory is on the core's NUMA node.
            let mut shard = Box::new(Shard::new(index, shards, config.clone(), seed));
            shard.snapshots = server.persistence.clone();
            shard.scripts = server.scripts.clone();
            shard.hottest = server.observatory.hottest.clone();
            shard.pushes.tracking = Tracking::new(tracked_keys);
            let parts = CoreParts {
                shard,
                links,
                server,
                config,
                users,
                cpus,
            };
            Core::new(parts, ring).run()
        })?);
    }
    let woken = links.clone();
    server
        .persistence
        .saves
        .set_wake(Arc::new(move |core| match core == woken.shards() {
            true => woken.control().wake_by_event(),
            false => woken.core(core).wake_by_event(),
        }));
    // In advance, so that `appendfsync` can be changed at the thread limit. A failure is reported when the thread is needed.
    let _ = Committer::start(&server.persistence);
    let parts = ControlParts {
        links: links.clone(),
        server: server.clone(),
        config: config.clone(),
        users,
        listeners,
        terminate: terminate.clone(),
        signals,
        sources: Arc::new(sources),
        oom_score,
        title,
        cluster,
        shared_cpus: place.shared_cpus(),
    };
    let terminate_all = terminate;
    let port = config.first_port();
    let choice = config.appendonly.then(|| logs::choose(&config));
    // With nothing to load, clients are accepted only after startup has finished and is logged, so none gets LOADING.
    let (lets_in, let_in) = std::sync::mpsc::channel::<()>();
    let begins_empty = match &choice {
        Some(choice) => choice.as_ref().is_ok_and(|choice| choice.is_nothing()),
        None => snapshot.is_empty(),
    };
    let mut lets_in = begins_empty.then_some(lets_in);
    let (ready, started) = std::sync::mpsc::channel::<()>();
    let (hand_over, final_state) = std::sync::mpsc::channel();
    let control = control.run(move |ring| {
        let control = Control::new(parts, ring);
        drop(ready);
        let _ = let_in.recv(); // nothing is ever sent: it ends
        let _ = hand_over.send(control.run());
    })?;
    let _ = started.recv();
    slotwise_foundation::base::allocator::size_classes(); // otherwise the first INFO would add them to `used_memory`
    accounting::begin(shards);
    log::info!("Server initialized");
    let mut outcome = match &choice {
        Some(Err(_)) => Ok(()), // that error is reported below
        _ => Skipped::check_none_is_newer(&config, &server.persistence.tiers, is_replica),
    };
    if outcome.is_ok() && !snapshot.is_empty() {
        outcome = start::load(&snapshot, &config, &links, &server);
    }
    if let Some(choice) = choice.filter(|_| outcome.is_ok()) {
        outcome = choice.and_then(|choice| logs::start(choice, &config, &links, &server));
    }
    // Told to stop meanwhile, it has not got all of the data, and nobody may see that.
    if outcome.is_ok() && !server.persistence.stopping.load(Ordering::Relaxed) {
        start::open_gates(&links, &server.persistence);
    }
    if outcome.is_ok() {
        logs::tell_way_back(&config);
        log::info!("Ready to accept connections on port {port}");
        // Test harnesses wait for these lines of Redis.
        let transports = [
            ("tcp", config.port != 0),
            ("unix", config.unixsocket.is_some()),
            ("tls", config.tls_port != 0),
        ];
        for (transport, _) in transports.iter().filter(|it| it.1) {
            log::info!(target: logging::VERBATIM, "Ready to accept connections {transport}");
        }
        if supervised == Supervised::Systemd {
            sys::notify_systemd("STATUS=Ready to accept connections\nREADY=1\n");
        }
    } else {
        terminate_all.store(true, Ordering::Relaxed);
    }
    lets_in.take();
    control.join()?;
    for core in serving {
        core.join()?;
    }
    server.persistence.saves.wait_for_writers(WRITERS_WAIT);
    let has_complete_aof = logs::end(&server);
    if let Ok(Some(state)) = final_state.try_recv() {
        state.save(has_complete_aof);
    }
    if outcome.is_ok() {
        logs::tell_way_back(&config);
    }
    outcome.and_then(|()| logs::check_nothing_is_lost(&server))
}

/// How long the end waits for snapshots that were given up to be cleared away.
const WRITERS_WAIT: std::time::Duration = std::time::Duration::from_secs(2);

/// Forty random hexadecimal digits.
pub(super) fn random_id() -> String {
    (0..5)
        .map(|_| format!("{:08x}", sys::entropy() as u32))
        .collect()
}

/// Who watches over the process, once `auto` has been resolved.
pub(super) fn supervision(config: &Config) -> Supervised {
    match config.supervised {
        Supervised::Auto if std::env::var_os("NOTIFY_SOCKET").is_some() => Supervised::Systemd,
        Supervised::Auto if std::env::var_os("UPSTART_JOB").is_some() => Supervised::Upstart,
        Supervised::Auto => Supervised::No,
        other => other,
    }
}

/// Where the process id is written: where the configuration says, or Redis's default place for a daemon.
pub(super) fn pid_file(config: &Config) -> Option<PathBuf> {
    config.pidfile.clone().or_else(|| {
        config
            .daemonize
            .then(|| PathBuf::from("/var/run/redis.pid"))
    })
}

/// Faults in machine code, of C libraries above all, are reported to the log as well.
pub(super) fn report_faults(config: &Config) {
    let log = match &config.logfile {
        None if is_one_place() => None,
        None => Some(libc::STDOUT_FILENO),
        // A descriptor of its own, kept to the end: a handler of signals can open nothing.
        Some(path) => std::fs::OpenOptions::new()
            .append(true)
            .open(path)
            .ok()
            .map(IntoRawFd::into_raw_fd),
    };
    let facts = facts(config);
    fault::report_faults(log.unwrap_or(-1), move |what, stack| {
        bug_report(what, &facts, stack) + "\n"
    });
}

/// Whether standard output and standard error end in the same place: a report in both would stand there twice.
fn is_one_place() -> bool {
    let place =
        |fd| std::fs::metadata(format!("/proc/self/fd/{fd}")).map(|at| (at.dev(), at.ino()));
    matches!((place(1), place(2)), (Ok(output), Ok(error)) if output == error)
}

/// What of the configuration a report shows.
fn facts(config: &Config) -> String {
    format!(
        "port {}, shards {}, maxmemory {}, policy {}",
        config.port,
        config.shards,
        config.maxmemory,
        config.maxmemory_policy.name()
    )
}

/// What a crash leaves behind.
fn bug_report(what: &str, facts: &str, stack: &str) -> String {
    format!(
        "\n=== SLOTWISE BUG REPORT START: Cut & paste starting from here ===\n\
         Slotwise {} {what}\n\
         Configuration: {facts}\n\
         Stack:\n{stack}\n\
         Please report this with the log lines above and your configuration file (without passwords).\n\
         === SLOTWISE BUG REPORT END ===",
        env!("CARGO_PKG_VERSION")
    )
}

/// A panic writes a report and ends the process: a half-changed shard never serves on.
pub(super) fn crash_reports(config: &Config) {
    let facts = facts(config);
    let is_log_enough = config.logfile.is_none() && is_one_place();
    std::panic::set_hook(Box::new(move |panic| {
        let thread = std::thread::current();
        let what = format!(
            "crashed on thread {}: {panic}",
            thread.name().unwrap_or("?")
        );
        let stack = std::backtrace::Backtrace::force_capture().to_string();
        let report = bug_report(&what, &facts, &stack);
        log::error!("{report}");
        if !(is_log_enough && log::log_enabled!(log::Level::Error)) {
            errln!("{report}");
        }
        fault::be_silent(true); // all is said
        std::process::abort(); // also where this was built to unwind, for tests
    }));
}
