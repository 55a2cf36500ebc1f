//! Configuration files: text in, a [`Config`] or the first error out.
//!
//! The syntax is that of redis.conf: one directive a line, words as in `base/words.rs`, `#` for comments, later lines win,
//! repeated `save` lines add up, `include` reads another file (or all that a pattern matches) at that place. Standard
//! input and the command line are further sources after the file, see `command_line.rs`. This file opens nothing: the
//! caller reads the sources and provides [`Surroundings`] for what only it can know.

use std::collections::HashMap;
use std::fmt;

use crate::base::module::Module;
use crate::base::words;

use super::directive::{self, Role, refusal_text};
use super::fields::{Config, RenamedCommand, default_value, default_values};
use super::modules::{is_retired_library, module_directives};
use super::set;
use super::table::{DROPPED, FILE_ONLY};
use super::value::{Kind, Value};

/// How deep files may include one another.
const INCLUDE_DEPTH_MAX: usize = 16;

/// What reading a configuration needs from outside.
pub trait Surroundings {
    /// Reads the files that `include` names: the one file called `pattern`, or all that match when it holds `*`, `?`
    /// or `[` (then none is fine too), in order of their names. A relative name starts at `directory`, in which such
    /// characters stand for themselves. Yields name and content of each file.
    ///
    /// # Errors
    /// The file that could not be read in quotes, a colon, and why.
    fn include(
        &mut self,
        directory: &[u8],
        pattern: &[u8],
    ) -> Result<Vec<(String, Vec<u8>)>, String>;

    /// Whether there is a command of that name (lower case), for `rename-command`.
    fn is_command(&self, name: &str) -> bool;

    /// Checks a `user` line, given as the words behind `user`. It `is_duplicate` if an earlier line has named the same user.
    ///
    /// # Errors
    /// What is wrong with it.
    fn check_user(&self, words: &[Vec<u8>], is_duplicate: bool) -> Result<(), String>;

    /// Checks a `role` line, given as the words behind `role`. It `is_duplicate` if an earlier line has named the same role.
    ///
    /// # Errors
    /// What is wrong with the line.
    fn check_role(&self, words: &[Vec<u8>], is_duplicate: bool) -> Result<(), String>;

    /// The directory in which the process was started, absolute.
    fn working_directory(&self) -> Vec<u8>;

    /// Offers a line to the caller before it is parsed. Returns true if the caller handles it, as a Sentinel does with
    /// `sentinel` lines.
    fn take_line(&mut self, _origin: Origin<'_>, _line_number: usize, _line: &[u8]) -> bool {
        false
    }
}

/// One text to read, and how to call it in an error.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// Where the text comes from.
    pub origin: Origin<'a>,
    /// The text.
    pub text: &'a [u8],
}

/// Where a text comes from.
#[derive(Clone, Copy, Debug)]
pub enum Origin<'a> {
    /// A file.
    File(&'a str),
    /// Standard input.
    StandardInput,
    /// Options of the command line, one a line.
    CommandLine,
    /// The options that an environment variable stands for, one a line.
    Variable(&'a str),
}

impl Origin<'_> {
    /// Names one of its lines within a sentence.
    fn location(self, line_number: usize) -> String {
        match self {
            Origin::File(path) => format!("line {line_number} of '{path}'"),
            Origin::StandardInput => format!("line {line_number} of standard input"),
            Origin::CommandLine => "the command line".to_owned(),
            Origin::Variable(name) => format!("the environment variable {name}"),
        }
    }
}

impl fmt::Display for Origin<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::File(path) => write!(f, "the configuration file '{path}', at line"),
            Origin::StandardInput => f.write_str("the configuration from standard input, at line"),
            Origin::CommandLine => f.write_str("the options of the command line, at option"),
            Origin::Variable(name) => write!(f, "the environment variable {name}, at option"),
        }
    }
}

/// A configuration that was read.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The configuration.
    pub config: Config,
    /// What the operator should read in the log.
    pub warnings: Vec<String>,
    /// The lines that define users and roles.
    pub acl: AclLines,
    /// Where the settings come from.
    pub locations: Locations,
}

/// Where the last line about each directive, user and role is, in words that fit into an error message.
#[derive(Clone, Debug, Default)]
pub struct Locations {
    /// The key is the index in [`directive::all`].
    directives: HashMap<usize, String>,
    /// The key is `user` or `role`, and the name.
    definitions: HashMap<(String, Vec<u8>), String>,
}

impl Locations {
    /// Where a directive is set, if any line sets it.
    pub fn of_directive(&self, name: &str) -> Option<&str> {
        let index = directive::find(name.as_bytes())?;
        self.directives.get(&index).map(String::as_str)
    }

    /// Where a user or role is defined, if any line defines it. `keyword` is `user` or `role`.
    pub fn of_definition(&self, keyword: &str, name: &[u8]) -> Option<&str> {
        let key = (keyword.to_owned(), name.to_vec());
        self.definitions.get(&key).map(String::as_str)
    }

    /// Records a definition, and returns whether there was an earlier one.
    fn define(&mut self, keyword: &str, name: &[u8], location: String) -> bool {
        let key = (keyword.to_owned(), name.to_vec());
        self.definitions.insert(key, location).is_some()
    }
}

/// The `user` and `role` lines, each as the words behind its keyword. They are no part of the [`Config`], because ACL SETUSER and
/// ACL SETROLE change what they define, and CONFIG SET does not.
#[derive(Clone, Debug, Default)]
pub struct AclLines {
    /// The `user` lines.
    pub users: Vec<Vec<Vec<u8>>>,
    /// The `role` lines.
    pub roles: Vec<Vec<Vec<u8>>>,
}

/// Whether `name`, in any case, is the keyword of a line that defines a user or a role.
pub(super) fn is_acl_keyword(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(b"user") || name.eq_ignore_ascii_case(b"role")
}

/// The line that stopped the reading. Shown as the block that is written to standard error before the process ends
/// with status 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadError {
    /// Where the line stands: the source and how its lines are called.
    pub place: String,
    /// The number of the line in its source, from 1.
    pub line_number: usize,
    /// The line, without blanks around it and without passwords.
    pub line: String,
    /// What is wrong with it.
    pub reason: String,
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "\n*** FATAL CONFIG FILE ERROR (Slotwise {}) ***",
            env!("CARGO_PKG_VERSION")
        )?;
        writeln!(f, "Reading {} {}", self.place, self.line_number)?;
        writeln!(f, ">>> '{}'", self.line)?;
        write!(f, "{}", self.reason)
    }
}

impl std::error::Error for LoadError {}

/// A line for an error message, without its arguments if they may contain a password.
fn without_secrets(line: &[u8]) -> String {
    let name = line.split(u8::is_ascii_whitespace).next().unwrap_or(line);
    let has_secrets = is_acl_keyword(name)
        || directive::is_sensitive(name)
        || memchr::memmem::find(&line.to_ascii_uppercase(), b"OSS_GLOBAL_PASSWORD").is_some();
    match has_secrets && name.len() < line.len() {
        true => format!("{} (redacted)", String::from_utf8_lossy(name)),
        false => String::from_utf8_lossy(line).into_owned(),
    }
}

/// Reads `sources` one after the other on top of the defaults.
///
/// # Errors
/// The first line that is wrong or asks for what this build does not have.
pub fn load(
    sources: &[Source<'_>],
    surroundings: &mut dyn Surroundings,
) -> Result<Loaded, LoadError> {
    let working_directory = surroundings.working_directory();
    let mut loader = Loader {
        values: default_values(&working_directory),
        renamed: Vec::new(),
        locations: Locations::default(),
        save_was_read: false,
        warnings: Vec::new(),
        acl: AclLines::default(),
        surroundings,
    };
    for source in sources {
        loader.read(*source, 0)?;
    }
    Ok(loader.finish(&working_directory))
}

/// Checks a directive as another server's CONFIG GET shows it. If it is set but would have no effect, returns the reason.
///
/// # Errors
/// Why it would stop startup.
pub fn check_directive(
    name: &[u8],
    text: &[u8],
    is_cluster: bool,
) -> Result<Option<&'static str>, String> {
    let one = directive::all()[directive::find(name)
        .ok_or("unknown directive; remove it if the configuration file has it")?];
    let default = default_value(one, b"/");
    if default.show(&one.kind) == text {
        return Ok(None);
    }
    let value = Value::parse(
        &one.kind,
        &set::set_words(text, one.kind.takes_many_words()),
        &default,
    )?;
    match (one.refusal(&value, is_cluster), one.role) {
        (Some(reason), _) => Err(reason),
        (None, Role::Accepted(reason)) if value != default => Ok(Some(reason)),
        (None, _) => Ok(None),
    }
}

struct Loader<'a> {
    values: Vec<Value>,
    renamed: Vec<RenamedCommand>,
    locations: Locations,
    /// The first `save` replaces the default save points, each further one adds to them.
    save_was_read: bool,
    warnings: Vec<String>,
    acl: AclLines,
    surroundings: &'a mut dyn Surroundings,
}

impl Loader<'_> {
    fn read(&mut self, source: Source<'_>, depth: usize) -> Result<(), LoadError> {
        let text = words::text_of(source.text).map_err(|reason| LoadError {
            place: source.origin.to_string(),
            line_number: 1,
            line: String::new(),
            reason: reason.to_owned(),
        })?;
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let line = words::trim(line);
            if line.is_empty() || line.starts_with(b"#") {
                continue;
            }
            if self.surroundings.take_line(source.origin, index + 1, line) {
                continue;
            }
            let at_this_line = |reason| LoadError {
                place: source.origin.to_string(),
                line_number: index + 1,
                line: without_secrets(line),
                reason,
            };
            let location = source.origin.location(index + 1);
            match self.read_line(line, location).map_err(at_this_line)? {
                Next::Line => {}
                Next::Include(_) if depth == INCLUDE_DEPTH_MAX => {
                    let reason =
                        format!("includes are nested more than {INCLUDE_DEPTH_MAX} levels deep");
                    return Err(at_this_line(reason));
                }
                Next::Include(pattern) => {
                    let directory = self.directory();
                    let files = self.surroundings.include(&directory, &pattern);
                    let reason = |error| format!("Fatal error, can't open config file {error}");
                    for (path, text) in files.map_err(|error| at_this_line(reason(error)))? {
                        self.read(
                            Source {
                                origin: Origin::File(&path),
                                text: &text,
                            },
                            depth + 1,
                        )?;
                    }
                }
            }
        }
        Ok(())
    }

    /// `dir` takes effect at once, so a relative path behind it starts from there.
    fn directory(&self) -> Vec<u8> {
        let place = directive::find(b"dir").expect("the table has it");
        self.values[place].show(&Kind::Directory)
    }

    fn read_line(&mut self, line: &[u8], location: String) -> Result<Next, String> {
        if line.contains(&0) {
            return Err("The line contains a NUL byte".to_string());
        }
        let all_words = words::split(line).ok_or("Unbalanced quotes in configuration line")?;
        let Some((name, rest)) = all_words.split_first() else {
            return Ok(Next::Line);
        };
        if name.eq_ignore_ascii_case(b"group-members") && line.trim_ascii_end().ends_with(b"\\") {
            return Err(
                "A backslash does not continue a line. List all members on one line".to_string(),
            );
        }
        let taken = match directive::find(name) {
            Some(place) => {
                self.locations.directives.insert(place, location);
                self.take_directive(place, rest).map(|()| Next::Line)
            }
            None => {
                let name = String::from_utf8_lossy(name).to_ascii_lowercase();
                self.take_file_directive(&name, rest, location)
            }
        };
        // In `user` lines a word like that is the hash of a password.
        let has_comment =
            !name.eq_ignore_ascii_case(b"user") && rest.iter().any(|word| word.starts_with(b"#"));
        taken.map_err(|reason| match has_comment {
            true => format!("{reason}. A comment needs a line of its own"),
            false => reason,
        })
    }

    fn take_directive(&mut self, place: usize, rest: &[Vec<u8>]) -> Result<(), String> {
        let one = directive::all()[place];
        let resplit;
        let rest = match rest {
            // All words of a list may come in one pair of quotes. Unbalanced quotes inside leave no words at all.
            [word] if one.kind.takes_many_words() && !word.is_empty() => {
                resplit = words::split(word).unwrap_or_default();
                resplit.as_slice()
            }
            rest => rest,
        };
        let value = Value::parse(&one.kind, rest, &self.values[place])?;
        if let Some(reason) = one.refusal(&value, self.is_cluster()) {
            return Err(reason);
        }
        self.values[place] = match (value, &mut self.values[place]) {
            (Value::SavePoints(new), Value::SavePoints(points))
                if self.save_was_read && !new.is_empty() =>
            {
                // CONFIG REWRITE saves the points of the command line, which the next startup then reads twice.
                for point in new {
                    if !points.contains(&point) {
                        points.push(point);
                    }
                }
                return Ok(());
            }
            (value, _) => value,
        };
        self.save_was_read |= matches!(one.kind, Kind::SavePoints);
        if one.name == "cluster-enabled" && self.is_cluster() {
            // Earlier lines were checked as those of a standalone server.
            for (earlier, value) in directive::all().iter().zip(&self.values) {
                if let Some(reason) = earlier.refusal(value, true) {
                    return Err(format!("'{}' in cluster mode: {reason}", earlier.name));
                }
            }
        }
        Ok(())
    }

    fn is_cluster(&self) -> bool {
        let index = directive::find(b"cluster-enabled").expect("the table has it");
        self.values[index] == Value::YesNo(true)
    }

    fn take_file_directive(
        &mut self,
        name: &str,
        rest: &[Vec<u8>],
        location: String,
    ) -> Result<Next, String> {
        match (name, rest) {
            ("include", [pattern]) => return Ok(Next::Include(pattern.clone())),
            ("rename-command", [command, new_name]) => self.rename_command(command, new_name)?,
            ("user", [user_name, ..]) => {
                let is_duplicate = self.locations.define(name, user_name, location);
                self.surroundings.check_user(rest, is_duplicate)?;
                self.acl.users.push(rest.to_vec());
            }
            ("role", [role_name, ..]) => {
                let is_duplicate = self.locations.define(name, role_name, location);
                self.surroundings.check_role(rest, is_duplicate)?;
                self.acl.roles.push(rest.to_vec());
            }
            ("loadmodule", [path, arguments @ ..]) => self.load_module(path, arguments)?,
            (name, _) if name.starts_with("redisgears_2.") => {} // its `loadmodule` line has the warning
            ("sentinel", []) => {}
            ("sentinel", _) => {
                return Err("sentinel directive while not in sentinel mode".to_string());
            }
            (name, [_]) if DROPPED.contains(&name) => {}
            (name, [_, ..]) if is_module_setting(name) => {
                return Err(refusal_text("modules", None));
            }
            (name, rest) => {
                let known = FILE_ONLY.iter().find(|one| one.name == name);
                return Err(match known.and_then(|one| one.lacks) {
                    Some(feature) if !rest.is_empty() => refusal_text(feature, None),
                    _ if !name.is_ascii() => format!(
                        "Bad directive or wrong number of arguments: the name contains non-ASCII characters, '{}'",
                        name.escape_debug()
                    ),
                    _ => match directive::similar_to(name) {
                        Some(similar) => format!(
                            "Bad directive or wrong number of arguments. Did you mean '{similar}'?"
                        ),
                        None => "Bad directive or wrong number of arguments".to_string(),
                    },
                });
            }
        }
        Ok(Next::Line)
    }

    fn load_module(&mut self, path: &[u8], arguments: &[Vec<u8>]) -> Result<(), String> {
        let reason = match Module::of_library(path) {
            Some(module) => {
                for (index, value) in module_directives(module, arguments)? {
                    // As in Redis, module arguments do not override a directive that has had a line.
                    if self.locations.directives.contains_key(&index) {
                        continue;
                    }
                    let name = directive::all()[index].name;
                    self.take_directive(index, &[value])
                        .map_err(|reason| format!("{name}: {reason}"))?;
                }
                "its types and commands are built in"
            }
            None if is_retired_library(path) => "its types and commands are not available",
            None => return Err(refusal_text("modules other than the built-in ones", None)),
        };
        let path = String::from_utf8_lossy(path);
        self.warnings
            .push(format!("Not loading the module '{path}': {reason}."));
        Ok(())
    }

    fn rename_command(&mut self, command: &[u8], new_name: &[u8]) -> Result<(), String> {
        let lower = |name: &[u8]| String::from_utf8_lossy(name).to_ascii_lowercase();
        let (called, new_name) = (lower(command), lower(new_name));
        let answers_to = |name: &str| {
            self.renamed
                .iter()
                .position(|one| one.new_name.as_deref() == Some(name))
        };
        // A command that was renamed answers to its new name only, and can be renamed again by that.
        let earlier = answers_to(&called);
        let gone = |name: &str| self.renamed.iter().any(|one| one.command == name);
        let is_original = !gone(&called) && self.surroundings.is_command(&called);
        if earlier.is_none() && !is_original {
            return Err("No such command in rename-command".to_string());
        }
        let is_same = new_name == called;
        let taken = answers_to(&new_name).is_some()
            || (!gone(&new_name) && self.surroundings.is_command(&new_name));
        if !new_name.is_empty() && taken && !is_same {
            return Err("Target command name already exists".to_string());
        }
        let new_name = (!new_name.is_empty()).then_some(new_name);
        match earlier {
            Some(index) => self.renamed[index].new_name = new_name,
            None if is_same => {}
            None => self.renamed.push(RenamedCommand {
                command: called,
                new_name,
            }),
        }
        Ok(())
    }

    fn finish(mut self, working_directory: &[u8]) -> Loaded {
        let defaults = default_values(working_directory);
        let mut without_effect = Vec::new();
        for ((one, value), default) in directive::all().iter().zip(&self.values).zip(&defaults) {
            let warning = set::warning(value);
            if warning.is_none() && matches!(one.role, Role::Accepted(_)) && value != default {
                without_effect.push(one.name);
            }
            self.warnings.extend(warning);
        }
        if !without_effect.is_empty() {
            self.warnings.push(format!(
                "Set, but without effect in this build of Slotwise (docs/reference/directives.md says why): {}",
                without_effect.join(", ")
            ));
        }
        let place = |name: &[u8]| directive::find(name).expect("the table has it");
        if self.is_cluster() {
            self.values[place(b"databases")] = Value::Number(1); // a cluster has no more, and says so when asked
        }
        Loaded {
            config: Config::from_values(self.values, self.renamed),
            warnings: self.warnings,
            acl: self.acl,
            locations: self.locations,
        }
    }
}

enum Next {
    Line,
    Include(Vec<u8>),
}

/// Whether a directive has the form `module.setting`, as opposed to an address that has slipped onto a line of its own.
fn is_module_setting(name: &str) -> bool {
    let is_address = name.contains(':') || name.parse::<std::net::Ipv4Addr>().is_ok();
    name.contains('.') && name.is_ascii() && !is_address
}
