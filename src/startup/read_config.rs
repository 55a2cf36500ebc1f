//! Gathers the sources of the configuration from the command line and the environment, and loads them.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

use slotwise_cluster::address::IpText;
use slotwise_control::{ConfigFile, ConfigSources, TakeLine, configured_users};
use slotwise_foundation::base::collate;
use slotwise_foundation::config::{
    CommandLine, Loaded, Origin, PASSWORD_VARIABLE, REDIS_ARGS_VARIABLE, SECOND_PASSWORD_VARIABLE,
    default_user_line, password_options, redis_args_options,
};
use slotwise_shard::acl::Users;

use super::image;

/// The value of an environment variable. An empty one counts as unset.
pub(super) fn variable(name: &str) -> Option<Vec<u8>> {
    let value = std::env::var_os(name)?.into_vec();
    (!value.is_empty()).then_some(value)
}

/// Reads the file that the command line names.
pub(super) fn read_file(name: &[u8]) -> Result<(ConfigFile, Vec<u8>), String> {
    let path = Path::new(OsStr::from_bytes(name));
    let name = path.display().to_string();
    let text = std::fs::read(path)
        .map_err(|error| format!("Fatal error, can't open config file '{name}': {error}"))?;
    let path = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    Ok((ConfigFile { name, path }, text))
}

/// The override by which the password variable sets these directives, if it is set.
pub(super) fn password_override(directives: &[&str]) -> Option<(Origin<'static>, Vec<u8>)> {
    let options = password_options(directives, &variable(PASSWORD_VARIABLE)?);
    Some((Origin::Variable(PASSWORD_VARIABLE), options))
}

/// A server's configuration, and where it came from.
pub(super) fn read_config(
    line: &CommandLine,
    take_line: TakeLine<'_>,
) -> Result<(Loaded, ConfigSources), String> {
    let (file, text) = line.file.as_deref().map(read_file).transpose()?.unzip();
    let sources = ConfigSources {
        defaults: image::defaults,
        file,
        overrides: server_overrides(line)?,
        working_directory: std::env::current_dir().unwrap_or_default(),
        is_sentinel: false,
    };
    let mut loaded = sources
        .load(&text.unwrap_or_default(), take_line)
        .map_err(|error| error.to_string())?;
    loaded
        .config
        .check_lossless()
        .map_err(|(name, reason)| match name {
            "cluster-lossless" => format!("Can't use 'cluster-lossless yes': {reason}"),
            _ => format!("Can't use '{name}': {reason}"),
        })?;
    if variable(SECOND_PASSWORD_VARIABLE).is_some() && loaded.config.aclfile.is_some() {
        return Err(format!(
            "{SECOND_PASSWORD_VARIABLE} defines the default user, so it cannot be combined with an ACL file. \
             Unset the variable, and give that user both passwords there."
        ));
    }
    if !collate::is_known(&loaded.config.locale_collate) {
        loaded.warnings.push(
            "The locale that LC_ALL, LC_COLLATE or LANG names is not installed, so SORT ALPHA compares bytes. Install it, or set 'locale-collate'.".to_owned(),
        );
    }
    if let Err(reason) = IpText::announced(&loaded.config.cluster_announce_ip) {
        loaded
            .warnings
            .push(format!("Ignoring 'cluster-announce-ip': {reason}."));
    }
    Ok((loaded, sources))
}

/// The sources that follow a server's file. A later one takes precedence.
fn server_overrides(line: &CommandLine) -> Result<Vec<(Origin<'static>, Vec<u8>)>, String> {
    let mut overrides = Vec::new();
    if line.reads_standard_input {
        let mut input = Vec::new();
        std::io::stdin().read_to_end(&mut input).map_err(|error| {
            format!("Fatal error, can't read the configuration from standard input: {error}")
        })?;
        overrides.push((Origin::StandardInput, input));
    }
    overrides.push((Origin::CommandLine, line.options.clone()));
    if let Some(value) = variable(REDIS_ARGS_VARIABLE)
        && image::is_inside()
    {
        let options = redis_args_options(&value, line)?;
        overrides.push((Origin::Variable(REDIS_ARGS_VARIABLE), options));
    }
    overrides.extend(password_override(&["requirepass", "masterauth"]));
    if let Some(second) = variable(SECOND_PASSWORD_VARIABLE) {
        let first = variable(PASSWORD_VARIABLE).ok_or_else(|| {
            format!("{SECOND_PASSWORD_VARIABLE} is set, but {PASSWORD_VARIABLE} is not. Set both, or only {PASSWORD_VARIABLE}.")
        })?;
        let line = default_user_line(&[&first, &second]);
        overrides.push((Origin::Variable(SECOND_PASSWORD_VARIABLE), line));
    }
    Ok(overrides)
}

/// The users at startup. Logs those that a `user` line leaves disabled.
pub(super) fn initial_users(loaded: &Loaded) -> Result<Users, String> {
    let users = configured_users(loaded)?;
    for line in &loaded.acl.users {
        if let Some(user) = line.first().and_then(|name| users.get(name))
            && !user.is_enabled()
        {
            log::info!(
                "The user '{}' is disabled (there is no 'on' modifier in the user description). Make sure this is not \
                 a configuration error.",
                String::from_utf8_lossy(user.name())
            );
        }
    }
    Ok(users)
}
