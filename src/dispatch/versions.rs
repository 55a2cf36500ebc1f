//! The parts of declarations that depend on `compat-version`. A declaration has the flags and keys of Redis 7.2.

use slotwise_foundation::config::CompatVersion;

use super::spec::{Command, Flags, KeySpec};

/// How a declaration differs from one version of Redis on.
#[derive(Clone, Copy, Debug)]
pub struct Variant {
    since: CompatVersion,
    change: Change,
}

#[derive(Clone, Copy, Debug)]
enum Change {
    ClearFlags,
    AddFlags(Flags),
    ReplaceKeys(&'static [KeySpec]),
}

impl Variant {
    /// Redis 7.4 and later show no flags for the command.
    pub const WITHOUT_FLAGS_SINCE_7_4: Variant = Variant {
        since: CompatVersion::Redis7_4,
        change: Change::ClearFlags,
    };

    /// Redis 8.8 refuses the command while memory is used up.
    pub const DENIED_ON_OOM_SINCE_8_8: Variant = Variant {
        since: CompatVersion::Redis8_8,
        change: Change::AddFlags(Flags::DENYOOM),
    };

    /// Redis 8.8 has other key specifications for the command.
    pub const fn keys_since_8_8(keys: &'static [KeySpec]) -> Variant {
        Variant {
            since: CompatVersion::Redis8_8,
            change: Change::ReplaceKeys(keys),
        }
    }
}

/// A declaration as it is in this version. A changed one is leaked, like the table that refers to it.
pub(super) fn in_version(spec: &'static Command, version: CompatVersion) -> &'static Command {
    let Some(variant) = spec
        .variant
        .filter(|variant| version.is_at_least(variant.since))
    else {
        return spec;
    };
    let mut changed = Command { ..*spec };
    match variant.change {
        Change::ClearFlags => changed.flags = Flags::NONE,
        Change::AddFlags(flags) => changed.flags = spec.flags.and(flags),
        Change::ReplaceKeys(keys) => changed.keys = keys,
    }
    Box::leak(Box::new(changed))
}
