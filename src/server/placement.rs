//! How many shards, and on which CPUs.

use std::fs;

use crate::base::{control_group, sys};
use crate::config::{Config, Pin};

/// Where the cores run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// How many shards.
    pub shards: usize,
    /// Each shard has a CPU of its own, of those below.
    pub is_pinned: bool,
    /// The CPUs that the shards run on; none leaves that to the system.
    cpus: Vec<usize>,
}

impl Placement {
    /// The CPUs that the shards share with other programs; none if each shard has a CPU of its own.
    pub fn shared_cpus(&self) -> Vec<usize> {
        match self.is_pinned {
            true => Vec::new(),
            false if self.cpus.is_empty() => affinity(),
            false => self.cpus.clone(),
        }
    }

    /// The CPUs that a shard's thread is tied to, if any.
    pub fn cpus_of(&self, shard: usize) -> &[usize] {
        match self.is_pinned {
            true => &self.cpus[shard..=shard],
            false => &self.cpus,
        }
    }
}

/// Decides from the configuration and the machine.
pub fn placement(config: &Config) -> Result<Placement, String> {
    let list = parse_list(&config.server_cpulist)?;
    let quota = control_group::cpus();
    let wanted = config.shards as usize;
    let is_wanted = match config.pin {
        Pin::Auto => !list.is_empty(),
        Pin::Yes => true,
        Pin::No => false,
    };
    let pin = is_wanted && sys::may_schedule();
    Ok(decide(wanted, pin, &list, &affinity(), quota))
}

/// `list` is what the configuration names, `affinity` what the process may use.
fn decide(
    wanted: usize,
    pin: bool,
    list: &[usize],
    affinity: &[usize],
    quota: Option<usize>,
) -> Placement {
    let cpus = if list.is_empty() { affinity } else { list };
    let available = cpus.len().min(quota.unwrap_or(usize::MAX)).max(1);
    let shards = if wanted > 0 { wanted } else { available };
    let is_pinned = pin && shards <= cpus.len() && shards <= available;
    Placement {
        shards,
        is_pinned,
        cpus: if is_pinned { cpus } else { list }.to_vec(),
    }
}

/// CPUs this process may run on.
fn affinity() -> Vec<usize> {
    fs::read_to_string("/proc/self/status")
        .ok()
        .and_then(|text| {
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?;
            parse_list(line.trim()).ok()
        })
        .unwrap_or_default()
}

/// A list such as `0-3,6` or `0-11:2`, as taskset and Redis write it.
fn parse_list(text: &str) -> Result<Vec<usize>, String> {
    let mut cpus = Vec::new();
    let bad = || format!("'{text}' is not a CPU list such as 0-3,6");
    for word in text
        .split(',')
        .map(str::trim)
        .filter(|word| !word.is_empty())
    {
        let (range, step) = match word.split_once(':') {
            Some((range, step)) => (range, step.parse::<usize>().map_err(|_| bad())?),
            None => (word, 1),
        };
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (
                first.parse::<usize>().map_err(|_| bad())?,
                last.parse::<usize>().map_err(|_| bad())?,
            ),
            None => {
                let one = range.parse::<usize>().map_err(|_| bad())?;
                (one, one)
            }
        };
        if first > last || step == 0 || last > 65_535 {
            return Err(bad());
        }
        cpus.extend((first..=last).step_by(step));
    }
    cpus.sort_unstable();
    cpus.dedup();
    Ok(cpus)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_read_as_written() {
        assert_eq!(parse_list("0-3,6").unwrap(), [0, 1, 2, 3, 6]);
        assert_eq!(parse_list("0-6:2, 1").unwrap(), [0, 1, 2, 4, 6]);
        assert!(parse_list("3-1").is_err() && parse_list("a").is_err());
    }

    #[test]
    fn shards_are_pinned_only_when_each_has_a_cpu_of_its_own() {
        let of = |wanted, pin, quota| {
            let place = decide(wanted, pin, &[], &[0, 1, 2, 3], quota);
            let last = place.cpus_of(place.shards - 1).to_vec();
            (place.shards, last)
        };
        assert_eq!(of(0, true, None), (4, vec![3]));
        assert_eq!(of(0, true, Some(2)), (2, vec![1]));
        assert_eq!(of(8, true, None), (8, vec![]));
        assert_eq!(of(2, false, None), (2, vec![]));
    }

    #[test]
    fn shards_keep_to_the_cpus_that_the_configuration_names() {
        let place = decide(0, false, &[2, 3], &[0, 1, 2, 3], None);
        assert_eq!((place.shards, place.cpus_of(1)), (2, &[2, 3][..]));
        let place = decide(0, true, &[2, 3], &[0, 1, 2, 3], None);
        assert_eq!((place.shards, place.cpus_of(1)), (2, &[3][..]));
    }
}
