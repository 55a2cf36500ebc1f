//! The verified text that CONFIG REWRITE and a Sentinel write.
//!
//! The file and its includes must yield the running settings. The next startup also reads the command line and the environment, which
//! no file can override. It must succeed with them, and have the running credentials and users. Any other directive that they override
//! is saved all the same, because the failover of a server that was started with `--replicaof` has to save the other settings too.

use std::collections::BTreeSet;

use slotwise_dispatch::table::catalog;
use slotwise_foundation::config::{Config, Loaded, Rewrite, is_sensitive};
use slotwise_shard::acl::{Definition, Users};

use super::load_users::configured_users;
use super::sources::ConfigSources;

/// The new content of the configuration file.
pub(crate) struct Rewritten {
    pub text: Vec<u8>,
    /// One for each directive that the next startup will override with another value.
    pub warnings: Vec<String>,
}

/// Brings the text `old` up to date. With `all`, it gets every directive.
///
/// # Errors
/// Why no text would give the next startup these settings and users.
pub(crate) fn rewritten_config(
    sources: &ConfigSources,
    old: &[u8],
    config: &Config,
    users: &Users,
    all: bool,
) -> Result<Rewritten, String> {
    let config = &config_to_save(config, users);
    let mut rewrite = Rewrite::new(old, config, all);
    // Saving the result of a relative `--dir` would make the next startup apply it twice, and miss the data.
    let has_relative_dir = sources.has_relative_dir();
    if has_relative_dir {
        rewrite.leave_untouched("dir");
    }
    rewrite.settle(|text| sources.file_alone(text, config))?;
    // This text has no users or roles, so all that are loaded come from the other sources.
    let others = sources.next_startup(&rewrite.text(&[]))?;
    let text = rewrite.text(&user_lines(config, users, &others));

    let next = sources.next_startup(&text)?;
    if let Err((name, reason)) = next.config.check_lossless() {
        return Err(format!("the next startup would refuse '{name}': {reason}"));
    }
    let mut warnings = Vec::new();
    let mut overridden: Vec<&str> = rewrite
        .differences(&next.config)
        .iter()
        .map(|directive| directive.name)
        .collect();
    if has_relative_dir && next.config.dir != config.dir {
        overridden.push("dir");
    }
    for name in overridden {
        let location = next
            .locations
            .of_directive(name)
            .unwrap_or("the command line");
        let reason = format!(
            "at the next startup, {location} would override the running value of '{name}'. Change or remove it there"
        );
        match is_sensitive(name.as_bytes()) {
            true => return Err(reason + ", and restart the server"),
            false => warnings.push(reason),
        }
    }
    check_users(users, &next)?;
    Ok(Rewritten { text, warnings })
}

/// The running configuration, without a `requirepass` that ACL SETUSER has since taken from the default user.
pub(super) fn config_to_save(config: &Config, users: &Users) -> Config {
    match users.contradict(&config.requirepass) {
        true => config.without_password(),
        false => config.clone(),
    }
}

/// The `role` and `user` lines of the file. A second definition would stop startup, so those that `others` has are left out.
fn user_lines(config: &Config, users: &Users, others: &Loaded) -> Vec<Vec<u8>> {
    if config.aclfile.is_some() {
        return Vec::new();
    }
    users
        .config_definitions(&config.requirepass, catalog())
        .filter(|definition| location_of(definition, others).is_none())
        .map(|definition| definition.config_line())
        .collect()
}

fn location_of<'a>(definition: &Definition, loaded: &'a Loaded) -> Option<&'a str> {
    loaded
        .locations
        .of_definition(definition.keyword, &definition.name)
}

/// Compares the running users with those of the next startup.
fn check_users(running: &Users, next: &Loaded) -> Result<(), String> {
    let password = &next.config.requirepass;
    let running = running
        .clone()
        .with_disabled_default_protected(password, catalog());
    let Some(acl_file) = &next.config.aclfile else {
        let next_users = configured_users(next)
            .map_err(|reason| format!("the next startup would fail: {reason}"))?;
        return match first_difference(&running, &next_users) {
            Some(definition) => Err(format!(
                "the {} '{}' differs from its definition in {}, which is not rewritten. Make the same change there, or move the \
                 definition to the main configuration file",
                definition.keyword,
                definition.name.escape_ascii(),
                location_of(&definition, next).unwrap_or("another source"),
            )),
            None => Ok(()),
        };
    };
    // Saving these users is the job of ACL SAVE. Only the default user's password is shared between the two files.
    let next_users = configured_users(next).map_err(|reason| {
        format!("the next startup would fail: {reason} To keep the running users instead, run ACL SAVE first")
    })?;
    if next_users.default_has_logins_beyond(&running) {
        return Err(format!(
            "the default user has other logins in the ACL file '{}' than it has now. To keep the running users, run ACL SAVE first. If \
             the file is newer, run ACL LOAD instead",
            acl_file.display()
        ));
    }
    Ok(())
}

/// A user or role that only one of the two sets has, or that they define differently.
pub(super) fn first_difference(one: &Users, other: &Users) -> Option<Definition> {
    let one: BTreeSet<Definition> = one.definitions().collect();
    let other: BTreeSet<Definition> = other.definitions().collect();
    one.symmetric_difference(&other).next().cloned()
}
