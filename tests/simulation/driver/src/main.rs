//! The command line. Each seed runs in a process of its own, which shares one CPU with its servers.

mod availability;
mod checker;
mod connection;
mod console;
mod coverage;
mod data_files;
mod deletions;
mod executor;
mod faults;
mod founding;
mod group;
mod health;
mod hot_keys;
mod machine;
mod operator;
mod runbook;
mod scenario;
mod setup;
mod throttling;
mod users;
mod verbs;
mod waits;
mod workload;
mod world;
mod write_burst;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::{env, fs, thread};

const USAGE: &str = "usage: simulate SERVER SEED|FROM-TO [OPTION]...
  FROM-TO excludes TO. Odd seeds use the lossless mode.
  --mode default|lossless   skip the seeds of the other mode
  --fault NAME              inject this fault in every round, and skip the seeds that cannot have it
  --waits                   force long commands, cold values, pauses and other waits, and skip the seeds without a cluster
  --group                   run standalone groups, from their first start, with every seed
  --throttle                run many writers against a slow link, with throttling on and without the other faults
  --jobs N                  seeds to run in parallel (default: one per CPU)
  --twice                   run each seed twice, and fail if the traces differ
  --covering                fail unless the seeds reach every event of the summary
  --brief                   omit the logs of failing seeds
  --verbose                 print the logs of passing seeds too, and all requests";

/// Set for the process that runs one seed: its scratch directory.
const DIRECTORY: &str = "SIMULATION_DIRECTORY";

#[derive(Default)]
struct Options {
    server: PathBuf,
    seeds: Range<u64>,
    lossless: Option<bool>,
    fault: Option<faults::Fault>,
    jobs: Option<usize>,
    waits: bool,
    group: bool,
    throttle: bool,
    twice: bool,
    covering: bool,
    brief: bool,
    verbose: bool,
}

impl Options {
    /// The options that change what a seed does.
    fn seed_options(&self) -> String {
        let fault = self
            .fault
            .map_or(String::new(), |it| format!(" --fault {it:?}"));
        let flags = [
            (self.waits, " --waits"),
            (self.group, " --group"),
            (self.throttle, " --throttle"),
        ];
        let given = flags.into_iter().filter(|(is_given, _)| *is_given);
        given.fold(fault, |options, (_, flag)| options + flag)
    }
}

#[derive(Default)]
struct Totals {
    passed: u64,
    failed: Vec<u64>,
    events: BTreeMap<String, u64>,
}

fn main() -> ExitCode {
    let Some(options) = parse(env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if let Some(directory) = env::var_os(DIRECTORY) {
        machine::prepare(Path::new(&directory), &options.server);
        if options.throttle {
            throttling::run(options.seeds.start, options.verbose);
            return ExitCode::SUCCESS;
        }
        scenario::run(&world::World::new(
            options.seeds.start,
            options.verbose,
            options.fault,
            options.waits,
            options.group,
        ));
        return ExitCode::SUCCESS;
    }
    let totals = run_all(&options);
    let mut is_success = totals.passed > 0 && totals.failed.is_empty();
    for (event, count) in &totals.events {
        let is_missing = options.covering && *count == 0;
        println!(
            "{count:>10} {event}{}",
            if is_missing { ": NOT REACHED" } else { "" }
        );
        is_success &= !is_missing;
    }
    let verdict = if is_success { "ok" } else { "FAILED" };
    println!(
        "test result: {verdict}. {} passed; {} failed {:?}",
        totals.passed,
        totals.failed.len(),
        totals.failed
    );
    ExitCode::from(u8::from(!is_success))
}

fn parse(mut args: impl Iterator<Item = String>) -> Option<Options> {
    let server = fs::canonicalize(args.next()?)
        .inspect_err(|error| eprintln!("SERVER: {error}"))
        .ok()?;
    let seeds = args.next()?;
    let seeds = match seeds.split_once('-') {
        Some((from, to)) => from.parse().ok()?..to.parse().ok()?,
        None => seeds.parse().ok().map(|seed| seed..seed + 1)?,
    };
    let mut options = Options {
        server,
        seeds,
        ..Options::default()
    };
    while let Some(option) = args.next() {
        match option.as_str() {
            "--mode" => match args.next()?.as_str() {
                "default" => options.lossless = Some(false),
                "lossless" => options.lossless = Some(true),
                _ => return None,
            },
            "--fault" => options.fault = Some(faults::Fault::named(&args.next()?)?),
            "--jobs" => options.jobs = Some(args.next()?.parse().ok()?),
            "--waits" => options.waits = true,
            "--group" => options.group = true,
            "--throttle" => options.throttle = true,
            "--twice" => options.twice = true,
            "--covering" => options.covering = true,
            "--brief" => options.brief = true,
            "--verbose" => options.verbose = true,
            _ => return None,
        }
    }
    let selects_seeds =
        options.group || options.waits || options.fault.is_some() || options.lossless.is_some();
    (!(options.group && options.waits || options.throttle && selects_seeds)).then_some(options)
}

fn run_all(options: &Options) -> Totals {
    let is_selected = |seed: &u64| {
        let setup = setup::Setup::choose(*seed, options.waits, options.group).0;
        options
            .lossless
            .is_none_or(|it| it == (setup.mode == setup::Mode::Lossless))
            && options.fault.is_none_or(|it| it.suits(&setup))
            && !(options.waits && setup.mode == setup::Mode::Standalone)
    };
    let seeds = Mutex::new(options.seeds.clone().filter(is_selected));
    let totals = Mutex::new(Totals::default());
    let work = |job| {
        for seed in std::iter::from_fn(|| seeds.lock().unwrap().next()) {
            let mut outcome = run_seed(options, seed, job);
            if options.twice && outcome.is_ok() && outcome != run_seed(options, seed, job) {
                outcome = Err("two runs had different traces".to_owned());
            }
            totals.lock().unwrap().add(options, seed, outcome);
        }
    };
    let cpus = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for job in 0..options.jobs.unwrap_or(cpus) {
            scope.spawn(move || work(job));
        }
    });
    totals.into_inner().unwrap()
}

/// Returns the trace hash and the event counts, or the report of a failure.
fn run_seed(options: &Options, seed: u64, job: usize) -> Result<String, String> {
    // The servers see this path, so its length is fixed.
    let directory = format!(
        "/dev/shm/slotwise-simulation-{:08}-{job:04}",
        std::process::id()
    );
    fs::create_dir(&directory).expect("cannot create a directory in /dev/shm");
    let output = Command::new(env::current_exe().unwrap())
        .arg(&options.server)
        .arg(seed.to_string())
        .args(options.verbose.then_some("--verbose"))
        .args(options.seed_options().split_whitespace())
        .env(DIRECTORY, &directory)
        .output()
        .unwrap();
    fs::remove_dir_all(&directory).unwrap();
    let report = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        return Err(report.into_owned());
    }
    print!("{report}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl Totals {
    fn add(&mut self, options: &Options, seed: u64, outcome: Result<String, String>) {
        match outcome {
            Ok(summary) => {
                self.passed += 1;
                for (count, event) in summary.lines().filter_map(|it| it.split_once(' ')) {
                    *self.events.entry(event.to_owned()).or_default() +=
                        count.parse::<u64>().unwrap();
                }
            }
            Err(report) => {
                self.failed.push(seed);
                let (details, reason) =
                    report.trim_end().rsplit_once('\n').unwrap_or(("", &report));
                if !options.brief {
                    println!(
                        "{details}\nReplay: tools/simulate.sh {} {seed}{}",
                        options.server.display(),
                        options.seed_options()
                    );
                }
                println!("FAILED seed {seed}: {reason}");
            }
        }
    }
}
