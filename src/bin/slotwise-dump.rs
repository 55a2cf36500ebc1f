//! `slotwise-dump`: backs up and restores servers; inspects, converts and repairs persistence files.
//!
//! All the work is the library's (`backup/`, `recovery/`); this is its command line.

use std::ffi::OsString;
use std::io::{BufRead, BufWriter, ErrorKind, IsTerminal, Write};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use slotwise::backup::{self, Access, Address, Progress, RestoreOptions};
use slotwise::config::Config;
use slotwise::recovery::export::{self, Names, Written};
use slotwise::recovery::history::{self, Filter, Point};
use slotwise::recovery::{check, inspect};
use slotwise::tls;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const TIME_HELP: &str = "TIME is 'YYYY-MM-DD HH:MM:SS[.mmm]' in local time, RFC 3339 with a UTC offset, or Unix seconds.";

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

fn backup_command() -> Command {
    let tls_file = |name, value, help| {
        option(name, value, help)
            .value_parser(value_parser!(PathBuf))
            .requires("tls")
    };
    Command::new("backup")
        .about("Writes a verified snapshot of a running server, or of every primary of a cluster")
        .disable_help_flag(true) // -h is the host, as in redis-cli
        .arg(operand(
            "OUT",
            "The file to write; with --cluster, a new or empty directory",
        ))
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
        .arg(option("sni", "HOST", "The TLS server name").requires("tls"))
        .arg(flag(
            "cluster",
            "Back up every primary of the server's cluster",
        ))
        .arg(
            option(
                "timeout",
                "SECONDS",
                "Fail if a server is silent for this long",
            )
            .value_parser(value_parser!(u32).range(1..))
            .default_value("60"),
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
        .arg(
            Arg::new("help")
                .long("help")
                .help("Print help")
                .action(ArgAction::Help),
        )
}

fn restore_command() -> Command {
    Command::new("restore")
        .about("Restores a backup, or an AOF up to a timestamp or a command, into a data directory")
        .arg(operand("SOURCE", "A backup, a cluster backup, or a data or AOF directory"))
        .arg(operand("DIR", "The data directory to restore into, created if missing"))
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
        .arg(option("dbfilename", "NAME", "The server's snapshot file name").default_value("dump.rdb"))
        .arg(flag("force", "Move existing data files in DIR to a subdirectory"))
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
    let where_ = "A server's data directory, a Slotwise or Redis AOF directory, or a single file";
    Command::new("slotwise-dump")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Backs up and restores servers; inspects, repairs and converts RDB and AOF files")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommands([backup_command(), restore_command(), log_command()])
        .subcommand(
            Command::new("merge")
                .about("Merges the files into one RDB snapshot")
                .arg(operand("DIR", where_))
                .arg(operand("OUT.rdb", "The snapshot to write"))
                .arg(flag("force", "Overwrite OUT.rdb if it exists")),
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
                .arg(flag("force", "Overwrite existing Redis files in OUT")),
        )
        .subcommand(
            Command::new("info")
                .about("Shows the format and contents of the files")
                .arg(operand("DIR|FILE", where_)),
        )
        .subcommand(
            Command::new("check")
                .about("Checks for corruption and reports what startup would discard")
                .arg(operand("DIR", where_))
                .arg(flag(
                    "fix",
                    "Repair by discarding that data, after backing up each changed file",
                ))
                .arg(flag("yes", "Do not ask for confirmation")),
        )
}

fn main() -> ExitCode {
    env_logger::Builder::new()
        .filter_level(log::LevelFilter::Warn)
        .format(|out, record| writeln!(out, "{}", record.args()))
        .init();
    let matches = command_line().get_matches();
    let outcome = match matches.subcommand() {
        Some(("backup", matches)) => run_backup(matches),
        Some(("restore", matches)) => run_restore(matches),
        Some(("log", matches)) => run_log(matches),
        Some(("merge", matches)) => merge(matches),
        Some(("export", matches)) => run_export(matches),
        Some(("info", matches)) => inspect::info(path(matches, "DIR|FILE")).map(|text| {
            print!("{text}");
            true
        }),
        Some(("check", matches)) => run_check(matches),
        _ => Ok(false), // clap has refused it
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(text) => {
            eprintln!("{text}");
            ExitCode::FAILURE
        }
    }
}

fn path<'a>(matches: &'a ArgMatches, name: &str) -> &'a Path {
    matches.get_one::<PathBuf>(name).expect("clap requires it")
}

fn value<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> Option<T> {
    matches.get_one(name).cloned()
}

fn value_or_default<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, name: &str) -> T {
    value(matches, name).expect("it has a default")
}

fn access(matches: &ArgMatches) -> Result<Access, String> {
    let mut files = Config::default();
    files.tls_ca_cert_file = value(matches, "cacert");
    files.tls_ca_cert_dir = value(matches, "cacertdir");
    files.tls_cert_file = value(matches, "cert");
    files.tls_key_file = value(matches, "key");
    let tls = matches.get_flag("tls").then(|| tls::of_client(&files));
    let from_environment = || std::env::var_os("REDISCLI_AUTH").filter(|it| !it.is_empty());
    let password = value(matches, "pass").or_else(from_environment);
    let user: Option<String> = value(matches, "user");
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

fn run_backup(matches: &ArgMatches) -> Result<bool, String> {
    let address = match value(matches, "socket") {
        Some(path) => Address::Unix(path),
        None => Address::Tcp(
            value_or_default(matches, "host"),
            value_or_default(matches, "port"),
        ),
    };
    let (access, out) = (access(matches)?, path(matches, "OUT"));
    let progress = Progress::new(matches.get_flag("progress") || std::io::stderr().is_terminal());
    let files = match matches.get_flag("cluster") {
        true => backup::back_up_cluster(&address, &access, out, &progress),
        false => backup::back_up(&address, &access, out, matches.get_flag("force"), &progress)
            .map(|summary| vec![(out.to_owned(), summary)]),
    };
    progress.finish(files.is_ok());
    for (file, summary) in files? {
        let verified = match summary.was_unchecked {
            true => "structure verified (the server has 'rdbchecksum no')",
            false => "structure and checksum verified",
        };
        println!(
            "{}: {} keys, {} bytes, {verified}",
            file.display(),
            summary.keys,
            summary.bytes
        );
    }
    Ok(true)
}

fn run_restore(matches: &ArgMatches) -> Result<bool, String> {
    let time = value(matches, "time").map(Point::Time);
    let options = RestoreOptions {
        point: time.or_else(|| value(matches, "before").map(Point::Before)),
        node: value(matches, "node"),
        snapshot_name: value_or_default(matches, "dbfilename"),
        force: matches.get_flag("force"),
    };
    let restored = backup::restore(path(matches, "SOURCE"), path(matches, "DIR"), &options)?;
    for one in &restored {
        let slots = one
            .slots
            .as_ref()
            .map(|slots| format!(", hash slots {slots}"));
        println!(
            "{}: {} keys{}",
            one.directory.display(),
            one.keys,
            slots.unwrap_or_default()
        );
        if let Some(aside) = &one.moved_to {
            println!("The earlier data files are now in {}", aside.display());
        }
        if let Some(databases) = one.databases {
            println!("The server needs 'databases {databases}' or more.");
        }
    }
    match restored.iter().any(|one| one.slots.is_some()) {
        true => println!(
            "Start a server with 'cluster-enabled yes' in each node's directory, then join them with CLUSTER MEET."
        ),
        false => println!("Start the server with this directory as 'dir'."),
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
    let mut out = BufWriter::new(std::io::stdout().lock());
    let (mut written, mut is_empty) = (Ok(()), true);
    history::list(path(matches, "DIR"), &filter, |entry| {
        (written, is_empty) = (writeln!(out, "{entry}"), false);
        match written {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    })?;
    if is_empty {
        eprintln!("No logged command matches.");
    }
    match written.and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(format!("Can't write the list: {error}"))
        }
        _ => Ok(true),
    }
}

fn merge(matches: &ArgMatches) -> Result<bool, String> {
    let out = path(matches, "OUT.rdb");
    let written = export::merge(path(matches, "DIR"), out, matches.get_flag("force"))?;
    println!("{}: {} keys", out.display(), written.keys);
    describe(&written);
    let beside = out.parent().unwrap_or(Path::new("."));
    if let Some(file) = export::passed_over(beside) {
        println!(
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
        path(matches, "DIR|FILE"),
        out,
        &names,
        matches.get_flag("force"),
    )?;
    println!(
        "{}: {} keys. Load them with redis-server --dir {0}",
        out.display(),
        written.keys
    );
    describe(&written);
    Ok(true)
}

fn describe(written: &Written) {
    println!("Read from {}", written.source.display());
    println!(
        "RDB version {}: needs {}.",
        written.version,
        written.readers()
    );
    if let Some(databases) = written.databases {
        println!("The server needs 'databases {databases}' or more.");
    }
}

/// Checks without the warnings of recovery, which describe changes that a check does not make.
fn check_quietly(path: &Path) -> Result<check::Findings, String> {
    log::set_max_level(log::LevelFilter::Error);
    let findings = check::check(path);
    log::set_max_level(log::LevelFilter::Warn);
    findings
}

fn run_check(matches: &ArgMatches) -> Result<bool, String> {
    let path = path(matches, "DIR");
    let _locks = if matches.get_flag("fix") {
        check::lock(path)?
    } else {
        if check::is_live(path) {
            println!(
                "A server is writing these files: a write or rewrite in progress can look like corruption."
            );
        }
        Vec::new()
    };
    let findings = check_quietly(path)?;
    for note in &findings.notes {
        println!("Note: {note}");
    }
    if findings.is_clean() {
        let rest = if findings.notes.is_empty() {
            ""
        } else {
            " else"
        };
        println!("Everything{rest} is OK.");
        return Ok(true);
    }
    for line in &findings.lines {
        println!("{line}");
    }
    println!(
        "{}",
        match findings.stops_start {
            true => "A server cannot start with these files.",
            false => "A server can start with these files, but discards the data listed above.",
        }
    );
    let Some(mend) = findings.mend else {
        return Ok(!findings.stops_start);
    };
    println!("--fix would back up each affected file, then:");
    for line in mend.describe() {
        println!("  {line}");
    }
    if !matches.get_flag("fix") {
        return Ok(!findings.stops_start);
    }
    if !matches.get_flag("yes") {
        print!("Make sure that no server is using the files. Continue? [y/N]: ");
        let mut answer = String::new();
        let read = std::io::stdout()
            .flush()
            .and_then(|()| std::io::stdin().lock().read_line(&mut answer));
        if read.is_err() || !answer.trim().eq_ignore_ascii_case("y") {
            println!("Nothing was changed.");
            return Ok(false);
        }
    }
    let copies = mend
        .apply()
        .map_err(|error| format!("Repair failed: {error}"))?;
    for copy in copies {
        println!("Backup: {}", copy.display());
    }
    let after = check_quietly(path)?;
    if after.stops_start {
        return Err(format!(
            "{}\nA server still cannot start with these files.",
            after.lines.join("\n")
        ));
    }
    println!("Done.");
    Ok(true)
}
