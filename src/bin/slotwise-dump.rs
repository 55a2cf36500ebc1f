//! `slotwise-dump`: looks at persistence files without a server, makes one snapshot of them, mends them.
//!
//! All the work is the library's (`recovery/`); this is its command line.

use std::io::{BufRead, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, ArgAction, ArgMatches, Command};
use slotwise::recovery::export::{self, Names, Written};
use slotwise::recovery::{check, inspect};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn command_line() -> Command {
    let path = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .required(true)
            .help(help)
            .value_parser(clap::value_parser!(PathBuf))
    };
    let flag = |name: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .help(help)
            .action(ArgAction::SetTrue)
    };
    let name = |name: &'static str, help: &'static str| Arg::new(name).long(name).help(help);
    let where_ = "A server's data directory, a Slotwise or Redis AOF directory, or a single file";
    Command::new("slotwise-dump")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Inspects, repairs and converts RDB and AOF files offline")
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(
            Command::new("merge")
                .about("Merges the files into one RDB snapshot")
                .arg(path("DIR", where_))
                .arg(path("OUT.rdb", "The snapshot to write"))
                .arg(flag("force", "Overwrite OUT.rdb if it exists")),
        )
        .subcommand(
            Command::new("export")
                .about("Creates a data directory that redis-server loads with either 'appendonly yes' or 'no'")
                .arg(path("DIR|FILE", where_))
                .arg(path("OUT", "The output directory, created if missing"))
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
                .arg(path("DIR|FILE", where_)),
        )
        .subcommand(
            Command::new("check")
                .about("Checks for corruption and reports what startup would discard")
                .arg(path("DIR", where_))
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
