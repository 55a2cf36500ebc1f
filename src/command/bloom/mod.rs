//! Bloom filter commands: `BF.*`.

use super::spec::Command;

pub(super) const COMMANDS: &[Command] = &[];
