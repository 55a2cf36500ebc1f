//! The flags of commands that depend on `compat-version`. Declarations have those of Redis 7.2.

use crate::config::CompatVersion;

use super::spec::{Command, Flags};

/// A declaration as it is in this version. A changed one is leaked, like the table that refers to it.
pub(super) fn in_version(spec: &'static Command, version: CompatVersion) -> &'static Command {
    let flags = match spec.name {
        "WAITAOF" if version.is_at_least(CompatVersion::Redis7_4) => Flags::NONE,
        "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE"
            if version.is_at_least(CompatVersion::Redis8_8) =>
        {
            spec.flags.and(Flags::DENYOOM)
        }
        _ => return spec,
    };
    Box::leak(Box::new(Command { flags, ..*spec }))
}
