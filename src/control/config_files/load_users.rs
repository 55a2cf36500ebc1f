//! The users that a configuration and its ACL file define, at startup and for ACL LOAD.
//!
//! `shard/acl/default_password.rs` has the rule by which `requirepass` applies to them.

use std::path::Path;

use slotwise_dispatch::table::catalog;
use slotwise_foundation::base::words;
use slotwise_foundation::config::{Config, Loaded, PASSWORD_VARIABLE};
use slotwise_shard::acl::Users;

use crate::users::all_channels;

/// The users at startup: from the ACL file, or from the `user` and `role` lines of the configuration.
///
/// # Errors
/// A definition is invalid, or contradicts `requirepass`.
pub fn configured_users(loaded: &Loaded) -> Result<Users, String> {
    let config = &loaded.config;
    let lines = &loaded.acl;
    if config.aclfile.is_some() && !lines.roles.is_empty() {
        return Err(
            "Roles are defined in the configuration, but users come from an ACL file ('aclfile'). Move the 'role' lines to the ACL file."
                .to_owned(),
        );
    }
    if config.aclfile.is_some() && !lines.users.is_empty() {
        return Err(
            "Users are defined both in the configuration and in an ACL file ('aclfile'). Keep either the 'user' lines or the ACL file."
                .to_owned(),
        );
    }
    let users = Users::new(&config.requirepass, catalog());
    let users = match &config.aclfile {
        Some(path) => read_acl_file(&users, config, path)
            .map_err(|errors| format!("Aborting Redis startup because of ACL errors: {errors}"))?,
        None => users
            .with_role_lines(&lines.roles, all_channels(config), catalog())
            .map_err(|error| error.to_string())?
            .with_lines(&lines.users, all_channels(config), catalog())
            .map_err(|error| error.to_string())?,
    };
    if users.contradict(&config.requirepass) {
        let definition = match &config.aclfile {
            Some(path) => &acl_file_location(path),
            None => loaded
                .locations
                .of_definition("user", b"default")
                .unwrap_or_default(),
        };
        return Err(contradiction(&users, password_location(loaded), definition));
    }
    Ok(users.with_disabled_default_protected(&config.requirepass, catalog()))
}

/// ACL LOAD: the users of the ACL file at `path`, in place of `current`.
pub(crate) fn reloaded_users(
    current: &Users,
    config: &Config,
    path: &Path,
) -> Result<Users, String> {
    let password = &config.requirepass;
    let users = read_acl_file(current, config, path)?;
    // A file without a default user would give it back the password that ACL SETUSER has replaced.
    if current.contradict(password)
        && !users.contradict(password)
        && read_acl_file(current, &config.without_password(), path)?
            .default_user()
            .is_open()
    {
        return Err(format!(
            "ACL SETUSER has replaced the password of 'requirepass', and {} does not define the default user. Add a 'user default' \
             line, or run CONFIG SET requirepass first. No user was changed.",
            acl_file_location(path)
        ));
    }
    // If ACL SETUSER has replaced the password, the file need not have it any more. It still must not open the server.
    let opens = users.default_user().is_open() && !current.default_user().is_open();
    if users.contradict(password) && (opens || !current.contradict(password)) {
        let location = format!("the configuration, {PASSWORD_VARIABLE} or CONFIG SET");
        let reason = contradiction(&users, &location, &acl_file_location(path));
        return Err(format!(
            "{reason} To change the password, run CONFIG SET requirepass before ACL LOAD. No user was changed."
        ));
    }
    Ok(users.with_disabled_default_protected(password, catalog()))
}

/// Where `requirepass` is set. The text is empty if it is not set.
pub(super) fn password_location(loaded: &Loaded) -> &str {
    loaded
        .locations
        .of_directive("requirepass")
        .unwrap_or_default()
}

fn acl_file_location(path: &Path) -> String {
    format!("the ACL file '{}'", path.display())
}

fn read_acl_file(current: &Users, config: &Config, path: &Path) -> Result<Users, String> {
    let shown = path.display().to_string();
    let text = std::fs::read(config.dir.join(path))
        .map_err(|error| format!("Error loading ACLs, opening file '{shown}': {error}"))?;
    let text = words::text_of(&text)
        .map_err(|reason| format!("Error loading ACLs from '{shown}': {reason}"))?;
    current.loaded(
        &text,
        &shown,
        &config.requirepass,
        all_channels(config),
        catalog(),
    )
}

fn contradiction(users: &Users, password_location: &str, user_location: &str) -> String {
    let fault = match users.default_user().needs_no_password() {
        true => "has 'nopass'",
        false => "does not have that password",
    };
    format!(
        "A password ('requirepass') is set by {password_location}, but 'user default' in {user_location} {fault}. To use that password, \
         remove the 'user default' line or add the password to it. To keep that user's own login, stop setting 'requirepass'."
    )
}
