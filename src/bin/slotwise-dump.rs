//! `slotwise-dump`: backs up and restores servers; inspects, converts and repairs persistence files.
//!
//! The recovery crate does all the work; this is its command line. Each subcommand returns whether it has done its whole job, and only
//! then is the exit status 0.

use std::ffi::OsString;
use std::io::{self, BufRead, BufWriter, ErrorKind, IsTerminal, Write};
use std::ops::ControlFlow;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use slotwise::startup;
use slotwise_foundation::base::program::{self, errln, outln};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::uri::Uri;
use slotwise_io::tls;
use slotwise_recovery::backup::{self, Access, Address, Progress, RestoreOptions, Settings};
use slotwise_recovery::export::{self, Names, Written};
use slotwise_recovery::history::{self, Filter, Point};
use slotwise_recovery::{Partial, check, inspect};
use slotwise_store::persistence::compression::Compression;
use slotwise_store::persistence::streams::is_stream;

#[global_allocator]
static ALLOCATOR: backup::ReportingAllocator = backup::ReportingAllocator;

const TIME_HELP: &str = "TIME is 'YYYY-MM-DD HH:MM:SS[.mmm]', Unix time, or a time as the server's log, date or PostgreSQL prints it. Without a zone it is local time.";

fn operand(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .required(true)
        .help(help)
        .value_parser(value_parser!(PathBuf))
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name)
        .long(name)
        .help(help)
        .action(ArgAction::SetTrue)
}

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

fn time_option(name: &'static str, help: &'static str) -> Arg {
    option(name, "TIME", help).value_parser(history::parse_time)
}

fn compress_option() -> Arg {
    option(
        "compress",
        "FORMAT",
        "gzip, zstd or none [default: gzip for *.gz, zstd for *.zst]",
    )
    .value_parser(|name: &str| Compression::named(name).ok_or("expected gzip, zstd or none"))
}

fn partial_flag() -> Arg {
    flag(
        "allow-partial",
        "Use what is readable if the input is incomplete, instead of failing",
    )
}

/// A subcommand with the options for connecting to a server.
fn client_command(name: &'static str) -> Command {
    let tls_file = |name, value, help| {
        option(name, value, help)
            .value_parser(value_parser!(PathBuf))
            .requires("tls-or-uri")
    };
    Command::new(name)
        .disable_help_flag(true) // -h is the host, as in redis-cli
        .arg(
            option("host", "HOST", "The server's host")
                .short('h')
                .default_value("127.0.0.1"),
        )
        .arg(
            option("port", "PORT", "The server's port")
                .short('p')
                .value_parser(value_parser!(u16).range(1..))
                .default_value("6379"),
        )
        .arg(
            option("socket", "PATH", "The server's Unix socket")
                .short('s')
                .value_parser(value_parser!(PathBuf))
                .conflicts_with_all(["host", "port", "tls"]),
        )
        .arg(
            option(
                "uri",
                "URI",
                "redis://USER:PASSWORD@HOST:PORT, or rediss:// for TLS",
            )
            .short('u')
            .conflicts_with_all(["host", "port", "socket"]),
        )
        .arg(option("user", "NAME", "The ACL user"))
        .arg(
            option(
                "pass",
                "PASSWORD",
                "The password; REDISCLI_AUTH keeps it out of the process list",
            )
            .short('a')
            .allow_hyphen_values(true)
            .value_parser(value_parser!(OsString)),
        )
        .arg(flag("tls", "Connect with TLS; needs --cacert or --cacertdir").requires("ca"))
        .arg(tls_file("cacert", "FILE", "The CA certificates to trust"))
        .arg(tls_file(
            "cacertdir",
            "DIR",
            "A directory of CA certificates to trust",
        ))
        .group(
            ArgGroup::new("ca")
                .args(["cacert", "cacertdir"])
                .multiple(true),
        )
        .arg(tls_file("cert", "FILE", "The client certificate").requires("key"))
        .arg(tls_file("key", "FILE", "The client's private key").requires("cert"))
        .arg(option("sni", "HOST", "The TLS server name").requires("tls-or-uri"))
        .group(
            ArgGroup::new("tls-or-uri")
                .args(["tls", "uri"])
                .multiple(true),
        )
        .arg(
            option(
                "timeout",
                "SECONDS",
                "Fail if a server is silent for this long",
            )
            .value_parser(value_parser!(u32).range(1..))
            .default_value("60"),
        )
        .arg(
            Arg::new("help")
                .long("help")
                .help("Print help")
                .action(ArgAction::Help),
        )
}

fn preflight_command() -> Command {
    client_command("preflight")
        .about("Lists what a running Redis uses that Slotwise would refuse or do differently")
        .after_help("It only reads. The exit status is 0 if every check ran and found nothing.")
}

fn backup_command() -> Command {
    client_command("backup")
        .about("Writes a verified snapshot of a running server, or of every primary of a cluster")
        .arg(operand(
            "OUT",
            "The file to write, or - for standard output; with --cluster, a new or empty directory",
        ))
        .arg(compress_option())
        .arg(flag(
            "cluster",
            "Back up every primary of the server's cluster",
        ))
        .arg(flag("single-node", "Back up only this node of a cluster").conflicts_with("cluster"))
        .arg(
            flag(
                "allow-partial",
                "With --cluster: succeed even if some hash slots have no node",
            )
            .requires("cluster"),
        )
        .arg(flag(
            "progress",
            "Show the progress bar even if standard error is not a terminal",
        ))
        .arg(
            flag(
                "force",
                "Replace the file OUT once the new backup is complete",
            )
            .conflicts_with("cluster"),
        )
}

fn restore_command() -> Command {
    Command::new("restore")
        .about("Restores a backup, or an AOF up to a timestamp or a command, into a data directory")
        .arg(operand("SOURCE", "A backup, - for standard input, a cluster backup, or a data or AOF directory"))
        .arg(
            operand("DIR", "The data directory to restore into, created if missing [default: the configuration's 'dir']")
                .required(false)
                .required_unless_present_any(["config", "SERVER-OPTION"]),
        )
        .arg(
            option("config", "FILE", "The server's configuration file, which gives the directory and the file names")
                .value_parser(value_parser!(PathBuf)),
        )
        .arg(
            Arg::new("SERVER-OPTION")
                .help("Options on the server's command line, which override its configuration file")
                .num_args(1..)
                .last(true)
                .value_parser(value_parser!(OsString)),
        )
        .arg(time_option("time", "Restore the AOF as it was at this time"))
        .arg(
            option(
                "before",
                "ID|NAME",
                "Restore the AOF to just before a command: an ID from 'log', or a command name that occurs once",
            )
            .conflicts_with("time"),
        )
        .arg(
            option("node", "N", "Restore only this node of a cluster backup, directly into DIR")
                .value_parser(value_parser!(usize)),
        )
        .arg(option("dbfilename", "NAME", "The server's snapshot file name [default: dump.rdb]"))
        .arg(option("cluster-config-file", "NAME", "The server's cluster configuration file [default: nodes.conf]"))
        .arg(flag("force", "Move the server's data files in DIR to a subdirectory"))
        .arg(partial_flag())
        .after_help(TIME_HELP)
}

fn log_command() -> Command {
    Command::new("log")
        .about("Lists the commands in an AOF with their time, ID and database, oldest first")
        .arg(operand("DIR", "A server's data directory or AOF directory"))
        .arg(time_option("since", "Only commands at this time or later"))
        .arg(time_option("until", "Only commands at this time or earlier"))
        .arg(
            option("command", "NAME", "Only these commands, as logged; separate names with commas")
                .value_delimiter(',')
                .action(ArgAction::Append),
        )
        .arg(
            option(
                "key",
                "PATTERN",
                "Only commands with a key that matches this glob pattern, and FLUSHALL, FLUSHDB and SWAPDB",
            )
            .value_parser(value_parser!(OsString)),
        )
        .arg(flag("full", "Do not abbreviate long commands"))
        .after_help(TIME_HELP)
}

fn command_line() -> Command {
    let name = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help);
    let where_ = "A server's data directory, a Slotwise or Redis AOF directory, a single file, or - for a snapshot on standard input";
    Command::new("slotwise-dump").arg(option("tier-dir", "DIR", "Keep loaded values in a scratch file in DIR, for data sets larger than memory").value_parser(value_parser!(PathBuf)).global(true))
        .version(env!("CARGO_PKG_VERSION"))
        .about("Backs up and restores servers; inspects, repairs and converts RDB and AOF files")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([backup_command(), restore_command(), log_command(), preflight_command()])
        .subcommand(
            Command::new("merge")
                .about("Merges the files into one RDB snapshot")
                .arg(operand("DIR", where_))
                .arg(operand("OUT.rdb", "The snapshot to write, or - for standard output"))
                .arg(compress_option())
                .arg(flag("force", "Overwrite OUT.rdb if it exists")).arg(partial_flag()),
        )
        .subcommand(
            Command::new("export")
                .about("Creates a data directory that redis-server loads with either 'appendonly yes' or 'no'")
                .arg(operand("DIR|FILE", where_))
                .arg(operand("OUT", "The output directory, created if missing"))
                .arg(name(
                    "appendfilename",
                    "Redis's AOF file name [default: appendonly.aof]",
                ))
                .arg(name(
                    "appenddirname",
                    "Redis's AOF directory name [default: appendonlydir]",
                ))
                .arg(name("dbfilename", "Redis's snapshot file name [default: dump.rdb]"))
                .arg(flag("force", "Overwrite existing Redis files in OUT")).arg(partial_flag()),
        )
        .subcommand(
            Command::new("info")
                .about("Shows the format and contents of the files")
                .arg(operand("DIR|FILE", where_)),
        )
        .subcommand(
            Command::new("check")
                .about("Checks data files or a cluster backup for corruption, and reports what startup would discard")
                .arg(operand("DIR", where_))
                .arg(flag(
                    "fix",
                    "Repair by discarding that data, after backing up each changed file",
                ))
                .arg(flag("yes", "Do not ask for confirmation"))
                .arg(flag("allow-partial", "Succeed if a server can start, even if it discards data").conflicts_with("fix")),
        )
}

fn main() -> ExitCode {
    slotwise::declare_commands();
    program::run(run)
}

fn run() -> ExitCode {
    env_logger::Builder::new()
        .filter_level(log::LevelFilter::Warn)
        .format(|out, record| writeln!(out, "{}", record.args()))
        .init();
    let matches = command_line().get_matches();
    backup::warn_near_memory_limit();
    if let Some(Err(text)) = matches
        .get_one::<PathBuf>("tier-dir")
        .map(|it| slotwise_recovery::tool::use_tier_dir(it))
    {
        errln!("{text}");
        return ExitCode::FAILURE;
    }
    let outcome = match matches.subcommand() {
        Some(("backup", matches)) => run_backup(matches),
        Some(("restore", matches)) => run_restore(matches),
        Some(("preflight", matches)) => run_preflight(matches),
        Some(("log", matches)) => run_log(matches),
        Some(("merge", matches)) => merge(matches),
        Some(("export", matches)) => run_export(matches),
        Some(("info", matches)) => run_info(matches),
        Some(("check", matches)) => run_check(matches),
        _ => Ok(false), // clap has refused it
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(text) => {
            errln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn path<'a>(matches: &'a ArgMatches, name: &str) -> &'a Path {
    matches.get_one::<PathBuf>(name).expect("clap requires it")
}

/// The operand that names the data to read.
fn source<'a>(matches: &'a ArgMatches, name: &str) -> Result<&'a Path, String> {
    let path = path(matches, name);
    backup::refuse_incomplete(path).map(|()| path)
}

/// Prints the result of writing `out`. A stream may be standard output, which must carry only the snapshot.
fn report(out: &Path, text: &str) {
    match is_stream(out) {
        true => errln!("{text}"),
        false => outln!("{text}"),
    }
}

fn value<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> Option<T> {
    matches.get_one(name).cloned()
}

fn value_or_default<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> T {
    value(matches, name).expect("it has a default")
}

fn partial(matches: &ArgMatches) -> Partial {
    match matches.get_flag("allow-partial") {
        true => Partial::Allow,
        false => Partial::Refuse,
    }
}

fn compression(matches: &ArgMatches, out: &Path) -> Compression {
    let of_name = || Compression::named(out.extension()?.to_str()?);
    value(matches, "compress")
        .or_else(of_name)
        .unwrap_or(Compression::None)
}

/// Options override the parts of `uri`.
fn access(matches: &ArgMatches, uri: Uri) -> Result<Access, String> {
    let mut files = Config::default();
    files.tls_ca_cert_file = value(matches, "cacert");
    files.tls_ca_cert_dir = value(matches, "cacertdir");
    files.tls_cert_file = value(matches, "cert");
    files.tls_key_file = value(matches, "key");
    let is_tls = matches.get_flag("tls") || uri.tls;
    if is_tls && !matches.contains_id("ca") {
        return Err("rediss:// needs --cacert or --cacertdir".to_owned());
    }
    if !is_tls
        && ["ca", "cert", "sni"]
            .iter()
            .any(|id| matches.contains_id(id))
    {
        return Err("The TLS options need rediss:// or --tls".to_owned());
    }
    let tls = is_tls.then(|| tls::of_client(&files));
    let from_environment = || std::env::var_os("REDISCLI_AUTH").filter(|it| !it.is_empty());
    let password = value(matches, "pass")
        .or(uri.password.filter(|it| !it.is_empty()).map(OsString::from))
        .or_else(from_environment);
    let user = value(matches, "user").or(uri.user);
    if user.is_some() && password.is_none() {
        return Err("--user needs a password: give it in REDISCLI_AUTH or with --pass".to_owned());
    }
    Ok(Access {
        user,
        password: password.map(OsString::into_vec),
        tls: tls.transpose().map_err(|error| error.to_string())?,
        sni: value(matches, "sni"),
        timeout: Duration::from_secs(value_or_default::<u32>(matches, "timeout").into()),
    })
}

/// The server that the options of `client_command` name.
fn target(matches: &ArgMatches) -> Result<(Address, Access), String> {
    // Not parsed by clap, whose error would quote the password.
    let uri = value::<String>(matches, "uri")
        .map(|text| Uri::parse(&text))
        .transpose()?;
    let port = uri
        .as_ref()
        .map_or(value_or_default(matches, "port"), |uri| uri.port);
    let mut uri = uri.unwrap_or_default();
    let address = match value(matches, "socket") {
        Some(path) => Address::Unix(path),
        None => Address::Tcp(
            uri.host.take().unwrap_or(value_or_default(matches, "host")),
            port,
        ),
    };
    Ok((address, access(matches, uri)?))
}

fn run_preflight(matches: &ArgMatches) -> Result<bool, String> {
    let (address, access) = target(matches)?;
    let report = backup::preflight(&address, &access)?;
    outln!("{report}");
    Ok(report.problems() == 0)
}

fn run_backup(matches: &ArgMatches) -> Result<bool, String> {
    let ((address, access), out) = (target(matches)?, path(matches, "OUT"));
    let (compression, force) = (compression(matches, out), matches.get_flag("force"));
    let progress = Progress::new(matches.get_flag("progress") || io::stderr().is_terminal());
    let files = match matches.get_flag("cluster") {
        true => backup::back_up_cluster(
            &address,
            &access,
            out,
            compression,
            partial(matches),
            &progress,
        ),
        false => backup::back_up(
            &address,
            &access,
            out,
            compression,
            force,
            matches.get_flag("single-node"),
            &progress,
        )
        .map(|summary| vec![(out.to_owned(), summary)]),
    };
    progress.finish(files.is_ok());
    for (file, summary) in files? {
        let verified = match summary.was_unchecked {
            true => "structure verified (the server has 'rdbchecksum no')",
            false => "structure and checksum verified",
        };
        let (name, keys, bytes) = (file.display(), summary.keys, summary.bytes);
        let unit = match compression {
            Compression::None => "bytes",
            _ => "bytes before compression",
        };
        report(
            out,
            &format!("{name}: {keys} keys, {bytes} {unit}, {verified}"),
        );
    }
    Ok(true)
}

fn settings(matches: &ArgMatches) -> Result<Settings, String> {
    // `./` keeps a file name with a leading dash from being taken for an option.
    let file = value::<PathBuf>(matches, "config").map(|file| match file.as_os_str().as_bytes() {
        [b'-', _, ..] => Path::new(".").join(file).into_os_string(),
        _ => file.into_os_string(),
    });
    let options = matches
        .get_many::<OsString>("SERVER-OPTION")
        .unwrap_or_default();
    let arguments: Vec<Vec<u8>> = file
        .into_iter()
        .chain(options.cloned())
        .map(OsString::into_vec)
        .collect();
    let server = (!arguments.is_empty()).then(|| startup::config_of(&arguments));
    Ok(Settings {
        server: server.transpose()?,
        dir: value(matches, "DIR"),
        dbfilename: value(matches, "dbfilename"),
        cluster_config_file: value(matches, "cluster-config-file"),
    })
}

fn run_restore(matches: &ArgMatches) -> Result<bool, String> {
    let time = value(matches, "time").map(Point::Time);
    let options = RestoreOptions {
        point: time.or_else(|| value(matches, "before").map(Point::Before)),
        node: value(matches, "node"),
        settings: settings(matches)?,
        force: matches.get_flag("force"),
        partial: partial(matches),
    };
    let restored = backup::restore(path(matches, "SOURCE"), &options)?;
    for one in &restored {
        let slots = one
            .node
            .as_ref()
            .map(|(_, slots)| format!(", hash slots {slots}"));
        outln!(
            "{}: {} keys{}",
            one.directory.display(),
            one.keys,
            slots.unwrap_or_default()
        );
        for (from, to) in &one.moved {
            outln!("Moved {} to {}", from.display(), to.display());
        }
        if let Some(note) = check::databases_note(one.databases) {
            outln!("{note}");
        }
    }
    let (first, name) = (&restored[0], &restored[0].snapshot_name);
    match &first.node {
        Some((file, _)) => outln!(
            "Start a server with 'cluster-enabled yes', 'dbfilename {name}' and 'cluster-config-file {}' in each node's directory, then join them with CLUSTER MEET.",
            file.strip_prefix(&first.directory)
                .unwrap_or(file)
                .display()
        ),
        None => outln!("Start the server with this directory as 'dir', and 'dbfilename {name}'."),
    }
    Ok(true)
}

fn run_log(matches: &ArgMatches) -> Result<bool, String> {
    let names = matches.get_many::<String>("command").unwrap_or_default();
    let filter = Filter {
        since_ms: value(matches, "since"),
        until_ms: value(matches, "until"),
        names: names.cloned().collect(),
        key: value(matches, "key").map(OsString::into_vec),
        full: matches.get_flag("full"),
    };
    let mut out = BufWriter::new(io::stdout().lock());
    let (mut written, mut is_empty) = (Ok(()), true);
    let defects = history::list(path(matches, "DIR"), &filter, |entry| {
        (written, is_empty) = (writeln!(out, "{entry}"), false);
        match written {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    })?;
    if is_empty {
        errln!("No logged command matches.");
    }
    finish_listing(written.and_then(|()| out.flush()), &defects)
}

fn run_info(matches: &ArgMatches) -> Result<bool, String> {
    let description = inspect::info(source(matches, "DIR|FILE")?)?;
    let mut out = io::stdout().lock();
    let written = out.write_all(description.text.as_bytes());
    finish_listing(written.and_then(|()| out.flush()), &description.problems)
}

/// The outcome of a subcommand whose job is to print what it has read, given the problems of its input.
fn finish_listing(written: io::Result<()>, problems: &[String]) -> Result<bool, String> {
    match written {
        // A reader such as `head` closes the pipe on purpose, and needs no message.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(format!("Can't write to standard output: {error}")),
        Ok(()) if problems.is_empty() => Ok(true),
        Ok(()) => Err(format!(
            "{}\nThe files are incomplete or corrupt, so the output may be incomplete too.",
            problems.join("\n")
        )),
    }
}

fn merge(matches: &ArgMatches) -> Result<bool, String> {
    let out = path(matches, "OUT.rdb");
    let written = export::merge(
        source(matches, "DIR")?,
        out,
        compression(matches, out),
        matches.get_flag("force"),
        partial(matches),
    )?;
    report(
        out,
        &format!(
            "{}: {} keys\n{}",
            out.display(),
            written.keys,
            describe(&written)
        ),
    );
    let beside = out.parent().unwrap_or(Path::new("."));
    if let Some(file) = export::passed_over(beside).filter(|_| !is_stream(out)) {
        outln!(
            "With 'appendonly yes', Redis loads '{}' instead of this snapshot. Use 'slotwise-dump export' to create files that it loads.",
            file.display()
        );
    }
    Ok(true)
}

fn run_export(matches: &ArgMatches) -> Result<bool, String> {
    let usual = Names::default();
    let name =
        |name: &str, usual: String| matches.get_one::<String>(name).cloned().unwrap_or(usual);
    let names = Names {
        snapshot: name("dbfilename", usual.snapshot),
        log_directory: name("appenddirname", usual.log_directory),
        log: name("appendfilename", usual.log),
    };
    let out = path(matches, "OUT");
    let written = export::export(
        source(matches, "DIR|FILE")?,
        out,
        &names,
        matches.get_flag("force"),
        partial(matches),
    )?;
    outln!(
        "{}: {} keys. Load them with redis-server --dir {0}",
        out.display(),
        written.keys
    );
    outln!("{}", describe(&written));
    Ok(true)
}

fn describe(written: &Written) -> String {
    let mut lines = vec![
        format!("Read from {}", written.source.display()),
        format!(
            "RDB version {}: needs {}.",
            written.version,
            written.readers()
        ),
    ];
    let modules = written.modules.iter();
    lines.extend(modules.map(|name| format!("Some keys need the module {name}.")));
    lines.extend(check::databases_note(written.databases));
    lines.join("\n")
}

/// Checks without the warnings of recovery, which describe changes that a check does not make.
fn check_quietly(path: &Path, is_locked: bool) -> Result<check::Findings, String> {
    log::set_max_level(log::LevelFilter::Error);
    let findings = match backup::is_cluster_backup(path) {
        true => backup::check_cluster(path),
        false if is_locked => check::check_locked(path),
        false => check::check(path),
    };
    log::set_max_level(log::LevelFilter::Warn);
    findings
}

fn run_check(matches: &ArgMatches) -> Result<bool, String> {
    let path = path(matches, "DIR");
    let _locks = if matches.get_flag("fix") && !backup::is_cluster_backup(path) {
        check::lock(path)?
    } else {
        if check::is_live(path) {
            outln!(
                "A server is writing these files: a write or rewrite in progress can look like corruption."
            );
        }
        Vec::new()
    };
    let findings = check_quietly(path, matches.get_flag("fix"))?;
    for note in &findings.notes {
        outln!("Note: {note}");
    }
    if findings.is_clean() {
        let rest = if findings.notes.is_empty() {
            ""
        } else {
            " else"
        };
        outln!("Everything{rest} is OK.");
        return Ok(true);
    }
    for line in &findings.lines {
        outln!("{line}");
    }
    outln!(
        "{}",
        match findings.stops_start {
            true => "A server cannot start with these files.",
            false =>
                "A server can start with these files, but they have the problems listed above.",
        }
    );
    let is_accepted = partial(matches) == Partial::Allow && !findings.stops_start;
    let Some(mend) = findings.mend else {
        if matches.get_flag("fix") {
            outln!("--fix cannot repair that. Nothing was changed.");
        }
        return Ok(is_accepted);
    };
    outln!("--fix would back up each affected file, then:");
    for line in mend.describe() {
        outln!("  {line}");
    }
    if !matches.get_flag("fix") {
        return Ok(is_accepted);
    }
    if !matches.get_flag("yes") {
        program::print("Make sure that no server is using the files. Continue? [y/N]: ");
        let mut answer = String::new();
        let read = io::stdin().lock().read_line(&mut answer);
        if read.is_err() || !answer.trim().eq_ignore_ascii_case("y") {
            outln!("Nothing was changed.");
            return Ok(false);
        }
    }
    let copies = mend
        .apply()
        .map_err(|error| format!("Repair failed: {error}"))?;
    for copy in copies {
        outln!("Backup: {}", copy.display());
    }
    let after = check_quietly(path, true)?;
    if !after.is_clean() {
        let verdict = match after.stops_start {
            true => "A server still cannot start with these files.",
            false => "A server can start now, but --fix cannot repair these problems.",
        };
        return Err(format!("{}\n{verdict}", after.lines.join("\n")));
    }
    outln!("Done.");
    Ok(true)
}
