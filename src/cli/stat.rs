//! `--stat`: one line of statistics per second. They are differences of INFO, so this works with Redis too.

use std::io::Write;
use std::time::{Duration, Instant};

use slotwise_foundation::resp::value::Value;
use slotwise_shard::observe::info::human;

const HEADING: &str = "  requests/s    hits  clients       keys      memory       in/s      out/s  expired  evicted   errors";

/// INFO of one moment.
struct Seen {
    at: Instant,
    info: String,
}

impl Seen {
    fn number(&self, name: &str) -> f64 {
        let lines = self.info.lines().filter_map(|line| line.split_once(':'));
        let mut found = lines.filter(|(known, _)| *known == name);
        let found = found.next().and_then(|(_, value)| value.parse().ok());
        found.unwrap_or(0.0)
    }

    fn keys(&self) -> u64 {
        let databases = self.info.lines().filter(|line| line.starts_with("db"));
        let keys = databases.filter_map(|line| {
            let (_, rest) = line.split_once("keys=")?;
            rest.split(',').next()?.parse::<u64>().ok()
        });
        keys.sum()
    }

    /// How much a counter has risen each second since `before`.
    fn rate(&self, before: &Seen, name: &str) -> f64 {
        let seconds = self.at.duration_since(before.at).as_secs_f64().max(0.001);
        (self.number(name) - before.number(name)).max(0.0) / seconds
    }

    fn line(&self, before: &Seen) -> String {
        let rate = |name| self.rate(before, name);
        let hits = rate("keyspace_hits");
        let reads = hits + rate("keyspace_misses");
        let share = match reads > 0.0 {
            true => format!("{:.1}%", 100.0 * hits / reads),
            false => "-".to_owned(),
        };
        format!(
            "{:>12.0} {share:>7} {:>8} {:>10} {:>11} {:>10} {:>10} {:>8.0} {:>8.0} {:>8.0}",
            rate("total_commands_processed"),
            self.number("connected_clients"),
            self.keys(),
            human(self.number("used_memory") as u64),
            human(rate("total_net_input_bytes") as u64),
            human(rate("total_net_output_bytes") as u64),
            rate("expired_keys"),
            rate("evicted_keys"),
            rate("total_error_replies"),
        )
    }
}

/// Writes lines until nobody reads them any more. `info` asks the server.
pub(super) fn watch(mut info: impl FnMut() -> Result<Value, String>) -> Result<(), String> {
    let mut before: Option<Seen> = None;
    for number in 0u64.. {
        let info = match info()? {
            Value::Bulk(Some(text)) => String::from_utf8_lossy(&text).into_owned(),
            Value::Error(text) => return Err(String::from_utf8_lossy(&text).into_owned()),
            _ => String::new(),
        };
        let seen = Seen {
            at: Instant::now(),
            info,
        };
        if let Some(before) = &before {
            let line = seen.line(before);
            let text = match number % 20 {
                1 => format!("{HEADING}\n{line}\n"),
                _ => format!("{line}\n"),
            };
            if std::io::stdout().write_all(text.as_bytes()).is_err() {
                return Ok(());
            }
        }
        before = Some(seen);
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_differences_of_a_second() {
        let seen = |at, info: &str| Seen {
            at,
            info: info.to_owned(),
        };
        let now = Instant::now();
        let before = seen(now, "total_commands_processed:100\r\nkeyspace_hits:10\r\n");
        let after = seen(
            now + Duration::from_secs(2),
            "total_commands_processed:300\r\nkeyspace_hits:13\r\nkeyspace_misses:1\r\nused_memory:2048\r\n\
             db0:keys=5,expires=0\r\ndb7:keys=2,expires=0\r\n",
        );
        let line = after.line(&before);
        let words: Vec<&str> = line.split_whitespace().collect();
        assert_eq!(words[..5], ["100", "75.0%", "0", "7", "2.00K"]);
        assert_eq!(line.len(), HEADING.len());
    }
}
