//! The limits that control groups put on this process: its own group's and those of all groups above it, v1 and v2.
//!
//! A limit holds for a group and everything below it, so the strictest one on the way up counts. Systemd's CPUQuota= stands
//! in the unit's own group, a Kubernetes limit in the pod's or the container's, and of both a process may see only a part.

use std::fs;
use std::path::{Path, PathBuf};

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

/// Bytes of memory that this process may use before the kernel ends it; zero without a limit.
pub fn memory_bytes() -> u64 {
    let read = |controller, name: &'static str| {
        let groups = directories(controller).into_iter();
        groups.filter_map(move |group| bytes(&fs::read_to_string(group.join(name)).ok()?))
    };
    let newer = read(None, "memory.max");
    let older = read(Some("memory"), "memory.limit_in_bytes");
    newer.chain(older).min().unwrap_or(0)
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
    // Any mount point may have a name that is not UTF-8.
    let read = |path| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let (groups, mounts) = (read("/proc/self/cgroup"), read("/proc/self/mountinfo"));
    find(&groups, &mounts, controller)
}

/// `groups` is /proc/self/cgroup: lines such as `4:cpu,cpuacct:/a/b`, that of v2 being `0::/a/b`. `mounts` is
/// /proc/self/mountinfo, whose lines name the group that is mounted, and where: a container sees its own part only.
fn find(groups: &str, mounts: &str, controller: Option<&str>) -> Vec<PathBuf> {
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
    let (Some(group), Some((root, point))) = (group, mount) else {
        return Vec::new();
    };
    // Where the group lies outside of what is mounted, the mounted one is all there is to see.
    let below = Path::new(group).strip_prefix(root).unwrap_or(Path::new(""));
    let leads_out = below.components().any(|part| part.as_os_str() == "..");
    let below = if leads_out { Path::new("") } else { below };
    let ancestors = below.ancestors();
    ancestors.map(|part| Path::new(point).join(part)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_weight_is_relative_to_the_default_of_its_version() {
        let of = |file: &str, text: &str| weight(|name| (name == file).then(|| text.into()));
        assert_eq!(of("cpu.weight", "100\n"), Some(1.0));
        assert_eq!(of("cpu.shares", "4096\n"), Some(4.0));
        assert_eq!(of("cpu.weight", ""), None);
    }
}
