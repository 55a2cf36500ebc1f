//! Errors of the `CMS.*` commands.
