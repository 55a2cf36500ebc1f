//! Errors of the `CF.*` commands.
