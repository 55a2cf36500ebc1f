//! Cuckoo filter commands: `CF.*`.

use super::spec::Command;

pub(super) const COMMANDS: &[Command] = &[];
