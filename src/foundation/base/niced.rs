//! Finds the niced threads that yield their CPUs to this process.
//!
//! A nice value counts only among the threads of one scheduling group (sched(7)). Between groups the kernel divides the CPUs by the
//! groups' weights, so a niced job in another container competes like any other. A process's scheduling group is its cgroup, if that
//! has the CPU controller. Otherwise it is its session, if the kernel forms autogroups.

use std::fs;
use std::path::{Path, PathBuf};

use super::control_group;

/// The threads among which nice values count.
#[derive(Debug, PartialEq, Eq)]
enum SchedulingGroup {
    Root,
    ControlGroup(PathBuf),
    /// The text of `/proc/PID/autogroup`, which has the group's number.
    Autogroup(String),
}

/// The number of runnable threads of niced processes in this process's scheduling group. It is zero if this process is niced too.
///
/// This reads a file of every process, so it must not run on a core.
pub fn yielding_threads() -> usize {
    yielding_threads_in(Path::new("/proc"))
}

fn yielding_threads_in(proc: &Path) -> usize {
    let own = proc.join("self");
    if is_niced(&own) {
        return 0;
    }
    let mounts = read(&own.join("mountinfo"));
    let has_autogroups = read(&proc.join("sys/kernel/sched_autogroup_enabled")).trim() == "1";
    let group_of =
        |process: &Path| match control_group::cpu_group(&read(&process.join("cgroup")), &mounts) {
            Some(directory) => SchedulingGroup::ControlGroup(directory),
            None if has_autogroups => SchedulingGroup::Autogroup(read(&process.join("autogroup"))),
            None => SchedulingGroup::Root,
        };
    let own_group = group_of(&own);
    numbered_entries(proc)
        .filter(|process| is_niced(process) && group_of(process) == own_group)
        .flat_map(|process| numbered_entries(&process.join("task")))
        .filter(|thread| is_runnable(thread))
        .count()
}

/// The directories of the processes in `/proc`, or of the threads in `/proc/PID/task`.
fn numbered_entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .filter(|entry| {
            entry
                .file_name()
                .as_encoded_bytes()
                .iter()
                .all(u8::is_ascii_digit)
        })
        .map(|entry| entry.path())
}

fn is_niced(process: &Path) -> bool {
    const NICE_FIELD: usize = 19;
    let nice = stat_field(process, NICE_FIELD).and_then(|field| field.parse::<i32>().ok());
    nice.is_some_and(|nice| nice > 0)
}

fn is_runnable(thread: &Path) -> bool {
    const STATE_FIELD: usize = 3;
    stat_field(thread, STATE_FIELD).is_some_and(|state| state == "R")
}

/// A field of a `stat` file, by its number in proc_pid_stat(5).
fn stat_field(directory: &Path, number: usize) -> Option<String> {
    let text = read(&directory.join("stat"));
    // The second field is the program's name in parentheses, which may contain any character.
    let (_, from_third) = text.rsplit_once(')')?;
    from_third
        .split_ascii_whitespace()
        .nth(number - 3)
        .map(str::to_owned)
}

/// The text of a file, which is empty if its process has ended.
fn read(path: &Path) -> String {
    control_group::read_if_present(path).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::control_group::tests::MockFiles;
    use super::*;

    fn stat(state: &str, nice: i32) -> String {
        format!("7 (a (b) R) {state} 1 7 7 0 -1 0 0 0 0 0 5 5 0 0 20 {nice} 2 0\n")
    }

    /// Adds a process with one runnable and one sleeping thread.
    fn add_process(files: &MockFiles, pid: &str, nice: i32, cgroup: &str, session: u32) {
        files.write(&format!("{pid}/stat"), &stat("S", nice));
        files.write(&format!("{pid}/task/1/stat"), &stat("S", nice));
        files.write(&format!("{pid}/task/2/stat"), &stat("R", nice));
        files.write(&format!("{pid}/cgroup"), cgroup);
        files.write(
            &format!("{pid}/autogroup"),
            &format!("/autogroup-{session} nice 0\n"),
        );
    }

    #[test]
    fn a_niced_process_yields_within_its_cgroup_or_else_its_session() {
        let files = MockFiles::new("niced-v2");
        files.write(
            "self/mountinfo",
            "42 32 0:39 / ROOT/v2 rw - cgroup2 cgroup2 rw\n",
        );
        add_process(&files, "self", 0, "0::/system/server", 1);
        add_process(&files, "10", 0, "0::/system/server", 1);
        add_process(&files, "11", 19, "0::/system/server", 1);
        add_process(&files, "12", 10, "0::/system/backup", 2);
        add_process(&files, "13", 10, "0::/user/build", 3);
        assert_eq!(
            yielding_threads_in(&files.0),
            3,
            "all are in the root group"
        );
        for (name, text, expected) in [
            ("sys/kernel/sched_autogroup_enabled", "1\n", 1),
            ("v2/system/cpu.weight", "100\n", 2),
            ("v2/system/server/cpu.weight", "100\n", 1),
            ("self/stat", &stat("R", 5), 0),
        ] {
            files.write(name, text);
            assert_eq!(yielding_threads_in(&files.0), expected, "{name}");
        }
    }

    #[test]
    fn a_niced_process_outside_the_container_does_not_yield() {
        let files = MockFiles::new("niced-v1");
        files.write(
            "self/mountinfo",
            "33 32 0:30 /docker/1f ROOT/cpu rw - cgroup cgroup rw,cpu\n",
        );
        files.write("cpu/cpu.shares", "1024\n");
        add_process(&files, "self", 0, "2:cpu:/docker/1f", 1);
        add_process(&files, "10", 19, "2:cpu:/docker/2e", 1);
        assert_eq!(yielding_threads_in(&files.0), 0);
        add_process(&files, "11", 19, "2:cpu:/docker/1f", 2);
        assert_eq!(yielding_threads_in(&files.0), 1);
    }
}
