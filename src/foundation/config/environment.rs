//! The environment variables that stand for options. The caller reads the variables, and loads the options after the command line.

use crate::base::{password, words};

use super::command_line::CommandLine;
use super::file::is_acl_keyword;

/// The password of a server or Sentinel, and the one that it gives to its peers.
pub const PASSWORD_VARIABLE: &str = "SLOTWISE_PASSWORD";

/// A further password of the default user, which lets servers with the old and the new password work together during a change.
pub const SECOND_PASSWORD_VARIABLE: &str = "SLOTWISE_SECOND_PASSWORD";

/// More options for a server in the container image, as in the Redis Stack images.
pub const REDIS_ARGS_VARIABLE: &str = "REDIS_ARGS";

/// The lines that set each of `directives` to `password`, which may hold any bytes.
pub fn password_options(directives: &[&str], password: &[u8]) -> Vec<u8> {
    let mut lines = Vec::new();
    for name in directives {
        lines.extend(name.bytes().chain(*b" "));
        words::quote(&mut lines, password);
        lines.push(b'\n');
    }
    lines
}

/// The line that defines the default user as `requirepass` does, but with all of `passwords`.
///
/// It holds their hashes, so that an error which quotes the line reveals no password.
pub fn default_user_line(passwords: &[&[u8]]) -> Vec<u8> {
    let mut line = b"user default on ~* &* +@all".to_vec();
    for given in passwords {
        line.extend(b" #");
        line.extend(password::hash(given));
    }
    line
}

/// The options in the `value` of `REDIS_ARGS` that the command line lacks, one a line.
///
/// The image's entry point and many shell commands pass the variable on themselves, and options such as `--user` must not be
/// applied twice. Only the names are compared, because a shell may have removed quotes from the values.
///
/// # Errors
/// The value begins with something other than an option or the configuration file of the command line.
pub fn redis_args_options(value: &[u8], command_line: &CommandLine) -> Result<Vec<u8>, String> {
    let arguments: Vec<Vec<u8>> = value
        .split(u8::is_ascii_whitespace)
        .filter(|argument| !argument.is_empty())
        .map(<[u8]>::to_vec)
        .collect();
    let variable = CommandLine::parse(&arguments);
    if variable.file.is_some() && variable.file != command_line.file {
        return Err(format!(
            "{REDIS_ARGS_VARIABLE} must begin with an option, such as --requirepass. Remove any quotes around its value."
        ));
    }
    let passed: Vec<_> = lines(&command_line.options)
        .filter(|option| !is_empty_password(option))
        .map(subject_of)
        .collect();
    let missing: Vec<&[u8]> = lines(&variable.options)
        .filter(|option| !passed.contains(&subject_of(option)))
        .collect();
    Ok(missing.join(&b'\n'))
}

fn lines(options: &[u8]) -> impl Iterator<Item = &[u8]> {
    options.split(|byte| *byte == b'\n')
}

/// What an option is about: its name, followed by the name of the user or role if it defines one.
fn subject_of(option: &[u8]) -> Vec<Vec<u8>> {
    let mut arguments = words::split(option).unwrap_or_default();
    if let Some(name) = arguments.first_mut() {
        name.make_ascii_lowercase();
        let length = if is_acl_keyword(name) { 2 } else { 1 };
        arguments.truncate(length);
    }
    arguments
}

/// A shell command produces this option from `--requirepass "$UNSET"`. It must not hide the password of the variable.
fn is_empty_password(option: &[u8]) -> bool {
    matches!(
        words::split(option).as_deref(),
        Some([name, password]) if name.eq_ignore_ascii_case(b"requirepass") && password.is_empty()
    )
}
