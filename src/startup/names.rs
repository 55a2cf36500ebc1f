//! One binary under several names: the name that it is invoked by selects the server, the Sentinel or the CLI.

use std::ffi::OsStr;
use std::path::Path;

use slotwise_foundation::base::sys;

/// What the binary runs as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// A server, or a Sentinel if `--sentinel` is among the options.
    Server,
    Sentinel,
    Cli,
}

fn file_name(program: &OsStr) -> &str {
    let name = Path::new(program).file_name().and_then(OsStr::to_str);
    name.unwrap_or("slotwise")
}

/// The mode for `argv[0]`.
pub(super) fn mode(program: &OsStr) -> Mode {
    match file_name(program) {
        "slotwise-sentinel" | "redis-sentinel" | "valkey-sentinel" => Mode::Sentinel,
        "slotwise-cli" | "redis-cli" | "valkey-cli" => Mode::Cli,
        _ => Mode::Server,
    }
}

/// The product that `--version` names. Tools that run `redis-server --version` look for Redis's text.
pub(super) fn product(program: &OsStr) -> &'static str {
    match file_name(program) {
        "redis-server" | "redis-sentinel" => "Redis",
        "valkey-server" | "valkey-sentinel" => "Valkey",
        _ => "Slotwise",
    }
}

/// Gives the process its own name for pgrep and top. The tarball starts it through the bundled dynamic loader, and the kernel
/// names the process after that.
pub(super) fn name_process(program: &OsStr) {
    if std::fs::read("/proc/self/comm").is_ok_and(|name| name.starts_with(b"ld-")) {
        sys::name_thread(file_name(program));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_selects_the_mode() {
        for (name, expected) in [
            ("/usr/bin/slotwise", Mode::Server),
            ("valkey-server", Mode::Server),
            ("", Mode::Server),
            ("./redis-sentinel", Mode::Sentinel),
            ("valkey-sentinel", Mode::Sentinel),
            ("/usr/bin/slotwise-cli", Mode::Cli),
            ("redis-cli", Mode::Cli),
        ] {
            assert_eq!(mode(OsStr::new(name)), expected, "{name}");
        }
    }
}
