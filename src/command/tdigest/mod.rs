//! t-digest commands: `TDIGEST.*`.

use super::spec::Command;

pub(super) const COMMANDS: &[Command] = &[];
