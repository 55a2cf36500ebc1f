//! One program under several names: a server, a Sentinel, a small client; in a container image what it is asked to run.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// What the program is to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// A server, or a Sentinel where `--sentinel` is among the options.
    Server,
    /// The same in a container, with [`IMAGE_DEFAULTS`].
    ServerOfImage,
    /// A Sentinel.
    Sentinel,
    /// The client of `ask.rs`.
    Client,
}

/// The name under which the first word says what to run, as the entry point of the usual images does it.
const ENTRY_POINT: &[u8] = b"slotwise-run";

/// What a server does in a container where nothing else is said. Its clients come from outside, where protected mode would turn
/// them away; who reaches the port is for the container's network to say. The same holds for the usual images.
pub(super) const IMAGE_DEFAULTS: &[u8] = b"protected-mode no\nhttp-port 9121\n";

fn part_of(name: &[u8]) -> Option<Part> {
    match name {
        b"slotwise" | b"redis-server" => Some(Part::Server),
        b"slotwise-sentinel" | b"redis-sentinel" | b"valkey-sentinel" => Some(Part::Sentinel),
        b"slotwise-cli" | b"redis-cli" => Some(Part::Client),
        _ => None,
    }
}

/// What the program is to be and the words for it.
///
/// # Errors
/// When it is the entry point of an image and asked for a program that the image does not have.
pub(super) fn part(mut words: Vec<OsString>) -> Result<(Part, Vec<OsString>), String> {
    let name = if words.is_empty() {
        OsString::new()
    } else {
        words.remove(0)
    };
    let name = Path::new(&name).file_name().unwrap_or_default();
    if name.as_bytes() != ENTRY_POINT {
        return Ok((part_of(name.as_bytes()).unwrap_or(Part::Server), words));
    }
    let Some(first) = words.first().map(|word| word.as_bytes().to_vec()) else {
        return Ok((Part::ServerOfImage, words));
    };
    if first.starts_with(b"-") || first.ends_with(b".conf") {
        return Ok((Part::ServerOfImage, words));
    }
    let called = Path::new(OsStr::from_bytes(&first)).file_name();
    match called.and_then(|name| part_of(name.as_bytes())) {
        Some(part) => {
            words.remove(0);
            let part = match part {
                Part::Server => Part::ServerOfImage,
                other => other,
            };
            Ok((part, words))
        }
        None => Err(format!(
            "This image has no program '{}', only slotwise (also as redis-server), slotwise-sentinel (redis-sentinel) and \
             redis-cli for single commands.",
            String::from_utf8_lossy(&first)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(words: &[&str]) -> Result<(Part, Vec<OsString>), String> {
        part(words.iter().map(OsString::from).collect())
    }

    fn words(words: &[&str]) -> Vec<OsString> {
        words.iter().map(OsString::from).collect()
    }

    #[test]
    fn the_name_says_what_the_program_is() {
        let conf = words(&["a.conf"]);
        for (name, part) in [
            ("/usr/bin/slotwise", Part::Server),
            ("redis-server", Part::Server),
            ("target/debug/another", Part::Server),
            ("./redis-sentinel", Part::Sentinel),
            ("valkey-sentinel", Part::Sentinel),
            ("redis-cli", Part::Client),
        ] {
            assert_eq!(read(&[name, "a.conf"]), Ok((part, conf.clone())), "{name}");
        }
    }

    #[test]
    fn an_image_runs_what_files_for_the_usual_images_ask_for() {
        let run = "slotwise-run";
        for (given, part, rest) in [
            (&[run][..], Part::ServerOfImage, &[][..]),
            (
                &[run, "redis-server", "--port", "1"],
                Part::ServerOfImage,
                &["--port", "1"],
            ),
            (
                &[run, "--appendonly", "yes"],
                Part::ServerOfImage,
                &["--appendonly", "yes"],
            ),
            (
                &[run, "/data/redis.conf"],
                Part::ServerOfImage,
                &["/data/redis.conf"],
            ),
            (
                &[run, "redis-sentinel", "/s.conf"],
                Part::Sentinel,
                &["/s.conf"],
            ),
            (
                &[run, "/usr/local/bin/redis-cli", "ping"],
                Part::Client,
                &["ping"],
            ),
        ] {
            assert_eq!(read(given), Ok((part, words(rest))), "{given:?}");
        }
        assert!(read(&[run, "sh", "-c", "x"]).is_err_and(|text| text.contains("'sh'")));
    }
}
