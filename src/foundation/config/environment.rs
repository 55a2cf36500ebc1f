//! The environment variables that stand for options. The caller reads the variables, and loads the options after the command line.

use crate::base::words;

use super::command_line::CommandLine;

/// The password of a server or Sentinel, and the one that it gives to its peers.
pub const PASSWORD_VARIABLE: &str = "SLOTWISE_PASSWORD";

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
    let passed_names: Vec<&[u8]> = lines(&command_line.options)
        .filter(|option| !is_empty_password(option))
        .map(name_of)
        .collect();
    let is_passed = |option: &[u8]| {
        let mut names = passed_names.iter();
        names.any(|name| name.eq_ignore_ascii_case(name_of(option)))
    };
    let missing: Vec<&[u8]> = lines(&variable.options)
        .filter(|option| !is_passed(option))
        .collect();
    Ok(missing.join(&b'\n'))
}

fn lines(options: &[u8]) -> impl Iterator<Item = &[u8]> {
    options.split(|byte| *byte == b'\n')
}

fn name_of(option: &[u8]) -> &[u8] {
    let name = option.split(u8::is_ascii_whitespace).next();
    name.unwrap_or(option)
}

/// A shell command produces this option from `--requirepass "$UNSET"`. It must not hide the password of the variable.
fn is_empty_password(option: &[u8]) -> bool {
    matches!(
        words::split(option).as_deref(),
        Some([name, password]) if name.eq_ignore_ascii_case(b"requirepass") && password.is_empty()
    )
}
