//! Errors of the `JSON.*` commands.
