//! The real side of a host: its server process and its directory.

use std::cell::{Cell, RefCell};
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::{env, fs, io};

use kernel::host::address;
use kernel::with;

use crate::connection::{Connection, PORT};
use crate::executor::random;

/// Sets up what the servers inherit: a fixed address layout, and one CPU, on which thread switches are cheapest.
pub fn prepare(directory: &Path, server: &Path) {
    env::set_current_dir(directory).unwrap();
    // The lengths of the real paths would shift the stack, whose address seeds some hash maps.
    symlink(server, "slotwise").unwrap();
    symlink(server.with_file_name("slotwise-dump"), "slotwise-dump").unwrap();
    symlink(
        env::current_exe().unwrap().with_file_name("libpreload.so"),
        "preload.so",
    )
    .unwrap();
    assert!(
        Path::new("preload.so").exists(),
        "libpreload.so has not been built"
    );
    // SAFETY: the pointers are to live values, for which zeros are valid.
    unsafe {
        assert!(
            libc::personality(libc::ADDR_NO_RANDOMIZE as _) >= 0,
            "cannot disable ASLR; a seccomp filter may forbid personality(2)"
        );
        let mut cpus = std::mem::zeroed();
        libc::CPU_SET(libc::sched_getcpu() as usize, &mut cpus);
        libc::sched_setaffinity(0, size_of_val(&cpus), &cpus);
        // With this policy a woken thread does not preempt its waker, which is about to sleep anyway.
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &std::mem::zeroed());
        libc::setrlimit(libc::RLIMIT_CORE, &std::mem::zeroed());
        libc::setrlimit(
            libc::RLIMIT_NOFILE,
            &libc::rlimit {
                rlim_cur: 1024,
                rlim_max: 1024,
            },
        );
    }
}

/// The redis-cli on the PATH. A static build would ignore the preloaded library, and use the real network.
fn find_tool() -> PathBuf {
    let directories = env::var_os("PATH").unwrap_or_default();
    let mut paths = env::split_paths(&directories).map(|it| it.join("redis-cli"));
    let path = paths
        .find(|it| it.exists())
        .expect("redis-cli must be on the PATH");
    let mut header = [0; 2048];
    fs::File::open(&path)
        .unwrap()
        .read_exact(&mut header)
        .unwrap();
    assert!(
        header.windows(8).any(|it| it == b"ld-linux"),
        "{path:?} must be linked dynamically"
    );
    path
}

#[derive(Default)]
pub struct Machine {
    pub host: usize,
    /// Without cluster mode, the host that this one is meant to replicate.
    pub upstream: Cell<Option<usize>>,
    /// It has no upstream, but may not have received REPLICAOF NO ONE yet.
    pub is_being_promoted: Cell<bool>,
    /// A fault that stops or pauses the process is in progress.
    pub is_busy: Cell<bool>,
    /// Writers cannot reach it. Their uncommitted writes would hold back reads, and so hide stale ones.
    pub has_only_readers: Cell<bool>,
    /// It has been sent SHUTDOWN or SIGTERM.
    pub is_stopping: Cell<bool>,
    /// A fault of this round may have destroyed data.
    pub has_lost_data: Cell<bool>,
    /// Until this time, writes that a full disk has refused may be only in memory.
    pub unwritten_until: Cell<kernel::Time>,
    /// That of the last process, unless a signal has ended it.
    pub exit_code: Cell<Option<i32>>,
    /// How many processes have ended.
    pub exits: Cell<u64>,
    pub bus_port: Cell<u16>,
    /// An idle connection for administrative commands.
    pub connection: Cell<Option<Connection>>,
    process: RefCell<Option<Child>>,
}

impl Machine {
    pub fn new(host: usize) -> Self {
        let machine = Machine {
            host,
            bus_port: Cell::new(PORT + 10_000),
            ..Machine::default()
        };
        fs::create_dir_all(machine.path("data")).unwrap();
        fs::write(machine.path("status"), "Seccomp:\t0\n").unwrap();
        // Beside this much resident memory, changes are too small for the server to sample its allocator again, which is slow.
        fs::write(machine.path("statm"), "1000000 1000000 1000000\n").unwrap();
        machine.boot();
        machine
    }

    pub fn path(&self, name: &str) -> PathBuf {
        format!("{}/{name}", self.host).into()
    }

    pub fn boot(&self) {
        let id = format!(
            "00000000-0000-4000-8000-{:012x}\n",
            random(|it| it.bits() >> 16)
        );
        fs::write(self.path("boot_id"), id).unwrap();
        with(|kernel| {
            let host = &mut kernel.hosts[self.host];
            (host.clock.booted_at, host.clock.suspended) = (kernel.now, 0);
            host.is_powered_off = false;
            kernel.retransmit();
        });
    }

    pub fn start(&self, arguments: &str) {
        let mut arguments = format!(
            "{arguments} --bind {} --port {PORT} --cluster-port {}",
            address(self.host),
            self.bus_port.get()
        );
        if let Some(upstream) = self.upstream.get() {
            arguments += &format!(" --replicaof {} {PORT}", address(upstream));
        }
        self.spawn(
            "../../slotwise",
            &arguments,
            Stdio::null(),
            io::stderr().into(),
        );
    }

    /// Starts redis-cli, whose questions are answered with yes.
    pub fn start_tool(&self, arguments: &str) {
        if !Path::new("redis-cli").exists() {
            symlink(find_tool(), "redis-cli").unwrap();
        }
        fs::write(self.path("input"), "yes\n".repeat(3)).unwrap();
        let input = fs::File::open(self.path("input")).unwrap();
        let output = fs::File::create(self.path("output")).unwrap();
        self.spawn("../../redis-cli", arguments, input.into(), output.into());
    }

    fn spawn(&self, program: &str, arguments: &str, input: Stdio, output: Stdio) {
        let thread = with(|kernel| kernel.start_process(self.host));
        let forces_waits = with(|kernel| kernel.scheduler.worker_latency > 0);
        let process = Command::new(program)
            .args(arguments.split(' '))
            .current_dir(self.path("data"))
            .env_clear()
            .env("LD_PRELOAD", "../../preload.so")
            .env("SIMULATED_THREAD", thread.to_string())
            .envs(forces_waits.then_some(("SLOTWISE_TRACE_WAITS", "1")))
            .env("TZ", "UTC0")
            .env("_RJEM_MALLOC_CONF", "narenas:1,dirty_decay_ms:-1") // fewer page faults
            .stdin(input)
            .stdout(output)
            .stderr(kernel::shared::memory().try_clone_to_owned().unwrap())
            .spawn();
        assert!(
            self.process
                .replace(Some(process.expect("cannot start the server")))
                .is_none()
        );
        self.is_stopping.set(false);
    }

    /// Gives a stopped node another IP address, and perhaps another bus port.
    pub fn change_address(&self) {
        with(|kernel| kernel.hosts[self.host].subnet += 1);
        self.bus_port
            .set(self.bus_port.get() + random(|it| it.pick(&[0, 1])));
    }

    pub fn is_running(&self) -> bool {
        self.process.borrow().is_some()
    }

    pub fn kill(&self) {
        if let Some(process) = &mut *self.process.borrow_mut() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
        self.reap();
    }

    /// If the process has ended, tells the kernel and returns its status.
    pub fn reap(&self) -> Option<ExitStatus> {
        let status = self.process.borrow_mut().as_mut()?.try_wait().unwrap()?;
        self.process.take();
        self.exit_code.set(status.code());
        self.exits.update(|exits| exits + 1);
        with(|kernel| kernel.end_process(self.host));
        Some(status)
    }

    /// Kills the process. Each file keeps its synced bytes and a random part of the rest.
    pub fn cut_power(&self) {
        self.kill();
        with(|kernel| kernel.power_off(self.host));
        for path in files(&self.path("data")) {
            let file = fs::File::options().write(true).open(path).unwrap();
            let metadata = file.metadata().unwrap();
            with(|kernel| {
                let unsynced = kernel.hosts[self.host]
                    .disk
                    .overwritten
                    .remove(&metadata.ino());
                for (offset, length) in unsynced.into_iter().flatten() {
                    let kept = kernel.random.index(length + 1);
                    file.write_all_at(&vec![0; length - kept], offset + kept as u64)
                        .unwrap();
                }
                let synced = kernel.hosts[self.host]
                    .disk
                    .synced
                    .entry(metadata.ino())
                    .or_default();
                if kernel.random.one_in(2) {
                    *synced = kernel.random.range(*synced..metadata.len() + 1);
                }
                file.set_len(*synced).unwrap();
            });
            file.set_modified(metadata.modified().unwrap()).unwrap();
        }
    }

    pub fn has_unsynced_aof(&self) -> bool {
        let mut logs = files(&self.path("data"));
        logs.retain(|path| path.extension().is_some_and(|it| it == "aof"));
        logs.iter()
            .map(|path| path.metadata().unwrap())
            .any(|it| with(|kernel| kernel.hosts[self.host].disk.synced[&it.ino()] < it.len()))
    }

    pub fn delete_files(&self, is_lost: fn(&str) -> bool) {
        for path in files(&self.path("data")) {
            if is_lost(&path.to_string_lossy()) {
                fs::remove_file(path).unwrap();
            }
        }
    }
}

/// All files below a directory, sorted.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory)
        .unwrap()
        .map(|it| it.unwrap().path());
    let mut paths: Vec<_> = entries
        .flat_map(|it| if it.is_dir() { files(&it) } else { vec![it] })
        .collect();
    paths.sort();
    paths
}
