//! Count-min sketch commands: `CMS.*`.

use super::spec::Command;

pub(super) const COMMANDS: &[Command] = &[];
