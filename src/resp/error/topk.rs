//! Errors of the `TOPK.*` commands.
