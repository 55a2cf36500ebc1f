//! The checks for what Valkey 9.2 has, and what neither its directives nor the names of its commands reveal.

use super::{Check, Verdict, bytes, info_field, items, release_of, text};
use slotwise_foundation::codec::code::PATH_HASH_NAME;
use slotwise_foundation::codec::problem::ForeignKey;

/// Commands of which only some options are missing. The statistics do not show whether those were used.
const MISSING_OPTIONS: [(&str, &str); 3] = [
    ("exec", "the conditions IFEQ, IFNE, NX and XX"),
    ("increx", "the conditions NX and XX"),
    ("cluster|migrateslots", "AUTH and its credentials"),
];
/// The keys that one SCAN examines. That takes the server about a millisecond.
const SCAN_COUNT: u64 = 1000;
/// A line of progress is logged each time that about this many keys have been examined.
const PROGRESS_EVERY_KEYS: u64 = 5_000_000;

impl Check {
    /// Runs the checks if the reply of INFO is that of Valkey 9.2 or later.
    pub(super) fn valkey(&mut self, info: &str) -> Result<(), String> {
        if info_field(info, "valkey_version").is_none_or(|version| release_of(version) < [9, 2]) {
            return Ok(());
        }
        for (command, options) in MISSING_OPTIONS {
            let statistics = info_field(info, &format!("cmdstat_{command}"));
            if statistics.is_some_and(|statistics| !statistics.starts_with("calls=0,")) {
                let command = command.to_ascii_uppercase().replace('|', " ");
                let note = format!(
                    "command {command}: {options} are missing, and the statistics do not show whether clients use them"
                );
                self.add(Verdict::Note, &note);
            }
        }
        self.file_compression()?;
        let databases = info
            .lines()
            .filter_map(|line| line.strip_prefix("db")?.split_once(":keys="));
        for (database, _) in databases {
            self.path_hash_keys(database)?;
        }
        Ok(())
    }

    fn file_compression(&mut self) -> Result<(), String> {
        // If CONFIG GET is refused, the check of all directives has reported that.
        let reply = self
            .connection
            .ask(&[b"CONFIG", b"GET", b"rdbcompression"])?;
        if let [_, method] = items(&reply)
            && let method @ ("lz4" | "zstd") = text(method).as_str()
        {
            let note = format!(
                "directive rdbcompression: files with {method} stream compression load, but new files are written with LZF"
            );
            self.add(Verdict::Note, &note);
        }
        Ok(())
    }

    /// Reports the first Path Hash key of a database. Such a key may exist although no command has used it since the server started.
    fn path_hash_keys(&mut self, database: &str) -> Result<(), String> {
        let subject = format!("the types of the keys in db{database}");
        if database != "0" && text(&self.ask(&subject, &[b"SELECT", database.as_bytes()])?) != "OK"
        {
            return Ok(());
        }
        let count = SCAN_COUNT.to_string();
        let mut cursor = b"0".to_vec();
        let mut examined_keys = 0;
        loop {
            let scan: [&[u8]; 6] = [
                b"SCAN",
                &cursor,
                b"TYPE",
                b"pathhash",
                b"COUNT",
                count.as_bytes(),
            ];
            let reply = self.ask(&subject, &scan)?;
            let [next_cursor, keys] = items(&reply) else {
                return Ok(());
            };
            if let Some(key) = items(keys).first() {
                let key = ForeignKey::new(PATH_HASH_NAME, &bytes(key));
                let finding =
                    format!("db{database} has {key}. 'SCAN 0 TYPE pathhash' lists all such keys");
                self.add(Verdict::Refused, &finding);
                return Ok(());
            }
            cursor = bytes(next_cursor);
            if cursor == b"0" {
                return Ok(());
            }
            examined_keys += SCAN_COUNT;
            if examined_keys % PROGRESS_EVERY_KEYS == 0 {
                log::warn!("Checking {subject}: about {examined_keys} keys so far");
            }
        }
    }
}
