//! ACL SAVE.
//!
//! The ACL file defines the default user, so the next startup fails if `requirepass` is a password that this user no longer has.
//! ACL SAVE therefore updates that one directive in the configuration file. It cannot leave this to CONFIG REWRITE, since whichever
//! of the two commands came first would make the files contradict each other.

use std::path::Path;

use slotwise_dispatch::table::catalog;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::{Config, replace_directive};
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::acl::Users;

use super::load_users::password_location;
use super::rewrite::{config_to_save, first_difference};
use super::sources::{ConfigSources, current_text};

/// Writes the ACL file, unless the next startup would then fail or have other users.
pub(crate) fn save_users(
    sources: &ConfigSources,
    config: &Config,
    users: &Users,
) -> Result<(), ErrorReply> {
    let path = config.aclfile.as_ref().ok_or(ErrorReply::NO_ACL_FILE)?;
    let refused =
        |reason: String| ErrorReply::acl_file(&format!("The ACL file was not saved: {reason}"));
    let text = users.text();
    check_text(&text, path, users).map_err(refused)?;
    let config_text = updated_config_text(sources, config, users).map_err(refused)?;
    let write_failed = |error: std::io::Error| {
        log::warn!("Writing the ACL file '{}': {error}", path.display());
        ErrorReply::ACL_SAVE_FAILED
    };
    let (Some(config_text), Some(file)) = (config_text, &sources.file) else {
        return sys::replace_file(path, &text).map_err(write_failed);
    };
    // In this order, a crash between the two writes stops the next startup. In the other, it could leave the server open.
    let old_text = current_text(path).map_err(write_failed)?;
    sys::replace_file(path, &text).map_err(write_failed)?;
    if let Err(error) = sys::replace_file(&file.path, &config_text) {
        sys::replace_file(path, &old_text).map_err(write_failed)?;
        return Err(refused(format!(
            "'requirepass' in '{}' is a password that the default user no longer has, and that file cannot be written: {error}. \
             Change or remove 'requirepass' there",
            file.name
        )));
    }
    log::info!(
        "Updated 'requirepass' in '{}' to match the saved default user",
        file.name
    );
    Ok(())
}

/// Checks that `text` loads, and yields `users`.
fn check_text(text: &[u8], path: &Path, users: &Users) -> Result<(), String> {
    let loaded = users.loaded(text, &path.display().to_string(), b"", false, catalog())?;
    match first_difference(users, &loaded) {
        Some(definition) => Err(format!(
            "the rules of the {} '{}' cannot be written to a file. Reset it, and define it again",
            definition.keyword,
            definition.name.escape_ascii()
        )),
        None => Ok(()),
    }
}

/// The new text of the configuration file, if the `requirepass` of the next startup contradicts `users`.
fn updated_config_text(
    sources: &ConfigSources,
    config: &Config,
    users: &Users,
) -> Result<Option<Vec<u8>>, String> {
    let old = match &sources.file {
        Some(file) => current_text(&file.path)
            .map_err(|error| format!("can't check 'requirepass' in '{}': {error}", file.name))?,
        None => Vec::new(),
    };
    if !users.contradict(&sources.next_startup(&old)?.config.requirepass) {
        return Ok(None);
    }
    let text = replace_directive(&old, &config_to_save(config, users), "requirepass");
    let next = sources.next_startup(&text)?;
    if users.contradict(&next.config.requirepass) {
        return Err(format!(
            "the next startup would fail, because {} sets a password ('requirepass') that the default user no longer has. Keep \
             that password among the user's passwords until the server has been restarted without it",
            password_location(&next)
        ));
    }
    Ok(Some(text))
}
