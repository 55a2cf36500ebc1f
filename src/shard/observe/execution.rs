//! The INFO section `execution`: requests by execution path, the commands and scripts that most often need several shards, and hot
//! hash tags that share one.

use super::info::{Facts, plain};
use super::lines::{Fixed, Lines};
use super::paths::{ExclusiveCause, Path, PathTotals, ScriptCause, most_frequent};

/// The most commands, and the most scripts, that the section and the metrics list.
pub(super) const LISTED_MAX: usize = 10;

pub(super) fn write(lines: &mut Lines, facts: &Facts<'_>) {
    let totals = PathTotals::of(&facts.server.observatory);
    for (path, requests) in Path::NAMES.iter().zip(totals.paths) {
        lines.put_joined("requests_", path, requests);
    }
    for (cause, requests) in ExclusiveCause::NAMES.iter().zip(totals.causes) {
        lines.put_joined("exclusive_cause_", cause, requests);
    }
    let all_requests = totals.paths.iter().sum::<u64>().max(1);
    for (path, requests) in Path::NAMES.iter().zip(totals.paths) {
        let percentage = 100.0 * requests as f64 / all_requests as f64;
        lines.put(&format!("requests_{path}_perc"), Fixed(percentage, 2));
    }
    let commands = facts.commands.iter().zip(facts.command_totals());
    let commands = commands.map(|(name, total)| (name, total.cross_shard));
    for (name, calls) in most_frequent(commands, LISTED_MAX) {
        lines.put_joined("cross_shard_cmd_", &plain(name), ("calls=", calls));
    }
    for (name, runs) in totals.top_scripts(LISTED_MAX) {
        let mut value = format!("calls={}", runs.iter().sum::<u64>());
        for (cause, runs) in ScriptCause::NAMES.iter().zip(runs) {
            value += &format!(",{cause}={runs}");
        }
        lines.put_joined("cross_shard_script_", name, value);
    }
    for (index, (shard, (tag, rate))) in facts
        .server
        .observatory
        .hot_tags
        .shared_tags()
        .iter()
        .enumerate()
    {
        let mut value = format!("shard={shard},requests_per_sec={rate:.0}");
        if facts.shows_tags {
            value += &format!(",tag={{{}}}", escaped(tag));
        }
        lines.put(&format!("hot_tag_{index}"), value);
    }
}

/// Writes the bytes that could end a line or a value as `\xNN`.
fn escaped(name: &[u8]) -> String {
    let escape = |byte: &u8| match byte.is_ascii_graphic() && !b",=:#\\".contains(byte) {
        true => char::from(*byte).to_string(),
        false => format!("\\x{byte:02x}"),
    };
    name.iter().map(escape).collect()
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::ServerState;
    use slotwise_foundation::config::Config;

    fn section(server: &ServerState, commands: &[&str]) -> Vec<String> {
        let (config, mut lines) = (Config::default(), Lines::default());
        write(&mut lines, &Facts::now(server, &config, commands, (0, 0)));
        lines.text().lines().map(String::from).collect()
    }

    #[test]
    fn the_section_adds_up_all_cores() {
        let server = ServerState::new(2, 3, 1, 0, String::new());
        for core in &server.observatory.cores()[..2] {
            core.paths.count(Path::Local, 20);
            core.paths.count(Path::Forward, 15);
            core.paths.count(Path::Split, 5);
            core.paths.count_exclusive(ExclusiveCause::CrossShard, 4);
            core.paths.count_exclusive(ExclusiveCause::RepeatedSlot, 3);
            core.paths.count_exclusive(ExclusiveCause::Disk, 2);
            core.paths.count_exclusive(ExclusiveCause::Hops, 1);
            core.paths.count_script("job", ScriptCause::UndeclaredKeys);
            core.commands[1].cross_shard.add(1);
            core.commands[2].cross_shard.add(3);
        }
        let paths = &server.observatory.core(1).paths;
        paths.count_script("job", ScriptCause::DeclaredKeys);
        paths.count_script("count", ScriptCause::LibraryState);
        assert_eq!(
            section(&server, &["get", "copy", "fcall"]),
            [
                "requests_local:40",
                "requests_forward:30",
                "requests_split:10",
                "requests_exclusive:20",
                "exclusive_cause_cross_shard:8",
                "exclusive_cause_repeated_slot:6",
                "exclusive_cause_disk:4",
                "exclusive_cause_hops:2",
                "exclusive_cause_idle:0",
                "requests_local_perc:40.00",
                "requests_forward_perc:30.00",
                "requests_split_perc:10.00",
                "requests_exclusive_perc:20.00",
                "cross_shard_cmd_fcall:calls=6",
                "cross_shard_cmd_copy:calls=2",
                "cross_shard_script_job:calls=3,declared_keys=1,undeclared_keys=2,library_state=0",
                "cross_shard_script_count:calls=1,declared_keys=0,undeclared_keys=0,library_state=1",
            ]
        );
    }

    #[test]
    fn only_the_most_frequent_commands_and_scripts_are_listed() {
        let names: Vec<String> = (0..25).map(|number| format!("n{number}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let server = ServerState::new(1, names.len(), 1, 0, String::new());
        let empty = section(&server, &names);
        assert_eq!(empty.last().unwrap(), "requests_exclusive_perc:0.00");
        let core = server.observatory.core(0);
        for (number, name) in names.iter().enumerate() {
            for _ in 0..number {
                core.commands[number].cross_shard.add(1);
                core.paths.count_script(name, ScriptCause::DeclaredKeys);
            }
        }
        let listed = section(&server, &names).split_off(empty.len());
        assert_eq!(listed.len(), 2 * LISTED_MAX);
        assert_eq!(listed[0], "cross_shard_cmd_n24:calls=24");
        assert!(listed[LISTED_MAX].starts_with("cross_shard_script_n24:calls=24,"));
    }
}
