//! The limits that control groups put on this process: its own group's and those of all groups above it, v1 and v2.
//!
//! A limit holds for a group and everything below it, so the strictest one on the way up counts. Systemd's CPUQuota= stands
//! in the unit's own group, a Kubernetes limit in the pod's or the container's, and of both a process may see only a part.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// How many CPUs' time this process may use, as a whole number, rounded up; `None` without a limit.
pub fn cpus() -> Option<usize> {
    let read = |group: &Path, name: &str| fs::read_to_string(group.join(name)).ok();
    let newer = directories(None).into_iter().filter_map(|group| {
        let text = read(&group, "cpu.max")?;
        let (quota, period) = text.trim().split_once(' ')?;
        share(quota, period)
    });
    let older = directories(Some("cpu")).into_iter().filter_map(|group| {
        let quota = read(&group, "cpu.cfs_quota_us")?;
        let period = read(&group, "cpu.cfs_period_us")?;
        share(quota.trim(), period.trim())
    });
    newer.chain(older).min()
}

/// The CPUs that this process can expect on a saturated host, estimated from its cgroup's weight; zero if that is unknown.
///
/// The default weight is that of one ordinary thread, and counts as one CPU. With v1 the result is a Kubernetes container's CPU
/// request. With v2, container runtimes compress the scale, so larger requests are underestimated.
pub fn reserved_cpus() -> f64 {
    let groups = [directories(None), directories(Some("cpu"))].concat();
    let of = |group: &PathBuf| weight(|name| fs::read_to_string(group.join(name)).ok());
    groups.iter().find_map(of).unwrap_or(0.0)
}

/// A cgroup's CPU weight as a multiple of the default. `read` returns the text of one of its files.
fn weight(read: impl Fn(&str) -> Option<String>) -> Option<f64> {
    let scaled = |name, default: f64| Some(read(name)?.trim().parse::<f64>().ok()? / default);
    scaled("cpu.weight", 100.0).or_else(|| scaled("cpu.shares", 1024.0))
}

/// Bytes of memory that this process may use before the kernel throttles or ends it; zero without a limit.
pub fn memory_bytes() -> u64 {
    try_memory_bytes().unwrap_or(0)
}

/// Like [`memory_bytes`], for a caller that has an earlier value to fall back on.
///
/// # Errors
/// The process lacks the descriptors or the memory to read the files, so it may have a limit that it cannot see.
pub fn try_memory_bytes() -> io::Result<u64> {
    memory_bytes_of(Path::new("/proc/self"))
}

/// The memory limit of the process that has this directory in `/proc`.
fn memory_bytes_of(process: &Path) -> io::Result<u64> {
    let groups = read_if_present(&process.join("cgroup"))?;
    let mounts = read_if_present(&process.join("mountinfo"))?;
    let mut limits = Vec::new();
    for group in find(&groups, &mounts, None) {
        for name in ["memory.max", "memory.high"] {
            limits.extend(bytes(&read_if_present(&group.join(name))?));
        }
    }
    let older = find(&groups, &mounts, Some("memory"));
    for group in &older {
        limits.extend(bytes(&read_if_present(
            &group.join("memory.limit_in_bytes"),
        )?));
    }
    // With v1, the statistics reveal the limits of the groups above the mounted one, such as that of an ECS task.
    if let Some(group) = older.first() {
        let statistics = read_if_present(&group.join("memory.stat"))?;
        let mut lines = statistics.lines();
        let inherited = lines.find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
        limits.extend(inherited.and_then(bytes));
    }
    Ok(limits
        .into_iter()
        .filter(|limit| *limit > 0)
        .min()
        .unwrap_or(0))
}

/// The text of a file, which is empty if the file is missing or forbidden. Only a temporary shortage is an error.
pub(super) fn read_if_present(path: &Path) -> io::Result<String> {
    match fs::read(path) {
        // Any mount point may have a name that is not UTF-8.
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) => match error.raw_os_error() {
            Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM) => Err(error),
            _ => Ok(String::new()),
        },
    }
}

/// The control group within which the kernel schedules a process's threads: the lowest one that has a CPU weight. `None` stands for
/// the root group. See [`find`] for the arguments.
pub(super) fn cpu_group(groups: &str, mounts: &str) -> Option<PathBuf> {
    let location = locate(groups, mounts, Some("cpu")).or_else(|| locate(groups, mounts, None))?;
    let Some(below) = location.below_mount else {
        return Some(location.group.into()); // its files are out of sight, but its name tells it from others
    };
    let mut directories = below
        .ancestors()
        .map(|part| location.mount_point.join(part));
    directories.find(|directory| {
        let has = |name| directory.join(name).exists();
        // The root group of v1 has a weight too, but it alone has a release agent.
        has("cpu.weight") || has("cpu.shares") && !has("release_agent")
    })
}

/// A limit of memory. None is `max`, and in v1 the largest number of whole pages.
fn bytes(text: &str) -> Option<u64> {
    let bytes: u64 = text.trim().parse().ok()?;
    (bytes < i64::MAX as u64 / 2).then_some(bytes)
}

/// CPUs that a quota for each period comes to, rounded up. No quota is `max`, and -1 in v1.
fn share(quota: &str, period: &str) -> Option<usize> {
    let quota: u64 = quota.parse().ok()?;
    let period: u64 = period.parse().ok()?;
    (period > 0).then(|| quota.div_ceil(period).max(1) as usize)
}

/// The directories of this process's group and of those above it, lowest first: of a controller of v1, or of v2.
fn directories(controller: Option<&str>) -> Vec<PathBuf> {
    let read = |path| read_if_present(Path::new(path)).unwrap_or_default();
    let (groups, mounts) = (read("/proc/self/cgroup"), read("/proc/self/mountinfo"));
    find(&groups, &mounts, controller)
}

/// `groups` is /proc/self/cgroup: lines such as `4:cpu,cpuacct:/a/b`, that of v2 being `0::/a/b`. `mounts` is
/// /proc/self/mountinfo, whose lines name the group that is mounted, and where: a container sees its own part only.
fn find(groups: &str, mounts: &str, controller: Option<&str>) -> Vec<PathBuf> {
    let Some(location) = locate(groups, mounts, controller) else {
        return Vec::new();
    };
    // Where the group lies outside of what is mounted, the mounted one is all there is to see.
    let ancestors = location.below_mount.unwrap_or(Path::new("")).ancestors();
    ancestors
        .map(|part| location.mount_point.join(part))
        .collect()
}

/// Where the files of a process's group are.
struct Location<'a> {
    /// The group's name.
    group: &'a Path,
    mount_point: &'a Path,
    /// The group's directory relative to the mount point; `None` if the group lies outside of what is mounted.
    below_mount: Option<&'a Path>,
}

/// Locates the group of a controller of v1, or that of v2. See [`find`] for the arguments.
fn locate<'a>(groups: &'a str, mounts: &'a str, controller: Option<&str>) -> Option<Location<'a>> {
    let has = |list: &str| match controller {
        Some(controller) => list.split(',').any(|one| one == controller),
        None => list.is_empty(),
    };
    let group = groups.lines().find_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        has(controllers).then_some(path)
    });
    let mount = mounts.lines().find_map(|line| {
        let (place, kind) = line.split_once(" - ")?;
        let mut kind = kind.split(' ');
        let is_it = match controller {
            Some(_) => kind.next()? == "cgroup" && has(kind.nth(1)?),
            None => kind.next()? == "cgroup2",
        };
        let mut place = place.split(' ').skip(3);
        is_it.then_some((place.next()?, place.next()?))
    });
    let group = Path::new(group?);
    let (root, mount_point) = mount?;
    let stays_inside = |below: &&Path| below.components().all(|part| part.as_os_str() != "..");
    Some(Location {
        group,
        mount_point: Path::new(mount_point),
        below_mount: group.strip_prefix(root).ok().filter(stays_inside),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A temporary directory that stands in for `/proc` and the cgroup mounts. In the text of a file, `ROOT` stands for its path.
    pub(in crate::base) struct MockFiles(pub PathBuf);

    impl MockFiles {
        pub fn new(test: &str) -> Self {
            let name = format!("slotwise-{test}-{}", std::process::id());
            MockFiles(std::env::temp_dir().join(name))
        }

        pub fn write(&self, name: &str, text: &str) {
            let path = self.0.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text.replace("ROOT", self.0.to_str().unwrap())).unwrap();
        }
    }

    impl Drop for MockFiles {
        fn drop(&mut self) {
            _ = fs::remove_dir_all(&self.0);
        }
    }

    const MOUNTS: &str = "\
33 32 0:30 / /sys/fs/cgroup/cpu rw,relatime - cgroup cgroup rw,cpu,cpuacct
36 32 0:33 /docker/1f /sys/fs/cgroup/memory rw,relatime shared:9 - cgroup cgroup rw,memory
42 32 0:39 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw";
    const GROUPS: &str =
        "4:memory:/docker/1f\n2:cpu,cpuacct:/system.slice/redis.service\n0::/../other";

    #[test]
    fn a_group_is_found_with_all_above_it() {
        let found = |controller| {
            let found = find(GROUPS, MOUNTS, controller);
            let shown = found.iter().map(|path| path.display().to_string());
            shown.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            found(Some("cpu")),
            "/sys/fs/cgroup/cpu/system.slice/redis.service /sys/fs/cgroup/cpu/system.slice /sys/fs/cgroup/cpu/"
        );
        assert_eq!(found(Some("memory")), "/sys/fs/cgroup/memory/");
        assert_eq!(found(None), "/sys/fs/cgroup/unified/");
        assert_eq!(found(Some("cpuset")), "");
    }

    #[test]
    fn a_quota_is_rounded_up_to_whole_cpus() {
        assert_eq!(share("150000", "100000"), Some(2));
        assert_eq!(share("20000", "100000"), Some(1));
        assert_eq!(share("max", "100000"), None);
        assert_eq!(share("-1", "100000"), None);
    }

    #[test]
    fn no_limit_of_memory_is_written_in_two_ways() {
        assert_eq!(bytes("268435456\n"), Some(268_435_456));
        assert_eq!(bytes("max\n"), None);
        assert_eq!(bytes("9223372036854771712\n"), None);
    }

    #[test]
    fn a_container_of_v1_has_the_memory_limit_of_a_parent_that_it_cannot_see() {
        let files = MockFiles::new("memory-v1");
        let limit = || memory_bytes_of(&files.0.join("self")).unwrap();
        files.write("self/cgroup", "4:memory:/ecs/task/container\n");
        files.write(
            "self/mountinfo",
            "36 32 0:33 /ecs/task/container ROOT/memory rw - cgroup cgroup rw,memory\n",
        );
        files.write("memory/memory.limit_in_bytes", "9223372036854771712\n");
        files.write(
            "memory/memory.stat",
            "rss 4096\nhierarchical_memory_limit 9223372036854771712\n",
        );
        assert_eq!(limit(), 0);
        files.write(
            "memory/memory.stat",
            "rss 4096\nhierarchical_memory_limit 5000\nhierarchical_memsw_limit 9000\n",
        );
        assert_eq!(limit(), 5000);
    }

    #[test]
    fn the_lowest_hard_or_throttling_limit_of_v2_counts() {
        let files = MockFiles::new("memory-v2");
        let limit = || memory_bytes_of(&files.0.join("self")).unwrap();
        assert_eq!(limit(), 0, "without /proc");
        files.write("self/cgroup", "0::/slice/unit\n");
        files.write(
            "self/mountinfo",
            "42 32 0:39 / ROOT/v2 rw - cgroup2 cgroup2 rw\n",
        );
        for (name, text, expected) in [
            ("v2/slice/unit/memory.high", "max\n", 0),
            ("v2/slice/unit/memory.max", "9000\n", 9000),
            ("v2/slice/memory.high", "7000\n", 7000),
            ("v2/slice/unit/memory.high", "8000\n", 7000),
            ("v2/slice/memory.high", "max\n", 8000),
        ] {
            files.write(name, text);
            assert_eq!(limit(), expected, "{name}");
        }
    }

    #[test]
    fn a_weight_is_relative_to_the_default_of_its_version() {
        let of = |file: &str, text: &str| weight(|name| (name == file).then(|| text.into()));
        assert_eq!(of("cpu.weight", "100\n"), Some(1.0));
        assert_eq!(of("cpu.shares", "4096\n"), Some(4.0));
        assert_eq!(of("cpu.weight", ""), None);
    }
}
