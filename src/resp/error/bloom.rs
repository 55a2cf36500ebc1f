//! Errors of the `BF.*` commands.
