//! ACL files: one line for each user and each role. Comment lines are skipped, as in Redis 8.8, and ACL SAVE drops them.
//! All of a file is taken or none of it.

use std::collections::HashSet;

use super::catalog::Catalog;
use super::error::{RuleError, is_safe_to_log};
use super::role::{Role, Roles};
use super::user::User;
use super::users::{Users, has_blanks};

/// Puts selectors together that are spread over several arguments, `(+get ~a*)` being two. The argument that opens a
/// parenthesis which is never closed is the error.
pub fn merge_selectors<T: AsRef<[u8]>>(rules: &[T]) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let mut merged: Vec<Vec<u8>> = Vec::with_capacity(rules.len());
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for rule in rules {
        let rule = rule.as_ref();
        match &mut open {
            None if rule.starts_with(b"(") && !rule.ends_with(b")") => {
                open = Some((rule, rule.to_vec()));
            }
            None => merged.push(rule.to_vec()),
            Some((_, selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
                if rule.ends_with(b")") {
                    merged.extend(open.take().map(|(_, selector)| selector));
                }
            }
        }
    }
    match open {
        Some((opening, _)) => Err(opening.to_vec()),
        None => Ok(merged),
    }
}

impl Users {
    /// The users and roles of an ACL file, in place of all that are known now. `path` is how the errors call the file.
    /// The default user gets `password` if the file does not define that user.
    ///
    /// # Errors
    /// Everything that is wrong, in one line.
    pub fn loaded(
        &self,
        text: &[u8],
        path: &str,
        password: &[u8],
        all_channels: bool,
        catalog: &Catalog,
    ) -> Result<Users, String> {
        let mut loader = Loader {
            current: self,
            path,
            all_channels,
            catalog,
            roles: Roles::new_sync(),
            users: Vec::new(),
            user_names: HashSet::new(),
            errors: String::new(),
        };
        // Roles are read first, because a user may hold a role that a later line defines.
        for (number, words) in numbered_lines(text) {
            if let [b"role", definition @ ..] = &words[..] {
                loader.read_role(number, definition);
            }
        }
        for (number, words) in numbered_lines(text) {
            match &words[..] {
                [b"role", ..] => {}
                [b"user", name, rules @ ..] => loader.read_user(number, name, rules),
                _ => {
                    loader.errors += &format!(
                        "{path}:{number} should start with user keyword followed by the username. "
                    );
                }
            }
        }
        if loader.errors.is_empty() {
            return Ok(self.replaced(loader.users, loader.roles, password, catalog));
        }
        Err(loader.errors
            + "WARNING: ACL errors detected, no change to the previously active ACL rules was performed")
    }
}

/// The words of every line that is neither empty nor a comment, with the line's number.
fn numbered_lines(text: &[u8]) -> impl Iterator<Item = (usize, Vec<&[u8]>)> {
    let lines = text.split(|byte| *byte == b'\n');
    (1..)
        .zip(lines.map(|line| trim(line, b" \t\r\n")))
        .filter(|(_, line)| !line.is_empty() && !line.starts_with(b"#"))
        .map(|(number, line)| (number, line.split(|byte| *byte == b' ').collect()))
}

/// The state of reading one ACL file.
struct Loader<'a> {
    /// The users that the file replaces.
    current: &'a Users,
    path: &'a str,
    all_channels: bool,
    catalog: &'a Catalog,
    roles: Roles,
    users: Vec<User>,
    user_names: HashSet<&'a [u8]>,
    errors: String,
}

impl<'a> Loader<'a> {
    /// Reads a `role` line. `definition` is the name, followed by the rules.
    fn read_role(&mut self, number: usize, definition: &[&[u8]]) {
        let path = self.path;
        let Some((name, rules)) = definition.split_first() else {
            self.errors += &format!("{path}:{number}: the role keyword requires a role name. ");
            return;
        };
        if self.roles.contains_key(*name) {
            let name = name.escape_ascii();
            self.errors += &format!("WARNING: Duplicate role '{name}' found on line {number}. ");
            return;
        }
        let mut role = match Role::new(name, self.all_channels) {
            Ok(role) => role,
            Err(error) => {
                self.errors += &format!("{path}:{number}: invalid role name: {error}. ");
                return;
            }
        };
        let apply = |rule: &[u8]| role.apply(rule, self.all_channels, self.catalog);
        self.errors += &apply_rules(rules, path, number, apply);
        self.roles.insert_mut((*name).into(), role.finish());
    }

    fn read_user(&mut self, number: usize, name: &'a [u8], rules: &[&[u8]]) {
        let path = self.path;
        // In a line with tabs between its rules, the name includes them.
        let shown = name
            .split(|byte| b"><#!".contains(byte))
            .next()
            .filter(|_| has_blanks(name));
        let shown = String::from_utf8_lossy(shown.unwrap_or(name));
        if has_blanks(name) {
            self.errors +=
                &format!("'{path}:{number}: username '{shown}' contains invalid characters. ");
            return;
        }
        if !self.user_names.insert(name) {
            self.errors += &format!("WARNING: Duplicate user '{shown}' found on line {number}. ");
            return;
        }
        let id = self.current.id_after_load(name, self.users.len());
        let mut user = User::new(name, id, self.all_channels);
        let apply = |rule: &[u8]| user.apply(rule, self.all_channels, self.catalog, &self.roles);
        self.errors += &apply_rules(rules, path, number, apply);
        self.users.push(user);
    }
}

/// Passes each rule of the line with this `number` to `apply`. Returns the text of the errors, which is empty if there were none.
fn apply_rules(
    words: &[&[u8]],
    path: &str,
    number: usize,
    mut apply: impl FnMut(&[u8]) -> Result<(), RuleError>,
) -> String {
    let Ok(rules) = merge_selectors(words) else {
        return format!("{path}:{number}: Unmatched parenthesis in selector definition.");
    };
    let mut errors = String::new();
    let mut was_refused = false;
    for (index, rule) in rules.iter().enumerate() {
        let is_password = index > 0 && matches!(&rules[index - 1][..], b">" | b"<");
        let rule = trim(rule, b"\t\r\n");
        let Err(error) = apply(rule) else {
            continue;
        };
        // Other errors after the first may only follow from it.
        if error != RuleError::Unknown && std::mem::replace(&mut was_refused, true) {
            continue;
        }
        let reason = match error {
            RuleError::Unknown | RuleError::Syntax | RuleError::NoSuchRole => {
                if !is_password && is_safe_to_log(rule) {
                    let rule = rule.escape_ascii();
                    format!("Error in applying operation '{rule}': {error}")
                } else {
                    let earlier = rules[..=index].iter();
                    let position = earlier.filter(|rule| !rule.is_empty()).count();
                    format!("{error} (rule {position})")
                }
            }
            _ => error.to_string(),
        };
        errors += &format!("{path}:{number}: {reason}. ");
    }
    errors
}

fn trim<'a>(mut text: &'a [u8], blanks: &[u8]) -> &'a [u8] {
    while let [first, rest @ ..] = text
        && blanks.contains(first)
    {
        text = rest;
    }
    while let [rest @ .., last] = text
        && blanks.contains(last)
    {
        text = rest;
    }
    text
}
