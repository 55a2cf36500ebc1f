//! Errors of the `TDIGEST.*` commands.
