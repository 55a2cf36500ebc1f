//! The flags of commands that depend on `compat-version`. Declarations have those of Redis 7.2.

use slotwise_foundation::config::CompatVersion;

use super::spec::{Access, Command, Flags, KeySpec};

const OVERWRITES_FROM_SETS: &[KeySpec] = &[
    KeySpec::one(1, Access::OW.and(Access::UPDATE)),
    KeySpec::range(2, -1, 1, Access::RO.and(Access::ACCESS)),
];

/// A declaration as it is in this version. A changed one is leaked, like the table that refers to it.
pub(super) fn in_version(spec: &'static Command, version: CompatVersion) -> &'static Command {
    use CompatVersion::{Redis7_4, Redis8_8};
    let (mut flags, mut keys) = (spec.flags, spec.keys);
    match spec.name {
        "WAITAOF" if version.is_at_least(Redis7_4) => flags = Flags::NONE,
        "SUBSCRIBE" | "PSUBSCRIBE" | "SSUBSCRIBE" if version.is_at_least(Redis8_8) => {
            flags = flags.and(Flags::DENYOOM)
        }
        "SINTERSTORE" if version.is_at_least(Redis8_8) => keys = OVERWRITES_FROM_SETS,
        _ => return spec,
    }
    Box::leak(Box::new(Command {
        flags,
        keys,
        ..*spec
    }))
}
