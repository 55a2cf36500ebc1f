//! Top-K commands: `TOPK.*`.

use super::spec::Command;

pub(super) const COMMANDS: &[Command] = &[];
